//! The rules for applying a new plan. Workers with the same `key` count as unchanged.

use crate::play::check_apply;
use woodward_engine::Outlook;

const THREE: &str = "supervisor t
     worker t/a
     worker t/b
     worker t/c";

// ---------------------------------------------------------------------- unchanged, removed and new
// children

#[test]
fn an_equal_plan_changes_nothing() {
    check_apply(
        THREE,
        &[("same", THREE)],
        "boot => open t, start a, start b, start c, ready t, reply ok
         apply of same => reply ok",
    );
}

#[test]
fn a_changed_key_restarts_only_that_child() {
    check_apply(
        THREE,
        &[("new", "supervisor t\n worker t/a\n worker t/b key=1\n worker t/c")],
        "boot => open t, start a, start b, start c, ready t, reply ok
         apply of new => ask b 5000
         b exit 0 => start b
         b started => reply ok",
    );
}

#[test]
fn changed_supervision_settings_apply_without_a_restart() {
    check_apply(
        THREE,
        &[(
            "new",
            "supervisor t strategy=one_for_all intensity=9 period=7 exhausted=park
             worker t/a restart=transient shutdown=77
             worker t/b within=5 probe limit=3,9,park
             worker t/c backoff=0,1000,2,5000,0,9000",
        )],
        "boot => open t, start a, start b, start c, ready t, reply ok
         apply of new => reply ok
         c exit 1 => restart c 1, backoff c 1000, ask b 5000
         b exit 0 => ask a 77
         a exit 0 =>
         at 1000 => start a, start b
         b ready => start c",
    );
}

#[test]
fn removed_children_stop_in_reverse_and_new_ones_start_in_order() {
    check_apply(
        THREE,
        &[("new", "supervisor t\n worker t/x\n worker t/b\n worker t/y")],
        "boot => open t, start a, start b, start c, ready t, reply ok
         apply of new => ask c 5000
         c exit 0 => ask a 5000
         a exit 0 => start x, start y, reply ok
         t: stop_tree => ask y 5000
         y exit 0 => ask b 5000
         b exit 0 => ask x 5000
         x exit 0 => close t, reply ok, ended Stopped",
    );
}

#[test]
fn a_renamed_child_is_removed_and_added() {
    let stage = check_apply(
        THREE,
        &[("new", "supervisor t\n worker t/a\n worker t/d\n worker t/c")],
        "boot => open t, start a, start b, start c, ready t, reply ok
         b: hold => reply ok
         apply of new => ask b 5000
         b exit 0 => start d, reply ok
         at 1 =>",
    );
    assert_eq!(stage.engine.find("t/b"), None);
}

#[test]
fn a_worker_that_becomes_a_supervisor_is_replaced() {
    check_apply(
        THREE,
        &[("new", "supervisor t\n worker t/a\n supervisor t/b\n worker t/b/x\n worker t/c")],
        "boot => open t, start a, start b, start c, ready t, reply ok
         apply of new => ask b 5000
         b exit 0 => open b, start b/x, ready b, reply ok",
    );
}

#[test]
fn reordering_restarts_nothing_but_changes_the_stop_order() {
    check_apply(
        THREE,
        &[("new", "supervisor t\n worker t/c\n worker t/b\n worker t/a")],
        "boot => open t, start a, start b, start c, ready t, reply ok
         apply of new => reply ok
         t: stop_tree => ask a 5000
         a exit 0 => ask b 5000
         b exit 0 => ask c 5000
         c exit 0 => close t, reply ok, ended Stopped",
    );
}

#[test]
fn stops_follow_the_old_order_and_starts_follow_the_new() {
    check_apply(
        THREE,
        &[(
            "new",
            "supervisor t strategy=one_for_all\n worker t/c key=7\n worker t/b\n worker t/a",
        )],
        "boot => open t, start a, start b, start c, ready t, reply ok
         apply of new => ask c 5000
         c exit 0 => ask b 5000
         b exit 0 => ask a 5000
         a exit 0 => start c
         c started => start b, start a, reply ok",
    );
}

