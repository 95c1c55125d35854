//! Whether the last delivery through a channel has worked, for `status` and the metrics.

use std::fmt::Display;
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use woodward_host::os::clock;
use woodward_model::util::sync::Locked;

/// The state of one channel, as `GET /v1/alerts` reports it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ChannelStatus {
    /// The setting that configures the channel.
    pub channel: String,
    /// Since when deliveries fail, in milliseconds since 1970.
    pub(crate) failing_since: Option<u64>,
    /// Why the last delivery failed.
    pub error: Option<String>,
    /// The number of alerts that did not arrive while they applied.
    pub(crate) lost: u64,
}

impl ChannelStatus {
    /// Returns a warning for operators if the channel is failing.
    pub fn warning(&self) -> Option<String> {
        let error = self.error.as_ref()?;
        Some(match self.channel.as_str() {
            "settings" => error.clone(),
            "dead_man_url" => format!("cannot call dead_man_url: {error}"),
            name => {
                format!(
                    "alerts cannot be delivered through {name}: {error}; to retry: woodward test-alert"
                )
            }
        })
    }
}

/// The state of one channel, shared by everything that sends through it.
#[derive(Clone, Debug, Default)]
pub(super) struct Health(Arc<Mutex<ChannelStatus>>);

impl Health {
    /// Notes the result of an attempt.
    pub(super) fn note(&self, error: Option<&impl Display>) {
        let mut status = self.0.locked();
        status.error = error.map(ToString::to_string);
        if error.is_some() {
            status.failing_since.get_or_insert_with(clock::wall);
        } else {
            status.failing_since = None;
        }
    }

    pub(super) fn count_lost(&self, count: u64) {
        self.0.locked().lost += count;
    }

    pub(super) fn status(&self, channel: &str) -> ChannelStatus {
        ChannelStatus { channel: channel.to_owned(), ..self.0.locked().clone() }
    }
}
