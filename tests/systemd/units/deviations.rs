//! One test for each named deviation: the rendering reports it at the right path, and a real
//! systemd behaves as described.

use std::fs;
use std::path::Path;

use woodward::internal::units::{Deviation, Options, Scope};

use super::bed::{AT_REST, Bed};
use crate::support::bed::repository;

/// Starts the units of the tree `t`, after checking that the deviation is reported at `path`.
fn start_with_deviation(deviation: Deviation, path: &str, tree: &str) -> Bed {
    let mut bed = Bed::up();
    let units = render_with_deviation(deviation, path, tree, super::options());
    bed.load(&units);
    bed.sh_unchecked("systemctl start t.service");
    bed
}

/// Checks that the deviation is reported at `path`, and returns the names and texts of the units.
fn render_with_deviation(
    deviation: Deviation,
    path: &str,
    tree: &str,
    options: Options,
) -> Vec<(String, String)> {
    let rendering = super::render_with(&super::plan("t", tree), &options);
    let named = rendering.deviations.iter().any(|d| d.deviation == deviation && d.path == path);
    assert!(named, "{deviation} is not named at {path}: {:?}", rendering.deviations);
    rendering.units.iter().map(|unit| (unit.name.clone(), unit.to_string())).collect()
}

/// Returns a child that only sleeps, with these extra keys.
fn sleeper(id: &str, keys: &str) -> String {
    format!(
        "[[child]]\nid = {id:?}\ncommand = [\"sleep\", \"infinity\"]\nbackoff = false\n{keys}\n"
    )
}

/// Returns a tree `t` with one service that runs a script. Its restart limit is so high that a
/// crash loop does not end the test.
fn script(text: &str, keys: &str) -> String {
    format!(
        "id = \"t\"\nintensity = 1000\n[[child]]\nid = \"a\"\ncommand = [\"sh\", \"-c\", {text:?}]\nbackoff = false\n{keys}\n"
    )
}

#[test]
fn every_deviation_has_a_test() {
    let tests =
        fs::read_to_string(repository("tests/systemd/units/deviations.rs")).expect("it is there");
    let tested_elsewhere = [
        "no-busy",
        "fewer-alerts",
        "start-does-not-wait",
        "transient-stays-down",
        "setup-failure-succeeds",
        "hook-rules",
        "oneshot-rules",
        "sockets-while-down",
        "late-blame",
        "weaker-after",
        "follower-rules",
        "optional-unordered",
        "apply-restarts-temporary",
        "working-directory",
        "not-inherited",
        "harden-extras",
        "run-ends-early",
    ];
    for name in Deviation::ALL.iter().map(|deviation| deviation.name()) {
        let test = format!("fn deviation_{}()", name.replace('-', "_"));
        assert!(tests.contains(&test) || tested_elsewhere.contains(&name), "no {test}");
    }
}

/// Deviations that follow from the plan, and not from a line of a unit.
const OF_PLAN: [&str; 3] = ["dependents-count", "restart-stops-first", "leftovers-killed"];

/// Returns a tree that tolerates no restart, in which `b` depends on `a`.
fn without_restarts() -> String {
    let b = sleeper("b", "after = [\"a\"]");
    format!(
        "id = \"t\"\norder = \"dependencies\"\nintensity = 0\n{}{b}{}",
        sleeper("a", ""),
        sleeper("c", "")
    )
}

