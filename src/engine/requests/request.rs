//! Handles requests, including all of OTP's supervisor API. A supervisor answers requests in
//! mailbox order.
//!
//! Every request is answered exactly once. A request that is still queued when its supervisor exits
//! is answered with `noproc`.

use crate::interface::effect::{ChildInfo, ChildState, ErrorKind};
use crate::interface::event::{Key, PathId, ReqId, Verb};
use crate::interface::fact::What;
use crate::interface::spec::Strategy;
use crate::records::child::{ChildIndex, ChildStatus, DesiredState};
use crate::records::node::{FOREST_NODE, Msg, NodeIndex, Request, WaitKind, Waiter};
use crate::records::paths::PathHistory;
use crate::records::plan::ChildSpec;
use crate::{Engine, Reason, Reply};
use std::sync::Arc;

impl Engine {
    /// Routes a new request to the mailbox of its supervisor. Operator commands are also recorded
    /// on their path at once.
    pub(crate) fn handle_request(&mut self, id: ReqId, path: &str, verb: Verb) {
        let incident = self.new_incident();
        self.current_incident = incident;
        match verb {
            Verb::AddTree(tree) => self.add_tree(id, *tree),
            Verb::Apply(apply) => self.apply(id, path, *apply),
            Verb::StopTree => self.stop_tree_by_request(id, path),
            Verb::Suspend | Verb::Resume => self.suspend(id, path, verb == Verb::Suspend),
            Verb::Start
            | Verb::Stop { .. }
            | Verb::Restart { .. }
            | Verb::Hold { .. }
            | Verb::Release
            | Verb::Abandon => match self.paths.find(path).filter(|&to| !self.is_deleted(to)) {
                Some(to) => {
                    self.handle_operator_request(Request { id, to, verb, incident, instance: 0 })
                }
                None => self.reply(id, Reply::Error(ErrorKind::NotFound)),
            },
            _ => self.route_to_supervisor(id, path, verb),
        }
    }

    fn route_to_supervisor(&mut self, id: ReqId, path: &str, verb: Verb) {
        let node = self.paths.find(path).and_then(|to| Some((to, self.node_at(to)?)));
        let Some((to, node_index)) = node else {
            self.reply(id, Reply::Error(ErrorKind::Noproc));
            return;
        };
        let mut instance = 0;
        if let Verb::StartInstance { .. } = verb {
            self.paths[to].instances += 1;
            self.paths.touch(to);
            instance = self.paths[to].instances;
        }
        if let Verb::TerminateChild(child) = &verb
            && let Some(child_index) = self.child_by_id(node_index, child)
            && self.stop_bypasses_mailbox(node_index, child_index)
        {
            self.child[child_index].desired = DesiredState::Down;
            self.mark_dirty(child_index);
            self.add_waiter(child_index, id, WaitKind::Stopped);
            self.cancel_or_stop(node_index, child_index);
            return;
        }
        self.post(
            node_index,
            Msg::Request(Box::new(Request {
                id,
                to,
                verb,
                incident: self.current_incident,
                instance,
            })),
        );
    }

    /// Returns whether a stop of `child_index` bypasses the mailbox, because the current operation
    /// is starting `child_index` or still has to. Otherwise a hanging start could not be
    /// cancelled.
    pub(crate) fn stop_bypasses_mailbox(
        &self,
        node_index: NodeIndex,
        child_index: ChildIndex,
    ) -> bool {
        let node = &self.nodes[node_index];
        !node.by_dependencies()
            && !node.is_ending()
            && !self.is_being_cancelled(child_index)
            && node
                .ops
                .iter()
                .any(|op| op.stop.len() == 0 && op.start.iter().any(|other| other == child_index))
            && matches!(
                self.child[child_index].state,
                ChildStatus::Starting | ChildStatus::Up { ready: false } | ChildStatus::Waiting
            )
    }

    pub(crate) fn cancel_or_stop(&mut self, node_index: NodeIndex, child_index: ChildIndex) {
        if !self.cancel_start(node_index, child_index) {
            self.bring_down(child_index);
        }
    }

