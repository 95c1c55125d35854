//! Finds the providers that the trees of a rollout's hosts would wait for in vain. Each host checks
//! only its own files, so no host notices that another one needs a service that it removes.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use serde_json::Value;
use woodward_host::record::format::parent;
use woodward_model::util::report::{Code, print_stderr};
use woodward_model::util::values::list_first;
use woodward_server::control::api::ApiError;
use woodward_server::control::hosts::protocol::{Survey, tree_of};

use super::change::Change;
use super::site::Surveyed;

/// A message names at most this many dependents.
const MAX_NAMED: usize = 4;

/// A provider that none of the hosts would have after the rollout.
#[derive(Debug, PartialEq)]
struct Missing<'s> {
    provider: &'s str,
    /// Whether one of the hosts has it now.
    is_removed: bool,
    /// The external children that would wait for it, each with its host.
    dependents: Vec<String>,
}

/// Fails the hosts whose new files remove a provider that is still needed, and returns their
/// indices.
pub(super) fn refuse_removals(hosts: &[Surveyed], change: &mut Change<'_>) -> BTreeSet<usize> {
    let surveys: Vec<(&str, &Survey)> =
        hosts.iter().filter_map(|host| Some((host.name.as_str(), host.survey()?))).collect();

    let mut refused = BTreeSet::new();
    for Missing { provider, is_removed, dependents } in missing_providers(&surveys) {
        let dependents = list_first(&dependents, MAX_NAMED);
        if !is_removed {
            print_stderr(format_args!(
                "warning: none of these hosts has {provider}, which is the provider of {dependents}"
            ));
            continue;
        }

        let error = format!(
            "cannot apply: the new files remove {provider}, which is the provider of {dependents}"
        );
        let problem = ApiError::with_code(Code::Config, error).hint(
            "change `ready.service` in the same rollout, or also select a host that still has the provider",
        );
        for (number, host) in hosts.iter().enumerate() {
            if host.survey().is_some_and(|survey| removes(survey, provider)) {
                change.fail(number, problem.clone());
                refused.insert(number);
            }
        }
    }
    refused
}

/// A standby has no rows of its failover group, but it must not get files that its owner has
/// refused.
fn removes(survey: &Survey, provider: &str) -> bool {
    let tree = tree_of(provider);
    let has_it = current_providers(survey).any(|path| path == provider)
        || survey.groups.iter().any(|group| group.name == tree);
    has_it && survey.planned.iter().any(|row| path(row) == tree)
}

fn missing_providers<'s>(surveys: &[(&str, &'s Survey)]) -> Vec<Missing<'s>> {
    let before: HashSet<&str> =
        surveys.iter().flat_map(|&(_, survey)| current_providers(survey)).collect();

    let mut after = HashSet::new();
    let mut waits: BTreeMap<&str, Vec<(&str, &str)>> = BTreeMap::new();
    for &(host, survey) in surveys {
        for row in rows_afterwards(survey) {
            after.extend(provided_path(row));
            if let Some(provider) = row["provider"].as_str() {
                waits.entry(provider).or_default().push((host, path(row)));
            }
        }
    }

    let mut missing = Vec::new();
    for (provider, waiting) in waits.into_iter().filter(|(provider, _)| !after.contains(provider)) {
        let is_removed = before.contains(provider);
        // A provider can be on a host that was not selected, also in a tree with the dependent's
        // own ID.
        let tree = tree_of(provider);
        let is_expected_here =
            after.contains(tree) && waiting.iter().all(|(_, path)| tree_of(path) != tree);
        if is_removed || is_expected_here {
            let dependents =
                waiting.iter().map(|(host, path)| format!("{path} on {host}")).collect();
            missing.push(Missing { provider, is_removed, dependents });
        }
    }
    missing
}

