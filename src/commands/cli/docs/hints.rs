//! Hints for command lines that woodward does not accept: the equivalents of other tools' commands
//! and options, and corrections of typos.
//!
//! In these tables, a command line begins with `woodward` and ends at a comma, a semicolon or
//! ` to `. The tests parse each one.

use std::path::{Path, PathBuf};

use woodward_model::util::report::{Code, Failure};
use woodward_model::util::values::shell_quote;
use woodward_server::control::resolve;

/// Commands of tools such as `systemctl`, `supervisorctl`, `pm2`, `docker compose` and `svc`, with
/// their woodward equivalent.
#[rustfmt::skip]
const FOREIGN_COMMANDS: &[(&[&str], &str)] = &[
    (&["add", "create"], "describe the service in a [[child]] table of the tree file, and run woodward apply FILE"),
    (&["build", "pull"], "build or pull with your usual tools, then run woodward apply FILE"),
    (&["cat"], "woodward plan FILE PATH"),
    (&["clean"], "woodward forget TREE"),
    (&["config", "convert"], "woodward check FILE, or woodward plan FILE PATH to see the keys of a service"),
    (&["crm_mon", "pcs"], "woodward cluster status"),
    (&["crm_resource", "migrate", "move", "switchover"], "woodward cluster move GROUP NODE"),
    (&["crm_simulate", "what-if"], "woodward cluster what-if kill NODE"),
    (&["crm_standby", "drain", "standby"], "woodward cluster drain NODE"),
    (&["cron", "crontab", "timer", "timers"], "give a one-shot the key `schedule`; see woodward help schedule, or woodward import crontab FILE"),
    (&["daemon-reexec", "updatePM2"], "woodward upgrade"),
    (&["daemon-reload", "deploy", "update"], "woodward apply FILE"),
    (&["del", "delete", "remove", "rm"], "delete the service from the tree file and run woodward apply FILE, or run woodward apply --remove TREE"),
    (&["describe", "desc", "info", "inspect", "pid"], "woodward status PATH"),
    (&["diff"], "woodward apply --dry-run"),
    (&["down"], "woodward stop PATH, or woodward shutdown to stop everything"),
    (&["ecosystem", "generate", "new"], "woodward init -- COMMAND"),
    (&["edit"], "edit the tree file, and run woodward apply FILE"),
    (&["env", "printenv"], "woodward exec PATH -- env to print the variables; to set them, see woodward help environment"),
    (&["exit", "kill-server", "quit", "term"], "woodward shutdown"),
    (&["failover"], "woodward cluster move GROUP"),
    (&["fg"], "woodward logs -f PATH, or woodward attach PATH to type into its console"),
    (&["flush", "clear", "logrotate", "reloadLogs", "rotate"], "log files are rotated by size; see woodward help output"),
    (&["is-active", "is-failed", "is-system-running", "health", "ping"], "woodward is-up [PATH]"),
    (&["is-enabled"], "woodward trees to list the trees that start at boot"),
    (&["jobs", "list-timers"], "woodward status to see scheduled jobs, or woodward start PATH to run one now"),
    (&["journalctl", "log"], "woodward logs [PATH]"),
    (&["kill"], "woodward stop PATH, or woodward signal PATH SIGNAL to send a signal, or woodward shutdown to stop everything"),
    (&["list", "avail", "l", "list-unit-files", "services"], "woodward status --all"),
    (&["list-dependencies", "deps", "graph"], "woodward plan FILE"),
    (&["list-jobs"], "woodward waits"),
    (&["list-units", "jlist", "prettylist"], "woodward status --json"),
    (&["ls", "ps"], "woodward status"),
    (&["maintail", "history"], "woodward events"),
    (&["maintenance"], "woodward cluster maintenance on"),
    (&["mask"], "woodward stop --save PATH to keep a service down, also after a reboot"),
    (&["monit", "monitor", "dash", "dashboard", "stats"], "woodward top"),
    (&["pause"], "woodward stop PATH, or woodward hold PATH to suspend only its restarts"),
    (&["reread"], "woodward apply --dry-run to see what has changed, then woodward apply"),
    (&["reset-failed", "unmask", "reset"], "woodward start PATH"),
    (&["resurrect"], "woodward run -d FILE"),
    (&["revert", "undo"], "woodward rollback"),
    (&["save", "dump"], "the tree file already lists the services; run woodward enable FILE to start them at boot"),
    (&["scale"], "set the number of copies with the key `each` and run woodward apply FILE; see woodward help each"),
    (&["sendSignal"], "woodward signal PATH SIGNAL"),
    (&["set-property"], "woodward set PATH KEY=VALUE"),
    (&["shell", "sh"], "woodward exec PATH -- sh"),
    (&["show"], "woodward status PATH, or woodward status --json"),
    (&["startOrRestart", "startOrReload"], "woodward apply FILE, or woodward run -d FILE to start the daemon"),
    (&["startup", "install", "autostart", "boot"], "woodward enable FILE to start a tree at boot"),
    (&["tail"], "woodward logs -f [PATH]"),
    (&["tree"], "woodward status, or woodward plan FILE"),
    (&["try-restart", "condrestart", "reload-or-restart", "force-reload"], "woodward restart PATH, or woodward reload PATH"),
    (&["undrain", "unstandby"], "woodward cluster undrain NODE"),
    (&["unpause", "resume"], "woodward start PATH, or woodward release PATH to end a hold"),
    (&["unstartup", "uninstall"], "woodward disable TREE"),
    (&["up"], "woodward run FILE, or woodward run -d FILE to run in the background"),
    (&["validate", "configtest", "lint", "test", "verify"], "woodward check FILE"),
    (&["version"], "woodward --version"),
    (&["wait"], "woodward is-up --wait TIME"),
    (&["watch"], "woodward status --watch to follow the services, or woodward apply to restart those whose files have changed"),
];

