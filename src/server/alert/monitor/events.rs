//! Reads from the daemon's events what the rows do not show: counts, recurring restarts, write
//! failures, lost runs of jobs, and the deploy behind a failure.

use std::collections::{BTreeMap, BTreeSet};

use woodward_engine::{Exit, Reason};
use woodward_host::record::analysis::condition::{CRITICAL_AFTER, ProblemKind, RowFault};
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::meaning::Meaning;
use woodward_host::record::events::typed::{EventData, External, RevisionCause, RevisionState};
use woodward_host::record::format::{is_within, range_within};
use woodward_host::record::state::STEADY_AFTER;
use woodward_model::plan::ChildPath;

use super::finding::{Advice, Finding, Survey};
use super::tracker::Tracker;

/// A service may exit successfully in order to be restarted, but not more often than this.
const RECYCLE_EVERY: u64 = 60_000;

/// What is known about a service that has exited by itself.
#[derive(Default)]
struct Notes {
    /// How the current run has failed.
    failure: Option<String>,
    /// Whether that failure was charged to a dependency.
    is_excused: bool,
    /// Whether the child only follows a service on another host, which reports its own restarts.
    is_remote: bool,
    /// Whether woodward itself requests the next restart, because of the memory mark.
    is_over_mark: bool,
    last_restart: Option<u64>,
    /// The time of the event of its last failure, unless an operator has repaired it since.
    failed_at: Option<u64>,
}

#[derive(Default)]
pub(super) struct EventReader {
    /// The number of the last event that was read.
    pub(super) last_seq: u64,
    services: BTreeMap<String, Notes>,
    /// The trees that have given up.
    ended: BTreeMap<String, RowFault>,
    /// What cannot be written, by the kind of problem and its subject.
    unwritable: BTreeMap<(ProblemKind, String), String>,
    /// The jobs whose last run has failed, each with the description.
    failed_runs: BTreeMap<String, String>,
    /// The jobs that have missed or skipped a run, and since when no run has made up for that.
    behind: BTreeMap<String, u64>,
    /// Those of the jobs that have succeeded since they last lost a run. A skip is shown for
    /// longer than that.
    has_caught_up: BTreeSet<String>,
    /// The failed runs whose rows are gone with their tree before they could become problems.
    lost_runs: Vec<Finding>,
    /// The runs that were cut short by a stop of their supervisor, after which no row shows the
    /// failure.
    cut_runs: Vec<Finding>,
    /// The applied revision of each tree, unless it has become live.
    deploys: BTreeMap<String, u64>,
    /// The paths that those revisions add or change, except for those that were failing already.
    changed: BTreeSet<String>,
    /// Those of the paths that have been started since. Until then, a child runs the
    /// previous revision, for example while the apply waits for it because it is busy.
    deployed: BTreeSet<String>,
    /// The paths that were degraded before they got those revisions, and have not crashed since.
    degraded_before: BTreeSet<String>,
    /// The trees of those revisions that have no other revision to go back to.
    without_rollback: BTreeSet<String>,
}

impl EventReader {
    /// Reads an event, unless it was read before.
    pub(super) fn read(&mut self, event: &FactLine, now: u64, tracker: &mut Tracker) {
        if event.seq <= self.last_seq {
            return;
        }
        self.last_seq = event.seq;

        let kind = event.event_kind();
        // This comes first, because a start resets the notes about the previous run.
        self.read_change(kind, event, now, tracker);
        self.read_run(kind, event, now, tracker);
        self.read_job(kind, event, now, tracker);
        self.read_host(kind, event);
    }

    fn notes(&mut self, path: &str) -> &mut Notes {
        self.services.entry(path.to_owned()).or_default()
    }

    /// Returns whether the last run of a child at or below `top` has failed.
    fn is_failing(&self, top: &str) -> bool {
        range_within(&self.services, top)
            .any(|(path, notes)| is_within(path, top) && notes.failure.is_some())
    }

    /// Returns whether a failure at or below `top` began before the event of a `change`, and is not
    /// over.
    fn has_failed_before(&self, top: &str, change: &FactLine, now: u64, tracker: &Tracker) -> bool {
        let is_recent = |at: u64| change.at < at + STEADY_AFTER.as_millis() as u64;
        let mut below = range_within(&self.services, top).filter(|(path, _)| is_within(path, top));

        below.any(|(_, notes)| notes.failure.is_some() || notes.failed_at.is_some_and(is_recent))
            || tracker.troubled_within(top, now).iter().any(|path| tracker.has_failed(path))
    }

