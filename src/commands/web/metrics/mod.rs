//! Exports the status of this host's daemons as OpenMetrics or in the classic Prometheus format.
//!
//! No state is kept here. For each scrape, the daemons are queried ([`read`]) and their responses
//! are formatted ([`text`]). The labels are `tree` and `path`, and a removed child has no series.
//! Counters belong to the daemon and reset when it restarts.
//!
//! A daemon of the small build has no `/v1/usage`, and one outside a
//! cluster has no `/v1/cluster`. Those metric families are then omitted.

pub(crate) mod families;
mod write;

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::timeout;
use woodward_host::record::analysis::condition::{Report, Status};
use woodward_host::record::analysis::problems::OpenProblem;
use woodward_host::record::analysis::tally::Restarted;
use woodward_host::record::format::from_rfc3339;
use woodward_host::record::state::ChildState;
use woodward_host::record::view::{Health, Kind, State};
use woodward_model::plan::ChildPath;
use woodward_model::util::report::Failure;
use woodward_model::util::task::spawn;
use woodward_server::cluster::survival::Answer;
use woodward_server::control::api::{ChannelStatus, ChildUsage, Daemon, RevisionEntry, requests};
use woodward_server::control::client::{self, Answers, Connections, Endpoint};
use woodward_server::control::cluster::condition::ClusterReport;
use woodward_server::control::cluster::status::{Part, Seen};

use super::problems::{AllProblems, InTree};
pub(crate) use write::Format;
use write::MetricsWriter;

/// The HTTP content type of the output of [`text`].
pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// How long to wait for a daemon. It is half of the default scrape timeout of Prometheus.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The responses of this host's daemons.
#[derive(Clone, Debug, Default)]
pub(crate) struct Told {
    /// The data of each daemon that responded.
    pub all: Vec<DaemonAnswer>,
    /// Why the other daemons did not respond, one line each.
    pub silent: Option<Failure>,
}

impl Told {
    /// Returns whether the daemon at `endpoint` answered.
    #[cfg(feature = "web")]
    pub(super) fn has_answer_from(&self, endpoint: &Endpoint) -> bool {
        self.all.iter().any(|answer| answer.daemon == endpoint.daemon)
    }
}

/// The data that one daemon reported.
#[derive(Clone, Debug)]
pub(crate) struct DaemonAnswer {
    daemon: Daemon,
    report: Report,
    problems: AllProblems,
    usage: Vec<ChildUsage>,
    cluster: Option<ClusterReport>,
    revisions: Vec<RevisionEntry>,
    channels: Vec<ChannelStatus>,
}

/// Queries one daemon for all data that the metrics need.
pub(crate) async fn read(endpoint: &Endpoint) -> Result<DaemonAnswer, Failure> {
    let connections = Connections::default();
    let socket = &endpoint.socket;
    let report = connections.call(socket, requests::Status::default()).await?;
    let problems = connections.call(socket, requests::Problems).await;
    Ok(DaemonAnswer {
        daemon: endpoint.daemon.clone(),
        problems: AllProblems::of_daemon(endpoint, problems, &report)?,
        report,
        usage: client::if_supported(connections.call(socket, requests::Usage::default()).await)?
            .unwrap_or_default(),
        cluster: client::if_supported(connections.call(socket, requests::Cluster).await)?,
        revisions: client::if_supported(
            connections.call(socket, requests::Revisions::default()).await,
        )?
        .unwrap_or_default(),
        channels: client::if_supported(connections.call(socket, requests::Alerts).await)?
            .unwrap_or_default(),
    })
}

/// Queries all daemons concurrently. A daemon that hangs or has exited does not affect the results
/// of the others.
pub(crate) async fn read_all(Answers { endpoints, silent }: Answers) -> Told {
    let ask = |endpoint: Endpoint| async move {
        match timeout(TIMEOUT, read(&endpoint)).await {
            Ok(answer) => answer,
            Err(_) => Err(client::silent(&endpoint.socket, TIMEOUT).await),
        }
    };
    let asked: Vec<_> = endpoints.into_iter().map(|endpoint| spawn(ask(endpoint))).collect();
    let mut all: Vec<DaemonAnswer> = Vec::new();
    let mut missing = Vec::from_iter(silent);
    for answer in asked {
        match answer.await {
            Ok(Ok(answer)) => all.push(answer),
            Ok(Err(problem)) => missing.push(problem),
            Err(_) => {}
        }
    }

    // The daemon of a subtree also has rows for the supervisors above it, and a series must be
    // unique.
    let mut seen = std::collections::HashSet::new();
    for answer in &mut all {
        answer.report.rows.retain(|row| seen.insert(row.path.clone()));
    }
    Told { all, silent: client::together(missing) }
}

