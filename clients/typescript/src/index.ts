export { Client } from "./client.js";
export { type ErrorCode, LeaseholdError } from "./errors.js";
export * as fence from "./fence/index.js";
export type {
  JobLease,
  JobResult,
  Leader,
  Lease,
  Leases,
  Lock,
  LockInfo,
  Locks,
  PoolLease,
  ReservationInfo,
  Run,
} from "./lease.js";
export { TestEngine } from "./native/testing.js";
export type { CampaignOptions, ClientOptions, FollowOptions, LockOptions, TryOptions } from "./options.js";
export type {
  JobOptions,
  Login,
  MutexOptions,
  PoolOptions,
  PoolReserveOptions,
  ReservationOwner,
  ReserveOptions,
  WorkUnderOptions,
} from "./options.js";
