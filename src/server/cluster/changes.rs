//! The cluster task carries the changes out when the dispatcher reports the new plan.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::time::{sleep, timeout};
use woodward_engine::cluster::{Group, Name, Timing, View};
use woodward_host::os::failover::lease::Lease;
use woodward_model::plan::failover::{self, Failover, Site};
use woodward_model::plan::{Plan, together};
use woodward_runtime::hosts::groups::changes::{Notes, Review};

use super::failovers;
use super::network::Network;
use crate::cluster::lookup::node_of;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Reviews the changes that an apply makes to `[failover]`, and waits for them to take effect.
pub(super) struct Changes {
    pub site: Option<Site>,
    pub lease: Lease,
    pub network: Network,
    pub view: Arc<ArcSwap<View>>,
    pub is_cut_off: Arc<AtomicBool>,
    /// The timing in effect.
    pub timing: Arc<ArcSwap<Timing>>,
}

fn refusal(why: impl std::fmt::Display, hint: &str) -> String {
    format!("{why}; nothing was changed\nhint: {hint}")
}

impl Review for Changes {
    fn check(&self, running: &[Arc<Plan>], proposed: &[Arc<Plan>]) -> Result<(), String> {
        let is_replaced = |old: &&Arc<Plan>| proposed.iter().any(|new| new.tree.id == old.tree.id);
        let all = running.iter().filter(|old| !is_replaced(old)).chain(proposed);
        let all: Vec<Plan> =
            all.filter(|plan| plan.failover.is_some()).map(|plan| (**plan).clone()).collect();
        if let Some(why) = together::contradictions(&all).first() {
            return Err(refusal(
                why,
                "edit all affected tree files, then run `woodward apply` without a file",
            ));
        }

        for plan in proposed {
            let Some(new) = &plan.failover else { continue };
            self.check_nodes(&new.group)?;
            let splits =
                self.site.map(|site| new.splits(failover::guarded(plan), site)).unwrap_or_default();
            if let Some(split) = splits.first() {
                let why = format!("{} is strict, and {split}", plan.tree.id);
                return Err(refusal(
                    why,
                    "set up the protection that is missing, or remove policy = \"strict\" from [failover]",
                ));
            }

            self.network.check_change(new).map_err(|error| {
                refusal(&error, error.hint().unwrap_or("correct `address` or `gate` in [failover]"))
            })?;
            if failovers(running).any(|old| old.timing != new.timing) {
                self.check_timing(new.timing)?;
            }
        }
        Ok(())
    }

    fn finish<'a>(&'a self, old: &'a Plan, new: &'a Plan) -> Notes<'a> {
        Box::pin(async move {
            let (Some(old), Some(new)) = (&old.failover, &new.failover) else { return Vec::new() };
            if old == new {
                return Vec::new();
            }
            // Two heartbeats are enough. If more than the lease time (`hold`) passes, etcd is not
            // responding.
            let limit = old.timing.hold.min(old.timing.beat * 3 + Duration::from_secs(10));
            let in_effect = async {
                while !self.is_in_effect(old, new) {
                    sleep(POLL_INTERVAL).await;
                }
            };
            let mut notes = Vec::new();
            if timeout(limit, in_effect).await.is_err() {
                let note = "[failover] is not in effect yet: it takes effect when etcd confirms this node's \
                            next heartbeats (see `woodward cluster status`)";
                notes.push(note.to_owned());
            }
            notes.extend(placement_note(&old.group, &new.group));
            notes
        })
    }
}

impl Changes {
    /// Refuses to take this node off the list of a group that it cannot hand over.
    fn check_nodes(&self, new: &Group) -> Result<(), String> {
        let view = self.view.load();
        let is_here = node_of(&view, &new.name) == Some(&view.me);
        let is_cut_off = view.term.is_some() && self.is_cut_off.load(Ordering::Relaxed);

        if is_here && is_cut_off && !new.nodes.contains(&view.me) {
            let why = format!(
                "the new `nodes` would stop {}, and {} cannot hand it over without etcd",
                new.name, view.me
            );
            return Err(refusal(
                why,
                "repeat the command when `woodward cluster status` shows that etcd responds",
            ));
        }
        Ok(())
    }

    fn check_timing(&self, new: Timing) -> Result<(), String> {
        if self.view.load().pause.is_some() {
            let why = "`timing` cannot be changed while the cluster is paused";
            return Err(refusal(why, "run `woodward cluster pause off` first"));
        }
        // A watchdog device counts whole seconds.
        let margin =
            |timing: Timing| timing.wait.saturating_sub(timing.hold).as_millis().div_ceil(1000);
        if self.lease.feeds_watchdog() && margin(new) < margin(**self.timing.load()) {
            let why = "the new `timing` needs a shorter watchdog timeout, and the watchdog device is in use";
            return Err(refusal(why, "run `woodward cluster drain` for this node first"));
        }
        Ok(())
    }

    /// Returns whether this node uses the new configuration and the other nodes can see that.
    fn is_in_effect(&self, old: &Failover, new: &Failover) -> bool {
        let view = self.view.load();
        let member = view.register.member(&view.me);
        let is_listed = |failover: &Failover| failover.group.nodes.contains(&view.me);
        let has_timing = **self.timing.load() == new.timing
            && member.is_some_and(|own| own.timing == new.timing);
        let has_list =
            member.is_some_and(|own| own.groups.contains(&new.group.name) == is_listed(new));
        view.groups.contains(&new.group)
            && (old.timing == new.timing || has_timing)
            && (is_listed(old) == is_listed(new) || has_list)
            && self.network.is_up_to_date(new)
    }
}

/// Returns a note if `with` or `apart` gained an entry, because these rules do not move groups that
/// are already running.
fn placement_note(old: &Group, new: &Group) -> Option<String> {
    let gains = |old: &[Name], new: &[Name]| new.iter().any(|other| !old.contains(other));
    (gains(&old.with, &new.with) || gains(&old.apart, &new.apart)).then(|| {
        let name = &new.name;
        format!("`with` and `apart` take effect at the next move: run `woodward cluster move {name}` to move it now")
    })
}
