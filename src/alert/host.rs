//! Follows the daemon's events and sends alerts about the services of this host, with or without a cluster.
//!
//! The first message is sent a few seconds after its cause, so that one incident produces one message. Events
//! in the next ten minutes are batched into one further message, so that a flapping service does not flood a
//! mailbox.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde_json::json;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::{JoinHandle, spawn};
use tokio::time::{Instant, sleep_until};

use super::notification::{Notification, clip, one_line};
use super::problems::{Course, OpenProblems, Problem, Severity};
use super::{Alerter, REPEAT_AFTER};
use crate::os::clock;
use crate::record::condition::{self, Condition, Verdict};
use crate::record::fact::FactLine;
use crate::record::kinds::FactKind;
use crate::record::{Record, format, kinds};
use crate::runtime::Handle;

/// How long the first alert is delayed. Most incidents are over after this time.
const INCIDENT_TIME: Duration = Duration::from_secs(3);
/// The number of health check failures within [`REPEAT_AFTER`] that triggers an alert.
const MAX_FAILED_CHECKS: usize = 3;
/// After a failure, the supervisor has this long to decide before the condition of the service is read.
const DECISION_TIME: Duration = Duration::from_secs(1);
/// The maximum number of events that one message lists.
const MAX_EVENTS: usize = 40;
/// Unreported events older than this are not sent at startup. They date from a time when alerts were not
/// being sent.
const MAX_UNREPORTED_AGE: Duration = REPEAT_AFTER.saturating_mul(2);
/// How long the daemon waits at shutdown for the last message to be delivered.
const LAST_DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which receivers such as Alertmanager are reminded of the problems that still last.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);
/// The longest summary of one event, in bytes. It keeps a whole message small enough for a pipe.
const MAX_SUMMARY: usize = 500;

/// A task that follows the daemon's events and sends alerts until [`AlertWatcher::finish`] is called.
pub struct AlertWatcher {
    task: JoinHandle<(Alerter, Collector)>,
    record: Record,
    shutdown: tokio::sync::oneshot::Sender<()>,
    runtime: Arc<OnceLock<Handle>>,
}

impl AlertWatcher {
    /// Starts watching new events, and also reports the events that the previous daemon had no time to
    /// report. If `clustered` is set, the cluster reports trees that give up, so this task does not.
    pub fn start(post: Alerter, record: Record, clustered: bool) -> AlertWatcher {
        let (shutdown, ended) = tokio::sync::oneshot::channel();
        let facts = record.follow_facts();
        let mut gathered = Collector::restore(&record, clustered);
        let (own, runtime) = (record.clone(), gathered.runtime.clone());
        let task = spawn(async move {
            gathered.run(&post, facts, &own, ended).await;
            (post, gathered)
        });
        AlertWatcher { task, record, shutdown, runtime }
    }

    /// Lets the watcher read conditions, so that it also reports failed services for which no `parked` event
    /// exists.
    pub fn observe(&self, runtime: &Handle) {
        self.runtime.get_or_init(|| runtime.clone());
    }

    /// Sends the remaining alerts at daemon shutdown, and waits briefly for their delivery.
    pub async fn finish(self) {
        let _ = self.shutdown.send(());
        let Ok((post, gathered)) = self.task.await else { return };
        if post.finish(LAST_DELIVERY_TIMEOUT).await {
            gathered.in_flight_seq.into_iter().for_each(|last| self.record.set_last_alerted_seq(last));
        }
    }
}

/// Turns events into alerts and batches them until the next message is due.
#[derive(Default)]
struct Collector {
    clustered: bool,
    /// The sequence number of the last event processed.
    last_seq: u64,
    /// The sequence number of the last event covered by messages that are not delivered yet. If the daemon
    /// dies before they are, the next daemon sends them.
    in_flight_seq: Option<u64>,
    events: Vec<Alert>,
    due: Option<Instant>,
    sent: Option<Instant>,
    /// The paths, and the kinds of write failures, that have been reported as down.
    reported_down: BTreeSet<String>,
    /// The times of the recent health check failures of each service.
    check_failures: BTreeMap<String, Vec<u64>>,
    runtime: Arc<OnceLock<Handle>>,
    /// The services that have just failed, with the time of the failure.
    suspects: BTreeMap<String, u64>,
    /// The services whose last failure was seen by an earlier daemon, with the time of the failure.
    earlier_suspects: BTreeMap<String, u64>,
    /// The services that are being stopped because their health check failed.
    unhealthy: BTreeSet<String>,
    /// When the conditions of the suspects are read next.
    check_at: Option<Instant>,
    problems: OpenProblems,
    /// When the next reminder is sent, if a receiver needs reminders.
    remind_at: Option<Instant>,
}

