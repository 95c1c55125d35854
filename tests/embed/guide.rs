//! The programs of the embedding guide, in the situations that the guide describes.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use woodward::embed::details::InitialStart;
use woodward::embed::ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use woodward::embed::{
    ActorHandle, Builder, Outcome, Probe, Service, Shutdown, State, Strategy, Supervisor, Task,
};

use crate::ending::Program;
use crate::harness::{HOUR, row_when, start, tests};
use crate::wait;

tests![
    the_guide_shows_the_first_program,
    the_front_page_reports_a_driver_that_fails_or_hangs,
    an_added_child_needs_its_named_check,
    the_first_program_survives_a_camera_that_is_off_and_a_frozen_driver,
    the_first_program_prints_to_its_console_beside_a_journal,
    the_first_program_fails_if_its_driver_is_parked_for_good,
    the_first_program_saves_its_last_frame_behind_a_closed_pipe,
    the_first_program_goes_on_beside_broken_and_stopped_devices,
    the_check_of_an_actor_replaces_its_frozen_driver,
];

async fn the_guide_shows_the_first_program() {
    let guide = include_str!("../../docs/guides/embedding.md");
    let first = guide.split("```").find_map(|part| part.strip_prefix("rust\n"));
    assert_eq!(first, Some(include_str!("../../examples/embed.rs")));
}

async fn the_front_page_reports_a_driver_that_fails_or_hangs() {
    let example = include_str!("../../src/lib.rs").split("//! ```\n").nth(1).expect("an example");
    let shown = example
        .lines()
        .map(|line| line.get(4..).unwrap_or(""))
        .filter(|line| !line.starts_with("# "));
    assert!(shown.eq(include_str!("front_page.rs").lines().skip(2)));

    for (driver, is_stopped, error) in [
        (": >started; exec /bin/sleep 1000", true, None),
        (
            "trap 'exit 3' TERM; : >started; while :; do /bin/sleep 0.05; done",
            true,
            Some("telescope/driver did not stop cleanly"),
        ),
        ("/bin/sleep 0.2; echo no such device; exit 1", false, Some("no such device")),
    ] {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("sleep");
        fs::write(&file, format!("#!/bin/sh\n{driver}\n")).expect("a file");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).expect("it exists");

        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command.arg("front-page").current_dir(&directory).env("PATH", directory.path());
        command.stderr(File::create(directory.path().join("output")).expect("a file"));
        let mut controller =
            Controller { program: Program(command.spawn().expect("a program")), directory };
        if is_stopped {
            wait::until("the driver has started", || {
                controller.directory.path().join("started").exists()
            });
            kill(Pid::from_raw(controller.program.0.id().cast_signed()), Signal::SIGTERM)
                .expect("it runs");
        }

        assert_eq!(
            controller.program.exit_code(),
            Some(error.is_some().into()),
            "{}",
            controller.output()
        );
        assert!(
            error.is_none_or(|error| controller.output().contains(error)),
            "{}",
            controller.output()
        );
    }
}

async fn an_added_child_needs_its_named_check() {
    let builder =
        Builder::new(Supervisor::new("site")).check("ping", || async { Ok::<(), String>(()) });
    let running = builder.start().await.expect("the tree starts");
    let mount = |name: &str| {
        Service::new("mount", ["sleep", "1000"]).health(Probe::Exec(vec![name.to_owned()]))
    };

    let Err(refused) = running.spawn_child("site", mount("@pnig")).await else {
        panic!("it was accepted")
    };
    assert!(refused.to_string().contains("@pnig"), "{refused}");
    running.spawn_child("site", mount("@ping")).await.expect("its check is registered");
    crate::harness::finish(running).await;
}

/// The running example. Its standard output and error go to one file.
struct Controller {
    program: Program,
    directory: TempDir,
}

