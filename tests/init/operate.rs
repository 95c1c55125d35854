//! Tests the commands that operate a running init. `make small-check` runs them with the small
//! build as the daemon, and with both builds as the client.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::process::Output;

use serde_json::Value;

use super::*;

const TREE: &str = r#"
id = "box"
[[child]]
id = "web"
command = ["sh", "-c", "trap 'echo reloaded' HUP; echo run $WOODWARD_GENERATION is up; while :; do sleep 0.05; done"]
ready.log = "is up"
reload.signal = "SIGHUP"
[[child]]
id = "broken"
kind = "oneshot"
autostart = false
restart = "temporary"
command = ["sh", "-c", "echo no database; exit 3"]
"#;

fn start() -> Init {
    let dir = directory();
    fs::write(dir.path().join("tree.toml"), TREE).expect("a file can be written");
    let init = Init::run_in(
        InitMode::Pid1,
        dir,
        &["run", "tree.toml", "--socket", "sock", "--state", "state"],
    );
    Client { program: bed::program(), init: &init }.ok(&["is-up", "--wait", "60s", "web"]);
    init
}

struct Client<'a> {
    program: PathBuf,
    init: &'a Init,
}

impl Client<'_> {
    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(args).arg("--socket").arg(self.init.path().join("sock"));
        command
    }

    fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().expect("the program can be started")
    }

    fn ok(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert!(output.status.success(), "{args:?}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Asserts the exit code, and returns all output.
    fn fails(&self, args: &[&str], code: i32) -> String {
        let output = self.run(args);
        assert_eq!(output.status.code(), Some(code), "{args:?}: {output:?}");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    fn web(&self) -> Value {
        serde_json::from_str::<Value>(&self.ok(&["status", "--json", "web"])).expect("JSON")[0]
            .clone()
    }
}

#[test]
fn services_of_an_init_can_be_controlled_and_explained() {
    let mut programs = vec![bed::program(), PathBuf::from(env!("CARGO_BIN_EXE_woodward"))];
    programs.dedup();
    for program in programs {
        let init = start();
        let client = Client { program, init: &init };
        let first = client.web();
        assert!(client.ok(&["restart", "--dry-run", "web"]).contains("would restart box/web"));
        assert_eq!(client.web()["generation"], first["generation"]);

        client.ok(&["stop", "-m", "for a migration & more", "w*"]);
        assert_eq!(client.web()["state"], "stopped");
        assert!(client.ok(&["why", "web"]).contains("for a migration & more"));
        client.ok(&["start", "web"]);
        client.ok(&["restart", "--timeout", "60s", "web"]);
        let last = format!("run {} is up", client.web()["generation"]);
        let line = client.ok(&["logs", "-n1", "web"]);
        assert!(line.lines().count() == 1 && line.contains(&last), "{line}");
        assert!(
            client
                .ok(&["logs", "--since", "1h", "web"])
                .contains(&format!("run {} is up", first["generation"]))
        );
        assert!(client.ok(&["events", "--json", "web"]).contains("\"stopped_by_hand\""));

        let followed = fs::File::create(init.path().join("followed")).expect("a file can be made");
        let mut follower = client
            .command(&["logs", "-fn", "1", "web"])
            .stdout(followed)
            .spawn()
            .expect("a follower");
        until("the follower to print the last line", || {
            init.read("followed").contains(&last).then_some(())
        });
        client.ok(&["reload", "web"]);
        until("the follower to print a new line", || {
            init.read("followed").contains("reloaded").then_some(())
        });

        assert!(client.fails(&["start", "broken"], 1).contains("no database"));
        assert!(client.fails(&["restart", "wbe"], 64).contains("did you mean box/web?"));
        client.fails(&["stop"], 64);

        // After a crash of the daemon, the next one serves the same commands.
        let generation = client.web()["generation"].clone();
        let is_daemon = |pid: &i32| {
            fs::read(format!("/proc/{pid}/cmdline"))
                .is_ok_and(|line| line.split(|byte| *byte == 0).nth(1) == Some(b"daemon"))
        };
        send_signal(
            children(init.pid()).into_iter().find(is_daemon).expect("a daemon"),
            libc::SIGKILL,
        );
        client.ok(&["is-up", "--wait", "60s", "web"]);
        assert_eq!(client.web()["generation"], generation);
        client.ok(&["restart", "web"]);
        assert_ne!(client.web()["generation"], generation);

        // The follower continues with the next daemon.
        let reloads = || init.read("followed").matches("reloaded").count();
        let before = reloads();
        until("the follower to continue", || {
            client.ok(&["reload", "web"]);
            (reloads() > before).then_some(())
        });
        follower.kill().expect("the follower is running");
        follower.wait().expect("a child");
    }
}

#[test]
fn the_socket_of_an_init_serves_plain_http_clients() {
    let init = start();
    let request = |line: &str| {
        let mut stream = UnixStream::connect(init.path().join("sock")).expect("a connection");
        stream.write_all(format!("{line}\r\n\r\n").as_bytes()).expect("the request is sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        let (head, body) = response.split_once("\r\n\r\n").expect("headers and a body");
        let last: Value = serde_json::from_str(body.lines().last().expect("a line")).expect("JSON");
        (head.split(' ').nth(1).expect("a status").to_owned(), last)
    };
    let (status, rows) = request("GET /v1/status/box%2Fweb HTTP/1.0");
    assert_eq!((status.as_str(), &rows[0]["path"]), ("200", &Value::from("box/web")));
    let (status, outcome) = request("POST /v1/stop?path=web HTTP/1.0");
    assert_eq!((status.as_str(), &outcome["row"]["state"]), ("200", &Value::from("stopped")));
    assert_eq!(request("GET /v1/why?paht=web HTTP/1.0").0, "400");
    assert_ne!(request("GET /v1/start?path=web HTTP/1.0").0, "200");
    assert_eq!(request("GET /v1/up?path=web HTTP/1.0").1["up"], false);
}

/// `nc` and `socat` close their sending side at the end of their input.
#[test]
fn a_client_that_has_stopped_sending_gets_its_response() {
    let init = start();

    for version in ["1.0", "1.1"] {
        let mut stream = UnixStream::connect(init.path().join("sock")).expect("a connection");
        let request = format!("GET /v1/find?path=web HTTP/{version}\r\n\r\n");
        stream.write_all(request.as_bytes()).expect("the request is sent");
        stream.shutdown(Shutdown::Write).expect("the sending side is closed");

        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        let (_, body) = response.split_once("\r\n\r\n").expect("headers and a body");
        let found: Value = serde_json::from_str(body).expect("JSON");
        assert_eq!(found["paths"][0], "box/web");
    }
}
