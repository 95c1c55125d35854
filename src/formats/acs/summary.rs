//! Formats the summary of an import: what was read, where it was placed, and what was skipped.

use std::fmt::Write;

use woodward_model::util::values::pluralize;

use super::model::Deployment;
use super::placement::Placement;

/// The maximum number of autostart components that are listed by name. The rest are only counted.
const MAX_SHOWN: usize = 30;
/// The width at which lists are wrapped.
const WIDTH: usize = 100;

/// Returns the summary. It does not include the warnings.
pub(super) fn render(deployment: &Deployment, placement: &Placement) -> String {
    let mut text = String::new();
    let wildcards =
        deployment.components.iter().filter(|component| component.is_wildcard()).count();
    let named = deployment.components.len() - wildcards;
    let autostart: Vec<&str> = deployment
        .components
        .iter()
        .filter(|component| component.autostart)
        .map(|component| component.name.as_str())
        .collect();
    let _ = writeln!(
        text,
        "found {}, {} and {}",
        pluralize(deployment.containers.len(), "container"),
        pluralize(named, "component"),
        pluralize(wildcards, "wildcard component")
    );
    if placement.hosts.values().all(|containers| containers.is_empty()) {
        let _ = writeln!(
            text,
            "hint: the trees run no container; each needs a record MACI/Containers/NAME/NAME.xml in the database"
        );
    }

    let more = format!("and {} more", autostart.len().saturating_sub(MAX_SHOWN));
    let shown = autostart.iter().take(MAX_SHOWN).copied();
    let rest = (autostart.len() > MAX_SHOWN).then_some(&*more);
    write_list(&mut text, "components with Autostart: ", &shown.chain(rest).collect::<Vec<_>>());

    write_list(&mut text, "components that the manager starts: ", &deployment.manager.startup);
    let channels: Vec<String> =
        placement.channels.iter().map(|name| format!("{name}EventChannelFactory")).collect();
    write_list(&mut text, "additional notification services: ", &channels);

    let seconds = deployment.manager.ping.as_secs_f64();
    let _ =
        writeln!(text, "instance {}, containers are checked every {seconds} s", placement.instance);
    for (host, containers) in &placement.hosts {
        let demand = containers.iter().filter(|container| container.on_demand).count();
        let services = if *host == placement.manager { "all services, " } else { "" };
        let demand = if demand > 0 {
            format!(", {demand} of them started on demand by the container daemon")
        } else {
            String::new()
        };
        let _ = writeln!(
            text,
            "{host}: {services}{}{demand}",
            pluralize(containers.len(), "container")
        );
    }

    let unknown: Vec<String> =
        deployment.unknown.iter().map(|(what, n)| format!("MACI/{what} ({n})")).collect();
    write_list(&mut text, "skipped unknown directories: ", &unknown);
    write_list(&mut text, "skipped files that are not records: ", &deployment.strays);

    text
}

/// Appends a title and a comma-separated list, wrapped at [`WIDTH`]. An empty list appends nothing.
fn write_list(text: &mut String, title: &str, items: &[impl AsRef<str>]) {
    if items.is_empty() {
        return;
    }
    let mut line = title.to_owned();
    for (at, item) in items.iter().map(AsRef::as_ref).enumerate() {
        let last = at + 1 == items.len();
        if at > 0 && line.len() + item.len() > WIDTH {
            let _ = writeln!(text, "{}", line.trim_end());
            line = "  ".to_owned();
        }
        line += item;
        line += if last { "" } else { ", " };
    }
    let _ = writeln!(text, "{line}");
}
