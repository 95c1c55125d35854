//! Pitfalls in parsing: lines, keys, values and dependencies that systemd ignores or misreads.

use woodward_model::util::diagnostic::Severity;
use woodward_model::util::values::nearest;

use super::super::super::release::Release;
use super::super::graph::{DEPENDENCIES, RESTARTS, TYPES};
use super::super::keys::{self, Wrong};
use super::super::text::Assignment;
use super::super::values;
use super::{Findings, Level, Pitfall};

const UNREADABLE: Pitfall = Pitfall {
    name: "unreadable",
    level: Level::Error,
    means: "systemd cannot parse a line, word, quote or escape and ignores it. In a command line, this \
            makes systemd reject the unit.",
    remedy: "",
};
const UNKNOWN_KEY: Pitfall = Pitfall {
    name: "unknown-key",
    level: Level::Error,
    means: "No systemd release has this key. systemd ignores the line and reports it only in the journal.",
    remedy: "",
};
const WRONG_SECTION: Pitfall = Pitfall {
    name: "wrong-section",
    level: Level::Error,
    means: "The key is in the wrong section and is ignored, for example StartLimitIntervalSec= in \
            [Service].",
    remedy: "",
};
const NEWER_KEY: Pitfall = Pitfall {
    name: "younger-key",
    level: Level::Error,
    means: "The key was added in a later systemd release. This release ignores it.",
    remedy: "",
};
const BAD_VALUE: Pitfall = Pitfall {
    name: "bad-value",
    level: Level::Error,
    means: "This systemd release does not know the value. The line is ignored and the default applies.",
    remedy: "",
};
const NO_INSTANCE: Pitfall = Pitfall {
    name: "template-without-instance",
    level: Level::Warning,
    means: "A dependency names a template without an instance. systemd uses the dependent unit's own name \
            as the instance.",
    remedy: "write the instance: name@instance.service, or name@%i.service in a template",
};
const MISSING_UNIT: Pitfall = Pitfall {
    name: "nobody",
    level: Level::Warning,
    means: "A required unit has no unit file. Every start fails with \"Unit not found\".",
    remedy: "use Wants= if the unit may be missing",
};

pub(crate) const ALL: &[&Pitfall] = &[
    &UNREADABLE,
    &UNKNOWN_KEY,
    &WRONG_SECTION,
    &NEWER_KEY,
    &BAD_VALUE,
    &NO_INSTANCE,
    &MISSING_UNIT,
];

pub(crate) fn check_unit(findings: &mut Findings<'_>, at: usize) {
    let loaded = &findings.unit(at).loaded;
    for diagnostic in loaded.diagnostics.iter().cloned().chain(loaded.problems()) {
        findings.report(&UNREADABLE, at, diagnostic);
    }
    for assignment in &loaded.assignments {
        match keys::wrong(&loaded.name.kind, assignment, findings.graph.release) {
            Some(wrong) => report_key(findings, at, assignment, &wrong),
            None => check_value(findings, at, assignment),
        }
    }
    check_dependencies(findings, at);
}

fn report_key(findings: &mut Findings<'_>, at: usize, assignment: &Assignment, wrong: &Wrong) {
    let release = findings.graph.release;
    let loaded = &findings.unit(at).loaded;
    let mut diagnostic = keys::warning(wrong, &loaded.name.kind, assignment, release);
    let pitfall = match wrong {
        Wrong::Younger(_) => &NEWER_KEY,
        Wrong::Unknown(_) => &UNKNOWN_KEY,
        Wrong::Section | Wrong::Elsewhere(_) => &WRONG_SECTION,
    };
    let instead = match &*assignment.key {
        "StartLimitIntervalSec" => "; the interval stays 10s",
        "RestartMode" => "; restarts still propagate to dependent units",
        "RestartSteps" | "RestartMaxDelaySec" => "; the delay does not grow",
        _ => "",
    };
    diagnostic.message += instead;
    findings.report(pitfall, at, diagnostic);
}

/// The keys that are boolean in every release. Other boolean keys gain further values over time.
const BOOLEANS: &[&str] = &[
    "RemainAfterExit",
    "DefaultDependencies",
    "StopWhenUnneeded",
    "RefuseManualStart",
    "RefuseManualStop",
    "SendSIGKILL",
    "SendSIGHUP",
    "GuessMainPID",
    "NoNewPrivileges",
    "DynamicUser",
    "IgnoreSIGPIPE",
    "Accept",
    "Persistent",
];

