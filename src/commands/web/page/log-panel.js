// The log panel: stored and live output of one or more services.
//
// The panel keeps many lines in memory, but renders only a window of them. While it follows new output, that
// window is small, so the cost of an update does not depend on how fast services print.

import { plainText, renderAnsi } from "./ansi.js";
import { get, subscribe, toProblem } from "./api.js";
import { toast } from "./dialog.js";
import { el, put, setText } from "./dom.js";
import { date, DAY, HOUR, isWithin, MINUTE, plural, time } from "./format.js";
import { isFromHistory, now, on } from "./status.js";
import { button, problemText } from "./widgets.js";

/** @typedef {import("./api.js").Line} Line */
/** @typedef {import("./api.js").TreeEvent} TreeEvent */
/** @typedef {{ lines: Line[], more: boolean, warnings: string[], stored: string[], live: boolean }} SearchResult */
/** @typedef {{ grep?: string, since?: number, until?: number }} LogFilter */
/**
 * A line, and what is noted above it: skipped lines, a new day or a new run.
 *
 * @typedef {{ line: Line, skipped: number, isNewDay: boolean, previousRun: number }} Entry
 */

/** The number of lines that are loaded at first. Each request for earlier lines at least doubles the count. */
const FIRST_LINES = 1000;
/** The most lines that the panel keeps. */
const MAX_LINES = 50_000;
/** The most lines in a download, which is the server's limit. */
const MAX_DOWNLOAD_LINES = 100_000;
/** The number of lines that are rendered while following, and that scrolling adds at a time. */
const CHUNK = 120;
/** The most lines that are rendered at once. */
const MAX_RENDERED = 5 * CHUNK;
/** Longer lines are cut off on the screen, but not in a download. */
const MAX_LINE_LENGTH = 4000;
const NAME_COLOURS = ["cyan", "magenta", "green", "blue", "yellow"];
/** @type {[string, string | number][]} */
const RANGES = [["Any time", ""], ["Last 15 minutes", 15 * MINUTE], ["Last hour", HOUR], ["Last 24 hours", DAY], ["From … to …", "custom"]];

/** Formats a time for an input of the type `datetime-local`. @param {number | undefined} at */
const toLocalInput = (at) => (at ? new Date(at - new Date(at).getTimezoneOffset() * MINUTE).toISOString().slice(0, 19) : "");

/** Returns a pattern for marking matches, if the search consists of plain words. @param {string} grep */
function highlightFor(grep) {
  const isPlain = grep.split("|").every((word) => word !== "" && !/[\\^$.*+?()[\]{}]/.test(word));
  return isPlain ? new RegExp(`(${grep})`, grep === grep.toLowerCase() ? "i" : "") : null;
}

/**
 * @param {string[]} paths the services or supervisors; an empty list means all
 * @param {AbortSignal} signal
 * @param {LogFilter} [initial]
 * @param {(filter: LogFilter) => void} [onFilterChange]
 */