/// Options of those tools, as (our commands, their options, hint). The empty command is the program
/// itself.
#[rustfmt::skip]
const FOREIGN_OPTIONS: &[(&[&str], &[&str], &str)] = &[
    (&[""], &["-v"], "woodward --version"),
    (&["", "run", "apply", "check"], &["-c", "-f", "--config", "--configuration", "--file"],
        "name the file without an option: woodward run FILE, or woodward apply FILE; other commands need no file"),
    (&["", "start", "stop", "restart", "status", "logs", "enable", "disable"], &["--user", "--system"],
        "leave it out: commands reach the trees of the user who runs them"),
    (&["", "status", "logs", "events"], &["--no-pager", "-l", "--full", "--nostream"],
        "leave it out: the output is printed once, without a pager"),
    (&["run"], &["-n", "--nodaemon", "--no-daemon", "--foreground"], "woodward run FILE to stay in the foreground"),
    (&["run"], &["--daemon", "--background", "--wait"], "woodward run -d FILE"),
    (&["run", "start"], &["--name", "--interpreter"],
        "services are described in a tree file; write one with woodward init -- COMMAND"),
    (&["run", "start", "apply"], &["-i", "--instances", "--scale"],
        "set the number of copies in the tree file; see woodward help each"),
    (&["run", "start", "restart"], &["--cron", "--cron-restart"], "set it in the tree file; see woodward help schedule"),
    (&["run", "start", "restart"], &["--max-memory-restart"], "set it in the tree file; see woodward help health.memory"),
    (&["run", "start", "apply"], &["-e", "--env"], "set it in the tree file; see woodward help environment"),
    (&["run", "start", "apply"], &["--env-file"], "set it in the tree file; see woodward help environment_file"),
    (&["run", "start", "restart"], &["--watch"],
        "files are not watched; run woodward apply to restart the services whose files have changed"),
    (&["start"], &["-d", "--detach"], "woodward run -d FILE to start a tree, or woodward start PATH to start a stopped service"),
    (&["start", "stop", "restart"], &["--no-block"], "use --no-wait, as in woodward restart --no-wait PATH"),
    (&["stop", "restart", "shutdown"], &["-t", "--time"], "set the stop timeout in the tree file; see woodward help child.shutdown"),
    (&["stop"], &["-f", "--force"], "woodward stop --now PATH to interrupt a busy service"),
    (&["restart", "reload"], &["--update-env"], "woodward apply to reread the tree file and its environment files"),
    (&["restart"], &["--no-deps"], "woodward restart --only PATH"),
    (&["enable"], &["--now"], "woodward run -d FILE, then woodward enable FILE"),
    (&["disable"], &["--now"], "woodward disable TREE, then woodward shutdown TREE"),
    (&["status"], &["-a"], "woodward status --all"),
    (&["status"], &["--failed"], "woodward is-up to list what is down"),
    (&["status", "logs", "events"], &["-o", "--output", "--format"], "use --json, as in woodward status --json"),
    (&["logs", "events"], &["-u", "--unit"], "name the service without an option: woodward logs PATH"),
    (&["logs"], &["-t", "--timestamps", "--timestamp"], "leave it out: every line has its time"),
    (&["logs"], &["-e", "-x"], "woodward logs PATH to see the last lines, or woodward why PATH to explain a failure"),
    (&["logs"], &["--err", "--out"], "the streams are merged by default; see woodward help stderr"),
    (&["signal"], &["-s", "--signal"], "woodward signal PATH SIGNAL"),
    (&["exec"], &["-i", "-t", "--interactive", "--tty"], "leave it out: woodward exec PATH -- COMMAND"),
];

