//! Applies a new plan to a running tree.
//!
//! The client supplies only a file name and variables. The daemon reads the file as its own user, with the
//! environment and host name that `woodward run` started with. Earlier variables stay in effect unless they
//! are given again. SIGHUP, and `woodward apply` without a file, reread every tree from the file it was last
//! read from.
//!
//! An apply is all or nothing. A file is fully read and validated, also against the other trees, before the
//! dispatcher sees it. The dispatcher then saves a copy ([`super::applied`]) and hands the plan to the
//! engine.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use woodward_engine::{Reply, Verb};

use super::applied::{Applied, Source};
use super::inbox::{ApplyStep, Input};
use super::set::{self, Set};
use super::values::{self, ChangedValue};
use super::{Handle, Who, apply_first, command};
use crate::diagnostic::Severity;
use crate::input::{READ_TIMEOUT, hang};
use crate::plan::diff::{self, Change};
use crate::plan::{Plan, sockets};
use crate::tree::{self, Options, WrittenKey};

/// The timeout of a `before_apply` or `before_move` command. It is long because a snapshot of large data
/// takes time.
pub(crate) const HOOK_TIMEOUT: Duration = Duration::from_secs(600);

/// The change to apply.
#[derive(Clone, Debug, PartialEq)]
pub enum Wanted {
    /// A tree file and additional variables. `None` rereads every tree from the file it was last read from.
    File(Option<PathBuf>, Vec<(String, String)>),
    /// An undo, which restores the configuration from before the last apply.
    Before,
    /// New resource limits for one service.
    Set(Set),
}

/// A tree that has been read and validated, and is ready to be applied.
#[derive(Clone)]
pub(super) struct Proposal {
    pub(super) plan: Arc<Plan>,
    pub(super) source: Source,
    pub(super) options: Options,
    /// The keys that its files set for each path.
    written: Arc<Vec<WrittenKey>>,
    /// `Some` if the runtime overrides change. The inner `None` reverts to the file on disk.
    pub(super) overrides: Option<Option<String>>,
    pub(super) purpose: Purpose,
    pub(super) novelty: Novelty,
    /// One-shots with `apply_first` that the engine is not to run.
    pub(super) already_run: Vec<String>,
}

/// Why a tree was read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Files,
    Undo,
    Set,
}

/// Whether a proposal changes its tree. An undo restores the state before the first change among those applied together.
#[derive(Clone, Copy)]
pub(super) enum Novelty {
    None,
    First,
    Further,
}

impl Proposal {
    fn new(
        plan: Plan,
        source: Source,
        options: Options,
        written: Vec<WrittenKey>,
        purpose: Purpose,
    ) -> Proposal {
        let (plan, written) = (Arc::new(plan), Arc::new(written));
        Proposal {
            plan,
            source,
            options,
            written,
            overrides: None,
            purpose,
            novelty: Novelty::None,
            already_run: Vec::new(),
        }
    }

    /// Returns whether the proposal changes anything. Rereading an unchanged tree, as on a SIGHUP for log
    /// rotation, must not overwrite the undo state.
    fn changes_anything(&self, applied: &Applied, running: &[Arc<Plan>]) -> bool {
        let Some(old) = running.iter().find(|old| old.tree.id == self.plan.tree.id) else { return true };
        let (before, after) = (&old.workers, &self.plan.workers);
        !self.has_same_input(applied, old)
            || before.len() != after.len()
            || before.iter().zip(after).any(|(old, new)| !diff::worker(old, new).is_empty())
    }

    /// Returns whether the files and variables are identical to those of the running plan.
    fn has_same_input(&self, applied: &Applied, running: &Plan) -> bool {
        let source = applied.sources().iter().find(|source| source.id == self.source.id);
        running.version == self.plan.version && source.is_some_and(|source| source.vars == self.source.vars)
    }
}

