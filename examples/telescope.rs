//! A small telescope controller, and a pattern to copy for a program that owns hardware.
//!
//! ```text
//! cargo run --example telescope
//!
//! telescope
//! ├── mount            one_for_all: the actor may be the first to notice that the driver is frozen
//! │   ├── driver       external process, whose stop command parks the mount
//! │   └── control      actor, which sends the slews
//! ├── camera           one_for_all: the actor and the thread share the state of an exposure
//! │   ├── sensor       thread, which makes the blocking calls
//! │   └── control      actor with a health check; it is busy during an exposure
//! └── observations
//!     └── M31, …       one job for each observation
//! ```
//!
//! The hardware is simulated, and two things disturb the night. The mount's driver crashes during
//! the slew to M42, which is then repeated. A restart of the camera is requested during the long
//! exposure of M42, and waits for its end. Press Ctrl-C at any time to see the shutter close and
//! the mount park.

use std::io::{self, BufRead, Write};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::watch;
use woodward::embed::ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use woodward::embed::{
    ActorError, ActorHandle, Builder, Context, Control, Job, Outcome, Probe, Service, Shutdown,
    Strategy, Supervisor, Task, check,
};

const TICK: Duration = Duration::from_millis(100);
const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(30);
const LONGEST_SLEW: Duration = Duration::from_secs(120);
const LONGEST_EXPOSURE: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy)]
struct Target {
    name: &'static str,
    exposure: Duration,
}

const TARGETS: [Target; 3] = [
    Target { name: "M31", exposure: TICK },
    Target { name: "M42", exposure: Duration::from_secs(6) },
    Target { name: "M57", exposure: TICK },
];

/// The handles follow the restarts of their actors. They have no names, so tests can run side by
/// side.
#[derive(Clone, Default)]
struct Devices {
    mount: ActorHandle<MountMessage>,
    camera: ActorHandle<CameraMessage>,
}

/// Runs the controller. With `driver SOCKET` it is the mount's driver, and with `park SOCKET` its
/// stop command.
pub fn main() -> Outcome {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    match &arguments[..] {
        [mode, socket] if mode == "driver" => Ok(simulate_driver(Path::new(socket))?),
        [mode, socket] if mode == "park" => park(Path::new(socket)),
        _ => tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?
            .block_on(run_controller()),
    }
}

async fn run_controller() -> Outcome {
    let directory = tempfile::tempdir()?;
    let socket = directory.path().join("mount.sock");
    let devices = Devices::default();
    // Children stop in reverse order, so the observations end before their devices do.
    let tree = Supervisor::new("telescope")
        .child(mount(&devices.mount, socket.clone())?)
        .child(camera(&devices.camera))
        .child(Supervisor::new("observations"));

    // A real program would install a `tracing` subscriber instead of printing the events itself.
    let mut builder = Builder::new(tree).handle_signals();
    let mut events = builder.events();
    let log = tokio::spawn(async move {
        while let Some(event) = events.next().await {
            if !event.is_report() {
                println!("    {}: {}", event.path, event.text);
            }
        }
    });

    let running = builder.start().await?;
    let control = running.control();
    tokio::spawn(restart_during_exposure(running.control()));

    // However the night ends, the tree stops in order, and a device that fails to stop is an error.
    let result = running.finish_after(observe_all(&control, &devices)).await;
    log.await?;
    if park_switch(&socket).exists() {
        println!("the mount is parked");
    }
    Ok(result?)
}

/// Does what an operator would do with `woodward restart camera`, at the worst moment.
async fn restart_during_exposure(control: Control) {
    let mut statuses = control.statuses();
    while let Some(status) = statuses.changed().await {
        if status.rows().any(|row| row.status_text.as_deref() == Some("exposing M42")) {
            println!("requesting a restart of the camera");
            if let Err(error) = control.restart("telescope/camera").await {
                println!("{error}");
            }
            return;
        }
    }
}

// ---- The observations ----

async fn observe_all(control: &Control, devices: &Devices) -> Outcome {
    if !control.ready().await {
        // The tree has given up, which `finish_after` reports, or a signal is stopping it.
        return Ok(());
    }

    for target in TARGETS {
        match control.run_job("observations", observation(target, devices.clone())).await {
            Ok(frame) => println!("observed {} in frame {frame}", target.name),
            Err(error) => println!("skipping {}: {error}", target.name),
        }
    }
    Ok(())
}

/// Returns a job, so its failure restarts nothing and its ID is free afterwards.
fn observation(target: Target, devices: Devices) -> Job<u32> {
    Job::new(target.name, move |task| async move {
        tokio::select! {
            frame = observe(target, devices) => Ok(frame?),
            () = task.stopped() => Err("the observation was interrupted".into()),
        }
    })
}

