//! The faults that the tests inject into a site, and the expected outcome of each.

use super::bed::HOSTS;
use super::site::{FAILSAFE_PORT, Site};

/// A fault. It usually affects the host that is running the group.
#[derive(Clone, Debug, PartialEq)]
pub enum Fault {
    /// The host loses its network and all its processes at once.
    PowerOff,
    /// Like `PowerOff`, while the host is etcd's leader.
    PowerOffOfTheLeader,
    /// All processes of the host freeze, but its network stack still responds.
    Freeze,
    /// Like `Freeze`, with the network disconnected, as in a paused virtual machine.
    FreezeAndCut,
    /// Packets from the first host to the second are dropped.
    Cut(usize, usize),
    /// The host receives packets, but those that it sends are dropped.
    Dumb,
    /// The host receives no packets.
    Deaf,
    /// The host is partitioned from the two others.
    Minority,
    /// Another host is partitioned from this host and the third.
    Majority,
    /// Every host is partitioned from every other.
    Everybody,
    /// etcd is killed on all hosts.
    StoreDead,
    /// etcd is frozen on all hosts.
    StoreStopped,
    /// etcd has reached its quota.
    StoreFull,
    /// etcd is killed on the two other hosts.
    NoQuorum,
    /// The host's daemon cannot reach etcd, but it reaches the other nodes.
    StoreCut,
    /// Like `StoreCut`, and in failsafe mode the host then stops receiving the promises of one
    /// standby.
    StoreCutThenPromisesLost,
    /// Like `StoreCut`, and then the daemons of the standbys get SIGKILL.
    StoreCutThenStandbysRestart,
    /// The daemon gets SIGKILL.
    DaemonKilled,
    /// The daemon gets SIGSTOP.
    DaemonStopped,
    /// The keeper gets SIGKILL.
    KeeperKilled,
    /// The keeper gets SIGSTOP.
    KeeperStopped,
    /// The keeper gets SIGSTOP and then the daemon gets SIGKILL, so only the kernel can enforce the
    /// lease.
    KeeperStoppedDaemonKilled,
    /// A service hangs in `exec` while the host is partitioned.
    ExecHangs,
    /// A service runs a fork bomb while the host is partitioned.
    ForkBomb,
    /// The host's disk and `/run` are full while it is partitioned.
    DiskFull,
    /// The whole host is limited to 5 % of a CPU.
    Starved,
    /// Half of the host's packets are lost at random.
    Flapping,
    /// A service of the group fails whenever it is started on this host.
    GivesUp,
    /// Like `GivesUp`, on all hosts.
    AllGiveUp,
}

/// The expected outcome while a fault lasts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Outcome {
    /// Another host runs the group.
    Elsewhere,
    /// No host runs the group.
    Nowhere,
    /// Any safe outcome is acceptable.
    Any,
}

use Fault::*;

/// Makes a host drop the packets that match a rule, at the hook `input` or `output`.
fn drop_packets(site: &Site, host: &str, hook: &str, rule: &str) {
    let script = format!(
        "nft 'add table inet fault; add chain inet fault {hook} {{ type filter hook {hook} priority 0; }}; add rule inet fault {hook} {rule} drop'"
    );
    let out = site.bed.shell(host, &script);
    assert!(out.status.success(), "{out:?}");
}

impl Fault {
    /// Returns every fault once.
    pub fn all() -> Vec<Fault> {
        let hosts = 0..HOSTS.len();
        let pairs =
            hosts.clone().flat_map(|a| hosts.clone().map(move |b| (a, b))).filter(|(a, b)| a != b);
        let mut all: Vec<Fault> = pairs.map(|(a, b)| Cut(a, b)).collect();
        all.extend([
            PowerOff,
            PowerOffOfTheLeader,
            Freeze,
            FreezeAndCut,
            Dumb,
            Deaf,
            Minority,
            Majority,
            Everybody,
            StoreDead,
            StoreStopped,
            StoreFull,
            DaemonKilled,
            DaemonStopped,
            KeeperKilled,
            KeeperStopped,
            KeeperStoppedDaemonKilled,
            ExecHangs,
            ForkBomb,
            DiskFull,
            Starved,
            Flapping,
            GivesUp,
            AllGiveUp,
        ]);
        all
    }

