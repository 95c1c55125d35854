//! Nothing is written below a mount point of fstab that is not mounted.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::supervision::problems::start;
use crate::support::bed::Bed;
use crate::support::daemon::kill_the_daemon;

/// A directory `disk` that fstab mounts on `share`. Only the calling thread and its children see that fstab.
pub(crate) struct Share(tempfile::TempDir);

impl Share {
    pub(crate) fn new(options: &str) -> Share {
        let share = Share(tempfile::tempdir().unwrap());
        share.enter_namespace();
        let line = share.fill(&format!("ROOT/disk ROOT/share none bind,{options} 0 0\n"));
        fs::write(share.join("fstab"), line).unwrap();
        share.sh("mkdir disk share && mount --bind fstab /etc/fstab");
        share
    }

    /// Gives this thread a copy of its mounts. The processes that it has started keep the original.
    pub(crate) fn enter_namespace(&self) {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).expect("this test needs root");
        self.sh("mount --make-rprivate /");
    }

    pub(crate) fn join(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn fill(&self, text: &str) -> String {
        text.replace("ROOT", &self.0.path().display().to_string())
    }

    pub(crate) fn sh(&self, script: &str) {
        let output = Command::new("sh").args(["-c", &self.fill(script)]).current_dir(self.0.path()).output();
        assert!(output.as_ref().unwrap().status.success(), "{script}: {output:?}");
    }

    pub(crate) fn is_untouched(&self) -> bool {
        fs::read_dir(self.join("share")).unwrap().next().is_none()
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        // The test may have left the share unmounted.
        let _ = Command::new("umount").arg("-l").arg(self.join("share")).arg("/etc/fstab").output();
    }
}

fn wait_for_the_wait(bed: &Bed) {
    bed.wait("the service to wait for its mount", |bed| {
        String::from_utf8_lossy(&bed.client(&["status", "--json"]).stdout).contains("share (not mounted)")
    });
}

#[test]
fn a_service_waits_for_the_mount_above_its_directories() {
    for keys in [
        "directories = ['ROOT/share/db']",
        "directories = ['ROOT/link/db']",
        "working_directory = 'ROOT/share'",
        "output = { file = 'ROOT/share/log' }\nbefore_start = 'echo hello'",
        "directories = ['ROOT/share/db']\nbefore_start = 'touch ROOT/share/db/x'\nafter_stop = 'true'",
    ] {
        let share = Share::new("nofail");
        share.sh("ln -s share link");
        let bed =
            start("", &share.fill(&format!("id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\n{keys}")));
        wait_for_the_wait(&bed);

        let row = bed.row("t/a");
        assert_eq!(row["cause"]["kind"], "device_missing", "{keys}: {row}");
        assert_eq!(row["condition"], "degraded", "{keys}: {row}");
        assert!(row["pid"].is_null() && share.is_untouched(), "{keys}: {row}");

        share.sh("mount ROOT/share");
        bed.wait_until_up();
        assert_eq!(share.join("disk/db/x").exists(), keys.contains("touch"), "{keys}");
    }
}

#[test]
fn a_wait_for_a_mount_survives_the_daemon_and_can_be_stopped() {
    let share = Share::new("nofail");
    let tree = "id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\ndirectories = ['ROOT/share/db']\nafter_stop = 'true'";
    let bed = start("", &share.fill(tree));
    wait_for_the_wait(&bed);

    kill_the_daemon(&bed);
    wait_for_the_wait(&bed);
    bed.client_ok(&["stop", "t/a"]);
    assert!(share.is_untouched());
}

#[test]
fn a_hook_or_an_earlier_service_may_mount_the_file_system() {
    let service = "[[child]]\nid = 'a'\ncommand = 'sleep 1000'\ndirectories = ['ROOT/share/db']\nworking_directory = 'ROOT/share/db'";
    let step = "[[child]]\nid = 'm'\nkind = 'oneshot'\ncommand = 'mount ROOT/share'\ndirectories = ['ROOT/share/db']";

    for options in ["noauto", "nofail"] {
        for children in
            [format!("{service}\nbefore_start = 'mount ROOT/share'"), format!("{step}\n{service}")]
        {
            let share = Share::new(options);
            let bed = start("", &share.fill(&format!("id = 't'\n{children}")));
            bed.wait_until_up();

            share.sh("test -d disk/db && umount -l share");
            assert!(share.is_untouched(), "{children}");
        }
    }
}
