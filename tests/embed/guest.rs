//! The library shares its process: the signals, the environment, the temporary directory and the
//! systemd unit.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill, raise};
use nix::sys::stat::{Mode, umask};
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{ForkResult, Pid, fork};
use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};
use woodward::embed::{Builder, Probe, Service, Shutdown, StartError, State, Supervisor, Task};

use crate::ending::{Program, log, note, shell};
use crate::harness::{HOUR, finish, multi_thread_tests, row_when};
use crate::{Outcome, wait};

multi_thread_tests![
    the_programs_own_handlers_still_get_their_signals,
    a_signal_to_a_forked_process_terminates_only_that_process,
    sighup_stops_the_tree_unless_the_program_has_a_use_for_it,
    the_two_signals_that_end_a_login_session_stop_the_tree_in_order,
    a_doubled_signal_stops_the_tree_in_order,
    services_do_not_inherit_what_is_addressed_to_the_program,
    tasks_and_destructors_share_the_programs_directory_and_umask,
    the_run_state_survives_cleaners_of_the_temporary_directory,
    a_killed_program_leaves_nothing_in_the_temporary_directory,
    a_directory_in_use_is_refused_unless_its_tree_is_stopping,
    the_unit_of_the_guide_starts_when_the_tree_is_ready_and_stops_in_order,
];

/// The embedding program of these tests.
pub async fn program(way: &str) -> Outcome {
    if way == "chdir" {
        return change_directory_and_umask().await;
    }

    let script = "trap 'sleep 0.3; echo close >>log; exit 0' TERM; env >environment; echo open >>log; echo up; \
                  while :; do sleep 1 & wait; done";
    let driver = Service::new("driver", shell(script)).ready(Probe::Log("up".to_owned()), HOUR);
    let mount = Task::thread("mount", |task| {
        note("home");
        task.ready();
        task.wait_for_stop(Duration::MAX);
        std::thread::sleep(Duration::from_millis(600));
        note("park");
        Ok(())
    });
    let tree = Supervisor::new("t")
        .child(driver.shutdown(Shutdown::Infinity))
        .child(mount.notifies(HOUR).shutdown(Shutdown::Infinity));

    let kind =
        if way.starts_with("reload") { SignalKind::hangup() } else { SignalKind::terminate() };
    let earlier = way.ends_with("before").then(|| signal(kind)).transpose()?;
    let running = Builder::new(tree).handle_signals().report_readiness().start().await?;
    let later = way.ends_with("after").then(|| signal(kind)).transpose()?;
    // A test may already have sent its signal.
    assert!(running.ready().await || way == "plain");

    if let Some(mut listener) = earlier.or(later) {
        // A second tree must not install the handlers again.
        Builder::new(Supervisor::new("other")).handle_signals().start().await?.stop().await?;
        raise(Signal::try_from(kind.as_raw_value())?)?;
        listener.recv().await;
    }
    if way == "fork" {
        // SAFETY: the new process only waits for a signal.
        let ForkResult::Parent { child } = unsafe { fork() }? else {
            loop {
                nix::unistd::pause();
            }
        };
        kill(child, Signal::SIGTERM)?;
        assert_eq!(waitpid(child, None)?, WaitStatus::Signaled(child, Signal::SIGTERM, false));
    }
    if way == "fork" || way.starts_with("reload") {
        running.restart("mount").await?;
        running.shut_down();
    }
    Ok(running.finish().await?)
}

struct WriteOnDrop(&'static str);

impl Drop for WriteOnDrop {
    fn drop(&mut self) {
        fs::write(self.0, "").expect("a file");
    }
}

async fn change_directory_and_umask() -> Outcome {
    let owned = WriteOnDrop("destructor");
    let writer = Task::thread("writer", move |task| {
        let _guards = (&owned, WriteOnDrop("task"));
        task.ready();
        task.wait_for_stop(Duration::MAX);
        Ok(())
    });
    umask(Mode::from_bits_truncate(0o022));
    let running = Builder::new(Supervisor::new("t").child(writer.notifies(HOUR))).start().await?;
    assert!(running.ready().await);

    std::env::set_current_dir("tmp")?;
    umask(Mode::from_bits_truncate(0o077));
    running.shut_down();
    Ok(running.finish().await?)
}

/// The log of a run, and that of a run whose mount is restarted.
const RUN: &str = "open home park close";
const RUN_WITH_RESTART: &str = "open home park home park close";

fn command(way: &str, directory: &TempDir) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("this program"));
    command.args(["guest", way]).current_dir(directory).env("TMPDIR", temporary(directory));
    command
        .env("WOODWARD_SETTINGS", "/dev/null")
        .env("WOODWARD_RUNTIME_DIRECTORY", directory.path());
    command
}

