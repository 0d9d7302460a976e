// From the first request for a lock to a lease that the application may rely on.

import { LinkedController } from "./abort.js";
import { Call, judge, type Verdict } from "./call.js";
import { type Claim, fieldsOf, newClaim, withdraw } from "./claim.js";
import { LeaseholdError } from "./errors.js";
import { type LockOptions, TTL_DEFAULT_MS } from "./options.js";
import * as protocol from "./protocol.js";
import { type Hold, type LeaseTimes, leaseTimes, renewal } from "./renewal.js";
import type { Reply, Service } from "./service.js";
import { now, Timer, within } from "./time.js";

/** The first lease, and so how long a lock stays taken if it is granted to a process that has just died. */
const FIRST_TTL_MS = 5000;
/** How long a waiting claim outlives its last request, unless the service says otherwise. */
const PLACE_MS = 5000;
/** How long after `timeoutMs` the last answer may come. It allows for one silent address. */
const OVERTIME_MS = 1500;
/** How long a try may take, including the connection and the confirmation. */
const TRY_MS = 10_000;
/** How long a failed acquisition waits for its withdrawal, which then continues in the background. */
const WITHDRAWAL_WAIT_MS = 1000;
/** How many grants may end before they can be used. */
const LAPSES_MAX = 3;

/** What an acquisition needs from its client. */
export interface Context {
  service: Service;
  owner: string;
  /** Aborted when the client is closed. */
  closed: AbortSignal;
  /** Has the claim released at exit, until the returned function is called. */
  track: (claim: Claim) => () => void;
}

export interface Grant {
  hold: Hold;
  times: LeaseTimes;
  untrack: () => void;
}

export class Acquisition {
  readonly #ttlMs: number;
  /** When to stop waiting. */
  readonly #end: number;
  /** Whether the service has accepted a claim of this acquisition, or of its campaign. */
  #isEstablished: boolean;
  #isQueued = false;
  /** Whether the latest request for the lock waits until `#end`, and so gives up. */
  #givesUp = false;
  #placeMs = PLACE_MS;
  #lapses = 0;
  #call: Call<object> | undefined;

  constructor(
    private readonly context: Context,
    private readonly name: string,
    private readonly options: LockOptions,
    { isEstablished = false } = {},
  ) {
    this.#ttlMs = Math.ceil(options.ttlMs ?? TTL_DEFAULT_MS);
    this.#end = now() + (options.timeoutMs ?? Infinity);
    this.#isEstablished = isEstablished;
  }

