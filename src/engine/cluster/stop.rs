//! Stops a group on all nodes at an operator's request.
//!
//! Only the owner can know that a group is down, so the request is stored in `group/G/move` as a
//! move to no node ([`MoveRequest::stop`]). The owner stops the group and releases it as [`Why::Stopped`].
//! If the owner dies first, the node that takes over does that, after fencing if the group needs
//! it.

use super::machine::Cluster;
use super::register::{MoveRequest, Order, Owner, Why};
use super::{Condition, Key, Name, Transaction, Value, Write};

impl Cluster {
    /// Returns the reason to record if an operator has requested that a group be stopped.
    pub(super) fn requested_stop(&self, group: &Name) -> Option<Why> {
        let request = self.register.wish(group).filter(|request| request.is_stop());
        request.map(|request| stopped_by(&request.order)).or_else(|| self.noted_stop(group))
    }

    /// Builds the transaction for a request to stop a group. A group without an owner is marked at
    /// once.
    pub(super) fn stop_transaction(&self, group: Name, order: Order) -> Transaction {
        let key = Key::Owner(group.clone());
        let conditions = vec![Condition::At(key.clone(), self.register.revision_of(&key))];
        let write = match self.register.owner(&group).map(|(_, owner)| owner) {
            Some(Owner { node: Some(_), .. }) => {
                Write::Put(Key::Move(group), Value::Move(MoveRequest::stop(order)))
            }
            Some(Owner { why: Why::Stopped(_), .. }) => return Transaction::default(),
            before => {
                let from = before.and_then(|owner| owner.from.clone());
                let why = stopped_by(&order);
                let by = self.config.me.clone();
                Write::Put(key, Value::Owner(Owner { node: None, from, why, by, since: self.wall }))
            }
        };
        Transaction { conditions, writes: vec![write] }
    }

    /// Builds the transaction that withdraws a pending stop. A live owner may already be stopping
    /// the group, so only the request to an owner that is gone can be withdrawn.
    pub(super) fn withdraw_stop_transaction(
        &self,
        group: Name,
        owner: &Name,
    ) -> Result<Transaction, String> {
        if self.register.member(owner).is_some_and(|member| member.fenced.is_none()) {
            return Err(format!(
                "{group} is still being stopped on {owner}; if it waits for a busy service, cancel that with `woodward waits` there"
            ));
        }
        let keys = [Key::Owner(group.clone()), Key::Epoch(owner.clone())];
        let conditions =
            keys.map(|key| Condition::At(key.clone(), self.register.revision_of(&key)));
        Ok(Transaction {
            conditions: conditions.into(),
            writes: vec![Write::Delete(Key::Move(group))],
        })
    }
}

fn stopped_by(order: &Order) -> Why {
    Why::stopped(match &order.text {
        Some(text) => format!("stopped by {}: \"{text}\"", order.by),
        None => format!("stopped by {}", order.by),
    })
}
