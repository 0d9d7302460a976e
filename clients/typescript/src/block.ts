// Ends the application's use of a lock. If a fenced transaction has written under the lock and is still open, the lock is kept
// until that transaction ends, because the next holder would otherwise read the old data.

import type { Backend } from "./backend.js";
import { now, stamp } from "./clock.js";
import { enclosing } from "./enclosing.js";
import { LeaseholdError } from "./errors.js";
import { Transaction } from "./fence/transaction.js";
import type { Held } from "./held.js";
import { type Terms, TTL_DEFAULT_MS } from "./options.js";
import { Timer } from "./time.js";

const REMEDY =
  "take the lock outside of `fence.pg`, shorten the transaction, raise `ttlMs`, " +
  "or set `endsWithBlock` if the lock does not protect the transaction's data";

/** Identifies a lock in `Transaction.keptByKey`. */
export function keyOf({ identity }: Backend, name: string): string {
  return `${identity}\n${name}`;
}

/** A function under a lock, or the time from `acquire` to the call of `release`. */
export class Block {
  /** The kept locks that the transaction has taken again, and whether their new block has begun. */
  readonly lent = new Map<string, boolean>();
  /** When the minimum hold ends. The transaction cannot take the lock again before that. */
  heldUntil: number;
  /** Whether the work has thrown, or its writes were rolled back. A job is then recorded as failed. */
  hasFailed = false;
  isJob = false;
  readonly #begunAt = stamp();
  readonly #around = enclosing(Transaction);
  /** The transactions that keep the lock, and have not ended. */
  readonly #keepers = new Set<Transaction>();
  /** The other clients that are known to have this lock's engine. */
  #sharers: WeakSet<Backend> | undefined;
  #released: Promise<void> | undefined;
  #onReleased: ((released: Promise<void>) => void) | undefined;
  #ended: Promise<void> | undefined;
  #timer: Timer | undefined;

  /** `lender` is set if the block has taken again what that transaction keeps. */
  constructor(
    readonly held: Held,
    private readonly backend: Backend,
    private readonly options: Terms,
    private readonly onKept: (block: Block) => void,
    private readonly lender?: Transaction,
  ) {
    this.heldUntil = now() + (options.atLeastMs ?? 0);
    for (const transaction of this.#around) transaction.noteGrant(held);
  }

  /** Resolves when the lock has really been released. Read it before the release, which an ordinary block need not do. */
  get released(): Promise<void> {
    return (this.#released ??= new Promise((resolve) => (this.#onReleased = resolve)));
  }

  get #canKeep(): boolean {
    const { endsWithBlock, isTerm } = this.options;
    return this.held.locks[0].mode === "exclusive" && !(endsWithBlock || isTerm || this.lender);
  }

  get #ttlMs(): number {
    return this.options.ttlMs ?? TTL_DEFAULT_MS;
  }

