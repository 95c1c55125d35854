//! Tests `restart_with` in native units.

use super::bed::Bed;

/// Installs a service that logs `+ID` when it is ready and `-ID` when it has cleaned up. It waits
/// with its start while `/run/ID.slow` exists, and exits normally at SIGUSR1.
const SERVICE: &str = r#"cat >/run/service <<'END'
trap 'sleep 0.2; echo -$1 >>/run/trace; exit 0' TERM
trap 'exit 0' USR1
while [ -e /run/$1.slow ]; do sleep 0.05; done
echo +$1 >>/run/trace; echo ready
sleep infinity & wait
END"#;

const FOLLOWS: &str =
    "after = ['manager', 'notify', 'alarm']\nrestart_with = ['manager', 'notify']";

fn service(table: &str, id: &str, keys: &str) -> String {
    format!(
        "[[{table}]]\nid = '{id}'\ncommand = 'sh /run/service {id}'\nready.log = 'ready'\n{keys}\n"
    )
}

/// Starts a tree with three dependencies and these further children. Any counted restart of them
/// stops the tree.
fn start(children: &str) -> Bed {
    let limit = "restart = 'transient'\nbackoff = false\nlimit = { intensity = 2, period = '1h' }";
    let dependencies =
        ["manager", "notify", "alarm"].map(|id| service("child", id, limit)).concat();
    let mut bed = Bed::with_tree(
        SERVICE,
        &format!("order = 'dependencies'\nintensity = 0\n{dependencies}{children}"),
        "",
    );

    assert_eq!(bed.sh_unchecked("grep -l Mode=supervised /etc/systemd/system/t*.service"), "");
    bed.sh("systemctl start t.target; : >/run/trace");
    bed
}

/// Runs a command, waits until the units are at rest, and returns what the services have logged.
fn trace_of(bed: &mut Bed, command: &str, last: &str) -> String {
    bed.sh_unchecked(command);
    bed.wait(&format!("grep -qx -- '{last}' /run/trace"));
    bed.wait(
        "[ -z \"$(systemctl list-jobs --no-legend; systemctl list-units --no-legend '*.follow*'
                  systemctl list-jobs --no-legend; systemctl list-units --no-legend --state=activating)\" ]",
    );

    bed.sh("echo $(cat /run/trace); : >/run/trace")
}

/// A crash within a second after a manual start would park the service.
fn signal(name: &str, unit: &str) -> String {
    format!("sleep 1; systemctl kill --kill-whom=main -s {name} t-{unit}")
}

#[test]
fn a_follower_stops_before_a_planned_stop_and_returns_with_its_dependency() {
    let second = service("child", "gui", "after = ['app']\nrestart_with = ['app']");
    let mut bed = start(&(service("child", "app", FOLLOWS) + &second));

    let restart = trace_of(&mut bed, "systemctl restart t-manager", "+gui");
    assert_eq!(restart, "-gui -app -manager +manager +app +gui");
    assert_eq!(trace_of(&mut bed, "systemctl restart t-alarm", "+alarm"), "-alarm +alarm");

    assert_eq!(trace_of(&mut bed, "systemctl stop t-notify", "-notify"), "-gui -app -notify");
    let status = bed.sh_unchecked("woodward status");
    assert!(status.contains("cannot start because t/notify is stopped"), "{status}");

    // The stopped `alarm` does not keep the follower down.
    bed.sh("systemctl stop t-alarm");
    assert_eq!(trace_of(&mut bed, "systemctl start t-notify", "+gui"), "-alarm +notify +app +gui");

    // A follower that an operator has stopped stays down.
    assert_eq!(trace_of(&mut bed, "systemctl stop t-app", "-app"), "-gui -app");
    assert_eq!(trace_of(&mut bed, "systemctl restart t-manager", "+manager"), "-manager +manager");
    assert_eq!(trace_of(&mut bed, &signal("KILL", "manager"), "+manager"), "+manager");

    assert_eq!(trace_of(&mut bed, "systemctl start t-alarm t-app", "+gui"), "+alarm +app +gui");

    // So does one that is stopped while it waits.
    assert_eq!(trace_of(&mut bed, "systemctl stop t-notify", "-notify"), "-gui -app -notify");
    assert_eq!(
        trace_of(&mut bed, "systemctl stop t-app; systemctl start t-notify", "+notify"),
        "+notify"
    );
    assert_eq!(trace_of(&mut bed, "systemctl start t-app", "+gui"), "+app +gui");

    assert!(trace_of(&mut bed, "systemctl stop t", "-manager").starts_with("-gui -app "));
    assert_eq!(
        bed.sh(
            "systemctl list-units --no-legend 't*.link*' 't*.follow*'; systemctl --failed -q list-units 't*'"
        ),
        ""
    );
}

