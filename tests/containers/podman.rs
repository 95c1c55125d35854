//! Tests containers as services under a real podman, including those of
//! `supervisors/containers.toml`.
//!
//! The tests need what `examples/analysis/install` installs. Images and containers are stored in
//! the test's directory, and no registry is contacted.

use std::cell::Cell;
use std::fs;
use std::process::{Command, Output};
use std::sync::Once;

use crate::support::bed::{Bed, free_port, kill, repository, write_program};

/// A tree with a container that prints a line when its SIGTERM handler is installed, and another
/// when it runs.
const TRAPS_SIGTERM: &str = r#"
id = "t"
shutdown = "55s"
[[child]]
id = "s"
shutdown = "50s"
command = ["sh", "-c", "trap 'echo it was asked; exit 0' TERM; echo it listens; while :; do busybox sleep 0.05; done"]
container = { image = "analysis", network = "host", engine = "podman" }
"#;

/// Makes podman keep its files in the directory of the test, and returns the environment that it
/// needs for that.
pub(super) fn private_storage(bed: &Bed) -> Vec<(&'static str, String)> {
    let [images, run, tmp] = ["images", "run", "tmp"].map(|name| path_in(bed, name));
    bed.write(
        "storage.conf",
        &format!("[storage]\ndriver = \"overlay\"\ngraphroot = {images:?}\nrunroot = {run:?}\n"),
    );
    let engine = "[engine]\nruntime = \"runc\"\nevents_logger = \"none\"\n";
    bed.write("containers.conf", &format!("{engine}tmp_dir = {tmp:?}\n"));
    // The first podman of a machine creates the locks that all share, and another one fails
    // meanwhile.
    static FIRST: Once = Once::new();
    FIRST.call_once(|| drop(stdout_of(Command::new("podman").arg("ps").envs(environment(bed)))));
    environment(bed)
}

fn environment(bed: &Bed) -> Vec<(&'static str, String)> {
    vec![
        ("CONTAINERS_STORAGE_CONF", path_in(bed, "storage.conf")),
        ("CONTAINERS_CONF", path_in(bed, "containers.conf")),
    ]
}

/// Removes the containers of a test, and the mount that podman leaves on the directory of its
/// images.
pub(super) fn remove_containers(bed: &Bed) {
    Command::new("podman")
        .args(["rm", "--all", "--force", "--time=0"])
        .envs(environment(bed))
        .output()
        .ok();
    Command::new("umount").arg("-l").arg(bed.path().join("images/overlay")).output().ok();
}

/// A test directory with its own podman storage.
struct Site(Bed);

impl Site {
    /// Creates the directory and builds the image of the analysis example.
    fn new() -> Site {
        let bed = Bed::new();
        private_storage(&bed);
        let site = Site(bed);
        let mut setup = Command::new(repository("examples/analysis/setup"));
        setup.args(["analysis", &path_in(&site.0, "site")]);
        stdout_of(site.with_podman_env(&mut setup));
        site
    }

    fn with_podman_env<'c>(&self, command: &'c mut Command) -> &'c mut Command {
        command.envs(environment(&self.0))
    }

    /// Starts woodward, with the test's `bin` directory first in PATH.
    fn run(&mut self, args: &[String]) {
        let [storage, engine, own] =
            ["storage.conf", "containers.conf", "bin"].map(|name| self.0.path().join(name));
        let path = format!("{}:{}", own.display(), std::env::var("PATH").unwrap_or_default());
        self.0.run_with(args, |command| {
            command
                .env("CONTAINERS_STORAGE_CONF", &storage)
                .env("CONTAINERS_CONF", &engine)
                .env("PATH", &path)
        });
    }

    /// Installs a podman wrapper that runs `script` before the real `/usr/bin/podman`.
    fn wrap_podman(&self, script: &str) {
        fs::create_dir(self.0.path().join("bin")).expect("a directory can be made");
        let text = format!("#!/bin/sh\n{script}\nexec /usr/bin/podman \"$@\"\n");
        write_program(&self.0.path().join("bin/podman"), &text);
    }

    /// Returns the names of all containers, including stopped ones.
    fn containers(&self) -> Vec<String> {
        let mut podman = Command::new("podman");
        let said =
            stdout_of(self.with_podman_env(podman.args(["ps", "--all", "--format={{.Names}}"])));
        said.lines().map(str::to_owned).collect()
    }
}

