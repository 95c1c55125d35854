// Charts drawn without a library: the availability bar and small line charts.

import { el, put, svg } from "./dom.js";
import { lasted, moment, size } from "./words.js";

/** @typedef {import("./server.js").Sample} Sample */
/** @typedef {{ from: number, until: number, condition: string, path: string, text: string }} Stretch */

/** The longest period that a chart shows, in ms. */
const SHOWN = 3_600_000;
/** The shortest period that a chart shows, in ms. */
const LEAST = 120_000;
/**
 * Samples arrive more often than a chart can show them, so all but the newest are thinned out to this spacing
 * in ms.
 */
const APART = 10_000;
const WIDTH = 300;
const HEIGHT = 48;

/**
 * Draws the availability bar, which shows when a child was up and why it was down.
 *
 * @param {Stretch[]} stretches
 * @param {number} since
 * @param {number} until
 */
export function strip(stretches, since, until) {
  const wide = 1000;
  const at = (/** @type {number} */ time) => ((time - since) / (until - since)) * wide;
  const parts = stretches.filter((one) => one.until > since && one.condition !== "absent").map((one) => {
    const from = Math.max(one.from, since);
    const how = `${one.condition}${one.text ? `: ${one.path} ${one.text}` : ""}`;
    const title = `${moment(from)}, for ${lasted(one.until - from)}: ${how}`;
    // Give outages a minimum width, because two seconds in a day would be less than a pixel.
    const width = Math.max(at(one.until) - at(from), one.condition === "up" ? 0 : 3);
    return svg("rect", { x: at(from), y: 0, width, height: 20, class: `is-${one.condition}` }, svg("title", {}, title));
  });
  const up = parts.filter((part) => part.classList.contains("is-up"));
  const others = parts.filter((part) => !part.classList.contains("is-up"));
  return svg("svg", { class: "strip", viewBox: `0 0 ${wide} 20`, preserveAspectRatio: "none", "aria-hidden": true },
    up, others);
}

/** Returns up ÷ (up + down), or `null` if both are zero. @param {Stretch[]} stretches */
export function share(stretches) {
  const sum = (/** @type {string} */ condition) =>
    stretches.filter((one) => one.condition === condition).reduce((all, one) => all + one.until - one.from, 0);
  const counted = sum("up") + sum("down");
  return counted > 0 ? sum("up") / counted : null;
}

/** Creates the CPU, memory and pressure charts of one child. */
export function curves() {
  /** @type {Sample[]} */
  let samples = [];
  /** @type {import("./server.js").Samples["limits"]} */
  let limits = {};
  const element = el("div", { class: "curves" });

  /**
   * Returns how fast a microsecond counter grew between samples, in seconds per second. Counters reset with
   * each generation.
   *
   * @param {(sample: Sample) => number | null | undefined} counter
   */
  function rates(counter) {
    return samples.map((sample, at) => {
      const last = samples[at - 1];
      if (!last || last.generation !== sample.generation) return null;
      const [before, now] = [counter(last), counter(sample)];
      if (before === null || before === undefined || now === null || now === undefined) return null;
      return Math.max(0, now - before) / 1000 / Math.max(1, sample.at - last.at);
    });
  }

  /**
   * Draws one curve, scaled so that `top` is at the top of the chart.
   *
   * @param {(number | null)[]} values
   * @param {number} top
   * @param {string} name
   */
  function line(values, top, name) {
    const until = samples.at(-1)?.at ?? 0;
    const wide = Math.max(LEAST, until - samples[0].at);
    const x = (/** @type {number} */ at) => WIDTH - ((until - at) / wide) * WIDTH;
    const y = (/** @type {number} */ value) => HEIGHT - 1 - (value / top) * (HEIGHT - 4);
    // Missing values leave a gap in the curve.
    let pen = "M";
    const steps = values.map((value, at) => {
      const step = value === null ? "" : `${pen}${x(samples[at].at).toFixed(1)} ${y(value).toFixed(1)}`;
      pen = value === null ? "M" : "L";
      return step;
    });
    return svg("path", { d: steps.join(""), class: `curve ${name}` });
  }

  /**
   * Draws one chart with its caption. `said` formats a value, and `least` is the minimum range of the axis.
   *
   * @param {string} title
   * @param {{ name: string, values: (number | null)[] }[]} all
   * @param {(value: number) => string} said
   * @param {number} least
   * @param {number | null} [limit]
   */
  function figure(title, all, said, least, limit) {
    const there = all.filter(({ values }) => values.some((value) => value !== null));
    if (there.length === 0) return null;
    const most = Math.max(...there.flatMap(({ values }) => values.map((value) => value ?? 0)));
    const top = Math.max(least, limit ?? 0, most * 1.25);
    const last = there.map(({ name, values }) => {
      const value = said(values.findLast((one) => one !== null) ?? 0);
      return there.length > 1 ? `${name} ${value}` : value;
    });
    return el("figure", {}, el("figcaption", {}, title, " ", el("strong", {}, last.join(", ")), limit && ` of ${said(limit)}`),
      svg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": true },
        there.map(({ name, values }) => line(values, top, name))));
  }

  function draw() {
    const percent = (/** @type {number} */ value) => `${value > 0 && value < 0.1 ? (value * 100).toFixed(1) : Math.round(value * 100)} %`;
    const waited = (/** @type {"cpu_us" | "io_us" | "memory_us"} */ what) => rates((sample) => sample.pressure?.[what]);
    put(element,
      figure("CPU", [{ name: "cpu", values: rates((sample) => sample.cpu_us) }], percent, 0.1, limits.cpu_max),
      figure("Memory", [{ name: "memory", values: samples.map((sample) => sample.memory) }], size, 1 << 20, limits.memory_max),
      figure("Pressure", [
        { name: "cpu", values: waited("cpu_us") },
        { name: "io", values: waited("io_us") },
        { name: "memory", values: waited("memory_us") },
      ], percent, 0.1));
  }

  return {
    element,
    /** @param {import("./server.js").Samples} some */
    add(some) {
      limits = { ...limits, ...some.limits };
      for (const sample of some.samples) {
        const [before, last] = samples.slice(-2);
        if (last && sample.at <= last.at) continue;
        if (last && last.at - before.at < APART && last.generation === before.generation) samples.pop();
        samples.push(sample);
      }
      const until = samples.at(-1)?.at ?? 0;
      samples = samples.filter((sample) => sample.at >= until - SHOWN);
      if (samples.length > 0) draw();
    },
  };
}
