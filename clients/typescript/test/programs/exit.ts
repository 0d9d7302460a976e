// Holds the lock `job`, and ends in the way that the argument names.

import { once } from "node:events";

import { Client } from "leasehold";

const how = process.argv[2];
const options = { ttlMs: 3_600_000 };

/** Loads the package again, as when two dependencies bring their own copies. */
function secondCopy(): typeof Client {
  for (const path of Object.keys(require.cache)) Reflect.deleteProperty(require.cache, path);
  return (module.require("leasehold") as { Client: typeof Client }).Client;
}

/** What signal-exit does: it ends the process only if no other listener is there. */
function politeListener() {
  if (process.listenerCount("SIGTERM") > 1) return;
  process.off("SIGTERM", politeListener);
  process.kill(process.pid, "SIGTERM");
}

async function main() {
  if (how === "handles") process.once("SIGTERM", () => console.log("handled"));
  if (how === "polite") process.on("SIGTERM", politeListener);
  if (how === "two-copies") await new (secondCopy())().acquire("other", options);
  const locks = new Client({ renewInWorker: how === "idle-with-worker", releaseOnExit: how !== "keeps" });
  if (how === "idle" || how === "idle-with-worker" || how === "keeps") {
    await locks.acquire("job", options);
    return;
  }
  await locks.withLock("job", options, async ({ signal }) => {
    signal.addEventListener("abort", () => console.log("aborted"));
    console.log("holding");
    if (how === "exits") process.exit(3);
    if (how === "throws") setImmediate(() => JSON.parse("uncaught") as never);
    await once(signal, "abort");
  });
}

void main();
