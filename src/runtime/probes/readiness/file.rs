//! The probes that look at a file: for readiness, that it was written after the start, and for
//! health, that it is written regularly.
//!
//! A file left over from an earlier run must not count as ready. So its metadata is recorded before
//! the start and compared afterwards. Clock times are used only if no such record exists.

use std::collections::HashMap;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::unistd::{SysconfVar, sysconf};
use tokio::sync::OwnedMutexGuard;
use woodward_engine::Time;
use woodward_host::os::clock;
use woodward_host::record::format::about;
use woodward_model::safe_path;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn_blocking;

use super::NotReady;

/// How many bytes at the start of a file are searched for the text.
const MAX_SEARCHED: u64 = 16 << 20;

/// The tolerance for comparing timestamps. Process start times have a resolution of 10 ms, and file
/// times one of a kernel tick.
const TIMESTAMP_TOLERANCE: Duration = Duration::from_millis(20);

/// A lock for each path that is being accessed.
static PATH_LOCKS: Mutex<Option<HashMap<PathBuf, Arc<tokio::sync::Mutex<()>>>>> = Mutex::new(None);

/// Exclusive access to a path.
struct PathGuard(PathBuf, OwnedMutexGuard<()>);

impl PathGuard {
    async fn lock(path: &Path) -> PathGuard {
        let turn = {
            let mut all = PATH_LOCKS.locked();
            all.get_or_insert_default().entry(path.to_owned()).or_default().clone()
        };
        PathGuard(path.to_owned(), turn.lock_owned().await)
    }
}

impl Drop for PathGuard {
    fn drop(&mut self) {
        let mut all = PATH_LOCKS.locked();
        // If only the map and this guard refer to the lock, no other task is waiting for it.
        if Arc::strong_count(OwnedMutexGuard::mutex(&self.1)) == 2
            && let Some(all) = &mut *all
        {
            all.remove(&self.0);
        }
    }
}

/// Accesses a path in a blocking thread, one access at a time. An unresponsive file server then
/// ties up one thread per path, and not the whole pool that also resolves names and reads trees.
async fn access_path<T: Send + 'static>(
    path: &Path,
    at: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let turn = PathGuard::lock(path).await;
    spawn_blocking(move || at(&turn.0)).await?
}

/// Returns whether a file exists, or why that is not known.
pub(crate) async fn file_exists(path: &Path) -> io::Result<bool> {
    match access_path(path, safe_path::metadata).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        found => found.map(|_| true),
    }
}

/// The metadata of a file at one moment: device, inode, size, and mtime and ctime in nanoseconds.
/// It is `None` if there is no file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileStamp(Option<(u64, u64, u64, i128, i128)>);

impl FileStamp {
    /// The stamp of a path that does not exist.
    pub const MISSING: FileStamp = FileStamp(None);

    /// Returns the current stamp of `path`.
    pub(crate) async fn read(path: &Path) -> FileStamp {
        FileStamp::from(access_path(path, safe_path::metadata).await)
    }

    /// Estimates the stamp that `path` had when the process `pid` started. That is the current
    /// stamp if the file is older than the process, and [`FileStamp::MISSING`] otherwise.
    pub(crate) async fn before(path: &Path, pid: i32) -> FileStamp {
        let stamp = FileStamp::read(path).await;
        let ticks_per_second =
            sysconf(SysconfVar::CLK_TCK).ok().flatten().and_then(|ticks| u64::try_from(ticks).ok());
        let Some(ticks_per_second) = ticks_per_second else { return FileStamp::MISSING };
        let ticks = clock::started(pid);
        if ticks == 0 {
            return FileStamp::MISSING;
        }
        let age = clock::boottime().since(Time(ticks * 1000 / ticks_per_second));
        let born = Duration::from_millis(clock::wall())
            .saturating_sub(age)
            .saturating_sub(TIMESTAMP_TOLERANCE);
        FileStamp(stamp.0.filter(|(.., changed)| *changed < born.as_nanos().cast_signed()))
    }

    /// Returns the current stamp of `path`, for callers that may block.
    #[cfg(feature = "full")]
    pub fn read_blocking(path: &Path) -> FileStamp {
        FileStamp::from(safe_path::metadata(path))
    }

