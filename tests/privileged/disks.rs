//! What woodward is asked to keep survives a power cut, and a disk that is full or read-only is
//! reported. The disk is a real ext4 file system on a loop device.

use std::cell::Cell;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::process::Command;

use crate::supervision::problems::{message, start};
use crate::support::bed::{Bed, kill};
use crate::support::daemon::kill_the_daemon;

const TREE: &str = r#"id = "t"
vars = { speed = "1" }
[[child]]
id = "motor"
command = "sleep 1000"
[[child]]
id = "job"
kind = "oneshot"
command = ["sh", "-c", "exit 3"]
schedule = { at = "2199-01-01", zone = "UTC" }
[[child]]
id = "web"
command = ["sleep", "100${speed}"]
memory_max = "200M"
"#;

/// A disk with the tree file and the state directory. It is visible only to the calling thread and
/// its child processes.
struct Disk(tempfile::TempDir);

impl Disk {
    fn new() -> Disk {
        // SAFETY: the call takes no pointers.
        assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNS) }, 0, "this test needs root");
        let disk = Disk(tempfile::tempdir().unwrap());
        disk.must(
            "mount --make-rprivate / && truncate -s 16M image && mkfs.ext4 -q -m 0 image && mkdir disk",
        );
        disk.must("mount -o loop image disk");
        fs::write(disk.join("t.toml"), TREE).unwrap();
        disk.must("sync -f disk");
        disk
    }

    fn join(&self, name: &str) -> PathBuf {
        self.0.path().join("disk").join(name)
    }

    fn succeeds(&self, script: &str) -> bool {
        Command::new("sh")
            .args(["-c", script])
            .current_dir(self.0.path())
            .status()
            .unwrap()
            .success()
    }

    fn must(&self, script: &str) {
        assert!(self.succeeds(script), "this test needs mkfs.ext4 and a loop device: {script}");
    }

    /// Uses up the free space, and returns the file that holds it.
    fn fill(&self) -> File {
        let mut filler = File::create(self.join("filler")).unwrap();
        // Writing out the data frees blocks that were reserved for it.
        for _ in 0..2 {
            while filler.write_all(&[1; 1024]).is_ok() {}
            filler.sync_all().unwrap();
        }
        filler
    }

    /// Discards everything that has not reached the device, and fails all further writes.
    fn cut_power(&self) {
        const EXT4_IOC_SHUTDOWN: u32 = 0x8004_587d;
        const WITHOUT_FLUSHING: u32 = 2;
        let root = File::open(self.join("")).unwrap();
        // SAFETY: the request reads one `u32`, which outlives the call.
        assert_eq!(
            unsafe { libc::ioctl(root.as_raw_fd(), EXT4_IOC_SHUTDOWN as _, &WITHOUT_FLUSHING) },
            0
        );
    }

    /// Returns `woodward run` with its state directory on this disk, and its run state elsewhere.
    fn run_command(&self, bed: &mut Bed) -> Command {
        let (run, state) = (bed.path().join("run"), self.join("state"));
        bed.settings(&format!(
            "runtime_directory = {run:?}\nstate_directory = {state:?}\njournal = \"off\"\n"
        ));
        let mut command = bed.command();
        command.arg("run").arg(self.join("t.toml"));
        command
    }

    fn boot(&self, bed: &mut Bed) {
        let run = self.run_command(bed);
        self.boot_with(bed, run);
    }

    fn boot_with(&self, bed: &mut Bed, run: Command) {
        let own = Cell::new(Some(run));
        bed.run_with::<&OsStr>(&[], |command| {
            *command = own.take().unwrap();
            command
        });
        bed.wait("the daemon to answer", |bed| bed.client(&["status", "--json"]).status.success());
        bed.wait("the tree to be up", |bed| bed.state("t") == "up" && bed.state("t/web") == "up");
    }

    /// Stops woodward, drops its run state, and mounts the disk again with these options.
    fn power_off(&self, bed: &mut Bed, options: &str) {
        kill(bed.keeper_pid(), libc::SIGTERM);
        bed.wait_for_exit();
        fs::remove_dir_all(bed.path().join("run")).unwrap();
        bed.wait("the disk to be free", |_| self.succeeds("umount disk"));
        self.must(&format!("mount -o loop,{options} image disk"));
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.succeeds("umount -l disk");
    }
}

