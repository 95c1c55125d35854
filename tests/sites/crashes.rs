//! Crashes one service of each example site on a single host, while the witness sends work. The
//! other faults are in `cluster::alerts`, `cluster::grid` and `cluster::storage`.

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use crate::sites::examples::Site;
use crate::sites::witness::{Witness, analysed_alerts, file_names};
use crate::support::bed::{Bed, free_port, kill, repository};

/// The witness's sender. Dropping it kills its process group.
struct Sender(Child);

impl Sender {
    fn start(line: &[String], environment: &[(&str, &str)]) -> Sender {
        let mut command = Command::new(&line[0]);
        command.args(&line[1..]).envs(environment.iter().copied()).process_group(0);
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

fn wait_for_restart(bed: &Bed, path: &str, generation: u64) {
    bed.wait(&format!("{path} to restart"), |bed| bed.generation(path) > generation);
    bed.wait_until_up();
}

fn crash(bed: &Bed, path: &str) {
    let generation = bed.generation(path);
    kill(bed.pid(path), libc::SIGKILL);
    wait_for_restart(bed, path, generation);
}

#[test]
fn a_crash_of_the_queue_loses_no_acknowledged_alert() {
    let site = Site::up("integral", &["queue", "backup", "alerts"]);
    let mut witness = Witness::new("alerts", || site.bed.output());
    let event = repository("examples/integral/event.xml").display().to_string();
    let sender = Sender::start(
        &witness.sender(&["alerts", "127.0.0.1", &site.ports[2].to_string(), &event]),
        &[],
    );

    witness.fault("the queue dies", |witness| {
        // The workers would otherwise leave nothing in the queue that could be lost.
        site.bed.client_ok(&["stop", "integral/analysis/workers"]);
        witness.wait_for_work();
        crash_queue(&site.bed);
    });
    witness.judge(|| analysed_alerts(&site.state()));

    drop((sender, witness));
    site.bed.stop();
}

/// Kills the queue, and starts the stopped workers once it is back.
fn crash_queue(bed: &Bed) {
    let queue = "integral/analysis/queue";
    let generation = bed.generation(queue);
    kill(bed.pid(queue), libc::SIGKILL);
    bed.wait("the queue to restart", |bed| {
        bed.generation(queue) > generation && bed.state(queue) == "up"
    });
    bed.client_ok(&["start", "integral/analysis/workers"]);
}

#[test]
fn a_crash_of_the_batch_controller_loses_no_saved_job() {
    let site = Site::up("grid", &["controller", "node", "storage"]);
    let mut witness = Witness::new("grid", || site.bed.output());
    let at = |name: &str| site.state().join(name).display().to_string();
    let config = at("slurm.conf");
    let sender =
        Sender::start(&witness.sender(&["jobs", &at("job.sh")]), &[("SLURM_CONF", &config)]);

    let controller = "grid/computing-element/controller";
    let generation = site.bed.generation(controller);
    witness.slurm_fault(
        "the controller dies",
        &site.state(),
        || kill(site.bed.pid(controller), libc::SIGKILL),
        || wait_for_restart(&site.bed, controller, generation),
    );
    let earlier = witness.judged_names();
    site.bed.wait("a later job to finish", |_| {
        file_names(&site.state().join("out")).last() > earlier.last()
    });
    // Slurm takes minutes to run an interrupted job again. Only `cluster::grid` waits for that.
    witness.judge(|| {
        let queue =
            Command::new("squeue").args(["-h", "-o", "%j"]).env("SLURM_CONF", &config).output();
        let mut known = file_names(&site.state().join("out"));
        known.extend(
            String::from_utf8_lossy(&queue.expect("squeue starts").stdout)
                .lines()
                .map(str::to_owned),
        );
        known
    });

    drop((sender, witness));
    site.bed.stop();
}

/// Both trees run in one daemon, and each has a directory that stands for the disk of one machine.
#[test]
fn a_crash_of_the_copy_service_loses_no_acknowledged_file() {
    let mut bed = Bed::new();
    let [source, copies, port] = [free_port(), free_port(), free_port()];
    let mut trees = Vec::new();
    for (tree, head, more) in [
        (
            "storage",
            "failover = false",
            format!("source = 'rsync://127.0.0.1:{source}'\nport = {port}"),
        ),
        ("storage-node", "", String::new()),
    ] {
        let here = repository("examples/storage");
        let state = bed.path().join(format!("{tree}-disk"));
        let vars = format!(
            "here = {here:?}\nstate = {state:?}\npair = '127.0.0.1'\ncopies = {copies}\n{more}"
        );
        fs::create_dir(bed.path().join(format!("{tree}.d"))).expect("a directory");
        bed.write(&format!("{tree}.d/site.toml"), &format!("{head}\n[vars]\n{vars}\n"));
        let text =
            fs::read_to_string(repository(&format!("supervisors/{tree}.toml"))).expect("a tree");
        trees.push(bed.write(&format!("{tree}.toml"), &text));
    }
    bed.run(&trees);
    bed.wait_until_up();
    let mut witness = Witness::new("storage", || bed.output());
    let sender = Sender::start(&witness.sender(&["files", "127.0.0.1", &source.to_string()]), &[]);

    witness.fault("the copy service dies", |_| crash(&bed, "storage/copy"));
    let withdrawn = witness.directory().join("withdrawn");
    witness.judge(|| {
        let is_on_both_disks = |name: &String| {
            let copy = |disk: &str| fs::read(bed.path().join(disk).join("archive").join(name)).ok();
            let original = fs::read(withdrawn.join(name)).ok();
            copy("storage-disk") == original && copy("storage-node-disk") == original
        };
        file_names(&withdrawn).into_iter().filter(is_on_both_disks).collect()
    });

    drop((sender, witness));
    bed.stop();
}
