// The cluster view: which node runs each failover group, the lease, and what would happen if a node failed.

import { command, get, hasRole, toProblem } from "./api.js";
import { confirm, inform } from "./dialog.js";
import { el, poll, put, redraw } from "./dom.js";
import { dateTime, duration } from "./format.js";
import { waitList } from "./waits.js";
import { problemText } from "./widgets.js";

/** @typedef {{ by: string, text: string | null }} OperatorNote */
/** @typedef {{ name: string, state: string, silent: number | null, drained: OperatorNote | null, term: number | null,
 *   joined: number | null, fenced_by: string | null, groups: string[], trees: string[] }} Member */
/** @typedef {{ group: string, node: string | null, epoch: number, since: number, why: string, phase: string | null,
 *   condition?: string, condition_reason?: string, survival?: { verdict: string, reason: string, advice: string | null, planned: boolean, last_ran?: string },
 *   wish: { to: string | null, by: OperatorNote } | null, waits: string | null,
 *   candidates: { node: string, why_not: string[], avoided: { why: string, left: number } | null }[] }} Group */
/** @typedef {{ cluster: string, node: string, at: number, term: { number: number, left: number } | null,
 *   absence: string | null, maintenance: OperatorNote | null, store: { member: string, leads: boolean, fault: string | null }[],
 *   nodes: Member[], groups: Group[] }} ClusterStatus */
/** @typedef {{ group: string, from: string, to: string | null, why: string | null, predicted: number | null }} Prediction */

/** The refresh interval in ms. The view shows running deadlines, so it is polled. */
const REFRESH_INTERVAL = 2000;

/** Returns whether a group would survive the loss of its host, and what to do if not. @param {Group} group */
function survivalLine({ survival, node }) {
  if (!survival) return "";

  const verb = survival.verdict === "no" ? "would not" : "is not known to";
  const proof = survival.last_ran ? `and last ran this release at ${dateTime(Date.parse(survival.last_ran))}` : "but is not known to have run this release";
  const text = survival.verdict === "yes"
    ? `It was checked for the loss of ${node}, and no obstacle was found: ${survival.reason}, ${proof}.`
    : `It ${verb} survive the loss of ${node}: ${survival.reason}. ${survival.advice ?? ""}`;
  return el("p", { class: survival.verdict === "no" && !survival.planned ? "problem" : "" }, text);
}

/**
 * @param {AbortSignal} signal
 * @returns {import("./main.js").View}
 */
