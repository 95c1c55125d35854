//! Runs the example trees of an alert monitor, a grid site and an antenna array with their real
//! programs, and checks that crashes lose no work.
//!
//! The tests need what `examples/integral/install`, `examples/grid/install` and
//! `examples/mini-acs/install` install. Without it they fail instead of being skipped. `make sites`
//! runs them at full size, and prints the figures for `examples/README.md`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use crate::sites::acs_real::{directory_outside_tmp, is_hidden_by_private_tmp};
use crate::sites::disk::Disk;
use crate::sites::witness::file_names;
use crate::support::bed::{Bed, free_port, kill, program, repository};
use crate::support::random::Random;
use crate::support::wait;

/// Returns whether the sites run at their full size, as with `make sites`.
pub fn is_full_size() -> bool {
    std::env::var_os("SITES").is_some()
}

/// A running tree from `supervisors/`, with ports of its own.
pub struct Site {
    pub bed: Bed,
    pub ports: Vec<u16>,
    pub state: PathBuf,
}

impl Site {
    /// Runs a tree with its files on `disk`. Each of `vars` is `NAME=VALUE`.
    pub fn up(tree: &str, disk: &Disk, ports: &[&str], vars: &[&str]) -> Site {
        let numbers = ports.iter().map(|_| free_port()).collect();
        let mut site = Site { bed: Bed::new(), ports: numbers, state: disk.path() };
        let mut args = vec![repository(&format!("supervisors/{tree}.toml")).display().to_string()];
        args.push(format!("--var=state={}", site.state.display()));
        args.extend(vars.iter().map(|var| format!("--var={var}")));
        for (name, port) in ports.iter().zip(&site.ports) {
            args.push(format!("--var={name}={port}"));
        }
        site.bed.run(&args);
        site.bed.wait_until_up();
        site
    }

    /// Runs the alert monitor with this analysis. Its second port receives alerts.
    pub fn integral(disk: &Disk, analyse: &str) -> Site {
        Site::up("integral", disk, &["backup", "alerts"], &[&format!("analyse={analyse}")])
    }

    pub fn grid(disk: &Disk) -> Site {
        Site::up("grid", disk, &["controller", "node", "storage"], &[])
    }

    /// Returns the output of a Slurm command, or `None` if it fails, as with a busy controller.
    pub fn slurm(&self, program: &str, args: &[&str]) -> Option<String> {
        let mut command = Command::new(program);
        command.args(args).env("SLURM_CONF", self.state.join("slurm.conf"));
        let output = command.output().expect("Slurm is installed");
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    }

    pub fn files(&self, dir: &str) -> BTreeSet<String> {
        file_names(&self.state.join(dir))
    }

    /// Runs a program that must succeed, and returns its output.
    fn stdout_of(&self, mut command: Command) -> String {
        let Output { status, stdout, stderr } =
            command.output().unwrap_or_else(|e| panic!("{command:?}: {e}"));
        assert!(status.success(), "{command:?}: {}", String::from_utf8_lossy(&stderr));
        String::from_utf8_lossy(&stdout).into_owned()
    }

    /// Kills `victim` with SIGKILL, waits until everything is up, and returns which of `all` were
    /// restarted.
    fn kill(&self, victim: &str, all: &[&str]) -> Vec<String> {
        let before: Vec<u64> = all.iter().map(|path| self.bed.generation(path)).collect();
        let own = self.bed.generation(victim);
        kill(self.bed.pid(victim), libc::SIGKILL);
        self.bed.wait(&format!("{victim} to be started again"), |bed| bed.generation(victim) > own);
        self.bed.wait_until_up();
        let new =
            all.iter().zip(before).filter(|(path, before)| self.bed.generation(path) != *before);
        new.map(|(path, _)| (*path).to_owned()).collect()
    }

    fn count_files(&self, dir: &str) -> usize {
        self.files(dir).len()
    }
}

#[test]
fn alerts_are_analysed_despite_crashes() {
    let broker = repository("examples/integral/python/bin/comet-sendvo");
    assert!(broker.exists(), "{} is missing: examples/integral/install makes it", broker.display());
    let disk = Disk::new();
    let site = Site::integral(&disk, "sleep 0.1; cat");
    for number in 0..60 {
        fs::write(site.state.join(format!("pending/{number}")), "alert").expect("a file");
    }
    let all = [
        "integral/alert-receiver",
        "integral/analysis/workers/worker0",
        "integral/analysis/workers/worker1",
    ];
    assert_eq!(site.kill(all[1], &all), [all[1]], "a worker restarts alone");
    assert_eq!(site.kill(all[0], &all), [all[0]], "the receiver restarts alone");

    let mut send = Command::new(broker);
    send.args(["--host=127.0.0.1", &format!("--port={}", site.ports[1]), "-f"]);
    send.arg(repository("examples/integral/event.xml"));
    site.stdout_of(send);
    site.bed.wait_within(site_timeout(), "all alerts to be analysed", |_| {
        site.count_files("results") == 61
    });

    fs::write(site.state.join("archive/one"), "first").expect("data");
    site.bed.wait("the first data to be copied", |_| site.count_files("backup") == 1);
    let archive = ["integral/archive/backup-store", "integral/archive/mirror"];
    assert_eq!(site.kill(archive[1], &archive), [archive[1]]);
    fs::write(site.state.join("archive/two"), "second").expect("data");
    site.bed.wait("what arrived meanwhile to be copied", |_| site.count_files("backup") == 2);
    site.bed.stop();
}

