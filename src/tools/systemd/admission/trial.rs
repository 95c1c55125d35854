//! Puts the services that `units apply` starts on trial, as the engine does for `woodward apply`: their
//! failure parks them, and never makes their supervisor give up.
//!
//! | file | meaning |
//! |---|---|
//! | `UNIT.trial`, beside the state directories | The unit's next start begins a trial. |
//! | `SUPERVISOR/UNIT.trial` | The unit is on trial. The file contains its usual restart settings. |
//!
//! The admission command ends each trial itself, so an apply can be interrupted at any time.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use woodward_engine::Time;
use woodward_engine::account::{Account, Look, Terms};
use woodward_engine::spec::{Exhausted, Limit};
use woodward_engine::trial::MIN_UPTIME;

use super::Supervisor;
use crate::util::report::print_stderr;

/// A trial is over when one process has been ready for this long.
const PROBATION: Duration = Duration::from_secs(10);

/// Makes the next start of `unit` a trial. `directory` contains the state directories.
pub(crate) fn request(directory: &Path, unit: &str) -> io::Result<()> {
    fs::write(file(directory, unit), "")
}

/// Withdraws a [`request`].
pub(crate) fn cancel(directory: &Path, unit: &str) {
    // Usually there is no such file.
    let _ = fs::remove_file(file(directory, unit));
}

fn file(directory: &Path, unit: &str) -> PathBuf {
    directory.join(format!("{unit}.trial"))
}

impl Supervisor {
    pub(super) fn is_trial_due(&self, unit: &str) -> bool {
        self.state_dir.parent().is_some_and(|directory| file(directory, unit).exists())
    }

    pub(super) fn is_on_trial(&self, unit: &str) -> bool {
        file(&self.state_dir, unit).exists()
    }

    /// Begins the trial of a unit that is about to start, if one was requested.
    pub(super) fn begin_trial(&self, unit: &str, terms: &Terms) {
        let Some(directory) = self.state_dir.parent().filter(|_| self.is_trial_due(unit)) else { return };

        cancel(directory, unit);
        if let Err(error) = fs::write(file(&self.state_dir, unit), terms.to_string()) {
            print_stderr(format_args!("cannot record the trial of {unit}: {error}"));
        }
    }

    /// Gives each unit on trial the restart limit of its stage. Any sibling may be the first to report a
    /// crash, so this covers all of them.
    pub(super) fn review_trials(&self, account: &mut Account, looks: &BTreeMap<String, Look>, now: Time) {
        for (unit, look) in looks {
            let text = fs::read_to_string(file(&self.state_dir, unit)).ok().filter(|text| !text.is_empty());
            let Some(mut terms) = text.and_then(|text| text.parse::<Terms>().ok()) else { continue };

            let was_ready = account.started_at(unit).is_some_and(|started| look.ready >= started);
            let end = if look.left >= look.ready { look.left } else { now };
            let uptime = if was_ready { end.since(look.ready) } else { Duration::ZERO };

            if uptime >= PROBATION {
                cancel(&self.state_dir, unit);
            } else {
                let has_come_up = uptime >= MIN_UPTIME || account.tries(unit) > 0;
                if has_come_up && terms.limit.is_none() {
                    account.share_limit(unit);
                }
                terms.limit = limit_on_trial(&terms, has_come_up);
            }
            account.agree(unit, terms);
        }
    }
}

/// Returns a limit that parks a service: at once, or where its usual limit ends if it `has_come_up`.
fn limit_on_trial(terms: &Terms, has_come_up: bool) -> Option<Limit> {
    let own = terms.limit.as_ref();
    let (intensity, period) = own.map(|limit| (limit.intensity, limit.period)).or(terms.intensity)?;

    Some(Limit {
        intensity: if has_come_up { intensity } else { 0 },
        period,
        exhausted: Exhausted::Park,
        retry_after: own.and_then(|limit| limit.retry_after),
        min_uptime: None,
    })
}
