//! Carries out the engine's effects. Slow work runs in the background, and its result is another
//! input event.

use std::time::Duration;

use tokio::sync::oneshot;
use woodward_engine::ReqId;
use woodward_engine::cluster::register::Why;
use woodward_engine::cluster::{Effect, Epoch, Event, Fact, Name, Request};
use woodward_host::os::clock;
use woodward_host::record::events::kinds::EventKind;
use woodward_model::util::task::boxed;
use woodward_runtime::command;

use super::{Task, explains_silence};
use crate::cluster::runner::RunnerMessage;
use crate::cluster::store::StoreError;
use crate::cluster::{deferral, failovers, fence, fence_agents};

/// The delay before a failed read of the cluster state is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// How long the probe of a group may take.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

impl Task {
    pub(super) fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Read => self.read_cluster_state(),
            Effect::Commit { id, transaction, beat } => {
                let answer = self.store.commit(transaction, beat);
                self.spawn_event(async move { Event::Answered { id, answer: answer.await } });
            }
            Effect::Raise { id, beyond } => {
                self.files.memory.carry_orders_over();
                let answer = self.store.raise(beyond);
                self.spawn_event(async move { Event::Answered { id, answer: answer.await } });
            }
            Effect::Lengthen { term, hold } => self.lease.lengthen(term, hold),
            Effect::Begin { term } => {
                if let Err(error) = self.lease.begin(term, self.cluster.timing().hold) {
                    self.record_note(
                        EventKind::Unguarded,
                        format!("cannot enforce the lease: {error}"),
                    );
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
                self.runners.send(&group, RunnerMessage::Start { epoch, term })
            }
            Effect::Keep { group, epoch } => {
                self.runners.send(&group, RunnerMessage::Keep { epoch })
            }
            Effect::Stop { group, epoch } => {
                self.runners.send(&group, RunnerMessage::Stop { epoch })
            }
            Effect::Probe { group } => self.probe(group),
            Effect::Prepare { group, epoch } => self.run_before_move(group, epoch),
            Effect::Fence { node, groups } => self.fence(node, &groups),
            Effect::Reply { id, result } => self.requests.reply(id, result),
            Effect::Left => self.has_left = true,
            Effect::Fact(fact) => {
                // The engine has discarded its copy, and other writers may make etcd's revision
                // catch up.
                if matches!(fact, Fact::StoreOlder { .. }) {
                    self.files.memory.remind(&mut self.cluster);
                }

                self.follow_start(&fact);
                let is_explained = |node: &Name| explains_silence(&self.cluster, node);
                for fact in self.deaths.filter(fact, clock::boottime(), is_explained) {
                    self.report(&fact);
                }
            }
        }
    }

    /// Runs the `probe` command, which checks whether a group could run on this node.
    fn probe(&mut self, group: Name) {
        let plans = self.dispatcher.plan_headers();
        let own = failovers(&plans).find(|failover| failover.group.name == group);
        let probe: Vec<Vec<String>> =
            own.and_then(|failover| failover.probe.clone()).into_iter().collect();
        let os = self.os.clone();
        let name = format!("+probe-{group}");
        self.spawn_event(async move {
            let result =
                command::run_all(&os, &name, &probe, PROBE_TIMEOUT).await.map_err(|(_, why)| why);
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

        // The engine withdraws a cancelled move or stop, but it cannot tell a cancelled drain from
        // a failed one.
        let drained = matches!(why, Some(Why::Drained(_))).then(|| self.node.clone());
        let events = self.event_sender.clone();
        let undrain = move || {
            if let Some(node) = drained.clone() {
                // The receiver is gone only when the daemon is exiting.
                let _ = events
                    .send(Event::Request { id: ReqId(0), request: Request::Undrain { node } });
            }
        };

        self.spawn_event(async move {
            let result = match why {
                Some(why) => {
                    deferral::prepare(
                        handles,
                        group.to_string(),
                        why,
                        stop,
                        commands,
                        wanted,
                        undrain,
                    )
                    .await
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
        let agents = fence_agents(of_groups);
        let os = self.os.clone();
        let events = self.event_sender.clone();
        let record = self.record.clone();
        self.jobs.spawn(boxed(async move {
            let cut = fence::power_off(&os, &node, &agents).await;
            let result = cut.as_ref().map(drop).map_err(String::clone);
            // Sending fails only if the task has exited.
            let _ = events.send(Event::Fenced { node: node.clone(), result });
            // Other nodes can take over while the node is switched on again.
            let again = cut.unwrap_or_default();
            if let Err(why) = fence::switch_on(&os, &node, &again).await {
                let text = format!("{node} was fenced but cannot be switched on again: {why}");
                record.note("", 0, EventKind::NodeStaysOff, text);
                record.flush_events();
            }
        }));
    }

    /// Runs `outcome` in the background and feeds its result to the loop as an input event.
    fn spawn_event(&mut self, outcome: impl Future<Output = Event> + Send + 'static) {
        let events = self.event_sender.clone();
        self.jobs.spawn(boxed(async move {
            // Sending fails only if the task has exited.
            let _ = events.send(outcome.await);
        }));
    }

    /// Queues an input event for a later turn.
    fn queue_event(&self, event: Event) {
        // This task holds the receiver, so sending cannot fail.
        let _ = self.event_sender.send(event);
    }

    /// Reads the cluster state in the background, retrying until it succeeds. A watch starts from
    /// the result.
    ///
    /// The engine repeats its request until it has a snapshot, so this does not start a second read
    /// while one is in progress.
    fn read_cluster_state(&mut self) {
        self.reads.watch.close();
        if self.reads.is_in_progress {
            return;
        }
        self.reads.is_in_progress = true;

        let store = self.store.clone();
        let snapshots = self.reads.snapshot_sender.clone();
        let record = self.record.clone();
        let mut refused = None;
        self.jobs.spawn(boxed(async move {
            loop {
                match store.read().await {
                    Ok(snapshot) => {
                        // Sending fails only if the task has exited.
                        let _ = snapshots.send(snapshot);
                        return;
                    }
                    Err(error @ StoreError::Refused { .. }) => {
                        let why = error.to_string();
                        if refused.as_ref() != Some(&why) {
                            record.note("", 0, EventKind::StoreRefused, why.clone());
                            record.flush_events();
                            refused = Some(why);
                        }
                    }
                    Err(error @ StoreError::Away { .. }) => {
                        tracing::info!(target: "woodward::cluster::task::effects", %error, "the cluster state has not been read from etcd")
                    }
                }

                tokio::time::sleep(RETRY_DELAY).await;
            }
        }));
    }
}
