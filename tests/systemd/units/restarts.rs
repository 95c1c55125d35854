//! Tests what a restart of a native unit waits for, what it counts, and which commands it runs.

use super::bed::{AT_REST, Bed};

const LONG_BACKOFF: &str = "backoff = { immediate = 0, first = '1h', max = '1h' }";

fn service(table: &str, id: &str, keys: &str) -> String {
    format!("[[{table}]]\nid = {id:?}\ncommand = 'sleep infinity'\n{keys}\n")
}

/// Kills the service `web`, and waits until it is back.
fn crash_web(bed: &mut Bed) {
    let before = bed
        .sh("systemctl show -P InvocationID t-web; systemctl kill --kill-whom=main -s KILL t-web");
    bed.wait(&format!(
        "[ $(systemctl show -P InvocationID t-web) != {before} ] && systemctl -q is-active t-web"
    ));
}

#[test]
fn a_child_that_stays_down_does_not_delay_the_restart_of_a_later_sibling() {
    let tree = [
        "intensity = 100\n[[child]]\nid = 'db'\nkind = 'external'\nready.exec = 'test ! -e /run/outage'\n",
        "health = { every = '500ms', timeout = '1m', misses = 1 }\n",
        &service("child", "mailer", LONG_BACKOFF),
        "[[child]]\nid = 'group'\nstrategy = 'rest_for_one'\n",
        &service("child.child", "a", LONG_BACKOFF),
        &service("child.child", "b", ""),
        &format!("[[child]]\nid = 'weak'\nintensity = 0\n{LONG_BACKOFF}\n"),
        &service("child.child", "a", ""),
        &service("child", "web", "backoff = false"),
    ];
    let mut bed = Bed::with_tree("", &tree.concat(), "");
    bed.sh("systemctl start t.target");

    bed.sh("touch /run/outage");
    bed.wait("systemctl show -P StatusText t-db | grep -q 'not ready yet'");
    for (victim, waiting) in [("mailer", "mailer"), ("group-a", "group-b"), ("weak-a", "weak")] {
        bed.sh(&format!("systemctl kill --kill-whom=main -s KILL t-{victim}"));
        bed.wait(&format!("systemctl show -P StatusText t-{waiting} | grep -q '^restart '"));
    }
    crash_web(&mut bed);

    bed.sh_unchecked("rm /run/outage; systemctl restart t-mailer t-group-a t-weak");
    bed.wait("[ \"$(systemctl is-active t-db t-mailer t-group-b t-weak-a | sort -u)\" = active ]");
}

#[test]
fn a_change_to_the_database_does_not_count_the_exits_of_its_eight_workers() {
    let tree = r#"
        order = "dependencies"
        defaults.shutdown = "5m"
        [[child]]
        id = "db"
        command = ["sh", "-c", "exec 3>/run/db; flock 3; systemd-notify --ready; exec sleep 100000"]
        ready = { notify = true, within = "5m" }
        [[child]]
        each.n = 8
        id = "w${n}"
        after = ["db"]
        command = ["sh", "-c", "echo >>/run/starts; flock -s /run/db true; exit 1"]
    "#;
    let mut bed = Bed::with_tree("", tree, "--now");
    bed.wait("[ $(wc -l </run/starts) = 8 ]");

    bed.sh("sed -i s/100000/200000/ /proof/t.toml; woodward units apply /proof/t.toml");
    bed.wait("[ $(wc -l </run/starts) -ge 16 ] && [ \"$(systemctl is-active t 't-*.service' | sort -u)\" = active ]");
    assert_eq!(bed.sh_unchecked("journalctl --sync; journalctl -o cat | grep -c 'gives up'"), "0");
}

#[test]
fn a_service_waits_uncounted_while_all_instances_of_a_dependency_are_down() {
    let tree = [
        "order = 'dependencies'\nintensity = 0\n[[child]]\nid = 's'\n",
        &service("child.child", "a${n}", "each.n = 2"),
        &service("child", "web", "after = ['s']"),
    ];
    let mut bed = Bed::with_tree("", &tree.concat(), "");

    bed.sh("systemctl start t.target; systemctl stop 't-s-a*'; systemctl kill -s KILL t-web");
    bed.wait("systemctl show -P StatusText t-web | grep -q '^waiting for t-s-a'");
    bed.sh("systemctl start t-s-a1");
    bed.wait("systemctl -q is-active t-web");
}

#[test]
fn a_group_restarts_while_a_member_waits_for_the_start_of_an_earlier_one() {
    let tree = [
        "strategy = 'one_for_all'\n",
        &service("child", "a", "ready = { exec = 'test ! -e /run/slow', within = '1h' }"),
        &service("child", "b", "shutdown = 'infinity'"),
    ];
    let mut bed = Bed::with_tree("", &tree.concat(), "");
    bed.sh(
        "systemctl start t.target; systemctl stop t-b t-a; touch /run/slow; systemctl start --no-block t-b",
    );
    bed.wait(
        "[ $(systemctl show -P SubState t-a) != dead ] && [ $(systemctl show -P SubState t-b) = condition ]",
    );

    bed.sh("systemctl restart --no-block t-a t-b; rm /run/slow");
    bed.wait("[ \"$(systemctl is-active t-a t-b | sort -u)\" = active ]");
}

