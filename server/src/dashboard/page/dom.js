// Changes to the page. They leave unchanged nodes alone, which keeps the focus and the text selection.

export const byId = (id) => document.getElementById(id);

// Controls, bidirectional overrides and other invisible characters. Ordinary text needs the tab, the line feed and the joiners.
const INVISIBLE = /(?![\t\n\u200c\u200d])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;

/** Replaces each invisible character with its code point, so that one name cannot pose as another. */
export function printable(text) {
  const code = (character) => character.codePointAt(0).toString(16).toUpperCase().padStart(4, "0");
  return text.replace(INVISIBLE, (character) => `<U+${code(character)}>`);
}

/** The only way in which text enters the page. */
export function setText(node, value) {
  const text = printable(String(value));
  if (node.textContent !== text) node.textContent = text;
  return node;
}

/** Sets a sentence that has a user's `text` in place of `%`. That text keeps its own direction. */
export function setSentence(node, pattern, text) {
  const [before, after] = pattern.split("%");
  if (after === undefined) return setText(node, pattern);
  if (node.textContent !== before + printable(text) + after) node.replaceChildren(before, element("bdi", "", text), after);
  return node;
}

const RIGHT_TO_LEFT = /[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc\u{10800}-\u{10fff}\u{1e800}-\u{1efff}]/u;
/** A shorter head leaves no room for an ellipsis. */
const HEAD_MIN = 8;

/**
 * Sets a text on one line, which a narrow column cuts with an ellipsis. Up to `tailLength` ASCII characters at its end stay visible,
 * because names and owners often differ only there. Right-to-left text is cut at its end, because splitting it would reorder it.
 */
export function setLongText(node, value, tailLength = 0) {
  const text = printable(value);
  if (node.title === text) return;
  const line = text.replace(/[\t\n]/g, " ");
  const [tail] = RIGHT_TO_LEFT.test(line) ? [""] : line.slice(HEAD_MIN).match(`[ -~]{0,${tailLength}}$`);
  const head = element("span", "head", line.slice(0, line.length - tail.length));
  head.dir = "auto";
  node.replaceChildren(head, element("span", "tail", tail));
  node.title = text;
}

/** A new element with children, which are elements or text. */
export function element(tag, className, ...children) {
  const node = document.createElement(tag);
  if (className) node.className = className;
  node.append(...children.map((child) => (child instanceof Node ? child : setText(new Text(), child))));
  return node;
}

/** The siblings from `first` up to `end`, which is not included. */
const between = (first, end) => (first === end ? [] : [first, ...between(first.nextElementSibling, end)]);

/** Gives `parent` one copy of a template for each item, and keeps the copy that an item's key already has. */
export function syncList(parent, templateId, items, keyOf, fill) {
  const keys = new Set(items.map(keyOf));
  const kept = new Map();
  for (const node of [...parent.children]) {
    if (keys.has(node.dataset.key) && !kept.has(node.dataset.key)) {
      kept.set(node.dataset.key, node);
    } else {
      if (node.contains(document.activeElement)) parent.closest("[tabindex]").focus({ preventScroll: true });
      node.remove();
    }
  }
  items.forEach((item, index) => {
    const key = keyOf(item);
    const node = kept.get(key) ?? byId(templateId).content.firstElementChild.cloneNode(true);
    kept.delete(key);
    node.dataset.key = key;
    fill(node, item);
    // Moving a node drops its focus, so the nodes that it overtakes move instead.
    if (node.contains(document.activeElement)) node.after(...between(parent.children[index], node));
    if (parent.children[index] !== node) parent.insertBefore(node, parent.children[index] ?? null);
  });
}
