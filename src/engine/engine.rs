//! The [`Engine`] type and its main function, [`Engine::step`].
//!
//! The engine's other methods are in private modules, by subject:
//!
//! | Module | Subject |
//! |---|---|
//! | `interface` | Specifications, input events, effects, events for the history and status rows |
//! | `records` | The records of paths, supervisors and children, their timers, and adding and removing trees |
//! | `ordering` | Starts and stops, in listed order as in OTP or in dependency order, `restart_with` and `optional_after` |
//! | `exits` | The outcomes that children report, restart decisions, restart limits and parking |
//! | `requests` | OTP's supervisor API, operator commands and their impact, and jobs |
//! | `changes` | Applying a new plan |
//! | `forecast` | What a crash or a command would lead to, played on a copy |
//! | `recovery` | Saving state and adopting running services |

use crate::changes::order::ApplyOrder;
use crate::changes::trial::Trial;
use crate::exits::blame::Suspicions;
use crate::interface::event::{Event, Gen, PathId, ReqId};
use crate::interface::fact::Incident;
use crate::ordering::followers::Followers;
use crate::ordering::optional::OptionalWaits;
use crate::ordering::queued::Queued;
use crate::records::child::{ChildIndex, Children};
use crate::records::forest::{Tree, forest_node};
use crate::records::node::{NodeIndex, Nodes, SharedReply};
use crate::records::paths::PathTable;
use crate::records::timers::{Alarm, TimerId, Timers};
use crate::requests::dynamic::Removal;
use crate::{Effect, Input, Output, Time};
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};

/// The supervision state of all trees, with their supervisors and children.
#[derive(Clone, Debug)]
pub struct Engine {
    pub(crate) now: Time,

    // Records
    pub(crate) paths: PathTable,
    pub(crate) child: Children,
    pub(crate) nodes: Nodes,
    pub(crate) trees: Vec<Tree>,
    /// The child of each current generation.
    pub(crate) generations: HashMap<Gen, ChildIndex, BuildHasherDefault<GenHasher>>,

    // Work in progress
    pub(crate) timers: Timers,
    pub(crate) queued: Queued,
    /// Supervisors that have been woken and have not run yet.
    pub(crate) runnable: VecDeque<NodeIndex>,
    /// The incident to which the current decisions belong.
    pub(crate) current_incident: Incident,
    pub(crate) outputs: Vec<Output>,
    /// The one-shots that wait for an earlier service. Some may have stopped waiting.
    pub(crate) waiting_oneshots: std::collections::BTreeSet<ChildIndex>,
    /// Requests that several children answer together.
    pub(crate) shared_replies: HashMap<ReqId, SharedReply>,
    /// The unanswered [`Input::RemoveChild`] requests.
    pub(crate) removals: HashMap<ReqId, Removal>,

    // Settings of the embedder
    /// See [`Input::UseJointStops`].
    pub(crate) uses_joint_stops: bool,
    /// Trial states to set once the next plan has created their paths.
    pub(crate) expected_trials: Vec<(String, Trial)>,
    /// The trees in which only the restart limits judge a failed start.
    pub(crate) trees_without_trials: Vec<String>,
    /// The full paths whose stop the embedder has saved.
    pub(crate) saved_stops: std::collections::BTreeSet<String>,
    /// The generations that a rolling restart stops only with the embedder's permission.
    pub(crate) roll_guards: std::collections::BTreeSet<Gen>,
    /// See [`Input::HoldRoll`].
    pub(crate) roll_holders: std::collections::BTreeSet<Gen>,

    // Order and dependencies
    /// The applies that have to order the work of several supervisors, at most one for each tree.
    pub(crate) apply_orders: Vec<ApplyOrder>,
    pub(crate) suspicions: Suspicions,
    pub(crate) followers: Followers,
    pub(crate) optional_waits: OptionalWaits,

    // Counters
    last_generation: u64,
    last_incident: u64,
    stale_event_count: u64,
}

