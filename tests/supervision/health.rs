//! Tests of health checks with real processes: hung services are restarted, starved services get
//! one grace period, and checks are suspended while a dependency is down.

use serde_json::Value;

use crate::support::bed::{Bed, free_port, kill};
use crate::support::daemon::{daemon_pid, kill_the_daemon};

/// Returns a service that answers HTTP requests on `port`. If it is paused, its clients get no
/// response.
fn server(id: &str, port: u16, keys: &str) -> String {
    let text = format!(
        "import socketserver\nclass H(socketserver.BaseRequestHandler):\n    def handle(self):\n        \
         self.request.recv(999); self.request.sendall(b'HTTP/1.0 200 OK\\r\\n\\r\\n')\n\
         socketserver.TCPServer.allow_reuse_address = True\n\
         socketserver.ThreadingTCPServer(('127.0.0.1', {port}), H).serve_forever()\n"
    );
    format!(
        "[[child]]\nid = \"{id}\"\ncommand = [\"python3\", \"-c\", {text:?}]\n\
         ready = {{ http = \"http://127.0.0.1:{port}/\" }}\n{keys}\n"
    )
}

/// Returns the events of this kind for a path.
fn facts(bed: &Bed, path: &str, kind: &str) -> Vec<Value> {
    let output = bed.client(&["events", "--json", path]);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let all = text.lines().map(|line| serde_json::from_str::<Value>(line).expect("a fact a line"));
    all.filter(|fact| fact["path"] == path && fact["kind"] == kind).collect()
}

/// A health check that detects a hang in about six seconds, which leaves enough time for a service
/// that is merely slow.
const FREQUENT_CHECK: &str =
    "health = { every = \"200ms\", timeout = \"2s\", misses = 3, shutdown = \"brutal_kill\" }";
/// A timeout for services that must never be found unhealthy.
const LONG_TIMEOUT: &str = "health.timeout = \"1m\"";

#[test]
fn a_hung_service_is_restarted_with_exactly_its_restart_group() {
    let ports = [free_port(), free_port(), free_port()];
    let tree = format!(
        "id = \"t\"\nstrategy = \"rest_for_one\"\nintensity = 50\n[defaults]\n{FREQUENT_CHECK}\n{}{}{}",
        server("a", ports[0], LONG_TIMEOUT),
        server("b", ports[1], ""),
        server("c", ports[2], LONG_TIMEOUT),
    );
    let bed = Bed::up(&tree);
    let [a, b, c] = ["t/a", "t/b", "t/c"].map(|path| bed.pid(path));
    bed.wait("some good answers", |bed| bed.row("t/b")["health"]["good"].as_u64() > Some(2));
    kill(b, libc::SIGSTOP);
    bed.wait("b and c to restart", |bed| {
        bed.row("t/b")["restarts"] == 1 && bed.row("t/c")["restarts"] == 1
    });
    bed.wait_until_up();
    assert_eq!(bed.pid("t/a"), a, "a starts before b, so it keeps running");
    assert!(bed.pid("t/b") != b && bed.pid("t/c") != c);
    let sick = facts(&bed, "t/b", "sick");
    assert_eq!(sick.len(), 1);
    let text = sick[0]["text"].as_str().unwrap_or_default();
    let expected = format!(
        "its health check failed: http://127.0.0.1:{}/: no answer within 2s, 3 times",
        ports[1]
    );
    assert!(text.starts_with(&expected), "{text}");
    assert_eq!((facts(&bed, "t/a", "sick").len(), facts(&bed, "t/c", "sick").len()), (0, 0));
    let reason = bed.row("t/b")["reason"].clone();
    assert!(reason.as_str().is_some_and(|reason| reason.starts_with("health: http")), "{reason}");
    let why = bed.client(&["why", "t/b"]);
    let why = String::from_utf8_lossy(&why.stdout).into_owned();
    assert!(why.contains("failed its health check"), "{why}");
    bed.stop();
}

