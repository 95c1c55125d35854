//! The compact form in which the published view is stored.
//!
//! Most services are simply up. Such a row takes about 50 bytes here, compared with 400 for a full [`Row`].
//! The full [`View`] is built on demand and freed when its last user drops it.

use std::borrow::Cow;
use std::num::NonZero;
use std::sync::{Arc, Mutex, Weak};

use woodward_engine::Exit;

use super::view::{Kind, Limit, Row, State, View};
use crate::record::condition::Count;
use crate::record::format::{exit, rfc3339};
use crate::util::sync::Locked;

/// One published version of the view.
#[derive(Default)]
pub(super) struct CompactView {
    /// The same as [`View::version`].
    pub(super) version: u64,
    pub(super) started: Arc<str>,
    /// The rows, in chunks, so that a change copies only one chunk.
    pub(super) chunks: Vec<Arc<Vec<CompactRow>>>,
    /// The full view, cached for as long as it is in use.
    cached: Mutex<Weak<View>>,
}

/// A status row in compact or full form.
#[derive(Clone)]
pub(super) enum CompactRow {
    Plain(PlainRow),
    Full(Arc<Row>),
}

/// A row whose other fields all have their default values.
#[derive(Clone)]
pub(super) struct PlainRow {
    pub(super) path: Arc<str>,
    /// The time of the last state change, in milliseconds since the Unix epoch.
    pub(super) since: u64,
    pub(super) generation: u64,
    pub(super) pid: Option<NonZero<i32>>,
    pub(super) restarts: u32,
    pub(super) exit: Option<Exit>,
    pub(super) kind: Kind,
    pub(super) state: State,
}

impl CompactView {
    pub(super) fn new(version: u64, started: Arc<str>, chunks: Vec<Arc<Vec<CompactRow>>>) -> CompactView {
        CompactView { version, started, chunks, cached: Mutex::default() }
    }

    /// Returns the full view. Concurrent callers share one copy.
    pub(super) fn view(&self) -> Arc<View> {
        let mut made = self.cached.locked();
        if let Some(view) = made.upgrade() {
            return view;
        }
        let whole = |chunk: &Arc<Vec<CompactRow>>| Arc::new(chunk.iter().map(CompactRow::to_row).collect());
        let chunks = self.chunks.iter().map(whole).collect();
        let view = Arc::new(View { version: self.version, started: self.started.to_string(), chunks });
        *made = Arc::downgrade(&view);
        view
    }

    /// Yields the full rows one at a time, which avoids allocating megabytes for ten thousand services.
    pub(super) fn rows(&self) -> impl Iterator<Item = Cow<'_, Row>> {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).map(|row| match row {
            CompactRow::Plain(row) => Cow::Owned(row.to_row()),
            CompactRow::Full(row) => Cow::Borrowed(&**row),
        })
    }

    /// Returns how many services are up, how many are supposed to run, and whether nothing is starting or stopping.
    pub(super) fn count(&self) -> (usize, usize, bool) {
        let (mut count, mut settled) = (Count::default(), true);
        for row in self.chunks.iter().flat_map(|chunk| chunk.iter()) {
            let (kind, state, manual) = match row {
                CompactRow::Plain(row) => (row.kind, row.state, false),
                CompactRow::Full(row) => (row.kind, row.state, row.manual),
            };
            count += Count::for_row(kind, state, manual);
            settled &= !matches!(state, State::Waiting | State::Starting | State::Backoff | State::Stopping);
        }
        (count.up, count.total, settled)
    }
}

impl CompactRow {
    pub(super) fn path(&self) -> &str {
        match self {
            CompactRow::Plain(row) => &row.path,
            CompactRow::Full(row) => &row.path,
        }
    }

    pub(super) fn limit(&self) -> Option<Limit> {
        match self {
            CompactRow::Plain(_) => None,
            CompactRow::Full(row) => row.limit,
        }
    }

    pub(super) fn to_row(&self) -> Arc<Row> {
        match self {
            CompactRow::Plain(row) => Arc::new(row.to_row()),
            CompactRow::Full(row) => row.clone(),
        }
    }
}

impl PlainRow {
    fn to_row(&self) -> Row {
        Row {
            path: self.path.to_string(),
            kind: self.kind,
            state: self.state,
            pid: self.pid.map(NonZero::get),
            generation: self.generation,
            restarts: self.restarts,
            since: rfc3339(self.since),
            reason: None,
            held: None,
            next: None,
            exit: self.exit.map(exit),
            strategy: None,
            order: None,
            after: Vec::new(),
            limit: None,
            waits_for: None,
            dropped_lines: 0,
            status_text: None,
            health: None,
            manual: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain(path: &str, state: State) -> PlainRow {
        let (pid, kind) = (NonZero::new(7), Kind::Service);
        PlainRow { path: path.into(), since: 1000, generation: 3, pid, restarts: 0, exit: None, kind, state }
    }

    fn kept() -> CompactView {
        let supervisor = Row { kind: Kind::Supervisor, ..plain("t", State::Up).to_row() };
        let by_hand = Row { manual: true, ..plain("t/c", State::Stopped).to_row() };
        let rows = [
            CompactRow::Full(Arc::new(supervisor)),
            CompactRow::Plain(plain("t/a", State::Up)),
            CompactRow::Plain(PlainRow { exit: Some(Exit::Signal(15)), ..plain("t/b", State::Stopped) }),
            CompactRow::Full(Arc::new(by_hand)),
        ];
        CompactView::new(5, "then".into(), vec![Arc::new(rows.into())])
    }

    #[test]
    fn compact_rows_expand_to_full_rows() {
        let kept = kept();
        let view = kept.view();
        assert!(view.rows().eq(kept.rows().map(Cow::into_owned).collect::<Vec<_>>().iter()));
        assert_eq!((view.version, view.started.as_str(), view.rows().count()), (5, "then", 4));
        let row = view.row("t/b").expect("it is there");
        assert_eq!((row.since.as_str(), row.pid), ("1970-01-01T00:00:01.000Z", Some(7)));
        assert_eq!((row.exit.as_deref(), row.state), (Some("SIGTERM"), State::Stopped));
    }

    #[test]
    fn the_full_view_is_shared_while_in_use_and_then_freed() {
        let kept = kept();
        let view = kept.view();
        assert!(Arc::ptr_eq(&view, &kept.view()));
        drop(view);
        assert_eq!(kept.cached.lock().expect("no panic").strong_count(), 0);
    }

    #[test]
    fn services_are_counted_and_supervisors_are_not() {
        assert_eq!(kept().count(), (1, 2, true));
        let stopping = CompactRow::Plain(plain("t/a", State::Stopping));
        assert_eq!(CompactView::new(1, "".into(), vec![Arc::new(vec![stopping])]).count(), (0, 1, false));
    }
}