#[test]
fn after_a_crash_a_follower_restarts_when_its_dependencies_are_back_and_stops_if_one_stays_down() {
    let mut bed = start(&service("child", "app", &format!("{FOLLOWS}\nrestart = 'transient'")));
    let crash_manager = signal("KILL", "manager");

    bed.sh(&format!("touch /run/notify.slow; {}; {crash_manager}", signal("KILL", "notify")));
    bed.wait("grep -qx +manager /run/trace && systemctl -q is-active t-manager");
    assert_eq!(trace_of(&mut bed, "rm /run/notify.slow", "+app"), "+manager +notify -app +app");

    // A follower that gives up while its dependency is down comes back with it.
    bed.sh(&format!("touch /run/manager.slow; {crash_manager}"));
    bed.wait("systemctl -q is-active t-app.follow");
    bed.sh(&signal("USR1", "app"));
    bed.wait("! systemctl -q is-active t-app");
    assert_eq!(trace_of(&mut bed, "rm /run/manager.slow", "+app"), "+manager +app");

    assert_eq!(trace_of(&mut bed, &crash_manager, "-app"), "-app");
    assert_eq!(bed.sh_unchecked("systemctl is-active t-manager"), "failed");
    assert_eq!(trace_of(&mut bed, "systemctl start t-manager", "+app"), "+manager +app");

    assert_eq!(trace_of(&mut bed, &signal("USR1", "notify"), "-app"), "-app");
    assert_eq!(trace_of(&mut bed, "systemctl start t-notify", "+app"), "+notify +app");
}

#[test]
fn a_chain_of_followers_of_the_same_dependency_restarts_once_and_in_order() {
    let follower =
        |id, names| service("child", id, &format!("after = {names}\nrestart_with = {names}"));
    let chain = [
        follower("app", "['manager']"),
        follower("proxy", "['app']"),
        follower("gui", "['manager', 'proxy']"),
    ];
    let mut bed = start(&chain.concat());

    // The order must not depend on which follower notices first that the dependency is back.
    for late in ["app", "gui"] {
        bed.sh(&format!("touch /run/manager.slow; {}", signal("KILL", "manager")));
        bed.wait("systemctl -q is-active t-app.follow && systemctl -q is-active t-gui.follow");
        bed.sh(&format!("{}; rm /run/manager.slow", signal("STOP", &format!("{late}.follow"))));
        bed.wait("systemctl -q is-active t-manager");

        let resume = format!("sleep 2; {}", signal("CONT", &format!("{late}.follow")));
        assert_eq!(
            trace_of(&mut bed, &resume, "+gui"),
            "+manager -gui -proxy -app +app +proxy +gui",
            "{late}"
        );
    }

    assert_eq!(trace_of(&mut bed, &signal("USR1", "manager"), "-app"), "-gui -proxy -app");
    assert_eq!(
        trace_of(&mut bed, "systemctl start t-manager", "+gui"),
        "+manager +app +proxy +gui"
    );
}

#[test]
fn a_following_supervisor_leaves_finished_and_stopped_services_down_and_a_one_shot_runs_again() {
    let below =
        ["a", "finished", "stopped"].map(|id| service("child.child", id, "restart = 'transient'"));
    let once = "[[child]]\nid = 'once'\nkind = 'oneshot'\ncommand = ['sh', '-c', 'echo once >>/run/trace']\n\
                after = ['all']\nrestart_with = ['all']";
    let mut bed = start(&format!("[[child]]\nid = 'all'\n{FOLLOWS}\n{}{once}", below.concat()));

    bed.sh(&signal("USR1", "all-finished"));
    bed.wait("! systemctl -q is-active t-all-finished");
    assert_eq!(trace_of(&mut bed, "systemctl stop t-all-stopped", "-stopped"), "-stopped");

    assert_eq!(
        trace_of(&mut bed, "systemctl restart t-manager", "once"),
        "-a -manager +manager +a once"
    );
    assert_eq!(trace_of(&mut bed, &signal("KILL", "notify"), "once"), "+notify -a +a once");

    assert_eq!(trace_of(&mut bed, "systemctl start t-all-stopped", "+stopped"), "+stopped");
    assert_eq!(
        bed.sh_unchecked("woodward is-up t >/dev/null && echo up"),
        "up",
        "{}",
        bed.sh_unchecked("woodward status")
    );

    // The services are down long before their supervisor, and the apply must not take that for a
    // failure.
    let slow = ("slow.conf".to_owned(), "[Service]\nExecStopPost=sleep 2\n".to_owned());
    bed.write(&[slow], "/run/systemd/system/t-all.service.d");
    let change = "sed -i 's/service manager/& new/' /proof/t.toml; woodward units apply /proof/t.toml; echo status $?";
    let output = bed.sh(change);
    assert!(output.contains("t-all-a.service") && output.ends_with("status 0"), "{output}");
    assert_eq!(trace_of(&mut bed, "", "once"), "-stopped -a -manager +manager +a +stopped once");
}

