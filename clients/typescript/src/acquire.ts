// Acquires a lock over HTTP: requests it, waits in its queue, and confirms the lease before the application receives the lock.

import { abortable, LinkedController, type Signal } from "./abort.js";
import type { GrantedLock } from "./backend.js";
import { inBatch } from "./batch.js";
import { Call, type CallOptions, judge, type Verdict } from "./call.js";
import { type Claim, fieldsOf, newClaim, withdraw } from "./claim.js";
import { now } from "./clock.js";
import { LeaseholdError } from "./errors.js";
import type { Evictions } from "./evictions.js";
import { type Terms, TTL_DEFAULT_MS } from "./options.js";
import * as protocol from "./protocol.js";
import { Queue, Ticket } from "./queue.js";
import { endOfHold, type Hold, type LeaseTimes, leaseTimes, renewal, renewOnce } from "./renewal.js";
import type { Reply, Service } from "./service.js";
import { type Slot, SPARE_LONG_POLLS } from "./slots.js";
import { Timer, within } from "./time.js";
import { warning } from "./warnings.js";
import type { Withdrawals } from "./withdrawals.js";

/**
 * The longest TTL of a claim's first lease. It limits how long a lock stays taken if it is granted to a process that has just
 * died.
 */
const FIRST_TTL_MS = 5000;
/** How long the service keeps a claim queued after its last request. The `place_ms` of a reply overrides this default. */
const PLACE_MS = 5000;
/**
 * How long after `timeoutMs` an acquisition still waits for its last reply. This leaves time to fail over from one address that
 * does not respond.
 */
const OVERTIME_MS = 1500;
/** How long a try (`timeoutMs: 0`) may take, including connecting and confirming the first lease. */
const TRY_MS = 10_000;
/** How long a failed acquisition waits for the first attempt to withdraw its claim. Further attempts run in the background. */
const WITHDRAWAL_WAIT_MS = 1000;
/** The acquisition fails once this many of its grants have expired before they could be used. */
const LAPSES_MAX = 3;
/**
 * A lock counts as hot if the latest wait for it ended within this time. The first request for a hot lock waits up to this long
 * at the service, which saves a round trip.
 */
const HOT_WAIT_MS = 100;
const HOT_NAMES_MAX = 1000;
/** A waiter without a long poll polls the service instead. The interval grows with the time waited, within these bounds. */
const [RECHECK_MIN_MS, RECHECK_MAX_MS] = [32, 1024];

/** What an acquisition needs from its client. */
export interface Context {
  service: Service;
  owner: string;
  /** Aborted when the client is closed. */
  closed: Signal;
  queues: Map<string, Queue>;
  hotNames: Set<string>;
  withdrawals: Withdrawals;
  evictions: Evictions;
  /** Registers the claim for release at process exit. Returns a function that unregisters it. */
  track: (claim: Claim) => () => void;
}

/** A caller that the client's local queue (queue.ts) has admitted, so that it may send requests to the service. */
interface Place {
  queue: Queue;
  ticket: Ticket;
  signal: Signal;
}

export interface Acquired {
  hold: Hold;
  times: LeaseTimes;
  /** Call it after the claim's release. */
  untrack: () => void;
}

export function modeOf({ mode, of }: Terms): GrantedLock["mode"] {
  if (of !== undefined) return "permit";
  return mode === "read" ? "shared" : "exclusive";
}

/**
 * Call it when a claim's acquisition ends. Returns the function to call after the claim's release or withdrawal. A closure inside
 * `Acquisition` would keep the call's options and errors in memory until then.
 */
function untracker(evictions: Evictions, claim: Claim, atLeastMs: number, unregister?: () => void) {
  const since = now();
  return () => {
    unregister?.();
    evictions.add(claim, atLeastMs, since);
  };
}

export class Acquisition {
  readonly #ttlMs: number;
  /** When to stop waiting. */
  readonly #end: number;
  /** Whether the service has accepted a claim of this acquisition, or one for an earlier term of the same campaign. */
  #isEstablished: boolean;
  #isQueued = false;
  /**
   * Whether a campaign's latest request has failed. The next request is then not a long poll, so that the client can report the
   * recovery at once.
   */
  #hasOutage = false;
  /**
   * Whether the latest request waits until `#end`, and therefore asks the service to drop the claim if it is not granted by then.
   */
  #givesUp = false;
  #placeMs = PLACE_MS;
  #lapses = 0;
  /** When the first request of this acquisition got a slot (slots.ts) and was sent. */
  #firstSent = Infinity;
  #call: Call<object> | undefined;

