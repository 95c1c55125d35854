//! Makes an asynchronous stop command wait for the service's exit, because systemd sends the stop
//! signal as soon as `ExecStop=` returns.

use std::time::Duration;

use woodward_model::plan::WorkerPlan;

use super::command::SHELL;

/// Runs its arguments, and then waits up to `$0` seconds. `MAINPID` is unset if the service has
/// already exited.
const SCRIPT: &str = r#"[ -n "$MAINPID" ] && "$@" && PATH=/usr/bin:/bin timeout "$0" tail -s 0.1 --pid="$MAINPID" -f /dev/null"#;

/// Returns the stop command of a service, followed by its `stop.wait`.
pub(in crate::units) fn waiting_stop_command(plan: &WorkerPlan) -> Option<Vec<String>> {
    let command = plan.stop.command.as_ref()?;
    let wrapper = plan.stop_wait.map(|wait| {
        [SHELL.to_owned(), "-c".to_owned(), SCRIPT.to_owned(), wait.as_secs_f64().to_string()]
    });
    Some(wrapper.into_iter().flatten().chain(command.iter().cloned()).collect())
}

/// Splits a result of [`waiting_stop_command`] into the stop command and its wait, if it has one.
pub(in crate::units) fn split_stop_wait(argv: &[String]) -> Option<(&[String], Duration)> {
    let [_, _, script, seconds, command @ ..] = argv else { return None };
    let wait = Duration::try_from_secs_f64(seconds.parse().ok()?).ok()?;
    (script == SCRIPT && !command.is_empty()).then_some((command, wait))
}
