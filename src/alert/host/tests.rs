//! Runs the tracker and the ledger through whole nights on a virtual clock.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::events::EventReader;
use super::ledger::{Item, Ledger, MAX_RETRY_DELAY, URGENT_GAP, WARNING_GAP};
use super::message::{Context, write};
use super::tracker::{DEGRADED_FOR, FLAP_WINDOW, Phase, Survey, Tracker};
use crate::alert::notification::Notification;
use crate::alert::problems::{Course, Severity};
use crate::record::condition::{CRASH_LOOP, Condition, Fault};
use crate::record::fact::FactLine;

const SECOND: u64 = 1000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;

fn parked(path: &str) -> Fault {
    Fault::new(path, "parked", true, "It is parked: exit 1.".to_owned())
}

fn degraded(path: &str, kind: &str) -> Fault {
    Fault::new(path, kind, false, "It is degraded.".to_owned())
}

/// A daemon with one channel.
#[derive(Default)]
struct Night {
    now: u64,
    tracker: Tracker,
    ledger: Ledger,
    is_down: bool,
    sent: Vec<Notification>,
}

impl Night {
    /// Lets one second pass. Returns the problems of the message that was delivered, if any.
    fn tick(&mut self, faults: &[Fault]) -> Option<Vec<Item>> {
        self.now += SECOND;
        let mut survey = Survey { faults: faults.to_vec(), ..Survey::default() };
        survey.conditions.extend(self.tracker.problems.keys().map(|path| (path.clone(), Condition::Healthy)));
        self.tracker.observe(self.now, &survey, false);
        self.tracker.forget(self.now, |key| self.ledger.has_announced(key));
        let items = self.ledger.begin(self.now, &self.tracker, false)?;
        if self.is_down {
            self.ledger.refuse(self.now, 0);
            return None;
        }
        let renews = self.ledger.renews;
        let context =
            Context { node: "h", wall: &|at| at, lines: &|_| Vec::new(), runbook: &|_| None, renews };
        self.sent.push(write(&items, self.now, &context));
        self.ledger.accept(self.now, items.clone());
        Some(items)
    }

    fn pass(&mut self, time: u64, faults: &[Fault]) {
        (0..time / SECOND).for_each(|_| drop(self.tick(faults)));
    }

    fn restart_daemon(&mut self) {
        let stored = serde_json::to_string(&(&self.tracker, &self.ledger)).expect("it is plain data");
        (self.tracker, self.ledger) = serde_json::from_str(&stored).expect("it can be read");
        self.tracker.resume();
    }

    fn subjects(&self) -> Vec<&str> {
        self.sent.iter().map(|message| message.subject.trim_start_matches("[woodward h] ")).collect()
    }
}

/// A linear congruential generator, so that a seed gives the same night everywhere.
struct Random(u64);

impl Random {
    fn within(&mut self, range: Range<u64>) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        range.start + (self.0 >> 33) % (range.end - range.start)
    }

    /// Returns a duration that is as likely to be seconds as minutes or hours.
    fn duration(&mut self) -> u64 {
        let longest = [5 * SECOND, MINUTE, 15 * MINUTE, 2 * HOUR][self.within(0..4) as usize];
        self.within(SECOND..longest)
    }
}

#[test]
fn in_random_nights_problems_are_announced_in_time_and_messages_are_bounded() {
    const LENGTH: u64 = 8 * HOUR;
    const SERVICES: u64 = 3;
    for seed in 0..24 {
        let (mut random, mut night) = (Random(seed), Night::default());
        // Each service has its fault, the time when that began, and the time of its next change.
        let mut services: Vec<(Option<Fault>, u64, u64)> = (0..SERVICES).map(|_| (None, 0, 0)).collect();
        let (mut channel_changes, mut works_since) = (random.duration(), 0);
        let mut known: BTreeMap<String, Severity> = BTreeMap::new();
        while night.now < LENGTH + HOUR {
            let (now, is_morning) = (night.now, night.now >= LENGTH);
            for (n, (fault, since, until)) in services.iter_mut().enumerate() {
                if now >= *until || is_morning {
                    let path = format!("t/{n}");
                    let next = match random.within(0..4) {
                        0 if !is_morning => Some(parked(&path)),
                        1 if !is_morning => Some(degraded(&path, "sick")),
                        _ => None,
                    };
                    (*fault, *since, *until) = (next, now, now + random.duration());
                }
            }
            if seed % 2 == 1 && now >= channel_changes || night.is_down && is_morning {
                night.is_down = !night.is_down && !is_morning;
                (channel_changes, works_since) = (now + random.duration(), now + MAX_RETRY_DELAY);
            }
            if random.within(0..3600) == 0 && !is_morning {
                night.restart_daemon();
                services
                    .iter_mut()
                    .filter(|(fault, ..)| fault.as_ref().is_some_and(|fault| !fault.is_failure))
                    .for_each(|service| service.1 = now);
            }
            let faults: Vec<Fault> = services.iter().filter_map(|(fault, ..)| fault.clone()).collect();
            let present = |path: &str| faults.iter().find(|fault| fault.path == path);
            if let Some(items) = night.tick(&faults) {
                assert_eq!(items.iter().map(|item| &item.key).collect::<BTreeSet<_>>().len(), items.len());
                assert!(items.is_sorted_by_key(|item| std::cmp::Reverse(item.severity())), "seed {seed}");
                for item in &items {
                    let is_critical = present(&item.key).is_some_and(|fault| fault.is_failure);
                    match item.problem.phase {
                        Phase::Resolved(..) => drop(known.remove(&item.key)),
                        Phase::Active => {
                            assert!(present(&item.key).is_some(), "seed {seed}: {item:?} is over");
                            assert_eq!(item.severity() == Severity::Critical, is_critical, "seed {seed}");
                            let worst = known.entry(item.key.clone()).or_insert(Severity::Info);
                            *worst = item.severity().max(*worst);
                        }
                        _ => {
                            assert!(known.contains_key(&item.key), "seed {seed}: {item:?} is announced late")
                        }
                    }
                }
            }
            for (fault, since, _) in services.iter().filter(|_| !night.is_down) {
                let Some(fault) = fault else { continue };
                let (allowed, severity) = match fault.is_failure {
                    true => (30 * SECOND, Severity::Critical),
                    false => (DEGRADED_FOR + WARNING_GAP + URGENT_GAP, Severity::Warning),
                };
                let is_known = known.get(&fault.path).is_some_and(|known| *known >= severity);
                assert!(
                    is_known || now < works_since.max(*since) + allowed,
                    "seed {seed}: {fault:?} at {now}"
                );
            }
        }
        assert_eq!(known, BTreeMap::new(), "seed {seed}: a recovery is missing");
        // A flapping problem takes at least one window to open, get worse and be resolved.
        let bound = 3 * SERVICES * (LENGTH / FLAP_WINDOW) / 2;
        assert!((1..bound).contains(&(night.sent.len() as u64)), "seed {seed}: {}", night.sent.len());
    }
}

