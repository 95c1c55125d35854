//! Watches the service directory in etcd, and passes its keys to the dispatcher.
//!
//! The providers of one tree share a watch, and the offers of one host are confirmed together.
//! Separate watches notice a dead etcd member seconds apart, so a service that restarts with two
//! providers would restart twice for one failover.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use woodward_model::plan::ChildPath;
use woodward_model::util::sort::CollectMap;
use woodward_model::util::sync::Locked;
use woodward_runtime::Handle;
use woodward_runtime::hosts::directory::{Topic, Update};

use super::{Directory, FIRST_RETRY_DELAY, MAX_REFUSED_DELAY, next_delay};
use crate::cluster::store::etcd::Etcd;
use crate::cluster::store::etcd::keys::{Expiry, KeyEvent, StoredKey};

/// How often an offer is checked until its host has shown that it is alive.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(500);

/// The topics that one watch of etcd serves.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Watch {
    /// The start of all watched keys, below the root of the directory.
    prefix: String,
    /// The topics by their own prefix.
    topics: BTreeMap<String, Topic>,
}

impl Watch {
    /// Returns the watches that cover `topics`.
    pub(super) fn for_topics(topics: &BTreeSet<Topic>) -> BTreeSet<Watch> {
        let mut watches = BTreeMap::new();
        for topic in topics {
            let shared = match topic {
                Topic::Providers(path) => format!("providers/{}/", ChildPath::new(path).tree()),
                Topic::Dependents(_) => topic.prefix(),
            };
            let watch = watches
                .entry(shared.clone())
                .and_modify(|watch: &mut Watch| watch.prefix = shared)
                .or_insert_with(|| Watch { prefix: topic.prefix(), topics: BTreeMap::new() });
            watch.topics.insert(topic.prefix(), topic.clone());
        }
        watches.into_values().collect()
    }

    fn has_providers(&self) -> bool {
        matches!(self.topics.values().next(), Some(Topic::Providers(_)))
    }

    /// Returns the topic of a watched key, and the key without the prefix of that topic. Returns
    /// `None` for the offers of the tree's other providers.
    fn locate(&self, key: &str) -> Option<(&Topic, String)> {
        let whole = format!("{}{key}", self.prefix);
        let (prefix, topic) = self.topics.range::<String, _>(..=&whole).next_back()?;
        Some((topic, whole.strip_prefix(prefix)?.to_owned()))
    }

    /// Returns a listing for each topic, even for one without keys.
    fn listings(&self, entries: Vec<StoredKey>) -> impl Iterator<Item = Update> {
        let mut listings: BTreeMap<&Topic, Vec<(String, Vec<u8>)>> =
            self.topics.values().map(|topic| (topic, Vec::new())).collect_map();
        for entry in entries {
            if let Some((topic, key)) = self.locate(&entry.key) {
                listings.entry(topic).or_default().push((key, entry.value));
            }
        }
        listings.into_iter().map(|(topic, keys)| Update::Listed(topic.clone(), keys))
    }
}

/// Passes the keys of a watch to the dispatcher, for as long as the task runs.
pub(super) async fn follow(
    directory: Arc<Directory>,
    watch: Watch,
    dispatcher: Handle,
    rewrite: Arc<Notify>,
) {
    let prefix = format!("{}{}", directory.root, watch.prefix);
    let mut delay = FIRST_RETRY_DELAY;
    let mut was_lost = false;
    let change = |key: &str, value: Option<Vec<u8>>| {
        if let Some((topic, key)) = watch.locate(key) {
            dispatcher.update_directory(Update::Changed(topic.clone(), key, value));
        }
    };
    let confirm = |offer: StoredKey| change(&offer.key, Some(offer.value));

    loop {
        let began = Instant::now();
        let unconfirmed = Unconfirmed::default();
        let report = |event| match event {
            KeyEvent::Listed(entries) => {
                if watch.has_providers() {
                    unconfirmed
                        .set(entries.iter().filter(|offer| watch.locate(&offer.key).is_some()));
                }
                for update in watch.listings(entries) {
                    dispatcher.update_directory(update);
                }
                if was_lost {
                    rewrite.notify_one();
                }
            }
            KeyEvent::Written(entry) => {
                unconfirmed.forget(&entry.key);
                for offer in unconfirmed.take(entry.expiry.as_ref()) {
                    confirm(offer);
                }
                change(&entry.key, Some(entry.value));
            }
            KeyEvent::Deleted(key) => {
                unconfirmed.forget(&key);
                change(&key, None);
                // If an operator has deleted the whole directory, the provider waits for a new
                // claim.
                if watch.has_providers() && watch.locate(&key).is_some() {
                    rewrite.notify_one();
                }
            }
        };

        let error = tokio::select! {
            biased;
            error = directory.etcd.follow_prefix(&prefix, report) => error,
            never = unconfirmed.await_renewals(&directory.etcd, confirm) => match never {},
        };

        was_lost = true;
        directory.log_denial(&error, watch.has_providers());
        for topic in watch.topics.values() {
            dispatcher.update_directory(Update::Lost(topic.clone(), error.to_string()));
        }

        if began.elapsed() > MAX_REFUSED_DELAY {
            delay = FIRST_RETRY_DELAY;
        }
        sleep(next_delay(&mut delay, &error)).await;
    }
}

