//! Sets up the daemon's alerts. An alert setting that is wrong is reported, and never keeps services from starting.

use super::member::alert_settings;
use crate::alert::{Alerter, TestResult, Tester, host::AlertWatcher};
use crate::os::{Os, clock};
use crate::record::Record;
use crate::record::fact::FactLine;
use crate::settings::Settings;
use crate::util::report::{Code, Failure};

/// Turns off each alert channel whose settings are invalid, and returns the reasons. The other channels keep working.
pub(crate) fn disable_invalid(settings: &mut Settings) -> Vec<String> {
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
    reasons
}

/// Starts sending alerts about the events in `record`, if a channel is configured. The tester also reports the `invalid`
/// alert settings, so that a test does not pass without a channel that was meant to be used.
pub(super) fn watch(
    settings: &Settings,
    os: &Os,
    record: &Record,
    clustered: bool,
    invalid: Vec<String>,
) -> Result<(Option<AlertWatcher>, Tester), Failure> {
    let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    let post = Alerter::start(alert_settings(settings, settings.node(&host)), os.clone())
        .map_err(|why| Failure::new(Code::Config, format!("cannot run: {why}")))?;
    let failed = |answer| TestResult { channel: "settings".to_owned(), accepted: false, answer };
    let tester = post.tester(invalid.into_iter().map(failed).collect());
    if !post.has_channels() {
        return Ok((None, tester));
    }
    let events = record.clone();
    post.check_files(move |why| {
        let text = format!("alerts cannot be delivered: {why}");
        events.fact(FactLine::note(clock::wall(), 0, "", 0, "settings_refused", text));
        events.keep();
    });
    Ok((Some(AlertWatcher::start(post, record.clone(), clustered)), tester))
}
