// Some of these tests block the event loop, so they run one at a time.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { blockEventLoop, eventually } from "./support/process.js";
import { listen, rewrite, SILENCE } from "./support/proxy.js";
import { aborted, client, LONG, Service } from "./support/service.js";

for (const renewInWorker of [false, true]) {
  const thread = renewInWorker ? "the worker" : "the main thread";

  test(`a renewal in ${thread} that answers 410 stops the work`, async (t) => {
    const service = await Service.start(t);
    const url = await listen(t, async ({ forward }) => rewrite(await forward(service), "renew_in_ms", 20));
    const working = client(t, { url, renewInWorker }).withLock("job", LONG, async ({ token, signal }) => {
      await service.post("unlock", { name: "job", token });
      await sleep(LONG.ttlMs, undefined, { signal });
    });
    await assert.rejects(working, { code: "lost", message: /lost the lock `job`: .* revoked/ });
    await service.assertFree("job");
  });

  test(`the work stops at its deadline when renewals in ${thread} get no answer`, async (t) => {
    const service = await Service.start(t);
    let latest = Infinity;
    const url = await listen(t, async ({ route, forward }) => {
      if (route === "renew" && latest < Infinity) return SILENCE;
      return rewrite(rewrite(await forward(service), "ttl_ms", 1000), "renew_in_ms", 300);
    });
    const working = client(t, { url, renewInWorker }).withLock("job", LONG, async ({ signal }) => {
      latest = performance.now() + 1000;
      for (let checked = performance.now(); !signal.aborted; checked = performance.now()) {
        assert.ok(checked < latest, "worked past the deadline");
        await sleep(5);
      }
      return "a result that must not count";
    });
    await assert.rejects(working, { code: "lost", message: /no renewal succeeded in time/ });
  });
}

test("the deadline counts from before the request, and its timer aborts the signal", async (t) => {
  const service = await Service.start(t);
  let [received, isHeld] = [0, false];
  const url = await listen(t, async ({ route, forward }) => {
    if (route === "renew" && isHeld) return SILENCE;
    if (route !== "renew") return rewrite(await forward(service), "ttl_ms", 5000);
    received = performance.now();
    await sleep(300);
    return rewrite(await forward(service), "ttl_ms", 1500);
  });
  const locks = client(t, { url });
  const first = await locks.acquire("first", LONG);
  blockEventLoop(received + 1500 - performance.now());
  assert.throws(() => first.signal.throwIfAborted(), { code: "lost" });

  const second = await locks.acquire("second", LONG);
  isHeld = true;
  assert.equal((await aborted(second.signal)).code, "lost");
});

test("a blocked event loop sees its loss at once, and sends no request with the signal", async (t) => {
  const service = await Service.start(t);
  let requests = 0;
  const storage = await listen(t, () => ({ status: 200, body: String(++requests) }));
  const working = service.client().withLock("job", { ttlMs: 1000 }, async ({ signal }) => {
    blockEventLoop(1000);
    await fetch(storage, { signal });
  });
  await assert.rejects(working, { code: "lost", message: /renewInWorker/ });
  assert.equal(requests, 0);
});

test("the worker keeps the lock of a blocked event loop", async (t) => {
  const service = await Service.start(t);
  await service
    .client({ renewInWorker: true })
    .withLock("job", { ttlMs: 3000 }, async ({ token, signal }) => {
      blockEventLoop(3500);
      signal.throwIfAborted();
      assert.equal((await service.lock("job")).holders[0]?.token, token);
    });
  await service.assertFree("job");
});

test("the first lease is short, and is confirmed before the work starts", async (t) => {
  const service = await Service.start(t);
  const leases: unknown[] = [];
  const url = await listen(t, async ({ route, forward }) => {
    const answer = await forward(service);
    if (typeof answer.body === "object") leases.push([route, Number(answer.body.ttl_ms) > 5000]);
    return answer;
  });
  const seen = await client(t, { url }).withLock("job", LONG, () => [...leases]);
  assert.deepEqual(seen, [
    ["acquire", false],
    ["renew", true],
  ]);
});

test("a grant that has ended before its confirmation starts no work", async (t) => {
  const service = await Service.start(t);
  const revoked: unknown[] = [];
  let toRevoke = 1;
  const url = await listen(t, async ({ route, body, forward }) => {
    if (route === "renew" && !revoked.includes(body.token) && revoked.length < toRevoke) {
      revoked.push(body.token);
      await service.post("unlock", { name: "job", token: body.token });
    }
    return rewrite(await forward(service), route === "acquire" ? "ttl_ms" : "", 5000);
  });
  const locks = client(t, { url });
  assert.ok((await locks.withLock("job", LONG, ({ token }) => token)) > Number(revoked[0]));
  toRevoke = Infinity;
  await assert.rejects(locks.acquire("job", LONG), { code: "lost", message: /granted 3 times/ });
  await eventually(async () => (await service.lock("job")).holders.length === 0);
});
