// The overview: totals that act as filters, and a table of all hosts, supervisors and services.
//
// A change of condition never moves a row that the user is pointing at.
// Which rows are visible is decided when the view opens or the filter
// changes. Under a filter, rows that stop matching stay, and new matches are added at the end.

import { handleActionKey, impactOf, trackActions } from "./actions.js";
import { get, hasRole, hostOf } from "./api.js";
import { el, poll, put, reconcile, redraw, setText, styled, throttled } from "./dom.js";
import { isWithin, MINUTE, plural, viewLink } from "./format.js";
import { recentIncidents } from "./incidents.js";
import { COLUMNS, createRow } from "./overview-row.js";
import { problemList } from "./problems.js";
import { countedRows, isStale, isSupervisor, needsAttention, on, PROBLEMS, status } from "./status.js";
import { watchUsage } from "./usage.js";
import { waitList } from "./waits.js";
import { treesThatGaveUp } from "./why.js";
import { button } from "./widgets.js";

/** @typedef {import("./api.js").Row} Row */
/** @typedef {import("./overview-row.js").TreeNode} TreeNode */
/** @typedef {import("./overview-row.js").Strip} Strip */
/** @typedef {import("./overview-row.js").Load} Load */

/** With more rows than this, supervisors without a problem start collapsed. */
const MANY_ROWS = 100;
/** A supervisor or a filter shows this many rows at first, and four times as many after each click. */
const PAGE_SIZE = 100;
/** All conditions, from worst to best. @type {import("./api.js").Condition[]} */
const CONDITIONS = [...PROBLEMS, "starting", "healthy", "stopped"];
/** The order of the states in a strip, from best to worst. */
const SLOT_ORDER = "-up?d";

/** How long after the last movement of the mouse the user is taken to be pointing at a row, in ms. */
const POINTING_TIME = 30_000;

/**
 * Returns the place above the table for `cards`. While the user points at `table`, that place and the rows keep their
 * heights, so that a click cannot land on another row. If a new problem then does not fit, the cards float over the
 * half of the window that the pointer is not in.
 *
 * @param {HTMLElement} cards
 * @param {HTMLElement} table
 * @param {AbortSignal} signal
 */
function holdStillWhilePointing(cards, table, signal) {
  const above = el("div", { class: "above-table" }, cards);
  let [timer, isPointerHigh] = [0, false];
  /** @type {HTMLElement[]} */
  let held = [];
  /** The problems that were listed when the heights were taken. @type {string[]} */
  let known = [];
  const listed = () => [.../** @type {NodeListOf<HTMLElement>} */ (cards.querySelectorAll("[data-problem]"))];
  const keyOf = (/** @type {HTMLElement} */ { dataset }) => `${dataset.problem} ${dataset.root}`;

  function release() {
    for (const element of held) {
      element.style.removeProperty("height");
      delete element.dataset.heldAs;
    }
    held = [];
    delete cards.dataset.floats;
  }

  /** @param {PointerEvent} event */
  function onLeave({ relatedTarget: next }) {
    // Floating cards must not jump away from a user who reaches for their buttons.
    const stays = next instanceof Node && (table.contains(next) || (cards.dataset.floats && cards.contains(next)));
    if (!stays) release();
  }

  function revealNewProblem() {
    const added = held.length > 0 && listed().find((problem) => !known.includes(keyOf(problem)));
    if (!added) return;
    known = listed().map(keyOf);
    if (above.scrollHeight > above.clientHeight + 1) cards.dataset.floats ??= isPointerHigh ? "bottom" : "top";
    if (cards.dataset.floats) cards.scrollTop = added.offsetTop;
  }

  for (const part of [table, cards]) part.addEventListener("pointerleave", onLeave);
  cards.addEventListener("pointerenter", () => window.clearTimeout(timer));
  table.addEventListener("pointermove", ({ clientY }) => {
    if (held.length === 0) {
      held = [above, .../** @type {NodeListOf<HTMLElement>} */ (table.querySelectorAll("tr[data-path], td.condition > div"))];
      const heights = held.map((element) => element.getBoundingClientRect().height);
      for (const [index, element] of held.entries()) {
        element.style.height = `${heights[index]}px`;
        // In a narrow window, a row that was healthy has no room for a reason.
        element.dataset.heldAs = element.dataset.condition ?? "";
      }
      known = listed().map(keyOf);
    }
    isPointerHigh = clientY < window.innerHeight / 2;
    window.clearTimeout(timer);
    timer = window.setTimeout(release, POINTING_TIME);
  });
  // The cards have subscribed earlier, so they have been drawn by then.
  on("change", revealNewProblem, signal);
  return above;
}

