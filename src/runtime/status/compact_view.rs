//! The compact form in which the published view is stored.
//!
//! Most services are simply up. Such a row takes about 50 bytes here, compared with 400 for a full
//! [`ChildState`]. The [`View`] for `embed` is built on demand, and freed when its last user drops
//! it.

use std::borrow::Cow;
use std::collections::HashSet;
use std::num::NonZero;
use std::sync::{Arc, Mutex, Weak};

use woodward_engine::{Exit, Time};
use woodward_host::record::analysis::condition::{self, Count, Input};
use woodward_host::record::format::{is_within, parent};
use woodward_host::record::state::{ChildState, Local};
use woodward_host::record::view::{Exhausted, Kind, Limit, State, View};
use woodward_model::util::sort::StableSort;
use woodward_model::util::sync::Locked;
use woodward_model::util::values::timestamps::Timestamp;

use crate::plans::path_index::{PathIndex, Paths};

/// The number of rows in each chunk except the last.
pub(crate) const ROWS_PER_CHUNK: usize = 64;

/// One published version of the view.
#[derive(Default)]
pub struct CompactView {
    /// The same as [`View::version`].
    pub version: u64,
    /// When the daemon started. It is `None` before the first view.
    pub(crate) started: Option<Timestamp>,
    /// The rows, in chunks, so that a change copies only one chunk.
    pub(crate) chunks: Vec<Arc<Vec<CompactRow>>>,
    index: Arc<PathIndex>,
    /// The full view, cached for as long as it is in use.
    cached: Mutex<Weak<View>>,
}

/// A status row in compact or full form.
#[derive(Clone)]
pub(crate) enum CompactRow {
    Plain(PlainRow),
    Full(Arc<ChildState>),
}

/// The unused default limit of a service, which most rows of a large tree have.
pub(crate) const USUAL_LIMIT: Limit = Limit::new(0, 5, 600, Some(Exhausted::Park));

/// A row whose other fields all have their default values.
#[derive(Clone)]
pub(crate) struct PlainRow {
    pub(crate) path: Arc<str>,
    /// The time of the last state change.
    pub(crate) since: Timestamp,
    /// The same time on the monotonic clock.
    pub(crate) entered: PackedTime,
    pub(crate) generation: u64,
    pub(crate) pid: Option<NonZero<i32>>,
    pub(crate) restarts: u16,
    /// Whether its limit is [`USUAL_LIMIT`]. Otherwise it has none.
    pub(crate) has_usual_limit: bool,
    pub(crate) exit: Option<Exit>,
    pub(crate) kind: Kind,
    pub(crate) state: State,
}

/// A monotonic time in the six bytes that a [`PlainRow`] has to spare. They last for 8900 years.
#[derive(Clone, Copy)]
pub(crate) struct PackedTime([u8; 6]);

impl From<Time> for PackedTime {
    fn from(time: Time) -> PackedTime {
        let [low @ .., _, _] = time.0.to_le_bytes();
        PackedTime(low)
    }
}

impl From<PackedTime> for Time {
    fn from(packed: PackedTime) -> Time {
        let mut bytes = [0; 8];
        bytes[..6].copy_from_slice(&packed.0);
        Time(u64::from_le_bytes(bytes))
    }
}

impl CompactView {
    pub(crate) fn new(
        version: u64,
        started: Option<Timestamp>,
        chunks: Vec<Arc<Vec<CompactRow>>>,
        index: Arc<PathIndex>,
    ) -> CompactView {
        CompactView { version, started, chunks, index, cached: Mutex::default() }
    }

    /// Returns the full view. Concurrent callers share one copy.
    pub(crate) fn view(&self) -> Arc<View> {
        let mut made = self.cached.locked();
        if let Some(view) = made.upgrade() {
            return view;
        }
        let view = Arc::new(self.view_set_forward(0));
        *made = Arc::downgrade(&view);
        view
    }

    /// Builds the full view with its times moved forward by `by` milliseconds.
    pub(crate) fn view_set_forward(&self, by: i64) -> View {
        let row = |row: &CompactRow| {
            let mut child = row.expand();
            if by != 0 {
                child.to_mut().set_forward(by);
            }
            Arc::new(child.to_row())
        };

        View {
            version: self.version,
            started: self.started.map(|at| at.moved(by).to_string()).unwrap_or_default(),
            chunks: self.chunks.iter().map(|it| Arc::new(it.iter().map(row).collect())).collect(),
        }
    }

