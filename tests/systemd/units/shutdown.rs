//! Tests that `woodward shutdown` keeps a unit with `Restart=` down until it is started manually.

use std::fs;

use crate::systemd::Systemd;

/// Returns a tree with two services that exit on SIGTERM.
fn two_service_tree() -> String {
    let child = |id: &str| {
        format!(
            "[[child]]\nid = {id:?}\ncommand = [\"sh\", \"-c\", \"trap exit TERM; while :; do sleep 0.1; done\"]\n"
        )
    };
    format!("id = \"t\"\n{}{}", child("a"), child("b"))
}

/// Starts a manually written unit with `Restart=always`, these lines, and no other stop settings.
fn start_custom_unit(lines: &str) -> Systemd {
    let bed = Systemd::with(&two_service_tree(), |_, units| {
        let unit = format!("[Service]\nRestart=always\n{lines}\n");
        fs::write(units.join("site.service"), unit).expect("written");
    });
    bed.sh("systemctl start site");
    bed
}

const RUN: &str = "ExecStart=/usr/bin/woodward run /etc/woodward/trees/t.toml";
const DOWN: &str = "[ $(systemctl show -P ActiveState site) = inactive ]";

#[test]
fn after_a_shutdown_the_unit_stays_down_until_started() {
    let bed = Systemd::up(&two_service_tree(), |_, text| text);
    bed.sh("systemctl start woodward");
    bed.wait("woodward is-up");
    let told = bed.sh("woodward shutdown");
    let last = "woodward.service: stopped; start it again with systemctl start woodward.service";
    assert_eq!(told.lines().last(), Some(last), "{told}");
    let properties = ["ActiveState", "Result", "NRestarts"].map(|name| bed.property(name));
    assert_eq!(properties, ["inactive", "success", "0"]);
    assert!(!bed.succeeds("pgrep -x woodward"));
    bed.sh("systemctl start woodward");
    bed.wait("woodward is-up");
    // This also holds if the client does not wait.
    bed.sh("woodward shutdown --no-wait");
    bed.wait("[ $(systemctl show -P ActiveState woodward) = inactive ]");
    assert_eq!(bed.property("NRestarts"), "0");
}

#[test]
fn a_custom_unit_also_shuts_down_in_order() {
    let bed = start_custom_unit(RUN);
    bed.wait("woodward is-up");
    bed.sh(&format!("woodward shutdown && {DOWN}"));
    let journal = bed.journal_of("site");
    assert_eq!(journal.matches("daemon started").count(), 1, "{journal}");
    let (b, a) = (journal.rfind("t/b: asked to stop"), journal.rfind("t/a: asked to stop"));
    assert!(b.is_some() && b < a, "{journal}");
}

#[test]
fn systemctl_restart_works_when_exec_stop_is_woodward_shutdown() {
    let bed = start_custom_unit(&format!("{RUN}\nExecStop=/usr/bin/woodward shutdown"));
    bed.wait("woodward is-up");
    let main = bed.sh("systemctl show -P MainPID site");
    bed.sh("systemctl restart site");
    bed.wait("woodward is-up");
    assert_ne!(bed.sh("systemctl show -P MainPID site"), main);
    bed.sh(&format!("woodward shutdown && {DOWN}"));
    bed.sh(&format!("systemctl start site && systemctl stop site && {DOWN}"));
}

#[test]
fn a_user_manager_does_not_restart_after_a_shutdown() {
    let bed = start_custom_unit(RUN);
    bed.wait("woodward is-up");
    bed.sh(
        "woodward shutdown; cp /etc/systemd/system/site.service /etc/systemd/user; systemctl start user@0",
    );
    let own = "export XDG_RUNTIME_DIR=/run/user/0;";
    bed.sh(&format!("{own} systemctl --user start site"));
    bed.wait(&format!("{own} woodward is-up"));
    let told = bed.sh(&format!("{own} woodward shutdown"));
    assert!(told.ends_with("start it again with systemctl --user start site.service"), "{told}");
    assert_eq!(bed.sh(&format!("{own} systemctl --user show -P ActiveState site")), "inactive");
}

#[test]
fn shutdown_is_refused_if_the_daemon_cannot_stop_its_unit() {
    let places = "--state /run/site/state --socket /run/site/socket";
    let bed = start_custom_unit(&format!(
        "User=daemon\nRuntimeDirectory=site\n{}",
        RUN.replace(" run ", &format!(" run {places} "))
    ));
    let own = "export WOODWARD_SOCKET=/run/site/socket;";
    bed.wait(&format!("{own} woodward is-up"));
    let told = bed.sh(&format!("{own} runuser -u daemon -- woodward shutdown 2>&1; echo exit $?"));
    assert!(told.contains("cannot shut down: systemd would restart site.service"), "{told}");
    assert!(told.ends_with("hint: systemctl stop site.service\nexit 77"), "{told}");
    assert!(bed.succeeds(&format!("{own} woodward is-up")), "nothing was stopped");
    // A root client can stop the unit, although the daemon cannot.
    let told = bed.sh(&format!("{own} woodward shutdown && {DOWN}"));
    assert!(
        told.ends_with("site.service: stopped; start it again with systemctl start site.service"),
        "{told}"
    );
}

#[test]
fn shutting_down_one_woodward_leaves_other_units_running() {
    let bed = start_custom_unit(&format!("{RUN}\nExecStop=/usr/bin/woodward shutdown"));
    let other = "sed s/t.toml/other.toml/ /etc/systemd/system/site.service > /etc/systemd/system/other.service";
    bed.sh("sed 's/id = \"t\"/id = \"other\"/' /etc/woodward/trees/t.toml > /etc/woodward/trees/other.toml");
    bed.sh(&format!("{other}; systemctl daemon-reload; systemctl start other"));
    bed.wait("woodward is-up t && woodward is-up other");
    bed.sh(&format!("woodward shutdown t && {DOWN}"));
    assert!(bed.succeeds("woodward is-up other"));
    assert_eq!(bed.sh("systemctl show -P NRestarts other"), "0");
}
