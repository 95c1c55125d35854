//! What was applied: everything that was read for the plans that run, kept in the run state (`applied.json`), so that a
//! daemon that its keeper has started again plans the same, whatever lies on the disk by then.
//!
//! Written, as one file in one stroke, when a daemon begins and before each plan is applied; with it, which generations
//! still run something else. A daemon that dies in the middle of an apply leaves that to the next one, which finishes
//! it: it plans what was applied, and restarts what still runs something else.
//!
//! It belongs to one keeper. A fresh `woodward run` reads the disk, but if it finds services of an earlier run, with the
//! environment and the host of that one; they are compared with what it had applied, and what differs restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::set;
use crate::os::clock;
use crate::plan::{Plan, WorkerPlan, diff};
use crate::tree::files::{Files, Seen};
use crate::tree::{self, Options};

const FILE: &str = "applied.json";

/// A tree and where it is read from.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Source {
    /// Id of the tree.
    pub id: String,
    /// Its file; absolute.
    pub file: PathBuf,
    /// `--var`s, in the order given.
    pub vars: Vec<(String, String)>,
}

/// What there is to go back to.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Before {
    sources: Vec<Source>,
    seen: Seen,
    set: BTreeMap<PathBuf, String>,
    /// The trees that have changed since.
    #[serde(default)]
    changed: Vec<String>,
}

/// What was applied.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Applied {
    /// Which keeper's daemon wrote it: process and start time.
    keeper: (i32, u64),
    environment: BTreeMap<String, String>,
    host: String,
    init: bool,
    /// The subtree that is run, if it is not the whole tree.
    #[serde(default)]
    at: Option<String>,
    sources: Vec<Source>,
    seen: Seen,
    /// What persons have set while services ran: of each tree file the text of its last layer.
    #[serde(default)]
    set: BTreeMap<PathBuf, String>,
    /// What lay on the disk in the place of each of these layers.
    #[serde(default)]
    beneath: BTreeMap<PathBuf, String>,
    /// What ran before the last apply.
    #[serde(default)]
    before: Option<Box<Before>>,
    /// Path and generation of what runs by an earlier plan.
    outdated: BTreeSet<(String, u64)>,
    #[serde(skip)]
    run: Option<PathBuf>,
    /// What an earlier run had for paths for which this one has something else.
    #[serde(skip)]
    former: BTreeMap<String, WorkerPlan>,
}

impl Applied {
    /// These trees, as they were read with `options`. `run`: the run state; `None`: nothing is kept.
    pub fn new(run: Option<PathBuf>, options: &Options, sources: Vec<Source>) -> Applied {
        Applied {
            keeper: keeper(),
            environment: options.environment.clone(),
            host: options.host.clone(),
            init: options.init,
            at: options.at.clone(),
            sources,
            seen: options.files.seen(),
            set: BTreeMap::new(),
            beneath: BTreeMap::new(),
            before: None,
            outdated: BTreeSet::new(),
            run,
            former: BTreeMap::new(),
        }
    }

    /// Nothing was read from files; these paths ran something else.
    pub(crate) fn of_former(former: BTreeMap<String, WorkerPlan>) -> Applied {
        Applied { former, ..Applied::default() }
    }

    /// An earlier run, of another keeper, had this.
    pub fn after(mut self, earlier: &Applied, plans: &[Plan]) -> Applied {
        let had = earlier.workers();
        let workers = plans.iter().flat_map(|plan| &plan.workers);
        let differing = workers.filter_map(|worker| {
            let old = had.get(&worker.path)?;
            (!diff::is_same(old, worker)).then(|| (worker.path.clone(), old.clone()))
        });
        self.former = differing.collect();
        self.outdated.clone_from(&earlier.outdated);
        // Where services go on, the files were read with what was set for them: it holds as long as they do.
        let set = earlier.set.iter().filter(|(file, layer)| self.layer(file) == **layer);
        self.set = set.map(|(file, layer)| (file.clone(), layer.clone())).collect();
        self.beneath.clone_from(&earlier.beneath);
        self.beneath.retain(|file, _| self.set.contains_key(file));
        self
    }

