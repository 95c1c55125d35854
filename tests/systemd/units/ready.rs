//! Tests of `woodward ready` under a real systemd: probes after the start and around the command,
//! lossless output, and health checks through the watchdog.

use std::os::unix::net::UnixDatagram;
use std::process::{Command, Stdio};

use super::bed::Bed;
use crate::support::bed::program;
use crate::support::wait;

/// The test service. `serve PORT` listens until SIGUSR1; after SIGTERM it closes its socket and
/// exits a little later. `crash` and `stop` write 3000 lines and exit, once /run/crash exists and
/// on SIGTERM respectively.
const PROGRAM: &str = r#"
import os, signal, socket, sys, time
def lines():
    sys.stdout.write("".join("line %d\n" % n for n in range(3000)))
    sys.stdout.flush()
def serve(port):
    s = socket.socket()
    s.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    s.bind(("127.0.0.1", int(port)))
    def bye(*_):
        s.close()
        time.sleep(3)
        os._exit(0)
    signal.signal(signal.SIGTERM, bye)
    signal.signal(signal.SIGUSR1, lambda *_: s.close())
    # Nobody accepts, and each check connects.
    s.listen(4096)
def ends(*_):
    lines()
    os._exit(0)
if sys.argv[1] == "stop": signal.signal(signal.SIGTERM, ends)
print("<3>up", flush=True)
if sys.argv[1] == "serve": serve(sys.argv[2])
if sys.argv[1] == "crash":
    while not os.path.exists("/run/crash"): time.sleep(0.02)
    lines()
    os.kill(os.getpid(), signal.SIGKILL)
while True: time.sleep(60)
"#;

struct Units(Bed);

impl Units {
    /// Boots a systemd with units given as names and `[Service]` lines.
    fn up(units: &[(&str, &str)]) -> Units {
        let mut bed = Bed::up();
        std::fs::write(bed.path().join("program.py"), PROGRAM).expect("written");
        for (name, lines) in units {
            let common =
                "KillMode=mixed\nNotifyAccess=all\nIgnoreSIGPIPE=no\nTimeoutStartSec=5min\n";
            let text = format!(
                "[Service]\n{common}{}\n",
                lines.replace("READY", "/usr/bin/woodward ready")
            );
            std::fs::write(bed.path().join(format!("{name}.service")), text).expect("written");
        }
        bed.sh("cp /proof/*.service /run/systemd/system && systemctl daemon-reload");
        Units(bed)
    }

    #[track_caller]
    fn sh(&mut self, script: &str) -> String {
        self.0.sh(script)
    }

    fn show(&mut self, property: &str, unit: &str) -> String {
        self.sh(&format!("systemctl show -P {property} {unit}"))
    }

    /// Returns a unit's journal, after waiting for journald to catch up.
    fn journal(&mut self, unit: &str) -> String {
        self.sh(&format!("journalctl --sync; journalctl -u {unit} -o cat --no-pager"))
    }

    fn wait(&mut self, script: &str) {
        let deadline = wait::Deadline::long();
        while self.sh(&format!("if {script}; then echo holds; fi")) != "holds" {
            deadline.pause(|| {
                format!("waiting for {script}\n{}", self.sh("journalctl --no-pager -n 40"))
            });
        }
    }

    /// Starts a unit and checks that it becomes ready only after `cause` has run.
    fn ready_after(&mut self, unit: &str, cause: &str) {
        self.sh(&format!("systemctl start --no-block {unit}"));
        self.wait(&format!("[ $(systemctl show -P MainPID {unit}) != 0 ]"));
        assert_eq!(self.show("ActiveState", unit), "activating", "{unit}");
        self.sh(cause);
        self.wait(&format!("systemctl -q is-active {unit}"));
    }

    /// Waits until a unit is active with a main process other than `main`.
    fn wait_for_restart(&mut self, unit: &str, main: &str) {
        self.wait(&format!(
            "systemctl -q is-active {unit} && [ $(systemctl show -P MainPID {unit}) != {main} ]"
        ));
    }
}

const WAITS: &str = "ExecStart=sh -c 'while [ ! -e /run/go-%N ]; do sleep 0.02; done; ";

