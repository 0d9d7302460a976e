// Code that its lock would not protect.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { PassThrough, Readable, Writable } from "node:stream";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import type { Lease } from "leasehold";

import { evaluate } from "./support/native.js";
import { aborted, client, clientWith, LONG, Service, warns } from "./support/service.js";

for (const scheme of ["http", "leasehold"]) {
  test(`${scheme}: close waits for a lock from acquire, and leaves it held if the time runs out`, async (t) => {
    const service = await Service.start(t);
    const url = service.url.replace("http", scheme);
    const [waiting, hurried] = [client(t, { url, closeTimeoutMs: 60_000 }), client(t, { url })];
    const [lock, late] = [await waiting.acquire("a", LONG), await hurried.acquire("b", LONG)];
    const closed = waiting.close();
    assert.equal((await aborted(lock.signal)).code, "closed");
    await hurried.close();
    for (const name of ["a", "b"]) assert.equal((await service.lock(name)).holders.length, 1);
    await Promise.all([lock.release(), late[Symbol.asyncDispose](), closed]);
    for (const name of ["a", "b"]) await service.assertFree(name);
    await warns(hurried, /`b`: `close` leaves it held.*raise `closeTimeoutMs`/);
    assert.doesNotMatch(waiting.warnings.join(), /closeTimeoutMs/);
  });

  test(`${scheme}: leaving \`await using\` rejects after a loss, and \`release\` only warns`, async (t) => {
    const service = await Service.start(t);
    const locks = client(t, { url: service.url.replace("http", scheme) });
    const remove = ({ name, token }: Lease) => service.post("unlock", { name, token, force: true });
    const block = async (work: (lease: Lease) => unknown) => {
      await using lock = await locks.acquire("a", LONG);
      await work(lock);
    };
    await block(String);
    await assert.rejects(block(remove), { code: "lost", progress: "partial" });
    const lock = await locks.acquire("b", LONG);
    await remove(lock).then(() => lock.release());
    await warns(locks, /lost the lock `b`/);
  });

  test(`${scheme}: an array of promises keeps the lock until all have settled`, async (t) => {
    const service = await Service.start(t);
    const locks = client(t, { url: service.url.replace("http", scheme) });
    const holders = () => sleep(50).then(async () => (await service.lock("a")).holders.length);
    const [failed, [nested], plain] = await locks.withLock(
      "a",
      () => [Promise.reject(new Error("own")), [holders()], 7] as const,
    );
    await assert.rejects(failed, /own/);
    assert.deepEqual([await nested, plain], [1, 7]);
    await service.assertFree("a");
    assert.doesNotMatch(locks.warnings.join(), /returned/);
  });
}

test("a rejection in an array fails the job and stays unhandled, and a lazy query is not started", async (t) => {
  const locks = client(t, { url: "memory:" });
  const outcome = await locks.runOnce("a", { key: "1" }, () => [Promise.reject(new Error("own"))]);
  await assert.rejects(Promise.all(outcome.ran ? outcome.result : []), /own/);
  assert.equal((await locks.history("a"))[0]?.end, "failed");
  class Query extends Promise<void> {
    override then(): never {
      assert.fail("started");
    }
  }
  assert.equal((await locks.withLock("b", () => [new Query(String)])).length, 1);
  const code = `new (await import("leasehold")).Client({ url: "memory:" }).withLock("a", () => [Promise.reject(new Error())])`;
  assert.equal(await evaluate(t, code).ended, 1);
});

test("the promises of other libraries in an array keep the lock too", async (t) => {
  const locks = client(t, { url: "memory:" });
  const count = () => sleep(50).then(async () => (await locks.inspect()).length);
  const wrap = (prototype: object, running: Promise<number>) =>
    Object.assign(Object.create(prototype) as Promise<number>, { then: running.then.bind(running) });
  // Bluebird and Q have a class of their own with this name, and got's requests only inherit from the native class.
  const { Promise: Other } = { Promise: class extends Object {} };
  for (const { prototype } of [Other, Promise]) {
    const result = await locks.withLock("a", () => [wrap(prototype, count())]);
    assert.deepEqual(await Promise.all(result), [1]);
  }
  assert.doesNotMatch(locks.warnings.join(), /returned/);
});

test("a collection in a name and an object in a key are refused", async (t) => {
  const [locks, unchecked] = [client(t, { url: "memory:" }), clientWith(t, "LEASEHOLD_CHECKS", "off")];
  const values: unknown[] = [new Set([1]), new Map(), new Map().keys(), [{}, {}]];
  for (const name of values.map((value) => `stock/${String(value)}`)) {
    await assert.rejects(locks.withLock(name, String), {
      code: "invalid",
      message: /pass an array of names/,
    });
    await assert.rejects(locks.acquire(["a", name]), { code: "invalid" });
    await unchecked.withLock(name, String);
  }
  await assert.rejects(
    locks.runOnce("a", { key: "order/[object Object]" }, String),
    /jobs would be skipped; use its ID/,
  );
  assert.ok((await locks.runOnce("a", { key: JSON.stringify({ object: [1, 2] }) }, String)).ran);
});

