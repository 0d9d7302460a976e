// The page's state: signing in, polling, and what the controls do.

import { bearer, engineUrl, request } from "./api.js";
import { showChart } from "./chart.js";
import { byId, setText } from "./dom.js";
import { showEngine } from "./engine.js";
import { command, number, timeOfDay } from "./format.js";
import { showJobDetails, showJobs } from "./jobs.js";
import { showLockDetails, showLocks, showTimers } from "./locks.js";
import * as view from "./view.js";

const POLL_MS = 1000;
const TICK_MS = 250;
const TYPING_MS = 150;
/** How often rights and warnings are read again. */
const INFO_MS = 30_000;
/** The data is stale if it is older than this, or if the service has not answered for `SILENT_MS`. */
const STALE_MS = 10_000;
const SILENT_MS = 4000;

/** The latest answers, each with the `performance.now()` of its arrival. */
let info = null;
let overview = null;
/** Why the latest poll failed. */
let problem = null;
/** The number of the latest poll. The answers to earlier polls are dropped. */
let latest = 0;
let timer;

/** Polls after `delay`, instead of any poll that is planned or in flight. */
function schedule(delay) {
  const mine = ++latest;
  clearTimeout(timer);
  if (!document.hidden && byId("sign-in").hidden) timer = setTimeout(() => poll(mine), delay);
}

async function fetchAnswers(query) {
  const get = async (path) => ({ ...(await request(path)), received: performance.now(), time: Date.now() });
  const answer = await get(`dashboard/overview?${query}`);
  if (!info || problem || performance.now() - info.received > INFO_MS) info = await get("v1/info");
  return { ...answer, query };
}

/** The page of the table that is visible. */
const pageOf = (answer) => (view.tab() === "jobs" ? answer.jobs : answer).page;
/** For each table, the parameters that choose its rows. */
const LISTS = { locks: ["prefix", "contended", "sort", "skip"], jobs: ["search", "trouble", "skip"] };
/** Whether the visible table has other rows for `query` than those of the latest answer. */
const isOtherList = (query) => LISTS[view.tab()].some((key) => overview.query.get(key) !== query.get(key));

async function poll(mine) {
  const answer = await fetchAnswers(view.filters()).catch((error) => error);
  if (mine !== latest) return;
  problem = answer instanceof Error ? answer : null;
  if (problem?.status === 401 || (problem?.status === 403 && bearer.get())) return askForToken();
  if (!problem && answer.query.has("skip") && pageOf(answer).shown === 0) return change({ skip: pageOf(answer).previous });
  schedule(POLL_MS);
  if (!problem) {
    const isNewList = !overview || isOtherList(answer.query);
    overview = answer;
    showOverview(isNewList);
  }
  showStatus();
}

function showOverview(isNewList) {
  const { totals, locks, jobs, query } = overview;
  const scope = query.has("prefix") ? ` under “${query.get("prefix")}”` : "";
  byId("content").hidden = byId("tabs").hidden = false;
  byId("account").hidden = !bearer.get();
  setText(byId("principal"), `${info.principal} (${info.rights.join(", ")})`);
  setText(byId("version"), info.version);
  showEngine(info);
  for (const [name, value] of Object.entries(totals)) setText(byId(`total-${name}`), number(value));
  setText(byId("scope"), scope);
  showChart(overview);
  showLocks(locks, isNewList);
  showJobs(jobs, query, isNewList);
  showPage("", overview.page);
  showPage("job-", jobs.page);
  setText(byId("empty"), locks.length ? "" : whyEmpty(query, scope));
  byId("example").hidden = locks.length > 0 || query.has("prefix") || query.has("contended") || overview.truncated;
  setText(byId("example-command"), command("leasehold", "run", "--engine", engineUrl(), `${info.prefixes[0]}demo`, "--", "sleep", "60"));
  byId("by-name").ariaSort = query.has("sort") ? "ascending" : null;
  byId("by-waiters").ariaSort = query.has("sort") ? null : "descending";
  byId("truncated").hidden = !overview.truncated;
}

