//! Sets up the daemon's alerts. An alert setting that is wrong is reported, and never keeps services from starting.

use super::member::mail_of;
use crate::alert::{Post, host::Watch};
use crate::os::{Os, clock};
use crate::record::Record;
use crate::record::fact::FactLine;
use crate::report::{Code, Failure};
use crate::settings::Settings;

/// Turns off each alert channel whose settings are invalid, and returns the reasons. The other channel keeps working.
pub(crate) fn disable_invalid(settings: &mut Settings) -> Vec<String> {
    let alerts = mail_of(settings, "");
    let mut reasons = Vec::new();
    if let Some(why) = alerts.mail_error() {
        settings.mail_to.clear();
        reasons.push(format!("email alerts are disabled: {why}"));
    }
    if let Some(why) = alerts.webhook_error() {
        settings.webhook.0.clear();
        reasons.push(format!("webhook alerts are disabled: {why}"));
    }
    reasons
}

/// Starts sending alerts about the events in `record`, if a channel is configured.
pub(super) fn watch(
    settings: &Settings,
    os: &Os,
    record: &Record,
    clustered: bool,
) -> Result<Option<Watch>, Failure> {
    let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    let post = Post::start(mail_of(settings, settings.node(&host)), os.clone())
        .map_err(|why| Failure::new(Code::Config, format!("cannot run: {why}")))?;
    if !post.is_used() {
        return Ok(None);
    }
    let events = record.clone();
    post.check_files(move |why| {
        let text = format!("alerts cannot be delivered: {why}");
        events.fact(FactLine::note(clock::wall(), 0, "", 0, "settings_refused", text));
        events.keep();
    });
    Ok(Some(Watch::start(post, record.clone(), clustered)))
}
