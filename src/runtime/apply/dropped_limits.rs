//! Drops the limits of `woodward set` that do not fit the files of an apply, because their service
//! is gone or can no longer have them.

use std::io;
use std::path::Path;
use std::sync::Arc;

use woodward_host::record::format::is_within;
use woodward_model::plan::{ChildPath, Plan};
use woodward_model::safe_path;
use woodward_model::tree::{self, Options};
use woodward_model::util::input::{READ_TIMEOUT, hang};

use super::Applier;
use crate::changes::notice;
use crate::plans::set;
use crate::recovery::applied::{Applied, Source};

/// The limits that an apply drops.
#[derive(Clone)]
pub(super) struct DroppedLimits {
    /// The services that lose their limits.
    pub(super) paths: Vec<String>,
    /// The override layer without those limits.
    pub(super) layer: String,
}

impl DroppedLimits {
    /// Returns the limits that do not fit the files of `source`, if there are any. `plan` is the
    /// result of reading these files with all limits.
    pub(super) fn find(
        applied: &Applied,
        source: &Source,
        plan: Option<&Plan>,
    ) -> Option<DroppedLimits> {
        let layer = applied.options().files.read(&set::layer_of(&source.file)).ok()?;
        let layer = String::from_utf8(layer).ok()?;
        let limited = set::limited_paths(&layer, ChildPath::new(&source.id).tree());
        if limited.is_empty() {
            return None;
        }

        let load_without = |paths: &[String]| {
            let options = options_with(applied, &source.file, &set::without(&layer, paths));
            let options = Options { vars: source.vars.clone(), ..options };
            tree::read_without_keys(&source.file, &options).plan
        };
        let mut paths = limited.clone();
        match plan {
            Some(plan) => paths.retain(|path| is_gone(plan, path)),
            None => {
                // If the files are invalid by themselves, their errors are reported.
                let plan = load_without(&limited)?;
                paths.retain(|path| {
                    let others: Vec<String> =
                        limited.iter().filter(|other| *other != path).cloned().collect();
                    is_gone(&plan, path) || load_without(&others).is_none()
                });
            }
        }

        if paths.is_empty() {
            return None;
        }
        Some(DroppedLimits { layer: set::without(&layer, &paths), paths })
    }

    pub(super) fn describe(&self) -> String {
        format!(
            "dropping the limits that woodward set gave {}, because they do not fit the new tree",
            self.paths.join(", ")
        )
    }
}

/// Returns the options for reading the files on disk, with `layer` as the overrides of `file`.
pub(super) fn options_with(applied: &Applied, file: &Path, layer: &str) -> Options {
    let mut applied = applied.clone();
    applied.set_overrides(file, Some(layer.to_owned()));
    applied.options()
}

/// Returns whether the tree has no service at `path`. A service that is only disabled, or that is
/// outside the subtree of this daemon, still exists.
fn is_gone(plan: &Plan, path: &str) -> bool {
    plan.at.as_deref().is_none_or(|top| is_within(path, top))
        && plan.workers.iter().all(|worker| worker.path != path)
        && plan.left_out.iter().all(|left_out| !is_within(path, &left_out.path))
}

/// Removes the limits of `paths` from the layer on disk. Returns its new text, or `None` if it has
/// none of them.
fn remove_from_disk(layer: &Path, tree: &str, paths: &[String]) -> io::Result<Option<String>> {
    let text = match safe_path::read(layer) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    if set::limited_paths(&text, tree).iter().all(|path| !paths.contains(path)) {
        return Ok(None);
    }

    let text = set::without(&text, paths);
    set::write_layer(layer, text.as_bytes())?;
    Ok(Some(text))
}

impl Applier<'_> {
    /// Removes dropped limits from the saved ones, so that they do not return at the next start.
    /// The apply has taken effect by now, so a failure is only recorded.
    pub(super) async fn drop_saved_limits(&self, source: &Source, paths: Vec<String>) {
        let layer = set::layer_of(&source.file);
        let file = layer.clone();
        let tree = ChildPath::new(&source.id).tree().to_owned();
        let remove = move || remove_from_disk(&file, &tree, &paths);
        let removed =
            tokio::time::timeout(READ_TIMEOUT, hang::in_background("save", &[&layer], remove))
                .await;

        let why = match removed.unwrap_or_else(|_| Err(hang::timed_out())) {
            Ok(None) => return,
            Ok(Some(text)) => {
                let mut applied = (*self.runtime.applied.load_full()).clone();
                applied.note_saved_overrides(&source.file, text);
                // The earlier copy has the same limits in effect, so it will do for a new daemon.
                let _ = applied.keep();
                self.runtime.applied.store(Arc::new(applied));
                return;
            }
            Err(error) => error,
        };
        let text = format!("cannot remove the dropped limits from {}: {why}", layer.display());
        self.runtime.record.fact(notice(&source.id, text));
    }
}
