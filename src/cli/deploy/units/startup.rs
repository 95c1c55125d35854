//! Checks that the native services which a command has started or restarted come up. systemctl does not: it waits only for the
//! units that it was given, and a service that crashes at once is restarted without failing any job.

use std::time::Duration;

use crate::tools::systemd::systemctl::{Manager, UnitProperties};
use crate::ui::wait::WaitMonitor;
use crate::util::report::{Code, Failure};

/// How long the services must stay up, as after `woodward start`.
const TRIAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PROPERTIES: &str = "ActiveState,SubState,Job,Result,NRestarts,Type,RemainAfterExit";

#[derive(Debug, PartialEq, Eq)]
enum Progress {
    Starting,
    /// The service is up, or has finished successfully.
    Done,
    Failed,
}

/// Waits until each service among `units` has come up. Fails as soon as one of them has failed or crashed.
#[allow(clippy::disallowed_methods, reason = "a foreground command polls systemctl")]
pub(super) fn wait_until_up(manager: &Manager, units: &[&str], wait: &WaitMonitor) -> Result<(), Failure> {
    let services: Vec<&str> = units.iter().copied().filter(|unit| unit.ends_with(".service")).collect();
    let mut was_up = services.is_empty();
    loop {
        let states = manager.properties(PROPERTIES, services.iter().copied())?;
        let with = |wanted| {
            states
                .iter()
                .filter(|unit| progress(unit) == wanted)
                .map(|unit| unit.get("Id"))
                .collect::<Vec<_>>()
        };
        let (failed, starting) = (with(Progress::Failed), with(Progress::Starting));
        if let Some(first) = failed.first() {
            let error = format!("cannot start {}: the service failed or crashed", failed.join(", "));
            return Err(Failure::new(Code::Failed, error).hint(format!(
                "the new units are installed; see the cause with journalctl{} -u {first}, then apply a corrected or the previous tree file",
                manager.scope_flag()
            )));
        }
        if starting.is_empty() && was_up {
            return Ok(());
        }
        was_up = starting.is_empty();
        if !was_up {
            wait.waiting_for(format!("{} to start", starting.join(", ")));
        }
        std::thread::sleep(if was_up { TRIAL } else { POLL_INTERVAL });
    }
}

fn progress(unit: &UnitProperties) -> Progress {
    let is_scheduled_job = unit.get("Type") == "oneshot" && unit.get("RemainAfterExit") != "yes";
    let has_job = !["", "0"].contains(&unit.get("Job"));
    // systemd resets the count of automatic restarts when a requested start begins, so it means nothing before that.
    let has_begun = !has_job || unit.get("ActiveState") == "activating";
    match unit.get("ActiveState") {
        _ if is_scheduled_job => Progress::Done,
        _ if has_begun && unit.get("NRestarts") != "0" => Progress::Failed,
        _ if has_job => Progress::Starting,
        "activating" | "deactivating" => Progress::Starting,
        "failed" => Progress::Failed,
        _ => Progress::Done,
    }
}
