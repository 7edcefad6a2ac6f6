// Creates and updates elements. Only fragments that the server has escaped are parsed as HTML.

/** @typedef {{createHTML(html: string): string}} Policy */
/** @type {Policy} */
const rules = { createHTML: (html) => html };
/** @type {Policy} */
const policy = Reflect.get(window, "trustedTypes")?.createPolicy("muster", rules) ?? rules;

/** Control characters other than the tab, and characters that change the direction of text. */
const INVISIBLE = /(?!\t)[\p{Cc}\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ufeff]/gu;

/**
 * Returns an element of the shell.
 * @param {string} id
 * @returns {HTMLElement}
 */
export function byId(id) {
  const found = document.getElementById(id);
  if (!found) throw new Error(`the page has no element #${id}`);
  return found;
}

/**
 * Writes out control and direction characters, as the server and musterctl do.
 * @param {string} text
 */
export function visible(text) {
  return text.replace(INVISIBLE, (character) => {
    return { "\n": "\\n", "\r": "\\r" }[character] ?? `\\u{${character.charCodeAt(0).toString(16)}}`;
  });
}

/**
 * Creates an element. Strings become text nodes.
 * @param {string} tag
 * @param {string} className
 * @param {(Node | string)[]} children
 */
export function element(tag, className, ...children) {
  const created = document.createElement(tag);
  if (className) created.className = className;
  created.append(...children.map((child) => (typeof child === "string" ? visible(child) : child)));
  return created;
}

/**
 * Sets the text of an element only if it differs, so that screen readers do not announce it again.
 * @param {HTMLElement} target
 * @param {string} text
 */
export function setText(target, text) {
  const shown = visible(text);
  if (target.textContent !== shown) target.textContent = shown;
}

/**
 * Parses a fragment from the server.
 * @param {string} html
 */
export function parse(html) {
  const template = document.createElement("template");
  template.innerHTML = policy.createHTML(html);
  return template.content;
}

/**
 * Makes the children of `target` equal to those of `source`. Nodes that did not change are left alone, which keeps the
 * focus, the selection and scroll positions.
 * @param {Element} target
 * @param {ParentNode} source
 */
export function update(target, source) {
  const focused = document.activeElement;
  updateChildren(target, source);
  // An element loses the focus when its row moves.
  if (focused instanceof HTMLElement && focused !== document.activeElement) focused.focus({ preventScroll: true });
}

/** @param {Node} node */
function keyOf(node) {
  const key = node instanceof Element ? (node.getAttribute("data-key") ?? node.getAttribute("data-section")) : null;
  return `${node.nodeName} ${key ?? ""}`;
}

/**
 * @param {Element} target
 * @param {ParentNode} source
 */
function updateChildren(target, source) {
  const unused = Map.groupBy(target.childNodes, keyOf);
  const pairs = [...source.childNodes].map((next) => ({ next, old: unused.get(keyOf(next))?.shift() }));
  for (const node of [...unused.values()].flat()) node.remove();
  let position = target.firstChild;
  for (const { next, old } of pairs) {
    if (old) updateNode(old, next);
    if (old && old === position) position = old.nextSibling;
    else target.insertBefore(old ?? next, position);
  }
}

/**
 * @param {Node} old
 * @param {Node} next
 */
function updateNode(old, next) {
  if (old.isEqualNode(next)) return;
  if (!(old instanceof Element && next instanceof Element)) {
    old.nodeValue = next.nodeValue;
    return;
  }
  if (old.hasAttribute("data-keep")) return;
  for (const { name } of [...old.attributes]) {
    if (!next.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  if (old instanceof HTMLInputElement && old !== document.activeElement) old.value = old.defaultValue;
  updateChildren(old, next);
}

/**
 * Creates an error notice like those of the server.
 * @param {string} message
 * @param {string} advice
 */
export function notice(message, advice) {
  const created = element("p", "notice", element("b", "", message), advice);
  created.dataset.notice = "error";
  return created;
}

const TOAST_MS = 8000;

/**
 * Shows a message for a few seconds.
 * @param {string} message
 */
export function toast(message) {
  const line = element("p", "", message);
  byId("toast").append(line);
  setTimeout(() => line.remove(), TOAST_MS);
}
