// Runs the scenarios that all languages share. clients/binding/README.md explains their steps.

import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import {
  type Client,
  fence,
  type JobOptions,
  LeaseholdError,
  type Lock,
  type LockOptions,
  TestEngine,
} from "leasehold";
import type { Pool } from "pg";

import { sqlite } from "./native.js";
import { eventually } from "./process.js";
import { aborted, CHECKOUT, client, Service, type TestClient } from "./service.js";

interface Step {
  do: string;
  client?: number;
  lock: LockOptions & { kind: string; names: [string]; capacity?: number; weight?: number };
  job: JobOptions & { onceFor?: string; oncePerMs?: number };
  body: string | Step[];
  as: string;
  hold: string;
  other: string;
  name: string;
  text: string;
  fault: "busy" | "lost" | "unreachable" | null;
  sql: string;
  end: "commit" | "rollback";
  forMs?: number;
  expect?: unknown;
}

interface Row {
  name: string;
  needs: string[];
  steps: Step[];
}

type Path = keyof typeof LACKS;

const table = readFileSync(join(CHECKOUT, "clients/binding/scenarios.json"), "utf8");
const SCENARIOS = JSON.parse(table) as Row[];
/** Node lacks `close`, because it cannot tell whether a lock from `acquire` is still in use, and so leaves it held. */
const NODE_LACKS = ["close", "deadlock", "reentrant", "locked", "secondTryIsBusy", "undoReleases"];
const LACKS = { addon: NODE_LACKS, http: [...NODE_LACKS, "all", "pool", "job", "testing"] };
const KINDS: Record<string, string> = {
  busy: "busy",
  invalid: "InvalidInput",
  conflict: "Refused",
  lost: "Lost",
  closed: "Closed",
  unavailable: "Unavailable",
};
const FAILURE = new Error("the job has failed");
const ROLLBACK = new Error("the transaction rolls back");
const asAnotherOwner = AsyncResource.bind((start: () => Promise<Lock>) => start());

class Runner {
  readonly #locks = new Map<string, Promise<Lock & { member?: string }>>();
  readonly #cancels = new Map<string, AbortController>();
  #tx: Pick<Pool, "query"> | undefined;

  constructor(
    private readonly clients: TestClient[],
    private readonly claims: (name: string) => Promise<number>,
    private readonly engine?: TestEngine,
    private readonly pool?: Pool,
  ) {}

