//! Sends the configured alerts when a native unit stays down, or a run of a job fails.
//!
//! The helper that parks a service, or closes a supervisor that gave up, starts the transient unit
//! `woodward-alert-UNIT`. It runs `woodward units alert` outside the service's cgroup and
//! environment, feeds the daemon's [`Monitor`] with this one problem, and exits when the problem is
//! over. Because the name is taken until then, a retry that fails again sends no second alert.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;

use woodward_host::record::analysis::condition::{Condition, ProblemKind, RowFault};
use woodward_host::record::state::LastRun;
use woodward_host::settings::{self, Settings, Sources};
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_runtime::systemd::properties::ActiveState;
use woodward_server::alert::monitor::finding::{Advice, Finding, Survey};
use woodward_server::alert::monitor::{Attachment, Monitor, Options};
use woodward_server::alert::{Alerter, ChannelStatus};
use woodward_server::daemon::alerts::channels_without_daemon;

use super::{Args, Supervisor, env_var, has_run_failed, outlast_stop_timeout, transient_name};
use crate::systemd::installed::{Installed, Node, Role, exits};
use crate::systemd::this_program;

/// The interval at which the unit's state is queried while its problem is open.
const SURVEY_INTERVAL: Duration = Duration::from_secs(3);

/// Send alerts about a failed unit until it is up again
#[derive(clap::Args)]
pub(crate) struct AlertArgs {
    /// State directory of the unit's supervisor, or of the unit itself if it is a root
    #[arg(value_name = "DIRECTORY")]
    state: PathBuf,
    /// Name of the unit
    #[arg(value_name = "UNIT")]
    unit: String,
    /// Why the unit stays down
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// Exit after the first alert
    #[arg(long)]
    once: bool,
}

/// Runs `units parked`: reports a failed run, or with `--after-status` only one with a listed
/// status.
pub(crate) fn parked(args: &Args) -> ExitCode {
    let Some((unit, options)) = args.words.split_first() else { return ExitCode::SUCCESS };
    let status = env_var("EXIT_STATUS");
    let listed = options.iter().find_map(|option| option.strip_prefix("--after-status="));
    let is_listed =
        |list: &str| list.split(',').any(|item| item.trim_start_matches("SIG") == status);
    if !has_run_failed() || listed.is_some_and(|list| !is_listed(list)) {
        return ExitCode::SUCCESS;
    }

    outlast_stop_timeout();
    let supervisor = Supervisor::from_state_dir(&args.state);
    if !supervisor.is_being_stopped(unit) {
        let result = format!("{} {status}", env_var("SERVICE_RESULT"));
        let why = format!("it is not restarted after this failure ({})", result.trim());
        supervisor.note_parked(unit, &why);
        supervisor.watch_for_stop(unit);
        supervisor.alert(unit, &why);
    }

    ExitCode::SUCCESS
}

/// Runs `units alert`.
pub(crate) fn run(args: &AlertArgs) -> Result<Code, Failure> {
    let (settings, channels) = load_channels().ok_or_else(|| {
        Failure::new(Code::Config, "cannot send an alert: no alert channel is configured")
    })?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime
        .map_err(|error| Failure::new(Code::TryAgain, format!("cannot send an alert: {error}")))?;

    // systemd kills what sendmail has left behind when this process exits. Only a subreaper sees
    // those processes, and can wait for them.
    if let Err(error) = nix::sys::prctl::set_child_subreaper(true) {
        print_stderr(format_args!("cannot wait for mail deliveries in the background: {error}"));
    }

    let supervisor = Supervisor::from_state_dir(&args.state);
    loop {
        let (finding, attachment) = describe(&supervisor, args);
        let code =
            runtime.block_on(follow(args, &settings, channels.clone(), &finding, attachment));

        // A failure during the last delivery has started no other unit, because this one has the
        // name.
        if args.once
            || code != Code::Done
            || supervisor.survey(&args.unit, &finding) != Some(Condition::Failed)
        {
            return Ok(code);
        }
    }
}

/// Returns the settings and their channels, if there are any. The environment is the service's, so
/// only the files count.
fn load_channels() -> Option<(Settings, Alerter)> {
    let sources = Sources { named: None, environment: BTreeMap::new(), ..Sources::here() };
    let Ok(mut loaded) = settings::load_from(&sources, &[]) else {
        print_stderr(
            "cannot send an alert: the settings are invalid; run woodward settings for details",
        );
        return None;
    };

    for warning in loaded.ignored() {
        print_stderr(warning);
    }
    let channels = channels_without_daemon(&mut loaded.settings).filter(Alerter::has_channels)?;
    Some((loaded.settings, channels))
}

