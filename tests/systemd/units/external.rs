//! Tests external children as native units, under a real systemd.

use super::bed::Bed;

/// Starts a tree in which `app` restarts with the external child `db`, and in which a single counted restart is too many.
fn start(keys: &str) -> Bed {
    let tree = format!(
        "id = \"t\"\nstrategy = \"rest_for_one\"\nintensity = 0\n[[child]]\nid = \"db\"\nkind = \"external\"\n{keys}\n\
         [[child]]\nid = \"app\"\ncommand = [\"sh\", \"-c\", \"echo >>/run/starts; exec sleep infinity\"]\n"
    );
    let rendering = super::render(&super::plan("t", &tree));
    let units: Vec<_> = rendering.units.iter().map(|unit| (unit.name.clone(), unit.to_string())).collect();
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
