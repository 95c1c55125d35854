//! Checks the nodes' event logs for two epochs of a failover group that overlapped (split brain).
//!
//! An epoch runs on a node from `group_starting` until `group_down`, or until the node's lease
//! ends. For two runs on the same node, the order of the log shows which came first. For runs on
//! different nodes there are two kinds of proof:
//!
//! * **By cause**: the earlier owner logged the end of its run, and *after that* logged that it
//!   handed the group over. The later epoch is that handover or a later one, so no clock is
//!   involved.
//! * **By clocks**: by the nodes' wall clocks, the gap between the two runs is larger than the
//!   possible clock error. Moves that both nodes logged show the offset between their clocks.
//!
//! Anything else is reported as unproved, with the evidence that is missing. The protocol's
//! guarantee that nothing runs past its lease does not count as proof, because that guarantee is
//! what is being audited.
//!
//! [`nodes`] works out which logs belong to the same node.

pub mod nodes;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::{EventData, OrNull};
use woodward_model::util::sort::{CollectMap, StableSort};

/// The event log of one node.
#[derive(Clone, Debug)]
pub struct NodeLog {
    /// The most recent name of the node.
    pub node: String,
    /// The events, in the order in which they were written.
    pub(crate) facts: Vec<FactLine>,
}

/// The result of auditing one group.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Audit {
    /// The name of the group.
    pub group: String,
    /// The runs of the group, sorted by epoch.
    pub lives: Vec<EpochRun>,
    /// For each run after the first, the proof that the previous run had ended.
    pub proofs: Vec<Proof>,
    /// One sentence for each pair of runs that overlapped.
    pub overlaps: Vec<String>,
    /// One sentence for each thing that could not be proved, naming the missing evidence.
    pub unproved: Vec<String>,
}

/// One epoch of a group on one node, from its start to its end.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct EpochRun {
    /// The epoch number.
    pub(crate) epoch: u64,
    /// The name that the node had at the time.
    pub node: String,
    /// The start by that node's wall clock, in milliseconds since 1970.
    pub from: u64,
    /// The end by the same clock, or null if no end was logged.
    pub until: Option<u64>,
    /// Describes how the run ended.
    pub(crate) how: String,
    /// The index of the log that the run comes from.
    #[serde(skip)]
    record: usize,
    /// The indices of the run's first and last event in that log.
    #[serde(skip)]
    lines: (usize, Option<usize>),
    /// A time by which the run must have ended, if its actual end was not logged.
    #[serde(skip)]
    at_the_latest: Option<u64>,
}

/// The proof that an epoch had ended before a later one began.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Proof {
    /// The later epoch.
    pub(crate) epoch: u64,
    /// The kind of proof: `order`, `cause` or `clocks`.
    pub by: &'static str,
    /// The milliseconds from the end of the earlier run to the start of the later one, by their
    /// nodes' clocks.
    pub gap: i64,
}

/// Audits every group that the logs mention. `error` is the largest assumed difference between two
/// nodes' clocks, in milliseconds.
pub fn audit(records: &[NodeLog], error: u64) -> Vec<Audit> {
    let groups: BTreeSet<&str> = (records.iter().flat_map(|record| &record.facts))
        .filter(|fact| {
            fact.has_kind(EventKind::GroupStarting) || fact.has_kind(EventKind::GroupGiven)
        })
        .filter(|fact| !fact.path.is_empty())
        .map(|fact| fact.path.as_str())
        .collect();
    let clocks = Clocks::estimate(records, error);
    let names = &node_names(records);

    let audits =
        groups.iter().map(|group| Auditor { group, records, names, clocks: &clocks }.audit());
    audits.filter(|audit| !audit.lives.is_empty() || !audit.unproved.is_empty()).collect()
}

/// Returns every name under which one of the logs was written. A renamed node has several.
fn node_names(records: &[NodeLog]) -> BTreeSet<&str> {
    let events = records.iter().flat_map(|record| &record.facts);
    let earlier = events.filter_map(nodes::author);

    earlier.chain(records.iter().map(|record| record.node.as_str())).collect()
}

