//! Assigns each container to a host and gives it a port.
//!
//! A container's host comes from the first of these that specifies one: the command line,
//! `DeployInfo`, the project, the command line's default host, the manager's host. Ports follow the
//! ACS convention: even numbers, counting up from the first container port of the instance. A
//! container that has a port in an existing tree keeps it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use woodward_model::util::diagnostic::{Report, Severity};
use woodward_model::util::sort::{CollectMap, StableSort};

use super::existing;
use super::model::{Component, Container, Deployment, Host, Lang, ProjectContainer};
use super::{Options, model::Project};

/// The number of container ports per host: for instance 0, and for every other instance.
const PORTS_PER_HOST: [usize; 2] = [500, 25];
/// The maximum number of additional notification services. They use ports 3x20 to 3x49.
const MAX_EXTRA_CHANNELS: usize = 30;

/// A deployment with all hosts and ports assigned, ready to be written.
#[derive(Clone, Debug)]
pub(super) struct Placement {
    /// The ACS instance number.
    pub instance: u8,
    /// The short name of the host that runs the manager and all ACS services.
    pub manager: String,
    /// Whether the other hosts follow the manager through etcd.
    pub etcd: bool,
    /// The user that the project specifies.
    pub account: Option<String>,
    /// Whether the configuration database is relational.
    pub relational: bool,
    /// How often the manager pings its containers.
    pub ping: Duration,
    /// The additional notification services.
    pub channels: Vec<String>,
    /// The containers, by host. The manager's host always has an entry.
    pub hosts: BTreeMap<String, Vec<PlacedContainer>>,
}

/// A container with its host, port and command decided.
#[derive(Clone, Debug)]
pub(super) struct PlacedContainer {
    /// The container's name in the database.
    pub name: String,
    /// The container's ID in the tree.
    pub id: String,
    /// The implementation language.
    pub lang: Lang,
    /// The port, as an offset from the first container port.
    pub port_offset: u32,
    /// Whether the manager starts the container on demand, so that the tree must not.
    pub on_demand: bool,
    /// Whether only an operator starts the container, because the project omits it.
    pub is_manual: bool,
    /// The ping interval, if it differs from the manager's.
    pub ping: Option<Duration>,
    /// Whether the container needs the interface repository.
    pub needs_ifr: bool,
    /// The program to run instead of the default for the language.
    pub program: Option<String>,
    /// Extra command-line arguments.
    pub flags: Vec<String>,
    /// The heap size of the JVM, in MB.
    pub heap: Option<u32>,
    /// The container's own user, if it has one.
    pub account: Option<String>,
    /// The components that are activated when the container starts.
    pub startup_components: Vec<String>,
    /// The total number of components in the container.
    pub component_count: usize,
    /// The reason for the choice of host, if it was a guess.
    pub host_guess_reason: Option<&'static str>,
}

/// Assigns hosts and ports. Anything that cannot be assigned is reported as an error.
pub(super) fn place_containers(
    report: &mut Report,
    deployment: &Deployment,
    options: &Options,
) -> Placement {
    let instance = options.instance.or(deployment.instance()).unwrap_or(0);
    let manager = choose_manager_host(report, deployment, options);
    check_channels(report, deployment);

    let mut hosts: BTreeMap<String, Vec<PlacedContainer>> = BTreeMap::new();
    hosts.entry(manager.clone()).or_default();
    let work = ComponentIndex::new(deployment);
    let mut without_host = Vec::new();
    for container in ordered_containers(deployment) {
        let of_project =
            deployment.project.as_ref().and_then(|project| project.container(&container.name));
        let Some((host, guess)) =
            choose_host(report, deployment, options, container, of_project, &manager)
        else {
            continue;
        };
        if guess.is_some() && container.host == Host::Unsaid {
            without_host.push(container.name.as_str());
        }
        let Some(mut placed) =
            build_placed_container(report, container, of_project, &work, instance)
        else {
            continue;
        };
        placed.ping = placed.ping.filter(|ping| *ping != deployment.manager.ping);
        placed.host_guess_reason = guess;
        hosts.entry(host).or_default().push(placed);
    }

    if !without_host.is_empty() {
        let message = format!(
            "containers without a host are placed on {manager}: {}",
            without_host.join(", ")
        );
        report.without_span(Severity::Warning, message).hint(
            "choose a host for all of them with --host HOST, or for one with --host NAME=HOST",
        );
    }

    for (host, placed) in &mut hosts {
        // A project without containers describes only the services.
        if let Some(project) = &deployment.project
            && !project.containers.is_empty()
        {
            mark_omitted(report, project, options, host, placed);
        }
        check_unique_ids(report, deployment, host, placed);
        assign_ports(
            report,
            deployment,
            host,
            placed,
            instance,
            options.there.get(host).map(String::as_str),
        );
    }
    warn_dangling_references(report, deployment);

    Placement {
        instance,
        account: deployment.project.as_ref().and_then(|project| project.account.clone()),
        relational: deployment.definition.as_ref().is_some_and(|definition| definition.relational),
        ping: deployment.manager.ping,
        channels: deployment.channels.clone(),
        manager,
        etcd: options.etcd,
        hosts,
    }
}

