//! What a command spends on loading, files and connections, and what must hold despite the savings.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use serde_json::{Value, json};
use woodward::internal::control::client::Client;
use woodward::internal::control::places::Host;

use crate::support::bed::{Bed, kill, program, repository};

const TREE: &str = "id = \"site\"\n[[child]]\nid = \"web\"\ncommand = \"sleep 1000\"\n";

#[test]
fn the_program_is_position_independent_and_has_full_relro() {
    let script = repository("tests/install/hardening");
    let output = Command::new(script).arg(program()).output().expect("the script can be started");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// A command must open a keeper's lock file before it can look the lock up in `/proc/locks`.
#[test]
fn a_command_reads_the_settings_once_and_ignores_the_lock_of_a_running_tree() {
    let mut bed = Bed::up(TREE);
    let sockets = bed.path().join("sockets");
    std::fs::create_dir(&sockets).expect("a directory");
    std::os::unix::fs::symlink(bed.socket(), sockets.join("site.sock")).expect("a link");
    bed.settings(&format!("runtime_directory = {sockets:?}\n"));

    let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC).expect("inotify");
    let watch = |name, events| inotify.add_watch(&bed.find(name), events).expect("a watch");
    // Linux would merge consecutive reads into one event if no close were reported between them.
    let settings = watch("woodward.toml", AddWatchFlags::IN_ACCESS | AddWatchFlags::IN_CLOSE);
    let lock = watch("keeper.pid", AddWatchFlags::IN_OPEN);

    for name in ["status", "is-up", "metrics"] {
        let mut command = bed.command();
        command.env_remove("WOODWARD_SOCKET").args([name, "--state", "state"]);
        let output = command.output().expect("the program can be started");
        assert!(output.status.success(), "{name}: {output:?}");

        let events = inotify.read_events().expect("events");
        let count = |watch, mask| {
            events.iter().filter(|event| event.wd == watch && event.mask.contains(mask)).count()
        };
        assert_eq!(count(settings, AddWatchFlags::IN_ACCESS), 1, "{name}");
        assert_eq!(count(lock, AddWatchFlags::IN_OPEN), 0, "{name}");
    }
    bed.stop();
}

#[test]
fn the_last_events_are_read_from_the_end_of_the_history() {
    const HOLE: u64 = 64 << 20;
    let mut bed = Bed::up(TREE);
    bed.client_ok(&["restart", "web"]);
    bed.client_ok(&["shutdown"]);
    bed.wait_for_exit();
    std::fs::remove_dir_all(bed.path().join("state/site/run")).expect("the run state exists");

    // Linux adds the reads of a child to those of the shell that has waited for it.
    let last_events = || {
        let script = r#""$0" events -n 3 --json --state state 2>/dev/null; cat /proc/$$/io >&2"#;
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).arg(program()).current_dir(bed.path());
        shell.envs(bed.command().get_envs().filter_map(|(name, value)| Some((name, value?))));
        let output = shell.output().expect("the shell can be started");

        let counters = String::from_utf8_lossy(&output.stderr);
        let read = counters.lines().find_map(|line| line.strip_prefix("rchar: ")).expect("a count");
        (String::from_utf8_lossy(&output.stdout).into_owned(), read.parse().expect("a number"))
    };
    let (expected, _): (String, u64) = last_events();
    assert_eq!(expected.lines().count(), 3, "{expected}");

    // The hole makes the last run long, without taking any space on the disk.
    let history = "state/site/history/history.jsonl";
    let text = bed.read(history);
    let (first, rest) = text.split_once('\n').expect("several events");
    let file = std::fs::File::create(bed.path().join(history)).expect("a file");
    file.write_all_at(format!("{first}\n").as_bytes(), 0).expect("the start is written");
    file.write_all_at(format!("\n{rest}").as_bytes(), HOLE).expect("the end is written");

    let (events, bytes_read) = last_events();
    assert_eq!(events, expected);
    assert!(bytes_read < HOLE / 8, "{bytes_read} bytes were read");
}

/// Serves `socket` like a daemon with this PID, and returns its requests, each with the number of
/// its connection. It closes the connection after it has answered `/last`, and instead of answering
/// `/crash`.
pub fn mock_daemon(socket: &Path, pid: u32) -> Receiver<String> {
    let listener = UnixListener::bind(socket).expect("a socket");
    let (sender, requests) = channel();
    let body = json!({
        "woodward": "0.9.0", "pid": pid, "host": "h", "started": "", "trees": [], "dropped": 0
    })
    .to_string();
    let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());

    let serve = move |number: usize, stream: UnixStream| {
        let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
        while let Some(line) = lines.next() {
            let _end_of_headers = lines.find(String::is_empty);
            let request = line.trim_end_matches(" HTTP/1.1");
            let _ = sender.send(format!("{number}: {request}"));
            if request.ends_with("/crash") {
                return;
            }
            let _ = (&stream).write_all(response.as_bytes());
            if request.ends_with("/last") {
                return;
            }
        }
    };
    std::thread::spawn(move || {
        for (number, stream) in listener.incoming().flatten().enumerate() {
            let serve = serve.clone();
            std::thread::spawn(move || serve(number, stream));
        }
    });
    requests
}

fn client_at(socket: &Path) -> Client {
    let host = Host { uid: 0, runtime: Vec::new(), named: true, others: Vec::new(), state: None };
    Client::find(Some(socket), &host).expect("the daemon responds")
}

/// Sends a query, and returns the PID in the response.
fn pid_at(client: &Client, uri: &str) -> i64 {
    let response: Value = client.get(&client.endpoints()[0], uri).expect("a response");
    response["pid"].as_i64().expect("a PID")
}

#[test]
fn queries_share_a_connection_until_the_daemon_closes_it() {
    let bed = Bed::new();
    let requests = mock_daemon(&bed.socket(), 1);
    let client = client_at(&bed.socket());
    for uri in ["/a", "/last", "/b", "/c"] {
        assert_eq!(pid_at(&client, uri), 1);
    }
    assert_eq!(
        Vec::from_iter(requests.try_iter()),
        ["0: GET /v1", "0: GET /a", "0: GET /last", "1: GET /b", "1: GET /c"]
    );
}

#[test]
fn a_change_is_sent_once_and_on_a_new_connection() {
    let bed = Bed::new();
    let requests = mock_daemon(&bed.socket(), 1);
    let client = client_at(&bed.socket());
    let problem = client.post::<Value>(&client.endpoints()[0], "/crash").expect_err("no response");
    assert!(problem.message.starts_with("lost the connection"), "{problem:?}");
    assert_eq!(Vec::from_iter(requests.try_iter()), ["0: GET /v1", "1: POST /crash"]);
}

#[test]
fn a_client_reaches_the_daemon_that_has_taken_over_the_socket() {
    let bed = Bed::new();
    mock_daemon(&bed.socket(), 1);
    let client = client_at(&bed.socket());
    std::fs::remove_file(bed.socket()).expect("the socket exists");
    mock_daemon(&bed.socket(), 2);
    assert_eq!(pid_at(&client, "/v1"), 2);
}

#[test]
fn a_client_outlives_a_crash_of_the_daemon() {
    let bed = Bed::up(TREE);
    let client = client_at(&bed.socket());
    let first = pid_at(&client, "/v1");
    kill(first as i32, libc::SIGKILL);
    bed.wait("the next daemon", |bed| bed.client(&["is-up"]).status.success());
    assert_ne!(pid_at(&client, "/v1"), first);
    bed.stop();
}
