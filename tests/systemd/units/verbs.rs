//! Tests of each `systemctl` command on native units, following the table in
//! `docs/guides/systemd-units.md`.

use super::bed::Bed;

/// A tree with a supervisor `s`, in which `b` restarts with `a`.
const TREE: &str = r#"
id = "t"
intensity = 1
period = "1h"
# Nobody is killed, and so has failed, because a busy machine is slow.
defaults = { shutdown = "5m" }

[[child]]
id = "s"
strategy = "rest_for_one"
intensity = 9

[[child.child]]
id = "a"
command = "sleep infinity"
backoff = { immediate = 0, first = "1h", max = "1h" }

[[child.child]]
id = "b"
command = "sleep infinity"

[[child]]
id = "c"
command = "sleep infinity"
backoff = false
"#;

const ALL: &str = "t t.target t-s t-s-a t-s-b t-c";

fn up() -> Bed {
    let mut bed = Bed::up();
    let rendering = super::render(&super::plan("t", TREE));
    let mut units: Vec<(String, String)> =
        rendering.units.iter().map(|unit| (unit.name.clone(), unit.to_string())).collect();
    units.push((
        "alarm@.service".into(),
        "[Service]\nType=oneshot\nExecStart=touch /run/alarm-%i\n".into(),
    ));
    // systemd compares the units' age with this `SourcePath=` file.
    bed.sh("touch -d 2020-01-01 /proof/tree.toml");
    bed.load(&units);
    for unit in ["t", "t-c"] {
        bed.sh(&format!(
            "mkdir -p /etc/systemd/system/{unit}.service.d; printf '[Unit]\\nOnFailure=alarm@%%N.service\\n' \
             >/etc/systemd/system/{unit}.service.d/site.conf"
        ));
    }
    bed.sh("systemctl daemon-reload");
    bed
}

/// Runs a script and returns its output, followed by its exit status.
fn run_with_status(bed: &mut Bed, script: &str) -> String {
    bed.sh(&format!("{script}; echo \"exit $?\""))
}

fn check(bed: &mut Bed, script: &str, expected: &str) {
    assert_eq!(run_with_status(bed, script), expected, "{script}");
}

/// Returns the main PID of each unit.
fn main_pids(bed: &mut Bed) -> Vec<String> {
    let pids = bed.sh("systemctl show -P MainPID t t-s t-s-a t-s-b t-c");
    pids.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect()
}

#[test]
fn systemctl_commands_on_a_healthy_tree() {
    let mut bed = up();
    // Starting the target waits until everything is up.
    check(&mut bed, &format!("systemctl start t.target && systemctl is-active -q {ALL}"), "exit 0");
    let before = main_pids(&mut bed);
    check(&mut bed, "systemctl restart t.target", "exit 0");
    bed.wait("systemctl -q is-active t-s-b && systemctl -q is-active t-c");
    assert!(main_pids(&mut bed).iter().zip(&before).all(|(new, old)| new != old && new != "0"));
    let listed = bed.sh("systemctl list-dependencies --plain t.service");
    assert!(["t-s-a", "t-s-b", "t-c"].iter().all(|name| listed.contains(name)), "{listed}");
    // Restarting a supervisor restarts only its descendants.
    let before = main_pids(&mut bed);
    check(&mut bed, "systemctl restart t-s", "exit 0");
    bed.wait("systemctl -q is-active t-s-b");
    let changed: Vec<bool> =
        main_pids(&mut bed).iter().zip(&before).map(|(new, old)| new != old).collect();
    assert_eq!(changed, [false, true, true, true, false]);
    // Stopping or starting a service also affects the services that restart with it.
    check(
        &mut bed,
        "systemctl stop t-s-a; systemctl is-active t-s-a t-s-b",
        "inactive\ninactive\nexit 3",
    );
    check(&mut bed, "systemctl start t-s-a", "exit 0");
    bed.wait("systemctl -q is-active t-s-b");
    let masked = run_with_status(&mut bed, "systemctl mask t-c");
    assert!(masked.contains("already exists") && masked.ends_with("exit 1"), "{masked}");
    // Stopping the target returns early, whereas `systemctl stop t` waits for all services.
    bed.sh("systemctl stop t.target");
    bed.wait("! pgrep -x sleep");
    check(&mut bed, "systemctl start t.target; systemctl stop t; pgrep -x sleep", "exit 1");
}

