// What a client costs the application's other queries while it holds no lock, as a ratio of CPU times.
//
//   NODE_PATH=DIRECTORIES_WITH_THE_PACKAGES node unrelated.mjs postgres://...

import { fork } from "node:child_process";
import { once } from "node:events";
import { createRequire } from "node:module";

const require = createRequire(import.meta.url);
const [script, url, role] = process.argv.slice(1);
const [ROUNDS, QUERIES] = [41, 2000];

if (role) {
  const pool = new (require("pg").Pool)({ connectionString: url });
  if (role === "locked") {
    const { Client, fence } = require("leasehold");
    await pool.query(fence.pgSchema());
    globalThis.locks = new Client({ url });
    await globalThis.locks.withLock("bench", (lease) => fence.pg(lease, pool, (tx) => tx.query("SELECT 1")));
  }
  process.on("disconnect", () => process.exit());
  process.on("message", async () => {
    const start = process.cpuUsage();
    for (let n = 0; n < QUERIES; n++) await pool.query("SELECT 1");
    const { user, system } = process.cpuUsage(start);
    process.send(user + system);
  });
} else {
  const [plain, locked] = ["plain", "locked"].map((role) => fork(script, [url, role]));
  const measure = async (child) => {
    child.send("start");
    return (await once(child, "message"))[0];
  };
  const ratios = [];
  for (let n = 0; n < ROUNDS; n++) ratios.push((await measure(locked)) / (await measure(plain)));
  console.log(`after a lock and a fence: ${ratios.sort((a, b) => a - b)[ROUNDS >> 1].toFixed(2)}`);
  process.exit();
}
