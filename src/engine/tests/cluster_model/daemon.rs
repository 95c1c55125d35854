//! The model of daemons and keepers: they feed events to the state machine and carry out its
//! effects.

use super::*;

impl State {
    /// Implements the mutation `AnswerRevives`: every response extends the keeper's deadline by
    /// another lease time.
    pub(super) fn revive(&mut self, world: &World, n: usize) {
        let deadline = self.clock(n) + TIMING.hold;
        if world.mutation == Mutation::AnswerRevives {
            self.nodes[n].make_mut().keeper.deadline = Some(deadline);
        }
    }

    pub(super) fn group_down(
        &mut self,
        world: &World,
        n: usize,
        group: &Name,
        how: Down,
        seen: &mut Coverage,
    ) {
        let run = self.nodes[n].make_mut().keeper.runs.remove(group).expect("it runs");
        self.deliver(world, n, Event::Down { group: group.clone(), epoch: run.epoch, how }, seen);
    }

    /// Starts a daemon. It resumes from the saved state if the keeper still holds that term, and
    /// otherwise starts fresh.
    pub(super) fn start_daemon(&mut self, world: &World, n: usize, seen: &mut Coverage) {
        let now = self.clock(n);
        let config = Config {
            me: world.names[n].clone(),
            timing: world.mutation.timing(TIMING),
            groups: world.groups.clone(),
            after: self.node(n).keeper.greatest,
            versions: Vec::new(),
            lasting: true,
        };
        let node = self.nodes[n].make_mut();
        node.reading = false;
        node.watch = None;
        let found = (node.keeper.term, node.keeper.deadline);
        let cluster = match (node.saved.take(), found) {
            (Some(mut saved), (Some(term), Some(deadline)))
                if saved.term == term && now < deadline =>
            {
                saved.deadline = deadline;
                seen.kept |= !saved.groups.is_empty();
                Cluster::resume(config, saved, now)
            }
            _ => Cluster::new(config, now),
        };
        node.cluster = Some(cluster);
        self.deliver(world, n, Event::Tick, seen);
    }

    /// Discards the store's history that no watch needs any more.
    pub(super) fn compact_store(&mut self) {
        let needed =
            self.nodes.iter().filter_map(|node| node.get().watch.map(|Revision(at)| at)).min();
        let needed = needed.unwrap_or(self.store.get().register.revision);
        if self.store.get().past.first().is_some_and(|(revision, _)| *revision <= needed) {
            self.store.make_mut().forget(needed);
        }
    }

    /// Feeds an event to a daemon and carries out its effects. The event is queued if the daemon is
    /// stalled or frozen.
    pub(super) fn deliver(&mut self, world: &World, n: usize, event: Event, seen: &mut Coverage) {
        let now = self.clock(n);
        let node = self.nodes[n].make_mut();
        if node.cluster.is_none() || !node.power {
            return;
        }
        if node.naps || node.frozen {
            node.inbox.push(event);
            return;
        }
        let event = world.mutation.event(&world.names[n], event);
        let mut effects = Vec::new();
        let cluster = node.cluster.as_mut().expect("looked at");
        cluster.handle(now, 0, event, &mut effects);
        node.saved = cluster.saved();
        for effect in effects {
            // The state machine tracks the deadline too. For this mutation, only the keeper's
            // deadline may count.
            if world.mutation == Mutation::AnswerRevives && matches!(effect, Effect::End { .. }) {
                continue;
            }
            let effect = world.mutation.effect(effect);
            self.carry_out(world, n, effect, seen);
        }
    }

