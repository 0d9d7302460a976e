export { Client } from "./client.js";
export { type ErrorCode, LeaseholdError } from "./errors.js";
export type { Leader, Lease, Lock } from "./lease.js";
export type { CampaignOptions, ClientOptions, FollowOptions, LockOptions, TryOptions } from "./options.js";
