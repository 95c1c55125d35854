//! Tests of trees that are embedded in the test process. Their keeper is a thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use super::*;

async fn start(tree: Supervisor) -> Running {
    Builder::new(tree).start().await.unwrap()
}

fn row(running: &Running, path: &str) -> Row {
    running.handle().view().row(path).unwrap().clone()
}

async fn wait(running: &Running, what: &str, condition: impl Fn(&Running) -> bool) {
    let mut statuses = running.control().statuses();
    let seen = async {
        while !condition(running) {
            statuses.next().await;
        }
    };
    if tokio::time::timeout(crate::wait::timeout(), seen).await.is_err() {
        panic!("waited in vain for {what}: {:?}", running.handle().view());
    }
}

/// Returns a task that runs until it is requested to stop.
fn idle_task(id: &str) -> Task {
    Task::new(id, |task: Context| async move {
        task.stopped().await;
        Ok(())
    })
}

/// Returns a task that crashes at its first start and then runs until it is requested to stop.
fn crashes_once(id: &str, crash: impl Fn() -> Outcome + Send + Sync + 'static) -> Task {
    let starts = AtomicU32::new(0);
    let crash = Arc::new(crash);
    Task::new(id, move |task: Context| {
        let first = starts.fetch_add(1, Ordering::SeqCst) == 0;
        let crash = crash.clone();
        async move {
            if first {
                return crash();
            }
            task.stopped().await;
            Ok(())
        }
    })
}

#[tokio::test]
async fn tasks_and_services_follow_the_same_restart_rules() {
    let tree = Supervisor::new("t")
        .strategy(Strategy::OneForAll)
        .intensity(3, Duration::from_secs(60))
        .child(Service::new("service", ["sleep", "1000"]))
        .child(idle_task("task"));
    let running = start(tree).await;
    assert!(running.ready().await);
    let (service, task) = (row(&running, "t/service"), row(&running, "t/task"));
    assert_eq!((task.kind, task.pid), (Kind::Task, None));
    nix::sys::signal::kill(
        nix::unistd::Pid::from_raw(service.pid.unwrap()),
        nix::sys::signal::SIGKILL,
    )
    .unwrap();
    wait(&running, "both again", |running| {
        let new = |path: &str, old: u64| {
            let row = row(running, path);
            row.state == State::Up && row.generation > old
        };
        new("t/service", service.generation) && new("t/task", task.generation)
    })
    .await;
    assert_eq!(running.stop().await, Ok(TreeEnd::Stopped));
}

#[tokio::test]
async fn a_task_error_or_panic_is_a_crash_with_a_reason() {
    async fn check(crash: impl Fn() -> Outcome + Send + Sync + 'static, reason: &str) {
        let running = start(Supervisor::new("t").child(crashes_once("task", crash))).await;
        wait(&running, "the restart", |running| {
            let row = row(running, "t/task");
            row.restarts == 1 && row.state == State::Up
        })
        .await;
        let facts = running.handle().record().facts("t/task");
        assert!(facts.iter().any(|fact| fact.text.contains(reason)), "{reason}: {facts:?}");
        running.stop().await.unwrap();
    }
    check(|| Err("no light".into()), "no light").await;
    check(|| panic!("a fault on purpose"), "panicked: a fault on purpose").await;
}

