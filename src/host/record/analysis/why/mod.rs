//! Implements `woodward why`: explains a child's last change with the chain of events behind it,
//! and says what would happen next.
//!
//! The chain is the last incident that affected the path, that is, everything that followed from
//! one crash, request or timeout. The answer has four parts:
//!
//! 1. One sentence with full paths. It also explains what did not happen ("has not started: it is
//!    waiting for acs/cdb").
//! 2. The events from cause to effect, with offsets in milliseconds. They cover the path, the child
//!    that caused the incident, and the supervisors in between. Other children are only named.
//! 3. `now` and `next`, which come from the view and are missing without a daemon.
//! 4. The last output of the child that exited.
//!
//! The answer is a pure function of [`Known`].

mod answer;
mod forecast;
mod outlook;
mod text;

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use woodward_engine::Exit;
use woodward_model::util::sort::StableSort;

use crate::record::Line;
use crate::record::analysis::condition::Conditions;
use crate::record::events::fact::{FactLine, count_siblings, restart_clause};
use crate::record::events::kinds::EventKind;
use crate::record::events::meaning::{Command, Failure, Meaning};
use crate::record::events::typed::{EventData, Restart, TreeOutcome};
use crate::record::format::{is_within, leaf, parent};
use crate::record::state::{self, ChildState, Moment, RootCause};

/// The number of output lines that are shown for the child that exited.
const LAST_LINES: usize = crate::record::output::last_lines::COUNT;
/// The number of steps that are shown from the start and from the end of a long chain.
pub const FIRST_STEPS: usize = 6;
const LAST_STEPS: usize = 18;

/// The input to [`explain`].
#[derive(Clone, Copy, Debug)]
pub struct Known<'a> {
    /// The full path to explain.
    pub path: &'a str,
    /// The events, oldest first, including those about other children.
    pub facts: &'a [FactLine],
    /// The records of the published view, or none if no daemon is running.
    pub rows: &'a [ChildState],
    /// Recent output of the children, oldest first. Only the relevant lines are shown.
    pub lines: &'a [Arc<Line>],
    /// The current time, in milliseconds since 1970 (UTC).
    pub now: u64,
    /// The UTC offset in seconds, for times of day.
    pub zone: i32,
}

/// The answer of `woodward why`. `text()` formats it for a terminal, and the fields are the output
/// of `why --json`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Why {
    /// The path that was asked about.
    pub path: String,
    /// The answer in one sentence, with full paths.
    pub answer: String,
    /// The events from cause to effect.
    pub facts: Vec<Step>,
    /// The number of events that were omitted from the middle of a long chain.
    pub left_out: usize,
    /// The current state.
    pub now: Option<String>,
    /// The command that brings a failed child back, or else what further crashes would lead to.
    pub next: Option<String>,
    /// The last output of the child that exited.
    pub lines: Vec<Line>,
    /// When the answer was composed, in milliseconds since 1970 (UTC).
    pub at: u64,
    /// The UTC offset in seconds, for times of day.
    pub zone: i32,
}

/// One event in the chain.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// The milliseconds since the cause.
    pub after: u64,
    /// The path under which the step is shown. For a restart decision, it is the supervisor.
    pub who: String,
    /// The text to display. It is the event's text, but names siblings where the event only counts
    /// them.
    pub text: String,
    /// The underlying event.
    pub fact: FactLine,
}

/// Explains the last change of a path.
pub fn explain(known: &Known<'_>) -> Why {
    explain_with(known, |_| known.lines.to_vec())
}