#[test]
fn deviations_of_the_plan_are_reported_but_do_not_fail_strict() {
    let bed = crate::support::bed::Bed::new();
    let reported = |tree: &str, mode: &str| {
        bed.write("t.toml", tree);
        let accept = "--accept=stop-does-not-last,start-reaches-below,no-generation,own-variables,leftovers-asked,stop-takes-along,parking-does-not-last,parking-restarts-the-group";
        let args = [
            "units",
            "generate",
            "t.toml",
            "--json",
            "--systemd=252",
            "--strict",
            accept,
            "--mode",
            mode,
        ];
        let report: serde_json::Value =
            serde_json::from_str(&bed.client_ok(&args)).expect("the report is JSON");
        let deviations = report["deviations"].as_array().expect("an array");
        OF_PLAN.map(|name| {
            deviations.iter().any(|found| found["name"] == name && found["path"] == "t")
        })
    };
    assert_eq!(reported(&without_restarts(), "auto"), [false, true, true]);

    let tree = format!("strategy = \"one_for_all\"\n{}", without_restarts());
    assert_eq!(reported(&tree, "native"), [true; 3]);
    assert_eq!(reported(&tree, "auto"), [false; 3]);
    assert_eq!(reported(&tree, "supervised"), [false; 3]);
    assert_eq!(reported(&format!("semantics = \"otp\"\n{tree}"), "native"), [false, true, true]);
    bed.client_ok(&["units", "generate", "t.toml", "--accept", &OF_PLAN.join(",")]);
    bed.client_ok(&[
        "units",
        "generate",
        "t.toml",
        "--accept=manual-start-counts,stop-while-waiting,file-wins",
    ]);
}

#[test]
fn deviation_dependents_count() {
    let (a, b) = (sleeper("a", "restart = \"transient\""), sleeper("b", "after = [\"a\"]"));
    let tree = format!(
        "id = \"t\"\norder = \"dependencies\"\nstrategy = \"one_for_all\"\nintensity = 0\n{a}{b}"
    );
    let mut bed = start_with_deviation(Deviation::StopDoesNotLast, "t", &tree);
    bed.wait("systemctl -q is-active t-b");
    bed.sh("systemctl stop --job-mode=ignore-dependencies t-a; systemctl kill -s KILL t-b");
    bed.wait("systemctl -q is-failed t");
}

#[test]
fn deviation_start_does_not_wait() {
    let tree = script("exec sleep infinity", "ready = { file = \"/run/ready\", within = \"1h\" }");
    let mut bed = start_with_deviation(Deviation::StopDoesNotLast, "t", &tree);
    assert_eq!(bed.sh("systemctl is-active t t.target | xargs"), "active inactive");
}

#[test]
fn deviation_restart_stops_first() {
    let mut bed = start_with_deviation(Deviation::StopDoesNotLast, "t", &without_restarts());
    bed.wait("systemctl -q is-active t-b");
    assert_eq!(bed.sh("{ systemctl stop t-a; systemctl restart t-b; } 2>/dev/null; echo $?"), "1");
    bed.wait("! systemctl -q is-active t-b");
}

#[test]
fn deviation_leftovers_killed() {
    // The trap uses a builtin, because systemd also signals processes that appear while it goes
    // through the cgroup.
    let launched = |mode: &str| {
        let script = format!(
            "(trap ': >/run/term-{mode}; exit' TERM; touch /run/up-{mode}; while :; do sleep 0.1; done) & wait"
        );
        format!(
            "[[child]]\nid = {mode:?}\nstop.kill = {mode:?}\ncommand = [\"sh\", \"-c\", {script:?}]\n"
        )
    };
    let tree = format!("id = \"t\"\n{}{}", launched("mixed"), launched("group"));
    let mut bed = start_with_deviation(Deviation::StopDoesNotLast, "t", &tree);

    bed.wait("test -e /run/up-mixed -a -e /run/up-group");
    bed.sh("systemctl stop t-mixed t-group");
    bed.wait("test -e /run/term-group -a ! -e /run/term-mixed");
}

const STOPPED: &str = "! systemctl -q is-active t-a";
const RUNS: &str = "systemctl -q is-active t-a";

#[test]
fn deviation_stop_takes_along() {
    let tree = format!(
        "id = \"t\"\nstrategy = \"rest_for_one\"\n{}{}",
        sleeper("a", ""),
        sleeper("b", "")
    );
    let mut bed = start_with_deviation(Deviation::StopTakesAlong, "t/a", &tree);
    bed.wait("systemctl -q is-active t-b");
    bed.sh("systemctl stop t-a");
    bed.wait("! systemctl -q is-active t-b");
}

#[test]
fn deviation_stop_does_not_last() {
    let mut bed = start_with_deviation(
        Deviation::StopDoesNotLast,
        "t",
        &format!("id = \"t\"\n{}", sleeper("a", "")),
    );
    bed.sh("systemctl stop t-a");
    bed.wait(STOPPED);
    bed.sh("systemctl restart t");
    bed.wait(RUNS);
}

