//! Lets groups finish their stop when a shutdown takes the store away too.
//!
//! Hosts often run a member of the store, so shutting several down costs its quorum, and with it
//! the lease.
//!
//! * A node that leaves announces a lease that covers the stop of its groups, in the same way as
//!   for a [pause](super::pause). Other nodes then wait that much longer before a takeover, so
//!   nothing overlaps.
//! * An owner does the same for a while after its last standby has left, because its own host may
//!   be next. If it loses the store in that time, it stops its groups in order.
//! * A standby that leaves stays until that lease is confirmed, or until an owner that is leaving
//!   too has stopped its groups. Its host keeps its member of the store running for that long.
//! * A leaving node that has to be fenced withdraws its long lease first, so that the takeover need
//!   not wait for it.
//! * In failsafe mode, a standby that leaves says so in its promises, and gives them until the
//!   owner has stopped its groups.
//!
//! None of this happens unless the embedder has called [`Cluster::set_stop_times`].

use super::groups::{GroupState, Handover};
use super::machine::Cluster;
use super::pause::LeaseMode;
use super::place::Presence;
use super::register::{Member, Why};
use super::{Effect, Group, Key, Name, Term};
use crate::interface::time::Time;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long after the shutdown of its last standby an owner expects that of its own host.
const ALONE_TIME: Duration = Duration::from_secs(60);
/// Heartbeats renew the long lease of a leaving node for this long, which is all that the keeper
/// accepts.
const LEAVING_TIME: Duration = Duration::from_secs(24 * 60 * 60);
/// How often a leaving standby checks whether it is still needed. Heartbeats cause no new decision.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// This node's part in the shutdown of one or more hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Shutdown {
    /// The longest time that each group may take to stop.
    stop_times: BTreeMap<Name, Duration>,
    /// The other nodes of this node's groups that are alive and are not leaving.
    present: BTreeSet<Name>,
    /// When one of those nodes last began to leave.
    departed_at: Option<Time>,
    /// When this node began to leave.
    leaving_since: Option<Time>,
    /// The length of the long lease, and until when heartbeats renew it.
    long_lease: Option<(Duration, Time)>,
    /// Why this node stops its groups although it is not leaving.
    stops_because: Option<String>,
    /// Why this leaving node must be fenced, and until when it tries to withdraw its long lease.
    withdrawal: Option<(String, Time)>,
    /// A term with a long lease that is over, and the `since` of its membership record.
    ended: Option<(Term, u64)>,
}

/// A node that is leaving announces that it has no trees.
fn is_departing(node: &Name, member: &Member) -> bool {
    member.groups.is_empty() || member.fenced.as_ref() == Some(node)
}

impl Cluster {
    /// Sets the longest time that each group may take to stop.
    pub fn set_stop_times(&mut self, times: BTreeMap<Name, Duration>) {
        self.shutdown.stop_times = times;
        self.dirty = true;
    }

    /// Identifies a term whose long lease is over, although the store may not show that. The
    /// embedder keeps it across a reboot, so that this node need not wait for its own lease.
    pub fn ended_term(&self) -> Option<(Term, u64)> {
        if self.active_term().is_none() { self.shutdown.ended } else { None }
    }

    /// Continues with the [`Cluster::ended_term`] of an earlier daemon.
    pub fn resume_ended_term(&mut self, ended: Option<(Term, u64)>) {
        self.shutdown.ended = ended;
    }

    /// Returns whether `member` is the record of a term that this machine has ended.
    pub(super) fn has_ended(&self, member: &Member) -> bool {
        self.shutdown.ended == Some((member.term, member.since))
    }

    /// Forgets the long lease of a term whose groups are all gone.
    pub(super) fn end_long_lease(&mut self, term: Term) {
        let member = self.register.member(&self.config.me).filter(|member| member.term == term);
        let was_withdrawing = self.shutdown.withdrawal.take().is_some();
        let had_long_lease = self.shutdown.long_lease.take().is_some() || was_withdrawing;

        self.shutdown.ended = match member {
            Some(member) if had_long_lease => Some((term, member.since)),
            _ => None,
        };
        self.shutdown.stops_because = None;
    }

