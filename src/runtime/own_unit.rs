//! The unit of systemd that woodward runs as, if it does.
//!
//! With `Restart=` systemd starts woodward again after every end that it was not asked for itself, so a shutdown has the unit
//! stopped. The daemon does that last, when everything has ended in order: what else a unit says (`KillMode=`,
//! `TimeoutStopSec=`) then concerns nobody any more.

use std::fmt::{Display, Formatter};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::Mutex;

use super::command;
use crate::os::{ExitStatus, Os};
use crate::report::say;

/// For systemd to answer: one that hangs starts nothing either, and holds up no shutdown for ever. On a busy machine an answer
/// takes seconds, and a woodward that did not wait for it would be started again.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
/// What its commands are called; no child can be called so.
const NAME: &str = "+own-unit";
/// What [`State`] is made of.
const PROPERTIES: &str = "--property=MainPID,ActiveState,SubState,Restart,Job,NRestarts";

/// A service of systemd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Unit {
    name: String,
    /// Its manager is that of a user.
    of_user: bool,
}

impl Unit {
    /// The innermost one that a process is in, by its control group. Whether it is the main process there, [`State`] says.
    pub fn around(pid: i32) -> Option<Unit> {
        Unit::in_groups(&std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?)
    }

    fn in_groups(groups: &str) -> Option<Unit> {
        // Without version 2 systemd has a hierarchy for itself.
        let systemds = |line: &'_ str| {
            let group = line.strip_prefix("0::");
            group.or_else(|| Some(line.split_once(":name=systemd:")?.1)).map(str::to_owned)
        };
        groups.lines().filter_map(systemds).find_map(|group| {
            let mut services = group.split('/').filter(|name| name.ends_with(".service"));
            let name = services.next_back()?;
            // Names that the kernel could take for a file of its own have this in front.
            let name = name.strip_prefix('_').unwrap_or(name).to_owned();
            Some(Unit { name, of_user: services.any(|above| above.starts_with("user@")) })
        })
    }

    /// A command for its manager, as a person types it.
    pub fn command(&self, verb: &str) -> String {
        format!("systemctl {}{verb} {}", if self.of_user { "--user " } else { "" }, self.name)
    }

    /// The same, for a program.
    pub fn words(&self, words: &[&str]) -> Vec<String> {
        let whose = if self.of_user { "--user" } else { "--system" };
        let all = [&["systemctl", whose, "--no-ask-password"], words, &["--", &self.name]].concat();
        all.into_iter().map(str::to_owned).collect()
    }

    /// What is answered with a [`State`].
    pub fn question(&self) -> Vec<String> {
        self.words(&["show", PROPERTIES])
    }
}

impl Display for Unit {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name)
    }
}

/// What systemd says of a unit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    main: i32,
    active: String,
    sub: String,
    restart: String,
    has_job: bool,
    /// How often systemd has started it again by itself.
    pub restarts: u64,
}

impl State {
    pub fn parse(answer: &str) -> State {
        let mut state = State::default();
        for (key, value) in answer.lines().filter_map(|line| line.split_once('=')) {
            match key {
                "MainPID" => state.main = value.parse().unwrap_or(0),
                "ActiveState" => value.clone_into(&mut state.active),
                "SubState" => value.clone_into(&mut state.sub),
                "Restart" => value.clone_into(&mut state.restart),
                "Job" => state.has_job = !["", "0"].contains(&value),
                "NRestarts" => state.restarts = value.parse().unwrap_or(0),
                _ => {}
            }
        }
        state
    }

    /// Whether systemd could start it again if this, its main process, ended now.
    pub fn could_restart(&self, main: i32) -> bool {
        self.main == main && !["", "no"].contains(&&*self.restart) && !self.is_told()
    }

    /// Whether it does so when all has ended well, too.
    fn always_restarts(&self) -> bool {
        ["always", "on-success"].contains(&&*self.restart)
    }

    /// systemd was told what is to become of it: to stop it, and perhaps to start it then.
    fn is_told(&self) -> bool {
        self.active == "deactivating" && self.has_job
    }

    /// It is on its way down.
    pub fn is_stopping(&self) -> bool {
        self.active == "deactivating"
    }

    pub fn is_down(&self) -> bool {
        ["inactive", "failed"].contains(&&*self.active)
    }

    /// systemd has started it again since there were so many `restarts`, or is about to.
    pub fn is_restarted(&self, restarts: u64) -> bool {
        self.sub == "auto-restart" || self.restarts > restarts
    }
}

