// Correct programs, in the shapes that the guides of node-postgres and PostgreSQL teach. Each runs with
// `endsWithBlock` on all of its locks, and by default. Both runs must have the same result, unless the test's
// name begins with "cost". A program belongs here only if it is correct when its locks end with their blocks:
// it either commits inside the block, or locks something other than its transaction's data.

import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { randomUUID } from "node:crypto";
import { appendFile, readFile } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { type Client, fence } from "leasehold";
import { Pool } from "pg";

import { sqlite, startServer } from "./support/native.js";
import { defer, temporaryDirectory } from "./support/process.js";
import { client } from "./support/service.js";

type Tx = Pick<Pool, "query">;

/** After this time, a program that waits for itself fails. */
const WAIT_MS = 15_000;
/** For the programs whose transactions outlast a TTL. */
const SHORT = { ttlMs: 2000, timeoutMs: 4 * WAIT_MS };
const DECLINED = new Error("declined");

const TABLES = `
  CREATE TABLE account (id int PRIMARY KEY, name text, balance int);
  CREATE TABLE event (id serial, name text);
  CREATE TABLE tag (name text PRIMARY KEY);
  CREATE FUNCTION deposits() RETURNS int LANGUAGE sql AS 'SELECT sum(balance)::int FROM account';`;
const ROWS = `
  DELETE FROM account; DELETE FROM event; DELETE FROM tag;
  INSERT INTO account VALUES (1, 'Ann', 100), (2, 'Bob', 100);`;

async function column(db: Tx, text: string, values: unknown[] = []): Promise<unknown[]> {
  return (await db.query<unknown[]>({ text, values, rowMode: "array" })).rows.map(([value]) => value);
}

const log = (db: Tx, name: unknown) => db.query("INSERT INTO event (name) VALUES ($1)", [name]);

/** Runs work as another request does, outside the caller's locks and transaction. */
const inAnotherRequest = AsyncResource.bind((work: () => Promise<unknown>) => work());

