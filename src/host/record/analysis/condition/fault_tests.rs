//! The rules for problems, on a virtual clock. Every child enters its state at second 0 unless
//! stated.

use std::borrow::Cow;

use woodward_engine::{Exit, Time};
use woodward_model::util::values::timestamps::Timestamp;

use super::fault::{Rule, SPECIFIC_RULES};
use super::rules::Forest;
use super::{Certainty, Condition, Conditions, ProblemKind, Report, RowFault};
use crate::record::state::{
    Cause, ChildState, Delayed, Hold, JobState, LastRun, Local, Moment, Proof, RootCause,
    StoppedFor, Wanted,
};
use crate::record::view::State::{
    self, Backoff, Done, Parked, Starting, Stopped, Stopping, Up, Waiting,
};
use crate::record::view::{HealthRecord, Kind};
use crate::record::waits::Protection;

const CRASH: Cause = Cause::Exited { code: 1 };
const DAY: u64 = 86_400;

/// Paths that end with a slash are supervisors.
fn child(path: &str, state: State) -> ChildState {
    let kind = if path.ends_with('/') { Kind::Supervisor } else { Kind::Service };
    let child = ChildState::new(path.trim_end_matches('/'), kind, state);

    ChildState { generation: 1, local: Some(Local::since(Time(0))), ..child }
}

fn because(path: &str, state: State, cause: Cause) -> ChildState {
    let mut child = child(path, state);
    child.local_mut().failing_since = cause.is_failure().then_some(Time(0));
    child.set_cause(Some(cause));
    child
}

fn waits(path: &str, other: &str) -> ChildState {
    because(path, Waiting, Cause::WaitingFor { path: other.to_owned() })
}

fn stopped(path: &str, state: State) -> ChildState {
    ChildState {
        wanted: Wanted::Down,
        ..because(path, state, Cause::Stopped { operator: None, saved: false })
    }
}

fn gave_up(path: &str, state: State, culprit: &str) -> ChildState {
    because(
        path,
        state,
        Cause::GaveUp { path: Some(culprit.to_owned()), essential: false, last: Box::new(CRASH) },
    )
}

fn with(mut child: ChildState, change: fn(&mut ChildState)) -> ChildState {
    change(&mut child);
    child
}

fn with_timeout(child: ChildState) -> ChildState {
    with(child, |child| child.next = Some(Timestamp(4_102_444_800_000)))
}

fn entered(second: u64, mut child: ChildState) -> ChildState {
    child.local_mut().entered = Time(second * 1000);
    child
}

fn failing_since(second: u64, mut child: ChildState) -> ChildState {
    child.local_mut().failing_since = Some(Time(second * 1000));
    child
}

/// Returns a running tree in which `t/app` waits for `t/db`.
fn behind(db: ChildState) -> Vec<ChildState> {
    vec![child("t/", Up), db, waits("t/app", "t/db")]
}

/// The wall clock is far off, which must not matter.
fn at(second: u64) -> Moment {
    Moment { monotonic: Time(second * 1000), wall: 1_795_230_800_000 }
}

fn faults_by(rules: &[Rule], tree: &[ChildState], second: u64) -> Vec<RowFault> {
    Forest::new(tree.iter().map(Cow::Borrowed), at(second)).faults(rules)
}

fn faults(tree: &[ChildState], second: u64) -> Vec<RowFault> {
    faults_by(&SPECIFIC_RULES, tree, second)
}

fn root_of_last(tree: &[ChildState], second: u64) -> RootCause {
    let conditions = Conditions::compute(tree.iter().map(Cow::Borrowed), at(second));
    *conditions.get(tree.last().unwrap()).root.clone().expect("it is not healthy")
}

