import type { GrantedLock } from "../backend.js";
import { enclosing } from "../enclosing.js";
import { LeaseholdError } from "../errors.js";
import { Held } from "../held.js";
import type { Lease } from "../lease.js";
import { invalid } from "../options.js";

export interface Holder extends GrantedLock {
  held: Held;
}

export function holderOf(lease: Lease): Holder {
  const { name, signal } = Object(lease) as Lease;
  const held = Held.of(signal);
  const lock = held?.locks.find((lock) => lock.name === name);
  if (!held || !lock)
    throw invalid("a fence takes a lease; pass the whole argument of the work, or one of its `leases`");
  if (lock.mode === "permit")
    throw invalid("a permit cannot enter a fence, because several are valid at once; use a mutex or a pool");
  return { ...lock, held };
}

/** The holds whose `progress` depends on a fenced operation: those of its fence, and the enclosing ones. */
export function holdsOf(locks: readonly Held[]): Held[] {
  return [...locks, ...enclosing(Held)];
}

export function stale({ name, token, held }: Holder, seen: number): LeaseholdError {
  held.countRefusal(name);
  const message = `the token ${token} of \`${name}\` is stale, because the storage has seen ${seen}`;
  return new LeaseholdError("stale", `${message}; acquire the lock again, and read again`);
}
