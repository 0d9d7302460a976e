import type { Signal } from "./abort.js";
import { LeaseholdError } from "./errors.js";
import type { components } from "./schema.js";

export interface ClientOptions {
  /**
   * An engine's URL, which needs the package `leasehold-native`. Or the HTTP address of the service, or of each replica: an array, or
   * one string with commas. The default is `LEASEHOLD_URL`, or else `http://127.0.0.1:7421`.
   */
  url?: string | readonly string[] | undefined;
  /** Options of the URL, such as `{ schema: "leasehold" }`. One that is unknown or contradicts the URL is refused. */
  options?: Readonly<Record<string, string | number | boolean>> | undefined;
  /**
   * The bearer token, or a function that returns the current one and is called for each request, except for the removals of
   * late claims. The default is `LEASEHOLD_BEARER_TOKEN`.
   */
  bearerToken?: string | (() => string | Promise<string>) | undefined;
  /** A file with the bearer token. It is read for each request, so it may change. */
  bearerTokenFile?: string | undefined;
  /** PEM contents: the CAs to trust instead of Node's, and a client certificate for a proxy that asks for one. */
  tls?: { [part in "ca" | "cert" | "key"]?: string | Uint8Array | undefined } | undefined;
  /** For an engine's URL: returns the current login, such as a short-lived password. */
  credentials?: (() => Login | Promise<Login>) | undefined;
  /** The label of this client's claims in listings. The default is `host:pid`. */
  owner?: string | undefined;
  /** Renews leases in a worker thread, so that a blocked event loop keeps its locks, as the addon always does. The default is false. */
  renewInWorker?: boolean | undefined;
  /**
   * Releases this client's locks when the event loop has run out of work, and ends its waits at any exit. The default is true. After
   * a signal, `process.exit()` or an uncaught exception, held locks always expire instead, because their work may still be running.
   */
  releaseOnExit?: boolean | undefined;
  /** How long `close` waits for the locks from `acquire` before it warns and leaves them to their users. The default is 5000. */
  closeTimeoutMs?: number | undefined;
  /**
   * Declares for all jobs that a run has finished if its work returns, even if the work was asked to stop. The default is
   * `LEASEHOLD_FINISHES_ON_STOP`.
   */
  finishesOnStop?: boolean | undefined;
  /** For an engine's URL: records what `metrics()` returns. Patterns such as `stock/**` become values of the label `group`. */
  metrics?: boolean | readonly string[] | undefined;
  /**
   * Receives the failures that the client retries or ignores. Equal ones are reported at most once a minute. The default is
   * `process.emitWarning`.
   */
  onWarning?: ((warning: LeaseholdError) => void) | undefined;
}

export interface Login {
  user?: string | undefined;
  password: string;
}

interface LeaseOptions {
  /** The length of the lease, and so about how long a crashed holder blocks the lock. At least 100; the default is 30000. */
  ttlMs?: number | undefined;
  /**
   * If the lease cannot be renewed, its `signal` is aborted this long before the lease ends, so that the work can stop in time.
   * The value is capped at a third of the lease. The default is 0 for a lock, and a quarter of the TTL for a campaign.
   */
  graceMs?: number | undefined;
  /** Declares that the storage checks the fencing token, which a route may require. */
  fenced?: boolean | undefined;
}

export interface TryOptions extends LeaseOptions {
  /** The default is `mutex`, or `permits` if `of` is given. */
  mode?: components["schemas"]["Mode"] | undefined;
  /** How many of a semaphore's permits to take. The default is 1. */
  permits?: number | undefined;
  /** How many permits the semaphore has. */
  of?: number | undefined;
  /** The minimum hold, which applies even after a release or a crash. */
  atLeastMs?: number | undefined;
  /** The maximum hold, at least 100. Unless the work calls `extend`, the lock then counts as lost and passes on. */
  atMostMs?: number | undefined;
  /** Text for other clients, at most 1024 bytes. */
  payload?: string | undefined;
  /** Releases the lock at the end of its block, even if a transaction of `fence.pg` has written under it and is still open. */
  endsWithBlock?: boolean | undefined;
  /** Cancels the acquisition, which then rejects with the signal's reason. It does not end a held lock. */
  signal?: AbortSignal | undefined;
}

export interface LockOptions extends TryOptions {
  /** How long to wait for the lock before failing with the code `busy`. 0 tries once. The default is no limit. */
  timeoutMs?: number | undefined;
}

/** The options as a backend gets them. */
export type Terms = Omit<LockOptions, "signal"> & {
  signal?: Signal | undefined;
  /** Whether the lock is a campaign's term. A term's grace period starts after `atMostMs`, instead of being part of it. */
  isTerm?: boolean;
  /** The token of the reservation under which the caller wants to work. */
  reservation?: number;
};

