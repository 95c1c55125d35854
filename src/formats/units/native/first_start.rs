//! Implements `initial_start = "fail"`: if a child fails during its supervisor's first start, the
//! children that have already started are stopped.
//!
//! The last `ExecStartPost=` records in the supervisor's restart budget that the child was ready.
//! If a child fails before that, its supervisor gives up as if it had exceeded its restart limit.
//! If that supervisor was never fully up, its parent fails too, and so on up to the first
//! supervisor that retries.

use woodward_engine::spec::{InitialStart, Strategy, Supervisor};

use super::gate;
use super::layout::{Layout, NodeIndex, NodeKind};
use crate::units::{Options, Section, Unit};

/// The argument that marks a line as recording readiness for `initial_start`.
pub(crate) const UP: &str = "initial_start";

/// Adds the lines that detect and handle a worker's failed first start.
pub(crate) fn add_lines(layout: &Layout<'_>, at: NodeIndex, options: &Options, unit: &mut Unit) {
    let node = &layout.nodes[at];
    let Some((parent, supervisor)) = layout.supervisor_of(at) else { return };
    if !matches!(node.kind, NodeKind::Worker(_)) || !fails_on_first_start(supervisor) {
        return;
    }
    let above = &layout.nodes[parent];
    let rule = "records that the service was ready, so that later starts do not count as its first";
    let command = gate::verb("up", above, &format!("%n {UP}"), options);
    unit.set(Section::Service, "ExecStartPost", command, "initial_start", rule);
    let mut words = vec!["%n".to_owned()];
    let mut below = parent;
    while let Some((above, supervisor)) = layout.supervisor_of(below)
        && fails_on_first_start(supervisor)
    {
        words.push(layout.nodes[above].state_dir());
        below = above;
    }
    let rule = "a failed first start stops the services that started before it";
    let command = gate::verb("failed", above, &words.join(" "), options);
    unit.set(Section::Service, "ExecStopPost", command, "initial_start", rule);
}

/// Returns whether a child's failed first start makes this supervisor fail.
fn fails_on_first_start(supervisor: &Supervisor) -> bool {
    supervisor.initial_start == InitialStart::Fail
        && supervisor.strategy != Strategy::SimpleOneForOne
}
