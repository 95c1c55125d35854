//! Lists, adds and removes the groups of a `supervisord.conf` that runs without an import. Each
//! change is an ordinary apply.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use woodward_model::import::supervisord::details::Details;
use woodward_model::import::supervisord::direct::{Group, Programs, TREE_VARIABLE};
use woodward_model::safe_path;
use woodward_model::tree::{self, Files, Options};
use woodward_model::util::diagnostic::Severity;
use woodward_model::util::report::Failure;
use woodward_model::util::task::spawn_blocking;

use super::ServerReloads;
use crate::apply::{Operation, Refused, Wanted};
use crate::changes::{Changes, Terms};
use crate::recovery::applied::{Applied, Source};
use crate::{Handle, Who};

/// The groups of one tree.
#[derive(Serialize, Deserialize)]
pub struct Listing {
    pub tree: String,
    pub file: String,
    pub groups: Vec<Group>,
    /// The keys of the processes by path. Only the daemon has them.
    #[serde(skip)]
    pub details: BTreeMap<String, Details>,
}

/// A change to the groups of a tree. It leaves the other groups as they are, even if the file has
/// changed them.
#[derive(Clone)]
pub enum GroupChange {
    Add(String),
    /// Removes this group, or all groups.
    Remove(Option<String>),
}

impl GroupChange {
    /// Returns the text of the tree after this change. It blocks on the file system.
    pub(crate) fn new_text(&self, applied: &Applied, source: &Source) -> Result<String, Refused> {
        let mut programs = running(applied, source).ok_or_else(|| not_supervisord(&source.id))?;
        match self {
            GroupChange::Remove(name) => programs.remove(name.as_deref()),
            GroupChange::Add(name) => {
                if !programs.add(name, in_file(applied, source)?) {
                    return Err(Refused::Broken(format!(
                        "cannot add {name}: the file has no such group"
                    )));
                }
            }
        }
        Ok(programs.to_text())
    }
}

pub(crate) fn not_supervisord(tree: &str) -> Refused {
    Refused::Broken(format!(
        "cannot change the programs of {tree}: no supervisord.conf runs under this name"
    ))
}

fn running(applied: &Applied, source: &Source) -> Option<Programs> {
    Programs::from_text(&applied.options_as_seen().files.read(&source.file).ok()?)
}

/// Reads and validates the file as it is now.
fn in_file(applied: &Applied, source: &Source) -> Result<Programs, Refused> {
    let options = Options { vars: source.vars.clone(), ..applied.options() };
    if let Err(diagnostics) = tree::load(&source.file, &options) {
        let errors = diagnostics.iter().filter(|diagnostic| diagnostic.severity == Severity::Error);
        let errors: String = errors.map(|error| format!("{error}\n")).collect();
        return Err(Refused::Broken(format!(
            "{errors}cannot use {}: it is invalid",
            source.file.display()
        )));
    }
    let text = Files::as_seen(options.files.seen()).read(&source.file).unwrap_or_default();
    Programs::from_text(&text).ok_or_else(|| not_supervisord(&source.id))
}

/// supervisord gives a new program its `startretries`, and does not start the other `FATAL`
/// programs again.
fn terms(who: Who) -> Terms {
    Terms { who, skips_trials: true, ..Terms::default() }
}

/// The groups of all trees that run from a `supervisord.conf`.
#[derive(Clone)]
pub struct ProgramGroups {
    applied: Arc<ArcSwap<Applied>>,
    changes: Changes,
    servers: Option<ServerReloads>,
}

impl Handle {
    /// Returns the interface to supervisord's groups.
    pub fn program_groups(&self) -> ProgramGroups {
        ProgramGroups {
            applied: self.applied.clone(),
            changes: self.changes(),
            servers: self.server_reloads(),
        }
    }
}

