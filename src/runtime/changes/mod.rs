//! Takes every change of configuration from its request to its outcome.
//!
//! The [`machine`] makes all decisions. [`Changes`] stores it after each step, carries out its
//! effects in tasks of their own, and passes the results to the clients that follow a change. A
//! change continues when its follower is dropped.
//!
//! | Type | Purpose |
//! |---|---|
//! | [`Changes`] | Accepts changes, steps the machine, and watches each change until it has an outcome. |
//! | [`Revisions`] | Owns the machine and its store, and answers queries about revisions. |
//! | [`Progress`] | Owns what is not stored: the requests, their followers and what they wait for. |
//! | [`Applier`] | Reads, prepares and switches the trees of one change. |
//! | [`Following`] | Delivers the updates of one change to its client. |
//!
//! # The path of an apply
//!
//! The control socket, SIGHUP and the library all submit a *change* to one pure state machine
//! (`runtime/changes/machine`), and then only follow it. The machine gives one change at a time its
//! turn for steps 1 to 4. After each step, the machine is stored in the run state and the tree's
//! revisions in the state directory (`runtime/changes/store.rs`). Only then does the daemon act or
//! report.
//!
//! 1. **Check.** The daemon reads and validates the files as its own user, with the environment
//!    that it was started with (`runtime/apply/batch.rs`, `proposal.rs`). A rollback or an undo
//!    reads the stored files of a revision instead (`going_back.rs`), and is refused unless the
//!    named files are those of that revision (`exact.rs`). A change that would break the next start
//!    is refused (`next_start.rs`). `--dry-run` ends here without entering the machine, and prints
//!    a digest (`runtime/apply/digest.rs`), which `--expect` checks now and again in step 4.
//! 2. **Number.** For each tree, the machine creates a revision, joins the same one if it is
//!    already under way, or finds that nothing changes.
//! 3. **Prepare.** The `before_apply` commands and the one-shots with `apply_first` run
//!    (`runtime/apply/apply_first.rs`). If one fails, or the daemon dies, the revision is refused
//!    and no service has changed. The named files are read again after each one-shot
//!    (`step_output.rs`). Going back skips these one-shots and names them (`skipped_steps.rs`). An
//!    apply repeats those that a refused apply has run (`stale_steps.rs`). The revision is also
//!    refused if a service that would restart, or its migration, lacks its program or image
//!    (`missing_programs.rs`).
//! 4. **Switch.** The dispatcher (`runtime/dispatcher/apply.rs`) has the engine compare the two
//!    trees (`engine/changes/difference.rs`), and saves a copy of the files in the run state before
//!    any start (`runtime/recovery/applied.rs`). A revision that was still waiting is now
//!    superseded.
//! 5. The engine stops and starts the children (`engine/changes/apply.rs`), and a pool one instance
//!    at a time (`rolling_restart.rs`). A slow stop holds back only the related starts
//!    (`early_starts.rs`, `second_tries.rs`). `order` keeps the order of the tree across
//!    supervisors, and tells a dry run who waits for whom.
//! 6. **Watch.** `runtime/changes/watch.rs` gives the forecast to a judge, and waits until the
//!    revision is live or has failed. If a follower has ordered `--rollback`, the machine queues
//!    the way back ahead of all other changes.
//!
//! After that, `runtime/changes/served.rs` follows the services until they have run steadily, so
//! that a rollback can pass over a revision that went into a crash loop.
//! `runtime/changes/failed_release.rs` watches the disk while it has a release that was refused or
//! rolled back. `runtime/dispatcher/started_files.rs` records the services that were started from
//! other named files than their revision's, and keeps a rolling restart halted after such a retry.
//! These two, rollbacks and the notes of `status` all learn from `runtime/changes/drift.rs` how the
//! disk differs from a revision.
//!
//! A new daemon runs the saved copy, and tells the machine which configuration that is. The machine
//! resumes the revision that it names, with its timeout and rollback. A configuration that it does
//! not know, because of a cold start or an earlier release, becomes a new revision.