#[test]
fn deviation_start_reaches_below() {
    let tree = format!("id = \"t\"\n{}", sleeper("a", "restart = \"temporary\""));
    let mut bed = start_with_deviation(Deviation::StartReachesBelow, "t", &tree);
    bed.wait(RUNS);
    bed.sh("systemctl kill -s KILL t-a");
    bed.wait(STOPPED);
    let before = bed.sh("systemctl show -P InvocationID t");
    bed.sh("systemctl start t");
    bed.wait(RUNS);
    assert_eq!(bed.sh("systemctl show -P InvocationID t"), before, "the supervisor itself went on");
}

#[test]
fn deviation_parking_does_not_last() {
    let limit = "limit = { intensity = 0, period = \"1h\", exhausted = \"park\" }";
    let mut bed = start_with_deviation(
        Deviation::ParkingDoesNotLast,
        "t/a",
        &format!("id = \"t\"\n{}", sleeper("a", limit)),
    );
    bed.wait(RUNS);
    bed.sh("systemctl kill -s KILL t-a");
    bed.wait("systemctl -q is-failed t-a");
    bed.sh_unchecked("systemctl restart t");
    bed.wait(RUNS);
}

#[test]
fn deviation_parking_restarts_the_group() {
    let limit = "limit = { intensity = 0, period = \"1h\", exhausted = \"park\" }";
    let tree = format!(
        "id = \"t\"\nstrategy = \"one_for_all\"\n{}{}",
        sleeper("a", limit),
        sleeper("b", "")
    );
    let mut bed = start_with_deviation(Deviation::ParkingRestartsTheGroup, "t/a", &tree);
    bed.wait("systemctl -q is-active t-b");
    let before = bed.sh("systemctl show -P InvocationID t-b");
    bed.sh("systemctl kill -s KILL t-a");
    bed.wait(&format!(
        "systemctl -q is-active t-b && [ $(systemctl show -P InvocationID t-b) != {before} ]"
    ));
    bed.wait(STOPPED);
}

#[test]
fn deviation_parking_is_no_end() {
    let keys = "restart = \"transient\"\nsignificant = true\nlimit = { intensity = 0, period = \"1h\", exhausted = \"park\" }";
    let (a, b) = (sleeper("a", keys), sleeper("b", ""));
    let tree = format!("id = \"t\"\nauto_shutdown = \"any_significant\"\n{a}{b}");
    let mut bed = start_with_deviation(Deviation::ParkingIsNoEnd, "t/a", &tree);
    bed.wait("systemctl -q is-active t-b");
    bed.sh("systemctl kill -s KILL t-a");
    bed.wait("systemctl -q is-failed t-a");
    bed.wait("systemctl -q is-active t && systemctl -q is-active t-b");
}

#[test]
fn deviation_time_per_command() {
    let sleeps = ["[\"sleep\", \"2\"]"; 6].join(", ");
    let keys = format!("before_start = [{sleeps}]\nready = {{ notify = true, within = \"10s\" }}");
    let tree = script("systemd-notify --ready; exec sleep infinity", &keys);
    // The hooks together take longer than `within`, so the service could never start under a total
    // timeout. Retries are allowed, because a single hook may time out on a busy machine.
    let mut bed = start_with_deviation(Deviation::TimePerCommand, "t/a", &tree);
    bed.wait(RUNS);
}

#[test]
fn deviation_ready_by_its_own_word() {
    let keys = "ready = { log = \"never said\", within = \"1h\" }\nhealth = { watchdog = \"1h\" }";
    let tree = script("systemd-notify --ready; exec sleep infinity", keys);
    let mut bed = start_with_deviation(Deviation::ReadyByItsOwnWord, "t/a", &tree);
    bed.wait(RUNS);
}

#[test]
fn deviation_no_stop_command_when_sick() {
    let keys = "health = { watchdog = \"3s\" }\nstop = { command = [\"touch\", \"/run/asked\"] }";
    let mut bed = start_with_deviation(
        Deviation::NoStopCommandWhenSick,
        "t/a",
        &script("exec sleep infinity", keys),
    );
    bed.wait("journalctl -u t-a | grep -q 'Watchdog timeout'");
    assert_eq!(bed.sh_unchecked("ls /run/asked >/dev/null 2>&1 || echo not asked"), "not asked");
    bed.wait(RUNS);
    // The watchdog may fire before the stop, so retry.
    bed.wait("systemctl start t-a; systemctl stop t-a; [ -e /run/asked ]");
}

