//! Runs the mini-ACS, fourteen real CORBA processes, under a real systemd: as native or plain
//! units, and as one supervised unit.
//!
//! These tests need what `examples/mini-acs/install` installs. Without it they fail instead of
//! being skipped.

use std::collections::BTreeMap;
use std::process::Command;

use super::bed::Bed;
use crate::support::bed::{program, repository};
use crate::support::wait;

/// Each service, with the services that must be ready before it starts and must stop after it.
const SERVICES: [(&str, &[&str]); 14] = [
    ("naming", &[]),
    ("interface-repository", &["naming"]),
    ("notify", &["naming"]),
    ("notify-archive", &["naming"]),
    ("notify-alarm", &["naming"]),
    ("logging/channel", &["naming"]),
    ("logging/logger", &["logging/channel"]),
    ("cdb", &["logging/logger"]),
    ("acs-log", &["naming", "logging/logger"]),
    ("alarm", &["cdb", "notify-alarm"]),
    ("manager", &["naming", "cdb"]),
    ("containers/MountContainer", &["manager"]),
    ("containers/ScheduleContainer", &["manager"]),
    ("containers/AcquisitionContainer", &["manager"]),
];

/// A booted systemd with the units of the mini-ACS installed but not started.
struct Acs(Bed);

impl Acs {
    fn rendered(flag: &str) -> Acs {
        let container = repository("examples/mini-acs/cpp/miniContainer");
        assert!(
            container.exists(),
            "{} is missing: examples/mini-acs/install builds it",
            container.display()
        );
        let mut bed = Bed::with_mounts(&[&repository("")]);
        let mut generate = Command::new(program());
        generate.args(["units", "generate", flag, "--program", "/usr/bin/woodward"]);
        generate.args(["--env", "ACS_TMP=/run/acs"]).arg(repository("supervisors/acs.toml"));
        let out = generate.arg("-o").arg(bed.path().join("units")).output().expect("woodward runs");
        assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
        bed.sh("cp /proof/units/* /run/systemd/system && systemctl daemon-reload");
        Acs(bed)
    }

    fn wait(&mut self, what: &str, mut holds: impl FnMut(&mut Bed) -> bool) {
        let deadline = wait::Deadline::long();
        while !holds(&mut self.0) {
            let journal = || "systemctl list-units -a 'acs*'; journalctl --no-pager -n 60";
            deadline.pause(|| format!("waiting for {what}\n{}", self.0.sh(journal())));
        }
    }

    /// Returns a property of each service's unit.
    fn properties(&mut self, name: &str) -> BTreeMap<&'static str, String> {
        let units = SERVICES.map(|(part, _)| unit(part)).join(" ");
        // `grep` drops the blank lines between units, but keeps empty values.
        let output = self.0.sh_unchecked(&format!("systemctl show -p {name} {units} | grep ="));
        let values: Vec<String> = output
            .lines()
            .filter_map(|line| line.split_once('='))
            .map(|(_, value)| value.to_owned())
            .collect();
        assert_eq!(values.len(), SERVICES.len(), "{output}");
        SERVICES.iter().map(|(part, _)| *part).zip(values).collect()
    }

    fn times(&mut self, name: &str) -> BTreeMap<&'static str, u64> {
        let times = self.properties(name).into_iter();
        times.map(|(part, time)| (part, time.parse().expect("microseconds"))).collect()
    }

    /// Waits until all services are active and no jobs are left.
    fn wait_until_up(&mut self) {
        self.wait("everything to be up", |bed| {
            let units = SERVICES.map(|(part, _)| unit(part)).join(" ");
            let up = bed.sh_unchecked(&format!("systemctl is-active {units} | grep -cx active"));
            up == SERVICES.len().to_string() && bed.sh("systemctl list-jobs --no-legend").is_empty()
        });
    }

    /// Kills one service's main process, and returns the services that restarted.
    fn restarted_by_kill_of(&mut self, victim: &'static str) -> Vec<&'static str> {
        let before = self.properties("InvocationID");
        self.0.sh(&format!("systemctl kill --kill-whom=main -s KILL {}", unit(victim)));
        let id = before[victim].clone();
        self.wait(&format!("{victim} to be started again"), |bed| {
            let now = bed.sh(&format!("systemctl show -P InvocationID {}", unit(victim)));
            !now.is_empty() && now != id
        });
        self.wait_until_up();
        let now = self.properties("InvocationID");
        SERVICES.iter().map(|(part, _)| *part).filter(|part| now[part] != before[part]).collect()
    }

    /// Returns the number of containers that are logged in at the manager.
    fn logged_in(&mut self) -> usize {
        let miniacs = repository("examples/mini-acs/miniacs.py");
        let output = self.0.sh(&format!(
            "ACS_INSTANCE=2 python3 {} ctl containers 2>/dev/null",
            miniacs.display()
        ));
        output.lines().filter(|line| line.contains("Container")).count()
    }

    fn wait_until_all_have_logged_in(&mut self) {
        let deadline = wait::Deadline::long();
        while self.logged_in() != 3 {
            deadline.pause(|| "the containers have not logged in at the manager".into());
        }
    }

    /// Waits until no process of the mini-ACS is left. systemd considers a unit stopped once its
    /// cgroup is empty, which is slightly before the last process disappears.
    fn wait_until_nothing_is_left(&mut self) {
        self.wait("nothing to be left", |bed| {
            bed.sh_unchecked("ps -eo comm=,args= | grep -E '^(omni|miniC|python3|woodward)'")
                .is_empty()
        });
    }
}

