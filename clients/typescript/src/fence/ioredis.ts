// The fence for ioredis. It checks tokens with the same Lua script as the Rust fence.

import { createHash } from "node:crypto";

import { messageOf } from "../errors.js";
import type { Lease } from "../lease.js";
import { invalid } from "../options.js";
import { holderOf, holdsOf, locksOf, stale } from "./holder.js";
import { CHECK, ENTER } from "./sources.js";

/** Lua has 8,000 stack slots for a call, and Redis 6.2 crashes if none is left for the reply. */
const ARGUMENTS_MAX = 7950;
const MISSING =
  "ERR the holder's mark is missing, so a later holder could go unnoticed; acquire the lock again, and read again";

type Value = string | number | Uint8Array;

/** A `Redis` or a `Cluster`. */
interface Redis {
  status: string;
  options: { keyPrefix?: string | undefined; redisOptions?: { keyPrefix?: string | undefined } | undefined };
  eval(script: string, keys: number, ...rest: string[]): Promise<unknown>;
  evalsha(digest: string, keys: number, ...rest: string[]): Promise<unknown>;
}

/** Fenced commands for the keys that share one hash tag. Each rejects with `stale` once a later holder has raised the mark. */
export interface FencedRedis {
  get(key: string): Promise<string | null>;
  set(key: string, value: Value, ...options: Value[]): Promise<string | null>;
  /** Runs a command whose first argument is its only key. If ioredis resends it after a lost reply, an INCR counts twice. */
  command(name: string, key: string, ...args: Value[]): Promise<unknown>;
  /** Runs Lua code, which sees its `KEYS` and `ARGV` as usual. */
  script(code: string, keys?: readonly string[], args?: readonly Value[]): Promise<unknown>;
}

/**
 * Raises the mark for `key` and the keys with the same hash tag, or rejects with `stale`. Read those keys only after this call
 * has succeeded.
 */
export async function ioredis(lease: Lease | string, redis: Redis, key: string): Promise<FencedRedis> {
  const holder = holderOf(lease);
  // A pipeline has no status, and would only queue the check.
  if (typeof (Object(redis) as Partial<Redis>).status !== "string")
    throw invalid("`fence.ioredis` takes a Redis or a Cluster of the package ioredis");
  if (redis.options.keyPrefix || redis.options.redisOptions?.keyPrefix) {
    throw invalid(
      "`keyPrefix` would hide the marks from other clients; use a client without it, and write the whole keys",
    );
  }
  const tag = tagOf(key);
  const mark = `leasehold:fence:{${tag}}:${holder.name}`;
  const token = `${holder.mode === "shared" ? "r" : ""}${holder.token}`;

  const run = async (code: string, keys: readonly string[], args: readonly Value[]) => {
    if (![keys, args].every(Array.isArray)) throw invalid("`keys` and `args` must be arrays");
    const foreign = keys.find((key) => tagOf(key) !== tag);
    if (foreign)
      throw invalid(
        `the key \`${foreign}\` does not have the hash tag \`${tag}\`; enter again with this key`,
      );
    if (args.length > ARGUMENTS_MAX)
      throw invalid(`a fenced command has at most ${ARGUMENTS_MAX} arguments; send several`);
    const source = CHECK + code;
    const rest = [mark, ...keys, token, ...args.map(encode)] as string[];
    try {
      return await redis
        .evalsha(createHash("sha1").update(source).digest("hex"), keys.length + 1, ...rest)
        .catch((error: unknown) => {
          if (!messageOf(error).startsWith("NOSCRIPT")) throw error;
          return redis.eval(source, keys.length + 1, ...rest);
        });
    } catch (error) {
      const refusal = /^STALE (\d+)/.exec(messageOf(error));
      throw refusal ? stale(holder, Number(refusal[1])) : error;
    }
  };
  const write: typeof run = (...args) => {
    for (const held of holdsOf(locksOf([holder]))) held.noteCommit();
    return run(...args);
  };
  const script: FencedRedis["script"] = (code, keys = [], args = []) => write(guarded(code), keys, args);
  const command: FencedRedis["command"] = (name, key, ...args) =>
    (/^get$/i.test(name) ? run : write)(
      guarded("return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))"),
      [key],
      [name, ...args],
    );

  await run(ENTER, [], []);
  return {
    get: (key) => command("GET", key) as Promise<string | null>,
    set: (...args) => command("SET", ...args) as Promise<string | null>,
    command,
    script,
  };
}

function guarded(code: string): string {
  return `if next(raised) then return redis.error_reply("${MISSING}") end
local function yours(KEYS, ARGV)\n${code}\nend
table.remove(KEYS, 1) table.remove(ARGV, 1)
return yours(KEYS, ARGV)`;
}

function encode(value: unknown): string | Buffer {
  if (ArrayBuffer.isView(value)) return Buffer.from(value.buffer, value.byteOffset, value.byteLength);
  if (typeof value === "string" || typeof value === "number") return String(value);
  throw invalid("each argument of a fenced command must be a string, a number or a Buffer");
}

/** The part of a key that Redis Cluster hashes. */
function tagOf(key: unknown): string {
  if (typeof key !== "string") throw invalid("a key must be a string");
  const tag = /^[^{]*\{([^}]+)\}/.exec(key)?.[1] ?? key;
  if (tag !== "" && !tag.includes("}")) return tag;
  throw invalid(
    `no mark can be kept in the slot of the key \`${key}\`; give it a hash tag, as in \`stock:{42}\``,
  );
}