/// The reason why an apply was refused.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// The dispatcher is not available.
    #[error("cannot apply: the daemon is stopping")]
    Closed,
    /// The change is invalid. For errors in a file, the text has every diagnostic with its location.
    #[error("{0}")]
    Broken(String),
    /// No tree with this ID is running, and it cannot be added.
    #[error(
        "cannot apply {file}: no tree {id} runs here, and a renamed tree, a failover group or a subtree cannot be added"
    )]
    NotRunning {
        /// The tree file.
        file: String,
        /// The ID of the tree in that file.
        id: String,
        /// The IDs of the running trees.
        running: Vec<String>,
    },
    /// The arguments of a running instance do not fit the new template.
    #[error("cannot apply: {path}: {why}")]
    Instance {
        /// The path of the instance.
        path: String,
        /// What is wrong with its arguments.
        why: String,
    },
    /// A `before_apply` command or a one-shot with `apply_first` failed.
    #[error("cannot apply {tree}: `{command}` failed before the apply: {why}; nothing was changed")]
    Hook {
        /// The ID of the tree.
        tree: String,
        /// The command, or the path of the one-shot.
        command: String,
        /// How the command or one-shot failed.
        why: String,
    },
    /// There is no earlier configuration to restore.
    #[error("cannot undo: nothing was applied that could be undone")]
    NothingBefore,
    /// The limits of a service could not be changed or saved.
    #[error("cannot set {path}: {why}")]
    NotSet {
        /// The path of the service.
        path: String,
        /// The reason for the failure.
        why: String,
    },
    /// The copy of the tree files could not be saved in the run state.
    #[error("cannot apply: cannot save a copy of the tree files: {0}")]
    NotKept(#[from] std::io::Error),
}

/// A preview of an apply: what happens to each child of a tree.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Forecast {
    /// The ID of the tree.
    pub tree: String,
    /// Every path of the tree, with removed paths last.
    pub paths: Vec<PathForecast>,
}

impl Forecast {
    /// Returns a summary such as `stay 11, restart 2, start 1, stop 0`. It counts services, not supervisors.
    pub fn count(&self) -> String {
        let words = What::ALL.map(|what| format!("{what} {}", self.number(what)));
        words.join(", ")
    }

    /// Returns the number of services with this outcome.
    pub fn number(&self, what: What) -> usize {
        self.paths.iter().filter(|path| !path.supervisor && path.what == what).count()
    }
}

/// What an apply does to one path.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PathForecast {
    /// The full path.
    pub path: String,
    /// Whether the path is a supervisor.
    pub supervisor: bool,
    /// The action that is taken.
    pub what: What,
    /// For a restart that is caused by another child, the path of that child.
    pub with: Option<String>,
    /// The keys of the tree file that have changed.
    pub changed: Vec<Changed>,
    /// The old and new values of the keys that have changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<ChangedValue>,
    /// The running generation, or 0 if there is none.
    pub generation: u64,
    /// Whether the restart is a rolling one, which waits until equivalent siblings are ready to keep serving.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_turn: bool,
}

/// The action that an apply takes for a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum What {
    /// The child is left as it is.
    Stay,
    /// The child is stopped and started again.
    Restart,
    /// The child is started.
    Start,
    /// The child is stopped and removed from the plan.
    Stop,
}

impl What {
    /// All actions, in the order in which they are shown.
    pub const ALL: [What; 4] = [What::Stay, What::Restart, What::Start, What::Stop];
}

impl fmt::Display for What {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            What::Stay => "stay",
            What::Restart => "restart",
            What::Start => "start",
            What::Stop => "stop",
        })
    }
}

/// A key of the tree file that has changed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Changed {
    /// The key, and when its change takes effect.
    #[serde(flatten)]
    pub change: Change,
    /// The key's location, such as `acs.toml:12`, if it is written in a file.
    pub place: Option<String>,
}

/// The dispatcher's response to a proposal: the preview and, unless it is a dry run, a receiver for its
/// completion.
pub(super) type ApplyResponse = Result<(Forecast, Option<oneshot::Receiver<Reply>>), Refused>;

/// An apply that is in progress for one tree.
pub struct Reload {
    /// What the apply does.
    pub forecast: Forecast,
    /// Receives the engine's reply when everything has been started. It is `None` for a dry run.
    pub done: Option<oneshot::Receiver<Reply>>,
}

impl Handle {
    /// Applies `file`, or rereads every tree if it is `None`. With `dry`, it only reports what would happen.
    pub async fn apply(
        &self,
        file: Option<PathBuf>,
        vars: Vec<(String, String)>,
        dry: bool,
        who: Who,
    ) -> Result<Vec<Reload>, Refused> {
        self.change(Wanted::File(file, vars), dry, who).await
    }

