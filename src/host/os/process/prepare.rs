//! The part of a start that touches the user's file systems: finding the program and creating
//! `directories`.
//!
//! A start whose paths are not in the kernel's caches waits here, outside the keeper, until its
//! file systems respond.
//! A waiting start does not count as in flight, so any number of them leave capacity for other
//! services.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use woodward_model::util::input::hang::{self, Task};
use woodward_model::util::task::boxed;
use woodward_model::util::values::encoding;

use super::program;
use crate::os::keeper::client::{Client, LocalEvent};
use crate::os::keeper::slots::Table;
use crate::os::{Launch, Program, Role, SpawnError};

/// A start that waits for a file system.
pub(in crate::os) struct PendingStart {
    launch: Launch,
    _task: Task,
}

/// Returns the paths that the keeper's child could block on: its working directory, and a program
/// that is given by path.
fn used_by_child(program: &Program) -> impl Iterator<Item = PathBuf> {
    let base = program.working_directory.as_deref().unwrap_or(Path::new(""));
    let named = program.command.first().filter(|name| name.contains('/'));
    program
        .working_directory
        .clone()
        .into_iter()
        .chain(named.map(|name| base.join(encoding::to_path(name))))
}

/// Returns whether all `directories` are known to exist, without blocking.
fn directories_exist(program: &Program) -> bool {
    let exists =
        |path: &PathBuf| hang::cached_stat(path).is_ok_and(|stat| hang::is_directory(&stat));
    program.directories.iter().all(exists)
}

/// Creates the missing `directories` if that cannot block. Returns whether they all exist now.
fn make_directories_now(program: &Program) -> Result<bool, SpawnError> {
    if directories_exist(program) {
        return Ok(true);
    }
    if !program.directories.iter().all(|path| hang::is_safe(path)) {
        return Ok(false);
    }
    program::make_directories(&program.directories, &program.identity, program.directory_mode)
        .map(|()| true)
}

/// Creates the missing `directories` without blocking the event loop.
pub(in crate::os) async fn make_directories(program: &Arc<Program>) -> Result<(), SpawnError> {
    if make_directories_now(program)? {
        return Ok(());
    }
    let paths: Vec<&Path> = program.directories.iter().map(PathBuf::as_path).collect();
    let its = program.clone();
    let make =
        move || program::make_directories(&its.directories, &its.identity, its.directory_mode);
    hang::in_background("directories", &paths, make).await
}

/// Prepares a start without blocking, and returns the file to execute. Returns `None` if that needs
/// a file system call that could block.
fn prepare_now(program: &Program) -> Result<Option<PathBuf>, SpawnError> {
    let Some(file) = program::search(program, hang::cached_stat)? else { return Ok(None) };
    let is_known =
        |path: PathBuf| !hang::cached_stat(&path).is_err_and(|error| hang::is_unanswered(&error));
    Ok((make_directories_now(program)? && used_by_child(program).all(is_known)).then_some(file))
}

async fn prepare_in_background(program: Arc<Program>) -> Result<PathBuf, SpawnError> {
    let its = program.clone();
    let search = move || {
        // The child reports any error on these paths. All that matters here is that their file
        // systems respond.
        for path in used_by_child(&its) {
            let _ = hang::blocking_stat(&path);
        }
        program::search(&its, hang::blocking_stat)?.ok_or_else(|| SpawnError::Step {
            step: "program search".to_owned(),
            source: hang::timed_out(),
        })
    };
    let mut paths: Vec<PathBuf> = used_by_child(&program).collect();
    let name = program.command.first().map_or("", String::as_str);
    if !name.contains('/') {
        let base = program.working_directory.as_deref().unwrap_or(Path::new(""));
        paths
            .extend(program::search_path(&program).split(':').map(|dir| base.join(dir).join(name)));
    }
    let paths: Vec<&Path> = paths.iter().map(PathBuf::as_path).collect();
    let file = hang::in_background("program", &paths, search).await?;
    make_directories(&program).await?;
    Ok(file)
}

impl Client {
    /// Prepares a start and hands it to the keeper, now or as soon as its file systems have
    /// responded.
    pub fn prepare(&self, launch: Launch) {
        if let Some(file) = prepare_now(&launch.program).transpose() {
            return self.launch_prepared(launch, file);
        }
        let unfinished = match hang::try_now(prepare_in_background(launch.program.clone())) {
            Ok(file) => return self.launch_prepared(launch, file),
            Err(unfinished) => unfinished,
        };
        let path = launch.program.path.clone();
        let generation = launch.generation;
        let role = launch.role;
        let inbox = self.inbox.clone();
        let its_path = path.clone();
        // The lock keeps the result from being delivered before the start is in the table.
        let mut table = self.lock();
        let task = self.runtime.spawn(boxed(async move {
            let _ = inbox.send(LocalEvent::Prepared(its_path, generation, role, unfinished.await));
        }));
        table
            .waiting
            .entry(path)
            .or_default()
            .push(PendingStart { launch, _task: Task(task.abort_handle()) });
    }

    /// Continues a start that has waited, unless it was cancelled.
    pub fn resume_prepared_start(
        &self,
        path: &str,
        generation: u64,
        role: Role,
        file: Result<PathBuf, SpawnError>,
    ) {
        let mut table = self.lock();
        let taken = take_pending(&mut table, path, generation, Some(role));
        let is_outdated =
            table.children.get(path).is_some_and(|child| child.generation > generation);
        drop(table);
        if let Some(launch) = taken.into_iter().next() {
            self.launch_prepared(launch, if is_outdated { Err(cancelled()) } else { file });
        }
    }

    /// Fails the waiting starts of a generation: those of one role, or all of them.
    pub fn cancel_waiting(
        &self,
        table: &mut Table,
        path: &str,
        generation: u64,
        role: Option<Role>,
    ) {
        for launch in take_pending(table, path, generation, role) {
            let _ = self.inbox.send(LocalEvent::StartFailed(launch.sink, cancelled()));
        }
    }

    /// See [`crate::os::Os::withdraw_start`].
    pub fn withdraw_start(&self, path: &str, generation: u64) -> bool {
        let taken = take_pending(&mut self.lock(), path, generation, Some(Role::Main));
        !taken.is_empty()
    }
}

fn take_pending(table: &mut Table, path: &str, generation: u64, role: Option<Role>) -> Vec<Launch> {
    let Some(waiting) = table.waiting.get_mut(path) else { return Vec::new() };
    let is_meant = |PendingStart { launch, .. }: &mut PendingStart| {
        launch.generation == generation && role.is_none_or(|role| role == launch.role)
    };
    let taken = waiting.extract_if(.., is_meant).map(|waiting| waiting.launch).collect();
    if waiting.is_empty() {
        table.waiting.remove(path);
    }
    taken
}

fn cancelled() -> SpawnError {
    let source =
        io::Error::new(io::ErrorKind::TimedOut, "cancelled while waiting for a file system");
    SpawnError::Step { step: "start".to_owned(), source }
}
