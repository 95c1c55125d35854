//! The example on the crate's front page.

use std::process::ExitCode;

use woodward::embed::{Builder, Outcome, Service, Strategy, Supervisor, Task};

#[tokio::main(flavor = "current_thread")]
pub async fn main() -> ExitCode {
    let Err(error) = run().await else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

async fn run() -> Outcome {
    let poller = Task::new("poller", |task| async move {
        task.stopped().await;
        Ok(())
    });
    // If the driver exits, the poller restarts with it. If the poller fails, it restarts alone.
    let tree = Supervisor::new("telescope")
        .strategy(Strategy::RestForOne)
        .child(Service::new("driver", ["sleep", "1000"]))
        .child(poller);

    let running = Builder::new(tree).handle_signals().start().await?;
    // Run until SIGTERM or Ctrl-C. This fails if the tree gives up or a child does not stop
    // cleanly.
    Ok(running.finish().await?)
}
