//! Tests the verdict for a pair `a` and `b` with three etcd members, in which `a` runs the group
//! `g`.

use std::collections::BTreeSet;
use std::time::Duration;

use woodward_engine::Time;
use woodward_engine::cluster::group::Failback;
use woodward_engine::cluster::register::{Member, Order, Owner, Why};
use woodward_engine::cluster::release::Release;
use woodward_engine::cluster::{Fact, Key, Term, Timing, Value};

use super::self_check::{GroupCheck, SelfCheck, TrackRecord};
use super::*;
use crate::alert::monitor::finding::Finding;
use crate::cluster::problems::ClusterProblems;
use crate::cluster::store::etcd::inventory::Usage;

const ALIVE: HeartbeatStatus = HeartbeatStatus::Fresh { at: Time(0) };

struct Site {
    view: View,
    etcd: EtcdState,
}

/// Returns the checks of a node that lacks nothing, and hosts this etcd member.
fn fit(hosted: u64) -> SelfCheck {
    let members = Some([BTreeSet::from([hosted]), BTreeSet::from([1, 2, 3])]);
    SelfCheck { groups: lacking("", None), members, ..SelfCheck::default() }
}

fn lacking(what: &str, usage: Option<&str>) -> BTreeMap<Name, GroupCheck> {
    let check = GroupCheck {
        lacks: Some(what.to_owned()),
        usage: usage.map(str::to_owned),
        ..GroupCheck::default()
    };
    BTreeMap::from([("g".into(), check)])
}

impl Site {
    fn new() -> Site {
        let group = Group {
            name: "g".into(),
            nodes: vec!["a".into(), "b".into()],
            failback: Failback::Manual,
            fencing: Fencing::Required,
            with: Vec::new(),
            apart: Vec::new(),
            failure_timeout: Duration::ZERO,
            start_within: None,
            prepares: false,
            priority: 0,
        };
        let view = View {
            register: Register::default(),
            me: "a".into(),
            now: Time(1),
            groups: vec![group],
            active: Vec::new(),
            term: Some((Term(1), Time(1))),
            absence: None,
            fences: Vec::new(),
            pause: None,
            seen: vec![("a".into(), ALIVE), ("b".into(), ALIVE)],
        };

        let voters =
            [1, 2, 3].map(|id| Voter { id, name: format!("m{id}"), ..Voter::default() }).into();
        let etcd = EtcdState {
            inventory: Some(Arc::new(Inventory { voters, ..Inventory::default() })),
            contact: Contact { working: BTreeSet::from([1, 2, 3]), ..Contact::default() },
            is_cut_off: false,
        };

        let site =
            Site { view, etcd }.publishing("a", fit(1).entries()).publishing("b", fit(2).entries());
        site.assigned(None, Why::First)
    }

    fn with(mut self, key: Key, value: Value) -> Site {
        self.view.register.revision += 1;
        self.view.register.entries.insert(key, (self.view.register.revision, value));
        self
    }

    fn assigned(self, from: Option<&str>, why: Why) -> Site {
        let owner = Owner {
            node: Some("a".into()),
            from: from.map(Name::from),
            why,
            by: "a".into(),
            since: 0,
        };
        self.with(Key::Owner("g".into()), Value::Owner(owner))
    }

    fn publishing(self, node: &str, versions: Vec<(Name, Name)>) -> Site {
        let member = Member {
            term: Term(1),
            fenced: None,
            timing: Timing::NORMAL,
            groups: vec!["g".into()],
            apart: Vec::new(),
            versions,
            lost_links: None,
            since: 0,
        };
        self.with(Key::Epoch(node.into()), Value::Epoch(member))
    }

    fn standby(self, check: SelfCheck) -> Site {
        self.publishing("b", check.entries())
    }

    fn seeing(mut self, standby: HeartbeatStatus) -> Site {
        self.view.seen[1].1 = standby;
        self
    }

    fn without_member(mut self, id: u64) -> Site {
        self.etcd.contact.working.remove(&id);
        self.etcd.contact.failing.insert(id);
        self
    }

