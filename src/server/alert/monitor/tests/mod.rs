//! Runs the tracker and the ledger through whole nights on a virtual clock.

mod task;
mod witness;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde_json::{Value, json};
use woodward_host::record::analysis::condition::{Certainty, Condition, ProblemKind, RowFault};
use woodward_host::record::analysis::problems::{OpenProblem, Severity, Silence};
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::state::Cause;

use super::events::EventReader;
use super::finding::{ClusterDetails, Finding, Survey};
use super::ledger::{AlertLedger, Item, MAX_RETRY_DELAY, URGENT_GAP, WARNING_GAP};
use super::message::{Context, write};
use super::state::MonitorState;
use super::tracker::{DEGRADED_FOR, FLAP_WINDOW, Phase};
use crate::alert::notification::{Alert, AlertResolution, Notification};

const CHANNEL: &str = "alert_command";
const SECOND: u64 = 1000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;

fn parked(path: &str) -> RowFault {
    RowFault::new(path, ProblemKind::Parked, true, "It is parked: exit 1.".to_owned())
}

fn degraded(path: &str, kind: ProblemKind) -> RowFault {
    RowFault::new(path, kind, false, "It is degraded.".to_owned())
}

/// A daemon with one channel.
#[derive(Default)]
struct Night {
    now: u64,
    state: MonitorState,
    reader: EventReader,
    seq: u64,
    /// The paths that are down on purpose.
    stopped: Vec<&'static str>,
    /// The paths that are up, but have not shown yet that they work.
    unproven: Vec<&'static str>,
    given_up: Vec<String>,
    elsewhere: Vec<String>,
    /// The faults of the cluster.
    cluster: Vec<Finding>,
    is_down: bool,
    /// Whether the daemon is exiting.
    is_last: bool,
    /// The channel rejects the messages of this kind.
    rejected: &'static str,
    sent: Vec<Notification>,
}

impl Night {
    /// Returns a daemon whose channel only people read.
    fn with_email() -> Night {
        let mut night = Night::default();
        night.ledger().is_text = true;
        night
    }

    fn ledger(&mut self) -> &mut AlertLedger {
        self.state.ledgers.entry(CHANNEL.to_owned()).or_default()
    }

    /// Lets one second pass. Returns the problems of the message that was delivered, if any.
    fn tick(&mut self, faults: &[RowFault]) -> Option<Vec<Item>> {
        self.now += SECOND;
        let mut survey = Survey {
            faults: faults.iter().cloned().map(Finding::from).collect(),
            ..Survey::default()
        };
        survey.conditions.extend(
            self.state.tracker.problems.keys().map(|path| (path.clone(), Condition::Healthy)),
        );
        survey
            .conditions
            .extend(self.stopped.iter().map(|path| (path.to_string(), Condition::Stopped)));
        survey.given_up.clone_from(&self.given_up);
        survey.elsewhere.clone_from(&self.elsewhere);
        survey.unproven = self.unproven.iter().map(|path| path.to_string()).collect();
        survey.faults.extend(self.cluster.iter().cloned());
        if self.seq > 0 {
            self.reader.complete(&mut survey, false);
        }
        self.state.silences.expire(self.now, self.now);
        self.reader.escalate_jobs(&mut survey, self.now);
        self.state.observe(self.now, &survey, self.is_last);
        self.state.silences.follow(&self.state.tracker);

        let ledger = self.state.ledgers.entry(CHANNEL.to_owned()).or_default();
        let items = ledger.begin(self.now, &self.state.tracker, &self.state.silences, false)?;
        let lines = |_: &str| vec!["x".repeat(200); 5];
        let context = Context {
            node: "h",
            cluster: "h",
            wall: &|at| at,
            lines: &lines,
            runbook: &|_| None,
            full_disks: &[],
        };
        let message = write(&items, self.now, &context);
        if self.is_down || message.kind == self.rejected {
            ledger.refuse(self.now, 0, "it is down".to_owned());
            return None;
        }

        self.sent.push(message);
        ledger.accept(self.now, items.clone());
        Some(items)
    }

    fn pass(&mut self, time: u64, faults: &[RowFault]) {
        (0..time / SECOND).for_each(|_| drop(self.tick(faults)));
    }

    fn event(&mut self, path: &str, kind: &str, fields: Value) {
        self.seq += 1;
        let fields = fields.as_object().cloned().unwrap_or_default();
        let event = FactLine {
            seq: self.seq,
            fields,
            ..FactLine::note(0, 0, path, 1, kind, kind.to_owned())
        };
        self.reader.read(&event, self.now, &mut self.state.tracker);
    }

    /// Lets a service run for `time`, and then exit and be restarted.
    fn run(&mut self, time: u64, end: &Value, restart: &Value) {
        self.event("t/a", "starting", json!({}));
        self.event("t/a", "ready", json!({}));
        self.pass(time, &[]);
        self.event("t/a", "ended", end.clone());
        self.event("t/a", "restart", restart.clone());
    }

    fn silence(&mut self, path: &str, time: u64) {
        let silence = Silence {
            path: path.to_owned(),
            since: self.now,
            until: self.now + time,
            ..Silence::default()
        };
        self.state.silences.add(self.now, silence, &self.state.tracker);
    }

    fn fail_over(&mut self, group: &str) {
        let fault = RowFault::new(group, ProblemKind::GroupGiven, false, String::new());
        let headline = Some(format!("{group} moves"));
        self.ledger();
        self.state.add_event(
            self.now,
            Finding { headline, cluster: Some(ClusterDetails::default()), ..fault.into() },
        );
    }

    fn restart_daemon(&mut self) {
        let repeat_every = self.ledger().repeat_every;
        let stored = serde_json::to_string(&self.state).expect("it is plain data");

        self.state = serde_json::from_str(&stored).expect("it can be read");
        self.state.tracker.resume(self.now);
        self.state.silences.resume(self.now);
        self.ledger().repeat_every = repeat_every;
    }

