//! Refuses an apply that would stop a running service for a replacement whose program or image is
//! missing, or for such a one-shot that the service would wait for.
//!
//! The check runs after the `apply_first` steps, which may have built the program. It passes over a
//! service for which something else has yet to run ([`Providers`]), and it never refuses going
//! back.

use std::cell::LazyCell;
use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use woodward_host::os::process::preflight;
use woodward_host::os::{Program, SpawnError};
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::state::{ChildState, Wanted};
use woodward_host::record::view::State;
use woodward_model::plan::step_environment::File;
use woodward_model::plan::{ChildPath, Plan, WorkerPlan, instantiate};
use woodward_model::safe_path;
use woodward_model::tree::service::environment_file;
use woodward_model::util::fstab::BareMounts;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::secrets::hide;
use woodward_model::util::task::spawn_blocking;

use super::missing_images::{Availability, Image};
use super::providers::Providers;
use super::start_order::started_before;
use super::{Applier, Forecast, PathForecast, Proposal, Purpose, Refused, What};
use crate::changes::{Update, notice};
use crate::{Who, worker};

/// How long the search for an image goes on although a later change is waiting. A registry reports
/// a missing image within this time, whereas a download can take many minutes.
const IMAGE_GRACE: Duration = Duration::from_secs(5);
const QUEUE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A running service that the apply would restart, or a one-shot that such a service waits for.
struct Replacement {
    /// Its index among the workers of the new plan.
    at: usize,
    /// The hook, the mount or the earlier child that may provide what it lacks.
    provider: Option<String>,
    /// Why its program would not start now.
    error: Option<SpawnError>,
    image: Option<Image>,
}

/// Returns whether a restart could end something that works. A lazy service without a process may
/// never have had its program, so it counts only if it gets another one.
fn is_at_risk(child: &ChildState, restart: &PathForecast) -> bool {
    let has_new_command = || restart.changed.iter().any(|it| it.change.key == "command");
    matches!(child.state, State::Up | State::Starting)
        && (child.wanted != Wanted::Idle || has_new_command())
}

/// Returns whether a one-shot is failing already. The services that are running do without it, so
/// it must not block their deploys.
fn is_failing(one_shot: &ChildState) -> bool {
    matches!(one_shot.state, State::Parked | State::Backoff)
}

/// Returns the program that a restart of the service runs, with the variables that one-shots have
/// written.
fn program_of(worker: &WorkerPlan) -> Program {
    let command = worker.command_on_restart.as_ref().unwrap_or(&worker.command);
    let mut program = Arc::unwrap_or_clone(worker::program(
        &worker.path.as_str().into(),
        worker,
        command.clone(),
    ));

    let read = |file: &File| {
        let values =
            safe_path::read(&file.path).ok().and_then(|it| environment_file::read_values(&it).ok());
        Ok(values.map(Vec::from_iter))
    };
    if let Some(sources) = &worker.step_environment
        && let Ok(variables) = sources.updated(&worker.environment, &read)
    {
        program.environment = Arc::new(variables);
    }
    program
}

/// Looks for the programs of the replacements. It blocks on the file system.
fn examine(plan: &Plan, replacements: &mut [Replacement]) {
    let bare = LazyCell::new(BareMounts::read);
    let is_created = |directory: &Path| {
        plan.workers
            .iter()
            .flat_map(|worker| &worker.directories)
            .any(|it| it.starts_with(directory))
    };

    for replacement in replacements {
        let worker = &plan.workers[replacement.at];
        let mut program = program_of(worker);
        replacement.image = Image::of(worker, &program);
        if let Some(container) = &worker.container {
            program.command = vec![container.engine.name().to_owned()];
        }

        replacement.error = preflight::check(&program, &is_created).err();
        if replacement.error.is_some()
            && preflight::places_of(&program).iter().any(|it| bare.above(it).is_some())
        {
            replacement.provider = Some("a file system that is not mounted yet".to_owned());
        }
    }
}

/// Returns the one-shots that the apply has yet to run, and that one of the `running` services
/// waits for.
fn awaited_one_shots<'a>(
    proposal: &Proposal,
    forecast: &'a Forecast,
    running: &HashMap<&str, bool>,
) -> HashSet<&'a str> {
    let plan = &proposal.plan;
    let services = plan.workers.iter().filter(|it| !it.oneshot && running.contains_key(&*it.path));
    let services: Vec<&str> = services.map(|it| &*it.path).collect();
    let earlier: HashSet<String> = started_before(&plan.tree, &services).into_iter().collect();
    let steps = plan
        .workers
        .iter()
        .filter(|it| it.oneshot && it.schedule.is_none() && earlier.contains(&it.path));
    let steps: HashSet<&str> = steps.map(|it| &*it.path).collect();

    let started = forecast.paths.iter().filter(|it| matches!(it.what, What::Start | What::Restart));
    let due =
        started.filter(|it| steps.contains(&*it.path) && !proposal.already_run.contains(&it.path));
    due.map(|it| &*it.path).collect()
}

