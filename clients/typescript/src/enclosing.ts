// Tracks which holds and fenced transactions enclose the running code, across asynchronous calls.

import { AsyncLocalStorage } from "node:async_hooks";

/** Each entry is emptied when its work ends, because a timer or socket that the work has created keeps the entry alive. */
const storage = new AsyncLocalStorage<{ scope: object | undefined }[]>();
let running = 0;

/** Returns the enclosing scopes that are instances of `type` and whose work is still running, outermost first. */
export function enclosing<T>(type: new (...args: never[]) => T): T[] {
  return storage.getStore()?.flatMap(({ scope }) => (scope instanceof type ? [scope] : [])) ?? [];
}

export async function runInside<T>(scope: object, work: () => T): Promise<Awaited<T>> {
  const entry: { scope: object | undefined } = { scope };
  const outer = storage.getStore()?.filter(({ scope }) => scope) ?? [];
  running += 1;
  try {
    return await storage.run([...outer, entry], work);
  } finally {
    entry.scope = undefined;
    // Node never frees an `AsyncLocalStorage` while it is enabled, and visits it for each new promise.
    if (--running === 0) storage.disable();
  }
}
