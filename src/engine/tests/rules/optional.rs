//! `optional_after` orders starts and stops that happen together, and means nothing else.

use crate::play::{ScriptRunner, check, check_apply};
use woodward_engine::Event;
use woodward_engine::view::State;

const SITE: &str = "supervisor t contains_failures order=dependencies intensity=9
     supervisor t/iocs contains_failures initial_start=retry intensity=9
     worker t/iocs/a probe backoff=0,5000,2,5000,0,9000
     worker t/iocs/b probe
     worker t/archiver optional_after=iocs";

const BOOT: &str = "boot => open t, open iocs, start iocs/a
     iocs/a ready => start iocs/b
     iocs/b ready => ready iocs, start archiver, ready t, reply ok";

#[test]
fn a_service_starts_after_a_group_and_stops_before_it() {
    check(
        SITE,
        &format!("{BOOT}\n t: stop_tree => ask archiver 5000\n archiver exit 0 => ask iocs/b 5000"),
    );
}

#[test]
fn a_service_waits_for_first_attempts_but_not_for_retries() {
    check(
        SITE,
        "boot => open t, open iocs, start iocs/a
         iocs/a exit 1 => start iocs/b, restart iocs/a 1, backoff iocs/a 5000
         at 5000 => start iocs/a
         iocs/b ready => start archiver",
    );
}

#[test]
fn an_attempt_without_a_time_limit_counts_for_a_minute() {
    check(
        SITE,
        "boot => open t, open iocs, start iocs/a\n at 59999 =>\n at 60000 => start archiver",
    );
    check(
        &SITE.replace("t/iocs/a probe", "t/iocs/a probe within=90000"),
        "boot => open t, open iocs, start iocs/a
         at 80000 =>
         iocs/a ready => start iocs/b
         iocs/b ready => ready iocs, start archiver, ready t, reply ok",
    );
}

#[test]
fn a_sibling_that_waits_for_a_stopped_dependency_is_not_waited_for() {
    check(
        "supervisor t order=dependencies
         worker t/db manual
         worker t/api after=db
         worker t/archiver optional_after=api",
        "boot => open t, start archiver, ready t, reply ok",
    );
}

#[test]
fn an_outage_of_the_sibling_neither_delays_nor_excuses_a_restart() {
    check(
        SITE,
        &format!(
            "{BOOT}
             iocs/a: restart => restart iocs/a 0, ask iocs/a 5000
             iocs/a exit 0 => start iocs/a
             archiver exit 1 => restart archiver 1, start archiver
             archiver: restart => restart archiver 0, ask archiver 5000
             archiver exit 0 => start archiver, reply ok"
        ),
    );
}

#[test]
fn one_command_starts_the_stopped_members_of_a_group_first() {
    check(
        "supervisor t order=dependencies
         worker t/archiver optional_after=iocs
         supervisor t/iocs
         worker t/iocs/a probe",
        "boot => open t, open iocs, start iocs/a
         iocs/a ready => ready iocs, start archiver, ready t, reply ok
         iocs/a: stop => ask iocs/a 5000
         iocs/a exit 0 => reply ok
         archiver: stop => ask archiver 5000
         archiver exit 0 => reply ok
         t: start => start iocs/a
         iocs/a ready => start archiver, reply ok",
    );
}

#[test]
fn a_change_of_the_key_restarts_nothing() {
    check_apply(
        SITE,
        &[("without", &SITE.replace("optional_after=iocs", "")), ("with", SITE)],
        &format!("{BOOT}\n apply of without => reply ok\n apply of with => reply ok"),
    );
}

#[test]
fn a_cycle_through_both_keys_is_refused() {
    let tree = "supervisor t order=dependencies\n worker t/a\n worker t/b after=a";
    check_apply(
        tree,
        &[("cycle", &tree.replace("t/a", "t/a optional_after=b"))],
        "boot => open t, start a, start b, ready t, reply ok\n apply of cycle => reply BadSpec",
    );
}

fn chain(length: usize) -> String {
    let links = (1..length).map(|n| format!("worker t/s{n} probe optional_after=s{}\n", n - 1));
    format!("supervisor t order=dependencies\nworker t/s0 probe\n{}", String::from_iter(links))
}

#[test]
fn a_step_of_a_chain_changes_only_the_rows_at_its_head() {
    let mut runner = ScriptRunner::new(&chain(50));
    runner.input("boot");
    let engine = &mut runner.engine;
    engine.take_changed(&mut Vec::new());

    for head in 0..49 {
        let row = engine.find(&format!("t/s{head}")).and_then(|path| engine.row(path)).unwrap();
        assert_eq!(row.state, State::Starting);
        engine.handle(runner.now, Event::Ready { generation: row.generation }, &mut Vec::new());

        let mut changed = Vec::new();
        engine.take_changed(&mut changed);
        assert!(changed.len() <= 4, "{} rows have changed", changed.len());
    }
}

#[test]
fn a_round_of_an_apply_changes_only_the_rows_that_it_restarts() {
    let mut runner = ScriptRunner::new(&chain(50));
    runner.add_plan("new", &chain(50).replace(" probe", " probe key=1"));
    runner.input("boot");
    for n in 0..50 {
        runner.input(&format!("s{n} ready"));
    }
    runner.input("apply of new");

    for n in 0..50 {
        runner.engine.take_changed(&mut Vec::new());
        runner.input(&format!("s{n} exit 0"));
        runner.input(&format!("s{n} ready"));

        // The first round gives all children their new specification.
        let mut changed = Vec::new();
        runner.engine.take_changed(&mut changed);
        assert!(n == 0 || changed.len() <= 4, "{} rows have changed", changed.len());
    }
    assert!(!runner.engine.is_applying());
}

#[test]
fn the_stop_of_a_chain_looks_through_a_link_that_is_down() {
    check(
        &chain(4),
        "boot => open t, start s0
         s0 ready => start s1
         s1 ready => start s2
         s2 ready => start s3
         s3 ready => ready t, reply ok
         s2: stop => ask s2 5000
         s2 exit 0 => reply ok
         t: stop_tree => ask s3 5000
         s3 exit 0 => ask s1 5000
         s1 exit 0 => ask s0 5000",
    );
}

#[test]
fn the_rest_of_a_chain_does_not_wait_for_a_link_that_was_stopped() {
    check(
        &chain(5),
        "boot => open t, start s0
         s2: stop => reply ok
         s0 ready => start s1, start s3
         s3 ready => start s4",
    );
}
