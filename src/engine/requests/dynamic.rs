//! The paths of dynamic children, which are instances of a template or were added by `start_child`.
//!
//! A stop, a hold and the restart count normally stay with a path. A child that is added under a
//! used id is another child, so it inherits none of them. As in OTP, a declared child that was
//! deleted or replaced comes back when its supervisor restarts.

use crate::interface::effect::ErrorKind;
use crate::interface::event::{PathId, ReqId, Verb};
use crate::records::child::ChildIndex;
use crate::records::node::{Msg, NodeIndex, Request};
use crate::records::paths::{PathHistory, StickyState};
use crate::records::plan::ChildSpec;
use crate::{Engine, Output, Reply};

/// The step that an [`crate::Input::RemoveChild`] request has reached.
#[derive(Clone, Debug)]
pub(crate) enum Removal {
    Terminating { supervisor: Box<str>, child: Box<str> },
    Deleting,
}

impl Engine {
    pub(crate) fn begin_removal(&mut self, id: ReqId, supervisor: Box<str>, child: Box<str>) {
        let terminate = Verb::TerminateChild(child.clone());
        self.removals.insert(id, Removal::Terminating { supervisor: supervisor.clone(), child });
        self.handle_request(id, &supervisor, terminate);
    }

    /// Takes the next step if `reply` answers a step of a removal. Returns the reply to send, if
    /// any.
    pub(crate) fn continue_removal(&mut self, id: ReqId, reply: Reply) -> Option<Reply> {
        match (self.removals.remove(&id), reply) {
            (Some(Removal::Terminating { supervisor, child }), Reply::Ok) => {
                let to = self.paths.find(&supervisor);
                let Some((to, node_index)) = to.and_then(|to| Some((to, self.node_at(to)?))) else {
                    return Some(Reply::Ok);
                };

                // The deletion goes first, because a waiting request may start the child or reuse
                // its id.
                let verb = Verb::DeleteChild(child);
                let request =
                    Request { id, to, verb, incident: self.current_incident, instance: 0 };
                self.nodes[node_index].mail.push_front(Msg::Request(Box::new(request)));
                self.wake(node_index);
                self.removals.insert(id, Removal::Deleting);
                None
            }
            // A temporary child and an instance are deleted as soon as they are terminated.
            (
                Some(Removal::Deleting),
                Reply::Error(ErrorKind::NotFound | ErrorKind::SimpleOneForOne),
            ) => Some(Reply::Ok),
            (_, reply) => Some(reply),
        }
    }

    /// Clears what earlier children have left at and below `place`, and creates the paths below
    /// `item`.
    pub(crate) fn renew_path(&mut self, place: PathId, item: &ChildSpec) {
        self.paths.stick(place, |sticky| *sticky = StickyState::default());
        self.paths[place].remember(PathHistory { since: self.now, ..PathHistory::default() });
        for below in self.paths.all_below(place) {
            self.remove_planned_path(below);
        }

        let Some(sup) = item.supervisor().filter(|sup| !sup.is_pool()) else { return };
        for (at, item) in sup.items.iter().enumerate() {
            let below = self.intern_planned_path(place, at, item);
            self.renew_declared_path(below, item);
        }
    }

    fn renew_declared_path(&mut self, place: PathId, item: &ChildSpec) {
        self.renew_path(place, item);
        self.paths[place].dynamic = false;
        if item.is_manual() || self.has_saved_stop(place) {
            self.paths.stick(place, |sticky| sticky.stopped = true);
        }
    }

    /// Puts the children into their [declared order](Engine::declared_order).
    pub(crate) fn restore_declared_order(&mut self, node_index: NodeIndex) {
        let all = self.declared_order(node_index);
        self.relink(node_index, &all);
    }

    /// Returns the children with each replacement of a declared child at that child's position,
    /// because the later siblings may rely on it. It stays behind the siblings in its own `after`.
    pub(crate) fn declared_order(&self, node_index: NodeIndex) -> Vec<ChildIndex> {
        let mut all: Vec<ChildIndex> = Vec::new();
        for child_index in self.children(node_index) {
            let child = &self.child[child_index];
            let own = &self.paths[child.path];
            let is_replacement = own.is_undeclared && !own.dynamic;
            let precedes = |&other: &ChildIndex| {
                let place = &self.paths[self.child[other].path];
                !is_replacement
                    || !place.dynamic && place.nth < own.nth
                    || child.item.after.iter().any(|id| **id == *place.name)
            };
            let at = all.iter().rposition(precedes).map_or(0, |at| at + 1);
            all.insert(at, child_index);
        }
        all
    }

    /// Reports that a request has added this child.
    pub(crate) fn announce_added(&mut self, child_index: ChildIndex, request: ReqId) {
        let place = self.child[child_index].path;
        self.paths[place].is_undeclared = true;
        self.outputs.push(Output::Added { request, path: self.paths.spell(place).into() });
    }

    /// Reports the removal of a child that has just left its path, if the child is dynamic.
    pub(crate) fn announce_removed(&mut self, child_index: ChildIndex) {
        let child = &self.child[child_index];
        let place = &self.paths[child.path];
        let is_instance = self.nodes[child.node].sup.is_pool();
        if !(place.is_undeclared || is_instance) || place.child.is_some() {
            return;
        }

        let instance = is_instance.then_some(child.key);
        self.outputs.push(Output::Removed { path: self.paths.spell(child.path).into(), instance });
        self.withdraw_path(child.node, child.path);
    }

    /// Frees the path of a removed child, or prepares it for the return of the declared child.
    pub(crate) fn withdraw_path(&mut self, node_index: NodeIndex, place: PathId) {
        if self.paths[place].is_stopped() {
            self.answer_queued_requests(node_index, place);
        }
        self.paths[place].is_undeclared = true;
        if self.paths[place].dynamic {
            return self.remove_planned_path(place);
        }

        let items = &self.nodes[node_index].sup.items;
        match items.iter().find(|item| item.id == self.paths[place].name).cloned() {
            Some(declared) => self.renew_declared_path(place, &declared),
            None => self.remove_planned_path(place),
        }
    }

    /// Answers the commands for a removed child, which would otherwise reach the next child with
    /// its path ID.
    fn answer_queued_requests(&mut self, node_index: NodeIndex, place: PathId) {
        for msg in std::mem::take(&mut self.nodes[node_index].mail) {
            match msg {
                Msg::Request(request) if request.to == place => {
                    let is_stop = matches!(request.verb, Verb::Stop { .. });
                    let reply = if is_stop { Reply::Ok } else { Reply::Error(ErrorKind::NotFound) };
                    self.reply(request.id, reply);
                }
                other => self.nodes[node_index].mail.push_back(other),
            }
        }
    }

    /// Returns whether the child at `place` has been deleted from its running supervisor.
    pub(crate) fn is_deleted(&self, place: PathId) -> bool {
        self.paths[place].is_undeclared && self.is_dropped(place)
    }
}
