// The client's local queue for each lock. Only its first `WINDOW` callers (the window) are admitted to make claims at the
// service. The others (the backlog) wait in the client.

import { LeaseholdError } from "./errors.js";
import { Sleeper } from "./time.js";

const WINDOW = 16;
const WAITERS_MAX = 10_000;

/**
 * One caller's entry in the queue. The caller sleeps on it, and is woken when it is admitted or refused, and when its turn may
 * have come.
 */
export class Ticket extends Sleeper {
  state: "backlog" | "refused" | "joining" | "queued" | "failing" = "backlog";
  /** Whether the caller's timeout has ended, so that it gets the lock only if it need not wait. */
  isTry = false;
  /** Whether a local release or a batched refresh since the caller's last request suggests that it has been granted the lock. */
  mayBeGranted = false;
  /**
   * The number of callers that have entered the queue, recorded when this ticket enters and again when it is admitted. `report`
   * uses it to find the callers that entered before this ticket's request.
   */
  serial = 0;

  constructor(
    /** Equal for callers that pass the same `mode`, `permits` and `of`. */
    readonly share: string,
    readonly isShared: boolean,
  ) {
    super();
  }
}

export class Queue {
  readonly #window: Ticket[] = [];
  readonly #backlog = new Set<Ticket>();
  /** The tickets in the backlog whose timeout has ended. */
  readonly #tries = new Set<Ticket>();
  #entered = 0;

  constructor(private readonly name: string) {}

  get length(): number {
    return this.#window.length + this.#backlog.size;
  }

  get first(): Ticket | undefined {
    return this.#window[0];
  }

  enter(ticket: Ticket): void {
    if (this.length >= WAITERS_MAX) {
      const message = `${WAITERS_MAX} calls of this client already wait for \`${this.name}\`; start fewer at once`;
      throw new LeaseholdError("queue-full", message);
    }
    ticket.serial = ++this.#entered;
    this.#backlog.add(ticket);
    this.#admit();
  }

  /** Ends the wait of a ticket in the backlog: it is refused as soon as the lock is known to be busy, unless it is admitted first. */
  expire(ticket: Ticket): void {
    ticket.isTry = true;
    this.#tries.add(ticket);
    if (this.#window.some(({ state }) => state === "queued")) this.#dequeue(ticket, "refused");
    this.#admit();
  }

  /** Notes the result of an admitted ticket's request. */
  report(ticket: Ticket, state: "queued" | "refused" | "failing"): void {
    ticket.state = state;
    for (const other of state === "failing" ? [] : this.#tries) {
      // A `busy` reply also applies to the tries that ask for the same share, and that entered before this ticket's request.
      const isAlike = other.share === ticket.share && other.serial <= ticket.serial;
      if (state === "queued" || isAlike) this.#dequeue(other, "refused");
    }
    this.#admit();
  }

  leave(ticket: Ticket): void {
    const position = this.#window.indexOf(ticket);
    if (position >= 0) this.#window.splice(position, 1);
    if (position === 0) this.first?.wake();
    this.#dequeue(ticket, "refused");
    this.#admit();
  }

  noteRelease(): void {
    if (!this.first) return;
    this.first.mayBeGranted = true;
    this.first.wake();
  }

  /**
   * Moves tickets from the backlog into the window. Concurrent requests can overtake each other, so a ticket waits until earlier
   * ones have had their first reply, unless their order does not matter: both are tries, or both ask for the same shared access.
   */
  #admit(): void {
    for (const next of this.#backlog) {
      const precedes = ({ state, isTry, isShared, share }: Ticket) =>
        state === "joining" && !(isTry && next.isTry) && !(isShared && share === next.share);
      if (this.#window.length >= WINDOW || this.#window.some(precedes)) return;
      next.serial = this.#entered;
      this.#window.push(next);
      this.#dequeue(next, "joining");
    }
  }

  #dequeue(ticket: Ticket, state: "joining" | "refused"): void {
    this.#backlog.delete(ticket);
    this.#tries.delete(ticket);
    ticket.state = state;
    ticket.wake();
  }
}
