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

/** Sets a text of which a narrow column cuts the middle, because names and owners often differ only at their end. */
export function setLongText(node, value, tailLength) {
  const text = printable(value);
  if (node.textContent === text) return;
  const characters = [...new Intl.Segmenter().segment(text)].map(({ segment }) => segment);
  const [head, tail] = [characters.slice(0, -tailLength), characters.slice(-tailLength)];
  node.replaceChildren(element("span", "head", head.join("")), element("span", "tail", tail.join("")));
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
