//! External children that stand for a device or a file. A pseudo-terminal behind a symbolic link
//! plays the USB adapter.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;

use nix::fcntl::OFlag;
use nix::pty::{PtyMaster, posix_openpt, ptsname_r, unlockpt};

use crate::support::bed::{Bed, kill};
use crate::support::daemon::{daemon_pid, kill_the_daemon};

/// The keys of an external child for the device that [`Plug`] creates.
pub const PORT: &str =
    "[[child]]\nid = 'port'\nkind = 'external'\nready = { device = '${dir}/by-id/mount' }\n";

/// A device that is plugged in. Like udev, it creates and deletes the directory of its link too.
pub struct Plug {
    link: PathBuf,
    pub terminal: PtyMaster,
}

impl Plug {
    pub fn new(bed: &Bed) -> Plug {
        let flags = OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK;
        let terminal = posix_openpt(flags).expect("a pseudo-terminal");
        unlockpt(&terminal).expect("it is ours");
        let link = bed.path().join("by-id/mount");
        fs::create_dir(bed.path().join("by-id")).expect("a directory");
        symlink(ptsname_r(&terminal).expect("its name"), &link).expect("a link");
        Plug { link, terminal }
    }
}

impl Drop for Plug {
    fn drop(&mut self) {
        // The bed may be gone already.
        let _ = self.link.parent().map(fs::remove_dir_all);
    }
}

fn tree(first: &str) -> String {
    format!(
        "id = 't'\nstrategy = 'rest_for_one'\nintensity = 0\n{first}[[child]]\nid = 'driver'\ncommand = 'sleep 1000'\n"
    )
}

fn wait_for_new_driver(bed: &Bed, old: i32) -> i32 {
    bed.wait("a new driver", |bed| {
        let row = bed.row("t/driver");
        row["state"] == "up" && row["pid"] != old
    });
    bed.pid("t/driver")
}

fn starts_of_the_driver(bed: &Bed) -> usize {
    bed.client_ok(&["events", "--json", "t/driver"]).matches("\"kind\":\"started\"").count()
}

#[test]
fn dependents_follow_a_device_and_restart_once_for_each_replug() {
    let bed = Bed::started(&tree(PORT));
    let is_awaited = |bed: &Bed| {
        bed.row("t/port")["waits_for"].to_string().contains("by-id/mount (does not exist)")
    };
    bed.wait("the device to be awaited", is_awaited);
    assert_eq!(bed.state("t/driver"), "waiting");
    let plug = Plug::new(&bed);
    let first = wait_for_new_driver(&bed, 0);
    let shown = bed.client_ok(&["status", "t/port"]);
    assert!(shown.contains("device") && !shown.contains("/proc/self/exe"), "{shown}");

    // The daemon sees nothing until the device is back.
    let daemon = daemon_pid(&bed).expect("a daemon runs");
    kill(daemon, libc::SIGSTOP);
    drop(plug);
    let plug = Plug::new(&bed);
    kill(daemon, libc::SIGCONT);
    wait_for_new_driver(&bed, first);
    let why = bed.client_ok(&["why", "t/driver"]).split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(why.contains("because the device") && why.contains("was replugged"), "{why}");

    drop(plug);
    bed.wait("the driver to stop", |bed| bed.state("t/driver") == "waiting" && is_awaited(bed));
    assert_eq!((starts_of_the_driver(&bed), bed.row("t")["limit"]["used"].as_u64()), (2, Some(0)));
    bed.stop();
}

#[test]
fn a_new_daemon_restarts_dependents_only_if_the_device_was_replugged() {
    let bed = Bed::started(&tree(PORT));
    let plug = Plug::new(&bed);
    let first = wait_for_new_driver(&bed, 0);
    kill_the_daemon(&bed);
    bed.client_ok(&["upgrade"]);
    assert_eq!(bed.pid("t/driver"), first);

    let daemon = daemon_pid(&bed).expect("a daemon runs");
    kill(daemon, libc::SIGSTOP);
    drop(plug);
    let plug = Plug::new(&bed);
    kill_the_daemon(&bed);
    wait_for_new_driver(&bed, first);

    // This is what `udevadm trigger` does to a device that stays.
    let (node, spare) = (fs::read_link(&plug.link).expect("a link"), bed.path().join("by-id/new"));
    fs::set_permissions(&node, fs::Permissions::from_mode(0o660)).expect("it is ours");
    symlink(&node, &spare).and_then(|()| fs::rename(&spare, &plug.link)).expect("a new link");
    bed.client_ok(&["apply"]);
    assert_eq!((bed.state("t/driver").as_str(), starts_of_the_driver(&bed)), ("up", 2));
    bed.stop();
}

#[test]
fn an_external_file_that_already_exists_is_ready() {
    Bed::up(&tree("[[child]]\nid = 'file'\nkind = 'external'\nready = { file = '/dev/zero' }\n"))
        .stop();
}
