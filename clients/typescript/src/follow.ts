import { Call, judge, type Verdict } from "./call.js";
import type { LeaseholdError } from "./errors.js";
import type { Leader } from "./lease.js";
import { readLock } from "./protocol.js";
import type { Service } from "./service.js";

/** Reads the leader once. An outage is an error. */
export async function readLeader(
  service: Service,
  name: string,
  signal: AbortSignal,
): Promise<Leader | null> {
  const verdict = (error: LeaseholdError) => (judge(error, service, false) === "throw" ? "throw" : "strike");
  return (await read(service, () => readLock(name), verdict, signal)).leader;
}

/** Yields the current leader, and then each change, until the signal is aborted. */
export async function* followLeader(service: Service, name: string, signal: AbortSignal) {
  let known: number | undefined;
  let yielded: number | undefined;
  const verdict = (error: LeaseholdError) => judge(error, service, known !== undefined);
  for (;;) {
    let holder;
    try {
      holder = await read(service, () => readLock(name, known), verdict, signal);
    } catch (error) {
      if (signal.aborted) return;
      throw error;
    }
    const term = holder.leader?.token ?? 0;
    if (term !== yielded) yield holder.leader;
    [known, yielded] = [holder.token, term];
  }
}

/** The first holder's token, or 0. That holder is the leader unless it looks dead. */
async function read(
  service: Service,
  request: () => ReturnType<typeof readLock>,
  judge: (error: LeaseholdError) => Verdict,
  signal: AbortSignal,
): Promise<{ token: number; leader: Leader | null }> {
  const { answer } = await new Call(service, { request, judge, keepsAlive: true }).complete(signal);
  for (const { token, payload, owner, looks_dead } of answer.holders) {
    if (typeof token !== "number") continue;
    return { token, leader: looks_dead ? null : { token, address: payload ?? "", owner } };
  }
  return { token: 0, leader: null };
}
