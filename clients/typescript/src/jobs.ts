// Decides whether a job's work was asked to stop, and whether its run counts as finished if the work then returns.

import { enclosing } from "./enclosing.js";
import { Held } from "./held.js";
import { invalid, type JobOptions } from "./options.js";
import { environment } from "./settings.js";

/** Whether a signal that the work can see is aborted: its own, that of the work around it, or the caller's. */
export function isCancelled(held: Held, { signal }: JobOptions): boolean {
  // A signal from `AbortSignal.timeout` does not count, because callers commonly use it to limit only the wait for the lock.
  if (signal?.aborted && (Object(signal.reason) as Error).name !== "TimeoutError") return true;
  return [held, ...enclosing(Held)].some(({ isInterrupted }) => isInterrupted);
}

/** The default of `finishesOnStop` for all jobs, from `LEASEHOLD_FINISHES_ON_STOP`; `undefined` if that is unset. */
export function finishesOnStopByDefault(): boolean | undefined {
  const value = environment("LEASEHOLD_FINISHES_ON_STOP");
  if (value === undefined) return undefined;
  if (/^(1|true|0|false)$/i.test(value)) return /^[1t]/i.test(value);
  throw invalid(`LEASEHOLD_FINISHES_ON_STOP is \`${value}\`; set it to 1, true, 0 or false`);
}

/**
 * Warns that a job's work has returned after it was asked to stop. The token makes each run's message different, so that none is
 * dropped as a repeat.
 */
export function warnOfStop(held: Held, { key }: JobOptions): void {
  held.warn(
    `the job's run ${key === undefined ? "" : `for the key \`${key}\` `}with token ${held.locks[0].token} returned after a stop, ` +
      "so it counts as failed and may be repeated; if a return means finished, set LEASEHOLD_FINISHES_ON_STOP=1 or " +
      "`finishesOnStop: true` on the client or the job; if the work gave up, throw instead, or set `finishesOnStop: false`",
  );
}
