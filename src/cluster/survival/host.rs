//! Checks whether this host has the programs, users and directories that the services of a group need.
//!
//! A group may mount or create some of them itself. A path is therefore not checked if it is in
//! `directories`, or if an earlier hook or one-shot names it or a directory above it.

use std::collections::{BTreeSet, HashSet};
use std::path::{Path, PathBuf};

use crate::plan::container::{Root, is_internal_hook};
use crate::plan::files::SEPARATORS;
use crate::plan::programs::{self, DEFAULT_PATH};
use crate::plan::{Check, Probe, WorkerPlan, accounts, command_line};
use crate::util::input::hang;

/// The most missing things that are named. They are published in etcd.
const MAX_NAMED: usize = 3;

/// Something that a service cannot start without.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Need {
    Program { name: String, search_path: String, base: PathBuf },
    File(PathBuf),
    Directory(PathBuf),
    User(String),
    Group(String),
}

impl Need {
    /// Returns a clause if this host lacks it. It blocks on the file system and on the name service.
    fn check(&self) -> Option<String> {
        let silent = |path: &Path| format!("the file system of {} does not respond", path.display());
        let look = |kind: &str, path: &Path| match hang::stat(path) {
            Ok(_) => None,
            Err(error) if hang::is_unanswered(&error) => Some(silent(path)),
            // The service may have more permissions than the daemon.
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => None,
            Err(_) => Some(format!("the {kind} {} is missing", path.display())),
        };

        match self {
            Need::Program { name, search_path, base } => {
                match programs::search_with(name, search_path, base, None, hang::stat) {
                    Ok(Ok(_)) => None,
                    Ok(Err(programs::Missing::Unknown)) => Some(format!("the program {name} is missing")),
                    Ok(Err(programs::Missing::Refused)) => {
                        Some(format!("the program {name} is not executable"))
                    }
                    Err(path) => Some(silent(&path)),
                }
            }
            Need::File(path) => look("file", path),
            Need::Directory(path) => look("directory", path),
            Need::User(name) => {
                (!matches!(accounts::user(name), Ok(Some(_)))).then(|| format!("the user {name} is missing"))
            }
            Need::Group(name) => (!matches!(accounts::group(name), Ok(Some(_))))
                .then(|| format!("the group {name} is missing")),
        }
    }

    fn path(&self) -> Option<PathBuf> {
        match self {
            Need::Program { name, base, .. } => name.contains('/').then(|| base.join(name)),
            Need::File(path) | Need::Directory(path) => Some(path.clone()),
            Need::User(_) | Need::Group(_) => None,
        }
    }
}

/// Collects what the services of a group need, in start order.
#[derive(Default)]
struct Needs {
    all: Vec<Need>,
    /// The paths that the steps so far may have created.
    provided: BTreeSet<PathBuf>,
}

impl Needs {
    fn add(&mut self, need: Need) {
        // The arguments of a template are not known yet.
        let is_open = |text: &str| text.contains("${");
        let is_exempt = match (&need, need.path()) {
            (Need::User(name) | Need::Group(name), _) => is_open(name) || name.parse::<u32>().is_ok(),
            (Need::Program { name, .. }, None) => is_open(name),
            (_, Some(path)) => {
                is_open(&path.to_string_lossy())
                    || path.ancestors().any(|above| self.provided.contains(above))
            }
            _ => false,
        };

        if !is_exempt {
            self.all.push(need);
        }
    }

    fn add_command(&mut self, worker: &WorkerPlan, command: &[String]) {
        // A name with `@` is a closure of the embedding program.
        let Some(name) = command.first().filter(|name| !name.starts_with('@') && !is_internal_hook(command))
        else {
            return;
        };
        let base = worker.working_directory.clone().unwrap_or_default();

        let variable = worker.environment.iter().find(|(name, _)| name == "PATH");
        let search_path =
            if name.contains('/') { "" } else { variable.map_or(DEFAULT_PATH, |(_, path)| path) };
        self.add(Need::Program {
            name: name.clone(),
            search_path: search_path.to_owned(),
            base: base.clone(),
        });

        if let Some(script) = script_of(command).map(|script| base.join(script)).filter(|it| it.is_absolute())
        {
            self.add(Need::File(script));
        }
    }

