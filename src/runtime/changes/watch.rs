//! Watches a tree until a change has succeeded or failed.

use std::time::Duration;

use tokio::task::spawn;
use tokio::time::{Instant, sleep, timeout};
use woodward_engine::Reply;
use woodward_engine::effect::ErrorKind;

use super::Update;
use super::machine::{Cause, Event, Fault, Machine, Subject, Verdict};
use super::progress::{ApplyExpectations, Progress, is_stopped_by_hand};
use crate::record::Line;
use crate::record::format::is_within;
use crate::runtime::Handle;
use crate::runtime::apply::{Forecast, Reload};
use crate::runtime::view::{Kind, Row, State, View};
use crate::runtime::waiting::describe;
use crate::util::sync::Locked;

/// How often the state of the services is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The interval for a change that has taken longer than [`SLOW_AFTER`].
const SLOW_INTERVAL: Duration = Duration::from_millis(200);
const SLOW_AFTER: Duration = Duration::from_secs(10);
/// How many lines of output a failed start is reported with.
const LAST_LINES: usize = 10;

/// What to watch.
pub(super) struct Watch {
    pub subject: Subject,
    /// The forecast, and the engine's reply. A revision that an earlier daemon has switched has neither.
    pub reload: Reload,
    /// The highest generation before the change. Higher ones were started by it.
    pub last_generation: u64,
    /// Whether to also wait for services that an earlier change started and that have not come up.
    pub includes_unfinished: bool,
}

impl Watch {
    pub(super) fn resumed(tree: String, number: u64) -> Watch {
        let reload = Reload { forecast: Forecast { tree, paths: Vec::new(), digest: None }, done: None };
        Watch { subject: Subject::Revision(number), reload, last_generation: 0, includes_unfinished: true }
    }
}

fn interrupted(why: &str) -> Option<Verdict> {
    Some(Err(Fault::Interrupted(why.to_owned())))
}

/// Returns whether a row is that of a service or one-shot in `tree`. Scheduled jobs come and go by themselves.
fn is_service_of(row: &Row, tree: &str) -> bool {
    row.kind != Kind::Supervisor && row.schedule().is_none() && is_within(&row.path, tree)
}

/// Evaluates a change for which the engine will send no reply. It counts as carried out once the tree is at rest.
fn progress_without_reply(expected: &ApplyExpectations<'_>, view: &View, tree: &str) -> Progress {
    let is_busy = |row: &Row| {
        is_service_of(row, tree)
            && (matches!(row.state, State::Starting | State::Stopping) || row.delay().is_some())
    };
    expected.progress(view, !view.rows().any(is_busy))
}

impl Handle {
    /// Watches a change in a task of its own, and reports the verdict to the machine.
    pub(super) fn watch(&self, watch: Watch) {
        let handle = self.clone();
        spawn(async move {
            let (tree, subject) = (watch.reload.forecast.tree.clone(), watch.subject);
            let is_first_start = matches!(subject, Subject::Revision(number)
                if handle.changes.stored().revision(&tree, number).is_some_and(|it| it.configuration.cause == Cause::Run));
            let verdict = match is_first_start {
                true => handle.judge_start(&tree, subject).await,
                false => handle.judge(watch).await,
            };
            if let Some(verdict) = verdict {
                handle.feed(Event::Observed { tree, subject, verdict }).await;
            }
        });
    }

    /// Returns a failure for each unfinished deploy of a failover group that a new daemon has not adopted. A standby node
    /// finishes a deploy at once, so these services were killed with the lease before they had proved themselves.
    pub(super) fn fail_lost_deploys(&self, machine: &Machine) -> Vec<Event> {
        let mut events = Vec::new();
        for plan in self.plan_headers().iter().filter(|plan| plan.failover.is_some()) {
            let tree = plan.tree.id.to_string();
            let Some(ledger) = machine.ledgers.get(&tree).filter(|_| self.groups.epoch(&tree) == 0) else {
                continue;
            };
            let why =
                format!("the daemon was replaced during the deploy, and {tree} did not run here afterwards");
            let fault = Fault::NotUp { why: why.clone(), history: why, path: tree.clone() };
            for revision in ledger.revisions.iter().filter(|revision| revision.is_under_way()) {
                if !matches!(revision.configuration.cause, Cause::Run | Cause::Found) {
                    let subject = Subject::Revision(revision.number);
                    events.push(Event::Observed { tree: tree.clone(), subject, verdict: Err(fault.clone()) });
                }
            }
        }
        events
    }