#[test]
fn short_faults_are_not_announced() {
    let mut night = Night::default();
    night.pass(2 * SECOND, &[parked("t/a")]);
    for _ in 0..2 {
        night.pass(30 * SECOND, &[degraded("t/b", "sick")]);
        night.pass(4 * MINUTE, &[]);
    }
    assert_eq!(night.subjects(), [""; 0]);
}

#[test]
fn a_new_failure_leads_the_message_however_many_are_known() {
    let mut night = Night::default();
    let mut faults: Vec<Fault> = (0..100).map(|n| parked(&format!("t/a{n}"))).collect();
    night.pass(5 * SECOND, &faults);
    faults.push(parked("t/db"));
    night.pass(HOUR, &faults);
    assert_eq!(night.subjects(), ["t/a0 is parked (99 more open)", "t/db is parked (100 more open)"]);
}

#[test]
fn a_service_that_fails_every_retry_stays_one_alert() {
    let mut night = Night::default();
    night.ledger.renews = true;
    for _ in 0..25 {
        night.pass(MINUTE, &[parked("t/a")]);
        night.pass(2 * SECOND, &[degraded("t/a", CRASH_LOOP)]);
        night.pass(8 * SECOND, &[]);
    }
    let alerts = || night.sent.iter().flat_map(|message| &message.problems);
    assert!(alerts().count() > 25, "it is renewed");
    assert!(alerts().all(|alert| alert.kind == "parked" && alert.course == Course::Lasting));
    night.pass(FLAP_WINDOW + MINUTE, &[]);
    assert_eq!(night.sent.last().map(|message| message.problems[0].course), Some(Course::Over));
}

#[test]
fn a_slow_crash_loop_is_one_problem() {
    let mut night = Night::default();
    for _ in 0..22 {
        night.tracker.note_crash(night.now, degraded("t/a", CRASH_LOOP));
        night.pass(4 * MINUTE, &[]);
    }
    night.pass(FLAP_WINDOW, &[]);
    assert_eq!(night.subjects(), ["t/a keeps crashing", "t/a has recovered"]);
}

#[test]
fn a_problem_that_ends_during_an_outage_is_reported_as_over() {
    let mut night = Night { is_down: true, ..Night::default() };
    night.pass(MINUTE, &[parked("t/a")]);
    night.pass(3 * HOUR, &[]);
    night.restart_daemon();
    night.is_down = false;
    night.pass(MINUTE, &[]);
    assert_eq!((night.subjects(), night.sent[0].lost), (vec!["t/a is up again"], 1));
}

#[test]
fn a_log_file_is_a_fault_until_any_service_writes_it_again() {
    let (mut reader, mut seq) = (EventReader::default(), 0);
    let mut faults_after = |path: &str, kind: &str, text: &str| {
        seq += 1;
        let fact = FactLine { seq, ..FactLine::note(0, 0, path, 0, kind, text.to_owned()) };
        reader.read(&fact, 0, &mut Tracker::default());
        let mut survey = Survey::default();
        reader.complete(&mut survey, false);
        survey.faults.len()
    };
    assert_eq!(faults_after("t/a", "output_lost", "cannot write /log: No space left on device"), 1);
    assert_eq!(faults_after("t/b", "output_back", "writing /other again; 1 lines were dropped"), 1);
    assert_eq!(faults_after("t/b", "output_back", "writing /log again; 5 lines were dropped"), 0);
}
