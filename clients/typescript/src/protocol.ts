// The service's requests, and what their failures mean.

import { LeaseholdError, messageOf } from "./errors.js";
import type { HttpResponse } from "./http.js";
import type { components } from "./schema.js";

export type Schemas = components["schemas"];

export interface Request<T> {
  path: string;
  body?: object;
  /** How long the service may hold the request before it answers. */
  waitMs?: number;
  /** Only for a request to acquire: counts the copies that were sent, and whose outcome is unknown. */
  tally?: { unanswered: number };
  /**
   * Returns the parsed result of a successful response, or else `undefined`. A proxy's page is never a success, whatever its
   * status.
   */
  parse(response: HttpResponse): T | undefined;
}

/** The length of a long poll. It bounds how late a waiter notices a silent replica, and is below the timeouts of proxies. */
export const POLL_MS = 10_000;

function has(body: unknown, type: "number" | "string", ...fields: string[]): boolean {
  return fields.every((field) => typeof (Object(body) as Record<string, unknown>)[field] === type);
}

/** With `givesUp`, a claim that is not held in time ends with the error `busy`. */
export function acquire(body: Schemas["Acquire"], givesUp: boolean): Request<Schemas["Acquired"]> {
  const parse = ({ status, body }: HttpResponse) => {
    const answer = body as Schemas["Acquired"];
    if (!has(body, "string", "state", "home")) return undefined;
    const isValid =
      answer.state === "held"
        ? status === 200 && has(body, "number", "token", "waited_ms", "ttl_ms", "renew_in_ms")
        : status === 202 && has(body, "number", "place_ms");
    return isValid ? answer : undefined;
  };
  return {
    path: givesUp ? "/v1/acquire?give_up=true" : "/v1/acquire",
    body,
    waitMs: body.wait_ms ?? 0,
    parse,
  };
}

export function renew(body: Schemas["Renew"]): Request<Schemas["Lease"]> {
  const parse = ({ status, body }: HttpResponse) =>
    status === 200 && has(body, "number", "ttl_ms", "renew_in_ms") ? (body as Schemas["Lease"]) : undefined;
  return { path: "/v1/renew", body, parse };
}

export function release(body: Schemas["Release"]): Request<true> {
  return { path: "/v1/release", body, parse: ({ status }) => (status === 204 ? true : undefined) };
}

export type BatchResult = Schemas["State"] & { wasMissing: boolean };

export function batch(verb: "refresh" | "leave", claims: object[]): Request<BatchResult[]> {
  const parse = ({ status, body, missing }: HttpResponse) => {
    const { results } = Object(body) as { results?: Schemas["State"][] };
    if (status !== 200 || !Array.isArray(results) || results.length !== claims.length) return undefined;
    return results.map((result, nth) => ({ ...result, wasMissing: missing.includes(nth) }));
  };
  return { path: `/v1/batch/${verb}`, body: { claims }, parse };
}

/** Reads a lock's state. With `notToken`, the service waits up to `POLL_MS` for the first holder's token to differ from it. */
export function readLock(name: string, notToken?: number): Request<Schemas["Lock"]> {
  const waitMs = notToken === undefined ? 0 : POLL_MS;
  const query = new URLSearchParams({ name, not_token: String(notToken ?? 0), wait_ms: String(waitMs) });
  const parse = ({ status, body }: HttpResponse) =>
    status === 200 && has(body, "string", "name") && Array.isArray((body as Schemas["Lock"]).holders)
      ? (body as Schemas["Lock"])
      : undefined;
  return { path: `/v1/lock?${query.toString()}`, waitMs, parse };
}

/** Whether the request may take effect after this response. A proxy that reports a failure may have passed it on. */
export function isOutcomeUnknown(response: HttpResponse): boolean {
  const problem = problemOf(response);
  return problem ? problem.outcome === "unknown" : response.status >= 500;
}

export function problemOf({ body }: HttpResponse): Schemas["Problem"] | undefined {
  return has(body, "string", "code", "detail", "kind", "outcome") ? (body as Schemas["Problem"]) : undefined;
}

/**
 * The error for a response that `parse` has rejected. It does not quote a page from another server, which may echo the bearer
 * token.
 */
export function responseError(url: string, response: HttpResponse): LeaseholdError {
  const [problem, { status }] = [problemOf(response), response];
  if (problem?.code === "not-found") {
    return new LeaseholdError("not-leasehold", `${url} has no such route; check the path of the URL`);
  }
  if (problem) {
    const hint =
      problem.code === "unauthenticated" ? " (the option `bearerToken`, or LEASEHOLD_BEARER_TOKEN)" : "";
    return new LeaseholdError(problem.code, `${url}: ${problem.detail}${hint}`);
  }
  if (status >= 502 && status <= 504) {
    const message = `a proxy at ${url} answered ${status}; check that the service behind it is running`;
    return new LeaseholdError("unreachable", message);
  }
  if (status === 401 || status === 403) {
    const message = `a proxy at ${url} answered ${status}; check the URL, and what the proxy requires of clients`;
    return new LeaseholdError("forbidden", message);
  }
  const message = `${url} answered ${status}, but not as \`leasehold serve\` does; check the scheme, port and path of the URL`;
  return new LeaseholdError("not-leasehold", message);
}

/** The error for a request that got no response. */
export function connectionError(url: string, cause: unknown): LeaseholdError {
  const code = String((cause as NodeJS.ErrnoException).code);
  // A connection to a name with several addresses fails with an empty message.
  const reason = messageOf(cause).trim() || code;
  if (/CERT|SELF_SIGNED|UNABLE_TO_|INVALID_(CA|PURPOSE)|UNKNOWN_CA/.test(code)) {
    const remedy = "pass the service's CA as `tls.ca`, and check the certificate's names and dates";
    return new LeaseholdError("certificate", `TLS with ${url} failed: ${reason}; ${remedy}`, { cause });
  }
  if (/^(HPE_|EPROTO|ERR_SSL_)/.test(code)) {
    const [protocol, other] = url.startsWith("https:") ? ["TLS", "http://"] : ["HTTP", "https://"];
    const message = `${url} does not speak ${protocol} (${code}); check the port, or try ${other}`;
    return new LeaseholdError("not-leasehold", message, { cause });
  }
  const remedy = "check the scheme, host and port of the URL, and that `leasehold serve` is running";
  return new LeaseholdError("unreachable", `cannot reach ${url}: ${reason}; ${remedy}`, { cause });
}