export function clusterView(signal) {
  let drawn = "";
  const name = el("span");
  const body = el("div", { class: "card padded" });
  const element = el("div", { class: "cluster" }, el("h1", {}, "Cluster ", name), waitList(signal, () => true), body);

  /**
   * Opens the confirmation dialog for a cluster command.
   *
   * @param {string} title
   * @param {string} subcommand
   * @param {import("./api.js").Query} query
   * @param {object} [more]
   */
  const confirmCommand = (title, subcommand, query, more = {}) => confirm({
    title, button: title.split(" ")[0], ...more,
    run: (values, onStep) => command(`cluster/${subcommand}`, { ...query, ...values }, onStep).finally(load),
  });

  /** Shows where the failover groups would move if `node` failed. @param {string} node */
  async function previewFailure(node) {
    try {
      const predictions = /** @type {Prediction[]} */ (await get("/v1/cluster/foresee", { dead: node }));
      const lines = predictions.map((one) => el("tr", {}, el("td", {}, one.group), el("td", {}, one.to ? `to ${one.to}` : `stays down: ${one.why}`),
        el("td", {}, (one.to && one.why) || (one.predicted ? `up again after ${duration(one.predicted)}` : ""))));
      inform(`If ${node} failed now`, predictions.length > 0 ? el("table", {}, lines) : el("p", {}, "Nothing would move."));
    } catch (error) {
      inform(`If ${node} failed now`, problemText(toProblem(error)));
    }
  }

  /** @param {Group} group */
  function move(group) {
    const others = group.candidates.filter((one) => one.node !== group.node);
    const field = el("select", { name: "node" }, el("option", { value: "" }, "the best other node"),
      others.map((one) => el("option", { value: one.node, disabled: one.why_not.length > 0 },
        one.why_not.length > 0 ? `${one.node}: ${one.why_not.join(", ")}` : one.node)));
    confirmCommand(`Move ${group.group}`, "move", { group: group.group }, { fields: [{ field, label: "To" }] });
  }

  /**
   * @param {() => void} click
   * @param {string} text
   */
  const button = (click, text) => el("button", { type: "button", onclick: click }, text);

  /** @param {ClusterStatus} status */
  function draw(status) {
    const nodes = status.nodes.map((node) => {
      const isLocal = node.name === status.node;
      const left = isLocal && status.term ? `its lease has ${duration(status.term.left)} left` : "";
      const summary = [node.state === "silent" && node.silent ? `silent for ${duration(node.silent)}` : node.state,
        node.drained && `drained by ${node.drained.by}${node.drained.text ? `: ${node.drained.text}` : ""}`,
        node.fenced_by && `fenced by ${node.fenced_by}`, left].filter(Boolean).join(" · ");
      return el("tr", { class: `node-${node.state}` }, el("th", { scope: "row" }, el("span", { class: "dot", "aria-hidden": true }), node.name, isLocal && " (here)"),
        el("td", {}, summary), el("td", {}, node.groups.join(", ") || "nothing"),
        el("td", { class: "buttons" }, button(() => void previewFailure(node.name), "What if it fails?"),
          hasRole("operator") && (node.drained
            ? button(() => confirmCommand(`Undrain ${node.name}`, "undrain", { node: node.name }, { reason: false }), "Undrain")
            : button(() => confirmCommand(`Drain ${node.name}`, "drain", { node: node.name },
              { details: [el("p", {}, "Its groups move to other nodes, and it receives none until it is undrained.")] }), "Drain"))));
    });
    const groups = status.groups.map((group) => el("tr", { class: `phase-${group.phase ?? "none"}` },
      el("th", { scope: "row", class: `condition-${group.condition ?? "unknown"}` }, el("span", { class: "dot", "aria-hidden": true }), group.node === status.node ? el("a", { href: `#/${group.group}` }, group.group) : group.group),
      el("td", {}, group.node ? `${group.phase ?? "unknown"} on ${group.node}` : "nowhere"),
      el("td", {}, [group.condition === "degraded" && `degraded: ${group.condition_reason}`, group.why, group.waits, group.wish && `${group.wish.to === "no node" ? "stop" : `move to ${group.wish.to ?? "another node"}`} requested by ${group.wish.by.by}`]
        .filter(Boolean).join(" · "), group.since ? ` (${dateTime(group.since)})` : "", survivalLine(group)),
      el("td", { class: "buttons" }, hasRole("operator") && button(() => move(group), "Move"))));
    const faults = status.store.filter((member) => member.fault);
    put(name, status.cluster);
    put(body,
      status.absence && el("p", { class: "problem" }, `This node cannot run failover groups: ${status.absence.replaceAll("_", " ")}.`),
      status.maintenance && el("p", { class: "problem" }, `Maintenance mode: groups do not move automatically. Set by ${status.maintenance.by}`,
        status.maintenance.text && `: ${status.maintenance.text}`),
      faults.map((member) => el("p", { class: "problem" }, `${member.member}: ${member.fault}`)),
      el("h2", {}, "Groups"), el("div", { class: "scrollable" }, el("table", {}, groups)),
      el("h2", {}, "Nodes"), el("div", { class: "scrollable" }, el("table", {}, nodes)),
      hasRole("admin") && el("p", {}, button(() => confirmCommand(status.maintenance ? "End maintenance" : "Begin maintenance", "maintenance",
        { on: !status.maintenance }), status.maintenance ? "End maintenance …" : "Begin maintenance …")));
  }

  // Loads the cluster status, and redraws the view if it has changed.
  async function load() {
    try {
      const status = /** @type {ClusterStatus} */ (await get("/v1/cluster"));
      const summary = JSON.stringify({ ...status, at: 0, term: status.term && { ...status.term, left: Math.round(status.term.left / 1000) } });
      if (summary !== drawn) {
        drawn = summary;
        redraw(body, () => draw(status));
      }
    } catch (error) {
      drawn = "";
      redraw(body, () => put(body, problemText(toProblem(error))));
    }
  }

  void poll(load, REFRESH_INTERVAL, signal);
  return { element, title: "Cluster" };
}
