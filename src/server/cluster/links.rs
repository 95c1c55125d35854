//! Watches the links of the interfaces that carry virtual addresses, on the active node and on
//! standbys.

use std::collections::{BTreeMap, BTreeSet};

use woodward_engine::cluster::Name;
use woodward_host::os::failover::net::address;
use woodward_model::plan::failover::Failover;

/// The interfaces without a link at the last check, as pairs of group and interface.
#[derive(Default)]
pub(super) struct Links(BTreeSet<(Name, Name)>);

impl Links {
    /// Checks the interfaces of all groups. Returns an event to record for each change.
    pub(super) fn check<'f>(
        &mut self,
        failovers: impl Iterator<Item = &'f Failover>,
    ) -> Vec<(Name, String)> {
        let mut checked: BTreeMap<&str, Option<bool>> = BTreeMap::new();
        let mut lost = BTreeSet::new();
        let mut events = Vec::new();
        for failover in failovers {
            let devices: BTreeSet<&str> =
                failover.addresses.iter().map(|one| one.device.as_str()).collect();
            for device in devices {
                let pair = (failover.group.name.clone(), Name::from(device));
                let had_link = !self.0.contains(&pair);
                // A query that fails, for example for lack of file descriptors, says nothing about
                // the link.
                let has_link =
                    checked.entry(device).or_insert_with(|| address::has_link(device).ok());
                let has_link = has_link.unwrap_or(had_link);
                if has_link != had_link {
                    let what = if has_link { "has its link again" } else { "has no link" };
                    events.push((pair.0.clone(), format!("{device} {what} on this node")));
                }
                if !has_link {
                    lost.insert(pair);
                }
            }
        }
        self.0 = lost;
        events
    }

    pub(super) fn lost(&self) -> Vec<(Name, Name)> {
        self.0.iter().cloned().collect()
    }
}
