// The one dialog: what is going to happen, an optional reason, and then what does happen, step by step.

import { byId, el, put } from "./dom.js";
import { change, Refused } from "./server.js";
import { clock, leaf, plain } from "./words.js";

/** @typedef {import("./server.js").Problem} Problem */

/** @returns {HTMLDialogElement} */
const dialog = () => /** @type {HTMLDialogElement} */ (byId("dialog"));

/**
 * Opens the dialog with this in it.
 *
 * @param {string} title
 * @param {...Node} body
 */
function show(title, ...body) {
  const close = el("button", { type: "button", onclick: () => dialog().close() }, "Close");
  put(dialog(), el("h2", { id: "dialog-title" }, title), body, el("div", { class: "buttons" }, close));
  dialog().showModal();
}

/**
 * A problem and its remedy.
 *
 * @param {Problem} problem
 */
export function problemText(problem) {
  return el("div", { class: "problem", role: "alert" }, el("p", {}, problem.error),
    problem.hint && el("p", { class: "hint" }, problem.hint));
}

/**
 * @param {unknown} error
 * @returns {Problem}
 */
export function asProblem(error) {
  return error instanceof Refused ? error.problem : { error: `cannot reach the console: ${String(error)}` };
}

/**
 * Asks for a reason, has it done, and shows how it goes. It closes by itself when all went well.
 *
 * @param {{ title: string, verb: string, query: Record<string, string | boolean | undefined>, button: string,
 *   about?: (Node | string)[], fields?: { label: string, field: HTMLInputElement | HTMLSelectElement }[],
 *   text?: boolean, done?: () => void }} wish `fields`: of texts those that were changed are sent
 */
function wish({ title, verb, query, button, about = [], fields = [], text = true, done }) {
  const reason = el("input", { name: "reason", autocomplete: "off", maxlength: 500, placeholder: "recorded in the event log" });
  const steps = el("ol", { class: "steps", "aria-live": "polite" });
  const first = el("button", { class: "first" }, button);
  const cancel = el("button", { type: "button", onclick: () => dialog().close() }, "Cancel");
  const submit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    first.disabled = true;
    put(cancel, "Close");
    put(steps);
    /** @type {Problem | null} */
    let problem;
    try {
      const filled = fields.map(({ field }) => field)
        .filter((field) => !(field instanceof HTMLInputElement) || field.value !== field.defaultValue);
      const all = {
        ...query, text: text ? reason.value : undefined,
        ...Object.fromEntries(filled.map((field) => [field.name, field.value.trim()])),
      };
      problem = await change(verb, all, (step) => {
        if (step.what === "fact") {
          steps.append(el("li", {}, el("time", {}, clock(step.at)), " ", leaf(step.path), ": ", step.text));
        }
        if (step.what === "outcome" && step.problem && step.lines.length > 0) {
          steps.append(el("li", {}, el("pre", {}, step.lines.map((line) => `${plain(line.text)}\n`))));
        }
        steps.lastElementChild?.scrollIntoView({ block: "nearest" });
      });
    } catch (error) {
      problem = asProblem(error);
    }
    done?.();
    if (problem) {
      steps.after(problemText(problem));
    } else if (first.isConnected) {
      // Closed before that, the dialog may be about something else by now.
      dialog().close();
    }
  };
  put(dialog(), el("form", { onsubmit: submit }, el("h2", { id: "dialog-title" }, title), about,
    fields.map(({ label, field }) => el("label", {}, label, field)), text && el("label", {}, "Reason", reason), steps,
    el("div", { class: "buttons" }, cancel, first)));
  dialog().showModal();
  const typed = fields.map(({ field }) => field).find((field) => field instanceof HTMLInputElement);
  (typed ?? (text ? reason : first)).focus();
}

export const ask = { show, wish };
