//! Renders the page of `woodward cluster status`: which nodes are alive, and where each group runs,
//! since when and why.

use woodward_host::record::analysis::condition::Condition;
use woodward_model::util::sort::StableSort;
use woodward_model::util::values::durations::{compact, tenths};
use woodward_server::cluster::store::etcd::{is_full, is_locked, is_separate};
use woodward_server::cluster::survival::Answer;
use woodward_server::control::cluster::condition::{ClusterReport, Failsafe, is_retired};
use woodward_server::control::cluster::status::{
    self, Away, ClusterStatus, Node, Part, Seen, Word,
};

use super::style::{Colour, Style, WIDTH, blanks, indented, paragraph, width, wrap};

/// The layout of a row: the start of the second column, the end of the third, and the start of the
/// last.
const SECOND_COLUMN_START: usize = 18;
const THIRD_COLUMN_END: usize = 45;
const LAST_COLUMN_START: usize = 48;
/// The indentation of the lines below the row of a group.
const DETAIL_INDENT: usize = 4;

/// Renders the status page. Every line ends with a newline and fits in 80 columns.
pub(crate) fn page(report: &ClusterReport, style: Style) -> String {
    let status = &report.status;
    let mut out = header(report, style);
    let heading = |first: &str, second: &str, third: &str, last: &str| {
        let left =
            format!("{first}{}{second}", blanks(SECOND_COLUMN_START.saturating_sub(width(first))));
        let gap = THIRD_COLUMN_END.saturating_sub(width(&left) + width(third));
        style.paint(Colour::Dim, format!("{left}{}{third}   {last}", blanks(gap)).trim_end()) + "\n"
    };
    let heartbeat = if status.engine.is_some() { "" } else { "last heartbeat" };
    out.push_str(&heading("node", "", heartbeat, "groups"));
    for node in &status.nodes {
        out.push_str(&node_line(status, node, style));
    }
    out.push_str(&faulty_agents(status, style));
    if !status.store.is_empty() {
        out.push_str(&heading("etcd", "", "", ""));
        for member in &status.store {
            out.push_str(&member_line(member, style));
        }
    }
    out.push_str(&heading("group", "node", "for", "why"));
    for part in &status.groups {
        out.push_str(&group_lines(report, part, style));
    }
    if status.groups.is_empty() {
        out.push_str("no tree has a [failover] table\n");
    }
    out.push_str(&footer(status));
    style.for_locale(&out)
}

/// Renders the summary, which begins like `cluster woodward on gas01: degraded, 2 of 3 groups up`.
fn header(report: &ClusterReport, style: Style) -> String {
    let status = &report.status;
    let is_unwell =
        |part: &Part| status.is_up(part) && report.verdict(part).condition != Condition::Healthy;
    let up = status.groups.iter().filter(|part| status.is_up(part)).count();
    let all = status.groups.iter().filter(|part| !is_retired(status, part)).count();
    let count = format!("{up} of {all} group{} up", if all == 1 { "" } else { "s" });

    let has_dead_node =
        status.nodes.iter().any(|node| matches!(node.state, Seen::Silent | Seen::Fenced));
    let is_at_risk =
        |part| report.survival(part).is_some_and(|(it, _)| it.verdict == Answer::No && !it.planned);
    let (state, colour) = if status.engine.is_some() && status.term.is_none() {
        ("no quorum", Colour::BoldRed)
    } else if status.term.is_none() {
        (no_lease_reason(status).unwrap_or("this node has no lease"), Colour::BoldRed)
    } else if status.pause.is_some() {
        ("paused", Colour::Cyan)
    } else if status.maintenance.is_some() {
        ("maintenance", Colour::Cyan)
    } else if up < all || status.groups.iter().any(is_unwell) {
        ("degraded", Colour::Yellow)
    } else if has_dead_node {
        ("running with nodes down", Colour::Yellow)
    } else if status.groups.iter().any(is_at_risk) {
        ("running without failover", Colour::Yellow)
    } else {
        ("running", Colour::Green)
    };

    let mut out = format!(
        "cluster {} on {}: {}, {count}\n",
        status.cluster,
        status.node,
        style.paint(colour, state)
    );

    if let Some(request) = &status.maintenance {
        let nothing = "automatic starts, moves and takeovers are suspended";
        let text = match status.pause {
            Some(left) => format!(
                "failover paused by {} ({} left): services keep running even if etcd is unreachable, and {nothing}",
                requester(request),
                compact(left)
            ),
            None => format!("maintenance by {}: {nothing}", requester(request)),
        };
        out += &indented(&text, 0);
    }
    if !status.differ.is_empty() {
        let text = format!("settings differ between nodes: {}", status.differ.join(", "));
        out += &indented(&text, 0);
    }

    match status.term {
        _ if status.engine.is_some() => {
            out.push_str("Pacemaker decides where groups run; see crm_mon -A for details\n")
        }
        Some(term) => out.push_str(&format!(
            "lease: {} left unless a heartbeat renews it (term {})\n",
            tenths(term.left),
            term.number
        )),
        None => out += &indented(&format!("lease: none; {}", remedy(status)), 0),
    }
    out.push('\n');
    out
}

