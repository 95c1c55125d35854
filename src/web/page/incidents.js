// Incidents as a timeline and a list: what failed, what it affected, how long it lasted and who did what.

import { get, toProblem } from "./api.js";
import { el, poll, put, reconcile, redraw, setText, styled, throttled } from "./dom.js";
import { date, dateTime, DAY, duration, HOUR, MINUTE, plural, time, viewLink } from "./format.js";
import { now, on, status } from "./status.js";
import { conditionPill, outputLines, problemText, segmented, serviceLink } from "./widgets.js";

/**
 * @typedef {{ id: string, kind: string, path: string, cause: string, began: number, ended: number | null,
 *   duration_ms: number, outcome: string, failures: number, affected: string[], affected_count: number,
 *   planned?: boolean, down: string[], escalations: { at: number, path: string, text: string }[],
 *   actions: { at: number, by: string, action: string, path: string, text: string | null }[],
 *   lines: import("./api.js").Line[] }} Incident
 * @typedef {{ since: number, until: number, left_out: number, incidents: Incident[] }} Incidents
 */

/** @type {[string, number][]} */
const PERIODS = [["1 hour", HOUR], ["12 hours", 12 * HOUR], ["24 hours", DAY], ["7 days", 7 * DAY], ["30 days", 30 * DAY]];
/** The possible distances between the ticks of the time axis, in ms. */
const TICK_STEPS = [10_000, 30_000, ...[1, 2, 5, 10, 30].map((n) => n * MINUTE), ...[1, 2, 3, 6, 12].map((n) => n * HOUR), DAY, 2 * DAY, 7 * DAY];
/** The number of lanes in the timeline. Further services share one more lane. */
const MAX_LANES = 12;
/** The number of downtimes that are drawn in one lane. */
const MAX_DOWNTIMES = 500;
/** The number of incidents on the overview. */
const RECENT = 5;
/** The number of incidents in the full list. */
const MAX_LISTED = 500;
/** The number of incidents that are requested for a list that the page filters. A daemon allows no more. */
const MAX_REQUESTED = 10_000;

/** Returns the colour of an incident, as the name of a condition. @param {Incident} incident */
const severity = (incident) => (incident.kind === "operator" ? "planned" : incident.ended === null ? "failed" : "degraded");

/** @param {Incident} incident */
const headline = (incident) => `${incident.path || "Host"}: ${incident.cause}`;

/**
 * Returns whether an incident has ended although its service has a problem, as between two crashes of a loop.
 *
 * @param {Incident} incident
 */
const isUnstable = ({ outcome, path }) => outcome === "recovered" && ["degraded", "failed"].includes(status.rows.get(path)?.condition ?? "");

/** @param {Incident} incident */
function renderSummary(incident) {
  const { began, kind, outcome, failures, affected_count: affected } = incident;
  const notes = [failures > 1 && plural(failures, "failure"), affected > 0 && `affected ${plural(affected, "other")}`].filter(Boolean);
  const pill = kind === "operator" ? conditionPill("planned", "manual")
    // Such an incident is a single event, such as a failed migration, and "done" would read as a success.
    : outcome === "done" ? conditionPill("stopped", "event")
    : isUnstable(incident) ? conditionPill("degraded", "unstable")
    : conditionPill(outcome === "open" ? "failed" : outcome === "recovered" ? "healthy" : "stopped", outcome.replaceAll("_", " "));
  return el("summary", {}, el("time", {}, dateTime(began)), el("span", { class: "outcome" }, pill),
    el("span", { class: "cause" }, el("strong", {}, incident.path || "Host"), `: ${incident.cause}`),
    el("span", { class: "muted" }, notes.join(" · ")),
    el("span", { class: "lasted" }, incident.duration_ms > 0 && duration(incident.duration_ms)));
}

