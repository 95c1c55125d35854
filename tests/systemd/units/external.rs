//! Tests external children as native units, under a real systemd.

use super::bed::Bed;

/// Starts a tree in which `app` restarts with the external child `db`, and in which a single
/// counted restart is too many.
fn start(keys: &str) -> Bed {
    let tree = format!(
        "id = \"t\"\nstrategy = \"rest_for_one\"\nintensity = 0\n[[child]]\nid = \"db\"\nkind = \"external\"\n{keys}\n\
         [[child]]\nid = \"app\"\ncommand = [\"sh\", \"-c\", \"echo >>/run/starts; exec sleep infinity\"]\n"
    );
    let rendering = super::render(&super::plan("t", &tree));
    let units: Vec<_> =
        rendering.units.iter().map(|unit| (unit.name.clone(), unit.to_string())).collect();
    let mut bed = Bed::up();
    bed.load(&units);
    bed.sh_unchecked("systemctl start t.service");
    bed
}

const WAITS: &str =
    "systemctl show -P StatusText t-db | grep -q 'not ready yet' && ! systemctl -q is-active t-app";

fn wait_for_start(bed: &mut Bed, number: u32) {
    bed.wait(&format!("systemctl -q is-active t-app && [ $(wc -l </run/starts) = {number} ]"));
}

#[test]
fn dependents_follow_an_external_child_and_its_restarts_are_not_counted() {
    let mut bed = start(
        "ready.exec = \"test -e /run/db\"\nhealth = { every = \"200ms\", timeout = \"1m\", misses = 1 }",
    );
    for round in 1..=2 {
        bed.wait(WAITS);
        bed.sh("touch /run/db");
        wait_for_start(&mut bed, round);
        bed.sh("rm /run/db");
    }
    bed.wait(WAITS);
    bed.sh("systemctl stop t.service");
    bed.wait("[ $(systemctl is-active t-db) = inactive ]");
}

#[test]
fn an_external_file_only_has_to_exist() {
    let mut bed = start("ready.file = \"/etc/passwd\"");
    wait_for_start(&mut bed, 1);
}

#[test]
fn dependents_follow_a_device_and_restart_once_after_a_replug() {
    let mut bed = start("ready.device = \"/run/port\"");
    bed.wait(WAITS);
    bed.sh("ln -s /dev/null /run/port");
    wait_for_start(&mut bed, 1);
    bed.sh("rm /run/port; ln -s /dev/null /run/port");
    wait_for_start(&mut bed, 2);
    bed.sh("rm /run/port");
    bed.wait(WAITS);
}

/// An archiver with `optional_after` on a large group in which `blue` waits for an unplugged
/// adapter, and a viewer with `optional_after` on a one-shot and on an absent external child.
const CAMERAS: &str = "id = 't'\norder = 'dependencies'
    [[child]]\nid = 'cameras'\norder = 'dependencies'
    [[child.child]]\nid = 'adapter'\nkind = 'external'\nready.device = '/run/port'
    [[child.child]]\nid = 'blue'\nafter = ['adapter']\ncommand = 'sleep infinity'
    [[child.child]]\nid = 'red${n}'\neach.n = 7\ncommand = 'sleep infinity'
    [[child]]\nid = 'archiver'\noptional_after = ['cameras']\ncommand = 'sleep infinity'
    [[child]]\nid = 'db'\nkind = 'external'\nready.file = '/run/db'
    [[child]]\nid = 'setup'\nkind = 'oneshot'\ncommand = 'true'
    [[child]]\nid = 'viewer'\noptional_after = ['db', 'setup']\ncommand = 'sleep infinity'
    [[child]]\nid = 'cache'\nafter = ['db']\ncommand = 'sleep infinity'
    [[child]]\nid = 'web'\nafter = ['db']\noptional_after = ['cache']\ncommand = 'sleep infinity'";

#[test]
fn optional_after_does_not_wait_for_an_absent_external_child() {
    // In `auto` mode, the cameras have a supervised unit.
    for flag in ["--mode=native", "--mode=auto", "--plain"] {
        let mut bed = Bed::up();
        bed.write(&[("t.toml".to_owned(), CAMERAS.to_owned())], "/srv");
        let report =
            bed.sh(&format!("woodward units generate /srv/t.toml {flag} -o /run/systemd/system"));
        assert!(report.contains("optional-unordered: `optional_after`"), "{report}");
        assert!(!report.contains("t: supervised"), "{report}");

        bed.sh("systemctl daemon-reload; systemctl start --no-block t.target");
        bed.wait("systemctl -q is-active t-archiver && systemctl -q is-active t-viewer");

        let mut is_after = |later: &str, earlier: &str| {
            bed.sh(&format!("systemctl show -P After {later}")).contains(earlier)
        };
        assert!(
            is_after("t-viewer", "t-setup.service") && is_after("t-web", "t-cache.service"),
            "{flag}"
        );
        assert_eq!(
            is_after("t-archiver", "t-cameras-red6.service"),
            flag != "--mode=auto",
            "{flag}"
        );
    }
}

#[test]
fn a_unit_that_has_never_started_waits_no_longer_than_its_dependency() {
    let keys = "[[child]]\nid = 'db'\nkind = 'external'\nready.file = '/run/db'
                [[child]]\nid = 'app'\ncommand = 'sleep infinity'";
    let mut bed = Bed::with_tree("", keys, "--mode native");
    bed.sh("systemctl start --no-block t.service");
    bed.wait(WAITS);

    let rows: Vec<serde_json::Value> =
        serde_json::from_str(&bed.sh_unchecked("woodward status --json"))
            .expect("the status is JSON");
    let [db, app] =
        ["t/db", "t/app"].map(|path| rows.iter().find(|row| row["path"] == path).expect(path));
    assert_eq!((&app["state"], &app["since"]), (&"waiting".into(), &db["since"]));
}
