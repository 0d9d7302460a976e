// Sends one request, with retries and failover between the service's addresses, until it succeeds or fails for good.

import { LinkedController, type Signal } from "./abort.js";
import { LeaseholdError } from "./errors.js";
import type { Request } from "./protocol.js";
import type { Reply, Service } from "./service.js";
import type { Purpose, Slot } from "./slots.js";
import { Sleeper, Timer } from "./time.js";

/** How long an attempt may take beyond its long poll. The service itself gives up on its engine after 5 s. */
const ATTEMPT_TIMEOUT_MS = 10_000;
/** How long an attempt may stay unanswered before another (a hedge) starts beside it. It is also the longest backoff. */
export const HEDGE_MS = 1000;
const BACKOFF_MIN_MS = 50;
/** How often each address must have failed before the verdict `strike` ends a call. */
const STRIKES = 3;
/**
 * How many responses with status 421 (wrong replica) count as one failure. They are normal behind a load balancer, where the next
 * connection may reach the right replica.
 */
const MISSES_PER_FAILURE = 8;
/** The abort reason for an unanswered attempt that a newer one replaces. */
const SILENCE = new Error("no answer in time");

/**
 * What to do after a failed attempt. `retry` tries again, and `throw` ends the call. `strike` tries again too, but ends the call
 * once every address has failed `STRIKES` times, most recently with this verdict.
 */
export type Verdict = "retry" | "strike" | "throw";

/**
 * The default retry policy. A failure that wrong settings would explain is retried without limit only if those settings have
 * worked before.
 *
 * `isEstablished` says whether the service has already accepted a request of this particular wait, campaign or follower. A bearer
 * token can be revoked, so a refused token fails a new operation even if it has worked for earlier ones.
 */
export function judge({ code }: LeaseholdError, service: Service, isEstablished: boolean): Verdict {
  switch (code) {
    case "limit":
    case "queue-full":
    case "timeout":
    case "unavailable":
    case "wrong-replica":
      return "retry";
    case "not-leasehold":
    case "unreachable":
      return service.hasWorked ? "retry" : "strike";
    case "certificate":
    case "forbidden":
    case "internal":
    case "unauthenticated":
      return isEstablished ? "retry" : "strike";
    default:
      return "throw";
  }
}

export interface CallOptions<T> {
  /** Builds the request for each attempt. */
  request: () => Request<T>;
  judge: (error: LeaseholdError) => Verdict;
  /** The address to try first, if the claim is tied to one. Such a call does not change the preferred address. */
  address?: number | undefined;
  hedgeMs?: number;
  /** Selects the limit on concurrent requests from which each attempt takes a slot. */
  purpose: Purpose;
  /** Whether the attempts go ahead of other requests that wait for a slot. */
  isUrgent?: boolean;
  /** A slot that a long poll has already taken. All attempts use it instead of taking their own, and `close` frees it. */
  slot?: Slot | undefined;
}

/**
 * A request and its attempts. An unanswered attempt stays open while the next one (a hedge) starts, so a paused replica costs
 * little time, and a slow replica's reply is still used. A hedge needs a slot of its own, and aborts the call's earlier hedge. An
 * unanswered long poll does not stay open: the next attempt replaces it.
 */
export class Call<T> {
  /** The address of the latest attempt. */
  address: number;
  /** How many copies of the request may have reached the service. */
  sends = 0;
  /** How many attempts have started. */
  attempts = 0;
  readonly #open = new Set<LinkedController>();
  readonly #failures = new Map<number, { error: LeaseholdError; count: number; verdict: Verdict }>();
  #result: Reply<T> | LeaseholdError | undefined;
  #onChange: (() => void) | undefined;
  #isClosed = false;

  constructor(
    private readonly service: Service,
    private readonly options: CallOptions<T>,
  ) {
    this.address = options.address ?? service.preferred;
  }

  /** Returns the reply, and closes the call. It rejects with the final error or with the signal's reason. */
  async complete(signal?: Signal): Promise<Reply<T>> {
    try {
      return await this.run(signal);
    } finally {
      this.close();
    }
  }

