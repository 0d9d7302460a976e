// A Node process of ../compare.py, which describes its input and output.

import { randomUUID } from "node:crypto";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";

const require = createRequire(import.meta.url);
const [library, url, name, tasks] = process.argv.slice(2);

/** The simplest lock in SQL, which cannot wait. `insert` and `remove` return how many rows they have changed. */
async function inTable(pool, insert, remove) {
  await pool.query("CREATE TABLE held (name varchar(255) PRIMARY KEY, owner char(36), expires timestamp)");
  return async (name, work) => {
    const row = [name, randomUUID()];
    if ((await insert(row)) !== 1) throw new Error(`${name} is taken`);
    work();
    await remove(row);
  };
}

/** Returns a function that runs some work under the lock of a name. */
function connect() {
  if (library === "leasehold") {
    const locks = new (require(library).Client)({ url });
    return (name, work) => locks.withLock(name, { timeoutMs: 5000 }, work);
  }
  if (library === "pg") {
    const pool = new (require(library).Pool)({ connectionString: url });
    const prepared = (name, text) => async (values) => (await pool.query({ name, text, values })).rowCount;
    return inTable(
      pool,
      prepared("insert", "INSERT INTO held VALUES ($1, $2, now() + interval '30 s') ON CONFLICT DO NOTHING"),
      prepared("remove", "DELETE FROM held WHERE name = $1 AND owner = $2"),
    );
  }
  if (library === "mysql2") {
    const pool = require("mysql2/promise").createPool(url);
    const prepared = (text) => async (values) => (await pool.execute(text, values))[0].affectedRows;
    return inTable(
      pool,
      prepared("INSERT IGNORE INTO held VALUES (?, ?, now() + INTERVAL 30 SECOND)"),
      prepared("DELETE FROM held WHERE name = ? AND owner = ?"),
    );
  }
  const redis = new (require("ioredis"))(url, { enableAutoPipelining: Number(tasks) > 1 });
  const { Mutex } = require(library);
  return async (name, work) => {
    const mutex = new Mutex(redis, name);
    await mutex.acquire();
    work();
    await mutex.release();
  };
}

const [withLock, now] = [await connect(), process.hrtime.bigint];
let serial = 0;
for await (const line of createInterface(process.stdin)) {
  const [end, times] = [BigInt(line), []];
  const task = async () => {
    while (now() < end) await withLock(name.endsWith("/") ? name + serial++ : name, () => times.push(now()));
  };
  await Promise.all(Array.from({ length: Number(tasks) }, task));
  console.log(`times: ${times.join(" ")}`);
}
process.exit();