    /// Like [`Handle::apply`], but for any kind of change.
    pub async fn change(&self, wanted: Wanted, dry: bool, who: Who) -> Result<Vec<Reload>, Refused> {
        if !dry && matches!(wanted, Wanted::File(..)) {
            // logrotate and operators send SIGHUP to make woodward reopen its log files.
            self.record().look_at_files();
        }
        // Applies must not overlap, because each one is compared with the running plans.
        let _turn = self.apply_lock.lock().await;
        self.change_locked(wanted, dry, who).await
    }

    /// Undoes the last apply, provided that it changed one of these trees.
    #[cfg(feature = "full")]
    pub(crate) async fn roll_back(&self, trees: &[String], who: Who) -> Result<Vec<Reload>, Refused> {
        let _turn = self.apply_lock.lock().await;
        if !trees.iter().any(|tree| self.applied.load().can_undo(tree)) {
            return Err(Refused::Broken(format!(
                "cannot undo: the last change was not to {}",
                trees.join(", ")
            )));
        }
        self.change_locked(Wanted::Before, false, who).await
    }

    /// Returns the paths of a tree that an apply has started and that have not come up.
    #[cfg(feature = "full")]
    pub(crate) async fn unfinished(&self, tree: String) -> Vec<String> {
        let (answer, answered) = oneshot::channel();
        self.inbox.post(Input::ApplyStep(Box::new(ApplyStep::Unfinished { tree, answer })));
        answered.await.unwrap_or_default()
    }

    /// Stops a tree and removes it from the daemon.
    #[cfg(feature = "full")]
    pub(crate) async fn remove_tree(&self, tree: String, dry: bool, who: Who) -> Result<Reload, Refused> {
        let _turn = self.apply_lock.lock().await;
        let applied = self.applied.load_full();
        if source_of(&applied, &tree).is_none() || applied.sources().len() == 1 {
            let why = "it is already being removed, or it is the last tree";
            return Err(Refused::Broken(format!("cannot remove {tree}: {why}")));
        }
        self.remove_tree_locked(tree, dry, who).await
    }

    /// Removes a tree. The caller holds the apply lock.
    async fn remove_tree_locked(&self, tree: String, dry: bool, who: Who) -> Result<Reload, Refused> {
        let (answer, answered) = oneshot::channel();
        let step = ApplyStep::Remove { tree: tree.clone(), dry, who: who.clone(), answer };
        self.inbox.post(Input::ApplyStep(Box::new(step)));
        let forecast = answered.await.map_err(|_| Refused::Closed)??;
        if dry {
            return Ok(Reload { forecast, done: None });
        }
        let (handle, (removed, done)) = (self.clone(), oneshot::channel());
        tokio::spawn(async move {
            // An operator may start the tree again between its stop and the moment it is forgotten.
            while handle.request(&tree, Verb::StopTree, who.clone()).await.is_ok() {
                let (answer, forgotten) = oneshot::channel();
                handle
                    .inbox
                    .post(Input::ApplyStep(Box::new(ApplyStep::Forget { tree: tree.clone(), answer })));
                if forgotten.await == Ok(true) {
                    // The client may have disconnected.
                    let _ = removed.send(Reply::Ok);
                    return;
                }
            }
        });
        Ok(Reload { forecast, done: Some(done) })
    }

