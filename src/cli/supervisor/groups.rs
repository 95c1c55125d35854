//! The actions of `supervisorctl` that change the set of groups or the daemon.

use super::connection::Connection;
use super::print_line;
use crate::control::message::Problem;
use crate::control::processes::{Info, differences, full_name, has};
use crate::util::report::Code;
use crate::util::sort::StableSort;

pub(super) fn reread(connection: &Connection, _: &[&str]) -> Result<u8, Problem> {
    let in_file = connection.groups_in_file()?;
    let mut differences = differences(&connection.groups, &in_file);
    if differences.is_empty() {
        print_line("No config updates to processes");
    }
    differences.stable_sort();
    differences.iter().for_each(|(name, word)| print_line(format_args!("{name}: {word}")));
    Ok(0)
}

pub(super) fn update(connection: &Connection, names: &[&str]) -> Result<u8, Problem> {
    let in_file = connection.groups_in_file()?;
    let mut code = 0;
    let names = if names.contains(&"all") { &[] } else { names };
    for name in names.iter().filter(|name| !has(&in_file, name) && !has(&connection.groups, name)) {
        print_line(format_args!("ERROR: no such group: {name}"));
        code = 1;
    }

    for (name, word) in differences(&connection.groups, &in_file) {
        if !names.is_empty() && !names.contains(&name) {
            continue;
        }

        if word != "available" {
            connection.change("remove", Some(name))?;
            print_line(format_args!("{name}: stopped"));
        }
        if word != "disappeared" {
            connection.change("add", Some(name))?;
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

pub(super) fn add(connection: &Connection, names: &[&str]) -> Result<u8, Problem> {
    let in_file = connection.groups_in_file()?;
    let mut code = 0;
    for (at, name) in names.iter().enumerate() {
        if !has(&in_file, name) {
            print_line(format_args!("ERROR: no such process/group: {name}"));
            code = 1;
        } else if has(&connection.groups, name) || names[..at].contains(name) {
            print_line("ERROR: process group already active");
        } else {
            connection.change("add", Some(name))?;
            print_line(format_args!("{name}: added process group"));
        }
    }
    Ok(code)
}

pub(super) fn remove(connection: &Connection, names: &[&str]) -> Result<u8, Problem> {
    let all = connection.processes()?;
    let mut code = 0;
    for (at, name) in names.iter().enumerate() {
        let is_active = |info: &Info<'_>| info.group == *name && info.is_active();
        if all.iter().any(is_active) {
            print_line(format_args!("ERROR: process/group still running: {name}"));
            code = 1;
        } else if !has(&connection.groups, name) || names[..at].contains(name) {
            print_line(format_args!("ERROR: no such process/group: {name}"));
            code = 1;
        } else {
            connection.change("remove", Some(name))?;
            print_line(format_args!("{name}: removed process group"));
        }
    }
    Ok(code)
}

pub(super) fn avail(connection: &Connection, _: &[&str]) -> Result<u8, Problem> {
    let in_file = connection.groups_in_file()?;
    let mut all: Vec<_> = in_file
        .iter()
        .flat_map(|group| group.processes.iter().map(move |process| (group, process)))
        .collect();
    all.stable_sort_by(|(_, a), (_, b)| a.name.cmp(&b.name));
    for (group, process) in all {
        let name = full_name(&group.name, &process.name);
        let usage = if has(&connection.groups, &group.name) { "in use" } else { "avail" };
        let start = if process.autostart { "auto" } else { "manual" };
        print_line(format_args!("{name:<32} {usage:<9} {start:<9} {}:{}", group.priority, process.priority));
    }
    Ok(0)
}

pub(super) fn reload(connection: &Connection, _: &[&str]) -> Result<u8, Problem> {
    connection.change("reload", None)?;
    print_line("Restarted supervisord");
    Ok(0)
}

pub(super) fn shutdown(connection: &Connection, _: &[&str]) -> Result<u8, Problem> {
    match connection.change("shutdown", None) {
        // A daemon without running programs may exit before it has answered.
        Err(problem) if problem.code != Code::TryAgain.number() => return Err(problem),
        _ => print_line("Shut down"),
    }
    Ok(0)
}
