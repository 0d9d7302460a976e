import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";

import { transformSync } from "esbuild";
import Redis from "ioredis";
import { fence, type Lease, type LeaseholdError, TestEngine } from "leasehold";
import { Pool, type PoolClient, Query } from "pg";

import { endsTransaction, statementsOf } from "../dist/fence/sql.js";
import { anotherCopy } from "./support/copy.js";
import { ADDON, evaluate, startServer } from "./support/native.js";
import { blocks } from "./support/pages.js";
import { defer, eventually } from "./support/process.js";
import { BINARY, CHECKOUT, client, clientWith, Service } from "./support/service.js";

/** Asks the Rust fence, whose statements and scripts the other languages run. */
function askRust(message: object): unknown {
  const addon = module.require(ADDON) as {
    Session: new (wake: () => void) => { request(text: string): string };
  };
  return (JSON.parse(new addon.Session(() => undefined).request(JSON.stringify(message))) as { ok: unknown })
    .ok;
}

const nothing = () => undefined;

test("the statements that all languages share", () => {
  const table = readFileSync(join(CHECKOUT, "clients/binding/statements.json"), "utf8");
  const cases = (
    JSON.parse(table) as { dialect: string; sql: string; ends?: boolean; effect?: string }[]
  ).filter(({ dialect }) => dialect === "postgres");
  const effectOf = (sql: string) =>
    ["write", "doubt"].find((effect) => statementsOf(sql).some(({ verb }) => verb === effect)) ?? "read";
  assert.ok(cases.length > 0);
  assert.deepEqual(
    cases.filter(({ sql, ends, effect }) =>
      effect ? effectOf(sql) !== effect : endsTransaction(sql) !== ends,
    ),
    [],
  );
});

