//! Tests of the dispatcher with real processes. The keeper runs as a thread.

mod groups;

use tokio::sync::oneshot;
use woodward_engine::effect::TreeEnd;
use woodward_engine::{Reply, Verb};
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::view::{Row, State};

use super::testing::{TestRuntime, is_up, kill};
use super::{Handle, Input, Who};

const SLEEPERS: &str = r#"
id = "t"
[[child]]
id = "a"
command = ["sleep", "1000"]
[[child]]
id = "b"
command = ["sleep", "1000"]
"#;

#[tokio::test]
async fn a_worker_panic_is_recorded_and_the_service_keeps_running() {
    let bed = TestRuntime::start(SLEEPERS).await;
    bed.wait("both", is_up).await;
    let before = bed.row("t/a");
    for n in 1..=2 {
        bed.handle.inbox.post(Input::PanicWorker { path: "t/a".into() });
        let is_recorded = |handle: &Handle| {
            handle
                .record()
                .facts("t/a")
                .iter()
                .filter(|fact| fact.event_kind() == EventKind::WorkerFailed)
                .count()
                == n
        };
        bed.wait("the fact", is_recorded).await;
    }
    let after = bed.row("t/a");
    assert_eq!((after.pid, after.generation, after.restarts), (before.pid, before.generation, 0));
    kill(before.pid.unwrap());
    bed.wait("the restart", |handle| handle.view().row("t/a").is_some_and(|row| row.restarts == 1))
        .await;
    bed.wait("both again", is_up).await;
    assert!(bed.row("t/a").generation > before.generation);
    assert_eq!(bed.stop().await, [("t".to_owned(), TreeEnd::Stopped)]);
}

#[tokio::test]
async fn repeated_worker_panics_kill_and_restart_the_service() {
    let bed = TestRuntime::start(SLEEPERS).await;
    bed.wait("both", is_up).await;
    let before = bed.row("t/a");
    for n in 1..=4 {
        bed.handle.inbox.post(Input::PanicWorker { path: "t/a".into() });
        let is_recorded = |handle: &Handle| {
            handle
                .record()
                .facts("t/a")
                .iter()
                .filter(|fact| fact.event_kind() == EventKind::WorkerFailed)
                .count()
                == n
        };
        bed.wait("the fact", is_recorded).await;
    }
    bed.wait("the restart", |handle| handle.view().row("t/a").is_some_and(|row| row.restarts == 1))
        .await;
    bed.wait("both again", is_up).await;
    assert_ne!(bed.row("t/a").pid, before.pid);
    bed.stop().await;
}

#[tokio::test]
async fn a_lazy_service_listens_again_after_hooks_that_took_too_long() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("socket");
    let text = format!(
        r#"
id = "t"
[[child]]
id = "s"
listen = [{{ unix = "{}", lazy = true }}]
command = ["python3", "-c", "import socket; socket.socket(fileno=3).accept()"]
after_stop = [["sleep", "1000"]]
shutdown = "10ms"
"#,
        socket.display()
    );
    let bed = TestRuntime::start(&text).await;
    bed.wait("the socket", is_up).await;
    let _caller = std::os::unix::net::UnixStream::connect(&socket).unwrap();
    let is_recorded = |handle: &Handle| {
        let facts = handle.record().facts("t/s");
        facts.iter().any(|fact| fact.event_kind() == EventKind::HookFailed)
            && facts.iter().any(|fact| fact.event_kind() == EventKind::Rests)
    };
    bed.wait("its rest", is_recorded).await;
    assert_eq!(bed.row("t/s").restarts, 0);
    bed.stop().await;
}

#[tokio::test]
async fn no_event_of_today_needs_the_decoder_of_earlier_releases() {
    let check = |handle: &Handle, kind: &str| {
        let events = handle.record().facts("");
        assert!(events.iter().any(|event| event.kind == kind), "no {kind}: {events:?}");
        for event in events.iter() {
            assert!(!event.needs_fallback(), "{event:?}");
        }
    };

    let group =
        SLEEPERS.replace("id = \"t\"", "id = \"t\"\nstrategy = \"one_for_all\"\nintensity = 1");
    let bed = TestRuntime::start(&group).await;
    bed.wait("both", is_up).await;
    for verb in [Verb::Restart { only: true }, Verb::Stop { with_dependents: false }, Verb::Start] {
        bed.handle.request("t/b", verb, Who::default()).await.unwrap();
    }
    check(&bed.handle, "restart");
    bed.stop().await;

    // Each of these services fails until the tree gives up.
    for (keys, kind) in [
        ("command = 'false'", "dragged_along"),
        ("command = 'false'\nready = { notify = true }", "start_failed"),
        ("command = 'no-such-program'", "start_failed"),
        ("command = 'true'\nbefore_start = [['no-such-program']]", "start_failed"),
        ("command = 'sleep 1000'\nready = { notify = true, within = '100ms' }", "tree_ended"),
        (
            "command = 'sleep 1000'\nhealth = { exec = 'false', every = '100ms', misses = 1 }",
            "sick",
        ),
    ] {
        let bed = TestRuntime::start(&format!("{group}[[child]]\nid = 'c'\n{keys}")).await;
        let has_ended = |handle: &Handle| {
            handle.record().facts("t").iter().any(|it| it.event_kind() == EventKind::TreeEnded)
        };
        bed.wait(keys, has_ended).await;
        check(&bed.handle, kind);
        bed.ended.await.unwrap();
    }
}

