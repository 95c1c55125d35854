// The view that previews changes to the tree files, applies them, lists the revisions and rolls back.
//
// An apply is sent with the digest of the preview in its dialog. The daemon refuses it if anything has changed
// since, and the dialog then shows the new preview.

import { command, get, hasRole, toProblem } from "./api.js";
import { confirm, inform, toast } from "./dialog.js";
import { el, put, redraw } from "./dom.js";
import { dateTime, localTimes, plural } from "./format.js";
import { isDown, status } from "./status.js";
import { button, problemText } from "./widgets.js";

/** @typedef {import("./api.js").Problem} Problem */
/** @typedef {{ key: string, from: string | null, to: string | null }} ValueChange */
/** @typedef {{ path: string, supervisor: boolean, what: "stay" | "restart" | "start" | "stop", with: string | null,
 *   changed: { key: string, effect: "now" | "next_start" | "restart", place: string | null }[],
 *   values?: ValueChange[] }} PathChange */
/** @typedef {{ tree: string, paths: PathChange[], digest?: string }} Forecast */
/** @typedef {{ tree: string, number: number, at: string, by: string, state: string, error: string | null, change: string,
 *   message: string | null, notices: string[], rollback_target?: boolean }} Revision */
/** @typedef {{ trees: string[], forecasts: Forecast[], problem: Problem | null, revisions?: Revision[] }} Preview */

const EFFECTS = { now: "changes immediately", next_start: "changes at its next start", restart: "differs" };

/** Returns the paths that an apply would affect. @param {Forecast[]} forecasts */
export function affectedPaths(forecasts) {
  return forecasts.flatMap((forecast) => forecast.paths).filter((path) => path.what !== "stay" || path.changed.length > 0 || path.values);
}

/** Describes what happens to a path. A service that the apply leaves alone may be down. @param {PathChange} change */
function outcomeOf({ path, what }) {
  if (what !== "stay") return what;
  const row = status.rows.get(path);
  return row && isDown(row) ? "stay down" : "stay up";
}

/**
 * Renders the old and new value of a key.
 *
 * @param {ValueChange} value
 * @param {string} heading the key above, which is not repeated
 */
function renderValue(value, heading) {
  return el("div", { class: "diff" }, value.key !== heading ? [el("code", {}, value.key), " "] : [],
    value.from === null ? "nothing" : el("del", {}, value.from), " → ", value.to === null ? "nothing" : el("ins", {}, value.to));
}

/** @param {PathChange} change */
function renderPath(change) {
  const { path, what, with: cause, changed, values = [] } = change;
  // Without a restart, a key that needs one takes effect later.
  const effects = what === "stay" ? { ...EFFECTS, restart: EFFECTS.next_start } : EFFECTS;
  const belongsTo = (/** @type {ValueChange} */ value, /** @type {string} */ key) => value.key === key || value.key.startsWith(`${key}.`);
  const keys = changed.map(({ key, effect, place }) => el("li", {}, el("code", {}, key), ` ${effects[effect]}`,
    place && el("span", { class: "muted" }, ` ${place}`), values.filter((value) => belongsTo(value, key)).map((value) => renderValue(value, key))));
  const others = values.filter((value) => !changed.some(({ key }) => belongsTo(value, key)));
  keys.push(...others.map((value) => el("li", {}, el("code", {}, value.key), renderValue(value, value.key))));
  const colour = { stay: "stopped", restart: "degraded", start: "healthy", stop: "failed" }[what];
  return el("li", {}, el("strong", {}, path), " ", el("span", { class: `pill condition-${colour}` }, `will ${outcomeOf(change)}`),
    cause && ` with ${cause}`, keys.length > 0 && el("ul", {}, keys));
}

/** @param {Forecast[]} forecasts */
function renderForecasts(forecasts) {
  const affected = affectedPaths(forecasts);
  if (affected.length === 0) return [el("p", {}, "Nothing would change.")];
  const services = forecasts.flatMap((forecast) => forecast.paths).filter((path) => !path.supervisor);
  const totals = ["restart", "start", "stop", "stay up", "stay down"].flatMap((outcome) => {
    const count = services.filter((path) => outcomeOf(path) === outcome).length;
    return count > 0 ? `${plural(count, "service")} will ${outcome}` : [];
  });
  return [el("p", {}, totals.join(", ")), el("ul", { class: "forecast" }, affected.map(renderPath))];
}

/** @param {Revision[]} revisions */
function renderRevisions(revisions) {
  if (revisions.length === 0) return [];
  const heading = el("tr", {}, ["Revision", "When", "By", "Result", "Change"].map((text) => el("th", {}, text)));
  const rows = revisions.map(({ tree, number, at, by, state, error, change, message }) => el("tr", {},
    [`${tree} ${number}`, dateTime(Date.parse(at)), by, error ? `${state}: ${error}` : state, message ? `${change} “${message}”` : change]
      .map((text) => el("td", {}, text))));
  const notices = revisions.flatMap((revision) => revision.notices).map((text) => el("p", { class: "muted" }, `Note: ${text}`));
  return [el("h3", {}, "Revisions"), el("div", { class: "scrollable" }, el("table", {}, heading, rows)), ...notices];
}

/**
 * Asks the daemon what an apply or a rollback would do.
 *
 * @param {"apply" | "rollback"} name
 * @param {import("./api.js").Query} query
 */