    /// Notes that an operator has started, restarted or changed `path`.
    fn note_repair(&mut self, path: &str, tracker: &mut Tracker) {
        tracker.note_repair(path);
        if let Some(notes) = self.services.get_mut(path) {
            notes.failed_at = None;
        }
    }

    fn read_run(&mut self, kind: EventKind, event: &FactLine, now: u64, tracker: &mut Tracker) {
        let path = &event.path;

        match (kind, self.services.get_mut(path)) {
            (EventKind::Starting, Some(notes)) => {
                *notes = Notes {
                    last_restart: notes.last_restart,
                    failed_at: notes.failed_at,
                    ..Notes::default()
                };
            }
            (EventKind::DependencyDown, Some(notes)) if !notes.is_excused => {
                notes.is_excused = true;
                match &notes.failure {
                    Some(how) if event.marks().own_failure => {
                        tracker.note_crash(now, restarts_often(path, how))
                    }
                    _ => tracker.note_excuse(now, path),
                }
            }
            (EventKind::Ended, _) if event.is_planned_exit() => self.notes(path).is_remote = true,
            (EventKind::Ended, _) if is_orderly(event) => {}
            (EventKind::Ended | EventKind::StartFailed | EventKind::Sick, _) => {
                let notes = self.notes(path);
                if notes.failure.is_none() {
                    notes.fail(event);
                    tracker.note_failure(now, path);

                    // A failed health check may continue the earlier trouble, but a crash is new.
                    if kind != EventKind::Sick {
                        self.degraded_before.remove(path);
                    }
                }
            }
            (EventKind::Restart, _) if is_unplanned(event) => {
                if let Some(finding) = self.notes(path).restart(path, now) {
                    tracker.note_crash(now, self.with_deploy(finding));
                }
            }
            (EventKind::MemoryMark, _) => {
                self.notes(path).is_over_mark = true;
                tracker
                    .note_crash(now, restarts_often(path, "it keeps growing past its memory mark"));
            }
            // Work that was cut on another host is a problem of that host.
            (EventKind::OutOfMemory | EventKind::BusyExpired, _)
                if event.event() != (EventData::BusyExpired { elsewhere: true }) =>
            {
                let kind = if kind == EventKind::OutOfMemory {
                    ProblemKind::OutOfMemory
                } else {
                    ProblemKind::BusyExpired
                };
                let fault = RowFault::new(path, kind, false, format!("It was {}.", event.text));
                tracker.note_event(now, self.with_deploy(fault.into()));
            }
            _ => {}
        }
    }

    fn read_job(&mut self, kind: EventKind, event: &FactLine, now: u64, tracker: &mut Tracker) {
        let path = &event.path;
        if matches!(kind, EventKind::JobMissed | EventKind::JobSkipped)
            && self.has_caught_up.remove(path)
        {
            self.behind.remove(path);
        }

        match kind {
            // The rules for rows decide whether a miss belongs to the problem of a dependency.
            EventKind::JobMissed
                if matches!(
                    event.event(),
                    EventData::JobMissed { planned: false, dependency: None, .. }
                ) =>
            {
                let cause = format!("It {}.", event.text);
                let fault = RowFault::new(path, ProblemKind::JobMissed, false, cause);
                tracker.note_event(now, fault.into());
            }
            EventKind::JobFailed
                if matches!(event.event(), EventData::JobFailed { stays_down: true, .. }) =>
            {
                self.cut_runs.push(lost_run(path, &event.text, "when its supervisor runs again"));
            }
            EventKind::JobFailed if !tracker.is_open(path) => {
                self.failed_runs.insert(path.clone(), event.text.clone());
            }
            EventKind::Done => {
                self.failed_runs.remove(path);
                if self.behind.remove(path).is_some() {
                    self.has_caught_up.insert(path.clone());
                }
            }
            EventKind::ProblemOpened => {
                self.failed_runs.remove(path);
            }
            EventKind::TreeEnded => {
                let lost = self.failed_runs.iter().filter(|(job, _)| is_within(job, path));
                for (job, text) in lost {
                    self.lost_runs.push(lost_run(job, text, "on the node that has the group now"));
                }
                self.failed_runs.retain(|job, _| !is_within(job, path));
            }
            _ => {}
        }
    }

