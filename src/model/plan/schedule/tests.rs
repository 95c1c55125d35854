//! Tests of the calendar and the ledger, with a virtual clock.

use super::ledger::{Availability, Decision, JobLedger};
use super::*;

fn time(text: &str) -> i64 {
    text.parse::<jiff::Timestamp>().expect("it is a timestamp").as_second()
}

fn at(expression: &str, zone: &str) -> Schedule {
    let zone = Zone::named(zone).expect("tzdata is installed");
    let calendar = Calendar::parse(expression, Some(&zone)).expect("it is an expression");
    Schedule { times: Times::At(vec![calendar]), ..every(1) }
}

fn every(seconds: i64) -> Schedule {
    let late = Some(DEFAULT_LATE);
    let spread = Duration::ZERO;
    Schedule { times: Times::Every(seconds), late, overlap: Overlap::Skip, spread, offset: 0 }
}

#[track_caller]
fn check(schedule: &Schedule, after: &str, expected: &[&str]) {
    let found = schedule.upcoming(time(after)).take(expected.len()).map(|due| schedule.show(due));
    assert_eq!(found.collect::<Vec<_>>(), expected);
}

fn advance(
    ledger: &mut JobLedger,
    schedule: &Schedule,
    now: i64,
    job: Availability,
) -> Vec<Decision> {
    ledger.advance(schedule, now, &job, "away")
}

fn missed(first: i64, last: i64, why: &str) -> Decision {
    Decision::Missed { first, last, why: why.to_owned() }
}

#[test]
fn a_fixed_time_in_the_skipped_hour_runs_once_at_the_jump() {
    for expression in ["00:00", "30 0 * * *", "00:00,20,40"] {
        let schedule = at(expression, "America/Santiago");
        for after in ["2024-09-07T12:00:00Z", "2024-09-08T03:59:59Z"] {
            check(&schedule, after, &["Sun 2024-09-08 01:00:00 -03"]);
        }
        let next = schedule.next(time("2024-09-08T04:00:00Z")).expect("it goes on");
        assert!(schedule.show(next).starts_with("Mon 2024-09-09 00:"), "{expression}");
    }
    let both = at("02,03:00", "Europe/Berlin");
    check(
        &both,
        "2024-03-30T12:00:00Z",
        &["Sun 2024-03-31 03:00:00 CEST", "Mon 2024-04-01 02:00:00 CEST"],
    );
}

#[test]
fn in_the_repeated_hour_a_fixed_time_runs_once_and_frequent_jobs_go_on() {
    let fixed = at("02:30", "Europe/Berlin");
    check(
        &fixed,
        "2024-10-26T12:00:00Z",
        &["Sun 2024-10-27 02:30:00 CEST", "Mon 2024-10-28 02:30:00 CET"],
    );
    check(&fixed, "2024-10-27T01:10:00Z", &["Mon 2024-10-28 02:30:00 CET"]);
    for (expression, interval) in [("*/5 * * * *", 300), ("*:30", 3600)] {
        for night in ["2024-10-26T22:00:00Z", "2024-03-30T22:00:00Z"] {
            let times: Vec<i64> =
                at(expression, "Europe/Berlin").upcoming(time(night)).take(60).collect();
            assert!(
                times.windows(2).all(|pair| pair[1] - pair[0] == interval),
                "{expression} {night}"
            );
        }
    }
}

#[test]
fn cron_has_its_own_rules_for_days() {
    let days = |expression: &str| -> Vec<String> {
        let schedule = at(expression, "UTC");
        schedule
            .upcoming(time("2026-01-01T12:00:00Z"))
            .take(4)
            .map(|due| schedule.show(due)[..14].to_owned())
            .collect()
    };
    assert_eq!(
        days("0 0 13 * fri"),
        ["Fri 2026-01-02", "Fri 2026-01-09", "Tue 2026-01-13", "Fri 2026-01-16"]
    );
    assert_eq!(
        days("0 0 */2 * 5"),
        ["Fri 2026-01-09", "Fri 2026-01-23", "Fri 2026-02-13", "Fri 2026-02-27"]
    );
    assert_eq!(
        days("0 0 29 Feb *"),
        ["Tue 2028-02-29", "Sun 2032-02-29", "Fri 2036-02-29", "Wed 2040-02-29"]
    );
    assert_eq!(days("0 0 * * 7"), days("@weekly"));
    assert_eq!(days("0 0 * * sat-sun"), days("0 0 * * 0,6"));
    assert_eq!(days("weekly"), days("0 0 * * 1"));
}

