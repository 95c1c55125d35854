//! Tests of what an embedded tree reports to its program and on its socket, and of what it accepts.

use std::ffi::OsStr;
use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::process::Command;
use tracing::span::{Attributes, Id, Record};
use woodward::embed::{
    AutoShutdown, Backoff, Builder, Context, Probe, Restart, Service, Shutdown, State, Supervisor,
    Task, TreeEnd, TreeError, check,
};

use crate::harness::{finish, idle_task, next_event, row_when, start, tests};
use crate::wait::timeout;

tests![
    a_tree_that_gives_up_is_an_error_and_is_logged,
    a_failed_cleanup_is_logged_as_a_warning,
    a_start_is_logged_as_one_line_for_each_child,
    a_task_is_described_in_its_own_words,
    waiting_succeeds_only_if_nothing_failed,
    a_subscription_before_the_start_ends_if_the_start_fails,
    a_slow_consumer_learns_how_many_events_it_missed,
    a_stopped_or_dropped_task_is_reported_as_such,
    short_paths_name_children,
    the_socket_answers_why_logs_events_and_restart,
    a_failover_group_is_refused,
    a_probe_can_be_a_health_check,
    bytes_that_are_not_utf8_reach_a_service_unchanged,
];

#[derive(Debug, thiserror::Error)]
#[error("cannot slew")]
struct SlewError(#[source] std::io::Error);

async fn slew(_: Context) -> Result<(), SlewError> {
    Err(SlewError(std::io::Error::other("the serial line is gone")))
}

/// A `tracing` subscriber that collects woodward's events as lines.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<String>>);

impl tracing::Subscriber for Collector {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        metadata.target() == "woodward::events"
    }

    fn event(&self, event: &tracing::Event<'_>) {
        let mut text = self.0.lock().expect("the log is intact");
        let _ = write!(text, "\n{}", event.metadata().level());
        event.record(&mut |field: &tracing::field::Field, value: &dyn std::fmt::Debug| {
            let _ = write!(text, " {field}={value:?}");
        });
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

async fn a_tree_that_gives_up_is_an_error_and_is_logged() {
    let collector = Collector::default();
    let _default = tracing::subscriber::set_default(collector.clone());
    let inner = Supervisor::new("s").intensity(0, timeout()).child(Task::from_fn("mount", slew));
    let mut builder = Builder::new(Supervisor::new("t").intensity(0, timeout()).child(inner));
    let mut events = builder.events();
    let error =
        builder.start().await.expect("the tree starts").finish().await.expect_err("it gives up");
    let cause = "cannot slew: the serial line is gone";
    assert_eq!(
        error.to_string(),
        format!("t gave up: t/s/mount: {cause}, and the restart limit is 0")
    );
    assert!(matches!(error.tree, Some(TreeError::GaveUp { end: TreeEnd::GaveUp, .. })));

    let first = events.next().await.expect("an event");
    assert_eq!((&*first.path, &*first.kind), ("t", "starting"));
    assert_eq!(next_event(&mut events, "t/s/mount", "ended").await.word("error"), Some(cause));
    next_event(&mut events, "t", "tree_ended").await;
    while events.next().await.is_some() {}
    assert_eq!(events.missed(), 0);

    let log = collector.0.lock().expect("the log is intact").clone();
    for line in [
        "\nDEBUG message=starting path=\"t\"".to_owned(),
        format!(
            "\nWARN message=ended: crash, {cause} path=\"t/s/mount\" kind=\"ended\" generation="
        ),
        "\nERROR message=tree ended: it gave up".to_owned(),
    ] {
        assert!(log.contains(&line), "{line} is not in {log}");
    }
}

async fn a_failed_cleanup_is_logged_as_a_warning() {
    let collector = Collector::default();
    let _default = tracing::subscriber::set_default(collector.clone());
    let dome = Task::new("dome", |task| async move {
        task.stopped().await;
        Err("the shutter is jammed".into())
    });
    let running = Builder::new(Supervisor::new("t").child(dome)).start().await.expect("it starts");
    assert!(running.ready().await);

    assert_eq!(running.stop().await, Ok(TreeEnd::Stopped));

    let log = collector.0.lock().expect("the log is intact").clone();
    assert!(
        log.contains("\nWARN message=ended: crash, the shutter is jammed path=\"t/dome\""),
        "{log}"
    );
}

async fn a_start_is_logged_as_one_line_for_each_child() {
    let collector = Collector::default();
    let _default = tracing::subscriber::set_default(collector.clone());
    let checked = idle_task("checked").ready(check(|| async { Ok::<(), String>(()) }), timeout());
    let notifying = Task::new("notifying", |task| async move {
        task.ready();
        task.stopped().await;
        Ok(())
    });
    let inner = Supervisor::new("s").child(checked).child(notifying.notifies(timeout()));
    finish(
        start(Supervisor::new("t").child(Service::new("a", ["sleep", "1000"])).child(inner)).await,
    )
    .await;

    let log = collector.0.lock().expect("the log is intact").clone();
    let shown =
        log.lines().filter_map(|line| line.strip_prefix("INFO message=")?.split(" kind=").next());
    let lines: Vec<&str> = shown.take_while(|line| !line.starts_with("asked to stop")).collect();
    let expected = [
        r#"ready path="t/a""#,
        r#"ready: check passed path="t/s/checked""#,
        r#"ready path="t/s/notifying""#,
        r#"ready path="t/s""#,
        r#"ready path="t""#,
    ];
    assert_eq!(lines, expected, "{log}");
}

async fn a_task_is_described_in_its_own_words() {
    let soon = Duration::from_millis(10);
    let failing =
        check(|| async { Err::<(), _>("the motor has stalled") }).every(soon).timeout(timeout());
    for (task, expected) in [
        (idle_task("a").watchdog(soon), "its health check failed: no call of alive() within 10ms"),
        (
            idle_task("a").health(failing.misses(1)),
            "its health check failed: the motor has stalled",
        ),
    ] {
        let mut builder = Builder::new(Supervisor::new("t").child(task));
        let mut events = builder.events();
        let running = builder.start().await.expect("the tree starts");

        let text = next_event(&mut events, "t/a", "sick").await.text;
        assert!(text.starts_with(expected), "{text}");
        running.stop().await.expect("the tree stops");
    }
}

async fn waiting_succeeds_only_if_nothing_failed() {
    let running =
        Builder::new(Supervisor::new("t").child(idle_task("a"))).start().await.expect("it starts");
    let control = running.control();
    tokio::join!(running.finish(), async { control.shut_down() }).0.expect("nothing fails");

    let job = Task::new("job", |_| async { Ok(()) }).restart(Restart::Transient).significant();
    let tree = Supervisor::new("t").auto_shutdown(AutoShutdown::AnySignificant).child(job);
    Builder::new(tree).start().await.expect("it starts").finish().await.expect("nothing fails");

    let file = tempfile::NamedTempFile::new().expect("a file");
    let text =
        "id = 't'\n[[child]]\nid = 'job'\nkind = 'task'\nrestart = 'temporary'\nessential = true\n";
    std::fs::write(file.path(), text).expect("the file is writable");
    let read = || Builder::read(file.path()).expect("the tree is valid");
    let running = read().task("job", |_| async { Ok(()) }).start().await.expect("it starts");
    running.finish().await.expect("nothing fails");
    let running = read().task_fn("job", slew).start().await.expect("it starts");
    let error = running.finish().await.expect_err("the essential child failed").to_string();
    assert!(error.contains("t/job: cannot slew: the serial line is gone"), "{error}");
}

async fn a_subscription_before_the_start_ends_if_the_start_fails() {
    let mut builder =
        Builder::new(Supervisor::new("t").child(Service::new("a", ["no-such-program"])));
    let mut events = builder.events();
    assert!(builder.start().await.is_err());
    assert!(next_event(&mut events, "t/a", "start_failed").await.text.contains("not found"));
    while events.next().await.is_some() {}

    let mut builder = Builder::new(Supervisor::new("not valid"));
    let mut events = builder.events();
    assert!(builder.start().await.is_err());
    assert_eq!(events.next().await, None);
}

async fn a_slow_consumer_learns_how_many_events_it_missed() {
    let tree =
        (0..400).fold(Supervisor::new("t"), |tree, n| tree.child(idle_task(&format!("a{n}"))));
    let running = Builder::new(tree).start().await.expect("the tree starts");
    assert!(running.ready().await);
    let mut events = running.events();
    running.restart("a0").await.expect("it restarts");
    let first = events.next().await.expect("an event").seq;
    running.restart("t").await.expect("it restarts");
    running.stop().await.expect("the tree stops");
    let (mut last, mut received) = (first, 0);
    while let Some(event) = events.next().await {
        (last, received) = (event.seq, received + 1);
    }
    assert!(events.missed() > 0);
    assert_eq!(received + events.missed(), last - first);
}

async fn a_stopped_or_dropped_task_is_reported_as_such() {
    let deaf = Task::new("deaf", |_| std::future::pending())
        .shutdown(Shutdown::Time(Duration::from_millis(10)));
    let polite = idle_task("polite").shutdown(Shutdown::Infinity);
    let mut builder = Builder::new(Supervisor::new("t").child(polite).child(deaf));
    let mut events = builder.events();
    let running = builder.start().await.expect("the tree starts");
    assert!(running.ready().await);
    running.stop().await.expect("the tree stops");
    let mut lines = Vec::new();
    while let Some(event) = events.next().await {
        if event.path != "t" && (event.is_report() || ["killed", "ended"].contains(&&*event.kind)) {
            lines.push(format!("{}: {}", event.path, event.text));
        }
    }
    let expected = [
        "t/deaf: killed: the task is cancelled",
        "t/deaf: ended: killed",
        "t/deaf: report: shutdown_error, killed",
        "t/polite: ended: shutdown",
    ];
    assert_eq!(lines, expected);
}

async fn short_paths_name_children() {
    let axis = |id| Supervisor::new(id).child(idle_task("motor"));
    let tree = Supervisor::new("t").child(axis("azimuth")).child(axis("elevation"));
    let running = Builder::new(tree).start().await.expect("the tree starts");
    running.restart("azimuth/motor").await.expect("the path is unique");
    running.start_child("elevation", idle_task("brake")).await.expect("the path is unique");
    running.remove_child("brake").await.expect("the path is unique");
    for (path, why) in [
        ("motor", "it matches both t/azimuth/motor and t/elevation/motor; use a longer path"),
        ("azimut", "there is no such child; did you mean t/azimuth?"),
        ("t/dome", "there is no such child"),
    ] {
        assert_eq!(running.restart(path).await.expect_err("the path is wrong").why, why);
    }
    running.stop().await.expect("the tree stops");
}

/// `make embed-check` runs this against the socket of a build without default features.
async fn the_socket_answers_why_logs_events_and_restart() {
    let directory = tempfile::tempdir().expect("a directory");
    let socket = directory.path().join("sock");
    let hour = Duration::from_secs(3600);
    let once = Backoff { immediate: 0, first: hour, max: hour, ..Backoff::default() };
    let driver = Service::new("driver", ["sh", "-c", "echo listening; exec sleep 1000"])
        .ready(Probe::Log("listening".to_owned()), timeout());
    let tree = Supervisor::new("t").child(driver).child(Task::from_fn("mount", slew).backoff(once));
    let running = Builder::new(tree).socket(&socket).start().await.expect("the tree starts");
    row_when(&running, "t/mount", |row| row.state == State::Backoff).await;
    let before = running.status().row("t/driver").and_then(|row| row.pid);
    for (arguments, expected) in [
        (&["why", "mount"][..], "serial"),
        (&["status"], "slew:"),
        (&["logs", "driver"], "listening"),
        (&["events", "mount"], "ended: crash"),
        (&["restart", "driver"], "driver"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_woodward"));
        command
            .args(arguments)
            .env("WOODWARD_SOCKET", &socket)
            .env("WOODWARD_SETTINGS", "/dev/null");
        let output = command.output().await.expect("woodward runs");
        let text = String::from_utf8_lossy(&output.stdout);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(text.contains(expected), "{arguments:?}: {text}{errors}");
        // `status` reports the crashed task in its exit code.
        assert!(
            output.status.success() || arguments == ["status"],
            "{arguments:?}: {text}{errors}"
        );
    }
    // Without default features, the program has no `apply` command.
    if cfg!(feature = "full") {
        let mut apply = Command::new(env!("CARGO_BIN_EXE_woodward"));
        apply.arg("apply").env("WOODWARD_SOCKET", &socket).env("WOODWARD_SETTINGS", "/dev/null");
        let output = apply.output().await.expect("woodward runs");
        assert!(
            String::from_utf8_lossy(&output.stderr)
                .contains("the program that embeds woodward defines it")
        );
        assert_eq!(output.status.code(), Some(64));
    }
    let after = running.status().row("t/driver").and_then(|row| row.pid);
    assert!(after.is_some() && after != before);
    running.stop().await.expect("the tree stops");
}

async fn a_failover_group_is_refused() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let text = "id = 't'\n[failover]\nnodes = ['a', 'b']\n[[child]]\nid = 'camera'\ncommand = 'sleep 1000'\n";
    std::fs::write(file.path(), text).expect("the file is writable");
    let read = Builder::read(file.path());
    if cfg!(feature = "full") {
        let started = read.expect("the tree is valid").start().await;
        let error = started.map(drop).expect_err("the tree is refused").to_string();
        assert!(
            error.starts_with("cannot build t: an embedded tree cannot have a [failover] table"),
            "{error}"
        );
    } else {
        let error = read.map(drop).expect_err("the file is refused").to_string();
        assert!(error.contains("this build has no cluster support"), "{error}");
    }
}

async fn a_probe_can_be_a_health_check() {
    let start =
        |probe| Builder::new(Supervisor::new("t").child(idle_task("a").health(probe))).start();
    let running = start(Probe::Exec(vec!["true".to_owned()])).await.expect("the tree starts");
    crate::harness::row_when(&running, "t/a", |row| row.health.is_some()).await;
    running.stop().await.expect("the tree stops");
    let error = start(Probe::Notify).await.map(drop).expect_err("the tree is refused").to_string();
    assert!(
        error.starts_with("cannot build t/a: its health check must be a probe that can be"),
        "{error}"
    );
}

const LATIN_1: &[u8] = b"M\xfcnchen";

/// The program of the next test. Its service writes an inherited variable, a variable of its own
/// and an argument to a file in its working directory.
pub async fn copy_bytes(directory: &Path) -> crate::Outcome {
    let service = Service::program("copy", Path::new("/bin/sh"))
        .args(["-c", r#"printf '%s %s %s' "$INHERITED" "$OWN" "$0" >copy"#])
        .arg(OsStr::from_bytes(LATIN_1))
        .env("OWN", OsStr::from_bytes(LATIN_1))
        .working_directory(directory);
    let tree = Supervisor::new("t")
        .auto_shutdown(AutoShutdown::AnySignificant)
        .child(service.restart(Restart::Transient).significant());
    Ok(Builder::new(tree).start().await?.finish().await?)
}

async fn bytes_that_are_not_utf8_reach_a_service_unchanged() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut host = Command::new(std::env::current_exe().expect("this program"));
    host.args(["host", "bytes"]).arg(directory.path()).env("INHERITED", OsStr::from_bytes(LATIN_1));
    assert!(host.kill_on_drop(true).status().await.expect("it runs").success());
    let copy = std::fs::read(directory.path().join("copy")).expect("the service has written it");
    assert_eq!(copy, [LATIN_1; 3].join(&b' '));
}