/// Like [`explain`], but calls `lines` to fetch the output of just the child that exited, because
/// the output of all children of a large site can be gigabytes.
pub(in crate::record) fn explain_with(
    known: &Known<'_>,
    lines: impl FnOnce(&str) -> Vec<Arc<Line>>,
) -> Why {
    let children = known.rows;
    let chain = Chain::find(known);
    let now = Moment { wall: known.now, ..Moment::now() };
    let conditions = Conditions::compute(children.iter().map(Cow::Borrowed), now);
    let present =
        &Present { path: known.path, rows: children, conditions, now: known.now, zone: known.zone };

    let mut facts = if answer::is_unrelated(present, &chain) { Vec::new() } else { chain.steps() };
    let left_out = facts.len().saturating_sub(FIRST_STEPS + LAST_STEPS);
    if left_out > 0 {
        facts.drain(FIRST_STEPS..FIRST_STEPS + left_out);
    }

    let why = Why {
        path: known.path.to_owned(),
        answer: answer::answer(present, &chain)
            + &earlier_give_up(known, &chain).unwrap_or_default(),
        facts,
        left_out,
        now: outlook::now(present),
        next: outlook::next(present),
        lines: chain.last_lines(lines),
        at: known.now,
        zone: known.zone,
    };
    let Some((detail, hint)) = invalid_configuration(known) else { return why };

    // The events and the output of an earlier run explain nothing.
    let answer =
        format!("{} was not started because its configuration is invalid: {detail}", known.path);
    Why { answer, facts: Vec::new(), left_out: 0, now: None, next: hint, lines: Vec::new(), ..why }
}

/// Describes the give-up that has ended the previous run of the tree, if the chain is the start
/// after it.
fn earlier_give_up(known: &Known<'_>, chain: &Chain<'_>) -> Option<String> {
    let start = chain.cause().filter(|cause| cause.has_kind(EventKind::Starting))?;
    let position = known.facts.iter().position(|fact| std::ptr::eq(fact, start))?;
    let mut own = known.facts[..position].iter().filter(|fact| fact.path == start.path);
    let end = own
        .rfind(|fact| fact.has_kind(EventKind::Starting) || fact.has_kind(EventKind::TreeEnded))?;

    Some(format!("; before this start, {} gave up because of {}", end.path, end.give_up_text()?))
}

/// Returns the error and the way to fix it, if the path is a tree whose last start found it
/// invalid.
fn invalid_configuration(known: &Known<'_>) -> Option<(String, Option<String>)> {
    let mut own = known.facts.iter().filter(|fact| fact.path == known.path);
    let last = own
        .rfind(|fact| fact.has_kind(EventKind::Starting) || fact.has_kind(EventKind::TreeEnded))?;

    match last.event() {
        EventData::TreeEnded {
            failure: Some(state::Cause::InvalidConfiguration { detail }),
            hint,
            ..
        } => Some((detail, hint.map(str::to_owned))),
        _ => None,
    }
}

/// The cause of a path's last change, in the form in which it is passed to the hosts that depend on
/// the path.
#[cfg(feature = "full")]
pub struct Cause {
    pub incident: u64,
    /// A clause such as `because it was killed` or `by ana`.
    pub clause: Option<String>,
    /// Whether the incident is the start of the whole tree.
    pub is_tree_start: bool,
}

#[cfg(feature = "full")]
pub(in crate::record) fn cause(known: &Known<'_>) -> Option<Cause> {
    let chain = Chain::find(known);
    let first = chain.cause()?;
    let is_tree_start = first.has_kind(EventKind::Starting) && parent(&first.path).is_none();
    Some(Cause {
        incident: first.incident,
        clause: answer::describe_cause(&chain, first),
        is_tree_start,
    })
}

/// The part of [`Known`] that is about the present, with typed records.
struct Present<'a> {
    path: &'a str,
    rows: &'a [ChildState],
    conditions: Conditions,
    now: u64,
    zone: i32,
}

impl<'a> Present<'a> {
    fn root_cause(&self) -> Option<&RootCause> {
        self.conditions.at(self.path)?.root.as_deref()
    }

    fn row(&self, path: &str) -> Option<&'a ChildState> {
        self.rows.iter().find(|row| row.path == path)
    }
}

