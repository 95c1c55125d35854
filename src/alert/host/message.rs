//! Writes the message about a list of problems.

use serde_json::{Value, json};

use super::ledger::Item;
use super::tracker::{Label, Phase};
use crate::alert::notification::{Notification, clip, one_line};
use crate::alert::problems::{Course, Problem, Severity};
use crate::record::condition::{CRASH_LOOP, Condition, Fault};
use crate::record::format::rfc3339;
use crate::record::kinds;

/// The number of problems that a message lists. With the limits below, it keeps a message small enough for a pipe.
const MAX_LISTED: usize = 20;
/// The number of problems whose output a message quotes.
const MAX_QUOTED: usize = 5;
/// The longest cause, and the longest line of output, in bytes.
const MAX_TEXT: usize = 300;

/// What a message needs besides the problems.
pub(super) struct Context<'a> {
    pub node: &'a str,
    /// Converts the tracker's time to milliseconds since 1970.
    pub wall: &'a dyn Fn(u64) -> u64,
    /// Returns the last lines of output at or below a path.
    pub lines: &'a dyn Fn(&str) -> Vec<String>,
    pub runbook: &'a dyn Fn(&str) -> Option<String>,
    /// Whether the receiver keeps a state for each problem, which needs labels that do not change.
    pub renews: bool,
}

fn describe(fault: &Fault) -> String {
    let what = match fault.kind.as_str() {
        kind if fault.path.is_empty() => {
            return kinds::find(kind).map_or(kind, |kind| kind.subject).to_owned();
        }
        "parked" => "is parked",
        "tree_ended" => "gave up",
        "job_missed" => "has missed a run",
        "out_of_memory" => "ran out of memory",
        CRASH_LOOP => "keeps crashing",
        _ if fault.is_failure => "has failed",
        _ => "is degraded",
    };
    format!("{} {what}", fault.path)
}

/// Returns the headline of a problem as it is now, and the kind of event that corresponds to it.
fn headline(item: &Item) -> (String, String) {
    let fault = &item.problem.fault;
    let (path, kind) = (&fault.path, &item.problem.label.kind);
    let (what, kind) = match item.problem.phase {
        Phase::Active => return (describe(fault), fault.kind.clone()),
        Phase::Covered | Phase::Recovering => {
            return (format!("Not yet stable: {}", describe(fault)), fault.kind.clone());
        }
        Phase::Resolved(..) if path.is_empty() => {
            let kind = kind.replace("_lost", "_back").replace("not_kept", "kept_again");
            return (format!("Resolved: {}", describe(fault)), kind);
        }
        Phase::Resolved(_, None) => ("was removed", "stopped_by_apply"),
        Phase::Resolved(_, Some(Condition::Stopped)) => ("was stopped", "stopped_by_hand"),
        Phase::Resolved(..) if kind == "job_failed" => ("has succeeded again", "done"),
        Phase::Resolved(..) if kind.starts_with("job_") => ("is on schedule again", "done"),
        Phase::Resolved(..) if item.problem.label.severity == Severity::Critical => ("is up again", "ready"),
        Phase::Resolved(..) => ("has recovered", "ready"),
    };
    (format!("{path} {what}"), kind.to_owned())
}

/// Returns the lines that follow the headline of a problem, each with its label, and the same facts as JSON.
fn details(item: &Item, quotes: bool, context: &Context<'_>) -> (Vec<(&'static str, String)>, Value) {
    let (problem, fault) = (&item.problem, &item.problem.fault);
    let (cause, since) = (clip(&fault.cause, MAX_TEXT), (context.wall)(problem.since));
    let mut time = match problem.failures {
        0 => format!("since {}", rfc3339(since)),
        1 => format!("1 failure since {}", rfc3339(since)),
        count => format!("{count} failures since {}", rfc3339(since)),
    };
    let command = match fault.path.as_str() {
        "" => "woodward events".to_owned(),
        path => format!("woodward why {path}"),
    };
    let runbook = (context.runbook)(&fault.culprit);
    let mut lines = Vec::new();
    let mut rows = Vec::new();
    if let Phase::Resolved(at, _) = problem.phase {
        time += &format!(", until {}", rfc3339((context.wall)(at)));
        rows.extend([("Was", format!("{}. {cause}", describe(fault))), ("Seen", time)]);
    } else {
        rows.extend([("Why", cause.to_string()), ("Seen", time), ("See", command.clone())]);
        rows.extend(runbook.iter().map(|link| ("Help", link.clone())));
        if quotes && !fault.culprit.is_empty() {
            lines
                .extend((context.lines)(&fault.culprit).iter().map(|line| clip(line, MAX_TEXT).into_owned()));
        }
        rows.extend((!lines.is_empty()).then(|| ("Log", lines.join("\n"))));
    }
    let json = json!({
        "path": fault.path, "kind": fault.kind, "severity": item.severity().name(), "resolved": !problem.is_open(),
        "cause": cause, "since": since, "failures": problem.failures, "lines": lines, "command": command,
        "runbook": runbook,
    });
    (rows, json)
}

