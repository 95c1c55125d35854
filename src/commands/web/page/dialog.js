// The modal dialog, and the message that reports a finished command.

import { byId, el, put } from "./dom.js";
import { basename, time } from "./format.js";
import { button, outputLines, problemText } from "./widgets.js";

/**
 * A command that needs confirmation. `run` gets the values of the fields, and the reason as `text`. A text
 * field is included only if it was changed.
 *
 * @typedef {{ title: string, button: string, dismiss?: string, isDestructive?: boolean, details?: import("./dom.js").Child[],
 *   fields?: { label: string, field: HTMLInputElement | HTMLSelectElement }[], reason?: boolean,
 *   run: (values: import("./api.js").Query, onStep: (step: import("./api.js").Step) => void) =>
 *     Promise<import("./api.js").Problem | null> }} Confirmation
 */

/** How long the message about a finished command stays, in ms. */
const TOAST_TIME = 12_000;

const dialog = /** @type {HTMLDialogElement} */ (byId("dialog"));
let toastTimer = 0;

export const isDialogOpen = () => dialog.open;
export const closeDialog = () => dialog.close();

/**
 * Shows information.
 *
 * @param {string} title
 * @param {...Node} body
 */
export function inform(title, ...body) {
  put(dialog, el("h2", { id: "dialog-title" }, title), body,
    el("div", { class: "buttons" }, button("Close", () => dialog.close())));
  dialog.showModal();
}

/**
 * Asks for confirmation, runs the command and shows its progress. The dialog closes if the command succeeds.
 * Otherwise the user can correct the fields and try again.
 *
 * @param {Confirmation} confirmation
 */
export function confirm({ title, button: label, dismiss = "Cancel", isDestructive, details = [], fields = [], reason = true, run }) {
  const reasonField = el("input", { name: "text", autocomplete: "off", maxlength: 500, placeholder: "Optional; recorded in the event log" });
  const labelled = reason ? [...fields, { label: "Reason", field: reasonField }] : fields;
  const steps = el("div", { class: "steps", role: "log", tabindex: 0, "aria-label": "Progress", hidden: true });
  const error = el("div");
  const submit = el("button", { class: isDestructive ? "danger" : "primary" }, label);
  const cancel = button(dismiss, () => dialog.close());

  /** @param {import("./api.js").Step} step */
  function showStep(step) {
    if (step.what === "fact") steps.append(el("div", {}, el("time", {}, time(step.at)), ` ${basename(step.path)}: ${step.text}`));
    else if (step.what === "outcome" && step.problem && step.lines.length > 0) steps.append(outputLines(step.lines));
    else return;
    if (step.what === "fact" && step.kind === "deferred") {
      put(error, el("p", { class: "muted" }, "The operation keeps waiting if you close this dialog or the page. The overview lists it, with buttons to cancel it or to go ahead now."));
    }
    steps.hidden = false;
    steps.scrollTop = steps.scrollHeight;
  }

  /** @param {Event} event */
  async function onsubmit(event) {
    event.preventDefault();
    if (submit.disabled) return;
    submit.disabled = true;
    put(cancel, "Close");
    put(steps);
    put(error);
    const filled = labelled.map(({ field }) => field)
      .filter((field) => !(field instanceof HTMLInputElement) || field.value !== field.defaultValue);
    const problem = await run(Object.fromEntries(filled.map((field) => [field.name, field.value.trim()])), showStep);
    submit.disabled = false;
    // The user may have closed the dialog, and it may show something else by now.
    if (!submit.isConnected || !dialog.open) {
      if (problem) toast(problem.error);
    } else if (problem) {
      put(error, problemText(problem));
    } else {
      dialog.close();
    }
  }

  put(dialog, el("form", { onsubmit }, el("h2", { id: "dialog-title" }, title), details,
    labelled.map((one) => el("label", {}, one.label, one.field)), steps, error, el("div", { class: "buttons" }, cancel, submit)));
  dialog.showModal();
  (labelled.find(({ field }) => field instanceof HTMLInputElement)?.field ?? submit).focus();
}

/**
 * Shows a message for a few seconds. A message that offers an undo stays until it is dismissed or replaced.
 *
 * @param {string} text
 * @param {() => unknown} [undo]
 */
export function toast(text, undo) {
  const element = byId("toast");
  const dismiss = () => put(element);
  put(element, el("span", {}, text), undo && button("Undo", () => (dismiss(), undo())), button("Dismiss", dismiss));
  window.clearTimeout(toastTimer);
  if (!undo) toastTimer = window.setTimeout(dismiss, TOAST_TIME);
}
