//! The actions of `supervisorctl` that show or control processes. Where several names fail, the
//! last one sets the exit code.

use woodward_host::record::events::typed::ProgramError;
use woodward_model::util::report;
use woodward_model::util::report::Failure;
use woodward_model::util::sort::StableSort;
use woodward_server::control::processes::{
    CommandError, can_be_signalled, full_name, is_running, signal_number,
};

use super::connection::{Connection, Process, SupervisorctlCommand};
use super::print_line;

/// The processes that one argument names.
pub(super) struct Selection<'a> {
    pub processes: Vec<&'a Process>,
    /// Whether it names a group or `all`. Processes that are already in the wanted state are then
    /// skipped silently.
    pub is_many: bool,
}

/// A name that matches nothing. It displays as the line that supervisorctl prints.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unknown {
    #[error("{0}: ERROR (no such group)")]
    Group(String),
    #[error("{0}: ERROR (no such process)")]
    Process(String),
}

/// Resolves `all`, `GROUP:*`, `GROUP:PROCESS` or `PROCESS`.
pub(super) fn select<'a>(all: &'a [Process], name: &str) -> Result<Selection<'a>, Unknown> {
    let (group, process) = name.split_once(':').unwrap_or((name, name));
    let is_many = name == "all" || name.contains(':') && matches!(process, "" | "*");
    let is_meant =
        |info: &&Process| name == "all" || info.group == group && (is_many || info.name == process);
    let processes: Vec<&Process> = all.iter().filter(is_meant).collect();
    match (processes.is_empty() && name != "all", is_many) {
        (false, _) => Ok(Selection { processes, is_many }),
        (true, true) => Err(Unknown::Group(group.to_owned())),
        (true, false) => Err(Unknown::Process(full_name(group, process))),
    }
}

/// Returns only `all` if it is among the names.
pub(super) fn or_all<'n>(names: &'n [&'n str]) -> &'n [&'n str] {
    if names.contains(&"all") { &["all"] } else { names }
}

pub(super) fn usage_error(text: &str, code: u8) -> Result<u8, Failure> {
    print_line(format_args!("Error: {text}"));
    Ok(code)
}

pub(super) fn status(connection: &Connection, names: &[&str]) -> Result<u8, Failure> {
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
    let width =
        shown.iter().map(|info| info.full_name().chars().count()).max().unwrap_or(0).max(30) + 3;
    let line = |info: &&Process| {
        format!("{:<width$}{:<10}{}\n", info.full_name(), info.state, info.description)
    };
    report::print(&shown.iter().map(line).collect::<String>());
    Ok(if shown.iter().any(|info| matches!(&*info.state, "STOPPED" | "EXITED" | "FATAL")) {
        3
    } else {
        code
    })
}

/// What differs between `start`, `stop` and `signal`.
struct Command<'a> {
    verb: SupervisorctlCommand,
    /// Returns whether it applies to a process in a state.
    applies: fn(&str) -> bool,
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

    fn run(&self, connection: &Connection, names: &[&str]) -> Result<u8, Failure> {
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
            if let Some(info) = processes.first()
                && !is_many
                && !(self.applies)(&info.state)
            {
                print_line(format_args!("{}: ERROR ({why})", info.full_name()));
                if status != 0 {
                    code = status;
                }
            }

            processes.retain(|info| (self.applies)(&info.state));
            processes.stable_sort_by_key(|info| info.priority);
            let errors = connection.command(self.verb, name, &processes)?;

            // supervisorctl reports errors that it finds at once before those that take a failed
            // run.
            let mut results: Vec<_> = processes
                .iter()
                .map(|info| (info, errors.get(&info.full_name()).map(|error| self.describe(error))))
                .collect();
            results
                .stable_sort_by_key(|(_, failure)| failure.is_some_and(|(_, status)| status == 7));
            for (info, failure) in results {
                match failure {
                    Some((why, status)) => {
                        print_line(format_args!("{}: ERROR ({why})", info.full_name()));
                        code = status;
                    }
                    None => print_line(format_args!("{}: {}", info.full_name(), self.done)),
                }
            }
        }

        Ok(code)
    }
}

pub(super) fn start(connection: &Connection, names: &[&str]) -> Result<u8, Failure> {
    if names.is_empty() {
        return usage_error("start requires a process name", 2);
    }
    let command = Command {
        verb: SupervisorctlCommand::Start,
        applies: |state| !is_running(state),
        done: "started",
        inapplicable: ("already started", 0),
        unknown_group: 2,
        failure: |_| ("spawn error", 7),
    };
    command.run(connection, names)
}

pub(super) fn stop(connection: &Connection, names: &[&str]) -> Result<u8, Failure> {
    if names.is_empty() {
        return usage_error("stop requires a process name", 1);
    }
    let command = Command {
        verb: SupervisorctlCommand::Stop,
        applies: is_running,
        done: "stopped",
        inapplicable: ("not running", 0),
        unknown_group: 1,
        failure: |error| (error, 1),
    };
    command.run(connection, names)
}

pub(super) fn restart(connection: &Connection, names: &[&str]) -> Result<u8, Failure> {
    if names.is_empty() {
        return usage_error("restart requires a process name", 1);
    }
    let stopped = stop(connection, names)?;
    let started = start(connection, names)?;
    Ok(if started == 0 { stopped } else { started })
}

pub(super) fn signal(connection: &Connection, arguments: &[&str]) -> Result<u8, Failure> {
    let Some((signal, names)) = arguments.split_first().filter(|(_, names)| !names.is_empty())
    else {
        return usage_error("signal requires a signal name and a process name", 1);
    };
    let Some(number) = signal_number(signal) else {
        for name in names {
            print_line(format_args!("{name}: ERROR (bad signal name)"));
        }
        return Ok(1);
    };
    let command = Command {
        verb: SupervisorctlCommand::Signal(number),
        applies: can_be_signalled,
        done: "signalled",
        inapplicable: ("not running", 7),
        unknown_group: 1,
        failure: |error| (error, 1),
    };
    command.run(connection, names)
}

pub(super) fn pid(connection: &Connection, names: &[&str]) -> Result<u8, Failure> {
    if names.is_empty() {
        print_line(connection.pid()?);
        return Ok(0);
    }
    let all = connection.processes()?;
    let mut code = 0;
    for name in or_all(names) {
        match select(&all, name) {
            Ok(Selection { processes, is_many }) if !is_many || *name == "all" => {
                for info in &processes {
                    print_line(info.pid);
                }
                if !is_many && processes.iter().any(|info| info.pid == 0) {
                    code = 7;
                }
            }
            _ => {
                print_line(format_args!("No such process {name}"));
                code = 1;
            }
        }
    }
    Ok(code)
}
