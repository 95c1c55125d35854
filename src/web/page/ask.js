// The modal dialog. It describes an action, asks for an optional reason, and then shows the progress step by
// step.

import { byId, el, put } from "./dom.js";
import { change, Refused } from "./server.js";
import { clock, leaf, plain } from "./words.js";

/** @typedef {import("./server.js").Problem} Problem */

/** @returns {HTMLDialogElement} */
const dialog = () => /** @type {HTMLDialogElement} */ (byId("dialog"));

/**
 * Opens the dialog with this title and content.
 *
 * @param {string} title
 * @param {...Node} body
 */
function show(title, ...body) {
  const close = el("button", { type: "button", onclick: () => dialog().close() }, "Close");
  put(dialog(), el("h2", { id: "dialog-title" }, title), body, el("div", { class: "buttons" }, close));
  dialog().showModal();
}

/** Renders an error message and its hint. @param {Problem} problem */
export function problemText(problem) {
  return el("div", { class: "problem", role: "alert" }, el("p", {}, problem.error),
    problem.hint && el("p", { class: "hint" }, problem.hint));
}

/**
 * Converts an exception into a problem that can be displayed.
 *
 * @param {unknown} error
 * @returns {Problem}
 */
export function asProblem(error) {
  return error instanceof Refused ? error.problem : { error: `cannot reach the console: ${String(error)}` };
}

/**
 * Asks for confirmation and a reason, sends the command, and shows its progress. The dialog closes if the
 * command succeeds. Text inputs in `fields` are only sent if they were changed.
 *
 * @param {{ title: string, verb: string, query: Record<string, string | boolean | undefined>, button: string,
 * about?: (Node | string)[], fields?: { label: string, field: HTMLInputElement | HTMLSelectElement }[],
 * text?: boolean, done?: () => void }} wish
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
      // Close only this form's dialog. If the user closed it earlier, it may show something else by now.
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
