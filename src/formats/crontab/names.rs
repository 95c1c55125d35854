//! Names the jobs of a crontab, whose lines have no names of their own.

use std::collections::{HashMap, HashSet};

use woodward_model::tree::syntax::write::id;

/// Returns a distinct ID for each command. It is the name of the program. If several jobs run that
/// program, the word that best tells them apart follows, and then a number if necessary.
pub(super) fn of_jobs(commands: &[String]) -> Vec<String> {
    let mut jobs: HashMap<&str, usize> = HashMap::new();
    let mut jobs_with_word: HashMap<(&str, &str), usize> = HashMap::new();
    for command in commands {
        let program = program_name(command);
        *jobs.entry(program).or_default() += 1;
        for word in words(command).collect::<HashSet<_>>() {
            *jobs_with_word.entry((program, word)).or_default() += 1;
        }
    }

    let mut taken = HashSet::new();
    let mut last_numbers: HashMap<String, usize> = HashMap::new();
    let name = |command: &String| {
        let program = program_name(command);
        let uses = |word: &str| jobs_with_word[&(program, word)];
        let rarest =
            words(command).filter(|word| uses(word) < jobs[program]).min_by_key(|word| uses(word));
        let base = id(&rarest.map_or(program.to_owned(), |word| format!("{program}-{word}")));

        let mut name = base.clone();
        let number = last_numbers.entry(base.clone()).or_insert(1);
        while !taken.insert(name.clone()) {
            *number += 1;
            name = format!("{base}-{number}");
        }
        name
    };
    commands.iter().map(name).collect()
}

/// Returns the subcommands and file names in a command. Options and their values are left out,
/// because they may be passwords.
fn words(command: &str) -> impl Iterator<Item = &str> {
    let previous = std::iter::once("").chain(command.split_whitespace());
    previous.zip(command.split_whitespace()).filter_map(|(previous, word)| {
        let is_option =
            word.starts_with('-') || (previous.starts_with('-') && !word.starts_with('/'));
        let name = word.trim_end_matches('/').rsplit('/').next()?.split('.').next()?;
        let is_name = name.starts_with(|c: char| c.is_ascii_alphabetic())
            && name.len() <= 32
            && id(name) == name;
        let is_assignment_or_url = word.contains('=') || word.contains("://");
        if is_name && name != "null" && !is_option && !is_assignment_or_url {
            Some(name)
        } else {
            None
        }
    })
}

/// Names a job after its program. Leading steps such as `cd /` and `test -x ...` are passed over,
/// and a program that such a test names is preferred to those that run before it.
fn program_name(command: &str) -> &str {
    const KEYWORDS: [&str; 6] = ["!", "elif", "else", "fi", "if", "then"];

    let mut tested = HashSet::new();
    let mut first = None;
    for step in command.split(['&', '|', ';', '(', '{']) {
        let words = step
            .split_whitespace()
            .skip_while(|word| word.contains('=') || KEYWORDS.contains(word));
        let mut names = words.filter_map(|word| word.rsplit('/').next());

        match names.next() {
            None | Some("cd") => {}
            Some("[" | "[[" | "command" | "test") => tested.extend(names),
            Some(name)
                if !name.starts_with(|c: char| c.is_ascii_alphabetic()) || name.len() > 64 => {}
            Some(name) if tested.contains(name) => return name,
            Some(name) => first = first.or(Some(name)),
        }
    }
    first.unwrap_or("job")
}

#[cfg(test)]
mod tests {
    #[test]
    fn jobs_with_the_same_program_are_named_by_what_differs() {
        let (commands, names): (Vec<String>, Vec<&str>) = [
            ("php /srv/shop/console invoices", "php-invoices"),
            ("php /srv/shop/console mail >/dev/null", "php-mail"),
            ("php -f /srv/wiki/cleanup.php", "php-cleanup"),
            ("backup --password hunter1", "backup"),
            ("backup --password hunter2", "backup-2"),
            ("/usr/bin/rsync a b", "rsync"),
        ]
        .into_iter()
        .map(|(command, name)| (command.to_owned(), name))
        .unzip();
        assert_eq!(super::of_jobs(&commands), names);
    }
}
