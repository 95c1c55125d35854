//! Refuses the parts of a tree file that only the `woodward` program can run.

use woodward_model::plan::Plan;
use woodward_model::plan::container::{self, OWN};

use super::BuildError;

/// Fails if the tree is a failover group, which needs the cluster of a daemon, or has a container,
/// unit or mount. Their wrappers are commands of the `woodward` program, so starting one would run
/// the host program instead.
pub(super) fn check(plan: &Plan) -> Result<(), BuildError> {
    let refuse = |path: &str, what: &str| {
        let why = format!(
            "an embedded tree cannot have {what}; run the tree with `woodward run` instead"
        );
        Err(BuildError { path: path.to_owned(), why })
    };
    if plan.failover.is_some() {
        return refuse(&plan.tree.id, "a [failover] table");
    }
    for worker in &plan.workers {
        match worker.command.as_slice() {
            _ if worker.mount.is_some() => return refuse(&worker.path, "a `mount` child"),
            [own, verb, ..] if own == OWN && verb == container::VERB => {
                return refuse(&worker.path, "a container");
            }
            [own, verb, ..] if own == OWN && verb == woodward_model::tree::service::unit::VERB => {
                return refuse(&worker.path, "a systemd unit");
            }
            _ => {}
        }
    }
    Ok(())
}
