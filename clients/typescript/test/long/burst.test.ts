import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { testBursts } from "../support/bursts.js";
import { startLink } from "../support/link.js";
import { startServer } from "../support/native.js";
import { defer } from "../support/process.js";
import { CHECKOUT, client, LONG, Service } from "../support/service.js";

const on = (kind: string, release?: string) => async (t: TestContext) => {
  const { url, stop } = await startServer(kind);
  defer(t, stop);
  const binary =
    release && execFileSync(join(CHECKOUT, ".ci/released"), [release], { encoding: "utf8" }).trim();
  return Service.start(t, { engine: url, binary });
};

testBursts("Redis", 2000, on("redis"));
testBursts("etcd", 100, on("etcd"));
for (const release of ["05e0205", "2d243c0d"])
  testBursts(`the service of ${release}`, 100, on("redis", release));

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
    assert.ok(link.mostOpen <= 64);
  });
}
