//! The dispatcher's part of an apply: it assigns keys to the new plan, previews the changes, saves
//! the configuration and hands the plan to the engine.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use tokio::sync::oneshot;
use woodward_engine::Input as EngineInput;
use woodward_engine::forecast::Stranding;
use woodward_engine::trial::Trial;
use woodward_engine::view::State;
use woodward_engine::{Apply, Event, Gen, Key, Outlook, PathId, Prospect, Reply, Verb, spec};
use woodward_host::record::format::is_within;
use woodward_model::plan::ChildPath;
use woodward_model::plan::diff::{self, Change, Effect};
use woodward_model::plan::{Plan, WorkerPlan, instantiate, outline};

use super::super::Who;
use super::super::apply::{
    ApplyResponse, Changed, Forecast, PathForecast, Proposal, Purpose, Refused, Reload, Waits,
    What, applied_event, digest, limit_event,
};
use super::super::changes::machine::Revision;
use super::{Dispatcher, ReplyChannel, ShutdownState};
use crate::hosts::groups::GroupEvent;
use crate::plans::running_plan::{RunningPlan, WorkerRef};
use crate::plans::set::LimitChange;
use crate::plans::table::KeyedPlan;
use crate::recovery::applied::{Applied, Source};

/// A running instance of a template, with its plan under the new template.
pub(super) struct ReplannedInstance {
    path: String,
    key: Key,
    plan: WorkerPlan,
    is_same: bool,
}

impl Dispatcher {
    /// Applies or previews a proposal, and sends the response.
    pub(super) fn apply(
        &mut self,
        proposal: Proposal,
        dry: bool,
        who: Who,
        answer: oneshot::Sender<ApplyResponse>,
    ) {
        let verdict = self.try_to_apply(proposal, dry, who);
        // The client may have disconnected.
        let _ = answer.send(verdict);
    }