  async run(): Promise<Grant> {
    const { timeoutMs = Infinity } = this.options;
    const stop = new LinkedController(this.options.signal, this.context.closed);
    const limit = timeoutMs === 0 ? TRY_MS : timeoutMs + OVERTIME_MS;
    const timer = new Timer(limit, () => stop.abort(this.#timeoutError()));
    try {
      for (;;) {
        stop.signal.throwIfAborted();
        const grant = await this.#tryClaim(stop.signal);
        if (grant) return grant;
      }
    } finally {
      timer.clear();
      stop.dispose();
    }
  }

  /** Waits under one key. Returns nothing if that claim has ended and a new one must start. */
  async #tryClaim(signal: AbortSignal): Promise<Grant | undefined> {
    const { service, track } = this.context;
    const claim = newClaim(service, this.name, this.#ttlMs);
    const untrack = track(claim);
    this.#isQueued = false;
    try {
      const held = await this.#wait(claim, signal);
      const hold = { claim, token: held.answer.token, graceMs: this.options.graceMs ?? 0 };
      const times = await this.#confirm(hold, held, signal);
      claim.isUsed = true;
      return { hold, times, untrack };
    } catch (error) {
      // After `busy` the claim does not exist, unless another attempt can still arrive.
      const isRefused = error instanceof LeaseholdError && error.code === "busy" && !this.#isQueued;
      const call = isRefused && this.#call?.attempts === 1 ? undefined : this.#call;
      const withdrawn = Promise.resolve(call && withdraw(service, claim, call)).then(untrack);
      await within(WITHDRAWAL_WAIT_MS, withdrawn);
      const hasEnded = error instanceof LeaseholdError && ["gone", "wrong-replica"].includes(error.code);
      if (!hasEnded || signal.aborted) throw error;
      if (this.#lapses < LAPSES_MAX) return undefined;
      const message = `\`${this.name}\` was granted ${LAPSES_MAX} times, and each lease ended before it could be used`;
      throw new LeaseholdError("lost", `${message}; raise \`ttlMs\`, or block the event loop less`);
    }
  }

  async #wait(claim: Claim, signal: AbortSignal) {
    for (;;) {
      const reply = await this.#send(claim, () => this.#request(claim), signal).catch((error: unknown) => {
        if (signal.aborted || !(error instanceof LeaseholdError) || error.code !== "busy") throw error;
        this.#isQueued = false;
        throw this.#busyError();
      });
      const { answer } = reply;
      claim.home = answer.home;
      claim.isAccepted = this.#isEstablished = true;
      this.#isQueued = answer.state === "queued";
      if (answer.state === "held") return { ...reply, answer };
      this.#placeMs = answer.place_ms;
      if (this.#givesUp && now() >= this.#end) throw this.#busyError();
    }
  }

  /** The first request does not wait. It soon shows whether its address answers, and gives the `home` that a release needs. */
  #request(claim: Claim) {
    const { mode, permits, of, payload, fenced, atLeastMs = 0 } = this.options;
    // With a minimum hold, a request that does not wait at all keeps no place in the queue.
    const firstWaitMs = atLeastMs > 0 ? 1 : 0;
    const leftMs = Math.max(this.#end - now(), 0);
    const waitMs = Math.min(leftMs, claim.isAccepted ? protocol.POLL_MS : firstWaitMs);
    this.#givesUp = waitMs === leftMs;
    const body = {
      ...fieldsOf(claim),
      ...{ mode, permits, of, payload, fenced, owner: this.context.owner },
      ...(claim.ttlMs > FIRST_TTL_MS && { first_ttl_ms: FIRST_TTL_MS }),
      ttl_ms: claim.ttlMs,
      at_least_ms: Math.ceil(atLeastMs),
      wait_ms: Math.ceil(waitMs),
    };
    return protocol.acquire(body, this.#givesUp);
  }

  /**
   * Renews a short or aged first lease before the work starts, because the work may block the event loop at once. The first lease
   * need not last until the answer: no work has begun, and a renewal never revives a lost hold.
   */
  async #confirm(
    hold: Hold,
    held: Reply<protocol.Schemas["Lease"] & { waited_ms: number }>,
    signal: AbortSignal,
  ) {
    const start = held.sent + held.answer.waited_ms;
    const isShort = hold.claim.ttlMs > FIRST_TTL_MS && held.answer.ttl_ms <= FIRST_TTL_MS;
    if (!isShort && now() - start < held.answer.ttl_ms / 10) return leaseTimes(start, held.answer, hold);
    this.#lapses += 1;
    const renewed = await this.#send(hold.claim, () => renewal(hold), signal);
    const times = leaseTimes(renewed.sent, renewed.answer, hold);
    if (now() >= times.deadline)
      throw new LeaseholdError("gone", "the lease ended before its answer was read");
    return times;
  }

  async #send<T extends object>(claim: Claim, request: () => protocol.Request<T>, signal: AbortSignal) {
    const { service } = this.context;
    let firstMiss: number | undefined;
    const verdict = (error: LeaseholdError): Verdict => {
      // If its home has not answered for this long, the claim has expired.
      if (error.code === "wrong-replica")
        return now() - (firstMiss ??= now()) > this.#placeMs ? "throw" : "retry";
      const usual = judge(error, service, this.#isEstablished);
      return usual === "retry" && now() >= this.#end ? "strike" : usual;
    };
    const address = claim.isAccepted ? claim.address : undefined;
    const call = new Call(service, { request, judge: verdict, address, keepsAlive: true });
    this.#call = call;
    // After an error the call stays open, for `withdraw`.
    const reply = await call.run(signal).finally(() => (claim.address = call.address));
    call.close();
    claim.address = reply.address;
    return reply;
  }

  #busyError(): LeaseholdError {
    const { timeoutMs } = this.options;
    const state = timeoutMs ? `is still taken after ${timeoutMs} ms` : "is taken";
    return new LeaseholdError("busy", `\`${this.name}\` ${state}; retry later, or raise \`timeoutMs\``);
  }

  #timeoutError(): LeaseholdError {
    const failure = this.#call?.failure();
    if (failure) return failure;
    if (this.#isQueued) return this.#busyError();
    const urls = this.context.service.settings.urls.join(", ");
    const remedy = "check the URL, and that `leasehold serve` is running";
    return new LeaseholdError("unreachable", `${urls} did not answer in time; ${remedy}`);
  }
}
