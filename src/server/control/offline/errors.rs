//! Resolves paths in the histories, and words the errors about trees that are not running.

use std::path::Path;

use woodward_host::os::pacemaker;
use woodward_model::plan::ChildPath;
use woodward_model::util::report::{Code, Failure};

use super::LastKnown;
use crate::control::client::Client;
use crate::control::resolve;

/// Explains how to reach the history, if none was looked for because a socket was given.
pub fn with_history_hint(failure: Failure, state: Option<&Path>, elsewhere: bool) -> Failure {
    if !elsewhere || state.is_some() || failure.code != Code::NoDaemon {
        return failure;
    }
    let start = pacemaker::hint_or("To start a daemon, use woodward run FILE");
    failure.hint(format!(
        "to read the history, add --state DIR if the tree was run with that option; if not, repeat the command without --socket and WOODWARD_SOCKET. {start}"
    ))
}

/// Adds to the hint of a missing daemon what to do about the processes that `known` trees have left
/// running.
pub fn with_leftovers_hint(failure: Failure, known: &[LastKnown]) -> Failure {
    let alive = known.iter().filter(|last| LastKnown::count_live_processes(&last.rows) > 0);
    let trees: Vec<&str> =
        alive.filter_map(|last| last.rows.first()).map(|root| &*root.path).collect();
    if trees.is_empty() || failure.code != Code::NoDaemon {
        return failure;
    }
    let earlier = failure.hint.as_ref().map(|hint| format!("{hint}. ")).unwrap_or_default();
    let takeover =
        if pacemaker::is_running() { "" } else { "woodward run FILE takes them over, and " };
    failure.hint(format!(
        "{earlier}Services of {} are still running: if their woodward was killed, {takeover}woodward sweep FILE stops them",
        trees.join(", ")
    ))
}

/// Returns the error for a known tree whose daemon is not running, although other daemons are.
pub fn daemon_not_running() -> Failure {
    Failure::new(Code::NoDaemon, "cannot reach its daemon: it is not running")
        .hint(pacemaker::hint_or("woodward run FILE"))
}

/// Returns the error for a path that is in a history but that no daemon has. Either its daemon is
/// not running, or the path was removed from the running tree.
pub fn path_not_running(client: &Client, path: &str) -> Failure {
    if is_in_running_tree(client, path) {
        let message = format!("cannot find {path}: it is no longer part of the running tree");
        return Failure::new(Code::NoDaemon, message)
            .hint("run `woodward status --all` to list all paths");
    }
    daemon_not_running()
}

/// Returns whether `path` is below the root of a tree that runs.
pub fn is_in_running_tree(client: &Client, path: &str) -> bool {
    let tree = ChildPath::new(path).tree();
    path != tree && client.locate(tree).is_ok_and(|(_, found)| found == tree)
}

/// Resolves `asked` to one tree and a full path in it.
pub fn locate<'a>(known: &'a [LastKnown], asked: &str) -> Result<(&'a LastKnown, String), Failure> {
    let paths = || known.iter().flat_map(|last| last.rows.iter().map(|row| row.path.as_str()));
    let found = resolve::candidates(asked, paths());
    match found.as_slice() {
        [path] => known
            .iter()
            .find(|last| last.rows.iter().any(|row| row.path == *path))
            .map(|last| (last, (*path).to_owned()))
            .ok_or_else(|| Failure::usage(format!("cannot find {asked}: no such path"))),
        [] => {
            let failure =
                Failure::usage(format!("cannot find {asked}: no such path in the history"));
            Err(match resolve::nearest(asked, paths()) {
                Some(path) => failure.hint(format!("did you mean {path}?")),
                None => failure.hint("woodward status"),
            })
        }
        several => {
            let several = resolve::listed(several);
            Err(Failure::usage(format!("{asked} is ambiguous; it matches:{several}"))
                .hint("use a longer path"))
        }
    }
}