#[test]
fn a_paused_service_fails_its_tcp_check_although_linux_accepts() {
    let port = free_port();
    let text = format!(
        "import socket, time\nl = socket.create_server(('127.0.0.1', {port}))\ntime.sleep(1000)"
    );
    let tree = format!(
        "id = \"t\"\n[[child]]\nid = \"s\"\ncommand = [\"python3\", \"-c\", {text:?}]\n\
         ready = {{ tcp = \"127.0.0.1:{port}\" }}\n{FREQUENT_CHECK}\n"
    );
    let bed = Bed::up(&tree);
    kill(bed.pid("t/s"), libc::SIGSTOP);
    bed.wait("its restart", |bed| bed.row("t/s")["restarts"] == 1);
    assert_eq!(facts(&bed, "t/s", "sick").len(), 1);
    bed.stop();
}

#[test]
fn health_checks_are_suspended_until_a_dependency_is_back() {
    let ports = [free_port(), free_port()];
    // The health check of b probes a, so it fails while a is down, as a client of a would.
    let tree = format!(
        "id = \"t\"\norder = \"dependencies\"\nintensity = 50\n{}{}",
        server("a", ports[0], ""),
        server(
            "b",
            ports[1],
            &format!(
                "after = [\"a\"]\nhealth = {{ tcp = \"127.0.0.1:{}\", every = \"100ms\", timeout = \"1m\", misses = 2 }}",
                ports[0]
            )
        ),
    );
    let bed = Bed::up(&tree);
    let b = bed.pid("t/b");
    bed.wait("some good answers", |bed| bed.row("t/b")["health"]["good"].as_u64() > Some(2));
    assert!(bed.client(&["stop", "t/a"]).status.success());
    bed.wait("the checks of b to be suspended", |bed| {
        bed.row("t/b")["health"]["waits_for"] == "t/a"
    });
    assert_eq!(bed.row("t/b")["condition"], "degraded");
    assert_eq!(
        bed.row("t/b")["condition_reason"],
        "Its health checks fail because t/a is stopped."
    );
    assert!(bed.client(&["is-up", "t/b"]).status.success());
    let good = bed.row("t/b")["health"]["good"].clone();
    let suspended = facts(&bed, "t/b", "suspended");
    assert_eq!(suspended[0]["text"], "failed health checks do not restart it while t/a is down");
    assert!(bed.client(&["start", "t/a"]).status.success());
    bed.wait("b to be checked again", |bed| {
        bed.row("t/b")["health"]["good"].as_u64() > good.as_u64()
    });
    let count = |kind| facts(&bed, "t/b", kind).len();
    assert_eq!((count("suspended"), count("resumed"), count("sick")), (1, 1, 0));
    assert_eq!(bed.row("t/b")["condition"], "healthy");
    assert_eq!(bed.pid("t/b"), b);
    bed.stop();
}

/// Returns a service that sends `WATCHDOG=1` continuously and writes the count to the file `beats`.
/// Generation `g` goes silent when the file `mute-g` exists, and sends `WATCHDOG=trigger` when
/// `trigger-g` exists.
fn watchdog_service(id: &str, keys: &str) -> String {
    let text = "import os, socket, time\n\
         s = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)\n\
         s.setblocking(False)\n\
         def say(word):\n    \
             try: s.sendto(word, os.environ['NOTIFY_SOCKET'])\n    \
             except BlockingIOError: pass\n\
         g = os.environ['WOODWARD_GENERATION']\n\
         open('usec', 'w').write(os.environ['WATCHDOG_USEC'])\n\
         n = 0\n\
         f = open('beats', 'w')\n\
         while True:\n    \
             if not os.path.exists('mute-' + g): n += 1; say(b'WATCHDOG=1')\n    \
             if os.path.exists('trigger-' + g): say(b'WATCHDOG=trigger'); time.sleep(1000)\n    \
             f.seek(0); f.write(str(n)); f.flush()\n    \
             time.sleep(0.05)\n";
    // The watchdog starts at readiness, because Python can take seconds to start on a busy machine.
    let ready = "ready.file = \"usec\"";
    format!(
        "[[child]]\nid = \"{id}\"\ncommand = [\"python3\", \"-c\", {text:?}]\n{ready}\n{keys}\n"
    )
}

