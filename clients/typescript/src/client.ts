import { LinkedController, onAbort } from "./abort.js";
import type { Grant } from "./backend.js";
import { Block } from "./block.js";
import { Checks } from "./checks.js";
import { enclosing, runInside } from "./enclosing.js";
import { LeaseholdError, messageOf, typeOf } from "./errors.js";
import { Transaction } from "./fence/transaction.js";
import { Held } from "./held.js";
import { finishesOnStopByDefault, isCancelled, warnOfStop } from "./jobs.js";
import type {
  JobLease,
  JobResult,
  Leader,
  Lease,
  Leases,
  Lock,
  LockInfo,
  Locks,
  PoolLease,
  ReservationInfo,
  Run,
} from "./lease.js";
import { Native, testBackends } from "./native/backend.js";
import { INSTALL } from "./native/load.js";
import {
  checkDuration,
  checkName,
  checkOptions,
  checkWork,
  DURATION_MAX_MS,
  invalid,
  RULES,
  TTL_DEFAULT_MS,
  urlOptions,
} from "./options.js";
import type { CampaignOptions, ClientOptions, FollowOptions, LockOptions, TryOptions } from "./options.js";
import type {
  JobOptions,
  MutexOptions,
  PoolOptions,
  PoolReserveOptions,
  ReservationOwner,
  ReserveOptions,
  Terms,
  WorkUnderOptions,
} from "./options.js";
import { rejectedIn, withUnhandled } from "./promises.js";
import { Reentry } from "./reentry.js";
import { Remote } from "./remote.js";
import { describeLock, describeReservation, ownedBy } from "./reservations.js";
import { engineUrl } from "./settings.js";
import { signals } from "./signals.js";
import { afterPoll, keepAlive, within } from "./time.js";
import { type Warn, warning, withoutRepeats } from "./warnings.js";

const CLOSE_TIMEOUT_DEFAULT_MS = 5000;

type Names = string | readonly string[];
type AnyOptions = LockOptions & Partial<PoolOptions>;
type PoolOwner = ReservationOwner & Pick<PoolOptions, "members">;
type AnyWork<T> = (lease: never) => T;

/**
 * A client of an engine or of `leasehold serve`. It connects when it is first used, and one is enough for a process.
 *
 * Several locks at once, pools, jobs, reservations and `inspect` need an engine's URL.
 */
export class Client implements AsyncDisposable {
  readonly #backend: Native | Remote;
  readonly #warn: Warn;
  readonly #closed = new LinkedController();
  /** The number of running operations. `#onIdle` holds the calls of `close` that wait for it to reach 0. */
  #operations = 0;
  readonly #onIdle: (() => void)[] = [];
  /** The locks from `acquire`, and those that a transaction keeps. They outlast the operation that has taken them. */
  readonly #inUse = new Set<Block>();
  readonly #closeTimeoutMs: number;
  readonly #finishesOnStop: boolean | undefined;
  readonly #checks: Checks | undefined;

