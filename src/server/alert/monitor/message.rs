//! Writes the message about a list of problems.

use serde_json::{Value, json};
use woodward_host::record::analysis::condition::{Condition, ProblemKind};
use woodward_host::record::analysis::problems::{Severity, name_first};
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format::rfc3339;
use woodward_host::record::state::Cause;

use super::finding::Finding;
use super::ledger::{Item, Occasion};
use super::tracker::{Label, Phase};
use crate::alert::notification::{Alert, AlertResolution, Notification, clip, one_line};

/// The number of problems that a message lists. With the limits below, it keeps a message small
/// enough for a pipe.
const MAX_LISTED: usize = 20;
/// The number of problems whose output a message quotes.
const MAX_QUOTED: usize = 5;
/// The number of affected paths that a message names for a problem.
const MAX_AFFECTED: usize = 5;
/// The longest cause, and the longest line of output, in bytes.
const MAX_TEXT: usize = 300;

/// A line of a message, with its label.
type Row = (&'static str, String);

/// What a message needs besides the problems.
pub(super) struct Context<'a> {
    pub node: &'a str,
    pub cluster: &'a str,
    /// Converts the tracker's time to milliseconds since 1970.
    pub wall: &'a dyn Fn(u64) -> u64,
    /// Returns the last lines of output at or below a path.
    pub lines: &'a dyn Fn(&str) -> Vec<String>,
    pub runbook: &'a dyn Fn(&str) -> Option<String>,
    /// The mount points of the file systems that are known to be full.
    pub full_disks: &'a [String],
}

/// Returns the headline of a problem as it is now, and the kind of event that corresponds to it.
fn headline(item: &Item, context: &Context<'_>) -> (String, String) {
    let problem = &item.problem;
    let fault = &problem.fault;
    let Some((_, condition)) = problem.resolution() else {
        let prefix = if item.occasion == Occasion::Reminder { "Still open: " } else { "" };
        let suffix = match context.full_disks {
            _ if !fault.lacks_space => String::new(),
            [] => ": no space left on a disk".to_owned(),
            points => format!(": no space left on {}", points.join(", ")),
        };
        return (
            format!("{prefix}{}{suffix}", problem.summary()),
            problem.label.current_kind().to_string(),
        );
    };

    let kind = &fault.kind;
    let (what, kind) = match (condition, &fault.cluster) {
        _ if problem.has_group_given_up => {
            ("has left this node, because its group gave up", EventKind::StoppedByHand)
        }
        _ if problem.is_held => ("was put on hold", EventKind::Held),
        (Some(Condition::Stopped), None) if problem.is_elsewhere => {
            let was_invalid = matches!(fault.root_cause, Some(Cause::InvalidConfiguration { .. }));
            let what =
                if was_invalid { "can be loaded again" } else { "has moved to another node" };
            (what, EventKind::StoppedByHand)
        }
        (Some(Condition::Stopped), _) => match problem.describe_planned_outage() {
            Some(headline) => return (headline, EventKind::StoppedByHand.name().to_owned()),
            None => ("was stopped", EventKind::StoppedByHand),
        },
        (Some(_), Some(details)) => {
            return (details.recovery.clone(), details.recovery_kind.clone());
        }
        _ if fault.path.is_empty() => {
            return (
                format!("Resolved: {}", fault.summary()),
                kind.host_recovery().name().to_owned(),
            );
        }
        _ if *kind == ProblemKind::BusyExpired => {
            ("had been interrupted while busy", EventKind::Ready)
        }
        (None, _) => ("was removed", EventKind::StoppedByApply),
        _ if *kind == ProblemKind::JobFailed => ("has succeeded again", EventKind::Done),
        _ if matches!(kind, ProblemKind::JobMissed | ProblemKind::JobSkipped) => {
            ("is on schedule again", EventKind::Done)
        }
        _ if problem.label.severity == Severity::Critical => ("is up again", EventKind::Ready),
        _ => ("has recovered", EventKind::Ready),
    };

    (format!("{} {what}", fault.path), kind.name().to_owned())
}

/// Returns what an operator should do about a fault.
fn advice(fault: &Finding) -> String {
    // The descriptions of these events are about a single restart, and not about a problem that
    // lasts.
    let described = match fault.kind {
        ProblemKind::CrashLoop | ProblemKind::Sick => None,
        _ => fault.kind.event(),
    };

    match (&fault.advice, described) {
        (Some(advice), _) => advice.text.clone(),
        (None, Some(kind)) => kind.text.replace("@WOODWARD_PATH@", &fault.path),
        (None, None) => format!("Run: {}", fault.entry(0).next_step),
    }
}

