//! The end of a tree: signals, failed cleanups, later calls, and a crash of the program.

use std::fs;
use std::future::poll_fn;
use std::io::Write;
use std::pin::pin;
use std::process::{Child, Command};
use std::task::Poll;
use std::time::Duration;

use tempfile::TempDir;
use woodward::embed::{Builder, Probe, Service, Shutdown, StopFailure, Supervisor, Task};

use crate::harness::{idle_task, tests};
use crate::{Outcome, wait};

tests![
    ending_names_each_child_that_did_not_stop_cleanly,
    ending_makes_later_calls_return,
    ending_by_a_signal_during_the_start_cleans_up_every_tree,
    ending_by_an_early_return_lets_a_thread_clean_up,
    ending_by_an_early_return_warns_about_a_dropped_task,
    ending_because_a_task_keeps_returning_suggests_a_remedy,
    ending_leaves_a_program_with_a_hung_call_stoppable,
    ending_by_a_crash_keeps_the_stop_settings_and_delays_the_next_run,
    ending_together_with_the_keeper_makes_the_next_run_kill_the_services,
];

pub fn shell(script: &str) -> Vec<String> {
    ["sh", "-c", script].map(str::to_owned).into()
}

/// Appends a word to the file `log` in the working directory.
pub fn note(word: &str) {
    let mut log = fs::File::options().create(true).append(true).open("log").expect("a file");
    log.write_all(format!("{word}\n").as_bytes()).expect("written");
}

/// The embedding program of these tests.
pub async fn program(way: &str) -> Outcome {
    let mount = Task::thread("mount", |task| {
        note("open");
        task.status("homing");
        task.wait_for_stop(Duration::MAX);
        std::thread::sleep(Duration::from_millis(200));
        note("park");
        Ok(())
    });
    let homing = Supervisor::new("t")
        .child(mount.notifies(wait::long_timeout()).shutdown(Shutdown::Infinity));

    match way {
        "starting" => {
            let one = Builder::new(homing.clone()).handle_signals().start().await?;
            // The signal arrives before the second start is polled again, as in a busy program.
            let mut starting = pin!(Builder::new(homing).handle_signals().start());
            let first_poll = poll_fn(|context| Poll::Ready(starting.as_mut().poll(context))).await;
            assert!(!one.ready().await);
            one.finish().await?;

            let other = match first_poll {
                Poll::Ready(started) => started?,
                Poll::Pending => starting.await?,
            };
            Ok(other.finish().await?)
        }
        "return" => {
            let running = Builder::new(homing).start().await?;
            crate::harness::row_when(&running, "t/mount", |row| row.status_text.is_some()).await;
            Err("an early return on purpose".into())
        }
        "dropped" => {
            let dome = Task::new("dome", |task| async move {
                task.status("open");
                std::future::pending().await
            });
            let running =
                Builder::new(Supervisor::new("t").child(dome).child(homing)).start().await?;
            for path in ["t/dome", "t/t/mount"] {
                crate::harness::row_when(&running, path, |row| row.status_text.is_some()).await;
            }
            Ok(())
        }
        "hung" => {
            let running = Builder::new(Supervisor::new("t")).handle_signals().start().await?;
            running.shut_down();
            running.finish().await?;
            note("ended");
            Ok(tokio::task::spawn_blocking(|| std::thread::sleep(wait::long_timeout())).await?)
        }
        _ => {
            let script = "trap 'echo parking; sleep 1; echo close >>log; exit 0' USR1; echo open >>log; \
                          while :; do sleep 1 & wait; done";
            let driver = Service::new("driver", shell(script)).shutdown(Shutdown::Infinity).plan(|plan| {
                plan.stop.signal = libc::SIGUSR1;
                plan.stop.command = Some(shell(
                    "kill -0 $MAINPID && ! grep -rqs -D skip ${INHERITED_TOKEN:?} . && echo command >>log",
                ));
                plan.after_stop =
                    vec![shell("echo $SERVICE_RESULT >>${TMPDIR:?}/log"), shell("echo $WOODWARD_PATH >>log")];
            });
            let tree =
                Supervisor::new("t").child(Service::new("plain", ["sleep", "1000"])).child(driver);
            let builder = Builder::new(tree).handle_signals();
            let builder = if way == "directory" { builder.directory("run") } else { builder };
            Ok(builder.start().await?.finish().await?)
        }
    }
}

