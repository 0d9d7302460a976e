import { identifyAcrossCopies } from "./global.js";
import type { components } from "./schema.js";

/** The service's own codes, and those of this client. A later service may add codes. */
export type ErrorCode =
  | components["schemas"]["Code"]
  /** The lease has expired or was revoked. Another process may hold the lock. */
  | "lost"
  /** The application has released the lock. */
  | "released"
  /** The client was closed, or the process is exiting. */
  | "closed"
  /** The address does not answer, or a proxy reports that the service behind it does not. */
  | "unreachable"
  /** The TLS handshake failed because of a certificate. */
  | "certificate"
  /** Something other than the service has answered. */
  | "not-leasehold"
  /** A fence has seen a later holder's token. */
  | "stale"
  /** Only for `onWarning`: nothing has failed yet, as with a possible deadlock. */
  | "warning";

/** An error of the service or the client. The message gives the cause and the remedy. */
export class LeaseholdError extends Error {
  override name = "LeaseholdError";
  /**
   * For `lost`. `rolled-back` means that `fence.pg` has refused its transaction before sending COMMIT, and that no other fenced
   * transaction under the lock has committed or may commit. It says nothing about writes outside a fence. Every other loss is
   * `partial`: all, some or none of the work may be stored.
   */
  declare progress?: "rolled-back" | "partial";

  constructor(
    readonly code: ErrorCode,
    message: string,
    options?: ErrorOptions,
  ) {
    super(message, options);
    if (code === "lost") this.progress = "partial";
  }
}
identifyAcrossCopies(LeaseholdError, "error");

export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

/** The class of a thrown value, such as `TypeError`. Its `name` is not used, because most subclasses do not set that. */
export function typeOf(error: unknown): string {
  try {
    return (Object.getPrototypeOf(error) as object).constructor.name.replace(/\p{Surrogate}/gu, "?");
  } catch {
    return error === null ? "null" : typeof error;
  }
}
