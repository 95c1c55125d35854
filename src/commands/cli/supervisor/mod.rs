//! The commands that woodward offers when it is called as `supervisord` or `supervisorctl`. Their
//! options, output and exit codes are those of supervisor 4.3, because scripts depend on them.
//!
//! `tree/syntax/foreign.rs` converts a `supervisord.conf` with `import/direct.rs` while it is read,
//! and the snapshot keeps the converted text. `runtime/supervisord/programs.rs` adds or removes one
//! group of that text as an apply. `plan/supervisord.rs` defines where supervisord's behaviour
//! replaces woodward's, and `runtime/supervisord` turns the engine's facts into its log lines and
//! listener events. `control/rpc` serves its XML-RPC interface.

mod auto_logs;
mod configuration;
mod connection;
mod ctl;
mod daemon;
mod groups;
mod local;
mod logs;
mod processes;
mod remote;

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use woodward_model::util::report;
use woodward_server::control::processes::VERSION;

/// Runs the command that the program's file name selects, if there is one.
pub(super) fn main() -> Option<ExitCode> {
    let mut args = std::env::args_os();
    let name = Path::new(&args.next()?).file_name()?.to_str()?.to_owned();
    let run = match name.as_str() {
        "supervisord" => daemon::run,
        "supervisorctl" => ctl::run,
        _ => return None,
    };
    let args: VecDeque<String> = args.map(|arg| arg.to_string_lossy().into_owned()).collect();
    // A copy of the program under this name starts itself as the daemon. supervisord itself takes
    // no arguments.
    if name == "supervisord"
        && args.front().is_some_and(|first| first == "daemon" || first == "trial")
    {
        return None;
    }

    woodward_host::settings::ignore_personal_file();
    Some(ExitCode::from(run(args).unwrap_or_else(|error| {
        report::print_stderr(format_args!("Error: {error}\nFor help, use {name} -h"));
        2
    })))
}

/// An option's letter, its long name, and whether it takes a value.
type Known = (char, &'static str, bool);

/// Removes the leading options from `args`, and returns their values by long name.
fn parse_options(
    args: &mut VecDeque<String>,
    known: &[Known],
) -> Result<BTreeMap<&'static str, String>, String> {
    let mut options = BTreeMap::new();
    while args.front().is_some_and(|arg| arg.starts_with('-') && arg.len() > 1) {
        let arg = args.pop_front().unwrap_or_default();
        let (found, attached) = match arg.strip_prefix("--") {
            Some("") => break,
            Some(long) => {
                let (long, value) =
                    long.split_once('=').map_or((long, None), |(long, value)| (long, Some(value)));
                // A long option may be abbreviated.
                let matching: Vec<&Known> =
                    known.iter().filter(|known| known.1.starts_with(long)).collect();
                (
                    matching.iter().find(|known| known.1 == long || matching.len() == 1).copied(),
                    value,
                )
            }
            None => {
                let mut rest = arg[1..].chars();
                let letter = rest.next();
                (
                    known.iter().find(|known| Some(known.0) == letter),
                    Some(rest.as_str()).filter(|rest| !rest.is_empty()),
                )
            }
        };

        let &(_, name, has_value) =
            found.ok_or_else(|| format!("option {arg} is not supported"))?;
        let value = match (has_value, attached) {
            (true, Some(value)) => value.to_owned(),
            (true, None) => {
                args.pop_front().ok_or_else(|| format!("option {arg} needs a value"))?
            }
            (false, Some(_)) if arg.starts_with("--") => {
                return Err(format!("option --{name} takes no value"));
            }
            (false, rest) => {
                if let Some(rest) = rest {
                    args.push_front(format!("-{rest}"));
                }
                String::new()
            }
        };
        options.insert(name, value);
    }

    Ok(options)
}

/// Returns the absolute path of the configuration file: the given one, or the first one on
/// supervisor's search path.
fn find_file(given: Option<&String>) -> Result<PathBuf, String> {
    // The program may be a link, and it is the place of that link that counts.
    let name = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    let program = if name.components().count() > 1 {
        Some(name)
    } else {
        let path = std::env::var_os("PATH").unwrap_or_default();
        std::env::split_paths(&path)
            .map(|directory| directory.join(&name))
            .find(|file| file.is_file())
    };
    let program = program
        .or_else(|| std::env::current_exe().ok())
        .and_then(|path| std::path::absolute(path).ok());
    let prefix =
        program.as_deref().and_then(|program| program.parent()?.parent()).unwrap_or(Path::new("/"));

    let candidates = match given {
        Some(file) => vec![PathBuf::from(file)],
        None => ["etc/supervisord.conf", "supervisord.conf"]
            .map(|file| prefix.join(file))
            .into_iter()
            .chain(
                [
                    "supervisord.conf",
                    "etc/supervisord.conf",
                    "/etc/supervisord.conf",
                    "/etc/supervisor/supervisord.conf",
                ]
                .map(PathBuf::from),
            )
            .collect(),
    };

    candidates
        .iter()
        .find(|file| file.is_file())
        .and_then(|file| std::path::absolute(file).ok())
        .ok_or_else(|| {
            let names: Vec<String> =
                candidates.iter().map(|file| file.display().to_string()).collect();
            format!("could not find config file {}", names.join(", "))
        })
}

fn print_line(text: impl std::fmt::Display) {
    report::print(&format!("{text}\n"));
}
