//! Tests of ractor actors as children of a tree.

use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use woodward::embed::ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort, registry};
use woodward::embed::{
    ActorError, ActorHandle, Builder, Context, Events, Kind, Outcome, Restart, Running, Shutdown,
    State, Strategy, Supervisor, Task,
};

use crate::harness::{idle_task, next_event, row_when, tests};
use crate::wait::timeout;

tests![
    an_actor_that_fails_panics_or_is_killed_has_crashed_with_its_cause,
    an_actor_that_stops_itself_is_done,
    a_forced_stop_ends_the_actor_and_frees_its_name,
    a_request_to_a_stopping_actor_goes_to_the_next_run,
    a_signal_to_an_actor_is_refused,
    an_orderly_stop_runs_post_stop,
    an_actor_is_ready_when_it_has_started,
    a_failed_pre_start_is_the_cause_of_the_failed_start,
    a_hung_actor_is_restarted_by_its_watchdog_or_health_check,
    each_instance_of_an_actor_has_a_handle_and_a_name,
    a_tree_file_can_have_an_actor,
    the_telescope_example_survives_a_crash_and_a_restart_during_an_exposure,
];

#[derive(Debug, thiserror::Error)]
#[error("cannot slew")]
struct SlewError(#[source] std::io::Error);

fn slew_error() -> ActorProcessingErr {
    SlewError(std::io::Error::other("the serial line is gone")).into()
}

/// What the actors of a test have done, in order.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<&'static str>>>);

impl Log {
    fn push(&self, step: &'static str) {
        self.0.lock().expect("the log is intact").push(step);
    }

    fn take(&self) -> Vec<&'static str> {
        std::mem::take(&mut self.0.lock().expect("the log is intact"))
    }
}

/// An actor's state, which stands for an open device.
struct Device(Log);

impl Drop for Device {
    fn drop(&mut self) {
        self.0.push("close");
    }
}

struct Mount {
    task: Context,
    log: Log,
}

enum Message {
    Generation(RpcReplyPort<u64>),
    Fail(RpcReplyPort<()>),
    Panic,
    /// Replies, and then never finishes the handler.
    Hang(RpcReplyPort<()>),
}

/// How `pre_start` behaves.
enum Start {
    Now,
    When(watch::Receiver<bool>),
    Fail,
}

impl Actor for Mount {
    type Msg = Message;
    type State = Device;
    type Arguments = Start;

    async fn pre_start(
        &self,
        _: ActorRef<Message>,
        start: Start,
    ) -> Result<Device, ActorProcessingErr> {
        match start {
            Start::Now => {}
            Start::When(mut allowed) => {
                self.task.status("homing");
                allowed.wait_for(|allowed| *allowed).await?;
            }
            Start::Fail => return Err(slew_error()),
        }
        self.log.push("open");
        Ok(Device(self.log.clone()))
    }

    async fn handle(&self, _: ActorRef<Message>, message: Message, _: &mut Device) -> Outcome {
        self.task.alive();
        match message {
            Message::Generation(reply) => drop(reply.send(self.task.generation())),
            Message::Fail(_reply) => return Err(slew_error()),
            Message::Panic => panic!("a fault on purpose"),
            Message::Hang(reply) => {
                let _ = reply.send(());
                std::future::pending::<()>().await;
            }
        }
        Ok(())
    }

    async fn post_stop(&self, _: ActorRef<Message>, _: &mut Device) -> Outcome {
        self.log.push("park");
        Ok(())
    }
}

fn mount_with(
    handle: &ActorHandle<Message>,
    log: &Log,
    start: impl Fn() -> Start + Send + Sync + 'static,
) -> Task {
    let log = log.clone();
    Task::actor("mount", handle, move |task| {
        (Mount { task: task.clone(), log: log.clone() }, start())
    })
}

fn mount(handle: &ActorHandle<Message>, log: &Log) -> Task {
    mount_with(handle, log, || Start::Now)
}

async fn start(child: Task) -> (Running, Events) {
    let mut builder = Builder::new(Supervisor::new("t").intensity(1000, timeout()).child(child));
    let events = builder.events();
    let running = builder.start().await.expect("the tree starts");
    assert!(running.ready().await);
    (running, events)
}

async fn generation(handle: &ActorHandle<Message>) -> u64 {
    handle.call(Message::Generation, timeout()).await.expect("the actor replies")
}

