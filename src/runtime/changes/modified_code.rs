//! Finds the running services without `files` whose program, script or working directory has
//! changed on disk.
//!
//! A service can also load code that its command does not name, so the result may be incomplete.
//! Only clients of the API get it, and no command prints it or acts on it.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::unistd::{SysconfVar, sysconf};

use super::changed_code::ChangedCode;
use crate::os::clock;
use crate::plan::programs::{self, DEFAULT_PATH};
use crate::runtime::Handle;
use crate::runtime::plans::running_plan::WorkerRef;
use crate::safe_path;
use crate::util::input::hang;
use crate::util::secrets::hide;
use crate::util::values::encoding::to_path;

/// The comparison is left out if it takes longer, so that a hung disk cannot hold up the response.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Linux rounds the start time of a process down to a clock tick. This margin, in milliseconds,
/// keeps a file that a `before_start` hook has just written from counting as newer than the
/// process.
const START_MARGIN: i64 = 15;
/// The programs whose first operand is a script, without a version such as `3.11`.
const INTERPRETERS: &str =
    "sh bash dash ash zsh ksh python pypy perl ruby node php lua tclsh Rscript julia";
const SCRIPT_EXTENSIONS: &str = "sh bash py pyz pl rb js mjs cjs ts php lua tcl jar";

/// Returns the arguments that name a script. Other files in a command are often data, which changes
/// all the time.
fn scripts(command: &[String]) -> Vec<String> {
    let is_in = |list: &str, name: &str| list.split(' ').any(|it| it == name);
    // The text after `sh -c` is a command too.
    let split = command.iter().flat_map(|it| it.split([' ', '\n', '\t', ';', '\'', '"']));
    let words: Vec<&str> = command.iter().map(String::as_str).chain(split).collect();

    let mut found = Vec::new();
    for (before, word) in words.iter().zip(words.iter().skip(1)) {
        let program = before.rsplit('/').next().unwrap_or_default();
        let program = program.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
        let has_extension =
            word.rsplit_once('.').is_some_and(|(_, end)| is_in(SCRIPT_EXTENSIONS, end));

        if *before == "-m" {
            found.extend([".py", "/__main__.py"].map(|end| word.replace('.', "/") + end));
        } else if has_extension || is_in(INTERPRETERS, program) || *before == "exec" {
            found.push((*word).to_owned());
        }
    }
    found
}

/// Describes the first change that the process `pid` of a service has missed. It blocks on the file
/// system.
fn missed_change(worker: &WorkerRef, pid: i32) -> Option<String> {
    let ticks = i64::try_from(clock::started(pid)).ok().filter(|ticks| *ticks > 0)?;
    let started = clock::ahead() + ticks * 1000 / sysconf(SysconfVar::CLK_TCK).ok()??;
    // A time in the future comes from a wrong clock, and no restart would get past it.
    let since_start = started + START_MARGIN..=i64::try_from(clock::wall()).ok()?;
    let is_new = |file: &Metadata| {
        since_start.contains(&(file.ctime() * 1000 + file.ctime_nsec() / 1_000_000))
    };

    let has_changed = |path: &Path, link: &str| {
        let Ok(file) = safe_path::metadata(path) else { return false };
        let in_use = hang::blocking_stat(Path::new(&format!("/proc/{pid}/{link}")));
        let mut links =
            path.ancestors().flat_map(Path::symlink_metadata).filter(Metadata::is_symlink);
        // A new entry sets both times of a directory, whereas a rename sets only the change time.
        let has_only_new_entries =
            file.is_dir() && (file.ctime(), file.ctime_nsec()) == (file.mtime(), file.mtime_nsec());

        !in_use.is_ok_and(|it| (it.st_dev, it.st_ino) == (file.dev(), file.ino()))
            && (is_new(&file) && !has_only_new_entries || links.any(|it| is_new(&it)))
    };

    let command = worker.command.to_argv();
    let directory = worker.working_directory.as_deref().map(Path::to_owned);
    let base = directory.clone().or_else(|| std::env::current_dir().ok())?;
    let search_path = worker.environment.iter().find(|(name, _)| name == "PATH");
    let program = match command.first()? {
        name if name.contains('/') => Some(base.join(to_path(name))),
        name => {
            programs::search(name, search_path.map_or(DEFAULT_PATH, |(_, it)| it), &base, None).ok()
        }
    };

    let mut parts = Vec::from_iter(directory.map(|path| ("working directory", path, "cwd")));
    parts.extend(program.map(|path| ("program", path, "exe")));
    parts.extend(scripts(&command).iter().map(|name| ("script", base.join(to_path(name)), "exe")));

    let (noun, path, _) = parts.into_iter().find(|(_, path, link)| has_changed(path, link))?;
    Some(format!("the {noun} {} has changed", path.display()))
}

impl Handle {
    /// Returns the changes that the running services without `files` at and below `top` have
    /// missed.
    pub(crate) async fn modified_code(&self, top: &str) -> Vec<ChangedCode> {
        let mut changes: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for plan in self.plans.load_full().iter() {
            let view = self.states();
            // A one-shot loads its code at each run, and the process of a container or a unit is
            // only a proxy.
            let services: Arc<[(WorkerRef, i32)]> = plan
                .workers_within(top)
                .filter(|it| {
                    it.files.is_empty()
                        && !it.oneshot
                        && it.container.is_none()
                        && it.unit.is_none()
                })
                .filter(|it| it.mount.is_none())
                .filter_map(|it| Some((it.clone(), view.row(&it.path)?.pid?)))
                .collect();

            let compare = move || -> Vec<(String, String)> {
                let of_service = |(it, pid): &(WorkerRef, i32)| {
                    Some((missed_change(it, *pid)?, it.path.to_string()))
                };
                services.iter().filter_map(of_service).collect()
            };
            let found =
                tokio::time::timeout(TIMEOUT, hang::in_background("modified code", &[], compare));
            for (change, path) in found.await.unwrap_or_default() {
                changes.entry(hide(plan.secrets(), &change)).or_default().push(path);
            }
        }
        changes
            .into_iter()
            .map(|(change, paths)| ChangedCode { paths, change, remedy: None, steps: Vec::new() })
            .collect()
    }
}
