//! Failover groups whose data is on a mount. Each node has its own mount namespace.

use std::fs::{self, File};

use super::namespace::{in_a_network, output, wait_for_heartbeats, wait_until_on};
use super::survival::{wait_for_text, wait_for_verdict};
use crate::privileged::mount_points::Share;
use crate::supervision::problems::{list, message, start};
use crate::support::bed::{Bed, kill, program, repository, write_program};
use crate::support::etcd::Etcd;

const GROUP: &str = r#"id = "g"
[failover]
nodes = ["n0", "n1"]
timing = { beat = "1s", hold = "14s", wait = "15s" }
gate = false
failback = "manual"
[[child]]
id = "db"
command = "sleep 1000"
directories = ["ROOT/share/db"]
"#;

/// Starts the active node, and then the standby without the mount.
fn pair(etcd: &Etcd, share: &Share, hooks: &str) -> [Bed; 2] {
    pair_with(etcd, share, &share.fill(&format!("{GROUP}{hooks}")))
}

fn pair_with(etcd: &Etcd, share: &Share, tree: &str) -> [Bed; 2] {
    let node = |name: &str| start(&format!("node = \"{name}\"\netcd = {:?}\n", etcd.urls()), tree);
    let owner = node("n0");
    wait_until_on(&owner, "n0");

    share.enter_namespace();
    share.sh("umount share");
    let standby = node("n1");
    [owner, standby]
}

#[test]
fn a_move_and_a_drain_are_refused_without_the_mount_or_the_data() {
    let etcd = Etcd::with_members(1);
    let share = Share::new("nofail");
    share.sh("mount ROOT/share");
    let [owner, _standby] = pair(&etcd, &share, "before_start = 'test -e ROOT/share'");
    wait_for_verdict(&owner, "no", "share is not mounted");

    let pid = owner.pid("g/db");
    let assert_refused = |reason: &str| {
        for command in [&["cluster", "move", "g", "n1"][..], &["cluster", "drain", "n0"]] {
            let output = owner.client(command);
            assert!(String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
            assert_eq!((output.status.code(), owner.pid("g/db")), (Some(1), pid));
        }
        owner.client_ok(&["cluster", "undrain", "n0"]);
    };
    assert_refused("share is not mounted");

    // Without a line in fstab, the standby may be meant to use its own disk.
    share.sh(": >fstab");
    wait_for_verdict(&owner, "no", "share/db is missing");
    wait_for_text(
        &owner,
        &["cluster", "what-if", "kill", "n0"],
        "to n1 n1 would start g without its data",
    );
    assert_refused("share/db is missing");
    assert!(share.is_untouched());

    share.sh("mkdir share/db");
    wait_for_verdict(&owner, "yes", "n1 would take over");
    owner.client_ok(&["cluster", "move", "g", "n1"]);
    wait_for_text(&owner, &["status"], "n0 would take over, and last ran this release at 2");
}

#[test]
fn a_move_fails_and_the_group_stays_if_its_disk_cannot_be_unmounted() {
    let etcd = Etcd::with_members(1);
    let share = Share::new("noauto");
    let tree = with_disk(&share).replace("id = 'disk'", "id = 'disk'\nshutdown = '10s'");
    let [owner, standby] = pair_with(&etcd, &share, &tree);
    wait_for_verdict(&owner, "yes", "n1 would take over");
    wait_for_heartbeats(&owner, "n0");

    share.sh("mount ROOT/share");
    wait_for_verdict(&owner, "no", "is mounted on this standby too");

    share.sh("umount -l share");
    let busy = open_disk_of(&owner, &share);
    wait_for_verdict(&owner, "yes", "n1 would take over");
    for command in [&["cluster", "move", "g", "n1"][..], &["cluster", "drain", "n0"]] {
        let output = owner.client(command);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && errors.contains("target is busy"), "{output:?}");
        wait_until_on(&owner, "n0");
        assert!(share.is_untouched());
    }

    wait_for_text(&standby, &["cluster", "status"], "cleanup has failed on n0");

    for command in ["stop", "start"] {
        let output = owner.client(&["cluster", command, "g"]);
        assert!(String::from_utf8_lossy(&output.stderr).contains("target is busy"), "{output:?}");
        assert!(!output.status.success() && share.is_untouched());
    }

    owner.client_ok(&["cluster", "forgive", "g"]);
    let refused = owner.client(&["cluster", "start", "g"]);
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("share is mounted on n0"),
        "{refused:?}"
    );
    assert!(share.is_untouched());

    drop(busy);
    // The disk is busy for a moment whenever the node checks it.
    let unmount = format!("nsenter -m -t {} umount ROOT/share", owner.keeper_pid());
    share.sh(&format!(
        "timeout {} sh -c 'until {unmount}; do sleep 0.1; done'",
        crate::support::wait::timeout().as_secs()
    ));
    wait_until_on(&standby, "n1");
    share.sh("mountpoint -q share");
}

