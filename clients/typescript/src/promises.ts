// Waits for the promises in an array that the work has returned, as `items.map(async ...)` does.

import { types } from "node:util";

/** How many levels of arrays are searched. The limit also ends the search in an array that contains itself. */
const DEPTH_MAX = 4;

/**
 * Whether this is one of JavaScript's own promises, from any realm, or one of a library such as Bluebird. Any other thenable may be
 * a query, which must not be started. So may a subclass with its own `then`, as in postgres.js.
 */
export function isRunning(value: unknown): value is Promise<unknown> {
  if (typeof value !== "object" || !value || types.isProxy(value) || !("then" in value)) return false;
  if ((value.constructor as { name: string } | undefined)?.name === "Promise") return true;
  return types.isPromise(value) ? value.then === Promise.prototype.then : value instanceof Promise;
}

/** Waits until the promises in `result` have settled, and returns the rejected ones, or `undefined` if there is no promise. */
export function rejectedIn(result: unknown): Promise<Set<Promise<unknown>>> | undefined {
  if (!isArray(result)) return undefined;
  const promises: Promise<unknown>[] = [];
  const search = (value: unknown, depth: number) => {
    if (isRunning(value)) promises.push(value);
    else if (depth > 0 && isArray(value)) for (const item of value) search(item, depth - 1);
  };
  search(result, DEPTH_MAX);
  if (promises.length === 0) return undefined;
  return Promise.allSettled(promises).then(
    (ends) => new Set(promises.filter((_, nth) => ends[nth]?.status === "rejected")),
  );
}

/**
 * Copies `result` with a new promise for each rejected one. The wait has marked those as handled, so Node would not report a
 * failure that the caller ignores.
 */
export function withUnhandled<T>(result: T, rejected: Set<unknown>, depth = DEPTH_MAX): T {
  if (rejected.has(result)) return (result as Promise<unknown>).then() as T;
  return depth > 0 && isArray(result)
    ? (result.map((item) => withUnhandled(item, rejected, depth - 1)) as T)
    : result;
}

/** A proxy is left alone, because reading it runs the application's code. */
function isArray(value: unknown): value is unknown[] {
  return typeof value === "object" && !types.isProxy(value) && Array.isArray(value);
}
