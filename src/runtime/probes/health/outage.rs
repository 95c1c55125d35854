//! Decides how far a dependency that is down excuses the failed checks of a service.
//!
//! The tree only says what a service may need. Its checks show what it does need, so they keep
//! running.

use std::time::Duration;

use woodward_engine::Time;

/// A service may need this long to notice that its dependency is gone.
const NOTICED_WITHIN: Duration = Duration::from_secs(1);
/// A service that works for this long without a dependency does not need it.
pub(super) const INDEPENDENT_AFTER: Duration = Duration::from_secs(60);

/// The dependencies of a service that are down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DependencyOutage {
    /// When the last of them went down.
    pub since: Time,
    /// Whether a restart of the service would have to wait for one of them, or would be counted.
    pub blocks_start: bool,
    /// Whether one of them fails its health check without a hold. It may still work in part, and
    /// its own problem announces it.
    pub is_unhealthy: bool,
}

/// What the checks of one generation have shown.
#[derive(Clone, Copy, Debug)]
pub(super) struct Evidence {
    pub(super) ready: Time,
    /// The latest time at which a successful check proves that the service worked.
    pub(super) worked: Option<Time>,
    /// Whether the service was found to be at fault since then.
    pub(super) is_at_fault: bool,
}

/// What a failed check means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blame {
    /// The service stopped working when the dependency went down, so the failure is excused.
    Dependency,
    /// The failure counts. A restart is withheld, because it may not help or could not succeed.
    Unclear,
    Service,
}

impl Evidence {
    pub(super) fn blame(self, outage: Option<DependencyOutage>) -> Blame {
        let Some(outage) = outage else { return Blame::Service };
        let is_independent = self.worked.is_some_and(|at| at >= outage.since + INDEPENDENT_AFTER);
        let has_worked_since = self.worked.unwrap_or(self.ready) > outage.since + NOTICED_WITHIN;
        // An unhealthy dependency may still work in part, so a success says little about it.
        let has_worked_without_it = has_worked_since && !outage.is_unhealthy;

        if is_independent && !outage.blocks_start {
            Blame::Service
        } else if self.is_at_fault || is_independent || has_worked_without_it {
            Blame::Unclear
        } else {
            Blame::Dependency
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dependency_is_blamed_only_if_the_service_has_not_worked_without_it() {
        for (ready, worked, is_at_fault, blocks_start, expected) in [
            (0, None, false, false, Blame::Dependency),
            (0, Some(101), false, false, Blame::Dependency),
            (0, Some(90), true, false, Blame::Unclear),
            (0, Some(102), false, false, Blame::Unclear),
            (500, None, false, false, Blame::Unclear),
            (0, Some(160), false, true, Blame::Unclear),
            (0, Some(160), false, false, Blame::Service),
        ] {
            let worked = worked.map(|second: u64| Time(second * 1000));
            let evidence = Evidence { ready: Time(ready * 1000), worked, is_at_fault };
            let outage =
                DependencyOutage { since: Time(100_000), blocks_start, is_unhealthy: false };

            assert_eq!(evidence.blame(Some(outage)), expected, "{evidence:?} {outage:?}");
            assert_eq!(evidence.blame(None), Blame::Service);
        }
    }
}