#[test]
fn deviation_inherit() {
    let tree = script(
        "echo here; readlink /proc/self/fd/0; exec sleep infinity",
        "output = \"inherit\"\nstdin = \"inherit\"",
    );
    let mut bed = start_with_deviation(Deviation::Inherit, "t/a", &tree);
    bed.wait(
        "journalctl -o cat -u t-a | grep -qx here && journalctl -o cat -u t-a | grep -qx /dev/null",
    );
}

#[test]
fn deviation_log_rotation() {
    let tree = script(
        "yes | head -c 100000; exec sleep infinity",
        "output = { file = \"/run/a.log\", max_size = \"1K\", keep = 2 }",
    );
    let mut bed = start_with_deviation(Deviation::LogRotation, "t/a", &tree);
    bed.wait("[ $(stat -c %s /run/a.log) = 100000 ] && [ $(ls /run | grep -c a.log) = 1 ]");
}

#[test]
fn deviation_log_file() {
    let tree = script(
        "echo here; exec sleep infinity",
        "output = { file = \"/run/a.log\", stamp = \"time\" }",
    );
    let mut bed = start_with_deviation(Deviation::LogFile, "t/a", &tree);
    bed.wait("grep -qx here /run/a.log");
}

#[test]
fn deviation_log_opened_by_service() {
    let tree = script(
        "umask; exec sleep infinity",
        "user = \"games\"\numask = \"0002\"\ndirectories = [\"/run/a\"]\noutput = { file = \"/run/a/logs/a.log\" }",
    );
    let mut bed = start_with_deviation(Deviation::LogOpenedByService, "t/a", &tree);
    bed.wait("grep -qx 0002 /run/a/logs/a.log");
    assert_eq!(bed.sh("stat -c '%a %U' /run/a/logs /run/a/logs/a.log"), "750 games\n640 games");
}

#[test]
fn deviation_log_rate() {
    let tree = script(
        "seq 100; exec sleep infinity",
        "output = { file = \"/run/a.log\" }\nlog_rate_limit = { lines = 10, per = \"1h\" }",
    );
    let mut bed = start_with_deviation(Deviation::LogRate, "t/a", &tree);
    bed.wait("[ $(wc -l </run/a.log) = 100 ]");
}

/// Writes an environment file and returns the tree key for it.
fn environment_file(dir: &Path, text: &str) -> String {
    let file = dir.join("env");
    fs::write(&file, text).expect("a file can be written");
    format!("environment_file = {:?}", file.display().to_string())
}

#[test]
fn deviation_secret_in_unit() {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let tree =
        script("exec sleep infinity", &environment_file(dir.path(), "db.secret=hush\0OTHER=x\0"));
    let mut bed = start_with_deviation(Deviation::SecretInUnit, "t/a", &tree);
    assert!(bed.sh("systemctl show -P ExecStart t-a").contains("db.secret=hush"));
}

/// Starts the units of the tree `t`, after checking that the deviation is not reported.
fn start_without_deviation(deviation: Deviation, tree: &str, preparation: &str) -> Bed {
    let rendering = super::render(&super::plan("t", tree));
    assert!(
        rendering.deviations.iter().all(|found| found.deviation != deviation),
        "{:?}",
        rendering.deviations
    );
    let units: Vec<_> =
        rendering.units.iter().map(|unit| (unit.name.clone(), unit.to_string())).collect();
    let mut bed = Bed::up();
    bed.load(&units);
    bed.sh(&format!("{preparation}; systemctl start t.service"));
    bed
}

#[test]
fn environment_overrides_an_environment_file_that_appears_later() {
    let keys = r#"environment_file = "-/run/late.env"
environment  = { COLOUR = "red" }
before_start = ["sh", "-c", "test $COLOUR = red"]
ready.exec   = ["sh", "-c", "test $COLOUR = red"]"#;
    let tree = script("echo \"$COLOUR and $SHAPE\"; exec sleep infinity", keys);
    let mut bed = start_without_deviation(
        Deviation::SecretInUnit,
        &tree,
        "printf 'COLOUR=blue\\nSHAPE=round\\n' >/run/late.env",
    );
    bed.wait(&format!("{RUNS} && journalctl -o cat -u t-a | grep -qx 'red and round'"));
}

