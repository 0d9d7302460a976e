// A holder renews as soon as the service is back, although its next renewal is far away.

import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, connect, createServer } from "node:net";
import { test, type TestContext } from "node:test";

import { defer, eventually } from "./support/process.js";
import { aborted, client, LONG, Service } from "./support/service.js";

/** Forwards each TCP connection to the current service, and counts the open ones that have sent nothing. */
async function balancer(t: TestContext, service: Service) {
  const state = { service, silent: 0, url: "" };
  const server = createServer((near) => {
    const far = connect(Number(new URL(state.service.url).port), "127.0.0.1");
    for (const socket of [near, far])
      socket.on("error", () => undefined).on("close", () => [near.destroy(), far.destroy()]);
    near.pipe(far).pipe(near);
    state.silent += 1;
    void Promise.race([once(near, "data"), once(near, "close")])
      .catch(() => undefined)
      .then(() => (state.silent -= 1));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  defer(t, () => void server.close());
  return Object.assign(state, { url: `http://127.0.0.1:${(server.address() as AddressInfo).port}` });
}

for (const renewInWorker of [false, true]) {
  test(`a holder notices a new file, and the service pauses (renewInWorker: ${renewInWorker})`, async (t) => {
    const old = await Service.start(t);
    const front = await balancer(t, old);
    const { signal } = await client(t, { url: front.url, renewInWorker }).acquire("a", LONG);
    await eventually(() => front.silent > 0);
    // Only a token that is older than the new file shows the loss.
    const replacement = await Service.start(t);
    front.service = replacement;
    await old.process.kill("SIGKILL");
    await eventually(() => signal.aborted);
    assert.equal((await aborted(signal)).code, "lost");
    assert.match((await replacement.lock("a")).holders[0]?.owner ?? "", /^leasehold pause/);
  });
}

test("a restart on the same file keeps a hold, and an eviction starts no pause", async (t) => {
  const service = await Service.start(t);
  const front = await balancer(t, service);
  const holder = client(t, { url: front.url });
  const [kept, evicted] = [await holder.acquire("kept", LONG), await holder.acquire("evicted", LONG)];
  await eventually(() => front.silent > 0);
  await service.post("unlock", { name: "evicted", token: evicted.token, force: true });
  await service.process.kill("SIGKILL");
  await service.restart();
  await eventually(() => evicted.signal.aborted);
  assert.equal(kept.signal.aborted, false);
  await service.assertFree("evicted");
  await Promise.all([kept.release(), evicted.release(), holder.close()]);
  await eventually(() => front.silent === 0);
});