    fn from(found: std::io::Result<std::fs::Metadata>) -> FileStamp {
        let nanos =
            |seconds: i64, rest: i64| i128::from(seconds) * 1_000_000_000 + i128::from(rest);
        FileStamp(found.ok().map(|m| {
            (
                m.dev(),
                m.ino(),
                m.size(),
                nanos(m.mtime(), m.mtime_nsec()),
                nanos(m.ctime(), m.ctime_nsec()),
            )
        }))
    }
}

/// Succeeds if the file at `path` differs from the stamp `before`, and contains the text `contains`
/// if that is given.
pub async fn file(path: &Path, before: FileStamp, contains: Option<&str>) -> Result<(), NotReady> {
    let now = match access_path(path, safe_path::metadata).await {
        Err(error) if safe_path::is_refusal(&error) => {
            return Err(NotReady::from_io_error(path.display(), &error));
        }
        found => FileStamp::from(found),
    };
    if now == FileStamp::MISSING {
        return Err(NotReady::about(path.display(), "does not exist"));
    }
    if now == before {
        return Err(NotReady::about(path.display(), "not written since the start"));
    }
    let Some(text) = contains else { return Ok(()) };
    let read = |path: &Path| {
        let mut content = Vec::new();
        safe_path::open_regular(path)?.take(MAX_SEARCHED).read_to_end(&mut content)?;
        Ok(content)
    };
    let content =
        access_path(path, read).await.map_err(|e| NotReady::from_io_error(path.display(), &e))?;
    let found = content.windows(text.len().max(1)).any(|w| w == text.as_bytes());
    if found {
        Ok(())
    } else {
        Err(NotReady::about(path.display(), format!("does not contain {text:?}")))
    }
}

/// Succeeds if the file at `path` was changed at or after `since`, a wall-clock time since the Unix
/// epoch.
#[cfg(feature = "full")]
pub async fn written_since(path: &Path, since: Duration) -> Result<(), NotReady> {
    let file = access_path(path, safe_path::metadata).await;
    let file = file.map_err(|e| NotReady::from_io_error(path.display(), &e))?;
    let second = u64::try_from(file.ctime()).unwrap_or(0);
    let changed = Duration::new(second, u32::try_from(file.ctime_nsec()).unwrap_or(0));
    if changed >= since {
        return Ok(());
    }
    Err(NotReady::about(path.display(), "not written since the start"))
}

/// If the wall clock and the monotonic clock diverge by more than this between two checks, the
/// clock was set or the host was suspended.
const CLOCK_JUMP: Duration = Duration::from_secs(1);

/// The previous observation of a file that must be written regularly.
#[derive(Clone, Debug, Default)]
pub struct LastObservation(Arc<Mutex<Option<Observation>>>);

impl LastObservation {
    /// Returns the age that the file had, if it has been observed.
    pub(crate) fn age(&self) -> Option<Duration> {
        self.0.locked().map(|last| last.age)
    }
}

/// The modification time and age of a file at one check.
#[derive(Clone, Copy, Debug)]
struct Observation {
    /// The file's modification time, since the Unix epoch.
    written: Duration,
    age: Duration,
    /// The time of the check by the wall clock. `now` is the same time by the monotonic clock.
    wall: Duration,
    now: Time,
}

impl Observation {
    /// Computes the file's age. The first observation trusts the wall clock. Later ones add
    /// monotonic time, so that neither setting the clock nor suspending the host ages the file.
    fn new(written: Duration, wall: Duration, now: Time, last: Option<Observation>) -> Observation {
        let by_wall = wall.saturating_sub(written);
        let age = match last.map(|last| (last, now.since(last.now))) {
            Some((last, passed)) if last.written == written => last.age + passed,
            Some((last, passed)) if wall.abs_diff(last.wall + passed) > CLOCK_JUMP => {
                by_wall.min(passed)
            }
            _ => by_wall,
        };
        Observation { written, age, wall, now }
    }
}

#[cfg(all(any(test, feature = "testing"), feature = "full"))]
impl LastObservation {
    /// Simulates a forward jump of the wall clock since the last observation. The test must
    /// backdate the file by the same amount.
    pub fn set_forward(&self, by: Duration) {
        let mut last = self.0.lock().unwrap();
        *last = last.map(|last| Observation {
            written: last.written - by,
            wall: last.wall - by,
            ..last
        });
    }
}