    fn suspend(&mut self, id: ReqId, path: &str, suspended: bool) {
        let reply = match self.paths.find(path).and_then(|to| self.node_at(to)) {
            Some(node_index) => {
                self.nodes[node_index].suspended = suspended;
                self.wake(node_index);
                Reply::Ok
            }
            None => Reply::Error(ErrorKind::Noproc),
        };
        self.reply(id, reply);
    }

    /// Handles a request from the supervisor's mailbox.
    pub(crate) fn serve_request(&mut self, node_index: NodeIndex, request: Request) {
        let Request { id, to, verb, instance, .. } = request;
        let answer = match verb {
            Verb::StartChild(child) => self.start_child(node_index, id, ChildSpec::new(*child)),
            Verb::StartInstance { key } => self.start_instance(node_index, id, key, instance),
            Verb::TerminateChild(child) => self.terminate_child(node_index, id, &child),
            Verb::RestartChild(child) => self.restart_child(node_index, id, &child),
            Verb::DeleteChild(child) => Some(self.delete_child(node_index, &child)),
            Verb::GetChildspec(child) => Some(self.get_childspec(node_index, &child)),
            Verb::WhichChildren => Some(self.which_children(node_index)),
            Verb::CountChildren => Some(self.count_children(node_index)),
            Verb::StopSelf(reason) => {
                self.nodes[node_index].stoppers.push(id);
                self.stop_supervisor(node_index, reason);
                None
            }
            verb => self.serve_operator_request(node_index, id, to, verb),
        };
        if let Some(reply) = answer {
            self.reply(id, reply);
        }
    }

    pub(crate) fn add_waiter(&mut self, child: ChildIndex, id: ReqId, of: WaitKind) {
        let node_index = self.child[child].node;
        self.nodes[node_index].waiters.push(Waiter { child, id, of });
    }

    /// Makes the next start of a child the one that an operator has requested.
    fn add_operator_start(&mut self, child_index: ChildIndex, id: ReqId) {
        self.add_waiter(child_index, id, WaitKind::OperatorStart);
        self.put_group_on_trial(child_index, &[]);
    }

    pub(crate) fn child_by_id(&self, node_index: NodeIndex, id: &str) -> Option<ChildIndex> {
        let place = self.paths.below(self.nodes[node_index].path, id)?;
        self.paths[place].child.filter(|&child_index| self.child[child_index].node == node_index)
    }

    fn start_child(&mut self, node_index: NodeIndex, id: ReqId, item: ChildSpec) -> Option<Reply> {
        let error = |kind| Some(Reply::Error(kind));
        let node = &self.nodes[node_index];
        if node.sup.is_pool() {
            return error(ErrorKind::SimpleOneForOne);
        }
        if !item.fits(node.sup.auto_shutdown) {
            return error(ErrorKind::BadSpec);
        }
        match self
            .child_by_id(node_index, &item.id)
            .map(|child_index| self.child[child_index].state)
        {
            Some(state) if state.is_live() => return error(ErrorKind::AlreadyStarted),
            Some(_) => return error(ErrorKind::AlreadyPresent),
            None => {}
        }
        if node.by_dependencies()
            && item.predecessors().any(|after| self.child_by_id(node_index, after).is_none())
        {
            return error(ErrorKind::BadSpec);
        }
        self.add_and_start(node_index, id, Arc::new(item));
        None
    }

    fn add_and_start(
        &mut self,
        node_index: NodeIndex,
        id: ReqId,
        item: Arc<ChildSpec>,
    ) -> ChildIndex {
        let path = self.nodes[node_index].path;
        let place = self.paths.intern(path, &item.id, true);
        self.renew_path(place, &item);
        let child_index = self.add_child(node_index, item, place, ChildStatus::Waiting);
        self.link_edges(child_index);
        self.announce_added(child_index, id);
        // Under `rest_for_one`, another position would change OTP's restart groups.
        if self.uses_joint_stops && self.nodes[node_index].sup.strategy == Strategy::OneForAll {
            self.nodes[node_index].added.push(child_index);
            if !self.paths[place].dynamic {
                self.restore_declared_order(node_index);
            }
        }
        self.add_waiter(child_index, id, WaitKind::StartChild);
        self.bring_up(child_index);
        child_index
    }