/// Like [`text`], and also reports the conditions of the `absent` trees, which no daemon answers
/// for.
pub(crate) fn text_with_absent(
    Told { all, silent }: &Told,
    absent: &Report,
    format: Format,
) -> String {
    let mut page = MetricsWriter::new(format);
    page.family(&families::UP);
    page.sample(&[], u8::from(!all.is_empty()).into());

    page.family(&families::SILENT);
    let missing = silent.as_ref().map_or(0, |silent| silent.message.lines().count());
    page.sample(&[], missing as f64);

    let daemons = || all.iter().filter(|reading| !reading.daemon.is_for_units());
    page.family(&families::DAEMON);
    for reading in daemons() {
        for tree in &reading.daemon.trees {
            page.sample(&[("tree", tree), ("version", &reading.daemon.woodward)], 1.0);
        }
    }

    page.family(&families::DAEMON_START_TIME_SECONDS);
    for reading in daemons() {
        let started = from_rfc3339(&reading.daemon.started).unwrap_or(0) as f64 / 1000.0;
        for tree in &reading.daemon.trees {
            page.sample(&[("tree", tree)], started);
        }
    }

    page.family(&families::FOLLOWERS_DROPPED);
    for reading in daemons() {
        if let Some(tree) = reading.daemon.trees.first() {
            page.sample(&[("tree", tree)], reading.daemon.dropped as f64);
        }
    }

    write_problems(&mut page, &problems(all, absent));
    write_jobs(&mut page, all);
    write_alert_channels(&mut page, all);
    write_revisions(&mut page, all);
    write_conditions(&mut page, all, absent);
    write_status(&mut page, all);
    write_usage(&mut page, all);
    write_cluster(&mut page, all);
    page.finish()
}

/// Returns the `tree` and `path` labels, followed by `more`.
fn labels<'a>(path: &'a str, more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    let tree = ChildPath::new(path).tree();
    [("tree", tree), ("path", path)].into_iter().chain(more.iter().copied()).collect()
}

/// Returns the problems of the daemons that have answered, and of the `absent` trees.
pub(super) fn problems(all: &[DaemonAnswer], absent: &Report) -> AllProblems {
    all.iter()
        .map(|answer| answer.problems.clone())
        .chain([AllProblems::of_status(absent)])
        .collect()
}

/// Returns the labels that identify a problem, followed by `more`.
fn problem_labels<'a>(
    problem: &'a InTree<OpenProblem>,
    more: &[(&'a str, &'a str)],
) -> Vec<(&'a str, &'a str)> {
    let InTree { tree, entry } = problem;
    [&[("tree", tree.as_str()), ("path", entry.path.as_str()), ("kind", entry.kind.name())], more]
        .concat()
}

/// Texts can change while a problem lasts, so they are kept out of the series that alerts are based
/// on.
fn write_problems(page: &mut MetricsWriter, AllProblems { problems, silences }: &AllProblems) {
    page.family(&families::PROBLEM);
    for problem in problems {
        let silenced = if problem.entry.silence.is_some() { "true" } else { "false" };
        let more = [("severity", problem.entry.severity.name()), ("silenced", silenced)];
        page.sample(&problem_labels(problem, &more), 1.0);
    }

    page.family(&families::PROBLEM_DETAILS);
    for problem in problems {
        let OpenProblem { root, summary, next_step, .. } = &problem.entry;
        let more = [
            ("root", root.as_str()),
            ("summary", summary.as_str()),
            ("next_step", next_step.as_str()),
        ];
        page.sample(&problem_labels(problem, &more), 1.0);
    }

    page.family(&families::PROBLEM_START_TIME_SECONDS);
    for problem in problems {
        page.sample(&problem_labels(problem, &[]), problem.entry.since as f64 / 1000.0);
    }

    page.family(&families::SILENCE_END_TIME_SECONDS);
    for InTree { tree, entry } in silences {
        page.sample(&[("tree", tree), ("path", &entry.path)], entry.until as f64 / 1000.0);
    }
}

fn write_jobs(page: &mut MetricsWriter, all: &[DaemonAnswer]) {
    page.family(&families::JOB_LAST_SUCCESS_TIME_SECONDS);
    for row in all.iter().flat_map(|reading| &reading.report.rows) {
        let Some(job) = &row.job else { continue };
        let at = job.last_success.unwrap_or_default().0;
        page.sample(&labels(&row.path, &[]), at as f64 / 1000.0);
    }
}