#[test]
fn removing_a_nested_child_keeps_its_supervisor_running() {
    check_apply(
        "supervisor t\n supervisor t/s\n worker t/s/a\n worker t/s/b\n worker t/z",
        &[("new", "supervisor t\n supervisor t/s\n worker t/s/b\n worker t/z")],
        "boot => open t, open s, start s/a, start s/b, ready s, start z, ready t, reply ok
         apply of new => ask s/a 5000
         s/a exit 0 => reply ok",
    );
}

#[test]
fn a_removed_supervisor_stops_with_all_its_children() {
    let stage = check_apply(
        "supervisor t\n supervisor t/s\n worker t/s/a\n worker t/s/b\n worker t/z",
        &[("new", "supervisor t\n worker t/z")],
        "boot => open t, open s, start s/a, start s/b, ready s, start z, ready t, reply ok
         apply of new => ask s/b 5000
         s/b exit 0 => ask s/a 5000
         s/a exit 0 => close s, reply ok
         at 1 =>
         z: restart => restart z 0, ask z 5000",
    );
    assert_eq!((stage.engine.find("t/s"), stage.engine.find("t/s/a")), (None, None));
}

#[test]
fn a_new_child_of_a_stopped_supervisor_waits_for_it() {
    check_apply(
        "supervisor t\n supervisor t/s\n worker t/s/a",
        &[("new", "supervisor t\n supervisor t/s\n worker t/s/b")],
        "boot => open t, open s, start s/a, ready s, ready t, reply ok
         s: stop => ask s/a 5000
         s/a exit 0 => close s, reply ok
         apply of new => reply ok
         s: start => open s, start s/b, ready s, reply ok",
    );
}

// ---------------------------------------------------------------------- restart groups

#[test]
fn a_changed_child_restarts_with_its_group_under_the_new_plan() {
    check_apply(
        "supervisor t\n worker t/a\n worker t/b\n worker t/c",
        &[(
            "new",
            "supervisor t strategy=rest_for_one\n worker t/b key=1\n worker t/a\n worker t/c",
        )],
        "boot => open t, start a, start b, start c, ready t, reply ok
         apply of new => ask c 5000
         c exit 0 => ask b 5000
         b exit 0 => ask a 5000
         a exit 0 => start b
         b started => start a, start c, reply ok",
    );
}

#[test]
fn a_changed_child_restarts_with_its_dependents_under_the_new_plan() {
    check_apply(
        "supervisor t strategy=rest_for_one order=dependencies\n worker t/a\n worker t/b\n worker t/c after=a",
        &[(
            "new",
            "supervisor t strategy=rest_for_one order=dependencies
             worker t/a key=1
             worker t/b after=a
             worker t/c",
        )],
        "boot => open t, start a, start b, start c, ready t, reply ok
         apply of new => ask b 5000, ask a 5000
         b exit 0 =>
         a exit 0 => start a, reply ok
         a started => start b",
    );
}

#[test]
fn restarts_by_an_apply_are_not_counted() {
    check_apply(
        "supervisor t intensity=0\n worker t/a",
        &[
            ("one", "supervisor t intensity=0\n worker t/a key=1"),
            ("two", "supervisor t intensity=0\n worker t/a"),
        ],
        "boot => open t, start a, ready t, reply ok
         apply of one => ask a 5000
         a exit 0 => start a
         a started => reply ok
         apply of two => ask a 5000
         a exit 0 => start a, reply ok",
    );
}

#[test]
fn restart_windows_are_kept_and_checked_against_the_new_limit() {
    check_apply(
        "supervisor t intensity=5 period=100\n worker t/a\n worker t/b",
        &[("new", "supervisor t intensity=1 period=100\n worker t/a\n worker t/b")],
        "boot => open t, start a, start b, ready t, reply ok
         a exit 1 => restart a 1, start a
         a exit 1 => restart a 2, start a
         apply of new => reply ok
         b exit 1 => limit b, ask a 5000
         a exit 0 => close t, ended GaveUp",
    );
}

// ---------------------------------------------------------------------- stopped, parked and
// pending children

#[test]
fn an_apply_handles_a_child_already_deleted_through_the_api() {
    check_apply(
        THREE,
        &[("new", "supervisor t\n worker t/a\n worker t/e")],
        "boot => open t, start a, start b, start c, ready t, reply ok
         t: terminate_child c => ask c 5000
         c exit 0 => reply ok
         t: delete_child c => reply ok
         apply of new => ask b 5000
         b exit 0 => start e, reply ok",
    );
}

