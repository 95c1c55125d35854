//! An in-memory store with the same revisions that etcd would assign. All handles derived from one
//! store see the same data. It is for tests, and for embedding programs whose nodes are threads of
//! one process.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use woodward_engine::cluster::{Answer, Condition, Key, Transaction, Value, Write};

use super::{Later, Seat, Snapshot, Store, StoreError, Watched};
use crate::util::sync::Locked;

/// A handle to an in-memory store. [`Memory::cut_off`] affects a handle and its clones, but not a
/// handle from [`Memory::another`].
#[derive(Clone, Debug)]
pub struct Memory {
    shared: Arc<Mutex<Shared>>,
    /// The ID of this handle, by which it can be cut off.
    handle: u64,
}

#[derive(Debug)]
struct Shared {
    revision: u64,
    /// Changes before this revision have been discarded.
    compacted: u64,
    entries: BTreeMap<Key, (u64, Value)>,
    /// The changes of each revision.
    history: BTreeMap<u64, Vec<(Key, Option<Value>)>>,
    watches: Vec<Watch>,
    /// The IDs of the handles that are cut off.
    cut_off: Vec<u64>,
    handles: u64,
}

#[derive(Debug)]
struct Watch {
    handle: u64,
    /// The last revision that was sent to this watch.
    delivered: u64,
    sender: UnboundedSender<Watched>,
}

impl Default for Memory {
    fn default() -> Memory {
        Memory::new()
    }
}

impl Memory {
    /// Creates an empty store at revision 1, like a new etcd.
    pub fn new() -> Memory {
        let shared = Shared {
            revision: 1,
            compacted: 0,
            entries: BTreeMap::new(),
            history: BTreeMap::new(),
            watches: Vec::new(),
            cut_off: Vec::new(),
            handles: 1,
        };
        Memory { shared: Arc::new(Mutex::new(shared)), handle: 0 }
    }

    /// Returns another handle to the same store, which can be cut off independently of this one.
    pub fn another(&self) -> Memory {
        let mut shared = self.lock();
        shared.handles += 1;
        Memory { shared: self.shared.clone(), handle: shared.handles - 1 }
    }

    /// Cuts this handle off from the store, or reconnects it. While it is cut off, transactions are
    /// not applied and return `Unknown`, reads fail, and watches pause.
    pub fn cut_off(&self, away: bool) {
        let mut shared = self.lock();
        shared.cut_off.retain(|handle| *handle != self.handle);
        if away {
            shared.cut_off.push(self.handle);
        }
        shared.notify_watches();
    }

    /// Discards the changes before `revision`, like a compaction in etcd.
    pub fn compact(&self, revision: u64) {
        let mut shared = self.lock();
        shared.compacted = shared.compacted.max(revision.min(shared.revision));
        let compacted = shared.compacted;
        shared.history.retain(|revision, _| *revision >= compacted);
        shared.notify_watches();
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.locked()
    }
}

impl Shared {
    fn commit(&mut self, transaction: Transaction) -> Answer {
        let revision_of = |key: &Key| self.entries.get(key).map_or(0, |(revision, _)| *revision);
        let is_met = transaction
            .conditions
            .iter()
            .all(|Condition::At(key, revision)| revision_of(key) == *revision);
        if !is_met {
            return Answer::Refused;
        }
        let revision = self.revision + 1;
        let mut changes = Vec::new();
        for write in transaction.writes {
            match write {
                Write::Put(key, value) => {
                    self.entries.insert(key.clone(), (revision, value.clone()));
                    changes.push((key, Some(value)));
                }
                Write::Delete(key) => {
                    if self.entries.remove(&key).is_some() {
                        changes.push((key, None));
                    }
                }
            }
        }
        if !changes.is_empty() {
            self.revision = revision;
            self.history.insert(revision, changes);
            self.notify_watches();
        }
        Answer::Done(self.revision)
    }

    /// Sends the pending changes to each watch that is not cut off.
    fn notify_watches(&mut self) {
        let Shared { watches, history, cut_off, compacted, .. } = self;
        watches.retain_mut(|watch| {
            if cut_off.contains(&watch.handle) {
                return true;
            }
            if watch.delivered + 1 < *compacted {
                let _ = watch.sender.send(Watched::Lost);
                return false;
            }
            for (revision, changes) in history.range(watch.delivered + 1..) {
                let changed = Watched::Changed { revision: *revision, changes: changes.clone() };
                if watch.sender.send(changed).is_err() {
                    return false;
                }
                watch.delivered = *revision;
            }
            !watch.sender.is_closed()
        });
    }
}

impl Store for Memory {
    fn commit(&self, transaction: Transaction, _beat: bool) -> Later<Answer> {
        let mut shared = self.lock();
        let away = shared.cut_off.contains(&self.handle);
        Box::pin(ready(if away { Answer::Unknown } else { shared.commit(transaction) }))
    }

