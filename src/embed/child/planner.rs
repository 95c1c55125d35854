//! Validates the children that a program has built, and converts them into a plan.

use woodward_engine::Key;
use woodward_engine::spec::{self, AutoShutdown, Exhausted, Order, Restart, Shutdown, Strategy};
use woodward_model::plan::{Check, Health, Plan, Probe, SupervisorPlan, WorkerPlan, outline};
use woodward_runtime::embedding::branch::Branch;
use woodward_runtime::embedding::task::Tasks;

use super::{AnyChild, Child, Supervisor, Work};

/// The error for an invalid tree definition, such as a duplicate ID or a dependency cycle.
///
/// # Examples
/// ```
/// use woodward::embed::{Builder, StartError, Supervisor};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let tree = Supervisor::new("site").child(Supervisor::new("a")).child(Supervisor::new("a"));
/// let Err(StartError::Build(error)) = Builder::new(tree).start().await else { unreachable!() };
/// assert_eq!(error.why, r#"two children are called "a""#);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot build {path}: {why}")]
pub struct BuildError {
    /// The full path of the invalid child, or of its supervisor.
    pub path: String,
    /// A description of the problem.
    pub why: String,
}

/// Validates a tree and converts it into a plan. Its task functions and checks are added to
/// `tasks`.
pub(in crate::embed) fn to_plan(tree: &Supervisor, tasks: &mut Tasks) -> Result<Plan, BuildError> {
    let mut planner = Planner::default();
    validate_id(&tree.id, &tree.id)?;
    let root = planner.supervisor(tree, &tree.id)?;
    let shutdown = match tree.shutdown {
        Shutdown::Time(time) => Some(time),
        Shutdown::BrutalKill | Shutdown::Infinity => None,
    };
    let tree = spec::Tree { id: tree.id.as_str().into(), root, shutdown, seed: 0 };
    let Planner { workers, supervisors, mut branch } = planner;
    branch.register_tasks(tasks);
    Ok(Plan {
        tree,
        workers,
        supervisors,
        left_out: Vec::new(),
        failover: None,
        pacemaker: None,
        before_apply: Vec::new(),
        secrets: Vec::new(),
        environment_values: Vec::new(),
        at: None,
        version: 0,
    })
}

/// Validates a child and converts it into a subtree that can be added below the supervisor at the
/// path `above`.
pub(in crate::embed) fn to_branch(child: &AnyChild, above: &str) -> Result<Branch, BuildError> {
    let mut planner = Planner::default();
    let child = planner.child(child, above)?;
    let Planner { workers, branch, .. } = planner;
    Ok(Branch { workers, child: Some(child), ..branch })
}

/// Collects the plans of services, tasks and supervisors while a tree is walked.
#[derive(Default)]
struct Planner {
    workers: Vec<WorkerPlan>,
    supervisors: Vec<SupervisorPlan>,
    /// Collects the task functions and checks.
    branch: Branch,
}

impl Planner {
    fn supervisor(&mut self, of: &Supervisor, path: &str) -> Result<spec::Supervisor, BuildError> {
        let invalid = |why: String| Err(BuildError { path: path.to_owned(), why });
        self.supervisors
            .push(SupervisorPlan { path: path.to_owned(), description: of.description.clone() });

        let flags = spec::Supervisor { retry_after: of.retry_after, ..of.kind.flags.clone() };
        if flags.retry_after.is_some() && flags.exhausted != Exhausted::Park {
            return invalid("it has `retry_after`, but its `exhausted` is not `Park`".to_owned());
        }

        let mut children: Vec<spec::Child> = Vec::new();
        for child in &of.kind.children {
            let added = self.child(child, path)?;
            if children.iter().any(|known| known.id == added.id) {
                return invalid(format!("two children are called {:?}", added.id));
            }
            let can_end = added.restart != Restart::Permanent
                && of.kind.flags.auto_shutdown != AutoShutdown::Never;
            if added.significant && !can_end {
                return invalid(format!(
                    "{:?} is significant, but it is permanent or its supervisor has no auto_shutdown",
                    added.id
                ));
            }
            children.push(added);
        }

        if of.kind.flags.strategy == Strategy::SimpleOneForOne {
            let template = children.pop().filter(|child| children.is_empty() && is_worker(child));
            return match template {
                Some(child) => {
                    let children = spec::Children::Template(Box::new(child));
                    Ok(spec::Supervisor { children, ..flags })
                }
                None => invalid(
                    "simple_one_for_one needs exactly one service or task as its template"
                        .to_owned(),
                ),
            };
        }

        let is_unknown = |id: &&str| !children.iter().any(|child| *child.id == **id);
        let dependencies =
            || children.iter().flat_map(|child| child.after.iter().chain(child.optional_after()));
        if let Some(id) = dependencies().map(|id| &**id).find(is_unknown) {
            return invalid(format!("a child must start after {id:?}, which does not exist"));
        }
        for child in &children {
            if let Some(id) = child.optional_after().iter().find(|id| child.after.contains(id)) {
                return invalid(format!(
                    "{:?} has {id:?} in both `after` and `optional_after`",
                    child.id
                ));
            }
        }
        if outline::is_cyclic(&children) {
            return invalid("its children have a dependency cycle".to_owned());
        }

        let has_dependencies = dependencies().next().is_some();
        let order = if has_dependencies { Order::Dependencies } else { of.kind.flags.order };
        Ok(spec::Supervisor { order, children: spec::Children::List(children), ..flags })
    }

