// Locks on one Redis: the addon and the HTTP client against their peers, in alternating rounds. `run` prepares the packages.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { createRequire } from "node:module";
import { createServer } from "node:net";
import { createInterface } from "node:readline";

const [ROUNDS, ROUND_MS, WARM_UP_MS, TTL_MS] = [5, 1000, 3000, 30_000];
/** The numbers of processes and of tasks in each, our client and its peer. Each task of a process has another lock. */
const ROWS = [
  [1, 1, "addon", "redis-semaphore"],
  [1, 64, "addon", "redis-semaphore"],
  [4, 1, "addon", "Python"],
  [4, 1, "addon", "redlock"],
  [4, 1, "HTTP", "HTTP of 2d243c0d"],
];

const require = createRequire(import.meta.url);
/** All processes of the machine share this clock. */
const now = () => Number(process.hrtime.bigint()) / 1e6;

/** Returns a function that runs some work under the lock of a name. */
function connect(library, redisUrl, serviceUrl) {
  if (library === "redis-semaphore") {
    const [{ Mutex }, redis] = [require(library), new (require("ioredis"))(redisUrl)];
    return async (name, work) => {
      const mutex = new Mutex(redis, name, { lockTimeout: TTL_MS });
      await mutex.acquire();
      work();
      await mutex.release();
    };
  }
  if (library === "redlock") {
    const redlock = new (require(library))([new (require("ioredis"))(redisUrl)], { retryCount: -1 });
    return async (name, work) => {
      const lock = await redlock.lock(`redlock:${name}`, TTL_MS);
      work();
      await lock.unlock();
    };
  }
  const { Client } = require(
    library.endsWith("2d243c0d") ? "leasehold-released" : "../../clients/typescript",
  );
  const locks = new Client({ url: library === "addon" ? redisUrl : serviceUrl, onWarning() {} });
  return (name, work) => locks.withLock(name, { ttlMs: TTL_MS }, work);
}

/** Runs each round that the parent asks for, and answers with the times of its holds. */
async function contend(...args) {
  const withLock = connect(...args);
  console.log("[]");
  for await (const line of createInterface(process.stdin)) {
    const [{ end, tasks }, holds] = [JSON.parse(line), []];
    const task = async (name) => {
      while (now() < end) await withLock(name, () => holds.push([now(), now()]));
    };
    await Promise.all(Array.from({ length: tasks }, (_, nth) => task(`bench/${nth}`)));
    console.log(JSON.stringify(holds));
  }
}

/** Each library has processes of its own, because `AsyncLocalStorage` slows all promises of a process. */
async function startWorker(library, tasks, urls) {
  const [program, ...args] =
    library === "Python" ? ["python3", "handoffs.py"] : [process.execPath, process.argv[1], library];
  const child = supervise(spawn(program, [...args, ...urls], { stdio: ["pipe", "pipe", "inherit"] }));
  const lines = createInterface(child.stdout);
  await once(lines, "line");
  return async (end) => {
    child.stdin.write(`${JSON.stringify({ end, tasks })}\n`);
    return JSON.parse((await once(lines, "line"))[0]);
  };
}

/** Returns the pairs per second of one worker, or the handoffs of several. Only a change of holder is a handoff. */
async function round(workers, ms) {
  const end = now() + ms;
  const holds = (await Promise.all(workers.map((worker) => worker(end))))
    .flatMap((holds, worker) => holds.map(([from, to]) => ({ worker, from, to })))
    .filter(({ from }) => from < end)
    .sort((a, b) => a.from - b.from);
  if (holds.some((hold, nth) => nth > 0 && hold.from < holds[nth - 1].to)) throw new Error("two holders");
  const counted = holds.filter((hold, nth) => workers.length === 1 || hold.worker !== holds[nth - 1]?.worker);
  return (counted.length * 1000) / ms;
}

/** Ends the child with this process, and this process if the child ends first. */
function supervise(child) {
  process.setMaxListeners(0).on("exit", () => child.kill("SIGKILL"));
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

  console.log("| workload | peer | leasehold | the peer | ratio |\n| --- | --- | --: | --: | --: |");
  for (const [length, tasks, ...libraries] of ROWS) {
    const [teams, rounds] = [[], []];
    for (const library of libraries) {
      teams.push(
        await Promise.all(Array.from({ length }, () => startWorker(library, tasks, [redisUrl, serviceUrl]))),
      );
      await round(teams.at(-1), WARM_UP_MS);
    }
    for (let nth = 0; nth < ROUNDS; nth++) {
      const rates = [];
      for (const side of [nth % 2, 1 - (nth % 2)]) rates[side] = await round(teams[side], ROUND_MS);
      rounds.push([...rates, rates[0] / rates[1]]);
    }
    const median = (column) => {
      const values = rounds.map((round) => round[column]).sort((a, b) => a - b);
      return values[ROUNDS >> 1].toLocaleString("en", { maximumSignificantDigits: 3 });
    };
    const workload = `${libraries[0]}: ${length === 1 ? `pairs/s, ${tasks > 1 ? `${tasks} tasks` : "one task"}` : `handoffs/s, ${length} processes`}`;
    console.log(`| ${[workload, libraries[1], ...[0, 1, 2].map(median)].join(" | ")} |`);
  }
  process.exit();
}

await (process.argv.length > 3 ? contend : measure)(...process.argv.slice(2));
