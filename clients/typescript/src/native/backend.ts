// The backend for an engine's URL.

import type { Signal } from "../abort.js";
import type { Backend, Grant, Host } from "../backend.js";
import { LeaseholdError, messageOf } from "../errors.js";
import { atExit } from "../exit.js";
import { FOLLOW_MS } from "../follow.js";
import type { JobResult, Leader } from "../lease.js";
import { type ClientOptions, invalid, type JobOptions, type Terms, type Login } from "../options.js";
import { Sleeper, within } from "../time.js";
import { type Granted, NativeGrant, Term } from "./grant.js";
import { type Listener, session } from "./session.js";

/** How long closing a client or ending a campaign waits for the engine. */
const END_WAIT_MS = 5000;
/** The addon's longest timeout. Longer ones mean no limit. */
const TIMEOUT_MAX_MS = 100 * 365 * 86_400_000;
/** The URL of a `TestEngine` is this and its handle. */
export const TEST_URL = "memory:test-engine/";

type Skip = Extract<JobResult<never>, { ran: false }>["reason"];
type Answer = Granted | { status: "busy"; message: string };

export class Native implements Backend, Listener {
  readonly #holds = new Set<number>();
  #handle: number | undefined;

  constructor(
    readonly space: string,
    private readonly options: ClientOptions,
    private readonly host: Host,
  ) {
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
    if (answer.status === "held") return new NativeGrant(answer, this.#holds, options.graceMs);
    throw new LeaseholdError("busy", `${answer.message}; retry later, or raise \`timeoutMs\``);
  }

  async beginJob(name: string, options: JobOptions): Promise<Grant | Skip> {
    const { perMs, schedule, timezone, key, attempts, atMostOnce, timeoutMs = 0 } = options;
    if ((perMs ?? schedule ?? key) === undefined)
      throw invalid("a job needs to know which calls are the same; set `perMs`, `schedule` or `key`");
    const job = { oncePerMs: perMs, schedule, timezone, onceFor: key, attempts, atMostOnce };
    const what = { kind: "job", names: [name], job };
    const answer = await this.#request<Answer | { status: "skipped"; occurrence: Skip }>(what, {
      ...options,
      timeoutMs,
    });
    if (answer.status === "held") return new NativeGrant(answer, this.#holds, options.graceMs);
    return answer.status === "busy" ? "busy" : answer.occurrence;
  }

  async *campaign(name: string, options: Terms) {
    const graceMs = Math.min(options.graceMs ?? 0, (options.ttlMs ?? 0) / 3);
    const { hold } = await this.#request<Granted>(
      { kind: "campaign", names: [name], graceMs, keepTrying: true },
      options,
    );
    this.#holds.add(hold);
    try {
      for (;;) yield new Term(await session().call({ op: "elected", hold }, options.signal), this.#holds);
    } finally {
      this.#holds.delete(hold);
      await within(END_WAIT_MS, session().call({ op: "release", hold }));
    }
  }

  query<T>(query: object, signal = this.host.closed): Promise<T> {
    const client = this.#client();
    return session().call({ op: "query", client, query }, signal);
  }

  async leader(name: string, signal: Signal): Promise<Leader | null> {
    return this.query({ what: "leader", name }, signal);
  }

  async *follow(name: string, signal: Signal) {
    let known = await this.leader(name, signal);
    yield known;
    for (;;) {
      try {
        // `nextLeader` does not report a vacancy, so a read follows each timeout.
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

  async close(): Promise<void> {
    const client = this.#handle;
    if (client === undefined) return;
    const warn = (error: unknown) => this.host.warn(error as LeaseholdError);
    await session().call({ op: "close", client, timeoutMs: END_WAIT_MS }).catch(warn);
    session().clients.delete(client);
  }

  warn(message: string): void {
    this.host.warn(new LeaseholdError("warning", message));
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

  exit(): void {
    const releases = this.options.releaseOnExit !== false;
    if (releases) this.host.stop();
    // The event loop has ended, so nothing can receive the results.
    const start = (message: object) => session().raw.request(JSON.stringify(message));
    for (const hold of this.#holds)
      start(releases ? { op: "release", hold, failed: true } : { op: "abandon", hold });
    // The connection shuts down after those releases, and withdraws the claims of cancelled waits.
    start({ op: "drop", handle: this.#handle });
  }

  #request<T>(what: object, options: Terms): Promise<T> {
    const { ttlMs, atLeastMs, atMostMs, payload, fenced, signal } = options;
    const timeoutMs = Number(options.timeoutMs) <= TIMEOUT_MAX_MS ? options.timeoutMs : undefined;
    const lock = { timeoutMs, ttlMs, atLeastMs, atMostMs, payload, fenced, ...what };
    const client = this.#client();
    return session().call({ op: "acquire", client, lock }, signal, this.host.closed);
  }

  #client(): number {
    this.host.closed.throwIfAborted();
    if (this.#handle !== undefined) return this.#handle;
    const { owner, credentials, releaseOnExit = true } = this.options;
    const url = this.space;
    const engine = url.startsWith(TEST_URL) ? { testEngine: Number(url.slice(TEST_URL.length)) } : { url };
    const { client } = session().send({ op: "connect", ...engine, owner, credentials: !!credentials }) as {
      client: number;
    };
    session().clients.set(client, this);
    // Unless its holds are abandoned first, the addon releases them when this thread ends.
    if (releaseOnExit) atExit(exitAll);
    else process.off("exit", exitAll).on("exit", exitAll);
    return (this.#handle = client);
  }
}

function exitAll(): void {
  const { clients, raw } = session();
  for (const client of clients.values()) client.exit();
  clients.clear();
  raw.flush();
}
