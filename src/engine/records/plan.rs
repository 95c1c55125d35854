//! The engine's internal form of specifications, which is validated once and shared between
//! incarnations.
//!
//! A [`crate::spec::Tree`] is converted into [`SupervisorSpec`]s and [`ChildSpec`]s behind `Arc`s,
//! so that a new incarnation of a supervisor copies only pointers. Siblings with equal settings
//! share one [`SharedSpec`].

use crate::interface::event::Key;
use crate::interface::spec::{
    self, AutoShutdown, Children, Exhausted, InitialStart, Kind, Order, Restart, Shutdown, Strategy,
};
use std::collections::{HashMap, HashSet};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

/// A child specification.
#[derive(Debug, PartialEq)]
pub(crate) struct ChildSpec {
    pub id: Arc<str>,
    pub after: Vec<Box<str>>,
    /// For a worker, the key of the program that it runs.
    pub key: Key,
    pub terms: Arc<SharedSpec>,
}

/// The part of a child specification that siblings can have in common.
#[derive(Debug, PartialEq)]
pub(crate) struct SharedSpec {
    pub restart: Restart,
    pub significant: bool,
    pub shutdown: Shutdown,
    pub backoff: Option<spec::Backoff>,
    pub kind: ChildKind,
}

#[derive(Debug, PartialEq)]
#[allow(
    clippy::large_enum_variant,
    reason = "almost every child is a worker, and equal children share one value"
)]
pub(crate) enum ChildKind {
    /// A worker. Its key is stored in the [`ChildSpec`] instead, so that the rest can be shared.
    Worker(spec::Worker),
    Supervisor(Arc<SupervisorSpec>),
}

/// Supervisor flags and the children of every new incarnation.
#[derive(Debug, PartialEq)]
pub(crate) struct SupervisorSpec {
    pub strategy: Strategy,
    pub intensity: u32,
    pub period: u32,
    pub auto_shutdown: AutoShutdown,
    pub order: Order,
    pub initial_start: InitialStart,
    pub exhausted: Exhausted,
    pub retry_after: Option<Duration>,
    pub manual: bool,
    pub contains_failures: bool,
    pub stops_in_turn: bool,
    pub restart_with: Vec<Box<str>>,
    pub optional_after: Vec<Box<str>>,
    /// The children in start order. Under `simple_one_for_one`, this is the single template.
    pub items: Vec<Arc<ChildSpec>>,
    /// The ids are unique, OTP accepts all combinations of settings, and `after` and
    /// `optional_after` name only siblings and have no cycle.
    pub valid: bool,
}

impl Deref for ChildSpec {
    type Target = SharedSpec;

    fn deref(&self) -> &SharedSpec {
        &self.terms
    }
}

/// The number of recent distinct values that [`share`] compares with. Equal values are usually
/// close together.
const NEIGHBOURS: usize = 8;

/// Returns one of the `neighbours` that equals `value`. If there is none, wraps `value` in a new
/// `Arc` and adds that to `neighbours`.
pub fn share<T: PartialEq>(value: T, neighbours: &mut Vec<Arc<T>>) -> Arc<T> {
    if let Some(equal) = neighbours.iter().find(|neighbour| ***neighbour == value) {
        return equal.clone();
    }
    let value = Arc::new(value);
    neighbours.truncate(NEIGHBOURS - 1);
    neighbours.insert(0, value.clone());
    value
}

impl ChildSpec {
    /// Returns whether the child is a one-shot that starts with its siblings, or has one below it.
    pub fn starts_a_oneshot(&self) -> bool {
        match &self.kind {
            ChildKind::Worker(worker) => worker.oneshot && !worker.job && !worker.manual,
            ChildKind::Supervisor(sup) => {
                !sup.is_pool() && sup.items.iter().any(|it| it.starts_a_oneshot())
            }
        }
    }

    pub fn new(child: spec::Child) -> ChildSpec {
        ChildSpec::new_sharing(child, &mut Vec::new())
    }

    fn new_sharing(child: spec::Child, neighbours: &mut Vec<Arc<SharedSpec>>) -> ChildSpec {
        let (key, kind) = match child.kind {
            Kind::Worker(worker) => {
                (worker.key, ChildKind::Worker(spec::Worker { key: Key(0), ..worker }))
            }
            Kind::Supervisor(supervisor) => {
                (Key(0), ChildKind::Supervisor(Arc::new(SupervisorSpec::new(supervisor))))
            }
        };
        let terms = SharedSpec {
            restart: child.restart,
            significant: child.significant,
            shutdown: child.shutdown,
            backoff: child.backoff,
            kind,
        };
        ChildSpec { id: child.id.into(), after: child.after, key, terms: share(terms, neighbours) }
    }

    pub fn worker(&self) -> Option<&spec::Worker> {
        match &self.kind {
            ChildKind::Worker(worker) => Some(worker),
            ChildKind::Supervisor(_) => None,
        }
    }

    pub fn supervisor(&self) -> Option<&Arc<SupervisorSpec>> {
        match &self.kind {
            ChildKind::Worker(_) => None,
            ChildKind::Supervisor(sup) => Some(sup),
        }
    }

