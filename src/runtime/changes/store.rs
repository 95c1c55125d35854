//! Stores the machine and the files of each revision.
//!
//! | Place | Contents |
//! |---|---|
//! | `RUN/changes.json` | The whole machine, for the next daemon |
//! | `RUN/revisions/TREE/IDENTITY.json` | The files and variables of a revision |
//! | `STATE/.revisions/TREE/index.json` | The revisions of a tree, for the next boot |
//! | `STATE/.revisions/TREE/IDENTITY.json` | As in the run state, but without secrets |
//!
//! No tree's ID begins with a dot, so the directory cannot collide with a history. When the machine drops the
//! revisions of a removed tree, both of its directories are deleted.

#[cfg(any(test, fuzzing))]
pub(super) mod fuzz;

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::machine::{Ledger, Machine};
use crate::record::format::leaf;
use crate::runtime::applied::Source;
use crate::runtime::set;
use crate::tree::files::{Files, Seen};
use crate::util::atomic_file::{self, PRIVATE};
use crate::util::diagnostic::source::is_toml;
use crate::util::input::{self, READ_TIMEOUT, hang};
use crate::util::report::print_stderr;
use crate::util::secrets::hide_value;
use crate::util::sync::Locked;
use crate::util::values::encoding::{from_path, to_path};
use crate::util::values::fnv1a;

const MACHINE: &str = "changes.json";
const INDEX: &str = "index.json";
const IN_RUN: &str = "revisions";

/// The files and variables of a revision.
#[derive(Clone, Serialize, Deserialize)]
pub(in crate::runtime) struct Snapshot {
    pub source: Source,
    pub seen: Seen,
    /// The files that were left out because they may contain secrets.
    #[serde(default)]
    withheld_files: Vec<String>,
    /// The variables that were left out because they are secrets.
    #[serde(default)]
    withheld_vars: Vec<String>,
}

/// Returns the part of an identity that is the same on every host.
pub(in crate::runtime) fn digest_of(identity: &str) -> &str {
    identity.split('-').next().unwrap_or_default()
}

/// Formats variables as `a=1 b=2`, with secrets masked.
pub(in crate::runtime) fn format_vars<'v>(vars: impl Iterator<Item = (&'v String, &'v String)>) -> String {
    vars.map(|(name, value)| format!("{name}={}", hide_value(name, value))).collect::<Vec<_>>().join(" ")
}

impl Snapshot {
    pub(in crate::runtime) fn new(source: Source, seen: Seen) -> Snapshot {
        Snapshot { source, seen, withheld_files: Vec::new(), withheld_vars: Vec::new() }
    }

    /// Returns the variables by name. The last of several values applies.
    pub(super) fn vars(&self) -> BTreeMap<&String, &String> {
        self.source.vars.iter().map(|(name, value)| (name, value)).collect()
    }

    /// Returns the contents by path, without the limits of `woodward set`, which belong to no revision.
    pub(super) fn files(&self) -> BTreeMap<&str, &[u8]> {
        let overrides = from_path(&set::layer_of(&self.source.file));
        self.seen.contents().filter(|(path, _)| *path != overrides).collect()
    }

    /// Returns a digest of the contents and variables, followed by one of the paths.
    pub(in crate::runtime) fn identity(&self) -> String {
        let files = self.files();
        let mut parts: Vec<u64> = files.values().map(|content| fnv1a(content.iter().copied())).collect();
        parts.sort_unstable();
        parts.extend(self.vars().iter().map(|(name, value)| fnv1a(format!("{name}={value}").bytes())));
        let places = files.iter().flat_map(|(path, content)| path.bytes().chain(content.iter().copied()));
        format!("{:016x}-{:016x}", fnv1a(parts.iter().flat_map(|part| part.to_le_bytes())), fnv1a(places))
    }

    /// Returns the variables and the names of the files that differ from `earlier`.
    pub(in crate::runtime) fn summary(&self, earlier: Option<&Snapshot>) -> String {
        let (vars, old_vars) = (self.vars(), earlier.map(Snapshot::vars).unwrap_or_default());
        let changed = vars.iter().filter(|(name, value)| old_vars.get(*name) != Some(*value));
        let mut parts = vec![format_vars(changed.map(|(name, value)| (*name, *value)))];
        parts.extend(
            old_vars.keys().filter(|name| !vars.contains_key(*name)).map(|name| format!("unset {name}")),
        );
        match earlier {
            Some(earlier) => {
                parts.extend(self.differing_files(earlier).iter().map(|path| leaf(path).to_owned()))
            }
            None => parts.push(leaf(&from_path(&self.source.file)).to_owned()),
        }
        parts.retain(|part| !part.is_empty());
        if parts.is_empty() { "another attempt".to_owned() } else { parts.join(", ") }
    }