pub mod changed_code;
mod deferral;
pub(crate) mod drift;
mod failed_release;
mod first_start;
mod following;
mod list;
pub mod machine;
pub(crate) mod moved_images;
mod new_code;
mod next_start;
#[cfg(feature = "full")]
pub mod release;
mod report;
mod revisions;
mod served;
pub mod store;
mod watch;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Notify, OwnedMutexGuard, mpsc};
use woodward_host::os::{Os, clock};
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::typed::{self, Notice};
use woodward_host::record::format::span;
use woodward_model::tree::syntax::head::literal_tree_id;
use woodward_model::util::input::hang;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

use super::apply::{
    Applier, Batch, Operation, Refused, Reload, apply_first, note_on_overdue_steps,
};
use super::{Handle, Who};
pub(crate) use deferral::SavedChange;
pub use following::{Following, Update};
pub use list::{RevisionEntry, stored_revisions};
use machine::{
    Cause, Change, ChangeFault, ChangeInput, Configuration, Effect, Machine, Order, Origin, Phase,
    Role, Subject, Undo,
};
pub use report::Outcome;
pub(crate) use revisions::Revisions;
use store::Snapshot;
pub use store::stored_users;
use watch::Watch;

/// The least time that a new daemon has to look at a change whose timeout expired while no daemon
/// watched it.
const GRACE_AFTER_RESTART: u64 = 3000;

/// Which values of environment files and secret variables a rollback uses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Environment {
    Stored,
    Current,
}

/// The options of a request.
#[derive(Clone, Default)]
pub struct Terms {
    pub who: Who,
    /// Only report what would happen.
    pub dry: bool,
    /// The digests of dry runs, of which the change must have one if there are any.
    pub expect: Vec<String>,
    pub rollback: bool,
    /// Whether it is the rollback that a failed change has ordered.
    pub is_automatic: bool,
    pub timeout: Option<Duration>,
    /// The variables to save if the change succeeds.
    pub save: Vec<(String, String)>,
    /// How the request changes the saved variables, whenever it does so. `None` removes a
    /// variable.
    pub saving: Vec<(String, Option<String>)>,
    /// The values that a rollback uses, if the client has chosen.
    pub environment: Option<Environment>,
    /// Whether a rollback or an undo may start other named files than those of its target.
    pub accepts_other_files: bool,
    /// The ID of the rollout to store with the revisions.
    pub rollout: Option<String>,
    /// Whether to interrupt busy services.
    pub now: bool,
    /// Whether only the restart limits judge the services that the change starts. Otherwise a
    /// service is parked at its first failed start, and is retried by the next apply.
    pub skips_trials: bool,
    /// Whether the change is cancelled if its client leaves while it waits for a busy service.
    pub is_attached: bool,
    /// The ID of its wait, if the client or the previous daemon has chosen one.
    pub wait_id: Option<String>,
    /// For a change that the previous daemon had deferred, the identities that its configurations
    /// must still have.
    pub resumes: Option<Vec<String>>,
}

/// What this daemon has of an unfinished change besides its stored state.
#[derive(Default)]
struct Pending {
    request: Option<(Operation, Terms)>,
    /// The request in the form in which it can outlast this daemon.
    saved_request: Option<deferral::SavedRequest>,
    batch: Option<Batch>,
    /// Keeps busy services drained and protected until the change has finished.
    deferral: Option<super::probes::busy::Deferral>,
    follower: Option<mpsc::UnboundedSender<Update>>,
    /// Becomes `true` when the preparation is to stop. It is dropped when the change has finished.
    abort: tokio::sync::watch::Sender<bool>,
    /// What the preparation is waiting for.
    waits_for: Option<String>,
    refusal: Option<Failure>,
    /// For a rollback or an undo, the revision that it restores in each tree.
    restores: HashMap<String, u64>,
}

/// What this daemon keeps in memory about the changes that are under way.
#[derive(Default)]
pub(super) struct Progress {
    pending: Mutex<HashMap<u64, Pending>>,
    /// For each tree, what its latest change is waiting for.
    waits_for: Mutex<HashMap<String, String>>,
    /// The changes that the previous daemon had deferred, by the ID of their wait, until a client
    /// follows them.
    resumed: Mutex<HashMap<String, (Following, Terms)>>,
    /// See [`apply_first::left_over`].
    left_over_one_shots: Arc<[(String, i32, u64)]>,
    apply_finished: Notify,
}

