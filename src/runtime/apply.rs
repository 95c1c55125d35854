//! Another plan for a tree that runs: who reads it, and what comes of it.
//!
//! The daemon reads, with the environment and the host that `woodward run` gave it, as its own user: whoever asks names
//! the file and `--var`s and nothing else. Variables given before stay unless they are given anew. SIGHUP, and
//! `woodward apply` without a file, read every tree again from where it was read last.
//!
//! All or nothing: a file is read, planned and checked completely, against the other trees too, before the kernel hears
//! of it; the kernel then keeps what was read ([`super::applied`]) and hands the plan to the engine.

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

/// A command of `before_apply` or `before_move` has so long: a snapshot of large data takes its time.
pub(crate) const HOOK_TIMEOUT: Duration = Duration::from_secs(600);

/// What is to be applied.
#[derive(Clone, Debug, PartialEq)]
pub enum Wanted {
    /// A tree file, or with `None` every tree from where it was read last, with further `--var`s.
    File(Option<PathBuf>, Vec<(String, String)>),
    /// What ran before the last apply.
    Before,
    /// Other limits for a child.
    Set(Set),
}

/// A tree as it was read.
#[derive(Clone)]
pub(super) struct Proposal {
    pub(super) plan: Arc<Plan>,
    pub(super) source: Source,
    pub(super) options: Options,
    /// What its files say of each path.
    written: Arc<Vec<WrittenKey>>,
    /// What persons have set for it, if that changes; `None` in it: what lies on the disk.
    pub(super) set: Option<Option<String>>,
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
            set: None,
            purpose,
            novelty: Novelty::None,
            already_run: Vec::new(),
        }
    }

    /// Whether it changes anything. What is read again as it runs, at a SIGHUP for the log files, must not cost the way
    /// back to what ran before the last change.
    fn is_news(&self, applied: &Applied, running: &[Arc<Plan>]) -> bool {
        let Some(old) = running.iter().find(|old| old.tree.id == self.plan.tree.id) else { return true };
        let (before, after) = (&old.workers, &self.plan.workers);
        !self.is_read_like(applied, old)
            || before.len() != after.len()
            || before.iter().zip(after).any(|(old, new)| !diff::worker(old, new).is_empty())
    }

    /// Whether the files and variables say word for word what they said for the plan that runs.
    fn is_read_like(&self, applied: &Applied, running: &Plan) -> bool {
        let source = applied.sources().iter().find(|source| source.id == self.source.id);
        running.version == self.plan.version && source.is_some_and(|source| source.vars == self.source.vars)
    }
}

/// Why nothing was applied, and nothing changed.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// The kernel is gone.
    #[error("cannot apply: the daemon is stopping")]
    Closed,
    /// Errors in the file: all diagnostics, each with its place.
    #[error("{0}")]
    Broken(String),
    /// No tree of this name runs here, and it cannot be added.
    #[error(
        "cannot apply {file}: no tree {id} runs here, and a renamed tree, a failover group or a subtree cannot be added"
    )]
    NotRunning {
        /// The file.
        file: String,
        /// Its tree.
        id: String,
        /// Those that run.
        running: Vec<String>,
    },
    /// An instance of a template does not fit the new one.
    #[error("cannot apply: {path}: {why}")]
    Instance {
        /// The instance.
        path: String,
        /// What is wrong.
        why: String,
    },
    /// A command of `before_apply`, or a one-shot with `apply_first`, has failed.
    #[error("cannot apply {tree}: `{command}` failed before the apply: {why}; nothing was changed")]
    Hook {
        /// Which tree.
        tree: String,
        /// The command, or the path of the one-shot.
        command: String,
        /// How it ended.
        why: String,
    },
    /// There is nothing to go back to.
    #[error("cannot undo: nothing was applied that could be undone")]
    NothingBefore,
    /// A child cannot have other limits just now.
    #[error("cannot set {path}: {why}")]
    NotSet {
        /// Path of the child.
        path: String,
        /// Why not.
        why: String,
    },
    /// What was read could not be kept.
    #[error("cannot apply: cannot save a copy of the tree files: {0}")]
    NotKept(#[from] std::io::Error),
}

