// Repeats the removal of claims whose request may still reach a replica, and would then block the lock for its minimum hold. ADR 85
// gives the reasons.

import type { Signal } from "./abort.js";
import { HEDGE_MS } from "./call.js";
import { cancelUnawaited, type Claim } from "./claim.js";
import { now } from "./clock.js";
import type { Service } from "./service.js";
import { Sleeper } from "./time.js";

const LATE_MAX_MS = 16 * 60_000;
const [PAUSE_MIN_MS, PAUSE_MAX_MS] = [1000, 30_000];
const PROMPT_MS = 250;
const [ROUND_MAX, CLAIMS_MAX] = [64, 1024];

export class Evictions {
  #late: { claim: Claim; atLeastMs: number; since: number; due: number }[] = [];

  constructor(
    private readonly service: Service,
    private readonly closed: Signal,
  ) {}

  /** Call it when a claim has been released. `since` is when its acquisition ended, which is after any grant. */
  add(claim: Claim, atLeastMs: number, since: number): void {
    // The factor allows for the drift of the engine's clock.
    const ended = Math.max(now(), claim.isUsed ? since + atLeastMs * 1.002 : 0);
    if (atLeastMs === 0 || claim.unanswered === 0 || ended - since > LATE_MAX_MS) return;
    const count = this.#late.push({ claim, atLeastMs, since, due: ended + PAUSE_MIN_MS });
    if (count > CLAIMS_MAX) this.#late.sort((a, b) => b.atLeastMs - a.atLeastMs || b.since - a.since).pop();
    if (count === 1) void this.#run();
  }

  /**
   * Sends one request at a time. A slow answer or a failure ends the round and doubles the pause, so that the removals cannot
   * overload the service. After a failure, the next round tries another address.
   */
  async #run(): Promise<void> {
    const { service, closed } = this;
    let [address, pauseMs] = [service.preferred, PAUSE_MIN_MS];
    while (this.#late.length > 0 && !closed.aborted) {
      await new Sleeper().sleep(pauseMs, closed);
      const due = this.#late.filter(({ due }) => due <= now() && !closed.aborted);
      for (const late of due.sort((a, b) => a.due - b.due).slice(0, ROUND_MAX)) {
        const sent = now();
        late.due = sent + Math.min((sent - late.since) / 4, PAUSE_MAX_MS);
        const timeoutMs = HEDGE_MS + 2 * service.latencyMs;
        const isAnswered = await cancelUnawaited(service, late.claim, address, timeoutMs, closed);
        const isPrompt = isAnswered && now() - sent <= PROMPT_MS;
        pauseMs = isPrompt ? PAUSE_MIN_MS : Math.min(2 * pauseMs, PAUSE_MAX_MS);
        if (!isAnswered) address = (address + 1) % service.settings.urls.length;
        if (!isPrompt) break;
      }
      this.#late = this.#late.filter(({ since }) => now() - since <= LATE_MAX_MS + PAUSE_MAX_MS);
    }
  }
}