    fn list(&self) -> Vec<OpenProblem> {
        self.state.list(self.now, |at| at).problems
    }

    fn alerts(&self) -> impl Iterator<Item = &Alert> {
        self.sent.iter().flat_map(|message| &message.alerts)
    }

    fn severities(&self) -> Vec<&str> {
        self.sent.iter().map(|message| message.severity.name()).collect()
    }

    fn kinds(&self) -> Vec<&str> {
        self.sent.iter().map(|message| message.kind.as_str()).collect()
    }

    fn subjects(&self) -> Vec<&str> {
        self.sent
            .iter()
            .map(|message| message.subject.trim_start_matches("[woodward h] "))
            .collect()
    }
}

/// A linear congruential generator, so that a seed gives the same night everywhere.
struct Random(pub(crate) u64);

impl Random {
    fn within(&mut self, range: Range<u64>) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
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

    for seed in 0..8 {
        let mut random = Random(seed);
        let mut night = Night::default();

        // Each service has its fault, the time when that began, and the time of its next change.
        let mut services: Vec<(Option<RowFault>, u64, u64)> =
            (0..SERVICES).map(|_| (None, 0, 0)).collect();
        let mut channel_changes = random.duration();
        let mut works_since = 0;
        let mut known: BTreeMap<String, Severity> = BTreeMap::new();

        while night.now < LENGTH + HOUR {
            let now = night.now;
            let is_morning = night.now >= LENGTH;

            for (n, (fault, since, until)) in services.iter_mut().enumerate() {
                if now >= *until || is_morning {
                    let path = format!("t/{n}");
                    let next = match random.within(0..4) {
                        0 if !is_morning => Some(parked(&path)),
                        1 if !is_morning => Some(degraded(&path, ProblemKind::Sick)),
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

            let faults: Vec<RowFault> =
                services.iter().filter_map(|(fault, ..)| fault.clone()).collect();
            let present = |path: &str| faults.iter().find(|fault| fault.path == path);
            if let Some(items) = night.tick(&faults) {
                assert_eq!(
                    items.iter().map(|item| &item.key).collect::<BTreeSet<_>>().len(),
                    items.len()
                );
                assert!(
                    items.is_sorted_by_key(|item| std::cmp::Reverse((
                        item.is_news(),
                        item.severity()
                    ))),
                    "seed {seed}"
                );

                for item in &items {
                    let is_critical = present(&item.key).is_some_and(|fault| fault.is_failure);
                    match item.problem.phase {
                        Phase::Resolved(..) => drop(known.remove(&item.key)),
                        Phase::Active => {
                            assert!(present(&item.key).is_some(), "seed {seed}: {item:?} is over");
                            assert_eq!(
                                item.severity() == Severity::Critical,
                                is_critical,
                                "seed {seed}"
                            );
                            let worst = known.entry(item.key.clone()).or_insert(Severity::Info);
                            *worst = item.severity().max(*worst);
                        }
                        _ => {
                            assert!(
                                known.contains_key(&item.key),
                                "seed {seed}: {item:?} is announced late"
                            )
                        }
                    }
                }
            }

            for (fault, since, _) in services.iter().filter(|_| !night.is_down) {
                let Some(fault) = fault else { continue };
                let (allowed, severity) = if fault.is_failure {
                    (30 * SECOND, Severity::Critical)
                } else {
                    (DEGRADED_FOR + WARNING_GAP + URGENT_GAP, Severity::Warning)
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
        assert!(
            (1..bound).contains(&(night.sent.len() as u64)),
            "seed {seed}: {}",
            night.sent.len()
        );
    }
}

#[test]
fn short_faults_are_not_announced() {
    let mut night = Night::default();
    night.pass(2 * SECOND, &[parked("t/a")]);
    for _ in 0..2 {
        night.pass(30 * SECOND, &[degraded("t/b", ProblemKind::Sick)]);
        night.pass(4 * MINUTE, &[]);
    }
    assert_eq!(night.subjects(), [""; 0]);
}

#[test]
fn a_new_failure_leads_the_message_however_many_are_known() {
    let mut night = Night::default();
    let mut faults: Vec<RowFault> = (0..100).map(|n| parked(&format!("t/a{n}"))).collect();
    night.pass(5 * SECOND, &faults);
    faults.push(parked("t/db"));
    night.pass(15 * MINUTE, &faults);
    assert_eq!(
        night.subjects(),
        ["t/a0 is parked (99 more open)", "t/db is parked (100 more open)"]
    );
}

#[test]
fn a_service_that_fails_every_retry_stays_one_alert() {
    let mut night = Night::default();
    night.ledger().renews = true;
    for _ in 0..25 {
        night.pass(MINUTE, &[parked("t/a")]);
        night.pass(2 * SECOND, &[degraded("t/a", ProblemKind::CrashLoop)]);
        night.pass(8 * SECOND, &[]);
    }
    let alerts = || night.alerts();
    assert!(alerts().count() > 25, "it is renewed");
    assert!(
        alerts()
            .all(|alert| alert.kind == "parked" && alert.resolution == AlertResolution::Lasting)
    );
    night.pass(FLAP_WINDOW + MINUTE, &[]);
    assert_eq!(
        night.sent.last().map(|message| message.alerts[0].resolution),
        Some(AlertResolution::Over)
    );
}

#[test]
fn a_slow_crash_loop_is_one_problem() {
    let mut night = Night::default();
    for _ in 0..22 {
        night.state.tracker.note_crash(night.now, degraded("t/a", ProblemKind::CrashLoop).into());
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
    let mut night = Night::default();
    let mut problems_after = |path: &str, kind: &str, file: &str| {
        night.event(path, kind, json!({ "subject": file }));
        night.pass(MINUTE, &[]);
        night.list().len()
    };
    assert_eq!(problems_after("t/a", "output_lost", "/log"), 1);
    assert_eq!(problems_after("t/b", "output_back", "/other"), 1);
    assert_eq!(problems_after("t/b", "output_back", "/log"), 0);
}

#[test]
fn a_message_has_the_subject_and_the_severity_of_its_news() {
    let mut night = Night::default();
    night.pass(MINUTE, &[parked("t/old")]);
    night.pass(3 * MINUTE, &[parked("t/old"), degraded("t/new", ProblemKind::Sick)]);
    night.pass(MINUTE, &[parked("t/old")]);

    assert_eq!(
        night.subjects(),
        [
            "t/old is parked",
            "t/new is degraded (1 more open)",
            "t/new has recovered (1 still open)"
        ]
    );
    assert_eq!(night.severities(), ["critical", "warning", "info"]);
}

#[test]
fn all_news_fit_into_the_start_of_a_long_message() {
    let mut night = Night::default();
    let faults = ["t/b", "t/c", "t/d"].map(parked);
    night.pass(MINUTE, &[parked("t/a")]);
    night.is_down = true;
    night.pass(MINUTE, &faults);
    night.is_down = false;
    night.pass(MINUTE, &faults);

    let text = night.sent[1].text();
    assert!(text.len() > 2000 && text[..200].contains("t/a is up again"), "{text}");
}

#[test]
fn only_a_critical_problem_is_repeated_and_a_new_daemon_keeps_the_interval() {
    let mut night = Night::default();
    night.ledger().repeat_every = Some(4 * HOUR);
    let faults = [degraded("t/b", ProblemKind::Sick), parked("t/a")];
    night.pass(5 * HOUR, &faults[..1]);
    night.pass(3 * HOUR, &faults);
    night.restart_daemon();
    night.pass(HOUR, &faults);
    assert_eq!(night.sent.len(), 2);

    night.pass(4 * HOUR + MINUTE, &faults);
    assert_eq!(night.subjects()[2..], ["Still open: t/a is parked (1 more open)"; 2]);
    assert_eq!(night.severities()[2..], ["critical"; 2]);
}

#[test]
fn a_silence_covers_what_is_rooted_in_its_path_until_it_expires() {
    let mut night = Night::default();
    let faults = [RowFault { culprit: "t/s/db".to_owned(), ..parked("t/s") }, parked("t/s/db2")];
    night.silence("t/s/db", HOUR);
    night.pass(MINUTE, &faults);
    night.restart_daemon();
    night.pass(58 * MINUTE, &faults);

    assert_eq!(night.subjects(), ["t/s/db2 is parked"]);
    assert_eq!(
        night.list().iter().map(|it| it.silence.is_some()).collect::<Vec<_>>(),
        [false, true]
    );

    night.pass(2 * MINUTE, &faults);
    assert_eq!(night.subjects()[1..], ["t/s is parked (1 more open)"]);
}

#[test]
fn what_begins_and_ends_within_a_silence_is_never_announced() {
    let mut night = Night::default();
    night.silence("", HOUR);
    night.fail_over("g");
    night.pass(MINUTE, &[parked("t/a"), degraded("", ProblemKind::HistoryLost)]);
    night.pass(2 * HOUR, &[]);

    assert_eq!(night.subjects(), [""; 0]);
}

#[test]
fn an_acknowledged_problem_is_announced_again_only_when_it_or_its_silence_ends() {
    let mut night = Night::default();
    night.ledger().repeat_every = Some(10 * MINUTE);
    night.pass(MINUTE, &[parked("t/a")]);
    night.silence("t", HOUR);
    night.pass(HOUR + MINUTE, &[parked("t/a")]);
    night.silence("t", HOUR);
    night.pass(MINUTE, &[]);

    assert_eq!(night.subjects(), ["t/a is parked", "Still open: t/a is parked", "t/a is up again"]);
}

#[test]
fn an_acknowledgement_ends_with_its_problem_and_covers_only_what_was_down() {
    let keeps_down = |paths: &[&str]| {
        [RowFault { affected: paths.iter().map(|it| it.to_string()).collect(), ..parked("t/a") }]
    };
    let mut night = Night::default();
    night.ledger().repeat_every = Some(10 * MINUTE);

    night.pass(MINUTE, &keeps_down(&["t/b"]));
    night.silence("t/a", 8 * HOUR);
    night.restart_daemon();
    night.pass(HOUR, &keeps_down(&["t/b"]));
    assert_eq!(night.subjects(), ["t/a is parked"]);

    night.pass(MINUTE, &keeps_down(&["t/b", "t/c"]));
    night.pass(MINUTE, &[]);
    night.pass(MINUTE, &keeps_down(&[]));
    assert_eq!(
        night.subjects()[1..],
        ["Still open: t/a is parked", "t/a is up again", "t/a is parked"]
    );
}

#[test]
fn a_silence_hides_neither_a_failure_that_spreads_nor_the_exit_of_the_daemon() {
    let gave_up =
        RowFault { kind: ProblemKind::TreeEnded, culprit: "t/a".to_owned(), ..parked("t") };

    for (silenced, is_last, count) in
        [("t/a", false, 1), ("t", false, 0), ("t", true, 1), ("", true, 1)]
    {
        let mut night = Night { is_last, ..Night::default() };
        night.ledger();
        night.silence(silenced, HOUR);
        night.pass(MINUTE, &[RowFault { affected: vec!["t/b".to_owned()], ..gave_up.clone() }]);
        assert_eq!(night.subjects(), ["t gave up"].repeat(count), "{silenced} {is_last}");
    }
}

#[test]
fn a_channel_that_keeps_failing_is_announced_through_the_others() {
    let mut night = Night::default();
    let webhook = |night: &mut Night, works: bool| {
        let MonitorState { ledgers, tracker, silences, .. } = &mut night.state;
        let ledger = ledgers.entry("webhook".to_owned()).or_default();
        match ledger.begin(night.now, tracker, silences, false) {
            Some(items) if works => ledger.accept(night.now, items),
            Some(_) => ledger.refuse(night.now, 0, "410 Gone".to_owned()),
            None => {}
        }
    };

    for second in 0..2 * 3600 {
        night.tick(&[parked("t/a")][..usize::from(second < 10)]);
        webhook(&mut night, second > 3600);
        if second == 1800 {
            night.restart_daemon();
        }
    }

    let failing = "Alerts cannot be delivered through webhook";
    assert_eq!(night.subjects()[2..], [failing, &format!("Resolved: {failing}")]);
    assert!(night.sent[2].text().contains("410 Gone"));
}

#[test]
fn a_skipped_run_becomes_critical_unless_a_run_succeeds() {
    for (succeeds, expected) in [(true, &["warning"][..]), (false, &["warning", "critical"])] {
        let mut night = Night::default();
        let skipped = [degraded("t/job", ProblemKind::JobSkipped)];

        for _ in 0..3 {
            night.event("t/job", "job_skipped", json!({}));
            night.pass(4 * MINUTE, &skipped);
            night.event("t/job", if succeeds { "done" } else { "started" }, json!({}));
            night.pass(HOUR, &skipped);
        }
        assert_eq!(night.severities(), expected);
    }
}

#[test]
fn setting_the_clock_does_not_extend_a_silence() {
    for (now, wall) in [(HOUR, 0), (0, HOUR)] {
        let mut night = Night::default();
        night.silence("t", HOUR);
        assert_eq!(night.state.silences.expire(now, wall).len(), 1);
    }
}

#[test]
fn each_alert_has_its_own_advice_and_its_end_is_repeated_for_five_minutes() {
    let mut night = Night::default();
    night.ledger().renews = true;
    night.pass(
        2 * MINUTE,
        &[parked("t/a"), degraded("t/b", ProblemKind::Sick), degraded("t/c", ProblemKind::Sick)],
    );
    night.pass(HOUR, &[]);

    assert!(
        night
            .alerts()
            .all(|alert| alert.description.contains(&format!("woodward why {}", alert.path)))
    );
    assert_eq!(
        night
            .alerts()
            .filter(|alert| alert.path == "t/a" && alert.resolution == AlertResolution::Over)
            .count(),
        6
    );
    assert!(night.ledger().is_idle());
}

#[test]
fn the_end_of_a_problem_gives_no_all_clear_during_an_outage() {
    let mut night = Night::default();
    night.pass(MINUTE, &[parked("g/a"), parked("t/b")]);
    night.pass(MINUTE, &[parked("g/a")]);
    assert_eq!(
        night.sent[1].to_json()["do"],
        "Other problems are still open. Run: woodward status"
    );

    night.stopped.push("g/a");
    night.given_up.push("g".to_owned());
    night.pass(2 * SECOND, &[]);
    assert_eq!(night.list()[0].summary, "g/a is stopped");

    night.pass(MINUTE, &[]);
    assert_eq!(night.subjects()[2], "g/a has left this node, because its group gave up");
    assert!(night.sent[2].text().contains("woodward cluster status"));
}

#[test]
fn after_a_repair_the_next_failure_is_news() {
    let mut night = Night::default();
    for _ in 0..3 {
        night.pass(MINUTE, &[parked("t/a")]);
        night.event("t/a", "started_by_hand", json!({}));
        night.pass(2 * SECOND, &[]);
        assert_eq!(night.list()[0].summary, "t/a is recovering");
        night.pass(MINUTE, &[]);
    }

    assert_eq!(night.subjects(), ["t/a is parked", "t/a is up again"].repeat(3));
}

#[test]
fn unplanned_restarts_that_recur_are_a_problem_whether_or_not_they_are_counted() {
    let crash = json!({ "exit_code": 1 });
    let success = json!({ "exit_code": 0, "reason": "normal" });
    let counted = json!({ "count": 1, "period": 5 });
    let long_run = json!({ "count": 0, "period": 0, "own_limit": true });
    let external = json!({ "count": 0, "period": 5, "own_limit": true });

    for (uptime, end, restart, expected) in [
        (30 * SECOND, &crash, &counted, &["warning"][..]),
        (7 * MINUTE, &crash, &long_run, &["warning"]),
        (30 * SECOND, &crash, &external, &["warning"]),
        (6 * SECOND, &success, &long_run, &["warning"]),
        (2 * MINUTE, &success, &long_run, &[]),
        (30 * SECOND, &json!({ "provider": "u/b" }), &external, &[]),
        (30 * SECOND, &json!({ "asked": true }), &json!({ "count": 0, "period": 5 }), &[]),
    ] {
        let mut night = Night::default();
        (0..HOUR / uptime).for_each(|_| night.run(uptime, end, restart));
        assert_eq!(night.severities(), expected, "{uptime} {end} {restart}");
    }
}

#[test]
fn restarts_at_the_memory_mark_are_one_problem() {
    let mut night = Night::default();
    for _ in 0..20 {
        night.event("t/a", "memory_mark", json!({}));
        night.event("t/a", "restart", json!({ "count": 0, "period": 5 }));
        night.event("t/a", "starting", json!({}));
        night.pass(2 * MINUTE, &[]);
    }

    assert_eq!(night.subjects(), ["t/a keeps restarting"]);
}

#[test]
fn failures_during_the_outage_of_a_dependency_are_a_problem_only_if_they_are_the_services_own() {
    for (is_own, expected) in [(false, &[][..]), (true, &["t/a keeps restarting"])] {
        let mut night = Night::default();
        for _ in 0..10 {
            night.event("t/a", "starting", json!({}));
            night.event("t/a", "ready", json!({}));
            night.pass(MINUTE, &[]);
            night.event("t/a", "ended", json!({ "exit_code": 1 }));
            night.event(
                "t/a",
                "dependency_down",
                json!({ "dependency": "t/lamp", "own_failure": is_own }),
            );
        }
        assert_eq!(night.subjects(), expected);
    }
}

#[test]
fn every_failover_is_announced_once_even_by_the_next_daemon() {
    let mut night = Night { is_down: true, ..Night::default() };
    night.fail_over("g");
    night.fail_over("g");
    night.pass(2 * HOUR, &[]);
    night.restart_daemon();
    night.is_down = false;
    night.pass(HOUR, &[]);

    assert_eq!(night.subjects(), ["g moves"; 2]);
    assert!(night.state.tracker.problems.is_empty());
}

#[test]
fn a_rejected_message_does_not_hold_up_the_others() {
    for (rejected, expected) in [("group_given", "t/a is parked"), ("parked", "g moves")] {
        let mut night = Night { rejected, is_down: true, ..Night::default() };
        night.fail_over("g");
        night.pass(MINUTE, &[parked("t/a")]);
        night.is_down = false;
        night.pass(3 * MINUTE, &[parked("t/a")]);
        assert_eq!(night.subjects(), [expected]);
    }
}

#[test]
fn no_message_is_sent_during_the_pause_that_a_receiver_asks_for() {
    let mut night = Night::default();
    night.ledger().refuse(0, 10 * MINUTE, String::new());
    night.pass(9 * MINUTE, &[parked("t/a")]);
    assert!(night.sent.is_empty());

    night.pass(MINUTE, &[parked("t/a")]);
    assert_eq!(night.subjects(), ["t/a is parked"]);
}

#[test]
fn a_problem_that_release_7cd105f8_has_announced_stays_open_and_is_not_announced_again() {
    const STORED: &str = r#"
        {"now":1798504433638,"wall":1798504433639,"tracker":{"problems":{"t/db":{"fault":{"path":"t/db",
        "kind":"parked","is_failure":true,
        "cause":"It is parked: killed by SIGKILL, and the restart limit is 0.","culprit":"t/db"},
        "label":{"kind":"parked","severity":"Critical"},"phase":"Active","since":1798504428217,
        "opened":1798504431641,"failures":1,"last_active":1798504433631,"last_critical":1798504433631,
        "calm_since":null,"is_flapping":false}},"signs":{"t/db":{"first":1798504428217,
        "last":1798504433631,"first_critical":1798504428634,"active_since":1798504428634,
        "active_in_total":4997,"failures":1,"crashes":[],"reported":null}}},
        "ledgers":{"alert_command":{"announced":{"t/db":{"kind":"parked","severity":"Critical"}},
        "last_sent":1798504433638}}}"#;
    let state: MonitorState = serde_json::from_str(STORED).expect("it can be read");
    let mut night = Night { now: state.now + 9 * HOUR, state, ..Night::default() };
    night.state.tracker.resume(night.now);
    night.ledger().repeat_every = Some(4 * HOUR);

    night.pass(HOUR, &[parked("t/db")]);
    assert!(night.list()[0].since < night.state.now);
    assert_eq!(json!(night.state)["ledgers"][CHANNEL]["announced"]["t/db"]["severity"], "Critical");

    night.pass(MINUTE, &[]);
    assert_eq!(night.subjects(), ["t/db is up again"]);
}

#[test]
fn a_service_that_keeps_bringing_its_supervisor_down_is_one_problem() {
    let mut night = Night::default();
    for _ in 0..10 * MINUTE / SECOND {
        night.run(SECOND, &json!({ "exit_code": 1 }), &json!({ "count": 1 }));
        night.state.tracker.note_crash(night.now, degraded("t", ProblemKind::CrashLoop).into());
    }

    assert_eq!(night.subjects(), ["t/a keeps crashing"]);
}

#[test]
fn a_node_that_gets_a_group_does_not_repeat_the_warning_of_its_previous_node() {
    let is_sent = |fault: RowFault, moves_at: u64| {
        let mut state = MonitorState::default();
        let mut ledger = AlertLedger::default();

        (0..120).map(|second| second * SECOND).any(|now| {
            let cluster =
                Some(ClusterDetails { is_delegated: now < moves_at, ..ClusterDetails::default() });
            let finding =
                Finding { cluster, opens_after: Some(15 * SECOND), ..fault.clone().into() };
            state.observe(now, &Survey { faults: vec![finding], ..Survey::default() }, false);
            ledger.begin(now, &state.tracker, &state.silences, false).is_some()
        })
    };

    assert!(!is_sent(degraded("g", ProblemKind::NodeOutdated), MINUTE));
    assert!(
        is_sent(degraded("g", ProblemKind::NodeOutdated), 16 * SECOND),
        "the other node may not have sent it"
    );
    assert!(is_sent(parked("g"), MINUTE));
}

#[test]
fn a_retry_that_does_not_work_ends_neither_a_problem_nor_its_acknowledgement() {
    let mut night = Night { unproven: vec!["t/a"], ..Night::default() };
    night.pass(MINUTE, &[parked("t/a")]);
    night.silence("t/a", 8 * HOUR);
    for _ in 0..10 {
        night.pass(2 * MINUTE, &[]);
        night.pass(MINUTE, &[parked("t/a")]);
    }
    assert!(night.list()[0].silence.is_some());

    night.pass(MINUTE, &[]);
    night.unproven.clear();
    night.pass(SECOND, &[]);
    assert_eq!(night.subjects(), ["t/a is parked", "t/a is up again"]);
}

#[test]
fn a_problem_keeps_its_name_and_is_announced_again_only_if_it_gets_worse() {
    let mut night = Night::default();
    night.pass(2 * MINUTE, &[degraded("t/a", ProblemKind::CrashLoop)]);
    night.pass(MINUTE, &[RowFault { kind: ProblemKind::Down, ..parked("t/a") }]);
    assert_eq!(night.list()[0].kind, ProblemKind::Down);
    night.pass(HOUR, &[degraded("t/a", ProblemKind::Sick)]);

    assert_eq!(night.subjects(), ["t/a keeps crashing"; 2]);
    assert_eq!(night.severities(), ["warning", "critical"]);
}

#[test]
fn programs_get_the_kind_of_a_give_up_once_and_people_get_no_further_message() {
    let looping = [RowFault { kind: ProblemKind::CrashLoop, ..parked("t/s/a") }];
    let above = |path| RowFault {
        culprit: "t/s/a".to_owned(),
        affected: vec!["t/s/a".to_owned()],
        ..parked(path)
    };

    for give_up in [
        parked("t/s/a"),
        above("t/s"),
        above("t"),
        RowFault { kind: ProblemKind::Ended, ..above("t/s") },
    ] {
        let [mut program, mut email] = [Night::default(), Night::with_email()];
        for night in [&mut program, &mut email] {
            night.unproven.push("t/s/a");
            for _ in 0..3 {
                night.pass(MINUTE, &looping);
                night.pass(MINUTE, std::slice::from_ref(&give_up));
            }
            assert_eq!(night.list().iter().map(|it| &it.kind).collect::<Vec<_>>(), [&give_up.kind]);

            night.unproven.clear();
            night.pass(MINUTE, &[]);
        }

        assert_eq!(email.kinds(), ["restart", "ready"]);
        assert_eq!(program.kinds(), ["restart", give_up.kind.name(), "ready"]);
        let resolved = &program.sent[2].fields["problems"];
        assert_eq!([&resolved[0]["kind"], &resolved[1]["kind"]], [give_up.kind.name(), "restart"]);
    }
}

#[test]
fn the_alert_of_a_crash_loop_keeps_firing_beside_that_of_the_parking() {
    let resolutions = |night: &Night| -> Vec<(String, AlertResolution)> {
        let latest: BTreeMap<_, _> =
            night.alerts().map(|alert| (alert.kind.clone(), alert.resolution)).collect();
        latest.into_iter().collect()
    };
    let both = |resolution| ["parked", "restart"].map(|kind| (kind.to_owned(), resolution));
    let mut night = Night::default();
    night.ledger().renews = true;

    night.pass(MINUTE, &[RowFault { kind: ProblemKind::CrashLoop, ..parked("t/a") }]);
    night.pass(SECOND, &[parked("t/a")]);
    assert_eq!(resolutions(&night), both(AlertResolution::Lasting));
    night.pass(MINUTE, &[]);
    assert_eq!(resolutions(&night), both(AlertResolution::Over));
}

#[test]
fn a_single_missed_check_is_not_announced() {
    let mut night = Night::default();
    let sick = degraded("t/a", ProblemKind::Sick);
    night.pass(6 * MINUTE, &[RowFault { certainty: Certainty::Tentative, ..sick.clone() }]);
    assert_eq!(night.subjects(), [""; 0]);

    night.pass(SECOND, &[sick]);
    assert_eq!(night.severities(), ["warning"]);
}

#[test]
fn a_crash_loop_that_parks_its_supervisor_is_one_alert_and_one_recovery() {
    let mut night = Night::with_email();
    night.pass(MINUTE, &[RowFault { kind: ProblemKind::CrashLoop, ..parked("t/s/a") }]);
    night.pass(
        5 * MINUTE,
        &[RowFault {
            culprit: "t/s/a".to_owned(),
            affected: vec!["t/s/a".to_owned()],
            ..parked("t/s")
        }],
    );
    night.pass(2 * MINUTE, &[]);

    assert_eq!(night.severities(), ["critical", "info"]);
}

#[test]
fn a_full_disk_is_one_alert_and_one_recovery() {
    let mut night = Night::default();
    for kind in
        ["output_lost", "history_lost", "not_kept", "history_back", "kept_again", "output_back"]
    {
        night.event("", kind, json!({}));
        night.pass(90 * SECOND, &[]);
    }

    assert_eq!(night.severities(), ["warning", "info"]);
    assert_eq!(night.sent[1].fields["events"], 3);
}

#[test]
fn a_service_that_shows_work_does_not_have_to_outlive_its_hangs() {
    for needs_work in [true, false] {
        let restarts = degraded("t/a", ProblemKind::CrashLoop);
        let faults = [RowFault {
            needs_work,
            is_failure: true,
            uptime_needed: 10 * SECOND,
            ..restarts.clone()
        }];
        let mut night = Night { unproven: vec!["t/a"], ..Night::default() };
        for _ in 0..4 {
            night.pass(2 * MINUTE, &faults);
            night.state.tracker.note_crash(night.now, restarts.clone().into());
        }
        night.pass(15 * SECOND, &[]);
        assert!(night.state.tracker.is_open("t/a"));

        night.unproven.clear();
        night.pass(15 * SECOND, &[]);
        assert_eq!(night.state.tracker.is_open("t/a"), !needs_work);
    }
}

#[test]
fn services_that_crash_on_a_full_disk_share_its_alert_and_its_recovery() {
    for (lacks_space, expected) in [(true, 2), (false, 5)] {
        let faults = [
            degraded("", ProblemKind::OutputLost),
            RowFault { lacks_space, ..parked("t/a") },
            RowFault { lacks_space, ..parked("t/b") },
        ];
        let mut night = Night::with_email();
        for open in [&faults[..2], &faults[..], &faults[1..], &faults[2..], &[]] {
            night.pass(2 * MINUTE, open);
        }

        assert_eq!(night.sent.len(), expected, "{:?}", night.subjects());
        assert_eq!(night.sent[0].severity, Severity::Critical);
        assert_eq!(night.subjects()[0].contains("no space left on a disk"), lacks_space);
    }
}

fn of_cluster(fault: RowFault) -> Finding {
    let details =
        ClusterDetails { recovery_kind: "group_active".to_owned(), ..ClusterDetails::default() };
    Finding { cluster: Some(details), opens_after: Some(3 * SECOND), ..fault.into() }
}

#[test]
fn a_failover_group_that_gives_up_is_one_alert_and_one_recovery() {
    let mut night = Night::with_email();
    night.pass(MINUTE, &[RowFault { kind: ProblemKind::CrashLoop, ..parked("g/a") }]);
    (night.stopped, night.given_up) = (vec!["g/a"], vec!["g".to_owned()]);
    night.cluster = vec![of_cluster(RowFault { kind: ProblemKind::GroupBroken, ..parked("g") })];
    night.pass(HOUR, &[]);
    night.cluster.clear();
    night.pass(2 * MINUTE, &[]);

    assert_eq!(night.severities(), ["critical", "info"]);
}

#[test]
fn an_outage_of_etcd_is_announced_again_only_when_a_group_is_down() {
    let mut night = Night {
        cluster: vec![of_cluster(degraded("", ProblemKind::StoreAway))],
        ..Night::default()
    };
    night.pass(15 * SECOND, &[]);
    night.state.add_event(night.now, of_cluster(degraded("", ProblemKind::TermOver)));
    night.pass(7 * SECOND, &[]);
    night.cluster.push(of_cluster(RowFault { kind: ProblemKind::GroupBroken, ..parked("g") }));
    for _ in 0..3 {
        night.pass(2 * MINUTE, &[]);
        night.cluster.pop();
    }

    assert_eq!(night.severities(), ["warning", "critical", "info"]);
}

#[test]
fn an_outage_of_etcd_that_kills_a_group_at_once_is_one_alert_and_one_recovery() {
    for (lasts, expected) in [(HOUR, &["critical", "info"][..]), (2 * SECOND, &["warning"])] {
        let away = of_cluster(degraded("", ProblemKind::StoreAway));
        let mut night = Night {
            cluster: vec![Finding { opens_after: Some(5 * SECOND), ..away }],
            ..Night::default()
        };
        night.pass(SECOND, &[]);

        night.state.add_event(night.now, of_cluster(degraded("", ProblemKind::TermOver)));
        night.cluster.push(of_cluster(RowFault { kind: ProblemKind::GroupBroken, ..parked("g") }));
        night.pass(lasts, &[]);
        night.cluster.clear();
        night.pass(2 * MINUTE, &[]);

        assert_eq!(night.severities(), expected);
    }
}

#[test]
fn problems_that_open_within_seconds_travel_together_and_so_do_their_recoveries() {
    let mut night = Night::default();
    let faults: Vec<RowFault> = (0..10).map(|n| parked(&format!("t/{n}"))).collect();
    for count in [2, 5, 8, 10, 10, 10, 10] {
        night.tick(&faults[..count]);
    }
    assert_eq!(night.subjects(), ["t/8 is parked (9 more open)"]);

    night.pass(MINUTE, &faults);
    (0..10).rev().for_each(|count| night.pass(4 * SECOND, &faults[..count]));
    night.pass(MINUTE, &[]);
    assert_eq!(night.severities(), ["critical", "info"]);
}

#[test]
fn events_share_a_message_only_if_it_is_plain_text() {
    for (is_text, count) in [(true, 1), (false, 3)] {
        let mut night = Night::default();
        night.ledger().is_text = is_text;
        for group in ["f", "g", "h"] {
            night.fail_over(group);
            night.tick(&[]);
        }
        night.tick(&[]);
        assert_eq!(night.sent.len(), count);
    }
}

#[test]
fn a_run_that_was_announced_as_lost_is_not_announced_again_as_failed() {
    let mut night = Night::default();
    night.ledger();
    night.state.add_event(0, degraded("t/job", ProblemKind::JobFailed).into());
    night.pass(SECOND, &[]);
    night.pass(HOUR, &[RowFault { kind: ProblemKind::JobFailed, ..parked("t/job") }]);
    night.pass(MINUTE, &[]);

    assert_eq!(night.severities(), ["warning", "info"]);
}

#[test]
fn an_acknowledgement_of_a_recovering_problem_does_not_hide_the_next() {
    let mut night = Night::default();
    night.pass(MINUTE, &[parked("t/a")]);
    night.pass(2 * SECOND, &[]);
    night.silence("t/a", 8 * HOUR);
    night.pass(MINUTE, &[]);
    night.pass(MINUTE, &[parked("t/a")]);

    assert_eq!(night.kinds(), ["parked", "ready", "parked"]);
}

#[test]
fn after_a_boot_an_acknowledged_problem_spreads_only_to_a_client_that_stays_down() {
    for (waits_for, count) in [(MINUTE, 1), (3 * MINUTE, 2)] {
        let mut night = Night::default();
        night.pass(MINUTE, &[parked("t/a")]);
        night.silence("t/a", 8 * HOUR);
        night.restart_daemon();
        night.pass(SECOND, &[parked("t/a")]);
        night.pass(waits_for, &[RowFault { affected: vec!["t/b".to_owned()], ..parked("t/a") }]);
        night.pass(HOUR, &[parked("t/a")]);

        assert_eq!(night.sent.len(), count);
    }
}

#[test]
fn an_acknowledgement_covers_a_client_that_is_just_being_tried() {
    let waiting = [RowFault { affected: vec!["t/b".to_owned()], ..parked("t/a") }];
    let mut night = Night::default();
    night.pass(MINUTE, &waiting);
    night.pass(SECOND, &[parked("t/a")]);
    night.silence("t/a", 8 * HOUR);
    night.pass(SECOND, &[parked("t/a")]);
    night.pass(HOUR, &waiting);

    assert_eq!(night.kinds(), ["parked"]);
}

#[test]
fn a_message_names_the_next_command_once() {
    let mut night = Night::default();
    night.pass(2 * MINUTE, &[degraded("t/a", ProblemKind::Sick)]);

    assert_eq!(night.sent[0].text().matches("woodward why t/a").count(), 1);
    assert_eq!(night.sent[0].to_json()["do"], "Run: woodward why t/a");
}

#[test]
fn lost_work_is_one_message() {
    let mut night = Night::default();
    night.event("t/a", "busy_expired", json!({}));
    night.pass(2 * HOUR, &[]);

    assert_eq!(night.subjects(), ["t/a was interrupted while busy"]);
    assert!(night.ledger().is_idle());
}

#[test]
fn a_standby_does_not_call_a_group_stopped_that_runs_elsewhere() {
    let root_cause = Some(Cause::InvalidConfiguration { detail: String::new() });

    for (fault, elsewhere, expected) in [
        (RowFault { root_cause, ..parked("g") }, "g", "g can be loaded again"),
        (parked("g"), "g", "g has moved to another node"),
        (parked("g"), "other", "g was stopped"),
    ] {
        let mut night = Night { elsewhere: vec![elsewhere.to_owned()], ..Night::default() };
        night.pass(MINUTE, &[fault]);
        night.stopped.push("g");
        night.pass(MINUTE, &[]);

        assert_eq!(night.subjects()[1..], [expected]);
    }
}

#[test]
fn a_service_that_is_parked_during_a_silence_is_announced_once_at_its_end() {
    let mut night = Night::default();
    night.silence("t", 10 * MINUTE);
    night.pass(2 * MINUTE, &[degraded("t/a", ProblemKind::CrashLoop)]);
    night.pass(HOUR, &[parked("t/a")]);

    assert_eq!(night.severities(), ["critical"]);
}

/// Returns the fault of `t/b`, which was stopped when `t/a` failed.
fn stopped_sibling(certainty: Certainty) -> RowFault {
    RowFault {
        certainty,
        stopped_for: Some("t/a".to_owned()),
        ..degraded("t/b", ProblemKind::Down)
    }
}

#[test]
fn a_problem_names_a_stopped_sibling_and_stays_open_until_it_is_back() {
    let mut night = Night::default();
    let listed = |night: &Night| -> Vec<(String, Vec<String>, bool)> {
        let problems = night.state.list(night.now, |at| at).problems;
        problems.into_iter().map(|it| (it.path, it.affected, it.recovering)).collect()
    };
    let expected = [("t/a".to_owned(), vec!["t/b".to_owned()], false)];

    night.pass(MINUTE, &[parked("t/a"), stopped_sibling(Certainty::Present)]);
    assert_eq!(listed(&night), expected);
    night.pass(HOUR, &[stopped_sibling(Certainty::Lasting)]);
    assert_eq!(listed(&night), expected);
    night.pass(10 * MINUTE, &[stopped_sibling(Certainty::Tentative)]);
    assert_eq!(night.sent.len(), 1);

    night.pass(2 * MINUTE, &[]);
    let subjects: Vec<&str> = night.sent.iter().map(|message| message.subject.as_str()).collect();
    assert_eq!(subjects, ["[woodward h] t/a is parked", "[woodward h] t/a is up again"]);
}

#[test]
fn a_stopped_sibling_opens_a_problem_only_when_it_has_stayed_down() {
    let mut night = Night::default();

    night.pass(HOUR, &[stopped_sibling(Certainty::Tentative)]);
    night.pass(HOUR, &[stopped_sibling(Certainty::Present)]);
    assert!(night.sent.is_empty());

    night.pass(HOUR, &[stopped_sibling(Certainty::Lasting)]);
    let subjects: Vec<&str> = night.sent.iter().map(|message| message.subject.as_str()).collect();
    assert_eq!(subjects, ["[woodward h] t/b is down"]);
}

#[test]
fn a_flapping_problem_keeps_its_age_unless_it_has_stayed_away_for_ten_minutes() {
    let since = |night: &Night| night.state.list(night.now, |at| at).problems[0].since;
    let mut night = Night::default();
    night.pass(MINUTE, &[parked("t/a")]);
    for _ in 0..2 {
        night.pass(MINUTE, &[]);
        night.pass(MINUTE, &[parked("t/a")]);
    }
    let flapping_since = since(&night);
    night.pass(5 * MINUTE, &[]);
    night.pass(MINUTE, &[parked("t/a")]);
    assert_eq!(since(&night), flapping_since);

    // Each start of the daemon begins the ten minutes that would resolve the problem again.
    for _ in 0..3 {
        night.pass(5 * MINUTE, &[]);
        night.state.tracker.resume(night.now);
    }
    assert!(night.state.tracker.is_open("t/a"));

    let returned = night.now + SECOND;
    night.pass(MINUTE, &[parked("t/a")]);
    night.pass(2 * SECOND, &[]);
    night.pass(MINUTE, &[parked("t/a")]);
    assert_eq!(since(&night), returned);
}

#[test]
fn a_crash_that_has_recovered_does_not_count_toward_the_age_of_a_later_outage() {
    let mut night = Night::default();
    night.state.tracker.note_failure(night.now, "t/a");
    night.pass(5 * MINUTE, &[]);
    night.restart_daemon();

    let began = night.now;
    night.state.tracker.note_failure(began, "t/a");
    // The failure is listed before it has lasted long enough to be announced.
    for time in [SECOND, 15 * SECOND] {
        night.pass(time, &[parked("t/a")]);
        let problem = &night.list()[0];
        assert_eq!((problem.since, problem.failures), (began, 1));
    }
    assert_eq!(night.alerts().map(|alert| alert.since).collect::<Vec<_>>(), [began]);
}

#[test]
fn a_crash_loop_begins_with_its_first_crash() {
    let mut night = Night::default();
    for _ in 0..3 {
        night.pass(MINUTE, &[]);
        night.state.tracker.note_failure(night.now, "t/a");
        night.state.tracker.note_crash(night.now, degraded("t/a", ProblemKind::CrashLoop).into());
    }
    night.pass(15 * SECOND, &[]);
    let problem = &night.list()[0];
    assert_eq!((problem.since, problem.failures), (MINUTE, 3));
}