/// Marks the containers of one host that the project omits, because the Command Center does not
/// start them. A container still starts if `--host` names it, or if the tree of an earlier import
/// starts it.
fn mark_omitted(
    report: &mut Report,
    project: &Project,
    options: &Options,
    host: &str,
    all: &mut [PlacedContainer],
) {
    let started =
        options.there.get(host).map(|text| existing::started_children(text)).unwrap_or_default();
    let mut named: BTreeSet<&str> =
        project.containers.iter().map(|container| container.name.as_str()).collect();
    named.extend(options.hosts.iter().filter_map(|(name, _)| name.as_deref()));

    let mut omitted = Vec::new();
    for container in all {
        if !container.on_demand
            && !named.contains(container.name.as_str())
            && !started.contains(&container.id)
        {
            container.is_manual = true;
            omitted.push(container.name.clone());
        }
    }

    if !omitted.is_empty() {
        let message = format!(
            "containers that the project omits do not start with the tree of {host}: {}",
            omitted.join(", ")
        );
        report
            .without_span(Severity::Warning, message)
            .hint("to start one, add it to the project, or name it with --host NAME=HOST");
    }
}

/// Checks that the notification services have valid, unique names, and that there are enough ports
/// for them.
fn check_channels(report: &mut Report, deployment: &Deployment) {
    let all = &deployment.channels;
    if all.len() > MAX_EXTRA_CHANNELS {
        let message = format!(
            "{} additional notification services are defined, but ACS has ports for {MAX_EXTRA_CHANNELS}",
            all.len()
        );
        report.without_span(Severity::Error, message);
    }
    let mut ids = BTreeSet::new();
    for name in all {
        if !name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c)) {
            let message = format!("\"{name}\" is not a valid name for a notification service");
            report
                .without_span(Severity::Error, message)
                .hint("use only letters, digits, _, - and .");
        } else if !ids.insert(name.to_ascii_lowercase()) {
            report.without_span(
                Severity::Error,
                format!("two notification services are called {name}"),
            );
        }
    }
}

/// Returns the containers in the order of the project, followed by the remaining ones sorted by
/// name.
fn ordered_containers(deployment: &Deployment) -> Vec<&Container> {
    let listed = deployment.project.iter().flat_map(|project| &project.containers);
    let order: BTreeMap<&str, usize> =
        listed.enumerate().map(|(at, container)| (container.name.as_str(), at)).collect_map();
    let mut all: Vec<&Container> = deployment.containers.iter().collect();
    all.stable_sort_by_key(|container| {
        (order.get(container.name.as_str()).copied().unwrap_or(usize::MAX), &container.name)
    });
    all
}

