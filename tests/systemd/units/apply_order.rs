//! Tests the order of `units apply`: in fixed trees, and in random trees beside `woodward apply`.

use std::fs;

use super::bed::Bed;
use super::env_number;
use crate::support::random::Random;

/// The program of every child. Its arguments are its path, its release and its kind. It writes
/// `+ID` to the trace of its tree when it is ready, and `-ID` when it stops.
const PROGRAM: &str = r#"trace=/run/trace-${1%%/*} id=${1##*/}
[ ! -e /run/broken-$id-$2 ] || exit 1
[ $3 = oneshot ] && { echo +$id >>$trace; exit; }
trap 'echo -$id >>$trace; exit' TERM
sleep 0.2; echo +$id >>$trace; echo ready
sleep infinity & wait
"#;

fn boot() -> Bed {
    let mut bed = Bed::up();
    bed.write(&[("program".to_owned(), PROGRAM.to_owned())], "/opt");
    bed
}

fn service(release: &str) -> String {
    format!("command = 'sh /opt/program ${{path}} {release} service'\nready.log = 'ready'\n")
}

fn oneshot(release: &str) -> String {
    format!("command = 'sh /opt/program ${{path}} {release} oneshot'\nkind = 'oneshot'\n")
}

/// Installs and starts a tree in which `restore` is after a group with a pool of two IOCs, and
/// `web` is after `restore`. The variable `release` changes all of them.
fn site(ioc_keys: &str, restore_keys: &str, more: &str) -> Bed {
    let (service, oneshot) = (service("${release}"), oneshot("${release}"));
    let tree = format!(
        "id = 't'\norder = 'dependencies'\nvars.release = '1'\n\
         [[child]]\nid = 'restore'\n{oneshot}{restore_keys}\n\
         [[child]]\nid = 'web'\nafter = ['restore']\n{service}\
         [[child]]\nid = 'iocs'\n[[child.child]]\nid = 'p${{n}}'\neach.n = 2\n{service}{ioc_keys}\n{more}"
    );

    let mut bed = boot();
    fs::write(bed.path().join("t.toml"), tree).expect("the tree can be written");
    bed.sh("woodward units install /proof/t.toml --now");
    bed
}

/// Runs a script, and returns the events of the tree `t` during it.
fn trace_of(bed: &mut Bed, script: &str) -> String {
    bed.sh(&format!(": >/run/trace-t; {script}"));
    bed.sh("xargs </run/trace-t")
}

const AFTER_GROUP: &str = "after = ['iocs']";
const APPLY: &str = "woodward units apply /proof/t.toml --var release=2";
const IN_TURN: &str = "-p0 +p0 -p1 +p1 -web +restore +web";

#[test]
fn a_one_shot_runs_after_the_rolling_restart_of_a_group() {
    // A group of this size is represented by a target.
    let idle = "[[child.child]]\nid = 'idle${n}'\neach.n = 8\ncommand = 'sleep infinity'";
    let mut bed = site("", AFTER_GROUP, idle);
    bed.sh("systemctl -q is-active t-iocs.target");

    assert_eq!(bed.sh(&format!("{APPLY} --dry-run")).matches("in a later step").count(), 2);
    assert_eq!(trace_of(&mut bed, APPLY), IN_TURN);
}

