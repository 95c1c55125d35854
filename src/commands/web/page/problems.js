// The list of open problems and silences. The daemons decide what is on it, and the page adds nothing.

import { repairButton } from "./actions.js";
import { command, hasRole, hostOf } from "./api.js";
import { confirm, toast } from "./dialog.js";
import { el, put, redraw, setText } from "./dom.js";
import { escalationSteps } from "./escalation.js";
import { dateTime, duration, localTimes, plural } from "./format.js";
import { isFromHistory, now, on, status } from "./status.js";
import { button, conditionPill, outputLines, runbookLink, serviceLink } from "./widgets.js";

/** @typedef {import("./api.js").OpenProblem} OpenProblem */
/** @typedef {import("./api.js").Silence} Silence */

const DEFAULT_SILENCE = "2h";
/** The number of problems that are shown before a click, and the number of affected paths that are named. */
const FIRST_PROBLEMS = 5;
const FIRST_AFFECTED = 5;

/** Names what a silence covers. An empty path stands for the whole daemon of `tree`. @param {{ path: string, tree: string }} target */
const subjectOf = ({ path, tree }) => path || `all problems of the daemon of ${tree}`;

/**
 * @param {"silence" | "unsilence"} name
 * @param {{ path: string, tree: string }} target
 * @param {import("./api.js").Query} values
 */
async function send(name, target, values) {
  const failure = await command(name, { ...(target.path ? { path: target.path } : { tree: target.tree, all: true }), ...values });
  if (!failure) toast(`${name === "silence" ? "Silenced" : "Ended the silence of"} ${subjectOf(target)}.`);
  return failure;
}

/** @param {{ path: string, tree: string }} target */
const canAct = ({ tree }) => hasRole("operator") && !status.outage && !isFromHistory(tree);

/**
 * Returns the button that starts a silence, unless the user may not or no daemon would keep it.
 *
 * @param {{ path: string, tree: string }} target
 * @param {Record<string, unknown>} [attributes]
 */
export function silenceButton(target, label = "Silence", attributes = {}) {
  const open = () => {
    const field = el("input", { name: "for", value: DEFAULT_SILENCE, required: true, autocomplete: "off", autocapitalize: "none" });
    confirm({
      title: `Silence ${subjectOf(target)}`, button: "Silence", fields: [{ label: "Duration, such as 45m, 1h30m or 7d", field }],
      details: [el("p", { class: "muted" }, "No alerts are sent for the problems that begin here, unless they spread further. They stay on this page, and supervision does not change. ",
        "Problems that are still open at the end are announced. If this path has an open problem, the silence also ends when that is resolved.")],
      run: (values) => send("silence", target, { for: DEFAULT_SILENCE, ...values }),
    });
    field.select();
  };
  return canAct(target) && button(label, open, attributes);
}

/** @param {Silence} silence */
function endButton(silence) {
  const open = () => confirm({
    title: `End the silence of ${subjectOf(silence)}`, button: "End silence", reason: false,
    details: [el("p", { class: "muted" }, "Problems that are still open are announced.")],
    run: () => send("unsilence", silence, {}),
  });
  return canAct(silence) && button("End silence", open, { class: "small" });
}

/** @param {Omit<Silence, "tree">} silence */
const describeSilence = ({ by, until, text }) => `Silenced by ${by} until ${dateTime(until)}${text ? `: “${text}”` : ""}`;

/** A failover group on another node, or an invalid tree, has no page. @param {string} path */
const linkTo = (path, text = path) => (status.rows.has(path) ? serviceLink(path, text) : text);

/** Returns whether the subject of a problem is down, and the user may bring it back. @param {OpenProblem} problem */
function isLeftDown(problem) {
  const row = status.rows.get(problem.path);
  return canAct(problem) && row?.condition === "failed" && (row.state === "parked" || (row.state === "stopped" && row.path.includes("/")));
}

/** Renders the cause, with a prominent link to the culprit. @param {OpenProblem} problem */
function describeCause({ path, root, cause }) {
  const text = localTimes(cause);
  if (root === path) return [text];

  const culprit = el("strong", { class: "culprit" }, linkTo(root));
  const at = text.indexOf(root);
  return at < 0 ? ["Root cause: ", culprit, ". ", text] : [text.slice(0, at), culprit, text.slice(at + root.length)];
}

/**
 * Names the first services that a problem affects, or renders nothing without any.
 *
 * @param {string} label
 * @param {string[]} affected
 * @param {string} path the path of the problem
 */
