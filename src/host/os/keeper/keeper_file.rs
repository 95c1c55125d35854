//! Finds `woodward-keeper`, the executable that runs the keeper and the stage for a host program
//! that must not be executed a second time.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::os::procfs;

/// The file name of the executable, and the `argv[0]` by which the library's constructor recognizes
/// a keeper.
pub(in crate::os) const NAME: &str = "woodward-keeper";
/// The environment variable that specifies the executable.
pub(in crate::os) const VARIABLE: &str = "WOODWARD_KEEPER";

/// Returns the output of `woodward-keeper --version`. The protocols between the library, the keeper
/// and the stage may change with each version, so the library uses only an executable that prints
/// the same line.
pub(in crate::os) fn version() -> String {
    format!("{NAME} {}", env!("CARGO_PKG_VERSION"))
}

/// Returns whether this is a setuid, setgid or file-capability program, which must not trust its
/// environment.
pub(in crate::os) fn is_privileged() -> bool {
    // SAFETY: the call takes no pointers.
    unsafe { libc::getauxval(libc::AT_SECURE) != 0 }
}

/// Returns the executable that [`VARIABLE`] specifies, or the reason why that file cannot be used.
pub(in crate::os) fn specified() -> Option<Result<PathBuf, String>> {
    let path = std::env::var_os(VARIABLE).filter(|path| !path.is_empty() && !is_privileged())?;
    let path = std::path::absolute(&path).unwrap_or(path.into());
    Some(check_version(&path).map(|()| path).map_err(|why| format!("{why} (set by {VARIABLE})")))
}

/// Searches for the executable, and returns the first usable one or the reason why there is none.
///
/// `library` is the shared object that contains woodward, if there is one. `installed` is the path
/// that the installer wrote into the static library.
pub(in crate::os) fn search(
    library: Option<&Path>,
    installed: Option<&Path>,
) -> Result<PathBuf, String> {
    // A user can link a privileged program into any directory, so its own directory is not
    // searched.
    let program = if is_privileged() { None } else { std::env::current_exe().ok() };
    let beside = |file: Option<&Path>| {
        let directory = file.and_then(Path::parent);
        directory.map(|directory| [directory.join("woodward").join(NAME), directory.join(NAME)])
    };
    let own = beside(library).into_iter().chain(beside(program.as_deref())).flatten();
    let path = if is_privileged() { None } else { std::env::var_os("PATH") };
    let path = path.unwrap_or_default();
    let on_path = std::env::split_paths(&path).filter(|directory| directory.is_absolute());
    let candidates =
        own.chain(installed.map(Path::to_owned)).chain(on_path.map(|at| at.join(NAME)));

    let owner_of = |file: Option<&Path>| Some(file?.metadata().ok()?.uid());
    let trusted = [
        Some(0),
        Some(nix::unistd::geteuid().as_raw()),
        owner_of(library),
        owner_of(program.as_deref()),
    ];

    let mut first_problem = None;
    for candidate in candidates {
        let Some(owner) = owner_of(Some(&candidate)) else { continue };
        // The program may be in a directory such as /tmp, where any user can create a file with
        // this name.
        let checked = if trusted.contains(&Some(owner)) {
            check_version(&candidate)
        } else {
            Err(format!("{} belongs to another user", candidate.display()))
        };
        match checked {
            Ok(()) => return Ok(candidate),
            Err(why) => first_problem = first_problem.or(Some(why)),
        }
    }
    Err(first_problem.unwrap_or_else(|| format!("{NAME} was not found")))
}

fn check_version(file: &Path) -> Result<(), String> {
    #[expect(clippy::disallowed_methods, reason = "there is no keeper yet that could spawn it")]
    let mut command = Command::new(file);
    command
        .arg0(NAME)
        .arg("--version")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let mut child =
        command.spawn().map_err(|error| format!("cannot execute {}: {error}", file.display()))?;
    let mut line = String::new();
    if let Some(output) = child.stdout.take() {
        // Only the output counts, because the host program may reap the child and take its exit
        // status.
        let _ = BufReader::new(output.take(100)).read_line(&mut line);
    }
    let _ = child.wait();
    match line.trim_end() {
        found if found == version() => Ok(()),
        found if found.starts_with(NAME) => {
            Err(format!("{} is {found}, but this library needs {}", file.display(), version()))
        }
        _ => Err(format!("{} is not {}", file.display(), version())),
    }
}

/// Returns the file that is mapped at an address. Unlike the loader's name for it, the path is
/// absolute and does not depend on the working directory at the time of `dlopen`.
pub(in crate::os) fn mapped_at(address: usize) -> Option<PathBuf> {
    let maps = procfs::OWN.read("maps").ok()?;
    maps.split(|byte| *byte == b'\n').find_map(|line| {
        let range = str::from_utf8(line.split(|byte| *byte == b' ').next()?).ok()?;
        let (start, end) = range.split_once('-')?;
        let range = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
        let path = &line[line.iter().position(|byte| *byte == b'/')?..];
        range.contains(&address).then(|| PathBuf::from(OsStr::from_bytes(path)))
    })
}