/// The last incident that affected a path.
#[derive(Default)]
struct Chain<'a> {
    path: &'a str,
    /// The events of the incident, beginning with the cause. It is empty if nothing has happened
    /// to the path.
    events: Vec<&'a FactLine>,
    /// What an operator typed into the service or ran in it just before the cause, if anything.
    operator: Option<&'a FactLine>,
    /// The injected fault that led to the cause, if there was one.
    chaos: Option<&'a FactLine>,
    /// The end of the lease that has stopped the failover group, if that is what happened.
    lease: Option<&'a FactLine>,
    /// The path's own last exit, if the incident is that of a dependency to which it was charged.
    excused_exit: Option<&'a FactLine>,
}

impl<'a> Chain<'a> {
    fn find(known: &Known<'a>) -> Chain<'a> {
        let path = known.path;
        // Incident numbers start over in a daemon that has no predecessor in the same boot.
        let runs = || known.facts.split(FactLine::begins_run).rev();
        let touched = |fact: &&FactLine| {
            is_within(&fact.path, path) && fact.incident != 0 && !is_evidence(fact)
        };

        // Skip incidents in which a new daemon merely took over, unless nothing else has happened.
        let happened = |run: &'a [FactLine]| {
            let taken_over = takeover_incidents(run);
            let found =
                run.iter().rfind(|fact| touched(fact) && !taken_over.contains(&fact.incident));
            Some((run, found?.incident))
        };
        let any = |run: &'a [FactLine]| Some((run, run.iter().rfind(touched)?.incident));

        let last = runs().find_map(happened).or_else(|| runs().find_map(any));
        let Some((run, incident)) = last else {
            return Chain { path, ..Chain::default() };
        };

        if let Some(failure) = failure_beside_outage(run, path) {
            // The restart belongs to the incident of a dependency, which does not explain the
            // failure.
            let is_part = |fact: &&FactLine| touched(fact) || fact.incident == failure.incident;
            let events =
                run.iter().filter(|fact| fact.seq >= failure.seq).filter(is_part).collect();
            let operator = operator_action(run, failure);
            let chaos = injected_fault(run, failure);
            return Chain { path, events, operator, chaos, ..Chain::default() };
        }

        let events = match failure_that_ended(run, path) {
            // The last events of a tree can carry the incident of its first start, which explains
            // nothing.
            Some(failure) => {
                let is_its_end = |fact: &FactLine| fact.path == path && fact.seq > failure.seq;
                run.iter()
                    .filter(|fact| fact.incident == failure.incident || is_its_end(fact))
                    .collect()
            }
            None => events_of_incident(run, path, incident),
        };

        let chain = Chain { path, events, ..Chain::default() };
        let chaos = chain.cause().and_then(|cause| injected_fault(run, cause));
        let operator = chain.cause().and_then(|cause| operator_action(run, cause));
        let lease = chain.cause().and_then(|cause| lost_lease(run, cause));
        let is_excused = chain.own_events().any(|fact| fact.has_kind(EventKind::DependencyDown));
        let excused_exit = if is_excused {
            run.iter().rfind(|fact| fact.path == path && is_end(fact))
        } else {
            None
        };
        Chain { operator, chaos, lease, excused_exit, ..chain }
    }

    /// Returns the event that began the incident.
    fn cause(&self) -> Option<&'a FactLine> {
        let mut events = self.events.iter().copied().filter(|fact| !fact.is_report()).peekable();
        let first = *events.peek()?;