/// What an apply does, or would do.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Forecast {
    /// Id of the tree.
    pub tree: String,
    /// Every path, those that go last.
    pub paths: Vec<PathForecast>,
}

impl Forecast {
    /// `stay 11, restart 2, start 1, stop 0`: services, not supervisors.
    pub fn count(&self) -> String {
        let words = What::ALL.map(|what| format!("{what} {}", self.number(what)));
        words.join(", ")
    }

    /// So many services.
    pub fn number(&self, what: What) -> usize {
        self.paths.iter().filter(|path| !path.supervisor && path.what == what).count()
    }
}

/// What becomes of one path.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PathForecast {
    /// Full path.
    pub path: String,
    /// A supervisor; else a worker.
    pub supervisor: bool,
    /// What becomes of it.
    pub what: What,
    /// `restart`: it goes along with this path.
    pub with: Option<String>,
    /// Keys of the tree file that differ.
    pub changed: Vec<Changed>,
    /// What its files say otherwise than before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<ChangedValue>,
    /// The generation that runs; 0: none.
    pub generation: u64,
    /// `restart`: when siblings that do the same work are ready, and they go on meanwhile.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_turn: bool,
}

/// What becomes of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum What {
    /// Left alone.
    Stay,
    /// Stopped and started.
    Restart,
    /// Started.
    Start,
    /// Stopped, and planned no more.
    Stop,
}

impl What {
    /// In the order in which they are shown.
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

/// A key that differs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Changed {
    /// Which, and when that takes effect.
    #[serde(flatten)]
    pub change: Change,
    /// `acs.toml:12`, if it stands anywhere.
    pub place: Option<String>,
}

/// What the kernel says to a proposal: the forecast, and unless it was only asked, when it is done.
pub(super) type Verdict = Result<(Forecast, Option<oneshot::Receiver<Reply>>), Refused>;

/// A reload under way.
pub struct Reload {
    /// What it does.
    pub forecast: Forecast,
    /// The engine's answer when everything has been started; `None`: nothing is done.
    pub done: Option<oneshot::Receiver<Reply>>,
}

impl Handle {
    /// Applies `file`, or with `None` every tree from where it was read last. `dry`: only says what would be done.
    pub async fn apply(
        &self,
        file: Option<PathBuf>,
        vars: Vec<(String, String)>,
        dry: bool,
        who: Who,
    ) -> Result<Vec<Reload>, Refused> {
        self.change(Wanted::File(file, vars), dry, who).await
    }

    /// The same for anything that can be applied.
    pub async fn change(&self, wanted: Wanted, dry: bool, who: Who) -> Result<Vec<Reload>, Refused> {
        if !dry && matches!(wanted, Wanted::File(..)) {
            // logrotate and people send SIGHUP for this.
            self.record().look_at_files();
        }
        // One after the other: what is read is compared with what runs.
        let _turn = self.reloading.lock().await;
        self.change_in_turn(wanted, dry, who).await
    }

    /// Undoes the last apply, provided that it changed one of these trees.
    #[cfg(feature = "full")]
    pub(crate) async fn roll_back(&self, trees: &[String], who: Who) -> Result<Vec<Reload>, Refused> {
        let _turn = self.reloading.lock().await;
        if !trees.iter().any(|tree| self.applied.load().can_undo(tree)) {
            return Err(Refused::Broken(format!(
                "cannot undo: the last change was not to {}",
                trees.join(", ")
            )));
        }
        self.change_in_turn(Wanted::Before, false, who).await
    }

    /// Returns the paths of a tree that an apply has started and that have not come up.
    #[cfg(feature = "full")]
    pub(crate) async fn unfinished(&self, tree: String) -> Vec<String> {
        let (answer, answered) = oneshot::channel();
        self.inbox.post(Input::ApplyStep(Box::new(ApplyStep::Unfinished { tree, answer })));
        answered.await.unwrap_or_default()
    }

    /// Stops a tree and takes it out of the daemon.
    #[cfg(feature = "full")]
    pub(crate) async fn remove_tree(&self, tree: String, dry: bool, who: Who) -> Result<Reload, Refused> {
        let _turn = self.reloading.lock().await;
        let applied = self.applied.load_full();
        if source_of(&applied, &tree).is_none() || applied.sources().len() == 1 {
            let why = "it is already being removed, or it is the last tree";
            return Err(Refused::Broken(format!("cannot remove {tree}: {why}")));
        }
        self.remove_in_turn(tree, dry, who).await
    }

