//! What the engine's keys mean here: the workers of all plans that run, and what is printed of their supervisors.
//!
//! Every plan counts its workers from 0. The kernel runs several plans in one engine, one after the other for one tree,
//! so that workers get keys here: the same key as before where a process of the one is a process of the other
//! ([`diff::is_same`]), which is how the engine knows whom a new plan restarts.

use std::collections::{BTreeSet, HashMap};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use woodward_engine::{Key, Reason, share, spec, view};

use super::branch::{renumber, renumber_all};
use super::running_plan::{RunningPlan, WorkerRef};
use crate::plan::{WorkerPlan, diff};

/// All workers that can be started, by key, and all supervisors, by path.
#[derive(Default)]
pub(super) struct Table {
    workers: Vec<Entry>,
    supervisors: HashMap<Box<str>, Account>,
    /// Of children that start by dependencies: the ids of those they are after.
    after: HashMap<Box<str>, Vec<String>>,
    /// The plans that hold, each with the keys of its workers.
    plans: Vec<Renewal>,
    /// Every path that a plan ever had.
    paths: HashMap<Arc<str>, PlannedPath>,
    /// Places of instances that are gone for good.
    free: BTreeSet<usize>,
}

#[derive(Default)]
struct PlannedPath {
    /// The last one is planned now, if the path is. Something may run by the others, or start once more before an apply
    /// has come that far; those that nothing runs by are given to its next plans.
    keys: Vec<Key>,
    /// It stands in a plan that holds.
    planned: bool,
}

/// A plan with the keys that its workers will have.
#[derive(Clone)]
pub(super) struct Renewal {
    plan: Arc<RunningPlan>,
    keys: Vec<Key>,
}

/// One worker.
pub(super) struct Entry {
    /// Its plan.
    pub(super) plan: WorkerRef,
    terms: Arc<Terms>,
    /// Of an instance: what it was made with.
    pub(super) arguments: Box<[(String, String)]>,
    lasts: Lasts,
}

/// What the engine is told of a worker and is needed here, too. Siblings that are alike share it.
#[derive(PartialEq)]
pub(super) struct Terms {
    /// Its own account of restarts.
    pub(super) limit: Option<Account>,
    /// How long it may take to stop; `None`: as long as it wants.
    pub(super) shutdown: Option<Duration>,
    /// How long it may take until it is ready.
    pub(super) within: Option<Duration>,
    /// How long it must have been ready.
    pub(super) settle: Duration,
    restart: spec::Restart,
}

impl Default for Terms {
    fn default() -> Terms {
        let (limit, shutdown, within, settle) = (None, None, None, Duration::ZERO);
        Terms { limit, shutdown, within, settle, restart: spec::Restart::Permanent }
    }
}

impl Deref for Entry {
    type Target = Terms;

    fn deref(&self) -> &Terms {
        &self.terms
    }
}

/// How long a key is needed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lasts {
    /// Its path has it, or a branch.
    ForGood,
    /// Nothing has been seen to run by it.
    UntilItHasRun,
    /// As long as something runs by it.
    WhileUsed,
}

/// Restarts allowed, and of a supervisor the strategy.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Account {
    pub(super) strategy: Option<spec::Strategy>,
    pub(super) by_dependencies: bool,
    pub(super) intensity: u32,
    pub(super) period: u32,
    pub(super) exhausted: spec::Exhausted,
}

impl Table {
    /// Takes in a plan.
    pub(super) fn add(&mut self, plan: Arc<RunningPlan>) {
        let renewal = self.renew(plan, |_| false);
        self.commit(renewal);
    }

    /// The trees of all plans, to be handed to the engine.
    pub(super) fn trees(&self) -> Vec<spec::Tree> {
        self.plans.iter().map(Renewal::tree).collect()
    }

    /// Finds keys for the workers of a plan. `fresh`: this worker is to get a new one all the same.
    pub(super) fn renew(&self, plan: Arc<RunningPlan>, fresh: impl Fn(&WorkerRef) -> bool) -> Renewal {
        let mut next = self.workers.len();
        let mut keys = Vec::with_capacity(plan.workers.len());
        for worker in &plan.workers {
            let known = self.paths.get(&worker.path).into_iter().flat_map(|path| &path.keys).rev();
            let is_same = |old: &Entry| diff::is_same(&old.plan.whole(), &worker.whole());
            let same = |key: &Key| self.worker(*key).is_some_and(is_same);
            let same = known.clone().copied().find(same).filter(|_| !fresh(worker));
            let planned = self.find(&worker.path);
            let idle = |key: &Key| Some(*key) != planned && !self.is_used(*key);
            match same.or_else(|| known.copied().find(idle)) {
                Some(key) => keys.push(key),
                None => {
                    keys.push(key(next));
                    next += 1;
                }
            }
        }
        Renewal { plan, keys }
    }