/// Keeps the disk of a node busy. Its mounts are visible only through its processes.
fn open_disk_of(node: &Bed, share: &Share) -> File {
    let disk = format!("/proc/{}/root{}", node.keeper_pid(), share.join("share").display());
    File::open(disk).expect("the node has mounted it")
}

fn with_unfenced_disk(share: &Share) -> String {
    share.fill(&GROUP.replace(
        "[[child]]",
        "isolate = 'pid'\n[[child]]\nid = 'disk'\nmount = 'ROOT/share'\n[[child]]",
    ))
}

fn with_disk(share: &Share) -> String {
    let fencing = "fencing = { command = ['true'], policy = 'best_effort' }\ngate =";
    with_unfenced_disk(share).replace("gate =", fencing)
}

#[test]
fn a_disk_without_fencing_is_taken_over_only_after_a_confirmation() {
    let etcd = Etcd::with_members(1);
    let share = Share::new("noauto");
    let [mut owner, standby] = pair_with(&etcd, &share, &with_unfenced_disk(&share));
    wait_for_text(&standby, &["status"], "the failover needs an operator");
    wait_for_text(&standby, &["cluster", "what-if", "kill", "n0"], "needs an operator");
    wait_for_heartbeats(&standby, "n1");

    kill(owner.keeper_pid(), libc::SIGKILL);
    owner.wait_for_exit();
    let alert = message(&standby, "g is down, and its failover needs an operator");
    assert!(alert.to_string().contains("woodward cluster confirm n0"), "{alert}");
    wait_for_text(&standby, &["status"], "woodward cluster confirm n0");
    assert!(share.is_untouched());

    standby.client_ok(&["cluster", "confirm", "n0"]);
    wait_until_on(&standby, "n1");
}

#[test]
fn a_group_starts_where_its_disk_is_mounted_but_a_network_share_can_be_anywhere() {
    for (options, expected) in [("noauto", "n1"), ("_netdev", "n0")] {
        let etcd = Etcd::with_members(1);
        let share = Share::new(options);
        let [owner, _standby] = pair_with(&etcd, &share, &with_disk(&share));
        wait_for_verdict(&owner, "yes", "n1 would take over");

        owner.client_ok(&["cluster", "stop", "g"]);
        share.sh("mount ROOT/share");
        owner.client_ok(&["cluster", "start", "g", "--no-wait"]);
        wait_until_on(&owner, expected);
    }
}

/// Links `name` to a new loop device, which lasts as long as the returned file is open or the
/// device is mounted.
fn attach(share: &Share, image: &str, name: &str) -> (String, File) {
    share.sh(&format!("ln -s $(losetup --find --show {image}) {name}"));
    let device = fs::read_link(share.join(name)).unwrap().display().to_string();
    let open = File::open(&device).unwrap();
    share.sh(&format!("losetup --detach {device}"));
    (device, open)
}

