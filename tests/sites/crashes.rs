//! Runs each example site on a single host, and injects the faults that take only seconds. The
//! other faults are in `cluster::alerts`, `cluster::grid` and `cluster::storage`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, SystemTime};

use crate::sites::disk::Disk;
use crate::sites::examples::Site;
use crate::sites::witness::{Witness, analysed_alerts, file_names};
use crate::support::bed::{Bed, free_port, kill, repository};

const NOBODY: u32 = 65534;
const WORKERS: &str = "integral/analysis/workers";

/// The witness's sender. Dropping it kills its process group.
struct Sender(Child);

impl Sender {
    fn start(line: &[String]) -> Sender {
        let mut command = Command::new(&line[0]);
        command.args(&line[1..]).process_group(0);
        Sender(
            command.stdin(Stdio::null()).stderr(Stdio::null()).spawn().expect("the sender starts"),
        )
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        let group = nix::unistd::Pid::from_raw(self.0.id().cast_signed());
        let _ = nix::sys::signal::killpg(group, nix::sys::signal::SIGKILL);
        let _ = self.0.wait();
    }
}

fn crash(bed: &Bed, path: &str) {
    let generation = bed.generation(path);
    kill(bed.pid(path), libc::SIGKILL);
    bed.wait(&format!("{path} to restart"), |bed| bed.generation(path) > generation);
    bed.wait_until_up();
}

fn is_degraded_by(bed: &Bed, path: &str, reason: &str) -> bool {
    let row = bed.row(path);
    row["condition"] == "degraded" && row.to_string().contains(reason)
}

fn wait_until_degraded(bed: &Bed, path: &str, reason: &str) {
    bed.wait(&format!("{path} to report: {reason}"), |bed| is_degraded_by(bed, path, reason));
}

fn wait_until_healthy(bed: &Bed, path: &str) {
    bed.wait(&format!("{path} to be healthy"), |bed| bed.row(path)["condition"] == "healthy");
}

fn names<const N: usize>(names: [&str; N]) -> BTreeSet<String> {
    names.map(str::to_owned).into()
}

/// Sends an alert to the monitor, and returns whether it was acknowledged.
fn send_alert(site: &Site, name: &str) -> bool {
    let event = fs::read_to_string(repository("examples/integral/event.xml")).expect("an alert");
    let event = event.replace("T0001", name);
    let length = u32::try_from(event.len()).expect("it is short").to_be_bytes();

    let mut receiver = TcpStream::connect(("127.0.0.1", site.ports[1])).expect("it listens");
    receiver.write_all(&[&length[..], event.as_bytes()].concat()).expect("it reads");
    let mut response = Vec::new();
    receiver.read_to_end(&mut response).expect("it responds");
    String::from_utf8_lossy(&response).contains("role=\"ack\"")
}

#[test]
fn a_full_disk_and_a_power_cut_lose_no_acknowledged_alert() {
    let disk = Disk::new();
    let site = Site::integral(&disk, "cat");
    site.bed.client_ok(&["stop", WORKERS]);
    assert!(send_alert(&site, "before"));

    disk.fill();
    site.bed.client_ok(&["start", WORKERS]);
    site.bed.wait("a worker to report the full disk", |bed| {
        disk.fill();
        is_degraded_by(bed, &format!("{WORKERS}/worker0"), "No space left")
    });
    site.bed.client_ok(&["stop", WORKERS]);
    site.bed.wait("an alert to be refused", |_| {
        disk.fill();
        !send_alert(&site, "unwanted")
    });
    disk.make_room();

    // The file system may need a moment to free the blocks of the deleted file.
    site.bed.wait("an alert to be acknowledged", |_| send_alert(&site, "after"));
    assert!(send_alert(&site, "after"), "a repeated alert is acknowledged again");
    disk.cut_power();
    drop(site);
    disk.restore_power();

    let site = Site::integral(&disk, "cat");
    site.bed.wait("the queue to be empty", |_| site.files("pending").is_empty());
    assert!(analysed_alerts(&disk.path()).is_superset(&names(["before", "after"])));
    site.bed.stop();
}

