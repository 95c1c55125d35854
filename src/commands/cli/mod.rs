//! The command line. Each command has its own file in the folder of its subject, with an `Args`
//! type and a `run` function that returns the exit code.
//!
//! All commands use [`report`] for exit codes and errors. An error reads `cannot …: …`, with an
//! optional `hint: …` on the next line. Commands that talk to a daemon use
//! [`woodward_server::control::client`], and format its responses with pure functions.

#![allow(
    rustdoc::broken_intra_doc_links,
    reason = "doc comments are help texts here, and brackets are literal"
)]

mod advanced;
mod control;
mod deploy;
mod develop;
mod docs;
mod entry;
mod hosts;
mod inspect;
mod installed;
mod running;
mod supervisor;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

pub(crate) use woodward_model::util::report;
use woodward_model::util::report::{Code, Failure};
use woodward_server::control::client::REQUESTER_VARIABLE;
use woodward_server::daemon::{self, trial};

use crate::container;
use crate::pacemaker::agent;
use crate::systemd::{attend, generator, ready};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, CommandFactory, FromArgMatches, Parser, Subcommand, ValueHint};

use entry::{has_json_option, usage_failure, wants_json};

/// A process supervisor that applies Erlang/OTP supervision trees to services
#[derive(Parser)]
#[command(name = "woodward", version = woodward_model::util::version::own(), max_term_width = 80)]
struct Cli {
    #[command(subcommand)]
    command: CliCommand,
}

// `defer` builds the options and help of a command only when that command is used. Building them
// all would take longer than the commands that systemd units run at every service start.
#[derive(Subcommand)]
#[command(defer = true)]
enum CliCommand {
    Run(running::run::Args),
    #[command(hide = true)]
    Daemon(daemon::Args),
    #[command(hide = true)]
    Attend(attend::Args),
    #[command(hide = true)]
    Contain(container::Args),
    #[command(hide = true)]
    Trial(daemon::Args),
    #[command(hide = true)]
    Bridge(hosts::bridge::Args),
    Init(develop::init::Args),
    Check(develop::check::Args),
    Import(develop::import::Args),
    Plan(develop::plan::Args),
    Simulate(develop::simulate::Args),
    Replay(develop::replay::Args),
    Status(inspect::status::Args),
    Why(inspect::why::Args),
    #[cfg(feature = "top")]
    Top(inspect::top::Args),
    Start(control::start::Args),
    Stop(control::stop::Args),
    Restart(control::restart::Args),
    Apply(running::apply::Args),
    Rollback(running::rollback::Args),
    Revisions(inspect::revisions::Args),
    Set(control::set::Args),
    Shutdown(running::shutdown::Args),
    Enable(running::enable::Args),
    Disable(running::disable::Args),
    Hold(control::hold::Args),
    Release(control::release::Args),
    Waits(control::waits::Args),
    Silence(control::silence::Args),
    Signal(control::signal::Args),
    Reload(control::reload::Args),
    Attach(control::attach::Args),
    Exec(control::exec::Args),
    Logs(inspect::logs::Args),
    Events(inspect::events::Args),
    Incidents(inspect::incidents::Args),
    Availability(inspect::availability::Args),
    #[cfg(feature = "web")]
    Web(Box<inspect::web::Args>),
    Metrics(inspect::metrics::Args),
    Cluster(deploy::cluster::Args),
    Chaos(develop::chaos::Args),
    IsUp(inspect::is_up::Args),
    Settings(advanced::settings::Args),
    TestAlert(deploy::test_alert::Args),
    Trees(advanced::trees::Args),
    Upgrade(running::upgrade::Args),
    Units(deploy::units::Args),
    #[command(hide = true)]
    Generator(generator::Args),
    Sweep(advanced::sweep::Args),
    Forget(advanced::forget::Args),
    Ready(Box<ready::Args>),
    Guard(advanced::guard::Args),
    Pacemaker(deploy::pacemaker::Args),
    #[command(hide = true)]
    Ocf(agent::Args),
    Completions(advanced::completions::Args),
    #[command(hide = true)]
    Complete(advanced::completions::CompleteArgs),
    #[command(hide = true)]
    Manual(docs::manual::Args),
}

