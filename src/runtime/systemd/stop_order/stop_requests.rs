//! Keeps a hook's `systemctl stop` from waiting for the hook's own tree.
//!
//! At a shutdown of the host, a mount already has a stop job, which waits for the transient unit
//! and thus for the tree. A hook that stops the mount joins that job. systemd does not report the
//! clients of a job, so the daemon looks for `systemctl` processes in its unit while the trees
//! stop. It takes a job that such a process waits for out of the order, once nothing but transient
//! units holds that job back. All other jobs keep their order.

use std::collections::BTreeSet;
use std::time::Duration;

use woodward_host::os::{Os, procfs};
use woodward_model::util::task::spawn_blocking;

use super::{UNIT_PREFIX, system_service_of};
use crate::systemd::queries;

/// The time between two searches for processes.
const INTERVAL: Duration = Duration::from_millis(250);
/// The same for trees without stop hooks, which have usually stopped by then. A service's own
/// signal handler can run `systemctl` too, and must not wait until its `shutdown` timeout.
const INTERVAL_WITHOUT_HOOKS: Duration = Duration::from_secs(3);
/// The options of `systemctl` that have no value, and with which it still waits for a job of the
/// system's manager.
const NEUTRAL_OPTIONS: [&str; 8] =
    ["--", "-q", "--quiet", "--system", "--now", "--no-ask-password", "--no-pager", "--no-warn"];

/// Releases the stop jobs that the processes of `own_unit` wait for, until the daemon exits.
pub(super) async fn follow(os: &Os, own_unit: &str, has_stop_hooks: bool) {
    let interval = if has_stop_hooks { INTERVAL } else { INTERVAL_WITHOUT_HOOKS };
    loop {
        tokio::time::sleep(interval).await;
        let unit = own_unit.to_owned();
        let requested = spawn_blocking(move || requested_in(&unit)).await.unwrap_or_default();
        for name in requested {
            // The next round tries again, and the hook's timeout reports a lasting failure.
            let _ = release(os, own_unit, name).await;
        }
    }
}

/// Returns the units that root's `systemctl` processes in `own_unit` are stopping.
fn requested_in(own_unit: &str) -> BTreeSet<String> {
    let pids = procfs::pids().into_iter().flatten();
    pids.filter(|&pid| procfs::of(pid).has_name("systemctl"))
        // Any service can give a process that name, but only root may change the order.
        .filter(|&pid| matches!(procfs::of(pid).status().users(), Some([0, ..])))
        .filter(|&pid| system_service_of(pid).as_deref() == Some(own_unit))
        .flat_map(|pid| stopped_by(&procfs::of(pid).arguments()))
        .collect()
}

/// Returns the units whose stop `systemctl` waits for. The first argument is the program.
fn stopped_by(arguments: &[String]) -> Vec<String> {
    let (options, operands): (Vec<&str>, Vec<&str>) = arguments
        .iter()
        .skip(1)
        .map(String::as_str)
        .partition(|argument| argument.starts_with('-'));
    let units = match operands.as_slice() {
        _ if !options.iter().all(|option| NEUTRAL_OPTIONS.contains(option)) => &[],
        ["stop", units @ ..] => units,
        ["disable", units @ ..] if options.contains(&"--now") => units,
        _ => &[],
    };
    units.iter().map(|unit| (*unit).to_owned()).collect()
}

/// Follows the stop jobs that the job of `requested` waits for, and runs those that wait only for
/// transient units. The units of other trees count too, because two trees with such hooks would
/// otherwise wait for each other.
async fn release(os: &Os, own_unit: &str, requested: String) -> Result<(), String> {
    let stopping = queries::units_with_stop_job(os).await?;
    let mut visited = BTreeSet::new();
    let mut held = Vec::new();
    let mut next = vec![requested];

    while !next.is_empty() {
        // systemd resolves a path, a pattern or a name without a suffix as it did for the hook.
        let names: Vec<&str> = next.iter().map(String::as_str).collect();
        let shown = queries::show_matching(os, "Before", &names).await?;
        next.clear();

        for unit in shown {
            let name = unit.get("Id");
            if name == own_unit {
                // The job would wait for the tree even without the transient unit.
                return Ok(());
            }
            if !stopping.contains(name) || !visited.insert(name.to_owned()) {
                continue;
            }

            let awaited = unit.units("Before").into_iter().filter(|later| stopping.contains(later));
            let (transient, others): (Vec<_>, Vec<_>) =
                awaited.partition(|it| it.starts_with(UNIT_PREFIX));
            if others.is_empty() && !transient.is_empty() {
                held.push(name.to_owned());
            }
            next.extend(others);
        }
    }

    if !held.is_empty() {
        // systemd merges this request into the existing job, which then ignores its order.
        let stop = [
            "systemctl",
            "--no-ask-password",
            "stop",
            "--no-block",
            "--job-mode=ignore-dependencies",
            "--",
        ];
        queries::run(os, &Vec::from_iter(stop.map(str::to_owned).into_iter().chain(held))).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stop_that_waits_for_the_system_manager_counts() {
        let units = |arguments: &str| {
            let line = format!("systemctl {arguments}");
            stopped_by(&line.split(' ').map(str::to_owned).collect::<Vec<_>>())
        };

        assert_eq!(units("-q stop -- docker /mnt/data"), ["docker", "/mnt/data"]);
        assert_eq!(units("disable --now docker"), ["docker"]);
        for other in
            ["stop --no-block a", "--user stop a", "stop -H host a", "disable a", "status stop"]
        {
            assert!(units(other).is_empty(), "{other}");
        }
    }
}
