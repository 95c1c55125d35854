//! The cluster state machine of one node, and its main function, [`Cluster::handle`].
//!
//! Each call takes these steps:
//!
//! 1. Check the clock, so that an expired term ends before any event is handled.
//! 2. Handle the input event.
//! 3. Do whatever follows: read the store, detect dead nodes, join, send a heartbeat, start and
//!    assign groups, and publish their status.
//!
//! | topic | module |
//! |---|---|
//! | this node's term: joining, heartbeats, lease and expiry | `term` |
//! | longer leases during a pause, and announcing them | `pause` |
//! | leases that rest on the promises of other nodes | `failsafe` |
//! | changing `timing` within a term | `retiming` |
//! | reading and watching the cluster state; detecting an outdated store | `watch` |
//! | which other nodes are alive | `liveness` |
//! | watching only some nodes of a large cluster | `scope` |
//! | lost network links | `links` |
//! | leaving a node that lacks a mount | `mounts` |
//! | a disk that another node has mounted | `disks` |
//! | a mount that was there while another node ran the group | `stale_mounts` |
//! | the results of a node's checks, as they are published | `checks` |
//! | where a group may run | `place` |
//! | the state of each group on this node | `groups` |
//! | why a group leaves this node | `handover` |
//! | the `before_move` command | `prepare` |
//! | a failed `after_stop` hook | `cleanup` |
//! | keeping a group that may still hold a disk | `containment` |
//! | returning a group after a failed move | `trial` |
//! | finishing a stop when hosts shut down with the store | `shutdown` |
//! | returning to a preferred node | `failback` |
//! | assigning owners, taking over from dead nodes, and fencing | `owners`, `fencing` |
//! | transactions in flight and their results | `transactions` |
//! | publishing group states and probe results | `status_writer` |
//! | operator requests | `requests` |
//! | stopping a group on all nodes | `stop` |
//! | stops, starts and reports while the store is away | `outage` |
//! | comparing the releases of nodes | `release` |
//! | previews of node failures | `foresee` |

use super::failsafe::Failsafe;
use super::fencing::FenceAttempt;
use super::groups::{GroupState, LocalGroup};
use super::liveness::Peer;
use super::outage::Outage;
use super::pause::ObservedPause;
use super::place::sort_into_start_order;
use super::scope::Scope;
use super::shutdown::Shutdown;
use super::term::Membership;
use super::transactions::{PendingTransaction, SlotState};
use super::watch::WatchState;
use super::{Config, Effect, Event, Key, Name, Register, Saved, Term, Timing, Transaction, View};
use crate::interface::event::ReqId;
use crate::interface::time::Time;
use std::collections::BTreeMap;
use std::time::Duration;

