//! The event loop around the engine's `Cluster`.
//!
//! Each turn does the following:
//!
//! 1. Passes one input event and the current time to the engine.
//! 2. Saves the state for the next daemon.
//! 3. Carries out the effects.
//! 4. Publishes the new view.
//!
//! A turn never awaits. Transactions, reads and commands run as separate futures, so that nothing delays a
//! heartbeat. Timers have the lowest priority: all pending input is handled before a node is found to be
//! silent.

use std::collections::HashMap;
use std::future::pending;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{RwLock, oneshot};
use tokio::task::{JoinError, JoinSet};
use woodward_engine::ReqId;
use woodward_engine::Time;
use woodward_engine::cluster::register::Why;
use woodward_engine::cluster::{
    Cluster, Config, Effect, Epoch, Event, Fact, Name, Request, Saved, Sight, Term, Timing, View,
};

use super::changes::Changes;
use super::deaths::Deaths;
use super::failsafe::{Failsafe, Statuses};
use super::handle::RequestMessage;
use super::links::Links;
use super::looks::AgentChecks;
use super::mail::Mail;
use super::network::Network;
use super::problems::ReleaseChange;
use super::runner::{GroupRunner, RunnerContext, RunnerMessage};
use super::saved::{SavedFile, cautious_timing};
use super::state_watch::StateWatch;
use super::stops::StopsFile;
use super::{Prepared, config, deferral, failovers, fence, messages};
use crate::cluster::store::{Snapshot, Store, StoreError};
use crate::os::lease::{Lease, LeaseEvent, Refusal};
use crate::os::{Os, clock};
use crate::plan::failover::Agent;
use crate::record::Record;
use crate::record::fact::FactLine;
use crate::runtime::Handle;
use crate::runtime::changes::release::Releases;
use crate::runtime::groups::{Happening, News};
use crate::runtime::{command, directory};
use crate::util::sync::Locked;

/// The delay before a failed read of the cluster state is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// How long the probe of a group may take.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

/// How often links are checked, and addresses between lease renewals. A pause has no renewals.
const ADDRESS_CHECK: Duration = Duration::from_secs(1);

/// The state of the event loop.
pub(super) struct Task {
    cluster: Cluster,
    effects: Vec<Effect>,
    node: Name,
    /// The timing in effect, shared with [`Changes`].
    timing: Arc<ArcSwap<Timing>>,
    dispatcher: Handle,
    record: Record,
    store: Arc<dyn Store>,
    mail: Mail,
    os: Os,
    lease: Lease,
    network: Network,
    after: Term,
    settings: Name,
    keeper: i32,
    saved: SavedFile,
    stops: StopsFile,
    releases: Releases,
    deaths: Deaths,
    pub(super) is_cut_off: Arc<AtomicBool>,
    runners: HashMap<Name, UnboundedSender<RunnerMessage>>,
    runner_context: RunnerContext,
    /// Each runner holds a read lock while it runs late `after_stop` hooks.
    late_hooks_lock: Arc<RwLock<()>>,
    /// All background work. A panic in a job is propagated to this task.
    jobs: JoinSet<()>,
    /// The channel for input events from jobs and runners.
    event_sender: UnboundedSender<Event>,
    event_receiver: UnboundedReceiver<Event>,
    /// The channel for snapshots of the cluster state.
    snapshot_sender: UnboundedSender<Snapshot>,
    snapshot_receiver: UnboundedReceiver<Snapshot>,
    /// Whether a read of the cluster state is in progress.
    read_in_progress: bool,
    watch: StateWatch,
    links: Links,
    failsafe: Failsafe,
    lease_events: UnboundedReceiver<LeaseEvent>,
    news: UnboundedReceiver<News>,
    requesters: HashMap<ReqId, Requester>,
    /// The groups whose handover is being prepared. Dropping the sender ends a wait for busy services.
    handovers: HashMap<Name, oneshot::Sender<()>>,
    last_request: u64,
    view: Arc<ArcSwap<View>>,
    has_left: bool,
}

