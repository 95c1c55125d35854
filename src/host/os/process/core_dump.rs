//! Finds the core dump of a process that was killed by a signal, from `kernel.core_pattern`. See
//! core(5).

use std::fmt::Display;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use woodward_model::safe_path;
use woodward_model::util::input::{READ_TIMEOUT, hang};

use crate::os::procfs;

/// Where systemd-coredump stores cores, as `core.COMMAND.UID.BOOT.PID.TIME` with an optional
/// extension.
const SYSTEMD_DIRECTORY: &str = "/var/lib/systemd/coredump";
/// systemd-coredump compresses a core after the process has exited. The file is looked for after
/// each of these pauses.
const SYSTEMD_PAUSES_MS: [u64; 6] = [100, 400, 1500, 3000, 10_000, 15_000];
/// An older file belongs to an earlier process with the same PID.
const MAX_AGE: Duration = Duration::from_secs(60);
/// Stands for any text in a file name. No name can contain it.
const ANY: char = '\0';

/// What is known about a core dump.
pub struct Found {
    /// A description for an event.
    pub text: String,
    /// The core file, if it was seen.
    pub file: Option<PathBuf>,
}

/// Returns whether the default action of a signal is to dump core.
pub fn dumps_core(signal: i32) -> bool {
    use libc::{
        SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGQUIT, SIGSEGV, SIGSYS, SIGTRAP, SIGXCPU, SIGXFSZ,
    };
    [SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGQUIT, SIGSEGV, SIGSYS, SIGTRAP, SIGXCPU, SIGXFSZ]
        .contains(&signal)
}

/// Searches for the core of a process that ran in `directory`, or of its child. Returns `None` if
/// cores go to files and there is none.
pub async fn locate(pid: i32, signal: i32, directory: Option<PathBuf>) -> Option<Found> {
    let setting = |name: &str| procfs::text(format!("sys/kernel/{name}"));
    let pattern = setting("core_pattern")?;
    let dumped = |file: PathBuf, more: &str| {
        Some(Found { text: format!("core dumped to {}{more}", file.display()), file: Some(file) })
    };

    let Some(handler) = pattern.strip_prefix(['|', '@']) else {
        let appends_pid = setting("core_uses_pid").is_some_and(|value| value.trim() != "0");
        let directory = std::path::absolute(directory.unwrap_or_else(|| ".".into())).ok()?;
        // A launcher can pass on the signal of its child, whose PID is not known here.
        for name in
            [expand(&pattern, pid, signal, appends_pid), expand(&pattern, ANY, signal, appends_pid)]
        {
            if let Some(file) = search(directory.join(name), pid).await {
                return dumped(file, "");
            }
        }
        return None;
    };

    let handler = handler.split_whitespace().next()?;
    let text = if handler.contains("systemd") {
        for pause in SYSTEMD_PAUSES_MS {
            tokio::time::sleep(Duration::from_millis(pause)).await;
            if let Some(file) =
                search(systemd_pattern(Path::new(SYSTEMD_DIRECTORY), pid), pid).await
            {
                return dumped(file, &format!(" (coredumpctl info {pid})"));
            }
        }
        format!(
            "core dumps go to systemd-coredump, but none was found in {SYSTEMD_DIRECTORY}; run coredumpctl info {pid}"
        )
    } else {
        format!(
            "core dumps are piped to {handler}; woodward cannot check whether it stored one for pid {pid}"
        )
    };

    Some(Found { text, file: None })
}

/// Matches the PID only between the boot ID and the time, where it cannot be mistaken for the user
/// ID.
fn systemd_pattern(directory: &Path, pid: i32) -> PathBuf {
    let boot = crate::os::clock::boot().unwrap_or_default();
    directory.join(format!("core.{ANY}.{}.{pid}.{ANY}", boot.replace('-', "")))
}

/// Replaces the specifiers of a core pattern. Those whose value is not known match any text.
fn expand(pattern: &str, pid: impl Display, signal: i32, mut appends_pid: bool) -> String {
    let mut name = String::new();
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        if character != '%' {
            name.push(character);
            continue;
        }
        match characters.next() {
            Some('p') => {
                appends_pid = false;
                name.push_str(&pid.to_string());
            }
            Some('s') => name.push_str(&signal.to_string()),
            Some('%') => name.push('%'),
            Some(_) => name.push(ANY),
            None => {}
        }
    }
    if appends_pid { format!("{name}.{pid}") } else { name }
}

async fn search(pattern: PathBuf, pid: i32) -> Option<PathBuf> {
    let fixed = pattern
        .ancestors()
        .skip(1)
        .find(|above| !above.to_string_lossy().contains(ANY))?
        .to_owned();
    let paths = [fixed.as_path()];
    let work = hang::in_background("find a core", &paths, move || find(&pattern, pid));
    tokio::time::timeout(READ_TIMEOUT, work).await.ok()?
}

