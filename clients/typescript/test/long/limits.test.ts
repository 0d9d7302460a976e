import assert from "node:assert/strict";
import { test } from "node:test";

import { extendAndHang } from "../support/limits.js";
import { evaluate, startServer } from "../support/native.js";
import { defer } from "../support/process.js";
import { client } from "../support/service.js";

for (const kind of ["postgres", "redis", "etcd"]) {
  test(`extended holds and terms end when their work hangs on ${kind}`, async (t) => {
    const { url, stop } = await startServer(kind);
    defer(t, stop);
    await extendAndHang(t, { url });
  });
}

const PORTS = {
  redlock: `import Redlock from "redlock"; import { Redis } from "ioredis";
    let lock = await new Redlock([new Redis(process.env.URL)]).acquire(["a", "b"], 2000);
    const extend = async () => (lock = await lock.extend(2000));`,
  leasehold: `import { Client } from "leasehold";
    const lock = await new Client({ url: process.env.URL + "?prefix=" }).acquire(["a", "b"], { ttlMs: 2000, atMostMs: 2000 });
    const extend = async () => lock.extend(2000);`,
};

for (const [library, start] of Object.entries(PORTS)) {
  test(`with ${library}, extended locks expire after a pause or a crash`, async (t) => {
    const { url, stop } = await startServer("redis");
    defer(t, stop);
    const other = client(t, { url: `${url}?prefix=` });
    for (const signal of ["SIGSTOP", "SIGKILL"] as const) {
      const loop = `for (let round = 0; ; console.log("round", round++)) {
        await new Promise((resolve) => setTimeout(resolve, 500));
        await extend().catch(() => process.exit(7));
      }`;
      const holder = evaluate(t, start + loop, { URL: url });
      await holder.says(/round 4/);
      assert.equal(await other.tryAcquire("b"), null);
      void holder.kill(signal);
      assert.equal(
        await other.withLock(["a", "b"], () => holder.kill("SIGCONT")),
        signal === "SIGSTOP" ? 7 : signal,
      );
    }
  });
}
