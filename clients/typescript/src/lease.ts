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
  /**
   * Moves the limit of `atMostMs` to `durationMs` from now, unless the limit is already later. Call it in each round of work that
   * may hang. It does no I/O, and throws if the lock is lost or the term has ended. Locks that were taken together are extended
   * together.
   *
   * Every lease of a `Client` has this method. It is optional so that an application's own `Lease` objects can omit it.
   */
  readonly extend?: (durationMs: number) => void;
}

/** A held lock. It is renewed until it is released or lost. Leaving `await using` rejects with `lost` if the lock was lost. */
export interface Lock extends Lease, AsyncDisposable {
  /**
   * Releases the lock, and never rejects. If the service does not answer within 5 s, the call returns and the client keeps trying
   * in the background. If that fails too, the lock expires. A loss that only the release reveals goes to `onWarning`.
   * If a transaction of `fence.pg` has written under the lock and is still open, the lock is kept until that transaction ends.
   */
  release(): Promise<void>;
}

/** Several mutexes that are held together. */
export interface Leases extends Pick<Lease, "extend"> {
  /** In the order of their names in the call. */
  readonly leases: readonly Lease[];
  /** Aborted when any of them is lost. */
  readonly signal: AbortSignal;
}

export interface Locks extends Leases, Omit<Lock, keyof Lease> {}

export interface PoolLease extends Lease {
  readonly member: string;
}

export interface JobLease extends Lease {
  /** With a `schedule`, the time that this run is for. */
  readonly scheduled?: Date;
}

/**
 * The result of `runOnce`. Of the reasons for not running, only `done` means that this occurrence of the job has succeeded. With
 * `busy` and `unfinished`, another run has the lock, and its process may be dead. With `failed` and `died`, an earlier run has
 * failed or has lost the lock without recording its end, and `atMostOnce` forbids a second run.
 */
export type JobResult<T> =
  { ran: true; result: T } | { ran: false; reason: "done" | "busy" | "unfinished" | "failed" | "died" };

/** A recorded run of a job. */
export interface Run {
  owner: string;
  token: number;
  /** When the run started, in milliseconds since the Unix epoch. */
  startedMs: number;
  durationMs: number | null;
  /** With a `schedule`, the time that the run was for. */
  scheduledMs?: number | null;
  /** Such as `succeeded`, `failed` or `stopped`; `null` if no end is recorded. */
  end: string | null;
  succeeded: boolean;
  key: string | null;
}

/** A lock that is in use. */
export interface LockInfo {
  name: string;
  capacity: number;
  /** Its holders, and then its waiters, whose `token` is `null`. */
  claims: {
    id: string;
    owner: string;
    payload: string | null;
    weight: number;
    token: number | null;
    ageMs: number | null;
    ttlLeftMs: number | null;
    revoked: boolean;
    looksDead: boolean;
  }[];
}

/** A reservation as the engine lists it. */
export interface ReservationInfo {
  /** The lock's name, which is `POOL/MEMBER` for a pool. */
  name: string;
  token: number;
  /** An `ending` reservation has been ended, and keeps the lock until the work under it has stopped. */
  state: "idle" | "in-use" | "ending";
  /** When it expires, by this host's clock. Work under it can move that time. */
  until: Date;
  /** The label of the client that has made it. */
  owner: string;
  ownerId: string | null;
  payload: string | null;
  /** The label of the client that works under it. */
  worker: string | null;
}

/** The holder of an election's lock. */
export interface Leader {
  /** The fencing token of the leader's term. */
  token: number;
  /** The `address` of its campaign, or an empty string. */
  address: string;
  owner: string;
}