    /// Yields the full rows one at a time, which avoids allocating megabytes for ten thousand
    /// services.
    pub fn rows(&self) -> impl Iterator<Item = Cow<'_, ChildState>> {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).map(CompactRow::expand)
    }

    /// Returns the row with this path.
    pub fn row(&self, path: &str) -> Option<Cow<'_, ChildState>> {
        self.paths().position(path).map(|at| self.at(at).expand())
    }

    /// Yields the rows at and below `top`, in start order.
    pub fn within<'a>(&'a self, top: &str) -> impl Iterator<Item = Cow<'a, ChildState>> + use<'a> {
        self.paths().within(top).into_iter().map(|at| self.at(at).expand())
    }

    /// Like [`CompactView::rows`], without the services that are simply up.
    #[cfg(feature = "full")]
    pub(crate) fn notable_rows(&self) -> impl Iterator<Item = Cow<'_, ChildState>> {
        let is_notable =
            |row: &&CompactRow| !matches!(row, CompactRow::Plain(row) if row.state == State::Up);

        self.chunks.iter().flat_map(|chunk| chunk.iter()).filter(is_notable).map(CompactRow::expand)
    }

    /// Yields enough rows to find all faults and conditions, but not to count the services. Of
    /// adjacent siblings that are simply up, only the youngest matters, because it shows that a
    /// start makes progress.
    #[cfg(feature = "full")]
    pub(crate) fn rows_to_survey(&self) -> impl Iterator<Item = Cow<'_, ChildState>> {
        fn up_since(row: &CompactRow) -> Option<Time> {
            let CompactRow::Plain(row) = row else { return None };
            (row.state == State::Up && row.restarts == 0).then(|| row.entered.into())
        }
        fn are_alike(a: &CompactRow, b: &CompactRow) -> bool {
            up_since(a).is_some() && up_since(b).is_some() && parent(a.path()) == parent(b.path())
        }

        let runs = self.chunks.iter().flat_map(|chunk| chunk.chunk_by(are_alike));
        runs.filter_map(|run| run.iter().max_by_key(|row| up_since(row))).map(CompactRow::expand)
    }

    /// Yields the path of every row.
    #[cfg(feature = "full")]
    pub(crate) fn all_paths(&self) -> impl Iterator<Item = &str> {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).map(CompactRow::path)
    }

    /// Returns the path that equals `end`, or else all paths whose last components are `end`.
    pub(crate) fn paths_matching(&self, end: &str) -> Vec<String> {
        self.paths().matching(end).into_iter().map(|at| self.at(at).path().to_owned()).collect()
    }

    /// Returns the positions of the children of the supervisor `above`, in order.
    pub(crate) fn children(&self, above: &str) -> Vec<usize> {
        let below = self.paths().within(above);
        let mut children = Vec::new();
        let mut rest = below.get(1..).unwrap_or_default();
        while let Some(&child) = rest.first() {
            children.push(child);
            let path = self.at(child).path();
            rest = &rest[rest.partition_point(|&at| is_within(self.at(at).path(), path)).max(1)..];
        }
        children
    }

    /// Returns the positions of the rows at and below `top`, and of all rows that their conditions
    /// depend on, in order.
    pub(crate) fn around(&self, top: &str) -> Vec<usize> {
        let paths = self.paths();
        let mut found = paths.within(top);
        let mut outside = HashSet::new();
        let mut with_children = HashSet::new();
        let mut next = 0;

        while let Some(row) = found.get(next).map(|&at| self.at(at)) {
            next += 1;
            let above = parent(row.path()).filter(|above| !is_within(above, top));
            let mut needed = Vec::from_iter(above.and_then(|above| paths.position(above)));

            // Most rows are plainly up, and are not worth expanding.
            if !matches!(row, CompactRow::Plain(row) if row.state == State::Up) {
                for input in condition::inputs(&row.expand()) {
                    match input {
                        Input::Row(path) => needed.extend(paths.position(&path)),
                        Input::Children(path) if with_children.insert(path.clone()) => {
                            needed.extend(self.children(&path))
                        }
                        Input::Children(_) => {}
                    }
                }
            }

            found.extend(
                needed
                    .into_iter()
                    .filter(|&at| !is_within(self.at(at).path(), top) && outside.insert(at)),
            );
        }

        found.stable_sort();
        found
    }

    /// Returns a view that has only the rows at these positions.
    pub(crate) fn select(&self, positions: impl IntoIterator<Item = usize>) -> CompactView {
        let rows: Vec<&CompactRow> = positions.into_iter().map(|at| self.at(at)).collect();
        let chunks = rows
            .chunks(ROWS_PER_CHUNK)
            .map(|chunk| Arc::new(chunk.iter().copied().cloned().collect()));
        CompactView::new(self.version, self.started, chunks.collect(), Arc::default())
    }

    fn at(&self, position: usize) -> &CompactRow {
        &self.chunks[position / ROWS_PER_CHUNK][position % ROWS_PER_CHUNK]
    }

    fn paths<'a>(&'a self) -> Paths<'a, impl Fn(usize) -> &'a str> {
        let count = self
            .chunks
            .split_last()
            .map_or(0, |(last, full)| full.len() * ROWS_PER_CHUNK + last.len());
        Paths { index: &self.index, count, path_at: |at| self.at(at).path() }
    }

    /// Returns how many services are up, how many are supposed to run, and whether nothing is
    /// starting or stopping.
    pub(crate) fn count(&self) -> (usize, usize, bool) {
        let mut count = Count::default();
        let mut settled = true;
        for row in self.chunks.iter().flat_map(|chunk| chunk.iter()) {
            let (own, state) = match row {
                CompactRow::Plain(row) => (Count::for_state(row.kind, row.state, false), row.state),
                CompactRow::Full(row) => (Count::for_row(row), row.state),
            };
            count += own;
            settled &= !matches!(
                state,
                State::Waiting | State::Starting | State::Backoff | State::Stopping
            );
        }
        (count.up, count.total, settled)
    }
}

