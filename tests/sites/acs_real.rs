//! Runs the tree of a real ACS, imported trees and generated units, with stand-ins that behave as
//! the ACS programs do. Most of the checks are those of `acs-acceptance`, which sites run against
//! their own ACS.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::sched::{CloneFlags, unshare};

use crate::support::bed::{Bed, kill, program, repository};
use crate::support::wait;
use crate::systemd::Systemd;

const CONTAINERS: [&str; 3] = ["aragornContainer", "bilboContainer", "frodoContainer"];
/// A layer that finds faults sooner. It keeps the timeouts generous, so that no cleanup is cut off.
const IMPATIENT: &str = r#"
[vars]
account = "root"
m = 8
[environment]
ACS_STARTUP_TIMEOUT_MULTIPLIER = "2"
ACS_LOGIN_TIME = "6"
[[child]]
id = "containers"
defaults.health = { every = "3s", retry_every = "1s" }
"#;
/// The same for the check of the components, which earlier trees do not have.
const FREQUENT_CHECK: &str =
    "[[child]]\nid = 'components'\nenvironment.ACS_CHECK_INTERVAL = '3'\nhealth.every = '1s'";
/// With this layer, only a change of a container can trigger the check of the components. A call
/// that timed out would therefore not be repeated. The containers' own checks are rare too, because
/// they would restart a container that is slow to exit after its logout.
const RARE_CHECK: &str = r#"
[environment]
ACS_STARTUP_TIMEOUT_MULTIPLIER = "20"
[[child]]
id = "components"
environment.ACS_CHECK_INTERVAL = "3000"
health.timeout = "1h"
[[child]]
id = "containers"
defaults.health = { every = "2h", retry_every = "1h" }
"#;
const KEEP_RUNNING: &str = "[vars]\nrestart_with = []";

fn run(command: &mut Command) -> String {
    let output = command.output().expect("the program runs");
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {text}");
    text.into_owned()
}

/// Installs the stand-ins and the scripts. Other processes write them, because a child that another
/// test forks could inherit a descriptor of this one, and executing the file would then fail.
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

/// Returns the last released tree that kept the containers running, and repaired them with scripts.
fn earlier_tree() -> String {
    fs::read_to_string(repository("tests/sites/earlier-acs-trees/repairing.toml")).expect("a tree")
}

/// Returns an imported tree whose manager is on the loopback address.
fn imported_tree(file: &str) -> String {
    fs::read_to_string(repository(file)).expect("a tree").replace("::gas01:", "::127.0.0.1:")
}

fn sample_tree(host: &str) -> String {
    imported_tree(&format!("tests/config/acs-cdb/sample/expected/{host}/acs.toml"))
}

/// Returns the sorted names of the components that the stand-ins have in these containers.
fn components_of(containers: &[&str]) -> Vec<String> {
    containers
        .iter()
        .flat_map(|name| ["", "_consumer", "_supplier"].map(|role| format!("{name}{role}")))
        .collect()
}

/// Returns whether this path is invisible to services with a private `/tmp`.
pub fn is_hidden_by_private_tmp(place: &Path) -> bool {
    ["/tmp", "/var/tmp"].iter().any(|hidden| place.starts_with(hidden))
}

/// Creates a temporary directory that services with a private `/tmp` can see, wherever this
/// repository is.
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
        if tree.contains("acs-components") {
            acs.write("acs.d/components.toml", FREQUENT_CHECK);
        }
        fs::create_dir_all(acs.file("tmp/ACS_INSTANCE.0")).expect("a directory");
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
        Acs::install(tree, host).boot()
    }

    fn boot(self) -> Acs {
        let acs = self.start();
        acs.wait_for_boot(&["is-up"]);
        acs
    }

    /// Waits until `command` succeeds. A boot starts dozens of Python programs, and several tests
    /// boot at once.
    fn wait_for_boot(&self, command: &[&str]) {
        self.bed.wait_within(wait::long_timeout(), "the boot", |bed| {
            bed.client(command).status.success()
        });
    }

    fn with_layer(self, text: &str) -> Acs {
        self.write("acs.d/with.toml", text);
        self
    }

    /// Shuts woodward down and runs it again.
    fn reboot(mut self) -> Acs {
        std::mem::replace(&mut self.bed, Bed::new()).stop();
        self.boot()
    }

    fn file(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.file(name), text).expect("a file can be written");
    }

    /// Selects a behaviour of the stand-ins.
    fn choose(&self, behaviour: &str, text: &str) {
        self.write(&format!("tmp/ACS_INSTANCE.0/{behaviour}"), text);
    }

    fn wait_for_reason(&self, path: &str, text: &str) {
        self.bed.wait(&format!("the condition of {path} to mention {text}"), |bed| {
            bed.row(path)["condition_reason"].as_str().is_some_and(|reason| reason.contains(text))
        });
    }

    /// Returns the sorted lines of a file in the instance's directory.
    fn lines(&self, name: &str) -> Vec<String> {
        let text =
            fs::read_to_string(self.file("tmp/ACS_INSTANCE.0").join(name)).unwrap_or_default();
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
        command
            .envs(self.bed.command().get_envs().filter_map(|(name, value)| Some((name, value?))));
        command.envs(profile.lines().filter_map(|line| line.split_once('=')));
        command.env("MANAGER_REFERENCE", "corbaloc::127.0.0.1:3000/Manager");
        command.env("ACS_STARTUP_TIMEOUT_MULTIPLIER", "20");
        command
    }

    /// Returns the command that runs these steps of the acceptance script, or all of them.
    fn acceptance(&self, steps: &[&str]) -> Command {
        let mut command = self.command("acs-scripts/acs-acceptance");
        command
            .args(["acs", "--outage", "4", "--cleanup-log"])
            .arg(self.file("tmp/ACS_INSTANCE.0/cleanups"));
        command.args(self.log_options());
        command.args(steps.iter().flat_map(|step| ["--step", step]));
        command
    }

    /// Returns the options that give the acceptance script the logs of this host's components.
    fn log_options(&self) -> [String; 2] {
        [("lifecycle", "lifecycle"), ("event", "events")].map(|(option, file)| {
            format!("--{option}-log={}", self.file("tmp/ACS_INSTANCE.0").join(file).display())
        })
    }

    fn accept(&self, steps: &[&str]) {
        println!("{}", run(&mut self.acceptance(steps)));
    }

    /// Runs a step that must fail, and returns the reason.
    fn reject(&self, step: &str) -> String {
        let timeout = (wait::timeout() / 2).as_secs().to_string();
        let output = self
            .acceptance(&[step])
            .args(["--timeout", &timeout])
            .output()
            .expect("the script runs");
        assert_eq!(output.status.code(), Some(1), "{}", String::from_utf8_lossy(&output.stdout));
        String::from_utf8_lossy(&output.stderr).into_owned()
    }

    /// Kills a service with SIGKILL, waits until everything is up, and returns the paths of all
    /// restarted services.
    fn kill(&self, victim: &str) -> Vec<String> {
        let services = || {
            let rows = self.bed.status().into_iter().filter(|row| row["kind"] == "service");
            rows.map(|row| {
                (row["path"].as_str().expect("a path").to_owned(), row["generation"].as_u64())
            })
            .collect::<Vec<_>>()
        };
        let before = services();
        let own = self.bed.generation(victim);
        kill(self.bed.pid(victim), libc::SIGKILL);
        self.bed.wait(&format!("{victim} to be started again"), |bed| bed.generation(victim) > own);
        self.bed.wait_until_up();
        services()
            .into_iter()
            .filter(|service| !before.contains(service))
            .map(|(path, _)| path)
            .collect()
    }
}

