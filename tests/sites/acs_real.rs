//! Runs the tree of a real ACS, imported trees and generated units, with stand-ins that behave as the ACS
//! programs do. Most of the checks are those of `acs-acceptance`, which sites run against their own ACS.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sched::{CloneFlags, unshare};

use crate::support::bed::{Bed, kill, program, repository};
use crate::systemd::Systemd;

const CONTAINERS: [&str; 3] = ["aragornContainer", "bilboContainer", "frodoContainer"];
/// A layer that finds faults sooner. It keeps the timeouts generous, except that of a frozen container's stop.
const IMPATIENT: &str = r#"
[vars]
account = "root"
m = 8
[environment]
ACS_STARTUP_TIMEOUT_MULTIPLIER = "2"
ACS_LOGIN_TIME = "6"
[[child]]
id = "containers"
defaults.health = { every = "3s", shutdown = "2s" }
"#;

fn run(command: &mut Command) -> String {
    let output = command.output().expect("the program runs");
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {text}");
    text.into_owned()
}

/// Installs the stand-ins and the scripts. Other processes write them, because a child that another test forks
/// could inherit a descriptor of this one, and executing the file would then fail.
fn install(home: &Path) {
    run(Command::new(repository("tests/beds/stand-ins/acs")).arg("--install").arg(home));
    run(Command::new("cp").arg("-r").arg(repository("supervisors/acs-scripts")).arg(home));
}

/// Returns the login environment of the installation in `home`.
fn profile(home: &Path, data: &Path, host: &str) -> String {
    let home = home.display();
    let data = data.display();
    format!(
        "PATH={home}/sw/bin:/usr/bin:/bin\nACSROOT={home}/sw\nACE_ROOT={home}/ace\nIDL_PATH=-I{home}/sw/idl\n\
         ACSDATA={data}\nACS_TMP={data}/tmp\nACS_HOST={host}\n"
    )
}

/// Gives this thread a network of its own, because ACS has fixed ports.
fn enter_private_network() {
    unshare(CloneFlags::CLONE_NEWNET).expect("root can create a network namespace");
    run(Command::new("ip").args(["link", "set", "lo", "up"]));
}

fn shipped_tree() -> String {
    fs::read_to_string(repository("supervisors/acs-real.toml")).expect("a tree")
}

/// Returns whether this path is invisible to services with a private `/tmp`.
pub fn is_hidden_by_private_tmp(place: &Path) -> bool {
    ["/tmp", "/var/tmp"].iter().any(|hidden| place.starts_with(hidden))
}

/// Creates a temporary directory that services with a private `/tmp` can see, wherever this repository is.
pub fn directory_outside_tmp() -> tempfile::TempDir {
    let home = std::env::var("HOME").unwrap_or_default();
    [env!("CARGO_TARGET_TMPDIR"), "/var/lib", &home]
        .into_iter()
        .filter(|place| !is_hidden_by_private_tmp(Path::new(place)))
        .find_map(|place| tempfile::tempdir_in(place).ok())
        .expect("a directory outside /tmp")
}

/// A host that runs an ACS made of stand-ins.
struct Acs {
    bed: Bed,
    home: tempfile::TempDir,
}

impl Acs {
    fn install(tree: &str, host: &str) -> Acs {
        let acs = Acs { bed: Bed::new(), home: directory_outside_tmp() };
        install(acs.home.path());
        std::os::unix::fs::symlink(program(), acs.file("sw/bin/woodward")).expect("a link");

        fs::create_dir(acs.file("acs.d")).expect("a directory");
        acs.write("acs.d/test.toml", IMPATIENT);
        acs.write("acs.env", &profile(acs.home.path(), acs.home.path(), host));
        acs.write("acs.toml", &tree.replace("-/etc/acs/acs.env", "acs.env"));
        acs
    }

    fn start(mut self) -> Acs {
        let tree = self.file("acs.toml");
        self.bed.run(&[tree]);
        self
    }