#[test]
fn each_saved_value_survives_a_power_cut() {
    let disk = Disk::new();
    let mut bed = Bed::new();
    disk.boot(&mut bed);
    // Each command has its own power cut, because a sync would also write what earlier commands
    // have changed.
    let mut cut_after = |command: &[&str], path: &str, expected: &str, is_shown: bool| {
        bed.client_ok(command);
        disk.cut_power();
        disk.power_off(&mut bed, "rw");
        disk.boot(&mut bed);
        let shown = bed.client_ok(&["status", path]);
        assert_eq!(shown.contains(expected), is_shown, "{command:?}\n{shown}");
    };
    cut_after(&["set", "web", "memory_max=300M", "--save"], "web", "300M", true);
    cut_after(&["apply", "--var", "speed=2", "--save"], "web", "sleep 1002", true);
    cut_after(&["stop", "--save", "motor"], "motor", "(saved)", true);
    cut_after(&["start", "motor"], "motor", "(saved)", false);
    bed.stop();
}

#[test]
fn a_read_only_disk_is_read_and_reported() {
    let disk = Disk::new();
    let mut bed = Bed::new();
    disk.boot(&mut bed);
    bed.client_ok(&["stop", "--save", "motor"]);
    assert!(!bed.client(&["start", "job"]).status.success());
    bed.wait("the job's result to be on disk", |_| {
        disk.succeeds(r#"grep -qrs '"code":3' disk/state/t/jobs"#)
    });
    disk.power_off(&mut bed, "ro");

    let run = disk.run_command(&mut bed).arg("-d").output().unwrap();
    let printed = String::from_utf8_lossy(&run.stderr);
    assert!(printed.contains("warning: cannot write") && printed.contains("Read-only"), "{run:?}");
    assert_eq!(bed.state("t/motor"), "stopped");
    assert!(bed.row("t/job")["reason"].to_string().contains("exit 3"));
    assert!(bed.client_ok(&["status"]).contains("Read-only file system"));
    assert!(
        !bed.client(&["start", "motor"]).status.success(),
        "the stop would return after a reboot"
    );
    assert_eq!(bed.state("t/motor"), "stopped");
    bed.client_ok(&["shutdown"]);
}

#[test]
fn a_full_disk_is_reported_until_it_has_space_again() {
    let disk = Disk::new();
    let filler = disk.fill();
    let mut bed = Bed::new();
    disk.boot(&mut bed);
    let is_reported = |bed: &Bed| bed.client_ok(&["status"]).contains("No space left");
    bed.wait("the warning", is_reported);
    assert!(!bed.client(&["stop", "--save", "motor"]).status.success());
    assert_eq!(bed.state("t/motor"), "up");
    kill_the_daemon(&bed);
    bed.wait("the warning of the next daemon", is_reported);

    filler.set_len(0).and_then(|()| filler.sync_all()).unwrap();
    bed.client_ok(&["stop", "--save", "motor"]);
    assert!(!bed.client(&["start", "job"]).status.success());
    bed.wait("the warning to go", |bed| !is_reported(bed));
    bed.stop();
}

fn status(bed: &Bed) -> String {
    String::from_utf8_lossy(&bed.client(&["status"]).stdout).into_owned()
}

fn has_event(bed: &Bed, kind: &str, text: &str) -> bool {
    let events = bed.client_ok(&["events", "--json"]);
    events.lines().any(|line| line.contains(&format!("\"{kind}\"")) && line.contains(text))
}

#[test]
fn what_was_changed_on_a_full_disk_is_stored_later_even_by_the_next_daemon() {
    let disk = Disk::new();
    let mut bed = Bed::new();
    disk.boot(&mut bed);
    let filler = disk.fill();
    bed.client_ok(&["apply", "--var", "speed=2"]);
    assert!(!bed.client(&["silence", "t/web", "--for", "1h"]).status.success());

    let risks = ["a rollback to them is impossible", "silences may end early"];
    kill_the_daemon(&bed);
    bed.wait("a problem with both risks", |bed| {
        risks.iter().all(|risk| status(bed).contains(risk))
            && has_event(bed, "problem_opened", "not_kept")
    });

    filler.set_len(0).and_then(|()| filler.sync_all()).unwrap();
    drop(filler);
    bed.wait("the warnings to go", |bed| !status(bed).contains("cannot "));
    disk.cut_power();
    disk.power_off(&mut bed, "rw");
    disk.boot(&mut bed);

    assert!(status(&bed).contains("silenced"), "{}", status(&bed));
    bed.client_ok(&["rollback", "t", "--to", "2"]);
    assert!(bed.client_ok(&["status", "web"]).contains("sleep 1002"));
    bed.stop();
}

#[test]
fn status_shows_a_full_disk_once() {
    let disk = Disk::new();
    let _filler = disk.fill();
    let mut bed = Bed::new();
    disk.boot(&mut bed);

    bed.wait("two problems", |bed| {
        ["history_lost", "not_kept"].iter().all(|kind| has_event(bed, "problem_opened", kind))
    });
    bed.wait("one entry without a warning", |bed| {
        let text = status(bed);
        text.contains("1 problem:\n  Several kinds of data cannot be written")
            && !text.contains("warning:")
    });
    bed.stop();
}

#[test]
fn a_dry_run_predicts_that_a_full_disk_refuses_to_save() {
    let disk = Disk::new();
    let mut bed = Bed::new();
    disk.boot(&mut bed);
    let apply = ["apply", "--var", "speed=2", "--save", "--dry-run"];
    let set = ["set", "web", "memory_max=300M", "--save", "--dry-run"];
    let stop = ["stop", "motor", "--save", "--dry-run"];
    bed.client_ok(&stop);
    bed.client_ok(&apply);
    bed.client_ok(&set);
    disk.must("test -z \"$(find disk -name '*.probe' -o -name t.d)\"");

    let filler = disk.fill();
    for command in [&apply[..], &apply[..4], &set, &stop] {
        let output = bed.client(command);
        let is_refused = String::from_utf8_lossy(&output.stderr).contains("No space left");
        assert!(is_refused && !output.status.success(), "{output:?}");
    }
    assert!(bed.client_ok(&["status", "web"]).contains("sleep 1001"));
    drop(filler);
    bed.stop();
}

#[test]
fn a_shutdown_says_what_a_full_disk_has_not_stored() {
    let disk = Disk::new();
    let _filler = disk.fill();
    let mut bed = Bed::new();
    disk.boot(&mut bed);
    bed.client_ok(&["apply", "--var", "speed=2"]);

    let output = bed.client(&["shutdown"]);
    assert!(output.status.success(), "{output:?}");
    bed.wait_for_exit();
    for text in [String::from_utf8_lossy(&output.stderr).into_owned(), bed.output()] {
        for risk in ["a rollback to them is impossible", "a reboot discards them"] {
            let is_reported =
                |line: &str| line.contains("exiting with unwritten data") && line.contains(risk);
            assert!(text.lines().any(is_reported), "{text}");
        }
    }
}

/// Makes all writes to a disk wait until this is dropped.
struct Frozen<'a>(&'a Disk);

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        self.0.succeeds("fsfreeze --unfreeze disk");
    }
}

