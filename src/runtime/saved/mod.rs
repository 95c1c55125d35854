//! Operators' decisions that survive a reboot and a failover: `stop --save` and
//! `apply --var --save`.
//!
//! The decisions of a failover group are in the cluster's store, and are read each time before the
//! group starts. Those of any other tree are in a file in the state directory ([`files`]). The run
//! state has a copy of both, so a new daemon takes over without waiting for a disk or for etcd.
//!
//! [`Saved`] is what the daemon knows, and exists before the dispatcher. [`Saver`] changes it.

mod files;
mod guard;
mod repair;
mod restore;
mod saver;
#[cfg(feature = "full")]
mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock};

use arc_swap::ArcSwap;
use serde::{Deserialize, Serialize};
use woodward_host::os::clock;
use woodward_host::record::format::rfc3339;
use woodward_host::record::state::{self, Cause};
use woodward_host::record::view::State;
use woodward_model::plan::ChildPath;
use woodward_model::util::atomic_file;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::secrets::hide_value;
use woodward_model::util::sort::CollectMap;
use woodward_model::util::sync::Locked;

use super::Who;
use super::recovery::applied::Source;
use super::status::compact_view::CompactRow;
#[cfg(feature = "full")]
pub use repair::forget_variables;
pub(crate) use saver::Saver;
#[cfg(feature = "full")]
pub use variables::{store_variables, stored_variables};

/// The end of the name of a tree's file in the state directory.
pub const SUFFIX: &str = ".saved.json";
/// The name of the copy in the run state.
const COPY: &str = "saved.json";

/// One saved stop or variable.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Decision {
    /// The value of a variable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(flatten)]
    who: Who,
    at: String,
}

impl Decision {
    fn new(value: Option<String>, who: &Who) -> Decision {
        Decision { value, who: who.clone(), at: rfc3339(clock::wall()) }
    }
}

/// The decisions of one tree. A key is `stop/PATH` or `var/NAME`.
type Decisions = BTreeMap<String, Decision>;
/// New decisions by key. `None` removes a decision.
type Changes = Vec<(String, Option<Decision>)>;

/// The future result of a request to the cluster's store.
pub type Pending<T> = Pin<Box<dyn Future<Output = Result<T, String>> + Send>>;

/// A store that all nodes of a cluster share.
pub trait SharedStore: Send + Sync {
    /// Returns the keys and values of a group.
    #[cfg(feature = "full")]
    fn list(&self, group: &str) -> Pending<Vec<(String, Vec<u8>)>>;

    /// Writes or deletes keys of a group in one transaction.
    fn write(&self, group: &str, changes: Vec<(String, Option<String>)>) -> Pending<()>;

    /// Returns whether woodward presents neither a login nor a client certificate, so that any
    /// other client can read the store too.
    fn is_open(&self) -> bool;
}

/// The decisions that this daemon knows, by tree.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Known {
    local: BTreeMap<String, Decisions>,
    shared: BTreeMap<String, Decisions>,
    /// For each tree whose file cannot be read, the reason. The empty name stands for the whole
    /// directory.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    unreadable: BTreeMap<String, String>,
}

impl Known {
    /// Stores the result of reading the file of a tree.
    fn store(&mut self, tree: &str, read: std::io::Result<Decisions>) {
        match read {
            Ok(decisions) => {
                self.unreadable.remove(tree);
                self.local.insert(tree.to_owned(), decisions);
            }
            Err(error) => {
                self.unreadable.insert(tree.to_owned(), error.to_string());
            }
        }
    }

    fn of<'k>(&'k self, tree: &str) -> impl Iterator<Item = (&'k String, &'k Decision)> + use<'k> {
        [self.local.get(tree), self.shared.get(tree)].into_iter().flatten().flatten()
    }

    /// Describes each variable that was set with `--var` or is saved: its running value, and a
    /// saved value that differs.
    fn describe_variables(&self, source: &Source, hide: impl Fn(&str) -> String) -> Vec<String> {
        let running: BTreeMap<&str, &str> =
            source.vars.iter().map(|(name, value)| (&**name, &**value)).collect_map();
        let saved: BTreeMap<&str, (&str, &Who)> = self
            .of(&source.id)
            .filter_map(|(key, saved)| {
                Some((key.strip_prefix("var/")?, (saved.value.as_deref()?, &saved.who)))
            })
            .collect_map();
        let describe = |name: &str| {
            let shown = |value: &str| hide(&hide_value(name, value));
            let now = match running.get(name) {
                Some(value) => format!("{name}={}", shown(value)),
                None => format!("{name} has the tree file's value"),
            };
            match saved.get(name) {
                None => now,
                Some((value, who)) if running.get(name) == Some(value) => {
                    format!("{now} set by {who} (saved)")
                }
                Some((value, who)) => {
                    format!("{now} (saved value: {}, set by {who})", shown(value))
                }
            }
        };
        let names: BTreeSet<&str> = running.keys().chain(saved.keys()).copied().collect();
        names.into_iter().map(describe).collect()
    }

    fn stop(&self, path: &str) -> Option<&Decision> {
        let find = |(key, _): &(&String, &Decision)| key.strip_prefix("stop/") == Some(path);
        self.of(ChildPath::new(path).tree()).find(find).map(|(_, decision)| decision)
    }
}

