//! Tests what happens to a tree at a shutdown of its host, and the warnings about what cannot be
//! prevented.

use std::ffi::OsStr;

use super::sessions::{CRON, with_a_user};
use super::{Systemd, two_service_tree, unchanged};

/// Its service keeps no file open. While it stops, it notes which of the units in `/run/watched`
/// are still active.
const TREE: &str = r#"id = "t"
[[child]]
id = "writer"
command = ["sh", "-c", """
trap 'sleep 1; systemctl is-active $(cat /run/watched) >/run/seen; for d in /mnt/*; do echo last >$d/last; done; exit' TERM
touch /run/up; while :; do sleep 0.1; done"""]
shutdown = "2m"
"#;

/// Writes the unit of a `nofail` mount of `/disks/NAME` on `/mnt/NAME`, and returns its name as a
/// shell word.
fn disk(bed: &Systemd, name: &str, unit_keys: &str) -> String {
    let unit = format!("'{}'", bed.sh(&format!("systemd-escape -p --suffix=mount /mnt/{name}")));
    let text = format!(
        "[Unit]\n{unit_keys}\n[Mount]\nWhat=/disks/{name}\nWhere=/mnt/{name}\nOptions=bind,nofail"
    );
    bed.sh(&format!(
        "mkdir -p /disks/{name} /mnt/{name}; echo '{text}' >/etc/systemd/system/{unit}"
    ));
    unit
}

fn add_to_fstab(bed: &Systemd, name: &str) {
    bed.sh(&format!("echo '/disks/{name} /mnt/{name} none bind,nofail 0 0' >>/etc/fstab"));
}

fn service(bed: &Systemd, name: &str, keys: &str) {
    bed.sh(&format!("echo '[Service]\n{keys}' >/etc/systemd/system/{name}.service"));
}

/// A command that prints the units that the tree is ordered after, one on each line.
const ORDER: &str =
    r#"systemctl show -P After 'woodward-stop-order-*' | tr -d '"\\' | tr ' ' '\n'"#;

/// Stops everything in one transaction, as a shutdown does, but leaves the mounts of the harness
/// alone. Returns the output of `script`, which runs afterwards.
fn shut_down(bed: &Systemd, mounts: &str, script: &str) -> String {
    let unit = "[Unit]\nDefaultDependencies=no\nRequires=shutdown.target\nAfter=shutdown.target";
    let script = format!(
        "printf '%s\\nConflicts=%s\\n' '{unit}' \"$(printf '%s ' {mounts})\" >/run/systemd/system/down.target
        systemctl start down.target; {script}"
    );
    // The shutdown would stop the scope of an ordinary command.
    let out = bed.bed("exec", ["--raw", "--", "sh", "-c", &script].map(OsStr::new));
    String::from_utf8_lossy(&out.stdout).trim().to_owned()
}

#[test]
fn a_tree_stops_before_its_file_systems_and_does_not_wait_for_an_absent_one() {
    let bed = Systemd::up(TREE, unchanged);
    let listed = disk(&bed, "my-nas", "");
    let late = disk(&bed, "late", "After=slow.service\nWants=slow.service");
    let applied = disk(&bed, "applied", "");
    let cyclic = disk(&bed, "cyclic", "After=between.service");
    for name in ["my-nas", "late", "cyclic"] {
        add_to_fstab(&bed, name);
    }
    service(
        &bed,
        "slow",
        "Type=oneshot\nExecStart=sh -c \"until [ -e /run/there ]; do sleep 0.1; done\"",
    );
    service(&bed, "between", "ExecStart=sleep 1000\n[Unit]\nAfter=woodward@t.service");
    service(&bed, "blk-availability", "Type=oneshot\nRemainAfterExit=yes\nExecStart=true");
    bed.sh(&format!(
        "echo blk-availability >/run/watched; systemctl daemon-reload
        systemctl start {listed} {applied} {cyclic} blk-availability && systemctl start --no-block {late}"
    ));

    for verb in ["start", "restart"] {
        bed.sh(&format!("systemctl {verb} woodward@t between"));
        let order = bed.sh(ORDER);
        assert!(order.contains("mnt-myx2dnas.mount") && !order.contains("late"), "{order}");
    }

    bed.sh("touch /run/there; echo 'directories = [\"/mnt/applied/data\"]' >>/etc/woodward/trees/t.toml");
    bed.wait(&format!("{ORDER} | grep -x mnt-late.mount"));
    bed.sh("systemctl reload woodward@t");
    bed.wait(&format!("{ORDER} | grep -x mnt-applied.mount && [ -e /run/up ]"));
    bed.wait("[ $(systemctl list-units --no-legend 'woodward-stop-order-*' | wc -l) = 1 ]");

    bed.sh("rm -f /disks/*/last /run/seen");
    let show = "cat /disks/my-nas/last /disks/late/last /disks/applied/last /run/seen
        journalctl -o cat | grep 'ordering cycle'";
    let mounts = [listed, late, applied, cyclic].join(" ");
    assert_eq!(shut_down(&bed, &mounts, show), "last\nlast\nlast\nactive");
}

