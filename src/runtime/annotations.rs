//! Derives from the facts of each path the short reason that explains its state, such as `restarted with
//! redis`. The rows of the view show it ([`super::rows`]).

use std::collections::HashMap;
use std::time::Duration;

use woodward_engine::effect::TreeEnd;
use woodward_engine::{ByApply, Engine, Exit, Fact, FailedStart, Incident, Reason, What, spec};

use super::Who;
use super::state_log::SavedAnnotation;
use super::table::RestartBudget;
use super::worker::StartError;
use crate::os::clock;
use crate::record::condition::GAVE_UP;
use crate::record::format::{exit, leaf, parent, signal, span};

/// The reason of a child whose processes have survived SIGKILL so far.
const STUCK: &str = "killed, but has not exited";

/// The details of each path's row that are derived from facts.
#[derive(Default)]
pub(super) struct Annotations {
    by_path: HashMap<Box<str>, Annotation>,
    /// The paths whose reason or operator has changed since it was written to the state log.
    changed: Vec<Box<str>>,
}

#[derive(Default)]
pub(super) struct Annotation {
    /// A short description of the last change.
    pub(super) reason: Option<String>,
    /// The reason that [`STUCK`] has replaced, which applies again when the child has exited.
    reason_before_stuck: Option<Box<str>>,
    /// The incident of that change, and the reason that descendants inherit, such as `restarted with redis`.
    inherited_reason: Option<(Incident, String)>,
    /// Whether the main process exited successfully and its background processes were killed.
    daemonized: bool,
    /// The operator who held or stopped the child.
    pub(super) operator: Option<Who>,
    /// The backoff delay before the next start.
    delay: Option<Duration>,
    /// The error of the most recent failed start.
    error: Option<StartError>,
    /// For a supervisor, the latest failure below it, such as `site/web: exit 1`.
    failure_below: Option<Box<(Incident, String)>>,
}

