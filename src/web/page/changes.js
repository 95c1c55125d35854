// The view that previews changes to the tree files and applies them.

import { asProblem, ask, problemText } from "./ask.js";
import { el, put } from "./dom.js";
import { get, may } from "./server.js";

/** @typedef {{ key: string, from: string | null, to: string | null }} Value */
/** @typedef {{ path: string, supervisor: boolean, what: "stay" | "restart" | "start" | "stop", with: string | null,
 *   changed: { key: string, effect: "now" | "next_start" | "restart", place: string | null }[],
 *   values?: Value[] }} Fate */
/** @typedef {{ trees: string[], forecasts: { tree: string, paths: Fate[] }[],
 *   problem: import("./server.js").Problem | null }} Change */

const EFFECTS = { now: "changes immediately", next_start: "changes at its next start", restart: "differs" };

/**
 * Returns whether `key` equals `table` or is inside that table.
 *
 * @param {string} key
 * @param {string} table
 */
function isKeyOf(key, table) {
  return key === table || key.startsWith(`${table}.`);
}

/**
 * Renders the old and new value of a key.
 *
 * @param {Value} value
 * @param {string} under the key in the heading above, which is not repeated
 */
function otherwise(value, under) {
  return el("div", { class: "otherwise" }, value.key !== under && [el("code", {}, value.key), " "],
    value.from === null ? "nothing" : el("del", {}, value.from), " → ",
    value.to === null ? "nothing" : el("ins", {}, value.to));
}

export function changes() {
  const body = el("div", {}, el("p", {}, "Reading the tree files …"));
  const element = el("article", { class: "changes", "aria-label": "Changes" }, el("h1", {}, "Changed tree files"), body);

  /** Renders what an apply would do to one child. @param {Fate} fate */
  function line(fate) {
    const values = fate.values ?? [];
    const isOf = (/** @type {{ key: string }} */ value, /** @type {string} */ key) => isKeyOf(value.key, key);
    const keys = fate.changed.map((one) => el("li", {}, el("code", {}, one.key), ` ${EFFECTS[one.effect]}`,
      one.place && el("span", { class: "place" }, ` ${one.place}`),
      values.filter((value) => isOf(value, one.key)).map((value) => otherwise(value, one.key))));
    const others = values.filter((value) => !fate.changed.some((one) => isOf(value, one.key)));
    keys.push(...others.map((value) => el("li", {}, el("code", {}, value.key), otherwise(value, value.key))));
    const mark = { stay: "·", restart: "↻", start: "+", stop: "−" }[fate.what];
    return el("li", { class: `will-${fate.what}` }, el("span", { class: "mark", "aria-hidden": true }, mark), " ",
      el("strong", {}, fate.path), ` ${fate.what === "stay" ? "stays up" : `will ${fate.what}`}`,
      fate.with && ` with ${fate.with}`, keys.length > 0 && el("ul", {}, keys));
  }

  /** Renders the changes for the trees of one daemon. @param {Change} one */
  function tree(one) {
    const name = one.trees.join(", ");
    if (one.problem) {
      return el("section", {}, el("h2", {}, name), problemText(one.problem),
        el("p", {}, "Nothing was changed. All services keep running."));
    }
    const paths = one.forecasts.flatMap((forecast) => forecast.paths);
    const touched = paths.filter((path) => path.what !== "stay" || path.changed.length > 0 || path.values);
    const services = paths.filter((path) => !path.supervisor);
    if (touched.length === 0) {
      return el("section", {}, el("h2", {}, name), el("p", {}, "The running tree matches its file."));
    }
    const sums = ["restart", "start", "stop", "stay"].map((what) => {
      const number = services.filter((path) => path.what === what).length;
      return number > 0 && `${number} ${number === 1 ? `${what}s` : what}`;
    }).filter(Boolean).join(", ");
    const apply = () => ask.wish({
      title: `Apply ${name}`, verb: "apply", query: { tree: one.trees[0] }, button: "Apply", about: [el("p", {}, sums)],
      done: look,
    });
    return el("section", {}, el("h2", {}, name), el("p", {}, sums), el("ul", { class: "fates" }, touched.map(line)),
      may("admin")
        ? el("button", { type: "button", class: "first", onclick: apply }, "Apply …")
        : el("p", {}, "Applying changes requires the admin role."));
  }

  // Loads the preview and redraws the view.
  async function look() {
    try {
      const all = /** @type {Change[]} */ (await get("/changes"));
      put(body, all.map(tree));
    } catch (error) {
      put(body, problemText(asProblem(error)));
    }
  }

  void look();
  return { element };
}