/// The caller that waits for the response to a request.
enum Requester {
    Client(oneshot::Sender<Result<(), String>>),
    /// The caller of `Request::Leave`, which gets its response only when this node has left.
    Leave(oneshot::Sender<Result<(), String>>),
    Internal,
}

/// Continues from the state that an earlier daemon saved. The keeper and the other nodes still use that
/// daemon's timing, which is `recorded` if it saved that too.
fn resume(config: Config, saved: Saved, recorded: Option<Timing>, lease: &Lease, now: Time) -> Cluster {
    let cautious = || cautious_timing(config.timing, saved.deadline.since(now));
    let timing = recorded.or_else(|| config.lasting.then(cautious)).unwrap_or(config.timing);
    lease.resume(recorded.unwrap_or(config.timing).hold);
    let mut cluster = Cluster::resume(Config { timing, ..config.clone() }, saved, now);
    cluster.configure(now, config);
    cluster
}

impl Task {
    /// Returns the task and the view that it publishes.
    pub(super) fn new(
        prepared: Prepared,
        dispatcher: Handle,
        record: Record,
        store: Arc<dyn Store>,
        mail: Mail,
    ) -> (Task, Arc<ArcSwap<View>>) {
        let now = clock::lasting();
        let lasting = prepared.lease.found().is_some_and(|found| found.means.lengthens);
        let Prepared { node, os, lease, run, after, settings, saved, file, network, news, .. } = prepared;
        let config = Config { lasting, ..config(&node, &prepared.plans, after, &settings) };

        let notified = dispatcher.clone();
        lease.on_fired(move |_| notified.term_over());

        let names: Vec<Name> = config.groups.iter().map(|group| group.name.clone()).collect();
        let running: HashMap<Name, _> = saved
            .iter()
            .flat_map(|saved| saved.groups.iter().map(|held| (held.group.clone(), held.epoch)))
            .collect();
        let mut cluster = match saved {
            Some(saved) => {
                network.set_deadline(saved.deadline);
                resume(config, saved, file.timing(), &lease, now)
            }
            None => Cluster::new(config, now),
        };

        let (event_sender, event_receiver) = unbounded_channel();
        let (snapshot_sender, snapshot_receiver) = unbounded_channel();
        let keeper = os.keeper();
        let lease_events = lease.events();
        let late_hooks_lock = Arc::new(RwLock::new(()));
        let runner_context = RunnerContext {
            late_hooks_lock: late_hooks_lock.clone(),
            restarts: Arc::default(),
            node: node.clone(),
            os: os.clone(),
            lease: lease.clone(),
            network: network.clone(),
            dispatcher: dispatcher.clone(),
            run,
            events: event_sender.clone(),
        };

        let mut jobs = JoinSet::new();
        let failsafe = Failsafe::start(prepared.port, &record, &mut jobs);
        cluster.resume_failsafe(file.failsafe());
        failsafe.configure(&mut cluster, &prepared.plans);

        let stops = StopsFile::open(&runner_context, cluster.saved().is_some(), &mut jobs);
        cluster.resume_stops(stops.get());

        let mut runners = HashMap::new();
        for group in names {
            let (runner, sender) =
                GroupRunner::launch(&group, runner_context.clone(), running.get(&group).copied());
            jobs.spawn(runner);
            runners.insert(group, sender);
        }

        let view = Arc::new(ArcSwap::from_pointee(cluster.view()));
        let timing = Arc::new(ArcSwap::from_pointee(cluster.timing()));
        let is_cut_off = Arc::new(AtomicBool::new(false));
        prepared.groups.review_changes_by(Box::new(Changes {
            is_cut_off: is_cut_off.clone(),
            site: prepared.site,
            lease: lease.clone(),
            network: network.clone(),
            view: view.clone(),
            timing: timing.clone(),
        }));

        let watch = StateWatch::new(store.clone());
        let task = Task {
            late_hooks_lock,
            cluster,
            effects: Vec::new(),
            node,
            timing,
            dispatcher,
            record,
            store,
            mail,
            os,
            lease,
            network,
            after,
            settings,
            keeper,
            saved: file,
            stops,
            releases: Releases::default(),
            deaths: Deaths::default(),
            is_cut_off,
            runners,
            runner_context,
            jobs,
            event_sender,
            event_receiver,
            snapshot_sender,
            snapshot_receiver,
            read_in_progress: false,
            watch,
            links: Links::default(),
            failsafe,
            lease_events,
            news,
            requesters: HashMap::new(),
            handovers: HashMap::new(),
            last_request: 0,
            view: view.clone(),
            has_left: false,
        };
        (task, view)
    }

