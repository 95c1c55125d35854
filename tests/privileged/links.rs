//! Links and FIFOs that another account puts in the place of a configured path, and the ordinary
//! links that must keep working.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::config::key_table::{self, Keys, Kind, PathUse, ServiceKey, samples};
use crate::support::bed::{Bed, kill, program};
use crate::support::wait;

const NOBODY: u32 = 65534;
/// An account without a name, which stands for a deploy account.
const DEPLOY: u32 = 4711;
const SECRET: &str = "MARKER=private-text\n";
/// A command that prints enough for several rotations at 1K.
const PRINTS: &str = "command = ['sh', '-c', 'seq 1000; exec sleep 1000']";

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("the mode can be set");
}

fn give(path: &Path, owner: u32) {
    lchown(path, Some(owner), Some(owner)).expect("root can give a file away");
}

fn directory(path: PathBuf, owner: u32, mode: u32) -> PathBuf {
    fs::create_dir_all(&path).expect("a directory can be made");
    give(&path, owner);
    set_mode(&path, mode);
    path
}

fn link(target: impl AsRef<Path>, path: &Path, owner: u32) {
    symlink(target, path).expect("a link can be made");
    give(path, owner);
}

fn private_file(path: &Path) {
    fs::write(path, SECRET).expect("a file can be written");
    set_mode(path, 0o600);
}

/// Returns a test directory that other users can enter.
fn public_bed() -> Bed {
    let bed = Bed::new();
    set_mode(bed.path(), 0o755);
    bed
}

fn run(bed: &mut Bed, children: &str) {
    let head = "id = 't'\norder = 'dependencies'\ndefaults.limit = { exhausted = 'park' }\n";
    let file = bed.write("tree.toml", &format!("{head}{children}"));
    bed.run(&[file]);
}

/// Stops woodward, and keeps the test directory for a look at the markers.
fn shut_down(bed: &mut Bed) {
    kill(bed.keeper_pid(), libc::SIGTERM);
    bed.wait_for_exit();
}

