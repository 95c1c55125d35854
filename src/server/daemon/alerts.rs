//! Sets up the daemon's list of problems and its alerts. An alert setting that is wrong is
//! reported, and never keeps services from starting.

use std::path::Path;

use tokio::task::JoinHandle;
use woodward_host::os::Os;
use woodward_host::record::Record;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::settings::{Loaded, Settings};
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_model::util::task::spawn;
use woodward_runtime::Handle;

use super::member::{Member, alert_settings};
use crate::alert::monitor::{Monitor, Options, Unstarted};
use crate::alert::{Alerter, DeadMan, Tester};

/// Turns off each alert channel whose settings are invalid, and returns the reasons. The other
/// channels keep working.
pub fn disable_invalid(settings: &mut Settings) -> Vec<String> {
    let alerts = alert_settings(settings, "");
    let mut reasons = Vec::new();
    if let Some(why) = alerts.mail_error() {
        settings.mail_to.clear();
        reasons.push(format!("email alerts are disabled: {why}"));
    }
    if let Some(why) = alerts.webhook_error() {
        settings.webhook.0.clear();
        reasons.push(format!("webhook alerts are disabled: {why}"));
    }
    if let Some(why) = alerts.command_error() {
        settings.alert_command.clear();
        reasons.push(format!("alert_command is disabled: {why}"));
    }
    if let Some(Err(why)) = dead_man(settings) {
        settings.dead_man_url.0.clear();
        reasons.push(format!("the dead man's switch is disabled: {why}"));
    }
    reasons
}

/// Returns a warning if email alerts need a sendmail that this host lacks. They stay enabled,
/// because it may be installed before the first alert.
pub fn missing_sendmail(settings: &Settings) -> Option<String> {
    let alerts = alert_settings(settings, "");
    let program = &settings.sendmail;
    if alerts.to.is_empty() || alerts.smtp.is_some() || !program.is_absolute() || program.exists() {
        return None;
    }

    Some(format!(
        "cannot send email alerts: {} does not exist\nhint: install a mail program or set `smtp`, and then run woodward test-alert",
        program.display()
    ))
}

/// Sets up the valid channels for a process that is not a daemon, and reports the others on
/// standard error.
pub fn channels_without_daemon(settings: &mut Settings) -> Option<Alerter> {
    for why in disable_invalid(settings) {
        print_stderr(why);
    }
    let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();

    Alerter::new(alert_settings(settings, settings.node(&host)), None).map_err(print_stderr).ok()
}

/// Returns a tester for a host without a daemon. It leaves out the dead man's switch, which only a
/// daemon may call.
pub fn tester_without_daemon(mut loaded: Loaded) -> Result<Tester, String> {
    let mut invalid: Vec<String> = loaded.ignored().cloned().collect();
    let settings = &mut loaded.settings;
    invalid.extend(disable_invalid(settings));

    let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    let channels = Alerter::new(alert_settings(settings, settings.node(&host)), None)?;

    Ok(channels.tester(None, invalid, Monitor::prepare().0))
}

fn dead_man(settings: &Settings) -> Option<Result<DeadMan, String>> {
    settings.dead_man_url.0.first().map(|url| DeadMan::new(url, &settings.webhook_proxy))
}

/// The channels of a daemon whose trees do not run yet.
pub(super) struct Channels {
    alerter: Alerter,
    monitor: Monitor,
    task: Unstarted,
    dead_man: Option<DeadMan>,
}

/// The tasks that send a daemon's alerts and call its dead man's switch.
pub(super) struct Alerts {
    monitor: Monitor,
    task: JoinHandle<()>,
    dead_man: Option<JoinHandle<()>>,
}

/// Sets up the channels, or shares those of the cluster. The tester also reports the `invalid`
/// alert settings, so that a test does not pass without a channel that was meant to be used.
pub(super) fn prepare(
    settings: &Settings,
    os: &Os,
    record: &Record,
    member: Option<&Member>,
    invalid: Vec<String>,
) -> Result<(Channels, Tester), Failure> {
    let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    let (monitor, task) = Monitor::prepare();
    let alerter = match member {
        Some(member) => member.report_to(monitor.clone()),
        None => Alerter::start(alert_settings(settings, settings.node(&host)), os.clone())
            .map_err(|why| Failure::new(Code::Config, format!("cannot run: {why}")))?,
    };
    let dead_man = dead_man(settings).and_then(Result::ok);
    let tester = alerter.tester(dead_man.as_ref(), invalid, monitor.clone());
    if alerter.has_channels() {
        let events = record.clone();
        alerter.check_files(move |why| {
            let text = format!("alerts cannot be delivered: {why}");
            events.note("", 0, EventKind::SettingsRefused, text);
            events.flush_events();
        });
    }
    Ok((Channels { alerter, monitor, task, dead_man }, tester))
}

impl Channels {
    /// Starts to follow the trees of `runtime`, whose run state is in `run`.
    pub(super) fn watch(self, settings: &Settings, runtime: &Handle, run: &Path) -> Alerts {
        let options = Options {
            host: Some((runtime.clone(), run.to_owned())),
            repeat_every: settings.alert_repeat_every.0,
            flush_within: settings.alert_flush_within.0,
            ..Options::default()
        };

        Alerts {
            monitor: self.monitor,
            task: self.task.start(self.alerter, options),
            dead_man: self.dead_man.map(|switch| spawn(switch.run(settings.dead_man_every.0))),
        }
    }
}

impl Alerts {
    /// Sends the remaining alerts after the last tree has terminated.
    pub(super) async fn finish(self) {
        if let Some(dead_man) = &self.dead_man {
            dead_man.abort();
        }
        self.monitor.finish();
        // A panic of the task has been reported already.
        let _ = self.task.await;
    }
}
