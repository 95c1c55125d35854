//! The `tracing` subscriber for woodward's own diagnostics, including those of its dependencies.
//!
//! [`Diagnostics`] turns each `tracing` event into a record of the journal's native protocol and
//! queues it for the journal thread. It also prints the event on standard error if that is a
//! terminal or there is no journal.
//!
//! The `tracing-journald` crate is not used, because it writes to a blocking socket from the
//! calling thread and does not report refused records. Only the journal thread may wait for
//! journald, and lost records must be counted.

use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use super::console;
use super::journal::{self, put};
use super::sink_thread::SinkThread;
use crate::settings;

/// The subscriber, with the destinations of the diagnostics.
#[derive(Debug)]
pub(in crate::record) struct Diagnostics {
    /// The journal's queue, or `None` if there is no journal.
    journal: Option<JournalQueue>,
    /// The console's queue, or `None` if diagnostics are not printed.
    console: Option<Arc<SinkThread<console::Job>>>,
    level: LevelFilter,
}

/// The journal's queue, and the counter of the records that it refused.
pub(in crate::record) type JournalQueue = (Arc<SinkThread<journal::Job>>, Arc<AtomicU64>);

impl Diagnostics {
    pub(in crate::record) fn new(
        journal: Option<JournalQueue>,
        console: Option<Arc<SinkThread<console::Job>>>,
        level: settings::Level,
    ) -> Diagnostics {
        let level = match level {
            settings::Level::Off => LevelFilter::OFF,
            settings::Level::Error => LevelFilter::ERROR,
            settings::Level::Warn => LevelFilter::WARN,
            settings::Level::Info => LevelFilter::INFO,
            settings::Level::Debug => LevelFilter::DEBUG,
            settings::Level::Trace => LevelFilter::TRACE,
        };
        Diagnostics { journal, console, level }
    }

    fn send(&self, record: Vec<u8>) {
        let Some((journal, unsent)) = &self.journal else { return };
        let bytes = record.len();
        if !journal.send(journal::Job::Diagnostic(record), bytes) {
            unsent.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Subscriber for Diagnostics {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= self.level
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.level)
    }

    fn event(&self, event: &Event<'_>) {
        let metadata = event.metadata();
        let mut fields = FieldCollector {
            record: Vec::with_capacity(512),
            message: String::new(),
            others: String::new(),
        };
        event.record(&mut fields);
        let FieldCollector { mut record, message, others } = fields;
        put(&mut record, "MESSAGE", message.as_bytes());
        put(&mut record, "SYSLOG_IDENTIFIER", b"woodward");
        let (priority, label) = match *metadata.level() {
            Level::ERROR => (b"3", "error"),
            Level::WARN => (b"4", "warning"),
            Level::INFO => (b"6", "info"),
            Level::DEBUG => (b"7", "debug"),
            Level::TRACE => (b"7", "trace"),
        };
        put(&mut record, "PRIORITY", priority);
        put(&mut record, "TARGET", metadata.target().as_bytes());
        self.send(record);
        if let Some(console) = &self.console {
            let text = format!("woodward: {label}: {message}{others}\n");
            let bytes = text.len();
            // Lines that the console drops are not counted, because only the journal is meant to be
            // complete.
            console.send(console::Job::Diagnostic(text), bytes);
        }
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        // Spans are never enabled, so the ID does not matter.
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

/// Collects the fields of a `tracing` event for the journal and the console.
struct FieldCollector {
    record: Vec<u8>,
    message: String,
    /// All fields except the message, as ` name=value` pairs for the console.
    others: String,
}

impl FieldCollector {
    fn put(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => self.message.push_str(value),
            name => {
                let _ = write!(self.others, " {name}={value}");
                put(&mut self.record, &name.to_uppercase().replace('.', "_"), value.as_bytes());
            }
        }
    }
}

impl Visit for FieldCollector {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.put(field, &format!("{value:?}"));
    }
}
