//! Puts the services that `units apply` or an operator starts on trial, as the engine does: their
//! failure parks them, and never makes their supervisor give up.
//!
//! systemd does not say who has requested a start. A start is taken for an operator's unless a
//! crash, a client or a note of another helper explains it.
//!
//! | file | meaning |
//! |---|---|
//! | `UNIT.trial`, beside the state directories | The unit's next start begins a trial. |
//! | `SUPERVISOR/UNIT.trial` | The unit is on trial. The file contains its usual restart settings. |
//! | `SUPERVISOR/manual` | An operator has started this run of the supervisor, so its children begin on trial. |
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
use woodward_formats::units::native::gate::Admission;
use woodward_model::util::report::print_stderr;

use super::Supervisor;

/// A trial is over when one process has been ready for this long.
const PROBATION: Duration = Duration::from_secs(10);
/// The beginning of the file of a trial that is over as soon as the service is ready.
const UNTIL_READY: &str = "until-ready ";
const MANUAL_FILE: &str = "manual";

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
        if let Some(directory) = self.state_dir.parent()
            && self.is_trial_due(unit)
        {
            cancel(directory, unit);
            self.write_trial(unit, &terms.to_string());
        }
    }

    /// Begins the trial of a unit that an operator starts. It remains if the start has to wait for
    /// a sibling.
    pub(super) fn begin_manual_trial(&self, unit: &str, settings: &Admission) {
        let prefix = if settings.has_trial_until_ready { UNTIL_READY } else { "" };

        // A supervisor is not on trial itself, and only passes the trial on.
        let is_anchor = self.of_anchor(unit).state_dir.exists();
        let text = if is_anchor { String::new() } else { format!("{prefix}{}", settings.terms) };
        self.write_trial(unit, &text);
    }

    fn write_trial(&self, unit: &str, text: &str) {
        if let Err(error) = fs::write(file(&self.state_dir, unit), text) {
            print_stderr(format_args!("cannot record the trial of {unit}: {error}"));
        }
    }

    /// Passes the trial of an anchor that is about to start on to its children.
    pub(super) fn hand_down_trial(&self, unit: &str) {
        // Usually the unit is not an anchor, or not on trial.
        let _ = fs::rename(
            file(&self.state_dir, unit),
            self.of_anchor(unit).state_dir.join(MANUAL_FILE),
        );
    }

    /// Records that the next run of this root follows a `systemctl restart`. Any other start of a
    /// tree is like `woodward run`, and follows the usual restart rules.
    pub(super) fn note_restart_of_tree(&self) {
        let Some(directory) = self.state_dir.parent() else { return };

        if self.job_kind(&self.unit).as_deref() == Some("restart") && self.parent().is_none() {
            // Without the file, the usual restart rules apply.
            let _ = request(directory, &self.unit);
        }
    }

    /// Passes the note of [`Supervisor::note_restart_of_tree`] on to the children of this root.
    pub(super) fn take_restart_of_tree(&self) {
        if let Some(directory) = self.state_dir.parent() {
            // Usually there is no such file.
            let _ = fs::rename(file(directory, &self.unit), self.state_dir.join(MANUAL_FILE));
        }
    }

    /// Returns whether a helper or a client may have requested this start of a child, which ends
    /// its parking.
    pub(super) fn take_request_of_helper(&self, unit: &str, settings: &Admission) -> bool {
        let is_retried = self.take_retried(unit);
        // Only its timer and an operator can start a parked child.
        if self.forget_parked(unit) || is_retried {
            return is_retried;
        }

        match self.followed_by_outdated(unit) {
            // The manual restart of a dependency includes its followers.
            Some(followed) => {
                !followed.iter().any(|other| self.is_on_trial(other) && self.is_first_run(other))
            }
            None => settings.is_lazy || self.is_waiting(unit) || self.has_failed_launch(unit),
        }
    }

    /// Returns whether a child has not crashed since it was last started on request.
    fn is_first_run(&self, unit: &str) -> bool {
        self.property_of(unit, "NRestarts") == "0"
    }

    /// Returns whether an operator has caused the first start of a child in this run of the
    /// supervisor.
    pub(super) fn is_first_start_manual(&self, settings: &Admission) -> bool {
        settings.is_manual || self.state_dir.join(MANUAL_FILE).exists() && !settings.is_lazy
    }

    /// Gives each unit on trial the restart limit of its stage. Any sibling may be the first to
    /// report a crash, so this covers all of them.
    pub(super) fn review_trials(
        &self,
        account: &mut Account,
        looks: &BTreeMap<String, Look>,
        now: Time,
    ) {
        for (unit, look) in looks {
            let text = fs::read_to_string(file(&self.state_dir, unit)).unwrap_or_default();
            if text.is_empty() {
                continue;
            }
            let Ok(mut terms) = text.trim_start_matches(UNTIL_READY).parse::<Terms>() else {
                continue;
            };

            let was_ready = account.started_at(unit).is_some_and(|started| look.ready >= started);
            let end = if look.left >= look.ready { look.left } else { now };
            let uptime = if was_ready { end.since(look.ready) } else { Duration::ZERO };

            if uptime >= PROBATION || was_ready && text.starts_with(UNTIL_READY) {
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

/// Returns a limit that parks a service: at once, or where its usual limit ends if it
/// `has_come_up`.
pub(super) fn limit_on_trial(terms: &Terms, has_come_up: bool) -> Option<Limit> {
    let own = terms.limit.as_ref();
    let (intensity, period) =
        own.map(|limit| (limit.intensity, limit.period)).or(terms.intensity)?;

    Some(Limit {
        intensity: if has_come_up { intensity } else { 0 },
        period,
        exhausted: Exhausted::Park,
        retry_after: own.and_then(|limit| limit.retry_after),
        min_uptime: None,
    })
}
