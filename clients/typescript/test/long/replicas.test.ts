import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { test, type TestContext } from "node:test";

import { startCounter } from "../support/counter.js";
import { eventually, freePort, Process, temporaryDirectory } from "../support/process.js";
import { listen } from "../support/proxy.js";
import { aborted, CHECKOUT, client, LONG, Service } from "../support/service.js";

/** Its claims are portable. */
async function redis(t: TestContext): Promise<string> {
  const port = await freePort();
  await new Process(t, "redis-server", ["--bind", "127.0.0.1", "--port", `${port}`, "--save", ""]).says(
    /Ready to/,
  );
  return `redis://127.0.0.1:${port}`;
}

/** Its claims are bound to a replica. */
async function etcd(t: TestContext): Promise<string> {
  const [url, peer] = [`http://127.0.0.1:${await freePort()}`, `http://127.0.0.1:${await freePort()}`];
  const args = [
    ...[`--data-dir=${temporaryDirectory(t)}`, `--initial-cluster=default=${peer}`],
    ...[`--listen-client-urls=${url}`, `--advertise-client-urls=${url}`],
    ...[`--listen-peer-urls=${peer}`, `--initial-advertise-peer-urls=${peer}`],
  ];
  await new Process(t, "etcd", args).says(/ready to serve client requests/);
  return url.replace("http", "etcd");
}

async function twoReplicas(t: TestContext, engine: string, binary?: string): Promise<[Service, Service]> {
  const start = async (binary?: string) => Service.start(t, { engine, binary, port: await freePort() });
  return [await start(binary), await start()];
}

const released = () => execFileSync(join(CHECKOUT, ".ci/released"), { encoding: "utf8" }).trim();

for (const engine of [redis, etcd]) {
  test(`${engine.name}: processes lose no increment while the replicas are killed in turn`, async (t) => {
    const replicas = await twoReplicas(t, await engine(t));
    const { url, state } = await startCounter(t);
    const env = { LEASEHOLD_URL: replicas.map(({ url }) => url).join(), COUNTER_URL: url };
    const start = (WORKER: string) =>
      Process.node(t, "count", ["6000", "until-stdin-ends"], { ...env, WORKER });
    const programs = ["0", "1", "0"].map(start);
    const counts = () => programs.map(({ output }) => output.split("counted").length - 1);
    const allProgress = async () => {
      const before = counts();
      await eventually(() => counts().every((count, nth) => count > Number(before[nth]) + 3));
    };
    for (const replica of [...replicas, ...replicas]) {
      await allProgress();
      await replica.process.kill("SIGKILL");
      await allProgress();
      await replica.restart();
    }
    for (const program of programs) program.child.stdin.end();
    for (const program of programs) assert.equal(await program.ended, 0, program.output);
    assert.deepEqual([state.count, state.rejected], [state.writes.length, 0]);
    assert.ok(state.count >= counts().reduce((sum, count) => sum + count));
    assert.deepEqual(
      state.writes,
      [...new Set(state.writes)].sort((a, b) => a - b),
    );
  });
}

test("redis: a holder and a waiter outlast a paused replica, in real time", async (t) => {
  const [a, b] = await twoReplicas(t, await redis(t));
  const locks = client(t, { url: [a.url, b.url] });
  const held = await locks.acquire("job", { ttlMs: 6000 });
  const waiting = locks.acquire("job");
  await b.hasWaiters("job", 1);
  a.process.child.kill("SIGSTOP");
  // The waiter's place expires during its long poll, which is longer than the holder's TTL.
  await b.hasWaiters("job", 0);
  await b.hasWaiters("job", 1);
  held.signal.throwIfAborted();
  await held.release();
  assert.ok((await waiting).token > held.token);
});

test("etcd: a holder whose replica is killed stops before the next one starts", async (t) => {
  const [a, b] = await twoReplicas(t, await etcd(t));
  const locks = client(t, { url: [a.url, b.url], releaseOnExit: false });
  const held = await locks.acquire("job", { ttlMs: 5000 });
  const waiting = locks.withLock("job", { ttlMs: 5000 }, () => held.signal.aborted);
  await b.hasWaiters("job", 1);
  await a.process.kill("SIGKILL");
  assert.equal(await waiting, true);
  assert.equal((await aborted(held.signal)).code, "lost");
});

test("etcd: no lock stays behind a round-robin proxy with a released and a current replica", async (t) => {
  const [a, b] = await twoReplicas(t, await etcd(t), released());
  let turn = 0;
  const locks = client(t, { url: await listen(t, ({ forward }) => forward(turn++ % 2 ? a : b)) });
  const work = async (task: number) => {
    for (let nth = 0; nth < 25; nth++)
      await locks.withLock(`${task}/${nth}`, { ttlMs: 120_000 }, () => undefined);
  };
  await Promise.all([0, 1, 2, 3].map(work));
  assert.deepEqual(((await (await b.fetch("/v1/locks")).json()) as { locks: unknown }).locks, []);
});

test("the released service grants, follows and withdraws", async (t) => {
  const service = await Service.start(t, { binary: released() });
  const locks = service.client();
  await locks.campaign("job", { ...LONG, address: "here" }, async () => {
    assert.equal((await locks.leader("job"))?.address, "here");
    assert.equal(await locks.tryAcquire("job"), null);
  });
  for (let nth = 0; nth < 100; nth++) {
    const options = { ...LONG, signal: AbortSignal.timeout(nth % 10) };
    await locks
      .withLock("job", options, () => undefined)
      .catch((error: unknown) => assert.equal(error, options.signal.reason));
  }
  await eventually(async () => (await service.lock("job")).holders.length === 0);
  assert.deepEqual(locks.warnings, []);
});
