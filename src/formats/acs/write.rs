//! Writes tree files that are formatted and commented for people to read.
//!
//! The ACS services do not depend on the database, so their text is copied from
//! `supervisors/acs-real.toml`, a tree that people read, check and run. An import adds the instance
//! number, the additional notification services and the containers.

use std::fmt::Write;

use woodward_model::util::values::durations::show;

use super::existing;
use super::model::Lang;
use super::placement::{PlacedContainer, Placement};

/// The tree file from which the fixed text is copied.
const TEMPLATE: &str = include_str!("../included/supervisors/acs-real.toml");
/// The comment that starts the template's check of the components, which follows the ACS services.
const COMPONENTS_COMMENT: &str = "# A restart rarely repairs a component";
/// The comment that starts the containers section of the template.
const CONTAINERS_COMMENT: &str = "# Containers stop before the services";
/// The template's variables that are not needed on hosts that run only containers.
const SERVICE_VARS: [&str; 5] = ["here", "ns", "dotted", "notify", "ifr"];
/// The restart limit of the template's root.
const ROOT_INTENSITY: usize = 10;
/// The services that containers wait for on the manager's host, besides those with which they
/// restart.
const AUXILIARY_SERVICES: [&str; 3] = ["notify-archive", "notify-alarm", "acs-log"];
/// The port of the default notification service, as an offset from the manager's port.
const DEFAULT_CHANNEL_PORT_OFFSET: usize = 2;
/// The port of the interface repository, as an offset from the manager's port.
const REPOSITORY_PORT_OFFSET: usize = 4;
/// The first port of the additional notification services, as an offset from the manager's port.
const EXTRA_CHANNEL_PORT_OFFSET: usize = 20;
/// The variable with the port of ACS's container daemon.
const DAEMON_PORT_VARIABLE: &str = "daemon    = 2970                        # the port of the container daemon, which is the same for all instances\n";

/// A service of the manager's host that containers need.
struct Provider {
    /// Its ID in the tree of the manager's host.
    id: String,
    /// The port and key of its CORBA object.
    object: String,
}

/// Returns the manager and the notification services that carry the events of components.
fn providers(placement: &Placement) -> Vec<Provider> {
    let factory = |id: String, name: &str, offset: usize| Provider {
        id,
        object: format!("${{base + {offset}}}/{name}EventChannelFactory"),
    };

    let mut all = vec![
        Provider { id: "manager".to_owned(), object: "${base}/Manager".to_owned() },
        factory("notify".to_owned(), "Notify", DEFAULT_CHANNEL_PORT_OFFSET),
    ];
    let additional = placement.channels.iter().zip(EXTRA_CHANNEL_PORT_OFFSET..);
    all.extend(additional.map(|(name, offset)| factory(channel_id(name), name, offset)));
    all
}

/// Returns the IDs of the providers in the tree of one host. On a host that runs only containers,
/// they are siblings of those.
fn provider_ids(placement: &Placement, main: bool, containers: &[PlacedContainer]) -> Vec<String> {
    let siblings: Vec<&PlacedContainer> =
        if main { Vec::new() } else { containers.iter().collect() };
    providers(placement).iter().map(|provider| unused_id(&provider.id, &siblings)).collect()
}

/// Returns the tree file for one host.
pub(super) fn tree_file(placement: &Placement, id: &str, host: &str) -> String {
    let containers = placement.hosts.get(host).map(Vec::as_slice).unwrap_or_default();
    let main = host == placement.manager;
    let mut body = root_section(placement, host, main, containers);
    if main {
        body += &services_section(placement);
    }
    // The other containers of the database are checked on their own hosts. A host without
    // containers has this child too, because it names the scripts in `files`.
    body += &template_block(COMPONENTS_COMMENT, CONTAINERS_COMMENT).replace(", \"--all\"", "");
    body += &container_groups(placement, containers, main);
    // Commands can find a tree by a literal ID even if its file is invalid.
    let body = body.replacen("\"${name}\"", &quoted(id), 1);
    let body = body.trim_end().to_owned() + "\n";
    format!(
        "{}{}{body}",
        header_comment(placement, host, main, containers),
        existing::marker_line(&body)
    )
}