#[test]
fn the_shipped_tree_passes_the_acceptance_script() {
    enter_private_network();
    // A host name shows whether ACS gets the numeric addresses that it needs.
    let acs = Acs::up(&shipped_tree(), "localhost");
    let stop_lock = acs.file("tmp/ACS_INSTANCE.0/.stoplock");
    assert!(stop_lock.exists(), "acsStop refuses");
    assert!(fs::remove_file(&stop_lock).is_err(), "the advice of acsStop removes the lock");

    assert!(acs.lines("naming_persistence.data")[0].contains("Configured@DEFAULT"));

    acs.choose("reverse-order", "");
    acs.choose("needs-aragornContainer", "frodoContainer");
    acs.choose("needs-frodoContainer", "bilboContainer");
    acs.accept(&[]);
    assert!(
        acs.lines("failures").contains(&"frodoContainer".to_owned()),
        "a component has started too early"
    );
    assert!(!stop_lock.exists());
    for service in ["acs/manager", "acs/alarm", "acs/cdb"] {
        assert_eq!(acs.bed.row(service)["exit"], "exit 0", "{service}");
    }
    acs.bed.stop();
}

#[test]
fn startup_components_are_retried_unless_they_were_released_or_their_container_is_stopped() {
    enter_private_network();
    let late =
        "[[child]]\nid = 'containers'\n[[child.child]]\nid = 'bilboContainer'\nautostart = false";
    let acs = Acs::install(&shipped_tree(), "127.0.0.1").with_layer(late);
    acs.choose("needs-aragornContainer", "frodoContainer");
    acs.choose("needs-frodoContainer", "bilboContainer");
    acs.choose("break-frodoContainer_supplier", "");
    let acs = acs.boot();
    let count = |file: &str, line: &str| acs.lines(file).iter().filter(|it| *it == line).count();
    let initializations = |name: &str| count("lifecycle", &format!("{name} initialize"));

    acs.bed.wait("a retry", |_| count("failures", "aragornContainer") > 1);
    run(acs.command("sw/bin/maciReleaseComponent").arg("aragornContainer_consumer"));
    // This container was also added to the database after the database had read its files.
    acs.choose("uncached", "bilboContainer");
    acs.bed.client_ok(&["start", "bilboContainer"]);
    acs.bed.wait("the chain to be active", |_| initializations("aragornContainer") == 1);

    // A new process must know what was released. It retries the broken component after the released
    // one.
    acs.bed.client_ok(&["stop", "components"]);
    fs::remove_file(acs.file("tmp/ACS_INSTANCE.0/break-frodoContainer_supplier")).expect("a file");
    acs.bed.client_ok(&["start", "components"]);
    acs.bed.wait("the repaired component", |_| initializations("frodoContainer_supplier") == 1);
    acs.wait_for_reason(
        "acs/components",
        "exec acs-components --all: exit 1: aragornContainer_consumer is not active",
    );

    acs.bed.client_ok(&["stop", "frodoContainer"]);
    acs.bed.client_ok(&["restart", "bilboContainer"]);
    for name in components_of(&["aragornContainer", "frodoContainer"]) {
        assert_eq!(initializations(&name), 1, "{name}");
    }
    acs.bed.stop();
}

#[test]
fn retries_follow_changes_and_respect_releases() {
    let mut simulation = Command::new(repository("tests/sites/acs-retries"));
    run(simulation.env("PYTHONPATH", repository("supervisors/acs-scripts")));
}