#[test]
fn a_standby_may_mount_a_disk_with_another_uuid() {
    let etcd = Etcd::with_members(1);
    let share = Share::new("noauto");
    share.sh("truncate -s 8M a b && mkfs.ext4 -q a && mkfs.ext4 -q b");
    // Two devices for one image have separate caches, as two hosts have for a shared disk.
    let devices = [("a", "first"), ("b", "local"), ("a", "shared")]
        .map(|(image, name)| attach(&share, image, name));
    let [first, local, shared] = devices.each_ref().map(|(device, _)| device);

    let tree = with_disk(&share);
    let node = |name: &str| start(&format!("node = \"{name}\"\netcd = {:?}\n", etcd.urls()), &tree);
    share.sh(&format!("echo {first} ROOT/share ext4 noauto >fstab"));
    let owner = node("n0");
    wait_until_on(&owner, "n0");

    share.enter_namespace();
    share.sh(&format!("echo {local} ROOT/share ext4 noauto >other"));
    share.sh("umount share /etc/fstab && mount --bind other /etc/fstab && mount ROOT/share");
    share.sh("mkdir share/db");
    let _standby = node("n1");
    wait_for_verdict(&owner, "yes", "n1 would take over");
    owner.client_ok(&["cluster", "stop", "g"]);
    owner.client_ok(&["cluster", "start", "g"]);
    wait_until_on(&owner, "n0");
    owner.client_ok(&["cluster", "move", "g", "n1"]);
    owner.client_ok(&["cluster", "move", "g", "n0"]);

    // The UUID that n0 has published and cached is outdated after this, and must not allow a second
    // mount.
    owner.client_ok(&["cluster", "stop", "g"]);
    share.sh(&format!("blkid -p {first} && mkfs.ext4 -qF {shared}"));
    share.sh(&format!("echo {shared} ROOT/share ext4 noauto >other && mount ROOT/share"));
    owner.client_ok(&["cluster", "start", "g", "--no-wait"]);
    wait_until_on(&owner, "n1");
}

/// Starts a pair with a `mount` child on these two devices.
fn pair_on(etcd: &Etcd, share: &Share, [first, second]: [&str; 2]) -> [Bed; 2] {
    let node = |name: &str| {
        start(&format!("node = \"{name}\"\netcd = {:?}\n", etcd.urls()), &with_disk(share))
    };
    share.sh(&format!("echo {first} ROOT/share ext4 noauto >fstab"));
    let owner = node("n0");
    wait_until_on(&owner, "n0");

    share.enter_namespace();
    share.sh(&format!("echo {second} ROOT/share ext4 noauto >other"));
    share.sh("umount share /etc/fstab && mount --bind other /etc/fstab");
    let standby = node("n1");
    wait_for_verdict(&owner, "yes", "n1 would take over");
    [owner, standby]
}

#[test]
fn a_group_never_starts_on_a_stale_mount_even_after_a_restart_of_its_node() {
    let etcd = Etcd::with_members(1);
    let share = Share::new("noauto");
    share.sh("truncate -s 8M disk.img && mkfs.ext4 -q disk.img");
    let devices = ["first", "second"].map(|name| attach(&share, "disk.img", name));
    let [owner, mut standby] =
        pair_on(&etcd, &share, devices.each_ref().map(|(device, _)| device.as_str()));

    owner.client_ok(&["cluster", "drain", "n1"]);
    share.sh("mount ROOT/share");
    wait_for_verdict(&owner, "no", "is mounted on this standby too, and that mount is stale");
    owner.client_ok(&["cluster", "undrain", "n1"]);
    owner.client_ok(&["cluster", "stop", "g"]);

    standby.client_ok(&["shutdown"]);
    standby.wait_for_exit();
    standby.run(&["tree.toml"]);
    wait_for_heartbeats(&owner, "n0");
    owner.client_ok(&["cluster", "start", "g", "--no-wait"]);
    owner.wait("the problem", |bed| {
        list(bed).to_string().contains("g is down on all nodes, because")
    });
    let problems = list(&owner).to_string();
    assert!(problems.contains("mounted on n1, and that mount is stale"), "{problems}");
    assert!(problems.contains("power off n1"), "{problems}");

    // The cache outlasts a lazy unmount, and the next mount gets it back.
    let reader = File::open(share.join("share")).unwrap();
    share.sh("umount -l share");
    wait_for_text(
        &owner,
        &["cluster", "why", "g"],
        "(without a mount point) is mounted on n1, and that mount is stale",
    );
    drop(reader);
    wait_until_on(&owner, "n0");
}

