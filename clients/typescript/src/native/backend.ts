// The backend for an engine's URL.

import { randomUUID } from "node:crypto";

import type { Signal } from "../abort.js";
import type { Backend, Grant, Host } from "../backend.js";
import { LeaseholdError, messageOf } from "../errors.js";
import { FOLLOW_MS } from "../follow.js";
import { sharedByCopies } from "../global.js";
import type { JobResult, Leader, LockInfo, ReservationInfo } from "../lease.js";
import {
  type ClientOptions,
  DURATION_MAX_MS,
  invalid,
  type JobOptions,
  type Terms,
  type Login,
} from "../options.js";
import { engineVariables } from "../settings.js";
import { Sleeper, within } from "../time.js";
import { warning } from "../warnings.js";
import { type Granted, NativeGrant, Term } from "./grant.js";
import { lockInfos } from "./listing.js";
import { formatMetrics, type Series } from "./metrics.js";
import { type Listener, session } from "./session.js";
import { shareCas } from "./trust.js";

/** How long closing a client or ending a campaign waits for the engine. */
const END_WAIT_MS = 5000;
/**
 * This many open clients of one server cause a warning, because the garbage collector may be too slow to close the connections of
 * clients that the application has dropped.
 */
const MANY_CLIENTS = 10;
/** Matches the URLs whose engines may list one claim with a different id for each client. */
const HIDES_IDS = /^(leaseholds?|config|\w+\+(advisory|getlock)):/i;
/** The URL of a `TestEngine` is this prefix, followed by the engine's handle. */
export const TEST_URL = "memory:test-engine/";
/** The backend for each `TestEngine`'s URL. Only the copy of the package that created the engine has it in its session. */
export const testBackends = sharedByCopies("test backends", new Map<string, typeof Native>());

type Skip = Extract<JobResult<never>, { ran: false }>["reason"];
type Answer = Granted | { status: "busy"; message: string };

export class Native implements Backend, Listener {
  /** The engine's URL. At the client's first use, it is replaced by its normalized form. */
  space: string;
  readonly identity: string;
  #handle: number | undefined;
  #closed: Promise<void> | undefined;

  constructor(
    private readonly url: string,
    private readonly options: ClientOptions,
    private readonly host: Host,
  ) {
    this.space = url;
    // Each client of `memory:` has an engine of its own.
    const isPrivate = url.startsWith("memory:") && !url.startsWith(TEST_URL);
    this.identity = isPrivate ? randomUUID() : JSON.stringify([url, options.options ?? {}]);
    for (const option of ["bearerToken", "bearerTokenFile", "tls"] as const) {
      if (options[option] === undefined) continue;
      throw invalid(
        `\`${option}\` is for http:// and https://; use the options of the engine's URL, or \`credentials\``,
      );
    }
  }

  acquire(name: string, options: Terms): Promise<Grant> {
    const { of, permits, mode = (of ?? permits) ? "permits" : "mutex" } = options;
    if (!["mutex", "read", "write", "permits"].includes(mode))
      throw invalid("`mode` must be mutex, read, write or permits");
    if (mode === "permits" && !of) throw invalid("`of` is missing; give the semaphore's number of permits");
    if (mode !== "permits" && (of ?? permits))
      throw invalid("`permits` and `of` are for semaphores; remove them, or remove `mode`");
    return this.lock({ kind: mode, names: [name], capacity: of, weight: permits }, options);
  }

  async lock(what: object, options: Terms): Promise<Grant> {
    const answer = await this.#request<Answer>(what, options);
    if (answer.status === "held") return new NativeGrant(answer, this, options.graceMs);
    throw new LeaseholdError("busy", `${answer.message}; retry later, or raise \`timeoutMs\``);
  }

  async beginJob(name: string, options: Omit<JobOptions, "signal"> & Terms): Promise<Grant | Skip> {
    const { perMs, schedule, timezone, key, attempts, atMostOnce, finishesOnStop, polling } = options;
    if ((perMs ?? schedule ?? key) === undefined)
      throw invalid("a job needs to know which calls are the same; set `perMs`, `schedule` or `key`");
    const job = {
      oncePerMs: perMs,
      schedule,
      timezone,
      onceFor: key,
      attempts,
      atMostOnce,
      finishesOnStop,
      polling,
    };
    const what = { kind: "job", names: [name], job, skips: name };
    const answer = await this.#request<Answer | { status: "skipped"; occurrence: Skip }>(what, options);
    if (answer.status === "held") return new NativeGrant(answer, this, options.graceMs);
    return answer.status === "busy" ? "busy" : answer.occurrence;
  }

