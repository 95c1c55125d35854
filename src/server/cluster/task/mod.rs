//! The event loop around the engine's `Cluster`.
//!
//! Each turn does the following:
//!
//! 1. Passes one input event and the current time to the engine.
//! 2. Saves the state for the next daemon.
//! 3. Carries out the effects.
//! 4. Publishes the new view.
//!
//! A turn never awaits. Transactions, reads and commands run as separate futures, so that nothing
//! delays a heartbeat. Timers have the lowest priority: all pending input is handled before a node
//! is found to be silent.
//!
//! [`setup`] builds the loop from its [`parts`], [`inputs`] translates what it receives, and
//! [`effects`] performs step 3. [`trials`] has the services of a group judged after its start.

mod effects;
mod inputs;
mod parts;
mod restores;
mod setup;
mod trials;

use std::collections::HashMap;
use std::future::pending;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinSet};
use woodward_engine::Time;
use woodward_engine::cluster::{
    Cluster, Config, DiskReport, Effect, Event, Fact, HeartbeatStatus, Name, Term, Timing, View,
};
use woodward_host::os::failover::lease::{Lease, LeaseEvent};
use woodward_host::os::{Os, clock};
use woodward_host::record::Record;
use woodward_host::record::events::kinds::EventKind;
use woodward_model::util::task::boxed;
use woodward_runtime::Handle;
use woodward_runtime::changes::release::{Deployment, Releases};
use woodward_runtime::hosts::directory;
use woodward_runtime::hosts::groups::{GroupUpdate, failed_hooks};

use self::parts::{Checks, Requests, Runners, StateReads, StoredFiles};
use super::deaths::Deaths;
use super::failsafe::{Failsafe, Statuses};
use super::fence_checks::AgentChecks;
use super::handle::RequestMessage;
use super::links::Links;
use super::network::Network;
use super::problems::ReleaseChange;
use super::reporter::ProblemReporter;
use super::shutdown::stop_times;
use super::survival::inspector::Inspector;
use super::{config, deferral, disks, failovers, messages};
use crate::cluster::store::Store;

/// How often links are checked, and addresses between lease renewals. A pause has no renewals.
const ADDRESS_CHECK: Duration = Duration::from_secs(1);

/// The state of the event loop.
pub(super) struct Task {
    cluster: Cluster,
    /// The buffer for the effects of one turn.
    effects: Vec<Effect>,
    node: Name,
    /// The timing in effect, shared with [`Changes`](super::changes::Changes).
    timing: Arc<ArcSwap<Timing>>,

    // Handles of the rest of the daemon.
    dispatcher: Handle,
    record: Record,
    store: Arc<dyn Store>,
    reporter: ProblemReporter,
    os: Os,
    lease: Lease,
    network: Network,

    // What this node stores, and publishes about itself.
    /// The highest term that a keeper on this host has held since boot.
    after: Term,
    /// A fingerprint of the settings that must be the same on all nodes.
    settings: Name,
    files: StoredFiles,
    trials: trials::Trials,
    releases: Releases,
    checks: Checks,
    deaths: Deaths,
    pub(super) is_cut_off: Arc<AtomicBool>,

    // Background work, and the sources of input events.
    runners: Runners,
    /// All background work. A panic in a job is propagated to this task.
    jobs: JoinSet<()>,
    /// The channel for input events from jobs and runners.
    event_sender: UnboundedSender<Event>,
    event_receiver: UnboundedReceiver<Event>,
    reads: StateReads,
    links: Links,
    failsafe: Failsafe,
    lease_events: UnboundedReceiver<LeaseEvent>,
    group_updates: UnboundedReceiver<GroupUpdate>,
    requests: Requests,
    /// The groups whose handover is being prepared. Dropping the sender ends a wait for busy
    /// services.
    handovers: HashMap<Name, oneshot::Sender<()>>,

    view: Arc<ArcSwap<View>>,
    has_left: bool,
}

impl Task {
    pub(super) fn inspector(&self) -> Inspector {
        self.checks.inspector.clone()
    }

    pub(super) fn failsafe_statuses(&self) -> Statuses {
        self.failsafe.statuses.clone()
    }

