// The commands on services. Each works on several services, and its dialog lists everything that it affects.
// The daemon decides which commands apply and how each is undone.

import { command, get, hasRole, toProblem } from "./api.js";
import { confirm, inform, toast } from "./dialog.js";
import { el, put, throttled } from "./dom.js";
import { basename, isWithin, plural, viewLink } from "./format.js";
import { isFromHistory, isSupervisor, on, status } from "./status.js";
import { button, problemText } from "./widgets.js";

/** @typedef {"start" | "stop" | "restart" | "reload" | "signal" | "hold" | "release"} Action */
/** @typedef {{ awaited: string[], cut: string[] }} Work */
/** @typedef {{ stop: { stops: string[], stays_up: string[], work?: Work },
 *   restart: { siblings: string[], with_only?: string[], restarts: string[], starts?: string[], stops: string[], work?: Work, work_with_only?: Work },
 *   crash?: { restarts: string[], stops: string[] } }} Impact */
/** @typedef {{ path: string, actions: Action[], undo: Partial<Record<Action, Action>>, job: boolean }} Offer */

/** The commands, with their labels and keyboard shortcuts. @type {Record<Action, { label: string, done: string, key?: string }>} */
const ACTIONS = {
  start: { label: "Start", done: "Started", key: "s" },
  restart: { label: "Restart", done: "Restarted", key: "r" },
  stop: { label: "Stop", done: "Stopped", key: "x" },
  reload: { label: "Reload", done: "Reloaded" },
  signal: { label: "Signal", done: "Sent the signal to" },
  hold: { label: "Hold", done: "Held", key: "h" },
  release: { label: "Release", done: "Released", key: "h" },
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
    // The daemon of the small build reports only the siblings.
    const { goes_along: siblings = [], stays_up = [] } = await get(`/v1/show/${encodeURI(path)}`);
    return { stop: { stops: runningBelow([path]), stays_up }, restart: { siblings, restarts: runningBelow([path, ...siblings]), stops: [] } };
  });
}

/** Returns the running services at or below these paths. @param {string[]} paths */
function runningBelow(paths) {
  const running = [...status.rows.values()].filter((row) => !isSupervisor(row) && row.pid !== null);
  return running.map((row) => row.path).filter((path) => paths.some((ancestor) => isWithin(path, ancestor)));
}

/** Returns what operators have stopped below these paths. @param {string[]} paths */
function stoppedBelow(paths) {
  const stopped = [...status.rows.values()].filter((row) => row.state === "stopped" && row.cause?.kind === "stopped");
  return stopped.map((row) => row.path).filter((path) => paths.some((ancestor) => isWithin(path, ancestor)));
}

/**
 * Asks the daemons which commands apply to these paths and to those below them. The result is in start order.
 *
 * @param {string[]} paths
 * @returns {Promise<Offer[]>}
 */
async function offersFor(paths) {
  const live = paths.filter((path) => !isFromHistory(path));
  return live.length === 0 ? [] : get("/v1/actions", { path: live.length === 1 ? live[0] : "" });
}

/**
 * Returns the children to which an action is sent, in start order.
 *
 * @param {Action} action
 * @param {string[]} paths
 * @param {Offer[]} offers
 */
