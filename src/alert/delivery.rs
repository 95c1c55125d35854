//! The task that delivers the queued messages of one channel, and retries those that fail.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::mpsc::Receiver;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::InFlightCount;
use super::health::Health;
use super::notification::Notification;
use super::transport::{DeliveryError, Transport};

/// The number of messages that may be queued per channel.
pub(super) const QUEUE_CAPACITY: usize = 64;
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
/// The longest pause that a receiver can ask for.
pub(super) const MAX_PAUSE: Duration = Duration::from_secs(3600);

/// A message that has not been delivered yet.
struct Pending {
    notification: Notification,
    /// The time of the first delivery attempt.
    first_attempt: Instant,
    /// The recipients that already have the message.
    delivered_to: Vec<String>,
}

/// Delivers notifications in order until the queue is closed. A rejected message does not delay the others.
pub(super) async fn deliver(
    transport: Transport,
    mut notifications: Receiver<Notification>,
    lost: Arc<AtomicU64>,
    underway: InFlightCount,
    health: Health,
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
        let mut paused_until = None;
        for mut message in std::mem::take(&mut waiting) {
            if (is_unreachable || paused_until.is_some()) && !is_last {
                waiting.push(message);
                continue;
            }
            let losses = lost.load(Ordering::Relaxed);
            message.notification.lost = losses - reported_losses;
            let result = transport.send(&message.notification, &mut message.delivered_to).await;
            health.note(result.as_ref().err());
            let error = match result {
                Ok(_) => {
                    reported_losses = losses;
                    underway.send_modify(|count| *count -= 1);
                    continue;
                }
                Err(error) => error,
            };
            match error {
                DeliveryError::Refused(_) => {}
                DeliveryError::Unreachable(_) => is_unreachable = true,
                DeliveryError::Busy(_, pause) => paused_until = Some(Instant::now() + pause.min(MAX_PAUSE)),
            }
            let why = error.to_string();
            let (way, subject) = (transport.name(), &message.notification.subject);
            tracing::warn!(way, subject, why, "cannot deliver a message");
            if is_last {
                continue;
            }
            if message.retry_at().is_none() {
                underway.send_modify(|count| *count -= 1);
                lost.fetch_add(1, Ordering::Relaxed);
                health.count_lost(1);
                tracing::warn!(way, subject, "dropping an alert: the last delivery attempt failed");
            } else {
                waiting.push(message);
            }
        }
        // The message that caused a pause goes last, so that it cannot keep the others waiting.
        if paused_until.is_some() && !waiting.is_empty() {
            waiting.rotate_left(1);
        }
        let Some(due) = waiting.iter().filter_map(Pending::retry_at).min().or(paused_until) else { continue };
        let soon = Instant::now() + MAX_DELAY_WITH_BACKLOG;
        loop {
            let until = if waiting.len() > 1 { due.min(soon) } else { due };
            let until = until.max(paused_until.unwrap_or(until));
            if waiting.len() >= QUEUE_CAPACITY {
                sleep_until(until).await;
                break;
            }
            match timeout_at(until, notifications.recv()).await {
                Ok(Some(another)) => waiting.push(Pending::new(another)),
                // The sender is gone, so make only one more attempt.
                Ok(None) => {
                    is_last = true;
                    sleep(RETRY_AT[0]).await;
                    if let Some(paused_until) = paused_until {
                        sleep_until(paused_until).await;
                    }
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use tokio::sync::mpsc::{Sender, channel};
    use tokio::sync::watch;
    use tokio::task::JoinHandle;
    use tokio::time::timeout;

    use super::super::transport::DELIVERY_TIMEOUT;
    use super::super::{Settings, Webhook};
    use super::*;

    fn webhook(url: &str) -> Transport {
        Transport::Webhook(Arc::new(Webhook::new(url, &Settings::default()).expect("a valid URL")))
    }

    /// Starts delivering one message to an unreachable server. Returns the delivery task, its queue, the loss
    /// counter, and the server's socket, which stays bound so that no other test gets the port.
    async fn deliver_to_unreachable_server()
    -> (JoinHandle<()>, Sender<Notification>, Arc<AtomicU64>, tokio::net::TcpSocket) {
        let silent = tokio::net::TcpSocket::new_v4().expect("a socket");
        silent.bind("127.0.0.1:0".parse().expect("an address")).expect("a port");
        let url = format!("http://{}/hook", silent.local_addr().expect("its own"));
        let (queue, notifications) = channel(QUEUE_CAPACITY);
        let lost = Arc::<AtomicU64>::default();
        let delivery = tokio::spawn(deliver(
            webhook(&url),
            notifications,
            lost.clone(),
            Arc::new(watch::Sender::new(QUEUE_CAPACITY)),
            Health::default(),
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
        (webhook(&url), taken)
    }

    fn with_subject(subject: &str) -> Notification {
        Notification { subject: subject.to_owned(), fields: json!({}), ..Notification::default() }
    }

    #[tokio::test]
    async fn a_rejected_message_does_not_delay_others() {
        let (webhook, taken) = webhook_rejecting_bad("500 Internal Server Error");
        let (queue, notifications) = channel(QUEUE_CAPACITY);
        let underway = Arc::new(watch::Sender::new(3));
        let delivery = tokio::spawn(deliver(
            webhook,
            notifications,
            Arc::default(),
            underway.clone(),
            Health::default(),
        ));
        for subject in ["bad", "good", "better"] {
            queue.send(with_subject(subject)).await.expect("it is taken");
        }
        underway.subscribe().wait_for(|count| *count == 1).await.expect("it goes on");
        let taken: Vec<String> = taken.try_iter().collect();
        assert!(taken.len() == 2 && taken[0].contains("good") && taken[1].contains("better"), "{taken:?}");
        delivery.abort();
    }

    #[tokio::test]
    async fn no_message_is_sent_during_the_pause_that_a_receiver_asks_for() {
        let (webhook, _taken) = webhook_rejecting_bad("429 Too Many Requests\r\nretry-after: 3");
        let (queue, notifications) = channel(QUEUE_CAPACITY);
        let underway = Arc::new(watch::Sender::new(2));
        for subject in ["bad", "good"] {
            queue.send(with_subject(subject)).await.expect("it is taken");
        }
        let start = Instant::now();
        let delivery = tokio::spawn(deliver(
            webhook,
            notifications,
            Arc::default(),
            underway.clone(),
            Health::default(),
        ));
        underway.subscribe().wait_for(|count| *count == 1).await.expect("it goes on");
        assert!(start.elapsed() >= Duration::from_secs(3));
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
}