/// Returns the alerts of one problem for a receiver that keeps a state. A label that has changed ends its alert.
fn alerts(item: &Item, context: &Context<'_>) -> Vec<Problem> {
    let fault = &item.problem.fault;
    let alert = |label: &Label, course| Problem {
        kind: label.kind.clone(),
        path: fault.path.clone(),
        summary: format!("{}. {}", describe(fault), clip(&fault.cause, MAX_TEXT)),
        since: (context.wall)(item.problem.since),
        severity: if context.renews { label.severity } else { item.severity() },
        course,
    };
    let ended = item.before.as_ref().or(item.after.is_none().then_some(&item.problem.label));
    let ended = ended.filter(|_| item.is_news()).map(|label| alert(label, Course::Over));
    let course =
        |label: &Label| if label.kind == "tree_ended" { Course::Unattended } else { Course::Lasting };
    ended.into_iter().chain(item.after.iter().map(|label| alert(label, course(label)))).collect()
}

/// Returns the message for `items`, which are sorted worst first.
pub(super) fn write(items: &[Item], now: u64, context: &Context<'_>) -> Notification {
    let (open, resolved): (Vec<&Item>, Vec<&Item>) = items
        .iter()
        .filter(|item| item.problem.phase != Phase::Covered)
        .partition(|item| item.after.is_some());
    let Some(first) = open.first().or(resolved.first()).copied().or(items.first()) else {
        return Notification::default();
    };
    // Recoveries keep some of the room, because each is sent only once.
    let room = MAX_LISTED - resolved.len().min(MAX_LISTED / 2);
    let listed: Vec<&Item> = open.iter().take(room).chain(&resolved).take(MAX_LISTED).copied().collect();
    let (mut rows, mut objects) = (Vec::new(), Vec::new());
    let (subject, kind) = headline(first);
    for (at, item) in listed.iter().enumerate() {
        let (more, object) = details(item, at < MAX_QUOTED, context);
        objects.push(object);
        if at > 0 {
            let more = more.iter().map(|(name, text)| format!("\n{name}: {}", text.replace('\n', "\n     ")));
            let name = if item.after.is_some() { "Also" } else { "Over" };
            rows.push((name, headline(item).0 + &more.collect::<String>()));
            continue;
        }
        let advice = match kinds::find(&kind).filter(|_| item.after.is_some()) {
            None => "No action is needed.".to_owned(),
            Some(_) if matches!(kind.as_str(), CRASH_LOOP | "sick") => {
                format!("To find the cause, run: woodward why {}", item.problem.fault.path)
            }
            Some(kind) => kind.text.replace("@WOODWARD_PATH@", &item.problem.fault.path),
        };
        rows.push(("What", subject.clone()));
        rows.extend(more.into_iter().chain([("Do", advice)]));
    }
    let count = open.len() + resolved.len();
    if count > listed.len() {
        rows.push(("More", format!("{} others; run: woodward status", count - listed.len())));
    }
    let node = context.node;
    rows.push(("When", format!("{} (reported by {node})", rfc3339((context.wall)(now)))));
    let others = match (open.len(), resolved.len()) {
        (0 | 1, 0) | (0, 1) => String::new(),
        (0, resolved) => format!(" ({} more resolved)", resolved - 1),
        (1, resolved) => format!(" ({resolved} resolved)"),
        (open, 0) => format!(" ({} more open)", open - 1),
        (open, resolved) => format!(" ({} more open, {resolved} resolved)", open - 1),
    };
    let (path, at) = (&first.problem.fault.path, (context.wall)(first.problem.since));
    Notification {
        subject: one_line(&format!("[woodward {node}] {subject}{others}")),
        kind,
        rows,
        repeats: false,
        lost: resolved.iter().filter(|item| item.before.is_none()).count() as u64,
        fields: json!({ "node": node, "path": path, "at": at, "events": count, "problems": objects }),
        problems: items.iter().flat_map(|item| alerts(item, context)).collect(),
    }
}
