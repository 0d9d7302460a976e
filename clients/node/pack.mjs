#!/usr/bin/env node
// Packs the npm package leasehold-native.

import { execFileSync, execSync } from "node:child_process";
import { cpSync, existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";

import thisPlatform from "./package/platform.cjs";

const USAGE = `usage: clients/node/pack.mjs [--unpacked] DIRECTORY [CARGO_OPTION... | [PLATFORM=]LIBRARY...]

Writes the archive into DIRECTORY, or with --unpacked the folder leasehold-native. Each LIBRARY is a build of the crate
leasehold-node; without one, Cargo builds it for this machine. PLATFORM is linux-{x64,arm64}-{gnu,musl}, darwin-{x64,arm64}
or win32-x64, and by default this machine's.`;
const here = import.meta.dirname;

function fail(message) {
  console.error(message);
  process.exit(2);
}

function build(options) {
  const command = "build --release --locked -p leasehold-node --message-format=json-render-diagnostics";
  const args = [...command.split(" "), ...options];
  // For musl, Rust links statically by default, which rules out a shared library.
  const env = {
    ...(thisPlatform.endsWith("musl") && { RUSTFLAGS: "-C target-feature=-crt-static" }),
    ...process.env,
  };
  const output = execFileSync("cargo", args, { cwd: here, env, stdio: [0, "pipe", 2], maxBuffer: Infinity });
  const messages = String(output)
    .trim()
    .split("\n")
    .map((line) => JSON.parse(line));
  return messages.findLast(({ target }) => target?.name === "leasehold_node").filenames[0];
}

function parseLibrary(argument) {
  const [, platform = thisPlatform, path] = /^(?:([\w-]+)=)?(.*)$/s.exec(argument);
  if (
    platform !== thisPlatform &&
    !/^(linux-(x64|arm64)-(gnu|musl)|darwin-(x64|arm64)|win32-x64)$/.test(platform)
  )
    fail(`unknown platform ${platform}\n${USAGE}`);
  if (!existsSync(path)) fail(`${path} does not exist; build the crate leasehold-node first`);
  return [platform, path];
}

function assemble(folder, libraries) {
  const client = JSON.parse(readFileSync(join(here, "../typescript/package.json")));
  const { version, license, engines, repository } = client;
  const description = "The addon with which the package leasehold locks on a database, without a service";
  const manifest = { name: "leasehold-native", version, description, license, engines, main: "index.cjs" };
  cpSync(join(here, "package"), folder, { recursive: true });
  for (const file of ["LICENSE-APACHE", "LICENSE-MIT"])
    cpSync(join(here, "../typescript", file), join(folder, file), { dereference: true });
  for (const [platform, path] of libraries)
    cpSync(path, join(folder, `${platform}.node`), { dereference: true });
  writeFileSync(
    join(folder, "package.json"),
    JSON.stringify({ ...manifest, repository, platforms: [...libraries.keys()] }, null, 2),
  );
}

const isUnpacked = process.argv[2] === "--unpacked";
const [directory, ...given] = process.argv.slice(isUnpacked ? 3 : 2);
if (!directory || directory.startsWith("-")) fail(USAGE);
const paths = given.length === 0 || given[0].startsWith("-") ? [build(given)] : given;
const libraries = new Map(paths.map(parseLibrary));
if (libraries.size < paths.length) fail("two libraries are for one platform; write each as PLATFORM=LIBRARY");
mkdirSync(directory, { recursive: true });
if (isUnpacked) {
  assemble(join(directory, "leasehold-native"), libraries);
} else {
  const cwd = mkdtempSync(join(tmpdir(), "leasehold-native-"));
  process.on("exit", () => rmSync(cwd, { recursive: true }));
  assemble(cwd, libraries);
  // On Windows, npm starts only through a shell. A variable needs no quoting for it.
  const env = { ...process.env, npm_config_pack_destination: resolve(directory) };
  execSync("npm pack --loglevel=error", { cwd, env, stdio: "inherit" });
}