/// Returns trees in which a service with the ID `db` keeps `t/app` down, each with its specific
/// rule.
fn outages() -> Vec<(Option<&'static str>, Vec<ChildState>)> {
    let device = Cause::DeviceMissing { device: "/dev/x".to_owned(), is_mount: false };
    let nested = |group, db| vec![child("t/", Up), group, db, waits("t/app", "t/g")];

    vec![
        (Some("parked"), behind(because("t/db", Parked, CRASH))),
        (Some("ended"), behind(because("t/db", Stopped, CRASH))),
        (
            Some("ended"),
            behind(with(because("t/db", Parked, CRASH), |db| db.local_mut().is_temporary = true)),
        ),
        (Some("restart"), behind(because("t/db", Backoff, CRASH))),
        (
            Some("sick"),
            behind(with(because("t/db", Starting, device), |db| {
                db.waits_for = Some("device".into())
            })),
        ),
        (
            Some("tree_ended"),
            vec![
                gave_up("t/", Stopped, "t/db"),
                because("t/db", Stopped, CRASH),
                child("t/app", Stopped),
            ],
        ),
        (
            Some("parked"),
            nested(gave_up("t/g/", Parked, "t/g/db"), because("t/g/db", Stopped, CRASH)),
        ),
        (
            Some("restart"),
            nested(gave_up("t/g/", Backoff, "t/g/db"), because("t/g/db", Stopped, CRASH)),
        ),
        (None, nested(child("t/g/", Starting), child("t/g/db", Starting))),
        (None, behind(because("t/db", Starting, Cause::ExternalDown))),
        (None, behind(with(child("t/db", Starting), |db| db.kind = Kind::Oneshot))),
        (None, behind(with_timeout(because("t/db", Starting, CRASH)))),
        (None, behind(because("t/db", Stopping, Cause::Unkillable))),
        (None, behind(because("t/db", Stopped, Cause::Exited { code: 0 }))),
        (None, behind(child("t/db", Waiting))),
        (None, behind(child("t/db", Stopped))),
        (None, vec![child("t/", Starting), child("t/db", Starting), child("t/app", Waiting)]),
    ]
}

#[test]
fn every_outage_is_one_problem_after_a_minute_and_critical_after_five() {
    for (specific, tree) in outages() {
        assert_eq!(faults(&tree, 59).first().map(|fault| fault.kind.name()), specific, "{tree:#?}");

        for second in [60, 299, 300, DAY] {
            let [fault] = &faults(&tree, second)[..] else { panic!("at {second}: {tree:#?}") };
            assert!(fault.culprit.ends_with("/db"), "{fault:?}");
            assert_eq!(fault.affected, ["t/app"]);
            assert_eq!(fault.lasted, second * 1000);
            assert!(fault.is_failure || second < 300, "{fault:?}");
            assert_eq!(root_of_last(&tree, second).path, fault.culprit);
        }
    }
}

#[test]
fn the_general_rule_reports_each_outage_without_its_specific_rule() {
    for (specific, tree) in outages() {
        let others: Vec<Rule> =
            SPECIFIC_RULES.into_iter().filter(|(kind, _)| Some(kind.name()) != specific).collect();

        for rules in [&others[..], &[]] {
            assert_eq!(faults_by(rules, &tree, 59), []);

            for (second, is_critical) in [(60, false), (299, false), (300, true)] {
                let [fault] = &faults_by(rules, &tree, second)[..] else {
                    panic!("at {second}: {tree:#?}")
                };
                assert_eq!(
                    (fault.kind.name(), fault.is_failure),
                    ("down", is_critical),
                    "{fault:?}"
                );
                assert!(fault.culprit.ends_with("/db"), "{fault:?}");
            }
        }
    }
}