/** The supervisors that the user has expanded or collapsed, which outlives the view. @type {Map<string, boolean>} */
const expandedByUser = new Map();

/**
 * Arranges the rows into trees. With several hosts, each host is a root above its trees.
 *
 * @param {Row[]} rows
 */
function buildForest(rows) {
  const isSite = new Set(rows.map((row) => hostOf(row.path))).size > 1;
  /** @type {Map<string, TreeNode>} */
  const nodes = new Map();
  const add = (/** @type {Row} */ row, /** @type {TreeNode | null} */ parent) => {
    const node = { row, parent, children: [], depth: parent ? parent.depth + 1 : 0 };
    nodes.set(row.path, node);
    parent?.children.push(node);
    return node;
  };
  for (const row of rows) {
    const parent = nodes.get(row.path.slice(0, Math.max(0, row.path.lastIndexOf("/"))));
    if (parent || !isSite) {
      add(row, parent ?? null);
      continue;
    }
    const path = `*${hostOf(row.path)}`;
    const blank = { path, kind: "host", state: "up", strategy: null, limit: null, held: null, next: null, restarts: 0, services: { up: 0, total: 0 } };
    const host = nodes.get(path) ?? add({ ...row, ...blank }, null);
    const { up, total } = host.row.services ?? blank.services;
    host.row.services = { up: up + (row.services?.up ?? 0), total: total + (row.services?.total ?? 0) };
    if (CONDITIONS.indexOf(row.condition) < CONDITIONS.indexOf(host.row.condition)) {
      Object.assign(host.row, { condition: row.condition, condition_reason: row.condition_reason });
    }
    add(row, host);
  }
  return nodes;
}

/**
 * Combines the strips of a host's trees. The ratio is that of the worst tree.
 *
 * @param {Strip} a
 * @param {Strip} b
 * @returns {Strip}
 */
function mergeStrips(a, b) {
  const worse = (/** @type {string} */ slot, /** @type {number} */ index) =>
    SLOT_ORDER[Math.max(SLOT_ORDER.indexOf(slot), SLOT_ORDER.indexOf(b.slots[index]))];
  const ratio = a.ratio === null ? b.ratio : Math.min(a.ratio, b.ratio ?? 1);
  return { path: "", slots: [...a.slots].map(worse).join(""), ratio, interruptions: a.interruptions + b.interruptions };
}

/**
 * Summarizes the problems, or else the services, in one sentence.
 *
 * @param {Row[]} services
 * @param {import("./api.js").OpenProblem[]} problems
 */
function headline(services, problems) {
  if (!status.isLoaded) return "Loading …";
  if (isStale()) return "The current condition is unknown";

  const unattended = problems.filter(needsAttention).length;
  if (unattended > 0) return `${plural(unattended, "problem")} ${unattended === 1 ? "needs" : "need"} attention`;
  if (problems.some((problem) => !problem.recovering)) return "All open problems are silenced";

  if (status.rows.size === 0) return "No tree is running";
  const healthy = services.filter((row) => row.condition === "healthy").length;
  if (healthy === 0) return services.some((row) => row.condition === "starting") ? "Services are starting" : "No service is running";
  if (healthy < services.length) return `${healthy} of ${services.length} services are healthy`;
  const qualifier = status.silent ? " that respond" : "";
  return healthy === 1 ? "The service is healthy" : `All ${healthy} services${qualifier} are healthy`;
}