    fn read_change(&mut self, kind: EventKind, event: &FactLine, now: u64, tracker: &mut Tracker) {
        let path = &event.path;

        match kind {
            EventKind::StoppedByHand => {
                let noted = range_within(&self.services, path).map(|(noted, _)| noted.clone());
                for stopped in noted.filter(|noted| is_within(noted, path)).collect::<Vec<String>>()
                {
                    self.services.remove(&stopped);
                }
            }
            EventKind::StartedByHand => self.note_repair(path, tracker),
            EventKind::Restart
                if self.services.get(path).is_some_and(|notes| notes.is_over_mark) => {}
            EventKind::Restart if !is_unplanned(event) => self.note_repair(path, tracker),
            EventKind::StartedByApply | EventKind::RestartedByApply => {
                self.deployed.remove(path);
                self.degraded_before.extend(tracker.troubled_within(path, now));
                if self.has_failed_before(path, event, now, tracker) {
                    self.changed.remove(path);
                } else {
                    self.changed.insert(path.clone());
                }
                self.note_repair(path, tracker);
            }
            // A child that was failing before it got the new revision would fail after a rollback
            // too.
            EventKind::Starting if self.changed.contains(path) && !self.is_failing(path) => {
                self.deployed.insert(path.clone());
            }
            EventKind::Applied => match event.event() {
                EventData::Applied {
                    revision: Some(number),
                    cause: Some(RevisionCause::Apply),
                    ..
                } => {
                    self.deploys.insert(path.clone(), number);
                    self.degraded_before.retain(|degraded| !is_within(degraded, path));
                    self.degraded_before.extend(tracker.troubled_within(path, now));

                    // The failures of an earlier revision must not pass to this one, which may be
                    // the fix.
                    let earlier = self.deployed.iter().filter(|it| is_within(it, path));
                    let failing =
                        earlier.filter(|it| self.has_failed_before(it, event, now, tracker));
                    for failing in failing.cloned().collect::<Vec<String>>() {
                        self.changed.remove(&failing);
                        self.deployed.remove(&failing);
                    }
                }
                _ => {
                    self.deploys.remove(path);
                }
            },
            EventKind::Revision
                if matches!(
                    event.event(),
                    EventData::Revision { state: Some(RevisionState::Live), .. }
                ) =>
            {
                self.deploys.remove(path);
                self.changed.retain(|changed| !is_within(changed, path));
                self.deployed.retain(|changed| !is_within(changed, path));
            }
            _ => {}
        }
    }

    fn read_host(&mut self, kind: EventKind, event: &FactLine) {
        let path = &event.path;
        // Services may share a log file, so the path does not identify what cannot be written.
        let key = |kind: ProblemKind| (kind, event.marks().subject.unwrap_or_default().to_owned());

        match kind {
            EventKind::DaemonStarted => {
                self.ended.clear();
                self.unwritable.clear();
                self.failed_runs.clear();
                self.lost_runs.clear();
                self.cut_runs.clear();
            }
            EventKind::Starting => {
                self.ended.remove(path);
            }
            EventKind::TreeEnded => {
                if let Some(cause) = event.tree_failure_text() {
                    let cause = format!("It gave up: {cause}.");
                    let fault = RowFault::new(path, ProblemKind::TreeEnded, true, cause);
                    self.ended.insert(path.clone(), fault);
                }
            }
            EventKind::HistoryLost => {
                self.unwritable.insert(key(ProblemKind::HistoryLost), event.text.clone());
            }
            EventKind::JournalLost => {
                self.unwritable.insert(key(ProblemKind::JournalLost), event.text.clone());
            }
            EventKind::OutputLost => {
                self.unwritable.insert(key(ProblemKind::OutputLost), event.text.clone());
            }
            EventKind::NotKept => {
                self.unwritable.insert(key(ProblemKind::NotKept), event.text.clone());
            }
            EventKind::HistoryBack => {
                self.unwritable.remove(&key(ProblemKind::HistoryLost));
            }
            EventKind::JournalBack => {
                self.unwritable.remove(&key(ProblemKind::JournalLost));
            }
            EventKind::OutputBack => {
                self.unwritable.remove(&key(ProblemKind::OutputLost));
            }
            EventKind::KeptAgain => {
                self.unwritable.remove(&key(ProblemKind::NotKept));
            }
            _ => {}
        }
    }

    /// Returns whether anything is noted about a path.
    pub(super) fn knows(&self, path: &str) -> bool {
        self.services.contains_key(path) || self.ended.contains_key(path)
    }

