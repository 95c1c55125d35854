//! Sends alerts to operators: by email (`sendmail -t` or SMTP), by webhook and through a site's own
//! command.
//!
//! * [`monitor`] keeps the list of open problems, and notifies each channel of them until it has
//!   accepted the news.
//! * `notification` is a message.
//! * `transport` makes one attempt, and `health` keeps its result. `smtp` and `webhook` use the
//!   network.
//! * `deliveries` follows the processes that sendmail leaves running.
//! * `dead_man` calls a URL for as long as the daemon lives.

mod address;
mod dead_man;
mod deliveries;
mod health;
pub mod monitor;
mod notification;
#[cfg(feature = "smtp")]
mod smtp;
mod transport;
mod webhook;

use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use woodward_host::os::{Os, clock};
use woodward_host::settings::WebhookFormat;
use woodward_model::util::task::{spawn, spawn_blocking};

pub(crate) use dead_man::DeadMan;
use deliveries::Deliveries;
pub use health::ChannelStatus;
use health::Health;
use monitor::Monitor;
use notification::Notification;
use transport::{Receipt, Transport};
use webhook::Webhook;

/// The alert settings: where messages are sent, and who sends them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    /// The email recipients. No email is sent if this is empty.
    pub to: Vec<String>,
    /// The sender address. With `None`, sendmail chooses it, and SMTP uses `woodward@NODE`.
    pub from: Option<String>,
    /// The sendmail program and its arguments, such as `/usr/sbin/sendmail`. `-t -i` is appended.
    pub sendmail: Vec<String>,
    /// The `http://` or `https://` URL of the webhook, if there is one.
    pub webhook: Option<String>,
    /// The name of this node.
    pub node: String,
    /// The name of this node's cluster.
    pub cluster: String,
    /// The URL of a mail server to use instead of `sendmail`, such as `smtp://host:25`.
    pub smtp: Option<String>,
    /// The format of the webhook's request body.
    pub webhook_format: WebhookFormat,
    /// Additional request headers for the webhook, as `NAME: VALUE` separated by commas.
    pub webhook_headers: String,
    /// The file whose first line replaces `{secret}` in the webhook's URL and headers.
    pub webhook_secret_file: Option<PathBuf>,
    /// The URL of the webhook's HTTP proxy, or `off`. If empty, the environment names the proxy.
    pub webhook_proxy: String,
    /// The command line that is run for each alert. Empty for none.
    pub command: String,
}

/// The configured channels. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct Alerter {
    settings: Arc<Settings>,
    channels: Arc<Vec<Channel>>,
    deliveries: Deliveries,
}

/// A transport with the result of its last attempt.
#[derive(Clone, Debug)]
struct Channel {
    transport: Transport,
    health: Health,
}

/// The result of sending a test alert through one channel.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TestResult {
    /// The setting that configures the channel: `sendmail`, `smtp`, `webhook` or `alert_command`.
    pub channel: String,
    /// Whether the receiver accepted the alert for every recipient.
    pub accepted: bool,
    /// The receiver's answer, or why there is none.
    pub answer: String,
}

/// The control server's access to alerts: it sends test alerts, and reports which channels are
/// failing.
#[derive(Clone, Debug, Default)]
pub struct Tester {
    node: String,
    transports: Vec<(Transport, Health)>,
    /// Why alert settings are invalid.
    invalid: Vec<String>,
    /// When the daemon read its settings, in milliseconds since 1970.
    started: u64,
    /// The list of problems, which an embedded tree does not have.
    pub(crate) monitor: Option<Monitor>,
}

impl Tester {
    /// Makes one delivery attempt on every channel at the same time.
    pub async fn run(&self, operator: &str) -> Vec<TestResult> {
        let notification = Notification::test(&self.node, operator, clock::wall());
        let start = |(transport, _): &(Transport, Health)| {
            let transport = transport.clone();
            let notification = notification.clone();
            spawn(async move { transport.send(&notification, &mut Vec::new()).await })
        };
        let attempts: Vec<_> = self.transports.iter().map(start).collect();

        let failed = |why: &String| TestResult {
            channel: "settings".to_owned(),
            accepted: false,
            answer: why.clone(),
        };
        let mut results: Vec<TestResult> = self.invalid.iter().map(failed).collect();

        for ((transport, health), attempt) in self.transports.iter().zip(attempts) {
            let result = attempt.await;
            if let Ok(result) = &result {
                health.note(result.as_ref().err());
            }
            let (accepted, answer) = match result {
                Ok(Ok(Receipt::Accepted(answer))) => (true, answer),
                #[cfg(feature = "smtp")]
                Ok(Ok(Receipt::Partial(answer))) => (false, answer),
                Ok(Err(error)) => (false, error.to_string()),
                Err(error) => (false, error.to_string()),
            };
            results.push(TestResult { channel: transport.name().to_owned(), accepted, answer });
        }

        results
    }

    /// Returns the state of each channel. The invalid settings together count as one failing
    /// channel.
    pub fn channels(&self) -> Vec<ChannelStatus> {
        let invalid = (!self.invalid.is_empty()).then(|| ChannelStatus {
            channel: "settings".to_owned(),
            failing_since: Some(self.started),
            error: Some(self.invalid.join("; ")),
            lost: 0,
        });
        let channels =
            self.transports.iter().map(|(transport, health)| health.status(transport.name()));
        invalid.into_iter().chain(channels).collect()
    }
}

