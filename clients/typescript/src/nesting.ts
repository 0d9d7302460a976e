// Warns of calls that wait for their own caller. It refuses none, because an inner call that is not awaited does get its turn.

import { AsyncLocalStorage } from "node:async_hooks";

import { LeaseholdError } from "./errors.js";
import type { Held } from "./held.js";
import { Timer } from "./time.js";
import type { Warn } from "./warnings.js";

/** How long a call waits before a warning: inside the work that holds its lock, and where that is only possible. */
const [NESTED_MS, SUSPECT_MS] = [1000, 3000];
/** A call that ends within this time causes a warning only inside that work. */
const QUIET_TIMEOUT_MS = 60_000;

interface Entry {
  space: string;
  /** Whether it came from `acquire`, so that its work is unknown. */
  isBare: boolean;
  isHeld: boolean;
}

/** The holds of this thread, by name. */
const holds = new Map<string, Set<Entry>>();
/** The holds whose work has led to the running code. */
const enclosing = new AsyncLocalStorage<Entry[]>();
const stillEnclosing = () => enclosing.getStore()?.filter(({ isHeld }) => isHeld) ?? [];

/** Remembers a hold until its release. */
export function register(space: string, held: Held): Entry {
  const entry = { space, isBare: true, isHeld: true };
  for (const { name } of held.locks) holds.set(name, (holds.get(name) ?? new Set<Entry>()).add(entry));
  held.onRelease = () => {
    entry.isHeld = false;
    for (const { name } of held.locks) {
      const entries = holds.get(name);
      if (entries?.delete(entry) && entries.size === 0) holds.delete(name);
    }
  };
  return entry;
}

export function runInside<T>(entry: Entry, work: () => T): T {
  entry.isBare = false;
  return enclosing.run([...stillEnclosing(), entry], work);
}

/** Warns if `wait`, a call for these names, lasts while a hold that may be awaiting it does. */
export function watchWait<T>(
  space: string,
  names: readonly string[],
  timeoutMs: number,
  warn: Warn,
  wait: Promise<T>,
): Promise<T> {
  for (const name of names) {
    const entries = holds.get(name);
    if (!entries) continue;
    const outer = stillEnclosing();
    const own = outer.find((entry) => entry.space === space && entries.has(entry));
    // Two calls that each hold a lock may wait for each other.
    const suspect =
      own ?? [...entries].find((entry) => entry.space === space && (entry.isBare || outer.length > 0));
    if (!suspect || (!own && timeoutMs <= QUIET_TIMEOUT_MS)) continue;
    const message =
      `possible deadlock: a call waits for \`${name}\`, which ${own ? "the work around it" : "this process"} holds; ` +
      "locks are not reentrant, so pass the lease on, and take several locks in one order";
    const timer = new Timer(own ? NESTED_MS : SUSPECT_MS, () => {
      if (suspect.isHeld) warn(new LeaseholdError("warning", message));
    });
    wait = wait.finally(() => timer.clear());
  }
  return wait;
}
