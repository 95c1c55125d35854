//! What a request has to achieve. Every intended difference between the commands is a field of
//! [`Goal`].

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use woodward_engine::Time;
use woodward_engine::spec::{Kind, Supervisor, Tree};
use woodward_engine::trial::MIN_UPTIME;
use woodward_host::record::format::parent;
use woodward_host::record::state::ChildState;
use woodward_model::plan::ChildPath;

use crate::Impact;

/// How long a dependency must be down before a command gives up its wait for the engine's reply.
pub const GRACE_BEFORE_REPLY: Duration = Duration::from_millis(250);
/// The usual [`Goal::grace`]. It covers a view that falls between two steps of another request.
pub const GRACE: Duration = Duration::from_millis(20);

/// The children that a request affects, and the terms on which they are judged.
#[derive(Default)]
pub struct Goal {
    pub affected: Affected,
    pub target: Target,
    pub uptimes: Uptimes,
    pub retries: Retries,
    /// The highest generation before the request. It is `None` for a query, which starts nothing.
    pub last_generation: Option<u64>,
    /// A service that was ready before this time has nothing to prove.
    pub began: Time,
    /// Whether a child may be down because an operator has stopped or held it, or one of its
    /// dependencies.
    pub excuses_decisions: bool,
    /// How long a failure must last before it counts, because another request may be about to
    /// repair it.
    pub grace: Duration,
}

impl Goal {
    /// Returns the goal of a query that waits until everything at and below `top` is up.
    pub fn all_up(top: &str, uptimes: Uptimes, retries: Retries) -> Goal {
        Goal { affected: Affected::subtree(top), uptimes, retries, grace: GRACE, ..Goal::default() }
    }

    /// Returns the goal of starting `path`. `before` has the records from before the request.
    pub fn start(path: &str, before: &[ChildState]) -> Goal {
        let last_generation = before.iter().map(|child| child.generation).max().or(Some(0));
        Goal {
            affected: Affected::subtree(path),
            last_generation,
            grace: GRACE_BEFORE_REPLY,
            ..Goal::default()
        }
    }

    pub fn stop(path: &str, before: &[ChildState]) -> Goal {
        Goal { target: Target::Down, ..Goal::start(path, before) }
    }

    /// Adds the siblings that the engine starts or stops too, and exempts the children that it
    /// leaves down.
    pub fn with(mut self, impact: &Impact) -> Goal {
        let siblings = if self.target == Target::Up { &impact.starts } else { &impact.stops };

        self.affected.subtrees.extend(siblings.iter().cloned());
        self.affected.exempt.extend(impact.stays_down.iter().cloned());
        self
    }
}

/// The requested state.
#[derive(Clone, Copy, Default, PartialEq)]
pub enum Target {
    /// The children are up, have completed, or wait for a manual start.
    #[default]
    Up,
    /// The generations from before the request have exited.
    Down,
}

/// Which further attempts of a child that has failed are waited for.
#[derive(Clone, Copy, Default, PartialEq)]
pub enum Retries {
    /// The first failed start is the result.
    #[default]
    None,
    /// The restarts that the restart limits allow.
    WithinLimits,
    /// Also the retries of parked services and the ends of holds, up to this time in milliseconds
    /// since 1970.
    Until(u64),
}

/// A set of children. Those outside it neither delay nor fail a request, unless a member depends on
/// them.
#[derive(Default)]
pub struct Affected {
    /// These paths and everything below them. The empty path stands for all trees.
    pub subtrees: HashSet<String>,
    /// The parts of `subtrees` that the request leaves down.
    pub exempt: HashSet<String>,
    /// Single children, each with the running generation that has to be replaced.
    pub children: HashMap<String, Option<u64>>,
}

impl Affected {
    pub(crate) fn subtree(top: &str) -> Affected {
        Affected { subtrees: HashSet::from([top.to_owned()]), ..Affected::default() }
    }

    pub(super) fn contains(&self, path: &str) -> bool {
        let is_in_subtree = self.subtrees.contains("") || is_below_any(path, &self.subtrees);
        self.children.contains_key(path) || is_in_subtree && !is_below_any(path, &self.exempt)
    }

    /// Returns whether the request has to replace the process of `child` and has not done so.
    pub(super) fn is_unreplaced(&self, child: &ChildState) -> bool {
        let replaced = self.children.get(&child.path).copied().flatten();
        replaced.is_some_and(|generation| generation == child.generation || child.is_outdated)
    }
}

/// Returns whether `path` is one of `roots` or is below one of them.
pub fn is_below_any(path: &str, roots: &HashSet<String>) -> bool {
    ChildPath::new(path).with_ancestors().any(|path| roots.contains(path))
}

/// What shows that a service has started.
#[derive(Clone, Copy, Default, PartialEq)]
pub enum Proof {
    /// It is ready. After a failed start, it has also reached its `min_uptime`.
    #[default]
    Readiness,
    /// It has been ready for its `min_uptime`, or for one second if it has none.
    Uptime,
    /// The same, but for at least the second in which the engine would park it for an exit.
    Trial,
    /// Like [`Proof::Trial`], except that only `min_uptime` applies under OTP semantics.
    TrialUnlessOtp,
}

/// How long each service must have been ready.
#[derive(Default)]
pub struct Uptimes {
    proof: Proof,
    /// The `min_uptime` of each service or template that has one.
    declared: HashMap<String, Duration>,
    otp_supervisors: HashSet<String>,
}

impl Uptimes {
    pub fn new<'a>(proof: Proof, trees: impl IntoIterator<Item = &'a Tree>) -> Uptimes {
        let mut uptimes = Uptimes { proof, ..Uptimes::default() };
        for tree in trees {
            uptimes.collect(&tree.id, &tree.root);
        }
        uptimes
    }

    fn collect(&mut self, path: &str, supervisor: &Supervisor) {
        if !supervisor.contains_failures {
            self.otp_supervisors.insert(path.to_owned());
        }

        for child in supervisor.list() {
            let own_path = || format!("{path}/{}", child.id);
            match &child.kind {
                Kind::Supervisor(below) => self.collect(&own_path(), below),
                Kind::Worker(worker) => {
                    if let Some(uptime) = worker.limit.as_ref().and_then(|limit| limit.min_uptime) {
                        self.declared.insert(own_path(), uptime);
                    }
                }
            }
        }
    }

    pub(super) fn required(&self, service: &ChildState) -> Duration {
        let has_failed = service.limit.is_some_and(|limit| limit.used > 0);
        if service.job.is_some() {
            Duration::ZERO
        } else {
            self.required_at(&service.path, has_failed)
        }
    }

    pub(super) fn required_at(&self, path: &str, has_failed: bool) -> Duration {
        let template = ChildPath::new(path).planned();
        let declared = self.declared.get(template).copied();
        let is_otp = || parent(path).is_some_and(|above| self.otp_supervisors.contains(above));

        match self.proof {
            Proof::Readiness if has_failed => declared.unwrap_or_default(),
            Proof::Readiness => Duration::ZERO,
            Proof::Uptime => declared.unwrap_or(MIN_UPTIME),
            Proof::TrialUnlessOtp if is_otp() => declared.unwrap_or_default(),
            Proof::Trial | Proof::TrialUnlessOtp => declared.unwrap_or_default().max(MIN_UPTIME),
        }
    }
}