impl Settings {
    /// Returns why mail cannot be sent with these settings, if so.
    pub(crate) fn mail_error(&self) -> Option<String> {
        let url = self.smtp.as_ref()?;
        if self.to.is_empty() {
            return None;
        }
        #[cfg(feature = "smtp")]
        let why =
            smtp::Server::new(url, &Settings { to: rejoin_addresses(&self.to), ..self.clone() })
                .err()?;
        #[cfg(not(feature = "smtp"))]
        let why = format!(
            "this build can only send mail through sendmail, so it cannot reach {}",
            woodward_model::util::secrets::hide(&[], url)
        );
        Some(format!("cannot use smtp: {why}"))
    }

    /// Returns why the webhook cannot be used, if so.
    pub(crate) fn webhook_error(&self) -> Option<String> {
        Webhook::new(self.webhook.as_ref()?, self)
            .err()
            .map(|why| format!("cannot use webhook: {why}"))
    }

    /// Returns why `alert_command` cannot be used, if so.
    pub(crate) fn command_error(&self) -> Option<String> {
        self.command_arguments().err()
    }

    fn command_arguments(&self) -> Result<Vec<String>, String> {
        shlex::split(&self.command)
            .ok_or_else(|| "cannot use alert_command: a quote is not closed".to_owned())
    }
}

impl Alerter {
    /// Sets up the channels, or returns why a setting is invalid.
    pub(crate) fn start(settings: Settings, os: Os) -> Result<Alerter, String> {
        Alerter::new(settings, Some(os))
    }

    /// Like [`Alerter::start`]. Without a keeper, this process runs sendmail and `alert_command`
    /// itself.
    pub(crate) fn new(settings: Settings, os: Option<Os>) -> Result<Alerter, String> {
        if let Some(why) = settings.mail_error().or_else(|| settings.webhook_error()) {
            return Err(why);
        }
        let command = settings.command_arguments()?;
        let me = Arc::new(Settings { to: rejoin_addresses(&settings.to), ..settings });
        let deliveries = Deliveries::default();
        let mut transports = Vec::new();
        match &me.smtp {
            _ if me.to.is_empty() => {}
            #[cfg(feature = "smtp")]
            Some(url) => transports.push(Transport::Smtp(smtp::Server::new(url, &me)?, me.clone())),
            _ if me.sendmail.is_empty() => {}
            _ => transports.push(Transport::Sendmail(os.clone(), me.clone(), deliveries.clone())),
        }
        if let Some(url) = &me.webhook {
            transports.push(Transport::Webhook(Arc::new(Webhook::new(url, &me)?)));
        }
        if !command.is_empty() {
            transports.push(Transport::Command(os, command));
        }

        let channels = transports
            .into_iter()
            .map(|transport| Channel { transport, health: Health::default() });
        Ok(Alerter { settings: me, channels: Arc::new(channels.collect()), deliveries })
    }

    /// Checks in the background that each channel has the files it needs, and calls `report` for
    /// each that does not. The channel stays in use, because the file may be there by the time
    /// of the first alert.
    pub(crate) fn check_files(&self, report: impl Fn(String) + Send + 'static) {
        let transports = self.transports();
        spawn_blocking(move || {
            for (transport, health) in transports {
                if let Err(why) = transport.check_files() {
                    health.note(Some(&why));
                    report(format!("cannot use {}: {why}", transport.name()));
                }
            }
        });
    }

    fn transports(&self) -> Vec<(Transport, Health)> {
        self.channels
            .iter()
            .map(|channel| (channel.transport.clone(), channel.health.clone()))
            .collect()
    }

    /// Returns a tester for these channels and the dead man's switch, which also reports the
    /// `invalid` settings.
    pub fn tester(
        &self,
        dead_man: Option<&DeadMan>,
        invalid: Vec<String>,
        monitor: Monitor,
    ) -> Tester {
        let mut transports = self.transports();
        if let Some(switch) = dead_man {
            transports.push((switch.transport.clone(), switch.health.clone()));
        }
        Tester {
            node: self.settings.node.clone(),
            transports,
            invalid,
            started: clock::wall(),
            monitor: Some(monitor),
        }
    }

    /// Returns whether at least one channel is configured.
    pub fn has_channels(&self) -> bool {
        !self.channels.is_empty()
    }

    /// Returns the number of messages that could not be delivered so far, summed over all channels.
    #[cfg(test)]
    pub(crate) fn lost(&self) -> u64 {
        self.channels
            .iter()
            .map(|channel| channel.health.status(channel.transport.name()).lost)
            .sum()
    }
}

/// Rejoins addresses that were split at a comma inside a quoted name, such as
/// `"Doe, Ana" <ana@site>`.
fn rejoin_addresses(parts: &[String]) -> Vec<String> {
    let mut whole: Vec<String> = Vec::new();
    for part in parts {
        match whole.last_mut() {
            Some(last) if last.matches('"').count() % 2 == 1 => *last += &format!(", {part}"),
            _ => whole.push(part.clone()),
        }
    }
    whole
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quoted_name_may_contain_a_comma() {
        let parts = ["a@site", "\"Doe", "Ana\" <ana@site>", "b@site"].map(str::to_owned);
        assert_eq!(rejoin_addresses(&parts), ["a@site", "\"Doe, Ana\" <ana@site>", "b@site"]);
    }
}