/// Announces the problem, and then its end.
async fn follow(
    args: &AlertArgs,
    settings: &Settings,
    channels: Alerter,
    finding: &Finding,
    attachment: Attachment,
) -> Code {
    let supervisor = Supervisor::from_state_dir(&args.state);

    let (monitor, task) = Monitor::prepare();
    let tester = channels.tester(None, Vec::new(), monitor.clone());
    let options = Options {
        repeat_every: settings.alert_repeat_every.0,
        flush_within: settings.alert_flush_within.0,
        attachment,
        ..Options::default()
    };
    let task = task.start(channels, options);

    let mut warnings: Vec<String> = Vec::new();
    let mut report_channels = || {
        let current: Vec<String> =
            tester.channels().iter().filter_map(ChannelStatus::warning).collect();
        for warning in current.iter().filter(|warning| !warnings.contains(warning)) {
            print_stderr(warning);
        }
        warnings = current;
    };

    let mut condition = Some(Condition::Failed);
    loop {
        let mut survey = Survey::default();
        if condition == Some(Condition::Failed) {
            survey.faults.push(finding.clone());
        }
        // A path without a condition is announced as removed.
        if let Some(condition) = condition {
            survey.conditions.insert(finding.path.clone(), condition);
        }
        monitor.report_cluster(survey);
        if monitor.list().await.is_none_or(|list| list.problems.is_empty()) || args.once {
            break;
        }

        tokio::time::sleep(SURVEY_INTERVAL).await;
        report_channels();
        condition = supervisor.survey(&args.unit, finding);
    }

    monitor.finish();
    let has_finished = task.await.is_ok();
    report_channels();

    if has_finished && warnings.is_empty() { Code::Done } else { Code::Failed }
}

/// Returns the problem, and what its alerts quote of the service that has caused it.
fn describe(
    supervisor: &Supervisor,
    AlertArgs { unit, reason, .. }: &AlertArgs,
) -> (Finding, Attachment) {
    // The journal may not have stored the failure yet. Only root can wait for that.
    let _ = Command::new("journalctl").arg("--sync").output();

    let trees = Installed::all(supervisor.scope());
    let is_its = |node: &&Node| node.unit == *unit || node.auxiliaries.contains(unit);
    let found = trees.iter().find_map(|tree| Some((tree, tree.nodes.iter().find(is_its)?)));
    let path = found.map_or(unit, |(_, node)| &node.path);
    let is_job = found.is_some_and(|(_, node)| node.role == Role::Job);

    let mut fault = if is_job {
        RowFault::new(path, ProblemKind::JobFailed, true, format!("Its last run failed: {reason}."))
    } else {
        let kind =
            if *unit == supervisor.unit { ProblemKind::TreeEnded } else { ProblemKind::Parked };
        RowFault::new(path, kind, true, format!("{unit} stays down: {reason}."))
    };

    let mut attachment = Attachment::default();
    if let Some((tree, node)) = found
        && let Some(culprit) = culprit(tree, node)
    {
        // A job has its cause already, and the last exit of a service does not explain a failed
        // socket or setup.
        let has_exited =
            !is_job && unit.ends_with(".service") && !supervisor.has_failed_launch(unit);
        if has_exited && let Some(cause) = exits::last_exit(tree.scope, &culprit.unit) {
            fault.cause += &format!(" The last failure of {}: {cause}.", culprit.path);
        }
        attachment = Attachment { lines: tree.last_lines(culprit), runbook: tree.runbook(culprit) };
    }

    let scope = if supervisor.user_scope { " --user" } else { "" };
    let unit = woodward_formats::units::escape::shell(unit);
    let command = format!("journalctl{scope} -e -u {unit}");
    let text = format!(
        "To find the cause, run: {command}\nTo start it now, run: systemctl{scope} start {unit}"
    );

    let advice = Some(Advice { command, text });
    (Finding { advice, opens_after: Some(0), ..Finding::from(fault) }, attachment)
}

