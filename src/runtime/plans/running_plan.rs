//! The compact form in which running plans are stored.
//!
//! Plans stay in memory for weeks and are rarely read. A thousand services mostly differ only in
//! their names and commands, so the parts that are equal are stored once.

use std::ops::Deref;
use std::sync::Arc;

use woodward_engine::spec::{self, Children, Kind};
use woodward_engine::{Key, share};
use woodward_model::plan::external::External;
use woodward_model::plan::{Failover, Output, Plan, WorkerPlan};

use super::path_index::{PathIndex, Paths};

/// A plan in compact form. `plan` has no workers and its root has no children, because both are
/// stored separately.
pub(crate) struct RunningPlan {
    plan: Arc<Plan>,
    pub(crate) workers: Vec<WorkerRef>,
    worker_index: PathIndex,
    children: Option<Box<CompactList>>,
}

impl RunningPlan {
    pub(crate) fn new(mut plan: Plan) -> RunningPlan {
        super::secrets::remember_plan(&format!("tree {}", plan.tree.id), &plan);

        let whole = std::mem::take(&mut plan.workers);
        let mut workers = Vec::with_capacity(whole.len());
        let mut neighbours = Vec::new();
        // `collect` would reuse the allocation of `whole`, which is ten times larger than needed.
        workers.extend(
            whole.into_iter().map(|worker| WorkerRef::sharing_with(worker, &mut neighbours)),
        );
        let children = take_children(&mut plan.tree.root);
        RunningPlan { plan: Arc::new(plan), workers, worker_index: PathIndex::default(), children }
    }

    pub(crate) fn id(&self) -> &str {
        &self.plan.tree.id
    }

    pub(crate) fn name(&self) -> &str {
        self.plan.name()
    }

    pub(crate) fn secrets(&self) -> &[String] {
        &self.plan.secrets
    }

    pub(crate) fn failover(&self) -> Option<&Failover> {
        self.plan.failover.as_ref()
    }

    pub(crate) fn is_placed_by_pacemaker(&self) -> bool {
        self.plan.pacemaker.is_some()
    }

    /// Returns the plan without its workers and without the children of its root.
    pub(crate) fn header(&self) -> Arc<Plan> {
        self.plan.clone()
    }

    /// Rebuilds the complete plan.
    pub(crate) fn to_plan(&self) -> Plan {
        let workers = self.workers.iter().map(WorkerRef::to_plan).collect();
        Plan { workers, tree: self.tree(), ..(*self.plan).clone() }
    }

    /// Rebuilds the engine's specification of the tree.
    pub(crate) fn tree(&self) -> spec::Tree {
        let mut tree = self.plan.tree.clone();
        restore_children(&mut tree.root, self.children.as_deref());
        tree
    }

    /// Rebuilds only the child at `path`, without its children, and the supervisors above it. For
    /// an instance, that child is its template.
    pub(crate) fn excerpt(&self, path: &str) -> Plan {
        let mut tree = self.plan.tree.clone();
        let mut workers = Vec::new();
        let mut supervisor = &mut tree.root;
        let mut list = self.children.as_deref();

        for id in path.split('/').skip(1) {
            let compact = list.and_then(|list| list.find(id));
            let child = match (&mut supervisor.children, compact) {
                (Children::Template(template), _) => &mut **template,
                (Children::List(children), Some(compact)) => {
                    children.push(compact.to_spec());
                    &mut children[0]
                }
                (Children::List(_), None) => break,
            };
            match &mut child.kind {
                Kind::Supervisor(below) => {
                    supervisor = below;
                    list = compact.and_then(|it| it.children.as_deref());
                }
                Kind::Worker(worker) => {
                    let key = std::mem::replace(&mut worker.key, Key(0));
                    workers.extend(self.workers.get(key.0 as usize).map(WorkerRef::to_plan));
                    break;
                }
            }
        }

        Plan {
            tree,
            workers,
            supervisors: self
                .plan
                .supervisors
                .iter()
                .filter(|it| it.path == path)
                .cloned()
                .collect(),
            left_out: Vec::new(),
            failover: self.plan.failover.clone(),
            pacemaker: self.plan.pacemaker.clone(),
            before_apply: self.plan.before_apply.clone(),
            secrets: self.plan.secrets.clone(),
            environment_values: Vec::new(),
            at: self.plan.at.clone(),
            version: self.plan.version,
        }
    }

    /// Returns the workers at and below `top`.
    pub(crate) fn workers_within(&self, top: &str) -> impl Iterator<Item = &WorkerRef> + use<'_> {
        self.worker_paths().within(top).into_iter().map(|at| &self.workers[at])
    }

    /// Returns the worker whose path equals `end`, or else all workers whose last components are
    /// `end`.
    pub(crate) fn workers_matching(&self, end: &str) -> impl Iterator<Item = &WorkerRef> + use<'_> {
        self.worker_paths().matching(end).into_iter().map(|at| &self.workers[at])
    }

    fn worker_paths<'a>(&'a self) -> Paths<'a, impl Fn(usize) -> &'a str> {
        Paths {
            index: &self.worker_index,
            count: self.workers.len(),
            path_at: |at: usize| &*self.workers[at].path,
        }
    }
}