pub struct Program(pub Child);

impl Program {
    fn start(way: &str, directory: &TempDir) -> Program {
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command.args(["ending", way]).current_dir(directory).env("TMPDIR", directory.path());
        // The stop command needs this variable, and checks that no file has its value.
        command.env("INHERITED_TOKEN", "hush-inherited");
        Program(command.spawn().expect("a program"))
    }

    pub fn exit_code(&mut self) -> Option<i32> {
        wait::until("the program to exit", || self.0.try_wait().expect("a child").is_some());
        self.0.wait().expect("a child").code()
    }

    pub fn terminate(&mut self) -> Option<i32> {
        assert!(
            Command::new("kill").arg(self.0.id().to_string()).status().expect("kill").success()
        );
        self.exit_code()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub fn log(directory: &TempDir) -> String {
    fs::read_to_string(directory.path().join("log")).unwrap_or_default().trim().replace('\n', " ")
}

async fn ending_names_each_child_that_did_not_stop_cleanly() {
    let service = |id: &str, code: u8| {
        let script = format!("trap 'exit {code}' TERM; echo up; while :; do sleep 0.1; done");
        let service = Service::new(id, shell(&script)).shutdown(Shutdown::Infinity);
        service.ready(Probe::Log("up".to_owned()), wait::timeout())
    };
    let deaf = Task::new("deaf", |_| std::future::pending());
    let tree = Supervisor::new("t")
        .child(idle_task("clean"))
        .child(service("shell", 143))
        .child(service("failing", 3))
        .child(service("hooked", 0).plan(|plan| plan.after_stop = vec![shell("exit 4")]))
        .child(
            Supervisor::new("s").child(deaf.shutdown(Shutdown::Time(Duration::from_millis(10)))),
        );
    let running = Builder::new(tree).start().await.expect("started");
    assert!(running.ready().await);

    let error = running.finish_after(async { Err("clouds".into()) }).await.expect_err("it fails");
    assert!(error.to_string().starts_with("clouds; t/s/deaf did not stop cleanly"), "{error}");
    let failures: Vec<_> =
        error.failed_stops.iter().map(|it| (it.path.as_str(), it.cause.clone())).collect();
    assert_eq!(
        failures,
        [
            ("t/s/deaf", StopFailure::Killed),
            ("t/hooked", StopFailure::Hook("after_stop sh: exit 4".to_owned())),
            ("t/failing", StopFailure::Crashed("exit 3".to_owned())),
        ]
    );
}

async fn ending_by_an_early_return_warns_about_a_dropped_task() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut command = Command::new(std::env::current_exe().expect("this program"));
    let output =
        command.args(["ending", "dropped"]).current_dir(&directory).output().expect("it runs");

    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(errors.starts_with("warning: t/dome was dropped without its cleanup"), "{errors}");
    assert_eq!(errors.lines().count(), 1, "a thread cleans up: {errors}");
    assert_eq!(log(&directory), "open park");
}

async fn ending_because_a_task_keeps_returning_suggests_a_remedy() {
    let once = Task::new("once", |_| async { Ok(()) });
    let tree = Supervisor::new("t").intensity(1, crate::harness::HOUR).child(once);
    let running = Builder::new(tree).start().await.expect("started");

    let error = running.finish().await.expect_err("the tree gives up").to_string();
    assert!(error.contains("`stopped()`") && error.contains("`restart`"), "{error}");
}

async fn ending_makes_later_calls_return() {
    for way in ["ended", "cleaned up", "lost"] {
        let directory = tempfile::tempdir().expect("a directory");
        let builder =
            Builder::new(Supervisor::new("t").child(idle_task("a"))).directory(directory.path());
        let running = builder.start().await.expect("started");
        let control = running.control();
        let mut statuses = control.statuses();

        if way == "lost" {
            let keeper = fs::read_to_string(directory.path().join("keeper.pid")).expect("a PID");
            Command::new("kill").args(["-KILL", keeper.trim()]).status().expect("kill");
        } else {
            running.shut_down();
        }
        while statuses.changed().await.is_some() {}
        if way != "ended" {
            assert_eq!(running.stop().await.is_err(), way == "lost");
        }

        assert!(control.hold("t/a", None).await.is_err(), "{way}");
        assert!(control.restart("t/a").await.is_err(), "{way}");
        assert!(control.stop_child("t/a").await.is_err(), "{way}");
        assert!(control.start_child_again("t").await.is_err(), "{way}");
        assert!(control.start_child("t", idle_task("b")).await.is_err(), "{way}");
        assert!(control.remove_child("t/a").await.is_err(), "{way}");

        let mut statuses = control.statuses();
        while statuses.changed().await.is_some() {}
        assert_eq!(statuses.next().await.version, control.status().version);
        assert!(!control.ready().await, "{way}");
    }
}

async fn ending_by_a_signal_during_the_start_cleans_up_every_tree() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut program = Program::start("starting", &directory);
    wait::until("both mounts to open", || log(&directory) == "open open");

