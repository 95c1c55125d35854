//! Watches a tree until a change has succeeded or failed.

use std::collections::HashSet;

use tokio::sync::oneshot;
use woodward_engine::Reply;
use woodward_engine::effect::ErrorKind;
use woodward_host::record::Line;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::state::ChildState;
use woodward_host::record::view::State;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

use super::machine::{Cause, ChangeFault, ChangeInput, ChangeResult, Machine, Subject};
use super::{Changes, Update};
use crate::apply::{Forecast, Reload, What};
use crate::verdict::waiting::describe;
use crate::verdict::{
    self, Announcer, GRACE, Goal, Judge, Phase, Proof, Retries, Unmet, is_below_any,
};

/// How many lines of output a failed start is reported with.
const LAST_LINES: usize = 10;

/// What to watch.
pub(super) struct Watch {
    pub subject: Subject,
    /// The forecast, and the engine's reply. A revision that an earlier daemon has switched has
    /// neither.
    pub reload: Reload,
    /// The highest generation before the change. Higher ones were started by it.
    pub last_generation: u64,
    /// Whether to also wait for services that an earlier change started and that have not come up.
    pub includes_unfinished: bool,
    /// Whether only the restart limits judge the services.
    pub skips_trials: bool,
}

impl Watch {
    pub(super) fn resumed(tree: String, number: u64) -> Watch {
        let reload = Reload { forecast: Forecast::new(tree, Vec::new()), done: None };
        Watch {
            subject: Subject::Revision(number),
            reload,
            last_generation: 0,
            includes_unfinished: true,
            skips_trials: false,
        }
    }
}

pub(super) fn interrupted(why: &str) -> Option<ChangeResult> {
    Some(Err(ChangeFault::Interrupted(why.to_owned())))
}

impl From<&Unmet> for ChangeFault {
    fn from(unmet: &Unmet) -> ChangeFault {
        ChangeFault::NotUp {
            why: unmet.describe(""),
            history: unmet.history(),
            path: unmet.cause.path.clone(),
        }
    }
}

/// Waits for the engine's reply, if one is still to come, and returns the phase that follows it.
async fn next_phase(done: &mut Option<oneshot::Receiver<Reply>>) -> Phase {
    let Some(reply) = done else { return std::future::pending().await };
    let reply = reply.await;
    *done = None;

    match reply {
        // A later request, such as a new limit, has taken over what was left to do.
        Err(_) | Ok(Reply::Error(ErrorKind::Overtaken | ErrorKind::Noproc)) => Phase::Unanswered,
        Ok(_) => Phase::CarriedOut,
    }
}

/// Makes a judge wait for these paths too. Returns whether any of them is new.
fn include(judge: &mut Judge, paths: Vec<String>) -> bool {
    let children = &mut judge.goal.affected.children;
    let known = children.len();
    for path in paths {
        _ = children.entry(path).or_default();
    }
    children.len() > known
}

impl Changes {
    /// Watches a change in a task of its own, and reports the verdict to the machine.
    pub(super) fn watch(&self, watch: Watch) {
        let changes = self.clone();
        spawn(async move {
            let tree = watch.reload.forecast.tree.clone();
            let subject = watch.subject;
            let is_first_start = match subject {
                Subject::Revision(number) => changes
                    .revisions
                    .stored()
                    .revision(&tree, number)
                    .is_some_and(|it| it.configuration.cause == Cause::Run),
                Subject::Change(_) => false,
            };
            let verdict = if is_first_start {
                changes.watch_first_start(&tree, subject).await
            } else {
                changes.watch_change(watch).await
            };

            if let Some(verdict) = verdict {
                changes.feed(ChangeInput::Observed { tree, subject, verdict }).await;
            }
        });
    }