fn check_value(findings: &mut Findings<'_>, at: usize, a: &Assignment) {
    let release = findings.graph.release;
    let loaded = &findings.unit(at).loaded;
    let value = loaded.name.expand(&a.value).0;
    if value.is_empty() || value.contains('%') {
        return;
    }

    let words: Option<Vec<&str>> = match &*a.key {
        "Type" if a.section == "Service" => Some(
            TYPES.iter().filter(|(_, since)| *since <= release.0).map(|(name, _)| *name).collect(),
        ),
        "Restart" => Some(RESTARTS.to_vec()),
        "KillMode" => Some(vec!["control-group", "mixed", "process", "none"]),
        "NotifyAccess" => Some(vec!["none", "main", "exec", "all"]),
        "OOMPolicy" => Some(vec!["continue", "stop", "kill"]),
        "ExitType" => Some(vec!["main", "cgroup"]),
        "RestartMode" if release.0 >= 257 => Some(vec!["normal", "direct", "debug"]),
        "RestartMode" => Some(vec!["normal", "direct"]),
        _ => None,
    };
    if let Some(words) = words {
        if !words.contains(&&*value) {
            let mut diagnostic =
                a.whole(Severity::Error, format!("systemd {release} ignores {}={value}", a.key));
            if let Some((_, since)) =
                TYPES.iter().find(|(name, _)| *name == value && a.key == "Type")
            {
                diagnostic.message += ": the service runs as Type=simple, without a notify socket";
                diagnostic.hint = Some(format!("it was added in systemd {since}"));
            } else {
                diagnostic.hint = nearest(&value, words.iter().copied())
                    .map(|near| format!("did you mean {near}?"));
                diagnostic.allowed = Some(words.join(", "));
            }
            findings.report(&BAD_VALUE, at, diagnostic);
        }
        return;
    }

    let wrong = match keys::kind(&a.section, &a.key) {
        "boolean" => {
            let settled = release <= Release::default() || BOOLEANS.contains(&&*a.key);
            settled && values::boolean(&value).is_none()
        }
        "time" => values::span(&value).is_none(),
        "signal" => values::signal(&value).is_none(),
        "mode" => u32::from_str_radix(&value, 8).is_err(),
        "number" => value.parse::<i64>().is_err() && !value.starts_with("0x"),
        "path" => !value.starts_with('/'),
        _ if a.key == "OnCalendar" => !values::is_calendar(&value),
        _ => false,
    };
    if wrong {
        let message = format!("systemd ignores {}={value}: the value is invalid", a.key);
        findings.report_at_value(&BAD_VALUE, at, a, message);
    }
}

/// Returns whether `name` is a valid unit name according to `systemd.unit(5)`.
fn is_unit_name(name: &str) -> bool {
    let fits = |c: char| c.is_ascii_alphanumeric() || ":-_.\\@".contains(c);
    name.len() < 256
        && name.rsplit_once('.').is_some_and(|(stem, kind)| {
            keys::is_kind(kind)
                && !stem.is_empty()
                && !stem.starts_with('@')
                && stem.chars().all(fits)
        })
}

fn check_dependencies(findings: &mut Findings<'_>, at: usize) {
    let graph = findings.graph;
    for edge in graph.edges_from(at, DEPENDENCIES) {
        if let Some((assignment, range)) = &edge.at
            && assignment.value.get(range.clone()).is_some_and(|text| text.contains("@."))
            && graph.units[at].loaded.name.instance.is_none()
        {
            let message =
                format!("no instance name follows the @, so systemd reads this as {}", edge.name);
            findings.report(&NO_INSTANCE, at, graph.at(edge, message));
        }

        // A specifier may get its value only in an instance or on the target host.
        if let Some((assignment, range)) = &edge.at
            && assignment.value.get(range.clone()).is_some_and(|text| !text.contains('%'))
            && !is_unit_name(&edge.name)
        {
            let message =
                format!("systemd ignores {}={}: that is not a unit name", edge.key, edge.name);
            let mut diagnostic = assignment.at_value(Severity::Error, range.clone(), message);
            diagnostic.hint = Some(if edge.name.contains(',') {
                "separate the names with spaces only".to_owned()
            } else {
                format!("write the whole name with its type, such as {}.service", edge.name)
            });
            findings.report(&BAD_VALUE, at, diagnostic);
            continue;
        }

        let known =
            ["service", "socket", "timer", "path"].iter().any(|end| edge.name.ends_with(end));
        let template = graph.units[at].loaded.name.is_template();
        if matches!(edge.key, "Requires" | "BindsTo") && edge.to.is_none() && known && !template {
            let message = format!("{} does not exist, so this unit cannot be started", edge.name);
            findings.report(&MISSING_UNIT, at, graph.at(edge, message));
        }
    }
}
