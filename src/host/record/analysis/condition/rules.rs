//! The rules that turn rows into conditions. `docs/concepts/states.md` lists them for
//! operators.
//!
//! The first pass goes down the tree, because a child that is down with its supervisor shares that
//! supervisor's condition. The second pass goes up, because a running supervisor is only as well as
//! its children.

use std::borrow::Cow;
use std::collections::HashMap;
use std::time::Duration;

use woodward_engine::Exit;

use super::Condition::{self, Degraded, Failed, Healthy, Starting, Stopped};
use super::{COMPLETED, Count, PROBLEM_AFTER, RUNNING, RowCondition};
use crate::record::format::{self, parent, span};
use crate::record::state::{Cause, ChildState, Hold, Moment, RootCause};
use crate::record::view::{Kind, State};

/// A service restarts often when its restart limit has counted this many restarts, or all that it
/// allows.
const MANY_RESTARTS: u32 = 3;
/// A single restart is never reported as frequent, however low the limit is.
const MIN_RESTARTS: u32 = 2;
/// A service whose failed runs are unknown no longer counts as restarting often after this uptime.
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// A supervisor, or a service that may not be healthy.
pub(super) struct Node<'a> {
    pub(super) row: Cow<'a, ChildState>,
    pub(super) parent: Option<usize>,
    services: Count,
    /// The nearest earlier sibling that is parked.
    parked_before: Option<usize>,
    /// The nearest earlier sibling that is starting, stopping or backing off.
    pub(super) active_before: Option<usize>,
    /// The latest child that is parked.
    pub(super) parked_child: Option<usize>,
    /// The latest child that is starting, stopping or backing off, so that waiting children may
    /// get their turn.
    pub(super) active_child: Option<usize>,
    /// The first child that is waiting.
    pub(super) waiting_child: Option<usize>,
    /// The first child that is down because of an operator's stop or hold.
    pub(super) stopped_child: Option<usize>,
    /// A stopped child that exceeded the restart limit.
    exhausted_child: Option<usize>,
    /// The time since any of its children, except for jobs, last changed its state.
    pub(super) quiet_for: Duration,
}

/// The children of whole trees, except for the services that are plainly healthy.
pub(super) struct Forest<'a> {
    pub(super) nodes: Vec<Node<'a>>,
    pub(super) by_path: HashMap<String, usize>,
    /// The verdicts of the first pass, by node index.
    pub(super) verdicts: Vec<RowCondition>,
    /// For each node, the node that explains its state.
    pub(super) roots: Vec<usize>,
    pub(super) now: Moment,
}

/// Rows that the verdict for another row depends on.
pub enum Input {
    /// The row with this path.
    Row(String),
    /// The children of the supervisor with this path.
    Children(String),
}

/// Returns the rows that the rules below read for the verdict of `row`, apart from its supervisor
/// and the descendants that it reports on. A verdict is the same in every part of a tree that has
/// these rows and their own inputs.
pub fn inputs(row: &ChildState) -> impl Iterator<Item = Input> + use<> {
    let for_state = match (row.state, row.cause()) {
        (State::Waiting, Some(Cause::WaitingFor { path })) => Some(Input::Row(path.clone())),
        (State::Waiting, _) => parent(&row.path).map(|above| Input::Children(above.to_owned())),
        (State::Starting | State::Stopping, _) if row.kind == Kind::Supervisor => {
            Some(Input::Children(row.path.clone()))
        }
        _ => None,
    };
    for_state.into_iter().chain(awaited_dependency(row).map(Input::Row))
}

impl<'a> Forest<'a> {
    /// Makes the first pass. Each supervisor must precede its children.
    pub(super) fn new(
        rows: impl IntoIterator<Item = Cow<'a, ChildState>>,
        now: Moment,
    ) -> Forest<'a> {
        let mut forest = Forest {
            nodes: Vec::new(),
            by_path: HashMap::new(),
            verdicts: Vec::new(),
            roots: Vec::new(),
            now,
        };

        let mut last_parent = None;
        for row in rows {
            // Siblings follow each other, which saves most lookups.
            last_parent = parent(&row.path).and_then(|path| {
                let same = last_parent.filter(|&at: &usize| forest.nodes[at].row.path == path);
                same.or_else(|| forest.by_path.get(path).copied())
            });
            forest.add(row, last_parent);
        }