    /// Returns the faults that matter most in failsafe mode.
    pub fn of_failsafe_mode() -> [Fault; 7] {
        [
            StoreStopped,
            StoreFull,
            NoQuorum,
            StoreDead,
            StoreCut,
            StoreCutThenPromisesLost,
            StoreCutThenStandbysRestart,
        ]
    }

    /// Returns the faults that may be injected into a second host at the same time.
    pub fn secondary() -> Vec<Fault> {
        vec![
            PowerOff,
            Freeze,
            FreezeAndCut,
            DaemonKilled,
            DaemonStopped,
            KeeperKilled,
            KeeperStopped,
            Starved,
            Flapping,
        ]
    }

    /// Returns the expected outcome of this fault.
    pub fn outcome(&self, site: &Site) -> Outcome {
        match self {
            // On a busy machine, a promise may be late.
            StoreDead | StoreStopped | StoreFull | NoQuorum | StoreCut if site.is_failsafe => {
                Outcome::Any
            }
            StoreCutThenStandbysRestart => Outcome::Any,
            StoreCut | StoreCutThenPromisesLost => Outcome::Elsewhere,
            PowerOff | PowerOffOfTheLeader | Freeze | FreezeAndCut | Dumb | Deaf | Minority => {
                Outcome::Elsewhere
            }
            ExecHangs | ForkBomb | DiskFull | KeeperKilled | GivesUp => Outcome::Elsewhere,
            // The stopped keeper's services keep running, but can no longer reach other hosts.
            KeeperStoppedDaemonKilled => Outcome::Elsewhere,
            Everybody | StoreDead | StoreStopped | StoreFull | NoQuorum | AllGiveUp => {
                Outcome::Nowhere
            }
            Majority | Cut(..) | DaemonKilled | DaemonStopped | Starved | Flapping => Outcome::Any,
            // The daemon sends the keeper SIGCONT, and kills it if that does not help.
            KeeperStopped => Outcome::Any,
        }
    }

    /// Injects the fault into the host `h`, which is running `group`.
    pub fn inject(&self, site: &Site, h: &str, group: &str) {
        let bed = &site.bed;
        let others = || HOSTS.into_iter().filter(|host| *host != h).collect::<Vec<_>>();
        let alone = |host: &str| {
            let rest: Vec<&str> = HOSTS.into_iter().filter(|other| *other != host).collect();
            bed.run(&["partition", &format!("{host}|{}", rest.join(","))]);
        };
        let mischief = |host: &str, what: &str| {
            bed.shell(host, &format!("mkdir -p /run/mischief; : > /run/mischief/{group}.{what}"));
        };
        match self {
            PowerOff => drop(bed.run(&["kill", h])),
            PowerOffOfTheLeader => {
                bed.lead(h);
                bed.run(&["kill", h]);
            }
            Freeze => drop(bed.run(&["pause", h])),
            FreezeAndCut => {
                bed.run(&["pause", h]);
                alone(h);
            }
            Cut(a, b) => drop(bed.run(&["cut", HOSTS[*a], HOSTS[*b]])),
            Dumb => others().iter().for_each(|other| drop(bed.run(&["cut", h, other]))),
            Deaf => others().iter().for_each(|other| drop(bed.run(&["cut", other, h]))),
            Minority => alone(h),
            Majority => alone(others()[0]),
            Everybody => drop(bed.run(&["partition", &HOSTS.join("|")])),
            StoreDead => drop(bed.run(&["etcd", "kill"])),
            StoreStopped => drop(bed.run(&["etcd", "stop"])),
            StoreFull => drop(bed.run(&["etcd", "full"])),
            NoQuorum => drop(bed.run(&["etcd", "kill", others()[0], others()[1]])),
            StoreCut | StoreCutThenPromisesLost | StoreCutThenStandbysRestart => {
                drop_packets(site, h, "output", "tcp dport 2379");
                if *self != StoreCut {
                    // The fault that follows should find the group running on promises.
                    std::thread::sleep(std::time::Duration::from_secs(4));
                }
                if *self == StoreCutThenPromisesLost {
                    let standby = &others()[0][1..];
                    drop_packets(
                        site,
                        h,
                        "input",
                        &format!("ip saddr 10.77.0.{standby} udp dport {FAILSAFE_PORT}"),
                    );
                } else if *self == StoreCutThenStandbysRestart {
                    for other in others().iter() {
                        DaemonKilled.inject(site, other, group);
                    }
                }
            }
            DaemonKilled => site.daemon(h).into_iter().for_each(|pid| site.signal(h, "KILL", pid)),
            DaemonStopped => site.daemon(h).into_iter().for_each(|pid| site.signal(h, "STOP", pid)),
            KeeperKilled => site.signal(h, "KILL", site.keeper(h)),
            KeeperStopped => site.signal(h, "STOP", site.keeper(h)),
            KeeperStoppedDaemonKilled => {
                // Send both signals in one command, because a daemon resumes a keeper that does not
                // respond.
                let (keeper, daemon) = (site.keeper(h), site.daemon(h).expect("it has a daemon"));
                bed.shell(h, &format!("kill -STOP {keeper}; kill -KILL {daemon}"));
            }
            ExecHangs => {
                let hold = crate::support::bed::repository("tests/beds/cluster/hold");
                let hold = hold.to_str().expect("a path in UTF-8");
                bed.spawn_once(h, "hold", &[hold, "/usr/local/bin/worker"]);
                bed.wait("the exec to be held", |bed| {
                    bed.shell(h, "grep -q held /var/log/bed/hold.log").status.success()
                });
                bed.shell(h, "kill -9 $(pgrep -f '[s]leep 100000')");
                alone(h);
            }
            ForkBomb => {
                mischief(h, "bomb");
                bed.wait("the bomb to go off", |bed| {
                    bed.shell(h, "[ $(pgrep -u nobody | wc -l) -gt 20 ]").status.success()
                });
                alone(h);
            }
            DiskFull => {
                bed.run(&["fill", h, "on"]);
                alone(h);
            }
            Starved => drop(bed.run(&["slow", h, "5"])),
            Flapping => drop(bed.run(&["loss", h, "50"])),
            GivesUp => mischief(h, "bad"),
            AllGiveUp => HOSTS.into_iter().for_each(|host| mischief(host, "bad")),
        }
    }

