//! Reads from the daemon's events what the conditions do not show: counts, slow crash loops and write failures.

use std::collections::{BTreeMap, BTreeSet};

use super::tracker::{Survey, Tracker};
use crate::record::condition::{CRASH_LOOP, Fault, tree_failure_cause};
use crate::record::fact::FactLine;
use crate::record::kinds::FactKind;

#[derive(Default)]
pub(super) struct EventReader {
    last_seq: u64,
    /// How the current run of a service has failed.
    failed: BTreeMap<String, String>,
    /// The services with a `parked` event. A temporary service that has failed has the same state, but no such event.
    parked: BTreeSet<String>,
    /// The trees that have given up.
    ended: BTreeMap<String, Fault>,
    /// What cannot be written, by the kind of event and its subject.
    unwritable: BTreeMap<(String, String), String>,
}

impl EventReader {
    /// Reads an event, unless it was read before.
    pub(super) fn read(&mut self, fact: &FactLine, now: u64, tracker: &mut Tracker) {
        if fact.seq <= self.last_seq {
            return;
        }
        self.last_seq = fact.seq;
        let path = &fact.path;
        let warning = |kind: &str, cause: String| Fault::new(path, kind, false, cause);
        match fact.kind() {
            FactKind::DaemonStarted => {
                self.ended.clear();
                self.unwritable.clear();
            }
            FactKind::Starting => {
                self.failed.remove(path);
                self.parked.remove(path);
                self.ended.remove(path);
            }
            FactKind::Parked => drop(self.parked.insert(path.clone())),
            FactKind::Ended if is_orderly(fact) => {}
            FactKind::Ended | FactKind::StartFailed | FactKind::Sick if !self.failed.contains_key(path) => {
                self.failed.insert(path.clone(), fact.outcome().to_owned());
                tracker.note_failure(now, path);
            }
            // The period is 0 after a run of `min_uptime`. Other uncounted restarts are requested or are those of an external child.
            FactKind::Restart if fact.number("count") != Some(0) || fact.number("period") == Some(0) => {
                if let Some(how) = self.failed.get(path) {
                    tracker.note_crash(now, warning(CRASH_LOOP, format!("It restarts often: {how}.")));
                }
            }
            FactKind::TreeEnded => {
                let fault = |cause| Fault::new(path, "tree_ended", true, format!("It gave up: {cause}."));
                self.ended.extend(tree_failure_cause(fact).map(|cause| (path.clone(), fault(cause))));
            }
            FactKind::JobMissed => tracker.note_event(now, warning(&fact.kind, format!("It {}.", fact.text))),
            FactKind::OutOfMemory => {
                tracker.note_event(now, warning(&fact.kind, format!("It was {}.", fact.text)));
            }
            FactKind::HistoryLost | FactKind::JournalLost | FactKind::OutputLost | FactKind::NotKept => {
                self.unwritable.insert((fact.kind.clone(), subject(fact).to_owned()), fact.text.clone());
            }
            FactKind::HistoryBack | FactKind::JournalBack | FactKind::OutputBack | FactKind::KeptAgain => {
                let kind = fact.kind.replace("_back", "_lost").replace("kept_again", "not_kept");
                self.unwritable.remove(&(kind, subject(fact).to_owned()));
            }
            _ => {}
        }
    }

    /// Returns whether anything is noted about a path.
    pub(super) fn knows(&self, path: &str) -> bool {
        self.failed.contains_key(path) || self.parked.contains(path) || self.ended.contains_key(path)
    }

    /// Drops the notes about removed paths, which no later start would clear.
    pub(super) fn retain(&mut self, exists: impl Fn(&str) -> bool) {
        self.failed.retain(|path, _| exists(path));
        self.parked.retain(|path| exists(path));
        self.ended.retain(|path, _| exists(path));
    }

    /// Adds what the events have shown to a survey.
    pub(super) fn complete(&self, survey: &mut Survey, is_last: bool) {
        for fault in &mut survey.faults {
            if fault.kind == "parked" && !self.parked.contains(&fault.path) {
                FactKind::Ended.name().clone_into(&mut fault.kind);
            }
        }
        // An exiting daemon may not have published the end of its last tree.
        for ended in self.ended.values().filter(|_| is_last) {
            if !survey.faults.iter().any(|fault| fault.path == ended.path && fault.is_failure) {
                survey.faults.push(ended.clone());
            }
        }
        let unwritable = self.unwritable.iter();
        survey.faults.extend(unwritable.map(|((kind, _), text)| Fault::new("", kind, false, text.clone())));
    }
}

/// Returns whether a process has exited successfully, or because it was stopped on request.
fn is_orderly(end: &FactLine) -> bool {
    let reason = end.word("reason");
    !matches!(reason, Some("sick" | "not_ready"))
        && (end.flag("asked") || reason == Some("normal") || end.number("exit_code") == Some(0))
}

/// Returns what a write failure or its end is about. Services may share a log file, so the path does not identify it.
fn subject(fact: &FactLine) -> &str {
    let between = |start, end| Some(fact.text.strip_prefix(start)?.split_once(end)?.0);
    match fact.kind() {
        FactKind::OutputLost => between("cannot write ", ": "),
        FactKind::OutputBack => between("writing ", " again; "),
        _ => fact.word("subject"),
    }
    .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_about_a_removed_service_are_dropped() {
        let (mut reader, mut tracker) = (EventReader::default(), Tracker::default());
        for path in ["t/gone", "t/kept"] {
            for kind in [FactKind::StartFailed, FactKind::Parked] {
                let mut fact = FactLine::note(0, 0, path, 1, kind.name(), String::new());
                fact.seq = reader.last_seq + 1;
                reader.read(&fact, 0, &mut tracker);
            }
            assert!(reader.knows(path));
        }
        reader.retain(|path| path == "t/kept");
        assert!(!reader.knows("t/gone"));
        assert!(reader.failed.contains_key("t/kept") && reader.parked.contains("t/kept"));
    }
}