    /// Starts a pool instance, which is named `template#number`.
    fn start_instance(
        &mut self,
        node_index: NodeIndex,
        id: ReqId,
        key: Option<Key>,
        number: u32,
    ) -> Option<Reply> {
        if !self.nodes[node_index].sup.is_pool() {
            return Some(Reply::Error(ErrorKind::BadSpec));
        }
        let template = self.nodes[node_index].sup.items[0].clone();
        let name: Arc<str> = format!("{}#{number}", template.id).into();
        let place = self.paths.intern(self.nodes[node_index].path, &name, true);
        let child_index = self.add_child(node_index, template, place, ChildStatus::Waiting);
        if let Some(key) = key {
            self.child[child_index].key = key;
            self.child[child_index].wanted_key = key;
        }
        self.announce_added(child_index, id);
        self.add_waiter(child_index, id, WaitKind::StartChild);
        self.bring_up(child_index);
        None
    }

    fn terminate_child(&mut self, node_index: NodeIndex, id: ReqId, child: &str) -> Option<Reply> {
        let Some(child_index) = self.child_by_id(node_index, child) else {
            return Some(Reply::Error(self.unknown_child_error(node_index, child)));
        };
        self.terminate(node_index, id, child_index)
    }

    pub(crate) fn terminate(
        &mut self,
        node_index: NodeIndex,
        id: ReqId,
        child_index: ChildIndex,
    ) -> Option<Reply> {
        self.child[child_index].desired = DesiredState::Down;
        self.mark_dirty(child_index);
        match self.child[child_index].state {
            ChildStatus::Parked => return Some(Reply::Ok),
            _ if self.stop_bypasses_mailbox(node_index, child_index) => {
                self.add_waiter(child_index, id, WaitKind::Stopped);
                self.cancel_or_stop(node_index, child_index);
            }
            state if state.is_live() => {
                self.add_waiter(child_index, id, WaitKind::Stopped);
                self.bring_down(child_index);
            }
            _ => {
                self.add_waiter(child_index, id, WaitKind::Stopped);
                let done = self.child[child_index].state == ChildStatus::Done;
                self.terminate_inactive(child_index, done);
            }
        }
        None
    }

    /// Terminates a child that is not running, which cancels any pending restart. A finished child
    /// stays `Done`.
    fn terminate_inactive(&mut self, child_index: ChildIndex, done: bool) {
        if done {
            self.reply_to_waiters(child_index, |_| true, Reply::Ok);
        } else {
            self.settle_stopped_child(child_index);
        }
    }

    fn restart_child(&mut self, node_index: NodeIndex, id: ReqId, child: &str) -> Option<Reply> {
        let error = |kind| Some(Reply::Error(kind));
        if self.nodes[node_index].sup.is_pool() {
            return error(ErrorKind::SimpleOneForOne);
        }
        let Some(child_index) = self.child_by_id(node_index, child) else {
            return error(ErrorKind::NotFound);
        };
        match self.child[child_index].state {
            ChildStatus::Pending { .. } => error(ErrorKind::Restarting),
            state if state.is_live() => error(ErrorKind::Running),
            state => {
                self.add_waiter(child_index, id, WaitKind::RestartChild);
                if state == ChildStatus::Parked {
                    self.unpark(child_index)
                } else {
                    self.bring_up(child_index)
                }
                None
            }
        }
    }

