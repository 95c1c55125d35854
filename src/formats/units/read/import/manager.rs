//! Converts what the service manager gives to every service, without a line in any unit, to keys of
//! the root.

use std::collections::BTreeMap;
use std::io;

use woodward_model::tree::syntax::write::{Node, string, table};
use woodward_model::util::values::durations::show;

use super::super::Loaded;
use super::super::graph::UnitGraph;
use super::super::quoting::{self, Escapes};
use super::super::values::{self, INFINITY};
use super::{accepted, worker};
use crate::units::escape;

/// The default `PATH` of a service. systemd searches it for a bare program name, whatever `PATH`
/// the unit sets.
pub(crate) const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The variables of a user manager, each with the specifier that has the same value.
const USER_VARIABLES: [(&str, char); 5] =
    [("HOME", 'h'), ("USER", 'u'), ("LOGNAME", 'u'), ("SHELL", 's'), ("XDG_RUNTIME_DIR", 't')];

type ReadFile = fn(&str) -> io::Result<Vec<u8>>;

/// What is known about the manager that has run the units. The default is a system manager without
/// settings.
#[derive(Default)]
pub struct Manager {
    pub is_user: bool,
    /// The `Default...=` lines of its configuration, in order.
    pub defaults: Vec<(String, String)>,
    /// Reads an environment file. Without this function, the import does not look at such files.
    pub read_file: Option<ReadFile>,
}

impl Manager {
    /// Returns the variables of `DefaultEnvironment=`, and a note for each assignment that is left
    /// out.
    pub(super) fn default_environment(
        &self,
        graph: &UnitGraph,
    ) -> (BTreeMap<String, String>, Vec<String>) {
        let mut variables = BTreeMap::new();
        let mut notes = Vec::new();
        for (_, line) in self.defaults.iter().filter(|(key, _)| key == "DefaultEnvironment") {
            if line.is_empty() {
                variables.clear();
                notes.clear();
            }
            for word in quoting::split(line, Escapes::C).0 {
                let Some((name, value)) = word.text.split_once('=') else { continue };
                if !escape::is_variable(name, value) {
                    continue;
                }

                match expand_specifiers(value, graph) {
                    Ok(value) => {
                        variables.insert(name.to_owned(), value);
                    }
                    Err(why) => {
                        notes.push(format!("{name} from DefaultEnvironment= is not set: {why}"))
                    }
                }
            }
        }
        (variables, notes)
    }

    /// Returns the variables that every service gets.
    pub(super) fn environment(&self, graph: &UnitGraph) -> Vec<(String, String)> {
        let mut variables = vec![("PATH".to_owned(), SEARCH_PATH.to_owned())];
        variables.extend(graph.host.locale.iter().cloned());
        if self.is_user {
            for (name, specifier) in USER_VARIABLES {
                if let Some(value) = graph.host.specifiers.get(&specifier) {
                    variables.push((name.to_owned(), value.clone()));
                }
            }
        }

        let (configured, _) = self.default_environment(graph);
        variables.retain(|(name, _)| !configured.contains_key(name));
        variables.extend(configured);
        variables
    }

    /// Sets the environment and the defaults of a tree. Returns a note for each setting that the
    /// tree lacks.
    pub(super) fn set_defaults(&self, graph: &UnitGraph, root: &mut Node) -> Vec<String> {
        let variables = self.environment(graph);
        let directory = match graph.host.specifiers.get(&'h') {
            Some(home) if self.is_user => home.as_str(),
            _ => "/",
        };
        root.set("environment", table(variables.iter().map(|(name, value)| (name, string(value)))));
        root.set("defaults.pass_environment", "false");
        root.set("defaults.working_directory", string(directory));
        root.set("defaults.umask", "\"0022\"");
        root.set("defaults.shutdown", "\"90s\"");
        root.set("defaults.ready.within", "\"90s\"");
        root.set("defaults.stop.kill", "\"group\"");

        let (_, mut notes) = self.default_environment(graph);
        for (key, value) in &self.defaults {
            if key == "DefaultEnvironment" || key.ends_with("Accounting") {
                continue;
            }
            match convert_default(key, value) {
                Some((key, value)) => {
                    root.lines.retain(|(other, _)| *other != key);
                    root.set(&key, value);
                }
                None => notes.push(format!(
                    "{key}={value}: this setting of the manager was not converted; set it in the units and import again"
                )),
            }
        }

        if self.is_user {
            let text = "variables from environment.d or the session, such as DISPLAY and DBUS_SESSION_BUS_ADDRESS, are not \
                        set; copy those that you need from `systemctl --user show-environment` to `environment`";
            notes.push(text.to_owned());
        }
        notes
    }
}

/// Expands a value of `DefaultEnvironment=`. Fails with the reason if a specifier has no known
/// value, or if systemd ignores the assignment because of it.
fn expand_specifiers(value: &str, graph: &UnitGraph) -> Result<String, String> {
    let known = match graph.release.0 {
        ..248 => return Ok(value.to_owned()),
        248..254 => "aAbBHlmMoqTvVwW",
        254.. => "aAbBHlmMoqTvVwWgGhsuU",
    };

    let no_unit = Loaded::default();
    for (range, _) in no_unit.name.expand(value).1 {
        let specifier = &value[range];
        if specifier.ends_with(|c: char| c.is_ascii_alphanumeric() && !known.contains(c)) {
            return Err(format!(
                "systemd {} ignores an assignment with {specifier}",
                graph.release
            ));
        }
    }
    graph.host.fill(&no_unit, value)
}

/// Returns the key of the root, and its value, for one of the manager's defaults.
fn convert_default(key: &str, value: &str) -> Option<(String, String)> {
    let timeout = values::span(value).map(|time| {
        if time.is_zero() || time == INFINITY { "infinity".to_owned() } else { show(time) }
    });
    let (key, value) = match key {
        "DefaultTimeoutStartSec" => ("ready.within".to_owned(), timeout?),
        "DefaultTimeoutStopSec" => ("shutdown".to_owned(), timeout?),
        _ => {
            let name = key.strip_prefix("DefaultLimit")?.to_lowercase();
            (format!("limits.{name}"), worker::rlimit(&name, value)?)
        }
    };

    let value = string(&value);
    accepted::check(&[(&key, &value)]).ok()?;
    Some((format!("defaults.{key}"), value))
}
