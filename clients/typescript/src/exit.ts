// Ends the remaining claims at exit, except those under which work may still be running.

import type { Claim } from "./claim.js";
import { messageOf } from "./errors.js";
import type { Settings } from "./settings.js";
import { signals } from "./signals.js";
import { startWorker } from "./thread.js";

/** How long the releases may delay the process's exit. */
const EXIT_WAIT_MS = 3000;

export interface Owner {
  settings: Settings;
  /** The claims that the application holds, and has not begun to release. */
  inUse: Set<Claim>;
  /** Aborts the signals of its work, and stops it from taking locks. */
  stop(): void;
}

const owners = new Map<Owner, Set<Claim>>();

/** Registers the claim for release at process exit. Returns a function that unregisters it. */
export function releaseAtExit(owner: Owner, claim: Claim): () => void {
  signals.addCleanup(releaseAll);
  const claims = owners.get(owner) ?? new Set();
  owners.set(owner, claims.add(claim));
  return () => {
    if (claims.delete(claim) && claims.size === 0) owners.delete(owner);
    if (owners.size === 0) signals.removeCleanup(releaseAll);
  };
}

/** The event loop has ended at exit, so a worker thread sends the requests while this thread blocks. */
function releaseAll(isIdle: boolean): void {
  const clients = [...owners]
    .map(([{ settings, inUse }, claims]) => ({
      settings,
      claims: [...claims].filter((claim) => isIdle || !inUse.has(claim)),
    }))
    .filter(({ claims }) => claims.length > 0);
  for (const owner of owners.keys()) owner.stop();
  owners.clear();
  if (clients.length === 0) return;
  try {
    const done = new Int32Array(new SharedArrayBuffer(4));
    startWorker({ type: "release", clients, done }).unref();
    Atomics.wait(done, 0, 0, EXIT_WAIT_MS);
  } catch (error) {
    // `process.emitWarning` would need the event loop.
    console.error(`leasehold: the locks expire instead of being released: ${messageOf(error)}`);
  }
}
