//! Records how the runs of a scheduled job end, and sends an alert when one fails.
//!
//! systemd forgets a result when it begins the next run. The file `UNIT.last-run`, beside the state
//! directories, keeps it until the next boot.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use woodward_formats::units::native::gate::Admission;
use woodward_formats::units::native::guards::MISSED;
use woodward_host::os::{clock, sidecar};
use woodward_host::record::state::{Cause, JobState, LastRun};
use woodward_model::util::atomic_file;
use woodward_model::util::report::print_stderr;
use woodward_model::util::values::timestamps::Timestamp;
use woodward_runtime::systemd::properties::ActiveState;

use super::job::StartJob;
use super::{Args, FAILED, Supervisor, env_var, has_run_failed, outlast_stop_timeout};
use crate::systemd::installed::exits::cause_of;

/// Runs `units needs`: fails the run of a job unless the unit in the last argument is active.
pub(crate) fn needs(args: &Args) -> ExitCode {
    let Some((other, options)) = args.words.split_last() else { return ExitCode::from(FAILED) };
    let supervisor = Supervisor::from_state_dir(&args.state);
    if matches!(supervisor.active_state(other), ActiveState::Active | ActiveState::Reloading) {
        return ExitCode::SUCCESS;
    }

    print_stderr(format_args!("cannot run the job: {other} is down"));
    if let Some(unit) = sidecar::own_unit() {
        // A failure takes precedence.
        if !matches!(supervisor.last_run(&unit), Some(LastRun::Failed { .. })) {
            supervisor.update_job(&unit, |job| {
                job.missed = Some(format!("missed a run: {other} was down"))
            });
        }

        // The units of earlier releases have this command in `ExecCondition=`, where it can only
        // skip the run.
        if supervisor.property_of(&unit, "SubState") == "condition" {
            StartJob::fail(&supervisor, &unit);
        } else if let Err(error) = supervisor.note_missed(&unit) {
            print_stderr(format_args!("cannot record that {unit} has not run: {error}"));
        }
    }

    let admission = Admission::parse(options.iter().map(String::as_str));
    ExitCode::from(admission.map_or(FAILED, |admission| admission.skip))
}

/// Runs `units ran`, the last command of each run of a job.
pub(crate) fn ran(args: &Args) -> ExitCode {
    let result = env_var("SERVICE_RESULT");
    let Some(unit) = args.words.first() else { return ExitCode::SUCCESS };
    if result == "exec-condition" {
        return ExitCode::SUCCESS;
    }
    outlast_stop_timeout();

    let supervisor = Supervisor::from_state_dir(&args.state);
    if fs::remove_file(supervisor.missed_file(unit)).is_ok() && has_run_failed() {
        return ExitCode::SUCCESS;
    }

    let run = if !has_run_failed() {
        LastRun::Succeeded
    } else if supervisor.is_being_stopped(unit) {
        LastRun::Stopped
    } else {
        let number = |property| supervisor.property_of(unit, property).parse().unwrap_or_default();
        let cause = cause_of(&result, number("ExecMainCode"), number("ExecMainStatus"));
        let detail = "a command that prepares it has failed".to_owned();
        LastRun::Failed { cause: cause.unwrap_or(Cause::StartFailed { detail }) }
    };

    supervisor.record_run(unit, run);
    ExitCode::SUCCESS
}

/// Returns what is known about the runs of a job. `directory` contains the state directories.
pub(crate) fn recorded(directory: &Path, unit: &str) -> Option<JobState> {
    serde_json::from_slice(&fs::read(file(directory, unit)).ok()?).ok()
}

/// Removes the record of a unit that is gone.
pub(crate) fn forget(directory: &Path, unit: &str) {
    // Most units have no such file.
    let _ = fs::remove_file(file(directory, unit));
}

fn file(directory: &Path, unit: &str) -> PathBuf {
    directory.join(format!("{unit}.last-run"))
}

impl Supervisor {
    /// Returns how the last run of a job has ended.
    pub(super) fn last_run(&self, unit: &str) -> Option<LastRun> {
        recorded(self.state_dir.parent()?, unit)?.last_run
    }

    pub(super) fn record_run(&self, unit: &str, run: LastRun) {
        self.update_job(unit, |job| {
            if run == LastRun::Succeeded {
                job.last_success = Some(Timestamp(clock::wall()));
            }
            job.last_run = Some(run.clone());
            job.missed = None;
        });

        if let LastRun::Failed { cause } = &run {
            self.alert(unit, &cause.to_string());
        }
    }

    /// Tells the `ExecStopPost=` commands of a job that nothing has run.
    fn note_missed(&self, unit: &str) -> std::io::Result<()> {
        // The directory does not exist until a tree has started.
        if let Some(directory) = self.state_dir.parent() {
            atomic_file::create_directory(directory, 0o755)?;
        }
        fs::write(self.missed_file(unit), "")
    }

    fn missed_file(&self, unit: &str) -> PathBuf {
        self.state_dir.with_file_name(format!("{unit}{MISSED}"))
    }

    fn update_job(&self, unit: &str, change: impl FnOnce(&mut JobState)) {
        let Some(directory) = self.state_dir.parent() else { return };
        let mut job = recorded(directory, unit).unwrap_or_default();
        change(&mut job);

        let bytes = serde_json::to_vec(&job).unwrap_or_default();
        if let Err(error) = atomic_file::replace_unsynced(&file(directory, unit), bytes, 0o644) {
            print_stderr(format_args!("cannot record the result of {unit}: {error}"));
        }
    }
}