/** Fills the controls whose ids start with `table`. */
function showPage(table, { skipped, shown, total, previous, next }) {
  setText(byId(`${table}range`), shown ? `${number(skipped + 1)}–${number(skipped + shown)} of ${number(total)}` : "");
  // Unlike `disabled`, this keeps the focus on the button.
  byId(`${table}previous`).ariaDisabled = previous === null;
  byId(`${table}next`).ariaDisabled = next === null;
}

/** The text of an empty table. It makes no statement about the locks that the viewer may not see, or that were not scanned. */
function whyEmpty(query, scope) {
  const prefix = query.get("prefix") ?? "";
  const verb = query.has("contended") ? "has waiters" : "is held";
  const none = `No ${overview.truncated ? "scanned " : ""}lock${scope}`;
  if (info.prefixes.some((own) => prefix.startsWith(own))) return `${none} ${verb}.`;
  const limit = `Your bearer token covers only “${info.prefixes.join("”, “")}”.`;
  if (info.prefixes.some((own) => own.startsWith(prefix))) return `${none} that you may see ${verb}. ${limit}`;
  return `You may not see the locks${scope}. ${limit}`;
}

/** Why the details of this lock or job are not known; `null` if they are. Only live data shows that there is nothing to list. */
function whyUnknown(kind, name, state) {
  if (overview?.query.get(kind) === name) {
    const error = overview[`${kind}_error`];
    if (error) return `The state of this ${kind} is unknown: ${error}.`;
    if (overview[kind] || overview.pool || state === "live") return null;
  } else if (state !== "failed") {
    return "Loading…";
  }
  return `The state of this ${kind} is unknown, because the data is not current.`;
}

function showDetails(state) {
  const query = view.filters();
  const kind = ["lock", "job"].find((kind) => query.has(kind));
  if (!kind) return;
  const [name, unknown] = [query.get(kind), whyUnknown(kind, query.get(kind), state)];
  setText(byId("details-name"), name);
  // Routes and access rights may cover the locks under a name, but not that name.
  const hasData = !unknown || (overview?.query.get("lock") === name && overview.member_count > 0);
  byId("details-lock").hidden = kind !== "lock" || !hasData;
  byId("details-job").hidden = kind !== "job" || !hasData;
  const summary = hasData && (kind === "job" ? showJobDetails(overview.job) : showLockDetails(overview, info.rights.includes("admin")));
  setText(byId("details-summary"), unknown ?? (summary || "This lock is free."));
}

/** The page's state, its label, and the reason if the data is not live. */
function status() {
  if (!byId("sign-in").hidden) return ["signed-out", "Signed out"];
  if (document.hidden) return ["paused", "Paused"];
  if (problem) {
    const label = { 0: "Service unreachable", 503: problem.isOnlyListing ? "Listing failed" : "Engine unreachable" }[problem.status] ?? "Request failed";
    const kept = overview ? ` The data shown is from ${timeOfDay(overview.time - overview.age_ms)}.` : "";
    return ["failed", label, `${label}: ${problem.message}. Retrying.${kept}`];
  }
  if (!overview) return ["loading", "Connecting"];
  const silence = performance.now() - overview.received;
  if (silence <= SILENT_MS && silence + overview.age_ms <= STALE_MS) return ["live", "Live"];
  // The sentence has no running time, because a screen reader would announce each change.
  const why = silence > SILENT_MS ? "the service has not answered since" : "the engine takes long to list its locks";
  const notice = `This data is stale. It is from ${timeOfDay(overview.time - overview.age_ms)}, and ${why}.`;
  return ["stale", "Stale", notice];
}

