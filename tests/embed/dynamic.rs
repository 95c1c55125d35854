//! Tests of the children that are added at run time. `otp.rs` has the rules that Erlang/OTP
//! defines.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Barrier, Notify};
use woodward::embed::details::Order;
use woodward::embed::{
    Builder, ChildError, Job, Probe, Restart, Running, Service, Shutdown, State, Strategy,
    Supervisor, Task, TreeEnd,
};

use crate::harness::{HOUR, finish, idle_task, row_when, start, tests};

tests![
    a_dynamic_childs_result_belongs_to_it_after_its_id_is_reused,
    a_dynamic_child_has_its_result_only_when_it_stays_down,
    a_dynamic_child_that_is_late_is_not_added_and_not_counted,
    a_dynamic_start_that_cannot_finish_is_an_error,
    a_dynamic_subtree_can_replace_a_declared_one,
    a_dynamic_child_takes_the_place_of_the_declared_one,
    dynamic_replacements_stop_in_declared_order_unless_they_depend_on_a_sibling,
    a_dynamic_job_that_has_ended_is_gone_in_the_history,
    dynamic_children_release_their_functions,
    a_dynamic_child_waits_for_its_dependency_in_list_order_too,
    dynamic_children_that_are_not_permanent_stop_together,
    finished_dynamic_children_can_be_examined,
];

fn paths(running: &Running) -> Vec<String> {
    running.status().rows().map(|row| row.path.clone()).collect()
}

fn script(text: &str) -> Service {
    Service::new("job", ["sh", "-c", text]).restart(Restart::Temporary)
}

async fn a_dynamic_childs_result_belongs_to_it_after_its_id_is_reused() {
    let running = start(Supervisor::new("t")).await;
    let good = running.spawn_child("t", script("exit 0")).await.expect("it starts");
    assert_eq!(good.wait().await, Ok(()));

    let bad = running.spawn_child("t", script("exit 4")).await.expect("the id is free");
    assert!(matches!(bad.wait().await, Err(ChildError::Failed { code: Some(4), .. })));

    let task = Task::new("job", |_| async { Err("clouds".into()) }).restart(Restart::Temporary);
    let task = running.spawn_child("t", task).await.expect("the id is free");
    assert_eq!(task.wait().await.expect_err("it fails").to_string(), "t/job failed: clouds");

    let removed =
        running.spawn_child("t", script("exec sleep 1000")).await.expect("the id is free");
    running.remove_child("job").await.expect("a temporary child can be removed");
    let last = running.spawn_child("t", idle_task("job")).await.expect("the id is free");
    running.stop().await.expect("the tree stops");

    assert_eq!(good.wait().await, Ok(()));
    assert!(matches!(removed.wait().await, Err(ChildError::Stopped { .. })));
    assert!(matches!(last.wait().await, Err(ChildError::Stopped { .. })));
}

async fn a_dynamic_child_has_its_result_only_when_it_stays_down() {
    let running = start(Supervisor::new("t").intensity(3, HOUR)).await;
    let directory = tempfile::tempdir().expect("a directory");
    let second_time_lucky =
        script("! mkdir tried").working_directory(directory.path()).restart(Restart::Transient);

    running.hold("t", None).await.expect("it can be held");
    let retried = running.spawn_child("t", second_time_lucky).await.expect("it starts");
    row_when(&running, "t/job", |row| row.state == State::Stopped).await;
    running.release("t").await.expect("it can be released");
    assert_eq!(retried.wait().await, Ok(()));

    let stopped = running.spawn_child("t", idle_task("idle")).await.expect("it starts");
    running.stop_child("idle").await.expect("it stops");
    assert!(matches!(stopped.wait().await, Err(ChildError::Stopped { .. })));

    let hopeless =
        running.spawn_child("t", Service::new("hopeless", ["false"])).await.expect("it starts");
    assert!(matches!(hopeless.wait().await, Err(ChildError::Failed { code: Some(1), .. })));
    assert_eq!(running.stop().await, Ok(TreeEnd::GaveUp));
}

