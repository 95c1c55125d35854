//! Finds shell syntax in command lines. systemd does not use a shell, so the program receives such
//! syntax as arguments.

use woodward_model::util::diagnostic::Severity;

use super::super::quoting::{Command, Word};
use super::super::text::Assignment;
use super::{Findings, Level, Pitfall};

const SHELL_SYNTAX: Pitfall = Pitfall {
    name: "shell-syntax",
    level: Level::Warning,
    means: "A command line is not a shell script. Shell syntax such as pipes, >, &&, &, #, *, $(...) and \
            ${NAME:-default} is passed to the program literally.",
    remedy: "wrap the whole line in /bin/sh -c '...'",
};

pub(crate) const ALL: &[&Pitfall] = &[&SHELL_SYNTAX];

/// Programs that take file names and do not expand patterns themselves.
const TAKES_FILES: &[&str] =
    &["rm", "cp", "mv", "ls", "cat", "chmod", "chown", "chgrp", "touch", "mkdir", "ln"];

/// Commands that exist only in a shell.
const BUILTINS: &[&str] = &[
    "cd", "export", "source", ".", "exec", "set", "umask", "ulimit", "eval", "if", "for", "while",
];

/// Checks the words of a command line that does not run a shell script.
pub(crate) fn check_command(
    findings: &mut Findings<'_>,
    at: usize,
    a: &Assignment,
    command: &Command,
) {
    let Some(program) = command.argv.first() else { return };
    let mut report = |word: &Word, message: String, hint: &str| {
        let mut diagnostic = a.at_value(Severity::Warning, word.range.clone(), message);
        diagnostic.hint = Some(hint.to_owned()).filter(|hint| !hint.is_empty());
        findings.report(&SHELL_SYNTAX, at, diagnostic);
    };

    let name = command.program.rsplit('/').next().unwrap_or_default();
    let assigns = command
        .program
        .split_once('=')
        .is_some_and(|(name, _)| !name.is_empty() && !name.contains('/'));
    if assigns {
        let hint = format!("set the variable with Environment={}", command.program);
        return report(
            program,
            format!("systemd looks for a program called \"{}\"", command.program),
            &hint,
        );
    }
    if BUILTINS.contains(&&*command.program) {
        let hint = if name == "cd" { "use WorkingDirectory=" } else { "" };
        return report(
            program,
            format!("`{name}` is shell syntax or a shell builtin, not a program"),
            hint,
        );
    }

    for (index, word) in command.argv.iter().enumerate().skip(1) {
        let written = &a.value[word.range.clone()];
        let last = index + 1 == command.argv.len();
        // A quoted word is meant literally.
        if written != word.text && !written.contains('$') {
            continue;
        }
        if let Some(hint) = shell_syntax_hint(&word.text, last, name) {
            return report(
                word,
                format!(
                    "there is no shell, so {name} receives {} as a literal argument",
                    word.text
                ),
                hint,
            );
        }
    }
}

/// Returns a hint if `word` would be syntax in a shell.
fn shell_syntax_hint(word: &str, last: bool, program: &str) -> Option<&'static str> {
    const SCRIPT: &str = "wrap the whole line in /bin/sh -c '...'";
    const COMMENT: &str = "put the comment on its own line";

    if word.contains(char::is_whitespace) {
        return None;
    }

    let colour = || word[1..].chars().all(|c| c.is_ascii_hexdigit());
    match word {
        "&&" | "||" => Some(
            "move the first command to ExecStartPre=, or wrap the whole line in /bin/sh -c '...'",
        ),
        "|" | "|&" => Some(SCRIPT),
        "&" if last => Some("remove it; a service does not need to be put in the background"),
        "#" => Some(COMMENT),
        _ if word.starts_with('#') && !last && !colour() => Some(COMMENT),
        _ if is_redirection(word) => {
            Some("use StandardOutput=append:FILE, or wrap the whole line in /bin/sh -c '...'")
        }
        _ if ["$(", "`", "=$(", "=`"].iter().any(|begin| word.starts_with(begin)) => Some(SCRIPT),
        _ if word.contains("=$(") => Some(SCRIPT),
        _ if has_parameter_expansion(word) => {
            Some("set Environment=NAME=default, which EnvironmentFile= overrides, and use ${NAME}")
        }
        _ if word.starts_with("~/") => {
            Some("use %h for the home directory of the service manager's user")
        }
        _ if word.contains('*') && TAKES_FILES.contains(&program) => Some(SCRIPT),
        _ => None,
    }
}

/// Returns whether `word` is a redirection, such as `>`, `2>&1` or `>>/var/log/app.log`.
fn is_redirection(word: &str) -> bool {
    let arrow = word.trim_start_matches(|c: char| c.is_ascii_digit() || c == '&');
    let target = arrow.trim_start_matches(['>', '<']);
    arrow != target && (target.is_empty() || target.starts_with(['/', '&']))
}

/// Returns whether `word` uses shell parameter expansion, such as `${NAME:-default}`.
fn has_parameter_expansion(word: &str) -> bool {
    word.match_indices("${").any(|(at, _)| {
        let behind =
            word[at + 2..].trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
        behind.starts_with([':', '-', '+', '#', '%', '/'])
    })
}
