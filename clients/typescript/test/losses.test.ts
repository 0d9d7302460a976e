import assert from "node:assert/strict";
import { test } from "node:test";

import Redis from "ioredis";
import { fence, type Lease, type LeaseholdError, TestEngine } from "leasehold";
import { Pool } from "pg";

import { startServer } from "./support/native.js";
import { defer } from "./support/process.js";
import { clientWith } from "./support/service.js";

type Step = string | ((lease: Lease) => unknown) | [string, ...Step[]];

const SCHEMA =
  "CREATE TABLE seats (n int); CREATE TABLE deferred (n int UNIQUE DEFERRABLE INITIALLY DEFERRED)";
const REFUSED: Step = ["fence", "write", "lose"];

const CASES: Record<NonNullable<LeaseholdError["progress"]>, Record<string, Step>> = {
  "rolled-back": {
    "the only fence": ["lock", REFUSED],
    "a fence after the loss": ["lock", "lose", ["fence", "write"]],
    "a caught refusal": ["lock", ["catch", REFUSED]],
    "the end of `await using`": ["using", ["catch", REFUSED]],
    "a fence after the work's own rollback": ["lock", ["catch", ["fence", "write", "fail"]], REFUSED],
    "a write inside another lock's fence": ["other", ["fence", ["lock", "write", "lose"]]],
  },
  partial: {
    "a return without a fence": ["lock", "lose"],
    "a check without a fence": ["lock", "lose", "check"],
    "the end of `await using` without a fence": ["using", "lose"],
    "a return after a commit": ["lock", ["fence", "write"], "lose"],
    "a second fence": ["lock", ["fence", "write"], REFUSED],
    "the work's own rollback": ["lock", ["catch", ["fence", "write", "fail"]], "lose"],
    "a commit under an inner lock": ["lock", ["other", ["fence", "write"]], REFUSED],
    "a commit after the refusal": ["lock", ["catch", REFUSED], ["other", ["fence", "write"]]],
    "an inner loss after the outer block's commit": ["other", ["fence", "write"], ["lock", REFUSED]],
    "a commit that is sent and fails": [
      "lock",
      ["catch", ["fence", "INSERT INTO deferred VALUES (1), (1)"]],
      REFUSED,
    ],
  },
};

test("what the error of a lost lock says", async (t) => {
  const [postgres, redisServer] = await Promise.all([startServer("postgres"), startServer("redis")]);
  defer(t, () => Promise.all([postgres.stop(), redisServer.stop()]));
  const [pool, redis] = [new Pool({ connectionString: postgres.url }), new Redis(redisServer.url)];
  pool.on("error", () => undefined);
  defer(t, () => Promise.all([pool.end(), redis.quit()]));
  const engine = new TestEngine();
  const locks = clientWith(t, "LEASEHOLD_CHECKS", "off", { url: engine.url });
  await pool.query(fence.pgSchema() + SCHEMA);

  async function play(steps: Step[], lease: Lease, db: Pick<Pool, "query">): Promise<void> {
    for (const step of steps) {
      const [word, ...inner] = Array.isArray(step) ? step : [step];
      const actions: Record<string, () => unknown> = {
        lock: () => locks.withLock("a", (held) => play(inner, held, db)),
        other: () => locks.withLock("other", (held) => play(inner, held, db)),
        using: async () => {
          await using held = await locks.acquire("a");
          await play(inner, held, db);
        },
        fence: () => fence.pg(lease, pool, (tx) => play(inner, lease, tx)),
        catch: () => assert.rejects(play(inner, lease, db)),
        lose: () => engine.makeLost("a").then(() => engine.restore("a")),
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

  for (const [progress, cases] of Object.entries(CASES)) {
    for (const [name, run] of Object.entries(cases)) {
      await t.test(`${progress}: ${name}`, async () => {
        const loss = await lossOf(run);
        assert.deepEqual([loss.progress, "committed" in loss], [progress, false]);
      });
    }
  }

  await t.test("a Redis fence's write counts, and its read does not", async () => {
    for (const [name, progress] of Object.entries({ GET: "rolled-back", INCR: "partial" })) {
      const send = async (lease: Lease) => (await fence.ioredis(lease, redis, "k")).command(name, "k");
      assert.equal((await lossOf(["lock", send, REFUSED])).progress, progress);
    }
  });

  await t.test("an inner lock's fence that can still commit is partial", async () => {
    let resume!: (value: unknown) => void;
    let running!: Promise<void>;
    const start = (outer: Lease) =>
      new Promise((entered) => {
        const pause = () => new Promise((resolve) => entered((resume = resolve)));
        running = play([["other", ["fence", pause, "write"]]], outer, pool);
      });
    assert.equal((await lossOf(["lock", start, REFUSED])).progress, "partial");
    resume(0);
    await running;
  });
});