    /// Reads, validates and applies a change. The caller holds the apply lock.
    async fn change_locked(&self, wanted: Wanted, dry: bool, who: Who) -> Result<Vec<Reload>, Refused> {
        self.apply_started.notify_one();
        let is_undo = wanted == Wanted::Before;
        let applied = self.applied.load_full();
        let earlier = applied.clone();
        let plans = self.plans();
        let save = match &wanted {
            Wanted::Set(set) if set.save && !dry => Some(set.path.clone()),
            _ => None,
        };
        let read = move || match &wanted {
            Wanted::File(file, vars) => read_proposals(&applied, file.as_deref(), vars, &plans),
            Wanted::Before => undo_proposals(&applied),
            Wanted::Set(set) => override_proposal(&applied, set, &plans).map(|proposal| vec![proposal]),
        };
        let mut proposals = tokio::task::spawn_blocking(read).await.map_err(|_| Refused::Closed)??;
        for id in proposals.iter().map(|proposal| &proposal.source.id) {
            if source_of(&earlier, id).is_none()
                && self.plan_headers().iter().any(|plan| *plan.tree.id == **id)
            {
                let why = "it is being removed; try again when it has stopped";
                return Err(Refused::Broken(format!("cannot apply {id}: {why}")));
            }
        }
        if is_undo && proposals.len() == earlier.sources().len() {
            let running = self.plans();
            if !proposals.iter().any(|proposal| proposal.changes_anything(&earlier, &running)) {
                return Err(Refused::NothingBefore);
            }
        }
        self.check_failover(&proposals.iter().map(|proposal| proposal.plan.clone()).collect::<Vec<_>>())?;
        if !dry && proposals.len() > 1 {
            // Preview every tree first, so that a refusal comes before any tree has changed.
            for proposal in &proposals {
                self.preview(proposal, &who).await?;
            }
        }
        if !dry && save.is_none() {
            for proposal in &proposals {
                self.run_before_apply_hooks(proposal, &who).await?;
            }
            for proposal in &mut proposals {
                proposal.already_run = self.apply_first(proposal, &who).await?;
            }
        }
        let running = self.plans();
        let mut changed = false;
        let mut reloads = Vec::new();
        // Undoing the addition of a tree removes it.
        for source in earlier.sources().iter().filter(|_| is_undo) {
            if !proposals.iter().any(|proposal| proposal.source.id == source.id) {
                reloads.push(self.remove_tree_locked(source.id.clone(), dry, who.clone()).await?);
                changed = true;
            }
        }
        for proposal in proposals {
            // The first tree of an undo restores the saved files of all trees, so the undo state must be
            // saved at that point.
            let is_news = is_undo || proposal.changes_anything(&earlier, &running);
            let novelty = match (is_news, changed) {
                (false, _) => Novelty::None,
                (true, false) => Novelty::First,
                (true, true) => Novelty::Further,
            };
            let proposal = Proposal { novelty, ..proposal };
            changed |= is_news;
            let written = proposal.written.clone();
            let old = running.iter().find(|old| old.tree.id == proposal.plan.tree.id);
            let is_as_before = old.is_some_and(|old| proposal.has_same_input(&earlier, old));
            let (answer, answered) = oneshot::channel();
            self.inbox.post(Input::Apply { proposal: Box::new(proposal), dry, who: who.clone(), answer });
            let (forecast, done) = answered.await.map_err(|_| Refused::Closed)??;
            // Reading large files is slow, so it is done in a thread, and only if they have changed.
            let applied = (!is_as_before).then(|| earlier.clone());
            let explained = tokio::task::spawn_blocking(move || {
                with_changed_values(forecast, applied.as_deref(), &written)
            });
            reloads.push(Reload { forecast: explained.await.map_err(|_| Refused::Closed)?, done });
        }
        self.finish_failover(&running).await;
        if let Some(path) = save {
            self.save_overrides(&path).await?;
        }
        Ok(reloads)
    }

    /// Runs the `before_apply` commands of the running tree, if the proposal starts, stops or restarts
    /// anything.
    async fn run_before_apply_hooks(&self, proposal: &Proposal, who: &Who) -> Result<(), Refused> {
        let plans = self.plan_headers();
        let Some(running) = plans.iter().find(|plan| plan.tree.id == proposal.plan.tree.id) else {
            return Ok(());
        };
        if running.before_apply.is_empty() {
            return Ok(());
        }
        let forecast = self.preview(proposal, who).await?;
        if forecast.paths.iter().all(|path| path.what == What::Stay) {
            return Ok(());
        }
        let done = command::run_all(&self.os, "+before_apply", &running.before_apply, HOOK_TIMEOUT).await;
        let hide = |text: String| crate::secrets::hide(&running.secrets, &text);
        done.map_err(|(command, why)| Refused::Hook {
            tree: forecast.tree,
            command: hide(command),
            why: hide(why),
        })
    }