/// The saved decisions, and the places in which they are stored.
#[derive(Default)]
pub struct Saved {
    directory: Option<PathBuf>,
    copy: Option<PathBuf>,
    known: ArcSwap<Known>,
    /// Serializes the changes of `known`.
    updating: Mutex<()>,
    /// The paths whose saved stop an older release has ended, and that are still in their file or
    /// in etcd.
    ended: Vec<String>,
    /// Whether `known` comes from the copy alone, which is outdated if the run state could not be
    /// written.
    is_resumed: bool,
    /// Why the copy could not be decoded.
    copy_damage: Option<String>,
    store: OnceLock<Box<dyn SharedStore>>,
}

impl Saved {
    /// Reads the decisions at the beginning of a run. `taken_over` are the trees of an earlier run
    /// whose services are still running.
    pub fn open(history: Option<&Path>, run: &Path, taken_over: &[Source]) -> Saved {
        let mut saved = Saved::from_copy(history, run);
        let mut known = Known::default();
        if let Some(directory) = &saved.directory {
            match files::trees(directory) {
                Ok(trees) => {
                    for tree in &trees {
                        known.store(tree, files::read(directory, tree));
                    }
                }
                Err(error) => known.store("", Err(error)),
            }
        }
        // Services that are taken over keep the decisions that their previous daemon knew.
        let earlier = saved.known.load_full();
        let is_unreadable =
            |tree: &str| ["", tree].iter().any(|name| known.unreadable.contains_key(*name));
        let was_deleted = |tree: &str| {
            !known.local.contains_key(tree) && taken_over.iter().any(|source| source.id == tree)
        };
        let mut kept = earlier.local.clone();
        kept.retain(|tree, _| is_unreadable(tree) || was_deleted(tree));
        known.local.extend(kept);
        saved.update(|all| *all = known);
        saved.drop_ended_stops(history, run);

        // This daemon may die before its writer runs. The writer repeats the copy, and reports a
        // failure.
        let _ = match saved.encode_copy() {
            Some(json) => {
                atomic_file::replace_unsynced(&run.join(COPY), json, atomic_file::PRIVATE)
            }
            None => std::fs::remove_file(run.join(COPY)),
        };
        saved
    }

    /// Continues with the decisions that the previous daemon of this run knew.
    pub fn resume(history: Option<&Path>, run: &Path) -> Saved {
        let mut saved = Saved { is_resumed: true, ..Saved::from_copy(history, run) };
        saved.drop_ended_stops(history, run);
        saved
    }

    fn from_copy(history: Option<&Path>, run: &Path) -> Saved {
        let copy =
            std::fs::read(run.join(COPY)).ok().map(|json| serde_json::from_slice::<Known>(&json));
        let copy_damage = copy.as_ref().and_then(|copy| Some(copy.as_ref().err()?.to_string()));
        if copy_damage.is_some() {
            // If the rename fails, the file cannot be replaced either.
            let _ = atomic_file::set_aside(&run.join(COPY));
        }

        Saved {
            copy_damage,
            directory: history.and_then(|history| files::directory(history, run)),
            copy: Some(run.join(COPY)),
            known: ArcSwap::from_pointee(copy.and_then(Result::ok).unwrap_or_default()),
            ..Saved::default()
        }
    }

    /// Reads the file of a tree that is about to be added, because it may have been repaired since
    /// the run began.
    pub(crate) fn reread(&self, tree: &str) {
        if let Some(directory) = &self.directory {
            let read = files::read(directory, tree);
            self.update(|known| known.store(tree, read));
        }
    }

    /// Returns `given` with the saved variables of a tree in place of those with the same name.
    pub fn with_variables(&self, tree: &str, given: &[(String, String)]) -> Vec<(String, String)> {
        overlay(given, variables(self.known.load().of(tree)))
    }