/// Returns our equivalent of another tool's command.
pub(super) fn for_foreign_command(word: &str) -> Option<&'static str> {
    FOREIGN_COMMANDS.iter().find(|(theirs, _)| theirs.contains(&word)).map(|(_, hint)| *hint)
}

/// Suggests what to type instead of the unknown command `word`. `ours` lists the valid commands.
pub(crate) fn suggest_command(word: &str, ours: &[&str]) -> Option<String> {
    let typo =
        || resolve::nearest(word, ours.iter().copied()).map(|near| format!("woodward {near}"));
    let key =
        || super::keys::is_key(word).then(|| format!("that is a key; see woodward help {word}"));

    for_foreign_command(word).map(str::to_owned).or_else(key).or_else(typo)
}

/// Suggests the subcommand that `word` abbreviates or misspells. `above` has the commands before
/// it, each followed by a space.
pub(in crate::cli) fn suggest_subcommand(
    program: &clap::Command,
    above: &str,
    word: &str,
) -> Option<String> {
    let parent = above.split_whitespace().try_fold(program, |at, name| at.find_subcommand(name))?;
    let names: Vec<&str> = super::help::visible(parent).map(clap::Command::get_name).collect();

    let completions: Vec<&str> =
        names.iter().copied().filter(|name| name.starts_with(word)).collect();
    let name = match completions[..] {
        [only] => only,
        _ => resolve::nearest(word, names)?,
    };
    Some(format!("woodward {above}{name}; woodward {above}--help lists the commands"))
}

/// Suggests what to type instead of an option or operand that `command` does not take.
pub(in crate::cli) fn for_unknown_argument(command: &str, argument: &str) -> Option<&'static str> {
    match command {
        _ if argument.starts_with('-') => FOREIGN_OPTIONS
            .iter()
            .find(|(commands, options, _)| {
                commands.contains(&command) && options.contains(&argument)
            })
            .map(|(.., hint)| *hint),
        "exec" => Some("put -- before the command: woodward exec PATH -- COMMAND"),
        "init" => Some("put -- before the command: woodward init -- COMMAND"),
        _ => None,
    }
}

/// Suggests how to complete a command that other tools apply to everything if it names no service.
pub(in crate::cli) fn for_missing_path(command: &str) -> Option<String> {
    match command {
        "start" | "stop" | "restart" => {
            Some(format!("woodward {command} PATH, or woodward {command} --all"))
        }
        "reload" => {
            Some("woodward reload PATH, or woodward apply to reread the tree files".to_owned())
        }
        _ => None,
    }
}