    /// Returns the paths of the files that were edited, added or removed since `earlier`.
    pub(super) fn differing_files(&self, earlier: &Snapshot) -> Vec<String> {
        let (new, old) = (self.files(), earlier.files());
        let edited =
            new.iter().filter(|(path, content)| old.get(*path) != Some(*content)).map(|(path, _)| path);
        let removed = old.keys().filter(|path| !new.contains_key(*path));
        let mut paths: Vec<&str> = edited.chain(removed).copied().collect();
        paths.dedup_by_key(|path| leaf(path));
        paths.into_iter().map(str::to_owned).collect()
    }

    /// Returns a copy without environment files and secret variables.
    fn without_secrets(&self) -> Snapshot {
        let mut copy = self.clone();
        let is_tree_file = |path: &Path| is_toml(path) || path == self.source.file;
        let others = self.seen.contents().map(|(path, _)| path).filter(|path| !is_tree_file(&to_path(path)));
        copy.withheld_files = others.map(str::to_owned).collect();
        let withheld = copy.withheld_files.clone();
        copy.seen.retain(&|path| !withheld.iter().any(|other| other == path));
        let (public, secret): (Vec<_>, Vec<_>) =
            self.source.vars.iter().cloned().partition(|(name, value)| hide_value(name, value) == *value);
        copy.source.vars = public;
        copy.withheld_vars = secret.into_iter().map(|(name, _)| name).collect();
        copy
    }

    /// Fills in what was withheld, from the disk and from the `running` variables. Returns the names of those files and
    /// variables.
    pub(in crate::runtime) fn restore_secrets(&mut self, running: &[(String, String)]) -> Vec<String> {
        let disk = Files::default();
        // Reading the tree reports a file that is missing and needed.
        self.withheld_files.iter().for_each(|path| drop(disk.read(&to_path(path))));
        self.seen.go_on(disk.seen());
        self.source
            .vars
            .extend(running.iter().filter(|(name, _)| self.withheld_vars.contains(name)).cloned());
        [std::mem::take(&mut self.withheld_files), std::mem::take(&mut self.withheld_vars)].concat()
    }
}

/// The directories in which revisions are stored. It is cheap to clone.
#[derive(Clone, Default)]
pub(in crate::runtime) struct Store {
    run: Option<PathBuf>,
    state: Option<PathBuf>,
    /// The path of the subtree that runs on its own, which must not share the revisions of its siblings.
    at: Option<String>,
    /// For each tree whose revisions cannot be read or stored, the reason.
    errors: Arc<Mutex<BTreeMap<String, String>>>,
}

/// The contents of `changes.json`.
#[derive(Serialize, Deserialize)]
struct RunFile<M> {
    #[serde(flatten)]
    machine: M,
    /// The state directory, so that other processes can find all revisions.
    state: Option<String>,
}

/// The variables and tree files of a revision.
#[cfg(feature = "full")]
pub(crate) struct StoredFiles {
    pub source: Source,
    pub files: BTreeMap<PathBuf, Vec<u8>>,
}

/// Reads the revisions of a tree from outside its daemon, whose run state is in `run`. Unreadable ones are left out.
#[cfg(feature = "full")]
pub(crate) fn stored_files(run: &Path, tree: &str) -> BTreeMap<u64, StoredFiles> {
    let Ok(RunFile { machine, state }) = read_json::<RunFile<Machine>>(&run.join(MACHINE)) else {
        return BTreeMap::new();
    };
    let store = Store::new(Some(run.to_owned()), state.as_deref().map(to_path), None);
    let mut all = BTreeMap::new();
    for revision in machine.ledgers.get(tree).into_iter().flat_map(|ledger| &ledger.revisions) {
        let Ok(snapshot) = store.read_snapshot(tree, &revision.configuration.identity) else { continue };
        let files = snapshot.files().into_iter().map(|(path, content)| (to_path(path), content.to_vec()));
        let files = files.filter(|(path, _)| is_toml(path) || *path == snapshot.source.file).collect();
        all.insert(revision.number, StoredFiles { source: snapshot.source.clone(), files });
    }
    all
}

