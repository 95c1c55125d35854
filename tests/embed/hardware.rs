//! A controller keeps its hardware safe: after a stop signal, after its own death, beside a second
//! copy of itself, and when a stop command fails.

use std::fs;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use tokio::sync::oneshot;
use woodward::embed::{
    Builder, Job, Order, Probe, Refused, RefusedKind, Service, Shutdown, StartError, StopFailure,
    Supervisor, Task,
};

use crate::ending::{Program, log, note, shell};
use crate::harness::{HOUR, finish, idle_task, start, tests};
use crate::{Outcome, wait};

tests![
    hardware_is_not_started_again_after_a_signal,
    hardware_of_every_tree_stops_at_a_signal,
    hardware_that_blocks_the_runtime_does_not_keep_a_finished_program_alive,
    hardware_stops_in_the_trees_order_after_a_kill_of_the_program,
    hardware_is_not_opened_by_a_second_copy,
    hardware_is_opened_once_by_copies_that_start_together,
    hardware_that_does_not_park_fails_a_stop_but_not_a_restart,
    hardware_that_was_not_ready_need_not_park,
    hardware_calls_are_refused_with_a_kind,
    hardware_job_is_found_by_its_short_name_as_soon_as_it_runs,
];

/// A driver that logs its start, and whose stop command runs `park` and then logs that.
fn driver(id: &str, park: &str) -> Service {
    Service::new(id, shell(&format!("echo +{id} >>log; echo up; exec sleep 1000")))
        .ready(Probe::Log("up".to_owned()), HOUR)
        .stop_command(shell(&format!("{park} && echo -{id} >>log")))
}

/// A stop command that lasts until the test creates the file `parked`.
const SLOW_PARK: &str = "touch parking; until [ -e parked ]; do sleep 0.05; done";

/// The embedding program of these tests.
pub async fn program(way: &str) -> Outcome {
    let site = || Supervisor::new("site");
    match way {
        "retrying" => loop {
            let camera = Task::new("camera", |_| async { Err("it is off".into()) });
            let tree = site().intensity(0, HOUR).child(driver("mount", SLOW_PARK)).child(camera);
            match Builder::new(tree).handle_signals().start().await {
                Ok(running) => assert!(running.finish().await.is_err()),
                Err(StartError::Signalled) => fs::write("refused", "")?,
                Err(_) => {}
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        },
        "two trees" => {
            let dome = Supervisor::new("dome").child(driver("dome", "true"));
            let dome = Builder::new(dome).start().await?;
            assert!(dome.ready().await);
            Builder::new(site().child(driver("mount", "true")))
                .handle_signals()
                .start()
                .await?
                .finish()
                .await?;
            dome.finish().await?;

            let later = Builder::new(site().child(driver("later", "true"))).start().await;
            assert!(matches!(later, Err(StartError::Signalled)));
            Ok(())
        }
        "blocked" => {
            let encoder = Task::new("encoder", |_| async {
                std::thread::sleep(HOUR);
                Ok(())
            });
            let brief = Duration::from_millis(50);
            let encoder = encoder.watchdog(brief).shutdown(Shutdown::Time(brief));
            let tree = site().intensity(0, HOUR).child(encoder);
            Ok(Builder::new(tree).handle_signals().start().await?.finish().await?)
        }
        "ordered" => {
            let deaf =
                driver("deaf", "sleep 1000").shutdown(Shutdown::Time(Duration::from_millis(100)));
            let devices = Supervisor::new("devices")
                .order(Order::Dependencies)
                .child(driver("camera", "sleep 0.2").after(["mount"]))
                .child(driver("mount", "sleep 0.1"));
            let tree = site().child(driver("roof", "true")).child(devices).child(deaf);
            let running = Builder::new(tree).start().await?;
            assert!(running.ready().await);

            // The order of the starts is now neither that of the tree nor its reverse.
            running.spawn_child("site", driver("guider", "sleep 0.3")).await?;
            running.restart("roof").await?;
            note("observing");
            Ok(running.finish().await?)
        }
        _ => {
            let builder = Builder::new(site().child(driver("mount", SLOW_PARK)));
            let builder = match way {
                "test" => builder,
                "own directory" => builder.handle_signals().directory("run"),
                _ => builder.handle_signals(),
            };
            let running = builder.start().await?;
            assert!(running.ready().await);
            note("ready");
            Ok(running.finish().await?)
        }
    }
}

fn command(way: &str, directory: &TempDir) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("this program"));
    command.args(["hardware", way]).current_dir(directory).env("TMPDIR", directory.path());
    command
}

