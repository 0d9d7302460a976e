import assert from "node:assert/strict";
import { describe, test, type TestContext } from "node:test";

import { evaluate } from "./support/native.js";
import { Process } from "./support/process.js";
import { LONG, Service } from "./support/service.js";

for (const scheme of ["http", "leasehold"])
  describe(`the end of the process: ${scheme}`, { concurrency: 2 }, () => testExits(scheme));

function testExits(scheme: string) {
  const run = (t: TestContext, how: string, { url }: Service) =>
    Process.node(t, "exit", how.split(" "), { LEASEHOLD_URL: url.replace("http", scheme) });
  const start = async (t: TestContext, how: string) => {
    const service = await Service.start(t);
    return { service, program: run(t, how, service) };
  };

  const assertHeld = async (service: Service) => assert.equal((await service.lock("job")).holders.length, 1);

  for (const how of ["idle", "idle-with-worker"]) {
    test(`${how}: the lock is released when nothing runs any more`, async (t) => {
      const { service, program } = await start(t, how);
      assert.equal(await program.ended, 0, program.output);
      await service.assertFree("job");
    });
  }

  for (const [how, code] of Object.entries({
    exits: 3,
    "exits acquire": 3,
    "exits campaign": 3,
    throws: 1,
    revives: 5,
  })) {
    test(`${how}: the lock is left to expire, and the exit code is ${code}`, async (t) => {
      const { service, program } = await start(t, how);
      assert.equal(await program.ended, code, program.output);
      if (how !== "revives") assert.match(program.output, /aborted/);
      await assertHeld(service);
    });
  }

  const signals = [
    ["waits", "SIGINT", "SIGINT"],
    ["polite", "SIGTERM", "SIGTERM"],
    ["two-copies", "SIGHUP", "SIGHUP"],
    ["exits-at-signal", "SIGTERM", 4],
  ] as const;
  for (const [how, signal, end] of signals) {
    test(`${how}: ${signal} ends the process, and leaves the lock to expire`, async (t) => {
      const { service, program } = await start(t, how);
      await program.says(/holding/);
      assert.equal(await program.kill(signal), end, program.output);
      await assertHeld(service);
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
  });

  test("a signal interrupts synchronous work, and `beforeExit` is emitted once", async (t) => {
    const env = { LEASEHOLD_URL: (await Service.start(t)).url.replace("http", scheme) };
    const after = (code: string) =>
      evaluate(
        t,
        `const locks = new (await import("leasehold")).Client(); await locks.withLock("a", () => {}); ${code}`,
        env,
      );
    const open = after(`process.kill(process.pid); process.exit()`);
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
    const program = run(t, "exits-at-signal", service);
    await service.hasWaiters("job", 1);
    assert.equal(await program.kill("SIGTERM"), 4);
    assert.deepEqual((await service.lock("job")).waiters, []);
  });

  test("a service that does not answer cannot prevent the exit", async (t) => {
    const service = await Service.start(t);
    await service.client().acquire("job", LONG);
    const program = run(t, "exits-at-signal", service);
    await service.hasWaiters("job", 1);
    service.process.child.kill("SIGSTOP");
    assert.equal(await program.kill("SIGTERM").finally(() => service.process.child.kill("SIGCONT")), 4);
  });

  test("without releaseOnExit the lock stays", async (t) => {
    const { service, program } = await start(t, "keeps");
    assert.equal(await program.ended, 0, program.output);
    assert.equal((await service.lock("job")).holders.length, 1);
  });
}
