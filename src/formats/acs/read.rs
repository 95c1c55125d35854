//! Reads the configuration database: `MACI/{Managers,Containers,Components,Channels}`. The record
//! `A/B` is stored in `A/B/B.xml`. An XML file that is not named after its directory is treated as
//! a stray copy and skipped, unless a record includes it.

use std::collections::BTreeMap;
use std::time::Duration;

use woodward_model::util::diagnostic::Report;
use woodward_model::util::sort::StableSort;

use super::include::Loader;
use super::model::{Component, Container, Deployment, Host, Lang, Manager};
use super::xml::Element;
use super::{File, Input};

/// Container attributes that ACS applies itself and that do not affect the tree.
const CONTAINER_LEFT_TO_ACS: [&str; 5] =
    ["Timeout", "ManagerRetry", "ServerThreads", "Recovery", "DALtype"];
const CONTAINER_ATTRIBUTES: [&str; 8] = [
    "ImplLang",
    "PingInterval",
    "UseIFR",
    "Timeout",
    "ManagerRetry",
    "ServerThreads",
    "Recovery",
    "DALtype",
];
const DEPLOY_ATTRIBUTES: [&str; 5] =
    ["Host", "StartOnDemand", "TypeModifiers", "Flags", "KeepAliveTime"];
const COMPONENT_ATTRIBUTES: [&str; 8] =
    ["Name", "Code", "Type", "Container", "ImplLang", "Default", "Autostart", "KeepAliveTime"];
const COMPONENT_LEFT_TO_ACS: [&str; 4] = ["Code", "Type", "Default", "KeepAliveTime"];
const MANAGER_LEFT_TO_ACS: [&str; 4] =
    ["Timeout", "ClientPingInterval", "AdministratorPingInterval", "ServerThreads"];
const MANAGER_ATTRIBUTES: [&str; 5] = [
    "ContainerPingInterval",
    "Timeout",
    "ClientPingInterval",
    "AdministratorPingInterval",
    "ServerThreads",
];
/// The notification services that every ACS has, as channel records name them.
pub(super) const STANDARD_CHANNELS: [&str; 4] =
    ["Notify", "LoggingNotify", "ArchiveNotify", "AlarmNotify"];

/// Reads all records into `deployment`.
pub(super) fn read_database(report: &mut Report, input: &Input, deployment: &mut Deployment) {
    let mut records: Vec<&File> = input.records.iter().collect();
    records.stable_sort_by(|a, b| a.path.cmp(&b.path));

    let mut loader = Loader::new(&input.records);
    let mut strays = Vec::new();
    let mut managers = 0;
    for file in records {
        let parts: Vec<&str> = file.path.split('/').collect();
        let (kind, path) = match parts.split_first() {
            Some((kind, path)) if !path.is_empty() => (*kind, path),
            _ => continue,
        };
        let flat = path == [&format!("{kind}.xml")];
        let name = record_name(path);

        match (kind, name) {
            ("Managers", Some(name)) if name == "Manager" => {
                managers += 1;
                read_record(report, &mut loader, file, |report, root| {
                    read_manager(report, root, deployment)
                });
            }
            ("Containers", Some(name)) => {
                read_record(report, &mut loader, file, |report, root| {
                    read_container(report, root, name, deployment)
                });
            }
            ("Components", _) if flat => read_record(report, &mut loader, file, |report, root| {
                read_component_list(report, root, deployment)
            }),
            ("Components", Some(name)) => {
                read_record(report, &mut loader, file, |report, root| {
                    read_component_file(report, root, name, deployment)
                });
            }
            ("Channels", _) if flat => read_record(report, &mut loader, file, |report, root| {
                read_channels(report, root, deployment)
            }),
            ("Channels", Some(_)) => {
                *deployment.left_to_acs.entry("records of channels".to_owned()).or_default() += 1
            }
            ("Managers" | "Containers" | "Components" | "Channels", _) => strays.push(file),
            _ => *deployment.unknown.entry(kind.to_owned()).or_default() += 1,
        }
    }

    strays.retain(|file| !loader.is_included(file));
    deployment.strays.extend(strays.iter().map(|file| file.shown.clone()));
    if managers == 0 {
        let message = "MACI/Managers/Manager/Manager.xml does not exist; each container is checked every 30 s";
        report.without_span(woodward_model::util::diagnostic::Severity::Warning, message);
    }
    merge_duplicate_components(report, deployment);
}

/// Returns the name of the record in a file, given its path below `Containers` or a similar
/// directory. Returns `None` unless the file is named after its directory.
fn record_name(path: &[&str]) -> Option<String> {
    let (file, directories) = path.split_last()?;
    let stem = file.strip_suffix(".xml")?;
    (directories.last() == Some(&stem)).then(|| directories.join("/"))
}

fn read_record(
    report: &mut Report,
    loader: &mut Loader<'_>,
    file: &File,
    read: impl FnOnce(&mut Report, &Element),
) {
    if let Some(root) = loader.load(report, file) {
        read(report, &root);
    }
}

