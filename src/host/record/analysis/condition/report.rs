//! Rows together with their conditions, as they are written to and read from JSON.

use std::borrow::Cow;
use std::collections::HashMap;

use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use woodward_model::util::sort::StableSort;
use woodward_model::util::values::timestamps::Timestamp;

use super::flat_row::FlatRow;
use super::{
    Condition, Conditions, PROBLEM_AFTER, ProblemKind, RowCondition, RowFault, plain_verdict,
};
use crate::record::analysis::problems::{OpenProblem, ProblemList};
use crate::record::format::is_within;
use crate::record::state::{Cause, ChildState, Delayed, JobState, Moment, RootCause, Wanted};
use crate::record::view::{Row, State};
use crate::record::waits::{OpenWait, Protection};

/// A child with its verdict.
#[derive(Clone, Copy)]
pub struct Status<'a> {
    pub row: &'a ChildState,
    pub verdict: &'a RowCondition,
}

/// One row as `status --json` prints it.
#[derive(Serialize)]
struct JsonRow<'a> {
    #[serde(flatten)]
    row: Row,
    #[serde(flatten)]
    verdict: &'a RowCondition,
    wanted: Wanted,
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<&'a Cause>,
    #[serde(skip_serializing_if = "Option::is_none")]
    root_cause: Option<&'a RootCause>,
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<&'a JobState>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    busy: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    delayed: Option<&'a Delayed>,
    #[serde(skip_serializing_if = "Option::is_none")]
    protection: Option<&'a Protection>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    restart_pending: bool,
    #[serde(flatten)]
    external: Option<&'a ExternalStatus>,
}

impl<'a> Status<'a> {
    fn to_json(self, external: Option<&'a ExternalStatus>) -> JsonRow<'a> {
        let Status { row: child, verdict } = self;

        JsonRow {
            row: child.to_row(),
            verdict,
            wanted: child.wanted,
            cause: child.cause(),
            root_cause: verdict.root.as_deref(),
            job: child.job.as_deref(),
            busy: child.is_busy,
            delayed: child.delayed.as_deref(),
            protection: child.protection.as_deref(),
            restart_pending: child.is_outdated,
            external,
        }
    }
}

impl Serialize for Status<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_json(None).serialize(serializer)
    }
}

/// The additional fields in the row of a root, of a service with a runbook, or of an external
/// child. The `kind` of an external child is `service`, which earlier clients can read.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExternalStatus {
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
    /// The absolute path of the file that the tree runs from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tree_file: Option<String>,
    /// The operations on this path that wait for busy services.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<OpenWait>,
    /// The open problems. `status --json` adds them to the top rows.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<OpenProblem>,
}

/// The additional fields by path.
pub type Externals = HashMap<String, ExternalStatus>;

/// How the rows of a response are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    Full,
    /// Fields that have their default value are left out.
    Compact,
}

/// Returns the response of `/v1/status` for the subtree `top`.
///
/// `rows` is called twice and must yield the same rows both times. That way a large view is never
/// in memory as a whole.
pub fn json_array<'a, I>(
    rows: impl Fn() -> I,
    top: &str,
    externals: &Externals,
    dropped: impl Fn(&str) -> u64,
    encoding: Encoding,
) -> Vec<u8>
where
    I: Iterator<Item = Cow<'a, ChildState>>,
{
    let conditions = Conditions::compute(rows(), Moment::now());

    let mut text = vec![b'['];
    for mut row in rows().filter(|row| is_within(&row.path, top)) {
        let dropped = dropped(&row.path);
        if dropped > row.dropped_lines {
            row.to_mut().dropped_lines = dropped;
        }

        if text.len() > 1 {
            text.push(b',');
        }
        let verdict = conditions.get(&row);
        let external = externals.get(&row.path);
        // Writing plain data into memory cannot fail.
        let _ = match encoding {
            Encoding::Full => {
                serde_json::to_writer(&mut text, &Status { row: &row, verdict }.to_json(external))
            }
            Encoding::Compact => {
                let row =
                    FlatRow::new(row.into_owned(), verdict, external.cloned().unwrap_or_default());
                serde_json::to_writer(&mut text, &row)
            }
        };
    }

    text.push(b']');
    text
}

/// Rows with their conditions. This is what a client reads `/v1/status` into.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Report {
    pub rows: Vec<ChildState>,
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
        let mut report = Report::default();
        while let Some(received) = rows.next_element::<FlatRow>()? {
            let (row, verdict, external) = received.into_parts();
            if external != ExternalStatus::default() {
                report.externals.insert(row.path.clone(), external);
            }
            report.push(row, verdict);
        }

        Ok(report)
    }
}

impl Serialize for Report {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(
            self.iter().map(|status| status.to_json(self.externals.get(&status.row.path))),
        )
    }
}

impl Report {
    /// Like [`Report::of`], for rows without typed records.
    #[cfg(any(test, feature = "testing"))]
    pub fn assess(rows: Vec<Row>, now: u64) -> Report {
        Report::of(rows.into_iter().map(crate::record::state::samples::typed).collect(), now)
    }

    /// Computes the conditions of `rows`. `now` is in milliseconds since 1970.
    pub fn of(rows: Vec<ChildState>, now: u64) -> Report {
        Report {
            conditions: Conditions::compute(rows.iter().map(Cow::Borrowed), Moment::at_wall(now)),
            rows,
            externals: Externals::new(),
        }
    }

