//! Stores the machine and the files of each revision.
//!
//! | Place | Contents |
//! |---|---|
//! | `RUN/changes.json` | The whole machine, for the next daemon |
//! | `RUN/revisions/TREE/IDENTITY.json` | The files and variables of a revision, with secrets until the shutdown |
//! | `STATE/.revisions/TREE/index.json` | The revisions of a tree, for the next boot |
//! | `STATE/.revisions/TREE/IDENTITY.json` | As in the run state, but without secrets |
//!
//! No tree's ID begins with a dot, so the directory cannot collide with a history. When the machine
//! drops the revisions of a removed tree, their files are deleted. A file that no known revision
//! names is never deleted from the state directory, so the files of revisions outlast a damaged
//! index.

#[cfg(any(test, feature = "testing"))]
pub(super) mod fuzz;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use woodward_model::plan::WorkerPlan;
use woodward_model::tree::{self, Files, Options};
use woodward_model::util::atomic_file::{self, PRIVATE};
#[cfg(feature = "full")]
use woodward_model::util::diagnostic::source::is_toml;
use woodward_model::util::input::{self, READ_TIMEOUT, hang};
use woodward_model::util::report::print_stderr;
use woodward_model::util::sort::CollectMap;
use woodward_model::util::sync::Locked;
use woodward_model::util::values::encoding::from_path;
#[cfg(feature = "full")]
use woodward_model::util::values::encoding::to_path;

use super::machine::{Machine, RevisionLedger};
use crate::durable::{self, Content, Data, Durable};
#[cfg(feature = "full")]
use crate::recovery::applied::Source;
use crate::saved::Saved;
pub(crate) use snapshot::{Snapshot, digest_of, format_vars};

const MACHINE: &str = "changes.json";
const INDEX: &str = "index.json";
const IN_RUN: &str = "revisions";
/// The directory of the revisions, beside the histories in the state directory.
pub const IN_STATE: &str = ".revisions";

/// The directories in which revisions are stored. It is cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Store {
    run: Option<PathBuf>,
    state: Option<PathBuf>,
    /// The path of the subtree that runs on its own, which must not share the revisions of its
    /// siblings.
    at: Option<String>,
    /// The writer, which only a daemon has.
    durable: Option<Durable>,
    /// For each tree, the identities whose files are known to be in the state directory or on
    /// their way there.
    on_disk: Arc<Mutex<BTreeMap<String, BTreeSet<String>>>>,
    /// The files of the revisions by identity, if they could not be written to a run state.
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
pub struct StoredFiles {
    pub source: Source,
    pub files: BTreeMap<PathBuf, Vec<u8>>,
    pub named: woodward_model::tree::named_files::Recorded,
}

/// Reads the revisions of a tree from outside its daemon, whose run state is in `run`. Unreadable
/// ones are left out.
#[cfg(feature = "full")]
pub fn stored_files(run: &Path, tree: &str) -> BTreeMap<u64, StoredFiles> {
    let Ok(RunFile { machine, state }) = read_json::<RunFile<Machine>>(&run.join(MACHINE)) else {
        return BTreeMap::new();
    };
    let store = Store::for_reading(Some(run.to_owned()), state.as_deref().map(to_path));
    let mut all = BTreeMap::new();
    for revision in machine.ledgers.get(tree).into_iter().flat_map(|ledger| &ledger.revisions) {
        let Ok(snapshot) = store.read_snapshot(tree, &revision.configuration.identity) else {
            continue;
        };
        let files =
            snapshot.files().into_iter().map(|(path, content)| (to_path(path), content.to_vec()));
        let files =
            files.filter(|(path, _)| is_toml(path) || *path == snapshot.source.file).collect_map();
        let named = snapshot.seen.named(&snapshot.source.file);
        all.insert(revision.number, StoredFiles { source: snapshot.source.clone(), files, named });
    }
    all
}

