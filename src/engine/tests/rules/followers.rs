//! `restart_with`: a child restarts with some of its dependencies and not with others.

use crate::play::{check, check_apply};
use woodward_engine::{Outlook, Verb};

const SITE: &str = "supervisor t order=dependencies intensity=5 contains_failures
     worker t/m probe
     worker t/n
     worker t/alarm
     worker t/c restart=transient after=m,n,alarm restart_with=m,n
     worker t/other after=m";
const BOOT: &str = "boot => open t, start m, start n, start alarm
     m ready => start c, start other, ready t, reply ok";

fn check_site(script: &str) {
    check(SITE, &format!("{BOOT}\n{script}"));
}

#[test]
fn after_a_crash_the_dependency_returns_first_and_the_follower_restarts_uncounted() {
    check_site(
        "m signal 9 => restart m 1, start m
         m ready => ask c 5000
         c exit 0 => start c
         alarm exit 1 => restart alarm 2, start alarm",
    );
}

#[test]
fn an_unhealthy_dependency_is_replaced_before_its_follower() {
    check_site(
        "m sick => restart m 1, ask m 5000
         m exit 0 => start m
         m ready => ask c 5000
         c exit 0 => start c",
    );
}

#[test]
fn a_follower_restarts_once_when_all_its_lost_dependencies_are_back() {
    check_site(
        "m signal 9 => restart m 1, start m
         n signal 9 => restart n 2, start n
         m ready => ask c 5000
         c exit 0 => start c",
    );
}

#[test]
fn a_dependency_that_crashes_during_the_stop_of_its_follower_restarts_at_once() {
    check_site(
        "c: stop => ask c 5000
         n signal 9 => restart n 1, start n
         c exit 0 => reply ok",
    );
    check_site(
        "m: restart => restart m 0, ask c 5000
         n signal 9 => restart n 1, start n
         c exit 0 => ask m 5000
         m exit 0 => start m
         m ready => reply ok, start c",
    );
}

#[test]
fn a_planned_restart_stops_the_follower_first() {
    for verb in ["restart", "restart only"] {
        check_site(&format!(
            "m: {verb} => restart m 0, ask c 5000
             c exit 0 => ask m 5000
             m exit 0 => start m
             m ready => reply ok, start c"
        ));
    }
}

#[test]
fn a_planned_stop_stops_the_follower_first_and_a_start_brings_it_back() {
    check_site(
        "m: stop => ask c 5000
         m: stop =>
         c exit 0 => ask m 5000
         m exit 0 => reply ok, reply ok
         m: start => start m
         m ready => reply ok, start c",
    );
}

#[test]
fn a_start_that_overtakes_a_waiting_stop_is_answered_by_the_new_run() {
    check_site(
        "m: stop => ask c 5000
         m: start =>
         c exit 0 => ask m 5000
         m exit 0 => reply ok, start m
         m ready => reply ok, start c",
    );
}

#[test]
fn a_returning_follower_does_not_wait_for_a_stopped_dependency_that_it_does_not_follow() {
    check_site(
        "alarm: stop => ask alarm 5000
         alarm exit 0 => reply ok
         m signal 9 => restart m 1, start m
         m ready => ask c 5000
         c exit 0 => start c
         c exit 1 => c blames alarm",
    );
}

#[test]
fn an_operators_stop_and_an_earlier_normal_exit_stay_in_effect() {
    check_site(
        "c: stop => ask c 5000
         c exit 0 => reply ok
         n signal 9 => restart n 1, start n
         c: start => start c, reply ok
         c exit 0 =>
         n signal 9 => restart n 2, start n",
    );
}

#[test]
fn a_follower_that_gives_up_on_its_dependency_comes_back_with_it() {
    check_site(
        "m signal 9 => restart m 1, start m
         c exit 0 =>
         m ready => start c",
    );
}

#[test]
fn a_held_follower_restarts_after_its_release() {
    check_site(
        "c: hold => reply ok
         n: restart => restart n 0, ask n 5000
         n exit 0 => start n, reply ok
         c: release => reply ok, ask c 5000
         c exit 0 => start c",
    );
}

#[test]
fn a_follower_is_stopped_when_its_dependency_is_parked_or_blocked() {
    check(
        "supervisor t order=dependencies intensity=5 contains_failures
         worker t/db
         worker t/m after=db prevent=code:78
         worker t/c after=m restart_with=m",
        "boot => open t, start db, start m, start c, ready t, reply ok
         m exit 78 => parked m, ask c 5000
         c exit 0 =>
         m: start => start m, reply ok, start c
         at 60000 =>
         db: stop => ask db 5000
         db exit 0 => reply ok
         m exit 1 => m blames db, ask c 5000
         c exit 0 =>
         db: start => start db, reply ok, start m, start c",
    );
}

#[test]
fn followers_of_followers_stop_first_and_one_shots_run_again() {
    check(
        "supervisor t order=dependencies intensity=5
         worker t/m
         worker t/setup oneshot restart=transient after=m restart_with=m
         worker t/c after=setup restart_with=setup",
        "boot => open t, start m, start setup
         setup exit 0 => start c, ready t, reply ok
         m signal 9 => restart m 1, start m, ask c 5000
         c exit 0 => start setup
         setup exit 0 => start c",
    );
}