    /// Runs the one-shots with `apply_first`, and returns their paths. An undo skips them: an old migration
    /// must not run against a newer schema, and its failure must not keep the old release down.
    async fn apply_first(&self, proposal: &Proposal, who: &Who) -> Result<Vec<String>, Refused> {
        let marked = apply_first::marked(&proposal.written);
        if marked.is_empty() || proposal.purpose == Purpose::Set {
            return Ok(Vec::new());
        }
        let due = apply_first::due(&marked, &proposal.plan, &self.preview(proposal, who).await?);
        for path in due.iter().filter(|_| proposal.purpose == Purpose::Files) {
            self.run_first(&proposal.plan, path, who).await?;
        }
        Ok(due)
    }

    /// Returns what a proposal would do, or why it would be refused.
    async fn preview(&self, proposal: &Proposal, who: &Who) -> Result<Forecast, Refused> {
        let (answer, answered) = oneshot::channel();
        let asked = Box::new(proposal.clone());
        self.inbox.post(Input::Apply { proposal: asked, dry: true, who: who.clone(), answer });
        let (forecast, _) = answered.await.map_err(|_| Refused::Closed)??;
        Ok(forecast)
    }

    /// Writes the runtime overrides of the tree that contains `path` to its layer file, so that they survive
    /// a restart of woodward.
    async fn save_overrides(&self, path: &str) -> Result<(), Refused> {
        let mut applied = (*self.applied.load_full()).clone();
        let Some(source) = source_of(&applied, path).cloned() else { return Ok(()) };
        let layer = set::layer_of(&source.file);
        // Write atomically, because a partial file on a full disk would make the tree unreadable.
        let new = layer.with_extension("new");
        let (file, text) = (layer.clone(), applied.override_layer(&source.file));
        let write = move || {
            std::fs::create_dir_all(file.parent().unwrap_or(Path::new("/")))
                .and_then(|()| std::fs::write(&new, &text))
                .and_then(|()| std::fs::rename(&new, &file))
                .inspect_err(|_| drop(std::fs::remove_file(&new)))
        };
        let written = tokio::time::timeout(READ_TIMEOUT, hang::in_background("save", &[&layer], write)).await;
        let written = written.unwrap_or_else(|_| Err(hang::timed_out()));
        written.map_err(|error| Refused::NotSet {
            path: path.to_owned(),
            why: format!(
                "the change lasts only until woodward is restarted, because {} cannot be written: {error}",
                layer.display()
            ),
        })?;
        applied.set_overrides(&source.file, None);
        applied.keep()?;
        self.applied.store(Arc::new(applied));
        Ok(())
    }

    /// Returns the limits of a service that `woodward set` has overridden, each with its value in the tree
    /// files.
    pub fn set_values(&self, path: &str) -> Vec<(String, Option<String>)> {
        let applied = self.applied.load();
        let Some(source) = source_of(&applied, path) else { return Vec::new() };
        let Some((layer, beneath)) = applied.unsaved_overrides(&source.file) else { return Vec::new() };
        let keys = set::differing(layer, beneath, path);
        if keys.is_empty() {
            return Vec::new();
        }
        let options =
            Options { vars: source.vars.clone(), ..applied.options_with_overrides(&source.file, beneath) };
        let plan = tree::load(&source.file, &options).ok().map(|(plan, _)| plan);
        let worker = plan.as_ref().and_then(|plan| plan.workers.iter().find(|worker| worker.path == path));
        let of_files = |key: &String| worker.and_then(|worker| worker.resources.text(key));
        keys.into_iter().map(|key| (key.clone(), of_files(&key))).collect()
    }
}

/// Adds the old and new value of each changed key to a preview. `applied` is the earlier configuration, or
/// `None` if the files are unchanged.
fn with_changed_values(mut forecast: Forecast, applied: Option<&Applied>, new: &[WrittenKey]) -> Forecast {
    let Some(applied) = applied else {
        values::explain(&mut forecast, new, new);
        return forecast;
    };
    let source = applied.sources().iter().find(|source| source.id == forecast.tree);
    if let Some(source) = source {
        let options = Options { vars: source.vars.clone(), ..applied.options_as_seen() };
        values::explain(&mut forecast, &tree::read(&source.file, &options).said, new);
    }
    forecast
}

/// Returns the source of the tree that contains `path`.
fn source_of<'a>(applied: &'a Applied, path: &str) -> Option<&'a Source> {
    let root = path.split('/').next()?;
    applied.sources().iter().find(|source| source.id == root)
}

