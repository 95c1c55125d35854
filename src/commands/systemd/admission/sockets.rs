//! Keeps the clients of a service's sockets from defeating its restart rules.
//!
//! systemd starts an inactive service for as long as a client waits at one of its sockets. So the
//! sockets of a service that stays down are closed, as under `woodward run`. Its next start opens
//! them again.

use std::process::ExitCode;
use std::time::Duration;

use woodward_runtime::systemd::properties::RUN_PROPERTIES;

use super::{Args, Supervisor, env_var, is_final, outlast_stop_timeout};

/// A unit that starts this soon after it became inactive was started by a client that was already
/// waiting.
const AT_ONCE: Duration = Duration::from_millis(50);

/// Runs `units unlisten`: closes the sockets of a service that an operator stops, or that has
/// exited and will not be restarted.
pub(crate) fn unlisten(args: &Args) -> ExitCode {
    let Some((unit, patterns)) = args.words.split_first() else { return ExitCode::SUCCESS };
    let [result, code, status] = ["SERVICE_RESULT", "EXIT_CODE", "EXIT_STATUS"].map(env_var);
    if result == "exec-condition" {
        return ExitCode::SUCCESS;
    }

    outlast_stop_timeout();
    let supervisor = Supervisor::from_state_dir(&args.state);
    let stays_down = match supervisor.job_kind(unit).as_deref() {
        Some("stop") => !supervisor.is_waiting(unit) && supervisor.keeps_running(),
        Some("restart") => false,
        _ => is_final(patterns, &format!("{result}:{code}:{status}")),
    };
    if stays_down {
        supervisor.close_sockets(&[unit]);
    }
    ExitCode::SUCCESS
}

impl Supervisor {
    /// Returns whether this supervisor neither stops nor gives up. Otherwise its anchor decides
    /// about the sockets.
    fn keeps_running(&self) -> bool {
        self.lock_budget().is_some_and(|budget| !budget.account.over)
            && !self.is_being_stopped(&self.unit)
    }

    /// Closes the sockets of these services, without stopping the services.
    pub(super) fn close_sockets(&self, services: &[&str]) {
        self.systemctl(&["stop", "--job-mode=ignore-dependencies"], &self.sockets_of(services));
    }

    /// Closes the sockets of all services below this supervisor, which cannot start while it is
    /// down.
    pub(super) fn close_sockets_below(&self) {
        let services = self.descendants(&self.unit);

        self.close_sockets(&services.iter().map(String::as_str).collect::<Vec<_>>());
    }

    pub(super) fn sockets_of(&self, services: &[&str]) -> Vec<String> {
        if services.is_empty() {
            return Vec::new();
        }

        let shown = self.show(services, &["TriggeredBy"]);
        let triggers = shown.all("TriggeredBy").flat_map(str::split_whitespace);
        triggers.filter(|name| name.ends_with(".socket")).map(str::to_owned).collect()
    }

    /// Returns whether a child has been up in this run of the supervisor.
    pub(super) fn has_been_up(&self, unit: &str) -> bool {
        let ready = |unit: &str| {
            self.property_of(unit, "ActiveEnterTimestampMonotonic").parse::<u64>().unwrap_or(0)
        };

        ready(unit) > ready(&self.unit)
    }

    /// Returns whether the start that is being admitted is for a client that the last run has left
    /// waiting.
    pub(super) fn has_left_client_waiting(&self, unit: &str) -> bool {
        let run = self.show(&[unit], &[RUN_PROPERTIES, "InactiveEnterTimestampMonotonic"]);
        let down = run.number("InactiveEnterTimestampMonotonic");
        let again = run.number("InactiveExitTimestampMonotonic");
        Duration::from_micros(again.saturating_sub(down)) < AT_ONCE
    }
}
