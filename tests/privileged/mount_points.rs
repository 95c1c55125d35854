//! Nothing is written below a mount point of fstab that is not mounted.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::supervision::problems::start;
use crate::support::bed::Bed;
use crate::support::daemon::kill_the_daemon;

/// A directory `disk` that fstab mounts on `share`. Only the calling thread and its children see
/// that fstab.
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
        let output =
            Command::new("sh").args(["-c", &self.fill(script)]).current_dir(self.0.path()).output();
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
        String::from_utf8_lossy(&bed.client(&["status", "--json"]).stdout)
            .contains("share (not mounted) from line 1 of /etc/fstab")
    });
}

#[test]
fn a_service_waits_for_the_mount_above_its_directories() {
    for keys in [
        "directories = ['ROOT/share/db']",
        "directories = ['ROOT/link/db']",
        "working_directory = 'ROOT/share'",
        "directories = ['ROOT/share/db']\nbefore_start = 'mkdir -p ROOT/share/db/cache'",
        "working_directory = 'ROOT/share'\nbefore_start = 'mkdir cache'",
        "directories = ['ROOT/share/db']\nbefore_start = 'touch ROOT/share/db/x'\nafter_stop = 'true'",
    ] {
        let share = Share::new("nofail");
        share.sh("ln -s share link");
        let bed = start(
            "",
            &share.fill(&format!("id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\n{keys}")),
        );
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
fn a_command_that_looks_like_a_mount_waits_like_any_other() {
    for keys in [
        "command = 'sleep 1000'\nbefore_start = 'touch mount'",
        "kind = 'oneshot'\ncommand = 'touch mount'",
    ] {
        let share = Share::new("nofail");
        let child = format!("[[child]]\nid = 'a'\nworking_directory = 'ROOT/share'\n{keys}");
        let bed = start("", &share.fill(&format!("id = 't'\n{child}")));
        wait_for_the_wait(&bed);
        assert!(share.is_untouched(), "{keys}");

        share.sh("mount ROOT/share");
        bed.wait("the command to run on the disk", |_| share.join("disk/mount").exists());
    }
}

/// Returns a tree whose service `a` has these keys.
fn tree(share: &Share, keys: &str) -> String {
    let command = "['sh', '-c', 'echo hello $WHO; exec sleep 1000']";
    share.fill(&format!("id = 't'\n[[child]]\nid = 'a'\ncommand = {command}\n{keys}"))
}

fn wait_for_log(bed: &Bed, share: &Share, file: &str, text: &str) {
    bed.wait(text, |_| fs::read_to_string(share.join(file)).is_ok_and(|log| log.contains(text)));
}

/// Returns whether a command succeeded, and everything that it printed.
pub(super) fn run(bed: &Bed, arguments: &[&str]) -> (bool, String) {
    let output = bed.client(arguments);
    (
        output.status.success(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    )
}

#[test]
fn a_disk_below_an_unused_line_is_used() {
    let share = Share::new("nofail");
    share.sh("mkdir share/data disk/app && mount --bind disk share/data");
    let bed = Bed::up(&tree(
        &share,
        "working_directory = 'ROOT/share/data/app'\nbefore_start = 'touch here'",
    ));

    bed.stop();
    share.sh("umount share/data && test -e disk/app/here");
}

#[test]
fn a_log_file_holds_nothing_back_and_is_written_once_its_disk_is_there() {
    let share = Share::new("nofail");
    let bed = Bed::up(&tree(&share, "output.file = 'ROOT/share/log'"));
    bed.wait("the loss to be reported", |bed| {
        run(bed, &["events"]).1.contains("line 1 of /etc/fstab")
    });
    assert!(share.is_untouched());

    share.sh("mount ROOT/share");
    wait_for_log(&bed, &share, "disk/log", "1 lines dropped");

    bed.client_ok(&["stop", "t/a"]);
    bed.wait("the log to be closed", |_| {
        Command::new("umount").arg(share.join("share")).output().unwrap().status.success()
    });
}

#[test]
fn a_program_of_supervisord_ignores_fstab() {
    let share = Share::new("nofail");
    let mut bed = Bed::new();
    let program = "[supervisord]\n[program:a]\ncommand=sh -c 'echo hello; exec sleep 1000'\ndirectory=ROOT/share\nstdout_logfile=ROOT/share/log\n";
    bed.write("supervisord.conf", &share.fill(program));
    bed.run(&["supervisord.conf"]);

    wait_for_log(&bed, &share, "share/log", "hello");
}

#[test]
fn an_apply_announces_the_wait_and_is_rolled_back_at_the_start_timeout() {
    let share = Share::new("nofail");
    let bed = start("", &tree(&share, ""));
    bed.wait_until_up();
    bed.write(
        "tree.toml",
        &tree(
            &share,
            "directories = ['ROOT/share/db']\nready.within = '1s'\nenvironment.WHO = 'me'",
        ),
    );

    for arguments in [&["check", "tree.toml"][..], &["apply", "--dry-run"]] {
        let (_, text) = run(&bed, arguments);
        assert!(text.contains("share is not mounted (line 1 of /etc/fstab)"), "{text}");
    }

    let (has_succeeded, text) = run(&bed, &["apply", "--rollback"]);
    assert!(!has_succeeded && text.contains("rolled back"), "{text}");
    assert!(bed.state("t/a") == "up" && share.is_untouched());
}

#[test]
fn a_service_waits_for_the_disk_of_its_environment_file() {
    for (of_root, own) in
        [("environment_file = 'ROOT/share/env'\n", ""), ("", "environment_file = 'ROOT/share/env'")]
    {
        let share = Share::new("nofail");
        share.sh("echo WHO=you >disk/env");
        let bed = start(
            "",
            &(share.fill(of_root) + &tree(&share, &format!("output.file = 'ROOT/log'\n{own}"))),
        );
        wait_for_the_wait(&bed);

        share.sh("mount ROOT/share");
        wait_for_log(&bed, &share, "log", "hello you");

        kill_the_daemon(&bed);
        bed.wait_until_up();
        bed.client_ok(&["restart", "t/a"]);
        wait_for_log(&bed, &share, "log", "hello you\nhello you");
    }
}

#[test]
fn a_tree_that_cannot_be_read_before_a_mount_is_a_temporary_failure() {
    let share = Share::new("nofail");
    let root = share.fill("environment_file = 'ROOT/share/env'\n");
    let mut bed = start("", &(root + &tree(&share, "environment.PORT = '${env.PORT:-80}'")));

    assert_eq!(bed.wait_for_exit().code(), Some(75), "{}", bed.output());
}

#[test]
fn an_after_stop_hook_writes_nothing_below_a_bare_mount_point() {
    let share = Share::new("nofail");
    share.sh("mount ROOT/share");
    let keys = "working_directory = 'ROOT/share'
        after_stop = [['sh', '-c', 'touch cleaned; touch ROOT/ran']]";
    let bed = Bed::up(&tree(&share, keys));

    share.sh("umount -l share");
    bed.client_ok(&["stop", "t/a"]);
    assert!(share.join("ran").exists() && share.is_untouched());
}

#[test]
fn an_applied_stop_timeout_reaches_the_hooks_of_a_running_service() {
    let share = Share::new("noauto");
    let keys = "before_start = 'mount ROOT/share'\nafter_stop = [['sh', '-c', 'sleep 1; umount ROOT/share']]";
    let bed = start("", &tree(&share, &format!("{keys}\nshutdown = '100ms'")));
    bed.wait_until_up();

    bed.write("tree.toml", &tree(&share, &format!("{keys}\nshutdown = '1m'")));
    bed.client_ok(&["apply"]);
    bed.client_ok(&["stop", "t/a"]);
    assert!(share.is_untouched());
}

const ON_THE_DISK: &str = "directories = ['ROOT/share/db']";
const MOUNTING_HOOK: &str = "before_start = 'mount ROOT/share'";

#[test]
fn a_noauto_disk_without_a_mount_child_is_refused_in_two_cases() {
    const WAITS: Option<&str> = Some("t/a would wait for ROOT/share");
    const MOVES: Option<&str> = Some("t/a uses ROOT/share, which only one node may mount");
    let group = "[failover]\nnodes = ['a', 'b']";
    let share = Share::new("noauto");
    let bed = Bed::new();
    // The line in fstab decides, and not what is mounted now.
    share.sh("mount ROOT/share");

    for (line, keys, refusal) in [
        ("ext4 noauto", format!("{ON_THE_DISK}\n{MOUNTING_HOOK}"), WAITS),
        ("nfs noauto", format!("{ON_THE_DISK}\nkind = 'oneshot'"), WAITS),
        ("ext4 noauto", format!("{ON_THE_DISK}\n{group}"), MOVES),
        (
            "ext4 noauto",
            format!("after_stop = [['sh', '-c', 'umount ROOT/share']]\n{group}"),
            MOVES,
        ),
        ("ext4 noauto", ON_THE_DISK.to_owned(), None),
        ("ext4 noauto", MOUNTING_HOOK.to_owned(), None),
        ("ext4 noauto", format!("after_stop = 'ls ROOT/shared'\n{group}"), None),
        ("nfs noauto", format!("{ON_THE_DISK}\n{group}"), None),
        ("ext4 nofail", format!("{ON_THE_DISK}\n{MOUNTING_HOOK}\n{group}"), None),
        ("ext4 noauto,x-systemd.automount", format!("{ON_THE_DISK}\n{MOUNTING_HOOK}"), None),
    ] {
        share.sh(&format!("echo /dev/a ROOT/share {line} >fstab"));
        bed.write("t.toml", &tree(&share, &keys));
        let (has_passed, text) = run(&bed, &["check", "t.toml"]);

        assert_eq!(has_passed, refusal.is_none(), "{line}\n{keys}\n{text}");
        if let Some(refusal) = refusal {
            let step = share.fill("add a child with mount = \"ROOT/share\"");
            assert!(text.contains(&share.fill(refusal)) && text.contains(&step), "{text}");
        }
    }
}

#[test]
fn an_apply_and_an_upgrade_refuse_a_mounting_hook_but_a_stored_tree_still_loads() {
    let share = Share::new("nofail");
    share.sh("mount ROOT/share");
    let text = tree(&share, &format!("{ON_THE_DISK}\nbefore_start = 'true'"));
    let bed = start("", &text);
    bed.wait_until_up();
    let pid = bed.pid("t/a");

    share.sh("echo ROOT/disk ROOT/share none bind,noauto >fstab");
    for command in ["apply", "upgrade"] {
        let (has_passed, output) = run(&bed, &[command]);
        assert!(!has_passed && output.contains("t/a would wait for"), "{output}");
    }
    kill_the_daemon(&bed);
    bed.wait_until_up();

    let disk = share.fill("[[child]]\nid = 'disk'\nmount = 'ROOT/share'\n[[child]]");
    bed.write("tree.toml", &text.replace("[[child]]", &disk));
    bed.client_ok(&["apply"]);
    bed.client_ok(&["upgrade"]);
    assert_eq!(bed.pid("t/a"), pid);
}

#[test]
fn another_tree_of_the_daemon_may_mount_the_disk_of_a_hook() {
    let share = Share::new("noauto");
    let mut bed = Bed::new();
    let keys = format!("{ON_THE_DISK}\nbefore_start = 'touch ROOT/share/ran'");
    bed.write("t.toml", &tree(&share, &keys));
    bed.write("d.toml", &share.fill("id = 'd'\n[[child]]\nid = 'disk'\nmount = 'ROOT/share'"));
    assert!(!run(&bed, &["check", "t.toml"]).0);
    bed.client_ok(&["check", "t.toml", "d.toml"]);

    bed.run(&["d.toml", "t.toml"]);
    bed.wait("the hook to run on the disk", |_| share.join("disk/ran").exists());
    bed.wait_until_up();
    bed.client_ok(&["apply", "t.toml"]);
    bed.client_ok(&["upgrade"]);
}
