//! Tests the guards as real processes: a process with an older fencing token must have no further
//! effect on the shared resource.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use crate::support::bed::program;
use crate::support::wait;

/// A child process. Dropping it kills its whole process group.
struct Process {
    child: Child,
}

impl Process {
    /// Starts `woodward guard WORDS` as `node`, with this fencing token.
    fn guard(words: &[&str], node: &str, token: u64) -> Process {
        let mut command = Command::new(program());
        command.arg("guard").args(words).stdin(Stdio::null());
        command
            .env("FENCING_TOKEN", token.to_string())
            .env("WOODWARD_GROUP", "g")
            .env("WOODWARD_NODE", node);
        Process::spawn(&mut command)
    }

    fn spawn(command: &mut Command) -> Process {
        let child = command
            .env_remove("FENCING_TOKEN_FILE")
            .stderr(Stdio::piped())
            .process_group(0)
            .spawn();
        Process { child: child.expect("it starts") }
    }

    fn signal(&self, signal: i32) {
        // SAFETY: this only signals a process group that the test has created.
        unsafe { libc::kill(-(self.child.id() as i32), signal) };
    }

    /// Waits for the process to exit. Returns its exit code, or `None` if it was killed, and its
    /// standard error.
    fn wait_for_exit(&mut self) -> (Option<i32>, String) {
        let status =
            wait::until_some("the end of a process", || self.child.try_wait().expect("it is ours"));
        let mut words = String::new();
        if let Some(mut errors) = self.child.stderr.take() {
            let _ = errors.read_to_string(&mut words);
        }
        (status.code(), words)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.signal(libc::SIGKILL);
        let _ = self.child.wait();
    }
}

/// A mock shared resource. It accepts lines of the form `TOKEN ...` from any client, and records
/// the tokens in order of arrival.
struct Resource {
    listener: TcpListener,
    /// The connections in the order of acceptance, so that older data is read first.
    connections: Vec<(TcpStream, Vec<u8>)>,
    lines: Vec<u64>,
}

impl Resource {
    fn new() -> Resource {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.set_nonblocking(true).expect("it can be asked");
        Resource { listener, connections: Vec::new(), lines: Vec::new() }
    }

    fn address(&self) -> String {
        self.listener.local_addr().expect("it is bound").to_string()
    }

    /// Accepts new connections and reads the data that has arrived.
    fn poll(&mut self) {
        while let Ok((connection, _)) = self.listener.accept() {
            connection.set_nonblocking(true).expect("it can be asked");
            self.connections.push((connection, Vec::new()));
        }
        for (connection, rest) in &mut self.connections {
            let mut piece = [0; 4096];
            while let Ok(n @ 1..) = connection.read(&mut piece) {
                rest.extend_from_slice(&piece[..n]);
            }
            while let Some(end) = rest.iter().position(|b| *b == b'\n') {
                let line: Vec<u8> = rest.drain(..=end).collect();
                let token =
                    String::from_utf8_lossy(&line).split_whitespace().next().map(str::parse);
                self.lines.push(token.expect("a token").expect("a number"));
            }
        }
    }

    fn count(&mut self, token: u64) -> usize {
        self.poll();
        self.lines.iter().filter(|t| **t == token).count()
    }

    /// Counts the writes whose token is lower than that of an earlier write.
    fn stale_writes(&self) -> usize {
        let mut newest = 0;
        self.lines
            .iter()
            .filter(|token| {
                newest = newest.max(**token);
                **token < newest
            })
            .count()
    }
}

/// A running guard proxy and its address.
struct Proxy {
    process: Process,
    address: String,
    /// The proxy's standard error, which is kept open so that it can keep logging.
    errors: BufReader<std::process::ChildStderr>,
    /// The state directory, unless the test has its own.
    _state: Option<tempfile::TempDir>,
}

/// Starts `woodward guard proxy` on any port, with this state directory.
fn start_proxy(state: &Path, to: &str, words: &[&str]) -> Process {
    let mut command = Command::new(program());
    command.args(["guard", "proxy", "--listen", "127.0.0.1:0", "--to", to]).args(words);
    Process::spawn(command.env("WOODWARD_STATE_DIRECTORY", state).stdin(Stdio::null()))
}