/** @param {Incident} incident */
function renderDetails({ path, began, ended, affected, affected_count: count, down, escalations, actions, lines }) {
  const field = (/** @type {string} */ name, /** @type {import("./dom.js").Child[]} */ content) =>
    (content.length > 0 ? [el("dt", {}, name), el("dd", {}, content)] : []);
  const links = (/** @type {string[]} */ paths) => paths.flatMap((other, index) => [index > 0 && ", ", serviceLink(other)]);
  const step = (/** @type {number} */ at, /** @type {string} */ text) => el("div", {}, el("time", {}, dateTime(at)), ` ${text}`);
  const logs = viewLink("logs", { path: [path, ...affected.slice(0, 20)].join(","), since: began - MINUTE, until: ended ? ended + 10_000 : undefined });
  return el("div", { class: "incident-body" },
    el("dl", {},
      field("Time", [ended === null ? `since ${dateTime(began)}` : `${dateTime(began)} to ${dateTime(ended)}`]),
      field("Also affected", [...links(affected), ...(count > affected.length ? [` and ${count - affected.length} more`] : [])]),
      field("Still down", links(down)),
      field("Escalation", escalations.map((one) => step(one.at, `${one.path}: ${one.text}`))),
      field("Operators", actions.map((one) => step(one.at, `${one.by}: ${one.action} ${one.path}${one.text ? ` “${one.text}”` : ""}`))),
      field("Last output", lines.length > 0 ? [outputLines(lines)] : [])),
    path && el("p", { class: "links" }, serviceLink(path, `Open ${path}`), el("a", { href: logs }, "Logs at that time")));
}

/**
 * Keeps at most `count` incidents in their order: the open ones first, and then the newest.
 *
 * @param {Incident[]} incidents oldest first
 * @param {number} count
 */
function mostUrgent(incidents, count) {
  const ranked = [...incidents.filter(({ ended }) => ended !== null), ...incidents.filter(({ ended }) => ended === null)];
  const kept = new Set(ranked.slice(-count));
  return incidents.filter((incident) => kept.has(incident));
}

/** Creates a list that is updated in place, so that expanded incidents stay expanded. */
function incidentList() {
  const element = el("div", { class: "incident-list" });
  /** @type {Map<string, { element: HTMLDetailsElement, rendered: string }>} */
  let items = new Map();
  return {
    element,
    /** @param {Incident[]} incidents oldest first */
    show(incidents) {
      items = new Map(incidents.toReversed().map((incident) => {
        const key = incident.id + incident.path;
        const item = items.get(key) ?? { element: el("details", { class: "incident" }), rendered: "" };
        const rendered = JSON.stringify({ ...incident, duration_ms: 0, isUnstable: isUnstable(incident) });
        if (item.rendered !== rendered) redraw(item.element, () => put(item.element, renderSummary(incident), renderDetails(incident)));
        else if (incident.ended === null) setText(item.element.querySelector(".lasted") ?? el("i"), duration(incident.duration_ms));
        return [key, { element: item.element, rendered }];
      }));
      reconcile(element, [...items.values()].map((item) => item.element));
    },
    /** @param {Incident} incident */
    reveal(incident) {
      const item = items.get(incident.id + incident.path)?.element;
      if (item) item.open = true;
      item?.querySelector("summary")?.focus();
      item?.scrollIntoView({ block: "nearest" });
    },
  };
}

/** Returns the paths that get a lane of their own. @param {Incident[]} incidents */
function lanesOf(incidents) {
  const causes = incidents.map((incident) => incident.path);
  return [...new Set([...causes, ...incidents.flatMap((incident) => incident.affected)])].slice(0, MAX_LANES).sort();
}

/**
 * Asks when the affected services were down. Between the crashes of one incident, they are usually up.
 *
 * @param {Incident[]} incidents
 * @param {number} since
 */
async function loadDowntimes(incidents, since) {
  /** @type {Map<string, import("./charts.js").Stretch[]>} */
  const downtimes = new Map();
  const affected = new Set(incidents.flatMap((incident) => incident.affected));
  for (const path of lanesOf(incidents).filter((lane) => affected.has(lane))) {
    const stretches = /** @type {import("./charts.js").Stretch[]} */ (await get("/v1/stretches", { path, since }).catch(() => []));
    downtimes.set(path, stretches.filter(({ condition }) => condition === "down" || condition === "planned").slice(-MAX_DOWNTIMES));
  }
  return downtimes;
}

