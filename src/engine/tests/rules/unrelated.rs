//! Trouble in one child does not delay an apply or a command that concerns other children.

use crate::play::{ScriptRunner, check, check_apply};

/// Plays the steps, which are separated by commas, and returns their output.
fn play(stage: &mut ScriptRunner, steps: &str) -> String {
    steps.split(", ").for_each(|step| stage.input(step));
    stage.take_output()
}

#[test]
fn requests_succeed_whatever_is_wrong_elsewhere() {
    // The sibling `x` or the supervisor `pay` hangs in a start, waits for readiness, or hangs in a
    // stop.
    let troubles = [
        "x exit 1",
        "x: stop",
        "x: restart",
        "x sick",
        "pay/gate exit 1",
        "pay/gate exit 1, pay/till exit 0",
        "pay: stop",
        "pay: restart, pay/till exit 0, pay/gate exit 0",
    ];
    let requests = [
        ("apply of a, a exit 0, a started", "ask a 5000, start a, reply ok"),
        ("apply of s/b, s/b exit 0, s/b started", "ask s/b 5000, start s/b, reply ok"),
        (
            "apply of pool, p exit 0, p started, q exit 0, q started",
            "ask p 5000, start p, ask q 5000, start q, reply ok",
        ),
        ("apply of more", "start new, reply ok"),
        ("a: restart, a exit 0", "restart a 0, ask a 5000, start a, reply ok"),
        ("a: stop, a exit 0, a: start", "ask a 5000, reply ok, start a, reply ok"),
        ("a: hold, a exit 1, a: release", "reply ok, reply ok, start a"),
        ("job: start, job exit 0", "start job, reply ok"),
        ("job due", "start job"),
    ];

    for order in ["listed", "dependencies"] {
        let tree = format!(
            "supervisor t order={order} contains_failures
             worker t/x key=9 shutdown=infinity
             supervisor t/pay strategy=rest_for_one
             worker t/pay/gate external
             worker t/pay/till shutdown=infinity
             worker t/a
             supervisor t/s
             worker t/s/b
             worker t/p pool=1
             worker t/q pool=1
             worker t/job oneshot job restart=transient"
        );
        for trouble in troubles {
            for (request, expected) in requests {
                let mut stage = ScriptRunner::new(&tree);
                stage.add_plan("a", &tree.replace("t/a", "t/a key=1"));
                stage.add_plan("s/b", &tree.replace("t/s/b", "t/s/b key=1"));
                stage.add_plan("pool", &tree.replace("pool=1", "pool=1 key=1"));
                stage.add_plan("more", &format!("{tree}\nworker t/new"));
                play(&mut stage, &format!("boot, x started, pay/gate ready, {trouble}, at 1000"));

                assert_eq!(
                    play(&mut stage, request),
                    expected,
                    "{order}: {request} after {trouble}"
                );
            }
        }
    }
}

const PAIR: &str = "supervisor t intensity=5 contains_failures
                    worker t/a
                    worker t/b";

#[test]
fn a_slow_stop_blocks_other_children_for_a_second_and_its_own_child_to_the_end() {
    check(
        PAIR,
        "boot => open t, start a, start b, ready t, reply ok
         a: stop => ask a 5000
         a: start =>
         b exit 1 =>
         at 999 =>
         at 1000 => restart b 1, start b
         a exit 0 => reply ok, start a, reply ok",
    );
}

#[test]
fn under_otp_a_slow_stop_blocks_the_supervisor() {
    check(
        &PAIR.replace("contains_failures", ""),
        "boot => open t, start a, start b, ready t, reply ok
         a: stop => ask a 5000
         b exit 1 =>
         at 4000 =>
         a exit 0 => reply ok, restart b 1, start b",
    );
}

#[test]
fn a_boot_that_waits_delays_only_the_later_children() {
    for strategy in ["one_for_one", "rest_for_one"] {
        let tree = |first: &str, last: &str| {
            format!(
                "supervisor t strategy={strategy} contains_failures
                 {first}
                 worker t/a
                 worker t/device external
                 worker t/b
                 {last}"
            )
        };
        check_apply(
            &tree("", ""),
            &[("early", &tree("worker t/e", "")), ("late", &tree("worker t/e", "worker t/l"))],
            "boot => open t, start a, start device
             a: restart only => restart a 0, ask a 5000
             a exit 0 => start a, reply ok
             apply of early => start e, reply ok
             apply of late =>
             at 60000 =>
             device ready => start b, start l, ready t, reply ok, reply ok",
        );
    }
}

#[test]
fn overlapping_operations_survive_the_daemon() {
    let mut stage = ScriptRunner::new(PAIR);
    play(&mut stage, "boot, a: restart, at 1000, b: restart");

    let mut stage = stage.succeed(PAIR);
    stage.take_output();
    assert_eq!(play(&mut stage, "a exit 0, b exit 0"), "start a, start b");
}

#[test]
fn a_routine_restart_waits_only_for_the_other_instances_of_its_pool() {
    let mut stage = ScriptRunner::new(&format!("{PAIR} pool=1 probe\nworker t/c pool=1"));
    for (steps, c_waits) in [
        ("boot, b ready, at 1000", false),
        ("a: restart", false),
        ("b: restart", true),
        ("a exit 0, b exit 0, at 9000", true),
        ("b ready", true),
        ("at 10000", false),
        ("b: restart, b exit 0, b exit 1", true),
        ("b: stop", false),
    ] {
        play(&mut stage, steps);
        let generation = stage.engine.rows()[3].generation;
        assert_eq!(stage.engine.waits_for_pool(stage.now, generation), c_waits, "after {steps}");
    }
}