struct Auditor<'a> {
    group: &'a str,
    records: &'a [NodeLog],
    /// The names of the nodes whose logs these are.
    names: &'a BTreeSet<&'a str>,
    clocks: &'a Clocks,
}

/// The result of checking that one run ended before another began.
enum Sequencing {
    Proved(&'static str, i64),
    Overlap(String),
    Unproved(String),
}

impl Auditor<'_> {
    fn audit(&self) -> Audit {
        let mut lives: Vec<EpochRun> =
            (0..self.records.len()).flat_map(|n| self.runs_in_log(n)).collect();
        lives.stable_sort_by(|a, b| (a.epoch, &a.node).cmp(&(b.epoch, &b.node)));
        let mut proofs = Vec::new();
        let mut overlaps = Vec::new();
        let mut unproved = self.missing_logs();
        unproved.extend(self.stray_starts());
        let mut last: BTreeMap<usize, &EpochRun> = BTreeMap::new();
        for run in &lives {
            // It is enough to compare with each node's last run. Its earlier runs ended before that
            // one began, or have been reported already.
            let before: Vec<&EpochRun> = last.values().copied().collect();
            let latest = before.iter().map(|earlier| earlier.epoch).max();
            for earlier in before {
                match self.check_sequence(earlier, run) {
                    Sequencing::Proved(by, gap) if Some(earlier.epoch) == latest => {
                        proofs.push(Proof { epoch: run.epoch, by, gap });
                    }
                    Sequencing::Proved(..) => {}
                    Sequencing::Overlap(text) => overlaps.push(text),
                    Sequencing::Unproved(text) => unproved.push(text),
                }
            }
            last.insert(run.record, run);
        }
        Audit { group: self.group.to_owned(), lives, proofs, overlaps, unproved }
    }

    /// Reports each node that the logs show as an owner of the group, but whose own log is missing.
    fn missing_logs(&self) -> Vec<String> {
        let mut owners = BTreeSet::new();
        for fact in self.records.iter().flat_map(|record| &record.facts) {
            if fact.path == self.group
                && let EventData::GroupGiven { from: OrNull(from), to: OrNull(to), .. } =
                    fact.event()
            {
                owners.extend([from, to].into_iter().flatten());
            }
        }

        let describe = |node: &&str| {
            format!(
                "the event log of {node} is missing, and that node has owned the group; save it there with `woodward events --since 30d --json`, and pass the logs of all nodes as files"
            )
        };
        owners.difference(self.names).map(describe).collect()
    }

    /// Returns the group's runs in the log with the index `of`.
    fn runs_in_log(&self, of: usize) -> Vec<EpochRun> {
        let record = &self.records[of];
        let mut lives: Vec<EpochRun> = Vec::new();
        let mut boot = None;

        for (n, fact) in record.facts.iter().enumerate() {
            let own = fact.path == self.group;
            let open =
                lives.last_mut().filter(|run| run.until.is_none() && run.at_the_latest.is_none());
            match (fact.event_kind(), open) {
                (EventKind::GroupStarting, _) if own => {
                    let Some(epoch) = fact.epoch() else { continue };
                    lives.push(EpochRun {
                        epoch,
                        node: fact.marks().node.unwrap_or(&record.node).to_owned(),
                        record: of,
                        from: fact.at,
                        until: None,
                        how: "has no recorded stop".to_owned(),
                        lines: (n, None),
                        at_the_latest: None,
                    });
                }
                // This event names its epoch, so it overrides an end that was inferred from other
                // events. Two machines may have shared this node name.
                (EventKind::GroupDown, _) if own => {
                    let epoch = fact.epoch();
                    let ended =
                        |run: &&mut EpochRun| Some(run.epoch) == epoch && run.until.is_none();
                    if let Some(run) = lives.iter_mut().rfind(ended) {
                        run.until = Some(fact.at);
                        run.lines.1 = Some(n);
                        run.how = fact.text.clone();
                    }
                }
                (EventKind::TermOver, Some(run)) if own => {
                    run.until = Some(fact.at);
                    run.lines.1 = Some(n);
                    run.how = fact.text.clone();
                }
                // A node kills all its groups before it rejoins.
                (EventKind::ClusterJoined, Some(run)) => {
                    run.at_the_latest = Some(fact.at);
                    run.lines.1 = Some(n);
                    run.how = "has no recorded stop, but its node rejoined later".to_owned();
                }
                (EventKind::DaemonStarted, open) => {
                    let now = fact.boot().map(str::to_owned);
                    let has_rebooted = boot.is_some() && now.is_some() && boot != now;
                    if has_rebooted && let Some(run) = open {
                        run.at_the_latest = Some(fact.at);
                        run.lines.1 = Some(n);
                        run.how = "has no recorded stop, but its node rebooted later".to_owned();
                    }
                    boot = now.or(boot);
                }
                _ => {}
            }
        }

        lives
    }

