//! Writes to disk. There is one thread for the history, and one for the log files on each mounted file
//! system, so that a hung disk does not delay the others.
//!
//! A full disk stops nothing:
//!
//! * Lines that cannot be written are dropped and counted. This is reported once as an event, and again in
//!   the file when it is writable.
//! * Events are kept in memory, because there are few of them and those during an outage matter most.
//! * Every later batch tries the disk again.

use std::io;
use std::sync::Arc;

use super::Back;
use super::device::Work;
use super::history;
use super::log_file::{LogFile, Share};
use super::recent::Earlier;
use super::rotate::{Rotating, Unwritten};
use super::stream::Batch;

/// A job for a file writer thread.
#[derive(Debug)]
pub(super) enum Job {
    /// Appends lines of a child to its log file.
    Lines(Arc<Share>, Arc<Batch>),
    /// Reopens a log file if it has been moved or deleted.
    Look(Arc<LogFile>),
    /// Appends encoded events to the history.
    Facts(Vec<u8>),
    /// Appends those events of earlier daemons, given oldest first, that are still missing from the history.
    Earlier(Vec<Earlier>),
}

/// A log file that counts the lines it could not write, and notes the loss once it is writable again.
#[derive(Debug)]
pub(super) struct Guarded {
    pub(super) file: Rotating,
    /// The number of lines lost since the last successful write. If it is not zero, the failure has been
    /// reported.
    missed: u64,
    /// How many of the lost lines are already noted in the file. There may have been space for that notice
    /// and nothing else.
    told: u64,
    /// The last error from the operating system.
    pub(super) error: String,
}

/// The history file, and the events that wait to be written to it.
#[derive(Debug)]
struct History {
    file: Rotating,
    /// The encoded events that could not be written yet, oldest first.
    waiting: Vec<u8>,
    /// The maximum size of the backlog in bytes.
    bound: usize,
    /// The number of events that were dropped from the backlog.
    lost: u64,
    /// Whether the last append failed. The failure has then been reported.
    fails: bool,
}

/// The state of a file writer thread.
pub(super) struct Files {
    history: Option<History>,
    /// Whether events were written since the last sync.
    dirty: bool,
    back: Back,
}

impl Files {
    /// Creates a writer for log files.
    pub(super) fn new(back: Back) -> Files {
        Files { history: None, dirty: false, back }
    }

    /// Creates the writer for the history, with a backlog of at most `bound` bytes.
    pub(super) fn of_history(file: Rotating, bound: usize, back: Back) -> Files {
        let history = History { file, waiting: Vec::new(), bound, lost: 0, fails: false };
        Files { history: Some(history), dirty: false, back }
    }

    fn lines(&self, share: &Share, batch: &Batch) {
        let file = &share.log;
        match share.write(batch) {
            Outcome::Fine => {}
            Outcome::Fails { missed, first } => {
                batch.source.count_dropped(missed);
                if first {
                    let text = format!(
                        "cannot write {}: {}; its lines are dropped and counted",
                        file.name(),
                        file.error()
                    );
                    self.back.note(&batch.source.path, "output_lost", text);
                }
            }
            Outcome::Back { missed } => {
                let text = format!("writing {} again; {missed} lines were dropped", file.name());
                self.back.note(&batch.source.path, "output_back", text);
            }
        }
    }

    fn catch_up(&mut self, facts: &[Earlier]) {
        let Some(directory) = self.history.as_ref().and_then(|history| history.file.path().parent()) else {
            return;
        };
        let marks: Vec<(u64, u64)> = facts.iter().map(|fact| (fact.seq, fact.at)).collect();
        let known = history::known(history::last(directory).as_ref(), &marks);
        let mut lines = Vec::new();
        facts[known..].iter().for_each(|fact| history::encode_text(&fact.json, &mut lines));
        if !lines.is_empty() {
            self.facts(lines);
        }
    }

    fn facts(&mut self, lines: Vec<u8>) {
        let Some(history) = &mut self.history else { return };
        self.dirty = true;
        if let Some((kind, text)) = history.append(lines) {
            self.back.note("", kind, text);
        }
    }
}

