// The entry point of the page: login, routing, the header, and the tab's title and icon.
//
// The URL fragment selects the view, so that the browser's history works: `#/PATH` for a service or supervisor,
// and `#?VIEW&NAME=VALUE` for the other views.

import { ApiError, get, hasRole, hostOf, loadSession, logIn, logOut, toProblem, url } from "./api.js";
import { affectedPaths, changesView } from "./changes.js";
import { clusterView } from "./cluster.js";
import { closeDialog, inform, isDialogOpen } from "./dialog.js";
import { byId, el, poll, put, setText } from "./dom.js";
import { dateTime, MINUTE, plural, zoneName } from "./format.js";
import { incidentsView } from "./incidents.js";
import { logsView } from "./logs.js";
import { overviewView } from "./overview.js";
import { serviceView } from "./service.js";
import { follow, isStale, needsAttention, on, status } from "./status.js";
import { usageView } from "./usage.js";
import { problemText } from "./widgets.js";

/**
 * A view. `onKey` handles a keyboard shortcut and returns whether it was one.
 *
 * @typedef {{ element: HTMLElement, title: string, onKey?: (key: string) => boolean }} View
 */

/** The views by name. Each stops its work when its signal is aborted. @type {Map<string, (signal: AbortSignal, parameters: URLSearchParams) => View>} */
const VIEWS = new Map(Object.entries({
  overview: overviewView,
  incidents: incidentsView,
  logs: logsView,
  use: usageView,
  changes: (/** @type {AbortSignal} */ signal) => changesView(signal, showChangeCount),
  cluster: clusterView,
}));

const KEYS = [
  ["/", "Search services or output"],
  ["p", "Show only problems"],
  ["↑ ↓ j k", "Move through the services"],
  ["← →", "Collapse, expand"],
  ["Enter", "Open the service"],
  ["Space", "Select the service; in a log, pause or resume"],
  ["s", "Start"],
  ["x", "Stop"],
  ["r", "Restart"],
  ["h", "Hold or release"],
  ["l", "Show the logs"],
  ["i", "Show the incidents"],
  ["Esc", "Clear the selection or filter, or return to the overview"],
  ["?", "Show this list"],
];

const main = byId("main");
/** @type {View | null} */
let view = null;
let viewLifetime = new AbortController();
let bannerText = "";
let warningsText = "";

/** Shows the view that the URL fragment selects. */
function route() {
  const fragment = location.hash.slice(1);
  const parameters = new URLSearchParams(fragment.startsWith("?") ? fragment : "");
  const path = fragment.startsWith("/") ? (new URLSearchParams(`path=${fragment.slice(1).replaceAll("+", "%2B")}`).get("path") ?? "") : "";
  const name = [...parameters.keys()].find((key) => VIEWS.has(key)) ?? "overview";
  viewLifetime.abort();
  viewLifetime = new AbortController();
  view = path ? serviceView(viewLifetime.signal, path) : (VIEWS.get(name) ?? overviewView)(viewLifetime.signal, parameters);
  put(main, view.element);
  window.scrollTo(0, 0);
  main.focus({ preventScroll: true });
  for (const key of VIEWS.keys()) byId(`to-${key}`).setAttribute("aria-current", key === name ? "page" : "false");
  follow(path);
  renderFrame();
}

/** Replaces the views by a login form or an error. @param {HTMLElement} element */
function showLoggedOut(element) {
  follow(null);
  viewLifetime.abort();
  closeDialog();
  view = null;
  byId("header").hidden = byId("banner").hidden = true;
  bannerText = warningsText = "";
  put(byId("warnings"));
  document.body.classList.remove("stale");
  showInTab("woodward", "icon");
  put(main, element);
}

/**
 * @param {string} title
 * @param {string} icon
 */
function showInTab(title, icon) {
  const [link, href] = [byId("icon"), url(`/page/${icon}.svg`)];
  if (document.title !== title) document.title = title;
  if (link.getAttribute("href") !== href) link.setAttribute("href", href);
}

/** Updates the header, the banner, and the tab's title and icon. */
function renderFrame() {
  if (!view) return;
  const { daemons, outage, silent } = status;
  const hosts = new Set(daemons.flatMap((daemon) => daemon.trees).map(hostOf));
  const host = hosts.size > 1 ? `${hosts.size} hosts` : [...hosts][0] || daemons[0]?.host;
  setText(byId("host"), host ?? "woodward");
  byId("host").title = `woodward ${daemons[0]?.woodward ?? ""}`;

  const count = (/** @type {string} */ severity) => status.problems.filter((problem) => problem.severity === severity && needsAttention(problem)).length;
  const critical = count("critical");
  const unlisted = status.warnings.filter(({ text }) => !status.problems.some(({ cause }) => cause.includes(text)));
  const warningCount = count("warning") + unlisted.length;
  const silenced = status.problems.filter((problem) => problem.silence && !problem.recovering).length;
  const urgent = isStale() ? ["no answer"]
    : [critical && `${critical} critical`, warningCount && plural(warningCount, "warning"), outage && "not running", silent && "incomplete"].filter(Boolean);
  const problems = silenced > 0 && !isStale() ? [...urgent, `${silenced} silenced`] : urgent;
  const icon = isStale() || critical > 0 ? "icon-failed" : urgent.length > 0 ? "icon-degraded" : "icon";
  const prefix = problems.length > 0 ? `(${problems.join(", ")}) ` : "";
  showInTab(prefix + [view.title, host, "woodward"].filter(Boolean).join(" · "), icon);

  const explain = (/** @type {import("./api.js").Problem} */ problem) => [problem.error, problem.hint].filter(Boolean).join(" — ");
  const roots = [...status.rows.values()].filter((row) => !row.path.includes("/"));
  const [title, text] = outage && !outage.problem
    ? ["The web console does not answer.", `This page shows the state of ${dateTime(outage.since)}, and keeps trying to reconnect.`]
    : outage?.problem && isStale()
      ? ["The daemon does not answer.", `The condition of the services has been unknown since ${dateTime(outage.since)}. ${explain(outage.problem)}`]
    : outage ? ["woodward is not running.", roots.map((root) => `${root.path}: ${root.condition}. ${root.condition_reason}`).join(" ")]
    : silent ? ["Not all trees are shown.", explain(silent)] : ["", ""];
  document.body.classList.toggle("stale", isStale());
  // Screen readers announce the banner whenever it is replaced.
  if (bannerText !== title + text) put(byId("banner"), el("strong", {}, title), " ", text);
  bannerText = title + text;
  byId("banner").hidden = title === "";

  const warnings = unlisted.map((warning) => (daemons.length > 1 ? `${warning.trees.join(", ")}: ` : "") + warning.text);
  if (warningsText !== warnings.join()) put(byId("warnings"), warnings.map((warning) => el("p", {}, el("strong", {}, "Warning: "), warning)));
  warningsText = warnings.join();
  setText(byId("zone"), `Times in ${zoneName()}`);
}