fn path_in(bed: &Bed, name: &str) -> String {
    bed.path().join(name).display().to_string()
}

impl Drop for Site {
    fn drop(&mut self) {
        remove_containers(&self.0);
    }
}

/// Runs a command that must succeed, and returns its output.
fn stdout_of(command: &mut Command) -> String {
    let Output { status, stdout, stderr } =
        command.output().unwrap_or_else(|e| panic!("{command:?}: {e}"));
    assert!(status.success(), "{command:?}: {}", String::from_utf8_lossy(&stderr));
    String::from_utf8_lossy(&stdout).into_owned()
}

pub(super) fn children(pid: i32) -> Vec<i32> {
    let text = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    text.split_whitespace().filter_map(|pid| pid.parse().ok()).collect()
}

/// Returns the PIDs of the runtime's monitor and the container's first process, below woodward's
/// wrapper process `own`. Returns `None` while the wrapper also has a podman client as a child, as
/// it does during the start.
fn container_pids(own: i32) -> Option<(i32, i32)> {
    let [monitor] = children(own)[..] else { return None };
    Some((monitor, *children(monitor).first()?))
}

#[test]
fn exec_runs_inside_the_container_with_input_and_exit_code() {
    let mut site = Site::new();
    let file = site.0.write("tree.toml", TRAPS_SIGTERM).display().to_string();
    site.run(&[file]);
    site.0.wait_until_up();
    let input = fs::File::open(site.0.write("input", "from outside\n")).expect("it is there");
    let script = "read line; test -e /run/.containerenv && echo $line; exit 7";
    let output =
        site.0.command().args(["exec", "s", "--", "sh", "-c", script]).stdin(input).output();
    let Output { status, stdout, stderr } = output.expect("the program can be started");
    let errors = String::from_utf8_lossy(&stderr);
    assert_eq!((status.code(), stdout.as_slice()), (Some(7), &b"from outside\n"[..]), "{errors}");
    site.0.client_ok(&["stop", "s"]);
}

#[test]
fn a_container_restarts_whichever_of_its_processes_dies() {
    let mut site = Site::new();
    let port = free_port();
    let tree = [
        repository("supervisors/containers.toml").display().to_string(),
        "--var".to_owned(),
        format!("state={}", path_in(&site.0, "site")),
        "--var".to_owned(),
        format!("port={port}"),
    ];
    site.run(&tree);
    site.0.wait_until_up();
    site.0.client_ok(&["start", "analysis/runs", "--arg", "source=crab"]);
    site.0.wait("an analysis to be done", |bed| bed.path().join("site/results/crab.txt").exists());
    site.0.wait("its container to be gone", |_| site.containers() == ["analysis.page"]);

    let page = "analysis/page";
    for target in ["what stands for it", "the engine's monitor", "its first process"] {
        let before = site.0.generation(page);
        let own = site.0.pid(page);
        let found = Cell::new(None);
        site.0.wait("the engine to have started it", |_| {
            found.set(container_pids(own));
            found.get().is_some()
        });
        let (monitor, first) = found.get().expect("it was waited for");
        let victim = match target {
            "what stands for it" => own,
            "the engine's monitor" => monitor,
            _ => first,
        };
        kill(victim, libc::SIGKILL);
        site.0.wait(&format!("a new container after the end of {target}"), |bed| {
            bed.generation(page) > before
        });
        site.0.wait_until_up();
        assert!(
            !crate::support::bed::is_alive(first),
            "the old one lives on after the end of {target}"
        );
        assert_eq!(site.containers(), ["analysis.page"], "after the end of {target}");
    }

    let before = (site.0.generation(page), site.0.pid(page));
    site.0.kill_keeper();
    site.run(&tree);
    site.0.wait_until_up();
    assert_eq!(
        (site.0.generation(page), site.0.pid(page)),
        before,
        "it lives through the death of the keeper"
    );

    kill(site.0.keeper_pid(), libc::SIGTERM);
    let ended = site.0.wait_for_exit();
    assert!(ended.success(), "{}", site.0.output());
    assert_eq!(site.containers(), [] as [String; 0]);
}