#[test]
fn an_alert_that_keeps_crashing_its_analysis_or_its_worker_is_set_aside() {
    let disk = Disk::new();
    let log = disk.path().join("log").display().to_string();
    let analyse = format!(
        "case `tee -a {log}` in *failing*) exit 3 ;; *deadly*) kill -KILL $PPID ;; esac; echo done"
    );
    let site = Site::integral(&disk, &analyse);

    for name in ["failing", "deadly", "good"] {
        assert!(send_alert(&site, name));
    }
    site.bed.wait("the queue to be empty", |_| site.files("pending").is_empty());

    assert_eq!(analysed_alerts(&disk.path()), names(["good"]));
    assert_eq!(site.files("failed").len(), 2);
    let log = fs::read_to_string(log).expect("a log");
    assert_eq!(["failing", "deadly", "good"].map(|name| log.matches(name).count()), [3, 3, 1]);
    wait_until_degraded(&site.bed, "integral/analysis/failed-alerts", "alerts set aside");
    site.bed.stop();
}

#[test]
fn a_long_queue_behind_a_stuck_analysis_is_reported_and_kills_nothing() {
    let disk = Disk::new();
    let vars = ["analyse=exec sleep 1000", "longest=1"];
    let site = Site::up("integral", &disk, &["backup", "alerts"], &vars);
    let worker = format!("{WORKERS}/worker0");
    let pid = site.bed.pid(&worker);

    for number in 0..600 {
        fs::write(disk.path().join(format!("pending/{number}")), "alert").expect("a file");
    }
    site.bed.wait("three failed checks", |bed| {
        bed.client_ok(&["events", &worker]).contains("has finished no alert")
    });

    assert_eq!(site.bed.pid(&worker), pid);
    site.bed.stop();
    assert_eq!(file_names(&disk.path().join("pending")).len(), 600);
    for tries in fs::read_dir(disk.path().join("tries")).expect("a directory") {
        let size = tries.and_then(|file| file.metadata()).expect("a file").len();
        assert_eq!(size, 0, "a planned stop is not a try");
    }
}

/// Submits a job as `user`, with a copy of the script that every user can read.
fn submit(site: &Site, user: u32, name: &str, script: &str) -> Output {
    let mut command = Command::new(site.state.with_file_name("submit"));
    command.arg(&site.state).args([name, "sh", "-c", script]).uid(user).gid(user);
    command.output().expect("it starts")
}

fn start_grid(disk: &Disk) -> Site {
    let mut install = Command::new("install");
    install.arg(repository("examples/grid/submit")).arg(disk.path().with_file_name("submit"));
    assert!(install.status().expect("it starts").success());
    Site::grid(disk)
}

fn drain(site: &Site) {
    let drain = ["update", "nodename=worker", "state=drain", "reason=repair"];
    site.bed.wait("the node to be drained", |_| site.slurm("scontrol", &drain).is_some());
}

#[test]
fn a_job_survives_a_power_cut_and_a_controller_that_forgets_it() {
    let disk = Disk::new();
    let site = start_grid(&disk);
    site.bed.client_ok(&["stop", "grid/feeder"]);
    assert!(submit(&site, NOBODY, "crab", "id -u").status.success());
    disk.cut_power();
    drop(site);
    disk.restore_power();
    let site = start_grid(&disk);
    site.bed.wait("the job to finish", |_| site.files("requests").is_empty());
    let result = site.state.join("out/crab");
    assert_eq!(fs::read_to_string(&result).expect("a result"), format!("{NOBODY}\n"));
    assert_eq!(result.metadata().expect("a result").uid(), NOBODY);

    // Slurm takes minutes to notice the loss of a running job, so this job only waits.
    drain(&site);
    assert!(submit(&site, NOBODY, "vela", "true").status.success());
    wait_until_degraded(&site.bed, "grid/feeder", "drained: repair");
    site.bed.wait("Slurm to list the job", |_| {
        site.slurm("squeue", &["-ho", "%j"]).is_some_and(|jobs| jobs.contains("vela"))
    });
    let controller = "grid/computing-element/controller";
    kill(site.bed.pid(controller), libc::SIGSTOP);
    for saved in ["job_state", "job_state.old", "node_state", "node_state.old"] {
        let _ = fs::remove_file(site.state.join("slurm/state").join(saved));
    }
    crash(&site.bed, controller);

    site.bed.wait("the job to finish", |_| site.files("requests").is_empty());
    assert_eq!(site.files("out"), names(["crab", "vela"]));
    wait_until_healthy(&site.bed, "grid/feeder");
    site.bed.stop();
}

