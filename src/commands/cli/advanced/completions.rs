//! `woodward completions SHELL`, and the internal command through which its scripts get the names
//! of services.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use clap::{Arg, Command};
use clap_complete::Shell;
use woodward_model::util::report::{self, Code};
use woodward_server::control::api::requests;
use woodward_server::control::target::Target;

use crate::cli::docs::help;

/// The longest time for which a daemon that does not answer can block the shell.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

const BASH: &str = r#"
_woodward_services() {
    mapfile -t COMPREPLY < <("$1" complete -- "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null)
    [[ ${#COMPREPLY[@]} -gt 0 ]] || _woodward "$@"
}
complete -F _woodward_services -o bashdefault -o default woodward
"#;

/// Replaces the first line of the generated function. This wraps the function and renames it to
/// `_woodward_arguments`.
const ZSH: &str = r#"_woodward() {
    local -a names
    names=(${(f)"$($words[1] complete -- "${(@Q)words[2,CURRENT]}" 2>/dev/null)"})
    if (( $#names )); then
        compadd -a names
    else
        _woodward_arguments "$@"
    fi
}

_woodward_arguments() {"#;

const FISH: &str = r#"
function __fish_woodward_services
    set -l words (commandline -opc)
    set -l current (commandline -ct)
    set -l program $words[1]
    set -e words[1]
    command $program complete -- $words "$current" 2>/dev/null
end
complete -c woodward -n '__fish_woodward_services | string length -q' -f -a '(__fish_woodward_services)'
"#;

/// Print a shell completion script
///
/// The scripts for bash, zsh and fish also complete the names of the services
/// of a running daemon.
#[derive(clap::Args)]
#[command(after_help = "To try it in bash: source <(woodward completions bash)")]
pub(crate) struct Args {
    /// The shell to print a script for
    shell: Shell,
}

/// Prints the script.
pub(crate) fn run(args: Args) -> ExitCode {
    let mut program = without_hidden(&crate::cli::definition()).version(env!("CARGO_PKG_VERSION"));
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut program, "woodward", &mut script);
    let script = String::from_utf8_lossy(&script).into_owned();
    report::print(&match args.shell {
        Shell::Bash => script + BASH,
        Shell::Zsh => script.replacen("_woodward() {", ZSH, 1),
        Shell::Fish => script + FISH,
        _ => script,
    });
    Code::Done.into()
}

/// Copies a command without its hidden subcommands and options. `clap_complete` would offer them,
/// and clap cannot remove them.
fn without_hidden(command: &Command) -> Command {
    // clap needs `'static` names. Leaking them is harmless, because the program is about to exit.
    let leak = |name: &str| -> &'static str { name.to_owned().leak() };
    let copy = |arg: &Arg| {
        Arg::new(arg.get_id().clone())
            .short(arg.get_short())
            .long(arg.get_long().map(leak))
            .visible_aliases(arg.get_visible_aliases().into_iter().flatten().map(leak))
            .help(arg.get_help().cloned().unwrap_or_default())
            .action(arg.get_action().clone())
            .num_args(arg.get_num_args().unwrap_or_default())
            .value_parser(arg.get_value_parser().clone())
            .value_hint(arg.get_value_hint())
            .required(arg.is_required_set())
            .last(arg.is_last_set())
    };
    let is_own =
        |arg: &&Arg| !arg.is_hide_set() && !["help", "version"].contains(&arg.get_id().as_str());
    Command::new(leak(command.get_name()))
        .about(help::summary(command))
        .args(command.get_arguments().filter(is_own).map(copy))
        .subcommands(help::visible(command).map(without_hidden))
}

/// Print the service names that complete a command line
#[derive(clap::Args)]
pub(crate) struct CompleteArgs {
    /// The arguments up to and including the one under the cursor
    #[arg(last = true)]
    words: Vec<String>,
}

/// Prints one candidate per line. Prints nothing if no name is expected or no daemon answers.
pub(crate) fn complete(args: &CompleteArgs) -> ExitCode {
    if let Some((current, before)) = args.words.split_last()
        && !current.starts_with('-')
        && let Some(ExpectedName { trees_only, socket }) =
            expected_name(&crate::cli::definition(), before)
    {
        let mut paths =
            running_paths(socket.map_or_else(Target::any, |socket| Target::at(socket.into())));
        paths.retain(|path| !trees_only || !path.contains('/'));
        report::print(
            &candidates(&paths, current).iter().map(|name| format!("{name}\n")).collect::<String>(),
        );
    }
    Code::Done.into()
}

/// Indicates that the next argument is the name of a running service or tree.
#[derive(Debug, PartialEq, Eq)]
struct ExpectedName<'a> {
    trees_only: bool,
    /// The value of `--socket`, if it was given.
    socket: Option<&'a str>,
}

/// Returns which kind of name is expected after `words`, or `None` if the next argument is not a
/// service or tree.
fn expected_name<'a>(mut command: &Command, words: &'a [String]) -> Option<ExpectedName<'a>> {
    let mut socket = None;
    let mut operands = 0;
    let mut depth = 0;

    // bash splits `--socket=PATH` into three words.
    let mut words = words.iter().map(String::as_str).filter(|word| *word != "=");
    while let Some(word) = words.next() {
        let is_named = |arg: &&Arg| match word.strip_prefix("--") {
            Some(name) => {
                arg.get_long() == Some(name)
                    || arg.get_all_aliases().is_some_and(|all| all.contains(&name))
            }
            None => arg.get_short().is_some_and(|short| word == format!("-{short}")),
        };

        if let Some(path) = word.strip_prefix("--socket=") {
            socket = Some(path);
        } else if word.starts_with('-') {
            if command
                .get_arguments()
                .find(is_named)
                .is_some_and(|arg| arg.get_action().takes_values())
            {
                let value = words.next()?;
                if word == "--socket" {
                    socket = Some(value);
                }
            }
        } else if let Some(below) = command.find_subcommand(word) {
            command = below;
            depth += 1;
        } else {
            operands += 1;
        }
    }

    let is_list = |arg: &&Arg| arg.get_num_args().is_some_and(|range| range.max_values() > 1);
    let operand = command
        .get_positionals()
        .nth(operands)
        .or_else(|| command.get_positionals().find(is_list))?;
    let asks_daemon =
        depth == 1 && command.get_arguments().any(|arg| arg.get_long() == Some("socket"));
    match operand.get_value_names()?.first()?.as_str() {
        "PATH" if asks_daemon => Some(ExpectedName { trees_only: false, socket }),
        "TREE" if asks_daemon => Some(ExpectedName { trees_only: true, socket }),
        _ => None,
    }
}

/// Returns the paths of all services and supervisors, or none if the daemons do not answer in time.
fn running_paths(target: Target) -> Vec<String> {
    let (sender, receiver) = mpsc::channel();
    // If the thread cannot start or finds no daemon, the channel closes and nothing is offered.
    let _query = thread::Builder::new().spawn(move || {
        let Ok(client) = target.client() else { return };
        let answers = client
            .endpoints()
            .iter()
            .filter_map(|at| client.call(at, requests::Status::rows("")).ok());
        let _ = sender.send(answers.flatten().map(|row| row.path).collect::<Vec<_>>());
    });
    receiver.recv_timeout(QUERY_TIMEOUT).unwrap_or_default()
}

/// Returns the paths that start with `prefix` and, once something is typed, the unique suffixes
/// that do.
fn candidates<'a>(paths: &'a [String], prefix: &str) -> Vec<&'a str> {
    let mut suffixes: BTreeMap<&str, usize> = BTreeMap::new();
    if !prefix.is_empty() {
        for path in paths {
            for (slash, _) in path.match_indices('/') {
                *suffixes.entry(&path[slash + 1..]).or_default() += 1;
            }
        }
    }
    let unique = suffixes.into_iter().filter(|(_, count)| *count == 1).map(|(suffix, _)| suffix);
    paths.iter().map(String::as_str).chain(unique).filter(|name| name.starts_with(prefix)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_expected_only_where_a_command_takes_them() {
        let program = crate::cli::definition();
        let check = |line: &str, wanted: Option<(bool, Option<&str>)>| {
            let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            let wanted = wanted.map(|(trees_only, socket)| ExpectedName { trees_only, socket });
            assert_eq!(expected_name(&program, &words), wanted, "{line}");
        };
        for line in ["status", "stop web", "stop -m text", "logs -f", "signal", "set", "why"] {
            check(line, Some((false, None)));
        }
        for line in ["--socket s stop", "stop --socket=s", "stop --socket = s"] {
            check(line, Some((false, Some("s"))));
        }
        check("shutdown", Some((true, None)));
        for line in [
            "",
            "run",
            "stop -m",
            "stop --socket =",
            "signal web",
            "set web",
            "plan a.toml",
            "units remove",
        ] {
            check(line, None);
        }
    }

    #[test]
    fn an_ambiguous_suffix_is_not_offered() {
        let paths = ["a", "a/web", "a/worker", "b", "b/worker"].map(str::to_owned);
        assert_eq!(candidates(&paths, ""), paths);
        assert_eq!(candidates(&paths, "w"), ["web"]);
        assert_eq!(candidates(&paths, "a/w"), ["a/web", "a/worker"]);
    }
}
