//! Delivers the steps of a command to whatever has requested it.

use bytes::Bytes;
use tokio::sync::mpsc::Sender;

use crate::control::api::Step;
use crate::control::follow::json_line;

/// The receiver of a command's steps.
#[derive(Clone)]
pub(super) enum Listener {
    /// A client, which gets a line of JSON for each step.
    Client(Sender<Bytes>),
    /// Another part of the daemon.
    Daemon(Sender<Step>),
}

impl Listener {
    /// Sends a step. A listener that has left is not an error.
    pub(super) async fn send(&self, step: Step) {
        match self {
            Listener::Client(lines) => {
                let _ = lines.send(json_line(&step)).await;
            }
            Listener::Daemon(steps) => {
                let _ = steps.send(step).await;
            }
        }
    }

    /// Returns when the listener has left.
    pub(super) async fn closed(&self) {
        match self {
            Listener::Client(lines) => lines.closed().await,
            Listener::Daemon(steps) => steps.closed().await,
        }
    }
}
