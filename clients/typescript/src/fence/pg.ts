// The fence for node-postgres. A test compares its statements with those of the Rust fence.

import { runInside } from "../enclosing.js";
import { LeaseholdError, messageOf } from "../errors.js";
import type { Lease, Leases } from "../lease.js";
import { checkOptions, checkWork, invalid, RULES } from "../options.js";
import { rejectedIn } from "../promises.js";
import { type Holder, holderOf, holdsOf, locksOf, stale } from "./holder.js";
import { RAISE, RESTORE, REVOKE } from "./sources.js";
import { type Connection, type Database, Transaction } from "./transaction.js";

export interface PgOptions {
  /** The table of marks. The default is `leasehold_fence`. */
  table?: string | undefined;
}

interface Pool extends Database {
  totalCount: number;
  connect(): Promise<
    Database &
      Record<"on" | "off", (event: "error", listener: () => void) => void> & {
        release(destroy: boolean): void;
      }
  >;
}

type Holders = Lease | Leases | string | readonly (Lease | string)[];
type Work<D extends Database, T> = (transaction: Pick<D, "query">) => T;

/** The statement that creates the table of marks, unless it exists. */
export function pgSchema(options: PgOptions = {}): string {
  const table = tableOf(options);
  return `DO $$ BEGIN
CREATE TABLE IF NOT EXISTS ${table} (
  name TEXT NOT NULL PRIMARY KEY,
  exclusive_token BIGINT NOT NULL DEFAULT 0,
  shared_token BIGINT NOT NULL DEFAULT 0
);
${REVOKE.replaceAll("{marks}", table)}END $$;\n`;
}

/**
 * Runs `work` in a transaction on a `Pool` or an idle `Client`. It rejects with `stale` if the database has seen a later holder, and
 * rolls back as soon as the lock is lost. Only queries on the work's argument are fenced. That argument refuses COMMIT and ROLLBACK,
 * and every query after the transaction's end. An exclusive lock under which the transaction has written is kept until that end.
 */
export function pg<D extends Database, T>(lease: Holders, db: D, work: Work<D, T>): Promise<Awaited<T>>;
export function pg<D extends Database, T>(
  lease: Holders,
  db: D,
  options: PgOptions,
  work: Work<D, T>,
): Promise<Awaited<T>>;
export async function pg<T>(
  lease: Holders,
  db: Database | Pool,
  ...rest: [Work<Database, T>] | [PgOptions, Work<Database, T>]
): Promise<T> {
  const [options, work] = rest.length === 1 ? [{}, rest[0]] : rest;
  checkWork(work);
  const table = tableOf(options);
  const holders = [(Object(lease) as Partial<Leases>).leases ?? (lease as Lease)].flat().map(holderOf);
  if (holders.length === 0) throw invalid("a fence needs at least one lease");
  const [held] = locksOf(holders);
  const checks = held?.checks;
  checks?.work(work);
  // Raise the marks in the same order as the other languages' fences, so that their transactions and ours cannot deadlock.
  holders.sort((a, b) => Buffer.compare(Buffer.from(a.name), Buffer.from(b.name)));
  // Another library's object may send each query on a different connection.
  if (!("totalCount" in Object(db) || "connectionParameters" in Object(db)))
    throw invalid("`fence.pg` takes a Pool or a Client of the package pg");
  const run = async (transaction: Transaction) => {
    const result = await runInside(transaction, () =>
      transaction.run(async (tx) => {
        const result = await work(tx);
        // If the work has returned an array of promises, a failure among them must prevent the commit.
        for (const failure of (await rejectedIn(result)) ?? []) await failure;
        return result;
      }),
    );
    const refusal = held && checks?.result(result, held);
    if (refusal) throw refusal;
    return result;
  };
  const locks = locksOf(holders);
  const holds = holdsOf(locks);
  for (const { fences } of holds) fences.add(locks);
  try {
    return await withTransaction(db, holders, (begun) => transact(begun, table, holders, run));
  } finally {
    for (const { fences } of holds) fences.delete(locks);
  }
}

