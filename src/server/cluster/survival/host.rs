//! Checks whether this host has the programs, users and directories that the services of a group
//! need.
//!
//! A path on the disk of a `mount` child is not checked. The file systems that only scheduled jobs
//! use are reported separately, because the group can run without them.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use woodward_model::plan::container::{Root, is_internal_hook};
use woodward_model::plan::mounts::{declared_points, mountable_line};
use woodward_model::plan::programs::{self, DEFAULT_PATH};
use woodward_model::plan::{Health, Probe, WorkerPlan, accounts, command_line};
use woodward_model::tree::named_files::had_files;
use woodward_model::util::input::hang;
use woodward_model::util::mounts::Mount;

use super::usage::{Host, Usage};

/// The most missing things that are named. They are published in etcd.
const MAX_NAMED: usize = 3;
/// How long a file server may take to answer.
const SERVER_TIMEOUT: Duration = Duration::from_secs(3);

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
    /// Returns a clause if this host lacks it. It blocks on the file system and on the name
    /// service.
    fn check(&self) -> Option<String> {
        let silent =
            |path: &Path| format!("the file system of {} does not respond", path.display());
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
                    Ok(Err(programs::Missing::Unknown)) => {
                        Some(format!("the program {name} is missing"))
                    }
                    Ok(Err(programs::Missing::Refused)) => {
                        Some(format!("the program {name} is not executable"))
                    }
                    Err(path) => Some(silent(&path)),
                }
            }
            Need::File(path) => look("file", path),
            Need::Directory(path) => look("directory", path),
            Need::User(name) => match accounts::user(name) {
                Ok(Some(_)) => None,
                _ => Some(format!("the user {name} is missing")),
            },
            Need::Group(name) => match accounts::group(name) {
                Ok(Some(_)) => None,
                _ => Some(format!("the group {name} is missing")),
            },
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

/// Checks what the services of a group need, in start order.
struct Needs<'a> {
    host: &'a Host,
    /// What the group uses on the active node.
    usage: &'a Usage,
    checked: HashSet<Need>,
    /// The `directories` so far, which a start creates.
    created: Vec<&'a Path>,
    /// The mount points of the `mount` children.
    declared: Vec<PathBuf>,
    /// Whether the current service is a scheduled job.
    is_job: bool,
    /// The mount points that have been checked.
    mounts: HashSet<&'a Path>,
    lacks: Lacks,
}

/// What this host lacks for a group, as clauses.
#[derive(Default)]
pub(super) struct Lacks {
    /// What keeps the group from starting.
    pub(super) needs: Vec<String>,
    /// The first directory that a start would create empty.
    pub(super) data: Option<String>,
    /// The first of the `needs` that is a file system.
    pub(super) storage: Option<String>,
    /// A mount point that does not respond.
    pub(super) hung: Option<String>,
    /// The first fault of a file system that only scheduled jobs use.
    pub(super) jobs: Option<String>,
}

impl<'a> Needs<'a> {
    fn report(&mut self, clause: Option<String>) {
        if let Some(clause) = clause
            && self.lacks.needs.len() < MAX_NAMED
            && !self.lacks.needs.contains(&clause)
        {
            self.lacks.needs.push(clause);
        }
    }

    fn report_on_mount(&mut self, clause: Option<String>) {
        if self.is_job {
            self.lacks.jobs = self.lacks.jobs.take().or(clause);
        } else {
            self.report(clause);
        }
    }

    fn report_storage(&mut self, clause: String) {
        if !self.is_job {
            self.lacks.storage.get_or_insert_with(|| clause.clone());
        }
        self.report_on_mount(Some(clause));
    }

    /// Checks the file system that is mounted above a directory.
    fn add_mount(&mut self, directory: &Path) {
        let Some(mount) = self.host.own_mount(directory) else { return };
        if !self.mounts.insert(&mount.point) {
            return;
        }

        let point = mount.point.display();
        if is_hung(mount) {
            if !self.is_job {
                self.lacks.hung = Some(point.to_string());
            }
            self.report_storage(format!("the file system of {point} does not respond"));
        }
    }

