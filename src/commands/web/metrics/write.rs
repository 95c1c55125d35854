//! Writes metrics as text: families of samples, each with its type and help text.

use std::fmt::Write;

use super::families::{Family, MetricType};

/// A text format for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// OpenMetrics 1.0
    #[default]
    Openmetrics,
    /// The classic Prometheus text format, version 0.0.4
    Prometheus,
}

impl Format {
    /// Returns the format that an `Accept` header prefers. OpenMetrics wins a tie.
    #[cfg(feature = "web")]
    pub(crate) fn accepted_by(accept: &str) -> Format {
        let quality = |wanted: &str| {
            let ranges =
                accept.split(',').map(|range| range.split(';').map(str::trim).collect::<Vec<_>>());
            let matching = ranges.filter(|parts| parts[0].eq_ignore_ascii_case(wanted));
            let of = |parts: Vec<&str>| {
                parts.iter().find_map(|part| part.strip_prefix("q=")?.parse().ok())
            };
            matching.map(|parts| of(parts).unwrap_or(1.0)).fold(0.0, f32::max)
        };
        if quality("text/plain") > quality("application/openmetrics-text") {
            Format::Prometheus
        } else {
            Format::Openmetrics
        }
    }

    #[cfg(feature = "web")]
    pub(crate) fn content_type(self) -> &'static str {
        match self {
            Format::Openmetrics => super::CONTENT_TYPE,
            Format::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
        }
    }
}

/// Builds the metrics text. A family without samples is omitted.
#[derive(Debug, Default)]
pub(super) struct MetricsWriter {
    format: Format,
    text: String,
    family: Option<&'static Family>,
    head: String,
}

impl MetricsWriter {
    pub(super) fn new(format: Format) -> MetricsWriter {
        MetricsWriter { format, ..MetricsWriter::default() }
    }

    /// Starts a metric family. The following samples belong to it.
    pub(super) fn family(&mut self, family: &'static Family) {
        let &Family { name, kind, about, .. } = family;
        let suffix = kind.suffix();
        let kind = match kind {
            // A parser of the classic format would drop the whole page for the type `info`.
            MetricType::Info if self.format == Format::Prometheus => "gauge",
            _ => kind.name(),
        };
        self.family = Some(family);
        if self.format == Format::Prometheus {
            // The classic format names a family like its samples, and does not escape quotes in a
            // help text.
            let about = escaped(about).replace("\\\"", "\"");
            self.head = format!("# HELP {name}{suffix} {about}\n# TYPE {name}{suffix} {kind}\n");
            return;
        }
        self.head = format!("# TYPE {name} {kind}\n");
        // OpenMetrics declares the unit, which is the suffix of the name, on a line of its own.
        if let Some(unit) = ["seconds", "bytes"].into_iter().find(|unit| name.ends_with(unit)) {
            let _ = writeln!(self.head, "# UNIT {name} {unit}");
        }
        let _ = writeln!(self.head, "# HELP {name} {}", escaped(about));
    }

    /// Writes one sample of the current family.
    pub(super) fn sample(&mut self, labels: &[(&str, &str)], value: f64) {
        let Some(family) = self.family else { return };
        debug_assert!(
            labels.iter().map(|(name, _)| name).eq(family.labels),
            "the reference lists other labels for {}",
            family.name
        );

        self.text.push_str(&std::mem::take(&mut self.head));
        self.text.push_str(family.name);
        self.text.push_str(family.kind.suffix());
        if !labels.is_empty() {
            let labels: Vec<String> = labels
                .iter()
                .map(|(name, value)| format!("{name}=\"{}\"", escaped(value)))
                .collect();
            let _ = write!(self.text, "{{{}}}", labels.join(","));
        }
        let _ = writeln!(self.text, " {value}");
    }

    /// Returns the finished text.
    pub(super) fn finish(self) -> String {
        self.text + if self.format == Format::Openmetrics { "# EOF\n" } else { "" }
    }
}

/// Escapes a label value or a help text.
fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}
