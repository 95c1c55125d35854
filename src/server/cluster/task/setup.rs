//! Builds the event loop, from the state that an earlier daemon saved if there is one.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arc_swap::ArcSwap;
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::JoinSet;
use woodward_engine::Time;
use woodward_engine::cluster::{Cluster, Config, Name, Saved, Timing, View};
use woodward_host::os::clock;
use woodward_host::os::failover::lease::Lease;
use woodward_host::record::Record;
use woodward_runtime::Handle;
use woodward_runtime::changes::release::Releases;

use super::Task;
use super::parts::{Checks, Requests, Runners, StateReads, StoredFiles};
use crate::cluster::changes::Changes;
use crate::cluster::deaths::Deaths;
use crate::cluster::failsafe::Failsafe;
use crate::cluster::links::Links;
use crate::cluster::memory::Memory;
use crate::cluster::reporter::ProblemReporter;
use crate::cluster::runner::RunnerContext;
use crate::cluster::shutdown::EndedTermFile;
use crate::cluster::stops::StopsFile;
use crate::cluster::store::Store;
use crate::cluster::{Prepared, config};

/// Continues from the state that an earlier daemon saved. The keeper and the other nodes still use
/// that daemon's timing, which is `recorded` if it saved that too.
fn resume(
    config: Config,
    saved: Saved,
    recorded: Option<Timing>,
    lease: &Lease,
    now: Time,
) -> Cluster {
    let timing = recorded.unwrap_or(config.timing);
    lease.resume(timing.hold);
    let mut cluster = Cluster::resume(Config { timing, ..config.clone() }, saved, now);
    cluster.configure(now, config);
    cluster
}

impl Task {
    /// Returns the task and the view that it publishes.
    pub(in crate::cluster) fn new(
        prepared: Prepared,
        dispatcher: Handle,
        record: Record,
        store: Arc<dyn Store>,
        reporter: ProblemReporter,
    ) -> (Task, Arc<ArcSwap<View>>) {
        let now = clock::boottime();
        let lasting = prepared.lease.found().is_some_and(|found| found.means.lengthens);
        let Prepared {
            node,
            os,
            lease,
            run,
            after,
            settings,
            saved,
            file,
            network,
            group_updates,
            ..
        } = prepared;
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
        let (finished_sender, finished) = unbounded_channel();
        let keeper = os.keeper();
        let lease_events = lease.events();
        let runner_context = RunnerContext {
            late_hooks_lock: Arc::default(),
            unfinished: Arc::default(),
            finished: finished_sender,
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

        let stops = StopsFile::open(&runner_context, cluster.saved().is_some());
        cluster.resume_stops(stops.get());
        let memory =
            Memory::open(&runner_context, prepared.etcd.clone(), cluster.saved().is_some());
        memory.remind(&mut cluster);
        memory.resume_mounts(&mut cluster);
        let ended_term = EndedTermFile::open(&runner_context, cluster.saved().is_some());
        cluster.resume_ended_term(ended_term.ended);

        let mut runners = Runners::new(runner_context, finished);
        for group in &names {
            runners.launch(group, running.get(group).copied(), &mut jobs);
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

        let reads = StateReads::new(store.clone());
        let task = Task {
            cluster,
            effects: Vec::new(),
            node,
            timing,
            dispatcher,
            record,
            store,
            reporter,
            os,
            lease,
            network,
            after,
            settings,
            files: StoredFiles { keeper, saved: file, stops, memory, ended_term },
            trials: super::trials::Trials::new(),
            releases: Releases::default(),
            checks: Checks::new(prepared.etcd),
            deaths: Deaths::default(),
            is_cut_off,
            runners,
            jobs,
            event_sender,
            event_receiver,
            reads,
            links: Links::default(),
            failsafe,
            lease_events,
            group_updates,
            requests: Requests::default(),
            handovers: HashMap::new(),
            view: view.clone(),
            has_left: false,
        };
        (task, view)
    }
}
