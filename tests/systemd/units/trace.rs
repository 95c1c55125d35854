//! Reads the log in which the test services (`worker.c`) record what happened to them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use nix::fcntl::{FcntlArg, fcntl};

/// The kind of an event in a service's life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventKind {
    /// The process exited, for any reason.
    End,
    Start,
    /// A second process started while the first was still alive.
    Twice,
    /// The process started and failed.
    Refuse,
    /// The process received the stop signal.
    Term,
}

/// An event in one service's life.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Event {
    pub what: EventKind,
    pub path: String,
}

/// The PID of each live service, by path.
pub type Alive = BTreeMap<String, i32>;

/// The events between two settled states, and the live services before and after.
#[derive(Clone, Debug, Default)]
pub struct Trace {
    pub before: Alive,
    pub events: Vec<Event>,
    pub after: Alive,
}

/// The outcome for a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The same process is running.
    Kept,
    /// A new process is running.
    New,
    /// No process is running.
    Gone,
}

impl Trace {
    pub fn fate(&self, path: &str) -> Fate {
        match (self.before.get(path), self.after.get(path)) {
            (_, None) => Fate::Gone,
            (Some(before), Some(after)) if before == after => Fate::Kept,
            _ => Fate::New,
        }
    }

    pub fn has_started(&self, path: &str) -> bool {
        self.count(EventKind::Start, path) > 0
    }

    /// Returns whether a service was executed, even if it failed at once.
    pub fn has_tried(&self, path: &str) -> bool {
        self.has_started(path) || self.count(EventKind::Refuse, path) > 0
    }

    /// Returns the service whose start has failed, if there is one.
    pub fn failed(&self) -> Option<&str> {
        self.events.iter().find(|event| event.what == EventKind::Refuse).map(|event| &*event.path)
    }

    /// Returns whether `path` started while the latest start of `failed` was a failure.
    pub fn starts_despite(&self, path: &str, failed: &str) -> bool {
        let starts = self
            .events
            .iter()
            .filter(|event| matches!(event.what, EventKind::Start | EventKind::Refuse));
        let starts: Vec<&Event> =
            starts.filter(|event| event.path == path || event.path == failed).collect();
        starts.windows(2).any(|pair| pair[0].what == EventKind::Refuse && pair[1].path == path)
    }

    /// Returns how often an event happened to a service.
    pub fn count(&self, what: EventKind, path: &str) -> usize {
        self.events.iter().filter(|event| event.what == what && event.path == path).count()
    }

    /// Returns the events of these services in order. Consecutive exits have no defined order, so
    /// they are sorted. Stop signals to the services in `unsure` are left out.
    pub fn events_of(&self, paths: &[&str], unsure: &[&str]) -> Vec<Event> {
        let counts =
            |event: &&Event| event.what != EventKind::Term || !unsure.contains(&&*event.path);
        let events = self.events.iter().filter(|event| paths.contains(&&*event.path));
        let mut events: Vec<Event> = events.filter(counts).cloned().collect();
        for ends in events.chunk_by_mut(|a, b| a.what == EventKind::End && b.what == EventKind::End)
        {
            ends.sort();
        }
        events
    }
}

/// Reads a tree's log incrementally.
#[derive(Debug)]
pub struct Reader {
    dir: std::path::PathBuf,
    lines: usize,
    alive: Alive,
}

impl Reader {
    pub fn new(dir: &Path) -> Reader {
        fs::create_dir_all(dir.join("alive")).expect("a directory can be made");
        for shared in [dir, &dir.join("alive")] {
            fs::set_permissions(shared, fs::Permissions::from_mode(0o777))
                .expect("a mode can be set");
        }
        Reader { dir: dir.to_owned(), lines: 0, alive: Alive::new() }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }

    /// Makes the next start of a flaky one-shot fail.
    pub fn reset_flaky(&self) {
        fs::remove_dir(self.dir.join("tried")).ok();
    }

