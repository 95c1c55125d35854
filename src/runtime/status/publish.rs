//! Publishes the engine's rows as the view that clients read.
//!
//! Rows are stored in chunks of 64, which successive views share, so a change copies only its own
//! chunk. The layout is rebuilt only when a child is added or removed, and unchanged rows are
//! reused even then.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use woodward_engine::{Engine, PathId, Time, view};
use woodward_host::os::clock;
use woodward_model::util::hash::FastMap;
use woodward_model::util::sort::StableSort;
use woodward_model::util::values::timestamps::Timestamp;

use super::compact_view::{CompactRow, CompactView, ROWS_PER_CHUNK};
use crate::plans::path_index::PathIndex;
use crate::recovery::boot::InvalidTree;

/// The smallest change of the wall clock, in milliseconds, that counts as a jump.
pub(crate) const MIN_CLOCK_JUMP: u64 = 1000;
/// How often per restart period a row's count of recent restarts is refreshed.
const REFRESHES_PER_PERIOD: u32 = 10;

/// Lets other tasks wait for the next view.
#[derive(Default)]
pub(crate) struct Publication {
    /// Notified each time a view is published.
    next: Notify,
    /// Whether events have been recorded that the view does not reflect yet.
    behind: AtomicBool,
    /// Whether the daemon stops its trees in order to exit.
    pub(crate) is_shutting_down: AtomicBool,
}

impl Publication {
    /// Resolves when the next view is published.
    pub(crate) fn next(&self) -> Notified<'_> {
        self.next.notified()
    }

    /// Returns whether a deferred view is about to be published.
    pub(crate) fn is_behind(&self) -> bool {
        self.behind.load(Ordering::Relaxed)
    }
}

/// Keeps the published view in step with the engine.
pub(crate) struct Publisher {
    view: Arc<ArcSwap<CompactView>>,
    publication: Arc<Publication>,
    chunks: Vec<Arc<Vec<CompactRow>>>,
    /// The index of each path's row.
    positions: FastMap<PathId, usize>,
    /// The index of the paths, which all views share until a child is added or removed.
    index: Arc<PathIndex>,
    version: u64,
    started: Timestamp,
    /// The wall clock minus the monotonic clock when the rows' timestamps were computed, in
    /// milliseconds.
    clock_offset: Arc<AtomicI64>,
    /// The new offset after a clock jump, until the rows have been published again.
    pending_offset: Option<i64>,
    changed: Vec<PathId>,
    /// Whether the order of the rows may have changed although their paths have not.
    is_reordered: bool,
    /// How many invalid trees the view has. They follow the rows of the engine, and only become
    /// fewer.
    invalid_trees: usize,
    /// The engine's changes that [`Publisher::take_engine_changes`] has not returned yet.
    uncollected: Vec<PathId>,
    /// The changes that it returned last.
    collected: Vec<PathId>,
    /// The rows whose count of recent restarts decreases over time without any event.
    decaying: HashSet<PathId>,
    /// When to refresh the rows in `decaying`.
    refresh_at: Option<Time>,
}

impl Publisher {
    /// Creates a publisher with no rows. `started` is when the daemon started.
    pub(crate) fn new(
        view: Arc<ArcSwap<CompactView>>,
        publication: Arc<Publication>,
        started: Timestamp,
        clock_offset: Arc<AtomicI64>,
    ) -> Publisher {
        Publisher {
            view,
            publication,
            chunks: Vec::new(),
            positions: FastMap::default(),
            index: Arc::default(),
            version: 0,
            started,
            clock_offset,
            pending_offset: None,
            changed: Vec::new(),
            is_reordered: false,
            invalid_trees: 0,
            uncollected: Vec::new(),
            collected: Vec::new(),
            decaying: HashSet::new(),
            refresh_at: None,
        }
    }

    /// Resets the publisher for a new engine. The current view stays published, and version numbers
    /// continue.
    pub(crate) fn reset(&mut self) {
        let view = self.view.clone();
        let published = self.publication.clone();
        let started = self.started;
        let ahead = self.clock_offset.clone();
        *self =
            Publisher { version: self.version, ..Publisher::new(view, published, started, ahead) };
    }

    /// Returns by how many milliseconds the wall clock has jumped forward since the last call, if
    /// it has jumped. All rows are then marked as changed.
    pub(crate) fn detect_clock_jump(&mut self) -> Option<i64> {
        let now = clock::ahead();
        let by =
            now - self.pending_offset.unwrap_or_else(|| self.clock_offset.load(Ordering::Relaxed));
        if by.unsigned_abs() < MIN_CLOCK_JUMP {
            return None;
        }
        self.changed.extend(self.positions.keys());
        self.pending_offset = Some(now);
        Some(by)
    }

