//! Every call is one request: cancelling it leaves it done or not begun, and its failure affects
//! nothing else. `WOODWARD_SEQUENCES` sets the number of seeds of the property test.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use tokio::sync::oneshot;
use woodward::embed::details::{JobError, TreeEnd};
use woodward::embed::{
    Builder, Control, Job, Running, Service, Shutdown, State, Strategy, Supervisor, Task,
};

use crate::harness::{
    HOUR, finish, idle_task, multi_thread_tests, next_event, random, row_when, start,
};
use crate::wait;

multi_thread_tests![
    a_cancelled_call_is_done_or_not_begun,
    a_removal_that_is_cancelled_during_the_stop_frees_the_id,
    a_start_after_a_cancelled_start_waits_for_its_services,
    a_failed_manual_start_is_an_error_and_nothing_else,
];

/// The number of live runs at each path.
type Live = Arc<Mutex<BTreeMap<String, u32>>>;

struct LiveRun(Live, String);

impl LiveRun {
    fn begin(live: &Live, path: &str) -> LiveRun {
        let count = *live
            .lock()
            .expect("no panic")
            .entry(path.to_owned())
            .and_modify(|n| *n += 1)
            .or_insert(1);
        assert_eq!(count, 1, "{path} runs twice");
        LiveRun(live.clone(), path.to_owned())
    }
}

impl Drop for LiveRun {
    fn drop(&mut self) {
        self.0.lock().expect("no panic").remove(&self.1);
    }
}

/// Returns a task whose start and stop each take a moment.
fn device(id: &str, live: &Live) -> Task {
    let live = live.clone();
    let task = Task::new(id, move |task| {
        let run = LiveRun::begin(&live, task.path());
        async move {
            let _run = run;
            tokio::time::sleep(Duration::from_millis(1)).await;
            task.ready();
            task.stopped().await;
            tokio::time::sleep(Duration::from_millis(1)).await;
            Ok(())
        }
    });
    task.notifies(HOUR).shutdown(Shutdown::Infinity)
}

/// Polls a call when it is woken, and drops it after at most `polls` polls and a `pause`.
async fn cancel<T>(call: impl Future<Output = T>, polls: usize, pause: Duration) -> Option<T> {
    let mut call = pin!(call);
    let mut left = polls;

    let result = poll_fn(|context| {
        left -= 1;
        match call.as_mut().poll(context) {
            Poll::Pending if left == 0 => Poll::Ready(None),
            polled => polled.map(Some),
        }
    });
    let result = result.await;
    std::thread::sleep(pause);
    result
}

/// What can be seen of one child: nothing, or whether it is up and whether it is held.
type Seen = Option<(bool, bool)>;

/// Waits until the tree has carried out all requests, and checks that its status agrees with what
/// runs.
async fn settle(control: &Control, live: &Live) -> BTreeMap<String, (bool, bool)> {
    let deadline = wait::Deadline::normal();
    loop {
        // A supervisor answers in order, so this follows the earlier requests.
        for supervisor in ["t/group", "t/pool"] {
            control
                .remove_child(&format!("{supervisor}/none#0"))
                .await
                .expect_err("there is no such child");
        }

        let view = control.status();
        let rows = || view.rows().filter(|row| row.path.matches('/').count() == 2);
        let up: BTreeMap<String, u32> =
            rows().filter(|row| row.state == State::Up).map(|row| (row.path.clone(), 1)).collect();
        let is_settled = rows().all(|row| {
            matches!(row.state, State::Up | State::Stopped) && !row.path.ends_with("job")
        });
        if is_settled && up == *live.lock().expect("no panic") {
            return rows()
                .map(|row| (row.path.clone(), (row.state == State::Up, row.held.is_some())))
                .collect();
        }
        deadline.pause(|| format!("{view:?} does not agree with {live:?}"));
    }
}

