import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";

import { temporaryDirectory } from "../support/process.js";
import { CHECKOUT, Service } from "../support/service.js";

const TYPED = `import { Client } from "leasehold";
export async function main(): Promise<number> {
  await using lock = await new Client().acquire("job", { mode: "read" });
  return lock.token;
}`;
const REQUIRED = `new (require("leasehold").Client)({ renewInWorker: true }).acquire("job").then(() => console.log("held"))`;

test("the packed package works outside the checkout, from ESM, CommonJS and TypeScript", async (t) => {
  const service = await Service.start(t);
  const [source, cwd] = [join(CHECKOUT, "clients/typescript"), temporaryDirectory(t)];
  const env = { ...process.env, LEASEHOLD_URL: service.url };
  const run = (program: string, ...args: string[]) =>
    execFileSync(program, args, { cwd, env, encoding: "utf8" });
  writeFileSync(join(cwd, "package.json"), "{}");
  const archive = run("npm", "pack", "--silent", source).trim();
  run("npm", "install", "--offline", "--no-audit", "--no-fund", `./${archive}`);
  assert.deepEqual(readdirSync(join(cwd, "node_modules")), [".package-lock.json", "leasehold"]);

  assert.match(
    run("node", "node_modules/leasehold/examples/quickstart.mjs"),
    /^count 1,.*\ncount 2,.*\ncount 3,/,
  );
  assert.equal(run("node", "--eval", REQUIRED), "held\n");
  await service.assertFree("job");
  for (const file of ["typed.mts", "typed.cts"]) writeFileSync(join(cwd, file), TYPED);
  const options = "--strict --noEmit --module node16 --target es2022 typed.mts typed.cts";
  run(join(source, "node_modules/.bin/tsc"), ...options.split(" "));
});
