//! Selects the events that an init prints. The container's log belongs to its services, so the
//! steps of a start or a stop that goes well are left out. They are still recorded. A service's
//! readiness is printed, because scripts wait for that line.

use std::collections::HashSet;
use std::sync::Arc;

use crate::record::events::fact::FactLine;
use crate::record::events::kinds::EventKind;
use crate::record::events::meaning::Meaning;
use crate::record::events::typed::{EventData, TreeOutcome};
use crate::record::format::parent;

#[derive(Default)]
pub(super) struct InitLog {
    /// The children whose restart has been printed, so that their recovery is printed too.
    restarting: HashSet<String>,
}

impl InitLog {
    /// Returns those of a batch of events that are printed.
    pub(super) fn select<'f>(&mut self, events: &'f [Arc<FactLine>]) -> Vec<&'f FactLine> {
        // These events say more than the exit that precedes them.
        let is_conclusion = |event: &&Arc<FactLine>| {
            matches!(event.event_kind(), EventKind::Done | EventKind::StartFailed)
        };
        let concluded: HashSet<&str> =
            events.iter().filter(is_conclusion).map(|it| it.path.as_str()).collect();

        let is_printed = |event: &&FactLine| match event.event_kind() {
            EventKind::DaemonStarted => event.meaning() == Meaning::DaemonStart { follows: true },
            kind @ (EventKind::Ready | EventKind::Done) => {
                self.restarting.remove(&event.path)
                    || kind == EventKind::Ready
                    || parent(&event.path).is_none()
            }
            EventKind::Ended => {
                event.meaning() != Meaning::Stopped && !concluded.contains(event.path.as_str())
            }
            EventKind::Restart | EventKind::Backoff | EventKind::StartedByHand => {
                // An instance may be gone before it is ready, and would then stay in the set.
                if !event.path.contains('#') {
                    self.restarting.insert(event.path.clone());
                }
                true
            }
            // An operator's reason for a shutdown is recorded with the request to stop.
            EventKind::Asked => event.operator().is_some(),
            // The end of the container's command arrives as a request too, and has been reported.
            EventKind::TreeEnded => !matches!(
                event.event(),
                EventData::TreeEnded { how: Some(TreeOutcome::Stopped), cause: None, .. }
            ),
            EventKind::Adopted
            | EventKind::Started
            | EventKind::MainProcess
            | EventKind::Stopping
            | EventKind::Rests
            | EventKind::JobDue => false,
            _ => true,
        };
        events.iter().map(Arc::as_ref).filter(is_printed).collect()
    }
}
