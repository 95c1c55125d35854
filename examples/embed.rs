//! A controller that supervises a camera's driver and takes exposures until Ctrl-C.

use std::process::ExitCode;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use woodward::embed::details::{InitialStart, JobError};
use woodward::embed::{Backoff, Builder, Control, Job, Outcome, Service, Shutdown, State, Supervisor, check};

const SECOND: Duration = Duration::from_secs(1);
const SOCKET: &str = "camera.sock";

/// Exits with 0 after a clean stop, and with 1 if the tree or the driver has failed for good, or a child
/// did not stop cleanly.
#[tokio::main(flavor = "current_thread")]
pub async fn main() -> ExitCode {
    let Err(error) = run().await else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

async fn run() -> Outcome {
    let ping = || check(|| async { request("ping").await.map(drop) });
    let driver = Service::new("driver", ["examples/camerad.py", SOCKET])
        .ready(ping(), 30 * SECOND)
        // A driver that stops answering is replaced.
        .health(ping().every(SECOND).timeout(SECOND).misses(3))
        // A driver that keeps failing is parked and tried again, and the rest of the tree keeps running.
        .backoff(Backoff::default())
        .limit(3, 60 * SECOND)
        .retry_after(10 * SECOND);

    // Children stop in reverse order, so an exposure ends before its driver does.
    let tree = Supervisor::new("site")
        // Without this, a camera that is off at the start would end the tree.
        .initial_start(InitialStart::Retry)
        .child(driver)
        .child(Supervisor::new("exposures"));

    let running = Builder::new(tree).console(true).handle_signals().start().await?;
    let control = running.control();
    Ok(running.finish_after(observe(&control)).await?)
}

/// Takes exposures until the tree stops.
pub async fn observe(control: &Control) -> Outcome {
    // `ready` waits while the driver is being retried.
    while control.ready().await {
        let exposure = Job::new("exposure", |_| async { Ok(request("expose").await?) })
            // A stop waits this long for the exposure, and then cancels it. The default is 5 s.
            .with(|task| task.shutdown(Shutdown::Time(30 * SECOND)));

        // An exposure that is completed during a stop still yields its frame.
        match control.run_job("exposures", exposure).await.or_else(JobError::into_value) {
            Ok(frame) => println!("saved {frame}"),
            Err(error) => {
                eprintln!("skipping an exposure: {error}");
                tokio::time::sleep(SECOND).await;
            }
        }
    }

    // `ready` returns false during a stop, but also if a child is parked and has no `retry_after`.
    match control.status().row("site").map(|root| root.state) {
        Some(State::Starting | State::Up) => Err("the driver is down and will not be retried".into()),
        _ => Ok(()),
    }
}

/// Sends a command to the driver, and returns its answer.
async fn request(command: &str) -> std::io::Result<String> {
    let mut driver = UnixStream::connect(SOCKET).await?;
    driver.write_all(format!("{command}\n").as_bytes()).await?;

    let answer = BufReader::new(driver).lines().next_line().await?;
    answer.ok_or_else(|| std::io::Error::other("the driver has closed the connection"))
}