impl Default for Engine {
    fn default() -> Self {
        Engine {
            now: Time::default(),
            paths: PathTable::default(),
            child: Children::default(),
            nodes: Nodes::new(forest_node()),
            trees: Vec::new(),
            generations: HashMap::default(),
            timers: Timers::default(),
            queued: Queued::default(),
            runnable: VecDeque::new(),
            current_incident: Incident::default(),
            outputs: Vec::new(),
            waiting_oneshots: Default::default(),
            shared_replies: HashMap::new(),
            removals: HashMap::new(),
            uses_joint_stops: false,
            expected_trials: Vec::new(),
            trees_without_trials: Vec::new(),
            saved_stops: Default::default(),
            roll_guards: Default::default(),
            roll_holders: Default::default(),
            apply_orders: Vec::new(),
            suspicions: Suspicions::default(),
            followers: Followers::default(),
            optional_waits: OptionalWaits::default(),
            last_generation: 0,
            last_incident: 0,
            stale_event_count: 0,
        }
    }
}

impl Engine {
    /// Creates an engine without any trees.
    pub fn new() -> Engine {
        Engine::default()
    }

    /// Handles `input` at time `now` and appends the resulting outputs. Any input is accepted in
    /// any state. A `now` before that of the previous call is treated as no time having passed.
    pub fn step(&mut self, now: Time, input: Input, outputs: &mut Vec<Output>) {
        match input {
            Input::Event(event) => self.turn(now, outputs, |engine| engine.handle_event(event)),
            Input::RunJob(path) => self.turn(now, outputs, |engine| engine.start_job_run(&path)),
            Input::CancelJobRun(path) => {
                self.turn(now, outputs, |engine| engine.stop_job_run(&path))
            }
            Input::ContinueRoll(generation) => {
                self.turn(now, outputs, |engine| engine.permit_roll(generation))
            }
            Input::CancelRoll(generation) => {
                self.turn(now, outputs, |engine| engine.cancel_roll(generation))
            }
            Input::ReleaseRoll(generation) => {
                self.turn(now, outputs, |engine| engine.release_roll(generation))
            }
            Input::StopFollowers(generation) => {
                self.turn(now, outputs, |engine| engine.give_up_on_external(generation))
            }
            Input::Checked { generation, has_passed } => {
                self.turn(now, outputs, |engine| engine.note_check(generation, has_passed))
            }
            Input::Checking(generation) => {
                self.turn(now, outputs, |engine| engine.await_check(generation))
            }
            Input::ForgetTree(id) => self.turn(now, outputs, |engine| engine.drop_ended_tree(&id)),
            Input::RemoveChild { id, supervisor, child } => {
                self.turn(now, outputs, |engine| engine.begin_removal(id, supervisor, child))
            }

            Input::ExcuseExit(generation) => self.excuse_exit(generation),
            Input::GuardRoll { generation, is_guarded } => {
                self.set_roll_guard(generation, is_guarded)
            }
            Input::HoldRoll { generation, is_holding } => {
                self.set_roll_holder(generation, is_holding)
            }
            Input::EnterQueue { generation, since } => self.pause_timeout(now, generation, since),
            Input::LeaveQueue(generation) => self.resume_timeout(now, generation),
            Input::ExcuseQueue(time) => self.queued.excuse(now, time),
            Input::RefundLaunchTime { generation, waited } => self.refund_time(generation, waited),
            Input::MoveStopDeadline { generation, to, killed } => {
                self.move_stop_timer(generation, to, killed)
            }
            Input::RenewStopDeadlines { generation, from } => {
                self.renew_stop_deadlines(generation, from)
            }
            Input::ExpectTrials(trials) => self.expected_trials = trials,
            Input::UseTrials { tree, enabled } => self.enable_trials(&tree, enabled),
            Input::LimitStop { tree, end } => self.limit_stop(&tree, end),
            Input::UseJointStops(enabled) => self.uses_joint_stops = enabled,
            Input::SetSavedStops(paths) => self.replace_saved_stops(paths),
        }
    }

