//! Rows together with their conditions, as they are written to and read from JSON.

use std::borrow::Cow;
use std::collections::HashMap;

use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::flat_row::FlatRow;
use super::{Condition, Conditions, Verdict, plain_verdict};
use crate::os::clock;
use crate::record::format::is_within;
use crate::record::view::Row;

/// One row as `status --json` prints it. [`Row`] is public and cannot gain fields, so the verdict is added here.
#[derive(Clone, Copy, Serialize)]
pub(crate) struct Status<'a> {
    #[serde(flatten)]
    pub row: &'a Row,
    #[serde(flatten)]
    pub verdict: &'a Verdict,
}

/// A row with the fields that come from its plan.
#[derive(Serialize)]
struct WithExternal<'a> {
    #[serde(flatten)]
    status: Status<'a>,
    #[serde(flatten)]
    external: Option<&'a ExternalStatus>,
}

/// The additional fields in the row of a root, of a service with a runbook, or of an external child. The `kind` of an
/// external child is `service`, which earlier clients can read.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ExternalStatus {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub external: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runbook: Option<String>,
    /// The path of the provider, if the child is followed through etcd.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub provider: Option<String>,
    /// The number of the tree's revision in effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision_digest: Option<String>,
}

/// The additional fields by path.
pub(crate) type Externals = HashMap<String, ExternalStatus>;

/// How the rows of a response are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    Full,
    /// Fields that have their default value are left out.
    Compact,
}

/// Returns the response of `/v1/status` for the subtree `top`.
///
/// `rows` is called twice and must yield the same rows both times. That way a large view is never in memory as a whole.
pub(crate) fn json_array<'a, I>(
    rows: impl Fn() -> I,
    top: &str,
    externals: &Externals,
    dropped: impl Fn(&str) -> u64,
    encoding: Encoding,
) -> Vec<u8>
where
    I: Iterator<Item = Cow<'a, Row>>,
{
    let conditions = Conditions::compute(rows(), clock::wall());
    let mut text = vec![b'['];
    for mut row in rows().filter(|row| is_within(&row.path, top)) {
        let dropped = dropped(&row.path);
        if dropped > row.dropped_lines {
            row.to_mut().dropped_lines = dropped;
        }
        if text.len() > 1 {
            text.push(b',');
        }
        let (verdict, external) = (conditions.get(&row), externals.get(&row.path));
        // Writing plain data into memory cannot fail.
        let _ = match encoding {
            Encoding::Full => serde_json::to_writer(
                &mut text,
                &WithExternal { status: Status { row: &row, verdict }, external },
            ),
            Encoding::Compact => {
                let row = FlatRow::new(row.into_owned(), verdict, external.cloned().unwrap_or_default());
                serde_json::to_writer(&mut text, &row)
            }
        };
    }
    text.push(b']');
    text
}

/// Rows with their conditions. This is what a client reads `/v1/status` into.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Report {
    pub rows: Vec<Row>,
    pub conditions: Conditions,
    pub externals: Externals,
}

impl<'de> Deserialize<'de> for Report {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Report, D::Error> {
        deserializer.deserialize_seq(RowReader)
    }
}

/// Reads the rows one at a time, so that they are in memory only once.
struct RowReader;

impl<'de> Visitor<'de> for RowReader {
    type Value = Report;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut rows: A) -> Result<Report, A::Error> {
        let (mut report, mut has_conditions) = (Report::default(), true);
        while let Some(received) = rows.next_element::<FlatRow>()? {
            let (row, verdict, external) = received.into_parts();
            if external != ExternalStatus::default() {
                report.externals.insert(row.path.clone(), external);
            }
            has_conditions &= verdict.is_some();
            report.push(row, verdict.unwrap_or_else(Verdict::unknown));
        }
        Ok(if has_conditions { report } else { Report::assess(report.rows, clock::wall()) })
    }
}

impl Serialize for Report {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(
            self.iter().map(|status| WithExternal { status, external: self.externals.get(&status.row.path) }),
        )
    }
}

impl Report {
    /// Computes the conditions of `rows`.
    pub(crate) fn assess(rows: Vec<Row>, now: u64) -> Report {
        Report {
            conditions: Conditions::compute(rows.iter().map(Cow::Borrowed), now),
            rows,
            externals: Externals::new(),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Status<'_>> {
        self.rows.iter().map(|row| Status { row, verdict: self.conditions.get(row) })
    }

    /// Returns the condition of the first row, which is the root of a tree or subtree.
    pub(crate) fn condition(&self) -> Condition {
        self.iter().next().map_or(Condition::Unknown, |root| root.verdict.condition)
    }

    /// Returns the rows that have no supervisor in this report.
    pub(crate) fn roots(&self) -> impl Iterator<Item = Status<'_>> {
        let mut root: Option<&str> = None;
        self.iter().filter(move |status| {
            let is_root = root.is_none_or(|root| !is_within(&status.row.path, root));
            if is_root {
                root = Some(&status.row.path);
            }
            is_root
        })
    }

    fn push(&mut self, row: Row, verdict: Verdict) {
        if *plain_verdict(row.state) != verdict {
            self.conditions.0.insert(row.path.clone(), verdict);
        }
        self.rows.push(row);
    }

    /// Appends the rows of other trees.
    pub(crate) fn extend(&mut self, other: Report) {
        self.rows.extend(other.rows);
        self.externals.extend(other.externals);
        self.conditions.0.extend(other.conditions.0);
    }

    /// Returns the part at and below `top`.
    pub(crate) fn subtree(&self, top: &str) -> Report {
        let mut part = Report::default();
        for Status { row, verdict } in self.iter().filter(|status| is_within(&status.row.path, top)) {
            part.externals
                .extend(self.externals.get(&row.path).map(|external| (row.path.clone(), external.clone())));
            part.push(row.clone(), verdict.clone());
        }
        part
    }

    /// Marks every row as unknown, because the daemon that reported it no longer answers.
    pub(crate) fn into_unknown(mut self) -> Report {
        for row in &self.rows {
            let services = self.conditions.get(row).services;
            self.conditions.0.insert(row.path.clone(), Verdict { services, ..Verdict::unknown() });
        }
        self
    }
}
