//! Children with `mount`, on one host.

use std::fs::{self, File};

use super::mount_points::{Share, run};
use crate::supervision::problems::start;
use crate::support::bed::{Bed, kill};
use crate::support::daemon::kill_the_daemon;

const DISK: &str = "[[child]]\nid = 'disk'\nmount = 'ROOT/share'\n";
/// A busy disk is tried for half of this time.
const SHORT_STOP: &str = "shutdown = '10s'\n";
const SERVICE: &str = "[[child]]\nid = 'a'\ncommand = ['sh', '-c', 'echo hello; exec sleep 1000']
    directories = ['ROOT/share/db']\noutput.file = 'ROOT/share/log'\n";
const HOOKS: &str = "before_start = [['sh', '-c', 'echo open $(ls ROOT/share) >>ROOT/hooks']]
    after_stop = [['sh', '-c', 'echo close $(ls ROOT/share) >>ROOT/hooks']]\n";

fn hooks(share: &Share) -> String {
    fs::read_to_string(share.join("hooks")).unwrap()
}

fn wait_for_event(bed: &Bed, text: &str) {
    bed.wait(text, |bed| run(bed, &["events"]).1.contains(text));
}

fn own_pid() -> String {
    format!("(pid {})", std::process::id())
}

fn assert_fails(bed: &Bed, command: &[&str], expected: &str) {
    let (has_passed, text) = run(bed, command);
    assert!(!has_passed && text.contains(expected), "{command:?}: {text}");
}

#[test]
fn a_stop_of_a_disk_follows_its_dependents_and_fails_while_the_disk_stays_mounted() {
    let share = Share::new("noauto");
    let tree =
        format!("id = 't'\norder = 'dependencies'\n{DISK}{SHORT_STOP}{SERVICE}after = ['disk']");
    let bed = Bed::up(&share.fill(&tree));

    bed.client_ok(&["stop", "t/disk"]);
    assert!(share.is_untouched() && bed.state("t/a") == "waiting");
    bed.client_ok(&["start", "t/disk"]);
    assert_eq!(bed.state("t/a"), "up");

    let _busy = File::open(share.join("share")).unwrap();
    let (has_passed, text) = run(&bed, &["stop", "t/disk"]);
    assert!(!has_passed && text.contains("target is busy; it is used by"), "{text}");
    assert!(text.contains(&own_pid()), "{text}");
    assert_fails(&bed, &["stop", "t/disk"], "is still mounted");
    bed.wait("the row to show the failure", |bed| {
        run(bed, &["status"]).1.contains("its unmount failed")
    });
    bed.client_ok(&["start", "t/disk"]);
    assert!(!run(&bed, &["status"]).1.contains("its unmount failed"));
    assert_fails(&bed, &["shutdown"], "target is busy");
}

#[test]
fn a_disk_is_mounted_between_its_hooks_and_outlasts_the_daemon_and_its_proxy() {
    let share = Share::new("noauto");
    share.sh("rmdir share && echo A=1 >disk/env");
    let root = "id = 't'\nenvironment_file = 'ROOT/share/env'\ndefaults.working_directory = 'ROOT/share'\n";
    let bed = Bed::up(&share.fill(&format!("{root}{DISK}{HOOKS}{SERVICE}")));
    let pids = || [bed.pid("t/disk"), bed.pid("t/a")];
    let before = pids();

    kill_the_daemon(&bed);
    bed.wait_until_up();
    bed.client_ok(&["upgrade"]);
    assert_eq!((pids(), &*hooks(&share)), (before, "open\n"));

    kill(before[0], libc::SIGKILL);
    bed.wait("a new proxy", |bed| {
        bed.row("t/disk")["pid"] != before[0] && bed.state("t/disk") == "up"
    });
    assert!(!run(&bed, &["events"]).1.contains("cannot unmount"));

    assert_fails(&bed, &["stop", "--dry-run", "t/disk"], "first run woodward stop t/a");
    assert_fails(&bed, &["stop", "t/disk"], "first run woodward stop t/a");
    assert_eq!(bed.state("t/disk"), "up");
    bed.client(&["restart", "t/disk"]);
    wait_for_event(&bed, "t/a is still running on it");
    assert!(!share.is_untouched());

    bed.stop();
    assert!(share.is_untouched() && share.join("disk/db").exists());
    assert!(hooks(&share).ends_with("\nclose\n") && hooks(&share).matches("close").count() == 1);
}

