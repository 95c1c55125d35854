//! Builds the fault schedule. It depends only on the seed, the tree and the options, so a run can
//! be reproduced.
//!
//! The schedule stays within every restart budget, and leaves one restart spare if the limit allows
//! more than one. So the schedule alone never makes a supervisor give up.

use std::collections::HashMap;
use std::time::Duration;

use woodward_runtime::faults::Kind;

/// The parameters of a schedule.
#[derive(Clone, Debug)]
pub(crate) struct ChaosPlan {
    pub(crate) seed: u64,
    /// The length of the run.
    pub(crate) duration: Duration,
    /// The mean time between two faults.
    pub(crate) mean_interval: Duration,
    /// The kinds of fault to choose from.
    pub(crate) kinds: Vec<Kind>,
    /// The path of the tree, which is the target of daemon faults.
    pub(crate) tree: String,
}

/// A service that faults may be injected into, and the restart budget that its restarts count
/// against.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) path: String,
    /// The path that owns the restart budget: the service itself or its supervisor.
    pub(crate) budget_owner: String,
    /// The number of restarts allowed per period.
    pub(crate) intensity: u32,
    /// The period of the restart limit, in seconds.
    pub(crate) period: u32,
}

/// A scheduled fault.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub(crate) struct PlannedFault {
    /// The number of the fault, starting at 1.
    pub(crate) n: u64,
    /// The injection time, in milliseconds from the start of the run.
    pub(crate) at: u64,
    pub(crate) path: String,
    pub(crate) kind: Kind,
    /// The duration in milliseconds, or 0 for an instantaneous fault.
    pub(crate) time: u64,
    /// A random number that selects the process, if there are several.
    pub(crate) pick: u64,
}

/// Returns the faults, and the number of faults omitted because no restart budget had room for
/// them.
pub(crate) fn schedule(plan: &ChaosPlan, targets: &[Target]) -> (Vec<PlannedFault>, u64) {
    let mut random = Random(plan.seed);
    let mut budgets: HashMap<&str, Vec<u64>> = HashMap::new();
    let mut planned = Vec::new();
    let mut left_out = 0;
    let mut at = 0;
    let every = u64::try_from(plan.mean_interval.as_millis()).unwrap_or(u64::MAX).max(1);
    let end = u64::try_from(plan.duration.as_millis()).unwrap_or(u64::MAX);

    loop {
        // The gap is between 0.5 and 1.5 times the mean.
        at += every / 2 + random.below(every + 1);
        if at >= end || plan.kinds.is_empty() {
            return (planned, left_out);
        }

        let kind = plan.kinds[random.pick(plan.kinds.len())];
        let first = random.pick(targets.len());
        let length = random.below(1000);
        let pick = random.next();

        let mut candidates = (0..targets.len()).map(|n| &targets[(first + n) % targets.len()]);
        let target = candidates.find(|target| {
            let used = budgets.entry(&target.budget_owner).or_default();
            let period = u64::from(target.period) * 1000;
            used.retain(|then| then + period > at);
            used.len() + restart_cost(kind) <= usable_restarts(target.intensity)
                || restart_cost(kind) == 0
        });
        let path = match (kind, target) {
            (Kind::Daemon, _) => plan.tree.clone(),
            (_, Some(target)) => {
                let used = budgets.entry(&target.budget_owner).or_default();
                used.extend(std::iter::repeat_n(at, restart_cost(kind)));
                target.path.clone()
            }
            (_, None) => {
                left_out += 1;
                continue;
            }
        };

        let (least, most) = duration_range(kind, end);
        let time = least + (most - least) * length / 1000;
        planned.push(PlannedFault { n: planned.len() as u64 + 1, at, path, kind, time, pick });
    }
}

/// Returns the number of restarts that a fault may cause.
pub(crate) fn restart_cost(kind: Kind) -> usize {
    match kind {
        Kind::Flood | Kind::Daemon => 0,
        // A hung service may fail its health check and be restarted.
        Kind::Kill | Kind::KillOne | Kind::KillAll | Kind::Hang | Kind::SlowStart => 1,
        Kind::ExecFailure => 2,
    }
}

