import assert from "node:assert/strict";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import type { ClientOptions } from "leasehold";

import { aborted, client } from "./service.js";

const LIMIT_MS = 3000;

/** A lock and a term outlast their first limit while they are extended, and pass on when their work hangs. */
export async function extendAndHang(t: TestContext, options: ClientOptions): Promise<void> {
  const [locks, other] = [client(t, options), client(t, options)];
  const tokens: number[] = [];
  const terms = { atMostMs: LIMIT_MS, graceMs: 200 };
  await locks.campaign("boss", terms, async (term) => {
    if (tokens.push(term.token) > 1) return;
    const lock = await locks.acquire("m", terms);
    for (let round = 0; round < 8; round++) {
      await sleep(LIMIT_MS / 7);
      for (const { extend } of [term, lock]) [LIMIT_MS, 0].forEach((ms) => extend?.(ms));
    }
    for (const { signal, extend } of [term, lock]) {
      await aborted(signal);
      assert.throws(() => extend?.(LIMIT_MS), { code: "lost" });
    }
    await other.withLock("m", () => other.campaign("boss", {}, ({ token }) => tokens.push(token)));
    await other.withLock("boss", { timeoutMs: 0 }, ({ token }) => tokens.push(token));
  });
  assert.equal(tokens.length, 4, locks.warnings.join());
  assert.deepEqual(
    tokens,
    tokens.toSorted((a, b) => a - b),
  );
}