impl Proxy {
    fn new(to: &str, words: &[&str]) -> Proxy {
        let state = tempfile::tempdir().expect("a directory");
        let proxy = Proxy::with_state(state.path(), to, words);
        Proxy { _state: Some(state), ..proxy }
    }

    fn with_state(state: &Path, to: &str, words: &[&str]) -> Proxy {
        let mut process = start_proxy(state, to, words);
        let mut errors = BufReader::new(process.child.stderr.take().expect("it was asked for"));
        let mut line = String::new();
        errors.read_line(&mut line).expect("it says where it listens");
        let address =
            line.strip_prefix("listening at ").and_then(|l| l.split(',').next()).expect(&line);
        Proxy { process, address: address.to_owned(), errors, _state: None }
    }

    /// Connects, sends `bytes`, and returns the stream and the first line of the response.
    fn send(&self, bytes: &[u8]) -> (TcpStream, String) {
        let mut stream = TcpStream::connect(&self.address).expect("it listens");
        stream.write_all(bytes).expect("it listens");
        stream.set_read_timeout(Some(wait::timeout())).expect("a bound");
        let mut answer = String::new();
        BufReader::new(&stream).read_line(&mut answer).expect("it answers");
        (stream, answer.trim_end().to_owned())
    }
}

/// Starts a service that writes `TOKEN n` every half millisecond through `woodward guard connect`.
fn start_writer(proxy: &str, token: u64) -> Process {
    let text = format!(
        "import subprocess, sys, time\n\
         p = subprocess.Popen([{:?}, 'guard', 'connect', {proxy:?}], stdin=subprocess.PIPE)\n\
         n = 0\n\
         while True:\n\
         \x20   n += 1\n\
         \x20   p.stdin.write(b'{token} %d\\n' % n); p.stdin.flush()\n\
         \x20   time.sleep(0.0005)\n",
        program().to_string_lossy()
    );
    let mut command = Command::new("python3");
    command.args(["-c", &text]).env("FENCING_TOKEN", token.to_string()).env("WOODWARD_GROUP", "g");
    Process::spawn(command.stdin(Stdio::null()).stdout(Stdio::null()))
}

#[test]
fn a_frozen_old_owner_writes_nothing_through_the_proxy() {
    let dir = tempfile::tempdir().expect("a directory");
    let state = dir.path().join("newest");
    let mut resource = Resource::new();
    let proxy = Proxy::new(&resource.address(), &["--state", &state.to_string_lossy()]);
    let mut old = start_writer(&proxy.address, 1);
    for token in 2..=12 {
        wait::until_some("the old one to write", || (resource.count(token - 1) > 20).then_some(()));
        old.signal(libc::SIGSTOP);
        let new = start_writer(&proxy.address, token);
        wait::until_some("the new one to write", || (resource.count(token) > 20).then_some(()));
        old.signal(libc::SIGCONT);
        wait::until_some("the old one to be told", || {
            resource.poll();
            old.child.try_wait().expect("it is ours")
        });
        old = new;
    }
    assert_eq!(resource.stale_writes(), 0, "writes with an old token");
    assert_eq!(fs::read_to_string(&state).expect("it is written down"), "g 12\n");
}

#[test]
fn a_proxy_that_was_killed_remembers_the_newest_token() {
    let dir = tempfile::tempdir().expect("a directory");
    let state = dir.path().join("newest");
    let resource = Resource::new();
    let words = ["--state", &state.to_string_lossy()];
    for round in 0..3 {
        let mut proxy = Proxy::new(&resource.address(), &words);
        let newest = 10 + round;
        if round > 0 {
            let (_, answer) = proxy.send(format!("WOODWARD/1 g {}\n", newest - 2).as_bytes());
            let words = format!(
                "WOODWARD/1 refused: token {} of g is outdated, {} has been seen",
                newest - 2,
                newest - 1
            );
            assert_eq!(answer, words);
        }
        assert_eq!(proxy.send(format!("WOODWARD/1 g {newest}\n").as_bytes()).1, "WOODWARD/1 ok");
        assert_eq!(proxy.send(format!("WOODWARD/1 g {newest}\n").as_bytes()).1, "WOODWARD/1 ok");
        assert_eq!(proxy.send(b"WOODWARD/1 other 1\n").1, "WOODWARD/1 ok", "each group for itself");
        let all = ["proxy", "--listen", "127.0.0.1:0", "--to", "127.0.0.1:1", "--state", words[1]];
        let (code, output) = Process::guard(&all, "store", 0).wait_for_exit();
        assert_eq!((code, output.contains("another proxy uses it")), (Some(1), true), "{output}");
        proxy.process.signal(libc::SIGKILL);
        proxy.process.wait_for_exit();
    }
}

