//! Writes tree files that are formatted and commented for people to read.
//!
//! The ACS services do not depend on the database, so their text is copied from `supervisors/acs-real.toml`,
//! a tree that people read, check and run. An import adds the instance number, the additional notification
//! services and the containers.

use std::collections::BTreeSet;
use std::fmt::Write;

use super::existing;
use super::model::Lang;
use super::placement::{PlacedContainer, Placement};
use crate::util::values::durations::show;

/// The tree file from which the fixed text is copied.
const TEMPLATE: &str = include_str!("../../../supervisors/acs-real.toml");
/// The comment that starts the containers section of the template.
const CONTAINERS_COMMENT: &str = "# Containers stop before the services";
/// The template's variables that are not needed on hosts that run only containers.
const SERVICE_VARS: [&str; 5] = ["here", "ns", "dotted", "notify", "ifr"];
/// The number of notification services that one table of the template stands for.
const REPEATED_NOTIFY_SERVICES: usize = 3;
/// The number of the template's children that have their own restart limit.
const CHILDREN_WITH_OWN_LIMIT: usize = 2;
/// The first port of the additional notification services, as an offset from the manager's port.
const EXTRA_CHANNEL_PORT_OFFSET: usize = 20;
/// The variable with the port of ACS's container daemon.
const DAEMON_PORT_VARIABLE: &str = "daemon    = 2970                        # the port of the container daemon, which is the same for all instances\n";

/// Returns the tree file for one host.
pub(super) fn tree_file(placement: &Placement, id: &str, host: &str) -> String {
    let containers = placement.hosts.get(host).map(Vec::as_slice).unwrap_or_default();
    let main = host == placement.manager;
    let mut body = root_section(placement, host, main, containers);
    if main {
        body += &services_section(placement);
    }
    body += &container_groups(placement, containers, main);
    // Commands can find a tree by a literal ID even if its file is invalid.
    let body = body.replacen("\"${name}\"", &quoted(id), 1);
    let body = body.trim_end().to_owned() + "\n";
    format!("{}{}{body}", header_comment(placement, host, main, containers), existing::marker_line(&body))
}

fn header_comment(placement: &Placement, host: &str, main: bool, containers: &[PlacedContainer]) -> String {
    let Placement { instance, manager, .. } = placement;
    let containers = match containers.len() {
        1 => "1 container".to_owned(),
        n => format!("{n} containers"),
    };
    let what = if main {
        format!("ACS instance {instance} on {host}: all services, {containers}.")
    } else {
        format!("ACS instance {instance} on {host}: {containers}; manager and services are on {manager}.")
    };
    format!(
        "# {what}\n#\n# `woodward import acs-cdb` overwrites this file and acs-scripts. Put local changes in acs.d/*.toml. These layers have the same\n# format; children are matched by `id`, and later files take precedence. For example, acs.d/site.toml:\n#\n#   [vars]\n#   account = \"acs\"                 # the user that all services run as\n#\n#   bash -lc 'env -u ACS_INSTANCE -u PS1' | grep '^[A-Za-z_][A-Za-z_0-9]*=' > /etc/acs/acs.env       run once as that user to save its environment\n#   woodward check acs.toml && woodward run acs.toml\n#\n"
    )
}

/// Returns the part of the template from the line that starts with `from` up to the next line that starts
/// with `to`.
fn template_block(from: &str, to: &str) -> &'static str {
    let start = TEMPLATE.find(&format!("\n{from}")).map_or(0, |at| at + 1);
    let end = TEMPLATE[start + from.len()..].find(&format!("\n{to}"));
    &TEMPLATE[start..end.map_or(TEMPLATE.len(), |end| start + from.len() + end + 1)]
}

