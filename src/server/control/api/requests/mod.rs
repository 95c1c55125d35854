//! The request of each route.
//!
//! A `path` is a full path or a unique suffix of one. Where it is optional, an empty `path`, `paths`
//! or `tree` selects all trees.

#[cfg(feature = "full")]
mod alerts;
mod changes;
#[cfg(feature = "full")]
mod cluster;
mod commands;
#[cfg(feature = "full")]
mod diagnostics;
mod queries;
#[cfg(all(test, feature = "full"))]
mod tests;

use woodward_model::util::report::Failure;

use super::Params;
#[cfg(feature = "full")]
pub use alerts::*;
pub use changes::*;
#[cfg(feature = "full")]
pub use cluster::*;
pub use commands::*;
#[cfg(feature = "full")]
pub use diagnostics::*;
pub use queries::*;

/// What a request that changes something says about its origin.
#[derive(Clone, Default)]
pub struct Requester {
    /// The user that a client such as the web console acts for.
    pub by: Option<String>,
    /// The reason for the request.
    pub text: Option<String>,
}

impl Requester {
    pub fn with_reason(text: Option<&str>) -> Requester {
        Requester { by: None, text: text.map(str::to_owned) }
    }

    fn declare(&mut self, params: &mut Params) {
        params.optional("by", &mut self.by);
        params.optional("text", &mut self.text);
    }
}

/// Declares the ID that a client has chosen for its wait for busy services.
fn declare_wait_id(params: &mut Params, field: &mut Option<String>) -> Result<(), Failure> {
    let is_id = |text: &str| text.len() == 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    params.checked("wait_id", "8 hexadecimal digits", is_id, field)
}

/// A request that runs for some time, and whose response is a series of [`Step`](super::Step)s.
#[derive(Clone)]
pub enum Operation {
    Command(ChildCommand),
    Apply(Apply),
    Rollback(Rollback),
    Set(Set),
    Shutdown(Shutdown),
    /// The rest of an operation whose connection was lost.
    Resumed(FollowWait),
}

impl Operation {
    pub fn is_dry_run(&self) -> bool {
        match self {
            Operation::Apply(Apply { terms, .. })
            | Operation::Rollback(Rollback { terms, .. })
            | Operation::Set(Set { terms, .. }) => terms.dry_run,
            Operation::Command(_) | Operation::Shutdown(_) | Operation::Resumed(_) => false,
        }
    }

    /// Returns the field for the ID of the operation's wait, if busy services can delay it.
    pub fn wait_id(&mut self) -> Option<&mut Option<String>> {
        match self {
            Operation::Command(request) if request.command.interrupts() && !request.now => {
                Some(&mut request.wait_id)
            }
            Operation::Apply(Apply { terms, .. }) | Operation::Rollback(Rollback { terms, .. })
                if !terms.now && !terms.dry_run =>
            {
                Some(&mut terms.wait_id)
            }
            Operation::Shutdown(request) if request.when_idle => Some(&mut request.wait_id),
            _ => None,
        }
    }
}
