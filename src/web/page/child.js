// The detail view of one service or supervisor: its last incident, output, availability, resource usage and
// commands.

import { asProblem, ask, problemText } from "./ask.js";
import { curves, share, strip } from "./curves.js";
import { el, once, put, redraw } from "./dom.js";
import { get, may } from "./server.js";
import { clause, clock, isWithin, lasted, leaf, moment, plain, size } from "./words.js";

/** @typedef {import("./server.js").Row} Row */
/** @typedef {import("./server.js").Line} Line */
/** @typedef {import("./server.js").Fact} Fact */
/** @typedef {{ path: string, rows: Row[], description: string | null, command: string[],
 *   memory: { bytes: number, group: boolean } | null, settings: [string, string][],
 *   runs: { generation: number, started: number, ended: number | null, how: string | null }[],
 *   goes_along?: string[], stays_up?: string[] }} Shown */
/** @typedef {{ answer: string, facts: { after: number, who: string, text: string, fact: Fact }[], left_out: number,
 *   now: string | null, next: string | null }} Why */

/** The number of output lines that the page keeps. */
const LINES = 2000;
/**
 * The periods that the availability bar can show, as a name and a length in ms.
 *
 * @type {[string, number][]}
 */
const SPANS = [["hour", 3_600_000], ["day", 86_400_000], ["week", 7 * 86_400_000], ["month", 30 * 86_400_000]];

/** The resource limits that can be changed at run time, each with its key, label and example. */
const LIMITS = [
  ["memory_max", "Memory limit", "2G"],
  ["memory_high", "Memory throttling threshold", "1G"],
  ["cpu_quota", "CPU limit", "150%"],
  ["cpu_weight", "CPU weight (default 100)", "100"],
  ["tasks_max", "Process and thread limit", "500"],
];

/**
 * Returns the operator's comment on a step, unless the step's text already contains it.
 *
 * @param {Why["facts"][0]} step
 */
function reasonOf(step) {
  const text = step.fact.fields?.text;
  return typeof text === "string" && !step.text.includes(text) ? ` “${text}”` : "";
}

/**
 * Creates the detail view for `path`.
 *
 * @param {{ byPath: Map<string, Row>, ahead: number }} known
 * @param {string} path
 */