fn describe_program(worker: &WorkerPlan, error: &SpawnError) -> String {
    match error {
        SpawnError::NotFound { program, .. } => {
            format!("the program {program} of {} was not found on this host", worker.path)
        }
        error => format!("{} would not start: {error}", worker.path),
    }
}

fn describe_image(worker: &WorkerPlan, image: &Image, why: &str) -> String {
    format!("the image {} of {} is not available: {why}", image.name, worker.path)
}

fn refusal(plan: &Plan, code: Code, what: &str, hint: &str) -> Failure {
    let message = format!("cannot apply {}: {what}; no service was stopped", plan.tree.id);
    Failure::new(code, hide(&plan.secrets, &message)).hint(hint)
}

fn refusal_of_program(plan: &Plan, worker: &WorkerPlan, error: &SpawnError) -> Failure {
    let what = describe_program(worker, error);
    if plan.failover.is_none() {
        return refusal(
            plan,
            Code::Failed,
            &what,
            "correct the tree file or install what is missing, and apply again",
        );
    }

    // Scripts know this case by its own exit code. All others share theirs with a failed start.
    let is_invalid = plan.before_apply.is_empty()
        && !plan.workers.iter().any(WorkerPlan::is_step)
        && worker.container.is_none()
        && matches!(error, SpawnError::NotFound { .. } | SpawnError::NotExecutable { .. });
    let hint = "install the program on every node of the group, or name it in `files` so that apply -H copies it";
    refusal(plan, if is_invalid { Code::Config } else { Code::Failed }, &what, hint)
}

fn refusal_of_image(plan: &Plan, worker: &WorkerPlan, image: &Image, why: &str) -> Failure {
    let hint = "correct the name of the image, or pull or build it, and apply again";
    refusal(plan, Code::Failed, &describe_image(worker, image, why), hint)
}

impl Proposal {
    /// Returns whether its programs are checked. `supervisorctl` starts whatever it is given, as
    /// supervisord does.
    fn has_checked_programs(&self) -> bool {
        self.purpose == Purpose::Files && !self.skips_trials && !self.is_joined
    }
}