fn choose_manager_host(report: &mut Report, deployment: &Deployment, options: &Options) -> String {
    let project = deployment.project.as_ref().and_then(|project| project.host.clone());
    let definition = deployment.definition.as_ref().and_then(|definition| definition.host.clone());
    let daemon = match &deployment.manager.daemons[..] {
        [only] => Some(only.clone()),
        _ => None,
    };
    let named = options.manager_host.clone().or(project).or(definition).or(daemon);
    match named {
        Some(host) if is_valid_host(&host) => short_host_name(&host, &options.here),
        Some(host) => {
            let message = format!("the manager's host \"{host}\" is not a valid host name");
            report.without_span(Severity::Error, message).hint("use only letters, digits, - and .");
            options.here.clone()
        }
        None => {
            let message = format!("the manager's host is not specified: assuming {}", options.here);
            report
                .without_span(Severity::Warning, message)
                .hint("specify it with --manager-host HOST");
            options.here.clone()
        }
    }
}

/// Returns the host of a container, with the reason if it is a guess. Returns `None` if the host
/// name is invalid.
fn choose_host(
    report: &mut Report,
    deployment: &Deployment,
    options: &Options,
    container: &Container,
    in_project: Option<&ProjectContainer>,
    manager: &str,
) -> Option<(String, Option<&'static str>)> {
    let own =
        options.hosts.iter().rev().find(|(of, _)| of.as_deref() == Some(container.name.as_str()));
    let rest =
        options.hosts.iter().rev().find(|(of, _)| of.is_none()).map(|(_, host)| host.clone());
    let project = deployment.project.as_ref();
    let by_project = in_project.and_then(|own| own.host.clone().or(project?.host.clone()));
    let (host, guess) = match (own, &container.host) {
        (Some((_, host)), _) => (host.clone(), None),
        (None, Host::Named(host)) => (host.clone(), None),
        (None, named) => match (by_project, rest) {
            (Some(host), _) | (None, Some(host)) => (host, None),
            (None, None) if *named == Host::Any => {
                (manager.to_owned(), Some("it may run on any host"))
            }
            (None, None) => (manager.to_owned(), Some("no host is specified")),
        },
    };

    if !is_valid_host(&host) {
        let message =
            format!("{} is on \"{host}\", which is not a valid host name", container.name);
        report.error(container.span, message).hint("use only letters, digits, - and .");
        return None;
    }

    let host =
        if is_local(&host) { manager.to_owned() } else { short_host_name(&host, &options.here) };
    Some((host, guess))
}

fn is_local(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Returns a host name without its domain. A loopback name becomes `here`, and any other IP address
/// is unchanged.
fn short_host_name(host: &str, here: &str) -> String {
    match host {
        _ if is_local(host) => here.to_owned(),
        _ if host.parse::<IpAddr>().is_ok() => host.to_owned(),
        _ => host.split('.').next().unwrap_or_default().to_owned(),
    }
}

/// Returns whether `host` is a valid host name. A valid name cannot escape the output directory or
/// break a line of a tree file.
fn is_valid_host(host: &str) -> bool {
    let fits = |c: char| c.is_ascii_alphanumeric() || "-_.:".contains(c);
    host.starts_with(|c: char| c.is_ascii_alphanumeric()) && host.chars().all(fits)
}

/// An index of the components by container.
struct ComponentIndex<'a> {
    by_container: BTreeMap<&'a str, Vec<&'a Component>>,
    startup: BTreeSet<&'a str>,
}

