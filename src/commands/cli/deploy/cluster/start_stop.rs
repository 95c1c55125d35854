//! `woodward cluster stop` and `woodward cluster start`: take a failover group down on all nodes,
//! and bring it back.

use std::time::Duration;

use woodward_engine::Time;
use woodward_host::os::clock;
use woodward_model::util::report::{Code, Failure};
use woodward_runtime::verdict::Proof;
use woodward_server::control::api::requests::{ClusterCommand, ClusterVerb, Requester};
use woodward_server::control::api::{Command, requests};
use woodward_server::control::cluster::condition::{
    ClusterReport, is_retained, is_stopped, why_nowhere_to_go,
};
use woodward_server::control::cluster::status::{MoveRequest, Part};

use super::act::{
    OutputArgs, PROPAGATION_TIME, Progress, RequestArgs, WaitArgs, describe_next_step, poll_until,
    print_result, refuse_while_unfenced, timed_out,
};
use super::arrival::await_services;
use super::handover::{Requested, expect_handover, follow_handover};
use super::{Backend, Connection};
use crate::cli::control::act as local;
use crate::cli::control::selection::Selection;
use crate::operations::verdicts::{self, Terms, Waited};
use crate::operations::wait::{Timeout, WaitMonitor};

/// Stop a group and keep it stopped on every node until `start`
#[derive(clap::Args)]
pub(crate) struct StopArgs {
    /// The failover group
    group: String,
    /// Do not wait for busy services
    #[arg(long)]
    now: bool,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    request: RequestArgs,
}

