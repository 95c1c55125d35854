// The entry point of the page: login, routing, and passing live updates to the views.
//
// The URL fragment selects the view, so that the browser's back and forward buttons work: `#/PATH` for a
// child, `#?changes`, `#?use` or `#?cluster`.

import { ask, problemText } from "./ask.js";
import { changes } from "./changes.js";
import { child } from "./child.js";
import { cluster } from "./cluster.js";
import { byId, el, once, put } from "./dom.js";
import { begin, follow, get, may, Refused, send } from "./server.js";
import { tree } from "./tree.js";
import { use } from "./use.js";
import { lasted } from "./words.js";

/** @typedef {import("./server.js").Row} Row */
/** @typedef {import("./server.js").Daemon} Daemon */
/** @typedef {{ daemons: Daemon[], rows: Row[], silent: import("./server.js").Problem | null, at: number }} State */

/**
 * A view: its element, and optional handlers for live updates.
 *
 * @typedef {{ element: HTMLElement, rows?: () => void, fact?: (fact: import("./server.js").Fact) => void,
 *   lines?: (lines: import("./server.js").Line[]) => void, samples?: (some: import("./server.js").Samples) => void,
 *   key?: (key: string) => boolean, anew?: () => void, end?: () => void }} View
 */

/** The latest state that the daemons have reported. */
export const known = {
  /** @type {Daemon[]} */
  daemons: [],
  /** All rows in start order, with supervisors before their children. @type {Row[]} */
  rows: [],
  /** The same rows by path. @type {Map<string, Row>} */
  byPath: new Map(),
  /**
   * Why the trees of an unresponsive daemon are missing, if they are.
   *
   * @type {import("./server.js").Problem | null}
   */
  silent: null,
  /** How far the daemon's clock is ahead of the browser's, in ms. */
  ahead: 0,
};

const main = byId("main");
const services = tree(known);
/** @type {View | null} */
let view = null;
/** @type {string | null} */
let shown = null;
/** @type {() => void} */
let stop = () => {};
/**
 * Since when and why the daemon is unreachable, or `null` if it is reachable.
 *
 * @type {{ since: number, why: string, rows?: Row[] } | null}
 */
let away = null;

/** Returns the view and path that the URL fragment selects. */
function wanted() {
  const hash = decodeURIComponent(location.hash.slice(1));
  if (hash.startsWith("?")) return { view: hash.slice(1), path: "" };
  return { view: "", path: hash.replace(/^\/+/, "") };
}

/** Shows the view that the URL fragment selects, and subscribes to its updates. */
function show() {
  const { view: name, path } = wanted();
  if (shown === `${name}?${path}`) return;
  shown = `${name}?${path}`;
  view?.end?.();
  view = name === "use" ? use(known) : name === "changes" ? changes() : name === "cluster" ? cluster() : path ? child(known, path) : null;
  document.body.classList.toggle("one", view !== null);
  document.title = [path || name, known.daemons[0]?.host, "woodward"].filter(Boolean).join(" · ");
  put(main, name === "" ? services.element : null, view?.element);
  for (const [id, own] of [["to-services", ""], ["to-use", "use"], ["to-changes", "changes"], ["to-cluster", "cluster"]]) {
    byId(id).setAttribute("aria-current", own === name ? "page" : "false");
  }
  services.select(path);
  listen(path);
}

/** Returns a key that changes whenever one of the daemons is replaced. @param {Daemon[]} daemons */
const lives = (daemons) => daemons.map((daemon) => `${daemon.pid} ${daemon.started}`).join();

/** Subscribes to live updates, including the output and usage of `path`. @param {string} path */
function listen(path) {
  stop();
  const end = follow(path, {
    state: (/** @type {State} */ state) => {
      const anew = away !== null || (known.daemons.length > 0 && lives(known.daemons) !== lives(state.daemons));
      known.daemons = state.daemons;
      known.rows = state.rows;
      known.byPath = new Map(state.rows.map((row) => [row.path, row]));
      known.ahead = state.at - Date.now();
      known.silent = state.silent ?? null;
      away = null;
      banner();
      changed();
      // The output and usage streams end with their daemon, so subscribe again.
      if (anew && path) listen(path);
      view?.anew?.();
      headline();
    },
    rows: (/** @type {Row[]} */ rows) => {
      for (const row of rows) known.byPath.set(row.path, row);
      known.rows = known.rows.map((row) => known.byPath.get(row.path) ?? row);
      back();
      changed();
    },
    fact: (fact) => {
      view?.fact?.(fact);
    },
    lines: (lines) => view?.lines?.(lines),
    samples: (some) => view?.samples?.(some),
    away: (problem) => gone(inWords(problem), problem.rows),
    broken: (ended) => {
      gone("The web console is not responding. Retrying.");
      // The server refused the stream, perhaps because the session has expired.
      if (ended) window.setTimeout(start, 1000);
    },
  });
  stop = end;
}

const changed = once(() => {
  services.rows();
  view?.rows?.();
});

/** @param {import("./server.js").Problem} problem */
const inWords = (problem) => [problem.error, problem.hint].filter(Boolean).join(" — ");

/**
 * Notes that the daemon is unreachable, and schedules the banner.
 *
 * @param {string} why
 * @param {Row[]} [rows] what the console knows about the trees without their daemon
 */
function gone(why, rows) {
  away ??= { since: Date.now(), why };
  away.why = why;
  away.rows = rows;
  // Delay the banner, because a daemon that is only being replaced is back before it could be read.
  window.setTimeout(banner, 700);
}

