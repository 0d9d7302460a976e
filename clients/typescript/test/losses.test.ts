import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";

import Redis from "ioredis";
import { fence, type Lease, type LeaseholdError, TestEngine } from "leasehold";
import { Pool } from "pg";

import { startServer } from "./support/native.js";
import { defer } from "./support/process.js";
import { CHECKOUT, clientWith } from "./support/service.js";

type Step = string | ((lease: Lease) => unknown) | [string, ...Step[]];

const TABLE = JSON.parse(readFileSync(join(CHECKOUT, "clients/binding/losses.json"), "utf8")) as Record<
  "schema" | "writes" | "reads",
  string[]
> & {
  cases: { name: string; run: Step; committed?: boolean; progress: string }[];
};

test("what the error of a lost lock says", async (t) => {
  const [postgres, redisServer] = await Promise.all([startServer("postgres"), startServer("redis")]);
  defer(t, () => Promise.all([postgres.stop(), redisServer.stop()]));
  const [pool, redis] = [new Pool({ connectionString: postgres.url }), new Redis(redisServer.url)];
  pool.on("error", () => undefined);
  defer(t, () => Promise.all([pool.end(), redis.quit()]));
  const engine = new TestEngine();
  const locks = clientWith(t, "LEASEHOLD_CHECKS", "off", { url: engine.url });
  await pool.query(fence.pgSchema() + TABLE.schema.join(";"));

  async function play(steps: Step[], lease: Lease, db: Pick<Pool, "query">): Promise<void> {
    for (const step of steps) {
      const [word, ...inner] = Array.isArray(step) ? step : [step];
      const actions: Record<string, () => unknown> = {
        lock: () => locks.withLock("a", (held) => play(inner, held, db)),
        other: () => locks.withLock("other", (held) => play(inner, held, db)),
        bare: async () => {
          const held = await locks.acquire("a");
          await play(inner, held, db).finally(() => held.release());
          held.signal.throwIfAborted();
        },
        fence: () => fence.pg(lease, pool, (tx) => play(inner, lease, tx)),
        catch: () => assert.rejects(play(inner, lease, db)),
        lose: () => engine.makeLost("a").then(() => engine.restore("a")),
        overtake: () => pool.query("UPDATE leasehold_fence SET exclusive_token = exclusive_token + 1"),
        check: () => lease.signal.throwIfAborted(),
        fail: () => Promise.reject(new Error("sold out")),
        write: () => db.query("INSERT INTO seats VALUES (1)"),
      };
      await (typeof word === "string" ? (actions[word] ?? (() => db.query(word)))() : word(lease));
    }
  }

  async function lossOf(step: Step): Promise<LeaseholdError> {
    await pool.query("DELETE FROM leasehold_fence");
    const loss = (await play([step], {} as Lease, pool).catch((error: unknown) => error)) as LeaseholdError;
    assert.equal(loss.code, "lost", loss);
    return loss;
  }

  for (const { name, run, committed, progress } of TABLE.cases) {
    if (JSON.stringify(run).includes('"plain"')) continue;
    await t.test(name, async () => {
      const loss = await lossOf(run);
      if (committed !== undefined) assert.equal(!!loss.committed, committed);
      assert.equal(loss.progress, progress);
    });
  }

  await t.test("which statements write", async () => {
    for (const sql of [...TABLE.writes, ...TABLE.reads]) {
      const loss = await lossOf(["lock", ["fence", sql], "lose", ["fence", "write"]]);
      assert.equal(loss.committed, TABLE.writes.includes(sql), sql);
    }
  });

  await t.test("a Redis fence's write is seen, and its read is not", async () => {
    for (const [name, progress] of Object.entries({ GET: "nothing-seen", INCR: "partial" })) {
      const send = async (lease: Lease) => (await fence.ioredis(lease, redis, "k")).command(name, "k");
      assert.equal((await lossOf(["lock", send, "lose", "check"])).progress, progress);
      assert.equal((await lossOf(["lock", send, "lose"])).progress, "finished");
    }
  });

  await t.test("a fence that outlives the work is partial, unless it will be refused", async () => {
    for (const [lock, progress] of Object.entries({ other: "partial", a: "nothing-seen" })) {
      let resume = (): void => undefined;
      let ended = Promise.resolve("not started");
      const start = (outer: Lease) =>
        new Promise<void>((onWrite) => {
          const pause = () =>
            new Promise<void>((resolve) => {
              resume = resolve;
              onWrite();
            });
          const fenced: Step = ["fence", "write", pause];
          ended = play([lock === "a" ? fenced : ["other", fenced]], outer, pool).then(
            () => "partial",
            () => "nothing-seen",
          );
        });
      const reported = (await lossOf(["lock", start, "lose", "check"])).progress;
      resume();
      assert.deepEqual([reported, await ended], [progress, progress]);
    }
  });

  await t.test("work that has not awaited its fence has not finished", async () => {
    let refused: unknown;
    const start = (lease: Lease) => void (refused = assert.rejects(fence.pg(lease, pool, () => 0)));
    assert.equal((await lossOf(["lock", "lose", start])).progress, "nothing-seen");
    await refused;
  });
});
