//! Keeps `stop.command` and `after_stop` from running when woodward would not run them.
//!
//! systemd runs `ExecStop=` also after a clean exit, and `ExecStopPost=` also after a start that
//! the admission has refused. So a shell checks first, and then replaces itself with the command.

use super::layout::{Layout, NodeIndex};
use super::reserved_variables::split_prefix;
use crate::units::{Unit, escape};

/// The end of the name of the file that marks a unit as down for good, in its supervisor's state
/// directory.
pub const PARKED: &str = ".parked";
/// The end of the name of the file that marks the run of a job as refused, beside the state
/// directories.
pub const MISSED: &str = ".missed";

const IF_RUNNING: &str = r#"[ -z "$MAINPID" ] || exec "$@""#;
/// Without an `EXIT_CODE`, a success is a stop during the backoff. `$0` is the file that marks a
/// refused start.
const IF_ADMITTED: &str = r#"case $SERVICE_RESULT:$EXIT_CODE in exec-condition:*|success:) ;; *) [ -e "$0" ] || exec "$@";; esac"#;

/// Wraps the stop command and the `after_stop` hooks of a child's unit.
pub(super) fn add(layout: &Layout<'_>, at: NodeIndex, unit: &mut Unit) {
    let Some(parent) = layout.nodes[at].parent else { return };

    for line in &mut unit.lines {
        let (script, argument) = match (line.key, line.why.key) {
            ("ExecStop", "stop.command") => (IF_RUNNING, "sh".to_owned()),
            ("ExecStopPost", "after_stop") if layout.nodes[at].is_job() => {
                (IF_ADMITTED, format!("%t/woodward-units/%n{MISSED}"))
            }
            ("ExecStopPost", "after_stop") => {
                (IF_ADMITTED, format!("{}/%n{PARKED}", layout.nodes[parent].state_dir()))
            }
            _ => continue,
        };

        let (prefix, command) = split_prefix(&line.value);
        line.value = format!("{}:{}{argument} {command}", prefix.replace(':', ""), shell(script));
    }
}

/// Reverses [`add`] for one line of a unit file.
pub(super) fn restore_line(line: &str) -> String {
    let restore = |script| {
        let (head, rest) = line.split_once(&shell(script))?;
        Some(format!("{head}{}", rest.split_once(' ')?.1))
    };

    [IF_RUNNING, IF_ADMITTED].into_iter().find_map(restore).unwrap_or_else(|| line.to_owned())
}

fn shell(script: &str) -> String {
    format!("/bin/sh -c {} ", escape::word(script))
}
