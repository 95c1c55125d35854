//! Extracts parts of a plan: one subtree as a tree of its own, or a plan with some subtrees
//! replaced by services.
//!
//! A subtree that runs alone keeps its full paths. Its ancestors remain as supervisors that have
//! only one child and never restart it, so the whole tree exits when the subtree does. The host of
//! the tree decides what that exit means. Inherited values are already part of each service's plan.

use std::collections::BTreeSet;

use woodward_engine::event::Key;
use woodward_engine::spec::{
    self, AutoShutdown, Child, Children, Exhausted, Kind, Restart, Supervisor,
};

use super::{Plan, WorkerPlan};
use crate::plan::ChildPath;
use crate::util::values::nearest;

/// The error for a path that is not a subtree.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot run {path} alone: {why}")]
pub struct CutError {
    /// The requested path.
    pub(crate) path: String,
    /// Why the path cannot be used.
    pub(crate) why: &'static str,
    /// A suggested path: a similar one, or the supervisor of the requested service.
    pub(crate) instead: Option<String>,
}

/// Returns the subtree at a supervisor's full path as a plan of its own. The root's path returns
/// the plan unchanged.
pub fn at(plan: &Plan, path: &str) -> Result<Plan, CutError> {
    let mut plan = plan.clone();
    if path == &*plan.tree.id {
        return Ok(plan);
    }
    let Some(below) = path.strip_prefix(&*plan.tree.id).and_then(|rest| rest.strip_prefix('/'))
    else {
        return Err(unknown_path_error(&plan, path));
    };
    match pass_through_supervisor(&plan.tree.root, below) {
        Some((root, Kind::Supervisor(_))) => plan.tree.root = root,
        Some((_, Kind::Worker(_))) => {
            let instead = path.rsplit_once('/').map(|(above, _)| above.to_owned());
            return Err(CutError { path: path.to_owned(), why: "it is not a supervisor", instead });
        }
        None => return Err(unknown_path_error(&plan, path)),
    }
    plan.tree.shutdown = None;
    plan.at = Some(path.to_owned());
    let kept = |planned: &str| is_within(planned, path) || is_within(path, planned);
    plan.supervisors.retain(|supervisor| kept(&supervisor.path));
    plan.left_out.retain(|left| is_within(&left.path, path));
    rekey(&mut plan);
    Ok(plan)
}

/// Returns a plan in which some supervisors are replaced by services. `stand_in` returns the
/// replacement for a path, if any. A replacement keeps the supervisor's ID, restart type,
/// significance, shutdown timeout and position among its siblings.
pub fn stand_in(
    plan: &Plan,
    stand_in: &mut dyn FnMut(&str) -> Option<(spec::Worker, WorkerPlan)>,
) -> Plan {
    let mut plan = plan.clone();
    let mut gone = BTreeSet::new();
    let mut workers = std::mem::take(&mut plan.workers);
    let id = plan.tree.id.to_string();
    replace_supervisors(&mut plan.tree.root, &id, &mut workers, &mut gone, stand_in);
    plan.workers = workers;
    let stays = |planned: &str| !gone.iter().any(|gone: &String| is_within(planned, gone));
    plan.supervisors.retain(|supervisor| stays(&supervisor.path));
    plan.left_out.retain(|left| stays(&left.path));
    rekey(&mut plan);
    plan
}

/// Returns whether `path` is `above` or one of its descendants.
pub fn is_within(path: &str, above: &str) -> bool {
    ChildPath::new(path).is_within(above)
}

/// Returns a supervisor that has only the child on the path to `below` and escalates every failure.
/// Also returns the kind of the child at the end of that path.
fn pass_through_supervisor(supervisor: &Supervisor, below: &str) -> Option<(Supervisor, Kind)> {
    let (id, rest) = below.split_once('/').map_or((below, None), |(id, rest)| (id, Some(rest)));
    let Children::List(children) = &supervisor.children else { return None };
    let mut child = children.iter().find(|child| *child.id == *id)?.clone();

    let end = match (rest, &child.kind) {
        (None, kind) => kind.clone(),
        (Some(rest), Kind::Supervisor(inner)) => {
            let (inner, end) = pass_through_supervisor(inner, rest)?;
            child.kind = Kind::Supervisor(inner);
            end
        }
        (Some(_), Kind::Worker(_)) => return None,
    };

    // If the subtree can shut down normally, the tree's exit must distinguish that from giving up.
    let normal = matches!(&child.kind, Kind::Supervisor(inner) if inner.auto_shutdown != AutoShutdown::Never);
    child.restart = if normal { Restart::Transient } else { Restart::Permanent };
    child.significant = normal;
    child.after = Vec::new();
    child.set_restart_with(Vec::new());
    child.set_optional_after(Vec::new());
    child.backoff = None;

    let auto_shutdown = if normal { AutoShutdown::AnySignificant } else { AutoShutdown::Never };
    let passes_on = Supervisor {
        intensity: 0,
        period: 1,
        auto_shutdown,
        exhausted: Exhausted::Escalate,
        children: Children::List(vec![child]),
        ..Supervisor::default()
    };
    Some((passes_on, end))
}

fn replace_supervisors(
    supervisor: &mut Supervisor,
    path: &str,
    workers: &mut Vec<WorkerPlan>,
    gone: &mut BTreeSet<String>,
    stand_in: &mut dyn FnMut(&str) -> Option<(spec::Worker, WorkerPlan)>,
) {
    let Children::List(children) = &mut supervisor.children else { return };
    for child in children {
        let path = format!("{path}/{}", child.id);
        let Kind::Supervisor(inner) = &mut child.kind else { continue };
        match stand_in(&path) {
            Some((mut worker, plan)) => {
                workers.push(plan);
                worker.key = Key(u32::try_from(workers.len() - 1).unwrap_or(u32::MAX));
                worker.restart_with = std::mem::take(&mut inner.restart_with);
                worker.optional_after = std::mem::take(&mut inner.optional_after);
                child.kind = Kind::Worker(worker);
                gone.insert(path);
            }
            None => replace_supervisors(inner, &path, workers, gone, stand_in),
        }
    }
}

/// Drops the service plans that the tree no longer refers to, and renumbers the keys of the others.
fn rekey(plan: &mut Plan) {
    let mut kept = Vec::new();
    for_each_child(&mut plan.tree.root, &mut |child| {
        if let Kind::Worker(worker) = &mut child.kind {
            kept.push(plan.workers[worker.key.0 as usize].clone());
            worker.key = Key(u32::try_from(kept.len() - 1).unwrap_or(u32::MAX));
        }
    });
    plan.workers = kept;
}

fn for_each_child(supervisor: &mut Supervisor, visit: &mut dyn FnMut(&mut Child)) {
    let children = match &mut supervisor.children {
        Children::List(children) => children.as_mut_slice(),
        Children::Template(child) => std::slice::from_mut(&mut **child),
    };
    for child in children {
        visit(child);
        if let Kind::Supervisor(inner) = &mut child.kind {
            for_each_child(inner, visit);
        }
    }
}

fn unknown_path_error(plan: &Plan, path: &str) -> CutError {
    let paths = plan.supervisors.iter().map(|supervisor| supervisor.path.as_str());
    let instead = nearest(path, paths).map(str::to_owned);
    CutError { path: path.to_owned(), why: "no such path", instead }
}
