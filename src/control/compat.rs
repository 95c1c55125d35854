//! Keeps the names of version 0.1, and recovers types from what daemons since that version send
//! only as text. No other code reads the text of a response. The wording here is that of the
//! releases, and never changes.

#[cfg(feature = "full")]
use serde::{Deserialize, Deserializer};

#[cfg(feature = "full")]
use super::cluster::status::Part;
use super::message::ApiError;

// These are the names of version 0.1.
#[cfg(feature = "full")]
pub use super::DaemonApi as House;
pub use super::ServerConfig as Door;

/// Returns whether a daemon has refused the parameter `name`, which it does before it changes
/// anything.
pub(crate) fn refuses_parameter(problem: &ApiError, name: &str) -> bool {
    problem.error.contains(&format!("unknown `{name}=`"))
}

/// Returns whether a daemon has refused a cluster command, or a parameter of one, that is newer
/// than itself.
#[cfg(feature = "full")]
pub(crate) fn lacks_cluster_command(problem: &ApiError) -> bool {
    let phrases = ["unknown cluster command", "no such verb of a cluster", "unknown `"];
    phrases.iter().any(|phrase| problem.error.contains(phrase))
}

/// Reads the groups of a cluster status. Earlier releases give a stopped group no phase.
#[cfg(feature = "full")]
pub(super) fn groups<'de, D: Deserializer<'de>>(json: D) -> Result<Vec<Part>, D::Error> {
    let mut groups = Vec::<Part>::deserialize(json)?;
    for part in
        groups.iter_mut().filter(|part| part.node.is_none() && part.why.starts_with("stopped"))
    {
        part.phase = Some("stopped".to_owned());
    }
    Ok(groups)
}

/// What the `hint` of a response is. That field has the same two forms in every release.
#[cfg(feature = "full")]
pub(crate) enum Hint<'a> {
    /// A command line of woodward for the daemon's own host, with the number of its arguments.
    Command {
        name: &'a str,
        arguments: usize,
    },
    /// Advice that names its host with `-H`.
    WithHost,
    Advice,
}

#[cfg(feature = "full")]
impl Hint<'_> {
    pub(crate) fn read(text: &str) -> Hint<'_> {
        match text.split(' ').collect::<Vec<_>>()[..] {
            ref words if words.contains(&"-H") => Hint::WithHost,
            ["woodward", name, ref arguments @ ..] => {
                Hint::Command { name, arguments: arguments.len() }
            }
            _ => Hint::Advice,
        }
    }
}

#[cfg(all(test, feature = "full"))]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::control::cluster::condition::is_stopped;

    #[test]
    fn the_stopped_group_of_an_earlier_release_gets_its_phase() {
        let part =
            |why: &str| json!({"group": "g", "epoch": 2, "since": 1, "why": why, "candidates": []});
        let read = groups(json!([part("stopped by ana"), part("it gave up")])).unwrap();

        assert_eq!(read.iter().map(is_stopped).collect::<Vec<_>>(), [true, false]);
    }
}
