//! Creates `directories`. Root's part is done by systemd-tmpfiles, in a unit without the service's
//! settings.
//!
//! `StateDirectory=` would change the owner and the mode of existing data, and a file in
//! `tmpfiles.d` would need another step of installation.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};

use woodward_model::plan::files::normalize;
use woodward_model::plan::{Sandbox, WorkerPlan};

use super::process::shell;
use super::{pull_in, set};
use crate::units::native::layout::{Layout, NodeIndex, NodeKind};
use crate::units::{Line, Options, Scope, Section, Unit, escape, template};

/// The directories that every host with systemd has.
const PRESENT: [&str; 9] =
    ["/", "/etc", "/run", "/tmp", "/usr", "/var", "/var/lib", "/var/log", "/var/tmp"];
/// The directories that are on a tmpfs on every host with systemd.
const ON_TMPFS: [&str; 3] = ["/dev/shm", "/run", "/var/run"];

/// Lets a service create its directories, and returns the unit that does so first if that may need
/// root. That unit starts in the same order as the service, and only if the commands in
/// `conditions` succeed.
pub(super) fn unit(
    service: &mut Unit,
    plan: &WorkerPlan,
    conditions: &[Vec<String>],
    target: &str,
    options: &Options,
) -> Option<Unit> {
    // This line also fails the start, which is then retried, if the other unit has failed.
    let at = helper_line(service)?;
    let line = service.lines[at].clone();
    let lines = mkdir_commands(plan).into_iter().map(|value| Line { value, ..line.clone() });
    service.lines.splice(at..=at, lines);
    if !needs_root(plan, options) {
        return None;
    }

    let stem = service.name.strip_suffix(".service")?;
    let name = match stem.strip_suffix('@') {
        Some(stem) => format!("{stem}.directories@.service"),
        None => format!("{stem}.directories.service"),
    };
    let mut unit = Unit::new(name, plan.path.clone());
    set(
        &mut unit,
        Section::Unit,
        "Description",
        escape::text(&format!("{}: directories", plan.path)),
    );
    for key in ["Wants", "After", "RequiresMountsFor"] {
        for value in service.values(Section::Unit, key) {
            set(&mut unit, Section::Unit, key, value);
        }
    }
    set(&mut unit, Section::Unit, "PartOf", target);
    set(&mut unit, Section::Unit, "StartLimitIntervalSec", "0");
    for path in outermost(plan) {
        set(
            &mut unit,
            Section::Unit,
            "ConditionPathExists",
            format!("|!{}", escape::specifiers(&path.to_string_lossy())),
        );
    }

    set(&mut unit, Section::Service, "Type", "oneshot");
    for condition in conditions {
        set(&mut unit, Section::Service, "ExecCondition", escape::command("", condition));
    }
    for command in root_commands(plan) {
        set(&mut unit, Section::Service, "ExecStart", command);
    }
    template::fill(&mut unit);
    Some(unit)
}

/// The units that create directories. Services share one if it does the same work after the same
/// one-shots, which might mount or remove a directory.
#[derive(Default)]
pub(super) struct Creators(HashMap<Work, Creator>);

#[derive(PartialEq, Eq, Hash)]
struct Work {
    lines: Vec<String>,
    oneshots: Vec<NodeIndex>,
    /// The unit of a job starts no one-shot.
    is_for_job: bool,
}

struct Creator {
    name: String,
    earlier: HashSet<NodeIndex>,
    required: HashSet<NodeIndex>,
}

impl Creators {
    /// Makes the service at `at` pull in its `own` unit or an equivalent one, and returns `own` if
    /// it is needed. The service starts after the nodes in `earlier`, and only if those in
    /// `required` are active.
    pub(super) fn attach(
        &mut self,
        layout: &Layout<'_>,
        at: NodeIndex,
        (earlier, required): (&[NodeIndex], &[NodeIndex]),
        own: Unit,
        service: &mut Unit,
    ) -> Option<Unit> {
        if layout.is_template(at) {
            pull_in(service, &own.name.replace("@.", "@%i."));
            return Some(own);
        }

        let is_oneshot = |other: &NodeIndex| matches!(layout.nodes[*other].kind, NodeKind::Worker(it) if it.oneshot);
        let lines =
            own.lines.iter().filter(|line| ["ExecStart", "RequiresMountsFor"].contains(&line.key));
        let work = Work {
            lines: lines.map(|line| line.value.clone()).collect(),
            oneshots: earlier.iter().copied().filter(is_oneshot).collect(),
            is_for_job: layout.nodes[at].is_job(),
        };
        let creator = Creator {
            name: own.name.clone(),
            earlier: earlier.iter().copied().collect(),
            required: required.iter().copied().collect(),
        };

        // The service must not wait for anything that it would not wait for with its own unit.
        if let Some(other) = self.0.get(&work)
            && other.earlier.is_subset(&creator.earlier)
            && other.required.is_subset(&creator.required)
        {
            pull_in(service, &other.name);
            return None;
        }

        pull_in(service, &own.name);
        self.0.entry(work).or_insert(creator);
        Some(own)
    }
}