impl Annotations {
    /// Updates the annotation of `path` for a fact. `error` explains a failure, and `who` is the user who
    /// made the request.
    pub(super) fn update(
        &mut self,
        path: &str,
        fact: &Fact,
        engine: &Engine,
        budget: Option<RestartBudget>,
        error: Option<&str>,
        who: Option<&Who>,
    ) {
        match fact.what {
            What::Held { .. } | What::StoppedByHand => self.set_operator(path, who.cloned()),
            What::Released | What::StartedByHand => self.set_operator(path, None),
            What::Backoff { until, .. } => self.get_or_insert(path).delay = Some(until.since(clock::now())),
            What::Stuck if self.reason(path) != Some(STUCK) => {
                self.get_or_insert(path).reason_before_stuck = self.reason(path).map(Box::from);
                return self.set_reason(path, Some(STUCK.to_owned()));
            }
            What::Ended { .. } | What::StartFailed { .. } if self.reason(path) == Some(STUCK) => {
                let before = self.get_or_insert(path).reason_before_stuck.take();
                self.set_reason(path, before.map(String::from));
            }
            What::TreeEnded { how } => return self.tree_ended(path, fact.incident, how),
            What::Starting => {
                if let Some(cause) = self.gave_up(path) {
                    self.set_reason(path, Some(format!("restarted after it {GAVE_UP}{cause}")));
                }
            }
            _ => {}
        }
        let by = |what: &str| who.map_or(format!("{what} by an operator"), |who| format!("{what} by {who}"));
        let late = || match error {
            Some(error) => format!("not ready in time: {error}"),
            None => "not ready in time".to_owned(),
        };
        let left_behind = match fact.what {
            What::Ended { .. } | What::Done | What::StartFailed { .. } => {
                std::mem::take(&mut self.get_or_insert(path).daemonized)
            }
            _ => false,
        };
        let reason = match fact.what {
            _ if left_behind => "went into the background and was killed".to_owned(),
            // The cause says more than the exit reason of a supervisor, which is always `shutdown`.
            What::Ended { asked: false, .. } | What::StartFailed { .. } | What::LimitExceeded { .. }
                if self.gave_up(path).is_some() =>
            {
                self.reason(path).unwrap_or_default().to_owned()
            }
            What::Ended { reason: Reason::NotReady, .. } => late(),
            What::Ended { asked: false, .. } if error.is_some() => error.unwrap_or_default().to_owned(),
            What::Ended { exit: Exit::Signal(number), asked: false, .. } => {
                format!("killed by {}", signal(number))
            }
            What::Ended { exit: end, asked: false, .. } => exit(end),
            What::StartFailed { why: FailedStart::Ended(end) } => {
                crate::record::fact::exit_before_ready(end, error)
            }
            What::StartFailed { why: FailedStart::TooLate } => late(),
            What::StartFailed { why: FailedStart::Error } => {
                error.unwrap_or("could not be started").to_owned()
            }
            What::StartFailed { why: FailedStart::Child } => {
                let cause = self.failure_below(path).map(|(_, cause)| cause.as_str());
                format!("{GAVE_UP}{}", cause.unwrap_or("a child could not be started"))
            }
            What::Restart { count: 0, own_limit: false, .. } => by("restarted"),
            // A requested stop or a start has no cause of its own, so it inherits the reason of an ancestor.
            What::Ended { .. } | What::Starting => return self.inherit_reason(path, fact),
            What::DraggedAlong { with } if fact.blamed_dependency().is_some() => {
                format!("exited when {} went down", leaf(&engine.path(with)))
            }
            What::DraggedAlong { with } => format!("restarted with {}", leaf(&engine.path(with))),
            What::ByApply { .. } => error.unwrap_or("by apply").to_owned(),
            What::Sick => error.map_or("its health check failed".to_owned(), |why| format!("health: {why}")),
            What::StoppedByHand => by("stopped"),
            What::StartedByHand => by("started"),
            What::LimitExceeded { .. } => {
                let last = self
                    .by_path
                    .get(path)
                    .and_then(|annotation| annotation.reason.as_deref())
                    .unwrap_or("ended");
                budget.map_or(last.to_owned(), |budget| {
                    let period = span(Duration::from_secs(budget.period.into()));
                    match budget.intensity {
                        0 => format!("{last}, and the restart limit is 0"),
                        allowed => format!("{last}, {} times in {period}", allowed.saturating_add(1)),
                    }
                })
            }
            _ => return,
        };
        let below = match fact.what {
            What::DraggedAlong { .. } => reason.clone(),
            What::StoppedByHand | What::ByApply { what: ByApply::Stopped } => {
                format!("stopped with {}", leaf(path))
            }
            What::StartedByHand | What::ByApply { what: ByApply::Started } => {
                format!("started with {}", leaf(path))
            }
            _ => format!("restarted with {}", leaf(path)),
        };
        self.get_or_insert(path).inherited_reason = Some((fact.incident, below));
        self.blame(path, fact, &reason);
        self.set_reason(path, Some(reason));
    }

    /// Passes a failure of `path` up, so that a supervisor that gives up can name the service that caused it.
    fn blame(&mut self, path: &str, fact: &Fact, reason: &str) {
        let gives_up = match fact.what {
            What::LimitExceeded { then, own_limit } => !(own_limit && then == spec::Exhausted::Park),
            What::Ended { .. } | What::StartFailed { .. } | What::Sick => false,
            _ => return,
        };
        let cause = reason.strip_prefix(GAVE_UP).map_or_else(|| format!("{path}: {reason}"), str::to_owned);
        for above in std::iter::successors(parent(path), |path| parent(path)) {
            self.get_or_insert(above).failure_below = Some(Box::new((fact.incident, cause.clone())));
        }
        if let Some(supervisor) = parent(path).filter(|_| gives_up) {
            self.set_reason(supervisor, Some(format!("{GAVE_UP}{cause}")));
        }
    }

    /// Sets the reason of a root so that it shows whether its tree failed.
    fn tree_ended(&mut self, path: &str, incident: Incident, how: TreeEnd) {
        let below = self.failure_below(path);
        let cause = match how {
            TreeEnd::Stopped if self.gave_up(path).is_some() => return self.set_reason(path, None),
            TreeEnd::Stopped | TreeEnd::Shutdown => return,
            TreeEnd::Essential(Exit::Code(0) | Exit::Reason(Reason::Normal)) => return,
            _ if self.gave_up(path).is_some() => return,
            TreeEnd::Essential(end) => match below.filter(|(of, _)| *of == incident) {
                Some((_, cause)) => format!("essential service {cause}"),
                None => format!("an essential service failed: {}", exit(end)),
            },
            TreeEnd::GaveUp | TreeEnd::Failover | TreeEnd::Reboot => {
                below.map_or("a service failed", |(_, cause)| cause).to_owned()
            }
        };
        self.set_reason(path, Some(format!("{GAVE_UP}{cause}")));
    }

