//! The part of an apply that concerns `[failover]`: checks before it, and notes about what does not
//! take effect at once.

use std::sync::Arc;

use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::typed::EventData;
use woodward_model::plan::Plan;

use crate::apply::{Applier, Refused};

/// How the cluster takes part in an apply.
pub trait Review: Send + Sync {
    /// Returns why the `proposed` trees cannot replace the `running` trees of the same names.
    fn check(&self, running: &[Arc<Plan>], proposed: &[Arc<Plan>]) -> Result<(), String>;

    /// Waits until the change from `old` to `new` is in effect. Returns a note for each part of it
    /// that needs something else.
    fn finish<'a>(&'a self, old: &'a Plan, new: &'a Plan) -> Notes<'a>;
}

/// See [`Review::finish`].
pub type Notes<'a> = std::pin::Pin<Box<dyn Future<Output = Vec<String>> + Send + 'a>>;

#[cfg(feature = "full")]
impl super::Groups {
    pub fn review_changes_by(&self, review: Box<dyn Review>) {
        self.0.review.get_or_init(|| review);
    }
}

impl Applier<'_> {
    /// Refuses changes of `[failover]` that cannot take effect. Call it with all trees of an apply,
    /// before any is changed.
    pub(crate) fn check_failover(&self, proposed: &[Arc<Plan>]) -> Result<(), Refused> {
        let Some(review) = self.runtime.groups.0.review.get() else { return Ok(()) };
        review
            .check(&self.runtime.plan_headers(), proposed)
            .map_err(|why| Refused::Broken(format!("cannot apply: {why}")))
    }

    /// Waits for the changes of `[failover]` since `before`, and records an event for each that is
    /// still pending.
    pub(crate) async fn finish_failover(&self, before: &[Arc<Plan>]) {
        for new in self.runtime.plan_headers() {
            let id = &new.tree.id;
            let Some(old) = before.iter().find(|old| old.tree.id == *id) else { continue };
            let mut notes = match self.runtime.groups.0.review.get() {
                Some(review) => review.finish(old, &new).await,
                None => Vec::new(),
            };
            if old.pacemaker != new.pacemaker {
                let note = "changes to [failover] take effect only after you load the output of `woodward pacemaker generate` into Pacemaker again";
                notes.push(note.to_owned());
            }
            if new.pacemaker.is_some() && old.version != new.version {
                let note = "only this node has changed; copy the new files to the other nodes, or the next move undoes the change";
                notes.push(note.to_owned());
            }
            for note in notes {
                self.runtime.record().fact(FactLine::new(
                    clock::wall(),
                    0,
                    id,
                    0,
                    EventData::Applied { revision: None, cause: None, pending: true },
                    note,
                ));
            }
        }
    }
}
