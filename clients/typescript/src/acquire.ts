// From the first request for a lock to a lease that the application may rely on.

import { abortable, LinkedController, type Signal } from "./abort.js";
import type { GrantedLock } from "./backend.js";
import { inBatch } from "./batch.js";
import { Call, type CallOptions, judge, type Verdict } from "./call.js";
import { type Claim, fieldsOf, newClaim, withdraw } from "./claim.js";
import { now } from "./clock.js";
import { LeaseholdError } from "./errors.js";
import { type Terms, TTL_DEFAULT_MS } from "./options.js";
import * as protocol from "./protocol.js";
import { Queue, Ticket } from "./queue.js";
import { endOfHold, type Hold, type LeaseTimes, leaseTimes, renewal, renewOnce } from "./renewal.js";
import type { Reply, Service } from "./service.js";
import { type Slot, SPARE_LONG_POLLS } from "./slots.js";
import { Timer, within } from "./time.js";
import { warning } from "./warnings.js";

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
/** A lock is hot while its waits end within this time. Its first request then waits, which saves a round trip. */
const HOT_WAIT_MS = 100;
const HOT_NAMES_MAX = 1000;
/** The pause between the rechecks of a waiter without a long poll grows within these bounds. */
const [RECHECK_MIN_MS, RECHECK_MAX_MS] = [32, 1024];

/** What an acquisition needs from its client. */
export interface Context {
  service: Service;
  owner: string;
  /** Aborted when the client is closed. */
  closed: Signal;
  queues: Map<string, Queue>;
  hotNames: Set<string>;
  /** Has the claim released at exit, until the returned function is called. */
  track: (claim: Claim) => () => void;
}

/** An admitted caller's place in the local queue. */
interface Place {
  queue: Queue;
  ticket: Ticket;
  signal: Signal;
}

export interface Acquired {
  hold: Hold;
  times: LeaseTimes;
  untrack: () => void;
}

export function modeOf({ mode, of }: Terms): GrantedLock["mode"] {
  if (of !== undefined) return "permit";
  return mode === "read" ? "shared" : "exclusive";
}

export class Acquisition {
  readonly #ttlMs: number;
  /** When to stop waiting. */
  readonly #end: number;
  /** Whether the service has accepted a claim of this acquisition, or of its campaign. */
  #isEstablished: boolean;
  #isQueued = false;
  /** Whether a campaign's latest request has failed. The next one does not wait, so that the recovery is reported at once. */
  #hasOutage = false;
  /** Whether the latest request for the lock waits until `#end`, and so gives up. */
  #givesUp = false;
  #placeMs = PLACE_MS;
  #lapses = 0;
  /** When its first request got a slot. */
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
      // A try has no timeout of the caller's, so its wait for a connection to a working service does not count.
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

  /** Waits under one key. Returns nothing if that claim has ended and a new one must start. */
  async #tryClaim(signal: Signal): Promise<Acquired | undefined> {
    const { service, track } = this.context;
    const { graceMs = 0, atMostMs = Infinity } = this.options;
    const claim = newClaim(service, this.name, this.#ttlMs);
    let tracked: (() => void) | undefined;
    const untrack = () => tracked?.();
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
      return { hold, times, untrack };
    } catch (error) {
      // After `busy` the claim does not exist, unless another attempt can still arrive.
      const isRefused = error instanceof LeaseholdError && error.code === "busy" && !this.#isQueued;
      const call = isRefused && this.#call?.attempts === 1 ? undefined : this.#call;
      if (!call) this.#call?.close();
      const withdrawn = Promise.resolve(call && withdraw(service, claim, call)).then(untrack);
      await within(WITHDRAWAL_WAIT_MS, withdrawn);
      const hasEnded = error instanceof LeaseholdError && ["gone", "wrong-replica"].includes(error.code);
      if (!hasEnded) throw error;
      signal.throwIfAborted();
      if (this.#lapses < LAPSES_MAX) return undefined;
      const message = `\`${this.name}\` was granted ${LAPSES_MAX} times, and each lease ended before it could be used`;
      throw new LeaseholdError("lost", `${message}; raise \`ttlMs\`, or block the event loop less`);
    }
  }

  /** Waits in the backlog, and then runs `contend` in the window. */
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

  /** The first request waits briefly at most. It soon shows whether its address answers, and gives the `home` that a release needs. */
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

  /** Keeps a queued claim alive in batches, until it gets the slot of a long poll, or needs a request for another reason. */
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
      // Waiters wake at common times, so that they share batches.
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
    return protocol.acquire(body, this.#givesUp);
  }

  /**
   * Renews a short or aged first lease before the work starts, because the work may block the event loop at once. The first lease
   * need not last until the answer: no work has begun, and a renewal never revives a lost hold.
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
      // If its home has not answered for this long, the claim has expired.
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
