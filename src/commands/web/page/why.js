// Explains the trees that gave up and whose daemon has exited.

import { get, toProblem } from "./api.js";
import { el, put } from "./dom.js";
import { dateTime, viewLink } from "./format.js";
import { isFromHistory, on, status } from "./status.js";
import { outputLines, problemText, serviceLink } from "./widgets.js";

/** @typedef {{ after: number, who: string, text: string, fact: import("./api.js").TreeEvent }} WhyStep */
/**
 * The answer of `woodward why`. The last two fields are only present if it comes from the history.
 *
 * @typedef {{ answer: string, facts: WhyStep[], left_out: number, next: string | null,
 *   lines: import("./api.js").Line[], last_seen?: number, start_command?: string | null }} Why
 */

/**
 * Asks why a path is in its state. Times in the answer are in the browser's zone.
 *
 * @param {string} path
 * @returns {Promise<Why>}
 */
export function askWhy(path) {
  return get("/v1/why", { path, zone: -new Date().getTimezoneOffset() * 60 });
}

/** Explains how to start a tree again, if the answer comes from the history. @param {Why} why */
export function howToStart({ last_seen: lastSeen, start_command: command }) {
  return lastSeen !== undefined && el("div", { class: "how-to-start" },
    el("p", {}, `The tree's daemon was last seen at ${dateTime(lastSeen)}, so the console cannot start it. Fix the cause, and run this command on the host:`),
    el("pre", { class: "command" }, command ?? "woodward run -d FILE"),
    el("p", { class: "muted" }, "If systemd runs the tree, start its unit instead, such as ", el("code", {}, "systemctl start woodward"), "."));
}

/**
 * Creates the overview's cards for these trees.
 *
 * @param {AbortSignal} signal
 * @param {(row: import("./api.js").Row) => boolean} isWanted
 */
export function treesThatGaveUp(signal, isWanted) {
  const element = el("div");
  let shown = "";

  /** @param {import("./api.js").Row} root */
  function card({ path, condition_reason: reason }) {
    const body = el("div", {}, el("p", { class: "answer" }, reason));
    askWhy(path).then(
      (why) => put(body, el("p", { class: "answer" }, why.answer), why.lines.length > 0 && outputLines(why.lines.slice(-5)), howToStart(why)),
      (error) => body.append(problemText(toProblem(error))));
    return el("section", { class: "card padded gave-up" },
      el("div", { class: "card-title" }, el("h2", {}, `${path} is not running`),
        el("span", { class: "links" }, serviceLink(path, "Why"), el("a", { href: viewLink("incidents", { path }) }, "Its incidents"),
          el("a", { href: viewLink("logs", { path }) }, "Its logs"))), body);
  }

  function render() {
    const roots = [...status.rows.values()].filter((row) => !row.path.includes("/") && row.condition === "failed" && isFromHistory(row.path) && isWanted(row));
    const key = roots.map((root) => root.path + root.since).join();
    if (key !== shown) put(element, roots.map(card));
    shown = key;
  }

  on("change", render, signal);
  render();
  return element;
}
