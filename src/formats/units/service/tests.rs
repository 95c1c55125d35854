//! Tests that every worker key produces a unit line or a deviation.

use woodward_model::tree;
use woodward_model::tree::keys::samples;

use crate::units::{self, Mode, Options};

/// The keys that do not affect how a unit runs.
/// The digest of `files` is added by the commands that install units.
/// A unit writes to its destination itself, so it always waits for it.
/// External children, `health.memory` and `limit.min_uptime` are refused as native units,
/// the deviations of `max_size` and of a `busy` probe also cover their options, and the other keys
/// are resolved when the tree is planned.
const KEYS_WITHOUT_UNIT_LINES: &[&str] = &[
    "each",
    "only",
    "enabled",
    "files",
    "lost_timeout",
    "ready.service",
    "ready.device",
    "health.memory",
    "mount",
    "limit.min_uptime",
    "log_overflow",
    "output.keep",
    "stderr.keep",
    "busy.status",
    "busy.drain",
    "busy.resume",
    "busy.max",
    "busy.every",
    "busy.timeout",
];

/// Renders a tree whose worker has these keys, and returns its units and deviations as text.
fn rendered(own: &str) -> String {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let file = dir.path().join("t.toml");
    std::fs::write(&file, samples::tree(own)).expect("a tree can be written");
    std::fs::write(dir.path().join("env"), "A=1\n").expect("a file can be written");
    let (plan, _) = tree::load(&file, &tree::Options::default()).unwrap_or_else(|errors| {
        panic!("{own}: {}", errors.iter().map(ToString::to_string).collect::<String>());
    });
    let options = Options { mode: Mode::Native, ..units::tests::options() };
    let rendering =
        units::generate(&plan, &options).unwrap_or_else(|error| panic!("{own}: {error}"));
    let units: Vec<String> =
        rendering.units.iter().map(|unit| format!("{}\n{unit}", unit.name)).collect();
    format!("{}{:?}", units.concat(), units::occurrences::find(&plan, &rendering, |_| true))
        .replace(&*dir.path().to_string_lossy(), "/dir")
}

#[test]
fn every_key_of_a_worker_has_a_line_or_a_deviation() {
    let mut silent = Vec::new();
    for samples::Change { key, before, after } in samples::changes() {
        if !KEYS_WITHOUT_UNIT_LINES.contains(&key.to_string().as_str()) {
            let with_key = rendered(&after);
            assert_eq!(with_key, rendered(&after), "the text must depend only on the tree");
            if with_key == rendered(&before) {
                silent.push(key.to_string());
            }
        }
    }
    assert!(silent.is_empty(), "{silent:#?}");
}

#[test]
fn container_cleanup_gets_its_time_even_with_a_short_shutdown() {
    let check = |shutdown: &str, time: &str, called: &str| {
        let unit = rendered(&format!(
            "container = {{ image = \"x\", engine = \"podman\" }}\nshutdown = {shutdown:?}"
        ));
        for line in [
            format!("\nTimeoutStopSec={time}\n"),
            format!("ExecStart=/usr/bin/woodward contain {called} "),
        ] {
            assert!(unit.contains(&line), "{shutdown}: no {line}\n{unit}");
        }
    };
    check("1s", "10s", "--shutdown=1s podman");
    check("brutal_kill", "10s", "podman");
    check("1m", "60s", "podman");
    check("infinity", "infinity", "podman");
}
