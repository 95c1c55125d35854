// The availability bar and the resource charts of one service. The charts are drawn by uPlot.

import { url } from "./api.js";
import { el, setText, styled } from "./dom.js";
import { dateTime, duration, HOUR, MINUTE, percent, size, time } from "./format.js";
import { rate } from "./usage.js";

/** @typedef {import("./api.js").Sample} Sample */
/** @typedef {import("./api.js").Samples["limits"]} Limits */
/** @typedef {{ from: number, until: number, condition: string, path: string, text: string }} Stretch */
/** @typedef {typeof import("uplot")} UPlot */
/**
 * @typedef {{ title: string, format: (value: number) => string, minimum: number, steps?: number[],
 *   limit?: keyof Limits, series: { name: string, value: (sample: Sample, before?: Sample) => number | null }[] }} ChartSpec
 */

/** All samples but the newest are thinned out to this spacing in ms, once there are `MANY_SAMPLES`. */
const SAMPLE_SPACING = 10_000;
const MANY_SAMPLES = 150;
const CHART_HEIGHT = 120;
const SERIES_COLOURS = ["--accent", "--planned", "--degraded"];

/**
 * Returns the function that computes the rate of a counter. Counters reset with each generation.
 *
 * @param {(sample: Sample) => number | null | undefined} counter
 * @returns {ChartSpec["series"][0]["value"]}
 */
const rateOf = (counter) => (sample, before) =>
  (before?.generation === sample.generation ? rate(counter(before), counter(sample), sample.at - before.at) : null);

/** @type {ChartSpec[]} */
const CHARTS = [
  { title: "CPU", format: percent, minimum: 0.1, limit: "cpu_max", series: [{ name: "", value: rateOf((sample) => sample.cpu_us) }] },
  {
    title: "Memory", format: size, minimum: 2 ** 20, limit: "memory_max", steps: Array.from({ length: 32 }, (_, power) => 2 ** (power + 16)),
    series: [{ name: "", value: (sample) => sample.memory }],
  },
  {
    title: "Pressure", format: percent, minimum: 0.1,
    series: [
      { name: "CPU ", value: rateOf((sample) => sample.pressure?.cpu_us) },
      { name: "I/O ", value: rateOf((sample) => sample.pressure?.io_us) },
      { name: "memory ", value: rateOf((sample) => sample.pressure?.memory_us) },
    ],
  },
];

/** @type {Promise<UPlot> | null} */
let library = null;

// uPlot is loaded on first use, because the overview does not need it.
function loadLibrary() {
  return (library ??= new Promise((resolve) => {
    const onload = () => resolve(Reflect.get(window, "uPlot"));
    document.head.append(el("script", { src: url("/page/vendor/uPlot.iife.min.js"), onload, onerror: () => (library = null) }));
  }));
}

/**
 * Draws when a service was up, and why it was down.
 *
 * @param {Stretch[]} stretches
 * @param {number} since
 * @param {number} until
 */
export function availabilityBar(stretches, since, until) {
  const position = (/** @type {number} */ at) => ((Math.max(at, since) - since) / (until - since)) * 100;
  const parts = stretches.filter((stretch) => stretch.condition !== "absent").slice(-1000).map(({ from, until: end, condition, path, text }) => {
    const title = `${dateTime(from)}, for ${duration(end - from)}: ${condition}${text ? `: ${path} ${text}` : ""}`;
    return styled(el("i", { class: `is-${condition}`, title }), { left: `${position(from)}%`, width: `${position(end) - position(from)}%` });
  });
  return el("div", {}, el("div", { class: "availability", "aria-hidden": true }, parts),
    el("div", { class: "scale" }, [since, (since + until) / 2].map((at) => el("span", {}, dateTime(at))), el("span", {}, "now")));
}

/**
 * @param {ChartSpec} spec
 * @param {AbortSignal} signal
 */
