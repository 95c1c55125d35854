//! The argument parser of the small build.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::path::PathBuf;

use crate::util::report::Failure;

/// The arguments after the command's name.
pub type Arguments = VecDeque<OsString>;

/// Short options and aliases, each with the name of its long option.
const ALIASES: [(&str, &str); 8] = [
    ("-f", "follow"),
    ("-n", "lines"),
    ("--tail", "lines"),
    ("-m", "message"),
    ("-g", "grep"),
    ("-v", "verbose"),
    ("-r", "read-only"),
    ("-T", "no-tty"),
];

/// A parsed command line.
#[derive(Default)]
pub struct CommandLine {
    /// The options and their values. A flag has an empty value.
    options: Vec<(String, String)>,
    /// The arguments that are not options.
    pub operands: Vec<OsString>,
    /// The arguments after `--`.
    pub command: Vec<OsString>,
}

fn usage_error(what: String) -> Failure {
    Failure::usage(format!("cannot read the command line: {what}"))
        .hint("woodward --help shows the usage")
}

impl CommandLine {
    /// Parses `args`. The options in `valued` take a value, either as the next argument or after
    /// `=`.
    pub fn parse(
        mut args: Arguments,
        valued: &[&str],
        flags: &[&str],
    ) -> Result<CommandLine, Failure> {
        let mut line = CommandLine::default();
        while let Some(arg) = args.pop_front() {
            let text = arg.to_string_lossy().into_owned();

            if text == "--" {
                line.command = args.into();
                break;
            }
            if !text.starts_with('-') || text == "-" {
                line.operands.push(arg);
                continue;
            }

            let is_long = text.starts_with("--");
            let (option, value) = match text.split_once('=') {
                Some((option, value)) if is_long => (option, Some(value)),
                _ if is_long => (text.as_str(), None),
                _ => match text.split_at_checked(2) {
                    Some((option, rest)) if !rest.is_empty() => (option, Some(rest)),
                    _ => (text.as_str(), None),
                },
            };

            let alias = ALIASES.iter().find(|(alias, _)| *alias == option);
            let name = alias
                .map_or_else(|| option.strip_prefix("--").unwrap_or(option), |(_, name)| *name);
            let error = |what: &str| usage_error(format!("{option}: {what}"));
            let value = match (valued.contains(&name), flags.contains(&name), value) {
                (true, _, Some(value)) => value.to_owned(),
                // An option that is in both lists takes a value only after `=`.
                (true, false, None) => {
                    let next = args.pop_front().ok_or_else(|| error("a value is missing"))?;
                    next.into_string().map_err(|_| error("not UTF-8"))?
                }
                (_, true, None) => String::new(),
                (_, true, Some(_)) if is_long => return Err(error("takes no value")),
                // More short options follow, as in `-fn5`.
                (_, true, Some(rest)) => {
                    args.push_front(format!("-{rest}").into());
                    String::new()
                }
                _ => return Err(error("no such option in the small build")),
            };
            line.options.push((name.to_owned(), value));
        }

        Ok(line)
    }

    /// Returns whether the option was given.
    pub fn has(&self, name: &str) -> bool {
        self.options.iter().any(|(option, _)| option == name)
    }

    /// Fails if both options were given.
    pub fn refuse_both(&self, one: &str, other: &str) -> Result<(), Failure> {
        if self.has(one) && self.has(other) {
            return Err(usage_error(format!("--{one} cannot be used with --{other}")));
        }
        Ok(())
    }

    /// Returns all values of an option, each converted by `parse`.
    pub fn all<T>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Vec<T>, Failure> {
        let values = self.options.iter().filter(|(option, _)| option == name);
        values
            .map(|(_, value)| {
                parse(value).map_err(|why| usage_error(format!("--{name} {value}: {why}")))
            })
            .collect()
    }

    /// Returns the last value of an option, converted by `parse`.
    pub fn last<T>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, Failure> {
        Ok(self.all(name, parse)?.pop())
    }

    /// Returns the last value of an option.
    pub fn text(&self, name: &str) -> Option<String> {
        self.options.iter().rfind(|(option, _)| option == name).map(|(_, value)| value.clone())
    }

    /// Returns the last value of an option as a file name.
    pub fn path(&self, name: &str) -> Option<PathBuf> {
        self.text(name).map(PathBuf::from)
    }

    /// Returns the operands, including those after `--`, as paths of children.
    pub fn paths(&self) -> Vec<String> {
        self.operands
            .iter()
            .chain(&self.command)
            .map(|path| path.to_string_lossy().into_owned())
            .collect()
    }
}