fn beats(bed: &Bed) -> u64 {
    bed.read("beats").trim().parse().unwrap_or(0)
}

#[test]
fn a_missed_or_triggered_watchdog_restarts_the_service() {
    let tree = format!(
        "id = \"t\"\nintensity = 50\n{}",
        watchdog_service("s", "health = { watchdog = \"3s\", shutdown = \"brutal_kill\" }")
    );
    let bed = Bed::up(&tree);
    bed.wait("signs of life", |bed| bed.row("t/s")["health"]["good"].as_u64() > Some(3));
    assert_eq!(bed.read("usec"), "3000000");
    let first = bed.generation("t/s");
    bed.write(&format!("mute-{first}"), "");
    bed.wait("another one", |bed| bed.generation("t/s") > first);
    let sick = facts(&bed, "t/s", "sick");
    // On a busy machine, the text also mentions a grace period.
    let text = sick[0]["text"].as_str().unwrap_or_default();
    assert!(text.starts_with("its health check failed: no WATCHDOG=1 within 3s"), "{text}");
    bed.wait("signs of life again", |bed| bed.row("t/s")["health"]["good"].as_u64() > Some(3));
    let second = bed.generation("t/s");
    bed.write(&format!("trigger-{second}"), "");
    bed.wait("a third one", |bed| bed.generation("t/s") > second);
    let sick = facts(&bed, "t/s", "sick");
    assert_eq!(sick[sick.len() - 1]["text"], "its health check failed: it sent WATCHDOG=trigger");
    bed.stop();
}

#[test]
fn a_paused_daemon_does_not_make_a_watchdog_expire() {
    let tree = format!("id = \"t\"\n{}", watchdog_service("s", "health = { watchdog = \"3s\" }"));
    let bed = Bed::up(&tree);
    bed.wait("signs of life", |bed| bed.row("t/s")["health"]["good"].as_u64() > Some(3));
    let daemon = daemon_pid(&bed).expect("a daemon runs");
    let before = beats(&bed);
    kill(daemon, libc::SIGSTOP);
    // Wait for more than three seconds, as measured by the service.
    bed.wait("many keep-alives while the daemon is paused", |bed| beats(bed) > before + 65);
    kill(daemon, libc::SIGCONT);
    let good = || bed.row("t/s")["health"]["good"].as_u64().unwrap_or(0);
    let heard = good();
    bed.wait("keep-alives to be received again", |_| good() > heard + 20);
    assert_eq!(facts(&bed, "t/s", "sick").len(), 0);
    assert_eq!(bed.row("t/s")["restarts"], 0);
    bed.stop();
}

#[test]
fn a_starved_service_gets_one_grace_period_as_root() {
    // The service stops updating its file, and runs four busy loops per CPU in its cgroup.
    let text = "import multiprocessing, os, time\n\
         def spin():\n    os.nice(19)\n    while True: pass\n\
         for _ in range(4 * os.cpu_count()): multiprocessing.Process(target=spin, daemon=True).start()\n\
         open('beat', 'w').close()\ntime.sleep(1000)\n";
    let tree = format!(
        "id = \"t\"\n[[child]]\nid = \"s\"\nrestart = \"temporary\"\ncommand = [\"python3\", \"-c\", {text:?}]\n\
         ready = {{ file = \"beat\" }}\n\
         health = {{ file = \"beat\", max_age = \"500ms\", every = \"1s\", misses = 4, shutdown = \"brutal_kill\" }}\n"
    );
    let bed = Bed::up(&tree);
    bed.wait("the end of it", |bed| !facts(bed, "t/s", "ended").is_empty());
    let starved = facts(&bed, "t/s", "starved");
    assert_eq!(starved.len(), 1, "{starved:?}");
    let text = starved[0]["text"].as_str().unwrap_or_default();
    assert!(text.contains("one grace period: ") && text.contains("it waited for CPU"), "{text}");
    let sick = facts(&bed, "t/s", "sick");
    assert_eq!(sick.len(), 1);
    assert!(sick[0]["at"].as_u64() > starved[0]["at"].as_u64());
    bed.stop();
}