    fn inventory(mut self, change: impl FnOnce(&mut Inventory)) -> Site {
        change(Arc::make_mut(self.etcd.inventory.as_mut().unwrap()));
        self
    }

    fn verdict(&self) -> String {
        let survival = Evidence { view: &self.view, etcd: &self.etcd }.assess()[0].survival();
        format!("{:?}: {}", survival.verdict, survival.reason)
    }

    fn show_to(&self, problems: &mut ClusterProblems) {
        problems.set_view(Arc::new(self.view.clone()), Arc::default());
        problems.assess(self.etcd.clone());
    }

    fn alerts(&self) -> String {
        let mut problems = ClusterProblems::new(self.view.me.clone());
        self.show_to(&mut problems);
        alerts(&problems)
    }
}

/// Returns the faults that this node would announce, each with the seconds after which it does.
fn alerts(problems: &ClusterProblems) -> String {
    let faults = problems.survey().faults;
    let own = faults.iter().filter(|fault| !fault.cluster.as_ref().unwrap().is_delegated);
    let describe =
        |fault: &Finding| format!("{} {}", fault.kind, fault.opens_after.unwrap() / 1000);

    own.map(describe).collect::<Vec<_>>().join(", ")
}

#[test]
fn each_obstacle_decides_the_verdict_and_has_one_alert() {
    let site = Site::new;
    let order = || Value::Order(Order::default());
    let groups = lacking("the program p is missing", None);
    let fence_faults = BTreeMap::from([("a".into(), "no route".to_owned())]);
    let usage = Usage { member: "m".to_owned(), size: 900, quota: 1024 };
    let only_first = Some([BTreeSet::new(), BTreeSet::from([1])]);

    for (site, verdict, alerts) in [
        (site(), "Yes: b would take over", ""),
        (site().seeing(HeartbeatStatus::Fenced).without_member(2), "No: b is dead", "node_dead 15"),
        (site().without_member(1), "Yes: b would take over", "failover_unavailable 60"),
        (
            site().without_member(3),
            "No: the etcd member m3 is unreachable, so etcd would lose its quorum, with 1 of 3 members left",
            "failover_unavailable 900",
        ),
        (
            site().inventory(|etcd| etcd.voters.truncate(2)),
            "No: etcd would lose its quorum, with 1 of 2 members left",
            "failover_unavailable 60",
        ),
        (
            site().standby(SelfCheck { members: only_first, ..fit(2) }),
            "No: b can use none of the etcd members that would remain",
            "failover_unavailable 60",
        ),
        (
            site().standby(SelfCheck { groups, ..fit(2) }),
            "No: b cannot start g: the program p is missing",
            "failover_unavailable 15",
        ),
        (
            site().standby(SelfCheck { fence_faults, ..fit(2) }),
            "No: b cannot fence a: no route",
            "failover_unavailable 15",
        ),
        (
            site().standby(SelfCheck { certificate: Some("c expired".to_owned()), ..fit(2) }),
            "No: c expired, and b needs it for etcd",
            "failover_unavailable 3",
        ),
        (
            site().inventory(|etcd| etcd.usage.push(usage)),
            "No: etcd is nearly full: m uses 87 % of its quota of 1K",
            "failover_unavailable 3",
        ),
        (
            site().standby(SelfCheck::default()),
            "Unknown: b has not finished its checks",
            "failover_unavailable 900",
        ),
        (
            site()
                .publishing("a", SelfCheck { groups: lacking("", Some("{}")), ..fit(1) }.entries()),
            "Unknown: b has not finished its checks",
            "failover_unavailable 900",
        ),
        (
            site()
                .publishing("a", SelfCheck { groups: lacking("", Some("{}")), ..fit(1) }.entries())
                .publishing(
                    "b",
                    fit(2)
                        .entries()
                        .into_iter()
                        .filter(|(name, _)| !name.contains("basis"))
                        .collect(),
                ),
            "Unknown: b runs an older woodward, which does not make all checks",
            "failover_unavailable 900",
        ),
        (
            site().publishing("b", Vec::new()),
            "Unknown: b runs an older woodward, which does not make all checks",
            "failover_unavailable 900",
        ),
        (
            site().seeing(HeartbeatStatus::Absent).without_member(2),
            "No: b is not in the cluster",
            "failover_unavailable 900",
        ),
        (
            site()
                .with(Key::Drained("b".into()), order())
                .seeing(HeartbeatStatus::Fenced)
                .without_member(2),
            "No: b is drained",
            "failover_unavailable 86400",
        ),
        (
            site().with(Key::Maintenance, order()).without_member(3),
            "No: maintenance mode is on",
            "failover_unavailable 86400",
        ),
    ] {
        assert_eq!((site.verdict().as_str(), site.alerts().as_str()), (verdict, alerts));
    }
}

