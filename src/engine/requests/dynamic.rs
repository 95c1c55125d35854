//! The paths of dynamic children, which are instances of a template or were added by `start_child`.
//!
//! A stop, a hold and the restart count normally stay with a path. A child that is added under a used id is
//! another child, so it inherits none of them. As in OTP, a declared child that was deleted or replaced comes
//! back when its supervisor restarts.

use crate::effect::ErrorKind;
use crate::event::{PathId, ReqId, Verb};
use crate::records::child::ChildIndex;
use crate::records::node::{Msg, NodeIndex};
use crate::records::paths::{PathHistory, StickyState};
use crate::records::plan::ChildSpec;
use crate::{Engine, Output, Reply};

impl Engine {
    /// Clears what earlier children have left at and below `place`, and creates the paths below `item`.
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

    /// Answers the commands for a removed child, which would otherwise reach the next child with its path ID.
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