export function logPanel(paths, signal, initial = {}, onFilterChange = () => {}) {
  let filter = initial;
  /** The filter whose lines are shown. @type {LogFilter | null} */
  let shownFilter = null;
  /** @type {Entry[]} */
  let entries = [];
  /** The rendered entries are those from `first` up to `end`. */
  let [first, end] = [0, 0];
  let [isPaused, isAtEnd, hasEarlier, hasFailed] = [false, true, false, false];
  /** Increases with each request, so that a late response is ignored. */
  let request = 0;
  let unsubscribe = () => {};
  let searchTimer = 0;
  /** The paths whose lines come from the history, and whether no daemon runs any of the others. */
  let [stored, isHistory] = [/** @type {string[]} */ ([]), false];
  let isConnected = true;
  /** @type {RegExp | null} */
  let highlight = null;
  /** The newest entry of each stream. @type {Map<string, Entry>} */
  const newest = new Map();
  /** The run of the newest line of each service. @type {Map<string, number>} */
  const runs = new Map();
  /** The starts and exits of each service. @type {Map<string, TreeEvent[]>} */
  const lifecycle = new Map();
  /** @type {Map<string, string>} */
  const colours = new Map();

  const search = el("input", { type: "search", placeholder: "Search (regular expression)", "aria-label": "Search the output", value: initial.grep });
  const range = el("select", { "aria-label": "Time range", onchange: changeFilter },
    RANGES.map(([text, value]) => el("option", { value, selected: value === "custom" && Boolean(initial.since || initial.until) }, text)));
  const [from, to] = [["From", initial.since], ["To", initial.until]].map(([label, at]) =>
    el("input", { type: "datetime-local", step: 1, "aria-label": label, value: toLocalInput(Number(at)), onchange: changeFilter }));
  const pause = button("Pause", () => setPaused(!isPaused));
  const state = el("span", { class: "log-state" });
  const error = el("div");
  const warnings = el("div", { class: "log-warnings" });
  const earlier = button("Load earlier lines", loadEarlier, { class: "earlier", hidden: true });
  const list = el("div");
  const top = el("div", {}, warnings, earlier);
  const screen = el("div", { class: "terminal output", tabindex: 0, role: "group", "aria-label": "Output", onscroll }, top, list);
  const jump = button("Jump to the end", showEnd, { class: "jump", hidden: true });
  const element = el("section", { class: "log card", "aria-label": "Log" },
    el("div", { class: "log-tools" }, search, range, from, to, pause, button("Download", download), state), error, screen, jump);

  const query = () => ({ path: paths.join(","), ...filter });
  const isLive = () => !filter.until || filter.until > now();

  function changeFilter() {
    const parse = (/** @type {HTMLInputElement} */ input) => new Date(input.value).getTime() || undefined;
    const until = parse(to);
    filter = range.value === "custom" ? { since: parse(from), until: until && until + 999 }
      : { since: range.value ? Math.round(now()) - Number(range.value) : undefined };
    filter.grep = search.value;
    onFilterChange(filter);
    setPaused(false);
  }

  /** @param {boolean} paused */
  function setPaused(paused) {
    isPaused = paused;
    load();
  }

  // Loads the last lines and, if the range is open, follows new ones.
  function load() {
    unsubscribe();
    const own = ++request;
    showState(isPaused ? "" : "Searching …");
    if (isPaused || document.hidden || signal.aborted) return;
    if (!isLive()) return void fetchLines({ n: FIRST_LINES }, own, showEnd, showFailedSearch);
    unsubscribe = subscribe("/logs", { ...query(), n: FIRST_LINES, follow: true }, {
      found(/** @type {SearchResult} */ result) {
        if (!result.live) unsubscribe();
        replace(result);
        showEnd();
      },
      lines: append,
      problem(/** @type {import("./api.js").Problem} */ problem) {
        // Repeating an invalid request is useless, but a missing daemon may come back.
        if (problem.code !== 64) return showInterruption(problem);
        unsubscribe();
        showFailedSearch(problem);
      },
    }, (_isRefused, _lastHeard, failure) => {
      isConnected = false;
      if (failure) showInterruption({ ...toProblem(failure), hint: "The page keeps trying." });
      else showState();
    });
  }

  /**
   * Reports why no new lines arrive. The lines so far stay if they belong to this search.
   *
   * @param {import("./api.js").Problem} problem
   */
  function showInterruption(problem) {
    if (shownFilter !== filter) return showFailedSearch(problem);
    showProblemOnce(problem);
    showState();
  }

  /** Each retry reports the problem again, and a screen reader would repeat it. @param {import("./api.js").Problem} problem */
  function showProblemOnce(problem) {
    const text = problemText(problem);
    if (error.textContent !== text.textContent) put(error, text);
  }

  /**
   * @param {import("./api.js").Query} more
   * @param {number} own the number of this request
   * @param {() => void} show
   * @param {(problem: import("./api.js").Problem) => void} showProblem
   */
  async function fetchLines(more, own, show, showProblem) {
    try {
      const result = await get("/logs", { ...query(), ...more });
      if (own !== request) return;
      replace(result);
      show();
    } catch (failure) {
      if (own === request) showProblem(toProblem(failure));
    }
  }

  /**
   * Removes the lines of the previous search, which would otherwise pass for the result of this one.
   *
   * @param {import("./api.js").Problem} problem
   */
  function showFailedSearch(problem) {
    [entries, shownFilter, hasEarlier, hasFailed] = [[], null, false, true];
    put(warnings);
    showProblemOnce(problem);
    showEnd();
  }

  // Lines in files have no numbers, so this repeats the search for more lines instead of joining two results.
  function loadEarlier() {
    const count = entries.length;
    const until = entries.at(-1)?.line.at || filter.until;
    setPaused(true);
    showState("Searching …");
    void fetchLines({ until, n: Math.min(MAX_LINES, Math.max(count * 2, FIRST_LINES)) }, request, () => {
      const anchor = Math.max(0, entries.length - count);
      renderRange(Math.max(0, anchor - CHUNK), Math.min(entries.length, anchor + CHUNK));
      const line = list.children[anchor - first];
      if (line instanceof HTMLElement) screen.scrollTop = line.offsetTop - screen.clientHeight / 2;
      isAtEnd = false;
      showState();
    }, (problem) => {
      put(error, problemText(problem));
      showState();
    });
  }

  /** @param {SearchResult} result */
  function replace(result) {
    [hasEarlier, hasFailed, stored, isHistory, isConnected] = [result.more, false, result.stored, !result.live, true];
    shownFilter = filter;
    highlight = highlightFor(filter.grep ?? "");
    put(error);
    put(warnings, result.warnings.map((text) => el("p", {}, text)), result.lines.length === 0 && el("p", { class: "no-lines" }, "No lines."));
    entries = [];
    newest.clear();
    runs.clear();
    for (const line of result.lines) add(line, 0);
  }

  /**
   * Adds a line. Returns false if it completes an earlier line instead.
   *
   * @param {Line} line
   * @param {number} skipped
   */
  function add(line, skipped) {
    const stream = `${line.path} ${line.stream}`;
    const last = newest.get(stream);
    if (last && line.seq > 0 && last.line.seq === line.seq && last.line.generation === line.generation
      && line.text.length > last.line.text.length && line.text.startsWith(last.line.text)) {
      last.line = line;
      return false;
    }
    // A line from a file has no generation, so it is assigned to a run by its time.
    const run = line.generation || (lifecycle.get(line.path)?.findLast((event) => event.kind === "starting" && event.at <= line.at)?.generation ?? 0);
    const previousRun = runs.get(line.path) ?? run;
    const before = entries.at(-1)?.line.at || Date.now();
    const isNewDay = line.at > 0 && before !== line.at && new Date(before).setHours(0, 0, 0, 0) !== new Date(line.at).setHours(0, 0, 0, 0);
    const entry = { line, skipped, isNewDay, previousRun: run > previousRun ? previousRun : 0 };
    runs.set(line.path, Math.max(run, previousRun));
    newest.set(stream, entry);
    entries.push(entry);
    return true;
  }

  /** @param {{ lines: Line[], dropped: number }} batch */
  function append({ lines, dropped }) {
    const areAllNew = lines.map((line, at) => add(line, at === 0 ? dropped : 0)).every(Boolean);
    warnings.querySelector(".no-lines")?.remove();
    if (!isAtEnd) {
      // Discarding old lines would remove those that the user is reading.
      if (entries.length >= MAX_LINES) setPaused(true);
      return showState();
    }
    if (entries.length > MAX_LINES / 2) {
      const excess = entries.splice(0, entries.length - MAX_LINES / 2).length;
      [first, end, hasEarlier] = [first - excess, end - excess, true];
    }
    if (!areAllNew || entries.length - end >= CHUNK) return showEnd();
    list.append(...entries.slice(end).map(renderEntry));
    for (end = entries.length; end - first > CHUNK; first += 1) list.firstChild?.remove();
    screen.scrollTop = screen.scrollHeight;
    showState();
  }

  /** @param {Entry} entry */
  function renderEntry({ line, skipped, isNewDay, previousRun }) {
    const note = (/** @type {string} */ text) => el("div", { class: "log-note" }, text);
    const prefix = paths.length === 1 ? `${paths[0]}/` : "";
    const name = paths.length === 1 && line.path === paths[0] ? "" : line.path.startsWith(prefix) ? line.path.slice(prefix.length) : line.path;
    if (!colours.has(name)) colours.set(name, NAME_COLOURS[colours.size % NAME_COLOURS.length]);
    const exit = previousRun > 0 && lifecycle.get(line.path)?.find((event) => event.kind === "ended" && event.generation === previousRun);
    const cut = line.text.length > MAX_LINE_LENGTH && !line.text.includes("\r");
    return el("div", {},
      skipped > 0 && note(`Up to ${plural(skipped, "line")} skipped, because output is too fast to follow`),
      isNewDay && note(date(line.at)),
      previousRun > 0 && note(`New run${name && ` of ${name}`}${exit ? ` · the previous run ${exit.text}` : ""}`),
      el("div", { class: line.stream === "stderr" ? "log-line stderr" : "log-line" },
        el("time", {}, line.at ? time(line.at) : "--:--:--"), " ",
        el("span", {}, name && el("span", { class: `ansi-${colours.get(name)}` }, `${name} `),
          renderAnsi(cut ? `${line.text.slice(0, MAX_LINE_LENGTH)} …` : line.text, highlight))));
  }

  /**
   * @param {number} start
   * @param {number} stop
   */
  function renderRange(start, stop) {
    [first, end] = [start, stop];
    put(list, entries.slice(first, end).map(renderEntry));
    top.hidden = first > 0;
  }

  function showEnd() {
    renderRange(Math.max(0, entries.length - CHUNK), entries.length);
    isAtEnd = true;
    showState();
    screen.scrollTop = screen.scrollHeight;
  }

  // Moves the rendered window when the user scrolls near one of its ends.
  function onscroll() {
    const below = screen.scrollHeight - screen.scrollTop - screen.clientHeight;
    const isNearTop = screen.scrollTop < 300 && first > 0;
    if (isNearTop || (below < 300 && end < entries.length)) {
      const anchor = /** @type {HTMLElement} */ (isNearTop ? list.firstChild : list.lastChild);
      const offset = anchor.offsetTop - screen.scrollTop;
      if (isNearTop) {
        const start = Math.max(0, first - CHUNK);
        list.prepend(...entries.slice(start, first).map(renderEntry));
        for (first = start; end - first > MAX_RENDERED; end -= 1) list.lastChild?.remove();
      } else {
        const stop = Math.min(entries.length, end + CHUNK);
        list.append(...entries.slice(end, stop).map(renderEntry));
        for (end = stop; end - first > MAX_RENDERED; first += 1) list.firstChild?.remove();
      }
      top.hidden = first > 0;
      screen.scrollTop = anchor.offsetTop - offset;
    }
    isAtEnd = end === entries.length && screen.scrollHeight - screen.scrollTop - screen.clientHeight < 30;
    showState();
  }

  /** @param {string} [text] */
  function showState(text) {
    const mode = isHistory ? "History · " : !isLive() ? "" : isPaused ? "Paused · " : isConnected ? "Live · " : "Not connected · ";
    setText(state, text || (hasFailed ? "Search failed" : `${mode}${plural(entries.length, "line")}`));
    setText(pause, isPaused ? "Resume" : "Pause");
    from.hidden = to.hidden = range.value !== "custom";
    pause.hidden = !isLive() || isHistory;
    jump.hidden = isAtEnd;
    top.hidden = first > 0;
    earlier.hidden = !hasEarlier;
    earlier.disabled = entries.length >= MAX_LINES;
    setText(earlier, earlier.disabled ? "Choose an earlier time range to see more" : "Load earlier lines");
  }

  async function download() {
    try {
      const result = /** @type {SearchResult} */ (await get("/logs", { ...query(), n: MAX_DOWNLOAD_LINES }));
      const text = result.lines.map((line) => `${line.at ? new Date(line.at).toISOString() : "-"} ${line.path} ${plainText(line.text)}\n`);
      const href = URL.createObjectURL(new Blob(text, { type: "text/plain" }));
      el("a", { href, download: `${paths.length === 1 ? paths[0].replace(/[/:]/g, "-") : "woodward"}.log` }).click();
      window.setTimeout(() => URL.revokeObjectURL(href), MINUTE);
      if (result.more) toast(`The file has only the last ${plural(text.length, "line")}. Use woodward logs for more.`);
      else if (result.warnings.length > 0) toast(`The file may be incomplete: ${result.warnings[0]}`);
    } catch (failure) {
      put(error, problemText(toProblem(failure)));
    }
  }

  /** Remembers the events that explain the marks between runs. @param {TreeEvent} event */
  function noteEvent(event) {
    if (!["starting", "ended"].includes(event.kind) || (paths.length > 0 && !paths.some((path) => isWithin(event.path, path)))) return;
    lifecycle.set(event.path, [...(lifecycle.get(event.path) ?? []).slice(-200), event]);
  }

  search.addEventListener("input", () => {
    window.clearTimeout(searchTimer);
    searchTimer = window.setTimeout(changeFilter, 300);
  });
  // A hidden tab gives up its connection. If the user had scrolled up, pausing keeps the place.
  document.addEventListener("visibilitychange", () => isLive() && setPaused(isPaused || !isAtEnd), { signal });
  signal.addEventListener("abort", () => {
    window.clearTimeout(searchTimer);
    unsubscribe();
  });
  on("event", noteEvent, signal);
  on("change", () => {
    if (stored.every(isFromHistory)) return;
    // A tree has been started again.
    stored = [];
    load();
  }, signal);
  showState("Searching …");
  void get("/v1/events", { path: paths.length === 1 ? paths[0] : "", n: 2000 })
    .then((/** @type {TreeEvent[]} */ events) => events.forEach(noteEvent), () => {})
    .then(load);

  return {
    element,
    /** Handles a keyboard shortcut, and returns whether it was one. @param {string} key */
    onKey(key) {
      if (key === "/") search.focus();
      else if (key === " " && isLive()) setPaused(!isPaused);
      else return false;
      return true;
    },
  };
}
