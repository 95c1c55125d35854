//! The keeper is killed again and again while its services crash.

use std::collections::HashMap;

use super::keeper_death::{kill_keeper, stable_tree};
use crate::support::bed::Bed;

/// The number of kills, unless `WOODWARD_ROUNDS` is set.
const ROUNDS: u64 = 20;

/// Returns a tree with two stable services and `count` services that crash constantly. Each of
/// those logs its starts, and reports if its previous process is still alive.
pub fn crash_looping_tree(count: usize) -> String {
    let mut tree = stable_tree(&["a", "b"]);
    for n in 0..count {
        let script = format!(
            "exec 9> lock{n}; flock -n 9 || echo {n} $WOODWARD_GENERATION >> doubled; \
             echo {n} $WOODWARD_GENERATION $$ >> starts; sleep 0.0{n}; exit 1"
        );
        tree += &format!(
            "[[child]]\nid = \"r{n}\"\ncommand = [\"sh\", \"-c\", {script:?}]\nbackoff = false\n"
        );
    }
    tree
}

/// Returns the evidence of duplicated or lost services in a [`crash_looping_tree`], or an empty
/// string if there is none.
pub fn duplicated_or_lost(bed: &Bed) -> String {
    let mut wrong = bed.read("doubled");
    let log = bed.read("log");
    if log.lines().count() != 2 {
        wrong += &format!("steady ones were started again: {log}");
    }
    let mut seen: HashMap<String, u32> = HashMap::new();
    // The last line may still be incomplete.
    for line in bed.read("starts").split_inclusive('\n').filter(|line| line.ends_with('\n')) {
        let start = line.rsplit_once(' ').expect("three words").0;
        *seen.entry(start.to_owned()).or_default() += 1;
    }
    let twice =
        seen.iter().filter(|(_, count)| **count > 1).map(|(start, _)| format!("{start} twice\n"));
    wrong + &twice.collect::<String>()
}

#[test]
fn killing_the_keeper_at_random_never_loses_or_duplicates_a_service() {
    let mut bed = Bed::started(&crash_looping_tree(8));
    bed.wait("the steady ones", |bed| ["t/a", "t/b"].iter().all(|path| bed.state(path) == "up"));
    let before = ["t/a", "t/b"].map(|path| (bed.pid(path), bed.generation(path)));
    let mut chance = 0x2545_f491_4f6c_dd1d_u64;
    let rounds =
        std::env::var("WOODWARD_ROUNDS").ok().and_then(|text| text.parse().ok()).unwrap_or(ROUNDS);
    for round in 0..rounds {
        chance =
            chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let starts = bed.read("starts").lines().count();
        // The services determine the moment of the kill, which comes after this many further
        // starts.
        let more = (chance >> 33) as usize % 12;
        bed.wait("starts", |bed| bed.read("starts").lines().count() >= starts + more);
        kill_keeper(&mut bed, round % 2 == 0);
        let file = bed.path().join("tree.toml");
        bed.run(&[file.as_os_str()]);
        if round % 4 != 3 {
            bed.wait("an answer", |bed| bed.client(&["status", "--json"]).status.success());
        }
    }
    bed.wait("an answer", |bed| bed.client(&["status", "--json"]).status.success());
    let starts = bed.read("starts").lines().count();
    bed.wait("everything to go on", |bed| bed.read("starts").lines().count() > starts + 50);
    assert_eq!(
        ["t/a", "t/b"].map(|path| (bed.pid(path), bed.generation(path))),
        before,
        "{}",
        bed.output()
    );
    assert_eq!(duplicated_or_lost(&bed), "");
    bed.stop();
}
