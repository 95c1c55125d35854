//! Tests of woodward under a real systemd, which runs in throwaway namespaces.

mod enable;
mod journal;
mod journey;
mod named_files;
mod packages;
mod sessions;
mod shutdown;
mod supervised;
mod unit_apply;
mod unit_claim;
mod unit_commands;
mod unit_deploy;
mod unit_explain;
mod unit_files;
mod unit_generated;
mod unit_generator;
mod unit_install;
mod unit_monitoring;
mod unit_place;
pub mod units;

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicU32, Ordering};

use serde_json::Value;

use crate::support::bed::{program, repository};
use crate::support::wait;

/// A test systemd with woodward in `/usr/bin` and a tree in `/etc/woodward/trees`. Dropping it
/// shuts everything down.
pub struct Systemd {
    name: String,
    _dir: tempfile::TempDir,
}

impl Systemd {
    /// Boots with this repository's units. `change` receives each unit's name and text, and may
    /// modify the text.
    pub fn up(tree: &str, change: impl Fn(&str, String) -> String) -> Systemd {
        Systemd::with(tree, |_, units| {
            for file in ["woodward.service", "woodward@.service", "woodward-web.service"] {
                let text = fs::read_to_string(repository("units").join(file)).expect("a unit");
                fs::write(units.join(file), change(file, text)).expect("written");
            }
        })
    }

    /// Boots with the units that `write` creates. It receives the tree file and the unit directory.
    pub fn with(tree: &str, write: impl FnOnce(&Path, &Path)) -> Systemd {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name =
            format!("woodward-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let dir = tempfile::tempdir().expect("a temporary directory can be made");
        let (units, trees) = (dir.path().join("units"), dir.path().join("trees"));
        fs::create_dir(&units).and_then(|()| fs::create_dir(&trees)).expect("made");
        let file = trees.join("t.toml");
        fs::write(&file, tree).expect("written");
        write(&file, &units);
        let bed = Systemd { name, _dir: dir };
        let bind = |from: &Path, to: &str| format!("{}:{to}", from.display());
        let (program, trees) =
            (bind(&program(), "/usr/bin/woodward"), bind(&trees, "/etc/woodward/trees"));
        let out = bed.bed(
            "up",
            [OsStr::new("-u"), units.as_ref(), "-b".as_ref(), program.as_ref()]
                .into_iter()
                .chain(["-b".as_ref(), OsStr::new(&trees)]),
        );
        assert!(out.status.success(), "{}", text(&out));
        bed
    }

    fn bed<'a>(&self, verb: &str, args: impl IntoIterator<Item = &'a OsStr>) -> Output {
        let mut command = Command::new(repository("tests/beds/systemd/systemd-bed"));
        command.arg(verb).args(["-n", &self.name]).args(args).env("SYSTEMD_BED_QUIET", "1");
        command.output().expect("the bed can be started")
    }

    /// Runs a shell script inside, asserts that it succeeds, and returns its output.
    pub fn sh(&self, script: &str) -> String {
        let out = self.bed("exec", ["--", "sh", "-c", script].map(OsStr::new));
        assert!(out.status.success(), "{script}: {}\n{}", text(&out), self.journal_of("*.service"));
        String::from_utf8_lossy(&out.stdout).trim().to_owned()
    }

    /// Returns whether a shell script succeeds inside.
    pub fn succeeds(&self, script: &str) -> bool {
        self.bed("exec", ["--", "sh", "-c", script].map(OsStr::new)).status.success()
    }

    /// Waits until a shell script succeeds inside.
    pub fn wait(&self, script: &str) {
        let deadline = wait::Deadline::long();
        while !self.succeeds(script) {
            deadline.pause(|| format!("waiting for {script}\n{}", self.journal_of("*.service")));
        }
    }

    /// Waits until a service has a PID other than `pid` and the tree is up. The old process being
    /// gone does not mean that woodward has noticed.
    pub fn wait_for_successor(&self, path: &str, pid: i64) {
        let now = format!(
            "woodward status {path} --json | grep -o '\"pid\": *[0-9]*' | grep -o '[0-9][0-9]*'"
        );
        self.wait(&format!("now=$({now}) && [ $now != {pid} ] && woodward is-up"));
    }

    /// Returns the journal of woodward's unit.
    pub fn journal(&self) -> String {
        self.journal_of("woodward")
    }

    /// Returns the journal of the units that match a pattern, after waiting for journald to catch
    /// up.
    pub fn journal_of(&self, units: &str) -> String {
        self.bed("journal", ["--sync"].map(OsStr::new));
        text(&self.bed("journal", ["-u", units, "-o", "cat", "--no-pager"].map(OsStr::new)))
    }

