//! Tests that a plain unit returns after it has stopped with a dependency or its restart group.

use super::bed::Bed;
use super::plain::started;

/// Returns a service that records its start. It is ready only after a moment, so that a service
/// which does not wait for it is recorded first.
fn service(id: &str, keys: &str) -> String {
    let script =
        format!("sleep 0.2; echo {id} >>/run/starts; systemd-notify --ready; exec sleep infinity");
    format!(
        "[[child]]\nid = '{id}'\ncommand = ['sh', '-c', '{script}']\nready.notify = true\n{keys}\n"
    )
}

fn follower(id: &str, dependencies: &str, keys: &str) -> String {
    service(id, &format!("after = [{dependencies}]\nrestart_with = [{dependencies}]\n{keys}"))
}

fn bridge(keys: &str) -> String {
    let broker = service("broker", "backoff = false");
    [broker, service("db", ""), follower("bridge", "'broker', 'db'", keys)].concat()
}

/// Runs a command, and checks which of the tree's services are active when systemd has finished.
#[track_caller]
fn check(bed: &mut Bed, command: &str, expected: &str) {
    bed.sh(command);
    bed.wait("[ -z \"$(systemctl list-jobs --no-legend)\" ]");

    let active = "systemctl list-units --plain --no-legend --state=active 't-*.service' \
                  | cut -d' ' -f1 | grep -v return | sed 's/^t-//; s/.service$//' | xargs";
    assert_eq!(bed.sh(active), expected, "after {command}");
}

/// Kills the main process of a unit, and waits until systemd has started the unit again.
fn crash(bed: &mut Bed, unit: &str) {
    let run = format!("systemctl show -P InvocationID {unit}");
    let before = bed.sh(&format!("{run}; systemctl kill --kill-whom=main -s KILL {unit}"));
    bed.wait(&format!("[ $({run}) != {before} ] && systemctl -q is-active {unit}"));
}

#[test]
fn a_running_follower_returns_when_all_its_dependencies_are_active() {
    let bed = &mut started("", &[bridge(""), follower("viewer", "'bridge'", "")].concat());
    let all = "bridge broker db viewer";
    check(bed, "true", all);

    check(bed, "systemctl stop t-broker", "db");
    check(bed, "systemctl start t-broker", all);
    check(bed, "systemctl restart t-broker", all);
    crash(bed, "t-broker");
    check(bed, "true", all);

    check(bed, "systemctl stop t-broker; systemctl stop t-db; systemctl daemon-reload", "");
    check(bed, "systemctl start t-broker", "broker");
    check(bed, "systemctl start t-db", all);

    // The bridge has been started without one dependency when the other one stops.
    check(bed, "systemctl stop t-db; systemctl start t-bridge", "bridge broker viewer");
    check(bed, "systemctl stop t-broker; systemctl start t-db", "db");
    check(bed, "systemctl start t-broker", all);
}

#[test]
fn a_follower_returns_with_a_dependency_that_is_listed_after_it() {
    let services = [
        follower("viewer", "'bridge', 'broker'", ""),
        follower("bridge", "'broker'", ""),
        service("broker", ""),
    ];
    let bed = &mut started("", &services.concat());
    check(bed, "true", "bridge broker viewer");

    check(bed, "systemctl stop t-broker", "");
    check(bed, "systemctl start t-broker", "bridge broker viewer");
}

#[test]
fn a_stopped_follower_stays_down() {
    let bed = &mut started("", &bridge(""));

    check(bed, "systemctl stop t-bridge; systemctl start t-broker", "broker db");
    check(bed, "systemctl stop t-broker; systemctl start t-broker", "broker db");
    check(bed, "systemctl restart t-broker", "broker db");
    crash(bed, "t-broker");
    check(bed, "true", "broker db");

    // An operator's start replaces the pending return.
    check(bed, "systemctl start t-bridge", "bridge broker db");
    check(bed, "systemctl stop t-db; systemctl start t-bridge", "bridge broker");
    check(bed, "systemctl stop t-bridge; systemctl start t-db", "broker db");
}

#[test]
fn a_stop_of_the_target_cancels_every_return() {
    let bed = &mut started("", &bridge("autostart = false"));

    for stop in ["systemctl stop t.target", "systemctl stop t-db; systemctl stop t.target"] {
        check(bed, "systemctl start t-bridge", "bridge broker db");
        check(bed, stop, "");
        check(bed, "systemctl start t.target", "broker db");
    }
}

#[test]
fn a_restart_group_returns_in_order() {
    let group = [
        service("a", ""),
        service("manual", "after = ['a']\nautostart = false"),
        service("once", "after = ['a']\nrestart = 'temporary'"),
        service("b", "after = ['a']"),
        service("c", "after = ['b']"),
    ];

    for (strategy, stopped) in [("rest_for_one", "t-a"), ("one_for_all", "t-c")] {
        let bed = &mut started("", &format!("strategy = '{strategy}'\n{}", group.concat()));
        check(bed, "true", "a b c once");

        check(bed, &format!("systemctl stop {stopped}"), "");
        check(bed, "rm /run/starts; systemctl start t-a", "a b c");
        assert_eq!(bed.sh("xargs </run/starts"), "a b c", "{strategy}");

        check(bed, &format!("systemctl stop {stopped}"), "");
        check(bed, &format!("systemctl start {stopped}"), "a b c");
    }
}

/// The ids need escaping, because they would otherwise give two units the same name.
#[test]
fn a_follower_returns_under_a_user_manager() {
    let mut bed = Bed::up();
    let nested = "[[child]]\nid = 'a'\n[[child.child]]\nid = 'b'\ncommand = 'sleep infinity'\n";
    let tree = [
        "id = 't'\norder = 'dependencies'\n",
        nested,
        &service("db", ""),
        &follower("a-b", "'db'", ""),
    ];
    bed.write(&[("t.toml".to_owned(), tree.concat())], "/srv");
    bed.sh("woodward units generate --plain --user-scope /srv/t.toml -o /etc/systemd/user");
    bed.sh("! grep DefaultDependencies /etc/systemd/user/t.target");

    bed.sh("systemctl start user@0.service; export XDG_RUNTIME_DIR=/run/user/0");
    bed.sh(r#"systemctl() { command systemctl --user "$@"; }"#);
    check(&mut bed, "systemctl start t.target", "a-b ax2db db");
    check(&mut bed, "systemctl stop t-db", "a-b");
    check(&mut bed, "systemctl start t-db", "a-b ax2db db");
}
