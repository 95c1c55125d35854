//! Refuses the commands that need a daemon, and names the command that does their job for an
//! installed tree.

use std::path::PathBuf;

use clap::ArgMatches;
use woodward_formats::units::Scope;
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_server::control::target::Target;
use woodward_server::daemon::trees::literal_tree_id;

use super::{Division, Selected, quoted};
use crate::systemd::installed::Installed;

/// The commands that also work from the history of a tree that is not running.
const REPORTS: [&str; 5] = ["why", "events", "incidents", "availability", "revisions"];

/// The other commands that need a daemon.
const ACTIONS: [&str; 15] = [
    "start", "stop", "restart", "reload", "signal", "shutdown", "apply", "rollback", "set", "hold",
    "release", "silence", "attach", "exec", "top",
];

/// Fails if the command is aimed at a tree that systemd runs.
pub(in crate::cli) fn refuse_command(matches: &ArgMatches) -> Result<(), Failure> {
    let Some((command, given)) = matches.subcommand() else { return Ok(()) };
    let is_report = REPORTS.contains(&command);
    if !is_report && !ACTIONS.contains(&command) {
        return Ok(());
    }
    woodward_keeper::first::unblock();

    let path_of = |id| given.try_get_one::<PathBuf>(id).ok().flatten();
    let target = path_of("socket").cloned().map_or_else(Target::any, Target::at);
    let mut asked =
        ["paths", "path", "trees", "tree", "remove"].map(|id| values(given, id)).concat();
    // Reading a pipe would take its contents away from the command.
    asked.extend(
        path_of("file").filter(|file| file.is_file()).and_then(|file| literal_tree_id(file)),
    );

    let state = path_of("state").map(PathBuf::as_path);
    let mut division = match Division::of(&asked, &target, state) {
        Ok(Some(division)) => division,
        // The ID in a tree file is not a mistyped path.
        Err(failure) if path_of("file").is_none() => return Err(failure),
        Ok(None) | Err(_) => return Ok(()),
    };

    let mut daemon_trees = division.endpoints().iter().flat_map(|endpoint| &endpoint.daemon.trees);
    let has_daemon_inside = daemon_trees.any(|tree| division.covers(tree));
    let has_daemons = has_daemon_inside || division.has_other_daemons();
    // A daemon may run the tree while its units are stopped, and then has its history.
    let is_for_daemon = is_report || has_daemons && (asked.is_empty() || command == "apply");
    division.trees.retain(|tree| {
        let is_supervised = tree.tops.iter().all(|top| tree.units.is_supervised(top));
        let needs_its_daemon = is_supervised && (is_report || tree.units.is_running());
        !(needs_its_daemon || is_for_daemon && tree.is_stopped())
    });
    if division.trees.is_empty() {
        return Ok(());
    }

    let paths: Vec<&str> =
        division.trees.iter().flat_map(|tree| &tree.tops).map(String::as_str).collect();
    let paths = paths.join(", ");
    let hints: Vec<String> = division.trees.iter().map(|tree| hint(command, given, tree)).collect();
    let hint = hints.join("; ");

    // The daemons still get the part of the command that is theirs.
    let is_shared = asked.iter().all(|argument| division.rest.contains(argument));
    if has_daemons && is_shared || has_daemon_inside && path_of("file").is_some() {
        print_stderr(format_args!(
            "warning: this command leaves out the systemd units of {paths}; {hint}"
        ));
        return Ok(());
    }

    let code = if has_daemons { Code::Usage } else { Code::NoDaemon };
    let message =
        format!("cannot use woodward {command} on {paths}: it is installed as systemd units");
    Err(Failure::new(code, message).hint(hint))
}

fn values(given: &ArgMatches, id: &str) -> Vec<String> {
    let values = given.try_get_raw(id).ok().flatten().into_iter().flatten();
    values.map(|value| value.to_string_lossy().into_owned()).collect()
}

/// Returns what must follow a `woodward units` command to select the tree's manager.
fn scope_option(units: &Installed) -> &'static str {
    if units.scope == Scope::User { " --user-scope" } else { "" }
}

fn hint(command: &str, given: &ArgMatches, tree: &Selected) -> String {
    let tops = || tree.tops.iter().map(String::as_str);
    let systemctl = |verb: &str| tree.systemctl(verb, tops());
    let scope = scope_option(&tree.units);
    let file =
        values(given, "file").pop().unwrap_or_else(|| tree.units.source.display().to_string());
    let apply = format!("woodward units apply{scope} {}", quoted(&file));
    let is_set = |id| matches!(given.try_get_one::<bool>(id), Ok(Some(true)));

    match command {
        // The unit of a child cannot start without the unit of its tree.
        "start" | "restart" | "release" if !tree.units.is_running() => {
            format!("run {}", tree.start_command())
        }
        "start" | "stop" | "restart" | "reload" => format!("run {}", systemctl(command)),
        "shutdown" => format!("run {}", systemctl("stop")),
        "signal" => {
            let signal = quoted(&values(given, "signal").concat().to_uppercase());
            format!("run {}", systemctl(&format!("kill --kill-who=main --signal={signal}")))
        }
        "hold" => format!("units have no holds; to keep it down, run {}", systemctl("stop")),
        "release" => format!("units have no holds; to bring it up, run {}", systemctl("start")),
        "set" => {
            format!("run {} with a limit such as MemoryMax=2G", systemctl("set-property --runtime"))
        }
        "silence" => format!("units have no silences; for maintenance, run {}", systemctl("stop")),

        "apply" if !values(given, "remove").is_empty() => {
            format!("run woodward units remove{scope} {}", tree.units.tree)
        }
        "apply" if is_set("dry_run") => format!("run {apply} --dry-run"),
        "apply" if !is_set("undo") => format!("run {apply}"),
        "apply" | "rollback" | "revisions" => {
            format!("units have no revisions; to go back, restore the earlier file and run {apply}")
        }

        "top" => "run woodward status --watch".to_owned(),
        "attach" => {
            format!(
                "units have no console; to follow the output, run {} -f",
                tree.journalctl(tops())
            )
        }
        "exec" => format!(
            "to enter its namespaces, run nsenter -a -t $({})",
            systemctl("show -P MainPID")
        ),
        _ => format!("run {}", tree.journalctl(tops())),
    }
}