/// Returns the number of the frame.
async fn observe(target: Target, Devices { mount, camera }: Devices) -> Result<u32, ActorError> {
    // A slew is safe to repeat. The handle waits for the restarted actor.
    loop {
        match mount
            .call(|reply| MountMessage::Slew(target.name, reply), LONGEST_SLEW + TIMEOUT)
            .await
        {
            Err(ActorError::NoReply) => {
                println!("the slew to {} failed, trying again", target.name)
            }
            result => break result?,
        }
    }

    loop {
        match camera
            .call(|reply| CameraMessage::Expose(target, reply), target.exposure + TIMEOUT)
            .await
        {
            Ok(Some(frame)) => return Ok(frame),
            // The camera is being restarted.
            Ok(None) | Err(ActorError::NoReply) => tokio::time::sleep(TICK).await,
            Err(error) => return Err(error),
        }
    }
}

// ---- The camera: an actor in front of a thread ----

fn camera(handle: &ActorHandle<CameraMessage>) -> Supervisor {
    // Each run of the thread has a new queue, so it never executes the commands of an earlier run.
    let (publish_queue, queue) = watch::channel(mpsc::channel().0);
    let camera = handle.clone();
    let sensor = Task::thread("sensor", move |task| {
        let (sender, targets) = mpsc::channel();
        publish_queue.send_replace(sender);
        run_sensor(&task, &targets, &camera)
    });

    let camera = handle.clone();
    let is_exposing = check(move || {
        let camera = camera.clone();
        async move {
            let answer = camera.call(CameraMessage::IsExposing, TIMEOUT).await;
            if answer == Ok(true) { Ok(()) } else { Err("idle") }
        }
    });
    let set_draining = |is_draining| {
        let camera = handle.clone();
        move || {
            let camera = camera.clone();
            async move {
                camera.call(|reply| CameraMessage::SetDraining(is_draining, reply), TIMEOUT).await
            }
        }
    };

    let control = Task::actor("control", handle, move |_| (Camera, queue.borrow().clone()))
        .health(handle.check(CameraMessage::IsExposing).every(SECOND).timeout(SECOND))
        .busy(is_exposing, LONGEST_EXPOSURE)
        .drain(set_draining(true), set_draining(false));
    device("camera").child(sensor.notifies(TIMEOUT).watchdog(TIMEOUT)).child(control)
}

fn device(id: &str) -> Supervisor {
    Supervisor::new(id).strategy(Strategy::OneForAll).intensity(5, 20 * TIMEOUT)
}

/// The camera's actor. No handler waits for an exposure, because the health checks would queue
/// behind it.
struct Camera;

struct CameraState {
    sensor: mpsc::Sender<Target>,
    /// The caller whose exposure is in progress.
    caller: Option<RpcReplyPort<Option<u32>>>,
    is_draining: bool,
}

enum CameraMessage {
    /// Takes an exposure. The reply is the number of the frame, or `None` if no exposure may begin
    /// now.
    Expose(Target, RpcReplyPort<Option<u32>>),
    /// The thread has read out this frame.
    Exposed(u32),
    IsExposing(RpcReplyPort<bool>),
    /// Refuses new exposures while a planned restart waits, or accepts them again.
    SetDraining(bool, RpcReplyPort<()>),
}

impl Actor for Camera {
    type Msg = CameraMessage;
    type State = CameraState;
    type Arguments = mpsc::Sender<Target>;

    async fn pre_start(
        &self,
        _: ActorRef<CameraMessage>,
        sensor: Self::Arguments,
    ) -> Result<CameraState, ActorProcessingErr> {
        Ok(CameraState { sensor, caller: None, is_draining: false })
    }

    async fn handle(
        &self,
        _: ActorRef<CameraMessage>,
        message: CameraMessage,
        state: &mut CameraState,
    ) -> Outcome {
        // A reply fails only if its caller has stopped waiting.
        match message {
            CameraMessage::Expose(_, reply) if state.is_draining || state.caller.is_some() => {
                let _ = reply.send(None);
            }
            CameraMessage::Expose(target, reply) => {
                state.sensor.send(target)?;
                state.caller = Some(reply);
            }
            CameraMessage::Exposed(frame) => {
                if let Some(caller) = state.caller.take() {
                    let _ = caller.send(Some(frame));
                }
            }
            CameraMessage::IsExposing(reply) => {
                let _ = reply.send(state.caller.is_some());
            }
            CameraMessage::SetDraining(is_draining, reply) => {
                state.is_draining = is_draining;
                let _ = reply.send(());
            }
        }
        Ok(())
    }
}

