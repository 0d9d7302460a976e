import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

import type { Client, Lease, Lock } from "leasehold";

import { extendAndHang } from "./support/limits.js";
import { sqlite } from "./support/native.js";
import { blockEventLoop, eventually } from "./support/process.js";
import { client, Service, warns } from "./support/service.js";

test("extended holds and terms end when their work hangs", async (t) => {
  const [one, two] = [await Service.start(t), await Service.start(t)];
  const backends = [{ url: sqlite(t) }, { url: one.url }, { url: two.url, renewInWorker: true }];
  await Promise.all(backends.map((options) => extendAndHang(t, options)));
});

test("an extension reaches the worker thread while the event loop is blocked", async (t) => {
  const locks = (await Service.start(t)).client({ renewInWorker: true });
  await locks.withLock("m", { atMostMs: 3000 }, ({ extend, signal }) => {
    blockEventLoop(1300);
    extend?.(60_000);
    blockEventLoop(2000);
    assert.equal(signal.aborted, false);
  });
});

test("without a maximum hold, `extend` only checks", async (t) => {
  for (const url of [sqlite(t), (await Service.start(t)).url]) {
    const lock = await client(t, { url }).acquire("m");
    lock.extend?.(0);
    for (const bad of [-1, NaN, Infinity, undefined, "1"])
      assert.throws(() => lock.extend?.(bad as number), { code: "invalid" });
    lock.signal.throwIfAborted();
    await lock.release();
    assert.throws(() => lock.extend?.(1), { code: "released" });
  }
});

test("a lease's data can be cloned", async (t) => {
  await client(t, { url: sqlite(t) }).withLock("m", ({ signal, ...data }) => {
    signal.throwIfAborted();
    assert.deepEqual(structuredClone(data), { name: "m", token: data.token });
  });
});

test("a candidate reports an outage and the recovery", async (t) => {
  const service = await Service.start(t);
  const candidates = [service.client(), client(t, { url: service.url.replace("http:", "leasehold:") })];
  await using _leader = await service.client().acquire("boss");
  const stop = new AbortController();
  const campaigns = candidates.map((locks) =>
    locks.campaign("boss", { signal: stop.signal }, () => undefined),
  );
  await service.hasWaiters("boss", 2);
  for (const locks of candidates) assert.doesNotMatch(locks.warnings.splice(0).join(), /campaign/);
  await service.process.kill("SIGKILL");
  for (const locks of candidates) await warns(locks, /127\.0\.0\.1|retrying/);
  await service.restart();
  for (const locks of candidates) await warns(locks, /campaign for `boss`: the engine is reachable again/);
  stop.abort();
  await Promise.all(campaigns);
});

test("another client ends a reservation, but no lock", async (t) => {
  const url = sqlite(t);
  const [locks, other] = [client(t, { url }), client(t, { url })];
  const token = await locks.reserve("m", 600_000, { payload: "task 7" });
  await locks.close();
  assert.ok(token);
  assert.equal(await other.reserve("m", 1000), null);
  assert.deepEqual(
    [await other.endReservation("m", token), await other.endReservation("m", token)],
    [true, false],
  );
  assert.equal(await other.withLock("m", (lease) => other.endReservation("m", lease.token)), false);
  await assert.rejects(other.reserve("m", 0), { code: "invalid" });
  await assert.rejects(other.endReservation("m", NaN), { code: "invalid" });
  await assert.rejects((await Service.start(t)).client().reserve("m", 1000), { code: "unsupported" });
});

test("closing a client withdraws a reservation whose token it has not delivered", async (t) => {
  const service = await Service.start(t);
  const [url, { child }] = [service.url.replace("http", "leasehold"), service.process];
  const [locks, other] = [client(t, { url }), client(t, { url })];
  await locks.withLock("m", () => undefined);
  // If the engine answered before `reserve` has returned its promise, the token would be delivered at once.
  child.kill("SIGSTOP");
  const status = () => readFileSync(`/proc/${child.pid}/status`, "utf8");
  await eventually(() => status().includes("State:\tT ")).catch(() =>
    assert.fail(`the service did not stop:\n${status()}`),
  );
  const reserved = assert.rejects(locks.reserve("m", 600_000), { code: "closed" });
  child.kill("SIGCONT");
  // The engine answers meanwhile.
  blockEventLoop(500);
  await Promise.all([locks.close(), reserved]);
  assert.ok(await other.reserve("m", 1000));
});

/** Compiles if an application's mocks need no `extend`. */
export const mocks = (lease: Lease, lock: Lock) => [
  (): ReturnType<Client["acquire" | "tryAcquire"]> => Promise.resolve(lock),
  (work: Parameters<Client["withLock" | "runOnce" | "campaign"]>[2]) => work(lease),
];

/** Compiles if an inferred type accepts them too. */
export async function inferred(locks: Client, lock: Lock) {
  const held = [await locks.acquire("a"), await locks.tryAcquire("b")];
  held.push(lock);
  const double: Pick<Client, "campaign"> = {
    campaign: async (_name, _options, work) => {
      await work(lock);
    },
  };
  return [held, double];
}
