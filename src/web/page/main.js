// The page: who is here, what is shown, and what goes where. The address says what is shown: `#/PATH` a child, `#?changes`,
// `#?use`, `#?cluster`; so the browser's own keys go back and forth.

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
 * What a view is told; it shows itself in its element.
 *
 * @typedef {{ element: HTMLElement, rows?: () => void, fact?: (fact: import("./server.js").Fact) => void,
 *   lines?: (lines: import("./server.js").Line[]) => void, samples?: (some: import("./server.js").Samples) => void,
 *   key?: (key: string) => boolean, anew?: () => void, end?: () => void }} View
 */

/** What the daemons say, as far as it is known. */
export const known = {
  /** @type {Daemon[]} */
  daemons: [],
  /** In start order, supervisors before their children. @type {Row[]} */
  rows: [],
  /** By path. @type {Map<string, Row>} */
  byPath: new Map(),
  /** Why another daemon says nothing of its trees. @type {import("./server.js").Problem | null} */
  silent: null,
  /** By how much the daemon's clock is ahead of this one, ms. */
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
/** When the daemon was last there, if it is away now. @type {{ since: number, why: string, rows?: Row[] } | null} */
let away = null;

/** What the address asks for. */
function wanted() {
  const hash = decodeURIComponent(location.hash.slice(1));
  if (hash.startsWith("?")) return { view: hash.slice(1), path: "" };
  return { view: "", path: hash.replace(/^\/+/, "") };
}

/** Shows what the address asks for, and follows it. */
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

/**
 * Tells these daemons from those that follow them.
 *
 * @param {Daemon[]} daemons
 */
const lives = (daemons) => daemons.map((daemon) => `${daemon.pid} ${daemon.started}`).join();

/** @param {string} path */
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
      // The lines and samples of a daemon end with it, and begin with the next.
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
      // Refused: perhaps nobody is logged in any more.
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
 * @param {string} why
 * @param {Row[]} [rows] what the console knows of the trees without their daemon
 */
function gone(why, rows) {
  away ??= { since: Date.now(), why };
  away.why = why;
  away.rows = rows;
  // A daemon that is replaced is back before anybody could read this.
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

function back() {
  if (!away) return;
  away = null;
  banner();
}

/** What the head says of this host, and which views there are. */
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

/** Says how many services a changed tree file would touch. */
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

/** Logs in by a printed link, if this is one; the key does not stay in the address. */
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
      // Another run of the console, with another link.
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
  ["→ ←", "unfold, fold"],
  ["Enter", "show the selected service"],
  ["r s h", "restart, stop or start, hold or release the selected service"],
  ["Esc", "return to the list"],
];

function help() {
  const rows = KEYS.map(([keys, what]) => el("tr", {}, el("th", {}, el("kbd", {}, keys)), el("td", {}, what)));
  ask.show("Keys", el("table", { class: "keys" }, rows));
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
// A printed link that is opened where the page already is changes the address alone.
window.addEventListener("hashchange", () => (location.hash.startsWith("#key=") ? void start() : show()));
document.addEventListener("visibilitychange", () => !document.hidden && void count());
window.setInterval(changed, 10_000);
window.setInterval(() => void count(), 60_000);
void start();