/// The engine's specification of a child, split into its own fields and the part that it shares
/// with siblings.
struct CompactChild {
    id: Box<str>,
    after: Vec<Box<str>>,
    key: Key,
    common: Arc<spec::Child>,
    /// The children, if this is a supervisor.
    children: Option<Box<CompactList>>,
}

impl CompactChild {
    /// Rebuilds the specification, without the children of a supervisor.
    fn to_spec(&self) -> spec::Child {
        let mut whole = spec::Child {
            id: self.id.clone(),
            after: self.after.clone(),
            ..(*self.common).clone()
        };
        if let Kind::Worker(worker) = &mut whole.kind {
            worker.key = self.key;
        }
        whole
    }
}

/// The children of one supervisor, with an index of their IDs.
struct CompactList {
    children: Vec<CompactChild>,
    index: PathIndex,
}

impl CompactList {
    fn find(&self, id: &str) -> Option<&CompactChild> {
        let ids = Paths {
            index: &self.index,
            count: self.children.len(),
            path_at: |at: usize| &*self.children[at].id,
        };
        ids.position(id).map(|at| &self.children[at])
    }
}

/// Moves a supervisor's children into compact form. A template stays in place.
fn take_children(supervisor: &mut spec::Supervisor) -> Option<Box<CompactList>> {
    let Children::List(whole) = &mut supervisor.children else { return None };
    let whole = std::mem::take(whole);
    let mut children = Vec::with_capacity(whole.len());
    let mut neighbours = Vec::new();
    children.extend(whole.into_iter().map(|mut child| {
        let id = std::mem::take(&mut child.id);
        let after = std::mem::take(&mut child.after);
        let (key, children) = match &mut child.kind {
            Kind::Worker(worker) => (std::mem::take(&mut worker.key), None),
            Kind::Supervisor(supervisor) => (Key::default(), take_children(supervisor)),
        };
        CompactChild { id, after, key, common: share(child, &mut neighbours), children }
    }));
    Some(Box::new(CompactList { children, index: PathIndex::default() }))
}

/// Reverses [`take_children`].
fn restore_children(supervisor: &mut spec::Supervisor, compact: Option<&CompactList>) {
    let (Children::List(list), Some(compact)) = (&mut supervisor.children, compact) else { return };
    list.extend(compact.children.iter().map(|child| {
        let mut whole = child.to_spec();
        if let Kind::Supervisor(supervisor) = &mut whole.kind {
            restore_children(supervisor, child.children.as_deref());
        }
        whole
    }));
}

/// A shared reference to a worker's plan. It is cheap to clone.
#[derive(Clone)]
pub(crate) struct WorkerRef {
    worker: Arc<CompactWorker>,
    /// Counts the references to the plans of one key, including those from before an apply. It is
    /// `None` for a plan without a key.
    users: Option<Arc<()>>,
}

/// A worker's plan, split into its own fields and the part that it shares with others.
///
/// It dereferences to `common`, in which the fields that differ between services are empty. Each of
/// those is hidden by a field of the same name here. Use [`WorkerRef::to_plan`] to get a complete
/// [`WorkerPlan`].
pub(crate) struct CompactWorker {
    pub(crate) path: Arc<str>,
    pub(crate) command: Command,
    pub(crate) description: InLabels,
    pub(crate) output: InLabels,
    pub(crate) external: InLabels,
    labels: Option<Box<Labels>>,
    common: Arc<WorkerPlan>,
}

/// Stands for a field that is in [`Labels`], so that reading the empty one does not compile.
pub(crate) struct InLabels;

/// The optional fields that usually differ between services, and would therefore prevent sharing.
struct Labels {
    description: Option<String>,
    /// The output setting, if it is a file.
    output: Option<Output>,
    external: Option<External>,
}

impl CompactWorker {
    /// Returns the settings of an external child, or `None` for any other worker.
    pub(crate) fn external(&self) -> Option<&External> {
        self.labels.as_ref()?.external.as_ref()
    }
}

/// A command in a single allocation. Each argument is prefixed with its length and a colon.
pub(crate) struct Command(Box<str>);

impl Command {
    fn new(words: &[String]) -> Command {
        Command(
            words.iter().map(|word| format!("{}:{word}", word.len())).collect::<String>().into(),
        )
    }

    /// Returns the program and its arguments.
    pub(crate) fn to_argv(&self) -> Vec<String> {
        let mut rest = &*self.0;
        let next = || {
            let (length, word) = rest.split_once(':')?;
            let word = word.split_at_checked(length.parse().ok()?)?;
            rest = word.1;
            Some(word.0.to_owned())
        };
        std::iter::from_fn(next).collect()
    }
}