impl Progress {
    pub(super) fn new(os: &Os) -> Progress {
        Progress { left_over_one_shots: apply_first::left_over(os), ..Progress::default() }
    }

    /// Reports that an apply or a dry run no longer needs what it has read.
    pub(super) fn notify_apply_finished(&self) {
        self.apply_finished.notify_one();
    }

    fn with_pending<T>(&self, id: u64, access: impl FnOnce(&mut Pending) -> T) -> T {
        access(self.pending.locked().entry(id).or_default())
    }

    /// Returns a receiver that sees `true` once the preparation of a change is to stop.
    pub(super) fn abort_signal(&self, id: u64) -> tokio::sync::watch::Receiver<bool> {
        self.with_pending(id, |pending| pending.abort.subscribe())
    }

    /// Notes what the preparation of a change is waiting for, in case its timeout expires.
    pub(super) fn waiting_for(&self, id: u64, what: String) {
        self.with_pending(id, |pending| pending.waits_for = Some(what));
    }

    /// Sends an update to the follower of a change, if it has one.
    pub(super) fn notify(&self, id: u64, update: Update) {
        if let Some(follower) =
            self.pending.locked().get(&id).and_then(|pending| pending.follower.as_ref())
        {
            // The client may have disconnected.
            let _ = follower.send(update);
        }
    }
}

/// Returns an event for the client of a change.
pub fn notice(tree: &str, text: String) -> FactLine {
    let notice = Notice { notice: true, ..Notice::default() };
    let event = typed::EventData::Revision { revision: None, state: None, digest: None, notice };

    FactLine::new(clock::wall(), 0, tree, 0, event, text)
}

/// Reads the first line of the input as each of the stored files, and the rest as events for the
/// machine.
#[cfg(any(test, feature = "testing"))]
pub fn fuzz(data: &[u8]) {
    let (json, script) =
        data.split_at(data.iter().position(|byte| *byte == b'\n').unwrap_or(data.len()));
    store::fuzz::snapshot(json);
    machine::fuzz::run(store::fuzz::machine(json), script.get(1..).unwrap_or_default());
}

/// Accepts changes of the configuration, and carries out what the machine decides about them.
#[derive(Clone)]
pub struct Changes {
    runtime: Handle,
    revisions: Arc<Revisions>,
    progress: Arc<Progress>,
}

impl Handle {
    /// Returns the interface through which every apply, rollback and removal is submitted.
    pub fn changes(&self) -> Changes {
        Changes {
            runtime: self.clone(),
            revisions: self.revisions.clone(),
            progress: self.change_progress.clone(),
        }
    }

    /// Returns the revisions of all trees.
    pub fn revisions(&self) -> &Revisions {
        &self.revisions
    }
}

