//! A model of etcd in memory, which assigns the same revisions.

use std::collections::BTreeMap;

use woodward::internal::store::{Snapshot, Watched};
use woodward_engine::cluster::{Answer, Condition, Key, Transaction, Value, Write};

pub struct Model {
    revision: u64,
    entries: BTreeMap<Key, (u64, Value)>,
    /// What a watch from the first revision on has reported.
    pub changes: Vec<Watched>,
}

impl Model {
    /// Creates an empty store at revision 1, like a new etcd.
    pub fn new() -> Model {
        Model { revision: 1, entries: BTreeMap::new(), changes: Vec::new() }
    }

    pub fn commit(&mut self, transaction: Transaction) -> Answer {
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
            self.changes.push(Watched::Changed { revision, changes });
        }
        Answer::Done(self.revision)
    }

    pub fn read(&self) -> Snapshot {
        let entries = self
            .entries
            .iter()
            .map(|(key, (revision, value))| (key.clone(), *revision, value.clone()));
        Snapshot { revision: self.revision, entries: entries.collect() }
    }
}