    fn read(&self) -> Later<Result<Snapshot, StoreError>> {
        let shared = self.lock();
        let away = shared.cut_off.contains(&self.handle);
        Box::pin(ready(if away {
            Err(StoreError::Away { member: "memory".to_owned(), why: "it is cut off".to_owned() })
        } else {
            let entries = shared
                .entries
                .iter()
                .map(|(key, (revision, value))| (key.clone(), *revision, value.clone()));
            Ok(Snapshot { revision: shared.revision, entries: entries.collect() })
        }))
    }

    fn watch(&self, after: u64) -> UnboundedReceiver<Watched> {
        let (sender, receiver) = unbounded_channel();
        let mut shared = self.lock();
        shared.watches.push(Watch { handle: self.handle, delivered: after, sender });
        shared.notify_watches();
        receiver
    }

    fn members(&self) -> Vec<Seat> {
        let away = self.lock().cut_off.contains(&self.handle);
        let fault = away.then(|| "it is cut off".to_owned());
        vec![Seat { member: "memory".to_owned(), fault, leads: true }]
    }

    fn lead(&self, _member: &str) -> Later<Result<(), StoreError>> {
        Box::pin(ready(Ok(())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn beat(n: u64) -> Write {
        Write::Put(Key::Beat("h1".into()), Value::Beat(n))
    }

    fn put(conditions: Vec<Condition>, n: u64) -> Transaction {
        Transaction { conditions, writes: vec![beat(n)] }
    }

    /// Returns everything that a watch has delivered so far.
    fn received(watch: &mut UnboundedReceiver<Watched>) -> Vec<Watched> {
        std::iter::from_fn(|| watch.try_recv().ok()).collect()
    }

    fn changed(revision: u64, n: Option<u64>) -> Watched {
        Watched::Changed { revision, changes: vec![(Key::Beat("h1".into()), n.map(Value::Beat))] }
    }

    #[tokio::test]
    async fn a_transaction_is_applied_only_if_all_conditions_are_met() {
        let store = Memory::new();
        let key = Key::Beat("h1".into());
        assert_eq!(
            store.commit(put(vec![Condition::At(key.clone(), 0)], 1), true).await,
            Answer::Done(2)
        );
        assert_eq!(
            store.commit(put(vec![Condition::At(key.clone(), 0)], 2), true).await,
            Answer::Refused
        );
        let both = vec![Condition::At(key.clone(), 2), Condition::At(Key::Maintenance, 1)];
        assert_eq!(store.commit(put(both, 3), false).await, Answer::Refused);
        let other = store.another();
        assert_eq!(
            other.commit(put(vec![Condition::At(key.clone(), 2)], 4), false).await,
            Answer::Done(3)
        );
        let entries = vec![(key.clone(), 3, Value::Beat(4))];
        assert_eq!(store.read().await, Ok(Snapshot { revision: 3, entries }));
        let gone = Transaction { conditions: Vec::new(), writes: vec![Write::Delete(key)] };
        assert_eq!(store.commit(gone.clone(), false).await, Answer::Done(4));
        // A transaction that changes nothing creates no revision.
        assert_eq!(store.commit(gone, false).await, Answer::Done(4));
        assert_eq!(store.read().await, Ok(Snapshot { revision: 4, entries: Vec::new() }));
    }

    #[tokio::test]
    async fn a_watch_delivers_revisions_in_order_and_reports_compaction() {
        let store = Memory::new();
        let mut early = store.watch(1);
        for n in 1..=3 {
            store.another().commit(put(Vec::new(), n), false).await;
        }
        assert_eq!(
            received(&mut early),
            [changed(2, Some(1)), changed(3, Some(2)), changed(4, Some(3))]
        );
        assert_eq!(received(&mut store.watch(2)), [changed(3, Some(2)), changed(4, Some(3))]);
        store.compact(4);
        assert_eq!(received(&mut store.watch(2)), [Watched::Lost]);
        assert_eq!(received(&mut store.watch(3)), [changed(4, Some(3))]);
        assert_eq!(received(&mut early), []);
    }

    #[tokio::test]
    async fn a_handle_that_is_cut_off_fails_and_later_resumes_its_watch() {
        let store = Memory::new();
        let other = store.another();
        let mut watch = other.watch(1);
        other.cut_off(true);
        assert_eq!(other.commit(put(Vec::new(), 1), true).await, Answer::Unknown);
        assert!(other.read().await.is_err());
        assert_eq!(store.commit(put(Vec::new(), 2), true).await, Answer::Done(2));
        assert_eq!(received(&mut watch), []);
        other.cut_off(false);
        assert_eq!(received(&mut watch), [changed(2, Some(2))]);
    }
}