    /// Runs the loop until this node has left the cluster.
    pub(super) async fn run(
        mut self,
        mut requests: UnboundedReceiver<RequestMessage>,
        mut refreshes: UnboundedReceiver<oneshot::Sender<()>>,
        agent_checks: AgentChecks,
    ) {
        self.jobs.spawn(boxed(agent_checks.clone().run()));
        let inspector = self.checks.inspector.clone();
        self.jobs.spawn(boxed(inspector.clone().check_host(
            self.dispatcher.clone(),
            self.os.clone(),
            self.view.clone(),
        )));
        self.jobs.spawn(boxed(self.checks.inspector.clone().check_etcd()));
        let mut disk_reports = self.watch_disks();
        self.publish_releases();
        self.cluster.set_stop_times(stop_times(&self.dispatcher.plans()));
        // An earlier release may have accepted other addresses without using them.
        self.update_network();
        self.check_links();
        self.read_cleanups();
        self.reporter.review(
            self.view.load_full(),
            Arc::default(),
            self.checks.inspector.etcd_state(true),
        );
        self.handle_event(Event::Tick);

        let mut address_check = tokio::time::interval(ADDRESS_CHECK);
        address_check.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while !self.has_left {
            self.reads.watch.read_if_needed(&mut self.cluster);
            tokio::select! {
                biased;
                Some(event) = self.lease_events.recv() => self.handle_lease_event(event),
                Some(event) = self.event_receiver.recv() => self.handle_outcome(event),
                Some(group) = self.runners.finished.recv() => { self.read_cleanup(&group); }
                Some(snapshot) = self.reads.snapshots.recv() => self.handle_snapshot(snapshot),
                event = self.reads.watch.next() => self.handle_watch(event),
                Some(update) = self.group_updates.recv() => self.handle_group_update(update),
                Some(verdict) = self.trials.verdicts.recv() => self.handle_verdict(verdict),
                Some(reports) = disk_reports.recv() => self.handle_disk_reports(reports),
                Some(request) = requests.recv() => self.handle_request(request),
                Some(client) = refreshes.recv() => self.reads.watch.refresh_for(client),
                Some(done) = self.jobs.join_next() => propagate_panic(done),
                Some(message) = self.failsafe.messages.recv() => {
                    self.cluster.receive_failsafe(message);
                    self.handle_event(Event::Tick);
                }
                () = sleep_until(self.cluster.next_deadline()) => self.handle_event(Event::Tick),
                () = inspector.changed() => {
                    self.checks.collect_results(&agent_checks);
                    self.publish_releases();
                }
                _ = address_check.tick() => self.run_periodic_checks(&agent_checks),
            }
        }

        // The daemon exits as soon as it has the response, which would kill hooks that are still
        // running.
        let _idle = self.runners.context.late_hooks_lock.write().await;
        self.requests.confirm_leaving();
    }

    /// Checks what changes without an event, and publishes the results.
    fn run_periodic_checks(&mut self, agent_checks: &AgentChecks) {
        self.record_network_events(self.network.restore());
        self.checks.collect_results(agent_checks);
        self.publish_releases();
        self.report_lasting_silences();
        self.read_cleanups();
        self.check_links();
        self.reads.watch.review(&self.cluster);
        self.failsafe.publish(&self.cluster, &self.record);
        let etcd = self.checks.inspector.etcd_state(self.cluster.is_cut_off());
        self.reporter.review(self.view.load_full(), self.failsafe.statuses.load_full(), etcd);
    }

    /// Starts the checks of the disks. Until their first result, any group with a `mount` child may
    /// have a disk here.
    fn watch_disks(&mut self) -> UnboundedReceiver<disks::Reports> {
        for plan in self.dispatcher.plans() {
            if plan.workers.iter().any(|worker| worker.mount.is_some()) {
                self.cluster.report_disk(&Name::from(&*plan.tree.id), Some(DiskReport::default()));
            }
        }

        let (sender, reports) = unbounded_channel();
        let outdated = self.checks.disks_outdated.clone();
        let os = self.os.clone();
        let dispatcher = self.dispatcher.clone();
        self.jobs.spawn(boxed(disks::watch(os, dispatcher, self.view.clone(), outdated, sender)));
        reports
    }

    fn handle_disk_reports(&mut self, reports: disks::Reports) {
        for disks::GroupReport { group, report, mounts } in reports.groups {
            self.cluster.report_mounts(&group, mounts);
            self.cluster.report_disk(&group, report);
        }
        if self.checks.uuids != reports.uuids {
            self.checks.inspector.set_foreign_mounts(reports.uuids.foreign.clone());
            self.checks.uuids = reports.uuids;
            self.publish_releases();
        }
    }

    /// Passes one input event to the engine and carries out the effects.
    fn handle_event(&mut self, event: Event) {
        let mut effects = std::mem::take(&mut self.effects);
        self.cluster.set_busy_groups(&self.dispatcher.trees_with_busy());
        let is_memorable = self.is_memorable(&event);
        let stops = self.files.stops.get();
        self.cluster.handle(clock::boottime(), clock::wall(), event, &mut effects);
        for group in self.cluster.take_forgiven_cleanups() {
            failed_hooks::forget(&self.runners.context.run, &group);
        }
        if is_memorable {
            self.memorize(&self.cluster.view().register);
        }
        self.files.memory.follow_mounts(&self.cluster);
        self.propagate_timing();
        self.files.save(&self.cluster, &self.dispatcher);
        let has_events = effects.iter().any(|effect| matches!(effect, Effect::Fact(_)));
        for effect in effects.drain(..) {
            self.carry_out(effect);
        }
        self.effects = effects;
        self.failsafe.send(&mut self.cluster);
        self.handovers.retain(|group, _| self.cluster.preparing_for(group).is_some());
        if has_events {
            self.record.flush_events();
        }
        self.is_cut_off.store(self.cluster.is_cut_off(), Ordering::Relaxed);

        let view = Arc::new(self.cluster.informed_view());
        self.report_overridden_stops(&stops, &view.register);
        let stopped = deferral::stopped_groups(&view);
        let previous = self.view.swap(view);
        if stopped != deferral::stopped_groups(&previous) {
            self.dispatcher.update_directory(directory::Update::GroupsStopped(stopped));
        }
    }

