import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

/** How long anything may take before a test fails instead of hanging. */
export const BOUND_MS = 60_000;

// The tests use only their own servers, whatever the developer has configured.
for (const name of ["URL", "BEARER_TOKEN", "ENGINE", "ENGINE_FILE", "CONFIG", "CHECKS", "FINISHES_ON_STOP"]) {
  Reflect.deleteProperty(process.env, `LEASEHOLD_${name}`);
}

const cleanups = new WeakMap<TestContext, (() => unknown)[]>();

/** Runs `cleanup` after the test, in reverse order: clients close before their servers stop. */
export function defer(t: TestContext, cleanup: () => unknown): void {
  const list = cleanups.get(t) ?? [];
  if (list.length === 0) {
    cleanups.set(t, list);
    t.after(async () => {
      for (const next of list.reverse()) await next();
    });
  }
  list.push(cleanup);
}

export function temporaryDirectory(t: TestContext): string {
  const directory = mkdtempSync(join(tmpdir(), "leasehold-"));
  defer(t, () => rmSync(directory, { recursive: true }));
  return directory;
}

/** Polls until `probe` returns something truthy, and returns that. */
export async function eventually<T>(probe: () => T | Promise<T>): Promise<NonNullable<T>> {
  const giveUp = performance.now() + BOUND_MS;
  for (;;) {
    const value = await probe();
    if (value) return value;
    if (performance.now() > giveUp) throw new Error(`it did not happen: ${probe.toString()}`);
    await sleep(20);
  }
}

export async function freePort(): Promise<number> {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  await once(server.close(), "close");
  return port;
}

export function blockEventLoop(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

/** A child process, which is killed after the test. */
export class Process {
  /** Its stdout and stderr so far. */
  output = "";
  /** Its exit code, or the signal that ended it. */
  readonly ended: Promise<number | string>;
  readonly child: ChildProcessWithoutNullStreams;
  #hasEnded = false;

  constructor(t: TestContext, program: string, args: string[], env: NodeJS.ProcessEnv = {}) {
    this.child = spawn(program, args, { env: { ...process.env, ...env } });
    for (const stream of [this.child.stdout, this.child.stderr]) {
      stream.setEncoding("utf8").on("data", (text: string) => (this.output += text));
    }
    this.child.on("error", (error) => (this.output += error.message));
    this.ended = new Promise((resolve) => {
      this.child.on("close", (code, signal) => {
        this.#hasEnded = true;
        resolve(code ?? String(signal));
      });
    });
    defer(t, () => this.kill("SIGKILL"));
  }

  /** Starts one of test/programs. */
  static node(t: TestContext, program: string, args: string[], env: NodeJS.ProcessEnv): Process {
    return new Process(t, process.execPath, [join(__dirname, "../programs", `${program}.js`), ...args], env);
  }

  /** Waits for matching output, and returns its first group. */
  async says(pattern: RegExp): Promise<string> {
    await eventually(() => this.#hasEnded || pattern.test(this.output));
    const match = pattern.exec(this.output);
    if (!match) throw new Error(`${this.child.spawnfile} ended without ${pattern.source}: ${this.output}`);
    return match[1] ?? "";
  }

  kill(signal: NodeJS.Signals): Promise<number | string> {
    this.child.kill(signal);
    return this.ended;
  }
}
