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

pub(super) mod digest;
mod proposal;
mod result;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::{spawn, spawn_blocking};
use woodward_engine::{Reply, Verb};

use super::inbox::{ApplyStep, Input};
use super::set::{self, Set};
use super::{Handle, Who, apply_first, command, values};
use crate::tree::{self, Options};
use crate::util::atomic_file;
use crate::util::input::{READ_TIMEOUT, hang};
use proposal::source_of;
pub(super) use proposal::{Proposal, Purpose, TreeChange};
pub(super) use result::ApplyResponse;
pub use result::{Changed, Forecast, PathForecast, Refused, Reload, What};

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

/// A requested change, or one of the runtime's own.
#[derive(Clone)]
enum Change {
    Wanted(Wanted),
    /// The applied files of these trees, with exactly these variables. With `Purpose::Set`, no hooks run.
    #[cfg_attr(not(feature = "full"), allow(dead_code, reason = "the small build cannot unset variables"))]
    Variables(Vec<super::applied::Source>, Purpose),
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
        self.change_as_previewed(wanted, dry, &[], who).await
    }

    /// Like [`Handle::change`], but refuses unless the change has one of the digests in `expect`, if there are any.
    pub(crate) async fn change_as_previewed(
        &self,
        wanted: Wanted,
        dry: bool,
        expect: &[String],
        who: Who,
    ) -> Result<Vec<Reload>, Refused> {
        if !dry && matches!(wanted, Wanted::File(..)) {
            // logrotate and operators send SIGHUP to make woodward reopen its log files.
            self.record().look_at_files();
        }
        // Applies must not overlap, because each one is compared with the running plans.
        let _turn = self.apply_lock.lock().await;
        self.change_locked(Change::Wanted(wanted), dry, expect, who).await
    }

    /// Replaces the variables of trees, without picking up edits of their files.
    #[cfg(feature = "full")]
    pub(super) async fn rebind(
        &self,
        sources: Vec<super::applied::Source>,
        purpose: Purpose,
        dry: bool,
        expect: &[String],
        who: Who,
    ) -> Result<Vec<Reload>, Refused> {
        let _turn = self.apply_lock.lock().await;
        self.change_locked(Change::Variables(sources, purpose), dry, expect, who).await
    }

    /// Undoes the last apply, provided that it changed one of these trees.
    #[cfg(feature = "full")]
    pub(crate) async fn roll_back(&self, trees: &[String], who: Who) -> Result<Vec<Reload>, Refused> {
        let _turn = self.apply_lock.lock().await;
        if !trees.iter().any(|tree| self.applied.load().can_undo(tree)) {
            return Err(Refused::Broken(format!(
                "cannot undo: the last change was not applied to {}",
                trees.join(", ")
            )));
        }
        self.change_locked(Change::Wanted(Wanted::Before), false, &[], who).await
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
    pub(crate) async fn remove_tree(
        &self,
        tree: String,
        dry: bool,
        expect: &[String],
        who: Who,
    ) -> Result<Vec<Reload>, Refused> {
        let _turn = self.apply_lock.lock().await;
        let applied = self.applied.load_full();
        if source_of(&applied, &tree).is_none() || applied.sources().len() == 1 {
            let why = "it is already being removed, or it is the only remaining tree";
            return Err(Refused::Broken(format!("cannot remove {tree}: {why}")));
        }
        let mut removal = [(tree, None)];
        self.require_digest(expect, &mut removal, &mut [], &who).await?;
        let [(tree, expected)] = removal;
        let mut reloads = vec![self.remove_tree_locked(tree, dry, expected, who).await?];
        if dry {
            digest::publish(&mut reloads);
        }
        Ok(reloads)
    }

    /// Previews the removals and proposals of a request, and refuses unless they have one of the digests in `expect`. Each
    /// tree is given its own digest, which the dispatcher checks again when it makes the change.
    async fn require_digest(
        &self,
        expect: &[String],
        removals: &mut [(String, Option<String>)],
        proposals: &mut [Proposal],
        who: &Who,
    ) -> Result<(), Refused> {
        if expect.is_empty() {
            return Ok(());
        }
        let mut digests = Vec::new();
        for (tree, expected) in removals {
            *expected = self.remove_tree_locked(tree.clone(), true, None, who.clone()).await?.forecast.digest;
            digests.extend(expected.clone());
        }
        for proposal in proposals {
            proposal.expected = self.preview(proposal, who).await?.digest;
            digests.extend(proposal.expected.clone());
        }
        digest::check_request(&digests, expect)
    }

    /// Removes a tree. The caller holds the apply lock.
    async fn remove_tree_locked(
        &self,
        tree: String,
        dry: bool,
        expected: Option<String>,
        who: Who,
    ) -> Result<Reload, Refused> {
        let (answer, answered) = oneshot::channel();
        let step = ApplyStep::Remove { tree: tree.clone(), dry, expected, who: who.clone(), answer };
        self.inbox.post(Input::ApplyStep(Box::new(step)));
        let forecast = answered.await.map_err(|_| Refused::Closed)??;
        if dry {
            return Ok(Reload { forecast, done: None });
        }
        let (handle, (removed, done)) = (self.clone(), oneshot::channel());
        spawn(async move {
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
    async fn change_locked(
        &self,
        change: Change,
        dry: bool,
        expect: &[String],
        who: Who,
    ) -> Result<Vec<Reload>, Refused> {
        self.apply_started.notify_one();
        let is_undo = matches!(change, Change::Wanted(Wanted::Before));
        let skips_hooks = matches!(change, Change::Variables(_, Purpose::Set));
        let applied = self.applied.load_full();
        let earlier = applied.clone();
        let plans = self.plans();
        let save = match &change {
            Change::Wanted(Wanted::Set(set)) if set.save && !dry => Some(set.path.clone()),
            _ => None,
        };
        let limits = match &change {
            Change::Wanted(Wanted::Set(set)) if !dry => Some(set.clone()),
            _ => None,
        };
        let saved = self.saved.clone();
        let read = move || match change {
            Change::Wanted(wanted) => proposal::read_with_saved(&wanted, &applied, &plans, &saved),
            Change::Variables(sources, purpose) => proposal::rebind(sources, purpose, &applied, &plans),
        };
        let mut proposals = spawn_blocking(read).await.map_err(|_| Refused::Closed)??;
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
        // Undoing the addition of a tree removes it.
        let is_kept = |id: &String| !is_undo || proposals.iter().any(|proposal| proposal.source.id == *id);
        let ids = earlier.sources().iter().map(|source| source.id.clone());
        let mut removals: Vec<_> = ids.filter(|id| !is_kept(id)).map(|id| (id, None)).collect();
        self.require_digest(expect, &mut removals, &mut proposals, &who).await?;
        if !dry && save.is_none() && !skips_hooks {
            self.run_before_apply_hooks(&proposals, &who).await?;
            for proposal in &mut proposals {
                proposal.already_run = self.apply_first(proposal, &who).await?;
            }
            if removals.len() + proposals.len() > 1 {
                // The commands may have run for minutes, and no tree should change if a later one would be refused.
                self.require_digest(expect, &mut removals, &mut proposals, &who).await?;
            }
        }
        let _trial = match limits.zip(proposals.first()) {
            Some((set, proposal)) => self.try_limits(&set, &proposal.plan).await?,
            None => None,
        };
        let running = self.plans();
        let mut changed = false;
        let mut reloads: Vec<Reload> = Vec::new();
        let after = |refused: Refused, done: &[Reload]| match refused {
            Refused::Outdated { .. } if !dry => Refused::Outdated {
                applied: done.iter().map(|reload| reload.forecast.tree.clone()).collect(),
            },
            other => other,
        };
        for (tree, expected) in removals {
            let removed = self.remove_tree_locked(tree, dry, expected, who.clone()).await;
            reloads.push(removed.map_err(|refused| after(refused, &reloads))?);
            changed = true;
        }
        for proposal in proposals {
            // The first tree of an undo restores the saved files of all trees, so the undo state must be
            // saved at that point.
            let is_news = is_undo || proposal.changes_anything(&earlier, &running);
            let tree_change = match (is_news, changed) {
                (false, _) => TreeChange::Unchanged,
                (true, false) => TreeChange::FirstInBatch,
                (true, true) => TreeChange::LaterInBatch,
            };
            let proposal = Proposal { tree_change, ..proposal };
            changed |= is_news;
            let (old_keys, new_keys) = (proposal.written_before.clone(), proposal.written.clone());
            let (answer, answered) = oneshot::channel();
            self.inbox.post(Input::Apply { proposal: Box::new(proposal), dry, who: who.clone(), answer });
            let response = answered.await.map_err(|_| Refused::Closed)?;
            let (mut forecast, done) = response.map_err(|refused| after(refused, &reloads))?;
            // The keys of a large tree are compared in a thread, so that the dispatcher is not held up.
            let explained = spawn_blocking(move || {
                old_keys.inspect(|old_keys| values::explain(&mut forecast, old_keys, &new_keys));
                forecast
            });
            reloads.push(Reload { forecast: explained.await.map_err(|_| Refused::Closed)?, done });
        }
        if dry {
            digest::publish(&mut reloads);
        }
        self.finish_failover(&running).await;
        if let Some(path) = save {
            self.save_overrides(&path).await?;
        }
        Ok(reloads)
    }

    /// Runs the `before_apply` commands of each running tree in which something is started, stopped or
    /// restarted. If there are several trees, all are previewed first, so that a refusal comes before any
    /// command has run and any tree has changed.
    async fn run_before_apply_hooks(&self, proposals: &[Proposal], who: &Who) -> Result<(), Refused> {
        let plans = self.plan_headers();
        let mut due = Vec::new();
        for proposal in proposals {
            let running = plans.iter().find(|plan| plan.tree.id == proposal.plan.tree.id);
            let with_hooks = running.filter(|plan| !plan.before_apply.is_empty());
            if with_hooks.is_some() || proposals.len() > 1 {
                let forecast = self.preview(proposal, who).await?;
                due.extend(with_hooks.filter(|_| forecast.paths.iter().any(|path| path.what != What::Stay)));
            }
        }
        for plan in due {
            let done = command::run_all(&self.os, "+before_apply", &plan.before_apply, HOOK_TIMEOUT).await;
            let hide = |text: String| crate::util::secrets::hide(&plan.secrets, &text);
            done.map_err(|(command, why)| Refused::Hook {
                tree: plan.tree.id.to_string(),
                command: hide(command),
                why: hide(why),
            })?;
        }
        Ok(())
    }

    /// Runs the one-shots with `apply_first`, and returns their paths. An undo skips them: an old migration
    /// must not run against a newer schema, and its failure must not keep the old release down.
    async fn apply_first(&self, proposal: &Proposal, who: &Who) -> Result<Vec<String>, Refused> {
        let marked = apply_first::marked(&proposal.written);
        if marked.is_empty() || proposal.purpose == Purpose::Set {
            return Ok(Vec::new());
        }
        // This preview is taken after the `before_apply` commands, which may have run for minutes.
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
        let (file, text) = (layer.clone(), applied.override_layer(&source.file));
        let write = move || {
            atomic_file::create_directory(file.parent().unwrap_or(Path::new("/")), 0o777)
                .and_then(|()| atomic_file::replace(&file, &text, atomic_file::ORDINARY))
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

#[cfg(test)]
mod tests;
