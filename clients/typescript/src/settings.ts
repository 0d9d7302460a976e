import { resolve } from "node:path";
import { createSecureContext } from "node:tls";

import { messageOf } from "./errors.js";
import { checkOptions, type ClientOptions, invalid, pemText, RULES } from "./options.js";

const IN_FLIGHT_MAX = 65_536;

/** How to reach the service. It is plain data, so that a worker thread can receive it. */
export interface Settings {
  /** Without a trailing slash. */
  urls: string[];
  /** The largest `min_in_flight` of the URLs, or 1. */
  minInFlight: number;
  tls: Record<string, string>;
  /** The fixed bearer token, or the latest that its file or function has given. */
  bearerToken: string | undefined;
  bearerTokenFile: string | undefined;
}

/**
 * Returns the URL if it names an engine, and not the service's HTTP address. `host:port` is not an engine's URL, although `host:`
 * looks like a scheme.
 */
export function engineUrl({ url = environment("LEASEHOLD_URL") }: ClientOptions): string | undefined {
  const [first = "", ...others] = [url].flat();
  return others.length === 0 && /^(?!https?:)[a-z][\w+.-]*:(?!\d+([,/]|$))/i.test(first.trim())
    ? first.trim()
    : undefined;
}

export function resolveSettings(options: ClientOptions): Settings {
  const { url = environment("LEASEHOLD_URL") ?? "http://127.0.0.1:7421", bearerTokenFile } = options;
  if (options.bearerToken !== undefined && bearerTokenFile !== undefined) {
    throw invalid("`bearerToken` and `bearerTokenFile` are both set; remove one");
  }
  if (options.credentials)
    throw invalid("`credentials` is for an engine's URL; over HTTP, use `bearerToken`");
  if (options.metrics) throw invalid("`metrics` is for an engine's URL; over HTTP, scrape the service");
  checkOptions(options.options ?? {}, { min_in_flight: ["a number", () => true] });
  const given = options.options?.min_in_flight?.toString();
  const parsed = (typeof url === "string" ? url.split(",") : url).map((text) => parseUrl(text, given));
  const urls = parsed.map(({ address }) => address);
  if (urls.length === 0) throw invalid("`url` is empty; give the address of the service");
  if (options.tls && urls.some((url) => url.startsWith("http:"))) {
    throw invalid("`tls` is set, but a URL starts with http://; use https://");
  }
  const token =
    bearerTokenFile === undefined && (options.bearerToken ?? environment("LEASEHOLD_BEARER_TOKEN"));
  return {
    urls: [...new Set(urls)],
    minInFlight: Math.max(...parsed.map(({ minInFlight }) => minInFlight)),
    tls: parseTls(options.tls ?? {}),
    bearerToken: typeof token === "string" ? parseBearerToken(token) : undefined,
    bearerTokenFile: bearerTokenFile === undefined ? undefined : resolve(bearerTokenFile),
  };
}

/**
 * Returns the environment variables by which the `leasehold` command and the other languages select their engine, if they are
 * set.
 */
export function engineVariables(): Record<string, string | undefined> {
  const names = ["LEASEHOLD_ENGINE", "LEASEHOLD_ENGINE_FILE", "LEASEHOLD_CONFIG"].filter(environment);
  return Object.fromEntries(names.map((name) => [name, environment(name)]));
}

/**
 * For a client without `url`: returns a warning if one of the `engineVariables`, which this client ignores, names something other
 * than one of the client's replicas.
 */
export function ignoredEngine({ urls }: Settings): string | undefined {
  const isReplica = (value = "") =>
    urls.includes(value.replace(/^leasehold/, "http").replace(/\/?([,?].*)?$/, ""));
  const [name] = Object.entries(engineVariables()).find(([, value]) => !isReplica(value)) ?? [];
  return (
    name &&
    `exclusion at risk: ${name} is set, but this client uses the service at ${urls.join(", ")}, which may have another engine; ` +
      "choose one with the option `url`"
  );
}

/** An empty variable counts as unset. */
export function environment(name: string): string | undefined {
  return process.env[name] === "" ? undefined : process.env[name];
}

/** The errors do not quote the URL, because a wrong one may contain a secret. */
function parseUrl(text: string, givenFloor: string | undefined): { address: string; minInFlight: number } {
  const url = URL.canParse(text) ? new URL(text) : undefined;
  if (url?.protocol !== "http:" && url?.protocol !== "https:") {
    throw invalid(
      "each URL must have the form http://HOST:PORT or https://HOST:PORT, such as http://127.0.0.1:7421; or give one engine's URL",
    );
  }
  if (url.search.includes("?", 1))
    throw invalid("a URL has a second `?`, so the option after it would not be applied; remove it");
  const floor = url.searchParams.getAll("min_in_flight");
  url.searchParams.delete("min_in_flight");
  if (url.username || url.password || url.search || url.hash) {
    throw invalid(
      "a URL has a login, a fragment or an option other than `min_in_flight`; remove it, and pass a secret as `bearerToken`",
    );
  }
  if (floor.length === 0 && givenFloor !== undefined) floor.push(givenFloor);
  const minInFlight = Number(floor[0] ?? 1);
  if (givenFloor !== undefined && givenFloor !== floor[0] && Number(givenFloor) !== minInFlight)
    throw invalid("the option `min_in_flight` contradicts the URL; remove one of them");
  if (!/^\d*$/.test(floor.join()) || minInFlight < 1 || minInFlight > IN_FLIGHT_MAX)
    throw invalid(`\`min_in_flight\` must be one whole number from 1 to ${IN_FLIGHT_MAX}`);
  return { address: url.origin + url.pathname.replace(/\/+$/, ""), minInFlight };
}

function parseTls(options: NonNullable<ClientOptions["tls"]>): Settings["tls"] {
  checkOptions(options, RULES.tls);
  const parts = Object.entries(options).flatMap(([part, pem]) =>
    pem ? [[part, pemText(pem)] as const] : [],
  );
  const tls = Object.fromEntries(parts);
  try {
    if (parts.length > 0) createSecureContext(tls);
  } catch (error) {
    throw invalid(`\`tls\` is not usable: ${messageOf(error)}; give a certificate and its unencrypted key`);
  }
  return tls;
}

export function parseBearerToken(text: unknown): string {
  const token = typeof text === "string" ? text.trim() : "";
  if (!/^[!-~]+$/.test(token)) {
    throw invalid("the bearer token is empty or is not one word; use what `leasehold token create` printed");
  }
  return token;
}