/// Succeeds if the file at `path` was last written at most `max_age` ago.
pub async fn still_fresh(
    path: &Path,
    max_age: Duration,
    last: &LastObservation,
) -> Result<(), NotReady> {
    let stamp = access_path(path, |path| safe_path::metadata(path)?.modified()).await;
    let stamp = stamp.map_err(|e| NotReady::from_io_error(path.display(), &e))?;
    let written = stamp.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    let mut last = last.0.locked();
    let observation =
        Observation::new(written, Duration::from_millis(clock::wall()), clock::now(), *last);
    *last = Some(observation);
    if observation.age <= max_age {
        return Ok(());
    }
    Err(NotReady::about(path.display(), format!("last written {} ago", about(observation.age))))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn fresh(path: &Path, max_age: Duration) -> Result<(), NotReady> {
        still_fresh(path, max_age, &LastObservation::default()).await
    }

    #[test]
    fn a_hanging_file_ties_up_only_one_thread() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pipe");
        nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(2)
            .build()
            .unwrap();
        runtime.block_on(async {
            for _ in 0..3 {
                // The FIFO has no writer, so opening it blocks.
                let asked = access_path(&path, |path| std::fs::File::open(path));
                tokio::time::timeout(Duration::from_millis(20), asked).await.unwrap_err();
            }
            let other = tokio::task::spawn_blocking(|| ());
            tokio::time::timeout(Duration::from_secs(60), other)
                .await
                .expect("a thread is free")
                .unwrap();
        });
        runtime.shutdown_background();
    }

    #[tokio::test]
    #[allow(clippy::disallowed_methods, reason = "a test starts a program")]
    async fn a_file_older_than_the_process_counts_as_preexisting() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("up");
        std::fs::write(&path, "").unwrap();
        let now = FileStamp::read(&path).await;
        let us = std::process::id().cast_signed();
        assert_eq!(FileStamp::before(&path, us).await, FileStamp::MISSING, "written since");
        tokio::time::sleep(5 * TIMESTAMP_TOLERANCE).await;
        let mut later = std::process::Command::new("sleep").arg("1000").spawn().unwrap();
        let before = FileStamp::before(&path, later.id().cast_signed()).await;
        later.kill().unwrap();
        later.wait().unwrap();
        assert_eq!(before, now);
    }

    #[tokio::test]
    async fn a_file_is_fresh_until_it_exceeds_max_age() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("beat");
        let hour = Duration::from_secs(3600);
        assert_eq!(
            fresh(&path, hour).await,
            Err(NotReady::about(path.display(), "does not exist"))
        );
        let beat = std::fs::File::create(&path).unwrap();
        assert_eq!(fresh(&path, hour).await, Ok(()));
        beat.set_modified(std::time::SystemTime::now() - 2 * hour - Duration::from_secs(1))
            .unwrap();
        assert_eq!(
            fresh(&path, hour).await,
            Err(NotReady::about(path.display(), "last written 2h ago"))
        );
    }

    #[test]
    fn setting_the_clock_does_not_change_the_age_of_a_file() {
        let seconds = Duration::from_secs;
        let mut last = None;
        // The columns are the file's mtime, the wall clock, the monotonic clock and the expected
        // age.
        for (written, wall, now, age, why) in [
            (1000, 1010, 50, 10, "at first the wall clock is believed"),
            (1000, 1015, 55, 15, "time goes by"),
            (1000, 4620, 60, 20, "set forward by an hour, or the machine slept"),
            (4622, 4625, 65, 3, "written by the new clock"),
            (4628, 8230, 70, 5, "written and set forward since the last look: no older than that"),
            (8232, 4635, 75, 0, "written and set back"),
            (8232, 4695, 135, 60, "not written again since"),
            (4000, 4700, 140, 700, "a copy that has the time of the original"),
        ] {
            let observation =
                Observation::new(seconds(written), seconds(wall), Time(now * 1000), last);
            assert_eq!(observation.age, seconds(age), "{why}");
            last = Some(observation);
        }
    }

    #[tokio::test]
    async fn a_file_counts_only_when_written_after_the_start() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("up");
        let not = |why: &str| Err(NotReady::about(path.display(), why));

        assert_eq!(file(&path, FileStamp::MISSING, None).await, not("does not exist"));
        std::fs::write(&path, "old").unwrap();
        let before = FileStamp::read(&path).await;
        assert_eq!(file(&path, before, None).await, not("not written since the start"));
        std::fs::write(&path, "serving").unwrap();
        assert_eq!(file(&path, before, None).await, Ok(()));
        assert_eq!(file(&path, before, Some("serv")).await, Ok(()));
        assert_eq!(file(&path, before, Some("IOR:")).await, not("does not contain \"IOR:\""));
    }
}