#[tokio::test]
async fn the_view_is_published_before_a_reply_is_sent() {
    let bed = TestRuntime::start(SLEEPERS).await;
    bed.wait("both", is_up).await;
    for _ in 0..20 {
        let reply =
            bed.handle.request("t/a", Verb::Stop { with_dependents: false }, Who::default()).await;
        assert_eq!((reply.unwrap(), bed.row("t/a").state), (Reply::Ok, State::Stopped));
        let reply = bed.handle.request("t/a", Verb::Start, Who::default()).await;
        assert_eq!((reply.unwrap(), bed.row("t/a").state), (Reply::Ok, State::Up));
    }
    bed.stop().await;
}

#[tokio::test]
async fn the_view_catches_up_with_a_received_event() {
    let text = SLEEPERS.replace("[[child]]", "[[child]]\nbackoff = { immediate = 100 }");
    let bed = TestRuntime::start(&text.replace("id = \"t\"", "id = \"t\"\nintensity = 1000")).await;
    bed.wait("both", is_up).await;
    let mut facts = bed.handle.record().follow_facts();
    for _ in 0..20 {
        kill(bed.row("t/a").pid.unwrap());
        let ready = loop {
            let fact = facts.recv().await.unwrap();
            if fact.event_kind() == EventKind::Ready {
                break fact;
            }
        };
        bed.handle.wait_until_view_is_current().await;
        assert_eq!(
            (bed.row("t/a").generation, bed.row("t/a").state),
            (ready.generation, State::Up)
        );
    }
    bed.stop().await;
}

#[tokio::test]
async fn secrets_in_probes_are_masked_in_events_and_status() {
    let secrets = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(secrets.path(), "REDIS_PASSWORD=hunter2\n").unwrap();
    let keys = r#"
id = "t"
[[child]]
id = "a"
command = ["sleep", "1000"]
ready.exec = ["true", "${env.REDIS_PASSWORD}"]
health = { exec = ["false", "${env.REDIS_PASSWORD}"], every = "100ms", misses = 1 }
[[child]]
id = "b"
command = ["sleep", "1000"]
ready.exec = ["false", "${env.REDIS_PASSWORD}"]
"#;
    let bed = TestRuntime::start(&format!("environment_file = {:?}{keys}", secrets.path())).await;

    let is_recorded =
        |handle: &Handle, kind| handle.record().facts("t/a").iter().any(|fact| fact.kind == kind);
    bed.wait("the verdict", |handle| is_recorded(handle, "ready") && is_recorded(handle, "sick"))
        .await;
    let is_asked =
        |handle: &Handle| handle.view().row("t/b").is_some_and(|row| row.state == State::Starting);
    bed.wait("the one that is not ready", is_asked).await;
    let waits_for = bed.row("t/b").waits_for.unwrap_or_default();
    assert_eq!(waits_for.trim_end_matches(" (exit 1)"), "exec false (not shown)");

    let facts = bed.handle.record().facts("t/a");
    let facts =
        serde_json::to_string(&facts.iter().map(|fact| &**fact).collect::<Vec<_>>()).unwrap();
    assert!(facts.contains("true (not shown)") && facts.contains("false (not shown)"), "{facts}");
    let rows: Vec<Row> = bed.handle.view().rows().cloned().collect();
    let all = facts + &serde_json::to_string(&rows).unwrap();
    assert!(!all.contains("hunter2"), "{all}");

    bed.stop().await;
}

#[tokio::test]
async fn a_manually_stopped_tree_can_be_started_again() {
    let bed = TestRuntime::start(SLEEPERS).await;
    bed.wait("both", is_up).await;
    let reply =
        bed.handle.request("t", Verb::Stop { with_dependents: false }, Who::default()).await;
    assert_eq!(reply.unwrap(), Reply::Ok);
    assert_eq!(bed.row("t/a").pid, None);
    let reply = bed.handle.request("t", Verb::Start, Who::default()).await;
    assert_eq!(reply.unwrap(), Reply::Ok);
    bed.wait("both again", is_up).await;
    bed.stop().await;
}

