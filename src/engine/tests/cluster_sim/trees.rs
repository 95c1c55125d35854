//! Simulated trees, which start, stop, give up and get stuck, and simulated fence agents.

use super::{MS, Progress, SimEvent, World};
use crate::cluster_world::keeper::Phase;
use woodward_engine::cluster::{Down, Epoch, Event, Name, Term};

impl World {
    pub(super) fn start(&mut self, n: usize, group: &Name, epoch: Epoch, term: Term) {
        let now = self.clock(n);
        let life = self.hosts[n].keeper_incarnation;
        if self.hosts[n].keeper.runs.contains_key(group) {
            self.checker.report_violation(|| {
                format!("I1: {group} is started on n{} over what runs of it", n + 1)
            });
            return;
        }
        if !self.hosts[n].keeper.bind(group, epoch, term, now) {
            // The lease ended a moment ago, and the daemon is notified of that separately.
            self.note(|| format!("n{} may not start {group} any more", n + 1));
            return;
        }
        let waking = self.is_kill_pending(n);
        let register = &self.store.register;
        self.checker.check_start(register, n, group, epoch, waking);
        self.check_manual_mounts(n, group, epoch);
        self.mount(n, group);
        let g = self.group_index(group);
        let took = self.plan.durations[g].0 * self.start_slowdown[g] * MS;
        if self.failing_starts.contains(&(g, n)) {
            let how = Progress::Down(Down::GaveUp("it does not start here".into()));
            self.schedule_within(took + 1, SimEvent::Tree(n, life, g, epoch, how));
        } else {
            let at = self.now + took / 2 + self.random.next() % took.max(1);
            self.schedule_at(at, SimEvent::Tree(n, life, g, epoch, Progress::Up));
        }
    }

    pub(super) fn stop(&mut self, n: usize, group: &Name, epoch: Epoch) {
        let life = self.hosts[n].daemon_incarnation;
        let keeper_life = self.hosts[n].keeper_incarnation;
        let g = self.group_index(group);
        match self.hosts[n].keeper.runs.get_mut(group) {
            Some(run) => {
                run.phase = Phase::Stopping;
                let took = self.plan.durations[g].1 * MS;
                let at = self.now + took / 2 + self.random.next() % took.max(1);
                self.schedule_at(at, SimEvent::Tree(n, keeper_life, g, epoch, Progress::Stopped));
            }
            None => {
                let down = Event::Down { group: group.clone(), epoch, how: Down::Asked };
                self.schedule_within(MS, SimEvent::Input(n, life, down));
            }
        }
    }

    pub(super) fn advance_tree(&mut self, n: usize, g: usize, epoch: Epoch, progress: Progress) {
        let group = self.plan.groups[g].name.clone();
        let life = self.hosts[n].daemon_incarnation;
        let keeper_life = self.hosts[n].keeper_incarnation;
        let stuck = self.stuck[g] > 0;
        let Some(run) = self.hosts[n].keeper.runs.get_mut(&group).filter(|run| run.epoch == epoch)
        else {
            return;
        };

        match progress {
            Progress::Up if run.phase == Phase::Starting => {
                run.phase = Phase::Up;
                self.schedule_within(2 * MS, SimEvent::Input(n, life, Event::Up { group, epoch }));
            }
            Progress::Down(how) if run.phase != Phase::Stopping => {
                self.hosts[n].keeper.runs.remove(&group);
                self.unmount(n, &group);
                self.schedule_within(
                    2 * MS,
                    SimEvent::Input(n, life, Event::Down { group, epoch, how }),
                );
            }
            Progress::Stopped if run.phase == Phase::Stopping && stuck => {
                let event = Event::Stuck { group: group.clone(), epoch };
                self.schedule_within(2 * MS, SimEvent::Input(n, life, event));
                self.schedule_at(
                    self.now + 700 * MS,
                    SimEvent::Tree(n, keeper_life, g, epoch, Progress::Stopped),
                );
            }
            Progress::Stopped if run.phase == Phase::Stopping => {
                self.hosts[n].keeper.runs.remove(&group);
                self.unmount(n, &group);
                self.schedule_within(
                    2 * MS,
                    SimEvent::Input(n, life, Event::Down { group, epoch, how: Down::Asked }),
                );
            }
            _ => {}
        }
    }

    pub(super) fn fence(&mut self, by: usize, life: u64, node: &Name) {
        let n = self.plan.nodes.iter().position(|name| name == node).expect("known");
        let works = self.random.chance(if self.now < self.plan.heal * MS { 70 } else { 100 });
        if works {
            self.note(|| format!("{node} is fenced"));
            let off = self.hosts[n].power;
            self.power_off(n);
            if off {
                // The power comes back automatically.
                let life = self.hosts[n].daemon_incarnation;
                self.hosts[n].power = true;
                let at = self.now + 3000 * MS;
                self.schedule_at(at, SimEvent::StartDaemon(n, life));
            }
        }
        let result = if works { Ok(()) } else { Err("no answer from the power switch".into()) };
        if self.hosts[by].daemon_incarnation == life {
            self.schedule_within(
                10 * MS,
                SimEvent::Input(by, life, Event::Fenced { node: node.clone(), result }),
            );
        }
    }
}