/// Start a group that was stopped or gave up on every node
#[derive(clap::Args)]
pub(crate) struct StartArgs {
    /// The failover group
    group: String,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `cluster stop`.
pub(crate) fn stop(args: &StopArgs) -> Result<Code, Failure> {
    let output = &args.request.output;
    let monitor = args.wait.start_wait(&format!("stop {}", args.group));
    let mut connection = Connection::find_for_waiting(&output.target, &args.wait)?;
    let group = connection.resolve_group(&args.group)?;

    if connection.status.engine.is_none()
        && connection.status.group(&group).is_some_and(is_retained)
    {
        return print_result(&mut connection, output, &format!("{group} is stopped already"));
    }
    if connection
        .get(requests::Cluster)?
        .is_some_and(|report| runs_here_without_etcd(&report, &group))
    {
        drop(monitor);
        return stop_here(args, group);
    }

    expect_handover(&connection, std::slice::from_ref(&group));
    connection.submit(ClusterCommand {
        now: args.now,
        requester: Requester::with_reason(args.request.message.as_deref()),
        ..ClusterCommand::for_group(ClusterVerb::Stop, &group)
    })?;
    connection.report_busy_services(&monitor);
    if args.wait.no_wait {
        return print_result(
            &mut connection,
            output,
            &format!("{group}: stop requested; not waiting for it"),
        );
    }

    let part = follow_handover(
        &mut connection,
        std::slice::from_ref(&group),
        Requested::ForGroup,
        args.wait.timeout,
        |status| {
            let part = status.group(&group)?;
            let node = part.node.as_deref().unwrap_or("its node");
            monitor.waiting_for(match part.waits {
                Some(_) if status.engine.is_some() && status.term.is_none() => {
                    "this node to have quorum".to_owned()
                }
                Some(_) => format!("{node} to be fenced, or for `woodward cluster confirm {node}`"),
                None => format!("{group} to stop on {node}"),
            });

            // The daemon responds only when it has seen the request, so a missing one has been
            // handled.
            let is_pending =
                status.engine.is_some() || part.wish.as_ref().is_some_and(MoveRequest::is_stop);
            (is_stopped(part) || !is_pending).then(|| part.clone())
        },
    )?;

    let Some(part) = part else { return timed_out(&group, "stop", args.wait.timeout) };
    if let Some(failure) = part.failed_cleanup()
        && is_stopped(&part)
    {
        let node = part.from.as_deref().unwrap_or("its node");
        let message = format!(
            "cannot stop {group} cleanly: it is stopped, but its cleanup on {node} failed: {failure}"
        );
        return Err(Failure::new(Code::Failed, message).hint(format!(
            "read `woodward logs {group}` on {node}, clean up there, and run `woodward cluster forgive {group}`; until then it can start only on {node}"
        )));
    }
    if is_stopped(&part) {
        let text =
            format!("{group} is stopped on all nodes until `woodward cluster start {group}`");
        return print_result(&mut connection, output, &text);
    }

    let Some(node) = &part.node else {
        let message = format!(
            "cannot stop {group}: the stop request was dropped, and the group is not assigned to a node: {}",
            part.why
        );
        return Err(Failure::new(Code::Failed, message).hint("run this command again"));
    };

    let message =
        format!("cannot stop {group}: the stop request was dropped, and the group is on {node}");
    Err(Failure::new(Code::Failed, message).hint(format!(
        "an operator has cancelled the stop or started the group again; run `woodward stop {group}` on {node}"
    )))
}

fn runs_here_without_etcd(report: &ClusterReport, group: &str) -> bool {
    let mut groups = report.groups_at_risk();
    report.is_cut_off
        && groups.any(|part| part.group == group && part.node.as_ref() == Some(&report.status.node))
}

/// Stops a group like `woodward stop`, which needs no etcd.
fn stop_here(args: &StopArgs, group: String) -> Result<Code, Failure> {
    let options = local::RequestArgs {
        message: args.request.message.clone(),
        no_wait: args.wait.no_wait,
        timeout: Timeout { timeout: Some(args.wait.timeout) },
        json: args.request.output.json,
        target: args.request.output.target.clone(),
    };

    let selection = Selection::from_paths(vec![group]);
    let command =
        requests::ChildCommand { now: args.now, ..requests::ChildCommand::new(Command::Stop) };
    local::send_all(&options, &local::ChildRequest { command, selection: &selection })
}

/// Runs `cluster start` for `woodward start`. Returns `None` unless `group` is a failover group
/// that is on no node.
pub(in crate::cli) fn start_unplaced_group(
    group: &str,
    request: local::RequestArgs,
) -> Option<Result<Code, Failure>> {
    let connection = Connection::find_daemon(&request.target).ok()?;
    let group = connection
        .status
        .group(group.trim_matches('/'))
        .filter(|part| part.node.is_none() || is_retained(part))?
        .group
        .clone();
    // `start` has no time limit by default.
    let timeout = request.timeout.timeout.unwrap_or(Duration::from_secs(u64::from(u32::MAX)));
    let wait = WaitArgs { no_wait: request.no_wait, timeout };
    let output = OutputArgs { json: request.json, target: request.target };
    Some(start(&StartArgs { group, wait, output }))
}

/// Waits for the verdict on the services of a group that is active. This node judges its own, which
/// needs no etcd.
fn check_services(
    connection: &Connection,
    group: &str,
    end: Time,
    monitor: &WaitMonitor,
) -> Result<(), Failure> {
    let Backend::Woodward { client, endpoint } = &connection.backend else { return Ok(()) };
    let Some(part) = connection.status.group(group) else { return Ok(()) };
    let action = format!("start {group}");
    if part.node.as_ref() != Some(&connection.status.node) {
        return await_services(connection, std::slice::from_ref(part), &action, end, monitor);
    }

    let terms = Terms { proof: Proof::Uptime, retries_within: Duration::ZERO };
    let has_left = || {
        let now = connection.get(requests::Cluster::status()).ok().flatten();
        now.is_some_and(|status| status.group(group).is_some_and(|now| now.epoch != part.epoch))
    };
    match verdicts::wait(client, &[(endpoint, group.to_owned())], terms, Some(monitor), || {
        clock::now() >= end || has_left()
    })? {
        Waited::Failed(_, problem) => Err(problem),
        Waited::Interrupted => {
            await_services(connection, std::slice::from_ref(part), &action, end, monitor)
        }
        Waited::Met => Ok(()),
    }
}

/// Runs `cluster start`.
pub(crate) fn start(args: &StartArgs) -> Result<Code, Failure> {
    let monitor = args.wait.start_wait(&format!("start {}", args.group));
    let mut connection = Connection::find_for_waiting(&args.output.target, &args.wait)?;
    let group = connection.resolve_group(&args.group)?;
    refuse_while_unfenced(&connection.status, &format!("start {group}"))?;

    // A group that was stopped without etcd starts again in the same epoch.
    let before = connection
        .status
        .group(&group)
        .filter(|part| !is_retained(part))
        .map_or(0, |part| part.epoch);
    connection.submit(ClusterCommand::for_group(ClusterVerb::Start, &group))?;
    if args.wait.no_wait {
        let text = format!("{group}: start requested; not waiting for it");
        return print_result(&mut connection, &args.output, &text);
    }

    let mut progress = Progress::new(args.output.json);
    let asked = clock::now();
    let outcome = poll_until(&mut connection, args.wait.timeout, |status| {
        let part = status.group(&group)?;
        progress.update(part);
        monitor.waiting_for(match (&part.node, part.phase.as_deref()) {
            (Some(node), Some("active")) => format!("{group} to be up on {node}"),
            _ => describe_next_step(part),
        });

        // Pacemaker has already finished its actions, and raises the epoch only if it has tried a
        // start.
        let is_new = part.epoch > before || status.engine.is_some();
        match part {
            // A group that was already running keeps its epoch.
            Part { node: Some(node), phase: Some(phase), epoch, .. } if phase == "active" => {
                (is_new || clock::now() > asked + PROPAGATION_TIME)
                    .then(|| Ok(format!("{group} is on {node}, epoch {epoch}")))
            }
            Part { node: None, .. } if is_new && is_stopped(part) => Some(Err(part.why.clone())),
            // The request first leaves the group without a node. That is final only if no node can
            // take it.
            Part { node: None, .. } if is_new => why_nowhere_to_go(status, part)
                .map(|why| Err(format!("no node is able to run it: {why}"))),
            _ => None,
        }
    })?;
    progress.close();

    match outcome {
        None => timed_out(&group, "start", args.wait.timeout),
        Some(Ok(text)) => {
            check_services(&connection, &group, asked + args.wait.timeout, &monitor)?;
            print_result(&mut connection, &args.output, &text)
        }
        Some(Err(why)) => Err(Failure::new(Code::Failed, format!("cannot start {group}: {why}"))
            .hint(format!("woodward cluster why {group}"))),
    }
}
