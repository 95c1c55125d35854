//! A controller that supervises a camera's driver and takes exposures until Ctrl-C.

use std::io::{Write, stderr, stdout};
use std::process::ExitCode;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use woodward::embed::details::{InitialStart, JobError};
use woodward::embed::{
    Backoff, Builder, Control, Job, Outcome, Service, Shutdown, State, Supervisor, check,
};

const SECOND: Duration = Duration::from_secs(1);
const SOCKET: &str = "camera.sock";

/// Exits with 0 only after a clean stop.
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
        .health(ping().every(SECOND).timeout(SECOND).misses(3))
        // A driver that keeps failing is parked and tried again, and the rest of the tree keeps
        // running.
        .backoff(Backoff::default())
        .limit(3, 60 * SECOND)
        .retry_after(10 * SECOND);

    // Children stop in reverse order, so an exposure ends before its driver does. Add unrelated
    // devices last.
    let tree = Supervisor::new("site")
        // Without this, a camera that is off at the start would end the tree. Set it on every
        // supervisor.
        .initial_start(InitialStart::Retry)
        .child(driver)
        .child(Supervisor::new("exposures"));

    let running = Builder::new(tree).console(true).handle_signals().start().await?;
    let control = running.control();
    Ok(running.finish_after(observe(&control)).await?)
}

/// Takes exposures while the driver is up, until the tree stops.
pub async fn observe(control: &Control) -> Outcome {
    let mut statuses = control.statuses();
    while let Some(status) = statuses.changed().await {
        match status.row("site/driver").map(|driver| (driver.state, &driver.next)) {
            Some((State::Up, _)) => {}
            Some((State::Parked, None)) | None => {
                Err("the driver is down and will not be retried")?
            }
            _ => continue,
        }
        // A stop waits for the job until its `shutdown` timeout, so the job also saves the frame.
        let exposure = Job::new("exposure", |_| async {
            let frame = request("expose").await?;
            tokio::fs::write("frame.part", "the pixels").await?;
            tokio::fs::rename("frame.part", &frame).await?;
            // `println!` would panic when Ctrl-C has also ended a `| tee`.
            let _ = writeln!(stdout(), "saved {frame}");
            Ok(())
        });
        let exposure = exposure.with(|task| task.shutdown(Shutdown::Time(30 * SECOND)));
        if let Err(error) =
            control.run_job("exposures", exposure).await.or_else(JobError::into_value)
        {
            let _ = writeln!(stderr(), "skipping an exposure: {error}");
            tokio::time::sleep(SECOND).await;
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
