import type { Signal } from "./abort.js";
import { Call, judge, type Verdict } from "./call.js";
import type { LeaseholdError } from "./errors.js";
import type { Leader } from "./lease.js";
import { readLock } from "./protocol.js";
import type { Service } from "./service.js";
import { type Slot, SPARE_LONG_POLLS } from "./slots.js";
import { Sleeper } from "./time.js";

/** The polling interval of `follow` when it cannot use a long poll. */
export const FOLLOW_MS = 1000;
/** The polling interval while the holder is a standby. A long poll would not end, because a standby keeps its token when it leads. */
const STANDBY_MS = 100;

/** Reads the leader once. An outage is an error. */
export async function readLeader(service: Service, name: string, signal: Signal): Promise<Leader | null> {
  return (await read(service, () => readLock(name), withoutWaiting(service), signal)).leader;
}

export async function hasWaiters(service: Service, name: string): Promise<boolean> {
  const call = new Call(service, {
    request: () => readLock(name),
    judge: withoutWaiting(service),
    purpose: "request",
  });
  return (await call.complete()).answer.waiters.some(({ looks_dead }) => !looks_dead);
}

function withoutWaiting(service: Service): (error: LeaseholdError) => Verdict {
  return (error) => (judge(error, service, false) === "throw" ? "throw" : "strike");
}

/** Yields the current leader, and then each change, until it fails with the signal's reason. */
export async function* followLeader(service: Service, name: string, signal: Signal) {
  let known: number | undefined;
  let yielded: number | undefined;
  let isStandby = false;
  const verdict = (error: LeaseholdError) => judge(error, service, known !== undefined);
  for (;;) {
    const slot: Slot | undefined =
      known === undefined || isStandby ? undefined : service.slots("longPoll").tryTake(SPARE_LONG_POLLS);
    if (known !== undefined && !slot) await new Sleeper().sleep(isStandby ? STANDBY_MS : FOLLOW_MS, signal);
    const holder = await read(service, () => readLock(name, slot && known), verdict, signal, slot);
    const term = holder.leader?.token ?? 0;
    if (term !== yielded) yield holder.leader;
    [known, yielded, isStandby] = [holder.token, term, holder.isStandby];
  }
}

/**
 * Reads the lock. `token` is its first holder's token, or 0 if it has no holder. That holder is the leader unless the service
 * reports it as `looks_dead` or `standby`.
 */
async function read(
  service: Service,
  request: () => ReturnType<typeof readLock>,
  judge: (error: LeaseholdError) => Verdict,
  signal: Signal,
  slot?: Slot,
): Promise<{ token: number; leader: Leader | null; isStandby: boolean }> {
  const { answer } = await new Call(service, { request, judge, purpose: "request", slot }).complete(signal);
  for (const { token, payload, owner, looks_dead, standby = false } of answer.holders) {
    if (typeof token !== "number") continue;
    const leader = looks_dead || standby ? null : { token, address: payload ?? "", owner };
    return { token, leader, isStandby: standby };
  }
  return { token: 0, leader: null, isStandby: false };
}
