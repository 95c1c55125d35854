//! A simulated host: its power, its keeper, and its daemon, which carries out the state machine's
//! effects.

use super::words::{is_routine, short_effect, short_event};
use super::{KeeperRequest, MS, Progress, SimEvent, World};
use crate::cluster_world::keeper::{Keeper, Phase};
use woodward_engine::cluster::{Cluster, Config, Down, Effect, Event, Name, Term};

impl World {
    /// Cuts the power of a host.
    pub fn power_off(&mut self, n: usize) {
        if self.hosts[n].power {
            self.kill_keeper(n);
            self.hosts[n].power = false;
            self.hosts[n].highest_term = Term::default();
            self.hosts[n].deferred.clear();
            self.hosts[n].mounts.clear();
            self.hosts[n].manual_mounts.clear();
        }
    }

    /// Boots a host that is off.
    pub fn boot(&mut self, n: usize) {
        if !self.hosts[n].power {
            self.hosts[n].power = true;
            self.schedule_daemon_start(n);
        }
    }

    pub(super) fn kill_keeper(&mut self, n: usize) {
        self.kill_daemon(n);
        let host = &mut self.hosts[n];
        host.keeper = Keeper::default();
        host.keeper_incarnation += 1;
        host.saved = None;
    }

    pub(super) fn kill_daemon(&mut self, n: usize) {
        let host = &mut self.hosts[n];
        if let Some(daemon) = host.daemon.take() {
            let histories = daemon.mount_histories();
            host.mount_histories = histories
                .map(|(group, point, it)| (group.clone(), point.clone(), it.clone()))
                .collect();
        }
        host.daemon_incarnation += 1;
        host.pending_transactions.clear();
        (host.watch, host.news_under_way, host.timer) = (None, false, None);
        let life = host.daemon_incarnation;
        self.checker.record_daemon_death(n, life);
    }

    /// Restarts a daemon that has left the cluster.
    pub fn restart_after_leave(&mut self, n: usize) {
        self.hosts[n].left = false;
        self.schedule_daemon_start(n);
    }

    pub(super) fn schedule_daemon_start(&mut self, n: usize) {
        let life = self.hosts[n].daemon_incarnation;
        if self.hosts[n].power && self.hosts[n].daemon.is_none() && !self.hosts[n].left {
            self.schedule_within(200 * MS, SimEvent::StartDaemon(n, life));
        }
    }

    /// Returns the configuration of a node.
    pub fn config(&self, n: usize) -> Config {
        let me = self.name(n);
        let groups = self.groups_on(n).filter(|group| group.nodes.contains(&me)).collect();
        let after = self.hosts[n].highest_term;
        Config { me, timing: self.plan.timing, groups, after, versions: Vec::new(), lasting: true }
    }

    pub(super) fn start_daemon(&mut self, n: usize) {
        if !self.hosts[n].power {
            return;
        }

        let config = self.config(n);
        let now = self.clock(n);
        let host = &mut self.hosts[n];
        let found = (host.keeper.term, host.keeper.deadline);
        let mut kept = false;
        let mut cluster = match (host.saved.take(), found) {
            (Some(mut saved), (Some(term), Some(deadline)))
                if saved.term == term && now < deadline =>
            {
                saved.deadline = deadline;
                kept = true;
                let mut cluster = Cluster::resume(config, saved, now);
                cluster.resume_failsafe(host.saved_failsafe.clone());
                cluster
            }
            _ => Cluster::new(config, now),
        };

        if let Some(time) = self.plan.stop_time {
            cluster.set_stop_times(
                self.plan.groups.iter().map(|group| (group.name.clone(), time)).collect(),
            );
        }

        for (group, point, history) in host.mount_histories.drain(..) {
            cluster.resume_mount_history(&group, point, history);
        }

        host.daemon = Some(cluster);
        host.started = now;
        host.left = false;
        host.is_leaving = false;
        host.pong = self.now;
        let life = host.daemon_incarnation;
        self.configure_failsafe(n);
        self.report_disks(n);
        self.note(|| {
            format!("n{} has a new daemon, {}", n + 1, if kept { "resumed" } else { "anew" })
        });

        let naps =
            |fault: &crate::plan::Fault| matches!(fault.what, crate::plan::FaultKind::KeeperNap(_));
        if self.plan.faults.iter().any(naps) {
            self.schedule_at(self.now + 50 * MS, SimEvent::Ping(n, life));
        }
        self.deliver(n, Event::Tick);
    }

