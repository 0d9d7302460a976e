// What failed calls leave behind in an outage.

import assert from "node:assert/strict";
import dns from "node:dns";
import { test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Connections } from "../dist/http.js";
import { Withdrawals } from "../dist/withdrawals.js";
import { evaluate } from "./support/native.js";
import { eventually, freePort } from "./support/process.js";
import { listen, SILENCE } from "./support/proxy.js";
import { client, LONG, Service, Tokens } from "./support/service.js";

const KEPT = { ...LONG, atLeastMs: LONG.ttlMs };
const names = (count: number) => Array.from({ length: count }, (_, nth) => `n/${nth}`);

/** A proxy that answers 503 while `isDown`. It passes requests to acquire on nevertheless, and their claims then stay for an hour. */
async function setUp(t: TestContext) {
  const service = await Service.start(t);
  const state = { isDown: false, cancels: [] as unknown[] };
  const url = await listen(t, async ({ route, body, forward }) => {
    if (body.cancel) state.cancels.push(body.name);
    if (!state.isDown) return forward(service);
    if (route === "acquire") await forward(service);
    return { status: 503, body: "<html>" };
  });
  return { service, state, url, locks: client(t, { url, releaseOnExit: false }) };
}

test("withdrawals are repeated one at a time in an outage, and all succeed after it", async (t) => {
  const { service, state, locks } = await setUp(t);
  const held = await locks.acquire("held", LONG);
  state.isDown = true;
  await Promise.all(names(40).map((name) => assert.rejects(locks.tryAcquire(name, KEPT))));
  await eventually(() => new Set(state.cancels).size === 40);
  const [before, start] = [state.cancels.length, performance.now()];
  await sleep(2000);
  // The pauses reach 1 s after 7 retries, and evictions add a few. A stall can only lower the rate.
  assert.ok(state.cancels.length - before <= 12 + (performance.now() - start) / 1000);
  const released = held.release();
  await eventually(() => locks.warnings.length > 0);
  state.isDown = false;
  await Promise.all([released, locks.close()]);
  for (const name of ["held", ...names(40)])
    await eventually(async () => (await service.lock(name)).holders.length === 0);
});

test("a withdrawal is repeated at the other addresses", async (t) => {
  const { service, state, url } = await setUp(t);
  const locks = client(t, { url: [url, `http://127.0.0.1:${await freePort()}`], releaseOnExit: false });
  state.isDown = true;
  await assert.rejects(locks.tryAcquire("a", KEPT));
  state.isDown = false;
  await eventually(async () => (await service.lock("a")).holders.length === 0);
});

test("a waiting withdrawal lets the process end, and is sent at its exit", async (t) => {
  const service = await Service.start(t);
  const url = await listen(t, async ({ route, request, forward }) => {
    if (route === "acquire") await forward(service);
    const isAtExit = request.headers.authorization === "Bearer last";
    return isAtExit ? forward(service) : { status: 503, body: "<html>" };
  });
  const code = `import { Client } from "leasehold";
    let token = "first";
    const locks = new Client({ bearerToken: () => token });
    await locks.tryAcquire("a", ${JSON.stringify(KEPT)}).catch(() => {});
    token = "last";
    await locks.leader("a");`;
  const program = evaluate(t, code, { LEASEHOLD_URL: url });
  assert.equal(await program.ended, 0, program.output);
  await service.assertFree("a");
});

test("a claim that was never sent needs no withdrawal, and one that was refused needs no second", async (t) => {
  const add = t.mock.method(Withdrawals.prototype, "add");
  const tokens = new Tokens(t);
  tokens.create();
  const service = await Service.start(t, { args: tokens.args });
  await assert.rejects(service.client().acquire("a", KEPT), { code: "unauthenticated" });
  const url = `http://127.0.0.1:${await freePort()}`;
  await assert.rejects(client(t, { url }).acquire("a", KEPT), { code: "unreachable" });
  assert.equal(add.mock.callCount(), 0);
});

test("beyond 16,384 withdrawals, the shortest are dropped, and a minimum hold last", async () => {
  const [ended, service] = [[] as string[], { settings: { urls: [""] }, isDown: true }];
  const send = () => (service.isDown ? Promise.reject(new Error("down")) : Promise.resolve({}));
  const withdrawals = new Withdrawals({ ...service, send } as never, new AbortController().signal);
  const add = (name: string, ttlMs: number, atLeastMs = 0) =>
    withdrawals.add({ name, ttlMs, address: 0 } as never, atLeastMs, () => ended.push(name));
  add("expired", 1);
  add("short", 600_000);
  for (const name of names(16_384)) add(name, LONG.ttlMs);
  add("minimum", 1000, 300_000);
  await eventually(() => ended.length > 0);
  assert.deepEqual(ended, ["n/16383", "short", "expired"]);
  service.isDown = false;
  await eventually(() => ended.length === 16_387);
});

test("a withdrawal keeps nothing of its call, and neither does a wait for a slot", async (t) => {
  const url = await listen(t, ({ body }) =>
    String(body.name).startsWith("silent") ? SILENCE : { status: 503, body: "<html>" },
  );
  const code = `import { setTimeout as sleep } from "node:timers/promises";
    import { Client } from "leasehold";
    const locks = new Client({ releaseOnExit: false, onWarning() {} });
    const signals = [];
    const call = (name, signal) => {
      signals.push(new WeakRef(signal));
      return locks.acquire(name, { ...${JSON.stringify(KEPT)}, signal, timeoutMs: 0 }).catch(() => {});
    };
    await Promise.all(Array.from({ length: 20 }, (_, nth) => call("failed" + nth, new AbortController().signal)));
    for (let nth = 0; nth < 200; nth++) locks.acquire("silent" + nth).catch(() => {});
    await Promise.all(Array.from({ length: 100 }, (_, nth) => {
      const stop = new AbortController();
      setTimeout(() => stop.abort());
      return call("queued" + nth, stop.signal);
    }));
    await sleep(10);
    gc();
    console.log("kept", signals.filter((signal) => signal.deref()).length);`;
  // The client's latest error and its connections may each refer to a call.
  const kept = Number(await evaluate(t, code, { LEASEHOLD_URL: url }).says(/kept (\d+)\n/));
  assert.ok(kept < 15, String(kept));
});

test("lookups that hang do not pile up", async (t) => {
  const [{ lookup }, waiting] = [dns, [] as (() => void)[]];
  const url = await listen(t, () => ({ status: 204, body: "" }));
  t.mock.method(dns, "lookup", (_: string, options: dns.LookupOptions, done: () => void) => {
    waiting.push(() => lookup("127.0.0.1", options, done));
  });
  const connections = new Connections(url.replace("127.0.0.1", "a.test"), {});
  const request = { signal: t.signal, path: "/", onSent: () => undefined };
  const responses = names(20).map(() => connections.send(request as never));
  const lookups = waiting.length;
  for (const answer of waiting) answer();
  await Promise.all(responses);
  assert.equal(lookups, 2);
});
