//! Reads the end of the history, back to a given time. Older parts of the history are not read.
//!
//! The files are read backwards instead of being bisected, because timestamps jump when the clock
//! is set. Each jump is recorded after the events that it affects, so a reader that goes backwards
//! knows the correction for every event.

use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use crate::record::events::fact::FactLine;
use crate::record::events::history_tail::{self, Mark, kind_finder};
use crate::record::events::kinds::EventKind;
use crate::record::events::steady::clock_jump;

/// How many events before the window are searched for the one that shows how the previous run has
/// ended.
const MAX_LOOK_BACK: usize = 10_000;

/// Returns whether an event shows that its tree was running, or has ended.
pub(super) fn is_from_engine(fact: &FactLine) -> bool {
    fact.generation != 0 && fact.incident != 0
}

/// The events from a given time on, and the last event before it. If a run begins in the window, it
/// also has the engine's last event before that run, because a tree can be quiet for weeks before a
/// power loss.
pub(super) struct Window {
    /// The JSON of each event and the correction of its time, newest first. Events are decoded
    /// only when they are needed.
    events: Vec<(Box<[u8]>, i64)>,
    /// The time of the oldest event, if the history does not reach back to the start of the
    /// window.
    pub(super) records_since: Option<u64>,
}

impl Window {
    /// Reads a history directory, and the events of the run state that have not reached the
    /// history.
    pub(super) fn read(
        directory: Option<&Path>,
        run: Option<&Path>,
        since: u64,
    ) -> io::Result<Window> {
        let stored = history_tail::open(directory)?;
        let clock_set = kind_finder(EventKind::ClockSet);
        let started = kind_finder(EventKind::DaemonStarted);

        let mut events = Vec::new();
        let mut correction = 0i64;
        let mut is_complete = false;
        let mut look_back = 0;
        let mut oldest = None;
        let mut take = |Mark { at, .. }: Mark, json: &[u8]| {
            if is_complete && look_back == 0 {
                return ControlFlow::Break(());
            }

            let decoded = || serde_json::from_slice::<FactLine>(json).ok();
            let ends_run = look_back > 0 && decoded().is_some_and(|fact| is_from_engine(&fact));
            look_back = if ends_run { 0 } else { usize::saturating_sub(look_back, 1) };
            if !is_complete || ends_run {
                events.push((Box::from(json), correction));
            }
            oldest = Some(at.saturating_add_signed(correction));
            is_complete |= at.saturating_add_signed(correction) < since;

            if clock_set.find(json).is_some() {
                let jump = decoded().map(|fact| clock_jump(&fact));
                correction = correction.saturating_add(jump.unwrap_or(0));
            } else if started.find(json).is_some()
                && decoded().is_some_and(|fact| fact.begins_run())
            {
                // Earlier events are from another boot, which had its own clock.
                correction = 0;
                if !is_complete {
                    look_back = MAX_LOOK_BACK;
                }
            }
            ControlFlow::Continue(())
        };

        if history_tail::unwritten(&stored, run, &mut take)?.is_continue() {
            let _ = history_tail::backwards(&stored, &mut take)?;
        }
        Ok(Window { events, records_since: if is_complete { None } else { oldest } })
    }

    /// Returns the events with corrected times, oldest first.
    pub(super) fn events(self) -> impl Iterator<Item = FactLine> {
        self.events.into_iter().rev().filter_map(|(json, correction)| {
            let fact: FactLine = serde_json::from_slice(&json).ok()?;
            Some(FactLine { at: fact.at.saturating_add_signed(correction), ..fact })
        })
    }
}
