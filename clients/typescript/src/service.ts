import { readFileSync } from "node:fs";

import { onAbort } from "./abort.js";
import { LeaseholdError, messageOf } from "./errors.js";
import { Connections, type HttpRequest, type HttpResponse } from "./http.js";
import { connectionError, problemOf, type Request, responseError } from "./protocol.js";
import { parseBearerToken, type Settings } from "./settings.js";
import { now } from "./time.js";

/** How long an address is sent no `first_ttl_ms` after it has refused that field. */
const OLD_REPLICA_MS = 60_000;
/** The shortest time between two equal warnings. */
const WARNING_INTERVAL_MS = 60_000;
/** The most warnings that are remembered. */
const WARNINGS_MAX = 100;

export interface Reply<T> {
  answer: T;
  /** A time before the request was sent, from which a lease counts. */
  sent: number;
  /** The index of the address that answered. */
  address: number;
}

type Control = Pick<HttpRequest, "signal" | "onSent">;

/** The addresses of the service, and what a thread knows about them. */
export class Service {
  /** Whether any request has succeeded, which shows that the URL is right. */
  hasWorked = false;
  /** The index of the address to try first. */
  preferred = 0;
  readonly #addresses: { connections: Connections; isOldUntil: number }[];
  readonly #warned = new Map<string, number>();

  constructor(
    readonly settings: Settings,
    private readonly onWarning: (warning: LeaseholdError) => void,
    private readonly bearerTokenCallback?: () => string | undefined | Promise<string>,
  ) {
    this.#addresses = settings.urls.map((url) => ({
      connections: new Connections(url, settings.tls),
      isOldUntil: -Infinity,
    }));
  }

  /** Sends one request to one address. It rejects only with a `LeaseholdError`. */
  async send<T>(index: number, request: Request<T>, control: Control): Promise<Reply<T>> {
    const address = this.#addresses[index];
    if (!address) throw new RangeError(`no address ${index}`);
    const { connections } = address;
    const bearerToken = await this.bearerToken(control.signal);
    const send = (body: object | undefined) =>
      connections.send({ ...control, path: request.path, body, bearerToken }).catch((error: unknown) => {
        throw connectionError(connections.url, error);
      });
    // Replicas from before `first_ttl_ms` refuse a request that has it, and change nothing.
    const withoutFirstTtl = request.body && { ...request.body, first_ttl_ms: undefined };
    const sent = now();
    let response = await send(sent < address.isOldUntil ? withoutFirstTtl : request.body);
    if (refusesFirstTtl(response)) {
      address.isOldUntil = now() + OLD_REPLICA_MS;
      response = await send(withoutFirstTtl);
    }
    const answer = request.parse(response);
    if (answer === undefined) throw responseError(connections.url, response);
    this.hasWorked = true;
    return { answer, sent, address: index };
  }

  /** The current bearer token. While its file or function fails, as it may during a rotation, that is the last one that it gave. */
  async bearerToken(signal?: AbortSignal): Promise<string | undefined> {
    const { settings, bearerTokenCallback: callback } = this;
    const file = settings.bearerTokenFile;
    try {
      // Synchronous, so that a renewal never waits for the application's work in the thread pool.
      if (file !== undefined) settings.bearerToken = parseBearerToken(readFileSync(file, "utf8"));
      else if (callback) settings.bearerToken = parseBearerToken(await abortable(callback(), signal));
    } catch (cause) {
      const source = file ?? "the function `bearerToken`";
      const message = `cannot get the bearer token from ${source}: ${messageOf(cause)}`;
      const error = new LeaseholdError("unauthenticated", message, { cause });
      if (settings.bearerToken === undefined) throw error;
      this.warn(error);
    }
    return settings.bearerToken;
  }

  /** Reports a failure that no caller receives, unless the same was reported recently. */
  warn(warning: LeaseholdError): void {
    if (now() - (this.#warned.get(warning.message) ?? -Infinity) < WARNING_INTERVAL_MS) return;
    if (this.#warned.size >= WARNINGS_MAX) this.#warned.clear();
    this.#warned.set(warning.message, now());
    // An exception from the application's handler must not end a retry loop.
    queueMicrotask(() => this.onWarning(warning));
  }

  closeIdleConnections(): void {
    for (const { connections } of this.#addresses) connections.closeIdle();
  }
}

function refusesFirstTtl(response: HttpResponse): boolean {
  return response.status === 400 && !!problemOf(response)?.detail.includes("unknown field `first_ttl_ms`");
}

function abortable<T>(value: T | Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  return new Promise((resolve, reject) => {
    const unsubscribe = onAbort(signal, () => reject(signal?.reason as Error));
    void Promise.resolve(value).then(resolve, reject).finally(unsubscribe);
  });
}