impl Controller {
    /// Starts the example with its camera off. `launcher` is a command that executes its last
    /// arguments.
    fn start(launcher: &[&str]) -> Controller {
        let directory = tempfile::tempdir().expect("a directory");
        let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples");
        std::os::unix::fs::symlink(examples, directory.path().join("examples")).expect("a link");
        File::create(directory.path().join("camera.off")).expect("a file");

        let output = File::create(directory.path().join("output")).expect("a file");
        let mut command = Command::new(launcher[0]);
        command
            .args(&launcher[1..])
            .arg(std::env::current_exe().expect("this program"))
            .arg("example");
        command
            .current_dir(&directory)
            .stdout(output.try_clone().expect("a descriptor"))
            .stderr(output);
        Controller { program: Program(command.spawn().expect("a program")), directory }
    }

    fn output(&self) -> String {
        fs::read_to_string(self.directory.path().join("output")).expect("the output")
    }

    /// Waits until `text` appears after the first `from` bytes of the output, and returns where it
    /// ends.
    fn wait_for(&self, from: usize, text: &str) -> usize {
        let deadline = wait::Deadline::long();
        loop {
            if let Some(at) = self.output()[from..].find(text) {
                return from + at + text.len();
            }
            deadline.pause(|| format!("{text:?} after byte {from} of {}", self.output()));
        }
    }

    fn interrupt(&mut self) {
        kill(Pid::from_raw(self.program.0.id().cast_signed()), Signal::SIGINT).expect("it runs");
        assert_eq!(self.program.exit_code(), Some(0), "{}", self.output());
    }
}

async fn the_first_program_survives_a_camera_that_is_off_and_a_frozen_driver() {
    let mut controller = Controller::start(&["env"]);
    controller.wait_for(0, "cannot open the camera: no such device");
    let parked = controller.wait_for(0, "parked, next retry");

    fs::remove_file(controller.directory.path().join("camera.off")).expect("it exists");
    let working = controller.wait_for(parked, "saved frame");

    let output = controller.output();
    let pid =
        output.rsplit("started, pid ").next().and_then(|rest| rest.split(',').next()?.parse().ok());
    kill(Pid::from_raw(pid.expect("the driver's PID")), Signal::SIGSTOP).expect("the driver runs");
    let unhealthy = controller.wait_for(working, "its health check failed");
    let replaced = controller.wait_for(unhealthy, "started, pid");

    // The next exposure begins when a frame has been saved.
    controller.wait_for(replaced, "saved frame");
    controller.interrupt();
    assert!(
        !controller.output().contains("was stopped before it completed"),
        "{}",
        controller.output()
    );
}

async fn the_first_program_prints_to_its_console_beside_a_journal() {
    let script = "mount -t tmpfs tmpfs /run && mkdir -p /run/systemd/journal && \
                  ln -s \"$0\" /run/systemd/journal/socket && exec \"$@\"";
    let directory = tempfile::tempdir().expect("a directory");
    let socket = directory.path().join("journal");
    let journal = std::os::unix::net::UnixDatagram::bind(&socket).expect("a socket");
    journal.set_read_timeout(Some(wait::timeout())).expect("a timeout");

    let socket = socket.to_str().expect("UTF-8");
    let mut controller = Controller::start(&["unshare", "--mount", "sh", "-c", script, socket]);
    journal.recv(&mut [0; 4096]).expect("the journal gets records");
    drop(journal);

    controller.wait_for(0, "cannot open the camera: no such device");
    controller.wait_for(0, "parked, next retry");
    controller.interrupt();
}

async fn the_first_program_fails_if_its_driver_is_parked_for_good() {
    let driver =
        Service::new("driver", ["false"]).ready(Probe::Log("open".to_owned()), HOUR).limit(1, HOUR);
    let tree = Supervisor::new("site").initial_start(InitialStart::Retry).child(driver);
    let running =
        Builder::new(tree.child(Supervisor::new("exposures"))).start().await.expect("it starts");

    let control = running.control();
    let error =
        running.finish_after(crate::example::observe(&control)).await.expect_err("it is parked");
    assert_eq!(error.to_string(), "the driver is down and will not be retried");
}

fn frames(directory: &Path) -> Vec<String> {
    let files = fs::read_dir(directory).expect("a directory").flatten();
    let frames = files.filter(|file| file.file_name().to_string_lossy().starts_with("frame-"));
    frames.map(|file| fs::read_to_string(file.path()).expect("a frame")).collect()
}

