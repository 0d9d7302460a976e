// Opens the connections for requests that no caller awaits. A pending DNS lookup or TCP handshake keeps the process alive, so in an
// outage, the attempts of this thread's clients must leave gaps in which a finished program can exit.

import dns from "node:dns";
import type { LookupFunction, Socket } from "node:net";

import { now } from "./clock.js";

/** How long further attempts may start beside the first of a group. */
const GROUP_MS = 250;

let group = { since: -Infinity, sockets: [] as Socket[] };
let running: { host: string; waiting: Parameters<LookupFunction>[2][] } | undefined;

/** Throws if the previous group of attempts is neither new nor over. */
export function connectUnawaited(connect: (lookup: LookupFunction) => Socket): Socket {
  if (!group.sockets.some(({ connecting }) => connecting)) group = { since: now(), sockets: [] };
  else if (now() - group.since > GROUP_MS) throw new Error("an earlier attempt to connect has not ended");
  const socket = connect(lookUpAlone);
  group.sockets.push(socket);
  return socket;
}

/**
 * Runs one lookup at a time. It is shared with the requests to the same host, and the others fail. A lookup cannot be cancelled, so
 * it can outlast its group. Several would also delay the application's lookups, because Node runs only two at a time by default.
 */
const lookUpAlone: LookupFunction = (host, options, done) => {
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
