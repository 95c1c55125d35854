// Polls the resource usage of all services, and shows the services that use the most.

import { get, toProblem } from "./api.js";
import { el, poll, put, redraw } from "./dom.js";
import { percent, size } from "./format.js";
import { problemText, segmented, serviceLink } from "./widgets.js";

/** @typedef {{ cpu_us: number | null, cpu_max: number | null, memory: number | null, memory_max: number | null,
 *   tasks: number | null, pressure: import("./api.js").Pressure | null }} Counters */
/** @typedef {{ path: string, generation: number, used: Counters | null }} Reading */
/** @typedef {{ path: string, cpu: number | null, memory: number | null, pressure: number | null, counters: Counters }} Usage */

/** The number of services in the view. */
const MAX_ROWS = 20;
/** The refresh interval in ms. */
const INTERVAL = 3000;
/** @type {[string, "cpu" | "memory" | "pressure"][]} */
const ORDERS = [["CPU", "cpu"], ["Memory", "memory"], ["Pressure", "pressure"]];

/**
 * Returns how fast a microsecond counter has grown, in seconds per second.
 *
 * @param {number | null | undefined} before
 * @param {number | null | undefined} after
 * @param {number} ms
 */
export function rate(before, after, ms) {
  return typeof before === "number" && typeof after === "number" ? Math.max(0, after - before) / 1000 / Math.max(1, ms) : null;
}

/**
 * Reports the usage of all running services every few seconds.
 *
 * @param {(usage: Usage[], problem?: import("./api.js").Problem) => void} report
 * @param {AbortSignal} signal
 */
export function watchUsage(report, signal) {
  /** @type {Map<string, Reading>} */
  let previous = new Map();
  let [previousTime, rounds] = [0, 0];
  const stalled = (/** @type {Counters | null | undefined} */ counters) =>
    counters?.pressure && Math.max(counters.pressure.cpu_us, counters.pressure.io_us, counters.pressure.memory_us);
  const load = async () => {
    rounds += 1;
    /** @type {Reading[]} */
    let readings;
    try {
      readings = await get("/v1/usage");
    } catch (error) {
      return report([], toProblem(error));
    }
    const elapsed = performance.now() - previousTime;
    report(readings.flatMap(({ path, generation, used: counters }) => {
      const before = previous.get(path)?.generation === generation ? previous.get(path)?.used : null;
      if (!counters) return [];
      const [cpu, pressure] = [rate(before?.cpu_us, counters.cpu_us, elapsed), rate(stalled(before), stalled(counters), elapsed)];
      return [{ path, counters, cpu, pressure, memory: counters.memory }];
    }));
    previous = new Map(readings.map((reading) => [reading.path, reading]));
    previousTime += elapsed;
  };
  // Rates need two readings, so the second one is taken sooner.
  void poll(load, () => (rounds === 1 ? 1000 : INTERVAL), signal);
}

/**
 * @param {AbortSignal} signal
 * @returns {import("./main.js").View}
 */
export function usageView(signal) {
  let order = ORDERS[0][1];
  /** @type {Usage[]} */
  let services = [];
  const body = el("div", { class: "card scrollable" }, el("p", { class: "empty" }, "Loading …"));

  function draw() {
    const top = services.toSorted((a, b) => (b[order] ?? -1) - (a[order] ?? -1)).slice(0, MAX_ROWS);
    const rows = top.map(({ path, cpu, memory, pressure, counters }) => el("tr", {},
      el("th", { scope: "row" }, serviceLink(path)),
      el("td", {}, cpu !== null && percent(cpu), !!counters.cpu_max && el("small", {}, ` of ${percent(counters.cpu_max)}`)),
      el("td", {}, memory !== null && size(memory), !!counters.memory_max && el("small", {}, ` of ${size(counters.memory_max)}`)),
      el("td", {}, pressure !== null && percent(pressure)), el("td", {}, counters.tasks)));
    const head = ["Service", "CPU", "Memory", "Pressure", "Tasks"].map((text) => el("th", { scope: "col" }, text));
    const omitted = services.length - top.length;
    redraw(body, () => put(body, el("table", { class: "data" }, el("thead", {}, el("tr", {}, head)), el("tbody", {}, rows)),
      omitted > 0 && el("p", { class: "empty" }, `${omitted} more with lower usage are not shown.`)));
  }

  watchUsage((usage, problem) => {
    services = usage;
    if (problem) put(body, problemText(problem));
    else draw();
  }, signal);
  const sorter = segmented("Sort by", ORDERS, order, (value) => {
    order = value;
    draw();
  });
  return { title: "Usage", element: el("div", { class: "usage" }, el("div", { class: "heading" }, el("h1", {}, "Resource usage"), sorter), body) };
}
