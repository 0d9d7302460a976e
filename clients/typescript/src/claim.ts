import { randomBytes } from "node:crypto";

import { Call, HEDGE_MS, judge, type Verdict } from "./call.js";
import { LeaseholdError } from "./errors.js";
import * as protocol from "./protocol.js";
import type { Service } from "./service.js";
import { Timer } from "./time.js";

/** A release is retried for the claim's TTL, within these bounds. */
const RELEASE_MIN_MS = 5000;
const RELEASE_MAX_MS = 60_000;

/** One attempt to get a lock, under one key. It is plain data, so that a worker thread can receive it. */
export interface Claim {
  readonly name: string;
  readonly key: string;
  readonly ttlMs: number;
  /** The replica that the claim is bound to. Empty if any replica serves it, or before the first answer. */
  home: string;
  /** The address that its latest request went to. */
  address: number;
  /** Whether the service has answered a request for it. */
  isAccepted: boolean;
  /** Whether the application has received the lock. Until then, a release also cancels the minimum hold. */
  isUsed: boolean;
}

export function newClaim(service: Service, name: string, ttlMs: number): Claim {
  const key = randomBytes(16).toString("hex");
  return { name, key, ttlMs, home: "", address: service.preferred, isAccepted: false, isUsed: false };
}

/** The fields that name the claim in a request. */
export function fieldsOf({ name, key, home }: Claim): { name: string; key: string; home: string } {
  return { name, key, home };
}

/** Where a request must go first: to the claim's home, or to the replica that runs its wait. */
export function addressOf(claim: Claim): number | undefined {
  return claim.home !== "" || !claim.isUsed ? claim.address : undefined;
}

export function releaseCall(service: Service, claim: Claim, judge: (error: LeaseholdError) => Verdict) {
  const request = () => protocol.release({ ...fieldsOf(claim), cancel: !claim.isUsed });
  return new Call(service, { request, judge, address: addressOf(claim), keepsAlive: false });
}

/** Ends a claim, and returns whether the service has confirmed that. It does not keep the process alive. */
export async function release(service: Service, claim: Claim): Promise<boolean> {
  const call = releaseCall(service, claim, (error) => judge(error, service, claim.isAccepted));
  const timeout = new AbortController();
  const timer = new Timer(Math.min(Math.max(claim.ttlMs, RELEASE_MIN_MS), RELEASE_MAX_MS), () =>
    timeout.abort(),
  );
  try {
    await call.complete(timeout.signal);
    return true;
  } catch (error) {
    const failure = error instanceof LeaseholdError ? error : call.failure();
    const message = `could not release \`${claim.name}\`, so it expires instead: ${failure?.message ?? "no answer"}`;
    if (claim.isAccepted) service.warn(new LeaseholdError(failure?.code ?? "unreachable", message));
    return false;
  } finally {
    timer.clear();
  }
}

/**
 * Ends a claim whose acquisition was given up, and closes its latest call.
 *
 * The release can overtake a request that is still open, which would then take the lock. So that request is awaited, and unless it
 * reports the end of the claim, a second release follows it.
 */
export async function withdraw(service: Service, claim: Claim, call: Call<object>): Promise<void> {
  if (call.isOpen && call.wasSent) {
    const released = release(service, claim);
    const result = await call.drain(HEDGE_MS);
    call.close();
    if (result && "answer" in result && "home" in result.answer) claim.home = String(result.answer.home);
    if (!(await released) || (result instanceof LeaseholdError && result.code === "gone")) return;
  }
  call.close();
  if (call.wasSent || claim.isAccepted) await release(service, claim);
}
