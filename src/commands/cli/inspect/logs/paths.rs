//! Resolves the paths and patterns that `logs` and `events` take, in running daemons or in the
//! histories.

use std::path::Path;

use woodward_model::util::report::{Code, Failure};
use woodward_server::control::api::requests;
use woodward_server::control::client::{Client, Endpoint};
pub(crate) use woodward_server::control::log_search::contains;
use woodward_server::control::offline::{self, LastKnown};
use woodward_server::control::target::{Target, warn_if_silent};

use crate::cli::control::selection::{is_pattern, matching, suggest_replicas};
use crate::cli::deploy::cluster::explain_not_found;

/// A daemon and the full paths that are selected in it. No paths means everything.
pub(crate) type Query<'c> = (&'c Endpoint, Vec<String>);

/// The services that the command line selects, and where their data is.
pub(crate) enum ResolvedScope<'c> {
    /// Services of running daemons.
    Running(&'c Client, Vec<Query<'c>>),
    /// Services that only the histories know. The command shows what is stored and then reports
    /// `failure`.
    Stored {
        /// The trees that have a history.
        known: Vec<LastKnown>,
        /// The full paths. No paths means everything.
        paths: Vec<String>,
        /// Why no daemon can answer.
        failure: Failure,
    },
}

/// The arguments that select services and the daemons or histories to look in.
pub(crate) struct Scope<'a> {
    /// Paths and patterns.
    pub paths: &'a [String],
    /// The value of `--state`.
    pub state: Option<&'a Path>,
    /// The `--socket` option.
    pub target: &'a Target,
    /// Whether `--follow` was given, which requires a running daemon.
    pub follow: bool,
    /// Ends the warning about a daemon that does not respond.
    pub no_response_note: &'a str,
}

impl Scope<'_> {
    /// Resolves the paths. `client` is the result of looking for daemons.
    pub fn select<'c>(
        &self,
        client: Result<&'c Client, Failure>,
    ) -> Result<ResolvedScope<'c>, Failure> {
        self.select_in(client, &|| {
            offline::known_trees(self.state, self.target.has_explicit_socket())
        })
    }

    /// Like [`Scope::select`], for a command that needs only a part of the histories. `known` reads
    /// that part.
    pub fn select_in<'c>(
        &self,
        client: Result<&'c Client, Failure>,
        known: &dyn Fn() -> Vec<LastKnown>,
    ) -> Result<ResolvedScope<'c>, Failure> {
        let client = match client {
            Ok(client) => client,
            Err(failure) if failure.code == Code::NoDaemon && !self.follow => {
                let known = known();
                if known.is_empty() {
                    return Err(offline::with_history_hint(
                        failure,
                        self.state,
                        self.target.has_explicit_socket(),
                    ));
                }
                return Ok(ResolvedScope::Stored {
                    paths: self.in_histories(&known)?,
                    known,
                    failure,
                });
            }
            Err(failure) => return Err(failure),
        };

        match self.in_daemons(client) {
            Ok(queries) => Ok(ResolvedScope::Running(client, queries)),
            // The path may belong to a tree whose own daemon is not running.
            Err(unknown) if unknown.code == Code::Usage && !self.follow => {
                let known = known();
                let Ok(paths) = self.in_histories(&known) else { return Err(unknown) };
                let Some(gone) = paths.iter().find(|path| client.locate_recorded(path).is_err())
                else {
                    return Err(unknown);
                };
                Ok(ResolvedScope::Stored {
                    failure: offline::path_not_running(client, gone),
                    known,
                    paths,
                })
            }
            Err(failure) => Err(failure),
        }
    }

    fn in_daemons<'c>(&self, client: &'c Client) -> Result<Vec<Query<'c>>, Failure> {
        if self.paths.is_empty() || self.paths.iter().any(|asked| is_pattern(asked)) {
            warn_if_silent(client, self.no_response_note);
        }

        let mut queries: Vec<Query<'c>> =
            client.endpoints().iter().map(|endpoint| (endpoint, Vec::new())).collect();
        if self.paths.is_empty() {
            return Ok(queries);
        }

        for asked in self.paths {
            let mut found = false;
            if is_pattern(asked) {
                for (endpoint, paths) in &mut queries {
                    let rows = client.call(endpoint, requests::Status::rows(""))?;
                    let matches = matching(asked, rows.iter().map(|row| row.path.as_str()))?;
                    found |= !matches.is_empty();
                    paths.extend(matches.into_iter().map(str::to_owned));
                }
            } else {
                let (owner, path) = client.locate_recorded(asked).map_err(|problem| {
                    explain_not_found(client, asked, suggest_replicas(client, asked, problem))
                })?;
                let query =
                    queries.iter_mut().find(|(endpoint, _)| endpoint.socket == owner.socket);
                if let Some((_, paths)) = query {
                    paths.push(path);
                    found = true;
                }
            }

            if !found {
                return Err(no_match(asked));
            }
        }

        queries.retain(|(_, paths)| !paths.is_empty());
        Ok(queries)
    }

    fn in_histories(&self, known: &[LastKnown]) -> Result<Vec<String>, Failure> {
        let mut paths = Vec::new();
        for asked in self.paths {
            if !is_pattern(asked) {
                paths.push(offline::locate(known, asked)?.1);
                continue;
            }
            let all = known.iter().flat_map(|last| &last.rows).map(|row| row.path.as_str());
            let matches = matching(asked, all)?;
            if matches.is_empty() {
                return Err(no_match(asked));
            }
            paths.extend(matches.into_iter().map(str::to_owned));
        }
        Ok(paths)
    }
}

fn no_match(pattern: &str) -> Failure {
    Failure::usage(format!("cannot find {pattern}: no path matches"))
        .hint("run `woodward status --all` to list all paths")
}