    pub(super) fn deliver(&mut self, n: usize, mut event: Event) {
        let now = self.clock(n);
        let wall = self.wall(n);
        if !self.hosts[n].power || self.hosts[n].daemon.is_none() {
            return;
        }

        if !is_routine(&event) {
            self.note(|| format!("n{} < {}", n + 1, short_event(&event)));
        }
        self.hide_lists(n, &mut event);
        self.report_cleanups(n, &event);

        let is_news = matches!(event, Event::Read { .. } | Event::Changed { .. });
        let mut effects = Vec::new();
        let host = &mut self.hosts[n];
        let cluster = host.daemon.as_mut().expect("looked at");
        cluster.handle(now, wall, event, &mut effects);
        host.saved = cluster.saved();
        host.saved_failsafe = cluster.saved_failsafe();

        for (address, message) in cluster.take_failsafe_messages() {
            self.send_datagram(n, &address, message);
        }
        self.forget_forgiven_cleanups(n);
        for mut effect in effects {
            self.reveal_lists(n, &mut effect);
            self.carry_out(n, effect);
        }

        if is_news {
            self.report_disks(n);
        }

        let due = self.hosts[n].daemon.as_ref().and_then(Cluster::next_deadline);
        if let Some(due) = due {
            let when = self.when(n, due);
            let life = self.hosts[n].daemon_incarnation;
            if self.hosts[n].timer.is_none_or(|(at, of)| of != life || at > when || at <= self.now)
            {
                self.hosts[n].timer = Some((when, life));
                let at = when + self.random.next() % (2 * MS);
                self.schedule_at(at, SimEvent::DaemonTimer(n, life));
            }
        }
    }

    pub(super) fn carry_out(&mut self, n: usize, effect: Effect) {
        let life = self.hosts[n].daemon_incarnation;
        let keeper_life = self.hosts[n].keeper_incarnation;
        if !matches!(&effect, Effect::Commit { beat: true, .. } | Effect::Arm { .. }) {
            self.note(|| format!("n{} > {}", n + 1, short_effect(&effect)));
        }

        match effect {
            Effect::Read => {
                self.hosts[n].watch = None;
                self.schedule_within(10 * MS, SimEvent::ReadStore(n, life));
            }
            Effect::Commit { id, transaction, beat } => self.commit(n, id, transaction, beat),
            Effect::Raise { id, beyond } => {
                self.schedule_within(5 * MS, SimEvent::Raise { node: n, life, id, beyond })
            }
            Effect::Lengthen { term, hold } => {
                self.schedule_within(
                    2 * MS,
                    SimEvent::ToKeeper(n, keeper_life, KeeperRequest::Lengthen(term, hold)),
                );
            }
            Effect::Begin { term } => self.schedule_within(
                2 * MS,
                SimEvent::ToKeeper(n, keeper_life, KeeperRequest::Begin(term)),
            ),
            Effect::Arm { term, number, deadline } => {
                self.schedule_within(
                    2 * MS,
                    SimEvent::ToKeeper(n, keeper_life, KeeperRequest::Arm(term, number, deadline)),
                );
            }
            Effect::End { term } => self.schedule_within(
                2 * MS,
                SimEvent::ToKeeper(n, keeper_life, KeeperRequest::End(term)),
            ),
            Effect::Start { group, epoch, term } => self.start(n, &group, epoch, term),
            Effect::Keep { group, epoch } => match self.hosts[n].keeper.runs.get_mut(&group) {
                Some(run) => {
                    run.epoch = epoch;
                    match run.phase {
                        Phase::Up => self.schedule_within(
                            5 * MS,
                            SimEvent::Input(n, life, Event::Up { group, epoch }),
                        ),
                        _ => {
                            let g = self.group_index(&group);
                            self.schedule_within(
                                500 * MS,
                                SimEvent::Tree(n, keeper_life, g, epoch, Progress::Up),
                            );
                        }
                    }
                }
                None => {
                    let how = Down::GaveUp("found dead".into());
                    self.schedule_within(
                        MS,
                        SimEvent::Input(n, life, Event::Down { group, epoch, how }),
                    );
                }
            },
            Effect::Stop { group, epoch } => self.stop(n, &group, epoch),
            Effect::Probe { group } => {
                let g = self.group_index(&group);
                let result = if self.failing_starts.contains(&(g, n)) {
                    Err("it would not start".into())
                } else {
                    Ok(())
                };
                self.schedule_within(
                    300 * MS,
                    SimEvent::Input(n, life, Event::Probed { group, result }),
                );
            }
            Effect::Prepare { group, epoch } => {
                self.schedule_within(
                    400 * MS,
                    SimEvent::Input(n, life, Event::Prepared { group, epoch, result: Ok(()) }),
                );
            }
            Effect::Fence { node, .. } => {
                self.schedule_within(800 * MS, SimEvent::Fence { by: n, life, node })
            }
            Effect::Reply { id, result } => {
                self.checker.record_response(id);
                if let Err(why) = result {
                    self.note(|| format!("n{} says: cannot: {why}", n + 1));
                }
            }
            Effect::Left => {
                self.kill_daemon(n);
                self.hosts[n].left = self.now < self.plan.heal * MS;
                self.schedule_daemon_start(n);
            }
            Effect::Fact(fact) => self.checker.check_fact(n, &fact),
        }
    }

