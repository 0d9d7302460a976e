// The DNS lookup for requests that no caller awaits.

import dns from "node:dns";
import type { LookupFunction } from "node:net";

let running: { host: string; waiting: Parameters<LookupFunction>[2][] } | undefined;

/**
 * Runs one lookup at a time for all clients of this thread. It is shared with the requests to the same host, and the others fail.
 * A lookup cannot be cancelled, so in an outage of DNS, overlapping ones would keep the process alive. They would also delay the
 * application's lookups, because Node runs only two at a time by default.
 */
export const lookUpAlone: LookupFunction = (host, options, done) => {
  if (running?.host === host) running.waiting.push(done);
  else if (running) process.nextTick(done, new Error(`the lookup of ${running.host} has not ended`));
  else {
    const waiting = [done];
    running = { host, waiting };
    dns.lookup(host, options, (...result) => {
      running = undefined;
      for (const each of waiting) each(...result);
    });
  }
};
