// The confirmation before an unlock, and its result.

import { request } from "./api.js";
import { byId, setSentence, setText } from "./dom.js";
import { count, duration, until } from "./format.js";

const [dialog, form, confirm, cancel] = ["", "-form", "-confirm", "-cancel"].map((id) => byId(`unlock${id}`));

/** The hold that the dialog names. Polls do not change it, so a later holder is never unlocked. */
let target = null;

/** If there is only one way to end this claim: the title, the button, whether it forces, and the reason, with `%` for the worker. */
function onlyWay({ state, end, reservation }) {
  const time = end ? ` until ${until(end)}` : "";
  if (reservation?.worker && state === "ending") {
    return ["End this reservation now?", "Force unlock", true, "This reservation has been ended, and keeps the lock until % has stopped."];
  }
  if (reservation) {
    const effect = reservation.worker ? "Ending it stops the command of %, and then frees the lock." : "No work runs under it.";
    return ["End this reservation?", "End reservation", false, `This lock is reserved${time}. ${effect}`];
  }
  if (state === "minimum-hold") return ["End this minimum hold?", "End minimum hold", true, `This lock is kept${time} for its minimum hold.`];
  if (state === "ending") return ["End this hold now?", "Force unlock", true, "This hold can no longer be renewed, and ends with its lease."];
}

const isForced = () => form.elements.manner.value === "force";
const atMost = (ms) => `at most ${duration(Math.ceil(ms / 1000) * 1000)}`;

function showResult(kind, pattern, owner) {
  setSentence(byId("unlock-result"), pattern, owner).className = `notice ${kind}`;
}

/** Once the request is sent, the dialog can only be closed. */
function setSent(sent) {
  confirm.hidden = byId("unlock-manner").disabled = sent;
  setText(cancel, sent ? "Close" : "Cancel");
}

export function confirmUnlock(name, claim) {
  const { owner, token, reservation } = claim;
  target = { name, token };
  const [title, action, mustForce, reason] = onlyWay(claim) ?? ["End this hold?", "Revoke", false, ""];
  setText(byId("unlock-title"), title);
  setText(byId("unlock-name"), name);
  setText(byId("unlock-owner"), owner);
  setText(byId("unlock-token"), token);
  setSentence(byId("unlock-reason"), reason, reservation?.worker);
  byId("unlock-reason").hidden = !reason;
  byId("unlock-unrenewed").hidden = !mustForce;
  byId("unlock-manner").hidden = !!reason;
  form.elements.manner.value = mustForce ? "force" : "revoke";
  setText(confirm, action);
  setSent(false);
  showResult("", "");
  dialog.showModal();
}

/** Says who has the lock after a reservation has left it. */
function successor({ holders, waiters }) {
  if (!holders.length) return [waiters.length ? "Ended. The lock is passing on." : "Ended. The lock is free."];
  return [`Ended. The lock is now held by %${holders.length > 1 ? ` and ${count(holders.length - 1, "other")}` : ""}.`, holders[0].owner];
}

/** The result's sentence, and the owner that it names. */
async function success(name, { manner, ttl_left_ms, free_in_ms, raise_to, worker }) {
  if (worker) return ["Ended. The lock is freed once % has stopped.", worker];
  if (manner === "revoke" && free_in_ms === 0) return request(`v1/lock?${new URLSearchParams({ name })}`).then(successor, () => ["Ended."]);
  if (manner === "revoke") {
    return [`Revoked. The lock passes on ${free_in_ms === null ? "when the lease ends" : `in ${atMost(free_in_ms)}`}.`];
  }
  const left = ttl_left_ms === null ? "until its deadline" : `for ${atMost(ttl_left_ms)}`;
  return [`Removed. The old holder may count on its lease ${left}. Raise the storage's fence to ${raise_to} to reject its writes.`];
}

/** The result's sentence, with `%` for the service's message. */
function failure({ code, outcome }) {
  if (outcome === "not-applied" && code === "conflict") return "Nothing was changed. This hold had already ended, and the lock has another holder.";
  if (outcome === "not-applied" && code === "gone") return "Nothing was changed. This hold had already ended.";
  if (outcome === "not-applied") return "Nothing was changed: %.";
  if (outcome === "applied") return "The hold was revoked, but a later step failed: %.";
  return "The outcome is unknown: %. Check the lock's holders. It is safe to try again.";
}

form.onchange = () => setText(confirm, isForced() ? "Force unlock" : "Revoke");
form.onsubmit = async (event) => {
  event.preventDefault();
  const [asked, force] = [target, isForced()];
  cancel.focus();
  setSent(true);
  showResult("done", "Unlocking…");
  const result = await request("v1/unlock", { ...asked, force }).then(
    async (answer) => ["done", ...(await success(asked.name, answer))],
    (problem) => ["error", failure(problem), problem.message],
  );
  if (asked !== target) return;
  showResult(...result);
  // The user may have closed the dialog without waiting.
  if (!dialog.open) dialog.showModal();
};
cancel.onclick = () => dialog.close();
dialog.onclose = () => {
  // The button that opened the dialog may have gone with its holder.
  if (!document.activeElement.closest("dialog[open]")) byId("details-close").focus();
};