#[test]
fn a_proxy_remembers_its_tokens_by_default_or_does_not_start() {
    let dir = tempfile::tempdir().expect("a directory");
    let state = dir.path().join("state");
    let resource = Resource::new();
    for (token, expected) in [(7, "ok"), (6, "refused: token 6 of g is outdated, 7 has been seen")]
    {
        let proxy = Proxy::with_state(&state, &resource.address(), &[]);
        let (_, answer) = proxy.send(format!("WOODWARD/1 g {token}\n").as_bytes());
        assert_eq!(answer, format!("WOODWARD/1 {expected}"));
    }

    // Even root can create neither a directory below a file nor a file in the place of a directory.
    let file = state.join("guard-proxy-127.0.0.1:0.tokens");
    fs::create_dir(state.join("guard-proxy-127.0.0.1:0.tokens.new")).expect("it can be made");
    for directory in [&file.join("below"), &state] {
        let (code, output) = start_proxy(directory, &resource.address(), &[]).wait_for_exit();
        assert_eq!((code, output.contains("--state FILE")), (Some(1), true), "{output}");
    }
    assert_eq!(fs::read_to_string(file).expect("it is there"), "g 7\n");
}

#[test]
fn a_connection_without_a_valid_preamble_is_refused() {
    let mut resource = Resource::new();
    let mut proxy = Proxy::new(&resource.address(), &["--group", "g"]);
    let (mut good, answer) = proxy.send(b"WOODWARD/1 g 7\n7 first\n");
    assert_eq!(answer, "WOODWARD/1 ok");
    for bytes in
        ["GET / HTTP/1.1\r\n\r\n", "WOODWARD/1 g x\n", "\n", &"x".repeat(5000), "WOODWARD/9 g 8\n"]
    {
        let answer = proxy.send(bytes.as_bytes()).1;
        assert!(
            answer.starts_with("WOODWARD/1 refused: the connection did not start with"),
            "{bytes:?}: {answer}"
        );
    }
    assert_eq!(
        proxy.send(b"WOODWARD/1 h 9\n").1,
        "WOODWARD/1 refused: this proxy does not accept the group h"
    );
    // A client that connects and sends nothing is not logged.
    drop(TcpStream::connect(&proxy.address).expect("it listens"));
    let (_, answer) = proxy.send(b"WOODWARD/1 g 6\n6 too late\n");
    assert_eq!(answer, "WOODWARD/1 refused: token 6 of g is outdated, 7 has been seen");
    good.write_all(b"7 second\n").expect("it is still open");
    wait::until_some("what was let in", || (resource.count(7) == 2).then_some(()));
    assert_eq!(resource.lines, [7, 7]);
    proxy.process.signal(libc::SIGKILL);
    let mut output = String::new();
    proxy.errors.read_to_string(&mut output).expect("text");
    assert_eq!(output.matches("refused ").count(), 7, "{output}");
}

#[test]
fn concurrent_clients_never_write_out_of_token_order() {
    let mut resource = Resource::new();
    let proxy = Proxy::new(&resource.address(), &[]);
    let clients: Vec<_> = (0..60_u64)
        .map(|n| {
            let (address, token) = (proxy.address.clone(), n * 37 % 60 + 1);
            std::thread::spawn(move || {
                let mut stream = TcpStream::connect(address).expect("it listens");
                let _ = stream.write_all(format!("WOODWARD/1 g {token}\n").as_bytes());
                let mut answer = String::new();
                let _ = BufReader::new(&stream).read_line(&mut answer);
                while answer.trim_end() == "WOODWARD/1 ok"
                    && stream.write_all(format!("{token}\n").as_bytes()).is_ok()
                {
                    sleep(Duration::from_micros(300));
                    if token == 60 {
                        return;
                    }
                }
            })
        })
        .collect();
    wait::until_some("all to be over", || {
        resource.poll();
        clients.iter().all(|c| c.is_finished()).then_some(())
    });
    wait::until_some("the newest", || (resource.count(60) == 1).then_some(()));
    assert_eq!(resource.stale_writes(), 0, "{:?}", resource.lines);
}

