//! Warns if the services of a tree cannot execute woodward, as happens when it is installed below
//! `/root`.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use woodward_formats::units::{Options, Rendering, Section, Unit, escape};
use woodward_model::plan::accounts;
use woodward_model::util::diagnostic::{Diagnostic, Severity};

/// Returns a warning about the first unit that runs woodward as a user who has no access to it.
pub(crate) fn warning(rendering: &Rendering, options: &Options) -> Option<Diagnostic> {
    let program = options.program.canonicalize().ok()?;
    let word = escape::word(&options.program.display().to_string());

    let (unit, user, closed) =
        rendering.units.iter().filter(|unit| runs_as_its_user(unit, &word)).find_map(|unit| {
            let user = unit.values(Section::Service, "User").last()?;
            let closed = options
                .program
                .ancestors()
                .chain(program.ancestors())
                .find(|path| is_closed_to(path, user))?;
            Some((unit, user, closed))
        })?;

    let program = options.program.display();
    let message = format!(
        "{} will fail with status 203: it runs {program} as {user}, who has no access to {}",
        unit.name,
        closed.display()
    );
    let hint = "copy woodward to /usr/local/bin, and add --program /usr/local/bin/woodward";
    Some(Diagnostic::new(Severity::Warning, message).with_hint(hint.to_owned()))
}

/// Returns whether a command of the unit executes `program` without the prefix for root.
fn runs_as_its_user(unit: &Unit, program: &str) -> bool {
    let commands = unit
        .lines
        .iter()
        .filter(|line| line.section == Section::Service && line.key.starts_with("Exec"));
    let mut commands = commands.map(|line| line.value.trim_start_matches(['-', ':', '@']));

    commands.any(|command| !command.starts_with('+') && command.contains(program))
}

/// Returns whether the mode of a file keeps `user` from executing or entering it.
fn is_closed_to(path: &Path, user: &str) -> bool {
    let Ok(file) = path.metadata() else { return false };
    let account = accounts::user_by_name_or_id(user).ok().flatten();
    let is_let_in = account.is_some_and(|account| {
        [0, file.uid()].contains(&account.uid)
            || account.gid == file.gid() && file.mode() & 0o010 != 0
    });

    file.mode() & 0o001 == 0 && !is_let_in
}