  constructor(
    private readonly context: Context,
    private readonly name: string,
    private readonly options: Terms,
    { isEstablished = false } = {},
  ) {
    const { ttlMs = TTL_DEFAULT_MS, atMostMs = Infinity, isTerm } = options;
    this.#ttlMs = Math.ceil(isTerm ? ttlMs : Math.min(ttlMs, atMostMs));
    this.#end = now() + (options.timeoutMs ?? Infinity);
    this.#isEstablished = isEstablished;
  }

  async run(): Promise<Acquired> {
    const { service, closed } = this.context;
    const { timeoutMs = Infinity } = this.options;
    const stop = new LinkedController(this.options.signal, closed);
    const slackMs = timeoutMs === 0 ? TRY_MS : OVERTIME_MS;
    let due = this.#end + slackMs;
    const onTimeout = () => {
      const wasDelayed =
        now() - this.#firstSent < slackMs * 0.9 &&
        now() - service.answeredAt < OVERTIME_MS &&
        !service.failure;
      // The caller of a try has set no time limit. So if the service works and the try has only been waiting for a free
      // connection, it gets more time.
      if (timeoutMs === 0 && wasDelayed)
        [timer, due] = [new Timer(0, onTimeout, OVERTIME_MS), now() + OVERTIME_MS];
      else stop.abort(this.#timeoutError(wasDelayed, now() - due));
    };
    let timer = new Timer(timeoutMs, onTimeout, slackMs);
    try {
      for (;;) {
        stop.signal.throwIfAborted();
        const acquired = await this.#tryClaim(stop.signal);
        if (acquired) return acquired;
      }
    } finally {
      timer.clear();
      stop.dispose();
    }
  }

  /** Waits for the lock with one new claim. Returns `undefined` if that claim has ended, so that the caller must start another. */
  async #tryClaim(signal: Signal): Promise<Acquired | undefined> {
    const { service, track, withdrawals, evictions } = this.context;
    const { graceMs = 0, atLeastMs = 0, atMostMs = Infinity } = this.options;
    const claim = newClaim(service, this.name, this.#ttlMs);
    let tracked: (() => void) | undefined;
    [this.#isQueued, this.#call] = [false, undefined as Call<object> | undefined];
    try {
      const held = await this.#inQueue(signal, (place) =>
        this.#wait(claim, place, () => (tracked ??= track(claim))),
      );
      const hold = {
        claim,
        token: held.answer.token,
        graceMs,
        endsAt: endOfHold(atMostMs, claim, this.options),
      };
      const times = await this.#confirm(hold, held, signal);
      claim.isUsed = true;
      return { hold, times, untrack: untracker(evictions, claim, atLeastMs, tracked) };
    } catch (error) {
      // After `busy` there is no claim to withdraw, unless another copy of the request can still reach the service.
      const isRefused = error instanceof LeaseholdError && error.code === "busy" && !this.#isQueued;
      const call = isRefused && this.#call?.attempts === 1 ? undefined : this.#call;
      if (!call) this.#call?.close();
      const untrack = untracker(evictions, claim, atLeastMs, tracked);
      const withdrawn = Promise.resolve(!call || withdraw(service, claim, call)).then((isGone) =>
        isGone ? untrack() : withdrawals.add(claim, atLeastMs, untrack),
      );
      await within(WITHDRAWAL_WAIT_MS, withdrawn);
      const hasEnded = error instanceof LeaseholdError && ["gone", "wrong-replica"].includes(error.code);
      if (!hasEnded) throw error;
      signal.throwIfAborted();
      if (this.#lapses < LAPSES_MAX) return undefined;
      const message = `\`${this.name}\` was granted ${LAPSES_MAX} times, and each lease ended before it could be used`;
      throw new LeaseholdError("lost", `${message}; raise \`ttlMs\`, or block the event loop less`);
    }
  }

  /** Waits until the client's local queue for this lock (queue.ts) admits the caller, and then runs `contend`. */
  async #inQueue<T>(signal: Signal, contend: (place: Place) => Promise<T>): Promise<T> {
    const { queues } = this.context;
    const { mode, permits, of } = this.options;
    const queue = queues.get(this.name) ?? new Queue(this.name);
    const ticket = new Ticket([mode, permits, of].join(), modeOf(this.options) !== "exclusive");
    ticket.isTry = now() >= this.#end;
    queues.set(this.name, queue);
    queue.enter(ticket);
    try {
      const waits = () => ticket.state === "backlog" && !signal.aborted;
      if (waits() && !ticket.isTry) await ticket.sleep(this.#end - now(), signal);
      if (waits()) queue.expire(ticket);
      if (waits()) await ticket.sleep(Infinity, signal);
      signal.throwIfAborted();
      if (ticket.state === "refused") throw this.#busyError();
      return await contend({ queue, ticket, signal });
    } finally {
      queue.leave(ticket);
      if (queue.length === 0 && queues.get(this.name) === queue) queues.delete(this.name);
    }
  }

  /**
   * Repeats the request for the lock until the claim holds it. The first request waits only briefly, if at all, so that the
   * client soon learns whether the address responds, and learns the claim's `home` (the replica that it is bound to), which a
   * release needs.
   */
  async #wait(claim: Claim, place: Place, onRequest: () => void) {
    const { service, hotNames } = this.context;
    const { queue, ticket, signal } = place;
    const isHot = hotNames.has(this.name) && queue.length === 1 && !ticket.isTry;
    let slot = isHot ? service.slots("longPoll").tryTake() : undefined;
    const request = () => {
      onRequest();
      ticket.mayBeGranted = false;
      return this.#request(claim, !!slot && !this.#hasOutage);
    };
    const onFailure = () => {
      this.#hasOutage = !!this.options.isTerm;
      queue.report(ticket, "failing");
    };
    for (;;) {
      const reply = await this.#send(
        claim,
        { request, purpose: "request", slot, isUrgent: ticket.mayBeGranted },
        signal,
        onFailure,
      ).catch((error: unknown) => {
        if (signal.aborted || !(error instanceof LeaseholdError) || error.code !== "busy") throw error;
        this.#isQueued = false;
        queue.report(ticket, "refused");
        throw this.#busyError();
      });
      if (this.#hasOutage)
        service.warn(warning(`the campaign for \`${this.name}\`: the engine is reachable again`));
      this.#hasOutage = false;
      const { answer } = reply;
      if (answer.state === "queued" || answer.home !== "") hotNames.delete(this.name);
      else if (claim.isAccepted && now() - this.#firstSent < HOT_WAIT_MS) {
        if (hotNames.size >= HOT_NAMES_MAX) hotNames.clear();
        hotNames.add(this.name);
      }
      claim.home = answer.home;
      claim.isAccepted = this.#isEstablished = true;
      this.#isQueued = answer.state === "queued";
      if (answer.state === "held") return { ...reply, answer };
      this.#placeMs = answer.place_ms;
      queue.report(ticket, "queued");
      if (this.#givesUp && now() >= this.#end) throw this.#busyError();
      slot = await this.#park(claim, place);
    }
  }

  /**
   * Keeps a queued claim alive with batched refreshes until a slot for a long poll is free, and returns that slot. It returns
   * earlier, possibly without a slot, if the claim may have been granted, the time is up, or a refresh fails.
   */
  async #park(claim: Claim, { queue, ticket, signal }: Place): Promise<Slot | undefined> {
    const { service } = this.context;
    const batch = { verb: "refresh", purpose: "recheck", address: claim.address } as const;
    const needsRequest = () => ticket.mayBeGranted || now() >= this.#end;
    for (;;) {
      const waitedMs = now() - this.#firstSent;
      const isNext = queue.first === ticket && waitedMs < protocol.POLL_MS;
      const slot = service.slots("longPoll").tryTake(isNext ? undefined : SPARE_LONG_POLLS);
      if (slot || needsRequest()) return slot;
      const pauseMs = Math.max(Math.min(waitedMs / 2, this.#placeMs / 3, RECHECK_MAX_MS), RECHECK_MIN_MS);
      // Waiters wake at multiples of a power of two, so that their refreshes coincide and share batches.
      const periodMs = 2 ** Math.floor(Math.log2(pauseMs));
      await ticket.sleep(Math.min(periodMs - (now() % periodMs), this.#end - now()), signal);
      signal.throwIfAborted();
      if (needsRequest()) continue;
      const fields = { ...fieldsOf(claim), ttl_ms: Math.min(claim.ttlMs, FIRST_TTL_MS) };
      const reply = await abortable(inBatch(service, batch, fields), signal);
      ticket.mayBeGranted ||= reply?.answer.state === "held";
      if (reply?.answer.state !== "queued") return undefined;
    }
  }

  #request(claim: Claim, isLongPoll: boolean) {
    const { mode, permits, of, payload, fenced, atLeastMs = 0 } = this.options;
    // With a minimum hold, a request that does not wait at all keeps no place in the queue.
    const shortWaitMs = atLeastMs > 0 ? 1 : 0;
    const longWaitMs = claim.isAccepted ? protocol.POLL_MS : HOT_WAIT_MS;
    const leftMs = Math.max(this.#end - now(), 0);
    const waitMs = Math.min(leftMs, isLongPoll ? longWaitMs : shortWaitMs);
    this.#firstSent = Math.min(this.#firstSent, now());
    this.#givesUp = waitMs === leftMs;
    const body = {
      ...fieldsOf(claim),
      ...{ mode, permits, of, payload, fenced, owner: this.context.owner },
      ...(claim.ttlMs > FIRST_TTL_MS && { first_ttl_ms: FIRST_TTL_MS }),
      ttl_ms: claim.ttlMs,
      at_least_ms: Math.ceil(atLeastMs),
      wait_ms: Math.ceil(waitMs),
    };
    return { ...protocol.acquire(body, this.#givesUp), tally: claim };
  }

  /**
   * Confirms the grant. If the first lease was shortened to `FIRST_TTL_MS`, or a tenth of it has passed, it is renewed before the
   * work starts, because the work may block the event loop at once. The first lease need not last until the renewal's reply: no
   * work has begun, and a renewal never revives a lost hold.
   */
  async #confirm(hold: Hold, held: Reply<protocol.Schemas["Lease"] & { waited_ms: number }>, signal: Signal) {
    const start = held.sent + held.answer.waited_ms;
    const isShort = hold.claim.ttlMs > FIRST_TTL_MS && held.answer.ttl_ms <= FIRST_TTL_MS;
    if (!isShort && now() - start < held.answer.ttl_ms / 10) return leaseTimes(start, held.answer, hold);
    this.#lapses += 1;
    const alone = () => this.#send(hold.claim, { request: () => renewal(hold), purpose: "handoff" }, signal);
    const renewed = await renewOnce(this.context.service, hold, "handoff", signal, alone);
    const times = leaseTimes(renewed.sent, renewed.answer, hold);
    if (now() >= times.deadline)
      throw new LeaseholdError("gone", "the lease ended before its answer was read");
    return times;
  }

  async #send<T extends object>(
    claim: Claim,
    options: Omit<CallOptions<T>, "judge">,
    signal: Signal,
    onFailure?: () => void,
  ) {
    const { service } = this.context;
    let firstMiss: number | undefined;
    const verdict = (error: LeaseholdError): Verdict => {
      // If no request has reached the replica that the claim is bound to for `#placeMs`, the claim has expired.
      if (error.code === "wrong-replica")
        return now() - (firstMiss ??= now()) > this.#placeMs ? "throw" : "retry";
      const usual = judge(error, service, this.#isEstablished);
      if (usual !== "throw") onFailure?.();
      return usual === "retry" && now() >= this.#end ? "strike" : usual;
    };
    const address = claim.isAccepted ? claim.address : undefined;
    const call = new Call(service, { ...options, judge: verdict, address });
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

  #timeoutError(wasDelayed: boolean, lateMs: number): LeaseholdError {
    const failure = this.#call?.attempts ? this.#call.failure() : this.context.service.failure;
    if (failure) return failure;
    if (this.#isQueued) return this.#busyError();
    const late = `the call for \`${this.name}\` ran out of time`;
    if (lateMs > OVERTIME_MS / 2) {
      return new LeaseholdError(
        "timeout",
        `${late} while the event loop was blocked; block it less, or raise \`timeoutMs\``,
      );
    }
    if (wasDelayed) {
      return new LeaseholdError(
        "timeout",
        `${late} behind this client's other calls; start fewer at once, or raise \`timeoutMs\` or the URL's \`min_in_flight\``,
      );
    }
    const urls = this.context.service.settings.urls.join(", ");
    const remedy = "check the URL, and that `leasehold serve` is running";
    return new LeaseholdError("unreachable", `${urls} did not answer in time; ${remedy}`);
  }
}
