//! Runs the example trees of an alert monitor, a grid site and an antenna array with their real
//! programs, and checks that crashes lose no work.
//!
//! The tests need what `examples/integral/install`, `examples/grid/install` and
//! `examples/mini-acs/install` install. Without it they fail instead of being skipped. `make sites`
//! runs them at full size, and prints the figures for `examples/README.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use crate::sites::acs_real::{directory_outside_tmp, is_hidden_by_private_tmp};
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
}

impl Site {
    pub fn up(tree: &str, ports: &[&str]) -> Site {
        let mut site = Site { bed: Bed::new(), ports: ports.iter().map(|_| free_port()).collect() };
        let mut args = vec![repository(&format!("supervisors/{tree}.toml")).display().to_string()];
        args.extend(["--var".to_owned(), format!("state={}", site.state().display())]);
        for (name, port) in ports.iter().zip(&site.ports) {
            args.extend(["--var".to_owned(), format!("{name}={port}")]);
        }
        site.bed.run(&args);
        site.bed.wait_until_up();
        site
    }

    pub fn state(&self) -> PathBuf {
        self.bed.path().join("state")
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
        file_names(&self.state().join(dir)).len()
    }
}

#[test]
fn jobs_and_alerts_are_analysed_despite_crashes() {
    let broker = repository("examples/integral/python/bin/comet-sendvo");
    assert!(broker.exists(), "{} is missing: examples/integral/install makes it", broker.display());
    let site = Site::up("integral", &["queue", "backup", "alerts"]);
    let mut put = Command::new(repository("examples/integral/jobq.py"));
    put.env("BEANSTALK", format!("127.0.0.1:{}", site.ports[0])).args(["put", "--tube", "osa"]);
    put.args((0..60).map(|n| format!("job {n}")));
    site.stdout_of(put);
    let all = [
        "integral/analysis/queue",
        "integral/analysis/workers/worker0",
        "integral/analysis/workers/worker1",
    ];
    assert_eq!(site.kill(all[0], &all), all, "a new queue has new workers");
    assert_eq!(site.kill(all[1], &all), [all[1]], "a worker comes back alone");

    assert_eq!(
        site.kill("integral/alert-receiver", &["integral/alert-receiver", all[0]]),
        ["integral/alert-receiver"]
    );
    let mut send = Command::new(broker);
    send.args(["--host=127.0.0.1", &format!("--port={}", site.ports[2]), "-f"]);
    send.arg(repository("examples/integral/event.xml"));
    site.stdout_of(send);
    site.bed.wait_within(site_timeout(), "60 jobs and an alert to be analysed", |_| {
        site.count_files("results") == 61
    });

    fs::write(site.state().join("archive/one"), "first").expect("data");
    site.bed.wait("the first data to be copied", |_| site.count_files("backup") == 1);
    let archive = ["integral/archive/backup-store", "integral/archive/mirror"];
    assert_eq!(site.kill(archive[1], &archive), [archive[1]]);
    fs::write(site.state().join("archive/two"), "second").expect("data");
    site.bed.wait("what arrived meanwhile to be copied", |_| site.count_files("backup") == 2);
    site.bed.stop();
}

/// Formats the elapsed time in seconds, with one decimal.
fn seconds(since: Instant) -> String {
    format!("{:.1} s", since.elapsed().as_secs_f64())
}

#[test]
fn a_site_loses_no_saved_job_while_its_batch_controller_is_killed() {
    let jobs = if is_full_size() { 3000 } else { 60 };
    let site = Site::up("grid", &["controller", "node", "storage"]);
    let command = |program: &str, args: &[&str]| {
        let mut command = Command::new(program);
        command
            .env("SLURM_CONF", site.state().join("slurm.conf"))
            .env("JOB_SECONDS", "0.5")
            .args(args);
        command
    };
    // Returns `None` if the Slurm controller was too busy to answer.
    let slurm = |program: &str, args: &[&str]| {
        let output = command(program, args).output().expect("slurm is there");
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let job = site.state().join("job.sh").display().to_string();
    let begin = Instant::now();
    site.stdout_of(command("sbatch", &[&format!("--array=0-{}", jobs - 1), &job]));
    site.bed.wait_within(site_timeout(), "some jobs to end", |_| site.count_files("out") > 5);
    // Slurm saves its jobs every five seconds, and forgets them if the controller dies earlier.
    site.bed.wait("slurm to have saved the jobs", |_| {
        let saved = fs::read(site.state().join("slurm/state/job_state")).unwrap_or_default();
        String::from_utf8_lossy(&saved).contains("job.sh")
    });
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
    let before = site.count_files("out");
    site.bed.wait_within(
        site_timeout(),
        "all jobs to have ended, or to be in slurm's books and more of them to end",
        |_| {
            let Some(queue) = slurm("squeue", &["-h", "-r", "-o", "%K"]) else { return false };
            let ended = file_names(&site.state().join("out"));
            let known: BTreeSet<&str> =
                ended.iter().map(String::as_str).chain(queue.lines()).collect();
            let goes_on = !is_full_size() && ended.len() > before && known.len() == jobs;
            goes_on || ended.len() == jobs
        },
    );
    let lines = |name: &str| fs::read_to_string(site.state().join(name)).unwrap_or_default();
    let mut runs: BTreeMap<String, usize> = BTreeMap::new();
    lines("runs").lines().for_each(|job| *runs.entry(job.to_owned()).or_default() += 1);
    let twice: Vec<&String> =
        runs.iter().filter(|(_, runs)| **runs > 1).map(|(job, _)| job).collect();
    site.bed.wait("what was done twice to be named", |_| {
        let named = lines("twice");
        twice.iter().all(|job| named.lines().any(|named| named == job.as_str()))
    });
    println!(
        "grid: {jobs} jobs in {}, controller killed {kills} times, back after {longest:.1} s at most: {} ended, {} done twice \
         and named",
        seconds(begin),
        site.count_files("out"),
        twice.len()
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
