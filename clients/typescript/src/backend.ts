// What `Client` needs from its two backends: remote.ts for the service over HTTP, and native/ for the addon.

import type { Signal } from "./abort.js";
import type { Leader } from "./lease.js";
import type { Terms } from "./options.js";
import type { Warn } from "./warnings.js";

/** What `Client` provides to its backend. */
export interface Host {
  /** Aborted when the client is closed. */
  closed: Signal;
  warn: Warn;
  /** Aborts the signals of all work, and refuses further calls, because the process is exiting. */
  stop: () => void;
}

export interface Backend {
  /** Describes where the locks are stored, for warnings. It omits options such as a region, so two engines can have the same. */
  readonly space: string;
  /** Clients with an equal `identity` share their locks, unless `claimIds` shows otherwise. It may contain a password. */
  readonly identity: string;
  acquire(name: string, options: Terms): Promise<Grant>;
  /** Yields a grant for each term as leader, and never finishes. The caller releases a term before it asks for the next. */
  campaign(name: string, options: Terms): AsyncGenerator<Grant, void>;
  leader(name: string, signal: Signal): Promise<Leader | null>;
  /** Yields the current leader, and then each change, until it fails with the signal's reason. */
  follow(name: string, signal: Signal): AsyncGenerator<Leader | null, void>;
  /** Whether a caller waits for this lock; `null` if the engine does not list its waiters. It works until `close`. */
  hasWaiters(name: string): Promise<boolean | null>;
  /** Lists a lock's claims, or none if all clients would not see the same ids. It works until `close`. */
  claimIds?(name: string): Promise<string[]>;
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
  /** Moves the end of the maximum hold to `durationMs` from now. It does not revive a hold that has just ended. */
  extend(durationMs: number): void;
  /** Calls `onChange` when the result of `remainingMs` may have changed. */
  watch(onChange: () => void): void;
  /** Called when `remainingMs` has reached 0. Stops the renewals, and returns the cause of the loss. */
  expire(): string;
  /** Releases the locks, and never rejects. If the release reveals that a lock was already lost, it returns the cause. */
  release(hasFailed: boolean, wasStopped: boolean, exception?: string): Promise<string | undefined>;
  /** Replaces `release` if the application never received the lease: no minimum hold remains, and no job counts as run. */
  undo(): Promise<undefined>;
}
