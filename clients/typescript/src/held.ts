import type { Grant } from "./acquire.js";
import { release } from "./claim.js";
import { LeaseholdError } from "./errors.js";
import type { Lease } from "./lease.js";
import { Deadline, type Renewer } from "./renewal.js";
import type { Service } from "./service.js";
import { Timer, within } from "./time.js";

/** How long a release is awaited before it continues in the background. */
const RELEASE_WAIT_MS = 5000;
/** The same for a lost lock, whose caller should learn of the loss soon although the service is probably down. */
const LOST_RELEASE_WAIT_MS = 1000;

/** A lock from its grant to its release: it watches the deadline, and owns the signal of the work. */
export class Held {
  readonly #work = new AbortController();
  readonly #deadline: Deadline;
  readonly #stopRenewing: () => void;
  #timer: Timer | undefined;
  #renewalFailure: string | undefined;
  #lost: LeaseholdError | undefined;
  #released: Promise<void> | undefined;

  constructor(
    private readonly service: Service,
    private readonly grant: Grant,
    renewer: Renewer,
  ) {
    this.#deadline = Deadline.at(grant.times.deadline);
    this.#stopRenewing = renewer({
      hold: grant.hold,
      renewAt: grant.times.renewAt,
      deadline: this.#deadline,
      onResult: (failure) => {
        this.#renewalFailure = failure;
        this.loss();
      },
    });
    checkOnRead(this.#work.signal, () => this.loss());
    this.#watch();
  }

  get lease(): Lease {
    return { name: this.grant.hold.claim.name, token: this.grant.hold.token, signal: this.#work.signal };
  }

  /** Reads the clock, and returns the error if the lock was lost before its release. A loss is final. */
  loss(): LeaseholdError | undefined {
    if (this.#lost || this.#released || this.#deadline.remainingMs > 0) return this.#lost;
    const cause = this.#deadline.isGone
      ? "it has expired at the service, or was revoked"
      : `no renewal succeeded in time: ${this.#renewalFailure ?? "the service did not answer, or the event loop was blocked (see `renewInWorker`)"}`;
    this.#lost = new LeaseholdError("lost", `lost the lock \`${this.lease.name}\`: ${cause}`);
    this.#stop(this.#lost);
    return this.#lost;
  }

  /** Asks the work to stop. The lock is still renewed until it is released. */
  interrupt(reason: unknown): void {
    this.#work.abort(reason);
  }

  /** A lost lock is released too, because the service may still keep it for a while. */
  release(): Promise<void> {
    if (this.#released) return this.#released;
    const waitMs = this.loss() ? LOST_RELEASE_WAIT_MS : RELEASE_WAIT_MS;
    // The request starts in a microtask, after the listeners of the signal have run.
    const released = Promise.resolve().then(() => release(this.service, this.grant.hold.claim));
    this.#released = within(waitMs, released.then(this.grant.untrack));
    this.#stop(new LeaseholdError("released", `the lock \`${this.lease.name}\` has been released`));
    return this.#released;
  }

  #watch(): void {
    this.#timer = new Timer(this.#deadline.remainingMs, () => {
      if (!this.loss()) this.#watch();
    });
  }

  #stop(reason: LeaseholdError): void {
    this.#timer?.clear();
    this.#stopRenewing();
    this.#work.abort(reason);
  }
}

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