function renderAffected(label, affected, path) {
  const names = affected.slice(0, FIRST_AFFECTED).flatMap((other, index) => [index > 0 && ", ", linkTo(other, other.startsWith(`${path}/`) ? other.slice(path.length + 1) : other)]);
  const more = affected.length > FIRST_AFFECTED && ` and ${affected.length - FIRST_AFFECTED} more`;
  return affected.length > 0 && el("span", {}, `${label}: `, names, more);
}

/**
 * @param {OpenProblem} problem
 * @param {string} explained the path for which the view shows the answer of `woodward why`, or ""
 */
function renderProblem(problem, explained) {
  const { path, tree, root, severity, affected, silence, recovering, last_lines: lines = [] } = problem;
  const host = hostOf(tree);
  const tone = silence || recovering ? "stopped" : severity === "critical" ? "failed" : "degraded";
  const running = new Set(problem.still_running);
  const isAnswered = problem.next_step === `woodward why ${explained.slice(host ? host.length + 1 : 0)}`;

  return el("li", { class: `condition-${tone}`, "data-problem": path, "data-root": root },
    conditionPill(tone, severity),
    el("div", {},
      el("p", {}, el("strong", {}, host && `${host}: `, linkTo(path, problem.summary)), " ",
        el("span", { class: "muted" }, "· ", el("time", { "data-since": problem.since, title: `Since ${dateTime(problem.since)}` }),
          problem.failures > 1 && ` · ${plural(problem.failures, "failure")}`)),
      // The cause and the consequences of a problem that is recovering no longer apply.
      !recovering && el("p", {}, describeCause(problem)),
      !recovering && lines.length > 0 && outputLines(lines.map((text) => ({ text }))),
      !recovering && escalationSteps(problem),
      el("p", { class: "details" },
        !recovering && !isAnswered && el("span", {}, host ? `Next, on ${host}: ` : "Next: ", el("code", {}, problem.next_step)),
        !recovering && renderAffected("Also down", affected.filter((other) => !running.has(other)), path),
        !recovering && renderAffected("Running, but not working", [...running], path), runbookLink(problem.runbook ?? undefined),
        silence && el("span", {}, describeSilence(silence)))),
    el("span", { class: "actions" }, isLeftDown(problem) && repairButton(path),
      silence ? endButton({ ...silence, tree }) : silenceButton(problem, "Silence …", { class: "small" })));
}

/** @param {Silence} silence */
function renderSilence(silence) {
  return el("li", { class: "condition-stopped" }, conditionPill("stopped", "silence"),
    el("p", {}, el("strong", {}, linkTo(silence.path, subjectOf(silence))), " ", el("span", { class: "muted" }, describeSilence(silence))),
    endButton(silence));
}

/**
 * Creates the card with the problems and silences that concern a view. It is hidden while there are none.
 *
 * @param {AbortSignal} signal
 * @param {(entry: OpenProblem | Silence) => boolean} isWanted
 * @param {string} [explained] the path for which the view shows the answer of `woodward why`
 */
export function problemList(signal, isWanted, explained = "") {
  const element = el("section", { class: "card open-problems", "aria-label": "Open problems" });
  let limit = FIRST_PROBLEMS;
  let drawn = "";

  function showAll() {
    limit = Infinity;
    render();
  }

  function showAges() {
    for (const age of element.querySelectorAll("time")) setText(age, `the problem is ${duration(Math.max(1, Math.round((now() - Number(age.dataset.since)) / 1000)) * 1000)} old`);
  }

  function render() {
    const problems = status.problems.filter(isWanted);
    const isShown = (/** @type {Silence} */ { path, since }) => problems.some(({ silence }) => silence?.path === path && silence.since === since);
    const silences = status.silences.filter((silence) => isWanted(silence) && !isShown(silence));
    element.hidden = problems.length + silences.length === 0;

    // Drawing again would clear the selection of a command that the user is about to copy.
    const key = JSON.stringify([problems, problems.map(isLeftDown), silences, limit, status.outage === null]);
    if (key === drawn) return showAges();
    drawn = key;
    redraw(element, () => {
      put(element, el("ul", {}, problems.slice(0, limit).map((problem) => renderProblem(problem, explained)), silences.map(renderSilence)),
        problems.length > limit && button(`Show all (${problems.length - limit} more)`, showAll, { class: "quiet" }));
      showAges();
    });
  }

  on("change", render, signal);
  render();
  return element;
}
