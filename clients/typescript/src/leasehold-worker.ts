// The script of the worker thread. It either renews a client's leases, or releases claims while the process exits.

import { parentPort, workerData } from "node:worker_threads";

import { release } from "./claim.js";
import { now } from "./clock.js";
import type { LeaseholdError } from "./errors.js";
import { Deadline, type Renewing, startRenewing } from "./renewal.js";
import { Service } from "./service.js";
import type { Settings } from "./settings.js";
import type { ClaimsOfClient, Command, Job, Report } from "./thread.js";
import { keepAlive } from "./time.js";
import { withoutRepeats } from "./warnings.js";

function report(message: Report): void {
  parentPort?.postMessage(message);
}

function serveRenewals(settings: Settings, hasTokenCallback: boolean): void {
  let bearerToken: string | undefined;
  // The `bearerToken` function runs in the application's thread, which may be blocked. So each request uses the latest known
  // token, and asks for a fresh one for the next request.
  const latestToken = () => {
    report({ type: "wants-token" });
    return bearerToken;
  };
  const warn = ({ code, message }: LeaseholdError) => report({ type: "warning", code, message });
  const service = new Service(settings, withoutRepeats(warn), hasTokenCallback ? latestToken : undefined);
  const renewals = new Map<string, Renewing>();
  parentPort?.on("message", (command: Command) => {
    if (command.type === "start") {
      // How far the application's clock is ahead of this thread's. The message's time in transit makes this too small, which can
      // only shorten a lease.
      const leadMs = command.sent - now();
      const hold = { ...command.hold, endsAt: command.hold.endsAt - leadMs };
      const renewAt = command.renewAt - leadMs;
      const { key } = hold.claim;
      const onResult = (failure?: string) =>
        report({ type: "result", key, address: hold.claim.address, failure });
      service.preferred = hold.claim.address;
      renewals.set(
        key,
        startRenewing(service, { hold, renewAt, deadline: new Deadline(command.deadline, leadMs), onResult }),
      );
    } else if (command.type === "extend") {
      renewals.get(command.key)?.extend(command.endsAt);
    } else if (command.type === "stop") {
      renewals.get(command.key)?.stop();
      renewals.delete(command.key);
    } else {
      bearerToken = settings.bearerToken = command.bearerToken;
    }
  });
  report({ type: "ready" });
}

/** Releases the claims at exit, and then sets `done`. It does not wait for an outage to end, because that would delay the exit. */
async function releaseAll(clients: ClaimsOfClient[], done: Int32Array): Promise<void> {
  const judge = ({ code }: LeaseholdError) => (code === "wrong-replica" ? "retry" : "strike");
  const releases = clients.flatMap(({ settings, claims }) => {
    const service = new Service(settings, () => undefined);
    return claims.map((claim) => {
      service.preferred = claim.address;
      return release(service, claim, judge);
    });
  });
  await keepAlive(Promise.allSettled(releases));
  Atomics.store(done, 0, 1);
  Atomics.notify(done, 0);
}

const job = workerData as Job;
if (job.type === "renew") serveRenewals(job.settings, job.hasTokenCallback);
else void releaseAll(job.clients, job.done);
