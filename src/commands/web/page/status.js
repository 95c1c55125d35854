// Holds the latest status of all trees, and keeps it current from the console's live stream.

import { subscribe } from "./api.js";
import { throttled } from "./dom.js";
import { duration, isWithin, localTimes } from "./format.js";

/** @typedef {import("./api.js").Row} Row */
/** @typedef {import("./api.js").Problem} Problem */
/** @typedef {import("./api.js").Daemon} Daemon */
/** @typedef {import("./api.js").ProblemList} ProblemList */
/** @typedef {{ daemons: Daemon[], rows: Row[], silent: Problem | null, at: number, open: ProblemList }} Snapshot */
/** @typedef {{ change: void, resync: void, refused: void, event: import("./api.js").TreeEvent,
 *   samples: import("./api.js").Samples }} Notifications */

/** The bad conditions, most urgent first. @type {import("./api.js").Condition[]} */
export const PROBLEMS = ["failed", "unknown", "degraded"];
/** A daemon that is only being replaced is back within this many ms, so its absence is not reported earlier. */
const OUTAGE_DELAY = 700;
/** The interval in ms at which a hidden tab updates its title and icon. */
const HIDDEN_INTERVAL = 15_000;

export const status = {
  /** Whether any status has arrived yet. */
  isLoaded: false,
  /** @type {Daemon[]} */
  daemons: [],
  /** The rows by path, in start order, with supervisors before their children. @type {Map<string, Row>} */
  rows: new Map(),
  /** The open problems, worst first. @type {ProblemList["problems"]} */
  problems: [],
  /** @type {ProblemList["silences"]} */
  silences: [],
  /** Why the trees of some daemons are missing. @type {Problem | null} */
  silent: null,
  /**
   * Since when and why there is no current status. `problem` is `null` if the console itself does not answer.
   * `haveEnded` means that the trees are known to have stopped.
   *
   * @type {{ since: number, problem: Problem | null, haveEnded: boolean } | null}
   */
  outage: null,
  /** The problems of the daemons themselves, such as a failing alert channel. @type {{ trees: string[], text: string }[]} */
  warnings: [],
};

const notifications = new EventTarget();
/** How far the console's clock is ahead of the browser's, in ms. */
let clockOffset = 0;
/** The service whose resource usage is streamed, or `null` while there is no stream. @type {string | null} */
let followed = null;
let unsubscribe = () => {};
let outageTimer = 0;

/** Returns the current time on the console's clock. */
export function now() {
  return Date.now() + clockOffset;
}

/**
 * Calls `listener` until `signal` is aborted. `change` means that `status` has changed, and `resync` that
 * events may have been missed.
 *
 * @template {keyof Notifications} N
 * @param {N} name
 * @param {(detail: Notifications[N]) => void} listener
 * @param {AbortSignal} [signal]
 */
export function on(name, listener, signal) {
  notifications.addEventListener(name, (event) => listener(/** @type {CustomEvent} */ (event).detail), { signal });
}

/**
 * @param {keyof Notifications} name
 * @param {unknown} [detail]
 */
function notify(name, detail) {
  notifications.dispatchEvent(new CustomEvent(name, { detail }));
}

const notifyChange = throttled(() => notify("change"));

/** Follows the status and the resource usage of `path`. `null` ends the stream. @param {string | null} path */
export function follow(path) {
  if (path === followed) return;
  followed = path;
  connect();
}

/**
 * Opens the stream. A hidden tab closes it again as soon as it has the status, which leaves the connection to
 * visible windows.
 */
function connect() {
  unsubscribe();
  if (followed === null) return;
  unsubscribe = subscribe("/live", { path: followed }, {
    state(/** @type {Snapshot} */ snapshot) {
      const identity = (/** @type {Daemon[]} */ daemons) => daemons.map((daemon) => daemon.pid + daemon.started).join();
      const isReplaced = status.isLoaded && identity(status.daemons) !== identity(snapshot.daemons);
      window.clearTimeout(outageTimer);
      outageTimer = 0;
      clockOffset = snapshot.at - Date.now();
      Object.assign(status, { isLoaded: true, daemons: snapshot.daemons, silent: snapshot.silent, outage: null }, snapshot.open);
      status.rows = byPath(snapshot.rows);
      notify("change");
      notify("resync");
      if (document.hidden) unsubscribe();
      // The usage stream has ended with the old daemon.
      else if (isReplaced && followed) connect();
    },
    rows(/** @type {Row[]} */ rows) {
      for (const row of rows) status.rows.set(row.path, { runbook: status.rows.get(row.path)?.runbook, ...row });
      notifyChange();
    },
    problems(/** @type {ProblemList} */ open) {
      Object.assign(status, open);
      notifyChange();
    },
    warnings(warnings) {
      status.warnings = warnings;
      notifyChange();
    },
    fact: (event) => notify("event", event),
    samples: (samples) => notify("samples", samples),
    away: (problem) => reportOutage(problem, Date.now(), problem.rows, problem.open),
  }, (isRefused, lastHeard) => {
    reportOutage(null, lastHeard);
    if (isRefused) notify("refused");
  });
}

