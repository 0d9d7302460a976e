// HTTP/1.1 on plain sockets. ADR 68 says why this is not `node:http`.

import net from "node:net";
import tls from "node:tls";

import { onAbort, type Signal } from "./abort.js";
import { now } from "./clock.js";
import { ResponseReader } from "./response.js";
import { type Connect, connectUnawaited } from "./unawaited.js";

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
  readonly #idle: Connection[] = [];
  /** For each unanswered request on a new connection: when its response is due, not counting the network's latency. */
  readonly #unanswered = new Map<HttpRequest, number>();
  #refused = { count: 0, at: -Infinity };
  readonly #connect: Connect;
  readonly #host: string;
  readonly #prefix: string;

  constructor(
    readonly url: string,
    pem: tls.SecureContextOptions,
  ) {
    const { host, hostname, origin, port, protocol } = new URL(url);
    const isSecure = protocol === "https:";
    const target = { host: hostname.replace(/[[\]]/g, ""), port: Number(port || (isSecure ? 443 : 80)) };
    const servername = net.isIP(target.host) ? undefined : target.host;
    this.#connect = (options) =>
      isSecure
        ? tls.connect({ ...target, ...pem, servername, ...options })
        : net.connect({ ...target, ...options });
    this.#host = host;
    this.#prefix = url.slice(origin.length);
  }

  async send(request: HttpRequest): Promise<HttpResponse> {
    for (;;) {
      request.signal.throwIfAborted();
      const reused = this.#idle.pop();
      const connect = () => (request.isUnawaited ? connectUnawaited(this.#connect) : this.#connect({}));
      const probesLimit = !reused && !request.isUnawaited;
      if (probesLimit) this.#unanswered.set(request, now() + (request.waitMs ?? 0));
      try {
        return await (reused ?? new Connection(connect(), this.#idle)).exchange(
          this.#format(request),
          request,
        );
      } catch (error) {
        // The peer may close an idle connection at any moment. All requests of this client are safe to repeat.
        const { code } = error as NodeJS.ErrnoException;
        if (probesLimit && !request.signal.aborted) this.noteRefusal();
        if (!reused || (code !== "ECONNRESET" && code !== "EPIPE")) throw error;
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

  closeIdle(keep = 0): void {
    for (const connection of this.#idle.slice(keep)) connection.close();
  }

  /** The path is percent-encoded and the bearer token is one word, so neither can end its line. */
  #format({ path, body, bearerToken }: HttpRequest): string {
    let head = `${body ? "POST" : "GET"} ${this.#prefix}${path} HTTP/1.1\r\nHost: ${this.#host}\r\n`;
    if (bearerToken !== undefined) head += `Authorization: Bearer ${bearerToken}\r\n`;
    if (!body) return `${head}\r\n`;
    const text = JSON.stringify(body);
    return `${head}Content-Type: application/json\r\nContent-Length: ${Buffer.byteLength(text)}\r\n\r\n${text}`;
  }
}

/**
 * A connection carries one request at a time, and is in `idle` between requests. Anything unexpected closes it, so that no
 * request gets another's response.
 */
class Connection {
  #open:
    | {
        reader: ResponseReader;
        resolve: (response: HttpResponse) => void;
        reject: (error: unknown) => void;
        unsubscribe: () => void;
      }
    | undefined;
  #isNew = true;

  constructor(
    private readonly socket: net.Socket,
    private readonly idle: Connection[],
  ) {
    socket.unref().setNoDelay().setKeepAlive(true, 1000);
    // Node forgets the `unref` if it tries a further address of the host.
    socket.once("connect", () => socket.unref());
    socket.setTimeout(IDLE_MS).on("timeout", () => {
      if (!this.#open) this.close();
    });
    socket.on("error", (error) => this.close(error)).on("close", () => this.close());
    socket.on("end", () => (this.#open?.reader.endsWithConnection ? this.#finish() : this.close()));
    socket.on("data", (data: Buffer) => {
      try {
        if (!this.#open) this.close();
        else if (this.#open.reader.push(data)) this.#finish();
      } catch (error) {
        this.close(error);
      }
    });
  }

  exchange(text: string, { signal, onSent }: HttpRequest): Promise<HttpResponse> {
    return new Promise((resolve, reject) => {
      const unsubscribe = onAbort(signal, () => this.close(signal.reason));
      this.#open = { reader: new ResponseReader(), resolve, reject, unsubscribe };
      const write = () => {
        this.#isNew = false;
        onSent();
        this.socket.write(text);
      };
      if (this.#isNew)
        this.socket.once(this.socket instanceof tls.TLSSocket ? "secureConnect" : "connect", write);
      else write();
    });
  }

  close(error?: unknown): void {
    if (this.idle.includes(this)) this.idle.splice(this.idle.indexOf(this), 1);
    this.socket.destroy();
    this.#open?.unsubscribe();
    this.#open?.reject(error ?? Object.assign(new Error("socket hang up"), { code: "ECONNRESET" }));
    this.#open = undefined;
  }

  #finish(): void {
    if (!this.#open) return;
    const { reader, resolve, unsubscribe } = this.#open;
    this.#open = undefined;
    unsubscribe();
    resolve({
      status: reader.status,
      body: parse(reader.text),
      missing: missingClaims(reader.header("leasehold-missing"), this.socket),
    });
    if (reader.allowsReuse) this.idle.push(this);
    else this.close();
  }
}

/**
 * Parses the header `leasehold-missing`: the client's address as the service saw it, and then the indexes of the missing claims.
 * If that address is not this socket's, a proxy may have sent the request twice, so the indexes are ignored.
 */
function missingClaims(header: string | undefined, socket: net.Socket): number[] {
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