#[tokio::test]
async fn an_instance_starts_from_its_template_and_is_removed_on_exit() {
    let text = r#"
id = "t"
[[child]]
id = "pool"
strategy = "simple_one_for_one"
[child.template]
id = "w"
restart = "temporary"
command = ["sleep", "${arg.time}"]
"#;
    let bed = TestRuntime::start(text).await;
    bed.wait("the pool", is_up).await;
    let missing = bed.handle.start_instance("t/pool", &[], Who::default()).await.unwrap_err();
    assert!(missing.to_string().starts_with("cannot start an instance of t/pool: "), "{missing}");
    let args = [("time".to_owned(), "1000".to_owned())];
    let reply = bed.handle.start_instance("t/pool", &args, Who::default()).await.unwrap();
    assert_eq!((reply, bed.row("t/pool/w#1").state), (Reply::Ok, State::Up));
    kill(bed.row("t/pool/w#1").pid.unwrap());
    bed.wait("its end", |handle| handle.view().row("t/pool/w#1").is_none()).await;
    bed.stop().await;
}

impl TestRuntime {
    /// Makes the dispatcher panic in the middle of a turn.
    fn inject_panic(&self, path: &str) {
        self.handle.inbox.post(Input::PanicDispatcher { path: path.into() });
    }

    fn failures(handle: &Handle) -> usize {
        handle
            .record()
            .facts("")
            .iter()
            .filter(|fact| fact.event_kind() == EventKind::KernelFailed)
            .count()
    }

    async fn wait_for_failures(&self, n: usize) {
        self.wait("the fact", |handle| TestRuntime::failures(handle) == n).await;
    }
}

fn tree_of_sleepers(n: usize, keys: &str) -> String {
    let child =
        |n: usize| format!("[[child]]\nid = \"w{n}\"\ncommand = [\"sleep\", \"1000\"]\n{keys}\n");
    let children: String = (0..n).map(child).collect();
    format!("id = \"t\"\nintensity = 5\nperiod = \"1h\"\n{children}")
}

// This test needs more descriptors than many users may open.
#[cfg(feature = "all-tests")]
#[tokio::test]
async fn a_thousand_services_survive_a_dispatcher_panic() {
    let bed = TestRuntime::with_state_log(&tree_of_sleepers(1000, "")).await;
    bed.wait("all", is_up).await;
    let processes = || -> Vec<_> {
        let view = bed.handle.view();
        view.rows().map(|row| (row.path.clone(), row.pid, row.generation, row.restarts)).collect()
    };
    let before = processes();
    let version = bed.handle.view().version;
    bed.inject_panic("t/w7");
    bed.wait_for_failures(1).await;
    bed.wait("the view", |handle| handle.view().version > version && is_up(handle)).await;
    assert_eq!(processes(), before);
    // The input that caused the panic was skipped, so the path is not held.
    assert!(bed.row("t/w7").held.is_none());
    kill(bed.row("t/w7").pid.unwrap());
    bed.wait("the restart", |handle| {
        handle.view().row("t/w7").is_some_and(|row| row.restarts == 1)
    })
    .await;
    bed.wait("all again", is_up).await;
    assert_eq!(bed.stop().await, [("t".to_owned(), TreeEnd::Stopped)]);
}

#[tokio::test]
async fn inputs_before_a_panic_in_the_same_turn_take_effect() {
    let bed = TestRuntime::with_state_log(&tree_of_sleepers(3, "")).await;
    bed.wait("all", is_up).await;
    let handle = bed.handle.clone();
    let who = Who { by: "ada".to_owned(), text: None };
    let path = Box::from("t/w1");
    let verb = Verb::Hold { until: None };
    let (answer, answered) = oneshot::channel();
    // Nothing is awaited between these two inputs, so one turn handles both.
    handle.inbox.post(Input::Request { path, verb, who, answer });
    bed.inject_panic("t/w2");
    bed.wait_for_failures(1).await;
    bed.wait("the view", |handle| {
        is_up(handle) && handle.view().row("t/w1").unwrap().held.is_some()
    })
    .await;
    assert_eq!(answered.await.unwrap(), Reply::Ok);
    assert!(bed.row("t/w2").held.is_none());
    assert_eq!(bed.stop().await, [("t".to_owned(), TreeEnd::Stopped)]);
}

