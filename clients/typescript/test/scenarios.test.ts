// Runs the scenarios that all languages share. clients/binding/README.md explains their steps.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { describe, test } from "node:test";

import {
  type Client,
  type JobOptions,
  LeaseholdError,
  type Lock,
  type LockOptions,
  TestEngine,
} from "leasehold";

import { sqlite } from "./support/native.js";
import { eventually } from "./support/process.js";
import { aborted, CHECKOUT, client, Service, type TestClient } from "./support/service.js";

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
  expect?: unknown;
}

const table = readFileSync(join(CHECKOUT, "clients/binding/scenarios.json"), "utf8");
const SCENARIOS = JSON.parse(table) as { name: string; needs: string[]; steps: Step[] }[];
/** Node lacks `close`, because it cannot tell whether a lock from `acquire` is still in use, and so leaves it held. */
const LACKS = {
  addon: ["close", "deadlock", "reentrant", "locked"],
  http: ["close", "deadlock", "reentrant", "locked", "all", "pool", "job", "testing"],
};
const KINDS: Record<string, string> = {
  busy: "busy",
  invalid: "InvalidInput",
  conflict: "Refused",
  lost: "Lost",
  closed: "Closed",
  unavailable: "Unavailable",
};
const FAILURE = new Error("the job has failed");

class Runner {
  readonly #locks = new Map<string, Promise<Lock & { member?: string }>>();
  readonly #cancels = new Map<string, AbortController>();

  constructor(
    private readonly clients: TestClient[],
    private readonly claims: (name: string) => Promise<number>,
    private readonly engine?: TestEngine,
  ) {}

  async run(steps: Step[]): Promise<void> {
    for (const step of steps) {
      const result = await this.#step(step).catch((error: unknown) => {
        return error === FAILURE
          ? "threw"
          : ((error instanceof LeaseholdError ? KINDS[error.code] : undefined) ?? error);
      });
      assert.deepEqual(result, step.expect, `${JSON.stringify(step)} gave ${String(result)}`);
    }
  }

  async #step(step: Step): Promise<unknown> {
    const locks = this.clients[(step.client ?? 1) - 1] ?? assert.fail();
    const held = (label = step.hold) => this.#locks.get(label) ?? assert.fail(label);
    switch (step.do) {
      case "acquire":
      case "start":
        this.#locks.set(step.as, this.#start(locks, step));
        if (step.do === "acquire" && step.lock.kind !== "campaign") await held(step.as);
        return step.do === "acquire" ? "held" : undefined;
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

for (const [path, lacks] of Object.entries(LACKS)) {
  describe(`the shared scenarios: ${path}`, { concurrency: 3 }, () => {
    for (const { name, needs, steps } of SCENARIOS) {
      if (needs.some((need) => lacks.includes(need))) continue;
      test(name, async (t) => {
        const service = path === "http" ? await Service.start(t) : undefined;
        using engine = needs.includes("testing") ? new TestEngine() : undefined;
        const url = (service ?? engine)?.url ?? sqlite(t);
        const observer = client(t, { url: url.replace(/^http/, "leasehold") });
        const claims = async (name: string) =>
          (await observer.inspect(name)).find((lock) => lock.name === name)?.claims.length ?? 0;
        await new Runner(
          [1, 2, 3].map(() => client(t, { url })),
          claims,
          engine,
        ).run(steps);
      });
    }
  });
}
