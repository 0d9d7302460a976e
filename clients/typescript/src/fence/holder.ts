import type { GrantedLock } from "../backend.js";
import { enclosing } from "../enclosing.js";
import { LeaseholdError } from "../errors.js";
import { Held } from "../held.js";
import type { Lease } from "../lease.js";
import { countRefusal } from "../native/session.js";
import { checkName, checkToken, invalid } from "../options.js";

export interface Holder extends GrantedLock {
  /** Missing if the worker has only a sequencer. */
  held?: Held;
}

/** Returns the text with which a fence in another process, in any language, admits the holder of this lease. */
export function sequencer(lease: Lease): string;
/** Returns that text for the token of a mutex, such as a reservation's. */
export function sequencer(name: string, token: number): string;
export function sequencer(lock: Lease | string, token = NaN): string {
  const holder = typeof lock === "string" ? { mode: "exclusive", name: lock, token } : holderOf(lock);
  checkName(holder.name);
  checkToken(holder.token);
  return `${holder.mode}:${holder.token}:${holder.name.replace(/[^!-$&-~]+/g, encodeURIComponent)}`;
}

function parse(text: string): Holder {
  const [, mode, digits, name] = /^(exclusive|shared):([\d/]+):(.+)$/.exec(text) ?? [];
  if (digits?.includes("/"))
    throw invalid(
      "this fence cannot check the sequencer of a hierarchy; use a fence of Rust, Python or Java",
    );
  const token = Number(digits);
  try {
    if (name && token > 0 && Number.isSafeInteger(token))
      return { name: decodeURIComponent(name), token, mode: mode as Holder["mode"] };
  } catch {
    // The name is not percent-encoded UTF-8.
  }
  throw invalid("a fence takes a lease, or a sequencer, which looks like `exclusive:34:inventory/42`");
}

export function holderOf(lease: Lease | string): Holder {
  if (typeof lease === "string") return parse(lease);
  const { name, signal } = Object(lease) as Lease;
  const held = Held.of(signal);
  const lock = held?.locks.find((lock) => lock.name === name);
  if (!held || !lock)
    throw invalid("a fence takes a lease; pass the whole argument of the work, or one of its `leases`");
  if (lock.mode === "permit")
    throw invalid("a permit cannot enter a fence, because several are valid at once; use a mutex or a pool");
  return { ...lock, held };
}

export function locksOf(holders: readonly Holder[]): Held[] {
  return holders.flatMap(({ held }) => held ?? []);
}

/** The holds whose `progress` depends on a fenced operation: those of its fence, and the enclosing ones. */
export function holdsOf(locks: readonly Held[]): Held[] {
  return [...locks, ...enclosing(Held)];
}

export function stale({ name, token, held }: Holder, seen: number): LeaseholdError {
  (held?.countRefusal ?? countRefusal)(name);
  const message = `the token ${token} of \`${name}\` is stale, because the storage has seen ${seen}`;
  return new LeaseholdError("stale", `${message}; acquire the lock again, and read again`);
}
