// Opens the connections for requests that no caller awaits. A pending DNS lookup or TCP handshake keeps the process alive, so in an
// outage, the attempts of this thread's clients must leave gaps in which a finished program can exit.

import type { ClientRequest } from "node:http";

import { now } from "./clock.js";

/** How long further attempts may start beside the first of a group. */
const GROUP_MS = 250;

let group = { since: -Infinity, requests: [] as ClientRequest[] };

/** Starts a request that needs a new connection. Throws if the previous group of attempts is neither new nor over. */
export function connectUnawaited(start: () => ClientRequest): ClientRequest {
  if (!group.requests.some(isConnecting)) group = { since: now(), requests: [] };
  else if (now() - group.since > GROUP_MS) throw new Error("an earlier attempt to connect has not ended");
  const request = start();
  group.requests.push(request);
  return request;
}

/** A request gets its socket in the next tick. */
function isConnecting({ socket, destroyed }: ClientRequest): boolean {
  return socket?.connecting ?? !destroyed;
}
