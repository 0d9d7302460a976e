// Finds the package `leasehold-native`, whose source is clients/node.

import modules from "node:module";
import { resolve } from "node:path";

import { LeaseholdError, messageOf } from "../errors.js";
import { VERSION } from "../global.js";

const PACKAGE = "leasehold-native";
export const INSTALL = `run \`npm install ${PACKAGE}@${VERSION}\``;

/** clients/binding/README.md lists the messages and the events, which are JSON. */
export interface RawSession {
  request(message: string): string;
  events(): string;
  remainingMs(hold: number): number;
  isCurrent(term: number): boolean;
  flush(): void;
}

interface Addon {
  version: string;
  Session: new (onEvents: () => void) => RawSession;
}

export function loadAddon(): Addon {
  let addon;
  try {
    addon = find();
  } catch (cause) {
    throw new LeaseholdError("unsupported", `cannot load ${PACKAGE}: ${messageOf(cause)}`, { cause });
  }
  // The messages between the two packages are private, so their versions must be equal.
  if (addon?.version === VERSION) return addon;
  const problem = addon ? `but its version is ${addon.version}` : "which is not installed";
  throw new LeaseholdError(
    "unsupported",
    `an engine's URL needs the package ${PACKAGE}, ${problem}; ${INSTALL}`,
  );
}

function find(): Addon | undefined {
  // A bundler cannot include a native library, and must not recognize this as an import.
  const createRequire = Reflect.get(modules, "createRequire");
  // In a bundle, `__filename` is missing or is not a real path, so the main script and the working directory are tried too.
  for (const origin of [typeof __filename === "string" && __filename, process.argv[1], "index.js"]) {
    try {
      if (origin) return createRequire(resolve(/* turbopackIgnore: true */ origin))(PACKAGE) as Addon;
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== "MODULE_NOT_FOUND") throw error;
    }
  }
  return undefined;
}