        for at in 0..forest.nodes.len() {
            let verdict = forest.own_verdict(at);
            forest.verdicts.push(forest.overdue(at, &verdict).unwrap_or(verdict));
        }
        forest.roots = forest.find_roots();

        forest
    }

    /// Makes the second pass, and returns the verdicts by path.
    pub(super) fn into_verdicts(mut self) -> HashMap<String, RowCondition> {
        for at in 0..self.nodes.len() {
            if self.verdicts[at].condition != Healthy {
                self.verdicts[at].root = Some(Box::new(self.root_cause(self.roots[at])));
            }
        }
        self.degrade_dependents();
        self.roll_up();

        self.nodes.iter().map(|node| node.row.path.clone()).zip(self.verdicts).collect()
    }

    fn add(&mut self, row: Cow<'a, ChildState>, parent: Option<usize>) {
        let at = self.nodes.len();
        let mut active_before = None;
        let mut parked_before = None;
        if let Some(above) = parent.map(|parent| &mut self.nodes[parent]) {
            above.services += Count::for_row(&row);
            parked_before = above.parked_child;
            active_before = above.active_child;
            if row.job.is_none() {
                above.quiet_for = above.quiet_for.min(row.age(self.now));
            }

            match row.state {
                State::Parked => above.parked_child = Some(at),
                State::Starting | State::Stopping | State::Backoff => above.active_child = Some(at),
                State::Waiting => above.waiting_child = above.waiting_child.or(Some(at)),
                State::Stopped if row.is_stopped_by_operator() || row.held.is_some() => {
                    above.stopped_child = above.stopped_child.or(Some(at))
                }
                State::Stopped if has_exceeded_limit(&row) => above.exhausted_child = Some(at),
                _ => {}
            }
        }

        let is_plainly_healthy = row.kind != Kind::Supervisor
            && matches!(row.state, State::Up | State::Done)
            && row.restarts < MIN_RESTARTS
            && row.failing_since().is_none()
            && !(row.restarts > 0 && row.awaits_first_check())
            && row.schedule().is_none()
            && failing_checks(&row).is_none()
            && lost_provider(&row).is_none()
            && row.protection.is_none()
            && row.overdue_from().is_none()
            && checks_wait_for(&row).is_none()
            && excused_failure(&row).is_none();
        if !is_plainly_healthy {
            self.by_path.insert(row.path.clone(), at);
            self.nodes.push(Node {
                row,
                parent,
                services: Count::default(),
                parked_before,
                parked_child: None,
                active_before,
                active_child: None,
                waiting_child: None,
                stopped_child: None,
                quiet_for: Duration::MAX,
                exhausted_child: None,
            });
        }
    }

    /// Returns the verdict for a node without regard to its children.
    fn own_verdict(&self, at: usize) -> RowCondition {
        let row = &*self.nodes[at].row;
        match row.state {
            State::Done | State::Up if row.job_miss().or(row.job_skip()).is_some() => {
                RowCondition::new(Degraded, format!("It {}.", reason(row)))
            }
            State::Done | State::Up if row.schedule().is_some() => match row.job_failure() {
                Some(cause) => RowCondition::new(Failed, format!("Its last run failed: {cause}.")),
                None if row.state == State::Up => failing_protection(row)
                    .or_else(|| self.overdue_work(row))
                    .unwrap_or_else(|| RUNNING.clone()),
                None if row.next.is_some() => {
                    RowCondition::new(Healthy, "It is waiting for its next run.")
                }
                None => RowCondition::new(Healthy, "Its schedule has no future runs."),
            },
            State::Done => COMPLETED.clone(),
            State::Up => failing_protection(row)
                .or_else(|| failing_checks(row))
                .or_else(|| self.overdue_work(row))
                .or_else(|| lost_provider(row))
                .or_else(|| self.frequent_restarts(at))
                .unwrap_or_else(|| RUNNING.clone()),
            State::Starting if row.cause() == Some(&Cause::ExternalStopped) => {
                let provider = row.waits_for.as_deref().unwrap_or_default();
                RowCondition::new(
                    Stopped,
                    sentence("An operator has stopped its provider", provider),
                )
            }
            State::Starting => {
                let trouble = missing_device(row)
                    .or_else(|| failing_protection(row))
                    .or_else(|| self.frequent_restarts(at));
                trouble.unwrap_or_else(|| match &row.waits_for {
                    Some(probe) => RowCondition::new(
                        Starting,
                        format!("It is starting and waits for {probe}."),
                    ),
                    None => RowCondition::new(Starting, "It is starting."),
                })
            }
            State::Backoff => {
                RowCondition::new(Degraded, sentence("It is waiting to be restarted", &cause(row)))
            }
            State::Parked => RowCondition::new(Failed, describe_parking(row)),
            State::Waiting => self.waiting_verdict(at),
            State::Stopping | State::Stopped => self.down_verdict(at),
        }
    }

    fn overdue_work(&self, row: &ChildState) -> Option<RowCondition> {
        let state = if row.is_busy { "busy" } else { "drained" };
        self.time_overdue(row)?;

        Some(RowCondition::new(
            Degraded,
            format!("It has been {state} for more than twice its `busy.max`."),
        ))
    }

    pub(super) fn frequent_restarts(&self, at: usize) -> Option<RowCondition> {
        let Node { row, parent, .. } = &self.nodes[at];
        let failing = || {
            let failure = match row.cause() {
                // The start of its supervisor is not the reason why a service fails.
                Some(Cause::StartedWith { .. }) => last_exit(row),
                _ => cause(row),
            };
            row.keeps_failing(self.now)
                .then(|| RowCondition::new(Degraded, sentence("It keeps failing", &failure)))
        };

        // The `limit` of a supervisor counts the restarts of its children, not its own.
        let own = if row.kind == Kind::Supervisor { None } else { row.limit };
        let Some(limit) = own.or_else(|| self.nodes[(*parent)?].row.limit) else {
            return failing();
        };
        let many = limit.intensity.clamp(MIN_RESTARTS, MANY_RESTARTS);
        let is_recent = row.age(self.now) < row.proof().map_or(STABLE_AFTER, |proof| proof.uptime);
        // The restarts that came before an operator's repair are still counted, but they have
        // ended.
        let was_started = match row.cause() {
            Some(Cause::Started { .. } | Cause::Restarted { .. } | Cause::Applied { .. }) => true,
            Some(Cause::StartedWith { path } | Cause::RestartedWith { path }) => {
                format::is_within(&row.path, path)
            }
            _ => false,
        };
        let is_repaired = was_started || row.is_known(|local| local.is_repaired);

        let restarts_often =
            limit.used >= many && row.restarts >= many && is_recent && !is_repaired;
        if !restarts_often {
            return failing();
        }

        let period = span(Duration::from_secs(limit.period.into()));
        let used = limit.used;
        let allowed = limit.intensity;
        let text = format!(
            "It restarts often ({used} restarts so far; the limit is {allowed} in {period})"
        );
        Some(RowCondition::new(Degraded, sentence(&text, &cause(row))))
    }

    /// Returns the verdict for a waiting child. If it waits for a failed or stopped sibling, it
    /// stays down for as long as that sibling does.
    fn waiting_verdict(&self, at: usize) -> RowCondition {
        let Some(direct) = self.blocking_sibling(at) else {
            let turn = || RowCondition::new(Starting, "It is waiting for its turn to start.");
            return self.loop_between_runs(at).unwrap_or_else(turn);
        };
        let mut last = direct;
        // The bound protects against a cycle in rows that did not come from the engine.
        for _ in 0..self.nodes.len() {
            let is_open =
                last >= self.verdicts.len() && self.nodes[last].row.state == State::Waiting;
            match self.blocking_sibling(last) {
                Some(next) if is_open => last = next,
                _ => break,
            }
        }
        let condition = self.condition_of(last);
        let path = &self.nodes[direct].row.path;
        let row = &self.nodes[at].row;
        let waits = describe_wait(row);
        match condition {
            Failed => RowCondition::new(Failed, format!("It {waits} because {path} has failed.")),
            Stopped if self.is_stranded(at) => {
                RowCondition::new(Failed, describe_stranded(row, path, "stopped"))
            }
            Stopped => RowCondition::new(Stopped, format!("It {waits} because {path} is stopped.")),
            _ => {
                // A sibling with a trouble of its own explains the wait better.
                let is_on_its_way =
                    condition == Starting || self.nodes[last].row.stopped_for().is_some();
                match self.loop_between_runs(at) {
                    Some(verdict) if is_on_its_way => verdict,
                    _ => RowCondition::new(Starting, format!("It is waiting for {path}.")),
                }
            }
        }
    }

    /// Returns the verdict for a service in a crash loop whose next start waits for its siblings.
    fn loop_between_runs(&self, at: usize) -> Option<RowCondition> {
        let row = &self.nodes[at].row;
        let is_looping = row.keeps_failing(self.now) && self.nearest_hold(at).is_none();

        is_looping.then(|| RowCondition::new(Degraded, sentence("It keeps failing", &cause(row))))
    }

    /// Returns whether a child waits for a dependency after an exit which that dependency does not
    /// explain.
    pub(super) fn is_stranded(&self, at: usize) -> bool {
        let row = &self.nodes[at].row;
        row.state == State::Waiting && row.has_failed_by_itself() && self.nearest_hold(at).is_none()
    }

    /// Returns the condition of a node during the first pass, which may not have reached that node
    /// yet.
    fn condition_of(&self, at: usize) -> Condition {
        match self.verdicts.get(at) {
            Some(verdict) => verdict.condition,
            None if self.nodes[at].row.state == State::Waiting => Starting,
            None => self.own_verdict(at).condition,
        }
    }

    /// Returns the sibling that keeps a waiting child from starting.
    pub(super) fn blocking_sibling(&self, at: usize) -> Option<usize> {
        let node = &self.nodes[at];
        match node.row.cause() {
            Some(Cause::WaitingFor { path }) => self.by_path.get(path).copied(),
            _ => {
                let above = &self.nodes[node.parent?];
                let starts_in_list_order = above.row.order.is_none();
                if starts_in_list_order && above.active_child.is_none() {
                    node.parked_before
                } else {
                    None
                }
            }
        }
    }

    /// Returns the verdict for a row that is stopping or stopped.
    fn down_verdict(&self, at: usize) -> RowCondition {
        let node = &self.nodes[at];
        let row = &*node.row;
        let why = reason(row);

        if matches!(row.cause(), Some(Cause::Stopped { .. } | Cause::Removed)) {
            let verb = if row.state == State::Stopping { "is being" } else { "was" };
            return RowCondition::new(Stopped, format!("It {verb} {why}."));
        }
        if row.cause() == Some(&Cause::Inactive) {
            return RowCondition::new(Stopped, "Its systemd unit is inactive.");
        }
        if let Some(Cause::InvalidConfiguration { detail }) = row.cause() {
            return RowCondition::new(Failed, sentence("Its configuration is invalid", detail));
        }
        let is_stopped_above = self
            .absent_supervisor(at)
            .is_some_and(|above| self.nodes[above].row.is_stopped_by_operator());
        if row.manual && !is_stopped_above {
            return RowCondition::new(Stopped, "It only runs when an operator starts it.");
        }
        if let Some(verdict) = self.down_with_supervisor(at) {
            return verdict;
        }

        if let Some(cause) = give_up_cause(row) {
            // While a nested supervisor stops its children, its parent has not yet decided whether
            // to restart it.
            let is_final = row.state == State::Stopped || node.parent.is_none();
            return RowCondition::new(
                if is_final { Failed } else { Degraded },
                sentence("It gave up", &cause),
            );
        }

        if row.state == State::Stopping && row.keeps_failing(self.now) {
            return RowCondition::new(Degraded, sentence("It keeps failing", why));
        }
        if row.state == State::Stopping {
            let is_restart = matches!(
                row.cause(),
                Some(
                    Cause::Restarted { .. } | Cause::RestartedAfter { .. } | Cause::Applied { .. }
                )
            );
            if node.parent.is_none() && !is_restart {
                return RowCondition::new(Stopped, "It is shutting down.");
            }
            return RowCondition::new(Starting, sentence("It is being restarted", why));
        }

        if let Some(held) = self.nearest_hold(at) {
            let text = format!("It is not restarted because {} ran `woodward hold`", held.by);
            return RowCondition::new(
                Stopped,
                sentence(&text, held.text.as_deref().unwrap_or_default()),
            );
        }

        if row.kind == Kind::Supervisor {
            return RowCondition::new(Stopped, "It has shut down.");
        }

        match row.cause() {
            _ if has_finished(row) => {
                RowCondition::new(Stopped, "It exited normally and is not restarted.")
            }
            None if row.exit.is_none() => RowCondition::new(Stopped, "It has not been started."),
            Some(Cause::StoppedWith { .. } | Cause::DroppedWith { .. }) => {
                RowCondition::new(Stopped, format!("It was {why}."))
            }
            _ => {
                RowCondition::new(Failed, sentence("It is down and is not restarted", &cause(row)))
            }
        }
    }

    /// Returns the supervisor of a node, if the node is down because that supervisor is not
    /// running.
    pub(super) fn absent_supervisor(&self, at: usize) -> Option<usize> {
        let node = &self.nodes[at];
        let supervisor = &self.nodes[node.parent?].row;

        match supervisor.state {
            State::Up => None,
            State::Starting if node.row.generation > supervisor.generation => None,
            _ => node.parent,
        }
    }

    /// Returns the verdict for a child that is down because its supervisor is not running.
    fn down_with_supervisor(&self, at: usize) -> Option<RowCondition> {
        let row = &*self.nodes[at].row;
        let above = self.absent_supervisor(at)?;
        let supervisor = &self.nodes[above].row;
        let path = &supervisor.path;
        let is_blamed =
            supervisor.cause().and_then(Cause::culprit).is_some_and(|(path, _)| path == row.path);

        Some(match self.condition_of(above) {
            Failed if is_blamed || has_exceeded_limit(row) || give_up_cause(row).is_some() => {
                // The count in the cause covers only the last run of a supervisor.
                let failure = match row.cause() {
                    Some(cause) if supervisor.restarts > 0 => cause.innermost().to_string(),
                    _ => cause(row).to_owned(),
                };
                let text = format!("Its failure made its supervisor {path} give up");
                RowCondition::new(Failed, sentence(&text, &failure))
            }
            Failed => RowCondition::new(
                Failed,
                format!("It is down because its supervisor {path} has failed."),
            ),
            Stopped | Healthy => {
                RowCondition::new(Stopped, format!("Its supervisor {path} is stopped."))
            }
            _ => RowCondition::new(Starting, format!("It is waiting for its supervisor {path}.")),
        })
    }

    /// Degrades a service that seems to be starting or running, but has not been steadily up for
    /// too long.
    fn overdue(&self, at: usize, verdict: &RowCondition) -> Option<RowCondition> {
        let row = &*self.nodes[at].row;
        let is_candidate = row.kind != Kind::Supervisor
            && matches!(row.state, State::Up | State::Starting | State::Stopping)
            && matches!(verdict.condition, Healthy | Starting);
        if !is_candidate || self.time_down(at)? < PROBLEM_AFTER {
            return None;
        }

        let text = match (row.state, &row.waits_for) {
            (State::Stopping, _) => sentence("It is still stopping", reason(row)),
            (State::Starting, Some(probe)) => format!("It is still waiting for {probe}."),
            _ if row.failing_since().is_some() => sentence("It keeps failing", &cause(row)),
            _ if row.kind == Kind::Oneshot => "It has still not finished.".to_owned(),
            _ => "It is still not ready.".to_owned(),
        };
        Some(RowCondition::new(Degraded, text))
    }

    /// Returns the nearest hold on a node or above it.
    pub(super) fn nearest_hold(&self, at: usize) -> Option<&Hold> {
        std::iter::successors(Some(at), |&at| self.nodes[at].parent)
            .find_map(|at| self.nodes[at].row.held.as_ref())
    }

    /// Degrades the services that are drained or fail their health checks because of a dependency.
    /// This follows the search for faults, because an excused check is a fact and no problem.
    fn degrade_dependents(&mut self) {
        for at in 0..self.nodes.len() {
            let row = &*self.nodes[at].row;
            if row.state != State::Up || self.verdicts[at].condition != Healthy {
                continue;
            }

            if let Some(verdict) =
                self.dependent_verdict(row).or_else(|| unexplained_excused_check(row))
            {
                self.verdicts[at] = verdict;
            }
        }
    }

    /// Returns the verdict for a running service whose dependency is down. A drain for a dependency
    /// that is only being restarted degrades nothing, so that conditions do not flap.
    fn dependent_verdict(&self, row: &ChildState) -> Option<RowCondition> {
        let path = awaited_dependency(row)?;
        let other = *self.by_path.get(&path)?;
        let dependency = &self.verdicts[other];
        let state = match dependency.condition {
            Failed => "has failed",
            Stopped => "is stopped",
            Degraded if dependency.is_held(&path) => "is held and does not work",
            Degraded if failing_checks(&self.nodes[other].row).is_some() => "is unhealthy",
            Degraded | Starting if excused_failure(row).is_some() => "does not work yet",
            _ => return None,
        };

        let effect =
            if drained_for(row).is_some() { "It stays drained" } else { "Its health checks fail" };
        let text = format!("{effect} because {path} {state}.");
        Some(RowCondition { root: dependency.root.clone(), ..RowCondition::new(Degraded, text) })
    }

    /// Adds up the service counts, and lets each running supervisor report the problem of its most
    /// urgent descendant.
    fn roll_up(&mut self) {
        let mut worst_below: Vec<Option<usize>> = vec![None; self.nodes.len()];
        for at in (0..self.nodes.len()).rev() {
            let node = &self.nodes[at];
            let mut worst = at;
            if let Some(below) = worst_below[at]
                && matches!(node.row.state, State::Up | State::Starting)
            {
                let found = self.verdicts[below].condition;
                let condition = if found == Starting { Starting } else { Degraded };
                if condition.urgency() >= self.verdicts[at].condition.urgency() {
                    let path = &self.nodes[below].row.path;
                    let why = &self.verdicts[below].reason;
                    let text = match found {
                        Starting => format!("{path} is starting."),
                        Failed => format!("{path} has failed. {why}"),
                        _ => format!("{path} is {}. {why}", found.name()),
                    };
                    self.verdicts[at] = RowCondition {
                        root: self.verdicts[below].root.clone(),
                        ..RowCondition::new(condition, text)
                    };
                    worst = below;
                }
            }

            let services = node.services;
            let parent = node.parent;
            let manual = node.row.manual;
            if node.row.kind == Kind::Supervisor {
                self.verdicts[at].services = Some(services);
            }

            let Some(above) = parent else { continue };
            self.nodes[above].services += services;

            // A child that only waits for a sibling ranks below that sibling, which is the cause.
            let rank = |at: usize| {
                (self.verdicts[at].condition.urgency(), self.nodes[at].row.state != State::Waiting)
            };
            let is_trouble = !manual && self.verdicts[worst].condition != Healthy;
            if is_trouble && worst_below[above].is_none_or(|other| rank(worst) >= rank(other)) {
                worst_below[above] = Some(worst);
            }
        }
    }
}

