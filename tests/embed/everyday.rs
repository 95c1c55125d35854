//! Tests of the plain methods for limits, order, stop signals, users, jobs, subtasks and spans.

use std::cell::RefCell;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Barrier, Notify};
use tracing::span::{Attributes, Id, Record};
use woodward::embed::details::{ChildError, Exhausted, JobError, Order};
use woodward::embed::ractor::{Actor, ActorProcessingErr, ActorRef};
use woodward::embed::{
    ActorHandle, Builder, Job, Probe, Restart, Service, State, Supervisor, Task,
};

use crate::harness::{HOUR, finish, idle_task, multi_thread_tests, next_event, row_when, start};

multi_thread_tests![
    a_child_with_its_own_limit_is_parked_and_retried,
    children_in_dependency_order_start_together,
    a_service_runs_as_its_user_and_gets_its_stop_signal,
    a_task_can_control_its_tree_from_its_first_line,
    a_job_returns_its_value_or_its_error,
    subtasks_end_with_their_task_and_fail_it_when_they_panic,
    the_log_lines_of_a_task_carry_its_path,
];

async fn a_child_with_its_own_limit_is_parked_and_retried() {
    let camera = |id| Task::new(id, |_| async { Err("no such device".into()) });
    let soon = Duration::from_millis(50);
    let dome =
        Supervisor::new("dome").exhausted(Exhausted::Park).retry_after(soon).child(camera("motor"));
    let tree = Supervisor::new("t")
        .intensity(0, HOUR)
        .child(camera("camera").limit(1, HOUR).retry_after(soon));

    let running = Builder::new(tree.child(dome)).start().await.expect("the tree starts");
    for path in ["t/camera", "t/dome"] {
        let mut events = running.events();
        next_event(&mut events, path, "parked").await;
        next_event(&mut events, path, "starting").await;
    }

    let refused = running
        .start_child("t", idle_task("b").retry_after(soon))
        .await
        .expect_err("it is invalid");
    assert_eq!(refused.why, "it has `retry_after` but no `limit`");
    running
        .start_child("t", Supervisor::new("s").retry_after(soon))
        .await
        .expect_err("it is never parked");
    assert_eq!(running.stop().await, Ok(woodward::embed::TreeEnd::Stopped));
}

async fn children_in_dependency_order_start_together() {
    let both = Arc::new(Barrier::new(2));
    let camera = |id| {
        let both = both.clone();
        let task = Task::new(id, move |task| {
            let both = both.clone();
            async move {
                both.wait().await;
                task.ready();
                task.stopped().await;
                Ok(())
            }
        });
        task.notifies(HOUR)
    };
    finish(
        start(
            Supervisor::new("t").order(Order::Dependencies).child(camera("a")).child(camera("b")),
        )
        .await,
    )
    .await;
}

async fn a_service_runs_as_its_user_and_gets_its_stop_signal() {
    // Cargo sets `CARGO_MANIFEST_DIR` for this program, and another user must not inherit it.
    let script = "trap 'exit 0' USR1; trap 'exit 1' TERM; echo $(id -un) $USER $OWN ${CARGO_MANIFEST_DIR:-withheld}; while :; do sleep 1 & wait; done";
    let service = Service::new("camera", ["sh", "-c", script]).working_directory("/");
    let service = service.env("OWN", "given").user("nobody").stop_signal(libc::SIGUSR1);

    let ready = Probe::Log("nobody nobody given withheld".to_owned());
    finish(start(Supervisor::new("t").child(service.ready(ready, crate::wait::timeout()))).await)
        .await;
}

async fn a_task_can_control_its_tree_from_its_first_line() {
    let night = Task::new("night", |task| async move {
        let control = task.control();
        control.start_child("t", idle_task("guider")).await?;
        control.shut_down();
        task.stopped().await;
        Ok(())
    });
    let running =
        Builder::new(Supervisor::new("t").child(night)).start().await.expect("the tree starts");
    running.finish().await.expect("the task has stopped the tree");
}

async fn a_job_returns_its_value_or_its_error() {
    let running = start(Supervisor::new("t").intensity(0, HOUR)).await;
    for target in ["M31", "M42"].map(str::to_owned) {
        let expected = format!("{target}.fits");
        let job = Job::new("job", |_| async move { Ok(target + ".fits") });
        assert_eq!(running.run_job("t", job).await, Ok(expected));
    }

    let failing = Job::<()>::new("job", |_| async { Err("clouds".into()) });
    assert_eq!(
        running.run_job("t", failing).await.expect_err("it fails").to_string(),
        "t/job failed: clouds"
    );

    let interrupted = Job::new("job", |task| async move {
        task.stopped().await;
        Ok(1)
    });
    let remove = async {
        row_when(&running, "t/job", |row| row.state == State::Up).await;
        running.remove_child("job").await.expect("it is removed");
    };
    let (result, ()) = tokio::join!(
        running.run_job("t", interrupted.with(|task| task.description("M57"))),
        remove
    );
    assert!(
        matches!(result, Err(JobError::Child(ChildError::Stopped { .. }) | JobError::Refused(_))),
        "{result:?}"
    );
    finish(running).await;
}

