//! Lets commands open `/dev/stdout` and `/dev/stderr`.
//!
//! Under woodward a service's output is a pipe, which can be opened again. Under systemd it is a
//! socket, which cannot, or a file that belongs to root. A command that names such a path therefore
//! runs through `woodward units pipe`. Other commands do not, because the pipe costs a process.

use std::borrow::Cow;

use woodward_model::plan::{Check, Probe, Reload, WorkerPlan};

use crate::units::Options;

/// The paths by which a process opens its own standard output or standard error.
const PATHS: &[&str] =
    &["/dev/stdout", "/dev/stderr", "/dev/fd/1", "/dev/fd/2", "/proc/self/fd/1", "/proc/self/fd/2"];

fn names_a_stream(text: &str) -> bool {
    let ends_there =
        |(at, path): (usize, &str)| !text[at + path.len()..].starts_with(char::is_alphanumeric);
    PATHS.iter().any(|path| text.match_indices(path).any(ends_there))
}

/// Returns the plan with the pipe in front of each command that needs it. If a variable names such
/// a path, all commands need it.
pub(in crate::units) fn with_pipes<'p>(
    plan: &'p WorkerPlan,
    options: &Options,
) -> Cow<'p, WorkerPlan> {
    let by_variable = plan.environment.iter().any(|(_, value)| names_a_stream(value));
    let mut piped = plan.clone();

    let main = std::iter::once(&mut piped.command).chain(&mut piped.command_on_restart);
    let mut others: Vec<&mut Vec<String>> = Vec::new();
    others.extend(
        piped.before_start.iter_mut().chain(&mut piped.after_ready).chain(&mut piped.after_stop),
    );
    others.extend(&mut piped.stop.command);
    if let Some(Reload::Command(command)) = &mut piped.reload {
        others.push(command);
    }
    if let Some(Probe::Exec(command)) = &mut piped.ready {
        others.push(command);
    }
    if let Some(Check::Probe(Probe::Exec(command))) =
        piped.health.as_mut().map(|health| &mut health.check)
    {
        others.push(command);
    }

    let mut is_changed = false;
    let commands =
        main.map(|command| (command, true)).chain(others.into_iter().map(|other| (other, false)));
    for (command, is_main) in commands {
        if by_variable || command.iter().any(|word| names_a_stream(word)) {
            let program = options.program.display().to_string();
            let words = [&*program, "units", "pipe"].into_iter().chain(is_main.then_some("--main"));
            command.splice(..0, words.chain(["--"]).map(str::to_owned));
            is_changed = true;
        }
    }

    if is_changed { Cow::Owned(piped) } else { Cow::Borrowed(plan) }
}

/// Returns a command without the pipe in front of it.
pub(in crate::units) fn without_pipe(command: &[String]) -> &[String] {
    match command {
        [_, units, pipe, rest @ ..] if units == "units" && pipe == "pipe" => {
            rest.iter().position(|word| word == "--").map_or(command, |at| &rest[at + 1..])
        }
        _ => command,
    }
}
