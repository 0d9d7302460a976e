import { hostname } from "node:os";

import { LinkedController, onAbort } from "./abort.js";
import { Acquisition, type Context } from "./acquire.js";
import { LeaseholdError, messageOf } from "./errors.js";
import { releaseAtExit } from "./exit.js";
import { followLeader, readLeader } from "./follow.js";
import { Held } from "./held.js";
import type { Leader, Lease, Lock } from "./lease.js";
import { checkName, checkOptions, checkWork, RULES, TTL_DEFAULT_MS } from "./options.js";
import type { CampaignOptions, ClientOptions, FollowOptions, LockOptions, TryOptions } from "./options.js";
import { type Renewer, startRenewing } from "./renewal.js";
import { Service } from "./service.js";
import { resolveSettings } from "./settings.js";
import { RenewalThread } from "./thread.js";
import { within } from "./time.js";

/** A client of `leasehold serve`. It connects when it is first used, and one is enough for a process. */
export class Client implements AsyncDisposable {
  readonly #options: ClientOptions;
  readonly #service: Service;
  readonly #context: Context;
  readonly #closed = new AbortController();
  /** What `close` waits for. */
  readonly #operations = new Set<Promise<unknown>>();
  #thread: RenewalThread | undefined;

  /** Throws if an option is invalid. */
  constructor(options: ClientOptions = {}) {
    checkOptions(options, RULES.client);
    const { bearerToken, onWarning = (warning: Error) => process.emitWarning(warning) } = options;
    const settings = resolveSettings(options);
    const stop = () => this.#closed.abort(new LeaseholdError("closed", "the process is exiting"));
    const owner = { settings, stop };
    this.#options = { ...options };
    this.#service = new Service(
      settings,
      onWarning,
      typeof bearerToken === "function" ? bearerToken : undefined,
    );
    this.#context = {
      service: this.#service,
      owner: options.owner ?? `${hostname()}:${process.pid}`,
      closed: this.#closed.signal,
      track: options.releaseOnExit === false ? () => () => undefined : (claim) => releaseAtExit(owner, claim),
    };
  }

  /**
   * Waits for the lock, runs `work`, and releases the lock when the work has ended.
   *
   * If the lock was lost meanwhile, it rejects with the code `lost`, even if the work has returned a result.
   */
  withLock<T>(name: string, work: (lease: Lease) => T): Promise<Awaited<T>>;
  withLock<T>(name: string, options: LockOptions, work: (lease: Lease) => T): Promise<Awaited<T>>;
  withLock<T>(name: string, ...rest: [(lease: Lease) => T] | [LockOptions, (lease: Lease) => T]): Promise<T> {
    const [options, work] = rest.length === 1 ? [{}, rest[0]] : rest;
    return this.#run(async () => {
      checkWork(work);
      checkOptions(options, RULES.lock);
      return runUnder(await this.#hold(name, options), work, this.#closed.signal);
    });
  }

  /** Waits for the lock. Release it with `await using` or `release()`. Holding it does not keep the process alive. */
  acquire(name: string, options: LockOptions = {}): Promise<Lock> {
    return this.#run(async () => {
      checkOptions(options, RULES.lock);
      const held = await this.#hold(name, options);
      const unsubscribe = onAbort(this.#closed.signal, () => {
        held.interrupt(this.#closed.signal.reason);
        void this.#run(() => held.release());
      });
      const release = () => {
        unsubscribe();
        return this.#run(() => held.release());
      };
      return { ...held.lease, release, [Symbol.asyncDispose]: release };
    });
  }

  /** Takes the lock if it is free, and returns `null` if it is busy. An outage is an error. */
  async tryAcquire(name: string, options: TryOptions = {}): Promise<Lock | null> {
    checkOptions(options, RULES.tryLock);
    try {
      return await this.acquire(name, { ...options, timeoutMs: 0 });
    } catch (error) {
      if (error instanceof LeaseholdError && error.code === "busy") return null;
      throw error;
    }
  }

  /**
   * Stands for election, and runs `work` whenever this process leads. After a lost term it stands again.
   *
   * The campaign resigns and ends when the work returns or throws while it still leads, or after `signal` or `close`.
   */
  campaign(name: string, options: CampaignOptions, work: (term: Lease) => unknown): Promise<void> {
    return this.#run(async () => {
      checkWork(work);
      checkOptions(options, RULES.campaign);
      const { address, ttlMs = TTL_DEFAULT_MS, graceMs = ttlMs / 4, fenced } = options;
      const stop = new LinkedController(options.signal, this.#closed.signal);
      const terms = { ttlMs, graceMs, fenced, payload: address, signal: stop.signal };
      try {
        for (let isEstablished = false; ; isEstablished = true) {
          let held;
          try {
            held = await this.#hold(name, terms, isEstablished);
            await runUnder(held, work, stop.signal);
            return;
          } catch (error) {
            if (stop.signal.aborted && isCausedBy(error, stop.signal.reason)) return;
            const loss = held ? held.loss() : error;
            if (!(loss instanceof LeaseholdError && loss.code === "lost")) throw error;
            const message =
              loss.message + (error === loss ? "" : `; its work then failed: ${messageOf(error)}`);
            this.#service.warn(new LeaseholdError("lost", message, { cause: error }));
          }
        }
      } finally {
        stop.dispose();
      }
    });
  }

  /** Reads the leader of an election once; `null` if there is none. It needs the right `read`. */
  async leader(name: string, options: FollowOptions = {}): Promise<Leader | null> {
    checkName(name);
    checkOptions(options, RULES.follow);
    const stop = new LinkedController(options.signal, this.#closed.signal);
    return readLeader(this.#service, name, stop.signal).finally(() => stop.dispose());
  }

  /** Yields the current leader or `null`, and then each change, until `signal` or `close`. It needs the right `read`. */
  async *follow(name: string, options: FollowOptions = {}): AsyncGenerator<Leader | null, void, void> {
    checkName(name);
    checkOptions(options, RULES.follow);
    const stop = new LinkedController(options.signal, this.#closed.signal);
    try {
      yield* followLeader(this.#service, name, stop.signal);
    } finally {
      stop.dispose();
    }
  }

  /**
   * Cancels all waits, aborts the signals of all locks, and releases them. It waits for the work of `withLock` and `campaign` to
   * end first, so that work must not await it.
   */
  async close(): Promise<void> {
    this.#closed.abort(new LeaseholdError("closed", "the client has been closed"));
    while (this.#operations.size > 0) await Promise.allSettled(this.#operations);
    await this.#thread?.close();
    this.#service.closeIdleConnections();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #run<T>(operation: () => Promise<T>): Promise<T> {
    const running = operation().finally(() => this.#operations.delete(running));
    this.#operations.add(running);
    return running;
  }

  async #hold(name: string, options: LockOptions, isEstablished = false): Promise<Held> {
    checkName(name);
    this.#closed.signal.throwIfAborted();
    const renewer = await this.#renewer();
    const grant = await new Acquisition(this.#context, name, options, { isEstablished }).run();
    return new Held(this.#service, grant, renewer);
  }

  async #renewer(): Promise<Renewer> {
    if (!this.#options.renewInWorker) return (renewal) => startRenewing(this.#service, renewal);
    if (!this.#thread || this.#thread.hasEnded) {
      this.#thread = new RenewalThread(this.#service, typeof this.#options.bearerToken === "function");
    }
    await this.#thread.ready;
    return this.#thread.renewer;
  }
}

/** Runs the work, and then releases the lock. `stop` aborts the work's signal, and the lock is kept until the work has ended. */
async function runUnder<T>(held: Held, work: (lease: Lease) => T, stop: AbortSignal): Promise<Awaited<T>> {
  const unsubscribe = onAbort(stop, () => held.interrupt(stop.reason));
  try {
    held.lease.signal.throwIfAborted();
    // This keeps the process alive, also for work that only waits for its signal.
    const result = await within(Infinity, Promise.resolve(work(held.lease)));
    const loss = held.loss();
    if (loss) throw loss;
    return result as Awaited<T>;
  } catch (error) {
    const loss = held.loss();
    throw loss && isCausedBy(error, loss) ? loss : error;
  } finally {
    unsubscribe();
    await held.release();
  }
}

/** Node's functions wrap the reason of a signal in an `AbortError`. */
function isCausedBy(error: unknown, reason: unknown): boolean {
  return error === reason || (Object(error) as Error).cause === reason;
}
