//! The commands that change a cluster. Each writes a request to the cluster state, and some then
//! poll until it has taken effect.
//!
//! Progress is polled from a single daemon, so all reported durations are measured by one clock.

use std::collections::BTreeMap;
use std::time::Duration;

use woodward_engine::Time;
use woodward_host::os::clock;
use woodward_host::record::format::about;
use woodward_model::util::report::{self, Code, Failure};
use woodward_model::util::values::quantities;
use woodward_server::control::api::requests::{ClusterCommand, ClusterVerb, Requester};
use woodward_server::control::cluster::condition::{ClusterReport, why_nowhere_to_go};
use woodward_server::control::cluster::status::{ClusterStatus, Part};
use woodward_server::control::target::Target;

use super::arrival::{await_services, describe_departure, failure_on};
use super::handover::{Requested, expect_handover, follow_handover};
use super::{Connection, as_json};
use crate::operations::wait::{Timeout, WaitMonitor, attempts};
use crate::pacemaker::status::{advice_on_lost_node, unfenced_node};

/// The interval between two polls of the cluster status.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// If a request has not appeared in the status after this time, it came and went between two polls.
/// A current daemon responds only when it has seen the request, but one of the first release sees
/// it a moment later.
pub(super) const PROPAGATION_TIME: Duration = Duration::from_secs(3);

