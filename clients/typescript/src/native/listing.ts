// Names the fields of the rows in which the addon lists locks.

import type { LockInfo } from "../lease.js";

type Maybe = number | null;
type ClaimRow = [string, string, string | null, number, Maybe, Maybe, Maybe, boolean, boolean];

export function lockInfos(rows: [string, number, ClaimRow[]][]): LockInfo[] {
  return rows.map(([name, capacity, claims]) => ({ name, capacity, claims: claims.map(claimOf) }));
}

function claimOf([id, owner, payload, weight, token, ageMs, ttlLeftMs, revoked, looksDead]: ClaimRow) {
  return { id, owner, payload, weight, token, ageMs, ttlLeftMs, revoked, looksDead };
}