    fn try_to_apply(&mut self, proposal: Proposal, dry: bool, who: Who) -> ApplyResponse {
        let has_checked_files = proposal.has_checked_files();
        let Proposal {
            plan,
            source,
            options,
            overrides,
            limit_changes,
            purpose,
            skips_trials,
            mut already_run,
            not_run,
            expected,
            revision,
            explains_waits,
            outdated_credentials,
            ..
        } = proposal;

        let id = plan.tree.id.to_string();
        let is_new = !self.configuration.plans.load().iter().any(|plan| *plan.id() == *id);
        if is_new && self.trees.shutdown != ShutdownState::NotRequested {
            return Err(Refused::Closed);
        }
        if !is_new && self.is_group(&id) != plan.failover.is_some() {
            let why = "[failover] cannot be added to or removed from a running tree";
            return Err(Refused::Broken(format!("cannot apply {id}: {why}; nothing was changed")));
        }

        // A restart helps these services only if the files on disk are those of the new plan.
        let with_other_files =
            if has_checked_files { self.running_other_files() } else { Vec::new() };
        // A service that has restarted since the comparison has read its credentials again.
        let with_old_credentials: Vec<String> = outdated_credentials
            .into_iter()
            .filter_map(|(path, generation)| self.live.contains_key(&generation).then_some(path))
            .collect();
        let outdated = [&with_other_files[..], &with_old_credentials[..]].concat();
        let to_reload: HashSet<&str> =
            outdated.iter().map(|it| ChildPath::new(it).planned()).collect();

        let instances = self.replan_instances(&plan, purpose, &outdated)?;
        let running = Arc::new(RunningPlan::new((*plan).clone()));
        // A new key makes the engine retry what the last apply has parked, since the fix may be
        // outside the tree file.
        let corrected = self.corrected_services(&plan);
        // An apply runs a step again whose last run has failed, even if that was at the start.
        let is_failed_step = |worker: &WorkerRef| {
            purpose == Purpose::Files && worker.apply_first && self.is_parked(&worker.path)
        };
        let is_retried = |worker: &WorkerRef| {
            !skips_trials
                && purpose != Purpose::Set
                && (self.awaits_another_attempt(&worker.path)
                    || corrected.contains(&*worker.path)
                    || is_failed_step(worker))
        };
        let renewal = self.table.assign_keys(running, |worker| {
            self.waits_for_old_probe(worker)
                || is_retried(worker)
                || to_reload.contains(&*worker.path)
        });

        // A placeholder is enough for the preview, which only checks whether the keys differ.
        let placeholder = Key(u32::MAX);
        let changed = || instances.iter().filter(|instance| !instance.is_same);
        let apply = Apply {
            tree: renewal.tree(),
            instances: changed().map(|i| (i.key, placeholder)).collect(),
        };
        if purpose == Purpose::Files && !is_new && !skips_trials {
            self.refuse_stranding(&plan, &apply)?;
        }
        let waits = if explains_waits {
            self.engine.foresee_waits(&id, &apply, &already_run)
        } else {
            Vec::new()
        };
        let waits: Vec<Waits> = waits.into_iter().map(Waits::from).collect();
        let prospects = self.foresee(&id, &plan, apply, is_new)?;

        let mut forecast = self.forecast(&id, &plan, &instances, prospects);
        add_reason(&mut forecast, &with_other_files, "files");
        add_reason(&mut forecast, &with_old_credentials, "credentials");
        // The digest is checked in the same turn as the change is made, so nothing can come between
        // them.
        forecast.digest = digest::check_tree(expected.as_deref(), dry, || {
            self.digest(&forecast, Some((&*plan, &source)))
        })?;
        if dry {
            return Ok((Reload { forecast, done: None }, waits));
        }

        let mut applied = (*self.configuration.applied.load_full()).clone();
        if let Some(set) = overrides {
            applied.set_overrides(&source.file, set);
        }
        applied.store_tree(source, &options);
        self.mark_services(&mut applied, &id, &forecast, has_checked_files);
        self.mark_reruns(&mut applied, &forecast, &already_run);
        // A new limit deploys nothing, so a halted rolling restart stays halted.
        let is_deploy = purpose != Purpose::Set;
        for (path, other) in &mut applied.other_files {
            if is_deploy && is_within(path, &id) {
                other.holds_roll = false;
            }
        }
        // supervisord needs no free space for a reload.
        if self.record.drop_in().is_some() {
            applied.keep_or_discard()?;
        } else {
            applied.keep()?;
        }
        self.configuration.applied.store(Arc::new(applied));
        if is_deploy {
            self.forget_roll_holders(&forecast);
        }

        self.requests.requester = Some(who);
        if purpose == Purpose::Undo {
            // These would go on waiting, and hold back the services that the undo has to restore.
            let never_ran = |path: &&String| {
                self.engine
                    .find(path)
                    .is_some_and(|id| self.engine.awaits_service_after_success(id))
            };
            already_run.extend(plan.workers.iter().map(|it| &it.path).filter(never_ran).cloned());
        }
        let trials = expected_trials(&plan, is_new, not_run, already_run);

        self.step_engine(EngineInput::UseTrials { tree: (*id).into(), enabled: !skips_trials });
        self.step_engine(EngineInput::ExpectTrials(trials));
        let done =
            self.switch_to_plan(renewal, instances, &forecast, revision.as_ref(), limit_changes);
        self.step_engine(EngineInput::ExpectTrials(Vec::new()));
        Ok((Reload { forecast, done: Some(done) }, waits))
    }

    /// Refuses an apply that would stop a running service for a one-shot that cannot run.
    fn refuse_stranding(&self, plan: &Plan, apply: &Apply) -> Result<(), Refused> {
        if !plan.workers.iter().any(|worker| worker.oneshot) {
            return Ok(());
        }

        // These run before anything is stopped, and wait for no service.
        let early = plan.workers.iter().filter(|worker| worker.apply_first);
        let early: Vec<String> = early.map(|worker| worker.path.clone()).collect();
        let id = &*plan.tree.id;
        let Some(Stranding { service, oneshot, blocker }) =
            self.engine.foresee_stranding(woodward_host::os::clock::now(), id, apply, &early)
        else {
            return Ok(());
        };

        let (why, hint) = if blocker == oneshot {
            ("has failed".to_owned(), format!("run woodward start {oneshot}, and apply again"))
        } else {
            (
                format!("waits for {blocker}, which has failed"),
                format!(
                    "repair {blocker} or run woodward stop {blocker}, or list {oneshot} before it, and apply again"
                ),
            )
        };
        Err(Refused::Broken(format!(
            "cannot apply {id}: {service} would stop and stay down, because the one-shot {oneshot} {why}; nothing was changed\nhint: {hint}"
        )))
    }