/// Returns the program's temporary directory, which is public like `/tmp`.
fn temporary(directory: &TempDir) -> PathBuf {
    let path = directory.path().join("tmp");
    fs::create_dir_all(&path).expect("a directory");
    for public in [directory.path(), &path] {
        fs::set_permissions(public, fs::Permissions::from_mode(0o755)).expect("it is ours");
    }
    path
}

fn spawn(mut command: Command) -> Program {
    Program(command.spawn().expect("a program"))
}

fn spawn_until_ready(command: Command, directory: &TempDir) -> Program {
    let runs = log(directory).matches("home").count();
    let program = spawn(command);
    wait::until("the mount", || log(directory).matches("home").count() > runs);
    program
}

async fn tasks_and_destructors_share_the_programs_directory_and_umask() {
    let directory = tempfile::tempdir().expect("a directory");
    assert_eq!(spawn(command("chdir", &directory)).exit_code(), Some(0));

    for name in ["task", "destructor"] {
        let file = fs::metadata(temporary(&directory).join(name)).expect(name);
        assert_eq!(file.permissions().mode() & 0o777, 0o600, "{name}");
    }
}

fn log_of(way: &str) -> String {
    let directory = tempfile::tempdir().expect("a directory");
    assert_eq!(spawn(command(way, &directory)).exit_code(), Some(0), "{way}");
    log(&directory)
}

async fn the_programs_own_handlers_still_get_their_signals() {
    for way in ["terminate before", "terminate after"] {
        assert_eq!(log_of(way), RUN, "{way}");
    }
}

async fn a_signal_to_a_forked_process_terminates_only_that_process() {
    assert_eq!(log_of("fork"), RUN_WITH_RESTART);
}

async fn sighup_stops_the_tree_unless_the_program_has_a_use_for_it() {
    for way in ["reload before", "reload after"] {
        assert_eq!(log_of(way), RUN_WITH_RESTART, "{way}");
    }

    let directory = tempfile::tempdir().expect("a directory");
    let mut program = spawn_until_ready(command("plain", &directory), &directory);
    let pid = Pid::from_raw(program.0.id().cast_signed());
    wait::until("the program to exit", || {
        // A repeated hangup must not kill the children.
        kill(pid, Signal::SIGHUP).expect("it is not reaped");
        program.0.try_wait().expect("a child").is_some()
    });
    assert_eq!((program.exit_code(), log(&directory).as_str()), (Some(0), RUN));
}

async fn the_two_signals_that_end_a_login_session_stop_the_tree_in_order() {
    for signals in [[Signal::SIGTERM, Signal::SIGHUP], [Signal::SIGHUP, Signal::SIGTERM]] {
        let directory = tempfile::tempdir().expect("a directory");
        let mut program = spawn_until_ready(command("plain", &directory), &directory);
        let pid = Pid::from_raw(program.0.id().cast_signed());

        for signal in signals {
            kill(pid, signal).expect("it is not reaped");
        }
        assert_eq!((program.exit_code(), log(&directory).as_str()), (Some(0), RUN), "{signals:?}");
    }
}

async fn a_doubled_signal_stops_the_tree_in_order() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut program = spawn_until_ready(command("plain", &directory), &directory);
    let pid = Pid::from_raw(program.0.id().cast_signed());

    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        kill(pid, signal).expect("it is not reaped");
    }
    assert_eq!((program.exit_code(), log(&directory).as_str()), (Some(0), RUN));
}

async fn services_do_not_inherit_what_is_addressed_to_the_program() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut command = command("plain", &directory);
    let addressed = [
        "NOTIFY_SOCKET",
        "LISTEN_FDS",
        "LISTEN_PID",
        "WATCHDOG_USEC",
        "INVOCATION_ID",
        "JOURNAL_STREAM",
    ];
    command.envs(addressed.map(|name| (name, "/nowhere"))).env("SITE", "Paranal");

    let mut program = spawn_until_ready(command, &directory);
    let environment =
        fs::read_to_string(directory.path().join("environment")).expect("it is written");
    assert!(
        environment.contains("SITE=Paranal") && !environment.contains("=/nowhere"),
        "{environment}"
    );
    assert_eq!(program.terminate(), Some(0));
}

