// Requests to acquire that reach the service after their claim has ended.

import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { describe, test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Evictions } from "../dist/evictions.js";
import { evaluate, sqlite } from "./support/native.js";
import { eventually } from "./support/process.js";
import { type Answer, listen, problem, SILENCE } from "./support/proxy.js";
import { client, LONG, Service } from "./support/service.js";

const KEPT = { ...LONG, atLeastMs: LONG.ttlMs };
/** Long enough for the first repeated release, if there were one. */
const QUIET_MS = 2500;

const FAILURES: Record<string, () => Answer | Promise<Answer>> = {
  silence: () => SILENCE,
  "a reset": () => assert.fail("reset"),
  "a proxy's error": () => ({ status: 504, body: "<html>timeout</html>" }),
  "an unknown outcome": () => {
    const { status, body } = problem(503, "unavailable");
    return { status, body: { ...(body as object), outcome: "unknown" } };
  },
};

/** A proxy that answers the first request to acquire with `fail`, and keeps that request. */
async function setUp(t: TestContext, fail?: () => Answer | Promise<Answer>) {
  const engine = sqlite(t);
  const service = await Service.start(t, { engine });
  const seen = { first: undefined as object | undefined, cancels: 0 };
  const url = await listen(t, ({ route, body, forward }) => {
    if (route === "release" && body.cancel) seen.cancels += 1;
    if (route !== "acquire" || seen.first || !fail) return forward(service);
    seen.first = body;
    return fail();
  });
  /** Delivers the request to a replica that has not seen its release, and waits until its claim is gone again. */
  const deliver = async () => {
    const other = await Service.start(t, { engine });
    const response = await other.fetch("/v1/acquire", { ...seen.first, ...LATE });
    assert.equal(response.status, 200, await response.text());
    await eventually(async () => (await service.lock("a")).holders.length === 0);
  };
  return { service, url, seen, deliver, locks: client(t, { url }) };
}
/** Makes a late claim outlast the test. */
const LATE = { at_least_ms: LONG.ttlMs, first_ttl_ms: undefined };

/** Has 20 claims removed at a service that answers after `delayMs`, and collects the times of the requests. */
function removals(t: TestContext, delayMs: number): number[] {
  const [times, closed] = [[] as number[], new AbortController()];
  const send = () => (times.push(performance.now()), sleep(delayMs, {}));
  const evictions = new Evictions({ preferred: 0, latencyMs: 0, send } as never, closed.signal);
  for (let n = 0; n < 20; n++) evictions.add({ unanswered: 1 } as never, 600_000, performance.now());
  t.after(() => closed.abort());
  return times;
}

