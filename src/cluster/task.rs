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
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{RwLock, oneshot};
use tokio::task::{JoinError, JoinSet};
use woodward_engine::ReqId;
use woodward_engine::Time;
use woodward_engine::cluster::{
    Cluster, Config, Effect, Epoch, Event, Fact, Name, Request, Term, Timing, View,
};

use super::changes::Changes;
use super::handle::Ask;
use super::life::{Life, Means, Word};
use super::looks::AgentChecks;
use super::mail::Mail;
use super::network::Network;
use super::saved::{SavedFile, cautious_timing};
use super::{Prepared, config, failovers, fence, messages};
use crate::os::lease::{Lease, LeaseEvent, Refusal};
use crate::os::{Os, clock};
use crate::plan::failover::Agent;
use crate::record::Record;
use crate::record::fact::FactLine;
use crate::runtime::Handle;
use crate::runtime::apply::HOOK_TIMEOUT;
use crate::runtime::command;
use crate::runtime::groups::{Happening, News};
use crate::store::{Snapshot, Store, StoreError, Watched};

/// The delay before a failed read of the cluster state is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// How long the probe of a group may take.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

/// How often addresses are checked between lease renewals. A pause has no renewals.
const ADDRESS_CHECK: Duration = Duration::from_secs(1);

/// The state of the event loop.
pub(super) struct Task {
    cluster: Cluster,
    effects: Vec<Effect>,
    node: Name,
    /// The timing in effect, shared with [`Changes`].
    timing: Arc<ArcSwap<Timing>>,
    kernel: Handle,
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
    lives: HashMap<Name, UnboundedSender<Word>>,
    /// Each runner holds a read lock while it runs late `after_stop` hooks.
    cleaning: Arc<RwLock<()>>,
    /// All background work. A panic in a job is propagated to this task.
    jobs: JoinSet<()>,
    /// The channel for input events from jobs and runners.
    heard: UnboundedSender<Event>,
    hearing: UnboundedReceiver<Event>,
    /// The channel for snapshots of the cluster state.
    read: UnboundedSender<Snapshot>,
    reading: UnboundedReceiver<Snapshot>,
    /// Whether a read of the cluster state is in progress.
    reads: bool,
    watch: Option<UnboundedReceiver<Watched>>,
    leasing: UnboundedReceiver<LeaseEvent>,
    news: UnboundedReceiver<News>,
    asked: HashMap<ReqId, Asked>,
    last_request: u64,
    view: Arc<ArcSwap<View>>,
    left: bool,
}

/// The caller that waits for the response to a request.
enum Asked {
    Somebody(oneshot::Sender<Result<(), String>>),
    /// The caller of `Request::Leave`, which gets its response only when this node has left.
    Leaver(oneshot::Sender<Result<(), String>>),
    Nobody,
}

impl Task {
    /// Returns the task and the view that it publishes.
    pub(super) fn new(
        prepared: Prepared,
        kernel: Handle,
        record: Record,
        store: Arc<dyn Store>,
        mail: Mail,
    ) -> (Task, Arc<ArcSwap<View>>) {
        let now = clock::lasting();
        let lasting = prepared.lease.found().is_some_and(|found| found.means.lengthens);
        let Prepared {
            node,
            os,
            lease,
            run,
            after,
            settings,
            site,
            saved,
            file,
            plans,
            network,
            news,
            groups: shared,
        } = prepared;
        let config = Config { lasting, ..config(&node, &plans, after, &settings) };
        let of_kernel = kernel.clone();
        lease.on_fired(move |_| of_kernel.term_over());
        let groups: Vec<Name> = config.groups.iter().map(|group| group.name.clone()).collect();
        let running: HashMap<Name, _> = saved
            .iter()
            .flat_map(|saved| saved.groups.iter().map(|held| (held.group.clone(), held.epoch)))
            .collect();
        let cluster = match saved {
            Some(saved) => {
                // The keeper and the other nodes still use the earlier daemon's timing.
                let cautious = || cautious_timing(config.timing, saved.deadline.since(now));
                let recorded = file.timing();
                let timing = recorded.or_else(|| lasting.then(cautious)).unwrap_or(config.timing);
                lease.resume(recorded.unwrap_or(config.timing).hold);
                network.arm(saved.deadline);
                let mut cluster = Cluster::resume(Config { timing, ..config.clone() }, saved, now);
                cluster.configure(now, config);
                cluster
            }
            None => Cluster::new(config, now),
        };
        let (heard, hearing) = unbounded_channel();
        let (read, reading) = unbounded_channel();
        let (keeper, leasing) = (os.keeper(), lease.events());
        let cleaning = Arc::new(RwLock::new(()));
        let means = Means {
            cleaning: cleaning.clone(),
            node: node.clone(),
            os: os.clone(),
            lease: lease.clone(),
            network: network.clone(),
            kernel: kernel.clone(),
            run,
            events: heard.clone(),
        };
        let mut jobs = JoinSet::new();
        let mut lives = HashMap::new();
        for group in groups {
            let (life, tell) = Life::begin(&group, means.clone(), running.get(&group).copied());
            jobs.spawn(life);
            lives.insert(group, tell);
        }
        let view = Arc::new(ArcSwap::from_pointee(cluster.view()));
        let timing = Arc::new(ArcSwap::from_pointee(cluster.timing()));
        shared.review_changes_by(Box::new(Changes {
            site,
            lease: lease.clone(),
            network: network.clone(),
            view: view.clone(),
            timing: timing.clone(),
        }));
        let task = Task {
            cleaning,
            cluster,
            effects: Vec::new(),
            node,
            timing,
            kernel,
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
            lives,
            jobs,
            heard,
            hearing,
            read,
            reading,
            reads: false,
            watch: None,
            leasing,
            news,
            asked: HashMap::new(),
            last_request: 0,
            view: view.clone(),
            left: false,
        };
        (task, view)
    }

