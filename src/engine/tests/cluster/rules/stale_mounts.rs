//! Tests of mounts that were there while another node ran the group.

use crate::play::*;
use std::collections::BTreeMap;
use woodward_engine::cluster::{Check, DiskReport, OwnMount, Request};

const STALE: &str = "/srv is mounted on h2, and that mount is stale";

/// Two hosts whose daemons keep reporting their mounts and the UUIDs of their disks.
struct Site {
    world: World,
    /// The identity of each host's mount, and whether it is writable.
    mounts: BTreeMap<&'static str, (&'static str, bool)>,
    uuids: [&'static str; 2],
}

impl Site {
    /// Starts the group on h1.
    fn new(uuids: [&'static str; 2]) -> Site {
        let mut site = Site {
            world: World::new("h1 h2", &[group("db", "h1 h2")]),
            mounts: BTreeMap::new(),
            uuids,
        };
        site.run(5000);
        assert_eq!(site.world.runs_on("db"), Some("h1"));
        site
    }

    /// Lets h2 mount the shared disk beside h1.
    fn with_stale_mount() -> Site {
        let mut site = Site::new(["a", "a"]);
        site.mount("h2", "first", true);
        site
    }

    fn report(&mut self, node: &str, uuid: &str) {
        let (group, mount) = (name("db"), self.mounts.get(node));
        let epoch = self
            .world
            .view(node)
            .register
            .owner(&group)
            .map(|(epoch, _)| epoch)
            .unwrap_or_default();
        let own = mount.map(|(identity, is_writable)| {
            OwnMount::new(name("/srv"), name(identity), *is_writable)
        });

        let cluster = &mut self.world.node(node).cluster;
        cluster.set_versions(vec![
            Check::ProbedUuid { group: "db", point: "/srv", epoch, uuid }.entry(),
        ]);
        cluster.report_mounts(&group, Vec::from_iter(own));
        cluster.report_disk(&group, Some(DiskReport::new(epoch, mount.map(|_| "/srv".to_owned()))));
    }

    fn run(&mut self, millis: u64) {
        for _ in 0..millis / 100 {
            for (node, uuid) in ["h1", "h2"].into_iter().zip(self.uuids) {
                if !self.world.node(node).frozen {
                    self.report(node, uuid);
                }
            }
            self.world.run(100);
        }
    }

    fn mount(&mut self, node: &'static str, identity: &'static str, is_writable: bool) {
        self.mounts.insert(node, (identity, is_writable));
        self.run(1000);
    }

    fn stop(&mut self) {
        self.world
            .request("h1", Request::Stop { group: name("db"), order: by_ana() })
            .expect("it is stored");
        self.run(1000);
    }

    /// Starts the group, and returns where it runs in the end.
    fn start(&mut self) -> Option<&str> {
        self.world.request("h1", Request::Start { group: name("db") }).expect("it is stored");
        self.settle()
    }

    fn settle(&mut self) -> Option<&str> {
        self.run(15_000);
        self.world.runs_on("db")
    }

    /// Replaces a daemon by one that joins again, with what the earlier one has stored.
    fn restart(&mut self, node: &str) {
        let histories = self.world.node(node).cluster.mount_histories();
        let stored: Vec<_> =
            histories.map(|(_, point, history)| (point.clone(), history.clone())).collect();

        self.world.boot(node, &[group("db", "h1 h2")]);
        for (point, history) in stored {
            self.world.node(node).cluster.resume_mount_history(&name("db"), point, history);
        }
    }

    fn wait(&self, node: &str) -> Option<String> {
        self.world.view(node).disk_wait(&group("db", "h1 h2"))
    }
}

#[test]
fn a_group_waits_for_a_stale_mount_and_starts_when_it_has_gone() {
    for is_powered_off in [false, true] {
        let mut site = Site::with_stale_mount();
        site.stop();
        assert_eq!(site.start(), None);
        assert_eq!(
            [site.wait("h1"), site.wait("h2")],
            [STALE, STALE].map(|it| Some(it.to_owned()))
        );

        if is_powered_off {
            site.world.kill("h2");
        } else {
            site.mounts.clear();
        }
        assert_eq!(site.settle(), Some("h1"));
    }
}

#[test]
fn neither_a_takeover_nor_an_outage_nor_a_new_daemon_lets_a_group_run_on_a_stale_mount() {
    let mut site = Site::with_stale_mount();
    for is_partitioned in [true, false] {
        site.world.nodes.values_mut().for_each(|node| node.partitioned = is_partitioned);
        assert_eq!(site.settle(), None);
    }
    site.world.kill("h1");
    assert_eq!(site.settle(), None);
    site.restart("h2");
    assert_eq!(site.settle(), None);

    // The disk is unmounted and mounted again between two reports.
    site.mount("h2", "second", true);
    assert_eq!(site.settle(), Some("h2"));
}

#[test]
fn a_stale_node_refuses_an_assignment_by_an_earlier_release_and_can_be_stopped() {
    let mut site = Site::with_stale_mount();
    site.stop();
    site.world.force_owner("db", "h2");
    assert_eq!(site.settle(), None);
    assert_eq!(site.wait("h1").as_deref(), Some(STALE));

    site.stop();
    assert_eq!(site.world.owner("db").0, None);
}

#[test]
fn a_mount_is_stale_if_the_group_ran_while_its_node_was_away() {
    let mut site = Site::new(["a", "a"]);
    site.stop();
    site.mount("h2", "for a backup", true);

    site.world.kill("h2");
    assert_eq!(site.start(), Some("h1"));
    site.stop();
    site.restart("h2");
    site.run(10_000);
    assert_eq!(site.start(), None);
}

#[test]
fn a_forgotten_mount_and_the_mount_of_the_last_owner_are_fresh() {
    let mut site = Site::new(["a", "a"]);
    site.stop();
    site.mount("h2", "for a backup", true);
    assert_eq!(site.start(), Some("h2"));

    site.stop();
    site.restart("h2");
    site.run(10_000);
    assert_eq!(site.start(), Some("h2"));
}

#[test]
fn a_mount_beside_a_dead_owner_is_fresh_even_when_that_node_returns() {
    let mut site = Site::new(["a", "a"]);
    let maintain = |on| Request::Maintain { on, order: by_ana() };
    site.world.request("h2", maintain(true)).expect("it is stored");
    site.world.kill("h1");
    site.run(10_000);
    site.mount("h2", "for a rescue", true);

    site.restart("h1");
    site.run(10_000);
    site.restart("h2");
    site.run(10_000);
    site.world.request("h2", maintain(false)).expect("it is stored");
    assert_eq!(site.settle(), Some("h2"));
}

#[test]
fn a_standby_takes_over_with_a_read_only_mount_or_another_or_unknown_disk() {
    for (uuids, is_writable) in
        [(["a", "a"], false), (["a", "b"], true), (["a", ""], true), (["", "a"], true)]
    {
        let mut site = Site::new(uuids);
        site.mount("h2", "first", is_writable);
        site.world.kill("h1");
        assert_eq!(site.settle(), Some("h2"), "{uuids:?}");
    }
}

#[test]
fn a_remount_does_not_refresh_the_cache() {
    for is_writable in [true, false] {
        let mut site = Site::new(["a", "a"]);
        site.mount("h2", "first", is_writable);
        site.stop();
        site.mount("h2", "first", !is_writable);
        assert_eq!(site.start(), None);
    }
}

#[test]
fn a_closed_disk_stays_stale_but_a_clone_with_a_new_uuid_does_not() {
    let mut site = Site::with_stale_mount();
    site.stop();
    site.uuids = ["", "a"];
    assert_eq!(site.start(), None);

    site.uuids = ["b", "a"];
    assert_eq!(site.settle(), Some("h1"));
}