async function dryRun(name, query) {
  /** @type {import("./api.js").Step[]} */
  const steps = [];
  const problem = await command(name, { ...query, dry_run: true }, (step) => steps.push(step));
  const notices = steps.filter((step) => step.what === "fact").filter((event) => event.fields?.notice);
  return { forecasts: steps.filter((step) => step.what === "forecast"), notices, problem };
}

/**
 * Opens the dialog for an apply or a rollback, with a fresh preview.
 *
 * @param {"apply" | "rollback"} name
 * @param {string} title
 * @param {{ tree: string, to?: number }} target
 * @param {() => unknown} onDone
 */
async function confirmChange(name, title, target, onDone) {
  const other = el("input", { type: "checkbox", onchange: refresh });
  const environment = el("select", { onchange: refresh },
    [["", "Choose …"], ["current", "Keep the current values"], ["stored", "Bring back the older values"]].map(([value, text]) => el("option", { value }, text)));
  const isRollback = name === "rollback";
  const query = () => (isRollback ? { ...target, environment: environment.value, exact: !other.checked } : target);

  // A rollback that is refused only until the operator decides gets its dialog, with these choices.
  const permissive = await dryRun(name, isRollback ? { ...target, environment: "stored", exact: false } : target);
  if (permissive.problem) return inform(title, problemText(permissive.problem));
  const older = permissive.notices.map((notice) => notice.fields?.older_variables).find(Boolean);
  const hasOtherFiles = isRollback && (await dryRun(name, { ...query(), environment: "stored" })).problem;
  let shown = isRollback ? await dryRun(name, query()) : permissive;

  const render = () => (shown.problem ? [problemText(shown.problem)]
    : [...shown.notices.map(({ text }) => el("p", { class: "muted" }, localTimes(text))), ...renderForecasts(shown.forecasts)]);
  const preview = el("div", {}, render());

  /** Shows the current preview, and returns whether it differs from the last one. */
  async function refresh() {
    const before = JSON.stringify(shown.forecasts);
    shown = await dryRun(name, query());
    put(preview, render());
    return JSON.stringify(shown.forecasts) !== before;
  }

  /** @type {import("./dialog.js").Confirmation["run"]} */
  async function run(values, onStep) {
    const expect = shown.forecasts[0]?.digest;
    const hint = "Review the new preview above before you confirm again.";
    // A preview that has failed has no digest, so the previews are compared here.
    if (!expect && (await refresh())) return { error: "cannot apply: the preview is out of date", hint };

    const problem = await command(name, { ...query(), ...values, expect }, onStep);
    onDone();
    if (!problem) toast(name === "apply" ? "Applied the changes." : `Rolled back ${target.tree} to revision ${target.to}.`);
    else if (await refresh()) return { ...problem, hint: [problem.hint, hint].filter(Boolean).join("\n") };
    return problem;
  }

  const choices = [
    hasOtherFiles && el("label", { class: "inline" }, other, "Start the files that are on disk"),
    typeof older === "string" && el("label", {}, `Values of ${older}`, environment),
  ];
  confirm({ title, button: isRollback ? "Roll back" : "Apply", details: [preview, ...choices], run });
}

/**
 * @param {AbortSignal} signal
 * @param {(previews: Preview[]) => void} onLoad
 * @returns {import("./main.js").View}
 */
export function changesView(signal, onLoad) {
  const body = el("div", {}, el("p", {}, "Reading the tree files …"));

  /** The request names the revision, so that it cannot go to another one than the button did. @param {Revision} revision */
  function rollbackButton({ tree, number }) {
    const title = `Roll back ${tree} to revision ${number}`;
    return button(`${title} …`, () => confirmChange("rollback", title, { tree, to: number }, load));
  }

  /** Renders the changes for the trees of one daemon. @param {Preview} preview */
  function renderDaemon({ trees, forecasts, problem, revisions = [] }) {
    const [name, tree] = [trees.join(", "), trees[0]];
    const hasChanges = affectedPaths(forecasts).length > 0;
    const content = problem ? [problemText(problem), el("p", {}, "Nothing was changed, and no service was stopped or started.")]
      : hasChanges ? renderForecasts(forecasts) : [el("p", {}, "The running tree matches its file.")];
    const buttons = !hasRole("admin") ? hasChanges && el("p", { class: "muted" }, "Applying changes requires the admin role.")
      : tree && el("div", { class: "actions" },
        hasChanges && button("Apply …", () => confirmChange("apply", `Apply ${name}`, { tree }, load), { class: "primary" }),
        revisions.filter((revision) => revision.rollback_target).map(rollbackButton));
    return el("section", { class: "card padded" }, el("h2", {}, name || "Other trees"), content, buttons, renderRevisions(revisions));
  }

  async function load() {
    try {
      const previews = /** @type {Preview[]} */ (await get("/changes"));
      onLoad(previews);
      redraw(body, () => put(body, previews.map(renderDaemon)));
    } catch (error) {
      put(body, problemText(toProblem(error)));
    }
  }

  // The user has probably edited a file in another window.
  window.addEventListener("focus", load, { signal });
  void load();
  const heading = el("div", { class: "heading" }, el("h1", {}, "Changed tree files"), button("Refresh", load));
  return { element: el("div", { class: "changes" }, heading, body), title: "Changes" };
}
