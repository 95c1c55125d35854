//! Values that are loaded from files which other programs rotate at run time: certificates, keys
//! and passwords.
//!
//! A rotation is not atomic. A file may be incomplete for a moment, a certificate may arrive before
//! its key, or a symlink may be switched. So the current value stays in use until all files are
//! valid together, and an error is reported once, and only if it persists.
//!
//! Files are read on a separate thread, so a hung disk delays a caller by at most [`TIMEOUT`].

use std::fmt::{self, Display};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::{Instant, timeout};
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn_blocking;

use crate::os::clock;

/// How long [`Reloadable::latest`] waits for the files to be read.
const TIMEOUT: Duration = Duration::from_millis(100);
/// An error that goes away within this time was part of a rotation in progress, and is not
/// reported.
const WARN_AFTER: Duration = Duration::from_secs(3);

/// Identifies a version of a file by device, inode, size and ctime (seconds and nanoseconds).
/// `None` if the file does not exist.
type Stamp = Option<(u64, u64, u64, i64, i64)>;

fn stamp(file: &PathBuf) -> Stamp {
    let meta = fs::metadata(file).ok()?;
    Some((meta.dev(), meta.ino(), meta.size(), meta.ctime(), meta.ctime_nsec()))
}

/// Returns `stamps`, or an empty list if a file is so new that another change could get the same
/// ctime. File timestamps advance in steps, of 10 ms on some kernels. An empty list makes the files
/// be read again.
fn reliable_stamps(stamps: Vec<Stamp>) -> Vec<Stamp> {
    let now = clock::wall().cast_signed();
    let is_new = |(.., s, ns): &(_, _, _, i64, i64)| now.abs_diff(s * 1000 + ns / 1_000_000) <= 20;
    if stamps.iter().flatten().any(is_new) { Vec::new() } else { stamps }
}

/// A value that is loaded from files, and reloaded when they change.
pub struct Reloadable<T> {
    files: Vec<PathBuf>,
    read: Box<dyn Fn() -> Result<T, String> + Send + Sync>,
    warn: fn(&str),
    state: Mutex<State<T>>,
    /// Held while the files are being read.
    reading: Arc<tokio::sync::Mutex<()>>,
}

struct State<T> {
    current: Arc<T>,
    /// The versions of the files from which the value was loaded.
    stamps: Vec<Stamp>,
    /// Since when the newer files have been unusable, and whether that has been reported.
    fault: Option<(Instant, bool)>,
}

/// A value that was loaded from newer files and is not in use yet.
pub struct Candidate<T> {
    /// The loaded value.
    pub value: Arc<T>,
    stamps: Vec<Stamp>,
}

impl<T> fmt::Debug for Reloadable<T> {
    /// Omits the value, which may be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Renewed").field("files", &self.files).finish_non_exhaustive()
    }
}