#[test]
fn an_unmount_leaves_the_tree_running_and_its_stop_leaves_no_unit() {
    let bed = Systemd::up(TREE, unchanged);
    let [one, other] = ["one", "other"].map(|name| {
        add_to_fstab(&bed, name);
        disk(&bed, name, "")
    });
    bed.sh(&format!(
        "systemctl daemon-reload; systemctl start {one} {other}; systemctl start woodward@t"
    ));
    let writer = bed.pid("t/writer");

    bed.sh(&format!("systemctl stop {one} && woodward upgrade"));
    bed.wait(&format!("[ \"$({ORDER} | grep mnt-)\" = mnt-other.mount ]"));
    assert_eq!(bed.pid("t/writer"), writer);

    bed.sh("systemctl stop woodward@t");
    bed.wait("[ -z \"$(systemctl list-units --all --no-legend 'woodward-stop-order-*')\" ]");
    bed.sh(&format!("systemctl is-active {other}"));
}

#[test]
fn a_child_unit_that_a_mount_requires_stops_with_its_tree() {
    let bed =
        Systemd::up(&format!("{TREE}[[child]]\nid = \"vpn\"\nunit = \"vpn.service\"\n"), unchanged);
    service(&bed, "vpn", "ExecStart=sleep 1000");
    let remote = disk(&bed, "remote", "Requires=vpn.service\nAfter=vpn.service");
    let local = disk(&bed, "local", "");
    for name in ["remote", "local"] {
        add_to_fstab(&bed, name);
    }
    bed.sh("systemctl daemon-reload; systemctl start woodward@t");

    bed.sh(&format!("systemctl start {remote} && systemctl start {local}"));
    bed.wait(&format!("[ \"$({ORDER} | grep mnt-)\" = mnt-local.mount ]"));
    assert_eq!(bed.sh("systemctl stop woodward@t; systemctl show -P ActiveState vpn"), "inactive");
}

#[test]
fn a_stop_hook_can_stop_a_mount_when_only_the_tree_is_stopped() {
    let hook = "after_stop = \"systemctl stop mnt-data.mount\"\n";
    let bed = Systemd::up(&format!("{TREE}{hook}"), unchanged);
    let data = disk(&bed, "data", "");
    add_to_fstab(&bed, "data");
    bed.sh("systemctl daemon-reload");

    for _ in 0..2 {
        bed.sh(&format!("systemctl start {data} && systemctl start woodward@t"));
        bed.wait(&format!("[ \"$({ORDER} | grep mnt-)\" = mnt-data.mount ]"));
        bed.sh("systemctl stop woodward@t");

        let journal = bed.journal_of("woodward@t");
        assert!(!journal.contains("timed out"), "{journal}");
        assert_eq!(bed.sh(&format!("systemctl show -P ActiveState {data}")), "inactive");
    }
}

/// Returns a service whose stop hook stops `units`, and then creates `/run/ID.done`.
fn service_that_stops(id: &str, units: &str) -> String {
    format!(
        "[[child]]\nid = \"{id}\"\ncommand = \"sleep 1000\"\nshutdown = \"30s\"\n\
         after_stop = [[\"sh\", \"-c\", \"systemctl stop {units} && touch /run/{id}.done\"]]\n"
    )
}

#[test]
fn at_a_shutdown_a_hook_can_stop_a_mount_and_docker_and_the_other_mounts_keep_their_order() {
    let container = "[[child]]\nid = \"db\"\nautostart = false\ncontainer = { image = \"db\", network = \"host\", engine = \"docker\" }\n";
    let hook = service_that_stops("hook", "/mnt/my-data docker vpn");
    let bed = Systemd::up(&format!("{TREE}{container}{hook}"), unchanged);
    let mounts =
        [("my-data", ""), ("remote", "After=vpn.service"), ("kept", "")].map(|(name, keys)| {
            add_to_fstab(&bed, name);
            disk(&bed, name, keys)
        });
    let mounts = mounts.join(" ");
    service(&bed, "docker", "ExecStart=sleep 1000");
    service(&bed, "vpn", "ExecStart=sleep 1000");
    // This unit is not part of the tree, and still has to stop before the mount.
    let last_write = "ExecStop=sh -c \"sleep 3; echo outsider >/mnt/my-data/outsider\"";
    service(
        &bed,
        "outsider",
        &format!("ExecStart=sleep 1000\n{last_write}\n[Unit]\nRequiresMountsFor=/mnt/my-data"),
    );
    bed.sh(&format!(
        "echo docker >/run/watched; systemctl daemon-reload
        systemctl start {mounts} docker vpn outsider && systemctl start woodward@t"
    ));
    bed.wait(&format!("[ $({ORDER} | grep -c -e mnt- -e docker) = 4 ] && [ -e /run/up ]"));

    let show = "ls /run/hook.done; cat /run/seen /disks/kept/last /disks/my-data/outsider";
    assert_eq!(shut_down(&bed, &mounts, show), "/run/hook.done\ninactive\nlast\noutsider");
}

