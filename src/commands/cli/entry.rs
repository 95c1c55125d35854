//! What the command lines of the full and the small build have in common, before and after clap
//! parses the arguments.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::ArgMatches;
use woodward_host::os::stage;
use woodward_model::util::report::Failure;

use super::supervisor;

/// Prepares the process, and runs it if its arguments are not for clap: as the stage of a sandbox,
/// as a keeper after an upgrade, or as `supervisord` or `supervisorctl`.
pub(super) fn run_without_parser() -> Option<ExitCode> {
    let mut args = std::env::args_os().skip(1);
    if args.next().is_some_and(|verb| verb == stage::VERB) {
        woodward_keeper::first::unblock();
        return Some(stage::enter(args));
    }

    woodward_host::os::own_process::memory::frugal();
    if let Some(code) = woodward_keeper::resume(woodward_host::os::members) {
        return Some(ExitCode::from(code));
    }
    woodward_model::import::direct::enable();
    supervisor::main()
}

/// Returns whether the innermost command was given `--json`.
pub(super) fn wants_json(matches: &ArgMatches) -> bool {
    match matches.subcommand() {
        Some((_, below)) => wants_json(below),
        None => matches!(matches.try_get_one::<bool>("json"), Ok(Some(true))),
    }
}

/// Like [`wants_json`], for arguments that clap has refused.
pub(super) fn has_json_option(words: &[OsString]) -> bool {
    words.iter().take_while(|word| *word != "--").any(|word| word == "--json")
}

/// Returns the first paragraph of clap's message as a failure without a hint.
pub(super) fn usage_failure(error: &clap::Error) -> Failure {
    let text = error.render().to_string();
    let text = text.strip_prefix("error: ").unwrap_or(&text);
    let what: Vec<&str> = text.lines().take_while(|line| !line.is_empty()).map(str::trim).collect();
    Failure::usage(format!("cannot read the command line: {}", what.join(" ")))
}
