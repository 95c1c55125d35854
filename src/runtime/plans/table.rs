//! Maps the engine's keys to the workers of all running plans, and stores the restart budgets of
//! their supervisors.
//!
//! Each plan numbers its workers from 0, but one engine runs several trees, and successive plans of
//! each. This table therefore assigns the keys that the engine sees. A worker keeps its key across
//! an apply if it needs no restart ([`diff::is_same`]). A changed key is how the engine knows what
//! to restart.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use woodward_engine::{Key, Reason, share, spec, view};
use woodward_model::plan::{ChildPath, KillMode, WorkerPlan, diff};
use woodward_model::util::hash::FastMap;

use super::running_plan::{RunningPlan, WorkerRef};
use crate::embedding::branch::{exchange_entry, renumber_all};

/// All workers that can be started, by key, and all supervisors, by path.
#[derive(Default)]
pub(crate) struct WorkerTable {
    workers: Vec<WorkerEntry>,
    supervisors: FastMap<Box<str>, RestartBudget>,
    /// For each child with dependencies, the IDs in its `after` list.
    after: FastMap<Box<str>, Vec<String>>,
    /// For each pool that was added at run time, the ID and key of its template.
    added_templates: FastMap<Box<str>, (String, Key)>,
    /// The current plans, each with the keys of its workers.
    plans: Vec<KeyedPlan>,
    /// The paths of the current plans, and the removed paths that have not been forgotten yet.
    paths: FastMap<Arc<str>, PlannedPath>,
    /// The unused indexes in `workers`, which removed children have left.
    free: BTreeSet<usize>,
    /// The paths that have left the plans since [`WorkerTable::take_unplanned`] was last called.
    unplanned: Vec<Unplanned>,
}

/// What the table stores under one path, apart from its plans.
#[derive(Default)]
pub(crate) struct PathEntries {
    budget: Option<RestartBudget>,
    after: Option<Vec<String>>,
    template: Option<(String, Key)>,
}

impl PathEntries {
    /// Returns entries that have only the template of `child`, if it is a pool.
    pub(crate) fn of_template_in(child: &spec::Child) -> PathEntries {
        let mut entries = PathEntries::default();
        if let spec::Kind::Supervisor(supervisor) = &child.kind
            && let spec::Children::Template(template) = &supervisor.children
            && let spec::Kind::Worker(worker) = &template.kind
        {
            entries.template = Some((template.id.to_string(), worker.key));
        }
        entries
    }
}

/// A path that an apply has removed.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Unplanned {
    pub(crate) path: Arc<str>,
    pub(crate) is_supervisor: bool,
    /// Whether processes may have outlived the service.
    pub(crate) spares_processes: bool,
}

#[derive(Default)]
struct PlannedPath {
    /// The keys of this path, with the current one last. An earlier key may still be running, or
    /// may start once more before an apply reaches it. Unused keys are recycled for later
    /// plans.
    keys: Vec<Key>,
    /// Whether the path is in a current plan.
    planned: bool,
}

/// A plan together with the keys that are assigned to its workers.
#[derive(Clone)]
pub(crate) struct KeyedPlan {
    plan: Arc<RunningPlan>,
    keys: Vec<Key>,
}

/// The data for one key.
pub(crate) struct WorkerEntry {
    pub(crate) plan: WorkerRef,
    policy: Arc<WorkerPolicy>,
    /// The arguments, if this is an instance of a template.
    pub(crate) arguments: Box<[(String, String)]>,
    retention: Retention,
}

/// The parts of the engine's specification of a worker that the runtime also needs. Workers with
/// equal values share one copy.
#[derive(PartialEq)]
pub(crate) struct WorkerPolicy {
    /// The worker's own restart budget, if it has one.
    pub(crate) limit: Option<RestartBudget>,
    /// The shutdown timeout, or `None` for no limit.
    pub(crate) shutdown: Option<Duration>,
    /// The readiness timeout.
    pub(crate) within: Option<Duration>,
    /// How long the worker must stay ready before it counts as up.
    pub(crate) settle: Duration,
    pub(crate) restart: spec::Restart,
    /// The statuses that count as success, in addition to code 0.
    pub(crate) success: Vec<spec::Status>,
}