async fn a_dynamic_child_that_is_late_is_not_added_and_not_counted() {
    let late =
        Service::new("guider", ["sleep", "1000"]).ready(Probe::Notify, Duration::from_millis(20));
    let pool = Supervisor::new("pool")
        .strategy(Strategy::SimpleOneForOne)
        .intensity(0, HOUR)
        .child(late.clone());
    let running = start(
        Supervisor::new("t")
            .intensity(0, HOUR)
            .child(idle_task("mount"))
            .child(pool.after(["mount"])),
    )
    .await;

    running
        .start_child("t", Supervisor::new("nested").child(late.clone()))
        .await
        .expect_err("it is late");
    for _ in ["not held", "held"] {
        let refused = running.start_child("t", late.clone()).await.expect_err("it is late");
        assert!(refused.to_string().starts_with("cannot start t/guider: not ready"), "{refused}");
        running.start_instance("pool", &[]).await.expect_err("it is late");
        running
            .start_child("t", script("exit 1").ready(Probe::Notify, HOUR))
            .await
            .expect_err("it exits");

        assert_eq!(paths(&running), ["t", "t/mount", "t/pool"]);
        running.hold("t", None).await.expect("it can be held");
    }
    assert_eq!(running.stop().await, Ok(TreeEnd::Stopped));
}

async fn a_dynamic_start_that_cannot_finish_is_an_error() {
    let running = start(
        Supervisor::new("t").child(idle_task("mount")).child(idle_task("dome").after(["mount"])),
    )
    .await;

    let cancel = async {
        row_when(&running, "t/slow", |row| row.state == State::Starting).await;
        running.remove_child("slow").await.expect("it can be removed");
    };
    let (started, ()) =
        tokio::join!(running.start_child("t", idle_task("slow").notifies(HOUR)), cancel);
    started.expect_err("it was never ready");

    running.stop_child("mount").await.expect("it stops");
    let refused = running
        .start_child("t", idle_task("guider").after(["mount"]))
        .await
        .expect_err("it cannot start");
    assert!(refused.why.contains("t/mount is stopped"), "{refused}");
    assert_eq!(paths(&running), ["t", "t/mount", "t/dome"]);
    running.stop().await.expect("the tree stops");
}

async fn a_dynamic_subtree_can_replace_a_declared_one() {
    let declared = Supervisor::new("work").child(idle_task("job"));
    let running = start(Supervisor::new("t").child(Supervisor::new("s").child(declared))).await;
    running.stop_child("job").await.expect("it stops");
    running.remove_child("work").await.expect("it can be removed");

    let pool = Supervisor::new("work")
        .strategy(Strategy::SimpleOneForOne)
        .child(script("exit ${arg.code}"));
    running.start_child("s", pool).await.expect("the id is free");
    let job = running
        .spawn_instance("work", &[("code", "7")])
        .await
        .expect("the new pool has a template");
    assert!(matches!(job.wait().await, Err(ChildError::Failed { code: Some(7), .. })));

    running.restart("s").await.expect("the declared children return");
    assert_eq!(
        running.status().row("t/s/work/job").map(|row| (row.state, row.pid)),
        Some((State::Up, None))
    );
    running.start_instance("work", &[("code", "7")]).await.expect_err("it is no longer a pool");
    running.stop().await.expect("the tree stops");
}

