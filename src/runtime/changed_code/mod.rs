//! Finds the running services whose program, script or working directory has changed since their start.
//!
//! A start records nothing for this. A query compares the change times of the files with the start time that
//! Linux keeps for each process, so the answer is the same after a crash of the daemon. Only for a
//! service that names its `files` does `dispatcher/started_files.rs` record more.

mod checkouts;
mod earlier_release;

use std::collections::{BTreeMap, HashMap};
use std::fs::Metadata;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::Handle;
use super::running_plan::WorkerRef;
use crate::os::clock;
use crate::plan::WorkerPlan;
use crate::plan::programs::{self, DEFAULT_PATH};
use crate::record::format::is_within;
use crate::record::view::State;
use crate::safe_path;
use crate::util::input::{self, hang};
use crate::util::secrets::hide;
use crate::util::sync::Locked;
use crate::util::values::encoding::to_path;
use crate::util::values::shell_quote;
#[cfg(all(feature = "full", any(test, fuzzing)))]
pub(crate) use checkouts::fuzz as fuzz_reflog;

/// The comparison is left out if it takes longer, so that a hung disk cannot hold up `status`.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Linux rounds the start time of a process down to a clock tick. This margin, in milliseconds, keeps a file
/// that a `before_start` hook has just written from counting as newer than the process.
const START_MARGIN: u64 = 15;
/// A note names at most this many services.
const MAX_NAMED: usize = 8;

/// The start times that queries have read, by generation and PID. Reading one takes four system calls.
static START_TICKS: Mutex<BTreeMap<(u64, i32), u64>> = Mutex::new(BTreeMap::new());

/// The programs whose first operand is a script, without a version such as `3.11`.
const INTERPRETERS: [&str; 16] = [
    "sh", "bash", "dash", "ash", "zsh", "ksh", "python", "pypy", "perl", "ruby", "node", "php", "lua",
    "tclsh", "Rscript", "julia",
];
const SCRIPT_EXTENSIONS: [&str; 14] =
    ["sh", "bash", "py", "pyz", "pl", "rb", "js", "mjs", "cjs", "ts", "php", "lua", "tcl", "jar"];

/// A change on disk, and the services of one tree that were started before it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ChangedCode {
    pub paths: Vec<String>,
    /// A clause such as `the script /srv/shop/app.py has changed`.
    pub change: String,
    /// What to do, if a restart does not load the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