#[test]
fn a_follower_that_has_crashed_before_its_dependency_still_follows_it() {
    let keys =
        "backoff = { immediate = 0, first = '3s' }\nlimit = { intensity = 1, period = '1h' }";
    let mut bed = start(&service("child", "app", &format!("{FOLLOWS}\n{keys}")));

    bed.sh(&signal("KILL", "app"));
    bed.wait("[ $(systemctl show -P NRestarts t-app) = 1 ]");
    assert!(trace_of(&mut bed, &signal("KILL", "manager"), "+manager").ends_with("+app"));

    assert_eq!(
        trace_of(&mut bed, "systemctl restart t-manager", "+app"),
        "-app -manager +manager +app"
    );
}

#[test]
fn a_follower_of_a_supervisor_stops_before_all_of_its_services() {
    let logging = format!("[[child]]\nid = 'logging'\n{}", service("child.child", "channel", ""));
    let app = service("child", "app", "after = ['logging']\nrestart_with = ['logging']");
    let mut bed = start(&(logging + &app));

    assert_eq!(
        trace_of(&mut bed, "systemctl restart t-logging", "+app"),
        "-app -channel +channel +app"
    );
    assert_eq!(trace_of(&mut bed, &signal("KILL", "logging-channel"), "+channel"), "+channel");
}

#[test]
fn an_apply_adds_and_removes_the_key_and_an_import_reads_it_back() {
    let mut bed = start(&service("child", "app", "after = ['manager']"));
    let mut apply = |edit: &str, last: &str| {
        let output = bed.sh(&format!(
            "sed -i \"{edit}\" /proof/t.toml; woodward units apply /proof/t.toml; echo status $?"
        ));
        assert!(output.ends_with("status 0"), "{output}");

        let imported = bed.sh("woodward units import t.service 2>&1; echo status $?");
        assert!(imported.ends_with("status 0"), "{imported}");
        (trace_of(&mut bed, "", last), imported.contains("restart_with"))
    };

    let added = apply("s/service manager/& 2/; /^after/a restart_with = ['manager']", "+app");
    assert_eq!(added, ("-app -manager +manager +app".to_owned(), true));

    let removed = apply("s/service manager/& 3/; /^restart_with/d", "+manager");
    assert_eq!(removed, ("-manager +manager".to_owned(), false));
}

#[test]
fn an_apply_that_adds_the_key_to_many_services_restarts_each_once_and_in_order() {
    // These services stop at once, so each would start too early in a transaction of its own.
    let command =
        "command = 'sleep infinity'\nbefore_start = ['sh', '-c', 'echo +app >>/run/trace']";
    let apps =
        (1..=8).map(|n| format!("[[child]]\nid = 'app{n}'\n{command}\nafter = ['manager']\n"));
    let mut bed = start(&apps.collect::<String>());

    bed.sh("sed -i \"s/service manager/& 2/; /^after/a restart_with = ['manager']\" /proof/t.toml");
    bed.sh("woodward units apply /proof/t.toml");
    assert_eq!(trace_of(&mut bed, "", "+app"), format!("-manager +manager{}", " +app".repeat(8)));
}

#[test]
fn an_apply_that_adds_the_key_restarts_the_follower_although_another_unit_is_marked() {
    let mut bed = start(&service("child", "app", "after = ['manager']"));
    bed.sh("systemd-run -u other sleep 1000; systemctl set-property --runtime other Markers=+needs-restart");

    bed.sh("sed -i \"s/service manager/& 2/; /^after/a restart_with = ['manager']\" /proof/t.toml");
    bed.sh("woodward units apply /proof/t.toml");
    assert_eq!(trace_of(&mut bed, "", "+app"), "-app -manager +manager +app");
}

#[test]
fn the_instances_of_a_template_follow_their_own_dependencies() {
    let mut bed = Bed::up();
    let children = service("child", "manager", "")
        + &service("child", "app", "after = ['manager']\nrestart_with = ['manager']");
    let tree = format!(
        "id = 't'\norder = 'dependencies'\nvars.n = 0\n{}",
        children.replace("service app", "service app${n}")
    );
    bed.write(&[("t.toml".to_owned(), tree)], "/run");
    bed.sh(&format!(
        "{SERVICE}\nwoodward units generate /run/t.toml --template n=1..2 -o /run/systemd/system
         systemctl daemon-reload; systemctl start t@1.target t@2.target; : >/run/trace"
    ));

    assert_eq!(
        trace_of(&mut bed, "systemctl restart t-manager@1", "+app1"),
        "-app1 -manager +manager +app1"
    );
    assert_eq!(trace_of(&mut bed, &signal("KILL", "manager@2"), "+app2"), "+manager -app2 +app2");
}