async fn a_cancelled_call_is_done_or_not_begun() {
    const CALLS: [&str; 13] = [
        "add",
        "add",
        "remove",
        "remove",
        "stop",
        "stop now",
        "again",
        "restart",
        "restart now",
        "hold",
        "instance",
        "job",
        "abort",
    ];
    let seeds =
        std::env::var("WOODWARD_SEQUENCES").map_or(6, |count| count.parse().expect("a number"));

    for seed in 0..seeds {
        let mut below = random(seed);
        let live = Live::default();
        let tree = || {
            let group = Supervisor::new("group").intensity(0, HOUR).child(device("a", &live));
            let pool = Supervisor::new("pool")
                .strategy(Strategy::SimpleOneForOne)
                .child(device("camera", &live));
            Builder::new(Supervisor::new("t").intensity(0, HOUR).child(group).child(pool))
        };

        // `device` panics if two trees overlap, which the restart limit of 0 makes an error.
        let cancelled = async {
            tree().start().await.expect("the tree starts").finish_after(async { Ok(()) }).await
        };
        cancel(cancelled, 1 + below(6), Duration::from_millis(below(10) as u64)).await;
        let running = tree().start().await.expect("the tree starts");
        assert!(running.ready().await);

        let mut before = settle(&running, &live).await;
        for step in 0..50 {
            let name = CALLS[below(CALLS.len())];
            if name == "abort" {
                abort_a_job(&running, &mut below).await;
                assert_eq!(settle(&running, &live).await, before, "seed {seed}, step {step}");
                continue;
            }

            let id = ["a", "b"][below(2)];
            let path = &format!("t/group/{id}");
            let was: Seen = before.get(path).copied();
            let is_held = was.is_some_and(|(_, is_held)| is_held);

            let (call, done): (Pin<Box<dyn Future<Output = bool>>>, Seen) = match name {
                "add" => (
                    Box::pin(async {
                        running.start_child("group", device(id, &live)).await.is_ok()
                    }),
                    was.or(Some((true, false))),
                ),
                "remove" => (Box::pin(async { running.remove_child(path).await.is_ok() }), None),
                "stop" => (
                    Box::pin(async { running.stop_child(path).await.is_ok() }),
                    was.map(|_| (false, is_held)),
                ),
                "stop now" => (
                    Box::pin(async { running.stop_child_now(path).await.is_ok() }),
                    was.map(|_| (false, is_held)),
                ),
                "again" => (
                    Box::pin(async { running.start_child_again(path).await.is_ok() }),
                    was.map(|_| (true, is_held)),
                ),
                "restart" => (Box::pin(async { running.restart(path).await.is_ok() }), was),
                "restart now" => (Box::pin(async { running.restart_now(path).await.is_ok() }), was),
                "hold" if is_held => (
                    Box::pin(async { running.release(path).await.is_ok() }),
                    was.map(|(is_up, _)| (is_up, false)),
                ),
                "hold" => (
                    Box::pin(async { running.hold(path, None).await.is_ok() }),
                    was.map(|(is_up, _)| (is_up, true)),
                ),
                "instance" => {
                    (Box::pin(async { running.start_instance("pool", &[]).await.is_ok() }), was)
                }
                _ => (
                    Box::pin(async {
                        running
                            .run_job("group", Job::new("job", |_| async { Ok(()) }))
                            .await
                            .is_ok()
                    }),
                    was,
                ),
            };

            let result =
                cancel(call, 1 + below(5), Duration::from_micros(below(2000) as u64)).await;
            let after = settle(&running, &live).await;
            let now = after.get(path).copied();
            let is_allowed = match result {
                Some(true) => now == done,
                Some(false) => now == was,
                None => now == done || now == was,
            };
            assert!(
                is_allowed,
                "seed {seed}, step {step}: {name} {id} gave {result:?}, from {was:?} to {now:?}"
            );

            let is_kept =
                |(other, seen): (&String, _)| other == path || after.get(other) == Some(seen);
            assert!(
                before.iter().all(is_kept),
                "seed {seed}, step {step}: {before:?} became {after:?}"
            );
            before = after;
        }

        if seed % 2 == 0 {
            finish(running).await;
        } else {
            give_up_and_stop(running, &mut below).await;
        }
        assert!(live.lock().expect("no panic").is_empty());
    }
}

/// Stops a job with a call that may be cancelled. The job returns a value, fails or has to be
/// killed.
async fn abort_a_job(control: &Control, below: &mut impl FnMut(usize) -> usize) {
    let reaction = below(3);
    let (begin, begun) = oneshot::channel();
    let job = Job::new("job", move |task| async move {
        let _ = begin.send(());
        task.stopped().await;
        match reaction {
            0 => Ok(17),
            1 => Err("interrupted".into()),
            _ => std::future::pending().await,
        }
    });
    let shutdown =
        if reaction == 2 { Shutdown::Time(Duration::from_millis(1)) } else { Shutdown::Infinity };

    let abort = async {
        begun.await.expect("the job begins");
        let pause = Duration::from_micros(below(2000) as u64);
        if below(2) == 0 {
            cancel(control.stop_child("t/group/job"), 1 + below(5), pause).await;
        } else {
            cancel(control.remove_child("t/group/job"), 1 + below(5), pause).await;
        }
        // This fails if the cancelled call was carried out.
        let _ = control.remove_child("t/group/job").await;
    };
    let (result, ()) =
        tokio::join!(control.run_job("group", job.with(|task| task.shutdown(shutdown))), abort);

    let error: JobError = result.expect_err("a stopped job fails");
    assert_eq!(error.into_value::<i32>().ok(), (reaction == 0).then_some(17));
    assert_eq!(control.failed_stops(), []);
}