    /// Applies the rules for problems to trees whose daemon is gone, or keeps no list of problems.
    pub(crate) fn faults(&self, now: u64) -> Vec<RowFault> {
        let is_unknown = |status: &Status<'_>| status.verdict.condition == Condition::Unknown;

        let known = self
            .iter()
            .filter(|status| !is_unknown(status))
            .map(|status| Cow::Borrowed(status.row));
        let (_, mut faults) = Conditions::with_faults(known, Moment::at_wall(now));
        faults.extend(
            self.roots().filter(is_unknown).map(|root| RowFault::unsupervised(&root.row.path)),
        );

        faults
    }

    /// Returns the problems of trees for which no daemon keeps a list.
    pub fn problems(&self, now: u64) -> Vec<OpenProblem> {
        let since: HashMap<&str, Timestamp> =
            self.rows.iter().filter_map(|row| Some((&*row.path, row.since?))).collect();
        let problem = |fault: &RowFault| {
            OpenProblem::of(fault, since.get(&*fault.path).map_or(now, |since| since.0))
        };

        // Without the events, a single restart cannot be told from a crash loop.
        let counts = |fault: &&RowFault| {
            fault.kind != ProblemKind::CrashLoop
                || u128::from(fault.lasted) >= PROBLEM_AFTER.as_millis()
        };

        self.faults(now).iter().filter(counts).map(problem).collect()
    }

    pub fn iter(&self) -> impl Iterator<Item = Status<'_>> {
        self.rows.iter().map(|row| Status { row, verdict: self.conditions.get(row) })
    }

    /// Returns the operations that wait for busy services, oldest first.
    pub fn waits(&self) -> Vec<&OpenWait> {
        let mut waits: Vec<&OpenWait> =
            self.externals.values().flat_map(|fields| &fields.waits).collect();
        waits.stable_sort_by(|one, other| (&one.since, &one.id).cmp(&(&other.since, &other.id)));
        waits
    }

    /// Returns the condition of the first row, which is the root of a tree or subtree.
    pub fn condition(&self) -> Condition {
        self.iter().next().map_or(Condition::Unknown, |root| root.verdict.condition)
    }

    /// Returns the rows that have no supervisor in this report.
    pub fn roots(&self) -> impl Iterator<Item = Status<'_>> {
        let mut root: Option<&str> = None;
        self.iter().filter(move |status| {
            let is_root = root.is_none_or(|root| !is_within(&status.row.path, root));
            if is_root {
                root = Some(&status.row.path);
            }
            is_root
        })
    }

    fn push(&mut self, row: ChildState, verdict: RowCondition) {
        if *plain_verdict(row.state) != verdict {
            self.conditions.0.insert(row.path.clone(), verdict);
        }
        self.rows.push(row);
    }

    /// Adds each problem to the top row that it concerns. The first row also gets those of the
    /// host, and of failover groups without rows.
    pub fn with_problems(mut self, list: ProblemList) -> Report {
        let tops: Vec<String> = self.roots().map(|root| root.row.path.clone()).collect();

        for problem in list.problems {
            if let Some(top) =
                tops.iter().find(|top| is_within(&problem.path, top)).or(tops.first())
            {
                self.externals.entry(top.clone()).or_default().problems.push(problem);
            }
        }
        self
    }

    /// Appends the rows that this report lacks. The daemon of a subtree also has rows for the
    /// supervisors above it, but knows nothing about their other children.
    #[cfg(feature = "full")]
    pub fn extend_with_new(&mut self, mut other: Report) {
        let known: std::collections::HashSet<&str> =
            self.rows.iter().map(|row| row.path.as_str()).collect();
        other.rows.retain(|row| !known.contains(row.path.as_str()));
        other.conditions.0.retain(|path, _| !known.contains(path.as_str()));
        other.externals.retain(|path, _| !known.contains(path.as_str()));

        self.extend(other);
    }

    /// Gives the row at `path` the condition and the reason of `verdict`, if it is healthy.
    #[cfg(feature = "full")]
    pub fn overrule_healthy(&mut self, path: &str, verdict: RowCondition) {
        let Some(row) = self.rows.iter().find(|row| row.path == path) else { return };
        let own = self.conditions.get(row);

        if own.condition == Condition::Healthy {
            let verdict =
                RowCondition { services: own.services, root: own.root.clone(), ..verdict };
            self.conditions.0.insert(row.path.clone(), verdict);
        }
    }

    /// Appends the rows of other trees.
    pub fn extend(&mut self, other: Report) {
        self.rows.extend(other.rows);
        self.externals.extend(other.externals);
        self.conditions.0.extend(other.conditions.0);
    }

    /// Returns the part at and below `top`.
    pub fn subtree(&self, top: &str) -> Report {
        let mut part = Report::default();
        for Status { row, verdict } in self.iter().filter(|status| is_within(&status.row.path, top))
        {
            if let Some(external) = self.externals.get(&row.path) {
                part.externals.insert(row.path.clone(), external.clone());
            }
            part.push(row.clone(), verdict.clone());
        }
        part
    }

    /// Marks every row as unknown, because the daemon that reported it no longer answers.
    pub fn into_unknown(mut self) -> Report {
        for row in &self.rows {
            let services = self.conditions.get(row).services;
            // These children stay down with or without a daemon, so their supervisors explain
            // nothing.
            let stays_down = row.state == State::Parked || row.is_stopped_by_operator();
            let root = if stays_down {
                let alone = Report::of(vec![row.clone()], 0);
                alone.conditions.get(row).root.clone()
            } else {
                None
            };
            self.conditions.0.insert(
                row.path.clone(),
                RowCondition { services, root, ..RowCondition::unknown() },
            );
        }
        self
    }
}
