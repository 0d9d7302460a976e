import { once } from "node:events";
import { createServer, type IncomingMessage } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import type { TestContext } from "node:test";

import { defer } from "./process.js";
import type { Service } from "./service.js";

type Json = Record<string, unknown>;

export interface Exchange {
  /** Such as `acquire`. */
  route: string;
  /** Changes take effect in `forward`. */
  body: Json;
  request: IncomingMessage;
  forward: (service: Service) => Promise<Answer>;
}

/** A string is sent as an HTML page. */
export interface Answer {
  status: number;
  body: Json | string;
}

/** An HTTP server for the test. If the handler throws, the connection is reset. */
export async function listen(t: TestContext, handle: (exchange: Exchange) => Answer | Promise<Answer>) {
  const answer = async (request: IncomingMessage) => {
    const { url = "", method, headers } = request;
    const body = JSON.parse((await text(request)) || "{}") as Json;
    const forward = async (service: Service) => {
      const bearerToken = headers.authorization?.replace("Bearer ", "");
      const response = await service.fetch(url, method === "POST" ? body : undefined, bearerToken);
      const content = await response.text();
      return { status: response.status, body: content && (JSON.parse(content) as Json) };
    };
    return handle({ route: url.replace(/^\/(v1\/)?|\?.*/g, ""), body, request, forward });
  };
  const server = createServer((request, response) => {
    answer(request).then(
      ({ status, body }) => {
        response.writeHead(status, {
          "Content-Type": typeof body === "string" ? "text/html" : "application/json",
        });
        response.end(typeof body === "string" ? body : JSON.stringify(body));
      },
      () => request.socket.destroy(),
    );
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  defer(t, () => {
    server.close();
    server.closeAllConnections();
  });
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

export const SILENCE = new Promise<never>(() => undefined);

export function problem(status: number, code: string, detail = code): Answer {
  return { status, body: { status, code, detail, kind: "unavailable", outcome: "not-applied" } };
}

/** Sets a field of the answer, if it has that field. */
export function rewrite(answer: Answer, field: string, value: unknown): Answer {
  if (typeof answer.body === "object" && field in answer.body) answer.body[field] = value;
  return answer;
}
