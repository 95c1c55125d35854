// The list of all services. Those that need attention come first, and healthy subtrees may be collapsed.

import { el, put, redraw } from "./dom.js";
import { clause, isQuiet, isWithin, lasted, leaf, urgent } from "./words.js";

/** @typedef {import("./server.js").Row} Row */
/** @typedef {{ row: Row, depth: number, children: Twig[] }} Twig */

/** How long a restart is still mentioned after the service has recovered, in ms. */
const LATELY = 3_600_000;
/**
 * A supervisor with more children than this shows only those that need attention. A button reveals the
 * others.
 */
const MAX_LISTED = 40;
/** With more rows than this, supervisors are collapsed while everything below them is healthy. */
const MANY = 60;

/**
 * @param {{ rows: Row[], byPath: Map<string, Row>, ahead: number }} known
 */
export function tree(known) {
  /**
   * The supervisors that the user has expanded (`true`) or collapsed (`false`).
   *
   * @type {Map<string, boolean>}
   */
  const unfolded = new Map();
  /** The large supervisors for which the user has revealed all children. @type {Set<string>} */
  const whole = new Set();
  /** The rendered lines by path. @type {Map<string, ReturnType<typeof line>>} */
  const lines = new Map();
  let selected = "";

  const search = el("input", {
    type: "search",
    placeholder: "Find a service",
    "aria-label": "Find a service",
    oninput: () => render(),
  });
  const sentence = el("p", { class: "sentence", role: "status" });
  const needs = el("section", { class: "needs", "aria-label": "Needs attention" });
  const list = el("div", { class: "tree", id: "tree", role: "tree", "aria-label": "Services", onkeydown: key });
  // This is separate from the summary, which screen readers announce whenever it changes.
  const news = el("p", { class: "news" });
  const element = el("div", { class: "services" }, el("div", { class: "bar" }, sentence, search), news, needs, list);

  /** Arranges the rows into trees and returns their roots. @returns {Twig[]} */
  function forest() {
    /** @type {Map<string, Twig>} */
    const nodes = new Map();
    /** @type {Twig[]} */
    const roots = [];
    for (const row of known.rows) {
      const above = nodes.get(row.path.slice(0, Math.max(0, row.path.lastIndexOf("/"))));
      const node = { row, depth: above ? above.depth + 1 : 0, children: [] };
      nodes.set(row.path, node);
      (above?.children ?? roots).push(node);
    }
    return roots;
  }

  /** @param {Twig} node */
  function isOpen(node) {
    const said = unfolded.get(node.row.path);
    if (said !== undefined) return said;
    return known.rows.length <= MANY || node.depth === 0 || !isQuiet(node.row) || isWithin(selected, node.row.path);
  }

  /**
   * Appends the visible lines to `into`. If `sought` is not empty, only matching paths are shown.
   *
   * @param {Twig[]} nodes
   * @param {string} sought
   * @param {HTMLElement[]} into
   */
  function lay(nodes, sought, into) {
    for (const node of nodes) {
      const { row, children } = node;
      if (sought) {
        if (row.path.toLowerCase().includes(sought)) into.push(drawn(node, false, true));
        lay(children, sought, into);
        continue;
      }
      const open = children.length > 0 && isOpen(node);
      into.push(drawn(node, open, false));
      if (!open) continue;
      const crowd = children.length > MAX_LISTED && !whole.has(row.path);
      const some = crowd ? children.filter((one) => !isQuiet(one.row) || one.row.path === selected) : children;
      lay(some, sought, into);
      const rest = children.length - some.length;
      if (rest > 0) into.push(more(node, rest));
    }
  }

  /**
   * Returns the updated element for a node. With `full`, it shows the whole path.
   *
   * @param {Twig} node
   * @param {boolean} open
   * @param {boolean} full
   */
  function drawn(node, open, full) {
    const { path } = node.row;
    let own = lines.get(path);
    if (!own) {
      own = line(path, (event) => {
        event.preventDefault();
        unfolded.set(path, own?.element.getAttribute("aria-expanded") !== "true");
        render();
      });
      lines.set(path, own);
    }
    own.show(node, open, full, path === selected);
    return own.element;
  }

  /**
   * Returns the button that reveals the `rest` hidden children.
   *
   * @param {Twig} node
   * @param {number} rest
   */
  function more(node, rest) {
    const show = () => {
      whole.add(node.row.path);
      render();
    };
    const button = el("button", { type: "button", class: "more", onclick: show }, `${rest} more need no attention`);
    button.style.setProperty("--depth", String(node.depth + 1));
    return button;
  }

  function render() {
    const roots = forest();
    const sought = search.value.trim().toLowerCase();
    /** @type {HTMLElement[]} */
    const found = [];
    lay(roots, sought, found);
    if (sought && found.length === 0) found.push(el("p", { class: "none" }, `No path contains “${sought}”.`));
    // Replace the list only if it has changed, so that focus and scroll position are preserved.
    const focused = document.activeElement;
    if (found.length !== list.children.length || found.some((one, at) => list.children[at] !== one)) {
      redraw(list, () => {
        put(list, found);
        if (focused instanceof HTMLElement && list.contains(focused)) focused.focus({ preventScroll: true });
      });
    }
    for (const path of lines.keys()) if (!known.byPath.has(path)) lines.delete(path);
    const first = list.querySelector("[aria-selected=true]") ?? list.querySelector("[role=treeitem]");
    for (const item of list.querySelectorAll("[role=treeitem]")) {
      item.setAttribute("tabindex", item === first ? "0" : "-1");
    }
    summary(roots);
  }

  /** @param {Twig[]} roots */
  function summary(roots) {
    const all = roots.reduce((sum, root) => sum + (root.row.services?.total ?? 0), 0);
    const up = roots.reduce((sum, root) => sum + (root.row.services?.up ?? 0), 0);
    const urgents = known.rows.filter((row) => urgent(row) > 0);
    // If a supervisor needs attention, do not also list the children that went down with it.
    const tops = urgents.filter((row) => !urgents.some((other) => other !== row && isWithin(row.path, other.path)));
    tops.sort((a, b) => urgent(b) - urgent(a) || Date.parse(a.since) - Date.parse(b.since));
    const held = known.rows.filter((row) => row.held).length;
    const unwell = roots.filter((root) => root.row.condition !== "healthy");
    const conditions = unwell.map((root) => `${root.row.path}: ${root.row.condition}. `).join("");
    const isKnown = roots.every((root) => root.row.condition !== "unknown");
    // Services that wait for a manual start are not part of `all`.
    const manual = known.rows.filter((row) => row.manual && !row.services).length;
    const well = all > 0 ? `All ${all} services are healthy.` : "No service is running.";
    const count = unwell.length === 0 ? well : isKnown ? `${up} of ${all} services are up.` : "";
    put(sentence, known.rows.length === 0 ? "No tree is running." : conditions + count,
      manual ? ` ${manual} waiting for a manual start.` : "", held ? ` ${held} held by an operator.` : "");
    element.classList.toggle("well", unwell.length === 0);
    const now = Date.now() + known.ahead;
    const back = known.rows
      .filter((row) => row.state === "up" && row.restarts > 0 && now - Date.parse(row.since) < LATELY)
      .sort((a, b) => Date.parse(b.since) - Date.parse(a.since));
    const [last] = back;
    news.hidden = !last;
    redraw(news, () => put(news, last && el("a", { href: `#/${last.path}` }, last.path),
      last && ` was restarted ${lasted(now - Date.parse(last.since))} ago${last.reason ? `: ${last.reason}` : ""}`,
      back.length > 1 && `; ${back.length - 1} more within the last hour`));
    needs.hidden = tops.length === 0;
    const item = (/** @type {Row} */ row) =>
      el("li", {}, el("a", { href: `#/${row.path}`, class: `state-${row.state} condition-${row.condition}` },
        el("strong", {}, row.path), " ", clause(row, known.ahead),
        el("span", { class: "for" }, lasted(Date.now() + known.ahead - Date.parse(row.since)))));
    const rest = tops.length - 8;
    redraw(needs, () => put(needs, el("h2", {}, tops.length === 1 ? "1 needs attention" : `${tops.length} need attention`),
      el("ul", {}, tops.slice(0, 8).map(item)), rest > 0 && el("p", {}, `and ${rest} more, below`)));
  }

  /** @param {KeyboardEvent} event */
  function key(event) {
    const items = /** @type {HTMLElement[]} */ ([...list.querySelectorAll("[role=treeitem], .more")]);
    const at = items.indexOf(/** @type {HTMLElement} */ (document.activeElement));
    const item = items[at];
    if (!item) return;
    const path = item.dataset.path ?? "";
    const expanded = item.getAttribute("aria-expanded");
    if (event.key === "ArrowDown") items[at + 1]?.focus();
    else if (event.key === "ArrowUp") items[at - 1]?.focus();
    else if (event.key === "Home") items[0].focus();
    else if (event.key === "End") items.at(-1)?.focus();
    else if (event.key === "ArrowRight" && expanded === "false") {
      unfolded.set(path, true);
      render();
    } else if (event.key === "ArrowLeft" && expanded === "true") {
      unfolded.set(path, false);
      render();
    } else if (event.key === "ArrowLeft") {
      items.find((other) => other.dataset.path === path.slice(0, path.lastIndexOf("/")))?.focus();
    } else return;
    event.preventDefault();
    event.stopPropagation();
  }

  return {
    element,
    rows: render,
    /** @param {string} path */
    select(path) {
      selected = path;
      render();
      list.querySelector("[aria-selected=true]")?.scrollIntoView({ block: "nearest" });
    },
    find: () => search.focus(),
    /** Clears the search field. Returns `false` if it was already empty. */
    clear() {
      if (!search.value) return false;
      search.value = "";
      render();
      return true;
    },
  };

  /**
   * Creates the line for one path. It is updated in place, so that it keeps the focus.
   *
   * @param {string} path
   * @param {(event: Event) => void} toggle
   */
  function line(path, toggle) {
    const fold = el("span", { class: "fold", onclick: toggle, "aria-hidden": true });
    const name = el("span", { class: "name" });
    const what = el("span", { class: "what" });
    const restarts = el("span", { class: "restarts" });
    const time = el("span", { class: "for" });
    const row = el("a", { href: `#/${path}`, role: "treeitem", "data-path": path }, fold,
      el("span", { class: "dot", "aria-hidden": true }), name, what, restarts, time);
    return {
      element: row,
      /**
       * @param {Twig} node
       * @param {boolean} open
       * @param {boolean} full
       * @param {boolean} chosen
       */
      show(node, open, full, chosen) {
        const { row: now, children } = node;
        const state = now.held ? "held" : now.manual ? "manual" : now.state;
        const crowd = now.services ? `${now.services.up} of ${now.services.total}` : "";
        const said = children.length > 0 && now.state === "up" && now.condition !== "unknown" ? crowd : clause(now, known.ahead);
        write(name, full ? now.path : leaf(now.path));
        write(what, said);
        write(restarts, now.restarts ? `${now.restarts}×` : "");
        restarts.title = now.restarts ? `${now.restarts} restarts since the tree was started` : "";
        write(time, now.state === "up" && now.kind === "supervisor"
          ? "" : lasted(Date.now() + known.ahead - Date.parse(now.since)));
        row.className = `row state-${state} condition-${now.condition}`;
        row.style.setProperty("--depth", String(full ? 0 : node.depth));
        row.setAttribute("aria-level", String(node.depth + 1));
        row.setAttribute("aria-label", `${now.path}: ${state}${said ? `, ${said}` : ""}`);
        row.setAttribute("aria-selected", String(chosen));
        if (children.length > 0) row.setAttribute("aria-expanded", String(open));
        else row.removeAttribute("aria-expanded");
      },
    };
  }
}

/**
 * @param {HTMLElement} element
 * @param {string} text
 */
function write(element, text) {
  if (element.textContent !== text) element.textContent = text;
}