    /// Returns the engine's configuration for the current trees, with their releases and this
    /// node's checks.
    fn current_config(&mut self) -> Config {
        let mut config =
            config(&self.node, &self.dispatcher.plan_headers(), self.after, &self.settings);
        let view = self.view.load_full();
        for group in &config.groups {
            let Some(mut release) = self.releases.of(&self.dispatcher, &group.name, &self.node)
            else {
                continue;
            };
            release.deployed =
                self.files.memory.order_deploy(&group.name, release.deployed, &view.register);
            config.versions.push(release.entry(&group.name));

            if let Some(deployment) = Deployment::of(&self.dispatcher, &group.name) {
                let track_record = self.files.memory.track(&group.name, deployment, &view);
                config.versions.extend(track_record.entries(&group.name));
            }
        }
        config.versions.extend(self.checks.self_check.entries());
        config.versions.extend(self.checks.uuids.entries());

        config
    }

    /// A release also changes without a new plan, for example when a variable is saved.
    fn publish_releases(&mut self) {
        let versions = self.current_config().versions;
        self.cluster.set_versions(versions);
        self.reporter.set_sources(self.dispatcher.sources());
    }

    fn report_lasting_silences(&mut self) {
        let wait = self.cluster.timing().wait;
        let is_explained = |node: &Name| explains_silence(&self.cluster, node);
        for death in self.deaths.take_due(clock::boottime(), wait, is_explained) {
            self.report(&death);
            self.record.flush_events();
        }
    }

    /// Records an event of the engine, and announces it if it calls for an alert.
    fn report(&self, fact: &Fact) {
        self.record_fact(fact);

        let is_new_owner = matches!(fact, Fact::Given { to: Some(to), .. } if *to == self.node);
        if is_new_owner && let Some(change) = ReleaseChange::of(fact, &self.cluster.view().register)
        {
            self.record.fact(change.event(clock::wall()));
            self.reporter.announce_release(fact, &change);
        } else {
            self.reporter.tell(fact);
        }
    }

    /// Passes a change of the timing in effect on to everything that depends on it.
    fn propagate_timing(&self) {
        let timing = self.cluster.timing();
        if **self.timing.load() != timing {
            self.timing.store(Arc::new(timing));
            self.lease.resume(timing.hold);
            self.lease.set_watchdog_timeout(timing.wait.saturating_sub(timing.hold));
            self.store.set_beat(timing.beat);
        }
    }

    fn update_network(&self) {
        self.record_network_events(self.network.update(failovers(&self.dispatcher.plan_headers())));
    }

    fn check_links(&mut self) {
        let events = self.links.check(failovers(&self.dispatcher.plan_headers()));
        self.record_network_events(events);
        self.cluster.set_lost_links(self.links.lost());
    }

    fn record_network_events(&self, events: Vec<(Name, String)>) {
        for (group, text) in events {
            self.record.note(&group, 0, EventKind::NetworkMended, text);
            self.record.flush_events();
        }
    }

    fn record_fact(&self, fact: &Fact) {
        for line in messages::lines(fact, &self.node, clock::wall(), 0) {
            self.record.fact(line);
        }
    }

    fn record_note(&self, kind: EventKind, text: String) {
        self.record.note("", 0, kind, text);
        self.record.flush_events();
    }
}

/// Returns whether the heartbeats of `node` are missing because it or this node has lost etcd.
fn explains_silence(cluster: &Cluster, node: &Name) -> bool {
    let is_alive = |(name, status): &(Name, HeartbeatStatus)| {
        name == node && matches!(status, HeartbeatStatus::Fresh { .. })
    };
    cluster.is_cut_off() || cluster.informed_view().seen.iter().any(is_alive)
}

/// Sleeps until `deadline`, or forever if there is none.
async fn sleep_until(deadline: Option<Time>) {
    match deadline {
        Some(at) => tokio::time::sleep(at.since(clock::boottime())).await,
        None => pending().await,
    }
}

/// Resumes the panic of a job that has panicked.
fn propagate_panic(done: Result<(), JoinError>) {
    if let Err(error) = done
        && error.is_panic()
    {
        resume_unwind(error.into_panic());
    }
}