/// Returns why this node can run no group and what has to happen first. Returns `None` if the node
/// has a lease or is about to get one, or if the cluster is paused.
pub(crate) fn outage(status: &ClusterStatus) -> Option<(&'static str, String)> {
    if status.term.is_some() || status.pause.is_some() {
        return None;
    }
    if status.engine.is_some() {
        return Some(("no quorum", "see crm_mon -A for details".to_owned()));
    }
    Some((no_lease_reason(status)?, remedy(status)))
}

/// Returns a short reason why this node has no lease, or `None` if the reason is unknown.
fn no_lease_reason(status: &ClusterStatus) -> Option<&'static str> {
    let faults: Vec<&str> =
        status.store.iter().filter_map(|member| member.fault.as_deref()).collect();
    Some(match status.absence? {
        Away::NoStore | Away::Joins if faults.iter().any(|fault| is_full(fault)) => "etcd is full",
        Away::NoStore if faults.iter().any(|fault| is_separate(fault)) => "etcd is not one cluster",
        Away::NoStore | Away::Joins if is_locked_out(status) => "etcd refuses this node",
        Away::NoStore | Away::Joins
            if !faults.is_empty() && faults.len() * 2 >= status.store.len() =>
        {
            "no quorum"
        }
        Away::NoStore if faults.is_empty() => "connecting to etcd",
        Away::NoStore => "etcd does not respond",
        Away::StoreOlder => "etcd has lost data",
        Away::StoreReplaced => "etcd was replaced",
        Away::NameTaken => "another machine has this name",
        Away::Joins => return None,
        Away::Left => "this node has left",
    })
}

/// Returns whether an etcd member rejects this node's login or permissions.
fn is_locked_out(status: &ClusterStatus) -> bool {
    status.store.iter().filter_map(|member| member.fault.as_deref()).any(is_locked)
}

/// Returns what has to happen before this node gets a lease.
fn remedy(status: &ClusterStatus) -> String {
    let confirm = "if that was done on purpose, run `woodward cluster confirm --etcd` on one node";
    match status.absence {
        Some(Away::StoreOlder) => format!("etcd was restored or emptied; {confirm}"),
        Some(Away::StoreReplaced) => format!("etcd was restored or moved; {confirm}"),
        Some(Away::NameTaken) => {
            format!(
                "another machine is already running as {}: set a unique `node` on this host",
                status.node
            )
        }
        Some(Away::NoStore) if status.store.iter().filter_map(|it| it.fault.as_deref()).any(is_separate) => {
            "stop etcd on all hosts, delete its data directory on each, and start the members together".to_owned()
        }
        Some(Away::Left) => "woodward is being stopped".to_owned(),
        Some(Away::NoStore | Away::Joins) if is_locked_out(status) => {
            "this node joins as soon as etcd accepts its login: fix the user in etcd, or fix the login settings and run `woodward upgrade`"
                .to_owned()
        }
        Some(Away::Joins) if status.store.iter().all(|member| member.fault.is_none()) => {
            "this node joins automatically as soon as its previous lease has expired".to_owned()
        }
        Some(Away::NoStore | Away::Joins) | None => "this node joins as soon as etcd responds".to_owned(),
    }
}

/// Renders a warning for each fence agent that failed its last check.
fn faulty_agents(status: &ClusterStatus, style: Style) -> String {
    let mut out = String::new();
    for check in &status.agents {
        let Some(fault) = &check.fault else { continue };
        let text =
            format!("fence agent {} failed its check for {}: {fault}", check.agent, check.node);
        let mark = format!("{} ", style.paint(Colour::BoldRed, "!"));
        out += &paragraph(&mark, 2, &text, WIDTH - 2);
    }
    out
}

