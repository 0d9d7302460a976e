// Sends requests to one address with `node:http`, and notices a limit on connections.

import http from "node:http";
import https from "node:https";
import type { Socket } from "node:net";
import type { SecureContextOptions } from "node:tls";

import { onAbort, type Signal } from "./abort.js";
import { now } from "./clock.js";
import { sharedLookup } from "./lookup.js";
import { connectUnawaited } from "./unawaited.js";

/** The largest response. It is enough for a lock with a full queue and the longest labels. */
const BYTES_MAX = 32 << 20;
/** Below the idle timeouts of the service (75 s) and of common load balancers (60 s). */
const IDLE_MS = 30_000;
/**
 * An unanswered new connection is assumed to be stuck in the server's accept backlog if a request that started this much later
 * has already been answered.
 */
const OVERTAKEN_MS = 250;

export interface HttpRequest {
  path: string;
  /** With a body the method is POST, otherwise GET. */
  body: object | undefined;
  bearerToken: string | undefined;
  signal: Signal;
  /** How long the service may delay its answer. */
  waitMs?: number | undefined;
  /** Whether no caller awaits the request. `connectUnawaited` may refuse it, so a failure is no sign of a connection limit. */
  isUnawaited?: boolean | undefined;
  /** Called when the request has a connection, and so may take effect. */
  onSent: () => void;
}

export interface HttpResponse {
  status: number;
  /** Undefined unless the body is JSON. */
  body: unknown;
  /** For a batch of releases: the indexes of the claims that the service did not find. */
  missing: number[];
}

/** The connections to one URL. They never keep the process alive. */
export class Connections {
  /** For each unanswered request on a new connection: when its response is due, not counting the network's latency. */
  readonly #unanswered = new Map<HttpRequest, number>();
  #refused = { count: 0, at: -Infinity };
  readonly #transport: typeof http | typeof https;
  readonly #agent: http.Agent;

  constructor(
    readonly url: string,
    pem: SecureContextOptions,
  ) {
    this.#transport = url.startsWith("https:") ? https : http;
    const options = { ...pem, keepAlive: true, timeout: IDLE_MS, maxFreeSockets: Infinity };
    this.#agent = new this.#transport.Agent(options);
  }

  async send(request: HttpRequest): Promise<HttpResponse> {
    const { path, body, bearerToken, signal, isUnawaited = false } = request;
    const headers = {
      ...(body && { "Content-Type": "application/json" }),
      ...(bearerToken && { Authorization: `Bearer ${bearerToken}` }),
    };
    const [method, lookup] = [body ? "POST" : "GET", sharedLookup(isUnawaited)];
    const start = () =>
      this.#transport.request(this.url + path, { agent: this.#agent, method, headers, lookup });
    for (;;) {
      signal.throwIfAborted();
      const outgoing = isUnawaited && this.#idle().length === 0 ? connectUnawaited(start) : start();
      const probesLimit = !outgoing.reusedSocket && !isUnawaited;
      if (probesLimit) this.#unanswered.set(request, now() + (request.waitMs ?? 0));
      try {
        return await exchange(outgoing, request);
      } catch (error) {
        outgoing.destroy();
        // The peer may close an idle connection at any moment. All requests of this client are safe to repeat.
        const { code } = error as NodeJS.ErrnoException;
        if (probesLimit && !signal.aborted) this.noteRefusal();
        if (!outgoing.reusedSocket || (code !== "ECONNRESET" && code !== "EPIPE")) throw error;
      } finally {
        this.#unanswered.delete(request);
      }
    }
  }

  noteRefusal(): void {
    this.#refused = { count: this.#refused.count + 1, at: now() };
  }

  /**
   * Called when a request that started at `sent` has succeeded. Returns how many connections were refused or left waiting
   * meanwhile, and resets that count. Refusals beside a success indicate a connection limit, and not an outage.
   */
  takeRefusals(sent: number): number {
    let count = this.#refused.at > sent ? this.#refused.count : 0;
    this.#refused.count = 0;
    // A new connection needs two more round trips, for the TCP and TLS handshakes.
    const overdue = sent - OVERTAKEN_MS - 2 * (now() - sent);
    for (const [request, due] of this.#unanswered)
      if (due < overdue && this.#unanswered.delete(request)) count += 1;
    return count;
  }

  /** Closes the oldest first, because the agent skips closed connections only at that end of its list. */
  closeIdle(keep = 0): void {
    for (const socket of this.#idle().reverse().slice(keep)) socket.destroy();
  }

  /** The oldest comes first. */
  #idle(): Socket[] {
    return Object.values(this.#agent.freeSockets).flatMap((list = []) => list.filter((it) => !it.destroyed));
  }
}

function exchange(
  outgoing: http.ClientRequest,
  { body, signal, onSent }: HttpRequest,
): Promise<HttpResponse> {
  let unsubscribe: () => void;
  return new Promise<HttpResponse>((resolve, reject) => {
    unsubscribe = onAbort(signal, () => {
      outgoing.destroy();
      reject(signal.reason as Error);
    });
    outgoing.on("error", reject).on("socket", (socket) => {
      socket.unref();
      if (!socket.connecting) {
        onSent();
        return;
      }
      // Node forgets the `unref` if it tries a further address of the host.
      socket.once("connect", () => socket.unref());
      socket.once(outgoing.protocol === "https:" ? "secureConnect" : "connect", onSent);
    });
    outgoing.on("response", (incoming) => {
      const missing = missingClaims(incoming.headers["leasehold-missing"]?.toString(), incoming.socket);
      const chunks: Buffer[] = [];
      let bytes = 0;
      incoming.on("error", reject).on("data", (chunk: Buffer) => {
        if ((bytes += chunk.length) > BYTES_MAX) reject(new Error("the response is larger than 32 MiB"));
        else chunks.push(chunk);
      });
      incoming.on("end", () => {
        resolve({ status: incoming.statusCode ?? 0, body: parse(Buffer.concat(chunks).toString()), missing });
      });
    });
    outgoing.end(body && JSON.stringify(body));
  }).finally(() => unsubscribe());
}

/**
 * Parses the header `leasehold-missing`: the client's address as the service saw it, and then the indexes of the missing claims.
 * If that address is not this socket's, a proxy may have sent the request twice, so the indexes are ignored.
 */
function missingClaims(header: string | undefined, socket: Socket): number[] {
  if (header === undefined) return [];
  const [peer = "", ...positions] = header.split(" ");
  const plain = (address: string) => address.replace(/[[\]]/g, "").replace(/^::ffff:/, "");
  return plain(peer) === plain([socket.localAddress, socket.localPort].join(":"))
    ? positions.map(Number)
    : [];
}

function parse(body: string): unknown {
  try {
    return body === "" ? undefined : JSON.parse(body);
  } catch {
    return undefined;
  }
}