#[tokio::test]
async fn holds_restart_counts_and_backoffs_survive_a_dispatcher_panic() {
    let keys = "backoff = { immediate = 1, first = \"1h\", max = \"1h\" }";
    let bed = TestRuntime::with_state_log(&tree_of_sleepers(4, keys)).await;
    bed.wait("all", is_up).await;

    for restarts in 1..=2 {
        kill(bed.row("t/w0").pid.unwrap());
        bed.wait("what follows", |handle| {
            let row = handle.view().row("t/w0").unwrap().clone();
            row.state == State::Backoff || (row.restarts == restarts && row.pid.is_some())
        })
        .await;
    }

    let who = || Who { by: "ada".to_owned(), text: Some("measuring".to_owned()) };
    bed.handle.request("t/w1", Verb::Hold { until: None }, who()).await.unwrap();
    bed.handle.request("t/w2", Verb::Stop { with_dependents: false }, who()).await.unwrap();
    let rows = || bed.handle.view().rows().cloned().collect::<Vec<_>>();
    let before = rows();
    assert_eq!(bed.row("t/w0").state, State::Backoff);

    bed.inject_panic("t/w3");
    bed.wait_for_failures(1).await;
    bed.handle.request("t/w3", Verb::Release, Who::default()).await.unwrap();

    // Timestamps are converted between two clocks, so they can differ slightly.
    let plain = |rows: Vec<Row>| -> Vec<Row> {
        rows.into_iter().map(|row| Row { next: None, since: String::new(), ..row }).collect()
    };
    assert_eq!(plain(rows()), plain(before));
    assert_eq!(bed.row("t/w1").held.unwrap().by, "ada");
    bed.stop().await;
}

#[tokio::test]
async fn services_survive_a_dispatcher_panic_without_a_state_log() {
    let bed = TestRuntime::start(&tree_of_sleepers(10, "")).await;
    bed.wait("all", is_up).await;
    let pids =
        |bed: &TestRuntime| -> Vec<_> { bed.handle.view().rows().map(|row| row.pid).collect() };
    let before = pids(&bed);
    bed.inject_panic("t");
    bed.wait_for_failures(1).await;
    bed.wait("all again", is_up).await;
    assert_eq!(pids(&bed), before);
    bed.stop().await;
}

/// Returns whether the process at `path` has started to ignore SIGTERM.
fn ignores_sigterm(handle: &Handle, path: &str) -> bool {
    let pid = handle.view().row(path).and_then(|row| row.pid);
    let status = pid.and_then(|pid| std::fs::read_to_string(format!("/proc/{pid}/status")).ok());
    let ignored = status
        .as_deref()
        .and_then(|text| text.lines().find_map(|line| line.strip_prefix("SigIgn:")));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    ignored.is_some_and(|mask| mask >> (libc::SIGTERM - 1) & 1 == 1)
}

#[tokio::test]
async fn a_pending_request_fails_when_the_dispatcher_panics() {
    let tree = tree_of_sleepers(1, "").replace(
        "\"sleep\", \"1000\"",
        "\"sh\", \"-c\", \"trap '' TERM; while :; do sleep 1; done\"",
    );
    let bed = TestRuntime::with_state_log(&tree).await;
    bed.wait("it", |handle| is_up(handle) && ignores_sigterm(handle, "t/w0")).await;
    let handle = bed.handle.clone();
    let asked = tokio::spawn(async move {
        handle.request("t/w0", Verb::Stop { with_dependents: false }, Who::default()).await
    });
    bed.wait("the stop", |handle| handle.view().row("t/w0").unwrap().state == State::Stopping)
        .await;
    bed.inject_panic("t");
    asked.await.unwrap().unwrap_err();
    // The stop is still in progress after the panic.
    bed.handle.kill_all();
    bed.wait("its end", |handle| handle.view().row("t/w0").unwrap().state == State::Stopped).await;
    bed.stop().await;
}

#[tokio::test]
async fn repeated_dispatcher_panics_stop_the_daemon() {
    let mut bed = TestRuntime::with_state_log(&tree_of_sleepers(2, "")).await;
    bed.wait("both", is_up).await;
    let pids: Vec<i32> = bed.handle.view().rows().filter_map(|row| row.pid).collect();
    for _ in 0..3 {
        bed.inject_panic("t");
    }
    (&mut bed.ended).await.unwrap_err();
    assert_eq!(TestRuntime::failures(&bed.handle), 3);
    bed.handle.request("t", Verb::Release, Who::default()).await.unwrap_err();
    // The services are still running, and no supervisor is left to stop them.
    pids.into_iter().for_each(kill);
}