async fn an_actor_that_fails_panics_or_is_killed_has_crashed_with_its_cause() {
    let (handle, log) = (ActorHandle::named("crashing"), Log::default());
    // A transient child comes back only after a crash.
    let (running, mut events) = start(mount(&handle, &log).restart(Restart::Transient)).await;
    for cause in [
        "cannot slew: the serial line is gone",
        "panicked: a fault on purpose",
        "the actor was killed",
    ] {
        let before = generation(&handle).await;
        match cause {
            "panicked: a fault on purpose" => {
                handle.send(Message::Panic, timeout()).await.expect("it is running")
            }
            "the actor was killed" => handle.get().expect("it is running").kill(),
            _ => assert_eq!(handle.call(Message::Fail, timeout()).await, Err(ActorError::NoReply)),
        }
        assert_eq!(
            next_event(&mut events, "t/mount", "ended").await.text,
            format!("ended: crash, {cause}")
        );
        assert!(generation(&handle).await > before, "{cause}");
        let row =
            row_when(&running, "t/mount", |row| row.generation > before && row.state == State::Up)
                .await;
        assert_eq!((row.kind, row.reason.as_deref()), (Kind::Task, Some(cause)));
    }
    assert_eq!(log.take(), ["open", "close", "open", "close", "open", "close", "open"]);
    running.stop().await.expect("the tree stops");
    assert!(handle.get().is_none() && handle.cast(Message::Panic).is_err());
    let late = handle.call(Message::Generation, Duration::from_millis(1)).await;
    assert_eq!(late, Err(ActorError::NotRunning));
}

async fn an_actor_that_stops_itself_is_done() {
    let handle = ActorHandle::new();
    let (running, _) = start(mount(&handle, &Log::default()).restart(Restart::Transient)).await;
    handle.wait(timeout()).await.expect("it is running").stop(Some("the night is over".to_owned()));
    assert_eq!(row_when(&running, "t/mount", |row| row.state == State::Done).await.restarts, 0);
    running.stop().await.expect("the tree stops");
}

async fn a_forced_stop_ends_the_actor_and_frees_its_name() {
    for shutdown in [Shutdown::Time(Duration::from_millis(10)), Shutdown::BrutalKill] {
        let (handle, log) = (ActorHandle::named("hanging"), Log::default());
        let (running, mut events) = start(mount(&handle, &log).shutdown(shutdown)).await;
        for _ in 0..3 {
            handle.call(Message::Hang, timeout()).await.expect("the actor replies");
            let unanswered = handle.call(Message::Generation, Duration::from_millis(1)).await;
            assert_eq!(unanswered, Err(ActorError::Timeout));
            running.restart("mount").await.expect("the name is free");
            assert_eq!(next_event(&mut events, "t/mount", "ended").await.text, "ended: killed");
            assert_eq!(registry::where_is("hanging"), handle.get().map(|actor| actor.get_cell()));
        }
        handle.call(Message::Hang, timeout()).await.expect("the actor replies");
        running.stop_child("mount").await.expect("it stops");
        assert_eq!(registry::where_is("hanging"), None);
        assert_eq!(log.take(), ["open", "close"].repeat(4));
        running.stop().await.expect("the tree stops");
    }
}

async fn a_request_to_a_stopping_actor_goes_to_the_next_run() {
    let handle = ActorHandle::new();
    let (running, _) = start(mount(&handle, &Log::default()).shutdown(Shutdown::Infinity)).await;
    let before = generation(&handle).await;
    let old = handle.get().expect("it is running");
    handle.call(Message::Hang, timeout()).await.expect("the actor replies");
    let request = async {
        while handle.get().is_some() {
            tokio::task::yield_now().await;
        }
        // The request is made first, while the old actor is still in its handler.
        tokio::join!(generation(&handle), async { old.kill() }).0
    };
    let (restarted, after) = tokio::join!(running.restart("mount"), request);
    restarted.expect("it restarts");
    assert!(after > before);
    running.stop().await.expect("the tree stops");
}

async fn a_signal_to_an_actor_is_refused() {
    let directory = tempfile::tempdir().expect("a directory");
    let socket = directory.path().join("sock");
    let tree = Supervisor::new("t").child(mount(&ActorHandle::new(), &Log::default()));
    let running = Builder::new(tree).socket(&socket).start().await.expect("the tree starts");
    assert!(running.ready().await);
    // Without default features, the program has no `signal` command.
    let request = "POST /v1/signal?path=mount&signal=HUP HTTP/1.1\r\nHost: woodward\r\nConnection: close\r\n\r\n";
    let mut client = tokio::net::UnixStream::connect(&socket).await.expect("the tree listens");
    client.write_all(request.as_bytes()).await.expect("the tree reads");
    let mut response = String::new();
    client.read_to_string(&mut response).await.expect("the tree responds");
    assert!(response.contains("t/mount: it is not a service"), "{response}");
    running.stop().await.expect("the tree stops");
}

async fn an_orderly_stop_runs_post_stop() {
    let (handle, log) = (ActorHandle::new(), Log::default());
    let (running, mut events) = start(mount(&handle, &log).shutdown(Shutdown::Infinity)).await;
    running.stop().await.expect("the tree stops");
    assert_eq!(log.take(), ["open", "park", "close"]);
    assert_eq!(next_event(&mut events, "t/mount", "ended").await.text, "ended: shutdown");
}

