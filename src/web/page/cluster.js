// The cluster view: which node runs each failover group, the lease, and what would happen if a node failed.

import { asProblem, ask, problemText } from "./ask.js";
import { el, put, redraw } from "./dom.js";
import { get, may } from "./server.js";
import { lasted, moment } from "./words.js";

/** @typedef {{ by: string, text: string | null }} Word */
/** @typedef {{ name: string, state: string, silent: number | null, drained: Word | null, term: number | null,
 *   joined: number | null, fenced_by: string | null, groups: string[], trees: string[] }} Member */
/** @typedef {{ group: string, node: string | null, epoch: number, since: number, why: string, phase: string | null,
 *   condition?: string, condition_reason?: string,
 *   wish: { to: string | null, by: Word } | null, waits: string | null,
 *   candidates: { node: string, why_not: string[], avoided: { why: string, left: number } | null }[] }} Group */
/** @typedef {{ cluster: string, node: string, at: number, term: { number: number, left: number } | null,
 *   absence: string | null, maintenance: Word | null, store: { member: string, leads: boolean, fault: string | null }[],
 *   nodes: Member[], groups: Group[] }} Sheet */
/** @typedef {{ group: string, from: string, to: string | null, why: string | null, predicted: number | null }} Foretold */

/** The refresh interval in ms. The view shows running deadlines, so it is polled. */
const AGAIN = 2000;

export function cluster() {
  let last = "";
  const body = el("div");
  const element = el("article", { class: "cluster", "aria-label": "Cluster" }, body);

  /**
   * Opens the confirmation dialog for a cluster command.
   *
   * @param {string} title
   * @param {string} verb
   * @param {Record<string, string | boolean | undefined>} query
   * @param {object} [more]
   */
  const want = (title, verb, query, more = {}) =>
    ask.wish({ title, verb: `cluster/${verb}`, query, button: title.split(" ")[0], done: look, ...more });

  /** Shows where the failover groups would move if `node` failed. @param {string} node */
  async function whatIf(node) {
    try {
      const all = /** @type {Foretold[]} */ (await get("/v1/cluster/foresee", { dead: node }));
      const lines = all.map((one) => el("tr", {}, el("td", {}, one.group), el("td", {}, one.to ? `to ${one.to}` : `stays down: ${one.why}`),
        el("td", {}, one.predicted ? `up again after ${lasted(one.predicted)}` : "")));
      ask.show(`If ${node} failed now`, all.length > 0 ? el("table", {}, lines) : el("p", {}, "Nothing would move."));
    } catch (error) {
      ask.show(`If ${node} failed now`, problemText(asProblem(error)));
    }
  }

  /** @param {Group} group */
  function move(group) {
    const able = group.candidates.filter((one) => one.node !== group.node);
    const field = el("select", { name: "node" }, el("option", { value: "" }, "the best other node"),
      able.map((one) => el("option", { value: one.node, disabled: one.why_not.length > 0 },
        one.why_not.length > 0 ? `${one.node}: ${one.why_not.join(", ")}` : one.node)));
    want(`Move ${group.group}`, "move", { group: group.group }, { fields: [{ field, label: "To" }] });
  }

  /**
   * @param {() => void} click
   * @param {string} text
   */
  const button = (click, text) => el("button", { type: "button", onclick: click }, text);

  /** @param {Sheet} sheet */
  function draw(sheet) {
    const nodes = sheet.nodes.map((node) => {
      const own = node.name === sheet.node;
      const left = own && sheet.term ? `its lease has ${lasted(sheet.term.left)} left` : "";
      const said = [node.state === "silent" && node.silent ? `silent for ${lasted(node.silent)}` : node.state,
        node.drained && `drained by ${node.drained.by}${node.drained.text ? `: ${node.drained.text}` : ""}`,
        node.fenced_by && `fenced by ${node.fenced_by}`, left].filter(Boolean).join(" · ");
      return el("tr", { class: `node-${node.state}` }, el("th", {}, el("span", { class: "dot", "aria-hidden": true }), node.name, own && " (here)"),
        el("td", {}, said), el("td", {}, node.groups.join(", ") || "nothing"),
        el("td", { class: "verbs" }, button(() => void whatIf(node.name), "What if it fails?"),
          may("operator") && (node.drained
            ? button(() => want(`Undrain ${node.name}`, "undrain", { node: node.name }, { text: false }), "Undrain")
            : button(() => want(`Drain ${node.name}`, "drain", { node: node.name },
              { about: [el("p", {}, "Its groups move to other nodes, and it receives none until it is undrained.")] }), "Drain"))));
    });
    const groups = sheet.groups.map((group) => el("tr", { class: `phase-${group.phase ?? "none"}` },
      el("th", { class: `condition-${group.condition ?? "unknown"}` }, el("span", { class: "dot", "aria-hidden": true }), group.node === sheet.node ? el("a", { href: `#/${group.group}` }, group.group) : group.group),
      el("td", {}, group.node ? `${group.phase ?? "unknown"} on ${group.node}` : "nowhere"),
      el("td", {}, [group.condition === "degraded" && `degraded: ${group.condition_reason}`, group.why, group.waits, group.wish && `${group.wish.to === "no node" ? "stop" : `move to ${group.wish.to ?? "another node"}`} requested by ${group.wish.by.by}`]
        .filter(Boolean).join(" · "), group.since ? ` (${moment(group.since)})` : ""),
      el("td", { class: "verbs" }, may("operator") && button(() => move(group), "Move"))));
    const faults = sheet.store.filter((member) => member.fault);
    put(body, el("h1", {}, "Cluster ", sheet.cluster),
      sheet.absence && el("p", { class: "problem" }, `This node cannot run failover groups: ${sheet.absence.replaceAll("_", " ")}.`),
      sheet.maintenance && el("p", { class: "problem" }, `Maintenance mode: groups do not move automatically. Set by ${sheet.maintenance.by}`,
        sheet.maintenance.text && `: ${sheet.maintenance.text}`),
      faults.map((member) => el("p", { class: "problem" }, `${member.member}: ${member.fault}`)),
      el("h2", {}, "Groups"), el("div", { class: "wide" }, el("table", {}, groups)),
      el("h2", {}, "Nodes"), el("div", { class: "wide" }, el("table", {}, nodes)),
      may("admin") && el("p", {}, button(() => want(sheet.maintenance ? "End maintenance" : "Begin maintenance", "maintenance",
        { on: !sheet.maintenance }), sheet.maintenance ? "End maintenance …" : "Begin maintenance …")));
  }

  // Loads the cluster status, and redraws the view if it has changed.
  async function look() {
    try {
      const sheet = /** @type {Sheet} */ (await get("/v1/cluster"));
      const said = JSON.stringify({ ...sheet, at: 0, term: sheet.term && { ...sheet.term, left: Math.round(sheet.term.left / 1000) } });
      if (said !== last) {
        last = said;
        redraw(body, () => draw(sheet));
      }
    } catch (error) {
      last = "";
      redraw(body, () => put(body, problemText(asProblem(error))));
    }
  }

  void look();
  const timer = window.setInterval(() => void look(), AGAIN);
  return { element, end: () => window.clearInterval(timer) };
}