async fn a_dynamic_child_takes_the_place_of_the_declared_one() {
    for (strategy, order, expected) in [
        (Strategy::OneForOne, Order::Listed, "b b c b a "),
        (Strategy::RestForOne, Order::Listed, "b b c b a "),
        (Strategy::OneForAll, Order::Listed, "b c b a c b a "),
        (Strategy::OneForAll, Order::Dependencies, "b c b a c b a "),
    ] {
        let stops = Arc::new(Mutex::new(String::new()));
        let device = |id: &'static str| {
            let stops = stops.clone();
            Task::new(id, move |task| {
                let stops = stops.clone();
                async move {
                    task.stopped().await;
                    stops.lock().expect("no panic").extend([id, " "]);
                    Ok(())
                }
            })
        };
        let after =
            |task: Task, id: &str| if order == Order::Listed { task } else { task.after([id]) };
        let tree = Supervisor::new("t").strategy(strategy).order(order).child(device("a"));
        let running =
            start(tree.child(after(device("b"), "a")).child(after(device("c"), "b"))).await;

        running.remove_child("b").await.expect("it is removed");
        running
            .spawn_child("t", after(device("b"), "a").restart(Restart::Transient))
            .await
            .expect("it starts");
        assert_eq!(paths(&running), ["t", "t/a", "t/c", "t/b"]);

        running.restart("b").await.expect("it restarts");
        assert!(running.ready().await);
        finish(running).await;
        assert_eq!(*stops.lock().expect("no panic"), expected, "{strategy:?}, {order:?}");
    }
}

async fn dynamic_replacements_stop_in_declared_order_unless_they_depend_on_a_sibling() {
    for (first, expected) in [
        (idle_task("a"), ["t/c", "t/b", "t/a", "t"]),
        (idle_task("a").after(["b"]), ["t/c", "t/a", "t/b", "t"]),
    ] {
        let tree =
            Supervisor::new("t").child(idle_task("a")).child(idle_task("b")).child(idle_task("c"));
        let running = start(tree).await;
        for (id, task) in [("b", idle_task("b")), ("a", first)] {
            running.remove_child(id).await.expect("it is removed");
            running.spawn_child("t", task).await.expect("it starts");
        }

        let mut events = running.events();
        finish(running).await;
        let mut ended = Vec::new();
        while let Some(event) = events.next().await {
            ended.extend((event.kind == "ended").then(|| event.path.clone()));
        }
        assert_eq!(ended, expected);
    }
}

async fn a_dynamic_job_that_has_ended_is_gone_in_the_history() {
    // Without default features, the program has neither command.
    if !cfg!(feature = "full") {
        return;
    }
    let history = tempfile::tempdir().expect("a directory");
    let tree = Supervisor::new("t").child(idle_task("mount"));
    let running =
        Builder::new(tree).history(history.path()).start().await.expect("the tree starts");

    let fail =
        |id: &str| running.run_job("t", Job::<()>::new(id, |_| async { Err("clouds".into()) }));
    let (one, other) = tokio::join!(fail("one"), fail("other"));
    assert!(one.is_err() && other.is_err());
    running
        .spawn_child("t", script("exit 4").ready(Probe::Notify, HOUR))
        .await
        .expect_err("it does not start");
    running.run_job("t", Job::new("good", |_| async { Ok(()) })).await.expect("it succeeds");
    finish(running).await;

    let query = |verb: &str| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_woodward"));
        command.args([verb, "--json", "--state"]).arg(history.path());
        command
            .env("WOODWARD_SOCKET", history.path().join("none"))
            .env("WOODWARD_SETTINGS", "/dev/null");
        let output = command.output().expect("woodward runs");
        serde_json::from_slice::<serde_json::Value>(&output.stdout).expect("JSON")
    };
    let incidents = query("incidents");
    let outcomes: Vec<_> = incidents["incidents"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|it| &it["outcome"])
        .collect();
    assert_eq!(
        outcomes,
        ["not_restarted", "not_restarted", "not_restarted", "done"],
        "{incidents}"
    );

    let availability = query("availability");
    let rows = availability[0]["rows"].as_array().expect("a list");
    assert!(rows.iter().all(|row| row["down_ms"] == 0), "{availability}");
    let good = rows.iter().find(|row| row["path"] == "t/good").expect("a row");
    assert_eq!(good["interruptions"], 0);
}