export function child(known, path) {
  /** @type {Shown | null} */
  let shown = null;
  let span = SPANS[1];
  let ended = false;

  const state = el("p", { class: "state", role: "status" });
  const verbs = el("div", { class: "verbs" });
  const about = el("p", { class: "about" });
  const why = el("section", { class: "why" });
  const time = el("section", { class: "time" });
  const use = curves();
  const details = el("div");
  const output = el("pre", { class: "output", tabindex: 0, "aria-label": "Output" });
  const lines = el("section", {}, el("h2", {}, "Output"), output);
  const parts = path.split("/");
  const crumbs = parts.slice(0, -1).flatMap((part, at) => [
    el("a", { href: `#/${parts.slice(0, at + 1).join("/")}` }, part), " / ",
  ]);
  const element = el("article", { class: "child", "aria-label": path },
    el("nav", { class: "crumbs", "aria-label": "Breadcrumb" }, el("a", { href: "#/", class: "back" }, "All services"), crumbs),
    el("h1", {}, leaf(path)), about, state, verbs, why, time, use.element, lines,
    el("details", {}, el("summary", {}, "Command, limits, last runs"), details));

  /** @returns {Row | undefined} */
  const row = () => known.byPath.get(path);
  const isDown = () => ["stopped", "parked", "done", "backoff"].includes(row()?.state ?? "stopped");

  /**
   * Opens the confirmation dialog for a command.
   *
   * @param {string} verb
   * @param {string} button
   * @param {object} [more]
   */
  function want(verb, button, more = {}) {
    const along = verb === "restart" ? shown?.goes_along ?? [] : [];
    const stays = verb === "stop" ? shown?.stays_up ?? [] : [];
    const list = (/** @type {string} */ text, /** @type {string[]} */ paths) =>
      paths.length > 0 ? [el("p", {}, text, " ", el("strong", {}, paths.map(leaf).join(", ")))] : [];
    ask.wish({
      title: `${button} ${path}`, verb, button, query: { path }, done: look,
      about: [...list("Also restarts:", along), ...list("These depend on it and stay up:", stays)], ...more,
    });
  }

  const wishes = {
    restart: () => want("restart", "Restart"),
    stop: () => want("stop", "Stop"),
    start: () => want("start", "Start"),
    hold: () => {
      const times = [["", "until released"], ["15m", "15 minutes"], ["1h", "1 hour"], ["8h", "8 hours"]];
      const field = el("select", { name: "for" }, times.map(([value, text]) => el("option", { value }, text)));
      want("hold", "Hold", { fields: [{ label: "Duration", field }] });
    },
    release: () => want("release", "Release"),
  };

  // Opens the dialog for changing resource limits.
  function limit() {
    const set = new Map(shown?.settings);
    const fields = LIMITS.map(([key, label, example]) => {
      const value = set.get(key)?.split(",")[0].replace("nothing", "") ?? "";
      return { label, field: el("input", { name: `set.${key}`, value, placeholder: `such as ${example}`, autocomplete: "off" }) };
    });
    ask.wish({
      title: `Resource limits of ${path}`, verb: "set", query: { path }, button: "Set", fields, done: look,
      about: [el("p", {}, "Changes take effect immediately, without a restart. Clear a field to use the value from the tree file.")],
    });
  }

  /** Handles a keyboard shortcut, and returns whether it was one. @param {string} key */
  function wish(key) {
    if (!may("operator") || !row()) return false;
    if (key === "r") wishes.restart();
    else if (key === "s") (isDown() ? wishes.start : wishes.stop)();
    else if (key === "h") (row()?.held ? wishes.release : wishes.hold)();
    else return false;
    return true;
  }

  // Redraws the status line and the buttons.
  function now() {
    const own = row();
    if (!own) {
      put(state, known.byPath.size > 0 ? "It no longer runs on this host. Its daemon has exited, or it was removed from the tree file." : "");
      redraw(verbs, () => put(verbs));
      return;
    }
    const health = own.health && own.health.asked > 0 ? `healthy in ${own.health.good} of ${own.health.asked} checks` : "";
    const said = [own.state === "up" && own.condition !== "unknown" ? `up for ${lasted(Date.now() + known.ahead - Date.parse(own.since))}` : "", clause(own, known.ahead),
      own.state === "up" && !own.held && own.reason,
      own.pid && `pid ${own.pid}`, own.restarts && `${own.restarts} ${own.restarts === 1 ? "restart" : "restarts"}`,
      own.limit && own.limit.used > 0 && `${own.limit.used} of ${own.limit.intensity} restarts in ${lasted(own.limit.period * 1000)}`,
      health, own.health?.last_failure && `last failure: ${own.health.last_failure.text}`,
      own.dropped_lines && `${own.dropped_lines} lines dropped`];
    state.className = `state state-${own.held ? "held" : own.state} condition-${own.condition}`;
    put(state, el("span", { class: "dot", "aria-hidden": true }), said.filter(Boolean).join(" · "));
    const button = (/** @type {() => void} */ click, /** @type {string} */ text, /** @type {string} */ key) =>
      el("button", { type: "button", onclick: click, title: `${text} (${key})` }, text);
    redraw(verbs, () => put(verbs, !may("operator") ? null : [
      !isDown() && button(wishes.restart, "Restart", "r"),
      isDown() ? button(wishes.start, "Start", "s") : button(wishes.stop, "Stop", "s"),
      own.held ? button(wishes.release, "Release", "h") : button(wishes.hold, "Hold", "h"),
    ]));
  }

  // Loads the details and the last incident.
  async function look() {
    if (ended) return;
    try {
      const zone = -new Date().getTimezoneOffset() * 60;
      const [found, reason] = await Promise.all([
        /** @type {Promise<Shown>} */ (get(`/v1/show/${path.split("/").map(encodeURIComponent).join("/")}`)),
        /** @type {Promise<Why>} */ (get("/v1/why", { path, zone })),
      ]);
      shown = found;
      put(about, found.description);
      explain(reason);
      tell(found);
    } catch (error) {
      redraw(why, () => put(why, problemText(asProblem(error))));
    }
  }

  /** Renders the response of `why`. @param {Why} reason */
  function explain(reason) {
    const first = reason.facts[0];
    const steps = reason.facts.map((step, at) => el("tr", {},
      el("td", { class: "after" }, at === 0 ? clock(step.fact.at) : `+${lasted(step.after)}`),
      el("td", { title: step.who }, leaf(step.who)), el("td", {}, step.text, reasonOf(step))));
    redraw(why, () => put(why, el("h2", {}, "Why"), el("p", { class: "answer" }, reason.answer),
      first && el("details", { open: steps.length <= 12 }, el("summary", {}, `${reason.facts.length} steps, ${moment(first.fact.at)}`),
        el("table", {}, steps)),
      reason.next && el("p", { class: "next" }, el("strong", {}, "Next: "), reason.next)));
  }

  /** Renders the command, the settings and the last runs. @param {Shown} found */
  function tell(found) {
    const runs = found.runs.toReversed().map((run) => el("tr", {}, el("td", {}, moment(run.started)),
      el("td", {}, run.ended ? `ran for ${lasted(run.ended - run.started)}` : "running"), el("td", {}, run.how)));
    const all = [...found.settings, ...(found.memory ? [["memory", size(found.memory.bytes)]] : [])];
    redraw(details, () => put(details,
      found.command.length > 0 && el("pre", { class: "command" }, found.command.join(" ")),
      may("operator") && row()?.kind === "service" && el("button", { type: "button", onclick: limit }, "Change limits …"),
      el("table", {}, all.map(([key, text]) => el("tr", {}, el("th", {}, key), el("td", {}, text)))),
      runs.length > 0 && el("table", { class: "runs" }, runs)));
  }

  // Loads and renders the availability for the selected period.
  async function lookBack() {
    if (ended) return;
    const until = Date.now() + known.ahead;
    const since = until - span[1];
    try {
      const found = /** @type {import("./curves.js").Stretch[]} */ (await get("/v1/stretches", { path, since }));
      const part = share(found);
      // Start the bar at the first recorded time.
      const begin = Math.max(since, found.find((one) => one.condition !== "absent")?.from ?? since);
      const downs = found.filter((one) => one.condition === "down").length;
      const often = downs === 0 ? "never down" : `${downs} ${downs === 1 ? "time" : "times"} down`;
      const said = part === null
        ? "Nothing was recorded in this period."
        : `${part === 1 ? 100 : Math.min(99.999, part * 100).toFixed(3)} % up since ${moment(begin)}, ${often}`;
      const choice = SPANS.map((one) => el("button", {
        type: "button", "aria-pressed": one === span, onclick: () => {
          span = one;
          void lookBack();
        },
      }, one[0]));
      redraw(time, () => put(time, el("h2", {}, "Availability"), el("div", { class: "choice" }, choice),
        strip(found, begin, until), el("p", {}, said)));
    } catch {
      redraw(time, () => put(time));
    }
  }

  const soon = once(() => void look(), 150);
  const later = once(() => void lookBack(), 2000);
  now();
  void look();
  void lookBack();

  return {
    element,
    rows: now,
    key: wish,
    end: () => (ended = true),
    /** Reloads the data, because events may have been missed. */
    anew() {
      soon();
      later();
    },
    /** @param {Fact} fact */
    fact(fact) {
      if (!isWithin(fact.path, path)) return;
      soon();
      later();
    },
    /** @param {import("./server.js").Samples} some */
    samples: (some) => use.add(some),
    /** @param {Line[]} some */
    lines(some) {
      // Scroll to new output only if the user has not scrolled up.
      const follows = output.scrollTop + output.clientHeight >= output.scrollHeight - 20;
      const seen = new Map([...output.children].map((one) => [one.getAttribute("data-id"), one]));
      const all = some.filter((line) => line.text !== undefined)
        .map((line) => ({ id: `${line.path} ${line.stream ?? ""} ${line.generation} ${line.seq}`, line, text: plain(line.text) }));
      // Line numbers can start over, for example after a reboot. The displayed lines are then not duplicates
      // of the new ones.
      if (all.some(({ id, text }) => !text.startsWith(seen.get(id)?.lastChild?.textContent ?? ""))) {
        for (const one of output.children) one.removeAttribute("data-id");
        seen.clear();
      }
      for (const { id, line, text } of all) {
        const last = seen.get(id)?.lastChild;
        if (last) {
          // The line may have been unfinished before.
          if (last.textContent !== text) last.textContent = text;
          continue;
        }
        const one = el("div", { "data-id": id, class: line.stream === "stderr" && "error" },
          el("time", {}, line.at === 0 ? "--:--:--" : clock(line.at)), line.path === path ? " " : ` ${line.path.slice(path.length + 1)}: `, text);
        seen.set(id, one);
        output.append(one);
      }
      while (output.children.length > LINES) output.firstChild?.remove();
      if (follows) output.scrollTop = output.scrollHeight;
    },
  };
}
