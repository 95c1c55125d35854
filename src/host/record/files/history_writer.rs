//! The thread that writes the history.
//!
//! An open descriptor does not show that the history is still in its place: a disk may have been
//! mounted on the state directory, or a backup unpacked into it. The thread therefore looks at the
//! path before each append. If the file there is not as the last append has left it, the thread
//! adds the events that it lacks from the run state, and reports those that remain missing.

use std::collections::HashSet;
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, io};

use woodward_model::util::mounts;

use super::history_file::HistoryFile;
use super::loss_tracking::RETRY_EVERY;
use super::rotate::{FileEnd, RotatingFile};
use crate::os::clock;
use crate::record::EventCallback;
use crate::record::destinations::sink_thread::JobHandler;
use crate::record::events::history;
use crate::record::events::history_tail::{self, Mark};
use crate::record::events::recent::{self, InheritedEvent, history_marker};

/// A job for the history's thread.
#[derive(Debug)]
pub(in crate::record) enum Job {
    /// Appends encoded events.
    Events(Vec<u8>),
    /// Appends those events of earlier daemons, given oldest first, that the history lacks. It is
    /// the first job.
    CatchUp(Vec<InheritedEvent>),
    /// Checks whether the history is still in its place.
    Check,
}

/// The state of the history's thread.
pub(in crate::record) struct HistoryWriter {
    history: HistoryFile,
    directory: PathBuf,
    run: PathBuf,
    /// The mount point of the history's file system when this daemon started.
    mount_point: Option<PathBuf>,
    /// The time of the history's last event that is older than all events of the run state.
    earlier_until: Option<u64>,
    /// The [`history_marker`], until it has been written.
    marker: Option<PathBuf>,
    /// Whether the history lacks events that it had, and that has yet to be reported.
    has_lost_events: bool,
    /// Whether events were written since the last sync.
    is_dirty: bool,
    /// The number of events that the queue has refused since it was last empty.
    refused: Arc<AtomicU64>,
    last_attempt: Duration,
    callback: EventCallback,
}

impl HistoryWriter {
    /// Creates the writer, with a backlog of at most `max_backlog` bytes.
    pub(in crate::record) fn new(
        file: RotatingFile,
        run: &Path,
        max_backlog: usize,
        refused: Arc<AtomicU64>,
        callback: EventCallback,
    ) -> HistoryWriter {
        HistoryWriter {
            directory: file.path().parent().map(Path::to_owned).unwrap_or_default(),
            history: HistoryFile::new(file, max_backlog),
            run: run.to_owned(),
            mount_point: None,
            earlier_until: None,
            marker: Some(history_marker(run)),
            has_lost_events: false,
            is_dirty: false,
            refused,
            last_attempt: clock::precise(),
            callback,
        }
    }

    fn catch_up(&mut self, inherited: &[InheritedEvent]) {
        self.mount_point = mount_point_of(&self.directory);
        self.earlier_until = last_time_before(&self.directory, inherited);

        let last = last_mark(&self.directory);
        let was_deleted = last.is_none() && self.has_lost_its_contents();
        self.append(encode(lacking(last, inherited)));

        // The next job reports the loss. A report before this daemon's first event would count as
        // an earlier daemon's.
        self.has_lost_events = was_deleted;
    }

