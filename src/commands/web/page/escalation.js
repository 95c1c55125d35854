// Tells the culprit of a problem from its victims, and shows how its failure has climbed the tree.

import { el } from "./dom.js";
import { basename, isWithin } from "./format.js";
import { describe, status } from "./status.js";
import { budgetGauge, serviceLink } from "./widgets.js";

/** @typedef {import("./api.js").Row} Row */

/** Returns the part that a failed row has in its problem. @param {Row} row */
export function roleOf({ path, kind, state, condition, root_cause: root }) {
  if (condition !== "failed" || !root || kind === "host") return null;
  if (root.path === path) return "culprit";
  if (isWithin(root.path, path)) return "escalated";
  return state === "parked" ? null : "victim";
}

/** Describes a row for the table, where only the culprit has the details. @param {Row} row */
export function describeBriefly(row) {
  const role = roleOf(row);
  const culprit = basename(row.root_cause?.path ?? "");
  if (role === "escalated") return describe({ ...row, condition_reason: row.state === "parked" ? "gave up and is parked" : `gave up on ${culprit}` });
  if (row.state !== "stopped") return describe(row);
  if (role === "victim") return describe({ ...row, condition_reason: `down with ${culprit}` });
  // The failure matters more than its consequence, so it comes first.
  return role === "culprit" ? describe(row).replace(/^its failure made .*? give up: (.*)/, "$1 · its supervisor gave up") : describe(row);
}

/** Returns the restart budget of a row. A supervisor that gave up no longer has a count of its own. @param {Row} row */
export function budgetOf({ path, limit, condition }) {
  const isUsedUp = condition === "failed" && status.problems.some(({ escalation }) => escalation?.some((level) => level.path === path && level.limit));
  return limit && isUsedUp ? { ...limit, used: limit.intensity, isUsedUp } : limit;
}

/** Renders the way from the culprit up to the supervisor that stays down. @param {import("./api.js").OpenProblem} problem */
export function escalationSteps({ root, escalation = [] }) {
  if (escalation.length === 0) return null;

  const levels = escalation[0].path === root ? escalation : [{ path: root, limit: null }, ...escalation];
  return el("ol", { class: "escalation", "aria-label": "Escalation" }, levels.map(({ path, limit }) => {
    const outcome = path === root ? "failed" : status.rows.get(path)?.state === "parked" ? "is parked" : "gave up";
    return el("li", {}, el("span", {}, serviceLink(path, basename(path)), ` ${outcome}`),
      limit && budgetGauge({ ...limit, used: limit.intensity, isUsedUp: true }));
  }));
}
