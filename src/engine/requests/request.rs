//! Handles requests, including all of OTP's supervisor API. A supervisor answers requests in mailbox order.
//!
//! Every request is answered exactly once. A request that is still queued when its supervisor exits is
//! answered with `noproc`.

use crate::effect::{ChildInfo, ChildState, ErrorKind};
use crate::event::{Key, PathId, ReqId, Verb};
use crate::fact::What;
use crate::records::child::{ChildIx, ChildStatus, DesiredState};
use crate::records::node::{FOREST_NODE, Msg, NodeIx, Request, WaitKind, Waiter};
use crate::records::paths::PathHistory;
use crate::records::plan::ChildSpec;
use crate::spec::Strategy;
use crate::{Engine, Reason, Reply};
use std::sync::Arc;

impl Engine {
    /// Routes a new request to the mailbox of its supervisor. Operator commands are also recorded on their
    /// path at once.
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
            | Verb::Abandon => match self.paths.find(path) {
                Some(to) => self.handle_operator_request(Request { id, to, verb, incident, instance: 0 }),
                None => self.reply(id, Reply::Error(ErrorKind::NotFound)),
            },
            _ => self.route_to_supervisor(id, path, verb),
        }
    }

    fn route_to_supervisor(&mut self, id: ReqId, path: &str, verb: Verb) {
        let node = self.paths.find(path).and_then(|to| Some((to, self.node_at(to)?)));
        let Some((to, n)) = node else {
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
            && let Some(c) = self.child_by_id(n, child)
            && self.stop_bypasses_mailbox(n, c)
        {
            self.child[c].want = DesiredState::Down;
            self.mark_dirty(c);
            self.add_waiter(c, id, WaitKind::Stopped);
            self.cancel_or_stop(n, c);
            return;
        }
        self.post(
            n,
            Msg::Request(Box::new(Request { id, to, verb, incident: self.current_incident, instance })),
        );
    }

    /// Returns whether a stop of `c` bypasses the mailbox, because the current operation is starting `c` or
    /// still has to. Otherwise a hanging start could not be cancelled.
    pub(crate) fn stop_bypasses_mailbox(&self, n: NodeIx, c: ChildIx) -> bool {
        let node = &self.nodes[n];
        !node.by_dependencies()
            && !node.is_ending()
            && !self.is_being_cancelled(c)
            && node.op.as_ref().is_some_and(|op| op.stop.len() == 0 && op.start.iter().any(|x| x == c))
            && matches!(
                self.child[c].st,
                ChildStatus::Starting | ChildStatus::Up { ready: false } | ChildStatus::Waiting
            )
    }

    pub(crate) fn cancel_or_stop(&mut self, n: NodeIx, c: ChildIx) {
        if !self.cancel_start(n, c) {
            self.bring_down(c);
        }
    }

    fn suspend(&mut self, id: ReqId, path: &str, suspended: bool) {
        let reply = match self.paths.find(path).and_then(|to| self.node_at(to)) {
            Some(n) => {
                self.nodes[n].suspended = suspended;
                self.wake(n);
                Reply::Ok
            }
            None => Reply::Error(ErrorKind::Noproc),
        };
        self.reply(id, reply);
    }

    /// Handles a request from the supervisor's mailbox.
    pub(crate) fn serve_request(&mut self, n: NodeIx, request: Request) {
        let Request { id, to, verb, instance, .. } = request;
        let answer = match verb {
            Verb::StartChild(child) => self.start_child(n, id, ChildSpec::new(*child)),
            Verb::StartInstance { key } => self.start_instance(n, id, key, instance),
            Verb::TerminateChild(child) => self.terminate_child(n, id, &child),
            Verb::RestartChild(child) => self.restart_child(n, id, &child),
            Verb::DeleteChild(child) => Some(self.delete_child(n, &child)),
            Verb::GetChildspec(child) => Some(self.get_childspec(n, &child)),
            Verb::WhichChildren => Some(self.which_children(n)),
            Verb::CountChildren => Some(self.count_children(n)),
            Verb::StopSelf(reason) => {
                self.nodes[n].stoppers.push(id);
                self.stop_supervisor(n, reason);
                None
            }
            verb => self.serve_operator_request(n, id, to, verb),
        };
        if let Some(reply) = answer {
            self.reply(id, reply);
        }
    }

    pub(crate) fn add_waiter(&mut self, child: ChildIx, id: ReqId, of: WaitKind) {
        let n = self.child[child].node;
        self.nodes[n].waiters.push(Waiter { child, id, of });
    }

    pub(crate) fn child_by_id(&self, n: NodeIx, id: &str) -> Option<ChildIx> {
        let place = self.paths.below(self.nodes[n].path, id)?;
        self.paths[place].child.filter(|&c| self.child[c].node == n)
    }

    fn start_child(&mut self, n: NodeIx, id: ReqId, item: ChildSpec) -> Option<Reply> {
        let error = |kind| Some(Reply::Error(kind));
        let node = &self.nodes[n];
        if node.sup.is_pool() {
            return error(ErrorKind::SimpleOneForOne);
        }
        if !item.fits(node.sup.auto_shutdown) {
            return error(ErrorKind::BadSpec);
        }
        match self.child_by_id(n, &item.id).map(|c| self.child[c].st) {
            Some(st) if st.is_live() => return error(ErrorKind::AlreadyStarted),
            Some(_) => return error(ErrorKind::AlreadyPresent),
            None => {}
        }
        if node.by_dependencies() && item.after.iter().any(|after| self.child_by_id(n, after).is_none()) {
            return error(ErrorKind::BadSpec);
        }
        self.add_and_start(n, id, Arc::new(item));
        None
    }

    fn add_and_start(&mut self, n: NodeIx, id: ReqId, item: Arc<ChildSpec>) -> ChildIx {
        let path = self.nodes[n].path;
        let place = self.paths.intern(path, &item.id, true);
        self.intern_subtree(place, &item);
        let c = self.add_child(n, item, place, ChildStatus::Waiting);
        self.link_edges(c);
        self.add_waiter(c, id, WaitKind::StartChild);
        self.bring_up(c);
        c
    }

    /// Starts a pool instance, which is named `template#number`.
    fn start_instance(&mut self, n: NodeIx, id: ReqId, key: Option<Key>, number: u32) -> Option<Reply> {
        if !self.nodes[n].sup.is_pool() {
            return Some(Reply::Error(ErrorKind::BadSpec));
        }
        let template = self.nodes[n].sup.items[0].clone();
        let name: Arc<str> = format!("{}#{number}", template.id).into();
        let place = self.paths.intern(self.nodes[n].path, &name, true);
        let c = self.add_child(n, template, place, ChildStatus::Waiting);
        if let Some(key) = key {
            (self.child[c].key, self.child[c].wanted_key) = (key, key);
        }
        self.add_waiter(c, id, WaitKind::StartChild);
        self.bring_up(c);
        None
    }

    fn terminate_child(&mut self, n: NodeIx, id: ReqId, child: &str) -> Option<Reply> {
        let Some(c) = self.child_by_id(n, child) else {
            return Some(Reply::Error(self.unknown_child_error(n, child)));
        };
        self.terminate(n, id, c)
    }

    pub(crate) fn terminate(&mut self, n: NodeIx, id: ReqId, c: ChildIx) -> Option<Reply> {
        self.child[c].want = DesiredState::Down;
        self.mark_dirty(c);
        match self.child[c].st {
            ChildStatus::Parked => return Some(Reply::Ok),
            _ if self.stop_bypasses_mailbox(n, c) => {
                self.add_waiter(c, id, WaitKind::Stopped);
                self.cancel_or_stop(n, c);
            }
            st if st.is_live() => {
                self.add_waiter(c, id, WaitKind::Stopped);
                self.bring_down(c);
            }
            _ => {
                self.add_waiter(c, id, WaitKind::Stopped);
                let done = self.child[c].st == ChildStatus::Done;
                self.terminate_inactive(c, done);
            }
        }
        None
    }

    /// Terminates a child that is not running, which cancels any pending restart. A finished child stays
    /// `Done`.
    fn terminate_inactive(&mut self, c: ChildIx, done: bool) {
        if done {
            self.reply_to_waiters(c, |_| true, Reply::Ok);
        } else {
            self.settle_stopped_child(c);
        }
    }

    fn restart_child(&mut self, n: NodeIx, id: ReqId, child: &str) -> Option<Reply> {
        let error = |kind| Some(Reply::Error(kind));
        if self.nodes[n].sup.is_pool() {
            return error(ErrorKind::SimpleOneForOne);
        }
        let Some(c) = self.child_by_id(n, child) else { return error(ErrorKind::NotFound) };
        match self.child[c].st {
            ChildStatus::Pending { .. } => error(ErrorKind::Restarting),
            st if st.is_live() => error(ErrorKind::Running),
            st => {
                self.add_waiter(c, id, WaitKind::RestartChild);
                if st == ChildStatus::Parked {
                    self.unpark(c)
                } else {
                    self.bring_up(c)
                }
                None
            }
        }
    }

    fn delete_child(&mut self, n: NodeIx, child: &str) -> Reply {
        if self.nodes[n].sup.is_pool() {
            return Reply::Error(ErrorKind::SimpleOneForOne);
        }
        let Some(c) = self.child_by_id(n, child) else { return Reply::Error(ErrorKind::NotFound) };
        match self.child[c].st {
            ChildStatus::Pending { .. } => Reply::Error(ErrorKind::Restarting),
            st if st.is_live() => Reply::Error(ErrorKind::Running),
            _ => {
                self.reply_to_waiters(c, |_| true, Reply::Error(ErrorKind::Overtaken));
                if let Some(op) = &mut self.nodes[n].op {
                    op.forget(c);
                }
                let path = self.child[c].path;
                self.drop_child(c);
                self.set_drop_reason(path, Reason::Normal);
                Reply::Ok
            }
        }
    }

    fn get_childspec(&self, n: NodeIx, child: &str) -> Reply {
        let sup = &self.nodes[n].sup;
        let item = match self.child_by_id(n, child) {
            Some(c) => &self.child[c].item,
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

    /// Returns the error for an unknown child. A pool addresses its children only by instance name, so a
    /// plain id gives `SimpleOneForOne`.
    fn unknown_child_error(&self, n: NodeIx, child: &str) -> ErrorKind {
        if self.nodes[n].sup.is_pool() && !child.contains('#') {
            ErrorKind::SimpleOneForOne
        } else {
            ErrorKind::NotFound
        }
    }

    fn which_children(&self, n: NodeIx) -> Reply {
        let line = |c: ChildIx| {
            let child = &self.child[c];
            let state = match child.st {
                st if st.is_live() => ChildState::Running,
                ChildStatus::Pending { .. } => ChildState::Restarting,
                _ => ChildState::Undefined,
            };
            ChildInfo {
                id: Some((*self.paths[child.path].name).into()),
                state,
                supervisor: child.is_supervisor(),
            }
        };
        if !self.nodes[n].sup.is_pool() {
            return Reply::Children(self.children(n).rev().map(line).collect());
        }
        let (running, pending): (Vec<ChildInfo>, Vec<ChildInfo>) =
            self.children(n).map(line).partition(|child| child.state == ChildState::Running);
        let anonymous = pending.into_iter().map(|child| ChildInfo { id: None, ..child });
        Reply::Children(running.into_iter().chain(anonymous).collect())
    }

    /// Counts children as OTP does. A child whose exit is still queued is not active, except in a pool.
    fn count_children(&self, n: NodeIx) -> Reply {
        let pool = self.nodes[n].sup.is_pool();
        let mut counts = [0, 0, 0, 0];
        for c in self.children(n) {
            let child = &self.child[c];
            counts[0] += 1;
            counts[1] +=
                usize::from(child.st.is_live() && (pool || !matches!(child.st, ChildStatus::Ended { .. })));
            counts[if child.is_supervisor() { 2 } else { 3 }] += 1;
        }
        if pool {
            counts[0] = 1;
        }
        Reply::Counts(counts)
    }

    /// Handles an operator command from the supervisor's mailbox.
    fn serve_operator_request(&mut self, n: NodeIx, id: ReqId, to: PathId, verb: Verb) -> Option<Reply> {
        if self.paths[to].parent != self.nodes[n].path {
            // The path has been removed, and its ID may have been reused.
            return Some(Reply::Error(ErrorKind::NotFound));
        }
        let Some(c) = self.paths[to].child.filter(|&c| self.child[c].node == n) else {
            return self.serve_dropped_child(n, id, to, verb);
        };
        match verb {
            Verb::Start => {
                if self.child[c].is_supervisor() && !self.child[c].st.is_live() {
                    self.reset_backoff(c);
                }
                self.record_fact(c, What::StartedByHand);
                self.start_by_operator(n, id, c)
            }
            Verb::Stop { with_dependents } => {
                if with_dependents && self.nodes[n].by_dependencies() && self.child[c].st.is_live() {
                    self.add_waiter(c, id, WaitKind::Stopped);
                    self.stop_with_dependents(n, c);
                    return None;
                }
                if n == FOREST_NODE {
                    self.set_tree_end(c, crate::effect::TreeEnd::Stopped);
                }
                self.terminate(n, id, c)
            }
            Verb::Restart { only } => match self.child[c].st {
                _ if self.paths[to].is_stopped() => Some(Reply::Error(ErrorKind::Held)),
                ChildStatus::Starting | ChildStatus::Up { .. } if self.could_not_start_again(n, c, only) => {
                    Some(Reply::Error(ErrorKind::Held))
                }
                ChildStatus::Parked => {
                    self.add_waiter(c, id, WaitKind::OperatorStart);
                    self.unpark(c);
                    None
                }
                _ => {
                    if self.child[c].is_supervisor() {
                        self.reset_backoff(c);
                    }
                    self.add_waiter(c, id, WaitKind::OperatorStart);
                    self.restart_by_operator(n, c, only);
                    None
                }
            },
            _ => Some(Reply::Error(ErrorKind::NotFound)),
        }
    }

    /// Returns whether a restart would stop `c` and then be unable to start it. A held supervisor starts no children.
    fn could_not_start_again(&self, n: NodeIx, c: ChildIx, only: bool) -> bool {
        let with_siblings = !only && self.nodes[n].sup.strategy == Strategy::OneForAll;
        self.child[c].is_supervisor() && self.is_held(c) || self.lacks_dependency(c, with_siblings)
    }

    fn start_by_operator(&mut self, n: NodeIx, id: ReqId, c: ChildIx) -> Option<Reply> {
        match self.child[c].st {
            ChildStatus::Starting | ChildStatus::Up { .. } if self.child[c].traits.job => {
                self.add_waiter(c, id, WaitKind::JobResult)
            }
            ChildStatus::Up { ready: true } | ChildStatus::Ended { .. } => return Some(Reply::Ok),
            ChildStatus::Starting | ChildStatus::Up { ready: false } => {
                self.add_waiter(c, id, WaitKind::OperatorStart)
            }
            ChildStatus::Stopping { .. } => {
                self.child[c].want = DesiredState::Up;
                self.mark_dirty(c);
                self.add_waiter(c, id, WaitKind::OperatorStart);
            }
            ChildStatus::Pending { .. } => {
                self.add_waiter(c, id, WaitKind::OperatorStart);
                self.child[c].incident = self.current_incident;
                self.restart_group(n, c, false);
            }
            ChildStatus::Parked => {
                self.add_waiter(c, id, WaitKind::OperatorStart);
                self.unpark(c);
            }
            ChildStatus::Down | ChildStatus::Waiting | ChildStatus::Done => {
                self.add_waiter(c, id, WaitKind::OperatorStart);
                self.bring_up(c);
            }
        }
        None
    }

    /// Serves a request for a dropped child. An operator can start a declared temporary child again, at its declared position.
    fn serve_dropped_child(&mut self, n: NodeIx, id: ReqId, to: PathId, verb: Verb) -> Option<Reply> {
        let name = self.paths[to].name.clone();
        let planned = self.nodes[n]
            .sup
            .items
            .iter()
            .find(|item| item.id == name && !self.nodes[n].sup.is_pool())
            .cloned();
        match (verb, planned) {
            (Verb::Restart { .. }, Some(_)) if self.paths[to].is_stopped() => {
                Some(Reply::Error(ErrorKind::Held))
            }
            (Verb::Start, Some(_)) if self.paths[to].is_stopped() => Some(Reply::Error(ErrorKind::Overtaken)),
            (Verb::Start | Verb::Restart { .. }, Some(item)) => {
                self.paths[to].dynamic = false;
                let c = self.add_child(n, item, to, ChildStatus::Waiting);
                self.sort_children_by_plan(n);
                self.link_edges(c);
                self.record_fact(c, What::StartedByHand);
                self.add_waiter(c, id, WaitKind::OperatorStart);
                self.bring_up(c);
                None
            }
            (Verb::Stop { .. }, Some(_)) => Some(Reply::Ok),
            _ => Some(Reply::Error(ErrorKind::NotFound)),
        }
    }

    /// Creates path records for everything planned below a child, so that it is visible before its first
    /// start.
    pub(crate) fn intern_subtree(&mut self, place: PathId, item: &ChildSpec) {
        let Some(sup) = item.supervisor().filter(|sup| !sup.is_pool()) else { return };
        for (at, item) in sup.items.iter().enumerate() {
            let below = self.intern_planned_path(place, at, item);
            self.intern_subtree(below, item);
        }
    }

    /// Returns the path of a planned child at index `at` of its supervisor, and creates its record if
    /// necessary. A new manual child begins as if an operator had stopped it.
    pub(crate) fn intern_planned_path(&mut self, above: PathId, at: usize, item: &ChildSpec) -> PathId {
        let is_new = self.paths.below(above, &item.id).is_none();
        let place = self.paths.intern(above, &item.id, false);
        self.paths[place].nth = at as u32;
        if is_new {
            self.paths[place].remember(PathHistory { since: self.now, ..PathHistory::default() });
        }
        if is_new && (item.is_manual() || self.has_saved_stop(place)) {
            self.paths.stick(place, |s| s.stopped = true);
        }
        place
    }
}