  async *campaign(name: string, options: Terms) {
    const graceMs = Math.min(options.graceMs ?? 0, (options.ttlMs ?? 0) / 3);
    const { hold } = await this.#request<Granted>(
      { kind: "campaign", names: [name], graceMs, keepTrying: true, mustConnect: true },
      options,
    );
    session().holds.set(hold, this);
    try {
      for (;;) {
        yield new Term(await session().call({ op: "elected", hold }, options.signal), this);
        if (options.atMostMs === undefined) continue;
        // The work has returned, so the successor need not wait for the rest of the grace period.
        await session().call({ op: "resign", hold }, options.signal);
        session().send({ op: "stand", hold });
      }
    } finally {
      session().holds.delete(hold);
      await within(END_WAIT_MS, session().call({ op: "release", hold }));
    }
  }

  query<T>(query: object, signal = this.host.closed, abort?: Signal): Promise<T> {
    const client = this.#client();
    return session().call({ op: "query", client, query }, signal, abort);
  }

  async inspect(prefix: string): Promise<LockInfo[]> {
    return lockInfos(await this.query({ what: "inspect", prefix }));
  }

  async leader(name: string, signal: Signal): Promise<Leader | null> {
    return this.query({ what: "leader", name }, signal);
  }

  async *follow(name: string, signal: Signal) {
    let known = await this.leader(name, signal);
    yield known;
    for (;;) {
      try {
        // `nextLeader` does not report that there is no leader any more, so the leader is read again after each timeout.
        const next = { what: "nextLeader", name, after: known?.token, timeoutMs: known && FOLLOW_MS };
        const leader: Leader | null =
          (await this.query<Leader | null>(next, signal)) ?? (await this.leader(name, signal));
        if (leader?.token !== known?.token) yield (known = leader);
      } catch (error) {
        if (signal.aborted) throw error;
        this.host.warn(error as LeaseholdError);
        await new Sleeper().sleep(FOLLOW_MS, signal);
      }
    }
  }

  async reservations(lock: object, signal?: Signal): Promise<ReservationInfo[]> {
    type Row = Omit<ReservationInfo, "until"> & { untilMs: number };
    const rows = await this.query<Row[]>({ what: "reservations", lock }, undefined, signal);
    return rows.map(({ untilMs, ...row }) => ({ ...row, until: new Date(untilMs) }));
  }

  hasWaiters(name: string): Promise<boolean | null> {
    return session().call({ op: "query", client: this.#handle, query: { what: "hasWaiters", name } });
  }

  async claimIds(name: string): Promise<string[]> {
    if (HIDES_IDS.test(this.url)) return [];
    const query = { what: "inspect", prefix: name };
    const client = this.#handle ?? this.#client();
    const locks = lockInfos(await session().call({ op: "query", client, query }));
    return locks.find((lock) => lock.name === name)?.claims.map(({ id }) => id) ?? [];
  }

  metrics(): string {
    if (!this.options.metrics)
      throw invalid("this client records no metrics; create it with `metrics: true`");
    return formatMetrics(session().send({ op: "metrics" }) as Series[]);
  }

  async close(): Promise<void> {
    const client = this.#handle;
    if (client === undefined) return;
    const warn = (error: unknown) => this.host.warn(error as LeaseholdError);
    // The addon answers a second request at once, while the first may still be closing the files.
    this.#closed ??= session()
      .call({ op: "close", client, timeoutMs: END_WAIT_MS })
      .catch(warn)
      .then(() => session().removeClient(client));
    await this.#closed;
  }

  warn(message: string): void {
    this.host.warn(warning(message));
  }

  async logIn(request: number): Promise<void> {
    try {
      const { user, password } = Object(await this.options.credentials?.()) as Partial<Login>;
      if (typeof password !== "string")
        throw invalid("`credentials` must return { password } or { user, password }");
      session().send({ op: "login", request, user, password });
    } catch (error) {
      session().send({ op: "login", request, error: Buffer.from(messageOf(error)).toString() });
    }
  }

  exit(isIdle: boolean): void {
    const releases = this.options.releaseOnExit !== false;
    if (releases) this.host.stop();
    // The event loop has ended, so nothing can receive the results.
    const start = (message: object) => session().raw.request(JSON.stringify(message));
    for (const [hold, client] of session().holds) {
      if (client === this)
        start(releases && isIdle ? { op: "release", hold, failed: true } : { op: "abandon", hold });
    }
  }

  #request<T>(what: object, options: Terms): Promise<T> {
    const { ttlMs, atLeastMs, atMostMs, payload, fenced, signal } = options;
    const timeoutMs = Number(options.timeoutMs) <= DURATION_MAX_MS ? options.timeoutMs : undefined;
    const lock = { timeoutMs, ttlMs, atLeastMs, atMostMs, payload, fenced, ...what };
    const client = this.#client();
    return session().call({ op: "acquire", client, lock }, signal, this.host.closed);
  }

  #client(): number {
    this.host.closed.throwIfAborted();
    if (this.#handle !== undefined) return this.#handle;
    const { owner, credentials, metrics, options } = this.options;
    const isTest = this.url.startsWith(TEST_URL);
    const url =
      options && !isTest ? (session().send({ op: "joinUrl", url: this.url, options }) as string) : this.url;
    const engine = isTest ? { testEngine: Number(url.slice(TEST_URL.length)) } : { url };
    const metricGroups = metrics === true ? [] : metrics || undefined;
    const { client } = session().send({
      op: "connect",
      ...engine,
      owner,
      credentials: !!credentials,
      metricGroups,
    }) as {
      client: number;
    };
    if (!isTest) this.#locate(url);
    const hasServer = !/^(memory|sqlite):/.test(url);
    if (hasServer) shareCas();
    if (session().addClient(client, this, this.space) === MANY_CLIENTS && hasServer) {
      this.warn(
        `${MANY_CLIENTS} clients of ${this.space} are open, each with its own connections; create one for the process, ` +
          "keep it in `globalThis` across hot reloads, or close the others",
      );
    }
    return (this.#handle = client);
  }

  #locate(url: string): void {
    const variables = this.options.url === undefined ? engineVariables() : {};
    const found = session().send({ op: "locate", url, variables }) as {
      location: string;
      warning: string | null;
    };
    this.space = found.location;
    if (found.warning) this.warn(`${found.warning}; change LEASEHOLD_URL, or choose with the option \`url\``);
  }
}