/// Parses the command line and runs the command.
pub fn main() -> ExitCode {
    if let Some(code) = entry::run_without_parser() {
        return code;
    }

    let words = move_socket(with_generator_command(std::env::args_os()).collect());
    let parsed = parser_for(words.get(1)).try_get_matches_from(&words).and_then(|mut matches| {
        // The bridge reads the errors of the commands that it runs.
        report::use_json(wants_json(&matches) || std::env::var_os(REQUESTER_VARIABLE).is_some());
        let mut next = hosts::intercept(&matches);
        if let hosts::Next::RunHere(None) = next
            && let Err(failure) = installed::refuse_command(&matches)
        {
            next = hosts::Next::Exit(failure.report());
        }
        Ok((Cli::from_arg_matches_mut(&mut matches)?, next))
    });

    let (cli, _gateway) = match parsed {
        Ok((_, hosts::Next::Exit(code))) => return code,
        Ok((cli, hosts::Next::RunHere(gateway))) => (cli, gateway),
        Err(error) => {
            let whole = command().try_get_matches_from(&words);
            return report_parse_error(
                &whole.err().unwrap_or(error),
                words.get(1..).unwrap_or_default(),
            );
        }
    };

    if !matches!(cli.command, CliCommand::Run(_)) {
        woodward_keeper::first::unblock();
    }
    dispatch(cli.command)
}

fn dispatch(command: CliCommand) -> ExitCode {
    match command {
        CliCommand::Run(args) => running::run::run(args),
        CliCommand::Daemon(args) => daemon::run(args),
        CliCommand::Attend(args) => attend::run(args),
        CliCommand::Contain(args) => container::run(args),
        CliCommand::Trial(args) => trial::run(args),
        CliCommand::Bridge(args) => hosts::bridge::run(&args),
        CliCommand::Init(args) => develop::init::run(&args),
        CliCommand::Check(args) => develop::check::run(args),
        CliCommand::Import(args) => develop::import::run(args),
        CliCommand::Plan(args) => develop::plan::run(args),
        CliCommand::Simulate(args) => develop::simulate::run(args),
        CliCommand::Replay(args) => develop::replay::run(args),
        CliCommand::Status(args) => inspect::status::run(args),
        CliCommand::Why(args) => inspect::why::run(args),
        #[cfg(feature = "top")]
        CliCommand::Top(args) => inspect::top::run(args),
        CliCommand::Start(args) => control::start::run(args),
        CliCommand::Stop(args) => control::stop::run(args),
        CliCommand::Restart(args) => control::restart::run(args),
        CliCommand::Apply(args) => running::apply::run(args),
        CliCommand::Rollback(args) => running::rollback::run(args),
        CliCommand::Revisions(args) => inspect::revisions::run(args),
        CliCommand::Set(args) => control::set::run(args),
        CliCommand::Shutdown(args) => running::shutdown::run(args),
        CliCommand::Enable(args) => running::enable::run(&args),
        CliCommand::Disable(args) => running::disable::run(&args),
        CliCommand::Hold(args) => control::hold::run(args),
        CliCommand::Release(args) => control::release::run(args),
        CliCommand::Waits(args) => control::waits::run(&args),
        CliCommand::Silence(args) => control::silence::run(&args),
        CliCommand::Signal(args) => control::signal::run(args),
        CliCommand::Reload(args) => control::reload::run(args),
        CliCommand::Attach(args) => control::attach::run(args),
        CliCommand::Exec(args) => control::exec::run(args),
        CliCommand::Logs(args) => inspect::logs::run(args),
        CliCommand::Events(args) => inspect::events::run(args),
        CliCommand::Incidents(args) => inspect::incidents::run(args),
        CliCommand::Availability(args) => inspect::availability::run(args),
        #[cfg(feature = "web")]
        CliCommand::Web(args) => inspect::web::run(*args),
        CliCommand::Metrics(args) => inspect::metrics::run(args),
        CliCommand::Cluster(args) => deploy::cluster::run(args),
        CliCommand::Chaos(args) => develop::chaos::run(args),
        CliCommand::IsUp(args) => inspect::is_up::run(args),
        CliCommand::Settings(args) => advanced::settings::run(args),
        CliCommand::TestAlert(args) => deploy::test_alert::run(args),
        CliCommand::Trees(args) => advanced::trees::run(&args),
        CliCommand::Upgrade(args) => running::upgrade::run(args),
        CliCommand::Units(args) => deploy::units::run(args),
        CliCommand::Generator(args) => generator::run(&args),
        CliCommand::Sweep(args) => advanced::sweep::run(args),
        CliCommand::Forget(args) => advanced::forget::run(args),
        CliCommand::Ready(args) => ready::run(*args),
        CliCommand::Guard(args) => advanced::guard::run(args),
        CliCommand::Pacemaker(args) => deploy::pacemaker::run(args),
        CliCommand::Ocf(args) => agent::run(&args),
        CliCommand::Completions(args) => advanced::completions::run(args),
        CliCommand::Complete(args) => advanced::completions::complete(&args),
        CliCommand::Manual(args) => docs::manual::run(&args),
    }
}