    /// Drops the notes about removed paths, which no later start would clear.
    pub(super) fn retain(&mut self, exists: impl Fn(&str) -> bool) {
        self.services.retain(|path, _| exists(path));
        self.ended.retain(|path, _| exists(path));
    }

    /// Returns the runs of jobs that were lost since the last call, in these failover groups or
    /// with their supervisor.
    pub(super) fn take_lost_runs(&mut self, groups: &BTreeSet<String>) -> Vec<Finding> {
        self.lost_runs
            .drain(..)
            .filter(|run| groups.iter().any(|group| is_within(&run.path, group)))
            .chain(self.cut_runs.drain(..))
            .collect()
    }

    /// Notes for which of the deployed trees a rollback would be refused.
    pub(super) fn check_rollbacks(&mut self, can_roll_back: impl Fn(&str) -> bool) {
        self.without_rollback =
            self.deploys.keys().filter(|tree| !can_roll_back(tree)).cloned().collect();
    }

    /// Names the deploy in a fault of a service that it has changed. Starting that service again
    /// would not help.
    fn with_deploy(&self, mut finding: Finding) -> Finding {
        let paths = || ChildPath::new(&finding.culprit).with_ancestors();
        let deploy = paths().last().and_then(|tree| self.deploys.get_key_value(tree));
        let Some((tree, number)) = deploy else { return finding };
        let is_deployed = paths().any(|path| self.deployed.contains(path));
        if !is_deployed || self.degraded_before.contains(&finding.key()) {
            return finding;
        }

        let command = format!("woodward rollback {tree}");
        let text = format!(
            "To go back, run: {command}\nTo find the cause, run: woodward why {}",
            finding.path
        );
        finding.headline =
            Some(format!("{} after the deploy of revision {number}", finding.summary()));
        if !self.without_rollback.contains(tree) {
            finding.advice = Some(Advice { command, text });
            finding.fault.needs_rollback = true;
            finding.fault.cause.push_str(" Before a rollback, restore any code that was replaced.");
        }

        finding
    }

    /// Makes a missed or skipped run critical if no run has succeeded for as long as an outage may
    /// last.
    pub(super) fn escalate_jobs(&mut self, survey: &mut Survey, now: u64) {
        let earlier = std::mem::take(&mut self.behind);
        let is_behind =
            |it: &&mut Finding| matches!(it.kind, ProblemKind::JobMissed | ProblemKind::JobSkipped);

        for finding in survey.faults.iter_mut().filter(is_behind) {
            let since = earlier.get(&finding.path).copied().unwrap_or(now);
            self.behind.insert(finding.path.clone(), since);
            finding.fault.is_failure |= now >= since + CRITICAL_AFTER.as_millis() as u64
                && !self.has_caught_up.contains(&finding.path);
        }
        self.has_caught_up.retain(|path| self.behind.contains_key(path));
    }

    /// Adds what the events have shown to a survey.
    pub(super) fn complete(&self, survey: &mut Survey, is_last: bool) {
        // An exiting daemon may not have published the end of its last tree.
        if is_last {
            for ended in self.ended.values() {
                if !survey.faults.iter().any(|fault| fault.path == ended.path && fault.is_failure) {
                    survey.faults.push(ended.clone().into());
                }
            }
        }
        survey.faults = survey.faults.drain(..).map(|finding| self.with_deploy(finding)).collect();

        // One problem stands for all subjects of a kind, so it must name the risk of each.
        let mut by_kind = BTreeMap::<_, Vec<&str>>::new();
        for ((kind, _), text) in &self.unwritable {
            by_kind.entry(kind).or_default().push(text);
        }
        let unwritable = by_kind
            .into_iter()
            .map(|(kind, texts)| RowFault::new("", kind.clone(), false, join_causes(&texts)));
        survey.faults.extend(unwritable.map(Finding::from));
    }
}

impl Notes {
    fn fail(&mut self, event: &FactLine) {
        self.failure = Some(event.outcome().to_owned());
        self.failed_at = Some(event.at);
        self.is_remote = event.part::<External<'_>>().provider.is_some();
    }

    /// Notes an unplanned restart, and returns the fault that several of them would amount to.
    fn restart(&mut self, path: &str, now: u64) -> Option<Finding> {
        let is_soon = self.last_restart.replace(now).is_some_and(|at| now < at + RECYCLE_EVERY);

        match &self.failure {
            _ if self.is_remote || self.is_excused => None,
            Some(how) => {
                let cause = format!("It restarts often: {how}.");
                Some(RowFault::new(path, ProblemKind::CrashLoop, false, cause).into())
            }
            None if is_soon => {
                Some(restarts_often(path, "it exits without an error soon after each start"))
            }
            None => None,
        }
    }
}