/// An event that is worth reporting.
#[derive(Clone, Debug, PartialEq)]
struct Alert {
    at: u64,
    path: String,
    kind: String,
    /// One line that describes the event, such as `acs/web is up again`.
    summary: String,
    /// Whether an operator has to act.
    needs_action: bool,
    /// The problem that the event starts, or the problems that it ends.
    problems: Vec<Problem>,
}

impl Collector {
    /// Creates a collector from the recorded events. It picks up the alerts that the previous daemon
    /// collected but did not send before it died.
    fn restore(record: &Record, clustered: bool) -> Collector {
        let mut gathered = Collector { clustered, ..Collector::default() };
        let known = record.facts("");
        let last = known.last().map_or(0, |last| last.seq);
        let alerted = record.last_alerted_seq().unwrap_or(last);
        let oldest = clock::wall().saturating_sub(MAX_UNREPORTED_AGE.as_millis() as u64);
        for fact in &known {
            match fact.seq > alerted && fact.at >= oldest {
                true => gathered.handle_event(fact),
                false => gathered.replay(fact),
            }
        }
        gathered.last_seq = last;
        record.set_last_alerted_seq(alerted);
        gathered
    }

    async fn run(
        &mut self,
        post: &Alerter,
        mut facts: Receiver<Arc<FactLine>>,
        record: &Record,
        mut ended: tokio::sync::oneshot::Receiver<()>,
    ) {
        self.remind_at = post.needs_reminders().then(|| Instant::now() + INCIDENT_TIME);
        loop {
            let due = self.due.unwrap_or_else(|| Instant::now() + REPEAT_AFTER);
            tokio::select! {
                biased;
                fact = facts.recv() => match fact {
                    Ok(fact) => self.handle_event(&fact),
                    // The receiver fell behind. The record still has the missed events.
                    Err(RecvError::Lagged(_)) => record.facts("").iter().for_each(|fact| self.handle_event(fact)),
                    Err(RecvError::Closed) => break,
                },
                _ = &mut ended => break,
                () = sleep_until(due), if self.due.is_some() => self.send_batch(post),
                () = sleep_until(self.check_at.unwrap_or(due)), if self.check_at.is_some() => self.check_suspects(),
                () = sleep_until(self.remind_at.unwrap_or(due)), if self.remind_at.is_some() => self.remind(post),
                () = post.wait_until_idle(), if self.in_flight_seq.is_some() => {
                    self.in_flight_seq.take().into_iter().for_each(|last| record.set_last_alerted_seq(last));
                }
            }
        }
        if !self.events.is_empty() {
            self.send_batch(post);
        }
    }

    /// Processes one event. Events that were already processed are ignored.
    fn handle_event(&mut self, fact: &FactLine) {
        if fact.seq <= self.last_seq {
            return;
        }
        self.last_seq = fact.seq;
        if self.note_failure(fact) {
            self.suspects.insert(fact.path.clone(), fact.at);
        }
        if let Some(event) = self.alert_for(fact) {
            self.add(event);
        }
    }

    /// Processes an event without reporting it, to learn what is still down.
    fn replay(&mut self, fact: &FactLine) {
        if self.note_failure(fact) {
            self.earlier_suspects.insert(fact.path.clone(), fact.at);
        }
        self.alert_for(fact);
    }

    /// Returns whether an event is the failure of a service. If so, it schedules a check of the suspects.
    fn note_failure(&mut self, fact: &FactLine) -> bool {
        let has_failed = match fact.kind() {
            FactKind::Starting => {
                self.earlier_suspects.remove(&fact.path);
                self.unhealthy.remove(&fact.path);
                false
            }
            FactKind::Sick => {
                self.unhealthy.insert(fact.path.clone());
                false
            }
            // An unhealthy service that is not restarted exits with the reason `shutdown`, as after a manual stop.
            FactKind::Ended => {
                self.unhealthy.remove(&fact.path)
                    || !fact.flag("asked")
                    || matches!(fact.word("reason"), Some("sick" | "not_ready"))
            }
            kind => kind == FactKind::StartFailed,
        };
        if has_failed {
            self.check_at.get_or_insert_with(|| Instant::now() + DECISION_TIME);
        }
        has_failed
    }

