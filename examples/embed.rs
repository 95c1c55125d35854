//! A controller that supervises a camera's driver and takes exposures until Ctrl-C.

use std::process::ExitCode;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use woodward::embed::details::{InitialStart, JobError};
use woodward::embed::{Backoff, Builder, Control, Job, Outcome, Service, Supervisor, check};

const SECOND: Duration = Duration::from_secs(1);
const SOCKET: &str = "camera.sock";

/// Exits with 0 after a clean stop, and with 1 if the tree gave up or a child did not stop cleanly.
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

async fn observe(control: &Control) -> Outcome {
    // `ready` waits while the driver is being retried.
    while control.ready().await {
        let exposure = Job::new("exposure", |_| async { Ok(request("expose").await?) });

        // An exposure that is completed during a stop still yields its frame.
        match control.run_job("exposures", exposure).await.or_else(JobError::into_value) {
            Ok(frame) => println!("saved {frame}"),
            Err(error) => {
                eprintln!("skipping an exposure: {error}");
                tokio::time::sleep(SECOND).await;
            }
        }
    }
    Ok(())
}

/// Sends a command to the driver, and returns its answer.
async fn request(command: &str) -> std::io::Result<String> {
    let mut driver = UnixStream::connect(SOCKET).await?;
    driver.write_all(format!("{command}\n").as_bytes()).await?;

    let answer = BufReader::new(driver).lines().next_line().await?;
    answer.ok_or_else(|| std::io::Error::other("the driver has closed the connection"))
}
