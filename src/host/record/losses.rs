//! Reports stored data that is lost for good, and looks for such losses in the history.

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use woodward_model::util::atomic_file::{self, ORDINARY};
use woodward_model::util::sync::Locked;
use woodward_model::util::task::{boxed, spawn_blocking};

use super::events::fact::FactLine;
use super::events::kinds::EventKind;
use super::events::typed::Marks;
use super::events::{history, recent};
use super::{EventCallback, Record};
use crate::os::clock;
use crate::os::process::started_containers::{StartedContainer, StartedContainers};

/// How long a loss stays a problem, in milliseconds. No repair ends it, and monitoring that polls
/// must still see it.
const LOSS_IS_OPEN_FOR: u64 = 600_000;
/// The daemon's other tasks send the last events to its clients within this time.
pub(super) const FOLLOWER_GRACE: Duration = Duration::from_millis(100);
/// The subject of the problem of a history that cannot be written.
pub(super) const HISTORY: &str = "history";
/// The file in the history directory that collects the damaged lines.
const DAMAGED_LINES: &str = "history.damaged";

/// The losses of earlier daemons whose problems were still open: the text and the closing time, by
/// subject.
#[derive(Default)]
pub(super) struct OpenLosses(BTreeMap<String, (String, u64)>);

impl OpenLosses {
    pub(super) fn read(&mut self, event: &FactLine) {
        if !matches!(event.event_kind(), EventKind::NotKept | EventKind::KeptAgain) {
            return;
        }

        let Marks { subject: Some(subject), open_until, .. } = event.marks() else { return };
        match open_until {
            Some(until) => self.0.insert(subject.to_owned(), (event.text.clone(), until)),
            None => self.0.remove(subject),
        };
    }
}

fn loss_event(kind: EventKind, subject: &str, text: String, open_until: Option<u64>) -> FactLine {
    let marks = Marks { subject: Some(subject), open_until, ..Marks::default() };
    FactLine::plain(clock::wall(), 0, "", 0, kind, text).with_part(marks)
}

impl Record {
    /// Opens a problem about damaged or lost `data`, which closes by itself.
    pub fn report_loss(&self, data: &str, text: String) {
        self.open_loss(format!("loss of {data}"), text, LOSS_IS_OPEN_FOR);
    }

    /// Reports the losses of earlier daemons again, because this daemon would find no trace of
    /// them.
    pub(super) fn reopen_losses(&self, losses: OpenLosses) {
        for (subject, (text, until)) in losses.0 {
            // The clock may have been set back.
            let left = until.saturating_sub(clock::wall()).min(LOSS_IS_OPEN_FOR);
            if left > 0 {
                self.open_loss(subject, text, left);
            }
        }
    }

    fn open_loss(&self, subject: String, text: String, millis: u64) {
        self.fact(loss_event(EventKind::NotKept, &subject, text, Some(clock::wall() + millis)));
        self.flush_events();

        let reported = self.0.storage_problems.locked().get(&subject).cloned();
        let record = Arc::downgrade(&self.0);
        let Some(runtime) = &self.0.runtime else { return };
        runtime.spawn(boxed(async move {
            tokio::time::sleep(Duration::from_millis(millis)).await;
            let Some(record) = record.upgrade().map(Record) else { return };

            // A later loss has a timer of its own.
            if record.0.storage_problems.locked().get(&subject) == reported.as_ref() {
                let text = format!("no further {subject} was found");
                record.fact(loss_event(EventKind::KeptAgain, &subject, text, None));
                record.flush_events();
            }
        }));
    }

    /// Reports that woodward exits although `subject` is not stored. `woodward shutdown` prints
    /// this event.
    pub fn report_unwritten_at_exit(&self, subject: &str, text: &str) {
        self.record_at_exit(EventKind::NotKept, Some(subject), text);
    }

    /// Like [`Record::report_unwritten_at_exit`], for the history.
    pub fn report_unwritten_history(&self) {
        let Some(problem) = self.0.storage_problems.locked().get(HISTORY).cloned() else { return };
        self.record_at_exit(
            EventKind::HistoryLost,
            None,
            &format!("{problem}, and a reboot discards them"),
        );
    }

    /// Gives a client of `woodward shutdown` the time to receive the reports of unwritten data.
    pub async fn let_followers_catch_up(&self) {
        let has_reports = !self.0.storage_problems.locked().is_empty();
        if has_reports && self.0.facts.receiver_count() > 0 {
            tokio::time::sleep(FOLLOWER_GRACE).await;
        }
    }

    /// Returns the Docker containers that have started from this run state.
    pub fn started_containers(&self) -> StartedContainers {
        StartedContainers::in_run_state(&self.0.places.run)
    }

    /// Reports the Docker containers that may outlive woodward, which makes `woodward shutdown`
    /// fail.
    pub async fn report_containers_at_exit(&self, containers: &[StartedContainer]) {
        if containers.is_empty() {
            return;
        }

        for container in containers {
            let marks = Marks { container: Some(&container.name), ..Marks::default() };
            let kind = EventKind::HookFailed;
            self.fact(
                FactLine::plain(clock::wall(), 0, "", 0, kind, container.describe())
                    .with_part(marks),
            );
        }
        self.flush_events();
        tokio::time::sleep(FOLLOWER_GRACE).await;
    }

