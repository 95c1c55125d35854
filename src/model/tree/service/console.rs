//! Reads and checks `console` and `stop.input`.

use super::environment::{EnvSource, Environment};
use crate::plan::Console;
use crate::tree::expansion::variables::Variables;
use crate::tree::syntax::decoded::DecodedTable;
use crate::tree::syntax::value::Table;

/// The terminal type of a console. Clients come and go, so it is one that nearly every terminal can
/// display.
const TERM: &str = "xterm";
/// The maximum length of `stop.input` in bytes. A terminal always has room for this much.
const MAX_STOP_INPUT: usize = 1024;

/// Returns the console of a service, if it has one.
pub(crate) fn read(settings: &DecodedTable) -> Option<Box<Console>> {
    let stop_input = || settings.table("stop")?.text("input");
    settings.boolean("console").then(|| Box::new(Console { stop_input: stop_input() }))
}

/// Sets `TERM` for a service with a console, unless the tree file sets it. woodward's own value
/// describes another terminal.
pub(crate) fn set_term(settings: &DecodedTable, environment: &mut Environment) {
    if settings.boolean("console")
        && environment.source("TERM").is_none_or(|from| from == EnvSource::Inherited)
    {
        environment.set("TERM".to_owned(), TERM.to_owned(), EnvSource::Inherited);
    }
}

/// Checks the keys that depend on a console or conflict with it. `own` is the service's table
/// without inherited keys.
pub(crate) fn check(vars: &mut Variables, own: &Table, settings: &DecodedTable, path: &str) {
    let mut refuse = |span, message: &str, hint: &str| {
        vars.report.error(span, format!("{path}: {message}")).hint(hint.to_owned());
    };

    let has_console = settings.boolean("console");
    if let Some(stop) = settings.table("stop")
        && let (Some(span), Some(input)) = (stop.span("input"), stop.text("input"))
    {
        if !has_console {
            // A value from `[defaults]` applies only to the services that have a console.
            if own.get("stop").and_then(|stop| stop.table()).is_some_and(|stop| stop.has("input")) {
                refuse(span, "`stop.input` requires `console = true`", "set console = true");
            }
        } else if stop.get("command").is_some() {
            refuse(span, "`stop` has both `input` and `command`", "remove one of the two");
        } else if input.is_empty() || input.len() > MAX_STOP_INPUT {
            let message = format!("`stop.input` must have 1 to {MAX_STOP_INPUT} bytes");
            refuse(
                span,
                &message,
                "set it to the keystrokes that make the service exit, such as \"exit\\n\"",
            );
        }
    }

    if !has_console {
        return;
    }
    let Some(span) = settings.span("console") else { return };
    for key in ["unit", "container"] {
        if settings.text(key).is_none() && settings.table(key).is_none() {
            continue;
        }
        refuse(
            span,
            &format!("`console` does not apply to a service with `{key}`"),
            "remove `console`",
        );
    }
    for entry in ["stdin", "stderr"].into_iter().filter_map(|key| own.entry(key)) {
        let message = format!("`{}` does not apply to a service with a console", entry.key);
        refuse(
            entry.key_span,
            &message,
            "remove it: with a console, stdin, stdout and stderr are all connected to the terminal",
        );
    }

    if settings.table("stop").and_then(|stop| stop.keyword("kill")) == Some("process") {
        let hint = "remove `stop.kill`: the terminal is closed when the main process exits";
        refuse(span, "a service with a console cannot have stop.kill = \"process\"", hint);
    }
}
