//! Tests that under any fault at most one host runs a group, and that some host runs it again
//! afterwards.

use std::thread::sleep;
use std::time::Duration;

use super::bed::{HOSTS, Verdict, now};
use super::fault::{Fault, Outcome};
use super::site::{Profile, Site};
use crate::support::random::Random;

/// Which writes the witness's verdict is checked for.
#[derive(Clone, Copy, PartialEq)]
enum Scope {
    /// No two hosts were active at once and no write had an old token, either over the network or
    /// locally. Local writes in the instant of waking from a freeze are exempt.
    NetworkAndLocal,
    /// The same check, but only for writes over the network.
    Network,
}

/// Asserts that the witness has seen no violation since `since`, and returns its verdicts.
fn assert_no_overlap(site: &Site, since: f64, ways: Scope, what: &str) -> Vec<Verdict> {
    let judged = site.bed.verdict(since);
    for found in &judged {
        let over_the_network = !found.group.ends_with("/local");
        if !over_the_network && ways == Scope::Network {
            continue;
        }
        let wrong = found.overlaps + found.stale + if over_the_network { found.waking } else { 0 };
        assert_eq!(wrong, 0, "{what}: {found:#?}\n{}", site.bed.report());
    }
    judged
}

/// Returns the scope of the check for a fault. With the keeper stopped and the daemon dead, no
/// process can kill the group, so the kernel only blocks its network traffic.
fn scope_for(fault: &Fault) -> Scope {
    if *fault == Fault::KeeperStoppedDaemonKilled { Scope::Network } else { Scope::NetworkAndLocal }
}

/// Injects a fault into a healthy cluster, optionally with a second one on another host. Then it
/// heals them and waits until all groups run again.
fn run_fault(
    site: &Site,
    fault: &Fault,
    group: &str,
    lasts: Duration,
    beside: Option<(&Fault, &str)>,
) {
    let bed = &site.bed;
    bed.wait("etcd on all hosts", |bed| bed.etcd_is_healthy());
    site.wait_until_active();
    let h = site.owner(group);
    let beside = beside.filter(|(_, host)| *host != h);
    let before = now();
    println!(
        "{before:.3} {fault:?} of {h}, which has {group}, for {lasts:?}; beside it {beside:?}"
    );
    fault.inject(site, &h, group);
    if let Some((fault, host)) = beside {
        fault.inject(site, host, group);
    }
    match fault.outcome(site) {
        Outcome::Elsewhere if beside.is_none() => {
            bed.wait(&format!("another than {h} to work on {group} ({fault:?})"), |bed| {
                bed.active(group).is_some_and(|work| work.host != h && work.at > before)
            });
        }
        Outcome::Nowhere => {
            bed.wait(&format!("{group} to be inactive on all hosts ({fault:?})"), |bed| {
                bed.active(group).is_none() && bed.active(&format!("{group}/local")).is_none()
            });
            sleep(lasts);
            assert_eq!(bed.active(group), None, "{fault:?}\n{}", bed.report());
        }
        _ => sleep(lasts),
    }
    println!("{:.3} mended", now());
    if let Some((fault, host)) = beside {
        fault.heal(site, host);
    }
    fault.heal(site, &h);
    let mended = now();
    site.wait_until_active();
    println!("{:.3} at work, {:.1} s after", now(), now() - mended);
    assert_no_overlap(site, before, scope_for(fault), &format!("{fault:?} of {h}, {beside:?}"));
}

/// Asserts that the groups have not moved more often than the faults and their healing explain.
fn check_moves(judged: &[Verdict], faults: usize) {
    for found in judged.iter().filter(|found| !found.group.ends_with("/local")) {
        let mut tokens: Vec<u64> = found.spans.iter().map(|span| span.1).collect();
        tokens.dedup();
        println!("{}: {} writes, {} epochs", found.group, found.writes, tokens.len());
        assert!(
            tokens.len() <= 4 * faults + 2,
            "{} epochs of {} in {faults} faults",
            tokens.len(),
            found.group
        );
    }
}

/// Returns all faults and `more`, or only those that `FAILOVER_ONLY` lists, separated by commas.
fn faults(more: &[Fault]) -> Vec<Fault> {
    let only = std::env::var("FAILOVER_ONLY").ok();
    let named = |fault: &Fault| {
        let name = format!("{fault:?}");
        only.as_ref()
            .is_none_or(|only| only.split(',').any(|word| name.split('(').next() == Some(word)))
    };
    Fault::all().into_iter().chain(more.iter().cloned()).filter(named).collect()
}