#[test]
fn service_keys_take_effect_inside_the_container() {
    let mut site = Site::new();
    site.0.write("site.env", "TOKEN=hidden\n");
    let text = r#"
id = "t"

[environment]
PATH = "/bin:/usr/bin"

[[child]]
id                = "inside"
shutdown          = "1s"
command           = ["sh", "-c", "echo $(busybox id -u):$(busybox id -g) $(busybox pwd) $MODE $TOKEN $(ulimit -n); exec sleep 1000"]
user              = "1000:100"
working_directory = "/data"
environment       = { MODE = "fast" }
environment_file  = "site.env"
limits            = { nofile = 64 }
ready             = { exec = ["busybox", "test", "-e", "/data/crab"] }
container         = { image = "analysis", network = "host", engine = "podman", mounts = ["${dir}/site/data:/data:ro"] }

[[child]]
id        = "code"
restart   = "temporary"
command   = ["sh", "-c", "exit 7"]
container = { image = "analysis", network = "host", engine = "podman" }

[[child]]
id        = "asked"
shutdown  = "50s"
command   = ["sh", "-c", "trap 'echo asked as its image wants it; exit 0' INT; echo it listens; sleep 1000 & wait"]
container = { image = "analysis", network = "host", engine = "podman", options = ["--stop-signal=SIGINT"] }

[[child]]
id        = "runtime"
restart   = "temporary"
command   = ["sh", "-c", "echo it is $MODE; exit 8"]
environment = { MODE = "small" }
container = { rootfs = "${dir}/root", network = "host", engine = "runc" }

[[child]]
id        = "missing"
restart   = "temporary"
container = { image = "localhost/nothing", network = "host", engine = "podman", options = ["--pull=never"] }
"#;
    let tree = site.0.write("tree.toml", text);
    let root = site.0.path().join("root/bin");
    fs::create_dir_all(&root).expect("a directory can be made");
    for name in ["sh", "busybox"] {
        fs::copy("/bin/busybox", root.join(name))
            .expect("busybox is there: examples/analysis/install");
    }
    site.run(&[tree.display().to_string()]);
    let ended = |bed: &Bed, path: &str| bed.client(&["why", path]);
    site.0.wait("the first to be up", |bed| bed.client(&["is-up", "t/inside"]).status.success());
    site.0.wait("its words", |bed| bed.output().contains("1000:100 /data fast hidden 64"));
    for (path, end) in [("t/code", "exit 7"), ("t/runtime", "exit 8"), ("t/missing", "exit 125")] {
        site.0.wait(&format!("{path} to end with {end}"), |bed| {
            String::from_utf8_lossy(&ended(bed, path).stdout).contains(end)
        });
    }
    for words in ["it is small", "localhost/nothing", "t/asked: it listens"] {
        site.0.wait(words, |bed| bed.output().contains(words));
    }
    kill(site.0.keeper_pid(), libc::SIGTERM);
    assert!(site.0.wait_for_exit().success());
    assert!(site.0.output().contains("asked as its image wants it"), "{}", site.0.output());
    assert_eq!(site.containers(), [] as [String; 0], "{}", site.0.output());
}

#[test]
fn a_slow_runtime_leaves_no_dead_container_despite_a_short_timeout() {
    let mut site = Site::new();
    site.wrap_podman("case \" $* \" in *' rm '*) sleep 1.2 ;; esac");
    let tree = "id = \"t\"\nshutdown = \"1s\"\n[[child]]\nid = \"s\"\nshutdown = \"1s\"\ncommand = \"sleep 1000\"\n\
        container = { image = \"analysis\", network = \"host\", engine = \"podman\" }\n";
    let tree = site.0.write("tree.toml", tree);
    site.run(&[tree.display().to_string()]);
    site.0.wait_until_up();
    kill(site.0.pid("t/s"), libc::SIGKILL);
    kill(site.0.keeper_pid(), libc::SIGTERM);
    assert!(site.0.wait_for_exit().success(), "{}", site.0.output());
    assert_eq!(site.containers(), [] as [String; 0], "{}", site.0.output());
}

