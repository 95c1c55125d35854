//! Operator requests.
//!
//! Each request is validated against the local copy of the cluster state and then written to the
//! store. It is answered once the watch has delivered the write, so that a client that queries this
//! node afterwards sees the result. The affected nodes act when their own watch delivers it.

use super::machine::Cluster;
use super::owners::TransactionDraft;
use super::place::{Obstacle, Presence};
use super::register::{MoveRequest, Off, Order, Owner, Pause, Why};
use super::transactions::Purpose;
use super::{Condition, Effect, Key, Name, Request, Transaction, Value, Write};
use crate::interface::event::ReqId;
use std::collections::BTreeSet;
use std::time::Duration;

/// The longest pause, which is the longest lease that the keeper accepts.
const MAX_PAUSE: Duration = Duration::from_secs(24 * 60 * 60);
/// The number of keys that one transaction deletes when a node is removed. etcd allows at most 128
/// conditions and 128 writes.
const MAX_KEYS_PER_TRANSACTION: usize = 120;

impl Cluster {
    pub(super) fn handle_request(
        &mut self,
        id: ReqId,
        request: Request,
        effects: &mut Vec<Effect>,
    ) {
        if request == Request::Leave {
            self.leaving.get_or_insert_default().push(id);
            self.dirty = true;
            if matches!(self.membership, super::term::Membership::Left) {
                self.finish_leaving(effects);
            }
            return;
        }
        if request == Request::Restored {
            return self.accept_restored_store(id, effects);
        }
        if let Request::Start { group } = &request
            && self.start_retained_group(group, effects)
        {
            return effects.push(Effect::Reply { id, result: Ok(()) });
        }

        let removed = match &request {
            Request::Remove { node } => Some(node.clone()),
            _ => None,
        };
        let unfinished_removal =
            removed.filter(|node| self.keys_to_remove(node).len() > MAX_KEYS_PER_TRANSACTION);

        let transaction = if self.watch.is_known() {
            self.transaction_for(request)
        } else {
            Err("the cluster state is unknown: etcd does not respond".into())
        };
        match transaction {
            Ok(transaction) if transaction.writes.is_empty() => {
                effects.push(Effect::Reply { id, result: Ok(()) })
            }
            Ok(transaction) => {
                if let Some(node) = unfinished_removal {
                    self.removing.push((id, node));
                }
                let number = self.commit(transaction, false, effects);
                self.expect_result(number, Purpose::Request(id));
            }
            Err(why) => effects.push(Effect::Reply { id, result: Err(why) }),
        }
    }

    /// Validates a request and returns its transaction, which has no writes if there is nothing to
    /// change.
    fn transaction_for(&mut self, request: Request) -> Result<Transaction, String> {
        match request {
            Request::Move { group, to, order } => self.move_transaction(group, to, order),
            Request::Drain { node, order } => {
                self.require_node(&node)?;
                Ok(put_transaction(Key::Drained(node), Value::Order(order)))
            }
            Request::Undrain { node } => {
                self.require_node(&node)?;
                Ok(self.delete_transaction(vec![Key::Drained(node)]))
            }
            Request::Pause { lasts, order } => self.pause_transaction(lasts, order),
            Request::Maintain { on: true, order } => {
                Ok(put_transaction(Key::Maintenance, Value::Order(order)))
            }
            Request::Maintain { on: false, .. } => {
                Ok(self.delete_transaction(vec![Key::Maintenance]))
            }
            Request::Forgive { group, node } => {
                self.require_group(&group)?;
                let Transaction { conditions, writes } =
                    self.delete_transaction(self.avoid_keys(&group, node.as_ref()));
                let mut draft = TransactionDraft { conditions, writes };
                self.forgive_cleanup(&group, node.as_ref(), &mut draft);
                Ok(Transaction { conditions: draft.conditions, writes: draft.writes })
            }
            Request::Stop { group, order } => {
                self.require_group(&group)?;
                Ok(self.stop_transaction(group, order))
            }
            Request::Start { group } => self.group_start_transaction(group),
            Request::Confirm { node, order } => self.confirm_transaction(node, order),
            Request::Remove { node } => self.remove_transaction(node),
            Request::Restored | Request::Leave => Ok(Transaction::default()),
        }
    }