#[test]
fn a_child_deleted_through_the_api_returns_when_its_supervisor_restarts() {
    check_apply(
        "supervisor t\n supervisor t/s\n worker t/s/a\n worker t/s/b",
        &[("new", "supervisor t\n supervisor t/s\n worker t/s/a key=1\n worker t/s/b")],
        "boot => open t, open s, start s/a, start s/b, ready s, ready t, reply ok
         s: terminate_child b => ask s/b 5000
         s/b exit 0 => reply ok
         s: delete_child b => reply ok
         apply of new => ask s/a 5000
         s/a exit 0 => start s/a
         s/a started => reply ok
         s: restart => restart s 0, ask s/a 5000
         s/a exit 0 => close s, open s, start s/a
         s/a started => start s/b, ready s, reply ok",
    );
}

#[test]
fn stopped_and_held_children_get_the_new_specification_without_a_restart() {
    check_apply(
        THREE,
        &[(
            "new",
            "supervisor t strategy=one_for_all\n worker t/a key=1\n worker t/b key=2\n worker t/c",
        )],
        "boot => open t, start a, start b, start c, ready t, reply ok
         a: stop => ask a 5000
         a exit 0 => reply ok
         b: hold => reply ok
         apply of new => reply ok
         a: start => start a
         a started => reply ok
         b: release => reply ok
         apply of new => ask c 5000
         c exit 0 => ask b 5000
         b exit 0 => ask a 5000
         a exit 0 => start a
         a started => start b
         b started => start c, reply ok",
    );
}

#[test]
fn a_parked_child_starts_only_if_it_has_changed() {
    check_apply(
        "supervisor t\n worker t/a limit=0,10,park\n worker t/b",
        &[
            ("same", "supervisor t\n worker t/a limit=0,10,park\n worker t/b"),
            ("new", "supervisor t\n worker t/a key=1 limit=0,10,park\n worker t/b"),
        ],
        "boot => open t, start a, start b, ready t, reply ok
         a exit 1 => limit a, parked a
         apply of same => reply ok
         apply of new => start a
         a started => reply ok",
    );
}

#[test]
fn a_pending_child_keeps_its_delay_and_a_changed_one_starts_at_once() {
    check_apply(
        "supervisor t intensity=9\n worker t/a backoff=0,1000,2,9000,0,9000\n worker t/b backoff=0,1000,2,9000,0,9000",
        &[(
            "new",
            "supervisor t intensity=9
             worker t/a key=1 backoff=0,1000,2,9000,0,9000
             worker t/b backoff=0,1000,2,9000,0,9000",
        )],
        "boot => open t, start a, start b, ready t, reply ok
         a exit 1 => restart a 1, backoff a 1000
         b exit 1 => restart b 2, backoff b 1000
         apply of new => start a
         a started => reply ok
         at 1000 => start b
         a exit 1 => restart a 3, backoff a 2000",
    );
}

#[test]
fn siblings_start_when_the_pending_child_they_wait_for_is_removed() {
    check_apply(
        "supervisor t strategy=rest_for_one intensity=9\n worker t/a backoff=0,1000,2,9000,0,9000\n worker t/b",
        &[("new", "supervisor t strategy=rest_for_one intensity=9\n worker t/b")],
        "boot => open t, start a, start b, ready t, reply ok
         a exit 1 => restart a 1, backoff a 1000, ask b 5000
         b exit 0 =>
         apply of new => start b, reply ok
         at 1000 =>",
    );
}

#[test]
fn a_finished_oneshot_runs_again_if_it_has_changed() {
    check_apply(
        "supervisor t\n worker t/a oneshot restart=transient\n worker t/b",
        &[("new", "supervisor t\n worker t/a oneshot restart=transient key=1\n worker t/b")],
        "boot => open t, start a
         a exit 0 => start b, ready t, reply ok
         apply of new => start a
         a started => reply ok
         a exit 0 =>",
    );
}