    /// Returns the engine's preview of what an apply does to each path of the tree `id`.
    fn foresee(
        &self,
        id: &str,
        plan: &Plan,
        apply: Apply,
        is_new: bool,
    ) -> Result<Vec<Prospect>, Refused> {
        match self.engine.foresee(id, &apply) {
            Ok(prospects) => Ok(prospects),
            // The cluster decides whether a new group starts here.
            Err(_) if is_new && plan.failover.is_some() => Ok(Vec::new()),
            Err(_) if is_new => Ok(self.engine.foresee_addition(apply.tree)),
            // The group is not active here, so the apply affects no process on this node.
            Err(_) if self.is_inactive_group(id) => Ok(Vec::new()),
            Err(kind) => Err(Refused::Broken(format!(
                "cannot apply {id}: {}; nothing was changed",
                kind.clause()
            ))),
        }
    }

    /// Notes in `applied` which running services of the tree `id` an apply makes outdated or
    /// current, and drops the marks of generations that have exited.
    fn mark_services(
        &self,
        applied: &mut Applied,
        id: &str,
        forecast: &Forecast,
        has_checked_files: bool,
    ) {
        let is_live = |generation| self.live.contains_key(&Gen(generation));
        applied.retain_outdated(is_live);
        if has_checked_files {
            applied
                .other_files
                .retain(|path, files| !is_within(path, id) || is_live(files.generation));
        }
        for path in forecast.paths.iter().filter(|path| path.generation != 0 && !path.supervisor) {
            if path.changed.iter().any(|changed| changed.change.effect == Effect::Restart) {
                self.mark_outdated(applied, &path.path, path.generation);
            } else if path.what == What::Stay && self.is_plan_known(path) {
                applied.mark_current(&path.path, path.generation);
            }
        }
    }

    /// Returns the digest of replacing the running tree with `new`, or of removing it.
    pub(super) fn digest(&self, forecast: &Forecast, new: Option<(&Plan, &Source)>) -> String {
        let plans = self.configuration.plans.load();
        let applied = self.configuration.applied.load();
        let version =
            plans.iter().find(|plan| plan.id() == forecast.tree).map(|plan| plan.header().version);
        let source = applied.sources().iter().find(|source| source.id == forecast.tree);
        digest::of_tree(forecast, version.zip(source), new)
    }

    /// Switches to the new plan and hands it to the engine. Returns a receiver for the engine's
    /// reply.
    fn switch_to_plan(
        &mut self,
        renewal: KeyedPlan,
        instances: Vec<ReplannedInstance>,
        forecast: &Forecast,
        revision: Option<&Revision>,
        limit_changes: Option<Vec<LimitChange>>,
    ) -> oneshot::Receiver<Reply> {
        let plan = renewal.plan().clone();
        let tree = renewal.tree();
        let id: Box<str> = tree.id.clone();
        self.table.commit(renewal);

        let mut keys = Vec::new();
        for ReplannedInstance { key, plan, is_same, path } in instances {
            if is_same {
                self.table.replan_instance(key, plan);
                continue;
            }

            let args =
                self.table.worker(key).map(|entry| entry.arguments.to_vec()).unwrap_or_default();
            let above = path.rsplit_once('/').map_or("", |(above, _)| above);
            let template = self.table.template(above).map(|(key, _)| key);
            if let Some(new) = template.and_then(|t| self.table.add_instance(t, plan, args.clone()))
            {
                keys.push((key, new));
            }
        }

        let plans = self.configuration.plans.load_full();
        let is_new = !plans.iter().any(|old| *old.id() == *id);
        let replace =
            |old: &Arc<RunningPlan>| if *old.id() == *id { plan.clone() } else { old.clone() };
        let mut new_plans: Vec<_> = plans.iter().map(replace).collect();
        if is_new {
            new_plans.push(plan.clone());
        }
        self.configuration.plans.store(Arc::new(new_plans));
        self.configuration.restart_reasons = restart_reasons(forecast);

        let who = self.requests.requester.clone().unwrap_or_default();
        if let Some(changes) = &limit_changes {
            for change in changes {
                self.record.fact(limit_event(change, &who));
            }
        } else {
            self.record.fact(applied_event(&id, &forecast.count(), revision, &who));
        }
        self.replan_live(&id);
        if self.is_group(&id) {
            self.groups.report(&id, 0, GroupEvent::Replanned);
        }

        let (answer, done) = oneshot::channel();
        if self.is_inactive_group(&id) {
            // The client may have disconnected.
            let _ = answer.send(Reply::Ok);
            return done;
        }

        if is_new {
            self.saved_changed();
        }
        let request = self.requests.register(ReplyChannel::Plain(answer));
        let verb = if is_new {
            Verb::AddTree(Box::new(tree))
        } else {
            Verb::Apply(Box::new(Apply { tree, instances: keys }))
        };
        self.feed_engine(Event::Request { id: request, path: id, verb });

        // An apply that stops children changes the order only afterwards.
        self.save_stop_order();
        self.stop_order.invalidate();
        done
    }

