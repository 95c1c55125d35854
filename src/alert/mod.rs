//! Sends alerts to operators: by email (`sendmail -t` or SMTP) and by webhook (JSON).
//!
//! Sending never blocks. [`Alerter::send`] puts a message into one short queue per channel, and each channel
//! delivers and retries on its own. Messages that do not fit or cannot be delivered are counted, and the next
//! delivered message reports that count.
//!
//! * [`host`] decides which events on a single host cause an alert. Alerts about a cluster are in
//!   `cluster::mail`.
//! * `notification` formats a message.
//! * `smtp` and `webhook` are the two transports that use the network.

mod address;
pub mod host;
pub(crate) mod notification;
#[cfg(feature = "smtp")]
mod smtp;
mod webhook;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::os::{ExitStatus, Os};
use crate::runtime::command;
use crate::sync::Locked;
use notification::Notification;
use webhook::Webhook;

/// The number of messages that may be queued per channel.
const QUEUE_CAPACITY: usize = 64;
/// A delivery attempt fails if it takes longer than this.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The ages at which an undelivered message is retried. It is dropped after the last retry. The schedule
/// covers the time that a mail server needs to reboot, or an operator to notice the outage.
const RETRY_AT: [Duration; 6] = [
    Duration::from_secs(2),
    Duration::from_secs(17),
    Duration::from_secs(77),
    Duration::from_secs(377),
    Duration::from_secs(1277),
    Duration::from_secs(3977),
];
/// The longest retry delay while several messages are pending, because what blocks one message may not affect
/// the others.
const MAX_DELAY_WITH_BACKLOG: Duration = Duration::from_secs(60);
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

/// The mechanism that delivers a notification.
#[derive(Clone)]
enum Transport {
    Sendmail(Os, Arc<Settings>),
    #[cfg(feature = "smtp")]
    Smtp(smtp::Server, Arc<Settings>),
    Webhook(Webhook),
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
            crate::secrets::hide(&[], url)
        );
        Some(format!("cannot use smtp: {why}"))
    }

    /// Returns why the webhook cannot be used, if so.
    pub(crate) fn webhook_error(&self) -> Option<String> {
        Webhook::new(self.webhook.as_ref()?).err().map(|why| format!("cannot use webhook: {why}"))
    }
}