#[test]
fn a_blocked_retry_delays_no_other_and_a_released_component_gets_none() {
    enter_private_network();
    let broken @ [blocked, released, repaired] =
        ["aragornContainer", "aragornContainer_supplier", "frodoContainer"];
    let late =
        "[[child]]\nid = 'containers'\n[[child.child]]\nid = 'bilboContainer'\nautostart = false";
    let acs = Acs::install(&shipped_tree(), "127.0.0.1").with_layer(late);
    for name in broken {
        acs.choose(&format!("break-{name}"), "");
    }
    let acs = acs.boot();
    let is_active = |name: &str| acs.lines("lifecycle").contains(&format!("{name} initialize"));
    let undo =
        |file: String| fs::remove_file(acs.file("tmp/ACS_INSTANCE.0").join(file)).expect("a file");
    run(acs.command("acs-scripts/acs-components").args(["release", released]));

    // A change of the scripts restarts only the service that retries.
    let paths = ["acs/components", "acs/manager", "acs/containers/frodoContainer"];
    let before = paths.map(|path| acs.bed.generation(path));
    acs.write("acs-scripts/acs-acceptance", "changed");
    acs.bed.client(&["apply"]);
    let after = paths.map(|path| acs.bed.generation(path));
    assert!(after[0] != before[0] && after[1..] == before[1..], "{before:?} {after:?}");

    // The new process must have seen the site without the last container.
    let record = acs.file("tmp/ACS_INSTANCE.0/activated.failed");
    acs.bed.wait("the record of the failures", |_| fs::remove_file(&record).is_ok());
    acs.bed.wait("a new record", |_| record.exists());

    acs.choose(&format!("block-{blocked}"), "");
    for name in broken {
        undo(format!("break-{name}"));
    }
    acs.bed.client_ok(&["start", "bilboContainer"]);
    acs.bed.wait("the repaired component", |_| is_active(repaired));
    assert!(!is_active(blocked));

    undo(format!("block-{blocked}"));
    acs.bed.wait("the blocked component", |_| is_active(blocked));
    assert!(!is_active(released));
    run(acs.command("acs-scripts/acs-components").args(["request", released]));
    assert!(is_active(released));
    acs.bed.stop();
}

#[test]
fn a_container_with_an_active_component_outlasts_a_stuck_one_and_one_without_any_is_stopped() {
    enter_private_network();
    let [stuck, working, empty] = CONTAINERS.map(|name| format!("acs/containers/{name}"));
    let layer = "[vars]\nactivation_wait = 3\n[[child]]\nid = 'containers'\n\
                 [[child.child]]\nid = 'frodoContainer'\nautostart = false\nready.within = '10s'";
    let acs = Acs::install(&shipped_tree(), "127.0.0.1").with_layer(layer);
    // The manager activates one component after the other, and the consumer is the second of three.
    for name in ["frodoContainer", "aragornContainer_consumer"] {
        acs.choose(&format!("block-{name}"), "");
    }
    let acs = acs.boot();
    let generations = [&stuck, &working].map(|path| acs.bed.generation(path));
    acs.wait_for_reason("acs/components", "aragornContainer_consumer is not active");
    acs.bed.wait("the component behind the stuck one", |_| {
        acs.lines("lifecycle").contains(&"aragornContainer_supplier initialize".to_owned())
    });

    let start = acs.bed.client(&["start", &empty]);
    assert!(!start.status.success(), "a container without an active component has become ready");
    acs.bed.client_ok(&["stop", &empty]);
    let log = acs.bed.client_ok(&["logs", &empty]);
    assert!(
        log.contains("activates them in this order: frodoContainer, frodoContainer_consumer"),
        "{log}"
    );

    fs::remove_file(acs.file("tmp/ACS_INSTANCE.0/block-aragornContainer_consumer"))
        .expect("a file");
    acs.bed
        .wait("the components to work", |bed| bed.row("acs/components")["condition"] == "healthy");
    assert_eq!([&stuck, &working].map(|path| acs.bed.generation(path)), generations);
    assert_eq!(acs.lines("cleanups"), [""; 0]);
    acs.bed.stop();
}

#[test]
fn a_cpp_container_with_a_stuck_component_cleans_up_the_others_at_its_stop() {
    enter_private_network();
    let layer = "[vars]\nactivation_wait = 3\n[[child]]\nid = 'containers'\n\
                 [[child.child]]\nid = 'bilboContainer'\nstop.wait = '9s'\nshutdown = '10s'";
    let acs = Acs::install(&shipped_tree(), "127.0.0.1").with_layer(layer);
    acs.choose("block-bilboContainer_supplier", "");
    let acs = acs.boot();
    acs.bed.wait("the second component", |_| {
        acs.lines("lifecycle").contains(&"bilboContainer_consumer initialize".to_owned())
    });

    acs.bed.client(&["stop", "bilboContainer"]);
    assert_eq!(acs.lines("cleanups"), ["bilboContainer", "bilboContainer_consumer"]);
    acs.bed.stop();
}

#[test]
fn a_stuck_cleanup_is_named_and_holds_back_only_the_components_that_it_uses() {
    enter_private_network();
    // These timeouts outlast the test, and the next cleanup begins after 2.5 s.
    let layer = "[vars]\nm = 60\n[environment]\nACS_STARTUP_TIMEOUT_MULTIPLIER = '1'";
    let acs = Acs::install(&shipped_tree(), "127.0.0.1").with_layer(layer);
    for name in CONTAINERS {
        acs.choose(&format!("uses-{name}_supplier"), name);
    }
    let acs = acs.boot();
    let slow = CONTAINERS.map(|name| format!("slow-cleanup-{name}_supplier"));
    let consumers = CONTAINERS.map(|name| format!("{name}_consumer"));

    for has_manager in [true, false] {
        if !has_manager {
            acs.bed.client_ok(&["start", "acs/containers"]);
        }
        let reports = |bed: &Bed, name: &str| {
            let text = format!("cleanup of {name}_supplier, which may need {name}\n");
            bed.client_ok(&["logs", name]).matches(&text).count()
        };
        let earlier = CONTAINERS.map(|name| reports(&acs.bed, name));
        acs.choose("cleanups", "");
        for file in &slow {
            acs.choose(file, "");
        }
        // The containers restart with the manager, so their stop begins as soon as it is gone.
        if !has_manager {
            acs.bed.client_ok(&["hold", "acs/manager"]);
            kill(acs.bed.pid("acs/manager"), libc::SIGKILL);
            acs.bed.wait("the manager to be gone", |bed| bed.row("acs/manager")["pid"].is_null());
        }

        let mut stop = acs.bed.command();
        let mut stop = stop.args(["stop", "acs/containers"]).spawn().expect("woodward runs");
        acs.bed.wait("a second report of each stuck cleanup", |bed| {
            CONTAINERS.iter().zip(earlier).all(|(name, count)| reports(bed, name) >= count + 2)
        });
        assert_eq!(acs.lines("cleanups"), consumers);

        for file in &slow {
            fs::remove_file(acs.file("tmp/ACS_INSTANCE.0").join(file)).expect("a file");
        }
        assert!(stop.wait().expect("woodward exits").success());
        assert_eq!(acs.lines("cleanups"), components_of(&CONTAINERS));
    }
    acs.bed.stop();
}