    fn delete_child(&mut self, node_index: NodeIndex, child: &str) -> Reply {
        if self.nodes[node_index].sup.is_pool() {
            return Reply::Error(ErrorKind::SimpleOneForOne);
        }
        let Some(child_index) = self.child_by_id(node_index, child) else {
            return Reply::Error(ErrorKind::NotFound);
        };
        match self.child[child_index].state {
            ChildStatus::Pending { .. } => Reply::Error(ErrorKind::Restarting),
            state if state.is_live() => Reply::Error(ErrorKind::Running),
            _ => {
                self.reply_to_waiters(child_index, |_| true, Reply::Error(ErrorKind::Overtaken));
                self.remove_from_operation(child_index);
                let path = self.child[child_index].path;
                self.drop_child(child_index);
                self.withdraw_path(node_index, path);
                self.set_drop_reason(path, Reason::Normal);
                Reply::Ok
            }
        }
    }

    fn get_childspec(&self, node_index: NodeIndex, child: &str) -> Reply {
        let sup = &self.nodes[node_index].sup;
        let item = match self.child_by_id(node_index, child) {
            Some(child_index) => &self.child[child_index].item,
            None if sup.is_pool() && *sup.items[0].id == *child => &sup.items[0],
            None => return Reply::Error(ErrorKind::NotFound),
        };
        Reply::Spec {
            restart: item.restart,
            significant: item.significant,
            shutdown: item.shutdown,
            supervisor: item.supervisor().is_some(),
        }
    }

    /// Returns the error for an unknown child. A pool addresses its children only by instance name,
    /// so a plain id gives `SimpleOneForOne`.
    fn unknown_child_error(&self, node_index: NodeIndex, child: &str) -> ErrorKind {
        if self.nodes[node_index].sup.is_pool() && !child.contains('#') {
            ErrorKind::SimpleOneForOne
        } else {
            ErrorKind::NotFound
        }
    }

    fn which_children(&self, node_index: NodeIndex) -> Reply {
        let line = |child_index: ChildIndex| {
            let child = &self.child[child_index];
            let state = match child.state {
                state if state.is_live() => ChildState::Running,
                ChildStatus::Pending { .. } => ChildState::Restarting,
                _ => ChildState::Undefined,
            };
            ChildInfo {
                id: Some((*self.paths[child.path].name).into()),
                state,
                supervisor: child.is_supervisor(),
            }
        };
        if !self.nodes[node_index].sup.is_pool() {
            return Reply::Children(self.children(node_index).rev().map(line).collect());
        }
        let (running, pending): (Vec<ChildInfo>, Vec<ChildInfo>) = self
            .children(node_index)
            .map(line)
            .partition(|child| child.state == ChildState::Running);
        let anonymous = pending.into_iter().map(|child| ChildInfo { id: None, ..child });
        Reply::Children(running.into_iter().chain(anonymous).collect())
    }

    /// Counts children as OTP does. A child whose exit is still queued is not active, except in a
    /// pool.
    fn count_children(&self, node_index: NodeIndex) -> Reply {
        let pool = self.nodes[node_index].sup.is_pool();
        let mut active = 0;
        let mut supervisors = 0;
        let mut workers = 0;
        for child_index in self.children(node_index) {
            let child = &self.child[child_index];
            if child.state.is_live() && (pool || !matches!(child.state, ChildStatus::Ended { .. }))
            {
                active += 1;
            }
            if child.is_supervisor() {
                supervisors += 1;
            } else {
                workers += 1;
            }
        }

        let specs = if pool { 1 } else { supervisors + workers };
        Reply::Counts([specs, active, supervisors, workers])
    }

