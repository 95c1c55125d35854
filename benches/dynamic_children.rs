//! Checks that memory and descriptors stay flat while an embedded tree runs many short children,
//! each with an ID of its own. Run with
//! `cargo bench --bench dynamic_children [-- COUNT [tasks|services]]`.

use std::error::Error;
use std::fs;

use woodward::embed::{AnyChild, Builder, Control, Restart, Service, Strategy, Supervisor, Task};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The number of children that fill the bounded buffer of recent events, before the first sample is
/// taken.
const WARM_UP: usize = 15_000;
const MAX_GROWTH_KIB: u64 = 1024;
/// The pipes of the latest children may still be open when a sample is taken.
const MAX_EXTRA_DESCRIPTORS: usize = 16;

/// What this program and its keeper use together.
#[derive(Default)]
struct Usage {
    kib: u64,
    descriptors: usize,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1).filter(|argument| argument != "--bench");
    let count = arguments.next().map_or(Ok(100_000), |count| count.parse())?;
    if count <= WARM_UP {
        return Err(
            format!("cannot measure: the count must exceed the warm-up of {WARM_UP}").into()
        );
    }

    match arguments.next().as_deref() {
        Some(kind @ ("tasks" | "services")) => measure(kind, count).await,
        Some(other) => Err(format!("cannot measure {other}: expected tasks or services").into()),
        None => measure("tasks", count).await.and(measure("services", count).await),
    }
}

async fn measure(kind: &str, count: usize) -> Result<()> {
    let pool = Supervisor::new("pool")
        .strategy(Strategy::SimpleOneForOne)
        .child(child(kind, "job", false));
    let tree =
        Supervisor::new("site").child(Service::new("mount", ["sleep", "100000"])).child(pool);
    let running = Builder::new(tree).start().await?;
    let mount =
        running.status().row("site/mount").and_then(|row| row.pid).ok_or("the mount has no PID")?;
    let processes = [std::process::id().into(), status_field(mount.try_into()?, "PPid:")?];

    let mut samples = Vec::new();
    for number in 1..=count {
        run_child(&running, kind, number).await?;
        if number.is_multiple_of(WARM_UP) || number == count {
            let usage = usage(&processes)?;
            println!("{number:>7} {kind}: {:>6} KiB, {} descriptors", usage.kib, usage.descriptors);
            samples.push(usage);
        }
    }
    running.stop().await?;

    let [first, .., last] = &samples[..] else { return Err("there are too few samples".into()) };
    if last.kib > first.kib + MAX_GROWTH_KIB
        || last.descriptors > first.descriptors + MAX_EXTRA_DESCRIPTORS
    {
        return Err(format!("finished {kind} leak memory or descriptors").into());
    }
    Ok(())
}

/// Runs one child. In turn, it is an instance, completes, fails, or is stopped and removed with its
/// supervisor.
async fn run_child(control: &Control, kind: &str, number: usize) -> Result<()> {
    let id = format!("observation-{number:07}");
    match number % 4 {
        0 => control.spawn_instance("site/pool", &[]).await?.wait().await?,
        1 => control.spawn_child("site", child(kind, &id, false)).await?.wait().await?,
        2 => assert!(
            control.spawn_child("site", child(kind, &id, true)).await?.wait().await.is_err()
        ),
        _ => {
            let group = control
                .spawn_child("site", Supervisor::new(id).child(child(kind, "job", false)))
                .await?;
            control.stop_child(group.path()).await?;
            control.remove_child(group.path()).await?;
        }
    }
    Ok(())
}

fn child(kind: &str, id: &str, fails: bool) -> AnyChild {
    if kind == "services" {
        return Service::new(id, [if fails { "false" } else { "echo" }])
            .restart(Restart::Temporary)
            .into();
    }

    let task = Task::new(id, move |task| async move {
        task.status("exposing");
        if fails { Err("clouds".into()) } else { Ok(()) }
    });
    task.restart(Restart::Temporary).into()
}

fn usage(processes: &[u64]) -> Result<Usage> {
    let mut usage = Usage::default();
    for &pid in processes {
        usage.kib += status_field(pid, "RssAnon:")?;
        usage.descriptors += fs::read_dir(format!("/proc/{pid}/fd"))?.count();
    }
    Ok(usage)
}

fn status_field(pid: u64, name: &str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let value = status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    Ok(value.ok_or("the field is missing")?.parse()?)
}
