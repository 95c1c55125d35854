//! The examples of the section "Test your tree" in the reference of `embed`.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use woodward::embed::{Builder, Outcome, Row, Service, State, Supervisor, Task};

/// Builds a new tree for each test. Its mount crashes when `fault` is notified.
fn site(fault: Arc<Notify>) -> Supervisor {
    let mount = Task::new("mount", move |task| {
        let fault = fault.clone();
        async move {
            tokio::select! {
                () = fault.notified() => Err("the motor has stalled".into()),
                () = task.stopped() => Ok(()),
            }
        }
    });
    Supervisor::new("site").child(Service::new("driver", ["sleep", "1000"])).child(mount)
}

#[tokio::test]
async fn trees_run_side_by_side() -> Outcome {
    let one = Builder::new(site(Arc::default())).start().await?;
    let other = Builder::new(site(Arc::default())).start().await?;

    one.shut_down();
    one.finish().await?;
    assert!(other.ready().await);

    other.shut_down();
    Ok(other.finish().await?)
}

#[tokio::test]
async fn a_crashed_mount_is_restarted() -> Outcome {
    let fault = Arc::new(Notify::new());
    let running = Builder::new(site(fault.clone())).start().await?;
    assert!(running.ready().await);

    let mut statuses = running.statuses();
    fault.notify_one();
    let is_back = |row: &Row| row.restarts == 1 && row.state == State::Up;
    while !statuses
        .changed()
        .await
        .ok_or("the tree gave up")?
        .row("site/mount")
        .is_some_and(is_back)
    {}

    running.shut_down();
    Ok(running.finish().await?)
}

#[tokio::test]
async fn paused_time_skips_only_the_programs_own_timers() -> Outcome {
    let running = Builder::new(site(Arc::default())).start().await?;
    running.hold("mount", Some(Duration::from_secs(3600))).await?;

    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(7200)).await; // This returns at once.
    tokio::time::resume();
    assert!(running.status().row("site/mount").is_some_and(|row| row.held.is_some()));

    running.shut_down();
    Ok(running.finish().await?)
}

#[test]
fn the_reference_shows_these_tests() {
    let section = include_str!("../../src/embed/testing.md");
    let examples: Vec<&str> =
        section.split("```").filter_map(|part| part.strip_prefix("rust\n")).collect();

    assert_eq!(examples.len(), 2);
    for example in examples {
        let shown: String =
            example.split_inclusive('\n').filter(|line| !line.starts_with("# ")).collect();
        assert!(include_str!("embedding_guide.rs").contains(&shown), "{shown}");
    }
}
