//! Stores the machine and the files of each revision.
//!
//! | Place | Contents |
//! |---|---|
//! | `RUN/changes.json` | The whole machine, for the next daemon |
//! | `RUN/revisions/TREE/IDENTITY.json` | The files and variables of a revision, with secrets until the shutdown |
//! | `STATE/.revisions/TREE/index.json` | The revisions of a tree, for the next boot |
//! | `STATE/.revisions/TREE/IDENTITY.json` | As in the run state, but without secrets |
//!
//! No tree's ID begins with a dot, so the directory cannot collide with a history. When the machine drops the
//! revisions of a removed tree, both of its directories are deleted.

#[cfg(any(test, fuzzing))]
pub(super) mod fuzz;
mod snapshot;

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::machine::{Ledger, Machine};
#[cfg(feature = "full")]
use crate::runtime::applied::Source;
use crate::util::atomic_file::{self, PRIVATE};
#[cfg(feature = "full")]
use crate::util::diagnostic::source::is_toml;
use crate::util::input::{self, READ_TIMEOUT, hang};
use crate::util::report::print_stderr;
use crate::util::sync::Locked;
use crate::util::values::encoding::from_path;
#[cfg(feature = "full")]
use crate::util::values::encoding::to_path;
pub(in crate::runtime) use snapshot::{Snapshot, digest_of, format_vars};

const MACHINE: &str = "changes.json";
const INDEX: &str = "index.json";
const IN_RUN: &str = "revisions";

/// The directories in which revisions are stored. It is cheap to clone.
#[derive(Clone, Default)]
pub(in crate::runtime) struct Store {
    run: Option<PathBuf>,
    state: Option<PathBuf>,
    /// The path of the subtree that runs on its own, which must not share the revisions of its siblings.
    at: Option<String>,
    /// For each tree whose revisions cannot be read or stored, the reason.
    errors: Arc<Mutex<BTreeMap<String, String>>>,
    /// The files of the revisions by identity, if there is no run state.
    in_memory: Arc<Mutex<BTreeMap<String, Snapshot>>>,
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

/// Reads the revisions of a tree from outside its daemon, whose run state is in `run`. Unreadable ones are
/// left out.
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

/// Removes the secrets from the revisions in a run state.
pub(in crate::runtime) fn erase_secrets(run: &Path) -> io::Result<()> {
    let entries = |directory: PathBuf| std::fs::read_dir(directory).into_iter().flatten().flatten();
    let files: Vec<_> = entries(run.join(IN_RUN)).flat_map(|tree| entries(tree.path())).collect();

    for file in files.iter().map(std::fs::DirEntry::path) {
        let rewritten = read_json::<Snapshot>(&file).and_then(|snapshot| {
            atomic_file::replace_unsynced(&file, serde_json::to_vec(&snapshot.without_secrets())?, PRIVATE)
        });
        rewritten.or_else(|_| std::fs::remove_file(&file))?;
    }
    Ok(())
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
        if needed.contains(&file) {
            replace(&file, serde_json::to_vec(snapshot)?)?;
        }
    }
    Ok(())
}

impl Store {
    pub(super) fn new(run: Option<PathBuf>, state: Option<PathBuf>, at: Option<String>) -> Store {
        Store { run, state, at, ..Store::default() }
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
        let store = self.clone();
        let tree = tree.to_owned();
        hang::in_background("recall", &[], move || store.read_ledger(&tree)).await
    }

    /// Reads the files of a revision. It blocks on the file system.
    pub(in crate::runtime) fn read_snapshot(&self, tree: &str, identity: &str) -> io::Result<Snapshot> {
        if let Some(snapshot) = self.in_memory.locked().get(identity) {
            return Ok(snapshot.clone());
        }
        let read = |directory: Option<PathBuf>| {
            read_json(&snapshot_file(&directory.ok_or(io::ErrorKind::NotFound)?, identity))
        };
        read(self.in_run(tree)).or_else(|_| read(self.in_state(tree)))
    }

    /// Stores a step of the machine. Returns a message for each tree whose revisions have begun to be at
    /// risk.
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

    /// Deletes the revisions of a removed tree from the state directory, unless another daemon has run the
    /// tree since.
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
        let Some(run) = &self.run else {
            let revisions = || machine.ledgers.values().flat_map(|ledger| &ledger.revisions);
            let mut in_memory = self.in_memory.locked();
            in_memory.extend(snapshots.iter().map(|snapshot| (snapshot.identity(), snapshot.clone())));
            in_memory.retain(|identity, _| revisions().any(|it| it.configuration.identity == *identity));
            return Ok(());
        };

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
