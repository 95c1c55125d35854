//! The applied configuration: a copy of every file that was read for the running plans. It is
//! stored as `applied.json` in the run state, so that a restarted daemon builds the same plans even
//! if the files have changed.
//!
//! The file is written atomically when a daemon starts and before each plan is applied. It also
//! lists the generations that still run an earlier plan. If a daemon dies during an apply, the next
//! one restarts those generations and so completes the apply.
//!
//! A new `woodward run` that finds services of an earlier run continues with the copy if it has the
//! same command line. Otherwise it reads the files on disk with that run's environment and host
//! name, and restarts the services whose configuration differs.

#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod migration;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use woodward_host::os::{Found, clock, environment_of};
use woodward_model::import::supervisord::direct::Programs;
use woodward_model::plan::{ChildPath, Passes, Plan, WorkerPlan, diff};
use woodward_model::safe_path;
use woodward_model::tree::named_files::Recorded;
use woodward_model::tree::syntax::files::{Files, Seen};
use woodward_model::tree::{self, Options};
use woodward_model::util::atomic_file;
use woodward_model::util::report::print_stderr;
use woodward_model::util::sort::CollectMap;
use woodward_model::util::values::encoding::{from_path, to_path};

use super::boot::InvalidTree;
use super::environment::{RunEnvironment, Unrecovered};
use crate::changes::store::{self, Snapshot};
use crate::plans::set;

const FILE: &str = "applied.json";
/// The copy of the settings for the next daemon. It contains secrets, such as the key in a
/// webhook's URL.
pub const SETTINGS_FILE: &str = "settings.json";

/// The file and variables from which a tree is read.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Source {
    /// The ID of the tree.
    pub id: String,
    /// The absolute path of the tree file.
    pub file: PathBuf,
    /// The `--var` arguments, in the order given.
    pub vars: Vec<(String, String)>,
}

/// The trees that `woodward run` was told to start.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StartCommand {
    /// The absolute paths of the tree files.
    pub files: Vec<PathBuf>,
    /// The `trees` directory, if the files are all those in it.
    pub directory: Option<PathBuf>,
    pub vars: Vec<(String, String)>,
}

/// The latest start of a service, if its named files were not those of the revision in effect.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OtherFiles {
    pub generation: u64,
    /// A named path that differed, for people.
    pub at: String,
    /// The fingerprint of each named path that differed.
    #[serde(default)]
    pub changes: Vec<u64>,
    /// Whether a link or the commit differed too, which data cannot cause.
    #[serde(default)]
    pub is_other_release: bool,
    /// Whether it was the retry of a halted rolling restart, which therefore stays halted.
    #[serde(default)]
    pub holds_roll: bool,
}

/// The applied configuration of all running trees.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Applied {
    /// The PID and start time of the keeper whose daemon wrote this.
    keeper: (i32, u64),
    #[serde(flatten)]
    environment: RunEnvironment,
    host: String,
    init: bool,
    /// The `trees` directories when the run began. A later change of the setting must not move
    /// running services. 0.10 does not store them.
    #[serde(default)]
    trees: Option<Vec<PathBuf>>,
    /// The command line of the run. Earlier versions do not store it.
    #[serde(default)]
    start: Option<StartCommand>,
    /// Whether an earlier daemon has run this configuration.
    #[serde(skip)]
    is_continued: bool,
    /// The path of the subtree that is run, or `None` for the whole tree.
    #[serde(default)]
    at: Option<String>,
    sources: Vec<Source>,
    seen: Seen,
    /// For each tree, the paths in `seen` that it may need. A tree without an entry may need all
    /// of them.
    #[serde(default)]
    needed: BTreeMap<String, BTreeSet<String>>,
    /// The runtime overrides from `woodward set`: for each tree file, the text of its override
    /// layer.
    #[serde(default)]
    set: BTreeMap<PathBuf, String>,
    /// For each override layer, the text of the file on disk that it replaces.
    #[serde(default)]
    beneath: BTreeMap<PathBuf, String>,
    /// It is left by an earlier release, and becomes part of the revisions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    before: Option<Box<migration::UndoState>>,
    /// The trees that this run was meant to start and could not.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub invalid: Vec<InvalidTree>,
    /// The path and number of each generation that still runs an earlier plan.
    outdated: BTreeSet<(String, u64)>,
    /// The generations that 0.10 has started, and that have therefore inherited all variables
    /// whatever their user.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    inheriting: BTreeSet<u64>,
    /// The command that each outdated generation was started with. Its secrets are masked.
    #[serde(default)]
    commands: BTreeMap<u64, Vec<String>>,
    /// The finished one-shots that an apply runs again, each with the generation of its earlier
    /// run.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) reruns: BTreeMap<String, u64>,
    /// The services that were last started from other files, by path.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) other_files: BTreeMap<String, OtherFiles>,
    #[serde(skip)]
    run: Option<PathBuf>,
    /// The plans that an earlier run had for the services whose plan is now different.
    #[serde(skip)]
    former: BTreeMap<String, WorkerPlan>,
}

