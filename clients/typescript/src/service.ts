import { abortable, type Signal } from "./abort.js";
import type { Batch } from "./batch.js";
import { now } from "./clock.js";
import { LeaseholdError, messageOf } from "./errors.js";
import { Connections, type HttpRequest } from "./http.js";
import { Monitor } from "./monitor.js";
import { connectionError, isOutcomeUnknown, problemOf, type Request, responseError } from "./protocol.js";
import { parseBearerToken, type Settings } from "./settings.js";
import { LIMITS, type Purpose, REQUESTS_MAX, Slots } from "./slots.js";
import { readText } from "./text.js";
import type { Warn } from "./warnings.js";

/** The HTTP statuses with which the service or a proxy answers when it has reached its connection limit. */
const REFUSALS = [429, 502, 503];

export interface Reply<T> {
  answer: T;
  /** A time just before the request was sent. A lease is counted from it. */
  sent: number;
  /** The index of the address that answered. */
  address: number;
}

type Control = Pick<HttpRequest, "signal" | "isUnawaited"> & { onSent?: () => void; warn?: Warn };

/** The addresses of the service, and what a thread knows about them. */
export class Service {
  /** Whether any request has succeeded, which shows that the URL is right. */
  hasWorked = false;
  /** The index of the address to try first. */
  preferred = 0;
  /** When the latest response came. */
  answeredAt = -Infinity;
  /** The duration of the latest request, not counting those that may wait for a lock. */
  latencyMs = 0;
  /** The latest error that was retried, unless a request has succeeded since. */
  failure: LeaseholdError | undefined;
  readonly unsentBatches = new Map<string, Batch>();
  readonly monitor: Monitor;
  readonly #addresses: Connections[];
  readonly #slots = new Map<string, Slots>();

  constructor(
    readonly settings: Settings,
    readonly warn: Warn,
    private readonly bearerTokenCallback?: () => string | undefined | Promise<string>,
  ) {
    this.monitor = new Monitor(settings.urls);
    this.#addresses = settings.urls.map((url) => new Connections(url, settings.tls));
    this.#slots.set("request", new Slots(Math.max(LIMITS.request, settings.minInFlight), REQUESTS_MAX));
  }

  /** Sends one request to one address. It rejects only with a `LeaseholdError`. */
  async send<T>(index: number, request: Request<T>, control: Control): Promise<Reply<T>> {
    const connections = this.#addresses[index];
    if (!connections) throw new RangeError(`no address ${index}`);
    // The application's function may start timers or sockets, which would keep a finished program alive.
    const bearerToken =
      control.isUnawaited && this.bearerTokenCallback
        ? this.settings.bearerToken
        : await this.bearerToken(control.signal, control.warn);
    const { path, body, waitMs, tally = { unanswered: 0 } } = request;
    const { signal, isUnawaited } = control;
    const onSent = () => {
      tally.unanswered += 1;
      control.onSent?.();
    };
    const sent = now();
    const response = await connections
      .send({ signal, isUnawaited, onSent, path, waitMs, body, bearerToken })
      .catch((error: unknown) => {
        throw connectionError(connections.url, error);
      });
    if (!isOutcomeUnknown(response)) tally.unanswered -= 1;
    this.answeredAt = now();
    if (!request.waitMs) this.latencyMs = this.answeredAt - sent;
    const answer = request.parse(response);
    if (REFUSALS.includes(response.status) && (problemOf(response)?.code ?? "limit") === "limit")
      connections.noteRefusal();
    if (answer === undefined) throw responseError(connections.url, response);
    const [slots, refusals] = [this.slots("request"), connections.takeRefusals(sent)];
    if (refusals > 0) slots.reduce(refusals);
    if (slots.isReduced) connections.closeIdle(LIMITS.request);
    this.hasWorked = true;
    this.failure = undefined;
    return { answer, sent, address: index };
  }

  /**
   * Returns the current bearer token. If its file or function fails, as it may during a rotation, this warns and returns the
   * previous token, or throws if there is none.
   */
  async bearerToken(signal?: Signal, warn = this.warn): Promise<string | undefined> {
    const { settings, bearerTokenCallback: callback } = this;
    const file = settings.bearerTokenFile;
    try {
      // Synchronous, so that a renewal never waits for the application's work in the thread pool.
      if (file !== undefined) settings.bearerToken = parseBearerToken(readText(file));
      else if (callback) settings.bearerToken = parseBearerToken(await abortable(callback(), signal));
    } catch (cause) {
      const source = file ?? "the function `bearerToken`";
      const message = `cannot get the bearer token from ${source}: ${messageOf(cause)}`;
      const error = new LeaseholdError("unauthenticated", message, { cause });
      if (settings.bearerToken === undefined) throw error;
      warn(error);
    }
    return settings.bearerToken;
  }

  /**
   * Returns the semaphore that limits the requests of this purpose. Requests that may be bound to a replica have one for each
   * address, so that an unresponsive replica does not delay the requests to the others.
   */
  slots(purpose: Purpose, address = this.preferred): Slots {
    const key = ["renewal", "handoff", "recheck"].includes(purpose) ? `${purpose} ${address}` : purpose;
    let slots = this.#slots.get(key);
    if (!slots) this.#slots.set(key, (slots = new Slots(LIMITS[purpose])));
    return slots;
  }

  closeIdleConnections(): void {
    for (const connections of this.#addresses) connections.closeIdle();
    this.monitor.closeIfIdle();
  }
}
