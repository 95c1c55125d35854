//! The actions of `supervisorctl` that show or control processes. Where several names fail, the last one sets
//! the exit code.

use std::io::IsTerminal;

use http::Method;

use super::connection::{CommandError, Connection, Info, age, full_name};
use super::print_line;
use crate::control::client::encode;
use crate::control::message::Problem;
use crate::daemon::existing::keeper_of;
use crate::os::clock;
use crate::record::Line;
use crate::record::format::from_rfc3339;
use crate::record::state::Cause;
use crate::record::typed::ProgramError;
use crate::util::report;
use crate::util::sort::StableSort;
use crate::util::values::quantities;

/// The number of bytes that `tail` prints by default.
const TAIL_BYTES: usize = 1600;

/// The processes that one argument names.
struct Selection<'a, 'c> {
    processes: Vec<&'a Info<'c>>,
    /// Whether it names a group or `all`. Processes that are already in the wanted state are then skipped
    /// silently.
    is_many: bool,
}

/// A name that matches nothing. It displays as the line that supervisorctl prints.
#[derive(Debug, thiserror::Error)]
enum Unknown {
    #[error("{0}: ERROR (no such group)")]
    Group(String),
    #[error("{0}: ERROR (no such process)")]
    Process(String),
}

/// Resolves `all`, `GROUP:*`, `GROUP:PROCESS` or `PROCESS`.
fn select<'a, 'c>(all: &'a [Info<'c>], name: &str) -> Result<Selection<'a, 'c>, Unknown> {
    let (group, process) = name.split_once(':').unwrap_or((name, name));
    let is_many = name == "all" || name.contains(':') && matches!(process, "" | "*");
    let is_meant =
        |info: &&Info<'_>| name == "all" || info.group == group && (is_many || info.process.name == process);
    let processes: Vec<&Info<'_>> = all.iter().filter(is_meant).collect();
    match (processes.is_empty() && name != "all", is_many) {
        (false, _) => Ok(Selection { processes, is_many }),
        (true, true) => Err(Unknown::Group(group.to_owned())),
        (true, false) => Err(Unknown::Process(full_name(group, process))),
    }
}

