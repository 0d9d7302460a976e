// Generates src/schema.ts from the service's OpenAPI description. With --check, it fails if that file is stale.

import { readFileSync, writeFileSync } from "node:fs";
import { URL } from "node:url";

import generate, { astToString } from "openapi-typescript";
import { format } from "prettier";

const USED = ["Acquire", "Acquired", "Claim", "Code", "Lease", "Lock", "Mode", "Problem", "Release", "Renew"];
const target = new URL("../src/schema.ts", import.meta.url);

const api = JSON.parse(readFileSync(new URL("../../../server/openapi.json", import.meta.url), "utf8"));
const schemas = Object.fromEntries(USED.map((name) => [name, api.components.schemas[name]]));
const types = astToString(await generate({ openapi: api.openapi, info: api.info, components: { schemas } }));
const header = "// Generated from server/openapi.json by `npm run schema`. Do not edit.\n\n";
const text = await format(header + types, { parser: "typescript", printWidth: 110 });

if (!process.argv.includes("--check")) {
  writeFileSync(target, text);
} else if (readFileSync(target, "utf8") !== text) {
  console.error("src/schema.ts differs from server/openapi.json; run `npm run schema` in clients/typescript");
  process.exitCode = 1;
}
