//! Tests of embedded trees whose actors have linked actors, or whose tasks block their thread.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use woodward::embed::ractor::{Actor, ActorProcessingErr, ActorRef};
use woodward::embed::{ActorHandle, Builder, Outcome, Restart, Shutdown, Supervisor, Task};

use crate::support::bed::{Bed, kill};
use crate::support::console::Background;
use crate::support::wait::{self, timeout};

type Log = Arc<Mutex<Vec<&'static str>>>;

enum Command {
    /// Makes the shutter stop, which takes a while.
    Close,
    Jam,
    /// Makes the camera fail as soon as the shutter is closing.
    CloseAndFail,
}

struct Shutter(Log);

impl Actor for Shutter {
    type Msg = Command;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Command>, (): ()) -> Outcome {
        Ok(())
    }

    async fn handle(&self, myself: ActorRef<Command>, command: Command, (): &mut ()) -> Outcome {
        assert!(!matches!(command, Command::Jam), "the shutter is stuck");
        myself.stop(None);
        Ok(())
    }

    async fn post_stop(&self, _: ActorRef<Command>, (): &mut ()) -> Outcome {
        self.0.lock().expect("a log").push("closing");
        tokio::time::sleep(Duration::from_millis(300)).await;
        self.0.lock().expect("a log").push("closed");
        Ok(())
    }
}

struct Camera(Log);

impl Actor for Camera {
    type Msg = Command;
    type State = ActorRef<Command>;
    type Arguments = ();

    async fn pre_start(
        &self,
        myself: ActorRef<Command>,
        (): (),
    ) -> Result<Self::State, ActorProcessingErr> {
        let (shutter, _) =
            Actor::spawn_linked(None, Shutter(self.0.clone()), (), myself.get_cell()).await?;
        tokio::time::sleep(Duration::from_millis(100)).await;
        self.0.lock().expect("a log").push("open");
        Ok(shutter)
    }

    async fn handle(
        &self,
        _: ActorRef<Command>,
        command: Command,
        shutter: &mut Self::State,
    ) -> Outcome {
        let fails = matches!(command, Command::CloseAndFail);
        shutter.cast(command)?;
        if fails {
            wait_for(&self.0, 2).await;
            return Err("the readout failed".into());
        }
        Ok(())
    }
}

