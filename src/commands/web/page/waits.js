// The operations that wait for busy services. A wait belongs to its daemon, so it outlives its dialog and the page.

import { command, hasRole, hostOf } from "./api.js";
import { confirm, toast } from "./dialog.js";
import { el, put, redraw } from "./dom.js";
import { dateTime } from "./format.js";
import { on, status } from "./status.js";
import { button, conditionPill, serviceLink } from "./widgets.js";

/** @typedef {import("./api.js").Wait} Wait */

/** @type {Record<string, string>} */
const REASONS = { busy: "is busy", draining: "is being drained", no_answer: "does not answer its busy probe", probing: "is being probed" };

/** The two ways to end a wait. */
const ENDINGS = {
  cancel: { label: "Cancel operation", title: "Cancel", done: "Cancelled", note: "The operation does not take place, and drained services resume their work." },
  now: { label: "Go ahead now", title: "Go ahead with", done: "Went ahead with", note: "The busy services are interrupted, and their current work may be lost." },
};

/** @param {Wait["services"][number]} service */
function renderService({ path, host, reason, until }) {
  // The prefix of a path names the host that reports the wait, which need not run the service.
  const name = host ? `${path.slice(hostOf(path) ? hostOf(path).length + 1 : 0)} on ${host}` : serviceLink(path, path);
  return el("p", {}, name, ` ${REASONS[reason] ?? reason}`, until && el("span", { class: "muted" }, ` · waits until ${dateTime(Date.parse(until))} at the latest`));
}

/**
 * @param {Wait} wait
 * @param {keyof typeof ENDINGS} how
 */
function endButton(wait, how) {
  const { label, title, done, note } = ENDINGS[how];
  const open = () => confirm({
    title: `${title} ${wait.operation}`, button: label, dismiss: "Keep waiting", reason: false, isDestructive: how === "now",
    details: [...wait.services.map(renderService), el("p", { class: "muted" }, note)],
    async run() {
      const failure = await command(`waits/${how}`, { id: wait.id, tree: wait.path.split("/")[0] });
      if (!failure) toast(`${done} ${wait.operation}.`);
      return failure;
    },
  });
  return hasRole("operator") && button(label, open, { class: "small" });
}

/** @param {Wait} wait */
function renderWait(wait) {
  const host = hostOf(wait.path);

  return el("li", { class: "condition-starting", "data-wait": wait.id }, conditionPill("starting", "waiting"),
    el("div", {},
      el("p", {}, el("strong", {}, host && `${host}: `, wait.operation), el("span", { class: "muted" }, ` since ${dateTime(Date.parse(wait.since))}`)),
      wait.services.map(renderService)),
    el("span", {}, wait.can_cancel && endButton(wait, "cancel"), " ", endButton(wait, "now")));
}

/**
 * Creates the card with the waits that concern a view. It is hidden while there are none.
 *
 * @param {AbortSignal} signal
 * @param {(path: string) => boolean} isWanted gets the path of the operation, and of each local service that it waits for
 */
export function waitList(signal, isWanted) {
  const element = el("section", { class: "card open-waits", "aria-label": "Waiting operations" });
  let drawn = "";

  function render() {
    const all = status.outage ? [] : [...status.rows.values()].flatMap((row) => row.waits ?? []);
    const waits = all.filter((wait) => isWanted(wait.path) || wait.services.some(({ path, host }) => !host && isWanted(path)));
    element.hidden = waits.length === 0;

    const key = JSON.stringify(waits);
    if (key === drawn) return;
    drawn = key;
    redraw(element, () => put(element, el("ul", {}, waits.map(renderWait))));
  }

  on("change", render, signal);
  render();
  return element;
}
