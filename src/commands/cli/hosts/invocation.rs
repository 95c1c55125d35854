//! The parsed command line, in a form from which the command for each host is built.

use clap::ArgMatches;
use clap::parser::ValueSource;
use woodward_host::os::clock;
use woodward_host::record::format::rfc3339;
use woodward_model::util::values::moments::moment;
use woodward_server::control::api::Command;

/// A command with its options and arguments, without the options that belong to `-H`.
#[derive(Clone)]
pub(super) struct Invocation {
    /// The name of the command, followed by those of its subcommands.
    pub command: String,
    /// The long name and the value of each option that was given.
    options: Vec<(String, Option<String>)>,
    pub arguments: Vec<String>,
}

impl Invocation {
    pub(super) fn new(command: &str, matches: &ArgMatches) -> Invocation {
        let mut invocation =
            Invocation { command: command.to_owned(), options: Vec::new(), arguments: Vec::new() };

        let mut names = command.split(' ');
        let Some(mut top) =
            names.next().and_then(|name| crate::cli::parser().find_subcommand(name).cloned())
        else {
            return invocation;
        };
        top.build();
        let Some(definition) = names.try_fold(&top, |above, name| above.find_subcommand(name))
        else {
            return invocation;
        };

        for arg in
            definition.get_arguments().filter(|arg| arg.get_help_heading() != Some(super::HEADING))
        {
            let id = arg.get_id().as_str();
            if !matches.ids().any(|given| given == id)
                || matches.value_source(id) != Some(ValueSource::CommandLine)
            {
                continue;
            }

            let values = matches
                .get_raw(id)
                .into_iter()
                .flatten()
                .map(|value| value.to_string_lossy().into_owned());
            match arg.get_long().map(str::to_owned) {
                None => invocation.arguments.extend(values),
                Some(name) if !arg.get_action().takes_values() => {
                    invocation.options.push((name, None))
                }
                Some(name) if matches!(name.as_str(), "since" | "until") => {
                    invocation
                        .options
                        .extend(values.map(|value| (name.clone(), Some(in_utc(value)))));
                }
                Some(name) => {
                    invocation.options.extend(values.map(|value| (name.clone(), Some(value))))
                }
            }
        }

        invocation
    }

    pub(super) fn has(&self, option: &str) -> bool {
        self.options.iter().any(|(name, _)| name == option)
    }

    pub(super) fn values<'a>(&'a self, option: &'a str) -> impl Iterator<Item = &'a str> {
        self.options
            .iter()
            .filter(move |(name, _)| name == option)
            .filter_map(|(_, value)| value.as_deref())
    }

    /// Returns the command if it is one that acts on children.
    pub(super) fn child_command(&self) -> Option<Command> {
        Command::named(&self.command)
    }

    pub(super) fn is_start_or_stop(&self) -> bool {
        matches!(self.child_command(), Some(Command::Start | Command::Stop))
    }

    /// Returns the invocation with only the options for which `keep` returns true.
    pub(super) fn keeping(mut self, keep: impl Fn(&str) -> bool) -> Invocation {
        self.options.retain(|(name, _)| keep(name));
        self
    }

    /// Returns the invocation with this option, in place of an earlier one.
    pub(super) fn with(self, option: &str, value: Option<String>) -> Invocation {
        let mut invocation = self.keeping(|name| name != option);
        invocation.options.push((option.to_owned(), value));
        invocation
    }

    /// Returns the command line with these arguments. It has `--` before them, so that no value is
    /// taken for an option.
    pub(super) fn words(&self, arguments: &[String]) -> Vec<String> {
        let options = self.options.iter().map(|(name, value)| match value {
            Some(value) => format!("--{name}={value}"),
            None => format!("--{name}"),
        });
        let command = self.command.split(' ').map(str::to_owned);
        command.chain(options).chain(["--".to_owned()]).chain(arguments.iter().cloned()).collect()
    }
}

/// Converts a time that depends on the time zone, because the host's zone may differ from the
/// operator's.
fn in_utc(time: String) -> String {
    let now = clock::wall();
    match moment(&time, now, clock::zone) {
        Ok(at) if moment(&time, now, |_| 0).ok() != moment(&time, now, |_| 3600).ok() => {
            rfc3339(at)
        }
        _ => time,
    }
}
