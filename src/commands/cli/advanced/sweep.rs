//! `woodward sweep`: terminates the processes that a killed woodward left behind.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use woodward_host::os;
use woodward_host::settings;
use woodward_model::util::report::{Code, Failure, end, print};
use woodward_model::util::values::quantities;
use woodward_server::control::places::Places;
use woodward_server::control::target::host;
use woodward_server::daemon::existing::other_trees_left;
use woodward_server::daemon::lost_state;
use woodward_server::daemon::trees::{self, Trees};

use crate::cli::running::run;
use crate::operations::sweep::terminate_leftovers;

/// Stop the processes left behind by a woodward that was killed
///
/// You do not need this before restarting woodward: `woodward run` takes over
/// the running services. If the tree file no longer exists, give the tree's id.
/// If the killed woodward ran several trees, name all of them.
///
/// As ExecStopPost= of a unit, it stops nothing after a failure
/// ($SERVICE_RESULT), because systemd is about to restart woodward. It does
/// clean up after a stop that timed out.
#[derive(clap::Args)]
#[command(
    mut_arg("init", |arg| arg.help("Read the tree files as `run --init` does")),
    mut_arg("at", |arg| arg.help("The subtree that was given to `run --at`"))
)]
pub(crate) struct Args {
    #[command(flatten)]
    trees: Trees,
    /// The directory that was given to `run --state`
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    /// Time between SIGTERM and SIGKILL
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = quantities::duration)]
    within: Duration,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    end(sweep(args).map(|()| Code::Done))
}

fn sweep(mut args: Args) -> Result<(), Failure> {
    if std::env::var("SERVICE_RESULT")
        .is_ok_and(|result| result != "success" && result != "timeout")
    {
        if let Ok(places) =
            run::state_name(&mut args.trees, args.state.as_deref()).and_then(|name| places_of(&name, &args))
            // A unit that was refused must not lift the limits of the woodward that runs its tree.
            && woodward_keeper::served(&places.run).is_none()
        {
            os::make_room(&places.run);
        }
        print(
            "nothing was stopped, because the woodward unit has failed: if any services still run, they are left for its next start\n",
        );
        return Ok(());
    }
    // The stop command of a unit cleans up after all trees, including those that an apply has added.
    let names_trees = !args.trees.files.is_empty() && std::env::var_os("SERVICE_RESULT").is_none();
    let (name, ids) = match known_trees(&args) {
        Some((name, ids)) => (name, Some(ids)),
        None => (state_name(&mut args.trees, args.state.as_deref())?, run::tree_ids(&args.trees)),
    };
    let places = places_of(&name, &args)?;
    lost_state::recover(
        &places,
        host().has_sessions() && args.state.is_none(),
        &format!("sweep {name}"),
    )?;
    if names_trees {
        let ids = ids.or_else(|| computed_ids(&args.trees)).unwrap_or_else(|| vec![name]);
        refuse_unnamed_trees(&places.run, &ids, args.state.as_deref())?;
    }
    match terminate_leftovers(&places.run, args.within)? {
        0 => {}
        count => {
            let es = if count == 1 { "" } else { "es" };
            print(&format!("{count} process{es} stopped\n"));
        }
    }
    Ok(())
}

/// Like [`run::state_name`], but does not advise `woodward run` to an operator who wants to stop
/// services.
fn state_name(trees: &mut Trees, state: Option<&Path>) -> Result<String, Failure> {
    if trees.files.is_empty() {
        let directory = settings::load(&[]).map_err(trees::cannot_read_settings)?.settings.trees;
        if trees::installed_tree_files(&directory).is_err_and(|it| it.code == Code::Usage) {
            let why = format!("no tree file given, and none in {}", directory.display());
            return Err(Failure::usage(format!("cannot sweep: {why}"))
                .hint("name a tree file or the id of a tree: woodward sweep FILE"));
        }
    }
    run::state_name(trees, state)
}

/// If the arguments are the IDs of trees instead of files, returns the ID that their run state is
/// named after, and all of them. The tree files may no longer exist.
fn known_trees(args: &Args) -> Option<(String, Vec<String>)> {
    let id = |name: &PathBuf| name.to_str().filter(|_| !name.is_file()).map(str::to_owned);
    let ids: Vec<String> = args.trees.files.iter().map(id).collect::<Option<_>>()?;
    let kept = host().kept(args.state.as_deref());

    let known: Vec<&String> = ids.iter().filter(|id| kept.contains_key(*id)).collect();
    let has_processes = |id: &&&String| {
        kept[**id].run.as_deref().is_some_and(|run| !woodward_keeper::noted(run).is_empty())
    };
    let name = known.iter().find(has_processes).or(known.first())?.to_string();
    Some((name, ids))
}

/// Returns the IDs of trees whose `id` has variables, if their files can be loaded.
fn computed_ids(files: &Trees) -> Option<Vec<String>> {
    let (plans, _) = trees::plans(files).ok()?;
    Some(plans.iter().map(|plan| plan.tree.id.to_string()).collect())
}

/// Fails if the run state also has processes of trees other than those in `named`.
fn refuse_unnamed_trees(run: &Path, named: &[String], state: Option<&Path>) -> Result<(), Failure> {
    let others = other_trees_left(run, named);
    if others.is_empty() {
        return Ok(());
    }

    let message = format!(
        "cannot sweep {}: the killed woodward also ran {}",
        named.join(", "),
        others.join(", ")
    );
    let state = state.map(|state| format!(" --state {}", state.display())).unwrap_or_default();
    Err(Failure::usage(message).hint(format!(
        "to stop the services of all these trees, run `woodward sweep {} {}{state}`",
        named.join(" "),
        others.join(" ")
    )))
}

fn places_of(name: &str, args: &Args) -> Result<Places, Failure> {
    let failed =
        |e| Failure::new(Code::NotPermitted, format!("cannot find the run state of {name}: {e}"));
    host().places(name, None, args.state.as_deref()).map_err(failed)
}