async fn the_run_state_survives_cleaners_of_the_temporary_directory() {
    let directory = tempfile::tempdir().expect("a directory");
    let first = spawn_until_ready(command("plain", &directory), &directory);
    let state = temporary(&directory).join(format!("woodward-{}-0", first.0.id()));
    let files = ["owner.json", "keeper.pid", "notify"].map(|name| state.join(name));

    // With an age of 0, systemd-tmpfiles deletes everything that is not locked.
    let rules = directory.path().join("rules.conf");
    fs::write(&rules, format!("d {} - - - 0\n", temporary(&directory).display())).expect("written");
    fs::write(state.join("unrestorable"), "").expect("written");
    let cleaned = Command::new("systemd-tmpfiles").arg("--clean").arg(rules).status();
    assert!(cleaned.expect("systemd is installed; run `make needs`").success());
    assert!(state.join("unrestorable").exists());

    // Other cleaners ignore locks.
    for file in files.iter() {
        fs::remove_file(file).expect("it exists");
    }
    wait::until("the files to be restored", || files.iter().all(|file| file.exists()));

    drop(first);
    let mut second = spawn_until_ready(command("plain", &directory), &directory);
    assert_eq!(second.terminate(), Some(0));
    assert_eq!(log(&directory), format!("open home close {RUN}"));
}

async fn a_killed_program_leaves_nothing_in_the_temporary_directory() {
    let directory = tempfile::tempdir().expect("a directory");
    let program = spawn_until_ready(command("plain", &directory), &directory);
    let count = || fs::read_dir(temporary(&directory)).expect("it exists").count();
    assert_eq!(count(), 2, "the run state and the public name of its socket");

    // The setting `runtime_directory` keeps root out of /run/woodward.
    let sockets = fs::read_to_string("/proc/net/unix").expect("the table of sockets");
    let descriptors =
        fs::read_dir(format!("/proc/{}/fd", program.0.id())).expect("it runs").flatten();
    let targets: Vec<PathBuf> =
        descriptors.filter_map(|entry| fs::read_link(entry.path()).ok()).collect();
    for line in sockets.lines().filter(|line| line.contains(" /run/woodward/")) {
        let inode = line.split_whitespace().nth(6).expect("an inode");
        assert!(!targets.contains(&format!("socket:[{inode}]").into()), "{line}");
    }

    drop(program);
    wait::until("the keeper to clean up", || count() == 0);
}

async fn a_directory_in_use_is_refused_unless_its_tree_is_stopping() {
    let directory = tempfile::tempdir().expect("a directory");
    let start = |tree| Builder::new(tree).directory(directory.path()).start();
    let dome = Task::new("dome", |task| async move {
        task.stopped().await;
        // This outlasts the time after which a start is refused.
        tokio::time::sleep(Duration::from_secs(2)).await;
        Ok(())
    });
    let first = start(Supervisor::new("t").child(dome.shutdown(Shutdown::Infinity)))
        .await
        .expect("it starts");

    let refused = start(Supervisor::new("t")).await.map(drop);
    assert!(matches!(refused, Err(StartError::Taken(_))), "{refused:?}");
    assert!(first.ready().await);

    first.shut_down();
    row_when(&first, "t", |row| row.state != State::Up).await;
    let (stopped, second) = tokio::join!(first.finish(), start(Supervisor::new("t")));
    stopped.expect("the first tree stops cleanly");
    finish(second.expect("the second tree waits for the first")).await;
}

async fn the_unit_of_the_guide_starts_when_the_tree_is_ready_and_stops_in_order() {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR"));
    let guide = fs::read_to_string(repository.join("docs/guides/embedding.md")).expect("the guide");
    let (unit, _) =
        guide.split_once("```ini\n").and_then(|(_, rest)| rest.split_once("```")).expect("a unit");

    let units = tempfile::tempdir().expect("a directory");
    let unit = unit
        .replace("/usr/local/bin/controller", "/opt/controller guest plain\nWorkingDirectory=/mnt");
    fs::write(units.path().join("controller.service"), unit).expect("written");

    let program =
        format!("{}:/opt/controller", std::env::current_exe().expect("this program").display());
    let script = "systemctl start controller && echo started >>/mnt/log && systemctl stop controller && \
                  xargs </mnt/log && systemctl show -P Result controller";
    let mut bed = Command::new(repository.join("tests/beds/systemd/systemd-bed"));
    bed.args(["run", "-n", &format!("woodward-embed-{}", std::process::id()), "-u"])
        .arg(units.path());
    bed.args(["-b", &program, "--", "sh", "-c", script]).env("SYSTEMD_BED_QUIET", "1");

    let output = bed.output().expect("the harness runs");
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        "open home started park close\nsuccess\n",
        "{output:?}"
    );
}