    fn move_transaction(
        &self,
        group: Name,
        to: Option<Name>,
        order: Order,
    ) -> Result<Transaction, String> {
        let i = self.require_group(&group)?;
        let Some((epoch, Owner { node: Some(owner), .. })) = self.register.owner(&group) else {
            return Err(format!(
                "{group} is not assigned to any node; run `woodward cluster why {group}` to see why, then start the group"
            ));
        };
        if self.requested_stop(&group).is_some() {
            return Err(format!("{group} is being stopped"));
        }
        if to.as_ref() == Some(owner) && self.register.wish(&group).is_some() {
            // Naming the current node withdraws a move that is still waiting.
            return Ok(self.delete_transaction(vec![Key::Move(group)]));
        }
        if to.as_ref() == Some(owner) {
            return Err(format!("{group} is on {owner} already"));
        }

        let rules = &self.config.groups[i];
        let placement = self.placement();
        let able = |node: &Name| *node != *owner && placement.refusal(rules, node).is_none();
        match &to {
            Some(to) => {
                if let Some(obstacle) = placement.refusal(rules, to) {
                    return Err(format!("{to} cannot run {group}: {obstacle}"));
                }
            }
            None if rules.nodes.iter().any(able) => {}
            None => return Err(format!("no other node can run {group}")),
        }

        let presence = placement.presence(owner);
        if !matches!(presence, Presence::Alive | Presence::Doubtful) {
            return Err(format!("{owner}, which has {group}: {}", Obstacle::Away(presence)));
        }

        let mut transaction =
            put_transaction(Key::Move(group.clone()), Value::Move(MoveRequest::new(to, order)));
        transaction.conditions.push(Condition::At(Key::Owner(group), epoch.0));
        Ok(transaction)
    }

    fn group_start_transaction(&self, group: Name) -> Result<Transaction, String> {
        let i = self.require_group(&group)?;
        let key = Key::Owner(group.clone());
        let Some((epoch, owner)) = self.register.owner(&group) else {
            return Ok(Transaction::default());
        };
        if let Some(node) = &owner.node {
            return match self.requested_stop(&group) {
                Some(_) => self.withdraw_stop_transaction(group, node),
                None => Err(format!("{node} has {group} already")),
            };
        }
        let mut transaction = self.delete_transaction(self.avoid_keys(&group, None));
        transaction.conditions.push(Condition::At(key.clone(), epoch.0));

        let node = self.required_node(i)?;
        if let Some(node) = &node {
            let epoch_key = Key::Epoch(node.clone());
            let revision = self.register.revision_of(&epoch_key);
            transaction.conditions.push(Condition::At(epoch_key, revision));
        }
        let free = Owner {
            node,
            from: owner.from.clone(),
            why: Why::First,
            by: self.config.me.clone(),
            since: self.wall,
        };
        transaction.writes.push(Write::Put(key, Value::Owner(free)));
        Ok(transaction)
    }

    /// Builds the confirmation that a node is powered off. It goes into the store because the node
    /// that waits for it may not be the one that received the request.
    fn confirm_transaction(&self, node: Name, order: Order) -> Result<Transaction, String> {
        self.require_node(&node)?;
        if self.promises_end(|_, owner| *owner == node) > self.now {
            return Err(format!("{node} is alive and runs its groups in failsafe mode"));
        }
        let presence = self.presence(&node);
        let heard = matches!(presence, Presence::Alive | Presence::Doubtful);
        if heard && (node == self.config.me || !self.is_unresponsive(&node)) {
            return Err(format!("{node} {}", Obstacle::Away(presence)));
        }
        let Some(member) = self.register.member(&node) else { return Ok(Transaction::default()) };
        let off = Off { order, term: member.term };
        // The transaction fails if the node sends a heartbeat in the meantime.
        let keys = [Key::Epoch(node.clone()), Key::Beat(node.clone())];
        let conditions =
            keys.map(|key| Condition::At(key.clone(), self.register.revision_of(&key)));
        let writes = vec![Write::Put(Key::Off(node), Value::Off(off))];
        Ok(Transaction { conditions: conditions.into(), writes })
    }

