//! Runs the mini-ACS, fourteen real CORBA processes, under woodward, and checks what each failure
//! restarts.
//!
//! The tests need what `examples/mini-acs/install` installs. Without it they fail instead of being
//! skipped.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Mutex;

use crate::init::until;
use crate::support::bed::{Bed, is_alive, is_port_free, kill, repository};

/// The offsets from an instance's base port of all ports that these tests use.
const OFFSETS: [u16; 17] = [0, 1, 2, 3, 4, 5, 6, 7, 11, 12, 13, 20, 21, 50, 52, 54, 56];

/// The instance numbers in use in this test run, so that parallel tests do not pick the same free
/// ports.
static TAKEN: Mutex<Vec<u16>> = Mutex::new(Vec::new());

/// A running mini-ACS with its own instance number.
pub struct Acs {
    pub bed: Bed,
    instance: Instance,
}

/// An ACS instance number that is reserved for one test.
pub struct Instance(u16);

impl Instance {
    /// Returns the number, from 1 to 9.
    pub fn number(&self) -> u16 {
        self.0
    }
}

impl Acs {
    /// Starts `supervisors/acs.toml` and waits until it is up.
    pub fn up() -> Acs {
        Acs::up_with(&[])
    }

    /// Like [`Acs::up`], with additional variables.
    fn up_with(vars: &[&str]) -> Acs {
        let container = repository("examples/mini-acs/cpp/miniContainer");
        assert!(
            container.exists(),
            "{} is missing: examples/mini-acs/install builds it",
            container.display()
        );
        let mut acs = Acs { bed: Bed::new(), instance: free_instance() };
        let instance = format!("instance={}", acs.instance.number());
        let tmp = format!("tmp={}", acs.bed.path().display());
        let tree = repository("supervisors/acs.toml");
        let vars = [&*instance, &*tmp].into_iter().chain(vars.iter().copied());
        let args = vars.flat_map(|var| ["--var", var]);
        let args: Vec<&str> =
            [tree.to_str().expect("a path in UTF-8")].into_iter().chain(args).collect();
        acs.bed.run(&args);
        acs.bed.wait_until_up();
        acs
    }

    /// Returns the generation of every service, by path.
    fn generations(&self) -> BTreeMap<String, u64> {
        let rows = self.bed.status().into_iter().filter(|row| row["kind"] == "service");
        rows.map(|row| {
            (
                row["path"].as_str().expect("a path").to_owned(),
                row["generation"].as_u64().expect("a generation"),
            )
        })
        .collect()
    }

    /// Runs `inject_fault`, and waits until `victim` has restarted and everything is up. Returns
    /// the paths of all restarted services.
    fn restarted_by(&self, victim: &str, inject_fault: impl FnOnce()) -> Vec<String> {
        let before = self.generations();
        inject_fault();
        self.bed.wait(&format!("{victim} to be started again"), |_| {
            self.generations()[victim] > before[victim]
        });
        self.bed.wait_until_up();
        self.generations()
            .into_iter()
            .filter(|(path, generation)| before[path] != *generation)
            .map(|(path, _)| path)
            .collect()
    }

    /// Kills a service with SIGKILL, and returns the paths of all restarted services.
    pub fn restarted_by_kill_of(&self, victim: &str) -> Vec<String> {
        self.restarted_by(victim, || kill(self.bed.pid(victim), libc::SIGKILL))
    }

    /// Runs `miniacs.py ctl ARGS`, and returns its output if it succeeds. The timeout is a minute,
    /// unless `args` set another.
    pub fn ctl(&self, args: &[&str]) -> Option<String> {
        let mut command = Command::new("python3");
        command
            .arg(repository("examples/mini-acs/miniacs.py"))
            .args(["ctl", "--timeout", "60"])
            .args(args);
        let out = command
            .env("ACS_INSTANCE", self.instance.number().to_string())
            .output()
            .expect("python3 is there");
        out.status.success().then(|| String::from_utf8_lossy(&out.stdout).into_owned())
    }

    /// Returns the paths of the services in the order in which they exited.
    fn exit_order(&self) -> Vec<String> {
        let facts = self.bed.client_ok(&["events", "--json"]);
        let facts = facts
            .lines()
            .map(|line| serde_json::from_str::<serde_json::Value>(line).expect("a fact is JSON"));
        let ends = facts.filter(|fact| fact["kind"] == "ended");
        let paths = ends.map(|fact| fact["path"].as_str().expect("a path").to_owned());
        let services = self.generations();
        paths.filter(|path| services.contains_key(path)).collect()
    }

    /// Waits until the manager knows all three containers, and returns its list of them.
    fn containers(&self) -> String {
        let known = RefCell::new(String::new());
        self.bed.wait("three containers to be logged in", |_| {
            known.replace(self.ctl(&["containers"]).unwrap_or_default());
            known.borrow().lines().count() == 3
        });
        known.into_inner()
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        TAKEN.lock().unwrap_or_else(|e| e.into_inner()).retain(|n| *n != self.0);
    }
}

/// Reserves an instance whose ports are all free, including those of additional notification
/// services. There are only nine, so this may wait.
pub fn free_instance() -> Instance {
    let free =
        |n: &u16| OFFSETS.iter().all(|offset| is_port_free([0, 0, 0, 0], 3000 + 100 * n + offset));
    until("an ACS instance number to be free", || {
        let mut taken = TAKEN.lock().unwrap_or_else(|e| e.into_inner());
        let instance = (1..=9).find(|n| !taken.contains(n) && free(n))?;
        taken.push(instance);
        Some(Instance(instance))
    })
}