#[test]
fn planned_work_is_never_a_problem() {
    let hold: fn(&mut ChildState) =
        |it| it.held = Some(Hold { by: "ana".to_owned(), text: None, until: None });
    let miss: fn(&mut ChildState) = |job| {
        job.set_job(JobState {
            missed: Some("missed a run".to_owned()),
            miss_planned: true,
            ..JobState::default()
        });
    };

    for tree in [
        behind(stopped("t/db", Stopped)),
        behind(stopped("t/db", Stopping)),
        behind(ChildState { manual: true, wanted: Wanted::Down, ..ChildState::blank("t/db") }),
        behind(with(because("t/db", Stopped, CRASH), hold)),
        behind(with_timeout(child("t/db", Starting))),
        behind(with_timeout(because("t/db", Stopping, Cause::Restarted { operator: None }))),
        vec![with(child("t/", Up), hold), because("t/db", Stopped, CRASH)],
        vec![stopped("t/", Stopped), because("t/db", Stopped, CRASH)],
        vec![
            child("t/", Up),
            stopped("t/g/", Stopped),
            child("t/g/db", Stopped),
            waits("t/app", "t/g"),
        ],
        vec![child("t/", Starting), stopped("t/db", Stopped), waits("t/app", "t/db")],
        vec![child("t/", Stopping), child("t/db", Stopping), child("t/app", Stopped)],
        vec![child("t/", Stopped), child("t/standby", Stopped)],
        vec![child("t/", Up), because("t/batch", Stopped, Cause::Exited { code: 0 })],
        vec![child("t/", Up), with(child("t/job", Done), miss)],
        vec![
            child("t/", Up),
            waits("t/app", "t/g/db"),
            stopped("t/g/", Stopped),
            child("t/g/db", Stopped),
        ],
        // A start has taken a day so far, and has just made progress.
        vec![
            child("t/", Starting),
            entered(DAY - 59, child("t/a", Starting)),
            child("t/b", Waiting),
        ],
        vec![child("t/", Starting), entered(DAY, child("t/a", Up)), child("t/b", Waiting)],
    ] {
        assert_eq!(faults(&tree, DAY), [], "{tree:#?}");
        assert!(root_of_last(&tree, DAY).planned, "{tree:#?}");
    }
}

#[test]
fn a_service_that_never_stays_up_is_critical_in_every_phase_of_its_loop() {
    let group = |state| failing_since(299, gave_up("t/g/", state, "t/g/db"));
    let db = |state| entered(299, because("t/g/db", state, CRASH));

    for (group, db) in [
        (child("t/g/", Up), db(Up)),
        (child("t/g/", Up), db(Backoff)),
        (child("t/g/", Starting), with_timeout(db(Starting))),
        (group(Stopping), db(Stopped)),
        (group(Backoff), db(Stopped)),
    ] {
        let tree = [child("t/", Up), entered(299, group), db];
        let [fault] = &faults(&tree, 300)[..] else { panic!("{tree:#?}") };
        assert_eq!(
            (fault.path.as_str(), fault.kind.name(), fault.is_failure),
            ("t/g/db", "down", true)
        );
    }

    assert_eq!(faults(&[child("t/", Up), child("t/g/", Up), db(Up)], 309), []);
}

fn checked(path: &str, change: fn(&HealthRecord)) -> ChildState {
    let mut child = child(path, Up);
    change(child.health.insert(HealthRecord::default()));
    child
}

#[test]
fn a_service_that_runs_without_working_is_down_unless_it_is_held() {
    let unhealthy = |count| {
        with(checked("t/db", count), |db| {
            db.health.iter().for_each(|it| it.set_unhealthy_since(Some(Time(0))))
        })
    };

    for (kind, mut db) in [
        ("sick", unhealthy(|record| record.count_check(false))),
        ("sick", unhealthy(|record| record.count_not_run("no memory"))),
        ("busy_overdue", with(child("t/db", Up), |db| db.local_mut().overdue_from = Some(Time(0)))),
        (
            "busy_overdue",
            with(child("t/backup", Up), |job| {
                job.set_job(JobState { schedule: "12:00".to_owned(), ..JobState::default() });
                job.local_mut().overdue_from = Some(Time(0));
            }),
        ),
    ] {
        for (second, kind, is_critical) in [(60, kind, false), (300, "down", true)] {
            let [fault] = &faults(&[child("t/", Up), db.clone()], second)[..] else {
                panic!("{db:#?}")
            };
            assert_eq!((fault.kind.name(), fault.is_failure), (kind, is_critical));
        }

        db.held = Some(Hold { by: "ana".to_owned(), text: None, until: None });
        assert_eq!(faults(&[child("t/", Up), db], DAY), []);
    }
}

