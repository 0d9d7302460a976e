// Increments the counter at COUNTER_URL under a lock. The arguments are the TTL, and `once` or `until-stdin-ends`.

import { Client, LeaseholdError, type Lease } from "leasehold";

async function increment({ token, signal }: Lease) {
  const send = async (method: string, body?: string) => {
    const headers = { "Fencing-Token": String(token) };
    const response = await fetch(String(process.env.COUNTER_URL), { method, body, headers, signal });
    if (!response.ok) throw new Error(`the counter answered ${response.status}`);
    return Number(await response.text());
  };
  await send("PUT", JSON.stringify({ count: (await send("GET")) + 1 }));
}

async function main([ttl, mode]: string[]) {
  const locks = new Client({ renewInWorker: process.env.WORKER === "1" });
  if (mode !== "once") process.stdin.resume();
  do {
    await locks.withLock("counter", { fenced: true, ttlMs: Number(ttl) }, increment).then(
      () => console.log("counted"),
      (error: unknown) => {
        if (mode === "once" || !(error instanceof LeaseholdError) || error.code !== "lost") throw error;
        console.log("lost");
      },
    );
  } while (mode !== "once" && !process.stdin.readableEnded);
}

void main(process.argv.slice(2));