#[test]
fn an_apply_does_not_restart_a_running_temporary_child() {
    check_apply(
        "supervisor t\n worker t/a restart=temporary\n worker t/b",
        &[("new", "supervisor t\n worker t/a restart=temporary key=1\n worker t/b")],
        "boot => open t, start a, start b, ready t, reply ok
         apply of new => reply ok
         a exit 0 =>",
    );
}

// ---------------------------------------------------------------------- pools

const POOL: &str = "supervisor t\n supervisor t/p strategy=simple_one_for_one\n worker t/p/x";

#[test]
fn instances_keep_running_when_their_key_is_unchanged() {
    check_apply(
        POOL,
        &[(
            "new",
            "supervisor t\n supervisor t/p strategy=simple_one_for_one intensity=7\n worker t/p/x shutdown=77",
        )],
        "boot => open t, open p, ready p, ready t, reply ok
         p: start_instance => start p/x#1, reply ok
         apply of new => reply ok
         p: stop => ask p/x#1 77
         p/x#1 exit 0 => close p, reply ok",
    );
}

#[test]
fn instances_of_a_changed_template_restart_one_after_the_other() {
    check_apply(
        POOL,
        &[(
            "new",
            "supervisor t\n supervisor t/p strategy=simple_one_for_one\n worker t/p/x key=1",
        )],
        "boot => open t, open p, ready p, ready t, reply ok
         p: start_instance => start p/x#1, reply ok
         p: start_instance => start p/x#2, reply ok
         apply of new => ask p/x#1 5000
         p/x#1 exit 0 => start p/x#1
         p/x#1 started => ask p/x#2 5000
         p/x#2 exit 0 => start p/x#2
         p/x#2 started => reply ok",
    );
}

#[test]
fn an_instance_with_its_own_key_gets_the_mapped_key() {
    check_apply(
        POOL,
        &[
            (
                "one",
                "supervisor t\n supervisor t/p strategy=simple_one_for_one\n worker t/p/x keys 5>6",
            ),
            (
                "two",
                "supervisor t\n supervisor t/p strategy=simple_one_for_one\n worker t/p/x keys 7>7",
            ),
        ],
        "boot => open t, open p, ready p, ready t, reply ok
         p: start_instance 5 => start p/x#1
         p/x#1 started => reply ok
         apply of two => reply ok
         apply of one => ask p/x#1 5000
         p/x#1 exit 0 => start p/x#1
         p/x#1 started => reply ok",
    );
}

#[test]
fn a_pool_that_becomes_a_list_loses_its_instances() {
    check_apply(
        POOL,
        &[("new", "supervisor t\n supervisor t/p\n worker t/p/x\n worker t/p/y")],
        "boot => open t, open p, ready p, ready t, reply ok
         p: start_instance => start p/x#1, reply ok
         apply of new => ask p/x#1 5000
         p/x#1 exit 0 => start p/x, start p/y, reply ok",
    );
}

// ---------------------------------------------------------------------- during another operation

#[test]
fn an_apply_waits_while_a_child_is_stopping() {
    check_apply(
        THREE,
        &[("new", "supervisor t\n worker t/a\n worker t/b key=1\n worker t/c")],
        "boot => open t, start a, start b, start c, ready t, reply ok
         a: restart => restart a 0, ask a 5000
         apply of new =>
         a exit 0 => start a, reply ok, ask b 5000
         b exit 0 => start b
         b started => reply ok",
    );
}

#[test]
fn an_apply_replaces_a_child_that_is_not_ready_yet() {
    check_apply(
        "supervisor t\n worker t/a probe\n worker t/b",
        &[("new", "supervisor t\n worker t/a key=1\n worker t/b")],
        "boot => open t, start a
         apply of new => ask a 5000
         a exit 0 => start a
         a started => start b, ready t, reply ok, reply ok",
    );
}