    /// Fails if saving `vars` for a failover group would put a secret into an open store.
    pub(super) fn check_sharing(&self, vars: &[(String, String)]) -> Result<(), Failure> {
        if !self.store.get().is_some_and(|store| store.is_open()) {
            return Ok(());
        }
        let is_secret = |(name, value): &&(String, String)| {
            !value.is_empty() && hide_value(name, value) != *value
        };
        let Some((name, _)) = vars.iter().find(is_secret) else { return Ok(()) };

        let message = format!(
            "cannot save {name}: it is a secret, and woodward uses etcd without a login or a client certificate"
        );
        Err(Failure::new(Code::Config, message).hint(
            "put the secret into `credentials` or an `environment_file` on each node, or protect etcd and set etcd_user or etcd_certificate",
        ))
    }

    /// Returns the directory for what has to survive a reboot, if there is one.
    pub fn state_directory(&self) -> Option<PathBuf> {
        self.directory.clone()
    }

    /// Returns whether any tree has a saved decision.
    pub fn is_used(&self) -> bool {
        let known = self.known.load();
        !known.local.is_empty() || !known.shared.is_empty()
    }

    /// Returns whether the stop of exactly this path is saved.
    pub fn has_stop(&self, path: &str) -> bool {
        self.known.load().stop(path).is_some()
    }

    /// Returns the paths whose stop is saved.
    pub(super) fn stops(&self) -> BTreeSet<String> {
        let known = self.known.load();
        let keys = known.local.values().chain(known.shared.values()).flat_map(BTreeMap::keys);
        keys.filter_map(|key| key.strip_prefix("stop/")).map(str::to_owned).collect()
    }

    /// Adds a saved stop, or the variables of a tree, to the reason of a row. `hide` masks secrets.
    pub(super) fn annotate(
        &self,
        row: &mut CompactRow,
        sources: &[Source],
        hide: impl Fn(&str, &str) -> String,
    ) {
        let CompactRow::Full(full) = row else { return };
        let known = self.known.load();

        // A one-shot that is stopped after its run stays done.
        let is_stopped = full.state == State::Stopped
            || full.state == State::Done
                && matches!(full.cause.as_deref(), Some(Cause::Stopped { .. }));
        if let Some(stop) = known.stop(&full.path)
            && is_stopped
        {
            let child = Arc::make_mut(full);
            child.wanted = state::Wanted::Down;
            child.set_cause(Some(Cause::Stopped { operator: Some(stop.who.clone()), saved: true }));
        } else if full.cause() == Some(&Cause::Manual)
            && ChildPath::new(&full.path).ancestors().any(|above| known.stop(above).is_some())
        {
            // The child is down with its supervisor, which has the cause.
            Arc::make_mut(full).cause = None;
        } else if full.state == State::Up
            && let Some(source) = sources.iter().find(|source| source.id == full.path)
        {
            for variable in known.describe_variables(source, |value| hide(&source.id, value)) {
                Arc::make_mut(full).add_to_reason(&variable);
            }
        }
    }

    /// Returns the cause of a child whose stop is saved.
    pub(super) fn stop_cause(&self, path: &str) -> Option<Cause> {
        Some(Cause::Stopped {
            operator: Some(self.known.load().stop(path)?.who.clone()),
            saved: true,
        })
    }

    /// Returns the contents of the copy, which exists only if there is something to pass on.
    fn encode_copy(&self) -> Option<Arc<[u8]>> {
        let known = self.known.load();
        let is_needed = self.is_used() || !known.unreadable.is_empty();

        is_needed.then(|| serde_json::to_vec(&**known).unwrap_or_default().into())
    }

    /// Changes what this daemon knows. [`Saver::guard`] updates the copy for the next
    /// daemon.
    fn update(&self, change: impl FnOnce(&mut Known)) {
        let _updating = self.updating.locked();
        let mut known = Known::clone(&self.known.load());
        change(&mut known);
        known.local.retain(|_, decisions| !decisions.is_empty());
        known.shared.retain(|_, decisions| !decisions.is_empty());
        self.known.store(Arc::new(known));
    }
}

fn variables<'d>(
    decisions: impl Iterator<Item = (&'d String, &'d Decision)>,
) -> Vec<(String, String)> {
    decisions
        .filter_map(|(key, decision)| {
            Some((key.strip_prefix("var/")?.to_owned(), decision.value.clone()?))
        })
        .collect()
}

/// Returns the variables of both lists. Those of `upper` take precedence.
pub fn overlay(lower: &[(String, String)], upper: Vec<(String, String)>) -> Vec<(String, String)> {
    let mut all = lower.to_vec();
    for (name, value) in upper {
        match all.iter_mut().rfind(|(known, _)| *known == name) {
            Some((_, old)) => *old = value,
            None => all.push((name, value)),
        }
    }
    all
}

fn apply_changes(decisions: &mut Decisions, changes: Changes) {
    for (key, decision) in changes {
        match decision {
            Some(decision) => decisions.insert(key, decision),
            None => decisions.remove(&key),
        };
    }
}