#[test]
fn a_memory_mark_is_excused_only_while_its_restart_waits() {
    let mut camera =
        checked("t/camera", |record| record.set_above_memory_mark(Some("3G".to_owned())));
    let [fault] = &faults(&[child("t/", Up), camera.clone()], DAY)[..] else {
        panic!("{camera:#?}")
    };
    assert!(!fault.is_failure, "it still works");

    camera.delayed =
        Some(Box::new(Delayed { operation: "restart".to_owned(), until: "03:00".to_owned() }));
    assert_eq!(faults(&[child("t/", Up), camera], DAY), []);
}

#[test]
fn checks_that_fail_because_of_a_dependency_are_part_of_its_problem() {
    let app = checked("t/app", |record| {
        record.change(|health| health.waits_for = Some("t/db".to_owned()))
    });
    let faults = |db| faults(&[child("t/", Up), db, app.clone()], DAY);

    let [fault] = &faults(because("t/db", Parked, CRASH))[..] else { panic!("there is one fault") };
    assert_eq!(fault.affected, ["t/app"]);
    assert_eq!(faults(stopped("t/db", Stopped)), []);
}

#[test]
fn an_excused_check_degrades_its_service_in_every_state_of_the_dependency() {
    let app = checked("t/app", |record| {
        record.count_excused();
        record.change(|health| health.waits_for = Some("t/db".to_owned()));
    });

    for db in [
        stopped("t/db", Stopped),
        because("t/db", Backoff, CRASH),
        child("t/db", Starting),
        child("t/db", Up),
    ] {
        let tree = [child("t/", Up), db, app.clone()];
        let conditions = Conditions::compute(tree.iter().map(Cow::Borrowed), at(1));

        assert_eq!(conditions.get(&app).condition, Condition::Degraded, "{tree:#?}");
        assert!(faults(&tree, DAY).iter().all(|fault| fault.path != "t/app"), "{tree:#?}");
    }
}

#[test]
fn a_hang_is_not_called_a_crash_and_a_service_that_is_tried_again_needs_no_start() {
    let mut app = with(waits("t/app", "t/db"), |app| app.local_mut().has_failed_by_itself = true);
    app.exit = Some(Exit::Signal(libc::SIGTERM));
    app.local_mut().earlier_cause =
        Some(Box::new(Cause::Unhealthy { detail: Some("no answer".to_owned()) }));
    let fault = |app| faults(&[child("t/", Up), stopped("t/db", Stopped), app], 1).remove(0);

    let cause =
        "It has failed its health check, and cannot start because t/db is stopped: no answer.";
    assert_eq!(fault(app.clone()).cause, cause);
    assert_eq!(fault(with_timeout(app)).next_step, "woodward why t/app");
}

fn stopped_for(failed: &str, mut sibling: ChildState) -> ChildState {
    sibling.local_mut().stopped_for =
        Some(Box::new(StoppedFor { failed: failed.to_owned(), since: Time(0) }));
    sibling
}

#[test]
fn a_stopped_sibling_that_an_operators_stop_keeps_down_is_a_problem_after_a_minute() {
    let tree = [
        child("t/", Up),
        stopped("t/lamp", Stopped),
        child("t/a", Up),
        stopped_for("t/a", waits("t/b", "t/lamp")),
        waits("t/g/", "t/lamp"),
        stopped_for("t/a", child("t/g/c", Stopped)),
    ];

    for (second, certainty, is_critical) in [
        (59, Certainty::Present, false),
        (60, Certainty::Lasting, false),
        (300, Certainty::Lasting, true),
    ] {
        let [fault] = &faults(&tree, second)[..] else { panic!("there is one fault at {second}") };
        assert_eq!(
            (&*fault.path, fault.certainty, fault.is_failure),
            ("t/b", certainty, is_critical)
        );
        assert_eq!(fault.affected, ["t/g/c"]);
    }
}

#[test]
fn a_stopped_sibling_shares_the_excuse_of_the_failed_service_or_has_its_own() {
    let held = with(waits("t/b", "t/lamp"), |it| {
        it.held = Some(Hold { by: "ana".to_owned(), text: None, until: None })
    });

    for (a, b) in [
        (stopped("t/a", Stopped), waits("t/b", "t/a")),
        (waits("t/a", "t/lamp"), waits("t/b", "t/lamp")),
        (child("t/a", Up), stopped("t/b", Stopped)),
        (child("t/a", Up), held),
    ] {
        let tree = [child("t/", Up), stopped("t/lamp", Stopped), a, stopped_for("t/a", b)];
        assert_eq!(faults(&tree, DAY), [], "{tree:#?}");
    }
}

