//! A model of etcd: a linearizable in-memory store with revisions, transactions and a history of
//! changes.

use woodward_engine::cluster::{Answer, Condition, Key, Register, Transaction, Value, Write};

/// The changes of one revision, as a watch delivers them.
pub type Changes = Vec<(Key, Option<Value>)>;

/// The store's contents and their history.
#[derive(Clone, Debug, Default)]
pub struct Store {
    /// The current contents.
    pub register: Register,
    /// Each revision with its changes. The oldest may have been discarded.
    pub past: Vec<(u64, Changes)>,
    /// The number of restores. Transactions that were in flight during a restore are lost.
    pub life: u64,
    /// The number of times that the revisions were raised. A node that has not reread the store
    /// since then is refused.
    pub base: u64,
}

impl Store {
    /// Applies a transaction atomically.
    pub fn commit(&mut self, transaction: &Transaction) -> Answer {
        let holds = |Condition::At(key, at): &Condition| self.register.revision_of(key) == *at;
        if !transaction.conditions.iter().all(holds) {
            return Answer::Refused;
        }

        for (i, write) in transaction.writes.iter().enumerate() {
            let key = |write: &Write| match write {
                Write::Put(key, _) | Write::Delete(key) => key.clone(),
            };
            let twice = transaction.writes[..i].iter().any(|before| key(before) == key(write));
            assert!(!twice, "{:?} is written twice in one transaction", key(write));
        }

        let next = self.register.revision + 1;
        let mut changes = Changes::new();
        for write in &transaction.writes {
            match write {
                Write::Put(key, value) => {
                    self.register.entries.insert(key.clone(), (next, value.clone()));
                    changes.push((key.clone(), Some(value.clone())));
                }
                Write::Delete(key) if self.register.entries.remove(key).is_some() => {
                    changes.push((key.clone(), None));
                }
                Write::Delete(_) => {}
            }
        }

        // As in etcd, a transaction that changes nothing creates no revision.
        if changes.is_empty() {
            return Answer::Done(self.register.revision);
        }
        self.register.revision = next;
        self.past.push((next, changes));
        Answer::Done(next)
    }

    /// Restores the contents from a backup.
    pub fn restore(&mut self, register: Register) {
        self.register = register;
        self.past.clear();
        self.life += 1;
    }

    /// Raises the revisions of the store and of all its entries above `beyond`.
    pub fn raise(&mut self, beyond: u64) -> u64 {
        let by = beyond + 1000;
        self.register.entries.values_mut().for_each(|(revision, _)| *revision += by);
        self.register.revision += by;
        self.past.clear();
        self.base += 1;
        self.register.revision
    }

    /// Returns all entries.
    pub fn entries(&self) -> Vec<(Key, u64, Value)> {
        self.register
            .entries
            .iter()
            .map(|(key, (at, value))| (key.clone(), *at, value.clone()))
            .collect()
    }

    /// Returns the first change after `revision`.
    pub fn after(&self, revision: u64) -> Option<&(u64, Changes)> {
        let at = self.past.partition_point(|(of, _)| *of <= revision);
        self.past.get(at)
    }

    /// Discards the history up to and including `revision`.
    pub fn forget(&mut self, revision: u64) {
        let at = self.past.partition_point(|(of, _)| *of <= revision);
        self.past.drain(..at);
    }
}