/// The cluster state machine of one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cluster {
    // The model checker (`tests/cluster_model/canon.rs`) classifies the numbers in the `Debug`
    // output by field name. Update it when you rename a field such as `seen`, `revision` or
    // `last_id`, here or in a nested type.
    /// The configuration, with the groups sorted into start order.
    pub(super) config: Config,
    /// The timing that was configured last. `config.timing` is the timing in effect, which follows
    /// it as soon as that is safe.
    pub(super) wanted_timing: Timing,

    // Clocks
    pub(super) now: Time,
    /// The wall clock of this turn, in milliseconds since 1970. It is stored for display and never
    /// compared.
    pub(super) wall: u64,

    // Membership and the watch
    pub(super) membership: Membership,
    pub(super) watch: WatchState,
    /// What the watch covers, or `None` if it covers everything.
    pub(super) scope: Option<Scope>,
    /// The groups that have an address on an interface without a link, each with that interface.
    pub(super) lost_links: Vec<(Name, Name)>,

    // The copy of the store
    /// This node's copy of the cluster state.
    pub(super) register: Register,
    /// The highest revision seen so far, from the watch or from the result of a transaction.
    pub(super) seen: u64,
    /// Since when the watch has been lagging behind `seen`.
    pub(super) behind_since: Option<Time>,
    /// The store's revision, if the store is older than `seen`.
    pub(super) outdated_revision: Option<u64>,
    /// The writes that a restored store has lost although its revision is high enough, by revision
    /// and key.
    pub(super) lost_writes: Vec<(u64, Key)>,
    /// Until when another node may still have a lease that was granted before the store lost data.
    pub(super) others_active_until: Time,

    // Other machines with this node's name
    /// The last term known to have belonged to this machine.
    pub(super) last_own_term: Term,
    /// When the epoch key or heartbeat key with this node's name was first read or last seen to
    /// change.
    pub(super) own_keys_changed_at: Time,
    /// Another machine is using this node's name, and this has been reported.
    pub(super) name_conflict: bool,

    // Running without the store
    pub(super) pause: Option<ObservedPause>,
    pub(super) failsafe: Failsafe,
    pub(super) outage: Outage,
    pub(super) shutdown: Shutdown,

    // Nodes and groups
    pub(super) peers: BTreeMap<Name, Peer>,
    /// The local state of each group, in the same order as `config.groups`.
    pub(super) local_groups: Vec<LocalGroup>,

    // Fencing
    pub(super) fences: BTreeMap<Name, FenceAttempt>,
    /// When this node last cut the power of each node.
    pub(super) powered_off_at: BTreeMap<Name, Time>,
    /// The time to boot for each node that came back before its power was cut.
    pub(super) boot_grace: BTreeMap<Name, Duration>,

    // Writes and requests in flight
    pub(super) decision_slot: SlotState,
    pub(super) status_slot: SlotState,
    pub(super) pending: Vec<PendingTransaction>,
    /// Committed requests with their revisions. Each is answered once the watch has reached that
    /// revision.
    pub(super) awaiting_watch: Vec<(u64, ReqId)>,
    /// Nodes whose removal takes several transactions, each with the request that waits for the
    /// last one.
    pub(super) removing: Vec<(ReqId, Name)>,
    pub(super) last_id: u64,
    /// The `Leave` requests to answer, if this node is leaving the cluster.
    pub(super) leaving: Option<Vec<ReqId>>,

    // The next evaluation
    /// Something has changed that decisions depend on.
    pub(super) dirty: bool,
    /// When decisions must be evaluated again even if nothing else changes.
    pub(super) reevaluate_at: Option<Time>,
}

impl Cluster {
    /// Creates a node that joins with a new term. The embedder must have made sure that no group is
    /// running on it. The first call of `handle` produces the first effects.
    pub fn new(config: Config, now: Time) -> Cluster {
        Cluster::with_membership(config, now, Membership::Outside { again: now }, 0)
    }

    /// Creates a node that continues the term of the previous daemon, with the same keeper,
    /// processes and epochs. If the lease has expired, the term is ended and the node joins
    /// again.
    ///
    /// `config.timing` must not have a longer `hold` than the timing that was in effect; change it
    /// afterwards with [`Cluster::configure`].
    pub fn resume(config: Config, saved: Saved, now: Time) -> Cluster {
        let mut cluster =
            Cluster::with_membership(config, now, Membership::Outside { again: now }, saved.seen);
        cluster.resume_term(&saved);
        cluster.resume_groups(&saved.groups);
        cluster
    }

    fn with_membership(
        mut config: Config,
        now: Time,
        membership: Membership,
        seen: u64,
    ) -> Cluster {
        sort_into_start_order(&mut config.groups);
        let local_groups = config.groups.iter().map(|_| LocalGroup::default()).collect();
        let last_own_term = config.after;

        Cluster {
            wanted_timing: config.timing,
            config,
            now,
            wall: 0,
            membership,
            watch: WatchState::Initial,
            scope: None,
            lost_links: Vec::new(),
            register: Register::default(),
            seen,
            behind_since: None,
            outdated_revision: None,
            lost_writes: Vec::new(),
            others_active_until: now,
            last_own_term,
            own_keys_changed_at: now,
            name_conflict: false,
            pause: None,
            failsafe: Failsafe::default(),
            outage: Outage::default(),
            shutdown: Shutdown::default(),
            peers: BTreeMap::new(),
            local_groups,
            fences: BTreeMap::new(),
            powered_off_at: BTreeMap::new(),
            boot_grace: BTreeMap::new(),
            decision_slot: SlotState::Free,
            status_slot: SlotState::Free,
            pending: Vec::new(),
            awaiting_watch: Vec::new(),
            removing: Vec::new(),
            last_id: 0,
            leaving: None,
            dirty: true,
            reevaluate_at: None,
        }
    }