/** @param {Row[]} rows */
const byPath = (rows) => new Map(rows.map((row) => [row.path, row]));

/**
 * @param {Problem | null} problem
 * @param {number} since
 * @param {Row[]} [rows] what the console knows about the trees without their daemon
 * @param {ProblemList} [open] the problems of those trees
 */
function reportOutage(problem, since, rows = [], open) {
  if (document.hidden) unsubscribe();
  const report = () => {
    const roots = rows.filter((row) => !row.path.includes("/"));
    const haveEnded = roots.length > 0 && roots.every((root) => root.condition !== "unknown");
    const isNews = problem !== null && (!status.outage?.problem || status.outage.haveEnded !== haveEnded);
    status.outage = { since: status.outage && !status.outage.haveEnded ? status.outage.since : since, problem, haveEnded };
    if (problem) Object.assign(status, { warnings: [], daemons: status.daemons.map((daemon) => ({ ...daemon, trees: [] })) }, open);
    status.isLoaded = true;
    if (rows.length > 0) status.rows = byPath(rows);
    notifyChange();
    if (isNews) notify("resync");
  };
  if (status.outage) report();
  else outageTimer ||= window.setTimeout(report, OUTAGE_DELAY);
}

document.addEventListener("visibilitychange", () => (document.hidden ? unsubscribe() : connect()));
window.setInterval(() => document.hidden && connect(), HIDDEN_INTERVAL);
// Durations such as "up for 5 min" change without any update.
window.setInterval(notifyChange, 5000);

/** @param {Row} row */
export function isSupervisor(row) {
  return row.kind === "supervisor";
}

/** Returns whether a row has nothing running that could be stopped. @param {Row} row */
export function isDown(row) {
  return ["stopped", "parked", "done"].includes(row.state);
}

/** Returns whether a problem counts in the title and the tiles. @param {import("./api.js").OpenProblem} problem */
export function needsAttention(problem) {
  return !problem.silence && !problem.recovering;
}

/** Returns whether the rows are old, because the console or the daemon does not answer. */
export function isStale() {
  return status.outage !== null && !status.outage.haveEnded;
}

/** Returns whether no daemon runs a path, so that only its history is known. @param {string} path */
export function isFromHistory(path) {
  const runs = (/** @type {string} */ tree) => isWithin(path, tree) || isWithin(tree, path);
  return !status.daemons.some((daemon) => daemon.trees.some(runs));
}

/**
 * Returns the rows that the totals count: all services, and each supervisor that has a problem but no children
 * to show it.
 */
export function countedRows() {
  const rows = [...status.rows.values()];
  const isChildless = (/** @type {number} */ index) => !rows[index + 1]?.path.startsWith(`${rows[index].path}/`);
  return rows.filter((row, index) => !isSupervisor(row) || (PROBLEMS.includes(row.condition) && isChildless(index)));
}

/** Describes the state of a row in one clause, to be shown beside its condition. @param {Row} row */
export function describe(row) {
  // Durations stand still while the rows are old.
  const at = status.outage && isStale() ? status.outage.since + clockOffset : now();
  const remaining = row.next ? duration(Date.parse(row.next) - at) : "";
  const isJob = Boolean(row.job) && ["up", "done"].includes(row.state);
  const parts = [];
  if (row.busy) parts.push("busy");
  if (row.protection?.drained) parts.push("drained");
  if (row.protection?.never_busy) parts.push("not seen busy yet");
  if (row.held) parts.push(`held by ${row.held.by}${row.held.text ? `: ${row.held.text}` : ""}`);
  if (row.services && row.state === "up" && row.condition !== "unknown") parts.push(`${row.services.up} of ${row.services.total} up`);
  else if (row.condition !== "healthy") parts.push(row.condition_reason.replace(/^It is |^It /, "").replace(" (left down) until its next retry", "").replace(/^Its /, "its ").replace(/\.$/, ""));
  else if (isJob) parts.push(row.state === "up" ? "running" : row.reason);
  else if (row.state === "done") parts.push("completed");
  else parts.push(`up ${duration(Math.round((at - Date.parse(row.since)) / 1000) * 1000 || 1000)}`, row.status_text);
  if (remaining && isJob) parts.push(`next run in ${remaining}`);
  if (remaining && ["backoff", "parked"].includes(row.state)) parts.push(`next start in ${remaining}`);
  return localTimes(parts.filter(Boolean).join(" · "));
}