impl ChangedCode {
    /// Returns a sentence that ends with the command that loads the new code.
    pub(crate) fn describe(&self) -> String {
        let (named, more) = self.paths.split_at(self.paths.len().min(MAX_NAMED));
        let mut services = named.join(", ");
        let mut to_restart = shell_quote(named);
        let was = if named.len() == 1 { "was" } else { "were" };

        if !more.is_empty() {
            services += &format!(" and {} more", more.len());
            let mut above = crate::plan::ChildPath::new(&named[0]).ancestors();
            let common = above.find(|top| self.paths.iter().all(|it| is_within(it, top)));
            to_restart = common.map_or(to_restart, |top| shell_quote(&[top.to_owned()]));
        }
        if let Some(remedy) = &self.remedy {
            return format!("{services} {was} started in an earlier release: {}; {remedy}", self.change);
        }
        format!(
            "{services} {was} started before a change on disk: {}; to load it, run woodward restart {to_restart}",
            self.change
        )
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Role {
    Program,
    Script,
    Directory,
}

/// The latest changes that affect one path, in milliseconds since 1970.
struct Times {
    /// When a link or a directory on the way to it was replaced.
    redirected: u64,
    /// When the file itself was changed, or the directory renamed.
    changed: u64,
    target: Metadata,
}

fn changed_at(file: &Metadata) -> u64 {
    u64::try_from(file.ctime() * 1000 + file.ctime_nsec() / 1_000_000).unwrap_or(0)
}

fn created_at(file: &Metadata) -> u64 {
    let age = file.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    age.and_then(|age| u64::try_from(age.as_millis()).ok()).unwrap_or(0)
}

/// Returns when the way to `path` last changed. Links that lead to further links are followed `depth` times.
fn redirected_at(path: &Path, depth: u32) -> u64 {
    let of_step = |step: &Path| {
        let file = step.symlink_metadata().ok()?;
        if !file.is_symlink() {
            return file.is_dir().then(|| created_at(&file));
        }

        let target = step.parent()?.join(step.read_link().ok()?);
        let further = depth.checked_sub(1).map_or(0, |depth| redirected_at(&target, depth));
        Some(changed_at(&file).max(further))
    };
    path.ancestors().filter_map(of_step).max().unwrap_or(0)
}

impl Times {
    fn of(path: &Path) -> Option<Times> {
        let target = safe_path::metadata(path).ok()?;
        // A new entry sets both times of a directory, whereas a rename sets only the change time.
        let has_only_new_entries =
            target.is_dir() && (target.ctime(), target.ctime_nsec()) == (target.mtime(), target.mtime_nsec());
        let changed = if has_only_new_entries { 0 } else { changed_at(&target) };

        Some(Times { redirected: redirected_at(path, 3), changed, target })
    }
}

fn is_interpreter(program: &str) -> bool {
    let name = program.rsplit('/').next().unwrap_or_default();
    INTERPRETERS.contains(&name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.'))
}

/// Returns the arguments that may name a script. Other files in a command are often data, which changes all
/// the time.
fn scripts(command: &[String]) -> Vec<String> {
    // The text after `sh -c` is a command too.
    let is_shell_text =
        |at: usize| at > 1 && command[at - 1].starts_with('-') && command[at - 1].ends_with('c');
    let mut words: Vec<&str> = Vec::new();
    for (at, word) in command.iter().enumerate() {
        if is_shell_text(at) {
            words.extend(word.split([' ', '\n', '\t', ';', '\'', '"']).filter(|word| !word.is_empty()));
        } else {
            words.push(word);
        }
    }

    let mut found = Vec::new();
    for pair in words.windows(2) {
        let [before, word] = *pair else { continue };
        let has_extension = word.rsplit_once('.').is_some_and(|(_, end)| SCRIPT_EXTENSIONS.contains(&end));
        let is_run = is_interpreter(before) || before == "exec" && word.contains('/');

        if before == "-m" {
            let module = word.replace('.', "/");
            found.extend([format!("{module}.py"), format!("{module}/__main__.py")]);
        } else if !word.starts_with('-') && (has_extension || is_run) {
            found.push(word.to_owned());
        }
    }
    found
}

/// What a command is made of on disk.
struct Code {
    parts: Vec<(Role, PathBuf, Times)>,
    /// The working directory if it is a Git checkout that the command may load code from, and the changes of
    /// its commit.
    checkout: Option<(PathBuf, Vec<checkouts::Move>)>,
}

impl Code {
    fn of(command: &[String], directory: Option<&Path>, search_path: &str) -> Code {
        let base = directory.map(Path::to_owned).or_else(|| std::env::current_dir().ok()).unwrap_or_default();
        let name = command.first().map_or("", String::as_str);
        let program = if name.contains('/') {
            Some(base.join(to_path(name)))
        } else {
            programs::search(name, search_path, &base, None).ok()
        };

        let mut paths: Vec<(Role, PathBuf)> = Vec::new();
        paths.extend(directory.map(|directory| (Role::Directory, directory.to_owned())));
        paths.extend(program.clone().map(|program| (Role::Program, program)));
        paths.extend(scripts(command).iter().map(|script| (Role::Script, base.join(to_path(script)))));

        let with_times = |(role, path): (Role, PathBuf)| {
            let path: PathBuf = path.components().collect();
            let times = Times::of(&path).filter(|it| it.target.is_dir() == (role == Role::Directory))?;
            Some((role, path, times))
        };
        let parts = paths.into_iter().filter_map(with_times).collect();

        // A database that merely runs in the checkout is not affected by a `git pull`.
        let moves = checkouts::moves(&base);
        let moves = moves.filter(|_| is_interpreter(name) || program.as_deref().is_some_and(is_script));
        Code { parts, checkout: moves.map(|moves| (base, moves)) }
    }

    fn latest_change(&self) -> u64 {
        let parts = self.parts.iter().map(|(.., times)| times.redirected.max(times.changed));
        let moves = self.checkout.iter().flat_map(|(_, moves)| moves);
        parts.chain(moves.map(|it| it.at)).max().unwrap_or(0)
    }

    /// Returns the checkout, if it has had another commit before the first move that `is_new`.
    fn moved_checkout(&self, is_new: &dyn Fn(u64) -> bool) -> Option<&PathBuf> {
        self.checkout.as_ref().filter(|(_, moves)| checkouts::has_moved(moves, is_new)).map(|(it, _)| it)
    }

    /// Describes a change that `is_new` to the process `pid`.
    fn change(&self, pid: i32, is_new: &dyn Fn(u64) -> bool) -> Option<String> {
        let of_part = |(role, path, times): &(Role, PathBuf, Times)| {
            if !is_new(times.redirected) && !is_new(times.changed) {
                return None;
            }

            let (noun, link) = match role {
                Role::Program => ("program", "exe"),
                Role::Script => ("script", "cwd"),
                Role::Directory => ("working directory", "cwd"),
            };
            let in_use = hang::blocking_stat(Path::new(&format!("/proc/{pid}/{link}"))).ok();
            let is_in_use =
                in_use.is_some_and(|it| (it.st_dev, it.st_ino) == (times.target.dev(), times.target.ino()));
            // A deploy may have created a link again with the same target.
            let is_relinked_only =
                *role == Role::Script && !is_new(times.changed) && self.is_in_directory(pid, path);
            if is_in_use || is_relinked_only {
                return None;
            }

            let target = input::resolved(path);
            Some(match role {
                _ if is_new(times.redirected) && target != *path => {
                    format!("the {noun} {} now resolves to {}", path.display(), target.display())
                }
                Role::Directory => format!("the {noun} {} has been replaced", path.display()),
                _ => format!("the {noun} {} has changed", path.display()),
            })
        };

        self.parts.iter().find_map(of_part).or_else(|| {
            let directory = self.moved_checkout(is_new)?;
            Some(format!(
                "another commit has been checked out in the working directory {}",
                directory.display()
            ))
        })
    }

    /// Returns whether `script` is in the directory in which the process runs.
    fn is_in_directory(&self, pid: i32, script: &Path) -> bool {
        let Some((_, directory, _)) = self.parts.iter().find(|(role, ..)| *role == Role::Directory) else {
            return false;
        };
        let in_use = Path::new(&format!("/proc/{pid}/cwd")).read_link();

        script
            .strip_prefix(directory)
            .is_ok_and(|rest| in_use.is_ok_and(|it| it.join(rest) == input::resolved(script)))
    }
}

fn is_script(program: &Path) -> bool {
    let mut start = [0; 2];
    safe_path::open_regular(program).and_then(|mut file| file.read_exact(&mut start)).is_ok()
        && start == *b"#!"
}

fn search_path(worker: &WorkerPlan) -> &str {
    let variable = worker.environment.iter().find(|(name, _)| name == "PATH");
    variable.map_or(DEFAULT_PATH, |(_, path)| path)
}

/// Returns whether the process of a service is its program. That of a container or a unit is only a proxy.
fn is_plain(worker: &WorkerPlan) -> bool {
    worker.container.is_none() && worker.unit.is_none()
}

/// Returns one of the services whose code has been modified after `since`, and the path that shows it.
pub(super) async fn modified_since(services: Arc<[WorkerPlan]>, since: u64) -> Option<(String, PathBuf)> {
    if services.is_empty() {
        return None;
    }

    let find = move || {
        let is_new = |at: u64| at > since && at <= clock::wall();
        services.iter().filter(|it| is_plain(it) && !it.command.is_empty()).find_map(|worker| {
            let code = Code::of(&worker.command, worker.working_directory.as_deref(), search_path(worker));
            let part =
                code.parts.iter().find(|(.., times)| is_new(times.redirected) || is_new(times.changed));
            let path = part.map(|(_, path, _)| path).or_else(|| code.moved_checkout(&is_new))?;
            Some((worker.path.clone(), path.clone()))
        })
    };
    tokio::time::timeout(TIMEOUT, hang::in_background("changed code", &[], find)).await.ok()?
}

/// Returns when a process was started, in clock ticks since the boot, or 0 if it is gone.
fn start_ticks(generation: u64, pid: i32) -> u64 {
    let known = START_TICKS.locked().get(&(generation, pid)).copied();
    let ticks = known.unwrap_or_else(|| clock::started(pid));
    if ticks > 0 {
        START_TICKS.locked().insert((generation, pid), ticks);
    }
    ticks
}

/// Returns the paths of the services by the change that they have missed. It blocks on the file system.
fn compare(services: &[(WorkerRef, (u64, i32))]) -> BTreeMap<String, Vec<String>> {
    let booted = u64::try_from(clock::ahead()).unwrap_or(0);
    let ticks = nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK).ok().flatten();
    let per_second = ticks.and_then(|ticks| u64::try_from(ticks).ok()).unwrap_or(100).max(1);

    let mut known = HashMap::new();
    let mut changes: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (worker, (generation, pid)) in services {
        let command = worker.command.to_argv();
        let directory = worker.working_directory.as_deref();
        let search_path = search_path(worker);

        // The members of a pool usually differ only in arguments that name no file.
        let key =
            (command.first().cloned(), scripts(&command), directory, search_path, worker.files.is_empty());
        let code = known.entry(key).or_insert_with(|| {
            let code = Code::of(&command, directory, search_path);
            // The digest of named files tells whether a commit concerns the service.
            Code { checkout: code.checkout.filter(|_| worker.files.is_empty()), ..code }
        });
        if code.latest_change() < booted {
            continue;
        }

        let started = start_ticks(*generation, *pid);
        let started_at = booted + started * 1000 / per_second + START_MARGIN;
        // A time in the future comes from a wrong clock, and no restart would get past it.
        let is_new = |at: u64| started > 0 && at > started_at && at <= clock::wall();
        if let Some(change) = code.change(*pid, &is_new) {
            changes.entry(change).or_default().push(worker.path.to_string());
        }
    }
    changes
}

impl Handle {
    /// Returns the changes on disk that the running services at and below `top` have not loaded.
    pub(crate) async fn changed_code(&self, top: &str) -> Vec<ChangedCode> {
        let view = self.states();
        let is_running = |state: State| matches!(state, State::Up | State::Starting);
        let running = view.within(top).filter(|child| is_running(child.state) && !child.is_outdated);
        let pids: HashMap<String, (u64, i32)> =
            running.filter_map(|child| Some((child.path.clone(), (child.generation, child.pid?)))).collect();

        // Most of the known processes have exited by now.
        if START_TICKS.locked().len() > 2 * view.all_paths().count() {
            START_TICKS.locked().clear();
        }

        let applied = self.applied.load_full();
        let has_other_files = |path: &str| {
            let other = applied.other_files.get(path).zip(pids.get(path));
            other.is_some_and(|(other, (generation, _))| other.generation == *generation)
        };

        let mut all = Vec::new();
        for plan in self.plans.load_full().iter() {
            // Changed named files need an apply, and a restart would load them without their migration.
            let has_files = plan.workers_within(top).any(|it| !it.files.is_empty());
            let needs_apply = has_files && self.revisions().new_code(plan.id()).await.is_some();

            let mut changes: BTreeMap<String, Vec<String>> = BTreeMap::new();
            for (path, other) in applied.other_files.iter().filter(|_| !needs_apply) {
                if is_within(path, plan.id()) && has_other_files(path) {
                    let change = format!("the files of this revision have been restored at {}", other.at);
                    changes.entry(change).or_default().push(path.clone());
                }
            }

            // A one-shot loads its code at each run.
            let workers = || plan.workers_within(top).filter(|it| is_plain(it) && !it.oneshot);
            let inherits = |it: &&WorkerRef| it.working_directory.is_none() && pids.contains_key(&*it.path);
            let inheriting: Arc<[WorkerRef]> = workers().filter(inherits).cloned().collect();
            let file = applied.sources().iter().find(|it| it.id == plan.id()).map(|it| it.file.clone());

            let is_open = |it: &&WorkerRef| it.files.is_empty() || !needs_apply && !has_other_files(&it.path);
            let services: Arc<[_]> = workers()
                .filter(is_open)
                .filter_map(|it| Some((it.clone(), *pids.get(&*it.path)?)))
                .collect();

            if !services.is_empty() || !inheriting.is_empty() {
                let find = move || {
                    let left_behind = file.as_ref().and_then(|file| earlier_release::find(file, &inheriting));
                    (compare(&services), left_behind)
                };
                let found = tokio::time::timeout(TIMEOUT, hang::in_background("changed code", &[], find));
                let (compared, left_behind) = found.await.unwrap_or_default();

                changes.extend(compared);
                all.extend(
                    left_behind.map(|it| ChangedCode { change: hide(plan.secrets(), &it.change), ..it }),
                );
            }

            let hidden = |(change, paths): (String, _)| ChangedCode {
                paths,
                change: hide(plan.secrets(), &change),
                remedy: None,
            };
            all.extend(changes.into_iter().map(hidden));
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_are_told_apart_from_data() {
        let check = |command: &[&str], expected: &[&str]| {
            let command: Vec<String> = command.iter().map(|word| (*word).to_owned()).collect();
            assert_eq!(scripts(&command), expected, "{command:?}");
        };

        check(&["/usr/bin/python3.11", "serve", "data.db"], &["serve"]);
        check(&["uv", "run", "--quiet", "app.py", "--log", "app.log"], &["app.py"]);
        check(&["python3", "-m", "shop.web"], &["shop/web.py", "shop/web/__main__.py"]);
        check(&["sh", "-ec", "echo >> starts; exec bin/web"], &["bin/web"]);
        check(&["tail", "-f", "app.log"], &[]);
    }
}