impl Default for WorkerPolicy {
    fn default() -> WorkerPolicy {
        WorkerPolicy {
            limit: None,
            shutdown: None,
            within: None,
            settle: Duration::ZERO,
            restart: spec::Restart::Permanent,
            success: Vec::new(),
        }
    }
}

impl Deref for WorkerEntry {
    type Target = WorkerPolicy;

    fn deref(&self) -> &WorkerPolicy {
        &self.policy
    }
}

/// How long a key is kept.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Retention {
    /// The key belongs to a path of a plan or to an added subtree, and is freed only with that
    /// path.
    Permanent,
    /// The key has not been seen in use yet, so it must not be freed.
    AwaitingUse,
    /// The key is freed when it is no longer in use.
    WhileUsed,
}

/// A restart budget. For a supervisor, it also has the strategy and the start order.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct RestartBudget {
    pub(crate) strategy: Option<spec::Strategy>,
    pub(crate) by_dependencies: bool,
    pub(crate) intensity: u32,
    pub(crate) period: u32,
    pub(crate) exhausted: spec::Exhausted,
}

impl WorkerTable {
    /// Adds a plan and assigns its keys.
    pub(crate) fn add(&mut self, plan: Arc<RunningPlan>) {
        let renewal = self.assign_keys(plan, |_| false);
        self.commit(renewal);
    }

    /// Returns the trees of all plans, with the keys that the engine needs.
    pub(crate) fn trees(&self) -> Vec<spec::Tree> {
        self.plans.iter().map(KeyedPlan::tree).collect()
    }

    /// Chooses keys for the workers of a plan, without changing the table. A worker for which
    /// `fresh` returns `true` gets a different key even if it is unchanged.
    pub(crate) fn assign_keys(
        &self,
        plan: Arc<RunningPlan>,
        fresh: impl Fn(&WorkerRef) -> bool,
    ) -> KeyedPlan {
        let mut unused = self.free.iter().copied().chain(self.workers.len()..).map(key);
        let mut keys = Vec::with_capacity(plan.workers.len());
        for worker in &plan.workers {
            let known = self.paths.get(&worker.path).into_iter().flat_map(|path| &path.keys).rev();
            let is_same = |old: &WorkerEntry| diff::is_same(&old.plan.to_plan(), &worker.to_plan());
            let same = |key: &Key| self.worker(*key).is_some_and(is_same);
            let reused = match known.clone().copied().find(same) {
                Some(key) if !fresh(worker) => Some(key),
                _ => None,
            };
            let planned = self.find(&worker.path);
            let idle = |key: &Key| Some(*key) != planned && !self.is_used(*key);
            keys.extend(reused.or_else(|| known.copied().find(idle)).or_else(|| unused.next()));
        }
        KeyedPlan { plan, keys }
    }

    /// Makes this the current plan of its tree.
    pub(crate) fn commit(&mut self, renewal: KeyedPlan) {
        let KeyedPlan { plan, keys } = &renewal;
        let before = self.unplan(plan.id());
        for (worker, key) in plan.workers.iter().zip(keys) {
            let at = key.0 as usize;
            while self.workers.len() <= at {
                self.workers.push(WorkerEntry::new(worker));
            }
            self.free.remove(&at);
            self.workers[at].replan(worker);
            let path = self.paths.entry(worker.path.clone()).or_default();
            path.keys.retain(|old| old != key);
            path.keys.push(*key);
            path.planned = true;
        }
        self.release_unused_plans();
        let tree = renewal.tree();
        self.index_supervisor(&tree.id, &tree.root, &mut Vec::new());
        let gone: Vec<Unplanned> =
            before.into_iter().filter(|old| !self.is_planned(&old.path)).collect();
        self.unplanned.extend(gone);
        match self.plans.iter_mut().find(|old| old.plan.id() == &*tree.id) {
            Some(old) => *old = renewal,
            None => self.plans.push(renewal),
        }
    }

    /// Removes the plan of a tree.
    pub(crate) fn remove(&mut self, tree: &str) {
        let gone = self.unplan(tree);
        self.unplanned.extend(gone);
        self.plans.retain(|old| old.plan.id() != tree);
    }