/** Updates the badge that counts the paths affected by changed tree files. @param {import("./changes.js").Preview[]} previews */
function showChangeCount(previews) {
  const count = affectedPaths(previews.flatMap((preview) => preview.forecasts)).length;
  put(byId("changes-count"), previews.some((preview) => preview.problem) ? "!" : count || null);
}

async function loadChangeCount() {
  if (view && hasRole("operator")) showChangeCount(await get("/changes").catch(() => []));
}

function showLoginForm() {
  const name = el("input", { name: "name", autocomplete: "username", required: true });
  const password = el("input", { name: "password", type: "password", autocomplete: "current-password", required: true });
  const message = el("p", { class: "problem", role: "alert" });
  const submit = el("button", { class: "primary" }, "Log in");
  const onsubmit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    submit.disabled = true;
    try {
      await logIn({ name: name.value, password: password.value });
      await start();
    } catch (error) {
      put(message, toProblem(error).error);
      password.value = "";
      password.focus();
    } finally {
      submit.disabled = false;
    }
  };
  showLoggedOut(el("form", { class: "login card padded", onsubmit }, el("h1", {}, "woodward"),
    el("label", {}, "Name", name), el("label", {}, "Password", password), message, submit));
  name.focus();
}

async function start() {
  // The key from the printed link is used once and removed from the address bar.
  const key = /^#key=([0-9a-f]+)$/.exec(location.hash)?.[1];
  if (key) {
    history.replaceState(null, "", location.pathname);
    await logIn({ key }).catch(() => {});
  }
  let session;
  try {
    session = await loadSession();
  } catch (error) {
    // A 403 means that the console was restarted and has printed a different link.
    if (!(error instanceof ApiError && error.status === 403)) return void window.setTimeout(start, 1000);
    return showLoggedOut(el("div", { class: "login card padded" }, el("h1", {}, "woodward"), problemText(error.problem)));
  }
  if (!session) return showLoginForm();
  put(byId("user"), `${session.name} · ${session.role}`);
  byId("header").hidden = false;
  byId("log-out").hidden = !session.accounts;
  byId("to-changes").hidden = !hasRole("operator");
  follow(null);
  route();
  void loadChangeCount();
}

function showKeys() {
  const rows = KEYS.map(([keys, action]) =>
    el("tr", {}, el("th", { scope: "row" }, keys.split(" ").flatMap((key) => [el("kbd", {}, key), " "])), el("td", {}, action)));
  inform("Keyboard shortcuts", el("table", { class: "keys" }, rows));
}

document.addEventListener("keydown", (event) => {
  const { key, target } = event;
  if (!view || event.ctrlKey || event.metaKey || event.altKey || isDialogOpen() || !(target instanceof HTMLElement)) return;
  if (target.matches("input:not([type=checkbox]), select")) {
    if (key !== "Escape") return;
    // On the overview, Escape also clears the search.
    main.focus({ preventScroll: true });
    view.onKey?.(key);
  } else if ((key === " " || key === "Enter") && target.matches("a, button, input, summary")) return;
  else if (view.onKey?.(key)) return event.preventDefault();
  else if (key === "?") showKeys();
  else if (key === "i") location.hash = "#?incidents";
  else if (key === "l") location.hash = "#?logs";
  else if (key === "p") location.hash = "#?overview&show=problems";
  else if (key === "Escape") location.hash = "#/";
  else if (key === "/") {
    history.pushState(null, "", "#/");
    route();
    view.onKey?.(key);
  } else return;
  event.preventDefault();
});

byId("help").addEventListener("click", showKeys);
byId("log-out").addEventListener("click", () => logOut().then(start, (error) =>
  inform("You are still logged in", problemText({ hint: "Try again when the console answers.", ...toProblem(error) }))));
// Opening the printed link in a tab that already shows the page only changes the fragment.
window.addEventListener("hashchange", () => (location.hash.startsWith("#key=") ? void start() : view && route()));
on("change", renderFrame);
// The server refuses the stream when the session has expired.
on("refused", () => window.setTimeout(start, 1000));
on("resync", async () => {
  if (!document.hidden) byId("to-cluster").hidden = await get("/v1/cluster").then(() => false, () => true);
});
void poll(loadChangeCount, MINUTE, new AbortController().signal);
void start();