    async fn remove_in_turn(&self, tree: String, dry: bool, who: Who) -> Result<Reload, Refused> {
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

    async fn change_in_turn(&self, wanted: Wanted, dry: bool, who: Who) -> Result<Vec<Reload>, Refused> {
        self.reloads.notify_one();
        let is_undo = wanted == Wanted::Before;
        let applied = self.applied.load_full();
        let earlier = applied.clone();
        let plans = self.plans();
        let save = match &wanted {
            Wanted::Set(set) if set.save && !dry => Some(set.path.clone()),
            _ => None,
        };
        let read = move || match &wanted {
            Wanted::File(file, vars) => proposals(&applied, file.as_deref(), vars, &plans),
            Wanted::Before => before(&applied),
            Wanted::Set(set) => with_set(&applied, set, &plans).map(|proposal| vec![proposal]),
        };
        let mut proposals = tokio::task::spawn_blocking(read).await.map_err(|_| Refused::Closed)??;
        for id in proposals.iter().map(|proposal| &proposal.source.id) {
            if source_of(&earlier, id).is_none() && self.heads().iter().any(|plan| *plan.tree.id == **id) {
                let why = "it is being removed; try again when it has stopped";
                return Err(Refused::Broken(format!("cannot apply {id}: {why}")));
            }
        }
        if is_undo && proposals.len() == earlier.sources().len() {
            let running = self.plans();
            if !proposals.iter().any(|proposal| proposal.is_news(&earlier, &running)) {
                return Err(Refused::NothingBefore);
            }
        }
        self.check_failover(&proposals.iter().map(|proposal| proposal.plan.clone()).collect::<Vec<_>>())?;
        if !dry && proposals.len() > 1 {
            // Who is refused is so before another one has changed.
            for proposal in &proposals {
                self.foresee(proposal, &who).await?;
            }
        }
        if !dry && save.is_none() {
            for proposal in &proposals {
                self.before_apply(proposal, &who).await?;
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
                reloads.push(self.remove_in_turn(source.id.clone(), dry, who.clone()).await?);
                changed = true;
            }
        }
        for proposal in proposals {
            // An undo restores the stored files of all trees with its first tree, so the way back is saved then.
            let is_news = is_undo || proposal.is_news(&earlier, &running);
            let novelty = match (is_news, changed) {
                (false, _) => Novelty::None,
                (true, false) => Novelty::First,
                (true, true) => Novelty::Further,
            };
            let proposal = Proposal { novelty, ..proposal };
            changed |= is_news;
            let written = proposal.written.clone();
            let old = running.iter().find(|old| old.tree.id == proposal.plan.tree.id);
            let is_as_before = old.is_some_and(|old| proposal.is_read_like(&earlier, old));
            let (answer, answered) = oneshot::channel();
            self.inbox.post(Input::Apply { proposal: Box::new(proposal), dry, who: who.clone(), answer });
            let (forecast, done) = answered.await.map_err(|_| Refused::Closed)??;
            // Large files take long to read.
            let applied = (!is_as_before).then(|| earlier.clone());
            let explained =
                tokio::task::spawn_blocking(move || explained(forecast, applied.as_deref(), &written));
            reloads.push(Reload { forecast: explained.await.map_err(|_| Refused::Closed)?, done });
        }
        self.finish_failover(&running).await;
        if let Some(path) = save {
            self.save_set(&path).await?;
        }
        Ok(reloads)
    }

    /// Runs what is to be done before the running version of a tree changes, if anything starts, stops or restarts by it.
    async fn before_apply(&self, proposal: &Proposal, who: &Who) -> Result<(), Refused> {
        let plans = self.heads();
        let Some(running) = plans.iter().find(|plan| plan.tree.id == proposal.plan.tree.id) else {
            return Ok(());
        };
        if running.before_apply.is_empty() {
            return Ok(());
        }
        let forecast = self.foresee(proposal, who).await?;
        if forecast.paths.iter().all(|path| path.what == What::Stay) {
            return Ok(());
        }
        let done = command::succeed(&self.os, "+before_apply", &running.before_apply, HOOK_TIMEOUT).await;
        let hide = |text: String| crate::secrets::hide(&running.secrets, &text);
        done.map_err(|(command, why)| Refused::Hook {
            tree: forecast.tree,
            command: hide(command),
            why: hide(why),
        })
    }

    /// Runs the one-shots that go first, and returns their paths. An undo skips them: an old migration must not run against a
    /// newer schema, and its failure must not keep the old release down.
    async fn apply_first(&self, proposal: &Proposal, who: &Who) -> Result<Vec<String>, Refused> {
        let marked = apply_first::marked(&proposal.written);
        if marked.is_empty() || proposal.purpose == Purpose::Set {
            return Ok(Vec::new());
        }
        let due = apply_first::due(&marked, &proposal.plan, &self.foresee(proposal, who).await?);
        for path in due.iter().filter(|_| proposal.purpose == Purpose::Files) {
            self.run_first(&proposal.plan, path, who).await?;
        }
        Ok(due)
    }

    /// What a proposal would do, if it is not refused.
    async fn foresee(&self, proposal: &Proposal, who: &Who) -> Result<Forecast, Refused> {
        let (answer, answered) = oneshot::channel();
        let asked = Box::new(proposal.clone());
        self.inbox.post(Input::Apply { proposal: asked, dry: true, who: who.clone(), answer });
        let (forecast, _) = answered.await.map_err(|_| Refused::Closed)??;
        Ok(forecast)
    }

    /// Writes what was set for a tree beside its file, where the next run finds it too.
    async fn save_set(&self, path: &str) -> Result<(), Refused> {
        let mut applied = (*self.applied.load_full()).clone();
        let Some(source) = source_of(&applied, path).cloned() else { return Ok(()) };
        let layer = set::layer_of(&source.file);
        // In one stroke: half of it on a full disk would keep the tree from being read.
        let new = layer.with_extension("new");
        let (file, text) = (layer.clone(), applied.layer(&source.file));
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
        applied.put_set(&source.file, None);
        applied.keep()?;
        self.applied.store(Arc::new(applied));
        Ok(())
    }

    /// What persons have set for a child while it ran, each key with what the files say.
    pub fn set_values(&self, path: &str) -> Vec<(String, Option<String>)> {
        let applied = self.applied.load();
        let Some(source) = source_of(&applied, path) else { return Vec::new() };
        let Some((layer, beneath)) = applied.set(&source.file) else { return Vec::new() };
        let keys = set::differing(layer, beneath, path);
        if keys.is_empty() {
            return Vec::new();
        }
        let options = Options { vars: source.vars.clone(), ..applied.options_with(&source.file, beneath) };
        let plan = tree::load(&source.file, &options).ok().map(|(plan, _)| plan);
        let worker = plan.as_ref().and_then(|plan| plan.workers.iter().find(|worker| worker.path == path));
        let of_files = |key: &String| worker.and_then(|worker| worker.resources.text(key));
        keys.into_iter().map(|key| (key.clone(), of_files(&key))).collect()
    }
}

/// A forecast with what the files said before and say now. `applied`: before; `None`: they said the same.
fn explained(mut forecast: Forecast, applied: Option<&Applied>, new: &[WrittenKey]) -> Forecast {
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

/// The source of the tree that a path is in.
fn source_of<'a>(applied: &'a Applied, path: &str) -> Option<&'a Source> {
    let root = path.split('/').next()?;
    applied.sources().iter().find(|source| source.id == root)
}