#[test]
fn guard_connect_forwards_a_client_that_knows_no_tokens() {
    let mut resource = Resource::new();
    let proxy = Proxy::new(&resource.address(), &[]);
    let mut connect =
        Process::guard(&["connect", &proxy.address, "--listen", "127.0.0.1:0"], "h1", 5);
    let mut errors = BufReader::new(connect.child.stderr.take().expect("it was asked for"));
    let mut line = String::new();
    errors.read_line(&mut line).expect("it says where it listens");
    let local = line
        .strip_prefix("listening at ")
        .and_then(|l| l.split(',').next())
        .expect(&line)
        .to_owned();
    let mut client = TcpStream::connect(&local).expect("it listens");
    client.write_all(b"5 hello\n").expect("it is passed on");
    wait::until_some("what was written", || (resource.count(5) == 1).then_some(()));
    let (mut other, _) = resource.connections.pop().expect("it is connected");
    other.write_all(b"and back\n").expect("it is connected");
    let mut back = String::new();
    BufReader::new(&client).read_line(&mut back).expect("it comes");
    assert_eq!(back, "and back\n");
    assert_eq!(proxy.send(b"WOODWARD/1 g 6\n").1, "WOODWARD/1 ok");
    assert_eq!(client.read(&mut [0; 8]).unwrap_or(0), 0, "it was cut");
    let mut late = TcpStream::connect(&local).expect("it listens");
    assert_eq!(late.read(&mut [0; 8]).unwrap_or(0), 0, "it was refused");
    let (code, output) = Process::guard(&["connect", &proxy.address], "h1", 5).wait_for_exit();
    assert_eq!(code, Some(1));
    assert!(output.contains("token 5 of g is outdated, 6 has been seen"), "{output}");
}

/// A directory with a lock file, and a log to which writers append their token every half
/// millisecond.
struct Storage {
    dir: tempfile::TempDir,
}

impl Storage {
    fn new() -> Storage {
        Storage { dir: tempfile::tempdir().expect("a directory") }
    }

    fn lock(&self) -> PathBuf {
        self.dir.path().join("lock")
    }

    /// Runs a command under the lock, with a `--fuse` that is long enough for a busy machine.
    fn run(&self, token: u64, command: &[&str]) -> Process {
        self.run_with_fuse("1m", token, command)
    }

    /// Runs a command under the lock, with this `--fuse`.
    fn run_with_fuse(&self, fuse: &str, token: u64, command: &[&str]) -> Process {
        let lock = self.lock();
        let lock = lock.to_string_lossy();
        let words = [&["lock", &lock, "--fuse", fuse, "--"], command].concat();
        Process::guard(&words, &format!("h{token}"), token)
    }

    fn writer(&self, token: u64) -> Process {
        let text = format!(
            "import time\nwhile True:\n    open('log', 'a').write('{token}\\n')\n    time.sleep(0.0005)\n"
        );
        let text = text.replace("'log'", &format!("{:?}", self.dir.path().join("log")));
        self.run_with_fuse("3s", token, &["python3", "-c", &text])
    }

    /// Returns the number of writes for each token, and the number of writes with an older token
    /// after a newer one.
    fn log(&self) -> (BTreeMap<u64, usize>, usize) {
        let text = fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
        let (mut counts, mut newest, mut old) = (BTreeMap::new(), 0, 0);
        for token in text.lines().filter_map(|line| line.parse::<u64>().ok()) {
            *counts.entry(token).or_default() += 1;
            newest = newest.max(token);
            old += usize::from(token < newest);
        }
        (counts, old)
    }

    fn writes(&self, token: u64) -> usize {
        self.log().0.get(&token).copied().unwrap_or_default()
    }

    /// Starts a writer and waits until it is writing.
    fn start_and_await_writer(&self, token: u64) -> Process {
        let mut writer = self.writer(token);
        wait::until_some("a node to write", || {
            // The whole machine may stall for longer than `--fuse`, which kills the writer.
            if writer.child.try_wait().expect("it is ours").is_some() {
                writer = self.writer(token);
            }
            (self.writes(token) > 20).then_some(())
        });
        writer
    }
}

