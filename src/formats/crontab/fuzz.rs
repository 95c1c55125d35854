//! The properties that the fuzz target checks for crontabs.

use std::collections::{BTreeMap, BTreeSet};

use woodward_model::import::{VARIABLE_CLOSE, VARIABLE_OPEN, text};
use woodward_model::plan::schedule::fuzz::names_a_zone;
use woodward_model::tree::syntax::write::HOST;

use super::session::parse_environment;
use super::{
    Asked, Calendar, Line, Owner, first_word, import_text, split_input, split_line, standard_times,
};

/// Checks that a crontab, in both formats, yields either errors with a position or a tree with one
/// job for each line. Each job must have a unique ID, the command of its line, and a valid
/// schedule.
pub fn crontab(data: &[u8]) {
    let Ok(text) = text::decode(data) else { return };
    // With `HOME` set, the import looks up no user.
    let text = format!("HOME=/h\n{text}");

    let mut jobs = Vec::new();
    for line in
        text.lines().map(str::trim_start).filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        // The import would load the file of any time zone that the input names.
        match split_line(String::new(), line) {
            Line::Variable { name: "CRON_TZ", value, .. }
                if !["", "Europe/Berlin"].contains(&value) =>
            {
                return;
            }
            Line::Variable { .. } => {}
            Line::Job(job)
                if standard_times(&job.times, "").iter().flatten().any(|it| names_a_zone(it)) =>
            {
                return;
            }
            Line::Job(job) => jobs.push(job.rest),
        }
    }

    let asked = Asked {
        file: "/c".into(),
        id: None,
        tree: None,
        environment: BTreeMap::new(),
        host: "h".to_owned(),
    };
    for is_system in [false, true] {
        let owner = if is_system { Owner::System } else { Owner::User("u".to_owned()) };
        let tree: toml::Table = match import_text(&asked, owner, super::Session::default(), &text) {
            Ok(imported) => {
                imported.text.parse().unwrap_or_else(|error| panic!("{error}\n{}", imported.text))
            }
            Err(errors) => {
                assert!(
                    !errors.is_empty() && errors.iter().all(|error| error.starts_with("/c:")),
                    "{errors:?}"
                );
                continue;
            }
        };

        let children = tree["child"].as_array().expect("the tree has children");
        let ids: BTreeSet<&str> =
            children.iter().filter_map(|child| child["id"].as_str()).collect();
        assert_eq!((children.len(), ids.len()), (jobs.len(), jobs.len()));
        for (child, rest) in children.iter().zip(&jobs) {
            check_job(child, if is_system { first_word(rest).1 } else { rest });
        }
    }
}

/// Checks that each variable of a `pam_env` file is read back unchanged from double quotes.
pub fn environment_file(text: &str) {
    for (name, value) in parse_environment(text) {
        assert_eq!(parse_environment(&format!("{name}=\"{value}\"\n")), [(name, value)].into());
    }
}

fn check_job(child: &toml::Value, rest: &str) {
    let strings = |value: &toml::Value| -> Vec<String> {
        let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        items.iter().map(|item| item.as_str().expect("a string").replace("$${", "${")).collect()
    };
    // The importers reserve these private-use characters as placeholders.
    if !rest.contains([VARIABLE_OPEN, VARIABLE_CLOSE]) && !rest.contains(HOST) {
        let (command, input) = split_input(rest.strip_prefix("-n ").map_or(rest, str::trim_start));
        let expected: Vec<String> = [command].into_iter().chain(input).collect();
        assert!(strings(&child["command"]).ends_with(&expected), "{expected:?} in {child}");
    }
    for times in
        child.get("schedule").map(|it| strings(it.get("at").unwrap_or(it))).unwrap_or_default()
    {
        assert!(Calendar::parse(&times, None).is_ok(), "{times}");
    }
}