fn header_comment(
    placement: &Placement,
    host: &str,
    main: bool,
    containers: &[PlacedContainer],
) -> String {
    let Placement { instance, manager, .. } = placement;
    let containers = match containers.len() {
        1 => "1 container".to_owned(),
        n => format!("{n} containers"),
    };
    let what = if main {
        format!("ACS instance {instance} on {host}: all services, {containers}.")
    } else {
        format!(
            "ACS instance {instance} on {host}: {containers}; manager and services are on {manager}."
        )
    };
    format!(
        "# {what}\n#\n# `woodward import acs-cdb` overwrites this file and acs-scripts. Put local changes in acs.d/*.toml. These layers have the same\n# format; children are matched by `id`, and later files take precedence. For example, acs.d/site.toml:\n#\n#   [vars]\n#   account = \"acs\"                 # the user that all services run as\n#\n# Save the environment of that user once, and run the tree:\n#\n#   env -i HOME=$HOME USER=$USER LANG=$LANG bash -lc 'env -u ACS_INSTANCE -u PS1 -u PWD -u OLDPWD' | grep '^[A-Za-z_][A-Za-z_0-9]*=' > /etc/acs/acs.env\n#   woodward check acs.toml && woodward run acs.toml\n#\n"
    )
}

/// Returns the part of the template from the line that starts with `from` up to the next line that
/// starts with `to`.
fn template_block(from: &str, to: &str) -> &'static str {
    let start = TEMPLATE.find(&format!("\n{from}")).map_or(0, |at| at + 1);
    let end = TEMPLATE[start + from.len()..].find(&format!("\n{to}"));
    &TEMPLATE[start..end.map_or(TEMPLATE.len(), |end| start + from.len() + end + 1)]
}

/// Returns the root's keys, variables, environment and defaults.
fn root_section(
    placement: &Placement,
    host: &str,
    main: bool,
    containers: &[PlacedContainer],
) -> String {
    let mut text = String::new();
    let keys = template_block("id ", "[vars]");

    if main {
        let intensity = ROOT_INTENSITY + placement.channels.len();
        for line in keys.lines() {
            let line = if line.starts_with("intensity") {
                replace_value(line, &ROOT_INTENSITY.to_string(), &intensity.to_string())
            } else {
                line.to_owned()
            };
            text += &(line + "\n");
        }
    } else {
        let has = |line: &&str| {
            !["description", "intensity", "period"].iter().any(|key| line.starts_with(key))
        };
        for line in keys.lines().filter(has) {
            text += line;
            text.push('\n');
            if line.starts_with("id ") {
                text += &format!(
                    "description      = \"ACS instance ${{instance}} on {host}: containers\"\n"
                );
            }
        }
    }

    for line in template_block("[vars]", "[defaults]").lines() {
        let name = line.split([' ', '=']).next().unwrap_or_default();
        if name == "here" && containers.iter().any(|container| container.on_demand) {
            text += DAEMON_PORT_VARIABLE;
        }
        if name == "restart_with" {
            text +=
                &format!("restart_with = {}\n", list(&provider_ids(placement, main, containers)));
        } else if name != "name" && (main || !SERVICE_VARS.contains(&name)) {
            text += &variable_line(placement, host, main, name, line);
            text.push('\n');
        }
    }

    text += template_block("[defaults]", "[[child]]");
    text
}

/// Returns a line of `[vars]` or `[environment]`, with this deployment's value filled in where
/// there is one.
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

/// Replaces `old` with `new` in the value of a line. A trailing comment keeps its column if there
/// is room.
fn replace_value(line: &str, old: &str, new: &str) -> String {
    let Some((code, comment)) = line.split_once(" # ") else { return line.replacen(old, new, 1) };
    let code_new = code.trim_end().replacen(old, new, 1);
    format!("{code_new:width$} # {comment}", width = code.len())
}