fn write_alert_channels(page: &mut MetricsWriter, all: &[DaemonAnswer]) {
    page.family(&families::ALERT_CHANNEL_UP);
    for reading in all {
        let Some(tree) = reading.daemon.trees.first() else { continue };
        for ChannelStatus { channel, error, .. } in &reading.channels {
            page.sample(&[("tree", tree), ("channel", channel)], u8::from(error.is_none()).into());
        }
    }
}

fn write_revisions(page: &mut MetricsWriter, all: &[DaemonAnswer]) {
    let in_effect =
        || all.iter().flat_map(|reading| &reading.revisions).filter(|revision| revision.in_effect);
    page.family(&families::REVISION);
    for revision in in_effect() {
        page.sample(&[("tree", &revision.tree)], revision.number as f64);
    }
    page.family(&families::REVISION_STATE);
    for RevisionEntry { tree, state, digest, .. } in in_effect() {
        page.sample(&[("tree", tree), ("state", state.name()), ("digest", digest)], 1.0);
    }
}

fn write_conditions(page: &mut MetricsWriter, all: &[DaemonAnswer], absent: &Report) {
    let statuses =
        || all.iter().map(|reading| &reading.report).chain([absent]).flat_map(Report::iter);
    page.family(&families::CONDITION);
    for Status { row, verdict } in statuses() {
        page.sample(&labels(&row.path, &[("condition", verdict.condition.name())]), 1.0);
    }
    let counts = || statuses().filter_map(|status| Some((status.row, status.verdict.services?)));
    page.family(&families::SERVICES);
    for (row, count) in counts() {
        page.sample(&labels(&row.path, &[]), count.total as f64);
    }
    page.family(&families::SERVICES_UP);
    for (row, count) in counts() {
        page.sample(&labels(&row.path, &[]), count.up as f64);
    }
}

fn write_status(page: &mut MetricsWriter, all: &[DaemonAnswer]) {
    let rows = || all.iter().flat_map(|reading| &reading.report.rows);
    let mut gauge = |family, value: &dyn Fn(&ChildState) -> Option<f64>| {
        page.family(family);
        for row in rows() {
            if let Some(value) = value(row) {
                page.sample(&labels(&row.path, &[]), value);
            }
        }
    };

    let up = |row: &ChildState| f64::from(u8::from(matches!(row.state, State::Up | State::Done)));
    let of = |row: &ChildState, supervisor: bool| (row.kind == Kind::Supervisor) == supervisor;
    gauge(&families::CHILD_UP, &|row| of(row, false).then(|| up(row)));
    gauge(&families::SUPERVISOR_UP, &|row| of(row, true).then(|| up(row)));
    gauge(&families::HELD, &|row| row.held.as_ref().map(|_| 1.0));
    gauge(&families::RESTART_INTENSITY, &|row| row.limit.map(|limit| limit.intensity.into()));
    gauge(&families::RESTARTS_IN_PERIOD, &|row| row.limit.map(|limit| limit.used.into()));

    page.family(&families::STATE);
    for row in rows() {
        page.sample(&labels(&row.path, &[("state", state_label(row.state))]), 1.0);
    }

    page.family(&families::CHILD_HEALTH_CHECKS);
    for row in rows() {
        let Some(Health { good, asked, .. }) = row.health.as_ref().map(|health| health.now())
        else {
            continue;
        };
        page.sample(&labels(&row.path, &[("result", "good")]), good.into());
        page.sample(&labels(&row.path, &[("result", "missed")]), asked.saturating_sub(good).into());
    }

    page.family(&families::CHILD_DROPPED_LINES);
    for row in rows().filter(|row| row.kind != Kind::Supervisor) {
        page.sample(&labels(&row.path, &[]), row.dropped_lines as f64);
    }
}

fn state_label(state: State) -> &'static str {
    match state {
        State::Waiting => "waiting",
        State::Starting => "starting",
        State::Up => "up",
        State::Backoff => "backoff",
        State::Stopping => "stopping",
        State::Stopped => "stopped",
        State::Done => "done",
        State::Parked => "parked",
    }
}