describe("late requests", { concurrency: true }, () => {
  for (const [name, fail] of Object.entries(FAILURES)) {
    test(`a request that got ${name} is removed after the release and the minimum hold`, async (t) => {
      const { service, locks, deliver } = await setUp(t, fail);
      await locks.withLock("a", { ...LONG, atLeastMs: 100 }, () => (locks.warnings.length = 0));
      await eventually(async () => (await service.lock("a")).holders.length === 0);
      await deliver();
      assert.deepEqual(locks.warnings, []);
    });
  }

  test("an aborted request is removed repeatedly, until the client is closed", async (t) => {
    const { locks, seen, deliver } = await setUp(t, () => SILENCE);
    const stop = new AbortController();
    const waiting = locks.acquire("a", { ...KEPT, signal: stop.signal });
    await eventually(() => seen.first);
    stop.abort();
    await assert.rejects(waiting, { name: "AbortError" });
    await eventually(() => seen.cancels >= 3);
    await deliver();
    await locks.close();
    const { cancels } = seen;
    await sleep(2 * QUIET_MS);
    // One may have been on its way.
    assert.ok(seen.cancels <= cancels + 1);
  });

  test("a lease and its minimum hold are left alone, and so is a claim without one", async (t) => {
    const cases = [
      [{ atLeastMs: 1 }, false],
      [{ atLeastMs: 600_000 }, true],
      [{}, true],
    ] as const;
    const run = async ([terms, releases]: (typeof cases)[number]) => {
      const { locks, seen } = await setUp(t, FAILURES["a reset"]);
      const lock = await locks.acquire("a", { ...LONG, ...terms });
      if (releases) await lock.release();
      await sleep(QUIET_MS);
      assert.equal(seen.cancels, 0);
    };
    await Promise.all(cases.map(run));
  });

  test("answered requests are not followed by releases, even a refused one or a cancelled long poll", async (t) => {
    const { service, locks, seen } = await setUp(t, () => problem(503, "unavailable"));
    await locks.withLock("b", { ...LONG, atLeastMs: 1 }, () => undefined);
    await service.client().acquire("a", LONG);
    assert.equal(await locks.tryAcquire("a", KEPT), null);
    const stop = new AbortController();
    const waiting = locks.acquire("a", { ...KEPT, signal: stop.signal });
    await service.hasWaiters("a", 1);
    await sleep(200);
    stop.abort();
    await assert.rejects(waiting, { name: "AbortError" });
    await sleep(2 * QUIET_MS);
    // The withdrawal itself sends up to two.
    assert.ok(seen.cancels <= 2, String(seen.cancels));
  });

  test("the removals back off from a slow service, and not from a prompt one", async (t) => {
    const [slow, prompt] = [removals(t, 300), removals(t, 0)];
    await eventually(() => slow.length >= 3 && prompt.length >= 20);
    // The pauses are 2 s and 4 s, and a stall can only lengthen them.
    const [first = 0, , third = 0] = slow;
    assert.ok(third - first >= 6000, String(slow));
  });

  // An outage can lose a reset, and a proxy would then keep the connection until its idle timeout.
  test("the connections of an aborted request to acquire and of its withdrawal are not reset", async (t) => {
    const requests: { route: string | undefined; end?: string }[] = [];
    const server = net.createServer((socket) => {
      socket.unref().once("data", (data) => {
        const request: (typeof requests)[number] = { route: String(data).split(" ")[1] };
        requests.push(request);
        socket.on("end", () => (request.end = "closed")).on("error", () => (request.end = "reset"));
      });
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    t.after(() => server.close());
    const locks = client(t, { url: `http://127.0.0.1:${(server.address() as net.AddressInfo).port}` });
    const stop = new AbortController();
    const waiting = locks.acquire("a", { ...LONG, signal: stop.signal });
    await eventually(() => requests[0]);
    stop.abort();
    await assert.rejects(waiting, { name: "AbortError" });
    const endOf = (path: string) => eventually(() => requests.find(({ route }) => route === path)?.end);
    assert.deepEqual([await endOf("/v1/acquire"), await endOf("/v1/release")], ["closed", "closed"]);
  });

  test("the removals send the latest bearer token, and do not call its function", async (t) => {
    let calls = 0;
    const [tokens, stop] = [[] as unknown[], new AbortController()];
    const url = await listen(t, ({ route, request }) => {
      if (route !== "release") return (stop.abort(), SILENCE);
      tokens.push(request.headers.authorization);
      return { status: 204, body: "" };
    });
    const locks = client(t, { url, bearerToken: () => `t${(calls += 1)}` });
    await assert.rejects(locks.acquire("a", { ...KEPT, signal: stop.signal }), { name: "AbortError" });
    await eventually(() => tokens.length > 1 && tokens.at(-1) === tokens.at(-2));
    assert.equal(tokens.at(-1), `Bearer t${calls}`);
  });

  test("the removals do not keep the process alive", async (t) => {
    const { url } = await setUp(t, FAILURES["a reset"]);
    const code = `import { Client } from "leasehold"; await new Client().withLock("a", { atLeastMs: 1 }, () => {});`;
    const program = evaluate(t, code, { LEASEHOLD_URL: url });
    await eventually(() => program.child.exitCode !== null);
    assert.equal(await program.ended, 0, program.output);
  });

  test("neither does their connection to a host's second address", async (t) => {
    const { url } = await setUp(t, FAILURES["a reset"]);
    const code = `import dns from "node:dns";
      import { Client } from "leasehold";
      const addresses = ["127.0.0.2", "127.0.0.1"].map((address) => ({ address, family: 4 }));
      dns.lookup = (_, __, done) => process.nextTick(done, null, addresses);
      await new Client().withLock("a", { atLeastMs: 1 }, () => {});
      console.log(process.getActiveResourcesInfo());`;
    const program = evaluate(t, code, { LEASEHOLD_URL: url.replace("127.0.0.1", "a.test") });
    assert.equal(await program.ended, 0, program.output);
    assert.doesNotMatch(program.output, /TCP/);
  });
});