        // The start of a supervisor is recorded after the starts of the stopped children that it
        // includes.
        let starts = events.take_while(|fact| fact.has_kind(EventKind::StartedByHand));
        starts
            .filter(|start| start.path != first.path)
            .find(|start| is_within(&first.path, &start.path))
            .or(Some(first))
    }

    /// Returns the events about the path itself, oldest first.
    fn own_events(&self) -> impl DoubleEndedIterator<Item = &'a FactLine> {
        self.events
            .iter()
            .filter(|fact| fact.path == self.path && !fact.is_report() && !is_evidence(fact))
            .copied()
    }

    fn steps(&self) -> Vec<Step> {
        let Some(cause) = self.cause() else { return Vec::new() };

        let step = |(at, fact): (usize, &&FactLine)| Step {
            after: fact.at.saturating_sub(cause.at),
            who: match fact.event_kind() {
                EventKind::Restart => parent(&fact.path).unwrap_or(&fact.path).to_owned(),
                _ => fact.path.clone(),
            },
            text: match fact.event() {
                EventData::Restart { restart } => restart_clause(
                    restart,
                    fact.operator().as_ref(),
                    &self.describe_siblings(at, restart),
                ),
                // The preceding step shows that woodward did send the signal, as an injected fault.
                EventData::Ended { .. } if self.chaos.is_some() && std::ptr::eq(*fact, cause) => {
                    "ended: SIGKILL".to_owned()
                }
                EventData::TreeEnded { .. } if self.lease.is_some() => {
                    "tree ended: the lease was lost".to_owned()
                }
                EventData::Plain(EventKind::Done) if self.is_passed_over(at) => {
                    "not run at this point; it counts as done".to_owned()
                }
                _ => fact.text.clone(),
            },
            fact: (**fact).clone(),
        };

        let shown = self.events.iter().enumerate().filter(|(at, fact)| self.is_shown(*at, fact));
        let earlier = self.operator.into_iter().chain(self.chaos).chain(self.lease).map(|fact| {
            Step { after: 0, who: fact.path.clone(), text: fact.text.clone(), fact: fact.clone() }
        });
        earlier.chain(shown.map(step)).collect()
    }

    /// Returns whether an apply has completed the one-shot of the event at index `at` without
    /// starting it. That happens to an `apply_first` one-shot, which runs before an apply and
    /// not at all in a rollback.
    fn is_passed_over(&self, at: usize) -> bool {
        let path = &self.events[at].path;
        let has = |kind: EventKind| {
            self.events[..at].iter().any(|it| it.path == *path && it.has_kind(kind))
        };

        (has(EventKind::StartedByApply) || has(EventKind::RestartedByApply))
            && !has(EventKind::Starting)
    }

    /// Returns whether an event concerns this path and is not covered better by another event.
    fn is_shown(&self, at: usize, fact: &FactLine) -> bool {
        let later = &self.events[at + 1..];
        let followed_by = |kinds: &[EventKind]| {
            later.iter().any(|next| next.path == fact.path && kinds.contains(&next.event_kind()))
        };
        let is_covered_elsewhere = match fact.event_kind() {
            EventKind::Starting => followed_by(&[
                EventKind::Started,
                EventKind::StartFailed,
                EventKind::Declined,
                EventKind::Done,
            ]),
            EventKind::Backoff => followed_by(&[EventKind::Started]),
            // The restart decision already names the siblings.
            EventKind::DraggedAlong => {
                self.events[..at].iter().any(|before| before.has_kind(EventKind::Restart))
            }
            _ => fact.is_report(),
        };
        let about = is_within(&fact.path, self.path)
            || is_within(self.path, &fact.path)
            || self.cause().is_some_and(|cause| {
                // The retries of a dependency would crowd out the path's own events.
                let is_first_or_last =
                    || std::ptr::eq(cause, fact) || later.iter().all(|next| next.path != fact.path);
                cause.path == fact.path && (self.excused_exit.is_none() || is_first_or_last())
            });
        about && !is_covered_elsewhere
    }

    /// Returns the names of the children below the path that were restarted, in order.
    fn restarted_children(&self) -> Vec<&'a str> {
        // A restart that is not counted has no `restart` event.
        let is_decision =
            |fact: &&FactLine| fact.has_kind(EventKind::Restart) || is_uncounted_failure(fact);
        if !self.events.iter().any(is_decision) {
            return Vec::new();
        }
        let started = self
            .events
            .iter()
            .filter(|fact| fact.has_kind(EventKind::Started) && fact.path != self.path);
        let mut names: Vec<&str> = Vec::new();
        for fact in started.filter(|fact| is_within(&fact.path, self.path)) {
            let name = leaf(&fact.path);
            if !names.contains(&name) {
                names.push(name);
            }
        }
        names
    }

    /// Names the siblings that are restarted with the restart at index `at`, as in
    /// `also restarts logger`.
    fn describe_siblings(&self, at: usize, restart: Restart) -> String {
        let with = self.events[at].path.as_str();
        let later =
            self.events[at + 1..].iter().take_while(|fact| !fact.has_kind(EventKind::Restart));
        let restarts_too = |fact: &&&FactLine| fact.event() == EventData::DraggedAlong { with };
        let mut names: Vec<&str> =
            later.filter(restarts_too).map(|fact| leaf(&fact.path)).collect();
        // List the queried child first.
        names.stable_sort_by_key(|name| (*name != leaf(self.path), *name));
        names.dedup();
        match names.as_slice() {
            [] => count_siblings(restart),
            [one] => format!("also restarts {one}"),
            names => format!("also restarts {}", list_names(names)),
        }
    }

    /// Returns the last failed start of a service at or below the path, or of the service that
    /// caused the incident, unless that service has come up since.
    fn unresolved_start_failure(&self) -> Option<&'a FactLine> {
        let cause = self.cause()?;
        let is_failed_start = |fact: &FactLine| match fact.meaning() {
            Meaning::Failure(failure) => {
                failure == Failure::TimedOut || fact.has_kind(EventKind::StartFailed)
            }
            _ => false,
        };
        let mut recovered = HashSet::new();
        let mut unresolved = self.events.iter().rev().copied().filter(|fact| {
            if matches!(fact.meaning(), Meaning::Ready | Meaning::Completed) {
                recovered.insert(fact.path.clone());
            }
            is_failed_start(fact)
                && (is_within(&fact.path, self.path) || fact.path == cause.path)
                && !recovered.contains(&fact.path)
        });

        // One command can start several services that fail, and the path's own failure explains it
        // best.
        let last = unresolved.next()?;
        std::iter::once(last).chain(unresolved).find(|fact| fact.path == self.path).or(Some(last))
    }

    /// Returns the last output of the child that exited.
    fn last_lines(&self, lines: impl FnOnce(&str) -> Vec<Arc<Line>>) -> Vec<Line> {
        // Use an excused exit, else the start that still fails, else the cause if it is an exit,
        // else the path's last exit.
        let Some(cause) = self.cause() else { return Vec::new() };
        let ended =
            if is_end(cause) { Some(cause) } else { self.own_events().rfind(|fact| is_end(fact)) };
        let Some(ended) = self.excused_exit.or(self.unresolved_start_failure()).or(ended) else {
            return Vec::new();
        };

        let mut lines = lines(&ended.path);
        lines.retain(|line| line.path == ended.path && line.generation == ended.generation);
        let last = crate::record::excerpt(&lines, LAST_LINES);
        // The in-memory log has whole lines, but it may have lost them, or their times, since the
        // crash.
        let stored = ended.last_lines();
        let is_intact = last.len() >= stored.len() && last.iter().all(|line| line.at > 0);
        // The stored lines may have been masked with secrets that this process does not know.
        let has_secret =
            stored.iter().any(|line| line.text.contains(woodward_model::util::secrets::HIDDEN));
        if (is_intact && !has_secret) || stored.is_empty() { last } else { stored }
    }
}