struct Idle;

impl Actor for Idle {
    type Msg = ();
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<()>, (): ()) -> Result<(), ActorProcessingErr> {
        tracing::info!(target: "program", "in the actor");
        Ok(())
    }
}

async fn subtasks_end_with_their_task_and_fail_it_when_they_panic() {
    for kind in ["task", "thread", "actor"] {
        let device = Arc::new(());
        let fault = Arc::new(Notify::new());
        let (weak, panics) = (Arc::downgrade(&device), fault.clone());
        let spawn = move |task: &woodward::embed::Context| {
            assert_eq!(weak.strong_count(), 1, "a subtask of the previous run is left");
            let (device, panics) = (weak.upgrade(), panics.clone());
            task.spawn(async move {
                let _device = device;
                std::future::pending().await
            });
            task.spawn(async move {
                panics.notified().await;
                panic!("a fault on purpose");
            });
        };

        let child = match kind {
            "task" => Task::new("a", move |task| {
                spawn(&task);
                async move {
                    task.stopped().await;
                    Ok(())
                }
            }),
            "thread" => Task::thread("a", move |task| {
                spawn(&task);
                task.wait_for_stop(Duration::MAX);
                Ok(())
            }),
            _ => Task::actor("a", &ActorHandle::new(), move |task| {
                spawn(task);
                (Idle, ())
            }),
        };
        let running =
            start(Supervisor::new("t").intensity(1, HOUR).child(child.restart(Restart::Transient)))
                .await;
        running.restart("a").await.expect("it restarts");

        let mut events = running.events();
        fault.notify_one();
        let ended = next_event(&mut events, "t/a", "ended").await;
        assert_eq!(ended.text, "ended: crash, a subtask panicked: a fault on purpose", "{kind}");
        next_event(&mut events, "t/a", "ready").await;

        finish(running).await;
        assert_eq!(Arc::strong_count(&device), 1, "{kind}");
    }
}

thread_local! {
    /// The spans that this thread has entered.
    static ENTERED: RefCell<Vec<Id>> = const { RefCell::new(Vec::new()) };
}

/// The path of each span, and each of the program's events with the path of its innermost span.
static SPANS: Mutex<Vec<String>> = Mutex::new(Vec::new());
static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());

struct Collector;

impl tracing::Subscriber for Collector {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        ["program", "woodward::task"].contains(&metadata.target())
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let mut path = String::new();
        span.record(&mut |field: &tracing::field::Field, value: &dyn std::fmt::Debug| {
            if field.name() == "path" {
                path = format!("{value:?}").replace('"', "");
            }
        });
        let mut spans = SPANS.lock().expect("no panic");
        spans.push(path);
        Id::from_u64(spans.len() as u64)
    }

    fn event(&self, event: &tracing::Event<'_>) {
        let span =
            ENTERED.with_borrow(|entered| entered.last().map(|id| id.into_u64() as usize - 1));
        let path = span.map(|at| SPANS.lock().expect("no panic")[at].clone()).unwrap_or_default();
        event.record(&mut |_: &tracing::field::Field, value: &dyn std::fmt::Debug| {
            LINES.lock().expect("no panic").push(format!("{path}: {value:?}"));
        });
    }

    fn enter(&self, span: &Id) {
        ENTERED.with_borrow_mut(|entered| entered.push(span.clone()));
    }

    fn exit(&self, _: &Id) {
        ENTERED.with_borrow_mut(Vec::pop);
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}
}

async fn the_log_lines_of_a_task_carry_its_path() {
    // Threads see only the global subscriber, so this is the last test of the program.
    tracing::subscriber::set_global_default(Collector).expect("there is none yet");
    let task = Task::new("task", |task| async move {
        tracing::info!(target: "program", "in the task");
        task.blocking(|| tracing::info!(target: "program", "in a thread")).await?;
        let own = task.clone();
        task.spawn(async move {
            tracing::info!(target: "program", "in a subtask");
            own.ready();
        });
        task.stopped().await;
        Ok(())
    });
    let actor = Task::actor("actor", &ActorHandle::new(), |_| (Idle, ()));
    finish(start(Supervisor::new("t").child(task.notifies(HOUR)).child(actor)).await).await;

    let expected = [
        "t/task: in the task",
        "t/task: in a thread",
        "t/task: in a subtask",
        "t/actor: in the actor",
    ];
    assert_eq!(*LINES.lock().expect("no panic"), expected);
}