/// Returns the dependency because of which failed health checks do not restart a service.
fn checks_wait_for(row: &ChildState) -> Option<String> {
    row.health.as_ref()?.now().waits_for
}

/// Returns why the last check has failed, if a dependency excuses that.
fn excused_failure(row: &ChildState) -> Option<String> {
    let health = row.health.as_ref()?;
    (health.excused() > 0).then(|| health.why())
}

/// Returns the verdict for a service whose dependency is back, and that has not passed a check
/// since then.
fn unexplained_excused_check(row: &ChildState) -> Option<RowCondition> {
    let why = excused_failure(row)?;
    let text = sentence("Its last health check failed while a dependency was down", &why);
    let cause = Some(Cause::Unhealthy { detail: Some(why) });
    let root = RootCause { path: row.path.clone(), cause, planned: false };

    Some(RowCondition { root: Some(Box::new(root)), ..RowCondition::new(Degraded, text) })
}

/// Returns the dependency that must be up before a drained service is resumed.
pub(super) fn drained_for(row: &ChildState) -> Option<&String> {
    row.protection.as_ref()?.drained_for.as_ref()
}

/// Returns the dependency without which a running service does no work.
pub(super) fn awaited_dependency(row: &ChildState) -> Option<String> {
    drained_for(row).cloned().or_else(|| checks_wait_for(row))
}

