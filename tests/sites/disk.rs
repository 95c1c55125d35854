//! The disks of the example sites, which can run full and drop unsynced data at a power cut.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use crate::support::bed::repository;

/// A disk of the script `disk`. Dropping it unmounts it.
pub struct Disk {
    directory: TempDir,
}

impl Disk {
    /// Creates a disk that every user can reach.
    pub fn new() -> Disk {
        Disk::inside(tempfile::tempdir_in("/tmp").expect("a directory"))
    }

    pub fn inside(directory: TempDir) -> Disk {
        let disk = Disk { directory };
        disk.run("create");
        disk
    }

    /// Returns the mount point.
    pub fn path(&self) -> PathBuf {
        self.directory.path().join("files")
    }

    /// Returns the block device, which changes at [`Disk::restore_power`].
    pub fn device(&self) -> String {
        let out = Command::new("findmnt").args(["-no", "SOURCE"]).arg(self.path()).output();
        String::from_utf8_lossy(&out.expect("findmnt starts").stdout).trim().to_owned()
    }

    /// Drops all unsynced data. Every access fails until [`Disk::restore_power`].
    pub fn cut_power(&self) {
        self.run("cut");
    }

    pub fn restore_power(&self) {
        self.run("restore");
    }

    /// Uses up all free space. Call it again to keep the disk full while a site deletes files.
    pub fn fill(&self) {
        let ballast = File::options().create(true).append(true).open(self.path().join("ballast"));
        let mut ballast = ballast.expect("a file");
        // ext4 refuses a large write early, and a sync frees the blocks that it has reserved.
        for size in [1 << 20, 1 << 10, 1 << 10] {
            let block = vec![0; size];
            let error = loop {
                if let Err(error) = ballast.write_all(&block) {
                    break error;
                }
            };
            assert_eq!(error.kind(), ErrorKind::StorageFull);
            ballast.sync_all().expect("it can be synced");
        }
    }

    pub fn make_room(&self) {
        fs::remove_file(self.path().join("ballast")).expect("the disk was filled");
    }

    fn run(&self, action: &str) {
        let mut command = Command::new(repository("tests/sites/disk"));
        let out = command.arg(action).arg(self.directory.path()).output().expect("it starts");
        assert!(out.status.success(), "disk {action}: {out:?}");
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.directory.path()).output();
    }
}

#[test]
fn a_power_cut_drops_only_unsynced_files() {
    let disk = Disk::new();
    let [synced, unsynced] = ["synced", "unsynced"].map(|name| disk.path().join(name));
    fs::write(&synced, "kept").expect("a file");
    for path in [&synced, &disk.path()] {
        File::open(path).and_then(|file| file.sync_all()).expect("it can be synced");
    }
    fs::write(&unsynced, "dropped").expect("a file");

    disk.cut_power();
    assert!(fs::write(&synced, "too late").is_err());
    disk.restore_power();

    assert_eq!(fs::read_to_string(synced).expect("it has survived"), "kept");
    assert!(!unsynced.exists());
}
