// Holds the lock `job`, and ends in the way that the argument names.

import { once } from "node:events";

import { Client, type Lease } from "leasehold";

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
  if (how === "exits-at-signal") process.once("SIGTERM", () => process.exit(4));
  if (how === "revives") process.once("beforeExit", () => setTimeout(() => process.exit(5), 20));
  if (how === "polite") process.on("SIGTERM", politeListener);
  if (how === "two-copies") await new (secondCopy())().acquire("other", options);
  const locks = new Client({ renewInWorker: how === "idle-with-worker", releaseOnExit: how !== "keeps" });
  if (["idle", "idle-with-worker", "keeps", "revives"].includes(String(how))) {
    await locks.acquire("job", options);
    return;
  }
  const work = async ({ signal }: Lease) => {
    signal.addEventListener("abort", () => console.log("aborted"));
    console.log("holding");
    if (how === "exits") process.exit(3);
    if (how === "throws") setImmediate(() => JSON.parse("uncaught") as never);
    await once(signal, "abort");
  };
  if (process.argv[3] === "acquire") await work(await locks.acquire("job", options));
  else if (process.argv[3] === "campaign") await locks.campaign("job", options, work);
  else await locks.withLock("job", options, work);
}

void main();