fn node_line(status: &ClusterStatus, node: &Node, style: Style) -> String {
    let own = node.name == status.node;
    let (mark, colour, state) = match node.state {
        Seen::Alive if node.drained.is_some() => ("-", Colour::Dim, String::new()),
        Seen::Alive => (dot(style), Colour::Green, String::new()),
        Seen::Silent if status.engine.is_some() => ("!", Colour::BoldRed, "unclean".to_owned()),
        Seen::Absent if status.engine.is_some() => ("-", Colour::Dim, "offline".to_owned()),
        Seen::Silent => ("!", Colour::BoldRed, "silent".to_owned()),
        Seen::Fenced => {
            let state = match node.power.as_deref() {
                Some("off") => "dead, power off",
                Some("failed") => "dead, not fenced",
                Some(_) => "dead, being fenced",
                None => "dead",
            };
            ("!", Colour::BoldRed, state.to_owned())
        }
        Seen::Absent if own && status.absence == Some(Away::NameTaken) => {
            ("!", Colour::BoldRed, "another machine".to_owned())
        }
        Seen::Absent => ("-", Colour::Dim, "absent".to_owned()),
    };

    let drained = node.drained.as_ref().map(|request| format!("drained by {}", requester(request)));
    let beat = match (own, node.silent) {
        (true, _) if node.state == Seen::Alive => "here".to_owned(),
        _ if status.engine.is_some() => String::new(),
        (_, Some(ms)) => format!("{} ago", tenths(ms)),
        _ => "-".to_owned(),
    };

    let mut groups =
        if node.groups.is_empty() { "none".to_owned() } else { node.groups.join(", ") };
    if let Some(drained) = drained {
        groups += &format!("; {drained}");
    }
    row(style.paint(colour, mark), [&node.name, &state, &beat, &groups])
}

fn member_line(member: &status::Member, style: Style) -> String {
    let (mark, colour) = match member.fault {
        None => (dot(style), Colour::Green),
        Some(_) => ("!", Colour::BoldRed),
    };
    let says = match (&member.fault, member.leads) {
        (Some(fault), _) => format!(": {fault}"),
        (None, true) => ", leader".to_owned(),
        (None, false) => String::new(),
    };
    let mark = format!("{} ", style.paint(colour, mark));
    paragraph(&mark, 2, &format!("{}{says}", member.member), WIDTH - 2)
}

fn group_lines(report: &ClusterReport, part: &Part, style: Style) -> String {
    let status = &report.status;
    let verdict = report.verdict(part);
    // The reason of a group without a node says already that it is stopped.
    let phase = if part.node.is_some() { part.phase.as_deref() } else { None };
    let trouble = why_not_running(status, part);
    let mark = match verdict.condition {
        Condition::Healthy => dot(style),
        Condition::Starting => "~",
        Condition::Stopped => "-",
        Condition::Degraded | Condition::Failed | Condition::Unknown => "!",
    };
    let colour = super::page::colour(verdict.condition);

    let mut why: Vec<String> = Vec::new();
    match phase {
        Some("active") | None => {}
        Some(phase) => why.push(phase.to_owned()),
    }
    if let Some(trouble) = trouble {
        why.push(trouble);
    }
    why.push(if is_retired(status, part) {
        "no node has its tree file".to_owned()
    } else {
        without_causes(&part.why, part)
    });
    if let Some(request) = &part.wish {
        let to = request.to.as_deref().unwrap_or("another node");
        let what = if request.is_stop() { "stop".to_owned() } else { format!("move to {to}") };
        why.push(format!("{what} requested by {}", requester(&request.by)));
    }
    if let Some(probe) = &part.probe {
        why.push(match (probe.able, &probe.why) {
            (None, _) => {
                format!("checking whether {} can run the group before failback", probe.node)
            }
            (Some(true), _) => format!("{} can run it", probe.node),
            (Some(false), why) => {
                format!(
                    "{} cannot run it: {}",
                    probe.node,
                    why.as_deref().unwrap_or("no reason given")
                )
            }
        });
    }

    let time = match part.since {
        0 => "-".to_owned(),
        since => compact(status.at.saturating_sub(since)),
    };
    let node = part.node.as_deref().unwrap_or("-");
    let mut out = row(style.paint(colour, mark), [&part.group, node, &time, &why.join("; ")]);
    if status.is_up(part) && verdict.condition != Condition::Healthy {
        let count = verdict.services.map(|count| format!(", {count}")).unwrap_or_default();
        let text = format!("{}{count}: {}", verdict.condition.name(), verdict.reason);
        out += &indented(&text, DETAIL_INDENT);
    }

    if let Some((survival, host)) = report.survival(part) {
        let text = format!("it {}", without_causes(&survival.describe(host), part));
        out += &indented(&text, DETAIL_INDENT);
        if let Some(advice) = &survival.advice {
            out += &indented(advice, DETAIL_INDENT);
        }
    }

    match report.failsafe(part) {
        Some(Failsafe::Ready) => out += &indented("failsafe mode is ready", DETAIL_INDENT),
        Some(Failsafe::Unavailable { reason }) => {
            let text = format!("failsafe mode is unavailable: {reason}");
            out += &indented(&text, DETAIL_INDENT);
        }
        Some(Failsafe::Active) | None => {}
    }
    if !part.differ.is_empty() {
        let text =
            format!("its tree file differs on {}, or its variables do", part.differ.join(", "));
        out += &indented(&text, DETAIL_INDENT);
    }

    for text in avoided_nodes(part) {
        out += &indented(&text, DETAIL_INDENT);
    }
    out
}