impl Applied {
    /// Records these trees as they were read with `options`. `run` is the directory of the run
    /// state, or `None` to save nothing.
    pub fn new(run: Option<PathBuf>, options: &Options, sources: Vec<Source>) -> Applied {
        Applied {
            keeper: keeper_identity(),
            environment: RunEnvironment::new(
                options.environment.clone(),
                &options.files.variables(),
            ),
            host: options.host.clone(),
            init: options.init,
            trees: Some(options.trees.clone()),
            start: None,
            is_continued: false,
            at: options.at.clone(),
            sources,
            seen: options.files.seen(),
            needed: BTreeMap::new(),
            set: BTreeMap::new(),
            beneath: BTreeMap::new(),
            before: None,
            invalid: Vec::new(),
            outdated: BTreeSet::new(),
            inheriting: BTreeSet::new(),
            reruns: BTreeMap::new(),
            other_files: BTreeMap::new(),
            commands: BTreeMap::new(),
            run,
            former: BTreeMap::new(),
        }
    }

    /// Creates a value for a tree that was not read from files. `former` holds the services that
    /// are running with a different definition.
    pub fn with_former_plans(former: BTreeMap<String, WorkerPlan>) -> Applied {
        Applied { former, ..Applied::default() }
    }

    /// Takes over from the configuration of an earlier keeper's run, and notes which services have
    /// changed since.
    pub fn after(mut self, earlier: &Applied, plans: &[Plan]) -> Applied {
        let had = earlier.workers();
        let workers = plans.iter().flat_map(|plan| &plan.workers);
        let differing = workers.filter_map(|worker| {
            let old = had.get(&worker.path)?;
            (!diff::is_same(old, worker)).then(|| (worker.path.clone(), old.clone()))
        });
        self.former = differing.collect_map();
        self.outdated.clone_from(&earlier.outdated);
        self.inheriting.clone_from(&earlier.inheriting);
        self.commands.clone_from(&earlier.commands);
        self.reruns.clone_from(&earlier.reruns);
        self.other_files.clone_from(&earlier.other_files);
        // If services are still running, the files were read with the earlier overrides, which stay
        // in effect.
        let set = earlier.set.iter().filter(|(file, layer)| self.override_layer(file) == **layer);
        self.set = set.map(|(file, layer)| (file.clone(), layer.clone())).collect_map();
        self.beneath.clone_from(&earlier.beneath);
        self.beneath.retain(|file, _| self.set.contains_key(file));
        self
    }

    /// Assigns this configuration to the current keeper.
    pub fn taken_over(self) -> Applied {
        Applied { keeper: keeper_identity(), ..self }
    }

    /// Returns the plan that an adopted generation is running, or `None` if the generation is up to
    /// date.
    pub(crate) fn former_plan(
        &self,
        path: &str,
        generation: u64,
        planned: Option<&WorkerPlan>,
    ) -> Option<WorkerPlan> {
        if let Some(former) = self.former.get(path) {
            return Some(former.clone());
        }
        let planned = planned?;
        let is_outdated = self.outdated.contains(&(path.to_owned(), generation));
        is_outdated.then(|| planned.clone())
    }

