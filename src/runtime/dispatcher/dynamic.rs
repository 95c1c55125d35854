//! Keeps the definitions of the children that are added at run time, reports their results, and
//! releases what they have used.
//!
//! A request can wait in its supervisor's mailbox behind the removal of a child with the same id.
//! Therefore a definition takes effect only at the engine's `Output::Added`, and lasts until its
//! `Output::Removed`.

use std::collections::HashMap;

use tokio::sync::watch;
use woodward_engine::spec::Restart;
use woodward_engine::view::{Row, State};
use woodward_engine::{Event, Fact, Input, Key, PathId, Reason, ReqId, Time, Verb};
use woodward_host::record::events::fact::FactLine;
use woodward_model::plan::instantiate;
use woodward_model::util::sort::StableSort;

use super::{Dispatcher, ReplyChannel};
use crate::InstanceError;
use crate::embedding::branch::Definition;
use crate::embedding::dynamic::{Addition, FinalRun, NewChild, Progress};
use crate::status::annotations::Annotations;

#[derive(Default)]
pub(super) struct DynamicChildren {
    /// The requests that their supervisor has not accepted yet.
    requested: HashMap<ReqId, (Prepared, watch::Sender<Progress>)>,
    /// The definitions that are in effect, by the path of their topmost child.
    definitions: HashMap<Box<str>, Box<Definition>>,
    /// The children whose result is not known yet.
    followed: HashMap<Box<str>, Followed>,
    /// The paths at which a followed child may have come to rest.
    changed: Vec<PathId>,
    /// The results that wait for the view to be published.
    results: Vec<Followed>,
    /// The removed paths that have not been released yet. Children precede their supervisors.
    removed: Vec<Box<str>>,
}

/// A requested child whose keys have been assigned.
enum Prepared {
    Branch(Box<Definition>),
    Instance(Option<Key>),
}

struct Followed {
    progress: watch::Sender<Progress>,
    run: FinalRun,
}

impl DynamicChildren {
    pub(super) fn observe(
        &mut self,
        event: &FactLine,
        fact: &Fact,
        annotations: &Annotations,
        now: Time,
    ) {
        if let Some(followed) = self.followed.get_mut(&*event.path) {
            followed.run.observe(fact, event, annotations.cause(&event.path), now);
        }
    }

    pub(super) fn is_followed(&self, path: &str) -> bool {
        self.followed.contains_key(path)
    }

    pub(super) fn note_changes(&mut self, changed: &[PathId]) {
        if !self.followed.is_empty() || !self.requested.is_empty() {
            self.changed.extend(changed);
        }
    }

    pub(super) fn has_results(&self) -> bool {
        !self.results.is_empty()
    }

    fn conclude(&mut self, path: &str) {
        if let Some(followed) = self.followed.remove(path)
            && !followed.progress.is_closed()
        {
            self.results.push(followed);
        }
    }
}

impl Dispatcher {
    /// Asks the engine to add a child.
    pub(super) fn add_child(&mut self, addition: Addition) {
        let Addition { supervisor, child, who, answer, progress } = addition;
        let (verb, prepared) = match self.prepare_child(&supervisor, child) {
            Ok(prepared) => prepared,
            Err(why) => {
                // The client may have disconnected.
                let _ = answer.send(Err(InstanceError::Arguments { path: supervisor.into(), why }));
                return;
            }
        };

        if matches!(prepared, Prepared::Branch(_)) {
            self.step_engine(Input::UseJointStops(true));
        }
        self.requests.requester = Some(who);
        let id = self.requests.register(ReplyChannel::Addition(answer));
        self.dynamic.requested.insert(id, (prepared, progress));
        self.feed_engine(Event::Request { id, path: supervisor, verb });
    }

    fn prepare_child(
        &mut self,
        supervisor: &str,
        child: NewChild,
    ) -> Result<(Verb, Prepared), String> {
        match child {
            NewChild::Branch(branch) => {
                let definition = Definition::new(supervisor, *branch, &mut self.table)
                    .ok_or("it has no specification")?;
                let verb = Verb::StartChild(Box::new(definition.child.clone()));
                Ok((verb, Prepared::Branch(Box::new(definition))))
            }
            NewChild::Instance(arguments) => {
                let (template, plan) = self
                    .table
                    .template(supervisor)
                    .ok_or("it has no `template` to create instances from")?;
                let key =
                    self.table.add_instance(template, instantiate(&plan, &arguments)?, arguments);
                Ok((Verb::StartInstance { key }, Prepared::Instance(key)))
            }
        }
    }

