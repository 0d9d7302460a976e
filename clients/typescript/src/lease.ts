/// <reference lib="esnext.disposable" preserve="true" />

/** What the work under a lock receives. */
export interface Lease {
  readonly name: string;
  /** The fencing token, which rises with each holder. Pass it to the storage, so that it can reject an earlier holder. */
  readonly token: number;
  /**
   * Aborted when the work must stop. Its `aborted` and `throwIfAborted()` read the clock, so they are right even while the event
   * loop is blocked.
   */
  readonly signal: AbortSignal;
}

/** A held lock. It is renewed until it is released or lost. */
export interface Lock extends Lease, AsyncDisposable {
  /**
   * Releases the lock. It never rejects: if the service does not answer within 5 s, the client keeps trying in the background, and
   * otherwise the lock expires.
   */
  release(): Promise<void>;
}

/** The holder of an election's lock. */
export interface Leader {
  /** The number of its term. */
  token: number;
  /** The `address` of its campaign, or an empty string. */
  address: string;
  owner: string;
}