    /// Handles an operator command from the supervisor's mailbox.
    fn serve_operator_request(
        &mut self,
        node_index: NodeIndex,
        id: ReqId,
        to: PathId,
        verb: Verb,
    ) -> Option<Reply> {
        if self.paths[to].parent != self.nodes[node_index].path {
            // The path has been removed, and its ID may have been reused.
            return Some(Reply::Error(ErrorKind::NotFound));
        }
        let Some(child_index) =
            self.paths[to].child.filter(|&child_index| self.child[child_index].node == node_index)
        else {
            return self.serve_dropped_child(node_index, id, to, verb);
        };

        match verb {
            // A start clears this mark when it is requested, so a stop has followed while it was
            // queued.
            Verb::Start if self.paths[to].is_stopped() => Some(Reply::Error(ErrorKind::Overtaken)),
            Verb::Start => {
                if self.child[child_index].is_supervisor()
                    && !self.child[child_index].state.is_live()
                {
                    self.reset_backoff(child_index);
                }
                if !self.child[child_index].state.is_live() {
                    self.child[child_index].incident = self.current_incident;
                    if !self.shared_replies.contains_key(&id) {
                        self.tolerate_outages_with(child_index, &[]);
                    }
                }
                self.record_fact(child_index, What::StartedByHand);
                self.start_by_operator(node_index, id, child_index)
            }
            Verb::Stop { with_dependents } => {
                if with_dependents
                    && self.nodes[node_index].by_dependencies()
                    && self.child[child_index].state.is_live()
                {
                    self.add_waiter(child_index, id, WaitKind::Stopped);
                    self.stop_with_dependents(node_index, child_index);
                    return None;
                }
                if node_index == FOREST_NODE {
                    self.set_tree_end(child_index, self.end_by_request(child_index));
                }
                self.terminate(node_index, id, child_index)
            }
            Verb::Restart { only } if self.refuses_restart(to, only) => {
                Some(Reply::Error(ErrorKind::Held))
            }
            Verb::Restart { only } => match self.child[child_index].state {
                ChildStatus::Parked => {
                    self.retry_parked_below(to);
                    self.child[child_index].incident = self.current_incident;
                    self.record_fact(child_index, What::StartedByHand);
                    self.add_operator_start(child_index, id);
                    if only {
                        self.unpark(child_index);
                    } else {
                        let group = self.restart_group_of(node_index, child_index);
                        self.tolerate_outages_with(child_index, &group);
                        self.put_group_on_trial(child_index, &group);
                        self.retry_parked(child_index);
                    }
                    None
                }
                _ => {
                    if self.child[child_index].is_supervisor() {
                        self.reset_backoff(child_index);
                        self.retry_parked_below(to);
                    }
                    self.add_waiter(child_index, id, WaitKind::OperatorStart);
                    self.restart_by_operator(node_index, child_index, only);
                    None
                }
            },
            _ => Some(Reply::Error(ErrorKind::NotFound)),
        }
    }

    /// Returns whether an operator's restart of this path would be refused now, because the child
    /// is stopped or could not start again.
    pub fn refuses_restart(&self, id: PathId, only: bool) -> bool {
        let cannot_come_back = |child_index: ChildIndex| {
            let child = &self.child[child_index];
            matches!(child.state, ChildStatus::Starting | ChildStatus::Up { .. })
                && self.could_not_start_again(child.node, child_index, only)
        };

        self.paths[id].is_stopped() || self.paths[id].child.is_some_and(cannot_come_back)
    }

    /// Returns the error with which an operator's restart of this path would be refused now.
    pub fn refusal_of_restart(&self, id: PathId, only: bool) -> Option<ErrorKind> {
        if self.node_at(self.paths[id].parent).is_none() {
            return Some(ErrorKind::Noproc);
        }
        self.refuses_restart(id, only).then_some(ErrorKind::Held)
    }

    /// Returns whether a restart would stop `child_index` and then be unable to start it. A held
    /// supervisor starts no children, and no supervisor starts a held one.
    fn could_not_start_again(
        &self,
        node_index: NodeIndex,
        child_index: ChildIndex,
        only: bool,
    ) -> bool {
        let with_siblings = !only && self.nodes[node_index].sup.strategy == Strategy::OneForAll;
        self.child[child_index].is_supervisor() && self.is_held(child_index)
            || self.shelters_held(child_index)
            || self.lacks_dependency(child_index, with_siblings)
    }

