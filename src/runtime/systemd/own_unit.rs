//! Detects and stops the systemd unit that woodward itself runs as.
//!
//! With `Restart=`, systemd restarts woodward after any exit that systemd did not request, so a
//! shutdown must stop the unit. The daemon does that last, after all services have stopped in
//! order. The unit's `KillMode=` and `TimeoutStopSec=` then have nothing left to act on.

use std::fmt::{Display, Formatter};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::Mutex;
use woodward_host::os::{ExitStatus, Os, procfs};
use woodward_model::util::report::print_stderr;

use super::properties::{ActiveState, UnitProperties};
use crate::command;

/// The timeout of a `systemctl` call. A hung systemd must not block a shutdown, and would not
/// restart woodward anyway. The timeout is long because a busy systemd takes seconds to respond,
/// and would restart a woodward that gave up early.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// The path of the `systemctl` processes in the keeper. No child can have a path that starts with
/// `+`.
const NAME: &str = "+own-unit";
/// The `systemctl show` option that selects the properties in [`UnitState`].
const PROPERTIES: &str = "--property=MainPID,ActiveState,SubState,Restart,Job,NRestarts";

/// A systemd service unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unit {
    name: String,
    /// Whether the unit belongs to a user's service manager.
    is_user_unit: bool,
}

impl Unit {
    /// Returns the innermost service unit that contains a process, according to its cgroup. The
    /// process need not be the unit's main process.
    pub fn containing(pid: i32) -> Option<Unit> {
        Unit::from_cgroups(procfs::of(pid).cgroups().as_str())
    }

    fn from_cgroups(groups: &str) -> Option<Unit> {
        // On cgroup v1, systemd uses its own named hierarchy.
        let systemds = |line: &'_ str| {
            let group = line.strip_prefix("0::");
            group.or_else(|| Some(line.split_once(":name=systemd:")?.1)).map(str::to_owned)
        };
        groups.lines().filter_map(systemds).find_map(|group| {
            let mut services = group.split('/').filter(|name| name.ends_with(".service"));
            let name = services.next_back()?;
            // systemd prefixes `_` to names that could collide with a cgroup control file.
            let name = name.strip_prefix('_').unwrap_or(name).to_owned();
            Some(Unit { name, is_user_unit: services.any(|above| above.starts_with("user@")) })
        })
    }

    pub(crate) fn is_user_unit(&self) -> bool {
        self.is_user_unit
    }

    /// Returns a `systemctl` command for this unit, as an operator would type it.
    pub fn command(&self, verb: &str) -> String {
        format!("systemctl {}{verb} {}", if self.is_user_unit { "--user " } else { "" }, self.name)
    }

    /// Returns the argument list that runs `systemctl` on this unit without prompting.
    pub fn systemctl_args(&self, words: &[&str]) -> Vec<String> {
        let whose = if self.is_user_unit { "--user" } else { "--system" };
        let all = [&["systemctl", whose, "--no-ask-password"], words, &["--", &self.name]].concat();
        all.into_iter().map(str::to_owned).collect()
    }

    /// Returns the command whose output [`UnitState::parse`] reads.
    pub fn show_command(&self) -> Vec<String> {
        self.systemctl_args(&["show", PROPERTIES])
    }
}

impl Display for Unit {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name)
    }
}

/// The state of a unit, as reported by `systemctl show`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnitState {
    main: i32,
    active: ActiveState,
    sub: String,
    restart: String,
    has_job: bool,
    /// The number of automatic restarts by systemd.
    pub restarts: u64,
}

impl UnitState {
    pub fn parse(answer: &str) -> UnitState {
        let unit = UnitProperties::parse(answer);
        UnitState {
            main: unit.get("MainPID").parse().unwrap_or(0),
            active: unit.active_state(),
            sub: unit.get("SubState").to_owned(),
            restart: unit.get("Restart").to_owned(),
            has_job: unit.has_job(),
            restarts: unit.number("NRestarts"),
        }
    }

    /// Returns whether `main` is the unit's main process, and systemd might restart the unit if it
    /// exited now.
    pub fn could_restart(&self, main: i32) -> bool {
        self.main == main && !["", "no"].contains(&&*self.restart) && !self.has_stop_job()
    }

    /// Returns whether systemd also restarts the unit after a successful exit.
    fn always_restarts(&self) -> bool {
        ["always", "on-success"].contains(&&*self.restart)
    }

    /// Returns whether systemd is already stopping or restarting the unit on request.
    fn has_stop_job(&self) -> bool {
        self.active == ActiveState::Deactivating && self.has_job
    }

    /// Returns whether the unit is stopping.
    pub fn is_stopping(&self) -> bool {
        self.active == ActiveState::Deactivating
    }

    pub fn is_down(&self) -> bool {
        self.active.is_down()
    }

    /// Returns whether systemd is about to restart the unit, or has done so since its restart count
    /// was `restarts`.
    pub fn is_restarted(&self, restarts: u64) -> bool {
        self.sub == "auto-restart" || self.restarts > restarts
    }
}

