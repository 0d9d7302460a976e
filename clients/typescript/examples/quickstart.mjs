// Start `leasehold serve`, then run this file. LEASEHOLD_URL and LEASEHOLD_BEARER_TOKEN select another service or an engine.

import { setTimeout as sleep } from "node:timers/promises";

import { Client } from "leasehold";

const locks = new Client();

// Three tasks take turns, as three processes on different machines would.
let count = 0;
const increment = () =>
  locks.withLock("example/counter", { timeoutMs: 60_000 }, async ({ token, signal }) => {
    const read = count;
    await sleep(50, undefined, { signal });
    count = read + 1;
    console.log(`count ${count}, written with the fencing token ${token}`);
  });
await Promise.all([increment(), increment(), increment()]);
