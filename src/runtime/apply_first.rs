//! One-shots with `apply_first = true`. They run before an apply changes anything, so the old release serves meanwhile.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use tokio::sync::oneshot;
use woodward_engine::spec::{self, Status};
use woodward_engine::{Exit, Gen};

use super::apply::{Forecast, PathForecast, Refused, What};
use super::inbox::{ApplyStep, Input};
use super::{Handle, Who};
use crate::os::clock;
use crate::plan::Plan;
use crate::plan::diff::Effect;
use crate::record::fact::FactLine;
use crate::record::format::{self, parent};
use crate::tree::WrittenKey;
use crate::util::secrets::hide;

/// The key in tree files, and the field that marks the events of such a run.
pub(crate) const KEY: &str = "apply_first";

/// Returns the paths of the one-shots that have the key.
pub(super) fn marked(written: &[WrittenKey]) -> HashSet<&str> {
    written.iter().filter(|key| key.key == KEY && key.value == "true").map(|key| key.path.as_str()).collect()
}

/// Returns the specification of every child of a tree, by path.
fn children(tree: &spec::Tree) -> HashMap<String, &spec::Child> {
    let mut found = HashMap::new();
    let mut open = vec![(tree.id.to_string(), &tree.root)];
    while let Some((above, supervisor)) = open.pop() {
        for child in supervisor.list() {
            let path = format!("{above}/{}", child.id);
            if let spec::Kind::Supervisor(below) = &child.kind {
                open.push((path.clone(), below));
            }
            found.insert(path, child);
        }
    }
    found
}

/// Returns the marked one-shots that this apply changes or adds, in the order in which they run.
///
/// A one-shot is left to its usual place in the start order if it needs something that only this apply provides.
pub(super) fn due(marked: &HashSet<&str>, plan: &Plan, forecast: &Forecast) -> Vec<String> {
    let specs = children(&plan.tree);
    let by_path: HashMap<&str, &PathForecast> =
        forecast.paths.iter().map(|path| (&*path.path, path)).collect();
    let is_changed = |path: &PathForecast| match path.what {
        What::Start => true,
        What::Restart => {
            path.with.is_none() || path.changed.iter().any(|key| key.change.effect == Effect::Restart)
        }
        What::Stay | What::Stop => false,
    };
    let is_oneshot = |path: &str| {
        specs
            .get(path)
            .is_some_and(|child| matches!(&child.kind, spec::Kind::Worker(worker) if worker.oneshot))
    };
    let is_missing = |path: &str| {
        by_path
            .get(path)
            .is_some_and(|found| found.what == What::Start || is_oneshot(path) && is_changed(found))
    };
    let mut left: Vec<&PathForecast> = forecast.paths.iter().collect();
    left.retain(|path| marked.contains(&*path.path) && is_changed(path) && path.generation == 0);
    let mut due: Vec<String> = Vec::new();
    loop {
        let can_run = |path: &&PathForecast| {
            let (Some(above), Some(child)) = (parent(&path.path), specs.get(&path.path)) else {
                return false;
            };
            let mut needed = child.after.iter().map(|id| format!("{above}/{id}"));
            !is_missing(above) && needed.all(|path| due.contains(&path) || !is_missing(&path))
        };
        let Some(at) = left.iter().position(can_run) else { return due };
        due.push(left.remove(at).path.clone());
    }
}

/// Kills the one-shot when the apply is abandoned. It has no effect on a one-shot that has exited.
struct KillOnDrop<'a>(&'a Handle, Gen);

impl Drop for KillOnDrop<'_> {
    fn drop(&mut self) {
        self.0.inbox.post(Input::ApplyStep(Box::new(ApplyStep::Kill(self.1))));
    }
}

impl Handle {
    /// Runs the one-shot `path` of the new plan once, alongside the running tree.
    pub(super) async fn run_first(&self, plan: &Plan, path: &str, who: &Who) -> Result<(), Refused> {
        let worker = plan.workers.iter().find(|worker| worker.path == path);
        let kind = children(&plan.tree).get(path).map(|child| &child.kind);
        let (Some(worker), Some(spec::Kind::Worker(spec))) = (worker, kind) else { return Ok(()) };
        let ((started, generation), (ended, end)) = (oneshot::channel(), oneshot::channel());
        let step = ApplyStep::Run { plan: Arc::new(worker.clone()), started, ended };
        self.inbox.post(Input::ApplyStep(Box::new(step)));
        let generation = generation.await.map_err(|_| Refused::Closed)?;
        let _kill = KillOnDrop(self, generation);
        let record = |kind: &str, text: String| {
            let mut fact = FactLine::note(clock::wall(), 0, path, generation.0, kind, text).wanted_by(who);
            fact.fields.insert(KEY.to_owned(), true.into());
            self.record().fact(fact);
            self.record().keep();
        };
        record("started_by_apply", "started before the apply changes anything (`apply_first`)".to_owned());
        let end = match spec.runtime_max {
            Some(limit) => tokio::time::timeout(limit, end)
                .await
                .unwrap_or_else(|_| Ok(Err(format!("not finished within {}", format::span(limit))))),
            None => end.await,
        };
        let is_success = |status| spec.ends.success.contains(&status);
        let why = match end.map_err(|_| Refused::Closed)? {
            Ok(Exit::Code(code)) if code == 0 || is_success(Status::Code(code)) => return Ok(()),
            Ok(Exit::Signal(number)) if is_success(Status::Signal(number)) => return Ok(()),
            Ok(exit) => format::exit(exit),
            Err(why) => hide(&plan.secrets, &why),
        };
        record("apply_refused", format!("failed before the apply: {why}; nothing was changed"));
        Err(Refused::Hook { tree: plan.tree.id.to_string(), command: path.to_owned(), why })
    }
}