    /// Returns whether a path can be checked, and reports the mount point above it if that should
    /// be mounted.
    fn is_visible(&mut self, path: &Path) -> bool {
        let Some(point) = self.host.bare.above(path) else { return true };
        if !self.declared.contains(&point.path) {
            self.report_storage(format!("{} is not mounted", point.path.display()));
        }
        false
    }

    fn add(&mut self, need: Need) {
        if !self.checked.insert(need.clone()) {
            return;
        }

        // The arguments of a template are not known yet.
        let is_open = |text: &str| text.contains("${");
        let is_exempt = match (&need, need.path()) {
            (Need::User(name) | Need::Group(name), _) => {
                is_open(name) || name.parse::<u32>().is_ok()
            }
            (Need::Program { name, .. }, None) => is_open(name),
            (_, Some(path)) => is_open(&path.to_string_lossy()) || !self.is_visible(&path),
            _ => false,
        };

        if is_exempt {
            return;
        }
        if self.is_job
            && need.path().is_some_and(|path| self.host.own_mount(&path).is_some_and(has_server))
        {
            self.report_on_mount(need.check());
        } else {
            self.report(need.check());
        }
    }

    fn add_command(&mut self, worker: &WorkerPlan, command: &[String]) {
        // A name with `@` is a closure of the embedding program.
        let Some(name) =
            command.first().filter(|name| !name.starts_with('@') && !is_internal_hook(command))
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

        if let Some(script) =
            script_of(command).map(|script| base.join(script)).filter(|it| it.is_absolute())
        {
            self.add(Need::File(script));
        }

        if let Some(guarded) = guarded_by(command) {
            self.add_command(worker, guarded);
        }
    }

    fn add_directories(&mut self, worker: &'a WorkerPlan) {
        self.created.extend(worker.directories.iter().map(PathBuf::as_path));
        for directory in worker.awaited_directories() {
            let clause = if self.is_visible(directory) {
                self.add_mount(directory);
                let data = if self.is_job { &mut self.lacks.jobs } else { &mut self.lacks.data };
                *data = data.take().or_else(|| self.usage.check_data(directory));
                self.usage.check_directory(worker, directory, self.host)
            } else {
                self.usage.check_user(worker)
            };
            self.report_on_mount(clause);
        }

        if let Some(directory) = &worker.working_directory
            && !self.checked.contains(&Need::Directory(directory.clone()))
            && !self.created.iter().rev().any(|created| created.starts_with(directory))
        {
            self.add(Need::Directory(directory.clone()));
        }
    }

    fn add_worker(&mut self, worker: &'a WorkerPlan) {
        self.is_job = worker.schedule.is_some();
        if let Some(point) = &worker.mount
            && let Err(error) = mountable_line(point)
        {
            self.report_storage(format!("{} cannot be mounted: {error}", point.display()));
        }

        let identity = &worker.identity;
        if let Some(user) = &identity.user {
            self.add(Need::User(user.clone()));
        }
        let groups = identity.group.iter().chain(&identity.supplementary_groups);
        for group in groups {
            self.add(Need::Group(group.clone()));
        }

        for hook in &worker.before_start {
            self.add_command(worker, hook);
        }

        self.add_directories(worker);
        self.report(self.usage.check_network(worker, self.host));
        // An optional path that was missing at the last apply is not needed.
        let named =
            worker.files.iter().filter(|it| it.digest.is_some_and(had_files)).map(|it| &it.path);
        let credentials = worker.credentials.iter().map(|(_, file)| file);
        for file in named.chain(credentials) {
            self.add(Need::File(file.clone()));
        }

        match &worker.container {
            Some(container) => {
                self.add_command(worker, &[container.engine.name().to_owned()]);
                if let Root::Directory(directory) = &container.root {
                    self.add(Need::Directory(directory.into()));
                }
            }
            None => {
                self.add_command(worker, &worker.command);
                let health = worker.health.as_ref().and_then(Health::probe);
                for probe in worker.ready.iter().chain(health) {
                    if let Probe::Exec(command) = probe {
                        self.add_command(worker, command);
                    }
                }
            }
        }

        for hook in &worker.after_ready {
            self.add_command(worker, hook);
        }
    }
}