    pub(super) fn failsafe_statuses(&self) -> Statuses {
        self.failsafe.statuses.clone()
    }

    /// Runs the loop until this node has left the cluster.
    pub(super) async fn run(
        mut self,
        mut asks: UnboundedReceiver<RequestMessage>,
        mut refreshes: UnboundedReceiver<oneshot::Sender<()>>,
        looks: AgentChecks,
    ) {
        self.jobs.spawn(looks.run());
        self.publish_releases();
        // An earlier release may have accepted other addresses without using them.
        self.update_network();
        self.check_links();
        self.mail.review(self.view.load_full(), Arc::default());
        self.handle_event(Event::Tick);

        let mut address_check = tokio::time::interval(ADDRESS_CHECK);
        address_check.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while !self.has_left {
            self.watch.read_if_needed(&mut self.cluster);
            tokio::select! {
                biased;
                Some(event) = self.lease_events.recv() => self.handle_lease_event(event),
                Some(event) = self.event_receiver.recv() => self.handle_event(event),
                Some(snapshot) = self.snapshot_receiver.recv() => self.handle_snapshot(snapshot),
                event = self.watch.next() => self.handle_watch(event),
                Some(news) = self.news.recv() => self.handle_tree_news(news),
                Some(ask) = asks.recv() => self.handle_request(ask),
                Some(client) = refreshes.recv() => self.watch.refresh_for(client),
                Some(done) = self.jobs.join_next() => propagate_panic(done),
                Some(message) = self.failsafe.messages.recv() => {
                    self.cluster.receive_failsafe(message);
                    self.handle_event(Event::Tick);
                }
                () = sleep_until(self.cluster.next_deadline()) => self.handle_event(Event::Tick),
                _ = address_check.tick() => {
                    self.record_network_events(self.network.restore());
                    self.publish_releases();
                    self.report_lasting_silences();
                    self.check_links();
                    self.watch.review(&self.cluster);
                    self.failsafe.publish(&self.cluster, &self.record);
                    self.mail.review(self.view.load_full(), self.failsafe.statuses.load_full());
                }
            }
        }

        // The daemon exits as soon as it has the response, which would kill hooks that are still running.
        let _idle = self.late_hooks_lock.write().await;
        for (_, asked) in self.requesters.drain() {
            if let Requester::Leave(answer) = asked {
                // The caller may have gone away.
                let _ = answer.send(Ok(()));
            }
        }
    }

    /// Passes one input event to the engine and carries out the effects.
    fn handle_event(&mut self, event: Event) {
        let mut effects = std::mem::take(&mut self.effects);
        self.cluster.set_busy_groups(&self.dispatcher.trees_with_busy());
        self.cluster.handle(clock::lasting(), clock::wall(), event, &mut effects);
        self.propagate_timing();
        self.saved.set_failsafe(self.cluster.saved_failsafe());
        self.stops.set(self.cluster.unstored_stops());
        match self.saved.write(self.keeper, self.cluster.saved(), self.cluster.timing()) {
            Ok(false) => {}
            Ok(true) => {
                let text = "saving the cluster state for the next daemon works again";
                self.record_note("kept_again", text.to_owned());
            }
            Err(error) => {
                let text = format!("cannot save the cluster state for the next daemon: {error}");
                self.record_note("not_kept", text);
            }
        }
        let has_events = effects.iter().any(|effect| matches!(effect, Effect::Fact(_)));
        effects.drain(..).for_each(|effect| self.carry_out(effect));
        self.effects = effects;
        self.failsafe.send(&mut self.cluster);
        self.handovers.retain(|group, _| self.cluster.preparing_for(group).is_some());
        if has_events {
            self.record.keep();
        }
        self.is_cut_off.store(self.cluster.is_cut_off(), Ordering::Relaxed);

        let view = Arc::new(self.cluster.informed_view());
        let stopped = deferral::stopped_groups(&view);
        if stopped != deferral::stopped_groups(&self.view.swap(view)) {
            self.dispatcher.update_directory(directory::Update::GroupsStopped(stopped));
        }
    }

