//! What the next daemon of this node must know to go on with what runs: `cluster.json` in the run state.
//!
//! It counts for the keeper that wrote it alone, and only while that keeper holds a deadline for the same term. The
//! deadline itself is not in it: the keeper has it.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use woodward_engine::Time;
use woodward_engine::cluster::config::Held;
use woodward_engine::cluster::register::{Owner, Why};
use woodward_engine::cluster::{Epoch, Saved, Term, Timing, Value};

use crate::os::{clock, lease};
use crate::store::codec::{self, Prefix};

/// The file, and what stands in it.
pub(super) struct SavedFile {
    path: PathBuf,
    written: Option<Words>,
    /// It could not be written the last time: there is none now.
    lost: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Words {
    /// The keeper, and when it was started.
    keeper: (i32, u64),
    /// Of which boot.
    #[serde(default)]
    boot: String,
    term: u64,
    revision: u64,
    seen: u64,
    groups: Vec<HeldWords>,
    /// `beat`, `hold` and `wait` as they are in effect. Older releases do not write them.
    #[serde(default)]
    timing: Option<[Duration; 3]>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct HeldWords {
    group: String,
    epoch: u64,
    up: bool,
    /// Why it is being brought down, as an owner key has it.
    stopping: Option<String>,
}

impl SavedFile {
    pub(super) fn new(path: PathBuf) -> SavedFile {
        SavedFile { path, written: None, lost: false }
    }

    /// What an earlier daemon of this keeper wrote. The deadline has yet to be asked for.
    pub(super) fn read(&self, keeper: i32) -> Option<Saved> {
        let Words { keeper: writer, term, revision, seen, groups, .. } = self.words()?;
        (writer == name_of(keeper)).then(|| Saved {
            term: Term(term),
            revision,
            deadline: Time::default(),
            seen,
            groups: groups.into_iter().map(held).collect(),
        })
    }

    /// Returns the timing that was in effect for the earlier daemon, if it recorded one.
    pub(super) fn timing(&self) -> Option<Timing> {
        self.words()?.timing.map(|[beat, hold, wait]| Timing { beat, hold, wait })
    }

    /// The term of the last keeper on this host since it was booted. What that one ran is ended before anything begins.
    pub(super) fn own(&self) -> Term {
        let words = self.words().filter(|words| !words.boot.is_empty() && words.boot == boot());
        words.map(|words| Term(words.term)).unwrap_or_default()
    }

    fn words(&self) -> Option<Words> {
        serde_json::from_slice(&fs::read(&self.path).ok()?).ok()
    }

    /// Writes it if it says something else than before; true: that could not be done the last time. An error is told once.
    pub(super) fn write(&mut self, keeper: i32, saved: Option<Saved>, timing: Timing) -> io::Result<bool> {
        let words = saved.map(|saved| Words {
            keeper: name_of(keeper),
            boot: boot(),
            term: saved.term.0,
            revision: saved.revision,
            seen: saved.seen,
            groups: saved.groups.into_iter().map(held_words).collect(),
            timing: Some([timing.beat, timing.hold, timing.wait]),
        });
        if words == self.written && !self.lost {
            return Ok(false);
        }
        let put = self.put(words.as_ref()).or_else(|_| {
            // By what stands there the next daemon would run again what others have by now; without it, it joins anew. On a full
            // disk that makes the room.
            let _ = fs::remove_file(&self.path);
            self.put(words.as_ref())
        });
        let was_lost = std::mem::replace(&mut self.lost, put.is_err());
        match put {
            Ok(()) => {
                self.written = words;
                Ok(was_lost)
            }
            Err(_) if was_lost => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn put(&self, words: Option<&Words>) -> io::Result<()> {
        let Some(words) = words else {
            return match fs::remove_file(&self.path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            };
        };
        let new = self.path.with_extension("new");
        fs::write(&new, serde_json::to_vec(words)?)?;
        fs::rename(&new, &self.path)
    }
}

fn held_words(held: Held) -> HeldWords {
    let owner = |why| Owner { node: None, from: None, why, by: "".into(), since: 0 };
    HeldWords {
        group: held.group.to_string(),
        epoch: held.epoch.0,
        up: held.up,
        stopping: held.stopping.map(|why| codec::value(&Value::Owner(owner(why)))),
    }
}

fn held(words: HeldWords) -> Held {
    let why = |text: String| match Prefix::of("x").read(b"/woodward/x/group/x/owner", text.as_bytes()) {
        Ok((_, Value::Owner(owner))) => owner.why,
        // It was to go, whatever for.
        _ => Why::Left,
    };
    Held {
        group: words.group.into(),
        epoch: Epoch(words.epoch),
        up: words.up,
        stopping: words.stopping.map(why),
    }
}

/// What was saved, if the keeper holds a deadline for that term which is still to come.
pub(super) fn still_standing(saved: Saved, found: Option<&lease::Held>) -> Option<Saved> {
    let found = found.filter(|found| found.term == saved.term && found.fired.is_none())?;
    let deadline = found.deadline.filter(|deadline| *deadline > clock::lasting())?;
    Some(Saved { deadline, ..saved })
}

/// Returns a timing that is safe to resume with when the earlier daemon did not record its own. That daemon may have accepted
/// `wanted` without using it, but its `hold` was at least the time that is `left` of the lease.
pub(super) fn cautious_timing(wanted: Timing, left: Duration) -> Timing {
    if left >= wanted.hold {
        return wanted;
    }
    let hold = left.max(Duration::from_millis(30));
    Timing { beat: wanted.beat.min(hold / 3), hold, ..wanted }
}

fn boot() -> String {
    clock::boot().unwrap_or_default()
}

/// A process, told apart from any other of this boot.
fn name_of(pid: i32) -> (i32, u64) {
    (pid, clock::started(pid))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_written_is_told_once_and_nothing_older_counts_instead() {
        let dir = tempfile::tempdir().expect("a directory");
        let keeper = i32::try_from(std::process::id()).expect("a process id");
        let mut file = SavedFile::new(dir.path().join("cluster.json"));
        let of = |groups| Saved { term: Term(3), revision: 5, deadline: Time::default(), seen: 7, groups };
        let held = Held { group: "acs".into(), epoch: Epoch(7), up: true, stopping: None };
        let (before, after) = (of(vec![held]), of(Vec::new()));
        assert!(matches!(file.write(keeper, Some(before.clone()), Timing::CALM), Ok(false)));
        assert_eq!((file.read(keeper), file.timing()), (Some(before), Some(Timing::CALM)));
        // As on a full disk.
        let new = dir.path().join("cluster.new");
        fs::create_dir(&new).expect("it is in the way");
        assert!(file.write(keeper, Some(after.clone()), Timing::CALM).is_err());
        assert_eq!(file.read(keeper), None, "the group has been given away");
        assert!(matches!(file.write(keeper, Some(after.clone()), Timing::CALM), Ok(false)), "it was told");
        fs::remove_dir(&new).expect("there is room again");
        assert!(matches!(file.write(keeper, Some(after.clone()), Timing::CALM), Ok(true)));
        assert_eq!(file.read(keeper), Some(after));
    }
}