/// Returns the root's keys, variables, environment and defaults.
fn root_section(placement: &Placement, host: &str, main: bool, containers: &[PlacedContainer]) -> String {
    let mut text = String::new();
    let keys = template_block("id ", "[vars]");

    if main {
        let groups = containers.iter().map(|container| container.needs_ifr).collect::<BTreeSet<bool>>().len();
        // The restart limit lets each child of the root crash once, except the children that have their own
        // limit.
        let single = services_section(placement).matches("[[child]]").count() - 1;
        let children = single + REPEATED_NOTIFY_SERVICES + placement.channels.len() + groups;
        for line in keys.lines() {
            let line = if line.starts_with("intensity") {
                replace_value(line, "10", &(children - CHILDREN_WITH_OWN_LIMIT).to_string())
            } else {
                line.to_owned()
            };
            text += &(line + "\n");
        }
    } else {
        let has =
            |line: &&str| !["description", "intensity", "period"].iter().any(|key| line.starts_with(key));
        for line in keys.lines().filter(has) {
            text += &line.replace("; a crash restarts only that service", "");
            text.push('\n');
            if line.starts_with("id ") {
                text += &format!("description      = \"ACS instance ${{instance}} on {host}: containers\"\n");
            }
        }
    }

    for line in template_block("[vars]", "[defaults]").lines() {
        let name = line.split([' ', '=']).next().unwrap_or_default();
        if name == "here" && containers.iter().any(|container| container.on_demand) {
            text += DAEMON_PORT_VARIABLE;
        }
        if name != "name" && (main || !SERVICE_VARS.contains(&name)) {
            text += &variable_line(placement, host, main, name, line);
            text.push('\n');
        }
    }

    text += template_block("[defaults]", "[[child]]");
    text
}

/// Returns a line of `[vars]` or `[environment]`, with this deployment's value filled in where there is one.
fn variable_line(placement: &Placement, host: &str, main: bool, name: &str, line: &str) -> String {
    match name {
        "instance" => replace_value(line, "0", &placement.instance.to_string()),
        "account" => match &placement.account {
            Some(account) => replace_value(line, "\"acs\"", &quoted(&account.replace("${", "$${"))),
            None => line.to_owned(),
        },
        "addr" => replace_value(line, "${host}", host),
        "manager" | "MANAGER_REFERENCE" if !main => {
            replace_value(line, "${here}", &format!("corbaloc::{}", placement.manager))
        }
        _ => line.to_owned(),
    }
}

/// Replaces `old` with `new` in the value of a line. A trailing comment keeps its column if there is room.
fn replace_value(line: &str, old: &str, new: &str) -> String {
    let Some((code, comment)) = line.split_once(" # ") else { return line.replacen(old, new, 1) };
    let code_new = code.trim_end().replacen(old, new, 1);
    format!("{code_new:width$} # {comment}", width = code.len())
}

/// Returns the standard ACS services, with the additional notification services inserted after the standard
/// ones.
fn services_section(placement: &Placement) -> String {
    let start = TEMPLATE.find("\n[[child]]").map_or(0, |at| at + 1);
    let end = TEMPLATE.find(CONTAINERS_COMMENT).unwrap_or(TEMPLATE.len());
    let mut text = TEMPLATE[start..end].to_owned();
    if placement.relational {
        text = text.replace("\"cdbjDAL\", \"-OAIAddr\"", "\"hibernateCdbJDal\", \"-OAIAddr\"");
        text = text.replace("configuration database, XML files", "configuration database, relational");
    }

    let row = |(name, offset): (&String, usize)| {
        let id = quoted(&channel_id(name));
        format!("  {{ id = {id}, name = {}, port = \"${{base + {offset}}}\" }},\n", quoted(name))
    };
    let rows: String = placement.channels.iter().zip(EXTRA_CHANNEL_PORT_OFFSET..).map(row).collect();
    text.replacen("},\n]\n", &format!("}},\n{rows}]\n"), 1)
}

/// Returns the template's text for one child of the root, including the blank line after it.
fn template_child(id: &str) -> &'static str {
    let line = format!("= \"{id}\"");
    let at = TEMPLATE.find(&line).unwrap_or_default();
    let start = TEMPLATE[..at].rfind("[[child]]").unwrap_or_default();
    let end = TEMPLATE[at..].find("\n[[child]]").map_or(TEMPLATE.len(), |end| at + end + 1);
    &TEMPLATE[start..end]
}

/// Returns the child ID of a notification service: `TelemetryNotify` becomes `notify-telemetry`.
fn channel_id(name: &str) -> String {
    format!("notify-{}", name.strip_suffix("Notify").unwrap_or(name).to_ascii_lowercase())
}

/// Returns the supervisors of the containers. Only containers that need the interface repository wait for it.
fn container_groups(placement: &Placement, containers: &[PlacedContainer], main: bool) -> String {
    let mut text = String::new();
    if containers.is_empty() {
        return text;
    }
    let comment = &TEMPLATE[TEMPLATE.find(CONTAINERS_COMMENT).unwrap_or(TEMPLATE.len())..];
    let comment = &comment[..comment.find("\n\n").map_or(comment.len(), |end| end + 2)];
    if main {
        text += comment;
        let mut after =
            ["manager", "notify", "notify-archive", "acs-log", "alarm"].map(str::to_owned).to_vec();
        after.extend(placement.channels.iter().map(|name| channel_id(name)));
        let (with, without): (Vec<&PlacedContainer>, Vec<&PlacedContainer>) =
            containers.iter().partition(|c| c.needs_ifr);
        let is_daemon_early = without.iter().any(|container| container.on_demand);
        text += &container_group(placement, "containers", &after, &without, true);
        after.push("interface-repository".to_owned());
        text += &container_group(placement, "containers-ifr", &after, &with, !is_daemon_early);
    } else {
        text += &format!(
            "# A container starts, or restarts, only while the manager on {} is ready.\n# When the manager has lost a running container, the health check makes the container log in again.\n\n",
            placement.manager
        );
        text += &container_group(placement, "containers", &[], &containers.iter().collect::<Vec<_>>(), true);
    }
    text
}