fn join_causes(texts: &[&str]) -> String {
    const MAX_NAMED: usize = 8;
    let named = texts[..texts.len().min(MAX_NAMED)].join(". Also: ");

    match texts.len().saturating_sub(MAX_NAMED) {
        0 => named,
        more => format!("{named}. There are {more} more."),
    }
}

fn restarts_often(path: &str, why: &str) -> Finding {
    let fault =
        RowFault::new(path, ProblemKind::CrashLoop, false, format!("It restarts often: {why}."));
    Finding { headline: Some(format!("{path} keeps restarting")), ..fault.into() }
}

fn lost_run(path: &str, cause: &str, occasion: &str) -> Finding {
    let fault = RowFault::new(path, ProblemKind::JobFailed, false, cause.to_owned());
    let command = format!("woodward start {path}");
    let text = format!("If the run is needed, repeat it {occasion}: {command}");

    Finding {
        headline: Some(format!("{path} has lost a run")),
        advice: Some(Advice { command, text }),
        ..fault.into()
    }
}

/// Returns whether an exit is no failure. A supervisor that gives up exits with the normal reason
/// `shutdown`, so that reason counts only on request or with a status of 0.
fn is_orderly(event: &FactLine) -> bool {
    event.exit().is_some_and(|end| {
        end.failure().is_none()
            && (end.asked || end.reason == Some(Reason::Normal) || end.exit == Some(Exit::Code(0)))
    })
}

fn is_unplanned(restart: &FactLine) -> bool {
    restart.meaning() == Meaning::Restart
}

#[cfg(test)]
mod tests {
    use woodward_host::record::events::typed::End;

    use super::*;

    #[test]
    fn only_a_fault_that_began_with_the_new_revision_is_blamed_on_the_deploy() {
        let applied = || EventData::Applied {
            revision: Some(2),
            cause: Some(RevisionCause::Apply),
            pending: false,
        };
        let changed = || EventData::RestartedByApply { changed: None };
        let start = || EventData::Starting { supervisor: false };
        let crash =
            || EventData::Ended { end: End { exit: Some(Exit::Code(1)), ..End::default() } };

        let pause = || EventData::Plain(EventKind::Released);

        for (events, is_blamed) in [
            (vec![changed(), start(), crash()], true),
            (vec![changed(), start(), crash(), start(), crash()], true),
            (vec![changed(), crash()], false),
            (vec![crash(), changed(), start(), crash()], false),
            (vec![crash(), start(), changed(), start(), crash()], false),
            (vec![crash(), start(), pause(), changed(), start(), crash()], true),
            (vec![changed(), start(), crash(), start(), applied()], false),
            (vec![changed(), start(), crash(), applied(), changed(), start(), crash()], false),
            (vec![changed(), start(), applied(), changed(), start(), crash()], true),
        ] {
            let mut reader = EventReader::default();
            let mut at = 0;
            for event in std::iter::once(applied()).chain(events.iter().cloned()) {
                let path = if event == applied() { "t" } else { "t/a" };
                at += if event == pause() { 60_000 } else { 1 };
                let line = FactLine {
                    seq: reader.last_seq + 1,
                    ..FactLine::new(at, 1, path, 1, event, String::new())
                };
                reader.read(&line, 0, &mut Tracker::default());
            }

            let finding = reader
                .with_deploy(RowFault::new("t/a", ProblemKind::Parked, true, String::new()).into());
            assert_eq!(finding.needs_rollback, is_blamed, "{events:?}");
        }
    }

    #[test]
    fn notes_about_a_removed_service_are_dropped() {
        let mut reader = EventReader::default();
        let mut tracker = Tracker::default();
        for path in ["t/gone", "t/kept"] {
            for kind in [EventKind::StartFailed, EventKind::Parked] {
                let mut fact = FactLine::note(0, 0, path, 1, kind.name(), String::new());
                fact.seq = reader.last_seq + 1;
                reader.read(&fact, 0, &mut tracker);
            }
            assert!(reader.knows(path));
        }
        reader.retain(|path| path == "t/kept");
        assert!(!reader.knows("t/gone"));
        assert!(reader.knows("t/kept"));
    }
}
