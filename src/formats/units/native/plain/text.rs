//! Formats a plain unit for the administrator who will maintain it.

use woodward_model::util::sort::StableSort;
use woodward_model::util::values::quantities::show_size;

use super::process::{STOP_MAIN_COMMENT, stops_main_process};
use crate::units::{Line, Unit, wrapping};

/// The beginnings of the keys, by subject. All other keys follow, which are the limits and the
/// sandbox.
const ORDER: &[&[&str]] = &[
    &["Description", "Documentation"],
    &["DefaultDependencies", "Wants", "Requires", "After", "Conflicts", "Before"],
    &["PartOf", "StopPropagatedFrom", "Condition", "StartLimit"],
    &["Type", "RemainAfterExit", "NotifyAccess", "Sockets"],
    &[
        "ExecCondition",
        "ExecStartPre",
        "ExecStart=",
        "ExecStartPost",
        "ExecReload",
        "ExecStop=",
        "ExecStopPost",
    ],
    &["User", "Group", "SupplementaryGroups", "UMask", "WorkingDirectory", "RuntimeDirectory"],
    &["Environment", "PassEnvironment", "UnsetEnvironment", "ExecSearchPath", "LoadCredential"],
    &["Restart=", "Restart", "SuccessExitStatus", "Kill", "Timeout", "Watchdog"],
    &["Standard", "Log"],
];

/// The keys whose values are numbers of bytes.
const SIZES: &[&str] = &[
    "MemoryMax",
    "MemoryHigh",
    "LimitAS",
    "LimitCORE",
    "LimitDATA",
    "LimitFSIZE",
    "LimitMEMLOCK",
    "LimitMSGQUEUE",
    "LimitRSS",
    "LimitSTACK",
];

/// Returns the text of a unit's file.
pub(crate) fn format(unit: &Unit) -> String {
    let mut lines: Vec<(usize, &Line)> =
        unit.lines.iter().map(|line| (rank(line.key), line)).collect();
    lines.stable_sort_by_key(|(rank, line)| (line.section, *rank));

    let mut text = String::new();
    let mut section = None;
    for (_, line) in lines {
        if section != Some(line.section) {
            section = Some(line.section);
            text += &format!("\n[{}]\n", line.section);
        }
        if stops_main_process(line) {
            text += STOP_MAIN_COMMENT;
        }
        text += &wrapping::wrap_between_words(line.key, &readable_value(line));
        text.push('\n');
    }
    text.trim_start().to_owned()
}

fn rank(key: &str) -> usize {
    let assignment = format!("{key}=");

    ORDER
        .iter()
        .copied()
        .flatten()
        .position(|start| assignment.starts_with(start))
        .unwrap_or(usize::MAX)
}

fn readable_value(line: &Line) -> String {
    if !SIZES.contains(&line.key) {
        return line.value.clone();
    }

    let size = |part: &str| part.parse().map_or_else(|_| part.to_owned(), show_size);
    line.value.split(':').map(size).collect::<Vec<_>>().join(":")
}
