// What the user asks for. It is kept in the URL's fragment, so that a link restores it and Back returns to it.

/** The parameters of the overview. `lock` and `job` open the details. */
const FILTERS = ["prefix", "contended", "sort", "search", "trouble", "skip", "lock", "job"];

const fragment = () => new URLSearchParams(location.hash.slice(1));
const urlOf = (query) => location.pathname + location.search + (String(query) && `#${query}`);

/** The current view: "locks" or "jobs". */
export const tab = () => (fragment().get("view") === "jobs" ? "jobs" : "locks");

/** The query for the overview. A value that the service would refuse is left out, because links are edited by hand. */
export function filters() {
  const valid = { contended: /^true$/, trouble: /^true$/, sort: /^name$/, skip: /^\d{1,9}$/ };
  const all = fragment();
  const pairs = FILTERS.map((key) => [key, all.get(key) ?? ""]);
  return new URLSearchParams(pairs.filter(([key, value]) => (valid[key] ?? /./s).test(value)));
}

function changed(changes) {
  const query = fragment();
  for (const [key, value] of Object.entries(changes)) value ? query.set(key, value) : query.delete(key);
  return urlOf(query);
}

/** How many of the latest history entries have open details. */
const depth = () => history.state?.depth ?? 0;

/** Changes parameters of the current history entry. An empty value removes its parameter. */
export const change = (changes) => history.replaceState(history.state, "", changed(changes));

/** Adds a history entry with the details of `{ lock }` or `{ job }`. */
export function open({ lock, job }) {
  history.pushState({ depth: depth() + 1 }, "", changed({ lock, job }));
}

/** Goes back to the entry from which the details were opened. */
export function close() {
  if (depth()) history.go(-depth());
}

/** If a link has led straight to some details, puts their list before them in the history. */
export function arrive() {
  const { lock, job } = Object.fromEntries(filters());
  if (depth() || !(lock || job)) return;
  change({ lock: null, job: null });
  open(lock ? { lock } : { job });
}
