//! Tests the rights of other users on supervisorctl's socket, and the limits on connections.

use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Output, Stdio};

use crate::support::bed::{Bed, kill, program};

/// The user and group IDs of a member of the group `daemon`, and of a user without any group in
/// common.
const MEMBER: (u32, u32) = (4711, 1);
const STRANGER: (u32, u32) = (4712, 4712);

/// The daemon's limit on open files in the tests of the limits.
const DESCRIPTORS: usize = 256;

/// Opens connections with unfinished requests, and keeps them until its standard input is closed.
const LEAKY_CLIENT: &str = "import socket, sys
kept = [socket.socket(socket.AF_UNIX) for _ in range(int(sys.argv[2]))]
for client in kept:
    client.connect(sys.argv[1])
    try: client.send(b'GET /v1 HTTP/1.1\\r\\n')
    except OSError: pass
print('connected', flush=True)
sys.stdin.read()";

/// A woodward that runs as `supervisord`, with the program `web`.
struct Supervisord {
    process: Child,
    bed: Bed,
}

impl Supervisord {
    fn start(socket_keys: &str) -> Supervisord {
        let mut bed = Bed::new();
        let dir = bed.path().to_owned();
        fs::set_permissions(&dir, Permissions::from_mode(0o755)).expect("it is ours");
        // Other users may not have access to the original binary. `cp` avoids ETXTBSY.
        assert!(
            Command::new("cp")
                .arg(program())
                .arg(dir.join("woodward"))
                .status()
                .expect("cp runs")
                .success()
        );
        for name in ["supervisord", "supervisorctl"] {
            symlink("woodward", dir.join(name)).expect("a link can be made");
        }

        bed.settings(&format!(
            "runtime_directory = {:?}\nstate_directory = {:?}\n",
            dir.join("run"),
            dir.join("state")
        ));
        bed.write(
            "app.conf",
            &format!(
                "[unix_http_server]\nfile=%(here)s/ctl.sock\n{socket_keys}\n[supervisord]\nchildlogdir=%(here)s\n\
                 [program:web]\ncommand=sleep 1000\nstartsecs=0\nautorestart=true\n"
            ),
        );
        bed.set_program(&dir.join("supervisord"));
        let process =
            bed.command().args(["-n", "-s", "-c", "app.conf"]).spawn().expect("it starts");
        bed.set_program(&dir.join("woodward"));

        let supervisord = Supervisord { process, bed };
        supervisord.bed.wait_until_up();
        supervisord
    }

    fn run(&self, (uid, gid): (u32, u32), name: &str, args: &[&str]) -> Output {
        let mut command = Command::new(self.bed.path().join(name));
        command.args(args).env("WOODWARD_SETTINGS", "/dev/null").current_dir(self.bed.path());
        command.uid(uid).gid(gid).stdin(Stdio::null()).output().expect("the copy can be executed")
    }

    fn control(&self, user: (u32, u32), action: &str) -> Output {
        self.run(user, "supervisorctl", &["-c", "app.conf", action])
    }

    /// Returns the HTTP status of a request on supervisorctl's socket.
    fn status_of(&self, (uid, gid): (u32, u32), method: &str, target: &str) -> String {
        let mut curl = Command::new("curl");
        curl.args([
            "-qso",
            "/dev/null",
            "-w",
            "%{http_code}",
            "--noproxy",
            "*",
            "--unix-socket",
            "ctl.sock",
            "-X",
            method,
        ]);
        curl.arg(format!("http://localhost{target}")).current_dir(self.bed.path());
        String::from_utf8_lossy(&curl.uid(uid).gid(gid).output().expect("curl runs").stdout)
            .into_owned()
    }

    fn web(&self) -> serde_json::Value {
        let is_web = |row: &serde_json::Value| {
            row["path"].as_str().is_some_and(|path| path.ends_with("/web"))
        };
        self.bed.status().into_iter().rfind(is_web).expect("the program has a row")
    }

