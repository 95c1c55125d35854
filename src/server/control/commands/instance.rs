//! Starts an instance of a template, and judges it like any other start.

use woodward_host::os::clock;
use woodward_model::util::task::spawn;
use woodward_runtime::embedding::dynamic::NewChild;
use woodward_runtime::verdict::{Goal, Judge, Phase, Proof};
use woodward_runtime::{Handle, Who};

use super::outcome::{Concern, Follower, SeenEvents};
use super::{CommandError, CommandTask};
use crate::control::api::Command;

impl CommandTask {
    pub(super) async fn start_instance(
        &self,
        runtime: &Handle,
        arguments: Vec<(String, String)>,
        who: Who,
    ) {
        let began = clock::now();
        let facts = self.daemon.follow_facts();
        let (instance, reply) = runtime.add_child(&self.path, NewChild::Instance(arguments), who);
        let request = spawn(async move { reply.await.map_err(CommandError::Instance) });

        // Other clients start instances too, so only the events of this one are followed.
        let accepted = instance.path().await;
        let path = accepted.clone().unwrap_or_else(|| self.path.clone());
        let task = CommandTask {
            daemon: self.daemon.clone(),
            path,
            sender: self.sender.clone(),
            cut: None,
        };
        let follower = Follower {
            task: &task,
            verb: Command::Start,
            facts,
            concerned: Concern { paths: accepted.iter().cloned().collect(), ..Concern::default() },
            starts_instance: false,
            seen: SeenEvents::default(),
        };

        let outcome = match accepted {
            Some(path) => {
                let uptimes = runtime.uptimes(Proof::TrialUnlessOtp, &path);
                let goal = Goal { uptimes, began, ..Goal::start(&path, &[]) };
                follower
                    .until_instance_is_up(request, Judge::new(goal, Phase::Requested), &instance)
                    .await
            }
            None => follower.until_reply(request).await,
        };
        if let Some(outcome) = outcome {
            self.send(&outcome).await;
        }
    }
}