/// Describes the nodes on which a group has given up, with one sentence for each cause.
fn avoided_nodes(part: &Part) -> Vec<String> {
    let mut causes: Vec<(&str, Vec<String>)> = Vec::new();
    for candidate in &part.candidates {
        let Some(avoided) = &candidate.avoided else { continue };
        let node = format!("{} for {}", candidate.node, compact(avoided.left));
        match causes.iter_mut().find(|(cause, _)| *cause == avoided.why) {
            Some((_, nodes)) => nodes.push(node),
            None => causes.push((&avoided.why, vec![node])),
        }
    }

    causes
        .iter()
        .map(|(cause, nodes)| format!("will not retry {}: {cause}", nodes.join(" or ")))
        .collect()
}

/// Removes the causes from `text` that [`avoided_nodes`] shows at the full width of the page.
fn without_causes(text: &str, part: &Part) -> String {
    let avoided = part.candidates.iter().filter_map(|candidate| candidate.avoided.as_ref());
    let mut causes: Vec<&str> =
        avoided.map(|it| it.why.as_str()).filter(|why| !why.is_empty()).collect();
    // One cause can be the beginning of another.
    causes.stable_sort_by_key(|cause| std::cmp::Reverse(cause.len()));

    causes.iter().fold(text.to_owned(), |text, cause| text.replace(&format!(": {cause}"), ""))
}

/// Returns a clause that explains why a group is not running although it has a node, or `None` if
/// it is running as far as this node knows.
pub(crate) fn why_not_running(status: &ClusterStatus, part: &Part) -> Option<String> {
    let name = part.node.as_deref()?;
    if status.engine.is_some() && status.term.is_none() {
        return Some("this node has no quorum, so run crm_mon -1 on another node".to_owned());
    }
    if let Some(waits) = &part.waits {
        return Some(format!(
            "{waits}; power off {name}, then run woodward cluster confirm {name}"
        ));
    }
    if status.engine.is_some() {
        return None;
    }

    let node = status.node(name)?;
    let has_no_etcd =
        !status.store.is_empty() && status.store.iter().all(|member| member.fault.is_some());
    match node.state {
        _ if name == status.node && status.term.is_none() => Some(format!("{name} has no lease")),
        Seen::Silent if status.term.is_none() || has_no_etcd && status.pause.is_none() => {
            Some(format!("this node sees no heartbeats from {name}"))
        }
        Seen::Silent if status.pause.is_some() => {
            Some(format!("{name} sends no heartbeats but may still be running the group"))
        }
        Seen::Silent | Seen::Fenced => Some("the group's node is dead".to_owned()),
        Seen::Alive | Seen::Absent => None,
    }
}

/// Renders one table row. The last column wraps onto further lines.
fn row(mark: String, [first, second, third, last]: [&str; 4]) -> String {
    let left = format!(
        "{first}{}{second}",
        blanks(SECOND_COLUMN_START.saturating_sub(2 + width(first)).max(1))
    );
    let gap = THIRD_COLUMN_END.saturating_sub(2 + width(&left) + width(third)).max(1);
    let front = format!("{left}{}{third}   ", blanks(gap));
    // If long names reach into the last column, its text begins on the next line.
    let below = 2 + width(&front) > LAST_COLUMN_START;
    let lines = wrap(last, WIDTH - LAST_COLUMN_START);
    let beside = if below { "" } else { lines.first().map_or("", String::as_str) };
    let mut out = format!("{mark} {front}{beside}").trim_end().to_owned() + "\n";
    for line in lines.iter().skip(usize::from(!below)) {
        out.push_str(&format!("{}{line}\n", blanks(LAST_COLUMN_START)));
    }
    out
}

fn footer(status: &ClusterStatus) -> String {
    let mut hints = Vec::new();
    let groups = || status.groups.iter().filter(|part| !is_retired(status, part));
    if let Some(part) = groups().find(|part| !status.is_up(part)).or(groups().next()) {
        hints.push(format!("why: woodward cluster why {}", part.group));
    }
    if let Some(node) = status.nodes.iter().find(|node| !node.groups.is_empty()) {
        hints.push(format!("preview a failure: woodward cluster what-if kill {}", node.name));
    }
    if hints.is_empty() { String::new() } else { format!("\n{}\n", hints.join("\n")) }
}

/// Formats who made a request and why, like `ana: "mirror is being moved"`.
fn requester(request: &Word) -> String {
    match &request.text {
        Some(text) => format!("{}: \"{text}\"", request.by),
        None => request.by.clone(),
    }
}

fn dot(style: Style) -> &'static str {
    if style.unicode { "●" } else { "*" }
}

#[cfg(test)]
mod tests;
