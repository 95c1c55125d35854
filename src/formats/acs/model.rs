//! The parts of an ACS deployment that matter to a tree: the manager, containers, components and
//! notification services.

use std::time::Duration;

use woodward_model::util::diagnostic::source::Span;

/// A deployment as its files describe it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Deployment {
    /// The manager's record.
    pub manager: Manager,
    /// The containers, in the order of their file paths.
    pub containers: Vec<Container>,
    /// Components, in the order of their files.
    pub components: Vec<Component>,
    /// The notification services beyond the standard ones of ACS. The names omit the suffix
    /// `EventChannelFactory`.
    pub channels: Vec<String>,
    /// The Command Center project, if one was given.
    pub project: Option<Project>,
    /// The services definition, if one was given.
    pub definition: Option<Definition>,
    /// The attributes and elements that were skipped because ACS applies them itself, each with
    /// its number of occurrences.
    pub left_to_acs: std::collections::BTreeMap<String, usize>,
    /// The files that were skipped because they are not records.
    pub strays: Vec<String>,
    /// The unrecognized directories below `MACI`, each with its number of files.
    pub unknown: std::collections::BTreeMap<String, usize>,
}

/// The manager's record.
#[derive(Clone, Debug)]
pub(crate) struct Manager {
    /// How often the manager pings each container. After three misses in a row, it logs the
    /// container out.
    pub ping: Duration,
    /// The components that the manager activates as soon as their container is running.
    pub startup: Vec<String>,
    /// The hosts that run a services daemon.
    pub daemons: Vec<String>,
}

impl Default for Manager {
    fn default() -> Manager {
        Manager { ping: Duration::from_secs(30), startup: Vec::new(), daemons: Vec::new() }
    }
}

/// The implementation language of a container, which determines the program that runs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lang {
    /// C++.
    Cpp,
    /// Java.
    Java,
    /// Python.
    Py,
}

impl Lang {
    /// The name of each language in the database.
    pub const WORDS: [(&'static str, Lang); 3] =
        [("cpp", Lang::Cpp), ("java", Lang::Java), ("py", Lang::Py)];

    /// Returns the name of the language in the database, such as `cpp`.
    pub fn word(self) -> &'static str {
        Lang::WORDS.iter().find(|(_, lang)| *lang == self).map_or("", |(word, _)| word)
    }

    /// Returns the display name of the language, such as `C++`.
    pub fn title(self) -> &'static str {
        match self {
            Lang::Cpp => "C++",
            Lang::Java => "Java",
            Lang::Py => "Python",
        }
    }
}

/// A container's record.
#[derive(Clone, Debug)]
pub(crate) struct Container {
    /// The full name, with `/` as the separator.
    pub name: String,
    /// The implementation language, if the record specifies it.
    pub lang: Option<Lang>,
    /// The ping interval, if the record overrides the manager's.
    pub ping: Option<Duration>,
    /// Whether the container needs the interface repository.
    pub use_ifr: bool,
    /// The host that `DeployInfo` specifies.
    pub host: Host,
    /// Whether the manager starts the container when one of its components is requested. The tree
    /// does not start such a container.
    pub on_demand: bool,
    /// Extra command-line arguments.
    pub flags: Vec<String>,
    /// Type modifiers, such as `archiveContainer`.
    pub modifiers: Vec<String>,
    pub(crate) span: Span,
}

/// The host of a container, according to its record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    /// The record does not specify a host.
    Unsaid,
    /// The container may run on any host.
    Any,
    /// The container runs on the named host.
    Named(String),
}

/// A component's record.
#[derive(Clone, Debug)]
pub(crate) struct Component {
    /// The full name, with `/` as the separator. A name with `*` stands for components that are
    /// created on request.
    pub name: String,
    /// The component's container, or `None` if it may run in any container.
    pub container: Option<String>,
    /// The implementation language, if the record specifies it.
    pub lang: Option<Lang>,
    /// Whether the component is loaded as soon as its container is running.
    pub autostart: bool,
    pub(crate) span: Span,
}

impl Component {
    /// Returns whether the name contains `*`, so that the record describes no particular component.
    pub fn is_wildcard(&self) -> bool {
        self.name.contains('*')
    }
}

/// A project of the ACS Command Center.
#[derive(Clone, Debug, Default)]
pub(crate) struct Project {
    /// The ACS instance number.
    pub instance: Option<u8>,
    /// The host of the services, and of the containers that have no dedicated settings.
    pub host: Option<String>,
    /// The user that the services run as.
    pub account: Option<String>,
    /// The containers, in the order of the project file.
    pub containers: Vec<ProjectContainer>,
}

/// A container of a project.
#[derive(Clone, Debug)]
pub(crate) struct ProjectContainer {
    /// The full name.
    pub name: String,
    /// The implementation language, if the project specifies it.
    pub lang: Option<Lang>,
    /// The host from the container's dedicated settings.
    pub host: Option<String>,
    /// The user from the container's dedicated settings.
    pub account: Option<String>,
    /// The instance number from the container's dedicated settings.
    pub instance: Option<u8>,
    /// The heap size of a Java container, in MB.
    pub heap: Option<u32>,
    /// Type modifiers, such as `archiveContainer`.
    pub modifiers: Vec<String>,
    pub(crate) span: Span,
}

/// A services definition for the ACS services daemon.
#[derive(Clone, Debug, Default)]
pub(crate) struct Definition {
    /// The ACS instance number.
    pub instance: Option<u8>,
    /// The host of the manager.
    pub host: Option<String>,
    /// Whether the configuration database is relational.
    pub relational: bool,
    /// The notification services beyond the standard ones of ACS.
    pub channels: Vec<String>,
}
