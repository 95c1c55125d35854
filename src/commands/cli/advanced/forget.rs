//! `woodward forget`: deletes the history, revisions and run state, or saved variables, of trees
//! that are not running.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use woodward_host::record::events::fact::FactLine;
use woodward_model::util::report::{self, Code, Failure};
use woodward_runtime::changes::store::revisions_directory;
use woodward_runtime::saved;
use woodward_server::control::offline;
use woodward_server::control::places::Kept;
use woodward_server::control::resolve;
use woodward_server::control::target::{Target, host};
use woodward_server::daemon::existing::other_trees_left;

/// Delete the history of a tree that is not running
///
/// This also deletes its revisions and its last lines of output, and `status` no
/// longer lists the tree. Log files named in its tree file are kept. The command
/// refuses a tree that is running or still has processes. Trees that ran in one
/// woodward share their history, and must be named together.
///
/// With --var, it keeps the history and deletes only variables that were saved
/// with `apply --save`. Use this if a saved value keeps the tree from starting.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Tree names, as shown by `woodward status`
    #[arg(value_name = "TREE", required = true)]
    trees: Vec<String>,
    /// Delete only the saved value of this variable
    #[arg(long = "var", value_name = "NAME")]
    vars: Vec<String>,
    /// The directory that was given to `run --state`
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

/// Runs the command. All trees are checked before any is deleted.
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(forget(&args).map(|()| Code::Done))
}

fn forget(args: &Args) -> Result<(), Failure> {
    // The trees of each running daemon.
    let running: Vec<Vec<String>> = match args.target.client() {
        Ok(client) => {
            client.endpoints().iter().map(|endpoint| endpoint.daemon.trees.clone()).collect()
        }
        Err(failure) if failure.code == Code::NoDaemon => Vec::new(),
        Err(failure) => return Err(failure),
    };

    if !args.vars.is_empty() {
        return args
            .trees
            .iter()
            .try_for_each(|tree| forget_saved(args, tree.trim_matches('/'), &running.concat()));
    }

    let kept = host().kept(args.state.as_deref());
    let state = args.state.clone().or(host().state);
    let state_flag = args
        .state
        .as_ref()
        .map(|state| format!(" --state {}", state.display()))
        .unwrap_or_default();
    let is_named = |name: &str| args.trees.iter().any(|tree| tree.trim_matches('/') == name);
    let refuse_shared = |asked: &str, others: &[&str]| {
        let named = args.trees.iter().map(|tree| tree.trim_matches('/'));
        let all = with_shared_histories(named.chain(others.iter().copied()), &kept).join(" ");
        let others = others.join(", ");
        Failure::usage(format!("cannot forget {asked}: it shares its history with {others}"))
            .hint(format!("to delete it for all of them, run `woodward forget {all}{state_flag}`"))
    };

    // A tree whose events are in another tree's history is reported only after that history is
    // deleted.
    let mut directories = Vec::new();
    let mut shared = Vec::new();
    for asked in &args.trees {
        let asked = asked.trim_matches('/');
        let has_events = |kept: &Kept| {
            offline::read_events(kept).is_some_and(|all| all.iter().any(|fact| fact.path == asked))
        };
        let (deleted, remaining): (Vec<&String>, Vec<&String>) = kept
            .iter()
            .filter(|(tree, kept)| *tree != asked && has_events(kept))
            .map(|(tree, _)| tree)
            .partition(|tree| is_named(tree));

        let Some(stored) = kept.get(asked) else {
            if let Some(first) = remaining.first() {
                return Err(refuse_shared(asked, &[first.as_str()]));
            }
            if !deleted.is_empty() {
                shared.push((
                    asked,
                    Vec::from_iter(state.as_ref().map(|state| revisions_directory(state, asked))),
                ));
                continue;
            }

            let failure = Failure::usage(format!(
                "cannot forget {asked}: no tree of that name has a history"
            ));
            return Err(match resolve::nearest(asked, kept.keys().map(String::as_str)) {
                Some(near) => failure.hint(format!("did you mean {near}?")),
                None => failure.hint("run `woodward status` to list the trees"),
            });
        };

        let facts = offline::read_events(stored).unwrap_or_default();
        check_not_running(asked, stored, &facts, &running, &state_flag)?;

        let others: Vec<&str> = trees_in(&facts).into_iter().filter(|it| !is_named(it)).collect();
        if !others.is_empty() {
            return Err(refuse_shared(asked, &others));
        }
        for other in remaining {
            report::print_stderr(format_args!(
                "warning: some events of {asked} remain in the history of {other}"
            ));
        }

        let revisions = state.iter().map(|state| revisions_directory(state, asked));
        let own = stored.history.iter().chain(&stored.run).cloned();
        directories.push((asked, revisions.chain(own).collect::<Vec<_>>()));
    }

    for (asked, directories) in directories.into_iter().chain(shared) {
        delete_history(asked, &directories)?;
    }

    Ok(())
}