    /// Passes the changes that need no restart to the running generations. The health monitor picks
    /// up its own changes from the changed rows.
    fn replan_live(&mut self, id: &str) {
        let table = &self.table;
        for live in self.live.values().filter(|live| is_within(&live.worker.child.path, id)) {
            let Some(entry) = table.worker(live.key) else { continue };
            let before = live.worker.plan();
            live.worker.set_shutdown(entry.shutdown);
            if !before.ptr_eq(&entry.plan) {
                live.worker.replan(entry.plan.clone());
                if before.resources != entry.plan.resources {
                    live.worker.update_limits();
                }
            }
        }
        let with_busy = self
            .live
            .iter()
            .filter(|(_, live)| live.worker.plan().busy.is_some())
            .map(|(it, _)| *it);
        for generation in with_busy.chain(self.busy.generations()).collect::<Vec<_>>() {
            self.watch_busy(generation);
        }
    }

    /// Marks a generation as outdated if it starts with an earlier plan, because the apply has not
    /// reached its supervisor yet.
    pub(super) fn note_if_outdated(&mut self, generation: Gen, path: PathId, key: Key) {
        if self.configuration.restart_reasons.is_empty() {
            return;
        }
        let path = self.engine.path(path);
        let planned = self.table.find(&path).filter(|planned| *planned != key);
        // An earlier key that no process was using resolves to the current plan.
        let plans =
            planned.and_then(|planned| self.table.worker(key).zip(self.table.worker(planned)));
        if plans.is_some_and(|(its, now)| {
            !woodward_model::plan::diff::is_same(&its.plan.to_plan(), &now.plan.to_plan())
        }) {
            let mut applied = (*self.configuration.applied.load_full()).clone();
            applied.mark_outdated(&path, generation.0);
            if let Err(error) = applied.keep() {
                let text = format!(
                    "cannot record that it still runs with its previous configuration: {error}"
                );
                self.report_unsaved(&path, generation, text);
            }
            self.configuration.applied.store(Arc::new(applied));
        }
    }

    /// Returns whether this daemon knows which plan a running service was started with. For an
    /// outdated service that it has adopted, it knows only that the service is outdated.
    fn is_plan_known(&self, path: &PathForecast) -> bool {
        self.live
            .get(&Gen(path.generation))
            .is_some_and(|live| self.table.is_key_of_path(&path.path, live.key))
    }

    /// Returns whether a child or one of its supervisors is parked.
    pub(super) fn is_parked(&self, path: &str) -> bool {
        let mut rows = ChildPath::new(path)
            .with_ancestors()
            .filter_map(|it| self.engine.row(self.engine.find(it)?));
        rows.any(|row| row.state == State::Parked)
    }

