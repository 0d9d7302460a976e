// Computes a lease's deadline, and renews the lease in a loop. This code runs in the application's thread or in the worker
// thread.

import { abortable, LinkedController, type Signal } from "./abort.js";
import { inBatch } from "./batch.js";
import { Call, HEDGE_MS } from "./call.js";
import { addressOf, type Claim, fieldsOf } from "./claim.js";
import { now } from "./clock.js";
import type { LeaseholdError } from "./errors.js";
import type { Terms } from "./options.js";
import * as protocol from "./protocol.js";
import type { Reply, Service } from "./service.js";
import type { Purpose } from "./slots.js";
import { Timer } from "./time.js";

/** The longest pause between two renewals. */
const PAUSE_MAX_MS = 3_600_000;
/**
 * How far the last lease extends beyond the end of a maximum hold, so that it covers the whole hold even after the margin for
 * clock drift is subtracted.
 */
const OVERHANG_MS = 200;

export interface Hold {
  claim: Claim;
  token: number;
  graceMs: number;
  /** The end of the maximum hold, or `Infinity`. */
  endsAt: number;
}

export interface LeaseTimes {
  /** When the work must stop. */
  deadline: number;
  renewAt: number;
}

/**
 * Computes a lease's deadline and its next renewal. `start` is the time just before the request was sent, plus the time that the
 * request waited in the service's queue.
 */
export function leaseTimes(start: number, lease: protocol.Schemas["Lease"], hold: Hold): LeaseTimes {
  const deadline = start + lease.ttl_ms - Math.min(hold.graceMs, lease.ttl_ms / 3);
  if (deadline >= lastDeadline(hold)) return { deadline: lastDeadline(hold), renewAt: Infinity };
  return { deadline, renewAt: start + lease.renew_in_ms };
}

/** Returns the end of a maximum hold of `atMostMs` that starts now. For a campaign's term, the grace period is added. */
export function endOfHold(atMostMs: number, { ttlMs }: Claim, { graceMs = 0, isTerm }: Terms): number {
  return now() + atMostMs + (isTerm ? Math.min(graceMs, ttlMs / 3) : 0);
}

export function lastDeadline({ claim, graceMs, endsAt }: Hold): number {
  return endsAt - Math.min(graceMs, claim.ttlMs / 3);
}

function renewalFields({ claim, endsAt }: Hold) {
  const leftMs = Math.ceil(Math.max(endsAt - now(), 0));
  return { ...fieldsOf(claim), ttl_ms: Math.min(claim.ttlMs, leftMs + OVERHANG_MS) };
}

export function renewal(hold: Hold): protocol.Request<protocol.Schemas["Lease"]> {
  return protocol.renew({ ...renewalFields(hold), token: hold.token });
}

/**
 * Renews in a batch if a single request would have to wait for a slot. Otherwise, or if the batch does not confirm the hold, it
 * calls `alone`, which sends a single request.
 */
export async function renewOnce(
  service: Service,
  hold: Hold,
  purpose: Purpose,
  signal: Signal,
  alone: () => Promise<Reply<protocol.Schemas["Lease"]>>,
): Promise<Reply<protocol.Schemas["Lease"]>> {
  const address = addressOf(hold.claim);
  if (!service.slots(purpose, address).isFull) return alone();
  const batched = () =>
    abortable(inBatch(service, { verb: "refresh", purpose, address }, renewalFields(hold)), signal);
  let reply = await batched();
  // When confirming first leases, try a second batch. After a refused connection, one request for each claim of the batch would
  // take longer than those short leases last.
  if (!reply && purpose === "handoff") reply = await batched();
  if (reply?.answer.state !== "held" || reply.answer.token !== hold.token) return alone();
  // The TTL in a batch's reply has no margin for clock drift, so the client subtracts it.
  const ttlMs = reply.answer.ttl_ms * 0.998 - 2;
  return ttlMs > 0 ? { ...reply, answer: { ttl_ms: ttlMs, renew_in_ms: ttlMs / 3 } } : alone();
}

const GONE = -1n;

/** A lease's deadline on the application's clock, in memory that a renewing thread can share. */
export class Deadline {
  constructor(
    readonly cell: BigInt64Array,
    /** A lower bound on how far the application thread's clock is ahead of this thread's. */
    readonly leadMs = 0,
  ) {}

