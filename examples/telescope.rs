//! A small telescope controller. The mount and the camera are ractor actors, and each talks to a driver that
//! runs as an operating system service.
//!
//! ```text
//! cargo run --example telescope
//!
//! telescope            one_for_one
//! ├── mount            rest_for_one: a new driver needs a new connection
//! │   ├── driver       service
//! │   └── control      actor with a health check
//! ├── camera           rest_for_one
//! │   ├── driver       service
//! │   └── control      actor with a health check
//! └── schedule         task that observes three targets, and then shuts the tree down
//! ```
//!
//! The drivers are simulated by this same program. The mount's driver crashes during its second slew, so the
//! output shows a failed request, the restart of the driver and its actor, and the successful retry.

use std::error::Error;
use std::io::{self, BufRead, Write};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use woodward::embed::ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use woodward::embed::{
    ActorHandle, AutoShutdown, Builder, Context, Outcome, Probe, Restart, Service, Strategy, Supervisor, Task,
};

const TIMEOUT: Duration = Duration::from_secs(30);
const TARGETS: [&str; 3] = ["M31", "M42", "M57"];

/// Runs the controller, or a driver if the arguments are `driver SOCKET`.
pub fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    match &arguments[..] {
        [mode, socket] if mode == "driver" => Ok(simulate_driver(Path::new(socket))?),
        _ => tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(run_controller()),
    }
}

async fn run_controller() -> Result<(), Box<dyn Error>> {
    let directory = tempfile::tempdir()?;
    let (mount, camera) = (ActorHandle::named("mount"), ActorHandle::named("camera"));

    let socket = directory.path().join("mount.sock");
    let mount_driver = driver(&socket)?;
    let mount_actor = Task::actor("control", &mount, move |task| (Mount(task.clone()), socket.clone()))
        .health(mount.check(MountMessage::Ping));

    let socket = directory.path().join("camera.sock");
    let camera_driver = driver(&socket)?;
    let camera_actor = Task::actor("control", &camera, move |_| (Camera, socket.clone()))
        .health(camera.check(CameraMessage::Ping));

    let schedule = Task::new("schedule", move |task| {
        let night = observe(mount.clone(), camera.clone());
        async move {
            tokio::select! {
                outcome = night => outcome,
                () = task.stopped() => Ok(()),
            }
        }
    });

    let device = |id| Supervisor::new(id).strategy(Strategy::RestForOne).intensity(5, 2 * TIMEOUT);
    let tree = Supervisor::new("telescope")
        .auto_shutdown(AutoShutdown::AnySignificant)
        .child(device("mount").child(mount_driver).child(mount_actor))
        .child(device("camera").child(camera_driver).child(camera_actor))
        .child(schedule.restart(Restart::Transient).significant());

    // A real program would install a `tracing` subscriber instead of printing the events itself.
    let mut builder = Builder::new(tree);
    let mut events = builder.events();
    let log = tokio::spawn(async move {
        while let Some(event) = events.next().await {
            if !event.is_report() {
                println!("    {}: {}", event.path, event.text);
            }
        }
    });
    let result = builder.start().await?.wait_with_signals().await;
    log.await?;
    Ok(result?)
}

/// Returns the service for a driver, which is ready when it accepts connections.
fn driver(socket: &Path) -> io::Result<Service> {
    let service = Service::program("driver", std::env::current_exe()?).arg("driver").arg(socket);
    Ok(service.ready(Probe::Unix(socket.to_owned()), TIMEOUT))
}

async fn observe(mount: ActorHandle<MountMessage>, camera: ActorHandle<CameraMessage>) -> Outcome {
    for target in TARGETS {
        // A slew is safe to repeat. The handle waits for the restarted actor.
        while let Err(error) = mount.call(|reply| MountMessage::Slew(target, reply), TIMEOUT).await {
            println!("the slew to {target} failed, trying again: {error}");
        }
        let frame = camera.call(|reply| CameraMessage::Expose(target, reply), TIMEOUT).await?;
        println!("observed {target} in frame {frame}");
    }
    Ok(())
}

// ---- The actors ----

/// The mount's actor. It keeps its task's context to show its target in `woodward status`.
struct Mount(Context);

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
        let reply = match message {
            MountMessage::Slew(target, reply) => {
                driver.command(&format!("slew {target}")).await?;
                self.0.status(format!("tracking {target}"));
                reply
            }
            MountMessage::Ping(reply) => {
                driver.command("ping").await?;
                reply
            }
        };
        // The caller may have stopped waiting.
        let _ = reply.send(());
        Ok(())
    }
}

struct Camera;

enum CameraMessage {
    /// Takes an exposure, and replies with the number of the frame.
    Expose(&'static str, RpcReplyPort<u32>),
    Ping(RpcReplyPort<()>),
}

impl Actor for Camera {
    type Msg = CameraMessage;
    type State = (Connection, u32);
    type Arguments = PathBuf;

    async fn pre_start(
        &self,
        _: ActorRef<CameraMessage>,
        socket: PathBuf,
    ) -> Result<Self::State, ActorProcessingErr> {
        Ok((Connection::open(&socket).await?, 0))
    }

    async fn handle(
        &self,
        _: ActorRef<CameraMessage>,
        message: CameraMessage,
        state: &mut Self::State,
    ) -> Outcome {
        let (driver, frames) = state;
        match message {
            CameraMessage::Expose(target, reply) => {
                driver.command(&format!("expose {target}")).await?;
                *frames += 1;
                let _ = reply.send(*frames);
            }
            CameraMessage::Ping(reply) => {
                driver.command("ping").await?;
                let _ = reply.send(());
            }
        }
        Ok(())
    }
}

// ---- The drivers ----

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

fn simulate_driver(socket: &Path) -> io::Result<()> {
    // A driver that crashed has left its socket behind.
    let is_first_run = std::fs::remove_file(socket).is_err();
    for client in UnixListener::bind(socket)?.incoming() {
        let client = client?;
        for line in io::BufReader::new(&client).lines().map_while(Result::ok) {
            if is_first_run && line == "slew M42" {
                return Err(io::Error::other("the motor has stalled"));
            }
            // A client that has disconnected ends the loop at the next read.
            let _ = (&client).write_all(b"ok\n");
        }
    }
    Ok(())
}