    /// Reports the suspects that stay down. A failure that took its supervisor down is reported for the supervisor.
    /// The suspects of an earlier daemon are not reported again, but their reminders and their recovery are sent.
    fn check_suspects(&mut self) {
        let Some(runtime) = self.runtime.get().filter(|runtime| runtime.view().version > 0) else {
            // The daemon is still taking over its trees.
            self.check_at = Some(Instant::now() + DECISION_TIME);
            return;
        };
        let conditions = runtime.conditions();
        self.check_at = None;
        let failed =
            |path: &str| conditions.at(path).filter(|verdict| verdict.condition == Condition::Failed);
        let new = std::mem::take(&mut self.suspects).into_iter().map(|suspect| (suspect, true));
        let earlier = std::mem::take(&mut self.earlier_suspects).into_iter().map(|suspect| (suspect, false));
        for ((path, at), is_new) in new.chain(earlier) {
            if let Some(verdict) = failed(&path)
                && format::parent(&path).is_some_and(|supervisor| failed(supervisor).is_none())
                && self.reported_down.insert(path.clone())
            {
                let summary = format!("{path} has failed. {}", verdict.reason);
                let problems = vec![self.problems.begin(&FactKind::Ended, &path, &summary, at)];
                if is_new {
                    let kind = FactKind::Ended.name().to_owned();
                    self.add(Alert { at, path, kind, summary, needs_action: true, problems });
                } else {
                    self.remind_at = self.remind_at.map(|due| due.min(Instant::now() + INCIDENT_TIME));
                }
            }
        }
    }

    /// Reminds the receivers of the problems that last, and reports those that ended without an event of their own, such
    /// as a parked service that was stopped or removed.
    fn remind(&mut self, post: &Alerter) {
        self.remind_at = Some(Instant::now() + REMINDER_INTERVAL);
        let conditions = self.runtime.get().filter(|_| self.problems.all().next().is_some());
        let conditions = conditions.map(Handle::conditions);
        let mut problems = self.problems.end(|problem| {
            let is_fine =
                |verdict: &Verdict| matches!(verdict.condition, Condition::Healthy | Condition::Stopped);
            problem.severity == Severity::Critical
                && conditions.as_ref().is_some_and(|all| all.at(&problem.path).is_none_or(is_fine))
        });
        // Such a receiver groups alerts itself, so it gets the events that wait for the next batch at once.
        let pending = self.events.iter().flat_map(|event| &event.problems);
        problems
            .extend(pending.filter(|problem| matches!(problem.course, Course::Once | Course::Over)).cloned());
        problems.extend(self.problems.all().cloned());
        if !problems.is_empty() {
            post.remind(problems);
        }
    }

    fn add(&mut self, mut event: Alert) {
        event.summary = clip(&event.summary, MAX_SUMMARY).into_owned();
        self.events.push(event);
        let now = Instant::now();
        let quiet = self.sent.map_or(now, |sent| sent + REPEAT_AFTER);
        self.due.get_or_insert(quiet.max(now + INCIDENT_TIME));
        self.remind_at = self.remind_at.map(|at| at.min(now + INCIDENT_TIME));
    }