impl Changes {
    /// Submits a change. It is carried out whether or not anything follows it.
    pub fn submit(&self, operation: Operation, terms: Terms) -> Following {
        let (follower, following) = Following::new();
        let changes = self.clone();
        spawn(async move {
            if terms.dry || changes.runtime.applied.load().sources().is_empty() {
                let previewed = changes.applier().dry_run(operation, &terms).await;
                let result = previewed.map(|updates| {
                    for update in updates {
                        let _ = follower.send(update);
                    }
                });
                // The client may have disconnected.
                let _ = follower.send(Update::Finished(result.map(|()| Vec::new())));
                return;
            }

            let timeout =
                terms.timeout.map(|timeout| u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
            let order = Order {
                origin: Origin {
                    by: terms.who.by.clone(),
                    message: terms.who.text.clone(),
                    at: clock::wall(),
                    rollout: terms.rollout.clone(),
                },
                rollback: terms.rollback,
                timeout,
                deadline: timeout.map(|timeout| clock::now().0.saturating_add(timeout)),
                save: terms.save.clone(),
            };

            let machine = changes.revisions.lock().await;
            changes.progress.with_pending(machine.next_id(), |pending| {
                pending.saved_request = deferral::SavedRequest::of(&operation);
                pending.request = Some((operation, terms));
                pending.follower = Some(follower);
            });

            let mut events = changes.accept_ready_starts(&machine);
            events.push(ChangeInput::Submit(order));
            changes.advance(machine, events, Vec::new()).await;
        });
        following
    }

    /// Tells the machine which configuration this daemon has started with.
    pub(super) fn resume(&self, mut snapshots: Vec<Snapshot>) {
        let Some(mut machine) = self.revisions.try_lock() else { return };
        if snapshots.is_empty() {
            return;
        }
        let applied = self.runtime.applied.load();
        let is_cold = !applied.is_continued();
        let (cause, by) =
            if is_cold { (Cause::Run, "run") } else { (Cause::Found, "an earlier version") };
        let origin = Origin { by: by.to_owned(), at: clock::wall(), ..Origin::default() };
        let describe = |it: &Snapshot| Configuration {
            commit: it.named().commit(),
            ..Configuration::new(it.identity(), cause, it.summary(None))
        };
        let mut trees: Vec<_> =
            snapshots.iter().map(|it| (it.source.id.clone(), describe(it))).collect();
        // `supervisord` names its `AUTO` log files differently at each start, so its revisions
        // always differ.
        let drop_in = self.runtime.program_groups().drop_in_tree();
        for (tree, running) in trees.iter_mut().filter(|(tree, _)| drop_in.as_ref() != Some(tree)) {
            let last =
                machine.ledgers.get(tree.as_str()).and_then(machine::RevisionLedger::last_live);
            let last =
                last.filter(|last| is_cold && last.configuration.identity != running.identity);
            let Some(last) = last else { continue };

            let stored = self.revisions.store().read_snapshot(tree, &last.configuration.identity);
            if let Some(stored) =
                stored.ok().filter(|stored| snapshots.iter().any(|it| it.is_same_release(stored)))
            {
                running.continues =
                    stored.named().has_origin().then(|| last.configuration.release().to_owned());
            } else {
                let number = last.number;
                let text = format!(
                    "{tree} differs from revision {number}, which was live last; to get that back, run woodward rollback {tree} --to {number}"
                );
                let way_back = Notice { rollback_to: Some(number), ..Notice::default() };
                self.runtime.record().fact(notice(tree, text).with_part(way_back));
                self.runtime.record().flush_events();
            }
        }

        // Releases up to 0.3 kept the configuration before the last apply outside the revisions.
        let mut earlier_revisions = std::collections::BTreeMap::new();
        for (tree, earlier) in applied.legacy_undo() {
            let number = earlier.as_ref().map(|earlier| {
                machine
                    .ledgers
                    .entry(tree.clone())
                    .or_default()
                    .adopt(describe(earlier), origin.clone())
            });
            earlier_revisions.insert(tree, number);
            snapshots.extend(earlier);
        }
        let undo = if earlier_revisions.is_empty() {
            applied.legacy_undo_of_limits()
        } else {
            Some(Undo::Revisions(earlier_revisions))
        };

        self.watch_for_recovery(&Machine::default(), &machine);
        let soon = clock::now().0 + GRACE_AFTER_RESTART;
        for it in &mut machine.changes {
            it.order.deadline = it.order.deadline.map(|at| at.max(soon));
        }
        let mut events = vec![ChangeInput::Started { trees, origin, is_cold }];
        events.extend(undo.map(ChangeInput::Undoable));
        events.extend(self.fail_lost_deploys(&machine));
        let changes = self.clone();
        spawn(async move {
            changes.advance(machine, events, snapshots).await;
            changes.check_for_failed_releases(&changes.revisions.stored());
        });
    }

    /// Waits until the next apply or dry run has been read and handed to the engine, which takes a
    /// lot of memory for large trees.
    pub async fn wait_for_next_apply(&self) {
        self.progress.apply_finished.notified().await;
    }

    fn applier(&self) -> Applier<'_> {
        Applier {
            runtime: &self.runtime,
            changes: self,
            progress: &self.progress,
            left_over_one_shots: &self.progress.left_over_one_shots,
        }
    }

    /// Sends an update to each change that follows a revision.
    fn notify_all(&self, tree: &str, number: u64, update: impl Fn() -> Update) {
        let stored = self.revisions.stored();
        let following = stored
            .changes
            .iter()
            .filter(|it| it.parts.iter().any(|part| part.follows(tree, number)));
        for change in following {
            self.progress.notify(change.id, update());
        }
    }

    pub(super) async fn feed(&self, event: ChangeInput) {
        self.advance(self.revisions.lock().await, vec![event], Vec::new()).await;
    }

