//! `woodward cluster what-if kill NODE`: previews what would happen to a node's groups. The preview
//! uses the same placement code as a real failover.

use woodward_model::util::layout::pad;
use woodward_model::util::report::{self, Code, Failure};
use woodward_model::util::values::durations::tenths;
use woodward_server::control::api::requests;
use woodward_server::control::cluster::status::{ClusterStatus, Foretold};
use woodward_server::control::target::Target;

use super::{Connection, as_json};
use crate::ui::style::{Style, WIDTH, indented, paragraph, width};

/// Preview where groups would move if nodes failed
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    what: Scenario,
}

#[derive(clap::Subcommand)]
enum Scenario {
    /// Preview a simultaneous power failure of these nodes
    Kill {
        /// The names of the nodes
        #[arg(required = true)]
        nodes: Vec<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        target: Target,
    },
}

/// Runs `cluster what-if`, which changes nothing.
pub(crate) fn run(args: &Args) -> Result<Code, Failure> {
    let Scenario::Kill { nodes, json, target } = &args.what;
    let connection = Connection::find(target)?;
    let nodes =
        nodes.iter().map(|node| connection.resolve_node(node)).collect::<Result<Vec<_>, _>>()?;
    let forecasts = match connection.get(requests::Foresee { dead: nodes.clone() })? {
        Some(forecasts) => forecasts,
        None => crate::pacemaker::status::preview(&connection.status, &nodes).map_err(|why| {
            Failure::new(Code::Failed, format!("cannot predict the outcome: {why}"))
        })?,
    };
    let text = if *json {
        as_json(&forecasts)?
    } else {
        page(&connection.status, &nodes, &forecasts, Style::for_stdout())
    };
    report::print(&text);
    Ok(Code::Done)
}

/// Renders the groups of the `dead` nodes in start order, followed by the groups that are not
/// affected.
pub(crate) fn page(
    status: &ClusterStatus,
    dead: &[String],
    forecasts: &[Foretold],
    style: Style,
) -> String {
    let s = if dead.len() == 1 { "s" } else { "" };
    let mut out = format!(
        "if {} die{s} now, as seen from {} (preview only)\n\n",
        dead.join(", "),
        status.node
    );
    if forecasts.is_empty() {
        out.push_str("nothing changes: no group runs there\n");
    }

    let name = forecasts.iter().map(|one| width(&one.group)).max().unwrap_or(0);
    let to = forecasts.iter().filter_map(|one| one.to.as_deref()).map(width).max().unwrap_or(0);
    for one in forecasts {
        let front = format!("{}  {}", pad(&one.group, name), one.from);
        let (place, text) = match (&one.to, &one.why) {
            (Some(node), note) => (
                format!("to {}", pad(node, to)),
                note.clone().unwrap_or_else(|| describe_takeover(status, one)),
            ),
            (None, why) => (
                "stays down".to_owned(),
                why.clone().unwrap_or_else(|| "no node is able to run it".to_owned()),
            ),
        };

        let front = format!("{front}  {place}  ");
        let room = WIDTH.saturating_sub(width(&front)).max(24);
        out += &paragraph(&front, width(&front), &text, room);
    }

    let others: Vec<String> = status
        .groups
        .iter()
        .filter(|part| !forecasts.iter().any(|one| one.group == part.group))
        .map(|part| format!("{} ({})", part.group, part.node.as_deref().unwrap_or("on no node")))
        .collect();
    if !others.is_empty() && !forecasts.is_empty() {
        out.push('\n');
        let text = format!("not affected: {}", others.join(", "));
        out += &indented(&text, 0);
    }
    if status.engine.is_some() && !forecasts.is_empty() {
        out.push_str(
            "\nThis is the result of crm_simulate, which assumes the tree file on each node.\n",
        );
    }

    style.for_locale(&out)
}

/// Describes how long a takeover would take, like `up after 4.2s: 3.0s wait + 1.2s start`.
fn describe_takeover(status: &ClusterStatus, one: &Foretold) -> String {
    let wait = status.node(&one.from).and_then(|node| node.timing).map(|[_, _, wait]| wait);
    let mut text = match (one.predicted, wait, one.start_took) {
        (Some(all), Some(wait), Some(start)) => {
            format!("up after {}: {} wait + {} start", tenths(all), tenths(wait), tenths(start))
        }
        (Some(all), ..) => format!("up after {}", tenths(all)),
        (None, Some(wait), None) => {
            format!("up after {} + its start time (not measured yet)", tenths(wait))
        }
        (None, Some(wait), Some(start)) => {
            format!("up after {} + fencing + {} start", tenths(wait), tenths(start))
        }
        (None, None, _) => "the takeover time is unknown".to_owned(),
    };
    if one.order > 1 {
        text.push_str(&format!("; number {} in the start order there", one.order));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ui::tests::samples::degraded_cluster;

    #[test]
    fn the_preview_shows_destinations_start_order_and_groups_that_stay_down() {
        let one =
            |group: &str, to: Option<&str>, why: Option<&str>, order, predicted, start_took| {
                Foretold {
                    group: group.to_owned(),
                    from: "gas02".to_owned(),
                    to: to.map(str::to_owned),
                    why: why.map(str::to_owned),
                    order,
                    predicted,
                    start_took,
                }
            };
        let forecasts = [
            one("acs", Some("gas03"), None, 1, Some(4200), Some(1200)),
            one("naming-service", Some("gas01"), None, 2, None, None),
            one("mail", Some("gas01"), None, 1, None, Some(800)),
            one(
                "db",
                None,
                Some("gas01: sends no heartbeats; gas03: drained by ana (new memory)"),
                0,
                None,
                Some(90),
            ),
        ];
        let text = page(&degraded_cluster(), &["gas02".to_owned()], &forecasts, Style::plain(true));
        assert!(text.lines().all(|line| width(line) <= WIDTH), "{text}");
        insta::assert_snapshot!(text, @r#"
        if gas02 dies now, as seen from gas02 (preview only)

        acs             gas02  to gas03  up after 4.2s: 3.0s wait + 1.2s start
        naming-service  gas02  to gas01  up after 3.0s + its start time (not measured
                                         yet); number 2 in the start order there
        mail            gas02  to gas01  up after 3.0s + fencing + 0.8s start
        db              gas02  stays down  gas01: sends no heartbeats; gas03: drained by
                                           ana (new memory)

        not affected: grid (gas03), integral (on no node)
        "#);
    }
}