/// Returns the number of the last rollback of a tree that has taken effect, from outside its
/// daemon.
#[cfg(feature = "full")]
pub fn last_rollback(run: &Path, tree: &str) -> Option<u64> {
    let machine = read_json::<RunFile<Machine>>(&run.join(MACHINE)).ok()?.machine;
    let mut revisions = machine.ledgers.get(tree)?.before(u64::MAX);
    revisions.find(|it| it.configuration.source.is_some()).map(|it| it.number)
}

/// Returns one service for each user of the last stored revision of a tree that is not running. It
/// is found by its `file` as well, because a service that has changed that can also have changed
/// the ID. It blocks on the file system.
pub fn stored_users(saved: &Saved, file: &Path, id: &str) -> Vec<WorkerPlan> {
    let Some(state) = saved.state_directory() else { return Vec::new() };
    let last_snapshot = |directory: &PathBuf| -> Option<Snapshot> {
        let ledger: RevisionLedger = read_json(&directory.join(INDEX)).ok()?;
        let last = ledger.revisions.iter().rfind(|revision| revision.took_effect())?;
        read_json(&snapshot_file(directory, &last.configuration.identity)).ok()
    };
    let file = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
    let directories = input::list(&state.join(IN_STATE)).unwrap_or_default();

    let mut users = Vec::new();
    for Snapshot { source, seen, .. } in directories.iter().filter_map(last_snapshot) {
        if source.id == id || source.file == file {
            // The copy lacks its secrets, so it may have errors. Its users are known even so.
            let files = Files::as_seen(seen);
            let options = Options { vars: source.vars, files, ..Options::of_this_process() };
            users.extend(tree::read_without_keys(&source.file, &options).admission.users);
        }
    }
    users
}

/// Returns the directory in which the revisions of a tree or subtree are stored for the next boot.
pub fn revisions_directory(state: &Path, tree: &str) -> PathBuf {
    state.join(IN_STATE).join(directory_name(tree))
}