    /// Gives a revision that is being prepared the files that its `apply_first` steps have left.
    pub(super) async fn amend(&self, number: u64, snapshot: Snapshot) {
        let event = ChangeInput::Rehashed {
            tree: snapshot.source.id.clone(),
            number,
            identity: snapshot.identity(),
            commit: snapshot.named().commit(),
        };
        self.advance(self.revisions.lock().await, vec![event], vec![snapshot]).await;
    }

    /// Records that an apply of `file` was refused, so that a rollback after it undoes no earlier
    /// deploy. If the file does not show which tree was meant, that applies to all of them.
    pub async fn note_refused_apply(&self, file: Option<PathBuf>) {
        let applied = self.runtime.applied.load_full();
        let meant =
            match applied.sources().iter().find(|source| Some(&source.file) == file.as_ref()) {
                Some(source) => Some(source.id.clone()),
                None => {
                    hang::in_background("tree id", &[], move || literal_tree_id(file.as_ref()?))
                        .await
                }
            };

        let trees = meant.map_or_else(|| self.revisions.trees(), |tree| vec![tree]);
        let events = trees.into_iter().map(ChangeInput::ApplyRefused).collect();
        self.advance(self.revisions.lock().await, events, Vec::new()).await;
    }

    /// Steps the machine, stores it with the files of its new revisions, and only then acts.
    async fn advance(
        &self,
        mut machine: OwnedMutexGuard<Machine>,
        events: Vec<ChangeInput>,
        snapshots: Vec<Snapshot>,
    ) {
        let before = self.revisions.stored();
        let effects: Vec<Effect> =
            events.into_iter().flat_map(|event| machine.step(event)).collect();
        for (tree, text) in self.revisions.store().write(&before, &machine, snapshots).await {
            self.runtime.record.fact(notice(&tree, text));
        }
        for event in report::events(&before, &machine) {
            self.runtime.record.fact(event);
        }
        self.runtime.record.flush_events();
        self.revisions.publish(&machine);
        self.runtime.saver.review();
        self.progress.waits_for.locked().retain(|tree, _| machine.ledgers.contains_key(tree));
        self.watch_for_recovery(&before, &machine);
        for effect in effects {
            self.perform(effect);
        }
    }

    fn perform(&self, effect: Effect) {
        let changes = self.clone();
        match effect {
            Effect::Check(id) => {
                spawn(async move { changes.check(id).await });
            }
            Effect::Prepare(id) => {
                spawn(async move { changes.prepare(id).await });
            }
            Effect::Commit(id) => {
                spawn(async move { changes.commit(id).await });
            }
            Effect::Abort(id) => {
                _ = self.progress.with_pending(id, |pending| pending.abort.send_replace(true))
            }
            Effect::Watch(tree, number) => self.watch(Watch::resumed(tree, number)),
            Effect::Arm(id) => {
                let finished = self.progress.abort_signal(id);
                spawn(async move { changes.time_out(id, finished).await });
            }
            Effect::Finish(change) => {
                let pending = self.progress.pending.locked().remove(&change.id);
                let machine = self.revisions.stored();
                spawn(async move {
                    changes.finish(&change, pending.unwrap_or_default(), &machine).await
                });
            }
        }
    }

    async fn check(&self, id: u64) {
        self.review_revisions().await;
        let stored = self.revisions.stored();
        let request = self.progress.with_pending(id, |pending| pending.request.take());
        let Some((operation, terms)) =
            request.or_else(|| rollback_request(&stored, stored.change(id)?))
        else {
            return self.refuse(id, Refused::Closed.into(), None).await;
        };

        let invalid = operation.as_invalid_revision(&self.runtime.applied.load());
        let checked = match self.applier().read_batch(operation, terms).await {
            Ok(batch) => match self.applier().candidates(&batch).await {
                Ok(candidates) => Ok((batch, candidates)),
                Err(failure) => Err((failure, None)),
            },
            Err(Refused::OfTree { tree, failure }) => Err((failure, Some(tree))),
            Err(refused) => Err((refused.into(), None)),
        };
        let (batch, (trees, snapshots)) = match checked {
            Ok(checked) => checked,
            Err((refusal, tree)) => {
                let invalid = if refusal.code == Code::Config { invalid } else { None };
                let invalid = invalid.or_else(|| {
                    let unknown = Configuration::new(String::new(), Cause::Apply, String::new());
                    Some((tree?, unknown))
                });
                return self.refuse(id, refusal, invalid).await;
            }
        };

        let mut events = Vec::new();
        for tree in snapshots
            .iter()
            .map(|it| &it.source.id)
            .filter(|tree| !stored.ledgers.contains_key(*tree))
        {
            if let Some(ledger) = self.revisions.store().recall_ledger(tree).await {
                events.push(ChangeInput::Recalled { tree: tree.clone(), ledger });
            }
        }
        events.push(ChangeInput::Checked { id, trees });

        for it in &batch.announcements {
            self.progress.notify(id, Update::Event(it.clone()));
        }
        self.progress.with_pending(id, |pending| {
            pending.restores.clone_from(&batch.restores);
            pending.batch = Some(batch);
        });
        self.advance(self.revisions.lock().await, events, snapshots).await;
    }