fn lock_epoch(lock: &Path) -> String {
    let text = fs::read_to_string(lock).unwrap_or_default();
    text.lines().find_map(|line| line.strip_prefix("epoch ")).unwrap_or_default().to_owned()
}

#[test]
fn a_frozen_old_owner_writes_nothing_after_losing_the_lock() {
    let storage = Storage::new();
    let mut old = storage.start_and_await_writer(1);
    for token in 2..=11 {
        old.signal(libc::SIGSTOP);
        // In a real cluster, `wait` keeps another node from taking over before this.
        wait::until_some("the fuse to burn", || old.child.try_wait().expect("it is ours"));
        let new = storage.start_and_await_writer(token);
        old.signal(libc::SIGCONT);
        old = new;
    }
    assert_eq!(storage.log().1, 0, "writes with an old token");
}

#[test]
fn a_newer_token_kills_the_command_of_an_older_one() {
    let storage = Storage::new();
    let mut old = storage.run(
        1,
        &[
            "sh",
            "-c",
            "sleep 1000 & echo $! > \"$0\"; wait",
            &storage.dir.path().join("pid").to_string_lossy(),
        ],
    );
    let behind = wait::until_some("what it has forked", || {
        fs::read_to_string(storage.dir.path().join("pid")).ok()?.trim().parse::<i32>().ok()
    });
    let new = storage.run(2, &["sleep", "1000"]);
    let (code, output) = old.wait_for_exit();
    assert_eq!(code, Some(1));
    assert!(output.contains("under token 1: h2 holds it with token 2"), "{output}");
    // SAFETY: signal 0 only checks whether the process exists.
    assert_ne!(unsafe { libc::kill(behind, 0) }, 0, "what it has forked is gone too");
    let (code, output) = storage
        .run(1, &["touch", &storage.dir.path().join("touched").to_string_lossy()])
        .wait_for_exit();
    assert_eq!((code, output.contains("h2 holds it with token 2")), (Some(1), true), "{output}");
    assert!(!storage.dir.path().join("touched").exists(), "it never began");
    // The newer guard repairs a lock file that a frozen older guard has overwritten.
    let late = storage.dir.path().join("late");
    fs::write(&late, "woodward lock 1\ngroup g\nepoch 1\nnode h1\n").expect("it can be written");
    fs::rename(late, storage.lock()).expect("it can be put there");
    wait::until_some("the right epoch", || (lock_epoch(&storage.lock()) == "2").then_some(()));
    fs::remove_file(storage.lock()).expect("it can be removed");
    wait::until_some("the right epoch", || (lock_epoch(&storage.lock()) == "2").then_some(()));
    drop(new);
}

#[test]
fn only_the_newest_of_many_concurrent_guards_survives() {
    let storage = Storage::new();
    let mut all: Vec<Process> =
        (1..=12).map(|n| storage.run(n * 5 % 13, &["sleep", "1000"])).collect();
    wait::until_some("one that is left", || {
        let left = all
            .iter_mut()
            .filter_map(|p| p.child.try_wait().expect("it is ours").is_none().then_some(()))
            .count();
        (left == 1 && lock_epoch(&storage.lock()) == "12").then_some(())
    });
    let files = fs::read_dir(storage.dir.path()).expect("it is there").count();
    assert_eq!(files, 1, "nothing but the lock is left");
}

#[test]
fn exit_codes_and_signals_pass_through_the_lock_guard() {
    let storage = Storage::new();
    assert_eq!(storage.run(1, &["sh", "-c", "exit 7"]).wait_for_exit().0, Some(7));
    assert_eq!(storage.run(1, &["sh", "-c", "kill -KILL $$"]).wait_for_exit().0, Some(137));
    let mark = storage.dir.path().join("mark");
    let text =
        format!("trap 'exit 3' TERM; touch {}; while :; do sleep 0.01; done", mark.display());
    let mut told = storage.run(1, &["sh", "-c", &text]);
    wait::until_some("a command that listens", || mark.exists().then_some(()));
    // SAFETY: this only signals a child of the test.
    unsafe { libc::kill(told.child.id() as i32, libc::SIGTERM) };
    assert_eq!(told.wait_for_exit().0, Some(3));
    let (code, output) = storage.run(1, &["/no/such/program"]).wait_for_exit();
    assert_eq!((code, output.contains("cannot run /no/such/program")), (Some(1), true), "{output}");
}
