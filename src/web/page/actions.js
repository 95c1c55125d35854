// The commands on services. Each works on several services, and its dialog lists everything that it affects.

import { command, get, hasRole, toProblem } from "./api.js";
import { confirm, inform, toast } from "./dialog.js";
import { el, put } from "./dom.js";
import { isWithin, plural, viewLink } from "./format.js";
import { isDown, isSupervisor, status } from "./status.js";
import { button, problemText } from "./widgets.js";

/** @typedef {import("./api.js").Row} Row */
/** @typedef {"start" | "stop" | "restart" | "reload" | "signal" | "hold" | "release"} Action */
/** @typedef {{ stop: { stops: string[], stays_up: string[] },
 *   restart: { siblings: string[], restarts: string[], stops: string[] } }} Impact */

const isRunning = (/** @type {Row} */ row) => row.state === "up";

/**
 * The commands, with the rows that each applies to, its keyboard shortcut and the command that reverses it.
 *
 * @type {Record<Action, { label: string, done: string, appliesTo: (row: Row) => boolean, key?: string, inverse?: Action }>}
 */
const ACTIONS = {
  start: { label: "Start", done: "Started", key: "s", appliesTo: (row) => !isRunning(row) || (isSupervisor(row) && row.condition !== "healthy") },
  restart: { label: "Restart", done: "Restarted", key: "r", appliesTo: (row) => !isDown(row) },
  stop: { label: "Stop", done: "Stopped", key: "x", inverse: "start", appliesTo: (row) => !isDown(row) || row.next !== null },
  reload: { label: "Reload", done: "Reloaded", appliesTo: isRunning },
  signal: { label: "Signal", done: "Sent the signal to", appliesTo: isRunning },
  hold: { label: "Hold", done: "Held", key: "h", inverse: "release", appliesTo: (row) => !row.held },
  release: { label: "Release", done: "Released", key: "h", appliesTo: (row) => Boolean(row.held) },
};
const NAMES = /** @type {Action[]} */ (Object.keys(ACTIONS));
const SIGNALS = ["SIGHUP", "SIGUSR1", "SIGUSR2", "SIGINT", "SIGTERM", "SIGQUIT", "SIGABRT", "SIGKILL", "SIGSTOP", "SIGCONT"];
const HOLD_TIMES = [["", "until released"], ["15m", "15 minutes"], ["1h", "1 hour"], ["8h", "8 hours"]];

/**
 * Asks the daemon what a stop or restart of `path` would affect.
 *
 * @param {string} path
 * @returns {Promise<Impact>}
 */
export async function impactOf(path) {
  return get("/v1/impact", { path }).catch(async () => {
    // A daemon of an earlier release reports only the siblings.
    const { goes_along: siblings = [], stays_up = [] } = await get(`/v1/show/${encodeURI(path)}`);
    return { stop: { stops: runningBelow([path]), stays_up }, restart: { siblings, restarts: runningBelow([path, ...siblings]), stops: [] } };
  });
}

/** Returns the running services at or below these paths. @param {string[]} paths */
function runningBelow(paths) {
  const running = [...status.rows.values()].filter((row) => !isSupervisor(row) && row.pid !== null);
  return running.map((row) => row.path).filter((path) => paths.some((ancestor) => isWithin(path, ancestor)));
}

/**
 * Returns the paths to which an action is sent, in start order.
 *
 * @param {Action} action
 * @param {string[]} paths
 */