/**
 * @param {AbortSignal} signal
 * @param {URLSearchParams} parameters
 * @returns {import("./main.js").View}
 */
export function overviewView(signal, parameters) {
  const host = parameters.get("host") ?? "";
  /** A condition, `problems`, or "" for all rows. */
  let filter = parameters.get("show") ?? "";
  /** @type {Map<string, TreeNode>} */
  let nodes = new Map();
  /** Whether each row had a problem when it was first seen. @type {Map<string, boolean>} */
  const hadProblem = new Map();
  /** The paths that have matched since the filter was set, in display order. @type {Set<string>} */
  const matches = new Set();
  /** The number of children that each supervisor shows. The key "" is for the matches. @type {Map<string, number>} */
  const pageSizes = new Map();
  /** @type {Set<string>} */
  const selection = new Set();
  /** @type {Map<string, ReturnType<typeof createRow>>} */
  const rows = new Map();
  /** @type {Map<string, HTMLTableRowElement>} */
  const moreRows = new Map();
  /** @type {Map<string, Load>} */
  let loads = new Map();
  /** @type {Map<string, Strip>} */
  let strips = new Map();
  /** The paths that are named by the problems which need attention. @type {Set<string>} */
  let troubled = new Set();
  let pointedAt = "";
  const canSelect = hasRole("operator");
  const actions = trackActions(() => withoutHosts(selection), renderToolbar, signal, clearSelection);

  const title = el("h1", { "aria-live": "polite" });
  const search = el("input", {
    type: "search", placeholder: "Find a service", "aria-label": "Find a service", value: parameters.get("find"), oninput: () => setFilter(filter),
  });
  const totals = ["", "problems", "healthy", "starting", "degraded", "failed", "stopped", "unknown"].map((name) => {
    const [count, label] = [el("strong"), el("span")];
    const toggle = () => setFilter(filter === name ? "" : name);
    return { name, count, label, element: el("button", { type: "button", class: `total condition-${name}`, onclick: toggle }, count, " ", label) };
  });
  const selectAll = el("input", { type: "checkbox", "aria-label": "Select all listed services", onchange: toggleAll });
  const body = el("tbody", { onclick, onpointerover: onPoint, onfocusin: onPoint, onpointerleave: () => highlight(""), onfocusout: () => highlight("") });
  const empty = el("p", { class: "empty" }, "No service matches.");
  const toolbar = el("div", { class: "selection", role: "toolbar", "aria-label": "Selected services", hidden: true });
  const legend = [["up", "up"], ["down", "down"], ["planned", "stopped on purpose"], ["absent", "no data"]]
    .map(([colour, text]) => el("span", {}, styled(el("i"), { background: `var(--${colour})` }), text));
  const isOfHost = (/** @type {{ tree: string }} */ { tree }) => !host || hostOf(tree) === host;
  const cards = el("div", {}, problemList(signal, isOfHost), waitList(signal, (tree) => isOfHost({ tree })));
  const aboveTable = holdStillWhilePointing(cards, body, signal);
  const element = el("div", { class: "overview" },
    host && el("nav", { class: "crumbs", "aria-label": "Breadcrumb" }, el("a", { href: "#/" }, "All hosts"), " / ", host),
    el("div", { class: "heading" }, title, search),
    el("div", { class: "totals", role: "group", "aria-label": "Filter by condition" }, totals.map((total) => total.element)),
    aboveTable, treesThatGaveUp(signal, (row) => !host || hostOf(row.path) === host),
    el("div", { class: "card" },
      el("table", { class: `services${canSelect ? "" : " read-only"}`, role: "treegrid", "aria-label": "Services", "aria-multiselectable": canSelect },
        el("thead", {}, el("tr", {}, el("td", { class: "select" }, selectAll), COLUMNS.map(([name, text]) => el("th", { scope: "col", class: name }, text)))),
        body),
      empty,
      el("p", { class: "legend" }, el("span", { class: "tip" }, "Point at a service to see what restarts with it."), legend)),
    recentIncidents(signal, (path) => !host || hostOf(path) === host), toolbar);

  const isFiltered = () => filter !== "" || search.value.trim() !== "";
  const hasCondition = (/** @type {Row} */ row, /** @type {string} */ name) =>
    name === "" || name === row.condition || (name === "problems" && troubled.has(row.path));
  const isInScope = (/** @type {Row} */ row) => !host || hostOf(row.path) === host;

  /** @param {string} name */
  function setFilter(name) {
    filter = name;
    matches.clear();
    pageSizes.delete("");
    history.replaceState(null, "", host || isFiltered() ? viewLink("overview", { host, show: filter, find: search.value }) : "#/");
    render();
  }

  /** @param {TreeNode} node */
  function isExpanded({ row, depth }) {
    const byDefault = row.kind !== "host" && (nodes.size <= MANY_ROWS || depth === 0 || Boolean(hadProblem.get(row.path)));
    return expandedByUser.get(row.path) ?? byDefault;
  }

  /**
   * Returns the table rows for these siblings and their visible descendants.
   *
   * @param {TreeNode[]} siblings
   * @param {string} parent
   * @returns {HTMLElement[]}
   */
  function layOut(siblings, parent) {
    const isFlat = isFiltered();
    const limit = parent || isFlat ? (pageSizes.get(parent) ?? PAGE_SIZE) : Infinity;
    let extra = PAGE_SIZE;
    const visible = siblings.filter((node, index) => index < limit || (!isFlat && hadProblem.get(node.row.path) && extra-- > 0));
    const elements = visible.flatMap((node) => {
      const { path } = node.row;
      const row = rows.get(path) ?? createRow(path);
      rows.set(path, row);
      const strip = node.row.kind === "host" ? hostStrip(node) : strips.get(path);
      row.show(node, { isFlat, isExpanded: isExpanded(node), isSelected: selection.has(path), load: loads.get(path), strip });
      return [row.element, ...(!isFlat && isExpanded(node) ? layOut(node.children, path) : [])];
    });
    return visible.length < siblings.length ? [...elements, moreRow(parent, siblings.length - visible.length)] : elements;
  }

  /** @param {TreeNode} node */
  function hostStrip(node) {
    const own = node.children.flatMap((tree) => strips.get(tree.row.path) ?? []);
    return own.length > 0 ? own.reduce(mergeStrips) : undefined;
  }

  /**
   * @param {string} parent
   * @param {number} hidden
   */
  function moreRow(parent, hidden) {
    const showMore = () => {
      pageSizes.set(parent, (pageSizes.get(parent) ?? PAGE_SIZE) * 4);
      render();
    };
    const row = moreRows.get(parent) ?? el("tr", { class: "more" }, el("td"), el("td", { colspan: 2 }, button("", showMore, { class: "quiet" })));
    moreRows.set(parent, row);
    setText(row.querySelector("button") ?? row, `Show more (${hidden} not listed)`);
    return styled(row, { "--depth": (nodes.get(parent)?.depth ?? -1) + 1 });
  }

  function render() {
    const all = [...status.rows.values()].filter(isInScope);
    const services = countedRows().filter(isInScope);
    const problems = status.problems.filter(isOfHost);
    const urgent = problems.filter(needsAttention);
    troubled = new Set(urgent.flatMap(({ path, root, affected }) => [path, root, ...affected]));
    nodes = buildForest(all);
    for (const row of all) if (!hadProblem.has(row.path)) hadProblem.set(row.path, PROBLEMS.includes(row.condition));
    for (const known of [rows, selection, matches, hadProblem]) {
      for (const path of known.keys()) if (!nodes.has(path)) known.delete(path);
    }
    setText(title, headline(services, problems));
    for (const { name, count, label, element: total } of totals) {
      const number = name === "problems" ? urgent.length : services.filter((row) => hasCondition(row, name)).length;
      setText(count, String(number));
      setText(label, (name || "services").replace(/s$/, number === 1 ? "" : "s"));
      total.hidden = number === 0 && name !== "" && name !== filter;
      total.classList.toggle("zero", number === 0);
      total.setAttribute("aria-pressed", String(filter === name));
    }
    const text = search.value.trim().toLowerCase();
    for (const row of !isFiltered() ? [] : filter && filter !== "problems" ? services : all) {
      if (hasCondition(row, filter) && row.path.toLowerCase().includes(text)) matches.add(row.path);
    }
    const top = isFiltered() ? [...matches].flatMap((path) => nodes.get(path) ?? []) : [...nodes.values()].filter((node) => !node.parent);
    reconcile(body, layOut(top, ""));
    empty.hidden = top.length > 0 || !isFiltered();
    if (!body.querySelector("tr[tabindex='0']")) body.querySelector("tr[data-path]")?.setAttribute("tabindex", "0");
    renderToolbar();
  }

  /** Replaces each host by its trees. @param {Iterable<string>} paths */
  const withoutHosts = (paths) =>
    [...paths].flatMap((path) => (path.startsWith("*") ? (nodes.get(path)?.children.map((tree) => tree.row.path) ?? []) : path));

  function renderToolbar() {
    const paths = withoutHosts(selection);
    toolbar.hidden = selection.size === 0;
    selectAll.checked &&= selection.size > 0;
    redraw(toolbar, () => put(toolbar, el("strong", {}, `${selection.size} selected`), actions.buttons(),
      button("Logs", () => handleActionKey("l", paths)), button("Clear", clearSelection, { class: "quiet" })));
  }

  function clearSelection() {
    selection.clear();
    render();
  }

  function toggleAll() {
    const listed = [...nodes.values()].filter(({ row }) => row.kind !== "host" && !isSupervisor(row) && (!isFiltered() || matches.has(row.path)));
    selection.clear();
    if (selectAll.checked) listed.forEach(({ row }) => selection.add(row.path));
    actions.update();
    render();
  }

  /** @param {string} path */
  function toggleSelected(path) {
    if (!canSelect) return;
    if (!selection.delete(path)) selection.add(path);
    actions.update();
    render();
  }

  /**
   * @param {string} path
   * @param {boolean} expanded
   */
  function expand(path, expanded) {
    expandedByUser.set(path, expanded);
    render();
  }

  /** @param {EventTarget | null} target */
  const rowAt = (target) => (target instanceof Element ? /** @type {HTMLElement | null} */ (target.closest("tr[data-path]")) : null);

  /** @param {Event} event */
  function onclick({ target }) {
    const row = rowAt(target);
    if (!row || !(target instanceof Element) || target.closest("a")) return;
    const path = row.dataset.path ?? "";
    if (target.closest(".select")) toggleSelected(path);
    else if (target.closest(".fold") && row.ariaExpanded) expand(path, row.ariaExpanded === "false");
    else if (!getSelection()?.toString()) row.querySelector("a")?.click();
  }

  /** @param {Event} event */
  function onPoint(event) {
    highlight(rowAt(event.target)?.dataset.path ?? "");
  }

  /** Highlights the rows that would restart with `path`. @param {string} path */
  function highlight(path) {
    if (path === pointedAt) return;
    pointedAt = path;
    for (const row of body.querySelectorAll("[data-effect]")) row.removeAttribute("data-effect");
    if (status.rows.has(path)) loadImpact();
  }

  // The delay avoids a request for every row that the pointer crosses.
  const loadImpact = throttled(async () => {
    const path = pointedAt;
    const impact = status.rows.has(path) ? await impactOf(path).catch(() => null) : null;
    if (!impact || path !== pointedAt) return;
    const { siblings, restarts, stops } = impact.restart;
    for (const [other, { element: row }] of rows) {
      if (other === path || ![path, ...siblings, ...stops].some((top) => isWithin(other, top))) continue;
      if (restarts.some((service) => isWithin(service, other))) row.dataset.effect = "restarts";
      else if (stops.some((service) => isWithin(service, other))) row.dataset.effect = "stops";
    }
  }, 60);

  /** @param {Element | null | undefined} row */
  function focusRow(row) {
    if (!(row instanceof HTMLElement)) return;
    for (const other of rows.values()) other.element.tabIndex = other.element === row ? 0 : -1;
    row.focus();
  }

  /** @param {string} key */
  function onKey(key) {
    const focused = rowAt(document.activeElement);
    const path = focused?.dataset.path ?? "";
    const listed = [...body.querySelectorAll("tr[data-path]")];
    const index = focused ? listed.indexOf(focused) : -1;
    if (key === "/") search.focus();
    else if (key === "p") setFilter(filter === "problems" ? "" : "problems");
    else if (key === "ArrowDown" || key === "j") focusRow(listed[index + 1]);
    else if (key === "ArrowUp" || key === "k") focusRow(listed[Math.max(0, index - 1)]);
    else if (key === "Escape" && selection.size > 0) clearSelection();
    else if (key === "Escape" && isFiltered()) {
      search.value = "";
      setFilter("");
    } else if (handleActionKey(key, withoutHosts(selection.size > 0 ? selection : [path || pointedAt].filter(Boolean)), clearSelection)) return true;
    else if (!focused) return false;
    else if (key === "Home" || key === "End") focusRow(listed.at(key === "Home" ? 0 : -1));
    else if (key === "Enter") focused.querySelector("a")?.click();
    else if (key === " ") toggleSelected(path);
    else if (key === "ArrowRight" && focused.ariaExpanded) expand(path, true);
    else if (key === "ArrowLeft" && focused.ariaExpanded === "true") expand(path, false);
    else if (key === "ArrowLeft") focusRow(rows.get(nodes.get(path)?.parent?.row.path ?? "")?.element);
    else return false;
    return true;
  }

  search.addEventListener("keydown", (event) => {
    if (event.key !== "Enter" && event.key !== "ArrowDown") return;
    event.preventDefault();
    event.stopPropagation();
    focusRow(body.querySelector("tr[data-path]"));
  });

  async function loadStrips() {
    if (signal.aborted) return;
    // The column stays empty for the daemon of the small build, which has no strips.
    const all = /** @type {Strip[]} */ (await get("/v1/strips").catch(() => []));
    strips = new Map(all.map((strip) => [strip.path, strip]));
    render();
  }

  watchUsage((usage) => {
    loads = new Map();
    for (const { path, cpu, memory } of usage) {
      // A supervisor shows the sum of its services.
      for (let node = nodes.get(path) ?? null; node; node = node.parent) {
        const sum = loads.get(node.row.path) ?? { cpu: null, memory: null };
        loads.set(node.row.path, { cpu: cpu === null ? sum.cpu : (sum.cpu ?? 0) + cpu, memory: memory === null ? sum.memory : (sum.memory ?? 0) + memory });
      }
    }
    render();
  }, signal);
  void poll(loadStrips, 5 * MINUTE, signal);
  // The daemon reads its whole history for the strips, so a crash loop must not reload them constantly.
  const reloadStrips = throttled(() => document.hidden || loadStrips(), 15_000);
  on("event", reloadStrips, signal);
  on("resync", reloadStrips, signal);
  // During an outage, the availability falls without any event.
  on("change", () => !status.outage && [...status.rows.values()].some((row) => PROBLEMS.includes(row.condition)) && reloadStrips(), signal);
  on("change", render, signal);
  render();
  return { element, title: host, onKey };
}