/// Parses an XML file and returns the result of calling `read` on its root element, or `None` if it
/// cannot be parsed.
pub(super) fn read_document<T>(
    report: &mut Report,
    file: &File,
    read: impl FnOnce(&mut Report, &Element) -> T,
) -> Option<T> {
    Loader::default().load(report, file).map(|root| read(report, &root))
}

/// Returns whether the root element has one of the expected names, and reports an error if it does
/// not.
fn check_root_name(report: &mut Report, root: &Element, names: &[&str]) -> bool {
    let fits = names.contains(&root.name());
    if !fits {
        let message =
            format!("the root element is {}, but it must be {}", root.name(), names.join(" or "));
        report
            .error(root.span(), message)
            .hint("check that the file is in the right directory for its kind of record");
    }
    fits
}

fn read_manager(report: &mut Report, root: &Element, deployment: &mut Deployment) {
    if !check_root_name(report, root, &["Manager"]) {
        return;
    }
    root.warn_unknown(
        report,
        &MANAGER_ATTRIBUTES,
        &["Startup", "ServiceComponents", "ServiceDaemons", "LoggingConfig"],
    );
    count_left_to_acs(
        &mut deployment.left_to_acs,
        root,
        &MANAGER_LEFT_TO_ACS,
        &["ServiceComponents", "LoggingConfig"],
    );
    let mut manager = Manager::default();
    manager.ping =
        read_ping_interval(report, root, "ContainerPingInterval").unwrap_or(manager.ping);
    manager.startup = read_string_list(root.child("Startup"));
    manager.daemons = read_string_list(root.child("ServiceDaemons"));
    deployment.manager = manager;
}

/// Reads a ping interval. ACS ignores intervals below one second, so they produce a warning and
/// `None`.
fn read_ping_interval(report: &mut Report, of: &Element, name: &str) -> Option<Duration> {
    let time = of.seconds(report, name)?;
    if let Some(attribute) = of.get(name)
        && time < Duration::from_secs(1)
    {
        report.warning(
            attribute.span,
            format!("{name} is {} s, but ACS ignores values below 1 s", attribute.value),
        );
        return None;
    }
    Some(time)
}

/// Reads a list of strings. Each child element, whatever its name, has one value in its `string`
/// attribute.
fn read_string_list(of: Option<&Element>) -> Vec<String> {
    let items = of.into_iter().flat_map(|of| of.children());
    items
        .filter_map(|item| item.get("string"))
        .map(|attribute| attribute.value.to_owned())
        .collect()
}

fn count_left_to_acs(
    counts: &mut BTreeMap<String, usize>,
    of: &Element,
    attributes: &[&str],
    children: &[&str],
) {
    let attributes = of.attributes().map(|(name, _)| name).filter(|name| attributes.contains(name));
    let children = of.children().map(|child| child.name()).filter(|name| children.contains(name));
    for name in attributes.chain(children) {
        *counts.entry(format!("{} of {}", name, of.name())).or_default() += 1;
    }
}

/// Reads an attribute that names a language, such as `ImplLang`.
fn read_lang(report: &mut Report, of: &Element, name: &str) -> Option<Lang> {
    let attribute = of.get(name)?;
    let lang = parse_lang(attribute.value);
    if lang.is_none() {
        report
            .error(
                attribute.span,
                format!("{name} must be a language, not \"{}\"", attribute.value),
            )
            .allowed("cpp, java, py");
    }
    lang
}

/// Returns the language that the database calls `text`.
pub(super) fn parse_lang(text: &str) -> Option<Lang> {
    Lang::WORDS.iter().find(|(word, _)| *word == text).map(|(_, lang)| *lang)
}

fn read_container(report: &mut Report, root: &Element, name: String, deployment: &mut Deployment) {
    if !check_root_name(report, root, &["Container"]) {
        return;
    }

    root.warn_unknown(report, &CONTAINER_ATTRIBUTES, &["Autoload", "LoggingConfig", "DeployInfo"]);
    count_left_to_acs(
        &mut deployment.left_to_acs,
        root,
        &CONTAINER_LEFT_TO_ACS,
        &["Autoload", "LoggingConfig"],
    );

    let deploy = root.child("DeployInfo");
    if let Some(deploy) = deploy {
        deploy.warn_unknown(report, &DEPLOY_ATTRIBUTES, &[]);
        count_left_to_acs(&mut deployment.left_to_acs, deploy, &["KeepAliveTime"], &[]);
    }
    let attribute =
        |name: &str| deploy.and_then(|deploy| deploy.get(name)).map(|attribute| attribute.value);
    let words = |name: &str| {
        attribute(name).unwrap_or_default().split_whitespace().map(str::to_owned).collect()
    };
    let host = match attribute("Host") {
        None if deploy.is_some() => Host::Any,
        None => Host::Unsaid,
        Some("*") => Host::Any,
        Some(host) => Host::Named(host.to_owned()),
    };

    let ping = read_ping_interval(report, root, "PingInterval");
    let container = Container {
        lang: read_lang(report, root, "ImplLang"),
        ping,
        use_ifr: root.boolean(report, "UseIFR").unwrap_or(true),
        host,
        on_demand: deploy
            .and_then(|deploy| deploy.boolean(report, "StartOnDemand"))
            .unwrap_or(false),
        flags: words("Flags"),
        modifiers: words("TypeModifiers"),
        span: root.span(),
        name,
    };
    deployment.containers.push(container);
}

