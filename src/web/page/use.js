// The resource usage view: services sorted by CPU, memory or pressure, highest first.

import { asProblem, problemText } from "./ask.js";
import { el, put, redraw } from "./dom.js";
import { get } from "./server.js";
import { size } from "./words.js";

/** @typedef {{ cpu_us: number | null, cpu_max: number | null, memory: number | null, memory_max: number | null,
 *   tasks: number | null, pressure: { cpu_us: number, io_us: number, memory_us: number } | null }} Used */
/** @typedef {{ path: string, generation: number, used: Used | null }} Usage */
/** @typedef {{ path: string, cpu: number | null, memory: number | null, waits: number | null, tasks: number | null,
 *   used: Used }} Line */

/** The number of services that are shown. */
const SHOWN = 20;
/** The refresh interval in ms. */
const ROUND = 3000;

/** @type {["cpu" | "memory" | "waits", string][]} */
const ORDERS = [["cpu", "CPU"], ["memory", "Memory"], ["waits", "Pressure"]];

/** @param {number | null} part */
const percent = (part) => (part === null ? "" : `${part > 0 && part < 0.1 ? (part * 100).toFixed(1) : Math.round(part * 100)} %`);

/** @param {{ daemons: import("./server.js").Daemon[] }} known */
export function use(known) {
  let order = ORDERS[0][0];
  let ended = false;
  let last = 0;
  /** @type {Map<string, Usage>} */
  let before = new Map();
  /** @type {Line[]} */
  let lines = [];
  const choice = el("div", { class: "choice" });
  const body = el("div", { class: "wide" }, el("p", {}, "Loading …"));
  const element = el("article", { class: "use", "aria-label": "Usage" }, el("h1", {}, "Resource usage"), choice, body);

  /**
   * Computes the table row for one service.
   *
   * @param {Usage} one
   * @param {number} ms the time since the previous sample
   * @returns {Line | null}
   */
  function line(one, ms) {
    const used = one.used;
    if (!used) return null;
    const old = before.get(one.path);
    const then = old?.generation === one.generation ? old.used : null;
    const rate = (/** @type {number | null | undefined} */ from, /** @type {number | null | undefined} */ to) =>
      from === null || from === undefined || to === null || to === undefined ? null : Math.max(0, to - from) / 1000 / ms;
    const waited = (/** @type {Used | null | undefined} */ some) =>
      some?.pressure ? Math.max(some.pressure.cpu_us, some.pressure.io_us, some.pressure.memory_us) : null;
    return {
      path: one.path, used, cpu: rate(then?.cpu_us, used.cpu_us), memory: used.memory, tasks: used.tasks,
      waits: rate(waited(then), waited(used)),
    };
  }

  function draw() {
    redraw(choice, () => put(choice, ORDERS.map(([name, text]) => el("button", {
      type: "button", "aria-pressed": name === order, onclick: () => {
        order = name;
        draw();
      },
    }, text))));
    if (lines.length === 0) return;
    const most = lines.toSorted((one, other) => (other[order] ?? -1) - (one[order] ?? -1)).slice(0, SHOWN);
    const rows = most.map((one) => el("tr", {},
      el("th", { scope: "row" }, el("a", { href: `#/${one.path}` }, one.path)),
      el("td", {}, percent(one.cpu), one.used.cpu_max && el("small", {}, ` of ${percent(one.used.cpu_max)}`)),
      el("td", {}, one.memory !== null && size(one.memory), one.used.memory_max && el("small", {}, ` of ${size(one.used.memory_max)}`)),
      el("td", {}, percent(one.waits)), el("td", {}, one.tasks)));
    const head = ["Service", "CPU", "Memory", "Pressure", "Tasks"].map((text) => el("th", { scope: "col" }, text));
    const left = lines.length - most.length;
    redraw(body, () => put(body, el("table", {}, el("thead", {}, el("tr", {}, head)), el("tbody", {}, rows)),
      left > 0 && el("p", { class: "place" }, `${left} more with lower usage are not shown.`)));
  }

  // Loads the usage of all services and schedules the next refresh.
  async function look() {
    if (ended) return;
    try {
      if (!document.hidden) {
        const trees = known.daemons.flatMap((daemon) => daemon.trees);
        const found = await Promise.all(trees.map((tree) => /** @type {Promise<Usage[]>} */ (get("/v1/usage", { path: tree }))));
        const all = found.flat();
        const now = performance.now();
        lines = all.map((one) => line(one, now - last)).filter((one) => one !== null);
        const first = before.size === 0;
        before = new Map(all.map((one) => [one.path, one]));
        last = now;
        draw();
        // Rates need two samples, so take the second one sooner.
        if (first && all.length > 0) return void window.setTimeout(() => void look(), 1000);
      }
    } catch (error) {
      redraw(body, () => put(body, problemText(asProblem(error))));
    }
    window.setTimeout(() => void look(), ROUND);
  }

  void look();
  return { element, end: () => (ended = true) };
}
