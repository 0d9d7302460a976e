// One request, repeated over the addresses until it has a final result.

import { onAbort } from "./abort.js";
import { LeaseholdError } from "./errors.js";
import type { Request } from "./protocol.js";
import type { Reply, Service } from "./service.js";
import { Timer } from "./time.js";

/** How long an attempt may take beyond its long poll. The service itself gives up on its engine after 5 s. */
const ATTEMPT_TIMEOUT_MS = 10_000;
/** The silence after which the next attempt starts, and the longest backoff. */
export const HEDGE_MS = 1000;
const BACKOFF_MIN_MS = 50;
/** How often each address must have failed before the verdict `strike` ends a call. */
const STRIKES = 3;
/** How many answers of 421 count as one failure. Behind a load balancer they are normal, and the next connection may hit. */
const MISSES_PER_FAILURE = 8;

/** What a failure means: `throw` ends the call, and `strike` ends it once every address has failed in such a way. */
export type Verdict = "retry" | "strike" | "throw";

/**
 * The usual verdict. A failure that wrong settings would explain is retried without limit only if those settings have worked.
 *
 * `isEstablished` says whether the service has accepted this very wait, campaign or follower. A bearer token can be revoked, so
 * its refusal fails a new operation even if it has worked for earlier ones.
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
  /** Whether the call keeps the process alive. */
  keepsAlive: boolean;
}

/**
 * A silent attempt stays open while the next one starts, so a paused replica costs little time and a slow one still counts.
 */
export class Call<T> {
  /** The address of the latest attempt. */
  address: number;
  /** Whether any attempt may have reached the service. */
  wasSent = false;
  /** How many attempts have started. */
  attempts = 0;
  readonly #open = new Set<AbortController>();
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
  async complete(signal?: AbortSignal): Promise<Reply<T>> {
    try {
      return await this.run(signal);
    } finally {
      this.close();
    }
  }

  /** The same, but attempts stay open until `close`. */
  async run(signal?: AbortSignal): Promise<Reply<T>> {
    const { hedgeMs = HEDGE_MS } = this.options;
    const addresses = this.service.settings.urls.length;
    const isDecided = () => this.#result !== undefined;
    let [silences, failures, rounds] = [0, 0, 0];
    for (;;) {
      signal?.throwIfAborted();
      if (this.#result instanceof LeaseholdError) throw this.#result;
      if (this.#result) return this.#result;
      if (silences + failures > 0) this.address = (this.address + 1) % addresses;

      const request = this.options.request();
      const attempt = this.#attempt(this.address, request);
      const patience = Math.min(hedgeMs * 2 ** Math.floor(silences / addresses), ATTEMPT_TIMEOUT_MS);
      await this.#wait((request.waitMs ?? 0) + patience, () => isDecided() || !!attempt.error, signal);
      if (isDecided() || signal?.aborted) continue;

      const isMiss = attempt.error?.code === "wrong-replica";
      if (!isMiss && this.service.preferred === this.address) {
        this.service.preferred = (this.address + 1) % addresses;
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
  }

  /** The latest failure of each address, as one error. */
  failure(): LeaseholdError | undefined {
    const errors = [...this.#failures].sort(([a], [b]) => a - b).map(([, { error }]) => error);
    const main = errors.find(({ code }) => code !== "unreachable") ?? errors[0];
    if (!main || errors.length === 1) return main;
    const messages = new Set(errors.map(({ message }) => message));
    return new LeaseholdError(main.code, [...messages].join("\n"), { cause: main.cause });
  }

  #attempt(address: number, request: Request<T>): { error?: LeaseholdError } {
    const attempt: { error?: LeaseholdError } = {};
    const controller = new AbortController();
    const timeoutMs = (request.waitMs ?? 0) + ATTEMPT_TIMEOUT_MS;
    const timer = new Timer(timeoutMs, () => controller.abort(new Error("no answer in time")));
    const end = () => {
      timer.clear();
      this.#open.delete(controller);
      this.#onChange?.();
    };
    this.#open.add(controller);
    this.attempts += 1;
    this.service
      .send(address, request, { signal: controller.signal, onSent: () => (this.wasSent = true) })
      .then(
        (reply) => {
          this.#result ??= reply;
          if (this.options.address === undefined) this.service.preferred = address;
          end();
        },
        (error: unknown) => {
          attempt.error = error as LeaseholdError;
          if (!this.#isClosed && !this.#result) this.#fail(address, attempt.error);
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

  /** Resolves after `ms`, when `isOver` holds after an attempt has ended, or when the signal is aborted. */
  async #wait(ms: number, isOver: () => boolean, signal?: AbortSignal): Promise<void> {
    if (isOver()) return;
    let wake!: () => void;
    const woken = new Promise<void>((resolve) => (wake = resolve));
    const timer = new Timer(ms, wake, { keepsAlive: this.options.keepsAlive });
    const unsubscribe = onAbort(signal, wake);
    this.#onChange = () => {
      if (isOver()) wake();
    };
    await woken;
    timer.clear();
    unsubscribe();
  }
}