    /// Runs the loop until this node has left the cluster.
    pub(super) async fn run(mut self, mut asks: UnboundedReceiver<Ask>, looks: AgentChecks) {
        self.jobs.spawn(looks.go_on());
        // An earlier release may have accepted other addresses without using them.
        self.update_network();
        self.turn(Event::Tick);
        let mut address_check = tokio::time::interval(ADDRESS_CHECK);
        address_check.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while !self.left {
            tokio::select! {
                biased;
                Some(event) = self.leasing.recv() => self.hear_lease(event),
                Some(event) = self.hearing.recv() => self.turn(event),
                Some(snapshot) = self.reading.recv() => self.hear_register(snapshot),
                watched = next(&mut self.watch) => self.hear_store(watched),
                Some(news) = self.news.recv() => self.hear_kernel(news),
                Some(ask) = asks.recv() => self.hear_request(ask),
                Some(done) = self.jobs.join_next() => hear_job(done),
                () = until(self.cluster.next_deadline()) => self.turn(Event::Tick),
                _ = address_check.tick() => self.note_network(self.network.restore()),
            }
        }
        // The daemon exits as soon as it has the response, which would kill hooks that are still running.
        let _idle = self.cleaning.write().await;
        for (_, asked) in self.asked.drain() {
            if let Asked::Leaver(answer) = asked {
                // The caller may have gone away.
                let _ = answer.send(Ok(()));
            }
        }
    }

    /// Passes one input event to the engine and carries out the effects.
    fn turn(&mut self, event: Event) {
        let mut effects = std::mem::take(&mut self.effects);
        self.cluster.handle(clock::lasting(), clock::wall(), event, &mut effects);
        self.follow_timing();
        match self.saved.write(self.keeper, self.cluster.saved(), self.cluster.timing()) {
            Ok(false) => {}
            Ok(true) => {
                let text = "the cluster state for the next daemon can be saved again";
                self.note("kept_again", text.to_owned());
            }
            Err(error) => {
                let text = format!("cannot save the cluster state for the next daemon: {error}");
                self.note("not_kept", text);
            }
        }
        let told = effects.iter().any(|effect| matches!(effect, Effect::Fact(_)));
        effects.drain(..).for_each(|effect| self.carry_out(effect));
        self.effects = effects;
        if told {
            self.record.keep();
        }
        self.view.store(Arc::new(self.cluster.view()));
    }

    /// Passes a change of the timing in effect on to everything that depends on it.
    fn follow_timing(&self) {
        let timing = self.cluster.timing();
        if **self.timing.load() != timing {
            self.timing.store(Arc::new(timing));
            self.lease.resume(timing.hold);
            self.lease.set_watchdog_timeout(timing.wait.saturating_sub(timing.hold));
            self.store.set_beat(timing.beat);
        }
    }

    fn update_network(&self) {
        self.note_network(self.network.update(failovers(&self.kernel.heads())));
    }