#[test]
fn a_service_that_is_kept_drained_is_part_of_the_problem_of_its_dependency() {
    let mut camera = child("t/camera", Up);
    let drained_for = Some("t/mount".to_owned());
    camera.protection =
        Some(Box::new(Protection { drained: true, drained_for, ..Protection::default() }));
    let faults = |mount| faults(&[child("t/", Up), mount, camera.clone()], DAY);

    for cause in [(Parked, CRASH), (Stopped, Cause::Exited { code: 0 })] {
        let [fault] = &faults(because("t/mount", cause.0, cause.1))[..] else {
            panic!("there is one fault")
        };
        assert_eq!(fault.affected, ["t/camera"]);
        assert_eq!(fault.still_running, ["t/camera"]);
    }
    assert_eq!(faults(stopped("t/mount", Stopped)), []);
}

#[test]
fn a_busy_neighbour_does_not_hide_a_service_that_waits_for_no_reason() {
    let job = with(entered(DAY, child("t/job", Done)), |job| job.set_job(JobState::default()));

    assert_eq!(faults(&[child("t/", Up), job, child("t/a", Waiting)], DAY).len(), 1);
}

#[test]
fn a_tree_is_degraded_once_a_hung_start_is_a_problem() {
    let tree = behind(because("t/db", Starting, Cause::ExternalDown));
    let condition = |second| {
        Conditions::compute(tree.iter().map(Cow::Borrowed), at(second)).get(&tree[0]).condition
    };

    assert_eq!([condition(59), condition(60)], [Condition::Starting, Condition::Degraded]);
    assert!(!root_of_last(&tree, 60).planned);
}

#[test]
fn a_tree_without_its_woodward_is_one_critical_problem() {
    let report = Report::of(behind(because("t/db", Parked, CRASH)), 0).into_unknown();

    let [fault] = &report.faults(0)[..] else { panic!("{report:?}") };
    assert_eq!(
        (fault.path.as_str(), fault.kind.name(), fault.is_failure),
        ("t", "unsupervised", true)
    );
}

#[test]
fn devices_that_are_lost_within_seconds_become_problems_together() {
    let device =
        |n: u64| failing_since(n, because(&format!("t/{n}"), Starting, Cause::ExternalDown));
    let tree: Vec<ChildState> =
        [child("t/", Up)].into_iter().chain((0..10).chain([40]).map(device)).collect();
    let critical = |second| faults(&tree, second).iter().filter(|fault| fault.is_failure).count();

    assert_eq!([59, 60, 100].map(|second| faults(&tree, second).len()), [0, 10, 11]);
    assert_eq!([299, 300, 340].map(critical), [0, 10, 11]);
}

#[test]
fn a_crash_loop_is_critical_until_a_run_has_shown_that_it_works() {
    let proof =
        Proof { uptime: std::time::Duration::from_secs(40), is_looping: true, ..Proof::default() };
    let mut db = entered(20, because("t/db", Up, CRASH));
    db.local_mut().proof = Some(proof);
    let found = |db: &ChildState, second| -> Vec<bool> {
        faults(&[child("t/", Up), db.clone()], second)
            .iter()
            .map(|fault| fault.is_failure)
            .collect()
    };
    assert_eq!([found(&db, 21), found(&db, 59), found(&db, 60)], [vec![true], vec![true], vec![]]);

    let record = HealthRecord::default();
    let mut checked = db;
    checked.local_mut().proof = Some(Proof { needs_check: true, ..proof });
    checked.health = Some(record.clone());
    assert_eq!(found(&checked, DAY), [true]);
    record.count_check(true);
    assert!(found(&checked, DAY).is_empty());
}