    fn up(tree: &str, host: &str) -> Acs {
        let acs = Acs::install(tree, host).start();
        acs.bed.wait_until_up();
        acs
    }

    /// Shuts woodward down and runs it again.
    fn reboot(mut self) -> Acs {
        std::mem::replace(&mut self.bed, Bed::new()).stop();
        let acs = self.start();
        acs.bed.wait_until_up();
        acs
    }

    fn file(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.file(name), text).expect("a file can be written");
    }

    /// Returns the sorted lines of a file in the instance's directory.
    fn lines(&self, name: &str) -> Vec<String> {
        let text = fs::read_to_string(self.file("tmp/ACS_INSTANCE.0").join(name)).unwrap_or_default();
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    }

    fn count_calls(&self, text: &str) -> usize {
        self.lines("calls").iter().filter(|call| call.contains(text)).count()
    }

    /// Returns a command that runs in the login environment.
    fn command(&self, program: &str) -> Command {
        let profile = fs::read_to_string(self.file("acs.env")).expect("a profile");
        let mut command = Command::new(self.file(program));
        command.envs(self.bed.command().get_envs().filter_map(|(name, value)| Some((name, value?))));
        command.envs(profile.lines().filter_map(|line| line.split_once('=')));
        command.env("MANAGER_REFERENCE", "corbaloc::127.0.0.1:3000/Manager");
        command.env("ACS_STARTUP_TIMEOUT_MULTIPLIER", "20");
        command
    }

    /// Runs these steps of the acceptance script, or all of them.
    fn accept(&self, steps: &[&str]) {
        self.write("tmp/ACS_INSTANCE.0/cleanups", "");
        let mut command = self.command("acs-scripts/acs-acceptance");
        command.args(["acs", "--cleanup-log"]).arg(self.file("tmp/ACS_INSTANCE.0/cleanups"));
        println!("{}", run(command.args(steps.iter().flat_map(|step| ["--step", step]))));
    }

    /// Kills a service with SIGKILL, waits until everything is up, and returns the paths of all restarted
    /// services.
    fn kill(&self, victim: &str) -> Vec<String> {
        let services = || {
            let rows = self.bed.status().into_iter().filter(|row| row["kind"] == "service");
            rows.map(|row| (row["path"].as_str().expect("a path").to_owned(), row["generation"].as_u64()))
                .collect::<Vec<_>>()
        };
        let before = services();
        let own = self.bed.generation(victim);
        kill(self.bed.pid(victim), libc::SIGKILL);
        self.bed.wait(&format!("{victim} to be started again"), |bed| bed.generation(victim) > own);
        self.bed.wait_until_up();
        services().into_iter().filter(|service| !before.contains(service)).map(|(path, _)| path).collect()
    }
}

#[test]
fn the_shipped_tree_passes_the_acceptance_script() {
    enter_private_network();
    // A host name shows whether ACS gets the numeric addresses that it needs.
    let acs = Acs::up(&shipped_tree(), "localhost");
    let stop_lock = acs.file("tmp/ACS_INSTANCE.0/.stoplock");
    assert!(stop_lock.exists(), "acsStop refuses");

    acs.accept(&[]);
    assert!(!stop_lock.exists());
    for service in ["acs/manager", "acs/alarm", "acs/cdb"] {
        assert_eq!(acs.bed.row(service)["exit"], "exit 0", "{service}");
    }
    acs.bed.stop();
}