    /// Returns the ids of the dependencies that the child follows. A job runs only when it is due.
    pub fn restart_with(&self) -> &[Box<str>] {
        match &self.kind {
            ChildKind::Worker(worker) if worker.job => &[],
            ChildKind::Worker(worker) => &worker.restart_with,
            ChildKind::Supervisor(sup) => &sup.restart_with,
        }
    }

    /// See [`spec::Child::optional_after`].
    pub fn optional_after(&self) -> &[Box<str>] {
        match &self.kind {
            ChildKind::Worker(worker) => &worker.optional_after,
            ChildKind::Supervisor(sup) => &sup.optional_after,
        }
    }

    /// Returns the ids in `after` and in `optional_after`.
    pub fn predecessors(&self) -> impl Iterator<Item = &str> {
        self.after.iter().chain(self.optional_after()).map(|id| &**id)
    }

    /// Returns whether the child is started only by an operator.
    pub fn is_manual(&self) -> bool {
        match &self.kind {
            ChildKind::Worker(worker) => worker.manual,
            ChildKind::Supervisor(sup) => sup.manual,
        }
    }

    /// Returns false for OTP's `bad_combination`: a significant child must not be permanent, and
    /// its supervisor must have `auto_shutdown`.
    pub fn fits(&self, auto_shutdown: AutoShutdown) -> bool {
        !self.significant
            || (self.restart != Restart::Permanent && auto_shutdown != AutoShutdown::Never)
    }
}

impl SupervisorSpec {
    pub fn new(supervisor: spec::Supervisor) -> SupervisorSpec {
        let children = match supervisor.children {
            Children::List(children) => children,
            Children::Template(child) => vec![*child],
        };

        let mut neighbours = Vec::new();
        let item = |child| Arc::new(ChildSpec::new_sharing(child, &mut neighbours));
        let mut items: Vec<Arc<ChildSpec>> = children.into_iter().map(item).collect();
        // `collect` reuses the allocation of `children`, whose elements are about forty times as
        // large.
        items.shrink_to_fit();

        let valid = items.iter().all(|item| item.fits(supervisor.auto_shutdown))
            && ids_are_unique(&items)
            && dependencies_are_valid(&items);
        SupervisorSpec {
            strategy: supervisor.strategy,
            intensity: supervisor.intensity,
            period: supervisor.period,
            auto_shutdown: supervisor.auto_shutdown,
            order: supervisor.order,
            initial_start: supervisor.initial_start,
            exhausted: supervisor.exhausted,
            retry_after: supervisor.retry_after,
            manual: supervisor.manual,
            contains_failures: supervisor.contains_failures,
            stops_in_turn: supervisor.stops_in_turn,
            restart_with: supervisor.restart_with,
            optional_after: supervisor.optional_after,
            items,
            valid,
        }
    }

    /// Returns a supervisor without children.
    pub fn empty() -> SupervisorSpec {
        SupervisorSpec::new(spec::Supervisor::default())
    }

    /// Returns whether this supervisor and all supervisors below it are valid.
    pub fn is_sound(&self) -> bool {
        self.valid
            && self.items.iter().filter_map(|item| item.supervisor()).all(|sup| sup.is_sound())
    }

    /// Returns whether both supervisors order and restart their children by the same rules.
    pub fn has_rules_of(&self, other: &SupervisorSpec) -> bool {
        self.strategy == other.strategy
            && self.order == other.order
            && self.contains_failures == other.contains_failures
    }

    pub fn is_pool(&self) -> bool {
        self.strategy == Strategy::SimpleOneForOne
    }

    /// Returns the children that the plan names. A pool has none, because its item is a template.
    pub(crate) fn planned_children(&self) -> &[Arc<ChildSpec>] {
        if self.is_pool() { &[] } else { &self.items }
    }
}

fn ids_are_unique(items: &[Arc<ChildSpec>]) -> bool {
    let mut seen = HashSet::with_capacity(items.len());
    items.iter().all(|item| seen.insert(&item.id))
}

/// Returns whether all predecessors are siblings and have no cycle.
fn dependencies_are_valid(items: &[Arc<ChildSpec>]) -> bool {
    items.iter().all(|item| item.predecessors().next().is_none())
        || start_order(items).len() == items.len()
}

/// Returns the indices of the children, each after its predecessors. Leaves out those that wait for
/// an unknown sibling or for a cycle.
pub(crate) fn start_order(items: &[Arc<ChildSpec>]) -> Vec<usize> {
    let index: HashMap<&str, usize> =
        items.iter().enumerate().map(|(i, item)| (&*item.id, i)).collect();
    let mut missing: Vec<usize> = items.iter().map(|item| item.predecessors().count()).collect();
    let mut dependents = vec![Vec::new(); items.len()];
    for (i, item) in items.iter().enumerate() {
        for &target in item.predecessors().filter_map(|id| index.get(id)) {
            dependents[target].push(i);
        }
    }

    let mut free: Vec<usize> = (0..items.len()).filter(|&i| missing[i] == 0).collect();
    let mut reached = Vec::new();
    while let Some(i) = free.pop() {
        reached.push(i);
        for &d in &dependents[i] {
            missing[d] -= 1;
            if missing[d] == 0 {
                free.push(d);
            }
        }
    }
    reached
}
