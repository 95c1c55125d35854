//! Writes decisions to the state directory or to the cluster's store, and saves and removes stops.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::oneshot;
use woodward_engine::{Reply, Verb};
use woodward_host::os::clock;
use woodward_host::record::Record;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::Marks;
use woodward_model::plan::ChildPath;
use woodward_model::util::report::{Code, Failure};

use super::{Changes, Decision, Decisions, Saved, SharedStore, apply_changes, files};
use crate::dispatcher::inbox::{Inbox, Input};
use crate::durable::{Data, Durable};
use crate::hosts::groups::Groups;
use crate::plans::running_plan::RunningPlan;
use crate::recovery::applied::Applied;
use crate::{Closed, Who};

fn stop_of(path: &str, who: &Who) -> Changes {
    vec![(format!("stop/{path}"), Some(Decision::new(None, who)))]
}

fn cannot_save_stop(path: &str, failure: Failure) -> Failure {
    let message =
        format!("cannot save the stop of {path}: {}; nothing was stopped", failure.message);
    Failure { message, ..failure }
}

fn saved_event(path: &str, text: String, who: &Who) -> FactLine {
    FactLine::plain(clock::wall(), 0, path, 0, EventKind::Saved, text).wanted_by(who)
}

/// Where the decisions of a tree are stored.
pub(super) enum Storage<'s> {
    Directory(&'s Path),
    Cluster(&'s dyn SharedStore),
}

/// Saves and removes decisions, and tells the dispatcher about each change.
pub struct Saver {
    pub(super) saved: Arc<Saved>,
    pub(super) applied: Arc<ArcSwap<Applied>>,
    plans: Arc<ArcSwap<Vec<Arc<RunningPlan>>>>,
    groups: Groups,
    pub(super) durable: Durable,
    pub(super) record: Record,
    pub(super) inbox: Inbox,
    /// Keeps the stored decisions in the same order as the requests to the engine.
    pub(super) turn: tokio::sync::Mutex<()>,
}

impl Saver {
    pub(crate) fn new(
        saved: Arc<Saved>,
        applied: Arc<ArcSwap<Applied>>,
        plans: Arc<ArcSwap<Vec<Arc<RunningPlan>>>>,
        groups: Groups,
        durable: Durable,
        record: Record,
        inbox: Inbox,
    ) -> Saver {
        let turn = tokio::sync::Mutex::default();
        Saver { saved, applied, plans, groups, durable, record, inbox, turn }
    }

    /// Returns the decisions in effect.
    pub fn saved(&self) -> &Arc<Saved> {
        &self.saved
    }

    /// Saves the stop of a path, and then stops it. Nothing is stopped if the stop cannot be saved.
    pub async fn stop_and_save(&self, path: &str, who: Who) -> Result<Reply, Failure> {
        let cannot = |failure| cannot_save_stop(path, failure);
        let turn = self.turn.lock().await;
        self.check_stop(path).map_err(cannot)?;
        let tree = ChildPath::new(path).tree();
        let epoch = self.groups.epoch(path);
        self.store_decisions(tree, stop_of(path, &who)).await.map_err(cannot)?;
        // The next node may have read the store before the write arrived.
        let has_moved = self.groups.epoch(path) != epoch || self.groups.is_expired(path);
        if has_moved {
            let message = format!(
                "cannot stop {path}: its failover group left this node while the stop was being saved"
            );
            return Err(
                Failure::new(Code::TryAgain, message).hint("repeat the command on the active node")
            );
        }
        self.inbox.post(Input::SavedStop(Box::new(saved_event(
            path,
            format!("stop saved by {who}"),
            &who,
        ))));
        let answered = self.post_request(path, Verb::Stop { with_dependents: false }, who);
        drop(turn);
        answered.await.map_err(|_| Failure::new(Code::TryAgain, Closed.to_string()))
    }

    /// Fails if [`Saver::stop_and_save`] would be refused now.
    pub async fn check_saving_stop(&self, path: &str, who: &Who) -> Result<(), Failure> {
        let cannot = |failure| cannot_save_stop(path, failure);
        self.check_stop(path).map_err(cannot)?;
        self.probe(ChildPath::new(path).tree(), stop_of(path, who)).await.map_err(cannot)
    }

    /// Fails if a tree has nowhere to store these changes, or if its file could not take them now.
    pub(super) async fn probe(&self, tree: &str, changes: Changes) -> Result<(), Failure> {
        let Storage::Directory(directory) = self.storage(tree)? else { return Ok(()) };
        self.check_listed(directory)?;
        self.check_mounted(tree)?;

        let mut decisions = self.saved.known.load().local.get(tree).cloned().unwrap_or_default();
        apply_changes(&mut decisions, changes);
        if !decisions.is_empty() {
            files::check(directory).await?;
        }
        files::probe(directory, tree, &decisions).await
    }

    /// Returns the mount point of the state directory's file system, if a tree stores its
    /// decisions there and it is not mounted.
    fn missing_mount(&self, tree: &str) -> Option<PathBuf> {
        let Ok(Storage::Directory(directory)) = self.storage(tree) else { return None };
        self.durable.missing_mount().or_else(|| files::bare_mount(directory))
    }

    /// Fails if a file would be written below the mount point, where the next run does not find it.
    fn check_mounted(&self, tree: &str) -> Result<(), Failure> {
        let Some(point) = self.missing_mount(tree) else { return Ok(()) };
        Err(Failure::new(Code::Failed, files::describe_unmounted(&point))
            .hint("mount it again, or repeat the command without --save"))
    }

    /// Removes the saved stop of a path, and then starts it.
    pub async fn start_and_unsave(&self, path: &str, who: Who) -> Result<Reply, Failure> {
        let turn = self.turn.lock().await;
        let removed = self
            .store_decisions(ChildPath::new(path).tree(), vec![(format!("stop/{path}"), None)])
            .await;
        removed.map_err(|failure| Failure {
            message: format!(
                "cannot start {path}: the stop saved with --save cannot be removed: {}",
                failure.message
            ),
            ..failure
        })?;
        let event = match self.missing_mount(ChildPath::new(path).tree()) {
            Some(point) => {
                let text = format!(
                    "saved stop ended by {who}, but it remains on the disk: {}; mount it again before woodward exits, or the next run keeps {path} stopped",
                    files::describe_unmounted(&point)
                );
                let subject = point.to_string_lossy();
                saved_event(path, text, &who)
                    .with_part(Marks { subject: Some(&subject), ..Marks::default() })
            }
            None => saved_event(path, format!("saved stop removed by {who}"), &who),
        };
        self.inbox.post(Input::SavedStop(Box::new(event)));
        let answered = self.post_request(path, Verb::Start, who);
        drop(turn);
        let stopping = |_| {
            Failure::new(Code::TryAgain, format!("cannot start {path}: the daemon is stopping"))
        };
        answered.await.map_err(stopping)
    }

    fn post_request(&self, path: &str, verb: Verb, who: Who) -> oneshot::Receiver<Reply> {
        let (answer, answered) = oneshot::channel();
        self.inbox.post(Input::Request { path: path.into(), verb, who, answer });
        answered
    }

    pub(super) fn record_saved(&self, path: &str, text: String, who: &Who) {
        self.record.fact(saved_event(path, text, who));
    }

    /// Refuses the paths whose stop could not be enforced at the next start.
    fn check_stop(&self, path: &str) -> Result<(), Failure> {
        if path.contains('#') {
            let failure =
                Failure::usage("it is an instance of a template, which does not survive a reboot");
            return Err(failure.hint("stop it without --save"));
        }

        // The row of a job that is stopped has no schedule, so this needs the plan.
        let plans = self.plans.load();
        let mut workers = plans.iter().flat_map(|plan| plan.workers_within(path));
        if workers.any(|worker| *worker.path == *path && worker.schedule.is_some()) {
            let failure = Failure::usage("it is a scheduled job");
            return Err(failure.hint(
                "put the job under a supervisor of its own, and stop that supervisor with --save",
            ));
        }

        if let Storage::Cluster(_) = self.storage(ChildPath::new(path).tree())? {
            if ChildPath::new(path).tree() == path {
                let failure = Failure::usage(
                    "it is a whole failover group, which must be stopped through the cluster",
                );
                return Err(failure.hint(format!("woodward cluster stop {path}")));
            }
            if self.groups.epoch(path) == 0 || self.groups.is_expired(path) {
                let failure = Failure::new(Code::Failed, "its group is not active on this node");
                return Err(failure.hint(
                    "run the command on the active node, which woodward cluster status shows",
                ));
            }
        }

        self.check_mounted(ChildPath::new(path).tree()).map_err(|failure| {
            failure.hint(format!("mount it again, or stop it without saving: woodward stop {path}"))
        })
    }

    pub(super) fn storage(&self, tree: &str) -> Result<Storage<'_>, Failure> {
        let plan = self.plans.load().iter().find(|plan| plan.id() == tree).map(|it| it.header());
        if plan.as_ref().is_some_and(|plan| plan.pacemaker.is_some()) {
            let failure = Failure::usage(
                "Pacemaker manages this tree, and a change saved here would not reach the other nodes",
            );
            return Err(failure
                .hint("change the tree file on every node, for example with autostart = false"));
        }
        if plan.is_some_and(|plan| plan.failover.is_some()) {
            let store = self.saved.store.get().map(|store| Storage::Cluster(&**store));
            return store.ok_or_else(|| {
                Failure::new(Code::TryAgain, "this node has not joined its cluster")
            });
        }
        self.saved.directory.as_deref().map(Storage::Directory).ok_or_else(|| {
            Failure::new(Code::Failed, "woodward has no writable state directory").hint(files::HINT)
        })
    }

    /// Stores changes durably, and then passes them to the dispatcher. The caller holds the turn.
    pub(super) async fn store_decisions(
        &self,
        tree: &str,
        changes: Changes,
    ) -> Result<(), Failure> {
        let storage = self.storage(tree);
        let mut local = self.saved.known.load().local.get(tree).cloned().unwrap_or_default();
        // A tree that has gained `[failover]` may still have decisions in its file.
        let removals: Changes = changes
            .iter()
            .filter(|(key, new)| new.is_none() && local.contains_key(key))
            .cloned()
            .collect();

        let (directory, local_changes) = match storage {
            Ok(Storage::Directory(directory)) => (Some(directory), changes),
            Ok(Storage::Cluster(store)) => {
                let json = |decision: &Decision| serde_json::json!(decision).to_string();
                let writes = changes
                    .iter()
                    .map(|(key, new)| (key.clone(), new.as_ref().map(json)))
                    .collect();
                store.write(tree, writes).await.map_err(|why| {
                    Failure::new(Code::TryAgain, format!("etcd did not confirm the change: {why}"))
                        .hint("repeat the command when woodward cluster status shows that etcd responds")
                })?;
                self.saved.update(|known| {
                    apply_changes(known.shared.entry(tree.into()).or_default(), changes)
                });
                self.guard();
                (self.saved.directory.as_deref(), removals)
            }
            Err(failure) if removals.is_empty() => return Err(failure),
            Err(_) => (self.saved.directory.as_deref(), removals),
        };

        if let Some(directory) = directory
            && !local_changes.is_empty()
        {
            self.check_listed(directory)?;
            let only_removes = local_changes.iter().all(|(_, new)| new.is_none());
            apply_changes(&mut local, local_changes);
            match self.check_mounted(tree) {
                Ok(()) => self.write_decisions(directory, tree, &local).await?,
                // A start must work without the disk. The writer updates the file when it is back.
                Err(_) if only_removes => {
                    let data = Data::Decisions(tree.to_owned());
                    let file = files::file(directory, tree);
                    self.durable.put(data, file, files::encode(&local).into());
                }
                Err(failure) => return Err(failure),
            }
            self.saved.update(|known| known.store(tree, Ok(local)));
            self.guard();
        }

        self.inbox.post(Input::SavedChanged);
        Ok(())
    }

    /// Fails if the directory could not be read, because writing would discard whatever a file
    /// contains.
    fn check_listed(&self, directory: &Path) -> Result<(), Failure> {
        if self.saved.known.load().unreadable.contains_key("") {
            let message =
                format!("{} could not be read when woodward started", directory.display());
            return Err(Failure::new(Code::Failed, message).hint(files::HINT));
        }
        Ok(())
    }

    /// Replaces the file of a tree. After a failure, the file keeps or gets back the decisions in
    /// effect.
    async fn write_decisions(
        &self,
        directory: &Path,
        tree: &str,
        new: &Decisions,
    ) -> Result<(), Failure> {
        if !new.is_empty() {
            files::check(directory).await?;
        }

        let known = self.saved.known.load_full();
        let file = files::file(directory, tree);
        if known.unreadable.contains_key(tree) {
            self.durable.preserve(&file);
        }

        let data = Data::Decisions(tree.to_owned());
        self.durable.put(data.clone(), file.clone(), files::encode(new).into());
        let Err(why) = self.durable.synced(data.clone()).await else { return Ok(()) };

        self.durable.put(data, file, known.local.get(tree).and_then(files::encode).into());
        Err(Failure::new(Code::Failed, why).hint("fix that error, and repeat the command"))
    }
}