#[test]
fn services_restart_alone_and_containers_clean_up_without_a_manager() {
    enter_private_network();
    let acs = Acs::up(&shipped_tree(), "127.0.0.1");

    assert_eq!(acs.kill("acs/logging/channel"), ["acs/logging/channel", "acs/logging/logger"]);
    assert_eq!(acs.kill("acs/naming"), ["acs/naming"]);
    assert_eq!(acs.kill("acs/cdb"), ["acs/cdb"]);
    assert_eq!(acs.lines("cdb-listeners"), ["manager"]);

    // This container prints its ready text although it is logged out.
    acs.write("tmp/ACS_INSTANCE.0/lose-login-of-frodoContainer", "");
    assert_eq!(acs.kill("acs/containers/frodoContainer"), ["acs/containers/frodoContainer"]);
    acs.accept(&["listing"]);

    acs.bed.client_ok(&["hold", "acs/manager"]);
    kill(acs.bed.pid("acs/manager"), libc::SIGKILL);
    acs.bed.wait("the manager to be gone", |bed| bed.row("acs/manager")["pid"].is_null());
    acs.bed.client_ok(&["stop", "acs/containers"]);
    assert_eq!(acs.lines("cleanups"), CONTAINERS);
    acs.bed.stop();
}

#[test]
fn the_repository_is_loaded_again_only_when_an_idl_file_has_changed() {
    enter_private_network();
    let acs = Acs::up(&shipped_tree(), "127.0.0.1").reboot();
    assert_eq!(acs.count_calls("acsstartupLoadIFR"), 1);

    acs.write("sw/idl/dome.idl", "");
    acs.kill("acs/interface-repository");
    assert_eq!(acs.lines("../ifr_cache.0"), ["filled"], "a restart keeps the contents");

    let acs = acs.reboot();
    assert_eq!(acs.count_calls("acsstartupLoadIFR"), 2);
    acs.bed.stop();
}

#[test]
fn a_second_instance_has_its_own_name_and_starts_without_its_repository() {
    enter_private_network();
    let acs = Acs::install(&shipped_tree(), "127.0.0.1");
    acs.write("acs.d/vars.toml", "[vars]\ninstance = 3\nname = 'acs3'");
    fs::remove_file(acs.file("ace/TAO/orbsvcs/IFR_Service/tao_ifr_service")).expect("a stand-in");

    let acs = acs.start();
    acs.bed.wait("the containers", |bed| bed.client(&["is-up", "acs3/containers"]).status.success());
    let ports = fs::read_to_string(acs.file("tmp/ACS_INSTANCE.3/USED_CONTAINER_PORTS")).expect("the ports");
    assert!(ports.contains("bilboContainer 3350 127.0.0.1\n"), "{ports}");
    acs.bed.stop();
}

#[test]
fn a_tree_without_the_preparation_steps_fails_against_the_stand_ins() {
    enter_private_network();
    let tree = fs::read_to_string(repository("tests/released/7fa6a7b4/trees/acs-real.toml")).expect("a tree");
    let acs = Acs::install(&tree, "127.0.0.1").start();

    acs.bed.wait("the repository to be parked", |bed| {
        let status = bed.client(&["status", "--json", "acs/interface-repository"]);
        String::from_utf8_lossy(&status.stdout).contains("\"parked\"")
    });
    assert_eq!(acs.count_calls("maciContainer"), 0);
    acs.bed.stop();
}

#[test]
fn imported_containers_on_two_hosts_return_to_a_new_manager() {
    enter_private_network();
    let tree = |host: &str| {
        let file = repository(&format!("tests/config/acs-cdb/sample/expected/{host}/acs.toml"));
        fs::read_to_string(file).expect("a tree").replace("::gas01:", "::127.0.0.1:")
    };
    let central = Acs::up(&tree("gas01"), "127.0.0.1");
    let dome = Acs::up(&tree("dome01"), "127.0.0.2");
    assert_eq!(central.count_calls("-Factory TelemetryNotifyEventChannelFactory"), 1);
    assert_eq!(central.lines("USED_NOTIFY_PORTS"), ["Telemetry 3020 127.0.0.1"]);
    assert_eq!(central.count_calls("acscontainerdaemon -O iiop://127.0.0.1:2970"), 1);
    assert_eq!(central.count_calls("AcquisitionContainer"), 0, "the manager starts it on demand");

    let starts = dome.lines("calls");
    central.accept(&["listing", "manager-crash"]);
    assert_eq!(dome.lines("calls"), starts);

    for host in [dome, central] {
        host.accept(&["listing", "stop"]);
        host.bed.stop();
    }
}

