//! The rules that turn rows into conditions. `docs/concepts/states.md` lists them for operators.
//!
//! The first pass goes down the tree, because a child that is down with its supervisor shares that supervisor's condition.
//! The second pass goes up, because a running supervisor is only as well as its children.

use std::borrow::Cow;
use std::collections::HashMap;
use std::time::Duration;

use super::Condition::{Degraded, Failed, Healthy, Starting, Stopped};
use super::{COMPLETED, Count, Fault, NORMAL_EXIT, RUNNING, STOPPED_BY, Verdict, give_up_cause};
use crate::record::external::STATE_UNKNOWN;
use crate::record::format::{from_rfc3339, parent, span};
use crate::record::view::{Held, Kind, Row, State};

/// A service restarts often when its restart limit has counted this many restarts, or all that it allows.
const MANY_RESTARTS: u32 = 3;
/// A single restart is never reported as frequent, however low the limit is.
const MIN_RESTARTS: u32 = 2;
/// A service that has been up for this long (in milliseconds) no longer counts as restarting often.
const STABLE_AFTER: u64 = 60_000;

/// A supervisor, or a service that may not be healthy.
struct Node<'a> {
    row: Cow<'a, Row>,
    parent: Option<usize>,
    services: Count,
    /// The nearest earlier sibling that is parked.
    parked_before: Option<usize>,
    /// The latest child that is parked.
    parked_child: Option<usize>,
    /// Whether a child is starting, stopping or backing off, so that waiting children may still get their turn.
    has_active_child: bool,
    /// A stopped child that exceeded the restart limit.
    exhausted_child: Option<usize>,
}

struct Forest<'a> {
    nodes: Vec<Node<'a>>,
    by_path: HashMap<String, usize>,
    /// The verdicts that the first pass has computed so far, by node index.
    verdicts: Vec<Verdict>,
    now: u64,
}

/// Returns the verdicts by path. Services that are plainly healthy are left out. `faults` gets the causes.
pub(super) fn assess<'a>(
    rows: impl IntoIterator<Item = Cow<'a, Row>>,
    now: u64,
    faults: Option<&mut Vec<Fault>>,
) -> HashMap<String, Verdict> {
    let mut forest = Forest { nodes: Vec::new(), by_path: HashMap::new(), verdicts: Vec::new(), now };
    rows.into_iter().for_each(|row| forest.add(row));
    for at in 0..forest.nodes.len() {
        let verdict = forest.own_verdict(at);
        forest.verdicts.push(verdict);
    }
    if let Some(faults) = faults {
        faults.extend((0..forest.nodes.len()).filter_map(|at| forest.fault(at)));
    }
    forest.degrade_unchecked();
    forest.roll_up();
    forest.nodes.iter().map(|node| node.row.path.clone()).zip(forest.verdicts).collect()
}

/// Rows that the verdict for another row depends on.
pub(crate) enum Input {
    /// The row with this path.
    Row(String),
    /// The children of the supervisor with this path.
    Children(String),
}

/// Returns the rows that the rules below read for the verdict of `row`, apart from its supervisor and the descendants that
/// it reports on. A verdict is the same in every part of a tree that has these rows and their own inputs.
pub(crate) fn inputs(row: &Row) -> impl Iterator<Item = Input> + use<> {
    let for_state = match (row.state, &row.waits_for) {
        (State::Waiting, Some(sibling)) => Some(Input::Row(sibling.clone())),
        (State::Waiting, None) => parent(&row.path).map(|above| Input::Children(above.to_owned())),
        (State::Stopped, _) if row.kind == Kind::Supervisor && reason(row) == "shutdown" => {
            Some(Input::Children(row.path.clone()))
        }
        _ => None,
    };
    for_state.into_iter().chain(checks_wait_for(row).map(Input::Row))
}

