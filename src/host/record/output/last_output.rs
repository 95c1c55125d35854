//! Delivers the remaining output when woodward exits, and reports what is lost.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use woodward_model::plan::Overflow;
use woodward_model::util::sync::Locked;

use super::stream::Source;
use crate::os::clock;
use crate::record::destinations::sinks::Sinks;
use crate::record::events::fact::FactLine;
use crate::record::events::kinds::EventKind;
use crate::record::events::typed::Marks;
use crate::record::losses::FOLLOWER_GRACE;
use crate::record::{Record, format};

/// The time between two checks of whether a destination still accepts output.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(5);
/// How long an exiting daemon waits for its report of lost output to be written.
const LAST_EVENT_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns whether an exit that began `elapsed` ago must still wait for the output of a pipe.
fn is_being_delivered(source: &Source, sinks: &Sinks, elapsed: Duration) -> bool {
    let backpressure = &source.backpressure;
    let has_rest = backpressure.has_unwritten()
        || (!backpressure.is_lifted() && source.reader.locked().has_rest());
    if !has_rest {
        return false;
    }

    // These services have waited without a limit so far, so their limit begins with the exit.
    let limit = backpressure.flush_within;
    if backpressure.overflow == Overflow::Wait && elapsed < limit {
        return true;
    }

    !sinks.queues(source).any(|queue| queue.is_stalled(limit))
        || sinks.queues(source).any(|queue| queue.has_output() && !queue.is_stalled(limit))
}

impl Record {
    /// Returns all pipes, including those of removed services whose output is not written yet.
    fn all_sources(&self) -> Vec<Arc<Source>> {
        let streams = self.0.streams.locked();
        let removed = streams.removed.iter().filter_map(Weak::upgrade);
        streams.by_path.values().cloned().chain(removed).collect()
    }

    /// Runs `work` on the logger's thread, where no output is between the segment and a queue.
    async fn between_chunks<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let (done, result) = oneshot::channel();
        self.0.logger.then(move || {
            let _ = done.send(work());
        });
        result.await.unwrap_or_default()
    }

    /// Like [`Record::close`], but for a daemon without a successor. Unless a service has
    /// `log_overflow = "drop"`, its output is delivered first, until its destinations have accepted
    /// nothing for `flush_within`.
    pub async fn close_for_good(&self) {
        let began = Instant::now();
        let mut sources = self.all_sources();
        for source in &sources {
            if source.reader.locked().seal() {
                self.0.logger.poll(source.token);
            }
        }
        self.flush_events();

        sources.retain(|source| source.backpressure.overflow != Overflow::Drop);
        while !sources.is_empty() {
            let sinks = self.0.sinks.clone();
            let elapsed = began.elapsed();
            let unfinished = self.between_chunks(move || {
                sources.retain(|source| is_being_delivered(source, &sinks, elapsed));
                sources
            });
            sources = unfinished.await;

            for source in &sources {
                self.0.logger.poll(source.token);
            }
            if !sources.is_empty() {
                sleep(PROGRESS_INTERVAL).await;
            }
        }

        self.close().await;
        self.release_history();
    }

    /// Records the output that is lost because woodward exits before its destination has accepted
    /// it, and keeps the next run from writing it. Call this after [`Record::close_for_good`].
    pub async fn report_unwritten_output(&self) {
        let sources = self.all_sources();
        let counted = self.between_chunks(move || {
            let (mut unwritten, mut unnoted, mut dropped) = (0, 0, 0);
            for source in &sources {
                unwritten += source.losses.unwritten() + source.reader.locked().discard_rest();
                unnoted += source.losses.unnoted();
                dropped += source.losses.dropped();
                source.losses.remove();
            }
            (unwritten, unnoted, dropped)
        });
        let (unwritten, unnoted, dropped): (u64, u64, u64) = counted.await;

        let text = if unwritten > 0 {
            let earlier = match dropped {
                0 => String::new(),
                _ => format!(", in addition to {dropped} dropped earlier"),
            };
            let waited = format::span(self.0.places.settings.flush_within.0);
            format!(
                "up to {unwritten} lines of output are lost{earlier}: their destination did not accept them within {waited} (the setting flush_within)"
            )
        } else if unnoted > 0 {
            format!("{dropped} lines of output are lost: their destination did not accept them")
        } else {
            return;
        };

        let event = FactLine::plain(clock::wall(), 0, "", 0, EventKind::OutputLost, text);
        self.fact(event.with_part(Marks { at_exit: true, ..Marks::default() }));
        self.flush_events();
        let _ = timeout(LAST_EVENT_TIMEOUT, self.0.sinks.events_flushed()).await;
        if self.0.facts.receiver_count() > 0 {
            sleep(FOLLOWER_GRACE).await;
        }
    }
}
