// The log view, which merges the output of the chosen services. Its URL includes the filter, so it can be shared.

import { el, put } from "./dom.js";
import { viewLink } from "./format.js";
import { logPanel } from "./log-panel.js";
import { on, status } from "./status.js";
import { button } from "./widgets.js";

/**
 * @param {AbortSignal} signal
 * @param {URLSearchParams} parameters
 * @returns {import("./main.js").View}
 */
export function logsView(signal, parameters) {
  const paths = (parameters.get("path") ?? "").split(",").filter(Boolean);
  const timeOf = (/** @type {string} */ name) => Math.round(Number(parameters.get(name))) || undefined;
  /** @type {import("./log-panel.js").LogFilter} */
  let filter = { grep: parameters.get("grep") ?? "", since: timeOf("since"), until: timeOf("until") };
  const link = (/** @type {string[]} */ chosen) => viewLink("logs", { path: chosen.join(","), ...filter });
  const panel = logPanel(paths, signal, filter, (changed) => {
    filter = changed;
    history.replaceState(null, "", link(paths));
  });

  const picker = el("select", { "aria-label": "Service to add" });
  const fillPicker = () => put(picker, el("option", { value: "" }, paths.length > 0 ? "Add a service …" : "All services"),
    [...status.rows.keys()].filter((path) => !paths.includes(path)).map((path) => el("option", {}, path)));
  picker.addEventListener("change", () => (location.hash = link([...paths, picker.value])));
  on("resync", () => document.activeElement !== picker && fillPicker(), signal);
  fillPicker();
  const chips = paths.map((path) =>
    button(path, () => (location.hash = link(paths.filter((other) => other !== path))), { class: "chip", "aria-label": `Remove ${path}` }));
  const element = el("div", { class: "logs" },
    el("div", { class: "heading" }, el("h1", {}, "Logs"), el("div", { class: "chips" }, chips, picker)), panel.element);
  return { element, title: "Logs", onKey: panel.onKey };
}
