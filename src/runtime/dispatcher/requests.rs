//! Passes requests to the engine, and remembers where their replies go.

use std::collections::HashMap;

use tokio::sync::oneshot;
use woodward_engine::{Event, Key, Reply, ReqId, Verb};

use super::Dispatcher;
use crate::runtime::branch::Branch;
use crate::runtime::inbox::InstanceAnswer;
use crate::runtime::{InstanceError, Who};
use crate::tree;

/// The requests that wait for the engine's reply, and the replies that wait for the view to be published.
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
    /// The start of an instance, with its key and, once it has started, its path.
    Instance(InstanceAnswer, Option<Key>, Option<String>),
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

    pub(super) fn start_instance(
        &mut self,
        path: Box<str>,
        args: &[(String, String)],
        who: Who,
        answer: InstanceAnswer,
    ) {
        let made = match self.table.template(&path) {
            Some((key, template)) => tree::instantiate(&template, args).map(|plan| (key, plan)),
            None => Err("it has no `template` to create instances from".to_owned()),
        };
        match made {
            Ok((template, plan)) => {
                let key = self.table.add_instance(template, plan, args.to_vec());
                self.requests.requester = Some(who);
                let id = self.requests.register(ReplyChannel::Instance(answer, key, None));
                self.feed_engine(Event::Request { id, path, verb: Verb::StartInstance { key } });
            }
            Err(why) => {
                // The client may have disconnected.
                let _ = answer.send(Err(InstanceError::Arguments { path: path.into(), why }));
            }
        }
    }

    /// Asks the engine to add a child that the embedding program has defined.
    pub(super) fn add_child(
        &mut self,
        above: Box<str>,
        mut branch: Branch,
        who: Who,
        answer: oneshot::Sender<Reply>,
    ) {
        let Some(child) = branch.child.take() else { return };
        if self.engine.find(&format!("{above}/{}", child.id)).is_none() {
            // A child that already exists keeps its own task functions.
            branch.register_tasks(&mut self.tasks);
        }
        let child = self.table.add_branch(&above, child, branch.workers);
        self.requests.requester = Some(who);
        let id = self.requests.register(ReplyChannel::Plain(answer));
        self.feed_engine(Event::Request { id, path: above, verb: Verb::StartChild(Box::new(child)) });
    }
}