/// Returns whether a service is down because it has exited normally.
pub(super) fn has_finished(row: &ChildState) -> bool {
    match row.cause() {
        _ if row.state != State::Stopped => false,
        Some(cause) => row.has_exited_normally() || *cause == Cause::Exited { code: 0 },
        None => row.exit == Some(Exit::Code(0)),
    }
}

fn missing_device(row: &ChildState) -> Option<RowCondition> {
    let probe = row.waits_for.as_deref()?;
    if !matches!(row.cause(), Some(Cause::DeviceMissing { .. })) {
        return None;
    }
    Some(RowCondition::new(Degraded, format!("It is waiting for the {probe}.")))
}

fn lost_provider(row: &ChildState) -> Option<RowCondition> {
    let Cause::ExternalUnknown { detail } = row.cause()? else { return None };
    Some(RowCondition::new(
        Degraded,
        sentence("The state of the remote service that it follows is unknown", detail),
    ))
}

/// Returns the verdict for a service whose `busy` probe or commands do not work.
fn failing_protection(row: &ChildState) -> Option<RowCondition> {
    let protection = row.protection.as_ref()?;
    let errors = [
        ("It was drained and cannot be resumed", &protection.resume_error),
        ("Its busy probe gives no answer", &protection.probe_error),
        ("It cannot be drained", &protection.drain_error),
    ];

    for (what, error) in errors {
        if let Some(why) = error {
            return Some(RowCondition::new(Degraded, sentence(what, why)));
        }
    }
    None
}

