//! Delivers the remaining output when woodward exits, and reports what is lost.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::stream::Source;
use crate::record::events::kinds::EventKind;
use crate::record::{Record, format};
use crate::util::sync::Locked;

/// The time between two checks of whether a destination still accepts output.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(5);
/// How long an exiting daemon waits for its report of lost output to be written.
const LAST_EVENT_TIMEOUT: Duration = Duration::from_millis(500);

impl Record {
    fn waiting_sources(&self) -> Vec<Arc<Source>> {
        self.0.streams.locked().within(&[]).filter(|source| source.waits()).cloned().collect()
    }

    /// Like [`Record::close`], but for a daemon without a successor. Output with
    /// `log_overflow = "wait"` is delivered first, until its destinations have accepted nothing for
    /// `flush_within`.
    pub(crate) async fn close_for_good(&self) {
        let sources = self.waiting_sources();
        for source in &sources {
            source.reader.locked().seal();
            self.0.logger.poll(source.token);
        }
        self.flush_events();
        self.settled().await;

        let totals = &self.0.deliveries;
        let has_unread =
            |source: &Arc<Source>| source.reader.locked().pipe.unread().unwrap_or(0) > 0;
        let mut progress = totals.progress.load(Ordering::SeqCst);
        let mut progressed_at = Instant::now();
        while sources.iter().any(has_unread) || totals.pending.load(Ordering::SeqCst) > 0 {
            sleep(PROGRESS_INTERVAL).await;

            let latest = totals.progress.load(Ordering::SeqCst);
            if latest != progress {
                progress = latest;
                progressed_at = Instant::now();
            } else if progressed_at.elapsed() >= self.0.places.settings.flush_within.0 {
                return;
            }
        }

        self.0.sinks.drain_journal();
        if !sources.is_empty() {
            self.settled().await;
        }
        self.wait_for_sinks().await;
        self.release_history();
    }

    /// Records the output that is lost because woodward exits before its destination has accepted
    /// it. Call this after [`Record::close_for_good`].
    pub(crate) async fn report_unwritten_output(&self) {
        let unread: u64 =
            self.waiting_sources().iter().map(|source| source.reader.locked().unread_lines()).sum();
        let queued = self.0.sinks.unwritten_lines();
        let batches = self.0.deliveries.pending.load(Ordering::SeqCst);
        if queued + unread == 0 && batches == 0 {
            return;
        }

        let dropped: u64 = self
            .0
            .streams
            .locked()
            .within(&[])
            .map(|source| source.dropped.load(Ordering::Relaxed))
            .sum();
        let earlier = if dropped > 0 {
            format!(", in addition to {dropped} dropped earlier")
        } else {
            String::new()
        };
        let loss = if queued > 0 {
            format!("up to {} lines of output are lost{earlier}: the console", queued + unread)
        } else {
            format!("the last lines of output are lost{earlier}: their destination")
        };
        let waited = format::span(self.0.places.settings.flush_within.0);
        let text = format!("{loss} did not accept them within {waited} (the setting flush_within)");

        self.note("", 0, EventKind::OutputLost.name(), text);
        self.flush_events();
        let _ = timeout(LAST_EVENT_TIMEOUT, self.0.sinks.events_flushed()).await;
    }
}
