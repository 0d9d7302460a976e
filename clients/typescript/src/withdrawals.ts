// Repeats the withdrawals that have failed, with bounded memory and requests. ADR 85 gives the reasons.

import type { Signal } from "./abort.js";
import { cancelUnawaited, type Claim, RELEASE_MAX_MS, WITHDRAWAL_MS } from "./claim.js";
import { now } from "./clock.js";
import { LeaseholdError } from "./errors.js";
import type { Service } from "./service.js";
import { Sleeper } from "./time.js";

const [PAUSE_MIN_MS, PAUSE_MAX_MS] = [10, 1000];
/** A round that takes longer makes the next one smaller. */
const PROMPT_MS = 500;
const [ROUND_MAX, CLAIMS_MAX] = [64, 16_384];

interface Pending {
  claim: Claim;
  hasMinimum: boolean;
  /** How long the claim could block its lock, counted from `since`. */
  blocksMs: number;
  since: number;
  failures: number;
  isConfirmed: boolean;
  onEnd: () => void;
}

/** Puts the claims that would block longest first. */
const byRank = (a: Pending, b: Pending) => +b.hasMinimum - +a.hasMinimum || b.blocksMs - a.blocksMs;

export class Withdrawals {
  #pending: Pending[] = [];

  constructor(
    private readonly service: Service,
    private readonly closed: Signal,
  ) {}

  /** `onEnd` is called when the claim is withdrawn or left to expire. It must not keep the failed call in memory. */
  add(claim: Claim, atLeastMs: number, onEnd: () => void): void {
    const rank = { hasMinimum: atLeastMs > 0, blocksMs: Math.max(claim.ttlMs, atLeastMs) };
    const count = this.#pending.push({
      claim,
      ...rank,
      since: now(),
      failures: 0,
      isConfirmed: false,
      onEnd,
    });
    if (count === 1) void this.#run(claim.address);
  }

  /** While the service confirms nothing, each round has one request, and goes to the next address. */
  async #run(address: number): Promise<void> {
    const { service, closed } = this;
    let [size, pauseMs, stopAt] = [1, PAUSE_MIN_MS, Infinity];
    const retry = async (pending: Pending) => {
      pending.isConfirmed = await cancelUnawaited(service, pending.claim, address, WITHDRAWAL_MS);
      pending.failures += 1;
      return pending.isConfirmed;
    };
    while (this.#pending.length > 0) {
      await new Sleeper().sleep(pauseMs);
      const order = this.#pending.toReversed().sort((a, b) => a.failures - b.failures || byRank(a, b));
      const sent = now();
      const confirmed = (await Promise.all(order.slice(0, size).map(retry))).filter(Boolean).length;
      const tookMs = now() - sent;
      size = Math.max(Math.min(tookMs > PROMPT_MS ? confirmed >> 1 : 2 * confirmed, ROUND_MAX), 1);
      pauseMs = Math.max(confirmed > 0 ? tookMs : Math.min(2 * pauseMs, PAUSE_MAX_MS), PAUSE_MIN_MS);
      if (confirmed === 0) address = (address + 1) % service.settings.urls.length;
      if (closed.aborted) stopAt = Math.min(stopAt, now() + RELEASE_MAX_MS);
      this.#trim(stopAt);
    }
  }

  /** Ends the entries that are confirmed, have expired, or exceed the limit. Of equal ranks, the oldest stay. */
  #trim(stopAt: number): void {
    const [all, time] = [this.#pending.sort(byRank), now()];
    this.#pending = [];
    for (const pending of all) {
      const { claim, since, blocksMs, isConfirmed, onEnd } = pending;
      const isOver = isConfirmed || time >= Math.min(since + blocksMs, stopAt);
      if (!isOver && this.#pending.length < CLAIMS_MAX) {
        this.#pending.push(pending);
        continue;
      }
      onEnd();
      if (isConfirmed || !claim.isAccepted) continue;
      const message = `could not release \`${claim.name}\`, so it expires instead: the service has confirmed no attempt`;
      this.service.warn(new LeaseholdError("unreachable", message));
    }
  }
}
