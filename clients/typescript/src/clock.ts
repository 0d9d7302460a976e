// The clock for all deadlines. It imports `performance` from `node:perf_hooks`, because Jest's fake timers replace
// `process.hrtime` and the global `performance`, but not that export.

import { uptime } from "node:os";
import { performance } from "node:perf_hooks";

/** A jump of the wall clock by more than this may be a suspend. */
const JUMP_MS = 10;
/** How often the clocks are compared even without a jump. */
const COMPARE_MS = 1000;

const monotonic = performance.now.bind(performance);
const wall = Date.now;
let last = sample();
let suspendedMs = 0;

/** Milliseconds on a clock that never goes back, and keeps counting during a suspend. Each thread has its own origin. */
export function now(): number {
  const time = monotonic();
  if (Math.abs(wall() - time - last.wallLead) > JUMP_MS || time - last.time > COMPARE_MS) addSuspend();
  return time + suspendedMs;
}

/** A reading that orders the events of this thread. Unlike `now`, it is the same in all copies of the package. */
export function stamp(): number {
  return monotonic();
}

/**
 * Adds the length of any suspend since the last sample to `suspendedMs`. The monotonic clock stops during a suspend. The wall
 * clock measures a suspend exactly, but it can also be set, so the system's uptime must confirm the jump.
 */
function addSuspend(): void {
  const next = sample();
  const byWall = next.wallLead - last.wallLead;
  const byUptime = next.uptimeLead - last.uptimeLead;
  const error = next.errorMs + last.errorMs;
  // If the uptime is unavailable (NaN), the comparison is false and the wall clock decides.
  if (Math.abs(byWall - byUptime) > error) suspendedMs += byUptime > error ? byUptime + error : 0;
  else if (byWall > JUMP_MS) suspendedMs += byWall;
  last = next;
}

function sample() {
  for (let tries = 1; ; tries++) {
    const [time, wallTime, seconds] = [monotonic(), wall(), readUptime()];
    // A thread that is preempted between the readings would see a jump.
    if (monotonic() - time > JUMP_MS / 2 && tries < 3) continue;
    // Some systems report whole seconds.
    const errorMs = JUMP_MS + (Number.isInteger(seconds) ? 500 : 0);
    return { time, wallLead: wallTime - time, uptimeLead: seconds * 1000 - time, errorMs };
  }
}

function readUptime(): number {
  try {
    return uptime();
  } catch {
    return NaN;
  }
}