    /// Like [`Engine::step`], for a caller that sends only [`Event`]s and needs only [`Effect`]s.
    pub fn handle(&mut self, now: Time, event: Event, effects: &mut Vec<Effect>) {
        // The engine's own buffer is unused between steps, and borrowing it saves an allocation.
        let mut outputs = std::mem::take(&mut self.outputs);
        self.step(now, Input::Event(event), &mut outputs);
        for output in outputs.drain(..) {
            if let Output::Effect(effect) = output {
                effects.push(effect);
            }
        }
        self.outputs = outputs;
    }

    fn handle_event(&mut self, event: Event) {
        let child = self.child_of_event(&event);
        match (event, child) {
            (Event::Request { id, path, verb }, _) => {
                self.handle_request(id, &path, verb);
                self.review_waiting_oneshots();
            }
            (Event::Tick, _) => self.fire_due_timers(),
            (event, Some(child_index)) => self.handle_outcome(event, child_index),
            (_, None) => self.stale_event_count += 1,
        }
    }

    fn handle_outcome(&mut self, event: Event, child_index: ChildIndex) {
        match event {
            Event::Started { .. } => self.handle_started(child_index),
            Event::Ready { .. } => self.handle_ready(child_index),
            Event::Declined { .. } => self.handle_declined(child_index),
            Event::Failed { why, .. } => self.handle_failed(child_index, why),
            Event::Ended { .. } if self.child[child_index].is_supervisor() => {
                self.handle_supervisor_killed(child_index)
            }
            Event::Ended { exit, .. } => self.handle_exit(child_index, exit, None),
            Event::Sick { .. } => self.report_unhealthy(child_index),
            Event::Extended { by, .. } => self.extend_timeout(child_index, by),
            Event::Request { .. } | Event::Tick => {}
        }
    }

    /// Fires the timers that are due, in order. All consequences of one timer are handled before
    /// the next fires.
    fn fire_due_timers(&mut self) {
        while let Some((at, timer, alarm)) = self.timers.first() {
            if at > self.now {
                break;
            }
            self.timers.pop();
            if timer_is_valid(&self.child, &self.nodes, &self.paths, at, timer, alarm) {
                if let Some(child_index) = alarm.child() {
                    self.child[child_index].timer = TimerId::default();
                    self.mark_dirty(child_index);
                    if self.continue_pause(child_index, timer) {
                        continue;
                    }
                }
                self.current_incident = self.new_incident();
                self.handle_alarm(alarm);
                self.run_supervisors();
            }
        }
    }

    /// Makes a change, and then every decision that follows from it.
    pub(crate) fn turn<T>(
        &mut self,
        now: Time,
        outputs: &mut Vec<Output>,
        change: impl FnOnce(&mut Engine) -> T,
    ) -> T {
        self.now = self.now.max(now);
        self.paths.free_removed();
        std::mem::swap(&mut self.outputs, outputs);

        let result = change(self);
        self.run_supervisors();
        // Followers come first, so that no dependent starts against a run that is about to be
        // replaced. A new round comes last, so that its stops delay no start that is already due.
        while self.advance_followers()
            || self.retry_waiting_dependents()
            || self.begin_second_tries()
            || self.advance_apply_orders()
            || self.advance_optional_waits()
            || self.begin_next_rounds()
        {
            self.run_supervisors();
        }
        self.retry_returning_followers();
        // The start of a returning follower may have been held back just now.
        while self.advance_apply_orders()
            || self.advance_optional_waits()
            || self.begin_next_rounds()
        {
            self.run_supervisors();
        }
        self.reply_to_finished_applies();

        let Engine { timers, child, nodes, paths, .. } = self;
        timers.tidy(|at, timer, alarm| timer_is_valid(child, nodes, paths, at, timer, alarm));
        std::mem::swap(&mut self.outputs, outputs);
        result
    }

    pub(crate) fn emit(&mut self, effect: Effect) {
        self.outputs.push(Output::Effect(effect));
    }

    /// Returns the time at which the engine next needs an [`Event::Tick`].
    pub fn next_deadline(&self) -> Option<Time> {
        let timer = self.timers.first().map(|(at, ..)| at);
        [timer, self.followers.deadline, self.optional_waits.deadline].into_iter().flatten().min()
    }