/// Formats the elapsed time in seconds, with one decimal.
fn seconds(since: Instant) -> String {
    format!("{:.1} s", since.elapsed().as_secs_f64())
}

#[test]
fn a_site_loses_no_job_while_its_batch_controller_is_killed() {
    let jobs = if is_full_size() { 3000 } else { 60 };
    let disk = Disk::new();
    let site = Site::grid(&disk);
    let begin = Instant::now();
    for number in 0..jobs {
        let mut submit = Command::new(repository("examples/grid/submit"));
        submit.arg(&site.state).arg(number.to_string()).env("JOB_SECONDS", "0.5");
        site.stdout_of(submit);
    }
    site.bed.wait_within(site_timeout(), "some jobs to end", |_| site.count_files("out") > 5);
    let element =
        ["grid/munge", "grid/computing-element/controller", "grid/computing-element/node"];
    // Slurm keeps a job that was just starting or ending as *running*, possibly for minutes, and
    // then requeues it. That job is late but not lost.
    let mut random = Random::new(1);
    let (mut kills, mut longest) = (0, 0.0_f64);
    while kills == 0 || is_full_size() && site.count_files("out") < jobs * 9 / 10 {
        let killed = Instant::now();
        assert_eq!(
            site.kill(element[1], &element),
            element[1..],
            "a new controller has a new node daemon"
        );
        (kills, longest) = (kills + 1, longest.max(killed.elapsed().as_secs_f64()));
        let next = (site.count_files("out") + 300 + random.below(400)).min(jobs * 9 / 10);
        site.bed.wait_within(site_timeout(), "more jobs to end", |_| {
            !is_full_size() || site.count_files("out") >= next
        });
    }
    site.bed.wait_within(site_timeout(), "all jobs to end", |_| site.count_files("out") == jobs);
    println!(
        "grid: {jobs} jobs in {}, controller killed {kills} times, back after {longest:.1} s at most",
        seconds(begin)
    );
    assert_eq!(
        site.kill("grid/storage-element", &[element[0], "grid/storage-element"]),
        ["grid/storage-element"]
    );
    site.bed.stop();
}

/// At full size, the health check classes are used, which check every 20, 40 and 60 seconds.
#[test]
fn a_hung_service_is_restarted_in_every_health_check_class() {
    let classes = ["critical", "not_so_critical", "not_critical"];
    let child = |(at, class): (usize, &&str)| {
        let often = match is_full_size() {
            true => format!("class = \"{class}\", retry_every = \"2s\""),
            false => format!("every = \"{}ms\"", 200 * (at + 1)),
        };
        format!(
            "[[child]]\nid = \"{class}\"\ncommand = \"sleep 1000\"\nbefore_start = \"rm -f {class}\"\n\
             health = {{ {often}, exec = \"test ! -e {class}\" }}\n"
        )
    };
    let tree: String = classes.iter().enumerate().map(child).collect();
    let bed = Bed::up(&format!("id = \"t\"\n{tree}"));
    let before = classes.map(|class| bed.generation(&format!("t/{class}")));
    let begin = Instant::now();
    for class in classes.iter() {
        bed.write(class, "");
    }
    let mut back = Vec::new();
    for (class, before) in classes.iter().zip(before) {
        let path = format!("t/{class}");
        bed.wait_within(site_timeout(), "it to be found and restarted", |bed| {
            bed.generation(&path) > before
        });
        back.push(format!("{class} after {}", seconds(begin)));
    }
    println!("hung services are back: {}", back.join(", "));
    bed.stop();
}

/// The ACS of an antenna array, imported from its configuration database and simulated by the
/// mini-ACS.
pub struct Array {
    pub containers: usize,
    /// The tree file that `woodward import` generated.
    pub tree: PathBuf,
    home: PathBuf,
}