impl WorkerRef {
    pub(crate) fn new(plan: WorkerPlan) -> WorkerRef {
        super::secrets::remember_dynamic(&plan);
        WorkerRef::sharing_with(plan, &mut Vec::new())
    }

    /// Compacts a plan, sharing its common part with an equal one from `neighbours` if there is
    /// one.
    fn sharing_with(mut plan: WorkerPlan, neighbours: &mut Vec<Arc<WorkerPlan>>) -> WorkerRef {
        let path = std::mem::take(&mut plan.path).into();
        let external = plan.external.take().map(|external| *external);
        let command = Command::new(&std::mem::take(&mut plan.command));
        let is_file = matches!(plan.output, Output::File { .. });
        let output = is_file.then(|| std::mem::take(&mut plan.output));
        let labels = Labels { description: plan.description.take(), output, external };
        let is_any =
            labels.description.is_some() || labels.output.is_some() || labels.external.is_some();
        let labels = is_any.then(|| Box::new(labels));
        let common = share(plan, neighbours);
        WorkerRef {
            worker: Arc::new(CompactWorker {
                path,
                command,
                description: InLabels,
                output: InLabels,
                external: InLabels,
                labels,
                common,
            }),
            users: None,
        }
    }

    /// Rebuilds the complete plan.
    pub(crate) fn to_plan(&self) -> WorkerPlan {
        let CompactWorker {
            path,
            command,
            description: InLabels,
            output: InLabels,
            external: InLabels,
            labels,
            common,
        } = &*self.worker;
        let mut whole =
            WorkerPlan { path: path.to_string(), command: command.to_argv(), ..(**common).clone() };
        if let Some(labels) = labels {
            whole.description = labels.description.clone();
            whole.external = labels.external.clone().map(Box::new);
            if let Some(file) = &labels.output {
                whole.output = file.clone();
            }
        }
        whole
    }

    /// Returns whether both refer to the same allocation.
    pub(crate) fn ptr_eq(&self, other: &WorkerRef) -> bool {
        Arc::ptr_eq(&self.worker, &other.worker)
    }

    /// Returns this plan as the plan of a key. It continues the reference count of `before`, the
    /// key's previous plan.
    pub(crate) fn for_key(&self, before: Option<&WorkerRef>) -> WorkerRef {
        let users = before.and_then(|before| before.users.clone()).unwrap_or_default();
        WorkerRef { worker: self.worker.clone(), users: Some(users) }
    }

    /// Returns whether anything besides the worker table refers to this key's plan, such as a
    /// generation or a stopped child.
    pub(crate) fn is_used(&self) -> bool {
        self.users.as_ref().is_some_and(|users| Arc::strong_count(users) > 1)
    }
}

impl Deref for WorkerRef {
    type Target = CompactWorker;

    fn deref(&self) -> &CompactWorker {
        &self.worker
    }
}

impl Deref for CompactWorker {
    type Target = WorkerPlan;

    fn deref(&self) -> &WorkerPlan {
        &self.common
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_plan_round_trips_and_shares_equal_parts() {
        let text = r#"
            id = "t"
            [[child]]
            id = "a"
            command = "sleep 1"
            [[child]]
            id = "b"
            command = ["sleep", "", "2: ü", "3:x"]
            description = "the other one"
            output = { file = "/var/log/b" }
            [[child]]
            id = "group"
            order = "dependencies"
            [[child.child]]
            id = "c"
            command = "sleep 3"
            [[child.child]]
            id = "d"
            command = "sleep 4"
            after = ["c"]
            output = "null"
            [[child]]
            id = "pool"
            strategy = "simple_one_for_one"
            [child.template]
            id = "w"
            command = "sleep ${arg.n}"
            [[child]]
            id = "adapter"
            kind = "external"
            ready.device = "/dev/ttyUSB0"
        "#;

        let file = tempfile::NamedTempFile::new().expect("a file can be made");
        std::fs::write(file.path(), text).expect("it can be written");
        let plan =
            woodward_model::tree::load(file.path(), &Default::default()).expect("it is a tree").0;
        let running = RunningPlan::new(plan.clone());
        let whole = running.to_plan();
        assert_eq!((&whole.tree, &whole.workers), (&plan.tree, &plan.workers));

        let [a, b, c, d, _, _] = running.workers.as_slice() else { panic!("six workers") };
        let common = |one: &WorkerRef, other: &WorkerRef| Arc::ptr_eq(&one.common, &other.common);
        assert!(common(a, b) && common(a, c) && !common(a, d));
        let children = &running.children.as_ref().expect("the root has a list").children;
        assert!(Arc::ptr_eq(&children[0].common, &children[1].common));

        for (path, key) in [("t/b", 1), ("t/group/d", 3), ("t/pool/w#7", 4)] {
            assert_eq!(running.excerpt(path).workers, plan.workers[key..=key], "{path}");
        }
        assert!(running.excerpt("t/group/none").workers.is_empty());
    }
}