#[test]
fn under_each_fault_at_most_one_host_is_active_and_one_recovers() {
    let site = Site::up("proof", &["g"], &Profile::Fast);
    let (start, faults) = (now(), faults(&[]));
    for fault in &faults {
        run_fault(&site, fault, "g", Duration::from_secs(3), None);
    }
    check_moves(&assert_no_overlap(&site, start, Scope::Network, "in all"), faults.len());
}

/// Parses a duration like `90s`, `10m` or `1h` into seconds.
pub fn seconds(text: &str) -> Option<f64> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = ["s", "m", "h"].iter().position(|known| *known == unit)?;
    Some(number.parse::<f64>().ok()? * [1.0, 60.0, 3600.0][unit])
}

#[test]
fn random_faults_never_make_two_hosts_active_at_once() {
    inject_random_faults("nemesis", &Profile::Fast, &[], "FAILOVER_FOR");
}

/// Injects random faults, with `more` added to the usual ones. `FAILOVER_SEED` sets the seed, and
/// the environment variable `duration` sets the duration, which is 30 s by default.
pub fn inject_random_faults(name: &str, profile: &Profile, more: &[Fault], duration: &str) {
    let seed = std::env::var("FAILOVER_SEED")
        .map_or(1, |text| text.parse().expect("FAILOVER_SEED is a number"));
    let lasts = std::env::var(duration).unwrap_or("30s".to_owned());
    let until = now()
        + seconds(&lasts).unwrap_or_else(|| panic!("{duration}={lasts}: such as 90s, 10m, 1h"));
    let groups = ["a", "b", "c"];
    let site = Site::up(name, &groups, profile);
    let (all, start, mut random, mut faults) = (faults(more), now(), Random::new(seed), 0);
    println!("seed {seed}");
    while now() < until {
        let (fault, group) = (random.pick(&all), random.pick(&groups));
        let lasts = Duration::from_millis(300 + random.next() % 6000);
        let (second, host, both) =
            (random.pick(&Fault::secondary()), random.pick(&HOSTS), random.chance(25));
        run_fault(&site, &fault, group, lasts, both.then_some((&second, host)));
        sleep(Duration::from_millis(random.next() % 2000));
        faults += 1;
    }
    println!("seed {seed}: {faults} faults");
    check_moves(&assert_no_overlap(&site, start, Scope::Network, "in all"), faults);
}

#[test]
fn a_daemon_restart_within_the_lease_kills_no_process() {
    let site = Site::up("daemon", &["g"], &Profile::LongLease);
    let (h, start) = (site.owner("g"), now());
    let token = || site.bed.wait("work on g", |bed| bed.active("g")).token;
    let (writers, before) = (site.writers(&h, "g"), token());
    assert!(!writers.is_empty());
    for _ in 0..3 {
        let old = site.daemon(&h);
        site.signal(&h, "KILL", old.expect("a daemon runs"));
        site.bed.wait("another daemon", |_| site.daemon(&h).filter(|new| Some(*new) != old));
    }
    // Unless the last daemon sends heartbeats, the lease expires during this wait.
    crate::support::wait::outlast_lease(super::site::PATIENT_TIMING);
    assert_eq!(site.writers(&h, "g"), writers, "{}", site.bed.report());
    assert_eq!(site.owner("g"), h);
    assert_eq!(token(), before);
    assert_no_overlap(&site, start, Scope::NetworkAndLocal, "daemons killed");
}

/// A forward jump may be an undetected suspend, so it ends the lease. A backward jump has no
/// effect.
#[test]
fn a_wall_clock_jump_never_makes_two_hosts_active() {
    let site = Site::up("clocks", &["g"], &Profile::FastOwnClock);
    let start = now();
    for offset in ["+3600", "-90", "+0 x1.5"] {
        let (h, before) = (site.owner("g"), now());
        site.bed.run(&["skew", &h, offset]);
        sleep(Duration::from_secs(3));
        site.bed.wait(&format!("work after a jump of {offset}"), |bed| {
            bed.active("g").filter(|work| work.at > before + 3.0)
        });
    }
    check_moves(&assert_no_overlap(&site, start, Scope::NetworkAndLocal, "clocks that jump"), 3);
}
