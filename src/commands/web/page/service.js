// The view of one service or supervisor: its last incident, output, availability, resource usage and commands.

import { handleActionKey, trackActions } from "./actions.js";
import { command, get, hasRole, toProblem } from "./api.js";
import { availabilityBar, resourceCharts } from "./charts.js";
import { confirm } from "./dialog.js";
import { el, poll, put, redraw, throttled } from "./dom.js";
import { budgetOf } from "./escalation.js";
import { availability, basename, dateTime, DAY, duration, HOUR, isWithin, localTimes, MINUTE, plural, shellQuote, time, viewLink } from "./format.js";
import { logPanel } from "./log-panel.js";
import { problemList, silenceButton } from "./problems.js";
import { describe, isFromHistory, now, on, status } from "./status.js";
import { waitList } from "./waits.js";
import { askWhy, howToStart } from "./why.js";
import { budgetGauge, button, conditionPill, healthLabel, outputLines, problemText, runbookLink, segmented, serviceLink } from "./widgets.js";

/** @typedef {{ description: string | null, command: string[], settings: [string, string][], goes_along?: string[],
 *   runs: { generation: number, started: number, ended: number | null, how: string | null }[] }} Details */

/** @type {[string, number][]} */
const PERIODS = [["Hour", HOUR], ["Day", DAY], ["Week", 7 * DAY], ["Month", 30 * DAY]];
/** The resource limits that can be changed at run time, each with its key, label and example. */
const LIMITS = [
  ["memory_max", "Memory limit", "2G"],
  ["memory_high", "Memory throttling threshold", "1G"],
  ["cpu_quota", "CPU limit", "150%"],
  ["cpu_weight", "CPU weight (default 100)", "100"],
  ["tasks_max", "Process and thread limit", "500"],
];

/**
 * @param {import("./why.js").WhyStep} step
 * @param {number} index
 */
function renderStep(step, index) {
  const comment = step.fact.fields?.text;
  return el("tr", {}, el("td", { class: "offset" }, index === 0 ? time(step.fact.at) : `+${duration(step.after)}`),
    el("td", { title: step.who }, basename(step.who)),
    el("td", {}, localTimes(step.text), typeof comment === "string" && !step.text.includes(comment) && ` “${comment}”`));
}

/**
 * @param {AbortSignal} signal
 * @param {string} path
 * @returns {import("./main.js").View}
 */