async fn wait_for(log: &Log, steps: usize) {
    let deadline = wait::Deadline::normal();
    while log.lock().expect("a log").len() < steps {
        assert!(!deadline.has_passed(), "{log:?}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn camera(handle: &ActorHandle<Command>, log: &Log) -> Supervisor {
    let log = log.clone();
    let camera = Task::actor("camera", handle, move |_| (Camera(log.clone()), ()));
    Supervisor::new("t")
        .intensity(10, timeout())
        .child(camera.restart(Restart::Transient).shutdown(Shutdown::Infinity))
}

#[tokio::test]
async fn an_actor_restarts_only_when_its_linked_actors_have_exited() {
    for crashes in [false, true] {
        let (handle, log) = (ActorHandle::new(), Log::default());
        let running = Builder::new(camera(&handle, &log)).start().await.expect("the tree starts");
        let command = if crashes { Command::CloseAndFail } else { Command::Close };
        handle.send(command, timeout()).await.expect("it is running");
        wait_for(&log, 2).await;
        if !crashes {
            running.restart("camera").await.expect("it restarts");
        }
        wait_for(&log, 4).await;
        assert_eq!(*log.lock().expect("a log"), ["open", "closing", "closed", "open"]);
        running.stop().await.expect("the tree stops");
    }
}

#[tokio::test]
async fn the_panic_of_a_linked_actor_is_a_crash_that_why_finds_in_the_history() {
    let (bed, handle, log) = (Bed::new(), ActorHandle::new(), Log::default());
    let history = bed.path().join("events");
    let running = Builder::new(camera(&handle, &log))
        .history(&history)
        .start()
        .await
        .expect("the tree starts");
    handle.send(Command::Jam, timeout()).await.expect("it is running");
    // A transient child comes back only after a crash.
    wait_for(&log, 2).await;
    running.stop().await.expect("the tree stops");
    for state in [bed.path(), history.as_path()] {
        let output = bed.client(&["why", "camera", "--state", &state.to_string_lossy()]);
        assert!(String::from_utf8_lossy(&output.stdout).contains("t/camera"), "{output:?}");
    }
    let events = bed.read("events/history.jsonl");
    assert!(
        events.contains("its linked actor") && events.contains("the shutter is stuck"),
        "{events}"
    );
}

#[tokio::test]
async fn an_actor_of_a_tree_file_is_ready_when_it_has_started() {
    let (bed, handle, log) = (Bed::new(), ActorHandle::new(), Log::default());
    let file = bed.write("t.toml", "id = 't'\n[[child]]\nid = 'camera'\nkind = 'task'\n");
    let builder = Builder::read(file).expect("the tree is valid");
    let builder = builder.actor("camera", &handle, move |_| (Camera(log.clone()), ()));
    let running = builder.start().await.expect("the tree starts");
    assert!(running.ready().await && handle.get().is_some());
    running.stop().await.expect("the tree stops");
}

#[tokio::test]
async fn a_task_that_has_recovered_is_no_longer_shown_as_stuck() {
    let has_blocked = Arc::new(AtomicBool::new(false));
    let slow = Task::new("slow", move |task| {
        let has_blocked = has_blocked.clone();
        async move {
            task.ready();
            task.stopped().await;
            if !has_blocked.swap(true, Ordering::Relaxed) {
                std::thread::sleep(Duration::from_secs(2));
            }
            Ok(())
        }
    });
    let tree = Supervisor::new("t")
        .child(slow.notifies(timeout()).shutdown(Shutdown::Time(Duration::from_millis(300))));
    let running = Builder::new(tree).start().await.expect("the tree starts");
    assert!(running.ready().await);
    running.restart("slow").await.expect("it restarts");
    assert!(running.ready().await);
    let reason = running.status().row("t/slow").and_then(|row| row.reason.clone());
    assert!(reason.as_ref().is_some_and(|reason| reason.starts_with("restarted")), "{reason:?}");
    running.stop().await.expect("the tree stops");
}

/// The test starts itself a second time, as the program that embeds the tree.
#[tokio::test]
async fn a_second_signal_ends_a_program_whose_task_blocks_its_thread() {
    const HOST: &str = "BLOCKED_HOST";
    if std::env::var_os(HOST).is_some() {
        let blocked = Task::new("blocked", |task| async move {
            task.stopped().await;
            std::fs::write("blocked", "yes")?;
            std::thread::sleep(Duration::from_secs(1000));
            Ok(())
        });
        let tree = Supervisor::new("t").child(blocked.shutdown(Shutdown::Infinity));
        let running = Builder::new(tree)
            .directory("run")
            .handle_signals()
            .start()
            .await
            .expect("the tree starts");
        return running.finish().await.expect("the tree stops");
    }
    let bed = Bed::new();
    let mut command = std::process::Command::new(std::env::current_exe().expect("this program"));
    command.arg("a_second_signal_ends_a_program_whose_task_blocks_its_thread").env(HOST, "1");
    let host = command.current_dir(bed.path()).stdout(std::process::Stdio::null()).spawn();
    let mut host = Background(host.expect("this program starts"));
    let pid = host.0.id();
    wait::until("the signal handler", || {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let caught = status
            .lines()
            .find_map(|line| u64::from_str_radix(line.strip_prefix("SigCgt:\t")?, 16).ok());
        caught.is_some_and(|mask| mask & (1 << (libc::SIGTERM - 1)) != 0)
    });
    kill(pid.cast_signed(), libc::SIGTERM);
    wait::until("the task to block", || bed.read("blocked") == "yes");
    wait::outlast_stop_request();
    kill(pid.cast_signed(), libc::SIGTERM);
    assert_eq!(host.exit_code(), Some(143));
}
