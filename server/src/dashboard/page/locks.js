// The table of locks and pools, and the details of one.

import { byId, printable, setLongText, setSentence, setText, syncList } from "./dom.js";
import { UNKNOWN, count, duration, number, until } from "./format.js";
import { showRows } from "./rows.js";
import { confirmUnlock } from "./unlock.js";

const RWLOCK_CAPACITY = 2 ** 31 - 1;
const MORE_WAITERS = "There may be more: other clients and replicas can keep waiters that the engine does not list.";

/** For each unusual state of a holder: its label, and what it means. */
const STATES = {
  reserved: ["reserved", "It needs no renewal, and does not expire while work runs under it."],
  "minimum-hold": ["minimum hold", "It is no longer renewed, and is only kept for its minimum hold."],
  ending: ["ending", "It can no longer be renewed, and the lock passes on when its lease ends."],
  standby: ["no leader", "This standby has been granted the lock, but has not begun to lead. If it is dead, the lock passes on when its lease ends."],
  "looks-dead": ["looks dead", "Its renewal is overdue. It excludes others until a caller has waited for its TTL."],
};

const ENDED = "This reservation has been ended, and keeps the lock until the work under it has stopped.";

/** For each state of a reservation: what it is doing, with its worker in place of `%`. */
const USES = { idle: "idle", "in-use": "in use by %", ending: "once % has stopped" };

/** For each element with a running time: a function from the time since the latest answer to its text. */
const timers = new WeakMap();

/** `direction` is 1 for a time that counts up, and -1 for one that counts down. `pattern` has the time in place of `%`. */
function setTimer(node, ms, direction, pattern = "%") {
  timers.set(node, (elapsed) => (ms == null ? "" : pattern.replace("%", duration(ms + direction * elapsed))));
}

/** Shows all running times as they are `elapsed` ms after the latest answer. */
export function showTimers(elapsed) {
  for (const node of document.querySelectorAll(".since, .held-for, .requested, .left")) {
    setText(node, timers.get(node)(elapsed));
  }
}

/** The mode of claims with this total weight, in the words of `leasehold ls`. */
function mode(lock, weight, claims = 1) {
  if (weight === lock.capacity && claims === 1) return "exclusive";
  if (lock.capacity === RWLOCK_CAPACITY) return "shared";
  return `${number(weight)} of ${number(lock.capacity)}`;
}

const fieldsOf = (node) => (name) => node.querySelector(`.${name}`);

function setState(field, { state, end, reservation } = {}) {
  setText(field("state"), (STATES[state]?.[0] ?? "") + (end ? ` until ${until(end)}` : "")).className = `state badge ${state ?? ""}`;
  const hasUse = reservation?.worker || state === "reserved";
  setSentence(field("use"), hasUse ? USES[reservation.state] : "", reservation?.worker).title = field("use").textContent;
}

/** Fills the fields that a table row and a pool's member share. */
function fillLock(field, lock) {
  const [holder] = lock.holders;
  field("name").dataset.lock = lock.name;
  setLongText(field("owner"), lock.is_pool ? `${count(lock.holder_count, "member")} in use` : (holder?.owner ?? UNKNOWN), 8);
  setState(field, holder);
  // An engine knows only when a claim was requested, which can be long before it was granted.
  if (holder?.held_ms == null) setTimer(field("since"), holder?.age_ms, 1, "requested % ago");
  else setTimer(field("since"), holder.held_ms, 1, "held for %");
}