impl Applier<'_> {
    /// Decides what is examined for a proposal and for its dry run, and looks for the programs.
    async fn replacements(
        &self,
        proposal: &Proposal,
        forecast: &Forecast,
    ) -> Result<Vec<Replacement>, Refused> {
        let view = self.runtime.states();
        let plan = proposal.plan.clone();
        let restarted =
            forecast.paths.iter().filter(|it| it.what == What::Restart && !it.supervisor);
        let running =
            restarted.filter(|it| view.row(&it.path).is_some_and(|row| is_at_risk(&row, it)));
        // The value is whether the service is an instance of a template.
        let running: HashMap<&str, bool> = running
            .map(|it| {
                let planned = ChildPath::new(&it.path).planned();
                (planned, planned != it.path)
            })
            .collect();
        if running.is_empty() {
            return Ok(Vec::new());
        }

        let providers = Providers::find(proposal, forecast, &view);
        let one_shots = awaited_one_shots(proposal, forecast, &running);
        let mut replacements = Vec::new();
        for (at, worker) in plan.workers.iter().enumerate() {
            let is_examined = if worker.oneshot {
                one_shots.contains(&*worker.path)
                    && !view.row(&worker.path).is_some_and(|row| is_failing(&row))
            } else {
                // The instances of a template may need arguments.
                let is_known =
                    |&is_instance: &bool| !is_instance || instantiate(worker, &[]).is_ok();
                running.get(&*worker.path).is_some_and(is_known)
            };
            let has_own_program =
                !worker.command.is_empty() && worker.unit.is_none() && worker.mount.is_none();
            if is_examined && has_own_program {
                let provider = providers.provider_of(worker).map(str::to_owned);
                replacements.push(Replacement { at, provider, error: None, image: None });
            }
        }

        let examined = spawn_blocking(move || {
            examine(&plan, &mut replacements);
            replacements
        });
        examined.await.map_err(|_| Refused::Closed)
    }

    /// Fails if the change `id` would replace a running service with one that cannot start. It
    /// pulls the images that the starts would pull, unless that holds up a later change, such
    /// as a rollback.
    pub(super) async fn check_programs(
        &self,
        id: u64,
        proposal: &Proposal,
        who: &Who,
    ) -> Result<(), Failure> {
        if !proposal.has_checked_programs() {
            return Ok(());
        }
        let plan = &proposal.plan;
        let forecast = self.preview(proposal, who).await?;
        let mut replacements = self.replacements(proposal, &forecast).await?;
        replacements.retain(|it| it.provider.is_none());

        for Replacement { at, error, .. } in &replacements {
            if let Some(error) = error {
                return Err(refusal_of_program(plan, &plan.workers[*at], error));
            }
        }

        let mut seen = HashSet::new();
        let mut abort = self.progress.abort_signal(id);
        for Replacement { at, image, .. } in &replacements {
            let Some(image) = image else { continue };
            if !seen.insert(&image.key) {
                continue;
            }
            let worker = &plan.workers[*at];
            let shown =
                hide(&plan.secrets, &format!("the image {} of {}", image.name, worker.path));
            self.progress.waiting_for(id, shown.clone());

            let fetch = async {
                let found = image.find(&self.runtime.os).await;
                if !matches!(found, Availability::NeedsPull) {
                    return found;
                }
                self.progress
                    .notify(id, Update::Event(notice(&plan.tree.id, format!("pulling {shown}"))));
                image.pull(&self.runtime.os).await
            };
            let availability = tokio::select! {
                availability = fetch => availability,
                _ = abort.wait_for(|is_aborted| *is_aborted) => {
                    Availability::Unavailable("the timeout of the apply has expired".to_owned())
                }
                () = self.wait_for_later_change() => {
                    let text = format!("another change is waiting, so the apply goes on without {shown}");
                    self.progress.notify(id, Update::Event(notice(&plan.tree.id, text)));
                    return Ok(());
                }
            };
            if let Availability::Unavailable(why) = availability {
                return Err(refusal_of_image(plan, worker, image, &why));
            }
        }
        Ok(())
    }

    /// Waits for [`IMAGE_GRACE`], and then until another change is waiting for its turn.
    async fn wait_for_later_change(&self) {
        tokio::time::sleep(IMAGE_GRACE).await;
        while !self.runtime.revisions().stored().has_queued_change() {
            tokio::time::sleep(QUEUE_POLL_INTERVAL).await;
        }
    }

    /// Like [`Applier::check_programs`], for a dry run. It pulls nothing, and returns a warning
    /// instead of failing if a step or a pull may help.
    pub(super) async fn preview_programs(
        &self,
        proposal: &Proposal,
        forecast: &Forecast,
    ) -> Result<Vec<FactLine>, Failure> {
        if !proposal.has_checked_programs() {
            return Ok(Vec::new());
        }
        let plan = &proposal.plan;
        let is_due = |step: &WorkerPlan| {
            forecast.paths.iter().any(|it| it.path == step.path && it.what != What::Stay)
        };
        let has_hook =
            |old: &Arc<Plan>| old.tree.id == plan.tree.id && !old.before_apply.is_empty();
        let is_prepared = proposal.steps().any(is_due)
            || !proposal.stale_steps.is_empty()
            || self.runtime.plan_headers().iter().any(has_hook);

        let mut warnings = Vec::new();
        let mut known: HashMap<Vec<String>, Availability> = HashMap::new();
        for Replacement { at, provider, error, image } in
            self.replacements(proposal, forecast).await?
        {
            let worker = &plan.workers[at];
            let may_appear = provider.is_some() || is_prepared;
            let unless = |what: String| match &provider {
                Some(provider) => format!(
                    "{what}; the apply will stop services anyway, because {provider} may provide that first"
                ),
                None => format!("{what}; the apply will fail unless something provides that first"),
            };

            if let Some(error) = error {
                if !may_appear {
                    return Err(refusal_of_program(plan, worker, &error));
                }
                warnings.push(unless(describe_program(worker, &error)));
            } else if let Some(image) = image {
                let availability = match known.get(&image.key) {
                    Some(availability) => availability.clone(),
                    None => image.find(&self.runtime.os).await,
                };
                known.insert(image.key.clone(), availability.clone());
                match availability {
                    Availability::Usable => {}
                    Availability::NeedsPull => warnings.push(format!(
                        "{} needs a pull of the image {}, which the dry run has not tried",
                        worker.path, image.name
                    )),
                    Availability::Unavailable(why) if may_appear => {
                        warnings.push(unless(describe_image(worker, &image, &why)))
                    }
                    Availability::Unavailable(why) => {
                        return Err(refusal_of_image(plan, worker, &image, &why));
                    }
                }
            }
        }
        Ok(warnings.iter().map(|text| notice(&plan.tree.id, hide(&plan.secrets, text))).collect())
    }
}