    /// Undoes the fault.
    pub fn heal(&self, site: &Site, h: &str) {
        let bed = &site.bed;
        bed.run(&["heal"]);
        match self {
            PowerOff | PowerOffOfTheLeader => drop(bed.run(&["boot", h])),
            Freeze | FreezeAndCut => drop(bed.run(&["resume", h])),
            StoreDead => drop(bed.run(&["etcd", "run"])),
            NoQuorum => HOSTS
                .into_iter()
                .filter(|host| *host != h)
                .for_each(|host| drop(bed.run(&["etcd", "run", host]))),
            StoreCut | StoreCutThenPromisesLost | StoreCutThenStandbysRestart => {
                bed.shell(h, "nft delete table inet fault");
            }
            StoreStopped => drop(bed.run(&["etcd", "go"])),
            StoreFull => drop(bed.run(&["etcd", "room"])),
            DaemonStopped => {
                site.daemon(h).into_iter().for_each(|pid| site.signal(h, "CONT", pid));
            }
            KeeperKilled => site.start(h),
            KeeperStopped | KeeperStoppedDaemonKilled => {
                // The daemon may have killed the keeper. In that case woodward is restarted, as an
                // init system would do.
                site.signal(h, "CONT", site.keeper(h));
                site.restart_if_exited(h);
            }
            ExecHangs => {
                drop(bed.shell(h, "kill $(cat /run/bed/pids/hold); rm -f /var/log/bed/hold.log"))
            }
            ForkBomb => drop(bed.shell(h, "rm -f /run/mischief/*; kill -9 $(pgrep -u nobody)")),
            DiskFull => {
                bed.run(&["fill", h, "off"]);
                // etcd exits when it cannot write.
                if !bed.shell(h, "kill -0 $(cat /run/bed/pids/etcd)").status.success() {
                    bed.run(&["etcd", "run", h]);
                }
            }
            Starved => drop(bed.run(&["slow", h, "0"])),
            GivesUp | AllGiveUp => HOSTS.into_iter().for_each(|host| {
                bed.shell(host, "rm -f /run/mischief/*");
            }),
            _ => {}
        }
    }
}