#[test]
fn systemctl_commands_during_a_backoff() {
    let mut bed = up();
    bed.sh("systemctl start t.target; systemctl kill -s KILL t-s-a");
    bed.wait("systemctl status t-s-a | grep -q 'Status: \"restart 1 in '");
    check(&mut bed, "systemctl is-active t-s-a", "activating\nexit 3");
    check(&mut bed, "systemctl show -P NRestarts t-s-a", "1\nexit 0");
    check(&mut bed, "systemctl restart t-s-a; systemctl is-active t-s-a", "active\nexit 0");
    bed.wait("systemctl -q is-active t-s-b");
    // A crash within a second after a manual start would park the service.
    bed.sh("sleep 1; systemctl kill -s KILL t-s-a");
    // Wait for the status first: a stop before woodward has blocked its signals would fail the
    // unit.
    bed.wait("systemctl status t-s-a | grep -q 'Status: \"restart 1 in '");
    check(&mut bed, "systemctl stop t-s-a; systemctl is-active t-s-a", "inactive\nexit 3");
    check(&mut bed, "systemctl start t-s-a; systemctl is-active t-s-a", "active\nexit 0");
}

#[test]
fn a_signal_that_is_not_a_stop_does_not_end_a_backoff() {
    let mut bed = up();
    bed.sh("systemctl start t.target; systemctl kill -s KILL t-s-a");
    bed.wait("systemctl status t-s-a | grep -q 'Status: \"restart 1 in '");
    let admission = bed.sh("systemctl show -P ControlPID t-s-a");

    // The admission takes a signal only when it has dealt with the one before.
    for signal in ["HUP", "TERM", "CONT", "HUP"] {
        bed.sh(&format!("systemctl kill -s {signal} t-s-a"));
        bed.wait(&format!("! grep -qs '^ShdPnd:.*[1-9a-f]' /proc/{admission}/status"));
        assert_eq!(bed.sh("systemctl show -P ControlPID t-s-a"), admission, "{signal}");
    }
    check(&mut bed, "systemctl stop t-s-a; systemctl is-active t-s-a", "inactive\nexit 3");
}

#[test]
fn a_restart_ends_the_backoff_of_a_sibling_that_it_does_not_reach() {
    let mut bed = up();
    bed.sh("systemctl start t.target; systemctl kill -s KILL t-s-a");
    bed.wait("systemctl status t-s-b | grep -q 'Status: \"restart [0-9]* in '");

    // The restart of b is lost in the same way if it arrives just before b cancels its start job.
    check(&mut bed, "systemctl restart --job-mode=ignore-dependencies t-s-a", "exit 0");
    bed.wait("systemctl -q is-active t-s-b");
}

#[test]
fn systemctl_commands_after_the_tree_gave_up() {
    let mut bed = up();
    bed.sh("systemctl start t.target; systemctl kill -s KILL t-c");
    bed.wait("[ $(systemctl show -P NRestarts t-c) = 1 ] && systemctl -q is-active t-c");
    bed.sh("systemctl kill -s KILL t-c");
    bed.wait("systemctl -q is-failed t");
    check(
        &mut bed,
        "systemctl is-active t t.target t-s t-s-a t-s-b t-c",
        "failed\ninactive\ninactive\ninactive\ninactive\nfailed\nexit 3",
    );
    bed.wait("[ -e /run/alarm-t ] && [ -e /run/alarm-t-c ]");
    bed.wait(
        "systemctl status t | grep -q 't.service gives up: more than 1 restart within 1h, most recently of t-c'",
    );
    // Starting a child of a failed tree fails, and the journal says why.
    let output = run_with_status(&mut bed, "systemctl start t-c");
    assert!(output.contains("dependency") && output.ends_with("exit 1"), "{output}");
    bed.wait("journalctl -o cat | grep -qx 't.service - t is inactive.'");
    check(
        &mut bed,
        "systemctl reset-failed t t-c; systemctl is-failed t t-c",
        "inactive\ninactive\nexit 1",
    );
    check(&mut bed, &format!("systemctl start t.target && systemctl is-active -q {ALL}"), "exit 0");
}

#[test]
fn systemctl_commands_after_a_manual_stop() {
    let mut bed = up();
    bed.sh("systemctl start t.target; systemctl stop t");
    check(&mut bed, "systemctl is-active t t.target t-c", "inactive\ninactive\ninactive\nexit 3");
    check(&mut bed, "systemctl is-failed t t-c", "inactive\ninactive\nexit 1");
    assert!(run_with_status(&mut bed, "systemctl restart t-c").ends_with("exit 1"));
    check(&mut bed, &format!("systemctl start t.target && systemctl is-active -q {ALL}"), "exit 0");
}