    pub(super) fn carry_out(
        &mut self,
        world: &World,
        n: usize,
        effect: Effect,
        seen: &mut Coverage,
    ) {
        let now = self.clock(n);
        let node = self.nodes[n].make_mut();

        match effect {
            Effect::Read => (node.reading, node.watch) = (true, None),
            Effect::Commit { id, transaction, beat } => {
                // To bound the state space, keep only the newest pending heartbeat and two
                // responses. Older ones are lost.
                let older = |flight: &&Flight| beat && flight.beat;
                let asked = node
                    .flights
                    .iter()
                    .filter(older)
                    .filter(|flight| flight.answer.is_none())
                    .map(|f| f.id);
                let answers = node
                    .flights
                    .iter()
                    .filter(older)
                    .filter(|flight| flight.answer.is_some())
                    .map(|f| f.id);
                let lost: Vec<u64> = asked.chain(answers.rev().skip(1)).collect();
                let unreported = node
                    .flights
                    .iter()
                    .filter(|f| lost.contains(&f.id) && !f.given_up)
                    .map(|f| f.id);
                let unreported: Vec<u64> = unreported.collect();

                node.flights.retain(|flight| !lost.contains(&flight.id));
                node.flights.push(Flight {
                    id,
                    transaction,
                    sent: now,
                    answer: None,
                    given_up: false,
                    beat,
                });
                for id in unreported {
                    self.deliver(world, n, Event::Answered { id, answer: Answer::Unknown }, seen);
                }
            }
            Effect::Begin { term } => {
                let begun = node.keeper.begin(term, world.mutation.timing(TIMING).hold);
                self.require(begun, || format!("{} begins term {term:?} again", world.names[n]));
            }
            Effect::Lengthen { term, hold } => {
                seen.paused |= hold > TIMING.hold;
                node.keeper.lengthen(term, hold);
            }
            Effect::Raise { id, .. } => {
                self.deliver(world, n, Event::Answered { id, answer: Answer::Unknown }, seen);
            }
            Effect::Arm { term, number, deadline } => {
                if world.mutation.arm(&mut node.keeper, term, deadline, now, &TIMING) {
                    self.deliver(world, n, Event::Armed { number }, seen);
                }
            }
            Effect::End { term } => {
                node.keeper.end(term);
                self.deliver(world, n, Event::Fired { term }, seen);
            }
            Effect::Start { group, epoch, term } => self.start(world, n, &group, epoch, term),
            Effect::Keep { group, epoch } => match node.keeper.runs.get_mut(&group) {
                Some(run) => {
                    run.epoch = epoch;
                    if run.phase == Phase::Up {
                        self.deliver(world, n, Event::Up { group, epoch }, seen);
                    }
                }
                None => {
                    let how = Down::GaveUp("found dead".into());
                    self.deliver(world, n, Event::Down { group, epoch, how }, seen);
                }
            },
            Effect::Stop { group, epoch } => {
                match node.keeper.runs.get_mut(&group) {
                    Some(run) if run.epoch == epoch => run.phase = Phase::Stopping,
                    _ => {}
                }
                if !node.keeper.runs.contains_key(&group)
                    || world.mutation == Mutation::HastyHandover
                {
                    self.deliver(world, n, Event::Down { group, epoch, how: Down::Asked }, seen);
                }
            }
            Effect::Probe { group } => {
                self.deliver(world, n, Event::Probed { group, result: Ok(()) }, seen)
            }
            Effect::Prepare { group, epoch } => {
                self.deliver(world, n, Event::Prepared { group, epoch, result: Ok(()) }, seen);
            }
            Effect::Fence { node, .. } => {
                self.deliver(world, n, Event::Fenced { node, result: Ok(()) }, seen)
            }
            Effect::Fact(fact) => {
                if let Fact::Given { why: Why::Broken(text), .. } = fact {
                    self.require(!text.is_empty(), || "I7: broken without a word".into());
                }
            }
            Effect::Reply { .. } | Effect::Left => {}
        }
    }

    /// Starts a group, and checks that this node owns it with this epoch and holds a valid lease.
    pub(super) fn start(
        &mut self,
        world: &World,
        n: usize,
        group: &Name,
        epoch: woodward_engine::cluster::Epoch,
        term: woodward_engine::cluster::Term,
    ) {
        let now = self.clock(n);
        let me = &world.names[n];
        let node = self.nodes[n].make_mut();
        let waking = node.woke && node.keeper.due(now);
        let double = node.keeper.runs.contains_key(group);
        let bound = world.mutation.bind(&mut node.keeper, group, epoch, term, now);
        self.require(!double, || format!("I1: {me} starts {group} over what runs of it"));
        let owner = self
            .store
            .get()
            .register
            .owner(group)
            .map(|(epoch, owner)| (epoch, owner.node.clone()));
        let rightful =
            owner.as_ref().is_some_and(|(at, node)| *at == epoch && node.as_ref() == Some(me));
        self.require(rightful || waking || !bound, || {
            format!("I3: {me} starts {group} with {epoch:?}, and the register says {owner:?}")
        });
    }
}
