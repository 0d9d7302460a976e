// A shop that never sells more than it has, even if its instances crash or stall.

import { createServer, type IncomingMessage } from "node:http";
import type { AddressInfo } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";

import { Client, fence, LeaseholdError } from "leasehold";
import { Pool } from "pg";

type Answer = [status: number, body: object];

const { DATABASE_URL, LEASEHOLD_ENGINE, PORT = "8000", SHOP_WITHOUT_LOCK } = process.env;
if (!DATABASE_URL || !LEASEHOLD_ENGINE)
  throw new Error("set DATABASE_URL and LEASEHOLD_ENGINE; see README.md");

const locks = new Client({ url: LEASEHOLD_ENGINE });
// The next holder waits at the fence for a stalled instance's transaction, until the server ends it.
const pool = new Pool({ connectionString: DATABASE_URL, idle_in_transaction_session_timeout: 10_000 });
pool.on("error", console.error);

// The instances start together, and PostgreSQL fails if two create the same table.
await locks.withLock("migrate", () =>
  pool.query(`${fence.pgSchema()}
    CREATE TABLE IF NOT EXISTS items (name text PRIMARY KEY, stock int NOT NULL);
    CREATE TABLE IF NOT EXISTS orders (id serial PRIMARY KEY, item text NOT NULL);
    INSERT INTO items VALUES ('kettle', 100) ON CONFLICT DO NOTHING`),
);

async function sell(db: Pick<Pool, "query">, name: string): Promise<Answer> {
  const items = await db.query<{ stock: number }>("SELECT stock FROM items WHERE name = $1", [name]);
  if (items.rows.length === 0) return [404, { detail: "no such item" }];
  const left = items.rows[0].stock - 1;
  if (left < 0) return [409, { detail: "sold out" }];
  await sleep(20); // Stands for a call to another service.
  await db.query("UPDATE items SET stock = $2 WHERE name = $1", [name, left]);
  const order = await db.query<{ id: number }>("INSERT INTO orders (item) VALUES ($1) RETURNING id", [name]);
  return [201, { order: order.rows[0].id, left }];
}

async function placeOrder({ method, url = "" }: IncomingMessage): Promise<Answer> {
  const name = /^\/items\/([\w-]{1,64})\/orders$/.exec(url)?.[1];
  if (method !== "POST" || !name) return [404, { detail: "use POST /items/NAME/orders" }];
  let committed: Answer | undefined;
  try {
    if (SHOP_WITHOUT_LOCK === "1") return await sell(pool, name);
    return await locks.withLock(`stock/${name}`, { ttlMs: 3000, timeoutMs: 15_000 }, async (lease) => {
      committed = await fence.pg(lease, pool, (tx) => sell(tx, name));
      return committed;
    });
  } catch (error) {
    // The fence has kept a committed order correct, so the customer must not repeat it.
    if (committed) return committed;
    console.error(error);
    // The order is one fenced transaction, so only `partial` and the driver's own errors leave a doubt.
    if (error instanceof LeaseholdError && error.progress !== "partial")
      return [503, { detail: "nothing was ordered; try again" }];
    return [500, { detail: "the order may or may not be stored" }];
  }
}

const server = createServer((request, response) => {
  void placeOrder(request).then(([status, body]) => {
    response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify(body));
  });
});
server.listen(Number(PORT), "127.0.0.1", () => {
  console.log(`listening on http://127.0.0.1:${(server.address() as AddressInfo).port}`);
});

// The requests end first, then the locks, and then the pool that their work uses.
process.once("SIGTERM", () => server.close(() => void locks.close().then(() => pool.end())));
