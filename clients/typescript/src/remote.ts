// The backend for `http://` and `https://`.

import { hostname } from "node:os";

import { abortable, type Signal } from "./abort.js";
import { type Acquired, Acquisition, type Context, modeOf } from "./acquire.js";
import type { Backend, Grant, Host } from "./backend.js";
import { type Claim, release } from "./claim.js";
import { now } from "./clock.js";
import { LeaseholdError } from "./errors.js";
import { Evictions } from "./evictions.js";
import { releaseAtExit } from "./exit.js";
import { followLeader, hasWaiters, readLeader } from "./follow.js";
import type { ClientOptions, Terms } from "./options.js";
import { Deadline, endOfHold, lastDeadline, startRenewing } from "./renewal.js";
import { compareReplicas } from "./replicas.js";
import { Service } from "./service.js";
import { ignoredEngine, resolveSettings } from "./settings.js";
import { RenewalThread } from "./thread.js";
import { Timer } from "./time.js";
import { warning } from "./warnings.js";
import { Withdrawals } from "./withdrawals.js";

/** An unused renewal thread ends after this time, so that a dropped client does not keep it. */
const THREAD_IDLE_MS = 10_000;

export class Remote implements Backend {
  readonly space: string;
  readonly identity: string;
  readonly #service: Service;
  readonly #context: Context;
  readonly #inUse = new Set<Claim>();
  #thread: RenewalThread | undefined;
  /** The number of pending acquisitions and unreleased holds. The renewal thread is idle while this is 0. */
  #uses = 0;
  #idle: Timer | undefined;
  /** Whether the replicas have passed their comparison. Until then, each acquisition starts or joins one. */
  #isCompared: boolean;
  #comparison: Promise<boolean> | undefined;

  constructor(
    private readonly options: ClientOptions,
    { closed, warn, stop }: Host,
  ) {
    const { bearerToken } = options;
    const settings = resolveSettings(options);
    const doubt = options.url === undefined && ignoredEngine(settings);
    if (doubt) warn(warning(doubt));
    const owner = { settings, inUse: this.#inUse, stop };
    this.space = this.identity = settings.urls.toSorted().join();
    this.#service = new Service(settings, warn, typeof bearerToken === "function" ? bearerToken : undefined);
    this.#isCompared = settings.urls.length < 2;
    this.#context = {
      service: this.#service,
      owner: options.owner ?? `${hostname()}:${process.pid}`,
      closed,
      queues: new Map(),
      hotNames: new Set(),
      withdrawals: new Withdrawals(this.#service, closed),
      evictions: new Evictions(this.#service, closed),
      track: options.releaseOnExit === false ? () => () => undefined : (claim) => releaseAtExit(owner, claim),
    };
  }

  async acquire(name: string, options: Terms, isEstablished = false): Promise<Grant> {
    if (!this.#isCompared) await abortable(this.#compare(), options.signal);
    this.#context.closed.throwIfAborted();
    if (this.options.renewInWorker && (!this.#thread || this.#thread.hasEnded)) {
      this.#thread = new RenewalThread(this.#service, typeof this.options.bearerToken === "function");
    }
    this.#uses += 1;
    this.#idle?.clear();
    let acquired: Acquired | undefined;
    try {
      await this.#thread?.ready;
      acquired = await new Acquisition(this.#context, name, options, { isEstablished }).run();
      return this.#keep(acquired, options);
    } catch (error) {
      this.#endUse();
      if (acquired) {
        acquired.hold.claim.isUsed = false;
        await release(this.#service, acquired.hold.claim).then(acquired.untrack);
      }
      throw error;
    }
  }

  async *campaign(name: string, options: Terms) {
    for (let isEstablished = false; ; isEstablished = true) {
      try {
        yield await this.acquire(name, options, isEstablished);
      } catch (error) {
        if (options.signal?.aborted || !(error instanceof LeaseholdError)) throw error;
        if (error.code !== "lost") {
          this.#service.warn(warning(`the campaign for \`${name}\` has ended: ${error.message}`));
          throw error;
        }
        this.#service.warn(error);
      }
    }
  }

  leader(name: string, signal: Signal) {
    return readLeader(this.#service, name, signal);
  }

  follow(name: string, signal: Signal) {
    return followLeader(this.#service, name, signal);
  }

  hasWaiters(name: string) {
    return hasWaiters(this.#service, name);
  }

  async close(): Promise<void> {
    this.#idle?.clear();
    await this.#thread?.close();
    this.#service.closeIdleConnections();
  }

  async #compare(): Promise<void> {
    this.#comparison ??= compareReplicas(this.#service, this.#context.closed).finally(
      () => (this.#comparison = undefined),
    );
    this.#isCompared = await this.#comparison;
  }

  #endUse(): void {
    if (--this.#uses === 0 && this.#thread)
      this.#idle = new Timer(THREAD_IDLE_MS, () => void this.#thread?.close());
  }

  /** Starts renewing an acquired lock, and returns its `Grant`. */
  #keep({ hold, times, untrack }: Acquired, options: Terms): Grant {
    const { claim, token } = hold;
    const deadline = Deadline.at(times.deadline, { isShared: !!this.#thread });
    let failure: string | undefined;
    let onChange: (() => void) | undefined;
    let released: Promise<string | undefined> | undefined;
    const onResult = (message: string | undefined) => {
      failure = message;
      onChange?.();
    };
    const renewal = { hold, renewAt: times.renewAt, deadline, onResult };
    const renewing = this.#thread?.startRenewing(renewal) ?? startRenewing(this.#service, renewal);
    this.#inUse.add(claim);
    const end = async () => {
      this.#inUse.delete(claim);
      renewing.stop();
      maximum.clear();
      this.#endUse();
      const result = await release(this.#service, claim);
      untrack();
      this.#context.queues.get(claim.name)?.noteRelease();
      // A missing claim proves a loss only before the deadline. After it, the claim may have expired since the work ended.
      return result === "missing" && deadline.remainingMs > 0
        ? "its release found that it had already ended"
        : undefined;
    };
    const onLimit = () => {
      onChange?.();
      released ??= end();
    };
    let maximum = new Timer(hold.endsAt - now(), onLimit);
    return {
      locks: [{ name: claim.name, token, mode: modeOf(options) }],
      remainingMs: () => deadline.remainingMs,
      extend: (durationMs) => {
        const endsAt = endOfHold(durationMs, claim, options);
        if (endsAt <= hold.endsAt || released) return;
        renewing.extend((hold.endsAt = endsAt));
        maximum.clear();
        maximum = new Timer(endsAt - now(), onLimit);
      },
      watch: (callback) => (onChange = callback),
      expire: () => {
        renewing.stop();
        if (deadline.isGone) return "it has expired at the service, or was revoked";
        if (now() + 1 >= lastDeadline(hold)) return "its maximum hold has ended (`atMostMs`)";
        const silence =
          "the service did not answer, the machine was suspended, or the event loop was blocked (see `renewInWorker`)";
        return `no renewal succeeded in time: ${failure ?? silence}`;
      },
      release: () => (released ??= end()),
      undo: async () => {
        claim.isUsed = false;
        await (released ??= end());
        return undefined;
      },
    };
  }
}