function targetsOf(action, paths, offers) {
  const ancestors = (/** @type {string} */ path) => [...path.matchAll(/\//g)].map((slash) => path.slice(0, slash.index));
  const selected = new Set(paths);
  // Only processes receive signals, so a supervisor stands for its services.
  const isMeant = (/** @type {string} */ path) => selected.has(path) || (action === "signal" && ancestors(path).some((above) => selected.has(above)));
  const offered = offers.filter((offer) => offer.actions.includes(action) && isMeant(offer.path));
  const covered = new Set(["stop", "restart", "reload"].includes(action) ? offered.map((offer) => offer.path) : []);
  return offered.filter((offer) => !ancestors(offer.path).some((above) => covered.has(above)));
}

/** Returns a text that changes with the state of these paths or of anything below them. @param {string[]} paths */
async function fingerprint(paths) {
  const rows = /** @type {import("./api.js").Row[]} */ (await get("/v1/status"));
  const own = rows.filter((row) => paths.some((path) => isWithin(row.path, path)));
  return JSON.stringify(own.map((row) => [row.path, row.generation, row.state, row.reason, row.held]));
}

/**
 * Returns the function that undoes an action which has just been done, or `undefined` if the daemon knows no exact way.
 *
 * @param {Action} action
 * @param {Offer[]} offers the offers for the targets before the action
 */
async function prepareUndo(action, offers) {
  const [inverse, paths] = [offers[0].undo[action], offers.map((offer) => offer.path)];
  if (!inverse || offers.some((offer) => offer.undo[action] !== inverse)) return undefined;
  const after = await fingerprint(paths).catch(() => null);
  const check = () => fingerprint(paths).then(
    (current) => (current === after ? null : { error: `cannot undo the ${action}: the state has changed since`, hint: "check the status, and choose a command" }),
    toProblem);
  return after === null ? undefined : async () => {
    const problem = await check();
    return problem ? inform("Undo", problemText(problem)) : perform(inverse, paths, undefined, check);
  };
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

/** Lists the work that a command waits for or cuts short. @param {(Work | undefined)[]} works one for each target */
function describeWork(works) {
  return [pathList("Waits for the work of", works.flatMap((work) => work?.awaited ?? []), "notable"),
    pathList("Cuts short the work of", works.flatMap((work) => work?.cut ?? []), "severe")];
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
      ...describeWork(impacts.map((impact) => impact.stop.work)),
      note("Nothing else stops. Stopped services stay down until you start them.")];
  }
  if (action === "restart") {
    const restarts = impacts.flatMap((impact) => impact.restart.restarts);
    const followers = impacts.flatMap((impact) => impact.restart.with_only ?? []);
    const isReached = (/** @type {string} */ path) => !only || isTarget(path) || followers.some((follower) => isWithin(path, follower));
    const others = restarts.filter((path) => !isTarget(path) && isReached(path));
    const starts = impacts.flatMap((impact) => impact.restart.starts ?? []).filter(isReached);
    const stops = impacts.flatMap((impact) => impact.restart.stops.filter((path) => !only || impact.stop.stops.includes(path)));
    return [pathList("Restarts", restarts.filter(isTarget)), pathList("Starts", starts), pathList("Also stops and restarts", others, "notable"),
      pathList("Also stops, and does not start again", stops, "severe"), others.length + stops.length === 0 && note("Nothing else stops."),
      ...describeWork(impacts.map(({ restart }) => (only ? restart.work_with_only : restart.work))),
      pathList("Stays stopped, as an operator has decided", stoppedBelow(targets))];
  }
  const notes = {
    start: "Nothing is stopped.",
    reload: "Each service rereads its own configuration. Nothing is stopped.",
    signal: "The signal goes to the main process. If that exits, its supervisor treats it like any other exit.",
    hold: "Automatic restarts are suspended. Nothing is stopped.",
    release: "Automatic restarts resume. Nothing is stopped.",
    stop: "", restart: "",
  };
  const siblings = impacts.flatMap(({ restart, crash = restart }) => [...crash.restarts, ...crash.stops]).filter((path) => !isTarget(path));
  return [pathList("Applies to", targets), pathList("Also stops if the signal causes a restart", siblings, "notable"), note(notes[action])];
}

/**
 * Opens the dialog for an action on these paths.
 *
 * @param {Action} action
 * @param {string[]} paths
 * @param {() => void} [onDone]
 * @param {() => Promise<import("./api.js").Problem | null>} [check] is called before the first command, and may refuse it
 */
async function perform(action, paths, onDone, check) {
  const { label, done } = ACTIONS[action];
  /** @type {Offer[]} */
  let offers;
  try {
    offers = targetsOf(action, paths, await offersFor(paths));
  } catch (error) {
    return inform(label, problemText(toProblem(error)));
  }
  const targets = offers.map((offer) => offer.path);
  if (targets.length === 0) return toast(`There is nothing to ${action}.`);
  const jobs = offers.filter((offer) => offer.job).map((offer) => offer.path);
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
  // The siblings of a child that is down have been running without it.
  const areDown = targets.every((path) => ["parked", "stopped"].includes(status.rows.get(path)?.state ?? ""));
  const only = el("input", { type: "checkbox", checked: action === "restart" && areDown, onchange: describe });
  describe();
  const hasSiblings = action === "restart" && !areDown && impacts.some((impact) => impact.restart.siblings.length > 0);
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
    const isFirstAttempt = pending.size === targets.length;
    const refusal = isFirstAttempt && (await check?.());
    if (refusal) return refusal;
    // The dialog may have been open for a long time, and an undo has to restore the state of this moment.
    const before = isFirstAttempt && targetsOf(action, targets, await offersFor(targets).catch(() => []));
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
    toast(`${done} ${subject}.`, before && before.length === targets.length ? await prepareUndo(action, before) : undefined);
    onDone?.();
    return null;
  }

  confirm({
    title: `${label} ${subject}`, fields, run, isDestructive: action === "stop",
    button: action === "stop" && stopCount > 1 ? `Stop ${plural(stopCount, "service")}` : label,
    details: [effects, action === "start" && pathList("Runs now, and then on its schedule", jobs, "notable"),
      action === "stop" && pathList("Leaves its schedule until a start, which also runs it", jobs, "notable"),
      pathList(`Skipped, because there is nothing to ${action}`, skipped),
      hasSiblings && el("label", { class: "inline" }, only, "Do not restart siblings")],
  });
}