    /// Returns the alert for an event, or `None` if it needs none. Also tracks what is down and which health
    /// checks failed.
    fn alert_for(&mut self, fact: &FactLine) -> Option<Alert> {
        let path = &fact.path;
        let (summary, needs_action) = match fact.kind() {
            FactKind::TreeEnded if self.clustered => return None,
            FactKind::TreeEnded => {
                (format!("{path} gave up: {}", condition::tree_failure_cause(fact)?), true)
            }
            FactKind::Parked => {
                self.reported_down.insert(path.clone());
                let retry = fact.text.strip_prefix("parked, ").unwrap_or("no retry is scheduled");
                (format!("{path} is parked: {retry}"), true)
            }
            FactKind::Ready if self.reported_down.remove(path) => (format!("{path} is up again"), false),
            FactKind::JobFailed => {
                self.reported_down.insert(path.clone());
                (format!("{path} has failed: {}", fact.text), true)
            }
            FactKind::JobMissed => (format!("{path} {}", fact.text), true),
            FactKind::Done if self.reported_down.remove(path) => {
                (format!("{path} has succeeded again"), false)
            }
            FactKind::OutOfMemory => (format!("{path} was {}", fact.text), true),
            FactKind::Sick => {
                let times = self.check_failures.entry(path.clone()).or_default();
                times.retain(|at| fact.at.saturating_sub(*at) < REPEAT_AFTER.as_millis() as u64);
                times.push(fact.at);
                if times.len() < MAX_FAILED_CHECKS {
                    return None;
                }
                let count = std::mem::take(times).len();
                (format!("{path} has failed its health check {count} times: {}", fact.text), true)
            }
            FactKind::HistoryLost | FactKind::JournalLost | FactKind::OutputLost | FactKind::NotKept => {
                self.reported_down.insert(fact.kind.clone());
                (fact.text.clone(), true)
            }
            FactKind::HistoryBack | FactKind::JournalBack | FactKind::KeptAgain => {
                if !self.reported_down.remove(&start_of(&fact.kind)) {
                    return None;
                }
                (fact.text.clone(), false)
            }
            // Always report this: it comes once per file, but from whichever service writes first, so it
            // cannot be matched to the failure.
            FactKind::OutputBack => (fact.text.clone(), false),
            _ => return None,
        };
        let problems = match fact.kind() {
            kind if needs_action => vec![self.problems.begin(&kind, path, &summary, fact.at)],
            FactKind::Ready | FactKind::Done => self.problems.end_at(path),
            _ => self.problems.end(|problem| problem.kind == start_of(&fact.kind)),
        };
        Some(Alert {
            at: fact.at,
            path: path.clone(),
            kind: fact.kind.clone(),
            summary,
            needs_action,
            problems,
        })
    }

    fn send_batch(&mut self, post: &Alerter) {
        let events = std::mem::take(&mut self.events);
        self.due = None;
        self.sent = Some(Instant::now());
        post.send(&build_message(&events, &post.settings.node));
        self.in_flight_seq = Some(self.last_seq);
    }
}

/// Returns the kind of the write failure that an event of this kind ends.
fn start_of(kind: &str) -> String {
    kind.replace("_back", "_lost").replace("kept_again", "not_kept")
}

