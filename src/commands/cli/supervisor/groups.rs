//! The actions of `supervisorctl` that change the set of groups or the daemon.

use woodward_model::util::report::{Code, Failure};
use woodward_model::util::sort::StableSort;
use woodward_server::control::api::requests::ProgramsAction;
use woodward_server::control::processes::{full_name, is_running};

use super::connection::{Configured, Connection, Process, SupervisorctlCommand};
use super::print_line;

fn is_in_use(all: &[Process], group: &str) -> bool {
    all.iter().any(|process| process.group == group)
}

fn is_active(process: &Process, group: &str) -> bool {
    process.group == group && (is_running(&process.state) || process.state == "STOPPING")
}

pub(super) fn reread(connection: &Connection, _: &[&str]) -> Result<u8, Failure> {
    let mut differences = connection.differences()?;
    if differences.is_empty() {
        print_line("No config updates to processes");
    }
    differences.stable_sort();
    for (name, word) in &differences {
        print_line(format_args!("{name}: {word}"));
    }
    Ok(0)
}

pub(super) fn update(connection: &Connection, names: &[&str]) -> Result<u8, Failure> {
    let differences = connection.differences()?;
    let all = connection.processes()?;
    let mut code = 0;
    let names = if names.contains(&"all") { &[] } else { names };
    let is_known =
        |name: &str| is_in_use(&all, name) || differences.iter().any(|(group, _)| group == name);
    for name in names.iter().filter(|name| !is_known(name)) {
        print_line(format_args!("ERROR: no such group: {name}"));
        code = 1;
    }

    for (name, word) in differences.iter().map(|(name, word)| (name.as_str(), *word)) {
        if !names.is_empty() && !names.contains(&name) {
            continue;
        }

        if word != "available" {
            stop_group(connection, name)?;
            connection.change(ProgramsAction::Remove(name.to_string()))?;
            print_line(format_args!("{name}: stopped"));
        }
        if word != "disappeared" {
            connection.change(ProgramsAction::Add(name.to_string()))?;
        }

        let done = match word {
            "disappeared" => "removed",
            "changed" => "updated",
            _ => "added",
        };
        print_line(format_args!("{name}: {done} process group"));
    }
    Ok(code)
}

/// Stops a group before it is removed, so that other clients can see and signal its processes until
/// they exit.
fn stop_group(connection: &Connection, name: &str) -> Result<(), Failure> {
    let all = connection.processes()?;
    let active: Vec<&Process> = all.iter().filter(|process| is_active(process, name)).collect();

    // The removal deals with a process that this has not stopped.
    connection.command(SupervisorctlCommand::Stop, &format!("{name}:*"), &active).map(drop)
}

pub(super) fn add(connection: &Connection, names: &[&str]) -> Result<u8, Failure> {
    let in_file = connection.configured()?;
    let all = connection.processes()?;
    let mut code = 0;
    for (at, name) in names.iter().enumerate() {
        if !in_file.iter().any(|process| process.group == *name) {
            print_line(format_args!("ERROR: no such process/group: {name}"));
            code = 1;
        } else if is_in_use(&all, name) || names[..at].contains(name) {
            print_line("ERROR: process group already active");
        } else {
            connection.change(ProgramsAction::Add(name.to_string()))?;
            print_line(format_args!("{name}: added process group"));
        }
    }
    Ok(code)
}

pub(super) fn remove(connection: &Connection, names: &[&str]) -> Result<u8, Failure> {
    let all = connection.processes()?;
    let mut code = 0;
    for (at, name) in names.iter().enumerate() {
        if all.iter().any(|process| is_active(process, name)) {
            print_line(format_args!("ERROR: process/group still running: {name}"));
            code = 1;
        } else if !is_in_use(&all, name) || names[..at].contains(name) {
            print_line(format_args!("ERROR: no such process/group: {name}"));
            code = 1;
        } else {
            connection.change(ProgramsAction::Remove(name.to_string()))?;
            print_line(format_args!("{name}: removed process group"));
        }
    }
    Ok(code)
}

pub(super) fn avail(connection: &Connection, _: &[&str]) -> Result<u8, Failure> {
    let mut in_file = connection.configured()?;
    let all = connection.processes()?;
    in_file.stable_sort_by(|a, b| a.name.cmp(&b.name));

    for Configured { group, name, autostart, priorities: (of_group, own) } in in_file {
        let name = full_name(&group, &name);
        let usage = if is_in_use(&all, &group) { "in use" } else { "avail" };
        let start = if autostart { "auto" } else { "manual" };
        print_line(format_args!("{name:<32} {usage:<9} {start:<9} {of_group}:{own}"));
    }
    Ok(0)
}

pub(super) fn reload(connection: &Connection, _: &[&str]) -> Result<u8, Failure> {
    connection.change(ProgramsAction::Reload)?;
    print_line("Restarted supervisord");
    Ok(0)
}

pub(super) fn shutdown(connection: &Connection, _: &[&str]) -> Result<u8, Failure> {
    match connection.change(ProgramsAction::Shutdown) {
        // A daemon without running programs may exit before it has answered.
        Err(problem) if problem.code != Code::TryAgain => return Err(problem),
        _ => print_line("Shut down"),
    }
    Ok(0)
}