    /// Returns the parked services that `plan` changes in any way. No process has to stop for them,
    /// so even a key that needs no restart counts.
    fn corrected_services<'p>(&self, plan: &'p Plan) -> HashSet<&'p str> {
        let parked: Vec<&WorkerPlan> =
            plan.workers.iter().filter(|it| self.is_parked(&it.path)).collect();
        if parked.is_empty() {
            return HashSet::new();
        }

        let old = self
            .configuration
            .plans
            .load()
            .iter()
            .find(|old| *old.id() == *plan.tree.id)
            .map(|it| it.tree());
        let before = old.as_ref().map(specs).unwrap_or_default();
        let after = specs(&plan.tree);
        let is_changed = |new: &&WorkerPlan| {
            let entry = self.table.find(&new.path).and_then(|key| self.table.worker(key));
            let specs = before.get(&new.path).zip(after.get(&new.path));
            entry.is_some_and(|old| !diff::worker(&old.plan.to_plan(), new).is_empty())
                || specs.is_some_and(|(old, new)| !spec_changes(old, new).is_empty())
        };
        parked.into_iter().filter(is_changed).map(|worker| worker.path.as_str()).collect()
    }

    /// Returns whether a service has failed the trial of an apply, and no operator keeps it down.
    /// A new key would not start a stopped service, and would erase its failure.
    fn awaits_another_attempt(&self, path: &str) -> bool {
        self.engine
            .find(path)
            .is_some_and(|id| self.engine.has_failed_trial(id) && self.engine.is_unfinished(id))
    }

    /// Returns whether a service must restart because it is still waiting for a readiness condition
    /// that has changed.
    fn waits_for_old_probe(&self, worker: &WorkerRef) -> bool {
        let row = self.engine.find(&worker.path).and_then(|id| self.engine.row(id));
        row.is_some_and(|row| {
            let plan = row.key.and_then(|key| self.table.worker(key)).map(|entry| &entry.plan);
            row.state == State::Starting
                && plan.is_some_and(|plan| plan.ready_probe() != worker.ready_probe())
        })
    }

    /// Instantiates the new templates for each running instance that has its own arguments. The
    /// instances in `to_reload` are restarted even if they are unchanged.
    fn replan_instances(
        &self,
        plan: &Plan,
        purpose: Purpose,
        to_reload: &[String],
    ) -> Result<Vec<ReplannedInstance>, Refused> {
        let templates: HashMap<&str, &WorkerPlan> =
            plan.workers.iter().map(|worker| (worker.path.as_str(), worker)).collect();
        let mut instances = Vec::new();
        for row in self.engine.rows() {
            let path = self.engine.path(row.path);
            let Some((template, _)) = path.split_once('#') else { continue };
            if !is_within(template, &plan.tree.id) {
                continue;
            }
            let Some(key) = row.key else { continue };
            let Some(entry) = self.table.worker(key) else { continue };
            let Some(new) = templates.get(template) else { continue };
            // An instance without its own arguments runs the template's plan.
            if self.table.is_key_of_path(template, key) {
                continue;
            }
            let plan = instantiate(new, &entry.arguments)
                .map_err(|why| Refused::Instance { path: path.clone(), why })?;
            let is_corrected = row.state == State::Parked
                && !diff::worker(&entry.plan.to_plan(), &plan).is_empty();
            let is_retried =
                purpose != Purpose::Set && (is_corrected || self.engine.has_failed_trial(row.path));
            let is_same = !is_retried
                && !to_reload.contains(&path)
                && diff::is_same(&entry.plan.to_plan(), &plan);
            instances.push(ReplannedInstance { path, key, plan, is_same });
        }
        Ok(instances)
    }

    /// Combines the engine's preview of each path with the keys that have changed.
    pub(super) fn forecast(
        &self,
        id: &str,
        plan: &Plan,
        instances: &[ReplannedInstance],
        prospects: Vec<Prospect>,
    ) -> Forecast {
        let plans = self.configuration.plans.load();
        let old = plans.iter().find(|plan| *plan.id() == *id);
        let head = old.map(|plan| plan.header());
        let old = old.map(|plan| plan.tree());
        let before = old.as_ref().map(specs).unwrap_or_default();
        let after = specs(&plan.tree);
        let workers: HashMap<&str, &WorkerPlan> =
            plan.workers.iter().map(|worker| (worker.path.as_str(), worker)).collect();
        let made: HashMap<&str, &WorkerPlan> =
            instances.iter().map(|instance| (instance.path.as_str(), &instance.plan)).collect();

        let paths = prospects.into_iter().map(|prospect| {
            let path = prospect.path;
            let planned = ChildPath::new(&path).planned();

            let mut changes = Vec::new();
            if let Some(entry) = prospect.key.and_then(|key| self.table.worker(key))
                && let Some(new) = made.get(&*path).or_else(|| workers.get(planned))
            {
                changes.extend(diff::worker(&entry.plan.to_plan(), new));
            }
            if let (Some(old), Some(new)) = (before.get(planned), after.get(planned)) {
                changes.extend(spec_changes(old, new));
            }
            if let Some(old) = &head
                && !workers.contains_key(planned)
            {
                changes.extend(diff::non_engine_keys(old, plan, planned));
            }

            let (what, with) = match prospect.what {
                Outlook::Stays => (What::Stay, None),
                Outlook::Restarts(with) => (What::Restart, with),
                Outlook::Starts => (What::Start, None),
                Outlook::Stops => (What::Stop, None),
            };
            if matches!(what, What::Start | What::Stop) {
                changes.clear();
            }

            let changed =
                changes.into_iter().map(|change| Changed { place: None, change }).collect();
            let is_worker = workers.contains_key(planned) || prospect.key.is_some();
            PathForecast {
                supervisor: !is_worker,
                path,
                what,
                with,
                changed,
                values: Vec::new(),
                generation: prospect.generation.0,
                in_turn: prospect.in_turn,
            }
        });

        Forecast::new(id.to_owned(), paths.collect())
    }
}

