//! The transitions of the model.

use super::*;

impl State {
    /// Returns the state after `act` and everything that follows from it immediately.
    pub fn after(&self, world: &World, act: &Action, seen: &mut Coverage) -> State {
        let mut next = self.clone();
        next.apply(world, act, seen);
        next.check_single_runner(world);
        next.settle(world, seen);
        next
    }

    pub(super) fn apply(&mut self, world: &World, act: &Action, seen: &mut Coverage) {
        match act {
            Action::AdvanceClock => {
                self.now += TICK;
                self.budget.make_mut().ticks -= 1;

                let mut some_late = false;
                for n in 0..self.nodes.len() {
                    if self.node(n).woke {
                        self.nodes[n].make_mut().woke = false;
                    }
                    let node = self.node(n);
                    let behind =
                        node.watch.is_some_and(|Revision(at)| self.store.get().after(at).is_some());
                    let pending =
                        node.flights.iter().any(|f| !f.given_up) || node.reading || behind;
                    some_late |= node.daemon_is_responsive() && pending;
                }
                if some_late && self.budget.get().messages > 0 {
                    self.budget.make_mut().messages -= 1;
                }

                // Drop transactions that are so old that no node waits for them.
                for n in 0..self.nodes.len() {
                    let oldest = self.clock(n).0 - 6 * TICK;
                    if self.node(n).flights.iter().any(|f| f.sent.0 < oldest) {
                        self.nodes[n].make_mut().flights.retain(|f| f.sent.0 >= oldest);
                    }
                }
            }
            Action::DaemonTimer(n) => self.deliver(world, *n, Event::Tick, seen),
            Action::ExpireLease(n) => {
                let node = self.nodes[*n].make_mut();
                let term = node.keeper.term.expect("due");
                node.keeper.end(term);
                seen.fired = true;
                self.deliver(world, *n, Event::Fired { term }, seen);
            }
            Action::Commit(n, f) => {
                let flight = &self.node(*n).flights[*f];
                let transaction = flight.transaction.clone();
                let given_up = flight.given_up;
                let answer = self.commit_and_check(world, *n, &transaction, seen);
                let flights = &mut self.nodes[*n].make_mut().flights;
                if given_up {
                    flights.remove(*f);
                } else {
                    flights[*f].answer = Some(answer);
                }
            }
            Action::DeliverResponse(n, f) => {
                let flight = self.nodes[*n].make_mut().flights.remove(*f);
                let answer = flight.answer.expect("carried out");
                if flight.beat && matches!(answer, Answer::Done(_)) {
                    self.revive(world, *n);
                }
                let newest =
                    self.node(*n).flights.iter().rfind(|other| other.beat && !other.given_up);
                let id = match newest {
                    Some(newest) if flight.beat && world.mutation == Mutation::FromTheAnswer => {
                        newest.id
                    }
                    _ => flight.id,
                };
                self.deliver(world, *n, Event::Answered { id, answer }, seen);
            }
            Action::TimeOut(n, f) => {
                let flights = &mut self.nodes[*n].make_mut().flights;
                let id = flights[*f].id;
                flights[*f].given_up = true;
                // A heartbeat that is still in flight can be treated as lost.
                let gone = flights[*f].answer.is_some() || flights[*f].beat;
                // Only one timed-out transaction may still be applied later.
                flights.retain(|flight| flight.id == id || !flight.given_up);
                if gone {
                    flights.retain(|flight| flight.id != id);
                }
                self.deliver(world, *n, Event::Answered { id, answer: Answer::Unknown }, seen);
            }
            Action::Lose(n, f) => {
                self.nodes[*n].make_mut().flights.remove(*f);
            }
            Action::Read(n) => {
                let store = self.store.get();
                let revision = store.register.revision;
                let mut entries = store.entries();
                let node = self.nodes[*n].make_mut();
                node.reading = false;
                node.watch = Some(Revision(revision));
                world.mutation.read(&world.names[*n], &mut entries);
                self.compact_store();
                self.deliver(world, *n, Event::Read { revision, entries }, seen);
            }
            Action::DeliverChange(n) => {
                let Revision(at) = self.node(*n).watch.expect("it watches");
                let (revision, changes) =
                    self.store.get().after(at).expect("there is something").clone();
                self.nodes[*n].make_mut().watch = Some(Revision(revision));
                self.compact_store();
                self.deliver(world, *n, Event::Changed { revision, changes }, seen);
            }
            Action::BreakWatch(n) => {
                self.budget.make_mut().tears -= 1;
                self.nodes[*n].make_mut().watch = None;
                self.compact_store();
                self.deliver(world, *n, Event::Lost, seen);
            }
            Action::Freeze(n) => {
                self.budget.make_mut().freezes -= 1;
                self.nodes[*n].make_mut().frozen = true;
            }
            Action::Thaw(n) => {
                let node = self.nodes[*n].make_mut();
                (node.frozen, node.woke) = (false, true);
            }
            Action::StallDaemon(n) => {
                self.budget.make_mut().naps -= 1;
                self.nodes[*n].make_mut().naps = true;
            }
            Action::ResumeDaemon(n) => {
                self.nodes[*n].make_mut().naps = false;
                let inbox = std::mem::take(&mut self.nodes[*n].make_mut().inbox);
                for event in inbox {
                    self.deliver(world, *n, event, seen);
                }
            }
            Action::PowerOff(n) => {
                self.budget.make_mut().crashes -= 1;
                let node = self.nodes[*n].make_mut();
                (node.power, node.frozen, node.cluster) = (false, false, None);
                (node.keeper, node.saved) = (Keeper::default(), None);
                node.drop_daemon_state();
                self.compact_store();
            }
            Action::Boot(n) => {
                self.nodes[*n].make_mut().power = true;
                self.start_daemon(world, *n, seen);
            }
            Action::KillDaemon(n) => {
                self.budget.make_mut().deaths -= 1;
                let node = self.nodes[*n].make_mut();
                node.cluster = None;
                node.drop_daemon_state();
                self.compact_store();
            }
            Action::StartDaemon(n) => self.start_daemon(world, *n, seen),
            Action::GroupUp(n, group) => {
                let run = self.nodes[*n].make_mut().keeper.runs.get_mut(group).expect("starting");
                run.phase = Phase::Up;
                let epoch = run.epoch;
                self.deliver(world, *n, Event::Up { group: group.clone(), epoch }, seen);
            }
            Action::GroupStopped(n, group) => self.group_down(world, *n, group, Down::Asked, seen),
            Action::GroupGivesUp(n, group) => {
                self.budget.make_mut().failures -= 1;
                seen.gave_up = true;
                self.group_down(world, *n, group, Down::GaveUp("too many restarts".into()), seen);
            }
            Action::Request(r) => {
                let (n, request) = self.budget.make_mut().requests.remove(*r);
                self.deliver(world, n, Event::Request { id: ReqId(*r as u64), request }, seen);
            }
        }
    }
}
