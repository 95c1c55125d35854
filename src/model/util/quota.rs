//! Counts the open connections of each client of a server, so that no client can use up its
//! descriptors.

use std::collections::BTreeMap;
use std::sync::Mutex;

use nix::sys::resource::{Resource, getrlimit};

use crate::util::sync::Locked;

/// Returns the number of descriptors that this process may have open.
pub fn descriptor_limit() -> u64 {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(soft, _)| soft)
}

/// The number of open connections for each key. It is meant for a `static`, because all listeners
/// of a process share its descriptors.
pub struct Quota<K>(Mutex<BTreeMap<K, u64>>);

/// Counts as one connection of its key until it is dropped.
pub struct Ticket<K: Ord + 'static> {
    quota: &'static Quota<K>,
    key: K,
}

impl<K: Ord + Copy> Quota<K> {
    pub const fn empty() -> Quota<K> {
        Quota(Mutex::new(BTreeMap::new()))
    }

    /// Returns a ticket, unless `key` already has `limit` of them.
    pub fn take(&'static self, key: K, limit: u64) -> Option<Ticket<K>> {
        let mut counts = self.0.locked();
        let count = counts.get(&key).copied().unwrap_or(0);

        if count >= limit {
            return None;
        }
        counts.insert(key, count + 1);
        Some(Ticket { quota: self, key })
    }
}

impl<K: Ord> Drop for Ticket<K> {
    fn drop(&mut self) {
        let mut counts = self.quota.0.locked();
        match counts.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                counts.remove(&self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_has_its_own_limit_and_a_dropped_ticket_is_free_again() {
        static QUOTA: Quota<u8> = Quota::empty();
        let mut tickets: Vec<_> = (0..5).filter_map(|_| QUOTA.take(1, 2)).collect();
        assert_eq!(tickets.len(), 2);
        assert!(QUOTA.take(2, 2).is_some());

        tickets.pop();
        assert!(QUOTA.take(1, 2).is_some());
        drop(tickets);
        assert!(QUOTA.0.locked().is_empty());
    }
}
