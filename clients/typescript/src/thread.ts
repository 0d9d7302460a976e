// Starts and controls the worker thread from the application's thread. The worker's own code is in leasehold-worker.ts.

import { once } from "node:events";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { Worker } from "node:worker_threads";

import type { Claim } from "./claim.js";
import { now } from "./clock.js";
import { type ErrorCode, LeaseholdError, messageOf } from "./errors.js";
import type { Hold, Renewal, Renewing } from "./renewal.js";
import type { Service } from "./service.js";
import type { Settings } from "./settings.js";

export interface ClaimsOfClient {
  settings: Settings;
  claims: Claim[];
}

export type Job =
  | { type: "renew"; settings: Settings; hasTokenCallback: boolean }
  /** The thread sets `done` to 1 when it has finished. */
  | { type: "release"; clients: ClaimsOfClient[]; done: Int32Array };

export type Command =
  /** The times are on the application thread's clock. `sent` is that clock's reading just before the command was posted. */
  | { type: "start"; hold: Hold; sent: number; renewAt: number; deadline: BigInt64Array }
  | { type: "extend"; key: string; endsAt: number }
  | { type: "stop"; key: string }
  | { type: "token"; bearerToken: string | undefined };

export type Report =
  | { type: "ready" }
  | { type: "result"; key: string; address: number; failure: string | undefined }
  | { type: "warning"; code: ErrorCode; message: string }
  | { type: "wants-token" };

export function startWorker(job: Job): Worker {
  // A bundle in ES module format has no `__dirname`. In other bundles it is the application's directory, so the script needs a
  // name that no file of the application has.
  const file = typeof __dirname === "string" ? join(__dirname, "leasehold-worker.js") : undefined;
  if (file === undefined || !existsSync(file)) {
    const message =
      "cannot find the script of the worker thread; mark `leasehold` as external in the bundler";
    throw new LeaseholdError("unsupported", message);
  }
  // Some of the application's flags, such as `--input-type`, would keep the script from loading.
  return new Worker(file, { workerData: job, execArgv: [] });
}

/** A client's worker thread for renewals. It keeps the process alive only while it starts. */
export class RenewalThread {
  /** Resolves when the thread can renew without the application's event loop. */
  readonly ready: Promise<void>;
  hasEnded = false;
  readonly #worker: Worker;
  readonly #renewals = new Map<string, Renewal>();

  constructor(
    private readonly service: Service,
    hasTokenCallback: boolean,
  ) {
    this.#worker = startWorker({ type: "renew", settings: service.settings, hasTokenCallback });
    this.#worker.on("message", (report: Report) => this.#receive(report));
    this.#worker.on("error", (cause) => {
      this.hasEnded = true;
      const message = `the renewal thread has failed, so its locks will be lost: ${messageOf(cause)}`;
      service.warn(new LeaseholdError("internal", message, { cause }));
    });
    this.ready = once(this.#worker, "message").then(() => this.#worker.unref());
  }

  startRenewing(renewal: Renewal): Renewing {
    const { hold, renewAt, deadline } = renewal;
    const { key } = hold.claim;
    this.#renewals.set(key, renewal);
    this.#postToken();
    this.#post({ type: "start", hold, sent: now(), renewAt, deadline: deadline.cell });
    return {
      extend: (endsAt) => this.#post({ type: "extend", key, endsAt }),
      stop: () => {
        if (this.#renewals.delete(key)) this.#post({ type: "stop", key });
      },
    };
  }

  async close(): Promise<void> {
    this.hasEnded = true;
    await this.#worker.terminate();
  }

  #receive(report: Report): void {
    if (report.type === "result") {
      const renewal = this.#renewals.get(report.key);
      if (!renewal) return;
      renewal.hold.claim.address = report.address;
      renewal.onResult(report.failure);
    } else if (report.type === "warning") {
      this.service.warn(new LeaseholdError(report.code, report.message));
    } else if (report.type === "wants-token") {
      // `bearerToken` cannot reject here, because it falls back to the token that the acquisition has already used.
      void this.service.bearerToken().then(() => this.#postToken());
    }
  }

  #postToken(): void {
    this.#post({ type: "token", bearerToken: this.service.settings.bearerToken });
  }

  #post(command: Command): void {
    this.#worker.postMessage(command);
  }
}
