// Finds out which jobs depend on a transaction, and which of them a rollback to a savepoint undoes.

import type { Block } from "../block.js";
import type { Held } from "../held.js";
import { CAN_TELL, COUNT } from "./postgres.js";
import type { Statement } from "./sql.js";

/** Whether the server of a connection counts every write. */
const canTell = new WeakMap<object, unknown>();

/** What a job's work has done in the transaction. The numbers are positions of statements, and 0 stands for none. */
interface Work {
  wroteAt: number;
  doubtAt: number;
  /** The transaction's number of written rows before the first doubt. */
  before?: Promise<unknown>;
}

/** The jobs of one transaction. */
export class Jobs {
  /** The number of statements so far. */
  #position = 0;
  readonly #running = new Map<Held, Work>();
  /** The kept jobs that a rollback can still undo, in the order of their ends. */
  readonly #kept: { block: Block; wroteAt: number; endedAt: number }[] = [];
  readonly #savepoints: { name: string; setAt: number }[] = [];
  #prepared: Promise<void> | undefined;

  /** `ask` sends a query in the transaction, and returns its only value, or `undefined` if there is no answer. */
  constructor(
    private readonly connection: object,
    private readonly ask: (sql: string) => Promise<unknown>,
  ) {}

  /** Await it before a job begins, because a query of the work cannot wait for the answer. */
  async prepare(): Promise<void> {
    if (canTell.get(this.connection) !== undefined) return;
    await (this.#prepared ??= this.ask(CAN_TELL).then((answer) => void canTell.set(this.connection, answer)));
  }

  begin(held: Held): void {
    this.#running.set(held, { wroteAt: 0, doubtAt: 0 });
  }

  /** Call it before the statement is sent. It counts for every running job, because a stream or a batcher may write for any. */
  note({ verb, savepoint }: Statement): void {
    this.#position += 1;
    if (savepoint !== undefined) {
      this.#noteSavepoint(verb, savepoint);
      return;
    }
    let count: Promise<unknown> | undefined;
    for (const work of this.#running.values()) {
      if (verb === "write" || work.wroteAt > 0 || canTell.get(this.connection) !== true) {
        work.wroteAt = this.#position;
      } else {
        work.doubtAt = this.#position;
        work.before ??= count ??= this.ask(COUNT);
      }
    }
  }

  /** Asks the server whether the doubtful statements of a job have written. Without an answer, they count as writes. */
  async resolveDoubt(held: Held): Promise<void> {
    const work = this.#running.get(held);
    if (!work?.before || work.wroteAt > 0) return;
    const { doubtAt } = work;
    const [before, after] = await Promise.all([work.before, this.ask(COUNT)]);
    if (before !== undefined && before === after && work.doubtAt === doubtAt) work.doubtAt = 0;
  }

  /** Ends a job's block, and returns whether the job may have written here. */
  end(block: Block): boolean {
    const work = this.#running.get(block.held);
    this.#running.delete(block.held);
    // A job that has begun outside the transaction was not followed.
    const wroteAt = work ? Math.max(work.wroteAt, work.doubtAt) : this.#position;
    if (wroteAt > 0) this.#kept.push({ block, wroteAt, endedAt: this.#position });
    return wroteAt > 0;
  }

  #noteSavepoint(verb: Statement["verb"], name: string): void {
    const savepoints = this.#savepoints;
    if (verb === "savepoint") return void savepoints.push({ name, setAt: this.#position });
    const index = savepoints.findLastIndex((it) => it.name === name);
    const { setAt = 0 } = savepoints[index] ?? {};
    if (index >= 0) savepoints.length = verb === "release" ? index : index + 1;
    if (verb === "release") return;
    for (const job of this.#kept.splice(this.#kept.findLastIndex(({ endedAt }) => endedAt < setAt) + 1)) {
      if (job.wroteAt > setAt) job.block.hasFailed = true;
      else this.#kept.push(job);
    }
  }
}
