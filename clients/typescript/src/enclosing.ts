// Tracks which holds and fenced transactions enclose the running code, across asynchronous calls.

import { AsyncLocalStorage } from "node:async_hooks";

import { sharedByCopies } from "./global.js";
import { rejectedIn } from "./promises.js";

/** Each entry is emptied when its work ends, because a timer or socket that the work has created keeps the entry alive. */
const storage = new AsyncLocalStorage<{ scope: object | undefined }[]>();
let running = 0;

/** All copies use the first one's functions, because work can call another copy. Freezing keeps Jest from emptying the object. */
export const { enclosing, runInside } = sharedByCopies(
  "scopes",
  Object.freeze({ enclosing: findScopes, runInside: enterScope }),
);

/** Returns the enclosing scopes that are instances of `type` and whose work is still running, outermost first. */
function findScopes<T>(type: new (...args: never[]) => T): T[] {
  return storage.getStore()?.flatMap(({ scope }) => (scope instanceof type ? [scope] : [])) ?? [];
}

/** The scope lasts until the work has ended, including the promises in an array that it returns. */
async function enterScope<T>(scope: object, work: () => T): Promise<Awaited<T>> {
  const entry: { scope: object | undefined } = { scope };
  const outer = storage.getStore()?.filter(({ scope }) => scope) ?? [];
  running += 1;
  try {
    const result = await storage.run([...outer, entry], work);
    const settled = rejectedIn(result);
    if (settled) await settled;
    return result;
  } finally {
    entry.scope = undefined;
    // Node never frees an `AsyncLocalStorage` while it is enabled, and visits it for each new promise.
    if (--running === 0) storage.disable();
  }
}