test("fences", async (t) => {
  const [postgres, redisServer] = await Promise.all([startServer("postgres"), startServer("redis")]);
  defer(t, () => Promise.all([postgres.stop(), redisServer.stop()]));
  const [pool, redis] = [new Pool({ connectionString: postgres.url }), new Redis(redisServer.url)];
  pool.on("error", nothing);
  defer(t, () => Promise.all([pool.end(), redis.quit()]));
  const engine = new TestEngine();
  const [locks, http] = [client(t, { url: engine.url }), (await Service.start(t)).client()];
  const unchecked = clientWith(t, "LEASEHOLD_CHECKS", "off", { url: engine.url });
  await pool.query(fence.pgSchema());
  await pool.query(
    "CREATE TABLE stock (id int PRIMARY KEY, quantity int); INSERT INTO stock VALUES (42, 10)",
  );
  const ids = async () =>
    (await pool.query<{ id: number }>("SELECT id FROM stock ORDER BY id")).rows.map(({ id }) => id);

  const enter = {
    pg: (lease: Lease | string) => fence.pg(lease, pool, nothing),
    ioredis: (lease: Lease | string) => fence.ioredis(lease, redis, "k"),
  };
  for (const [name, use] of Object.entries(enter)) {
    await t.test(`${name}: a later holder makes a token stale, but readers admit each other`, async () => {
      const writer = await http.acquire(name, { mode: "write" });
      await use(writer);
      await writer.release();
      const readers = [
        await http.acquire(name, { mode: "read" }),
        await http.acquire(name, { mode: "read" }),
      ];
      for (const reader of readers.toReversed()) await use(reader);
      await assert.rejects(use(writer), { code: "stale" });
      await Promise.all(readers.map((reader) => reader.release()));
      await http.withLock<unknown>(name, { mode: "write" }, use);
      for (const reader of readers) await assert.rejects(use(reader), { code: "stale" });
      await assert.rejects(http.withLock<unknown>("permits", { of: 2 }, use), /a permit cannot/);
      await assert.rejects(use(writer.token as never), /takes a lease/);
    });

    await t.test(`${name}: a worker enters with a sequencer, or with a reservation's token`, async () => {
      const lock = `${name}: 5 % 🔒`;
      const token = Number(await locks.reserve(lock, 600_000));
      const reserved = fence.sequencer(lock, token);
      assert.equal(reserved, askRust({ op: "sequencer", name: lock, token }));
      await use(reserved);
      await locks.endReservation(lock, token);
      const reader = await locks.withLock(lock, { mode: "read" }, (lease) => fence.sequencer(lease));
      assert.match(reader, /^shared:/);
      await use(reader);
      await assert.rejects(use(reserved), { code: "stale" });
      await locks.withLock<unknown>(lock, use);
      await assert.rejects(use(reader), { code: "stale" });
      for (const bad of ["", "34", "exclusive:0:a", "exclusive:1:", "exclusive:1:%ff"])
        await assert.rejects(use(bad), /a sequencer, which looks like/);
      await assert.rejects(use("exclusive:1/2:a/b"), /hierarchy/);
    });
  }

  await t.test("pg: the statements are those of the Rust fence", async (t) => {
    const common = { dialect: "postgres", table: "leasehold_fence" };
    assert.equal(fence.pgSchema(), askRust({ op: "fenceSchema", ...common }));
    await using reader = await locks.acquire("🔒", { mode: "read" });
    await using first = await locks.acquire("\uff21'; --");
    await using second = await locks.acquire("NULL, {a}");
    const leases = [reader, first, second];
    const sequencers = leases.map((lease) => fence.sequencer(lease));
    const rust = askRust({ op: "sqlFence", ...common, sequencers, placeholder: "${}" }) as Record<
      "steps" | "restore",
      { sql: string; values: unknown[] }[]
    >;
    assert.deepEqual([rust.steps.length, rust.restore.length], [1, 1]);
    const connection = await pool.connect();
    const { mock } = t.mock.method(connection, "query");
    await fence.pg(leases, connection, nothing).finally(() => connection.release(true));
    assert.deepEqual(
      mock.calls.slice(1, -1).map((call) => call.arguments),
      [...rust.steps, ...rust.restore].map(({ sql, values }) => [sql, values]),
    );
  });

  await t.test("pg: a loss before the commit rolls back, and one after it says so", async () => {
    const before = locks.withLock(["x", "y"], (leases) =>
      fence.pg(leases, pool, (tx) =>
        tx.query("INSERT INTO stock VALUES (1)").then(() => engine.makeLost("y")),
      ),
    );
    await assert.rejects(before, { code: "lost", progress: "rolled-back" });
    const after = locks.withLock("z", (lease) =>
      fence
        .pg(lease, pool, (tx) => tx.query("INSERT INTO stock VALUES (2)"))
        .then(() => engine.makeLost("z")),
    );
    await assert.rejects(after, { code: "lost", progress: "partial" });
    assert.deepEqual(await ids(), [2, 42]);
  });

  await t.test(
    "another copy of the package fences a lease, and its work counts for the locks around it",
    async (t) => {
      const other = anotherCopy();
      const measured = client(t, { url: engine.url, metrics: true });
      await using theirs = new other.Client({ url: (await Service.start(t)).url });
      const outer = measured.withLock("copy", async (ours) => {
        await other.fence.ioredis(ours, redis, "k");
        await theirs.withLock("inner", (lease) => other.fence.pg(lease, pool, nothing));
        await engine.makeLost("copy");
        ours.signal.throwIfAborted();
      });
      await assert.rejects(outer, { code: "lost", progress: "partial" });

      let finish!: (value: unknown) => void;
      let running!: Promise<unknown>;
      await using lease = await theirs.acquire("running");
      const cut = measured.withLock("cut", async ({ signal }) => {
        await new Promise((entered) => {
          running = fence.pg(lease, pool, () => new Promise((resolve) => entered((finish = resolve))));
        });
        await engine.makeLost("cut");
        signal.throwIfAborted();
      });
      await assert.rejects(cut, { code: "lost", progress: "partial" }).finally(() => finish(0));
      await running;

      await using stale = await measured.acquire("overtaken");
      await pool.query("INSERT INTO leasehold_fence VALUES ('overtaken', $1, 0)", [stale.token + 1]);
      await assert.rejects(other.fence.pg(stale, pool, nothing), { code: "stale" });
      assert.match(measured.metrics(), /^leasehold_fence_\w+\{.*\} 1$/m);
    },
  );

  await t.test("pg: misuse and a broken connection are errors", async () => {
    await using lock = await locks.acquire("misuse");
    await fence.pg(lock, pool, (tx) => assert.rejects(fence.pg(lock, tx, nothing), /outermost/));
    await assert.rejects(
      fence.pg(lock, pool, (tx) => tx.query("SELECT 1/0").catch(nothing)),
      /was rolled back/,
    );
    await assert.rejects(fence.pg(lock, pool, { table: "missing" }, nothing), /fence.pgSchema/);
    await assert.rejects(fence.pg(lock, pool, { table: "a; b" }, nothing), /cannot be a table/);
    await assert.rejects(
      fence.pg(lock, { query: pool.query.bind(pool) }, nothing),
      /takes a Pool or a Client/,
    );
    await assert.rejects(
      fence.pg(lock, pool, (tx) => tx.query("SELECT pg_terminate_backend(pg_backend_pid())")),
      /terminating/,
    );
    assert.equal(pool.idleCount, pool.totalCount);
  });

  await pool.query("CREATE TABLE log (id int)");
  const WRITE = "INSERT INTO log VALUES (1)";
  const takeWrites = async () => (await pool.query("DELETE FROM log")).rowCount;

  await t.test("pg: the handle refuses each form of query after a commit or a rollback", async () => {
    await using lock = await locks.acquire("late");
    for (const statement of ["SELECT 1", "SELECT 1/0"]) {
      let late!: Pick<Pool, "query">;
      await fence.pg(lock, pool, (tx) => (late = tx).query(statement)).catch(nothing);
      await assert.rejects(late.query(WRITE), /has ended; await every query/);
      await assert.rejects(new Promise((_, reject) => late.query(WRITE, reject)), /has ended/);
      assert.throws(() => late.query(new Query(WRITE)), /has ended/);
    }
    assert.equal(await takeWrites(), 0);
  });

  await t.test("pg: the work cannot end the transaction", async (t) => {
    await using lock = await unchecked.acquire("inside");
    const connection = await pool.connect();
    defer(t, () => connection.release());
    const endings = [
      "commit",
      "END",
      "ABORT",
      "ROLLBACK AND CHAIN",
      "PREPARE TRANSACTION 'a'",
      "/* /* ' */ */ COMMIT -- x",
      "SELECT '\\', 1 a$b$; COMMIT; SELECT '$b$'",
    ];
    const attempts = [
      ...endings.map((text) => (tx: PoolClient) => tx.query({ text })),
      () => connection.query("COMMIT"),
      (tx: PoolClient) => tx.release(),
    ];
    for (const attempt of attempts) {
      const fenced = fence.pg(lock, connection, async (tx) => {
        await tx
          .query(WRITE)
          .then<unknown>(() => attempt(tx as PoolClient))
          .catch(nothing);
        await tx.query(WRITE).catch(nothing);
      });
      await assert.rejects(fenced, /was rolled back; return to commit/);
    }
    const wrap = (cause: unknown) => Promise.reject(new Error("Failed query", { cause }));
    await assert.rejects(
      fence.pg(lock, pool, (tx) => tx.query("COMMIT").catch(wrap)),
      { code: "invalid" },
    );
    const bypass = connection.query.bind(connection);
    await assert.rejects(
      fence.pg(lock, connection, (tx) => bypass("ROLLBACK").then(() => tx.query(WRITE))),
      /other code has ended/,
    );
    const restart = () => bypass(`${WRITE}; ROLLBACK`).then(() => bypass("BEGIN"));
    await assert.rejects(fence.pg(lock, connection, restart), /other code has ended/);
    // All that an old pg-native offers.
    const bare = { connectionParameters: {}, query: bypass };
    await assert.rejects(
      fence.pg(lock, bare, () => bypass("ROLLBACK")),
      /other code has ended/,
    );
    await fence.pg(lock, bare, (tx) => tx.query("SELECT $1::text, E'a'\n'\\'; COMMIT'", ["; COMMIT"]));
    assert.equal(await takeWrites(), 0);

    const harmless = String.raw`SAVEPOINT a; ${WRITE}; ROLLBACK WORK TO a; ${WRITE}; -- ; COMMIT
      SELECT '; COMMIT', E'\'; END', $x$ $$; END $x$ AS ";end", CASE WHEN true THEN 1 END; DO $$ BEGIN NULL; END $$;
      CREATE FUNCTION one() RETURNS int BEGIN ATOMIC SELECT 1; END`;
    await fence.pg(lock, connection, (tx) => tx.query(harmless));
    assert.equal(await takeWrites(), 1);
  });

  await t.test(
    "pg: a loss frees the mark and the connection, while the work or its statement hangs",
    async (t) => {
      const single = new Pool({ connectionString: postgres.url, max: 1, connectionTimeoutMillis: 20_000 });
      defer(t, () => single.end());
      const unrelatedRequest = AsyncResource.bind(() =>
        locks.withLock("hung", (next) => fence.pg(next, single, nothing)),
      );
      for (const statement of ["SELECT 1", "SELECT pg_sleep(60)"]) {
        const first = locks.withLock("hung", (lease) =>
          fence.pg(lease, single, async (tx) => {
            await tx.query(WRITE);
            const running = tx.query(statement);
            running.catch(nothing);
            await engine.makeLost("hung").then(() => engine.restore("hung"));
            await unrelatedRequest();
            await running.then(() => tx.query(WRITE));
          }),
        );
        await assert.rejects(first, { code: "lost", progress: "rolled-back" });
      }
      await eventually(() => single.idleCount === 1);
      assert.equal(await takeWrites(), 0);
    },
  );

  await t.test("pg: strings are read as the session reads them", async (t) => {
    await using lock = await locks.acquire("escapes");
    const connection = await pool.connect();
    defer(t, () => connection.release(true));
    await connection.query("SET standard_conforming_strings = off");
    const send = (sql: string) => fence.pg(lock, connection, (tx) => tx.query(sql));
    assert.deepEqual((await send(String.raw`SELECT 'it\'s; commit' AS a`)).rows, [{ a: "it's; commit" }]);
    await assert.rejects(send(String.raw`SELECT '\''; COMMIT; SELECT ''`), /cannot commit/);
  });

  await t.test(
    "pg: after a loss, the driver's error is the cause, and the work's own error stays",
    async () => {
      const fail = (name: string, work: (tx: Pick<Pool, "query">) => Promise<unknown>) =>
        locks
          .withLock(name, (lease) =>
            fence.pg(lease, pool, (tx) => work(tx).finally(() => engine.makeLost(name))),
          )
          .then(
            () => assert.fail(),
            (error: unknown) => error as LeaseholdError & { cause?: { code: string } },
          );
      const errors = [
        await fail("cancelled", (tx) =>
          Promise.all([tx.query("SELECT pg_sleep(58)"), engine.makeLost("cancelled")]),
        ),
        await fail("terminated", (tx) => tx.query("SELECT pg_terminate_backend(pg_backend_pid())")),
        await fail("failed", (tx) => tx.query("SELECT 1/0")),
      ];
      assert.deepEqual(
        errors.map(({ code, cause }) => [code, cause?.code].join()),
        ["lost,57014", "lost,57P01", "lost,22012"],
      );
      assert.equal((await fail("own", () => Promise.reject(new Error("sold out")))).message, "sold out");
    },
  );

  await t.test("pg: a loss cancels a statement that the work has not awaited", async () => {
    const SLEEP = "SELECT pg_sleep(59)";
    const first = locks.withLock("unawaited", (lease) =>
      fence.pg(lease, pool, (tx) => tx.query(WRITE).then(() => void tx.query(SLEEP).catch(nothing))),
    );
    await eventually(
      async () => (await pool.query("SELECT FROM pg_stat_activity WHERE query = $1", [SLEEP])).rowCount === 1,
    );
    await Promise.all([assert.rejects(first, { code: "lost" }), engine.makeLost("unawaited")]);
    assert.equal(await takeWrites(), 0);
  });

  await t.test("pg: a loss closes a connection that an open cursor blocks", async () => {
    const cursor = { submit: () => void engine.makeLost("cursor"), handleError: nothing };
    const blocked = locks.withLock("cursor", (lease) => fence.pg(lease, pool, (tx) => void tx.query(cursor)));
    await assert.rejects(blocked, { code: "lost" });
    await engine.restore("cursor");
    await locks.withLock("cursor", enter.pg);
  });

  await t.test(
    "pg: the pool is not patched, and a wrapper of `query` leaves the connection usable",
    async (t) => {
      const single = new Pool({ connectionString: postgres.url, max: 1 });
      defer(t, () => single.end());
      await using lock = await locks.acquire("wrapped");
      await fence.pg(lock, single, async (tx) => {
        const { query } = tx;
        const { mock } = (tx.query = t.mock.fn(query));
        await tx.query("SELECT 1");
        tx.query = query;
        assert.deepEqual([mock.callCount(), Object.hasOwn(single, "connect")], [1, false]);
      });
      const connection = await single.connect();
      defer(t, () => connection.release());
      assert.equal(Object.hasOwn(connection, "query"), false);
      const { mock } = await fence.pg(lock, connection, () => t.mock.method(connection, "query"));
      await connection.query("SELECT 1");
      mock.restore();
      await connection.query("SELECT 1");
      assert.equal(mock.callCount(), 1);
    },
  );

  await t.test("the metrics have holds, losses and a fence's refusals", async (t) => {
    const measured = client(t, { url: engine.url, metrics: ["m/*"] });
    const first = await measured.acquire("m/1");
    await engine.makeLost("m/1").then(() => engine.restore("m/1"));
    await measured.withLock("m/1", enter.pg);
    await assert.rejects(enter.pg(first), { code: "stale" });
    const text = measured.metrics();
    assert.match(text, /^leasehold_fence_rejected_total\{group="m\/\*"\} 1$/m);
    assert.match(text, /^leasehold_lost_total\{.*group="m\/\*".*\} 1$/m);
    assert.match(text, /^leasehold_hold_duration_seconds_bucket\{.*le="\+Inf"\} [12]$/m);
    assert.equal(text.split("# TYPE leasehold_hold_duration_seconds histogram\n").length, 2);
    assert.throws(() => locks.metrics(), /`metrics: true`/);
  });

  await t.test("ioredis: each command checks the mark that the Rust fence raises", async () => {
    await using lock = await locks.acquire("é");
    const stock = await fence.ioredis(lock, redis, "stock:{é}");
    await stock.set("sold:{é}", new Uint8Array([49]), "EX", 600);
    assert.equal(await stock.command("INCRBY", "sold:{é}", 2), 3);
    assert.deepEqual(await stock.script("return {KEYS[1], ARGV[1]}", ["{é}"], ["x"]), ["{é}", "x"]);
    await assert.rejects(stock.get("sold:{other}"), /does not have the hash tag/);
    await assert.rejects(fence.ioredis(lock, redis.pipeline() as never, "k"), /takes a Redis/);
    await assert.rejects(
      fence.ioredis(lock, redis.duplicate({ keyPrefix: "p:", lazyConnect: true }), "k"),
      /keyPrefix/,
    );
    const rust = askRust({
      op: "redisFence",
      sequencer: `exclusive:${lock.token + 1}:%C3%A9`,
      key: "{é}",
    }) as { source: string; keys: string[]; arguments: string[] };
    await redis.eval(rust.source, rust.keys.length, ...rust.keys, ...rust.arguments);
    await assert.rejects(stock.set("sold:{é}", 0), { code: "stale" });
    await redis.del(rust.keys);
    await assert.rejects(stock.set("sold:{é}", 0), /mark is missing/);
    assert.equal(await redis.get("sold:{é}"), "3");
  });

  await t.test("the manual's examples run, also under the fence's triggers", async (t) => {
    const args = "schema fence --dialect postgres --table stock --lock stock/{id}".split(" ");
    await pool.query(execFileSync(BINARY, args, { encoding: "utf8" }));
    const code = `${blocks("docs/typescript.md").join("")}
      await handler({ id: 7 });
      const answers = [];
      const message = { id: "1", ack: () => answers.push("ack"), retry: () => answers.push("retry") };
      await consume(message, () => consume(message, () => answers.push("again")));
      await consume(message, () => answers.push("again"));
      process.stdout.write(answers.join(), () => process.exit());`;
    // This server's role is `leasehold`, so a schema of that name would come first in the pool's `search_path`.
    const program = evaluate(t, transformSync(code, { loader: "ts", target: "node20" }).code, {
      LEASEHOLD_ENGINE: `${postgres.url}?schema=locks`,
      DATABASE_URL: postgres.url,
      REDIS_URL: redisServer.url,
    });
    assert.equal(await program.ended, 0, program.output);
    assert.deepEqual((await pool.query("SELECT quantity FROM stock WHERE id = 42")).rows, [{ quantity: 9 }]);
    assert.equal(await redis.get("sold:{42}"), "1");
    assert.match(program.output, /^selling 7$.*retry,ack,ack/ms);
    assert.doesNotMatch(program.output, /never written/);
  });

  await t.test("pg: under the triggers, several locks each keep their own mark", async () => {
    await pool.query("TRUNCATE leasehold_fence");
    const leases = [await http.acquire("stock/2"), await http.acquire("stock/42")];
    await fence.pg(leases, pool, (tx) => tx.query("UPDATE stock SET quantity = 5"));
    const { rows } = await pool.query(
      "SELECT name, exclusive_token::float8 AS token FROM leasehold_fence ORDER BY name",
    );
    assert.deepEqual(
      rows,
      leases.map(({ name, token }) => ({ name, token })),
    );
  });
});
