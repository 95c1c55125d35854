//! Finds the supervisors for which native units are not proved, so that `auto` gives them a
//! supervised unit.
//!
//! The proof is the column [`Proof`](woodward_model::tree::keys::Proof) in the table of keys.

use std::collections::BTreeMap;

use woodward_model::plan::Plan;
use woodward_model::tree::{TreeKeys, UnprovedKey};

use super::auto::enclosing_supervisor;
use super::{Deviation, occurrences};

/// Maps the path of each such supervisor to the reason. `accepted` has the names of the accepted
/// deviations.
pub fn missing(plan: &Plan, keys: &TreeKeys, accepted: &[String]) -> BTreeMap<String, String> {
    let mut found = keys.unproved();
    found.extend(occurrences::counted_dependents(plan).into_iter().map(|path| UnprovedKey {
        path,
        key: "after".to_owned(),
        deviation: Some(Deviation::DependentsCount.name()),
    }));
    found.extend(occurrences::transient_supervisors(plan).into_iter().map(|path| UnprovedKey {
        path,
        key: "restart".to_owned(),
        deviation: Some(Deviation::TransientStaysDown.name()),
    }));
    found.retain(|key| key.deviation.is_none_or(|name| !accepted.iter().any(|it| it == name)));

    let mut by_supervisor: BTreeMap<String, Vec<&UnprovedKey>> = BTreeMap::new();
    for key in &found {
        // A transient supervisor would stay down as a supervised unit too, so woodward must run its
        // parent.
        let supervisor = match key.path.rsplit_once('/') {
            Some((parent, _)) if key.deviation == Some(Deviation::TransientStaysDown.name()) => {
                parent.to_owned()
            }
            _ => enclosing_supervisor(plan, &key.path),
        };
        by_supervisor.entry(supervisor).or_default().push(key);
    }

    let mut reasons = BTreeMap::new();
    for (path, keys) in by_supervisor {
        reasons.insert(path, format_reason(&keys));
    }
    reasons
}

/// Formats a reason: the first key in full, and the others by name.
fn format_reason(keys: &[&UnprovedKey]) -> String {
    let Some(UnprovedKey { path, key, deviation }) = keys.first() else { return String::new() };
    let first = match deviation {
        Some(name) => {
            format!("with native units, `{key}` of {path} would have the deviation {name}")
        }
        None => format!("`{key}` of {path} is not proved to work in native units"),
    };

    let mut others: Vec<&str> = Vec::new();
    for other in keys.iter().filter(|other| other.key != *key) {
        if !others.contains(&&*other.key) {
            others.push(&other.key);
        }
    }

    if others.is_empty() { first } else { format!("{first}; further keys: {}", others.join(", ")) }
}
