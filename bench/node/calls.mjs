// The Node worker of ../survey.py, which describes its input and output.

import { randomUUID } from "node:crypto";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";

const require = createRequire(import.meta.url);
const { Client, fence } = require("leasehold");
const url = process.argv[2];
const [locks, nothing] = [new Client({ url }), () => undefined];
const numbers = (size) => Array.from({ length: size }, (_, nth) => String(nth));
const names = (name, size) => numbers(size).map((nth) => `${name}/${nth}`);

let database;
async function connect() {
  const pool = new (require("pg").Pool)({ connectionString: url });
  await pool.query(fence.pgSchema());
  return pool;
}

const FEATURES = {
  mutex: (name) => locks.withLock(name, nothing),
  read: (name) => locks.withLock(name, { mode: "read" }, nothing),
  permit: (name, size) => locks.withLock(name, { of: size + 1 }, nothing),
  all: (name, size) => locks.withLock(names(name, size), nothing),
  pool: (name, size) => locks.withLock(name, { members: numbers(size) }, nothing),
  job: (name) => locks.runOnce(name, { key: randomUUID() }, nothing),
  election: (name) => locks.campaign(name, { address: "here" }, nothing),
  async reservation(name) {
    const token = await locks.reserve(name, 60_000);
    await locks.extendReservation(name, token, 120_000);
    await locks.endReservation(name, token);
  },
  listing: (name) => locks.inspect(`${name}/`),
  async fence(name, size) {
    const holders = names(name, size).map((each, nth) => fence.sequencer(each, nth + 1));
    await fence.pg(holders, await (database ??= connect()), nothing);
  },
};

const [ownerId, RESERVED_MS] = ["survey", 600_000];
for (const kind of ["mutex", "permit", "pool"]) {
  const key = (size) => (kind === "pool" ? { ownerId, members: numbers(size) } : { ownerId });
  const reserve = (name, size) =>
    locks.reserve(name, RESERVED_MS, kind === "permit" ? { ownerId, of: size + 1 } : key(size));
  FEATURES[`reserve:${kind}`] = async (name, size) => {
    await reserve(name, size);
    await locks.endReservation(name, key(size));
  };
  FEATURES[`repeat:${kind}`] = reserve;
  FEATURES[`extend:${kind}`] = (name, size) => locks.extendReservation(name, key(size), RESERVED_MS);
  FEATURES[`work:${kind}`] = (name, size) => locks.workUnder(name, key(size), nothing);
}

for await (const line of createInterface(process.stdin)) {
  const [feature, name, size, count] = line.split(" ");
  for (let made = 0; made < Number(count); made++) await FEATURES[feature](name, Number(size));
  console.log("done:");
}
process.exit();