async function withTransaction<T>(
  db: Database | Pool,
  holders: Holder[],
  use: (transaction: Transaction) => Promise<T>,
): Promise<T> {
  if (!("totalCount" in db)) return use(await begin(db, holders));

  const client = await db.connect();
  let [isBroken, isReturned] = [false, false];
  // Without a listener, a connection that breaks between two queries would end the process.
  const onBroken = () => (isBroken = true);
  client.on("error", onBroken);
  const giveBack = () => {
    if (isReturned) return;
    isReturned = true;
    client.off("error", onBroken);
    client.release(isBroken);
  };
  try {
    const transaction = await begin(client, holders, giveBack).catch((error: unknown) => {
      onBroken();
      throw error;
    });
    return await use(transaction);
  } finally {
    giveBack();
  }
}

async function transact<T>(
  transaction: Transaction,
  table: string,
  holders: Holder[],
  run: (transaction: Transaction) => Promise<T>,
) {
  try {
    await raise(transaction, table, holders);
    const result = await run(transaction);
    await restore(transaction, table, holders);
    await transaction.commit();
    return result;
  } catch (error) {
    throw await transaction.fail(error);
  }
}

/**
 * Begins the transaction, and throws if the connection was already in one. `transaction_timestamp()` equals
 * `statement_timestamp()` only in the query message that starts a transaction.
 */
async function begin(db: Database, holders: Holder[], giveBack?: () => void): Promise<Transaction> {
  const results = await db.query(
    "BEGIN; SELECT current_setting('standard_conforming_strings') AS standard WHERE transaction_timestamp() = statement_timestamp()",
  );
  const [row, locks] = [[results].flat()[1]?.rows[0], locksOf(holders)];
  if (row) return new Transaction(db as Connection, locks, row.standard !== "off", giveBack);
  throw invalid(
    "a fence must be the outermost transaction, so that it commits before the release; commit first, or pass a Pool",
  );
}

/** Raises the marks, and declares the highest exclusive token to the triggers from `leasehold schema fence`. */
async function raise(db: Database, table: string, holders: Holder[]): Promise<void> {
  const tokens = (of: Holder["mode"]) =>
    holders.map(({ mode, token }) => (mode === of ? token : 0)).join(" ");
  const { rows } = await db
    .query(RAISE.trimEnd().replace("{marks}", table), [
      namesOf(holders),
      tokens("exclusive"),
      tokens("shared"),
    ])
    .catch((cause: unknown) => {
      if ((cause as { code?: string }).code !== "42P01") throw cause;
      throw new LeaseholdError(
        "invalid",
        `${messageOf(cause)}; run the statement of \`fence.pgSchema\` once`,
        { cause },
      );
    });
  for (const [nth, holder] of holders.entries()) {
    const { name, token, mode } = holder;
    // If a row is missing, the others cannot be matched with their locks.
    const row = rows.length === holders.length ? rows[nth] : undefined;
    const [exclusive = 0, shared = 0] = Object.values(row ?? {}).map(Number);
    const seen = mode === "shared" ? exclusive : Math.max(exclusive, shared);
    if (seen > token) throw stale(holder, seen);
    if ((mode === "shared" ? shared : exclusive) < token)
      throw invalid(`the mark of \`${name}\` was not raised; let this user see every row of ${table}`);
  }
}

/**
 * The triggers may have raised the other locks' marks to the declared token, which would reject the next holders of those locks.
 * Sets each such mark back to its own lock's token.
 */
async function restore(db: Database, table: string, holders: Holder[]): Promise<void> {
  const writers = holders.filter(({ mode }) => mode === "exclusive");
  const declared = Math.max(...writers.map(({ token }) => token));
  const lower = writers.filter(({ token }) => token < declared);
  if (lower.length === 0) return;
  const tokens = lower.map(({ token }) => token).join(" ");
  await db.query(RESTORE.trimEnd().replace("{marks}", table), [namesOf(lower), tokens, declared]);
}

function namesOf(holders: Holder[]): string {
  return holders.map(({ name }) => name).join("\n");
}

function tableOf(options: PgOptions): string {
  checkOptions(options, RULES.fence);
  const { table = "leasehold_fence" } = options;
  if (/^([a-z_]\w*\.)?[a-z_]\w*$/i.test(table)) return table;
  throw invalid(
    `\`${table}\` cannot be a table; use ASCII letters, digits and underscores, optionally after a schema and a dot`,
  );
}