/// Returns one supervisor of containers. A host has only one container daemon, so it is added only if
/// `may_add_daemon` is set.
fn container_group(
    placement: &Placement,
    id: &str,
    after: &[String],
    containers: &[&PlacedContainer],
    may_add_daemon: bool,
) -> String {
    let mut text = String::new();
    if containers.is_empty() {
        return text;
    }

    let real = template_child("containers");
    for line in real[..real.find("\n\n  [[child.child]]").map_or(real.len(), |end| end + 1)].lines() {
        let key = line.trim_start().split(' ').next().unwrap_or_default();
        let line = match key {
            "id" => line.replace("containers", id),
            "after" if after.is_empty() => continue,
            "after" => {
                let names: Vec<String> = after.iter().map(|name| format!("{name:?}")).collect();
                let note = if id == "containers-ifr" { "    # C++ with UseIFR" } else { "" };
                format!("after    = [{}]{note}", names.join(", "))
            }
            "health" => replace_value(line, "30s", &show(placement.ping)),
            "limit" if after.is_empty() => {
                line.replace("exhausted = \"park\" }", "exhausted = \"park\", retry_after = \"5m\" }")
            }
            _ => line.to_owned(),
        };
        text += line.trim_end();
        text.push('\n');
    }

    // The manager is a sibling of the containers, because the supervisor's own `after` would not delay their
    // restarts.
    let manager = after.is_empty().then(|| unused_id("manager", containers));
    if let Some(id) = &manager {
        text.push('\n');
        text += &external_manager_table(placement, id);
    }
    if may_add_daemon && containers.iter().any(|container| container.on_demand) {
        text.push('\n');
        text += &container_daemon_table(&unused_id("container-daemon", containers), manager.as_deref());
    }
    for container in containers {
        text.push('\n');
        text += &container_table(placement, container, manager.as_deref());
    }

    text.push('\n');
    text
}

/// Returns the table of ACS's container daemon, through which the manager starts containers on demand.
fn container_daemon_table(id: &str, after: Option<&str>) -> String {
    let after = after.map(|after| format!("  after       = [{}]\n", quoted(after))).unwrap_or_default();
    format!(
        r#"  # Containers that the daemon starts stop with it. A host has one daemon, so set enabled = false here for a second instance.
  [[child.child]]
  id          = "{id}"
  description = "starts the on-demand containers for the manager"
{after}  command     = ["${{start}}", "acscontainerdaemon", "-O", "iiop://${{addr}}:${{daemon}}"]
  ready       = {{ corbaloc = "corbaloc::${{addr}}:${{daemon}}/ACSContainerDaemon", operation = "_non_existent" }}
  health      = {{ exec = ["${{container}}", "check-daemon", "${{daemon}}"], action = "report" }}    # a restart would stop its containers
  restart     = "permanent"
  stop        = false
"#
    )
}

/// Returns an ID like `wanted` that none of these containers has.
fn unused_id(wanted: &str, containers: &[&PlacedContainer]) -> String {
    let mut id = wanted.to_owned();
    while containers.iter().any(|container| container.id.eq_ignore_ascii_case(&id)) {
        id.insert_str(0, "acs-");
    }
    id
}

/// Returns the external child that stands for the manager on a host that runs only containers.
fn external_manager_table(placement: &Placement, id: &str) -> String {
    let probe = if placement.etcd {
        "ready  = { service = \"${tree}/manager\" }    # needs the `etcd` setting on this host and on the manager's"
            .to_owned()
    } else {
        let manager = &placement.manager;
        let every = show(placement.ping);
        format!(
            "ready  = {{ corbaloc = \"corbaloc::{manager}:${{base}}/Manager\" }}\n  health = {{ every = \"{every}\" }}"
        )
    };
    format!("  [[child.child]]\n  id     = \"{id}\"\n  kind   = \"external\"\n  {probe}\n")
}