#[tokio::test]
async fn a_task_that_does_not_stop_is_dropped() {
    struct Held(Arc<AtomicU32>);
    impl Drop for Held {
        fn drop(&mut self) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }
    let dropped = Arc::new(AtomicU32::new(0));
    let held = dropped.clone();
    let deaf = Task::new("deaf", move |_| {
        let held = Held(held.clone());
        async move {
            let _held = held;
            std::future::pending().await
        }
    });
    let running =
        start(Supervisor::new("t").child(deaf.shutdown(Shutdown::Time(Duration::from_millis(50)))))
            .await;
    assert!(running.ready().await);
    assert_eq!(running.stop().await, Ok(TreeEnd::Stopped));
    assert_eq!(dropped.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_task_reports_its_own_readiness_and_status() {
    let (go, gone) = tokio::sync::watch::channel(false);
    let slow = Task::new("slow", move |task: Context| {
        let mut gone = gone.clone();
        async move {
            task.status("warming up");
            gone.wait_for(|gone| *gone).await?;
            task.ready();
            task.stopped().await;
            Ok(())
        }
    });
    let tree = Supervisor::new("t")
        .child(slow.notifies(crate::wait::timeout()))
        .child(idle_task("next").after(["slow"]));
    let running = start(tree).await;
    wait(&running, "its words", |running| {
        row(running, "t/slow").status_text.as_deref() == Some("warming up")
    })
    .await;
    assert_eq!(row(&running, "t/slow").state, State::Starting);
    assert_eq!(row(&running, "t/next").state, State::Waiting);
    go.send_replace(true);
    assert!(running.ready().await);
    running.stop().await.unwrap();
}

#[tokio::test]
async fn a_tree_terminates_on_giving_up_or_when_a_significant_child_finishes() {
    let bad = Task::new("bad", |_| async { Err("always".into()) });
    let mut running =
        start(Supervisor::new("t").intensity(2, crate::wait::timeout()).child(bad)).await;
    assert_eq!(running.ended().await, Ok(TreeEnd::GaveUp));
    let done = Task::new("done", |_| async { Ok(()) }).restart(Restart::Transient).significant();
    let tree = Supervisor::new("t")
        .auto_shutdown(AutoShutdown::AnySignificant)
        .child(idle_task("other"))
        .child(done);
    let mut running = start(tree).await;
    assert_eq!(running.ended().await, Ok(TreeEnd::Shutdown));
}

#[tokio::test]
async fn a_tree_that_has_already_terminated_can_be_stopped() {
    let bad = Task::new("bad", |_| async { Err("always".into()) });
    let mut running = start(Supervisor::new("t").child(bad)).await;
    assert_eq!(
        (running.ended().await, running.ended().await),
        (Ok(TreeEnd::GaveUp), Ok(TreeEnd::GaveUp))
    );
    assert_eq!(running.stop().await, Ok(TreeEnd::GaveUp));
}

#[tokio::test]
async fn a_stopped_tree_leaves_no_open_files_in_the_program() {
    let running =
        start(Supervisor::new("t").child(Service::new("service", ["sleep", "1000"]))).await;
    let pid = row(&running, "t/service").pid.unwrap();
    let output = std::fs::read_link(format!("/proc/{pid}/fd/1")).unwrap();
    let state = output.to_str().unwrap().split("/log/").next().unwrap().to_owned();
    let opened = || {
        let all = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
        let mut files = all.filter_map(|entry| std::fs::read_link(entry.path()).ok());
        files.find(|file| file.starts_with(&state))
    };
    assert!(opened().is_some(), "{state}");
    assert_eq!(running.stop().await, Ok(TreeEnd::Stopped));
    // The threads that write the history and logs exit asynchronously.
    let closed = async {
        while opened().is_some() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    if tokio::time::timeout(crate::wait::timeout(), closed).await.is_err() {
        panic!("still open: {:?}", opened());
    }
}

#[tokio::test]
async fn start_reports_the_child_that_failed_and_why() {
    let tree = Supervisor::new("t")
        .child(idle_task("task"))
        .child(Supervisor::new("s").child(Service::new("mount", ["no-such-program"])));
    match Builder::new(tree).start().await {
        Err(StartError::First { path, why }) => {
            assert_eq!(path, "t/s/mount");
            assert!(why.starts_with("no-such-program: not found in "), "{why}");
        }
        other => panic!("{:?}", other.map(drop)),
    }
}

#[tokio::test]
async fn the_control_is_available_before_start_returns() {
    let (steer, steered) = std::sync::mpsc::channel();
    let tree = Supervisor::new("t")
        .child(idle_task("task"))
        .child(Service::new("mount", ["no-such-program"]));
    let steers = move |control: Control| steer.send(control).unwrap();
    assert!(Builder::new(tree).steered_by(steers).start().await.is_err());
    assert!(!steered.try_recv().unwrap().ready().await, "it was there, and is over");
}

#[tokio::test]
async fn a_failed_start_does_not_affect_the_next_start() {
    let directory = tempfile::tempdir().unwrap();
    let start = |program: &str| {
        let tree = Supervisor::new("t").child(Service::new("mount", [program, "1000"]));
        Builder::new(tree).directory(directory.path()).start()
    };
    assert!(start("no-such-program").await.is_err());
    start("sleep").await.unwrap().stop().await.unwrap();
}

#[tokio::test]
async fn a_transient_task_that_returns_ok_is_done() {
    let done = Task::new("done", |_| async { Ok(()) }).restart(Restart::Transient);
    let running = start(Supervisor::new("t").child(done).child(idle_task("task"))).await;
    wait(&running, "its work", |running| row(running, "t/done").state == State::Done).await;
    assert!(running.ready().await);
    running.stop_child("t/task").await.unwrap();
    assert_eq!(row(&running, "t/task").state, State::Stopped, "that one was stopped");
    running.stop().await.unwrap();
}

#[tokio::test]
async fn a_task_that_misses_its_watchdog_or_health_checks_is_restarted() {
    let short = Duration::from_millis(200);
    let silent = Task::new("silent", |task: Context| async move {
        task.alive();
        std::future::pending().await
    });
    let sick =
        idle_task("sick").health(check(|| async { Err("no light") }).every(short / 4).misses(2));
    let slow = std::sync::atomic::AtomicU32::new(0);
    let late = idle_task("late").ready(
        check(move || {
            let tries = slow.fetch_add(1, Ordering::SeqCst);
            async move { if tries < 3 { Err("not yet") } else { Ok(()) } }
        }),
        crate::wait::timeout(),
    );
    let silent = silent.watchdog(short).shutdown(Shutdown::Time(short));

    let tree = Supervisor::new("t")
        .intensity(1000, crate::wait::timeout())
        .child(silent)
        .child(sick)
        .child(late);
    let running = start(tree).await;

    // An event is recorded before the status shows its effect.
    for (path, why) in [("t/silent", "no call of alive()"), ("t/sick", "no light")] {
        wait(&running, path, |running| row(running, path).restarts > 0).await;
        let facts = running.handle().record().facts(path);
        assert!(facts.iter().any(|fact| fact.text.contains(why)), "{why}: {facts:?}");
    }
    wait(&running, "t/late", |running| row(running, "t/late").state == State::Up).await;
    running.stop().await.unwrap();
}

/// `join` blocks the only thread that runs tasks, while a second thread watches the status.
#[tokio::test]
async fn a_blocked_task_is_abandoned_without_delaying_supervision() {
    let silent = Task::new("silent", |_| std::future::pending());
    let stop = Shutdown::Time(Duration::from_millis(50));
    let tree = Supervisor::new("t")
        .intensity(1_000_000, Duration::from_secs(1))
        .child(Service::new("ends", ["true"]))
        .child(silent.watchdog(Duration::from_millis(100)).shutdown(stop));
    let running = start(tree).await;
    let control = running.control();

    let looks_on = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let restarted = async {
            let mut statuses = control.statuses();
            let mut before = None;
            loop {
                let view = statuses.next().await;
                let restarts = view.row("t/ends").map_or(0, |row| row.restarts);
                let facts = control.handle.record().facts("t/silent");
                match before {
                    None if facts.iter().any(|fact| fact.kind == "blocked") => {
                        before = Some(restarts)
                    }
                    Some(before) if restarts > before + 3 => break,
                    _ => {}
                }
            }
        };
        runtime
            .block_on(async { tokio::time::timeout(crate::wait::long_timeout(), restarted).await })
    });

    looks_on.join().unwrap().expect("the task is abandoned, and the service is still restarted");
    running.stop().await.unwrap();
}

#[tokio::test]
async fn children_can_be_controlled_added_and_removed_at_run_time() {
    let running =
        start(Supervisor::new("t").child(idle_task("task")).child(Supervisor::new("s"))).await;
    // Subscribe only when the tree is ready, so that the events of its start are not included.
    assert!(running.ready().await);
    let mut events = running.events();
    let before = row(&running, "t/task").generation;
    running.restart("t/task").await.unwrap();
    assert!(row(&running, "t/task").generation > before);
    assert_eq!(events.next().await.unwrap().path, "t/task");
    running.hold("t/task", None).await.unwrap();
    assert_eq!(row(&running, "t/task").held.unwrap().by, "the program");
    running.release("t/task").await.unwrap();
    running.stop_child("t/task").await.unwrap();
    let held = running.restart("t/task").await.unwrap_err().to_string();
    assert_eq!(held, "cannot restart t/task: it is held");
    running.start_child_again("t/task").await.unwrap();

    running.start_child("t/s", Service::new("service", ["sleep", "1000"])).await.unwrap();
    assert!(row(&running, "t/s/service").pid.is_some());
    running.start_child("t/s", Supervisor::new("more").child(idle_task("one"))).await.unwrap();
    running.restart("t/s/more/one").await.unwrap();
    let twice = running.start_child("t/s", idle_task("service")).await.unwrap_err().to_string();
    assert_eq!(twice, "cannot start t/s/service: it is already running");
    let missing =
        running.start_child("t/s", Service::new("bad", ["no-such-program"])).await.unwrap_err();
    assert!(
        missing.to_string().starts_with("cannot start t/s/bad: no-such-program: not found"),
        "{missing}"
    );
    running.remove_child("t/s/service").await.unwrap();
    running.remove_child("t/s/more").await.unwrap();
    assert!(
        running.status().rows().all(|row| !row.path.starts_with("t/s/")),
        "{:?}",
        running.status()
    );
    running.stop().await.unwrap();
}

#[tokio::test]
async fn instances_of_a_template_have_arguments() {
    let camera = Task::new("camera", |task: Context| async move {
        task.status(format!("at {}", task.argument("port").unwrap_or("none")));
        task.stopped().await;
        Ok(())
    });
    let running =
        start(Supervisor::new("cameras").strategy(Strategy::SimpleOneForOne).child(camera)).await;
    assert!(running.ready().await);
    let one = running.start_instance("cameras", &[("port", "7")]).await.unwrap();
    let two = running.start_instance("cameras", &[("port", "8")]).await.unwrap();
    for (path, text) in [(&one, "at 7"), (&two, "at 8")] {
        wait(&running, text, |running| row(running, path).status_text.as_deref() == Some(text))
            .await;
    }
    running.remove_child(&one).await.unwrap();
    assert!(running.status().row(&one).is_none() && running.status().row(&two).is_some());
    running.stop().await.unwrap();
}

#[tokio::test]
async fn an_embedded_service_runs_in_its_sandbox() {
    let sandbox = Sandbox { no_new_privileges: true, ..Sandbox::default() };
    let running =
        start(Supervisor::new("t").child(Service::new("s", ["sleep", "1000"]).sandbox(sandbox)))
            .await;
    let pid = row(&running, "t/s").pid.unwrap();
    let status = || std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    // Linux sets the process name at the very end of the `exec`.
    let named = async {
        while !status().contains("Name:\tsleep\n") {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    assert!(tokio::time::timeout(crate::wait::timeout(), named).await.is_ok(), "{}", status());
    assert!(status().contains("NoNewPrivs:\t1\n"), "{}", status());
    running.stop().await.unwrap();
}

#[tokio::test]
async fn the_program_supplies_the_tasks_and_checks_of_a_tree_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = r#"
        id = "site"
        [[child]]
        id = "poller"
        kind = "task"
        ready = { notify = true, within = "60s" }
        health = { watchdog = "60s" }
        [[child]]
        id = "mount"
        command = "sleep 1000"
        ready = { exec = "@ping", within = "60s" }
    "#;
    std::fs::write(file.path(), text).unwrap();
    let read = || Builder::read(file.path()).unwrap();
    let poller = |task: Context| async move {
        task.ready();
        task.stopped().await;
        Ok(())
    };

    let running = read()
        .task("poller", poller)
        .check("ping", || async { Ok::<(), String>(()) })
        .start()
        .await
        .unwrap();
    assert!(running.ready().await);
    assert_eq!(row(&running, "site/poller").kind, Kind::Task);
    running.stop().await.unwrap();

    let refused =
        |builder: Builder| async move { builder.start().await.map(drop).unwrap_err().to_string() };
    let missing = "cannot build site/poller: it is a task, but the program does not define it";
    assert_eq!(refused(read()).await, missing);
    let surplus = "cannot build site: the program defines a task \"pollen\" that is not in the tree; the tree has site/poller";
    assert_eq!(refused(read().task("pollen", poller)).await, surplus);

    std::fs::write(
        file.path(),
        "id = \"site\"\n[[child]]\nid = \"a\"\nkind = \"task\"\nuser = \"x\"\n",
    )
    .unwrap();
    let error = Builder::read(file.path()).map(drop).unwrap_err().to_string();
    assert!(error.contains("site/a: `user` does not apply to a task"), "{error}");
    let outside =
        woodward_model::tree::load(file.path(), &woodward_model::tree::Options::default())
            .unwrap_err();
    assert!(outside[0].message.contains("only a program that embeds this tree"), "{outside:?}");
}

#[tokio::test]
async fn the_control_socket_accepts_connections_until_the_tree_stops() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("w.sock");
    let running = Builder::new(Supervisor::new("t").child(idle_task("task")));
    let running =
        running.directory(directory.path().join("run")).socket(&socket).start().await.unwrap();
    assert!(running.ready().await);
    tokio::net::UnixStream::connect(&socket).await.unwrap();
    running.stop().await.unwrap();
    assert!(!socket.exists());
}

#[tokio::test]
async fn invalid_trees_are_not_started() {
    async fn check(tree: Supervisor, message: &str) {
        match Builder::new(tree).start().await {
            Err(error) => assert_eq!(error.to_string(), message),
            Ok(_) => panic!("started, but: {message}"),
        }
    }

    let t = || Supervisor::new("t");
    check(
        t().child(idle_task("a")).child(idle_task("a")),
        "cannot build t: two children are called \"a\"",
    )
    .await;
    check(
        t().child(idle_task("a/b")),
        "cannot build t/a/b: \"a/b\" is not a valid id; allowed: letters, digits and _.:@-",
    )
    .await;
    check(t().child(Service::new("a", [] as [&str; 0])), "cannot build t/a: its command is empty")
        .await;
    check(
        t().child(idle_task("a").after(["b"])),
        "cannot build t: a child must start after \"b\", which does not exist",
    )
    .await;
    check(
        t().child(idle_task("a").after(["b"])).child(idle_task("b").after(["a"])),
        "cannot build t: its children have a dependency cycle",
    )
    .await;
    check(
        t().child(Supervisor::new("s").child(idle_task("a").significant())),
        "cannot build t/s: \"a\" is significant, but it is permanent or its supervisor has no auto_shutdown",
    )
    .await;
}