    assert_eq!(program.terminate(), Some(0));
    assert_eq!(log(&directory), "open open park park");
}

async fn ending_by_an_early_return_lets_a_thread_clean_up() {
    let directory = tempfile::tempdir().expect("a directory");
    assert_eq!(Program::start("return", &directory).exit_code(), Some(1));
    assert_eq!(log(&directory), "open park");
}

async fn ending_leaves_a_program_with_a_hung_call_stoppable() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut program = Program::start("hung", &directory);
    wait::until("the tree to end", || log(&directory) == "ended");
    assert_eq!(program.terminate(), Some(143));
}

async fn ending_by_a_crash_keeps_the_stop_settings_and_delays_the_next_run() {
    const RUN: &str = "open command close success t/driver";
    for way in ["temporary", "directory"] {
        let directory = tempfile::tempdir().expect("a directory");
        let first = Program::start(way, &directory);
        wait::until("the first driver", || log(&directory) == "open");
        drop(first);

        let mut second = Program::start(way, &directory);
        wait::until("the second driver", || log(&directory).matches("open").count() == 2);
        assert_eq!(second.terminate(), Some(0));
        assert_eq!(log(&directory), format!("{RUN} {RUN}"), "{way}");
    }
}

async fn ending_together_with_the_keeper_makes_the_next_run_kill_the_services() {
    let directory = tempfile::tempdir().expect("a directory");
    let first = Program::start("temporary", &directory);
    wait::until("the first driver", || log(&directory) == "open");

    let program = first.0.id().to_string();
    let state = directory.path().join(format!("woodward-{program}-0"));
    let keeper = fs::read_to_string(state.join("keeper.pid")).expect("a PID");
    let location = fs::read_to_string(state.join("cgroup")).expect("a cgroup");
    let events = format!("{}/cgroup.events", location.lines().next().expect("a path"));
    let has_processes =
        || fs::read_to_string(&events).is_ok_and(|text| text.contains("populated 1"));
    assert!(has_processes());

    // A suspended program cannot react to the death of its keeper.
    for arguments in [["-STOP", program.as_str()], ["-KILL", keeper.trim()]] {
        assert!(Command::new("kill").args(arguments).status().expect("kill").success());
    }
    drop(first);

    let mut second = Program::start("temporary", &directory);
    wait::until("the second driver", || log(&directory) == "open open");
    assert!(!has_processes());
    assert_eq!(second.terminate(), Some(0));
}