    fn child(&mut self, child: &AnyChild, above: &str) -> Result<spec::Child, BuildError> {
        let id = match child {
            AnyChild::Service(child) => &child.id,
            AnyChild::Task(child) => &child.id,
            AnyChild::Supervisor(child) => &child.id,
        };
        let path = format!("{above}/{id}");
        validate_id(id, &path)?;
        Ok(match child {
            AnyChild::Supervisor(child) => {
                child.spec(spec::Kind::Supervisor(self.supervisor(child, &path)?))
            }
            AnyChild::Service(child) => {
                if child.kind.0.plan.command.is_empty() {
                    return Err(BuildError { path, why: "its command is empty".to_owned() });
                }
                if child.kind.0.plan.stop.command.as_ref().is_some_and(Vec::is_empty) {
                    return Err(BuildError { path, why: "its stop command is empty".to_owned() });
                }
                child.spec(self.worker(path, child, &child.kind.0)?)
            }
            AnyChild::Task(child) => {
                self.branch.bodies.push((path.clone(), child.kind.body.clone()));
                child.spec(self.worker(path, child, &child.kind.work)?)
            }
        })
    }

    fn worker<K>(
        &mut self,
        path: String,
        child: &Child<K>,
        work: &Work,
    ) -> Result<spec::Kind, BuildError> {
        let Work { mut plan, mut worker, checks, .. } = work.clone();
        if let Some(Health { check: Check::Probe(probe), .. }) = &plan.health
            && !probe.repeats()
        {
            let why = "its health check must be a probe that can be repeated: Tcp, Unix, Http, Exec or Corbaloc";
            return Err(BuildError { path, why: why.to_owned() });
        }

        let is_usable = |probe: &Probe| match probe {
            Probe::Notify => !plan.task,
            Probe::File { contains, .. } => contains.is_none(),
            probe => probe.repeats(),
        };
        if plan.busy.as_ref().is_some_and(|busy| !is_usable(&busy.probe)) {
            let why = "its busy condition must be a probe that can be repeated, a File without `contains`, or Notify for a service";
            return Err(BuildError { path, why: why.to_owned() });
        }

        if checks.iter().any(|(name, _)| name == super::DRAIN) {
            let Some(busy) = &mut plan.busy else {
                return Err(BuildError {
                    path,
                    why: "it has `drain` but no `busy` condition".to_owned(),
                });
            };
            busy.drain = Some(vec![super::DRAIN.to_owned()]);
            busy.resume = Some(vec![super::RESUME.to_owned()]);
        }

        match &mut worker.limit {
            Some(limit) => limit.retry_after = child.retry_after,
            None if child.retry_after.is_some() => {
                return Err(BuildError {
                    path,
                    why: "it has `retry_after` but no `limit`".to_owned(),
                });
            }
            None => {}
        }

        worker.ready.probe = plan.ready.is_some() || !plan.after_ready.is_empty();
        worker.key =
            Key(u32::try_from(self.workers.len())
                .expect("the tree has too many services and tasks"));
        let named = checks.into_iter().map(|(name, check)| (format!("{path}{name}"), check));
        self.branch.checks.extend(named);
        self.workers.push(WorkerPlan { path, description: child.description.clone(), ..plan });
        Ok(spec::Kind::Worker(worker))
    }
}

fn is_worker(child: &spec::Child) -> bool {
    matches!(child.kind, spec::Kind::Worker(_))
}

/// Checks that an ID has the same syntax as in tree files.
fn validate_id(id: &str, path: &str) -> Result<(), BuildError> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || "_.:@-".contains(c);
    if !id.is_empty() && id.chars().all(allowed) {
        Ok(())
    } else {
        let why = format!("{id:?} is not a valid id; allowed: letters, digits and _.:@-");
        Err(BuildError { path: path.to_owned(), why })
    }
}
