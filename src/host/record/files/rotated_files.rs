//! Renames and deletes the rotated files of a log, without touching files that woodward did not
//! create.
//!
//! A file such as `x.log.20260101` or `x.log.2` may be an operator's archive or copy. woodward
//! therefore lists its own rotated files in a manifest, `.x.log.rotated`, before it renames them:
//!
//! ```text
//! OLD-NUMBER NEW-NUMBER SIZE MODIFIED INODE BORN
//! ```
//!
//! * A file is woodward's if it has one of the two numbers and matches the entry: by inode and
//!   creation time or, after a restore from backup, by size and modification time.
//! * Numbers that other files use are skipped.
//! * Without a manifest, the files may be from an earlier release. They count as woodward's if they
//!   form an unbroken sequence, have woodward's default permissions, and each was finished before
//!   the next was created.
//! * A damaged manifest is set aside, and the files are recognized as without a manifest.
//! * In a directory that belongs to woodward, such as that of the history, all numbered files are
//!   woodward's.
//! * The logs of a `supervisord.conf` have no manifest. As under supervisord, the numbers up to
//!   `keep` are theirs.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use woodward_model::safe_path::{self, Accept, Entry};
use woodward_model::util::atomic_file;
use woodward_model::util::sort::CollectMap;

use super::permissions;

/// The most rotated files that can be configured. A higher number is a date or a year.
const MAX_FILES: u32 = 1000;
/// How many bytes of a manifest are read. That is enough for several times [`MAX_FILES`] entries.
const MAX_MANIFEST_SIZE: u64 = 1 << 20;

/// Whether other programs use the directory of a rotated file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::record) enum DirectoryKind {
    /// Only woodward uses the directory.
    Own,
    /// Others may use the directory, so woodward must prove which files are its own.
    Shared,
    /// Others may use the directory, but the numbers up to `keep` belong to the log.
    Supervisord,
}

/// A rotated file as it is listed in the manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ManifestEntry {
    from: u32,
    to: u32,
    size: u64,
    modified: u128,
    inode: u64,
    born: u128,
}

impl ManifestEntry {
    fn new(from: u32, to: u32, file: &Metadata) -> ManifestEntry {
        ManifestEntry {
            from,
            to,
            size: file.len(),
            modified: nanos(file.modified()),
            inode: file.ino(),
            born: nanos(file.created()),
        }
    }

    fn matches(&self, number: u32, file: &Metadata) -> bool {
        let now = ManifestEntry::new(self.from, self.to, file);
        let same = (now.inode, now.born) == (self.inode, self.born);
        (self.from == number || self.to == number)
            && (same || (now.size, now.modified) == (self.size, self.modified))
    }

    fn parse(line: &str) -> Option<ManifestEntry> {
        let mut words = line.split(' ');
        let mut next = || words.next();
        Some(ManifestEntry {
            from: next()?.parse().ok()?,
            to: next()?.parse().ok()?,
            size: next()?.parse().ok()?,
            modified: next()?.parse().ok()?,
            inode: next()?.parse().ok()?,
            born: next()?.parse().ok()?,
        })
    }

    fn to_line(self) -> String {
        let ManifestEntry { from, to, size, modified, inode, born } = self;
        format!("{from} {to} {size} {modified} {inode} {born}\n")
    }
}

fn nanos(time: io::Result<SystemTime>) -> u128 {
    time.ok()
        .and_then(|time| time.duration_since(UNIX_EPOCH).ok())
        .map_or(0, |since| since.as_nanos())
}

/// Returns the rotated files in a directory of woodward's own, oldest first, and then the current
/// file, which need not exist. The numbers may have a gap if the power failed between two renames.
pub(in crate::record) fn files(path: &Path) -> Vec<PathBuf> {
    let numbers = safe_path::locate(path).map(|log| numbered_files(&log)).unwrap_or_default();
    numbers.into_keys().rev().map(|n| numbered_path(path, n)).chain([path.to_owned()]).collect()
}

