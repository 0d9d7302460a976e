// Combines refreshes or releases that wait for a connection into one batch request. A batch is not retried: after a failure, each
// claim is sent in a request of its own.

import { Call } from "./call.js";
import * as protocol from "./protocol.js";
import type { Reply, Service } from "./service.js";
import type { Purpose } from "./slots.js";

const BATCH_MAX = 64;

export interface BatchOptions {
  verb: "refresh" | "leave";
  purpose: Purpose;
  address: number | undefined;
}

export type Batch = { claim: object; resolve: (reply: Reply<protocol.BatchResult> | undefined) => void }[];

/** Returns the result for this claim, or nothing if the batch has failed. */
export function inBatch(service: Service, options: BatchOptions, claim: object) {
  return new Promise<Reply<protocol.BatchResult> | undefined>((resolve) => {
    const key = `${options.verb} ${options.purpose} ${options.address ?? ""}`;
    const unsent = service.unsentBatches.get(key);
    if (unsent && unsent.length < BATCH_MAX) unsent.push({ claim, resolve });
    else void send(service, options, key, [{ claim, resolve }]);
  });
}

async function send(service: Service, { verb, purpose, address }: BatchOptions, key: string, batch: Batch) {
  service.unsentBatches.set(key, batch);
  const request = () => {
    if (service.unsentBatches.get(key) === batch) service.unsentBatches.delete(key);
    const claims = batch.map(({ claim }) => claim);
    return protocol.batch(verb, claims);
  };
  const call = new Call(service, { request, judge: () => "throw", purpose, address, isUrgent: true });
  const reply = await call.complete().catch(() => undefined);
  for (const [nth, { resolve }] of batch.entries()) {
    const answer = reply?.answer[nth];
    // If the batch was sent more than once, another copy may have removed the claim, so a missing claim proves no loss.
    if (answer && call.sends > 1) answer.wasMissing = false;
    resolve(reply && answer && { ...reply, answer });
  }
}
