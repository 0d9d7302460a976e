// Detects application code that its lock may not protect. A check that is certain may throw, and one that guesses only warns by
// default. docs/checks.md lists the checks.

import { ChildProcess } from "node:child_process";
import { Readable, Writable } from "node:stream";
import { types } from "node:util";

import { enclosing } from "./enclosing.js";
import { type LeaseholdError, messageOf } from "./errors.js";
import { sharedByCopies } from "./global.js";
import { Held } from "./held.js";
import { invalid } from "./options.js";
import { isRunning } from "./promises.js";
import { environment } from "./settings.js";
import { Timer } from "./time.js";
import { type Warn, warning } from "./warnings.js";

/**
 * How long a call waits before a deadlock warning. `CYCLE_MS` applies if the work that made the call holds or blocks the lock.
 * `STALL_MS` applies if this thread holds the lock, and the holder may be the caller.
 */
const [CYCLE_MS, STALL_MS] = [1000, 60_000];
/** Matches the URL of a service or a configuration file. Another client may reach the same locks through the engine's own URL. */
const FORWARDED = /^(https?|leaseholds?|config):/;
/** Matches what a set, a map, an iterator of a collection, or an array of objects becomes in a string. */
const COLLECTION = /\[object (Set|Map|Array|(Set|Map|Array) Iterator)\]|\[object \w+\],\[object \w+\]/;

interface Hold {
  space: string;
  /** Whether the hold came from `acquire`. It then has no work function, so the code that runs under it is unknown. */
  isBare: boolean;
  /** The acquisitions that this hold's work has started, and that are still waiting. */
  waits: Set<Wait>;
}

interface Wait {
  space: string;
  names: readonly string[];
  timeoutMs: number;
  /** Whether the call accepts any of several permits or pool members, so that no single holder blocks it. */
  takesAny: boolean;
}

/** The holds of this thread, by name. */
const holds = sharedByCopies("holds", new Map<string, Map<Held, Hold>>());
let reportedMode: string | undefined;

/** The checks of one client. */
export class Checks {
  #checksResults = true;
  readonly #warned = new Set<string>();

  private constructor(
    private readonly isStrict: boolean,
    private readonly warn: Warn,
  ) {}

  /** Returns `undefined` if `LEASEHOLD_CHECKS` switches the checks off. */
  static create(warn: Warn): Checks | undefined {
    const mode = environment("LEASEHOLD_CHECKS") ?? "warn";
    if (!["warn", "off", "strict", reportedMode].includes(mode)) {
      reportedMode = mode;
      warn(
        warning(`LEASEHOLD_CHECKS is \`${mode}\`, which counts as \`warn\`; set it to warn, off or strict`),
      );
    }
    return mode === "off" ? undefined : new Checks(mode === "strict", warn);
  }

  work(work: unknown): void {
    if (types.isGeneratorFunction(work))
      throw invalid(
        "the work is a generator, whose code would run after the release; consume it inside an async function",
      );
  }