    /// Returns a property of woodward's unit.
    pub fn property(&self, name: &str) -> String {
        self.sh(&format!("systemctl show woodward -P {name}"))
    }

    /// Returns a service's PID inside the namespace, as reported by `woodward status`.
    pub fn pid(&self, path: &str) -> i64 {
        let rows: Vec<Value> =
            serde_json::from_str(&self.sh("woodward status --json")).expect("an array");
        let row = rows.iter().find(|row| row["path"] == path).expect("a row");
        row["pid"].as_i64().expect("it runs")
    }
}

impl Drop for Systemd {
    fn drop(&mut self) {
        self.bed("down", ["--now"].map(OsStr::new));
    }
}

fn text(out: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr))
}

fn two_service_tree() -> String {
    let child = |id: &str| format!("[[child]]\nid = {id:?}\ncommand = [\"sleep\", \"1000\"]\n");
    format!("id = \"t\"\n{}{}", child("a"), child("b"))
}

fn unchanged(_: &str, text: String) -> String {
    text
}

/// Starts woodward with two services, and waits until both are in systemd's file descriptor store.
fn started(change: impl Fn(&str, String) -> String) -> Systemd {
    let bed = Systemd::up(&two_service_tree(), change);
    bed.sh("systemctl start woodward");
    bed.wait("woodward is-up");
    bed.wait("[ $(systemctl show -P NFileDescriptorStore woodward) = 2 ]");
    bed
}

/// Waits until woodward's unit is ready with a main process other than `main`.
fn wait_for_new_keeper(bed: &Systemd, main: &str) {
    bed.wait(&format!(
        "systemctl -q is-active woodward && [ $(systemctl show -P MainPID woodward) != {main} ] && woodward is-up"
    ));
}

#[test]
fn a_killed_keeper_is_restarted_and_learns_of_missed_exits() {
    let bed = started(unchanged);
    let (main, a, b) = (bed.property("MainPID"), bed.pid("t/a"), bed.pid("t/b"));
    // Freeze the keeper first, so that the service exits while nothing is watching it.
    let ended = format!("until grep -q '^State:.Z' /proc/{a}/status; do sleep 0.02; done");
    bed.sh(&format!("kill -STOP {main}; kill -TERM {a}; {ended}; kill -KILL {main}"));
    wait_for_new_keeper(&bed, &main);
    bed.wait_for_successor("t/a", a);
    assert_eq!(bed.pid("t/b"), b);
    let why = bed.sh("woodward why t/a");
    assert!(why.contains("SIGTERM") && !why.contains("unknown"), "{why}");
    bed.wait("[ $(systemctl show -P NFileDescriptorStore woodward) = 2 ]");
    assert!(!bed.journal().contains("status unknown"), "{}", bed.journal());
}

#[test]
fn systemctl_stop_stops_all_in_order_and_leaves_nothing() {
    let bed = started(unchanged);
    bed.sh("systemctl stop woodward");
    assert!(!bed.succeeds("pgrep -x 'sleep|woodward'"), "{}", bed.sh("ps ax"));
    assert_eq!(bed.property("Result"), "success");
    assert_eq!(bed.property("NFileDescriptorStore"), "0");
    let journal = bed.journal();
    let (b, a) = (journal.rfind("t/b: asked to stop"), journal.rfind("t/a: asked to stop"));
    assert!(b.is_some() && b < a, "{journal}");
}

#[test]
fn systemctl_restart_is_an_ordered_stop_and_a_start() {
    let bed = started(unchanged);
    let (main, a) = (bed.property("MainPID"), bed.pid("t/a"));
    bed.sh("systemctl restart woodward");
    wait_for_new_keeper(&bed, &main);
    assert_ne!(bed.pid("t/a"), a);
    assert_eq!(bed.sh("pgrep -cx sleep"), "2");
}

#[test]
fn systemctl_reload_applies_what_has_changed_and_nothing_else() {
    let bed = started(unchanged);
    let (main, a, b) = (bed.property("MainPID"), bed.pid("t/a"), bed.pid("t/b"));
    bed.sh("sed -i '0,/1000/s//2000/' /etc/woodward/trees/t.toml; systemctl reload woodward");
    bed.wait("pgrep -fx 'sleep 2000'");
    bed.wait_for_successor("t/a", a);
    assert_eq!((bed.property("MainPID"), bed.pid("t/b")), (main, b));
    bed.wait("[ $(systemctl show woodward -P ActiveState) = active ]");
    // A broken tree file changes nothing.
    assert!(
        !bed.succeeds("echo nonsense >> /etc/woodward/trees/t.toml; systemctl reload woodward")
    );
    bed.wait("journalctl -u woodward | grep -q 'nothing was changed'");
    // A release that does not come up fails the reload too, and the unit stays active.
    bed.sh("sed -i '$d; s/2000/never/' /etc/woodward/trees/t.toml");
    assert!(!bed.succeeds("systemctl reload woodward"));
    bed.wait("journalctl -u woodward | grep -q 't/a is parked'");
    assert_eq!(bed.pid("t/b"), b);
    assert!(bed.succeeds("systemctl -q is-active woodward"));
}

