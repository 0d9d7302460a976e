import type { TestContext } from "node:test";

import { listen } from "./proxy.js";

/** A counter with a fence: it rejects a fencing token below the highest that it has seen. */
export async function startCounter(t: TestContext, admit?: (token: number) => Promise<unknown>) {
  const state = { count: 0, fence: 0, rejected: 0, writes: [] as number[] };
  const url = await listen(t, async ({ request, body }) => {
    const token = Number(request.headers["fencing-token"]);
    await admit?.(token);
    if (token < state.fence) {
      state.rejected += 1;
      return { status: 409, body: "stale fencing token" };
    }
    state.fence = token;
    if (request.method === "PUT") {
      state.count = Number(body.count);
      state.writes.push(token);
    }
    return { status: 200, body: String(state.count) };
  });
  return { url, state };
}