    fn start_by_operator(
        &mut self,
        node_index: NodeIndex,
        id: ReqId,
        child_index: ChildIndex,
    ) -> Option<Reply> {
        match self.child[child_index].state {
            ChildStatus::Starting | ChildStatus::Up { .. }
                if self.child[child_index].summary.job =>
            {
                self.add_waiter(child_index, id, WaitKind::JobResult)
            }
            // The stop of a marked child only waits for its dependents, and cannot be taken back.
            ChildStatus::Starting | ChildStatus::Up { .. }
                if self.child[child_index].mark
                    && self.child[child_index].desired == DesiredState::Down =>
            {
                self.start_after_stop(child_index, id)
            }
            ChildStatus::Up { ready: true } | ChildStatus::Ended { .. } => return Some(Reply::Ok),
            ChildStatus::Starting | ChildStatus::Up { ready: false } => {
                self.add_waiter(child_index, id, WaitKind::OperatorStart)
            }
            ChildStatus::Stopping { .. } => self.start_after_stop(child_index, id),
            ChildStatus::Pending { .. } => {
                self.add_waiter(child_index, id, WaitKind::OperatorStart);
                self.put_group_on_trial(
                    child_index,
                    &self.restart_group_of(node_index, child_index),
                );
                self.restart_group(node_index, child_index, false);
            }
            ChildStatus::Parked => {
                self.add_operator_start(child_index, id);
                self.unpark(child_index);
            }
            ChildStatus::Down | ChildStatus::Waiting | ChildStatus::Done => {
                self.add_operator_start(child_index, id);
                self.bring_up(child_index);
            }
        }

        None
    }

    fn start_after_stop(&mut self, child_index: ChildIndex, id: ReqId) {
        self.child[child_index].desired = DesiredState::Up;
        self.mark_dirty(child_index);
        self.add_operator_start(child_index, id);
    }

    /// Serves a request for a dropped child. An operator can start a declared temporary child
    /// again, at its declared position.
    fn serve_dropped_child(
        &mut self,
        node_index: NodeIndex,
        id: ReqId,
        to: PathId,
        verb: Verb,
    ) -> Option<Reply> {
        let name = self.paths[to].name.clone();
        let sup = &self.nodes[node_index].sup;
        let planned = sup.planned_children().iter().find(|item| item.id == name).cloned();

        match (verb, planned) {
            _ if self.is_deleted(to) => Some(Reply::Error(ErrorKind::NotFound)),
            (Verb::Restart { .. }, Some(_)) if self.paths[to].is_stopped() => {
                Some(Reply::Error(ErrorKind::Held))
            }
            (Verb::Start, Some(_)) if self.paths[to].is_stopped() => {
                Some(Reply::Error(ErrorKind::Overtaken))
            }
            (Verb::Start | Verb::Restart { .. }, Some(item)) => {
                self.paths[to].dynamic = false;
                let child_index = self.add_child(node_index, item, to, ChildStatus::Waiting);
                self.sort_children_by_plan(node_index);
                self.link_edges(child_index);
                self.record_fact(child_index, What::StartedByHand);
                self.add_operator_start(child_index, id);
                self.bring_up(child_index);
                None
            }
            (Verb::Stop { .. }, Some(_)) => Some(Reply::Ok),
            _ => Some(Reply::Error(ErrorKind::NotFound)),
        }
    }

    /// Creates path records for everything planned below a child, so that it is visible before its
    /// first start.
    pub(crate) fn intern_subtree(&mut self, place: PathId, item: &ChildSpec) {
        let Some(sup) = item.supervisor().filter(|sup| !sup.is_pool()) else { return };
        for (at, item) in sup.items.iter().enumerate() {
            let below = self.intern_planned_path(place, at, item);
            self.intern_subtree(below, item);
        }
    }

    /// Returns the path of a planned child at index `at` of its supervisor, and creates its record
    /// if necessary. A new manual child begins as if an operator had stopped it.
    pub(crate) fn intern_planned_path(
        &mut self,
        above: PathId,
        at: usize,
        item: &ChildSpec,
    ) -> PathId {
        let is_new = self.paths.below(above, &item.id).is_none();
        let place = self.paths.intern(above, &item.id, false);
        self.paths[place].nth = at as u32;
        if is_new {
            self.paths[place].remember(PathHistory { since: self.now, ..PathHistory::default() });
        }
        if is_new && (item.is_manual() || self.has_saved_stop(place)) {
            self.paths.stick(place, |sticky| sticky.stopped = true);
        }
        place
    }
}
