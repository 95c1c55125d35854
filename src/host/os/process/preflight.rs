//! Predicts whether a program can be started, without starting it.
//!
//! The search and the errors are those of a start. Whatever only the kernel can decide, such as the
//! permissions of another user, and whatever a file system does not answer, counts as fine.

use std::path::{Path, PathBuf};

use woodward_keeper::image::Step;
use woodward_model::util::input::{self, hang};
use woodward_model::util::values::encoding;

use super::program::{self, StartDetails};
use crate::os::{Program, SpawnError};

/// Linux reads this much of a script's first line.
const SHEBANG_LENGTH: usize = 256;

/// Returns the error number if nothing exists at `path`.
fn absence(path: &Path) -> Option<i32> {
    hang::stat(path)
        .err()?
        .raw_os_error()
        .filter(|errno| matches!(*errno, libc::ENOENT | libc::ENOTDIR))
}

/// Returns the error number with which the execution of `file` in `directory` is certain to fail.
fn execution_error(directory: &Path, file: &Path) -> Option<i32> {
    let file = directory.join(file);
    let Ok(about) = hang::stat(&file) else { return absence(&file) };
    if about.st_mode & libc::S_IFMT != libc::S_IFREG || about.st_mode & 0o111 == 0 {
        return Some(libc::EACCES);
    }

    if !input::peek(&file, SHEBANG_LENGTH)?.starts_with(b"#!") {
        return None;
    }
    absence(&directory.join(encoding::to_path(&program::interpreter(&file)?)))
}

/// Returns the paths at which a start looks for `program`, and its working directory.
pub fn places_of(program: &Program) -> Vec<PathBuf> {
    let base = program.working_directory.as_deref().unwrap_or(Path::new(""));
    let name = program.command.first().map_or("", String::as_str);
    let directories = if name.contains('/') { "" } else { program::search_path(program) };

    let file_in =
        |directory: &str| base.join(encoding::to_path(directory)).join(encoding::to_path(name));
    directories.split(':').map(file_in).chain(program.working_directory.clone()).collect()
}

/// Fails with the error that a start of `program` would have now. `is_directory_created` says
/// whether a missing working directory will exist by then. It blocks on the file system.
pub fn check(
    program: &Program,
    is_directory_created: &dyn Fn(&Path) -> bool,
) -> Result<(), SpawnError> {
    let Some(file) = program::search(program, hang::stat)? else { return Ok(()) };
    program::resolve_ids(&program.identity)?;
    let error = |step: Step, errno: i32| {
        program::start_error(&StartDetails::new(program, file.clone()), step as u8, errno)
    };

    if let Some(errno) =
        execution_error(program.working_directory.as_deref().unwrap_or(Path::new("")), &file)
    {
        return Err(error(Step::Execute, errno));
    }
    if let Some(directory) = &program.working_directory
        && let Some(errno) = absence(directory)
        && !is_directory_created(directory)
    {
        return Err(error(Step::Directory, errno));
    }
    Ok(())
}