    /// Loads the saved configuration from the run state. Returns `None` if it is missing or
    /// unreadable.
    pub fn kept(run: &Path) -> Option<Applied> {
        let mut kept: Applied =
            serde_json::from_slice(&std::fs::read(run.join(FILE)).ok()?).ok()?;
        let (keeper, started) = kept.keeper;
        if clock::started(keeper) == started {
            kept.environment.inherit(environment_of(keeper));
        }
        Some(Applied { run: Some(run.to_path_buf()), is_continued: true, ..kept })
    }

    /// Completes the environment of a run that this daemon continues, from its `own` and from the
    /// services that it has `found` running.
    pub fn resume_environment(
        &mut self,
        own: &BTreeMap<String, String>,
        found: &[Found],
    ) -> Unrecovered {
        if self.environment.is_stored_whole() {
            self.narrow_environment();
            return Unrecovered::default();
        }
        self.environment.inherit(own.clone());
        if self.is_ours()
            && !self.environment.differs_from_keeper
            && self.environment.missing().is_empty()
        {
            return Unrecovered::default();
        }

        // Plans without the inherited variables show which ones the trees set themselves.
        self.environment.inherit(BTreeMap::new());
        let plans = self.workers();
        let mut services = Vec::new();
        for process in found.iter().filter(|process| process.ended.is_none()) {
            if let Some(plan) = plans.get(ChildPath::new(&process.path).planned())
                && !self.outdated.contains(&(process.path.to_string(), process.generation))
            {
                services.push((process.pid, plan));
            }
        }

        let mut unrecovered = self.environment.recover(own, &services);
        let passes = |passes: Passes| plans.values().any(|plan| plan.passes == passes);
        if !passes(Passes::All) {
            let passes_basic = passes(Passes::Basic);
            for names in [&mut unrecovered.lost, &mut unrecovered.changed] {
                names.retain(|name| passes_basic && tree::is_basic_variable(name));
            }
        }
        unrecovered
    }

    /// Notes which of the `found` generations 0.10 has started. That is all of them if the previous
    /// daemon `had_earlier_defaults`.
    pub fn note_inheriting(&mut self, found: &[Found], had_earlier_defaults: bool) {
        let mut generations = BTreeSet::new();
        generations.extend(found.iter().map(|process| process.generation));
        if !had_earlier_defaults {
            generations.retain(|generation| self.inheriting.contains(generation));
        }
        self.inheriting = generations;
    }

    /// Returns the variables that an adopted generation has inherited beyond those of its `plan`.
    pub(crate) fn inherited_beyond(
        &self,
        generation: u64,
        plan: &WorkerPlan,
    ) -> BTreeMap<String, String> {
        if self.inheriting.contains(&generation) {
            self.environment.withheld_from(plan)
        } else {
            BTreeMap::new()
        }
    }

    /// Returns a warning about the variables that services with another user do not inherit.
    pub fn describe_withheld_variables(&self) -> Option<String> {
        self.environment.describe_withheld(self.workers().values())
    }

    /// Returns whether a daemon of the current keeper wrote this configuration, in which case it is
    /// still in effect.
    pub fn is_ours(&self) -> bool {
        self.keeper == keeper_identity()
    }

    /// Returns whether a daemon of 0.10 wrote this configuration, so that its services were started
    /// with the defaults of that release.
    pub fn has_earlier_defaults(&self) -> bool {
        self.trees.is_none()
    }

    /// Stores the `trees` directories, unless the run has them already.
    pub fn with_trees(self, directories: Vec<PathBuf>) -> Applied {
        Applied { trees: self.trees.or(Some(directories)), ..self }
    }

    /// Stores the command line of the run.
    pub fn started_by(self, command: StartCommand) -> Applied {
        Applied { start: Some(command), ..self }
    }

    pub fn start_command(&self) -> Option<&StartCommand> {
        self.start.as_ref()
    }

    /// Returns whether `command` is the one that has started this run.
    pub fn was_started_by(&self, command: &StartCommand, at: Option<&str>) -> bool {
        let is_same = match &self.start {
            Some(own) => {
                own.vars == command.vars
                    && (own.files == command.files
                        || own.directory.is_some() && own.directory == command.directory)
            }
            // The command line of an earlier version is unknown, but one that asks for nothing new
            // is no deploy.
            None => {
                command.vars.is_empty()
                    && command
                        .files
                        .iter()
                        .all(|file| self.sources.iter().any(|source| source.file == *file))
            }
        };
        is_same && self.at.as_deref() == at
    }