#[test]
fn an_unhealthy_service_gets_its_stop_command_before_its_stop_signal_and_restarts() {
    let keys = r#"restart  = "transient"
shutdown = "5m"
health   = { exec = "test ! -e /run/hung", every = "200ms", timeout = "1m", misses = 1 }
stop     = { command = ["sh", "-c", "kill -0 $MAINPID && rm /run/hung && echo command >>/run/steps"], signal = "SIGUSR2" }"#;
    let service = "trap 'echo signal >>/run/steps; exit 0' USR2; echo start >>/run/steps; while :; do sleep 0.05; done";
    let mut bed =
        start_without_deviation(Deviation::NoStopCommandWhenSick, &script(service, keys), ":");
    bed.wait("grep -q start /run/steps");
    bed.sh("touch /run/hung");
    bed.wait("[ $(wc -l </run/steps) -ge 4 ]");
    assert_eq!(bed.sh("cat /run/steps"), "start\ncommand\nsignal\nstart");
}

#[test]
fn a_unit_waits_after_an_asynchronous_stop_command() {
    let keys = r#"shutdown = "10m"
health   = { exec = "test ! -e /run/hung", every = "200ms", timeout = "1m", misses = 1 }
stop     = { command = "touch /run/quit", wait = "5m" }"#;
    let service = "rm -f /run/quit; echo start >>/run/steps; until [ -e /run/quit ]; do sleep 0.05; done; \
                   sleep 0.3; rm -f /run/hung; echo cleaned >>/run/steps";
    let mut bed =
        start_without_deviation(Deviation::NoStopCommandWhenSick, &script(service, keys), ":");
    bed.wait("grep -q start /run/steps");

    bed.sh("touch /run/hung");
    bed.wait(&format!("[ $(wc -l </run/steps) -ge 3 ] && {RUNS}"));
    bed.sh("systemctl stop t-a");
    assert_eq!(bed.sh("cat /run/steps"), "start\ncleaned\nstart\ncleaned");
}

#[test]
fn a_running_job_is_not_repeated_when_its_dependency_or_its_supervisor_restarts() {
    let job = "[[child]]\nid = \"job\"\nkind = \"oneshot\"\nafter = [\"a\"]\nschedule = \"2099-01-01 00:00\"\n\
               command = [\"sh\", \"-c\", \"echo >>/run/runs; exec sleep infinity\"]";
    let tree = format!("id = \"t\"\norder = \"dependencies\"\n{}{job}", sleeper("a", ""));
    let mut bed = start_with_deviation(Deviation::TimerRules, "t/job", &tree);
    bed.wait(RUNS);
    bed.sh("systemctl start --no-block t-job");
    bed.wait("[ -s /run/runs ]");
    let pid = "systemctl show -P MainPID t-job";
    let before = bed.sh(pid);
    bed.sh("systemctl restart t-a");
    assert_eq!(bed.sh(pid), before);
    let active_since = "systemctl show -P ActiveEnterTimestampMonotonic t-a";
    let old_run = bed.sh(active_since);
    bed.sh("systemctl kill -s KILL t.service");
    // The job stops first, so the old run of its dependency could satisfy the next wait.
    bed.wait(&format!("[ $({active_since}) -gt {old_run} ]"));
    bed.wait(&format!(
        "[ $({pid}) = 0 ] && {RUNS} && [ -z \"$(systemctl list-jobs --no-legend)\" ]"
    ));
    // A run is skipped while the dependency is down.
    assert_eq!(
        bed.sh("{ systemctl stop t-a; systemctl start t-job; } 2>/dev/null; wc -l </run/runs"),
        "1"
    );
}

#[test]
fn deviation_no_console() {
    let tree = script("test -t 0 || echo no terminal; exec sleep infinity", "console = true");
    let mut bed = start_with_deviation(Deviation::NoConsole, "t/a", &tree);
    bed.wait("journalctl -o cat -u t-a | grep -qx 'no terminal'");
}

