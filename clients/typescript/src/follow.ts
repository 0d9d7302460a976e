import { Call, judge, type Verdict } from "./call.js";
import type { LeaseholdError } from "./errors.js";
import type { Leader } from "./lease.js";
import { readLock } from "./protocol.js";
import type { Service } from "./service.js";

/** Reads the leader once. An outage is an error. */
export function readLeader(service: Service, name: string, signal: AbortSignal): Promise<Leader | null> {
  const verdict = (error: LeaseholdError) => (judge(error, service, false) === "throw" ? "throw" : "strike");
  return read(service, () => readLock(name), verdict, signal);
}

/** Yields the current leader, and then each change, until the signal is aborted. */
export async function* followLeader(service: Service, name: string, signal: AbortSignal) {
  let known: number | undefined;
  const verdict = (error: LeaseholdError) => judge(error, service, known !== undefined);
  for (;;) {
    let leader;
    try {
      leader = await read(service, () => readLock(name, known), verdict, signal);
    } catch (error) {
      if (signal.aborted) return;
      throw error;
    }
    const token = leader?.token ?? 0;
    if (token !== known) yield leader;
    known = token;
  }
}

async function read(
  service: Service,
  request: () => ReturnType<typeof readLock>,
  judge: (error: LeaseholdError) => Verdict,
  signal: AbortSignal,
): Promise<Leader | null> {
  const { answer } = await new Call(service, { request, judge, keepsAlive: true }).complete(signal);
  for (const { token, payload, owner } of answer.holders) {
    if (typeof token === "number") return { token, address: payload ?? "", owner };
  }
  return null;
}
