//! `initial_start = "fail"`: a child that fails in the first start of its supervisor takes back what has started.
//!
//! Who has been ready once in this incarnation is in the account, told by the last `ExecStartPost=`. An end that is no
//! success of one that was not is a failed first start: its supervisor gives up as if its intensity were exceeded. If
//! that has not come up as a whole in the one above, that one has failed as well, up to the first that retries.

use woodward_engine::spec::{InitialStart, Strategy, Supervisor};

use super::gate;
use super::layout::{At, Layout, What};
use crate::units::{Options, Section, Unit};

/// By this word it is known that a line notes readiness for `initial_start`.
pub const UP: &str = "initial_start";

/// Writes what a failed first start of a worker ends.
pub fn lines(layout: &Layout<'_>, at: At, options: &Options, unit: &mut Unit) {
    let place = &layout.places[at];
    let Some((parent, supervisor)) = layout.above(at) else { return };
    if !matches!(place.what, What::Worker(_)) || !fails(supervisor) {
        return;
    }
    let above = &layout.places[parent];
    let rule = "records that the service was ready, so that later starts do not count as its first";
    let command = gate::verb("up", above, &format!("%n {UP}"), options);
    unit.set(Section::Service, "ExecStartPost", command, "initial_start", rule);
    let mut words = vec!["%n".to_owned()];
    let mut below = parent;
    while let Some((above, _)) = layout.above(below).filter(|(_, supervisor)| fails(supervisor)) {
        words.push(layout.places[above].state());
        below = above;
    }
    let rule = "a failed first start stops the services that started before it";
    let command = gate::verb("failed", above, &words.join(" "), options);
    unit.set(Section::Service, "ExecStopPost", command, "initial_start", rule);
}

/// Whether a failed first start is its own.
fn fails(supervisor: &Supervisor) -> bool {
    supervisor.initial_start == InitialStart::Fail && supervisor.strategy != Strategy::SimpleOneForOne
}