#[test]
fn deviation_no_before_kill() {
    let keys = "shutdown = \"200ms\"\nbefore_kill = { command = \"touch /run/evidence\" }";
    let tree = script("trap '' TERM; echo ignoring; exec sleep infinity", keys);
    let mut bed = start_with_deviation(Deviation::NoBeforeKill, "t/a", &tree);
    bed.wait("journalctl -o cat -u t-a | grep -qx ignoring");
    bed.wait("systemctl stop t-a; systemctl show -p Result t-a | grep -qx Result=timeout");
    bed.wait("test ! -e /run/evidence");
}

#[test]
fn deviation_no_generation() {
    let tree = script("echo \"number:$WOODWARD_GENERATION:\"; exec sleep infinity", "");
    let mut bed = start_with_deviation(Deviation::NoGeneration, "t/a", &tree);
    bed.wait("journalctl -o cat -u t-a | grep -qx number::");
}

#[test]
fn deviation_own_variables() {
    let tree = script("/usr/bin/env; exec /usr/bin/sleep infinity", "pass_environment = false");
    let mut bed = start_with_deviation(Deviation::OwnVariables, "t/a", &tree);
    bed.wait("journalctl -o cat -u t-a | grep -q ^INVOCATION_ID=");
}

#[test]
fn deviation_user_manager() {
    let tree = script("exec sleep infinity", "user = \"nobody\"");
    let options = Options { scope: Scope::User, ..super::options() };
    let mut bed = Bed::up();
    let units = render_with_deviation(Deviation::UserManager, "t/a", &tree, options);
    bed.write(&units, "/etc/systemd/user");
    bed.sh("systemctl start user@0.service; export XDG_RUNTIME_DIR=/run/user/0; systemctl --user start t.service");
    bed.wait("systemctl --user -q is-active t-a.service");
    assert_eq!(bed.sh("stat -c %U /proc/$(systemctl --user show -P MainPID t-a.service)"), "root");
}

#[test]
fn deviation_socket_order() {
    let tree = script(
        "echo \"order $LISTEN_FDNAMES\"; exec sleep infinity",
        "listen = [{ name = \"z\", unix = \"/run/z\", mode = \"0666\" }, { name = \"a\", unix = \"/run/a\", mode = \"0666\" }]",
    );
    // Both sockets are passed under their names, in either order.
    let mut bed = start_with_deviation(Deviation::SocketOrder, "t/a", &tree);
    bed.wait("journalctl -o cat -u t-a | grep -qx 'order z:a\\|order a:z'");
}

#[test]
fn deviation_socket_starts() {
    let tree = script(
        "exec sleep infinity",
        "listen = [{ name = \"a\", unix = \"/run/a\", mode = \"0666\", lazy = true }]",
    );
    let mut bed = start_with_deviation(Deviation::SocketStarts, "t/a", &tree);
    bed.wait("systemctl -q is-active t-a.socket");
    bed.sh("systemctl stop t-a.service");
    bed.sh("python3 -c 'import socket; socket.socket(socket.AF_UNIX).connect(\"/run/a\")'");
    bed.wait(RUNS);
}

#[test]
fn deviation_one_argument() {
    let tree = "id = \"t\"\nstrategy = \"simple_one_for_one\"\n[template]\nid = \"w\"\n\
                command = [\"sh\", \"-c\", \"echo ${arg.one} ${arg.other}; exec sleep infinity\"]\n";
    let mut bed = start_with_deviation(Deviation::OneArgument, "t/w", tree);
    bed.sh("systemctl start t-w@x.service");
    bed.wait("systemctl -q is-active t-w@x.service");
    bed.wait("journalctl -o cat -u t-w@x.service | grep -qx 'x x'");
}

#[test]
fn deviation_leftovers_asked() {
    let text = "sh -c 'trap \": >/run/asked; exit\" TERM; touch /run/listens; while :; do sleep 0.05; done' & \
                until [ -e /run/listens ]; do sleep 0.05; done; kill -KILL $$";
    let tree =
        script(text, "stop = { kill = \"group\" }\nshutdown = \"5m\"\nrestart = \"temporary\"");
    let mut bed = start_with_deviation(Deviation::LeftoversAsked, "t/a", &tree);
    bed.wait("[ -e /run/asked ]");
}