#[test]
fn a_hung_channel_is_restarted_with_only_its_logger() {
    let acs = Acs::up_with(&["check=500ms"]);
    acs.bed.wait("all services to respond", |bed| {
        let services = bed.status().into_iter().filter(|row| row["kind"] == "service");
        // The interface repository is not critical, so it is checked only once a minute.
        services
            .filter(|row| row["path"] != "acs/interface-repository")
            .all(|row| row["health"]["good"].as_u64() > Some(0))
    });
    let hung = acs.restarted_by("acs/logging/channel", || {
        kill(acs.bed.pid("acs/logging/channel"), libc::SIGSTOP);
    });
    assert_eq!(hung, ["acs/logging/channel", "acs/logging/logger"]);
    let facts = acs.bed.client_ok(&["events", "--json"]);
    let facts = facts
        .lines()
        .map(|line| serde_json::from_str::<serde_json::Value>(line).expect("a fact is JSON"));
    let sick: Vec<_> =
        facts.filter(|fact| fact["kind"] == "sick").map(|fact| fact["path"].clone()).collect();
    assert_eq!(sick, ["acs/logging/channel"]);
}

#[test]
fn all_fourteen_come_up_and_stop_in_the_reverse_order() {
    let acs = Acs::up();
    assert_eq!(acs.generations().len(), 14);
    assert!(acs.bed.status().iter().all(|row| row["restarts"] == 0), "{:?}", acs.bed.status());
    acs.containers();
    let pids: Vec<i32> = acs.generations().keys().map(|path| acs.bed.pid(path)).collect();
    acs.bed.client_ok(&["stop", "acs"]);
    assert!(!pids.into_iter().any(is_alive));
    let ends = acs.exit_order();
    let at = |child: &str| {
        ends.iter().position(|path| path == child).unwrap_or_else(|| panic!("{child} in {ends:?}"))
    };
    assert!(at("acs/containers/MountContainer") < at("acs/manager"));
    assert!(at("acs/manager") < at("acs/cdb"));
    assert!(at("acs/cdb") < at("acs/logging/logger"));
    assert!(at("acs/logging/logger") < at("acs/logging/channel"));
    assert_eq!(ends.last().map(String::as_str), Some("acs/naming"));
}

#[test]
fn naming_restarts_alone_and_keeps_its_bindings() {
    let acs = Acs::up();
    assert_eq!(acs.restarted_by_kill_of("acs/naming"), ["acs/naming"]);
    assert!(
        acs.ctl(&["resolve", "MACI/MountContainer"]).is_some(),
        "the binding of a container is lost"
    );
}

#[test]
fn the_logger_restarts_with_its_channel_but_not_vice_versa() {
    let acs = Acs::up();
    assert_eq!(
        acs.restarted_by_kill_of("acs/logging/channel"),
        ["acs/logging/channel", "acs/logging/logger"]
    );
    assert_eq!(acs.restarted_by_kill_of("acs/logging/logger"), ["acs/logging/logger"]);
}

#[test]
fn the_manager_comes_back_in_recovery_mode_and_knows_its_containers() {
    let acs = Acs::up();
    let before = acs.containers();
    assert_eq!(acs.restarted_by_kill_of("acs/manager"), ["acs/manager"]);
    let command = std::fs::read(format!("/proc/{}/cmdline", acs.bed.pid("acs/manager")))
        .expect("the manager runs");
    assert!(String::from_utf8_lossy(&command).contains("--recover"));
    let pids = |text: &str| {
        text.lines()
            .map(|l| l.split(" handle").next().unwrap_or_default().to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(pids(&acs.containers()), pids(&before), "the same processes");
}

#[test]
fn a_container_that_crashes_or_exits_restarts_alone_and_logs_in_again() {
    let acs = Acs::up();
    for (container, fault) in
        [("AcquisitionContainer", ["crash", "0"]), ("ScheduleContainer", ["exit", "7"])]
    {
        let path = format!("acs/containers/{container}");
        let inject_fault = || {
            assert!(
                acs.ctl(&["fault", container, fault[0], fault[1]]).is_some(),
                "{container} takes no fault"
            )
        };
        assert_eq!(acs.restarted_by(&path, inject_fault), [path.as_str()]);
        acs.containers();
    }
}

#[test]
fn a_container_that_hangs_behind_a_working_orb_is_restarted() {
    let acs = Acs::up_with(&["check=2s"]);
    let path = "acs/containers/MountContainer";
    assert!(
        acs.ctl(&["fault", "MountContainer", "hang", "0"]).is_some(),
        "MountContainer takes no fault"
    );
    acs.bed.wait("it to be restarted", |bed| bed.row(path)["restarts"].as_u64() > Some(0));
    let events = acs.bed.client_ok(&["events", path]);
    assert!(events.contains("/Container: no answer within 3s"), "{events}");
    acs.bed
        .wait("it to answer", |_| acs.ctl(&["ping", "MountContainer", "--timeout", "1"]).is_some());
}

#[test]
fn sigterm_stops_everything_without_leftovers() {
    let mut acs = Acs::up();
    std::mem::replace(&mut acs.bed, Bed::new()).stop();
}