#[test]
fn a_shutdown_beside_a_frozen_log_disk_returns_and_counts_the_lost_lines() {
    let disk = Disk::new();
    let mut bed = Bed::new();
    let script =
        "echo first; until [ -e go ]; do sleep 0.02; done; seq 100; touch printed; exec sleep 1000";
    let log = disk.join("a.log");
    let tree = format!(
        "id = 't'\n[[child]]\nid = 'a'\ncommand = ['sh', '-c', {script:?}]\noutput.file = {log:?}"
    );
    bed.write("tree.toml", &tree);
    bed.run(&["tree.toml", "--set", "flush_within=200ms"]);
    bed.wait("the first line", |_| fs::read_to_string(&log).is_ok_and(|text| text == "first\n"));

    let _frozen = Frozen(&disk);
    disk.must("fsfreeze --freeze disk");
    bed.write("go", "");
    bed.wait("the output", |bed| bed.path().join("printed").exists());

    let shutdown = bed.client(&["shutdown", "--timeout", "1m"]);
    let said = String::from_utf8_lossy(&shutdown.stderr);
    assert!(shutdown.status.success() && said.contains("up to 100 lines"), "{shutdown:?}");
}

#[test]
fn events_that_overflow_the_queue_of_the_history_are_a_problem() {
    let disk = Disk::new();
    let mut bed = Bed::new();
    let mut run = disk.run_command(&mut bed);
    run.args(["--set", "memory_queue=64K"]);
    disk.boot_with(&mut bed, run);

    let frozen = Frozen(&disk);
    disk.must("fsfreeze --freeze disk");
    let comment = "x".repeat(2000);
    bed.wait("the warning", |bed| {
        bed.client_ok(&["restart", "motor", "-m", &comment]);
        status(bed).contains("has overflowed, so events are missing")
    });

    drop(frozen);
    bed.wait("the loss to be in the history", |_| {
        disk.succeeds(
            "grep -q 'overflowed, so [0-9]* events are missing' disk/state/t/history.jsonl",
        )
    });
    bed.stop();
}