  static at(time: number, { isShared }: { isShared: boolean }): Deadline {
    const cell = isShared ? new BigInt64Array(new SharedArrayBuffer(8)) : new BigInt64Array(1);
    return new Deadline(cell.fill(BigInt(Math.floor(time))));
  }

  get remainingMs(): number {
    return Number(Atomics.load(this.cell, 0)) - this.leadMs - now();
  }

  /** Whether the service has said that the hold has ended. */
  get isGone(): boolean {
    return Atomics.load(this.cell, 0) === GONE;
  }

  /** Moves the deadline forward to `time`. A deadline that has passed is not moved, even if a renewal succeeds later. */
  extend(time: number): void {
    const later = BigInt(Math.floor(time + this.leadMs));
    if (this.remainingMs > 0 && later > Atomics.load(this.cell, 0)) Atomics.store(this.cell, 0, later);
  }

  markGone(): void {
    Atomics.store(this.cell, 0, GONE);
  }
}

export interface Renewal {
  hold: Hold;
  renewAt: number;
  deadline: Deadline;
  /** Receives the message of each failed renewal, and `undefined` after a success. The deadline is up to date by then. */
  onResult: (failure: string | undefined) => void;
}

/** The renewals of one lease. */
export interface Renewing {
  /** Moves the end of the maximum hold, which is given on the application's clock. */
  extend(endsAt: number): void;
  stop(): void;
}

/** Renews in the calling thread, without keeping it alive. */
export function startRenewing(service: Service, task: Renewal): Renewing {
  const { hold, deadline } = task;
  let timer: Timer;
  let running: LinkedController | undefined;
  let isScheduled = false;
  /**
   * Set while no renewal is needed, because the lease reaches the end of the maximum hold: when to renew if `extend` moves that
   * end.
   */
  let resumeAt: number | undefined;
  const start = () => {
    if (deadline.remainingMs <= 0) return;
    [running, resumeAt, isScheduled] = [new LinkedController(), undefined, false];
    // `renew` rejects only if it was stopped, or if the hold has ended, which `onResult` has already reported.
    renew(service, task, running.signal, schedule).catch(() => undefined);
  };
  const schedule = (renewAt: number) => {
    isScheduled = true;
    resumeAt = renewAt === Infinity ? now() + deadline.remainingMs / 3 : undefined;
    if (!running?.signal.aborted) timer = new Timer(Math.min(renewAt - now(), PAUSE_MAX_MS), start);
  };
  const monitored = {
    address: () => (deadline.remainingMs > 0 ? hold.claim.address : undefined),
    renewNow() {
      if (!isScheduled) return;
      timer.clear();
      start();
    },
  };
  schedule(task.renewAt);
  service.monitor.add(monitored);
  return {
    extend(endsAt) {
      hold.endsAt = endsAt - deadline.leadMs;
      if (resumeAt === undefined) return;
      timer.clear();
      schedule(resumeAt);
    },
    stop() {
      service.monitor.delete(monitored);
      timer.clear();
      running?.abort();
    },
  };
}

/**
 * Renews once. It reads the end of the maximum hold and schedules the next renewal without an `await` in between, so that it
 * cannot miss a call of `extend`.
 */
async function renew(
  service: Service,
  { hold, deadline, onResult }: Renewal,
  signal: Signal,
  schedule: (renewAt: number) => void,
) {
  // Only `gone` proves that the hold has ended. After any other error, the old deadline still applies, and a retry may succeed.
  const judge = ({ code, message }: LeaseholdError) => {
    if (code === "gone") deadline.markGone();
    onResult(message);
    return code === "gone" || deadline.remainingMs <= 0 ? "throw" : "retry";
  };
  const hedgeMs = Math.min(deadline.remainingMs / 4, HEDGE_MS);
  const options = { request: () => renewal(hold), judge, address: addressOf(hold.claim), hedgeMs };
  const alone = () => new Call(service, { ...options, purpose: "renewal" }).complete(signal);
  const reply = await renewOnce(service, hold, "renewal", signal, alone);
  const times = leaseTimes(reply.sent, reply.answer, hold);
  deadline.extend(times.deadline);
  hold.claim.address = reply.address;
  schedule(times.renewAt);
  onResult(undefined);
}
