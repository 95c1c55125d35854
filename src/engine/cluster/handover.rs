//! Planned handovers: decides when a running group leaves this node.
//!
//! A group leaves in these cases:
//!
//! * An operator moves or stops it.
//! * The node is drained or shuts down.
//! * An interface of its addresses has lost its link.
//! * The group is not ready in time, waits for a mount that another node has, or its services fail
//!   after a move.
//! * The group follows a colocated group.
//! * The group fails back to a preferred node.
//!
//! The group is stopped first, and reassigned once it is fully down. It is not stopped for a move
//! if no other node can take it, unless this node is shutting down.

use super::groups::{GroupState, Handover, NOT_READY_IN_TIME};
use super::machine::Cluster;
use super::place::{Placement, PlacementOptions, PlacementResult};
use super::register::{Destination, Owner, Why};
use super::{Effect, Epoch, Fact, Key, Name};

impl Cluster {
    /// Stops the groups that have a reason to leave this node.
    pub(super) fn stop_departing_groups(&mut self, effects: &mut Vec<Effect>) {
        self.schedule_avoid_expiry();
        if !self.may_decide() {
            return;
        }
        for i in 0..self.local_groups.len() {
            let (GroupState::Starting { epoch, .. } | GroupState::Active { epoch, .. }) =
                self.local_groups[i].state
            else {
                continue;
            };
            self.doubt_preparation(i);
            if let Some(then) = self.reason_to_leave(i, epoch) {
                if self.may_leave(i, epoch, &then, effects) {
                    self.stop_group(i, then, effects);
                }
            } else {
                self.clear_failed_preparation(i);
                self.consider_failback(i, epoch, effects);
            }
        }
    }

    fn reason_to_leave(&mut self, i: usize, epoch: Epoch) -> Option<Handover> {
        if let Some(why) = self.requested_stop(&self.config.groups[i].name) {
            return Some(Handover::because(why));
        }
        if self.leaving.is_some() {
            return Some(Handover::because(Why::Left));
        }
        if !self.config.groups[i].nodes.contains(&self.config.me) {
            return Some(Handover::because(Why::Left));
        }

        if let Some(then) = self.requested_move(i) {
            return Some(then);
        }
        if let Some(then) = self.leave_after_trial(i).or_else(|| self.leave_lost_link(i)) {
            return Some(then);
        }

        if self.register.maintenance().is_some() {
            return None;
        }
        if let Some(order) = self.register.drained(&self.config.me)
            && !self.has_returned_to_drained_node(i)
            && self.alternative_node(i, &self.placement()).is_some()
        {
            return Some(Handover::because(Why::Drained(order.clone())));
        }
        if let Some(then) =
            self.follow_colocated_group(i, epoch).or_else(|| self.leave_bare_mount_point(i))
        {
            return Some(then);
        }

        if !self.start_timed_out(i) {
            return None;
        }
        let then = self.handover_after_failure(i, NOT_READY_IN_TIME.into());
        Some(match then.why {
            Why::Rollback(_) => then,
            _ => Handover { why: Why::Late, ..then },
        })
    }

    /// Returns another node that could take the group, and is not known to lack a mount or the data.
    pub(super) fn alternative_node(&self, i: usize, placement: &Placement) -> Option<Name> {
        let wanted = PlacementOptions {
            except: Some(&self.config.me),
            is_planned: true,
            ..PlacementOptions::default()
        };
        match placement.place(&self.config.groups[i], wanted) {
            PlacementResult::On(node) => Some(node),
            _ => None,
        }
    }

    fn requested_move(&self, i: usize) -> Option<Handover> {
        let group = &self.config.groups[i];
        let request = self.register.wish(&group.name)?;
        let placement = self.placement();
        let to = match &request.to {
            Destination::Node(to) if placement.refusal(group, to).is_some() => return None,
            Destination::Node(to)
                if *to != self.config.me && placement.obstacles(group, to).is_empty() =>
            {
                to.clone()
            }
            Destination::Node(_) | Destination::Nowhere => return None,
            Destination::AnyNode => self.alternative_node(i, &placement)?,
        };
        Some(Handover { to: Some(to), ..Handover::because(Why::Moved(request.order.clone())) })
    }

    /// Drops move requests that are already satisfied or have become impossible, so that they do
    /// not take effect at some later time.
    pub(super) fn drop_impossible_moves(&mut self, effects: &mut Vec<Effect>) {
        for i in 0..self.local_groups.len() {
            let (GroupState::Starting { .. } | GroupState::Active { .. }) =
                self.local_groups[i].state
            else {
                self.local_groups[i].move_to_delete = None;
                continue;
            };
            let group = &self.config.groups[i].name;
            let Some(request) =
                self.register.wish(group).filter(|request| self.may_decide() || request.is_stop())
            else {
                self.local_groups[i].move_to_delete = None;
                continue;
            };

            let revision = self.register.revision_of(&Key::Move(group.clone()));
            if request.is_stop() || self.local_groups[i].move_to_delete == Some(revision) {
                continue;
            }

            let placement = self.placement();
            let rules = &self.config.groups[i];
            let why = match request.node() {
                Some(to) if *to == self.config.me => Some(format!("it is on {to} already")),
                Some(to) => {
                    placement.refusal(rules, to).map(|obstacle| format!("{to}: {obstacle}"))
                }
                None => {
                    let mut others = rules.nodes.iter().filter(|node| **node != self.config.me);
                    let has_no_target = others.all(|node| placement.refusal(rules, node).is_some());
                    has_no_target.then(|| "no other node can run it".into())
                }
            };

            // The request is kept if the target node may still turn out to be alive.
            let Some(why) = why else { continue };
            effects.push(Effect::Fact(Fact::NotMoved { group: group.clone(), why }));
            self.local_groups[i].move_to_delete = Some(revision);
        }
    }

    /// Returns a handover if a colocated group that starts earlier was assigned to another node
    /// after this group came here.
    fn follow_colocated_group(&self, i: usize, epoch: Epoch) -> Option<Handover> {
        let group = &self.config.groups[i];
        if group.with.is_empty() {
            return None;
        }
        let placement = self.placement();
        self.config.groups[..i].iter().filter(|leader| group.with.contains(&leader.name)).find_map(
            |leader| {
                let (since, owner) = self.register.owner(&leader.name)?;
                let Owner { node: Some(node), .. } = owner else { return None };
                let follows = since > epoch
                    && *node != self.config.me
                    && placement.obstacles(group, node).is_empty()
                    && placement.refusal(group, node).is_none()
                    && !self.changes_release(&group.name, node);
                follows.then(|| Handover {
                    to: Some(node.clone()),
                    ..Handover::because(Why::Follows(leader.name.clone()))
                })
            },
        )
    }

    fn start_timed_out(&mut self, i: usize) -> bool {
        let GroupState::Starting { since, .. } = self.local_groups[i].state else { return false };
        let Some(within) = self.config.groups[i].start_within else { return false };
        let at = since + within;
        if at > self.now {
            self.wake_at(at);
        }
        at <= self.now
    }
}