    /// Takes all paths of a tree out of the current plans, and returns them.
    fn unplan(&mut self, tree: &str) -> Vec<Unplanned> {
        let is_mine = |path: &str| ChildPath::new(path).tree() == tree;
        let mut before = Vec::new();
        for (path, _) in self.supervisors.extract_if(|path, _| is_mine(path)) {
            before.push(Unplanned {
                path: path.into(),
                is_supervisor: true,
                spares_processes: false,
            });
        }
        self.after.retain(|path, _| !is_mine(path));
        for (path, known) in self.paths.iter_mut().filter(|(path, _)| is_mine(path)) {
            known.planned = false;
            let spares =
                |key: &Key| self.workers[key.0 as usize].plan.kill_mode() == KillMode::Process;
            let spares_processes = known.keys.iter().any(spares);
            before.push(Unplanned { path: path.clone(), is_supervisor: false, spares_processes });
        }
        before
    }

    /// Returns the paths that have left the plans since the last call.
    pub(crate) fn take_unplanned(&mut self) -> Vec<Unplanned> {
        std::mem::take(&mut self.unplanned)
    }

    /// Returns whether a current plan has a worker or a supervisor at `path`.
    pub(crate) fn is_planned(&self, path: &str) -> bool {
        self.find(path).is_some() || self.supervisors.contains_key(path)
    }

    /// Frees the keys of a removed path. Returns `false` and keeps them if one is still in use, as
    /// by an instance of a template.
    pub(crate) fn forget(&mut self, path: &str) -> bool {
        if self.paths.get(path).is_some_and(|path| path.keys.iter().any(|key| self.is_used(*key))) {
            return false;
        }
        for key in self.paths.remove(path).unwrap_or_default().keys {
            self.remove_instance(key);
        }
        true
    }

    /// Frees the earlier plans that are no longer in use. The old keys of a path stay valid and
    /// resolve to its current plan, because the engine may still hold one for a child that
    /// never ran, or start one before it sees the new plan.
    fn release_unused_plans(&mut self) {
        for path in self.paths.values() {
            let Some((last, earlier)) = path.keys.split_last() else { continue };
            let now = self.workers[last.0 as usize].plan.clone();
            for key in earlier {
                let entry = &mut self.workers[key.0 as usize];
                if !entry.plan.is_used() {
                    entry.replan(&now);
                }
            }
        }
        for at in 0..self.workers.len() {
            match (self.workers[at].retention, self.workers[at].plan.is_used()) {
                (Retention::AwaitingUse, true) => self.workers[at].retention = Retention::WhileUsed,
                (Retention::WhileUsed, false) => self.remove_instance(key(at)),
                _ => {}
            }
        }
    }

    fn is_used(&self, key: Key) -> bool {
        self.worker(key).is_some_and(|entry| entry.plan.is_used())
    }

    /// Adds a worker from an earlier plan that is still running, and returns its key.
    pub(crate) fn add_former_plan(&mut self, worker: WorkerPlan) -> Key {
        self.insert(WorkerEntry {
            retention: Retention::AwaitingUse,
            ..WorkerEntry::new(&WorkerRef::new(worker))
        })
    }

    fn insert(&mut self, entry: WorkerEntry) -> Key {
        let at = self.free.pop_first().unwrap_or(self.workers.len());
        match self.workers.get_mut(at) {
            Some(place) => *place = entry,
            None => self.workers.push(entry),
        }
        key(at)
    }

    /// Records the restart budgets, dependencies and policies of a supervisor and all its
    /// descendants.
    fn index_supervisor(
        &mut self,
        path: &str,
        supervisor: &spec::Supervisor,
        neighbours: &mut Vec<Arc<WorkerPolicy>>,
    ) {
        let intensity = supervisor.intensity;
        let period = supervisor.period;
        let exhausted = supervisor.exhausted;
        let by_dependencies = supervisor.order == spec::Order::Dependencies;
        let strategy = Some(supervisor.strategy);
        let budget = RestartBudget { strategy, by_dependencies, intensity, period, exhausted };
        self.supervisors.insert(path.into(), budget);
        match &supervisor.children {
            spec::Children::List(children) => {
                for child in children {
                    self.index_child(path, child, neighbours);
                }
            }
            spec::Children::Template(child) => self.index_child(path, child, neighbours),
        }
    }