/// Removes the secrets from the revisions in a run state.
pub(crate) fn erase_secrets(run: &Path) -> io::Result<()> {
    let entries = |directory: PathBuf| std::fs::read_dir(directory).into_iter().flatten().flatten();
    let files: Vec<_> = entries(run.join(IN_RUN)).flat_map(|tree| entries(tree.path())).collect();

    for file in files.iter().map(std::fs::DirEntry::path) {
        let rewritten = read_json::<Snapshot>(&file).and_then(|snapshot| {
            atomic_file::replace_unsynced(
                &file,
                serde_json::to_vec(&snapshot.without_secrets())?,
                PRIVATE,
            )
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

fn identities(ledger: &RevisionLedger) -> BTreeSet<String> {
    ledger.revisions.iter().map(|revision| revision.configuration.identity.clone()).collect()
}

fn encode(value: &impl Serialize) -> Option<Arc<[u8]>> {
    serde_json::to_vec(value).ok().map(Arc::from)
}

/// Deletes the entries of a directory in the run state that are not `needed`. A failure puts no
/// revision at risk, and the next step tries again.
fn prune(directory: &Path, needed: &[PathBuf]) {
    let present =
        std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    for path in present.filter(|path| !needed.contains(path)) {
        let _ = std::fs::remove_file(&path).or_else(|_| std::fs::remove_dir_all(&path));
    }
}

impl Store {
    pub(super) fn new(
        durable: Durable,
        run: Option<PathBuf>,
        state: Option<PathBuf>,
        at: Option<String>,
    ) -> Store {
        Store { durable: Some(durable), at, ..Store::for_reading(run, state) }
    }

    pub(super) fn for_reading(run: Option<PathBuf>, state: Option<PathBuf>) -> Store {
        Store { run, state, ..Store::default() }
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
        let durable = self.durable.as_ref()?;
        durable
            .failure(&Data::Revisions(tree.to_owned()))
            .or_else(|| durable.failure(&Data::Changes))
    }

    pub(super) fn has_state_directory(&self) -> bool {
        self.state.is_some()
    }

    pub(super) fn read_machine(&self) -> Machine {
        let (Some(durable), Some(run)) = (&self.durable, &self.run) else {
            return Machine::default();
        };
        durable.read_copy(&Data::Changes, &run.join(MACHINE)).unwrap_or_default()
    }

    /// Reads the revisions of a tree from the state directory. It blocks on the file system.
    pub(super) fn read_ledger(&self, tree: &str) -> Option<RevisionLedger> {
        let file = self.in_state(tree)?.join(INDEX);
        let ledger = match &self.durable {
            Some(durable) => durable.read(&Data::Revisions(tree.to_owned()), &file)?,
            None => durable::read_json(&file, READ_TIMEOUT).unwrap_or_else(|error| {
                let file = file.display();
                print_stderr(format_args!(
                    "warning: cannot read the revisions of {tree}: {file}: {error}"
                ));
                None
            })?,
        };

        self.on_disk.locked().entry(tree.to_owned()).or_default().extend(identities(&ledger));
        Some(ledger)
    }

    /// Like [`Store::read_ledger`], but on another thread.
    pub(super) async fn recall_ledger(&self, tree: &str) -> Option<RevisionLedger> {
        let store = self.clone();
        let tree = tree.to_owned();
        hang::in_background("recall", &[], move || store.read_ledger(&tree)).await
    }

    /// Reads the files of a revision. It blocks on the file system.
    pub(crate) fn read_snapshot(&self, tree: &str, identity: &str) -> io::Result<Snapshot> {
        if let Some(snapshot) = self.in_memory.locked().get(identity) {
            return Ok(snapshot.clone());
        }
        let read = |directory: Option<PathBuf>| {
            read_json(&snapshot_file(&directory.ok_or(io::ErrorKind::NotFound)?, identity))
        };
        read(self.in_run(tree)).or_else(|_| read(self.in_state(tree)))
    }

    /// Stores a step of the machine. Returns a message for each tree whose revisions have begun to
    /// be at risk, or that has a new revision which is at risk.
    pub(super) async fn write(
        &self,
        before: &Machine,
        machine: &Machine,
        snapshots: Vec<Snapshot>,
    ) -> Vec<(String, String)> {
        let Some(durable) = &self.durable else { return Vec::new() };
        let should_report = |tree: &str, ledger: &RevisionLedger| {
            self.error(tree).is_none()
                || before.ledgers.get(tree).map(RevisionLedger::last_number)
                    != Some(ledger.last_number())
        };
        let changed =
            machine.ledgers.iter().filter(|(tree, new)| before.ledgers.get(*tree) != Some(*new));
        let changed: Vec<_> =
            changed.map(|(tree, ledger)| (tree, ledger, should_report(tree, ledger))).collect();

        self.write_run_state(durable, machine, &snapshots);
        for (tree, ledger, _) in &changed {
            self.put_tree(durable, tree, ledger, &snapshots);
        }
        drop(snapshots);

        let mut errors = Vec::new();
        for (tree, _, should_report) in changed {
            let unsynced = durable.synced(Data::Revisions(tree.clone())).await.err();
            if let Some(text) = unsynced.or_else(|| self.error(tree))
                && should_report
            {
                errors.push((tree.clone(), text));
            }
        }

        for (tree, ledger) in
            before.ledgers.iter().filter(|(tree, _)| !machine.ledgers.contains_key(*tree))
        {
            self.delete_tree(durable, tree, ledger).await;
        }
        errors
    }

    /// Hands the revisions of the running trees to the writer, because the previous daemon may not
    /// have reached the disk.
    pub(super) fn take_over(&self, machine: &Machine) {
        let Some(durable) = &self.durable else { return };
        for (tree, ledger) in
            machine.ledgers.iter().filter(|(_, ledger)| ledger.in_effect.is_some())
        {
            self.put_tree(durable, tree, ledger, &[]);
        }
    }

    /// Has the revisions of a tree written to the state directory. `new` has the files of new
    /// revisions.
    fn put_tree(&self, durable: &Durable, tree: &str, ledger: &RevisionLedger, new: &[Snapshot]) {
        let Some(directory) = self.in_state(tree) else { return };
        let data = Data::Revisions(tree.to_owned());
        let named = identities(ledger);
        let own = new.iter().filter(|snapshot| snapshot.source.id == tree);
        let new: BTreeMap<String, &Snapshot> =
            own.map(|snapshot| (snapshot.identity(), snapshot)).collect_map();

        let earlier =
            self.on_disk.locked().insert(tree.to_owned(), named.clone()).unwrap_or_default();
        for identity in earlier.difference(&named) {
            durable.put(data.clone(), snapshot_file(&directory, identity), Content::Absent);
        }

        for identity in &named {
            let file = snapshot_file(&directory, identity);
            let bytes = new.get(identity).and_then(|snapshot| encode(&snapshot.without_secrets()));
            let is_new = bytes.is_some();
            let content = self.recoverable(tree, identity, bytes);
            if is_new {
                durable.put(data.clone(), file, content);
            } else {
                durable.adopt(data.clone(), file, content);
            }
        }

        // The index comes last, so that a power cut never leaves it naming files that are not there
        // yet.
        durable.put(data.clone(), directory.join(INDEX), encode(ledger).into());
        if ledger.in_effect.is_none() {
            durable.release(&data);
        }
    }

    /// Returns the file of a revision, which the writer can restore from the run state.
    fn recoverable(&self, tree: &str, identity: &str, bytes: Option<Arc<[u8]>>) -> Content {
        let source = Store { durable: None, state: None, ..self.clone() };
        let tree = tree.to_owned();
        let identity = identity.to_owned();
        let recover = move || {
            Ok(serde_json::to_vec(&source.read_snapshot(&tree, &identity)?.without_secrets())?)
        };

        Content::Recoverable { bytes, recover: Arc::new(recover) }
    }

    /// Deletes the revisions of a removed tree from the state directory, unless another daemon has
    /// run the tree since.
    async fn delete_tree(&self, durable: &Durable, tree: &str, ledger: &RevisionLedger) {
        self.on_disk.locked().remove(tree);
        let Some(directory) = self.in_state(tree) else { return };
        let index = directory.join(INDEX);
        let read = {
            let index = index.clone();
            move || read_json::<RevisionLedger>(&index).ok()
        };
        let stored =
            tokio::time::timeout(READ_TIMEOUT, hang::in_background("recall", &[], read)).await;
        if stored.ok().flatten().as_ref() != Some(ledger) {
            return;
        }

        let data = Data::Revisions(tree.to_owned());
        let snapshots =
            identities(ledger).into_iter().map(|identity| snapshot_file(&directory, &identity));
        for file in [index].into_iter().chain(snapshots) {
            durable.put(data.clone(), file, Content::Absent);
        }
        durable.put(data.clone(), directory, Content::NoEmptyDirectory);

        // The writer reports a failure.
        let _ = durable.synced(data).await;
    }

    fn write_run_state(&self, durable: &Durable, machine: &Machine, snapshots: &[Snapshot]) {
        if let Some(run) = &self.run {
            let state = self.state.as_deref().map(from_path);
            durable.copy(Data::Changes, run.join(MACHINE), encode(&RunFile { machine, state }));

            let needed: Vec<PathBuf> =
                machine.ledgers.keys().filter_map(|tree| self.in_run(tree)).collect();
            prune(&run.join(IN_RUN), &needed);
        }

        for snapshot in snapshots {
            let tree = &snapshot.source.id;
            let identity = snapshot.identity();
            let named = machine.ledgers.get(tree).map(identities).unwrap_or_default();
            if !named.contains(&identity) {
                continue;
            }

            let is_copied = self.in_run(tree).is_some_and(|directory| {
                prune(
                    &directory,
                    &Vec::from_iter(named.iter().map(|it| snapshot_file(&directory, it))),
                );
                durable.copy(
                    Data::Revisions(tree.clone()),
                    snapshot_file(&directory, &identity),
                    encode(snapshot),
                )
            });
            if is_copied {
                self.in_memory.locked().remove(&identity);
            } else {
                self.in_memory.locked().insert(identity, snapshot.clone());
            }
        }

        let revisions = || machine.ledgers.values().flat_map(|ledger| &ledger.revisions);
        self.in_memory
            .locked()
            .retain(|identity, _| revisions().any(|it| it.configuration.identity == *identity));
    }
}