  async run(steps: Step[]): Promise<void> {
    for (const step of steps) {
      const result = await this.#step(step).catch((error: unknown) => {
        if (error === FAILURE) return "threw";
        if (error === ROLLBACK) return "rolledBack";
        if (!(error instanceof LeaseholdError)) return error;
        return error.message.includes("keeps its lock") ? "refused" : (KINDS[error.code] ?? error);
      });
      assert.deepEqual(result, step.expect, `${JSON.stringify(step)} gave ${String(result)}`);
    }
  }

  async #step(step: Step): Promise<unknown> {
    const locks = this.clients[(step.client ?? 1) - 1] ?? assert.fail();
    const held = (label = step.hold) => this.#locks.get(label) ?? assert.fail(label);
    switch (step.do) {
      case "acquire":
        this.#locks.set(step.as, this.#start(locks, step));
        if (step.lock.kind !== "campaign") await held(step.as);
        return "held";
      case "start":
        this.#locks.set(
          step.as,
          asAnotherOwner(() => this.#start(locks, step)),
        );
        return undefined;
      case "finish":
        return held().then(() => "held");
      case "elected":
        return held().then(() => undefined);
      case "cancel":
        this.#cancels.get(step.hold)?.abort();
        return assert.rejects(held(), { name: "AbortError" });
      case "release":
        await (await held()).release();
        return (await aborted((await held()).signal)).code === "lost" ? "Lost" : "ok";
      case "valid":
        return !(await held()).signal.aborted;
      case "member":
        return (await held()).member;
      case "token":
        return ["below", "same", "above"][
          Math.sign((await held()).token - (await held(step.other)).token) + 1
        ];
      case "claims":
        await eventually(async () => (await this.claims(step.name)) === step.expect);
        return step.expect;
      case "leader":
        return (await locks.leader(step.name))?.address ?? "none";
      case "job": {
        const {
          body,
          job: { onceFor: key, oncePerMs: perMs, ...rest },
        } = step;
        const stop = new AbortController();
        const work = async () => {
          if (body === "fail") throw FAILURE;
          if (body === "stop") stop.abort();
          if (Array.isArray(body)) await this.run(body);
        };
        const outcome = await locks.runOnce(step.name, { key, perMs, signal: stop.signal, ...rest }, work);
        return outcome.ran ? "ran" : outcome.reason;
      }
      case "warned":
        await eventually(() => this.clients.some(({ warnings }) => warnings.join().includes(step.text)));
        return undefined;
      case "history":
        return (await locks.history(step.name)).map(({ end }) => end);
      case "fault": {
        const methods = { busy: "makeBusy", lost: "makeLost", unreachable: "makeUnreachable" } as const;
        return this.engine?.[step.fault ? methods[step.fault] : "restore"](step.name);
      }
      case "transaction":
        return locks.withLock(randomUUID(), (lease) =>
          fence.pg(lease, this.pool ?? assert.fail(), async (tx) => {
            this.#tx = tx;
            await this.run(step.body as Step[]);
            if (step.end === "rollback") throw ROLLBACK;
            return "committed";
          }),
        );
      case "sql":
        await this.#tx?.query(step.sql);
        return undefined;
      case "use":
        await this.#step({ ...step, do: "acquire" });
        await this.#step({ ...step, do: "sql" }).finally(async () => (await held(step.as)).release());
        return "held";
      case "repeat":
        for (let n = 0, end = performance.now() + (step.forMs ?? Infinity); performance.now() < end; n++) {
          const lock: Step["lock"] = { ...step.lock, names: [step.lock.names[0].replace("{n}", `${n}`)] };
          await this.#step({ ...step, do: "use", lock, as: "round" }).catch((error: unknown) =>
            assert.equal((error as LeaseholdError).code, "lost"),
          );
          if (await Promise.race([held(), sleep(100)])) return "held";
        }
        return "waiting";
      case "stored":
        return (await this.pool?.query("SELECT FROM log"))?.rowCount;
      default:
        assert.fail(`unknown step ${step.do}`);
    }
  }

  #start(locks: Client, { lock: { kind, names, capacity, weight, ...options }, as }: Step): Promise<Lock> {
    const cancel = new AbortController();
    const { signal } = cancel;
    this.#cancels.set(as, cancel);
    if (kind === "all")
      return locks.acquire(names, { ...options, signal }).then((all) => ({ ...all, name: "", token: 0 }));
    if (kind === "pool") return locks.acquire(names[0], { ...options, signal });
    if (kind !== "campaign")
      return locks.acquire(names[0], {
        ...options,
        signal,
        mode: kind as "mutex",
        of: capacity,
        permits: weight,
      });
    return new Promise((resolve) => {
      const campaign = locks.campaign(names[0], { address: options.payload, signal }, (term) => {
        const release = () => {
          cancel.abort();
          return campaign;
        };
        resolve({ ...term, release, [Symbol.asyncDispose]: release });
        return aborted(term.signal);
      });
    });
  }
}

export function scenarios(path: Path): Row[] {
  return SCENARIOS.filter(({ needs }) => !needs.some((need) => LACKS[path].includes(need)));
}

/** A row with transactions needs `pool`, whose database has the table of marks and an empty `log`. */
export async function runScenario(t: TestContext, path: Path, { needs, steps }: Row, pool?: Pool) {
  const service = path === "http" ? await Service.start(t) : undefined;
  using engine = needs.includes("testing") ? new TestEngine() : undefined;
  const url = (service ?? engine)?.url ?? sqlite(t);
  const observer = client(t, { url: url.replace(/^http/, "leasehold") });
  const claims = async (name: string) =>
    (await observer.inspect(name)).find((lock) => lock.name === name)?.claims.length ?? 0;
  const clients = [1, 2, 3].map(() => client(t, { url }));
  await new Runner(clients, claims, engine, pool).run(steps);
}
