//! Sends alerts to operators: by email (`sendmail -t` or SMTP), by webhook and through a site's own command.
//!
//! Sending never blocks. [`Alerter::send`] puts a message into one short queue per channel, and each channel
//! delivers and retries on its own. Messages that do not fit or cannot be delivered are counted, and the next
//! delivered message reports that count.
//!
//! * [`host`] decides which events on a single host cause an alert. Alerts about a cluster are in
//!   `cluster::mail`.
//! * `notification` is a message, and `problems` tracks which of the reported problems still last.
//! * `delivery` retries, and `transport` makes one attempt. `smtp` and `webhook` use the network.

mod address;
mod delivery;
pub mod host;
pub(crate) mod notification;
pub(crate) mod problems;
#[cfg(feature = "smtp")]
mod smtp;
mod transport;
mod webhook;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::mpsc::{Sender, channel};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn, spawn_blocking};
use tokio::time::{Instant, timeout};

use crate::os::{Os, clock};
use crate::settings::WebhookFormat;
use crate::util::sync::Locked;
use delivery::{QUEUE_CAPACITY, deliver};
use notification::Notification;
use problems::Problem;
use transport::{Receipt, Transport};
use webhook::Webhook;

/// The same alert is not sent twice within this time.
pub(crate) const REPEAT_AFTER: Duration = Duration::from_secs(600);

/// The alert settings: where messages are sent, and who sends them.
#[derive(Clone, Debug, Default)]
pub struct Settings {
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

/// Queues alerts for delivery on all channels. It is cheap to clone. After the last clone is dropped, queued
/// messages are still delivered for as long as the tokio runtime lives.
#[derive(Clone, Debug)]
pub struct Alerter {
    pub(crate) settings: Arc<Settings>,
    channels: Arc<Vec<Channel>>,
    sent: Arc<Mutex<BTreeMap<String, Instant>>>,
    in_flight: InFlightCount,
}

/// The number of messages, on all channels, that have been neither delivered nor given up.
type InFlightCount = Arc<watch::Sender<usize>>;

/// A transport with its queue and its delivery task.
#[derive(Debug)]
struct Channel {
    transport: Transport,
    queue: Sender<Notification>,
    lost: Arc<AtomicU64>,
    delivery: Mutex<Option<JoinHandle<()>>>,
}

/// The result of sending a test alert through one channel.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TestResult {
    /// The setting that configures the channel: `sendmail`, `smtp`, `webhook` or `alert_command`.
    pub channel: String,
    /// Whether the receiver accepted the alert for every recipient.
    pub accepted: bool,
    /// The receiver's answer, or why there is none.
    pub answer: String,
}

/// Sends test alerts through the channels of a daemon.
#[derive(Clone, Debug, Default)]
pub struct Tester {
    node: String,
    transports: Vec<Transport>,
    /// The channels whose settings are invalid.
    disabled: Vec<TestResult>,
}