#[test]
fn a_timer_reports_that_it_does_not_wait_for_the_process_group() {
    let bed = crate::support::bed::Bed::new();
    for (keys, is_reported) in [("", true), ("stop.kill = 'process'", false)] {
        let job = "id = 'a'\nkind = 'oneshot'\nschedule = 'daily'\ncommand = 'true'";
        bed.write("t.toml", &format!("id = 't'\n[[child]]\n{job}\n{keys}\n"));

        let report = bed.client_ok(&["units", "generate", "t.toml", "--json", "--mode=native"]);

        assert_eq!(report.contains("\"run-ends-early\""), is_reported, "{report}");
    }
}

#[test]
fn deviation_background_lives() {
    let tree = "id = \"t\"\n[[child]]\nid = \"a\"\nkind = \"oneshot\"\ncommand = [\"sh\", \"-c\", \"sleep 4711 &\"]\n";
    let mut bed = start_with_deviation(Deviation::BackgroundLives, "t/a", tree);
    bed.wait("systemctl -q is-active t-a && pgrep -fx 'sleep 4711'");
}

#[test]
fn deviation_no_deadline() {
    let deaf = "[[child.child]]\nid = \"a\"\ncommand = [\"sh\", \"-c\", \"trap '' TERM; touch /run/deaf; while :; do sleep 1; done\"]\nshutdown = \"3s\"\n";
    let tree = format!("id = \"t\"\n[[child]]\nid = \"s\"\nshutdown = \"1s\"\n{deaf}");
    let mut bed = start_with_deviation(Deviation::NoDeadline, "t/s", &tree);
    bed.wait("systemctl -q is-active t-s-a && [ -e /run/deaf ]");
    let before: f64 = bed.sh("cut -d' ' -f1 /proc/uptime").parse().expect("seconds");
    bed.sh("systemctl stop t-s");
    let after: f64 = bed.sh("cut -d' ' -f1 /proc/uptime").parse().expect("seconds");
    assert!(after - before > 2.5, "its own time, not that of its supervisor");
}

#[test]
fn deviation_no_exit_status() {
    let tree = format!("id = \"t\"\n{}", sleeper("a", "essential = true"));
    render_with_deviation(Deviation::NoExitStatus, "t/a", &tree, super::options());
}

#[test]
fn deviation_delay_is_fixed() {
    let tree = "id = \"t\"\n[[child]]\nid = \"p\"\nstrategy = \"simple_one_for_one\"\n[child.template]\nid = \"w\"\ncommand = [\"sleep\", \"infinity\"]\n";
    let units = render_with_deviation(Deviation::DelayIsFixed, "t/p/w", tree, super::options());
    assert!(units.iter().all(|(name, _)| !name.ends_with("-w-delay.service")));
}

#[test]
fn deviation_no_failover() {
    let mut plan = super::plan("t", &format!("id = \"t\"\n{}", sleeper("a", "")));
    plan.tree.root.exhausted = woodward_engine::spec::Exhausted::Failover;
    let rendering = super::render_with(&plan, &super::options());
    assert!(
        rendering.deviations.iter().any(|d| d.deviation == Deviation::NoFailover && d.path == "t")
    );
}

#[test]
fn deviation_timer_cannot_replace() {
    let keys = "kind = \"oneshot\"\nschedule = { every = \"1s\", overlap = \"replace\" }";
    let job = script(
        "echo start >>/run/runs; until [ -e /run/go ]; do sleep 0.1; done; echo end >>/run/runs",
        keys,
    );
    let clock = "[[child]]\nid = \"clock\"\nkind = \"oneshot\"\nschedule = \"*:*:*\"\n\
                 command = [\"sh\", \"-c\", \"test -e /run/runs && echo >>/run/ticks\"]\n";
    let mut bed =
        start_with_deviation(Deviation::TimerCannotReplace, "t/a", &format!("{job}{clock}"));
    bed.wait("test $(cat /run/ticks | wc -l) -ge 2");
    bed.sh("test $(wc -l </run/runs) = 1 && touch /run/go");
    bed.wait("test \"$(head -3 /run/runs | xargs)\" = 'start end start'");
    bed.sh("systemctl stop t.service");
    bed.wait("! systemctl -q is-active t-a.timer");
    bed.sh("rm /run/go /run/runs /run/ticks");
}

