// One row of the overview table. It is updated in place, so that it keeps the focus.

import { hostOf } from "./api.js";
import { el, put, setText, styled } from "./dom.js";
import { budgetOf, describeBriefly, roleOf } from "./escalation.js";
import { availability, basename, percent, plural, size, viewLink } from "./format.js";
import { PROBLEMS } from "./status.js";
import { budgetGauge, conditionPill, healthLabel, runbookLink } from "./widgets.js";

/** @typedef {{ path: string, slots: string, ratio: number | null, interruptions: number }} Strip */
/** @typedef {{ cpu: number | null, memory: number | null }} Load */
/**
 * A node of the table. A host's path is an asterisk followed by its name.
 *
 * @typedef {{ row: import("./api.js").Row, parent: TreeNode | null, children: TreeNode[], depth: number }} TreeNode
 */

/**
 * The columns after the checkbox, each with its class and heading. Those that are empty for a service that is
 * down come first, because the reason for its condition extends into them.
 */
export const COLUMNS = [
  ["name", "Service"], ["condition", "Condition"], ["strategy", "Strategy"], ["checks", "Health"], ["cpu", "CPU"],
  ["memory", "Memory"], ["limit", "Restart budget"], ["restarts", "Restarts"], ["history", "Last 24 hours"],
];

/** @type {Record<string, string>} */
const STRATEGIES = {
  one_for_one: "A crash restarts only that child.",
  one_for_all: "A crash restarts all children.",
  rest_for_one: "A crash restarts that child and the children after it.",
  simple_one_for_one: "A crash restarts only that instance.",
};
/** @type {Record<string, string>} */
const SLOT_COLOURS = { u: "up", d: "down", p: "planned", "?": "unknown", "-": "absent" };

/** Renders the slots as one gradient, which is far cheaper than an element per slot. @param {Strip} strip */
function renderStrip({ slots, ratio, interruptions }) {
  const stops = [...slots.matchAll(/(.)\1*/g)].map((run) =>
    `var(--${SLOT_COLOURS[run[1]] ?? "unknown"}) 0 ${((run.index + run[0].length) / slots.length) * 100}%`);
  const label = ratio === null ? "No uptime was recorded" : `${availability(ratio)} up, ${plural(interruptions, "outage")}`;
  const strip = el("span", { class: "strip", role: "img", "aria-label": label, title: label });
  return styled(strip, { "background-image": `linear-gradient(to right, ${stops.join()})`, "--slots": slots.length });
}

/** @param {string} path */
export function createRow(path) {
  const isHost = path.startsWith("*");
  const checkbox = el("input", { type: "checkbox", tabindex: -1, "aria-label": `Select ${isHost ? path.slice(1) : path}` });
  const link = el("a", { href: isHost ? viewLink("overview", { host: path.slice(1) }) : `#/${path}`, tabindex: -1, title: !isHost && path });
  const [pill, summary, runbook] = [el("span", { class: "pill-slot" }), el("span", { class: "summary" }), el("span")];
  const cells = Object.fromEntries(COLUMNS.map(([name]) => [name, el("td", { class: name })]));
  put(cells.name, el("div", {}, el("span", { class: "fold", "aria-hidden": true }), link, runbook, el("span", { class: "tag" })));
  put(cells.condition, el("div", {}, pill, summary));
  const element = el("tr", { "data-path": path, tabindex: -1 }, el("td", { class: "select" }, checkbox), Object.values(cells));
  /** The value from which each part was last rendered. @type {Map<Element, string>} */
  const rendered = new Map();

  /**
   * @template T
   * @param {Element} part
   * @param {T | null | undefined} value
   * @param {(value: T) => import("./dom.js").Child} render
   */
  function update(part, value, render) {
    const key = JSON.stringify(value ?? null);
    if (rendered.get(part) === key) return;
    rendered.set(part, key);
    put(part, value ? render(value) : null);
  }

  return {
    element,
    /**
     * @param {TreeNode} node
     * @param {{ isFlat: boolean, isExpanded: boolean, isSelected: boolean, load?: Load, strip?: Strip }} state
     */
    show({ row, depth, children }, { isFlat, isExpanded, isSelected, load, strip }) {
      const text = describeBriefly(row);
      setText(link, isHost ? path.slice(1) : isFlat ? path : basename(path.slice(hostOf(path) ? hostOf(path).length + 1 : 0)));
      setText(summary, text);
      summary.title = row.condition === "healthy" ? text : row.condition_reason;
      setText(cells.cpu, typeof load?.cpu === "number" ? percent(load.cpu) : "");
      setText(cells.memory, typeof load?.memory === "number" ? size(load.memory) : "");
      setText(cells.restarts, row.restarts ? String(row.restarts) : "");
      update(pill, row.condition, conditionPill);
      update(cells.strategy, row.strategy, (name) => el("code", {
        title: name === "rest_for_one" && row.order ? "A crash restarts that child and the children that depend on it." : STRATEGIES[name],
      }, name));
      update(runbook, PROBLEMS.includes(row.condition) ? row.runbook : null, runbookLink);
      update(cells.limit, budgetOf(row), budgetGauge);
      update(cells.checks, row.health, healthLabel);
      update(cells.history, strip, renderStrip);
      checkbox.checked = isSelected;
      element.dataset.condition = row.condition;
      element.dataset.role = roleOf(row) ?? "";
      element.classList.toggle("group", isHost || row.kind === "supervisor");
      element.style.setProperty("--depth", String(isFlat ? 0 : depth));
      element.setAttribute("aria-level", String(isFlat ? 1 : depth + 1));
      element.setAttribute("aria-selected", String(isSelected));
      if (children.length > 0 && !isFlat) element.setAttribute("aria-expanded", String(isExpanded));
      else element.removeAttribute("aria-expanded");
    },
  };
}