    /// Waits until the forecast is fulfilled or can no longer be fulfilled. Returns `None` if no verdict is needed any more.
    async fn judge(&self, watch: Watch) -> Option<Verdict> {
        let Watch { subject, reload: Reload { forecast, mut done }, last_generation, includes_unfinished } =
            watch;
        let tree = &forecast.tree;
        let is_removed = self.applied.load().sources().iter().all(|source| source.id != *tree);
        let plan = self.plan_headers().into_iter().find(|plan| *plan.tree.id == **tree);
        let mut expected = ApplyExpectations::new(&forecast, plan.as_deref(), last_generation);
        let (began, mut is_carried_out, mut has_run) = (Instant::now(), false, false);
        let mut needs_unfinished = includes_unfinished;
        loop {
            if needs_unfinished {
                let Some(paths) = self.unfinished_paths(tree).await else {
                    return interrupted("the daemon is stopping");
                };
                expected.add(paths);
            }
            let interval = if began.elapsed() < SLOW_AFTER { POLL_INTERVAL } else { SLOW_INTERVAL };
            match done.as_mut() {
                Some(reply) => {
                    if let Ok(reply) = timeout(interval, reply).await {
                        // A later request, such as a new limit, has taken over what was left to do.
                        is_carried_out = !matches!(
                            reply,
                            Err(_) | Ok(Reply::Error(ErrorKind::Overtaken | ErrorKind::Noproc))
                        );
                        done = None;
                    }
                }
                None => sleep(interval).await,
            }
            let has_no_reply = done.is_none() && !is_carried_out;
            needs_unfinished = has_no_reply;
            if !self.changes.stored().awaits(tree, subject) {
                return None;
            }
            let view = self.view();
            let runs = view.row(tree).is_some_and(|root| matches!(root.state, State::Starting | State::Up));
            if is_removed {
                match (is_carried_out, has_no_reply) {
                    (true, _) => return Some(Ok(())),
                    (_, true) => return interrupted("the daemon is stopping"),
                    _ => continue,
                }
            } else if has_run && !runs {
                return interrupted("the tree was stopped");
            }
            has_run |= runs;
            // A standby node runs nothing, so it may never publish a view.
            let is_standby =
                plan.as_ref().is_some_and(|plan| plan.failover.is_some()) && self.groups.epoch(tree) == 0;
            let progress = match has_no_reply {
                _ if view.version == 0 && !is_standby => continue,
                true => progress_without_reply(&expected, &view, tree),
                false => expected.progress(&view, is_carried_out),
            };
            match progress {
                // The children of a supervisor that an earlier change added are known only once it has started.
                Progress::Done
                    if includes_unfinished
                        && expected.add(self.unfinished_paths(tree).await.unwrap_or_default()) => {}
                Progress::Done => return Some(Ok(())),
                Progress::Waiting(what) => drop(self.changes.waits_for.locked().insert(tree.clone(), what)),
                Progress::TreeDown(why) => return Some(Err(Fault::TreeDown(why))),
                Progress::Failed { why, history, path, generation } => {
                    // A rollback may remove the service together with its output.
                    let lines = self.last_lines(&path, generation).await;
                    let output = || Update::Output(tree.clone(), lines.clone());
                    match subject {
                        Subject::Revision(number) => self.changes.notify_all(tree, number, output),
                        Subject::Change(id) => self.changes.notify(id, output()),
                    }
                    return Some(Err(Fault::NotUp { why, history, path }));
                }
            }
        }
    }

    /// Waits for the start of a tree by `woodward run`, whose services are not on trial. It reads the compact view,
    /// because the tree may have thousands of services.
    async fn judge_start(&self, tree: &str, subject: Subject) -> Option<Verdict> {
        if self.plan_headers().iter().any(|plan| *plan.tree.id == *tree && plan.failover.is_some()) {
            // The cluster decides whether the tree runs here.
            return Some(Ok(()));
        }
        let mut has_run = false;
        while self.changes.stored().awaits(tree, subject) {
            let view = self.view.load_full();
            let root = view.rows().find(|row| row.path == tree).map(std::borrow::Cow::into_owned);
            match root.as_ref().map(|root| (root, root.state)) {
                Some((_, State::Up)) => {
                    let services = || view.rows().filter(|row| is_service_of(row, tree));
                    if let Some(row) = services().find(|row| row.state == State::Parked) {
                        let history =
                            format!("{} failed ({})", row.path, row.reason.as_deref().unwrap_or("parked"));
                        return Some(Err(Fault::NotUp {
                            why: describe(&row),
                            history,
                            path: row.path.clone(),
                        }));
                    }
                    if !services().any(|row| matches!(row.state, State::Starting | State::Backoff)) {
                        return Some(Ok(()));
                    }
                }
                Some((root, State::Stopped)) if is_stopped_by_hand(root) => {
                    return if has_run { interrupted("the tree was stopped") } else { Some(Ok(())) };
                }
                Some((root, State::Parked | State::Stopped)) => {
                    return Some(Err(Fault::TreeDown(describe(root))));
                }
                _ => {}
            }
            has_run |= root.is_some();
            let version = view.version;
            drop(view);
            // A revision that is superseded meanwhile is noticed with the next view.
            self.wait_for_new_view(version).await;
        }
        None
    }

    /// Returns the last lines of one generation only, because the next one may already be writing.
    async fn last_lines(&self, path: &str, generation: u64) -> Vec<Line> {
        let path = [path.to_owned()];
        self.record.read_out(&path).await;
        let lines = self.record.lines(&path, usize::MAX);
        let own: Vec<_> = lines.iter().filter(|line| line.generation == generation).collect();
        own[own.len().saturating_sub(LAST_LINES)..].iter().map(|line| (***line).clone()).collect()
    }
}
