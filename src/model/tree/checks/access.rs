//! Tries the paths of a service as its start will, without changing anything. `check` and an apply
//! both use this, so that they refuse what the start would refuse.

use std::fmt::{self, Display, Formatter};
use std::io::{self, ErrorKind};
use std::path::Path;

use crate::plan::{Address, Check, Output, Probe, WorkerPlan};
use crate::safe_path;
use crate::tree::describe_io_error;
use crate::tree::syntax::decoded::DecodedTable;
use crate::util::diagnostic::Report;
use crate::util::diagnostic::source::Span;
use crate::util::input::hang;
use crate::util::values::encoding::to_bytes;

/// The longest path and the longest file name that Linux accepts, in bytes.
const MAX_PATH: usize = 4095;
const MAX_NAME: usize = 255;
/// Linux accepts an argument or a variable of this many pages, including its final NUL. See
/// execve(2).
const MAX_ARGUMENT_PAGES: usize = 32;

type Attempt = fn(&Path) -> io::Result<()>;

/// A value of a service that its start could not use.
pub struct Unusable {
    key: &'static str,
    what: String,
    pub error: io::Error,
}

impl Display for Unusable {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "cannot use {} in `{}`: {}", self.what, self.key, describe_io_error(&self.error))
    }
}

/// Reports what would be unusable on any host, or is refused or blocked on this one. Other errors
/// depend on the user who runs woodward, or on files that may yet be installed.
pub(crate) fn report(report: &mut Report, own: Span, settings: &DecodedTable, plan: &WorkerPlan) {
    for unusable in unusable_paths(plan) {
        let span = settings.span(unusable.key).unwrap_or(own);
        let error = &unusable.error;
        if safe_path::is_refusal(error) || error.kind() == ErrorKind::InvalidInput {
            report.error(span, unusable.to_string());
        } else if matches!(error.raw_os_error(), Some(libc::EISDIR | libc::ENOTDIR | libc::ELOOP)) {
            report
                .host_problem(span, unusable.to_string())
                .hint("correct the path, or remove what is in its way");
        }
    }
}

/// Returns what the start of a service could not use. A file system that does not respond is left
/// out. It blocks on the file system.
pub fn unusable_paths(worker: &WorkerPlan) -> Vec<Unusable> {
    let mut all = long_arguments(worker);

    // The service uses these two with its own rights, so only their length matters.
    let program = worker.command.first().map(|program| ("command", Path::new(program), None));
    let directory =
        worker.working_directory.as_deref().map(|path| ("working_directory", path, None));
    let others = paths(worker).into_iter().map(|(key, path, attempt)| (key, path, Some(attempt)));

    for (key, path, attempt) in program.into_iter().chain(directory).chain(others) {
        // An empty path takes the place of a value that is missing or invalid, which has its own
        // message.
        if path.as_os_str().is_empty() {
            continue;
        }
        let is_too_long =
            path.as_os_str().len() > MAX_PATH || path.iter().any(|name| name.len() > MAX_NAME);
        if is_too_long {
            let why = format!("Linux allows {MAX_PATH} bytes in a path, and {MAX_NAME} in a name");
            all.push(Unusable { key, what: "a path".to_owned(), error: too_long(why) });
        } else if let Some(attempt) = attempt
            && let Err(error) = hang::within(path, hang::CHECK_TIMEOUT, attempt)
            && !hang::is_unanswered(&error)
        {
            all.push(Unusable { key, what: path.display().to_string(), error });
        }
    }
    all
}

fn too_long(why: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, format!("it is too long: {why}"))
}

