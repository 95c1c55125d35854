//! Judges the alerts and the availability against a record of when each service really worked. Two
//! faults overlap, and the host reboots while both last. The intervals are realistic, so the clock
//! is virtual.

use std::borrow::Cow;
use std::collections::BTreeMap;

use woodward_engine::Time;
use woodward_host::record::analysis::availability::{Replay, availability};
use woodward_host::record::analysis::condition::Conditions;
use woodward_host::record::analysis::problems::Silence;
use woodward_host::record::state::Moment;
use woodward_runtime::status::testing::{
    BROKER, DRIVER, RECORDER, SERVER, UPLOAD, VirtualHost, WRITER,
};

use super::events::EventReader;
use super::finding::{Finding, Survey};
use super::state::MonitorState;

const STEP: u64 = 2500;
const MINUTE: u64 = 60_000;
const SERVICES: [&str; 6] = [BROKER, RECORDER, DRIVER, WRITER, SERVER, UPLOAD];

/// What a service has really done, and what an operator was told about it.
#[derive(Clone, Debug, Default)]
struct Truth {
    works: bool,
    since: u64,
    downtime: u64,
    alerts: Vec<u64>,
    recoveries: Vec<u64>,
}

struct Site {
    interval: u64,
    host: VirtualHost,
    is_shutting_down: bool,
    state: MonitorState,
    reader: EventReader,
    truth: BTreeMap<String, Truth>,
}

impl Site {
    fn pass(&mut self, time: u64) {
        let end = self.host.now + time;

        while self.host.now < end {
            let is_quiet =
                self.host.events.last().is_some_and(|event| self.host.now > event.at + MINUTE / 2);
            let step = if is_quiet { STEP.max(self.interval / 20) } else { STEP };
            self.host.now += step;
            self.host.advance();

            for path in SERVICES.into_iter().filter(|_| !self.is_shutting_down) {
                let truth = self.truth.entry(path.to_owned()).or_default();
                truth.downtime += if truth.works { 0 } else { step };
                if truth.works != self.host.works(path) {
                    (truth.works, truth.since) = (!truth.works, self.host.now);
                }
            }
            self.survey();
            self.send();
        }
    }

    fn survey(&mut self) {
        let now = self.host.now;
        for event in &self.host.events[self.reader.last_seq as usize..] {
            self.reader.read(event, now, &mut self.state.tracker);
        }

        let rows = self.host.rows();
        let moment = Moment { monotonic: Time(now), wall: now };
        let (conditions, faults) = Conditions::with_faults(rows.iter().map(Cow::Borrowed), moment);
        let mut survey = Survey {
            faults: faults.into_iter().map(Finding::from).collect(),
            conditions: rows
                .iter()
                .map(|row| (row.path.clone(), conditions.get(row).condition))
                .collect(),
            is_shutting_down: self.is_shutting_down,
            ..Survey::default()
        };

        let row = |path: &str| rows.iter().find(|row| row.path == path).map(Cow::Borrowed);
        self.state.tracker.add_proofs(&mut survey, row, moment);
        self.reader.complete(&mut survey, false);
        self.state.observe(now, &survey, false);
        self.state.silences.follow(&self.state.tracker);
    }

    fn send(&mut self) {
        let now = self.host.now;
        let ledger = self.state.ledgers.entry("email".to_owned()).or_default();
        ledger.is_text = true;
        let Some(items) = ledger.begin(now, &self.state.tracker, &self.state.silences, false)
        else {
            return;
        };

        for item in items.iter().filter(|item| item.is_news()) {
            let truth = self.truth.get_mut(&item.key).expect("only services have problems");
            assert_eq!(item.after.is_none(), truth.works, "false news at {now}: {item:#?}");
            if truth.works { truth.recoveries.push(now) } else { truth.alerts.push(now) }
        }
        ledger.accept(now, items);
    }

    fn reboot(&mut self) {
        self.is_shutting_down = true;
        self.host.shut_down();
        self.pass(MINUTE);
        let stored = serde_json::to_string(&self.state).expect("it is plain data");

        self.host.now += 20 * MINUTE;
        self.is_shutting_down = false;
        self.state = serde_json::from_str(&stored).expect("it can be read");
        self.state.tracker.resume(self.host.now);
        self.reader = EventReader::default();
        self.reader.last_seq = self.host.events.len() as u64;
        self.host.boot();
    }
}

fn judge(interval: u64, pair: [&'static str; 2]) {
    let mut site = Site {
        interval,
        host: VirtualHost::new(interval),
        is_shutting_down: false,
        state: MonitorState::default(),
        reader: EventReader::default(),
        truth: BTreeMap::new(),
    };
    let phase = (6 * interval).max(8 * MINUTE);
    // A hang shows only in checks, and is a problem only if a restart does not cure it.
    let delay = |path: &str, checks: u64| {
        2 * MINUTE
            + interval / 4
            + if [WRITER, SERVER].contains(&path) { checks * interval } else { 0 }
    };
    site.pass(phase);

    for path in pair {
        site.host.broken.insert(path);
        site.pass(phase);
        let truth = &site.truth[path];
        assert!(
            truth.alerts.first().is_some_and(|at| *at <= truth.since + delay(path, 5)),
            "{path}: {truth:?}"
        );
    }

    let acknowledgement =
        Silence { path: pair[1].to_owned(), until: 100 * phase, ..Silence::default() };
    site.state.silences.add(site.host.now, acknowledgement, &site.state.tracker);
    let shutdown = site.host.now;
    site.reboot();
    site.pass(phase);
    assert!(!site.state.silences.is_empty(), "{pair:?}");

    for path in pair {
        site.host.broken.remove(path);
        site.pass(phase);
    }
    assert!(site.state.silences.is_empty(), "{pair:?}");

    for (path, truth) in &site.truth {
        if !pair.contains(&path.as_str()) {
            assert!(truth.alerts.is_empty(), "{path} in {pair:?}: {truth:?}");
            continue;
        }

        // The recorder cannot start after the boot, which the acknowledgement of the broker does
        // not cover.
        let has_spread = path == BROKER && pair[1] == BROKER;
        assert!(
            truth.alerts.len() <= 2 && truth.alerts.iter().all(|at| *at <= shutdown || has_spread),
            "{path}: {truth:?}"
        );
        assert!(
            matches!(truth.recoveries[..], [at] if at <= truth.since + delay(path, 1)),
            "{path}: {truth:?}"
        );

        let asked =
            Replay { facts: &site.host.events, path, since: None, now: site.host.now, live: true };
        let counted = availability(&asked).rows[0].down_ms;
        assert!(
            counted.abs_diff(truth.downtime) <= delay(path, 2),
            "{path} was down for {counted}: {truth:?}"
        );
    }
}

/// Lets each service have the first fault once, and the second fault once.
fn judge_pairs(interval: u64) {
    std::thread::scope(|scope| {
        for (at, first) in SERVICES.into_iter().enumerate() {
            scope.spawn(move || judge(interval, [first, SERVICES[(at + 1) % SERVICES.len()]]));
        }
    });
}

#[test]
fn alerts_follow_the_work_with_checks_and_jobs_every_five_seconds() {
    judge_pairs(5000);
}

#[test]
fn alerts_follow_the_work_with_checks_and_jobs_every_ten_minutes() {
    judge_pairs(10 * MINUTE);
}

#[test]
fn alerts_follow_the_work_with_checks_and_jobs_every_six_hours() {
    judge_pairs(360 * MINUTE);
}