impl ProgramGroups {
    /// Returns the groups that are in use or, with `from_file`, those that the files have now. It
    /// blocks on the file system.
    pub fn list(&self, only: Option<&str>, from_file: bool) -> Result<Vec<Listing>, Refused> {
        let applied = self.applied.load_full();
        let mut listings = Vec::new();
        for source in
            applied.sources().iter().filter(|source| only.is_none_or(|tree| source.id == tree))
        {
            let Some(programs) = running(&applied, source) else { continue };
            let programs = if from_file { in_file(&applied, source)? } else { programs };
            let (groups, details) = programs.into_groups();
            listings.push(Listing {
                tree: source.id.clone(),
                file: source.file.display().to_string(),
                groups,
                details,
            });
        }
        Ok(listings)
    }

    /// Returns the ID of the tree that was started by calling woodward as `supervisord`.
    pub fn drop_in_tree(&self) -> Option<String> {
        let applied = self.applied.load();
        let is_drop_in =
            |source: &&Source| source.vars.iter().any(|(name, _)| name == TREE_VARIABLE);
        applied.sources().iter().find(is_drop_in).map(|source| source.id.clone())
    }

    pub fn has_other_trees(&self, tree: &str) -> bool {
        self.applied.load().sources().iter().any(|source| source.id != tree)
    }

    /// Creates the `AUTO` log files in the background. Scripts expect them even before a program
    /// has started.
    pub fn create_automatic_logs(&self) {
        let groups = self.clone();
        // A thread of the runtime would stay, and a container may have few PIDs. Without a thread,
        // each file appears when its program starts.
        let _ = std::thread::Builder::new().spawn(move || {
            let listings = groups.list(None, false).unwrap_or_default();
            let details = listings.iter().flat_map(|listing| listing.details.values());
            for file in details.flat_map(Details::automatic_logs) {
                // The start of the program reports a file that cannot be written.
                let _ = safe_path::resolve(Path::new(file)).and_then(|entry| entry.create(0o600));
            }
        });
    }

    /// Applies a change. It waits until removed processes have exited, but not until added ones are
    /// up.
    pub async fn change(&self, tree: &str, change: GroupChange, who: Who) -> Result<(), Failure> {
        let is_removal = matches!(change, GroupChange::Remove(_));
        let mut following =
            self.changes.submit(Operation::Groups(tree.to_owned(), change), terms(who));
        following.switched().await?;
        if is_removal {
            following.finished().await?;
        } else {
            self.create_automatic_logs();
        }
        Ok(())
    }

    /// Checks the file of a tree, and applies its server sections. The returned future stops all
    /// programs, and then starts those of the file.
    pub async fn reload(
        &self,
        tree: String,
        who: Who,
    ) -> Result<impl Future<Output = Result<(), Failure>> + Send + use<>, Failure> {
        let applied = self.applied.load_full();
        let source = applied.sources().iter().find(|source| source.id == tree).cloned();
        let source = source.ok_or_else(|| not_supervisord(&tree))?;
        let file: PathBuf = source.file.clone();
        let check = spawn_blocking(move || in_file(&applied, &source).map(drop));
        check.await.map_err(|_| Refused::Closed)??;

        if let Some(servers) = &self.servers
            && self.drop_in_tree().as_ref() == Some(&tree)
        {
            let (answer, result) = oneshot::channel();
            servers.send((file.clone(), answer)).map_err(|_| Refused::Closed)?;
            let broken = |why| Refused::Broken(format!("cannot reload {}: {why}", file.display()));
            result.await.map_err(|_| Refused::Closed)?.map_err(broken)?;
        }

        let groups = self.clone();
        Ok(async move {
            groups.change(&tree, GroupChange::Remove(None), who.clone()).await?;
            let operation = Operation::Wanted(Wanted::File(Some(file), Vec::new()));
            groups.changes.submit(operation, terms(who)).switched().await?;
            groups.create_automatic_logs();
            Ok(())
        })
    }
}