impl Alerter {
    /// Sets up the channels, or returns why a setting is invalid. Must be called within a tokio runtime.
    pub fn start(settings: Settings, os: Os) -> Result<Alerter, String> {
        if let Some(why) = settings.mail_error().or_else(|| settings.webhook_error()) {
            return Err(why);
        }
        let me = Arc::new(Settings { to: rejoin_addresses(&settings.to), ..settings });
        let mut transports = Vec::new();
        match &me.smtp {
            _ if me.to.is_empty() => {}
            #[cfg(feature = "smtp")]
            Some(url) => transports.push(Transport::Smtp(smtp::Server::new(url, &me)?, me.clone())),
            _ if me.sendmail.is_empty() => {}
            _ => transports.push(Transport::Sendmail(os, me.clone())),
        }
        if let Some(url) = &me.webhook {
            transports.push(Transport::Webhook(Webhook::new(url)?));
        }
        let in_flight = InFlightCount::default();
        let channels = transports.into_iter().map(|transport| {
            let (queue, notifications) = channel(QUEUE_CAPACITY);
            let lost = Arc::new(AtomicU64::new(0));
            let delivery =
                tokio::spawn(deliver(transport.clone(), notifications, lost.clone(), in_flight.clone()));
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

/// A message that has not been delivered yet.
struct Pending {
    notification: Notification,
    /// The time of the first delivery attempt.
    first_attempt: Instant,
    /// The recipients that already have the message.
    delivered_to: Vec<String>,
}

/// Why a message was not delivered.
enum DeliveryError {
    /// The server cannot be reached, so other messages would fail too.
    Unreachable(String),
    /// The server rejected this message, permanently or temporarily.
    Refused(String),
}

/// Delivers notifications in order until the queue is closed. A rejected message does not delay the others.
async fn deliver(
    transport: Transport,
    mut notifications: Receiver<Notification>,
    lost: Arc<AtomicU64>,
    underway: InFlightCount,
) {
    let mut reported_losses = 0;
    let mut waiting: Vec<Pending> = Vec::new();
    let mut is_last = false;
    loop {
        if waiting.is_empty() {
            let Some(notification) = notifications.recv().await else { return };
            waiting.push(Pending::new(notification));
        }
        while waiting.len() < QUEUE_CAPACITY
            && let Ok(notification) = notifications.try_recv()
        {
            waiting.push(Pending::new(notification));
        }
        let mut is_unreachable = false;
        for mut message in std::mem::take(&mut waiting) {
            if is_unreachable && !is_last {
                waiting.push(message);
                continue;
            }
            let losses = lost.load(Ordering::Relaxed);
            message.notification.lost = losses - reported_losses;
            let tried =
                timeout(DELIVERY_TIMEOUT, transport.send(&message.notification, &mut message.delivered_to));
            let why = match tried.await {
                Ok(Ok(())) => {
                    reported_losses = losses;
                    underway.send_modify(|count| *count -= 1);
                    continue;
                }
                Ok(Err(DeliveryError::Refused(why))) => why,
                Ok(Err(DeliveryError::Unreachable(why))) => {
                    is_unreachable = true;
                    why
                }
                Err(_) => {
                    is_unreachable = true;
                    "timed out".to_owned()
                }
            };
            let (way, subject) = (transport.name(), &message.notification.subject);
            tracing::warn!(way, subject, why, "cannot deliver a message");
            // A message that fails during shutdown stays in flight, so that the next daemon sends it again.
            if is_last {
                continue;
            }
            if message.retry_at().is_none() {
                underway.send_modify(|count| *count -= 1);
                lost.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(way, subject, "dropping an alert: the last delivery attempt failed");
            } else {
                waiting.push(message);
            }
        }
        let Some(due) = waiting.iter().filter_map(Pending::retry_at).min() else { continue };
        let soon = Instant::now() + MAX_DELAY_WITH_BACKLOG;
        loop {
            let until = if waiting.len() > 1 { due.min(soon) } else { due };
            if waiting.len() >= QUEUE_CAPACITY {
                sleep_until(until).await;
                break;
            }
            match timeout_at(until, notifications.recv()).await {
                Ok(Some(another)) => waiting.push(Pending::new(another)),
                // The daemon is shutting down and waits for this task, so make only one more attempt.
                Ok(None) => {
                    is_last = true;
                    sleep(RETRY_AT[0]).await;
                    break;
                }
                Err(_) => break,
            }
        }
    }
}

impl Pending {
    fn new(notification: Notification) -> Pending {
        Pending { notification, first_attempt: Instant::now(), delivered_to: Vec::new() }
    }

    /// Returns the time of the next retry, or `None` if no retries are left.
    fn retry_at(&self) -> Option<Instant> {
        let age = self.first_attempt.elapsed();
        RETRY_AT.iter().find(|at| **at > age).map(|at| self.first_attempt + *at)
    }
}

impl std::fmt::Debug for Transport {
    /// Leaves out the addresses, which may contain passwords.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

impl Transport {
    /// Reads the files that a delivery needs, so it may block.
    fn check_files(&self) -> Result<(), String> {
        match self {
            Transport::Sendmail(_, me) => {
                match me.sendmail.first().filter(|program| program.starts_with('/')) {
                    Some(program) if !std::path::Path::new(program).exists() => {
                        Err(format!("{program} does not exist; install a mail program or set smtp"))
                    }
                    _ => Ok(()),
                }
            }
            #[cfg(feature = "smtp")]
            Transport::Smtp(server, _) => server.transport().map(drop),
            Transport::Webhook(webhook) => webhook.tls().map(drop),
        }
    }

    fn name(&self) -> &'static str {
        match self {
            Transport::Sendmail(..) => "sendmail",
            #[cfg(feature = "smtp")]
            Transport::Smtp(..) => "smtp",
            Transport::Webhook(..) => "webhook",
        }
    }

    /// Makes one delivery attempt. `reached` collects the recipients that a retry can skip.
    #[cfg_attr(
        not(feature = "smtp"),
        allow(unused_variables, reason = "only SMTP delivers to each recipient separately")
    )]
    async fn send(
        &self,
        notification: &Notification,
        reached: &mut Vec<String>,
    ) -> Result<(), DeliveryError> {
        match self {
            Transport::Sendmail(os, me) => {
                let mut command = me.sendmail.clone();
                command.extend(["-t".to_owned(), "-i".to_owned()]);
                let text = notification.to_email(&me.to, me.from.as_deref());
                let ended = command::run(os, "+mail", &command, text.as_bytes(), DELIVERY_TIMEOUT).await;
                let ended = ended.map_err(DeliveryError::Unreachable)?;
                if ended.status == ExitStatus::Code(0) {
                    Ok(())
                } else {
                    Err(DeliveryError::Refused(ended.describe()))
                }
            }
            #[cfg(feature = "smtp")]
            Transport::Smtp(server, me) => smtp::send(server, me, notification, reached).await,
            Transport::Webhook(webhook) => webhook.post(notification).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Starts delivering one message to an unreachable server. Returns the delivery task, its queue, the loss
    /// counter, and the server's socket, which stays bound so that no other test gets the port.
    async fn deliver_to_unreachable_server()
    -> (JoinHandle<()>, Sender<Notification>, Arc<AtomicU64>, tokio::net::TcpSocket) {
        let silent = tokio::net::TcpSocket::new_v4().expect("a socket");
        silent.bind("127.0.0.1:0".parse().expect("an address")).expect("a port");
        let url = format!("http://{}/hook", silent.local_addr().expect("its own"));
        let webhook = Transport::Webhook(Webhook::new(&url).expect("a valid URL"));
        let (queue, notifications) = channel(QUEUE_CAPACITY);
        let lost = Arc::<AtomicU64>::default();
        let delivery = tokio::spawn(deliver(
            webhook,
            notifications,
            lost.clone(),
            Arc::new(watch::Sender::new(QUEUE_CAPACITY)),
        ));
        queue.send(Notification::default()).await.expect("it is taken");
        (delivery, queue, lost, silent)
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_is_still_retried_after_a_fifteen_minute_outage() {
        let (_delivery, _queue, lost, _port) = deliver_to_unreachable_server().await;
        sleep(Duration::from_secs(15 * 60)).await;
        assert_eq!(lost.load(Ordering::Relaxed), 0);
        sleep(Duration::from_secs(2 * 3600)).await;
        assert_eq!(lost.load(Ordering::Relaxed), 1, "it is given up some time");
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_is_still_retried_when_another_is_queued_behind_it() {
        let (_delivery, queue, lost, _port) = deliver_to_unreachable_server().await;
        sleep(Duration::from_secs(10 * 60)).await;
        queue.send(Notification::default()).await.expect("it is taken");
        sleep(Duration::from_secs(30 * 60)).await;
        assert_eq!(lost.load(Ordering::Relaxed), 0);
        sleep(Duration::from_secs(2 * 3600)).await;
        assert_eq!(lost.load(Ordering::Relaxed), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn shutdown_does_not_wait_for_an_unreachable_server() {
        let (delivery, queue, _, _port) = deliver_to_unreachable_server().await;
        sleep(Duration::from_secs(10 * 60)).await;
        drop(queue);
        // This timeout is longer than one attempt may take, but shorter than the current retry delay.
        assert!(timeout(2 * DELIVERY_TIMEOUT, delivery).await.is_ok(), "it has given up");
    }

    /// Starts a webhook server that responds with `answer` to any message containing `bad`, and forwards the
    /// messages that it accepts.
    fn webhook_rejecting_bad(answer: &'static str) -> (Transport, std::sync::mpsc::Receiver<String>) {
        use std::io::{BufRead, BufReader, Read, Write};

        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}/hook", listener.local_addr().expect("its own"));
        let (sender, taken) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut reader = BufReader::new(stream.try_clone().expect("a copy"));
                let (mut length, mut line) = (0, String::new());
                while reader.read_line(&mut line).is_ok_and(|count| count > 2) {
                    let line = std::mem::take(&mut line).to_lowercase();
                    length = line
                        .strip_prefix("content-length:")
                        .map_or(length, |n| n.trim().parse().expect("a number"));
                }
                let mut body = vec![0; length];
                reader.read_exact(&mut body).expect("the body comes");
                let body = String::from_utf8(body).expect("it is JSON");
                let status = if body.contains("bad") { answer } else { "200 OK" };
                // The test may have ended.
                if status == "200 OK" {
                    let _ = sender.send(body);
                }
                let _ = write!(stream, "HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
            }
        });
        (Transport::Webhook(Webhook::new(&url).expect("a valid URL")), taken)
    }

    fn with_subject(subject: &str) -> Notification {
        Notification { subject: subject.to_owned(), fields: json!({}), ..Notification::default() }
    }

    #[tokio::test]
    async fn a_rejected_message_does_not_delay_others() {
        let (webhook, taken) = webhook_rejecting_bad("500 Internal Server Error");
        let (queue, notifications) = channel(QUEUE_CAPACITY);
        let underway = Arc::new(watch::Sender::new(3));
        let delivery = tokio::spawn(deliver(webhook, notifications, Arc::default(), underway.clone()));
        for subject in ["bad", "good", "better"] {
            queue.send(with_subject(subject)).await.expect("it is taken");
        }
        underway.subscribe().wait_for(|count| *count == 1).await.expect("it goes on");
        let taken: Vec<String> = taken.try_iter().collect();
        assert!(taken.len() == 2 && taken[0].contains("good") && taken[1].contains("better"), "{taken:?}");
        delivery.abort();
    }

    #[tokio::test]
    async fn a_webhook_redirect_is_reported_with_the_new_url() {
        let (webhook, _taken) =
            webhook_rejecting_bad("308 Permanent Redirect\r\nlocation: https://chat.test/hook");
        let carried = webhook.send(&with_subject("bad"), &mut Vec::new()).await;
        let Err(DeliveryError::Refused(why)) = carried else { panic!("it is not delivered") };
        assert!(why.contains("308") && why.contains("set webhook to \"https://chat.test/hook\""), "{why}");
    }

    #[test]
    fn a_quoted_name_may_contain_a_comma() {
        let parts = ["a@site", "\"Doe", "Ana\" <ana@site>", "b@site"].map(str::to_owned);
        assert_eq!(rejoin_addresses(&parts), ["a@site", "\"Doe, Ana\" <ana@site>", "b@site"]);
    }
}