    fn record_at_exit(&self, kind: EventKind, subject: Option<&str>, text: &str) {
        let text = format!("exiting with unwritten data: {text}");
        let marks = Marks { subject, at_exit: true, ..Marks::default() };
        self.fact(FactLine::plain(clock::wall(), 0, "", 0, kind, text).with_part(marks));
        self.flush_events();
    }

    /// Repairs the history if it has been deleted or replaced. Otherwise the next event would.
    pub fn check_history_path(&self) {
        self.0.sinks.check_history();
    }

    /// Lets an operator delete the history without a report, because woodward is shutting down.
    pub(super) fn release_history(&self) {
        // The marker is missing if nothing was ever stored.
        let _ = fs::remove_file(recent::history_marker(&self.0.places.run));
    }

    /// Waits until the history lacks events that it had, or should have had, at the last call.
    pub async fn wait_for_history_gap(&self) {
        self.0.history_gap.notified().await;
    }

    /// Reports the lines of the history that are damaged, unless an earlier daemon has reported
    /// them.
    pub async fn check_history(self) {
        let Some(directory) = self.history_directory() else { return };
        // The first event of this daemon completes a last line that was cut off.
        self.0.sinks.history_flushed().await;

        let file = history::history_file(&directory);
        let Ok(Ok((count, kept))) = spawn_blocking(move || collect_damaged_lines(&directory)).await
        else {
            return;
        };
        if count > 0 {
            let lines = if count == 1 { "line is" } else { "lines are" };
            let kept =
                kept.map(|it| format!("; a copy is kept in {}", it.display())).unwrap_or_default();
            let text = format!(
                "cannot read all of the history {}: {count} {lines} damaged, so events are missing from incidents and availability{kept}",
                file.display()
            );
            self.report_loss("the history", text);
        }
    }
}

impl EventCallback {
    /// See [`Record::report_loss`].
    pub(super) fn report_loss(&self, data: &str, text: String) {
        if let Some(record) = self.0.get().and_then(Weak::upgrade) {
            Record(record).report_loss(data, text);
        }
    }

    /// Reports that the service at `path` has begun to lose output, because `file` cannot be
    /// written.
    pub(super) fn report_dropped_output(&self, file: String, path: &str, error: &str) {
        let text = format!("cannot write {file}: {error}; its lines are dropped and counted");
        self.note_about(file, path, EventKind::OutputLost, text);
    }

    /// Ends the problem of [`EventCallback::report_dropped_output`].
    pub(super) fn report_restored_output(&self, file: String, path: &str, dropped: u64) {
        let text = format!("writing {file} again; {dropped} lines were dropped");
        self.note_about(file, path, EventKind::OutputBack, text);
    }

    /// Reports that the history's queue overflows. The `count` of lost events is known once that is
    /// over.
    pub(super) fn report_overflow(&self, count: Option<u64>) {
        let count = count.map(|count| format!("{count} ")).unwrap_or_default();
        let text = format!(
            "cannot write the history fast enough: its queue (the setting memory_queue) has overflowed, so {count}events are missing from incidents and availability"
        );
        self.report_loss("new events", text);
    }

    /// Wakes [`Record::wait_for_history_gap`].
    pub(super) fn history_has_gap(&self) {
        if let Some(record) = self.0.get().and_then(Weak::upgrade) {
            record.history_gap.notify_one();
        }
    }
}

/// Adds the damaged lines of a history to [`DAMAGED_LINES`]. Returns how many of them were new, and
/// that file if it has them now. The history itself is not changed, because its readers skip such
/// lines. Only the newest file is read, which a crash or a full disk can have damaged, so that a
/// long history slows no start.
fn collect_damaged_lines(directory: &Path) -> io::Result<(usize, Option<PathBuf>)> {
    let aside = directory.join(DAMAGED_LINES);
    let earlier = fs::read(&aside).unwrap_or_default();
    let known: HashSet<&[u8]> = earlier.split(|byte| *byte == b'\n').collect();

    // A device or a pipe in the history's place may never end.
    let file = history::history_file(directory);
    if !fs::metadata(&file)?.is_file() {
        return Ok((0, None));
    }

    let mut count = 0;
    let mut found = Vec::new();
    let mut line = Vec::new();
    let mut reader = BufReader::new(fs::File::open(&file)?);
    while reader.read_until(b'\n', &mut line)? > 0 {
        // A line without an end is being written.
        let is_new = |text: &[u8]| {
            !text.is_empty() && history::verified(text).is_none() && !known.contains(text)
        };
        if line.strip_suffix(b"\n").is_some_and(is_new) {
            count += 1;
            found.extend_from_slice(&line);
        }
        line.clear();
    }

    let is_kept = count > 0
        && atomic_file::replace(&aside, [&earlier[..], &found].concat(), ORDINARY).is_ok();
    Ok((count, is_kept.then_some(aside)))
}