    /// Handles `event` at time `now` and appends the resulting effects. Any event is accepted in
    /// any state.
    ///
    /// `now` must come from a clock that keeps running during suspend; a time before that of the
    /// previous call is treated as no time having passed. `wall` is the wall clock in
    /// milliseconds since 1970, and is only recorded.
    pub fn handle(&mut self, now: Time, wall: u64, event: Event, effects: &mut Vec<Effect>) {
        if let Some(due) = self.next_deadline() {
            self.compensate_for_late_wakeup(now.since(due));
        }
        self.now = self.now.max(now);
        self.wall = wall;

        self.check_term_timeouts(effects);
        self.expect_disk_reports_after_restore();
        self.dispatch_event(event, effects);
        self.handle_failsafe_messages(effects);
        self.reply_to_visible_requests(effects);
        self.read_if_needed(effects);
        self.detect_silent_nodes(effects);
        self.follow_runs_beside_mounts();
        self.join_if_needed(effects);
        self.send_heartbeat_if_due(effects);

        if self.dirty || self.reevaluate_at.is_some_and(|wake| wake <= self.now) {
            self.dirty = false;
            self.reevaluate_at = None;
            self.forget_stored_stops();
            self.follow_cleanup_records();
            self.update_standbys();
            self.start_assigned_groups(effects);
            self.stop_departing_groups(effects);
            self.contain_groups(effects);
            self.follow_shutdown(effects);
            self.run_probes(effects);
            self.fence_dead_nodes(effects);
            self.drop_impossible_moves(effects);
            self.update_announcement(effects);
            self.decide_owners(effects);
            self.publish_status(effects);
            self.leave_if_ready(effects);
        }

        self.ask_standbys_if_due(effects);
    }

