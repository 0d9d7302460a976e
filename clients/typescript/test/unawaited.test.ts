// The connections for the removal of late claims. These tests share the thread's limits, so they run in turn.

import assert from "node:assert/strict";
import dns from "node:dns";
import http from "node:http";
import net from "node:net";
import { test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Evictions } from "../dist/evictions.js";
import { Connections } from "../dist/http.js";
import { Service } from "../dist/service.js";
import { eventually } from "./support/process.js";
import { listen } from "./support/proxy.js";

/** Starts a client with one late claim for each host. Lookups hang until `answer` is called. */
async function setUp(t: TestContext, hosts: string[]) {
  const [removed, waiting] = [new Set<unknown>(), [] as (() => void)[]];
  const url = await listen(t, ({ body }) => (removed.add(body.name), { status: 204, body: "" }));
  const answer = () => {
    for (const end of waiting.splice(0)) end();
  };
  const { lookup } = dns;
  t.mock.method(dns, "lookup", (_: string, options: dns.LookupOptions, done: () => void) => {
    waiting.push(() => lookup("127.0.0.1", options, done));
  });
  const closed = new AbortController();
  const sends = hosts.map((host, nth) => {
    const settings = { urls: [url.replace("127.0.0.1", host)], minInFlight: 0 };
    const service = new Service(settings as never, () => undefined);
    const claim = { name: String(nth), unanswered: 1 };
    new Evictions(service, closed.signal).add(claim as never, 600_000, performance.now());
    return t.mock.method(service, "send").mock;
  });
  t.after(() => {
    closed.abort();
    answer();
  });
  const haveSent = (count: number) => eventually(() => sends.every((send) => send.callCount() >= count));
  return { removed, waiting, answer, haveSent };
}

test("while a lookup hangs, no client starts another, and a service at an IP address needs none", async (t) => {
  const { removed, waiting, answer, haveSent } = await setUp(t, ["a.test", "a.test", "b.test", "127.0.0.1"]);
  await haveSent(2);
  assert.equal(waiting.length, 1);
  await eventually(() => removed.has("3"));
  await eventually(() => (answer(), removed.size === 4));
});

test("one lookup serves all clients of a host", async (t) => {
  const { removed, waiting, answer } = await setUp(t, Array<string>(20).fill("a.test"));
  // Clients that took turns would need minutes, because each lost turn doubles their pause.
  await eventually(() => (assert.ok(waiting.length <= 1), answer(), removed.size === 20));
});

test("only the failed lookup of an awaited request counts as a refused connection", async (t) => {
  t.mock.method(dns, "lookup", (_: string, __: unknown, done: (error: Error) => void) => {
    process.nextTick(done, new Error("no such host"));
  });
  for (const isUnawaited of [true, false]) {
    const connections = new Connections("http://a.test", {});
    const request = { signal: new AbortController().signal, path: "/", isUnawaited, onSent: () => undefined };
    await assert.rejects(connections.send(request as never), /no such host/);
    assert.equal(connections.takeRefusals(-Infinity), isUnawaited ? 0 : 1);
  }
});

test("while an attempt to connect hangs, only awaited requests start another", async (t) => {
  const connect = t.mock.method(http.Agent.prototype, "createConnection", () =>
    Object.assign(new net.Socket(), { connecting: true }),
  );
  const start = (isUnawaited: boolean, signal: AbortSignal) => {
    const before = connect.mock.callCount();
    const request = { signal, path: "/", isUnawaited, onSent: () => undefined };
    void assert.rejects(new Connections("http://127.0.0.1", {}).send(request as never));
    return connect.mock.callCount() > before;
  };
  const first = new AbortController();
  assert.ok(start(true, first.signal));
  await sleep(300);
  const whileHanging = [start(true, t.signal), start(false, t.signal)];
  first.abort();
  assert.deepEqual([...whileHanging, start(true, t.signal)], [false, true, true]);
});