#[test]
fn another_file_system_on_the_standby_does_not_attract_the_group() {
    let etcd = Etcd::with_members(1);
    let share = Share::new("noauto");
    share.sh("truncate -s 8M disk.img old && mkfs.ext4 -q disk.img && mkfs.ext4 -q old");
    let devices = ["first", "second"].map(|name| attach(&share, "disk.img", name));
    let [owner, _standby] =
        pair_on(&etcd, &share, devices.each_ref().map(|(device, _)| device.as_str()));

    share.sh("mount -o loop old share");
    wait_for_verdict(&owner, "no", "share has another file system than /etc/fstab names");
    owner.client_ok(&["cluster", "stop", "g"]);
    owner.client_ok(&["cluster", "start", "g"]);
    wait_until_on(&owner, "n0");

    share.sh("umount share");
    wait_for_verdict(&owner, "yes", "n1 would take over");
}

#[test]
fn a_restore_of_etcd_does_not_hide_a_mount_on_the_standby() {
    let mut etcd = Etcd::with_members(1);
    let share = Share::new("noauto");
    let [owner, _standby] = pair_with(&etcd, &share, &with_disk(&share));
    wait_for_verdict(&owner, "yes", "n1 would take over");
    let backup = share.join("backup");
    etcd.ctl(&["snapshot", "save", backup.to_str().unwrap()]);

    owner.client_ok(&["cluster", "stop", "g"]);
    owner.client_ok(&["cluster", "start", "g"]);
    etcd.kill(0);
    etcd.restore_as_documented(0, &backup);
    wait_for_text(&owner, &["cluster", "status"], "etcd has lost data");

    share.sh("mount ROOT/share");
    owner.wait("the confirmation", |bed| {
        bed.client(&["cluster", "confirm", "--etcd"]).status.success()
    });
    wait_until_on(&owner, "n1");
}

#[test]
fn neither_the_share_of_a_job_nor_a_removed_hook_prevents_a_move() {
    let etcd = Etcd::with_members(1);
    let share = Share::new("nofail");
    share.sh("mount ROOT/share");
    let job = "after_stop = 'false'\n[[child]]\nid = 'job'\nkind = 'oneshot'\nschedule.every = '1h'\ncommand = 'true'";
    let tree = share.fill(&GROUP.replace("directories", &format!("{job}\ndirectories")));
    let [owner, standby] = pair_with(&etcd, &share, &tree);
    wait_for_verdict(&owner, "yes", "n1 would take over");

    assert_eq!(message(&owner, "n1 cannot run a job of g")["kind"], "failover_unavailable");

    owner.client(&["restart", "g/db"]);
    wait_for_text(&standby, &["cluster", "status"], "cleanup has failed on n0");
    owner.write("tree.toml", &tree.replace("after_stop = 'false'", ""));
    owner.client_ok(&["apply"]);
    owner.client_ok(&["cluster", "move", "g", "n1"]);
}

fn run_postgresql_trial(arguments: &[&str]) {
    let mut trial = std::process::Command::new(repository("tests/sites/postgres-disk"));
    let output = trial.arg(program()).args(arguments).output().expect("it runs");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    );
}

#[test]
fn the_guides_postgresql_loses_no_write_on_ext4_or_xfs() {
    for file_system in ["ext4", "xfs"] {
        run_postgresql_trial(&[file_system]);
    }
}

#[test]
fn the_guides_postgresql_never_runs_on_a_stale_mount() {
    for file_system in ["ext4", "xfs"] {
        for event in ["repair", "stop", "outage", "power-cut"] {
            run_postgresql_trial(&[file_system, event]);
        }
    }
}

