// Helpers for building the DOM. All text from services, files and users becomes text nodes, so it can never
// inject markup.

/** @typedef {Node | string | number | null | undefined | false} Child */

/**
 * Creates an HTML element. An `on…` attribute adds a listener, `true` gives an attribute without a value, and
 * `null` or `false` omits it. `aria-…` attributes spell out `true` and `false`.
 *
 * @template {keyof HTMLElementTagNameMap} T
 * @param {T} tag
 * @param {Record<string, unknown>} [attributes]
 * @param {...(Child | Child[])} children
 * @returns {HTMLElementTagNameMap[T]}
 */
export function el(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/**
 * Like `el`, but creates an SVG element.
 *
 * @template {keyof SVGElementTagNameMap} T
 * @param {T} tag
 * @param {Record<string, unknown>} [attributes]
 * @param {...(Child | Child[])} children
 * @returns {SVGElementTagNameMap[T]}
 */
export function svg(tag, attributes = {}, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/**
 * @template {Element} E
 * @param {E} element
 * @param {Record<string, unknown>} attributes
 * @param {(Child | Child[])[]} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value === null || value === undefined || (value === false && !name.startsWith("aria-"))) continue;
    if (name.startsWith("on") && typeof value === "function") {
      element.addEventListener(name.slice(2), /** @type {EventListener} */ (value));
    } else {
      element.setAttribute(name, value === true && !name.startsWith("aria-") ? "" : String(value));
    }
  }
  element.append(...shown(children.flat()));
  return element;
}

/**
 * Drops empty children and converts the others to nodes or strings.
 *
 * @param {Child[]} children
 * @returns {(Node | string)[]}
 */
function shown(children) {
  const there = children.filter((child) => child !== null && child !== undefined && child !== false);
  return there.map((child) => (child instanceof Node ? child : String(child)));
}

/**
 * Replaces the children of an element.
 *
 * @param {Element} element
 * @param {...(Child | Child[])} children
 */
export function put(element, ...children) {
  element.replaceChildren(...shown(children.flat()));
}

/**
 * Returns a static element of the page by its ID.
 *
 * @param {string} id
 * @returns {HTMLElement}
 */
export function byId(id) {
  const found = document.getElementById(id);
  if (!found) throw new Error(`the page has no #${id}`);
  return found;
}

/**
 * Returns a function that schedules `run`. Calls made while it is scheduled are merged into one.
 *
 * @param {() => void} run
 * @param {number} [after] milliseconds
 */
export function once(run, after = 0) {
  let timer = 0;
  return () => {
    if (timer) return;
    timer = window.setTimeout(() => {
      timer = 0;
      run();
    }, after);
  };
}

/** The redraws that are postponed until the mouse button is released. @type {WeakMap<Element, () => void>} */
const waiting = new WeakMap();

/**
 * Redraws a part of the page and restores the focus. While an element in it is pressed, the redraw is
 * postponed, because the click would be lost.
 *
 * @param {Element} part
 * @param {() => void} draw
 */
export function redraw(part, draw) {
  if (part.querySelector(":active")) {
    if (!waiting.has(part)) window.setTimeout(() => {
      const last = waiting.get(part);
      waiting.delete(part);
      if (last) redraw(part, last);
    }, 50);
    waiting.set(part, draw);
    return;
  }
  waiting.delete(part);
  const all = () => [...part.querySelectorAll("button, a, select")];
  const focused = document.activeElement;
  const at = focused ? all().indexOf(focused) : -1;
  const text = focused?.textContent;
  draw();
  const again = all()[at];
  const isGone = !focused?.isConnected;
  if (isGone && again instanceof HTMLElement && again.textContent === text) again.focus({ preventScroll: true });
}