test("ordinary programs", async (t) => {
  const postgres = await startServer("postgres");
  defer(t, () => postgres.stop());
  const pool = new Pool({ connectionString: postgres.url }).on("error", () => undefined);
  defer(t, () => pool.end());
  await pool.query(fence.pgSchema() + TABLES);
  const events = () => column(pool, "SELECT name FROM event ORDER BY id");
  const balances = () => column(pool, "SELECT balance FROM account ORDER BY id");

  for (const endsWithBlock of [true, false]) {
    const options = { timeoutMs: WAIT_MS, ...(endsWithBlock && { endsWithBlock }) };
    const url = sqlite(t);
    const locks = client(t, { url });
    const it = (name: string, program: (t: TestContext) => Promise<void>) =>
      t.test(`${name} (${endsWithBlock ? "endsWithBlock" : "default"})`, async (t) => {
        await pool.query(ROWS);
        await program(t);
      });

    /** A request's transaction, under a lock on its idempotency key. */
    const transaction = <T>(work: (tx: Tx) => Promise<T>) =>
      locks.withLock(`request/${randomUUID()}`, options, (lease) => fence.pg(lease, pool, work));
    const declined = (work: (tx: Tx) => Promise<unknown>) =>
      assert.rejects(
        transaction((tx) => work(tx).then(() => Promise.reject(DECLINED))),
        DECLINED,
      );
    /** Calls a service that allows one call at a time, and logs the call. */
    const callCrm = (db: Tx, name: string, through: Client = locks) =>
      through.withLock("crm-api", options, () => log(db, name));
    const render = (db: Tx, id: number) =>
      locks.withLock(`image/${id}`, { ...options, ...SHORT }, () => log(db, "rendered"));

    await it("concurrent requests debit an account in a fence", async () => {
      const debit = () =>
        locks.withLock(`account/1/${endsWithBlock}`, options, (lease) =>
          fence.pg(lease, pool, async (tx) => {
            const [balance] = await column(tx, "SELECT balance FROM account WHERE id = 1");
            await tx.query("UPDATE account SET balance = $1 WHERE id = 1", [Number(balance) - 10]);
          }),
        );
      await Promise.all([debit(), debit(), debit()]);
      assert.deepEqual(await balances(), [70, 100]);
    });

    await it("a request fills a cache that another reads before the commit", async () => {
      let cached: unknown[] | undefined;
      const names = (db: Tx) =>
        locks.withLock("cache", options, async () => {
          cached ??= await column(db, "SELECT name FROM account ORDER BY id");
          return cached;
        });
      await transaction(async (tx) => {
        await log(tx, "dashboard");
        assert.deepEqual(await names(tx), ["Ann", "Bob"]);
        assert.deepEqual(await inAnotherRequest(() => names(pool)), ["Ann", "Bob"]);
      });
      assert.deepEqual(await events(), ["dashboard"]);
    });

    await it("a transaction logs parallel calls to a limited service", async () => {
      await transaction((tx) => Promise.all(["a", "b", "c"].map((name) => callCrm(tx, name))));
      assert.deepEqual((await events()).sort(), ["a", "b", "c"]);
    });

    await it("a token is refreshed through the pool, and outlives the rollback", async () => {
      const token = () =>
        locks.withLock("token", options, async () => {
          if ((await events()).length === 0) await log(pool, "token");
        });
      await declined(async (tx) => {
        await tx.query("UPDATE account SET balance = 0");
        await token();
        await inAnotherRequest(token);
      });
      assert.deepEqual([await events(), await balances()], [["token"], [100, 100]]);
    });

    await it("an import skips duplicates with savepoints", async () => {
      await transaction(async (tx) => {
        for (const name of ["red", "red", "blue", "red"]) {
          await tx.query("SAVEPOINT tag");
          await locks
            .withLock("translation-api", options, () => tx.query("INSERT INTO tag VALUES ($1)", [name]))
            .then(
              () => tx.query("RELEASE SAVEPOINT tag"),
              () => tx.query("ROLLBACK TO SAVEPOINT tag"),
            );
        }
      });
      assert.deepEqual(await column(pool, "SELECT name FROM tag ORDER BY name"), ["blue", "red"]);
    });

    for (const [what, query] of [
      ["a function", "SELECT deposits()"],
      ["built-in functions", "SELECT round(sum(balance))::int, to_char(now(), 'YYYY') FROM account"],
    ] as const) {
      await it(`a report that calls ${what} is mailed once although its callers roll back`, async () => {
        const mails: unknown[] = [];
        for (let call = 0; call < 3; call++) {
          await declined((tx) =>
            locks.runOnce("report", { ...options, key: what }, async () => {
              mails.push(...(await column(tx, query)));
            }),
          );
        }
        assert.deepEqual(mails, [200]);
      });
    }

    await it("a transaction that has written mails each customer once", async () => {
      const mails: unknown[] = [];
      await transaction(async (tx) => {
        await log(tx, "statements");
        for (const id of ["1", "2", "1"]) {
          await locks.runOnce("statement", { ...options, key: id }, async () => {
            mails.push(...(await column(tx, "SELECT upper(name) FROM account WHERE id = $1", [id])));
          });
        }
      });
      assert.deepEqual([mails, await events()], [["ANN", "BOB"], ["statements"]]);
    });

    await it("a redelivered message is handled again only after a failure", async () => {
      const consume = (work: (tx: Tx) => Promise<unknown>) =>
        locks.runOnce(`messages/${endsWithBlock}`, { ...options, key: "1" }, (lease) =>
          fence.pg(lease, pool, work),
        );
      await assert.rejects(consume((tx) => log(tx, "failed").then(() => Promise.reject(DECLINED))));
      await consume((tx) => log(tx, "handled"));
      await consume((tx) => log(tx, "duplicate"));
      assert.deepEqual(await events(), ["handled"]);
    });

    await it("an export fetches from a cursor and appends to a shared file", async (t) => {
      const file = join(temporaryDirectory(t), "names");
      await transaction(async (tx) => {
        await tx.query("DECLARE names CURSOR FOR SELECT name FROM account ORDER BY id");
        for (let more = true; more;) {
          more = await locks.withLock("export-file", options, async () => {
            const page = await column(tx, "FETCH 1 FROM names");
            await appendFile(file, page.join());
            return page.length > 0;
          });
        }
      });
      assert.equal(await readFile(file, "utf8"), "AnnBob");
    });

    await it("a transaction is retried after a rollback, and then notifies under the lock", async () => {
      await declined((tx) => callCrm(tx, "first attempt"));
      await transaction((tx) => callCrm(tx, "second attempt"));
      await callCrm(pool, "notified");
      assert.deepEqual(await events(), ["second attempt", "notified"]);
    });

    await it("two modules with their own clients share a rate limit", async (t) => {
      await transaction(async (tx) => {
        await callCrm(tx, "billing");
        await callCrm(tx, "support", client(t, { url }));
      });
      assert.deepEqual(await events(), ["billing", "support"]);
    });

    await it("a long import commits while a request wants its first image", async () => {
      let rows = 0;
      let request = Promise.resolve(true);
      await transaction(async (tx) => {
        await render(tx, rows++);
        request = inAnotherRequest(() => render(pool, 0)).then(() => true);
        // The feed delivers ten rows a second, until the request is served or two TTLs are over.
        const end = performance.now() + 2.2 * SHORT.ttlMs;
        while (!(await Promise.race([request, sleep(100, false)])) && performance.now() < end) {
          await render(tx, rows++);
        }
      }).finally(() => request);
      assert.equal((await events()).length, rows + 1);
    });

    await it("cost: a transaction waits for a request that needs its lock", async () => {
      let request: Promise<unknown> = Promise.resolve();
      const outcome = transaction(async (tx) => {
        await render(tx, 0);
        await (request = inAnotherRequest(() => render(pool, 0)));
      }).finally(() => request);
      await (endsWithBlock ? outcome : assert.rejects(outcome, { code: "lost" }));
      assert.equal((await events()).length, endsWithBlock ? 2 : 1);
    });
  }
});