impl Array {
    /// Generates the database and the tree in `home`.
    pub fn new(home: &Path) -> Array {
        let (containers, components) = if is_full_size() { (34, 1251) } else { (8, 300) };
        let at = |name: &str| home.join(name).display().to_string();
        let run = |program: &Path, args: &[&str]| {
            let out = Command::new(program).args(args).output().expect("it can be run");
            assert!(out.status.success(), "{args:?}: {}", String::from_utf8_lossy(&out.stderr));
        };
        let database = at("array");
        run(
            &repository("examples/mini-acs/array"),
            &[&database, &containers.to_string(), &components.to_string()],
        );
        run(&repository("examples/mini-acs/as-acs"), &["--install", &at("")]);
        let begin = Instant::now();
        run(
            &program(),
            &["import", "acs-cdb", &database, "--manager-host", "array", "-o", &at("trees")],
        );
        println!(
            "array: {containers} containers, {components} components: imported in {}",
            seconds(begin)
        );
        let path = std::env::var("PATH").unwrap_or_default();
        let profile = format!(
            "PATH={}:{path}\nACS_HOST=127.0.0.1\nACS_CDB={database}\nACSROOT={}\n",
            at("bin"),
            at("")
        );
        fs::write(home.join("trees/array/acs.env"), profile).expect("a profile");
        let tree = home.join("trees/array/acs.toml");
        let text = fs::read_to_string(&tree).expect("a tree");
        let mut text = text.replace("-/etc/acs/acs.env", &at("trees/array/acs.env"));
        if is_hidden_by_private_tmp(&repository("")) {
            // The programs are in this repository, which a private `/tmp` would hide.
            let line = |line: &str| match line.split('=').next().map(str::trim) {
                Some("private_tmp") => String::new(),
                Some("harden") => format!("{line}\nprivate_tmp = false\n"),
                _ => format!("{line}\n"),
            };
            text = text.lines().map(line).collect();
        }
        fs::write(&tree, text).expect("a tree");
        Array { containers, tree, home: home.to_owned() }
    }

    /// Returns the tree's variables, which make it write into `data`.
    pub fn vars(&self, data: &Path) -> [(&str, String); 6] {
        let user =
            nix::unistd::User::from_uid(nix::unistd::getuid()).ok().flatten().expect("a user").name;
        [
            ("account", user),
            // Double the timeouts that ACS gives its services.
            ("m", "4".to_owned()),
            ("acsdata", data.join("data").display().to_string()),
            ("tmp", data.join("tmp").display().to_string()),
            ("scripts", self.tree.with_file_name("acs-scripts").display().to_string()),
            ("ace", self.home.join("ace").display().to_string()),
        ]
    }
}

/// Returns a shell command that prints how many containers are logged in at the manager.
pub fn count_logins_command() -> String {
    let control = repository("examples/mini-acs/miniacs.py");
    format!("ACS_INSTANCE=0 {} ctl containers 2>/dev/null | wc -l", control.display())
}

#[test]
fn an_imported_array_survives_crashes_of_its_manager_and_naming_service() {
    let home = directory_outside_tmp();
    let array = Array::new(home.path());
    // Only instance 0 has enough ports for this many containers.
    let mut bed = Bed::new();
    let vars = array.vars(home.path());
    let vars =
        vars.iter().flat_map(|(name, value)| ["--var".to_owned(), format!("{name}={value}")]);
    let begin = Instant::now();
    bed.run(&[array.tree.display().to_string()].into_iter().chain(vars).collect::<Vec<_>>());
    bed.wait_within(site_timeout(), "everything to be up", |bed| {
        bed.client(&["is-up"]).status.success()
    });
    let cold = seconds(begin);
    let all_logged_in = || {
        let out =
            Command::new("sh").args(["-c", &count_logins_command()]).output().expect("a shell");
        String::from_utf8_lossy(&out.stdout).trim() == array.containers.to_string()
    };
    bed.wait_within(site_timeout(), "all containers to be logged in", |_| all_logged_in());

    let generations = |bed: &Bed| {
        let rows = bed.status().into_iter().filter(|row| row["kind"] == "service");
        rows.map(|row| (row["path"].to_string(), row["generation"].as_u64())).collect::<Vec<_>>()
    };
    let mut back = Vec::new();
    for (victim, restarted) in [("acs/manager", 1 + array.containers), ("acs/naming", 1)] {
        let (before, own) = (generations(&bed), bed.generation(victim));
        let begin = Instant::now();
        kill(bed.pid(victim), libc::SIGKILL);
        bed.wait("it to be started again", |bed| bed.generation(victim) > own);
        bed.wait_within(
            site_timeout(),
            "everything to be up, and all containers to be logged in",
            |bed| bed.client(&["is-up"]).status.success() && all_logged_in(),
        );
        back.push(format!("{victim} back after {}", seconds(begin)));
        let new: Vec<_> =
            generations(&bed).into_iter().filter(|now| !before.contains(now)).collect();
        assert_eq!(new.len(), restarted, "after {victim}: {new:?}");
    }
    println!("array: up after {cold}; {}", back.join(", "));
    bed.stop();
}

/// Returns the timeout for steps that take minutes when a site runs at its full size.
fn site_timeout() -> Duration {
    6 * wait::long_timeout()
}