impl<'a> Forest<'a> {
    fn add(&mut self, row: Cow<'a, Row>) {
        let at = self.nodes.len();
        let parent = parent(&row.path).and_then(|path| self.by_path.get(path)).copied();
        let mut parked_before = None;
        if let Some(above) = parent.map(|parent| &mut self.nodes[parent]) {
            above.services += Count::for_row(row.kind, row.state, row.manual);
            parked_before = above.parked_child;
            match row.state {
                State::Parked => above.parked_child = Some(at),
                State::Starting | State::Stopping | State::Backoff => above.has_active_child = true,
                State::Stopped if has_exceeded_limit(&row) => above.exhausted_child = Some(at),
                _ => {}
            }
        }
        let is_plainly_healthy = row.kind != Kind::Supervisor
            && matches!(row.state, State::Up | State::Done)
            && row.restarts < MIN_RESTARTS
            && row.schedule().is_none()
            && failing_checks(&row).is_none()
            && lost_provider(&row).is_none()
            && checks_wait_for(&row).is_none();
        if !is_plainly_healthy {
            self.by_path.insert(row.path.clone(), at);
            self.nodes.push(Node {
                row,
                parent,
                services: Count::default(),
                parked_before,
                parked_child: None,
                has_active_child: false,
                exhausted_child: None,
            });
        }
    }

    /// Returns the verdict for a node without regard to its children.
    fn own_verdict(&self, at: usize) -> Verdict {
        let row = &*self.nodes[at].row;
        match row.state {
            State::Done | State::Up if row.job_miss().or(row.job_skip()).is_some() => {
                Verdict::new(Degraded, format!("It {}.", reason(row)))
            }
            State::Done | State::Up if row.schedule().is_some() => match row.job_failure() {
                Some(cause) => Verdict::new(Failed, sentence("Its last run failed", cause)),
                None if row.state == State::Up => RUNNING.clone(),
                None if row.next.is_some() => Verdict::new(Healthy, "It is waiting for its next run."),
                None => Verdict::new(Healthy, "Its schedule has no future runs."),
            },
            State::Done => COMPLETED.clone(),
            State::Up => failing_checks(row)
                .or_else(|| lost_provider(row))
                .or_else(|| self.frequent_restarts(at))
                .unwrap_or_else(|| RUNNING.clone()),
            State::Starting => {
                let trouble = missing_device(row).or_else(|| self.frequent_restarts(at));
                trouble.unwrap_or_else(|| match &row.waits_for {
                    Some(probe) => Verdict::new(Starting, format!("It is starting and waits for {probe}.")),
                    None => Verdict::new(Starting, "It is starting."),
                })
            }
            State::Backoff => Verdict::new(Degraded, sentence("It is waiting to be restarted", cause(row))),
            State::Parked if row.next.is_some() => {
                Verdict::new(Failed, sentence("It is parked (left down) until its next retry", cause(row)))
            }
            State::Parked => Verdict::new(Failed, sentence("It is parked", cause(row))),
            State::Waiting => self.waiting_verdict(at),
            State::Stopping | State::Stopped => self.down_verdict(at),
        }
    }

    fn frequent_restarts(&self, at: usize) -> Option<Verdict> {
        let Node { row, parent, .. } = &self.nodes[at];
        // The `limit` of a supervisor counts the restarts of its children, not its own.
        let own = row.limit.filter(|_| row.kind != Kind::Supervisor);
        let limit = own.or_else(|| self.nodes[(*parent)?].row.limit)?;
        let many = limit.intensity.clamp(MIN_RESTARTS, MANY_RESTARTS);
        let is_recent = self.now.saturating_sub(from_rfc3339(&row.since)?) < STABLE_AFTER;
        (limit.used >= many && row.restarts >= many && is_recent).then(|| {
            let period = span(Duration::from_secs(limit.period.into()));
            let (used, allowed) = (limit.used, limit.intensity);
            let text =
                format!("It restarts often ({used} restarts so far; the limit is {allowed} in {period})");
            Verdict::new(Degraded, sentence(&text, cause(row)))
        })
    }

    /// Returns the verdict for a waiting child. If it waits for a failed or stopped sibling, it stays down
    /// for as long as that sibling does.
    fn waiting_verdict(&self, at: usize) -> Verdict {
        let Some(direct) = self.blocking_sibling(at) else {
            return Verdict::new(Starting, "It is waiting for its turn to start.");
        };
        let mut last = direct;
        // The bound protects against a cycle in rows that did not come from the engine.
        for _ in 0..self.nodes.len() {
            let is_open = last >= self.verdicts.len() && self.nodes[last].row.state == State::Waiting;
            match self.blocking_sibling(last).filter(|_| is_open) {
                Some(next) => last = next,
                None => break,
            }
        }
        let condition = match self.verdicts.get(last) {
            Some(verdict) => verdict.condition,
            None if self.nodes[last].row.state == State::Waiting => Starting,
            None => self.own_verdict(last).condition,
        };
        let path = &self.nodes[direct].row.path;
        match condition {
            Failed => Verdict::new(Failed, format!("It cannot start because {path} has failed.")),
            Stopped => Verdict::new(Stopped, format!("It cannot start because {path} is stopped.")),
            _ => Verdict::new(Starting, format!("It is waiting for {path}.")),
        }
    }

