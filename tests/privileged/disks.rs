//! What woodward is asked to keep survives a power cut, and a disk that is full or read-only is reported. The disk is a
//! real ext4 file system on a loop device.

use std::cell::Cell;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::process::Command;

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

/// A disk with the tree file and the state directory. It is visible only to the calling thread and its child processes.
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
        Command::new("sh").args(["-c", script]).current_dir(self.0.path()).status().unwrap().success()
    }

    fn must(&self, script: &str) {
        assert!(self.succeeds(script), "this test needs mkfs.ext4 and a loop device: {script}");
    }

    /// Discards everything that has not reached the device, and fails all further writes.
    fn cut_power(&self) {
        const EXT4_IOC_SHUTDOWN: u32 = 0x8004_587d;
        const WITHOUT_FLUSHING: u32 = 2;
        let root = File::open(self.join("")).unwrap();
        // SAFETY: the request reads one `u32`, which outlives the call.
        assert_eq!(unsafe { libc::ioctl(root.as_raw_fd(), EXT4_IOC_SHUTDOWN as _, &WITHOUT_FLUSHING) }, 0);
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
        let own = Cell::new(Some(self.run_command(bed)));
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
    // Each command has its own power cut, because a sync would also write what earlier commands have changed.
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
    bed.wait("the job's result to be on disk", |_| disk.succeeds("grep -qrs 'exit 3' disk/state/t/jobs"));
    disk.power_off(&mut bed, "ro");

    let run = disk.run_command(&mut bed).arg("-d").output().unwrap();
    let printed = String::from_utf8_lossy(&run.stderr);
    assert!(printed.contains("warning: cannot write") && printed.contains("Read-only"), "{run:?}");
    assert_eq!(bed.state("t/motor"), "stopped");
    assert!(bed.row("t/job")["reason"].to_string().contains("exit 3"));
    assert!(bed.client_ok(&["status"]).contains("Read-only file system"));
    assert!(!bed.client(&["start", "motor"]).status.success(), "the stop would return after a reboot");
    assert_eq!(bed.state("t/motor"), "stopped");
    bed.client_ok(&["shutdown"]);
}

#[test]
fn a_full_disk_is_reported_until_it_has_space_again() {
    let disk = Disk::new();
    let mut filler = File::create(disk.join("filler")).unwrap();
    // Writing out the data frees blocks that were reserved for it.
    for _ in 0..2 {
        while filler.write_all(&[1; 1024]).is_ok() {}
        filler.sync_all().unwrap();
    }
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