/// Renames `log` to number 1, shifts the other rotated files as far as necessary, and deletes the
/// oldest beyond `keep`.
pub(in crate::record) fn rotate(log: &Entry, keep: u32, place: DirectoryKind) -> io::Result<()> {
    let directory = log.directory();
    let existing = numbered_files(log);
    let mut ours: Vec<u32> = match place {
        DirectoryKind::Own => existing.keys().copied().collect(),
        DirectoryKind::Shared => own_numbers(log, &existing),
        DirectoryKind::Supervisord => existing.keys().copied().filter(|n| *n <= keep).collect(),
    };

    // Delete first, because that frees space on a full disk. Files that cannot be deleted are
    // retried next time.
    let mut stay = ours.split_off(ours.len().min(keep.saturating_sub(1) as usize));
    stay.retain(|n| directory.remove(&numbered_name(log, *n)).is_err());
    if keep == 0 {
        return log.remove();
    }

    // A file whose number is needed for a newer one moves on to the next available number.
    let free = |n: u32| ours.contains(&n) || metadata(log, &numbered_name(log, n)).is_none();
    let next = |n: u32| (n + 1..).find(|n| free(*n)).unwrap_or(u32::MAX);
    let mut moves = vec![(0, next(0))];
    while let Some((_, to)) = moves.last().copied().filter(|(_, to)| ours.contains(to)) {
        moves.push((to, next(to)));
    }

    if place == DirectoryKind::Shared {
        stay.extend(ours.iter().filter(|n| !moves.iter().any(|(from, _)| from == *n)));
        let stay = stay.into_iter().map(|n| (n, n));
        write_manifest(log, &moves.iter().copied().chain(stay).collect::<Vec<_>>())?;
    }

    for (from, to) in moves.into_iter().rev() {
        match directory.rename(&numbered_name(log, from), &numbered_name(log, to)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Returns the regular files next to `log` that are numbered as woodward does it, which excludes
/// `x.log.007`.
fn numbered_files(log: &Entry) -> BTreeMap<u32, Metadata> {
    let number = |found: OsString| -> Option<(u32, Metadata)> {
        let digits = found.as_bytes().strip_prefix(log.name().as_bytes())?.strip_prefix(b".")?;
        let digits = std::str::from_utf8(digits).ok()?;
        let number: u32 = digits
            .parse()
            .ok()
            .filter(|n| (1..=MAX_FILES).contains(n) && n.to_string() == digits)?;
        Some((number, metadata(log, &found).filter(Metadata::is_file)?))
    };
    log.directory().names().into_iter().filter_map(number).collect_map()
}

/// Returns the attributes of a file or link next to `log`.
fn metadata(log: &Entry, name: &OsStr) -> Option<Metadata> {
    log.directory().locate(name).ok()?.metadata().ok().cloned()
}

/// Returns the numbers of the files that are provably woodward's, newest first.
fn own_numbers(log: &Entry, existing: &BTreeMap<u32, Metadata>) -> Vec<u32> {
    let Ok(list) = read_manifest(log) else {
        return own_numbers_without_manifest(log, existing, false);
    };
    let known: Vec<ManifestEntry> = list.lines().filter_map(ManifestEntry::parse).collect();
    let is_known =
        |(n, file): &(&u32, &Metadata)| known.iter().any(|known| known.matches(**n, file));
    existing.iter().filter(is_known).map(|(n, _)| *n).collect()
}

/// Replaces a damaged manifest, whose files would otherwise never be deleted. Returns whether it
/// was damaged.
pub(in crate::record) fn repair_manifest(log: &Entry) -> io::Result<bool> {
    let is_whole = |list: &str| {
        let entries = list.lines().skip(1);
        list.starts_with("# ")
            && list.ends_with('\n')
            && entries.map(ManifestEntry::parse).all(|it| it.is_some())
    };
    match read_manifest(log) {
        Ok(list) if !is_whole(&list) => {}
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {}
        _ => return Ok(false),
    }

    let existing = numbered_files(log);
    let ours = own_numbers(log, &existing)
        .into_iter()
        .chain(own_numbers_without_manifest(log, &existing, true));
    let ours: BTreeSet<(u32, u32)> = ours.map(|n| (n, n)).collect();

    log.directory().rename(&manifest_name(log), &hidden_name(log, ".rotated.damaged"))?;
    write_manifest(log, &Vec::from_iter(ours)).map(|()| true)
}

/// Creates an empty manifest when a log is first created, so that existing numbered files count as
/// someone else's.
pub(in crate::record) fn init_manifest(log: &Entry) {
    if metadata(log, &manifest_name(log)).is_none() {
        // If the directory is not writable, nothing can be rotated either.
        let _ = write_manifest(log, &[]);
    }
}

/// Recognizes the rotated files of a release that kept no manifest. It always created them with the
/// default permissions, and last wrote to each before it created the next. A copy made by an
/// operator is newer than that.
fn own_numbers_without_manifest(
    log: &Entry,
    existing: &BTreeMap<u32, Metadata>,
    is_manifest_damaged: bool,
) -> Vec<u32> {
    let Ok(current) = log.metadata() else { return Vec::new() };
    let own = nix::unistd::geteuid().as_raw();
    // In a setgid directory, files get the directory's group.
    let directory = log.directory().metadata();
    let is_setgid = directory.mode() & 0o2000 != 0;
    let group = if is_setgid { directory.gid() } else { nix::unistd::getegid().as_raw() };
    let mut found = Vec::new();
    let mut younger = current;
    for (at, (n, file)) in existing.iter().enumerate() {
        // One number may be missing if the power failed between two renames.
        let is_in_sequence = *n as usize <= at + 2;
        let has_default_permissions = (file.uid(), file.gid(), file.nlink()) == (own, group, 1)
            && file.mode() & 0o7777 & !permissions::DEFAULT_MODE == 0;
        // Later releases pass the permissions of a log on to the next file.
        let access = |it: &Metadata| (it.uid(), it.gid(), it.mode(), it.nlink());
        let has_own_permissions =
            has_default_permissions || (is_manifest_damaged && access(file) == access(current));
        let born = nanos(younger.created());
        let next_began = if born == 0 { nanos(younger.modified()) } else { born };
        let was_finished_first = nanos(file.modified()) <= next_began;
        if !is_in_sequence || !has_own_permissions || !was_finished_first {
            break;
        }
        found.push(*n);
        younger = file;
    }
    found
}

fn read_manifest(log: &Entry) -> io::Result<String> {
    let file = log.directory().locate(&manifest_name(log))?.open_to_read(Accept::Regular)?;
    io::read_to_string(file.take(MAX_MANIFEST_SIZE))
}

fn write_manifest(log: &Entry, moves: &[(u32, u32)]) -> io::Result<()> {
    let mut text = format!(
        "# The old files of {} that woodward made. It removes no others.\n",
        log.name().display()
    );
    for (from, to) in moves {
        if let Some(file) = metadata(log, &numbered_name(log, *from)) {
            text.push_str(&ManifestEntry::new(*from, *to, &file).to_line());
        }
    }

    // Replace the manifest atomically, because a file that is missing from it is never deleted.
    let directory = log.directory();
    let new = directory.locate(&hidden_name(log, ".rotated.new"))?;
    if new.metadata().is_ok() {
        new.remove()?;
    }
    let written = new.create(atomic_file::ORDINARY)?.write_all(text.as_bytes());
    let result = written.and_then(|()| directory.rename(new.name(), &manifest_name(log)));
    if result.is_err() {
        let _ = new.remove();
    }
    result
}

fn manifest_name(log: &Entry) -> OsString {
    hidden_name(log, ".rotated")
}

fn hidden_name(log: &Entry, end: &str) -> OsString {
    [".".as_ref(), log.name(), end.as_ref()].into_iter().collect()
}

/// Returns the name of a rotated file, or for 0 that of the log itself.
fn numbered_name(log: &Entry, n: u32) -> OsString {
    if n == 0 { log.name().to_owned() } else { numbered_path(log.name().as_ref(), n).into() }
}

fn numbered_path(path: &Path, n: u32) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{n}"));
    PathBuf::from(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rotate(path: &Path, keep: u32, place: DirectoryKind) -> io::Result<()> {
        super::rotate(&safe_path::resolve(path)?, keep, place)
    }

    /// Creates `files` in a directory and rotates `x.log` there `times` times. Returns the
    /// directory and its visible files.
    fn rotated(files: &[&str], keep: u32, times: u32) -> (tempfile::TempDir, Vec<String>) {
        let dir = tempfile::tempdir().expect("a directory");
        for name in files {
            std::fs::write(dir.path().join(name), *name).expect("written");
        }
        init_manifest(&safe_path::resolve(&dir.path().join("x.log")).expect("a place"));
        for n in 0..times {
            let path = dir.path().join("x.log");
            std::fs::write(&path, n.to_string()).expect("written");
            rotate(&path, keep, DirectoryKind::Shared).expect("rotated");
        }
        let names = std::fs::read_dir(dir.path())
            .expect("a directory")
            .map(|entry| entry.expect("an entry"));
        let mut names: Vec<String> =
            names.map(|entry| entry.file_name().into_string().expect("a name")).collect();
        names.retain(|name| !name.starts_with('.'));
        names.sort();
        (dir, names)
    }

    fn text(dir: &tempfile::TempDir, name: &str) -> String {
        std::fs::read_to_string(dir.path().join(name)).expect("a file")
    }

    #[test]
    fn foreign_files_next_to_a_log_are_left_alone() {
        let others = [
            "x.log.007",
            "x.log.1",
            "x.log.20260101",
            "x.log.2025",
            "x.log.3",
            "x.log.4.gz",
            "x.logs.1",
        ];
        let (dir, names) = rotated(&others, 2, 5);
        // Numbers that are already in use are skipped.
        let ours = [("x.log.2", "4"), ("x.log.4", "3")];
        let mut all: Vec<&str> = others.iter().copied().chain(ours.map(|(name, _)| name)).collect();
        all.sort_unstable();
        assert_eq!(names, all);
        for (name, its) in others.into_iter().map(|name| (name, name)).chain(ours) {
            assert_eq!(text(&dir, name), its, "{name}");
        }
    }

    #[test]
    fn a_number_used_by_a_directory_is_skipped() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("x.log");
        std::fs::create_dir(numbered_path(&path, 1)).expect("made");
        for n in 0..3 {
            std::fs::write(&path, n.to_string()).expect("written");
            rotate(&path, 1, DirectoryKind::Shared).expect("rotated");
        }
        assert!(numbered_path(&path, 1).is_dir());
        assert_eq!(
            (text(&dir, "x.log.2"), numbered_path(&path, 3).exists()),
            ("2".to_owned(), false)
        );
    }

    #[test]
    fn a_fifo_or_link_in_place_of_the_manifest_is_replaced() {
        let dir = tempfile::tempdir().expect("a directory");
        let [path, manifest, marker] =
            ["x.log", ".x.log.rotated", "marker"].map(|name| dir.path().join(name));
        std::fs::write(&path, "log")
            .and_then(|()| std::fs::write(&marker, "marker"))
            .expect("written");
        nix::unistd::mkfifo(&manifest, nix::sys::stat::Mode::S_IRWXU).expect("a FIFO");
        std::os::unix::fs::symlink(&marker, dir.path().join(".x.log.rotated.new")).expect("a link");

        rotate(&path, 1, DirectoryKind::Shared).expect("rotated");
        assert!(manifest.is_file());
        assert_eq!([text(&dir, "x.log.1"), text(&dir, "marker")], ["log", "marker"]);
    }

    #[test]
    fn a_copy_of_a_rotated_file_is_left_alone() {
        let (dir, _) = rotated(&[], 3, 2);
        std::fs::copy(dir.path().join("x.log.1"), dir.path().join("x.log.3")).expect("copied");
        let path = dir.path().join("x.log");
        for n in ["a", "b", "c", "d"] {
            std::fs::write(&path, n).expect("written");
            rotate(&path, 3, DirectoryKind::Shared).expect("rotated");
        }
        assert_eq!(
            ["x.log.1", "x.log.2", "x.log.3", "x.log.4"].map(|name| text(&dir, name)),
            ["d", "c", "1", "b"]
        );
    }

    #[test]
    fn rotated_files_without_a_manifest_are_recognized_by_their_sequence() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("x.log");
        let write = |path: &Path, text: &str, mode: u32| {
            std::fs::write(path, text).expect("written");
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).expect("its own");
        };
        for n in [3, 2, 1] {
            write(&numbered_path(&path, n), &n.to_string(), 0o640);
        }
        write(&numbered_path(&path, 2026), "a year", 0o640);
        write(&path, "0", 0o640);
        rotate(&path, 2, DirectoryKind::Shared).expect("rotated");
        assert_eq!(
            (text(&dir, "x.log.1"), text(&dir, "x.log.2")),
            ("0".to_owned(), "1".to_owned())
        );
        assert!(!numbered_path(&path, 3).exists() && numbered_path(&path, 2026).exists());

        // A file with other permissions, or one that is newer than the log, belongs to an operator.
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("x.log");
        write(&numbered_path(&path, 1), "mine", 0o644);
        write(&path, "0", 0o640);
        rotate(&path, 1, DirectoryKind::Shared).expect("rotated");
        assert_eq!(
            (text(&dir, "x.log.1"), text(&dir, "x.log.2")),
            ("mine".to_owned(), "0".to_owned())
        );
    }
}
