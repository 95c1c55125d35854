//! Replaces `member.rs` in the small build, which cannot join a cluster.

use std::convert::Infallible;
use std::path::Path;

use woodward_host::os::Os;
use woodward_host::record::Record;
use woodward_host::settings::Settings;
use woodward_model::plan::Plan;
use woodward_model::util::report::{Code, Failure};
use woodward_runtime::Handle;
use woodward_runtime::hosts::groups::Groups;

/// An uninhabited stand-in for a node that is ready to join.
pub(super) struct Member(Infallible);

/// An uninhabited stand-in for a node that has joined.
pub(super) struct Joined {
    pub(super) handle: Infallible,
}

pub(super) async fn prepare(
    plans: &[Plan],
    _: &Settings,
    _: Option<&str>,
    _: &Os,
    _: &Path,
) -> Result<Option<Member>, Failure> {
    let Some(group) = plans.iter().find(|plan| plan.failover.is_some()) else { return Ok(None) };
    let message =
        format!("cannot run {}: the small build does not support [failover]", group.tree.id);
    Err(Failure::new(Code::Config, message)
        .hint("use the full build, or set failover = false in a layer (a drop-in file in NAME.d/)"))
}

impl Member {
    pub(super) fn groups(&self) -> Groups {
        match self.0 {}
    }

    pub(super) fn join(self, _: Handle, _: Record) -> Joined {
        match self.0 {}
    }
}

impl Joined {
    pub(super) async fn leave(handle: Infallible) {
        match handle {}
    }

    pub(super) async fn failed(&mut self) {
        match self.handle {}
    }
}
