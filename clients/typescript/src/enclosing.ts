// Tracks the holds and fenced transactions whose work has led to the running code.

import { AsyncLocalStorage } from "node:async_hooks";

/** Each entry is emptied when its work ends, because a timer or socket that the work has created keeps it. */
const storage = new AsyncLocalStorage<{ scope: object | undefined }[]>();
let running = 0;

/** The scopes of this class whose work is still running, outermost first. */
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
    // Node keeps an enabled storage for good, and visits it for each new promise.
    if (--running === 0) storage.disable();
  }
}
