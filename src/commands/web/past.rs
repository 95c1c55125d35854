//! Keeps the last hour of each child's resource usage, so that a page opened after an incident
//! shows what led up to it.
//!
//! The counters are stored as the daemon reported them. That takes about seven megabytes for a
//! thousand services.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use serde::Serialize;
use woodward_host::os::cgroups::usage::Waited;
use woodward_model::plan::ChildPath;
use woodward_model::util::sync::Locked;
use woodward_server::control::api::ChildUsage;

/// The interval between two samples.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(30);
/// The number of samples kept per child, which covers an hour.
const MAX_SAMPLES: usize = 120;

/// How long the samples of a tree that no longer reports are kept, in milliseconds.
const MAX_AGE: u64 = 3_600_000;

/// The resource usage of a child at one moment, in the form that the page expects.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Sample {
    /// The time, in milliseconds since 1970 (UTC).
    pub at: u64,
    /// The generation. Counters start from zero in each one.
    pub generation: u64,
    /// The CPU time used so far, in microseconds.
    pub cpu_us: Option<u64>,
    /// The memory in use, in bytes.
    pub memory: Option<u64>,
    /// The time spent stalled so far (PSI).
    pub pressure: Option<Waited>,
}

impl Sample {
    /// Returns the sample for a child, or `None` if it is not running.
    pub fn from_usage(child: &ChildUsage, at: u64) -> Option<Sample> {
        let used = child.used.as_ref()?;
        let ChildUsage { generation, .. } = *child;
        Some(Sample {
            at,
            generation,
            cpu_us: used.cpu_us,
            memory: used.memory,
            pressure: used.pressure,
        })
    }
}

/// The recent samples of each child, by path.
#[derive(Debug, Default)]
pub(crate) struct UsageHistory(Mutex<HashMap<String, VecDeque<Sample>>>);

impl UsageHistory {
    /// Adds a sample for each child, and forgets the children that were removed. A tree that
    /// reports nothing is kept, because its daemon is down and operators will want to see the
    /// hour before that.
    pub fn add(&self, children: &[ChildUsage], at: u64) {
        let reported: HashSet<&str> =
            children.iter().map(|child| ChildPath::new(&child.path).tree()).collect();
        let mut all = self.0.locked();
        let mut before = std::mem::take(&mut *all);
        let is_recent = |last: &Sample| at.saturating_sub(last.at) < MAX_AGE;
        let is_away = |path: &str, samples: &VecDeque<Sample>| {
            !reported.contains(ChildPath::new(path).tree()) && samples.back().is_some_and(is_recent)
        };
        all.extend(before.extract_if(|path, samples| is_away(path, samples)));
        for child in children {
            let mut samples = before.remove(&child.path).unwrap_or_default();
            samples.extend(Sample::from_usage(child, at));
            samples.drain(..samples.len().saturating_sub(MAX_SAMPLES));
            if !samples.is_empty() {
                all.insert(child.path.clone(), samples);
            }
        }
    }

    /// Returns the samples of a child, oldest first.
    pub fn samples(&self, path: &str) -> Vec<Sample> {
        let all = self.0.locked();
        all.get(path).map(|samples| samples.iter().copied().collect()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use woodward_host::os::cgroups::usage::Usage;

    use super::*;

    #[test]
    fn an_hour_of_samples_is_kept_for_existing_children() {
        let child = |path: &str| ChildUsage {
            path: path.to_owned(),
            used: Some(Usage { memory: Some(7), ..Usage::default() }),
            ..ChildUsage::default()
        };
        let past = UsageHistory::default();
        (0..=MAX_SAMPLES as u64).for_each(|at| past.add(&[child("t/a"), child("t/b")], at));
        let samples = past.samples("t/a");
        assert_eq!((samples.len(), samples[0].at, samples[0].memory), (MAX_SAMPLES, 1, Some(7)));
        past.add(
            &[child("t/b"), ChildUsage { path: "t/c".to_owned(), ..ChildUsage::default() }],
            999,
        );
        assert!(
            past.samples("t/a").is_empty()
                && past.samples("t/c").is_empty()
                && past.samples("t/b").len() == MAX_SAMPLES
        );
    }
    #[test]
    fn samples_survive_a_daemon_outage() {
        let child = |path: &str| ChildUsage {
            path: path.to_owned(),
            used: Some(Usage::default()),
            ..ChildUsage::default()
        };
        let past = UsageHistory::default();
        past.add(&[child("t/a"), child("u/a")], 1);
        past.add(&[child("u/a")], 2);
        past.add(&[], 3);
        past.add(&[child("t/a")], 4);
        let times =
            |path: &str| past.samples(path).iter().map(|sample| sample.at).collect::<Vec<_>>();
        assert_eq!((times("t/a"), times("u/a")), (vec![1, 4], vec![1, 2]));
        past.add(&[], 4 + MAX_AGE);
        assert!(times("t/a").is_empty() && times("u/a").is_empty());
    }
}