    /// Returns when a row must be refreshed even if nothing happens.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.refresh_at
    }

    /// Marks a row as changed by something outside the engine.
    pub(crate) fn touch(&mut self, path: Option<PathId>) {
        self.changed.extend(path);
    }

    /// Makes the next view follow the engine's order, because a path may now belong to another
    /// child.
    pub(crate) fn reorder(&mut self) {
        self.is_reordered = true;
    }

    /// Marks rows as changed by the engine.
    pub(crate) fn add_engine_changes(&mut self, changed: &[PathId]) {
        self.changed.extend(changed);
        self.uncollected.extend(changed);
    }

    /// Returns the paths that the engine has changed since the last call.
    pub(crate) fn take_engine_changes(&mut self, engine: &mut Engine) -> &[PathId] {
        self.collected.clear();
        std::mem::swap(&mut self.collected, &mut self.uncollected);
        let known = self.collected.len();
        engine.take_changed(&mut self.collected);
        self.changed.extend(&self.collected[known..]);
        &self.collected
    }

    /// Returns whether there are unpublished changes.
    pub(crate) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Announces that all further views show a shutdown.
    pub(crate) fn announce_shutdown(&self) {
        self.publication.is_shutting_down.store(true, Ordering::Relaxed);
    }

    /// Announces that the next view is deferred briefly.
    pub(crate) fn defer(&self) {
        self.publication.behind.store(true, Ordering::Relaxed);
    }

    /// Publishes a new view if anything has changed. `print` builds a row, and `gone` is called for
    /// each path that no longer exists.
    pub(crate) fn publish(
        &mut self,
        engine: &mut Engine,
        invalid: &[InvalidTree],
        print: impl Fn(&Engine, &view::Row) -> CompactRow,
        mut gone: impl FnMut(&str),
    ) {
        let now = clock::now();
        if self.refresh_at.is_some_and(|at| at <= now) {
            self.refresh_at = None;
            self.changed.extend(self.decaying.drain());
        }

        self.take_engine_changes(engine);
        let mut moved = std::mem::replace(&mut self.invalid_trees, invalid.len()) != invalid.len();
        moved |= std::mem::take(&mut self.is_reordered);
        if self.changed.is_empty() && !moved {
            return;
        }

        let mut changed = std::mem::take(&mut self.changed);
        changed.stable_sort();
        changed.dedup();
        for id in changed.drain(..) {
            let row = engine.row(id).map(|row| print(engine, &row));
            if let Some(limit) =
                row.as_ref().and_then(CompactRow::limit).filter(|limit| limit.used > 0)
            {
                self.decaying.insert(id);
                let again = now
                    + Duration::from_secs(limit.period.into()) / REFRESHES_PER_PERIOD
                    + Duration::from_secs(1);
                self.refresh_at = Some(self.refresh_at.map_or(again, |at| at.min(again)));
            }

            let Some(&at) = self.positions.get(&id) else {
                moved |= row.is_some();
                continue;
            };
            let old =
                &mut Arc::make_mut(&mut self.chunks[at / ROWS_PER_CHUNK])[at % ROWS_PER_CHUNK];
            let same = row.as_ref().is_some_and(|row| row.path() == old.path());
            if !same {
                // The child was removed, or its ID has been reused for another child.
                moved = true;
                gone(old.path());
            }
            if let Some(row) = row {
                *old = row;
            }
        }
        self.changed = changed;

        if moved {
            self.lay_out(engine, invalid, print);
        }

        self.version += 1;
        let version = self.version;
        let started = self.started;
        let chunks = self.chunks.clone();
        self.view.store(Arc::new(CompactView::new(
            version,
            Some(started),
            chunks,
            self.index.clone(),
        )));
        self.publication.behind.store(false, Ordering::Relaxed);
        self.publication.next.notify_waiters();
        if let Some(ahead) = self.pending_offset.take() {
            self.clock_offset.store(ahead, Ordering::Relaxed);
        }
    }

    /// Rebuilds the chunks in the engine's order, reusing the existing rows.
    fn lay_out(
        &mut self,
        engine: &Engine,
        invalid: &[InvalidTree],
        print: impl Fn(&Engine, &view::Row) -> CompactRow,
    ) {
        let rows = engine.rows();
        let print = |row: &view::Row| match self.positions.get(&row.path) {
            Some(&at) => self.chunks[at / ROWS_PER_CHUNK][at % ROWS_PER_CHUNK].clone(),
            None => print(engine, row),
        };
        let mut all = rows.iter().map(print).chain(invalid.iter().map(InvalidTree::row));
        let chunks = (0..(rows.len() + invalid.len()).div_ceil(ROWS_PER_CHUNK))
            .map(|_| Arc::new(all.by_ref().take(ROWS_PER_CHUNK).collect::<Vec<_>>()))
            .collect();
        self.positions = rows.iter().enumerate().map(|(at, row)| (row.path, at)).collect();
        self.chunks = chunks;
        self.index = Arc::default();
    }
}
