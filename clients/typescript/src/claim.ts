import { randomUUID } from "node:crypto";
import { closeSync, openSync, readSync } from "node:fs";

import { LinkedController, type Signal } from "./abort.js";
import { inBatch } from "./batch.js";
import { Call, HEDGE_MS, judge, type Verdict } from "./call.js";
import { LeaseholdError } from "./errors.js";
import * as protocol from "./protocol.js";
import type { Service } from "./service.js";
import { Timer } from "./time.js";

/** A release is retried for the claim's TTL, within these bounds. */
const RELEASE_MIN_MS = 5000;
export const RELEASE_MAX_MS = 60_000;
/** How long one attempt to withdraw a claim may take. The service itself gives up on its engine after 5 s. */
export const WITHDRAWAL_MS = 5000;

/**
 * One attempt to get a lock. Its random `key` identifies it to the service. It is plain data, so that a worker thread can receive
 * it.
 */
export interface Claim {
  readonly name: string;
  readonly key: string;
  readonly ttlMs: number;
  /** The replica that the claim is bound to. Empty if any replica serves it, or before the first answer. */
  home: string;
  /** The index in `Settings.urls` of the address that its latest request went to. */
  address: number;
  /** Whether the service has answered a request for it. */
  isAccepted: boolean;
  /** Whether the application has received the lock. Until then, a release also cancels the minimum hold. */
  isUsed: boolean;
  /** How many of its requests to acquire were sent, and may still take effect. */
  unanswered: number;
}

export function newClaim(service: Service, name: string, ttlMs: number): Claim {
  // Processes restored from one memory snapshot generate the same UUIDs, and two claims with one key would both hold the lock.
  const key = randomUUID() + (fromKernel() ?? `-${Date.now()}-${process.hrtime.bigint()}`);
  return {
    name,
    key,
    ttlMs,
    home: "",
    address: service.preferred,
    isAccepted: false,
    isUsed: false,
    unanswered: 0,
  };
}

/**
 * Returns 128 random bits from `/dev/urandom`, or `undefined` if it cannot be read. The generators of `node:crypto` are no
 * substitute, because they all keep state in the process.
 */
function fromKernel(): string | undefined {
  if (process.platform === "win32") return undefined;
  try {
    const [bytes, device] = [Buffer.allocUnsafe(16), openSync("/dev/urandom", "r")];
    try {
      return readSync(device, bytes) === bytes.length ? bytes.toString("hex") : undefined;
    } finally {
      closeSync(device);
    }
  } catch {
    return undefined;
  }
}

/** The fields that name the claim in a request. */
export function fieldsOf({ name, key, home }: Claim): { name: string; key: string; home: string } {
  return { name, key, home };
}

/**
 * The address to try first for this claim: that of the replica to which it is bound, or on which it waits. Returns `undefined` if
 * any address will do.
 */
export function addressOf(claim: Claim): number | undefined {
  return claim.home !== "" || !claim.isUsed ? claim.address : undefined;
}

/**
 * Ends a claim. The result is `missing` only if the application had received the lock, and the claim had certainly ended before
 * this release.
 */
export async function release(
  service: Service,
  claim: Claim,
  verdict = (error: LeaseholdError): Verdict => judge(error, service, claim.isAccepted),
): Promise<"released" | "missing" | "failed"> {
  const route = { purpose: "handoff", address: addressOf(claim) } as const;
  // A lock that was used is first released in a batch, because only a batch reply says whether the claim was missing.
  // Otherwise, or if the batch does not confirm the release, a single request is sent: only that request ends a pending
  // wait, and only that request is forwarded by a proxy to the claim's home (the replica that the claim is bound to).
  if (claim.isUsed) {
    const reply = await inBatch(
      service,
      { ...route, verb: "leave" },
      { ...fieldsOf(claim), manner: "release" },
    );
    if (reply?.answer.state === "gone") return reply.answer.wasMissing ? "missing" : "released";
  }
  const request = () => protocol.release({ ...fieldsOf(claim), cancel: !claim.isUsed });
  const call = new Call(service, { ...route, request, judge: verdict, isUrgent: claim.isUsed });
  const timeout = new LinkedController();
  const timer = new Timer(Math.min(Math.max(claim.ttlMs, RELEASE_MIN_MS), RELEASE_MAX_MS), () =>
    timeout.abort(),
  );
  try {
    await call.complete(timeout.signal);
    return "released";
  } catch (error) {
    const failure = error instanceof LeaseholdError ? error : call.failure();
    const message = `could not release \`${claim.name}\`, so it expires instead: ${failure?.message ?? "no answer"}`;
    if (claim.isAccepted) service.warn(new LeaseholdError(failure?.code ?? "unreachable", message));
    return "failed";
  } finally {
    timer.clear();
  }
}

/**
 * Ends a claim whose acquisition was given up, and closes its latest call. Returns false if the claim may remain, so that the
 * withdrawal must be repeated.
 *
 * The release can overtake a request that is still open, which would then take the lock. So that request is awaited, and unless it
 * reports the end of the claim, a second release follows it.
 */
export async function withdraw(service: Service, claim: Claim, call: Call<object>): Promise<boolean> {
  if (call.isOpen && call.sends > 0) {
    const cancelled = cancel(service, claim);
    const result = await call.drain(HEDGE_MS);
    call.close();
    if (result && "answer" in result && "home" in result.answer) claim.home = String(result.answer.home);
    if (!(await cancelled)) return false;
    if (result instanceof LeaseholdError && result.code === "gone") return true;
  }
  call.close();
  return (call.sends === 0 && !claim.isAccepted) || cancel(service, claim);
}

/** Makes one attempt to withdraw a claim, and returns whether the claim is gone. */
async function cancel(service: Service, claim: Claim): Promise<boolean> {
  const call = new Call(service, {
    request: () => protocol.release({ ...fieldsOf(claim), cancel: true }),
    judge: ({ code }) => (code === "wrong-replica" ? "retry" : "throw"),
    purpose: "handoff",
    address: claim.address,
  });
  const timeout = new LinkedController();
  const timer = new Timer(0, () => timeout.abort(), WITHDRAWAL_MS);
  try {
    await call.complete(timeout.signal);
    return true;
  } catch (error) {
    // If the service refuses the name or the caller, and has refused every request to acquire, there is no claim.
    const isRefused =
      error instanceof LeaseholdError && ["forbidden", "invalid", "unauthenticated"].includes(error.code);
    return isRefused && !claim.isAccepted && claim.unanswered === 0;
  } finally {
    timer.clear();
  }
}

/** Sends one request to withdraw a claim, in a way that lets a finished program exit. Returns whether the service has confirmed it. */
export async function cancelUnawaited(
  service: Service,
  claim: Claim,
  address: number,
  timeoutMs: number,
  stop?: Signal,
): Promise<boolean> {
  const signal = new LinkedController(stop);
  const timer = new Timer(timeoutMs, () => signal.abort());
  const request = protocol.release({ ...fieldsOf(claim), cancel: true });
  const ignore = () => undefined;
  const reply = await service
    .send(address, request, { signal, warn: ignore, isUnawaited: true })
    .catch(ignore);
  timer.clear();
  signal.dispose();
  return !!reply;
}