/// Returns the paths whose next start belongs to an apply.
fn expected_trials(
    plan: &Plan,
    is_new: bool,
    not_run: Vec<String>,
    already_run: Vec<String>,
) -> Vec<(String, Trial)> {
    let mut trials = Vec::new();
    // The cluster decides whether a new group starts here.
    if is_new && plan.failover.is_none() {
        trials.extend(plan.workers.iter().map(|worker| (worker.path.clone(), Trial::Next)));
    }
    trials.extend(not_run.into_iter().map(|path| (path, Trial::Next)));
    trials.extend(already_run.into_iter().map(|path| (path, Trial::AlreadyRun)));
    trials
}

/// Gives `key` as the reason for the restart of these services, although its value is unchanged.
fn add_reason(forecast: &mut Forecast, services: &[String], key: &str) {
    let services: HashSet<&String> = services.iter().collect();
    for path in forecast.paths.iter_mut().filter(|it| it.what == What::Restart) {
        let has_reason = path.changed.iter().any(|it| it.change.key == key);
        if !has_reason && services.contains(&path.path) {
            let change = Change { key: key.to_owned(), effect: Effect::Restart };
            path.changed.push(Changed { change, place: None });
        }
    }
}

/// Returns the changed keys that cause a restart, for each path that has such keys.
fn restart_reasons(forecast: &Forecast) -> HashMap<String, Vec<String>> {
    let mut reasons = HashMap::new();
    for path in &forecast.paths {
        let changes = path.changed.iter().map(|changed| &changed.change);
        let restarting = changes.filter(|change| change.effect == Effect::Restart);
        let keys: Vec<String> = restarting.map(|change| change.key.clone()).collect();
        if !keys.is_empty() {
            reasons.insert(path.path.clone(), keys);
        }
    }
    reasons
}

/// The engine's specification of a root or of a child.
enum Spec<'p> {
    Root(&'p spec::Tree),
    Child(&'p spec::Child),
}

fn specs(tree: &spec::Tree) -> BTreeMap<String, Spec<'_>> {
    let mut all = BTreeMap::from([(tree.id.to_string(), Spec::Root(tree))]);
    all.extend(
        outline::children_by_path(tree).into_iter().map(|(path, child)| (path, Spec::Child(child))),
    );
    all
}

fn spec_changes(old: &Spec<'_>, new: &Spec<'_>) -> Vec<Change> {
    match (old, new) {
        (Spec::Root(old), Spec::Root(new)) => {
            let mut changes = diff::supervisor(&old.root, &new.root);
            if old.shutdown != new.shutdown {
                changes.push(Change { key: "shutdown".to_owned(), effect: Effect::Now });
            }
            changes
        }
        (Spec::Child(old), Spec::Child(new)) => diff::child(old, new),
        _ => Vec::new(),
    }
}
