//! Reports a destination that has accepted none of its waiting lines for a minute. Nothing else
//! would reveal it until lines are dropped, and a service that waits drops none.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use woodward_model::util::task::boxed;

use super::sinks::Sinks;
use crate::record::events::kinds::EventKind;
use crate::record::{EventCallback, format};

/// How long a destination may accept none of its waiting lines before that is a problem.
const PROBLEM_AFTER: Duration = Duration::from_secs(60);
/// How often a destination with such a problem is checked.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(1);

impl Sinks {
    /// Makes sure that the destinations are checked. Call this after queueing output.
    pub(super) fn watch_for_stalls(&self) {
        if !self.is_watched.swap(true, Ordering::SeqCst) {
            self.callback.start_watch();
        }
    }

    /// Opens and closes the problems, whose destinations are in `stalled`. Returns the time until
    /// the next check, or `None` if no output is waiting.
    pub(in crate::record) fn check_for_stalls(
        &self,
        stalled: &mut BTreeSet<String>,
        limit: Duration,
    ) -> Option<Duration> {
        let mut silences = Vec::new();
        for (name, queue) in self.destinations() {
            if queue.has_output() {
                silences.push((name, queue.silence()));
            }
        }
        let report = |kind: EventKind, name: &str, text: String| {
            self.callback.note_about(format!("stall of {name}"), "", kind, text);
        };

        let earlier = std::mem::take(stalled);
        for (name, _) in silences.iter().filter(|(_, silence)| *silence >= limit) {
            if !earlier.contains(name) {
                let time = format::span(limit);
                let text = format!("cannot write to {name}: no output was accepted for {time}");
                report(EventKind::OutputLost, name, text);
            }
            stalled.insert(name.clone());
        }
        for name in earlier.difference(stalled) {
            report(EventKind::OutputBack, name, format!("writing to {name} again"));
        }

        let longest = silences.into_iter().map(|(_, silence)| silence).max()?;
        Some(limit.saturating_sub(longest).max(RECOVERY_INTERVAL))
    }
}

impl EventCallback {
    fn start_watch(&self) {
        if let Some(record) = self.0.get().and_then(Weak::upgrade)
            && let Some(runtime) = &record.runtime
        {
            runtime.spawn(boxed(watch(Arc::downgrade(&record.sinks))));
        }
    }
}

/// Checks the destinations until no output is waiting, so that an idle daemon does not wake up.
async fn watch(sinks: Weak<Sinks>) {
    let mut stalled = BTreeSet::new();
    let mut delay = PROBLEM_AFTER;
    loop {
        tokio::time::sleep(delay).await;
        let Some(sinks) = sinks.upgrade() else { return };

        let Some(next) = sinks.check_for_stalls(&mut stalled, PROBLEM_AFTER) else {
            sinks.is_watched.store(false, Ordering::SeqCst);
            // Output that was queued since the check has not started another watch.
            if sinks.destinations().iter().any(|(_, queue)| queue.has_output()) {
                sinks.watch_for_stalls();
            }
            return;
        };
        delay = next;
    }
}