fn spawn(way: &str, directory: &TempDir) -> Program {
    Program(command(way, directory).spawn().expect("a program"))
}

fn send_sigterm(program: &Program) {
    let pid = nix::unistd::Pid::from_raw(program.0.id().cast_signed());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM).expect("it is not reaped");
}

fn wait_for_file(directory: &TempDir, name: &str) {
    wait::until(name, || directory.path().join(name).exists());
}

fn let_it_park(directory: &TempDir) {
    fs::write(directory.path().join("parked"), "").expect("written");
}

async fn hardware_is_not_started_again_after_a_signal() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut program = spawn("retrying", &directory);

    // The signal arrives while the tree is giving up.
    wait_for_file(&directory, "parking");
    send_sigterm(&program);
    let_it_park(&directory);

    assert_eq!((program.exit_code(), log(&directory).as_str()), (Some(143), "+mount -mount"));
    assert!(directory.path().join("refused").exists());
}

async fn hardware_of_every_tree_stops_at_a_signal() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut program = spawn("two trees", &directory);
    wait::until("both drivers", || log(&directory) == "+dome +mount");

    assert_eq!(program.terminate(), Some(0));
    let log = log(&directory);
    assert!(log.contains("-dome") && !log.contains("later"), "{log}");
}

async fn hardware_that_blocks_the_runtime_does_not_keep_a_finished_program_alive() {
    let directory = tempfile::tempdir().expect("a directory");
    let errors = fs::File::create(directory.path().join("errors")).expect("a file");
    let program = command("blocked", &directory).stderr(errors).spawn().expect("a program");

    assert_eq!(Program(program).exit_code(), Some(1));
    let errors = fs::read_to_string(directory.path().join("errors")).expect("a file");
    assert!(errors.contains("site/encoder still blocks the runtime"), "{errors}");
}

async fn hardware_stops_in_the_trees_order_after_a_kill_of_the_program() {
    let directory = tempfile::tempdir().expect("a directory");
    let program = spawn("ordered", &directory);
    wait::until("the night", || log(&directory).ends_with("observing"));
    fs::write(directory.path().join("log"), "").expect("written");

    drop(program);
    wait::until("the roof", || log(&directory).contains("-roof"));
    assert_eq!(log(&directory), "-guider -camera -mount -roof");
}

async fn hardware_is_not_opened_by_a_second_copy() {
    let directory = tempfile::tempdir().expect("a directory");
    let count = |word: &str| log(&directory).matches(word).count();
    let mut first = spawn("plain", &directory);
    wait::until("the first copy", || count("ready") == 1);

    let refused = command("plain", &directory).output().expect("it runs");
    let expected = format!("SecondCopy {{ tree: \"site\", pid: {} }}", first.0.id());
    assert!(String::from_utf8_lossy(&refused.stderr).contains(&expected), "{refused:?}");
    assert_eq!(log(&directory), "+mount ready");

    // A copy waits for a tree that is stopping.
    send_sigterm(&first);
    wait_for_file(&directory, "parking");
    let mut next = spawn("plain", &directory);
    wait_for_file(&directory, &format!("woodward-{}-0/owner.json", next.0.id()));
    let_it_park(&directory);
    assert_eq!(first.exit_code(), Some(0));
    wait::until("the next copy", || count("ready") == 2);
    assert_eq!(log(&directory), "+mount ready -mount +mount ready");

    let mut on_purpose = spawn("own directory", &directory);
    let test = spawn("test", &directory);
    wait::until("the other copies", || count("ready") == 4);
    drop(test);
    assert_eq!((next.terminate(), on_purpose.terminate()), (Some(0), Some(0)));
    wait::until("all mounts to park", || count("-mount") == 4);
}