    /// Returns the IDs of the siblings that a child starts after.
    pub(crate) fn after(&self, path: &str) -> &[String] {
        self.after.get(path).map_or(&[], Vec::as_slice)
    }

    /// Records the restart budgets, dependencies and policies of a child and all its descendants.
    pub(crate) fn index_child(
        &mut self,
        above: &str,
        child: &spec::Child,
        neighbours: &mut Vec<Arc<WorkerPolicy>>,
    ) {
        if !child.after.is_empty() {
            let ids = child.after.iter().map(|id| id.to_string()).collect();
            self.after.insert(format!("{above}/{}", child.id).into(), ids);
        }

        match &child.kind {
            spec::Kind::Supervisor(supervisor) => {
                self.index_supervisor(&format!("{above}/{}", child.id), supervisor, neighbours);
            }
            spec::Kind::Worker(worker) => {
                let Some(entry) = self.workers.get_mut(worker.key.0 as usize) else { return };
                let limit = match &worker.limit {
                    Some(limit) if !worker.is_external() => Some(RestartBudget {
                        strategy: None,
                        by_dependencies: false,
                        intensity: limit.intensity,
                        period: limit.period,
                        exhausted: limit.exhausted,
                    }),
                    _ => None,
                };
                let shutdown = child.shutdown.limit();

                let within = worker.ready.within;
                let settle = worker.ready.settle;
                let success = worker.ends.success.clone();
                let policy = WorkerPolicy {
                    limit,
                    shutdown,
                    within,
                    settle,
                    restart: child.restart,
                    success,
                };
                entry.policy = share(policy, neighbours);
            }
        }
    }

    /// Adds an instance of the template with the key `template`, and returns the instance's key.
    pub(crate) fn add_instance(
        &mut self,
        template: Key,
        plan: WorkerPlan,
        arguments: Vec<(String, String)>,
    ) -> Option<Key> {
        let of = self.workers.get(template.0 as usize)?;
        let entry = WorkerEntry {
            plan: WorkerRef::new(plan).for_key(None),
            policy: of.policy.clone(),
            arguments: arguments.into(),
            retention: Retention::AwaitingUse,
        };
        Some(self.insert(entry))
    }

    /// Frees the plan of a removed instance, and makes its key available for reuse.
    pub(crate) fn remove_instance(&mut self, key: Key) {
        let at = key.0 as usize;
        if let Some(entry) = self.workers.get_mut(at) {
            *entry = WorkerEntry::new(&WorkerRef::new(WorkerPlan::default()));
            self.free.insert(at);
        }
    }

    /// Frees the key of a removed instance. After a panic without a state log, an instance may have
    /// run under the key of its template, which stays.
    pub(crate) fn free_instance(&mut self, key: Key) {
        if self.worker(key).is_some_and(|entry| entry.retention != Retention::Permanent) {
            self.remove_instance(key);
        }
    }

    /// Adds the workers of a subtree that a program has defined, and returns their keys.
    pub(crate) fn add_unplanned(&mut self, workers: Vec<WorkerPlan>) -> Vec<Key> {
        // The empty path marks a worker as not planned, so that its data is dropped when it is
        // removed.
        workers
            .into_iter()
            .map(|worker| WorkerRef::new(WorkerPlan { path: String::new(), ..worker }))
            .map(|worker| self.insert(WorkerEntry::new(&worker)))
            .collect()
    }

    /// Swaps `entries` with those of `path`.
    pub(crate) fn exchange(&mut self, path: &str, entries: &mut PathEntries) {
        exchange_entry(&mut self.supervisors, path, &mut entries.budget);
        exchange_entry(&mut self.after, path, &mut entries.after);
        exchange_entry(&mut self.added_templates, path, &mut entries.template);
    }

    /// Returns the key and plan of the template of the `simple_one_for_one` supervisor at `path`.
    pub(crate) fn template(&self, path: &str) -> Option<(Key, WorkerPlan)> {
        if let Some((id, key)) = self.added_templates.get(path) {
            let plan =
                WorkerPlan { path: format!("{path}/{id}"), ..self.worker(*key)?.plan.to_plan() };
            return Some((*key, plan));
        }

        let is_pool = self.supervisors.get(path)?.strategy == Some(spec::Strategy::SimpleOneForOne);
        let of = |planned: &str| planned.rsplit_once('/').is_some_and(|(above, _)| above == path);
        let (_, path) =
            self.paths.iter().find(|(path, known)| is_pool && known.planned && of(path))?;
        let key = *path.keys.last()?;
        Some((key, self.worker(key)?.plan.to_plan()))
    }