impl History {
    /// Appends the backlog and then `facts`. If writing starts or stops failing, returns the kind and text of
    /// the event that reports it.
    fn append(&mut self, facts: Vec<u8>) -> Option<(&'static str, String)> {
        let mut lines = std::mem::take(&mut self.waiting);
        match lines.is_empty() {
            true => lines = facts,
            false => lines.extend_from_slice(&facts),
        }
        let mut result = self.file.append(&lines);
        if result.as_ref().is_err_and(|unwritten| unwritten.error.kind() == io::ErrorKind::NotFound) {
            // The directory was removed, or there was no space to create it.
            let made = self.file.path().parent().map_or(Ok(()), history::make);
            let made = made.map_err(|error| Unwritten { written: 0, error });
            result = made.and_then(|()| self.file.append(&lines));
        }
        let fails = result.is_err();
        let changed = std::mem::replace(&mut self.fails, fails) != fails;
        let error = match result {
            Ok(()) => String::new(),
            Err(Unwritten { written, error }) => {
                lines.drain(..written);
                self.keep(lines);
                plain(&error)
            }
        };
        let name = self.file.path().display();
        match (changed, fails) {
            (false, _) => None,
            (true, true) => Some((
                "history_lost",
                format!("cannot write {name}: {error}; events are kept in memory only"),
            )),
            (true, false) => Some((
                "history_back",
                match std::mem::take(&mut self.lost) {
                    0 => format!("writing {name} again; no events are missing"),
                    lost => format!("writing {name} again; {lost} events are missing from it"),
                },
            )),
        }
    }

    /// Stores `lines` as the backlog, and drops the oldest if they exceed its size.
    fn keep(&mut self, mut lines: Vec<u8>) {
        if lines.len() > self.bound {
            let from = lines.len() - self.bound;
            // Drop an extra eighth, so that not every further event has to move the whole backlog.
            let from = (from + self.bound / 8).min(lines.len());
            let end = memchr::memchr(b'\n', &lines[from..]).map_or(lines.len(), |at| from + at + 1);
            self.lost += memchr::memchr_iter(b'\n', &lines[..end]).count() as u64;
            lines.drain(..end);
        }
        self.waiting = lines;
    }
}

impl Work for Files {
    type Job = Job;

    fn work(&mut self, job: Job) {
        match job {
            Job::Lines(share, batch) => self.lines(&share, &batch),
            Job::Look(file) => file.look(),
            Job::Facts(lines) => self.facts(lines),
            Job::Earlier(facts) => self.catch_up(&facts),
        }
    }

    fn may_pause_after(job: &Job) -> bool {
        matches!(job, Job::Facts(_))
    }

    fn idle(&mut self) {
        if let Some(history) = self.history.as_mut().filter(|_| self.dirty) {
            // If the disk has a problem, the next append reports it.
            let _ = history.file.sync();
        }
        self.dirty = false;
    }
}

/// The result of appending lines to a log file.
pub(super) enum Outcome {
    Fine,
    /// `missed` lines were not written. `first` is set if the previous append succeeded.
    Fails {
        missed: u64,
        first: bool,
    },
    /// The lines were written, after `missed` earlier lines were lost.
    Back {
        missed: u64,
    },
}

impl Guarded {
    pub(super) fn new(file: Rotating) -> Guarded {
        Guarded { file, missed: 0, told: 0, error: String::new() }
    }

    pub(super) fn name(&self) -> String {
        self.file.path().display().to_string()
    }