function banner() {
  const bar = byId("away");
  bar.hidden = away === null && known.silent === null;
  if (away?.rows?.length) {
    known.rows = away.rows;
    known.byPath = new Map(away.rows.map((row) => [row.path, row]));
    changed();
  }
  const roots = away?.rows?.filter((row) => !row.path.includes("/")) ?? [];
  const haveEnded = roots.length > 0 && roots.every((root) => root.condition !== "unknown");
  document.body.classList.toggle("stale", away !== null && !haveEnded);
  if (haveEnded) {
    put(bar, el("strong", {}, "woodward is not running. "),
      roots.map((root) => `${root.path}: ${root.condition}. ${root.condition_reason}`).join(" "));
  } else if (away) {
    put(bar, el("strong", {}, "The daemon does not answer. "), away.why, " The last update was ",
      lasted(Date.now() - away.since), " ago, so the current condition of the services is unknown.");
  } else if (known.silent) {
    put(bar, el("strong", {}, "Not all trees are shown. "), inWords(known.silent));
  }
}

// Hides the banner when the daemon is reachable again.
function back() {
  if (!away) return;
  away = null;
  banner();
}

/** Updates the host name and the navigation links in the header. */
function headline() {
  const host = known.daemons[0]?.host ?? "woodward";
  put(byId("host"), host);
  byId("host").title = `woodward ${known.daemons[0]?.woodward ?? ""}`;
  get("/v1/cluster").then(
    () => (byId("to-cluster").hidden = false),
    () => (byId("to-cluster").hidden = true),
  );
  count();
}

/** Updates the badge that counts the services affected by changed tree files. */
async function count() {
  byId("to-changes").hidden = !may("operator");
  if (!may("operator") || document.hidden) return;
  try {
    const all = /** @type {import("./changes.js").Change[]} */ (await get("/changes"));
    const touched = all.flatMap((one) => one.forecasts).flatMap((one) => one.paths);
    const number = touched.filter((path) => path.what !== "stay" || path.changed.length > 0 || path.values).length;
    const broken = all.some((one) => one.problem);
    put(byId("changes-count"), broken ? "!" : number || null);
  } catch {
    put(byId("changes-count"));
  }
}

/** @param {string} [problem] */
function logIn(problem) {
  stop();
  byId("head").hidden = true;
  const name = el("input", { name: "name", autocomplete: "username", required: true, autofocus: true });
  const password = el("input", {
    name: "password",
    type: "password",
    autocomplete: "current-password",
    required: true,
  });
  const said = el("p", { class: "problem", role: "alert" }, problem);
  const button = el("button", { class: "first" }, "Log in");
  const submit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    button.disabled = true;
    try {
      await send("/login", { name: name.value, password: password.value });
      await start();
    } catch (error) {
      put(said, error instanceof Refused ? error.message : String(error));
      password.value = "";
      password.focus();
    } finally {
      button.disabled = false;
    }
  };
  put(main, el("form", { class: "login", onsubmit: submit }, el("h1", {}, "woodward"),
    el("label", {}, "Name", name), el("label", {}, "Password", password), said, button));
  name.focus();
}

/**
 * Logs in with the key from the printed link, if the URL has one, and removes the key from the address bar.
 */
async function byLink() {
  const key = /^#key=([0-9a-f]+)$/.exec(location.hash)?.[1];
  if (!key) return;
  history.replaceState(null, "", location.pathname);
  await send("/login", { key }).catch(() => {});
}

async function start() {
  await byLink();
  let session;
  try {
    session = await begin();
  } catch (error) {
    if (error instanceof Refused && error.status === 403) {
      // The console was restarted and has printed a different link.
      stop();
      put(main, el("div", { class: "login" }, problemText(error.problem)));
    } else {
      window.setTimeout(start, 1000);
    }
    return;
  }
  if (!session) {
    shown = null;
    logIn();
    return;
  }
  byId("head").hidden = false;
  put(byId("who"), `${session.name}, ${session.role}`);
  byId("log-out").hidden = !session.accounts;
  shown = null;
  show();
}

const KEYS = [
  ["/", "find a service"],
  ["↑ ↓", "move through the services"],
  ["→ ←", "expand, collapse"],
  ["Enter", "show the selected service"],
  ["r s h", "restart, stop or start, hold or release the selected service"],
  ["Esc", "return to the list"],
];

function help() {
  const rows = KEYS.map(([keys, what]) => el("tr", {}, el("th", {}, el("kbd", {}, keys)), el("td", {}, what)));
  ask.show("Keyboard shortcuts", el("table", { class: "keys" }, rows));
}

document.addEventListener("keydown", (event) => {
  const typing = event.target instanceof HTMLElement && event.target.matches("input, select, textarea");
  if (event.ctrlKey || event.metaKey || event.altKey || byId("dialog").hasAttribute("open")) return;
  if (event.key === "Escape") {
    if (!services.clear()) location.hash = "#/";
  } else if (typing) {
    return;
  } else if (event.key === "?") {
    help();
  } else if (event.key === "/") {
    if (wanted().view) location.hash = "#/";
    window.setTimeout(() => services.find());
  } else if (!view?.key?.(event.key)) {
    return;
  }
  event.preventDefault();
});

byId("help").addEventListener("click", help);
byId("log-out").addEventListener("click", async () => {
  await send("/logout", null).catch(() => {});
  await start();
});
// Opening the printed link in a tab that already shows the page only changes the fragment.
window.addEventListener("hashchange", () => (location.hash.startsWith("#key=") ? void start() : show()));
document.addEventListener("visibilitychange", () => !document.hidden && void count());
window.setInterval(changed, 10_000);
window.setInterval(() => void count(), 60_000);
void start();
