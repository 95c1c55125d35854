//! Tests the judge on synthetic records, with a virtual clock.

use woodward_host::record::state::{Cause, Delayed, Local};

use super::*;

const CRASH: Cause = Cause::Exited { code: 1 };

fn child(path: &str, state: State, generation: u64, entered: u64) -> ChildState {
    ChildState {
        generation,
        local: Some(Local::since(Time(entered))),
        ..ChildState::new(path, Kind::Service, state)
    }
}

fn after(cause: Cause, mut child: ChildState) -> ChildState {
    child.set_cause(Some(cause));
    child
}

/// Returns the judge of a request for `top`, which was made when the highest generation was 1.
fn judge(top: &str, retries: Retries, phase: Phase) -> Judge {
    let goal = Goal::all_up(top, Uptimes::new(Proof::Trial, []), retries);
    Judge::new(Goal { last_generation: Some(1), grace: Duration::ZERO, ..goal }, phase)
}

/// Returns the verdict on these children of the running supervisor `t`, in words.
fn look(judge: &mut Judge, now: u64, children: &[&ChildState]) -> String {
    let root = ChildState::new("t", Kind::Supervisor, State::Up);
    let records = std::iter::once(&root).chain(children.iter().copied()).map(Cow::Borrowed);

    match judge.assess(records, Moment { monotonic: Time(now), wall: now }) {
        Verdict::Met => "met".to_owned(),
        Verdict::Pending { awaited, deadline: Some(at) } => format!("{awaited}, until {}", at.0),
        Verdict::Pending { awaited, deadline: None } => awaited.to_string(),
        Verdict::Failed(unmet) => format!("failed: {}", unmet.describe("")),
    }
}

#[test]
fn a_second_restart_makes_the_first_wait_for_the_new_process() {
    let mut judge = judge("t/a", Retries::None, Phase::Started("t/a".to_owned()));
    let restarted = |child| after(Cause::Restarted { operator: None }, child);
    assert_eq!(
        look(&mut judge, 0, &[&child("t/a", State::Up, 2, 0)]),
        "t/a to stay up for 1s, until 1000"
    );
    assert_eq!(
        look(&mut judge, 1000, &[&restarted(child("t/a", State::Stopping, 2, 5))]),
        "t/a to stop"
    );

    let again = restarted(child("t/a", State::Up, 3, 2000));
    assert_eq!(look(&mut judge, 2999, &[&again]), "t/a to stay up for 1s, until 3000");
    assert_eq!(look(&mut judge, 3000, &[&again]), "met");
}

#[test]
fn a_short_run_fails_whichever_later_records_are_skipped() {
    let between = [(State::Stopping, 2), (State::Backoff, 2), (State::Starting, 3)];
    for seen in 0..1 << between.len() {
        let mut judge = judge("t", Retries::None, Phase::CarriedOut);
        look(&mut judge, 0, &[&child("t/a", State::Up, 2, 0)]);
        for (_, &(state, generation)) in
            between.iter().enumerate().filter(|(at, _)| (seen >> at) & 1 == 1)
        {
            assert_ne!(
                look(&mut judge, 500, &[&after(CRASH, child("t/a", state, generation, 500))]),
                "met"
            );
        }

        let verdict = look(&mut judge, 5000, &[&after(CRASH, child("t/a", State::Up, 3, 600))]);
        assert_eq!(verdict, "failed: t/a did not stay up for 1s (exit 1)");
    }
}

#[test]
fn an_endless_crash_loop_fails_although_retries_are_awaited() {
    let mut judge = judge("t", Retries::WithinLimits, Phase::CarriedOut);
    let fails = |run: &u64| {
        let record = after(CRASH, child("t/a", State::Up, run + 2, run * 100));
        look(&mut judge, run * 100, &[&record]).starts_with("failed")
    };
    assert_eq!((0..100).find(fails), Some(MAX_SHORT_RUNS.into()));
}

#[test]
fn workers_that_exit_regularly_need_not_be_old_at_the_same_time() {
    let mut judge = judge("t", Retries::None, Phase::CarriedOut);
    let second = child("t/b", State::Up, 3, 800);
    assert_eq!(
        look(&mut judge, 800, &[&child("t/a", State::Up, 2, 0), &second]),
        "t/b to stay up for 1s, until 1800"
    );

    let renewed = after(Cause::Exited { code: 0 }, child("t/a", State::Up, 4, 1500));
    assert_eq!(look(&mut judge, 1800, &[&renewed, &second]), "met");
}