/// Crashes a child, and stops the tree at some point of the escalation.
async fn give_up_and_stop(running: Running, below: &mut impl FnMut(usize) -> usize) {
    let mut events = running.events();
    let fuse = Task::new("fuse", |_| async { Err("blown".into()) });
    // The crash may come before the reply.
    let _ = running.start_child("group", fuse).await;
    next_event(&mut events, "t/group/fuse", "limit_exceeded").await;

    cancel(running.stop_child("t"), 1 + below(3), Duration::from_micros(below(2000) as u64)).await;
    if below(3) == 0 {
        return assert_eq!(running.stop().await, Ok(TreeEnd::GaveUp));
    }
    let error = running
        .finish_after(async { Ok(()) })
        .await
        .expect_err("the tree has given up")
        .to_string();
    assert!(error.starts_with("t gave up: t/group/fuse: blown"), "{error}");
}

async fn a_removal_that_is_cancelled_during_the_stop_frees_the_id() {
    let (allow, allowed) = tokio::sync::watch::channel(false);
    let slow = Task::new("slow", move |task| {
        let mut allowed = allowed.clone();
        async move {
            task.stopped().await;
            allowed.wait_for(|allowed| *allowed).await?;
            Ok(())
        }
    });
    let running = start(Supervisor::new("t").child(slow.shutdown(Shutdown::Infinity))).await;

    tokio::select! {
        result = running.remove_child("slow") => panic!("it has not stopped: {result:?}"),
        _ = row_when(&running, "t/slow", |row| row.state == State::Stopping) => {}
    }
    let (added, _) =
        tokio::join!(running.start_child("t", idle_task("slow")), async { allow.send(true) });

    added.expect("the ID is free");
    assert!(running.ready().await);
    finish(running).await;
}

async fn a_start_after_a_cancelled_start_waits_for_its_services() {
    let directory = tempfile::tempdir().expect("a directory");
    let log = || crate::ending::log(&directory);
    let script = "trap 'sleep 0.5; echo close >>log; exit 0' TERM; echo open >>log; while :; do sleep 1 & wait; done";
    let tree = || {
        let driver =
            Service::new("driver", ["sh", "-c", script]).working_directory(directory.path());
        Builder::new(Supervisor::new("t").child(driver.shutdown(Shutdown::Infinity)))
    };

    let mut first = Box::pin(tree().start());
    // If this thread is delayed, one poll completes the start. Dropping its tree then has the same
    // effect.
    let polled = poll_fn(|context| Poll::Ready(first.as_mut().poll(context))).await;
    wait::until("the first driver", || log() == "open");
    drop((first, polled));

    let running = tree().start().await.expect("the tree starts");
    wait::until("the second driver", || log().matches("open").count() == 2);
    assert_eq!(log(), "open close open");
    finish(running).await;
}

async fn a_failed_manual_start_is_an_error_and_nothing_else() {
    static IS_UNPLUGGED: AtomicBool = AtomicBool::new(false);
    static FAILURES: AtomicU32 = AtomicU32::new(0);
    let camera = Task::thread("camera", |task| {
        if IS_UNPLUGGED.load(SeqCst) {
            FAILURES.fetch_add(1, SeqCst);
            return Err("no such device".into());
        }
        task.ready();
        task.wait_for_stop(Duration::MAX);
        Ok(())
    });
    let cameras = Supervisor::new("cameras").intensity(0, HOUR).child(camera.notifies(HOUR));
    let running =
        start(Supervisor::new("t").intensity(0, HOUR).child(idle_task("mount")).child(cameras))
            .await;
    let mount = || running.status().row("t/mount").map(|row| (row.state, row.generation));
    let before = mount();

    for path in ["camera", "cameras"] {
        for stops_first in [false, true] {
            IS_UNPLUGGED.store(true, SeqCst);
            let result = if stops_first {
                running.stop_child(path).await.expect("it stops");
                running.start_child_again(path).await
            } else {
                running.restart(path).await
            };
            let refused = result.expect_err("the camera is unplugged");
            assert!(refused.why.contains("no such device"), "{refused}");
            assert!(!running.ready().await);

            IS_UNPLUGGED.store(false, SeqCst);
            running.start_child_again(path).await.expect("the camera is back");
            assert_eq!((FAILURES.swap(0, SeqCst), mount()), (1, before), "{path}, {stops_first}");
        }
    }
    finish(running).await;
}