/// Returns `node`, or for a supervisor that gave up, the service below it that has failed last.
fn culprit<'t>(tree: &'t Installed, node: &'t Node) -> Option<&'t Node> {
    if !node.is_supervisor() {
        return Some(node);
    }

    let below = tree.units_below(&node.path);
    let services =
        || tree.nodes.iter().filter(|it| !it.is_supervisor() && below.contains(&it.unit.as_str()));
    let properties = "ActiveState,InactiveEnterTimestampMonotonic";
    let states =
        tree.manager().properties(properties, services().map(|it| it.unit.as_str())).ok()?;

    let failed = states.iter().filter(|state| state.active_state() == ActiveState::Failed);
    let last = failed.max_by_key(|state| state.number("InactiveEnterTimestampMonotonic"))?;
    services().find(|it| it.unit == last.get("Id"))
}

impl Supervisor {
    /// Starts the alerts about a child that stays down, or about this supervisor if it is the root.
    pub(super) fn alert(&self, unit: &str, reason: &str) {
        self.start_alerts(unit, reason, false);
    }

    /// Starts the alerts about this supervisor, which has given up, unless its parent restarts it.
    pub(super) fn alert_if_left_down(&self, reason: &str, is_before_reboot: bool) {
        if load_channels().is_none() {
            return;
        }

        let state = self.show(&[&self.unit], &["Restart", "RestartPreventExitStatus"]);
        let stays_down =
            state.get("Restart") == "no" || !state.get("RestartPreventExitStatus").is_empty();
        if stays_down || is_before_reboot {
            self.parent().as_ref().unwrap_or(self).start_alerts(
                &self.unit,
                reason,
                is_before_reboot,
            );
        }
    }

    /// Starts the transient unit. With `once`, it sends one alert, and this call waits for that.
    fn start_alerts(&self, unit: &str, reason: &str, once: bool) {
        // A transient unit cannot be an instance, and its name must not be too long.
        let name = if unit.contains('@') || unit.len() > 200 {
            format!("{}.service", transient_name("alert", unit))
        } else {
            format!("woodward-alert-{unit}")
        };
        if load_channels().is_none() || self.active_state(&name) == ActiveState::Active {
            return;
        }

        let mut command = self.transient_unit(&name);
        command.arg(format!("--description=Alerts about {unit}"));
        command.arg(if once { "--service-type=oneshot" } else { "--no-block" });
        command.arg(this_program()).args(["units", "alert"]).arg(&self.state_dir).arg(unit);
        command.arg(format!("--reason={reason}"));
        if once {
            command.arg("--once");
        }
        self.run(&mut command);
    }

    /// Returns the condition of the unit that has this problem, or `None` if it was removed.
    fn survey(&self, unit: &str, problem: &Finding) -> Option<Condition> {
        if self.property_of(unit, "LoadState") == "not-found" {
            return None;
        }

        Some(match problem.kind {
            ProblemKind::JobFailed => self.condition_of_job(unit),
            _ => self.condition_of(unit),
        })
    }

    /// Returns the condition of a job whose run has failed. It stays failed until a run succeeds.
    fn condition_of_job(&self, unit: &str) -> Condition {
        match self.last_run(unit) {
            Some(LastRun::Succeeded) => Condition::Healthy,
            _ if !self.state_dir.exists() => Condition::Stopped,
            _ => Condition::Failed,
        }
    }

    /// Returns the condition of a child, or of this supervisor if it is the root.
    fn condition_of(&self, unit: &str) -> Condition {
        let is_supervisor_down = unit != self.unit && !self.state_dir.exists();

        match self.active_state(unit) {
            ActiveState::Unknown => Condition::Unknown,
            // The failure itself has stopped the tree, so that stop resolves nothing.
            ActiveState::Failed if is_supervisor_down && self.is_essential(unit) => {
                Condition::Failed
            }
            _ if is_supervisor_down => Condition::Stopped,
            ActiveState::Active | ActiveState::Reloading => Condition::Healthy,
            ActiveState::Failed | ActiveState::Inactive if self.was_stopped(unit) => {
                Condition::Stopped
            }
            ActiveState::Failed => Condition::Failed,
            ActiveState::Inactive if self.has_failed_launch(unit) || self.is_parked(unit) => {
                Condition::Failed
            }
            ActiveState::Inactive => Condition::Stopped,
            _ => Condition::Starting,
        }
    }
}
