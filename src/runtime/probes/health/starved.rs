//! Decides from pressure stall information (PSI) whether a service that fails its health check is
//! starved of resources.
//!
//! A restart does not help a starved service: the new process starves too, and starting adds load.
//! A service counts as starved if, since its last successful check, one of these readings reached
//! its threshold:
//!
//! | Reading | Threshold | Reason |
//! |---|---|---|
//! | cgroup, cpu some | 60 % | It got less than half of the CPU time it wanted. A sleeping, stopped or deadlocked process wants none and shows 0. |
//! | cgroup, io some | 60 % | It mostly waited for a disk. A busy but healthy database stays below this. |
//! | cgroup, memory some | 40 % | Reclaim and refaults take nearly half of its time, so it is thrashing. |
//! | host, cpu some | 90 % | Some process waits on every busy host, so only a very high value says anything about one service. |
//! | host, io full and memory full | 60 %, 40 % | `full` means that no process at all made progress. |
//! | load per CPU | 4 | Each runnable task gets at most a quarter of a CPU. |
//!
//! Linux's `avg10` is a moving average with a time constant of ten seconds, so a stall that began t
//! seconds ago shows only 1 - e^(-t/10) of its true value. The PSI thresholds are scaled by that
//! factor. Here t is the time since the last successful check minus the two seconds between updates
//! of the average, and at least two seconds.

use std::time::Duration;

use woodward_host::os::cgroups::pressure::{Pressure, Source};

/// The time constant of Linux's `avg10`, in seconds.
const DECAY: f64 = 10.0;
/// The interval at which Linux updates the average, in seconds.
const UPDATE_INTERVAL: f64 = 2.0;
/// The number of runnable tasks per CPU from which every service counts as starved.
const STARVING_LOAD: f64 = 4.0;

/// Returns a description of the pressure if the service is starved. `since` is the time since its
/// last successful check.
pub(super) fn starved(pressure: Pressure, since: Duration) -> Option<String> {
    match pressure {
        Pressure::Stall { source, cpu, io, memory } => {
            let (whose, cpu_at, io_at, memory_at) = match source {
                Source::Group => ("of the last 10s it", 60.0, 60.0, 40.0),
                Source::Machine => ("of the last 10s the host", 90.0, 60.0, 40.0),
            };
            // This is the part of a stall that `avg10` shows so far.
            let seconds = (since.as_secs_f64() - UPDATE_INTERVAL).max(UPDATE_INTERVAL);
            let visible = 1.0 - (-seconds / DECAY).exp();
            let all = [
                ("for CPU", cpu, cpu_at),
                ("for I/O", io, io_at),
                ("for memory", memory, memory_at),
            ];
            let exceeded = all.into_iter().filter(|(_, share, at)| *share >= at * visible);
            let worst =
                exceeded.max_by(|(_, a, at_a), (_, b, at_b)| (a / at_a).total_cmp(&(b / at_b)));
            worst.map(|(what, share, _)| format!("{share:.0}% {whose} waited {what}"))
        }
        Pressure::Load(load) if load >= STARVING_LOAD => {
            Some(format!("{load:.1} runnable tasks per CPU"))
        }
        Pressure::Load(_) | Pressure::Unknown => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(source: Source, shares: [f64; 3], seconds: u64, expected: Option<&str>) {
        let [cpu, io, memory] = shares;
        let verdict =
            starved(Pressure::Stall { source, cpu, io, memory }, Duration::from_secs(seconds));
        assert_eq!(verdict.as_deref(), expected, "{source:?} {shares:?} after {seconds}s");
    }

    #[test]
    fn a_service_that_mostly_waits_for_resources_is_starved() {
        use Source::{Group, Machine};
        check(Group, [0.0, 0.0, 0.0], 30, None);
        check(Group, [50.0, 50.0, 30.0], 30, None);
        check(Group, [80.0, 0.0, 0.0], 30, Some("80% of the last 10s it waited for CPU"));
        check(Group, [0.0, 70.0, 0.0], 30, Some("70% of the last 10s it waited for I/O"));
        check(Group, [0.0, 0.0, 45.0], 30, Some("45% of the last 10s it waited for memory"));
        check(Group, [80.0, 0.0, 95.0], 30, Some("95% of the last 10s it waited for memory"));
        check(Machine, [80.0, 0.0, 0.0], 30, None);
        check(Machine, [95.0, 0.0, 0.0], 30, Some("95% of the last 10s the host waited for CPU"));
    }

    #[test]
    fn thresholds_are_lower_for_a_short_stall() {
        check(Source::Group, [30.0, 0.0, 0.0], 60, None);
        check(Source::Group, [30.0, 0.0, 0.0], 6, Some("30% of the last 10s it waited for CPU"));
        // A time shorter than one update interval is rounded up to one interval.
        check(Source::Group, [10.0, 0.0, 0.0], 0, None);
        check(Source::Group, [12.0, 0.0, 0.0], 0, Some("12% of the last 10s it waited for CPU"));
    }

    #[test]
    fn the_load_average_decides_without_stall_information() {
        let since = Duration::from_secs(30);
        assert_eq!(starved(Pressure::Load(3.9), since), None);
        assert_eq!(
            starved(Pressure::Load(8.25), since).as_deref(),
            Some("8.2 runnable tasks per CPU")
        );
        assert_eq!(starved(Pressure::Unknown, since), None);
    }
}
