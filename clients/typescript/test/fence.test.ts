import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";

import { Redis } from "ioredis";
import { fence, type Lease, TestEngine } from "leasehold";
import { Pool } from "pg";

import { ADDON, evaluate, startServer } from "./support/native.js";
import { defer } from "./support/process.js";
import { BINARY, CHECKOUT, client, Service } from "./support/service.js";

/** Asks the Rust fence, whose statements and scripts the other languages run. */
function askRust(message: object): unknown {
  const addon = module.require(ADDON) as {
    Session: new (wake: () => void) => { request(text: string): string };
  };
  return (JSON.parse(new addon.Session(() => undefined).request(JSON.stringify(message))) as { ok: unknown })
    .ok;
}

const nothing = () => undefined;

test("fences", async (t) => {
  const [postgres, redisServer] = await Promise.all([startServer("postgres"), startServer("redis")]);
  defer(t, () => Promise.all([postgres.stop(), redisServer.stop()]));
  const [pool, redis] = [new Pool({ connectionString: postgres.url }), new Redis(redisServer.url)];
  pool.on("error", nothing);
  defer(t, () => Promise.all([pool.end(), redis.quit()]));
  const engine = new TestEngine();
  const [locks, http] = [client(t, { url: engine.url }), (await Service.start(t)).client()];
  await pool.query(fence.pgSchema());
  await pool.query(
    "CREATE TABLE stock (id int PRIMARY KEY, quantity int); INSERT INTO stock VALUES (42, 10)",
  );
  const ids = async () =>
    (await pool.query<{ id: number }>("SELECT id FROM stock ORDER BY id")).rows.map(({ id }) => id);

  const enter = {
    pg: (lease: Lease) => fence.pg(lease, pool, nothing),
    ioredis: (lease: Lease) => fence.ioredis(lease, redis, "k"),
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
  }

  await t.test("pg: the statements are those of the Rust fence", async (t) => {
    const common = { dialect: "postgres", table: "leasehold_fence" };
    assert.equal(fence.pgSchema(), askRust({ op: "fenceSchema", ...common }));
    await using reader = await locks.acquire("🔒", { mode: "read" });
    await using writer = await locks.acquire("\uff21'; --");
    const sequencers = [
      `shared:${reader.token}:${encodeURIComponent(reader.name)}`,
      `exclusive:${writer.token}:${encodeURIComponent(writer.name)}`,
    ];
    const rust = askRust({ op: "sqlFence", ...common, sequencers, placeholders: ["$1", "$2"] }) as {
      steps: Record<string, unknown>[];
      declare: string;
    };
    const connection = await pool.connect();
    const { mock } = t.mock.method(connection, "query");
    await fence.pg([reader, writer], connection, nothing).finally(() => connection.release(true));
    const steps = rust.steps.flatMap(({ update, select, name, token }) => [
      [update, [name, token]],
      [select, [name]],
    ]);
    assert.deepEqual(
      mock.calls.slice(1, -1).map((call) => call.arguments),
      [...steps, [rust.declare]],
    );
  });

  await t.test("pg: a loss before the commit rolls back, and one after it says so", async () => {
    const before = locks.withLock(["x", "y"], (leases) =>
      fence.pg(leases, pool, (tx) =>
        tx.query("INSERT INTO stock VALUES (1)").then(() => engine.makeLost("y")),
      ),
    );
    await assert.rejects(before, { code: "lost", message: /^(?!.*committed)/ });
    const after = locks.withLock("z", (lease) =>
      fence
        .pg(lease, pool, (tx) => tx.query("INSERT INTO stock VALUES (2)"))
        .then(() => engine.makeLost("z")),
    );
    await assert.rejects(after, { code: "lost", committed: true, message: /has committed/ });
    assert.deepEqual(await ids(), [2, 42]);
  });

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
    const blocks = readFileSync(join(CHECKOUT, "docs/typescript.md"), "utf8").matchAll(/```ts\n(.*?)```/gs);
    const code = [...blocks].map(([, code]) => code).join("") + "process.exit()";
    const program = evaluate(t, code, { DATABASE_URL: postgres.url, REDIS_URL: redisServer.url });
    assert.equal(await program.ended, 0, program.output);
    assert.deepEqual((await pool.query("SELECT quantity FROM stock WHERE id = 42")).rows, [{ quantity: 9 }]);
    assert.equal(await redis.get("sold:{42}"), "1");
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
