import http from "node:http";
import https from "node:https";

import { onAbort } from "./abort.js";

/** Below the idle timeouts of the service (75 s) and of common load balancers (60 s). */
const IDLE_MS = 30_000;
/** Enough for a lock with a full queue and the longest labels. */
const RESPONSE_BYTES_MAX = 32 << 20;

export interface HttpRequest {
  path: string;
  /** With a body the method is POST, otherwise GET. */
  body: object | undefined;
  bearerToken: string | undefined;
  signal: AbortSignal;
  /** Called when the request has a connection, and so may take effect. */
  onSent: () => void;
}

export interface HttpResponse {
  status: number;
  /** Undefined unless the body is JSON. */
  body: unknown;
  /** The positions of the claims that a batch of releases has found missing. */
  missing: number[];
}

/** The connections to one URL. They never keep the process alive. */
export class Connections {
  readonly #protocol: typeof http | typeof https;
  readonly #agent: http.Agent;

  constructor(
    readonly url: string,
    tls: https.AgentOptions,
  ) {
    this.#protocol = url.startsWith("https:") ? https : http;
    this.#agent = new this.#protocol.Agent({ ...tls, keepAlive: true, timeout: IDLE_MS });
  }

  async send(request: HttpRequest): Promise<HttpResponse> {
    for (;;) {
      request.signal.throwIfAborted();
      const outgoing = this.#start(request);
      const unsubscribe = onAbort(request.signal, () => outgoing.destroy(request.signal.reason as Error));
      try {
        return await receive(outgoing);
      } catch (error) {
        // The peer may close an idle connection at any moment. All requests of this client are safe to repeat.
        const { code } = error as NodeJS.ErrnoException;
        if (!outgoing.reusedSocket || (code !== "ECONNRESET" && code !== "EPIPE")) throw error;
      } finally {
        unsubscribe();
      }
    }
  }

  #start({ path, body, bearerToken, onSent }: HttpRequest): http.ClientRequest {
    const headers = {
      ...(body && { "Content-Type": "application/json" }),
      ...(bearerToken !== undefined && { Authorization: `Bearer ${bearerToken}` }),
    };
    return this.#protocol
      .request(this.url + path, { method: body ? "POST" : "GET", headers, agent: this.#agent })
      .on("socket", (socket) => {
        if (socket.unref().connecting)
          socket.once(this.#protocol === https ? "secureConnect" : "connect", onSent);
        else onSent();
      })
      .end(body && JSON.stringify(body));
  }

  closeIdle(): void {
    for (const socket of Object.values(this.#agent.freeSockets).flat()) socket?.destroy();
  }
}

function receive(outgoing: http.ClientRequest): Promise<HttpResponse> {
  return new Promise((resolve, reject) => {
    outgoing.on("error", reject).on("response", (incoming) => {
      const chunks: Buffer[] = [];
      const missing = missingClaims(incoming);
      let bytes = 0;
      incoming.on("error", reject).on("data", (chunk: Buffer) => {
        chunks.push(chunk);
        bytes += chunk.length;
        if (bytes > RESPONSE_BYTES_MAX) outgoing.destroy(new Error("the response is too large"));
      });
      incoming.on("end", () =>
        resolve({ status: incoming.statusCode ?? 0, body: parse(Buffer.concat(chunks)), missing }),
      );
    });
  });
}

/** The header starts with the address that the service saw. If that is another, a proxy may have sent the request twice. */
function missingClaims({ headers, socket }: http.IncomingMessage): number[] {
  const header = headers["leasehold-missing"];
  if (typeof header !== "string") return [];
  const [peer = "", ...positions] = header.split(" ");
  const plain = (address: string) => address.replace(/[[\]]/g, "").replace(/^::ffff:/, "");
  return plain(peer) === plain([socket.localAddress, socket.localPort].join(":"))
    ? positions.map(Number)
    : [];
}

function parse(body: Buffer): unknown {
  try {
    return body.length === 0 ? undefined : JSON.parse(body.toString());
  } catch {
    return undefined;
  }
}
