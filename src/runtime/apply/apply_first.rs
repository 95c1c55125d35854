//! One-shots with `apply_first = true`. They run before an apply changes anything, so the old
//! release serves meanwhile.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use woodward_engine::Exit;
use woodward_engine::spec::{self, Status};
use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::Marks;
use woodward_host::record::format::{self, parent};
use woodward_model::plan::Plan;
use woodward_model::plan::diff::{self, Effect};
use woodward_model::plan::outline::children_by_path;
use woodward_model::tree::named_files::{Recorded, list_paths};
use woodward_model::util::report::Failure;
use woodward_model::util::secrets::hide;

use super::{Applier, Forecast, PathForecast, Proposal, Purpose, Refused, What};
use crate::Who;
use crate::changes::Update;
use crate::dispatcher::inbox::{ApplyStep, Input};

/// How often a change checks whether an earlier run of a one-shot has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a change waits for a one-shot that has been signalled to exit. Only a process that
/// hangs in the kernel takes longer.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the paths of the one-shots that have the key.
fn marked(plan: &Plan) -> HashSet<&str> {
    plan.workers
        .iter()
        .filter(|worker| worker.apply_first)
        .map(|worker| worker.path.as_str())
        .collect()
}

/// Returns whether an apply changes or adds a child, as far as the engine can tell.
fn is_changed(path: &PathForecast) -> bool {
    match path.what {
        What::Start => true,
        What::Restart => {
            path.with.is_none()
                || path.changed.iter().any(|key| key.change.effect == Effect::Restart)
        }
        What::Stay | What::Stop => false,
    }
}

/// Returns the marked one-shots that this apply changes or adds, in the order in which they run.
///
/// The engine has not seen the runs for an earlier change that it is still carrying out. For those
/// one-shots, `differs` says whether this apply changes them again.
///
/// A one-shot is left to its usual place in the start order if it needs something that only this
/// apply provides.
fn due(
    marked: &HashSet<&str>,
    plan: &Plan,
    forecast: &Forecast,
    differs: &HashMap<String, bool>,
) -> Vec<String> {
    let specs = children_by_path(&plan.tree);
    let by_path: HashMap<&str, &PathForecast> =
        forecast.paths.iter().map(|path| (&*path.path, path)).collect();

    let is_changed =
        |path: &PathForecast| differs.get(&path.path).copied().unwrap_or_else(|| is_changed(path));
    let is_oneshot = |path: &str| {
        specs.get(path).is_some_and(
            |child| matches!(&child.kind, spec::Kind::Worker(worker) if worker.oneshot),
        )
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

/// Returns the marked one-shots that would have run or be skipped when the engine gets the
/// proposal.
pub(super) fn expected_to_precede(proposal: &Proposal, forecast: &Forecast) -> Vec<String> {
    let mut steps = due(&marked(&proposal.plan), &proposal.plan, forecast, &HashMap::new());
    steps.extend(skipped_by_going_back(proposal, forecast));
    steps
}

/// Returns the marked one-shots that the engine would start, if the proposal goes back.
pub(super) fn skipped_by_going_back(proposal: &Proposal, forecast: &Forecast) -> Vec<String> {
    if proposal.purpose != Purpose::Undo {
        return Vec::new();
    }
    let marked = marked(&proposal.plan);
    let started = forecast.paths.iter().filter(|it| matches!(it.what, What::Start | What::Restart));
    started.filter(|it| marked.contains(&*it.path)).map(|it| it.path.clone()).collect()
}

/// Returns the refusal for a step that has failed. Unlike the released text, it does not claim that
/// the steps have changed nothing. `submitted` has the named files from before the first step.
pub(super) fn refusal_after_steps(
    refused: Refused,
    proposal: &Proposal,
    submitted: &Recorded,
) -> Failure {
    let Refused::Hook { tree, command, why } = &refused else { return refused.into() };
    let changed = proposal.named().all_changed_since(submitted);
    let effect = if changed.is_empty() {
        "nothing was changed, except by the steps that ran".to_owned()
    } else {
        let paths = hide(&proposal.plan.secrets, &list_paths(&changed));
        format!("no service was restarted, but files have changed at {paths}")
    };

    let message =
        format!("cannot apply {tree}: `{command}` failed before the apply: {why}; {effect}");
    Failure { message, ..refused.into() }
}

/// The change for which one-shots run.
#[derive(Clone, Copy)]
struct Attempt<'a> {
    id: u64,
    proposal: &'a Proposal,
    who: &'a Who,
}

impl Attempt<'_> {
    fn refused(self, path: &str, why: String) -> Refused {
        Refused::Hook { tree: self.proposal.source.id.clone(), command: path.to_owned(), why }
    }
}