test("close inside the work that it waits for causes a warning", async (t) => {
  const locks = client(t, { url: "memory:" });
  await locks.withLock("a", () => Promise.race([locks.close(), warns(locks, /possible deadlock: `close`/)]));
});

test("close inside the work of another client is quiet", async (t) => {
  const [outer, inner] = [client(t, { url: "memory:" }), client(t, { url: "memory:" })];
  await new Promise((entered) => {
    void inner.withLock("a", async ({ signal }) => {
      entered(undefined);
      await aborted(signal).then(() => sleep(20));
    });
  });
  await outer.withLock("b", () => inner.close());
  assert.doesNotMatch(inner.warnings.join(), /deadlock/);
});

function* rows() {
  yield 1;
}
const OBSERVABLE = { subscribe: String, pipe: String };

for (const mode of ["", "warn", "strict", "off"]) {
  test(`LEASEHOLD_CHECKS=${mode}: facts and guesses`, async (t) => {
    const locks = clientWith(t, "LEASEHOLD_CHECKS", mode);
    const outcome = (call: Promise<unknown>) => call.then(() => "ran", String);
    const fact = await outcome(locks.runOnce("job", { key: "1" }, rows));
    assert.match(fact, mode === "off" ? /^ran$/ : /the work is a generator/);
    assert.equal((await locks.history("job")).length, mode === "off" ? 1 : 0);
    const guesses = [
      () => locks.withLock("a", () => rows()),
      () => locks.withLock("b", () => rows()),
      () => locks.runOnce("a", { key: "1" }, () => OBSERVABLE),
      () => locks.withLock("stock/[object Object]", String),
      () => locks.withLock(["a", "stock/[object Promise]"], String),
    ];
    for (const guess of guesses)
      assert.match(
        await outcome(guess()),
        mode === "strict" ? /consume it inside|pass an array of names/ : /^ran$/,
      );
    await locks.withLock("stock/undefined", String);
    const expected = { off: [], strict: ["missing"] }[mode] ?? [
      "generator",
      "Observable",
      "object",
      "missing",
    ];
    assert.deepEqual(locks.warnings.join().match(/(?<=(returned|contain) an? )\w+/g) ?? [], expected);
  });
}

test("an unknown mode warns once, and counts as `warn`", async (t) => {
  const clients = [1, 2].map(() => clientWith(t, "LEASEHOLD_CHECKS", "no"));
  for (const locks of clients) await locks.withLock("a", () => rows()).then(() => warns(locks, /generator/));
  assert.deepEqual(
    clients.map(({ warnings }) => warnings.join().includes("warn, off or strict")),
    [true, false],
  );
});

test("a check that fails warns once, and the lock works", async (t) => {
  const locks = clientWith(t, "LEASEHOLD_CHECKS", "strict");
  const { proxy, revoke } = Proxy.revocable({}, {});
  revoke();
  for (const name of ["a", "b"]) assert.equal((await locks.withLock(name, () => [proxy])).length, 1);
  assert.equal(locks.warnings.join().match(/switched off/g)?.length, 1);
});

test("ordinary names and results are quiet, and unfinished work causes a warning", async (t) => {
  const locks = clientWith(t, "LEASEHOLD_CHECKS", "strict");
  for (const name of ["cn=admin,dc=example", "tile/3,4", "52.5,13.4", "wiki/undefined-behavior", "[object]"])
    await locks.withLock(name, String);
  const finished = spawn("true");
  await once(finished, "close");
  const results = [
    [new Set([1]), null],
    [...rows()].values(),
    { subscribe: true, pipe: 1 },
    { ...OBSERVABLE, next: String },
    finished,
    Readable.from(Buffer.from("text")),
    new PassThrough().pipe(new PassThrough()),
    new Writable(),
  ];
  for (const result of results) await locks.withLock("plain", () => result);
  assert.doesNotMatch(locks.warnings.join(), /seems|returned/);

  const unfinished = {
    pipe: () => new PassThrough().pipe(new Writable()),
    child: () => spawn("true"),
    queries: () => [{ then: String }],
  };
  for (const [name, work] of Object.entries(unfinished)) await locks.withLock<unknown>(name, work);
  assert.deepEqual(locks.warnings.join().match(/\w+(?=`: the work has returned)/g), Object.keys(unfinished));
});
