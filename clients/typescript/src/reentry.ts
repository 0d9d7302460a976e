// Lets a fenced transaction take a lock again that it keeps (block.ts), instead of waiting for itself.

import { abortable, LinkedController, type Signal } from "./abort.js";
import type { Backend, Grant } from "./backend.js";
import { type Block, keyOf } from "./block.js";
import { now } from "./clock.js";
import { LeaseholdError } from "./errors.js";
import type { Transaction } from "./fence/transaction.js";
import { invalid, type Terms } from "./options.js";
import { Sleeper } from "./time.js";

/** The abort reason for an attempt that must start again. */
const CHANGED = new Error("the transaction's locks have changed");

type Kept = Map<string, Block>;

/** A call for the locks `names` from inside a transaction. */
export class Reentry {
  constructor(
    readonly transaction: Transaction,
    private readonly backend: Backend,
    private readonly closed: Signal,
    private readonly names: readonly string[],
    private readonly options: Terms,
  ) {}

  /** Takes all the locks. `request` asks the engine for those that are not kept, and `hold` starts a block on kept ones. */
  all(
    request: (names: string[], terms: Terms) => Promise<Block>,
    hold: (grant: Grant) => Block,
  ): Promise<Block> {
    return this.#retry(async (kept, terms) => {
      const missing = this.names.filter((name) => !kept.has(name));
      if (kept.size === 0) return request(missing, terms);
      for (const [name, block] of kept) if (!isFree(name, block)) return waitFor(name, block, terms);
      for (const [name, block] of kept) block.lent.set(name, false);
      try {
        return hold(
          borrow(this.names, kept, missing.length > 0 ? await request(missing, terms) : undefined, terms),
        );
      } catch (error) {
        await takeBack(kept);
        throw error;
      }
    });
  }

  /** Takes any member of the pool, and prefers one that is kept. */
  any(
    pool: string,
    request: (terms: Terms) => Promise<Block>,
    hold: (grant: Grant) => Block,
  ): Promise<Block> {
    return this.#retry(async (kept, terms) => {
      const free = [...kept].find(([name, block]) => isFree(name, block));
      if (!free) return request(terms);
      const details = { member: free[0].slice(pool.length + 1) };
      return hold({ ...borrow([free[0]], new Map([free]), undefined, terms), details });
    });
  }

  /**
   * Begins a job. If its lock is kept, the engine says whether the call is for the kept run's occurrence. Any other occurrence
   * is refused, because a job records the end of only its latest run.
   */
  job<Skip extends string>(begin: (terms: Terms) => Promise<Grant | Skip>): Promise<Grant | Skip | "done"> {
    return this.#retry(async (kept, terms) => {
      const [block] = kept.values();
      if (!block) return begin(terms);
      const answer = await begin({ ...terms, timeoutMs: 0 });
      if (answer === "unfinished" && block.isJob && !block.hasFailed) return "done";
      if (answer !== "unfinished" && answer !== "busy") return answer;
      throw invalid(
        `the job \`${this.names.join()}\` cannot start, because this transaction keeps its lock until the commit; ` +
          "use a transaction for each run, or set `endsWithBlock` if the job does not depend on the commit",
      );
    });
  }

  /** Starts `attempt` again whenever another block of the transaction leaves one of the locks, or if it returns nothing. */
  async #retry<T>(attempt: (kept: Kept, terms: Terms) => Promise<T | undefined>): Promise<T> {
    const { transaction, backend, options } = this;
    let { timeoutMs = Infinity } = options;
    for (const end = now() + timeoutMs; ; timeoutMs = Math.max(end - now(), 0)) {
      const signal = new LinkedController(options.signal, this.closed);
      const onChange = (key: string) => {
        if (this.names.some((name) => keyOf(backend, name) === key)) signal.abort(CHANGED);
      };
      transaction.onChange.add(onChange);
      try {
        const kept: Kept = new Map();
        for (const name of transaction.isOpen ? this.names : []) {
          for (const block of transaction.keptByKey.get(keyOf(backend, name)) ?? []) {
            if (options.reservation && options.reservation !== block.held.locks[0].token) continue;
            if (!block.isKnownTo(backend)) await abortable(block.compareEngines(backend, name), signal);
            if (block.isKnownTo(backend)) kept.set(name, block);
          }
        }
        signal.throwIfAborted();
        const result = await attempt(kept, { ...options, timeoutMs, signal });
        if (result) return result;
      } catch (error) {
        if (error !== CHANGED) throw error;
      } finally {
        transaction.onChange.delete(onChange);
        signal.dispose();
      }
    }
  }
}

function isFree(name: string, { lent, heldUntil }: Block): boolean {
  return !lent.has(name) && now() >= heldUntil;
}

async function waitFor(
  name: string,
  block: Block,
  { timeoutMs = Infinity, signal }: Terms,
): Promise<undefined> {
  if (timeoutMs === 0)
    throw new LeaseholdError(
      "busy",
      `this transaction still uses \`${name}\`; retry later, or raise \`timeoutMs\``,
    );
  const leftMs = block.lent.has(name) ? Infinity : block.heldUntil - now();
  await new Sleeper().sleep(Math.min(timeoutMs, leftMs), signal);
  return undefined;
}

async function takeBack(kept: Kept): Promise<void> {
  await Promise.all([...kept].map(([name, block]) => block.takeBack(name)));
}

/** One grant of `names`, which consists of kept locks and of the `fresh` ones that the engine has just granted. */
function borrow(
  names: readonly string[],
  kept: Kept,
  fresh: Block | undefined,
  { atLeastMs = 0 }: Terms,
): Grant {
  const parts = [...new Set([...kept.values(), ...(fresh ? [fresh] : [])])].map(({ held }) => held);
  const locks = new Map(parts.flatMap(({ locks }) => locks).map((lock) => [lock.name, lock]));
  for (const [name, block] of kept) {
    block.lent.set(name, true);
    block.heldUntil = now() + atLeastMs;
  }
  let unwatch: (() => void) | undefined;
  const end = async (isDelivered: boolean, hasFailed = false) => {
    unwatch?.();
    if (fresh) fresh.held.isDelivered = isDelivered;
    await Promise.all([fresh?.end(hasFailed), takeBack(kept)]);
    return undefined;
  };
  return {
    locks: names.map((name) => locks.get(name)) as unknown as Grant["locks"],
    remainingMs: () => (parts.every(({ isHeld }) => isHeld) ? Infinity : 0),
    extend: (durationMs) => parts.forEach(({ grant }) => grant.extend(durationMs)),
    watch: (onChange) => {
      fresh?.held.watch();
      for (const { onEnd } of parts) onEnd.add(onChange);
      unwatch = () => parts.forEach(({ onEnd }) => onEnd.delete(onChange));
    },
    expire: () => parts.find(({ cause }) => cause)?.cause ?? "its transaction has ended",
    release: (hasFailed) => end(true, hasFailed).then(() => fresh?.held.cause),
    undo: () => end(false),
  };
}
