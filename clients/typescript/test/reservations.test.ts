import assert from "node:assert/strict";
import { test } from "node:test";

import type { Client } from "leasehold";

import { sqlite } from "./support/native.js";
import { eventually } from "./support/process.js";
import { client } from "./support/service.js";

const HOUR = 3_600_000;

const claims = (locks: Client, count: number) =>
  eventually(async () => (await locks.inspect()).flatMap(({ claims }) => claims).length === count);

test("a reservation waits in the queue, and an aborted one leaves nothing", async (t) => {
  const url = sqlite(t);
  const [locks, other] = [client(t, { url }), client(t, { url })];
  const holder = await other.acquire("m");
  assert.equal(await locks.reserve("m", HOUR), null);
  const stop = new AbortController();
  const aborted = locks.reserve("m", HOUR, { timeoutMs: HOUR, signal: stop.signal });
  await claims(other, 2);
  const waiting = locks.reserve("m", HOUR, { timeoutMs: Infinity });
  await claims(other, 3);
  stop.abort();
  await assert.rejects(aborted, { name: "AbortError" });
  await holder.release();
  const token = Number(await waiting);
  assert.equal(await other.extendReservation("m", token, 3 * HOUR), 3 * HOUR);
  assert.ok((await other.extendReservation("m", token, 1000)) > 2 * HOUR);
  assert.ok(await other.endReservation("m", token));
  await assert.rejects(other.extendReservation("m", token, HOUR), { code: "lost" });
  await claims(other, 0);
});

test("permits and members can be reserved", async (t) => {
  const locks = client(t, { url: sqlite(t) });
  const token = Number(await locks.reserve("slots", HOUR, { of: 3, permits: 2 }));
  assert.equal(await locks.reserve("slots", HOUR, { of: 3, permits: 2 }), null);
  assert.ok(await locks.reserve("slots", HOUR, { of: 3 }));
  assert.ok(await locks.endReservation("slots", token));
  await assert.rejects(locks.reserve("slots", HOUR, { permits: 2 }), /`of` is missing/);

  const pool = { members: ["a"] };
  const made = await locks.reserve("gpu", HOUR, pool);
  assert.equal(made?.member, "a");
  assert.equal(await locks.reserve("gpu", HOUR, pool), null);
  assert.ok(await locks.endReservation("gpu/a", made.token));
  await assert.rejects(locks.reserve("gpu", HOUR, { ...pool, of: 2 }), { code: "invalid" });
});

test("a wait behind a reservation names it", async (t) => {
  const warnings: string[] = [];
  const locks = client(t, {
    url: "memory:",
    owner: "ada",
    onWarning: ({ message }) => warnings.push(message),
  });
  await locks.reserve("staging", HOUR, { payload: "demo" });
  const holder = /`staging` was held by ada \(reserved until .*"demo"/;
  await assert.rejects(locks.acquire("staging", { timeoutMs: 1000 }), { code: "busy", message: holder });
  await eventually(() => warnings.some((warning) => holder.test(warning)));
});
