//! Nothing is written below a mount point of fstab that is not mounted.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::supervision::problems::start;
use crate::support::bed::{Bed, write_program};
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
fn a_one_shot_waits_for_a_disk_unless_it_may_prepare_the_mount() {
    let share = Share::new("noauto");
    let step = |id: &str, command: &str| {
        share.fill(&format!("[[child]]\nid = '{id}'\nkind = 'oneshot'\nworking_directory = 'ROOT/share'\ncommand = '{command}'\n"))
    };
    let bed = start("", &format!("id = 't'\n{}", step("a", "touch result")));
    wait_for_the_wait(&bed);
    assert!(share.is_untouched());
    bed.stop();

    write_program(&share.join("attach"), &share.fill("#!/bin/sh\nmount ROOT/share\n"));
    let steps = [step("unlock", "true"), step("attach", "ROOT/attach"), step("a", "touch result")];
    let bed = start("", &format!("id = 't'\n{}", steps.concat()));
    bed.wait("the result", |_| share.join("disk/result").exists());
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
fn neither_a_log_nor_the_directory_of_a_hook_keeps_a_disk_busy() {
    let data = "working_directory = 'ROOT/share'\noutput.file = 'ROOT/share/log'";
    let hooks = "before_start = 'mount ROOT/share'
        after_stop = [['touch', 'cleaned'], ['sh', '-c', 'seq 10000; umount ROOT/share && echo unmounted']]";
    let user = "[[child]]\nid = 'b'\ncommand = ['sh', '-c', 'echo hello; exec sleep 1000']";

    for keys in [
        format!("{hooks}\n{data}"),
        format!("{hooks}\nworking_directory = 'ROOT/share'\n{user}\n{data}"),
    ] {
        let share = Share::new("noauto");
        let bed = Bed::up(&tree(&share, &keys));
        wait_for_log(&bed, &share, "disk/log", "hello");

        if keys.contains(user) {
            bed.client_ok(&["stop", "t/b"]);
        }
        bed.client_ok(&["stop", "t/a"]);
        assert!(
            share.is_untouched() && share.join("disk/cleaned").exists(),
            "{keys}: {}",
            bed.output()
        );

        if !keys.contains(user) {
            bed.client_ok(&["start", "t/a"]);
            wait_for_log(&bed, &share, "disk/log", "10000\nunmounted\nhello");
        }
    }
}

#[test]
fn a_hook_that_does_not_mount_writes_nothing_before_the_mount() {
    for (options, script) in [
        ("nofail", "cd ROOT; mkdir share/db || echo 'is the mount there?'"),
        ("noauto", "mkdir ${BASE}/share/db"),
        ("noauto", "mkdir db"),
        ("nofail", "mkdir $(dirname $0)/share/db # on the mount"),
        ("nofail", ". ROOT/library; create ROOT/share/db"),
        ("nofail", "ROOT/control create ROOT/share/db"),
    ] {
        let share = Share::new(options);
        write_program(&share.join("control"), "#!/bin/sh\n[ $1 = up ] && mount $2 || mkdir $2\n");
        write_program(&share.join("library"), "create() { mkdir $1; }\nattach() { mount $1; }\n");
        write_program(&share.join("hook"), &share.fill(&format!("#!/bin/sh\n{script}\n")));
        let keys = "working_directory = 'ROOT/share'\nenvironment.BASE = 'ROOT'\nbefore_start = 'ROOT/hook'";
        let bed = start("", &tree(&share, keys));
        wait_for_the_wait(&bed);
        assert!(share.is_untouched(), "{script}");

        share.sh("mount ROOT/share");
        bed.wait("the hook to run on the disk", |_| share.join("disk/db").exists());
    }
}

#[test]
fn a_hook_may_mount_through_a_library_and_unmount_lazily_from_its_directory() {
    let share = Share::new("nofail");
    share.sh("echo 'attach() { mount $1; }' >library");
    write_program(
        &share.join("hook"),
        &share.fill("#!/bin/sh\n. ROOT/library\nattach ROOT/share\ntouch ROOT/share/lock\n"),
    );
    let keys = "working_directory = 'ROOT/share'\nbefore_start = 'ROOT/hook'
        after_stop = [['sh', '-c', 'rm -f lock; umount -fl ROOT/share']]";
    let bed = Bed::up(&tree(&share, keys));
    assert!(share.join("disk/lock").exists());

    bed.stop();
    assert!(share.is_untouched() && !share.join("disk/lock").exists());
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

#[test]
fn a_mount_is_found_in_a_subcommand_and_in_quotes() {
    for script in ["sh ROOT/storage mount", "cd ROOT; sh -c 'mount share'"] {
        let share = Share::new("nofail");
        share.sh("echo '$1 ROOT/share' >storage");
        write_program(
            &share.join("hook"),
            &share.fill(&format!("#!/bin/sh\n{script}\ntouch ROOT/share/x\n")),
        );

        let _bed =
            Bed::up(&tree(&share, "directories = ['ROOT/share/db']\nbefore_start = 'ROOT/hook'"));
        assert!(share.join("disk/x").exists(), "{script}");
    }
}