    /// Appends `bytes`, preceded by a notice from `word` if earlier lines were lost. For `goes_on`, see
    /// [`RotatingFile::append_partial`].
    pub(super) fn append(
        &mut self,
        bytes: &[u8],
        lines: u64,
        goes_on: bool,
        word: impl FnOnce(u64, &str) -> Vec<u8>,
    ) -> Outcome {
        let missed = self.missed;
        let result = match missed {
            0 => self.file.append_to(bytes, goes_on),
            _ => {
                let word = word(missed - self.told, &self.error);
                let told = self.file.append(&word).map_err(|unwritten| Unwritten { written: 0, ..unwritten });
                told.and_then(|()| {
                    self.told = missed;
                    self.file.append(bytes)
                })
            }
        };
        match result {
            Ok(()) if missed == 0 => Outcome::Fine,
            Ok(()) => {
                (self.missed, self.told) = (0, 0);
                Outcome::Back { missed }
            }
            Err(Unwritten { written, error }) => {
                let done = memchr::memchr_iter(b'\n', &bytes[..written]).count() as u64;
                self.error = plain(&error);
                // Losing the beginning of a long line counts as one lost line.
                let lost = lines.saturating_sub(done).max(1);
                self.missed += lost;
                Outcome::Fails { missed: lost, first: missed == 0 }
            }
        }
    }
}

/// Returns an error's message without the `(os error 28)` suffix.
fn plain(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::*;

    #[test]
    fn facts_wait_for_a_history_that_cannot_be_written_and_the_oldest_go_first() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("history.jsonl");
        let file = Rotating::new(path.clone(), None, 0);
        let mut history = History { file, waiting: Vec::new(), bound: 80, lost: 0, fails: false };
        let mut append = |n: u32| history.append(format!("{n:03}\n").into_bytes()).map(|(kind, _)| kind);
        let text = || std::fs::read_to_string(&path).expect("a file");
        let numbers = |all: std::ops::Range<u32>| all.map(|n| format!("{n:03}\n")).collect::<String>();
        std::fs::create_dir(&path).expect("in the way");
        assert_eq!((append(0), append(1)), (Some("history_lost"), None));
        std::fs::remove_dir(&path).expect("away");
        assert_eq!((append(2), append(3)), (Some("history_back"), None));
        assert_eq!(text(), numbers(0..4));

        std::fs::remove_file(&path).expect("away");
        std::fs::create_dir(&path).expect("in the way");
        let said = (4..100).filter_map(&mut append).count();
        assert_eq!(said, 1);
        std::fs::remove_dir(&path).expect("away");
        let (kind, said) = history.append(b"100\n".to_vec()).expect("it is said");
        let there = text();
        let lost = 97 - there.lines().count();
        assert!(
            kind == "history_back" && said.ends_with(&format!("; {lost} events are missing from it")),
            "{said}"
        );
        std::fs::remove_dir_all(dir.path()).expect("away");
        assert!(history.append(b"101\n".to_vec()).is_none() && path.exists(), "its directory is made again");
        assert!((1..=21).contains(&there.lines().count()) && numbers(0..101).ends_with(&there), "{there}");
    }

    #[test]
    fn lines_that_were_dropped_are_counted_once_though_there_is_room_for_that_word_alone() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("a.log");
        let mut file = Guarded::new(Rotating::log(path.clone()));
        let word = |missed: u64, _: &str| format!("{missed} dropped\n").into_bytes();
        std::fs::create_dir(&path).expect("in the way");
        assert!(matches!(file.append(b"one\n", 1, false, word), Outcome::Fails { missed: 1, first: true }));
        std::fs::remove_dir(&path).expect("away");
        // Simulate a disk with two pages, of which one is free.
        nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
        let mut disk = std::fs::File::options().read(true).write(true).open(&path).expect("open");
        nix::fcntl::fcntl(&disk, nix::fcntl::FcntlArg::F_SETPIPE_SZ(8192)).expect("a small one");
        disk.write_all(&[b'x'; 4096]).expect("room");
        let long = [[b'y'; 5000].as_slice(), b"\n"].concat();
        assert!(matches!(file.append(&long, 1, false, word), Outcome::Fails { missed: 1, first: false }));
        let mut text = vec![0; 8192];
        let n = disk.read(&mut text).expect("what was written");
        assert!(text[4096..n].starts_with(b"1 dropped\n"));
        assert!(matches!(file.append(b"end\n", 1, false, word), Outcome::Back { missed: 2 }));
        let n = disk.read(&mut text).expect("what was written");
        assert_eq!(&text[..n], b"1 dropped\nend\n");
    }
}