    async fn prepare(&self, id: u64) {
        let Some(mut batch) = self.progress.with_pending(id, |pending| pending.batch.take()) else {
            return;
        };
        let stored = self.revisions.stored();
        for part in stored.change(id).iter().flat_map(|change| &change.parts) {
            let revision = part.revision().and_then(|number| stored.revision(&part.tree, number));
            batch.assign(&part.tree, revision.cloned(), matches!(part.role, Role::Joins(_)));
        }
        match self.prepare_when_idle(id, &mut batch).await {
            Ok(()) => {
                self.progress.with_pending(id, |pending| pending.batch = Some(batch));
                self.feed(ChangeInput::Prepared { id }).await;
            }
            Err(refusal) => self.refuse(id, refusal, None).await,
        }
    }

    async fn commit(&self, id: u64) {
        let Some(batch) = self.progress.with_pending(id, |pending| pending.batch.take()) else {
            return;
        };
        let stored = self.revisions.stored();
        let Some(change) = stored.change(id) else { return };
        let facts = self.runtime.record.follow_facts();
        let notices = batch.notices();
        let all_notices = [&batch.announcements[..], &notices].concat();
        let warnings = batch.warnings();
        let (forecasts, waits) = match self.applier().switch(id, batch).await {
            Ok(switched) => switched,
            Err(refused) => return self.refuse(id, refused.into(), None).await,
        };
        let mut events: Vec<FactLine> =
            change.parts.iter().filter_map(|part| report::followed(&stored, part)).collect();
        events.extend(notices.into_iter().chain(warnings));
        if let Some((tree, failed)) = &change.reverts {
            self.notify_all(tree, *failed, || {
                Update::forecasts(forecasts.clone(), all_notices.clone())
            });
        }
        let revisions = change
            .parts
            .iter()
            .filter_map(|part| Some((part.tree.clone(), part.revision()?)))
            .collect();
        self.progress.notify(
            id,
            Update::Switched { forecasts, waits, revisions, events, facts: Some(facts) },
        );
        for notice in all_notices {
            self.runtime.record.fact(notice);
        }
        self.progress.notify_apply_finished();
        self.feed(ChangeInput::Committed { id }).await;
    }

    /// Reports that the engine has one tree of a change, and watches what comes of it.
    pub(super) async fn report_switch(
        &self,
        id: u64,
        terms: &Terms,
        reload: Reload,
        last_generation: u64,
        is_limit: bool,
    ) {
        let tree = reload.forecast.tree.clone();
        let stored = self.revisions.stored();
        let part =
            stored.change(id).and_then(|change| change.parts.iter().find(|part| part.tree == tree));
        self.feed(ChangeInput::Switched { id, tree }).await;
        let (subject, includes_unfinished) = match part.map(|part| part.role) {
            Some(Role::Creates(number)) => (Subject::Revision(number), true),
            Some(Role::Adjusts) => (Subject::Change(id), !is_limit),
            Some(Role::Removes) => (Subject::Change(id), false),
            Some(Role::Joins(_)) | None => return,
        };
        self.watch(Watch {
            subject,
            reload,
            last_generation,
            includes_unfinished,
            skips_trials: terms.skips_trials,
        });
    }

