// What `Client` needs from its two backends: remote.ts for the service over HTTP, and native/ for the addon.

import type { Signal } from "./abort.js";
import type { Leader } from "./lease.js";
import type { Terms } from "./options.js";
import type { Warn } from "./warnings.js";

/** What a backend gets from its client. */
export interface Host {
  /** Aborted when the client is closed. */
  closed: Signal;
  warn: Warn;
  /** Aborts the signals of all work, and refuses further calls, because the process is exiting. */
  stop: () => void;
}

export interface Backend {
  /** Equal for clients that are known to share their locks. */
  readonly space: string;
  acquire(name: string, options: Terms): Promise<Grant>;
  /** Yields each term, without end. The caller releases one before it asks for the next. */
  campaign(name: string, options: Terms): AsyncGenerator<Grant, void>;
  leader(name: string, signal: Signal): Promise<Leader | null>;
  /** Yields the current leader, and then each change, until it fails with the signal's reason. */
  follow(name: string, signal: Signal): AsyncGenerator<Leader | null, void>;
  close(): Promise<void>;
}

export interface GrantedLock {
  name: string;
  token: number;
  mode: "exclusive" | "shared" | "permit";
}

/** One or several locks, which the backend renews until they are lost or released. */
export interface Grant {
  readonly locks: readonly [GrantedLock, ...GrantedLock[]];
  /** Further fields of the lease, such as a pool's member. */
  readonly details?: object;
  /** How long the work may continue without another renewal. */
  remainingMs(): number;
  /** Moves the maximum hold. A hold that has just ended stays so. */
  extend(durationMs: number): void;
  /** Calls back when that may have changed. */
  watch(onChange: () => void): void;
  /** Stops renewing once no time remains, and returns the cause. */
  expire(): string;
  /** Never rejects. Returns the cause of a loss that the release has revealed. */
  release(hasFailed: boolean, wasStopped: boolean): Promise<string | undefined>;
}
