//! The one-shot that an import makes of an `@reboot` job, or of a unit with `RemainAfterExit=yes`.
//!
//! Such a script may leave a daemon, which a tree keeps only with `stop.kill = "process"`. A unit
//! keeps the daemon for as long as it is active, and with `KillMode=process` it would also keep it
//! through a stop or a restart.

use woodward_model::plan::{KillMode, WorkerPlan};

use super::without_pipe;

/// The key in `[X-Woodward]` that tells the importer which keys the unit stands for.
pub(in crate::units) const KEEPS_DAEMON: &str = "KeepsDaemon";

const LAST_SIGNAL: i32 = 64;

/// Returns the `stop.command` of such a one-shot. While it still runs, a stop or a timeout must
/// reach the programs that its script waits for. Imported trees are recognized by this text, so it
/// must not change.
pub(crate) fn stop_process_group(signal: i32) -> [String; 3] {
    let script =
        format!("kill -{signal} -$MAINPID; while kill -0 -$MAINPID 2>&-; do /bin/sleep 0.1; done");
    ["/bin/sh".to_owned(), "-c".to_owned(), script]
}

/// Returns whether a service is such a one-shot. A scheduled job is not, because its unit stops
/// when it exits.
pub(in crate::units) fn keeps_daemon(plan: &WorkerPlan) -> bool {
    let Some(command) = &plan.stop.command else { return false };

    plan.oneshot
        && plan.schedule.is_none()
        && plan.stop.kill == KillMode::Process
        && (1..=LAST_SIGNAL).any(|signal| without_pipe(command) == stop_process_group(signal))
}