    fn failure_below(&self, path: &str) -> Option<&(Incident, String)> {
        self.by_path.get(path)?.failure_below.as_deref()
    }

    /// Returns the cause if `path` is a supervisor that gave up and has not been started since.
    pub(super) fn gave_up(&self, path: &str) -> Option<&str> {
        self.reason(path)?.strip_prefix(GAVE_UP)
    }

    /// Gives a child that is started or stopped the reason of its nearest ancestor in the same incident.
    /// Without one, a stop clears the reason, which came from an earlier incident.
    fn inherit_reason(&mut self, path: &str, fact: &Fact) {
        let of_now = |path: &str| {
            let (incident, below) = self.by_path.get(path)?.inherited_reason.as_ref()?;
            (*incident == fact.incident).then(|| below.clone())
        };
        if of_now(path).is_some() || self.gave_up(path).is_some() {
            return;
        }
        let above = std::iter::successors(parent(path), |path| parent(path)).find_map(of_now);
        if above.is_some() || matches!(fact.what, What::Ended { .. }) {
            self.get_or_insert(path).inherited_reason = above.clone().map(|below| (fact.incident, below));
            self.set_reason(path, above);
        }
    }

    /// Records that a service's background processes were killed. The fact of its exit follows next.
    pub(super) fn mark_daemonized(&mut self, path: &str) {
        self.get_or_insert(path).daemonized = true;
    }

    fn set_reason(&mut self, path: &str, reason: Option<String>) {
        let annotation = self.get_or_insert(path);
        if annotation.reason != reason {
            annotation.reason = reason;
            self.changed.push(path.into());
        }
    }

    fn set_operator(&mut self, path: &str, hand: Option<Who>) {
        let annotation = self.get_or_insert(path);
        if annotation.operator != hand {
            annotation.operator = hand;
            self.changed.push(path.into());
        }
    }

    /// Returns the annotations that have changed since the last call, or all of them with `all`.
    pub(super) fn take_changed(&mut self, all: bool) -> Vec<SavedAnnotation> {
        let mut changed = std::mem::take(&mut self.changed);
        if all {
            changed = self.by_path.keys().cloned().collect();
        }
        changed.sort();
        changed.dedup();
        let to_saved = |path: Box<str>| {
            let annotation = self.by_path.get(&path)?;
            Some(SavedAnnotation {
                path: path.into(),
                reason: annotation.reason.clone(),
                hand: annotation.operator.clone(),
            })
        };
        changed.into_iter().filter_map(to_saved).collect()
    }

    /// Restores an annotation from the state log.
    pub(super) fn restore(&mut self, annotation: SavedAnnotation) {
        let SavedAnnotation { path, reason, hand } = annotation;
        let restored = self.get_or_insert(&path);
        (restored.reason, restored.operator) = (reason, hand);
    }

    /// Returns the short description of a path's last change.
    pub(super) fn reason(&self, path: &str) -> Option<&str> {
        self.by_path.get(path)?.reason.as_deref()
    }

    /// Returns and clears the backoff delay that preceded the current start.
    pub(super) fn take_delay(&mut self, path: &str) -> Option<Duration> {
        self.by_path.get_mut(path)?.delay.take()
    }

    /// Returns the error text to record: the full text, or the short one if the error is the same as last
    /// time.
    pub(super) fn error_text_to_record<'a>(&mut self, path: &str, error: &'a StartError) -> &'a str {
        let last = &mut self.get_or_insert(path).error;
        if last.as_ref() == Some(error) {
            return &error.short;
        }
        *last = Some(error.clone());
        &error.text
    }

    /// Drops the annotation of a path that no longer exists.
    pub(super) fn forget(&mut self, path: &str) {
        self.by_path.remove(path);
    }

    pub(super) fn get(&self, path: &str) -> Option<&Annotation> {
        self.by_path.get(path)
    }

    fn get_or_insert(&mut self, path: &str) -> &mut Annotation {
        self.by_path.entry(path.into()).or_default()
    }
}