/// Returns the lines that follow the headline of a problem, and the same facts as JSON.
fn details(item: &Item, quotes: bool, context: &Context<'_>) -> (Vec<Row>, Value) {
    let problem = &item.problem;
    let fault = &problem.fault;
    let entry = problem.entry((context.wall)(problem.since));
    let cause = clip(&entry.cause, MAX_TEXT);
    let runbook = (context.runbook)(&entry.root);
    let affected = &entry.affected[..entry.affected.len().min(MAX_AFFECTED)];

    let mut time = match problem.failures {
        0 => format!("since {}", rfc3339(entry.since)),
        1 => format!("1 failure since {}", rfc3339(entry.since)),
        count => format!("{count} failures since {}", rfc3339(entry.since)),
    };
    if let Some((at, _)) = problem.resolution() {
        time += &format!(", until {}", rfc3339((context.wall)(at)));
    }

    let mut lines = Vec::new();
    let mut rows = Vec::new();
    if problem.phase == Phase::Active || problem.is_event {
        if let Some(details) = &fault.cluster
            && let Some([from, to]) = &details.route
        {
            rows.push(("From", from.clone()));
            rows.push(("To", to.clone()));
        }
        rows.push(("Why", cause.to_string()));
        if let Some(paths) = name_first(&entry.also_down(), MAX_AFFECTED) {
            rows.push(("Down", paths));
        }
        if let Some(paths) = name_first(&entry.still_running, MAX_AFFECTED) {
            rows.push(("Note", format!("running, but not working: {paths}")));
        }
        rows.extend([("Seen", time), ("See", entry.next_step.clone())]);
        if let Some(link) = &runbook {
            rows.push(("Help", link.clone()));
        }

        if quotes && !entry.root.is_empty() && fault.cluster.is_none() {
            lines.extend(
                (context.lines)(&entry.root).iter().map(|line| clip(line, MAX_TEXT).into_owned()),
            );
        }
        if !lines.is_empty() {
            rows.push(("Log", lines.join("\n")));
        }
    } else {
        rows.extend([("Was", format!("{}. {cause}", problem.name())), ("Seen", time)]);
    }

    let json = json!({
        "path": fault.path, "kind": problem.label.current_kind(), "severity": item.severity().name(),
        "resolved": problem.resolution().is_some(), "new": item.occasion == Occasion::Change,
        "root": entry.root, "cause": cause, "affected": affected, "since": entry.since,
        "failures": problem.failures, "lines": lines, "command": entry.next_step, "runbook": runbook,
    });
    (rows, json)
}

/// Returns the alerts of one problem for a receiver that keeps a state. A new severity ends the
/// earlier alerts. A later kind adds one, because the end of the first would look like a recovery.
fn alerts(item: &Item, context: &Context<'_>) -> Vec<Alert> {
    let fault = &item.problem.fault;
    let alert = |kind: &ProblemKind, label: &Label, resolution| Alert {
        kind: kind.to_string(),
        path: fault.path.clone(),
        cluster: fault.cluster.as_ref().map(|_| context.cluster.to_owned()),
        summary: format!("{}. {}", item.problem.summary(), clip(&fault.cause, MAX_TEXT)),
        description: advice(fault),
        runbook: (context.runbook)(&fault.culprit),
        since: (context.wall)(item.problem.since),
        severity: label.severity,
        resolution,
    };
    if item.problem.is_event {
        return vec![alert(&item.problem.label.kind, &item.problem.label, AlertResolution::Once)];
    }

    let resolution = |label: &Label| match label.kind {
        ProblemKind::TreeEnded => AlertResolution::Unattended,
        _ if fault.cluster.is_some() => AlertResolution::Unattended,
        _ => AlertResolution::Lasting,
    };
    let ended = item.ended_label().map(|label| (label, AlertResolution::Over));
    let open = item.after.as_ref().map(|label| (label, resolution(label)));

    let mut alerts = Vec::new();
    for (label, resolution) in ended.into_iter().chain(open) {
        alerts.extend(
            label.later_kind.iter().chain([&label.kind]).map(|kind| alert(kind, label, resolution)),
        );
    }
    alerts
}

fn is_resolved(item: &Item) -> bool {
    item.problem.resolution().is_some()
}

