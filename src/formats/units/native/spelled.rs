//! Expands generated units into the form that the importer reads.
//!
//! A generated unit passes its restart settings as arguments to `woodward units admit` and similar
//! commands. The importer expects them in helper units: a *meter* with the intensity and period, a
//! *delay* with the backoff, and so on. This module replaces those calls with such helper units.
//! Wrapped lines are joined.

use woodward_engine::spec::Exhausted;

use super::gate::Admission;
use super::worker::STOP_STATUS;
use super::{UP, guards, reserved_variables};
use crate::units::{escape, manifest, wrapping};

/// The key in `[X-Woodward]` that marks a file as edited since it was generated.
pub(crate) const EDITED: &str = "Edited";

/// Returns the rewritten unit followed by its helper units, as `(name, text)` pairs. A unit that
/// woodward did not generate is returned unchanged.
pub fn out(name: &str, text: &str) -> Vec<(String, String)> {
    let Some(path) = text.lines().rev().find_map(|line| line.strip_prefix("Path=")) else {
        return vec![(name.to_owned(), text.to_owned())];
    };

    let stem = name.strip_suffix(".service").unwrap_or(name).trim_end_matches('@');
    let mut helpers = Vec::new();
    let mut helper = |stem: &str, what: &str, path: &str, lines: String| {
        let text = format!("{lines}[X-Woodward]\nPath={path}\n");
        helpers.push((format!("{stem}-{what}.service"), text));
    };

    let mut lines = Vec::new();
    let stop_status =
        text.lines().find_map(|line| line.strip_prefix(STOP_STATUS)?.strip_prefix('='));
    let is_stop_status = |line: &str| match line.split_once('=') {
        Some(("SuccessExitStatus" | "RestartForceExitStatus", status)) => {
            Some(status) == stop_status
        }
        _ => false,
    };

    for line in wrapping::join(text).lines() {
        let line = if is_stop_status(line) { "" } else { line };
        let line = &*reserved_variables::restore_line(&guards::restore_line(line));
        let Some((verb, state, words)) = parse_units_call(line) else {
            lines.push(rewrite_plain_line(line));
            continue;
        };

        let above = state.rsplit('/').next().unwrap_or_default().replace('+', "\\");
        let above_path = path.rsplit_once('/').map_or(path, |(above, _)| above);
        lines.push(match verb {
            "admit" => {
                let subject = Subject { name, stem, path, above: &above, above_path, state };
                add_admission_helpers(words, &subject, &mut helper);
                String::new()
            }
            "if-exists" => {
                let literal = if line.starts_with("ExecStopPost=-:") { ":" } else { "" };
                format!("ExecStopPost=-{literal}{}", words.trim_start_matches("-- "))
            }
            "needs" => line.replacen("ExecStartPre=", "ExecCondition=", 1),
            "retry" | "unlink" | "follow" => line.to_owned(),
            "up" => format!("ExecStartPost=/bin/true {UP}"),
            "ended" => {
                helper(&above, "abort", above_path, helper_service(""));
                let all = if words.contains("with=") { "for s in others; " } else { "" };
                format!(
                    "ExecStopPost=/bin/sh -c {}",
                    escape::word(&format!("{all}start {above}-abort.service"))
                )
            }
            "close" => {
                let retry = words
                    .split(' ')
                    .find_map(|word| word.strip_prefix("retry=")?.strip_suffix("ms"));
                if let Some(time) = retry.and_then(|time| time.parse::<f64>().ok()) {
                    helper(stem, "retry", path, helper_service(&(time / 1000.0).to_string()));
                }
                String::new()
            }
            _ => String::new(),
        });
    }

    let markers = text.rsplit_once("\n[X-Woodward]\n").map_or("", |(_, markers)| markers);
    let files = markers.lines().filter(|line| line.starts_with("EnvironmentFile="));
    lines.extend(files.map(|line| format!("[Service]\n{line}")));

    if !manifest::is_whole(text) {
        lines.push(format!("[X-Woodward]\n{EDITED}=yes"));
    }
    helpers.insert(0, (name.to_owned(), lines.join("\n") + "\n"));
    helpers
}

/// The unit that calls `woodward units admit`, and its supervisor.
struct Subject<'a> {
    name: &'a str,
    stem: &'a str,
    path: &'a str,
    /// The stem of the supervisor's unit.
    above: &'a str,
    above_path: &'a str,
    /// The supervisor's state directory.
    state: &'a str,
}

/// Turns the restart limits and the backoff in the arguments of `woodward units admit` into helper
/// units. `helper` takes the stem, the kind, the path and the lines of each.
fn add_admission_helpers(
    words: &str,
    subject: &Subject<'_>,
    helper: &mut impl FnMut(&str, &str, &str, String),
) {
    let Subject { name, stem, path, above, above_path, state } = *subject;
    let words = words.split(' ').skip(1).map(|word| word.trim_matches('"'));
    let terms = Admission::parse(words).map(|admission| admission.terms).unwrap_or_default();
    if let Some((most, period)) = terms.intensity {
        helper(above, "meter", above_path, helper_service(&format!("{state} {most} {period}")));
    }

    if let Some(limit) = &terms.limit {
        let escalates = limit.exhausted != Exhausted::Park;
        let then = if escalates {
            format!("[Unit]\nOnFailure={above}-abort.service\n")
        } else {
            String::new()
        };
        let counts = helper_service(&format!("{state} {} {}", limit.intensity, limit.period));
        helper(stem, "meter", path, then + &counts);
        if let Some(after) = limit.retry_after {
            helper(stem, "retry", path, helper_service(&after.as_secs_f64().to_string()));
        }
    }

    if let Some(backoff) = &terms.backoff {
        let [first, max, reset] =
            [backoff.first, backoff.max, backoff.reset_after].map(|time| time.as_millis());
        let factor = (backoff.factor.clamp(1.0, 1e6) * 100.0).round();
        let immediate = backoff.immediate;
        let jitter = backoff.jitter_percent;
        let name = escape::word(name);
        let waits = format!("{name} {immediate} {first} {factor} {max} {reset} {jitter}");
        helper(stem, "delay", path, helper_service(&waits));
    }
}

/// Rewrites a line that does not call `woodward units`.
fn rewrite_plain_line(line: &str) -> String {
    match line.split_once('=') {
        // These lines follow from other settings, and add nothing to import.
        Some(("PrivateMounts", "yes") | ("StartLimitBurst", _)) => String::new(),
        Some(("StartLimitIntervalSec", _)) => "StartLimitIntervalSec=0".to_owned(),
        Some(("OnSuccess" | "OnFailure", unit)) if unit.ends_with(".retry@%N.service") => {
            String::new()
        }
        Some(("EnvironmentFile", file)) if file.starts_with("-%t/woodward-units/") => String::new(),
        _ => line.to_owned(),
    }
}

/// Splits a line that calls `woodward units` into the command, the state directory and the other
/// arguments.
fn parse_units_call(line: &str) -> Option<(&str, &str, &str)> {
    let (key, value) = line.split_once('=')?;
    if !key.starts_with("Exec") {
        return None;
    }
    let (_, words) = value.split_once(" units ")?;
    let (verb, rest) = words.split_once(' ')?;
    let (state, rest) = rest.split_once(' ').unwrap_or((rest, ""));
    state.starts_with("%t/woodward-units/").then_some((verb, state, rest))
}

fn helper_service(words: &str) -> String {
    format!("[Service]\nExecStart=/bin/true {words}\n")
}