/// Reads `Components.xml`, which has one element per component, each with its full name.
fn read_component_list(report: &mut Report, root: &Element, deployment: &mut Deployment) {
    if !check_root_name(report, root, &["Components"]) {
        return;
    }
    for element in root.children() {
        match element.get("Name") {
            Some(name) => read_component(report, element, name.value.to_owned(), deployment),
            None if element.name() == "Components" => {
                read_component_list(report, element, deployment)
            }
            None => {
                report.error(element.span(), "this component has no Name attribute");
            }
        }
    }
}

/// Reads a component file in a subdirectory. The directory path is the component's name, and nested
/// elements are named relative to it.
fn read_component_file(
    report: &mut Report,
    root: &Element,
    name: String,
    deployment: &mut Deployment,
) {
    // A directory in a hierarchy may have a file that only groups the components below it.
    if root.name() == "Components" {
        for element in root.children() {
            if let Some(own) = element.get("Name") {
                read_component(report, element, format!("{name}/{}", own.value), deployment);
            } else if element.name() == "Components" {
                read_component_file(report, element, name.clone(), deployment);
            }
        }
    } else if check_root_name(report, root, &["Component", "HierarchicalComponent", "Components"]) {
        read_component(report, root, name, deployment);
    }
}

fn read_component(
    report: &mut Report,
    element: &Element,
    name: String,
    deployment: &mut Deployment,
) {
    element.warn_unknown_attributes(report, &COMPONENT_ATTRIBUTES);
    for own in COMPONENT_LEFT_TO_ACS.iter().filter(|own| element.get(own).is_some()) {
        *deployment.left_to_acs.entry(format!("{own} of components")).or_default() += 1;
    }
    let nested = element.children().filter(|child| child.get("Name").is_some());
    let nested: Vec<(&Element, String)> = nested
        .map(|child| {
            (child, format!("{name}/{}", child.get("Name").map_or("", |attribute| attribute.value)))
        })
        .collect();
    let container = element.get("Container").map(|attribute| attribute.value.to_owned());
    // An element that only groups other components has neither a container nor a type.
    if container.is_some() || element.get("Type").is_some() || nested.is_empty() {
        deployment.components.push(Component {
            container: container.filter(|container| container != "*"),
            lang: read_lang(report, element, "ImplLang"),
            autostart: element.boolean(report, "Autostart").unwrap_or(false),
            span: element.span(),
            name,
        });
    }
    for (child, name) in nested {
        read_component(report, child, name, deployment);
    }
}

/// Reads the mapping of channels to notification services, and collects the additional services.
fn read_channels(report: &mut Report, root: &Element, deployment: &mut Deployment) {
    if !check_root_name(report, root, &["Channels"]) {
        return;
    }
    for mapping in root.children().filter(|child| child.name() == "NotificationServiceMapping") {
        let lists =
            mapping.children().filter(|child| ["Domains", "Channels_"].contains(&child.name()));
        let named = lists
            .flat_map(|list| list.children())
            .filter_map(|item| item.get("NotificationService"));
        for attribute in mapping.get("DefaultNotificationService").into_iter().chain(named) {
            add_channel(&mut deployment.channels, attribute.value);
        }
    }
}

/// Adds a notification service unless it is a standard one or already listed. `Telemetry`,
/// `TelemetryNotify` and `TelemetryNotifyEventChannelFactory` name the same service.
pub(super) fn add_channel(channels: &mut Vec<String>, attribute: &str) {
    let mut name = attribute.strip_suffix("EventChannelFactory").unwrap_or(attribute).to_owned();
    if !name.ends_with("Notify") {
        name += "Notify";
    }
    if !STANDARD_CHANNELS.contains(&name.as_str()) && !channels.contains(&name) {
        channels.push(name);
    }
}

/// Keeps the first definition of each component. ACS serves a database with more, so they are only
/// warned about.
fn merge_duplicate_components(report: &mut Report, deployment: &mut Deployment) {
    let mut seen = BTreeMap::new();
    deployment.components.retain(|component| {
        if component.is_wildcard() {
            return true;
        }
        let Some(&first) = seen.get(&component.name) else {
            seen.insert(component.name.clone(), component.span);
            return true;
        };

        // An element that is included twice cannot contradict itself.
        if first != component.span {
            let first = report.sources.place(first);
            let hint = format!("the import uses the definition at {}:{}", first.file, first.line);
            report
                .warning(
                    component.span,
                    format!("the component {} is defined twice", component.name),
                )
                .hint(hint);
        }
        false
    });
}
