// Refuses replicas that provably do not share an engine, as when each was started without its engine setting.
//
// Different settings prove nothing, because they may lead to the same server. They only start a test, and the proof is that two
// replicas have granted one lock at the same time. A replica that fails or is late is left out.

import { randomInt } from "node:crypto";

import { LinkedController, type Signal } from "./abort.js";
import { LeaseholdError } from "./errors.js";
import { Connections } from "./http.js";
import type { Schemas } from "./protocol.js";
import type { Service } from "./service.js";
import { Timer, within } from "./time.js";

/** How long a silent replica delays the first acquisition. */
const INFO_TIMEOUT_MS = 1000;
/** How long each request for a test lock may take. */
const TEST_TIMEOUT_MS = 2000;

/** The parts of `GET /v1/info` that the comparison needs. */
interface Info {
  engine: { engine: string };
  engine_digest?: string | null;
  rights: string[];
  prefixes: string[];
  routes: { pattern: string }[];
}

interface Replica {
  url: string;
  info: Info;
  /** Resolves to the body of a successful response, or else to `undefined`. */
  post: (path: string, body: object) => Promise<unknown>;
}

/**
 * Rejects if two replicas grant the same lock. Resolves to false if the service has never answered, so that the caller compares
 * again later. It uses connections of its own, so that a failure does not count against the client's limits. It ends early if
 * `closed` is aborted.
 */
export async function compareReplicas(service: Service, closed: Signal): Promise<boolean> {
  const { urls, tls } = service.settings;
  // If the bearer token cannot be had, the acquisition reports that.
  const current = service.bearerToken(closed).catch(() => undefined);
  const bearerToken = (await within(TEST_TIMEOUT_MS, current)) ?? service.settings.bearerToken;
  const all = urls.map((url) => new Connections(url, tls));
  const describe = async (connections: Connections): Promise<Replica[]> => {
    const ask = async (path: string, body: object | undefined, timeoutMs: number) => {
      const stop = new LinkedController(closed);
      const timer = new Timer(0, () => stop.abort(), timeoutMs);
      const request = { path, body, bearerToken, signal: stop.signal, onSent: () => undefined };
      const response = await connections.send(request).catch(() => undefined);
      timer.clear();
      stop.dispose();
      return response?.status === 200 ? response.body : undefined;
    };
    const info = await ask("/v1/info", undefined, INFO_TIMEOUT_MS);
    const post = (path: string, body: object) => ask(path, body, TEST_TIMEOUT_MS);
    return isInfo(info) ? [{ url: connections.url, info, post }] : [];
  };
  try {
    const replicas = (await Promise.all(all.map(describe))).flat();
    const [first] = replicas;
    if (!first) return service.hasWorked;
    // The acquisition must not wait for a silent replica once more.
    if (!service.hasWorked) service.preferred = urls.indexOf(first.url);
    await check(replicas.filter(({ info }) => info.rights.includes("lock")));
    return true;
  } finally {
    for (const connections of all) connections.closeIdle();
  }
}

function isInfo(body: unknown): body is Info {
  const { rights, prefixes, routes } = Object(body) as Record<string, unknown>;
  return [rights, prefixes, routes].every(Array.isArray);
}

async function check(replicas: Replica[]): Promise<void> {
  const digest = ({ info, url }: Replica) => info.engine_digest ?? url;
  const distinct = replicas.filter((one) => one === replicas.find((other) => digest(other) === digest(one)));
  if (distinct.length < 2) return;
  // The names are few, because some engines keep a record of each.
  const unique = `leasehold-replicas-${randomInt(256)}`;
  const names = [...new Set(distinct.flatMap(({ info }) => testNames(info, unique)))];
  for (const found of await Promise.all(names.map((name) => holders(name, distinct)))) {
    if (found.length < 2) continue;
    const both = found.slice(0, 2).map(({ url, info }) => `${url} (\`${info.engine.engine}\`)`);
    throw new LeaseholdError(
      "invalid",
      `the replicas ${both.join(" and ")} do not share an engine: both granted the same test lock; ` +
        "start every replica with the same engine, which the first line of its log names",
    );
  }
}

/** Names that contain `unique` and that the caller may lock: one under its first prefix, and one for each route. */
function testNames({ prefixes, routes }: Info, unique: string): string[] {
  const routed = routes.map(({ pattern }) => pattern.replace(/\*+/g, unique));
  return [...routed, `${prefixes[0] ?? ""}${unique}`].filter(
    (name) => name.includes(unique) && prefixes.some((prefix) => name.startsWith(prefix)),
  );
}

/**
 * Tries a mutex at all replicas, and returns those that held it at the same time, if there are several. The renewals show that no
 * hold had ended before the last one began.
 */
async function holders(name: string, replicas: Replica[]): Promise<Replica[]> {
  const tries = replicas.map(async (replica) => {
    const held = (await replica.post("/v1/acquire", { name, fenced: true })) as
      Schemas["Acquired"] | undefined;
    return held?.state === "held" ? [{ replica, held }] : [];
  });
  const grants = (await Promise.all(tries)).flat();
  const ends = grants.map(async ({ replica, held: { key, home, token, ttl_ms } }) => {
    const overlaps =
      grants.length > 1 && (await replica.post("/v1/renew", { name, key, home, token, ttl_ms }));
    // If the release fails, the lock expires.
    await replica.post("/v1/release", { name, key, home });
    return overlaps ? [replica] : [];
  });
  return (await Promise.all(ends)).flat();
}
