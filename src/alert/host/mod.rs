//! Sends alerts about the problems of this host, with or without a cluster.
//!
//! Two pure state machines decide: `tracker` which problems are open, and `ledger` when a channel gets a message. This
//! module feeds them with the conditions that `status` shows and with `events`, and makes the delivery attempts.
//! `message` writes the text, and `store` keeps both machines for the next daemon.

mod events;
mod ledger;
mod message;
mod store;
#[cfg(test)]
mod tests;
mod tracker;

use std::path::PathBuf;
use std::time::Duration;

use tokio::sync::broadcast::error::RecvError;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet, spawn};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::Alerter;
use super::delivery::MAX_PAUSE;
use super::problems::Severity;
use super::transport::DeliveryError;
use crate::os::clock;
use crate::record::condition::Condition;
use crate::record::format::{is_within, printable};
use crate::record::kinds::FactKind;
use crate::runtime::Handle;
use crate::util::secrets::hide;
use events::EventReader;
use ledger::Item;
use store::{Store, Stored};
use tracker::{Label, Survey, Tracker};

/// The interval between surveys while something is wrong, and the longest delay after an event.
const TICK: Duration = Duration::from_secs(1);
/// The interval between surveys otherwise. Health checks change a condition without an event.
const IDLE_TICK: Duration = Duration::from_secs(5);
/// The interval in milliseconds at which counts and times are stored. Deliveries are stored at once.
const SAVE_EVERY: u64 = 60_000;
/// How long an exiting daemon waits at least for an attempt that is under way.
const LAST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of output lines that a message quotes for a problem.
const QUOTED_LINES: usize = 5;

/// A task that sends alerts until [`AlertWatcher::finish`] is called.
pub(crate) struct AlertWatcher {
    task: JoinHandle<()>,
    shutdown: oneshot::Sender<()>,
}

impl AlertWatcher {
    /// Continues with the problems that earlier daemons have left in the run state `run` or beside the history. At exit, an
    /// alert about a new critical problem is retried for `flush_within`.
    pub(crate) fn start(
        post: Alerter,
        runtime: Handle,
        run: PathBuf,
        flush_within: Duration,
    ) -> AlertWatcher {
        let (shutdown, ended) = oneshot::channel();
        let task = spawn(async move {
            let (store, stored) = Store::open(run, runtime.record().history_directory()).await;
            let mut watcher = Watcher::new(post, runtime, store, stored);
            watcher.run(ended).await;
            watcher.finish(flush_within).await;
        });
        AlertWatcher { task, shutdown }
    }

    /// Sends the remaining alerts before the daemon exits.
    pub(crate) async fn finish(self) {
        let _ = self.shutdown.send(());
        let _ = self.task.await;
    }
}

/// The delivery of a message through the channel with this index.
struct Attempt {
    channel: usize,
    items: Vec<Item>,
    result: Result<(), DeliveryError>,
    reached: Vec<String>,
}

/// The deliveries of one channel.
#[derive(Clone, Default)]
struct Progress {
    is_busy: bool,
    /// The news of the last failed message, and the email recipients that have it nevertheless.
    news: Vec<(String, Option<Label>)>,
    reached: Vec<String>,
}

struct Watcher {
    post: Alerter,
    runtime: Handle,
    store: Store,
    state: Stored,
    /// When this watcher started, on the monotonic clock and in the tracker's time.
    started: (Instant, u64),
    events: EventReader,
    progress: Vec<Progress>,
    attempts: JoinSet<Attempt>,
}

impl Watcher {
    fn new(post: Alerter, runtime: Handle, store: Store, mut state: Stored) -> Watcher {
        state.tracker.resume();
        let mut earlier = std::mem::take(&mut state.ledgers);
        for transport in post.channels.iter().map(|channel| &channel.transport) {
            let mut ledger = earlier.remove(transport.name()).unwrap_or_default();
            ledger.renews = transport.needs_reminders();
            state.ledgers.insert(transport.name().to_owned(), ledger);
        }
        let started = (Instant::now(), state.now + clock::wall().saturating_sub(state.wall));
        let progress = vec![Progress::default(); post.channels.len()];
        let (events, attempts) = (EventReader::default(), JoinSet::new());
        Watcher { post, runtime, store, state, started, events, progress, attempts }
    }

