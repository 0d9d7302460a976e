// Wraps an open node-postgres transaction, so that the work can neither end it nor send queries after it has ended.

import { connect } from "node:net";

import type { Block } from "../block.js";
import { stamp } from "../clock.js";
import { LeaseholdError } from "../errors.js";
import { identifyAcrossCopies } from "../global.js";
import type { Held } from "../held.js";
import { invalid } from "../options.js";
import { within } from "../time.js";
import { replaceQuery, viewWith } from "./guard.js";
import { holdsOf } from "./holder.js";
import { Jobs } from "./jobs.js";
import { endsTransaction, type Statement, statementsOf } from "./sql.js";

/**
 * A rollback waits `CANCEL_AFTER_MS` for a running statement, and then cancels that statement. If the rollback has not finished
 * `CLOSE_AFTER_MS` later, the connection is closed.
 */
const [CANCEL_AFTER_MS, CLOSE_AFTER_MS] = [200, 2000];
const CANCEL_REQUEST_CODE = 80877102;
const REMEDY = "return to commit, throw to roll back, and use savepoints instead of inner transactions";

/** A `Pool` or a `Client`. */
export interface Database {
  query(text: string, values?: unknown[]): Promise<{ command: string; rows: Record<string, unknown>[] }>;
}

/** A `Client`. Older versions and pg-native lack the optional members. */
export interface Connection extends Database {
  host: string;
  port: number;
  readyForQuery?: boolean;
  processID?: number;
  secretKey?: number;
  connection?: Record<
    "prependListener" | "off",
    (event: string, listener: (message: object) => void) => void
  > & { stream: { remoteAddress?: string; remotePort?: number; destroy(): void } };
  getTransactionStatus?(): string | null;
  end(): Promise<void>;
}

export class Transaction {
  /** The `stamp` of the latest query that may have changed data. */
  wroteAt = -Infinity;
  hasCommitted = false;
  /** The `stamp` of the latest grant of a lock that was new to this transaction. */
  grantedAt = -Infinity;
  /** The blocks that have ended, and whose locks this transaction keeps. */
  readonly kept = new Set<Block>();
  /** The same by `keyOf`. A key has several blocks if equal URLs name different engines. */
  readonly keptByKey = new Map<string, Block[]>();
  readonly jobs: Jobs;
  /** Callbacks that get the key of a lock when it becomes kept, when a later block has left it, and at the transaction's end. */
  readonly onChange = new Set<(key: string) => void>();
  /** The holds that have this transaction among their `writers`. */
  readonly #written = new Set<Held>();
  /** The names of the locks that were granted inside this transaction. */
  readonly #granted = new Set<string>();
  /** Whether the work has sent a cursor or a stream. Until that is closed, later queries wait. */
  #hasStreamed = false;
  /** Whether the server has reported that no transaction is open. Other code may have begun another since. */
  #wasIdle = false;
  /** The fence's locks, the enclosing holds and the kept ones. Their `progress` depends on this transaction. */
  readonly #holds: Held[];
  /** Why no further statement may run. */
  #ended: Error | undefined;
  #rollback: Promise<void> | undefined;
  #isClosed = false;
  readonly #send: Database["query"];