/**
 * Draws one lane per service, with a bar for each incident that it caused and a paler bar for each time that
 * another one took it down. The axis starts shortly before the first incident.
 *
 * @param {Incident[]} incidents oldest first
 * @param {number} since
 * @param {Awaited<ReturnType<typeof loadDowntimes>>} downtimes
 * @param {(incident: Incident) => void} onChoose
 */
function renderTimeline(incidents, since, downtimes, onChoose) {
  const until = now();
  const start = Math.max(since, until - Math.max(MINUTE, (until - incidents[0].began) * 1.05));
  const position = (/** @type {number} */ at) => Math.min(100, Math.max(0, ((at - start) / (until - start)) * 100));
  const step = TICK_STEPS.find((ms) => (until - start) / ms <= (window.innerWidth < 800 ? 3 : 9)) ?? 14 * DAY;
  const zone = new Date(start).getTimezoneOffset() * MINUTE;
  const ticks = [];
  for (let at = Math.ceil((start - zone) / step) * step + zone; position(at) < 98; at += step) ticks.push(at);
  const label = (/** @type {number} */ at) =>
    (step >= DAY || time(at) === time(new Date(at).setHours(0, 0, 0, 0)) ? date(at) : step < MINUTE ? time(at) : time(at).slice(0, 5));
  const named = lanesOf(incidents);
  const place = (/** @type {HTMLElement} */ bar, /** @type {Pick<Incident, "began" | "ended">} */ { began, ended }) =>
    styled(bar, { left: `min(${position(began)}%, 100% - 6px)`, width: `${position(ended ?? until) - position(began)}%` });
  const bar = (/** @type {Incident} */ incident) => {
    const text = `${dateTime(incident.began)}, ${duration(incident.duration_ms)}, ${headline(incident)}`;
    // The list below offers the same incidents to the keyboard.
    const attributes = { type: "button", tabindex: -1, class: `bar condition-${severity(incident)}`, title: text, "aria-label": text };
    return place(el("button", { ...attributes, onclick: () => onChoose(incident) }), incident);
  };
  const affectedBars = (/** @type {string} */ path, /** @type {Incident} */ incident) => (downtimes.get(path) ?? [])
    .map((stretch) => ({ began: Math.max(stretch.from, incident.began), ended: Math.min(stretch.until, incident.ended ?? until) }))
    .filter(({ began, ended }) => began < ended)
    .map((period) => place(el("span", { class: `bar affected condition-${severity(incident)}`, title: headline(incident) }), period));
  const lane = (/** @type {string} */ name, /** @type {HTMLElement[]} */ bars) =>
    [el("span", { class: "lane-name", title: name }, el("bdi", {}, name)), el("div", { class: "lane" }, bars)];
  const others = incidents.filter((incident) => !named.includes(incident.path));
  const legend = [["failed", "open"], ["degraded", "ended"], ["planned", "manual"], ["degraded affected", "affected by another service"]];
  return [
    el("div", { class: "timeline" },
      named.flatMap((path) => lane(path || "Host", [
        ...incidents.filter((incident) => incident.affected.includes(path)).flatMap((incident) => affectedBars(path, incident)),
        ...incidents.filter((incident) => incident.path === path).map(bar),
      ])),
      others.length > 0 ? lane("Other services", others.map(bar)) : [],
      el("div", { class: "axis" }, ticks.map((at) => styled(el("span", {}, label(at)), { left: `${position(at)}%` }))),
      el("div", { class: "gridlines" }, ticks.map((at) => styled(el("i"), { left: `${position(at)}%` })))),
    el("p", { class: "legend" }, legend.map(([kind, text]) => el("span", {}, el("i", { class: `swatch condition-${kind}` }), text))),
  ];
}

/**
 * Calls `load` now, after events, after a reconnection, and regularly so that durations stay current.
 *
 * @param {() => Promise<void>} load
 * @param {AbortSignal} signal
 */