    /// Returns whether any of the files has been edited or removed.
    pub fn differs_from_disk(&self) -> bool {
        let is_override = |path: &Path| self.set.keys().any(|file| set::layer_of(file) == path);
        // The snapshot of a converted file has the tree's text, which is never that of the file.
        let files =
            self.seen.contents().filter(|(_, content)| Programs::from_text(content).is_none());
        let mut files = files.map(|(path, content)| (to_path(path), content));
        files.any(|(path, content)| {
            !is_override(&path) && safe_path::read(&path).ok().as_deref() != Some(content)
        })
    }

    /// Returns a plan that was just read, with marks on the environment files that its one-shots
    /// have written.
    pub(crate) fn with_step_files(&self, mut plan: Plan) -> Plan {
        crate::worker::StepRuns::mark_written(self.run.as_deref(), &mut plan);
        plan
    }

    pub(crate) fn is_continued(&self) -> bool {
        self.is_continued
    }

    /// Returns the files and variables of a tree.
    pub(crate) fn snapshot(&self, tree: &str) -> Option<Snapshot> {
        let source = self.sources.iter().find(|source| source.id == tree)?;
        let mut seen = self.seen.clone();
        if let Some(needed) = self.needed.get(tree) {
            seen.retain(&|path| needed.contains(path));
        }
        Some(Snapshot::new(source.clone(), seen))
    }

    /// Returns the file of a tree, and what is recorded about the files that its services name.
    pub fn named_files(&self, tree: &str) -> Option<(PathBuf, Recorded)> {
        let source = self.sources.iter().find(|source| source.id == tree)?;
        Some((source.file.clone(), self.seen.named(&source.file)))
    }

    /// Returns whether a service of a tree was last started from a release that was never applied.
    pub(crate) fn runs_other_release(&self, tree: &str) -> bool {
        self.other_files
            .iter()
            .any(|(path, it)| it.is_other_release && ChildPath::new(path).tree() == tree)
    }

    /// Finds out which files belong to which tree, and returns the snapshot of each.
    pub(crate) fn narrow_snapshots(&mut self) -> Vec<Snapshot> {
        if self.sources.len() > 1 {
            for source in &self.sources {
                self.needed
                    .insert(source.id.clone(), files_of(source, self.options_as_seen()).paths());
            }
        }
        self.sources.iter().filter_map(|source| self.snapshot(&source.id)).collect()
    }

    /// Returns the options for reading a snapshot, with `overrides` in place of its own runtime
    /// overrides.
    pub(crate) fn options_for(&self, snapshot: &Snapshot, overrides: Option<String>) -> Options {
        let Snapshot { source, seen, .. } = snapshot;
        let had_overrides = seen.paths().contains(&from_path(&set::layer_of(&source.file)));
        let overrides = overrides.unwrap_or_default();
        let mut set = BTreeMap::new();
        if had_overrides || !overrides.is_empty() {
            set.insert(source.file.clone(), overrides);
        }
        Options {
            vars: source.vars.clone(),
            files: Files::as_seen(seen.clone()).with(layers(&set)),
            ..self.options()
        }
    }

    /// Returns the source of each tree.
    pub fn sources(&self) -> &[Source] {
        &self.sources
    }

    /// Returns the options for reading tree files from disk, with this run's environment, host name
    /// and runtime overrides.
    pub fn options(&self) -> Options {
        let environment = self.environment.variables();
        let host = self.host.clone();
        let at = self.at.clone();
        let files = Files::default().with(layers(&self.set));
        let trees = self.trees.clone().unwrap_or_default();
        Options { environment, host, init: self.init, at, files, trees, ..Options::default() }
    }

    /// Returns the options for reading the saved files, with `layer` as the runtime overrides of
    /// `file`.
    pub(crate) fn options_with_overrides(&self, file: &Path, layer: &str) -> Options {
        let mut set = self.set.clone();
        set.insert(file.to_path_buf(), layer.to_owned());
        Options { files: Files::as_seen(self.seen.clone()).with(layers(&set)), ..self.options() }
    }