/// Kills a container's wrapper and shuts down, while podman fails `times` times to report the
/// container's monitor. Returns the remaining containers and woodward's output.
fn shut_down_while_podman_fails(times: usize) -> (Vec<String>, String) {
    let mut site = Site::new();
    let failed = path_in(&site.0, "failed");
    site.wrap_podman(&format!(
        "case $* in *ConmonPid*) echo >> {failed}\n\
         [ $(wc -l < {failed}) -gt {times} ] || {{ echo 'Error: database is locked' >&2; exit 125; }} ;; esac"
    ));
    let tree = site.0.write(
        "tree.toml",
        &TRAPS_SIGTERM.replace("id = \"s\"", "id = \"s\"\nrestart = \"temporary\""),
    );
    site.run(&[tree.display().to_string()]);
    site.0.wait_until_up();
    kill(site.0.pid("t/s"), libc::SIGKILL);
    kill(site.0.keeper_pid(), libc::SIGTERM);
    site.0.wait_for_exit();
    (site.containers(), site.0.output())
}

#[test]
fn a_briefly_failing_runtime_leaves_no_dead_container() {
    let (left, said) = shut_down_while_podman_fails(3);
    assert_eq!(left, [] as [String; 0], "{said}");
}

#[test]
fn the_runtime_error_is_reported_if_cleanup_keeps_failing() {
    let (left, said) = shut_down_while_podman_fails(1000);
    assert_eq!(left, ["t.s"], "a container whose owner is unknown is not removed");
    assert!(
        said.contains("cannot remove the container t.s: podman: Error: database is locked"),
        "{said}"
    );
}

#[test]
fn a_container_gets_its_stop_signal_while_podman_is_still_running() {
    let mut site = Site::new();
    let gone = path_in(&site.0, "gone");
    site.wrap_podman(&format!(
        "case \" $* \" in *' run '*) /usr/bin/podman \"$@\" || exit\n\
         until [ -e {gone} ]; do sleep 0.05; done; exit ;; esac"
    ));
    let tree = site.0.write("tree.toml", TRAPS_SIGTERM);
    site.run(&[tree.display().to_string()]);
    site.0.wait("its words", |bed| bed.output().contains("it listens"));
    kill(site.0.keeper_pid(), libc::SIGTERM);
    site.0.wait("it to be stopped", |bed| bed.state("t/s") == "stopping");
    site.0.write("gone", "");
    assert!(site.0.wait_for_exit().success(), "{}", site.0.output());
    assert!(site.0.output().contains("it was asked"), "{}", site.0.output());
    assert_eq!(site.containers(), [] as [String; 0]);
}

#[test]
fn a_paused_container_is_stopped_gracefully() {
    let mut site = Site::new();
    let tree = site.0.write("tree.toml", &format!("{TRAPS_SIGTERM}ready.log = \"it listens\"\n"));
    site.run(&[tree.display().to_string()]);
    site.0.wait_until_up();
    stdout_of(site.with_podman_env(Command::new("podman").args(["pause", "t.s"])));
    kill(site.0.keeper_pid(), libc::SIGTERM);
    assert!(site.0.wait_for_exit().success(), "{}", site.0.output());
    assert!(site.0.output().contains("it was asked"), "{}", site.0.output());
    assert_eq!(site.containers(), [] as [String; 0]);
}

#[test]
fn a_short_lived_runtime_helper_is_not_mistaken_for_the_container() {
    let mut bed = Bed::new();
    let bin = bed.path().join("bin");
    fs::create_dir(&bin).expect("a directory can be made");
    // crun leaves behind a process that exits a moment later. This one starts last and lives
    // longer.
    write_program(
        &bin.join("runc"),
        "#!/bin/sh\n/usr/sbin/runc \"$@\" || exit\ncase \" $* \" in *' run '*) sleep 0.5 & ;; esac\n",
    );
    let root = bed.path().join("root/bin");
    fs::create_dir_all(&root).expect("a directory can be made");
    for name in ["sh", "busybox"] {
        fs::copy("/bin/busybox", root.join(name))
            .expect("busybox is there: examples/analysis/install");
    }
    let tree = bed.write(
        "tree.toml",
        "id = \"t\"\n[[child]]\nid = \"s\"\nrestart = \"temporary\"\n\
         command = [\"sh\", \"-c\", \"busybox sleep 2; exit 8\"]\n\
         container = { rootfs = \"${dir}/root\", network = \"host\", engine = \"runc\" }\n",
    );
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap_or_default());
    bed.run_with(&[tree.display().to_string()], |command| command.env("PATH", &path));
    bed.wait("its end", |bed| {
        String::from_utf8_lossy(&bed.client(&["why", "t/s"]).stdout).contains("exit 8")
    });
}
