import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Cluster } from "ioredis";
import { fence, type Lease } from "leasehold";

import { CONNECTIONS_MAX, testBursts } from "../support/bursts.js";
import { startLink } from "../support/link.js";
import { evaluate, startServer } from "../support/native.js";
import { defer, eventually, freePort } from "../support/process.js";
import { aborted, CHECKOUT, client, LONG, Service } from "../support/service.js";

const on =
  (kind: string, isReleased = false) =>
  async (t: TestContext) => {
    const { url, stop } = await startServer(kind);
    defer(t, stop);
    const binary = isReleased
      ? execFileSync(join(CHECKOUT, ".ci/released"), { encoding: "utf8" }).trim()
      : undefined;
    return Service.start(t, { engine: url, binary });
  };

testBursts("Redis", 2000, on("redis"));
testBursts("etcd", 100, on("etcd"));
testBursts("the released service", 100, on("redis", true));

for (const kind of ["redis", "etcd"]) {
  test(`${kind}: over a slow link, many holders keep their locks and many waiters their places`, async (t) => {
    const service = await on(kind)(t);
    const link = await startLink(t, service.url, 100);
    const locks = client(t, { url: link.url });
    const names = Array.from({ length: 300 }, (_, nth) => `n/${nth}`);
    const held = await Promise.all(names.map((name) => locks.acquire(name, { ttlMs: 5000 })));
    const waits = names.slice(0, 80).map((name) => locks.withLock(name, LONG, () => name));
    await service.hasWaiters("n/40", 1);
    const place = async () => (await service.lock("n/40")).waiters.map(({ id }) => id);
    const before = await place();
    await sleep(7000);
    assert.deepEqual(await place(), before);
    for (const { signal } of held) signal.throwIfAborted();
    await Promise.all([...held.map((lock) => lock.release()), ...waits]);
    assert.ok(link.mostOpen <= CONNECTIONS_MAX);
  });
}

const NAMES = Array.from({ length: 1000 }, (_, nth) => `n/${nth % 500}`);

test("a burst passes a paused replica, and outlasts a restart of the other", async (t) => {
  const { url: engine, stop } = await startServer("redis");
  defer(t, stop);
  const [a, b] = [await Service.start(t, { engine }), await Service.start(t, { engine })];
  const locks = client(t, { url: [a.url, b.url], releaseOnExit: false });
  await locks.withLock("bystander", { ttlMs: 10_000 }, async () => {
    let served = 0;
    const calls = Promise.all(NAMES.map((name) => locks.withLock(name, { ttlMs: 20_000 }, () => served++)));
    await eventually(() => served > 100);
    a.process.child.kill("SIGSTOP");
    await eventually(() => served > 400);
    await b.process.kill("SIGKILL");
    await b.restart();
    await calls;
  });
});

for (const scheme of ["http", "leasehold"]) {
  test(`${scheme}: a burst for a wrong address fails, and one that is held at exit is released`, async (t) => {
    const locks = client(t, { url: `${scheme}://127.0.0.1:${await freePort()}` });
    await Promise.all(NAMES.map((name) => assert.rejects(locks.acquire(name), /refused/i)));
    const service = await on("redis")(t);
    const code = `const locks = new (await import("leasehold")).Client();
      await Promise.all(Array.from({ length: 500 }, (_, nth) => locks.acquire("n/" + nth, { ttlMs: 3_600_000 })));`;
    const program = evaluate(t, code, { LEASEHOLD_URL: service.url.replace("http", scheme) });
    assert.equal(await program.ended, 0, program.output);
    assert.deepEqual(((await (await service.fetch("/v1/locks")).json()) as { locks: unknown }).locks, []);
  });
}

test("with the addon, a leader steps down in an outage, and leads again after it", async (t) => {
  const service = await on("redis")(t);
  const locks = client(t, { url: service.url.replace("http", "leasehold") });
  let terms = 0;
  await locks.campaign("boss", { ttlMs: 3000 }, async ({ signal }) => {
    if (++terms > 1) return;
    await service.process.kill("SIGKILL");
    await aborted(signal);
    await service.restart();
  });
  assert.equal(terms, 2);
});

test("the addon locks on a Redis Cluster, and the fence protects it", async (t) => {
  const { url, stop } = await startServer("redis+cluster");
  defer(t, stop);
  const cluster = new Cluster([{ host: "127.0.0.1", port: Number(/:(\d+)/.exec(url)?.[1]) }]);
  defer(t, () => cluster.quit());
  const locks = client(t, { url });
  const increment = async (lease: Lease) => {
    const fenced = await fence.ioredis(lease, cluster, "count");
    await fenced.set("count", Number(await fenced.get("count")) + 1);
  };
  await Promise.all(NAMES.map(() => locks.withLock("count", increment)));
  assert.equal(await cluster.get("count"), String(NAMES.length));
});
