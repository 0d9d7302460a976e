import assert from "node:assert/strict";
import { dirname } from "node:path";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import type { Client } from "leasehold";

import { ADDON, sqlite } from "./support/native.js";
import { eventually, Process } from "./support/process.js";
import { BINARY, client, Service, warns } from "./support/service.js";

const nothing = () => undefined;
const DEADLOCKS: Record<string, (locks: Client, other: Client) => Promise<unknown>> = {
  "after a timer": (locks) => locks.withLock("a", () => sleep(1).then(() => locks.withLock("a", nothing))),
  "through another lock and client": (locks, other) =>
    other.withLock("a", () => other.withLock("b", () => locks.acquire("a"))),
  "as a reader that wants to write": (locks) =>
    locks.withLock("a", { mode: "read" }, () => locks.acquire("a", { mode: "write" })),
  "as a leader": (locks) => locks.campaign("a", {}, () => locks.acquire("a")),
  "in opposite orders": (locks) => {
    let holders = 0;
    const both = (first: string, second: string) =>
      locks.withLock(first, async () => {
        holders += 1;
        await eventually(() => holders === 2);
        await locks.acquire(second);
      });
    return Promise.all([both("a", "b"), both("b", "a")]);
  },
};

describe("nested calls", { concurrency: true }, () => {
  test("a wait for oneself through another URL of the same locks causes a warning", async (t) => {
    const service = await Service.start(t);
    const outer = service.client();
    const inner = service.client({ url: service.url.replace("http", "leasehold") });
    outer.withLock("a", () => inner.acquire("a")).catch(nothing);
    await warns(inner, /the work around it holds/);
  });

  test("a wait for the `leasehold run` around this process is refused", async (t) => {
    const url = sqlite(t);
    const code = `new (require("leasehold").Client)().acquire("a").catch(({ code, message }) => console.log(code, message))`;
    const env = { NODE_PATH: dirname(ADDON), LEASEHOLD_ENGINE: url, LEASEHOLD_URL: url };
    await new Process(t, BINARY, ["run", "a", "--", process.execPath, "--eval", code], env).says(
      /^invalid deadlock: `leasehold run` holds `a`/m,
    );
  });

  // Its names are its own, because the other tests' services could be in front of any engine.
  test("waits for a slow holder in this process are quiet", async (t) => {
    const [locks, elsewhere] = [client(t, { url: "memory:" }), client(t, { url: sqlite(t) })];
    const [pool, permit] = [{ members: ["0", "1"] }, { of: 2 }];
    const slow = [
      await locks.acquire("y"),
      await locks.acquire("gpu", pool),
      await locks.acquire("s", permit),
    ];
    await Promise.all([
      locks.withLock("y", nothing),
      locks.withLock("x", () => locks.withLock("y", nothing)),
      elsewhere.withLock("y", () => locks.withLock("y", nothing)),
      locks.withLock("gpu", pool, () => locks.withLock("gpu", pool, nothing)),
      locks.withLock("s", permit, () => locks.withLock("s", permit, nothing)),
      ...slow.map((lock) => sleep(3300).then(() => lock.release())),
    ]);
    assert.doesNotMatch(locks.warnings.join(), /deadlock/);
  });

  for (const scheme of ["http", "leasehold"]) {
    for (const [how, deadlock] of Object.entries(DEADLOCKS)) {
      test(`${scheme}: a wait for oneself ${how} causes a warning`, async (t) => {
        const service = await Service.start(t);
        const url = service.url.replace("http", scheme);
        const [other, locks] = [service.client({ url }), service.client({ url })];
        deadlock(locks, other).catch(nothing);
        await eventually(() =>
          locks.warnings.some(({ message }) => /possible deadlock: a call waits for `[ab]`/.test(message)),
        );
      });
    }

    test(`${scheme}: unrelated and unawaited calls wait without a warning`, async (t) => {
      const service = await Service.start(t);
      const locks = service.client({ url: service.url.replace("http", scheme) });
      const { inner } = await locks.withLock("a", () => ({ inner: locks.withLock("a", () => sleep(3300)) }));
      await eventually(async () => (await service.lock("a")).holders.length > 0);
      await Promise.all([inner, locks.withLock("a", nothing)]);
      assert.doesNotMatch(locks.warnings.join(), /deadlock/);
    });
  }
});