/// Returns the directory in which the revisions of a tree or subtree are stored for the next boot.
pub(crate) fn revisions_directory(state: &Path, tree: &str) -> PathBuf {
    state.join(".revisions").join(directory_name(tree))
}

fn directory_name(path: &str) -> String {
    path.replace('/', "+")
}

fn read_json<T: DeserializeOwned>(file: &Path) -> io::Result<T> {
    Ok(serde_json::from_slice(&input::read_recording(file)?.into_bytes())?)
}

fn snapshot_file(directory: &Path, identity: &str) -> PathBuf {
    directory.join(format!("{identity}.json"))
}

/// Writes the snapshots that `ledger` names into `directory`, and removes those that it does not name.
fn write_snapshots(
    directory: &Path,
    ledger: &Ledger,
    snapshots: &[(String, Snapshot)],
    replace: &dyn Fn(&Path, Vec<u8>) -> io::Result<()>,
) -> io::Result<()> {
    let named =
        ledger.revisions.iter().map(|revision| snapshot_file(directory, &revision.configuration.identity));
    let needed: Vec<PathBuf> = named.chain([directory.join(INDEX)]).collect();
    for file in std::fs::read_dir(directory)?.flatten().map(|entry| entry.path()) {
        if !needed.contains(&file) {
            std::fs::remove_file(file)?;
        }
    }
    for (identity, snapshot) in snapshots {
        let file = snapshot_file(directory, identity);
        if needed.contains(&file) && !file.exists() {
            replace(&file, serde_json::to_vec(snapshot)?)?;
        }
    }
    Ok(())
}

impl Store {
    pub(super) fn new(run: Option<PathBuf>, state: Option<PathBuf>, at: Option<String>) -> Store {
        Store { run, state, at, errors: Arc::default() }
    }

    fn name<'n>(&'n self, tree: &'n str) -> &'n str {
        self.at.as_deref().unwrap_or(tree)
    }

    fn in_run(&self, tree: &str) -> Option<PathBuf> {
        Some(self.run.as_ref()?.join(IN_RUN).join(directory_name(self.name(tree))))
    }

    fn in_state(&self, tree: &str) -> Option<PathBuf> {
        Some(revisions_directory(self.state.as_ref()?, self.name(tree)))
    }

    /// Returns why the revisions of a tree may be lost, if they may.
    pub(super) fn error(&self, tree: &str) -> Option<String> {
        self.errors.locked().get(tree).cloned()
    }

    pub(super) fn has_state_directory(&self) -> bool {
        self.state.is_some()
    }

    pub(super) fn read_machine(&self) -> Machine {
        let json = self.run.as_ref().and_then(|run| std::fs::read(run.join(MACHINE)).ok());
        json.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
    }