    fn now(&self) -> u64 {
        self.started.1 + self.started.0.elapsed().as_millis() as u64
    }

    async fn run(&mut self, mut ended: oneshot::Receiver<()>) {
        let mut facts = self.runtime.record().follow_facts();
        self.catch_up();
        let mut next = Instant::now();
        loop {
            tokio::select! {
                _ = &mut ended => return,
                () = sleep_until(next) => {
                    self.survey(false);
                    self.send(false);
                    next = Instant::now() + if self.state.tracker.is_idle() { IDLE_TICK } else { TICK };
                }
                Some(Ok(attempt)) = self.attempts.join_next() => self.complete(attempt),
                fact = facts.recv() => {
                    let now = self.now();
                    match fact {
                        Ok(fact) => self.events.read(&fact, now, &mut self.state.tracker),
                        Err(RecvError::Lagged(_)) => self.catch_up(),
                        Err(RecvError::Closed) => return,
                    }
                    next = next.min(Instant::now() + TICK);
                }
            }
        }
    }

    /// Reads the events in memory that have not been read yet. Earlier daemons have counted their own events.
    fn catch_up(&mut self) {
        let (facts, now) = (self.runtime.record().facts(""), self.now());
        let own = facts.iter().rposition(|fact| fact.is(FactKind::DaemonStarted)).unwrap_or(0);
        let mut uncounted = Tracker::default();
        for (at, fact) in facts.iter().enumerate() {
            self.events.read(fact, now, if at < own { &mut uncounted } else { &mut self.state.tracker });
        }
    }

    fn survey(&mut self, is_last: bool) {
        let tracker = &self.state.tracker;
        let is_wanted = |path: &str| tracker.follows(path) || self.events.knows(path);
        let Some((faults, conditions)) = self.runtime.faults_and_conditions(is_wanted) else { return };
        let mut survey = Survey { faults, conditions };
        self.events.complete(&mut survey, is_last);
        self.events.retain(|path| survey.conditions.contains_key(path) || tracker.follows(path));
        // The cluster reports a failover group that gave up, and moves it to another node.
        let groups = self.runtime.plan_headers();
        for group in groups.iter().filter(|plan| plan.failover.is_some() && self.post.is_in_cluster) {
            let group: &str = &group.tree.id;
            if survey.faults.iter().any(|fault| fault.path == group && fault.is_failure) {
                survey.faults.retain(|fault| !is_within(&fault.path, group));
                let within = survey.conditions.iter_mut().filter(|(path, _)| is_within(path, group));
                within.for_each(|(_, condition)| *condition = Condition::Stopped);
            }
        }
        let now = self.now();
        let Stored { tracker, ledgers, .. } = &mut self.state;
        let was_idle = tracker.is_idle();
        tracker.observe(now, &survey, is_last);
        tracker.forget(now, |key| ledgers.values().any(|ledger| ledger.has_announced(key)));
        if !was_idle && (tracker.is_idle() || now >= self.state.now + SAVE_EVERY) {
            self.save();
        }
    }

    fn save(&mut self) {
        (self.state.now, self.state.wall) = (self.now(), clock::wall());
        self.store.save(&self.state);
    }