async fn the_first_program_saves_its_last_frame_behind_a_closed_pipe() {
    let script = "rm camera.off; mkfifo pipe; true <pipe & exec \"$@\" >pipe";
    let mut controller = Controller::start(&["sh", "-c", script, "sh"]);
    wait::until("a frame", || !frames(controller.directory.path()).is_empty());
    controller.interrupt();

    let output = controller.output();
    let exposures = output
        .lines()
        .filter(|line| line.contains("exposures/exposure") && line.contains("started"));
    assert_eq!(
        frames(controller.directory.path()),
        vec!["the pixels"; exposures.count()],
        "{output}"
    );
    assert!(!output.contains("panicked") && !output.contains("cut off"), "{output}");
}

/// Runs the example's loop in a tree with more devices. It uses the working directory.
pub async fn extended_program() {
    let driver = Service::new(
        "driver",
        [concat!(env!("CARGO_MANIFEST_DIR"), "/examples/camerad.py"), "camera.sock"],
    );
    let tree = Supervisor::new("site")
        .initial_start(InitialStart::Retry)
        .child(driver.ready(Probe::Unix("camera.sock".into()), HOUR))
        .child(Service::new("skycam", ["false"]).limit(1, HOUR).retry_after(HOUR))
        .child(Service::new("dome", ["sleep", "1000"]))
        .child(Supervisor::new("exposures"));
    let running = Builder::new(tree).start().await.expect("it starts");

    let control = running.control();
    let more_frames = async || {
        // One exposure may already be under way.
        let wanted = frames(Path::new(".")).len() + 2;
        row_when(&control, "site", |_| frames(Path::new(".")).len() >= wanted).await;
    };
    let operator = async {
        row_when(&control, "site/skycam", |row| row.state == State::Parked).await;
        control.stop_child("dome").await.expect("it stops");
        more_frames().await;

        control.stop_child("driver").await.expect("it stops");
        control.start_child_again("driver").await.expect("it starts");
        more_frames().await;
        control.shut_down();
    };
    let (result, ()) =
        tokio::join!(running.finish_after(crate::example::observe(&control)), operator);
    result.expect("the tree stops cleanly");
}

async fn the_first_program_goes_on_beside_broken_and_stopped_devices() {
    let errors = crate::work::errors_of_program("devices");
    assert!(errors.lines().all(|line| line.starts_with("skipping an exposure: ")), "{errors}");
}

/// An actor that passes each ping on to the driver at this socket.
struct Pinger(PathBuf);

struct Ping(RpcReplyPort<()>);

impl Actor for Pinger {
    type Msg = Ping;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Ping>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(&self, _: ActorRef<Ping>, Ping(reply): Ping, _: &mut ()) -> Outcome {
        let mut driver = tokio::net::UnixStream::connect(&self.0).await?;
        driver.write_all(b"ping\n").await?;
        driver.read_u8().await?;

        let _ = reply.send(());
        Ok(())
    }
}

async fn the_check_of_an_actor_replaces_its_frozen_driver() {
    let directory = tempfile::tempdir().expect("a directory");
    let socket = directory.path().join("sock");
    let soon = Duration::from_millis(200);
    let driver = Service::program(
        "driver",
        Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/camerad.py"),
    );
    let driver =
        driver.arg(&socket).ready(Probe::Unix(socket.clone()), HOUR).shutdown(Shutdown::Time(soon));

    let handle = ActorHandle::new();
    let actor = Task::actor("actor", &handle, move |_| (Pinger(socket.clone()), ()));
    let actor = actor
        .health(handle.check(Ping).every(soon).timeout(5 * soon))
        .shutdown(Shutdown::Time(soon));
    let tree = Supervisor::new("t").strategy(Strategy::OneForAll).intensity(1000, HOUR);
    let running = start(tree.child(driver).child(actor)).await;

    let frozen = row_when(&running, "t/driver", |row| row.state == State::Up).await.pid;
    kill(Pid::from_raw(frozen.expect("a PID")), Signal::SIGSTOP).expect("the driver runs");
    row_when(&running, "t/driver", |row| row.state == State::Up && row.pid != frozen).await;

    while handle.call(Ping, wait::timeout()).await.is_err() {}
    running.stop().await.expect("the tree stops");
}