/// Creates the directories before a socket in them opens. A socket unit has none of the service's
/// settings.
pub(super) fn add_to_socket(socket: &mut Unit, plan: &WorkerPlan, options: &Options) {
    let Some(at) = helper_line(socket) else { return };
    socket.lines.remove(at);

    for command in
        if needs_root(plan, options) { root_commands(plan) } else { mkdir_commands(plan) }
    {
        set(socket, Section::Socket, "ExecStartPre", command);
    }
}

/// Returns the position of the line with which a native unit calls woodward.
fn helper_line(unit: &Unit) -> Option<usize> {
    unit.lines.iter().position(|line| (line.key, line.why.key) == ("ExecStartPre", "directories"))
}

/// Returns whether the service's own `mkdir` could fail, or could close the parent directories to
/// other users.
fn needs_root(plan: &WorkerPlan, options: &Options) -> bool {
    let identity = &plan.identity;
    let has_identity =
        identity.user.is_some() || identity.group.is_some() || identity.umask.is_some();

    options.scope == Scope::System && (has_identity || plan.sandbox != Sandbox::default())
}

/// Returns the mode of a new directory. The units may run on another host, so the only tmpfs that
/// is known is the one that systemd mounts.
fn mode_of(plan: &WorkerPlan, path: &Path) -> u32 {
    let is_on_tmpfs = ON_TMPFS.iter().any(|point| path.starts_with(point));
    match plan.directory_mode() {
        Some(mode) if !is_on_tmpfs => mode,
        _ => 0o755,
    }
}

/// Returns one command for each run of directories with the same mode.
fn mkdir_commands(plan: &WorkerPlan) -> Vec<String> {
    let command = |paths: &[PathBuf]| {
        let mut words = vec!["/bin/mkdir".to_owned(), "-p".to_owned()];
        let mode = mode_of(plan, &paths[0]);
        if mode != 0o755 {
            words.extend(["-m".to_owned(), format!("{mode:04o}")]);
        }
        words.extend(paths.iter().map(|path| path.display().to_string()));
        escape::command("", &words)
    };

    plan.directories.chunk_by(|a, b| mode_of(plan, a) == mode_of(plan, b)).map(command).collect()
}

/// Returns the directories that are not inside another one. The service can create the others
/// itself.
fn outermost(plan: &WorkerPlan) -> Vec<PathBuf> {
    let is_inner = |path: &PathBuf| {
        plan.directories.iter().any(|outer| outer != path && path.starts_with(outer))
    };

    plan.directories
        .iter()
        .filter(|path| !is_inner(path))
        .map(|path| normalize(&Path::new("/").join(path)))
        .collect()
}

/// Returns a command for each level of each directory. systemd-tmpfiles 252 refuses another
/// account's link only after it has created the missing parents behind that link, so it is never
/// left to create a parent.
fn root_commands(plan: &WorkerPlan) -> Vec<String> {
    let user = escape::shell(plan.identity.user.as_deref().unwrap_or("root"));
    let group =
        plan.identity.group.as_deref().map_or_else(|| format!("$(id -g {user})"), escape::shell);

    let mut commands = Vec::new();
    for path in outermost(plan) {
        let levels: Vec<&Path> = path.ancestors().collect();
        for pair in levels.windows(2).rev() {
            let [level, parent] = [pair[0], pair[1]].map(Path::to_string_lossy);
            let owner = if pair[0] == path {
                format!(":{user} :{group}")
            } else if PRESENT.contains(&&*level) {
                continue;
            } else {
                // systemd-tmpfiles would refuse to enter a directory of root inside that of another
                // account.
                format!(":$(stat -Lc %u {})", escape::shell(&parent))
            };

            let mode = if pair[0] == path { mode_of(plan, &path) } else { 0o755 };
            let (quoted, entry) = (escape::shell(&level), escape::shell(&escape::word(&level)));
            let command = shell(&format!(
                "[ -e {quoted} ] || /bin/echo d {entry} :{mode:04o} {owner} | systemd-tmpfiles --create -"
            ));
            if !commands.contains(&command) {
                commands.push(command);
            }
        }
    }
    commands
}
