// Generates src/schema.ts from the service's OpenAPI description, src/fence/sources.ts from the scripts of the Rust fence, and
// src/fence/postgres.ts from the binding's scanner. With --check, it fails if one of those files is stale.

import { readFileSync, writeFileSync } from "node:fs";
import { URL } from "node:url";

import generate, { astToString } from "openapi-typescript";
import { format } from "prettier";

const USED = "Acquire Acquired Claim Code Lease Lock Mode Problem Release Renew State".split(" ");
const SOURCES = {
  CHECK: "redis/check.lua",
  ENTER: "redis/enter.lua",
  RAISE: "sql/postgres/raise.sql",
  RESTORE: "sql/postgres/restore.sql",
  REVOKE: "sql/revoke_web_roles.sql",
};
const SCANNER = "clients/binding/src/statements";
/** For each constant, the file of the scanner and the text before its string. */
const STRINGS = {
  RESERVED: ["calls.rs", "const RESERVED:"],
  INFIX: ["calls.rs", "const INFIX:"],
  FUNCTIONS: ["calls.rs", "const FUNCTIONS:"],
  OF_POSTGRES: ["calls.rs", "const OF_POSTGRES:"],
  CAN_TELL: ["server.rs", "const POSTGRES:.*?can_tell:"],
  COUNT: ["server.rs", "const POSTGRES:.*?count:"],
};

const read = (path) => readFileSync(new URL(`../../../${path}`, import.meta.url), "utf8");

async function write(file, origin, code) {
  const target = new URL(`../${file}`, import.meta.url);
  const header = `// Generated from ${origin} by \`npm run schema\`. Do not edit.\n\n`;
  const text = await format(header + code, { parser: "typescript", printWidth: 110 });
  if (!process.argv.includes("--check")) {
    writeFileSync(target, text);
  } else if (readFileSync(target, "utf8") !== text) {
    console.error(`${file} differs from ${origin}; run \`npm run schema\` in clients/typescript`);
    process.exitCode = 1;
  }
}

const api = JSON.parse(read("server/openapi.json"));
const variants = (name) => Object.values(api.components.schemas[name].discriminator?.mapping ?? {});
const names = USED.flatMap((name) => [name, ...variants(name).map((path) => path.split("/").at(-1))]);
const schemas = Object.fromEntries(names.map((name) => [name, api.components.schemas[name]]));
const types = astToString(await generate({ openapi: api.openapi, info: api.info, components: { schemas } }));
await write("src/schema.ts", "server/openapi.json", types);

const constant = ([name, path]) => `export const ${name} = ${JSON.stringify(read(`fence/src/${path}`))};`;
await write("src/fence/sources.ts", "fence/src", Object.entries(SOURCES).map(constant).join("\n"));

function string([name, [file, before]]) {
  const [, text] = new RegExp(`${before}[^"]*"([^"]*)"`, "s").exec(read(`${SCANNER}/${file}`));
  return `export const ${name} = ${JSON.stringify(text.replace(/\\\n\s*/g, ""))};`;
}
await write("src/fence/postgres.ts", SCANNER, Object.entries(STRINGS).map(string).join("\n"));
