//! `woodward cluster why GROUP`: shows the events that put a group on its node, and why it is not
//! on each other node.

use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::steady::steady;
use woodward_host::record::events::typed::EventData;
use woodward_host::record::format;
use woodward_model::util::report::{self, Code, Failure};
use woodward_model::util::values::durations::{compact, tenths};
use woodward_server::control::api::requests;
use woodward_server::control::cluster::status::{ClusterStatus, Part};
use woodward_server::control::target::Target;

use super::{Connection, as_json};
use crate::ui::cluster::why_not_running;
use crate::ui::style::{Style, WIDTH, paragraph, width};

/// Explain why a group runs on its current node
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The failover group
    group: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// The most events that are shown for the current epoch and its cause.
const MAX_EVENTS: usize = 24;
/// An event counts as a cause of a move if it happened at most this many milliseconds earlier.
const CAUSE_WINDOW_MS: u64 = 60_000;

/// The output of `--json`.
#[derive(serde::Serialize)]
struct Explanation<'a> {
    group: &'a Part,
    facts: &'a [FactLine],
    earlier: &'a [FactLine],
}

/// Runs `cluster why`.
pub(crate) fn run(args: &Args) -> Result<Code, Failure> {
    let connection = Connection::find(&args.target)?;
    let group = connection.resolve_group(&args.group)?;
    let facts = steady(connection.get(requests::Events::default())?.unwrap_or_default());
    let Some(part) = connection.status.group(&group) else {
        return Err(Failure::usage(format!(
            "cannot find {group}: there is no group with that name"
        )));
    };
    let (facts, earlier) = select_events(part, &facts);
    let text = if args.json {
        as_json(&Explanation { group: part, facts: &facts, earlier: &earlier })?
    } else {
        page(&connection.status, part, &facts, &earlier, clock::zone, Style::for_stdout())
    };
    report::print(&text);
    Ok(Code::Done)
}

/// Selects the events that concern a group or the cluster as a whole. Returns those from the cause
/// of the last move onward, and up to five earlier moves.
fn select_events(part: &Part, all: &[FactLine]) -> (Vec<FactLine>, Vec<FactLine>) {
    let concerned = |fact: &&FactLine| {
        let own = fact.path == part.group
            && (fact.is_of_group()
                || matches!(
                    fact.event_kind(),
                    EventKind::FailbackWaits
                        | EventKind::ReleaseChanged
                        | EventKind::TermOver
                        | EventKind::LimitExceeded
                        | EventKind::TreeEnded
                ));
        let whole = fact.path.is_empty()
            && matches!(
                fact.event_kind(),
                EventKind::ClusterJoined
                    | EventKind::NodeDead
                    | EventKind::NodeBack
                    | EventKind::NodeFenced
                    | EventKind::StoreAway
                    | EventKind::StoreBack
                    | EventKind::StoreOlder
                    | EventKind::Maintenance
            );
        own || whole
    };

    let facts: Vec<FactLine> = all.iter().filter(concerned).cloned().collect();
    let is_move = |fact: &FactLine| fact.has_kind(EventKind::GroupGiven) && fact.path == part.group;
    let begin = facts.iter().position(|fact| is_move(fact) && fact.epoch() == Some(part.epoch));
    // A node records a move only if it decided the move or took part in it.
    let Some(begin) = begin.or_else(|| facts.iter().rposition(is_move)) else {
        return (Vec::new(), Vec::new());
    };

    let at = facts.get(begin).map_or(0, |fact| fact.at);
    let previous = facts[..begin].iter().rposition(is_move).map_or(0, |n| n + 1);
    let cause = (previous..begin).find(|n| facts[*n].at + CAUSE_WINDOW_MS >= at).unwrap_or(begin);
    let earlier: Vec<FactLine> =
        facts[..previous].iter().filter(|fact| is_move(fact)).cloned().collect();

    let mut shown = facts[cause..].to_vec();
    if shown.len() > MAX_EVENTS {
        let cut = shown.len() - MAX_EVENTS;
        // Keep the move and its cause, and drop the events that directly follow them.
        let keep = (begin - cause + 1).min(MAX_EVENTS / 2);
        shown.drain(keep..keep + cut);
    }

    let few = earlier.len().saturating_sub(5);
    (shown, earlier[few..].to_vec())
}

