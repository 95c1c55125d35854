//! Prints the CPU seconds and the peak KiB of each operation on an embedded tree of tasks.
//! `benches/procs/growth` runs it as `embedded_growth SHAPE SIZE`.

use std::error::Error;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use woodward::embed::{Builder, Context, Order, Strategy, Supervisor, Task};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn task(number: usize) -> Task {
    Task::from_fn(format!("s{number}"), |task: Context| async move {
        task.stopped().await;
        std::io::Result::Ok(())
    })
}

fn tree(shape: &str, size: usize) -> Result<Supervisor> {
    let listed = Supervisor::new("site");
    let parallel = Supervisor::new("site").order(Order::Dependencies);
    let ids = |numbers: std::ops::Range<usize>| numbers.map(|number| format!("s{number}"));
    let previous = |number: usize| ids(number.saturating_sub(1)..number);
    let tasks = (0..size).map(task);

    Ok(match shape {
        "wide" => tasks.fold(parallel, Supervisor::child),
        "listed" => tasks.fold(listed, Supervisor::child),
        "rest_for_one" => tasks.fold(listed.strategy(Strategy::RestForOne), Supervisor::child),
        "one_for_all" => tasks.fold(listed.strategy(Strategy::OneForAll), Supervisor::child),
        "after" => (0..size).fold(parallel, |tree, n| tree.child(task(n).after(previous(n)))),
        "optional_after" => {
            (0..size).fold(parallel, |tree, n| tree.child(task(n).optional_after(previous(n))))
        }
        "fan-in" => tasks.fold(parallel, Supervisor::child).child(task(size).after(ids(0..size))),
        "deep" => {
            let level = |id| (0..33).map(task).fold(Supervisor::new(id), Supervisor::child);
            level("site").child((2..size / 33).fold(level("g"), |below, _| level("g").child(below)))
        }
        "pool" => {
            let pool = Supervisor::new("pool").strategy(Strategy::SimpleOneForOne).child(task(0));
            listed.child(task(0)).child(pool)
        }
        _ => return Err(format!("cannot measure {shape}: there is no such shape").into()),
    })
}

async fn measure<T>(operation: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
    let cpu_time = || clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).map(Duration::from);
    std::fs::write("/proc/self/clear_refs", "5")?;
    let before = cpu_time()?;
    let result = work.await?;
    let seconds = (cpu_time()? - before).as_secs_f64();

    let status = std::fs::read_to_string("/proc/self/status")?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let peak = peak.ok_or("cannot measure: Linux reports no peak memory")?;
    println!("{operation} {seconds} {}", peak.trim_end_matches("kB").trim());
    Ok(result)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1).filter(|argument| argument != "--bench");
    let shape = arguments.next().unwrap_or("wide".to_owned());
    let size = arguments.next().map_or(Ok(1000), |size| size.parse())?;

    let running = measure("start", async {
        let running = Builder::new(tree(&shape, size)?).start().await?;
        if running.ready().await { Ok(running) } else { Err("the tree is not ready".into()) }
    })
    .await?;
    if shape == "pool" {
        measure("spawn_instance", async {
            for _ in 0..size {
                running.spawn_instance("site/pool", &[]).await?;
            }
            Ok(())
        })
        .await?;
    }
    measure("restart", async { Ok(running.restart("site/s0").await?) }).await?;
    measure("stop_child", async { Ok(running.stop_child("site/s0").await?) }).await?;
    measure("start_child_again", async { Ok(running.start_child_again("site/s0").await?) }).await?;
    measure("status", async { Ok(running.status()) }).await?;
    measure("stop", async { Ok(running.stop().await?) }).await?;
    Ok(())
}