    async fn refuse(&self, id: u64, refusal: Failure, invalid: Option<(String, Configuration)>) {
        let Failure { code, message, hint, .. } = &refusal;
        // Any diagnostics precede the error itself.
        let mut error = message.lines().next_back().unwrap_or_default().to_owned();
        // No client follows an automatic rollback, so its hint would be lost.
        let is_automatic =
            self.revisions.stored().change(id).is_some_and(|change| change.reverts.is_some());
        if is_automatic && let Some(hint) = hint {
            error.push_str(&format!("\n{hint}"));
        }
        let fault = ChangeFault::Refused { code: code.number(), error };
        self.progress.with_pending(id, |pending| pending.refusal = Some(refusal));
        self.progress.notify_apply_finished();
        self.feed(ChangeInput::Refused { id, fault, invalid }).await;
    }

    /// Reports the timeout of a change, unless the change finishes first and `finished` is closed.
    async fn time_out(&self, id: u64, mut finished: tokio::sync::watch::Receiver<bool>) {
        let Some(order) = self.revisions.stored().change(id).map(|change| change.order.clone())
        else {
            return;
        };
        let timeout = order.timeout.unwrap_or_default();
        let left = order.deadline.map_or(timeout, |at| at.saturating_sub(clock::now().0));
        if tokio::time::timeout(Duration::from_millis(left), finished.changed()).await.is_ok() {
            return;
        }
        let stored = self.revisions.stored();
        let Some(change) = stored.change(id) else { return };
        let what = match change.phase {
            Phase::Queued => Some("an earlier change".to_owned()),
            Phase::Waiting => {
                let open = change.parts.iter().find(|part| part.verdict.is_none());
                open.and_then(|part| self.progress.waits_for.locked().get(&part.tree).cloned())
            }
            _ => self.progress.with_pending(id, |pending| pending.waits_for.clone()),
        };
        let what = what.unwrap_or_else(|| "the apply to finish".to_owned());
        let why =
            format!("timed out after {} waiting for {what}", span(Duration::from_millis(timeout)));
        self.feed(ChangeInput::Expired { id, fault: ChangeFault::TimedOut(why) }).await;
    }

    /// Saves the variables of a change that has succeeded, and reports its outcome.
    async fn finish(&self, change: &Change, pending: Pending, machine: &Machine) {
        let who =
            Who { by: change.order.origin.by.clone(), text: change.order.origin.message.clone() };
        let is_apply = matches!(pending.saved_request, Some(deferral::SavedRequest::File(..)));
        if let Some(deferral::SavedRequest::File(file, _)) = pending.saved_request
            && change.refusal.is_some()
            && change.parts.is_empty()
        {
            self.note_refused_apply(file).await;
        }

        let mut result: Result<Vec<Outcome>, Failure> = match (&change.refusal, pending.refusal) {
            (Some(ChangeFault::Refused { .. }), Some(refusal)) => Err(refusal),
            (Some(fault), _) => Err(report::refusal(fault)),
            (None, _) => {
                Ok(change.parts.iter().map(|part| self.outcome(change, part, machine)).collect())
            }
        };
        #[cfg(feature = "full")]
        if let Ok(outcomes) = &mut result
            && !change.order.save.is_empty()
        {
            self.save_after_success(&change.order.save, &who, outcomes).await;
        }

        let mut notices = Vec::new();
        for outcome in result.iter_mut().flatten().filter(|outcome| outcome.failure.is_none()) {
            let Some(ledger) = machine.ledgers.get(&outcome.tree) else { continue };
            // A change that an earlier daemon has begun is known only by its revision.
            let stored = || ledger.restored_by(ledger.get(outcome.revision?)?);
            let Some(number) = pending.restores.get(&outcome.tree).copied().or_else(stored) else {
                continue;
            };

            match self.runtime.saver.restore(&outcome.tree, ledger.saved_since(number), &who).await
            {
                Ok(Some(text)) => notices.push(notice(&outcome.tree, text)),
                Ok(None) => {}
                Err(failure) => outcome.failure = Some(failure),
            }
        }

        for part in &change.parts {
            // A rollout restores the files on each host itself.
            let release = self.failed_release(&part.tree, failed_release::RESULT_TIMEOUT).await;
            let Some(release) = release else { continue };
            if change.order.origin.rollout.is_some() {
                continue;
            }
            match &mut result {
                Err(refusal) if refusal.code != Code::Config => {
                    refusal.message.push_str(&format!("\n{}", release.cause));
                    if is_apply || refusal.hint.is_none() {
                        refusal.hint = Some(release.advice);
                    }
                }
                // The refusal itself has the error, and the operator is about to correct it.
                Err(_) if is_apply && release.is_invalid => {
                    let text = format!(
                        "the files on disk are invalid, so the next start of {} would fail too",
                        part.tree
                    );
                    notices.push(notice(&part.tree, text));
                }
                _ => notices.push(notice(&part.tree, release.describe())),
            }
        }

        let Some(follower) = pending.follower else { return };
        for notice in notices {
            let _ = follower.send(Update::Event(notice));
        }
        for part in
            change.parts.iter().filter(|part| part.role == Role::Removes && part.is_switched)
        {
            if let Some(text) = self.revisions.return_at_next_start(&part.tree).await {
                let _ = follower.send(Update::Event(notice(&part.tree, text)));
            }
        }
        for outcome in result.iter().flatten().filter(|outcome| outcome.failure.is_none()) {
            self.send_notices_after_success(outcome, machine, &follower).await;
        }
        // The client may have disconnected.
        let _ = follower.send(Update::Finished(result));
    }