    /// Ends the term without leaving the cluster, and stays away until the next node has fenced
    /// this one.
    pub(super) fn end_term_for_fencing(&mut self, why: String, effects: &mut Vec<Effect>) {
        if self.leaving.is_some()
            && self.current_pause().is_none()
            && self.shutdown.long_lease.take().is_some()
        {
            self.shutdown.withdrawal = Some((why, self.now + self.config.timing.hold));
            self.dirty = true;
        } else if !self.is_withdrawing_lease() {
            self.end_term(why, effects);
            self.delay_rejoin();
        }
    }

    pub(super) fn is_withdrawing_lease(&self) -> bool {
        self.shutdown.withdrawal.is_some()
    }

    /// Ends the term when the store has the usual timing again, or at the `deadline`.
    fn finish_withdrawal(&mut self, why: String, deadline: Time, effects: &mut Vec<Effect>) {
        let Some(active) = self.active_term() else { return };
        let is_withdrawn =
            active.lease_mode == LeaseMode::Normal && active.rewriting_since.is_none();

        if is_withdrawn || deadline <= self.now {
            self.end_term(why, effects);
        } else {
            self.wake_at(deadline);
        }
    }

    pub(super) fn wants_long_lease(&self) -> bool {
        self.shutdown.long_lease.is_some()
    }

    /// Returns the length and the end of the longer lease that a pause or a shutdown calls for.
    pub(super) fn longer_lease(&self) -> Option<(Duration, Time)> {
        if !self.config.lasting {
            return None;
        }
        let own = self.shutdown.long_lease.filter(|(_, until)| *until > self.now);
        let all = own.into_iter().chain(self.current_pause());

        all.reduce(|one, other| (one.0.max(other.0), one.1.max(other.1)))
    }

    /// Returns whether a standby that leaves has to say so in its promises.
    pub(super) fn announces_departure(&self) -> bool {
        self.leaving.is_some() && !self.shutdown.stop_times.is_empty()
    }

    /// Handles the last promises of a standby.
    pub(super) fn note_departing_standby(&mut self, standby: &Name) {
        let why = || format!("etcd does not respond, and {standby} is shutting down");
        self.shutdown.stops_because.get_or_insert_with(why);
        self.dirty = true;
    }

    /// Lengthens the lease, stops the groups and gives the lease up, each when it is due.
    pub(super) fn follow_shutdown(&mut self, effects: &mut Vec<Effect>) {
        if self.shutdown.stop_times.is_empty() {
            return;
        }
        self.track_departures();
        if let Some((why, deadline)) = self.shutdown.withdrawal.clone() {
            return self.finish_withdrawal(why, deadline, effects);
        }

        let hold = self.config.timing.hold;
        let Some(active) = self.active_term() else { return };
        let is_heard = active.is_heard(self.now, hold);
        let is_extended = matches!(active.lease_mode, LeaseMode::Extended { .. });
        let usual_deadline = active.confirmed + hold;
        let is_store_lost = usual_deadline <= self.now;

        self.choose_lease(is_heard);
        if is_heard {
            self.shutdown.stops_because = None;
        } else if is_store_lost
            && is_extended
            && self.wants_long_lease()
            && self.current_pause().is_none()
        {
            self.shutdown.stops_because.get_or_insert_with(|| "etcd does not respond".into());
        }
        if !is_store_lost && (self.wants_long_lease() || self.shutdown.stops_because.is_some()) {
            self.wake_at(usual_deadline);
        }

        let is_leaving = self.leaving.is_some() && self.wants_long_lease();
        if !is_leaving && self.shutdown.stops_because.is_none() {
            return;
        }

        // If the store returns during the stop, the groups of a node that stays start here again.
        let then = if is_leaving {
            Handover::because(Why::Left)
        } else {
            Handover { to: Some(self.config.me.clone()), ..Handover::because(Why::Rejoined) }
        };
        self.release_retained_groups(self.now);
        for i in 0..self.local_groups.len() {
            self.stop_group(i, then.clone(), effects);
        }

        if is_store_lost && self.groups_with_processes().next().is_none() {
            let cause = self.shutdown.stops_because.as_deref().unwrap_or("etcd does not respond");
            let why = format!("{cause}; the failover groups were stopped in order");
            self.reset_groups();
            self.end_term(why, effects);
        }
    }