function showStatus() {
  const [state, label, reason = ""] = status();
  document.body.dataset.state = state;
  setText(byId("status"), label);
  for (const notice of document.querySelectorAll(".problem")) setText(notice, reason);
  // The rows of an earlier filter stay only for the moment that a live service takes to answer.
  document.body.classList.toggle("other-rows", !!overview && state !== "live" && isOtherList(view.filters()));
  if (byId("details").open) showDetails(state);
  // Stale times stop updating, because the holders may have renewed.
  if (overview) showTimers(state === "live" ? performance.now() - overview.received : 0);
}

function askForToken() {
  setText(byId("sign-in-error"), bearer.get() ? `The bearer token was refused: ${problem.message}.` : "");
  bearer.clear();
  info = overview = problem = null;
  byId("content").hidden = byId("tabs").hidden = byId("account").hidden = true;
  byId("sign-in").hidden = false;
  showView();
  byId("bearer").focus();
}

/** Makes the controls and the dialogs match the URL, and polls for its data. */
function showView() {
  view.arrive();
  const query = view.filters();
  for (const tab of ["locks", "jobs"]) {
    byId(`view-${tab}`).hidden = view.tab() !== tab;
    byId(`tab-${tab}`).ariaCurrent = view.tab() === tab ? "page" : null;
  }
  for (const id of ["prefix", "search"]) byId(id).value = query.get(id) ?? "";
  for (const id of ["contended", "trouble"]) byId(id).checked = query.has(id);
  byId("unlock").close();
  // The previous answer may be about other details, or about these as they were some time ago.
  for (const kind of ["lock", "job"]) overview?.query.delete(kind);
  if (!hasDetails()) byId("details").close();
  // The button that has led from other details to these is about to be hidden.
  else if (byId("details").open) byId("details-close").focus();
  else byId("details").showModal();
  showStatus();
  schedule(0);
}

const hasDetails = () => byId("sign-in").hidden && ["lock", "job"].some((kind) => view.filters().has(kind));

/** Changes the filters. The table starts at its first page, unless `skip` is given. */
function change(filters, delay = 0) {
  view.change({ skip: 0, ...filters });
  schedule(delay);
}

byId("sign-in").onsubmit = (event) => {
  event.preventDefault();
  const token = byId("bearer").value.trim();
  if (!/^[!-~]+$/.test(token)) {
    setText(byId("sign-in-error"), "A bearer token has only ASCII characters and no spaces. Paste it again.");
    return;
  }
  bearer.set(token);
  byId("sign-in").reset();
  byId("sign-in").hidden = true;
  showView();
};
byId("sign-out").onclick = () => {
  bearer.clear();
  location.reload();
};
for (const id of ["prefix", "search"]) byId(id).oninput = () => change({ [id]: byId(id).value }, TYPING_MS);
for (const id of ["contended", "trouble"]) byId(id).onchange = () => change({ [id]: byId(id).checked });
for (const page of ["previous", "next"]) {
  byId(page).onclick = byId(`job-${page}`).onclick = () => {
    const skip = pageOf(overview)[page];
    if (skip !== null) change({ skip });
  };
}
byId("by-name").onclick = () => change({ sort: "name" });
byId("by-waiters").onclick = () => change({ sort: null });
document.onclick = ({ target }) => {
  const details = target.closest("[data-lock], [data-job]")?.dataset;
  if (!details) return;
  view.open(details);
  showView();
};
byId("details-close").onclick = () => byId("details").close();
byId("details").onclose = () => {
  // The event is late, so other details may be open by now.
  if (!byId("details").open && hasDetails()) view.close();
};
document.onkeydown = (event) => {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target.closest("input, dialog")) return;
  event.preventDefault();
  byId(view.tab() === "jobs" ? "search" : "prefix").focus();
};
document.onvisibilitychange = () => schedule(0);
window.onpopstate = showView;
window.onresize = () => overview && showChart(overview);

setInterval(showStatus, TICK_MS);
showView();