#[test]
fn a_deleted_state_directory_is_written_again() {
    let disk = Disk::new();
    let mut bed = Bed::new();
    disk.boot(&mut bed);
    bed.client_ok(&["apply", "--var", "speed=2"]);
    bed.client_ok(&["stop", "--save", "motor"]);
    bed.client_ok(&["silence", "t/web", "--for", "1h"]);
    kill_the_daemon(&bed);

    let list = "find disk/state -name '*.json' 2>/dev/null | sort";
    disk.must(&format!("{list} >before && test $(wc -l <before) = 6 && rm -r disk/state"));
    bed.wait("the files to be back", |_| disk.succeeds(&format!("{list} | cmp -s - before")));
    disk.power_off(&mut bed, "rw");
    disk.boot(&mut bed);

    assert_eq!(bed.state("t/motor"), "stopped");
    bed.client_ok(&["rollback", "t", "--to", "2"]);
    bed.stop();
}

#[test]
fn a_disk_that_is_mounted_again_gets_what_it_has_missed() {
    let disk = Disk::new();
    let mut bed = Bed::new();
    disk.boot(&mut bed);
    bed.client_ok(&["stop", "--save", "web"]);
    disk.must("mkdir spare && mount --bind disk spare && umount -l disk");

    let web = bed.client(&["start", "web"]);
    let said = String::from_utf8_lossy(&web.stdout) + String::from_utf8_lossy(&web.stderr);
    assert!(web.status.success() && said.contains("remains on the disk"), "{web:?}");
    let pids = [bed.pid("t/motor"), bed.pid("t/web")];
    for command in [&["stop", "--save", "motor"][..], &["apply", "--var", "speed=2", "--save"]] {
        let refused = bed.client(command);
        let said = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && said.contains("is not mounted at"), "{refused:?}");
    }
    assert_eq!([bed.pid("t/motor"), bed.pid("t/web")], pids);

    let is_reported = |bed: &Bed| status(bed).contains("is no longer mounted");
    bed.wait("the warning", is_reported);
    disk.must("test -e spare/state/t.saved.json && mount --bind spare disk");
    bed.wait("the disk to be up to date", |bed| {
        !is_reported(bed) && disk.succeeds("test ! -e spare/state/t.saved.json")
    });
    bed.client_ok(&["stop", "--save", "motor"]);
    disk.must("grep -q motor spare/state/t.saved.json");
    disk.must("umount -l spare");
    bed.stop();
}

fn wait_for_history(disk: &Disk, bed: &Bed, directory: &str, comment: &str) {
    bed.client_ok(&["restart", "motor", "-m", comment]);
    let is_stored = format!("grep -qs {comment} {directory}/state/t/history.jsonl");
    bed.wait("the event to be in the history", |_| disk.succeeds(&is_stored));
}