fn has_server(mount: &Mount) -> bool {
    ["nfs", "cifs", "smb", "fuse", "ceph", "9p", "lustre"]
        .iter()
        .any(|it| mount.file_system.starts_with(it))
}

/// Returns whether the server of a file system does not answer. Unlike `stat`, `statvfs` is not
/// cached.
fn is_hung(mount: &Mount) -> bool {
    let ask =
        |point: &Path| nix::sys::statvfs::statvfs(point).map(drop).map_err(std::io::Error::from);

    has_server(mount)
        && hang::within(&mount.point, SERVER_TIMEOUT, ask)
            .is_err_and(|error| hang::is_unanswered(&error))
}

/// Returns the command that `woodward guard` would run.
fn guarded_by(command: &[String]) -> Option<&[String]> {
    let [program, verb, arguments @ ..] = command else { return None };
    let is_guard = Path::new(program).ends_with("woodward") && verb == "guard";

    if !is_guard {
        return None;
    }
    arguments.splitn(2, |argument| argument == "--").nth(1)
}

/// Returns the script that a command gives to a well-known interpreter.
fn script_of(command: &[String]) -> Option<&String> {
    let (program, arguments) = command.split_first()?;
    let name =
        program.rsplit('/').next()?.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
    let is_interpreter = matches!(name, "python" | "perl" | "ruby" | "php")
        || command_line::is_shell(name) && name != "busybox";

    // Other options may take a value, or replace the script.
    let script =
        arguments.iter().find(|argument| !matches!(argument.as_str(), "-u" | "-eu" | "-x"))?;
    (is_interpreter && !script.starts_with(['-', '+'])).then_some(script)
}

/// Returns the first things that this host lacks for these services.
pub(super) fn lacks(workers: &[WorkerPlan], host: &Host, usage: &Usage) -> Lacks {
    let mut needs = Needs {
        host,
        usage,
        checked: HashSet::new(),
        created: Vec::new(),
        declared: declared_points(workers),
        is_job: false,
        mounts: HashSet::new(),
        lacks: Lacks::default(),
    };

    // Each need is checked once, so a job must not come before a service with the same need.
    let checked = workers.iter().filter(|worker| !worker.task && worker.unit.is_none());
    let (jobs, services): (Vec<_>, Vec<_>) = checked.partition(|worker| worker.schedule.is_some());
    for worker in services.into_iter().chain(jobs) {
        needs.add_worker(worker);
    }

    needs.lacks
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lacks(workers: &[WorkerPlan]) -> String {
        super::lacks(workers, &Host::read(Default::default()), &Usage::default())
            .needs
            .join(", and ")
    }

    fn worker(command: &str) -> WorkerPlan {
        WorkerPlan {
            command: command.split(' ').map(str::to_owned).collect(),
            ..WorkerPlan::default()
        }
    }

    #[test]
    fn programs_scripts_users_and_directories_are_checked() {
        let mut placed = worker("sleep 1");
        placed.identity.user = Some("no-such-user".to_owned());
        placed.working_directory = Some("/no/such".into());

        assert_eq!(lacks(&[worker("sleep 1"), worker("sh -c /no/such")]), "");
        assert_eq!(
            lacks(&[worker("/no/such"), worker("/no/such")]),
            "the program /no/such is missing"
        );
        assert_eq!(lacks(&[worker("sh /no/such.sh")]), "the file /no/such.sh is missing");
        assert_eq!(
            lacks(&[placed]),
            "the user no-such-user is missing, and the directory /no/such is missing"
        );
    }

    #[test]
    fn neither_an_argument_of_an_earlier_step_nor_a_guard_hides_a_program() {
        let test = WorkerPlan { oneshot: true, ..worker("true -q /no/data") };
        let server = worker("/no/data/server");
        assert_eq!(lacks(&[test, server]), "the program /no/data/server is missing");

        let guarded = lacks(&[worker("/no/woodward guard lock /x -- /no/server -- a")]);
        assert!(guarded.ends_with("the program /no/server is missing"), "{guarded}");
    }
}
