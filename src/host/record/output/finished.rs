//! Remembers the dynamic children that finished last, so that `why` and `logs` can still answer for
//! them.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use woodward_model::util::sort::StableSort;
use woodward_model::util::sync::Locked;

use super::ring::ReadTime;
use super::stream::StreamName;
use crate::record::format::is_within;
use crate::record::{Line, Record};

/// The number of finished children that are remembered.
const MAX_CHILDREN: usize = 100;
/// The number of lines that are kept of each output stream.
const MAX_LINES: usize = 200;

/// The finished children, oldest first. They hold no descriptors.
#[derive(Debug, Default)]
pub(in crate::record) struct FinishedChildren(VecDeque<Arc<Finished>>);

#[derive(Debug)]
struct Finished {
    path: String,
    /// Set when the logger has read the last output.
    lines: OnceLock<Vec<(ReadTime, Line)>>,
}

impl FinishedChildren {
    /// Returns the lines at or below any of `paths`, or all lines if `paths` is empty.
    pub(in crate::record) fn lines(&self, paths: &[String]) -> Vec<(ReadTime, Line)> {
        let is_selected =
            |path: &str| paths.is_empty() || paths.iter().any(|top| is_within(path, top));
        let selected = self.0.iter().filter(|child| is_selected(&child.path));
        selected.filter_map(|child| child.lines.get()).flatten().cloned().collect()
    }
}

impl Record {
    /// Like [`Record::forget`], but remembers the child's path and its last output for a while.
    pub fn retire(&self, path: &str) {
        let finished = Arc::new(Finished { path: path.to_owned(), lines: OnceLock::new() });
        let mut streams = self.0.streams.locked();
        if streams.finished.0.len() == MAX_CHILDREN {
            streams.finished.0.pop_front();
        }
        streams.finished.0.push_back(finished.clone());

        let pipes = [path.to_owned(), StreamName::Stderr.pipe_name(path)];
        let sources = pipes.iter().filter_map(|pipe| streams.by_path.get(pipe.as_str()));
        let sources: Vec<_> = sources.cloned().collect();
        drop(streams);

        self.forget(path);
        if !sources.is_empty() {
            self.0.logger.then(move || {
                let lines = sources.iter().flat_map(|source| source.last(MAX_LINES, 0));
                finished.lines.get_or_init(|| lines.collect());
            });
        }
    }

    /// Returns the paths of the remembered children, without duplicates.
    pub fn finished_paths(&self) -> Vec<String> {
        let streams = self.0.streams.locked();
        let mut paths: Vec<String> =
            streams.finished.0.iter().map(|child| child.path.clone()).collect();
        paths.stable_sort();
        paths.dedup();
        paths
    }
}