    /// Returns a failure for each unfinished deploy of a failover group that a new daemon has not
    /// adopted. A standby node finishes a deploy at once, so these services were killed with
    /// the lease before they had proved themselves.
    pub(super) fn fail_lost_deploys(&self, machine: &Machine) -> Vec<ChangeInput> {
        let mut events = Vec::new();
        for plan in self.runtime.plan_headers().iter().filter(|plan| plan.failover.is_some()) {
            let tree = plan.tree.id.to_string();
            let Some(ledger) = machine.ledgers.get(&tree) else { continue };
            if self.runtime.groups.epoch(&tree) != 0 {
                continue;
            }
            let why = format!(
                "the daemon was replaced during the deploy, and {tree} did not run here afterwards"
            );
            let fault = ChangeFault::NotUp { why: why.clone(), history: why, path: tree.clone() };
            for revision in ledger.revisions.iter().filter(|revision| revision.is_under_way()) {
                if !matches!(revision.configuration.cause, Cause::Run | Cause::Found) {
                    let subject = Subject::Revision(revision.number);
                    events.push(ChangeInput::Observed {
                        tree: tree.clone(),
                        subject,
                        verdict: Err(fault.clone()),
                    });
                }
            }
        }
        events
    }

    /// Returns the judge of the children that a change starts or restarts.
    fn judge_of(&self, watch: &Watch) -> Judge {
        let Reload { forecast, done } = &watch.reload;
        // A new daemon does not know whether there are trials. If there are, a failed start parks
        // the service.
        let has_retries = watch.skips_trials || done.is_none();
        let proof = if watch.skips_trials { Proof::Uptime } else { Proof::Trial };
        let mut goal = Goal {
            uptimes: self.runtime.uptimes(proof, &forecast.tree),
            retries: if has_retries { Retries::WithinLimits } else { Retries::None },
            last_generation: Some(watch.last_generation),
            grace: GRACE,
            ..Goal::default()
        };

        for path in
            forecast.paths.iter().filter(|path| matches!(path.what, What::Restart | What::Start))
        {
            let replaced = (!path.supervisor && path.generation != 0).then_some(path.generation);
            goal.affected.children.insert(path.path.clone(), replaced);
        }

        let mut judge =
            Judge::new(goal, if done.is_some() { Phase::Switching } else { Phase::Unanswered });
        if let Subject::Revision(number) = watch.subject
            && done.is_none()
        {
            include(&mut judge, self.started_by_revision(&forecast.tree, number));
        }
        judge
    }

    /// Returns the children that a revision has started under an earlier daemon, whose forecast is
    /// lost. The engine knows only those that are on trial.
    fn started_by_revision(&self, tree: &str, number: u64) -> Vec<String> {
        let facts = self.runtime.record.facts(tree);
        let switched = facts.iter().rposition(|fact| {
            fact.has_kind(EventKind::Applied) && fact.marks().revision == Some(number)
        });

        let mut tops = HashSet::new();
        let mut started = Vec::new();
        for fact in &facts[switched.unwrap_or(facts.len())..] {
            match fact.event_kind() {
                EventKind::StartedByApply | EventKind::RestartedByApply => {
                    _ = tops.insert(fact.path.clone())
                }
                EventKind::Starting if is_below_any(&fact.path, &tops) => {
                    started.push(fact.path.clone())
                }
                _ => {}
            }
        }

        started.extend(tops);
        started
    }