    /// Returns whether no timer is left, other than the retries of parked children and the ends of
    /// holds.
    pub fn is_settled(&self) -> bool {
        self.timers.iter().all(|(at, timer, alarm)| {
            matches!(alarm, Alarm::Unpark(_) | Alarm::Release(_))
                || !timer_is_valid(&self.child, &self.nodes, &self.paths, at, timer, alarm)
        })
    }

    /// Returns how many input events were ignored because their generation was no longer current.
    pub fn stale_events(&self) -> u64 {
        self.stale_event_count
    }

    /// Returns the full path, with ids joined by `/`.
    pub fn path(&self, id: PathId) -> String {
        self.paths.spell(id)
    }

    /// Looks up the ID of a full path.
    pub fn find(&self, path: &str) -> Option<PathId> {
        self.paths.find(path)
    }

    /// Returns the path of a generation, as long as that generation is current.
    pub fn path_of(&self, generation: Gen) -> Option<PathId> {
        self.generations.get(&generation).map(|&child_index| self.child[child_index].path)
    }

    /// Makes sure that all future generation numbers are greater than `up_to`.
    pub fn reserve_generations(&mut self, up_to: Gen) {
        self.last_generation = self.last_generation.max(up_to.0);
    }

    /// Returns the highest generation number used so far.
    pub fn last_generation(&self) -> Gen {
        Gen(self.last_generation)
    }

    /// Makes sure that all future incident numbers are greater than `up_to`.
    pub fn reserve_incidents(&mut self, up_to: Incident) {
        self.last_incident = self.last_incident.max(up_to.0);
    }

    /// Returns the highest incident number used so far.
    pub fn last_incident(&self) -> Incident {
        Incident(self.last_incident)
    }

    /// Appends the paths whose row or saved state may have changed since the last call, including
    /// removed paths.
    ///
    /// Call this before the next `step`, which frees the IDs of removed paths.
    pub fn take_changed(&mut self, into: &mut Vec<PathId>) {
        while let Some((id, child)) = self.paths.pop_dirty() {
            if let Some(child_index) = child {
                self.child[child_index].dirty = false;
            }
            into.push(id);
        }
    }

    pub(crate) fn new_generation(&mut self) -> Gen {
        self.last_generation += 1;
        Gen(self.last_generation)
    }

    pub(crate) fn new_incident(&mut self) -> Incident {
        self.last_incident += 1;
        Incident(self.last_incident)
    }
}

/// Returns whether a timer in the heap is still in effect: its child still has this timer, its hold
/// still ends at this time, or its supervisor is still busy.
fn timer_is_valid(
    child: &Children,
    nodes: &Nodes,
    paths: &PathTable,
    at: Time,
    timer: TimerId,
    alarm: Alarm,
) -> bool {
    match (alarm, alarm.child()) {
        (_, Some(child_index)) => child[child_index].timer == timer,
        (Alarm::Release(path), None) => paths[path]
            .sticky
            .as_ref()
            .and_then(|sticky| sticky.hold)
            .is_some_and(|hold| hold.until == Some(at)),
        (Alarm::Stalled(node_index), None) => {
            let node = &nodes[node_index];
            let is_stall_check = node.stall_check == at && !node.ops.is_empty();
            is_stall_check || node.pending_swap().is_some_and(|swap| swap.review_at == Some(at))
        }
        (_, None) => false,
    }
}

/// A hasher for sequential generation numbers. It keeps the low bits, so that new entries are
/// adjacent in the table, and mixes the top bits, which the table uses to tell neighbours apart.
#[derive(Debug, Default)]
pub(crate) struct GenHasher(u64);

impl Hasher for GenHasher {
    fn write(&mut self, bytes: &[u8]) {
        for &b in bytes {
            self.write_u64(u64::from(b));
        }
    }

    fn write_u64(&mut self, value: u64) {
        self.0 = value ^ (value.wrapping_mul(0x9e37_79b9_7f4a_7c15) & (0x7f << 57));
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