    /// Notes the paths among the arguments of a command that prepares later ones.
    fn note_step(&mut self, worker: &WorkerPlan, command: &[String]) {
        let words = command.iter().skip(1).flat_map(|argument| argument.split(SEPARATORS));
        let base = worker.working_directory.as_deref().unwrap_or(Path::new(""));
        let paths = words.filter(|word| !word.is_empty()).map(|word| base.join(word));

        self.provided.extend(paths.filter(|path| path.is_absolute() && path.parent().is_some()));
    }

    fn add_worker(&mut self, worker: &WorkerPlan) {
        let identity = &worker.identity;
        identity.user.iter().for_each(|user| self.add(Need::User(user.clone())));
        let groups = identity.group.iter().chain(&identity.supplementary_groups);
        groups.for_each(|group| self.add(Need::Group(group.clone())));

        for hook in &worker.before_start {
            self.add_command(worker, hook);
            self.note_step(worker, hook);
        }

        let is_made =
            |directory: &&PathBuf| worker.directories.iter().any(|made| made.starts_with(directory));
        if let Some(directory) = worker.working_directory.as_ref().filter(|directory| !is_made(directory)) {
            self.add(Need::Directory(directory.clone()));
        }
        let named = worker.files.iter().filter(|named| named.digest.is_some()).map(|named| &named.path);
        let credentials = worker.credentials.iter().map(|(_, file)| file);
        named.chain(credentials).for_each(|file| self.add(Need::File(file.clone())));

        match &worker.container {
            Some(container) => {
                self.add_command(worker, &[container.engine.name().to_owned()]);
                if let Root::Directory(directory) = &container.root {
                    self.add(Need::Directory(directory.into()));
                }
            }
            None => {
                self.add_command(worker, &worker.command);
                let health = worker.health.as_ref().and_then(|health| match &health.check {
                    Check::Probe(probe) => Some(probe),
                    _ => None,
                });
                for probe in worker.ready.iter().chain(health) {
                    if let Probe::Exec(command) = probe {
                        self.add_command(worker, command);
                    }
                }
            }
        }

        if worker.oneshot && worker.schedule.is_none() && worker.container.is_none() {
            self.note_step(worker, &worker.command);
        }
        for hook in &worker.after_ready {
            self.add_command(worker, hook);
            self.note_step(worker, hook);
        }
    }
}

/// Returns the script that a command gives to a well-known interpreter.
fn script_of(command: &[String]) -> Option<&String> {
    let (program, arguments) = command.split_first()?;
    let name = program.rsplit('/').next()?.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
    let is_interpreter = matches!(name, "python" | "perl" | "ruby" | "php")
        || command_line::is_shell(name) && name != "busybox";

    // Other options may take a value, or replace the script.
    let script = arguments.iter().find(|argument| !matches!(argument.as_str(), "-u" | "-eu" | "-x"))?;
    (is_interpreter && !script.starts_with(['-', '+'])).then_some(script)
}

/// Describes what this host lacks for these services. The text is empty if it lacks nothing.
pub(super) fn lacks(workers: &[WorkerPlan]) -> String {
    let mut needs = Needs::default();
    workers.iter().filter(|worker| !worker.task && worker.unit.is_none()).for_each(|it| needs.add_worker(it));

    let mut checked = HashSet::new();
    let missing = needs.all.iter().filter(|need| checked.insert(*need)).filter_map(Need::check);
    missing.take(MAX_NAMED).collect::<Vec<_>>().join(", and ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worker(command: &str) -> WorkerPlan {
        WorkerPlan { command: command.split(' ').map(str::to_owned).collect(), ..WorkerPlan::default() }
    }

    #[test]
    fn programs_scripts_users_and_directories_are_checked() {
        let mut placed = worker("sleep 1");
        placed.identity.user = Some("no-such-user".to_owned());
        placed.working_directory = Some("/no/such".into());

        assert_eq!(lacks(&[worker("sleep 1"), worker("sh -c /no/such")]), "");
        assert_eq!(lacks(&[worker("/no/such"), worker("/no/such")]), "the program /no/such is missing");
        assert_eq!(lacks(&[worker("sh /no/such.sh")]), "the file /no/such.sh is missing");
        assert_eq!(
            lacks(&[placed]),
            "the user no-such-user is missing, and the directory /no/such is missing"
        );
    }

    #[test]
    fn a_path_that_an_earlier_step_names_is_not_checked() {
        let mount = WorkerPlan { oneshot: true, ..worker("true /dev/drbd0 /no/data") };
        let server = worker("/no/data/bin/server");

        assert_eq!(lacks(&[mount.clone(), server.clone()]), "");
        assert_eq!(lacks(&[server, mount]), "the program /no/data/bin/server is missing");
    }
}
