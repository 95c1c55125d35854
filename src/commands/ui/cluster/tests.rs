use woodward_server::control::cluster::status::{MoveRequest, Probe};

use super::super::tests::samples::{NOW, degraded_cluster, node, part};
use super::*;

fn assert_fits_width(page: &str) {
    let wide: Vec<&str> = page.lines().filter(|line| width(line) > WIDTH).collect();
    assert!(wide.is_empty(), "{wide:#?}");
}

fn page(status: &ClusterStatus, style: Style) -> String {
    super::page(&status.clone().into(), style)
}

#[test]
fn status_shows_a_dead_node_and_a_group_that_cannot_run() {
    let page = page(&degraded_cluster(), Style::plain(true));
    assert_fits_width(&page);
    insta::assert_snapshot!(page, @r#"
    cluster woodward on gas02: degraded, 1 of 3 groups up
    lease: 2.3s left unless a heartbeat renews it (term 9)

    node                           last heartbeat   groups
    ! gas01           silent               4m ago   none
    ● gas02                                  here   acs
    - gas03                              0.1s ago   grid; drained by ana: "new
                                                    memory"
    etcd
    ! http://10.0.0.1:2379: cannot connect: no route to host
    ● http://10.0.0.2:2379, leader
    ● http://10.0.0.3:2379
    group             node                    for   why
    ● acs             gas02                    4m   its node was dead: no heartbeat
                                                    for 3s
    ~ grid            gas03                    2s   starting; moved by ana: "disk of
                                                    gas02"
    ! integral        -                       10m   no node is able to run it:
                                                    gas01: sends no heartbeats;
                                                    gas03: gave up there
        will not retry gas03 for 7m: broker: exit 1, 6 times in 10m

    why: woodward cluster why grid
    preview a failure: woodward cluster what-if kill gas02
    "#);
}

#[test]
fn a_cause_that_several_nodes_share_is_shown_once() {
    let mut status = degraded_cluster();
    let part = status.groups.last_mut().expect("the group that cannot run");
    let avoided = part.candidates.iter().find_map(|candidate| candidate.avoided.clone());
    for candidate in &mut part.candidates {
        candidate.avoided = avoided.clone();
    }

    let page = page(&status, Style::plain(true));
    assert_eq!(page.matches("broker:").count(), 1, "{page}");
    assert!(page.contains("will not retry gas01 for 7m or "), "{page}");
}

#[test]
fn status_of_a_healthy_cluster() {
    let mut status = degraded_cluster();
    status.nodes = vec![
        node("gas01", Seen::Alive, Some(220), &["acs"]),
        node("gas02", Seen::Alive, None, &[]),
    ];
    status.store.iter_mut().for_each(|member| member.fault = None);
    status.groups =
        vec![part("acs", Some("gas01"), 480, Some("active"), 273_600_000, "it had no owner")];
    let page = page(&status, Style::plain(false));
    assert_fits_width(&page);
    insta::assert_snapshot!(page, @r#"
    cluster woodward on gas02: running, 1 of 1 group up
    lease: 2.3s left unless a heartbeat renews it (term 9)

    node                           last heartbeat   groups
    * gas01                              0.2s ago   acs
    * gas02                                  here   none
    etcd
    * http://10.0.0.1:2379
    * http://10.0.0.2:2379, leader
    * http://10.0.0.3:2379
    group             node                    for   why
    * acs             gas01                 3d 4h   it had no owner

    why: woodward cluster why acs
    preview a failure: woodward cluster what-if kill gas01
    "#);
}

#[test]
fn status_shows_move_requests_probes_and_maintenance() {
    let mut status = degraded_cluster();
    status.maintenance = Some(Word { by: "ben".to_owned(), text: None });
    status.term = None;
    status.store.clear();
    let mut acs = part("acs", Some("gas02"), 512, Some("active"), 4000, "it gave up: web: exit 1");
    acs.wish = Some(MoveRequest {
        to: None,
        by: Word { by: "ana".to_owned(), text: Some("try".to_owned()) },
    });
    acs.probe = Some(Probe {
        node: "gas01".to_owned(),
        able: Some(false),
        why: Some("exit 1: no mirror".to_owned()),
    });
    let long = part(
        "a-group-with-a-very-long-name",
        Some("a-node-with-one-too.example.org"),
        3,
        None,
        100,
        "x",
    );
    assert_eq!(NOW - acs.since, 4000);
    status.groups = vec![acs, long];
    let page = page(&status, Style::plain(true));
    assert_fits_width(&page);
    insta::assert_snapshot!(page, @r#"
    cluster woodward on gas02: this node has no lease, 0 of 2 groups up
    maintenance by ben: automatic starts, moves and takeovers are suspended
    lease: none; this node joins as soon as etcd responds

    node                           last heartbeat   groups
    ! gas01           silent               4m ago   none
    ● gas02                                  here   acs
    - gas03                              0.1s ago   grid; drained by ana: "new
                                                    memory"
    group             node                    for   why
    ! acs             gas02                    4s   gas02 has no lease; it gave up:
                                                    web: exit 1; move to another
                                                    node requested by ana: "try";
                                                    gas01 cannot run it: exit 1: no
                                                    mirror
    ! a-group-with-a-very-long-name a-node-with-one-too.example.org 0s
                                                    x

    why: woodward cluster why acs
    preview a failure: woodward cluster what-if kill gas02
    "#);
}

#[test]
fn a_refused_login_is_not_reported_as_lost_quorum() {
    let mut status = degraded_cluster();
    (status.term, status.absence) = (None, Some(Away::NoStore));
    for fault in [
        "cannot log in as woodward: etcd reports: authentication failed, invalid user ID or password",
        "etcd reports: permission denied (its user needs read and write below /woodward/)",
        "etcd reports: user name is empty",
    ] {
        status.store.iter_mut().for_each(|member| member.fault = Some(fault.to_owned()));
        let page = page(&status, Style::plain(true));
        assert_fits_width(&page);
        assert!(page.starts_with("cluster woodward on gas02: etcd refuses this node, "), "{page}");
        assert!(page.contains("this node joins as soon as etcd accepts its login"), "{page}");
    }
}

#[test]
fn a_group_whose_tree_was_removed_everywhere_is_not_counted() {
    let mut status = degraded_cluster();
    status.nodes = vec![node("gas02", Seen::Alive, None, &["acs"])];
    let old = part(
        "old",
        None,
        530,
        None,
        600_000,
        "no node is able to run it: gas01: is not in the cluster",
    );
    status.groups =
        vec![old, part("acs", Some("gas02"), 480, Some("active"), 4000, "it had no owner")];
    let all_is_well = page(&status, Style::plain(true));
    assert!(
        all_is_well.starts_with("cluster woodward on gas02: running, 1 of 1 group up"),
        "{all_is_well}"
    );
    assert!(
        all_is_well.contains("\n- old ") && all_is_well.contains("no node has its tree"),
        "{all_is_well}"
    );
    assert!(all_is_well.contains("why: woodward cluster why acs"), "{all_is_well}");
    // The group counts as down again once a node has its tree.
    status.nodes[0].trees.push("old".to_owned());
    let degraded = page(&status, Style::plain(true));
    assert!(
        degraded.starts_with("cluster woodward on gas02: degraded, 1 of 2 groups up"),
        "{degraded}"
    );
}
