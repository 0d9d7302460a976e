import assert from "node:assert/strict";
import { describe, test, type TestContext } from "node:test";

import { evaluate } from "./support/native.js";
import { Process } from "./support/process.js";
import { LONG, Service } from "./support/service.js";

for (const scheme of ["http", "leasehold"])
  describe(`the end of the process: ${scheme}`, { concurrency: 2 }, () => testExits(scheme));

function testExits(scheme: string) {
  const run = (t: TestContext, how: string, { url }: Service) =>
    Process.node(t, "exit", [how], { LEASEHOLD_URL: url.replace("http", scheme) });
  const start = async (t: TestContext, how: string) => {
    const service = await Service.start(t);
    return { service, program: run(t, how, service) };
  };

  for (const [how, code] of Object.entries({ idle: 0, "idle-with-worker": 0, exits: 3, throws: 1 })) {
    test(`${how}: the lock is released, and the exit code is ${code}`, async (t) => {
      const { service, program } = await start(t, how);
      assert.equal(await program.ended, code, program.output);
      await service.assertFree("job");
    });
  }

  const signals = [
    ["waits", "SIGINT"],
    ["polite", "SIGTERM"],
    ["two-copies", "SIGHUP"],
  ] as const;
  for (const [how, signal] of signals) {
    test(`${how}: ${signal} aborts the work, releases the lock and ends the process`, async (t) => {
      const { service, program } = await start(t, how);
      await program.says(/holding/);
      assert.equal(await program.kill(signal), signal, program.output);
      assert.match(program.output, /aborted/);
      await Promise.all([service.assertFree("job"), service.assertFree("other")]);
    });
  }

  test("a signal that the application handles releases nothing", async (t) => {
    const { service, program } = await start(t, "handles");
    await program.says(/holding/);
    program.child.kill("SIGTERM");
    await program.says(/handled/);
    assert.equal((await service.lock("job")).holders.length, 1);
    assert.doesNotMatch(program.output, /aborted/);
    // Its listener was for one signal only.
    assert.equal(await program.kill("SIGTERM"), "SIGTERM");
    await service.assertFree("job");
  });

  test("a signal during the last synchronous work ends the process, and after close at once", async (t) => {
    const env = { LEASEHOLD_URL: (await Service.start(t)).url.replace("http", scheme) };
    const after = (code: string) =>
      evaluate(
        t,
        `const locks = new (await import("leasehold")).Client(); await locks.withLock("a", () => {}); ${code}`,
        env,
      );
    const open = after(`setTimeout(() => process.kill(process.pid), 10)`);
    const closed = after(`await locks.close(); process.kill(process.pid); process.exit()`);
    const listening = after(`let calls = 0; process.on("beforeExit", () => (process.exitCode = calls++))`);
    assert.deepEqual(
      [await open.ended, await closed.ended, await listening.ended],
      ["SIGTERM", "SIGTERM", 0],
    );
  });

  test("a waiter leaves the queue", async (t) => {
    const service = await Service.start(t);
    await service.client().acquire("job", LONG);
    const program = run(t, "waits", service);
    await service.hasWaiters("job", 1);
    assert.equal(await program.kill("SIGTERM"), "SIGTERM");
    assert.deepEqual((await service.lock("job")).waiters, []);
  });

  test("a service that does not answer cannot prevent the exit", async (t) => {
    const { service, program } = await start(t, "waits");
    await program.says(/holding/);
    service.process.child.kill("SIGSTOP");
    assert.equal(await program.kill("SIGTERM"), "SIGTERM");
  });

  test("without releaseOnExit the lock stays", async (t) => {
    const { service, program } = await start(t, "keeps");
    assert.equal(await program.ended, 0, program.output);
    assert.equal((await service.lock("job")).holders.length, 1);
  });
}
