// The packed archives in a project outside the checkout, under the tools of tools/package.json.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { once } from "node:events";
import { cpSync, mkdirSync, readdirSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { test } from "node:test";

import { LIBRARY, sqlite } from "../support/native.js";
import { freePort, Process, temporaryDirectory } from "../support/process.js";
import { CHECKOUT, Service } from "../support/service.js";

const FILES = {
  "import.test.js": `test("an unused client loads nothing", () => void new (require("leasehold").Client)({ url: "memory:" }));`,
  "timers.test.js": `const { setTimeout: sleep } = require("node:timers/promises");
    jest.useFakeTimers();
    const { Client, TestEngine } = require("leasehold");
    test.concurrent.each([process.env.SERVICE, new TestEngine().url])("fake timers change no lease on %s", async (url) => {
      const locks = new Client({ url, onWarning() {}, closeTimeoutMs: 0 });
      const [renewed, limited] = [await locks.acquire("a", { ttlMs: 3000 }), await locks.acquire("b", { atMostMs: 1000 })];
      jest.advanceTimersByTime(1e8);
      await sleep(3300);
      expect([renewed.signal.aborted, limited.signal.aborted]).toEqual([false, true]);
      await Promise.all([renewed.release(), locks.close()]);
    }, 60000);`,
  "freed.test.js": `const { Client, TestEngine } = require("leasehold");
    const kept = new Client({ url: process.env.ENGINE, onWarning() {} });
    test("a client stays open", () => kept.runOnce("jest", { key: "1" }, () => {}), 60000);
    test.each([process.env.SERVICE, new TestEngine().url])("a client of %s is closed", async (url) => {
      const locks = new Client({ url, onWarning() {} });
      await locks.withLock("a", ({ signal }) => signal.throwIfAborted());
      await locks.close();
    }, 60000);`,
  "in-bun.mjs": `import { Database } from "bun:sqlite";
    import { Client } from "leasehold";
    const own = new Database("own.db");
    // A worker's clock then starts later than a lease lasts.
    await Bun.sleep(3000);
    const clients = [process.env.SERVICE, process.env.ENGINE].map((url) => new Client({ url, renewInWorker: true }));
    await clients[0].withLock("bun", { ttlMs: 3000 }, () => clients[1].withLock("bun", { ttlMs: 3000 }, () => {
      own.run("CREATE TABLE t (a)");
      Bun.sleepSync(3300);
    }));
    await Promise.all(Array.from({ length: 100 }, (_, nth) => clients[0].withLock("n/" + (nth % 30), () => {})));
    console.log("kept");`,
  "compiled.mjs": `import { Client } from "leasehold";
    console.log(await new Client({ url: process.env.ENGINE }).withLock("compiled", () => "locked"));`,
  "apps/web/package.json": `{ "name": "web", "private": true }`,
  "apps/web/next.config.js": `module.exports = { output: "standalone" };`,
  // The route and the page each get a copy of the package. A fence examines its lease before its Redis client.
  "apps/web/use.js": `import { Client, fence, LeaseholdError } from "leasehold";
    export const use = async () => {
      const locks = (globalThis.locks ??= new Client({ url: process.env.ENGINE }));
      const fenced = await locks.withLock("next", (lease) => fence.ioredis(lease, null, "key")).catch((error) => error);
      const refusal = await locks.acquire("").catch((error) => error);
      return ["own", locks instanceof Client, "error", refusal instanceof LeaseholdError, fenced.message].join(" ");
    };`,
  "apps/web/app/order/route.js": `import { use } from "../../use";
    export const GET = async () => new Response(await use());`,
  "apps/web/app/page.js": `import { use } from "../use";
    export const dynamic = "force-dynamic";
    export default async function Page() { return <p>{await use()}</p>; }`,
  "apps/web/app/layout.js": `export default ({ children }) => <html><body>{children}</body></html>;`,
};

test("the packed archives", async (t) => {
  const [archives, cwd] = [temporaryDirectory(t), temporaryDirectory(t)];
  const env = {
    ...process.env,
    SERVICE: (await Service.start(t)).url,
    ENGINE: sqlite(t),
    NEXT_TELEMETRY_DISABLED: "1",
    DO_NOT_TRACK: "1",
  };
  const run = (program: string, ...args: string[]) => {
    const { status, stdout, stderr } = spawnSync(program, args, {
      cwd,
      env,
      encoding: "utf8",
      timeout: 600_000,
    });
    assert.equal(status, 0, stdout + stderr);
    return stdout + stderr;
  };
  const library = join(archives, "library.so");
  run("strip", "-o", library, LIBRARY);
  run(join(CHECKOUT, "clients/node/pack.mjs"), archives, library);
  run(
    "npm",
    "pack",
    "--ignore-scripts",
    "--pack-destination",
    archives,
    join(CHECKOUT, "clients/typescript"),
  );

  await t.test("run the README's example without a server", () => {
    assert.match(run(join(CHECKOUT, "clients/node/try"), archives), /^token \d+$/m);
  });

  cpSync(join(CHECKOUT, "clients/typescript/test/long/tools"), cwd, { recursive: true });
  const packed = readdirSync(archives).filter((file) => file.endsWith(".tgz"));
  run(
    "npm",
    "install",
    "--no-audit",
    "--no-fund",
    "--prefer-offline",
    ...packed.map((file) => join(archives, file)),
  );
  mkdirSync(join(cwd, "apps/web/app/order"), { recursive: true });
  run("npm", "pkg", "set", "workspaces[0]=apps/*");
  for (const [name, text] of Object.entries(FILES)) writeFileSync(join(cwd, name), text);

  await t.test("work in Jest, which finds no open handle after an import", () => {
    assert.doesNotMatch(run("node_modules/.bin/jest", "--detectOpenHandles", "import"), /open handle/);
    assert.match(run("node_modules/.bin/jest", "timers"), /2 passed/);
  });

  await t.test("let Jest free a test file", () => {
    assert.match(run("node_modules/.bin/jest", "--detectLeaks", "freed"), /3 passed/);
  });

  await t.test("work in Bun, beside its own SQLite", () => {
    assert.match(run("node_modules/.bin/bun", "in-bun.mjs"), /kept/);
  });

  await t.test("work beside an executable from Bun, which downloads no missing addon", async (t) => {
    const [source, deployed] = [temporaryDirectory(t), temporaryDirectory(t)];
    for (const part of ["compiled.mjs", "node_modules/leasehold"])
      cpSync(join(cwd, part), join(source, part), { recursive: true });
    const [bun, main] = [join(cwd, "node_modules/.bin/bun"), join(source, "compiled.mjs")];
    run(bun, "build", "--compile", main, "--outfile", join(deployed, "shop"));
    run(bun, "build", "--target=bun", main, "--outfile", join(deployed, "bundle.js"));
    rmSync(join(source, "node_modules"), { recursive: true });

    const requests: unknown[] = [];
    const registry = createServer(({ url }, response) => {
      requests.push(url);
      response.writeHead(404).end();
    });
    await once(registry.listen(0, "127.0.0.1"), "listening");
    t.after(() => registry.close());
    const BUN_CONFIG_REGISTRY = `http://127.0.0.1:${(registry.address() as AddressInfo).port}`;
    const start = (...command: string[]) =>
      new Process(t, "env", ["-C", source, ...command], { ...env, BUN_CONFIG_REGISTRY });
    // A copy outside of the project has no node_modules above it.
    cpSync(bun, join(source, "bun"), { dereference: true });
    await start(join(source, "bun"), join(deployed, "bundle.js")).says(/which is not in a node_modules in/);
    assert.deepEqual(requests, []);

    const addon = "node_modules/leasehold-native";
    cpSync(join(cwd, addon), join(deployed, addon), { recursive: true });
    await start(join(deployed, "shop")).says(/^locked$/m);
  });

  await t.test("work in a standalone build of a Next.js workspace, without configuration", async (t) => {
    assert.doesNotMatch(run("node_modules/.bin/next", "build", "apps/web"), /leasehold\/dist/);
    const [deployed, port] = [join(temporaryDirectory(t), "app"), await freePort()];
    renameSync(join(cwd, "apps/web/.next/standalone"), deployed);
    const server = new Process(t, process.execPath, [join(deployed, "apps/web/server.js")], {
      ...env,
      PORT: `${port}`,
      HOSTNAME: "127.0.0.1",
    });
    await server.says(/Ready/);
    const get = async (path: string) => (await fetch(`http://127.0.0.1:${port}${path}`)).text();
    assert.match(await get("/order"), /^own true error true `fence.ioredis` takes a Redis/, server.output);
    assert.match(await get("/"), /own false error true `fence.ioredis` takes a Redis/, server.output);
  });
});