#[test]
fn templates_of_a_real_acs_run_side_by_side_under_systemd() {
    let text = shipped_tree().replace("-/etc/acs/acs.env", "-/etc/woodward/trees/acs.env");
    let systemd = Systemd::with(&text, |file, units| {
        let home = file.parent().expect("a directory");
        install(home);
        let profile = profile(Path::new("/etc/woodward/trees"), Path::new("/srv/acs"), "127.0.0.1");
        fs::write(home.join("acs.env"), profile).expect("a profile");
        let mut generate = Command::new(program());
        generate.args(["units", "generate", "--mode", "native", "--template", "instance=0..9"]);
        generate.args([
            "--dir",
            "/etc/woodward/trees",
            "--program",
            "/usr/bin/woodward",
            "--var",
            "account=root",
            "--var",
            "m=8",
            "--var",
            "addr=127.0.0.1",
        ]);
        generate.args([
            "--var",
            "ace=/etc/woodward/trees/ace",
            "--var",
            "acsdata=/srv/acs",
            "--var",
            "tmp=/srv/acs/tmp",
        ]);
        let out = generate.arg("-o").arg(units).arg(file).output().expect("woodward runs");
        assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    });
    systemd.sh("systemctl start acs@0.service acs@0.target acs@7.service acs@7.target");
    let up = |instance: u8| {
        let names =
            ["naming", "logging-logger", "manager", "containers-bilboContainer", "containers-frodoContainer"];
        let names: Vec<String> = names.iter().map(|name| format!("acs-{name}@{instance}.service")).collect();
        format!("systemctl is-active {}", names.join(" "))
    };
    assert!(systemd.succeeds(&up(0)) && systemd.succeeds(&up(7)));
    // Container ports start at 4000 for instance 0, and at 3x50 for instance x.
    systemd.wait("grep -q 'maciContainer bilboContainer .*:4000 ' /srv/acs/tmp/ACS_INSTANCE.0/calls");
    systemd.wait("grep -q 'maciContainer bilboContainer .*:3750 ' /srv/acs/tmp/ACS_INSTANCE.7/calls");

    let pids = "systemctl show -p MainPID --value acs-logging-logger@0.service acs-logging-logger@7.service acs-naming@7.service";
    let before: Vec<String> = systemd.sh(pids).split_whitespace().map(str::to_owned).collect();
    systemd.sh("systemctl kill -s KILL --kill-who=main acs-logging-channel@7.service");
    systemd.wait("test $(grep -c '^loggingService' /srv/acs/tmp/ACS_INSTANCE.7/calls) = 2");
    systemd.wait(&up(7));
    let after: Vec<String> = systemd.sh(pids).split_whitespace().map(str::to_owned).collect();
    assert_eq!(
        (&after[0], &after[2]),
        (&before[0], &before[2]),
        "neither the other instance nor the naming service"
    );
    assert_ne!(after[1], before[1], "the logger goes with its channel");

    systemd.sh(
        "set -a; . /etc/woodward/trees/acs.env; ACS_INSTANCE=7; log=$ACS_TMP/ACS_INSTANCE.7/cleanups; touch $log; \
         /etc/woodward/trees/acs-scripts/acs-acceptance acs@7 --units --cleanup-log $log \
         --step listing --step manager-crash --step stop",
    );
    assert!(systemd.succeeds(&up(0)) && !systemd.succeeds(&up(7)));
    assert!(systemd.succeeds("grep -q cdbjDALShutdown /srv/acs/tmp/ACS_INSTANCE.7/calls"));
}