#[test]
fn a_stop_fails_and_names_the_components_that_have_not_cleaned_up() {
    enter_private_network();
    let layer = "[environment]\nACS_STARTUP_TIMEOUT_MULTIPLIER = '1'\n[[child]]\nid = 'containers'\n\
                 [[child.child]]\nid = 'bilboContainer'\nstop.wait = '9s'\nshutdown = '10s'";
    let acs = Acs::install(&shipped_tree(), "127.0.0.1").with_layer(layer).boot();
    acs.choose("hang-cleanup-bilboContainer_supplier", "");
    acs.choose("crash-cleanup-aragornContainer_supplier", "");

    for (name, reason) in [
        ("bilboContainer", "still waiting for the cleanup of bilboContainer_supplier"),
        ("aragornContainer", "aragornContainer: aragornContainer has exited too early"),
    ] {
        assert!(!acs.bed.client(&["stop", name]).status.success(), "{name}");
        let why = acs.bed.client_ok(&["why", "--json", name]);
        assert!(why.contains("acs-container") && why.contains(reason), "{why}");
    }
    assert_eq!(acs.lines("cleanups"), ["bilboContainer", "bilboContainer_consumer"]);
    acs.bed.stop();
}

#[test]
fn components_are_checked_as_soon_as_their_container_is_ready_or_has_exited() {
    enter_private_network();
    let acs = Acs::install(&shipped_tree(), "127.0.0.1").with_layer(RARE_CHECK).boot();
    let wait_until_healthy = || {
        acs.bed.wait("a passed check", |bed| bed.row("acs/components")["condition"] == "healthy");
    };

    acs.choose("break-aragornContainer", "");
    acs.bed.client_ok(&["restart", "aragornContainer"]);
    acs.wait_for_reason("acs/components", "aragornContainer is not active");
    acs.bed.client_ok(&["stop", "aragornContainer"]);
    wait_until_healthy();

    // The report can precede the exit of the container's launcher. The container then has no PID,
    // but is still up until its `after_stop` hook has run, and a start would do nothing.
    let wait_for_exit = |name: &str| {
        acs.wait_for_reason("acs/components", &format!("{name} has exited; start it, or ack"));
        let path = format!("acs/containers/{name}");
        acs.bed.wait("the container to be down", |bed| bed.state(&path) == "stopped");
    };

    acs.choose("system-exit-frodoContainer", "");
    wait_for_exit("frodoContainer");
    acs.bed.client_ok(&["start", "frodoContainer"]);
    wait_until_healthy();

    run(acs.command("sw/bin/acsStopContainer").arg("bilboContainer"));
    wait_for_exit("bilboContainer");
    acs.bed.wait("the whole advice in the log", |bed| {
        let log = bed.client_ok(&["logs", "acs/components"]);
        log.contains("acs-components acknowledge bilboContainer`; not active: bilbo")
    });
    let mut acknowledge = acs.command("acs-scripts/acs-components");
    run(acknowledge.args(["acknowledge", "bilboContainer"]));
    wait_until_healthy();
    assert!(acs.bed.row("acs/containers/bilboContainer")["pid"].is_null());
    assert!(!acknowledge.output().expect("the script runs").status.success());
    acs.bed.stop();
}

#[test]
fn nothing_of_acs_starts_without_the_saved_environment() {
    enter_private_network();
    let acs = Acs::install(&shipped_tree(), "127.0.0.1");
    acs.write("acs.env", &format!("ACS_TMP={}\nACS_HOST=127.0.0.1\n", acs.file("tmp").display()));
    let advice = "save the ACS login environment";

    let mut launcher = acs.command("acs-scripts/acs-launch");
    let output = launcher.args(["c", "--", "maciContainer"]).output().expect("the launcher runs");
    assert!(String::from_utf8_lossy(&output.stderr).contains(advice), "{output:?}");

    let acs = acs.start();
    acs.bed.wait("the naming service to be parked", |bed| {
        let status = bed.client(&["status", "acs/naming"]);
        let text = String::from_utf8_lossy(&status.stdout);
        text.contains("parked") && text.contains(advice)
    });
    assert_eq!(acs.lines("calls"), [""; 0]);
    acs.bed.stop();
}

#[test]
fn the_launcher_of_a_cpp_container_leaves_no_process_behind() {
    enter_private_network();
    let acs = Acs::up(&shipped_tree(), "127.0.0.1");
    let path = "acs/containers/bilboContainer";

    // A suspended watcher stands for one that is slow to exit.
    let launcher = acs.bed.pid(path).to_string();
    let watcher =
        run(Command::new("pgrep").args(["-P", launcher.as_str(), "-f", "acs-container watch"]));
    kill(watcher.trim().parse().expect("a PID"), libc::SIGSTOP);

    run(acs.command("sw/bin/acsStopContainer").arg("bilboContainer"));
    acs.bed.wait("the container to exit", |bed| bed.row(path)["exit"] == "exit 0");

    for name in CONTAINERS {
        acs.bed.client_ok(&["stop", name]);
        acs.choose(&format!("fatal-{name}"), "");
        assert!(!acs.bed.client(&["start", name]).status.success(), "{name} has become ready");
        acs.bed.client_ok(&["stop", name]);
    }
    let events = acs.bed.client_ok(&["events", "acs"]);
    assert!(!events.contains("background processes"), "{events}");
    acs.bed.stop();
}

