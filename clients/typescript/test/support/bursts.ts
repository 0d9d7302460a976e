import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";

import type { Client } from "leasehold";

import { startLink } from "./link.js";
import { eventually } from "./process.js";
import { client, LONG, type Service } from "./service.js";

export const CONNECTIONS_MAX = 180;

/** Tests that `size` concurrent calls finish on a bounded number of connections, while another lock is kept. */
export function testBursts(title: string, size: number, start: (t: TestContext) => Promise<Service>) {
  const numbers = [...Array(size).keys()];
  const burst = (name: string, run: (locks: Client, service: Service) => Promise<void>) =>
    void test(`${title}: ${size} ${name}`, async (t) => {
      const service = await start(t);
      const link = await startLink(t, service.url);
      const locks = client(t, { url: link.url });
      await locks.withLock("bystander", { ttlMs: 6000 }, () => run(locks, service));
      assert.ok(link.mostOpen <= CONNECTIONS_MAX, `${link.mostOpen} connections`);
    });

  burst("calls for one name are served in call order", async (locks) => {
    const served: number[] = [];
    await Promise.all(numbers.map((nth) => locks.withLock("one", () => served.push(nth))));
    assert.deepEqual(served, numbers);
  });

  burst("tries for free names succeed", async (locks) => {
    await Promise.all(numbers.map((nth) => locks.withLock(`n/${nth}`, { timeoutMs: 0 }, () => nth)));
  });

  burst("tries and timeouts for a taken name are busy", async (locks, service) => {
    await service.client().acquire("one", LONG);
    for (const timeoutMs of [0, 1000]) {
      await Promise.all(
        numbers.map(() => assert.rejects(locks.acquire("one", { timeoutMs }), { code: "busy" })),
      );
    }
  });

  burst("waits for taken names block neither a free name nor each other", async (locks, service) => {
    const other = service.client();
    const held = await Promise.all(numbers.map((nth) => other.acquire(`n/${nth}`, LONG)));
    const waits = numbers.map((nth) => locks.withLock(`n/${nth}`, () => nth));
    await locks.withLock("free", { timeoutMs: 0 }, () => undefined);
    const last = size / 2;
    await eventually(async () => (await service.lock(`n/${last}`)).waiters.length > 0);
    await held[last]?.release();
    await waits[last];
    await Promise.all(held.map((lock) => lock.release()));
    assert.deepEqual(await Promise.all(waits), numbers);
  });
}