async fn an_actor_is_ready_when_it_has_started() {
    let (handle, (allow, allowed)) = (ActorHandle::new(), watch::channel(false));
    let slow = mount_with(&handle, &Log::default(), move || Start::When(allowed.clone()));
    let tree = Supervisor::new("t").child(slow).child(idle_task("next"));
    let running = Builder::new(tree).start().await.expect("the tree starts");
    let row =
        row_when(&running, "t/mount", |row| row.status_text.as_deref() == Some("homing")).await;
    assert_eq!(row.state, State::Starting);
    assert_eq!(running.status().row("t/next").map(|row| row.state), Some(State::Waiting));
    assert!(handle.get().is_none());
    // The request is made first, and waits for the actor.
    let (answer, _) = tokio::join!(generation(&handle), async { allow.send_replace(true) });
    assert_eq!(answer, row.generation);
    assert!(running.ready().await);
    running.stop().await.expect("the tree stops");
}

async fn a_failed_pre_start_is_the_cause_of_the_failed_start() {
    let broken = mount_with(&ActorHandle::named("broken"), &Log::default(), || Start::Fail);
    let cause = "t/mount: crash before it was ready: cannot slew: the serial line is gone";
    // The failure can come before or after `start` returns.
    let error = match Builder::new(Supervisor::new("t").child(broken)).start().await {
        Ok(running) => running.finish().await.expect_err("the tree gives up").to_string(),
        Err(error) => error.to_string(),
    };
    assert!(error.ends_with(cause), "{error}");
    assert_eq!(registry::where_is("broken"), None);
}

async fn a_hung_actor_is_restarted_by_its_watchdog_or_health_check() {
    let short = Duration::from_millis(100);
    for by_watchdog in [true, false] {
        let handle = ActorHandle::named("watched");
        let child = mount(&handle, &Log::default()).shutdown(Shutdown::BrutalKill);
        let child = match by_watchdog {
            true => child.watchdog(short),
            false => child
                .health(handle.check(Message::Generation).every(short).timeout(short).misses(1)),
        };
        let (running, mut events) = start(child).await;
        // On a slow machine, the actor may be restarted for being late before it hangs.
        while handle.call(Message::Hang, timeout()).await.is_err() {}
        let sick = next_event(&mut events, "t/mount", "sick").await;
        assert!(sick.text.contains("within 100ms"), "{}", sick.text);
        while handle.call(Message::Generation, timeout()).await.is_err() {}
        row_when(&running, "t/mount", |row| row.restarts > 0).await;
        running.stop().await.expect("the tree stops");
    }
}

async fn each_instance_of_an_actor_has_a_handle_and_a_name() {
    let handle = ActorHandle::named("axis");
    let tree = Supervisor::new("t")
        .strategy(Strategy::SimpleOneForOne)
        .child(mount(&handle, &Log::default()));
    let running = Builder::new(tree).start().await.expect("the tree starts");
    let mut generations = Vec::new();
    for _ in 0..2 {
        let path = running.start_instance("t", &[]).await.expect("the instance starts");
        let instance = handle.instance(&path);
        let answer = generation(&instance).await;
        assert_eq!(
            row_when(&running, &path, |row| row.state == State::Up).await.generation,
            answer
        );
        assert_eq!(
            instance.get().and_then(|actor| actor.get_name()),
            Some(path.replace("t/mount", "axis"))
        );
        generations.push(answer);
    }
    assert_ne!(generations[0], generations[1]);
    running.stop().await.expect("the tree stops");
}

async fn a_tree_file_can_have_an_actor() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let text = "id = 't'\n[[child]]\nid = 'mount'\nkind = 'task'\nready = { notify = true }\n";
    std::fs::write(file.path(), text).expect("the file is writable");
    let handle = ActorHandle::new();
    let create = |task: &Context| (Mount { task: task.clone(), log: Log::default() }, Start::Now);
    let builder =
        Builder::read(file.path()).expect("the tree is valid").actor("mount", &handle, create);
    let running = builder.start().await.expect("the tree starts");
    assert!(running.ready().await && handle.get().is_some());
    running.stop().await.expect("the tree stops");
}

async fn the_telescope_example_survives_a_crash_and_a_restart_during_an_exposure() {
    let mut example = Command::new(std::env::current_exe().expect("this program"));
    example.arg("telescope");
    let output =
        tokio::process::Command::from(example).kill_on_drop(true).output().await.expect("it runs");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    let observed: Vec<&str> = text.lines().filter(|line| line.starts_with("observed")).collect();
    // The frame numbers start again, so the camera was restarted, but only after the long exposure.
    assert_eq!(
        observed,
        ["observed M31 in frame 1", "observed M42 in frame 2", "observed M57 in frame 1"]
    );
    assert_eq!(text.matches("the shutter is open").count(), 3, "{text}");
    assert!(text.contains("the mount is parked"), "{text}");
    assert!(text.contains("the slew to M42 failed, trying again"), "{text}");
    assert_eq!(text.matches("telescope/mount/driver: started").count(), 2, "{text}");
}