    /// From now on by this plan.
    pub(super) fn commit(&mut self, renewal: Renewal) {
        let Renewal { plan, keys } = &renewal;
        self.unplan(&plan.tree.id);
        for (worker, key) in plan.workers.iter().zip(keys) {
            let at = key.0 as usize;
            while self.workers.len() <= at {
                self.workers.push(Entry::new(worker));
            }
            self.workers[at].replan(worker);
            let path = self.paths.entry(worker.path.clone()).or_default();
            path.keys.retain(|old| old != key);
            path.keys.push(*key);
            path.planned = true;
        }
        self.let_go();
        let tree = renewal.tree();
        self.supervisor(&tree.id, &tree.root, &mut Vec::new());
        match self.plans.iter_mut().find(|old| old.plan.tree.id == tree.id) {
            Some(old) => *old = renewal,
            None => self.plans.push(renewal),
        }
    }

    /// Takes out the plan of a tree.
    pub(super) fn remove(&mut self, tree: &str) {
        self.unplan(tree);
        self.plans.retain(|old| *old.plan.tree.id != *tree);
    }

    fn unplan(&mut self, tree: &str) {
        let is_mine = |path: &str| path.split('/').next() == Some(tree);
        self.supervisors.retain(|path, _| !is_mine(path));
        self.after.retain(|path, _| !is_mine(path));
        self.paths.iter_mut().filter(|(path, _)| is_mine(path)).for_each(|(_, path)| path.planned = false);
    }