    fn note_network(&self, events: Vec<(Name, String)>) {
        for (group, text) in events {
            self.record.fact(FactLine::note(clock::wall(), 0, &group, 0, "network_mended", text));
            self.record.keep();
        }
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Read => self.read_register(),
            Effect::Commit { id, transaction, beat } => {
                let answer = self.store.commit(transaction, beat);
                self.later(async move { Event::Answered { id, answer: answer.await } });
            }
            Effect::Raise { id, beyond } => {
                let answer = self.store.raise(beyond);
                self.later(async move { Event::Answered { id, answer: answer.await } });
            }
            Effect::Lengthen { term, hold } => self.lease.lengthen(term, hold),
            Effect::Begin { term } => {
                if let Err(error) = self.lease.begin(term, self.cluster.timing().hold) {
                    self.note("unguarded", format!("cannot enforce the lease: {error}"));
                    self.hear_later(Event::Unguarded);
                }
            }
            Effect::Arm { term, number, deadline } => {
                self.network.arm(deadline);
                self.note_network(self.network.restore());
                self.lease.arm(term, number, deadline);
            }
            Effect::End { term } => {
                self.kernel.term_over();
                self.lease.end(term);
                self.network.expire();
            }
            Effect::Start { group, epoch, term } => self.tell_life(&group, Word::Start { epoch, term }),
            Effect::Keep { group, epoch } => self.tell_life(&group, Word::Keep { epoch }),
            Effect::Stop { group, epoch } => self.tell_life(&group, Word::Stop { epoch }),
            Effect::Probe { group } => self.probe(group),
            Effect::Prepare { group, epoch } => self.prepare(group, epoch),
            Effect::Fence { node, groups } => self.fence(node, &groups),
            Effect::Reply { id, result } => match self.asked.remove(&id) {
                Some(Asked::Leaver(answer)) if result.is_ok() => {
                    self.asked.insert(id, Asked::Leaver(answer));
                }
                // The caller may have gone away.
                Some(Asked::Somebody(answer) | Asked::Leaver(answer)) => drop(answer.send(result)),
                Some(Asked::Nobody) | None => {}
            },
            Effect::Left => self.left = true,
            Effect::Fact(fact) => {
                self.mail.tell(&fact);
                self.tell(&fact);
            }
        }
    }

    /// Runs the `probe` command, which checks whether a group could run on this node.
    fn probe(&mut self, group: Name) {
        let plans = self.kernel.heads();
        let own = failovers(&plans).find(|failover| failover.group.name == group);
        let probe: Vec<Vec<String>> = own.and_then(|failover| failover.probe.clone()).into_iter().collect();
        let (os, name) = (self.os.clone(), format!("+probe-{group}"));
        self.later(async move {
            let result = command::succeed(&os, &name, &probe, PROBE_TIMEOUT).await.map_err(|(_, why)| why);
            Event::Probed { group, result }
        });
    }

    /// Runs the `before_move` commands while the group keeps running.
    fn prepare(&mut self, group: Name, epoch: Epoch) {
        let plans = self.kernel.heads();
        let own = failovers(&plans).find(|failover| failover.group.name == group);
        let commands = own.map(|failover| failover.before_move.clone()).unwrap_or_default();
        let (os, name) = (self.os.clone(), format!("+before_move-{group}"));
        self.later(async move {
            let done = command::succeed(&os, &name, &commands, HOOK_TIMEOUT).await;
            let result = done.map_err(|(command, why)| format!("before_move: {command}: {why}"));
            Event::Prepared { group, epoch, result }
        });
    }

    /// Fences `node` with the agents of these groups, without duplicates.
    fn fence(&mut self, node: Name, groups: &[Name]) {
        let plans = self.kernel.heads();
        let of_groups = failovers(&plans).filter(|failover| groups.contains(&failover.group.name));
        let mut agents: Vec<Agent> = Vec::new();
        for agent in of_groups.flat_map(|failover| &failover.agents) {
            if !agents.contains(agent) {
                agents.push(agent.clone());
            }
        }
        let (os, heard, record) = (self.os.clone(), self.heard.clone(), self.record.clone());
        self.jobs.spawn(async move {
            let cut = fence::cut(&os, &node, &agents).await;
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
    fn later(&mut self, outcome: impl Future<Output = Event> + Send + 'static) {
        let heard = self.heard.clone();
        self.jobs.spawn(async move {
            // Sending fails only if the task has exited.
            let _ = heard.send(outcome.await);
        });
    }

    /// Reads the cluster state in the background, retrying until it succeeds. A watch starts from the result.
    ///
    /// The engine repeats its request until it has a snapshot, so this does not start a second read while one
    /// is in progress.
    fn read_register(&mut self) {
        self.watch = None;
        if std::mem::replace(&mut self.reads, true) {
            return;
        }
        let (store, read, record) = (self.store.clone(), self.read.clone(), self.record.clone());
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

    fn hear_register(&mut self, Snapshot { revision, entries }: Snapshot) {
        self.reads = false;
        self.watch = Some(self.store.watch(revision));
        self.turn(Event::Read { revision, entries });
    }

    fn hear_store(&mut self, watched: Option<Watched>) {
        match watched {
            Some(Watched::Changed { revision, changes }) => self.turn(Event::Changed { revision, changes }),
            Some(Watched::Lost) | None => {
                self.watch = None;
                self.turn(Event::Lost);
            }
        }
    }

    fn hear_lease(&mut self, event: LeaseEvent) {
        match event {
            LeaseEvent::Began { means, .. } if !means.real_time => {
                self.cluster.may_last(means.lengthens);
                let text = "the keeper has no real-time priority: on a busy host it may kill a group too late when the lease expires";
                self.note("kills_late", text.to_owned());
            }
            LeaseEvent::Began { means, .. } => self.cluster.may_last(means.lengthens),
            LeaseEvent::NoWatchdog(why) => self.note("kills_late", why),
            LeaseEvent::Armed { number, refused, .. } => {
                if let Some(refused) = refused {
                    self.mend(refused);
                }
                self.turn(Event::Armed { number });
            }
            LeaseEvent::Fired { term, ahead, .. } => {
                self.over();
                if !ahead.is_zero() {
                    let ahead = u64::try_from(ahead.as_millis()).unwrap_or(u64::MAX);
                    self.turn(Event::ClockSet { ahead });
                }
                self.turn(Event::Fired { term });
            }
            LeaseEvent::Unguarded => self.turn(Event::Unguarded),
        }
    }

    /// Restores the addresses and the gate after the kernel has refused a renewal, which means that another
    /// program has removed them.
    fn mend(&self, refused: Refusal) {
        let Refusal { messages, errno } = refused;
        let why = std::io::Error::from_raw_os_error(errno);
        self.note_network(self.network.restore());
        let text = match self.network.mend_gate() {
            Ok(false) => return,
            Ok(true) => format!("{messages} parts of the gate were missing ({why}) and have been restored"),
            Err(error) => {
                format!("{messages} parts of the gate were missing ({why}) and cannot be restored: {error}")
            }
        };
        self.note("network_mended", text);
    }

    /// Tells the network and all runners that the lease has ended.
    fn over(&mut self) {
        self.network.expire();
        for life in self.lives.values() {
            // A runner exits only together with this task.
            let _ = life.send(Word::Over);
        }
    }

    fn hear_kernel(&mut self, news: News) {
        match news.what {
            Happening::Wanted { by } => {
                tracing::info!(group = %news.group, by = %by.by, "wanted up");
                self.ask(Request::Start { group: news.group }, Asked::Nobody);
            }
            Happening::Replanned => {
                let plans = self.kernel.heads();
                let config = config(&self.node, &plans, self.after, &self.settings);
                self.cluster.configure(clock::lasting(), config);
                self.turn(Event::Tick);
                self.update_network();
            }
            _ => {
                let group = news.group.clone();
                self.tell_life(&group, Word::Tree(news));
            }
        }
    }

    fn hear_request(&mut self, Ask { request, answer }: Ask) {
        fail_on_purpose();
        let asked = match request {
            Request::Leave => Asked::Leaver(answer),
            _ => Asked::Somebody(answer),
        };
        self.ask(request, asked);
    }

    fn ask(&mut self, request: Request, asked: Asked) {
        self.last_request += 1;
        let id = ReqId(self.last_request);
        self.asked.insert(id, asked);
        self.turn(Event::Request { id, request });
    }

    fn tell_life(&self, group: &Name, word: Word) {
        if let Some(life) = self.lives.get(group) {
            // A runner exits only together with this task.
            let _ = life.send(word);
        }
    }

    /// Queues an input event for a later turn.
    fn hear_later(&self, event: Event) {
        // This task holds the receiver, so sending cannot fail.
        let _ = self.heard.send(event);
    }

    fn tell(&self, fact: &Fact) {
        for line in messages::lines(fact, &self.node, clock::wall(), 0) {
            self.record.fact(line);
        }
    }

    fn note(&self, kind: &str, text: String) {
        self.record.fact(FactLine::note(clock::wall(), 0, "", 0, kind, text));
        self.record.keep();
    }
}

/// Sleeps until `deadline`, or forever if there is none.
async fn until(deadline: Option<Time>) {
    match deadline {
        Some(at) => tokio::time::sleep(at.since(clock::lasting())).await,
        None => pending().await,
    }
}

async fn next(watch: &mut Option<UnboundedReceiver<Watched>>) -> Option<Watched> {
    match watch {
        Some(watch) => watch.recv().await,
        None => pending().await,
    }
}

/// Panics if an end-to-end test asks for it. This does nothing in a release build.
fn fail_on_purpose() {
    #[cfg(debug_assertions)]
    if std::env::var("WOODWARD_DEBUG_PANIC").is_ok_and(|at| at == "cluster") {
        panic!("a fault on purpose");
    }
}

/// Resumes the panic of a job that has panicked.
fn hear_job(done: Result<(), JoinError>) {
    if let Err(error) = done
        && error.is_panic()
    {
        resume_unwind(error.into_panic());
    }
}
