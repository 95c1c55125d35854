//! Expresses a worker's restart type with `Restart=` and the exit status lists.
//!
//! In a tree, a normal exit is status 0 or one of `success_exit_status`, and any signal that
//! woodward did not send is a crash. Two corrections make systemd agree:
//!
//! * systemd treats SIGTERM, SIGHUP, SIGINT and SIGPIPE as clean, so a transient child gets a
//!   forced restart after them.
//! * The stop signal must not leave the unit failed, but is a crash if another process sends it. It
//!   is therefore listed both as a success and as forcing a restart. So is the status 128 plus its
//!   number, with which Java programs and shells report that signal.

use std::time::Duration;

use woodward_engine::spec::{Child, Restart, Shutdown, Status, Worker};
use woodward_model::util::values::quantities;

use crate::units::{Section, Unit, escape};

/// The signals that systemd treats as a clean exit: SIGHUP, SIGINT, SIGPIPE and SIGTERM.
pub(crate) const CLEAN_SIGNALS: [i32; 4] = [1, 2, 13, 15];
const SIGKILL: i32 = 9;

/// systemd's start limit, which ends the restarts if the admission command cannot run. The interval
/// is short, because systemd also refuses an operator's start until it has passed.
pub const START_BURST: usize = 8;
pub const START_INTERVAL: Duration = Duration::from_secs(3);

/// The key in `[X-Woodward]` that tells the importer which status the tree file has not listed.
pub(super) const STOP_STATUS: &str = "StopStatus";

/// Adds the lines that decide when a worker restarts.
pub(crate) fn add_lines(child: &Child, worker: &Worker, unit: &mut Unit) {
    add_restart_lines(child.restart, unit);
    if worker.oneshot {
        unit.set(
            Section::Service,
            "RemainAfterExit",
            "yes",
            "kind",
            "a finished one-shot stays active, and runs again when its restart group restarts",
        );
    }

    add_exit_statuses(child, worker, unit);

    if let Some(status) = stop_status(child, worker).map(format_status) {
        let rule = "a program that reports the stop signal with this status has not failed when it is stopped";
        unit.set(Section::Service, "SuccessExitStatus", &status, "stop.signal", rule);
        unit.set(Section::Woodward, STOP_STATUS, &status, "stop.signal", rule);
        if child.restart == Restart::Transient {
            let rule = "this status is a crash unless systemd has stopped the service";
            unit.set(Section::Service, "RestartForceExitStatus", status, "restart", rule);
        }
    }
}

/// Adds the lists of the statuses that are a success, prevent a restart, or force one.
pub(super) fn add_exit_statuses(child: &Child, worker: &Worker, unit: &mut Unit) {
    let ends = &worker.ends;
    let stop_signal = match child.shutdown {
        Shutdown::BrutalKill => SIGKILL,
        Shutdown::Time(_) | Shutdown::Infinity => ends.stop_signal,
    };
    // `clean` has the signals that are a clean exit for systemd, but a crash for the tree.
    let mut clean = Vec::new();
    let mut success = ends.success.clone();
    if !worker.oneshot {
        clean.extend(CLEAN_SIGNALS.map(Status::Signal));
        let stop = Status::Signal(stop_signal);
        if !worker.is_external() && !clean.contains(&stop) && !success.contains(&stop) {
            success.push(stop);
            clean.push(stop);
        }
    }
    clean.retain(|status| !ends.success.contains(status));
    let mut force = match child.restart {
        Restart::Transient => clean,
        Restart::Permanent | Restart::Temporary => Vec::new(),
    };
    // systemd does not allow this for a one-shot, and does not need it: there, every signal is a
    // failure.
    if child.restart != Restart::Temporary && !worker.oneshot {
        force.extend(&ends.force);
    }

    let lists: [(&'static str, &[Status], &'static str, &'static str); 3] = [
        (
            "SuccessExitStatus",
            &success,
            "success_exit_status",
            "these statuses count as a normal exit, like 0; the stop signal is included so that a stop is not a failure",
        ),
        (
            "RestartPreventExitStatus",
            &ends.prevent,
            "restart_prevent_exit_status",
            "after these exit statuses the service stays down, regardless of its restart type",
        ),
        (
            "RestartForceExitStatus",
            &force,
            "restart",
            "these statuses cause a restart: those in restart_force_exit_status, and signals that systemd would treat as a clean exit",
        ),
    ];
    for (key, statuses, tree_key, rule) in lists {
        if !statuses.is_empty() {
            let value: Vec<String> = statuses.iter().map(|status| format_status(*status)).collect();
            unit.set(Section::Service, key, value.join(" "), tree_key, rule);
        }
    }
}

/// Returns the exit status that stands for the stop signal, unless the tree gives it a meaning of
/// its own.
pub(super) fn stop_status(child: &Child, worker: &Worker) -> Option<Status> {
    let ends = &worker.ends;
    let status = Status::Code(128 + ends.stop_signal);
    let is_listed =
        [&ends.success, &ends.prevent, &ends.force].iter().any(|list| list.contains(&status));
    let can_handle =
        child.shutdown != Shutdown::BrutalKill && ![0, SIGKILL].contains(&ends.stop_signal);

    (can_handle && !is_listed && !worker.oneshot && !worker.is_external()).then_some(status)
}

/// Adds the lines for a restart type. `RestartSec=` is 0 so that siblings stop at once; the
/// admission command waits for the backoff.
pub(crate) fn add_restart_lines(restart: Restart, unit: &mut Unit) {
    let (value, rule) = match restart {
        Restart::Permanent => ("always", "a permanent child is restarted after every exit"),
        Restart::Transient => {
            ("on-failure", "a transient child is restarted unless it exited normally")
        }
        Restart::Temporary => ("no", "a temporary child is never restarted"),
    };
    unit.set(Section::Service, "Restart", value, "restart", rule);
    if restart == Restart::Temporary {
        unit.set(
            Section::Unit,
            "StartLimitIntervalSec",
            "0",
            "intensity",
            "every start is a requested one",
        );
        return;
    }

    let rule =
        "systemd begins the restart at once; any backoff is applied by the ExecCondition= command";
    unit.set(Section::Service, "RestartSec", "0", "", rule);

    let rule =
        "ends the restarts if the ExecCondition= command cannot run; that command resets the count";
    unit.set(Section::Unit, "StartLimitIntervalSec", escape::time(START_INTERVAL), "", rule);
    unit.set(Section::Unit, "StartLimitBurst", START_BURST.to_string(), "", rule);
}

/// Formats an exit status in systemd's syntax: a number or a signal name.
pub(crate) fn format_status(status: Status) -> String {
    match status {
        Status::Code(code) => code.to_string(),
        Status::Signal(number) if (quantities::SIGRTMIN..=64).contains(&number) => {
            format!("RTMIN+{}", number - quantities::SIGRTMIN)
        }
        Status::Signal(number) => quantities::signal_name(number),
    }
}
