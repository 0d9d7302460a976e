import assert from "node:assert/strict";
import { join } from "node:path";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { startCounter } from "./support/counter.js";
import { eventually, Process, temporaryDirectory } from "./support/process.js";
import { listen, problem, rewrite, SILENCE } from "./support/proxy.js";
import { BINARY, client, LONG, Service, Tokens } from "./support/service.js";

const COUNT_SH = `set -e
count=$(curl -fsS -H "Fencing-Token: $LEASEHOLD_TOKEN" "$COUNTER_URL")
curl -fsS -H "Fencing-Token: $LEASEHOLD_TOKEN" -X PUT -d "{\\"count\\": $((count + 1))}" "$COUNTER_URL"`;

describe("failed requests", { concurrency: 3 }, () => {
  test("clients and `leasehold run` share a counter although the first request of each kind fails", async (t) => {
    const tokens = new Tokens(t);
    const bearerToken = tokens.create();
    const service = await Service.start(t, { args: tokens.args, bearerToken });
    const [seen, queued, renewals] = [new Set<string>(), new Set<unknown>(), new Map<unknown, number>()];
    const url = await listen(t, async ({ route, body, forward }) => {
      const isFirst = seen.size < seen.add(route + JSON.stringify(body.key ?? body.claims)).size;
      if (isFirst && route === "renew") return problem(421, "wrong-replica");
      if (isFirst && /release|leave/.test(route)) return { status: 503, body: "<html>no replica</html>" };
      if (body.wait_ms) body.wait_ms = 200;
      const answer = await forward(service);
      if (isFirst) throw new Error("the acquisition has taken effect, and its answer is lost");
      if (answer.status === 202 && body.wait_ms) queued.add(body.key);
      if (route === "renew") renewals.set(body.token, (renewals.get(body.token) ?? 0) + 1);
      return rewrite(answer, "renew_in_ms", 20);
    });
    // A client of the proxy is served only after a renewal that follows its confirmation.
    const counter = await startCounter(t, (token) => eventually(() => renewals.get(token) !== 1));

    const blocker = await service.client({ bearerToken }).acquire("counter", LONG);
    const env = {
      LEASEHOLD_URL: url,
      LEASEHOLD_BEARER_TOKEN: bearerToken,
      COUNTER_URL: counter.url,
      no_proxy: "*",
    };
    const run = ["--engine", service.url.replace("http", "leasehold"), "run", "counter", "-c", COUNT_SH];
    const clients = ["0", "1"].flatMap((WORKER) => [
      Process.node(t, "count", [String(LONG.ttlMs), "once"], { ...env, WORKER }),
      new Process(t, BINARY, run, env),
    ]);
    await service.hasWaiters("counter", 4);
    await eventually(() => queued.size >= 2);
    await blocker.release();
    for (const client of clients) assert.equal(await client.ended, 0, client.output);
    const { count, writes } = counter.state;
    assert.deepEqual([count, writes.length], [4, 4]);
    assert.deepEqual(
      writes,
      [...new Set(writes)].sort((a, b) => a - b),
    );
    await service.assertFree("counter");
  });

  test("an abort withdraws a grant whose answer is on its way, with its minimum hold", async (t) => {
    const service = await Service.start(t);
    const controller = new AbortController();
    const url = await listen(t, async ({ route, forward }) => {
      const answer = await forward(service);
      if (route !== "acquire") return answer;
      controller.abort();
      return SILENCE;
    });
    const options = { ...LONG, atLeastMs: LONG.ttlMs, signal: controller.signal };
    await assert.rejects(client(t, { url }).acquire("job", options), { name: "AbortError" });
    await eventually(async () => (await service.lock("job")).holders.length === 0);
  });

  test("an abort releases again if its release has overtaken the request", async (t) => {
    const service = await Service.start(t);
    const controller = new AbortController();
    let releases = 0;
    // The service does not see the first release, like a replica that keeps no record of released keys.
    const url = await listen(t, async ({ route, body, forward }) => {
      if (route === "release") return ++releases === 1 ? { status: 204, body: "" } : forward(service);
      delete body.first_ttl_ms;
      const answer = await forward(service);
      controller.abort();
      await eventually(() => releases > 0);
      return answer;
    });
    await assert.rejects(client(t, { url }).acquire("job", { ...LONG, signal: controller.signal }));
    await eventually(async () => (await service.lock("job")).holders.length === 0);
  });

  test("a bound claim names its home, and its release is repeated until it gets there", async (t) => {
    const service = await Service.start(t);
    let requests = 0;
    const url = await listen(t, async ({ route, body, forward }) => {
      if (route !== "acquire" && (body.home !== "home" || ++requests % 12 !== 0))
        return problem(421, "wrong-replica");
      delete body.home;
      return rewrite(await forward(service), "home", "home");
    });
    const locks = client(t, { url });
    await locks.withLock("job", LONG, () => undefined);
    await service.assertFree("job");
    assert.deepEqual(locks.warnings, []);
  });

  test("a waiter whose home has gone starts again with a new key", async (t) => {
    const service = await Service.start(t);
    const keys = new Set<unknown>();
    const url = await listen(t, ({ route, body, forward }) => {
      if (body.home === "gone") return problem(421, "wrong-replica");
      if (route !== "acquire" || keys.add(body.key).size > 1) return forward(service);
      return { status: 202, body: { state: "queued", home: "gone", ahead: 1, place_ms: 100 } };
    });
    await client(t, { url, releaseOnExit: false }).withLock("job", LONG, () => undefined);
    assert.equal(keys.size, 2);
  });

  test("a wait that is aborted just as its claim ends throws the signal's reason", async (t) => {
    const [controller, reason] = [new AbortController(), new Error("enough")];
    const url = await listen(t, ({ route }) => {
      if (route === "acquire") return problem(410, "gone");
      controller.abort(reason);
      return { status: 200, body: {} };
    });
    const locks = client(t, { url, releaseOnExit: false });
    const options = { ...LONG, signal: controller.signal };
    await assert.rejects(locks.acquire("job", options), reason);
  });

  test("each request passes an address that is silent or shows an error page", async (t) => {
    const service = await Service.start(t);
    let [healthy, renewals] = [2, 0];
    const start = (nth: number) =>
      listen(t, async ({ route, forward }) => {
        if (nth === (healthy + 1) % 3) return SILENCE;
        if (nth !== healthy) return { status: 200, body: "<html>maintenance</html>" };
        if (route === "renew") renewals += 1;
        return rewrite(await forward(service), "renew_in_ms", 50);
      });
    const locks = client(t, { url: (await Promise.all([0, 1, 2].map(start))).join(", ") });
    await locks.withLock("job", LONG, async () => {
      [healthy, renewals] = [1, 0];
      await eventually(() => renewals > 0);
      healthy = 0;
    });
    await eventually(async () => (await service.lock("job")).holders.length === 0);
    assert.ok(locks.warnings.some(({ code }) => code === "not-leasehold"));
  });

  test("a client that has worked waits through an outage, and a try reports it", async (t) => {
    const service = await Service.start(t);
    let isDown = false;
    const url = await listen(t, ({ forward }) =>
      isDown ? { status: 502, body: "<html>" } : forward(service),
    );
    const locks = client(t, { url });
    await locks.withLock("job", () => undefined);
    isDown = true;
    const waiting = locks.withLock("job", () => "done");
    await assert.rejects(locks.tryAcquire("other"), { code: "unreachable", message: /proxy .* 502/ });
    await assert.rejects(locks.acquire("other", { timeoutMs: 100 }), { code: "unreachable" });
    assert.equal(await Promise.race([waiting, sleep(0, "waiting")]), "waiting");
    isDown = false;
    assert.equal(await waiting, "done");
    assert.equal(locks.warnings.length, 1);
  });
});

test("a client refuses replicas that do not share an engine, until they do", async (t) => {
  const [first, other] = [await Service.start(t), await Service.start(t)];
  let behind = other;
  const silent = await listen(t, () => SILENCE);
  const second = await listen(t, ({ forward }) => forward(behind));
  const locks = client(t, { url: [silent, first.url, second] });
  const message = new RegExp(`${first.url} .* and ${second} .* do not share an engine`);
  await assert.rejects(locks.acquire("a"), { code: "invalid", message });
  await assert.rejects(locks.tryAcquire("a"), { code: "invalid", message });
  await first.assertFree("a");
  behind = first;
  assert.equal(await locks.withLock("a", () => "done"), "done");
});

test("a client accepts replicas with different settings for one engine, and one that is down", async (t) => {
  const engine = `sqlite:${join(temporaryDirectory(t), "service.db")}`;
  const first = await Service.start(t, { engine });
  const same = await Service.start(t, { engine: `${engine}?mode=rw` });
  const silent = await listen(t, () => SILENCE);
  const locks = client(t, { url: [silent, first.url, same.url] });
  assert.equal(await locks.withLock("a", () => "done"), "done");
  assert.deepEqual(locks.warnings, []);
});