    /// Builds the transaction that begins a pause. It is refused if any owner is not known to be
    /// alive, because that node's groups could be neither stopped nor taken over during the
    /// pause.
    fn pause_transaction(&self, lasts: Duration, order: Order) -> Result<Transaction, String> {
        if lasts.is_zero() || lasts > MAX_PAUSE {
            return Err("a pause must be longer than zero and at most one day".into());
        }
        for (group, owner) in self.owned_groups() {
            let presence = self.presence(owner);
            if !matches!(presence, Presence::Alive | Presence::Doubtful) {
                let away = Obstacle::Away(presence);
                return Err(format!(
                    "node {owner}, which has been assigned {group}, {away}: the group would stay down during the pause"
                ));
            }
            if *owner != self.config.me && self.is_unresponsive(owner) {
                return Err(format!(
                    "node {owner}, which has been assigned {group}, is not responding: the group may or may not be running there"
                ));
            }
        }
        Ok(put_transaction(Key::Maintenance, Value::Pause(Pause { order, lasts })))
    }

    /// Builds the transaction that deletes a retired node, together with the groups whose trees no
    /// other node has.
    fn remove_transaction(&self, node: Name) -> Result<Transaction, String> {
        let known = |key: &Key| match key {
            Key::Epoch(of)
            | Key::Beat(of)
            | Key::Drained(of)
            | Key::Off(of)
            | Key::Avoid(_, of) => *of == node,
            _ => false,
        };
        if !self.register.entries.keys().any(known) {
            self.require_node(&node)?;
            return Err(format!(
                "{node} has never joined: remove it from `nodes` in the tree files"
            ));
        }
        let presence = self.presence(&node);
        if node == self.config.me || matches!(presence, Presence::Alive | Presence::Doubtful) {
            return Err(format!("{node} is alive: stop woodward there first"));
        }
        let others = self.groups_of_other_nodes(&node);
        let untaken = |(group, owner): &(&Name, &Name)| **owner == node && others.contains(group);
        if let Some((group, _)) = self.owned_groups().find(untaken) {
            return Err(format!(
                "{group} is still assigned to that node and has not been taken over yet"
            ));
        }
        let mut keys = self.keys_to_remove(&node);
        keys.truncate(MAX_KEYS_PER_TRANSACTION);
        let owners = keys.iter().filter(|key| matches!(key, Key::Owner(_))).cloned();
        let conditions =
            [Key::Epoch(node.clone()), Key::Beat(node.clone())].into_iter().chain(owners);
        let conditions =
            conditions.map(|key| Condition::At(key.clone(), self.register.revision_of(&key)));
        Ok(Transaction { conditions: conditions.collect(), ..self.delete_transaction(keys) })
    }

    /// Returns the keys of a node and of the groups whose trees no other node has. The node's own
    /// keys come last, so that an interrupted removal can be repeated.
    fn keys_to_remove(&self, node: &Name) -> Vec<Key> {
        let others = self.groups_of_other_nodes(node);
        let is_gone = |group: &Name| {
            let owner = self.register.owner(group).and_then(|(_, owner)| owner.node.as_ref());
            !others.contains(group) && owner.is_none_or(|owner| owner == node)
        };
        let goes = |key: &&Key| match key {
            Key::Epoch(of) | Key::Beat(of) | Key::Drained(of) | Key::Off(of) => of == node,
            Key::Avoid(group, of) | Key::Cleanup(group, of) => of == node || is_gone(group),
            Key::Owner(group) | Key::State(group) | Key::Move(group) | Key::Probe(group) => {
                is_gone(group)
            }
            Key::Maintenance => false,
        };
        let mut keys: Vec<Key> = self.register.entries.keys().filter(goes).cloned().collect();
        keys.sort_by_key(|key| {
            matches!(key, Key::Epoch(_) | Key::Beat(_) | Key::Drained(_) | Key::Off(_))
        });
        keys
    }