    /// Returns the current plan of every worker.
    pub(crate) fn plans(&self) -> impl Iterator<Item = &WorkerRef> {
        let planned = self.paths.values().filter(|path| path.planned);
        planned.filter_map(|path| Some(&self.worker(*path.keys.last()?)?.plan))
    }

    /// Returns the key of the worker that is currently planned at `path`.
    pub(crate) fn find(&self, path: &str) -> Option<Key> {
        self.paths.get(path).filter(|path| path.planned)?.keys.last().copied()
    }

    /// Returns whether a current or earlier plan assigned this key to this path.
    pub(crate) fn is_key_of_path(&self, path: &str, key: Key) -> bool {
        self.paths.get(path).is_some_and(|path| path.keys.contains(&key))
    }

    /// Replaces the plan of an instance that keeps running.
    pub(crate) fn replan_instance(&mut self, key: Key, plan: WorkerPlan) {
        if let Some(entry) = self.workers.get_mut(key.0 as usize) {
            entry.replan(&WorkerRef::new(plan));
        }
    }

    /// Returns the entry for a key.
    pub(crate) fn worker(&self, key: Key) -> Option<&WorkerEntry> {
        self.workers.get(key.0 as usize)
    }

    /// Returns whether a worker is down because it exited normally and its restart type does not
    /// restart it.
    pub(crate) fn has_completed(&self, row: &view::Row) -> bool {
        let stays = row
            .key
            .and_then(|key| self.worker(key))
            .is_some_and(|entry| entry.restart != spec::Restart::Permanent);
        let by_itself = row.hold.is_none() && !row.stopped_by_hand;
        stays
            && by_itself
            && row.state == view::State::Stopped
            && row.reason == Some(Reason::Normal)
    }

    /// Returns the restart budget of the supervisor at `path`.
    pub(crate) fn supervisor_budget(&self, path: &str) -> Option<RestartBudget> {
        self.supervisors.get(path).copied()
    }
}

impl KeyedPlan {
    /// Returns the engine's specification of the tree, with the assigned keys.
    pub(crate) fn tree(&self) -> spec::Tree {
        let mut tree = self.plan.tree();
        renumber_all(&mut tree.root, &self.keys);
        tree
    }

    pub(crate) fn plan(&self) -> &Arc<RunningPlan> {
        &self.plan
    }
}

impl WorkerEntry {
    fn new(plan: &WorkerRef) -> WorkerEntry {
        WorkerEntry {
            plan: plan.for_key(None),
            policy: Arc::default(),
            arguments: Box::default(),
            retention: Retention::Permanent,
        }
    }

    fn replan(&mut self, plan: &WorkerRef) {
        self.plan = plan.for_key(Some(&self.plan));
    }
}

fn key(index: usize) -> Key {
    Key(u32::try_from(index).expect("fewer workers than 4 billion"))
}

#[cfg(test)]
mod tests {
    use woodward_engine::{Gen, PathId, Time};

    use super::*;

    fn plan(text: &str) -> Arc<RunningPlan> {
        let file = tempfile::NamedTempFile::new().expect("a file can be made");
        std::fs::write(file.path(), text).expect("it can be written");
        let plan =
            woodward_model::tree::load(file.path(), &Default::default()).expect("it is a tree").0;
        Arc::new(RunningPlan::new(plan))
    }

    fn table(text: &str) -> WorkerTable {
        let mut table = WorkerTable::default();
        table.add(plan(text));
        table
    }

    #[test]
    fn removed_instances_leave_no_entries_behind() {
        let template = "[child.template]\nid = \"w\"\ncommand = \"sleep 1\"\n";
        let mut table = table(&format!(
            "id = \"t\"\n[[child]]\nid = \"p\"\nstrategy = \"simple_one_for_one\"\n{template}"
        ));
        let (template, plan) = table.template("t/p").expect("it has one");
        for _ in 0..100 {
            let key = table
                .add_instance(template, plan.clone(), Vec::new())
                .expect("there is a template");
            table.remove_instance(key);
        }
        assert_eq!(table.workers.len(), 2);
    }

