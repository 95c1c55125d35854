//! Tests the tree of an ordinary user with real login sessions, and the units for users.

use std::fs;

use super::{Systemd, two_service_tree, unchanged};
use crate::support::bed::repository;

const SESSION: &str = "/run/user/4711";
const TREE: &str = "/etc/woodward/trees/t.toml";
/// Runs a command as cron does: without a session and without `XDG_RUNTIME_DIR`.
pub(super) const CRON: &str = "cd /; runuser -u ana --";
/// Restarts logind as at boot, when it starts the service manager of each user who lingers. The
/// manager stops first, because closing its session would activate logind again.
pub(super) const BOOT: &str = "systemctl stop user@4711 user-runtime-dir@4711 && systemctl stop systemd-logind \
    && rm -rf /run/systemd/users/4711 && systemctl start systemd-logind";

/// Boots with logind and the user `ana`.
pub(super) fn with_a_user() -> Systemd {
    let bed = Systemd::up(&two_service_tree(), unchanged);
    bed.sh("useradd -m -u 4711 ana && mkdir -p /etc/systemd/logind.conf.d \
         && printf '[Login]\\nUserStopDelaySec=0\\nKillUserProcesses=no\\n' >/etc/systemd/logind.conf.d/test.conf \
         && systemctl start systemd-logind systemd-user-sessions");
    bed
}

fn log_in(bed: &Systemd) {
    bed.sh("systemd-run -q --unit login su - ana -c 'exec tail -f /dev/null'");
    bed.wait(&format!("mountpoint -q {SESSION} && pgrep -u ana -x tail"));
}

fn log_out(bed: &Systemd) {
    bed.sh("kill $(pgrep -u ana -x tail)");
    bed.wait(&format!("[ ! -e {SESSION} ]"));
}

/// Asserts that `run` is refused, and that each service still runs once.
fn assert_refused(bed: &Systemd, run: &str) {
    let output = bed.sh(&format!("{run} 2>&1; echo exit $?"));
    assert!(output.contains("already") && output.ends_with("exit 75"), "{run}: {output}");
    assert_eq!(bed.sh("pgrep -cx sleep"), "2", "{run}");
}

#[test]
fn a_users_tree_is_the_same_by_login_su_and_cron_and_survives_a_logout() {
    let bed = with_a_user();
    log_in(&bed);
    bed.sh(&format!("{CRON} env XDG_RUNTIME_DIR={SESSION} woodward run -d {TREE}"));
    assert!(bed.succeeds(&format!("[ -S {SESSION}/woodward/t.sock ]")));
    let services = bed.sh("pgrep -x sleep");
    let ways = [
        format!("{CRON} sh -c"),
        "su - ana -c".to_owned(),
        "cd /; XDG_RUNTIME_DIR=/run/user/0 su -p ana -c".to_owned(),
    ];
    for round in ["logged in", "logged out"] {
        for way in &ways {
            bed.wait(&format!("{way} 'woodward is-up'"));
            assert_refused(&bed, &format!("{way} 'woodward run -d {TREE}'"));
        }
        if round == "logged in" {
            log_out(&bed);
        }
    }
    // The next daemon must not return to the directory of the session, although its command line
    // names it.
    bed.sh("su - ana -c 'woodward upgrade' && [ -S /tmp/woodward-4711/t.sock ]");
    assert!(
        bed.sh("woodward status 2>&1; true")
            .contains("another user has the socket /tmp/woodward-4711/t.sock")
    );
    assert_eq!(bed.sh("pgrep -x sleep"), services);
    bed.sh("su - ana -c 'woodward shutdown'; ! pgrep -x sleep");
    assert!(
        bed.sh("cd /; su -p ana -c 'woodward status'; true").contains("t: not running"),
        "the history is ana's"
    );
}

#[test]
fn a_run_state_in_the_session_directory_of_an_earlier_release_is_found() {
    let bed = with_a_user();
    log_in(&bed);
    let run = format!("{CRON} woodward run -d {TREE}");
    bed.sh(&format!("{run} --set runtime_directory={SESSION}/woodward"));
    let services = bed.sh("pgrep -x sleep");
    assert_refused(&bed, &run);
    bed.sh("kill -KILL $(pgrep -x woodward)");
    bed.sh(&format!("{CRON} env XDG_RUNTIME_DIR={SESSION} woodward run -d {TREE}"));
    assert_eq!(bed.sh("pgrep -x sleep"), services);
    log_out(&bed);
    assert_refused(&bed, &run);
    bed.wait(&format!("{CRON} woodward is-up"));
}

#[test]
fn the_user_units_start_a_tree_at_boot_without_a_login() {
    let bed = with_a_user();
    for file in ["woodward.service", "woodward@.service"] {
        let text =
            fs::read_to_string(repository("units/user").join(file)).expect("the unit can be read");
        bed.sh(&format!("cat >/etc/systemd/user/{file} <<'END'\n{text}END"));
    }
    bed.sh(&format!(
        "su - ana -c 'mkdir -p .config/woodward/trees && ln -s {TREE} .config/woodward/trees/'"
    ));
    bed.sh("loginctl enable-linger ana");
    for unit in ["woodward", "woodward@t"] {
        bed.sh(&format!("su - ana -c 'systemctl --user enable {unit}'"));
        bed.sh(BOOT);
        bed.wait(&format!("{CRON} woodward is-up"));
        assert_refused(&bed, &format!("{CRON} woodward run -d {TREE}"));

        let services = bed.sh("pgrep -x sleep");
        bed.sh(&format!("su - ana -c 'systemctl --user reload {unit}'"));
        let keeper = format!("su - ana -c 'systemctl --user show -P MainPID {unit}'");
        let first = bed.sh(&keeper);
        bed.sh(&format!("kill -KILL {first}"));
        bed.wait(&format!(
            "[ $({keeper}) != {first} ] && su - ana -c 'systemctl --user is-active {unit} && woodward is-up'"
        ));
        assert_eq!(bed.sh("pgrep -x sleep"), services);

        let output = bed.sh(&format!("{CRON} woodward shutdown"));
        bed.wait(&format!("[ $(su - ana -c 'systemctl --user is-active {unit}') = inactive ]"));
        assert!(!bed.succeeds("pgrep -x sleep"), "{output}");
        bed.sh(&format!("su - ana -c 'systemctl --user disable {unit}'"));
    }
}