impl<T: Send + Sync + 'static> Reloadable<T> {
    /// Loads the value from `files` with `read`. Errors in later versions of the files are passed
    /// to `warn`.
    pub fn open<E: Display>(
        files: Vec<PathBuf>,
        warn: fn(&str),
        read: impl Fn() -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Arc<Reloadable<T>>, E> {
        let stamps = reliable_stamps(files.iter().map(stamp).collect());
        let first = read()?;
        Ok(Reloadable::new(first, stamps, files, warn, read))
    }

    /// Like [`Reloadable::open`], for a value that has already been loaded. If `files` is empty,
    /// the value never changes.
    pub fn with_initial<E: Display>(
        first: T,
        files: Vec<PathBuf>,
        warn: fn(&str),
        read: impl Fn() -> Result<T, E> + Send + Sync + 'static,
    ) -> Arc<Reloadable<T>> {
        Reloadable::new(first, Vec::new(), files, warn, read)
    }

    fn new<E: Display>(
        first: T,
        stamps: Vec<Stamp>,
        files: Vec<PathBuf>,
        warn: fn(&str),
        read: impl Fn() -> Result<T, E> + Send + Sync + 'static,
    ) -> Arc<Reloadable<T>> {
        let state = Mutex::new(State { current: Arc::new(first), stamps, fault: None });
        let read = Box::new(move || read().map_err(|error| error.to_string()));
        Arc::new(Reloadable { files, read, warn, state, reading: Arc::default() })
    }

    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.locked()
    }

    /// Returns the current value without checking the files.
    pub fn current(&self) -> Arc<T> {
        self.state().current.clone()
    }

    /// Reloads the files if they have changed, and returns the value. If they are invalid or cannot
    /// be read in time, it returns the previous value.
    pub async fn latest(self: &Arc<Self>) -> Arc<T> {
        let adopted = self.run_blocking(|this| {
            if let Some(candidate) = this.read_newer() {
                this.adopt(candidate);
            }
        });
        // A read that times out continues in the background, and the next caller gets its result.
        let _ = timeout(TIMEOUT, adopted).await;
        self.current()
    }

    /// Loads the files without adopting the result. Returns `None` if they are unchanged or
    /// invalid.
    pub async fn candidate(self: &Arc<Self>) -> Option<Candidate<T>> {
        self.run_blocking(Reloadable::read_newer).await.flatten()
    }

    /// Runs `what` on a blocking thread, after any read that is already in progress.
    async fn run_blocking<R: Send + 'static>(
        self: &Arc<Self>,
        what: impl FnOnce(&Reloadable<T>) -> R + Send + 'static,
    ) -> Option<R> {
        if self.files.is_empty() {
            return None;
        }
        let this = self.clone();
        let guard = self.reading.clone().lock_owned().await;
        let done = spawn_blocking(move || {
            let _guard = guard;
            what(&this)
        });
        done.await.ok()
    }

    fn read_newer(&self) -> Option<Candidate<T>> {
        let now = || self.files.iter().map(stamp).collect::<Vec<_>>();
        let stamps = now();
        if stamps == self.state().stamps {
            return None;
        }
        let reliable = reliable_stamps(stamps.clone());
        match (self.read)() {
            // If the stamps have changed during the read, the files are still being written.
            Ok(_) if now() != stamps => None,
            Ok(value) => Some(Candidate { value: Arc::new(value), stamps: reliable }),
            Err(why) => {
                self.refuse(&why);
                None
            }
        }
    }

    /// Makes `candidate` the current value.
    pub fn adopt(&self, candidate: Candidate<T>) {
        let Candidate { value, stamps } = candidate;
        *self.state() = State { current: value, stamps, fault: None };
    }

    /// Records that the newer files are unusable. Warns once if they stay that way.
    pub fn refuse(&self, why: &str) {
        let mut state = self.state();
        let (since, is_reported) = state.fault.get_or_insert_with(|| (Instant::now(), false));
        if !*is_reported && since.elapsed() >= WARN_AFTER {
            *is_reported = true;
            drop(state);
            (self.warn)(&format!("{why}; the previous version stays in use"));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    use super::*;

    /// Loads two files that are valid if both contain the same text, ending with a period.
    fn read_pair(files: &[PathBuf]) -> Result<String, String> {
        let texts: Result<Vec<String>, _> = files.iter().map(fs::read_to_string).collect();
        let texts = texts.map_err(|error| format!("cannot read them: {error}"))?;
        if texts[0].ends_with('.') && texts.iter().all(|text| *text == texts[0]) {
            Ok(texts[0].clone())
        } else {
            Err("cannot use them: they do not belong together".to_owned())
        }
    }

    async fn wait_for_value(renewed: &Arc<Reloadable<String>>, text: &str) {
        let read = async { while *renewed.latest().await != text {} };
        timeout(crate::wait::timeout(), read)
            .await
            .unwrap_or_else(|_| panic!("{text} is not used"));
    }

    #[tokio::test]
    async fn rotated_files_are_used_only_once_they_are_complete() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let at = |name: &str| dir.path().join(name);
        let write =
            |name: &str, text: &str| fs::write(at(name), text).expect("a file can be written");
        write("a", "one.");
        write("b", "one.");
        let files = vec![at("a"), at("b")];
        let read = files.clone();
        let renewed =
            Reloadable::open(files, |_| {}, move || read_pair(&read)).expect("they are whole");

        // The files are written in place, one after the other.
        for (name, text) in [("a", ""), ("a", "tw"), ("a", "two."), ("b", "tw")] {
            write(name, text);
            assert_eq!(*renewed.latest().await, "one.", "{name}: {text}");
        }
        write("b", "two.");
        wait_for_value(&renewed, "two.").await;

        // The files are replaced by renaming.
        for name in ["a", "b"] {
            write("new", "six.");
            fs::rename(at("new"), at(name)).expect("a file can be renamed");
        }
        wait_for_value(&renewed, "six.").await;

        // One file is missing for a while.
        fs::remove_file(at("a")).expect("a file can be removed");
        assert_eq!(*renewed.latest().await, "six.");

        // The files are symlinks into a directory symlink, which is then switched.
        for (version, text) in [("v1", "ten."), ("v2", "old.")] {
            fs::create_dir(at(version)).expect("a directory can be made");
            for name in ["a", "b"] {
                write(&format!("{version}/{name}"), text);
            }
        }
        symlink("v1", at("..data")).expect("a link can be made");
        for name in ["a", "b"] {
            symlink(format!("..data/{name}"), at("link")).expect("a link can be made");
            fs::rename(at("link"), at(name)).expect("a link can be renamed");
        }
        wait_for_value(&renewed, "ten.").await;

        symlink("v2", at("link")).expect("a link can be made");
        fs::rename(at("link"), at("..data")).expect("a link can be renamed");
        wait_for_value(&renewed, "old.").await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_lasting_error_is_reported_once_and_a_brief_one_never() {
        static SAID: AtomicUsize = AtomicUsize::new(0);
        let file = tempfile::NamedTempFile::new().expect("a file can be made");
        let write = |text: &str| fs::write(file.path(), text).expect("a file can be written");
        write("one.");
        let files = vec![file.path().to_owned()];
        let read = files.clone();
        let say = |why: &str| {
            assert!(why.starts_with("cannot use them: "), "{why}");
            SAID.fetch_add(1, Ordering::Relaxed);
        };
        let renewed = Reloadable::open(files, say, move || read_pair(&read)).expect("it is whole");
        let look = async |after: Duration| {
            tokio::time::advance(after).await;
            drop(renewed.candidate().await);
            SAID.load(Ordering::Relaxed)
        };
        write("two");
        assert_eq!(look(Duration::ZERO).await, 0);
        write("two.");
        wait_for_value(&renewed, "two.").await;
        write("three");
        assert_eq!(look(WARN_AFTER).await, 0, "another one");
        for _ in 0..3 {
            assert_eq!(look(WARN_AFTER).await, 1);
        }
    }

    #[tokio::test]
    async fn hung_files_do_not_block_the_caller() {
        let file = tempfile::NamedTempFile::new().expect("a file can be made");
        let (answer, answers) = mpsc::channel::<String>();
        let answers = Mutex::new(answers);
        let hangs = move || answers.lock().map_err(|_| "poisoned")?.recv().map_err(|_| "gone");
        let renewed =
            Reloadable::with_initial("one".to_owned(), vec![file.path().to_owned()], |_| {}, hangs);
        for _ in 0..3 {
            assert_eq!(
                timeout(crate::wait::timeout(), renewed.latest())
                    .await
                    .as_deref()
                    .map(String::as_str),
                Ok("one")
            );
        }
        answer.send("two".to_owned()).expect("it is being read");
        wait_for_value(&renewed, "two").await;
    }
}
