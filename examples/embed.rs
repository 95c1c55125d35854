//! Embeds woodward in a program, with an external service and in-process tasks under one supervisor.
//!
//! ```text
//! cargo run --example embed
//! ```
//!
//! A camera driver (here `sleep`) and the task that reads from it belong together: when one exits, both are
//! restarted. A third child counts seconds. It hangs on purpose, and its watchdog notices. Ctrl-C stops
//! everything in order.

use std::error::Error;
use std::time::Duration;

use woodward::embed::{Builder, Service, Strategy, Supervisor, Task};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let camera = Supervisor::new("camera")
        .strategy(Strategy::OneForAll)
        .intensity(10, 60 * SECOND)
        .child(Service::new("driver", ["sleep", "3"]))
        .child(Task::new("reader", |task| async move {
            println!("reader: generation {}", task.generation());
            task.stopped().await;
            Ok(())
        }));
    let clock = Task::new("clock", |task| async move {
        for second in 1.. {
            task.status(format!("{second} s"));
            if second < 5 || task.generation() > 10 {
                task.alive();
            }
            tokio::select! {
                () = tokio::time::sleep(SECOND) => {}
                () = task.stopped() => break,
            }
        }
        Ok(())
    });
    let tree = Supervisor::new("observatory").child(camera).child(clock.watchdog(2 * SECOND));
    let running = Builder::new(tree).console(true).handle_signals().start().await?;
    println!(
        "everything is running; the driver exits every three seconds, so the tree will eventually give up"
    );
    Ok(running.finish().await?)
}