#[test]
fn a_hung_keeper_is_replaced_and_its_services_keep_running() {
    // The interval must be long enough that a keeper waiting for CPU does not seem hung.
    let bed = started(|_, unit| unit.replace("WatchdogSec=30", "WatchdogSec=10"));
    let (main, a, b) = (bed.property("MainPID"), bed.pid("t/a"), bed.pid("t/b"));
    bed.sh(&format!("kill -STOP {main}"));
    wait_for_new_keeper(&bed, &main);
    assert_eq!((bed.pid("t/a"), bed.pid("t/b")), (a, b));
    assert!(bed.journal().contains("atchdog"), "{}", bed.journal());
    // A healthy keeper keeps its PID, and its watchdog timestamp advances.
    let now = "$(systemctl show -P MainPID woodward) $(systemctl show -P WatchdogTimestampMonotonic woodward)";
    bed.wait(&format!("set -- {now}; sleep 6; set -- $1 $2 {now}; [ $1 = $3 ] && [ $2 != $4 ]"));
}

/// journald attributes a record to a unit by looking up the process that sent it.
#[test]
fn final_messages_are_attributed_to_the_unit_when_journald_is_slow() {
    let wait = "[Service]\nEnvironment=WOODWARD_FLUSH_WITHIN=60s\n";
    let bed = started(|_, unit| unit.replace("[Service]\n", wait));
    // Restart journald to clear its process cache, then freeze it. A daemon that did not wait for
    // journald would exit within the half second.
    bed.sh("systemctl restart systemd-journald; journald=$(systemctl show -P MainPID systemd-journald); \
         kill -STOP $journald; systemctl stop --no-block woodward; \
         while pgrep -fx 'sleep 1000'; do sleep 0.05; done; sleep 0.5; kill -CONT $journald");
    bed.wait("[ $(systemctl show -P ActiveState woodward) = inactive ]");
    let journal = bed.journal();
    assert!(journal.contains("t/a: asked to stop") && journal.contains("t/a: ended"), "{journal}");
}

#[test]
fn an_upgrade_under_systemd_keeps_the_main_pid() {
    let bed = started(unchanged);
    let (main, a) = (bed.property("MainPID"), bed.pid("t/a"));
    bed.sh("cp /usr/bin/woodward /usr/bin/woodward-new && woodward upgrade /usr/bin/woodward-new");
    bed.wait("woodward is-up");
    assert_eq!((bed.property("MainPID"), bed.pid("t/a")), (main.clone(), a));
    assert_eq!(bed.sh(&format!("readlink /proc/{main}/exe")), "/usr/bin/woodward-new");
    bed.sh("systemctl stop woodward");
    assert!(!bed.succeeds("pgrep -x 'sleep|woodward-new'"));
}

#[test]
fn a_missing_program_is_retried_slowly_until_it_returns() {
    let bed = Systemd::up(&two_service_tree(), |_, text| {
        text.replace("/usr/bin/woodward", "/run/program")
    });
    bed.sh("date +%s >/run/began; systemctl start --no-block woodward@t");
    bed.wait("[ $(systemctl show -P NRestarts woodward@t) -ge 2 ]");
    bed.sh(
        "[ $(systemctl show -P NRestarts woodward@t) -le $(($(date +%s) - $(cat /run/began))) ]",
    );

    bed.sh("ln -s /usr/bin/woodward /run/program");
    bed.wait("systemctl is-active woodward@t && woodward is-up");
}

#[test]
fn the_shipped_units_pass_the_verifier() {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    for file in ["woodward.service", "woodward@.service"] {
        fs::copy(repository("units").join(file), dir.path().join(file)).expect("copied");
    }
    let bind: PathBuf = program();
    let mut command = Command::new(repository("tests/beds/systemd/systemd-bed"));
    command
        .arg("verify")
        .arg("-b")
        .arg(format!("{}:/usr/bin/woodward", bind.display()))
        .arg(dir.path());
    let out = command.output().expect("the bed can be started");
    assert!(out.status.success(), "{}", text(&out));
}

