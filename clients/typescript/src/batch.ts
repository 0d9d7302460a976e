// Merges the requests that wait for a connection. A batch is not retried: after a failure, each claim uses its own request.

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
    // A missing claim may be the work of another copy of this request.
    if (answer && call.sends > 1) answer.wasMissing = false;
    resolve(reply && answer && { ...reply, answer });
  }
}
