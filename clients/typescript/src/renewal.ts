// The deadline rule, and the loop that extends a lease. It runs in the application's thread or in the worker thread.

import { setTimeout as sleep } from "node:timers/promises";

import { Call, HEDGE_MS } from "./call.js";
import { addressOf, type Claim, fieldsOf } from "./claim.js";
import type { LeaseholdError } from "./errors.js";
import * as protocol from "./protocol.js";
import type { Service } from "./service.js";
import { now } from "./time.js";

/** The longest pause between two renewals. It keeps a TTL of months within the range of a timer. */
const PAUSE_MAX_MS = 3_600_000;

export interface Hold {
  claim: Claim;
  token: number;
  graceMs: number;
}

export interface LeaseTimes {
  /** When the work must stop. */
  deadline: number;
  renewAt: number;
}

/** `start` is the time before the request was sent, plus the time that it waited in the queue. */
export function leaseTimes(start: number, lease: protocol.Schemas["Lease"], { graceMs }: Hold): LeaseTimes {
  const deadline = start + lease.ttl_ms - Math.min(graceMs, lease.ttl_ms / 3);
  return { deadline, renewAt: start + lease.renew_in_ms };
}

export function renewal({ claim, token }: Hold): protocol.Request<protocol.Schemas["Lease"]> {
  return protocol.renew({ ...fieldsOf(claim), token, ttl_ms: claim.ttlMs });
}

const GONE = -1n;

/** A lease's deadline, in memory that the renewing thread shares with the application's thread. */
export class Deadline {
  constructor(readonly cell: BigInt64Array) {}

  static at(time: number): Deadline {
    return new Deadline(new BigInt64Array(new SharedArrayBuffer(8)).fill(BigInt(Math.floor(time))));
  }

  get remainingMs(): number {
    return Number(Atomics.load(this.cell, 0)) - now();
  }

  /** Whether the service has said that the hold has ended. */
  get isGone(): boolean {
    return Atomics.load(this.cell, 0) === GONE;
  }

  /** A deadline that has passed stays as it is, even if a renewal succeeds later. */
  extend(time: number): void {
    const later = BigInt(Math.floor(time));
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

/** Starts renewing a lease, and returns a function that stops it. */
export type Renewer = (renewal: Renewal) => () => void;

/** Renews in the calling thread, without keeping it alive. */
export function startRenewing(service: Service, task: Renewal): () => void {
  const stop = new AbortController();
  // The loop fails only when it is stopped or the hold is gone, which `onResult` has reported.
  renew(service, task, stop.signal).catch(() => undefined);
  return () => stop.abort();
}

async function renew(service: Service, { hold, renewAt, deadline, onResult }: Renewal, signal: AbortSignal) {
  // After any other error nothing is known: the old deadline stands, and the next attempt may succeed.
  const judge = ({ code, message }: LeaseholdError) => {
    if (code === "gone") deadline.markGone();
    onResult(message);
    return code === "gone" || deadline.remainingMs <= 0 ? "throw" : "retry";
  };
  for (;;) {
    await sleep(Math.min(Math.max(renewAt - now(), 1), PAUSE_MAX_MS), undefined, { signal, ref: false });
    if (deadline.remainingMs <= 0) return;
    const hedgeMs = Math.min(deadline.remainingMs / 4, HEDGE_MS);
    const options = { request: () => renewal(hold), judge, address: addressOf(hold.claim), hedgeMs };
    const reply = await new Call(service, { ...options, keepsAlive: false }).complete(signal);
    const times = leaseTimes(reply.sent, reply.answer, hold);
    deadline.extend(times.deadline);
    [hold.claim.address, renewAt] = [reply.address, times.renewAt];
    onResult(undefined);
  }
}
