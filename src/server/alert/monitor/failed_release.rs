//! The fault of a host whose next start would run a release that has failed.

use woodward_host::record::analysis::condition::{ProblemKind, RowFault};
use woodward_runtime::Handle;

use super::finding::{Advice, Finding};

/// In this many milliseconds, a script or `apply -H` can restore the files without causing an
/// alert.
const OPENS_AFTER: u64 = 4_000;

/// Returns one fault for all trees. It belongs to the host, because the services themselves are
/// healthy.
pub(super) fn finding(runtime: &Handle) -> Option<Finding> {
    let releases = runtime.revisions().failed_releases();
    let command = releases.values().next()?.command.clone();

    let trees: Vec<&str> = releases.keys().map(String::as_str).collect();
    let causes: Vec<&str> = releases.values().map(|it| it.cause.as_str()).collect();
    let advice: Vec<String> =
        releases.values().map(|it| format!("To end this, {}", it.advice)).collect();

    Some(Finding {
        headline: Some(format!("A failed release of {} is still on disk", trees.join(", "))),
        advice: Some(Advice { command, text: advice.join("\n") }),
        opens_after: Some(OPENS_AFTER),
        ..RowFault::new("", ProblemKind::FailedRelease, false, causes.join(". Also: ")).into()
    })
}