#[test]
fn an_invalid_expression_is_explained() {
    for (expression, why) in [
        ("", "it is empty"),
        ("* * * *", "five fields, not 4"),
        ("0 * * * * *", "five fields, not 6"),
        ("60 * * * *", "\"60\" is not a valid minute (0 to 59)"),
        ("*/0 * * * *", "the step \"0\" in the minute"),
        ("0 5-3 * * *", "runs backwards"),
        ("Mün 03:00", "\"Mün\" is not a valid day of the week"),
        ("24:00", "not a valid hour"),
        ("3", "is not a date"),
        ("@reboot", "runs when the tree starts"),
        ("03:00 Mars/Olympus", "cannot load the time zone \"Mars/Olympus\""),
        ("03:00 ../../../etc/passwd", "cannot load the time zone"),
    ] {
        let error = Calendar::parse(expression, None).expect_err(expression).to_string();
        assert!(error.contains(why), "{expression}: {error}");
    }
    assert_eq!(at("*-02-30", "Europe/Berlin").next(0), None);
}

#[test]
fn an_early_timer_or_a_clock_that_is_set_back_causes_no_second_run() {
    let schedule = every(3600);
    let mut ledger = JobLedger::starting_at(100_000);
    let mut runs = Vec::new();
    // The clock goes back by a second, by two hours, and by a day.
    for now in [
        100_799, 100_800, 100_799, 100_800, 93_600, 97_200, 100_800, 100_801, 14_400, 100_800,
        104_400,
    ] {
        runs.extend(advance(&mut ledger, &schedule, now, Availability::Ready));
    }
    assert_eq!(runs, [Decision::Run(100_800), Decision::Run(104_400)]);
}

#[test]
fn a_clock_that_is_set_forward_causes_no_burst_and_its_correction_no_silence() {
    let schedule = every(60);
    let mut ledger = JobLedger::starting_at(0);
    let decades = 60 * 30_000_000;
    let decisions = advance(&mut ledger, &schedule, decades + 5, Availability::Ready);
    assert_eq!(decisions, [missed(60, decades - 60, "away"), Decision::Run(decades)]);
    assert_eq!(advance(&mut ledger, &schedule, decades + 6, Availability::Ready), []);
    assert_eq!(advance(&mut ledger, &schedule, 70, Availability::Ready), []);
    assert_eq!(advance(&mut ledger, &schedule, 120, Availability::Ready), [Decision::Run(120)]);
}

#[test]
fn the_correction_of_a_clock_that_was_behind_at_the_boot_misses_no_run_again() {
    const DAY: i64 = 86_400;
    let schedule = every(DAY);
    let after_correction = |now| {
        let mut ledger = JobLedger::starting_at(100 * DAY);
        assert_eq!(advance(&mut ledger, &schedule, 80 * DAY + 5, Availability::Ready), []);
        advance(&mut ledger, &schedule, now, Availability::Ready)
    };
    assert_eq!(after_correction(100 * DAY + 600), []);
    assert_eq!(after_correction(101 * DAY + 600), [missed(101 * DAY, 101 * DAY, "away")]);

    // If the earlier time was the wrong one, every due time is run when the clock reaches it again.
    let mut ledger = JobLedger::starting_at(100 * DAY);
    advance(&mut ledger, &schedule, 98 * DAY + 5, Availability::Ready);
    for due in [99 * DAY, 100 * DAY, 101 * DAY] {
        assert_eq!(advance(&mut ledger, &schedule, due, Availability::Ready), [Decision::Run(due)]);
    }
}

