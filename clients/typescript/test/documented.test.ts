// The types and signatures that the references show. The declarations allow additions. Remove one only together with an
// upgrade step in the changelog.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";

import type { Cluster, Redis } from "ioredis";
import * as current from "leasehold";
import type pg from "pg";

import { sqlite } from "./support/native.js";

type ErrorCode =
  | "invalid"
  | "unsupported"
  | "unauthenticated"
  | "forbidden"
  | "not-found"
  | "method-not-allowed"
  | "timeout"
  | "busy"
  | "conflict"
  | "gone"
  | "too-large"
  | "not-json"
  | "wrong-replica"
  | "queue-full"
  | "limit"
  | "unavailable"
  | "internal"
  | "lost"
  | "released"
  | "closed"
  | "unreachable"
  | "certificate"
  | "not-leasehold"
  | "stale"
  | "warning";

interface Lease {
  readonly name: string;
  readonly token: number;
  readonly signal: AbortSignal;
}

interface Lock extends Lease, AsyncDisposable {
  release: () => Promise<void>;
}

interface Leases {
  readonly leases: readonly current.Lease[];
  readonly signal: AbortSignal;
}

type JobResult<T> =
  { ran: true; result: T } | { ran: false; reason: "done" | "busy" | "unfinished" | "failed" | "died" };

interface Run {
  owner: string;
  token: number;
  startedMs: number;
  durationMs: number | null;
  scheduledMs?: number | null;
  end: string | null;
  succeeded: boolean;
  key: string | null;
}

interface LockInfo {
  name: string;
  capacity: number;
  claims: {
    id: string;
    owner: string;
    payload: string | null;
    weight: number;
    token: number | null;
    ageMs: number | null;
    ttlLeftMs: number | null;
    revoked: boolean;
    looksDead: boolean;
  }[];
}

type Value = string | number | Uint8Array;

interface FencedRedis {
  get: (key: string) => Promise<string | null>;
  set: (key: string, value: Value, ...options: Value[]) => Promise<string | null>;
  command: (name: string, key: string, ...args: Value[]) => Promise<unknown>;
  script: (code: string, keys?: readonly string[], args?: readonly Value[]) => Promise<unknown>;
}

interface TestEngine extends Disposable {
  readonly url: string;
  makeBusy: (name: string) => Promise<void>;
  makeLost: (name: string) => Promise<void>;
  makeUnreachable: (name?: string) => Promise<void>;
  restore: (name?: string) => Promise<void>;
}

interface Login {
  user?: string;
  password: string;
}

interface Leader {
  token: number;
  address: string;
  owner: string;
}

type Tls = Partial<Record<"ca" | "cert" | "key", string | Uint8Array>>;

interface ClientOptions {
  url?: string | readonly string[];
  bearerToken?: string | (() => string | Promise<string>);
  bearerTokenFile?: string;
  tls?: Tls;
  credentials?: () => Login | Promise<Login>;
  owner?: string;
  renewInWorker?: boolean;
  releaseOnExit?: boolean;
  closeTimeoutMs?: number;
  finishesOnStop?: boolean;
  metrics?: boolean | readonly string[];
  onWarning?: (warning: current.LeaseholdError) => void;
}

interface FollowOptions {
  signal?: AbortSignal;
}

interface LeaseOptions extends FollowOptions {
  ttlMs?: number;
  graceMs?: number;
  fenced?: boolean;
}

interface TryOptions extends LeaseOptions {
  mode?: "mutex" | "read" | "write" | "permits";
  permits?: number;
  of?: number;
  atLeastMs?: number;
  atMostMs?: number;
  payload?: string;
}

interface LockOptions extends TryOptions {
  timeoutMs?: number;
}

type MutexOptions = Omit<LockOptions, "mode" | "permits" | "of">;

interface PoolOptions extends MutexOptions {
  members: readonly string[];
}

interface JobOptions extends MutexOptions {
  perMs?: number;
  schedule?: string;
  timezone?: string;
  key?: string;
  attempts?: number;
  atMostOnce?: boolean;
  finishesOnStop?: boolean;
  polling?: boolean;
}

interface CampaignOptions extends LeaseOptions {
  address?: string;
  atMostMs?: number;
}

type ReserveOptions = Pick<TryOptions, "ttlMs" | "payload" | "fenced">;
type Extend = ((durationMs: number) => void) | undefined;
type Progress = "rolled-back" | "partial" | undefined;

/** Compiles if a `Given` can be used as an `Expected`. */
type Fits<Given extends Expected, Expected> = Given;

