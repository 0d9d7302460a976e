// A lock under which a fenced transaction has written lasts until that transaction ends.

import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { type Client, fence, type LeaseholdError, TestEngine } from "leasehold";
import { Pool } from "pg";

import { startServer } from "./support/native.js";
import { defer, eventually, temporaryDirectory } from "./support/process.js";
import { listen, problem } from "./support/proxy.js";
import { runScenario, scenarios } from "./support/scenarios.js";
import { aborted, client, LONG, Service, warns } from "./support/service.js";

type Tx = Pick<Pool, "query">;

const WRITE = "INSERT INTO log VALUES (1)";
const SHORT = { ttlMs: 3000 };
const SOLD_OUT = new Error("sold out");
const fail = () => Promise.reject(SOLD_OUT);

test("kept locks", async (t) => {
  const postgres = await startServer("postgres");
  defer(t, () => postgres.stop());
  const pool = new Pool({ connectionString: postgres.url }).on("error", () => undefined);
  defer(t, () => pool.end());
  await pool.query(`${fence.pgSchema()} CREATE TABLE log (id int); CREATE TABLE stock AS SELECT 0 AS sold;
    CREATE FUNCTION reads() RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM log';
    CREATE FUNCTION writes() RETURNS int LANGUAGE sql AS '${WRITE} RETURNING id'`);
  const takeWrites = async () => (await pool.query("DELETE FROM log")).rowCount;
  const service = await Service.start(t);
  const addonUrl = service.url.replace("http", "leasehold");
  const advisoryUrl = postgres.url.replace(/^\w+/, "postgres+advisory");
  const observer = service.client({ url: addonUrl });
  const outside = AsyncResource.bind((call: () => Promise<unknown>) => call());
  const isHeld = async (name: string) => (await service.lock(name)).holders.length > 0;
  let requests = 0;
  const transaction = <T>(work: (tx: Tx) => T) =>
    observer.withLock(`request/${requests++}`, LONG, (lease) => fence.pg(lease, pool, work));

  for (const path of ["addon", "http"] as const) {
    for (const row of scenarios(path)) {
      // Both paths share the timer for giving way, so only one waits for it.
      const isSlow = path === "http" && JSON.stringify(row).includes('"repeat"');
      if (!row.needs.includes("transaction") || isSlow) continue;
      await t.test(`${path}: ${row.name}`, (t) => runScenario(t, path, row, pool).finally(takeWrites));
    }
  }

  for (const url of [service.url, addonUrl]) {
    const it = (name: string, run: (locks: Client, t: TestContext) => Promise<void>) =>
      t.test(`${new URL(url).protocol} ${name}`, (t) => run(client(t, { url }), t));

    await it("no sale is lost, also if one transaction sells concurrently", async (locks) => {
      await pool.query("UPDATE stock SET sold = 0");
      const sell = (tx: Tx) =>
        locks.withLock("stock", LONG, async () => {
          const { rows } = await tx.query<{ sold: number }>("SELECT sold FROM stock");
          await tx.query("UPDATE stock SET sold = $1", [Number(rows[0]?.sold) + 1]);
        });
      const order = () => transaction((tx) => Promise.all([tx, tx, tx].map(sell)).then(() => sleep(200)));
      await Promise.all(Array.from({ length: 6 }, order));
      assert.deepEqual((await pool.query("SELECT sold FROM stock")).rows, [{ sold: 18 }]);
      await service.assertFree("stock");
    });

    await it("each kind of block keeps its lock until the commit or the rollback", async (locks) => {
      for (const end of [() => undefined, fail]) {
        const early = await locks.acquire("early", LONG);
        const names = ["early", "function", "thrown", "handle"];
        await transaction(async (tx) => {
          await locks.withLock("function", { ...LONG, mode: "write" }, () => tx.query(WRITE));
          await assert.rejects(locks.withLock("thrown", LONG, () => tx.query(WRITE).then(fail)));
          {
            await using lock = await locks.acquire("handle", LONG);
            await tx.query(WRITE).then(() => lock.release());
          }
          await early.release();
          assert.deepEqual(await Promise.all(names.map(isHeld)), [true, true, true, true]);
          await end();
        }).catch((error: unknown) => assert.equal(error, SOLD_OUT));
        for (const name of names) await service.assertFree(name);
        assert.equal(await takeWrites(), end === fail ? 0 : 3);
      }
    });

    await it("readers, permits, blocks that only read and `endsWithBlock` keep nothing", async (locks) => {
      await transaction(async (tx) => {
        for (const options of [{ mode: "read" } as const, { of: 1 }, { endsWithBlock: true }]) {
          await locks.withLock("a", options, () => tx.query(WRITE));
          await service.assertFree("a");
        }
        await locks.withLock("a", () => tx.query("SELECT count(*) FROM log"));
        await locks.withLock("a", (lease) => fence.pg(lease, pool, (own) => own.query(WRITE)));
        await service.assertFree("a");
      });
      assert.equal(await takeWrites(), 4);
    });

    await it("a release inside the lock's own fence waits for the commit", async (locks) => {
      const lock = await locks.acquire("own", LONG);
      await fence.pg(lock, pool, async (tx) => {
        await tx.query(WRITE).then(() => lock.release());
        assert.ok(await isHeld("own"));
      });
      await service.assertFree("own");
      assert.equal(await takeWrites(), 1);
    });

    await it("taking a lock again excludes the transaction's other blocks, and respects a minimum hold", async (locks) => {
      await transaction(async (tx) => {
        const token = await locks.withLock("a", LONG, (lease) => tx.query(WRITE).then(() => lease.token));
        const again = await locks.acquire("a", { mode: "read" });
        assert.deepEqual([again.token, await locks.tryAcquire("a")], [token, null]);
        await assert.rejects(locks.acquire("a", { timeoutMs: 20 }), { code: "busy" });
        await assert.rejects(locks.acquire("a", { signal: AbortSignal.timeout(20) }), {
          name: "TimeoutError",
        });
        await again.release();
        assert.equal(await outside(() => locks.tryAcquire("a")), null);
        const sms = `sms/${requests}`;
        await locks.withLock(sms, { atLeastMs: 600_000 }, () => tx.query(WRITE));
        assert.equal(await locks.tryAcquire(sms), null);
      });
      await service.assertFree("a");
      await takeWrites();
    });

    await it("a long transaction commits, unless another caller waits", async (locks) => {
      const quiet = transaction(async (tx) => {
        await locks.withLock("quiet", SHORT, () => tx.query(WRITE));
        await sleep(2.2 * SHORT.ttlMs);
      });
      const awaitsRival = transaction(async (tx) => {
        await locks.withLock("wanted", SHORT, () => tx.query(WRITE));
        await outside(() => observer.withLock("wanted", () => undefined));
      });
      const message = /another caller waits for it; take the lock outside.*`endsWithBlock`/;
      await Promise.all([
        quiet,
        assert.rejects(awaitsRival, { code: "lost", progress: "rolled-back", message }),
      ]);
      assert.equal(await takeWrites(), 1);
    });

    await it("opposite orders do not deadlock", async (locks) => {
      let holders = 0;
      const both = (first: string, second: string) =>
        transaction(async (tx) => {
          await locks.withLock(first, SHORT, () => tx.query(WRITE));
          holders += 1;
          await eventually(() => holders === 2);
          await locks.withLock(second, SHORT, () => tx.query(WRITE));
        }).then(
          () => 2,
          (error: unknown) => ((error as LeaseholdError).progress === "rolled-back" ? 0 : NaN),
        );
      const [one, other] = await Promise.all([both("x", "y"), both("y", "x")]);
      assert.equal(await takeWrites(), one + other);
    });

    await it("the loss of a kept lock rolls back", async (locks) => {
      const sale = transaction(async (tx) => {
        const { name, token, signal } = await locks.withLock("gone", SHORT, (lease) =>
          tx.query(WRITE).then(() => lease),
        );
        await service.post("unlock", { name, token, force: true });
        await aborted(signal);
      });
      await assert.rejects(sale, { code: "lost", progress: "rolled-back" });
      assert.equal(await takeWrites(), 0);
    });

    await it("a new client takes a kept lock again", async (locks, t) => {
      await transaction(async (tx) => {
        await locks.withLock("again", LONG, () => tx.query(WRITE));
        await client(t, { url }).withLock("again", { timeoutMs: 0 }, () => tx.query(WRITE));
      });
      await service.assertFree("again");
      assert.equal(await takeWrites(), 2);
    });

    await it("close does not wait for the transaction around it", async (_, t) => {
      const locks = client(t, { url, closeTimeoutMs: 3000 });
      await transaction(async (tx) => {
        await locks.withLock("inside", LONG, () => tx.query(WRITE));
        await locks.close();
        assert.ok(await isHeld("inside"));
      });
      await service.assertFree("inside");
      assert.equal(await takeWrites(), 1);
      assert.doesNotMatch(locks.warnings.join(), /leaves it held/);
    });

    await it("close leaves a kept lock to its transaction", async (_, t) => {
      const locks = client(t, { url });
      await transaction(async (tx) => {
        await locks.withLock("closing", LONG, () => tx.query(WRITE));
        await outside(() => locks.close());
        await warns(locks, /`close` leaves it held/);
        assert.ok(await isHeld("closing"));
      });
      await service.assertFree("closing");
      assert.equal(await takeWrites(), 1);
    });
  }

  for (const url of ["memory:", "sqlite:locks.db"]) {
    await t.test(`a kept lock does not stand in for its namesake on another ${url}`, async (t) => {
      const home = process.cwd();
      const connect = async () => {
        process.chdir(temporaryDirectory(t));
        const locks = client(t, { url });
        await locks.inspect().finally(() => process.chdir(home));
        return locks;
      };
      const [first, second] = [await connect(), await connect()];
      const rival = await second.acquire("a", LONG);
      await transaction(async (tx) => {
        await first.withLock("a", LONG, () => tx.query(WRITE));
        assert.equal(await second.tryAcquire("a"), null);
        await rival.release();
        for (const locks of [second, first, second])
          await locks.withLock("a", { ...LONG, timeoutMs: 0 }, () => tx.query(WRITE));
      });
      assert.deepEqual([await first.inspect(), await second.inspect(), await takeWrites()], [[], [], 4]);
    });
  }

  await t.test(
    "a second client takes a kept lock again on a test engine, and on advisory locks",
    async (t) => {
      using engine = new TestEngine();
      await transaction(async (tx) => {
        for (const url of [engine.url, engine.url, advisoryUrl, advisoryUrl])
          await client(t, { url }).withLock("twice", { timeoutMs: 0 }, () => tx.query(WRITE));
      });
      assert.equal(await takeWrites(), 4);
    },
  );

  const endsOf = async (name: string) => (await observer.history(name)).map(({ end }) => end).join();

  await t.test("a job depends on each write of the transaction while it runs", async () => {
    const run = (name: string, work: () => unknown) => observer.runOnce(name, { key: "1" }, work);
    const rolledBack = transaction(async (tx) => {
      const batcher = AsyncResource.bind(() => tx.query(WRITE));
      await run("batched", batcher);
      await run("unknown", () => outside(() => tx.query(WRITE)));
      await run("unknown function", () => outside(() => tx.query("SELECT writes()")));
      await Promise.all(["one", "two"].map((name) => run(name, () => tx.query("SELECT reads()"))));
      await run("then", () => tx.query("SELECT reads()").then(() => tx.query("SELECT writes()")));
      await run("nested", () => run("inner", () => tx.query("SELECT writes()")));
      await fail();
    });
    await assert.rejects(rolledBack, SOLD_OUT);
    for (const name of ["one", "two"]) assert.equal(await endsOf(name), "succeeded", name);
    for (const name of ["batched", "unknown", "unknown function", "then", "nested", "inner"])
      assert.equal(await endsOf(name), "failed", name);
  });

  // pg deprecates a query that is sent while another is still queued.
  await t.test("nested jobs share the question before a doubtful statement", async () => {
    const db = await pool.connect();
    const query = t.mock.method(db, "query");
    const run = (name: string, work: () => unknown) => observer.runOnce(name, { key: "1" }, work);
    const sent = () => query.mock.callCount();
    await observer
      .withLock("nesting", LONG, (lease) =>
        fence.pg(lease, db, (tx) =>
          run("outer job", () =>
            run("inner job", async () => {
              const before = sent();
              await tx.query("SELECT reads()");
              assert.equal(sent() - before, 2);
            }),
          ),
        ),
      )
      .finally(() => db.release(true));
  });

  await t.test("a rollback to a savepoint after a job's last write does not fail it", async () => {
    await transaction(async (tx) => {
      await observer.runOnce("before", { key: "1" }, () =>
        tx.query(WRITE).then(() => tx.query("SAVEPOINT a")),
      );
      await tx.query("ROLLBACK TO a");
    });
    assert.deepEqual([await endsOf("before"), await takeWrites()], ["succeeded", 1]);
  });

  await t.test("an array of names and a pool use the locks that are kept", async () => {
    await transaction(async (tx) => {
      const write = () => tx.query(WRITE);
      await observer.withLock(["a", "b"], LONG, write);
      await observer.withLock(["c", "b"], LONG, ({ leases }) => {
        assert.equal(leases.map(({ name }) => name).join(), "c,b");
        return write();
      });
      await observer.withLock(["a", "d"], LONG, () => undefined);
      assert.deepEqual(await Promise.all(["a", "b", "c", "d"].map(isHeld)), [true, true, true, false]);
      for (const _ of [1, 2])
        assert.equal(
          await observer.withLock("gpu", { members: ["0"] }, ({ member }) => write().then(() => member)),
          "0",
        );
    });
    for (const name of ["a", "b", "c", "gpu/0"]) await service.assertFree(name);
    assert.equal(await takeWrites(), 4);
  });

  await t.test("a job succeeds only with the commit of its writes", async () => {
    const run = (tx: Tx, key: string) => observer.runOnce("job", { key }, () => tx.query(WRITE));
    await assert.rejects(
      transaction((tx) => run(tx, "1").then(fail)),
      SOLD_OUT,
    );
    await transaction(async (tx) => {
      await tx.query('SAVEPOINT "a"');
      await run(tx, "1");
      await tx.query("ROLLBACK TO SAVEPOINT a");
      await assert.rejects(run(tx, "1"), /cannot start/);
    });
    await transaction(async (tx) => {
      assert.ok((await run(tx, "1")).ran);
      await tx.query("SAVEPOINT a; ROLLBACK TO a");
      assert.deepEqual(await run(tx, "1"), { ran: false, reason: "done" });
      assert.doesNotMatch(observer.warnings.join(), /skipped/);
      await assert.rejects(run(tx, "2"), {
        code: "invalid",
        message: /a transaction for each run.*`endsWithBlock`/,
      });
    });
    const ends = (await observer.history("job")).map(({ end }) => end);
    assert.deepEqual([ends, await takeWrites()], [["failed", "failed", "succeeded"], 1]);
  });

  await t.test("work under a reservation is kept, and gives way only to other such work", async (t) => {
    const locks = client(t, { url: addonUrl });
    const key = { ownerId: "job 7", members: ["a"] };
    const state = async () => (await locks.reservations("gpu", key))[0]?.state;
    const write = (tx: Tx) =>
      locks.workUnder("gpu", key, SHORT, (lease) => tx.query(WRITE).then(() => lease));
    await locks.reserve("gpu", 600_000, key);
    await transaction(async (tx) => {
      assert.deepEqual(
        [(await write(tx)).member, (await write(tx)).member, await state()],
        ["a", "a", "in-use"],
      );
    });
    assert.deepEqual([await state(), await takeWrites()], ["idle", 2]);
    const blocked = transaction((tx) =>
      write(tx).then(() => outside(() => locks.workUnder("gpu", key, state))),
    );
    await assert.rejects(blocked, { code: "lost", message: /another caller waits/ });
    assert.deepEqual([await takeWrites(), await locks.endReservation("gpu", key)], [0, true]);
  });

  await t.test("an engine that does not list waiters keeps a lock for one TTL", async (t) => {
    const locks = client(t, { url: advisoryUrl });
    const sale = transaction(async (tx) => {
      await aborted(await locks.withLock("a", SHORT, ({ signal }) => tx.query(WRITE).then(() => signal)));
    });
    await assert.rejects(sale, { code: "lost", message: /waiters cannot be listed/ });
    assert.equal(await takeWrites(), 0);
  });

  await t.test("a listing that is unavailable does not end a kept lock", async (t) => {
    let failed = 0;
    const url = await listen(t, ({ request, forward }) => {
      if (!request.url?.includes("name=unlisted")) return forward(service);
      failed += 1;
      return problem(503, "unavailable");
    });
    const locks = client(t, { url });
    await transaction(async (tx) => {
      await locks.withLock("unlisted", SHORT, () => tx.query(WRITE));
      await eventually(() => failed > 0);
      await sleep(SHORT.ttlMs);
    });
    assert.equal(await takeWrites(), 1);
  });

  await t.test("a fence waits for an array of promises, and rolls back if one fails", async () => {
    await Promise.all(await transaction((tx) => [1, 2].map((ms) => sleep(ms).then(() => tx.query(WRITE)))));
    await assert.rejects(
      transaction((tx) => [tx.query(WRITE), fail()]),
      SOLD_OUT,
    );
    assert.equal(await takeWrites(), 2);
  });
});