    /// Waits for the verdict on a change. Returns `None` if no verdict is needed any more.
    async fn watch_change(&self, watch: Watch) -> Option<ChangeResult> {
        let mut judge = self.judge_of(&watch);
        let Watch { subject, reload: Reload { forecast, mut done }, includes_unfinished, .. } =
            watch;
        let tree = &forecast.tree;
        let ports = if judge.goal.affected.children.is_empty() {
            None
        } else {
            self.runtime.begin_port_check(tree)
        };

        if self.runtime.applied.load().sources().iter().all(|source| source.id != *tree) {
            let is_removed = done.is_some() && next_phase(&mut done).await == Phase::CarriedOut;
            return if is_removed { Some(Ok(())) } else { interrupted("the daemon is stopping") };
        }

        // A standby node runs nothing, so it may never publish a view.
        let is_group = self.is_failover_group(tree);
        if !is_group || self.runtime.groups.epoch(tree) != 0 {
            self.runtime.wait_for_new_view(0).await;
        }

        let mut announcer = Announcer::start();
        let mut needs_unfinished = includes_unfinished;
        let mut has_run = false;
        let earlier_roll = self.cancelled_roll(tree);
        loop {
            if needs_unfinished || judge.phase == Phase::Unanswered {
                needs_unfinished = false;
                let Some(paths) = self.runtime.unfinished_paths(tree).await else {
                    return interrupted("the daemon is stopping");
                };
                include(&mut judge, paths);
            }

            let (verdict, mut wake) = self.runtime.assess(&mut judge, tree).await;
            if !self.revisions.stored().awaits(tree, subject) {
                return None;
            }

            if let Some((_, why)) =
                self.cancelled_roll(tree).filter(|it| Some(it) != earlier_roll.as_ref())
            {
                return interrupted(&why);
            }

            let root = self.root(tree);
            let runs =
                root.as_ref().is_some_and(|root| matches!(root.state, State::Starting | State::Up));
            if has_run && !runs {
                return interrupted("the tree was stopped");
            }
            has_run |= runs;

            let awaited = match verdict {
                verdict::Verdict::Pending { awaited, .. } => awaited,
                verdict::Verdict::Failed(unmet) => {
                    // A rollback may remove the service together with its output.
                    let lines = self.last_lines(&unmet.cause.path, unmet.generation()).await;
                    self.notify_followers(tree, subject, || {
                        Update::Output(tree.clone(), lines.clone())
                    });
                    return Some(Err(ChangeFault::from(&*unmet)));
                }
                verdict::Verdict::Met => {
                    // The children of a supervisor that an earlier change added are known once it
                    // has started.
                    if includes_unfinished
                        && include(
                            &mut judge,
                            self.runtime.unfinished_paths(tree).await.unwrap_or_default(),
                        )
                    {
                        continue;
                    }

                    let doubts =
                        match self.runtime.finish_port_check(ports, &judge.goal, tree).await {
                            Ok(doubts) => doubts,
                            Err((path, why)) => {
                                let history = why.clone();
                                return Some(Err(ChangeFault::NotUp { history, why, path }));
                            }
                        };
                    for port in &doubts {
                        self.notify_followers(tree, subject, || Update::Event(port.notice()));
                    }
                    return match root.as_ref().and_then(tree_down) {
                        Some(fault) if !is_group => Some(Err(fault)),
                        _ => Some(Ok(())),
                    };
                }
            };

            self.progress.waits_for.locked().insert(tree.clone(), awaited.to_string());
            if let Some(event) = announcer.event(tree, &awaited, &mut wake) {
                self.notify_followers(tree, subject, || Update::Event(event.clone()));
            }
            tokio::select! {
                phase = next_phase(&mut done) => judge.phase = phase,
                () = self.runtime.sleep(wake) => {}
            }
        }
    }

    fn notify_followers(&self, tree: &str, subject: Subject, update: impl Fn() -> Update) {
        match subject {
            Subject::Revision(number) => self.notify_all(tree, number, update),
            Subject::Change(id) => self.progress.notify(id, update()),
        }
    }

    /// Returns whether the cluster decides where a tree runs.
    pub(super) fn is_failover_group(&self, tree: &str) -> bool {
        self.runtime
            .plan_headers()
            .iter()
            .any(|plan| *plan.tree.id == *tree && plan.failover.is_some())
    }

    pub(super) fn root(&self, tree: &str) -> Option<ChildState> {
        self.runtime
            .states()
            .rows()
            .find(|child| child.path == tree)
            .map(std::borrow::Cow::into_owned)
    }

    /// Returns the last lines of one generation only, because the next one may already be writing.
    async fn last_lines(&self, path: &str, generation: u64) -> Vec<Line> {
        let path = [path.to_owned()];
        self.runtime.record.read_out(&path).await;
        let mut lines = self.runtime.record.lines(&path, usize::MAX);
        lines.retain(|line| line.generation == generation);
        woodward_host::record::masked_excerpt(
            &lines,
            LAST_LINES,
            self.runtime.plan_excerpt(&path[0]).as_deref(),
        )
    }
}

/// Returns the fault of a tree that is down although no operator has stopped it.
pub(super) fn tree_down(root: &ChildState) -> Option<ChangeFault> {
    let is_down =
        matches!(root.state, State::Parked | State::Stopped) && !root.is_stopped_by_operator();
    is_down.then(|| ChangeFault::TreeDown(describe(root)))
}