/// Returns the trees that have events in a history.
fn trees_in(facts: &[FactLine]) -> BTreeSet<&str> {
    let paths = facts.iter().map(|fact| fact.path.as_str());
    paths.filter(|path| !path.is_empty() && !path.contains('/')).collect()
}

/// Returns these trees, and all that would lose events if their histories were deleted.
fn with_shared_histories<'a>(
    trees: impl Iterator<Item = &'a str>,
    kept: &BTreeMap<String, Kept>,
) -> Vec<String> {
    let mut open: Vec<String> = trees.map(str::to_owned).collect();
    let mut all = BTreeSet::new();
    while let Some(tree) = open.pop() {
        let stored = kept.get(&tree);
        if all.insert(tree)
            && let Some(facts) = stored.and_then(offline::read_events)
        {
            open.extend(trees_in(&facts).into_iter().map(str::to_owned));
        }
    }
    all.into_iter().collect()
}

/// Deletes the directories of the tree `asked`. Those that do not exist are skipped.
fn delete_history(asked: &str, directories: &[PathBuf]) -> Result<(), Failure> {
    for directory in directories {
        if let Err(error) = std::fs::remove_dir_all(directory)
            && error.kind() != io::ErrorKind::NotFound
        {
            let message = format!("cannot forget {asked}: {}: {error}", directory.display());
            return Err(Failure::new(Code::NotPermitted, message));
        }
    }
    report::print(&format!("deleted the history of {asked}\n"));
    Ok(())
}

/// Fails if the tree `asked` is running, shares its history with a running tree, or still has
/// processes. `facts` are the events of its history.
fn check_not_running(
    asked: &str,
    stored: &Kept,
    facts: &[FactLine],
    running: &[Vec<String>],
    state_flag: &str,
) -> Result<(), Failure> {
    let shutdown = |tree: &str| {
        let daemon = running.iter().find(|trees| trees.iter().any(|id| id == tree));
        format!("woodward shutdown {}", daemon.map_or(tree.to_owned(), |trees| trees.join(" ")))
    };

    let is_running = running.iter().flatten().any(|id| id == asked);
    let has_events = |id: &&String| facts.iter().any(|fact| fact.path == **id);
    if !is_running && let Some(other) = running.iter().flatten().find(has_events) {
        let message =
            format!("cannot forget {asked}: it shares its history with {other}, which is running");
        return Err(Failure::new(Code::Failed, message).hint(shutdown(other)));
    }

    if is_running || stored.run.as_deref().and_then(woodward_keeper::served).is_some() {
        return Err(Failure::new(Code::Failed, format!("cannot forget {asked}: it is running"))
            .hint(shutdown(asked)));
    }

    if let Some(run) = &stored.run
        && let left @ 1.. = woodward_keeper::noted(run).len()
    {
        let (es, runs, them) = if left == 1 { ("", "is", "it") } else { ("es", "are", "them") };
        let message = format!("cannot forget {asked}: {left} process{es} {runs} still running");
        let mut trees = vec![asked.to_owned()];
        trees.extend(other_trees_left(run, &[asked.to_owned()]));
        let sweep = format!("woodward sweep {}{state_flag}", trees.join(" "));
        let mut hint = format!("run `{sweep}` to stop {them}");
        if !woodward_host::os::pacemaker::is_running() {
            hint += &format!(", or `woodward run FILE` to supervise {them} again");
        }
        return Err(Failure::new(Code::Failed, message).hint(hint));
    }
    Ok(())
}

/// Deletes saved variables. A running tree is refused, because its daemon would write them again.
fn forget_saved(args: &Args, tree: &str, running: &[String]) -> Result<(), Failure> {
    let names = args.vars.join(", ");
    if running.iter().any(|id| id == tree) {
        return Err(Failure::new(
            Code::Failed,
            format!("cannot forget {names}: {tree} is running"),
        )
        .hint(format!(
            "run woodward apply FILE --unset {}, where FILE is the tree file of {tree}",
            args.vars.join(" --unset ")
        )));
    }
    let directory = args.state.clone().or(host().state).ok_or_else(|| {
        Failure::usage(format!("cannot forget {names}: there is no state directory"))
            .hint("add --state DIR")
    })?;
    saved::forget_variables(&directory, tree, &args.vars)?;
    report::print(&format!("deleted the saved value of {names} for {tree}\n"));
    Ok(())
}