/// Returns how many restarts of a limit the schedule may use. One is kept spare if the limit allows
/// more than one.
fn usable_restarts(intensity: u32) -> usize {
    intensity.saturating_sub(1).max(intensity.min(1)) as usize
}

/// Returns the minimum and maximum duration of a fault in milliseconds. No fault lasts longer than
/// an eighth of the run.
fn duration_range(kind: Kind, end: u64) -> (u64, u64) {
    let (least, most) = match kind {
        Kind::Hang => (500, 5000),
        Kind::SlowStart => (200, 3000),
        Kind::Flood => (200, 2000),
        Kind::Kill | Kind::KillOne | Kind::KillAll | Kind::ExecFailure | Kind::Daemon => {
            return (0, 0);
        }
    };
    let most = most.min(end / 8).max(1);
    (least.min(most), most)
}

/// A SplitMix64 generator, so that a seed gives the same faults in every version and on every
/// machine.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// Returns a number in `0..n`.
    fn below(&mut self, n: u64) -> u64 {
        self.next() % n.max(1)
    }

    fn pick(&mut self, n: usize) -> usize {
        usize::try_from(self.below(n as u64)).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(path: &str, account: &str, intensity: u32) -> Target {
        Target { path: path.to_owned(), budget_owner: account.to_owned(), intensity, period: 60 }
    }

    fn plan(seed: u64) -> ChaosPlan {
        let duration = Duration::from_secs(600);
        let mean_interval = Duration::from_secs(2);
        ChaosPlan { seed, duration, mean_interval, kinds: Kind::ALL.to_vec(), tree: "t".to_owned() }
    }

    #[test]
    fn the_seed_determines_the_faults() {
        let targets = [target("t/a", "t", 1000), target("t/g/b", "t/g", 1000)];
        let (one, left_out) = schedule(&plan(7), &targets);
        assert_eq!(schedule(&plan(7), &targets).0, one);
        assert_ne!(schedule(&plan(8), &targets).0, one);
        assert_eq!(left_out, 0);
        assert!((250..350).contains(&one.len()), "{} faults, one every 2s in 10m", one.len());
        assert!(Kind::ALL.iter().all(|kind| one.iter().any(|planned| planned.kind == *kind)));
        assert!(one.iter().all(|planned| planned.at < 600_000 && planned.time <= 5000));
    }

    #[test]
    fn the_schedule_stays_within_restart_limits() {
        let targets = [
            target("t/a", "t", 5),
            target("t/b", "t", 5),
            target("t/c", "t/c", 1),
            target("t/d", "t/d", 0),
        ];
        for seed in 0..50 {
            let (planned, left_out) = schedule(&plan(seed), &targets);
            assert!(left_out > 0);
            for (account, most) in [("t", 4), ("t/c", 1), ("t/d", 0)] {
                let of = |planned: &&PlannedFault| {
                    targets.iter().any(|t| t.path == planned.path && t.budget_owner == account)
                };
                let its: Vec<&PlannedFault> = planned.iter().filter(of).collect();
                for first in &its {
                    let window = its
                        .iter()
                        .filter(|other| (first.at..first.at + 60_000).contains(&other.at));
                    let used: usize = window.map(|planned| restart_cost(planned.kind)).sum();
                    assert!(used <= most, "seed {seed}: {used} restarts of {account} in a minute");
                }
            }
        }
    }

    #[test]
    fn faults_are_short_in_a_short_run() {
        let short = ChaosPlan {
            duration: Duration::from_secs(8),
            mean_interval: Duration::from_millis(100),
            ..plan(1)
        };
        let (planned, _) = schedule(&short, &[target("t/a", "t", 1000)]);
        assert!(planned.iter().all(|planned| planned.time <= 1000));
    }
}