export type Types = [
  Fits<ErrorCode, current.ErrorCode>,
  Fits<current.Lease, Lease>,
  Fits<current.Lock, Lock & current.Lease>,
  Fits<current.Leader, Leader>,
  Fits<current.Client, AsyncDisposable>,
  Fits<current.LeaseholdError, Error & { code: current.ErrorCode }>,
  Fits<current.LeaseholdError["progress"], Progress>,
  Fits<Progress, current.LeaseholdError["progress"]>,
  Fits<current.Lease["extend"], Extend>,
  Fits<current.Leases["extend"], Extend>,
  // An application's own lease needs no `extend`.
  Fits<Lease, current.Lease>,
  Fits<current.Leases, Leases>,
  Fits<current.Locks, current.Leases & Omit<Lock, keyof Lease>>,
  Fits<current.PoolLease, current.Lease & { member: string }>,
  Fits<current.JobLease, current.Lease>,
  Fits<current.JobLease["scheduled"], Date | undefined>,
  // In both directions, because a `switch` over the reasons can be exhaustive.
  Fits<current.JobResult<Date>, JobResult<Date>>,
  Fits<JobResult<Date>, current.JobResult<Date>>,
  Fits<Pick<current.Run, keyof Run>, Run>,
  Fits<current.LockInfo, LockInfo>,
  Fits<current.TestEngine, TestEngine>,
  Fits<current.fence.FencedRedis, FencedRedis>,
  // Options still fit after one of them is removed, so `Pick` checks their names.
  Fits<ClientOptions, Pick<current.ClientOptions, keyof ClientOptions> & current.ClientOptions>,
  Fits<Tls, Pick<NonNullable<current.ClientOptions["tls"]>, keyof Tls>>,
  Fits<TryOptions, Pick<current.TryOptions, keyof TryOptions> & current.TryOptions>,
  Fits<LockOptions, Pick<current.LockOptions, keyof LockOptions> & current.LockOptions>,
  Fits<CampaignOptions, Pick<current.CampaignOptions, keyof CampaignOptions> & current.CampaignOptions>,
  Fits<FollowOptions, Pick<current.FollowOptions, keyof FollowOptions> & current.FollowOptions>,
  Fits<MutexOptions, Pick<current.MutexOptions, keyof MutexOptions> & current.MutexOptions>,
  Fits<PoolOptions, Pick<current.PoolOptions, keyof PoolOptions> & current.PoolOptions>,
  Fits<JobOptions, Pick<current.JobOptions, keyof JobOptions> & current.JobOptions>,
  Fits<ReserveOptions, Pick<current.ReserveOptions, keyof ReserveOptions> & current.ReserveOptions>,
  Fits<Login, Pick<current.Login, keyof Login> & current.Login>,
  Fits<{ table?: string }, Pick<current.fence.PgOptions, "table"> & current.fence.PgOptions>,
];

type Work<T, Argument = current.Lease> = (argument: Argument) => T;
type Names = readonly string[];
type Holders = current.Lease | current.Leases | readonly current.Lease[];
type PoolLock = current.Lock & current.PoolLease;

/** Each function has a released signature and calls the current one. */
export const signatures = (client: current.Client) => [
  (options?: current.ClientOptions): current.Client => new current.Client(options),
  <T>(name: string, work: Work<T>): Promise<Awaited<T>> => client.withLock(name, work),
  <T>(name: string, options: current.LockOptions, work: Work<T>): Promise<Awaited<T>> =>
    client.withLock(name, options, work),
  (name: string, options?: current.LockOptions): Promise<current.Lock> => client.acquire(name, options),
  (name: string, options?: current.TryOptions): Promise<current.Lock | null> =>
    client.tryAcquire(name, options),
  (name: string, options: current.CampaignOptions, work: Work<unknown>): Promise<void> =>
    client.campaign(name, options, work),
  (name: string, options?: current.FollowOptions): Promise<current.Leader | null> =>
    client.leader(name, options),
  (name: string, options?: current.FollowOptions): AsyncGenerator<current.Leader | null, void, void> =>
    client.follow(name, options),
  (name: string) => [
    new current.Client(),
    client.acquire(name),
    client.tryAcquire(name),
    client.leader(name),
    client.follow(name),
  ],
  (): Promise<void> => client.close(),
  (): string => client.metrics(),
  <T>(names: Names, work: Work<T, current.Leases>): Promise<Awaited<T>> => client.withLock(names, work),
  <T>(names: Names, options: current.MutexOptions, work: Work<T, current.Leases>): Promise<Awaited<T>> =>
    client.withLock(names, options, work),
  <T>(name: string, options: current.PoolOptions, work: Work<T, current.PoolLease>): Promise<Awaited<T>> =>
    client.withLock(name, options, work),
  (names: Names, options?: current.MutexOptions): Promise<current.Locks> => client.acquire(names, options),
  (name: string, options: current.PoolOptions): Promise<PoolLock> => client.acquire(name, options),
  (names: Names, options?: Omit<current.MutexOptions, "timeoutMs">): Promise<current.Locks | null> =>
    client.tryAcquire(names, options),
  (name: string, options: Omit<current.PoolOptions, "timeoutMs">): Promise<PoolLock | null> =>
    client.tryAcquire(name, options),
  <T>(
    name: string,
    options: current.JobOptions,
    work: Work<T, current.JobLease>,
  ): Promise<current.JobResult<Awaited<T>>> => client.runOnce(name, options, work),
  (name: string, durationMs: number, options?: current.ReserveOptions): Promise<number | null>[] => [
    client.reserve(name, durationMs),
    client.reserve(name, durationMs, options),
  ],
  (name: string, token: number): Promise<boolean> => client.endReservation(name, token),
  (name: string): Promise<current.Run[]> => client.history(name),
  (prefix?: string): Promise<current.LockInfo[]> => client.inspect(prefix),
  (options?: current.fence.PgOptions): string => current.fence.pgSchema(options),
  <D extends pg.Pool | pg.Client | pg.PoolClient, T>(
    lease: Holders,
    db: D,
    options: current.fence.PgOptions,
    work: Work<T, Pick<D, "query">>,
  ): Promise<Awaited<T>>[] => [current.fence.pg(lease, db, work), current.fence.pg(lease, db, options, work)],
  (lease: current.Lease, redis: Redis | Cluster, key: string): Promise<current.fence.FencedRedis> =>
    current.fence.ioredis(lease, redis, key),
  (names: Names, engine = new current.TestEngine()) => [
    client.acquire(names),
    client.tryAcquire(names),
    client.inspect(),
    current.fence.pgSchema(),
    engine.makeUnreachable(),
    engine.restore(),
  ],
];