async fn hardware_is_opened_once_by_copies_that_start_together() {
    let directory = tempfile::tempdir().expect("a directory");
    let_it_park(&directory);
    let quiet = || command("plain", &directory).stderr(std::process::Stdio::null()).spawn();
    let mut copies = vec![Program(quiet().expect("a copy")), Program(quiet().expect("a copy"))];

    wait::until("one copy to be refused", || {
        copies.retain_mut(|copy| copy.0.try_wait().expect("a child").is_none());
        copies.len() < 2
    });
    wait::until("the other copy", || log(&directory).ends_with("ready"));
    assert_eq!(copies[0].terminate(), Some(0));
    assert_eq!(log(&directory), "+mount ready -mount");
}

fn jammed_dome() -> Service {
    Service::new("dome", ["sleep", "1000"]).stop_command(shell("echo it is jammed; exit 3"))
}

async fn hardware_that_does_not_park_fails_a_stop_but_not_a_restart() {
    const FAILURE: &str =
        "t/dome did not stop cleanly: stop command sh: exit 3; last output: it is jammed";
    let running = start(Supervisor::new("t").child(jammed_dome())).await;

    running.restart("dome").await.expect("a restart goes on");
    assert_eq!(running.failed_stops(), []);

    let refused = running.stop_child("dome").await.expect_err("it has not parked");
    assert!(refused.kind == RefusedKind::StopFailed && refused.why.ends_with(FAILURE), "{refused}");
    assert_eq!(running.status().row("t/dome").expect("a row").pid, None);
    running.stop_child("dome").await.expect("it is down already");

    running.start_child_again("dome").await.expect("it starts");
    let refused = running.remove_child("dome").await.expect_err("it has not parked");
    assert_eq!(refused.kind, RefusedKind::StopFailed);

    running.spawn_child("t", jammed_dome()).await.expect("it was removed");
    running.shut_down();
    let error = running.finish().await.expect_err("it has not parked");
    assert_eq!(error.to_string(), FAILURE);
    assert!(matches!(error.failed_stops[0].cause, StopFailure::Hook(_)));
}

async fn hardware_that_was_not_ready_need_not_park() {
    let dome = jammed_dome().ready(Probe::Log("never".to_owned()), HOUR);
    let mut builder = Builder::new(Supervisor::new("t").child(dome));
    let mut events = builder.events();
    finish(builder.start().await.expect("it starts")).await;

    let event = crate::harness::next_event(&mut events, "t/dome", "hook_failed").await;
    assert!(event.text.contains("the service was not ready"), "{}", event.text);
}

async fn hardware_calls_are_refused_with_a_kind() {
    let kind = |result: Result<(), Refused>| result.expect_err("it is refused").kind;
    let group = |id: &str| Supervisor::new(id).child(idle_task("camera"));
    let running = start(Supervisor::new("t").child(group("left")).child(group("right"))).await;
    let control = running.control();
    let missing = Service::new("missing", ["no-such-program"]);
    let silent = Service::new("silent", ["true"]).stop_command([""; 0]);

    assert_eq!(kind(control.restart("dome").await), RefusedKind::NotFound);
    assert_eq!(kind(control.restart("t/dome").await), RefusedKind::NotFound);
    assert_eq!(kind(control.restart("camera").await), RefusedKind::Ambiguous);
    assert_eq!(kind(control.start_child("t", group("left")).await), RefusedKind::AlreadyExists);
    assert_eq!(kind(control.start_child("t", missing).await), RefusedKind::StartFailed);
    assert_eq!(kind(control.start_child("t", silent).await), RefusedKind::Invalid);
    assert_eq!(kind(control.remove_child("t").await), RefusedKind::Invalid);

    control.stop_child("left/camera").await.expect("it stops");
    assert_eq!(kind(control.restart("left/camera").await), RefusedKind::Blocked);

    finish(running).await;
    assert_eq!(kind(control.restart("t/right").await), RefusedKind::TreeStopping);
}

async fn hardware_job_is_found_by_its_short_name_as_soon_as_it_runs() {
    let running = start(Supervisor::new("t")).await;

    for _ in 0..50 {
        let (begin, begun) = oneshot::channel();
        let job = Job::new("exposure", |task| async move {
            let _ = begin.send(());
            task.stopped().await;
            Ok(())
        });
        let remove = async {
            begun.await.expect("the job begins");
            running.remove_child("exposure").await.expect("it is found");
        };
        let (result, ()) = tokio::join!(running.run_job("t", job), remove);
        assert!(result.is_err(), "the job was stopped");
    }
    finish(running).await;
}
