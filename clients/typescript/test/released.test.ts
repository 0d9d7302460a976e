// A program written against the package of commit 2d243c0d keeps compiling and running. The declarations are frozen, and they
// allow additions. If this file does not compile, change the package: see dev/compat/README.md.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";

import * as current from "leasehold";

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
  | "not-leasehold";

interface Lease {
  readonly name: string;
  readonly token: number;
  readonly signal: AbortSignal;
}

interface Lock extends Lease, AsyncDisposable {
  release: () => Promise<void>;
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
  owner?: string;
  renewInWorker?: boolean;
  releaseOnExit?: boolean;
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
  payload?: string;
}

interface LockOptions extends TryOptions {
  timeoutMs?: number;
}

interface CampaignOptions extends LeaseOptions {
  address?: string;
}

/** Compiles if a `Given` can be used as an `Expected`. */
type Fits<Given extends Expected, Expected> = Given;

export type Types = [
  Fits<ErrorCode, current.ErrorCode>,
  Fits<current.Lease, Lease>,
  Fits<current.Lock, Lock & current.Lease>,
  Fits<current.Leader, Leader>,
  Fits<current.Client, AsyncDisposable>,
  Fits<current.LeaseholdError, Error & { code: current.ErrorCode }>,
  // Options still fit after one of them is removed, so `Pick` checks their names.
  Fits<ClientOptions, Pick<current.ClientOptions, keyof ClientOptions> & current.ClientOptions>,
  Fits<Tls, Pick<NonNullable<current.ClientOptions["tls"]>, keyof Tls>>,
  Fits<TryOptions, Pick<current.TryOptions, keyof TryOptions> & current.TryOptions>,
  Fits<LockOptions, Pick<current.LockOptions, keyof LockOptions> & current.LockOptions>,
  Fits<CampaignOptions, Pick<current.CampaignOptions, keyof CampaignOptions> & current.CampaignOptions>,
  Fits<FollowOptions, Pick<current.FollowOptions, keyof FollowOptions> & current.FollowOptions>,
];

type Work<T> = (lease: current.Lease) => T;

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
];

test("`require` and `import` give the released exports", async () => {
  const load = createRequire(__filename);
  for (const { Client, LeaseholdError } of [load("leasehold") as typeof current, await import("leasehold")]) {
    assert.equal(Client.name, "Client");
    assert.equal(Client, current.Client);
    assert.equal(LeaseholdError, current.LeaseholdError);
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
