// Bounds the DNS lookups of this thread's clients. A lookup cannot be cancelled, so in an outage of DNS they would pile up, keep the
// process alive, and delay the application's own lookups.

import dns from "node:dns";
import type { LookupFunction } from "node:net";

/** Node runs only two lookups at a time by default, so a third for the same host would not be answered sooner. */
const PER_HOST_MAX = 2;

const running = new Set<{ host: string; isUnawaited: boolean; waiting: Parameters<LookupFunction>[2][] }>();

/**
 * Returns a lookup function that shares a running lookup of the same host. The requests that no caller awaits start only one
 * lookup at a time, and fail if that is for another host.
 */
export function sharedLookup(isUnawaited: boolean): LookupFunction {
  return (host, options, done) => {
    const shared = [...running].filter((other) => other.host === host)[isUnawaited ? 0 : PER_HOST_MAX - 1];
    const blocking = isUnawaited && [...running].find((other) => other.isUnawaited);
    if (shared) shared.waiting.push(done);
    else if (blocking) process.nextTick(done, new Error(`the lookup of ${blocking.host} has not ended`));
    else {
      const lookup = { host, isUnawaited, waiting: [done] };
      running.add(lookup);
      dns.lookup(host, options, (...result) => {
        running.delete(lookup);
        for (const each of lookup.waiting) each(...result);
      });
    }
  };
}