  /** Like `complete`, but unanswered attempts stay open until `close` is called. */
  async run(signal?: Signal): Promise<Reply<T>> {
    const { service } = this;
    const { hedgeMs = HEDGE_MS, purpose } = this.options;
    const addresses = service.settings.urls.length;
    const isDecided = () => this.#result !== undefined;
    let [silences, failures, rounds] = [0, 0, 0];
    for (;;) {
      signal?.throwIfAborted();
      if (this.#result instanceof LeaseholdError) throw this.#result;
      if (this.#result) return this.#result;
      if (silences + failures > 0) this.address = (this.address + 1) % addresses;

      for (const silent of [...this.#open].slice(this.options.slot ? 0 : 1)) silent.abort(SILENCE);
      const slot = this.options.slot ? undefined : await this.#takeSlot(signal);
      if (isDecided() || signal?.aborted) {
        slot?.free();
        continue;
      }
      if (this.attempts === 0) this.address = this.options.address ?? service.preferred;
      // A firewall that has dropped one connection has probably dropped the idle ones too.
      if (this.isOpen && purpose === "renewal") service.closeIdleConnections();

      const request = this.options.request();
      const attempt = this.#attempt(this.address, request, slot);
      const usualMs = purpose === "renewal" ? hedgeMs : Math.max(hedgeMs, 2 * service.latencyMs);
      const silenceMs = Math.min(usualMs * 2 ** Math.floor(silences / addresses), ATTEMPT_TIMEOUT_MS);
      await this.#wait(request.waitMs ?? 0, () => isDecided() || !!attempt.error, signal, silenceMs);
      if (isDecided() || signal?.aborted) continue;

      const isMiss = attempt.error?.code === "wrong-replica";
      if (!isMiss && service.preferred === this.address) {
        service.preferred = (this.address + 1) % addresses;
      }
      if (attempt.error) failures += isMiss ? 1 / MISSES_PER_FAILURE : 1;
      else silences += 1;
      if (failures >= (rounds + 1) * addresses) {
        const backoff = Math.min(BACKOFF_MIN_MS * 2 ** rounds++, hedgeMs);
        await this.#wait(backoff * (0.5 + Math.random() / 2), isDecided, signal);
      }
    }
  }

  get isOpen(): boolean {
    return this.#open.size > 0;
  }

  /** Waits until the open attempts have ended, and returns the result if they gave one. */
  async drain(ms: number): Promise<Reply<T> | LeaseholdError | undefined> {
    await this.#wait(ms, () => !this.isOpen);
    return this.#result;
  }

  close(): void {
    this.#isClosed = true;
    for (const attempt of this.#open) attempt.abort();
    this.options.slot?.free();
  }

  /** The latest failure of each address, as one error. */
  failure(): LeaseholdError | undefined {
    const errors = [...this.#failures].sort(([a], [b]) => a - b).map(([, { error }]) => error);
    const main = errors.find(({ code }) => code !== "unreachable") ?? errors[0];
    if (!main || errors.length === 1) return main;
    const messages = new Set(errors.map(({ message }) => message));
    return new LeaseholdError(main.code, [...messages].join("\n"), { cause: main.cause });
  }

  /** Waits for the slot of the next attempt, unless the call ends first. */
  async #takeSlot(signal: Signal | undefined): Promise<Slot> {
    const { purpose, isUrgent } = this.options;
    const hedge = purpose === "renewal" ? "renewalHedge" : "hedge";
    for (;;) {
      const isHedge = this.isOpen;
      const slots = this.service.slots(isHedge ? hedge : purpose, this.address);
      const slot = slots.take(() => this.#onChange?.(), isUrgent);
      const isOver = () => slot.state === "granted" || !!this.#result || !!signal?.aborted;
      if (!isOver()) await this.#wait(Infinity, () => isOver() || isHedge !== this.isOpen, signal);
      if (isOver()) return slot;
      slot.free();
    }
  }

  #attempt(address: number, request: Request<T>, slot: Slot | undefined): { error?: LeaseholdError } {
    const attempt: { error?: LeaseholdError } = {};
    const controller = new LinkedController();
    const timer = new Timer(
      request.waitMs ?? 0,
      () => controller.abort(new Error("no answer in time")),
      ATTEMPT_TIMEOUT_MS,
    );
    const end = () => {
      timer.clear();
      this.#open.delete(controller);
      slot?.free();
      this.#onChange?.();
    };
    this.#open.add(controller);
    this.attempts += 1;
    this.service.send(address, request, { signal: controller.signal, onSent: () => (this.sends += 1) }).then(
      (reply) => {
        this.#result ??= reply;
        if (this.options.address === undefined) this.service.preferred = address;
        end();
      },
      (error: unknown) => {
        attempt.error = error as LeaseholdError;
        const isReplaced = controller.signal.reason === SILENCE && !this.options.slot;
        if (!this.#isClosed && !this.#result && !isReplaced) this.#fail(address, attempt.error);
        end();
      },
    );
    return attempt;
  }

  #fail(address: number, error: LeaseholdError): void {
    const verdict = this.options.judge(error);
    if (verdict === "throw") {
      this.#result = error;
      return;
    }
    this.service.failure = error;
    this.#failures.set(address, { error, verdict, count: (this.#failures.get(address)?.count ?? 0) + 1 });
    const addresses = this.service.settings.urls.length;
    const struck = [...this.#failures.values()].filter(
      (it) => it.verdict === "strike" && it.count >= STRIKES,
    );
    if (struck.length === addresses) this.#result = this.failure();
    // A strike at the only address is about to become the caller's error.
    else if (error.code !== "wrong-replica" && (verdict === "retry" || addresses > 1))
      this.service.warn(error);
  }

  /** Resolves when the time has passed, when `isOver` holds after a change, or when the signal is aborted. */
  #wait(ms: number, isOver: () => boolean, signal?: Signal, slackMs = 0): Promise<void> {
    if (isOver()) return Promise.resolve();
    const sleeper = new Sleeper();
    this.#onChange = () => {
      if (isOver()) sleeper.wake();
    };
    return sleeper.sleep(ms, signal, slackMs);
  }
}