/// Returns only `all` if it is among the names.
fn or_all<'n>(names: &'n [&'n str]) -> &'n [&'n str] {
    if names.contains(&"all") { &["all"] } else { names }
}

fn usage_error(text: &str, code: u8) -> Result<u8, Problem> {
    print_line(format_args!("Error: {text}"));
    Ok(code)
}

pub(super) fn status(connection: &Connection, names: &[&str]) -> Result<u8, Problem> {
    let all = connection.processes()?;
    let mut shown = Vec::new();
    let mut code = 0;
    for name in if names.is_empty() { &["all"][..] } else { or_all(names) } {
        match select(&all, name) {
            Ok(selection) => shown.extend(selection.processes),
            Err(line) => {
                print_line(line);
                code = 4;
            }
        }
    }
    let width = shown.iter().map(|info| info.name().chars().count()).max().unwrap_or(0).max(30) + 3;
    let line = |info: &&Info<'_>| format!("{:<width$}{:<10}{}\n", info.name(), info.state, description(info));
    report::print(&shown.iter().map(line).collect::<String>());
    Ok(if shown.iter().any(|info| matches!(info.state, "STOPPED" | "EXITED" | "FATAL")) { 3 } else { code })
}

fn description(info: &Info<'_>) -> String {
    let Some(row) = &info.row else { return String::new() };

    match info.state {
        "RUNNING" => {
            let seconds = age(row) / 1000;
            let days = match seconds / 86_400 {
                0 => String::new(),
                1 => "1 day, ".to_owned(),
                days => format!("{days} days, "),
            };
            let (hours, minutes, seconds) = (seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
            format!("pid {}, uptime {days}{hours}:{minutes:02}:{seconds:02}", info.pid())
        }
        "STOPPED" if row.generation == 0 => "Not started".to_owned(),
        "STOPPED" | "EXITED" => {
            let at = from_rfc3339(&row.since).unwrap_or(0);
            let local = i64::try_from(at / 1000).unwrap_or(0) + i64::from(clock::zone(at));
            let time = jiff::Timestamp::from_second(local);
            time.map(|time| time.strftime("%b %d %I:%M %p").to_string()).unwrap_or_default()
        }
        "BACKOFF" | "FATAL" => match row.cause().map(Cause::innermost) {
            Some(Cause::ExitedBeforeReady { .. }) => "Exited too quickly (process log may have details)",
            _ => row.reason.as_deref().unwrap_or_default(),
        }
        .to_owned(),
        _ => String::new(),
    }
}

/// What differs between `start`, `stop` and `signal`.
struct Command<'a> {
    /// The start of the request's path and query.
    request: &'a str,
    /// Whether it applies to running processes, or to the others.
    needs_running: bool,
    /// The word that reports success.
    done: &'a str,
    /// The error and the exit code for a named process to which it does not apply.
    inapplicable: (&'a str, u8),
    /// The exit code for an unknown group.
    unknown_group: u8,
    /// Translates an error of the daemon that is not about the program.
    failure: fn(&str) -> (&str, u8),
}

impl Command<'_> {
    /// Returns supervisorctl's words and exit code for an error.
    fn describe<'e>(&self, error: &'e CommandError) -> (&'e str, u8) {
        match error {
            CommandError::Program(ProgramError::NotFound) => ("no such file", 1),
            CommandError::Program(ProgramError::NotExecutable) => ("file is not executable", 1),
            CommandError::Other(message) => (self.failure)(message),
        }
    }

    fn run(&self, connection: &Connection, names: &[&str]) -> Result<u8, Problem> {
        let mut code = 0;
        for name in or_all(names) {
            let all = connection.processes()?;
            let Selection { mut processes, is_many } = match select(&all, name) {
                Ok(selection) => selection,
                Err(line) => {
                    code = if matches!(line, Unknown::Group(_)) { self.unknown_group } else { 1 };
                    print_line(line);
                    continue;
                }
            };

            let (why, status) = self.inapplicable;
            if let Some(info) =
                processes.first().filter(|info| !is_many && info.is_running() != self.needs_running)
            {
                print_line(format_args!("{}: ERROR ({why})", info.name()));
                code = if status == 0 { code } else { status };
            }

            processes.retain(|info| info.is_running() == self.needs_running);
            processes.stable_sort_by_key(|info| info.process.priority);
            let errors = connection.command(self.request, &processes)?;

            // supervisorctl reports errors that it finds at once before those that take a failed run.
            let mut results: Vec<_> = processes
                .iter()
                .map(|info| (info, errors.get(&info.process.path).map(|error| self.describe(error))))
                .collect();
            results.stable_sort_by_key(|(_, failure)| failure.is_some_and(|(_, status)| status == 7));
            for (info, failure) in results {
                match failure {
                    Some((why, status)) => {
                        print_line(format_args!("{}: ERROR ({why})", info.name()));
                        code = status;
                    }
                    None => print_line(format_args!("{}: {}", info.name(), self.done)),
                }
            }
        }

        Ok(code)
    }
}

pub(super) fn start(connection: &Connection, names: &[&str]) -> Result<u8, Problem> {
    if names.is_empty() {
        return usage_error("start requires a process name", 2);
    }
    let command = Command {
        request: "start?",
        needs_running: false,
        done: "started",
        inapplicable: ("already started", 0),
        unknown_group: 2,
        failure: |_| ("spawn error", 7),
    };
    command.run(connection, names)
}

pub(super) fn stop(connection: &Connection, names: &[&str]) -> Result<u8, Problem> {
    if names.is_empty() {
        return usage_error("stop requires a process name", 1);
    }
    let command = Command {
        request: "stop?",
        needs_running: true,
        done: "stopped",
        inapplicable: ("not running", 0),
        unknown_group: 1,
        failure: |error| (error, 1),
    };
    command.run(connection, names)
}

pub(super) fn restart(connection: &Connection, names: &[&str]) -> Result<u8, Problem> {
    if names.is_empty() {
        return usage_error("restart requires a process name", 1);
    }
    let stopped = stop(connection, names)?;
    let started = start(connection, names)?;
    Ok(if started == 0 { stopped } else { started })
}