  /** Throws if an option is invalid. An engine's URL is checked at the first use. */
  constructor(options: ClientOptions = {}) {
    checkOptions(options, RULES.client);
    this.#warn = withoutRepeats(options.onWarning ?? ((warning) => process.emitWarning(warning)));
    this.#closeTimeoutMs = options.closeTimeoutMs ?? CLOSE_TIMEOUT_DEFAULT_MS;
    this.#finishesOnStop = options.finishesOnStop ?? finishesOnStopByDefault();
    this.#checks = Checks.create(this.#warn);
    const stop = () => this.#closed.abort(new LeaseholdError("closed", "the process is exiting"));
    const host = { closed: this.#closed.signal, warn: this.#warn, stop };
    const url = engineUrl(options);
    const copy = { ...options, options: urlOptions(options) };
    this.#backend =
      url === undefined ? new Remote(copy, host) : new (testBackends.get(url) ?? Native)(url, copy, host);
  }

  /** Takes several mutexes together, without the risk of a deadlock. */
  withLock<T>(names: readonly string[], work: (leases: Leases) => T): Promise<Awaited<T>>;
  withLock<T>(
    names: readonly string[],
    options: MutexOptions,
    work: (leases: Leases) => T,
  ): Promise<Awaited<T>>;
  /** Takes any free member of a pool. */
  withLock<T>(name: string, options: PoolOptions, work: (lease: PoolLease) => T): Promise<Awaited<T>>;
  /**
   * Waits for the lock, runs `work`, and releases the lock when the work has ended. If the work returns an array of promises, it
   * has ended when they have all settled.
   *
   * If the lock was lost meanwhile, it rejects with the code `lost`, even if the work has returned a result.
   */
  withLock<T>(name: string, work: (lease: Lease) => T): Promise<Awaited<T>>;
  withLock<T>(name: string, options: LockOptions, work: (lease: Lease) => T): Promise<Awaited<T>>;
  withLock<T>(names: Names, ...rest: [AnyWork<T>] | [AnyOptions, AnyWork<T>]): Promise<T> {
    const [options, work] = rest.length === 1 ? [{}, rest[0]] : rest;
    return this.#run(async () => {
      this.#checkWork(work);
      const block = await this.#acquire(names, options);
      return this.#runUnder(block, () => leaseFor(names, block.held) as never, work);
    });
  }

  acquire(names: readonly string[], options?: MutexOptions): Promise<Locks>;
  acquire(name: string, options: PoolOptions): Promise<Lock & PoolLease>;
  /** Waits for the lock. Release it with `await using` or `release()`. Holding it does not keep the process alive. */
  acquire(name: string, options?: LockOptions): Promise<Lock>;
  acquire(names: Names, options: AnyOptions = {}): Promise<Lock | Locks> {
    return this.#run(async () => {
      const block = await this.#acquire(names, options);
      const { held } = block;
      let unsubscribe: (() => void) | undefined;
      const end = () => {
        unsubscribe?.();
        return this.#run(() => block.end());
      };
      const release = async () => {
        const known = held.loss();
        await end();
        const loss = held.loss();
        if (loss && !known) this.#warn(loss);
      };
      const dispose = async () => {
        await end();
        const loss = held.loss();
        if (loss) throw loss;
      };
      try {
        this.#checks?.hold(held, this.#backend.space, true);
        const lock = held.withExtend({ ...leaseFor(names, held), release, [Symbol.asyncDispose]: dispose });
        this.#track(block);
        unsubscribe = onAbort(this.#closed.signal, () => {
          held.interrupt(() => this.#closed.signal.reason);
          // A closed client need not wait for the user of a lock that is lost.
          const endIfLost = () => queueMicrotask(() => void (held.loss() && block.end()));
          held.onEnd.add(endIfLost);
          endIfLost();
        });
        held.isDelivered = true;
        return lock;
      } catch (error) {
        await block.end();
        throw error;
      }
    });
  }

  tryAcquire(names: readonly string[], options?: Omit<MutexOptions, "timeoutMs">): Promise<Locks | null>;
  tryAcquire(name: string, options: Omit<PoolOptions, "timeoutMs">): Promise<(Lock & PoolLease) | null>;
  /** Takes the lock if it is free, and returns `null` if it is busy. An outage is an error. */
  tryAcquire(name: string, options?: TryOptions): Promise<Lock | null>;
  async tryAcquire(names: Names, options: TryOptions = {}): Promise<Lock | Locks | null> {
    checkOptions(options, RULES.tryLock);
    try {
      return await this.acquire(names as string, { ...options, timeoutMs: 0 });
    } catch (error) {
      if (error instanceof LeaseholdError && error.code === "busy") return null;
      throw error;
    }
  }

  /** Reserves any free member of a pool. Use its owner id with the pool, or its token with the name `NAME/MEMBER`. */
  reserve(
    name: string,
    durationMs: number,
    options: PoolReserveOptions,
  ): Promise<{ member: string; token: number } | null>;
  /**
   * Takes a mutex or permits for this long, and returns the fencing token; `null` if the lock is still busy after `timeoutMs`. Nothing
   * renews a reservation, and it outlasts this process. The engine must have minimum holds.
   */
  reserve(name: string, durationMs: number, options?: ReserveOptions): Promise<number | null>;
  reserve(
    name: string,
    durationMs: number,
    options: ReserveOptions & Partial<PoolReserveOptions> = {},
  ): Promise<unknown> {
    return this.#run(async () => {
      this.#checkName(name);
      checkDuration(durationMs);
      checkOptions(
        options,
        (Object(options) as typeof options).members ? RULES.reserveMember : RULES.reserve,
      );
      const { signal, of, permits, timeoutMs = 0, ttlMs, payload, fenced, members } = options;
      if (permits && !of) throw invalid("`of` is missing; give the semaphore's number of permits");
      const kind = members ? "pool" : of ? "permits" : "mutex";
      const limit = timeoutMs <= DURATION_MAX_MS ? timeoutMs : undefined;
      const terms = { ttlMs, payload, fenced, members, reservation: ownedBy(options) };
      const lock = { ...terms, kind, names: [name], capacity: of, weight: permits, timeoutMs: limit };
      const query = { what: "reserve", lock, durationMs };
      const made = await this.#native("a reservation").query<{ token: number } | null>(
        query,
        undefined,
        signal,
      );
      return made && (members ? made : made.token);
    });
  }

  /**
   * Makes the reservation with this token or owner id last at least this long from now, from any process, and returns about how many
   * milliseconds are left. It never shortens a reservation, and rejects with `lost` if that has expired or was ended.
   */
  extendReservation(name: string, key: number | ReservationOwner, durationMs: number): Promise<number> {
    return this.#run(async () => {
      const lock = describeReservation(name, key);
      checkDuration(durationMs);
      return this.#native("a reservation").query({ what: "extendReservation", lock, durationMs });
    });
  }

  /**
   * Ends the reservation with this token or owner id, from any process, and returns whether it was found. Work under it loses its
   * lease, and keeps the lock taken until it has ended. The call waits for that, unless the work runs in this process.
   */
  endReservation(name: string, key: number | ReservationOwner): Promise<boolean> {
    return this.#run(async () => {
      const lock = describeReservation(name, key);
      return this.#native("a reservation").query({ what: "endReservation", lock });
    });
  }

  /** Reads the reservations of a lock, or with `members` those of a pool. With `ownerId`, it returns at most one. */
  reservations(name: string, options: Partial<ReservationOwner> = {}): Promise<ReservationInfo[]> {
    return this.#run(async () => this.#native("a reservation").reservations(describeLock(name, options)));
  }

  workUnder<T>(name: string, key: PoolOwner, work: (lease: PoolLease) => T): Promise<Awaited<T>>;
  workUnder<T>(
    name: string,
    key: PoolOwner,
    options: WorkUnderOptions,
    work: (lease: PoolLease) => T,
  ): Promise<Awaited<T>>;
  /**
   * Like `withLock`, but under the reservation with this token or owner id. The lease has the reservation's token, and keeps it from
   * expiring. The end of the work does not end the reservation, and the end of the reservation is a loss of the lease.
   *
   * Calls under one reservation take turns. If the reservation has expired or was ended, the call rejects with `lost`.
   */
  workUnder<T>(name: string, key: number | ReservationOwner, work: (lease: Lease) => T): Promise<Awaited<T>>;
  workUnder<T>(
    name: string,
    key: number | ReservationOwner,
    options: WorkUnderOptions,
    work: (lease: Lease) => T,
  ): Promise<Awaited<T>>;
  workUnder<T>(
    name: string,
    key: number | ReservationOwner,
    ...rest: [AnyWork<T>] | [WorkUnderOptions, AnyWork<T>]
  ): Promise<T> {
    const [options, work] = rest.length === 1 ? [{}, rest[0]] : rest;
    return this.#run(async () => {
      this.#checkWork(work);
      checkOptions(options, RULES.workUnder);
      const lock = describeReservation(name, key);
      const block = await this.#watch([name], options, this.#acquireUnder(name, lock, options));
      return this.#runUnder(block, () => block.held.lease() as never, work);
    });
  }

  /** Runs `work` under the lock and records its end, unless another call has run this occurrence of the job or has the lock. */
  runOnce<T>(
    name: string,
    options: JobOptions,
    work: (lease: JobLease) => T,
  ): Promise<JobResult<Awaited<T>>> {
    return this.#run(async () => {
      this.#checkName(name);
      this.#checkWork(work);
      checkOptions(options, RULES.job);
      if (options.key !== undefined) this.#checkName(options.key, true);
      const { finishesOnStop = this.#finishesOnStop, timeoutMs = 0 } = options;
      const job = { ...options, finishesOnStop, timeoutMs };
      let isSignalled = false;
      const unsubscribe = finishesOnStop ? undefined : signals.onStop(() => (isSignalled = true));
      try {
        const native = this.#native("a job");
        for (const { jobs } of options.endsWithBlock ? [] : enclosing(Transaction)) await jobs.prepare();
        const begin = (terms: Terms) => native.beginJob(name, terms);
        const grant = await this.#watch([name], job, this.#reentry([name], job)?.job(begin) ?? begin(job));
        if (typeof grant === "string") {
          this.#checks?.skip(name, grant);
          return { ran: false, reason: grant };
        }
        const block = this.#hold(grant, options);
        const { held } = block;
        block.beginJob();
        const run = async (lease: JobLease) => {
          try {
            const result = await work(lease);
            const [rejected] = (await rejectedIn(result)) ?? [];
            await rejected?.catch((error: unknown) => (held.exception = typeOf(error)));
            return result;
          } catch (error) {
            held.exception = typeOf(error);
            throw error;
          } finally {
            held.wasStopped = isCancelled(held, options);
            // A signal during synchronous work, such as `spawnSync`, has not been delivered yet.
            if (!finishesOnStop) await afterPoll();
            held.wasStopped ||= isSignalled;
            await block.resolveDoubts();
          }
        };
        const result = await this.#runUnder(block, () => held.lease(), run);
        if (held.wasStopped && finishesOnStop === undefined) {
          warnOfStop(held, job);
          // Warnings are delivered asynchronously, and the caller may be about to exit.
          await afterPoll();
        }
        return { ran: true, result };
      } finally {
        unsubscribe?.();
      }
    });
  }

  /** The latest runs of a job, oldest first. */
  history(name: string): Promise<Run[]> {
    return this.#run(async () => {
      checkName(name);
      return this.#native("`history`").query({ what: "history", name });
    });
  }

  /** Lists the locks that are in use and whose names start with `prefix`. */
  inspect(prefix = ""): Promise<LockInfo[]> {
    return this.#run(async () => {
      if (typeof prefix !== "string") throw invalid("the prefix must be a string");
      return this.#native("`inspect`").inspect(prefix);
    });
  }

  /** The metrics of all clients of this process that have the option `metrics`, in Prometheus's text format. */
  metrics(): string {
    return this.#native("`metrics`").metrics();
  }

  /**
   * Stands for election, and runs `work` whenever this process leads. After a lost term, it stands again when the work has ended.
   *
   * The campaign resigns and ends when the work returns or throws while it still leads, or after `signal` or `close`.
   */
  campaign(name: string, options: CampaignOptions, work: (term: Lease) => unknown): Promise<void> {
    return this.#run(async () => {
      this.#checkWork(work);
      this.#checkName(name);
      checkOptions(options, RULES.campaign);
      const { address, ttlMs = TTL_DEFAULT_MS, graceMs = ttlMs / 4, atMostMs, fenced } = options;
      const stop = new LinkedController(options.signal, this.#closed.signal);
      const terms = { ttlMs, graceMs, atMostMs, fenced, payload: address, signal: stop.signal, isTerm: true };
      const campaign = this.#backend.campaign(name, terms);
      try {
        for (;;) {
          const block = this.#hold((await this.#watch([name], {}, campaign.next())).value as Grant, terms);
          const { held } = block;
          try {
            await this.#runUnder(block, () => held.lease(), work, stop.signal);
            return;
          } catch (error) {
            const loss = held.loss();
            if (!loss) throw error;
            const message =
              loss.message + (error === loss ? "" : `; its work then failed: ${messageOf(error)}`);
            this.#warn(
              Object.assign(new LeaseholdError("lost", message, { cause: error }), {
                progress: loss.progress,
              }),
            );
          }
        }
      } catch (error) {
        if (!stop.signal.aborted || !isCausedBy(error, stop.signal.reason)) throw error;
      } finally {
        stop.dispose();
        await campaign.return();
      }
    });
  }

  /** Reads the leader of an election once; `null` if there is none. It needs the right `read`. */
  async leader(name: string, options: FollowOptions = {}): Promise<Leader | null> {
    checkName(name);
    checkOptions(options, RULES.follow);
    const stop = new LinkedController(options.signal, this.#closed.signal);
    return keepAlive(this.#backend.leader(name, stop.signal)).finally(() => stop.dispose());
  }

  /** Yields the current leader or `null`, and then each change, until `signal` or `close`. It needs the right `read`. */
  async *follow(name: string, options: FollowOptions = {}): AsyncGenerator<Leader | null, void, void> {
    checkName(name);
    checkOptions(options, RULES.follow);
    const stop = new LinkedController(options.signal, this.#closed.signal);
    const changes = this.#backend.follow(name, stop.signal);
    try {
      for (;;) yield (await keepAlive(changes.next())).value ?? null;
    } catch (error) {
      if (!stop.signal.aborted) throw error;
    } finally {
      stop.dispose();
    }
  }

  /**
   * Cancels all waits, aborts the signals of all locks, and waits for their release. It waits without a time limit for the work
   * of `withLock`, `runOnce` and `campaign`, so that work must not await `close`. It waits `closeTimeoutMs` for the locks
   * from `acquire`. It then warns and returns, and those locks stay held until their users release them.
   */
  async close(): Promise<void> {
    this.#closed.abort(new LeaseholdError("closed", "the client has been closed"));
    const timer = this.#checks?.close(this.#closeTimeoutMs);
    while (this.#operations > 0) await new Promise<void>((resolve) => this.#onIdle.push(resolve));
    timer?.clear();
    const releaseOf = (blocks: Block[]) => Promise.all(blocks.map(({ released }) => released));
    const closed = releaseOf([...this.#inUse]).then(() => this.#backend.close());
    // A transaction around this call cannot end before the call has returned.
    const own = new Set(enclosing(Transaction).flatMap(({ kept }) => [...kept]));
    const others = [...this.#inUse].filter((block) => !own.has(block));
    const keepsSome = others.length < this.#inUse.size;
    if (others.length === 0 || (await keepAlive(within(this.#closeTimeoutMs, releaseOf(others)))))
      return keepsSome ? undefined : keepAlive(closed);
    for (const { held } of others) {
      if (held.isHeld)
        held.warn(
          "`close` leaves it held, because its work may still be running; release it first, or raise `closeTimeoutMs`",
        );
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /**
   * Runs an operation that `close` must wait for. It keeps the process alive meanwhile, even if the work only waits for its abort
   * signal.
   */
  async #run<T>(operation: () => Promise<T>): Promise<T> {
    const running = keepAlive(operation());
    this.#operations++;
    try {
      return await running;
    } finally {
      if (--this.#operations === 0) for (const resolve of this.#onIdle.splice(0)) resolve();
    }
  }

  readonly #track = (block: Block): void => {
    this.#inUse.add(block);
    void block.released.then(() => this.#inUse.delete(block));
  };

  #checkName(name: unknown, isKey = false): asserts name is string {
    checkName(name);
    this.#checks?.name(name, isKey);
  }

  #checkWork(work: unknown): void {
    checkWork(work);
    this.#checks?.work(work);
  }

  #hold(grant: Grant, options: Terms, lender?: Transaction): Block {
    return new Block(new Held(grant, this.#warn, this.#checks), this.#backend, options, this.#track, lender);
  }

  #acquire(names: Names, options: AnyOptions): Promise<Block> {
    const isList = Array.isArray(names);
    const list = (isList ? names : [names]) as string[];
    for (const name of list) this.#checkName(name);
    checkOptions(options, isList ? RULES.mutex : RULES.lock);
    const { members } = options;
    if (members) checkOptions(options, RULES.pool);
    for (const member of members ?? []) this.#checks?.name(member);
    const native = isList || members ? this.#native(isList ? "an array of names" : "a pool") : undefined;
    const request = (wanted: string[], terms: Terms) => {
      const what = members ? { kind: "pool", names: list, members } : { kind: "all", names: wanted };
      const call = native?.lock(what, terms) ?? this.#backend.acquire(names as string, terms);
      return call.then((grant) => this.#hold(grant, options));
    };
    const mutexes = members?.map((member) => `${list.join()}/${member}`) ?? list;
    const reentry = (options.of ?? options.permits) ? undefined : this.#reentry(mutexes, options);
    if (!reentry) return this.#watch(mutexes, options, request(list, options));
    const hold = (grant: Grant) => this.#hold(grant, options, reentry.transaction);
    const call = members
      ? reentry.any(list.join(), (terms) => request(list, terms), hold)
      : reentry.all(request, hold);
    return this.#watch(mutexes, options, call);
  }

  async #acquireUnder(name: string, lock: object, options: Terms): Promise<Block> {
    const native = this.#native("a reservation");
    const request = async (terms: Terms) => this.#hold(await native.lock(lock, terms), options);
    // Only the token tells whether the transaction keeps earlier work under the same reservation.
    const [found] = enclosing(Transaction).length > 0 ? await native.reservations(lock, options.signal) : [];
    const reentry = found && this.#reentry([found.name], { ...options, reservation: found.token });
    if (!reentry) return request(options);
    const details = found.name === name ? {} : { member: found.name.slice(name.length + 1) };
    const hold = (grant: Grant) => this.#hold({ ...grant, details }, options, reentry.transaction);
    return reentry.all((_, terms) => request(terms), hold);
  }

  /** Returns `undefined` outside of `fence.pg`. */
  #reentry(names: readonly string[], options: Terms): Reentry | undefined {
    const transaction = enclosing(Transaction).at(-1);
    return transaction && new Reentry(transaction, this.#backend, this.#closed.signal, names, options);
  }

  #watch<T>(names: readonly string[], options: AnyOptions, call: Promise<T>): Promise<T> {
    const { timeoutMs = Infinity, members, of = members?.length ?? 1 } = options;
    try {
      return (
        this.#checks?.wait({ space: this.#backend.space, names, timeoutMs, takesAny: of > 1 }, call) ?? call
      );
    } catch (error) {
      // The call has started, so throwing would leave its lock without a receiver.
      this.#warn(warning(`the check for deadlocks has failed; locks are not affected: ${messageOf(error)}`));
      return call;
    }
  }

  #native(feature: string): Native {
    if (!(this.#backend instanceof Remote)) return this.#backend;
    const remedy = `${INSTALL}, and write the URL as leasehold://HOST:PORT, or leaseholds:// for TLS`;
    throw new LeaseholdError("unsupported", `${feature} needs the addon; ${remedy}`);
  }

  /** Runs the work, and then ends the block. `stop` aborts the work's signal, and the lock is kept until the work has ended. */
  async #runUnder<L, T>(
    block: Block,
    build: () => L,
    work: (lease: L) => T,
    stop = this.#closed.signal,
  ): Promise<Awaited<T>> {
    const { held } = block;
    const unsubscribe = onAbort(stop, () => held.interrupt(() => stop.reason));
    try {
      this.#checks?.hold(held, this.#backend.space, false);
      stop.throwIfAborted();
      held.check();
      const lease = build();
      const result = await runInside(held, () => {
        held.isDelivered = true;
        return work(lease);
      });
      const settled = rejectedIn(result);
      const rejected = settled && (await settled);
      const refusal = this.#checks?.result(result, held);
      if (refusal) throw refusal;
      await block.end(!!rejected?.size);
      const loss = held.loss();
      if (loss) throw loss;
      return rejected?.size ? withUnhandled(result, rejected) : result;
    } catch (error) {
      await block.end(true);
      const loss = held.loss();
      // The loss of an inner lock has cut this work short, so the error's `progress` must describe this outer work too.
      if (error instanceof LeaseholdError && error.progress && error !== loss && held.mayCommit)
        Object.defineProperty(error, "progress", { value: "partial", writable: false });
      throw loss && isCausedBy(error, loss) ? loss : error;
    } finally {
      unsubscribe();
    }
  }
}

function leaseFor(names: Names, held: Held): Lease | Leases {
  return typeof names === "string" ? held.lease() : held.leases();
}

/** Node's functions wrap the reason of a signal in an `AbortError`. */
function isCausedBy(error: unknown, reason: unknown): boolean {
  return error === reason || (Object(error) as Error).cause === reason;
}
