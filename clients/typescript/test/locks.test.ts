import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { hostname } from "node:os";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";

import { eventually } from "./support/process.js";
import { listen } from "./support/proxy.js";
import { aborted, client, LONG, Service } from "./support/service.js";

test("withLock returns the result or the error of the work, and releases the lock", async (t) => {
  const service = await Service.start(t);
  const locks = service.client();
  const lease = await locks.withLock("a b/ü&", async (lease) => {
    const [holder] = (await service.lock("a b/ü&")).holders;
    assert.deepEqual([holder?.token, holder?.owner], [lease.token, `${hostname()}:${process.pid}`]);
    return lease;
  });
  assert.equal((await aborted(lease.signal)).code, "released");
  await service.assertFree("a b/ü&");
  await assert.rejects(
    locks.withLock("job", LONG, () => Promise.reject(new Error("of the work"))),
    /of the work/,
  );
  await service.assertFree("job");
  assert.deepEqual(locks.warnings, []);
});

test("await using releases the lock, and a second release does nothing", async (t) => {
  const service = await Service.start(t);
  const locks = service.client();
  {
    await using lock = await locks.acquire("job", LONG);
    assert.equal((await service.lock("job")).holders[0]?.token, lock.token);
  }
  await service.assertFree("job");
  const first = await locks.acquire("job", LONG);
  await first.release();
  await using second = await locks.acquire("job", LONG);
  await first.release();
  assert.equal((await service.lock("job")).holders[0]?.token, second.token);
});

test("a try and a timeout fail on a busy lock, and leave the queue", async (t) => {
  const service = await Service.start(t);
  const locks = service.client();
  await using held = await locks.tryAcquire("job", LONG);
  assert.ok(held);
  assert.equal(await locks.tryAcquire("job"), null);
  for (const timeoutMs of [0, 200.5]) {
    await assert.rejects(
      locks.withLock("job", { timeoutMs }, () => assert.fail("it ran")),
      { code: "busy" },
    );
  }
  assert.deepEqual((await service.lock("job")).waiters, []);
});

test("a try and a timeout need no release, unless the service does not let them give up", async (t) => {
  const service = await Service.start(t);
  await service.client().acquire("job", LONG);
  for (const isOlder of [false, true]) {
    let releases = 0;
    const url = await listen(t, async ({ route, body, forward }) => {
      if (route === "release") releases += 1;
      if (!isOlder || route !== "acquire") return forward(service);
      const response = await service.fetch("/v1/acquire", body);
      return { status: response.status, body: (await response.json()) as Record<string, unknown> };
    });
    for (const timeoutMs of [0, 200]) {
      await assert.rejects(client(t, { url }).acquire("job", { timeoutMs }), { code: "busy" });
    }
    await service.hasWaiters("job", 0);
    assert.equal(releases, isOlder ? 2 : 0);
  }
});

test("waiters are served in order, with rising tokens", async (t) => {
  const service = await Service.start(t);
  const locks = service.client();
  const first = await locks.acquire("job", LONG);
  const [served, waiters] = [[] as number[], [] as Promise<number>[]];
  for (const nth of [1, 2, 3]) {
    waiters.push(locks.withLock("job", LONG, ({ token }) => served.push(nth) && token));
    await service.hasWaiters("job", nth);
  }
  await first.release();
  const tokens = [first.token, ...(await Promise.all(waiters))];
  assert.deepEqual(served, [1, 2, 3]);
  assert.deepEqual(
    tokens,
    [...new Set(tokens)].sort((a, b) => a - b),
  );
});

test("readers share a lock, and a semaphore counts permits", async (t) => {
  const locks = (await Service.start(t)).client();
  const read = () => locks.acquire("data", { ...LONG, mode: "read", timeoutMs: 0 });
  const readers = [await read(), await read()];
  assert.equal(await locks.tryAcquire("data", { mode: "write" }), null);
  await Promise.all(readers.map((reader) => reader.release()));
  assert.ok(await locks.tryAcquire("data", { ...LONG, mode: "write" }));
  await assert.rejects(read(), { code: "busy" });

  assert.ok(await locks.tryAcquire("pool", { ...LONG, permits: 2, of: 3 }));
  assert.equal(await locks.tryAcquire("pool", { permits: 2, of: 3 }), null);
  assert.ok(await locks.tryAcquire("pool", { of: 3 }));
  await assert.rejects(locks.acquire("pool", { of: 5 }), { code: "conflict" });
});

test("a minimum hold outlasts the release", async (t) => {
  const locks = (await Service.start(t)).client();
  await locks.withLock("daily", { atLeastMs: 3_600_000 }, () => undefined);
  assert.equal(await locks.tryAcquire("daily"), null);
  for (const timeoutMs of [0, 200]) {
    await assert.rejects(locks.acquire("daily", { atLeastMs: 1000, timeoutMs }), { code: "busy" });
  }
});

test("an aborted wait leaves the queue, and the signal does not affect a held lock", async (t) => {
  const service = await Service.start(t);
  const locks = service.client();
  const controller = new AbortController();
  const { signal } = controller;
  await using held = await locks.acquire("job", { ...LONG, signal });
  assert.deepEqual(getEventListeners(signal, "abort"), []);
  const waits = Array.from({ length: 12 }, () =>
    assert.rejects(locks.acquire("job", { signal }), /my reason/),
  );
  await eventually(async () => (await service.lock("job")).waiters.length > 0);
  assert.equal(getEventListeners(signal, "abort").length, 1);
  controller.abort(new Error("my reason"));
  await Promise.all(waits);
  await locks.withLock("other", () => undefined);
  await service.hasWaiters("job", 0);
  assert.equal(held.signal.aborted, false);
  await assert.rejects(locks.acquire("free", { signal }), /my reason/);
  await service.assertFree("free");
});

test("a waiter that is removed by hand queues again", async (t) => {
  const service = await Service.start(t);
  const locks = service.client();
  const first = await locks.acquire("job", LONG);
  const second = locks.acquire("job", LONG);
  const { id } = await eventually(async () => (await service.lock("job")).waiters[0]);
  await service.post("remove", { name: "job", id, force: true });
  await eventually(async () => (await service.lock("job")).waiters.some((waiter) => waiter.id !== id));
  await first.release();
  assert.ok((await second).token > first.token);
});

test("close cancels waits, and keeps a lock until its work has ended", async (t) => {
  const service = await Service.start(t);
  const locks = service.client();
  const bare = await locks.acquire("bare", LONG);
  const waiting = assert.rejects(locks.acquire("bare"), { code: "closed" });
  let hasStarted = false;
  const working = locks.withLock("work", LONG, async ({ signal }) => {
    hasStarted = true;
    const { code } = await aborted(signal);
    await nextTurn();
    return [code, (await service.lock("work")).holders.length];
  });
  await eventually(() => hasStarted);
  await service.hasWaiters("bare", 1);
  await locks.close();
  await Promise.all([service.assertFree("work"), waiting]);
  await bare.release();
  await eventually(async () => (await service.lock("bare")).holders.length === 0);
  assert.deepEqual(await working, ["closed", 1]);
  assert.ok(bare.signal.aborted);
  await assert.rejects(locks.acquire("job"), { code: "closed" });
});
