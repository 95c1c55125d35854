//! The search of service output that `woodward logs` and the web console share. They only differ in
//! how they ask the daemons, and in how they show the lines.

use std::collections::{HashSet, VecDeque};

use woodward_host::record::Line;
use woodward_host::record::format::is_within;
use woodward_host::record::log_search::filter::Filter;
use woodward_host::record::log_search::search::{FoundLine, Search};
use woodward_host::record::log_search::warnings::Warnings;
use woodward_host::record::output::stores::Store;
use woodward_model::util::sort::StableSort;

use super::stored_output::{self, History};

/// What the daemons have reported about the output of some paths.
pub struct Sources<'p> {
    /// The full paths, which may name services that an apply has removed. No paths means
    /// everything.
    pub paths: &'p [String],
    /// Where the output at and below the paths is stored.
    pub stores: Vec<Store>,
    /// The stores of other services. They tell where the output of a removed service has gone.
    pub neighbours: Vec<Store>,
    /// The lines in memory.
    pub memory: Vec<Line>,
}

/// The end of a search's result.
pub struct LastLines {
    /// The lines, oldest first.
    pub lines: VecDeque<FoundLine>,
    /// The number of earlier matches. Without a filter, it only tells whether there are any.
    pub omitted: u64,
    pub warnings: Warnings,
    /// The time from which the lines are complete, unless a warning says otherwise.
    pub from: u64,
}

/// Returns whether `path` is at or below one of `selected`. An empty selection contains everything.
pub fn contains(selected: &[String], path: &str) -> bool {
    selected.is_empty() || selected.iter().any(|top| is_within(path, top))
}

impl Sources<'_> {
    /// Begins the search. `read_histories` is called only if it is needed.
    pub fn search<'f>(
        mut self,
        filter: &'f Filter,
        read_histories: impl FnOnce() -> Vec<History>,
    ) -> Search<'f> {
        if !self.may_have_former_services(filter) {
            return self.open(filter, read_histories);
        }

        let histories = read_histories();
        for history in &histories {
            self.add_former_services(history);
        }
        self.open(filter, || histories)
    }

    fn open<'f>(
        mut self,
        filter: &'f Filter,
        histories: impl FnOnce() -> Vec<History>,
    ) -> Search<'f> {
        self.memory.stable_sort_by_key(|line| line.at);
        let events = || histories().into_iter().map(|history| history.events).collect();
        Search::new(filter, &self.stores, self.memory, events)
    }

    /// Returns whether the search covers services that an apply has removed or renamed. The last
    /// lines of a supervisor do not, so that they need no history.
    fn may_have_former_services(&self, filter: &Filter) -> bool {
        let is_service = |path: &String| self.stores.iter().any(|store| store.path == *path);
        let has_services =
            |path: &String| self.stores.iter().any(|store| is_within(&store.path, path));

        if filter.is_set() {
            self.paths.is_empty() || !self.paths.iter().all(is_service)
        } else {
            !self.paths.iter().all(has_services)
        }
    }

    /// Adds the output of the selected services that only `history` knows.
    fn add_former_services(&mut self, history: &History) {
        // The file of a neighbour is not searched, so it stays with the service that had it before.
        let neighbours = self.neighbours.iter().map(|store| Store { file: None, ..store.clone() });
        let current: Vec<Store> = self.stores.iter().cloned().chain(neighbours).collect();
        let mut former = stored_output::of_former_services(history, &current);
        former.retain(|store| contains(self.paths, &store.path));

        // The lines that were recorded with a crash may be all that is left of a service.
        let mut forgotten: HashSet<&str> = former.iter().map(|store| store.path.as_str()).collect();
        for line in &self.memory {
            forgotten.remove(line.path.as_str());
        }
        let events = history.events.iter().filter(|event| forgotten.contains(event.path.as_str()));
        self.memory.extend(stored_output::recorded_lines(events));
        self.stores.extend(former);
    }
}

/// Runs a search with this `filter`, and keeps its last `count` lines.
pub fn last_lines(mut search: Search<'_>, filter: &Filter, count: usize) -> LastLines {
    if !filter.is_set() {
        search.skip_to_last(count.saturating_add(1));
    }

    let mut lines = VecDeque::<FoundLine>::new();
    let mut omitted = 0;
    let warnings = search.run(|entry| {
        if lines.len() < count {
            return lines.push_back(entry.clone());
        }
        omitted += 1;
        // Swapping reuses the buffers of the oldest entry.
        if let Some(mut oldest) = lines.pop_front() {
            std::mem::swap(&mut oldest, entry);
            lines.push_back(oldest);
        }
    });

    let from = if omitted > 0 {
        lines.front().map_or(u64::MAX, |first| first.sort_time + 1)
    } else {
        filter.since
    };
    LastLines { lines, omitted, warnings, from }
}