/// Boots with an existing unit that has these extra keys, and a tree that supervises it after an
/// ordinary service.
fn with_a_unit(keys: &str) -> Systemd {
    let tree = "id = \"t\"\nsemantics = \"otp\"\nintensity = 3\nperiod = \"1h\"\nstrategy = \"rest_for_one\"\n\
         [[child]]\nid = \"a\"\ncommand = [\"sleep\", \"1000\"]\n\
         [[child]]\nid = \"u\"\nunit = \"own.service\"\nshutdown = \"5s\"\n";
    let bed = Systemd::up(tree, unchanged);
    let unit = format!("[Service]\nType=exec\nExecStart=sleep 1000\n{keys}\n");
    bed.sh(&format!(
        "cat >/etc/systemd/system/own.service <<'END'\n{unit}END\nsystemctl daemon-reload"
    ));
    bed
}

#[test]
fn an_existing_unit_is_a_child_like_any_other() {
    let bed = with_a_unit("");
    bed.sh("systemctl start woodward");
    bed.wait("woodward is-up && systemctl is-active own");
    let row = || -> Value {
        let rows: Vec<Value> =
            serde_json::from_str(&bed.sh("woodward status --json")).expect("an array");
        rows.into_iter().find(|row| row["path"] == "t/u").expect("a row")
    };
    assert_eq!(row()["kind"], "unit");
    let started = |unit: &str| bed.sh(&format!("systemctl show {unit} -P InvocationID"));
    // Checks that `script` gives the unit a new wrapper process and a new invocation.
    let restarted_by = |script: &str| {
        let (before, pid) = (started("own"), bed.pid("t/u"));
        bed.sh(script);
        bed.wait_for_successor("t/u", pid);
        assert_ne!(started("own"), before, "{script}");
    };
    // Killing the unit's main process causes a restart.
    restarted_by("systemctl kill --kill-whom=main --signal=KILL own");
    assert_eq!((&row()["restarts"], &row()["exit"]), (&1.into(), &"SIGKILL".into()), "{}", row());
    // The unit restarts with its earlier sibling.
    restarted_by(&format!("kill -9 {}", bed.pid("t/a")));
    // The unit keeps running when the daemon dies.
    let third = started("own");
    bed.sh("kill -9 $(pgrep -xP $(systemctl show woodward -P MainPID) woodward)");
    bed.wait("woodward is-up");
    assert_eq!(started("own"), third);
    // Killing the wrapper stops the unit, which is then started again.
    restarted_by(&format!("kill -9 {}", bed.pid("t/u")));
    bed.sh("woodward stop t/u");
    assert!(!bed.succeeds("systemctl is-active own"));
    bed.sh("woodward start t/u && systemctl is-active own && systemctl stop woodward");
    assert!(!bed.succeeds("systemctl is-active own"));
}

/// systemd unloads such a unit as soon as it is down, and forgets why it stopped.
#[test]
fn an_existing_unit_stopped_manually_stays_down() {
    let bed = with_a_unit("");
    bed.sh("systemctl start woodward");
    bed.wait("woodward is-up && systemctl is-active own");
    bed.sh("systemctl stop own");
    bed.wait("woodward status --json | grep -q 'own.service was stopped manually'");
    assert!(!bed.succeeds("systemctl is-active own"));
    assert!(!bed.succeeds("woodward is-up t/u"));
    // When it is started manually again, woodward adopts it without a restart.
    bed.sh("systemctl start own");
    let started = bed.sh("systemctl show own -P InvocationID");
    bed.wait("woodward is-up && ! woodward status --json | grep -q 'stopped manually'");
    assert_eq!(bed.sh("systemctl show own -P InvocationID"), started);

    // The supervisor would give up at the fourth crash.
    for _ in 0..4 {
        let proxy = bed.pid("t/u");
        bed.sh("systemctl restart own");
        bed.wait_for_successor("t/u", proxy);
        bed.wait("woodward is-up");
    }
}

#[test]
fn a_manual_restart_of_a_unit_that_starts_slowly_is_noticed() {
    let bed = with_a_unit("ExecStartPost=sleep 1");
    bed.sh("systemctl start woodward");
    bed.wait("woodward is-up");

    let proxy = bed.pid("t/u");
    bed.sh("systemctl restart own");
    bed.wait_for_successor("t/u", proxy);
}

#[test]
fn a_unit_that_does_not_stop_is_killed() {
    let bed = with_a_unit("ExecStop=sleep 1000\nTimeoutStopSec=infinity");
    bed.sh("systemctl start woodward");
    bed.wait("woodward is-up");
    bed.sh("woodward stop t/u");
    assert_eq!(bed.sh("systemctl show own -P ActiveState"), "failed");
}

#[test]
fn a_unit_that_systemd_restarts_by_itself_is_refused() {
    let bed = with_a_unit("Restart=always");
    bed.sh("systemctl start woodward || true");
    bed.wait("journalctl -o cat | grep -q 'systemd also restarts it (Restart=always)'");
    assert!(!bed.succeeds("systemctl is-active own"));
}
