//! Commands that change services and daemons on several hosts.

use super::TREE;
use super::ssh::Operator;
use crate::support::bed::{free_port, kill};
use crate::support::daemon::daemon_pid;
use crate::support::wait;

#[test]
fn a_change_stops_at_the_first_failure_unless_told_to_keep_going() {
    let operator = Operator::new("site = [\"down\", \"a\", \"b\", \"c\"]");
    let hosts = ["a", "b", "c"].map(|name| operator.host(name, TREE));
    operator.configure("down", &format!("Port {}", free_port()));
    // A stopped service cannot be restarted.
    hosts[1].client_ok(&["stop", "web"]);
    let generations = || [0, 2].map(|host| hosts[host].generation("t/web"));
    let before = generations();

    let ran = operator.run(1, &["restart", "web", "-H", "all", "--json"]);
    assert_eq!(ran.plan(), "1 a restart t/web, 1 b restart t/web, 1 c restart t/web");
    assert_eq!(ran.results(), "down unknown, a done, b failed, c skipped");
    assert!(generations()[0] > before[0] && generations()[1] == before[1]);

    let ran = operator.run(1, &["restart", "web", "-H", "all,!down,!a", "--keep-going"]);
    ran.shows("b failed cannot restart").shows("c done");
    assert!(generations()[1] > before[1]);
}

#[test]
fn arguments_reach_the_host_unchanged_and_its_history_names_the_operator() {
    let operator = Operator::new("");
    let (a, _other) =
        (operator.host("a", TREE), operator.host("other", &TREE.replace("web", "db")));
    let reason = "it's $(touch x); \"now\" -H b";
    let ran = operator
        .run(0, &["hold", "web", "-H", "a,other", "--parallel", "2", "-m", reason, "--json"]);
    assert_eq!(ran.results(), "a done, other skipped");
    let machine = nix::unistd::gethostname().expect("a host name").to_string_lossy().into_owned();
    let by = format!("root@{} through root", machine.split('.').next().unwrap());
    let held = a.row("t/web")["held"].clone();
    assert_eq!((&held["by"], &held["text"]), (&by.as_str().into(), &reason.into()));
    assert!(a.client_ok(&["events"]).contains(&by));

    operator.run(0, &["release", "web", "-H", "a"]);
    let before = a.generation("t/web");
    operator.run(0, &["signal", "web", "KILL", "-H", "a"]);
    a.wait("the restart", |a| a.generation("t/web") > before);
    operator.run(64, &["restart", "-H", "a"]).shows("no PATH");
}

#[test]
fn upgrade_and_shutdown_reach_every_host_and_can_be_repeated() {
    let operator = Operator::new("both = [\"a\", \"b\"]");
    let mut hosts = ["a", "b"].map(|name| operator.host(name, TREE));
    let before = hosts.each_ref().map(|host| (daemon_pid(host), host.pid("t/web")));
    assert_eq!(operator.run(0, &["upgrade", "-H", "all", "--json"]).results(), "a done, b done");
    for (host, (daemon, service)) in hosts.iter().zip(before) {
        assert!(daemon_pid(host) != daemon && host.pid("t/web") == service);
    }
    operator.run(0, &["shutdown", "-H", "all"]).shows("a, b done");
    assert!(hosts.iter_mut().all(|host| host.wait_for_exit().success()));
    operator.run(0, &["shutdown", "-H", "all"]).shows("a, b skipped woodward is not running");
}

#[test]
fn a_host_that_is_lost_during_a_change_is_unknown() {
    let operator = Operator::new("");
    let tree =
        format!("{TREE}autostart = false\nready = {{ log = \"never\", within = \"10m\" }}\n");
    let hosts = ["a", "b"].map(|name| operator.host(name, &tree));
    let ran = std::thread::scope(|scope| {
        let command = scope.spawn(|| operator.run(75, &["start", "web", "-H", "a,b", "--json"]));
        hosts[0].wait("the start to begin", |a| a.state("t/web") == "starting");
        let ssh = wait::until_some("ssh", || {
            operator
                .bed
                .leftovers()
                .iter()
                .find(|line| line.contains(" a woodward bridge"))?
                .split(' ')
                .next()?
                .parse()
                .ok()
        });
        kill(ssh, libc::SIGKILL);
        command.join().expect("the command exits with 75")
    });
    assert_eq!(ran.shows("lost the connection to a").results(), "a unknown, b skipped");
}
