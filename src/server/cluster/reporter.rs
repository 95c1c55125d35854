//! Passes the problems of the cluster to the monitor in [`crate::alert`], which lists and announces
//! them.

use std::sync::{Arc, Mutex, OnceLock};

use woodward_engine::cluster::failsafe::Status;
use woodward_engine::cluster::{Fact, Name, View};
use woodward_host::os::Os;
use woodward_model::util::sync::Locked;
use woodward_runtime::recovery::applied::Source;

use super::problems::{ClusterProblems, ReleaseChange};
use super::survival::EtcdState;
use crate::alert::Alerter;
pub(crate) use crate::alert::Settings;
use crate::alert::monitor::Monitor;
use crate::alert::monitor::finding::{Finding, Survey};

/// Reports the problems of the cluster. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ProblemReporter(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    post: Alerter,
    monitor: OnceLock<Monitor>,
    /// The problems, and what has been reported to the monitor about them.
    problems: Mutex<(ClusterProblems, Survey)>,
}

impl ProblemReporter {
    /// Sets up the channels. Nothing is reported before [`ProblemReporter::report_to`] is called.
    pub(crate) fn new(settings: Settings, os: Os) -> Result<ProblemReporter, String> {
        let unknown = Survey { is_cluster_unknown: true, ..Survey::default() };
        let problems = Mutex::new((ClusterProblems::new(settings.node.as_str().into()), unknown));
        let post = Alerter::start(settings, os)?;

        Ok(ProblemReporter(Arc::new(Shared { post, monitor: OnceLock::new(), problems })))
    }

    /// Chooses the monitor, and returns the channels for it.
    pub(crate) fn report_to(&self, monitor: Monitor) -> Alerter {
        self.0.monitor.get_or_init(|| monitor).report_cluster(self.0.problems.locked().1.clone());
        self.0.post.clone()
    }

    /// Sends an alert if the event calls for one. Does not block.
    pub fn tell(&self, fact: &Fact) {
        let event = self.update(|problems| problems.read(fact));
        if let Some(event) = event {
            self.announce(event);
        }
    }

    /// Like [`ProblemReporter::tell`], for a move that changes the release.
    pub(super) fn announce_release(&self, fact: &Fact, change: &ReleaseChange) {
        let failover = self.update(|problems| problems.read(fact));
        let alert = change.alert(failover, &self.0.problems.locked().0.sources);
        if let Some(alert) = alert {
            self.announce(alert);
        }
    }

    /// Sets the files and variables of the trees, for the command that updates another node.
    pub(super) fn set_sources(&self, sources: Vec<Source>) {
        self.0.problems.locked().0.sources = sources;
    }

    /// Compares what should run with this node's latest view.
    pub(super) fn review(
        &self,
        view: Arc<View>,
        failsafe: Arc<Vec<(Name, Status)>>,
        etcd: EtcdState,
    ) {
        self.update(|problems| {
            problems.set_view(view, failsafe);
            problems.assess(etcd);
        });
    }

    /// Sends an alert about a single event.
    pub(super) fn announce(&self, event: Finding) {
        if let Some(monitor) = self.0.monitor.get() {
            monitor.announce(event);
        }
    }

    /// Notes that this node is shutting down on request.
    pub(super) fn leave(&self) {
        self.update(ClusterProblems::leave);
    }

    /// Returns the number of alerts that could not be delivered so far, on all channels.
    #[cfg(test)]
    pub(super) fn lost(&self) -> u64 {
        self.0.post.lost()
    }

    fn update<T>(&self, change: impl FnOnce(&mut ClusterProblems) -> T) -> T {
        let (problems, reported) = &mut *self.0.problems.locked();
        let result = change(problems);

        let survey = problems.survey();
        if let Some(monitor) = self.0.monitor.get()
            && survey != *reported
        {
            reported.clone_from(&survey);
            monitor.report_cluster(survey);
        }

        result
    }
}