function keepCurrent(load, signal) {
  const soon = throttled(() => signal.aborted || load(), 3000);
  on("event", soon, signal);
  // A hidden tab reconnects regularly, only to update its title.
  on("resync", () => document.hidden || soon(), signal);
  void poll(load, MINUTE, signal);
}

/**
 * Creates the overview's list of the latest failures.
 *
 * @param {AbortSignal} signal
 * @param {(path: string) => boolean} isWanted
 */
export function recentIncidents(signal, isWanted) {
  const list = incidentList();
  const empty = el("p", { class: "empty" }, "No failures in the last 24 hours.");
  const element = el("section", { class: "card", hidden: true },
    el("div", { class: "card-title" }, el("h2", {}, "Latest failures"), el("a", { href: "#?incidents" }, "All incidents")), list.element, empty);
  keepCurrent(async () => {
    const found = /** @type {Incidents | null} */ (await get("/v1/incidents", { n: MAX_REQUESTED }).catch(() => null));
    const failures = found?.incidents.filter((incident) => incident.kind !== "operator" && !incident.planned && isWanted(incident.path)) ?? [];
    list.show(mostUrgent(failures, RECENT));
    empty.hidden = failures.length > 0;
    element.hidden = found === null || (failures.length === 0 && found.left_out > 0);
  }, signal);
  return element;
}

/**
 * @param {AbortSignal} signal
 * @param {URLSearchParams} parameters
 * @returns {import("./main.js").View}
 */
export function incidentsView(signal, parameters) {
  const path = parameters.get("path") ?? "";
  let [period, onlyFailures, request] = [DAY, false, 0];
  let answered = 0;
  const list = incidentList();
  const summary = el("p", { class: "lead" }, "Loading …");
  const error = el("div");
  const timeline = el("section", { class: "card", "aria-label": "Timeline", hidden: true });
  const listCard = el("section", { class: "card", "aria-label": "List", hidden: true }, list.element);

  async function load() {
    const own = ++request;
    try {
      const n = onlyFailures ? MAX_REQUESTED : MAX_LISTED;
      const found = /** @type {Incidents} */ (await get("/v1/incidents", { path, since: Math.round(now()) - period, n }));
      const failures = found.incidents.filter((incident) => incident.kind !== "operator");
      const matching = onlyFailures ? failures : found.incidents;
      const shown = mostUrgent(matching, MAX_LISTED);
      const unlisted = found.left_out + matching.length - shown.length;
      const downtimes = await loadDowntimes(shown, found.since);
      // Events can be more frequent than responses, so only a newer response makes this one obsolete.
      if (own < answered) return;
      answered = own;

      const open = failures.filter((incident) => incident.ended === null).length;
      put(summary, `${plural(failures.length, "incident")}${open > 0 ? `, ${open} still open,` : ""} and `,
        `${plural(found.incidents.length - failures.length, "manual action")}.`,
        unlisted > 0 && ` Another ${unlisted} are not listed; choose a shorter period or one service.`);
      put(error);
      list.show(shown);
      timeline.hidden = listCard.hidden = shown.length === 0;
      if (shown.length > 0) redraw(timeline, () => put(timeline, renderTimeline(shown, found.since, downtimes, list.reveal)));
    } catch (failure) {
      put(summary);
      put(error, problemText(toProblem(failure)));
    }
  }

  const periods = segmented("Period", PERIODS, period, (value) => {
    period = value;
    void load();
  });
  const kinds = segmented("Kind", [["All", false], ["Problems only", true]], onlyFailures, (value) => {
    onlyFailures = value;
    void load();
  });
  keepCurrent(load, signal);
  return {
    title: "Incidents",
    element: el("div", { class: "incidents" },
      el("div", { class: "heading" }, el("h1", {}, path ? `Incidents of ${path}` : "Incidents"), kinds, periods), summary, error, timeline, listCard),
    onKey(key) {
      if (key === "p") /** @type {HTMLElement} */ (kinds.querySelector("[aria-pressed=false]")).click();
      return key === "p";
    },
  };
}