    fn daemon_pid(&self) -> i32 {
        let mut stream = UnixStream::connect(self.bed.socket()).expect("the daemon listens");
        let mut response = String::new();
        stream.write_all(b"GET /v1 HTTP/1.0\r\n\r\n").expect("the daemon reads");
        stream.read_to_string(&mut response).expect("the daemon answers");
        let (_, body) = response.split_once("\r\n\r\n").expect("a body");
        let about: serde_json::Value = serde_json::from_str(body).expect("JSON");
        about["pid"].as_i64().and_then(|pid| pid.try_into().ok()).expect("a PID")
    }

    fn limit_descriptors(&self) {
        let limit = [format!("--pid={}", self.daemon_pid()), format!("--nofile={DESCRIPTORS}:")];
        assert!(Command::new("prlimit").args(limit).status().expect("prlimit runs").success());
    }

    fn leak_connections(&self, (uid, gid): (u32, u32)) -> Child {
        let mut command = Command::new("/usr/bin/python3");
        command
            .args(["-c", LEAKY_CLIENT, "ctl.sock", &(DESCRIPTORS + 50).to_string()])
            .current_dir(self.bed.path());
        let mut client = command
            .uid(uid)
            .gid(gid)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("it starts");

        let mut line = String::new();
        BufReader::new(client.stdout.take().expect("it is piped"))
            .read_line(&mut line)
            .expect("a line");
        assert_eq!(line, "connected\n");
        client
    }

    fn assert_crash_is_handled(&self) {
        let pid = self.web()["pid"].as_i64().expect("the program runs");
        kill(pid.try_into().expect("a PID"), libc::SIGKILL);
        self.bed.wait("the restart", |_| self.web()["pid"].as_i64().is_some_and(|new| new != pid));
    }
}

impl Drop for Supervisord {
    fn drop(&mut self) {
        kill(self.process.id().cast_signed(), libc::SIGTERM);
        self.process.wait().ok();
    }
}

#[test]
fn the_group_of_the_supervisorctl_socket_gets_only_its_actions() {
    let with_password =
        Supervisord::start("chmod=0770\nchown=root:daemon\nusername=admin\npassword=example");
    let refused = with_password.control(MEMBER, "stop web");
    assert!(refused.stdout.starts_with(b"ERROR: Server requires authentication"), "{refused:?}");
    assert!(with_password.control((0, 0), "status web").status.success());

    let supervisord = Supervisord::start("chmod=0770\nchown=root:daemon");
    for action in
        ["status", "restart web", "signal CONT web", "tail web", "pid", "reread", "update", "avail"]
    {
        let output = supervisord.control(MEMBER, action);
        assert!(output.status.success(), "{action}: {output:?}");
    }

    for socket in ["ctl.sock".into(), supervisord.bed.socket()] {
        let socket = socket.to_str().expect("UTF-8");
        let output =
            supervisord.run(MEMBER, "woodward", &["exec", "--socket", socket, "web", "--", "id"]);
        assert_eq!(output.status.code(), Some(77), "{output:?}");
    }

    let web = supervisord.web()["path"].as_str().expect("a path").to_owned();
    for (method, target) in [
        ("POST", "/v1/apply?dry_run=true".to_owned()),
        ("POST", "/v1/upgrade".to_owned()),
        ("GET", "/v1/settings".to_owned()),
        ("GET", "/v1/logs".to_owned()),
        ("GET", format!("/v1/logs?path={web},other")),
        ("POST", "/v1/stop?path=other/web".to_owned()),
        ("POST", format!("/v1/stop?path={web}&save=true")),
        ("POST", format!("/v1/stop?path={web}&by=root")),
    ] {
        assert_eq!(supervisord.status_of(MEMBER, method, &target), "403", "{target}");
    }
}