    /// Returns the override layer in effect for a tree file, whether it is in memory or on disk. It
    /// is empty if there is none.
    pub(crate) fn override_layer(&self, file: &Path) -> String {
        let seen = Files::as_seen(self.seen.clone());
        let layer = set::layer_of(file);
        let is_it = |path: PathBuf| std::path::absolute(path).is_ok_and(|path| path == layer);
        if seen.layers(file).into_iter().any(is_it)
            && let Ok(text) = seen.read(&layer)
        {
            String::from_utf8_lossy(&text).into_owned()
        } else {
            String::new()
        }
    }

    /// Returns the mount points that the applied trees mount, apart from the tree in `file`.
    pub fn mount_points_beside(&self, file: &Path) -> Vec<PathBuf> {
        let mut points = Vec::new();
        for source in self.sources.iter().filter(|source| source.file != file) {
            let options = Options { vars: source.vars.clone(), ..self.options_as_seen() };
            points.extend(woodward_model::tree::mount_points_in(&[&source.file], &options));
        }
        points
    }

    /// Returns the unsaved override layer of a tree file, and the text on disk that it replaces.
    pub(crate) fn unsaved_overrides(&self, file: &Path) -> Option<(&str, &str)> {
        Some((self.set.get(file)?, self.beneath.get(file).map_or("", String::as_str)))
    }

    /// Replaces the override layer of a tree file. `None` reverts to the file on disk. Call this
    /// before [`Applied::store_tree`].
    pub(crate) fn set_overrides(&mut self, file: &Path, layer: Option<String>) {
        let beneath = match self.set.remove(file) {
            Some(_) => self.beneath.remove(file).unwrap_or_default(),
            None => self.override_layer(file),
        };
        if let Some(layer) = layer.filter(|layer| layer.trim() != beneath.trim()) {
            self.set.insert(file.to_path_buf(), layer);
            self.beneath.insert(file.to_path_buf(), beneath);
        }
    }

    /// Notes that the override layer of a tree file now has the text `saved` on disk.
    pub(crate) fn note_saved_overrides(&mut self, file: &Path, saved: String) {
        match self.set.get(file) {
            Some(layer) if layer.trim() != saved.trim() => {
                self.beneath.insert(file.to_path_buf(), saved);
            }
            _ => {
                self.set.remove(file);
                self.beneath.remove(file);
            }
        }
    }

    /// Removes a tree from the configuration.
    pub(crate) fn remove(&mut self, tree: &str) {
        if let Some(at) = self.sources.iter().position(|source| source.id == tree) {
            let file = self.sources.remove(at).file;
            self.set.remove(&file);
            self.beneath.remove(&file);
        }
        self.before = None;
        self.needed.remove(tree);
        self.drop_unneeded_files();
    }

    /// Drops the copies of files that no tree reads any more, such as those of earlier releases.
    fn drop_unneeded_files(&mut self) {
        for source in &self.sources {
            self.needed.entry(source.id.clone()).or_insert_with(|| self.seen.paths());
        }
        self.seen.retain(&|path| self.needed.values().any(|paths| paths.contains(path)));
    }

    /// Returns the options for reading the saved copies of the files.
    pub fn options_as_seen(&self) -> Options {
        Options { files: Files::as_seen(self.seen.clone()), ..self.options() }
    }

    /// Returns the plans of the saved copies.
    pub fn plans(&self) -> Vec<Plan> {
        let plan = |source: &Source| {
            let options = Options { vars: source.vars.clone(), ..self.options_as_seen() };
            tree::load(&source.file, &options).ok()
        };
        self.sources.iter().filter_map(plan).map(|(plan, _)| plan).collect()
    }

    /// Returns the workers of this configuration's plans, by path.
    fn workers(&self) -> BTreeMap<String, WorkerPlan> {
        self.plans()
            .into_iter()
            .flat_map(|plan| plan.workers)
            .map(|worker| (worker.path.clone(), worker))
            .collect_map()
    }

    /// Stores a new tree, or a new plan of a known one, as it was read with `options`.
    pub(crate) fn store_tree(&mut self, source: Source, options: &Options) {
        self.before = None;
        self.invalid.retain(|invalid| invalid.id != source.id && invalid.file != source.file);

        self.environment.store(&options.files.variables());
        let read = options.files.used();
        self.needed.insert(source.id.clone(), read.paths());
        self.seen.set_named(&source.file, Recorded::default());
        match self.sources.iter_mut().find(|old| old.id == source.id) {
            Some(old) => *old = source,
            None => self.sources.push(source),
        }
        self.drop_unneeded_files();
        self.seen.go_on(read);
    }

