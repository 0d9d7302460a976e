// An open transaction of node-postgres that its work can neither end nor outlive.

import { connect } from "node:net";

import { enclosing } from "../enclosing.js";
import { LeaseholdError } from "../errors.js";
import { Held } from "../held.js";
import { invalid } from "../options.js";
import { within } from "../time.js";
import { replaceQuery, viewWith } from "./guard.js";
import { endsTransaction, isWrite } from "./sql.js";

/** How long a rollback waits behind a running statement before it cancels that, and then before it closes the connection. */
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
  /** How many of the work's queries may have changed data. */
  writes = 0;
  #hasWritten = false;
  #isAtEntry = true;
  /** Whether the server has reported that no transaction is open. Other code may have begun another since. */
  #wasIdle = false;
  /** The holds whose errors report its outcome. */
  readonly #holds: Held[];
  /** Why no further statement may run. */
  #ended: Error | undefined;
  #rollback: Promise<void> | undefined;
  #isClosed = false;
  readonly #send: Database["query"];

  /** The end of any of the locks rolls it back. */
  constructor(
    private readonly db: Connection,
    private readonly locks: Held[],
    private readonly hasStandardStrings: boolean,
    /** For a pool's connection: returns it after a rollback, even if the work hangs. */
    private readonly giveBack?: () => void,
  ) {
    this.#send = db.query.bind(db);
    this.#holds = [...locks, ...enclosing(Held)];
    db.connection?.prependListener("readyForQuery", this.#onReady);
    for (const held of locks) {
      // An earlier loss must not interrupt the check of the marks, which reports a later holder.
      held.loss();
      held.onEnd.add(this.#refusal);
    }
  }

  get isOpen(): boolean {
    return !this.#ended;
  }

  /** Sends one of the fence's own statements. */
  async query(...args: Parameters<Database["query"]>): ReturnType<Database["query"]> {
    if (this.#ended) throw this.#ended;
    return this.#send(...args);
  }

  /** Runs the work with a guarded view of the connection. */
  async run<T>(work: (transaction: Database) => T): Promise<Awaited<T>> {
    this.#check();
    this.#isAtEntry = false;
    const { db } = this;
    const query = this.#guardedQuery;
    const leave = () => {
      throw this.#refuse("the work of a fence cannot release or end its connection");
    };
    // The work can also reach a client that its caller has passed.
    const restore = this.giveBack ? undefined : replaceQuery(db, query);
    try {
      return await work(viewWith(db, { query, release: leave, end: leave }));
    } finally {
      restore?.();
    }
  }

  async commit(): Promise<void> {
    // A loss could not withdraw a COMMIT that is queued behind an unawaited statement or an open cursor.
    while (this.db.readyForQuery === false && !this.#ended) await this.query(";");
    // pg-native may report neither its queue nor the server's status. This statement fails outside of a sound transaction.
    if (!this.db.connection)
      await this.query("SAVEPOINT leasehold").catch((error: unknown) => {
        this.#wasIdle = (error as { code?: string }).code === "25P01";
      });
    this.#check();
    this.#end();
    for (const held of this.#holds) held.commitsSent += 1;
    if ((await this.#send("COMMIT")).command !== "COMMIT")
      throw invalid(
        "the transaction was rolled back, because a statement had failed; rethrow its error, or use a savepoint",
      );
    for (const held of this.#holds) {
      held.hasCommitted = true;
      held.hasWritten ||= this.#hasWritten;
    }
  }

  /**
   * Rolls back after an error, and returns the one to throw. If the fence has ended the transaction, as after a loss, the driver's
   * error becomes the cause of that reason. The error of a COMMIT stays, because its outcome may be unknown.
   */
  async fail(error: unknown): Promise<unknown> {
    this.#refusal();
    const reason = this.#rollback && this.#ended;
    await this.#rollBack();
    if (!reason || error instanceof LeaseholdError) return error;
    // A query builder may have wrapped it.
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
    this.#rollback ??= this.#sendRollback().then(this.giveBack);
    if (wasOpen) for (const held of this.#holds) held.noteRollback(this.#isAtEntry);
    return this.#rollback;
  }

  async #sendRollback(): Promise<void> {
    const succeeds = this.#send("ROLLBACK").then(
      () => true,
      () => false,
    );
    // A cancellation that is still on its way could hit the connection's next user.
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
    if (typeof text === "string" && !/^\s*select\b/i.test(text)) this.writes += 1;
    const refusal = this.#refusal();
    if (!refusal) return this.#noteWrite(text, Reflect.apply(this.#send, undefined, args));
    // A cursor or a stream has no promise.
    if (config.submit) throw refusal;
    const callback = [...args, config.callback].find((argument) => typeof argument === "function");
    if (!callback) return Promise.reject(refusal);
    process.nextTick(callback, refusal);
    return undefined;
  };

  /** A query with a callback, or a cursor, has no promise that gives its row count. */
  #noteWrite(text: unknown, result: unknown): unknown {
    const note = (reply?: { rowCount?: number | null }) => {
      this.#hasWritten ||= typeof text !== "string" || isWrite(text, reply?.rowCount ?? -1);
      return reply;
    };
    if (result instanceof Promise) return result.then(note);
    note();
    return result;
  }

  /** Rolls back if the transaction must not continue, and returns the reason. */
  readonly #refusal = (): Error | undefined => {
    if (this.#ended) return this.#ended;
    try {
      if (this.#wasIdle || this.db.getTransactionStatus?.() === "I") {
        for (const held of this.#holds) held.commitsSent += 1;
        throw invalid(`other code has ended the fence's transaction, and may have committed it; ${REMEDY}`);
      }
      for (const held of this.locks) held.check();
    } catch (error) {
      void this.#rollBack(error as Error);
    }
    return this.#ended;
  };

  #check(): void {
    const refusal = this.#refusal();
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