    /// Reads the revisions of a tree from the state directory. It blocks on the file system.
    pub(super) fn read_ledger(&self, tree: &str) -> Option<Ledger> {
        let file = self.in_state(tree)?.join(INDEX);
        let read = read_json(&file);
        if let Some(error) = read.as_ref().err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
            let file = file.display();
            print_stderr(format_args!(
                "warning: cannot read the earlier revisions of {tree}: {file}: {error}"
            ));
        }
        read.ok()
    }

    /// Like [`Store::read_ledger`], but on another thread.
    pub(super) async fn recall_ledger(&self, tree: &str) -> Option<Ledger> {
        let (store, tree) = (self.clone(), tree.to_owned());
        hang::in_background("recall", &[], move || store.read_ledger(&tree)).await
    }

    /// Reads the files of a revision. It blocks on the file system.
    pub(in crate::runtime) fn read_snapshot(&self, tree: &str, identity: &str) -> io::Result<Snapshot> {
        let read = |directory: Option<PathBuf>| {
            read_json(&snapshot_file(&directory.ok_or(io::ErrorKind::NotFound)?, identity))
        };
        read(self.in_run(tree)).or_else(|_| read(self.in_state(tree)))
    }

    /// Stores a step of the machine. Returns a message for each tree whose revisions have begun to be at risk.
    pub(super) async fn write(
        &self,
        before: &Machine,
        machine: &Machine,
        snapshots: Vec<Snapshot>,
    ) -> Vec<(String, String)> {
        let in_run =
            self.write_run_state(machine, &snapshots).map_err(|error| format!("the run state: {error}"));
        let mut news = Vec::new();
        for (tree, ledger) in
            machine.ledgers.iter().filter(|(tree, new)| before.ledgers.get(*tree) != Some(*new))
        {
            let own = snapshots.iter().filter(|snapshot| snapshot.source.id == *tree);
            let own = own.map(|snapshot| (snapshot.identity(), snapshot.without_secrets())).collect();
            match self.write_durably(tree, ledger, own).await.and(in_run.clone()) {
                Ok(()) => drop(self.errors.locked().remove(tree)),
                Err(why) => {
                    let text = format!("cannot store the revisions of {tree} in {why}");
                    if self.errors.locked().insert(tree.clone(), text.clone()).is_none() {
                        news.push((tree.clone(), text));
                    }
                }
            }
        }
        for (tree, ledger) in before.ledgers.iter().filter(|(tree, _)| !machine.ledgers.contains_key(*tree)) {
            self.errors.locked().remove(tree);
            if let Err(error) = self.delete_durable(tree, ledger).await {
                print_stderr(format_args!("warning: cannot delete the revisions of {tree}: {error}"));
            }
        }
        news
    }

    /// Deletes the revisions of a removed tree from the state directory, unless another daemon has run the tree since.
    async fn delete_durable(&self, tree: &str, ledger: &Ledger) -> io::Result<()> {
        let Some(directory) = self.in_state(tree) else { return Ok(()) };
        let work = Arc::new((directory.clone(), ledger.clone()));
        let delete = move || {
            let (directory, ledger) = &*work;
            let is_ours = read_json::<Ledger>(&directory.join(INDEX)).is_ok_and(|stored| stored == *ledger);
            if is_ours { std::fs::remove_dir_all(directory) } else { Ok(()) }
        };
        let deleted =
            tokio::time::timeout(READ_TIMEOUT, hang::in_background("save", &[&directory], delete)).await;
        deleted.unwrap_or_else(|_| Err(hang::timed_out()))
    }

    fn write_run_state(&self, machine: &Machine, snapshots: &[Snapshot]) -> io::Result<()> {
        let Some(run) = &self.run else { return Ok(()) };
        let replace = |file: &Path, json: Vec<u8>| atomic_file::replace_unsynced(file, json, PRIVATE);
        let state = self.state.as_deref().map(from_path);
        replace(&run.join(MACHINE), serde_json::to_vec(&RunFile { machine, state })?)?;
        for snapshot in snapshots {
            let tree = &snapshot.source.id;
            if let Some((directory, ledger)) = self.in_run(tree).zip(machine.ledgers.get(tree)) {
                std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
                write_snapshots(&directory, ledger, &[(snapshot.identity(), snapshot.clone())], &replace)?;
            }
        }
        let needed: Vec<PathBuf> = machine.ledgers.keys().filter_map(|tree| self.in_run(tree)).collect();
        let present = std::fs::read_dir(run.join(IN_RUN)).into_iter().flatten().flatten();
        for directory in present.map(|entry| entry.path()).filter(|directory| !needed.contains(directory)) {
            // A failure puts no revision at risk, and the next step tries again.
            let _ = std::fs::remove_dir_all(directory);
        }
        Ok(())
    }

    async fn write_durably(
        &self,
        tree: &str,
        ledger: &Ledger,
        snapshots: Vec<(String, Snapshot)>,
    ) -> Result<(), String> {
        let Some(directory) = self.in_state(tree) else { return Ok(()) };
        let work = Arc::new((directory.clone(), ledger.clone(), snapshots));
        let write = move || -> io::Result<()> {
            let (directory, ledger, snapshots) = &*work;
            let replace = |file: &Path, json: Vec<u8>| atomic_file::replace(file, json, PRIVATE);
            atomic_file::create_directory(directory, 0o700)?;
            // The index comes last, so that it never names files that are not there yet.
            write_snapshots(directory, ledger, snapshots, &replace)?;
            replace(&directory.join(INDEX), serde_json::to_vec(ledger)?)
        };
        // A disk that hangs must not hold up every step of every change for long.
        let timeout = if self.error(tree).is_some() { READ_TIMEOUT / 10 } else { READ_TIMEOUT };
        let written = tokio::time::timeout(timeout, hang::in_background("save", &[&directory], write)).await;
        written
            .unwrap_or_else(|_| Err(hang::timed_out()))
            .map_err(|error| format!("{}: {error}", directory.display()))
    }
}