    /// Frees the keys of a request that is answered without having added its child.
    pub(super) fn discard_refused_child(&mut self, request: ReqId) {
        match self.dynamic.requested.remove(&request) {
            Some((Prepared::Branch(definition), _)) => definition.free_keys(&mut self.table),
            Some((Prepared::Instance(Some(key)), _)) => self.table.free_instance(key),
            Some((Prepared::Instance(None), _)) | None => {}
        }
    }

    pub(super) fn child_added(&mut self, request: ReqId, path: Box<str>) {
        self.record_pending_facts();
        let Some((prepared, progress)) = self.dynamic.requested.remove(&request) else { return };

        if let Prepared::Branch(mut definition) = prepared {
            for path in definition.paths() {
                self.annotations.forget(path);
            }
            definition.install(&mut self.table, &self.tasks);
            self.stop_order.invalidate();
            self.publisher.reorder();
            self.dynamic.definitions.insert(path.clone(), definition);
        }

        progress.send_modify(|progress| progress.path = Some(path.to_string()));
        self.dynamic.followed.insert(path, Followed { progress, run: FinalRun::default() });
    }

    pub(super) fn child_removed(&mut self, path: &str, instance: Option<Key>) {
        self.record_pending_facts();
        self.dynamic.conclude(path);

        if let Some(key) = instance {
            self.table.free_instance(key);
        }
        match self.dynamic.definitions.remove(path) {
            Some(definition) => {
                for path in definition.paths().rev() {
                    self.retire(path);
                }
                definition.uninstall(&mut self.table, &self.tasks);
                self.publisher.reorder();
            }
            None => self.retire(path),
        }
    }

    /// Drops the data of a child if it no longer exists. A child from a tree file may come back
    /// with its supervisor, and is left to [`Dispatcher::release_removed`].
    pub(super) fn forget(&mut self, path: &str) {
        if self.children.get(path).is_some_and(|child| !child.is_planned()) && !self.has_row(path) {
            self.retire(path);
        }
    }

    fn retire(&mut self, path: &str) {
        self.children.remove(path);
        self.record.retire(path);
        self.dynamic.removed.push(path.into());
    }

    fn has_row(&self, path: &str) -> bool {
        self.engine.find(path).and_then(|id| self.engine.row(id)).is_some()
    }

    /// Finds the followed children that stay in their supervisor but will not be restarted. Call
    /// this only when no effects are queued.
    pub(super) fn conclude_resting_children(&mut self) {
        for id in std::mem::take(&mut self.dynamic.changed) {
            if self.engine.row(id).is_some_and(|row| self.stays_down(&row)) {
                self.dynamic.conclude(&self.engine.path(id));
            }
        }
    }

    fn stays_down(&self, row: &Row) -> bool {
        match row.state {
            State::Done => true,
            State::Parked => row.next.is_none() || row.stopped_by_hand,
            // The end of a hold restarts a child that has crashed during it.
            State::Stopped if self.engine.is_path_held(row.path) && !row.stopped_by_hand => {
                let worker = row.key.and_then(|key| self.table.worker(key));
                row.reason == Some(Reason::Normal)
                    && worker.is_some_and(|it| it.restart != Restart::Permanent)
            }
            State::Stopped => true,
            State::Waiting | State::Starting | State::Up | State::Backoff | State::Stopping => {
                false
            }
        }
    }

    /// Releases the removed paths that have not been reused, and sends the results. Call this after
    /// their exits are in the state log and in the view.
    pub(super) fn release_dynamic_children(&mut self) {
        for path in std::mem::take(&mut self.dynamic.removed) {
            if !self.children.contains_key(&*path) && !self.has_row(&path) {
                self.annotations.forget(&path);
                self.context.os.forget_subtree(&path);
                self.record.forget_subtree(&path);
            }
        }

        for Followed { progress, run } in std::mem::take(&mut self.dynamic.results) {
            progress.send_modify(|progress| progress.end = Some(run));
        }
    }

    /// Returns to the declared children, for an engine that is rebuilt from the plans.
    pub(super) fn abandon_dynamic_children(&mut self) {
        self.dynamic.requested.clear();
        self.dynamic.followed.clear();
        self.dynamic.changed.clear();

        // A definition can have displaced a part of one above it, so the innermost goes first.
        let mut definitions: Vec<_> = self.dynamic.definitions.drain().collect();
        definitions.stable_sort_by_key(|(path, _)| std::cmp::Reverse(path.len()));
        for (_, mut definition) in definitions {
            definition.exchange(&mut self.table, &self.tasks);
        }
    }
}