#[test]
fn a_failing_job_is_set_aside_after_three_tries_and_a_full_disk_is_not_a_try() {
    let disk = Disk::new();
    let site = start_grid(&disk);
    // These files are beside the disk, so they can be written while it is full.
    let [runs, pause] = ["runs", "pause"].map(|name| site.state.with_file_name(name));
    let count_runs = || fs::read_to_string(&runs).unwrap_or_default().lines().count();
    let script = format!(
        "echo >>{runs:?}; while test -e {pause:?}; do sleep 0.1; done; echo broken; exit 3"
    );
    fs::write(&pause, "").expect("a file");
    assert!(submit(&site, 0, "bad", &script).status.success());
    assert!(submit(&site, 0, "bad", &script).status.success(), "a request can be repeated");
    assert!(!submit(&site, 0, "bad", "true").status.success(), "another job has the name");
    assert!(!submit(&site, NOBODY, "bad", &script).status.success(), "another user has the name");
    assert!(!submit(&site, 0, "../bad", "true").status.success());
    site.bed.wait("the job to run", |_| count_runs() == 1);

    site.bed.wait("a job to be refused", |_| {
        disk.fill();
        !submit(&site, 0, "unwanted", "true").status.success()
    });
    fs::remove_file(&pause).expect("a file");
    site.bed.wait("the job to fail, and the feeder to report the full disk", |bed| {
        disk.fill();
        site.slurm("squeue", &["-h"]).is_some_and(|jobs| jobs.is_empty())
            && is_degraded_by(bed, "grid/feeder", "No space left")
    });
    disk.make_room();

    site.bed.wait("the job to be set aside", |_| site.files("failed") == names(["bad"]));
    assert_eq!(count_runs(), 4);
    let tries = fs::read_to_string(site.state.join("tries/bad.0")).expect("the reasons");
    assert_eq!(tries, "exit code 3, output ends with 'broken\\n'\n".repeat(3));
    assert!(!site.files("out").contains("bad"));
    wait_until_degraded(&site.bed, "grid/failed-jobs", "jobs set aside");
    site.bed.stop();
}

/// Both trees of the storage pair in one daemon, each with the disk of one machine.
struct Pair {
    bed: Bed,
    /// The disks of the active machine and of the standby.
    disks: [Disk; 2],
    /// The port of the mission's rsync server.
    source: u16,
}

impl Pair {
    fn up() -> Pair {
        let disks = [Disk::new(), Disk::new()];
        let mut bed = Bed::new();
        let [source, copies, port] = [free_port(), free_port(), free_port()];
        let active = format!("source = 'rsync://127.0.0.1:{source}'\nport = {port}");
        let mut trees = Vec::new();
        for (tree, disk, head, more) in [
            ("storage", &disks[0], "failover = false", active.as_str()),
            ("storage-node", &disks[1], "", ""),
        ] {
            let (here, state) = (repository("examples/storage"), disk.path());
            let vars = format!(
                "here = {here:?}\nstate = {state:?}\npair = '127.0.0.1'\ncopies = {copies}\n{more}"
            );
            fs::create_dir(bed.path().join(format!("{tree}.d"))).expect("a directory");
            bed.write(&format!("{tree}.d/site.toml"), &format!("{head}\n[vars]\n{vars}\n"));
            let text = fs::read_to_string(repository(&format!("supervisors/{tree}.toml")));
            trees.push(bed.write(&format!("{tree}.toml"), &text.expect("a tree")));
        }
        bed.run(&trees);
        bed.wait_until_up();
        Pair { bed, disks, source }
    }

    /// Starts a mission that offers only what the test puts into the directory `new`.
    fn start_mission(&self) -> Sender {
        let home = self.bed.path().display();
        for directory in ["new", "done"] {
            fs::create_dir(self.bed.path().join(directory)).expect("a directory");
        }
        let config = format!(
            "address = 127.0.0.1\nport = {}\nuse chroot = no\nuid = 0\ngid = 0\nlog file = /dev/null\n\
             [new]\npath = {home}/new\n[done]\npath = {home}/done\nread only = no\n",
            self.source
        );
        let config = self.bed.write("mission.conf", &config).display().to_string();
        Sender::start(&["rsync", "--daemon", "--no-detach", "--config", &config].map(str::to_owned))
    }

