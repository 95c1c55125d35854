//! Asks the reader of tree files whether it accepts converted values.
//!
//! One value that is out of range would make the whole tree invalid, so its line is reported
//! instead. The ranges are defined only in the reader.

use std::path::Path;

use woodward_model::tree::syntax::write::Node;
use woodward_model::tree::{self, Files, Severity};

use super::super::Loaded;
use super::ledger::KeyLedger;

/// The tree keys that a service can run without, each with the unit keys that it is converted from.
/// `user`, `group` and the sandbox are not among them, because a service must not get more
/// privileges than its unit gives it.
const OPTIONAL_KEYS: &[(&str, &[&str])] = &[
    ("pass_environment", &["PassEnvironment"]),
    ("success_exit_status", &["SuccessExitStatus"]),
    ("restart_prevent_exit_status", &["RestartPreventExitStatus"]),
    ("restart_force_exit_status", &["RestartForceExitStatus"]),
    ("backoff", &["RestartSec", "RestartSteps", "RestartMaxDelaySec"]),
    ("limit", &["StartLimitBurst", "StartLimitIntervalSec", "StartLimitInterval"]),
    ("runtime_max", &["TimeoutStartSec", "TimeoutSec"]),
    ("ready.within", &["TimeoutStartSec", "TimeoutSec"]),
    ("shutdown", &["TimeoutStopSec", "TimeoutSec"]),
    ("health.watchdog", &["WatchdogSec"]),
    ("stop.signal", &["KillSignal"]),
    ("reload.signal", &["ReloadSignal", "ExecReload"]),
    ("umask", &["UMask"]),
    ("nice", &["Nice"]),
    ("oom_score_adjust", &["OOMScoreAdjust"]),
    ("memory_max", &["MemoryMax"]),
    ("memory_high", &["MemoryHigh"]),
    ("cpu_weight", &["CPUWeight"]),
    ("io_weight", &["IOWeight"]),
    ("cpu_quota", &["CPUQuota"]),
    ("tasks_max", &["TasksMax"]),
];

/// Checks a service that has a command and these keys. Fails with the reader's first error.
pub(crate) fn check(keys: &[(&str, &str)]) -> Result<(), String> {
    let mut service = Node { id: "service".to_owned(), ..Node::default() };
    service.set("command", "[\"/bin/true\"]");
    for (key, value) in keys {
        service.set(key, *value);
    }
    let text =
        Node { id: "units".to_owned(), children: vec![service], ..Node::default() }.to_toml();
    let file = Path::new("/tree.toml");
    let options = tree::Options { files: Files::of(file, &text), ..tree::Options::default() };
    let diagnostics = tree::load(file, &options).err().unwrap_or_default();
    let error = diagnostics.into_iter().find(|diagnostic| diagnostic.severity == Severity::Error);
    error.map_or(Ok(()), |error| Err(format!("a tree rejects this value: {}", error.message)))
}

/// Removes the optional keys that a tree rejects, alone or beside an earlier key, and reports their
/// lines.
pub(crate) fn remove_rejected(
    keys: &mut Vec<(String, String)>,
    unit: &Loaded,
    ledger: &mut KeyLedger<'_>,
) {
    let all = || keys.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    // These two keys decide which other keys a service may have.
    let mut accepted: Vec<_> =
        all().filter(|(key, _)| matches!(*key, "kind" | "restart")).collect();

    // Each check reads a whole tree, so the keys are tried one by one only if they are rejected
    // together.
    let optional = all().filter(|(key, _)| OPTIONAL_KEYS.iter().any(|(name, _)| name == key));
    let together: Vec<_> = accepted.iter().copied().chain(optional).collect();
    if check(&together).is_ok() || check(&accepted).is_err() {
        return;
    }
    let mut rejected = Vec::new();
    for (key, sources) in OPTIONAL_KEYS {
        let Some(pair) = all().find(|(name, _)| name == key) else { continue };
        accepted.push(pair);
        let Err(why) = check(&accepted) else { continue };
        accepted.pop();
        let in_any_section =
            |source: &&str| [unit.many("Unit", source), unit.many("Service", source)].concat();
        for line in sources.iter().flat_map(in_any_section) {
            ledger.leave(line, &why);
            rejected.push(*key);
        }
    }
    keys.retain(|(key, _)| !rejected.contains(&key.as_str()));
}
