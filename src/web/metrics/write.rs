//! Writes the OpenMetrics 1.0 text format: families of samples, each with its type and help text.

use std::fmt::Write;

/// The types of metric families that woodward uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MetricType {
    Gauge,
    Counter,
    Info,
}

impl MetricType {
    /// Returns the suffix of the sample names for this type.
    pub(super) fn suffix(self) -> &'static str {
        match self {
            MetricType::Gauge => "",
            MetricType::Counter => "_total",
            MetricType::Info => "_info",
        }
    }
}

/// Builds the metrics text. A family without samples is omitted.
#[derive(Debug, Default)]
pub(super) struct MetricsWriter {
    text: String,
    name: &'static str,
    head: String,
}

impl MetricsWriter {
    /// Starts a metric family. The following samples belong to it.
    pub(super) fn family(&mut self, name: &'static str, kind: MetricType, about: &str) {
        let kind = match kind {
            MetricType::Gauge => "gauge",
            MetricType::Counter => "counter",
            MetricType::Info => "info",
        };
        self.name = name;
        self.head = format!("# TYPE {name} {kind}\n");
        // OpenMetrics declares the unit, which is the suffix of the name, on a line of its own.
        if let Some(unit) = ["seconds", "bytes"].into_iter().find(|unit| name.ends_with(unit)) {
            let _ = writeln!(self.head, "# UNIT {name} {unit}");
        }
        let _ = writeln!(self.head, "# HELP {name} {}", escaped(about));
    }

    /// Writes one sample of the current family.
    pub(super) fn sample(&mut self, suffix: &str, labels: &[(&str, &str)], value: f64) {
        self.text.push_str(&std::mem::take(&mut self.head));
        self.text.push_str(self.name);
        self.text.push_str(suffix);
        if !labels.is_empty() {
            let labels: Vec<String> =
                labels.iter().map(|(name, value)| format!("{name}=\"{}\"", escaped(value))).collect();
            let _ = write!(self.text, "{{{}}}", labels.join(","));
        }
        let _ = writeln!(self.text, " {value}");
    }

    /// Returns the finished text.
    pub(super) fn finish(self) -> String {
        self.text + "# EOF\n"
    }
}

/// Escapes a label value or a help text.
fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}
