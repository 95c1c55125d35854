//! Finds the running services that are known to have other code than their revision: those that
//! were started from named files which have been withdrawn since, those that inherit the directory
//! of an earlier release, and containers whose image has been replaced.

mod earlier_release;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use woodward_host::record::format::is_within;
use woodward_host::record::view::State;
use woodward_model::util::input::hang;
use woodward_model::util::secrets::hide;
use woodward_model::util::values::shell_quote;

use crate::Handle;

/// The comparison is left out if it takes longer, so that a hung disk cannot hold up `status`.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A note names at most this many services.
const MAX_NAMED: usize = 8;

/// A change on disk, and the services of one tree that were started before it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChangedCode {
    pub paths: Vec<String>,
    /// A clause such as `the files of this revision have been restored at /srv/shop/app`.
    pub(crate) change: String,
    /// What to do, if a restart does not load the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    /// The one-shots with the same change that these services come after, in start order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) steps: Vec<String>,
}

impl ChangedCode {
    /// Returns a sentence that ends with the command that loads the new code.
    pub fn describe(&self) -> String {
        let (named, more) = self.paths.split_at(self.paths.len().min(MAX_NAMED));
        let mut services = named.join(", ");
        let mut to_restart = [&self.steps[..], named].concat();
        let was = if named.len() == 1 { "was" } else { "were" };

        if !more.is_empty() {
            services += &format!(" and {} more", more.len());
            let mut above = woodward_model::plan::ChildPath::new(&named[0]).ancestors();
            let common = above.find(|top| self.paths.iter().all(|it| is_within(it, top)));
            if let Some(top) = common {
                to_restart = self.steps.iter().filter(|it| !is_within(it, top)).cloned().collect();
                to_restart.push(top.to_owned());
            }
        }
        if let Some(remedy) = &self.remedy {
            return format!(
                "{services} {was} started in an earlier release: {}; {remedy}",
                self.change
            );
        }
        format!(
            "{services} {was} started before a change on disk: {}; to load it, run woodward restart {}",
            self.change,
            shell_quote(&to_restart)
        )
    }
}

impl Handle {
    /// Returns the changes on disk that the running services at and below `top` have not loaded.
    pub async fn changed_code(&self, top: &str) -> Vec<ChangedCode> {
        let applied = self.applied.load_full();
        let running_generation = |path: &str| {
            let view = self.states();
            let child = view.row(path)?;
            let is_running =
                matches!(child.state, State::Up | State::Starting) && child.pid.is_some();
            (is_running && !child.is_outdated).then_some(child.generation)
        };

        let mut all = self.moved_images(top);
        for plan in self.plans.load_full().iter() {
            let mut withdrawn: BTreeMap<&str, Vec<String>> = BTreeMap::new();
            for (path, other) in &applied.other_files {
                let is_selected = is_within(path, plan.id()) && is_within(path, top);
                if is_selected && running_generation(path) == Some(other.generation) {
                    withdrawn.entry(&other.at).or_default().push(path.clone());
                }
            }

            // Changed named files need an apply, and a restart would load them without their
            // migration.
            if !withdrawn.is_empty()
                && self.revisions().drift(plan.id()).await.is_none_or(|it| it.is_empty())
            {
                all.extend(withdrawn.into_iter().map(|(at, paths)| {
                    let change = format!("the files of this revision have been restored at {at}");
                    ChangedCode {
                        paths,
                        change: hide(plan.secrets(), &change),
                        remedy: None,
                        steps: Vec::new(),
                    }
                }));
            }

            let Some(source) = applied.sources().iter().find(|it| it.id == plan.id()) else {
                continue;
            };
            let file: Arc<std::path::Path> = source.file.as_path().into();

            // An apply restarts a service with `files` when the link has moved.
            let services: Arc<[(String, i32)]> = {
                let view = self.states();
                plan.workers_within(top)
                    .filter(|it| it.has_default_directory && !it.oneshot && it.files.is_empty())
                    .filter_map(|it| Some((it.path.to_string(), view.row(&it.path)?.pid?)))
                    .collect()
            };
            if !services.is_empty() {
                let file = file.clone();
                let find = move || earlier_release::find_services(&file, &services);
                let find = hang::in_background("replaced directories", &[], find);
                let found = tokio::time::timeout(TIMEOUT, find).await.unwrap_or_default();
                all.extend(found.into_iter().map(|(change, paths)| ChangedCode {
                    paths,
                    change: hide(plan.secrets(), &change),
                    remedy: Some(earlier_release::WARNING_OF_MOVE.to_owned()),
                    steps: Vec::new(),
                }));
            }

            let find =
                hang::in_background("changed code", &[], move || earlier_release::find(&file));
            let Ok(Some(left_behind)) = tokio::time::timeout(TIMEOUT, find).await else { continue };

            let affected =
                plan.workers_within(top).filter(|it| left_behind.affects(it, &source.file));
            let paths = affected
                .map(|it| it.path.to_string())
                .filter(|it| running_generation(it).is_some());
            let paths: Vec<String> = paths.collect();
            if !paths.is_empty() {
                let change = hide(plan.secrets(), &left_behind.to_string());
                let remedy = Some(earlier_release::REMEDY.to_owned());
                all.push(ChangedCode { paths, change, remedy, steps: Vec::new() });
            }
        }
        all
    }
}