fn long_arguments(worker: &WorkerPlan) -> Vec<Unusable> {
    let page = nix::unistd::sysconf(nix::unistd::SysconfVar::PAGE_SIZE).ok().flatten();
    let max =
        MAX_ARGUMENT_PAGES * page.and_then(|size| usize::try_from(size).ok()).unwrap_or(4096) - 1;
    let exceeds =
        |text: &str, extra: usize| text.len() + extra > max && to_bytes(text).len() + extra > max;
    let unusable =
        |key, what| Unusable { key, what, error: too_long(format!("Linux allows {max} bytes")) };

    let commands = [
        ("command", std::slice::from_ref(&worker.command)),
        ("command_on_restart", worker.command_on_restart.as_slice()),
        ("before_start", &worker.before_start),
        ("after_ready", &worker.after_ready),
        ("after_stop", &worker.after_stop),
    ];
    let commands =
        commands.into_iter().filter(|(_, all)| all.iter().flatten().any(|word| exceeds(word, 0)));
    let variables =
        worker.environment.iter().filter(|(name, value)| exceeds(value, name.len() + 1));

    let commands = commands.map(|(key, _)| unusable(key, "an argument".to_owned()));
    commands.chain(variables.map(|(name, _)| unusable("environment", name.clone()))).collect()
}

/// Returns each path that woodward opens for a service, with its key and the way to try it.
fn paths(worker: &WorkerPlan) -> Vec<(&'static str, &Path, Attempt)> {
    let mut all: Vec<(&'static str, &Path, Attempt)> = Vec::new();

    for directory in &worker.directories {
        all.push(("directories", directory, try_directory));
    }
    for (_, source) in &worker.credentials {
        all.push(("credentials", source, |path| safe_path::open_regular(path).map(drop)));
    }
    for (key, output) in ["output", "stderr"].into_iter().zip(worker.outputs()) {
        if let Output::File { file, .. } = output {
            all.push((key, file, try_log));
        }
    }
    for listen in &worker.listen {
        if let Address::Unix(file) = &listen.address {
            all.push(("listen", file, try_listening));
        }
    }

    let health = match worker.health.as_ref().map(|health| &health.check) {
        Some(Check::Probe(probe)) => Some(probe),
        Some(Check::Fresh { path, .. }) => {
            all.push(("health", path, try_probe));
            None
        }
        _ => None,
    };
    let busy = worker.busy.as_ref().map(|busy| &busy.probe);
    for (key, probe) in [("ready", worker.ready.as_ref()), ("health", health), ("busy", busy)] {
        if let Some(Probe::File { path, .. } | Probe::Unix(path)) = probe {
            all.push((key, path, try_probe));
        }
    }

    #[cfg(feature = "full")]
    if let Some(container) = &worker.container {
        if let crate::plan::container::Root::Directory(root) = &container.root {
            all.push(("container", Path::new(root), |path| {
                safe_path::check_for_other_program(path, false)
            }));
        }
        let sources = container.mounts.iter().filter_map(|mount| mount.split(':').next());
        for source in sources.filter(|source| source.starts_with('/')) {
            all.push(("container", Path::new(source), |path| {
                safe_path::check_for_other_program(path, true)
            }));
        }
    }
    all
}

/// Succeeds if a directory exists, or if the links on the way allow it to be created.
fn try_directory(path: &Path) -> io::Result<()> {
    match safe_path::directory(path, None) {
        Err(error) if error.kind() == ErrorKind::NotFound => try_creating(path),
        found => found.map(drop),
    }
}

fn try_creating(path: &Path) -> io::Result<()> {
    let mut above = path.ancestors().skip(1).map(|above| safe_path::directory(above, None));
    let nearest =
        above.find(|found| !found.as_ref().is_err_and(|it| it.kind() == ErrorKind::NotFound));
    nearest.map_or(Ok(()), |directory| directory?.require_changeable())
}

fn try_log(path: &Path) -> io::Result<()> {
    match safe_path::resolve(path) {
        Ok(entry) if entry.exists() => entry.check_appendable().map(drop),
        Ok(entry) => entry.directory().require_changeable(),
        Err(error) if error.kind() == ErrorKind::NotFound => try_creating(path),
        Err(error) => Err(error),
    }
}

fn try_listening(path: &Path) -> io::Result<()> {
    try_creating(path)?;
    match safe_path::locate(path) {
        Ok(entry) if entry.exists() => entry.socket_address(path).map(drop),
        _ => Ok(()),
    }
}

/// The service creates the file of a probe, so only a refusal on the way to it counts.
fn try_probe(path: &Path) -> io::Result<()> {
    match safe_path::metadata(path) {
        Err(error) if safe_path::is_refusal(&error) => Err(error),
        _ => Ok(()),
    }
}