/// Everything as it was before the last apply.
fn before(applied: &Applied) -> Result<Vec<Proposal>, Refused> {
    let (sources, options) = applied.before().ok_or(Refused::NothingBefore)?;
    let read = |source: &Source| {
        let options = Options { vars: source.vars.clone(), ..options.clone() };
        let reading = tree::read(&source.file, &options);
        let errors = || reading.diagnostics.iter().map(|said| format!("{said}\n")).collect::<String>();
        let plan = reading.plan.ok_or_else(|| Refused::Broken(errors() + "cannot undo"))?;
        let set = Some(applied.set_before(&source.file).map(str::to_owned));
        Ok(Proposal {
            set,
            ..Proposal::new(plan, source.clone(), options, unplaced(reading.said), Purpose::Undo)
        })
    };
    sources.iter().map(read).collect()
}

/// Without places: nobody finds the text there.
fn unplaced(mut written: Vec<WrittenKey>) -> Vec<WrittenKey> {
    written.iter_mut().for_each(|written| written.place = None);
    written
}

/// The tree of a child with other limits for it, otherwise as it runs.
fn with_set(applied: &Applied, set: &Set, running: &[Arc<Plan>]) -> Result<Proposal, Refused> {
    let wrong = |why: String| Refused::NotSet { path: set.path.clone(), why };
    let source = source_of(applied, &set.path).ok_or_else(|| wrong("no such tree runs here".to_owned()))?;
    let layer = set::put(&applied.layer(&source.file), set).map_err(wrong)?;
    let options = Options { vars: source.vars.clone(), ..applied.options_with(&source.file, &layer) };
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
            "its limits are not enforced by a cgroup here, so a change needs a restart: set them in the tree file".to_owned(),
        ));
    }
    let proposal = Proposal::new(plan, source.clone(), options, unplaced(reading.said), Purpose::Set);
    Ok(Proposal { set: Some(Some(layer)), ..proposal })
}