impl Tester {
    /// Makes one delivery attempt on every channel at the same time, bypassing the queues.
    pub(crate) async fn run(&self, operator: &str) -> Vec<TestResult> {
        let notification = Notification::test(&self.node, operator, clock::wall());
        let start = |transport: &Transport| {
            let (transport, notification) = (transport.clone(), notification.clone());
            spawn(async move { transport.send(&notification, &mut Vec::new()).await })
        };
        let attempts: Vec<_> = self.transports.iter().map(start).collect();
        let mut results = self.disabled.clone();
        for (transport, attempt) in self.transports.iter().zip(attempts) {
            let (accepted, answer) = match attempt.await {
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
}

impl Settings {
    /// Returns why mail cannot be sent with these settings, if so.
    pub(crate) fn mail_error(&self) -> Option<String> {
        let url = self.smtp.as_ref().filter(|_| !self.to.is_empty())?;
        #[cfg(feature = "smtp")]
        let why =
            smtp::Server::new(url, &Settings { to: rejoin_addresses(&self.to), ..self.clone() }).err()?;
        #[cfg(not(feature = "smtp"))]
        let why = format!(
            "this build can only send mail through sendmail, so it cannot reach {}",
            crate::util::secrets::hide(&[], url)
        );
        Some(format!("cannot use smtp: {why}"))
    }

    /// Returns why the webhook cannot be used, if so.
    pub(crate) fn webhook_error(&self) -> Option<String> {
        Webhook::new(self.webhook.as_ref()?, self).err().map(|why| format!("cannot use webhook: {why}"))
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
    /// Sets up the channels, or returns why a setting is invalid. Must be called within a tokio runtime.
    pub fn start(settings: Settings, os: Os) -> Result<Alerter, String> {
        if let Some(why) = settings.mail_error().or_else(|| settings.webhook_error()) {
            return Err(why);
        }
        let command = settings.command_arguments()?;
        let me = Arc::new(Settings { to: rejoin_addresses(&settings.to), ..settings });
        let mut transports = Vec::new();
        match &me.smtp {
            _ if me.to.is_empty() => {}
            #[cfg(feature = "smtp")]
            Some(url) => transports.push(Transport::Smtp(smtp::Server::new(url, &me)?, me.clone())),
            _ if me.sendmail.is_empty() => {}
            _ => transports.push(Transport::Sendmail(os.clone(), me.clone())),
        }
        if let Some(url) = &me.webhook {
            transports.push(Transport::Webhook(Arc::new(Webhook::new(url, &me)?)));
        }
        if !command.is_empty() {
            transports.push(Transport::Command(os, command));
        }
        let in_flight = InFlightCount::default();
        let channels = transports.into_iter().map(|transport| {
            let (queue, notifications) = channel(QUEUE_CAPACITY);
            let lost = Arc::new(AtomicU64::new(0));
            let delivery = spawn(deliver(transport.clone(), notifications, lost.clone(), in_flight.clone()));
            Channel { transport, queue, lost, delivery: Mutex::new(Some(delivery)) }
        });
        let channels = Arc::new(channels.collect());
        Ok(Alerter { settings: me, channels, sent: Arc::default(), in_flight })
    }

    /// Checks in the background that each channel has the files it needs, and calls `report` for each that does not. The channel
    /// stays in use, because the file may be there by the time of the first alert.
    pub(crate) fn check_files(&self, report: impl Fn(String) + Send + 'static) {
        let transports: Vec<Transport> = self.channels.iter().map(|way| way.transport.clone()).collect();
        spawn_blocking(move || {
            for transport in transports {
                if let Err(why) = transport.check_files() {
                    report(format!("cannot use {}: {why}", transport.name()));
                }
            }
        });
    }

    /// Returns a tester for these channels, which also reports the `disabled` ones.
    pub(crate) fn tester(&self, disabled: Vec<TestResult>) -> Tester {
        let transports = self.channels.iter().map(|channel| channel.transport.clone()).collect();
        Tester { node: self.settings.node.clone(), transports, disabled }
    }

    /// Returns whether a receiver needs to be reminded of problems for as long as they last.
    pub(crate) fn needs_reminders(&self) -> bool {
        self.channels.iter().any(|channel| channel.transport.needs_reminders())
    }

    /// Sends the current problems to the receivers that would otherwise let them expire. It makes one attempt,
    /// because the next reminder follows soon.
    pub(crate) fn remind(&self, problems: Vec<Problem>) {
        let fields = json!({ "node": self.settings.node });
        let reminder = Notification { problems, fields, ..Notification::default() };
        for channel in self.channels.iter().filter(|channel| channel.transport.needs_reminders()) {
            let (transport, reminder) = (channel.transport.clone(), reminder.clone());
            spawn(async move {
                if let Err(why) = transport.send(&reminder, &mut Vec::new()).await {
                    tracing::warn!(way = transport.name(), %why, "cannot renew the alerts that still apply");
                }
            });
        }
    }

    /// Returns whether at least one channel is configured.
    pub fn has_channels(&self) -> bool {
        !self.channels.is_empty()
    }

    /// Returns the number of messages that could not be delivered so far, summed over all channels.
    pub fn lost(&self) -> u64 {
        self.channels.iter().map(|way| way.lost.load(Ordering::Relaxed)).sum()
    }

    /// Queues the notification on every channel, unless it repeats a recent one. Does not block.
    pub(crate) fn send(&self, notification: &Notification) {
        {
            let mut sent = self.sent.locked();
            let now = Instant::now();
            sent.retain(|_, at| now.duration_since(*at) < REPEAT_AFTER);
            if notification.repeats && sent.insert(notification.subject.clone(), now).is_some() {
                return;
            }
        }
        for way in self.channels.iter() {
            self.in_flight.send_modify(|count| *count += 1);
            if way.queue.try_send(notification.clone()).is_err() {
                way.lost.fetch_add(1, Ordering::Relaxed);
                self.in_flight.send_modify(|count| *count -= 1);
            }
        }
    }

    /// Resolves when every queued message has been delivered or given up.
    pub(crate) async fn wait_until_idle(&self) {
        let _ = self.in_flight.subscribe().wait_for(|count| *count == 0).await;
    }

    /// Closes the queues and waits up to `within` for pending deliveries. Returns whether none is left. This
    /// must be the last clone.
    pub(crate) async fn finish(self, within: Duration) -> bool {
        let Some(channels) = Arc::into_inner(self.channels) else { return false };
        let deliveries: Vec<JoinHandle<()>> =
            channels.into_iter().filter_map(|way| way.delivery.locked().take()).collect();
        // Once its queue is dropped, each delivery task exits after its last message.
        let _ = timeout(within, async {
            for delivery in deliveries {
                let _ = delivery.await;
            }
        })
        .await;
        *self.in_flight.borrow() == 0
    }
}

/// Rejoins addresses that were split at a comma inside a quoted name, such as `"Doe, Ana" <ana@site>`.
fn rejoin_addresses(parts: &[String]) -> Vec<String> {
    let mut whole: Vec<String> = Vec::new();
    for part in parts {
        match whole.last_mut().filter(|last| last.matches('"').count() % 2 == 1) {
            Some(open) => *open += &format!(", {part}"),
            None => whole.push(part.clone()),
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