/// Renders the explanation: a one-sentence answer, the events from cause to effect, the current
/// state, and a line for each other node.
pub(crate) fn page(
    status: &ClusterStatus,
    part: &Part,
    facts: &[FactLine],
    earlier: &[FactLine],
    zone: fn(u64) -> i32,
    style: Style,
) -> String {
    let mut out = String::new();
    // Continuation lines are aligned with the text, not with its prefix.
    let mut say = |front: &str, text: &str| {
        let indent = width(front).max(2);
        out += &paragraph(front, indent, text, WIDTH - indent);
    };

    let moment = |at| format!("{} {}", format::day(at, zone(at)), format::clock(at, zone(at)));
    let name = &part.group;
    say(
        "",
        &match &part.node {
            Some(node) => format!("{name} is on {node}: {}", part.why),
            None => format!("{name} is on no node: {}", part.why),
        },
    );
    if part.since > 0 {
        let by = part.by.as_deref().map(|by| format!(", decided by {by}")).unwrap_or_default();
        let when = moment(part.since);
        say("  ", &format!("epoch {}, since {when}{by}", part.epoch));
    }

    let known = facts.iter().any(|fact| fact.epoch() == Some(part.epoch));
    if !facts.is_empty() {
        say("", &format!("events recorded on {}", status.node));
    }

    let others = [part.by.as_deref(), part.node.as_deref()];
    let mut others: Vec<&str> =
        others.into_iter().flatten().filter(|node| *node != status.node).collect();
    others.dedup();
    if !known && !others.is_empty() && status.engine.is_none() {
        say(
            "",
            &format!(
                "{} has not recorded this move: run this command on {}",
                status.node,
                others.join(" or ")
            ),
        );
    }

    let first = facts.first().map_or(0, |fact| fact.at);
    for (n, fact) in facts.iter().enumerate() {
        let time = match n {
            0 => format::clock_ms(fact.at, zone(fact.at)),
            _ if fact.at.saturating_sub(first) < 100_000 => {
                format!("+{}", fact.at.saturating_sub(first))
            }
            _ => format::clock(fact.at, zone(fact.at)),
        };
        let subject = if fact.path.is_empty() { "" } else { name.as_str() };
        let front = format!("{time:>12}  {subject:<w$}  ", w = width(name));
        say(&front, &fact.text);
    }

    say("now   ", &describe_current_state(status, part));
    if let Some(countdown) = describe_failback(status, part, facts) {
        say("next  ", &countdown);
    }
    for candidate in part.candidates.iter().filter(|one| part.node.as_deref() != Some(&one.node)) {
        let mut why = candidate.why_not.join("; ");
        if let Some(avoided) = &candidate.avoided {
            why.push_str(&format!("; avoided for {} more", compact(avoided.left)));
        }
        let able = match (&part.node, &part.waits) {
            _ if status.engine.is_some() => "eligible as far as Pacemaker has reported",
            (_, Some(waits)) => &format!("eligible, but the group {waits}"),
            (Some(_), None) => "eligible, but the group already has a node",
            (None, None) => "eligible; the group is about to be assigned to a node",
        };
        say(&format!("not on {}: ", candidate.node), if why.is_empty() { able } else { &why });
    }

    if status.engine.is_some() {
        say("", "for Pacemaker's scores and failures, run crm_simulate -Ls and crm_mon -1Af");
    }
    if !earlier.is_empty() {
        say("", "earlier moves");
        for fact in earlier {
            say(&format!("  {}  ", moment(fact.at)), &fact.text);
        }
    }

    style.for_locale(&out)
}

/// Describes how long a failback still has to wait. Only the group's node knows that.
fn describe_failback(status: &ClusterStatus, part: &Part, facts: &[FactLine]) -> Option<String> {
    if part.node.as_ref() != Some(&status.node) {
        return None;
    }
    let mut of_this_run = facts.iter().rev().take_while(|it| !it.has_kind(EventKind::GroupGiven));
    let wait = of_this_run.find(|fact| fact.has_kind(EventKind::FailbackWaits))?;
    let EventData::FailbackWaits { to: Some(to), left: Some(left) } = wait.event() else {
        return None;
    };

    let left = (wait.at + left).checked_sub(status.at)?;
    Some(format!("failback to {to} in {} at the earliest", compact(left)))
}

/// Describes the group's current state and the lease or heartbeat on which that knowledge rests.
fn describe_current_state(status: &ClusterStatus, part: &Part) -> String {
    let mut parts = Vec::new();
    match (&part.node, part.phase.as_deref()) {
        (Some(_), _) if status.engine.is_some() && why_not_running(status, part).is_some() => {
            parts.extend(why_not_running(status, part));
        }
        (Some(_), _) if why_not_running(status, part).is_some() => {
            parts.push("not running, as far as this node knows".to_owned());
            parts.extend(why_not_running(status, part));
        }
        (Some(_), Some("active")) => {
            let time = part.phase_since.map(|since| compact(status.at.saturating_sub(since)));
            parts.push(time.map_or_else(|| "up".to_owned(), |time| format!("up for {time}")));
        }
        (Some(_), Some(phase)) => parts.push(phase.to_owned()),
        (Some(node), None) => parts.push(format!("assigned to {node}, not started yet")),
        (None, _) if status.engine.is_some() && status.term.is_none() => {
            parts.push("unknown".to_owned())
        }
        (None, _) => parts.push("down".to_owned()),
    }

    // Pacemaker has no leases, and reports no heartbeats.
    if status.engine.is_none()
        && let Some(node) = part.node.as_deref().and_then(|node| status.node(node))
    {
        let term =
            node.term.map(|term| format!("term {term} of {}", node.name)).unwrap_or_default();
        match (node.name == status.node, status.term, node.silent) {
            (true, Some(own), _) => {
                parts.push(format!(
                    "the lease ({term}) has {} left unless a heartbeat renews it",
                    tenths(own.left)
                ));
            }
            (true, None, _) => parts.push(format!("{} has no lease", node.name)),
            (false, _, Some(silent)) => {
                let seen = format!("last heartbeat from {} seen {} ago", node.name, tenths(silent));
                parts.push(if term.is_empty() { seen } else { format!("{seen}, {term}") });
            }
            (false, _, None) => {}
        }
    }

    if let Some(took) = part.start_took {
        parts.push(format!("its last start took {}", tenths(took)));
    }
    parts.join("; ")
}

#[cfg(test)]
mod tests;