fn is_end(fact: &FactLine) -> bool {
    matches!(fact.event_kind(), EventKind::Ended | EventKind::StartFailed)
}

/// Returns whether an event adds evidence to an incident. It may be recorded after later incidents
/// have begun.
fn is_evidence(fact: &FactLine) -> bool {
    fact.has_kind(EventKind::CoreDump) || fact.has_kind(EventKind::Evidence)
}

/// If the tree `path` gave up and has not been started since, returns the failure below it that
/// made it give up.
fn failure_that_ended<'a>(run: &'a [FactLine], path: &str) -> Option<&'a FactLine> {
    let last_run = || {
        run.iter()
            .rev()
            .take_while(|fact| !(fact.path == path && fact.has_kind(EventKind::Starting)))
    };
    let end = last_run().find(|fact| fact.path == path && fact.has_kind(EventKind::TreeEnded))?;
    if end.meaning() != (Meaning::TreeEnd { is_failure: true })
        || matches!(end.event(), EventData::TreeEnded { how: Some(TreeOutcome::Essential), .. })
    {
        return None;
    }

    let below = |kind: EventKind| {
        last_run().find(|fact| {
            fact.path != path && is_within(&fact.path, path) && fact.event_kind() == kind
        })
    };
    let failures = [below(EventKind::LimitExceeded), below(EventKind::StartFailed)];
    failures.into_iter().flatten().max_by_key(|fact| fact.seq)
}