pub(super) fn failing_checks(row: &ChildState) -> Option<RowCondition> {
    let health = row.health.as_ref()?;
    if let Some(reading) = health.above_memory_mark() {
        return Some(RowCondition::new(Degraded, format!("Its {reading}.")));
    }
    let (count, what, why) = match health.not_run() {
        0 => (health.failing(), "failed", health.why()),
        count => (count, "could not be run", health.why_not_run()),
    };
    let text = match count {
        0 => return None,
        1 => format!("Its last health check {what}"),
        count => format!("Its last {count} health checks {what}"),
    };
    let delay = checks_wait_for(row).map(|path| format!(", and any restart waits for {path}"));
    Some(RowCondition::new(Degraded, sentence(&(text + &delay.unwrap_or_default()), &why)))
}

fn describe_wait(row: &ChildState) -> &'static str {
    if row.next.is_some() { "is only tried once a minute" } else { "cannot start" }
}

/// Describes a service that has failed by itself, and whose restart waits for a `dependency` in
/// this `state`.
pub(super) fn describe_stranded(row: &ChildState, dependency: &str, state: &str) -> String {
    let (failure, detail) = match row.earlier_cause() {
        Some(Cause::Unhealthy { detail }) => ("failed its health check", detail.clone()),
        Some(Cause::NotReady { detail }) => ("not become ready in time", detail.clone()),
        _ => ("crashed", row.exit.map(format::exit)),
    };

    let statement =
        format!("It has {failure}, and {} because {dependency} is {state}", describe_wait(row));
    sentence(&statement, detail.as_deref().unwrap_or_default())
}

