//! Keeps the keeper informed of the next deadline that a frozen daemon would miss.

use std::sync::Mutex;
use std::time::Duration;

use woodward_engine::Time;
use woodward_host::os::{Os, clock};
use woodward_model::util::sync::Locked;

/// The keeper is never given an earlier deadline than this, so that frequent deadlines rarely wake
/// it.
const LEAST_NOTICE: Duration = Duration::from_secs(5);

/// The deadlines of the daemon's tasks. The keeper knows only the earliest one.
#[derive(Default)]
pub(crate) struct Deadlines(Mutex<Pending>);

#[derive(Default)]
struct Pending {
    supervision: Option<Time>,
    survey: Option<Time>,
    /// The deadline that the keeper knows.
    announced: Option<Time>,
}

impl Deadlines {
    /// Sets when the dispatcher next has to act.
    pub(crate) fn set_supervision(&self, next: Option<Time>, os: &Os) {
        let mut pending = self.0.locked();
        pending.supervision = next;
        pending.announce(os);
    }
}

#[cfg(feature = "full")]
impl crate::Handle {
    /// Sets how soon the monitor of problems and alerts next has to act.
    pub fn announce_survey(&self, within: Option<Duration>) {
        let mut pending = self.deadlines.0.locked();
        pending.survey = within.map(|within| clock::now() + within);
        pending.announce(&self.os);
    }
}

impl Pending {
    fn announce(&mut self, os: &Os) {
        let next = self.supervision.into_iter().chain(self.survey).min();
        if next.is_none() && self.announced.is_none() {
            return;
        }

        let now = clock::now();
        let wanted = next.map(|next| next.max(now + LEAST_NOTICE));
        let is_covered = match (self.announced, next, wanted) {
            (Some(announced), Some(next), Some(wanted)) => {
                now < announced && next <= announced && announced <= wanted + LEAST_NOTICE
            }
            _ => false,
        };

        if !is_covered {
            self.announced = wanted;
            os.announce_deadline(wanted.map(|wanted| wanted.since(now)));
        }
    }
}