    /// Offers a file. All versions of all files have the same modification time.
    fn offer(&self, name: &str, text: &str) {
        let next = self.bed.write("next", text);
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000);
        File::open(&next).and_then(|file| file.set_modified(time)).expect("a time can be set");
        fs::rename(next, self.bed.path().join("new").join(name)).expect("it can be moved");
    }

    fn receipt(&self, name: &str) -> PathBuf {
        self.bed.path().join("done").join(name)
    }

    fn wait_for_receipt(&self, name: &str) {
        self.bed.wait(&format!("{name} to be acknowledged"), |_| self.receipt(name).exists());
    }
}

/// Returns the content of a file on each disk.
fn copies(disks: &[Disk; 2], name: &str) -> [Vec<u8>; 2] {
    let read = |disk: &Disk| fs::read(disk.path().join("archive").join(name)).unwrap_or_default();
    disks.each_ref().map(read)
}

#[test]
fn a_crash_of_the_copy_service_loses_no_acknowledged_file() {
    let pair = Pair::up();
    let mut witness = Witness::new("storage", || pair.bed.output());
    let sender = Sender::start(&witness.sender(&["files", "127.0.0.1", &pair.source.to_string()]));

    witness.fault("the copy service dies", |_| crash(&pair.bed, "storage/copy"));
    let withdrawn = witness.directory().join("withdrawn");
    witness.judge(|| {
        let is_on_both_disks = |name: &String| {
            let original = fs::read(withdrawn.join(name)).expect("a file");
            copies(&pair.disks, name).iter().all(|copy| *copy == original)
        };
        file_names(&withdrawn).into_iter().filter(is_on_both_disks).collect()
    });

    drop((sender, witness));
    pair.bed.stop();
}

#[test]
fn a_corrected_file_is_acknowledged_only_when_it_survives_a_power_cut_of_both_machines() {
    let pair = Pair::up();
    let _mission = pair.start_mission();
    // The last two versions differ only in their contents.
    for text in ["old", "first", "fixed"] {
        pair.bed.client_ok(&["stop", "storage/copy", "storage/download"]);
        let _ = fs::remove_file(pair.receipt("frame"));
        let _ = fs::remove_file(pair.disks[0].path().join("offered"));
        pair.offer("frame", text);
        pair.bed.client_ok(&["start", "storage/copy"]);
        pair.bed.wait("a round of copy", |_| pair.disks[0].path().join("offered").exists());
        pair.bed.client_ok(&["start", "storage/download"]);

        pair.wait_for_receipt("frame");
        assert_eq!(copies(&pair.disks, "frame"), [text.as_bytes(); 2]);
    }

    pair.offer("last", "photons");
    pair.wait_for_receipt("last");
    let Pair { bed, disks, .. } = pair;
    for disk in &disks {
        disk.cut_power();
    }
    drop(bed);
    for disk in &disks {
        disk.restore_power();
    }
    assert_eq!(copies(&disks, "frame"), [b"fixed"; 2]);
    assert_eq!(copies(&disks, "last"), [b"photons"; 2]);
}

#[test]
fn the_pair_reports_a_hung_partner_and_each_full_disk() {
    let pair = Pair::up();
    let _mission = pair.start_mission();
    wait_until_healthy(&pair.bed, "storage/fill");

    // Without the hold, the standby's own check would end the hang.
    pair.bed.client_ok(&["hold", "storage-node/store"]);
    let store = pair.bed.pid("storage-node/store");
    kill(store, libc::SIGSTOP);
    pair.bed.wait("fill to fail", |bed| bed.row("storage/fill")["condition"] == "degraded");
    kill(store, libc::SIGCONT);
    wait_until_healthy(&pair.bed, "storage/fill");

    let large = "x".repeat(1 << 20);
    for (disk, service) in pair.disks.iter().zip(["download", "copy"]) {
        disk.fill();
        pair.offer(service, &large);
        pair.bed.wait(&format!("{service} to report the full disk"), |bed| {
            bed.row(&format!("storage/{service}"))["condition"] == "degraded"
        });
        if service == "copy" {
            wait_until_degraded(&pair.bed, "storage-node/space", "No space left");
        }
        assert!(!pair.receipt(service).exists());

        disk.make_room();
        pair.wait_for_receipt(service);
        wait_until_healthy(&pair.bed, &format!("storage/{service}"));
    }
    pair.bed.stop();
}