#[test]
fn a_missed_time_runs_once_within_late_and_is_reported_otherwise() {
    let schedule = Schedule { late: Some(Duration::from_secs(6 * 3600)), ..at("03:00", "UTC") };
    let due = time("2026-01-02T03:00:00Z");
    let after_downtime =
        |now| advance(&mut JobLedger::starting_at(due - 9), &schedule, now, Availability::Ready);
    assert_eq!(after_downtime(due + 6 * 3600), [Decision::Run(due)]);
    assert_eq!(after_downtime(due + 6 * 3600 + 1), [missed(due, due, "away")]);
    assert_eq!(
        after_downtime(due + 2 * 86_400),
        [missed(due, due + 86_400, "away"), Decision::Run(due + 2 * 86_400)]
    );

    let blocked = || Availability::Blocked("db".to_owned());
    let mut ledger = JobLedger::starting_at(due - 9);
    assert_eq!(advance(&mut ledger, &schedule, due, blocked()), []);
    assert_eq!(
        advance(&mut ledger.clone(), &schedule, due + 99, Availability::Ready),
        [Decision::Run(due)]
    );
    assert_eq!(
        advance(&mut ledger, &schedule, due + 7 * 3600, blocked()),
        [missed(due, due, "db")]
    );
    assert_eq!(advance(&mut ledger, &schedule, due + 86_400, Availability::Suspended), []);
    assert_eq!(advance(&mut ledger, &schedule, due + 86_401, Availability::Ready), []);
}

#[test]
fn overlap_skips_waits_or_replaces() {
    let play = |overlap| {
        let schedule = Schedule { overlap, ..every(600) };
        let mut ledger = JobLedger::starting_at(0);
        let running =
            [600, 601, 1200].map(|now| advance(&mut ledger, &schedule, now, Availability::Running));
        [running.concat(), advance(&mut ledger, &schedule, 1500, Availability::Ready)].concat()
    };
    let skipped = |due| Decision::Skipped { first: due, last: due };
    assert_eq!(play(Overlap::Skip), [skipped(600), skipped(1200)]);
    assert_eq!(play(Overlap::Wait), [skipped(600), Decision::Run(1200)]);
    assert_eq!(play(Overlap::Replace), [Decision::Replace(600), skipped(600), Decision::Run(1200)]);
}

#[test]
fn spread_is_a_fixed_offset_per_host() {
    let first_run = |host: &str| {
        let mut schedule = Schedule { spread: Duration::from_secs(3600), ..at("03:00", "UTC") };
        schedule.spread_by(host, "t/backup");
        let times: Vec<i64> = schedule.upcoming(0).take(2).collect();
        assert_eq!(times[1] - times[0], 86_400);
        times[0]
    };
    assert_eq!(first_run("h1"), first_run("h1"));
    let quarters: std::collections::BTreeSet<i64> =
        (0..40).map(|n| first_run(&format!("h{n}")) / 900).collect();
    assert_eq!(Vec::from_iter(quarters), [12, 13, 14, 15]);
}

#[test]
fn the_latest_due_time_is_that_of_a_linear_search() {
    let schedule = at("Mon,Fri *-*-* 03,04:07,08", "UTC");
    let times: Vec<i64> = schedule.upcoming(0).take(40).collect();
    assert_eq!(times.len(), 40);
    for pair in times.windows(2) {
        assert_eq!([pair[0], pair[1] - 1].map(|now| schedule.latest(times[0], now)), [pair[0]; 2]);
    }
}

/// A seeded generator of expressions.
#[cfg(all(feature = "full", feature = "all-tests"))]
struct Random(u64);

#[cfg(all(feature = "full", feature = "all-tests"))]
impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }

    fn field(&mut self, least: u64, most: u64, range_mark: &str) -> String {
        let first = least + self.below(most - least);
        let last = first + 1 + self.below(most - first);
        let step = 1 + self.below(last - first);
        match self.below(7) {
            0 | 1 => "*".to_owned(),
            2 => first.to_string(),
            3 => format!("{first},{last}"),
            4 => format!("{first}{range_mark}{last}"),
            5 => format!("{first}{range_mark}{last}/{step}"),
            _ => format!("{first}/{step}"),
        }
    }

    fn systemd(&mut self) -> String {
        let weekdays = ["", "", "", "Mon ", "Tue..Thu ", "Sat,Sunday ", "mon,Fri..Sun "]
            [self.below(7) as usize];
        let year = if self.below(4) == 0 { self.field(2024, 2040, "..") } else { "*".to_owned() };
        let day = match self.below(6) {
            0 => format!("~{}", 1 + self.below(20)),
            1 => format!("~{}/{}", 7 + self.below(10), 1 + self.below(3)),
            _ => format!("-{}", self.field(1, 31, "..")),
        };
        let month = self.field(1, 12, "..");
        let [hour, minute, second] = [23, 59, 59].map(|most| self.field(0, most, ".."));
        format!("{weekdays}{year}-{month}{day} {hour}:{minute}:{second}")
    }
}

