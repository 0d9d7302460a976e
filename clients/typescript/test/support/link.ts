import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import type { TestContext } from "node:test";

import { defer } from "./process.js";

/** A TCP relay that counts and limits its connections, and can delay requests or forget its connections as a firewall does. */
export async function startLink(t: TestContext, target: string, delayMs = 0, limit = Infinity) {
  const [open, forgotten] = [new Set<Socket>(), new WeakSet<Socket>()];
  const link = {
    url: "",
    mostOpen: 0,
    /** The fewest connections since the first refusal. */
    fewestOpen: Infinity,
    forget: () => open.forEach((socket) => forgotten.add(socket)),
  };
  const server = createServer({ noDelay: true }, (near) => {
    const far = connect({ host: "127.0.0.1", port: Number(new URL(target).port), noDelay: true });
    link.mostOpen = Math.max(link.mostOpen, open.add(near).size);
    const end = () => [open.delete(near), near.destroy(), far.destroy()];
    for (const socket of [near, far]) socket.on("error", end).on("end", end).on("close", end);
    near.on("close", () => {
      if (link.fewestOpen < Infinity) link.fewestOpen = Math.min(link.fewestOpen, open.size);
    });
    near.on("data", (data) => {
      if (forgotten.has(near)) return;
      if (delayMs > 0) setTimeout(() => far.write(data), delayMs);
      else far.write(data);
    });
    far.pipe(near);
  });
  server.on("drop", () => (link.fewestOpen = Math.min(link.fewestOpen, open.size))).maxConnections = limit;
  await once(server.listen(0, "127.0.0.1"), "listening");
  defer(t, () => {
    server.close();
    for (const socket of open) socket.destroy();
  });
  link.url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  return link;
}