#[test]
fn a_history_that_is_covered_by_a_mount_continues_on_that_disk() {
    let disk = Disk::new();
    let mut bed = Bed::new();
    disk.boot(&mut bed);
    wait_for_history(&disk, &bed, "disk", "before-the-copy");
    disk.must("mkdir bigger && mount -t tmpfs none bigger && mkdir -p bigger/state/t");
    disk.must("cp disk/state/t/history.jsonl bigger/state/t");
    wait_for_history(&disk, &bed, "disk", "after-the-copy");

    disk.must("mount --bind bigger disk");
    wait_for_history(&disk, &bed, "bigger", "after-the-mount");
    let history = fs::read_to_string(disk.join("state/t/history.jsonl")).unwrap();
    crate::recovery::damage::assert_no_event_is_missing(&history);
    assert!(!has_event(&bed, "not_kept", "history.jsonl"));
    bed.stop();
    disk.must("umount -l disk bigger");
}

#[test]
fn events_stay_on_a_disk_that_is_unmounted_lazily() {
    let disk = Disk::new();
    let mut bed = Bed::new();
    disk.boot(&mut bed);
    wait_for_history(&disk, &bed, "disk", "mounted");
    disk.must("mkdir spare && mount --bind disk spare && umount -l disk");
    wait_for_history(&disk, &bed, "spare", "while-unmounted");

    disk.must("mount --bind spare disk");
    wait_for_history(&disk, &bed, "spare", "mounted-again");
    let history = fs::read_to_string(disk.join("state/t/history.jsonl")).unwrap();
    crate::recovery::damage::assert_no_event_is_missing(&history);
    assert!(!has_event(&bed, "not_kept", "history.jsonl"));
    disk.must("umount -l spare");
    bed.stop();
}

#[test]
fn output_that_the_log_of_a_detached_woodward_cannot_take_is_counted() {
    let disk = Disk::new();
    let mut bed = Bed::new();
    let script = "i=0; while :; do i=$((i + 1)); printf '%0500d line %d\\n' 0 $i; sleep 0.05; done";
    let counter = format!("['sh', {:?}]", bed.write("count", script));
    fs::write(disk.join("t.toml"), TREE.replace("\"sleep 1000\"", &counter)).unwrap();
    let run = disk.run_command(&mut bed).arg("-d").output().unwrap();
    assert!(run.status.success(), "{run:?}");
    let log = || fs::read_to_string(disk.join("state/t/t+motor.log")).unwrap_or_default();
    bed.wait("the first line", |_| log().contains(" line 1\n"));

    let filler = disk.fill();
    bed.wait("the problem", |bed| status(bed).contains("t+motor.log: No space left"));
    bed.wait("the history to fail too", |bed| {
        bed.client_ok(&["restart", "web"]);
        has_event(bed, "history_lost", "No space left")
    });
    let incidents: serde_json::Value =
        serde_json::from_str(&bed.client_ok(&["incidents", "--json"])).unwrap();
    let of_host =
        incidents["incidents"].as_array().unwrap().iter().filter(|it| it["kind"] == "host");
    assert_eq!(of_host.count(), 1, "{incidents}");

    filler.set_len(0).and_then(|()| filler.sync_all()).unwrap();
    bed.wait("the end of the loss", |bed| has_event(bed, "output_back", "t+motor.log"));
    bed.client_ok(&["stop", "motor"]);
    let dropped = bed.row("t/motor")["dropped_lines"].as_u64().unwrap();
    bed.client_ok(&["shutdown"]);

    // A line that the full disk has cut off is counted as dropped, although a part of it is there.
    let numbers: Vec<u64> =
        log().lines().filter_map(|line| line.rsplit_once(" line ")?.1.parse().ok()).collect();
    let missing = numbers.last().unwrap() - numbers.len() as u64;
    assert!(dropped > 0 && dropped.abs_diff(missing) <= 1, "{dropped} counted, {missing} missing");
    assert!(log().contains(" lines dropped: No space left"));
}