/// Owns the sensor. The loop waits in short steps, so it notices a stop, and its watchdog detects a
/// hung call.
fn run_sensor(
    task: &Context,
    targets: &mpsc::Receiver<Target>,
    camera: &ActorHandle<CameraMessage>,
) -> Outcome {
    // A real program would open the device here.
    let mut frames = 0;
    task.ready();

    while !task.is_stopping() {
        task.alive();
        let Ok(target) = targets.recv_timeout(TICK) else { continue };

        println!("the shutter is open for {}", target.name);
        task.status(format!("exposing {}", target.name));
        let mut left = target.exposure;
        while !left.is_zero() && !task.wait_for_stop(TICK) {
            // A real program would poll the device here.
            left = left.saturating_sub(TICK);
            task.alive();
        }
        println!("the shutter is closed");
        task.status("");

        if left.is_zero() {
            frames += 1;
            // The actor is gone if the camera is stopping.
            let _ = camera.cast(CameraMessage::Exposed(frames));
        }
    }
    Ok(())
}

// ---- The mount: an actor in front of a process ----

fn mount(handle: &ActorHandle<MountMessage>, socket: PathBuf) -> io::Result<Supervisor> {
    let program = std::env::current_exe()?;

    // The actor's `post_stop` would not run after an error, a panic or a timeout, so the driver's
    // stop command parks. It may have to wait for a slew, and parking is another slew.
    let driver = Service::program("driver", &program)
        .arg("driver")
        .arg(&socket)
        .ready(Probe::Unix(socket.clone()), TIMEOUT)
        .stop_command([program.as_os_str(), "park".as_ref(), socket.as_os_str()])
        .shutdown(Shutdown::Time(2 * LONGEST_SLEW + TIMEOUT));

    // A ping and a stop both wait behind a slew.
    let control = Task::actor("control", handle, move |_| (Mount, socket.clone()))
        .health(handle.check(MountMessage::Ping).every(TIMEOUT).timeout(LONGEST_SLEW + TIMEOUT))
        .shutdown(Shutdown::Time(LONGEST_SLEW + TIMEOUT));

    Ok(device("mount").child(driver).child(control))
}

struct Mount;

enum MountMessage {
    Slew(&'static str, RpcReplyPort<()>),
    Ping(RpcReplyPort<()>),
}

impl Actor for Mount {
    type Msg = MountMessage;
    type State = Connection;
    type Arguments = PathBuf;

    async fn pre_start(
        &self,
        _: ActorRef<MountMessage>,
        socket: PathBuf,
    ) -> Result<Connection, ActorProcessingErr> {
        Ok(Connection::open(&socket).await?)
    }

    async fn handle(
        &self,
        _: ActorRef<MountMessage>,
        message: MountMessage,
        driver: &mut Connection,
    ) -> Outcome {
        let (command, reply) = match message {
            MountMessage::Slew(target, reply) => (format!("slew {target}"), reply),
            MountMessage::Ping(reply) => ("ping".to_owned(), reply),
        };
        driver.command(&command).await?;

        // The caller may have stopped waiting.
        let _ = reply.send(());
        Ok(())
    }
}

/// Tells the driver to park the mount, and waits until it has.
fn park(socket: &Path) -> Outcome {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { Ok(Connection::open(socket).await?.command("park").await?) })
}

/// A connection to a driver, which answers each line with `ok`.
struct Connection(BufReader<UnixStream>);

#[derive(Debug, thiserror::Error)]
#[error("cannot {command}")]
struct CommandError {
    command: String,
    source: io::Error,
}

impl Connection {
    async fn open(socket: &Path) -> io::Result<Connection> {
        Ok(Connection(BufReader::new(UnixStream::connect(socket).await?)))
    }

    async fn command(&mut self, command: &str) -> Result<(), CommandError> {
        let exchange = async {
            self.0.write_all(format!("{command}\n").as_bytes()).await?;
            match self.0.read_line(&mut String::new()).await? {
                0 => Err(io::Error::other("the driver has closed the connection")),
                _ => Ok(()),
            }
        };
        exchange.await.map_err(|source| CommandError { command: command.to_owned(), source })
    }
}

/// Returns the file that exists while the simulated mount is parked.
fn park_switch(socket: &Path) -> PathBuf {
    socket.with_file_name("parked")
}

fn simulate_driver(socket: &Path) -> io::Result<()> {
    // A driver that crashed has left its socket behind.
    let is_first_run = std::fs::remove_file(socket).is_err();
    for client in UnixListener::bind(socket)?.incoming() {
        let client = client?;
        for line in io::BufReader::new(&client).lines().map_while(Result::ok) {
            if is_first_run && line == "slew M42" {
                return Err(io::Error::other("the motor has stalled"));
            }
            if line == "park" {
                std::fs::write(park_switch(socket), "")?;
            } else if line.starts_with("slew") && park_switch(socket).exists() {
                std::fs::remove_file(park_switch(socket))?;
            }
            // A client that has disconnected ends the loop at the next read.
            let _ = (&client).write_all(b"ok\n");
        }
    }
    Ok(())
}
