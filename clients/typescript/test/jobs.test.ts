import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { describe, test } from "node:test";

import { TestEngine } from "leasehold";

import { evaluate, sqlite } from "./support/native.js";
import { aborted, BINARY, client, clientWith, warns } from "./support/service.js";

describe("jobs", { concurrency: 2 }, () => {
  test("a signal that the application handles stops a run, and any other ends the process", async (t) => {
    const url = sqlite(t);
    const code = `import { Client } from "leasehold";
      const locks = new Client();
      const run = (key, work, options) => locks.runOnce("a", { key, ...options }, work);
      const send = (signal) => process.kill(process.pid, signal);
      const handle = (signal) => new Promise((resolve) => process.once(signal, resolve) && setImmediate(send, signal));
      process.on("SIGINT", () => {});
      await run("1", () => send("SIGINT"));
      await run("1", () => send("SIGINT"));
      await run("1", () => handle("SIGQUIT"));
      await run("1", () => handle("SIGTERM"), { finishesOnStop: true });
      await run("2", () => {});
      const handler = () => {};
      process.on("SIGTERM", handler);
      await run("3", () => new Promise(() => process.off("SIGTERM", handler) && send("SIGTERM")));`;
    const program = evaluate(t, code, { LEASEHOLD_URL: url, LEASEHOLD_CHECKS: "off" });
    assert.equal(await program.ended, "SIGTERM", program.output);
    const ends = (await client(t, { url }).history("a")).map(({ end }) => end);
    assert.deepEqual(ends, ["stopped", "stopped", "stopped", "succeeded", "succeeded", null]);
  });

  test("a run has the type of what it has thrown, or its time limit", async (t) => {
    class PaymentError extends Error {}
    const url = sqlite(t);
    const locks = client(t, { url });
    await assert.rejects(locks.runOnce("a", { key: "1" }, () => Promise.reject(new PaymentError("secret"))));
    await assert.rejects(locks.runOnce("a", { key: "1", atMostMs: 2000 }, ({ signal }) => aborted(signal)));
    const table = execFileSync(BINARY, ["history", "a", "--engine", url], { encoding: "utf8" });
    assert.match(table, /time limit of 2s\n.*failed: PaymentError\n$/);
  });

  test("close and the end of a campaign stop only the work that can see them", async (t) => {
    using engine = new TestEngine();
    const [open, job, resign] = [() => client(t, { url: engine.url }), { key: "1" }, new AbortController()];
    const [aware, unaware, locks] = [open(), open(), open()];
    await aware.runOnce("a", job, ({ signal }) => Promise.race([aware.close(), aborted(signal)]));
    await locks.campaign("boss", { signal: resign.signal }, async ({ signal }) => {
      await locks.runOnce("a", job, () => resign.abort());
      assert.ok(signal.aborted);
    });
    await unaware.runOnce("a", job, () => void unaware.close());
    const wait = new AbortController();
    await locks.runOnce("a", { key: "2", signal: wait.signal }, () =>
      wait.abort(new DOMException("", "TimeoutError")),
    );
    assert.deepEqual(
      (await locks.history("a")).map(({ end }) => end),
      ["stopped", "stopped", "succeeded", "succeeded"],
    );
  });

  test("the job, then the client, then the environment says what a return after a stop means", async (t) => {
    const cases = [
      ["", undefined, undefined, "stopped", 2],
      ["1", undefined, undefined, "succeeded", 0],
      ["true", false, undefined, "stopped", 0],
      ["0", true, undefined, "succeeded", 0],
      ["false", undefined, undefined, "stopped", 0],
      ["1", true, false, "stopped", 0],
      ["", false, true, "succeeded", 0],
    ] as const;
    for (const [variable, ofClient, finishesOnStop, end, warnings] of cases) {
      const locks = clientWith(t, "LEASEHOLD_FINISHES_ON_STOP", variable, { finishesOnStop: ofClient });
      const run = (work: () => unknown, stop = new AbortController()) =>
        locks.runOnce("a", { key: "k", signal: stop.signal, finishesOnStop }, () => {
          stop.abort();
          work();
        });
      await assert.rejects(
        run(() => assert.fail("gave up")),
        /gave up/,
      );
      for (const _ of [1, 2]) await run(String);
      assert.equal((await locks.history("a"))[1]?.end, end);
      const pattern = /key `k`.*LEASEHOLD_FINISHES_ON_STOP=1.*throw instead/;
      assert.equal(locks.warnings.filter(({ message }) => pattern.test(message)).length, warnings);
    }
    assert.throws(() => clientWith(t, "LEASEHOLD_FINISHES_ON_STOP", "yes"), /set it to 1, true, 0 or false/);
  });

  test("the warning of a stopped run is printed before its caller can exit", async (t) => {
    const code = `const locks = new (await import("leasehold")).Client({ url: "memory:" });
      process.on("SIGTERM", () => {});
      await locks.runOnce("payout", { key: "7" }, () => process.kill(process.pid));
      process.exit();`;
    assert.equal(await evaluate(t, code).says(/key `(\d)`.*returned after a stop/), "7");
  });

  test("a job listens to signals only while it must detect a stop", async (t) => {
    const code = `import { Client } from "leasehold";
      const locks = new Client({ url: "memory:", releaseOnExit: false });
      const count = () => process.listenerCount("SIGTERM");
      const run = async (finishesOnStop) => (await locks.runOnce("a", { key: "" + finishesOnStop, finishesOnStop }, count)).result;
      process.on("SIGTERM", () => {});
      console.log("listeners: " + [await run(true), await run(false), count()]);`;
    assert.equal(await evaluate(t, code).says(/listeners: (.*)/), "1,2,1");
  });

  test("a skip warns inside the lock's holder, but not at a second call site", async (t) => {
    const [locks, job] = [client(t, { url: "memory:" }), { key: "1" }];
    await locks.runOnce("a", job, () => "from the webhook");
    await locks.runOnce("a", job, () => "from the poller");
    assert.doesNotMatch(locks.warnings.join(), /skipped/);
    const recurse = (): Promise<unknown> => locks.runOnce("b", job, recurse);
    await recurse();
    await warns(locks, /`b` was skipped, and the work around it/);
  });

  test("the history has the scheduled time", async (t) => {
    const locks = client(t, { url: "memory:" });
    const outcome = await locks.runOnce("a", { schedule: "0 2 * * *" }, ({ scheduled }) => Number(scheduled));
    assert.deepEqual(outcome, { ran: true, result: (await locks.history("a"))[0]?.scheduledMs });
  });
});