    /// Starts an attempt on each idle channel whose message is due.
    fn send(&mut self, is_last: bool) {
        let (now, wall) = (self.now(), clock::wall());
        for (index, channel) in self.post.channels.clone().iter().enumerate() {
            let ledger = self.state.ledgers.get_mut(channel.transport.name());
            let Some(ledger) = ledger.filter(|_| !self.progress[index].is_busy) else { continue };
            let Some(items) = ledger.begin(now, &self.state.tracker, is_last) else { continue };
            let runbooks = self.runtime.runbooks();
            let context = message::Context {
                node: &self.post.settings.node,
                wall: &|at| wall.saturating_sub(now.saturating_sub(at)),
                lines: &|path| last_lines(&self.runtime, path),
                runbook: &|path| runbooks.get(path).cloned(),
                renews: ledger.renews,
            };
            let notification = message::write(&items, now, &context);
            let news = items.iter().filter(|item| item.is_news());
            let news: Vec<_> = news.map(|item| (item.key.clone(), item.after.clone())).collect();
            let has_news = !news.is_empty();
            let progress = Progress { is_busy: true, news, reached: Vec::new() };
            let before = std::mem::replace(&mut self.progress[index], progress);
            let mut reached =
                if before.news == self.progress[index].news { before.reached } else { Vec::new() };
            let (transport, health) = (channel.transport.clone(), channel.health.clone());
            self.attempts.spawn(async move {
                let result = transport.send(&notification, &mut reached).await.map(drop);
                health.note(result.as_ref().err());
                match &result {
                    Ok(()) => health.count_lost(notification.lost),
                    Err(why) => {
                        let (way, subject) = (transport.name(), &notification.subject);
                        tracing::warn!(way, subject, %why, "cannot deliver a message");
                    }
                }
                Attempt { channel: index, items, result, reached }
            });
            if has_news {
                self.save();
            }
        }
    }

    fn complete(&mut self, Attempt { channel, items, result, reached }: Attempt) {
        let (now, progress) = (self.now(), &mut self.progress[channel]);
        progress.is_busy = false;
        let Some(ledger) = self.state.ledgers.get_mut(self.post.channels[channel].transport.name()) else {
            return;
        };
        match result {
            Ok(()) => {
                ledger.accept(now, items);
                self.save();
            }
            Err(error) => {
                progress.reached = reached;
                let pause = if let DeliveryError::Busy(_, pause) = error { pause } else { Duration::ZERO };
                ledger.refuse(now, pause.min(MAX_PAUSE).as_millis() as u64);
            }
        }
    }

    async fn finish(mut self, flush_within: Duration) {
        self.runtime.wait_until_view_is_current().await;
        self.catch_up();
        self.survey(true);
        // A tree that gives up again and again is restarted without waiting for a channel that is down.
        let is_new = |problem: &tracker::Problem| {
            problem.is_open()
                && problem.label.severity == Severity::Critical
                && problem.opened >= self.started.1
        };
        let retry_for =
            if self.state.tracker.problems.values().any(is_new) { flush_within } else { Duration::ZERO };
        let (retry_until, deadline) =
            (Instant::now() + retry_for, Instant::now() + retry_for.max(LAST_ATTEMPT_TIMEOUT));
        if self.state.ledgers.values().any(|ledger| ledger.is_behind(&self.state.tracker)) {
            self.runtime.record().settled().await;
            self.send(true);
        }
        while Instant::now() < deadline {
            let next = deadline.min(Instant::now() + TICK);
            let has_succeeded = match timeout_at(next, self.attempts.join_next()).await {
                Ok(Some(Ok(attempt))) => {
                    let has_succeeded = attempt.result.is_ok();
                    self.complete(attempt);
                    has_succeeded
                }
                Ok(None) => {
                    let is_behind =
                        self.state.ledgers.values().any(|ledger| ledger.is_behind(&self.state.tracker));
                    if !is_behind || next >= retry_until {
                        break;
                    }
                    sleep_until(next).await;
                    false
                }
                _ => false,
            };
            if has_succeeded || Instant::now() < retry_until {
                self.send(true);
            }
        }
        if !self.state.tracker.is_idle() {
            self.save();
        }
        self.store.close().await;
    }
}

/// Returns the last lines of output at or below `path`, without secrets and control characters.
fn last_lines(runtime: &Handle, path: &str) -> Vec<String> {
    let plans = runtime.plan_headers();
    let secrets =
        plans.iter().find(|plan| is_within(path, &plan.tree.id)).map_or(&[][..], |plan| &plan.secrets);
    let lines = runtime.record().lines(&[path.to_owned()], QUOTED_LINES);
    lines.iter().map(|line| printable(&hide(secrets, &line.text)).into_owned()).collect()
}