    /// Returns whether the history is missing or empty although an earlier daemon of this run has
    /// written to it.
    fn has_lost_its_contents(&self) -> bool {
        let file = self.history.file.path();
        let named = self.marker.as_ref().and_then(|marker| fs::read(marker).ok());
        if named.as_deref() != Some(file.as_os_str().as_bytes()) {
            return false;
        }

        match fs::metadata(file) {
            Ok(found) => found.is_file() && found.len() == 0,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    /// Appends `lines` to the file that is at the history's path now.
    fn write_events(&mut self, lines: Vec<u8>) {
        self.check_path();
        self.append(lines);
        self.report_missing_events();
    }

    /// Restores the history if the file at its path has lost the last event that was written.
    fn check_path(&mut self) {
        let Some(end) = self.history.end else { return };
        let Ok(found) = FileEnd::at(self.history.file.path()) else {
            // A disk that fails may still have every event, so a restore would duplicate them.
            self.history.file.close_if_deleted();
            return;
        };
        if found == Some(end) || self.is_unmounted() {
            return;
        }

        self.history.file.close();
        self.history.end = found;
        // Nothing is lost if the file was copied or rotated, or if another daemon appends to it.
        if let Some(written) = self.history.last_written
            && !has_event(&self.directory, written)
        {
            self.restore(written, end);
        }
    }

    /// Returns whether the history's file system has been unmounted lazily. The descriptor still
    /// leads to that disk, so the events are there when it returns. `runtime/durable` reports the
    /// missing mount.
    fn is_unmounted(&self) -> bool {
        let (Some(point), Ok(table)) = (&self.mount_point, mounts::read()) else { return false };

        // The root of a chroot need not be a mount point.
        point.parent().is_some() && !table.iter().any(|mount| mount.point == *point)
    }

    /// Gives the file that has taken the history's place the events that it lacks, up to
    /// `written`. `old_end` describes the file that was written so far.
    fn restore(&mut self, written: Mark, old_end: FileEnd) {
        self.history.end = None;

        // Later events are in the backlog or in the queue.
        let mut recent = recent::inherited(&self.run);
        recent.retain(|event| event.seq <= written.seq);

        let last = last_mark(&self.directory);
        let restored = lacking(last, &recent);
        let is_complete = self.last_seq_in(last, &recent).map(|seq| seq + restored.len() as u64)
            == Some(written.seq);

        self.history.backlog.splice(..0, encode(restored));
        self.append(Vec::new());

        // A deletion is reported even if it could be undone, because it should not have happened.
        let is_same_disk = self.history.end.is_none_or(|end| end.device == old_end.device);
        let was_deleted = last.is_none() && is_same_disk;
        self.has_lost_events |= was_deleted || !is_complete;
    }

    /// Returns the sequence number up to which a history that ends with `last` has the events of
    /// the run state. Returns `None` if it lacks events that are older than the run state.
    fn last_seq_in(&self, last: Option<Mark>, recent: &[InheritedEvent]) -> Option<u64> {
        if let Some(last) = last
            && recent.iter().any(|event| event.mark() == last)
        {
            return Some(last.seq);
        }

        let has_earlier_events = last.map(|last| last.at) >= self.earlier_until;
        has_earlier_events.then_some(0)
    }

    fn append(&mut self, lines: Vec<u8>) {
        if lines.is_empty() && self.history.backlog.is_empty() {
            return;
        }

        self.is_dirty = true;
        self.last_attempt = clock::precise();
        if let Some((kind, text)) = self.history.append(lines) {
            self.callback.note("", kind, text);
        }
        if std::mem::take(&mut self.history.file.was_rotated) {
            self.callback.history_has_gap();
        }

        if !self.history.is_failing
            && let Some(marker) = self.marker.take()
        {
            // Without the marker, the next daemon only fails to notice a deletion.
            let _ = fs::write(marker, self.history.file.path().as_os_str().as_bytes());
        }
    }

    fn report_missing_events(&mut self) {
        if std::mem::take(&mut self.has_lost_events) {
            let text = format!(
                "the history {} was deleted or replaced, and only recent events could be restored; others may be missing from incidents and availability",
                self.history.file.path().display()
            );
            self.callback.report_loss("the history", text);
            self.callback.history_has_gap();
        }
    }
}

impl JobHandler for HistoryWriter {
    type Job = Job;

    fn handle(&mut self, job: Job) {
        match job {
            Job::Events(lines) => self.write_events(lines),
            Job::CatchUp(inherited) => self.catch_up(&inherited),
            Job::Check => self.write_events(Vec::new()),
        }
    }

    fn may_pause_after(job: &Job) -> bool {
        matches!(job, Job::Events(_))
    }

    fn idle_interval(&self) -> Option<Duration> {
        self.history.is_failing.then_some(RETRY_EVERY)
    }

    fn on_idle(&mut self) {
        if self.history.is_failing && clock::precise() >= self.last_attempt + RETRY_EVERY {
            self.write_events(Vec::new());
        }

        if std::mem::take(&mut self.is_dirty) {
            // If the disk has a problem, the next append reports it.
            let _ = self.history.file.sync();
        }

        let refused = self.refused.swap(0, Ordering::Relaxed);
        if refused > 0 {
            self.callback.report_overflow(Some(refused));
            self.callback.history_has_gap();
        }
    }
}

fn mount_point_of(directory: &Path) -> Option<PathBuf> {
    let directory = directory.canonicalize().ok()?;
    Some(mounts::mount_point(&mounts::read().ok()?, &directory).to_owned())
}

fn last_mark(directory: &Path) -> Option<Mark> {
    history::last_event(directory).map(|event| Mark { seq: event.seq, at: event.at })
}

fn has_event(directory: &Path, wanted: Mark) -> bool {
    let Ok(files) = history_tail::open(Some(directory)) else { return false };
    let search = history_tail::backwards(&files, &mut |mark, _| {
        if mark == wanted { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    search.is_ok_and(|flow| flow.is_break())
}

/// Returns the time of the last event of a history that is not among the `recent` ones.
fn last_time_before(directory: &Path, recent: &[InheritedEvent]) -> Option<u64> {
    let recent: HashSet<Mark> = recent.iter().map(InheritedEvent::mark).collect();
    let files = history_tail::open(Some(directory)).ok()?;

    let mut found = None;
    let _ = history_tail::backwards(&files, &mut |mark, _| {
        if recent.contains(&mark) {
            return ControlFlow::Continue(());
        }
        found = Some(mark.at);
        ControlFlow::Break(())
    });
    found
}

/// Returns the `recent` events that are not in a history that ends with `last`.
fn lacking(last: Option<Mark>, recent: &[InheritedEvent]) -> &[InheritedEvent] {
    let marks: Vec<Mark> = recent.iter().map(InheritedEvent::mark).collect();
    &recent[history::count_already_written(last, &marks)..]
}

fn encode(events: &[InheritedEvent]) -> Vec<u8> {
    let mut lines = Vec::new();
    for event in events {
        history::encode_json(&event.json, &mut lines);
    }
    lines
}