#[test]
fn an_unmount_fails_while_the_disk_is_busy_or_its_device_is_in_use() {
    let share = Share::new("noauto");
    share.sh("truncate -s 8M image && mkfs.ext4 -q image && echo ROOT/image ROOT/share ext4 noauto >fstab");
    let bed = Bed::up(&share.fill(&format!("id = 't'\n{DISK}{SHORT_STOP}{HOOKS}")));
    let busy = File::open(share.join("share")).unwrap();

    bed.client(&["restart", "t/disk"]);
    wait_for_event(&bed, "share: target is busy");
    bed.wait_until_up();

    share.sh("umount -l share");
    wait_for_event(&bed, "share: its device is still in use");
    wait_for_event(&bed, "or mount namespace; it is used by");
    bed.wait("the disk to be mounted again", |_| !share.is_untouched());
    assert!(!hooks(&share).contains("close"));

    drop(busy);
    bed.stop();
    assert!(share.is_untouched() && hooks(&share).ends_with("close\n"));
}

#[test]
fn an_unfinished_unmount_fails_the_stop_of_the_pacemaker_agent() {
    let share = Share::new("noauto");
    let bed = Bed::new();
    let tree = bed.write("t.toml", &share.fill(&format!("id = 't'\n{DISK}")));
    let agent = |action: &str, timeout: &str| {
        let mut command = bed.command();
        command.args(["ocf", action]).env("OCF_RESKEY_tree", &tree).env_remove("WOODWARD_SOCKET");
        command.env("WOODWARD_RUNTIME_DIRECTORY", bed.path().join("run"));
        command.env("WOODWARD_STATE_DIRECTORY", bed.path().join("state"));
        command.env("OCF_RESKEY_CRM_meta_timeout", timeout).output().unwrap()
    };
    let start = agent("start", "600000");
    assert!(start.status.success(), "{start:?}");
    let _busy = File::open(share.join("share")).unwrap();

    let stop = agent("stop", "24000");

    let errors = String::from_utf8_lossy(&stop.stderr);
    assert_eq!(stop.status.code(), Some(1), "{stop:?}");
    assert!(errors.contains("ocf-exit-reason:cannot unmount"), "{errors}");
}

#[test]
fn a_missing_disk_is_not_up_although_mount_succeeds() {
    let share = Share::new("noauto");
    share.sh("echo /dev/woodward-absent ROOT/share ext4 noauto,nofail >fstab");
    let bed = start("", &share.fill(&format!("id = 't'\n{DISK}limit.intensity = 0\n{SERVICE}")));

    wait_for_event(&bed, "cannot mount");
    assert!(bed.state("t/disk") != "up" && share.is_untouched());
    bed.wait("the reason", |bed| run(bed, &["status"]).1.contains("has mounted nothing"));
}

#[test]
fn a_stop_waits_for_a_reader_and_names_it() {
    let share = Share::new("noauto");
    let bed = Bed::up(&share.fill(&format!("id = 't'\n{DISK}")));
    let reader = File::open(share.join("share")).unwrap();

    let (has_passed, text) = run(&bed, &["stop", "t", "--timeout", "4s"]);
    assert!(!has_passed && text.contains("which is busy") && text.contains(&own_pid()), "{text}");

    drop(reader);
    bed.wait("the stop", |bed| bed.state("t/disk") == "stopped");
    assert!(!run(&bed, &["events"]).1.contains("cannot unmount"));
    share.sh("! mountpoint -q share");
}

#[test]
fn another_file_system_is_neither_adopted_nor_unmounted_but_another_name_is_fine() {
    let share = Share::new("noauto");
    share.sh("truncate -s 8M new old && mkfs.ext4 -q new && mkfs.ext4 -q old && cp new copy && mount -o loop old share");
    let bed = start("", &share.fill("id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\n"));
    let tree = format!("id = 't'\n{DISK}{HOOKS}autostart = false\nlimit.intensity = 0\n");
    bed.write("tree.toml", &share.fill(&tree));
    bed.wait_until_up();
    bed.client_ok(&["apply"]);

    for source in ["UUID=$(blkid -p -s UUID -o value new)", "ROOT/new"] {
        share.sh(&format!("echo {source} ROOT/share ext4 noauto >fstab && : >hooks"));
        assert_fails(&bed, &["start", "t/disk"], "another file system is mounted there");
        assert_eq!(hooks(&share), "open lost+found\nclose lost+found\n");
        share.sh("mountpoint -q share && cmp new copy");
    }

    // The decision is made only at the start.
    share.sh("cp old alias && echo ROOT/alias ROOT/share ext4 noauto >fstab");
    bed.client_ok(&["start", "t/disk"]);
    share.sh("echo ROOT/new ROOT/share ext4 noauto >fstab");
    bed.client_ok(&["stop", "t/disk"]);
    assert!(share.is_untouched());
}

