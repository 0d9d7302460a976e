// Checks the arguments that name a reservation, and describes it for the addon.

import { checkName, checkOptions, checkToken, invalid, type ReservationOwner, RULES } from "./options.js";

/** It refuses `ownerId: undefined`, because an unset variable must not silently make or read another reservation. */
export function ownedBy(options: { ownerId?: unknown }): object | undefined {
  if (!("ownerId" in options)) return undefined;
  const { ownerId } = options;
  if (typeof ownerId !== "string")
    throw invalid("`ownerId` is undefined; check that the variable it comes from is set");
  if (/\p{Surrogate}/u.test(ownerId))
    throw invalid("`ownerId` has half of a surrogate pair; cut it between characters");
  return { ownerId };
}

export function describeLock(name: string, options: Partial<ReservationOwner>): object {
  checkName(name);
  checkOptions(options, RULES.owner);
  const { members } = options;
  return { kind: members ? "pool" : "mutex", names: [name], members, reservation: ownedBy(options) };
}

export function describeReservation(name: string, key: number | ReservationOwner): object {
  if ("ownerId" in Object(key)) return describeLock(name, key as ReservationOwner);
  if (typeof key !== "number")
    throw invalid("a reservation is named by its token or by `{ ownerId }`; pass one of them");
  checkToken(key);
  return { ...describeLock(name, {}), reservation: { token: key } };
}
