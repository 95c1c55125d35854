//! Checks that the tree files of each release still have the same meaning.
//!
//! A `.plan` file is a projection of the plan onto the fields that the file `fields` lists, so later
//! additions do not affect it. If you rename a field, rename it in these files too.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::Path;

use woodward::internal::tree::{self, Options, Plan};

use super::{assert_none_broken, files, read, recording, releases_with, write};
use crate::support::bed::repository;

/// The types that get a line of their own.
const ROWS: [&str; 4] = ["Plan", "Child", "WorkerPlan", "SupervisorPlan"];

#[test]
fn released_tree_files_still_produce_the_same_plan() {
    let options = Options {
        environment: [("PATH", "/usr/bin:/bin"), ("HOME", "/home/ana")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
        host: "gas01".to_owned(),
        ..Options::default()
    };
    if let Some(release) = recording() {
        copy_trees(&release.join("trees"));
    }

    let mut broken = Vec::new();
    for release in recording().map_or_else(|| releases_with("trees"), |release| vec![release]) {
        let folder = release.join("trees");
        let mut fields = BTreeSet::new();
        let listed = recording().is_none().then(|| read(&folder.join("fields")));
        let listed: Option<BTreeSet<&str>> = listed.as_ref().map(|text| text.lines().collect());
        let trees = files(&folder).into_values().filter(|file| {
            file.parent() == Some(&folder) && file.extension().is_some_and(|end| end == "toml")
        });

        for file in trees {
            let (plan, _) = tree::load(&file, &options)
                .unwrap_or_else(|errors| panic!("{} is refused: {errors:#?}", file.display()));
            let today = project(&plan, |field| {
                let is_listed = listed.as_ref().is_none_or(|listed| listed.contains(&*field));
                fields.insert(field + "\n");
                is_listed
            });
            let stored = file.with_extension("plan");

            if recording().is_some() {
                write(&stored, &today);
            } else if let Some(difference) = first_difference(&read(&stored), &today) {
                broken.push(format!("{}: {difference}", file.display()));
            }
        }
        if recording().is_some() {
            write(&folder.join("fields"), &String::from_iter(fields));
        }
    }
    assert_none_broken(&broken);
}

fn copy_trees(folder: &Path) {
    for from in ["supervisors", "tests/config/valid"] {
        for (name, file) in files(&repository(from)) {
            if name.extension().is_some_and(|end| end != "expected" && end != "md" && end != "json")
            {
                write(&folder.join(name), &read(&file));
            }
        }
    }
}

/// The place of a value in a plan.
#[derive(Clone, Default)]
struct Scope<'a> {
    row: usize,
    /// The fields that lead from the type of the row to the value.
    fields: Vec<&'a str>,
    /// The innermost struct or variant with named fields.
    owner: &'a str,
    is_left_out: bool,
}

/// Writes the chosen fields of a plan as `field=value`. `is_chosen` gets each field as `Type field`.
/// It leaves out `None`, `false`, and values without a letter or digit.
fn project(plan: &Plan, mut is_chosen: impl FnMut(String) -> bool) -> String {
    let text = format!("{plan:#?}").replace(env!("CARGO_MANIFEST_DIR"), "<here>");
    let mut rows: Vec<String> = Vec::new();
    let mut open = vec![Scope::default()];

    for line in text.lines() {
        let depth = (line.len() - line.trim_start().len()) / 4;
        open.truncate(depth + 1);
        let mut scope = open[depth].clone();

        let mut value = line.trim_start().trim_end_matches([',', '(', '[']);
        if !value.starts_with('"')
            && let Some((field, rest)) = value.split_once(": ")
        {
            scope.is_left_out |= !is_chosen(format!("{} {field}", scope.owner));
            scope.fields.push(field);
            value = rest;
        }

        let is_empty = matches!(value, "None" | "false") || !value.contains(char::is_alphanumeric);
        match value.strip_suffix(" {") {
            _ if scope.is_left_out || is_empty => {}
            Some(owner) if ROWS.contains(&owner) => {
                scope = Scope { row: rows.len(), owner, ..Scope::default() };
                rows.push(owner.to_owned());
            }
            Some(owner) => scope.owner = owner,
            None => write!(rows[scope.row], " {}={value}", scope.fields.join("."))
                .expect("a string grows"),
        }
        open.push(scope);
    }
    rows.join("\n") + "\n"
}

fn first_difference(released: &str, today: &str) -> Option<String> {
    let mut pairs = released.split('\n').zip(today.split('\n'));
    let (released, today) = pairs.find(|(released, today)| released != today)?;

    Some(format!("\n  released: {released}\n  today:    {today}"))
}