/// Returns the problems that fit into a message. Recoveries keep some of the room, because each is
/// sent once.
fn select<'a>(shown: &[&'a Item]) -> Vec<&'a Item> {
    let recoveries = shown.iter().filter(|item| is_resolved(item)).count();
    let mut room = MAX_LISTED - recoveries.min(MAX_LISTED / 2);
    let mut selected = Vec::new();
    for &item in shown {
        if is_resolved(item) {
            selected.push(item);
        } else if room > 0 {
            room -= 1;
            selected.push(item);
        }
    }
    selected.truncate(MAX_LISTED);
    selected
}

/// Returns the end of the subject, which counts the problems after the first.
fn count_others(first: &Item, others: &[&Item]) -> String {
    let resolved = others.iter().filter(|item| is_resolved(item)).count();
    let open = others.len() - resolved;
    let counts = if is_resolved(first) {
        [(resolved, "more resolved"), (open, "still open")]
    } else {
        [(open, "more open"), (resolved, "resolved")]
    };

    let parts: Vec<String> = counts
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, what)| format!("{count} {what}"))
        .collect();
    if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) }
}

/// Returns the rows about the listed problems, and the same facts as JSON.
fn body(listed: &[&Item], context: &Context<'_>) -> (Vec<Row>, Vec<Value>) {
    let mut rows = Vec::new();
    let mut objects = Vec::new();

    for (at, item) in listed.iter().enumerate() {
        let (more, mut object) = details(item, at < MAX_QUOTED, context);
        objects.push(object.clone());

        // A program may close what it has opened by the path and the kind.
        if is_resolved(item) && item.problem.label.later_kind.is_some() {
            object["kind"] = json!(item.problem.label.kind);
            objects.push(object);
        }

        if at > 0 {
            let more = more
                .iter()
                .map(|(name, text)| format!("\n{name}: {}", text.replace('\n', "\n     ")));
            let name = if is_resolved(item) { "Over" } else { "Also" };
            rows.push((name, headline(item, context).0 + &more.collect::<String>()));
            continue;
        }

        // All news precede any detail, because a chat cuts off the end of a long message.
        let news =
            listed.iter().filter(|item| item.is_news()).map(|item| headline(item, context).0);
        let news: Vec<String> = news.collect();
        if news.len() > 1 {
            rows.push(("News", news.join("\n")));
        }

        let advice = if !is_resolved(item) {
            advice(&item.problem.fault)
        } else if item.problem.has_group_given_up {
            "Run `woodward cluster status` to check that another node runs the group.".to_owned()
        } else if listed.iter().any(|other| other.problem.phase == Phase::Active) {
            "Other problems are still open. Run: woodward status".to_owned()
        } else {
            "No action is needed.".to_owned()
        };

        rows.push(("What", headline(item, context).0));
        rows.extend(
            more.into_iter()
                .filter(|(name, text)| *name != "See" || !advice.contains(text.as_str())),
        );
        rows.push(("Do", advice));
    }

    (rows, objects)
}

/// Returns the message for `items`. The first one gives it its subject and its severity.
pub(super) fn write(items: &[Item], now: u64, context: &Context<'_>) -> Notification {
    let shown: Vec<&Item> =
        items.iter().filter(|item| item.problem.phase != Phase::Covered).collect();
    let Some(first) = shown.first().copied().or(items.first()) else {
        return Notification::default();
    };
    let fault = &first.problem.fault;

    let listed = select(&shown);
    let (mut rows, objects) = body(&listed, context);
    if shown.len() > listed.len() {
        rows.push(("More", format!("{} others; run: woodward status", shown.len() - listed.len())));
    }
    rows.push(("When", format!("{} (reported by {})", rfc3339((context.wall)(now)), context.node)));

    let mut fields = json!({
        "node": context.node, "path": fault.path, "at": (context.wall)(first.problem.since),
        "events": shown.len(), "problems": objects,
    });
    if fault.cluster.is_some() {
        fields["cluster"] = context.cluster.into();
        fields["group"] = json!(Some(&fault.path).filter(|path| !path.is_empty()));
    }

    let sender = if fault.cluster.is_some() { context.cluster } else { context.node };
    let (subject, kind) = headline(first, context);
    let others = count_others(first, shown.get(1..).unwrap_or_default());
    Notification {
        subject: one_line(&format!("[woodward {sender}] {subject}{others}")),
        kind,
        severity: first.severity(),
        rows,
        lost: shown.iter().filter(|item| is_resolved(item) && item.before.is_none()).count() as u64,
        fields,
        alerts: items.iter().flat_map(|item| alerts(item, context)).collect(),
    }
}