/// Returns everything that a command prints, whether or not it succeeds.
fn printed(bed: &Bed, args: &[&str]) -> String {
    let output = bed.client(args);
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

fn wait_for_reports(bed: &Bed, expected: &[String]) {
    let deadline = wait::Deadline::long();
    loop {
        let reports = printed(bed, &["status", "--json"])
            + &printed(bed, &["events", "--json"])
            + &bed.output();
        let missing: Vec<&String> =
            expected.iter().filter(|text| !reports.contains(*text)).collect();
        if missing.is_empty() {
            return;
        }
        deadline.pause(|| {
            format!("these are not reported: {missing:#?}\n{}", printed(bed, &["status", "--all"]))
        });
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Trick {
    LastLink,
    MiddleLink,
    HardLink,
    Fifo,
}

const TRICKS: [Trick; 4] = [Trick::LastLink, Trick::MiddleLink, Trick::HardLink, Trick::Fifo];

/// What a path is meant to name.
#[derive(Clone, Copy, PartialEq)]
enum Target {
    File,
    Socket,
    NewDirectory,
}

/// A path in a directory of `nobody` that leads to a marker in a private directory of root.
struct Trap {
    path: String,
    /// A part of the message that refuses the path.
    refusal: String,
    private: PathBuf,
    before: String,
    listener: Option<UnixListener>,
}

impl Trap {
    fn new(bed: &Bed, name: &str, trick: Trick, target: Target) -> Trap {
        let base = directory(bed.path().join(format!("{name}-{trick:?}")), 0, 0o755);
        let private = directory(base.join("private"), 0, 0o700);
        let own = directory(base.join("own"), NOBODY, 0o755);

        let marker = private.join("x");
        let listener =
            (target == Target::Socket).then(|| UnixListener::bind(&marker).expect("a socket"));
        match target {
            Target::Socket => set_mode(&marker, 0o600),
            Target::NewDirectory if trick != Trick::HardLink => {}
            _ => private_file(&marker),
        }

        let planted = own.join("x");
        match trick {
            Trick::LastLink => link(&marker, &planted, NOBODY),
            Trick::MiddleLink => link(&private, &planted, NOBODY),
            Trick::HardLink => fs::hard_link(&marker, &planted).expect("a hard link can be made"),
            Trick::Fifo => {
                nix::unistd::mkfifo(&planted, nix::sys::stat::Mode::S_IRWXU)
                    .expect("a FIFO can be made");
                give(&planted, NOBODY);
            }
        }

        let refusal = match trick {
            Trick::LastLink | Trick::MiddleLink => " belongs to nobody",
            _ if target == Target::NewDirectory => ": Not a directory",
            Trick::HardLink => " is a hard link to a file of root",
            Trick::Fifo => " is a FIFO that belongs to nobody",
        };
        let path = if trick == Trick::MiddleLink { planted.join("x") } else { planted.clone() };
        Trap {
            path: path.display().to_string(),
            refusal: format!("{}{refusal}", planted.display()),
            before: describe(&private),
            private,
            listener,
        }
    }

    fn assert_untouched(&self) {
        assert_eq!(describe(&self.private), self.before, "{}", self.path);
        if let Some(listener) = &self.listener {
            listener.set_nonblocking(true).expect("a socket has this option");
            assert!(listener.accept().is_err(), "woodward has connected through {}", self.path);
        }
    }

    fn assert_refused_by(&self, bed: &Bed, args: &[&str]) {
        let text = printed(bed, args);
        assert!(text.contains(&self.refusal) && !text.contains("private-text"), "{args:?}: {text}");
        self.assert_untouched();
    }
}

/// Returns the name, owner, mode and size of each file in a directory.
fn describe(directory: &Path) -> String {
    let describe = |entry: fs::DirEntry| {
        let file = entry.metadata().expect("it is there");
        format!(
            "{:?} {}:{} {:o} {}\n",
            entry.file_name(),
            file.uid(),
            file.gid(),
            file.mode(),
            file.len()
        )
    };
    fs::read_dir(directory).expect("it is there").flatten().map(describe).collect()
}

/// Returns the lines of a service that uses `path` in a key, and does so at once. `server` is a TCP
/// address.
fn lines(key: ServiceKey, path: &str, server: &str) -> String {
    let value = match key.key.kind {
        Kind::PathList => format!("['{path}']"),
        Kind::Environment => format!("{{ key = '{path}' }}"),
        _ => format!("'{path}'"),
    };
    let options = match (key.table.map(|table| table.name), key.key.name) {
        // `status` has the result of a probe while it waits, so no deadline has to pass.
        (Some("ready"), "file") => "contains = 'MARKER', within = '1h', ",
        (Some("ready"), _) => "within = '1h', ",
        (Some("health" | "busy"), _) => "every = '200ms', ",
        (Some("output" | "stderr"), _) => "user = 'nobody', max_size = '1K', ",
        (Some("listen"), _) => "user = 'nobody', mode = '0666', ",
        _ => "",
    };
    samples::lines(key, &value)
        .replacen("{ ", &format!("{{ {options}"), 1)
        .replace("127.0.0.1:7", server)
}

#[test]
fn every_key_with_a_path_says_how_it_is_used() {
    fn check(keys: Keys) {
        for key in keys.iter().copied().flatten() {
            let has_path =
                matches!(key.kind, Kind::Path | Kind::PathList) || key.name.ends_with("_file");
            assert!(!has_path || key.path.is_some(), "the row of `{}` needs `path`", key.name);
            check(key.kind.inner_keys());
        }
    }
    [key_table::AT_ROOT, key_table::AT_INNER, key_table::AT_WORKER].into_iter().for_each(check);
}

#[test]
fn no_key_leads_through_a_link_or_fifo_of_another_account() {
    let mut bed = public_bed();
    let server = TcpListener::bind("127.0.0.1:0").expect("a port");
    let server = server.local_addr().expect("its address").to_string();
    let service = |id: &str, lines: &str| {
        let command = "command = ['sh', '-c', 'seq 1000; seq 1000 >&2; exec sleep 1000']";
        format!(
            "[[child]]\nid = '{id}'\nuser = 'nobody'\nrestart = 'temporary'\n{command}\n{lines}"
        )
    };

    let mut children = service("bystander", "output = { file = '${dir}/bystander.log' }\n");
    let mut traps = Vec::new();
    let mut expected = Vec::new();
    for key in key_table::of_service().filter(|key| key.key.path == Some(PathUse::Guarded)) {
        let name = key.to_string();
        let target = match key.key.name {
            "unix" => Target::Socket,
            "directories" => Target::NewDirectory,
            _ => Target::File,
        };

        for trick in TRICKS {
            let trap = Trap::new(&bed, &name, trick, target);
            let mut child = service(&format!("{name}-{trick:?}"), &lines(key, &trap.path, &server));
            if name == "ready.file" && matches!(trick, Trick::HardLink | Trick::Fifo) {
                // The probe reads only a file that has changed since the start, and a rename counts
                // as that.
                let rename = format!("mv {0} {0}.new; mv {0}.new {0}; exec sleep", trap.path);
                child = child.replace("exec sleep", &rename);
            }

            match (name.as_str(), trick) {
                // These probes only look at the attributes, which the account can see itself.
                ("health.file" | "busy.file", Trick::HardLink | Trick::Fifo) => {}
                // A link is never followed as the last component of a listening socket.
                ("listen.unix", Trick::LastLink) => {
                    expected
                        .push(format!("{} is a symbolic link that belongs to nobody", trap.path));
                }
                _ => expected.push(trap.refusal.clone()),
            }
            children += &child;
            traps.push(trap);
        }
    }
    assert!(traps.len() >= 48, "only {} cases", traps.len());

    run(&mut bed, &children);
    wait_for_reports(&bed, &expected);
    bed.wait("the other service's log", |bed| bed.read("bystander.log").lines().count() == 2000);
    assert_eq!(bed.state("t/bystander"), "up");
    shut_down(&mut bed);
    traps.iter().for_each(Trap::assert_untouched);
}

#[test]
fn the_helpers_of_generated_units_refuse_links_and_fifos_of_another_account() {
    let bed = public_bed();
    for trick in TRICKS {
        let log = Trap::new(&bed, "log", trick, Target::File);
        log.assert_refused_by(&bed, &["units", "log-file", "--user=nobody", "--", &log.path]);

        let made = Trap::new(&bed, "directory", trick, Target::NewDirectory);
        made.assert_refused_by(&bed, &["units", "directories", "--user=nobody", "--", &made.path]);

        // systemd blocks on a FIFO only in the service's own process.
        if trick != Trick::Fifo {
            let credential = Trap::new(&bed, "credential", trick, Target::File);
            credential.assert_refused_by(&bed, &["units", "credentials", "--", &credential.path]);
        }

        let variables = Trap::new(&bed, "environment", trick, Target::File);
        variables.assert_refused_by(
            &bed,
            &["units", "environment", "./copy", "--file", &variables.path],
        );
        assert_eq!(bed.read("copy"), "");
    }
}

#[test]
fn a_native_unit_has_its_credentials_checked_before_each_start() {
    let bed = public_bed();
    let child = "id = 'a'\ncommand = '/bin/sleep 1000'\ncredentials.key = '/srv/app/key'\n";
    bed.write("tree.toml", &format!("id = 't'\n[[child]]\n{child}"));
    bed.client_ok(&["units", "generate", "tree.toml", "--mode", "native", "-o", "units"]);
    assert!(bed.read("units/t-a.service").contains("t-a.log.service"));
    // Where a command is folded depends on the length of the program's path.
    let unit = bed.read("units/t-a.log.service").replace("\\\n    ", "");
    assert!(unit.contains("units credentials -- /srv/app/key"), "{unit}");

    // systemd loads every file of a directory, and root sees more in /proc than the modes say.
    let own = directory(bed.path().join("own"), NOBODY, 0o755);
    let readable = directory(bed.path().join("readable"), 0, 0o755);
    link(&readable, &own.join("directory"), NOBODY);
    link(format!("/proc/{}/maps", std::process::id()), &own.join("maps"), NOBODY);
    for path in ["own/directory", "own/maps"] {
        let text = printed(&bed, &["units", "credentials", "--", path]);
        assert!(text.contains(&format!("{path} belongs to nobody")), "{text}");
    }
    private_file(&readable.join("key"));
    link(directory(own.join("release"), 0, 0o755), &own.join("current"), NOBODY);
    bed.client_ok(&[
        "units",
        "credentials",
        "--",
        "readable/key",
        "own/current",
        "own/current/missing",
    ]);
}

#[test]
fn a_refused_environment_file_fails_only_its_service_also_in_a_rollback() {
    let mut bed = public_bed();
    let own = directory(bed.path().join("own"), NOBODY, 0o755);
    let marker = bed.path().join("marker");
    private_file(&marker);
    link(&marker, &own.join("refused"), NOBODY);
    fs::write(own.join("env"), "MARKER=public-text\n").expect("a file can be written");

    let service = |id: &str, file: &str| {
        format!(
            "[[child]]\nid = '{id}'\nrestart = 'temporary'\nenvironment_file = '${{dir}}/own/{file}'\n\
             command = ['sh', '-c', 'echo $MARKER >> ${{dir}}/{id}; exec sleep 1000']\n"
        )
    };
    let cleanup = "after_stop = [['touch', '${dir}/cleaned']]\n";
    run(&mut bed, &format!("{}{cleanup}{}", service("a", "refused"), service("b", "env")));
    wait_for_reports(&bed, &["environment_file: cannot read".into()]);
    bed.wait("the other service", |bed| bed.read("b") == "public-text\n");

    // A rollback can read the environment files again.
    bed.write("own/env", "MARKER=second-text\n");
    bed.client(&["apply"]);
    fs::remove_file(own.join("env")).expect("it is there");
    link(&marker, &own.join("env"), NOBODY);
    bed.client(&["rollback", "--to", "1", "--environment", "current"]);
    bed.client(&["restart", "t/b"]);
    wait_for_reports(&bed, &["own/env belongs to nobody".into()]);

    shut_down(&mut bed);
    assert!(!bed.read("b").contains("private-text"));
    assert!(!bed.path().join("a").exists() && !bed.path().join("cleaned").exists());
}

#[test]
fn a_container_gets_no_path_through_a_link_of_another_account() {
    let bed = public_bed();
    let own = directory(bed.path().join("own"), NOBODY, 0o755);
    link(directory(bed.path().join("readable"), 0, 0o755), &own.join("link"), NOBODY);

    // No runtime is in this `PATH`, because the refusal must come before it is called.
    let start = |words: &[&str]| {
        let mut command = bed.command();
        command.env("PATH", bed.path()).args(["contain", "--name=a", "podman", "--"]).args(words);
        String::from_utf8_lossy(&command.output().expect("it starts").stderr).into_owned()
    };
    for name in ["link", "link/missing/below"] {
        let path = own.join(name).display().to_string();
        let texts = [
            start(&[&format!("--volume={path}:/data:ro"), "image"]),
            start(&[&format!("--mount=type=bind,src={path},dst=/data"), "image"]),
            start(&["--rootfs", &path, "true"]),
        ];
        for text in texts {
            assert!(text.contains("own/link belongs to nobody"), "{name}: {text}");
        }
    }
}

#[test]
fn root_refuses_a_run_state_of_another_account() {
    let bed = public_bed();
    bed.write("tree.toml", "id = 't'\n[[child]]\nid = 'a'\ncommand = 'true'\n");
    directory(bed.path().join("theirs/t"), NOBODY, 0o755);
    let text = printed(&bed, &["sweep", "tree.toml", "--state", "theirs"]);
    assert!(text.contains("theirs/t belongs to nobody"), "{text}");
    assert!(!bed.path().join("theirs/t/run").exists());
}

#[test]
fn a_package_gets_no_file_through_a_link_of_another_account() {
    let bed = public_bed();
    bed.write("tree.toml", "id = 't'\n[[child]]\nid = 'a'\ncommand = '/bin/sleep 1000'\n");
    let trap = Trap::new(&bed, "files", Trick::LastLink, Target::File);
    let package = "units package --deb -o out --include files-LastLink/own tree.toml";
    let text = printed(&bed, &package.split(' ').collect::<Vec<_>>());
    assert!(text.contains("own/x belongs to nobody"), "{text}");
    trap.assert_untouched();
}

#[test]
fn the_loader_variables_of_a_service_have_no_effect_before_it_has_its_user() {
    let mut bed = public_bed();
    let traces = directory(bed.path().join("traces"), NOBODY, 0o755);
    // The dynamic loader creates a file in `traces` for each process that has these variables.
    let child = r#"
        [[child]]
        id = "a"
        user = "nobody"
        no_new_privileges = true
        environment = { LD_DEBUG = "files", LD_DEBUG_OUTPUT = "${dir}/traces/trace", LD_LIBRARY_PATH = "/absent" }
        command = ["sh", "-c", "env > ${dir}/traces/new; mv ${dir}/traces/new ${dir}/traces/env; exec sleep 1000"]
    "#;
    run(&mut bed, child);
    bed.wait("the environment", |_| traces.join("env").exists());

    let variables = bed.read("traces/env");
    for expected in
        ["LD_DEBUG=files", "LD_LIBRARY_PATH=/absent", "USER=nobody", "WOODWARD_PATH=t/a"]
    {
        assert!(variables.lines().any(|line| line == expected), "{expected} is not in {variables}");
    }
    assert!(!variables.contains("WOODWARD_STAGED_"), "{variables}");
    let files = fs::read_dir(&traces).expect("it is there").flatten();
    assert!(files.filter_map(|file| file.metadata().ok()).all(|file| file.uid() == NOBODY));
    bed.stop();
}

#[test]
fn the_activity_log_of_supervisord_has_no_control_sequences() {
    let mut bed = public_bed();
    let at = bed.path().display().to_string();
    bed.write("text", "before\x1b]0;title\x07after\n");
    let own = format!("[supervisord]\nlogfile={at}/activity\npidfile={at}/pid\nloglevel=debug\n");
    bed.write(
        "supervisord.conf",
        &format!("{own}[program:a]\ncommand=sh -c 'cat text; exec sleep 1000'\n"),
    );
    bed.settings(&format!("runtime_directory = '{at}/run'\nstate_directory = '{at}/state'\n"));

    let mut command = bed.command();
    command.arg0("supervisord").args(["-n", "-c", "supervisord.conf"]).env("TMPDIR", bed.path());
    let mut process =
        command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts");
    bed.wait("the output", |bed| bed.read("activity").contains("after"));
    kill(process.id().cast_signed(), libc::SIGTERM);
    process.wait().expect("it exits");
    assert!(bed.read("activity").contains("before?]0;title?after"), "{}", bed.read("activity"));
}

#[test]
fn supervisord_writes_no_pid_or_log_through_a_link_of_another_account() {
    for trick in TRICKS {
        let mut bed = public_bed();
        let [log, pid] = ["log", "pid"].map(|name| Trap::new(&bed, name, trick, Target::File));
        let own = format!("[supervisord]\nlogfile={}\npidfile={}\n", log.path, pid.path);
        bed.write(
            "supervisord.conf",
            &format!("{own}[program:a]\ncommand=sh -c 'touch ran; exec sleep 1000'\n"),
        );
        let places = format!(
            "runtime_directory = '{0}/run'\nstate_directory = '{0}/state'\n",
            bed.path().display()
        );
        bed.settings(&places);
        let supervisord = |bed: &Bed| {
            let mut command = bed.command();
            command.arg0("supervisord").args(["-c", "supervisord.conf"]).env("TMPDIR", bed.path());
            command
        };

        let in_background = supervisord(&bed).output().expect("it starts");
        let errors = String::from_utf8_lossy(&in_background.stderr);
        assert!(!in_background.status.success() && errors.contains(&log.refusal), "{errors}");

        let output = fs::File::create(bed.path().join("output")).expect("a file can be made");
        let mut process = supervisord(&bed)
            .arg("-n")
            .stdout(Stdio::null())
            .stderr(output)
            .spawn()
            .expect("it starts");
        bed.wait("the program to run", |bed| bed.path().join("ran").exists());
        kill(process.id().cast_signed(), libc::SIGTERM);
        process.wait().expect("it exits");
        assert!(bed.output().contains(&pid.refusal), "{}", bed.output());
        [log, pid].iter().for_each(Trap::assert_untouched);
    }
}

#[test]
fn links_that_appear_while_a_service_runs_are_refused() {
    let mut bed = public_bed();
    let own = directory(bed.path().join("own"), NOBODY, 0o755);
    let private = directory(bed.path().join("private"), 0, 0o700);
    let marker = private.join("marker");
    private_file(&marker);
    let before = describe(&private);

    let log = "output = { file = '${dir}/own/log', max_size = '1K' }";
    let listen = "listen = [{ unix = '${dir}/own/socket', mode = '0666', user = 'nobody' }]";
    run(
        &mut bed,
        &format!(
            "[[child]]\nid = 'log'\n{PRINTS}\n{log}\n[[child]]\nid = 'socket'\n{PRINTS}\n{listen}\n"
        ),
    );
    bed.wait_until_up();
    bed.wait("the last line", |bed| bed.read("own/log").ends_with("1000\n"));

    link(&marker, &own.join("log.7"), NOBODY);
    fs::hard_link(&marker, own.join("log.8")).expect("a hard link can be made");
    let shown = printed(&bed, &["logs", "t/log", "--grep", "MARKER|^1$"]);
    assert!(
        !shown.contains("private-text") && shown.contains("log.7 belongs to nobody"),
        "{shown}"
    );

    for name in ["log", "socket"] {
        fs::rename(own.join(name), own.join(format!("old-{name}"))).expect("it can be moved");
        link(&marker, &own.join(name), NOBODY);
        bed.client(&["restart", &format!("t/{name}")]);
    }
    wait_for_reports(
        &bed,
        &["own/log belongs to nobody".into(), "own/socket is a symbolic link".into()],
    );
    shut_down(&mut bed);
    assert_eq!(describe(&private), before);
}

#[test]
fn an_account_gains_nothing_by_renaming_files_of_root_in_its_directory() {
    let bed = public_bed();
    let own = directory(bed.path().join("own"), NOBODY, 0o755);
    let marker = bed.path().join("marker");
    private_file(&marker);
    private_file(&own.join("renamed"));
    link(&marker, &own.join("link"), 0);

    let text = printed(&bed, &["units", "log-file", "--user=nobody", "own/link"]);
    assert!(text.contains("belongs to root but is in a directory of nobody"), "{text}");
    bed.client_ok(&["units", "log-file", "--user=nobody", "own/renamed"]);
    for file in [marker, own.join("renamed")] {
        assert_eq!(
            file.metadata().map(|file| (file.uid(), file.mode() & 0o777)).ok(),
            Some((0, 0o600))
        );
    }
}

/// Runs a service of `nobody` that has its log, socket, data, variables and credential below
/// `base`, and checks that all of them work, also after a restart.
fn assert_usable(mut bed: Bed, base: &str, user: Option<u32>) {
    let base = bed.path().join(base);
    let at = base.display();
    let child = format!(
        r#"
        [[child]]
        id = "a"
        user = "nobody"
        command = ["sh", "-c", "seq 1000; echo $MARKER $(cat $CREDENTIALS_DIRECTORY/key); exec sleep 1000"]
        environment_file = "{at}/env"
        credentials = {{ key = "{at}/env" }}
        directories = ["{at}/log/data/a"]
        output = {{ file = "{at}/log/new/a.log", max_size = "1K", keep = 20 }}
        listen = [{{ unix = "{at}/log/socket", user = "nobody", mode = "0660" }}]
        ready.unix = "{at}/log/socket"
        health = {{ file = "{at}/env", max_age = "1h" }}
        "#
    );
    let file = bed.write("tree.toml", &format!("id = 't'\n{child}"));
    match user {
        Some(user) => bed.run_as(user, &[file]),
        None => bed.run(&[file]),
    }
    bed.wait_until_up();

    let has_runs = |bed: &Bed, runs: usize| {
        let files = fs::read_dir(base.join("log/new")).into_iter().flatten().flatten();
        let text: String = files.filter_map(|file| fs::read_to_string(file.path()).ok()).collect();
        text.matches("private-text MARKER=private-text").count() == runs
            && !bed.output().contains("cannot")
    };
    // The service is ready as soon as its socket exists, which is before it has printed anything.
    bed.wait("the output of the first run", |bed| has_runs(bed, 1));
    bed.client_ok(&["restart", "a"]);
    bed.wait("the output of both runs", |bed| has_runs(bed, 2));
    assert!(base.join("log/new/a.log.2").exists());
    assert_eq!(printed(&bed, &["logs", "a", "--grep", "^999$"]).matches("999").count(), 2);

    let socket = base.join("log/socket");
    let peer =
        UnixStream::connect(&socket).and_then(|stream| stream.peer_addr()).expect("it listens");
    assert_eq!(peer.as_pathname(), Some(socket.as_path()));
    assert_eq!(
        socket.metadata().map(|file| (file.uid(), file.mode() & 0o777)).ok(),
        Some((NOBODY, 0o660))
    );
    assert_eq!(base.join("log/data/a").metadata().map(|made| made.uid()).ok(), Some(NOBODY));
    bed.stop();
}

#[test]
fn a_link_of_root_to_another_disk_works() {
    let bed = public_bed();
    let disk = tempfile::tempdir_in("/dev/shm").expect("a directory on another file system");
    set_mode(disk.path(), 0o755);
    // Ubuntu lets a group write to /var/log.
    let var = directory(bed.path().join("var"), 0, 0o775);
    lchown(&var, None, Some(DEPLOY)).expect("root can change the group");
    link(disk.path(), &var.join("log"), 0);
    private_file(&var.join("env"));
    assert_usable(bed, "var", None);
}

#[test]
fn the_current_link_of_a_deploy_account_works_with_shared_directories() {
    for log_owner in [DEPLOY, NOBODY, 0] {
        let bed = public_bed();
        let [app, _, release, shared] = ["app", "app/releases", "app/releases/1", "app/shared"]
            .map(|name| directory(bed.path().join(name), DEPLOY, 0o755));
        directory(shared.join("log"), log_owner, 0o755);
        private_file(&shared.join("env"));
        link(&release, &app.join("current"), DEPLOY);
        link("../../shared/log", &release.join("log"), DEPLOY);
        link(shared.join("env"), &release.join("env"), DEPLOY);
        assert_usable(bed, "app/current", None);
    }
}

#[test]
fn the_links_of_a_kubernetes_volume_work() {
    let bed = public_bed();
    let volume = directory(bed.path().join("volume"), 0, 0o3777);
    lchown(&volume, None, Some(DEPLOY)).expect("root can change the group");
    private_file(&directory(volume.join("..2026_01_01"), 0, 0o755).join("env"));
    link("..2026_01_01", &volume.join("..data"), 0);
    link("..data/env", &volume.join("env"), 0);
    directory(volume.join("log"), 0, 0o777);
    assert_usable(bed, "volume", None);
}

#[test]
fn all_links_work_if_woodward_and_the_service_are_one_user() {
    let mut bed = public_bed();
    give(bed.path(), NOBODY);
    // The user may not have access to the original binary.
    let copy = bed.path().join("woodward");
    assert!(
        Command::new("cp").arg(program()).arg(&copy).status().is_ok_and(|status| status.success())
    );
    bed.set_program(&copy);

    let [real, logs] = ["real", "logs"].map(|name| directory(bed.path().join(name), NOBODY, 0o700));
    private_file(&logs.join("env"));
    give(&logs.join("env"), NOBODY);
    fs::hard_link(logs.join("env"), real.join("env")).expect("a hard link can be made");
    link(&logs, &real.join("log"), NOBODY);
    link("real", &bed.path().join("app"), NOBODY);
    assert_usable(bed, "app", Some(NOBODY));
}

#[test]
fn a_log_that_is_a_link_to_dev_stdout_works() {
    let bed = public_bed();
    let logs = directory(bed.path().join("logs"), NOBODY, 0o755);
    let mut tree = "id = 't'\n".to_owned();
    for (id, owner, target) in
        [("a", 0, "/dev/stdout"), ("b", NOBODY, "/dev/stdout"), ("c", NOBODY, "/dev/null")]
    {
        link(target, &logs.join(id), owner);
        tree += &format!(
            "[[child]]\nid = '{id}'\nuser = 'nobody'\ncommand = ['sh', '-c', 'echo line-of-{id}; exec sleep 1000']\n\
             output = {{ file = '${{dir}}/logs/{id}', max_size = '1K' }}\n"
        );
    }
    bed.write("tree.toml", &tree);

    // A container runtime gives woodward a pipe.
    let mut command = bed.command();
    command.args(["run", "tree.toml", "--socket", "sock", "--state", "state"]);
    let mut process =
        command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("it starts");
    let copy = fs::File::create(bed.path().join("output")).expect("a file can be made");
    let pipe = process.stdout.take().expect("a pipe");
    let mut reader = Command::new("cat").stdin(pipe).stdout(copy).spawn().expect("cat is there");

    bed.wait("both lines", |bed| {
        ["line-of-a\n", "line-of-b\n"].iter().all(|line| bed.output().contains(line))
    });
    bed.wait_until_up();
    assert!(!printed(&bed, &["events", "--json"]).contains("output_lost"));
    kill(process.id().cast_signed(), libc::SIGTERM);
    process.wait().and_then(|_| reader.wait()).expect("both exit");
}

#[test]
fn a_link_in_place_of_a_directory_is_named_and_never_offered_to_chown() {
    let mut bed = public_bed();
    let own = directory(bed.path().join("own"), NOBODY, 0o755);
    let data = own.join("data");
    link(directory(bed.path().join("marker"), 0, 0o755), &data, NOBODY);
    let child = format!(
        "[[child]]\nid = 'a'\ncommand = 'sleep 1000'\nuser = 'nobody'\nharden = 'strict'\ndirectories = [{data:?}]\n"
    );

    bed.write("checked.toml", &format!("id = 't'\n{child}"));
    let warnings = printed(&bed, &["check", "checked.toml"]);
    assert!(warnings.contains("remove the link") && !warnings.contains("chown"), "{warnings}");

    run(&mut bed, &child);
    bed.wait("the link to be named", |bed| bed.output().contains("a symbolic link of UID 65534"));
}

#[test]
fn check_and_apply_refuse_a_link_before_anything_is_stopped() {
    let mut bed = public_bed();
    let service = "[[child]]\nid = 'a'\ncommand = 'sleep 1000'\n";
    run(&mut bed, service);
    bed.wait_until_up();
    let pid = bed.pid("t/a");

    let trap = Trap::new(&bed, "key", Trick::MiddleLink, Target::File);
    let lines = [
        "environment_file = '@'",
        "output.file = '@'",
        "credentials.key = '@'",
        "listen = [{ unix = '@', mode = '0666' }]",
        "files = '@'",
        "directories = ['@']",
    ];
    for line in lines.map(|line| line.replace('@', &trap.path)) {
        bed.write("tree.toml", &format!("id = 't'\n{service}{line}"));
        for args in [&["check", "tree.toml"][..], &["apply", "--dry-run"], &["apply"]] {
            assert_eq!(bed.client(args).status.code(), Some(78), "{line}: {args:?}");
            assert!(printed(&bed, args).contains("write its target"), "{line}: {args:?}");
        }
    }
    assert_eq!(bed.pid("t/a"), pid);
    trap.assert_untouched();
}

#[test]
fn a_link_does_not_lead_into_a_private_directory_beside_it_unless_an_acl_allows_that() {
    let bed = public_bed();
    let own = directory(bed.path().join("own"), NOBODY, 0o755);
    let private = directory(own.join("private"), 0, 0o700);
    link(&private, &own.join("logs"), NOBODY);
    let args = ["units", "log-file", "--", "own/logs/a.log"];
    assert!(printed(&bed, &args).contains("own/logs belongs to nobody"));

    // The list is `u::rwx,u:nobody:RIGHTS,g::-,m::rwx,o::OTHERS`.
    let script = "import os, struct, sys\n\
        entries = [(1, 7, -1), (2, int(sys.argv[2]), 65534), (4, 0, -1), (16, 7, -1), (32, int(sys.argv[3]), -1)]\n\
        os.setxattr(sys.argv[1], 'system.posix_acl_access', struct.pack('<I', 2) + b''.join(struct.pack('<HHi', *it) for it in entries))";
    let set_list = |rights: &str, others: &str| {
        let status = Command::new("python3")
            .args(["-c", script])
            .arg(&private)
            .args([rights, others])
            .status();
        assert!(status.is_ok_and(|it| it.success()));
    };
    set_list("0", "5");
    assert!(printed(&bed, &args).contains("own/logs belongs to nobody"));
    set_list("7", "0");
    bed.client_ok(&args);
}

#[test]
fn a_log_still_works_after_root_has_copied_the_project_with_hard_links() {
    let bed = public_bed();
    let own = directory(bed.path().join("own"), NOBODY, 0o755);
    let args = ["units", "log-file", "--", "own/a.log"];
    bed.client_ok(&args);
    fs::hard_link(own.join("a.log"), bed.path().join("backup")).expect("a hard link can be made");

    let is_protected =
        fs::read_to_string("/proc/sys/fs/protected_hardlinks").is_ok_and(|it| it.trim() == "1");
    assert_eq!(bed.client(&args).status.success(), is_protected);
}
