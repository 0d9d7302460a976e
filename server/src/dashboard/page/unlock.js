// The confirmation before an unlock, and its result.

import { request } from "./api.js";
import { byId, setText } from "./dom.js";
import { duration, until } from "./format.js";

const [dialog, form, confirm, cancel] = ["", "-form", "-confirm", "-cancel"].map((id) => byId(`unlock${id}`));

/** The hold that the dialog names. Polls do not change it, so a later holder is never unlocked. */
let target = null;

/** For each state that has only one way to end it: the title, the button and the reason. */
const UNRENEWED = {
  reserved: ["End this reservation?", "End reservation", "This reservation lasts until TIME, unless a program extends or ends it with its token. If you end it now, work that runs under it is stopped first. If its worker has just died, end it again after that worker's TTL."],
  "minimum-hold": ["End this minimum hold?", "End minimum hold", "This lock is kept until TIME for its minimum hold."],
  ending: ["End this hold now?", "Force unlock", "This hold can no longer be renewed, and ends by TIME."],
};

const isForced = () => form.elements.manner.value === "force";
const atMost = (ms) => `at most ${duration(Math.ceil(ms / 1000) * 1000)}`;

function showResult(text, kind) {
  setText(byId("unlock-result"), text).className = `notice ${kind}`;
}

/** Once the request is sent, the dialog can only be closed. */
function setSent(sent) {
  confirm.hidden = byId("unlock-manner").disabled = sent;
  setText(cancel, sent ? "Close" : "Cancel");
}

export function confirmUnlock(name, { owner, token, state, ttl_left_ms }) {
  target = { name, token };
  const [title, action, reason] = UNRENEWED[state] ?? ["End this hold?", "Revoke"];
  setText(byId("unlock-title"), title);
  setText(byId("unlock-name"), name);
  setText(byId("unlock-owner"), owner);
  setText(byId("unlock-token"), token);
  setText(byId("unlock-reason"), reason?.replace("TIME", ttl_left_ms ? until(ttl_left_ms) : "its end") ?? "");
  const mustForce = !!reason && state !== "reserved";
  byId("unlock-reason").hidden = !reason;
  byId("unlock-unrenewed").hidden = !mustForce;
  byId("unlock-manner").hidden = !!reason;
  form.elements.manner.value = mustForce ? "force" : "revoke";
  setText(confirm, action);
  setSent(false);
  showResult("", "");
  dialog.showModal();
}

function success({ manner, ttl_left_ms, free_in_ms, raise_to }) {
  if (manner === "revoke" && free_in_ms === 0) return "Ended. The lock has passed on.";
  if (manner === "revoke") {
    return `Revoked. The lock passes on ${free_in_ms === null ? "when the lease ends" : `in ${atMost(free_in_ms)}`}.`;
  }
  const left = ttl_left_ms === null ? "until its deadline" : `for ${atMost(ttl_left_ms)}`;
  return `Removed. The old holder may count on its lease ${left}. Raise the storage's fence to ${raise_to} to reject its writes.`;
}

function failure({ outcome, message }) {
  if (outcome === "not-applied") return `Nothing was changed: ${message}.`;
  if (outcome === "applied") return `The hold was revoked, but a later step failed: ${message}.`;
  return `The outcome is unknown: ${message}. Check the lock's holders. It is safe to try again.`;
}

form.onchange = () => setText(confirm, isForced() ? "Force unlock" : "Revoke");
form.onsubmit = async (event) => {
  event.preventDefault();
  const [asked, force] = [target, isForced()];
  cancel.focus();
  setSent(true);
  showResult("Unlocking…", "done");
  const [text, kind] = await request("v1/unlock", { ...asked, force }).then(
    (answer) => [success(answer), "done"],
    (problem) => [failure(problem), "error"],
  );
  if (asked !== target) return;
  showResult(text, kind);
  // The user may have closed the dialog without waiting.
  if (!dialog.open) dialog.showModal();
};
cancel.onclick = () => dialog.close();
dialog.onclose = () => {
  // The button that opened the dialog may have gone with its holder.
  if (!document.activeElement.closest("dialog[open]")) byId("details-close").focus();
};