/// Returns the proposals that restore every tree to its state before the last apply.
fn undo_proposals(applied: &Applied) -> Result<Vec<Proposal>, Refused> {
    let (sources, options) = applied.undo_state().ok_or(Refused::NothingBefore)?;
    let read = |source: &Source| {
        let options = Options { vars: source.vars.clone(), ..options.clone() };
        let reading = tree::read(&source.file, &options);
        let errors = || reading.diagnostics.iter().map(|said| format!("{said}\n")).collect::<String>();
        let plan = reading.plan.ok_or_else(|| Refused::Broken(errors() + "cannot undo"))?;
        let overrides = Some(applied.overrides_before_apply(&source.file).map(str::to_owned));
        Ok(Proposal {
            overrides,
            ..Proposal::new(plan, source.clone(), options, without_locations(reading.said), Purpose::Undo)
        })
    };
    sources.iter().map(read).collect()
}

/// Removes the locations from keys that were read from a saved copy, since the files on disk may differ.
fn without_locations(mut written: Vec<WrittenKey>) -> Vec<WrittenKey> {
    written.iter_mut().for_each(|written| written.place = None);
    written
}

/// Returns a proposal that changes the limits of one service and nothing else.
fn override_proposal(applied: &Applied, set: &Set, running: &[Arc<Plan>]) -> Result<Proposal, Refused> {
    let wrong = |why: String| Refused::NotSet { path: set.path.clone(), why };
    let source = source_of(applied, &set.path).ok_or_else(|| wrong("no such tree runs here".to_owned()))?;
    let layer = set::put(&applied.override_layer(&source.file), set).map_err(wrong)?;
    let options =
        Options { vars: source.vars.clone(), ..applied.options_with_overrides(&source.file, &layer) };
    let reading = tree::read(&source.file, &options);
    let error = || {
        let error = reading.diagnostics.iter().find(|said| said.severity == Severity::Error);
        error.map_or_else(String::new, |said| match &said.allowed {
            Some(allowed) => format!("{}; allowed: {allowed}", said.message),
            None => said.message.clone(),
        })
    };
    let plan = reading.plan.ok_or_else(|| wrong(error()))?;
    let old = running.iter().find(|old| old.tree.id == plan.tree.id);
    if old.is_some_and(|old| !set::reaches(old, &plan, &set.path)) {
        return Err(wrong(
            "it is generated by `each`, `include` or a template: set its limits in the tree file".to_owned(),
        ));
    }
    if old.is_some_and(|old| set::restarts(old, &plan, &set.path)) {
        return Err(wrong(
            "the cgroup controller for this limit is not available to woodward here, so the limit cannot change while the service runs: set it in the tree file".to_owned(),
        ));
    }
    let proposal =
        Proposal::new(plan, source.clone(), options, without_locations(reading.said), Purpose::Set);
    Ok(Proposal { overrides: Some(Some(layer)), ..proposal })
}

/// Reads the trees to apply, and validates each one on its own and against the other trees.
fn read_proposals(
    applied: &Applied,
    file: Option<&Path>,
    vars: &[(String, String)],
    running: &[Arc<Plan>],
) -> Result<Vec<Proposal>, Refused> {
    let files: Vec<PathBuf> = match file {
        Some(file) => vec![file.to_path_buf()],
        None => applied.sources().iter().map(|source| source.file.clone()).collect(),
    };
    let mut proposals = Vec::new();
    let mut broken = Vec::new();
    for file in files {
        match read_proposal(applied, &file, vars, running) {
            Ok(proposal) => proposals.push(proposal),
            Err(Refused::Broken(text)) => broken.push(text),
            Err(other) => return Err(other),
        }
    }
    let news = |id: &str| proposals.iter().find(|new| *new.plan.tree.id == *id).map(|new| &new.plan);
    let added = proposals
        .iter()
        .map(|new| &new.plan)
        .filter(|new| running.iter().all(|old| old.tree.id != new.tree.id));
    let plans: Vec<&Arc<Plan>> =
        running.iter().map(|old| news(&old.tree.id).unwrap_or(old)).chain(added).collect();
    for (n, plan) in plans.iter().enumerate() {
        if let Some((address, one, other)) =
            plans[..n].iter().find_map(|before| sockets::shared(before, plan))
        {
            broken.push(format!(
                "cannot apply: {other} listens on {address}, and so does {one}; nothing was changed"
            ));
        }
    }
    if broken.is_empty() { Ok(proposals) } else { Err(Refused::Broken(broken.join("\n"))) }
}