/// Inserts the `generator` command if the program was started under the generator's file name,
/// which is how systemd runs it.
fn with_generator_command(args: impl Iterator<Item = OsString>) -> impl Iterator<Item = OsString> {
    let mut args = args.peekable();
    let name = args.peek().map(Path::new).and_then(Path::file_name);
    let verb = (name == Some(generator::NAME.as_ref())).then(|| "generator".into());
    args.next().into_iter().chain(verb).chain(args)
}

/// Moves a `--socket` or `-H` that precedes the command to just after it, where the command's own
/// option reads it.
fn move_socket(mut words: Vec<OsString>) -> Vec<OsString> {
    let length = match words.get(1).map(|word| word.as_encoded_bytes()) {
        Some(b"--socket" | b"-H" | b"--host") => 2,
        Some(word) if word.starts_with(b"--socket=") || word.starts_with(b"--host=") => 1,
        _ => return words,
    };
    let names = leading_commands(words.iter().skip(1 + length).cloned());
    if !names.starts_with("help ") {
        let end = (1 + length + names.split_whitespace().count()).min(words.len());
        if end > 1 + length {
            words[1..end].rotate_left(length);
        }
    }
    words
}

/// Returns the command line. The options of its commands are built when they are used.
fn parser() -> clap::Command {
    Cli::command().mut_subcommands(hosts::add_options)
}

/// Like [`parser`]. If `name` is a command, only that command is complete, because adding `-H` to
/// all others takes longer than parsing.
fn parser_for(name: Option<&OsString>) -> clap::Command {
    let is_named = |command: &clap::Command| name.is_some_and(|name| name == command.get_name());
    let all = Cli::command();
    if !all.get_subcommands().any(is_named) {
        return parser();
    }
    all.mut_subcommands(
        |command| if is_named(&command) { hosts::add_options(command) } else { command },
    )
}

/// Returns the command line with all subcommands and options built, but without the additions of
/// [`help`].
fn definition() -> clap::Command {
    // `move_socket` implements this option; it is declared for the help and the completions.
    let socket =
        Arg::new("socket").long("socket").value_name("PATH").value_hint(ValueHint::FilePath);
    let mut command = parser().arg(socket.help("The daemon's socket; may also follow the command"));
    command.build();
    command
}

/// Returns the command line with its complete help.
fn command() -> clap::Command {
    docs::help::apply(definition())
}

/// Prints the help, the version or a usage error. `words` are the arguments without the program's
/// name.
fn report_parse_error(error: &clap::Error, words: &[OsString]) -> ExitCode {
    report::use_json(has_json_option(words));
    let above = || leading_commands(words.iter().cloned());
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(word)) => word.as_str(),
        _ => "",
    };
    let topic = words.split_first().filter(|(first, _)| *first == "help").map(|(_, topic)| topic);

    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            if let Some([name]) = topic
                && let Some(pointer) = docs::keys::pointer(&name.to_string_lossy())
            {
                report::print(&format!("{pointer}\n"));
            }
            report::print(&error.render().to_string());
            Code::Done.into()
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            report::print_stderr(error.render().to_string().trim_end());
            Code::Usage.into()
        }
        ErrorKind::InvalidSubcommand => {
            let line = definition();
            let ours: Vec<&str> =
                docs::help::visible(&line).map(clap::Command::get_name).chain(["help"]).collect();
            if let Some(topic) = topic {
                return report::end(explain_key(topic, &line, &ours));
            }

            let word = context(ContextKind::InvalidSubcommand);
            let above = above();
            let hint = if above.is_empty() {
                docs::hints::suggest_command(word, &ours)
            } else {
                docs::hints::suggest_subcommand(&line, &above, word)
            };
            let hint = hint.unwrap_or_else(|| format!("woodward {above}--help lists the commands"));
            Failure::usage(format!("unknown command {word:?}")).hint(hint).report()
        }
        kind => {
            let above = above();
            let hint = match kind {
                ErrorKind::UnknownArgument => {
                    let argument = context(ContextKind::InvalidArg);
                    docs::hints::for_unknown_argument(above.trim_end(), argument).map(str::to_owned)
                }
                ErrorKind::MissingRequiredArgument if words.len() == 1 => {
                    docs::hints::for_missing_path(above.trim_end())
                }
                _ => None,
            };
            let hint = hint.unwrap_or_else(|| format!("woodward {above}--help shows the usage"));
            usage_failure(error).hint(hint).report()
        }
    }
}