  get #isKept(): boolean {
    return this.#keepers.size > 0;
  }

  /** Whether this client has the lock's engine, as far as `compareEngines` has found out. */
  isKnownTo(backend: Backend): boolean {
    return backend === this.backend || !!this.#sharers?.has(backend);
  }

  /** Equal URLs can name two engines, so both clients list the lock. If they cannot, the URL decides. */
  async compareEngines(backend: Backend, name: string): Promise<void> {
    const list = async (it: Backend) => it.claimIds?.(name).catch(() => undefined);
    const [own, other] = await Promise.all([list(this.backend), list(backend)]);
    if (!own?.length || !other || own.some((id) => other.includes(id)))
      (this.#sharers ??= new WeakSet()).add(backend);
  }

  beginJob(): void {
    this.isJob = true;
    for (const { jobs } of this.#canKeep ? this.#around : []) jobs.begin(this.held);
  }

  /** Call it between the end of a job's work and `end`. It never rejects. */
  async resolveDoubts(): Promise<void> {
    for (const { jobs } of this.#around) await jobs.resolveDoubt(this.held);
  }

  /** Releases the lock, or hands it to the transactions that must keep it. It never rejects, and only the first call counts. */
  end(hasFailed = false): Promise<void> {
    return (this.#ended ??= this.#end(hasFailed));
  }

  /** Takes back a lock from `lent`. */
  takeBack(name: string): Promise<void> {
    this.lent.delete(name);
    for (const transaction of this.#keepers) transaction.notify(keyOf(this.backend, name));
    return this.#releaseIfUnused();
  }

  /** A transaction that keeps the lock calls this after its commit or rollback. */
  settle(transaction: Transaction, hasCommitted: boolean): Promise<void> {
    this.hasFailed ||= !hasCommitted;
    this.#keepers.delete(transaction);
    return this.#releaseIfUnused();
  }

  #end(hasFailed: boolean): Promise<void> {
    const { held, lender } = this;
    const canKeep = held.isDelivered && this.#canKeep;
    const around = [...this.#around, ...enclosing(Transaction)].filter((it) => it.wroteAt >= this.#begunAt);
    this.hasFailed = hasFailed;
    if (this.#around.length + around.length + held.writers.size === 0) return this.#release();
    const writers = new Set([...held.writers, ...around]);
    for (const transaction of this.isJob && this.#canKeep ? new Set([...writers, ...this.#around]) : [])
      if (!transaction.jobs.end(this)) writers.delete(transaction);
    for (const transaction of writers) {
      // The release makes the lock's own fence roll back, which is right after a failure.
      const isRefused = transaction.isOpen && transaction.locks.includes(held);
      if (transaction.isRolledBack) this.hasFailed ||= canKeep && around.includes(transaction);
      else if (canKeep && !transaction.hasCommitted && !(hasFailed && isRefused))
        this.#keepers.add(transaction);
      else if (!isRefused && transaction !== lender) held.noteCommit();
    }
    if (!this.#isKept) return this.#release();
    this.onKept(this);
    held.watch();
    this.#checkLater();
    const keys = held.locks.map(({ name }) => keyOf(this.backend, name));
    for (const transaction of this.#keepers) transaction.keep(this, keys);
    return Promise.resolve();
  }

  async #releaseIfUnused(): Promise<void> {
    const known = this.held.loss();
    if (this.#isKept || (this.lent.size > 0 && !known)) return;
    await this.#release();
    const loss = this.held.loss();
    if (loss && !known) this.held.onWarning(loss);
  }

  #release(): Promise<void> {
    this.#timer?.clear();
    const released = this.held.release(this.hasFailed);
    this.#onReleased?.(released);
    return released;
  }

  #checkLater(ms = this.#ttlMs): void {
    this.#timer = new Timer(ms, () => void this.#yieldToWaiter());
  }

  /** The time until a TTL has passed since a keeper was granted a new lock, which shows that it was not waiting. */
  #respiteMs(): number {
    return Math.max(...Array.from(this.#keepers, ({ grantedAt }) => grantedAt)) + this.#ttlMs - stamp();
  }

  /** Gives the lock up if another caller waits for it, because the transaction may be waiting for that caller. */
  async #yieldToWaiter(): Promise<void> {
    const { held } = this;
    const isIdle = (name: string) => this.lent.get(name) !== true;
    for (const { name } of held.locks) {
      const mayYield = isIdle(name) && this.#respiteMs() <= 0;
      const hasWaiters = mayYield && (await this.backend.hasWaiters(name).catch(withoutAnswer));
      if (!held.isHeld) return;
      const respiteMs = this.#respiteMs();
      if (respiteMs > 0) {
        this.#checkLater(respiteMs);
        return;
      }
      // A COMMIT that has been sent cannot be refused any more.
      const canRefuse = this.#isKept && [...this.#keepers].every((it) => it.isOpen || it.isRolledBack);
      if (hasWaiters === false || !isIdle(name) || !canRefuse) continue;
      const reason = hasWaiters ? "another caller waits for it" : "its waiters cannot be listed";
      held.lose(`a transaction has kept it for a whole TTL after its block, and ${reason}; ${REMEDY}`);
      return;
    }
    this.#checkLater();
  }
}

/** After an outage the next check asks again, and a longer one ends the lease. Any other error would recur. */
function withoutAnswer(error: unknown): false | null {
  const isOutage = error instanceof LeaseholdError && ["unavailable", "unreachable"].includes(error.code);
  return isOutage ? false : null;
}