impl CompactRow {
    pub(crate) fn path(&self) -> &str {
        match self {
            CompactRow::Plain(row) => &row.path,
            CompactRow::Full(row) => &row.path,
        }
    }

    pub(crate) fn limit(&self) -> Option<Limit> {
        match self {
            CompactRow::Plain(row) => row.has_usual_limit.then_some(USUAL_LIMIT),
            CompactRow::Full(row) => row.limit,
        }
    }

    fn expand(&self) -> Cow<'_, ChildState> {
        match self {
            CompactRow::Plain(row) => Cow::Owned(row.expand()),
            CompactRow::Full(row) => Cow::Borrowed(row),
        }
    }

    /// Changes the record, which is in its full form afterwards.
    pub(crate) fn change(&mut self, change: impl FnOnce(&mut ChildState)) {
        if let CompactRow::Plain(_) = self {
            *self = CompactRow::Full(Arc::new(self.expand().into_owned()));
        }
        if let CompactRow::Full(child) = self {
            change(Arc::make_mut(child));
        }
    }

    /// See [`ChildState::complete_text`].
    pub(crate) fn complete_text(&mut self) {
        if let CompactRow::Full(child) = self {
            Arc::make_mut(child).complete_text();
        }
    }
}

impl PlainRow {
    fn expand(&self) -> ChildState {
        ChildState {
            pid: self.pid.map(NonZero::get),
            generation: self.generation,
            restarts: self.restarts.into(),
            since: Some(self.since),
            exit: self.exit,
            limit: self.has_usual_limit.then_some(USUAL_LIMIT),
            local: Some(Local::since(self.entered.into())),
            ..ChildState::new(&*self.path, self.kind, self.state)
        }
    }
}

#[cfg(test)]
mod tests {
    use woodward_host::record::state::{Moment, samples};
    use woodward_host::record::view::Row;

    use super::*;

    fn plain(path: &str, state: State) -> PlainRow {
        let pid = NonZero::new(7);
        let kind = Kind::Service;
        PlainRow {
            path: path.into(),
            since: Timestamp(1000),
            entered: Time(7).into(),
            generation: 3,
            pid,
            restarts: 0,
            has_usual_limit: false,
            exit: None,
            kind,
            state,
        }
    }

    fn kept() -> CompactView {
        let supervisor = Row { kind: Kind::Supervisor, ..plain("t", State::Up).expand().to_row() };
        let by_hand = Row { manual: true, ..plain("t/c", State::Stopped).expand().to_row() };
        let rows = [
            CompactRow::Full(Arc::new(samples::typed(supervisor))),
            CompactRow::Plain(plain("t/a", State::Up)),
            CompactRow::Plain(PlainRow {
                exit: Some(Exit::Signal(15)),
                ..plain("t/b", State::Stopped)
            }),
            CompactRow::Full(Arc::new(samples::typed(by_hand))),
        ];
        view_of(rows.into())
    }

