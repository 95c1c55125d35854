//! Feeds a judge with the published view. It is woken by the next view or by its own deadline.

use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};
use woodward_engine::trial::MIN_UPTIME;
use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::typed::EventData;
use woodward_host::record::format::is_within;
use woodward_host::record::state::Moment;

use super::{Awaited, Judge, Proof, Unmet, Uptimes, Verdict};
use crate::Handle;

/// A judge rests for this many times as long as its last look took, so that it cannot slow a large
/// tree down.
const REST_FACTOR: u32 = 10;
const MAX_REST: Duration = Duration::from_millis(250);
/// A request that is over within this time does not report to its client what it waits for.
const QUIET_TIME: Duration = Duration::from_millis(1500);

/// When a judge has to look again.
#[derive(Clone, Copy)]
pub struct Wake {
    /// The version of the view that it has seen.
    version: u64,
    earliest: Instant,
    latest: Option<Instant>,
}

impl Wake {
    /// Returns the wake-up that follows a look which began at `began` and gave this verdict.
    pub(crate) fn after(verdict: &Verdict, version: u64, began: Instant) -> Wake {
        let now = Instant::now();
        let latest = match verdict {
            Verdict::Pending { deadline, .. } => {
                deadline.and_then(|at| now.checked_add(at.since(clock::now())))
            }
            Verdict::Met | Verdict::Failed(_) => Some(now),
        };
        Wake { version, earliest: now + MAX_REST.min((now - began) * REST_FACTOR), latest }
    }

    /// Makes the judge look again at `time` at the latest.
    pub(crate) fn no_later_than(&mut self, time: Instant) {
        self.latest = Some(self.latest.map_or(time, |latest| latest.min(time)));
    }
}

impl Handle {
    /// Returns the uptimes in the tree that contains `path`, or in all trees if `path` is empty.
    pub fn uptimes(&self, proof: Proof, path: &str) -> Uptimes {
        let plans = self.plans.load();
        let concerned = plans.iter().filter(|plan| path.is_empty() || is_within(path, plan.id()));
        let trees: Vec<_> = concerned.map(|plan| plan.tree()).collect();
        Uptimes::new(proof, &trees)
    }

    /// Shows a judge the current records at and below `top`, and those that they depend on.
    pub async fn assess(&self, judge: &mut Judge, top: &str) -> (Verdict, Wake) {
        let now = Moment::now();
        self.wait_until_view_is_current().await;

        let began = Instant::now();
        let view = self.view.load_full();
        // A whole tree needs no index of the paths, which would stay in memory.
        let verdict = if top.contains('/') {
            judge.assess(view.select(view.around(top)).rows(), now)
        } else {
            judge.assess(view.rows().filter(|child| is_within(&child.path, top)), now)
        };

        let wake = Wake::after(&verdict, view.version, began);
        (verdict, wake)
    }

    /// Waits until a pending verdict may have changed.
    pub async fn sleep(&self, wake: Wake) {
        let published = self.wait_for_new_view(wake.version);
        match wake.latest {
            Some(latest) => _ = timeout_at(latest, published).await,
            None => published.await,
        }
        sleep_until(wake.earliest).await;
    }

    /// Waits for the final verdict on the children at and below `top`.
    pub async fn await_verdict(&self, judge: &mut Judge, top: &str) -> Result<(), Box<Unmet>> {
        loop {
            match self.assess(judge, top).await {
                (Verdict::Met, _) => return Ok(()),
                (Verdict::Failed(unmet), _) => return Err(unmet),
                (Verdict::Pending { .. }, wake) => self.sleep(wake).await,
            }
        }
    }
}

/// Reports to the client of a slow request what it is waiting for, whenever that changes.
pub struct Announcer {
    quiet_until: Instant,
    announced: Option<String>,
}

impl Announcer {
    pub fn start() -> Announcer {
        Announcer { quiet_until: Instant::now() + QUIET_TIME, announced: None }
    }

    /// Returns the event to send for a request about `path`, if there is news.
    pub fn event(&mut self, path: &str, awaited: &Awaited, wake: &mut Wake) -> Option<FactLine> {
        if Instant::now() < self.quiet_until {
            wake.no_later_than(self.quiet_until);
            return None;
        }

        // Every start ends with this short wait, so it is no news.
        let is_routine =
            matches!(awaited, Awaited::Uptime { required, .. } if *required <= MIN_UPTIME);
        let known = (*awaited != Awaited::Request && !is_routine).then(|| awaited.to_string());
        if known == self.announced {
            return None;
        }

        self.announced.clone_from(&known);
        let event = EventData::Awaiting { awaited: known.as_deref() };
        Some(FactLine::new(clock::wall(), 0, path, 0, event, format!("waiting for {awaited}")))
    }
}
