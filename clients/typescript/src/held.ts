import type { Grant } from "./backend.js";
import type { Checks } from "./checks.js";
import { LeaseholdError } from "./errors.js";
import type { Transaction } from "./fence/transaction.js";
import { identifyAcrossCopies, sharedKey } from "./global.js";
import type { Lease, Leases } from "./lease.js";
import { countRefusal } from "./native/session.js";
import { checkDuration } from "./options.js";
import { Timer } from "./time.js";
import { type Warn, warning } from "./warnings.js";

/** How long a release is awaited before it continues in the background. */
const RELEASE_WAIT_MS = 5000;
/**
 * The same limit for a lost lock. It is shorter, because the service is probably down, and the caller should learn of the loss
 * soon.
 */
const LOST_RELEASE_WAIT_MS = 1000;

const HELD = Symbol("held");
/** The property of a signal by which the fences of all copies find its `Held`. */
const OWNER = sharedKey("owner");

/** A lock from its grant to its release: it watches the deadline, and owns the signal of the work. */
export class Held {
  /**
   * The getter of `signal`, which all leases share. With a closure for each lease, V8 would keep the closure, and the whole hold
   * with it, until a full garbage collection.
   */
  static readonly #signalProperty = {
    configurable: true,
    enumerable: true,
    get(this: { [HELD]: Held }) {
      return this[HELD].#signal();
    },
  };

  /** Whether the application has received the lease. Until then, a release undoes the acquisition. */
  isDelivered = false;
  /** Counts in the metrics of the copy that took the lock, because the fence's copy may not have loaded the addon. */
  readonly countRefusal = countRefusal;
  /** Whether a commit or a Redis write has been sent under this lock, or a transaction has outlived it. */
  #mayHaveCommitted = false;
  /** For each fenced transaction that is running under this lock, the locks that its fence was given. */
  readonly fences = new Set<Held[]>();
  /** The transactions that have written under this lock, and have not ended. */
  readonly writers = new Set<Transaction>();
  /** Why the lock was lost. */
  cause: string | undefined;
  /** Whether a fence has refused its transaction after this lock was lost. */
  #wasRefused = false;
  /**
   * For a job: whether its work was asked to stop, by an abort or a signal to the process. The release passes this on to the
   * job's record.
   */
  wasStopped = false;
  /** The type of what a job's function has thrown. */
  exception: string | undefined;
  /** Callbacks that run when the lock is lost, and when it is released. */
  readonly onEnd = new Set<() => void>();
  readonly locks: Grant["locks"];
  #work: AbortController | undefined;
  /** Returns the reason to abort the work's signal with. Only the first call of `interrupt` sets it. */
  #reason: (() => unknown) | undefined;
  #timer: Timer | undefined;
  #lost: LeaseholdError | undefined;
  #released: Promise<void> | undefined;

  constructor(
    readonly grant: Grant,
    readonly onWarning: Warn,
    readonly checks: Checks | undefined,
  ) {
    this.locks = grant.locks;
  }

  static of(signal: AbortSignal): Held | undefined {
    return (Object(signal) as Record<symbol, Held>)[OWNER];
  }

  /**
   * Builds the `Lease` for the work. Its signal is created when it is first read, because creating a signal and watching the
   * deadline are costly for a short hold.
   */
  lease({ name, token } = this.locks[0]): Lease {
    const lease = Object.defineProperty(this.withExtend({ name, token }), HELD, { value: this });
    return Object.assign(
      Object.defineProperty(lease, "signal", Held.#signalProperty),
      this.grant.details,
    ) as Lease;
  }

  leases(): Leases {
    return this.withExtend({ leases: this.locks.map((lock) => this.lease(lock)), signal: this.#signal() });
  }

  /** `extend` is not enumerable, so that a copy of a lease's data can be cloned or posted to a worker. */
  withExtend<T>(lease: T): T {
    return Object.defineProperty(lease, "extend", {
      value: this.#extend,
      writable: true,
      configurable: true,
    });
  }

  /** Reads the clock, and returns the error if the lock was lost before its release. A loss is final. */
  loss(): LeaseholdError | undefined {
    if (!this.#isLost() || !this.#lost) return undefined;
    // This has no effect once an enclosing block has made the property read-only.
    Reflect.set(this.#lost, "progress", this.#wasRefused && !this.mayCommit ? "rolled-back" : "partial");
    return this.#lost;
  }

  /** Whether a fenced write under this lock may have been stored, or a fence whose locks are all held can still commit. */
  get mayCommit(): boolean {
    return this.#mayHaveCommitted || [...this.fences].some((locks) => locks.every((held) => held.isHeld));
  }

  /** It is public, because a `Held` of another copy cannot read this one's private fields. */
  get isHeld(): boolean {
    return !this.#isLost() && !this.#released;
  }

  /** Records that a fence has refused its transaction. It counts only after a loss, because the work has seen any earlier refusal. */
  noteRefusal(): void {
    this.#wasRefused ||= this.#isLost();
    this.loss();
  }

  /** Records that a write under this lock may be stored. */
  noteCommit(): void {
    this.#mayHaveCommitted = true;
    if (this.#lost) this.loss();
  }

  /** Makes a loss call `onEnd` at once, even if nothing reads the signal. */
  watch(): void {
    this.#signal();
  }

  /** Emits a warning about the work under this lock. */
  warn(doubt: string): void {
    this.onWarning(warning(`${this.#subject()}: ${doubt}`));
  }

  /** Throws unless the lock is still held. */
  check(): void {
    const error = this.loss() ?? (this.#released && this.#releasedError());
    if (error) throw error;
  }

  readonly #extend = (durationMs: number): void => {
    checkDuration(durationMs);
    this.check();
    this.grant.extend(durationMs);
    this.check();
  };

  /** Whether the work has accessed its signal, and that signal was aborted for a reason other than the release. */
  get isInterrupted(): boolean {
    return !this.#released && !!this.#work?.signal.aborted;
  }

  /** Asks the work to stop. The lock is still renewed until it is released. */
  interrupt(reason: () => unknown): void {
    if (this.#reason) return;
    this.#reason = reason;
    this.#work?.abort(reason());
  }

  /**
   * Releases the lock, even a lost one, because the engine may still keep that for a while. Afterwards, `loss()` also returns a
   * loss that the release has revealed.
   */
  release(hasFailed = false): Promise<void> {
    const isLost = !!(this.isDelivered ? this.loss() : this.#lost);
    if (this.#released) return this.#released;
    let end!: () => void;
    this.#released = new Promise((resolve) => (end = resolve));
    // Abort the work's signal first, so that its listeners run before another holder can get the lock.
    this.interrupt(() => this.#releasedError());
    for (const callback of this.onEnd) callback();
    const released = this.isDelivered
      ? this.grant.release(hasFailed || isLost, this.wasStopped && !isLost, this.exception)
      : this.grant.undo();
    void released.then((cause) => {
      this.#timer?.clear();
      if (cause !== undefined && !isLost) this.lose(cause);
      end();
    });
    this.#timer?.clear();
    this.#timer = new Timer(isLost ? LOST_RELEASE_WAIT_MS : RELEASE_WAIT_MS, end);
    return this.#released;
  }

  #signal(): AbortSignal {
    if (this.#work) return this.#work.signal;
    const { signal } = (this.#work = new AbortController());
    Object.defineProperty(signal, OWNER, { value: this });
    if (this.#reason) this.#work.abort(this.#reason());
    if (this.isHeld) {
      checkOnRead(signal, () => this.loss());
      this.grant.watch(() => this.loss());
      this.#watchDeadline();
    }
    return signal;
  }

  #watchDeadline(): void {
    this.#timer = new Timer(this.grant.remainingMs(), () => {
      if (!this.loss()) this.#watchDeadline();
    });
  }

  #isLost(): boolean {
    if (!this.#lost && !this.#released && this.grant.remainingMs() <= 0) this.lose(this.grant.expire());
    return !!this.#lost;
  }

  /** Counts the lock as lost from now on. */
  lose(cause: string): void {
    this.cause = cause;
    this.#lost = new LeaseholdError("lost", `lost ${this.#subject()}: ${cause}`);
    this.#timer?.clear();
    this.interrupt(() => this.#lost);
    for (const callback of this.onEnd) callback();
  }

  #releasedError(): LeaseholdError {
    return new LeaseholdError("released", `${this.#subject()} has been released`);
  }

  #subject(): string {
    return `the lock \`${this.locks.map(({ name }) => name).join("` or `")}\``;
  }
}
identifyAcrossCopies(Held, "held");

/**
 * Runs `check` whenever the signal's state is read. No timer fires during synchronous work, so a plain signal would let the first
 * request after such work start although the lease has ended.
 */
function checkOnRead(signal: AbortSignal, check: () => void): void {
  const prototype = Object.getPrototypeOf(signal) as AbortSignal;
  for (const property of ["aborted", "reason"]) {
    const get = (): unknown => {
      check();
      return Reflect.get(prototype, property, signal);
    };
    Object.defineProperty(signal, property, { get });
  }
  const throwIfAborted = () => {
    if (signal.aborted) throw signal.reason;
  };
  Object.defineProperty(signal, "throwIfAborted", { value: throwIfAborted });
}
