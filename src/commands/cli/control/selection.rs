//! Selects the children that a command acts on: by path, by pattern, or all of them.

use std::collections::HashSet;

use glob::{MatchOptions, Pattern};
use woodward_host::record::state::ChildState;
use woodward_model::plan::ChildPath;
use woodward_model::util::report::{Code, Failure};
use woodward_server::control::api::{Command, requests};
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::control::target::warn_if_silent;

use crate::cli::deploy::cluster::explain_not_found;

/// Makes `*` match only within one component of a path.
const MATCH_OPTIONS: MatchOptions = MatchOptions {
    case_sensitive: true,
    require_literal_separator: true,
    require_literal_leading_dot: false,
};

/// The children selected on the command line.
#[derive(clap::Args)]
pub(crate) struct Selection {
    /// Services or supervisors: full paths, unique suffixes of paths, or patterns
    /// such as 'site/web*'
    #[arg(value_name = "PATH", required_unless_present = "all")]
    #[cfg_attr(feature = "full", arg(required_unless_present = "host"))]
    pub paths: Vec<String>,
    /// Select every tree
    #[arg(long, conflicts_with = "paths")]
    pub all: bool,
}

/// Why a selection cannot be resolved.
pub(in crate::cli) enum LocateError {
    /// An argument matches nothing on this host.
    Missing(Failure),
    Other(Failure),
}

impl From<LocateError> for Failure {
    fn from(error: LocateError) -> Failure {
        let (LocateError::Missing(failure) | LocateError::Other(failure)) = error;
        failure
    }
}

impl Selection {
    /// Selects the given paths.
    #[cfg(feature = "full")]
    pub fn from_paths(paths: Vec<String>) -> Selection {
        Selection { paths, all: false }
    }

    /// Resolves the selection to full paths and their daemons, in the order given. Duplicates and
    /// paths below another selected path are dropped. Fails if any argument matches nothing.
    /// `command` is for hints.
    pub fn locate<'c>(
        &self,
        client: &'c Client,
        command: Command,
    ) -> Result<Vec<(&'c Endpoint, String)>, Failure> {
        Ok(self.find(client, Some(command))?)
    }

    /// Like [`Selection::locate`], for a caller that looks on other hosts for what is missing here.
    pub(in crate::cli) fn find<'c>(
        &self,
        client: &'c Client,
        command: Option<Command>,
    ) -> Result<Vec<(&'c Endpoint, String)>, LocateError> {
        let mut found: Vec<(&Endpoint, String)> = Vec::new();
        if self.all || self.paths.iter().any(|asked| is_pattern(asked)) {
            warn_if_silent(client, "its services are not affected by this command");
        }
        if self.all {
            let trees = |endpoint: &'c Endpoint| {
                endpoint.daemon.trees.iter().map(move |id| (endpoint, id.clone()))
            };
            return Ok(client.endpoints().iter().flat_map(trees).collect());
        }

        for asked in &self.paths {
            if !is_pattern(asked) {
                let located = client.locate_to_change(asked);
                found.push(located.map_err(|problem| {
                    let is_missing = problem.code == Code::Usage && problem.paths.is_empty();
                    let means_all = is_missing && asked == "all";
                    let problem = match command {
                        Some(Command::Signal) if means_all => {
                            problem.hint("use a pattern: woodward signal 'web*' SIGNAL")
                        }
                        Some(command) if means_all => {
                            problem.hint(format!("woodward {command} --all"))
                        }
                        _ => suggest_replicas(client, asked, problem),
                    };
                    let failure = explain_not_found(client, asked, problem);
                    if is_missing {
                        LocateError::Missing(failure)
                    } else {
                        LocateError::Other(failure)
                    }
                })?);
                continue;
            }

            let before = found.len();
            for endpoint in client.endpoints() {
                let rows = client
                    .call(endpoint, requests::Status::rows(""))
                    .map_err(LocateError::Other)?;
                let paths = rows.iter().map(|row| row.path.as_str());
                found.extend(
                    matching(asked, paths)
                        .map_err(LocateError::Other)?
                        .into_iter()
                        .map(|path| (endpoint, path.to_owned())),
                );
            }

            if found.len() == before {
                let failure =
                    Failure::usage(format!("cannot find {asked}: no path matches this pattern"));
                let hint = match client.locate_foreign(asked) {
                    Some(path) => format!("did you mean {path}?"),
                    None => "woodward status --all shows all paths".to_owned(),
                };
                return Err(LocateError::Missing(failure.hint(hint)));
            }
        }

        let paths: HashSet<String> = found.iter().map(|(_, path)| path.clone()).collect();
        let mut seen = HashSet::new();
        found.retain(|(_, path)| {
            let mut above = ChildPath::new(path).ancestors();
            !above.any(|above| paths.contains(above)) && seen.insert(path.clone())
        });
        Ok(found)
    }
}

/// Replaces the hint for a missing path with a pattern, if several services have that name and a
/// number.
pub(in crate::cli) fn suggest_replicas(client: &Client, asked: &str, problem: Failure) -> Failure {
    if problem.code != Code::Usage || !problem.paths.is_empty() {
        return problem;
    }

    let mut rows: Vec<ChildState> = Vec::new();
    for endpoint in client.endpoints() {
        // Without all paths, the original hint is the better one.
        let Ok(own) = client.call(endpoint, requests::Status::rows("")) else { return problem };
        rows.extend(own);
    }
    let pattern = format!("{asked}*");
    let found = matching(&pattern, rows.iter().map(|row| row.path.as_str())).unwrap_or_default();

    let is_numbered = |path: &&str| {
        let name = path
            .trim_end_matches(|c: char| c.is_ascii_digit())
            .trim_end_matches(['-', '_', '@', '#']);
        woodward_server::control::resolve::ends_with(name, asked)
    };
    if found.len() > 1 && found.iter().all(is_numbered) {
        return problem.hint(format!("did you mean '{pattern}'?"));
    }
    problem
}

pub(in crate::cli) fn is_pattern(asked: &str) -> bool {
    asked.contains(['*', '?', '['])
}

/// Returns the paths that match `pattern`, either as a whole or in their last components.
pub(in crate::cli) fn matching<'a>(
    pattern: &str,
    paths: impl Iterator<Item = &'a str>,
) -> Result<Vec<&'a str>, Failure> {
    let pattern = pattern.trim_matches('/');
    let compiled = Pattern::new(pattern).map_err(|error| {
        Failure::usage(format!("cannot parse the pattern {pattern}: {}", error.msg))
    })?;
    let ends =
        |path: &'a str| std::iter::successors(Some(path), |path| Some(path.split_once('/')?.1));
    let fits = |path: &&'a str| ends(path).any(|end| compiled.matches_with(end, MATCH_OPTIONS));
    Ok(paths.filter(fits).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_whole_components_of_a_path_or_suffix() {
        let paths = ["site", "site/web0", "site/web1", "site/pool", "site/pool/web2", "shop/db"];
        let check = |pattern: &str, expected: &[&str]| {
            assert_eq!(matching(pattern, paths.into_iter()).unwrap(), expected, "{pattern}");
        };
        check("site/web*", &["site/web0", "site/web1"]);
        check("web?", &["site/web0", "site/web1", "site/pool/web2"]);
        check("site/*", &["site/web0", "site/web1", "site/pool"]);
        check("pool/*", &["site/pool/web2"]);
        check("[ds]*", &["site", "shop/db"]);
        check("eb*", &[]);
        assert!(matching("web[", paths.into_iter()).is_err());
    }
}
