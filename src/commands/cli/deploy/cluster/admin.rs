//! The `cluster` commands that are rarely needed: `pause`, `remove` and `fence --test`.

use std::time::Duration;

use woodward_model::util::report::{self, Code, Failure};
use woodward_model::util::values::durations::compact;
use woodward_model::util::values::quantities;
use woodward_server::cluster::fence_checks::{FenceCheck, can_fence};
use woodward_server::control::api::requests;
use woodward_server::control::api::requests::{ClusterCommand, ClusterVerb, Requester};
use woodward_server::control::cluster::status::{ClusterStatus, Seen};
use woodward_server::control::target::Target;

use super::act::{OutputArgs, RequestArgs, poll_until, print_result};
use super::{Connection, as_json};
use crate::ui::style::{Style, indented};

/// How long to wait for a change to reach every node.
const PROPAGATION_TIME: Duration = Duration::from_secs(5);

/// Keep groups running without etcd, and suspend takeovers
#[derive(clap::Args)]
pub(crate) struct PauseArgs {
    /// Begin the pause, or end it early
    #[arg(value_parser = ["on", "off"], default_value = "on")]
    on: String,
    /// End the pause automatically after this time (at most one day)
    #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = quantities::duration)]
    lasts: Duration,
    #[command(flatten)]
    request: RequestArgs,
}

/// Remove a retired node from the cluster state
#[derive(clap::Args)]
pub(crate) struct RemoveArgs {
    /// The name of the node
    node: String,
    #[command(flatten)]
    output: OutputArgs,
}

/// Test a node's fence agents without switching its power
#[derive(clap::Args)]
pub(crate) struct FenceArgs {
    /// Only query the power status
    #[arg(long, required = true)]
    test: bool,
    /// The name of the node
    node: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// Runs `cluster pause`.
pub(crate) fn pause(args: &PauseArgs) -> Result<Code, Failure> {
    let mut connection = Connection::find(&args.request.output.target)?;
    if args.on == "off" {
        connection.submit(ClusterCommand {
            on: false,
            ..ClusterCommand::new(ClusterVerb::Maintenance)
        })?;
        return print_result(
            &mut connection,
            &args.request.output,
            "the pause has ended: automatic failover is active again",
        );
    }

    connection.submit(ClusterCommand {
        lasts: Some(args.lasts),
        requester: Requester::with_reason(args.request.message.as_deref()),
        ..ClusterCommand::new(ClusterVerb::Pause)
    })?;
    let all = poll_until(&mut connection, PROPAGATION_TIME, |cluster_status| {
        unpaused_nodes(cluster_status, args.lasts).is_empty().then_some(())
    })?;
    let mut text = format!(
        "failover paused for {}: services keep running even if etcd is unreachable, and automatic starts, moves and takeovers are suspended until `woodward cluster pause off`",
        compact(u64::try_from(args.lasts.as_millis()).unwrap_or(u64::MAX))
    );
    if all.is_none() {
        let others = unpaused_nodes(connection.refresh()?, args.lasts).join(", ");
        text.push_str(&format!("\nthe pause does not apply to {others}, where services stop if etcd is lost: run `woodward upgrade` there"));
    }
    print_result(&mut connection, &args.request.output, &text)
}

/// Returns the live nodes that run groups and whose lease time is shorter than `lasts`, so the
/// pause does not cover them.
fn unpaused_nodes(cluster_status: &ClusterStatus, lasts: Duration) -> Vec<String> {
    let short = |hold: u64| Duration::from_millis(hold) < lasts;
    let nodes = cluster_status
        .nodes
        .iter()
        .filter(|node| node.state == Seen::Alive && !node.groups.is_empty());
    let nodes = nodes.filter(|node| node.timing.is_none_or(|[_, hold, _]| short(hold)));
    nodes.map(|node| node.name.clone()).collect()
}

/// Runs `cluster remove`.
pub(crate) fn remove(args: &RemoveArgs) -> Result<Code, Failure> {
    let mut connection = Connection::find(&args.output.target)?;
    let node = connection.resolve_node(&args.node)?;
    connection.submit(ClusterCommand::for_node(ClusterVerb::Remove, &node))?;
    let gone = poll_until(&mut connection, PROPAGATION_TIME, |cluster_status| {
        let known = cluster_status
            .node(&node)
            .is_some_and(|node| node.term.is_some() || node.drained.is_some());
        (!known).then(|| cluster_status.node(&node).is_some())
    })?;
    let rest = match gone {
        Some(true) => ", but still appears in the status as long as a tree lists it in `nodes`",
        _ => "",
    };
    print_result(&mut connection, &args.output, &format!("{node} was removed{rest}"))
}

/// Runs `cluster fence --test`.
pub(crate) fn fence(args: &FenceArgs) -> Result<Code, Failure> {
    let connection = Connection::find(&args.target)?;
    let node = connection.resolve_node(&args.node)?;
    let Some(checks) = connection.get(requests::TestFenceAgents { node: node.clone() })? else {
        let message = format!("cannot test the fence agents for {node}: Pacemaker manages them");
        return Err(Failure::new(Code::Failed, message)
            .hint("check them with `crm_mon` or `stonith_admin --list=NODE`"));
    };
    if checks.is_empty() {
        let message = format!(
            "cannot fence {node} from {}: no tree there names a fence agent for it",
            connection.status.node
        );
        return Err(Failure::new(Code::Failed, message)
            .hint("add fencing = { command = [...] } to [failover]"));
    }
    report::print(&if args.json {
        as_json(&checks)?
    } else {
        render(&checks, Style::for_stdout())
    });
    Ok(if can_fence(&checks) { Code::Done } else { Code::Failed })
}

fn render(checks: &[FenceCheck], style: Style) -> String {
    let mut out = String::new();
    for check in checks {
        let says = match (&check.fault, check.on) {
            (Some(fault), _) => format!("failed: {fault}"),
            (None, Some(true)) => "works: the power is on".to_owned(),
            (None, _) => "works: the power is off".to_owned(),
        };
        let text = format!("{} (level {})  {says}", check.agent, check.level);
        out += &indented(&text, 0);
    }
    let node = checks.first().map_or("", |check| check.node.as_str());
    out.push_str(&if can_fence(checks) {
        format!("{node} can be fenced\n")
    } else {
        format!("{node} cannot be fenced: if it fails, an operator must power it off\n")
    });
    style.for_locale(&out)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_result(
        agent: &str,
        level: usize,
        on: Option<bool>,
        fault: Option<&str>,
    ) -> FenceCheck {
        let node = "gas01".to_owned();
        let agent = agent.to_owned();
        FenceCheck { node, agent, level, on, fault: fault.map(str::to_owned) }
    }

    #[test]
    fn a_node_can_be_fenced_if_all_agents_of_one_level_work() {
        let left = check_result("fence_left", 1, Some(true), None);
        let right = check_result("fence_right", 1, None, Some("action=status: exit 1: no route"));
        let spare = check_result("fence_kdump", 2, Some(true), None);
        assert!(!can_fence(&[left.clone(), right.clone()]));
        let all = [left, right, spare];
        assert!(can_fence(&all));
        insta::assert_snapshot!(render(&all, Style::plain(true)), @r"
        fence_left (level 1) works: the power is on
        fence_right (level 1) failed: action=status: exit 1: no route
        fence_kdump (level 2) works: the power is on
        gas01 can be fenced
        ");
    }
}