/// Builds one message for all the alerts. The first one that needs action provides the subject.
fn build_message(events: &[Alert], host: &str) -> Notification {
    let first = events.iter().find(|event| event.needs_action).or(events.first());
    let Some(first) = first else { return Notification::default() };
    let more = match events.len() {
        1 => String::new(),
        n => format!(" (other events: {})", n - 1),
    };
    let mut rows: Vec<(&'static str, String)> = vec![("What", first.summary.clone())];
    if events.len() > 1 {
        let shown = events
            .iter()
            .take(MAX_EVENTS)
            .map(|event| format!("{}  {}", format::rfc3339(event.at), event.summary));
        let mut all: Vec<String> = shown.collect();
        if events.len() > MAX_EVENTS {
            all.push(format!("and {} more; run `woodward events` to see all", events.len() - MAX_EVENTS));
        }
        rows.push(("All", all.join("\n")));
    }
    let help = kinds::find(&first.kind).map(|kind| kind.text.replace("@WOODWARD_PATH@", &first.path));
    rows.push((
        "Do",
        if first.needs_action { help.unwrap_or_default() } else { "No action is needed.".to_owned() },
    ));
    rows.push(("When", format!("{} (reported by {host})", format::rfc3339(first.at))));
    let short = first.summary.split(": ").next().unwrap_or(&first.summary);
    Notification {
        subject: one_line(&format!("[woodward {host}] {short}{more}")),
        kind: first.kind.clone(),
        rows,
        repeats: false,
        lost: 0,
        fields: json!({ "node": host, "path": first.path, "at": first.at, "events": events.len() }),
        problems: events.iter().flat_map(|event| event.problems.iter().cloned()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Places;

    fn fact(at: u64, path: &str, kind: &str, text: &str) -> FactLine {
        FactLine::note(at, 1, path, 2, kind, text.to_owned())
    }

    #[test]
    fn only_serious_problems_and_their_recovery_cause_alerts() {
        let mut gathered = Collector::default();
        let mut event = |fact: &FactLine| gathered.alert_for(fact).map(|event| event.summary);
        assert_eq!(event(&fact(0, "t/a", "ended", "ended: exit 1")), None, "a single crash needs no alert");
        assert_eq!(event(&fact(1, "t/a", "ready", "ready")), None);
        let parked = event(&fact(2, "t/a", "parked", "parked until started manually"));
        assert_eq!(parked.as_deref(), Some("t/a is parked: no retry is scheduled"));
        assert_eq!(event(&fact(3, "t/a", "ready", "ready")).as_deref(), Some("t/a is up again"));
        assert_eq!(event(&fact(4, "t/a", "ready", "ready")), None);
        for at in 0..2 {
            assert_eq!(event(&fact(at, "t/b", "sick", "no answer")), None);
        }
        let sick = event(&fact(3, "t/b", "sick", "no answer"));
        assert_eq!(sick.as_deref(), Some("t/b has failed its health check 3 times: no answer"));
        let end = |how: &str| fact(5, "t", "tree_ended", "tree ended: it gave up").with("how", how);
        assert_eq!(event(&end("stopped")), None);
        assert_eq!(event(&end("gave_up")).as_deref(), Some("t gave up: it gave up"));
        let text = "tree ended: its essential child ended with exit";
        let essential =
            |code: u64| fact(6, "t", "tree_ended", &format!("{text} {code}")).with("exit_code", code);
        assert_eq!(event(&essential(0)), None, "its work is done");
        assert_eq!(event(&essential(3)).as_deref(), Some("t gave up: its essential child ended with exit 3"));
        for (path, kind, text) in [
            ("t/a", "output_lost", "cannot write /a: No space left on device"),
            ("t/b", "output_lost", "cannot write /b: No space left on device"),
            ("t/a", "output_back", "writes /a again; 5 lines were dropped"),
            ("t/b", "output_back", "writes /b again; 7 lines were dropped"),
        ] {
            assert_eq!(event(&fact(7, path, kind, text)).as_deref(), Some(text));
        }
    }

    #[tokio::test]
    async fn the_next_daemon_sends_unsent_alerts_once() {
        let dir = tempfile::tempdir().expect("a directory");
        let begin = || {
            let places = Places { journal: dir.path().join("none"), ..Places::new(dir.path().into(), None) };
            let record = Record::open(places, None).expect("a record");
            let gathered = Collector::restore(&record, false);
            let events: Vec<String> = gathered.events.iter().map(|event| event.summary.clone()).collect();
            (record, gathered, events)
        };
        let (record, _, events) = begin();
        assert_eq!(events, [""; 0]);
        record.fact(fact(clock::wall(), "t/a", "parked", "parked, next retry in 5m"));
        record.keep();
        // Simulate the death of the daemon.
        drop(record);
        let (record, mut gathered, events) = begin();
        assert_eq!(events, ["t/a is parked: next retry in 5m"]);
        record.set_last_alerted_seq(gathered.last_seq);
        assert!(
            gathered.alert_for(&fact(clock::wall(), "t/a", "ready", "ready")).is_some(),
            "it is up again"
        );
        assert_eq!(begin().2, [""; 0]);
    }

    #[test]
    fn several_events_are_batched_into_one_message_with_advice() {
        let event = |path: &str, needs_action| Alert {
            at: 0,
            path: path.to_owned(),
            kind: "parked".to_owned(),
            summary: format!("{path} is parked: x\nSubject: y"),
            needs_action,
            problems: Vec::new(),
        };
        let message = build_message(&[event("t/a", false), event("t/b", true)], "gas01");
        assert_eq!(message.subject, "[woodward gas01] t/b is parked (other events: 1)");
        let mail = message.to_email(&["ops@site".to_owned()], None);
        let (head, body) = mail.split_once("\n\n").expect("head and body");
        assert_eq!(head.matches("Subject: ").count(), 1, "{mail}");
        assert!(body.contains("woodward start t/b") && body.contains("t/a is parked"), "{body}");
    }
}