/// Gives the run state a small file system of its own.
fn mount_run_state(disk: &Disk, bed: &Bed) -> String {
    let run = bed.path().join("run").display().to_string();
    disk.must(&format!("mkdir {run} && mount -t tmpfs -o size=4m,mode=755 run {run}"));
    run
}

#[test]
fn the_subject_of_an_alert_names_the_full_disk() {
    let disk = Disk::new();
    let _filler = disk.fill();
    let command = format!("['sh', '-c', 'cat /dev/zero >{}']", disk.join("data").display());
    let bed = start(
        "",
        &format!("id = 't'\n[[child]]\nid = 'writer'\ncommand = {command}\nlimit.intensity = 0\n"),
    );

    let subject = message(&bed, "no space left on")["subject"].to_string();
    assert!(subject.contains(&format!("{}/disk", disk.0.path().display())), "{subject}");
    bed.stop();
}

#[test]
fn output_that_a_full_runtime_directory_drops_is_a_problem() {
    let disk = Disk::new();
    let mut bed = Bed::new();
    let run = mount_run_state(&disk, &bed);
    let talker = r#"["sh", "-c", "while :; do printf '%05000d\\n' 1; sleep 0.1; done"]"#;
    fs::write(
        disk.join("t.toml"),
        TREE.replace("\"sleep 1000\"", &format!("{talker}\noutput.file = \"/dev/null\"")),
    )
    .unwrap();
    disk.boot(&mut bed);

    bed.wait("the problem", |bed| {
        disk.succeeds(&format!("cat /dev/zero >>{run}/filler 2>/dev/null"));
        has_event(bed, "problem_opened", "t/motor loses lines of its output: no space left")
    });
    disk.must(&format!("rm {run}/filler"));
    bed.wait("the end of the losses", |bed| has_event(bed, "output_back", "t/motor"));
    bed.client_ok(&["shutdown"]);
    bed.wait_for_exit();
    disk.must(&format!("umount -l {run}"));
}

#[test]
fn a_daemon_does_not_trust_copies_that_its_predecessor_could_not_update() {
    let disk = Disk::new();
    let mut bed = Bed::new();
    let job = TREE.replace("{ at = \"2199-01-01\", zone = \"UTC\" }", "{ every = \"2s\" }");
    let runs = bed.path().join("runs");
    fs::write(disk.join("t.toml"), job.replace("exit 3", &format!("echo >>{}", runs.display())))
        .unwrap();
    disk.boot(&mut bed);

    // A file system with open files cannot become read-only, but these mounts of the copies can.
    let run = bed.path().join("run/t").display().to_string();
    bed.wait("the first run", |bed| !bed.read("runs").is_empty());
    disk.must(&format!("mount --bind -o ro {run}/jobs {run}/jobs && mkdir {run}/saved.new"));
    bed.client_ok(&["stop", "--save", "motor"]);
    let before = bed.read("runs").len();
    bed.wait("three more runs", |bed| bed.read("runs").len() >= before + 3);
    assert!(
        status(&bed).contains("cannot save the progress of scheduled jobs for the next daemon")
    );
    let events = bed.client_ok(&["events", "--json"]);
    let due = |line: &str| {
        Some(
            serde_json::from_str::<serde_json::Value>(line).ok()?["fields"]["due"]
                .as_str()?
                .to_owned(),
        )
    };
    let done = events.lines().filter_map(due).nth_back(1).unwrap();

    kill_the_daemon(&bed);
    let before = bed.read("runs").len();
    bed.wait("the next runs", |bed| bed.read("runs").len() >= before + 2);
    let missed = bed.client_ok(&["events", "--json"]);
    let is_false = |line: &&str| {
        line.contains("job_missed") && (line.contains("runs due from") || line.contains(&done))
    };
    assert_eq!(missed.lines().find(is_false), None);
    bed.wait("the saved stop", |bed| bed.client_ok(&["status", "motor"]).contains("(saved)"));

    disk.must(&format!("umount {run}/jobs && rmdir {run}/saved.new"));
    bed.wait("the warnings to go", |bed| !status(bed).contains("cannot "));
    bed.stop();
}