/// Returns the standard ACS services, with the additional notification services inserted after the
/// default one.
fn services_section(placement: &Placement) -> String {
    let start = TEMPLATE.find("\n[[child]]").map_or(0, |at| at + 1);
    let end = TEMPLATE.find(COMPONENTS_COMMENT).unwrap_or(TEMPLATE.len());
    let mut text = TEMPLATE[start..end].to_owned();
    if placement.relational {
        text = text.replace("\"cdbjDAL\", \"-OAIAddr\"", "\"hibernateCdbJDal\", \"-OAIAddr\"");
        text =
            text.replace("configuration database, XML files", "configuration database, relational");
    }

    let row = |(name, offset): (&String, usize)| {
        let id = quoted(&channel_id(name));
        format!("  {{ id = {id}, name = {}, port = \"${{base + {offset}}}\" }},\n", quoted(name))
    };
    let rows: String =
        placement.channels.iter().zip(EXTRA_CHANNEL_PORT_OFFSET..).map(row).collect();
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

/// Returns the supervisors of the containers. Only containers that need the interface repository
/// wait for it.
fn container_groups(placement: &Placement, containers: &[PlacedContainer], main: bool) -> String {
    if containers.is_empty() {
        return String::new();
    }
    let providers = provider_ids(placement, main, containers);
    let all: Vec<&PlacedContainer> = containers.iter().collect();

    if !main {
        let mut text = format!(
            "# The external children stand for services on {}. A container starts only while they are ready.\n\n",
            placement.manager
        );
        text += &supervisor_table(placement, "containers", &[]);
        for (provider, id) in self::providers(placement).iter().zip(&providers) {
            text += &external_table(placement, provider, id);
        }

        let mut with_repository = providers.clone();
        if all.iter().any(|container| container.needs_ifr) {
            let repository = Provider {
                id: "interface-repository".to_owned(),
                object: format!("${{base + {REPOSITORY_PORT_OFFSET}}}/InterfaceRepository"),
            };
            let id = unused_id(&repository.id, &all);
            text += &external_table(placement, &repository, &id);
            with_repository.push(id);
        }

        text += &on_demand_tables(&all, &providers);
        for container in all {
            let after = if container.needs_ifr { &with_repository } else { &providers };
            text += &container_table(placement, container, after);
        }
        return text;
    }

    let mut after = providers;
    after.extend(AUXILIARY_SERVICES.map(str::to_owned));
    let mut text = template_block(CONTAINERS_COMMENT, "[[child]]").to_owned();
    // A host has only one container daemon, which goes into the first supervisor with an on-demand
    // container.
    let mut on_demand = on_demand_tables(&all, &[]);

    for (id, needs_ifr) in [("containers", false), ("containers-ifr", true)] {
        let group: Vec<_> =
            all.iter().filter(|container| container.needs_ifr == needs_ifr).collect();
        if group.is_empty() {
            continue;
        }
        if needs_ifr {
            after.push("interface-repository".to_owned());
        }

        text += &supervisor_table(placement, id, &after);
        if group.iter().any(|container| container.on_demand) {
            text += &std::mem::take(&mut on_demand);
        }
        text.extend(group.iter().map(|container| container_table(placement, container, &[])));
    }
    text
}

/// Returns the keys and defaults of a supervisor of containers. `after` is empty on a host that
/// runs only containers.
fn supervisor_table(placement: &Placement, id: &str, after: &[String]) -> String {
    let mut text = String::new();
    let real = template_child("containers");
    for line in real[..real.find("\n\n  [[child.child]]").map_or(real.len(), |end| end + 1)].lines()
    {
        let key = line.trim_start().split(' ').next().unwrap_or_default();
        let line = match key {
            "id" => line.replace("containers", id),
            "after" | "restart_with" if after.is_empty() => continue,
            "after" => {
                let note = if id == "containers-ifr" { "    # C++ with UseIFR" } else { "" };
                format!("after        = {}{note}", list(after))
            }
            "health" => replace_value(line, "30s", &show(placement.ping)),
            "limit" if after.is_empty() => line
                .replace("exhausted = \"park\" }", "exhausted = \"park\", retry_after = \"5m\" }"),
            _ => line.to_owned(),
        };
        text += line.trim_end();
        text.push('\n');
    }
    text + "\n"
}

/// Returns the tables of ACS's container daemon, and of the service that stands for the containers
/// that the daemon starts. They are siblings of the `external` children.
fn on_demand_tables(containers: &[&PlacedContainer], external: &[String]) -> String {
    let on_demand = containers.iter().filter(|container| container.on_demand);
    let names: Vec<String> =
        on_demand.map(|container| quoted(&container.name.replace("${", "$${"))).collect();
    if names.is_empty() {
        return String::new();
    }

    let names = names.join(", ");
    let daemon = unused_id("container-daemon", containers);
    let id = unused_id("on-demand", containers);
    let after = list(&[external, std::slice::from_ref(&daemon)].concat());
    let restart_with =
        if external.is_empty() { "" } else { "  restart_with = [\"${restart_with}\"]\n" };

    format!(
        r#"  # A host has one daemon, so set enabled = false here for a second instance.
  [[child.child]]
  id          = "{daemon}"
  description = "starts the on-demand containers for the manager"
  command     = ["${{start}}", "acscontainerdaemon", "-O", "iiop://${{addr}}:${{daemon}}"]
  ready       = {{ corbaloc = "corbaloc::${{addr}}:${{daemon}}/ACSContainerDaemon", operation = "_non_existent" }}
  health      = {{ corbaloc = "corbaloc::${{addr}}:${{daemon}}/ACSContainerDaemon", operation = "_non_existent" }}
  restart     = "permanent"
  stop        = {{ command = ["/bin/true"], wait = "0s", kill = "process" }}    # its containers outlive it

  [[child.child]]
  id           = "{id}"
  description  = "shows, checks and stops the containers that the daemon has started"
  after        = {after}
{restart_with}  command      = ["${{scripts}}/acs-on-demand", "run", {names}]
  ready        = {{ notify = true }}
  health       = {{ exec = ["${{scripts}}/acs-on-demand", "check", {names}, "--", "${{restart_with}}"], action = "report" }}
  restart      = "permanent"
  stop         = false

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

/// Returns the external child that stands for a provider on a host that runs only containers.
fn external_table(placement: &Placement, provider: &Provider, id: &str) -> String {
    let probe = if placement.etcd {
        let note = "needs the `etcd` setting on this host and on the manager's";
        format!("ready  = {{ service = \"${{tree}}/{}\" }}    # {note}", provider.id)
    } else {
        let url = format!("corbaloc::{}:{}", placement.manager, provider.object);
        format!(
            "ready  = {{ corbaloc = \"{url}\" }}\n  health = {{ every = \"{}\" }}",
            show(placement.ping)
        )
    };
    format!("  [[child.child]]\n  id     = \"{id}\"\n  kind   = \"external\"\n  {probe}\n\n")
}

/// Returns these texts as a TOML array.
fn list(texts: &[String]) -> String {
    format!("[{}]", texts.iter().map(|text| quoted(text)).collect::<Vec<_>>().join(", "))
}

/// Returns `text` as a TOML string literal.
fn quoted(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}

/// Returns the `[[child.child]]` table of one container, which starts after the `external`
/// siblings.
fn container_table(
    placement: &Placement,
    container: &PlacedContainer,
    external: &[String],
) -> String {
    let port = match container.port_offset {
        0 => "${ports}".to_owned(),
        more => format!("${{ports + {more}}}"),
    };
    let mut lines: Vec<(&str, String, &str)> = vec![
        ("id", quoted(&container.id), ""),
        ("description", quoted(&describe_container(container)), ""),
        ("before_start", register_command(container, &port), ""),
        ("command", container_command(container, &port, external.is_empty()), ""),
    ];

    if let Some(ping) = container.ping {
        lines.push(("health", format!("{{ every = \"{}\" }}", show(ping)), ""));
    }
    if !external.is_empty() {
        lines.insert(2, ("after", list(external), ""));
        lines.insert(3, ("restart_with", "[\"${restart_with}\"]".to_owned(), ""));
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
    if container.is_manual {
        lines.push(("autostart", "false".to_owned(), "the project omits it"));
    }
    if container.on_demand {
        let why =
            "StartOnDemand: the container daemon starts it when the manager requests a component";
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
    text + "\n"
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
        few @ ([_] | [_, _] | [_, _, _]) => {
            parts.push(format!("{} started at startup", few.join(" and ")))
        }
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

fn container_command(container: &PlacedContainer, port: &str, is_manager_local: bool) -> String {
    let word = |text: &str| quoted(&text.replace("${", "$${"));
    let name = word(&container.name);
    let program = |usual: &str| word(container.program.as_deref().unwrap_or(usual));

    // A tree notices too late that a manager on another host is down, so the launcher must always
    // check.
    let covered = is_manager_local.then_some("${restart_with}");
    let launcher = ["${launch}", "${id}"].into_iter().chain(covered).chain(["--", "${start}"]);

    let mut words: Vec<String> = launcher.map(quoted).collect();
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