#[test]
fn a_lost_disk_is_mounted_again_although_its_service_has_failed_first() {
    let recorder = "id = 'a'\ncommand = 'sleep 1000'\ndirectories = ['ROOT/share/db']\n";
    let nested = format!("id = 's'\n[[child.child]]\n{recorder}");

    for (child, path) in [(recorder, "t/a"), (&nested, "t/s/a")] {
        let share = Share::new("noauto");
        let bed = Bed::up(
            &share.fill(&format!("id = 't'\nstrategy = 'rest_for_one'\n{DISK}[[child]]\n{child}")),
        );
        let proxy = bed.pid("t/disk");

        kill(proxy, libc::SIGSTOP);
        share.sh("umount share");
        kill(bed.pid(path), libc::SIGKILL);
        bed.wait("the wait for the mount", |bed| {
            bed.row(path)["cause"]["kind"] == "device_missing"
        });
        kill(proxy, libc::SIGCONT);

        bed.wait("the service", |bed| bed.state(path) == "up");
        assert!(!share.is_untouched());
    }
}

#[test]
fn the_daemon_of_a_busy_file_system_outlasts_a_failed_stop_and_a_new_proxy() {
    let share = Share::new("noauto");
    share.sh(
        "truncate -s 8M image && mkfs.ext4 -q image && echo fuse2fs#ROOT/image ROOT/share fuse noauto >fstab",
    );
    let bed = Bed::up(&share.fill(&format!("id = 't'\n{DISK}{SHORT_STOP}")));
    let busy = File::create(share.join("share/copy")).unwrap();

    kill_the_daemon(&bed);
    bed.wait_until_up();
    assert_fails(&bed, &["stop", "t/disk"], "target is busy");
    bed.client_ok(&["start", "t/disk"]);
    let proxy = bed.pid("t/disk");
    kill(proxy, libc::SIGKILL);
    bed.wait("a new proxy", |bed| bed.row("t/disk")["pid"] != proxy && bed.state("t/disk") == "up");
    share.sh("echo done >share/copy");

    drop(busy);
    bed.client_ok(&["stop", "t/disk"]);
    bed.client_ok(&["start", "t/disk"]);
    share.sh("grep -q done share/copy");
    bed.client_ok(&["stop", "t/disk"]);
    share.sh("e2fsck -fn image");
}

#[test]
fn a_write_protected_disk_is_reported_and_what_a_hook_has_left_is_stopped() {
    let share = Share::new("noauto");
    share.sh("truncate -s 8M image && mkfs.ext4 -q image && mount --bind -o ro image image");
    share.sh("echo ROOT/image ROOT/share ext4 noauto >fstab");
    let hook = "before_start = [['sh', '-c', 'flock ROOT/lock sleep 1000 &']]";
    let bed = Bed::up(&share.fill(&format!("id = 't'\n{DISK}{hook}")));

    bed.wait("the warning", |bed| run(bed, &["status"]).1.contains("is read-only, although"));
    bed.client_ok(&["stop", "t/disk"]);
    share.sh("flock -n lock true && umount image");
}

#[test]
fn check_names_what_is_wrong_with_a_disk_and_suggests_the_key() {
    let share = Share::new("noauto");
    let bed = Bed::new();
    let check = |tree: &str, flags: &[&str], is_ok: bool, expected: &str| {
        bed.write("t.toml", &share.fill(&format!("id = 't'\n{tree}")));
        let (has_passed, text) = run(&bed, &[&["check", "t.toml"], flags].concat());
        assert!(has_passed == is_ok && text.contains(&share.fill(expected)), "{tree}\n{text}");
    };
    let group = format!("failover.nodes = ['a', 'b']\n{DISK}");

    check(
        &format!("order = 'dependencies'\n{SERVICE}after = ['disk']\n{DISK}"),
        &["--strict"],
        true,
        "no errors",
    );
    check(
        &format!("{SERVICE}before_start = 'mount ROOT/share'"),
        &[],
        false,
        "mount = \"ROOT/share\"",
    );
    check(&format!("{SERVICE}{DISK}"), &[], true, "does not start after t/disk");
    check(
        &format!("{DISK}{SERVICE}working_directory = 'ROOT/share/app'"),
        &["--strict"],
        true,
        "no errors",
    );
    let step = format!("{DISK}{SERVICE}kind = 'oneshot'\nafter_ready = 'true'");
    check(&step, &["--strict"], true, "does not run `after_ready` for a one-shot");
    check(&group, &[], true, "without `fencing`, a failover needs an operator");
    check(&format!("{DISK}command = 'true'"), &[], false, "`command` does not apply");
    check(&DISK.replace("ROOT/", ""), &[], false, "must be an absolute path");
    check(&DISK.replace("share", "other"), &[], false, "/etc/fstab has no line for it");

    share.sh("echo /dev/a ROOT/share ext4 noauto,x-systemd.automount >fstab");
    check(DISK, &[], true, "systemd also mounts and unmounts ROOT/share");

    share.sh("echo files:/x ROOT/share nfs noauto >fstab");
    check(&group, &["--strict"], true, "no errors");
    let (program, file) = (crate::support::bed::program(), bed.path().join("t.toml"));
    share.sh(&format!(
        "setpriv --bounding-set -sys_admin {program:?} check {file:?} | grep 'lacks the right'"
    ));
}
