//! The default stop timeout, and the exceptions to it.

use super::play::check;

/// Expands `LONG` and `INIT` to the keys of a worker with the default timeout.
fn tree(text: &str) -> String {
    text.replace("LONG", "shutdown=90000 default_shutdown")
        .replace("INIT", "shutdown=90000 default_shutdown_in_init")
}

#[test]
fn only_the_default_timeout_is_short_for_an_unhealthy_worker() {
    check(
        &tree(
            "supervisor t intensity=9
             worker t/a LONG
             worker t/b shutdown=90000
             worker t/c LONG shutdown_if_sick=20000",
        ),
        "boot => open t, start a, start b, start c, ready t, reply ok
         a sick => restart a 1, ask a 5000
         a exit 0 => start a
         b sick => restart b 2, ask b 90000
         b exit 0 => start b
         c sick => restart c 3, ask c 20000
         c exit 0 => start c
         a: stop => ask a 90000",
    );
}

#[test]
fn a_default_timeout_does_not_shrink_a_configured_one_under_a_deadline() {
    check(
        &tree(
            "supervisor t
             worker t/db shutdown=3000
             worker t/a LONG
             worker t/b LONG
             tree shutdown=6500",
        ),
        "boot => open t, start db, start a, start b, ready t, reply ok
         t: stop_tree => ask b 2500
         at 2500 => kill b
         b signal 9 => ask a 2500
         at 5000 => kill a
         a signal 9 => ask db 1500",
    );
}

#[test]
fn a_default_timeout_gets_the_spare_time_of_a_deadline() {
    check(
        &tree(
            "supervisor t
             worker t/db shutdown=15000
             worker t/a LONG
             worker t/b LONG
             tree shutdown=60000",
        ),
        "boot => open t, start db, start a, start b, ready t, reply ok
         t: stop_tree => ask b 40000
         at 40000 => kill b
         b signal 9 => ask a 5000
         at 45000 => kill a
         a signal 9 => ask db 15000",
    );
}

#[test]
fn the_cleanup_of_a_later_worker_is_not_spare_time() {
    check(
        &tree(
            "supervisor t
             worker t/db LONG cleanup
             worker t/web LONG
             tree shutdown=20000",
        ),
        "boot => open t, start db, start web, ready t, reply ok
         t: stop_tree => ask web 10000",
    );
}

#[test]
fn the_spare_time_follows_the_dependencies_and_is_at_most_the_default() {
    check(
        &tree(
            "supervisor t order=dependencies
             worker t/db shutdown=100000
             worker t/app LONG after=db
             worker t/other LONG
             tree shutdown=120000",
        ),
        "boot => open t, start db, start other, start app, ready t, reply ok
         t: stop_tree => ask other 90000, ask app 20000",
    );
}

#[test]
fn a_subtree_has_only_the_time_to_spare_that_later_stops_do_not_need() {
    check(
        &tree(
            "supervisor t
             supervisor t/first
             worker t/first/db shutdown=15000
             supervisor t/second
             worker t/second/app LONG
             tree shutdown=24000",
        ),
        "boot => open t, open first, start first/db, ready first, open second, start second/app, ready second, ready t, reply ok
         t: stop_tree => ask second/app 9000
         at 9000 => kill second/app
         second/app signal 9 => close second, ask first/db 15000",
    );
}

#[test]
fn in_the_shutdown_of_an_init_only_the_last_worker_gets_the_long_timeout() {
    let init = tree(
        "supervisor t
         worker t/setup oneshot INIT
         worker t/db INIT
         worker t/app shutdown=7000
         supervisor t/s
         worker t/s/web INIT",
    );
    check(
        &init,
        "boot => open t, start setup
         setup exit 0 => start db, start app, open s, start s/web, ready s, ready t, reply ok
         s/web: restart => restart s/web 0, ask s/web 90000
         s/web exit 0 => start s/web, reply ok
         t: stop_tree => ask s/web 5000
         s/web exit 0 => close s, ask app 7000
         app exit 0 => ask db 90000",
    );
}

#[test]
fn in_an_init_a_worker_that_nothing_waits_for_keeps_the_long_timeout() {
    check(
        &tree(
            "supervisor t order=dependencies
             worker t/db INIT
             worker t/app INIT after=db
             worker t/other INIT",
        ),
        "boot => open t, start db, start other, start app, ready t, reply ok
         t: stop_tree => ask other 90000, ask app 5000
         app exit 0 => ask db 90000",
    );
}

#[test]
fn a_stop_that_is_under_way_leaves_time_for_the_rest_of_a_shutdown() {
    for (text, end) in [
        ("worker t/db INIT\nworker t/app INIT", 6000),
        ("worker t/db LONG\nworker t/app LONG\ntree shutdown=20000", 16000),
    ] {
        check(
            &tree(&format!(
                "supervisor t order=dependencies\n{}",
                text.replace("app ", "app after=db ")
            )),
            &format!(
                "boot => open t, start db, start app, ready t, reply ok
                 app: stop => ask app 90000
                 at 1000 =>
                 t: stop_tree => reply Noproc
                 at {} =>
                 at {end} => kill app",
                end - 1
            ),
        );
    }
}

#[test]
fn a_limit_from_outside_is_a_deadline_for_the_next_or_the_current_stop() {
    let both = tree("supervisor t\nworker t/db LONG\nworker t/app LONG");
    let boot = "boot => open t, start db, start app, ready t, reply ok";
    let end = "at 24999 =>
               at 25000 => kill app
               app signal 9 => ask db 5000
               at 30000 => kill db";

    check(&both, &format!("{boot}\nstop by 30000 =>\nt: stop_tree => ask app 25000\n{end}"));
    check(&both, &format!("{boot}\nt: stop_tree => ask app 90000\nstop by 30000 =>\n{end}"));
}