    pub(super) fn handle_keeper_request(&mut self, n: usize, order: KeeperRequest) {
        let now = self.clock(n);
        let life = self.hosts[n].daemon_incarnation;
        let hold = self.plan.timing.hold;
        self.check_keeper_deadline(n);

        let host = &mut self.hosts[n];
        match order {
            KeeperRequest::Begin(term) => {
                if !host.keeper.begin(term, hold) {
                    self.checker
                        .report_violation(|| format!("term {term:?} is begun again on n{}", n + 1));
                    return;
                }
                host.highest_term = host.highest_term.max(term);
            }
            KeeperRequest::Lengthen(term, hold) => host.keeper.lengthen(term, hold),
            KeeperRequest::Arm(term, number, deadline) => {
                if host.keeper.arm(term, deadline, now) {
                    let at = self.when(n, deadline);
                    let keeper_life = self.hosts[n].keeper_incarnation;
                    let at = at + self.random.next() % (10 * MS);
                    self.schedule_at(at, SimEvent::KeeperTimer(n, keeper_life));
                    self.schedule_within(2 * MS, SimEvent::Input(n, life, Event::Armed { number }));
                    self.hosts[n].pong = self.now;
                }
            }
            KeeperRequest::End(term) => {
                host.keeper.end(term);
                self.schedule_within(2 * MS, SimEvent::Input(n, life, Event::Fired { term }));
            }
            KeeperRequest::Ping => self.schedule_within(MS, SimEvent::Pong(n, life)),
        }
    }

    pub(super) fn check_keeper_deadline(&mut self, n: usize) {
        let now = self.clock(n);
        let host = &mut self.hosts[n];
        if host.keeper.due(now) {
            let term = host.keeper.term.expect("due");
            let killed: Vec<Name> = host.keeper.runs.keys().cloned().collect();
            host.keeper.end(term);
            let life = host.daemon_incarnation;
            self.note(|| format!("n{}'s keeper kills {killed:?}", n + 1));
            self.schedule_within(2 * MS, SimEvent::Input(n, life, Event::Fired { term }));
        }
    }

    /// Simulates the daemon's monitoring of its keeper. If the keeper does not respond, the daemon
    /// kills the groups itself.
    pub(super) fn ping(&mut self, n: usize) {
        let now = self.clock(n);
        let life = self.hosts[n].daemon_incarnation;
        let keeper_life = self.hosts[n].keeper_incarnation;
        let hold = self.plan.timing.hold.as_micros() as u64;
        let silent = self.now - self.hosts[n].pong;
        let overdue = self.hosts[n].keeper.due(now) && self.hosts[n].keeper_stalls > 0;
        if silent > hold * 2 / 3 || overdue {
            if let Some(term) = self.hosts[n].keeper.term {
                self.note(|| format!("n{}'s keeper does not answer; its daemon kills", n + 1));
                self.hosts[n].keeper.end(term);
                self.schedule_within(MS, SimEvent::Input(n, life, Event::Unguarded));
                self.schedule_within(MS, SimEvent::Input(n, life, Event::Fired { term }));
            }
            self.hosts[n].pong = self.now;
        }
        self.schedule_within(MS, SimEvent::ToKeeper(n, keeper_life, KeeperRequest::Ping));
        self.schedule_at(self.now + 20 * MS, SimEvent::Ping(n, life));
    }
}