/// The options of a command that can record a reason.
#[derive(clap::Args)]
pub(crate) struct RequestArgs {
    /// Record a reason, which `cluster status` shows
    #[arg(short, long = "message", value_name = "TEXT")]
    pub message: Option<String>,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// The options that select the daemon and the output format.
#[derive(clap::Args)]
pub(crate) struct OutputArgs {
    /// Print the resulting cluster status as JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub target: Target,
}

/// The options that control how long a command waits.
#[derive(clap::Args)]
pub(crate) struct WaitArgs {
    /// Return without waiting for the result
    #[arg(long)]
    pub(super) no_wait: bool,
    /// Stop waiting after this time and exit with 75
    #[arg(long = "within", visible_alias = "timeout", value_name = "TIME", default_value = "5m", value_parser = quantities::duration)]
    pub(super) timeout: Duration,
}

impl WaitArgs {
    /// Starts the messages about waiting. The command reports its own timeout, unless a daemon or
    /// Pacemaker blocks it.
    pub(super) fn start_wait(&self, action: &str) -> WaitMonitor {
        let timeout = Timeout { timeout: Some(self.timeout + PROPAGATION_TIME) };
        let monitor = WaitMonitor::start_with_hint(
            action,
            &timeout,
            "check the progress with woodward cluster status",
        );
        monitor.waiting_for("the cluster to act on the request");
        monitor
    }
}

/// Move a group to another node
#[derive(clap::Args)]
pub(crate) struct MoveArgs {
    /// The failover group
    group: String,
    /// The destination [default: the next preferred node]
    node: Option<String>,
    /// Do not wait for busy services
    #[arg(long)]
    now: bool,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    request: RequestArgs,
}

/// Move all groups off a node and keep them off until `undrain`
#[derive(clap::Args)]
pub(crate) struct DrainArgs {
    /// The name of the node
    node: String,
    /// Do not wait for busy services
    #[arg(long)]
    now: bool,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    request: RequestArgs,
}

/// Allow a drained node to run groups again
#[derive(clap::Args)]
pub(crate) struct UndrainArgs {
    /// The name of the node
    node: String,
    #[command(flatten)]
    output: OutputArgs,
}

/// Suspend or resume automatic starts, moves and takeovers
#[derive(clap::Args)]
pub(crate) struct MaintenanceArgs {
    /// Turn maintenance mode on or off
    #[arg(value_parser = ["on", "off"])]
    on: String,
    #[command(flatten)]
    request: RequestArgs,
}

/// Clear the record that a group gave up or failed to clean up
///
/// After a failed cleanup, you vouch that the node has released the group's disk and whatever else
/// its hooks release. A disk that a live node reports as mounted still keeps the group from
/// starting elsewhere.
#[derive(clap::Args)]
pub(crate) struct ForgiveArgs {
    /// The failover group
    group: String,
    /// The node to retry [default: all nodes]
    node: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

/// Confirm that a dead node is off, or that etcd was restored
#[derive(clap::Args)]
pub(crate) struct ConfirmArgs {
    /// The node that you have switched off or rebooted
    #[arg(required_unless_present = "etcd")]
    node: Option<String>,
    /// Make all nodes accept an etcd that was restored or moved
    #[arg(long, conflicts_with = "node")]
    etcd: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `cluster move`.
pub(crate) fn move_group(args: &MoveArgs) -> Result<Code, Failure> {
    let monitor = args.wait.start_wait(&format!("move {}", args.group));
    let mut connection = Connection::find_for_waiting(&args.request.output.target, &args.wait)?;
    refuse_while_unfenced(&connection.status, &format!("move {}", args.group))?;

    let group = connection.resolve_group(&args.group)?;
    let node = args.node.as_deref().map(|node| connection.resolve_node(node)).transpose()?;

    let before = connection.status.group(&group).cloned();
    let verdicts = connection.report();

    expect_handover(&connection, std::slice::from_ref(&group));
    connection.submit(ClusterCommand {
        node: node.clone(),
        now: args.now,
        requester: Requester::with_reason(args.request.message.as_deref()),
        ..ClusterCommand::for_group(ClusterVerb::Move, &group)
    })?;

    // A move to the node that the group is on takes back the request that was pending.
    let withdraws_request = before
        .as_ref()
        .is_some_and(|part| part.wish.is_some() && node.is_some() && part.node == node);
    if withdraws_request {
        let text = format!("{group}: the earlier move request is withdrawn");
        return print_result(&mut connection, &args.request.output, &text);
    }

    connection.report_busy_services(&monitor);
    let before = match before {
        Some(before) if !args.wait.no_wait => before,
        _ => {
            return print_result(
                &mut connection,
                &args.request.output,
                &format!("{group}: move requested; not waiting for it"),
            );
        }
    };

    let mut progress = Progress::new(args.request.output.json);
    let asked = clock::now();
    let after =
        follow_move(&mut connection, &before, asked, args.wait.timeout, &mut progress, &monitor)?;
    progress.close();

    let Some(part) = after else { return timed_out(&group, "move", args.wait.timeout) };
    if part.epoch == before.epoch {
        let on = part.node.unwrap_or_default();
        let message =
            format!("cannot move {group}: the move did not happen, and it is still on {on}");
        return Err(
            Failure::new(Code::Failed, message).hint(format!("woodward cluster why {group}"))
        );
    }

    let action = format!("move {group}");
    check_not_returned(&action, &before, &part)?;

    warn_about_release(&part);
    warn_about_obstacle(verdicts.as_ref(), &part);
    let missed = node.as_deref().filter(|wanted| part.node.as_deref() != Some(wanted));
    let gap =
        progress.downtime.map(|time| format!(", {} of downtime", about(time))).unwrap_or_default();
    if let Some(on) = &part.node
        && missed.is_none()
        && part.phase.as_deref() == Some("active")
    {
        await_services(
            &connection,
            std::slice::from_ref(&part),
            &action,
            asked + args.wait.timeout,
            &monitor,
        )?;
        connection.warn_if_worse(verdicts.as_ref());
        if let Some(preferred) = part.candidates.first()
            && preferred.node != *on
            && connection.status.engine.is_none()
        {
            report::print_stderr(format_args!(
                "note: no failback to {} follows a manual move",
                preferred.node
            ));
        }
        return print_result(
            &mut connection,
            &args.request.output,
            &format!("{group} is on {on}, epoch {}{gap}", part.epoch),
        );
    }

    let where_to = part.node.as_deref().unwrap_or("no node");
    let message = format!("cannot move {group}: it is now on {where_to} ({})", part.why);
    Err(Failure::new(Code::Failed, message).hint(format!("woodward cluster why {group}")))
}

/// Waits until the move that was requested at the time `asked` is done or given up. Returns the
/// group as it is then, or `None` after the timeout.
fn follow_move(
    connection: &mut Connection,
    before: &Part,
    asked: Time,
    timeout: Duration,
    progress: &mut Progress,
    monitor: &WaitMonitor,
) -> Result<Option<Part>, Failure> {
    let group = &before.group;
    // The request appears in the status after a short delay. Once it has appeared and gone, it has
    // been carried out or refused.
    let mut was_requested = false;
    follow_handover(
        connection,
        std::slice::from_ref(group),
        Requested::ForGroup,
        timeout,
        |status| {
            let part = status.group(group)?;
            progress.update(part);
            monitor.waiting_for(describe_next_step(part));

            let moved = part.epoch > before.epoch && is_settled(part);
            was_requested |= part.wish.is_some();
            let gone =
                part.wish.is_none() && (was_requested || clock::now() > asked + PROPAGATION_TIME);
            // A group without a node is still moving: its node is being fenced.
            let given_up =
                gone && part.node.is_some() && part.epoch == before.epoch && is_settled(part);
            (moved || given_up).then(|| part.clone())
        },
    )
}

/// Runs `cluster drain`.
pub(crate) fn drain(args: &DrainArgs) -> Result<Code, Failure> {
    let monitor = args.wait.start_wait(&format!("drain {}", args.node));
    let mut connection = Connection::find_for_waiting(&args.request.output.target, &args.wait)?;
    refuse_while_unfenced(&connection.status, &format!("drain {}", args.node))?;

    let node = connection.resolve_node(&args.node)?;
    let moved: Vec<String> =
        connection.status.node(&node).map(|node| node.groups.clone()).unwrap_or_default();
    let before = connection.status.clone();
    let verdicts = connection.report();
    expect_handover(&connection, &moved);
    connection.submit(ClusterCommand {
        now: args.now,
        requester: Requester::with_reason(args.request.message.as_deref()),
        ..ClusterCommand::for_node(ClusterVerb::Drain, &node)
    })?;

    connection.report_busy_services(&monitor);
    if args.wait.no_wait {
        return print_result(
            &mut connection,
            &args.request.output,
            &format!("{node}: drain requested; not waiting for it"),
        );
    }

    let mut progresses: BTreeMap<String, Progress> = BTreeMap::new();
    let quiet = args.request.output.json;
    let asked = clock::now();
    let mut was_drained = false;
    let done = follow_handover(
        &mut connection,
        &moved,
        Requested::ForNode,
        args.wait.timeout,
        |status| {
            let mut all = status.node(&node)?.drained.is_some();
            let is_overdue = status.engine.is_none() && clock::now() > asked + PROPAGATION_TIME;
            if !all && (was_drained || is_overdue) {
                return Some(status.clone());
            }
            was_drained = all;

            for name in &moved {
                let part = status.group(name)?;
                progresses
                    .entry(name.clone())
                    .or_insert_with(|| Progress::new(quiet).with_line_per_step())
                    .update(part);
                let leaves = part.node.as_deref() == Some(&node)
                    && why_nowhere_to_go(status, part).is_none()
                    && !before.group(name).is_some_and(|before| has_returned(before, part));
                if leaves || !is_settled(part) {
                    all = false;
                    monitor.waiting_for(describe_next_step(part));
                }
            }
            all.then(|| status.clone())
        },
    )?;

    let Some(status) = done else { return timed_out(&node, "drain", args.wait.timeout) };
    let action = format!("drain {node}");
    check_drained(&action, &node, &moved, &before, &status)?;

    let parts = moved.iter().filter_map(|name| status.group(name));
    let arrived: Vec<Part> = parts.filter(|part| part.node.is_some()).cloned().collect();
    for part in &arrived {
        warn_about_release(part);
    }
    for part in &arrived {
        warn_about_obstacle(verdicts.as_ref(), part);
    }
    await_services(&connection, &arrived, &action, asked + args.wait.timeout, &monitor)?;
    connection.warn_if_worse(verdicts.as_ref());

    let down: Vec<&str> = moved
        .iter()
        .filter_map(|name| status.group(name))
        .filter(|part| part.node.is_none())
        .map(|part| part.group.as_str())
        .collect();
    let rest = if down.is_empty() {
        String::new()
    } else {
        format!("; no node could take {}", down.join(", "))
    };

    let text = format!(
        "{node} is drained and runs no groups until `woodward cluster undrain {node}`{rest}"
    );
    let code = print_result(&mut connection, &args.request.output, &text)?;
    Ok(if down.is_empty() { code } else { Code::Failed })
}

/// Fails if the drain of `node` was cancelled, or if one of the groups that it should have `moved`
/// has returned or stayed.
fn check_drained(
    action: &str,
    node: &str,
    moved: &[String],
    before: &ClusterStatus,
    status: &ClusterStatus,
) -> Result<(), Failure> {
    if status.node(node).is_some_and(|node| node.drained.is_none()) {
        return Err(Failure::new(
            Code::Failed,
            format!("cannot drain {node}: the drain was cancelled"),
        )
        .hint("woodward cluster status"));
    }

    for (before, part) in moved.iter().filter_map(|name| before.group(name).zip(status.group(name)))
    {
        if part.from != part.node || why_nowhere_to_go(status, part).is_none() {
            check_not_returned(action, before, part)?;
        }
    }

    let stays = |part: &&Part| part.node.as_deref() == Some(node);
    if let Some(part) = status.groups.iter().filter(|part| moved.contains(&part.group)).find(stays)
    {
        let group = &part.group;
        let why = why_nowhere_to_go(status, part).unwrap_or_default();
        let message = format!(
            "cannot drain {node}: {group} keeps running there, because it has nowhere to go ({why})"
        );
        return Err(Failure::new(Code::Failed, message).hint(format!(
            "it moves as soon as another node can run it; to stop it instead, run `woodward cluster stop {group}`, or cancel with `woodward cluster undrain {node}`"
        )));
    }
    Ok(())
}

/// Returns whether a group has been stopped since `before`, and is on the same node again.
fn has_returned(before: &Part, part: &Part) -> bool {
    part.epoch > before.epoch && part.node == before.node && part.from.is_some()
}

fn check_not_returned(action: &str, before: &Part, part: &Part) -> Result<(), Failure> {
    if !has_returned(before, part) {
        return Ok(());
    }
    match &part.from {
        Some(node) if part.from == part.node => {
            let hint = format!(
                "find the output of a failed hook with `woodward logs {}` on {node}, fix the cause, and repeat this command",
                part.group
            );
            Err(Failure::new(
                Code::Failed,
                format!(
                    "cannot {action}: {} has started again on {node} ({})",
                    part.group, part.why
                ),
            )
            .hint(hint))
        }
        Some(target) => Err(failure_on(action, part, target, &describe_departure(part))),
        None => Ok(()),
    }
}

/// Warns if a group has moved to a node that had a known obstacle `before`.
fn warn_about_obstacle(before: Option<&ClusterReport>, part: &Part) {
    let survival =
        before.and_then(|report| Some(report.survival(report.status.group(&part.group)?)?.0));
    let obstacle =
        survival.zip(part.node.as_ref()).and_then(|(it, node)| it.standby_obstacles.get(node));

    if let Some(obstacle) = obstacle {
        report::print_stderr(format_args!(
            "warning: the checks before this move found that {obstacle}"
        ));
    }
}

/// Warns if a group has moved between nodes that have different releases.
fn warn_about_release(part: &Part) {
    if let (Some(from), Some(to)) = (&part.from, &part.node)
        && part.differ.contains(from) != part.differ.contains(to)
    {
        let group = &part.group;
        report::print_stderr(format_args!(
            "warning: {to} has a different release of {group} than {from}"
        ));
    }
}

/// Fails if Pacemaker has lost a node and not fenced it. It then stops resources but starts none.
pub(super) fn refuse_while_unfenced(status: &ClusterStatus, action: &str) -> Result<(), Failure> {
    let is_pacemaker = status.engine.is_some();
    if !is_pacemaker {
        return Ok(());
    }
    let Some(lost) = unfenced_node(&status.nodes) else { return Ok(()) };
    let message = format!(
        "cannot {action}: Pacemaker starts nothing until {lost} is known to be powered off"
    );
    Err(Failure::new(Code::Failed, message).hint(advice_on_lost_node(lost, status.term.is_some())))
}

/// Runs `cluster undrain`.
pub(crate) fn undrain(args: &UndrainArgs) -> Result<Code, Failure> {
    let mut connection = Connection::find(&args.output.target)?;
    let node = connection.resolve_node(&args.node)?;
    connection.submit(ClusterCommand::for_node(ClusterVerb::Undrain, &node))?;
    print_result(&mut connection, &args.output, &format!("{node} may run groups again"))
}

/// Runs `cluster maintenance`.
pub(crate) fn maintenance(args: &MaintenanceArgs) -> Result<Code, Failure> {
    let mut connection = Connection::find(&args.request.output.target)?;
    let on = args.on == "on";

    connection.submit(ClusterCommand {
        on,
        requester: Requester::with_reason(args.request.message.as_deref()),
        ..ClusterCommand::new(ClusterVerb::Maintenance)
    })?;
    let text = if on {
        "maintenance mode is on: automatic starts, moves and takeovers are suspended until `woodward cluster maintenance off`"
    } else {
        "maintenance mode is off"
    };
    print_result(&mut connection, &args.request.output, text)
}

/// Runs `cluster forgive`.
pub(crate) fn forgive(args: &ForgiveArgs) -> Result<Code, Failure> {
    let mut connection = Connection::find(&args.output.target)?;
    let group = connection.resolve_group(&args.group)?;
    let node = args.node.as_deref().map(|node| connection.resolve_node(node)).transpose()?;
    connection.submit(ClusterCommand {
        node: node.clone(),
        ..ClusterCommand::for_group(ClusterVerb::Forgive, &group)
    })?;
    let nodes = node.unwrap_or_else(|| "every node".to_owned());
    let text = format!(
        "{group} may run on {nodes} again; if a cleanup had failed, you vouch that its disk is released"
    );
    print_result(&mut connection, &args.output, &text)
}

/// Runs `cluster confirm`.
pub(crate) fn confirm(args: &ConfirmArgs) -> Result<Code, Failure> {
    let mut connection = Connection::find(&args.output.target)?;
    let Some(node) = &args.node else {
        connection.submit(ClusterCommand::new(ClusterVerb::Restored))?;
        return print_result(
            &mut connection,
            &args.output,
            "accepted the data now in etcd as the cluster state: all nodes rejoin automatically, and the stops and drains that this node knew stay in effect",
        );
    };
    let node = connection.resolve_node(node)?;
    connection.submit(ClusterCommand::for_node(ClusterVerb::Confirm, &node))?;
    print_result(
        &mut connection,
        &args.output,
        &format!("{node} is confirmed to be powered off: other nodes may now take over its groups"),
    )
}

/// Describes the next step of a group, to follow the words "waiting for".
pub(super) fn describe_next_step(part: &Part) -> String {
    let group = &part.group;
    match (&part.node, part.phase.as_deref()) {
        (Some(node), Some("active" | "stopping")) => format!("{group} to stop on {node}"),
        (Some(node), _) => format!("{group} to start on {node}"),
        (None, _) => format!("{group} to be assigned to a node (it runs nowhere: {})", part.why),
    }
}

/// Returns whether the group is at rest: it is not starting, stopping or about to start.
pub(super) fn is_settled(part: &Part) -> bool {
    match part.phase.as_deref() {
        Some("active" | "stopped") => true,
        Some(_) => false,
        None => part.node.is_none(),
    }
}

/// Polls the cluster status until `done` returns a value. Returns `None` if `within` passes first.
pub(crate) fn poll_until<T>(
    connection: &mut Connection,
    within: Duration,
    mut done: impl FnMut(&ClusterStatus) -> Option<T>,
) -> Result<Option<T>, Failure> {
    for () in attempts(POLL_INTERVAL, within) {
        if let Some(known) = done(connection.refresh()?) {
            return Ok(Some(known));
        }
    }
    Ok(None)
}

pub(super) fn timed_out(what: &str, command: &str, within: Duration) -> Result<Code, Failure> {
    let message = format!("timed out waiting for the {command} of {what} after {}", about(within));
    Err(Failure::new(Code::TryAgain, message)
        .hint("the operation continues; check its progress with `woodward cluster status`"))
}

/// Prints the final message, or with `--json` the whole cluster status.
pub(crate) fn print_result(
    connection: &mut Connection,
    output: &OutputArgs,
    text: &str,
) -> Result<Code, Failure> {
    if output.json {
        report::print(&as_json(connection.refresh()?)?);
    } else {
        report::print(&format!("{text}\n"));
    }
    Ok(Code::Done)
}

/// Prints the phases that a group goes through on one line, and measures its downtime.
pub(super) struct Progress {
    quiet: bool,
    /// Prints each step on its own line, because several groups are reported at once.
    line_per_step: bool,
    group: String,
    steps: Vec<String>,
    down_since: Option<Time>,
    /// The time from stopping on one node until being up on the other.
    downtime: Option<Duration>,
}

impl Progress {
    pub(super) fn new(quiet: bool) -> Progress {
        Progress {
            quiet,
            line_per_step: false,
            group: String::new(),
            steps: Vec::new(),
            down_since: None,
            downtime: None,
        }
    }

