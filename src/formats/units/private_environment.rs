//! Keeps the values from `--env` and `${env.NAME}` out of units, because every user can read a unit
//! with `systemctl show`.
//!
//! A rendering has an `Environment=` line for each variable. When a unit becomes a file, the lines
//! with such values move to an environment file beside it, which only its owner can read. Templates
//! have been merged by then, so a value with `%i` is known and stays in the unit.

use std::collections::BTreeMap;

use woodward_model::plan::Plan;

use super::read::import::environment_file;
use super::read::quoting::{self, Escapes};
use super::read::specifiers::{Name, Percent};
use super::{Line, Options, Release, Scope, Section, Unit, escape};

/// The end of the name of a private environment file.
const SUFFIX: &str = ".woodward.env";

/// The first release that has `%Y`, the directory of the unit's file.
const KNOWS_OWN_DIRECTORY: Release = Release(251);

/// A shorter value would be found inside unrelated values.
const MIN_EMBEDDED_LENGTH: usize = 4;

/// Returns the name of the private environment file of a unit's file. systemd takes the path for a
/// pattern, in which a backslash would be an escape.
pub fn file_name(unit: &str) -> String {
    format!("{}{SUFFIX}", unit.trim_end_matches(".service").replace('\\', "+"))
}

/// Returns whether a name or a path is that of a private environment file.
pub fn is_file(name: &str) -> bool {
    name.ends_with(SUFFIX)
}

/// Returns the unit as it is written, and the assignments of its private file, which may be empty.
pub fn split(plan: &Plan, options: &Options, unit: &Unit) -> (Unit, String) {
    let mut unit = unit.clone();
    let mut assignments = String::new();
    unit.lines.retain(|line| {
        let Some((name, value)) = private_variable(plan, options, line) else { return true };
        assignments += &escape::assignment(&name, &value);
        false
    });
    if assignments.is_empty() {
        return (unit, assignments);
    }

    let directories: &[&str] = if options.release >= KNOWS_OWN_DIRECTORY {
        &["%Y"]
    } else if options.scope == Scope::User {
        &["%E/systemd/user"]
    } else {
        &["-/usr/lib/systemd/system", "-/etc/systemd/system"]
    };
    // A later file overrides an earlier one, as the tree's `environment` overrides its files.
    for directory in directories {
        let path = format!("{directory}/{}", file_name(&unit.name));
        let rule = "Values from --env and ${env.NAME} are in this file, because every user can read a unit.";
        unit.set(Section::Service, "EnvironmentFile", path, "environment", rule);
    }
    (unit, assignments)
}

/// Returns the variable that a line sets, if it belongs in the private file.
fn private_variable(plan: &Plan, options: &Options, line: &Line) -> Option<(String, String)> {
    if line.section != Section::Service || line.key != "Environment" {
        return None;
    }
    let (words, _) = quoting::split(&line.value, Escapes::C);
    let (assignment, specifiers) = Name::of("").expand(&words.first()?.text);
    let (name, value) = assignment.split_once('=')?;

    // `ExecSearchPath=` repeats `PATH`, and systemd expands no specifier in an environment file.
    if name == "PATH" || specifiers.iter().any(|(_, what)| *what != Percent::Escaped) {
        return None;
    }

    let variable = (name.to_owned(), value.to_owned());
    let mut sources = options.environment.iter().map(|(_, it)| it).chain(&plan.environment_values);
    let is_derived = line.why.key == "environment"
        && !value.is_empty()
        && sources.any(|it| it == value || it.len() >= MIN_EMBEDDED_LENGTH && value.contains(it));
    (is_derived || options.environment.contains(&variable)).then_some(variable)
}

/// Returns the variables in the text of a private file.
pub fn variables(text: &str) -> Vec<(String, String)> {
    environment_file::parse(text, Release::OLDEST).into_iter().collect()
}

/// Puts the variables of each private file among `texts` back into its unit, so that comparing the
/// units also shows a changed value. The result must not be written where others can read it.
pub fn join(texts: BTreeMap<String, String>) -> BTreeMap<String, String> {
    let (files, mut units): (BTreeMap<_, _>, BTreeMap<_, _>) =
        texts.into_iter().partition(|(name, _)| is_file(name));

    for (name, text) in &mut units {
        let Some(file) = files.get(&file_name(name)) else { continue };
        let line = |(name, value): (String, String)| {
            format!("Environment={}\n", escape::word(&format!("{name}={value}")))
        };
        let lines: String = variables(file).into_iter().map(line).collect();

        let mut joined = String::new();
        for line in text.split_inclusive('\n') {
            let names_file = line.starts_with("EnvironmentFile=") && is_file(line.trim_end());
            joined += if names_file { &lines } else { line };
        }
        *text = joined;
    }
    units
}
