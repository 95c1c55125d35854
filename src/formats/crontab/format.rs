//! Decides whether the lines of a crontab have a user column, if the command line does not specify
//! it.

use std::path::Path;

use woodward_model::import::procfile::is_shell_word;
use woodward_model::plan::programs;

use super::{Asked, Line, Owner, Remark, first_word, home_of};

/// Returns the owner of a crontab, with a note if the format had to be assumed.
pub(super) fn detect(asked: &Asked, lines: &[Line<'_>]) -> (Owner, Option<Remark>) {
    let directory = woodward_model::import::normalize(&asked.directory());
    let name = asked.file.file_name().unwrap_or_default().to_string_lossy();
    if directory == Path::new("/etc/cron.d")
        || (directory == Path::new("/etc") && name == "crontab")
    {
        return (Owner::System, None);
    }
    if directory.starts_with("/var/spool/cron") {
        return (Owner::User(name.into_owned()), None);
    }

    let jobs = lines.iter().filter_map(|line| match line {
        Line::Job(entry) => Some(first_word(entry.rest)),
        Line::Variable { .. } => None,
    });
    let jobs: Vec<(&str, &str)> = jobs.collect();
    if jobs.iter().any(|(word, _)| *word == "root") {
        return (Owner::System, None);
    }

    // The file may be a copy from another host, whose users do not exist here.
    let is_system = if !jobs.iter().all(|(word, rest)| can_be_user(word, rest)) {
        false
    } else if directory.ends_with("etc") && name == "crontab" {
        // A user of the other host, such as `git`, may be only a program here.
        jobs.iter().any(|(word, _)| home_of(word).is_some() && !is_program(asked, word))
            || jobs.iter().all(|(word, _)| home_of(word).is_some() || !is_program(asked, word))
    } else {
        directory.ends_with("cron.d")
    };

    let note = |why: String| {
        Some(Remark { place: asked.file.display().to_string(), what: String::new(), why })
    };
    let is_named_like_system = directory.ends_with("cron.d") || directory.ends_with("etc");
    let doubtful = jobs.iter().find(|(word, rest)| {
        can_be_user(word, rest)
            && (is_named_like_system || home_of(word).is_some() || !is_program(asked, word))
    });
    match doubtful {
        Some((word, _)) if is_system => (
            Owner::System,
            note(format!(
                "the system format was assumed, so \"{word}\" was read as the user; if it is the command, import with --run-as USER"
            )),
        ),
        Some((word, _)) => (
            Owner::Unknown,
            note(format!(
                "a user's crontab was assumed, so \"{word}\" was read as the command; if it is the user, import with --system"
            )),
        ),
        None => (Owner::Unknown, None),
    }
}

/// Returns whether the text after a schedule is well-formed as a user and a command.
fn can_be_user(word: &str, command: &str) -> bool {
    let is_name =
        word.chars().all(|c| c.is_alphanumeric() || "_.-@".contains(c)) && !is_shell_word(word);
    let command = command.strip_prefix("-n ").unwrap_or(command);
    is_name && !command.is_empty() && !command.starts_with(['-', '&', '|'])
}

fn is_program(asked: &Asked, name: &str) -> bool {
    let path = asked.environment.get("PATH").map_or(super::DEFAULT_PATH, String::as_str);
    programs::search(name, path, Path::new("/"), None).is_ok()
}