/// The offers that a watch has found at its beginning, and whose hosts have shown no sign of life
/// since.
///
/// etcd gives every lease its full time when it starts, so such an offer may date from before a
/// power cut. All offers of a daemon have the same expiry, so one renewal or one write confirms
/// them all.
#[derive(Default)]
struct Unconfirmed {
    offers: Mutex<BTreeMap<Option<Expiry>, BTreeMap<String, StoredKey>>>,
    listed: Notify,
}

impl Unconfirmed {
    fn set<'a>(&self, listed: impl Iterator<Item = &'a StoredKey>) {
        let mut offers = self.offers.locked();
        for offer in listed {
            offers
                .entry(offer.expiry.clone())
                .or_default()
                .insert(offer.key.clone(), offer.clone());
        }
        self.listed.notify_one();
    }

    /// Drops an offer that has been replaced or deleted.
    fn forget(&self, key: &str) {
        self.offers.locked().retain(|_, offers| {
            offers.remove(key);
            !offers.is_empty()
        });
    }

    /// Removes and returns the offers that have this expiry.
    fn take(&self, expiry: Option<&Expiry>) -> Vec<StoredKey> {
        self.offers.locked().remove(&expiry.cloned()).unwrap_or_default().into_values().collect()
    }

    /// Calls `confirm` for each offer that its host renews, which hosts of all releases do.
    async fn await_renewals(&self, etcd: &Etcd, confirm: impl Fn(StoredKey)) -> Infallible {
        let mut last_seen = BTreeMap::new();
        loop {
            let expiries: Vec<Option<Expiry>> = self.offers.locked().keys().cloned().collect();
            if expiries.is_empty() {
                self.listed.notified().await;
                continue;
            }

            for expiry in expiries {
                if let Some(expiry) = &expiry {
                    let Ok(left) = etcd.time_left(expiry).await else { continue };
                    let previous = last_seen.insert(expiry.clone(), left);
                    if !previous.is_some_and(|last| left.is_renewed_since(last)) {
                        continue;
                    }
                }
                // The watch may have delivered newer values during the request.
                for offer in self.take(expiry.as_ref()) {
                    confirm(offer);
                }
            }
            sleep(CONFIRM_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn provider(path: &str) -> Topic {
        Topic::Providers(path.to_owned())
    }

    fn watches(providers: &[&str]) -> Vec<Watch> {
        let topics = providers.iter().map(|path| provider(path));
        let topics = topics.chain([Topic::Dependents("acs".to_owned())]).collect();
        Watch::for_topics(&topics).into_iter().collect()
    }

    #[test]
    fn only_the_providers_of_one_tree_share_a_watch() {
        let watches = watches(&["acs/manager", "acs/services/notify", "acs-b/manager"]);
        let prefixes: Vec<&str> = watches.iter().map(|watch| watch.prefix.as_str()).collect();

        assert_eq!(prefixes, ["dependents/acs/", "providers/acs-b/manager//", "providers/acs/"]);
        assert_eq!(
            watches.iter().map(Watch::has_providers).collect::<Vec<_>>(),
            [false, true, true]
        );
    }

    #[test]
    fn a_key_belongs_to_the_provider_with_exactly_its_path() {
        let paths = ["acs", "acs/a", "acs/a-b", "acs/a/b"];
        let watch = &watches(&paths)[1];

        for path in paths {
            let key = woodward_runtime::hosts::directory::offer_key(path, "gas01");
            let found = watch.locate(key.strip_prefix(&watch.prefix).unwrap());
            assert_eq!(found, Some((&provider(path), "gas01".to_owned())));
        }
        assert_eq!(watch.locate("a/c//gas01"), None);
        assert_eq!(watch.locate("ab//gas01"), None);
    }
}
