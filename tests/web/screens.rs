//! Runs the scenarios in `tests/beds/web/screens.js`, each on a wide screen and on a phone.

use super::browser::run_on_screen;
use super::{Console, create_accounts};
use crate::support::bed::Bed;

const PRINTING: &str = r#"
id = "t"

[[child]]
id        = "old"
command   = ["sh", "-c", "seq -f 'old line %g' 100; exec sleep 1000"]
output    = { file = "${dir}/old.log", stamp = "time" }
ready.log = "line 100"
limit     = { intensity = 0, period = "10m" }
"#;

const SHOP: &str = r#"
id = "t"

[[child]]
id      = "db"
command = "sleep 1000"

[[child]]
id      = "web"
command = "sleep 1000"
"#;

const FAILING: &str = r#"
id = "t"

[[child]]
id      = "fragile"
command = "sleep 1000"
limit   = { intensity = 0, period = "10m" }

[[child]]
id      = "twice"
command = "sleep 1000"
limit   = { intensity = 1, period = "10m" }

[[child]]
id        = "group"
intensity = 0
exhausted = "park"
child     = [{ id = "a", command = "sleep 1000" }, { id = "b", command = "sleep 1000" }]
"#;

/// Runs a scenario, which gets the tree file as its argument.
fn run(scenario: &str, screen: &str, tree: &str) {
    let bed = Bed::up(tree);
    let console = Console::start(&bed, &[]);
    run_on_screen(screen, scenario, &console, &[&bed.path().join("tree.toml").to_string_lossy()]);
    drop(console);
    bed.stop();
}

fn run_limits(screen: &str) {
    let bed = Bed::up(SHOP);
    let accounts = create_accounts(&bed);
    let console = Console::start(&bed, &["--set", &accounts]);
    let file = bed.path().join("tree.toml");
    run_on_screen(screen, "limits", &console, &[&file.to_string_lossy(), &accounts]);
    drop(console);
    bed.stop();
}

#[test]
fn a_search_finds_a_renamed_service_or_reports_its_failure_on_a_wide_screen() {
    run("renamed", "wide", PRINTING);
}

#[test]
fn a_search_finds_a_renamed_service_or_reports_its_failure_on_a_phone() {
    run("renamed", "phone", PRINTING);
}

#[test]
fn a_limit_is_recorded_and_blocks_no_preview_on_a_wide_screen_as_root() {
    run_limits("wide");
}

#[test]
fn a_limit_is_recorded_and_blocks_no_preview_on_a_phone_as_root() {
    run_limits("phone");
}

#[test]
fn an_outage_is_visible_current_and_silenced_for_any_duration_on_a_wide_screen() {
    run("outage", "wide", FAILING);
}

#[test]
fn an_outage_is_visible_current_and_silenced_for_any_duration_on_a_phone() {
    run("outage", "phone", FAILING);
}

#[test]
fn a_new_failure_does_not_change_the_past_on_a_wide_screen() {
    run("past", "wide", FAILING);
}

#[test]
fn a_new_failure_does_not_change_the_past_on_a_phone() {
    run("past", "phone", FAILING);
}