#[test]
fn deviation_timer_rules() {
    let job = sleeper(
        "a",
        "kind = \"oneshot\"\nschedule = { at = \"00:30\", zone = \"America/Santiago\" }",
    );
    let units = render_with_deviation(
        Deviation::TimerRules,
        "t/a",
        &format!("id = \"t\"\n{job}"),
        super::options(),
    );
    let (_, timer) = units.iter().find(|(name, _)| name == "t-a.timer").expect("it has a timer");
    let times = timer.lines().find_map(|line| line.strip_prefix("OnCalendar=")).expect(timer);
    let mut analyze = std::process::Command::new("systemd-analyze");
    analyze.env("TZ", "UTC").args(["calendar", "--base-time=2024-09-07 12:00:00 UTC", times]);
    let output = String::from_utf8(analyze.output().expect("systemd is installed").stdout)
        .expect("it is text");
    // Chile skipped the first hour of September 8, and systemd skips that day's run with it.
    assert!(output.contains("Next elapse: Mon 2024-09-09 03:30:00 UTC"), "{output}");
}

#[test]
fn deviation_no_dev_stdout() {
    let tree = script("name=stdout; echo >/dev/$name || echo cannot open; exec sleep infinity", "");
    let mut bed = start_with_deviation(Deviation::NoDevStdout, "t", &tree);
    bed.wait("journalctl -o cat -u t-a | grep -qx 'cannot open'");
}

#[test]
fn deviation_failed_after_stop() {
    let tree = script(
        "trap 'exit 1' TERM; touch /run/up; while :; do sleep 0.05; done",
        "shutdown = \"5m\"",
    );
    let mut bed = start_with_deviation(Deviation::FailedAfterStop, "t", &tree);
    bed.wait("systemctl -q is-active t-a && [ -e /run/up ]");
    assert_eq!(
        bed.sh_unchecked("systemctl stop t-a 2>/dev/null; systemctl is-failed t-a"),
        "failed"
    );
}

#[test]
fn deviation_failed_oneshot_runs_again() {
    let tree = script("echo >>/run/runs; exit 1", "kind = \"oneshot\"\nrestart = \"temporary\"");
    let mut bed = start_with_deviation(Deviation::FailedOneShotRunsAgain, "t/a", &tree);
    bed.wait("systemctl -q is-failed t-a");
    bed.sh_unchecked("systemctl restart t");
    bed.wait("[ $(wc -l </run/runs) = 2 ]");
}

#[test]
fn deviation_waits_for_parked() {
    let fails = "[[child]]\nid = \"f\"\nkind = \"oneshot\"\nrestart = \"temporary\"\ncommand = \"test -e /run/fixed\"\n";
    let tree = format!(
        "id = \"t\"\nstrategy = \"rest_for_one\"\n{}{fails}{}",
        sleeper("a", ""),
        sleeper("b", "")
    );
    let mut bed = start_with_deviation(Deviation::WaitsForParked, "t/f", &tree);
    // Both commands can return before `b` has given up its job and only waits.
    for command in ["systemctl start t.target", "systemctl restart t-a"] {
        bed.sh_unchecked(command);
        bed.wait(AT_REST);
    }
    assert_eq!(bed.sh("systemctl is-active t-a t-f t-b | xargs"), "active failed activating");
    bed.sh("touch /run/fixed; systemctl start t-f");
    bed.wait("systemctl -q is-active t-b");
}

#[test]
fn deviation_no_apply_first() {
    let tree = script("true", "kind = \"oneshot\"\napply_first = true");
    render_with_deviation(Deviation::NoApplyFirst, "t/a", &tree, super::options());
    let auto = Options { mode: woodward::internal::units::Mode::Auto, ..super::options() };
    let choices = super::render_with(&super::plan("t", &tree), &auto).choices;
    assert_eq!(choices[0].mode, woodward::internal::units::Mode::Supervised);
}