function fillRow(row, lock) {
  const [field, [holder]] = [fieldsOf(row), lock.holders];
  fillLock(field, lock);
  setLongText(field("name"), lock.name, 12);
  setText(field("mode"), lock.is_pool ? "pool" : holder ? mode(lock, lock.weight_held, lock.holder_count) : UNKNOWN);
  setText(field("more"), holder && lock.holder_count > 1 ? `+${number(lock.holder_count - 1)}` : "");
  setLongText(field("reason"), (holder?.reservation && holder.payload) ?? "");
  setText(field("token"), holder?.token ?? "");
  setTimer(field("left"), holder?.ttl_left_ms, -1);
  const waiting = setText(field("waiting"), number(lock.waiter_count) + (lock.may_have_more_waiters ? "+" : ""));
  waiting.classList.toggle("badge", lock.waiter_count > 0);
  waiting.title = lock.may_have_more_waiters ? MORE_WAITERS : "";
}

export function showLocks(locks, isNewList) {
  // A pool and a lock can have the same name, but no name has a control character.
  showRows("locks", "lock-row", locks, (lock) => lock.name + (lock.is_pool ? "\t" : ""), fillRow, isNewList);
}

function fillClaim(item, lock, claim, mayUnlock) {
  const field = fieldsOf(item);
  setText(field("owner"), claim.owner);
  setState(field, claim);
  setText(field("meaning"), claim.reservation?.state === "ending" ? ENDED : (STATES[claim.state]?.[1] ?? ""));
  setText(field("mode"), lock.is_pool ? "" : mode(lock, claim.weight));
  setTimer(field("held-for"), claim.held_ms, 1);
  setTimer(field("requested"), claim.age_ms, 1, "% ago");
  setTimer(field("left"), claim.ttl_left_ms, -1);
  setText(field("token"), claim.token ?? "");
  setText(field("payload-title"), claim.reservation ? "Reason" : "Payload");
  setText(field("payload"), claim.payload ?? "");
  const button = field("unlock");
  button.hidden = !mayUnlock || claim.token === null;
  button.ariaLabel = `Unlock the hold of ${printable(claim.owner)}`;
  button.onclick = () => confirmUnlock(lock.name, claim);
}

/** Says below the list `id` why it has fewer items than there are. */
function showRest(id, listed, total, mayHaveMore) {
  const rest = total > listed ? `This page lists only the first ${number(listed)} of ${number(total)}.` : total === 0 ? "None." : "";
  setText(byId(`${id}-rest`), mayHaveMore ? `${rest} ${MORE_WAITERS}`.trim() : rest);
}

function showClaims(id, lock, kind, mayUnlock) {
  const claims = lock?.[`${kind}s`] ?? [];
  syncList(byId(id), "claim-item", claims, (claim) => claim.id, (item, claim) => fillClaim(item, lock, claim, mayUnlock));
  showRest(id, claims.length, lock?.[`${kind}_count`] ?? 0, kind === "waiter" && lock?.may_have_more_waiters);
}

/** Shows the lock and the pool that have the open name, either of which may be null. Returns their summary, if there is one. */
export function showLockDetails({ lock, pool, members, member_count, member_of }, mayUnlock) {
  byId("lock-claims").hidden = !lock;
  showClaims("holders", lock, "holder", mayUnlock);
  showClaims("waiters", lock, "waiter", false);
  byId("pool-members").hidden = !pool && !member_count;
  byId("pool-callers").hidden = !pool;
  setText(byId("members-title"), pool ? "Members in use" : "Locks under this name");
  syncList(byId("members"), "member-item", members, (member) => member.name, (item, member) => {
    fillLock(fieldsOf(item), member);
    setText(item.querySelector(".name"), member.name);
  });
  showRest("members", members.length, member_count);
  showClaims("callers", pool, "waiter", false);
  byId("details-pool").hidden = !member_of;
  setText(byId("details-pool").firstElementChild, member_of ?? "").dataset.lock = member_of ?? "";
  const summaries = [
    lock && `${count(lock.holder_count, "holder")}, ${count(lock.waiter_count, "waiter")}`,
    pool && `${count(pool.holder_count, "member")} in use, ${count(pool.waiter_count, "waiter")}`,
  ];
  return summaries.filter(Boolean).join("; as a pool, ");
}
