import { spawn } from "node:child_process";
import { once } from "node:events";
import { dirname, join } from "node:path";
import { createInterface } from "node:readline";
import type { TestContext } from "node:test";

import { Process, temporaryDirectory } from "./process.js";
import { BINARY } from "./service.js";

export const LIBRARY = join(dirname(BINARY), "libleasehold_node.so");
/** Where `npm run build:tests` puts the addon. */
export const ADDON = join(__dirname, "../node_modules/leasehold-native");

export function sqlite(t: TestContext): string {
  return `sqlite:${join(temporaryDirectory(t), "locks.db")}`;
}

/** Starts a server of the testkit, such as `postgres`. */
export async function startServer(kind: string) {
  const child = spawn(join(dirname(BINARY), "examples/server"), [kind], {
    stdio: ["pipe", "pipe", "inherit"],
  });
  const ended = once(child, "close");
  const stop = async () => {
    child.stdin.end();
    await ended;
  };
  for await (const url of createInterface(child.stdout)) return { url, stop };
  throw new Error(`${kind} did not start`);
}

/** Runs an ES module that can load both packages. */
export function evaluate(t: TestContext, code: string, env: NodeJS.ProcessEnv = {}): Process {
  const args = ["--expose-gc", "--input-type=module", "--eval", code];
  return new Process(t, process.execPath, args, {
    NODE_PATH: dirname(ADDON),
    XDG_STATE_HOME: temporaryDirectory(t),
    ...env,
  });
}
