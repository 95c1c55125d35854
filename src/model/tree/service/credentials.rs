//! Reads and checks the `credentials` key. The files themselves are read only when the service
//! starts.

use std::path::PathBuf;

use super::environment::{EnvSource, Environment};
use crate::plan::credentials::VARIABLE;
use crate::tree::expansion::variables::{Variables, quoted};
use crate::tree::syntax::decoded::{DecodedTable, TypedValue};
use crate::util::sort::StableSort;
use crate::util::values::encoding;

fn pairs(settings: &DecodedTable) -> &[(String, String)] {
    match settings.get("credentials") {
        Some(TypedValue::Pairs(pairs)) => pairs,
        _ => &[],
    }
}

/// Returns the names and source files of a service's credentials, sorted by name.
pub(crate) fn read(settings: &DecodedTable) -> Vec<(String, PathBuf)> {
    let mut all: Vec<_> = pairs(settings)
        .iter()
        .map(|(name, source)| (name.clone(), encoding::to_path(source)))
        .collect();
    all.stable_sort();
    all
}

/// Checks the key. If the service has credentials, also removes woodward's own
/// `CREDENTIALS_DIRECTORY` from its environment.
pub(crate) fn check(
    vars: &mut Variables,
    settings: &DecodedTable,
    environment: &mut Environment,
    path: &str,
) {
    let Some(span) = settings.span("credentials") else { return };
    if pairs(settings).is_empty() {
        return;
    }
    for (name, source) in pairs(settings) {
        // The value is not quoted in the message, because it may be the secret itself.
        if !source.starts_with('/') || source.contains(char::is_control) {
            let message = format!(
                "{path}: the credential {} is not the absolute path of a file",
                quoted(name)
            );
            vars.report
                .error(span, message)
                .hint("give the absolute path of the file that contains the secret; use ${dir}/NAME for a file next to the tree file");
        }
    }
    if settings.table("container").is_some() {
        vars.report.error(span, format!("{path}: `credentials` does not apply to a container")).hint(
            "remove it and mount the file, as in container.mounts = [\"/etc/key:/run/secrets/key:ro\"]",
        );
    }

    environment.withhold(VARIABLE);
    if let Some(EnvSource::Table(span) | EnvSource::File(span)) = environment.source(VARIABLE) {
        let message = format!("{path}: woodward sets {VARIABLE} for a service with `credentials`");
        vars.report.error(span, message).hint("remove the variable");
    }
}