#[test]
fn woodward_ready_adds_the_probes_that_systemd_lacks() {
    let asked =
        |then: &str, ask: &str| format!("Type=exec\n{WAITS}{then}'\nExecStartPost=READY {ask}");
    let around = |ask: &str, then: &str| {
        let command = WAITS.replace("ExecStart=", "");
        format!("Type=notify\nExecStart=READY {ask} -- {command}{then}; exec sleep 1000'")
    };
    let serve = "exec python3 /proof/program.py serve 4001";
    let mut bed = Units::up(&[
        ("tcp", &asked(serve, "--tcp=127.0.0.1:4001 --within 2m")),
        (
            "exec",
            &asked(
                "echo x > /run/made; exec sleep 1000",
                "--exec test -e /run/made \\; --within 2m",
            ),
        ),
        ("settled", &asked("exec sleep 1000", "--exec test -e /run/go-settled \\; --settle 300ms")),
        (
            "behind",
            &asked("echo x > /run/behind; exec sleep 1000", "--file=/run/behind --contains=x"),
        ),
        ("log", &around("--log=all.up", "printf all.; echo up")),
        ("fd", &around("--fd=7", "echo up >&7")),
        ("file", &around("--file=/run/old", "echo x > /run/old")),
        ("port", &around("--tcp=127.0.0.1:4002", "python3 /proof/program.py serve 4002 & true")),
        // This service exits once the first probe has failed.
        (
            "ended",
            "Type=exec\nExecStart=sh -c 'until systemctl show -P StatusText ended | grep -q refused; do sleep 0.1; done; exit 3'\n\
             ExecStartPost=READY --tcp=127.0.0.1:1 --within 2m",
        ),
        (
            "late",
            "Type=exec\nExecStart=sleep 1000\nExecStartPost=READY --tcp=127.0.0.1:1 --within 10s",
        ),
        ("nothing", "Type=notify\nExecStart=READY --log=x -- /no/such/program"),
    ]);
    bed.sh("echo old > /run/old; echo old > /run/behind; sleep 0.1");
    for unit in ["tcp", "exec", "settled", "behind", "log", "fd", "file", "port"] {
        bed.ready_after(unit, &format!("touch /run/go-{unit}"));
        assert_eq!(bed.show("StatusText", unit), "", "{unit} is not waited for any more");
    }
    // The wrapped command is itself the main process.
    let main = bed.show("MainPID", "log");
    bed.wait(&format!("[ $(cat /proc/{main}/comm) = sleep ]"));

    bed.sh("! systemctl start ended late nothing");
    assert!(
        bed.journal("ended").contains("has exited; last result: 127.0.0.1:1: connection refused")
    );
    assert!(
        bed.journal("late")
            .contains("not ready within 10s; last result: 127.0.0.1:1: connection refused")
    );
    assert!(bed.journal("nothing").contains("cannot execute /no/such/program: No such file"));
    assert_eq!(bed.show("ExecMainStatus", "nothing"), "203", "systemd's own code for that");
    for unit in ["ended", "late", "nothing"] {
        bed.wait(&format!("systemctl -q is-failed {unit}"));
    }
}

#[test]
fn no_line_is_lost_on_its_way_through_woodward_ready() {
    let unit = |which: &str, more: &str| {
        let drain = "ExecStopPost=-READY --drain";
        format!(
            "Type=notify\nExecStart=READY --log=up -- python3 /proof/program.py {which}\n{drain}\n{more}"
        )
    };
    let talks = "Type=notify\nRestart=always\nRestartSec=0\nExecStart=READY --log=up -- sh -c 'while echo up; do sleep 0.05; done'";
    let mut bed = Units::up(&[
        // With `mixed`, systemd kills the forwarder right after a crash, and the last lines could
        // be lost.
        ("crash", &unit("crash", "KillMode=control-group")),
        ("stop", &unit("stop", "")),
        ("group", &unit("stop", "KillMode=control-group")),
        ("nobody", &unit("stop", "User=nobody")),
        ("talks", talks),
    ]);
    bed.sh("systemctl start crash stop group nobody talks; touch /run/crash");
    bed.wait("[ $(systemctl show -P ActiveState crash) = failed ]");
    let main = bed.show("MainPID", "stop");
    bed.sh("systemctl stop stop group nobody");
    for unit in ["crash", "stop", "group", "nobody"] {
        let count = format!("journalctl -u {unit} -o cat --no-pager | grep -c '^line'");
        bed.wait(&format!("[ $({count}) = 3000 ]"));
    }
    assert_eq!(bed.show("Result", "crash"), "signal", "its end is its own");
    assert_eq!(bed.show("Result", "stop"), "success");
    // The journal records the same priority and PID as it would without the wrapper.
    let first = bed.sh("journalctl -u stop -o json --no-pager PRIORITY=3");
    assert!(
        first.contains("\"MESSAGE\":\"up\"") && first.contains(&format!("\"_PID\":\"{main}\"")),
        "{first}"
    );

    // If the forwarding process dies, the service exits at its next line and is restarted.
    let main = bed.show("MainPID", "talks");
    bed.sh("kill -KILL $(pgrep -fo '^/usr/bin/woodward ready --log=up -- sh')");
    bed.wait_for_restart("talks", &main);
    assert_eq!(bed.show("NRestarts", "talks"), "1");
}

