// Reservations that belong to an owner id, and work under a reservation.

import assert from "node:assert/strict";
import { test } from "node:test";

import type { Client } from "leasehold";

import { evaluate, sqlite } from "./support/native.js";
import { eventually } from "./support/process.js";
import { aborted, client } from "./support/service.js";

const HOUR = 3_600_000;
const JOB = { ownerId: "job 7" };

const states = async (locks: Client) => (await locks.reservations("m")).map(({ state }) => state);
const claims = (locks: Client, count: number) =>
  eventually(async () => (await locks.inspect()).flatMap(({ claims }) => claims).length === count);

for (const [kind, shape] of Object.entries({
  mutex: {},
  semaphore: { of: 3 },
  pool: { members: ["a", "b"] },
})) {
  test(`an id does all that a token does on a ${kind}`, async (t) => {
    const url = sqlite(t);
    const [locks, other] = [client(t, { url }), client(t, { url })];
    const pool = "members" in shape ? shape : {};
    const key = { ...JOB, ...pool };
    const options = { ...JOB, ...shape, payload: "demo", timeoutMs: HOUR };
    const made: unknown[] = await Promise.all(
      [locks, other, locks].map((it) => it.reserve("m", HOUR, options)),
    );
    const [found, ...rest] = await other.reservations("m", pool);
    assert.ok(found);
    const { token, name } = found;
    const member = kind === "pool" ? name.slice(2) : undefined;
    assert.deepEqual(made, Array(3).fill(member ? { member, token } : token));
    assert.deepEqual([found.state, found.ownerId, found.payload, rest], ["idle", "job 7", "demo", []]);

    const before = Date.now();
    assert.equal(await other.extendReservation("m", key, 3 * HOUR), 3 * HOUR);
    const seen = await other.workUnder("m", key, async (lease) => {
      await assert.rejects(
        locks.workUnder(name, token, { timeoutMs: 0 }, () => assert.fail("two workers")),
        { code: "busy", message: /other work/ },
      );
      return [
        lease.token,
        Reflect.get(lease, "member") as unknown,
        (await locks.reservations("m", key))[0]?.state,
      ];
    });
    assert.deepEqual(seen, [token, member, "in-use"]);
    const [after] = await locks.reservations("m", key);
    assert.equal(after?.state, "idle");
    assert.ok(after.until.getTime() > before + 2 * HOUR);

    assert.deepEqual(await other.reservations("m", { ...key, ownerId: "job 8" }), []);
    assert.equal(await other.endReservation("m", { ...key, ownerId: String(token) }), false);
    assert.ok(await other.endReservation("m", key));
    await assert.rejects(
      other.workUnder("m", key, () => assert.fail("it has ended")),
      { code: "lost" },
    );
    await claims(other, 0);
  });
}

test("an id cannot be missing, empty or taken for a token", async (t) => {
  const locks = client(t, { url: "memory:" });
  for (const key of [
    "job 7",
    undefined,
    null,
    {},
    { ownerId: undefined },
    { ownerId: 1 },
    { ownerId: "" },
    { ...JOB, token: 1 },
  ])
    await assert.rejects(locks.endReservation("m", key as never), { code: "invalid" });
  for (const ownerId of [undefined as never, ""]) {
    await assert.rejects(locks.reserve("m", HOUR, { ownerId }), { code: "invalid", message: /variable/ });
    await assert.rejects(locks.reservations("m", { ownerId }), { code: "invalid", message: /variable/ });
  }
  const http = client(t, { url: "http://127.0.0.1:1" });
  await assert.rejects(http.reservations("m"), { code: "unsupported" });
  await assert.rejects(
    http.workUnder("m", JOB, () => assert.fail("no addon")),
    { code: "unsupported" },
  );
});

test("an aborted call leaves the queue, and aborted work leaves the reservation", async (t) => {
  const locks = client(t, { url: sqlite(t) });
  await locks.reserve("m", HOUR, JOB);
  const stop = new AbortController();
  await locks.workUnder("m", JOB, async () => {
    const { signal } = stop;
    const calls = [
      locks.reserve("m", HOUR, { ownerId: "job 8", timeoutMs: HOUR, signal }),
      locks.workUnder("m", JOB, { signal }, () => assert.fail("two workers")),
    ].map((call) => assert.rejects(call, { name: "AbortError" }));
    await claims(locks, 2);
    stop.abort();
    await Promise.all(calls);
  });
  await claims(locks, 1);
  await eventually(async () => (await states(locks))[0] === "idle");
});

test("another process ends a reservation during work, and waits for that", async (t) => {
  const url = sqlite(t);
  const locks = client(t, { url });
  await locks.reserve("m", HOUR, JOB);
  const code = `import { Client } from "leasehold";
    console.log("ended: " + await new Client({ url: process.env.URL }).endReservation("m", { ownerId: "job 7" }));`;
  let ending: ReturnType<typeof evaluate> | undefined;
  const work = locks.workUnder("m", JOB, { ttlMs: 6000 }, async ({ signal }) => {
    ending = evaluate(t, code, { URL: url });
    await aborted(signal);
    await eventually(async () => (await states(locks))[0] === "ending");
    assert.equal(await locks.tryAcquire("m"), null);
  });
  await assert.rejects(work, { code: "lost" });
  assert.equal(await ending?.says(/ended: (\w+)/), "true");
  await claims(locks, 0);
});

test("ending a reservation from inside its work does not wait", async (t) => {
  const locks = client(t, { url: sqlite(t) });
  await locks.reserve("m", HOUR, JOB);
  const seen: unknown[] = [];
  const work = locks.workUnder("m", JOB, { ttlMs: HOUR }, async () => {
    seen.push(
      await locks.endReservation("m", JOB),
      await locks.endReservation("m", JOB),
      await states(locks),
    );
  });
  await assert.rejects(work, { code: "lost" });
  assert.deepEqual(seen, [true, true, ["ending"]]);
  await claims(locks, 0);
});