    /// Returns the sibling that keeps a waiting child from starting.
    fn blocking_sibling(&self, at: usize) -> Option<usize> {
        let node = &self.nodes[at];
        match &node.row.waits_for {
            Some(path) => self.by_path.get(path).copied(),
            None => {
                let above = &self.nodes[node.parent?];
                node.parked_before.filter(|_| above.row.order.is_none() && !above.has_active_child)
            }
        }
    }

    /// Returns the verdict for a row that is stopping or stopped.
    fn down_verdict(&self, at: usize) -> Verdict {
        let node = &self.nodes[at];
        let row = &*node.row;
        let why = reason(row);
        if why.starts_with(STOPPED_BY) {
            let verb = if row.state == State::Stopping { "is being" } else { "was" };
            return Verdict::new(Stopped, format!("It {verb} {why}."));
        }
        if row.manual {
            return Verdict::new(Stopped, "It only runs when an operator starts it.");
        }
        if let Some(verdict) = node.parent.and_then(|above| self.down_with_supervisor(row, above)) {
            return verdict;
        }
        if let Some(cause) = give_up_cause(row) {
            // While a nested supervisor stops its children, its parent has not yet decided whether to restart it.
            let is_final = row.state == State::Stopped || node.parent.is_none();
            return Verdict::new(if is_final { Failed } else { Degraded }, sentence("It gave up", cause));
        }
        if row.state == State::Stopping {
            return match node.parent.is_some() || why.starts_with("restarted") {
                true => Verdict::new(Starting, sentence("It is being restarted", why)),
                false => Verdict::new(Stopped, "It is shutting down."),
            };
        }
        if let Some(held) = self.nearest_hold(at) {
            let text = format!("It is not restarted because {} ran `woodward hold`", held.by);
            return Verdict::new(Stopped, sentence(&text, held.text.as_deref().unwrap_or_default()));
        }
        if row.kind == Kind::Supervisor {
            // Older daemons only note on the child that the restart limit was exceeded.
            return match node
                .exhausted_child
                .filter(|_| why == "shutdown")
                .map(|child| &self.nodes[child].row)
            {
                Some(child) => {
                    Verdict::new(Failed, format!("It gave up: {}: {}.", child.path, reason(child)))
                }
                None if why == "a child of it could not be started" => {
                    Verdict::new(Failed, "It gave up because a child could not be started.")
                }
                None => Verdict::new(Stopped, "It has shut down."),
            };
        }
        match cause(row) {
            "" => Verdict::new(Stopped, "It has not been started."),
            why if why.starts_with("stopped with ") => Verdict::new(Stopped, format!("It was {why}.")),
            why if why == "exit 0" || why.ends_with(NORMAL_EXIT) => {
                Verdict::new(Stopped, "It exited normally and is not restarted.")
            }
            why => Verdict::new(Failed, sentence("It is down and is not restarted", why)),
        }
    }

    /// Returns the verdict for a child that is down because its supervisor is not running.
    fn down_with_supervisor(&self, row: &Row, above: usize) -> Option<Verdict> {
        let supervisor = &self.nodes[above].row;
        let has_run_under_it = match supervisor.state {
            State::Up => true,
            State::Starting => row.generation > supervisor.generation,
            _ => false,
        };
        if has_run_under_it {
            return None;
        }
        let path = &supervisor.path;
        let is_blamed =
            give_up_cause(supervisor).is_some_and(|cause| cause.contains(&format!("{}: ", row.path)));
        Some(match self.verdicts[above].condition {
            Failed if is_blamed || has_exceeded_limit(row) || give_up_cause(row).is_some() => Verdict::new(
                Failed,
                sentence(&format!("Its failure made its supervisor {path} give up"), cause(row)),
            ),
            Failed => Verdict::new(Failed, format!("It is down because its supervisor {path} has failed.")),
            Stopped | Healthy => Verdict::new(Stopped, format!("Its supervisor {path} is stopped.")),
            _ => Verdict::new(Starting, format!("It is waiting for its supervisor {path}.")),
        })
    }