fn describe_parking(row: &ChildState) -> String {
    let parked = if row.next.is_some() {
        "It is parked (left down) until its next retry"
    } else {
        "It is parked"
    };
    let Some((culprit, last)) = row.cause().and_then(Cause::culprit) else {
        let text = sentence(parked, &cause(row));
        return match row.local.as_ref().and_then(|local| local.unprobed_predecessor.as_ref()) {
            Some(path) => {
                format!("{text} It may have run too early, because {path} has no `ready` probe.")
            }
            None => text,
        };
    };

    // The count in the cause is only that of the innermost limit, which may have been used up many
    // times.
    let failed = if matches!(last, Cause::LimitExceeded { intensity: 1.., .. }) {
        "kept failing"
    } else {
        "failed"
    };
    sentence(&format!("{parked} because {culprit} {failed}"), &last.innermost().to_string())
}

fn has_exceeded_limit(row: &ChildState) -> bool {
    matches!(row.cause(), Some(Cause::LimitExceeded { .. }))
}

/// Describes the cause if `row` is a supervisor that gave up and has not been started since.
fn give_up_cause(row: &ChildState) -> Option<String> {
    row.cause()?.give_up_text()
}

fn reason(row: &ChildState) -> &str {
    row.reason.as_deref().unwrap_or_default()
}

/// Returns why a row last went down, or an empty string if it never ran.
fn cause(row: &ChildState) -> String {
    row.reason.clone().unwrap_or_else(|| last_exit(row))
}

fn last_exit(row: &ChildState) -> String {
    row.exit.map(format::exit).unwrap_or_default()
}

fn sentence(statement: &str, detail: &str) -> String {
    if detail.is_empty() { format!("{statement}.") } else { format!("{statement}: {detail}.") }
}