  /**
   * Checks a lock's name or a job's key for text such as `[object Set]` or `undefined`. A collection in a name would lock none of
   * its items, and an object in a key would make all keys equal. Anything else may be meant.
   */
  name(name: string, isKey = false): void {
    const isObject = /\[object [A-Z][\w ]*\]/.test(name);
    if (!isObject && !/\bundefined($|[/:])/.test(name)) return;
    if (isObject && isKey)
      throw invalid(
        `the key \`${name}\` contains an object instead of its value, so other jobs would be skipped; use its ID`,
      );
    if (COLLECTION.test(name))
      throw invalid(
        `\`${name}\` contains a collection, and would lock none of its items; pass an array of names instead`,
      );
    const found = isObject ? "an object or a promise instead of its value" : "a missing value";
    const message =
      `\`${name}\` seems to contain ${found}; ` +
      "build it from one string or number, and pass an array of names to lock several items";
    if (isObject && this.isStrict) throw invalid(message);
    if (this.#isFirst(found)) this.warn(warning(message));
  }

  /**
   * Checks whether the work has returned something that runs after the release. Returns the error to throw if it refuses the
   * result.
   */
  result(result: unknown, held: Held): LeaseholdError | undefined {
    if (!this.#checksResults || typeof result !== "object" || result === null) return undefined;
    try {
      const lazy = describeLazy(result);
      const found = lazy || describeUnfinished(result);
      if (!found) return undefined;
      const message = lazy
        ? `the work has returned ${lazy}, whose code runs after the release; if that code needs the lock, ` +
          "consume it inside the work, and otherwise return the values and wrap them outside"
        : `the work has returned ${found}, which the lock does not wait for; await its end inside the work`;
      if (lazy && this.isStrict) return invalid(message);
      if (this.#isFirst(found)) held.warn(message);
    } catch (error) {
      // Only this check touches the application's objects, whose getters and proxies can throw.
      this.#checksResults = false;
      held.warn(
        `the check of results has failed and is switched off; locks are not affected: ${messageOf(error)}`,
      );
    }
    return undefined;
  }

  /** Records a hold until it ends. */
  hold(held: Held, space: string, isBare: boolean): void {
    const hold = { space, isBare, waits: new Set<Wait>() };
    for (const { name } of held.locks)
      holds.set(name, (holds.get(name) ?? new Map<Held, Hold>()).set(held, hold));
    held.onEnd.add(() => {
      for (const { name } of held.locks) {
        const others = holds.get(name);
        if (others?.delete(held) && others.size === 0) holds.delete(name);
      }
    });
  }

  /**
   * Warns if a call may be waiting for a lock that its own caller holds. It never refuses the call, because the call does get the
   * lock if the holder does not await it.
   */
  wait<T>(wait: Wait, call: Promise<T>): Promise<T> {
    if (wait.timeoutMs === 0 || holds.size === 0) return call;
    const outer = enclosing(Held).flatMap((held) => holds.get(held.locks[0].name)?.get(held) ?? []);
    const suspects = holdersOf(wait).filter((hold) => hold.isBare || outer.includes(hold));
    if (outer.length + suspects.length === 0) return call;
    const report = (holder: string) => {
      const remedy = "locks are not reentrant, so pass the lease on, and take several locks in one order";
      this.warn(
        warning(
          `possible deadlock: a call waits for \`${wait.names.join("`, `")}\`, which ${holder}; ${remedy}`,
        ),
      );
    };
    let timer = new Timer(CYCLE_MS, () => {
      const blockers = blockersOf(wait);
      if (outer.some((hold) => blockers.has(hold))) report("the work around it holds or blocks");
      else if (wait.timeoutMs === Infinity)
        timer = new Timer(STALL_MS, () => {
          if (holdersOf(wait).some((hold) => suspects.includes(hold))) report("this process holds");
        });
    });
    for (const { waits } of outer) waits.add(wait);
    return call.finally(() => {
      timer.clear();
      for (const { waits } of outer) waits.delete(wait);
    });
  }

  /** Warns if a job was skipped while the enclosing work holds the job's lock. The addon warns about the other reasons to skip. */
  skip(name: string, reason: string): void {
    if (reason !== "done" && reason !== "unfinished") return;
    if (enclosing(Held).some(({ locks }) => locks.some((lock) => lock.name === name)))
      this.warn(
        warning(
          `the job \`${name}\` was skipped, and the work around it holds that lock; give each its own name`,
        ),
      );
  }

  /** Warns if the work that has called `close` is still running after this time. */
  close(ms: number): Timer | undefined {
    const isInside = () => enclosing(Held).some(({ checks }) => checks === this);
    if (!isInside()) return undefined;
    const message =
      "possible deadlock: `close` waits for running work, and was called inside such work; await it outside";
    return new Timer(ms, () => {
      if (isInside()) this.warn(warning(message));
    });
  }

  /**
   * Returns true only the first time for each `kind`. A check that guesses warns once, because a correct program may trigger it
   * at every call.
   */
  #isFirst(kind: string): boolean {
    return this.#warned.size < this.#warned.add(kind).size;
  }
}

function holdersOf({ names, space }: Wait): Hold[] {
  return names
    .flatMap((name) => [...(holds.get(name)?.values() ?? [])])
    .filter((hold) => hold.space === space || FORWARDED.test(space) || FORWARDED.test(hold.space));
}

/** The holds that must end before this wait can, directly or through other waits, assuming that all work awaits its calls. */
function blockersOf(wait: Wait): Set<Hold> {
  const [waits, found] = [new Set([wait]), new Set<Hold>()];
  for (const next of waits) {
    for (const hold of next.takesAny ? [] : holdersOf(next)) {
      if (!found.has(hold)) for (const inner of hold.waits) waits.add(inner);
      found.add(hold);
    }
  }
  return found;
}

function describeLazy(result: object): string | false {
  if (types.isGeneratorObject(result)) return "a generator";
  // An RxJS `Subject` has `next`, and runs nothing for a subscriber.
  const isObservable = "subscribe" in result && "pipe" in result && !("next" in result);
  return isObservable && typeof result.subscribe === "function" && "an Observable";
}

function describeUnfinished(result: object): string | false {
  // The queries of Knex, Prisma and Drizzle are not promises, and start only when they are awaited.
  if (Array.isArray(result))
    return result.some((item) => isThenable(item) && !isRunning(item)) && "an array of queries";
  if (result instanceof ChildProcess)
    return (result.exitCode ?? result.signalCode) === null && "a running process";
  // Only a stream like the result of `source.pipe(file)` is reported. Any other may be a buffer, a connection or a logger.
  const isSink = result instanceof Writable && !(result instanceof Readable);
  return isSink && result.writable && result.listenerCount("unpipe") > 0 && "the target of a running pipe";
}

function isThenable(value: unknown): boolean {
  return typeof (value as { then?: unknown } | null | undefined)?.then === "function";
}