    /// Returns the groups whose trees nodes other than `node` have.
    fn groups_of_other_nodes(&self, node: &Name) -> BTreeSet<&Name> {
        let others = self.nodes().filter(|other| *other != node);
        others
            .filter_map(|other| self.register.member(other))
            .flat_map(|member| &member.groups)
            .collect()
    }

    /// Returns each group that has an owner, with that owner.
    pub(super) fn owned_groups(&self) -> impl Iterator<Item = (&Name, &Name)> {
        self.register.entries.iter().filter_map(|(key, (_, value))| match (key, value) {
            (Key::Owner(group), Value::Owner(Owner { node: Some(node), .. })) => {
                Some((group, node))
            }
            _ => None,
        })
    }

    /// Handles an operator's confirmation of an outdated store. It is refused while another node
    /// may still have a lease from before the store lost data.
    fn accept_restored_store(&mut self, id: ReqId, effects: &mut Vec<Effect>) {
        let refused = match self.outdated_revision {
            None => Some("etcd has not lost data: there is nothing to confirm".into()),
            Some(_) if self.others_active_until > self.now => {
                let left = self.others_active_until.since(self.now).as_secs() + 1;
                Some(format!(
                    "another node's lease may last {left} s more, because it dates from before etcd lost data"
                ))
            }
            Some(_) => None,
        };
        if let Some(why) = refused {
            return effects.push(Effect::Reply { id, result: Err(why) });
        }
        let number = self.next_id();
        effects.push(Effect::Raise { id: number, beyond: self.seen });
        self.expect_result(number, Purpose::Request(id));
    }

    /// Replies to the requests whose writes the watch has delivered, or continues them if they need
    /// another transaction.
    pub(super) fn reply_to_visible_requests(&mut self, effects: &mut Vec<Effect>) {
        let known = self.register.revision;
        let seen: Vec<ReqId> = self
            .awaiting_watch
            .extract_if(.., |(revision, _)| *revision <= known)
            .map(|(_, id)| id)
            .collect();
        for id in seen {
            match self.removing.iter().position(|(of, _)| *of == id) {
                Some(at) => {
                    let (_, node) = self.removing.swap_remove(at);
                    self.handle_request(id, Request::Remove { node }, effects);
                }
                None => effects.push(Effect::Reply { id, result: Ok(()) }),
            }
        }
    }

    fn require_group(&self, group: &Name) -> Result<usize, String> {
        self.group_index(group)
            .ok_or_else(|| format!("this node does not have the tree of {group}"))
    }

    fn require_node(&self, node: &Name) -> Result<(), String> {
        let known = self.register.member(node).is_some()
            || self.config.groups.iter().any(|group| group.nodes.contains(node));
        if known { Ok(()) } else { Err(format!("there is no node named {node}")) }
    }

    fn avoid_keys(&self, group: &Name, node: Option<&Name>) -> Vec<Key> {
        let keys = self.register.entries.keys().filter(|key| match key {
            Key::Avoid(g, n) => g == group && node.is_none_or(|node| node == n),
            _ => false,
        });
        keys.cloned().collect()
    }

    /// Returns a transaction that deletes those of the keys that exist.
    fn delete_transaction(&self, keys: Vec<Key>) -> Transaction {
        let there = keys.into_iter().filter(|key| self.register.entries.contains_key(key));
        Transaction { conditions: Vec::new(), writes: there.map(Write::Delete).collect() }
    }
}

fn put_transaction(key: Key, value: Value) -> Transaction {
    Transaction { conditions: Vec::new(), writes: vec![Write::Put(key, value)] }
}