/// Reads what is to be applied and checks it, alone and beside what else runs.
fn proposals(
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
        match read(applied, &file, vars, running) {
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

fn read(
    applied: &Applied,
    file: &Path,
    vars: &[(String, String)],
    running: &[Arc<Plan>],
) -> Result<Proposal, Refused> {
    // Which tree it is stands in the file, and with which variables that was run so far depends on it.
    let known = applied.sources().iter().find(|source| source.file == file);
    let with = |known: Option<&Source>| {
        let mut all = known.map(|source| source.vars.clone()).unwrap_or_default();
        all.retain(|(name, _)| !vars.iter().any(|(given, _)| given == name));
        all.extend(vars.iter().cloned());
        Options { vars: all, ..applied.options() }
    };
    // As it is shown to people.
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

    /// Trees that run, as their daemon has read them.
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
    fn what_is_read_again_as_it_runs_is_no_news() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("t.toml");
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).expect("a file");
        write("env", "COLOUR=red\n");
        write("t.toml", &(tree("t", 1000, "") + "environment_file = \"env\"\n"));
        let (applied, plans) = running(&[file]);
        let is_news = |vars: &[(String, String)]| {
            let proposals = proposals(&applied, None, vars, &plans).expect("it is a tree");
            proposals[0].is_news(&applied, &plans)
        };
        assert!(!is_news(&[]), "a SIGHUP for the log files");
        write("env", "COLOUR=blue\n");
        assert!(is_news(&[]));
        write("env", "COLOUR=red\n");
        write("t.toml", &(tree("t", 1000, "intensity = 9") + "environment_file = \"env\"\n"));
        assert!(is_news(&[]));
    }

    #[test]
    fn what_was_saved_holds_when_something_else_is_set() {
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
            let proposal = with_set(&applied, &set, &plans).unwrap_or_else(|why| panic!("{path}: {why}"));
            applied.put_set(&file, proposal.set.expect("a layer"));
            applied.put(proposal.source, &proposal.options);
            plans = vec![proposal.plan];
            assert_eq!([0, 1].map(|n| weight(&plans, n)), weights.map(|weight| Some(weight.to_owned())));
        }
        let (layer, beneath) = applied.set(&file).expect("what was set and not saved");
        assert_eq!(beneath, saved);
        assert_eq!(set::differing(layer, beneath, "t/a"), [""; 0]);
        assert_eq!(set::differing(layer, beneath, "t/b"), ["cpu_weight"]);
        let proposal = with_set(&applied, &wish("t/b", "cpu_weight", ""), &plans).expect("it can be set");
        applied.put_set(&file, proposal.set.expect("a layer"));
        assert_eq!(applied.set(&file), None, "all as on the disk");
    }

    #[tokio::test]
    async fn a_tree_that_is_refused_keeps_the_others_as_they_are() {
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
        // Reading them has needed memory all the same.
        handle.reloaded().await;
        handle.shut_down(Who::default());
        ended.await.expect("its end");
    }
}