    /// Warns the client if the code or the files on disk differ from what the tree now runs.
    async fn send_notices_after_success(
        &self,
        outcome: &Outcome,
        machine: &Machine,
        follower: &mpsc::UnboundedSender<Update>,
    ) {
        self.runtime.refresh_moved_images().await;
        for changed in self.runtime.changed_code(&outcome.tree).await {
            let _ = follower.send(Update::Event(notice(&outcome.tree, changed.describe())));
        }

        let revision = outcome.revision.and_then(|number| machine.revision(&outcome.tree, number));
        let Some(revision) = revision else { return };
        if revision.configuration.cause == Cause::Apply
            && self.runtime.may_build_later(&outcome.tree)
            && let Some(text) = self.runtime.new_code(&outcome.tree).await
        {
            let _ = follower.send(Update::Event(notice(&outcome.tree, text)));
        }

        // An apply has just read the files on disk, and a failed release has been reported.
        let compares_files = revision.configuration.cause != Cause::Apply
            && !self.revisions.failed_releases.locked().contains_key(&outcome.tree);
        if revision.configuration.cause != Cause::Apply
            && let Some(text) = note_on_overdue_steps(&self.runtime, revision)
        {
            let _ = follower.send(Update::Event(notice(&outcome.tree, text)));
        }
        for text in self.revisions.next_start(&outcome.tree, revision.stage, compares_files).await {
            let _ = follower.send(Update::Event(notice(&outcome.tree, text)));
        }
    }

    /// Saves variables if every tree has succeeded, so that a bad value does not outlast a reboot.
    #[cfg(feature = "full")]
    pub async fn save_after_success(
        &self,
        vars: &[(String, String)],
        who: &Who,
        outcomes: &mut [Outcome],
    ) {
        let has_failed = outcomes.iter().any(|outcome| outcome.failure.is_some());
        for Outcome { tree, failure, .. } in outcomes {
            if let Some(failure) = failure {
                failure.message.push_str("; the variables were not saved");
            } else if !has_failed {
                let unsaved = self.runtime.saver.save_variables(tree, vars, who).await.err();
                *failure = unsaved
                    .map(|it| Failure { message: format!("applied, but {}", it.message), ..it });
            }
        }
    }
}

/// Returns the request of an automatic rollback. Rolling back the addition of a tree removes the
/// tree.
fn rollback_request(machine: &Machine, change: &Change) -> Option<(Operation, Terms)> {
    let (tree, failed) = change.reverts.clone()?;
    let operation = match machine.revision(&tree, failed)?.fallback {
        Some(number) => Operation::Rollback { tree, to: Some(number) },
        None => Operation::Remove(tree),
    };
    let Order { origin, timeout, .. } = change.order.clone();
    let who = Who { by: origin.by, text: origin.message };
    let timeout = timeout.map(Duration::from_millis);
    Some((operation, Terms { who, timeout, is_automatic: true, ..Terms::default() }))
}
