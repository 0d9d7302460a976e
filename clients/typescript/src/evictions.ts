// Repeats the removal of claims whose request may still reach a replica, and would then block the lock for its minimum hold. The
// pauses and the limits are those of core/src/client/evictions.rs, and ADR 85 gives the reasons.

import { LinkedController, type Signal } from "./abort.js";
import { HEDGE_MS } from "./call.js";
import { type Claim, fieldsOf } from "./claim.js";
import { now } from "./clock.js";
import * as protocol from "./protocol.js";
import type { Service } from "./service.js";
import { Sleeper, Timer } from "./time.js";

const LATE_MAX_MS = 16 * 60_000;
const [PAUSE_MIN_MS, PAUSE_MAX_MS] = [1000, 30_000];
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
    if (count > CLAIMS_MAX) this.#late.sort((a, b) => b.atLeastMs - a.atLeastMs).pop();
    if (count === 1) void this.#run();
  }

  /**
   * Sends one request at a time. A failure ends the round, and the next round tries another address. That round starts later
   * each time, because a lookup of the host that hangs keeps the process alive.
   */
  async #run(): Promise<void> {
    const { service, closed } = this;
    let [address, failedSince] = [service.preferred, Infinity];
    while (this.#late.length > 0 && !closed.aborted) {
      const pauseMs = Math.min((now() - failedSince) / 4, PAUSE_MAX_MS);
      await new Sleeper().sleep(Math.max(pauseMs, PAUSE_MIN_MS), closed);
      const due = this.#late.filter(({ due }) => due <= now() && !closed.aborted);
      for (const late of due.sort((a, b) => a.due - b.due).slice(0, ROUND_MAX)) {
        const age = now() - late.since;
        late.due = age > LATE_MAX_MS ? Infinity : now() + Math.min(age / 4, PAUSE_MAX_MS);
        const isAnswered = await this.#evict(late.claim, address);
        failedSince = isAnswered ? Infinity : Math.min(failedSince, now());
        if (isAnswered) continue;
        address = (address + 1) % service.settings.urls.length;
        break;
      }
      this.#late = this.#late.filter(({ due }) => due < Infinity);
    }
  }

  async #evict(claim: Claim, address: number): Promise<boolean> {
    const signal = new LinkedController(this.closed);
    const timer = new Timer(HEDGE_MS + 2 * this.service.latencyMs, () => signal.abort());
    const request = protocol.release({ ...fieldsOf(claim), cancel: true });
    const ignore = () => undefined;
    const reply = await this.service.send(address, request, { signal, warn: ignore }).catch(ignore);
    timer.clear();
    signal.dispose();
    return !!reply;
  }
}
