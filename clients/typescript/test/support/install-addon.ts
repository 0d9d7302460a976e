// Puts the debug build of the addon where the compiled tests find it.

import { execFileSync } from "node:child_process";
import { dirname, join } from "node:path";

import { ADDON, LIBRARY } from "./native.js";
import { CHECKOUT } from "./service.js";

execFileSync(join(CHECKOUT, "clients/node/pack.mjs"), ["--unpacked", dirname(ADDON), LIBRARY], {
  stdio: "inherit",
});