export interface ReserveOptions extends Pick<
  TryOptions,
  "ttlMs" | "payload" | "fenced" | "permits" | "of" | "signal"
> {
  /**
   * An id of 1 to 200 bytes, with which any process can name the reservation. If the id has one already, that is extended and keeps
   * its token. An aborted or failed call never withdraws a grant that has an id, so repeat the call or end the reservation.
   */
  ownerId?: string;
  /** How long to wait in the queue. The default is 0, which tries once. */
  timeoutMs?: number | undefined;
}

/** The options of a reservation of any free one of the mutexes `NAME/MEMBER`. */
export type PoolReserveOptions = Omit<ReserveOptions, "permits" | "of"> & Pick<PoolOptions, "members">;

/** Names a reservation by its owner id. With `members`, the lock is a pool, and the id finds the member. */
export interface ReservationOwner {
  ownerId: string;
  members?: readonly string[] | undefined;
}

/** The options of work under a reservation. `timeoutMs` is the wait for other work under it. */
export type WorkUnderOptions = Omit<MutexOptions, "atLeastMs" | "payload">;

/** The options of the calls that take only mutexes. */
export type MutexOptions = Omit<LockOptions, "mode" | "permits" | "of">;

export interface PoolOptions extends MutexOptions {
  /** Takes any free one of the mutexes `NAME/MEMBER`. */
  members: readonly string[];
}

/** One of `perMs`, `schedule` and `key` says which calls are the same occurrence. `timeoutMs` is 0 by default. */
export interface JobOptions extends MutexOptions {
  /** The interval at which the job is called. The job runs once for each such period. */
  perMs?: number | undefined;
  /** The cron expression by which the job is called. */
  schedule?: string | undefined;
  /** The time zone of `schedule`. The default is this host's. */
  timezone?: string | undefined;
  /** Names the occurrence, such as an invoice's number. */
  key?: string | undefined;
  /** Starts an occurrence at most this often; further calls fail with `conflict`. */
  attempts?: number | undefined;
  /** Never starts an occurrence twice, even after a failure. */
  atMostOnce?: boolean | undefined;
  /**
   * Whether a run counts as finished if its work returns after SIGTERM, `close` or an aborted `signal`. The default is the
   * client's option.
   */
  finishesOnStop?: boolean | undefined;
  /** Declares that calls come between the times of the `schedule` on purpose, so that a late skip causes no warning. */
  polling?: boolean | undefined;
}

export interface CampaignOptions extends LeaseOptions {
  /** What followers learn about the leader, such as `10.0.0.7:80`. */
  address?: string | undefined;
  /** Ends a term after this long, unless its work calls `extend`. At least 100. The grace period starts after this time. */
  atMostMs?: number | undefined;
  /** Ends the campaign. It aborts the signal of a running term, and resigns when the work has returned. */
  signal?: AbortSignal | undefined;
}

export interface FollowOptions {
  signal?: AbortSignal | undefined;
}

export const TTL_DEFAULT_MS = 30_000;
/** The longest duration that the addon accepts. */
export const DURATION_MAX_MS = 100 * 365 * 86_400_000;

/** A description of the valid values, for the error message, and the function that tests a value. */
type Rule = [expected: string, isValid: (value: unknown) => boolean];
type Rules<T> = Record<keyof T, Rule>;

const isText = (value: unknown) => typeof value === "string";
const text: Rule = ["a string", isText];
const flag: Rule = ["true or false", (value) => typeof value === "boolean"];
const callback: Rule = ["a function", (value) => typeof value === "function"];
const count: Rule = ["a whole number above 0", (value) => Number.isInteger(value) && Number(value) > 0];
const signal: Rule = ["an AbortSignal", (value) => typeof value === "object" && "aborted" in Object(value)];
const millis = (min: number, max = Number.MAX_SAFE_INTEGER): Rule => [
  `a number of milliseconds, at least ${min}`,
  (value) => typeof value === "number" && value >= min && value <= max,
];
const pem: Rule = [
  "the contents of a PEM file, not its path",
  (value) =>
    (isText(value) || ArrayBuffer.isView(value)) && pemText(value as Uint8Array).includes("-----BEGIN"),
];