    /// Describes each log file that has lines: its mode, its owner and its different lines.
    pub fn log_files(&self) -> BTreeMap<std::ffi::OsString, String> {
        let describe = |entry: fs::DirEntry| {
            let file = entry.path().join("out.log");
            let (text, about) = (fs::read_to_string(&file).ok()?, fs::metadata(&file).ok()?);
            // A unit's log file also gets the messages of its admission command.
            let lines: BTreeSet<&str> =
                text.lines().filter(|line| line.starts_with("user ")).collect();
            let text = format!("{:o} {}:{} {lines:?}", about.mode(), about.uid(), about.gid());
            (!lines.is_empty()).then(|| (entry.file_name(), text))
        };
        fs::read_dir(self.dir.join("logs"))
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(describe)
            .collect()
    }

    /// Returns the services that were alive at the last settled state.
    pub fn alive(&self) -> &Alive {
        &self.alive
    }

    /// Returns the services whose process has survived since the last settled state, or `None` if
    /// anything has started since.
    pub fn unchanged(&self) -> Option<BTreeSet<String>> {
        let started = self.log().lines().skip(self.lines).any(|line| line.starts_with("start"));
        (!started).then(|| self.living())
    }

    /// Returns the number of events logged so far.
    pub fn length(&self) -> usize {
        self.log().lines().count()
    }

    /// Returns the services whose process is alive now.
    pub fn living(&self) -> BTreeSet<String> {
        let entries = fs::read_dir(self.dir.join("alive")).into_iter().flatten().flatten();
        let held = entries.filter(|entry| {
            let Ok(file) = File::options().read(true).write(true).open(entry.path()) else {
                return false;
            };
            let mut lock = libc::flock {
                l_type: libc::F_WRLCK as i16,
                l_whence: 0,
                l_start: 0,
                l_len: 0,
                l_pid: 0,
            };
            fcntl(&file, FcntlArg::F_OFD_GETLK(&mut lock)).is_ok()
                && lock.l_type != libc::F_UNLCK as i16
        });
        held.map(|entry| path(&entry.file_name().to_string_lossy())).collect()
    }

    /// Returns the events since the last call. The tree must have settled.
    pub fn take(&mut self) -> Trace {
        let before = self.alive.clone();
        let text = self.log();
        let mut events = Vec::new();
        for line in text.lines().skip(self.lines) {
            self.read(line, &mut events);
        }
        self.lines = text.lines().count();
        let living = self.living();
        self.end_all_but(|path| living.contains(path), &mut events);
        Trace { before, events, after: self.alive.clone() }
    }

    fn read(&mut self, line: &str, events: &mut Vec<Event>) {
        let mut words = line.split(' ');
        let kind = words.next().unwrap_or_default();
        let own = path(words.next().unwrap_or_default());
        let pid = words.next().and_then(|pid| pid.parse().ok()).expect("a number in the log");
        let others: BTreeSet<String> = words.map(path).collect();
        let starts = kind == "start";
        self.end_all_but(|path| others.contains(path) || (path == own && !starts), events);
        let what = match kind {
            "start" => EventKind::Start,
            "twice" => EventKind::Twice,
            "refuse" => EventKind::Refuse,
            "term" => EventKind::Term,
            _ => panic!("a line of the log: {line}"),
        };
        if matches!(what, EventKind::Start | EventKind::Twice) {
            self.alive.insert(own.clone(), pid);
        }
        events.push(Event { what, path: own });
    }

    fn end_all_but(&mut self, lives: impl Fn(&str) -> bool, events: &mut Vec<Event>) {
        self.alive.retain(|path, _| {
            let lives = lives(path);
            if !lives {
                events.push(Event { what: EventKind::End, path: path.clone() });
            }
            lives
        });
    }
}

fn path(name: &str) -> String {
    name.replace('!', "/")
}

impl Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = match self.what {
            EventKind::End => "end",
            EventKind::Start => "start",
            EventKind::Twice => "TWICE",
            EventKind::Refuse => "refuse",
            EventKind::Term => "term",
        };
        write!(f, "{word}:{}", self.path.split_once('/').map_or(&*self.path, |(_, below)| below))
    }
}

/// Formats events on one line.
pub fn line(events: &[Event]) -> String {
    events.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}
