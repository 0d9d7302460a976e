import type { Grant } from "../backend.js";
import { type LeaseholdError, messageOf } from "../errors.js";
import { type Listener, session } from "./session.js";

export interface Granted {
  status: "held";
  hold: number;
  grants: Grant["locks"];
  member: string | null;
  scheduledMs: number | null;
}

/**
 * A hold in the addon, which tracks the deadline. It takes an explicit message to release the hold, so garbage collection never
 * releases it.
 */
export class NativeGrant implements Grant {
  readonly locks: Grant["locks"];
  protected readonly hold: number;
  /** The longest remaining time seen so far, as an estimate of the lease. The grace period is at most a third of it. */
  #leaseMs = 0;

  constructor(
    private readonly granted: Granted,
    client: Listener,
    private readonly graceMs = 0,
  ) {
    [this.hold, this.locks] = [granted.hold, granted.grants];
    session().holds.set(this.hold, client);
  }

  get details(): object {
    const { member, scheduledMs } = this.granted;
    return {
      ...(member !== null && { member }),
      ...(scheduledMs !== null && { scheduled: new Date(scheduledMs) }),
    };
  }

  remainingMs(): number {
    const remainingMs = session().raw.remainingMs(this.hold);
    this.#leaseMs = Math.max(this.#leaseMs, remainingMs);
    return remainingMs - Math.min(this.graceMs, this.#leaseMs / 3);
  }

  extend(durationMs: number): void {
    try {
      session().send({ op: "extend", hold: this.hold, durationMs });
    } catch (error) {
      // If the lock is lost, `Held` throws instead, because its error has the work's `progress`.
      if (this.remainingMs() > 0) throw error;
    }
  }

  watch(onChange: () => void): void {
    session().onLoss.set(this.hold, onChange);
    session().send({ op: "watch", hold: this.hold });
  }

  expire(): string {
    try {
      session().send({ op: "check", hold: this.hold });
    } catch (error) {
      return messageOf(error);
    }
    // A late renewal must not keep a lock that the application considers lost.
    if (this.graceMs > 0) session().send({ op: "abandon", hold: this.hold });
    return "its lease is about to end, and the grace period has begun";
  }

  release(failed: boolean, stopped: boolean, exception?: string): Promise<string | undefined> {
    this.#forget();
    const lossOf = (error: unknown) =>
      (error as LeaseholdError).code === "lost" ? messageOf(error) : undefined;
    return session()
      .call({ op: "release", hold: this.hold, failed, exception, stopped, onlyLoss: true })
      .then(() => undefined, lossOf);
  }

  undo(): Promise<undefined> {
    this.#forget();
    const ignore = () => undefined;
    return session().call({ op: "drop", handle: this.hold, wait: true }).then(ignore, ignore);
  }

  #forget(): void {
    session().onLoss.delete(this.hold);
    session().holds.delete(this.hold);
  }
}

/** A leader's term. The addon applies its grace period, so this class only asks whether the term is still current. */
export class Term extends NativeGrant {
  override remainingMs(): number {
    return session().raw.isCurrent(this.hold) ? Infinity : 0;
  }
}
