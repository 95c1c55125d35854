//! Decides which operations of a provider's host an external child takes part in.

use std::collections::BTreeMap;
use std::time::Duration;

use woodward_engine::Time;

use crate::hosts::directory::{Claim, Intent, Offer, Phase};

/// Intents without a new ping lapse after this time. An etcd that hangs neither ends a watch nor
/// expires an offer.
pub(super) const LAPSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of one external child.
#[derive(Clone, Debug, Default)]
pub(crate) struct Dependent {
    /// The operations for which the child's dependents are drained.
    pub intents: Vec<Intent>,
    /// The provider's latest ping, which the claim repeats to show that this host is alive.
    pub ping: u64,
    /// When the intents that came with this ping lapse.
    pub lapses_at: Time,
}

impl Dependent {
    /// Follows the offers, which are given by node. They are empty while etcd cannot be watched.
    pub fn step(&mut self, now: Time, claim: &Claim, offers: &BTreeMap<String, Offer>) {
        let earlier = std::mem::take(&mut self.intents);
        if !claim.can_be_busy {
            return;
        }
        let Some((node, life)) = &claim.uses else { return };

        let own = offers.get(node);
        let epoch = own.map_or(0, |offer| offer.epoch);
        // After a failover, the offer of the dead node remains for a while.
        if offers.values().any(|offer| offer.epoch > epoch) {
            return;
        }

        let ping = own.map_or(0, |offer| offer.ping);
        if ping != self.ping || ping == 0 {
            self.ping = ping;
            self.lapses_at = now + LAPSE_TIMEOUT;
        }

        let announced = match own {
            Some(offer) if now < self.lapses_at => offer.intents.as_slice(),
            _ => &[],
        };

        // A provider may stop before slow dependents do. They must not begin new work in the
        // meantime.
        let unfinished = earlier.into_iter().filter(|intent| {
            claim.stopping
                && intent.phase == Phase::Proceeding
                && announced.iter().all(|it| it.id != intent.id)
        });

        self.intents = announced.iter().cloned().chain(unfinished).collect();
        self.intents.retain(|intent| intent.life == *life);
    }
}