    /// Records that a generation runs an earlier plan.
    pub(crate) fn mark_outdated(&mut self, path: &str, generation: u64) {
        self.outdated.insert((path.to_owned(), generation));
    }

    /// Records that a generation matches its plan again.
    pub(crate) fn mark_current(&mut self, path: &str, generation: u64) {
        self.outdated.remove(&(path.to_owned(), generation));
    }

    /// Forgets the outdated generations for which `lives` returns `false`.
    pub(crate) fn retain_outdated(&mut self, lives: impl Fn(u64) -> bool) {
        self.outdated.retain(|(_, generation)| lives(*generation));
        self.commands.retain(|generation, _| lives(*generation));
    }

    /// Returns the path and number of each generation that runs an earlier plan.
    pub(crate) fn outdated(&self) -> &BTreeSet<(String, u64)> {
        &self.outdated
    }

    /// Stores the command of a generation that becomes outdated, unless it is known already.
    pub(crate) fn remember_command(&mut self, generation: u64, command: Vec<String>) {
        self.commands.entry(generation).or_insert(command);
    }

    /// Returns the command that an outdated generation was started with, if it is known.
    pub(crate) fn command_of(&self, generation: u64) -> Option<&[String]> {
        self.commands.get(&generation).map(Vec::as_slice)
    }

    /// Writes the configuration to the run state atomically.
    pub fn keep(&self) -> io::Result<()> {
        let Some(run) = &self.run else { return Ok(()) };
        // Only the owner may read the file, because it contains the values of environment files.
        atomic_file::replace_unsynced(
            &run.join(FILE),
            serde_json::to_vec(self)?,
            atomic_file::PRIVATE,
        )
    }

    /// Like [`Applied::keep`], but removes the outdated copy if there is no space for a new one.
    /// The next daemon then reads the files as they are.
    pub(crate) fn keep_or_discard(&self) -> io::Result<()> {
        match (self.keep(), &self.run) {
            (Err(error), Some(run)) if error.kind() == io::ErrorKind::StorageFull => {
                let file = run.join(FILE);
                if file.exists() {
                    std::fs::remove_file(file)?;
                }
                self.keep().or(Ok(()))
            }
            (result, _) => result,
        }
    }
}

/// Removes the settings, and the values of environment files and variables, from the run state of
/// trees that have stopped. Without root, the run state may be on a disk.
pub fn erase_secrets(run: &Path) {
    let erase_applied = || {
        let Some(Applied { mut sources, at, run: directory, .. }) = Applied::kept(run) else {
            return Ok(());
        };
        // The web console shows the files and the names of the variables as the command to start
        // again.
        for (_, value) in sources.iter_mut().flat_map(|source| &mut source.vars) {
            value.clear();
        }
        let erased = Applied { sources, at, run: directory, ..Applied::default() };
        erased.keep().or_else(|_| std::fs::remove_file(run.join(FILE)))
    };

    let erased_settings = atomic_file::remove_unsynced(&run.join(SETTINGS_FILE));

    if let Err(error) = erase_applied().and(store::erase_secrets(run)).and(erased_settings) {
        print_stderr(format_args!(
            "warning: cannot erase the secrets in {}: {error}",
            run.display()
        ));
    }
}

/// Returns the files among those of `options` that a tree is read from.
fn files_of(source: &Source, options: Options) -> Seen {
    let options = Options { vars: source.vars.clone(), ..options };
    // The tree is loaded only to learn which files it reads.
    let _ = tree::load(&source.file, &options);
    options.files.used()
}

fn layers(set: &BTreeMap<PathBuf, String>) -> BTreeMap<PathBuf, (PathBuf, String)> {
    set.iter().map(|(file, text)| (file.clone(), (set::layer_of(file), text.clone()))).collect_map()
}

/// Returns the PID and start time of the parent process, which is the keeper.
fn keeper_identity() -> (i32, u64) {
    let pid = nix::unistd::getppid().as_raw();
    (pid, clock::started(pid))
}
