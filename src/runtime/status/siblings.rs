//! Remembers the children that woodward has stopped because another service failed, until they are
//! back. The cause of such a child does not say whether that failure had an excuse, and the service
//! that failed forgets it at its next start.

use std::collections::BTreeMap;
use std::time::Duration;

use woodward_engine::Time;
use woodward_host::record::events::meaning::BLAME_DELAY;
use woodward_host::record::format::{is_within, range_within};
use woodward_host::record::state::StoppedFor;

#[derive(Default)]
pub(super) struct StoppedSiblings(BTreeMap<Box<str>, StoppedFor>);

impl StoppedSiblings {
    pub(super) fn get(&self, path: &str) -> Option<&StoppedFor> {
        self.0.get(path)
    }

    /// Marks a child, unless it is not back from an earlier stop.
    pub(super) fn add(&mut self, path: &str, stop: StoppedFor) {
        self.0.entry(path.into()).or_insert(stop);
    }

    /// Removes the mark of a child, and returns whether it had one.
    pub(super) fn remove(&mut self, path: &str) -> bool {
        self.0.remove(path).is_some()
    }

    /// Removes the marks at and below `top`, and returns their paths.
    pub(super) fn remove_within(&mut self, top: &str) -> Vec<Box<str>> {
        let below =
            range_within(&self.0, top).map(|(path, _)| path).filter(|path| is_within(path, top));
        self.remove_all(below.cloned().collect())
    }

    /// Removes the marks for the latest failure of a child, because a dependency has turned out to
    /// excuse it. A supervisor is excused only when it has stopped all its children. Returns
    /// the paths of the marks.
    pub(super) fn excuse(&mut self, child: &str, now: Time) -> Vec<Box<str>> {
        let is_excused = |stop: &StoppedFor| {
            let is_recent = now.since(stop.since) <= Duration::from_millis(BLAME_DELAY);
            if stop.failed == child { is_recent } else { is_within(&stop.failed, child) }
        };

        let excused = self.0.iter().filter(|(_, stop)| is_excused(stop));
        self.remove_all(excused.map(|(path, _)| path.clone()).collect())
    }

    fn remove_all(&mut self, paths: Vec<Box<str>>) -> Vec<Box<str>> {
        for path in &paths {
            self.0.remove(path);
        }
        paths
    }
}
