// The shared scenarios that need no database. kept.test.ts runs the others.

import { describe, test } from "node:test";

import { runScenario, scenarios } from "./support/scenarios.js";

for (const path of ["addon", "http"] as const) {
  describe(`the shared scenarios: ${path}`, { concurrency: 3 }, () => {
    for (const row of scenarios(path))
      if (!row.needs.includes("transaction")) test(row.name, (t) => runScenario(t, path, row));
  });
}