#[test]
fn a_child_that_is_not_affected_neither_delays_nor_fails_a_request() {
    for state in
        [State::Waiting, State::Starting, State::Up, State::Backoff, State::Stopped, State::Parked]
    {
        for phase in [Phase::Unanswered, Phase::CarriedOut] {
            let children =
                [&after(CRASH, child("t/other", state, 9, 999)), &child("t/a", State::Up, 2, 0)];
            assert_eq!(
                look(&mut judge("t/a", Retries::None, phase), 1000, &children),
                "met",
                "{state:?}"
            );
        }
    }
}

#[test]
fn a_parked_dependency_is_awaited_only_if_its_retry_comes_in_time() {
    let mut db = child("t/db", State::Parked, 1, 0);
    db.next = Some(Timestamp(5000));
    let mut web = child("t/web", State::Waiting, 0, 0);
    web.waits_for = Some("t/db".to_owned());

    let until =
        |end| look(&mut judge("t/web", Retries::Until(end), Phase::Requested), 0, &[&db, &web]);
    assert_eq!(until(4999), "failed: t/web cannot start because t/db is parked");
    assert_eq!(until(5000), "t/db to become ready");
}

#[test]
fn a_child_that_waits_for_a_busy_instance_names_that_as_the_reason() {
    let mut worker = child("t/worker", State::Up, 1, 0);
    worker.is_busy = true;
    worker.delayed =
        Some(Box::new(Delayed { operation: "an apply".to_owned(), until: "04:00".to_owned() }));
    let mut web = child("t/web", State::Waiting, 0, 0);
    web.waits_for = Some("t/worker".to_owned());

    let verdict = look(&mut judge("t/web", Retries::None, Phase::Switching), 0, &[&worker, &web]);
    assert_eq!(verdict, "t/worker, which is busy, delaying an apply");
}

#[test]
fn a_process_of_the_previous_configuration_is_no_success() {
    let mut judge = judge("t", Retries::None, Phase::Switching);
    judge.goal.affected.children.insert("t/a".to_owned(), Some(1));
    let old = child("t/a", State::Up, 1, 0);
    assert_eq!(look(&mut judge, 9000, &[&old]), "the operation to finish");

    judge.phase = Phase::CarriedOut;
    assert_eq!(
        look(&mut judge, 9000, &[&old]),
        "failed: t/a still runs the previous configuration"
    );
}

#[test]
fn a_stop_waits_only_for_the_generation_that_it_found() {
    let mut judge =
        Judge::new(Goal::stop("t/a", &[child("t/a", State::Up, 2, 0)]), Phase::CarriedOut);
    assert_ne!(look(&mut judge, 1, &[&child("t/a", State::Stopping, 2, 1)]), "met");
    assert_eq!(look(&mut judge, 2, &[&child("t/a", State::Starting, 3, 2)]), "met");
}

#[test]
fn a_crash_after_a_long_run_fails_a_request_that_is_still_waiting() {
    for (retries, expected) in [
        (Retries::None, "failed: t/a crashed after its start (exit 1)"),
        (Retries::WithinLimits, "met"),
    ] {
        let mut judge = judge("t", retries, Phase::CarriedOut);
        look(
            &mut judge,
            0,
            &[&child("t/a", State::Up, 2, 0), &child("t/b", State::Starting, 3, 0)],
        );

        let restarted = after(CRASH, child("t/a", State::Up, 4, 6000));
        assert_eq!(
            look(&mut judge, 9000, &[&restarted, &child("t/b", State::Up, 3, 7000)]),
            expected
        );
    }
}

#[test]
fn a_failure_that_a_dependency_excuses_fails_no_request() {
    for restarted_at in [500, 6000] {
        let mut judge = judge("t", Retries::None, Phase::CarriedOut);
        look(
            &mut judge,
            0,
            &[&child("t/a", State::Up, 2, 0), &child("t/b", State::Starting, 3, 0)],
        );

        let mut restarted =
            after(Cause::Unhealthy { detail: None }, child("t/a", State::Up, 4, restarted_at));
        restarted.local_mut().is_excused = true;
        assert_eq!(look(&mut judge, 9000, &[&restarted, &child("t/b", State::Up, 3, 7000)]), "met");
    }
}
