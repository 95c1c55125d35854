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

/// The defaults whose change the changelog announces, each with what the release had instead.
const CHANGED_DEFAULTS: [(&str, &str); 5] = [
    (" passes=Basic", " passes=All"),
    // A one-shot whose container could not be started is still retried.
    (" kind.ends.force=Code kind.ends.force=125", ""),
    (" shutdown=90s", " shutdown=5s"),
    (
        " kind.limit=Some kind.limit.intensity=5 kind.limit.period=600 kind.limit.exhausted=Park \
         kind.limit.retry_after=Some kind.limit.retry_after=60s",
        "",
    ),
    (" working_directory=Some working_directory=\"<here>/tests/released/43b82684/trees\"", ""),
];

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
            } else {
                let found = differences(&read(&stored), &today);
                broken.extend(found.iter().map(|row| format!("{}: {row}", file.display())));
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

/// Returns the rows that differ in more than the `CHANGED_DEFAULTS`.
fn differences(released: &str, today: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (released, today) in released.split('\n').zip(today.split('\n')) {
        let mut today = today.to_owned();
        for (new, old) in CHANGED_DEFAULTS {
            if !released.contains(new) {
                today = today.replace(new, old);
            }
        }
        if today != released {
            found.push(format!("\n  released: {released}\n  today:    {today}"));
        }
    }
    found
}