/**
 * Returns the button that brings back a child that has failed. A supervisor is restarted, because its start would
 * also start the services that an operator has stopped below it.
 *
 * @param {string} path
 */
export function repairButton(path) {
  const action = status.rows.get(path)?.kind === "supervisor" ? "restart" : "start";
  return button(`${ACTIONS[action].label} ${basename(path)}`, () => perform(action, [path]), { class: "small primary" });
}

/**
 * Tracks which actions apply to the chosen paths, and calls `onChange` when that changes.
 *
 * @param {() => string[]} chosen
 * @param {() => void} onChange
 * @param {AbortSignal} signal
 * @param {() => void} [onDone]
 */
export function trackActions(chosen, onChange, signal, onDone) {
  /** @type {Offer[]} */
  let offers = [];
  let isLoading = false;
  let isOutdated = false;
  const canAct = () => !signal.aborted && !status.outage && hasRole("operator");

  /** @param {Offer[]} found */
  function show(found) {
    if (JSON.stringify(found) === JSON.stringify(offers)) return;
    offers = found;
    onChange();
  }

  const update = throttled(async () => {
    if (!canAct()) return show([]);
    // Changes can be more frequent than responses, so requests would pile up if they overlapped.
    isOutdated = isLoading;
    if (isLoading) return;

    isLoading = true;
    const found = await offersFor(chosen()).catch(() => []);
    isLoading = false;
    show(canAct() ? found : []);
    if (isOutdated) update();
  }, 100);
  on("change", update, signal);
  update();
  return {
    /** Asks again, because the choice has changed. */
    update,
    /** Returns the buttons for the actions that apply to any of the paths. */
    buttons() {
      const paths = chosen();
      return NAMES.filter((action) => targetsOf(action, paths, offers).length > 0).map((action) => {
        const { label, key } = ACTIONS[action];
        return button(label, () => perform(action, paths, onDone), { title: key && `Shortcut: ${key}`, "aria-keyshortcuts": key });
      });
    },
  };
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
  if (candidates.length === 0) return false;
  void offersFor(candidates.length > 1 ? paths : []).catch(() => []).then((offers) =>
    perform(candidates.find((name) => targetsOf(name, paths, offers).length > 0) ?? candidates[0], paths, onDone));
  return true;
}