#[test]
fn a_later_apply_replaces_one_that_is_still_queued() {
    check_apply(
        THREE,
        &[
            ("one", "supervisor t\n worker t/a key=1\n worker t/b key=1\n worker t/x"),
            ("two", "supervisor t\n worker t/a\n worker t/b key=2\n worker t/c"),
            ("three", "supervisor t\n worker t/a\n worker t/b key=3\n worker t/c"),
        ],
        "boot => open t, start a, start b, start c, ready t, reply ok
         apply of one => ask c 5000
         apply of two => reply Overtaken
         apply of three => reply Overtaken
         c exit 0 => ask b 5000
         b exit 0 => ask a 5000
         a exit 0 => start a
         a started => start b
         b started => start x, ask x 5000
         x exit 0 => ask b 5000
         b exit 0 => ask a 5000
         a exit 0 => start a, start b
         b started => start c, reply ok",
    );
}

#[test]
fn a_second_apply_cancels_stops_that_have_not_begun() {
    let tree = "supervisor t order=dependencies strategy=rest_for_one\n worker t/a\n worker t/b after=a\n worker t/c";
    check_apply(
        tree,
        &[
            (
                "one",
                "supervisor t order=dependencies strategy=rest_for_one
                 worker t/a key=1\n worker t/b after=a\n worker t/c",
            ),
            ("two", tree),
        ],
        "boot => open t, start a, start c, start b, ready t, reply ok
         apply of one => ask b 5000
         apply of two => reply Overtaken
         b exit 0 => start b, reply ok",
    );
}

#[test]
fn stopping_the_tree_interrupts_an_apply() {
    check_apply(
        THREE,
        &[("new", "supervisor t\n worker t/a\n worker t/b key=1\n worker t/c\n worker t/d")],
        "boot => open t, start a, start b, start c, ready t, reply ok
         apply of new => ask b 5000
         t: stop_tree => ask c 5000, reply Overtaken
         b exit 0 =>
         c exit 0 => ask a 5000
         a exit 0 => close t, reply ok, ended Stopped
         t: start => open t, start a, start b
         b started => start c, start d, ready t, reply ok",
    );
}

#[test]
fn an_apply_can_switch_between_listed_and_dependency_order() {
    check_apply(
        THREE,
        &[
            (
                "deps",
                "supervisor t order=dependencies\n worker t/a\n worker t/b after=c key=1\n worker t/c",
            ),
            ("list", "supervisor t\n worker t/a\n worker t/b\n worker t/c"),
        ],
        "boot => open t, start a, start b, start c, ready t, reply ok
         apply of deps => ask b 5000
         b exit 0 => start b, reply ok
         b started =>
         apply of list => ask b 5000
         b exit 0 => start b, reply ok
         t: stop_tree => ask c 5000",
    );
}

#[test]
fn an_unknown_tree_or_an_invalid_plan_is_refused() {
    check_apply(
        THREE,
        &[("broken", "supervisor t\n worker t/a after=nobody"), ("good", THREE)],
        "apply of good => reply NotFound
         boot => open t, start a, start b, start c, ready t, reply ok
         apply of broken => reply BadSpec",
    );
}

#[test]
fn an_adopted_child_with_an_outdated_key_restarts() {
    check_apply(
        "supervisor t strategy=rest_for_one\n worker t/a key=1\n worker t/b\n worker t/c",
        &[],
        "found a=ready:1 b=ready:9 c=ready => open t, adopted a, adopted b, adopted c, ready t, ask c 5000
         c exit 0 => ask b 5000
         b exit 0 => start b, start c",
    );
}

// ---------------------------------------------------------------------- preview

#[test]
fn the_preview_lists_the_effect_on_every_path() {
    let stage = check_apply(
        "supervisor t strategy=rest_for_one
         worker t/a\n worker t/b\n supervisor t/s\n worker t/s/x\n worker t/s/y\n worker t/z",
        &[(
            "new",
            "supervisor t strategy=rest_for_one
             worker t/a\n worker t/b key=1\n supervisor t/s\n worker t/s/x\n worker t/s/w\n worker t/new",
        )],
        "boot => open t, start a, start b, open s, start s/x, start s/y, ready s, start z, ready t, reply ok",
    );
    let foreseen = stage.preview("new");
    let with_b = || Outlook::Restarts(Some("t/b".into()));
    let expected = [
        ("t", Outlook::Stays),
        ("t/a", Outlook::Stays),
        ("t/b", Outlook::Restarts(None)),
        ("t/s", with_b()),
        ("t/s/x", with_b()),
        ("t/s/y", Outlook::Stops),
        ("t/s/w", Outlook::Starts),
        ("t/new", Outlook::Starts),
        ("t/z", Outlook::Stops),
    ];
    let foreseen: Vec<(&str, Outlook)> =
        foreseen.iter().map(|p| (&*p.path, p.what.clone())).collect();
    assert_eq!(foreseen, expected);
}

