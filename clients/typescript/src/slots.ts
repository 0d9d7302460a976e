// The limits on open requests, and so on connections. ADR 68 gives the reasons.

import { now } from "./clock.js";

/**
 * How many requests of each purpose may be open at once. Together with a worker thread's own `renewal` and `renewalHedge` slots,
 * these add up to at most 64. A hedge is an extra attempt beside one that is still unanswered.
 */
export const LIMITS = {
  /** Acquisitions and reads that do not wait. This limit grows when answers are slow. */
  request: 12,
  longPoll: 24,
  /** Batches that refresh the waiters that have no long poll. */
  recheck: 2,
  renewal: 4,
  /** Releases, and the renewals that confirm a new grant before its work starts. */
  handoff: 6,
  hedge: 3,
  renewalHedge: 3,
};

/** The upper bound for the limit of `request`, which grows when responses are slow. */
export const REQUESTS_MAX = 128;
/** A limit that can grow is set to this rate times the recent latency, so that it allows this many requests per millisecond. */
const REQUESTS_PER_MS = 1;
/** The weight of the latest request in the moving average of the latency. */
const SMOOTHING = 1 / 8;
/** After refused connections have lowered a limit's upper bound, that bound rises by one slot in each such interval. */
const RECOVERY_MS = 250;

/** Waits that are unlikely to end soon get a long poll only while fewer than this many are open. */
export const SPARE_LONG_POLLS = 16;

export type Purpose = keyof typeof LIMITS;

/** The right to have one request open, or a place in the queue for it. */
export interface Slot {
  state: "waiting" | "granted" | "freed";
  free(): void;
}

/**
 * A semaphore for open requests. It alternates between the oldest and the newest waiter, so that a call that follows a burst does
 * not wait for the whole burst.
 */
export class Slots {
  #used = 0;
  /** The moving average of how long a slot is in use. */
  #latencyMs = 0;
  #reduced = { to: 0, at: -Infinity };
  #servesNewest = false;
  readonly #urgent: (() => void)[] = [];
  readonly #waiting: (() => void)[] = [];

  constructor(
    private readonly min: number,
    private readonly max = min,
  ) {}

  get #limit(): number {
    return Math.max(this.min, Math.min(this.#latencyMs * REQUESTS_PER_MS, this.#ceiling));
  }

  get #ceiling(): number {
    return Math.min(this.#reduced.to + (now() - this.#reduced.at) / RECOVERY_MS, this.max);
  }

  get isReduced(): boolean {
    return this.#ceiling < this.max;
  }

  /** Halves the limit for each refusal. */
  reduce(refusals: number): void {
    this.#reduced = { to: Math.max(this.min, this.#limit / 2 ** refusals), at: now() };
  }

  get isFull(): boolean {
    return this.#used >= this.#limit;
  }

  tryTake(limit = this.#limit): Slot | undefined {
    return this.#used < limit ? this.take(() => undefined) : undefined;
  }

  take(onGranted: () => void, isUrgent = false): Slot {
    let grantedAt = 0;
    const queue = isUrgent ? this.#urgent : this.#waiting;
    const slot: Slot = {
      state: "waiting",
      free: () => {
        if (slot.state === "granted") {
          this.#used -= 1;
          this.#latencyMs += (now() - grantedAt - this.#latencyMs) * SMOOTHING;
        } else if (slot.state === "waiting") queue.splice(queue.indexOf(grant), 1);
        slot.state = "freed";
        this.#serve();
      },
    };
    const grant = () => {
      slot.state = "granted";
      grantedAt = now();
      this.#used += 1;
      onGranted();
    };
    queue.push(grant);
    this.#serve();
    return slot;
  }

  #serve(): void {
    while (!this.isFull && this.#urgent.length + this.#waiting.length > 0) {
      this.#servesNewest = !this.#servesNewest;
      (this.#urgent.shift() ?? (this.#servesNewest ? this.#waiting.pop() : this.#waiting.shift()))?.();
    }
  }
}
