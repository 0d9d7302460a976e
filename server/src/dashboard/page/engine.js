// The engine's guarantees and warnings, from `v1/info`.

import { byId, element, setText } from "./dom.js";
import { limit } from "./format.js";

/** For each guarantee: its label, its key in the engine's description, and the meaning of each value. */
const GUARANTEES = [
  ["Suited for", "purpose", {
    correctness: "Correctness, with a fence",
    efficiency: "Efficiency only: a failure can admit two holders",
  }],
  ["Durability", "durability", {
    volatile: "Lost when the engine stops",
    "async-replicated": "A failover may lose locks",
    quorum: "A majority of independent nodes",
    "single-node": "One machine's disk",
    consensus: "A replicated log",
  }],
  ["Deadlines", "validity", {
    proven: "Proven, within the clock drift",
    estimated: "Estimated: a clock step or a stall can end a lease early",
  }],
  ["Tokens rise", "tokens_rise", {
    "with-data": "While the engine keeps its data",
    "clock-ahead": "After data loss too, unless the clock is behind",
    "minority-lost": "While a majority keeps its data",
    consensus: "While the replicated log survives",
  }],
  ["Waiters", "wakeups", { push: "Are notified", poll: "Poll" }],
  ["Claims", "portable_claims", { true: "Survive a restart of the service", false: "Are bound to one replica, and end with it" }],
];

function facts(engine, maxTtl, more = []) {
  const rows = [
    ...GUARANTEES.map(([label, key, meanings]) => [label, meanings[engine[key]] ?? engine[key]]),
    ["TTL", `${limit(engine.ttl_min_ms)} to ${limit(Math.min(engine.ttl_max_ms, maxTtl))}`],
    ...more,
  ];
  return element("dl", "facts", ...rows.flatMap(([label, text]) => [element("dt", "", label), element("dd", "", text)]));
}

function routeFacts(route, maxTtl) {
  const title = element("summary", "", "Route ", element("code", "text", route.pattern));
  const fencing = ["Fencing", route.fencing_required ? "Required" : "Optional"];
  if (!route.connected) return element("details", "", title, element("p", "", "The service has not reached its engine."));
  return element("details", "", title, facts(route.engine, Math.min(maxTtl, route.max_ttl_ms ?? maxTtl), [fencing]));
}

/** The description that the page shows now. */
let shown;

export function showEngine({ engine, routes, max_ttl_ms }) {
  const description = JSON.stringify([engine, routes, max_ttl_ms]);
  if (description === shown) return;
  shown = description;
  setText(byId("engine-name"), engine.engine);
  const sections = routes.length ? routes.map((route) => routeFacts(route, max_ttl_ms)) : [facts(engine, max_ttl_ms)];
  byId("guarantees").replaceChildren(...sections);
  const item = (warning) => element("li", "notice", element("b", "", "Engine warning: "), element("span", "text", warning));
  byId("warnings").replaceChildren(...engine.warnings.map(item));
}