/// The daemon's own unit, which is stopped when an operator shuts woodward down.
#[derive(Clone, Debug)]
pub struct OwnUnit {
    os: Os,
    to_stop: Arc<OnceLock<Unit>>,
    /// Serializes the `systemctl` calls, because their processes share one path.
    lock: Arc<Mutex<()>>,
}

impl OwnUnit {
    pub fn new(os: Os) -> OwnUnit {
        OwnUnit { os, to_stop: Arc::default(), lock: Arc::default() }
    }

    /// Arranges for the unit to be stopped at the end of a requested shutdown. Fails with the unit
    /// and a reason if systemd would restart woodward and this daemon is not permitted to stop
    /// the unit.
    pub async fn prepare_shutdown(&self) -> Result<(), (Unit, String)> {
        let Some(unit) = Unit::containing(self.os.keeper()) else { return Ok(()) };
        // If systemd does not respond, it will not restart anything either.
        let Ok(state) =
            self.run_systemctl(&unit.show_command()).await.map(|answer| UnitState::parse(&answer))
        else {
            return Ok(());
        };
        if !state.could_restart(self.os.keeper()) {
            return Ok(());
        }
        if !unit.is_user_unit && !nix::unistd::geteuid().is_root() {
            // `reset-failed` needs the same permission as `stop` and is harmless, so it tests that
            // permission.
            let asked = self.run_systemctl(&unit.systemctl_args(&["reset-failed"])).await;
            // The reason is the last part of systemctl's error message.
            let reason = |why: String| {
                why.rsplit(": ").next().unwrap_or_default().trim_end_matches('.').to_owned()
            };
            match asked {
                Ok(_) => {}
                Err(why) if state.always_restarts() => return Err((unit, reason(why))),
                Err(_) => return Ok(()),
            }
        }
        let _ = self.to_stop.set(unit);
        Ok(())
    }

    /// Stops the unit if [`OwnUnit::prepare_shutdown`] arranged for that. Call it just before the
    /// daemon exits.
    pub async fn stop(&self) {
        let Some(unit) = self.to_stop.get() else { return };
        let state =
            self.run_systemctl(&unit.show_command()).await.map(|answer| UnitState::parse(&answer));
        // Do not override a stop or restart that an operator has requested from systemd in the
        // meantime.
        if state.is_ok_and(|state| state.has_stop_job()) {
            return;
        }
        if let Err(why) = self.run_systemctl(&unit.systemctl_args(&["stop", "--no-block"])).await {
            print_stderr(format_args!(
                "cannot stop {unit}, so systemd will restart woodward: {why}"
            ));
        }
    }

    async fn run_systemctl(&self, command: &[String]) -> Result<String, String> {
        let _turn = self.lock.lock().await;
        match command::run(&self.os, NAME, command, b"", TIMEOUT).await? {
            // SIGTERM means that systemd is already stopping the unit and has signalled all its
            // processes.
            ended
                if [ExitStatus::Code(0), ExitStatus::Signal(libc::SIGTERM)]
                    .contains(&ended.status) =>
            {
                Ok(ended.output)
            }
            ended => Err(ended.describe()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_is_found_by_its_cgroup() {
        let check = |groups: &str, unit: Option<(&str, bool)>| {
            let unit =
                unit.map(|(name, is_user_unit)| Unit { name: name.to_owned(), is_user_unit });
            assert_eq!(Unit::from_cgroups(groups), unit, "{groups}");
        };
        check("0::/system.slice/woodward.service\n", Some(("woodward.service", false)));
        check(
            "0::/system.slice/woodward.service/woodward.main\n",
            Some(("woodward.service", false)),
        );
        check(
            "4:memory:/x.service\n1:name=systemd:/system.slice/a.service\n0::/\n",
            Some(("a.service", false)),
        );
        let users = "/user.slice/user-1000.slice/user@1000.service";
        check(&format!("0::{users}/app.slice/site.service\n"), Some(("site.service", true)));
        check(
            &format!("0::{users}/app.slice/terminal.scope\n"),
            Some(("user@1000.service", false)),
        );
        check("0::/system.slice/_memory.service\n", Some(("memory.service", false)));
        check("0::/user.slice/user-1000.slice/session-3.scope\n", None);
        check("0::/\n", None);
    }

    #[test]
    fn systemd_restarts_only_the_main_process_of_a_unit_with_restart() {
        let check = |answer: &str, expected| {
            assert_eq!(UnitState::parse(answer).could_restart(7), expected, "{answer}");
        };
        check("MainPID=7\nActiveState=active\nRestart=always", true);
        check("MainPID=7\nActiveState=activating\nRestart=on-failure\nJob=12", true);
        check("MainPID=8\nActiveState=active\nRestart=always", false);
        check("MainPID=7\nActiveState=active\nRestart=no", false);
        // `systemctl stop` runs `ExecStop=woodward shutdown` with a job. After the keeper is
        // killed, the unit deactivates without one.
        check("MainPID=7\nActiveState=deactivating\nRestart=always\nJob=12", false);
        check("MainPID=7\nActiveState=deactivating\nRestart=always", true);
    }
}
