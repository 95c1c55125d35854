//! Pins the entries in which a node publishes its checks, because nodes of other releases read
//! them.

use woodward_engine::cluster::{Check, DiskReport, Epoch, Name, Published};

/// The name and the text of an entry in etcd.
type Stored = (&'static str, &'static str);

fn entries() -> Vec<((Name, Name), Stored)> {
    let (group, point) = ("db", "/srv/a b");
    let mounts =
        [("/a", "/a"), ("/b", "/mnt")].map(|(point, place)| (point.to_owned(), place.to_owned()));
    let report = &DiskReport::of_mounts(Epoch(7), &mounts);
    let none = &DiskReport::default();

    let checks = [
        (Check::Marker, ("check/", "")),
        (Check::Lacks { group, what: "a user" }, ("check/lacks/db", "a user")),
        (Check::Unmounted { group, point: "/u" }, ("check/unmounted/db", "/u")),
        (Check::Hung { group, point: "/h" }, ("check/hung/db", "/h")),
        (Check::Storage { group, what: "a mount" }, ("check/storage/db", "a mount")),
        (Check::StartsEmpty { group }, ("check/empty/db", "")),
        (Check::JobsLack { group, what: "a share" }, ("check/jobs/db", "a share")),
        (Check::Basis { group, digest: "1f" }, ("check/basis/db", "1f")),
        (Check::Usage { group, json: "{}" }, ("check/usage/db", "{}")),
        (Check::Deploying { group }, ("check/deploying/db", "")),
        (Check::ReleaseFailed { group }, ("check/failed/db", "")),
        (Check::Ran { group, at: 1700 }, ("check/ran/db", "1700")),
        (Check::FenceFault { node: "h2", why: "exit 1" }, ("check/fence/h2", "exit 1")),
        (Check::Hosted(&[]), ("check/etcd/hosted", "")),
        (Check::Reached(&[10, 255]), ("check/etcd/reached", "a ff")),
        (Check::Certificate("it expires"), ("check/certificate", "it expires")),
        (Check::Disks { group, report }, ("check/disk/db", "7 /a\t/a\n/b\t/mnt")),
        (Check::Disks { group: "web", report: none }, ("check/disk/web", "0 ")),
        (Check::DeclaredUuid { point, uuid: "AB-12" }, ("check/uuid//srv/a b", "AB-12")),
        (
            Check::ProbedUuid { group, point, epoch: Epoch(7), uuid: "cd" },
            ("check/probed/db/srv/a b", "7 cd"),
        ),
        (
            Check::ProbedUuid { group, point: "/c", epoch: Epoch(0), uuid: "" },
            ("check/probed/db/c", "0 "),
        ),
        (Check::Stale { group, point }, ("check/stale/db/srv/a b", "")),
    ];
    checks.map(|(check, stored)| (check.entry(), stored)).into()
}

#[test]
fn every_check_keeps_its_released_name_and_text() {
    for ((name, text), stored) in entries() {
        assert_eq!((&*name, &*text), stored);
    }
}

#[test]
fn every_stored_check_is_read_back_and_only_for_its_own_group() {
    let stored: Vec<(Name, Name)> =
        entries().iter().map(|(_, it)| (it.0.into(), it.1.into())).collect();
    let node = Published::among(&stored);
    let texts = |group| {
        let of_files =
            [node.lacks(group), node.unmounted(group), node.hung(group), node.storage(group)];
        (of_files, [node.jobs_lack(group), node.basis(group), node.usage(group)])
    };
    let flags = |group| {
        [node.starts_empty(group), node.is_deploying(group), node.has_release_failed(group)]
    };

    assert_eq!(
        texts("db"),
        (["a user", "/u", "/h", "a mount"].map(Some), ["a share", "1f", "{}"].map(Some))
    );
    assert_eq!((flags("db"), node.ran("db")), ([true; 3], Some(1700)));
    assert_eq!((texts("d"), flags("d"), node.ran("d")), (([None; 4], [None; 3]), [false; 3], None));

    assert!(node.exists() && !Published::among(&stored[1..]).exists());
    assert_eq!((node.fence_fault("h2"), node.certificate()), (Some("exit 1"), Some("it expires")));
    assert_eq!((node.hosted(), node.reached()), (Some(Vec::new()), Some(vec![10, 255])));

    assert_eq!(
        ["db", "web", "d"].map(|group| node.disk_epoch(group)),
        [Some(Epoch(7)), Some(Epoch(0)), None]
    );
    assert_eq!(Vec::from_iter(node.mounts("db")), [("/a", "/a"), ("/b", "/mnt")]);
    assert_eq!(node.mounts("web").count(), 0);
    assert_eq!(node.declared_uuid("/srv/a b"), Some("AB-12"));
    assert_eq!(node.probed_uuid("db", "/srv/a b"), Some((Epoch(7), "cd")));
    assert_eq!(node.probed_uuid("db", "/c"), Some((Epoch(0), "")));
    assert!(node.is_stale("db", "/srv/a b") && !node.is_stale("db", "/c"));
}