fn unit(part: &str) -> String {
    format!("acs-{}.service", part.replace('/', "-"))
}

#[test]
fn the_mini_acs_runs_as_native_units() {
    check_units_of_services("--mode=native", "acs.service");
}

#[test]
fn the_mini_acs_runs_as_plain_units() {
    check_units_of_services("--plain", "acs.target");
}

/// Checks the order and the restart groups of units that `top` starts and stops.
fn check_units_of_services(flag: &str, top: &str) {
    let mut acs = Acs::rendered(flag);
    // systemd keeps the timestamps of stopped units only while an enabled unit refers to them.
    acs.0.sh(&format!("systemctl enable --now {top}"));
    acs.wait_until_up();
    let (started, ready) =
        (acs.times("ExecMainStartTimestampMonotonic"), acs.times("ActiveEnterTimestampMonotonic"));
    for (part, before) in SERVICES {
        for other in before {
            assert!(ready[other] <= started[part], "{part} was started before {other} was ready");
        }
    }
    acs.wait_until_all_have_logged_in();

    for (part, _) in SERVICES {
        let expected =
            if part == "logging/channel" { vec![part, "logging/logger"] } else { vec![part] };
        assert_eq!(acs.restarted_by_kill_of(part), expected, "{part} was killed");
    }
    acs.wait_until_all_have_logged_in();

    acs.0.sh(&format!("systemctl stop {top}"));
    acs.0.wait(super::bed::AT_REST);
    let (asked, gone) =
        (acs.times("ActiveExitTimestampMonotonic"), acs.times("InactiveEnterTimestampMonotonic"));
    for (part, before) in SERVICES {
        for other in before {
            assert!(gone[part] <= asked[other], "{other} was asked to stop before {part} was gone");
        }
    }
    acs.wait_until_nothing_is_left();
    let failed = acs.0.sh("systemctl list-units --failed --no-legend 'acs*'");
    assert_eq!(failed, "", "a stop is not a failure");
}

/// Returns the generation of each service, by path.
fn generations(bed: &mut Bed) -> BTreeMap<String, u64> {
    let output = bed.sh_unchecked("woodward status --json");
    let rows: Vec<serde_json::Value> =
        serde_json::from_str(&output).unwrap_or_else(|e| panic!("{e}: {output}"));
    let rows = rows.into_iter().filter(|row| row["kind"] == "service");
    let named =
        |row: &serde_json::Value| row["path"].as_str().map(|path| path.replacen("acs/", "", 1));
    rows.map(|row| {
        (named(&row).expect("a path"), row["generation"].as_u64().expect("a generation"))
    })
    .collect()
}

#[test]
fn the_mini_acs_runs_as_one_supervised_unit() {
    let mut acs = Acs::rendered("--mode=supervised");
    acs.0.sh("systemctl start acs.service");
    acs.wait("woodward to be up", |bed| {
        bed.sh_unchecked("woodward is-up > /dev/null && echo up") == "up"
    });
    let before = generations(&mut acs.0);
    assert!(SERVICES.iter().all(|(part, _)| before.contains_key(*part)), "{before:?}");
    acs.wait_until_all_have_logged_in();

    let unit_before = acs.0.sh("systemctl show -P MainPID acs.service");
    acs.0.sh("woodward signal acs/logging/channel KILL");
    acs.wait("the channel to be started again", |bed| {
        generations(bed)["logging/channel"] > before["logging/channel"]
            && bed.sh_unchecked("woodward is-up > /dev/null && echo up") == "up"
    });
    let now = generations(&mut acs.0);
    let new: Vec<&str> =
        before.keys().map(String::as_str).filter(|part| now[*part] != before[*part]).collect();
    assert_eq!(new, ["logging/channel", "logging/logger"]);
    assert_eq!(
        acs.0.sh("systemctl show -P MainPID acs.service"),
        unit_before,
        "it is the same woodward"
    );

    acs.0.sh("systemctl stop acs.service");
    acs.wait_until_nothing_is_left();
    assert_eq!(acs.0.sh("systemctl show -P Result acs.service"), "success");
}