const lease: Rules<LeaseOptions> = { ttlMs: millis(100), graceMs: millis(0), fenced: flag };
const timeoutMs = millis(0, Infinity);
const members: Rule = ["an array of strings", (value) => Array.isArray(value) && value.every(isText)];
const terms = {
  ...lease,
  atLeastMs: millis(0),
  atMostMs: millis(100),
  payload: text,
  endsWithBlock: flag,
  signal,
};
const mutex: Rules<MutexOptions> = { ...terms, timeoutMs };
const tryLock = { ...terms, mode: text, permits: count, of: count, members };
const reserve = { ownerId: text, ttlMs: lease.ttlMs, payload: text, fenced: flag, timeoutMs, signal };

export const RULES = {
  client: {
    url: ["a string or an array of strings", (value) => [value].flat().every(isText)],
    bearerToken: ["a string or a function", (value) => isText(value) || typeof value === "function"],
    bearerTokenFile: text,
    tls: ["an object", (value) => typeof value === "object"],
    credentials: callback,
    owner: text,
    renewInWorker: flag,
    releaseOnExit: flag,
    closeTimeoutMs: timeoutMs,
    finishesOnStop: flag,
    metrics: ["true, false or an array of patterns", (value) => flag[1](value) || members[1](value)],
    onWarning: callback,
    // The entries of a `Map` or of `URLSearchParams` would be ignored.
    options: ["a plain object", (value) => Object.prototype.toString.call(value) === "[object Object]"],
  } satisfies Rules<ClientOptions>,
  tls: { ca: pem, cert: pem, key: pem },
  tryLock,
  lock: { ...tryLock, timeoutMs } satisfies Rules<LockOptions & PoolOptions>,
  mutex,
  pool: { ...mutex, members } satisfies Rules<PoolOptions>,
  job: {
    ...mutex,
    perMs: millis(1000),
    schedule: text,
    timezone: text,
    key: text,
    attempts: count,
    atMostOnce: flag,
    finishesOnStop: flag,
    polling: flag,
  } satisfies Rules<JobOptions>,
  fence: { table: text },
  campaign: { ...lease, address: text, atMostMs: terms.atMostMs, signal } satisfies Rules<CampaignOptions>,
  reserve: { ...reserve, permits: count, of: count } satisfies Rules<ReserveOptions>,
  reserveMember: { ...reserve, members } satisfies Rules<PoolReserveOptions>,
  owner: { ownerId: text, members } satisfies Rules<ReservationOwner>,
  workUnder: {
    ...lease,
    atMostMs: terms.atMostMs,
    endsWithBlock: flag,
    timeoutMs,
    signal,
  } satisfies Rules<WorkUnderOptions>,
  follow: { signal } satisfies Rules<FollowOptions>,
};

export function pemText(value: string | Uint8Array): string {
  return Buffer.from(value).toString();
}

export function invalid(message: string): LeaseholdError {
  return new LeaseholdError("invalid", message);
}

/** Refuses unknown options too, because a misspelled timeout would otherwise mean an endless wait. */
export function checkOptions(options: unknown, rules: Record<string, Rule>): void {
  const known = () => Object.keys(rules).join(", ");
  if (typeof options !== "object" || options === null) {
    throw invalid(`the options must be an object with any of: ${known()}`);
  }
  for (const [key, value] of Object.entries(options)) {
    const rule = Object.hasOwn(rules, key) ? rules[key] : undefined;
    if (!rule) throw invalid(`unknown option \`${key}\`; the options are: ${known()}`);
    const [expected, isValid] = rule;
    if (value !== undefined && (value === null || !isValid(value))) {
      throw invalid(`the option \`${key}\` must be ${expected}`);
    }
  }
}

/** Copies the options of a URL. It refuses `undefined`, because an unset variable must not silently move the locks. */
export function urlOptions({ options }: ClientOptions): ClientOptions["options"] {
  for (const [key, value] of Object.entries(options ?? {})) {
    if (!isText(value) && typeof value !== "boolean" && !Number.isFinite(value))
      throw invalid(`the option \`${key}\` must be a string, a number or a boolean`);
  }
  return options && { ...options };
}

export function checkName(name: unknown): asserts name is string {
  if (!isText(name)) throw invalid("the lock's name must be a string");
  if (/\p{Surrogate}/u.test(name))
    throw invalid("the lock's name has half of a surrogate pair; cut it between characters");
}

export function checkDuration(value: unknown): void {
  if (!millis(0, DURATION_MAX_MS)[1](value))
    throw invalid("the duration must be a number of milliseconds, from 0 to 100 years");
}

export function checkToken(token: unknown): void {
  if (!Number.isSafeInteger(token) || Number(token) < 1)
    throw invalid("the token must be the number that `reserve` returned");
}

export function checkWork(work: unknown): void {
  if (typeof work !== "function")
    throw invalid("the last argument must be the function to run under the lock");
}
