//! The interactive clients, which reach the daemons' sockets through ssh.

use std::process::Command;

use super::TREE;
use super::ssh::Operator;
use crate::support::bed::{free_port, program};
use crate::support::{console, wait};
use crate::web::{Console, fetch};

#[test]
fn the_web_console_shows_and_controls_trees_with_the_same_id_on_several_hosts() {
    let operator = Operator::new("site = [\"a\", \"b\", \"down\"]");
    let (a, b) = (operator.host("a", TREE), operator.host("b", TREE));
    operator.configure("down", &format!("Port {}", free_port()));
    let console = Console::start(&operator.bed, &["-H", "all"]);
    let request = |line: &str| {
        fetch(console.address(), line, &[&console.auth_header()], "").expect("the console answers")
    };
    wait::until("both hosts", || {
        let rows = request("GET /v1/status").body;
        rows.contains("\"a:t/web\"") && rows.contains("\"b:t/web\"")
    });
    wait::until("the third host", || request("GET /v1/up").body.contains("cannot reach down"));
    let response = request("POST /v1/stop?path=b:t/web");
    assert!(response.body.contains("\"outcome\""), "{}", response.body);
    assert_eq!([a.state("t/web"), b.state("t/web")], ["up", "stopped"]);
    crate::web::run_scenario("site", &console, &[]);
    assert_eq!(operator.logins(), 2);
}

#[test]
fn top_shows_every_host_and_restarts_a_service_on_one() {
    let operator = Operator::new("site = [\"a\", \"b\"]");
    let (a, b) = (operator.host("a", TREE), operator.host("b", TREE));
    let before = [a.pid("t/web"), b.pid("t/web")];
    // The server has the operator's environment, so it is killed with the operator's other
    // processes.
    let tmux = |args: &[&str]| {
        let template = operator.command(&[]);
        let variables = template.get_envs().filter_map(|(name, value)| Some((name, value?)));
        let out = Command::new("tmux")
            .envs(variables)
            .arg("-S")
            .arg(operator.bed.path().join("tmux"))
            .args(args)
            .output();
        String::from_utf8_lossy(&out.expect("tmux is installed: make needs").stdout).into_owned()
    };
    let shows = |text: &str| wait::until(text, || tmux(&["capture-pane", "-p"]).contains(text));
    tmux(&[
        "-f",
        "/dev/null",
        "new-session",
        "-d",
        "-x",
        "110",
        "-y",
        "20",
        &format!("{} top -H all", program().display()),
    ]);
    for pid in before.iter() {
        shows(&pid.to_string());
    }
    tmux(&["send-keys", "End", "r"]);
    shows("restart b:t/web? y/n");
    tmux(&["send-keys", "y"]);
    b.wait("the restart", |b| {
        b.row("t/web")["state"] == "up" && b.row("t/web")["pid"] != before[1]
    });
    assert_eq!(a.pid("t/web"), before[0]);
    assert!(b.client_ok(&["events"]).contains(" through root"));
}

#[test]
fn attach_and_exec_reach_a_service_on_another_host() {
    let operator = Operator::new("");
    let a = operator.host("a", &console::tree(""));
    operator.run(0, &["attach", "ioc", "-H", "a", "--send", "dbl"]);
    console::wait_for(&a, &["logs", "ioc"], "got [dbl]");
    console::wait_for(&a, &["events", "ioc"], "through root typed: dbl");
    // This is more output than the connection buffers.
    let ran = operator
        .run(7, &["exec", "plain", "-H", "a", "--", "sh", "-c", "yes | head -c 3000000; exit 7"]);
    assert!(ran.stdout == "y\n".repeat(1_500_000), "{} bytes", ran.stdout.len());
    assert_eq!(operator.logins(), 2);
}