/// Returns the events of an incident that explain the last change at or below `path`.
fn events_of_incident<'a>(run: &'a [FactLine], path: &str, incident: u64) -> Vec<&'a FactLine> {
    if let Some(failure) = failure_within_incident(run, path, incident) {
        let is_part = |fact: &&FactLine| {
            fact.seq >= failure.seq && [incident, failure.incident].contains(&fact.incident)
        };
        return run.iter().filter(is_part).collect();
    }

    let earlier = exit_under_hold(run, path, incident).map(|exit| exit.incident);
    run.iter().filter(|fact| fact.incident == incident || Some(fact.incident) == earlier).collect()
}

/// Returns the failure of another service that has last affected `path`, if its restart was filed
/// under the `incident` of a dependency that is not its cause.
fn failure_within_incident<'a>(
    run: &'a [FactLine],
    path: &str,
    incident: u64,
) -> Option<&'a FactLine> {
    let events = || run.iter().filter(|fact| fact.incident == incident);

    // The path is affected if it contains the failed service, or has restarted together with it.
    let last_sibling_restart = events().rfind(|fact| {
        fact.has_kind(EventKind::DraggedAlong)
            && (is_within(path, &fact.path) || is_within(&fact.path, path))
    });
    let has_restarted_with = |blame: &FactLine| {
        last_sibling_restart.is_some_and(|fact| {
            fact.seq > blame.seq && fact.event() == EventData::DraggedAlong { with: &blame.path }
        })
    };
    let blame = events().rfind(|fact| {
        let is_below = fact.path != path && is_within(&fact.path, path);
        is_uncounted_failure(fact) && (is_below || has_restarted_with(fact))
    })?;
    excused_failure(run, blame)
}

/// Returns whether a dependency has kept a failure off the restart count without being its cause.
fn is_uncounted_failure(fact: &FactLine) -> bool {
    fact.has_kind(EventKind::DependencyDown) && fact.keeps_own_cause()
}

/// Returns the event that began the failure which `blame` has kept off the restart count.
fn excused_failure<'a>(run: &'a [FactLine], blame: &FactLine) -> Option<&'a FactLine> {
    let ends = || {
        run.iter()
            .filter(|fact| fact.path == blame.path && fact.incident != 0)
            .filter(|fact| fact.seq < blame.seq && fact.is_unrequested_end())
    };

    // A hung run has two such events, of which the first names the failed check.
    let generation = ends().next_back()?.generation;
    ends().find(|fact| fact.generation == generation)
}

/// Returns the last failure of `path`, if a dependency has kept it off the restart count without
/// being its cause, and nothing but its restart has happened since.
fn failure_beside_outage<'a>(run: &'a [FactLine], path: &str) -> Option<&'a FactLine> {
    let own = || run.iter().filter(|fact| fact.path == path && fact.incident != 0);
    let blame = own().rfind(|fact| fact.has_kind(EventKind::DependencyDown))?;
    if !blame.keeps_own_cause() {
        return None;
    }

    let failure = excused_failure(run, blame)?;

    let is_change = |fact: &FactLine| match fact.meaning() {
        Meaning::Command(_) | Meaning::Changed(_) | Meaning::WithSibling => true,
        Meaning::Failure(_) | Meaning::NormalExit | Meaning::StopRequest { .. } => {
            fact.generation != failure.generation
        }
        _ => false,
    };
    let has_changed_since = own().any(|fact| fact.seq > blame.seq && is_change(fact));
    if has_changed_since { None } else { Some(failure) }
}

/// Returns whether the event is an exit that woodward has not asked for.
fn is_own_exit(fact: &FactLine) -> bool {
    fact.exit().is_some_and(|end| !end.asked)
}