export function serviceView(signal, path) {
  /** @type {Details | null} */
  let details = null;
  let period = DAY;
  /** @type {import("./charts.js").Stretch[] | null} */
  let stretches = null;
  // On a phone, the log should start on the first screen.
  const isWide = window.innerWidth > 900;

  const state = el("p", { class: "state" });
  const buttons = el("div", { class: "actions" });
  const description = el("p", { class: "description" });
  const facts = el("dl", { class: "facts" });
  const [answer, restart] = [el("div"), el("div")];
  const [stepsTitle, steps] = [el("summary"), el("div")];
  const stepsBox = el("details", { open: isWide, hidden: true }, stepsTitle, steps);
  const uptime = el("div");
  const configuration = el("section", { class: "card padded configuration" });
  const charts = resourceCharts(signal);
  const log = logPanel([path], signal);
  const actions = trackActions(() => [path], renderStatus, signal, loadDetails);
  const parts = path.split("/");
  const crumbs = parts.slice(0, -1).flatMap((part, index) => [" / ", serviceLink(parts.slice(0, index + 1).join("/"), part)]);
  const periods = segmented("Period", PERIODS, period, (value) => {
    period = value;
    void loadAvailability();
  });
  const element = el("article", { class: "service", "aria-label": path },
    el("nav", { class: "crumbs", "aria-label": "Breadcrumb" }, el("a", { href: "#/" }, "Overview"), crumbs),
    el("div", { class: "heading" }, el("h1", {}, basename(path)), state, buttons), description, problemList(signal, concernsPath, path),
    waitList(signal, (other) => isWithin(other, path) || isWithin(path, other)),
    el("div", { class: "columns" },
      el("div", {},
        el("section", { class: "card padded why" },
          el("div", { class: "card-title" }, el("h2", {}, "Why"), el("a", { href: viewLink("incidents", { path }) }, "Incidents")), answer, stepsBox, restart),
        log.element),
      el("div", {},
        el("section", { class: "card padded", "aria-label": "Status" }, facts),
        el("section", { class: "card padded" }, el("div", { class: "card-title" }, el("h2", {}, "Availability"), periods), uptime),
        charts.element, configuration)));

  /** @param {import("./api.js").OpenProblem | import("./api.js").Silence} entry */
  function concernsPath(entry) {
    const paths = "root" in entry ? [entry.path, entry.root, ...entry.affected] : [entry.path || entry.tree];
    return paths.some((other) => other !== "" && (isWithin(other, path) || isWithin(path, other)));
  }

  function editLimits() {
    const settings = new Map(details?.settings);
    const fields = LIMITS.map(([key, label, example]) => {
      const value = settings.get(key)?.split(",")[0].replace("nothing", "") ?? "";
      return { label, field: el("input", { name: `set.${key}`, value, placeholder: `such as ${example}`, autocomplete: "off" }) };
    });
    confirm({
      title: `Resource limits of ${path}`, button: "Set", fields,
      details: [el("p", { class: "muted" }, "Changes take effect immediately, without a restart. Clear a field to use the value from the tree file.")],
      run: (values, onStep) => command("set", { path, ...values }, onStep).finally(loadDetails),
    });
  }

  function renderStatus() {
    const row = status.rows.get(path);
    // The card of such a problem has its own button.
    const hasProblem = status.problems.some((problem) => problem.path !== "" && isWithin(path, problem.path));
    redraw(buttons, () => put(buttons, actions.buttons(), row && !hasProblem && silenceButton({ path, tree: path })));
    element.dataset.condition = row?.condition;
    if (!row) return put(state, status.isLoaded && "This path is not running. Its daemon has exited, or it was removed from the tree file.");
    redraw(state, () => put(state, conditionPill(row.condition), " ", describe(row), " ", runbookLink(row.runbook)));
    const fact = (/** @type {string} */ name, /** @type {import("./dom.js").Child} */ value) =>
      (value === 0 || value ? el("div", {}, el("dt", {}, name), el("dd", {}, value)) : null);
    const parent = status.rows.get(parts.slice(0, -1).join("/"));
    const budget = budgetOf(row) ?? (parent && budgetOf(parent));
    const siblings = details?.goes_along ?? [];
    redraw(facts, () => put(facts, fact("Process", row.pid && `pid ${row.pid}`), fact("Restarts", row.restarts), fact("Health", healthLabel(row.health)),
      fact("Strategy", row.strategy), fact(row.limit ? "Restart budget" : `Budget of ${basename(parent?.path ?? "")}`, budget && budgetGauge(budget)),
      fact("Last exit", row.exit), fact("Last failed check", row.health?.last_failure?.text), fact("Dropped lines", row.dropped_lines || null),
      fact("Also restarts", siblings.length > 0 && el("span", {},
        siblings.slice(0, 8).flatMap((other, index) => [index > 0 && ", ", serviceLink(other, basename(other))]),
        siblings.length > 8 && ` and ${siblings.length - 8} more`))));
  }

  async function loadDetails() {
    if (signal.aborted) return;
    try {
      const show = get(`/v1/show/${parts.map(encodeURIComponent).join("/")}`).catch(() => null);
      const [found, why] = await Promise.all([show, askWhy(path)]);
      details = found;
      renderWhy(why);
      // The history has no configuration.
      configuration.hidden = found === null;
      if (found) renderConfiguration(found);
      renderStatus();
    } catch (error) {
      put(answer, problemText(toProblem(error)));
    }
  }

  /** @param {import("./why.js").Why} why */
  function renderWhy(why) {
    put(answer, el("p", { class: "answer" }, localTimes(why.answer)));
    put(restart, howToStart(why));
    stepsBox.hidden = why.facts.length === 0 && why.lines.length === 0 && !why.next;
    put(stepsTitle, why.facts.length > 0 ? `${plural(why.facts.length + why.left_out, "step")}, ${dateTime(why.facts[0].fact.at)}` : "Details");
    put(steps, el("table", {}, why.facts.map(renderStep)),
      why.left_out > 0 && el("p", { class: "muted" }, `${plural(why.left_out, "step")} in the middle are not listed.`),
      why.lines.length > 0 ? [el("h3", {}, `Last output of ${why.lines[0].path}`), outputLines(why.lines)] : [],
      why.next && el("p", {}, el("strong", {}, "Next: "), localTimes(why.next)));
  }

  /** @param {Details} found */
  function renderConfiguration(found) {
    const runs = found.runs.toReversed().map((run) => el("tr", {}, el("th", { scope: "row" }, dateTime(run.started)),
      el("td", {}, run.ended ? `ran for ${duration(run.ended - run.started)}` : "running", run.how && `, ${run.how}`)));
    put(description, found.description);
    redraw(configuration, () => put(configuration,
      el("div", { class: "card-title" }, el("h2", {}, "Configuration"),
        hasRole("operator") && found.command.length > 0 && button("Change limits …", editLimits, { class: "small" })),
      found.command.length > 0 && el("pre", { class: "command" }, shellQuote(found.command)),
      el("table", {}, found.settings.map(([key, text]) => el("tr", {}, el("th", { scope: "row" }, key), el("td", {}, text)))),
      runs.length > 0 ? [el("h3", {}, "Last runs"), el("table", {}, runs)] : []));
  }

  async function loadAvailability() {
    if (signal.aborted) return;
    const asked = period;
    try {
      const found = /** @type {import("./charts.js").Stretch[]} */ (await get("/v1/stretches", { path, since: Math.round(now()) - period }));
      if (asked !== period) return;
      stretches = found;
      renderAvailability();
    } catch (error) {
      stretches = null;
      put(uptime, el("p", { class: "muted" }, toProblem(error).error));
    }
  }

  // A change of condition loads the stretches again, so until then the last one continues.
  function renderAvailability() {
    if (!stretches) return;
    const last = stretches.at(-1);
    if (last && !status.outage && status.rows.has(path) && !isFromHistory(path)) last.until = Math.max(last.until, Math.round(now()));

    const having = (/** @type {string} */ condition) => (stretches ?? []).filter((stretch) => stretch.condition === condition);
    const [up, down] = ["up", "down"].map((condition) => having(condition).reduce((sum, stretch) => sum + stretch.until - stretch.from, 0));
    const until = Math.max(Math.round(now()), last?.until ?? 0);
    // The bar starts at the first recorded time.
    const start = Math.max(until - period, stretches.find((stretch) => stretch.condition !== "absent")?.from ?? 0);
    const text = up + down === 0 ? "No uptime was recorded." : `${availability(up / (up + down))} up, ${plural(having("down").length, "outage")}`;
    put(uptime, availabilityBar(stretches, start, until), el("p", {}, text));
  }

  const [reloadDetails, reloadAvailability] = [throttled(loadDetails, 250), throttled(loadAvailability, 3000)];
  const reload = () => {
    reloadDetails();
    reloadAvailability();
  };
  on("change", renderStatus, signal);
  // Drawing the bar again would close the tooltip that the user is reading.
  on("change", () => uptime.querySelector("[title]:hover") || renderAvailability(), signal);
  on("resync", reload, signal);
  on("event", (event) => isWithin(event.path, path) && reload(), signal);
  on("samples", charts.add, signal);
  renderStatus();
  void loadDetails();
  void poll(loadAvailability, MINUTE, signal);
  return { element, title: path, onKey: (key) => log.onKey(key) || handleActionKey(key, [path], loadDetails) };
}
