// Handoffs of one lock among four processes on one Redis: the TypeScript client through the service, and the npm package redlock.

import { fork, spawn } from "node:child_process";
import { on, once } from "node:events";
import { createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";

import Redis from "ioredis";
import Redlock from "redlock";

import { Client } from "../../clients/typescript/dist/index.js";

const [PROCESSES, ROUNDS, ROUND_MS, TTL_MS] = [4, 3, 2000, 30_000];
const HOLDS_MS = [0, 5];

/** All processes of the machine share this clock. */
const now = () => Number(process.hrtime.bigint()) / 1e6;

/** Runs each round that the parent asks for, and answers with the times of its holds. */
async function contend(redisUrl, serviceUrl) {
  const locks = new Client({ url: serviceUrl });
  const redlock = new Redlock([new Redis(redisUrl)]);
  const withLock = {
    leasehold: (work) => locks.withLock("bench", { ttlMs: TTL_MS }, work),
    async redlock(work) {
      // By default it gives up after 10 retries, and the loop below then asks again.
      const lock = await redlock.lock("redlock:bench", TTL_MS).catch((error) => {
        if (error.name !== "LockError") throw error;
      });
      if (lock) await work().then(() => lock.unlock());
    },
  };
  process.send("ready");
  for await (const [{ library, holdMs, end }] of on(process, "message")) {
    const holds = [];
    const work = async () => {
      const from = now();
      if (holdMs > 0) await sleep(holdMs);
      holds.push({ pid: process.pid, from, to: now() });
    };
    while (now() < end) await withLock[library](work);
    process.send(holds);
  }
}

/** Returns the handoffs and the acquisitions per second. Only a change of holder is a handoff. */
async function round(workers, library, holdMs) {
  const end = now() + ROUND_MS;
  for (const worker of workers) worker.send({ library, holdMs, end });
  const answers = await Promise.all(workers.map((worker) => once(worker, "message")));
  const holds = answers
    .flatMap(([holds]) => holds)
    .filter(({ from }) => from < end)
    .sort((a, b) => a.from - b.from);
  if (holds.some((hold, nth) => nth > 0 && hold.from < holds[nth - 1].to))
    throw new Error(`${library}: two holders`);
  const handoffs = holds.filter((hold, nth) => nth > 0 && hold.pid !== holds[nth - 1].pid).length;
  return [handoffs, holds.length].map((count) => (count * 1000) / ROUND_MS);
}

/** Ends the child with this process, and this process if the child ends first. */
function supervise(child) {
  process.on("exit", () => child.kill("SIGKILL"));
  return child.on("exit", () => {
    throw new Error(`${child.spawnargs.join(" ")} has ended`);
  });
}

async function startServer(program, args, ready) {
  const child = supervise(spawn(program, args));
  return new Promise((resolve) => {
    let output = "";
    for (const stream of [child.stdout, child.stderr]) {
      stream.on("data", (chunk) => ready.test((output += chunk)) && resolve(ready.exec(output)[1]));
    }
  });
}

async function measure(binary) {
  const probe = createServer().listen(0, "127.0.0.1");
  await once(probe, "listening");
  const { port } = probe.address();
  await once(probe.close(), "close");
  await startServer("redis-server", ["--bind", "127.0.0.1", "--port", port, "--save", ""], /Ready to accept/);
  const redisUrl = `redis://127.0.0.1:${port}`;
  const serve = ["serve", "--engine", redisUrl, "--listen", "127.0.0.1:0"];
  const serviceUrl = await startServer(binary, serve, /listening on (\S+)\n/);
  const workers = Array.from({ length: PROCESSES }, () =>
    supervise(fork(process.argv[1], [redisUrl, serviceUrl])),
  );
  await Promise.all(workers.map((worker) => once(worker, "message")));

  console.log("| hold, ms | handoffs/s | redlock's | ratio | redlock's acquisitions/s |");
  console.log("| --: | --: | --: | --: | --: |");
  for (const holdMs of HOLDS_MS) {
    const rounds = [];
    for (let nth = 0; nth < ROUNDS; nth++) {
      const [ours] = await round(workers, "leasehold", holdMs);
      const [theirs, acquisitions] = await round(workers, "redlock", holdMs);
      rounds.push({ ours, theirs, ratio: ours / theirs, acquisitions });
    }
    const median = (key) => {
      const values = rounds.map((round) => round[key]).sort((a, b) => a - b);
      return values[ROUNDS >> 1].toLocaleString("en", { maximumSignificantDigits: 3 });
    };
    const cells = [holdMs, median("ours"), median("theirs"), median("ratio"), median("acquisitions")];
    console.log(`| ${cells.join(" | ")} |`);
  }
  process.exit();
}

await (process.send ? contend : measure)(...process.argv.slice(2));
