import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, createServer, type Socket } from "node:net";
import { describe, test, type TestContext } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";

import { defer } from "./support/process.js";
import { client } from "./support/service.js";

const BODY = JSON.stringify({ name: "a", holders: [{ token: 7, owner: "ü" }] });
const LENGTH = Buffer.byteLength(BODY);
const SIZED = `HTTP/1.1 200 OK\r\nCONTENT-LENGTH:${LENGTH} \r\n\r\n${BODY}`;
const CHUNKED = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";

/** Answers each request with these bytes: at once, one by one, or followed by the end of the connection. */
async function serve(t: TestContext, response: string, how: "whole" | "split" | "end") {
  const sockets: Socket[] = [];
  const answer = async (socket: Socket) => {
    if (how !== "split") socket[how === "end" ? "end" : "write"](response);
    else for (const byte of Buffer.from(response)) await nextTurn(socket.write(Buffer.of(byte)));
  };
  const server = createServer({ noDelay: true }, (socket) => {
    sockets.push(socket.on("error", () => undefined).on("data", () => void answer(socket)));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  defer(t, () => [server.close(), sockets.map((socket) => socket.destroy())]);
  return { sockets, locks: client(t, { url: `http://127.0.0.1:${(server.address() as AddressInfo).port}` }) };
}

describe("the framing of responses", () => {
  const valid = [
    ["a length", SIZED, "whole", 1],
    ["an informational head", `HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\n${SIZED}`, "split"],
    [
      "chunks and a trailer",
      `${CHUNKED}1;x=y\r\n{\r\n${(LENGTH - 1).toString(16)}\r\n${BODY.slice(1)}\r\n0\r\nA: b\r\n\r\n`,
      "split",
    ],
    ["no length", `HTTP/1.0 200 OK\r\n\r\n${BODY}`, "end", 2],
    ["an announced close", SIZED.replace("OK", "OK\r\nConnection: Close"), "whole", 2],
    ["an unannounced close", SIZED, "end", 2],
    ["a surplus response", SIZED + SIZED.replace(":7", ":8"), "whole", 2],
  ] as const;
  for (const [name, response, how, connections] of valid) {
    test(`a response with ${name} is read`, async (t) => {
      const { sockets, locks } = await serve(t, response, how);
      for (const _ of [1, 2])
        assert.deepEqual(await locks.leader("a"), { token: 7, owner: "ü", address: "" });
      if (connections) assert.equal(sockets.length, connections);
    });
  }

  const broken = [
    ["another protocol", "-ERR unknown command\r\n", "whole", /does not speak HTTP/],
    ["a bad length", SIZED.replace("LENGTH:", "LENGTH:-"), "whole", /does not speak HTTP/],
    ["a chunk beyond its size", `${CHUNKED}1\r\n${BODY}\r\n`, "whole", /does not speak HTTP/],
    ["an endless head", `HTTP/1.1 200 ${"x".repeat(70_000)}`, "whole", /does not speak HTTP/],
    ["a truncated body", SIZED.slice(0, -1), "end", /socket hang up/],
  ] as const;
  for (const [name, response, how, message] of broken) {
    test(`${name} is an error`, async (t) => {
      await assert.rejects((await serve(t, response, how)).locks.leader("a"), message);
    });
  }
});
