//! What becomes of tasks when a program takes over the services that have outlived the previous
//! one.

use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;

use tokio::net::UnixDatagram;
use woodward::embed::{Builder, Restart, Running, Service, State, Strategy, Supervisor, Task};

use crate::harness::{HOUR, Test, finish, row_when};

pub const TESTS: &[Test] =
    &[("the_next_program_starts_the_tasks_again", the_next_program_starts_the_tasks_again)];

/// The paths of the tasks that have become ready in this process.
static READY: Mutex<Vec<String>> = Mutex::new(Vec::new());

fn ready_tasks() -> Vec<String> {
    let mut paths = READY.lock().expect("no panic").clone();
    paths.sort();
    paths
}

/// Returns a task whose start takes a moment.
fn device(id: &str) -> Task {
    let task = Task::new(id, |task| async move {
        tokio::time::sleep(Duration::from_millis(50)).await;
        READY.lock().expect("no panic").push(task.path().to_owned());
        task.ready();
        task.stopped().await;
        Ok(())
    });
    task.notifies(HOUR)
}

/// Starts a tree that gives up at the first crash.
async fn start() -> Running {
    let pool = Supervisor::new("pool").strategy(Strategy::SimpleOneForOne).child(device("camera"));
    let tree = Supervisor::new("t")
        .intensity(0, HOUR)
        .child(device("first"))
        .child(Service::new("service", ["sleep", "1000"]))
        .child(Supervisor::new("inner").intensity(0, HOUR).child(device("nested")))
        .child(device("removed").restart(Restart::Temporary))
        .child(device("stopped"))
        .child(device("held"))
        .child(pool.intensity(0, HOUR));
    let state = std::env::current_dir().expect("a directory").join("state");
    Builder::new(tree).outlive(state).report_readiness().start().await.expect("the tree starts")
}

fn service_pid(running: &Running) -> String {
    running.status().row("t/service").and_then(|row| row.pid).expect("it runs").to_string()
}

/// Runs the first program, which is killed, or the next one.
pub async fn program(way: &str) {
    if way == "first" { change_the_tree_and_die().await } else { take_over().await }
}

async fn change_the_tree_and_die() {
    let running = start().await;
    assert!(running.ready().await);
    std::fs::write("pid", service_pid(&running)).expect("it is written");

    running.remove_child("removed").await.expect("it is removed");
    running.stop_child("stopped").await.expect("it stops");
    running.hold("held", None).await.expect("it is held");
    for _ in 0..2 {
        running.start_instance("pool", &[]).await.expect("it starts");
    }

    // The dispatcher has saved the earlier changes when it answers another request.
    running.release("first").await.expect("it exists");
    Command::new("sh").args(["-c", "kill -KILL $PPID"]).status().expect("a shell");
    std::future::pending().await
}

async fn take_over() {
    let manager = UnixDatagram::bind("manager").expect("a socket");
    let running = start().await;
    manager.recv(&mut [0; 64]).await.expect("the program reports readiness");

    let expected = ["t/first", "t/inner/nested", "t/pool/camera#1", "t/pool/camera#2", "t/removed"];
    assert_eq!(ready_tasks(), expected);
    assert_eq!(service_pid(&running), std::fs::read_to_string("pid").expect("it was written"));

    running.start_child_again("stopped").await.expect("it starts");
    running.release("held").await.expect("it is released");
    row_when(&running, "t/held", |row| row.state == State::Up).await;
    assert!(running.ready().await);
    assert_eq!(ready_tasks().len(), expected.len() + 2);
    finish(running).await;
}

fn the_next_program_starts_the_tasks_again() {
    let directory = tempfile::tempdir().expect("a directory");
    let run = |way: &str| {
        let mut program = Command::new(std::env::current_exe().expect("this program"));
        program.args(["outliving", way]).env("NOTIFY_SOCKET", directory.path().join("manager"));
        program.current_dir(&directory).status().expect("a program")
    };

    assert_eq!(run("first").signal(), Some(libc::SIGKILL));
    assert!(run("next").success());
}