/// Reads one tree file, with the tree's earlier variables and the new `vars`.
fn read_proposal(
    applied: &Applied,
    file: &Path,
    vars: &[(String, String)],
    running: &[Arc<Plan>],
) -> Result<Proposal, Refused> {
    // The earlier variables belong to the tree, and a file that is new here must be read once to learn which
    // tree it is.
    let known = applied.sources().iter().find(|source| source.file == file);
    let with = |known: Option<&Source>| {
        let mut all = known.map(|source| source.vars.clone()).unwrap_or_default();
        all.retain(|(name, _)| !vars.iter().any(|(given, _)| given == name));
        all.extend(vars.iter().cloned());
        Options { vars: all, ..applied.options() }
    };
    // Diagnostics show the relative path.
    let shown = tree::relative(file);
    let mut options = with(known);
    let mut reading = tree::read(&shown, &options);
    let id = reading.plan.as_ref().map(|plan| plan.tree.id.to_string());
    let of_tree = applied.sources().iter().find(|source| Some(&source.id) == id.as_ref());
    if known.is_none() && of_tree.is_some_and(|source| !source.vars.is_empty()) {
        options = with(of_tree);
        reading = tree::read(&shown, &options);
    }
    let errors =
        reading.diagnostics.iter().filter(|diagnostic| diagnostic.severity == Severity::Error).count();
    let Some(plan) = reading.plan else {
        let s = if errors == 1 { "" } else { "s" };
        let mut text: String =
            reading.diagnostics.iter().map(|diagnostic| format!("{diagnostic}\n")).collect();
        text += &format!("cannot apply {}: {errors} error{s}; nothing was changed", shown.display());
        return Err(Refused::Broken(text));
    };
    let id = plan.tree.id.to_string();
    // A known file with a new id is refused, or its services would run twice. Cluster membership is fixed when the daemon starts.
    let can_be_added = known.is_none()
        && !applied.sources().is_empty()
        && options.at.is_none()
        && plan.failover.is_none()
        && plan.pacemaker.is_none();
    if !can_be_added && !running.iter().any(|running| running.tree.id == plan.tree.id) {
        let running = running.iter().map(|plan| plan.tree.id.to_string()).collect();
        return Err(Refused::NotRunning { file: shown.display().to_string(), id, running });
    }
    let source = Source { id, file: file.to_path_buf(), vars: options.vars.clone() };
    Ok(Proposal::new(plan, source, options, reading.said, Purpose::Files))
}

#[cfg(test)]
mod tests {
    use super::super::faults::Faults;
    use super::super::groups::Groups;
    use super::super::task::Tasks;
    use super::super::{KernelConfig, start};
    use super::*;
    use crate::os::{self, Os};
    use crate::record::{Places, Record};

    fn tree(id: &str, seconds: u32, more: &str) -> String {
        let child = |id| format!("[[child]]\nid = \"{id}\"\ncommand = \"sleep {seconds}\"\n");
        format!("id = \"{id}\"\n{more}\n{}{}", child("a"), child("b"))
    }

    /// Returns the applied configuration and the plans of a daemon that runs these files.
    fn running(files: &[PathBuf]) -> (Applied, Vec<Arc<Plan>>) {
        let options = Options::of_this_process();
        let plan = |file: &PathBuf| Arc::new(tree::load(file, &options).expect("it is a tree").0);
        let plans: Vec<Arc<Plan>> = files.iter().map(plan).collect();
        let source = |(file, plan): (&PathBuf, &Arc<Plan>)| Source {
            id: plan.tree.id.to_string(),
            file: file.clone(),
            vars: Vec::new(),
        };
        let sources = files.iter().zip(&plans).map(source).collect();
        (Applied::new(None, &options, sources), plans)
    }

