//! Failover groups whose data is on a mount. Each node has its own mount namespace.

use super::namespace::{wait_for_heartbeats, wait_until_on};
use super::survival::{wait_for_text, wait_for_verdict};
use crate::privileged::mount_points::Share;
use crate::supervision::problems::start;
use crate::support::bed::Bed;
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
    let tree = share.fill(&format!("{GROUP}{hooks}"));
    let node = |name: &str| start(&format!("node = \"{name}\"\netcd = {:?}\n", etcd.urls()), &tree);
    let owner = node("n0");
    wait_until_on(&owner, "n0");

    share.enter_namespace();
    share.sh("umount share");
    let standby = node("n1");
    [owner, standby]
}

#[test]
fn a_standby_without_the_mount_is_an_obstacle_that_does_not_prevent_a_move() {
    let etcd = Etcd::with_members(1);
    let share = Share::new("nofail");
    share.sh("mount ROOT/share");
    let [owner, _standby] = pair(&etcd, &share, "before_start = 'test -e ROOT/share'");
    wait_for_verdict(&owner, "no", "share is not mounted");

    // Without a line in fstab, the standby may be meant to use its own disk.
    share.sh(": >fstab");
    wait_for_verdict(&owner, "no", "share/db is missing");
    share.sh("mkdir share/db");
    wait_for_verdict(&owner, "yes", "n1 would take over");

    share.sh("rmdir share/db");
    wait_for_verdict(&owner, "no", "share/db is missing");
    owner.client_ok(&["cluster", "move", "g", "n1"]);
    wait_for_text(&owner, &["status"], "n0 would take over, and last ran this release at 2");
}

#[test]
fn a_move_fails_and_the_group_stays_if_its_disk_cannot_be_unmounted() {
    let etcd = Etcd::with_members(1);
    let share = Share::new("noauto");
    let hooks = "before_start = [['sh', '-c', 'mountpoint -q ROOT/share || mount ROOT/share']]
        after_stop = [['sh', '-c', 'test ! -e ROOT/busy && umount ROOT/share']]";
    let [owner, standby] = pair(&etcd, &share, hooks);
    wait_for_verdict(&owner, "yes", "n1 would take over");
    wait_for_heartbeats(&owner, "n0");

    share.sh("touch busy");
    for command in [&["cluster", "move", "g", "n1"][..], &["cluster", "drain", "n0"]] {
        let output = owner.client(command);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(1) && errors.contains("g/db: after_stop sh: exit 1"),
            "{output:?}"
        );
        wait_until_on(&owner, "n0");
        assert!(share.is_untouched());
    }

    share.sh("rm busy");
    owner.client_ok(&["cluster", "drain", "n0"]);
    wait_until_on(&standby, "n1");
    share.sh("mountpoint -q share");
}