#[test]
fn another_user_sees_and_shuts_down_only_the_programs_of_the_file() {
    let supervisord = Supervisord::start("chmod=0777");
    let bed = &supervisord.bed;
    bed.write("other.conf", "[supervisord]\n[program:db]\ncommand=sleep 1000\nstartsecs=0\n");
    bed.client_ok(&["apply", "other.conf"]);
    let states = |name: &str| {
        let rows = bed
            .status()
            .into_iter()
            .filter(|row| row["path"].as_str().is_some_and(|it| it.ends_with(name)));
        rows.map(|row| row["state"].clone()).collect::<Vec<_>>()
    };

    let args = ["-c", "other.conf", "-s", "unix://ctl.sock", "status"];
    assert!(supervisord.run(STRANGER, "supervisorctl", &args).stdout.starts_with(b"web "));

    assert!(supervisord.control(STRANGER, "shutdown").status.success());
    assert_eq!((states("/web"), states("/db")), (vec![], vec!["up".into()]));

    assert!(supervisord.control(STRANGER, "reload").status.success());
    bed.wait("the program", |_| states("/web") == ["up"]);
    let mut curl = Command::new("curl");
    curl.args([
        "-qsf",
        "--noproxy",
        "*",
        "--unix-socket",
        "ctl.sock",
        "http://localhost/RPC2",
        "-d",
    ]);
    curl.arg("<methodCall><methodName>supervisor.shutdown</methodName></methodCall>");
    assert!(
        curl.current_dir(bed.path())
            .uid(STRANGER.0)
            .gid(STRANGER.1)
            .output()
            .unwrap()
            .status
            .success()
    );
    assert_eq!((states("/web"), states("/db")), (vec![], vec!["up".into()]));
}

#[test]
fn a_reloaded_password_outlasts_the_daemon_and_a_failed_reload_changes_nothing() {
    let supervisord = Supervisord::start("chmod=0777");
    let bed = &supervisord.bed;
    let edit =
        |old: &str, new: &str| bed.write("app.conf", &bed.read("app.conf").replace(old, new));
    let status = || supervisord.status_of(STRANGER, "GET", "/v1");

    edit("chmod=0777", "chmod=0777\nusername=admin\npassword=example\npasswd=typo");
    edit("[supervisord]", "[supervisord]\nloglevel=warn");
    assert!(supervisord.control(STRANGER, "reload").status.success());
    assert_eq!(status(), "403");
    for warning in
        ["passwd in [unix_http_server] has no effect", "loglevel in [supervisord] has no effect"]
    {
        bed.wait(warning, |bed| bed.read("supervisord.log").contains(warning));
    }

    let daemon = supervisord.daemon_pid();
    kill(daemon, libc::SIGKILL);
    bed.wait("the daemon to exit", |_| fs::metadata(format!("/proc/{daemon}")).is_err());
    bed.wait_until_up();
    let pid = supervisord.web()["pid"].clone();
    edit("ctl.sock", "missing/ctl.sock");
    assert!(!supervisord.control((0, 0), "reload").status.success());
    kill(supervisord.process.id().cast_signed(), libc::SIGHUP);
    bed.wait("the error of the signal", |bed| {
        bed.read("supervisord.log").contains("CRIT cannot reload")
    });
    assert_eq!((status().as_str(), &supervisord.web()["pid"]), ("403", &pid));
}

#[test]
fn the_password_gives_another_user_only_the_actions_of_supervisorctl() {
    let supervisord = Supervisord::start("chmod=0777\nusername=admin\npassword=example");
    let control = |password: &str, action: &str| {
        let args = ["-c", "app.conf", "-u", "admin", "-p", password, action];
        supervisord.run(STRANGER, "supervisorctl", &args).status.success()
    };
    assert!(control("example", "restart web") && control("example", "clear web"));
    assert!(!control("wrong", "status") && !control("wrong", "clear web"));

    let mut curl = Command::new("curl");
    curl.args([
        "-qs",
        "--noproxy",
        "*",
        "-u",
        "admin:example",
        "--unix-socket",
        "ctl.sock",
        "http://localhost/v1/settings",
    ]);
    let output = curl
        .current_dir(supervisord.bed.path())
        .uid(STRANGER.0)
        .gid(STRANGER.1)
        .output()
        .expect("curl runs");
    assert!(
        String::from_utf8_lossy(&output.stdout).contains("only the actions of supervisorctl"),
        "{output:?}"
    );
}

