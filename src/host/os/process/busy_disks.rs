//! Finds the processes that keep a file system busy, so that a message can name them.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use woodward_model::util::input::hang::is_on_device;
use woodward_model::util::{block_devices, mounts};

use crate::os::procfs::{self, Process};

/// A search may hang on another process's memory or file server. It then returns what it has found.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns each process that has a file or a directory at or below `point`, like `bash (pid 812)`.
pub fn users_below(point: &Path) -> Vec<String> {
    let (top, point) = (point.to_owned(), point.to_owned());
    let is_below =
        move |link: PathBuf| fs::read_link(link).is_ok_and(|file| file.starts_with(&top));
    let users = search(move |process| links_of(process).any(&is_below));
    if !users.is_empty() {
        return users;
    }

    // Reading the mappings of all processes takes much longer.
    search(move |process| mapped_files(process).iter().any(|file| file.starts_with(&point)))
}

/// Returns each process that uses a device without a mount point here. It has a file there from
/// before `umount -l`, or it is in another mount namespace that has the device.
pub fn users_of_device(device: &Path) -> Vec<String> {
    let Ok(number) = device.metadata().map(|it| it.rdev()) else { return Vec::new() };
    let is_device = move |source: &Path| {
        block_devices::resolve(source)
            .is_some_and(|it| it.metadata().is_ok_and(|it| it.rdev() == number))
    };

    let users = search(move |process| links_of(process).any(|link| is_on_device(&link, number)));
    if !users.is_empty() {
        return users;
    }

    // Reading the mount tables of all processes takes much longer.
    search(move |process| {
        let has_mount = || {
            let table = mounts::parse(&process.read("mountinfo").unwrap_or_default());
            table.iter().any(|mount| is_device(&mount.source))
        };
        process.link("ns/mnt") != procfs::OWN.link("ns/mnt") && has_mount()
    })
}

fn search(is_user: impl Fn(Process) -> bool + Send + 'static) -> Vec<String> {
    let (sender, found) = mpsc::channel();
    let (done, finished) = mpsc::channel::<()>();
    let scan = move || {
        let own = std::process::id().cast_signed();
        let pids = procfs::pids().into_iter().flatten();
        for pid in pids.filter(|&pid| pid != own && is_user(procfs::of(pid))) {
            let name = procfs::of(pid).name().unwrap_or_default();
            // The receiver is gone after the timeout.
            let _ = sender.send(format!("{name} (pid {pid})"));
        }
        drop(done);
    };

    if std::thread::Builder::new().spawn(scan).is_ok() {
        // The end of the search disconnects the channel.
        let _ = finished.recv_timeout(TIMEOUT);
    }
    found.try_iter().collect()
}

/// Returns the links to the working directory, the root directory, the program and the open files
/// of a process.
fn links_of(process: Process) -> impl Iterator<Item = PathBuf> {
    let descriptors = process.descriptors().into_iter().flatten();
    let others = ["cwd", "root", "exe"].map(|name| process.path(name));
    others.into_iter().chain(descriptors.map(move |fd| process.path(&format!("fd/{fd}"))))
}

fn mapped_files(process: Process) -> Vec<PathBuf> {
    let maps = procfs::text(process.path("maps")).unwrap_or_default();
    let file = |line: &str| Some(PathBuf::from(&line[line.find('/')?..]));
    maps.lines().filter_map(file).collect()
}
