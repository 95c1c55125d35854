//! The dead man's switch: calls a URL at an interval, so that a service such as Healthchecks or
//! Uptime Kuma raises an alarm when woodward or its host has died.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::Settings;
use super::health::Health;
use super::notification::Notification;
use super::transport::Transport;
use super::webhook::Webhook;

const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// A failed call is repeated after this time. Healthchecks drops calls beyond five a minute.
const RETRY_AFTER: Duration = Duration::from_secs(15);

/// The URL of a dead man's switch.
pub struct DeadMan {
    pub(super) transport: Transport,
    pub(super) health: Health,
}

impl DeadMan {
    /// Parses the setting `dead_man_url`. It shares the proxy with the webhook, but not the headers
    /// or the secret.
    pub(crate) fn new(url: &str, proxy: &str) -> Result<DeadMan, String> {
        let settings = Settings { webhook_proxy: proxy.to_owned(), ..Settings::default() };
        let webhook = Webhook::new(url, &settings)
            .map_err(|why| format!("cannot use dead_man_url: {why}"))?;
        Ok(DeadMan { transport: Transport::DeadMan(Arc::new(webhook)), health: Health::default() })
    }

    /// Calls the URL until the task is dropped. It must run on the dispatcher's thread, so that it
    /// hangs with it.
    pub(crate) async fn run(self, every: Duration) {
        let every = every.max(MIN_INTERVAL);
        loop {
            let start = Instant::now();
            let error = self.transport.send(&Notification::default(), &mut Vec::new()).await.err();
            self.health.note(error.as_ref());
            if let Some(why) = &error {
                tracing::warn!(target: "woodward::alert::dead_man", %why, "cannot call dead_man_url");
            }
            let interval = if error.is_some() { every.min(RETRY_AFTER) } else { every };
            sleep_until(start + interval).await;
        }
    }
}