#[test]
fn a_release_that_has_failed_or_is_being_deployed_is_not_to_be_spread() {
    let versions = |hosted: u64, number: u64, record: TrackRecord| {
        let mut release = Release::default();
        (release.files, release.deployed) = (number, number);
        fit(hosted)
            .entries()
            .into_iter()
            .chain([release.entry("g")])
            .chain(record.entries("g"))
            .collect()
    };
    let fine = TrackRecord::default();
    let failed = TrackRecord { has_failed: true, ..fine };
    let deploying = TrackRecord { is_deploying: true, ..fine };

    for (a, b, advice, alerts) in [
        ((2, fine), (1, fine), "apply FILE -H b", "node_outdated 15"),
        ((2, fine), (1, failed), "apply FILE -H b", "node_outdated 15"),
        ((1, fine), (2, fine), "apply FILE -H a", "node_outdated 60"),
        ((2, failed), (1, fine), "rollback g -H a", "node_outdated 15"),
        ((1, fine), (2, failed), "rollback g -H b", "node_outdated 15"),
        ((2, deploying), (1, fine), "Wait for the deploy", ""),
    ] {
        let site = Site::new()
            .publishing("a", versions(1, a.0, a.1))
            .publishing("b", versions(2, b.0, b.1));
        let survival = Evidence { view: &site.view, etcd: &site.etcd }.assess()[0].survival();
        assert!(survival.advice.as_ref().unwrap().contains(advice), "{survival:?}");
        assert_eq!(site.alerts(), alerts);

        let mut problems = ClusterProblems::new("a".into());
        site.show_to(&mut problems);
        for fault in problems.survey().faults {
            assert!(fault.advice.as_ref().unwrap().text.contains(advice), "{fault:?}");
        }
    }
}

#[test]
fn a_fault_is_announced_by_one_node_and_a_death_once() {
    let mut on_standby = Site::new().without_member(3);
    on_standby.view.me = "b".into();
    assert_eq!(on_standby.alerts(), "");

    let taken_over = Site::new().assigned(Some("b"), Why::Dead { silent: 3000, fenced: None });
    let taken_over = taken_over.seeing(HeartbeatStatus::Fenced).without_member(2);
    assert_eq!(
        (taken_over.verdict().as_str(), taken_over.alerts().as_str()),
        ("No: b is dead", "")
    );

    // The node has come back since, so this is another death.
    assert_eq!(taken_over.standby(fit(2)).alerts(), "node_dead 15");
}

#[test]
fn an_isolated_owner_sends_one_warning_and_waits_with_the_critical_alert() {
    for (is_isolated, expected) in
        [(true, "group_broken 300"), (false, "group_broken 10, store_away 5")]
    {
        let mut site = Site::new();
        let mut problems = ClusterProblems::new("a".into());
        site.show_to(&mut problems);

        problems.read(&Fact::StoreAway { left: 0 });
        let lost = Fact::TermOver { term: Term(1), groups: vec!["g".into()], why: String::new() };
        assert!(problems.read(&lost).is_some());

        site.view.term = None;
        site.etcd.is_cut_off = true;
        site.etcd.contact.is_isolated = is_isolated;
        site.show_to(&mut problems);
        assert_eq!(alerts(&problems), expected);

        // The network is back, but the node has not rejoined yet.
        site.etcd.contact.is_isolated = false;
        site.show_to(&mut problems);
        assert_eq!(alerts(&problems), expected);
    }
}
