//! Admits the anchor of a root, which must not start while its tree runs elsewhere on the host.

use std::process::ExitCode;

use super::{Args, FAILED, StopSignal, Supervisor};
use crate::systemd::claim::take_for_unit;

/// Runs `units claim`. Its arguments are the root's state directory, its unit and the id of the
/// tree.
pub(crate) fn claim(args: &Args) -> ExitCode {
    let [unit, tree] = &args.words[..] else { return ExitCode::from(FAILED) };
    let root = Supervisor::from_state_dir(&args.state);
    root.cancel_retry(unit);
    root.take_restart_of_tree();

    let Err(refusal) = take_for_unit(root.scope(), tree, unit, false) else {
        root.stop_disabled_children();
        return ExitCode::SUCCESS;
    };
    refusal.report();

    // The stop also cancels the starts of the children, and keeps systemd from restarting the
    // failed unit.
    let stop = StopSignal::watch(&root, unit);
    root.systemctl(&["stop", "--no-block"], &[unit]);
    stop.fail_when_stopped()
}