    /// Keeps nothing of earlier plans but what something runs by. A key of a path stays one: the engine may still have it for
    /// a child that never ran, or start it before it hears of the next plan, and finds what is planned there now.
    fn let_go(&mut self) {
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
            match (self.workers[at].lasts, self.workers[at].plan.is_used()) {
                (Lasts::UntilItHasRun, true) => self.workers[at].lasts = Lasts::WhileUsed,
                (Lasts::WhileUsed, false) => self.remove_instance(key(at)),
                _ => {}
            }
        }
    }

    fn is_used(&self, key: Key) -> bool {
        self.worker(key).is_some_and(|entry| entry.plan.is_used())
    }

    /// Takes in what an earlier plan had for a path: something runs by it.
    pub(super) fn former(&mut self, worker: WorkerPlan) -> Key {
        self.insert(Entry { lasts: Lasts::UntilItHasRun, ..Entry::new(&WorkerRef::new(worker)) })
    }

    fn insert(&mut self, entry: Entry) -> Key {
        let at = self.free.pop_first().unwrap_or(self.workers.len());
        match self.workers.get_mut(at) {
            Some(place) => *place = entry,
            None => self.workers.push(entry),
        }
        key(at)
    }

    fn supervisor(&mut self, path: &str, supervisor: &spec::Supervisor, neighbours: &mut Vec<Arc<Terms>>) {
        let (intensity, period, exhausted) = (supervisor.intensity, supervisor.period, supervisor.exhausted);
        let by_dependencies = supervisor.order == spec::Order::Dependencies;
        let strategy = Some(supervisor.strategy);
        let account = Account { strategy, by_dependencies, intensity, period, exhausted };
        self.supervisors.insert(path.into(), account);
        match &supervisor.children {
            spec::Children::List(children) => {
                children.iter().for_each(|child| self.child(path, child, neighbours))
            }
            spec::Children::Template(child) => self.child(path, child, neighbours),
        }
    }

    /// The ids of the siblings that a child is after.
    pub(super) fn after(&self, path: &str) -> &[String] {
        self.after.get(path).map_or(&[], Vec::as_slice)
    }

    fn child(&mut self, above: &str, child: &spec::Child, neighbours: &mut Vec<Arc<Terms>>) {
        if !child.after.is_empty() {
            let ids = child.after.iter().map(|id| id.to_string()).collect();
            self.after.insert(format!("{above}/{}", child.id).into(), ids);
        }
        match &child.kind {
            spec::Kind::Supervisor(supervisor) => {
                self.supervisor(&format!("{above}/{}", child.id), supervisor, neighbours);
            }
            spec::Kind::Worker(worker) => {
                let Some(entry) = self.workers.get_mut(worker.key.0 as usize) else { return };
                let limit = worker.limit.as_ref().map(|limit| Account {
                    strategy: None,
                    by_dependencies: false,
                    intensity: limit.intensity,
                    period: limit.period,
                    exhausted: limit.exhausted,
                });
                let shutdown = match child.shutdown {
                    spec::Shutdown::BrutalKill => Some(Duration::ZERO),
                    spec::Shutdown::Time(time) => Some(time),
                    spec::Shutdown::Infinity => None,
                };
                let (within, settle) = (worker.ready.within, worker.ready.settle);
                let terms = Terms { limit, shutdown, within, settle, restart: child.restart };
                entry.terms = share(terms, neighbours);
            }
        }
    }

    /// Takes in a worker made from the template `key`.
    pub(super) fn add_instance(
        &mut self,
        template: Key,
        plan: WorkerPlan,
        arguments: Vec<(String, String)>,
    ) -> Option<Key> {
        let of = self.workers.get(template.0 as usize)?;
        let entry = Entry {
            plan: WorkerRef::new(plan).of_key(None),
            terms: of.terms.clone(),
            arguments: arguments.into(),
            lasts: Lasts::UntilItHasRun,
        };
        Some(self.insert(entry))
    }

    /// An instance is gone for good: its plan is needed no more, and its key is another one's some time.
    pub(super) fn remove_instance(&mut self, key: Key) {
        let at = key.0 as usize;
        if let Some(entry) = self.workers.get_mut(at) {
            *entry = Entry::new(&WorkerRef::new(WorkerPlan::default()));
            self.free.insert(at);
        }
    }

    /// Takes in the workers of a branch that a program adds below `above`: its specification with the keys that hold here.
    pub(super) fn add_branch(
        &mut self,
        above: &str,
        mut child: spec::Child,
        workers: Vec<WorkerPlan>,
    ) -> spec::Child {
        // In no plan under its path, so that nothing is kept for it when it is gone.
        let keys: Vec<Key> = workers
            .into_iter()
            .map(|worker| WorkerRef::new(WorkerPlan { path: String::new(), ..worker }))
            .map(|worker| self.insert(Entry::new(&worker)))
            .collect();
        renumber(&mut child, &keys);
        self.child(above, &child, &mut Vec::new());
        child
    }

    /// The template of the `simple_one_for_one` supervisor `path`.
    pub(super) fn template(&self, path: &str) -> Option<(Key, WorkerPlan)> {
        let is_pool = self.supervisors.get(path)?.strategy == Some(spec::Strategy::SimpleOneForOne);
        let of = |planned: &str| planned.rsplit_once('/').is_some_and(|(above, _)| above == path);
        let (_, path) = self.paths.iter().find(|(path, known)| is_pool && known.planned && of(path))?;
        let key = *path.keys.last()?;
        Some((key, self.worker(key)?.plan.whole()))
    }

    /// What is planned now.
    pub(super) fn plans(&self) -> impl Iterator<Item = &WorkerRef> {
        let planned = self.paths.values().filter(|path| path.planned);
        planned.filter_map(|path| Some(&self.worker(*path.keys.last()?)?.plan))
    }

    /// The worker planned under this path.
    pub(super) fn find(&self, path: &str) -> Option<Key> {
        self.paths.get(path).filter(|path| path.planned)?.keys.last().copied()
    }

    /// A key that a plan gave this path, at some time.
    pub(super) fn is_of_plan(&self, path: &str, key: Key) -> bool {
        self.paths.get(path).is_some_and(|path| path.keys.contains(&key))
    }

    /// Another plan of an instance; the process is the same.
    pub(super) fn replan_instance(&mut self, key: Key, plan: WorkerPlan) {
        if let Some(entry) = self.workers.get_mut(key.0 as usize) {
            entry.replan(&WorkerRef::new(plan));
        }
    }

    /// The worker of a key.
    pub(super) fn worker(&self, key: Key) -> Option<&Entry> {
        self.workers.get(key.0 as usize)
    }

    /// Whether a worker is down because it has done what it was there for: it ended well, and is not restarted after that.
    pub(super) fn has_done(&self, row: &view::Row) -> bool {
        let stays = row
            .key
            .and_then(|key| self.worker(key))
            .is_some_and(|entry| entry.restart != spec::Restart::Permanent);
        let by_itself = row.hold.is_none() && !row.stopped_by_hand;
        stays && by_itself && row.state == view::State::Stopped && row.reason == Some(Reason::Normal)
    }

    /// What is printed of a supervisor.
    pub(super) fn supervisor_of(&self, path: &str) -> Option<Account> {
        self.supervisors.get(path).copied()
    }
}