impl Applier<'_> {
    /// Runs the one-shots with `apply_first` for the change `id`, and notes in the proposal which
    /// of them the engine is to skip. Going back runs none: an old migration must not
    /// run against a newer schema, and its failure must not keep the old release down.
    pub(crate) async fn run_one_shots_first(
        &self,
        id: u64,
        proposal: &mut Proposal,
        who: &Who,
    ) -> Result<(), Refused> {
        let plan = proposal.plan.clone();
        let marked = marked(&plan);
        let mut differs = self.changed_since_their_run(proposal).await?;
        let mut ran: Vec<String> = Vec::new();

        // A step can make another one due by writing its files.
        while !marked.is_empty() && proposal.purpose != Purpose::Set {
            let forecast =
                self.preview_after_earlier_runs(Attempt { id, proposal, who }, &marked).await?;
            let mut with_stale = differs.clone();
            with_stale.extend(proposal.stale_steps.iter().map(|path| (path.clone(), true)));

            let next = due(&marked, &plan, &forecast, &with_stale)
                .into_iter()
                .find(|it| proposal.purpose == Purpose::Files && !ran.contains(it));
            let Some(path) = next else {
                // The engine skips the next start of these steps, so it must be about to start
                // them.
                ran.retain(|step| {
                    forecast.paths.iter().any(|it| it.path == *step && it.what != What::Stay)
                });
                ran.extend(due(&marked, &plan, &forecast, &differs));
                let mut skipped = skipped_by_going_back(proposal, &forecast);
                skipped.retain(|step| !ran.contains(step));
                ran.extend(skipped);
                break;
            };

            self.record_run(proposal, &path, false).await;
            let result = self.run_first(Attempt { id, proposal, who }, &path).await;
            ran.push(path.clone());
            let recorded = self.record_step(proposal, &ran, who).await;
            if result.is_ok() {
                self.record_run(proposal, &path, true).await;
            }
            result.and(recorded)?;
            differs = self.changed_since_their_run(proposal).await?;
        }

        proposal.not_run =
            differs.into_iter().filter(|(_, differs)| *differs).map(|(path, _)| path).collect();
        proposal.already_run = ran;
        Ok(())
    }

    /// Returns the one-shots that have run for an earlier change and that the engine has not
    /// skipped yet, each with whether the proposal changes it.
    async fn changed_since_their_run(
        &self,
        proposal: &Proposal,
    ) -> Result<HashMap<String, bool>, Refused> {
        let is_oneshot = |child: &spec::Child| matches!(&child.kind, spec::Kind::Worker(worker) if worker.oneshot);
        let all = children_by_path(&proposal.plan.tree)
            .into_iter()
            .filter(|(_, child)| is_oneshot(child));
        let paths = all.map(|(path, _)| path).collect();
        let (answer, answered) = oneshot::channel();
        self.runtime
            .inbox
            .post(Input::ApplyStep(Box::new(ApplyStep::AlreadyRun { paths, answer })));
        let paths = answered.await.map_err(|_| Refused::Closed)?;
        let running = self.runtime.plans.load();
        let differs = |path: String| {
            let old =
                running.iter().flat_map(|plan| &plan.workers).find(|worker| *worker.path == *path);
            let new = proposal.plan.workers.iter().find(|worker| worker.path == path);
            let is_same = old.zip(new).is_some_and(|(old, new)| diff::is_same(&old.to_plan(), new));
            (path, !is_same)
        };
        Ok(paths.into_iter().map(differs).collect())
    }

    /// Previews a proposal once no earlier run of its one-shots is left. Such a run belongs to the
    /// start of the tree, or to a daemon that has exited.
    async fn preview_after_earlier_runs(
        &self,
        attempt: Attempt<'_>,
        marked: &HashSet<&str>,
    ) -> Result<Forecast, Refused> {
        let began = tokio::time::Instant::now();
        loop {
            let forecast = self.preview(attempt.proposal, attempt.who).await?;
            if attempt.proposal.purpose != Purpose::Files {
                return Ok(forecast);
            }

            let is_running = |path: &&PathForecast| {
                marked.contains(&*path.path) && is_changed(path) && path.generation != 0
            };
            let left_over = self
                .left_over_one_shots
                .iter()
                .find(|(_, pid, started)| clock::started(*pid) == *started);
            let path = if let Some(running) = forecast.paths.iter().find(is_running) {
                &running.path
            } else if let Some((path, ..)) = left_over
                && began.elapsed() < EXIT_TIMEOUT
            {
                path
            } else {
                return Ok(forecast);
            };

            self.progress.waiting_for(attempt.id, format!("an earlier run of {path} to finish"));
            if *self.progress.abort_signal(attempt.id).borrow() {
                return Err(attempt.refused(path, "it was not started".to_owned()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs the one-shot `path` of the new plan once, alongside the running tree. It has exited
    /// when this returns.
    async fn run_first(&self, attempt: Attempt<'_>, path: &str) -> Result<(), Refused> {
        let Attempt { id, proposal: Proposal { plan, revision, .. }, who } = attempt;
        let worker = plan.workers.iter().find(|worker| worker.path == path);
        let child = children_by_path(&plan.tree).get(path).copied();
        let (Some(worker), Some(spec::Child { kind: spec::Kind::Worker(spec), shutdown, .. })) =
            (worker, child)
        else {
            return Ok(());
        };

        let mut abort = self.progress.abort_signal(id);
        if *abort.borrow_and_update() {
            return Err(attempt.refused(path, "it was not started".to_owned()));
        }

        self.progress.waiting_for(id, format!("{path} to finish; it was killed"));
        crate::plans::secrets::remember_plan(&format!("next tree {}", plan.tree.id), plan);
        let (started, generation) = oneshot::channel();
        let (ended, mut end) = oneshot::channel();
        let step = ApplyStep::Run {
            plan: Arc::new(worker.clone()),
            shutdown: shutdown.limit(),
            success: spec.ends.success.clone(),
            started,
            ended,
        };
        self.runtime.inbox.post(Input::ApplyStep(Box::new(step)));
        let generation = generation.await.map_err(|_| Refused::Closed)?;

        let record = |kind: EventKind, text: String| {
            let marks = Marks {
                apply_first: true,
                revision: revision.as_ref().map(|it| it.number),
                ..Marks::default()
            };
            let fact = FactLine::plain(clock::wall(), 0, path, generation.0, kind, text)
                .wanted_by(who)
                .with_part(marks);
            self.runtime.record().fact(fact.clone());
            self.runtime.record().flush_events();
            self.progress.notify(
                id,
                Update::Event(
                    fact.with_part(Marks { followed: revision.is_some(), ..Marks::default() }),
                ),
            );
        };
        record(
            EventKind::StartedByApply,
            "started before the apply changes anything (`apply_first`)".to_owned(),
        );

        let limit = spec.runtime_max.unwrap_or(Duration::MAX);
        let exited = tokio::select! {
            exit = &mut end => Ok(exit.map_err(|_| Refused::Closed)?),
            () = tokio::time::sleep(limit) => Err(format!("not finished within {}", format::span(limit))),
            _ = abort.changed() => Err("the timeout of the apply has expired".to_owned()),
        };
        if exited.is_err() {
            self.runtime.inbox.post(Input::ApplyStep(Box::new(ApplyStep::Kill(generation))));
            // The one-shot of the next change must not overlap with this one.
            let _ = tokio::time::timeout(EXIT_TIMEOUT, end).await;
        }

        let is_success = |status| spec.ends.success.contains(&status);
        let why = match exited.and_then(|exit| exit) {
            Ok(Exit::Code(code)) if code == 0 || is_success(Status::Code(code)) => return Ok(()),
            Ok(Exit::Signal(number)) if is_success(Status::Signal(number)) => return Ok(()),
            Ok(exit) => format::exit(exit),
            Err(why) => hide(&plan.secrets, &why),
        };
        record(EventKind::ApplyRefused, format!("failed before the apply: {why}"));
        Err(attempt.refused(path, why))
    }
}

/// Returns the path, PID and start time of each one-shot that the previous daemon was running
/// first. This daemon stops them.
pub(crate) fn left_over(os: &woodward_host::os::Os) -> Arc<[(String, i32, u64)]> {
    let found = os.found().into_iter().filter(|found| found.ended.is_none());
    let first = found.filter_map(|found| {
        Some((found.path.strip_suffix("#apply")?.to_owned(), found.pid, clock::started(found.pid)))
    });
    first.filter(|(.., started)| *started != 0).collect()
}