    /// The same for this keeper, which cannot read what lies on the disk by now.
    pub fn taken_over(self) -> Applied {
        Applied { keeper: keeper(), ..self }
    }

    /// What a generation that is found runs, if that is not what is planned.
    pub(super) fn former(
        &self,
        path: &str,
        generation: u64,
        planned: Option<&WorkerPlan>,
    ) -> Option<WorkerPlan> {
        let outdated = || self.outdated.contains(&(path.to_owned(), generation));
        self.former.get(path).or_else(|| planned.filter(|_| outdated())).cloned()
    }

    /// What was kept last; `None`: nothing that can be read.
    pub fn kept(run: &Path) -> Option<Applied> {
        let kept: Applied = serde_json::from_slice(&std::fs::read(run.join(FILE)).ok()?).ok()?;
        Some(Applied { run: Some(run.to_path_buf()), ..kept })
    }

    /// It is of this daemon's keeper: what it says holds.
    pub fn is_ours(&self) -> bool {
        self.keeper == keeper()
    }

    /// Where the trees are read from.
    pub fn sources(&self) -> &[Source] {
        &self.sources
    }

    /// How a file is read now: from the disk, with the environment and the host that this run began with.
    pub fn options(&self) -> Options {
        let (environment, host, at) = (self.environment.clone(), self.host.clone(), self.at.clone());
        let files = Files::default().with(layers(&self.set));
        Options { environment, host, init: self.init, at, files, ..Options::default() }
    }

    /// As the files were seen, with another layer of what was set.
    pub(super) fn options_with(&self, file: &Path, layer: &str) -> Options {
        let mut set = self.set.clone();
        set.insert(file.to_path_buf(), layer.to_owned());
        Options { files: Files::as_seen(self.seen.clone()).with(layers(&set)), ..self.options() }
    }

    /// The last layer of this tree file as it holds now, set or lying on the disk; empty: there is none.
    pub(super) fn layer(&self, file: &Path) -> String {
        let (seen, layer) = (Files::as_seen(self.seen.clone()), set::layer_of(file));
        let is_it = |path: PathBuf| std::path::absolute(path).is_ok_and(|path| path == layer);
        let text = seen.layers(file).into_iter().any(is_it).then(|| seen.read(&layer).ok()).flatten();
        text.map(|text| String::from_utf8_lossy(&text).into_owned()).unwrap_or_default()
    }

    /// What persons have set for the tree of this file while it ran, and what lies on the disk in its place.
    pub(super) fn set(&self, file: &Path) -> Option<(&str, &str)> {
        Some((self.set.get(file)?, self.beneath.get(file).map_or("", String::as_str)))
    }

    /// From now on by this layer; `None`: by what lies on the disk. To be called before what was read with it is put here.
    pub(super) fn put_set(&mut self, file: &Path, layer: Option<String>) {
        let beneath = match self.set.remove(file) {
            Some(_) => self.beneath.remove(file).unwrap_or_default(),
            None => self.layer(file),
        };
        if let Some(layer) = layer.filter(|layer| layer.trim() != beneath.trim()) {
            self.set.insert(file.to_path_buf(), layer);
            self.beneath.insert(file.to_path_buf(), beneath);
        }
    }

    /// What ran before the last apply: where it is read from, and how; `None`: nothing was applied.
    pub(super) fn before(&self) -> Option<(&[Source], Options)> {
        let before = self.before.as_ref()?;
        let files = Files::as_seen(before.seen.clone()).with(layers(&before.set));
        Some((&before.sources, Options { files, ..self.options() }))
    }

    /// What persons had set for the tree of this file then.
    pub(super) fn set_before(&self, file: &Path) -> Option<&str> {
        self.before.as_ref()?.set.get(file).map(String::as_str)
    }