fn write_usage(page: &mut MetricsWriter, all: &[DaemonAnswer]) {
    let children = || all.iter().flat_map(|reading| &reading.usage);
    page.family(&families::RESTARTS);
    for child in children() {
        // Report the common reasons from 0, because `increase()` misses a counter that first
        // appears with the value 1.
        let usual = [Restarted::Exit, Restarted::Signal].map(|why| (why, 0));
        let all: BTreeMap<Restarted, u64> =
            usual.into_iter().chain(child.restarts.clone()).collect();
        for (why, times) in all {
            page.sample(&labels(&child.path, &[("reason", why.name())]), times as f64);
        }
    }

    let mut family = |family, value: &dyn Fn(&ChildUsage) -> Option<f64>| {
        page.family(family);
        for child in children() {
            if let Some(value) = value(child) {
                page.sample(&labels(&child.path, &[]), value);
            }
        }
    };
    let seconds = |us: u64| us as f64 / 1e6;
    let bytes = |bytes: u64| bytes as f64;

    family(&families::CHILD_READINESS_SECONDS, &|child| {
        child.ready_ms.map(|ms| ms as f64 / 1000.0)
    });
    family(&families::CHILD_CPU_SECONDS, &|child| child.used.as_ref()?.cpu_us.map(seconds));
    family(&families::CHILD_CPU_LIMIT, &|child| child.used.as_ref()?.cpu_max);
    family(&families::CHILD_MEMORY_BYTES, &|child| child.used.as_ref()?.memory.map(bytes));
    family(&families::CHILD_MEMORY_LIMIT_BYTES, &|child| {
        child.used.as_ref()?.memory_max.map(bytes)
    });
    family(&families::CHILD_TASKS, &|child| child.used.as_ref()?.tasks.map(bytes));
    family(&families::CHILD_TASKS_LIMIT, &|child| child.used.as_ref()?.tasks_max.map(bytes));

    page.family(&families::CHILD_PRESSURE_SECONDS);
    for child in children() {
        let Some(waited) = child.used.as_ref().and_then(|used| used.pressure) else { continue };
        for (what, us) in
            [("cpu", waited.cpu_us), ("io", waited.io_us), ("memory", waited.memory_us)]
        {
            page.sample(&labels(&child.path, &[("resource", what)]), seconds(us));
        }
    }
}

/// Writes the cluster metrics. They come from the cluster state, so all nodes report the same
/// values except for their own lease.
fn write_cluster(page: &mut MetricsWriter, all: &[DaemonAnswer]) {
    let Some(report) = all.iter().find_map(|reading| reading.cluster.as_ref()) else { return };
    let cluster_status = &report.status;
    let cluster = ("cluster", cluster_status.cluster.as_str());

    page.family(&families::CLUSTER_TERM);
    for node in &cluster_status.nodes {
        if let Some(term) = node.term {
            page.sample(&[cluster, ("node", &node.name)], term as f64);
        }
    }

    page.family(&families::CLUSTER_TERM_LEFT_SECONDS);
    let left = cluster_status.term.map_or(0, |term| term.left);
    page.sample(&[cluster, ("node", &cluster_status.node)], left as f64 / 1000.0);

    page.family(&families::CLUSTER_NODE_UP);
    for node in &cluster_status.nodes {
        let alive = u8::from(node.state == Seen::Alive);
        page.sample(&[cluster, ("node", &node.name)], alive.into());
    }

    page.family(&families::CLUSTER_GROUP_UP);
    for part in &cluster_status.groups {
        page.sample(
            &[cluster, ("group", &part.group)],
            u8::from(cluster_status.is_up(part)).into(),
        );
    }

    page.family(&families::CLUSTER_GROUP_CONDITION);
    for part in &cluster_status.groups {
        let condition = ("condition", report.verdict(part).condition.name());
        page.sample(&[cluster, ("group", &part.group), condition], 1.0);
    }

    page.family(&families::CLUSTER_GROUP_SURVIVES);
    for part in &cluster_status.groups {
        if let Some((survival, _)) = report.survival(part) {
            page.sample(
                &[cluster, ("group", &part.group)],
                u8::from(survival.verdict == Answer::Yes).into(),
            );
        }
    }

    page.family(&families::CLUSTER_GROUP_EPOCH);
    for Part { group, node, epoch, .. } in &cluster_status.groups {
        if let Some(node) = node {
            page.sample(&[cluster, ("group", group), ("node", node)], *epoch as f64);
        }
    }

    page.family(&families::CLUSTER_STORE_UP);
    for member in &cluster_status.store {
        page.sample(
            &[cluster, ("member", &member.member)],
            u8::from(member.fault.is_none()).into(),
        );
    }

    page.family(&families::CLUSTER_MAINTENANCE);
    page.sample(&[cluster], u8::from(cluster_status.maintenance.is_some()).into());
}

#[cfg(test)]
pub(super) mod tests;
