//! Decodes commands, and explains those that would need a shell.

use super::Decoder;
use crate::plan::command_line;
use crate::tree::expansion::variables::{Mode, quoted};
use crate::tree::keys::Kind;
use crate::tree::syntax::decoded::TypedValue;
use crate::tree::syntax::value::{Data, Value};
use crate::util::diagnostic::source::Span;

impl Decoder<'_, '_> {
    pub(super) fn command(&mut self, value: &Value) -> Option<Vec<String>> {
        let words = match &value.data {
            Data::List(list) => self.vars.expand_list(list, self.context)?,
            Data::Text(text) => self.split(value.span, text)?,
            _ => match value
                .table()
                .filter(|table| table.entries.len() == 1)
                .and_then(|table| table.text("split"))
            {
                Some(text) => self.split_after_substitution(value, text)?,
                None => return self.wrong_type("a command: a string or a list of strings", ""),
            },
        };

        if value.list().is_some()
            && words.first().is_some_and(|program| looks_like_command_line(program))
        {
            let message = format!(
                "`{}` would run a program named {}: a list element is not split at spaces",
                self.key.name,
                quoted(&words[0])
            );
            let lines = matches!(self.key.kind, Kind::Commands)
                && words.iter().all(|word| looks_like_command_line(word));
            let hint = match &words[..] {
                [line] => quoted(line),
                all if lines => {
                    format!(
                        "[{}]",
                        all.iter().map(|line| as_toml_list(line)).collect::<Vec<_>>().join(", ")
                    )
                }
                [first, rest @ ..] => {
                    let rest: Vec<String> = rest.iter().map(|word| quoted(word)).collect();
                    format!("{}, {}]", as_toml_list(first).trim_end_matches(']'), rest.join(", "))
                }
                [] => String::new(),
            };
            self.vars.report.error_if_strict(value.span, message).hint(format!("write {hint}"));
        }

        match words.first() {
            Some(program) if !program.is_empty() => Some(words),
            _ => {
                let message = format!("`{}` does not name a program", self.key.name);
                self.vars.report.error(value.span, message);
                None
            }
        }
    }

    fn split(&mut self, span: Span, text: &str) -> Option<Vec<String>> {
        let words = match command_line::split(text) {
            Ok(words) => words,
            Err(needs) => {
                let at = self.vars.subspan(span, text, &needs.range);
                let piece = &text[needs.range.clone()];
                let (message, hint) =
                    match (&needs.syntax, value_with_wildcard(text, needs.range.start)) {
                        (Some(what), Some(argument)) => (
                            format!("{what} must be quoted"),
                            Some(format!("put quotes around {argument}")),
                        ),
                        (Some(what), None) => (
                            format!("{what} needs a shell, but the command does not run in one"),
                            Some(self.shell_hint(text, piece)),
                        ),
                        (None, _) => ("a quote is never closed".to_owned(), None),
                    };
                self.vars.report.error(at, message).maybe_hint(hint);
                return None;
            }
        };
        let mut all = Vec::new();
        // The loop continues after an error, so that it reports every argument.
        let mut is_complete = true;
        let subspan = self.vars.subspans(span, text);
        for word in words {
            let at = subspan(&word.range);
            match self.vars.expand(at, &word.text, self.context) {
                Some(datum) if is_complete => all.extend(datum.elements()),
                _ => is_complete = false,
            }
        }
        is_complete.then_some(all)
    }

    /// Decodes `{ split = "..." }`, in which a variable can supply any number of arguments.
    fn split_after_substitution(&mut self, value: &Value, text: &str) -> Option<Vec<String>> {
        if self.context.mode == Mode::Template && text.contains("${arg.") {
            return self.invalid(
                "cannot split the arguments of an instance",
                "write the command as a string or a list",
            );
        }
        let span = value.table()?.get("split")?.span;
        let line = self.vars.expand_to_string(span, text, self.context)?;
        command_line::split_plain(&line).or_else(|| {
            self.invalid(
                "has an unclosed quote or a final backslash after its variables are substituted",
                "",
            )
        })
    }

    /// Returns a hint on how to rewrite a command that needs a shell because of `piece`.
    fn shell_hint(&self, command: &str, piece: &str) -> String {
        let variable = if piece == "~" { Some("HOME") } else { piece.strip_prefix('$') };
        if let Some(name) = variable.filter(|name| self.vars.environment.contains_key(*name)) {
            return format!("write ${{env.{name}}}");
        }
        if piece.contains('=') {
            return format!("write env {piece}");
        }
        // With `exec`, the program replaces the shell and receives signals directly.
        let several = command.contains(['|', '&', ';', '(', '`']);
        let exec = if several { "" } else { "exec " };
        format!("write [\"sh\", \"-c\", {}]", quoted(&format!("{exec}{command}")))
    }

    pub(super) fn commands(&mut self) -> Option<TypedValue> {
        let nested =
            self.value.list().filter(|list| list.iter().any(|element| element.list().is_some()));
        let Some(list) = nested else {
            return self.command(self.value).map(|command| TypedValue::Commands(vec![command]));
        };
        let commands: Vec<Option<Vec<String>>> =
            list.iter().map(|element| self.command(element)).collect();
        commands.into_iter().collect::<Option<Vec<_>>>().map(TypedValue::Commands)
    }
}

/// Returns the argument that has a `*` or `?` at the offset `at`, if it is a `NAME=value` or a URL.
/// Such an argument is not meant to match files.
fn value_with_wildcard(command: &str, at: usize) -> Option<&str> {
    let (before, rest) = command.split_at(at);
    let start = before.rsplit(char::is_whitespace).next()?;
    let end = rest.split(char::is_whitespace).next()?;
    let is_value = end.starts_with(['*', '?']) && (start.contains('=') || start.contains("://"));

    is_value.then(|| &command[at - start.len()..at + end.len()])
}

/// Returns whether a program name looks like a whole command line, such as `"mkdir -p /srv"`. Paths
/// are exempt because they may contain spaces. So are options, which may be the first argument for
/// a container image's program.
fn looks_like_command_line(program: &str) -> bool {
    program.trim().contains(char::is_whitespace) && !program.starts_with(['/', '.', '-'])
}

/// Returns a command line as a TOML list of arguments.
fn as_toml_list(line: &str) -> String {
    let words =
        command_line::split(line).map(|words| words.into_iter().map(|word| word.text).collect());
    let words = words.unwrap_or_else(|_| ["sh", "-c", line].map(str::to_owned).to_vec());
    format!("[{}]", words.iter().map(|word| quoted(word)).collect::<Vec<_>>().join(", "))
}