impl<'a> ComponentIndex<'a> {
    fn new(deployment: &'a Deployment) -> ComponentIndex<'a> {
        let mut by_container: BTreeMap<&str, Vec<&Component>> = BTreeMap::new();
        for component in &deployment.components {
            if let Some(container) = &component.container {
                by_container.entry(container).or_default().push(component);
            }
        }
        ComponentIndex {
            by_container,
            startup: deployment.manager.startup.iter().map(String::as_str).collect(),
        }
    }

    fn in_container(&self, name: &str) -> &[&'a Component] {
        self.by_container.get(name).map(Vec::as_slice).unwrap_or_default()
    }

    fn startup_components(&self, name: &str) -> Vec<String> {
        let early = |component: &&&Component| {
            component.autostart || self.startup.contains(component.name.as_str())
        };
        self.in_container(name)
            .iter()
            .filter(early)
            .map(|component| component.name.clone())
            .collect()
    }
}

fn build_placed_container(
    report: &mut Report,
    container: &Container,
    of_project: Option<&ProjectContainer>,
    work: &ComponentIndex<'_>,
    instance: u8,
) -> Option<PlacedContainer> {
    let name = &container.name;
    let lang = choose_lang(report, container, of_project, work)?;
    if let Some(other) = of_project.and_then(|own| own.lang).filter(|other| *other != lang) {
        let message = format!(
            "{name} has the language {} in the database but {} in the project",
            lang.word(),
            other.word()
        );
        report.warning(container.span, message);
    }
    if let Some(of_project) = of_project
        && let Some(own) = of_project.instance
        && own != instance
    {
        let message = format!(
            "{name} belongs to instance {own} in the project, but the tree puts it in instance {instance}"
        );
        report.warning(of_project.span, message);
    }

    let modifiers =
        container.modifiers.iter().chain(of_project.iter().flat_map(|own| &own.modifiers));
    let modifiers: Vec<&str> = modifiers.map(String::as_str).collect();
    if !modifiers.is_empty() {
        let message = format!(
            "{name}: cannot translate the type modifiers ({}) into command-line arguments",
            modifiers.join(", ")
        );
        report
            .warning(container.span, message)
            .hint("if they matter, override the container's `command` in acs.d/*.toml");
    }

    let (program, flags) = split_flags(report, container);
    let startup_components = work.startup_components(name);
    Some(PlacedContainer {
        id: name.chars().map(|c| if is_id_char(c) { c } else { replacement_char(c) }).collect(),
        lang,
        port_offset: 0,
        on_demand: container.on_demand,
        is_manual: false,
        ping: container.ping,
        needs_ifr: container.use_ifr && lang == Lang::Cpp,
        program,
        flags,
        heap: of_project.and_then(|own| own.heap).filter(|_| lang == Lang::Java),
        account: of_project.and_then(|own| own.account.clone()),
        component_count: work.in_container(name).len(),
        startup_components,
        host_guess_reason: None,
        name: name.clone(),
    })
}

/// Returns whether `c` is allowed in a child ID.
fn is_id_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "_.:@-".contains(c)
}

/// Returns the substitute for a character that is not allowed in an ID. `/` becomes `:`, as in ACS
/// file names.
fn replacement_char(c: char) -> char {
    if c == '/' { ':' } else { '_' }
}

/// Returns the language of a container: from its record, else from the project, else from its
/// components if they all agree.
fn choose_lang(
    report: &mut Report,
    container: &Container,
    of_project: Option<&ProjectContainer>,
    work: &ComponentIndex<'_>,
) -> Option<Lang> {
    if container.lang.is_some() {
        return container.lang;
    }

    let of_components: BTreeSet<Lang> =
        work.in_container(&container.name).iter().filter_map(|component| component.lang).collect();
    let guess = match (of_project.and_then(|own| own.lang), of_components.first()) {
        (Some(lang), _) => Some((lang, "as specified in the project")),
        (None, Some(lang)) if of_components.len() == 1 => Some((*lang, "like its components")),
        _ => None,
    };

    let message = format!("{} has no ImplLang", container.name);
    match guess {
        Some((lang, why)) => {
            report.warning(container.span, format!("{message}: assuming {}, {why}", lang.word()));
        }
        None => {
            report
                .error(container.span, message)
                .hint("add an attribute such as ImplLang=\"cpp\"")
                .allowed("cpp, java, py");
        }
    }
    guess.map(|(lang, _)| lang)
}

/// Splits the flags of the start script into the program that `-e` names and the other flags, which
/// are passed on unchanged.
fn split_flags(report: &mut Report, container: &Container) -> (Option<String>, Vec<String>) {
    let mut program = None;
    let mut rest = Vec::new();
    let mut words = container.flags.iter();
    while let Some(word) = words.next() {
        match (word.as_str(), words.as_slice().first()) {
            ("-e" | "--executable", Some(other)) => {
                program = Some(other.clone());
                words.next();
            }
            _ => rest.push(word.clone()),
        }
    }
    if !rest.is_empty() {
        let message = format!(
            "{}: the value of the Flags attribute ({}) is appended to its command unchanged",
            container.name,
            rest.join(" ")
        );
        report
            .warning(container.span, message)
            .hint("check that the container's program accepts these arguments");
    }
    (program, rest)
}

