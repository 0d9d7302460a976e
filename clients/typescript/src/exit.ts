// Releases the remaining claims when the process ends.

import { constants } from "node:os";

import type { Claim } from "./claim.js";
import { messageOf } from "./errors.js";
import type { Settings } from "./settings.js";
import { startWorker } from "./thread.js";

/** The longest delay of the exit. */
const EXIT_WAIT_MS = 3000;
const SIGNALS = ["SIGINT", "SIGTERM", "SIGHUP"] as const;

export interface Owner {
  settings: Settings;
  /** Aborts the signals of its work, and stops it from taking locks. */
  stop(): void;
}

const owners = new Map<Owner, Set<Claim>>();
const cleanups = new Set<() => void>();

/** Runs `cleanup` at exit, and before a signal ends the process. */
export function atExit(cleanup: () => void): void {
  // The listeners stay for good, because Node drops a signal that arrives just before its listener is removed.
  if (cleanups.size === 0) {
    process.on("exit", cleanUp);
    for (const signal of SIGNALS) listen(signal);
  }
  cleanups.add(cleanup);
}

function cleanUp(): void {
  for (const cleanup of cleanups) cleanup();
}

/** Has the claim released at exit, until the returned function is called. */
export function releaseAtExit(owner: Owner, claim: Claim): () => void {
  atExit(releaseAll);
  const claims = owners.get(owner) ?? new Set();
  owners.set(owner, claims.add(claim));
  return () => {
    if (claims.delete(claim) && claims.size === 0) owners.delete(owner);
  };
}

/** The event loop has ended at exit, so a worker thread sends the requests while this thread blocks. */
function releaseAll(): void {
  if (owners.size === 0) return;
  const clients = [...owners].map(([{ settings }, claims]) => ({ settings, claims: [...claims] }));
  for (const owner of owners.keys()) owner.stop();
  owners.clear();
  try {
    const done = new Int32Array(new SharedArrayBuffer(4));
    startWorker({ type: "release", clients, done }).unref();
    Atomics.wait(done, 0, 0, EXIT_WAIT_MS);
  } catch (error) {
    // `process.emitWarning` would need the event loop.
    console.error(`leasehold: the locks expire instead of being released: ${messageOf(error)}`);
  }
}

/**
 * Replaces the default action of a signal, which would end the process without the event `exit`.
 *
 * If the application handles the signal, its work may continue, so nothing is released. This listener then withdraws until it is
 * the only one again, because libraries such as signal-exit end the process only if they see no other listener.
 */
function listen(signal: (typeof SIGNALS)[number]): void {
  const resume = (event: string | symbol) => {
    if (event !== signal || process.listenerCount(signal) > 0) return;
    process.off("removeListener", resume);
    listen(signal);
  };
  const onSignal = () => {
    const isAlone = process.listenerCount(signal) === 1;
    process.off(signal, onSignal);
    if (!isAlone) {
      process.on("removeListener", resume);
      return;
    }
    cleanUp();
    // Another copy of this package has resumed, and must get the signal too.
    const hasSuccessor = process.listenerCount(signal) > 0;
    process.kill(process.pid, signal);
    // Process 1 of a container ignores a signal that has no handler.
    if (!hasSuccessor) process.exit(128 + constants.signals[signal]);
  };
  // It must run first, because a listener from `process.once` is no longer counted afterwards.
  process.prependListener(signal, onSignal);
}
