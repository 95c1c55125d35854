//! Decides which operations of a provider's host an external child takes part in.

use std::collections::BTreeMap;

use crate::runtime::directory::{Claim, Intent, Offer, Phase};

/// The state of one external child.
#[derive(Clone, Debug, Default)]
pub(in crate::runtime) struct Dependent {
    /// The operations for which the child's dependents are drained.
    pub intents: Vec<Intent>,
    /// The provider's latest ping, which the claim repeats to show that this host is alive.
    pub ping: u64,
}

impl Dependent {
    /// Follows the offers, which are given by node. They are empty while etcd cannot be watched.
    pub fn step(&mut self, claim: &Claim, offers: &BTreeMap<String, Offer>) {
        let earlier = std::mem::take(self).intents;
        let Some((node, life)) = claim.uses.as_ref().filter(|_| claim.can_be_busy) else { return };

        let own = offers.get(node);
        let announced = own.map_or(&[][..], |offer| &offer.intents);
        let epoch = own.map_or(0, |offer| offer.epoch);
        // After a failover, the offer of the dead node remains for a while.
        if offers.values().any(|offer| offer.epoch > epoch) {
            return;
        }

        // A provider may stop before slow dependents do. They must not begin new work in the meantime.
        let unfinished = earlier.into_iter().filter(|intent| {
            claim.stopping
                && intent.phase == Phase::Proceeding
                && announced.iter().all(|it| it.id != intent.id)
        });

        self.intents = announced.iter().cloned().chain(unfinished).collect();
        self.intents.retain(|intent| intent.life == *life);
        self.ping = own.map_or(0, |offer| offer.ping);
    }
}
