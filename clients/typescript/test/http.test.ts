import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, createServer, type Socket } from "node:net";
import { test, type TestContext } from "node:test";

import { Connections } from "../dist/http.js";
import { evaluate } from "./support/native.js";
import { defer, eventually, freePort } from "./support/process.js";
import { client } from "./support/service.js";

const response = (body: string) => `HTTP/1.1 200 OK\r\nContent-Length: ${body.length}\r\n\r\n${body}`;
const LOCK = JSON.stringify({ name: "a", holders: [] });

/** Calls `answer` for each request, with the number of earlier requests on its connection. */
async function serve(t: TestContext, answer: (socket: Socket, earlier: number) => unknown) {
  const sockets: Socket[] = [];
  const server = createServer((socket) => {
    let requests = 0;
    sockets.push(socket.on("error", () => undefined).on("data", () => answer(socket, requests++)));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  defer(t, () => [server.close(), sockets.map((socket) => socket.destroy())]);
  return { sockets, url: `http://127.0.0.1:${(server.address() as AddressInfo).port}` };
}

/** Sends a request without the retries of a client. */
function send(connections: Connections, onSent: () => void = () => undefined) {
  const { signal } = new AbortController();
  return connections.send({ path: "/", body: undefined, bearerToken: undefined, signal, onSent });
}

test("a connection is reused, and a request is repeated if the peer has closed it", async (t) => {
  const { url, sockets } = await serve(t, (socket, earlier) =>
    earlier < 2 ? socket.write(response("7")) : socket.end(),
  );
  const connections = new Connections(url, {});
  let sends = 0;
  for (const _ of [1, 2, 3]) assert.equal((await send(connections, () => (sends += 1))).body, 7);
  assert.deepEqual([sockets.length, sends], [2, 4]);
});

test("closing spare connections leaves the others usable", async (t) => {
  const { url, sockets } = await serve(t, (socket) => socket.write(response("7")));
  const connections = new Connections(url, {});
  await Promise.all([1, 2, 3].map(() => send(connections)));
  connections.closeIdle(1);
  let sends = 0;
  await Promise.all([1, 2].map(() => send(connections, () => (sends += 1))));
  assert.deepEqual([sockets.length, sends], [4, 2]);
});

test("a request is not sent if its connection or its TLS handshake fails", async (t) => {
  const { url } = await serve(t, (socket) => socket.end(response("7")));
  let sends = 0;
  for (const wrong of [`http://127.0.0.1:${await freePort()}`, url.replace("http", "https")])
    await assert.rejects(send(new Connections(wrong, {}), () => (sends += 1)));
  assert.equal(sends, 0);
});

test("no unanswered request keeps the process alive: on a new or reused connection, or in a TLS handshake", async (t) => {
  let requests = 0;
  const { url } = await serve(t, (socket) => ++requests === 1 && socket.write(response("7")));
  const code = `import { Connections } from ${JSON.stringify(require.resolve("../dist/http.js"))};
    process.stdin.resume();
    const request = { path: "/", body: {}, signal: new AbortController().signal, onSent() {} };
    const [plain, secure] = ["${url}", "${url.replace("http", "https")}"].map((url) => new Connections(url, {}));
    await plain.send(request);
    for (const connections of [plain, plain, secure]) connections.send(request);`;
  const { child, ended } = evaluate(t, code);
  await eventually(() => requests === 4);
  child.stdin.end();
  await eventually(() => child.exitCode !== null);
  assert.equal(await ended, 0);
});

test("a response may have 32 MiB, and no more", async (t) => {
  const { url } = await serve(t, (socket, earlier) =>
    socket.write(response("7".padEnd((32 << 20) + earlier))),
  );
  const connections = new Connections(url, {});
  assert.equal((await send(connections)).body, 7);
  await assert.rejects(send(connections), /larger than 32 MiB/);
});

for (const [name, text, code, message] of [
  ["another protocol", "-ERR unknown command\r\n", "not-leasehold", /does not speak HTTP/],
  ["a truncated body", response(LOCK).slice(0, -1), "unreachable", /cannot reach/],
] as const) {
  test(`${name} is an error`, async (t) => {
    const { url } = await serve(t, (socket) => socket.end(text));
    await assert.rejects(client(t, { url }).leader("a"), { code, message });
  });
}