    fn view_of(rows: Vec<CompactRow>) -> CompactView {
        let chunks = rows.chunks(ROWS_PER_CHUNK).map(|chunk| Arc::new(chunk.to_vec())).collect();
        CompactView::new(5, Some(Timestamp(0)), chunks, Arc::default())
    }

    #[test]
    fn a_service_needs_the_same_rows_in_a_small_and_a_large_tree() {
        for size in [10, 10_000] {
            let paths = ["t".to_owned()].into_iter().chain((0..size).map(|n| format!("t/s{n}")));
            let view =
                view_of(paths.map(|path| CompactRow::Plain(plain(&path, State::Up))).collect());
            assert_eq!(view.around("t/s1"), [0, 2]);
            assert_eq!((view.around("t").len(), view.children("t").len()), (size + 1, size));
        }
    }

    #[test]
    #[cfg(feature = "full")]
    fn a_survey_gets_only_the_youngest_of_the_siblings_that_are_simply_up() {
        let up = |path, at| PlainRow { entered: Time(at).into(), ..plain(path, State::Up) };
        let rows = [
            up("t/g/a", 1),
            up("t/g/b", 3),
            up("t/g/c", 2),
            up("t/a", 1),
            PlainRow { restarts: 3, ..up("t/b", 2) },
            plain("t/c", State::Waiting),
            plain("t/d", State::Waiting),
        ];
        let view = view_of(rows.map(CompactRow::Plain).into());

        let paths: Vec<String> = view.rows_to_survey().map(|row| row.path.clone()).collect();
        assert_eq!(paths, ["t/g/b", "t/a", "t/b", "t/c", "t/d"]);
    }

    proptest::proptest! {
        #![proptest_config(woodward_model::util::property_tests::seeded())]

        #[test]
        fn the_rows_around_a_path_give_the_same_conditions_as_the_whole_tree(
            choices in proptest::array::uniform9((0..8usize, 0..5usize, 0..18usize, 0..27usize))
        ) {
            use State::*;
            use woodward_host::record::analysis::condition::Conditions;
            use woodward_host::record::view::Health;
            const PATHS: [&str; 9] = ["t", "t/a", "t/g", "t/g/a", "t/g/b", "t/g/h", "t/g/h/a", "t/b", "t/c"];
            let row = |(path, (state, reason, waits_for, checks_wait_for)): (&str, (usize, usize, usize, usize))| {
                let state = [Up, Waiting, Starting, Backoff, Stopping, Stopped, Done, Parked][state];
                let other = |at: usize| PATHS.get(at).map(|path| (*path).to_owned());
                let is_supervisor = ["t", "t/g", "t/g/h"].contains(&path);
                let reasons = ["shutdown", "stopped by ana", "gave up: t/a: exit 1", "exit 1, 4 times in 10m"];
                let mut health = Health::default();
                health.waits_for = other(checks_wait_for);
                CompactRow::Full(Arc::new(samples::typed(Row {
                    kind: if is_supervisor { Kind::Supervisor } else { Kind::Service },
                    reason: reasons.get(reason).map(|text| (*text).to_owned()),
                    waits_for: other(waits_for),
                    health: Some(health.into()),
                    ..plain(path, state).expand().to_row()
                })))
            };
            let view = view_of(PATHS.into_iter().zip(choices).map(row).collect());
            let expected = Conditions::compute(view.rows(), Moment::at_wall(90_000));
            for top in PATHS {
                let found = Conditions::compute(view.select(view.around(top)).rows(), Moment::at_wall(90_000));
                for row in view.rows().filter(|row| is_within(&row.path, top)) {
                    proptest::prop_assert_eq!(found.get(&row), expected.get(&row), "{} around {}", row.path, top);
                }
            }
        }
    }

    #[test]
    fn a_plain_row_keeps_its_monotonic_time_in_56_bytes() {
        assert!(size_of::<CompactRow>() <= 56);
        assert_eq!(kept().row("t/a").unwrap().entered(), Some(Time(7)));
    }

    #[test]
    fn compact_rows_expand_to_full_rows() {
        let kept = kept();
        let view = kept.view();
        assert!(view.rows().eq(kept.rows().map(|child| child.to_row()).collect::<Vec<_>>().iter()));
        assert_eq!(
            (view.version, view.started.as_str(), view.rows().count()),
            (5, "1970-01-01T00:00:00.000Z", 4)
        );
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
        assert_eq!(view_of(vec![stopping]).count(), (0, 1, false));
    }
}