async fn dynamic_children_release_their_functions() {
    let may_return = Arc::new(Notify::new());
    let slow_to_stop = |id: &str| {
        let may_return = may_return.clone();
        let task = Task::new(id, move |task| {
            let may_return = may_return.clone();
            async move {
                task.stopped().await;
                may_return.notified().await;
                Ok(())
            }
        });
        task.shutdown(Shutdown::Infinity)
    };
    let running = start(Supervisor::new("t").child(Supervisor::new("s"))).await;
    running.start_child("s", slow_to_stop("a")).await.expect("it starts");
    running.start_child("s", slow_to_stop("a")).await.expect_err("the id is taken");
    running.start_child("t/missing", slow_to_stop("a")).await.expect_err("there is no supervisor");

    // A stop also succeeds if the child's supervisor is stopping, and takes the child with it.
    let meanwhile = async {
        row_when(&running, "t/s/a", |row| row.state == State::Stopping).await;
        let finish = async {
            row_when(&running, "t/s/a", |row| {
                row.reason.as_ref().is_some_and(|why| why.contains("by the program"))
            })
            .await;
            may_return.notify_one();
        };
        tokio::join!(running.stop_child("a"), finish).0
    };
    assert_eq!(tokio::join!(running.stop_child("s"), meanwhile), (Ok(()), Ok(())));

    assert_eq!(Arc::strong_count(&may_return), 1);
    running.stop().await.expect("the tree stops");
}

async fn finished_dynamic_children_can_be_examined() {
    let directory = tempfile::tempdir().expect("a directory");
    let socket = directory.path().join("sock");
    let woodward = async |arguments: &[&str]| {
        let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_woodward"));
        command.args(arguments).current_dir(&directory);
        command.env("WOODWARD_SOCKET", &socket).env("WOODWARD_SETTINGS", "/dev/null");
        let output = command.output().await.expect("woodward runs");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    let builder =
        Builder::new(Supervisor::new("t")).socket(&socket).history(directory.path().join("night"));
    let running = builder.start().await.expect("the tree starts");

    let job =
        running.spawn_child("t", script("echo no flat field; exit 4")).await.expect("it starts");
    job.wait().await.expect_err("it fails");
    for verb in ["why", "logs"] {
        let text = woodward(&[verb, "job"]).await;
        assert!(text.contains("no flat field"), "{verb}: {text}");
    }

    for _ in 0..100 {
        let quick = Task::new("quick", |_| async { Ok(()) }).restart(Restart::Temporary);
        assert_eq!(running.spawn_child("t", quick).await.expect("it starts").wait().await, Ok(()));
    }
    assert!(woodward(&["logs", "job"]).await.contains("no such path"));
    running.stop().await.expect("the tree stops");

    // Without default features, the program has no `incidents` command.
    if cfg!(feature = "full") {
        let text = woodward(&["incidents", "--state", "night"]).await;
        assert!(text.contains("t/job"), "{text}");
    }
}

async fn a_dynamic_child_waits_for_its_dependency_in_list_order_too() {
    let running = start(Supervisor::new("t").child(idle_task("mount"))).await;
    let guider = |dependency: &str| idle_task("guider").after([dependency]);

    running.stop_child("mount").await.expect("it stops");
    let refused = running.start_child("t", guider("mount")).await.expect_err("it cannot start");
    assert!(refused.why.starts_with("its dependency t/mount is stopped"), "{refused}");
    running.start_child("t", guider("dome")).await.expect_err("there is no dome");
    assert_eq!(paths(&running), ["t", "t/mount"]);

    running.start_child_again("mount").await.expect("it starts");
    running.start_child("t", guider("mount")).await.expect("its dependency is up");
    finish(running).await;
}

async fn dynamic_children_that_are_not_permanent_stop_together() {
    const COUNT: usize = 50;
    let running = start(Supervisor::new("t")).await;

    // No child exits before all have been asked to.
    let all_asked = Arc::new(Barrier::new(COUNT));
    for number in 0..COUNT {
        let all_asked = all_asked.clone();
        let job = Task::new(format!("job{number}"), move |task| {
            let all_asked = all_asked.clone();
            async move {
                task.stopped().await;
                all_asked.wait().await;
                Ok(())
            }
        });
        let job = job.restart(Restart::Temporary).shutdown(Shutdown::Infinity);
        running.start_child("t", job).await.expect("it starts");
    }
    finish(running).await;
}
