//! Injects the faults of a plan.

use super::{MS, Progress, SimEvent, World};
use crate::cluster_world::keeper::Phase;
use crate::plan::FaultKind;
use woodward_engine::cluster::{Down, Event, Request};
use woodward_engine::event::ReqId;

impl World {
    pub(super) fn toggle_fault(&mut self, f: usize, begins: bool) {
        let what = self.plan.faults[f].what.clone();
        self.note(|| format!("** {what:?} {}", if begins { "begins" } else { "ends" }));
        let count = |n: &mut u32| if begins { *n += 1 } else { *n -= 1 };

        let backup = self.store.register.clone();
        if begins
            && self.store_away == 0
            && !matches!(what, FaultKind::Restored | FaultKind::Bumped)
        {
            self.backup = backup;
        }

        match what {
            FaultKind::Freeze(n) => {
                count(&mut self.hosts[n].frozen);
                if !begins && self.hosts[n].frozen == 0 {
                    self.wake(n);
                }
            }
            FaultKind::Nap(n) => {
                count(&mut self.hosts[n].daemon_stalls);
                if !begins {
                    self.wake(n);
                }
            }
            FaultKind::KeeperNap(n) => {
                count(&mut self.hosts[n].keeper_stalls);
                if !begins {
                    self.wake(n);
                }
            }
            FaultKind::Power(n) if begins => self.power_off(n),
            FaultKind::Power(n) => self.boot(n),
            FaultKind::Death(n) if begins => self.kill_daemon(n),
            FaultKind::Death(n) => self.schedule_daemon_start(n),
            FaultKind::KeeperDeath(n) if begins => self.kill_keeper(n),
            FaultKind::KeeperDeath(n) => self.schedule_daemon_start(n),
            FaultKind::Deaf(n) => count(&mut self.hosts[n].drops_requests),
            FaultKind::Mute(n) => count(&mut self.hosts[n].drops_responses),
            FaultKind::Away(n) => {
                count(&mut self.hosts[n].drops_requests);
                count(&mut self.hosts[n].drops_responses);
            }
            FaultKind::Cut(..)
            | FaultKind::Lag(..)
            | FaultKind::Unlisted(..)
            | FaultKind::FailsafeOff(..) => self.toggle_failsafe_fault(what, begins),
            FaultKind::StoreAway => count(&mut self.store_away),
            FaultKind::Restored | FaultKind::Bumped => {
                count(&mut self.store_away);
                if !begins {
                    self.store.restore(self.backup.clone());
                    if what == FaultKind::Bumped {
                        self.store.register.revision += 1_000_000;
                    }
                    // Fencing tokens are only guaranteed to increase again once an operator has
                    // confirmed the restore.
                    self.checker.forget_tokens();
                    self.break_all_watches();
                }
            }
            FaultKind::Loss(n, percent) => self.hosts[n].loss = if begins { percent } else { 0 },
            FaultKind::Slow(n, ms) => self.hosts[n].slow = if begins { ms } else { 0 },
            FaultKind::Tear(n) if begins && self.hosts[n].watch.take().is_some() => {
                let life = self.hosts[n].daemon_incarnation;
                self.schedule_within(20 * MS, SimEvent::Input(n, life, Event::Lost));
            }
            FaultKind::BusyDisks(n) => count(&mut self.hosts[n].busy_disks),
            FaultKind::ManualMount(g, n) => self.mount_manually(g, n, begins),
            FaultKind::Stall(n) => count(&mut self.hosts[n].stalled),
            FaultKind::GiveUp(g) | FaultKind::Stopped(g) if begins => {
                for n in 0..self.hosts.len() {
                    let group = &self.plan.groups[g].name;
                    if let Some(run) =
                        self.hosts[n].keeper.runs.get(group).filter(|r| r.phase != Phase::Stopping)
                    {
                        let epoch = run.epoch;
                        let life = self.hosts[n].keeper_incarnation;
                        let how = Progress::Down(match what {
                            FaultKind::Stopped(_) => Down::Stopped,
                            _ => Down::GaveUp("too many restarts".into()),
                        });
                        self.schedule_within(MS, SimEvent::Tree(n, life, g, epoch, how));
                    }
                }
            }
            FaultKind::Bad(g, n) if begins => self.failing_starts.push((g, n)),
            FaultKind::Bad(g, n) => self.failing_starts.retain(|bad| *bad != (g, n)),
            FaultKind::Late(g, times) => self.start_slowdown[g] = if begins { times } else { 1 },
            FaultKind::Stuck(g) => count(&mut self.stuck[g]),
            FaultKind::Restarted(g) if begins => {
                for n in 0..self.hosts.len() {
                    let group = self.plan.groups[g].name.clone();
                    if self.hosts[n]
                        .keeper
                        .runs
                        .get(&group)
                        .is_some_and(|run| run.phase == Phase::Up)
                    {
                        let life = self.hosts[n].daemon_incarnation;
                        self.schedule_within(
                            MS,
                            SimEvent::Input(n, life, Event::Restarted { group }),
                        );
                    }
                }
            }
            FaultKind::Wall(n, by) if begins => self.hosts[n].wall += by,
            // An operator confirms only what is true.
            FaultKind::Ask(_, Request::Confirm { node, .. })
                if self
                    .plan
                    .nodes
                    .iter()
                    .zip(&self.hosts)
                    .any(|(of, it)| *of == node && it.power) => {}
            FaultKind::Ask(n, request) if begins => self.send_request(n, request),
            _ => {}
        }
    }

    /// Sends an operator's request to a node, if its daemon is running.
    pub fn send_request(&mut self, n: usize, request: woodward_engine::cluster::Request) {
        if self.hosts[n].power && self.hosts[n].daemon.is_some() {
            self.last_request_id += 1;
            let id = ReqId(self.last_request_id);
            let life = self.hosts[n].daemon_incarnation;
            self.checker.record_request(id, n, life);
            self.schedule_within(MS, SimEvent::Input(n, life, Event::Request { id, request }));
        }
    }
}
