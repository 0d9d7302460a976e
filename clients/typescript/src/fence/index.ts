export { sequencer } from "./holder.js";
export { type FencedRedis, ioredis } from "./ioredis.js";
export { pg, type PgOptions, pgSchema } from "./pg.js";