fn was_killed(exit: &FactLine) -> bool {
    exit.exit_status() == Some(Exit::Signal(libc::SIGKILL))
}

/// If `incident` is the end of a hold, returns the exit at or below `path` whose restart the hold
/// has delayed.
fn exit_under_hold<'a>(run: &'a [FactLine], path: &str, incident: u64) -> Option<&'a FactLine> {
    let first = run.iter().position(|fact| fact.incident == incident)?;
    if run[first].meaning() != Meaning::Command(Command::Release) {
        return None;
    }

    let is_change = |fact: &&FactLine| {
        let is_new_run =
            matches!(fact.meaning(), Meaning::Starting | Meaning::Command(Command::Stop));
        is_within(&fact.path, path) && (is_new_run || fact.has_kind(EventKind::Ended))
    };
    run[..first].iter().rfind(is_change).filter(|fact| is_own_exit(fact))
}

/// Returns the incidents in which a new daemon only took over running services.
fn takeover_incidents(facts: &[FactLine]) -> HashSet<u64> {
    let adopted =
        facts.iter().filter(|fact| fact.has_kind(EventKind::Adopted)).map(|fact| fact.incident);
    let mut found: HashSet<u64> = adopted.collect();
    for fact in facts.iter().filter(|fact| !fact.is_routine()) {
        found.remove(&fact.incident);
    }
    found
}

/// Joins names as `a`, `a and b`, or `a, b and 3 more`.
fn list_names(names: &[&str]) -> String {
    match names {
        [] => String::new(),
        [one] => (*one).to_owned(),
        [one, two] => format!("{one} and {two}"),
        [one, two, more @ ..] => format!("{one}, {two} and {} more", more.len()),
    }
}

/// Returns the last line that an operator typed into a service, or the last command run in it, if
/// the service exited by itself soon afterwards.
fn operator_action<'a>(run: &'a [FactLine], cause: &FactLine) -> Option<&'a FactLine> {
    /// An action counts if it was at most this many milliseconds before the exit.
    const SOON: u64 = 10_000;
    let is_action = |fact: &&FactLine| {
        (fact.path == cause.path && fact.generation == cause.generation && fact.seq < cause.seq)
            && matches!(fact.meaning(), Meaning::Command(Command::Input | Command::Exec))
    };
    let has_exited = is_own_exit(cause);
    run.iter()
        .rfind(is_action)
        .filter(|fact| has_exited && cause.at.saturating_sub(fact.at) <= SOON)
}

/// Returns the `woodward chaos` event that killed the process whose exit is `cause`, if there is
/// one.
fn injected_fault<'a>(run: &'a [FactLine], cause: &FactLine) -> Option<&'a FactLine> {
    if !is_own_exit(cause) || !was_killed(cause) {
        return None;
    }
    let is_its_kill = |fact: &&FactLine| {
        fact.is_injected_kill()
            && fact.path == cause.path
            && fact.generation == cause.generation
            && fact.at <= cause.at
    };
    run.iter().rfind(is_its_kill)
}

/// Returns the end of the lease for which a failover group was stopped, if `cause` is that stop.
fn lost_lease<'a>(run: &'a [FactLine], cause: &FactLine) -> Option<&'a FactLine> {
    /// Different tasks record the two events, in either order and at most this many milliseconds
    /// apart.
    const NEAR: u64 = 5000;
    let (before, after) = run.split_at(run.iter().position(|fact| fact.seq == cause.seq)?);
    let is_same_run =
        |fact: &&FactLine| fact.path != cause.path || !fact.has_kind(EventKind::Starting);
    let mut around =
        before.iter().rev().take_while(is_same_run).chain(after.iter().take_while(is_same_run));
    let is_stop = parent(&cause.path).is_none() && cause.has_kind(EventKind::Asked);
    around.find(|fact| {
        is_stop
            && fact.has_kind(EventKind::TermOver)
            && fact.path == cause.path
            && fact.at.abs_diff(cause.at) <= NEAR
    })
}

#[cfg(test)]
mod tests;
