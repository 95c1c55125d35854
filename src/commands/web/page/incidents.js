// Incidents as a timeline and a list: what failed, what it affected, how long it lasted and who did what.

import { get, toProblem } from "./api.js";
import { el, poll, put, reconcile, redraw, setText, styled, throttled } from "./dom.js";
import { date, dateTime, DAY, duration, HOUR, isWithin, localTimes, MINUTE, plural, time, viewLink } from "./format.js";
import { now, on } from "./status.js";
import { conditionPill, outputLines, problemText, segmented, serviceLink } from "./widgets.js";

/**
 * @typedef {{ id: string, kind: string, path: string, cause: string, began: number, ended: number | null,
 *   duration_ms: number, outcome: string, failures: number, affected: string[], affected_count: number,
 *   planned?: boolean, down: string[], escalations: { at: number, path: string, text: string }[],
 *   actions: { at: number, by: string, action: string, path: string, limit?: string, text: string | null }[],
 *   lines: import("./api.js").Line[] }} Incident
 * @typedef {{ since: number, until: number, left_out: number, incidents: Incident[] }} Incidents
 */

/** The periods, each with its label, its name in the URL and its length in ms. @type {[string, string, number][]} */
const PERIODS = [["1 hour", "1h", HOUR], ["12 hours", "12h", 12 * HOUR], ["24 hours", "24h", DAY], ["7 days", "7d", 7 * DAY], ["30 days", "30d", 30 * DAY]];
const DEFAULT_PERIOD = PERIODS[2];
/** The number of events that are listed from each end of a long incident. */
const EVENTS_PER_END = 10;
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
/** The number of incidents that are requested, so that the page can filter and count them. A daemon allows no more. */
const MAX_REQUESTED = 10_000;

/** Returns the colour of an incident, as the name of a condition. @param {Incident} incident */
const severity = (incident) => (incident.kind === "operator" ? "planned" : incident.ended === null ? "failed" : "degraded");

/** @param {Incident} incident */
const headline = (incident) => `${incident.path || "Host"}: ${incident.cause}`;

/** @param {Incident} incident */
function renderSummary(incident) {
  const { began, kind, outcome, failures, affected_count: affected } = incident;
  const notes = [failures > 1 && plural(failures, "failure"), affected > 0 && `affected ${plural(affected, "other")}`].filter(Boolean);
  const pill = kind === "operator" ? conditionPill("planned", "manual")
    // Such an incident is a single event, such as a failed migration, and "done" would read as a success.
    : outcome === "done" ? conditionPill("stopped", "event")
    : conditionPill(outcome === "open" ? "failed" : outcome === "recovered" ? "healthy" : "stopped", outcome.replaceAll("_", " "));
  return el("summary", {}, el("time", {}, dateTime(began)), el("span", { class: "outcome" }, pill),
    el("span", { class: "cause" }, el("strong", {}, incident.path || "Host"), `: ${incident.cause}`),
    el("span", { class: "muted" }, notes.join(" · ")),
    el("span", { class: "lasted" }, incident.duration_ms > 0 && duration(incident.duration_ms)));
}

/**
 * @param {number} at
 * @param {string} text
 */
const step = (at, text) => el("div", {}, el("time", {}, dateTime(at)), ` ${text}`);

/**
 * Loads what happened to the service at which an incident began. The service's own page explains only its latest change.
 *
 * @param {Incident} incident
 */
async function loadEvents({ path, began, ended }) {
  /** @type {import("./api.js").TreeEvent[]} */
  let events;
  try {
    // A service that has been removed is known only to the history of its tree.
    events = await get("/v1/events", { path, since: began }).catch(() => get("/v1/events", { path: path.split("/")[0], since: began }));
  } catch (error) {
    return [problemText(toProblem(error))];
  }

  const own = events.filter((event) => isWithin(event.path, path) && event.at <= (ended ?? Infinity) && !event.kind.startsWith("report_"));
  const describe = (/** @type {import("./api.js").TreeEvent} */ event) => step(event.at, `${event.path === path ? "" : `${event.path}: `}${localTimes(event.text)}`);
  const omitted = own.length - 2 * EVENTS_PER_END;
  if (own.length === 0) return ["The history has no events of that time."];
  if (omitted <= 1) return own.map(describe);
  return [...own.slice(0, EVENTS_PER_END).map(describe), el("div", { class: "muted" }, `${plural(omitted, "event")} in the middle are not listed.`),
    ...own.slice(-EVENTS_PER_END).map(describe)];
}

/**
 * @param {Incident} incident
 * @param {HTMLElement} events the place for the result of `loadEvents`
 */
