//! Changes this node's timing within a term, without stopping its services.
//!
//! Other nodes wait for the `wait` in this node's epoch key before they take over. That value must
//! cover the `hold` in effect at every moment, which fixes the order of the steps:
//!
//! * A longer `hold` is published first. It is used once a heartbeat under the new key has been
//!   confirmed.
//! * A shorter or equal `hold` is used first. It is published once the keeper has acknowledged the
//!   nearer deadline.
//!
//! During a pause the change waits until the pause is over.

use super::machine::Cluster;
use super::pause::LeaseMode;
use super::{Effect, Timing};
use crate::interface::time::Time;

impl Cluster {
    /// Returns the timing in effect, which may lag behind the configured timing by a few
    /// heartbeats.
    pub fn timing(&self) -> Timing {
        self.config.timing
    }

    pub(super) fn set_wanted_timing(&mut self, timing: Timing) {
        if std::mem::replace(&mut self.wanted_timing, timing) != timing
            && let Some(active) = self.active_term_mut()
        {
            active.may_lengthen = false;
        }
    }

    /// Returns whether a longer `hold` is waiting to take effect. A keeper that cannot lengthen
    /// gets it with the next term.
    pub(super) fn wants_longer_hold(&self) -> bool {
        self.config.lasting && self.wanted_timing.hold > self.config.timing.hold
    }

    /// Returns the timing that the epoch key should have outside a pause.
    pub(super) fn timing_to_publish(&self) -> Timing {
        if self.wants_longer_hold() { self.wanted_timing } else { self.config.timing }
    }

    /// Switches to the wanted timing if that is safe now that a heartbeat, sent at `sent` under
    /// revision `under`, is confirmed.
    pub(super) fn adopt_timing(&mut self, sent: Time, under: u64, effects: &mut Vec<Effect>) {
        let now = self.now;
        let old = self.config.timing;
        let new = self.wanted_timing;
        if old == new {
            return;
        }

        let Some(active) = self.active_term_mut() else { return };
        if active.lease_mode != LeaseMode::Normal || active.revision != under {
            return;
        }

        if new.hold > old.hold {
            if !std::mem::take(&mut active.may_lengthen) {
                return;
            }
            effects.push(Effect::Lengthen { term: active.term, hold: new.hold });
            self.config.timing = new;
        } else {
            // The new deadline counts from this heartbeat, so a slow confirmation would leave too
            // little time for the next one.
            if now >= sent + new.hold / 2 || active.unanswered.is_some() {
                return;
            }
            active.confirmed = active.confirmed.max(sent);
            active.next_beat = active.next_beat.min(sent + new.beat);
            self.config.timing = new;
            self.shorten_lease(effects);
        }

        self.dirty = true;
    }
}
