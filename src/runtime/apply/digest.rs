//! The digest of a preview, with which a client can demand that an apply does exactly what was
//! previewed.
//!
//! A tree's digest covers the configuration that runs, the configuration that would replace it, and
//! what would happen to each child. It leaves out generations, so that a restart in between matters
//! only if it changes the effect of the apply. The digest guards against accidents, not against
//! forgery: whoever can edit the files can also apply them.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use woodward_model::plan::ChildPath;
use woodward_model::plan::Plan;

use super::{Forecast, Refused, Reload, What};
use crate::recovery::applied::Source;

/// Returns the digest of one tree. `old` is the version and source of the running tree, and `new`
/// is `None` for a removal.
pub(crate) fn of_tree(
    forecast: &Forecast,
    old: Option<(u64, &Source)>,
    new: Option<(&Plan, &Source)>,
) -> String {
    let mut hasher = DefaultHasher::new();
    forecast.tree.hash(&mut hasher);
    for side in [old, new.map(|(plan, source)| (plan.version, source))] {
        side.map(|(version, source)| (version, &source.file, &source.vars)).hash(&mut hasher);
    }
    let mut touched = HashSet::new();
    for path in
        forecast.paths.iter().filter(|path| path.what != What::Stay || !path.changed.is_empty())
    {
        format!("{:?}", (&path.path, path.what, &path.with, &path.changed, path.in_turn))
            .hash(&mut hasher);
        touched.insert(ChildPath::new(&path.path).planned());
    }
    // The version covers only the tree files. Environment files are resolved in the plan.
    let workers = new.iter().flat_map(|(plan, _)| &plan.workers);
    for worker in workers.filter(|worker| touched.contains(worker.path.as_str())) {
        format!("{worker:?}").hash(&mut hasher);
    }
    format!("{:016x}", hasher.finish())
}

/// Returns the digest of a request from the digests of its trees.
fn of_request<'a>(trees: impl IntoIterator<Item = &'a String>) -> String {
    let mut hasher = DefaultHasher::new();
    for tree in trees {
        tree.hash(&mut hasher);
    }
    format!("{:016x}", hasher.finish())
}

/// Replaces the digest of each tree of a dry run with the digest of the whole request.
pub(super) fn publish(reloads: &mut [Reload]) {
    let whole = of_request(reloads.iter().filter_map(|reload| reload.forecast.digest.as_ref()));
    for reload in reloads.iter_mut() {
        reload.forecast.digest = Some(whole.clone());
    }
}

/// Fails unless the digests of `trees` add up to one of the digests that the client expects.
pub(super) fn check_request(trees: &[String], expect: &[String]) -> Result<(), Refused> {
    if expect.contains(&of_request(trees)) {
        Ok(())
    } else {
        Err(Refused::Outdated { applied: Vec::new() })
    }
}

/// Fails if the digest of a tree is not the `expected` one. Otherwise returns the digest, if a dry
/// run needs it.
pub(crate) fn check_tree(
    expected: Option<&str>,
    dry: bool,
    digest: impl FnOnce() -> String,
) -> Result<Option<String>, Refused> {
    if !dry && expected.is_none() {
        return Ok(None);
    }
    let digest = digest();
    if expected.is_some_and(|expected| expected != digest) {
        return Err(Refused::Outdated { applied: Vec::new() });
    }
    Ok(dry.then_some(digest))
}