#[test]
fn a_package_upgrade_runs_a_one_shot_after_the_rolling_restart() {
    let mut bed = site("", AFTER_GROUP, "");
    let upgrade = |release: u32| {
        format!(
            "woodward units package /srv/t/t.toml --deb -o /tmp/out{release} --package-version {release} --var release={release} &&
             dpkg --admindir=/run/dpkg -i --force-depends /tmp/out{release}/*.deb"
        )
    };
    bed.sh("woodward units remove t; rm -f /usr/sbin/policy-rc.d; mkdir /run/dpkg /srv/t; cp /proof/t.toml /srv/t");
    bed.sh(&upgrade(1));

    assert_eq!(trace_of(&mut bed, &upgrade(2)), IN_TURN);
}

#[test]
fn a_one_shot_runs_after_the_deploy_of_a_supervised_group() {
    let mut bed = site("stdin = 'open'", AFTER_GROUP, "");
    bed.sh("grep -q Mode=supervised /etc/systemd/system/t-iocs.service");

    assert_eq!(trace_of(&mut bed, APPLY), IN_TURN);
}

#[test]
fn a_one_shot_is_still_due_after_a_rolling_restart_has_failed() {
    let mut bed = site("", AFTER_GROUP, "");
    assert_eq!(trace_of(&mut bed, &format!("touch /run/broken-p1-2; ! {APPLY}")), "-p0 +p0 -p1");

    let trace = trace_of(&mut bed, "woodward units apply /proof/t.toml --var release=1");
    assert_eq!(trace, "+p1 -p0 +p0 +restore");
}

#[test]
fn a_one_shot_that_restarts_with_a_dependency_of_the_pool_runs_once_and_last() {
    let more = format!("[[child]]\nid = 'db'\n{}", service("${release}"));
    let mut bed = site("", "after = ['iocs', 'db']\nrestart_with = ['db']", &more);
    bed.sh("sed -i \"/^id = 'iocs'/a after = ['db']\" /proof/t.toml; woodward units apply /proof/t.toml");

    let trace = trace_of(&mut bed, APPLY);
    assert!(trace.ends_with("+restore +web") && trace.matches("restore").count() == 1, "{trace}");
}

#[test]
fn the_marks_of_other_units_neither_change_the_order_nor_get_lost() {
    let more = format!("[[child]]\nid = 'db'\n{}", service("${release}"));
    let mut bed = site("", "after = ['db']", &more);
    bed.sh("systemd-run -u a sleep 1000; systemctl set-property --runtime a Markers=+needs-restart
            systemd-run -u b sleep 1000; systemctl set-property --runtime b 'Markers=+needs-restart +needs-reload'");
    let others = "systemctl show -p InvocationID,Markers a b";
    let before = bed.sh(others);

    assert_eq!(trace_of(&mut bed, APPLY), "-web -db +db +restore +web -p0 +p0 -p1 +p1");
    assert_eq!(bed.sh(others), before);

    let failing = "#!/bin/sh\ncase $* in *--marked*) exit 1 ;; esac\nexec /bin/systemctl \"$@\"\n";
    bed.write(&[("systemctl".to_owned(), failing.to_owned())], "/opt/failing");
    bed.sh("chmod +x /opt/failing/systemctl");
    let output =
        bed.sh("! PATH=/opt/failing:$PATH woodward units apply /proof/t.toml --var release=3");
    assert!(output.contains("--marked"), "{output}");
    assert_eq!(bed.sh(others), before);
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    PoolInGroup,
    Pool,
    Oneshot,
    Service,
}

/// A child of the root, or a pool of two.
struct Child {
    id: String,
    kind: Kind,
    /// The positions of the children that it is `after`.
    after: Vec<usize>,
    release: u64,
}

impl Child {
    fn instances(&self) -> Vec<String> {
        match self.kind {
            Kind::PoolInGroup | Kind::Pool => {
                vec![format!("{}x0", self.id), format!("{}x1", self.id)]
            }
            Kind::Oneshot | Kind::Service => vec![self.id.clone()],
        }
    }

    fn text(&self, all: &[Child]) -> String {
        let names = |other: &Child| {
            if other.kind == Kind::Pool { other.instances() } else { vec![other.id.clone()] }
        };
        let after: Vec<String> = self.after.iter().flat_map(|&at| names(&all[at])).collect();

        let (id, release) = (&self.id, &self.release.to_string());
        let pool = format!("id = '{id}x${{n}}'\neach.n = 2\n{}", service(release));
        let keys = match self.kind {
            Kind::PoolInGroup => format!("id = '{id}'\n[[child.child]]\n{pool}"),
            Kind::Pool => pool,
            Kind::Oneshot => format!("id = '{id}'\n{}", oneshot(release)),
            Kind::Service => format!("id = '{id}'\n{}", service(release)),
        };
        format!("[[child]]\nafter = {after:?}\n{keys}")
    }
}

/// Returns children that begin with a pool, and a one-shot after it.
fn random_children(random: &mut Random) -> Vec<Child> {
    let mut children: Vec<Child> = Vec::new();
    for position in 0..5 {
        let kinds: &[Kind] = match position {
            0 => &[Kind::PoolInGroup, Kind::Pool],
            1 => &[Kind::Oneshot],
            _ => &[Kind::PoolInGroup, Kind::Pool, Kind::Oneshot, Kind::Service],
        };
        let kind = kinds[random.below(kinds.len())];

        let mut after = Vec::new();
        for (at, other) in children.iter().enumerate() {
            // `units apply` restarts a pool at once if a changed service names its instances.
            let can_name = kind == Kind::Oneshot || other.kind != Kind::Pool;
            if can_name && (position == 1 || random.chance(60)) {
                after.push(at);
            }
        }
        children.push(Child { id: format!("c{position}"), kind, after, release: 0 });
    }
    children
}

/// Checks the trace of an apply that has changed the children with this release. Only the orders
/// between a one-shot and a child in its `after`, or the reverse, are the same on both sides.
fn check_order(children: &[Child], release: u64, is_native: bool, trace: &str, tree: &str) {
    let events: Vec<&str> = trace.split(' ').collect();
    let position = |sign: char, name: &String| {
        let found = events.iter().position(|event| *event == format!("{sign}{name}"));
        found.unwrap_or_else(|| panic!("no {sign}{name} in {trace}\n{tree}"))
    };
    let starts =
        |child: &Child| Vec::from_iter(child.instances().iter().map(|name| position('+', name)));

    let changed: Vec<&Child> = children.iter().filter(|child| child.release == release).collect();
    let count: usize = changed.iter().map(|child| child.instances().len()).sum();
    assert_eq!(
        trace.matches('+').count(),
        count,
        "each changed child starts once: {trace}\n{tree}"
    );

    for child in changed {
        for other in
            child.after.iter().map(|&at| &children[at]).filter(|other| other.release == release)
        {
            let is_ordered = starts(other).iter().max() < starts(child).iter().min();
            let has_oneshot = child.kind == Kind::Oneshot || other.kind == Kind::Oneshot;
            assert!(
                is_ordered || !has_oneshot,
                "{} is before {}: {trace}\n{tree}",
                child.id,
                other.id
            );
        }

        if let [first, second] = &child.instances()[..]
            && (is_native || child.after.is_empty())
        {
            let is_in_turn = position('+', first) < position('-', second)
                || position('+', second) < position('-', first);
            assert!(is_in_turn, "all of {} is down: {trace}\n{tree}", child.id);
        }
    }
}

fn compare(seeds: std::ops::Range<u64>) {
    let mut bed = boot();
    for seed in seeds {
        for is_native in [true, false] {
            let mut random = Random::new(seed);
            let mut children = random_children(&mut random);
            let id = format!("{}{seed}", if is_native { "u" } else { "w" });
            let [start, apply, stop] = if is_native {
                ["units install FILE --mode native --now", "units apply FILE", "units remove FILE"]
            } else {
                ["run -d FILE", "apply FILE", "shutdown"]
            }
            .map(|command| {
                format!(
                    "woodward {} </dev/null",
                    command.replace("FILE", &format!("/proof/{id}.toml"))
                )
            });

            for release in 0..3 {
                // The first apply changes everything.
                for child in &mut children {
                    if release < 2 || random.chance(70) {
                        child.release = release;
                    }
                }
                let texts: String = children.iter().map(|child| child.text(&children)).collect();
                let tree = format!("id = '{id}'\norder = 'dependencies'\n{texts}");
                fs::write(bed.path().join(format!("{id}.toml")), &tree)
                    .expect("the tree can be written");

                bed.sh(&format!(
                    ": >/run/trace-{id}; {}",
                    if release == 0 { &start } else { &apply }
                ));
                if release > 0 {
                    let trace = bed.sh(&format!("xargs </run/trace-{id}"));
                    check_order(&children, release, is_native, &trace, &tree);
                }
            }
            bed.sh(&stop);
        }
    }
}

#[test]
fn random_applies_order_one_shots_and_pools_as_the_daemon_does() {
    let first = env_number("UNITS_SEED", 1);
    compare(first..first + env_number("UNITS_TREES", 2));
}