    #[test]
    fn rereading_an_unchanged_tree_is_not_a_change() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("t.toml");
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).expect("a file");
        write("env", "COLOUR=red\n");
        write("t.toml", &(tree("t", 1000, "") + "environment_file = \"env\"\n"));
        let (applied, plans) = running(&[file]);
        let is_news = |vars: &[(String, String)]| {
            let proposals = read_proposals(&applied, None, vars, &plans).expect("it is a tree");
            proposals[0].changes_anything(&applied, &plans)
        };
        assert!(!is_news(&[]), "a SIGHUP for the log files");
        write("env", "COLOUR=blue\n");
        assert!(is_news(&[]));
        write("env", "COLOUR=red\n");
        write("t.toml", &(tree("t", 1000, "intensity = 9") + "environment_file = \"env\"\n"));
        assert!(is_news(&[]));
    }

    #[test]
    fn saved_overrides_stay_in_effect_when_another_limit_is_set() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("t.toml");
        let wish = |path: &str, key: &str, value: &str| Set {
            path: path.to_owned(),
            values: vec![(key.to_owned(), value.to_owned())],
            save: false,
        };
        std::fs::write(&file, tree("t", 1000, "")).expect("a file");
        std::fs::create_dir(dir.path().join("t.d")).expect("a directory");
        let saved = set::put("", &wish("t/a", "cpu_weight", "200")).expect("a layer");
        std::fs::write(set::layer_of(&file), &saved).expect("a file");
        let (mut applied, mut plans) = running(std::slice::from_ref(&file));
        let weight = |plans: &[Arc<Plan>], n: usize| plans[0].workers[n].resources.text("cpu_weight");
        for (path, value, weights) in
            [("t/b", "300", ["200", "300"]), ("t/a", "400", ["400", "300"]), ("t/a", "200", ["200", "300"])]
        {
            let set = wish(path, "cpu_weight", value);
            let proposal =
                override_proposal(&applied, &set, &plans).unwrap_or_else(|why| panic!("{path}: {why}"));
            applied.set_overrides(&file, proposal.overrides.expect("a layer"));
            applied.store_tree(proposal.source, &proposal.options);
            plans = vec![proposal.plan];
            assert_eq!([0, 1].map(|n| weight(&plans, n)), weights.map(|weight| Some(weight.to_owned())));
        }
        let (layer, beneath) = applied.unsaved_overrides(&file).expect("what was set and not saved");
        assert_eq!(beneath, saved);
        assert_eq!(set::differing(layer, beneath, "t/a"), [""; 0]);
        assert_eq!(set::differing(layer, beneath, "t/b"), ["cpu_weight"]);
        let proposal =
            override_proposal(&applied, &wish("t/b", "cpu_weight", ""), &plans).expect("it can be set");
        applied.set_overrides(&file, proposal.overrides.expect("a layer"));
        assert_eq!(applied.unsaved_overrides(&file), None, "all as on the disk");
    }

    #[tokio::test]
    async fn no_tree_changes_if_one_tree_is_refused() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = |id: &str| dir.path().join(id).with_extension("toml");
        let write = |id, seconds, more| std::fs::write(file(id), tree(id, seconds, more)).expect("a file");
        write("s", 1000, "");
        write("t", 1000, "");
        let (applied, plans) = running(&[file("s"), file("t")]);
        let os = Os::connect(os::library().expect("a keeper"), dir.path()).await.expect("a keeper");
        let places = Places::new(dir.path().to_owned(), None);
        let record = Record::open(places, Some(os.clone())).expect("a record");
        let kernel_config = KernelConfig {
            faults: Faults::new(false, os.clone(), record.clone(), None),
            os,
            notify: None,
            record,
            run: None,
            applied,
            groups: Groups::default(),
            tasks: Tasks::default(),
            evict_within: Duration::from_secs(10),
        };
        let plans = plans.iter().map(|plan| Plan::clone(plan)).collect();
        let (handle, ended) = start(kernel_config, plans).await;
        write("s", 1001, "");
        write("t", 1001, "[failover]\nnodes = [\"h1\", \"h2\"]\ngate = false");
        let refused = handle.apply(None, Vec::new(), false, Who::default()).await.err();
        let refused = refused.expect("t cannot get a [failover] while it runs").to_string();
        assert!(
            refused.starts_with("cannot apply t: ") && refused.ends_with("nothing was changed"),
            "{refused}"
        );
        assert_eq!(handle.plans()[0].workers[0].command, ["sleep", "1000"]);
        // A refused apply also triggers memory trimming, because it has read the files.
        handle.wait_for_next_apply().await;
        handle.shut_down(Who::default());
        ended.await.expect("its end");
    }
}