    /// Returns the engine's configuration for the current trees, with their releases.
    fn current_config(&mut self) -> Config {
        let mut config = config(&self.node, &self.dispatcher.plan_headers(), self.after, &self.settings);
        for group in &config.groups {
            let release = self.releases.of(&self.dispatcher, &group.name, &self.node);
            config.versions.extend(release.map(|release| release.entry(&group.name)));
        }

        config
    }

    /// A release also changes without a new plan, for example when a variable is saved.
    fn publish_releases(&mut self) {
        let versions = self.current_config().versions;
        self.cluster.set_versions(versions);
        self.mail.set_sources(self.dispatcher.sources_of(None));
    }

    fn report_lasting_silences(&mut self) {
        let wait = self.cluster.timing().wait;
        for death in
            self.deaths.take_due(clock::lasting(), wait, |node| explains_silence(&self.cluster, node))
        {
            self.report(&death);
            self.record.keep();
        }
    }

    /// Records an event of the engine, and announces it if it calls for an alert.
    fn report(&self, fact: &Fact) {
        self.record_fact(fact);

        let is_new_owner = matches!(fact, Fact::Given { to: Some(to), .. } if *to == self.node);
        let change = is_new_owner.then(|| ReleaseChange::of(fact, &self.cluster.view().register)).flatten();
        match change {
            Some(change) => {
                self.record.fact(change.event(clock::wall()));
                self.mail.announce_release(fact, &change);
            }
            None => self.mail.tell(fact),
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

    /// Launches a runner for each group that an apply has added.
    fn add_runners(&mut self, config: &Config) {
        for group in &config.groups {
            if !self.runners.contains_key(&group.name) {
                let (runner, sender) = GroupRunner::launch(&group.name, self.runner_context.clone(), None);
                self.jobs.spawn(runner);
                self.runners.insert(group.name.clone(), sender);
            }
        }
    }

    fn record_network_events(&self, events: Vec<(Name, String)>) {
        for (group, text) in events {
            self.record.fact(FactLine::note(clock::wall(), 0, &group, 0, "network_mended", text));
            self.record.keep();
        }
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Read => self.read_cluster_state(),
            Effect::Commit { id, transaction, beat } => {
                let answer = self.store.commit(transaction, beat);
                self.spawn_event(async move { Event::Answered { id, answer: answer.await } });
            }
            Effect::Raise { id, beyond } => {
                let answer = self.store.raise(beyond);
                self.spawn_event(async move { Event::Answered { id, answer: answer.await } });
            }
            Effect::Lengthen { term, hold } => self.lease.lengthen(term, hold),
            Effect::Begin { term } => {
                if let Err(error) = self.lease.begin(term, self.cluster.timing().hold) {
                    self.record_note("unguarded", format!("cannot enforce the lease: {error}"));
                    self.queue_event(Event::Unguarded);
                }
            }
            Effect::Arm { term, number, deadline } => {
                self.network.set_deadline(deadline);
                self.record_network_events(self.network.restore());
                self.lease.arm(term, number, deadline);
            }
            Effect::End { term } => {
                self.dispatcher.term_over();
                self.lease.end(term);
                self.network.expire();
            }
            Effect::Start { group, epoch, term } => {
                self.send_to_runner(&group, RunnerMessage::Start { epoch, term })
            }
            Effect::Keep { group, epoch } => self.send_to_runner(&group, RunnerMessage::Keep { epoch }),
            Effect::Stop { group, epoch } => self.send_to_runner(&group, RunnerMessage::Stop { epoch }),
            Effect::Probe { group } => self.probe(group),
            Effect::Prepare { group, epoch } => self.run_before_move(group, epoch),
            Effect::Fence { node, groups } => self.fence(node, &groups),
            Effect::Reply { id, result } => match self.requesters.remove(&id) {
                Some(Requester::Leave(answer)) if result.is_ok() => {
                    self.requesters.insert(id, Requester::Leave(answer));
                }
                // The caller may have gone away.
                Some(Requester::Client(answer) | Requester::Leave(answer)) => drop(answer.send(result)),
                Some(Requester::Internal) | None => {}
            },
            Effect::Left => self.has_left = true,
            Effect::Fact(fact) => {
                let is_explained = |node: &Name| explains_silence(&self.cluster, node);
                for fact in self.deaths.filter(fact, clock::lasting(), is_explained) {
                    self.report(&fact);
                }
            }
        }
    }

    /// Runs the `probe` command, which checks whether a group could run on this node.
    fn probe(&mut self, group: Name) {
        let plans = self.dispatcher.plan_headers();
        let own = failovers(&plans).find(|failover| failover.group.name == group);
        let probe: Vec<Vec<String>> = own.and_then(|failover| failover.probe.clone()).into_iter().collect();
        let os = self.os.clone();
        let name = format!("+probe-{group}");
        self.spawn_event(async move {
            let result = command::run_all(&os, &name, &probe, PROBE_TIMEOUT).await.map_err(|(_, why)| why);
            Event::Probed { group, result }
        });
    }

    /// Waits for busy services and runs the `before_move` commands, while the group keeps running.
    fn run_before_move(&mut self, group: Name, epoch: Epoch) {
        let plans = self.dispatcher.plan_headers();
        let own = failovers(&plans).find(|failover| failover.group.name == group);
        let commands = own.map(|failover| failover.before_move.clone()).unwrap_or_default();
        let why = self.cluster.preparing_for(&group).cloned();
        let handles = (self.dispatcher.clone(), self.os.clone());
        let (sender, wanted) = oneshot::channel();
        self.handovers.insert(group.clone(), sender);
        let stop = self.cluster.view().register.wish(&group).map(|request| request.order.clone());

        // The engine withdraws a cancelled move or stop, but it cannot tell a cancelled drain from a failed
        // one.
        let drained = matches!(why, Some(Why::Drained(_))).then(|| self.node.clone());
        let events = self.event_sender.clone();
        let undrain = move || {
            if let Some(node) = drained.clone() {
                // The receiver is gone only when the daemon is exiting.
                let _ = events.send(Event::Request { id: ReqId(0), request: Request::Undrain { node } });
            }
        };

        self.spawn_event(async move {
            let result = match why {
                Some(why) => {
                    deferral::prepare(handles, group.to_string(), why, stop, commands, wanted, undrain).await
                }
                None => Err("it is no longer needed".to_owned()),
            };
            Event::Prepared { group, epoch, result }
        });
    }

    /// Fences `node` with the agents of these groups, without duplicates.
    fn fence(&mut self, node: Name, groups: &[Name]) {
        let plans = self.dispatcher.plan_headers();
        let of_groups = failovers(&plans).filter(|failover| groups.contains(&failover.group.name));
        let mut agents: Vec<Agent> = Vec::new();
        for agent in of_groups.flat_map(|failover| &failover.agents) {
            if !agents.contains(agent) {
                agents.push(agent.clone());
            }
        }
        let os = self.os.clone();
        let heard = self.event_sender.clone();
        let record = self.record.clone();
        self.jobs.spawn(async move {
            let cut = fence::power_off(&os, &node, &agents).await;
            let result = cut.as_ref().map(drop).map_err(String::clone);
            // Sending fails only if the task has exited.
            let _ = heard.send(Event::Fenced { node: node.clone(), result });
            // Other nodes can take over while the node is switched on again.
            let again = cut.unwrap_or_default();
            if let Err(why) = fence::switch_on(&os, &node, &again).await {
                let text = format!("{node} was fenced but cannot be switched on again: {why}");
                record.fact(FactLine::note(clock::wall(), 0, "", 0, "node_stays_off", text));
                record.keep();
            }
        });
    }

    /// Runs `outcome` in the background and feeds its result to the loop as an input event.
    fn spawn_event(&mut self, outcome: impl Future<Output = Event> + Send + 'static) {
        let heard = self.event_sender.clone();
        self.jobs.spawn(async move {
            // Sending fails only if the task has exited.
            let _ = heard.send(outcome.await);
        });
    }

    /// Reads the cluster state in the background, retrying until it succeeds. A watch starts from the result.
    ///
    /// The engine repeats its request until it has a snapshot, so this does not start a second read while one
    /// is in progress.
    fn read_cluster_state(&mut self) {
        self.watch.close();
        if std::mem::replace(&mut self.read_in_progress, true) {
            return;
        }

        let store = self.store.clone();
        let read = self.snapshot_sender.clone();
        let record = self.record.clone();
        let mut refused = None;
        self.jobs.spawn(async move {
            loop {
                match store.read().await {
                    // Sending fails only if the task has exited.
                    Ok(snapshot) => return drop(read.send(snapshot)),
                    Err(error @ StoreError::Refused { .. }) => {
                        let why = error.to_string();
                        if refused.as_ref() != Some(&why) {
                            record.fact(FactLine::note(
                                clock::wall(),
                                0,
                                "",
                                0,
                                "store_refused",
                                why.clone(),
                            ));
                            record.keep();
                            refused = Some(why);
                        }
                    }
                    Err(error @ StoreError::Away { .. }) => {
                        tracing::info!(%error, "the cluster state has not been read from etcd")
                    }
                }

                tokio::time::sleep(RETRY_DELAY).await;
            }
        });
    }

    fn handle_snapshot(&mut self, Snapshot { revision, entries }: Snapshot) {
        self.read_in_progress = false;
        self.handle_watch(Event::Read { revision, entries });
    }

    fn handle_watch(&mut self, event: Event) {
        let read_at = if let Event::Read { revision, .. } = event { Some(revision) } else { None };
        self.handle_event(event);
        // The engine may have asked for another read at once, and the watch then starts from that one.
        if let Some(revision) = read_at.filter(|_| !self.read_in_progress) {
            self.watch.continue_from(revision, &mut self.cluster);
        }
    }

    fn handle_lease_event(&mut self, event: LeaseEvent) {
        match event {
            LeaseEvent::Began { means, .. } if !means.real_time => {
                self.cluster.may_last(means.lengthens);
                let text = "the keeper has no real-time priority: on a busy host it may kill a group too late when the lease expires";
                self.record_note("kills_late", text.to_owned());
            }
            LeaseEvent::Began { means, .. } => self.cluster.may_last(means.lengthens),
            LeaseEvent::NoWatchdog(why) => self.record_note("kills_late", why),
            LeaseEvent::Armed { number, refused, .. } => {
                if let Some(refused) = refused {
                    self.repair_network(refused);
                }
                self.handle_event(Event::Armed { number });
            }
            LeaseEvent::Fired { term, ahead, .. } => {
                self.handle_lease_end();
                if !ahead.is_zero() {
                    let ahead = u64::try_from(ahead.as_millis()).unwrap_or(u64::MAX);
                    self.handle_event(Event::ClockSet { ahead });
                }
                self.handle_event(Event::Fired { term });
            }
            LeaseEvent::Unguarded => self.handle_event(Event::Unguarded),
        }
    }

    /// Restores the addresses and the gate after the kernel has refused a renewal, which means that another
    /// program has removed them.
    fn repair_network(&self, refused: Refusal) {
        let Refusal { messages, errno } = refused;
        let why = std::io::Error::from_raw_os_error(errno);
        self.record_network_events(self.network.restore());
        let text = match self.network.restore_gate() {
            Ok(false) => return,
            Ok(true) => {
                format!("{messages} parts of the nftables gate were missing ({why}) and have been restored")
            }
            Err(error) => {
                format!(
                    "{messages} parts of the nftables gate were missing ({why}) and cannot be restored: {error}"
                )
            }
        };
        self.record_note("network_mended", text);
    }

    /// Tells the network and all runners that the lease has ended.
    fn handle_lease_end(&mut self) {
        self.network.expire();
        for life in self.runners.values() {
            // A runner exits only together with this task.
            let _ = life.send(RunnerMessage::LeaseEnded);
        }
    }

    fn handle_tree_news(&mut self, news: News) {
        match news.what {
            Happening::Wanted { by } => {
                tracing::info!(group = %news.group, by = %by.by, "wanted up");
                self.submit_request(Request::Start { group: news.group }, Requester::Internal);
            }
            Happening::Replanned => {
                let config = self.current_config();
                self.add_runners(&config);
                self.cluster.configure(clock::lasting(), config);
                self.failsafe.configure(&mut self.cluster, &self.dispatcher.plans());
                self.check_links();
                self.watch.review(&self.cluster);
                self.handle_event(Event::Tick);
                self.update_network();
            }
            _ => {
                let group = news.group.clone();
                self.send_to_runner(&group, RunnerMessage::Tree(news));
            }
        }
    }

    fn handle_request(&mut self, RequestMessage { request, answer }: RequestMessage) {
        panic_if_requested();
        let asked = match request {
            Request::Leave => {
                self.mail.leave();
                Requester::Leave(answer)
            }
            _ => Requester::Client(answer),
        };
        self.submit_request(request, asked);
    }

    fn submit_request(&mut self, request: Request, asked: Requester) {
        if let Request::Start { group } = &request
            && let Some(epoch) =
                self.cluster.unstored_stops().get(group).filter(|_| self.cluster.is_retained(group))
        {
            self.runner_context.restarts.locked().insert((group.clone(), *epoch));
        }

        self.last_request += 1;
        let id = ReqId(self.last_request);
        self.requesters.insert(id, asked);
        self.handle_event(Event::Request { id, request });
    }

    fn send_to_runner(&self, group: &Name, word: RunnerMessage) {
        if let Some(life) = self.runners.get(group) {
            // A runner exits only together with this task.
            let _ = life.send(word);
        }
    }

    /// Queues an input event for a later turn.
    fn queue_event(&self, event: Event) {
        // This task holds the receiver, so sending cannot fail.
        let _ = self.event_sender.send(event);
    }

    fn record_fact(&self, fact: &Fact) {
        for line in messages::lines(fact, &self.node, clock::wall(), 0) {
            self.record.fact(line);
        }
    }

    fn record_note(&self, kind: &str, text: String) {
        self.record.fact(FactLine::note(clock::wall(), 0, "", 0, kind, text));
        self.record.keep();
    }
}

/// Returns whether the heartbeats of `node` are missing because it or this node has lost etcd.
fn explains_silence(cluster: &Cluster, node: &Name) -> bool {
    let is_alive = |(name, sight): &(Name, Sight)| name == node && matches!(sight, Sight::Fresh { .. });
    cluster.is_cut_off() || cluster.informed_view().seen.iter().any(is_alive)
}

/// Sleeps until `deadline`, or forever if there is none.
async fn sleep_until(deadline: Option<Time>) {
    match deadline {
        Some(at) => tokio::time::sleep(at.since(clock::lasting())).await,
        None => pending().await,
    }
}

/// Panics if an end-to-end test asks for it. This does nothing in a release build.
fn panic_if_requested() {
    #[cfg(debug_assertions)]
    if std::env::var("WOODWARD_DEBUG_PANIC").is_ok_and(|at| at == "cluster") {
        panic!("a fault on purpose");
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