function targetsOf(action, paths) {
  // Only processes can be reloaded or signalled, so a supervisor stands for its services.
  if (action === "reload" || action === "signal") return runningBelow(paths);
  const chosen = new Set(paths.filter((path) => applies(action, path)));
  const hasChosenAncestor = (/** @type {string} */ path) =>
    [...path.matchAll(/\//g)].some((slash) => chosen.has(path.slice(0, slash.index)));
  const includesChildren = action === "stop" || action === "restart";
  return [...status.rows.keys()].filter((path) => chosen.has(path) && !(includesChildren && hasChosenAncestor(path)));
}

/**
 * @param {Action} action
 * @param {string} path
 */
function applies(action, path) {
  const row = status.rows.get(path);
  return row !== undefined && ACTIONS[action].appliesTo(row);
}

/**
 * Renders a titled list of paths, or nothing if it is empty.
 *
 * @param {string} title
 * @param {Iterable<string>} paths
 */
function pathList(title, paths, className = "") {
  const items = [...new Set(paths)].map((path) => el("li", {}, path));
  return items.length > 0 && el("div", { class: `impact ${className}` }, el("h3", {}, `${title} (${items.length})`),
    el("ul", { tabindex: items.length > 8 && 0, "aria-label": title }, items));
}

/**
 * Describes what an action will do.
 *
 * @param {Action} action
 * @param {string[]} targets
 * @param {Impact[]} impacts the impact of each target, for a stop or restart
 * @param {boolean} only whether a restart leaves the siblings alone
 */
function describeEffects(action, targets, impacts, only) {
  const note = (/** @type {string} */ text) => el("p", { class: "muted" }, text);
  const isTarget = (/** @type {string} */ path) => targets.some((target) => isWithin(path, target));
  if (action === "stop") {
    const stops = impacts.flatMap((impact) => impact.stop.stops);
    const dependents = impacts.flatMap((impact) => impact.stop.stays_up).filter((path) => !isTarget(path));
    return [pathList("Stops", stops, "severe"), pathList("Keeps running without its dependency", dependents, "notable"),
      note("Nothing else stops. Stopped services stay down until you start them.")];
  }
  if (action === "restart") {
    const restarts = impacts.flatMap((impact) => impact.restart.restarts);
    const others = only ? [] : restarts.filter((path) => !isTarget(path));
    const stops = only ? [] : impacts.flatMap((impact) => impact.restart.stops);
    return [pathList("Restarts", restarts.filter(isTarget)), pathList("Also stops and restarts", others, "notable"),
      pathList("Also stops, and does not start again", stops, "severe"), others.length + stops.length === 0 && note("Nothing else stops.")];
  }
  const notes = {
    start: "Nothing is stopped.",
    reload: "Each service rereads its own configuration. Nothing is stopped.",
    signal: "The signal goes to the main process. If that exits, its supervisor treats it like any other exit.",
    hold: "Automatic restarts are suspended. Nothing is stopped.",
    release: "Automatic restarts resume. Nothing is stopped.",
    stop: "", restart: "",
  };
  const siblings = impacts.flatMap((impact) => [...impact.restart.restarts, ...impact.restart.stops]).filter((path) => !isTarget(path));
  return [pathList("Applies to", targets), pathList("Also stops if the signal causes a restart", siblings, "notable"), note(notes[action])];
}

/**
 * Opens the dialog for an action on these paths.
 *
 * @param {Action} action
 * @param {string[]} paths
 * @param {() => void} [onDone]
 */
export async function perform(action, paths, onDone) {
  const { label, done, inverse } = ACTIONS[action];
  const targets = targetsOf(action, paths);
  if (targets.length === 0) return toast(`There is nothing to ${action}.`);
  const [first] = targets;
  const isTree = !first.includes("/");
  const areServices = targets.every((path) => status.rows.get(path)?.kind !== "supervisor");
  const subject = targets.length > 1 ? plural(targets.length, areServices ? "service" : "item") : isTree ? `the whole tree ${first}` : first;
  /** @type {Impact[]} */
  let impacts = [];
  try {
    if (["stop", "restart", "signal"].includes(action)) impacts = await Promise.all(targets.map(impactOf));
  } catch (error) {
    return inform(`${label} ${subject}`, problemText(toProblem(error)));
  }

  const effects = el("div");
  const describe = () => put(effects, describeEffects(action, targets, impacts, only.checked));
  const only = el("input", { type: "checkbox", onchange: describe });
  describe();
  const hasSiblings = action === "restart" && impacts.some((impact) => impact.restart.siblings.length > 0);
  const select = (/** @type {string} */ name, /** @type {string[][]} */ options) =>
    el("select", { name }, options.map(([value, text]) => el("option", { value }, text ?? value)));
  const fields = action === "hold" ? [{ label: "Duration", field: select("for", HOLD_TIMES) }]
    : action === "signal" ? [{ label: "Signal", field: select("signal", SIGNALS.map((name) => [name])) }] : [];
  const stopCount = new Set(impacts.flatMap((impact) => impact.stop.stops)).size;
  const skipped = paths.filter((path) => !targets.some((target) => isWithin(path, target) || isWithin(target, path)));
  // Services stop in the reverse of their start order. A second attempt continues where the first one failed.
  const pending = new Set(action === "stop" ? targets.toReversed() : targets);

  /** @type {import("./dialog.js").Confirmation["run"]} */
  async function run(values, onStep) {
    const problems = [];
    for (const path of pending) {
      const problem = await command(action, { path, only: only.checked || undefined, ...values }, onStep);
      if (problem) {
        problems.push(problem);
        // After a failed restart, restarting more services could take all of them down.
        if (action === "restart") break;
        continue;
      }
      pending.delete(path);
      if (action === "restart" && !only.checked) {
        const { siblings, restarts } = impacts[targets.indexOf(path)].restart;
        const wasRestarted = (/** @type {string} */ sibling) => restarts.some((service) => isWithin(service, sibling));
        siblings.filter(wasRestarted).forEach((sibling) => pending.delete(sibling));
      }
    }
    if (problems.length > 0) {
      const errors = problems.map((problem) => problem.error);
      if (targets.length > 1) errors.push(`Not done: ${[...pending].join(", ")}`);
      return { error: errors.join("\n"), hint: problems[0].hint };
    }
    toast(`${done} ${subject}.`, inverse && (() => perform(inverse, targets)));
    onDone?.();
    return null;
  }

  confirm({
    title: `${label} ${subject}`, fields, run, isDestructive: action === "stop",
    button: action === "stop" && stopCount > 1 ? `Stop ${plural(stopCount, "service")}` : label,
    details: [effects, pathList(`Skipped, because there is nothing to ${action}`, skipped),
      hasSiblings && el("label", { class: "inline" }, only, "Do not restart siblings")],
  });
}

/**
 * Returns the buttons for the actions that apply to any of these paths.
 *
 * @param {string[]} paths
 * @param {() => void} [onDone]
 */
export function actionButtons(paths, onDone) {
  const offered = NAMES.filter((action) => hasRole("operator") && paths.some((path) => applies(action, path)));
  return offered.map((action) => {
    const { label, key } = ACTIONS[action];
    return button(label, () => perform(action, paths, onDone), { title: key && `Shortcut: ${key}`, "aria-keyshortcuts": key });
  });
}

/**
 * Handles the keyboard shortcut of an action on these paths, and returns whether `key` is one.
 *
 * @param {string} key
 * @param {string[]} paths
 * @param {() => void} [onDone]
 */
export function handleActionKey(key, paths, onDone) {
  if (paths.length === 0) return false;
  if (key === "l") {
    location.hash = viewLink("logs", { path: paths.join(",") });
    return true;
  }
  const candidates = NAMES.filter((action) => ACTIONS[action].key === key && hasRole("operator"));
  const action = candidates.find((name) => paths.some((path) => applies(name, path))) ?? candidates[0];
  if (action) void perform(action, paths, onDone);
  return action !== undefined;
}