function renderDetails({ path, began, ended, affected, affected_count: count, down, escalations, actions, lines }, events) {
  const field = (/** @type {string} */ name, /** @type {import("./dom.js").Child[]} */ content) =>
    (content.length > 0 ? [el("dt", {}, name), el("dd", {}, content)] : []);
  const links = (/** @type {string[]} */ paths) => paths.flatMap((other, index) => [index > 0 && ", ", serviceLink(other)]);
  const logs = viewLink("logs", { path: [path, ...affected.slice(0, 20)].join(","), since: began - MINUTE, until: ended ? ended + 10_000 : undefined });
  return el("div", { class: "incident-body" },
    el("dl", {},
      field("Time", [ended === null ? `since ${dateTime(began)}` : `${dateTime(began)} to ${dateTime(ended)}`]),
      field("Also affected", [...links(affected), ...(count > affected.length ? [` and ${count - affected.length} more`] : [])]),
      field("Still down", links(down)),
      field("Escalation", escalations.map((one) => step(one.at, `${one.path}: ${one.text}`))),
      field("Operators", actions.map((one) => step(one.at, `${one.by}: ${one.action} ${one.path}${one.limit ? ` ${one.limit}` : ""}${one.text ? ` “${one.text}”` : ""}`))),
      field("Timeline", path ? [events] : []),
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

/** Creates one entry of the list. Its events are loaded only while it is expanded. */
function incidentItem() {
  const events = el("div", { class: "incident-events" }, "Loading …");
  const element = el("details", { class: "incident", ontoggle: showEvents });
  /** @type {Incident | null} */
  let shown = null;
  let rendered = "";

  async function showEvents() {
    const incident = shown;
    if (!element.open || !incident?.path) return;
    const loaded = await loadEvents(incident);
    if (incident === shown) put(events, loaded);
  }

  return {
    element,
    /** @param {Incident} incident */
    show(incident) {
      const key = JSON.stringify({ ...incident, duration_ms: 0 });
      if (key !== rendered) {
        [shown, rendered] = [incident, key];
        redraw(element, () => put(element, renderSummary(incident), renderDetails(incident, events)));
        void showEvents();
      } else if (incident.ended === null) {
        setText(element.querySelector(".lasted") ?? el("i"), duration(incident.duration_ms));
      }
    },
  };
}

/** Creates a list that is updated in place, so that expanded incidents stay expanded. */
function incidentList() {
  const element = el("div", { class: "incident-list" });
  /** @type {Map<string, ReturnType<typeof incidentItem>>} */
  let items = new Map();
  return {
    element,
    /** @param {Incident[]} incidents oldest first */
    show(incidents) {
      items = new Map(incidents.toReversed().map((incident) => {
        const key = incident.id + incident.path;
        const item = items.get(key) ?? incidentItem();
        item.show(incident);
        return [key, item];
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
  const tick = TICK_STEPS.find((ms) => (until - start) / ms <= (window.innerWidth < 800 ? 3 : 9)) ?? 14 * DAY;
  const zone = new Date(start).getTimezoneOffset() * MINUTE;
  const ticks = [];
  for (let at = Math.ceil((start - zone) / tick) * tick + zone; position(at) < 98; at += tick) ticks.push(at);
  const label = (/** @type {number} */ at) =>
    (tick >= DAY || time(at) === time(new Date(at).setHours(0, 0, 0, 0)) ? date(at) : tick < MINUTE ? time(at) : time(at).slice(0, 5));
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
  let period = PERIODS.find(([, name]) => name === parameters.get("period")) ?? DEFAULT_PERIOD;
  let onlyFailures = parameters.get("show") === "problems";
  let [request, answered] = [0, 0];
  const list = incidentList();
  const summary = el("p", { class: "lead" }, "Loading …");
  const error = el("div");
  const timeline = el("section", { class: "card", "aria-label": "Timeline", hidden: true });
  const listCard = el("section", { class: "card", "aria-label": "List", hidden: true }, list.element);

  async function load() {
    const own = ++request;
    try {
      const [, , length] = period;
      const found = /** @type {Incidents} */ (await get("/v1/incidents", { path, since: Math.round(now()) - length, n: MAX_REQUESTED }));
      const failures = found.incidents.filter((incident) => incident.kind !== "operator");
      const matching = onlyFailures ? failures : found.incidents;
      const shown = mostUrgent(matching, MAX_LISTED);
      const unlisted = found.left_out + matching.length - shown.length;
      const downtimes = await loadDowntimes(shown, found.since);
      // Events can be more frequent than responses, so only a newer response makes this one obsolete.
      if (own < answered) return;
      answered = own;

      const open = failures.filter((incident) => incident.ended === null).length;
      put(summary, found.left_out > 0 && "At least ", `${plural(failures.length, "incident")}${open > 0 ? `, ${open} still open,` : ""} and `,
        `${plural(found.incidents.length - failures.length, "manual action")}.`,
        unlisted > 0 && ` Another ${unlisted} are not listed; choose a shorter period or one service.`);
      put(error);
      list.show(shown);
      timeline.hidden = listCard.hidden = shown.length === 0;
      if (shown.length > 0) redraw(timeline, () => put(timeline, renderTimeline(shown, found.since, downtimes, list.reveal)));
    } catch (failure) {
      if (own < answered) return;
      // The list would otherwise pass for the result of this request.
      timeline.hidden = listCard.hidden = true;
      put(summary);
      put(error, problemText(toProblem(failure)));
    }
  }

  function changeFilter() {
    history.replaceState(null, "", viewLink("incidents", { path, period: period === DEFAULT_PERIOD ? "" : period[1], show: onlyFailures ? "problems" : "" }));
    void load();
  }

  const periods = segmented("Period", PERIODS.map((one) => [one[0], one]), period, (value) => {
    period = value;
    changeFilter();
  });
  const kinds = segmented("Kind", [["All", false], ["Problems only", true]], onlyFailures, (value) => {
    onlyFailures = value;
    changeFilter();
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