/// The daemon's own unit, which goes down with it if a person wants woodward to end.
#[derive(Clone, Debug)]
pub struct OwnUnit {
    os: Os,
    to_stop: Arc<OnceLock<Unit>>,
    /// One question at a time: their processes have one name.
    turn: Arc<Mutex<()>>,
}

impl OwnUnit {
    pub(crate) fn new(os: Os) -> OwnUnit {
        OwnUnit { os, to_stop: Arc::default(), turn: Arc::default() }
    }

    /// A person wants woodward to end. `Err`: systemd would start it again, and this daemon may not have it stopped; which
    /// unit, and why.
    pub(crate) async fn goes_down(&self) -> Result<(), (Unit, String)> {
        let Some(unit) = Unit::around(self.os.keeper()) else { return Ok(()) };
        // Where no systemd answers, none starts anything.
        let Ok(state) = self.ask(&unit.question()).await.map(|answer| State::parse(&answer)) else {
            return Ok(());
        };
        if !state.could_restart(self.os.keeper()) {
            return Ok(());
        }
        if !unit.of_user && !nix::unistd::geteuid().is_root() {
            // Takes the same right as a stop, and changes nothing.
            let asked = self.ask(&unit.words(&["reset-failed"])).await;
            // systemctl ends its complaint with the reason.
            let reason =
                |why: String| why.rsplit(": ").next().unwrap_or_default().trim_end_matches('.').to_owned();
            match asked {
                Ok(_) => {}
                Err(why) if state.always_restarts() => return Err((unit, reason(why))),
                Err(_) => return Ok(()),
            }
        }
        let _ = self.to_stop.set(unit);
        Ok(())
    }

    /// Everything has ended, and this daemon is about to.
    pub(crate) async fn stop(&self) {
        let Some(unit) = self.to_stop.get() else { return };
        let state = self.ask(&unit.question()).await.map(|answer| State::parse(&answer));
        // What a person has told systemd meanwhile holds.
        if state.is_ok_and(|state| state.is_told()) {
            return;
        }
        if let Err(why) = self.ask(&unit.words(&["stop", "--no-block"])).await {
            say(format_args!("cannot stop {unit}, so systemd will restart woodward: {why}"));
        }
    }

    async fn ask(&self, command: &[String]) -> Result<String, String> {
        let _turn = self.turn.lock().await;
        match command::run(&self.os, NAME, command, b"", TIMEOUT).await? {
            // systemd is at it already, and has sent its signal to all of the unit.
            ended if [ExitStatus::Code(0), ExitStatus::Signal(libc::SIGTERM)].contains(&ended.status) => {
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
    fn a_unit_is_found_by_its_control_group() {
        let check = |groups: &str, unit: Option<(&str, bool)>| {
            let unit = unit.map(|(name, of_user)| Unit { name: name.to_owned(), of_user });
            assert_eq!(Unit::in_groups(groups), unit, "{groups}");
        };
        check("0::/system.slice/woodward.service\n", Some(("woodward.service", false)));
        check("0::/system.slice/woodward.service/woodward.main\n", Some(("woodward.service", false)));
        check(
            "4:memory:/x.service\n1:name=systemd:/system.slice/a.service\n0::/\n",
            Some(("a.service", false)),
        );
        let users = "/user.slice/user-1000.slice/user@1000.service";
        check(&format!("0::{users}/app.slice/site.service\n"), Some(("site.service", true)));
        check(&format!("0::{users}/app.slice/terminal.scope\n"), Some(("user@1000.service", false)));
        check("0::/system.slice/_memory.service\n", Some(("memory.service", false)));
        check("0::/user.slice/user-1000.slice/session-3.scope\n", None);
        check("0::/\n", None);
    }

    #[test]
    fn only_the_main_process_of_a_unit_with_restart_is_started_again() {
        let check = |answer: &str, expected| {
            assert_eq!(State::parse(answer).could_restart(7), expected, "{answer}");
        };
        check("MainPID=7\nActiveState=active\nRestart=always", true);
        check("MainPID=7\nActiveState=activating\nRestart=on-failure\nJob=12", true);
        check("MainPID=8\nActiveState=active\nRestart=always", false);
        check("MainPID=7\nActiveState=active\nRestart=no", false);
        // `systemctl stop` runs `ExecStop=woodward shutdown`; a keeper that was killed has nobody who stops its unit.
        check("MainPID=7\nActiveState=deactivating\nRestart=always\nJob=12", false);
        check("MainPID=7\nActiveState=deactivating\nRestart=always", true);
    }
}
