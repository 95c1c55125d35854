// Small elements that several views share.

import { renderAnsi } from "./ansi.js";
import { el, styled } from "./dom.js";
import { duration } from "./format.js";

/** Renders an error message and its hint. @param {import("./api.js").Problem} problem */
export function problemText(problem) {
  return el("div", { class: "problem", role: "alert" }, el("p", {}, problem.error),
    problem.hint && el("p", { class: "hint" }, problem.hint));
}

/**
 * @param {string} text
 * @param {() => unknown} onclick
 * @param {Record<string, unknown>} [attributes]
 */
export function button(text, onclick, attributes = {}) {
  return el("button", { type: "button", onclick, ...attributes }, text);
}

/** @param {string} condition */
export function conditionPill(condition, text = condition) {
  return el("span", { class: `pill condition-${condition}` }, el("span", { class: "dot", "aria-hidden": true }), text);
}

/** @param {string} path */
export function serviceLink(path, text = path) {
  return el("a", { href: `#/${path}` }, text);
}

/** Renders the link to a runbook, unless it is not a web address. @param {string | undefined} href */
export function runbookLink(href) {
  return /^https?:\/\//i.test(href ?? "") && el("a", { href, class: "runbook", target: "_blank", rel: "noreferrer" }, "Runbook");
}

/** Renders how much of a restart limit is used. @param {import("./api.js").Budget & { isUsedUp?: boolean }} budget */
export function budgetGauge({ used: crashes, intensity, period, isUsedUp }) {
  // The crash that exceeds the limit is counted, but is not followed by a restart.
  const used = Math.min(crashes, intensity);
  const fraction = isUsedUp || crashes > intensity ? 1 : used / Math.max(1, intensity);
  const level = fraction >= 1 ? "failed" : fraction >= 0.5 ? "degraded" : "healthy";
  const window = duration(period * 1000);
  const bar = el("span", { class: `gauge condition-${level}`, "aria-hidden": true });
  return el("span", { class: "budget", title: `${used} of ${intensity} restarts allowed within ${window} are used` },
    styled(bar, { "--fraction": fraction }), `${used}/${intensity}`, el("small", {}, ` in ${window}`));
}

/** Summarizes the health checks of a service in one word. @param {import("./api.js").Health | null} health */
export function healthLabel(health) {
  if (!health) return null;
  const [level, text, detail] = health.waits_for ? ["degraded", "failing", `A restart waits for ${health.waits_for}`]
    : health.starved ? ["degraded", "starved", health.starved]
    : health.not_run ? ["degraded", "not checked", health.last_failure?.text]
    : health.failing ? ["degraded", "failing", health.last_failure?.text]
    : health.good > 0 ? ["healthy", "passing"]
    : ["stopped", "pending"];
  return el("span", { class: `health condition-${level}`, title: detail }, text);
}

/** Renders a few lines of output. @param {{ text: string }[]} lines */
export function outputLines(lines) {
  return el("div", { class: "terminal excerpt" }, lines.map((line) => el("div", {}, renderAnsi(line.text))));
}

/**
 * Creates a group of buttons of which one is pressed.
 *
 * @template T
 * @param {string} label
 * @param {[string, T][]} options
 * @param {T} initial
 * @param {(value: T) => void} onChange
 */
export function segmented(label, options, initial, onChange) {
  const buttons = options.map(([text, value], index) => button(text, () => {
    buttons.forEach((other, at) => other.setAttribute("aria-pressed", String(at === index)));
    onChange(value);
  }, { "aria-pressed": value === initial }));
  return el("div", { class: "segmented", role: "group", "aria-label": label }, buttons);
}