    /// Checks that `a`, the lower epoch, ended before `b` began.
    fn check_sequence(&self, a: &EpochRun, b: &EpochRun) -> Sequencing {
        let names = format!("epoch {} on {} and epoch {} on {}", a.epoch, a.node, b.epoch, b.node);
        // During an outage of etcd, an operator can stop and start a group within one epoch.
        let is_restart = a.record == b.record
            && a.until.is_some()
            && a.lines.1.is_some_and(|end| end <= b.lines.0);
        if a.epoch == b.epoch && !is_restart {
            return Sequencing::Overlap(format!("{names}: one epoch has two owners"));
        }

        let gap = |until: u64| b.from as i64 - self.clocks.convert(a.record, b.record, until);
        if a.record == b.record {
            return match a.lines.1 {
                Some(end) if end <= b.lines.0 => {
                    Sequencing::Proved("order", gap(a.until.unwrap_or(b.from)))
                }
                Some(_) => Sequencing::Overlap(format!(
                    "{names}: the later epoch started before the earlier one had stopped"
                )),
                None => Sequencing::Overlap(format!(
                    "{names}: the later epoch started, and the earlier one has no recorded stop"
                )),
            };
        }
        if let Some(until) = a.until
            && self.was_handed_over(a, b)
        {
            return Sequencing::Proved("cause", gap(until));
        }

        let error = i64::try_from(self.clocks.error).unwrap_or(i64::MAX);
        match (a.until.map(gap), a.at_the_latest.map(gap)) {
            (Some(gap), _) if gap > error && !self.clocks.was_set_back(a, b) => {
                Sequencing::Proved("clocks", gap)
            }
            (Some(gap), _) if gap < -error && !self.clocks.was_set_back(a, b) => {
                Sequencing::Overlap(format!(
                    "{names}: {} started {} ms before {} had stopped ({})",
                    b.node, -gap, a.node, a.how
                ))
            }
            (Some(_), _) if self.clocks.was_set_back(a, b) => Sequencing::Unproved(format!(
                "{names}: their order is unknown, because a clock was set back between the stop and the start"
            )),
            (Some(gap), _) => Sequencing::Unproved(format!(
                "{names}: their order is uncertain, because the stop and the start are {gap} ms apart and the nodes' clocks may differ by {error} ms"
            )),
            (None, Some(latest)) if latest > error => Sequencing::Proved("clocks", latest),
            (None, _) => Sequencing::Unproved(format!(
                "{names}: the earlier epoch {}{}",
                a.how,
                self.describe_silence(a, b)
            )),
        }
    }

    /// Returns whether the owner of `a` logged a handover after `a` ended, to the epoch of `b` or
    /// an earlier one.
    fn was_handed_over(&self, a: &EpochRun, b: &EpochRun) -> bool {
        let Some(end) = a.lines.1 else { return false };
        self.records[a.record].facts[end..].iter().any(|fact| {
            let epoch = fact.epoch().unwrap_or_default();
            matches!(fact.event(), EventData::GroupGiven { from: OrNull(Some(from)), .. } if from == a.node)
                && fact.path == self.group
                && epoch > a.epoch
                && epoch <= b.epoch
        })
    }

    /// Returns a clause that says for how long the owner of `b` saw no heartbeat from the owner of
    /// `a`, or an empty string.
    fn describe_silence(&self, a: &EpochRun, b: &EpochRun) -> String {
        let facts = &self.records[b.record].facts[..=b.lines.0];
        let silent = facts.iter().rev().find_map(|fact| match fact.event() {
            EventData::NodeDead { about, silent } if about == Some(&a.node) => silent,
            _ => None,
        });
        silent.map_or(String::new(), |ms| {
            format!(
                "; {} had seen no heartbeat from {} for {ms} ms, which is longer than the lease",
                b.node, a.node
            )
        })
    }

