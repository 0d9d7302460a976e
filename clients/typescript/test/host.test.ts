// What the host process can do to a lock: suspend, fake clocks, hang, collect garbage, end a worker, and bundle.

import assert from "node:assert/strict";
import { existsSync, symlinkSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { describe, test } from "node:test";

import { build } from "esbuild";

import { ADDON, evaluate, sqlite } from "./support/native.js";
import { Process, temporaryDirectory } from "./support/process.js";
import { Service } from "./support/service.js";

const PRELUDE = `import assert from "node:assert/strict";
import { once } from "node:events";
import os from "node:os";
import { Worker } from "node:worker_threads";
const [ahead, wall, uptime] = [{ wall: 0, uptime: 0 }, Date.now, os.uptime];
Date.now = () => wall() + ahead.wall;
os.uptime = () => uptime() + ahead.uptime / 1000;
const { Client, TestEngine } = await import("leasehold");
const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
const LONG = { ttlMs: 3_600_000 };
const collectUntil = async (isDone) => {
  for (let tries = 0; !isDone(); tries++) {
    assert.ok(tries < 300, "it did not happen: " + isDone);
    await new Promise((resolve) => setTimeout(resolve, 50)).then(() => gc());
  }
};
`;

/** Programs that must exit with 0, and the schemes of their URLs. */
const PROGRAMS: Record<string, [schemes: string[], code: string]> = {
  "a suspend ends a lease, and a step of the wall clock does not": [
    ["http"],
    `
    const [read, awaited] = [await new Client().acquire("a", LONG), new Client()];
    for (ahead.wall of [1e8, -1e8, 0]) read.signal.throwIfAborted();
    await assert.rejects(awaited.withLock("b", LONG, ({ signal }) => {
      const ended = once(signal, "abort");
      ahead.wall = ahead.uptime = LONG.ttlMs;
      assert.equal(read.signal.aborted, true);
      return ended;
    }), { code: "lost" });`,
  ],
  "a deadline passes although hrtime is faked": [
    ["http", "leasehold"],
    `
    process.hrtime.bigint = () => 0n;
    globalThis.performance = { now: () => 0 };
    const { signal } = await new Client().acquire("a", { atMostMs: 1500 });
    block(1500);
    assert.equal(signal.reason.code, "lost");`,
  ],
  "a worker renews although its clock has another origin": [
    ["http"],
    `
    ahead.wall = ahead.uptime = 1e8;
    await new Client({ renewInWorker: true }).withLock("a", { ttlMs: 3000 }, () => block(3300));`,
  ],
  "the addon renews while the event loop is blocked": [
    ["leasehold"],
    `
    await new Client().withLock("a", { ttlMs: 3000 }, () => block(3300));`,
  ],
  "a blocked event loop is not blamed on the service": [
    ["http"],
    `
    const call = new Client().withLock("a", { timeoutMs: 100 }, () => {});
    await new Promise(setImmediate);
    block(1700);
    await call.catch((error) => assert.match(error.message, /event loop was blocked/));`,
  ],
  "a long wait for a lock from acquire causes a warning": [
    ["leasehold"],
    `
    let warnings = "";
    const locks = new Client({ onWarning: (warning) => (warnings += warning) });
    await locks.acquire("a", { ttlMs: 3_600_000 });
    void locks.acquire("a");
    await collectUntil(() => (ahead.wall = ahead.uptime += 10_000) && /deadlock.*this process holds/.test(warnings));
    process.exit();`,
  ],
  "copies of one memory image exclude each other, also without the kernel's generator": [
    ["http"],
    `
    const [crypto, fs] = [(await import("node:crypto")).default, (await import("node:fs")).default];
    const [uuid, { bigint }, time] = [crypto.randomUUID(), process.hrtime, wall()];
    [crypto.randomUUID, process.hrtime.bigint, Date.now] = [() => uuid, () => 0n, () => time];
    for (const name of ["kernel", "clock"]) {
      await new Client().acquire(name, LONG);
      assert.equal(await new Client().tryAcquire(name, LONG), null);
      [fs.openSync, process.hrtime.bigint] = [assert.fail, bigint];
    }`,
  ],
  "garbage collection releases nothing": [
    ["leasehold"],
    `
    await new Client().acquire("a", LONG);
    for (const _ of [1, 2, 3]) await new Promise(setImmediate).then(() => gc());
    assert.equal(await new Client().tryAcquire("a"), null);`,
  ],
  "many clients cause a warning": [
    ["leasehold"],
    `
    const warnings = [];
    const kept = Array.from({ length: 12 }, () => new Client({ onWarning: (warning) => warnings.push(warning.message) }));
    for (const locks of kept) await locks.withLock("a", () => {});
    assert.equal(warnings.filter((text) => /10 clients .*globalThis/.test(text)).length, 1);`,
  ],
  "a second close waits for the files that the first has left open": [
    ["leasehold"],
    `
    const { readdirSync } = await import("node:fs");
    for (let n = 0; n < 10; n++) {
      const file = process.env.XDG_STATE_HOME + "/" + n;
      const locks = new Client({ url: "sqlite:" + file, closeTimeoutMs: 0, onWarning: () => {} });
      const lock = await locks.acquire("a", LONG);
      await locks.close();
      await lock.release();
      await locks.close();
      assert.deepEqual(readdirSync(file + "-peers"), ["turnstile"]);
    }`,
  ],
  "closed and dropped clients close their connections": [
    ["leasehold"],
    `
    const { readdirSync } = await import("node:fs");
    // SQLite, because an idle connection to the service closes by itself.
    const [file, kept] = [process.env.XDG_STATE_HOME + "/locks.db", []];
    const countOpen = () => readdirSync(file + "-peers").filter((name) => name.endsWith(".alive")).length;
    const reload = async () => {
      const locks = new Client({ url: "sqlite:" + file, onWarning: () => locks });
      kept.push(locks);
      await locks.withLock("a", () => {});
    };
    for (let n = 0; n < 12; n++) await reload();
    assert.equal(countOpen(), 12);
    await kept[0].close();
    assert.equal(countOpen(), 11);
    kept.length = 0;
    await collectUntil(() => countOpen() <= 1);`,
  ],
  "a reloaded package adds no listener, and is freed": [
    ["http", "leasehold"],
    `
    const { createRequire } = await import("node:module");
    const reload = async () => {
      const require = createRequire(process.cwd() + "/");
      for (const path in require.cache) if (path.includes("/dist/")) delete require.cache[path];
      const copy = require("leasehold");
      const locks = new copy.Client();
      await locks.withLock("a", () => {}).then(() => locks.close());
      return new WeakRef(copy.LeaseholdError);
    };
    const copies = [await reload(), await reload(), await reload()];
    assert.equal(process.listenerCount("beforeExit"), 1);
    await collectUntil(() => !copies[1].deref());`,
  ],
  "a collected session, as after a test file of Jest, frees its locks": [
    ["leasehold"],
    `
    const { Session } = (await import("node:module")).createRequire(process.cwd() + "/")("leasehold-native");
    let [session, isFree] = [new Session(() => {}), false];
    const send = (message) => JSON.parse(session.request(JSON.stringify(message)));
    const { client } = send({ op: "connect", url: process.env.LEASEHOLD_URL }).ok;
    const { ok, pending: call } = send({ op: "acquire", client, lock: { kind: "mutex", names: ["a"], ...LONG } });
    await collectUntil(() => ok ?? send({ op: "take", call }).ok);
    session = undefined;
    void new Client().withLock("a", () => (isFree = true));
    await collectUntil(() => isFree);`,
  ],
  "an idle renewal thread ends, and the next lock starts another": [
    ["http"],
    `
    const [locks, workers] = [new Client({ renewInWorker: true }), []];
    process.on("worker", (worker) => workers.push(worker));
    await locks.withLock("a", () => {});
    ahead.wall = ahead.uptime = 60_000;
    await collectUntil(() => workers[0].threadId < 0);
    await locks.withLock("a", () => assert.equal(workers.length, 2));`,
  ],
  "a default that differs from LEASEHOLD_ENGINE causes a warning": [
    ["http", "leasehold"],
    `
    const url = process.env.LEASEHOLD_URL;
    const warnings = async (engine, options) => {
      const all = [];
      process.env.LEASEHOLD_ENGINE = engine;
      await new Client({ ...options, onWarning: (warning) => all.push(warning) }).withLock("a", () => {});
      return all.join();
    };
    assert.match(await warnings("sqlite:"), /exclusion at risk: LEASEHOLD_ENGINE.*the option .url/);
    assert.doesNotMatch(await warnings("sqlite:", { url }), /LEASEHOLD_ENGINE/);
    assert.doesNotMatch(await warnings(url.replace("http", "leasehold")), /LEASEHOLD_ENGINE/);`,
  ],
  "a loss aborts the signal, and rejects no promise": [
    ["leasehold"],
    `
    const engine = new TestEngine();
    const lock = await new Client({ url: engine.url }).acquire("a", LONG);
    const alive = setInterval(() => {}, 1000);
    await Promise.all([once(lock.signal, "abort"), engine.makeLost("a")]);
    await lock.release();
    clearInterval(alive);`,
  ],
  "a worker's lock is released at its end, and expires if the worker is terminated": [
    ["leasehold"],
    `
    const start = (code) => new Worker(\`const locks = new (require("leasehold").Client)(); \${code}\`, { eval: true, execArgv: [] });
    const terminate = async (call) => {
      const worker = start(call + \`() => new Promise(() => require("node:worker_threads").parentPort.postMessage("held")))\`);
      await once(worker, "message");
      await worker.terminate();
    };
    const locks = new Client();
    await locks.withLock("b", LONG, async () => {
      await once(start('locks.acquire("ended", { ttlMs: 3600000 })'), "exit");
      await terminate('locks.withLock("running", { ttlMs: 3600000 }, ');
      await terminate('locks.campaign("leading", { ttlMs: 3600000 }, ');
      await terminate('locks.withLock("expires", { ttlMs: 3000 }, ');
    });
    await locks.acquire("expires");
    assert.deepEqual((await locks.inspect()).map(({ name }) => name), ["expires", "leading", "running"]);`,
  ],
  "the addon loads at the first use": [
    ["leasehold"],
    `
    const isLoaded = () => process.report.getReport().sharedObjects.some((path) => path.includes("leasehold-native"));
    const locks = new Client();
    assert.equal(isLoaded(), false);
    await locks.inspect();
    assert.equal(isLoaded(), true);`,
  ],
  "on musl, the error names the missing library": [
    ["leasehold"],
    `
    const fs = (await import("node:fs")).default;
    const read = fs.readFileSync;
    fs.readFileSync = (path, ...rest) => (path === "/proc/self/maps" ? "/lib/ld-musl-x86_64.so.1" : read(path, ...rest));
    await assert.rejects(new Client().acquire("a"), { code: "unsupported", message: /no library for linux-.*-musl, only/ });`,
  ],
};

describe("the host process", { concurrency: 3 }, () => {
  for (const [name, [schemes, code]] of Object.entries(PROGRAMS)) {
    for (const scheme of schemes) {
      test(`${scheme}: ${name}`, async (t) => {
        const { url } = await Service.start(t);
        const program = evaluate(t, PRELUDE + code, { LEASEHOLD_URL: url.replace("http", scheme) });
        assert.equal(await program.ended, 0, program.output);
      });
    }
  }

  for (const scheme of ["http", "leasehold"]) {
    test(`${scheme}: a maximum hold frees the lock of a hung event loop`, async (t) => {
      const service = await Service.start(t);
      const code = `await new Client({ renewInWorker: true }).acquire("a", { atMostMs: 1500 }); console.log("held"); block();`;
      await evaluate(t, PRELUDE + code, { LEASEHOLD_URL: service.url.replace("http", scheme) }).says(/held/);
      assert.ok(await service.client().acquire("a", { timeoutMs: 20_000 }));
    });
  }

  test("a bundle finds the addon, and does not run the application's worker.js", async (t) => {
    const directory = temporaryDirectory(t);
    const [outfile, trace] = [join(directory, "app.js"), join(directory, "trace")];
    const contents = `new (require("leasehold").Client)().acquire("a").then(() => console.log("held"))`;
    const { warnings } = await build({
      stdin: { contents, resolveDir: __dirname },
      bundle: true,
      platform: "node",
      outfile,
    });
    assert.deepEqual(warnings, []);
    writeFileSync(join(directory, "worker.js"), `require("fs").writeFileSync(${JSON.stringify(trace)}, "")`);
    symlinkSync(dirname(ADDON), join(directory, "node_modules"));
    for (const LEASEHOLD_URL of [sqlite(t), (await Service.start(t)).url]) {
      const program = new Process(t, process.execPath, [outfile], { LEASEHOLD_URL });
      assert.equal(await program.ended, 0, program.output);
      assert.match(
        program.output,
        LEASEHOLD_URL.startsWith("http") ? /mark `leasehold` as external/ : /^held$/m,
      );
    }
    assert.equal(existsSync(trace), false);
  });
});