#[test]
fn supervisord_reloads_while_its_run_state_is_on_a_full_disk() {
    let supervisord = Supervisord::start("");
    let script = r#"
        mkdir small && mount -t tmpfs -o size=2m small small
        export WOODWARD_SETTINGS=/dev/null WOODWARD_JOURNAL=off WOODWARD_SOCKET=$PWD/small/socket
        export WOODWARD_RUNTIME_DIRECTORY=$PWD/small/run WOODWARD_STATE_DIRECTORY=$PWD/small/state
        printf '[supervisord]\nchildlogdir=%%(here)s\n[program:old]\ncommand=sleep 1000\n' > full.conf
        ./supervisord -c full.conf
        trap './supervisorctl -c full.conf shutdown' EXIT

        cat /dev/zero > small/filler || sed -i s/old/new/ full.conf
        ./supervisorctl -c full.conf reload
        ./supervisorctl -c full.conf avail
    "#;
    let mut command = Command::new("unshare");
    let output = command
        .args(["--mount", "sh", "-ec", script])
        .current_dir(supervisord.bed.path())
        .output()
        .expect("it starts");

    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        text.lines().any(|line| line.starts_with("new ") && line.contains("in use")),
        "{output:?}"
    );
}

#[test]
fn supervisord_reads_no_personal_settings() {
    let supervisord = Supervisord::start("");
    let dir = supervisord.bed.path().join("own");
    fs::create_dir_all(dir.join("woodward")).expect("a directory can be made");
    fs::set_permissions(&dir, Permissions::from_mode(0o777)).expect("it is ours");
    fs::write(dir.join("woodward/woodward.toml"), "invalid").expect("a file can be written");
    let program =
        "[program:once]\ncommand=sh -c 'touch %(here)s/ran; kill $PPID; exec sleep 1000'\n";
    fs::write(
        dir.join("own.conf"),
        format!("[supervisord]\nuser=daemon\nchildlogdir=%(here)s\n{program}"),
    )
    .expect("written");

    let mut command = Command::new(supervisord.bed.path().join("supervisord"));
    command
        .args(["-n", "-c", "own.conf"])
        .current_dir(&dir)
        .env_remove("WOODWARD_SETTINGS")
        .env("XDG_CONFIG_HOME", &dir);
    command
        .env("WOODWARD_RUNTIME_DIRECTORY", dir.join("run"))
        .env("WOODWARD_STATE_DIRECTORY", dir.join("state"));
    let output = command.env("WOODWARD_JOURNAL", "off").output().expect("it starts");
    assert!(output.status.success() && dir.join("ran").exists(), "{output:?}");
}

#[test]
fn a_user_without_rights_keeps_no_connection() {
    let supervisord = Supervisord::start("chmod=0777\nusername=admin\npassword=example");
    supervisord.limit_descriptors();
    assert_eq!(supervisord.status_of(STRANGER, "GET", "/v1"), "403");

    let mut client = supervisord.leak_connections(STRANGER);
    supervisord.assert_crash_is_handled();
    // The user is below the limit again, although the client has closed nothing.
    supervisord.bed.wait("the connections to close", |_| {
        supervisord.status_of(STRANGER, "GET", "/v1") == "403"
    });
    client.wait().expect("it exits when its input is closed");
}

#[test]
fn leaked_connections_stop_neither_supervision_nor_other_clients() {
    let supervisord = Supervisord::start("chmod=0777");
    supervisord.limit_descriptors();

    let mut of_user = supervisord.leak_connections(STRANGER);
    supervisord.bed.wait("the reason", |_| supervisord.status_of(STRANGER, "GET", "/v1") == "503");
    assert!(supervisord.control(MEMBER, "status").status.success());

    let mut of_root = supervisord.leak_connections((0, 0));
    supervisord.assert_crash_is_handled();

    for client in [&mut of_user, &mut of_root] {
        client.wait().expect("it exits when its input is closed");
    }
    supervisord.bed.wait("the user to be admitted", |_| {
        supervisord.control(STRANGER, "status").status.success()
    });
}