    fn groups_with_processes(&self) -> impl Iterator<Item = &Group> {
        let groups = self.config.groups.iter().zip(&self.local_groups);
        groups
            .filter(|(_, local)| {
                !matches!(local.state, GroupState::Absent | GroupState::Released { .. })
            })
            .map(|(group, _)| group)
    }

    /// Returns the time to allow for the stop of a group, which may begin `hold` after the last
    /// heartbeat.
    fn time_to_stop(&self, group: &Name) -> Duration {
        self.shutdown.stop_times.get(group).copied().unwrap_or_default() + self.config.timing.hold
    }

    fn track_departures(&mut self) {
        if self.leaving.is_some() {
            self.shutdown.leaving_since.get_or_insert(self.now);
        }

        let departs =
            |node: &Name| self.register.member(node).is_some_and(|it| is_departing(node, it));
        let others = self.config.groups.iter().flat_map(|group| &group.nodes);
        let present = others
            .filter(|node| **node != self.config.me && !departs(node))
            .filter(|node| matches!(self.presence(node), Presence::Alive | Presence::Doubtful))
            .cloned()
            .collect();

        if self.shutdown.present.iter().any(departs) {
            self.shutdown.departed_at = Some(self.now);
        }
        self.shutdown.present = present;
    }

    fn choose_lease(&mut self, is_heard: bool) {
        let longest =
            self.groups_with_processes().map(|group| self.time_to_stop(&group.name)).max();
        let current = self.shutdown.long_lease;

        if let Some(since) = self.shutdown.leaving_since {
            let lasts = longest.max(current.map(|(lasts, _)| lasts));
            self.shutdown.long_lease = lasts.map(|lasts| (lasts, since + LEAVING_TIME));
            return;
        }
        if !is_heard {
            return;
        }

        let has_standby =
            |group: &Group| group.nodes.iter().any(|it| self.shutdown.present.contains(it));
        let is_alone =
            !self.groups_with_processes().any(has_standby) && self.current_pause().is_none();
        let end = self
            .shutdown
            .departed_at
            .map(|at| at + ALONE_TIME)
            .filter(|end| is_alone && *end > self.now);

        self.shutdown.long_lease = longest.zip(end).map(|(lasts, end)| (lasts, end + lasts));
        if let Some(end) = end {
            self.wake_at(end);
        }
    }

    /// Returns whether this leaving node has to stay for the owner of a group, and schedules the
    /// next check.
    pub(super) fn stays_for_an_owner(&mut self) -> bool {
        if self.shutdown.stop_times.is_empty() {
            return false;
        }

        let since = *self.shutdown.leaving_since.get_or_insert(self.now);
        let mut groups = self.config.groups.iter();
        let stays = groups
            .any(|group| self.time_needed_for(group).is_some_and(|time| self.now < since + time));
        if stays {
            self.wake_at(self.now + CHECK_INTERVAL);
        }
        stays
    }

    /// Returns for how long at most the owner of a group needs this leaving node, if it does now.
    fn time_needed_for(&self, group: &Group) -> Option<Duration> {
        let hold = self.config.timing.hold;
        if self.is_asked_for_promises(&group.name) {
            return Some(self.time_to_stop(&group.name));
        }

        if !self.active_term()?.is_heard(self.now, hold) {
            return None;
        }
        let owner = self.register.owner(&group.name)?.1.node.as_ref()?;
        let member = self.register.member(owner)?;
        if self.presence(owner) != Presence::Alive {
            return None;
        }
        if is_departing(owner, member) {
            return (!self.is_unresponsive(owner)).then(|| self.time_to_stop(&group.name));
        }

        let is_last =
            group.nodes.iter().all(|node| node == owner || !self.shutdown.present.contains(node));
        let [announced, confirmed] =
            [Key::Epoch, Key::Beat].map(|key| self.register.revision_of(&key(owner.clone())));
        let has_long_lease = member.timing.hold > hold && confirmed > announced;
        (is_last && !has_long_lease).then(|| (hold / 2).min(Duration::from_secs(2)))
    }
}
