//! The ID of a rollout, which is `TIME-SOURCE-GOAL` or `TIME-GOAL`.
//!
//! The *source* is a hash of the files and variables that the operator gave, whichever hosts were
//! selected. It is missing if those do not determine the release. The *goal* is a hash of the hosts
//! that answered and of the trees that they were to get.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use woodward_host::os::clock;
use woodward_model::util::diagnostic::source::is_toml;
use woodward_model::util::input;
use woodward_model::util::sort::StableSort;
use woodward_model::util::values::fnv1a;
use woodward_server::control::hosts::bundle::Bundle;
use woodward_server::control::hosts::protocol::{Preview, Revision, Survey};
use woodward_server::daemon::trees::{is_id, variable};

use super::release::current;
use super::rollout::{self, PlannedStep};
use super::site::{Site, Surveyed, surveys};

pub(super) fn time_of(id: &str) -> u64 {
    id.split('-').next().and_then(|time| time.parse().ok()).unwrap_or(0)
}

fn source_of(id: &str) -> Option<&str> {
    let (_, hashes) = id.split_once('-')?;
    hashes.split_once('-').map(|(source, _)| source)
}

pub(super) fn have_same_source(one: &str, other: &str) -> bool {
    source_of(one).is_some() && source_of(one) == source_of(other)
}

/// Returns the ID of the rollout that gives the hosts their previewed trees. That is the ID of the
/// last rollout if this one continues it.
pub(super) fn identify(
    site: &Site,
    hosts: &[Surveyed],
    files: Option<&Path>,
    planned: &[PlannedStep],
) -> String {
    let source = match files {
        Some(files) => describe_files(site, files, planned).map(|lines| hash(site, lines)),
        None => (site.invocation.has("var") || site.invocation.has("unset"))
            .then(|| hash(site, Vec::new())),
    };
    if let Some(id) =
        rollout::last(site, hosts).filter(|id| continues(site, hosts, id, source.as_deref()))
    {
        return id.to_owned();
    }

    // The order of rollouts must not depend on the operators' clocks.
    let after = rollout::newest(site, hosts).map_or(0, time_of).saturating_add(1);
    let time = clock::wall().max(after);
    let goal = goal(site, surveys(hosts));
    match source {
        Some(source) => format!("{time}-{source}-{goal}"),
        None => format!("{time}-{goal}"),
    }
}

fn continues(site: &Site, hosts: &[Surveyed], id: &str, source: Option<&str>) -> bool {
    let is_own =
        |revision: &Revision| revision.cause == "apply" && revision.rollout.as_deref() == Some(id);
    let runs_it = |survey: &&Survey| {
        rollout::ledgers(site, survey).into_iter().filter_map(current).any(is_own)
    };
    let reached: Vec<&Survey> = surveys(hosts).filter(runs_it).collect();
    if reached.is_empty() || surveys(hosts).all(|survey| survey.versions.is_empty()) {
        return false;
    }

    if id.ends_with(&goal(site, surveys(hosts))) {
        return true;
    }
    if source.is_some() || source_of(id).is_some() {
        return source == source_of(id) && reached.iter().all(|survey| survey.is_up_to_date);
    }

    // Without a source, the goal can show that the last rollout was for a canary, or that it missed
    // the hosts that change now.
    let up_to_date = surveys(hosts).filter(|survey| survey.is_up_to_date);
    id.ends_with(&goal(site, reached.into_iter())) || id.ends_with(&goal(site, up_to_date))
}

fn goal<'s>(site: &Site, surveys: impl Iterator<Item = &'s Survey>) -> String {
    hash(
        site,
        surveys
            .map(|survey| format!("{} {:?} {:?}", survey.host, survey.node, survey.versions))
            .collect(),
    )
}

/// Hashes the lines and the command's variables, in any order.
fn hash(site: &Site, mut lines: Vec<String>) -> String {
    for option in ["var", "unset"] {
        lines.extend(site.invocation.values(option).map(|value| format!("{option} {value}")));
    }
    lines.stable_sort();

    format!("{:08x}", fnv1a(lines.join("\n").bytes()) >> 32)
}

/// Returns a line for a tree file, or for each one in a directory, including those of hosts that
/// are not selected. Returns `None` if a host gets further files because of its name.
fn describe_files(site: &Site, source: &Path, planned: &[PlannedStep]) -> Option<Vec<String>> {
    let vars: Vec<_> =
        site.invocation.values("var").filter_map(|text| variable(text).ok()).collect();
    let mut hosts_by_contents: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    for (host, file) in tree_files(source) {
        if let Ok(bundle) = Bundle::collect(&file, &host, &vars) {
            hosts_by_contents.entry(contents(&bundle)).or_default().push(host);
        }
    }

    let is_complete = planned.iter().all(|step| {
        matches!(&step.preview, Some(Preview::Files(bundle)) if hosts_by_contents.contains_key(&contents(bundle)))
    });
    is_complete.then(|| {
        hosts_by_contents.iter().map(|(contents, hosts)| format!("{contents} {hosts:?}")).collect()
    })
}

/// Returns the tree files of `source`, each with the name of the host that it is for.
fn tree_files(source: &Path) -> Vec<(String, PathBuf)> {
    if !source.is_dir() {
        return vec![("any-host".to_owned(), source.to_owned())];
    }

    let mut all = Vec::new();
    for dir in input::list(source).unwrap_or_default() {
        let Some(host) = dir.file_name().and_then(|name| name.to_str()).filter(|name| is_id(name))
        else {
            continue;
        };
        let files = input::list(&dir).unwrap_or_default().into_iter().filter(|file| is_toml(file));
        all.extend(files.map(|file| (host.to_owned(), file)));
    }
    all.stable_sort();
    all
}

fn contents(bundle: &Bundle) -> u64 {
    let named = bundle.named.values().flat_map(|listing| listing.digest().to_le_bytes());
    fnv1a(bundle.files.values().flat_map(|file| file.base64.bytes().chain([0])).chain(named))
}