  /** The transaction is rolled back as soon as any of `locks` is lost or released. */
  constructor(
    private readonly db: Connection,
    readonly locks: Held[],
    private readonly hasStandardStrings: boolean,
    /** Set for a pooled connection. It returns the connection to the pool after a rollback, even if the work hangs. */
    private readonly giveBack?: () => void,
  ) {
    this.#send = db.query.bind(db);
    this.#holds = holdsOf(locks);
    this.jobs = new Jobs(db, (sql) => this.#ask(sql));
    db.connection?.prependListener("readyForQuery", this.#onReady);
    for (const held of locks) {
      // Detect an existing loss before subscribing to `onEnd`. Otherwise it would interrupt the check of the marks, which reports
      // a later holder as `stale`.
      held.loss();
      held.onEnd.add(this.#refusal);
    }
  }

  get isOpen(): boolean {
    return !this.#ended;
  }

  /** Whether the rollback has begun. It also follows a COMMIT that has failed. */
  get isRolledBack(): boolean {
    return !!this.#rollback;
  }

  /** Keeps the locks of `block` until the commit or rollback. If they are lost before the COMMIT is sent, it rolls back. */
  keep(block: Block, keys: string[]): void {
    const { held } = block;
    this.#holds.push(held);
    this.kept.add(block);
    for (const key of keys) this.keptByKey.set(key, [...(this.keptByKey.get(key) ?? []), block]);
    const onEnd = () => void this.#refusal([held]);
    held.onEnd.add(onEnd);
    if (this.isOpen) onEnd();
    else held.noteCommit();
    for (const key of keys) this.notify(key);
  }

  /** A name counts only once, so that a loop that polls under a lock cannot keep the other locks from giving way. */
  noteGrant({ locks }: Held): void {
    const known = this.#granted.size;
    for (const { name } of locks) this.#granted.add(name);
    if (this.#granted.size > known) this.grantedAt = stamp();
  }

  notify(key: string): void {
    for (const callback of this.onChange) callback(key);
  }

  /** Sends one of the fence's own statements. */
  async query(...args: Parameters<Database["query"]>): ReturnType<Database["query"]> {
    if (this.#ended) throw this.#ended;
    return this.#send(...args);
  }

  /** Runs the work with a guarded view of the connection. */
  async run<T>(work: (transaction: Database) => T): Promise<Awaited<T>> {
    this.#check();
    const { db } = this;
    const query = this.#guardedQuery;
    const leave = () => {
      throw this.#refuse("the work of a fence cannot release or end its connection");
    };
    // If the caller passed a `Client` instead of a `Pool`, the work can use that object directly, so its `query` is guarded too.
    const restore = this.giveBack ? undefined : replaceQuery(db, query);
    try {
      return await work(viewWith(db, { query, release: leave, end: leave }));
    } finally {
      restore?.();
    }
  }

  async commit(): Promise<void> {
    // Wait until the connection is idle. A COMMIT that is queued behind an unawaited statement or an open cursor could not be
    // taken back if the lock were lost meanwhile.
    while (this.db.readyForQuery === false && !this.#ended) await this.query(";");
    // pg-native may report neither its queue nor the server's status, so probe with a SAVEPOINT. It fails if no transaction is
    // open, or if the transaction has failed.
    if (!this.db.connection)
      await this.query("SAVEPOINT leasehold").catch((error: unknown) => {
        this.#wasIdle = (error as { code?: string }).code === "25P01";
      });
    this.#check([...this.locks, ...Array.from(this.kept, ({ held }) => held)]);
    this.#end();
    for (const held of this.#holds) held.noteCommit();
    if ((await this.#send("COMMIT")).command !== "COMMIT")
      throw invalid(
        "the transaction was rolled back, because a statement had failed; rethrow its error, or use a savepoint",
      );
    this.hasCommitted = true;
    await this.#settle();
  }

  /**
   * Rolls back after `error`, and returns the error to throw. If the fence itself has ended the transaction, as after a lost
   * lock, it returns the fence's reason, with the driver's error as its `cause`. The error of a COMMIT is returned unchanged,
   * because the commit's outcome may be unknown.
   */
  async fail(error: unknown): Promise<unknown> {
    this.#refusal();
    const reason = this.#rollback && this.#ended;
    await this.#rollBack();
    if (!reason || error instanceof LeaseholdError) return error;
    // A query builder may have wrapped the original error.
    const { cause = error } = Object(error) as Error;
    if (cause === reason) return reason;
    if (!this.#isClosed && !("severity" in Object(cause))) return error;
    reason.cause ??= error;
    return reason;
  }

  /** Never rejects. Afterwards the connection is idle or closed. */
  #rollBack(reason?: Error): Promise<void> {
    const wasOpen = this.isOpen;
    this.#end(reason);
    this.#rollback ??= this.#sendRollback()
      .then(this.giveBack)
      .then(() => this.#settle());
    if (wasOpen && reason) for (const held of this.#holds) held.noteRefusal();
    return this.#rollback;
  }

  /** Releases the kept locks, because the transaction has ended. */
  async #settle(): Promise<void> {
    for (const { writers } of this.#written) writers.delete(this);
    const released = Array.from(this.kept, (block) => block.settle(this, this.hasCommitted));
    for (const key of this.keptByKey.keys()) this.notify(key);
    await Promise.all(released);
  }

  async #sendRollback(): Promise<void> {
    const succeeds = this.#send("ROLLBACK").then(
      () => true,
      () => false,
    );
    // Wait for the cancel request to end, because one that is still in flight could cancel a statement of the connection's next
    // user.
    const afterCancel = async () => (await cancel(this.db)) && within(CLOSE_AFTER_MS, succeeds);
    if ((await within(CANCEL_AFTER_MS, succeeds)) ?? (await afterCancel())) return;
    this.#isClosed = true;
    this.db.end().catch(() => undefined);
    this.db.connection?.stream.destroy();
  }

  readonly #onReady = ({ status }: { status?: string }): void => {
    this.#wasIdle ||= status === "I";
  };

  readonly #guardedQuery = (...args: unknown[]): unknown => {
    const config = Object(args[0]) as { text?: unknown; submit?: unknown; callback?: unknown };
    const text = config.text ?? args[0];
    if (typeof text === "string" && endsTransaction(text, this.hasStandardStrings))
      this.#refuse("the work of a fence cannot commit or roll back");
    const refusal = this.#refusal();
    if (!refusal) {
      this.#note(text);
      this.#hasStreamed ||= !!config.submit;
      return Reflect.apply(this.#send, undefined, args);
    }
    // A query for a cursor or a stream returns no promise that could be rejected, so throw.
    if (config.submit) throw refusal;
    const callback = [...args, config.callback].find((argument) => typeof argument === "function");
    if (!callback) return Promise.reject(refusal);
    process.nextTick(callback, refusal);
    return undefined;
  };

  /** Records under which locks a query may write, and its savepoints. */
  #note(text: unknown): void {
    const statements: Statement[] =
      typeof text === "string" ? statementsOf(text, this.hasStandardStrings) : [{ verb: "doubt" }];
    for (const statement of statements) {
      if (statement.verb === "read") continue;
      this.jobs.note(statement);
      if (statement.savepoint !== undefined) continue;
      this.wroteAt = stamp();
      for (const held of holdsOf(this.locks)) {
        held.writers.add(this);
        this.#written.add(held);
      }
    }
  }

  async #ask(sql: string): Promise<unknown> {
    if (this.#hasStreamed && !this.db.readyForQuery) return undefined;
    const result = await this.query(sql).catch(() => undefined);
    return Object.values(result?.rows[0] ?? {})[0];
  }

  /** Rolls back if the transaction must not continue, and returns the reason. */
  readonly #refusal = (locks = this.locks): Error | undefined => {
    if (this.#ended) return this.#ended;
    try {
      if (this.#wasIdle || this.db.getTransactionStatus?.() === "I") {
        for (const held of this.#holds) held.noteCommit();
        throw invalid(`other code has ended the fence's transaction, and may have committed it; ${REMEDY}`);
      }
      for (const held of locks) held.check();
    } catch (error) {
      void this.#rollBack(error as Error);
    }
    return this.#ended;
  };

  #check(locks = this.locks): void {
    const refusal = this.#refusal(locks);
    if (refusal) throw refusal;
  }

  #refuse(problem: string): Error {
    if (!this.#refusal())
      void this.#rollBack(invalid(`${problem}, so its transaction was rolled back; ${REMEDY}`));
    return this.#end();
  }

  #end(reason?: Error): Error {
    for (const held of this.locks) held.onEnd.delete(this.#refusal);
    this.db.connection?.off("readyForQuery", this.#onReady);
    return (this.#ended ??=
      reason ?? invalid("the fence's transaction has ended; await every query inside its work"));
  }
}
identifyAcrossCopies(Transaction, "transaction");

/**
 * Asks the server to cancel the running statement, and returns whether that request has ended. The server would notice a closed
 * connection only after the statement. `Client.cancel` of pg reports neither its end nor its errors.
 */
async function cancel({ host, port, processID, secretKey, connection }: Connection): Promise<boolean> {
  if (typeof processID !== "number" || typeof secretKey !== "number") return true;
  const request = Buffer.alloc(16);
  [request.length, CANCEL_REQUEST_CODE, processID, secretKey].forEach((number, index) =>
    request.writeInt32BE(number, 4 * index),
  );
  const { remotePort = port, remoteAddress = host } = connection?.stream ?? {};
  const socket = host.startsWith("/")
    ? connect(`${host}/.s.PGSQL.${port}`)
    : connect(remotePort, remoteAddress);
  socket
    .on("error", () => undefined)
    .resume()
    .write(request);
  const hasEnded = await within(
    CLOSE_AFTER_MS,
    new Promise((resolve) => socket.on("close", () => resolve(true))),
  );
  socket.destroy();
  return !!hasEnded;
}
