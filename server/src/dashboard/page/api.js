// Requests to the service. Paths are relative, so that the page works under a proxy's path prefix.

const TIMEOUT_MS = 60_000;
// Two services can share one origin under different paths.
const STORAGE_KEY = `leasehold bearer ${location.pathname}`;

/** The bearer token of this tab. */
export const bearer = {
  get: () => sessionStorage.getItem(STORAGE_KEY),
  set: (token) => sessionStorage.setItem(STORAGE_KEY, token),
  clear: () => sessionStorage.removeItem(STORAGE_KEY),
};

/** The URL with which the command and the libraries reach this service. */
export function engineUrl() {
  const { protocol, hostname, port, pathname } = new URL(".", location);
  const [scheme, usualPort] = protocol === "https:" ? ["leaseholds", 443] : ["leasehold", 80];
  return `${scheme}://${hostname}:${port || usualPort}${pathname.slice(0, -1)}${bearer.get() ? "?token_file=FILE" : ""}`;
}

/** A failed request. `status` is 0 unless the service itself has answered. */
export class Problem extends Error {
  constructor({ detail, code, status = 0, outcome = "unknown" }, isOnlyListing = false) {
    super(detail);
    Object.assign(this, { code, status, outcome, isOnlyListing });
  }
}

/** Sends a GET, or a POST if there is a body. Returns the JSON answer, or throws a `Problem`. */
export async function request(path, body) {
  const options = { headers: {}, cache: "no-store", signal: AbortSignal.timeout(TIMEOUT_MS) };
  if (bearer.get()) options.headers.Authorization = `Bearer ${bearer.get()}`;
  if (body) {
    options.headers["Content-Type"] = "application/json";
    Object.assign(options, { method: "POST", body: JSON.stringify(body) });
  }
  const response = await fetch(path, options).catch(() => {
    throw new Problem({ detail: "the service did not answer" });
  });
  const answer = await response.json().catch(() => null);
  if (response.ok && answer) return answer;
  if (answer?.code && answer.detail) throw new Problem(answer, response.headers.get("Leasehold-Failed") === "listing");
  throw new Problem({ detail: `the answer (HTTP ${response.status}) is incomplete or came from a proxy` });
}