#[test]
fn a_crash_loop_stays_critical_while_it_waits_for_its_siblings() {
    let proof = Some(Proof { is_looping: true, ..Proof::default() });
    let looping = |mut row: ChildState| {
        row.local_mut().proof = proof;
        failing_since(0, row)
    };
    let found = |other: ChildState, a: ChildState| -> Vec<(String, ProblemKind, bool)> {
        let faults = faults(&[child("t/", Up), other, looping(a)], 5);
        let own = faults.into_iter().filter(|fault| fault.stopped_for.is_none());
        own.map(|fault| (fault.path, fault.kind, fault.is_failure)).collect()
    };
    let critical = [("t/a".to_owned(), ProblemKind::CrashLoop, true)];

    assert_eq!(found(stopped_for("t/a", child("t/b", Stopping)), child("t/a", Waiting)), critical);
    assert_eq!(found(stopped_for("t/a", child("t/b", Starting)), waits("t/a", "t/b")), critical);
    assert_eq!(found(child("t/b", Up), because("t/a", Stopping, CRASH)), critical);
    assert_eq!(found(stopped("t/b", Stopped), waits("t/a", "t/b")), []);
}

#[test]
fn a_stop_does_not_excuse_an_exit_that_it_does_not_explain() {
    let app = with(waits("t/app", "t/db"), |app| app.local_mut().has_failed_by_itself = true);
    let faults = |db| faults(&[child("t/", Up), db, app.clone()], 1);

    let [fault] = &faults(stopped("t/db", Stopped))[..] else { panic!("there is one fault") };
    assert_eq!(
        (&*fault.path, fault.is_failure, &*fault.next_step),
        ("t/app", true, "woodward start t/db")
    );

    for state in [Parked, Backoff] {
        let [db, app] = &faults(because("t/db", state, CRASH))[..] else {
            panic!("there are two faults")
        };
        assert_eq!((db.affected.len(), &*app.path, app.is_failure), (0, "t/app", true));
    }
    assert_eq!(faults(child("t/db", Starting)), []);
}

#[test]
fn a_run_that_is_missed_for_a_dependency_is_part_of_its_problem() {
    let mut job = child("t/job", Done);
    let (missed, blamed_dependency) = (Some("missed a run".to_owned()), Some("t/db".to_owned()));
    job.set_job(JobState { missed, blamed_dependency, ..JobState::default() });
    let faults = |db, due_in: u64| {
        let mut job = job.clone();
        job.next = Some(Timestamp(at(0).wall + due_in * 1000));
        faults(&[child("t/", Up), db, job], 1)
    };

    let [fault] = &faults(because("t/db", Parked, CRASH), 600)[..] else {
        panic!("there is one fault")
    };
    assert_eq!(fault.affected, ["t/job"]);
    assert_eq!(faults(because("t/db", Parked, CRASH), DAY)[1].kind.name(), "job_missed");
    assert_eq!(faults(child("t/db", Up), 60), []);
    assert_eq!(faults(child("t/db", Up), DAY)[0].kind.name(), "job_missed");
}

#[test]
fn a_failed_run_is_a_problem_unless_a_dependency_is_or_may_be_its_cause() {
    let paths = |db: ChildState, is_blamed: bool, awaits_check: bool, second| -> Vec<String> {
        let last_run = Some(LastRun::Failed { cause: CRASH });
        let blamed_dependency = is_blamed.then(|| "t/db".to_owned());
        let mut job = child("t/job", Done);
        job.set_job(JobState { last_run, blamed_dependency, awaits_check, ..JobState::default() });

        faults(&[child("t/", Up), db, job], second).into_iter().map(|fault| fault.path).collect()
    };

    assert_eq!(paths(child("t/db", Up), false, true, 5), [""; 0]);
    assert_eq!(paths(child("t/db", Up), false, true, 60), ["t/job"]);
    assert_eq!(paths(because("t/db", Parked, CRASH), true, false, 5), ["t/db"]);
    assert_eq!(paths(because("t/db", Parked, CRASH), false, false, 5), ["t/db", "t/job"]);
    assert_eq!(paths(stopped("t/db", Stopped), true, false, 5), ["t/job"]);
    assert_eq!(paths(child("t/db", Up), true, false, 5), ["t/job"]);
}