// ---------------------------------------------------------------------- rolling restarts

const WEB: &str = "supervisor t
     worker t/a pool=1 probe
     worker t/b pool=1 probe
     worker t/z";

#[test]
fn pool_instances_restart_one_at_a_time() {
    for order in ["listed", "dependencies"] {
        let tree = WEB.replace("supervisor t", &format!("supervisor t order={order}"));
        let new = tree.replace("pool=1", "pool=1 key=7").replace("worker t/z", "worker t/y");
        let boot = match order {
            "listed" => {
                "boot => open t, start a\n a ready => start b\n b ready => start z, ready t, reply ok"
            }
            _ => {
                "boot => open t, start a, start b, start z\n a ready =>\n b ready => ready t, reply ok"
            }
        };
        check_apply(
            &tree,
            &[("new", &new)],
            &format!(
                "{boot}
                 apply of new => ask z 5000
                 z exit 0 => start y, ask a 5000
                 a exit 0 => start a
                 a started =>
                 a ready => ask b 5000
                 b exit 0 => start b
                 b ready => reply ok"
            ),
        );
    }
}

#[test]
fn a_rolling_restart_halts_when_a_new_instance_fails() {
    check_apply(
        &WEB.replace("supervisor t", "supervisor t intensity=9"),
        &[
            (
                "bad",
                &WEB.replace("supervisor t", "supervisor t intensity=9")
                    .replace("pool=1", "pool=1 key=7"),
            ),
            (
                "good",
                &WEB.replace("supervisor t", "supervisor t intensity=9")
                    .replace("pool=1", "pool=1 key=8"),
            ),
        ],
        "boot => open t, start a
         a ready => start b
         b ready => start z, ready t, reply ok
         apply of bad => ask a 5000
         a exit 0 => start a
         a failed => parked a, reply ok
         apply of good => start a
         a ready => ask b 5000
         b exit 0 => start b
         b ready => reply ok",
    );
}

#[test]
fn a_halted_rolling_restart_waits_for_the_files_of_a_retry() {
    check_apply(
        WEB,
        &[("new", &WEB.replace("pool=1", "pool=1 key=7"))],
        "boot => open t, start a
         a ready => start b
         b ready => start z, ready t, reply ok
         apply of new => ask a 5000
         a exit 0 => start a
         a failed => parked a, reply ok
         a: start => start a
         a retried =>
         a started =>
         a ready => reply ok
         at 60000 =>
         a confirmed => ask b 5000
         b exit 0 => start b",
    );
}

#[test]
fn stopping_the_failed_instance_leaves_a_rolling_restart_halted() {
    let plans = [7, 8].map(|key| WEB.replace("pool=1", &format!("pool=1 key={key}")));
    let halted = "boot => open t, start a
         a ready => start b
         b ready => start z, ready t, reply ok
         apply of new => ask a 5000
         a exit 0 => start a
         a failed => parked a, reply ok
         a: stop => reply ok
         at 60000 =>
         apply of new => reply ok";

    // It continues when the instance comes up, and another release is not held up.
    for sequel in [
        "a: start => start a
         a ready => reply ok, ask b 5000",
        "apply of other => ask b 5000",
    ] {
        let script = format!("{halted}\n{sequel}");
        check_apply(WEB, &[("new", &plans[0]), ("other", &plans[1])], &script);
    }
}

#[test]
fn a_one_for_all_pool_restarts_all_instances_together() {
    check_apply(
        &WEB.replace("supervisor t", "supervisor t strategy=one_for_all"),
        &[(
            "new",
            &WEB.replace("supervisor t", "supervisor t strategy=one_for_all")
                .replace("pool=1", "pool=1 key=7"),
        )],
        "boot => open t, start a
         a ready => start b
         b ready => start z, ready t, reply ok
         apply of new => ask z 5000
         z exit 0 => ask b 5000
         b exit 0 => ask a 5000
         a exit 0 => start a",
    );
}