#[test]
fn a_failed_cleanup_outlasts_a_restart_and_is_a_problem_until_it_is_forgiven() {
    let etcd = Etcd::with_members(1);
    let share = Share::new("nofail");
    share.sh("mount ROOT/share && touch busy");
    let tree = share.fill(&format!(
        "{GROUP}after_stop = [['true'], ['test', '!', '-e', 'ROOT/busy'], ['true']]"
    ));
    // The agent fails, so the standby cannot take over however long the restart takes.
    let tree = tree.replace("gate =", "fencing = { command = ['false'] }\ngate =");
    let node = |name: &str| start(&format!("node = \"{name}\"\netcd = {:?}\n", etcd.urls()), &tree);
    let mut owner = node("n0");
    wait_until_on(&owner, "n0");
    let standby = node("n1");
    wait_for_verdict(&owner, "no", "n1 cannot fence n0");

    assert!(!owner.client(&["cluster", "drain", "n0"]).status.success());
    assert_eq!(
        message(&owner, "the cleanup of g has failed on n0")["kind"],
        "failover_unavailable"
    );

    owner.client_ok(&["shutdown"]);
    owner.wait_for_exit();
    owner.run(&["tree.toml"]);
    wait_for_text(&owner, &["cluster", "why", "g"], "g is on n0: its node rejoined");
    wait_until_on(&owner, "n0");
    standby.wait("the problem", |bed| list(bed).to_string().contains("after_stop test: exit 1"));

    share.sh("rm busy");
    standby.client_ok(&["cluster", "forgive", "g", "n0"]);
    wait_until_on(&standby, "n1");
    owner.wait("the problem to end", |bed| !list(bed).to_string().contains("has failed on n0"));
}

#[test]
fn check_warns_that_a_one_shot_is_not_stopped_when_its_group_leaves() {
    let bed = Bed::new();
    let file =
        bed.write("g.toml", &format!("{GROUP}kind = 'oneshot'\nstop.command = 'umount /srv'"));
    let output = bed.command().arg("check").arg(file).output().expect("it runs");
    assert!(
        format!("{output:?}").contains("the `stop.command` of g/db does not run"),
        "{output:?}"
    );
}

#[test]
fn a_group_that_waits_for_its_mount_moves_to_the_node_that_has_it() {
    let etcd = Etcd::with_members(1);
    let share = Share::new("nofail");
    let node = |name: &str| {
        start(&format!("node = \"{name}\"\netcd = {:?}\n", etcd.urls()), &share.fill(GROUP))
    };
    let first = node("n0");
    wait_for_text(&first, &["why", "g/db"], "(not mounted)");

    share.enter_namespace();
    share.sh("mount ROOT/share");
    let second = node("n1");
    wait_until_on(&second, "n1");
    wait_for_text(&second, &["cluster", "why", "g"], "share is not mounted");
}

/// Redis on a disk that only the active node mounts. A busy disk is tried for half of `shutdown`.
const REDIS_ON_A_DISK: &str = r#"id       = "cache"
strategy = "rest_for_one"

[failover]
nodes   = ["gas01", "gas02"]
fencing = { command = ["fence_ipmilan"], options_file = "/etc/woodward/ipmi.secret", action = "reboot" }

[[child]]
id    = "disk"
mount = "/srv/data"
shutdown = "10s"

[[child]]
id                = "redis"
user              = "redis"
directories       = ["/srv/data/redis"]
working_directory = "/srv/data/redis"
output.file       = "/srv/data/redis.log"
command           = "redis-server --appendonly yes --appendfsync always"
ready             = { tcp = "127.0.0.1:6379" }
health            = { exec = "dd if=/dev/zero of=/srv/data/redis/probe count=1 conv=fsync status=none" }
"#;

/// Returns the tree from a section of the guide.
fn guide_tree(section: &str) -> String {
    let guide = fs::read_to_string(repository("docs/guides/disks.md")).expect("the guide is there");
    let (_, section) =
        guide.split_once(&format!("## {section}\n")).expect("the guide has the section");
    let tree = section.split("```toml\n").nth(1).and_then(|rest| rest.split("```").next());
    tree.expect("it has a tree").to_owned()
}