    fn with_line_per_step(self) -> Progress {
        Progress { line_per_step: true, ..self }
    }

    pub(super) fn update(&mut self, part: &Part) {
        let now = clock::now();
        let up = part.phase.as_deref() == Some("active");
        match (up, self.down_since) {
            (false, None) => self.down_since = Some(now),
            (true, Some(since)) if self.downtime.is_none() => {
                self.downtime = Some(now.since(since))
            }
            _ => {}
        }
        let node = part.node.as_deref().unwrap_or("no node");
        let step = match part.phase.as_deref() {
            _ if part.node.is_none() => "on no node".to_owned(),
            Some("stopping") => format!("stopping on {node}"),
            Some("starting") => format!("starting on {node}"),
            Some("active") => format!("up on {node}"),
            Some(phase) => format!("{phase} on {node}"),
            None => format!("assigned to {node}"),
        };
        if self.steps.last() == Some(&step) || (self.steps.is_empty() && up) {
            return;
        }
        if self.line_per_step && !self.quiet {
            report::print(&format!("{}  {step}\n", part.group));
        }
        part.group.clone_into(&mut self.group);
        self.steps.push(step);
    }

    /// Prints the line with all steps.
    pub(super) fn close(&mut self) {
        if !self.steps.is_empty() && !self.quiet && !self.line_per_step {
            report::print(&format!("{}  {}\n", self.group, self.steps.join(", ")));
        }
    }
}