function createChart({ title, format, minimum, steps, limit, series }, signal) {
  const readings = series.map((_, index) => styled(el("strong"), { "--tone": `var(${SERIES_COLOURS[index]})` }));
  const note = el("span");
  const canvas = el("div", { "aria-hidden": true });
  const element = el("figure", { hidden: true }, el("figcaption", {}, el("span", {}, title), readings, note), canvas);
  const colour = (/** @type {string} */ name) => () => getComputedStyle(document.body).getPropertyValue(name);
  /** @type {InstanceType<UPlot> | null} */
  let plot = null;
  let ceiling = 0;

  /** Shows the values under the pointer, or else the newest. @param {InstanceType<UPlot>} chart */
  function showReadings(chart) {
    const index = chart.cursor.idx ?? null;
    for (const [at, { name }] of series.entries()) {
      const values = Array.from(chart.data[at + 1]);
      const value = index === null ? values.findLast((one) => one !== null) : values[index];
      setText(readings[at], typeof value === "number" ? name + format(value) : "");
    }
    setText(note, `${ceiling ? `of ${format(ceiling)} ` : ""}${index === null ? "" : `at ${time(chart.data[0][index] * 1000)}`}`);
  }

  const axis = { stroke: colour("--muted"), font: `11px ${getComputedStyle(document.body).fontFamily}`, ticks: { show: false }, grid: { stroke: colour("--line"), width: 1 } };
  /** @type {import("uplot").Options} */
  const options = {
    width: 300, height: CHART_HEIGHT, padding: [8, 20, 0, 0], legend: { show: false }, cursor: { y: false, drag: { x: false, y: false } },
    hooks: { setCursor: [showReadings] },
    scales: {
      x: { range: (_, first, last) => [Math.min(first, last - MINUTE / 1000), last] },
      y: { range: (_, __, highest) => [0, Math.max(minimum, ceiling, highest * 1.2)] },
    },
    axes: [
      { ...axis, size: 22, gap: 4, space: 75, values: (_, ticks, __, ___, step) => ticks.map((at) => time(at * 1000).slice(0, step < 60 ? 8 : 5)) },
      { ...axis, size: 56, space: 24, ...(steps && { incrs: steps }), values: (_, ticks) => ticks.map(format) },
    ],
    series: [{}, ...series.map((_, index) => ({
      stroke: colour(SERIES_COLOURS[index]), width: 1.5, points: { show: false }, fill: series.length === 1 ? colour("--accent-fill") : undefined,
    }))],
  };
  const observer = new ResizeObserver(() => plot?.setSize({ width: element.clientWidth, height: CHART_HEIGHT }));
  observer.observe(element);
  signal.addEventListener("abort", () => {
    observer.disconnect();
    plot?.destroy();
  });

  return {
    element,
    /**
     * @param {UPlot} Plot
     * @param {Sample[]} samples
     * @param {Limits} limits
     */
    draw(Plot, samples, limits) {
      const columns = series.map(({ value }) => samples.map((sample, index) => value(sample, samples[index - 1])));
      element.hidden = columns.flat().every((value) => value === null);
      if (element.hidden) return;
      ceiling = (limit && limits[limit]) || 0;
      /** @type {import("uplot").AlignedData} */
      const data = [samples.map((sample) => sample.at / 1000), ...columns];
      if (plot) plot.setData(data);
      else plot = new Plot({ ...options, width: element.clientWidth }, data, canvas);
      showReadings(plot);
    },
  };
}

/** Creates the CPU, memory and pressure charts for the last hour. @param {AbortSignal} signal */
export function resourceCharts(signal) {
  /** @type {Sample[]} */
  let samples = [];
  /** @type {Limits} */
  let limits = {};
  const charts = CHARTS.map((spec) => createChart(spec, signal));
  const element = el("section", { class: "card padded charts", "aria-label": "Resource usage", hidden: true }, charts.map((chart) => chart.element));
  return {
    element,
    /** @param {import("./api.js").Samples} update */
    async add(update) {
      limits = { ...limits, ...update.limits };
      for (const sample of update.samples) {
        const [before, last] = [samples.at(-2), samples.at(-1)];
        if (last && sample.at <= last.at) continue;
        const isCrowded = samples.length > MANY_SAMPLES && before && last && last.at - before.at < SAMPLE_SPACING;
        if (isCrowded && last.generation === before.generation) samples.pop();
        samples.push(sample);
      }
      const newest = samples.at(-1);
      if (!newest) return;
      samples = samples.filter((sample) => sample.at >= newest.at - HOUR);
      const Plot = await loadLibrary();
      if (signal.aborted) return;
      element.hidden = false;
      for (const chart of charts) chart.draw(Plot, samples, limits);
    },
  };
}