/// Starts a node with a tree like those of the guide. Only its paths, its timing and its restart
/// limit are changed.
fn guide_node(etcd: &Etcd, share: &Share, tree: &str, name: &str) -> Bed {
    let failover = "intensity = 0\n[failover]\ngate = false\ntiming = { beat = '1s', hold = '14s', wait = '15s' }";
    let tree = tree
        .replace("/srv/shared", "ROOT/share")
        .replace("/srv/data", "ROOT/share")
        .replace("fence_ipmilan", "ROOT/agent")
        .replace("/etc/woodward/ipmi.secret", "ROOT/options")
        .replace("woodward guard", "ROOT/woodward guard")
        .replace("[failover]", failover);
    start(&format!("node = \"{name}\"\netcd = {:?}\n", etcd.urls()), &share.fill(&tree))
}

/// Starts a pair with such a tree, and has Redis acknowledge one write. The standby lacks the
/// mount.
fn guide_pair(etcd: &Etcd, share: &Share, tree: &str, meanwhile: impl FnOnce()) -> [Bed; 2] {
    let agent =
        "#!/bin/sh\ngrep -q action=off && touch ROOT/off && exit\n[ ! -e ROOT/off ] || exit 2\n";
    write_program(&share.join("agent"), &share.fill(agent));
    // The service's user may be unable to reach the build directory.
    fs::copy(program(), share.join("woodward")).expect("there is room");
    share.sh("touch options && chmod 600 options && chmod 755 . disk");

    let owner = guide_node(etcd, share, tree, "gas01");
    wait_until_on(&owner, "gas01");
    assert_eq!(count(&owner), "1");
    meanwhile();

    share.enter_namespace();
    share.sh("umount share");
    [owner, guide_node(etcd, share, tree, "gas02")]
}

/// Increments a counter in Redis, which accepts connections before it has loaded its data.
fn count(bed: &Bed) -> String {
    bed.wait("Redis to load its data", |_| {
        output("redis-cli", "info persistence").contains("\nloading:0")
    });
    output("redis-cli", "incr writes").trim().to_owned()
}

#[test]
fn the_guides_redis_on_a_shared_file_system_never_starts_empty() {
    in_a_network(|etcd| {
        let share = Share::new("_netdev");
        share.sh("mount ROOT/share");
        let [owner, standby] =
            guide_pair(etcd, &share, &guide_tree("Share a file system between nodes"), || {});
        wait_for_verdict(&owner, "no", "share is not mounted");

        owner.stop();
        wait_for_text(&standby, &["why", "cache/redis"], "(not mounted)");
        assert!(share.is_untouched());

        share.sh("mount ROOT/share");
        wait_until_on(&standby, "gas02");
        assert_eq!(count(&standby), "2");
    });
}

#[test]
fn the_guides_redis_on_a_busy_disk_stays_in_a_move_and_is_fenced_in_a_failover() {
    in_a_network(|etcd| {
        let share = Share::new("noauto");
        let mut open = None;
        let [first, second] = guide_pair(etcd, &share, REDIS_ON_A_DISK, || {
            open = File::open(share.join("share")).ok()
        });
        wait_for_verdict(&first, "yes", "gas02 would take over");
        wait_for_heartbeats(&first, "gas01");

        let refused = first.client(&["cluster", "move", "cache", "gas02"]);
        assert!(String::from_utf8_lossy(&refused.stderr).contains("target is busy"), "{refused:?}");
        assert!(share.is_untouched());
        assert_eq!(count(&first), "2");

        drop(open);
        first.client_ok(&["cluster", "move", "cache", "gas02"]);
        assert_eq!(count(&second), "3");
        assert!(!share.join("off").exists());

        let _busy = File::open(share.join("share")).expect("the second node has mounted it");
        kill(second.pid("cache/redis"), libc::SIGKILL);
        wait_for_text(&first, &["cluster", "why", "cache"], "it was fenced");
        wait_until_on(&first, "gas01");
        assert!(share.join("off").exists());
        assert_eq!(count(&first), "4");

        let _also_busy = open_disk_of(&first, &share);
        let shutdown = first.client(&["shutdown"]);
        assert_eq!(shutdown.status.code(), Some(1), "{shutdown:?}");
        assert!(String::from_utf8_lossy(&shutdown.stdout).contains("will power off this host"));
    });
}