/// Reports containers on one host that would get the same ID.
fn check_unique_ids(
    report: &mut Report,
    deployment: &Deployment,
    host: &str,
    all: &[PlacedContainer],
) {
    let mut first: BTreeMap<&str, &str> = BTreeMap::new();
    for placed in all {
        if let Some(other) = first.insert(&placed.id, &placed.name)
            && let Some(container) = deployment.container(&placed.name)
        {
            let message = format!(
                "{} and {other} on {host} would both be called {} in the tree",
                placed.name, placed.id
            );
            report.error(container.span, message).hint("rename one of them");
        }
    }
}

/// Assigns ports to the containers of one host. Containers in the `existing_tree` keep their ports.
fn assign_ports(
    report: &mut Report,
    deployment: &Deployment,
    host: &str,
    all: &mut [PlacedContainer],
    instance: u8,
    existing_tree: Option<&str>,
) {
    let places = PORTS_PER_HOST[usize::from(instance != 0)];
    if let Some(first) = all.get(places) {
        let message = format!(
            "{host} has {} containers, but instance {instance} has ports for {places} per host",
            all.len()
        );
        let hint = if instance == 0 {
            "distribute them with --host NAME=HOST"
        } else {
            "use --instance 0, which has ports for 500"
        };
        match deployment.container(&first.name) {
            Some(container) => report.error(container.span, message).hint(hint),
            None => report.without_span(Severity::Error, message).hint(hint),
        };
        return;
    }

    let kept = existing_tree.map(existing::port_offsets).unwrap_or_default();
    let mut taken = BTreeSet::new();
    let mut without = Vec::new();
    for placed in all {
        let own = kept
            .get(&placed.id)
            .copied()
            .filter(|port| (*port as usize) < 2 * places && port % 2 == 0);
        if let Some(port) = own
            && taken.insert(port)
        {
            placed.port_offset = port;
        } else {
            without.push(placed);
        }
    }

    let mut free = (0..).step_by(2).filter(|port| !taken.contains(port));
    for placed in without {
        placed.port_offset = free.next().unwrap_or_default();
    }
}

/// Warns about references to containers and components that have no record.
fn warn_dangling_references(report: &mut Report, deployment: &Deployment) {
    let known: BTreeSet<&str> =
        deployment.containers.iter().map(|container| container.name.as_str()).collect();
    let mut named = BTreeSet::new();
    for component in &deployment.components {
        if let Some(container) = component.container.as_deref().filter(|name| !known.contains(name))
            && !container.contains('*')
            && named.insert(container)
        {
            let message = format!(
                "{} needs the container {container}, which has no record in the database",
                component.name
            );
            report.warning(component.span, message).maybe_hint(did_you_mean(container, &known));
        }
    }

    let components: BTreeSet<&str> =
        deployment.components.iter().map(|component| component.name.as_str()).collect();
    for name in deployment.manager.startup.iter().filter(|name| !components.contains(name.as_str()))
    {
        let message = format!("the manager's Startup names {name}, which is not a component");
        report.without_span(Severity::Warning, message).maybe_hint(did_you_mean(name, &components));
    }

    for own in deployment.project.iter().flat_map(|project| &project.containers) {
        if !known.contains(own.name.as_str()) {
            let message = format!(
                "the project lists the container {}, which has no record in the database",
                own.name
            );
            report.warning(own.span, message).maybe_hint(did_you_mean(&own.name, &known));
        }
    }
}

fn did_you_mean(name: &str, known: &BTreeSet<&str>) -> Option<String> {
    woodward_model::util::values::nearest(name, known.iter().copied())
        .map(|known| format!("did you mean {known}?"))
}

impl Deployment {
    fn container(&self, name: &str) -> Option<&Container> {
        self.containers.iter().find(|container| container.name == name)
    }

    /// Returns the instance number from the project, or else from the services definition.
    fn instance(&self) -> Option<u8> {
        let project = self.project.as_ref().and_then(|project| project.instance);
        project.or(self.definition.as_ref().and_then(|definition| definition.instance))
    }
}

impl Project {
    fn container(&self, name: &str) -> Option<&ProjectContainer> {
        self.containers.iter().find(|container| container.name == name)
    }
}