// ---------------------------------------------------------------------- manual children

#[test]
fn a_manual_child_stays_down_until_it_is_started() {
    let plan = "supervisor t strategy=one_for_all intensity=9
         worker t/a
         worker t/m manual
         supervisor t/s manual
         worker t/s/x";
    let stage = check_apply(
        plan,
        &[("auto", &plan.replace(" manual", "")), ("more", &format!("{plan}\n worker t/n manual"))],
        "boot => open t, start a, ready t, reply ok
         a exit 1 => restart a 1, start a
         t: start => reply ok
         apply of more => reply ok
         m: start => start m, reply ok
         m exit 1 => restart m 2, ask a 5000
         a exit 0 => start a, start m
         apply of auto => open s, start s/x, ready s, reply ok",
    );
    assert!(!stage.engine.rows().iter().any(|row| row.manual));
}

// ---------------------------------------------------------------------- a failed apply

#[test]
fn a_start_that_fails_after_an_apply_is_parked_even_if_it_is_essential() {
    let tree = "supervisor t intensity=0\n worker t/a essential\n worker t/b";
    check_apply(
        tree,
        &[("bad", &tree.replace("essential", "essential key=1")), ("old", tree)],
        "boot => open t, start a, start b, ready t, reply ok
         apply of bad => ask a 5000
         a exit 0 => start a
         a failed => parked a, reply ok
         apply of old => start a, reply ok",
    );
}

#[test]
fn a_trial_ends_when_the_service_has_been_ready_for_ten_seconds() {
    let tree = "supervisor t intensity=1 period=100\n worker t/a\n worker t/b";
    let applied = "boot => open t, start a, start b, ready t, reply ok
         apply of new => ask a 5000
         a exit 0 => start a
         a started => reply ok";
    for rest in [
        "at 500 =>\n a exit 1 => parked a",
        "at 5000 =>\n a exit 1 => restart a 1, start a\n a exit 1 => limit a, parked a\n b exit 1 => restart b 1, start b",
        "at 20000 =>\n a exit 1 => restart a 1, start a\n a exit 1 => limit a, ask b 5000",
    ] {
        check_apply(
            tree,
            &[("new", &tree.replace("t/a", "t/a key=1"))],
            &format!("{applied}\n{rest}"),
        );
    }
}

#[test]
fn a_pool_is_not_stopped_while_the_one_shot_it_needs_runs_or_has_failed() {
    let tree = "supervisor t order=dependencies
         worker t/m oneshot restart=temporary key=1
         worker t/a pool=1 after=m key=1
         worker t/b pool=1 after=m key=1";
    check_apply(
        tree,
        &[("new", &tree.replace("key=1", "key=2"))],
        "boot => open t, start m
         m started =>
         m exit 0 => start a, start b
         a started =>
         b started => ready t, reply ok
         apply of new => start m
         m started =>
         m exit 1 => parked m, reply ok",
    );
}

#[test]
fn a_changed_parked_child_starts_although_its_supervisor_restarts_with_a_sibling() {
    let tree = "supervisor t strategy=one_for_all
                supervisor t/s
                worker t/s/a limit=0,600,park
                worker t/b";
    check_apply(
        tree,
        &[("new", &tree.replace("t/s/a", "t/s/a key=1").replace("t/b", "t/b key=1"))],
        "boot => open t, open s, start s/a, ready s, start b, ready t, reply ok
         s/a exit 1 => limit s/a, parked s/a
         apply of new => ask b 5000
         b exit 0 => close s, open s, start s/a
         s/a started => ready s, start b",
    );
}

#[test]
fn a_parked_supervisor_starts_when_something_below_it_has_changed() {
    let tree = "supervisor t\n supervisor t/s intensity=0 exhausted=park\n worker t/s/a";
    check_apply(
        tree,
        &[("same", tree), ("new", &format!("{tree} key=1"))],
        "boot => open t, open s, start s/a, ready s, ready t, reply ok
         s/a exit 1 => limit s/a, close s, parked s
         apply of same => reply ok
         apply of new => open s, start s/a
         s/a started => ready s, reply ok",
    );
}