#[test]
fn a_new_daemon_continues_the_health_checks() {
    let port = free_port();
    let tree = format!(
        "id = \"t\"\nintensity = 50\n[defaults]\n{FREQUENT_CHECK}\n{}",
        server("a", port, "")
    );
    let bed = Bed::up(&tree);
    let a = bed.pid("t/a");
    kill_the_daemon(&bed);
    bed.wait("good answers", |bed| bed.row("t/a")["health"]["good"].as_u64() > Some(1));
    assert_eq!(bed.pid("t/a"), a);
    kill(a, libc::SIGSTOP);
    bed.wait("another a", |bed| {
        bed.row("t/a")["pid"].as_i64().is_some_and(|pid| pid != i64::from(a))
    });
    bed.stop();
}

#[test]
fn reload_and_signal_follow_the_tree_file() {
    let shell = |trap: &str| {
        format!("[\"sh\", \"-c\", {:?}]", format!("{trap}touch up; while :; do sleep 0.05; done"))
    };
    let tree = format!(
        "id = \"t\"\n[defaults]\nready.file = \"up\"\nstop.kill = \"group\"\n\
         [[child]]\nid = \"a\"\ncommand = {}\nreload.signal = \"SIGHUP\"\n\
         [[child]]\nid = \"b\"\nready = false\ncommand = [\"sleep\", \"1000\"]\nreload.command = [\"sh\", \"-c\", \"echo $MAINPID > b\"]\n\
         [[child]]\nid = \"c\"\nready = false\ncommand = [\"sleep\", \"1000\"]\nreload.command = \"false\"\n\
         [[child]]\nid = \"d\"\nready = false\ncommand = [\"sleep\", \"1000\"]\n",
        shell("trap 'echo hup >> a' HUP; trap 'echo usr1 >> a' USR1; ")
    );
    let bed = Bed::up(&tree);
    let told = |args: &[&str]| {
        let output = bed.client(args);
        let text = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&text).into_owned())
    };
    let (code, text) = told(&["reload", "a"]);
    assert_eq!(code, Some(0), "{text}");
    bed.wait("the signal", |bed| bed.read("a") == "hup\n");
    let text = told(&["signal", "t/a", "USR1"]).1;
    assert!(text.contains("sent SIGUSR1") && !text.contains("is up"), "{text}");
    bed.wait("the other signal", |bed| bed.read("a") == "hup\nusr1\n");
    assert_eq!(told(&["reload", "b"]).0, Some(0));
    assert_eq!(bed.read("b").trim(), bed.pid("t/b").to_string());
    let (code, text) = told(&["reload", "c"]);
    assert!(
        code == Some(1) && text.contains("cannot reload t/c: false: exit 1"),
        "{code:?} {text}"
    );
    let (code, text) = told(&["reload", "d"]);
    assert!(code == Some(64) && text.contains("hint: add reload = "), "{code:?} {text}");
    let (code, text) = told(&["signal", "t", "SIGHUP"]);
    assert!(code == Some(64) && text.contains("it is not a service"), "{code:?} {text}");
    assert_eq!(facts(&bed, "t/a", "reloaded").len() + facts(&bed, "t/a", "signalled").len(), 2);
    bed.stop();
}

#[test]
fn checks_follow_each_other_at_the_retry_interval_after_a_miss() {
    // At the normal interval, the misses would take longer than any timeout of the tests.
    let bed = Bed::started(
        "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\nrestart = \"temporary\"\n\
         health = { unix = \"missing\", every = \"1s\", retry_every = \"1ms\", misses = 500 }\n\
         [[child]]\nid = \"b\"\ncommand = \"sleep 1000\"\n",
    );
    // A busy host gets a grace period, which uses the normal interval.
    bed.wait("a verdict", |bed| {
        ["sick", "starved"].iter().any(|kind| !facts(bed, "t/a", kind).is_empty())
    });
    bed.stop();
}