pub(super) fn signal(connection: &Connection, arguments: &[&str]) -> Result<u8, Problem> {
    let Some((signal, names)) = arguments.split_first().filter(|(_, names)| !names.is_empty()) else {
        return usage_error("signal requires a signal name and a process name", 1);
    };
    let Ok(number) = quantities::signal(signal) else {
        names.iter().for_each(|name| print_line(format_args!("{name}: ERROR (bad signal name)")));
        return Ok(1);
    };
    let command = Command {
        request: &format!("signal?signal={number}&"),
        needs_running: true,
        done: "signalled",
        inapplicable: ("not running", 7),
        unknown_group: 1,
        failure: |error| (error, 1),
    };
    command.run(connection, names)
}

pub(super) fn pid(connection: &Connection, names: &[&str]) -> Result<u8, Problem> {
    if names.is_empty() {
        print_line(keeper_of(connection.endpoint.daemon.pid.cast_signed()));
        return Ok(0);
    }
    let all = connection.processes()?;
    let mut code = 0;
    for name in or_all(names) {
        match select(&all, name) {
            Ok(Selection { processes, is_many }) if !is_many || *name == "all" => {
                processes.iter().for_each(|info| print_line(info.pid()));
                code = if !is_many && processes.iter().any(|info| info.pid() == 0) { 7 } else { code };
            }
            _ => {
                print_line(format_args!("No such process {name}"));
                code = 1;
            }
        }
    }
    Ok(code)
}

pub(super) fn tail(connection: &Connection, arguments: &[&str]) -> Result<u8, Problem> {
    let (option, rest) = match arguments {
        [option, rest @ ..] if option.starts_with('-') => (Some(&option[1..]), rest),
        rest => (None, rest),
    };
    let (name, stream) = match rest {
        [name] => (name, "stdout".to_owned()),
        [name, stream] => (name, stream.to_lowercase()),
        _ => return usage_error(if rest.is_empty() { "too few arguments" } else { "too many arguments" }, 1),
    };
    if stream != "stdout" && stream != "stderr" {
        return usage_error(&format!("bad channel '{stream}'"), 1);
    }
    let Ok(bytes) = option.filter(|option| *option != "f").map_or(Ok(TAIL_BYTES), str::parse::<usize>) else {
        return usage_error(&format!("bad argument -{}", option.unwrap_or_default()), 1);
    };

    let all = connection.processes()?;
    let found = select(&all, name)
        .ok()
        .filter(|found| !found.is_many)
        .and_then(|found| found.processes.first().copied());
    let Some(info) = found.filter(|info| info.process.logs.contains(&stream)) else {
        print_line(format_args!(
            "{name}: ERROR ({})",
            if found.is_some() { "no log file" } else { "no such process name" }
        ));
        return Ok(1);
    };

    // Lines have no stream if both streams go to the same place.
    let text_of = |line: Line| line.stream.is_none_or(|own| own == stream).then(|| line.text + "\n");
    let uri = format!("/v1/logs?path={}", encode(&info.process.path));
    if option == Some("f") {
        print_line("==> Press Ctrl-C to exit <==");
        connection.client.stream(
            &Method::GET,
            vec![(&connection.endpoint, uri + "&follow=true")],
            |json| {
                print_output(&serde_json::from_str(json).ok().and_then(text_of).unwrap_or_default());
                report::exit_if_output_closed();
                Ok(())
            },
        )?;
        return Ok(0);
    }

    let lines: Vec<Line> = connection.client.get(&connection.endpoint, &format!("{uri}&n={}", u32::MAX))?;
    let text: String = lines.into_iter().filter_map(text_of).collect();
    print_output(&(String::from_utf8_lossy(&text.as_bytes()[text.len().saturating_sub(bytes)..]) + "\n"));
    Ok(0)
}

/// Prints a program's output. A script gets it unchanged, as from the real `supervisorctl`.
fn print_output(text: &str) {
    if std::io::stdout().is_terminal() { report::print(text) } else { report::print_unfiltered(text) }
}