fn find(pattern: &Path, pid: i32) -> Option<PathBuf> {
    let mut paths = vec![PathBuf::new()];
    for part in pattern {
        let text = part.to_string_lossy();
        if !text.contains(ANY) {
            for path in &mut paths {
                path.push(part);
            }
            continue;
        }
        let entries = paths.iter().filter_map(|path| fs::read_dir(path).ok()).flatten().flatten();
        let matching =
            entries.filter(|entry| is_match(&text, &entry.file_name().to_string_lossy()));
        paths = matching.map(|entry| entry.path()).collect();
    }
    paths.into_iter().find(|file| {
        let modified =
            fs::metadata(file).ok().filter(fs::Metadata::is_file).and_then(|it| it.modified().ok());
        let is_recent = modified.is_some_and(|at| at.elapsed().unwrap_or_default() < MAX_AGE);
        // A compressed or unreadable file is identified by its name.
        let is_named = || {
            let pid = pid.to_string();
            pattern
                .to_string_lossy()
                .split(|c: char| !c.is_ascii_digit())
                .any(|number| number == pid)
        };
        is_recent && recorded_pids(file).map_or_else(is_named, |recorded| recorded.contains(&pid))
    })
}

fn is_match(pattern: &str, name: &str) -> bool {
    let Some((first, rest)) = pattern.split_once(ANY) else { return pattern == name };
    let (middle, last) = rest.rsplit_once(ANY).unwrap_or(("", rest));
    let Some(inner) = name.strip_prefix(first).and_then(|name| name.strip_suffix(last)) else {
        return false;
    };
    middle.split(ANY).try_fold(inner, |name, part| Some(name.split_once(part)?.1)).is_some()
}

/// Returns the PIDs of the process and of its parent, from the `NT_PRPSINFO` note of a 64-bit ELF
/// core. Linux writes the notes as the first segment.
fn recorded_pids(file: &Path) -> Option<[i32; 2]> {
    const ET_CORE: u16 = 4;
    const NT_PRPSINFO: u32 = 3;
    const PID_OFFSET: u64 = 24;
    const PARENT_OFFSET: u64 = 28;

    fn read<const N: usize>(file: &File, at: u64) -> Option<[u8; N]> {
        let mut bytes = [0; N];
        file.read_exact_at(&mut bytes, at).ok().map(|()| bytes)
    }

    let file = safe_path::open_regular(file).ok()?;
    if read::<5>(&file, 0)? != *b"\x7fELF\x02" || u16::from_ne_bytes(read(&file, 16)?) != ET_CORE {
        return None;
    }

    let segments = u64::from_ne_bytes(read(&file, 32)?);
    let mut note = u64::from_ne_bytes(read(&file, segments.checked_add(8)?)?);

    // The note follows the status of the first thread.
    for _ in 0..4 {
        let word =
            |offset: u64| read::<4>(&file, note.checked_add(offset)?).map(u32::from_ne_bytes);
        let name = u64::from(word(0)?);
        let size = u64::from(word(4)?);
        let kind = word(8)?;

        let contents = note + 12 + name.next_multiple_of(4);
        if kind == NT_PRPSINFO {
            let pid_at = |offset: u64| read::<4>(&file, contents + offset).map(i32::from_ne_bytes);
            return Some([pid_at(PID_OFFSET)?, pid_at(PARENT_OFFSET)?]);
        }
        note = contents + size.next_multiple_of(4);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_is_found_by_the_pattern_and_the_pid() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::create_dir(dir.path().join("motor")).expect("a directory");
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").expect("a boot ID");
        let stored =
            format!("core.motor.7.{}.42.1700000000000000.zst", boot.trim().replace('-', ""));
        for name in ["motor/core-42-11-1700%", "core", "core.42", &stored] {
            fs::write(dir.path().join(name), "").expect("a file");
        }
        let found =
            |pattern, pid, appends| find(&dir.path().join(expand(pattern, pid, 11, appends)), pid);
        assert_eq!(
            found("%e/core-%p-%s-%t%%", 42, true),
            Some(dir.path().join("motor/core-42-11-1700%"))
        );
        assert_eq!(found("%e/core-%p-%s-%t%%", 4, true), None);
        assert_eq!(found("core", 42, true), Some(dir.path().join("core.42")));
        assert_eq!(found("core", 4_194_303, false), None, "nothing ties this file to the process");
        assert_eq!(find(&systemd_pattern(dir.path(), 42), 42), Some(dir.path().join(stored)));
        assert_eq!(find(&systemd_pattern(dir.path(), 7), 7), None, "7 is the user ID");
    }
}