#[test]
fn the_launcher_passes_signals_on_even_to_a_suspended_container() {
    let launcher = repository("supervisors/acs-scripts/acs-launch");
    let bed = Bed::up(&format!(
        "id = 't'\n[[child]]\nid = 'c'\nshutdown = '20s'\nready.log = 'running'\n\
         command = ['{}', 'c', '--', 'sh', '-c', 'sleep 0.2; echo running; exec sleep 1000']",
        launcher.display()
    ));

    for is_suspended in [false, false, true] {
        if is_suspended {
            let container = run(Command::new("pgrep").args(["-P", &bed.pid("t/c").to_string()]));
            kill(container.trim().parse().expect("a PID"), libc::SIGSTOP);
        }
        bed.client_ok(&["stop", "c"]);
        assert_eq!(bed.row("t/c")["exit"], "exit 143");
        bed.client_ok(&["start", "c"]);
    }

    // An operator sends this signal to get the container's core file.
    bed.client_ok(&["signal", "c", "ABRT"]);
    bed.wait("the container to abort", |bed| bed.client_ok(&["events", "t"]).contains("exit 134"));
    bed.stop();
}

/// Starts the launcher with these keys, for a Python container that prints its working directory
/// and the sender of each SIGINT.
fn launch_reporter(keys: &str) -> Bed {
    let mut bed = Bed::new();
    let directory = bed.path().join("ACS_INSTANCE.0/containers/c");
    fs::create_dir_all(&directory).expect("a directory");
    fs::write(directory.join("record.json"), r#"["c", "py", "127.0.0.1", 4004]"#).expect("a file");
    fs::write(directory.join("ready"), "[]").expect("a file");

    bed.write(
        "container.py",
        "import os, signal\n\
         signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])\n\
         print(f'running in {os.getcwd()}.')\n\
         while True: print(f'SIGINT from {signal.sigwaitinfo([signal.SIGINT]).si_pid}.')\n",
    );
    let tree = format!(
        "id = 't'\n{keys}\n[[child]]\nid = 'c'\nconsole = true\nready.log = 'running'\n\
         environment.ACS_TMP = '${{dir}}'\n\
         command = ['{}', 'c', '--', 'python3', '${{dir}}/container.py']",
        repository("supervisors/acs-scripts/acs-launch").display()
    );
    bed.write("t.toml", &tree);
    bed.run(&["t.toml"]);
    bed.wait_until_up();
    bed
}

#[test]
fn a_container_keeps_its_working_directory_unless_that_is_the_root() {
    for (chosen, expected) in [("/usr", "in /usr."), ("/", "/ACS_INSTANCE.0/containers/c.")] {
        let bed = launch_reporter(&format!("defaults.working_directory = '{chosen}'"));
        let log = bed.client_ok(&["logs", "c"]);
        assert!(log.contains(expected), "{log}");
        bed.stop();
    }
}

#[test]
fn a_python_container_gets_the_ctrl_c_of_its_console_once() {
    let bed = launch_reporter("");
    bed.client_ok(&["attach", "c", "--control-keys", "--send", "\x03"]);

    // The terminal's own signal would have arrived before the launcher's.
    let forwarded = format!("SIGINT from {}.", bed.pid("t/c"));
    bed.wait("the signal", |bed| bed.client_ok(&["logs", "c"]).contains(&forwarded));
    let log = bed.client_ok(&["logs", "c"]);
    assert_eq!(log.matches("SIGINT from").count(), 1, "{log}");
    bed.stop();
}

#[test]
fn a_stop_leaves_nothing_behind_in_the_manager() {
    enter_private_network();
    let layer = "[[child]]\nid = 'containers'\n\
                 [[child.child]]\nid = 'bilboContainer'\nstop.wait = '5s'\nshutdown = '6s'";
    let acs = Acs::install(&shipped_tree(), "127.0.0.1").with_layer(layer).boot();
    let count = |line: &str| acs.lines("lifecycle").iter().filter(|it| *it == line).count();

    // The components are released in the reverse order of their activation, so this is the last
    // one.
    let path = "acs/containers/bilboContainer";
    acs.choose("hang-cleanup-bilboContainer", "");
    acs.bed.client(&["restart", path]);
    assert!(acs.bed.client_ok(&["events", "acs"]).contains("SIGKILL"), "the cleanup has not hung");
    acs.bed.wait_until_up();
    let generation = acs.bed.generation(path);

    // These restarts outlast the manager's attempts to reach the old container.
    acs.choose("removed", "aragornContainer_supplier frodoContainer_supplier");
    acs.choose("held", "aragornContainer_supplier frodoContainer_consumer");
    for name in ["aragornContainer", "frodoContainer"] {
        acs.bed.client_ok(&["restart", name]);
        assert_eq!(count(&format!("{name} initialize")), 2, "{name}");
        assert_eq!(count(&format!("{name}_supplier initialize")), 1, "{name}");
        for component in components_of(&[name]) {
            assert_eq!(count(&format!("{component} cleanUp")), 1, "{component}");
        }
    }

    assert_eq!((acs.bed.state(path).as_str(), acs.bed.generation(path)), ("up", generation));
    assert_eq!(count("bilboContainer initialize"), 2);
    acs.bed.stop();
}

#[test]
fn a_container_that_exits_with_0_without_a_shutdown_has_crashed() {
    enter_private_network();
    let parked = "[[child]]\nid = 'containers'\n\
                  [[child.child]]\nid = 'bilboContainer'\nrestart_prevent_exit_status = [43, 70, 126, 127]";
    let acs = Acs::install(&shipped_tree(), "127.0.0.1").with_layer(parked).boot();

    for name in ["aragornContainer", "frodoContainer"] {
        let path = format!("acs/containers/{name}");
        let generation = acs.bed.generation(&path);
        acs.choose(&format!("exit-{name}"), "");
        acs.bed.wait("the restart", |bed| {
            bed.generation(&path) > generation && bed.state(&path) == "up"
        });
        let why = acs.bed.client_ok(&["why", &path]);
        assert!(why.contains("exit 70") && why.contains("without a shutdown"), "{why}");
    }

    acs.choose("exit-bilboContainer", "");
    acs.bed.wait("a problem", |bed| {
        String::from_utf8_lossy(&bed.client(&["status"]).stdout)
            .contains("bilboContainer is parked")
    });
    acs.bed.stop();
}

#[test]
fn a_container_that_crashes_shows_its_signal_and_its_core_file() {
    enter_private_network();
    let layer = "[defaults]\nworking_directory = '${tmp}'";
    let acs = Acs::install(&shipped_tree(), "127.0.0.1").with_layer(layer).boot();
    let path = "acs/containers/aragornContainer";

    let container = run(Command::new("pgrep").args([
        "-P",
        &acs.bed.pid(path).to_string(),
        "-f",
        "ContainerPy",
    ]));
    kill(container.trim().parse().expect("a PID"), libc::SIGSEGV);

    let pattern = fs::read_to_string("/proc/sys/kernel/core_pattern").expect("a core pattern");
    let directory = acs.file("tmp").display().to_string();
    let place = if pattern.starts_with(['|', '@', '/']) { "core dump" } else { &directory };
    acs.bed.wait_within(wait::long_timeout(), "the core file", |bed| {
        let events = bed.client_ok(&["events", "acs"]);
        events.contains("SIGSEGV")
            && events.lines().any(|line| line.contains("core dump") && line.contains(place))
    });
    let log = acs.bed.client_ok(&["logs", path]);
    let line = format!("(pid {}) was killed by SIGSEGV in {directory}", container.trim());
    assert!(log.contains(&line), "{log}");
    acs.bed.stop();
}

#[test]
fn a_container_leaves_the_directory_of_the_tree_if_it_cannot_write_there() {
    let home = tempfile::tempdir_in("/tmp").expect("a directory that every user can reach");
    run(Command::new("cp").arg("-r").arg(repository("supervisors/acs-scripts")).arg(home.path()));
    let [tree, chosen, own] =
        ["trees", "chosen", "ACS_INSTANCE.0/containers/c"].map(|name| home.path().join(name));
    run(Command::new("mkdir").arg("-p").args([&tree, &chosen, &own]));
    run(Command::new("chmod").args(["-R", "a+rX,go-w"]).arg(home.path()));

    for (start, expected) in [(&tree, &own), (&chosen, &chosen)] {
        let mut launcher = Command::new(home.path().join("acs-scripts/acs-launch"));
        launcher.args(["c", "--", "sh", "-c", "pwd -P; exit 1"]).current_dir(start).uid(65534);
        launcher.env("ACS_TMP", home.path()).env("ACS_TREE_DIRECTORY", &tree);

        let output = launcher.output().expect("the launcher runs");
        let last = String::from_utf8_lossy(&output.stdout).lines().last().map(PathBuf::from);
        assert_eq!(last, expected.canonicalize().ok());
    }
}

#[test]
fn a_component_that_comes_up_after_the_manager_has_given_up_is_replaced_alone() {
    enter_private_network();
    let acs = Acs::install(&shipped_tree(), "127.0.0.1");
    acs.choose("late-frodoContainer", "");
    let acs = acs.boot();

    acs.bed.wait("the second initialization", |_| {
        acs.lines("lifecycle").iter().filter(|line| *line == "frodoContainer initialize").count()
            == 2
    });
    acs.bed
        .wait("the components to work", |bed| bed.row("acs/components")["condition"] == "healthy");
    assert_eq!(acs.lines("cleanups"), ["frodoContainer"]);
    acs.bed.stop();
}

#[test]
fn a_component_that_its_container_drops_after_the_activation_is_activated_again() {
    enter_private_network();
    let acs = Acs::install(&shipped_tree(), "127.0.0.1");
    acs.choose("drop-frodoContainer", "");
    let acs = acs.boot();

    let count = |line: &str| acs.lines("lifecycle").iter().filter(|it| *it == line).count();
    acs.bed.wait("a second activation", |_| count("frodoContainer initialize") == 2);
    assert_eq!(count("frodoContainer cleanUp"), 1);
    acs.bed.stop();
}

#[test]
fn a_container_that_cannot_work_is_refused_with_the_reason() {
    enter_private_network();
    let acs = Acs::up(&shipped_tree(), "127.0.0.1");
    let refusal = |args: &[&str]| {
        let output = acs.bed.client(args);
        assert!(!output.status.success(), "{args:?}");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    let status = acs.bed.client_ok(&["status", "acs"]);
    assert!(
        status.contains("instance = 0")
            && !["base = ", "ifr = ", "dotted = ", "start = "].iter().any(|it| status.contains(it)),
        "{status}"
    );

    acs.bed.client_ok(&["stop", "aragornContainer"]);
    acs.choose("malformed", "Components.xml, line=7");
    assert!(
        refusal(&["start", "aragornContainer"])
            .contains("cannot read MACI/Components: Components.xml, line=7")
    );
    assert!(refusal(&["reload", "cdb"]).contains("cdb"));
    acs.choose("malformed", "");
    acs.bed.client_ok(&["reload", "cdb"]);

    let mut other = acs.command("sw/bin/ACSStartContainerPy");
    other
        .args(["aragornContainer", "-ORBendPoint", "giop:tcp:127.0.0.1:4100"])
        .stdout(Stdio::piped());
    let mut other = other.spawn().expect("the stand-in runs");
    let ready = BufReader::new(other.stdout.take().expect("a pipe")).lines().next();
    let text = refusal(&["start", "aragornContainer"]);
    other.kill().and_then(|()| other.wait()).expect("the stand-in can be killed");
    assert!(
        ready.is_some() && text.contains("aragornContainer is already running at 127.0.0.1:4100"),
        "{text}"
    );
    acs.bed.stop();
}

#[test]
fn the_tree_is_ready_while_the_repository_is_loading() {
    enter_private_network();
    let acs = Acs::install(&shipped_tree(), "127.0.0.1");
    acs.choose("hang-loader", "");

    // A failover group gets its address when its root is up.
    let acs = acs.boot();
    assert_eq!(acs.bed.row("acs")["state"], "up");
    let loaded = acs.file("tmp/ifr_cache.0.loaded");
    assert!(!loaded.exists());

    fs::remove_file(acs.file("tmp/ACS_INSTANCE.0/hang-loader")).expect("a file");
    acs.bed.wait("a healthy tree with a full repository", |bed| {
        loaded.exists() && bed.row("acs")["condition"] == "healthy"
    });
    acs.bed.stop();
}

#[test]
fn check_has_no_remark_on_the_shipped_and_imported_trees() {
    for tree in [shipped_tree(), sample_tree("gas01"), sample_tree("dome01")] {
        let acs = Acs::install(&tree, "127.0.0.1");
        let output = run(acs.command("sw/bin/woodward").arg("check").arg(acs.file("acs.toml")));
        assert!(
            output.lines().count() == 1 && output.trim_end().ends_with("no errors"),
            "{output}"
        );
    }
}

#[test]
fn the_saved_environment_does_not_depend_on_the_session() {
    let tree = shipped_tree();
    let line = tree
        .lines()
        .find_map(|line| line.strip_suffix(" > /etc/acs/acs.env"))
        .expect("the command");
    let home = tempfile::tempdir().expect("a directory");
    fs::write(home.path().join(".bash_profile"), "export ACSROOT=/alma").expect("a profile");

    let save = |client: &str, directory: &Path| {
        let mut shell = Command::new("sh");
        shell.args(["-c", &line[1..]]).env("HOME", home.path()).env("SSH_CLIENT", client);
        run(shell.current_dir(directory))
    };
    let saved = save("192.0.2.1 40000 22", home.path());
    assert!(saved.contains("ACSROOT=/alma\n"), "{saved}");
    assert_eq!(save("192.0.2.1 40001 22", Path::new("/")), saved);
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
    acs.choose("lose-login-of-frodoContainer", "");
    assert_eq!(acs.kill("acs/containers/frodoContainer"), ["acs/containers/frodoContainer"]);
    acs.accept(&["listing"]);

    acs.bed.client_ok(&["hold", "acs/manager"]);
    kill(acs.bed.pid("acs/manager"), libc::SIGKILL);
    acs.bed.wait("the manager to be gone", |bed| bed.row("acs/manager")["pid"].is_null());
    acs.bed.client_ok(&["stop", "acs/containers"]);
    assert_eq!(acs.lines("cleanups"), components_of(&CONTAINERS));
    acs.bed.stop();
}

#[test]
fn components_that_do_not_work_are_named_and_a_failing_alarm_service_stops_nothing() {
    enter_private_network();
    let acs = Acs::install(&shipped_tree(), "127.0.0.1").with_layer(
        "[[child]]\nid = 'alarm'\ncommand = ['/bin/false']\nbackoff = false\nlimit.retry_after = '1h'",
    );
    acs.choose("break-frodoContainer_supplier", "");

    let acs = acs.start();
    acs.wait_for_boot(&["is-up", "acs/containers"]);
    acs.bed.wait("the alarm service to be parked", |bed| bed.row("acs/alarm")["state"] == "parked");
    acs.wait_for_reason("acs/components", "frodoContainer_supplier is not active");

    acs.choose("hang-bilboContainer", "");
    acs.wait_for_reason("acs/components", "bilboContainer cannot be called");
    assert_eq!(acs.lines("cleanups"), [""; 0]);

    for behaviour in ["hang-bilboContainer", "break-frodoContainer_supplier"] {
        fs::remove_file(acs.file("tmp/ACS_INSTANCE.0").join(behaviour)).expect("a file");
    }
    let generation = acs.bed.generation("acs/containers/frodoContainer");
    kill(acs.bed.pid("acs/containers/frodoContainer"), libc::SIGKILL);
    acs.bed.wait("the container to return without the alarm service", |bed| {
        let row = bed.row("acs/containers/frodoContainer");
        row["state"] == "up" && row["generation"].as_u64() > Some(generation)
    });
    acs.bed
        .wait("the components to work", |bed| bed.row("acs/components")["condition"] == "healthy");
    acs.bed.stop();
}

#[test]
fn containers_that_keep_running_return_after_giving_up_on_the_manager() {
    enter_private_network();
    let acs = Acs::install(&shipped_tree(), "127.0.0.1").with_layer(KEEP_RUNNING).boot();

    assert_eq!(acs.kill("acs/manager"), ["acs/manager"]);
    acs.accept(&["components-work", "stop-container"]);

    acs.choose("manager-retry", "2");
    acs.bed.client_ok(&["stop", "acs/manager"]);
    acs.bed.wait("all containers to give up", |bed| {
        CONTAINERS.iter().all(|name| bed.row(&format!("acs/containers/{name}"))["pid"].is_null())
    });

    acs.bed.client_ok(&["start", "acs/manager"]);
    acs.bed.wait_until_up();
    acs.accept(&["listing", "components-work"]);
    acs.bed.stop();
}

#[test]
fn an_earlier_tree_works_with_these_scripts_but_does_not_recover() {
    enter_private_network();
    // A conflict of handles does not affect a Python container, so the first handles must go to
    // another.
    let without_python =
        "[[child]]\nid = 'containers'\n[[child.child]]\nid = 'aragornContainer'\nenabled = false";
    let acs = Acs::install(&earlier_tree(), "127.0.0.1").with_layer(without_python).boot();
    acs.accept(&["listing", "manager-crash", "logout", "stop-start"]);

    let failure = acs.reject("notify-crash");
    assert!(failure.contains("expected consumers on Site@DEFAULT"), "{failure}");

    let acs = acs.reboot();
    acs.choose("reverse-order", "");
    let failure = acs.reject("manager-crash");
    assert!(
        failure.contains("has cleaned up") || failure.contains("to reach every component"),
        "{failure}"
    );
    acs.bed.stop();
}

#[test]
fn the_repository_is_loaded_again_only_when_an_idl_file_has_changed() {
    enter_private_network();
    let loaded = |acs: Acs| {
        acs.bed.wait("a full repository", |_| acs.file("tmp/ifr_cache.0.loaded").exists());
        acs
    };
    let acs = loaded(loaded(Acs::up(&shipped_tree(), "127.0.0.1")).reboot());
    assert_eq!(acs.count_calls("acsstartupLoadIFR"), 1);

    acs.write("sw/idl/dome.idl", "");
    acs.kill("acs/interface-repository");
    assert_eq!(acs.lines("../ifr_cache.0"), ["filled"], "a restart keeps the contents");

    let acs = loaded(acs.reboot());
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
    acs.wait_for_boot(&["is-up", "acs3/containers"]);
    let ports =
        fs::read_to_string(acs.file("tmp/ACS_INSTANCE.3/USED_CONTAINER_PORTS")).expect("the ports");
    assert!(ports.contains("bilboContainer 3350 127.0.0.1\n"), "{ports}");
    acs.bed.stop();
}

#[test]
fn a_tree_without_the_preparation_steps_fails_against_the_stand_ins() {
    enter_private_network();
    let tree = fs::read_to_string(repository("tests/sites/earlier-acs-trees/unprepared.toml"))
        .expect("a tree");
    let acs = Acs::install(&tree, "127.0.0.1").start();

    acs.bed.wait("the repository to be parked", |bed| {
        let status = bed.client(&["status", "--json", "acs/interface-repository"]);
        String::from_utf8_lossy(&status.stdout).contains("\"parked\"")
    });
    assert_eq!(acs.count_calls("maciContainer"), 0);
    acs.bed.stop();
}

#[test]
fn imported_containers_on_two_hosts_restart_with_the_central_services() {
    enter_private_network();
    let central = Acs::up(&sample_tree("gas01"), "127.0.0.1");
    // These probes are too rare to see any outage, so the container's own check must find each one.
    let blind = ["manager", "notify"]
        .map(|id| format!("[[child.child]]\nid = '{id}'\nhealth.every = '1h'\n"));
    let dome = Acs::install(&sample_tree("dome01"), "127.0.0.2")
        .with_layer(&format!("[[child]]\nid = 'containers'\n{}", blind.concat()))
        .boot();
    assert_eq!(central.count_calls("-Factory TelemetryNotifyEventChannelFactory"), 1);
    assert_eq!(central.lines("USED_NOTIFY_PORTS"), ["Telemetry 3020 127.0.0.1"]);

    let retries = "/proc/sys/net/ipv4/tcp_retries2";
    fs::write(retries, "15").expect("the setting belongs to this private network");
    assert!(dome.reject("tcp-retries").contains("net.ipv4.tcp_retries2 to be 5"));
    fs::write(retries, "5").expect("the setting can be changed");
    dome.accept(&["tcp-retries"]);

    // This component fails whenever its container is back before the one on the other host.
    central.choose("needs-MountContainer", "DomeContainer");
    for (restarts, step) in (1..).zip(["manager-crash", "notify-crash"]) {
        run(central.acceptance(&[step]).args(dome.log_options()));
        assert_eq!(dome.count_calls("maciContainer DomeContainer"), 1 + restarts, "{step}");
    }

    for host in [dome, central] {
        host.accept(&["listing", "stop"]);
        host.bed.stop();
    }
}

#[test]
fn trees_of_an_earlier_import_work_with_these_scripts() {
    enter_private_network();
    let tree = |host: &str| imported_tree(&format!("tests/sites/acs_imported_earlier/{host}.toml"));
    let central = Acs::up(&tree("gas01"), "127.0.0.1");
    let dome = Acs::up(&tree("dome01"), "127.0.0.2");

    let starts = dome.lines("calls");
    central.accept(&["listing", "manager-crash"]);
    assert_eq!(dome.lines("calls"), starts);
    assert_eq!(central.bed.row("acs/containers/container-daemon")["condition"], "healthy");

    for host in [dome, central] {
        host.accept(&["listing", "stop"]);
        host.bed.stop();
    }
}

#[test]
fn on_demand_containers_outlive_their_daemon_and_clean_up() {
    const NAME: &str = "AcquisitionContainer";
    enter_private_network();
    let acs = Acs::install(&sample_tree("gas01"), "127.0.0.1");
    acs.choose("on-demand", NAME);
    let acs = acs.boot();
    let cleanups =
        || acs.lines("cleanups").into_iter().filter(|it| it.starts_with(NAME)).collect::<Vec<_>>();
    let status =
        |bed: &Bed| String::from_utf8_lossy(&bed.client(&["status", "--all"]).stdout).into_owned();
    acs.bed
        .wait("the container to be shown", |bed| status(bed).contains(&format!("running: {NAME}")));

    assert_eq!(acs.kill("acs/containers/container-daemon"), ["acs/containers/container-daemon"]);
    acs.accept(&["components-work"]);
    assert_eq!(acs.count_calls(&format!("ACSStartContainerPy {NAME}")), 1);

    acs.accept(&["notify-crash"]);
    assert_eq!(cleanups(), components_of(&[NAME]));

    acs.bed.client_ok(&["stop", "acs"]);
    assert_eq!(cleanups().len(), 2 * components_of(&[NAME]).len());
    acs.bed.stop();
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
        let names = [
            "naming",
            "logging-logger",
            "manager",
            "containers-bilboContainer",
            "containers-frodoContainer",
        ];
        let names: Vec<String> =
            names.iter().map(|name| format!("acs-{name}@{instance}.service")).collect();
        format!("systemctl is-active {}", names.join(" "))
    };
    assert!(systemd.succeeds(&up(0)) && systemd.succeeds(&up(7)));
    // Container ports start at 4000 for instance 0, and at 3x50 for instance x.
    systemd
        .wait("grep -q 'maciContainer bilboContainer .*:4000 ' /srv/acs/tmp/ACS_INSTANCE.0/calls");
    systemd
        .wait("grep -q 'maciContainer bilboContainer .*:3750 ' /srv/acs/tmp/ACS_INSTANCE.7/calls");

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
        "set -a; . /etc/woodward/trees/acs.env; ACS_INSTANCE=7; log=$ACS_TMP/ACS_INSTANCE.7/lifecycle; \
         /etc/woodward/trees/acs-scripts/acs-acceptance acs@7 --units --lifecycle-log $log --outage 2 \
         --step listing --step notify-crash --step manager-crash --step manager-stop --step stop",
    );
    assert!(systemd.succeeds(&up(0)) && !systemd.succeeds(&up(7)));
    assert!(systemd.succeeds("grep -q cdbjDALShutdown /srv/acs/tmp/ACS_INSTANCE.7/calls"));
}