    /// Reports the first service on each node that was started outside all runs of its group.
    /// Events before the first run are ignored.
    fn stray_starts(&self) -> Vec<String> {
        let below = format!("{}/", self.group);
        let mut found = Vec::new();
        for (n, record) in self.records.iter().enumerate() {
            let lives = self.runs_in_log(n);
            let Some(first) = lives.first().map(|run| run.lines.0) else { continue };
            let within = |n: usize| {
                lives.iter().any(|run| run.lines.0 <= n && run.lines.1.is_none_or(|end| n <= end))
            };
            let stray = record.facts.iter().enumerate().skip(first).find(|(n, fact)| {
                fact.has_kind(EventKind::Started) && fact.path.starts_with(&below) && !within(*n)
            });
            if let Some((_, fact)) = stray {
                found.push(format!(
                    "{} was started on {} outside any epoch",
                    fact.path, record.node
                ));
            }
        }
        found
    }
}

/// What is known about the offsets between the nodes' wall clocks. A node is identified by the
/// index of its log.
#[derive(Debug)]
pub(crate) struct Clocks {
    /// The largest assumed difference between two clocks beyond their measured offset, in
    /// milliseconds.
    error: u64,
    /// For each pair of nodes, how far the second clock is ahead, and the number of common moves
    /// from which that was measured.
    offsets: BTreeMap<(usize, usize), (i64, usize)>,
    /// For each node, the indices of the events at which its clock had been set back.
    backward_steps: Vec<Vec<usize>>,
}

/// The number of moves that two nodes must both have logged before their measured offset is used.
const MIN_COMMON_MOVES: usize = 3;

impl Clocks {
    fn estimate(records: &[NodeLog], error: u64) -> Clocks {
        let mut offsets = BTreeMap::new();
        for (a, of_a) in records.iter().enumerate() {
            for (b, of_b) in records.iter().enumerate().filter(|(b, _)| *b != a) {
                let given = |record: &NodeLog| -> BTreeMap<(String, u64), u64> {
                    let given =
                        record.facts.iter().filter(|fact| fact.has_kind(EventKind::GroupGiven));
                    given
                        .filter_map(|fact| Some(((fact.path.clone(), fact.epoch()?), fact.at)))
                        .collect_map()
                };
                let of_a = given(of_a);
                let of_b = given(of_b);
                let mut ahead: Vec<i64> = of_a
                    .iter()
                    .filter_map(|(key, at)| of_b.get(key).map(|other| *other as i64 - *at as i64))
                    .collect();
                ahead.stable_sort();
                if let Some(median) = ahead.get(ahead.len() / 2) {
                    offsets.insert((a, b), (*median, ahead.len()));
                }
            }
        }
        let back = records.iter().map(|record| {
            let steps = record.facts.windows(2).enumerate();
            steps.filter(|(_, two)| two[1].at + error < two[0].at).map(|(n, _)| n + 1).collect()
        });
        Clocks { error, offsets, backward_steps: back.collect() }
    }

    /// Converts the timestamp `at` from the clock of node `from` to the clock of node `to`.
    fn convert(&self, from: usize, to: usize, at: u64) -> i64 {
        let known = self.offsets.get(&(from, to));
        at as i64 + known.filter(|(_, n)| *n >= MIN_COMMON_MOVES).map_or(0, |(ahead, _)| *ahead)
    }

    /// Returns whether a clock was set back during run `a` or at the start of run `b`. If so, the
    /// clocks prove nothing.
    fn was_set_back(&self, a: &EpochRun, b: &EpochRun) -> bool {
        let within = |run: &EpochRun, from: usize, until: usize| {
            self.backward_steps[run.record].iter().any(|n| (from..=until).contains(n))
        };
        within(a, a.lines.0, a.lines.1.unwrap_or(usize::MAX)) || within(b, b.lines.0, b.lines.0 + 1)
    }
}

#[cfg(test)]
mod tests;
