//! Describes the trees that a host is about to get, so that a rollout can be ordered by their
//! dependencies.

use std::path::Path;

use serde_json::json;
use woodward_model::plan::Plan;
use woodward_model::tree::named_files::Hashing;
use woodward_model::tree::{self, Options};

use super::install::{Destination, Installation, running_plan};
use super::protocol::{Preview, Query, Survey};
use super::revert;

/// Fills in the versions and the planned rows. A tree that cannot be read is left out, and its
/// check reports why. `first_trees` is the directory for the trees of a host that has no daemon
/// yet.
pub fn describe(query: &Query, first_trees: Option<&Path>, survey: &mut Survey) {
    let mut all = Vec::new();
    for preview in &query.previews {
        all.extend(plans(preview, query, first_trees, &mut survey.restorable));
    }

    for plan in all {
        survey.versions.insert(plan.tree.id.to_string(), plan.version);
        survey
            .planned
            .extend(plan.supervisors.iter().map(|supervisor| json!({"path": supervisor.path})));
        survey.planned.extend(plan.workers.iter().map(|worker| match &worker.external {
            Some(external) => {
                json!({"path": worker.path, "external": true, "provider": external.provider})
            }
            None => json!({"path": worker.path}),
        }));
    }

    if !query.previews.is_empty() {
        let running = Destination::of_running(query.socket.clone()).unwrap_or_default();
        survey.is_up_to_date = survey.versions.iter().all(|(tree, version)| {
            let plan =
                running.get(tree).and_then(|place| running_plan(&place.applied, &place.file));
            plan.is_some_and(|plan| plan.version == *version)
        });
    }
}

fn plans(
    preview: &Preview,
    query: &Query,
    first_trees: Option<&Path>,
    restorable: &mut Vec<String>,
) -> Vec<Plan> {
    let running = || Destination::of_running(query.socket.clone()).unwrap_or_default();
    match preview {
        Preview::Files(bundle) => {
            let checked = match first_trees {
                Some(trees) => Installation::first(bundle, trees),
                None => Installation::with_plan(bundle),
            };
            checked.into_iter().map(|(_, plan)| plan).collect()
        }
        Preview::Reread(vars) => {
            let reread = |Destination { applied, file, .. }: Destination| {
                let mut all =
                    applied.sources().iter().find(|source| source.file == file)?.vars.clone();
                all.retain(|(name, _)| vars.iter().all(|(given, _)| given != name));
                all.extend(vars.iter().cloned());
                let options = applied.options();
                let files = options.files.hashing(Hashing::Lenient);
                tree::read_without_keys(&file, &Options { vars: all, files, ..options }).plan
            };
            running().into_values().filter_map(reread).collect()
        }
        Preview::Revision(target) => {
            let restored = running()
                .remove(&target.tree)
                .and_then(|place| revert::restore(place, target).ok()?);
            let has_files =
                restored.as_ref().is_some_and(|(it, _)| !it.named.digests_before().is_empty());
            if has_files {
                restorable.push(target.tree.clone());
            }
            restored.and_then(|(_, plan)| plan).into_iter().collect()
        }
    }
}