/// Replaces the hint of a `start` that found no service because it was given a file, as pm2 would
/// be.
pub(in crate::cli) fn for_start_of_file(paths: &[String], failure: Failure) -> Failure {
    let [name] = paths else { return failure };
    let file = Path::new(name);
    let Some(extension) = file.extension() else { return failure };
    if !file.is_file() {
        return failure;
    }

    let name = shlex::try_quote(name).unwrap_or_default();
    match failure.code {
        Code::NoDaemon if extension == "toml" => {
            failure.hint(woodward_host::os::pacemaker::hint_or(format!("woodward run -d {name}")))
        }
        Code::Usage if extension == "toml" => failure.hint(format!("woodward apply {name}")),
        Code::NoDaemon | Code::Usage => failure
            .hint("services are described in a tree file; write one with woodward init -- COMMAND"),
        _ => failure,
    }
}

/// Adds a hint to the failure of a `run` that was given a command instead of tree files.
pub(in crate::cli) fn for_run_of_command(files: &[PathBuf], failure: Failure) -> Failure {
    let is_command = files.first().is_some_and(|first| {
        first.extension().is_none() && first.components().count() == 1 && !first.is_file()
    });
    if !is_command || failure.code != Code::Config || failure.hint.is_some() {
        return failure;
    }

    let words: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
    let command = shell_quote(&words);
    failure.hint(format!(
        "if that is a command, use woodward run -- {command}, or write a tree file with woodward init -- {command}"
    ))
}

#[cfg(test)]
mod tests {
    use clap::error::ErrorKind;

    use super::*;
    use crate::cli::definition;
    use crate::cli::docs::keys::is_key;

    /// Returns the command lines in a hint, with a valid value for each placeholder.
    fn command_lines(hint: &str) -> Vec<String> {
        let clauses = hint.split([',', ';']).flat_map(|clause| clause.split(" to "));
        let lines = clauses.filter_map(|clause| Some(&clause[clause.find("woodward ")?..]));
        lines.map(|line| line.replace("TIME", "1m").replace("KEY=VALUE", "memory_max=1G")).collect()
    }

    #[test]
    fn every_hinted_command_line_parses_and_every_hinted_key_exists() {
        let of_commands = FOREIGN_COMMANDS.iter().map(|(_, hint)| *hint);
        let of_options = FOREIGN_OPTIONS.iter().map(|(.., hint)| *hint);
        let of_operands =
            ["exec", "init"].into_iter().filter_map(|name| for_unknown_argument(name, "x"));
        let mut hints: Vec<String> =
            of_commands.chain(of_options).chain(of_operands).map(Into::into).collect();
        hints.extend(
            ["start", "stop", "restart", "reload"].into_iter().filter_map(for_missing_path),
        );

        let mut program = definition();
        for hint in &hints {
            let lines = command_lines(hint);
            assert!(!lines.is_empty() || hint.starts_with("leave it out: "), "{hint}");
            assert!(hint.split('`').skip(1).step_by(2).all(is_key), "{hint}");

            for line in lines {
                if let Some(key) = line.strip_prefix("woodward help ") {
                    assert!(is_key(key) && program.find_subcommand(key).is_none(), "{hint}");
                } else if let Err(error) = program.try_get_matches_from_mut(line.split(' ')) {
                    assert_eq!(error.kind(), ErrorKind::DisplayVersion, "{hint}: {error}");
                }
            }
        }
    }

    #[test]
    fn every_row_can_be_reached() {
        let mut program = definition();
        for (words, hint) in FOREIGN_COMMANDS {
            for word in *words {
                assert!(program.find_subcommand(word).is_none(), "{word} is our command");
                assert_eq!(for_foreign_command(word), Some(*hint), "{word}");
            }
        }

        for (commands, options, hint) in FOREIGN_OPTIONS {
            for (command, option) in
                commands.iter().flat_map(|name| options.iter().map(move |it| (name, it)))
            {
                let line = format!("woodward {command} {option}");
                let error = program.try_get_matches_from_mut(line.split_whitespace()).err();
                assert_eq!(
                    error.map(|error| error.kind()),
                    Some(ErrorKind::UnknownArgument),
                    "{line}"
                );
                assert_eq!(for_unknown_argument(command, option), Some(*hint), "{line}");
            }
        }
    }
}