    /// Applies a tree whose service or template has the command `sleep n`.
    fn apply(table: &mut WorkerTable, pool: bool, n: usize) {
        let child = if pool {
            "strategy = \"simple_one_for_one\"\n[child.template]\nid = \"w\""
        } else {
            ""
        };
        let text = format!("id = \"t\"\n[[child]]\nid = \"a\"\n{child}\ncommand = \"sleep {n}\"\n");
        let renewal = table.assign_keys(plan(&text), |_| false);
        table.commit(renewal);
    }

    #[test]
    fn repeated_applies_keep_only_the_plans_in_use() {
        let mut table = WorkerTable::default();
        apply(&mut table, false, 0);
        let runs =
            |table: &WorkerTable| table.worker(table.find("t/a")?).map(|entry| entry.plan.clone());
        // The first generation keeps running throughout. Each later one is replaced by the next
        // apply.
        let first = runs(&table);
        let key = table.find("t/a").expect("it is planned");
        let mut last = None;
        for n in 1..100 {
            apply(&mut table, false, n);
            assert_eq!(table.worker(key).expect("it runs").plan.command.to_argv(), ["sleep", "0"]);
            last = runs(&table);
        }
        assert!(table.workers.len() <= 4, "{}", table.workers.len());
        drop((first, last));
        apply(&mut table, false, 100);
        let says = |entry: &WorkerEntry| entry.plan.command.to_argv() == ["sleep", "100"];
        assert!(table.workers.iter().all(says), "nothing is left of what nothing runs by");
    }

    #[test]
    fn the_keys_of_forgotten_paths_are_reused() {
        let mut table = WorkerTable::default();
        for n in 0..100 {
            table.add(plan(&format!(
                "id = \"t\"\n[[child]]\nid = \"a{n}\"\ncommand = \"sleep {n}\"\n"
            )));
            assert!(table.take_unplanned().iter().all(|old| table.forget(&old.path)));
            let entry = table
                .find(&format!("t/a{n}"))
                .and_then(|key| table.worker(key))
                .expect("it is planned");
            assert_eq!(entry.plan.command.to_argv(), ["sleep".to_owned(), n.to_string()]);
        }
        assert_eq!((table.workers.len(), table.paths.len()), (2, 1));
    }

    #[test]
    fn repeated_applies_keep_only_the_instance_plans_in_use() {
        let mut table = WorkerTable::default();
        apply(&mut table, true, 0);
        let mut runs = None;
        for n in 1..100 {
            let (template, plan) = table.template("t/a").expect("it has one");
            let key = table.add_instance(template, plan, Vec::new()).expect("there is a template");
            // Each instance is dropped when its replacement starts.
            runs = table.worker(key).map(|entry| entry.plan.clone());
            apply(&mut table, true, n);
        }
        assert!(runs.is_some_and(|plan| plan.is_used()));
        assert!(table.workers.len() <= 6, "{}", table.workers.len());
    }

    #[test]
    fn a_normal_exit_completes_a_worker_unless_it_is_permanent() {
        let child = |id, restart| {
            format!("[[child]]\nid = \"{id}\"\nrestart = \"{restart}\"\ncommand = \"sleep 1\"\n")
        };
        let text = format!("id = \"t\"\n{}{}", child("a", "transient"), child("b", "permanent"));
        let table = table(&text);

        let row = |path, reason| view::Row {
            path: PathId(1),
            parent: None,
            key: table.find(path),
            generation: Gen(1),
            state: view::State::Stopped,
            since: Time(0),
            restarts: 0,
            exit: None,
            reason,
            hold: None,
            stopped_by_hand: false,
            manual: false,
            next: None,
            waits_for: None,
            used: 0,
        };

        let normal = Some(Reason::Normal);
        assert!(table.has_completed(&row("t/a", normal)));
        assert!(!table.has_completed(&view::Row { stopped_by_hand: true, ..row("t/a", normal) }));
        for (path, reason) in [("t/b", normal), ("t/a", Some(Reason::Shutdown)), ("t/a", None)] {
            assert!(!table.has_completed(&row(path, reason)), "{path} {reason:?}");
        }
    }
}
