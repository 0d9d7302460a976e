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
   * True if a lock was `lost`, or its work's result was refused, after a fenced transaction under it had committed. It is not true if
   * the loss has rolled back another one. It is deprecated, because it cannot say whether to retry; use `progress`.
   */
  declare committed?: boolean;
  /**
   * For `lost`: how far the work got. It is `finished` if the work returned, and no transaction under or around it is open, or was
   * refused or rolled back by the loss. Otherwise it is `partial` if a commit was seen or sent, or if the work has ended while the
   * fence of an inner lock can still commit. Only fences are seen.
   */
  declare progress?: "finished" | "partial" | "nothing-seen";

  constructor(
    readonly code: ErrorCode,
    message: string,
    options?: ErrorOptions,
  ) {
    super(message, options);
    if (code === "lost") this.progress = "nothing-seen";
  }
}

export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
