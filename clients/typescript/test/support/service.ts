import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { join, resolve } from "node:path";
import type { TestContext } from "node:test";

import { Client, type ClientOptions, type LeaseholdError, type Lock, type LockOptions } from "leasehold";

import { defer, eventually, Process, temporaryDirectory } from "./process.js";

export const CHECKOUT = resolve(__dirname, "../../../..");
export const BINARY =
  process.env.LEASEHOLD_BINARY ??
  resolve(CHECKOUT, process.env.CARGO_TARGET_DIR ?? "target", "debug/leasehold");

/** A TTL that no test outlasts, so a lock is free only if it was released. */
export const LONG = { ttlMs: 3_600_000 };

interface Listed {
  id: string;
  token: number | null;
  owner: string;
  ttl_left_ms: number | null;
}

export interface ServeOptions {
  engine?: string;
  port?: number;
  args?: string[];
  binary?: string;
  bearerToken?: string;
}

/** A real `leasehold serve`, by default on a SQLite file of its own. */
export class Service {
  private constructor(
    private readonly t: TestContext,
    private readonly options: ServeOptions,
    readonly url: string,
    public process: Process,
  ) {}

  static async start(t: TestContext, options: ServeOptions = {}): Promise<Service> {
    const { engine = `sqlite:${join(temporaryDirectory(t), "service.db")}`, port = 0, args = [] } = options;
    const all = ["serve", "--engine", engine, "--listen", `127.0.0.1:${port}`, ...args];
    const process = new Process(t, options.binary ?? BINARY, all);
    const url = await process.says(/listening on (\S+)\n/);
    return new Service(t, { ...options, engine, port: Number(new URL(url).port) }, url, process);
  }

  /** Starts it again at the same address, after it was killed. */
  async restart(): Promise<void> {
    this.process = (await Service.start(this.t, this.options)).process;
  }

  client(options: ClientOptions = {}): TestClient {
    return client(this.t, { url: this.url, ...options });
  }

  async lock(name: string): Promise<{ holders: Listed[]; waiters: Listed[] }> {
    const response = await this.fetch(`/v1/lock?name=${encodeURIComponent(name)}`);
    assert.equal(response.status, 200);
    return (await response.json()) as { holders: Listed[]; waiters: Listed[] };
  }

  async hasWaiters(name: string, count: number): Promise<void> {
    await eventually(async () => (await this.lock(name)).waiters.length === count);
  }

  async assertFree(name: string): Promise<void> {
    const { holders, waiters } = await this.lock(name);
    assert.deepEqual([...holders, ...waiters], []);
  }

  async post(route: string, body: object): Promise<void> {
    const response = await this.fetch(`/v1/${route}`, body);
    assert.ok(response.ok, await response.text());
  }

  fetch(path: string, body?: object, bearerToken = this.options.bearerToken): Promise<Response> {
    const headers = {
      "Content-Type": "application/json",
      // A test may block its event loop or restart the service, which would leave a stale connection.
      Connection: "close",
      ...(bearerToken && { Authorization: `Bearer ${bearerToken}` }),
    };
    return fetch(this.url + path, { headers, ...(body && { method: "POST", body: JSON.stringify(body) }) });
  }
}

export type TestClient = Client & { warnings: LeaseholdError[] };

/** A client that collects its warnings, and is closed after the test, with the locks that the test has left. */
export function client(t: TestContext, options: ClientOptions): TestClient {
  const warnings: LeaseholdError[] = [];
  const client = new Client({
    onWarning: (warning) => warnings.push(warning),
    closeTimeoutMs: 0,
    ...options,
  });
  const [locks, take] = [[] as Lock[], client.acquire.bind(client)];
  const acquire = async (name: string, options?: LockOptions) => {
    const lock = await take(name, options);
    locks.push(lock);
    return lock;
  };
  defer(t, async () => {
    await Promise.all([client.close(), ...locks.map((lock) => lock.release())]);
    // The first call may have left locks held, and then it has not waited for the engine's files to close.
    await client.close();
  });
  return Object.assign(client, { warnings }, { acquire } as object);
}

/** The same, created while an environment variable has this value. */
export function clientWith(
  t: TestContext,
  variable: string,
  value: string,
  options: ClientOptions = {},
): TestClient {
  process.env[variable] = value;
  try {
    return client(t, { url: "memory:", ...options });
  } finally {
    Reflect.deleteProperty(process.env, variable);
  }
}

export async function warns({ warnings }: TestClient, pattern: RegExp): Promise<void> {
  await eventually(() => warnings.some(({ message }) => pattern.test(message)));
}

/** A tokens file, whose tokens all belong to one principal. */
export class Tokens {
  readonly args: string[];

  constructor(t: TestContext) {
    this.args = ["--tokens", join(temporaryDirectory(t), "tokens.json")];
  }

  create(...args: string[]): string {
    return this.#run("create", "shop", "--rights", "read,lock,admin", ...args);
  }

  async revoke(token: string, service: Service): Promise<void> {
    this.#run("revoke", token);
    await eventually(async () => (await service.fetch("/v1/info", undefined, token)).status === 401);
  }

  #run(...args: string[]): string {
    return execFileSync(BINARY, ["token", ...args, ...this.args], { encoding: "utf8", stdio: "pipe" }).trim();
  }
}

export async function aborted(signal: AbortSignal): Promise<LeaseholdError> {
  if (!signal.aborted) await new Promise((resolve) => signal.addEventListener("abort", resolve));
  return signal.reason as LeaseholdError;
}