/// Returns the paths that a host provides now. An external child whose path the host's new files
/// wait for has only stood for a service elsewhere, as a probe in a tree with the provider's ID
/// does.
fn current_providers(survey: &Survey) -> impl Iterator<Item = &str> {
    let awaited: HashSet<&str> =
        survey.planned.iter().filter_map(|row| row["provider"].as_str()).collect();
    let is_own = move |row: &&Value| row["external"] != true || !awaited.contains(path(row));

    survey.rows.iter().filter(is_own).filter_map(provided_path)
}

/// Returns the rows that a host would have after the rollout. An apply keeps the dynamic children
/// of a supervisor that stays, although no file has them.
fn rows_afterwards(survey: &Survey) -> impl Iterator<Item = &Value> {
    let planned: HashSet<&str> = survey.planned.iter().map(path).collect();
    let is_dynamic =
        |row: &&Value| row["strategy"] == "simple_one_for_one" && planned.contains(path(row));
    let dynamic: HashSet<&str> = survey.rows.iter().filter(is_dynamic).map(path).collect();

    let stays = move |row: &&Value| {
        !planned.contains(tree_of(path(row)))
            || parent(path(row)).is_some_and(|above| dynamic.contains(above))
    };
    survey.rows.iter().filter(stays).chain(&survey.planned)
}

/// An external child can have the path of its own provider, in a tree with the same ID on another
/// host.
fn provided_path(row: &Value) -> Option<&str> {
    Some(path(row)).filter(|path| row["provider"] != *path)
}

fn path(row: &Value) -> &str {
    row["path"].as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Reads rows such as `rig rig/db>data/db`, where `>` names the provider and `*` marks dynamic
    /// children. An external child with a probe has nothing after the `>`.
    fn survey(rows: &str, planned: &str) -> Survey {
        let row = |text: &str| match (text.split_once('>'), text.strip_suffix('*')) {
            (Some((path, "")), _) => json!({"path": path, "external": true}),
            (Some((path, provider)), _) => {
                json!({"path": path, "external": true, "provider": provider})
            }
            (None, Some(path)) => json!({"path": path, "strategy": "simple_one_for_one"}),
            (None, None) => json!({"path": text}),
        };
        let read = |text: &str| text.split_whitespace().map(row).collect();
        Survey { rows: read(rows), planned: read(planned), ..Survey::default() }
    }

    #[test]
    fn a_provider_is_removed_only_if_the_hosts_have_it_now_and_would_still_wait_for_it() {
        const DATA: &str = "data data/db";
        const RENAMED: &str = "data data/redis";
        const RIG: &str = "rig rig/db>data/db";
        const ANTENNA: &str = "acs acs/manager>acs/manager";
        let cases = [
            (vec![(DATA, RENAMED), (RIG, RIG)], Some(true)),
            (vec![(DATA, RENAMED), (RIG, "")], Some(true)),
            (vec![(DATA, RENAMED), ("rig", RIG)], Some(true)),
            (vec![(DATA, RENAMED), (RIG, "rig rig/db>data/redis")], None),
            (vec![(DATA, RENAMED), (RIG, RIG), ("", DATA)], None),
            (vec![(DATA, RENAMED)], None),
            (vec![(RIG, RIG)], None),
            (vec![(RENAMED, RENAMED), (RIG, RIG)], Some(false)),
            (vec![(ANTENNA, ANTENNA), (ANTENNA, ANTENNA)], None),
            (vec![("acs acs/manager", "acs acs/boss"), (ANTENNA, ANTENNA)], Some(true)),
            (vec![("data* data/db", "data"), (RIG, RIG)], None),
            (vec![("data data/db>", "data data/central>data/db")], None),
            (vec![("data data/db>", "data"), (RIG, RIG)], Some(true)),
        ];
        for (hosts, is_removed) in cases {
            let surveys: Vec<Survey> =
                hosts.iter().map(|(rows, planned)| survey(rows, planned)).collect();
            let named: Vec<(&str, &Survey)> = surveys.iter().map(|survey| ("h", survey)).collect();
            let found: Vec<bool> =
                missing_providers(&named).iter().map(|one| one.is_removed).collect();
            assert_eq!(found, Vec::from_iter(is_removed), "{hosts:?}");
        }
    }
}