/// Answers `woodward help` for words that name no command of `program`. `ready tcp` stands for
/// `ready.tcp`.
fn explain_key(
    topic: &[OsString],
    program: &clap::Command,
    commands: &[&str],
) -> Result<Code, Failure> {
    let words: Vec<_> = topic.iter().map(|word| word.to_string_lossy()).collect();
    let name = words.join(".");
    if let Some(page) = docs::keys::explain(&name).or_else(|| docs::keys::define(&words.join(" ")))
    {
        report::print(&page);
        return Ok(Code::Done);
    }

    match topic.first().and_then(|first| program.find_subcommand(first)) {
        Some(command) if command.has_subcommands() => {
            let hint = format!(
                "woodward {}--help lists the commands",
                leading_commands(topic.iter().cloned())
            );
            Err(Failure::usage(format!("unknown command {:?}", words.join(" "))).hint(hint))
        }
        _ => Err(docs::keys::unknown(&name, commands)),
    }
}

/// Returns the command and subcommand names at the start of `words`, each followed by a space. The
/// remaining arguments need not be UTF-8.
fn leading_commands(words: impl Iterator<Item = OsString>) -> String {
    let program = definition();
    let mut at = &program;
    let mut verbs = String::new();
    for word in words {
        let Some(verb) = at.find_subcommand(&word) else { break };
        verbs.push_str(&format!("{} ", verb.get_name()));
        at = verb;
    }
    verbs
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn every_command_has_help_that_fits_80_columns() {
        let mut line = command();
        let mut pages = vec![line.render_help().to_string()];
        // The `help` command is skipped, because it repeats all commands as its subcommands.
        for verb in line.get_subcommands_mut().filter(|verb| verb.get_name() != "help") {
            assert!(verb.get_about().is_some(), "{} has no description", verb.get_name());
            pages.push(verb.render_help().to_string());
            for verb in verb.get_subcommands_mut() {
                assert!(verb.get_about().is_some(), "{} has no description", verb.get_name());
                pages.push(verb.render_help().to_string());
            }
        }
        let lines = pages.iter().flat_map(|page| page.lines());
        let wide: Vec<&str> =
            lines.filter(|line| line.chars().count() > crate::ui::style::WIDTH).collect();
        assert!(wide.is_empty(), "too wide:\n{}", wide.join("\n"));
    }

    #[test]
    fn the_usage_hint_names_the_given_command() {
        let check = |words: &[&[u8]], hint: &str| {
            let given = words.iter().map(|word| OsString::from_vec(word.to_vec()));
            assert_eq!(leading_commands(given), hint, "{words:?}");
        };
        check(&[b"status", b"--nonsense"], "status ");
        check(&[b"units", b"generate", b"--nonsense"], "units generate ");
        check(&[b"--nonsense"], "");
        check(&[b"why", b"caf\xe9"], "why ");
    }

    #[test]
    fn a_leading_socket_option_moves_after_the_command() {
        let check = |given: &str, expected: &str| {
            let words = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
            assert_eq!(move_socket(words(given)), words(expected));
        };
        check("w --socket s stop web", "w stop --socket s web");
        check("w --socket=s cluster move shop", "w cluster move --socket=s shop");
        for unchanged in
            ["w", "w --socket", "w --socket s", "w --socket s frob", "w --socket s help stop"]
        {
            check(unchanged, unchanged);
        }
    }

    #[test]
    fn typos_and_commands_of_other_tools_get_a_hint() {
        let check = |word: &str, hint: &str| {
            assert_eq!(
                docs::hints::suggest_command(word, &["status", "start"]).as_deref(),
                Some(hint),
                "{word}"
            );
        };
        check("ps", "woodward status");
        check("up", "woodward run FILE, or woodward run -d FILE to run in the background");
        check("statsu", "woodward status");
        check("daemon-reload", "woodward apply FILE");
        assert_eq!(docs::hints::suggest_command("completely-else", &["status"]), None);
    }
}