#[test]
fn at_a_shutdown_the_hooks_of_two_trees_do_not_wait_for_each_other() {
    let tree =
        |id: &str| format!("id = \"{id}\"\n{}", service_that_stops(id, &format!("mnt-{id}.mount")));
    let bed = Systemd::up(&tree("t"), unchanged);
    let mounts = ["t", "u"].map(|name| {
        add_to_fstab(&bed, name);
        disk(&bed, name, "")
    });
    let mounts = mounts.join(" ");
    bed.sh(&format!("echo '{}' >/etc/woodward/trees/u.toml; systemctl daemon-reload", tree("u")));
    bed.sh(&format!("systemctl start {mounts} && systemctl start woodward@t woodward@u"));
    bed.wait(&format!("[ $({ORDER} | grep -c mnt-) = 4 ]"));

    assert_eq!(shut_down(&bed, &mounts, "ls /run/*.done"), "/run/t.done\n/run/u.done");
}

#[test]
fn a_tree_with_containers_stops_before_a_docker_that_has_started_after_it() {
    let container = "[[child]]\nid = \"db\"\nautostart = false\ncontainer = { image = \"db\", network = \"host\", engine = \"docker\" }\n";
    let bed = Systemd::up(&format!("{TREE}{container}"), unchanged);
    // Only the unit's name and state matter here. The virtual machine has the real engine.
    service(&bed, "docker", "ExecStartPre=sleep 1\nExecStart=sleep 1000");
    bed.sh("echo docker >/run/watched; systemctl daemon-reload; systemctl start woodward@t");
    assert!(!bed.sh(ORDER).contains("docker"));

    bed.sh("systemctl start docker");
    bed.wait(&format!("{ORDER} | grep -x docker.service && [ -e /run/up ]"));
    let writer = bed.pid("t/writer");
    bed.sh("systemctl stop docker");
    bed.wait(&format!("! {ORDER} | grep -x docker.service"));
    bed.sh("systemctl start docker");
    bed.wait(&format!("{ORDER} | grep -x docker.service"));
    assert_eq!(bed.pid("t/writer"), writer);

    assert_eq!(shut_down(&bed, "docker.service", "cat /run/seen"), "active");
}

#[test]
fn run_detached_warns_that_a_shutdown_ignores_the_order_unless_a_unit_runs_it() {
    let bed = Systemd::up(&two_service_tree(), unchanged);
    let run = "woodward run -d /etc/woodward/trees/t.toml";
    assert!(bed.sh(&format!("{run} 2>&1 && woodward shutdown")).contains("a shutdown of the host"));

    service(
        &bed,
        "own",
        &format!("Type=forking\nExecStart=/usr/bin/{run}\nExecStop=/usr/bin/woodward shutdown"),
    );
    bed.sh("systemctl daemon-reload; systemctl start own");
    let journal = bed.journal_of("own");
    assert!(journal.contains("everything is up") && !journal.contains("warning"), "{journal}");
}

#[test]
fn a_user_is_warned_about_a_stop_timeout_that_the_host_does_not_allow() {
    let bed = with_a_user();
    let write = |timeout: &str| {
        let tree = format!(
            "id = \"s\"\n[[child]]\nid = \"db\"\ncommand = \"sleep 1000\"\nshutdown = \"{timeout}\""
        );
        bed.sh(&format!("echo '{tree}' >/home/ana/s.toml"));
    };
    let enable = format!("{CRON} woodward enable /home/ana/s.toml 2>&1");
    let warning = "s may take 5m to stop, but a shutdown of the host kills it after 2m";
    bed.sh("loginctl enable-linger ana");
    bed.wait("su - ana -c 'systemctl --user is-active default.target'");

    write("1m");
    assert!(!bed.sh(&enable).contains("to stop"));
    bed.sh("su - ana -c 'systemctl --user start woodward@s'");

    write("5m");
    assert!(bed.sh(&enable).contains(warning));
    bed.sh("su - ana -c 'systemctl --user reload woodward@s'");
    bed.wait(&format!("journalctl -o cat | grep '{warning}'"));
}
