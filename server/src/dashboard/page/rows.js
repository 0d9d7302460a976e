// Tables whose rows do not move under the pointer.

import { byId, syncList } from "./dom.js";

/** All rows stay in place for this long after the pointer has moved over them, or after a touch. */
const STILL_MS = 3000;

let lastMove = -Infinity;
/** After a tap, a row matches `:hover` until the next one. */
let isMouse = true;

for (const type of ["pointermove", "pointerdown", "touchmove", "touchend"]) {
  // A finger gives no notice of where it will tap, so any touch counts.
  const notice = (event) => {
    isMouse = event.pointerType === "mouse";
    if (!isMouse || event.target.closest("tbody")) lastMove = performance.now();
  };
  document.addEventListener(type, notice, { passive: true });
}

/** The keys in their new order. Each `pinned` key keeps its position in `old`, even if it is no longer among `keys`. */
function arrange(keys, old, pinned) {
  const order = keys.filter((key) => !pinned.includes(key));
  const fillers = old.filter((key) => !keys.includes(key) && !pinned.includes(key));
  for (const key of pinned) {
    order.push(...fillers.splice(0, old.indexOf(key) - order.length));
    order.splice(old.indexOf(key), 0, key);
  }
  return order;
}

/**
 * Shows `items` in the table body `id`. The row under a resting pointer keeps its position, and so do all rows while the pointer
 * moves. A row whose item has gone is then marked, and keeps only its name. With `isNewList`, the user has asked for other rows.
 */
export function showRows(id, templateId, items, keyOf, fill, isNewList) {
  const rows = [...byId(id).children];
  const isMoving = performance.now() - lastMove < STILL_MS;
  const isPointedAt = (row) => row.matches(":hover") && isMouse;
  const pinned = rows.filter((row) => !isNewList && (isMoving || isPointedAt(row)));
  const byKey = new Map(items.map((item) => [keyOf(item), item]));
  const keysOf = (rows) => rows.map((row) => row.dataset.key);
  // Rows that have gone must not pile up while the pointer keeps moving.
  const order = arrange([...byKey.keys()], keysOf(rows), keysOf(pinned)).slice(0, Math.max(items.length, rows.length));
  syncList(byId(id), templateId, order, (key) => key, (row, key) => {
    row.classList.toggle("gone", !byKey.has(key));
    if (byKey.has(key)) fill(row, byKey.get(key));
  });
}