#[test]
fn a_start_that_was_skipped_for_a_dependency_does_not_make_the_first_run_a_restart() {
    let tree = [
        "order = 'dependencies'\n[[child]]\nid = 'migrate'\nkind = 'oneshot'\ncommand = 'test -e /run/fixed'\n",
        "limit = { intensity = 0, period = '1h' }\n",
        "[[child]]\nid = 'web'\nafter = ['migrate']\ncommand = 'sleep 1001'\ncommand_on_restart = 'sleep 1002'\n",
    ];
    let mut bed = Bed::with_tree("", &tree.concat(), "");
    bed.sh("systemctl start --no-block t.target");
    bed.wait("journalctl -u t-web | grep -q 'does not start until'");
    bed.wait(AT_REST);

    bed.sh("touch /run/fixed; systemctl start t-migrate");
    bed.wait("pgrep -fx 'sleep 100[12]'");
    assert_eq!(bed.sh_unchecked("pgrep -cfx 'sleep 1001'"), "1");

    crash_web(&mut bed);
    bed.wait("pgrep -fx 'sleep 1002'");
}

#[test]
fn a_parked_service_stays_parked_after_reset_failed() {
    let mut bed = Bed::with_tree("", &service("child", "a", "limit.intensity = 0"), "");
    bed.sh("systemctl start t.target; systemctl kill -s KILL t-a");
    bed.wait("systemctl -q is-failed t-a");

    let status = bed.sh_unchecked("systemctl reset-failed; woodward status t/a");
    assert!(status.contains("parked"), "{status}");
    let output = bed.sh("woodward units apply /proof/t.toml");
    assert_eq!(bed.sh_unchecked("systemctl is-active t-a"), "active", "{output}");
}

#[test]
fn the_stop_command_and_after_stop_need_a_process_and_status_143_is_an_orderly_stop() {
    let tree = r#"
        [[child]]
        id = "a"
        command = ["sh", "-c", "trap 'exit 143' TERM; echo start >>/run/steps; while :; do sleep 0.1; done"]
        restart = "transient"
        shutdown = "5m"
        limit.intensity = 0
        stop.command = ["sh", "-c", "echo command >>/run/steps"]
        after_stop = ["sh", "-c", "echo after >>/run/steps"]
    "#;
    let mut bed = Bed::with_tree("", tree, "");

    bed.sh("systemctl start t.target");
    bed.wait("[ -s /run/steps ]");
    let after_stop =
        bed.sh("systemctl stop t-a; systemctl is-failed t-a; xargs </run/steps; rm /run/steps");
    assert_eq!(after_stop, "inactive\nstart command after");

    bed.sh("systemctl start t-a");
    bed.wait("[ -s /run/steps ]");
    bed.sh("systemctl kill --kill-whom=main -s TERM t-a");
    bed.wait("systemctl -q is-failed t-a");
    assert_eq!(bed.sh("xargs </run/steps"), "start after");
}

#[test]
fn a_dependency_that_is_down_does_not_excuse_a_service_that_has_worked_without_it() {
    let health = "health = { exec = ['sh', '-c', 'echo >>/run/checks; test ! -e /run/hung'], every = '500ms', timeout = '1m' }";
    let tree = [
        "order = 'dependencies'\n",
        &service("child", "db", ""),
        &service("child", "web", &format!("after = ['db']\n{health}")),
    ];
    let mut bed = Bed::with_tree("", &tree.concat(), "");

    bed.sh("systemctl start t.target; systemctl stop t-db; : >/run/checks");
    bed.wait("[ $(wc -l </run/checks) -ge 6 ]");
    bed.sh("touch /run/hung");
    bed.wait("systemctl show -P StatusText t-web | grep -q '^not well'");
    assert_eq!(bed.sh("systemctl show -P NRestarts t-web"), "0");
}

#[test]
fn an_indirect_dependency_delays_a_restart_by_only_a_minute() {
    let tree = [
        "order = 'dependencies'\nintensity = 0\n",
        &service("child", "db", ""),
        &service("child", "app", "after = ['db']"),
        &service("child", "web", "after = ['app']"),
    ];
    let mut bed = Bed::with_tree("", &tree.concat(), "");

    bed.sh("systemctl start t.target; systemctl stop t-db; systemctl kill -s KILL t-web");
    bed.wait("systemctl show -P StatusText t-web | grep -q '^waiting for t-db'");
    bed.wait("sleep 1; systemctl -q is-active t-web");
    assert_eq!(bed.sh("systemctl is-active t t-db | xargs"), "active inactive");
}

#[test]
fn a_start_ends_the_wait_for_an_indirect_dependency_and_a_kill_ends_no_wait() {
    let tree = [
        "order = 'dependencies'\n",
        &service("child", "db", ""),
        &service("child", "app", "after = ['db']\nbefore_start = 'touch /run/hook'"),
        &service("child", "web", "after = ['app']"),
    ];
    let mut bed = Bed::with_tree("", &tree.concat(), "");
    let waits = |unit, restarts| {
        format!(
            "[ $(systemctl show -P NRestarts {unit}) = {restarts} ] && systemctl show -P StatusText {unit} | grep -q ^waiting \
             && [ -z \"$(systemctl list-jobs --no-legend)\" ]"
        )
    };

    bed.sh(
        "systemctl start t.target; rm /run/hook; systemctl stop t-db; systemctl kill -s KILL t-web",
    );
    bed.wait(&waits("t-web", 1));
    assert_eq!(bed.sh("systemctl start t-web; systemctl is-active t-web"), "active");

    for restarts in [1, 2] {
        bed.sh("systemctl kill -s KILL t-app");
        bed.wait(&waits("t-app", restarts));
    }
    assert_eq!(
        bed.sh_unchecked("systemctl stop t-app; systemctl is-active t-app; ls /run | grep -x hook"),
        "inactive"
    );
}