test("`require` and `import` give the released exports", async () => {
  const load = createRequire(__filename);
  for (const { Client, LeaseholdError, TestEngine, fence } of [
    load("leasehold") as typeof current,
    await import("leasehold"),
  ]) {
    assert.equal(Client.name, "Client");
    assert.equal(Client, current.Client);
    assert.equal(LeaseholdError, current.LeaseholdError);
    assert.equal(TestEngine.name, "TestEngine");
    for (const name of ["pg", "pgSchema", "ioredis"] as const) assert.equal(typeof fence[name], "function");
  }
  assert.equal((load("leasehold/package.json") as { name: string }).name, "leasehold");
});

test("an error keeps its class, name and fields", () => {
  const error = new current.LeaseholdError("busy", "text", { cause: 1 });
  assert.ok(error instanceof Error);
  assert.deepEqual(
    [error.name, error.code, error.message, error.cause],
    ["LeaseholdError", "busy", "text", 1],
  );
  assert.equal(new current.LeaseholdError("lost", "text").cause, undefined);
});

/** The addon's results are JSON, so the compiler cannot compare them with their declarations. */
function assertTypes(value: object | undefined, keysOfType: Record<string, string>): void {
  for (const [type, keys] of Object.entries(keysOfType))
    for (const key of keys.split(" ")) assert.equal(typeof Reflect.get(value ?? {}, key), type, key);
}

test("the addon takes the released options, and its results have the released fields", async (t) => {
  await using client = new current.Client({ url: sqlite(t), closeTimeoutMs: 0, metrics: ["gpu/*"] });
  const options: Required<MutexOptions> = {
    ttlMs: 600_000,
    graceMs: 1000,
    fenced: true,
    atLeastMs: 0,
    atMostMs: 3_600_000,
    timeoutMs: 60_000,
    payload: "text",
    signal: t.signal,
  };
  await client.withLock("gpu", { ...options, members: ["0"] }, async ({ name, member, extend }) => {
    assert.equal(typeof extend, "function");
    assert.deepEqual([name, member], ["gpu/0", "0"]);
    const [lock] = await client.inspect();
    assertTypes(lock, { string: "name", number: "capacity" });
    assertTypes(lock?.claims[0], {
      string: "id owner payload",
      number: "weight token ageMs ttlLeftMs",
      boolean: "revoked looksDead",
    });
  });

  const migrate = () => client.runOnce("migrate", { ...options, key: "v1", attempts: 2 }, () => 7);
  const [first, second] = [await migrate(), await migrate()];
  assert.deepEqual([first.ran && first.result, second.ran || second.reason], [7, "done"]);
  const [run] = await client.history("migrate");
  assertTypes(run, { string: "owner end key", number: "token startedMs durationMs", boolean: "succeeded" });

  assert.ok((await client.runOnce("hourly", { perMs: 3_600_000, atMostOnce: true }, () => 7)).ran);
  const report = await client.runOnce(
    "report",
    { schedule: "* * * * *", timezone: "UTC", polling: true, finishesOnStop: true },
    (lease) => lease.scheduled,
  );
  assert.ok(report.ran && report.result instanceof Date);
  assertTypes((await client.history("report"))[0], { number: "scheduledMs" });
  assert.match(client.metrics(), /^leasehold_hold_duration_seconds_count\{.*group="gpu\/\*"/m);

  const stop = new AbortController();
  await client.runOnce("mail", { key: "1", signal: stop.signal }, () => stop.abort());
  assert.equal((await client.history("mail"))[0]?.end, "stopped");
});