#[test]
fn below_a_following_supervisor_only_an_earlier_normal_exit_stays_in_effect() {
    check(
        "supervisor t order=dependencies intensity=5
         worker t/m probe
         supervisor t/s order=dependencies after=m restart_with=m shutdown=infinity
         worker t/s/stopped restart=transient
         worker t/s/impatient restart=transient
         worker t/s/running restart=transient",
        "boot => open t, start m
         m ready => open s, start s/stopped, start s/impatient, start s/running, ready s, ready t, reply ok
         s/stopped exit 0 =>
         m signal 9 => restart m 1, start m
         s/impatient exit 0 =>
         m ready => ask s/running 5000
         s/running exit 0 => close s, open s, start s/impatient, start s/running, ready s
         s: restart => restart s 0, ask s/running 5000, ask s/impatient 5000
         s/running exit 0 =>
         s/impatient exit 0 => close s, open s, start s/stopped, start s/impatient, start s/running, ready s, reply ok",
    );
}

const REMOTE: &str = "supervisor t order=dependencies
     worker t/far external
     worker t/c after=far restart_with=far";

#[test]
fn an_external_dependency_is_followed_through_a_crash_and_a_planned_stop() {
    check(
        REMOTE,
        "boot => open t, start far
         far ready => start c, ready t, reply ok
         far exit 1 => restart far 0, start far
         far ready => ask c 5000
         c exit 0 => start c
         far stays down =>
         far exit 1 => restart far 0, ask c 5000
         c exit 0 => start far
         far ready => start c",
    );
}

#[test]
fn a_follower_is_stopped_when_an_external_dependency_stays_down() {
    let lost = "boot => open t, start far
         far ready => start c, ready t, reply ok
         at 1000 =>
         far exit 1 => restart far 0, start far";
    check(REMOTE, &format!("{lost}\nfar stays down => ask c 5000"));
    check(REMOTE, &format!("{lost}\nat 300999 =>\nat 301000 => ask c 5000"));
}

#[test]
fn a_new_engine_restarts_a_follower_that_its_predecessor_had_left_running() {
    let first = check_apply(SITE, &[], &format!("{BOOT}\nm signal 9 => restart m 1, start m"));
    let mut next = first.succeed(SITE);
    assert!(!next.take_output().contains("ask"));

    next.input("m ready");
    assert_eq!(next.take_output(), "ask c 5000");
}

#[test]
fn an_apply_stops_the_followers_of_a_changed_child_first_and_its_preview_says_so() {
    let changed = SITE.replace("t/n\n", "t/n key=1\n");
    let before = check_apply(SITE, &[("new", &changed)], BOOT);
    let restarts = before.preview("new").into_iter().filter(|it| it.what != Outlook::Stays);
    let restarts: Vec<_> = restarts.map(|it| (it.path, it.what)).collect();
    assert_eq!(
        restarts,
        [
            ("t/n".into(), Outlook::Restarts(None)),
            ("t/c".into(), Outlook::Restarts(Some("t/n".into())))
        ]
    );

    let script = "apply of new => ask c 5000
         c exit 0 => ask n 5000
         n exit 0 => start n, reply ok
         n started => start c";
    check_apply(SITE, &[("new", &changed)], &format!("{BOOT}\n{script}"));
}

#[test]
fn a_changed_pool_is_not_rolled_if_it_follows_a_changed_child() {
    let site = |m: u32, pool: u32| {
        format!(
            "supervisor t order=dependencies
             worker t/m key={m}
             worker t/a pool=1 key={pool} after=m restart_with=m
             worker t/b pool=1 key={pool} after=m restart_with=m"
        )
    };
    let boot = "boot => open t, start m, start a, start b, ready t, reply ok";

    let both = "apply of new => ask b 5000, ask a 5000
         a exit 0 =>
         b exit 0 => ask m 5000";
    check_apply(&site(0, 0), &[("new", &site(1, 1))], &format!("{boot}\n{both}"));
    check_apply(
        &site(0, 0),
        &[("new", &site(0, 1))],
        &format!("{boot}\napply of new => ask a 5000"),
    );
}

#[test]
fn gaining_restart_with_restarts_nothing_for_an_earlier_crash() {
    let script = "n signal 9 => restart n 1, start n
         apply of new => reply ok
         n signal 9 => restart n 2, start n, ask c 5000";
    check_apply(
        &SITE.replace(" restart_with=m,n", ""),
        &[("new", SITE)],
        &format!("{BOOT}\n{script}"),
    );
}

#[test]
fn the_impact_of_a_request_names_the_followers() {
    let mut site = check_apply(SITE, &[], BOOT);
    let impact = |site: &crate::play::ScriptRunner, verb| {
        let impact = site.engine.impact(site.engine.find("t/m").unwrap(), &verb);
        [impact.starts, impact.stops, impact.stays_up].map(|paths| {
            paths.into_iter().map(|id| site.engine.path(id)).collect::<Vec<_>>().join(" ")
        })
    };
    assert_eq!(impact(&site, Verb::Restart { only: true }), ["t/c", "", ""]);
    assert_eq!(impact(&site, Verb::Stop { with_dependents: false }), ["", "t/c", "t/other"]);
    assert_eq!(impact(&site, Verb::Start), ["", "", ""]);

    for line in ["m: stop", "c exit 0", "m exit 0"] {
        site.input(line);
    }
    assert_eq!(impact(&site, Verb::Start), ["t/c", "", ""]);
    for line in ["n: stop", "n exit 0"] {
        site.input(line);
    }
    assert_eq!(impact(&site, Verb::Start), ["", "", ""]);
}
