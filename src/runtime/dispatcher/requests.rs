//! Passes requests to the engine, and remembers where their replies go.

use std::collections::HashMap;

use tokio::sync::oneshot;
use woodward_engine::{Event, Reply, ReqId, Verb};

use super::Dispatcher;
use crate::{InstanceError, Who};

/// The requests that wait for the engine's reply, and the replies that wait for the view to be
/// published.
#[derive(Default)]
pub(super) struct Requests {
    last_id: u64,
    pub(super) waiting: HashMap<ReqId, ReplyChannel>,
    pub(super) answered: Vec<(ReplyChannel, Reply)>,
    /// The user whose request is being carried out.
    pub(super) requester: Option<Who>,
}

/// Where the reply to a request is sent.
pub(super) enum ReplyChannel {
    Plain(oneshot::Sender<Reply>),
    Addition(oneshot::Sender<Result<Reply, InstanceError>>),
}

impl Requests {
    fn next_id(&mut self) -> ReqId {
        self.last_id += 1;
        ReqId(self.last_id)
    }

    /// Allocates a request ID and remembers where its reply goes.
    pub(super) fn register(&mut self, answer: ReplyChannel) -> ReqId {
        let id = self.next_id();
        self.waiting.insert(id, answer);
        id
    }
}

impl Dispatcher {
    /// Sends the engine a request of the dispatcher's own, and ignores the reply.
    pub(super) fn request(&mut self, path: &str, verb: Verb) {
        let id = self.requests.next_id();
        self.feed_engine(Event::Request { id, path: path.into(), verb });
    }
}