    /// Makes the current state the one that an undo restores, because `tree` is about to change.
    pub(super) fn remember(&mut self, tree: &str) {
        let (sources, seen, set) = (self.sources.clone(), self.seen.clone(), self.set.clone());
        self.before = Some(Box::new(Before { sources, seen, set, changed: vec![tree.to_owned()] }));
    }

    /// Records that the same apply changes one more tree.
    pub(super) fn also_changes(&mut self, tree: &str) {
        if let Some(before) =
            self.before.as_mut().filter(|before| !before.changed.iter().any(|id| id == tree))
        {
            before.changed.push(tree.to_owned());
        }
    }

    /// Records that the remembered state was given up by an undo. Only another undo returns to it, never a rollback.
    pub(super) fn mark_undone(&mut self) {
        self.before.iter_mut().for_each(|before| before.changed.clear());
    }

    /// Returns whether an undo would revert an apply to this tree.
    pub(super) fn can_undo(&self, tree: &str) -> bool {
        self.before.as_ref().is_some_and(|before| before.changed.iter().any(|id| id == tree))
    }

    /// Takes a tree out.
    pub(super) fn remove(&mut self, tree: &str) {
        if let Some(at) = self.sources.iter().position(|source| source.id == tree) {
            let file = self.sources.remove(at).file;
            self.set.remove(&file);
            self.beneath.remove(&file);
        }
    }

    /// How the files are read as they were.
    pub fn options_as_seen(&self) -> Options {
        Options { files: Files::as_seen(self.seen.clone()), ..self.options() }
    }

    /// The workers of an earlier run's plans, by path.
    fn workers(&self) -> BTreeMap<String, WorkerPlan> {
        let plan = |source: &Source| {
            let options = Options { vars: source.vars.clone(), ..self.options_as_seen() };
            tree::load(&source.file, &options).ok()
        };
        let plans = self.sources.iter().filter_map(plan);
        plans.flat_map(|(plan, _)| plan.workers).map(|worker| (worker.path.clone(), worker)).collect()
    }

    /// Stores a new tree, or a new plan of a known one, as it was read with `options`.
    pub(super) fn put(&mut self, source: Source, options: &Options) {
        match self.sources.iter_mut().find(|old| old.id == source.id) {
            Some(old) => *old = source,
            None => self.sources.push(source),
        }
        self.seen.go_on(options.files.seen());
    }

    /// These run by an earlier plan.
    pub(super) fn outdate(&mut self, path: &str, generation: u64) {
        self.outdated.insert((path.to_owned(), generation));
    }

    /// Records that a generation runs what is planned again.
    pub(super) fn mark_current(&mut self, path: &str, generation: u64) {
        self.outdated.remove(&(path.to_owned(), generation));
    }

    /// Generations that are gone need not be remembered.
    pub(super) fn retain(&mut self, lives: impl Fn(u64) -> bool) {
        self.outdated.retain(|(_, generation)| lives(*generation));
    }

    /// Writes it down, in one stroke.
    pub fn keep(&self) -> io::Result<()> {
        let Some(run) = &self.run else { return Ok(()) };
        let new = run.join(format!("{FILE}.new"));
        // Its owner's alone: values of environment files are in it.
        let mut options = std::fs::OpenOptions::new();
        let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(&new)?;
        file.write_all(&serde_json::to_vec(self)?)?;
        std::fs::rename(new, run.join(FILE))
    }
}

fn layers(set: &BTreeMap<PathBuf, String>) -> BTreeMap<PathBuf, (PathBuf, String)> {
    set.iter().map(|(file, text)| (file.clone(), (set::layer_of(file), text.clone()))).collect()
}

/// The process above this one, and when it was started.
fn keeper() -> (i32, u64) {
    let pid = nix::unistd::getppid().as_raw();
    (pid, clock::started(pid))
}
