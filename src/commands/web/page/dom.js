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
  element.append(...toNodes(children.flat()));
  return element;
}

/**
 * Drops empty children and converts the others to nodes or strings.
 *
 * @param {Child[]} children
 * @returns {(Node | string)[]}
 */
function toNodes(children) {
  const present = children.filter((child) => child !== null && child !== undefined && child !== false);
  return present.map((child) => (child instanceof Node ? child : String(child)));
}

/**
 * Replaces the children of an element.
 *
 * @param {Element} element
 * @param {...(Child | Child[])} children
 */
export function put(element, ...children) {
  element.replaceChildren(...toNodes(children.flat()));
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
 * @param {number} [delay] milliseconds
 */
export function throttled(run, delay = 0) {
  let timer = 0;
  return () => {
    if (timer) return;
    timer = window.setTimeout(() => {
      timer = 0;
      run();
    }, delay);
  };
}

/** The redraws that are postponed until the mouse button is released. @type {WeakMap<Element, () => void>} */
const postponed = new WeakMap();

/**
 * Redraws a part of the page and restores the focus. While an element in it is pressed, the redraw is
 * postponed, because the click would be lost.
 *
 * @param {Element} part
 * @param {() => void} draw
 */
export function redraw(part, draw) {
  if (part.querySelector(":active")) {
    if (!postponed.has(part)) window.setTimeout(() => {
      const last = postponed.get(part);
      postponed.delete(part);
      if (last) redraw(part, last);
    }, 50);
    postponed.set(part, draw);
    return;
  }
  postponed.delete(part);
  const controls = () => [...part.querySelectorAll("button, a, select, summary")];
  const focused = document.activeElement;
  const index = focused ? controls().indexOf(focused) : -1;
  const text = focused?.textContent;
  draw();
  const successor = controls()[index];
  const isGone = !focused?.isConnected;
  if (isGone && successor instanceof HTMLElement && successor.textContent === text) successor.focus({ preventScroll: true });
}

/**
 * Sets the text of an element, unless it is unchanged. That keeps a selection and avoids a layout.
 *
 * @param {Element} element
 * @param {string} text
 */
export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/**
 * Sets style properties. The content security policy forbids `style` attributes, but allows this.
 *
 * @template {HTMLElement} E
 * @param {E} element
 * @param {Record<string, string | number>} properties
 */
export function styled(element, properties) {
  for (const [name, value] of Object.entries(properties)) element.style.setProperty(name, String(value));
  return element;
}

/**
 * Makes `children` the children of `parent`. Elements that are already in place are not touched, so that they
 * keep the focus and a click in progress.
 *
 * @param {Element} parent
 * @param {Element[]} children
 */
export function reconcile(parent, children) {
  const wanted = new Set(children);
  for (const child of [...parent.children]) if (!wanted.has(child)) child.remove();
  let next = parent.firstElementChild;
  for (const child of children) {
    if (child === next) next = child.nextElementSibling;
    else parent.insertBefore(child, next);
  }
}

/**
 * Calls `run` now, and again `interval` ms after each call has finished, while the page is visible.
 *
 * @param {() => Promise<void>} run
 * @param {number | (() => number)} interval
 * @param {AbortSignal} signal ends the polling
 */
export async function poll(run, interval, signal) {
  while (!signal.aborted) {
    if (document.hidden) {
      await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
      continue;
    }
    await run();
    await new Promise((resolve) => window.setTimeout(resolve, typeof interval === "number" ? interval : interval()));
  }
}
