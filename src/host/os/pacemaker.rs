//! What this host shows of Pacemaker, without calling its tools.
//!
//! A standby has no daemon, which looks like a host whose woodward has died. Starting the tree
//! there would run it twice, so commands must not advise that.

use std::io::{BufRead, BufReader};
use std::path::Path;

use woodward_engine::Time;
use woodward_model::util::atomic_file;

use crate::os::procfs;

/// The file in a history directory that says that Pacemaker started the last run.
const MARKER: &str = "pacemaker";
/// The file in a run state directory with the time by which the resource agent needs all services
/// stopped. It is a file because a replacement daemon must know the deadline too.
const STOP_DEADLINE: &str = "stop-deadline";

/// Returns whether Pacemaker is running on this host. Unlike its processes, its socket is visible
/// to every user.
pub fn is_running() -> bool {
    let Ok(sockets) = procfs::open("net/unix") else { return false };
    BufReader::new(sockets).split(b'\n').map_while(Result::ok).any(|line| is_its_socket(&line))
}

/// The socket is abstract or a file, depending on libqb's settings. The table shows each NUL of a
/// name as `@`.
fn is_its_socket(line: &[u8]) -> bool {
    let line = String::from_utf8_lossy(line);
    let name = line.rsplit([' ', '/']).next().unwrap_or_default();
    name.trim_matches('@') == "pacemakerd"
}

/// Returns `hint`, which advises `woodward run`, or the hint that replaces it where Pacemaker is
/// running.
pub fn hint_or(hint: impl Into<String>) -> String {
    if !is_running() {
        return hint.into();
    }
    "Pacemaker runs on this host, and the tree may be on another node; see woodward cluster status, or crm_mon -1"
        .to_owned()
}

/// Returns whether the resource agent has started this process.
pub fn is_under_agent() -> bool {
    std::env::var_os("OCF_RESKEY_tree").is_some()
}

/// Records whether the run that now begins in this history directory is Pacemaker's.
pub fn mark_run(history: &Path) {
    let marker = history.join(MARKER);
    // Without the marker, a node only reports a tree that has left it.
    let _ = if is_under_agent() {
        atomic_file::replace(&marker, "", atomic_file::ORDINARY)
    } else {
        atomic_file::remove_unsynced(&marker)
    };
}

/// Returns whether Pacemaker started the last run in this history directory.
pub fn has_started_last_run(history: &Path) -> bool {
    history.join(MARKER).is_file()
}

/// Sets or removes the deadline for the shutdown of the daemon with this run state directory.
#[cfg(feature = "full")]
pub fn set_stop_deadline(run: &Path, end: Option<Time>) -> std::io::Result<()> {
    let file = run.join(STOP_DEADLINE);
    match end {
        Some(end) => std::fs::write(file, end.0.to_string()),
        None => atomic_file::remove_unsynced(&file),
    }
}

/// Returns the deadline that the resource agent has set for this daemon's shutdown.
pub fn stop_deadline(run: &Path) -> Option<Time> {
    if !is_under_agent() {
        return None;
    }
    std::fs::read_to_string(run.join(STOP_DEADLINE)).ok()?.parse().ok().map(Time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_socket_is_recognised_as_an_abstract_name_and_as_a_file() {
        let names = [
            ("@pacemakerd@@@@@@", true),
            ("@pacemakerd", true),
            ("/var/run/pacemakerd", true),
            ("/run/pacemakerd.sock", false),
            ("", false),
        ];
        for (name, is_found) in names {
            let line = format!("0000000000000000: 00000002 00000000 00010000 0001 01 20417 {name}");
            assert_eq!(is_its_socket(line.as_bytes()), is_found, "{name}");
        }
    }
}
