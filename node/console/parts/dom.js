// Builds elements, and updates those on the page without losing focus, selection or scroll position.
// A page builds all its elements again, and `update` changes only what differs. So pages have no
// state. Texts never become markup.

const LISTENERS = [
  "onclick",
  "oninput",
  "onsubmit",
  "onkeydown",
  "onpointerdown",
  "onpointermove",
  "onpointerup",
  "onpointercancel",
  "onpointerleave",
];

/** @typedef {Node | string | number | null | undefined | false | Children} Child */
/** @typedef {{[index: number]: Child, length: number, map: unknown}} Children An array. JSDoc allows no `Child[]` here. */
/** @typedef {Record<string, unknown>} Attributes */

/** @param {Element} element @param {Child} child */
function append(element, child) {
  if (Array.isArray(child)) { for (const part of child) append(element, part); }
  // A missing child keeps its place, so that `update` finds the following ones where they were.
  else element.append(child instanceof Node ? child : child === false ? "" : String(child ?? ""));
}

/**
 * @template {Element} E
 * @param {E} element
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value === undefined || value === null || value === false) continue;
    if (name.startsWith("on")) Object.assign(element, { [name]: value });
    else element.setAttribute(name, value === true ? "" : String(value));
  }
  append(element, children);
  return element;
}

/**
 * Creates an element of the page. Texts never become markup.
 * @template {keyof HTMLElementTagNameMap} Name
 * @param {Name} name
 * @param {Attributes} attributes
 * @param {...Child} children
 */
export function h(name, attributes = {}, ...children) {
  return fill(document.createElement(name), attributes, children);
}

/**
 * Creates an element of a drawing.
 * @param {string} name
 * @param {Attributes} attributes
 * @param {...Child} children
 */
export function svg(name, attributes = {}, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", name), attributes, children);
}

/**
 * Makes an element equal to another one, and changes only what differs. An element with the attribute
 * `data-key` is recognised even if it has moved.
 * @param {Element} old
 * @param {Element} fresh
 */
export function update(old, fresh) {
  const focused = document.activeElement;
  updateElement(old, fresh);
  // An element loses the focus when it is moved.
  if (focused instanceof HTMLElement && focused !== document.activeElement) {
    focused.focus({ preventScroll: true });
  }
}

/** @param {Element} old @param {Element} fresh */
function updateElement(old, fresh) {
  // What the user has typed stays, until the page itself wants another value.
  const isChosen = fresh instanceof HTMLSelectElement && fresh.hasAttribute("data-value");
  const value = fresh.getAttribute(isChosen ? "data-value" : "value");
  const hasNewValue = value !== null && value !== old.getAttribute(isChosen ? "data-value" : "value");
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  for (const name of old.getAttributeNames()) {
    // `details` that the user has opened stay open.
    if (!fresh.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  }
  for (const name of LISTENERS) {
    const listener = Reflect.get(fresh, name);
    if (listener !== Reflect.get(old, name)) Reflect.set(old, name, listener);
  }
  updateChildren(old, fresh);
  if (hasNewValue && Reflect.get(old, "value") !== value) Reflect.set(old, "value", value);
}

/** @param {Node} node */
const keyOf = (node) => node instanceof Element ? node.getAttribute("data-key") : null;

/** @param {Element} old @param {Element} fresh */
function updateChildren(old, fresh) {
  const had = [...old.childNodes];
  const keyed = new Map(had.map((child) => [keyOf(child), child]));
  const wanted = [...fresh.childNodes].map((child, at) => {
    const key = keyOf(child);
    const same = key === null ? had[at] : keyed.get(key);
    keyed.delete(key);
    if (same?.nodeName !== child.nodeName || keyOf(same) !== key) return child;
    if (same instanceof Element && child instanceof Element) updateElement(same, child);
    else if (same.nodeValue !== child.nodeValue) same.nodeValue = child.nodeValue;
    return same;
  });
  const kept = new Set(wanted);
  for (const child of had) if (!kept.has(child)) child.remove();
  let place = old.firstChild;
  for (const child of wanted) {
    if (child === place) place = child.nextSibling;
    else old.insertBefore(child, place);
  }
}