    fn dispatch_event(&mut self, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Read { revision, entries } => self.handle_read(revision, entries, effects),
            Event::Changed { revision, changes } => self.handle_changes(revision, changes, effects),
            Event::Lost => self.handle_watch_lost(effects),
            Event::Answered { id, answer } => self.handle_transaction_result(id, answer, effects),
            Event::Armed { number } => self.handle_keeper_ack(number),
            Event::Unguarded => self.end_term_without_keeper(effects),
            Event::ClockSet { ahead } => self.handle_clock_set(ahead),
            Event::Fired { term } => self.handle_term_killed(term, effects),
            Event::Up { group, epoch } => self.handle_group_up(&group, epoch, effects),
            Event::Restarted { group } => self.handle_service_restart(&group),
            Event::Down { group, epoch, how } => {
                self.handle_group_down(&group, epoch, how, effects)
            }
            Event::Stuck { group, epoch } => self.handle_group_stuck(&group, epoch, effects),
            Event::Probed { group, result } => self.handle_probe_result(&group, result),
            Event::Prepared { group, epoch, result } => {
                self.handle_prepare_result(&group, epoch, result, effects)
            }
            Event::Fenced { node, result } => self.handle_fence_result(&node, result, effects),
            Event::Request { id, request } => self.handle_request(id, request, effects),
            Event::Tick => {}
        }
    }

    /// Returns the latest time at which `handle` must be called again, with [`Event::Tick`] if
    /// nothing else happens. An earlier call is harmless.
    pub fn next_deadline(&self) -> Option<Time> {
        let moments = [
            self.term_deadline(),
            self.watch_deadline(),
            self.liveness_deadline(),
            self.failsafe_deadline(),
            self.reevaluate_at,
        ];
        let next = moments.into_iter().flatten().min();
        if self.dirty { Some(self.now) } else { next }
    }

    /// Returns this node's view of the cluster, for status output and previews.
    pub fn view(&self) -> View {
        let local = self.config.groups.iter().zip(&self.local_groups);
        let active = local.filter(|(_, local)| matches!(local.state, GroupState::Active { .. }));

        View {
            register: self.register.clone(),
            me: self.config.me.clone(),
            now: self.now,
            groups: self.config.groups.clone(),
            active: active.map(|(group, _)| group.name.clone()).collect(),
            term: self.active_term().map(|active| (active.term, active.deadline)),
            absence: self.absence(),
            fences: self
                .fences
                .iter()
                .map(|(node, fence)| (node.clone(), fence.status()))
                .collect(),
            pause: self.current_pause().map(|(_, until)| until),
            seen: self.nodes().map(|node| (node.clone(), self.heartbeat_status(node))).collect(),
        }
    }

    /// Returns the state that the next daemon needs to resume. `None` means that there is no term,
    /// so the next daemon joins again.
    pub fn saved(&self) -> Option<Saved> {
        let active = self.active_term()?;
        let held = self.config.groups.iter().zip(&self.local_groups);
        Some(Saved {
            term: active.term,
            revision: active.revision,
            deadline: active.deadline,
            seen: active.seen.max(active.accepted),
            groups: held.filter_map(|(group, local)| local.held(&group.name)).collect(),
        })
    }

    /// Sets [`Config::lasting`]: whether the keeper supports temporarily longer leases.
    pub fn may_last(&mut self, lasting: bool) {
        self.dirty |= self.config.lasting != lasting;
        self.config.lasting = lasting;
    }

    /// Changes the groups, their rules and the timing. A group that runs here and is no longer
    /// listed is handed over. The timing takes effect as soon as that is safe: see
    /// [`Cluster::timing`].
    pub fn configure(&mut self, now: Time, config: Config) {
        self.now = self.now.max(now);
        let mut groups = config.groups;
        for old in &self.config.groups {
            let local = self.local_group(&old.name);
            if !groups.iter().any(|g| g.name == old.name)
                && local.is_some_and(|p| p.epoch().is_some())
            {
                groups.push(super::Group { nodes: Vec::new(), ..old.clone() });
            }
        }
        sort_into_start_order(&mut groups);
        let mut old: BTreeMap<Name, LocalGroup> = self
            .config
            .groups
            .iter()
            .map(|g| g.name.clone())
            .zip(std::mem::take(&mut self.local_groups))
            .collect();
        self.local_groups =
            groups.iter().map(|g| old.remove(&g.name).unwrap_or_default()).collect();
        self.config.groups = groups;
        self.set_versions(config.versions);
        self.set_wanted_timing(config.timing);
        self.dirty = true;
    }

    /// Returns a new transaction ID.
    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn wake_at(&mut self, at: Time) {
        self.reevaluate_at = Some(self.reevaluate_at.map_or(at, |wake| wake.min(at)));
    }

    pub(super) fn group_index(&self, group: &Name) -> Option<usize> {
        self.config.groups.iter().position(|g| g.name == *group)
    }

    pub(super) fn local_group(&self, group: &Name) -> Option<&LocalGroup> {
        self.group_index(group).map(|i| &self.local_groups[i])
    }

    /// Returns all nodes that have ever joined.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &Name> {
        self.register.entries.keys().filter_map(|key| match key {
            Key::Epoch(node) => Some(node),
            _ => None,
        })
    }

    pub(super) fn commit(
        &mut self,
        transaction: Transaction,
        beat: bool,
        effects: &mut Vec<Effect>,
    ) -> u64 {
        let id = self.next_id();
        effects.push(Effect::Commit { id, transaction, beat });
        id
    }
}