/// Returns the next times of an expression according to systemd.
#[cfg(all(feature = "full", feature = "all-tests"))]
#[allow(
    clippy::disallowed_methods,
    reason = "the test waits for this command, which is not a service"
)]
fn ask_systemd(expressions: &[String], base: i64, count: usize) -> Vec<Vec<i64>> {
    let mut command = std::process::Command::new("systemd-analyze");
    command.env("TZ", "UTC").args([
        "calendar",
        &format!("--base-time=@{base}"),
        &format!("--iterations={count}"),
    ]);
    let output = command.args(expressions).output().expect("systemd is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let instant = |line: &str| {
        let (label, value) = line.split_once(": ")?;
        let [_, date, clock, "UTC"] = value.split(' ').collect::<Vec<_>>()[..] else { return None };
        (label.contains("Next elapse") || label.contains("Iter"))
            .then(|| time(&format!("{date}T{clock}Z")))
    };
    let text = String::from_utf8(output.stdout).expect("it is text");
    let answers: Vec<Vec<i64>> =
        text.split("\n\n").map(|one| one.lines().filter_map(instant).collect()).collect();
    assert_eq!(answers.len(), expressions.len(), "{text}");
    answers
}

/// The zones have fixed offsets, because systemd has other rules for daylight saving. For the same
/// reason, the comparison in zones that have it uses only times of the day at which their clocks
/// never change.
#[cfg(all(feature = "full", feature = "all-tests"))]
#[test]
fn the_calendar_agrees_with_systemd_analyze() {
    let mut random = Random(35);
    let names =
        ["minutely", "hourly", "daily", "weekly", "monthly", "quarterly", "semiannually", "yearly"];
    let mut expressions: Vec<String> = names.iter().map(|name| format!("{name} UTC")).collect();
    for _ in 0..300 {
        let zone = ["UTC", "Asia/Kathmandu", "America/Phoenix"][random.below(3) as usize];
        expressions.push(format!("{} {zone}", random.systemd()));
    }
    for zone in ["America/Santiago", "Europe/Berlin", "Australia/Lord_Howe"] {
        expressions.extend(
            (0..10).map(|_| {
                format!("*-*-{} {}:15 {zone}", 1 + random.below(31), 5 + random.below(15))
            }),
        );
    }
    let base = time("2025-12-31T21:59:58Z");
    let own = |calendar: &Calendar| -> Vec<i64> {
        std::iter::successors(calendar.next(base), |due| calendar.next(*due)).take(8).collect()
    };
    let mut differences = Vec::new();
    for (text, theirs) in expressions.iter().zip(ask_systemd(&expressions, base, 8)) {
        let ours = own(&Calendar::parse(text, None).expect(text));
        if ours != theirs {
            let show =
                |times: &[i64]| times.iter().map(|due| Zone::utc().show(*due)).collect::<Vec<_>>();
            differences.push(format!(
                "{text}\n ours {:?}\n systemd {:?}",
                show(&ours),
                show(&theirs)
            ));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));

    // The values that are written to timers mean to systemd what the cron expression means here.
    for _ in 0..30 {
        let fields = [(0, 59), (0, 23), (1, 28), (1, 12), (0, 7)]
            .map(|(least, most)| random.field(least, most, "-"));
        let calendar =
            Calendar::parse(&fields.join(" "), Some(&Zone::utc())).expect("it is an expression");
        let theirs: std::collections::BTreeSet<i64> =
            ask_systemd(&calendar.expression.to_systemd(), base, 8).concat().into_iter().collect();
        assert_eq!(own(&calendar), Vec::from_iter(theirs.into_iter().take(8)), "{fields:?}");
    }
}
