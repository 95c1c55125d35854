//! Operations on other hosts that wait for a busy service.

use std::process::Stdio;

use super::ssh::Operator;
use crate::support::bed::kill;

const CAMERA: &str =
    "id = \"t\"\n[[child]]\nid = \"camera\"\ncommand = \"sleep 1000\"\nbusy.exec = \"true\"\n";

#[test]
fn a_wait_on_another_host_is_shown_and_can_be_ended() {
    let operator = Operator::new("site = [\"a\", \"b\"]");
    let [host, _other] = ["a", "b"].map(|name| operator.host(name, CAMERA));
    let camera = host.pid("t/camera");
    let wait_for_operation = |is_waiting: bool| {
        host.wait("the list of waits", |bed| {
            bed.client_ok(&["waits", "--json"]).contains("\"busy\"") == is_waiting
        });
    };
    operator.bed.write("tree.toml", &CAMERA.replace("1000", "2000"));

    for args in [["apply", "tree.toml", "-H", "a"], ["restart", "camera", "-H", "a"]] {
        let mut client =
            operator.command(&args).stdout(Stdio::null()).spawn().expect("the program starts");
        wait_for_operation(true);
        operator
            .run(0, &["status", "-H", "all"])
            .shows("t/camera")
            .shows("woodward waits --cancel");

        kill(client.id() as i32, libc::SIGINT);
        client.wait().expect("the client exits");
        wait_for_operation(false);
        host.wait("the previous file", |bed| bed.read("tree.toml") == CAMERA);
    }
    assert_eq!(host.pid("t/camera"), camera);

    host.client_ok(&["stop", "camera", "--no-wait"]);
    wait_for_operation(true);
    let listed = operator.run(0, &["waits", "-H", "all", "--json"]).json();
    operator.run(
        0,
        &["waits", "-H", "all", "--now", listed[0]["waits"][0]["id"].as_str().expect("an ID")],
    );
    host.wait("the stop", |bed| bed.state("t/camera") == "stopped");
}
