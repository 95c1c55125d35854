//! Planned handovers: decides when a running group leaves this node.
//!
//! A group leaves in these cases:
//!
//! * An operator moves it.
//! * The node is drained or shuts down.
//! * The group is not ready in time.
//! * The group follows a colocated group.
//! * The group fails back to a preferred node.
//!
//! The group is stopped first, and reassigned once it is fully down. It is not stopped for a move if no other
//! node can take it, unless this node is shutting down.

use super::groups::{Here, LATE, Then};
use super::machine::Cluster;
use super::place::{Board, Placed, Wanted};
use super::register::{Owner, Why};
use super::{Effect, Epoch, Fact, Key, Name};

impl Cluster {
    /// Stops the groups that have a reason to leave this node.
    pub(super) fn leave_groups(&mut self, effects: &mut Vec<Effect>) {
        self.count_avoids();
        if !self.may_decide() {
            return;
        }
        for i in 0..self.parts.len() {
            let (Here::Starting { epoch, .. } | Here::Active { epoch, .. }) = self.parts[i].here else {
                continue;
            };
            if let Some(then) = self.reason_to_leave(i, epoch) {
                if self.may_leave(i, epoch, &then, effects) {
                    self.stop_group(i, then, effects);
                }
            } else {
                self.forget_refusal(i);
                self.earn_failback(i, epoch, effects);
            }
        }
    }

    fn reason_to_leave(&mut self, i: usize, epoch: Epoch) -> Option<Then> {
        if self.leaving.is_some() {
            return Some(Then::because(Why::Left));
        }
        if !self.config.groups[i].nodes.contains(&self.config.me) {
            return Some(Then::because(Why::Left));
        }
        if let Some(then) = self.wished(i) {
            return Some(then);
        }
        if self.register.maintenance().is_some() {
            return None;
        }
        if let Some(order) = self.register.drained(&self.config.me)
            && self.elsewhere(i, &self.board()).is_some()
        {
            return Some(Then::because(Why::Drained(order.clone())));
        }
        if let Some(then) = self.follows(i, epoch) {
            return Some(then);
        }
        if !self.is_late(i) {
            return None;
        }
        let then = self.gave_up(i, LATE.into());
        Some(match then.why {
            Why::Rollback(_) => then,
            _ => Then { why: Why::Late, ..then },
        })
    }

    /// Returns another node that could take the group.
    fn elsewhere(&self, i: usize, board: &Board) -> Option<Name> {
        let wanted = Wanted { except: Some(&self.config.me), ..Wanted::default() };
        match board.place(&self.config.groups[i], wanted) {
            Placed::On(node) => Some(node),
            _ => None,
        }
    }

    fn wished(&self, i: usize) -> Option<Then> {
        let group = &self.config.groups[i];
        let wish = self.register.wish(&group.name)?;
        let board = self.board();
        let to = match &wish.to {
            Some(to) if *to != self.config.me && board.obstacles(group, to).is_empty() => to.clone(),
            Some(_) => return None,
            None => self.elsewhere(i, &board)?,
        };
        Some(Then { to: Some(to), ..Then::because(Why::Moved(wish.order.clone())) })
    }

    /// Drops move requests that are already satisfied or have become impossible, so that they do not take
    /// effect at some later time.
    pub(super) fn forget_wishes(&mut self, effects: &mut Vec<Effect>) {
        for i in 0..self.parts.len() {
            let (Here::Starting { .. } | Here::Active { .. }) = self.parts[i].here else {
                self.parts[i].forget = None;
                continue;
            };
            let group = &self.config.groups[i].name;
            let Some(wish) = self.register.wish(group).filter(|_| self.may_decide()) else {
                self.parts[i].forget = None;
                continue;
            };
            let revision = self.register.revision_of(&Key::Move(group.clone()));
            if self.parts[i].forget == Some(revision) {
                continue;
            }
            let board = self.board();
            let rules = &self.config.groups[i];
            let why = match &wish.to {
                Some(to) if *to == self.config.me => Some(format!("it is on {to} already")),
                Some(to) => board.obstacle(rules, to).map(|obstacle| format!("{to}: {obstacle}")),
                None => {
                    let mut others = rules.nodes.iter().filter(|node| **node != self.config.me);
                    let none = others.all(|node| board.obstacle(rules, node).is_some());
                    none.then(|| "no other node can run it".into())
                }
            };
            // The request is kept if the target node may still turn out to be alive.
            let Some(why) = why else { continue };
            effects.push(Effect::Fact(Fact::NotMoved { group: group.clone(), why }));
            self.parts[i].forget = Some(revision);
        }
    }

    /// Returns a handover if a colocated group that starts earlier was assigned to another node after this
    /// group came here.
    fn follows(&self, i: usize, epoch: Epoch) -> Option<Then> {
        let group = &self.config.groups[i];
        if group.with.is_empty() {
            return None;
        }
        let board = self.board();
        self.config.groups[..i].iter().filter(|leader| group.with.contains(&leader.name)).find_map(|leader| {
            let (since, owner) = self.register.owner(&leader.name)?;
            let Owner { node: Some(node), .. } = owner else { return None };
            let follows = since > epoch && *node != self.config.me && board.obstacles(group, node).is_empty();
            follows
                .then(|| Then { to: Some(node.clone()), ..Then::because(Why::Follows(leader.name.clone())) })
        })
    }

    fn is_late(&mut self, i: usize) -> bool {
        let (Here::Starting { since, .. }, Some(within)) =
            (&self.parts[i].here, self.config.groups[i].start_within)
        else {
            return false;
        };
        let at = *since + within;
        if at > self.now {
            self.wake_at(at);
        }
        at <= self.now
    }
}