/// Returns `text` as a TOML string literal.
fn quoted(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}

/// Returns the `[[child.child]]` table of one container, which waits for the sibling `after`.
fn container_table(placement: &Placement, container: &PlacedContainer, after: Option<&str>) -> String {
    let port = match container.port_offset {
        0 => "${ports}".to_owned(),
        more => format!("${{ports + {more}}}"),
    };
    let mut lines: Vec<(&str, String, &str)> = vec![
        ("id", quoted(&container.id), ""),
        ("description", quoted(&describe_container(container)), ""),
        ("before_start", register_command(container, &port), ""),
        ("command", container_command(container, &port), ""),
    ];

    if let Some(ping) = container.ping {
        lines.push(("health", format!("{{ every = \"{}\" }}", show(ping)), ""));
    }
    if let Some(after) = after {
        lines.insert(2, ("after", format!("[{}]", quoted(after)), ""));
    }
    if let Some(heap) = container.heap {
        lines.push((
            "environment",
            format!("{{ JAVA_OPTIONS = \"-Xmx{heap}m\" }}"),
            "heapSizeMB of the project",
        ));
    }
    if let Some(account) =
        container.account.as_ref().filter(|account| Some(*account) != placement.account.as_ref())
    {
        lines.push(("user", quoted(&account.replace("${", "$${")), "remoteAccount of the project"));
    }
    if container.on_demand {
        let why = "StartOnDemand: the container daemon starts it when the manager requests a component";
        lines.push(("enabled", "false".to_owned(), why));
    }

    let width = lines.iter().map(|(key, ..)| key.len()).max().unwrap_or_default();
    let mut text = String::new();
    if let Some(guess) = container.host_guess_reason {
        let _ = writeln!(text, "  # {guess}");
    }
    text += "  [[child.child]]\n";
    for (key, value, comment) in lines {
        let comment = if comment.is_empty() { String::new() } else { format!("    # {comment}") };
        let _ = writeln!(text, "  {key:width$} = {value}{comment}");
    }
    text
}

/// Returns a container's description, such as `C++, 2 components, MOUNT1 started at startup`.
fn describe_container(container: &PlacedContainer) -> String {
    let mut parts = vec![container.lang.title().to_owned()];
    if container.name != container.id {
        parts.insert(0, format!("named {} in the database", container.name));
    }
    match container.component_count {
        0 => {}
        1 => parts.push("1 component".to_owned()),
        n => parts.push(format!("{n} components")),
    }
    match &container.startup_components[..] {
        [] => {}
        few @ ([_] | [_, _] | [_, _, _]) => parts.push(format!("{} started at startup", few.join(" and "))),
        many => parts.push(format!("{} of them started at startup", many.len())),
    }
    // Names in a database may contain anything, and `${` would start a variable in a tree file.
    parts.join(", ").replace("${", "$${")
}

/// Returns the hook that describes the container to the other hooks.
fn register_command(container: &PlacedContainer, port: &str) -> String {
    let name = container.name.replace("${", "$${");
    let mut words = vec!["${container}", "register", "${id}", container.lang.word(), port];
    if container.name != container.id {
        words.push(&name);
    }
    format!("[{}]", words.into_iter().map(quoted).collect::<Vec<_>>().join(", "))
}

fn container_command(container: &PlacedContainer, port: &str) -> String {
    let word = |text: &str| quoted(&text.replace("${", "$${"));
    let name = word(&container.name);
    let program = |usual: &str| word(container.program.as_deref().unwrap_or(usual));

    let mut words = vec!["\"${start}\"".to_owned()];
    match container.lang {
        Lang::Cpp => words.extend([
            program("maciContainer"),
            name,
            "\"-ORBEndpoint\"".to_owned(),
            format!("\"iiop://${{addr}}:{port}\""),
        ]),
        Lang::Java => words.extend([
            program("acsStartJavaContainer"),
            name,
            "\"alma.acs.container.AcsContainerRunner\"".to_owned(),
            "\"-OAIAddr\"".to_owned(),
            "\"${addr}\"".to_owned(),
            "\"-OAport\"".to_owned(),
            format!("\"{port}\""),
        ]),
        Lang::Py => words.extend([
            program("ACSStartContainerPy"),
            name,
            "\"-ORBendPoint\"".to_owned(),
            format!("\"giop:tcp:${{addr}}:{port}\""),
        ]),
    }

    words.push("\"${manager}\"".to_owned());
    words.extend(container.flags.iter().map(|flag| word(flag)));
    format!("[{}]", words.join(", "))
}