impl Renewal {
    /// The engine's tree with the keys that hold here.
    pub(super) fn tree(&self) -> spec::Tree {
        let mut tree = self.plan.tree();
        renumber_all(&mut tree.root, &self.keys);
        tree
    }

    /// The plan itself.
    pub(super) fn plan(&self) -> &Arc<RunningPlan> {
        &self.plan
    }
}

impl Entry {
    fn new(plan: &WorkerRef) -> Entry {
        Entry {
            plan: plan.of_key(None),
            terms: Arc::default(),
            arguments: Box::default(),
            lasts: Lasts::ForGood,
        }
    }

    fn replan(&mut self, plan: &WorkerRef) {
        self.plan = plan.of_key(Some(&self.plan));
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
        let plan = crate::tree::load(file.path(), &Default::default()).expect("it is a tree").0;
        Arc::new(RunningPlan::new(plan))
    }

    fn table(text: &str) -> Table {
        let mut table = Table::default();
        table.add(plan(text));
        table
    }

    #[test]
    fn a_pool_keeps_nothing_of_instances_that_are_gone() {
        let template = "[child.template]\nid = \"w\"\ncommand = \"sleep 1\"\n";
        let mut table = table(&format!(
            "id = \"t\"\n[[child]]\nid = \"p\"\nstrategy = \"simple_one_for_one\"\n{template}"
        ));
        let (template, plan) = table.template("t/p").expect("it has one");
        for _ in 0..100 {
            let key = table.add_instance(template, plan.clone(), Vec::new()).expect("there is a template");
            table.remove_instance(key);
        }
        assert_eq!(table.workers.len(), 2);
    }

    /// Applies a service with another command, as its daemon does.
    fn apply(table: &mut Table, pool: bool, n: usize) {
        let child = match pool {
            true => "strategy = \"simple_one_for_one\"\n[child.template]\nid = \"w\"",
            false => "",
        };
        let text = format!("id = \"t\"\n[[child]]\nid = \"a\"\n{child}\ncommand = \"sleep {n}\"\n");
        let renewal = table.renew(plan(&text), |_| false);
        table.commit(renewal);
    }

    #[test]
    fn of_many_applies_only_what_something_runs_by_is_kept() {
        let mut table = Table::default();
        apply(&mut table, false, 0);
        let runs = |table: &Table| table.worker(table.find("t/a")?).map(|entry| entry.plan.clone());
        // One ignores its stop for long, the others go with the next apply.
        let (first, key) = (runs(&table), table.find("t/a").expect("it is planned"));
        let mut last = None;
        for n in 1..100 {
            apply(&mut table, false, n);
            assert_eq!(table.worker(key).expect("it runs").plan.command.words(), ["sleep", "0"]);
            last = runs(&table);
        }
        assert!(table.workers.len() <= 4, "{}", table.workers.len());
        drop((first, last));
        apply(&mut table, false, 100);
        let says = |entry: &Entry| entry.plan.command.words() == ["sleep", "100"];
        assert!(table.workers.iter().all(says), "nothing is left of what nothing runs by");
    }

    #[test]
    fn of_many_applies_an_instance_keeps_only_what_it_runs_by() {
        let mut table = Table::default();
        apply(&mut table, true, 0);
        let mut runs = None;
        for n in 1..100 {
            let (template, plan) = table.template("t/a").expect("it has one");
            let key = table.add_instance(template, plan, Vec::new()).expect("there is a template");
            // It is replaced when the new one starts.
            runs = table.worker(key).map(|entry| entry.plan.clone());
            apply(&mut table, true, n);
        }
        assert!(runs.is_some_and(|plan| plan.is_used()));
        assert!(table.workers.len() <= 6, "{}", table.workers.len());
    }

    #[test]
    fn what_ended_well_has_done_its_work_unless_it_comes_back() {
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
        assert!(table.has_done(&row("t/a", normal)));
        assert!(!table.has_done(&view::Row { stopped_by_hand: true, ..row("t/a", normal) }));
        for (path, reason) in [("t/b", normal), ("t/a", Some(Reason::Shutdown)), ("t/a", None)] {
            assert!(!table.has_done(&row(path, reason)), "{path} {reason:?}");
        }
    }
}
