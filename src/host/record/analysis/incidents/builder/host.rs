//! Builds the incidents of woodward itself, its host and its cluster.

use woodward_model::plan::ChildPath;

use super::super::window::is_from_engine;
use super::{Builder, Draft, Escalation, Kind, MAX_ESCALATIONS, Outcome, QUIET_TIME, push_limited};
use crate::record::events::fact::FactLine;
use crate::record::events::kinds::{self, EventKind, Weight};
use crate::record::events::typed::EventData;

/// Problems of the host that last for a while: the event that reports one, and the events that end
/// it.
const LASTING: [(EventKind, &[EventKind]); 12] = [
    (EventKind::HistoryLost, &[EventKind::HistoryBack]),
    (EventKind::JournalLost, &[EventKind::JournalBack]),
    (EventKind::OutputLost, &[EventKind::OutputBack]),
    (EventKind::NotKept, &[EventKind::KeptAgain]),
    (EventKind::ProviderLost, &[EventKind::ProviderBack]),
    (EventKind::NodeDead, &[EventKind::NodeBack]),
    (EventKind::StoreAway, &[EventKind::StoreBack, EventKind::ClusterJoined]),
    (EventKind::StoreRefused, &[EventKind::StoreBack, EventKind::ClusterJoined]),
    (EventKind::StoreOlder, &[EventKind::ClusterJoined]),
    (EventKind::NameTaken, &[EventKind::ClusterJoined]),
    (EventKind::TermOver, &[EventKind::ClusterJoined]),
    (EventKind::GroupBroken, &[EventKind::GroupGiven, EventKind::GroupStarting]),
];

/// The events that report data which cannot be written. A full disk causes several of them at once.
const STORAGE: [EventKind; 4] =
    [EventKind::HistoryLost, EventKind::JournalLost, EventKind::OutputLost, EventKind::NotKept];

impl Builder {
    pub(super) fn note_running_trees(&mut self, fact: &FactLine) {
        if is_from_engine(fact) {
            self.is_running = !fact.has_kind(EventKind::TreeEnded);
        }

        let tree = ChildPath::new(&fact.path).tree();
        match fact.event_kind() {
            EventKind::Ready if !self.running_trees.contains(tree) => {
                self.running_trees.insert(tree.to_owned());
            }
            EventKind::TreeEnded | EventKind::GroupDown => {
                self.running_trees.remove(tree);
            }
            _ => {}
        }
    }

    pub(super) fn daemon_started(&mut self, fact: &FactLine, follows: bool) {
        // A new daemon reports again whatever is still wrong with the host.
        for (_, number) in std::mem::take(&mut self.lasting) {
            self.drafts[number].settle_one(fact.at, Outcome::Unknown);
        }
        self.host.clear();

        let is_upgrade = matches!(fact.event(), EventData::DaemonStarted { planned: true, .. });
        let cause = if is_upgrade {
            "woodward was upgraded"
        } else if follows {
            "a new daemon took over, after an upgrade or a crash of woodward"
        } else {
            "woodward started again without having been shut down, as after a power loss"
        };
        if self.is_running || !self.running_trees.is_empty() {
            let number = self.begin(fact, Kind::Host, cause.to_owned());
            self.drafts[number].incident.planned = is_upgrade;
            self.drafts[number].affects_all = !follows;
        }
        self.running_trees.clear();

        // The problems of services are stored, so they stay open even after a reboot.
        if !follows {
            self.by_number.clear();
            self.last_failure.clear();
            self.held.clear();
        }
    }

    pub(super) fn host_event(&mut self, fact: &FactLine) {
        let kind = fact.event_kind();
        // A log file that works again is reported for whichever service writes first.
        let subject = match fact.event() {
            EventData::Plain(EventKind::OutputLost | EventKind::OutputBack) => "",
            EventData::NodeDead { about, .. }
            | EventData::NodeBack { about }
            | EventData::NodeFenced { about, .. } => about.unwrap_or_default(),
            _ => &fact.path,
        };

        for (problem, _) in LASTING.iter().filter(|(_, ends)| ends.contains(&kind)) {
            let key = (*problem, subject.to_owned());
            self.host.remove(&key);
            if let Some(number) = self.lasting.remove(&key) {
                self.drafts[number].settle_one(fact.at, Outcome::Recovered);
            }
        }

        let lasts = LASTING.iter().any(|(problem, _)| *problem == kind);
        if kind == EventKind::JobDue {
            self.host.remove(&(EventKind::JobMissed, fact.path.clone()));
        }
        if !is_notable(fact, lasts) || self.charge_miss(fact) {
            return;
        }

        let origin = match fact.event() {
            EventData::JobMissed { planned: true, .. } => Kind::Operator,
            EventData::JobMissed { .. } => Kind::Failure,
            _ => Kind::Host,
        };

        let key = (kind, subject.to_owned());
        let repeats = |draft: &Draft| {
            let is_further_miss = kind == EventKind::JobMissed && draft.incident.kind == origin;
            let is_recent = fact.at.saturating_sub(draft.changed) <= QUIET_TIME;
            draft.down > 0 || is_further_miss || (draft.incident.cause == fact.text && is_recent)
        };
        if let Some(&number) = self.host.get(&key)
            && repeats(&self.drafts[number])
        {
            self.drafts[number].changed = fact.at;
            return;
        }

        // State that could not be saved for one service has no event that ends it.
        let has_end = lasts && (fact.path.is_empty() || kind != EventKind::NotKept);
        let joined = if has_end { self.join_storage_incident(fact) } else { None };
        let number = joined.unwrap_or_else(|| self.begin(fact, origin, fact.text.clone()));
        if has_end {
            self.drafts[number].down += 1;
            self.lasting.insert(key.clone(), number);
        }
        self.host.insert(key, number);
    }

    /// Adds a report of unwritten data to the open incident of another such report, if there is
    /// one.
    fn join_storage_incident(&mut self, fact: &FactLine) -> Option<usize> {
        if !STORAGE.contains(&fact.event_kind()) {
            return None;
        }

        let number = *STORAGE.iter().find_map(|kind| self.lasting.get(&(*kind, String::new())))?;
        let escalation =
            Escalation { at: fact.at, path: fact.path.clone(), text: fact.text.clone() };
        push_limited(&mut self.drafts[number].incident.escalations, escalation, MAX_ESCALATIONS);
        Some(number)
    }
}

fn is_notable(fact: &FactLine, lasts: bool) -> bool {
    match fact.event() {
        // The event about the whole node names the groups.
        EventData::TermOver { .. } => fact.path.is_empty(),
        EventData::GroupGiven { why, .. } => why != Some("first"),
        // The exit of the run has begun an incident already.
        EventData::JobFailed { .. } => false,
        EventData::JobMissed { .. }
        | EventData::NodeFenced { .. }
        | EventData::Maintenance { .. } => true,
        EventData::Plain(EventKind::ApplyRefused) => true,
        _ => lasts || kinds::find(&fact.kind).is_some_and(|kind| kind.weight == Weight::Error),
    }
}
