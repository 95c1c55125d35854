//! Reads two optional files that specify hosts: a saved Command Center project, and a services
//! definition for the services daemon. A project may contain passwords, which are never read.

use woodward_model::util::diagnostic::Report;

use super::File;
use super::model::{Definition, Lang, Project, ProjectContainer};
use super::read;
use super::xml::{Attribute, Element};

const PROJECT_ATTRIBUTES: [&str; 2] = ["creator", "version"];
const PROJECT_ELEMENTS: [&str; 16] = [
    "mode",
    "scriptBase",
    "remoteHost",
    "remoteAccount",
    "remotePassword",
    "containers",
    // The remaining ones concern only the Command Center's own tools and its Java-only mode.
    "servicesLocalJavaPort",
    "servicesLocalJavaRoot",
    "managerLocalJavaPort",
    "managerLocalJavaAgainstCDBHost",
    "managerLocalJavaAgainstCDBPort",
    "toolRunAgainstDedicatedSettings",
    "toolAgainstManagerHost",
    "toolAgainstManagerPort",
    "toolAgainstInterfaceRepository",
    "toolAgainstNameService",
];
const CONTAINER_ELEMENTS: [&str; 10] = [
    "name",
    "type",
    "typeModifier",
    "heapSizeMB",
    "useDedicatedSettings",
    "scriptBase",
    "remoteHost",
    "remoteAccount",
    "remotePassword",
    "containerType",
];
const SERVICE_ELEMENTS: [&str; 9] = [
    "naming_service",
    "interface_repository",
    "notification_service",
    "logging_service",
    "acs_log",
    "cdb",
    "rdb_cdb",
    "alarm_service",
    "manager",
];
const SERVICE_ATTRIBUTES: [&str; 9] = [
    "host",
    "name",
    "domain",
    "cdb_xml_dir",
    "config_name",
    "load",
    "wait_load",
    "recovery",
    "parallel",
];

/// Reads a Command Center project.
pub(super) fn read_project(report: &mut Report, file: &File) -> Option<Project> {
    read::read_document(report, file, |report, root| {
        if root.name() != "AcsCommandCenterProject" {
            let message = format!(
                "the root element is {}, but it must be AcsCommandCenterProject",
                root.name()
            );
            report.error(root.span(), message);
            return None;
        }
        root.warn_unknown(report, &PROJECT_ATTRIBUTES, &PROJECT_ELEMENTS);
        let mut project = Project {
            instance: read_instance(report, root, "scriptBase"),
            host: child_text(root, "remoteHost"),
            account: child_text(root, "remoteAccount"),
            containers: Vec::new(),
        };
        let all = root.child("containers");
        for element in
            all.into_iter().flat_map(Element::children).filter(|child| child.name() == "container")
        {
            element.warn_unknown(report, &[], &CONTAINER_ELEMENTS);
            if let Some(container) = read_container(report, element) {
                project.containers.push(container);
            }
        }

        // In these modes, the Command Center runs everything on its own host, but still saves the
        // remote settings.
        if matches!(child_text(root, "mode").as_deref(), Some("local" | "java")) {
            project.host = None;
            project.account = None;
            for container in &mut project.containers {
                container.host = None;
                container.account = None;
            }
        }
        Some(project)
    })
    .flatten()
}

/// Returns the text of a child element, or `None` if the element is missing or empty.
fn child_text(of: &Element, name: &str) -> Option<String> {
    of.child(name).map(|child| child.text().to_owned()).filter(|text| !text.is_empty())
}

fn read_instance(report: &mut Report, of: &Element, name: &str) -> Option<u8> {
    let child = of.child(name).filter(|child| !child.text().is_empty())?;
    parse_instance(report, Attribute { value: child.text(), span: child.span() }, name)
}

fn parse_instance(report: &mut Report, attribute: Attribute<'_>, name: &str) -> Option<u8> {
    let number = attribute.value.parse::<u8>().ok().filter(|number| *number <= 9);
    if number.is_none() {
        report
            .error(
                attribute.span,
                format!("{name} must be an instance number, not \"{}\"", attribute.value),
            )
            .allowed("0 to 9");
    }
    number
}

fn read_container(report: &mut Report, element: &Element) -> Option<ProjectContainer> {
    let Some(name) = child_text(element, "name") else {
        report.error(element.span(), "this container has no name");
        return None;
    };
    let is_dedicated = child_text(element, "useDedicatedSettings")
        .is_some_and(|text| text == "true" || text == "1");
    let modifiers = element.children().filter(|child| child.name() == "typeModifier");
    Some(ProjectContainer {
        lang: read_lang(report, element),
        host: if is_dedicated { child_text(element, "remoteHost") } else { None },
        account: if is_dedicated { child_text(element, "remoteAccount") } else { None },
        instance: if is_dedicated { read_instance(report, element, "scriptBase") } else { None },
        heap: read_heap_size(report, element),
        modifiers: modifiers
            .map(|child| child.text().to_owned())
            .filter(|text| !text.is_empty())
            .collect(),
        span: element.span(),
        name,
    })
}

fn read_lang(report: &mut Report, element: &Element) -> Option<Lang> {
    let child = element.child("type").filter(|child| !child.text().is_empty())?;
    let lang = read::parse_lang(child.text());
    if lang.is_none() {
        report
            .error(child.span(), format!("type must be a language, not \"{}\"", child.text()))
            .allowed("cpp, java, py");
    }
    lang
}

fn read_heap_size(report: &mut Report, element: &Element) -> Option<u32> {
    let child = element.child("heapSizeMB").filter(|child| !child.text().is_empty())?;
    let heap = child.text().parse().ok().filter(|heap| *heap > 0);
    if heap.is_none() {
        report.error(
            child.span(),
            format!("heapSizeMB must be a number of megabytes, not \"{}\"", child.text()),
        );
    }
    heap
}

/// Reads a services definition.
pub(super) fn read_definition(report: &mut Report, file: &File) -> Option<Definition> {
    read::read_document(report, file, |report, root| {
        if root.name() != "acs_services_definition" {
            let message =
                format!("the root element is {}, but it must be acs_services_definition", root.name());
            report.error(root.span(), message);
            return None;
        }

        root.warn_unknown(report, &["instance", "free_instance"], &SERVICE_ELEMENTS);
        let instance = root.get("instance");
        let mut definition = Definition {
            instance: instance.and_then(|attribute| parse_instance(report, attribute, "instance")),
            ..Definition::default()
        };
        let manager = root.child("manager").and_then(|manager| manager.get("host"));
        definition.host = manager.map(|attribute| attribute.value.to_owned());

        for service in root.children() {
            service.warn_unknown(report, &SERVICE_ATTRIBUTES, &[]);
            definition.relational |= service.name() == "rdb_cdb";
            if let (Some(host), Some(main)) = (service.get("host"), &definition.host)
                && host.value != main
            {
                let message = format!(
                    "{} is defined on another host, but the tree runs it on the manager's host, {main}",
                    service.name()
                );
                report.warning(host.span, message);
            }
            if service.name() == "notification_service"
                && let Some(name) = service.get("name")
            {
                read::add_channel(&mut definition.channels, name.value);
            }
        }

        Some(definition)
    })
    .flatten()
}