#[test]
fn an_unhealthy_service_is_killed_by_the_watchdog() {
    let unit = |port: u16, more: &str| {
        format!(
            "Type=exec\nExecStart=python3 /proof/program.py serve {port}\nRestart=always\nRestartSec=0\n\
             ExecStartPost=READY --tcp=127.0.0.1:{port} --within 2m --health-tcp=127.0.0.1:{port} \
             --every 200ms --timeout 200ms --misses 2\nWatchdogSignal=SIGKILL\nTimeoutAbortSec=2s\n{more}"
        )
    };
    let mut bed = Units::up(&[
        ("hangs", &unit(4001, "")),
        (
            "silent",
            "Type=exec\nExecStart=sleep 1000\nExecStartPost=READY --watchdog=300ms --start-after=5s",
        ),
        ("stops", &unit(4002, "")),
        ("relies", &unit(4003, "Environment=\"WOODWARD_RELIES_ON=hangs.service other.service\"")),
        ("other", "Type=exec\nExecStart=sleep 1000"),
        ("alone", &unit(4004, "")),
    ]);
    bed.sh("systemctl start hangs stops relies other alone");
    // A watchdog may begin later than the main process.
    assert_eq!(bed.sh("systemctl start silent && echo started"), "started");

    let main = bed.show("MainPID", "hangs");
    bed.sh(&format!("kill -USR1 {main}"));
    bed.wait_for_restart("hangs", &main);
    let journal = bed.journal("hangs");
    assert!(
        journal.contains("unhealthy: tcp 127.0.0.1:4001: connection refused, 2 times in a row"),
        "{journal}"
    );
    assert!(journal.contains("Failed with result 'watchdog'"), "{journal}");
    assert_eq!(bed.show("NRestarts", "hangs"), "1");

    bed.wait("[ $(systemctl show -P Result silent) = watchdog ]");

    // A service that is shutting down is not health-checked.
    bed.sh("systemctl stop stops");
    assert_eq!(bed.show("Result", "stops"), "success");

    // Failed checks are excused while a service that it relies on is down, and count again
    // afterwards.
    let main = bed.show("MainPID", "relies");
    bed.sh(&format!("systemctl stop other; kill -USR1 {main}"));
    bed.wait(
        "[ \"$(systemctl show -P StatusText relies)\" = 'failed health checks cause no restart while a dependency is down' ]",
    );
    assert_eq!(bed.show("MainPID", "relies"), main);
    // The watchdog is still fed while the checks are excused.
    let told = bed.show("WatchdogTimestampMonotonic", "relies");
    bed.wait(&format!("[ $(systemctl show -P WatchdogTimestampMonotonic relies) != {told} ]"));
    bed.sh("systemctl start other");
    bed.wait_for_restart("relies", &main);

    // If the checking process dies, systemd's watchdog fires by itself.
    let main = bed.show("MainPID", "alone");
    bed.sh("kill -KILL $(pgrep -fo '^/usr/bin/woodward ready --tcp=127.0.0.1:4004')");
    bed.wait_for_restart("alone", &main);
    assert!(bed.journal("alone").contains("Watchdog timeout"), "{}", bed.journal("alone"));
}

#[test]
fn secrets_in_a_probe_are_masked_in_the_status_text() {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let socket = dir.path().join("notify");
    let systemd = UnixDatagram::bind(&socket).expect("a socket can be made");
    systemd.set_read_timeout(Some(wait::long_timeout())).expect("a time can be set");
    let check = |words: &[&str], expected: &str| {
        let mut main = Command::new("sleep").arg("1000").spawn().expect("sleep is there");
        let mut ready = Command::new(program());
        ready.arg("ready").args(words).stderr(Stdio::null());
        ready.env("NOTIFY_SOCKET", &socket).env("MAINPID", main.id().to_string());
        let mut ready =
            ready.env("TOKEN", "hush").env("SITE", "hash").spawn().expect("it can be started");
        let mut message = [0; 4096];
        let text = loop {
            let length = systemd.recv(&mut message).expect("it tells something");
            let text = String::from_utf8_lossy(&message[..length]).into_owned();
            if let Some((_, status)) =
                text.split_once("STATUS=").filter(|(_, status)| !status.is_empty())
            {
                break status.to_owned();
            }
        };
        // `woodward ready` exits when the main process does.
        main.kill().and_then(|()| main.wait()).expect("it has lived");
        ready.wait().expect("it has ended");
        assert!(text.starts_with(expected), "{text}");
    };
    let (url, status) = ("http://127.0.0.1:1/?key=", "connection refused");
    check(
        &["--http", &format!("{url}hush")],
        &format!("not ready yet: {url}(not shown): {status}"),
    );
    let asked = [
        "--secret=SITE",
        "--health-exec",
        "false",
        "hash",
        "http://ana:hish@h/",
        ";",
        "--every=10ms",
    ];
    check(&asked, "not well: exec false (not shown) http://ana:(not shown)@h/: ");
}