    /// Returns the fault of a node after the first pass, unless a supervisor above it has failed.
    fn fault(&self, at: usize) -> Option<Fault> {
        let mut above = std::iter::successors(self.nodes[at].parent, |&at| self.nodes[at].parent);
        let verdict = &self.verdicts[at];
        if above.any(|above| self.verdicts[above].condition == Failed) {
            return None;
        }
        Fault::of(&self.nodes[at].row, verdict, self.frequent_restarts(at).as_ref() == Some(verdict))
    }

    /// Returns the nearest hold on a node or above it.
    fn nearest_hold(&self, at: usize) -> Option<&Held> {
        std::iter::successors(Some(at), |&at| self.nodes[at].parent)
            .find_map(|at| self.nodes[at].row.held.as_ref())
    }

    /// Degrades the services whose health checks are suspended for a dependency that stays down. A dependency
    /// that is only being restarted degrades nothing, so that conditions do not flap.
    fn degrade_unchecked(&mut self) {
        for (at, node) in self.nodes.iter().enumerate() {
            let is_candidate = node.row.state == State::Up && self.verdicts[at].condition == Healthy;
            let Some(path) = checks_wait_for(&node.row).filter(|_| is_candidate) else { continue };
            let state = match self.by_path.get(&path).map(|&other| self.verdicts[other].condition) {
                Some(Failed) => "has failed",
                Some(Stopped) => "is stopped",
                _ => continue,
            };
            self.verdicts[at] =
                Verdict::new(Degraded, format!("Its health checks are suspended because {path} {state}."));
        }
    }

    /// Adds up the service counts, and lets each running supervisor report the problem of its most urgent
    /// descendant.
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
                    let (path, why) = (&self.nodes[below].row.path, &self.verdicts[below].reason);
                    let text = match found {
                        Starting => format!("{path} is starting."),
                        Failed => format!("{path} has failed. {why}"),
                        _ => format!("{path} is {}. {why}", found.name()),
                    };
                    self.verdicts[at] = Verdict::new(condition, text);
                    worst = below;
                }
            }
            let (services, parent, manual) = (node.services, node.parent, node.row.manual);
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

/// Returns the dependency for which the health checks of a row are suspended.
fn checks_wait_for(row: &Row) -> Option<String> {
    row.health.as_ref()?.now().waits_for
}

/// A device is awaited without a time limit, so its absence would otherwise never become a problem. The probe's last
/// result follows in parentheses once it has failed.
fn missing_device(row: &Row) -> Option<Verdict> {
    let probe = row.waits_for.as_deref()?;
    let is_missing = probe.starts_with("device ") && probe.ends_with(')');
    is_missing.then(|| Verdict::new(Degraded, format!("It is waiting for the {probe}.")))
}

fn lost_provider(row: &Row) -> Option<Verdict> {
    let why = row.status_text.as_deref().filter(|_| row.pid.is_none())?.strip_prefix(STATE_UNKNOWN)?;
    Some(Verdict::new(Degraded, sentence("The state of the remote service that it follows is unknown", why)))
}

fn failing_checks(row: &Row) -> Option<Verdict> {
    let health = row.health.as_ref()?;
    if let Some(reading) = health.above_memory_mark() {
        return Some(Verdict::new(Degraded, format!("Its {reading}.")));
    }
    let (count, what) = match health.not_run() {
        0 => (health.failing(), "failed"),
        count => (count, "could not be run"),
    };
    let text = match count {
        0 => return None,
        1 => format!("Its last health check {what}"),
        count => format!("Its last {count} health checks {what}"),
    };
    Some(Verdict::new(Degraded, sentence(&text, health.why().trim_start_matches("not checked: "))))
}

/// Returns whether the reason ends like `4 times in 10m`, as opposed to `3 times in a row`.
fn has_exceeded_limit(row: &Row) -> bool {
    let period = reason(row).rsplit_once(" times in ");
    period.is_some_and(|(_, period)| period.starts_with(|first: char| first.is_ascii_digit()))
}

fn reason(row: &Row) -> &str {
    row.reason.as_deref().unwrap_or_default()
}

/// Returns why a row last went down, or an empty string if it never ran.
fn cause(row: &Row) -> &str {
    row.reason.as_deref().or(row.exit.as_deref()).unwrap_or_default()
}

fn sentence(statement: &str, detail: &str) -> String {
    if detail.is_empty() { format!("{statement}.") } else { format!("{statement}: {detail}.") }
}
