//! Looks for the image of a container on behalf of an apply, and pulls it.
//!
//! The service's own wrapper does that (`commands/container/prefetch.rs`), with the service's
//! variables, so it uses the runtime, the options and the logins that the start will use.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use woodward_host::os::{ExitStatus, Os, Program};
use woodward_model::plan::WorkerPlan;
use woodward_model::plan::container::{
    self, IMAGE_NEEDS_PULL, IMAGE_UNAVAILABLE, Root, is_engines,
};
use woodward_model::util::secrets::collection::hide_output;
use woodward_model::util::task::spawn;

use crate::command;

/// How long the runtime may take to say whether it has an image.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a pull may hold up a change.
const PULL_TIMEOUT: Duration = Duration::from_secs(3600);

/// The image of a service.
pub(super) struct Image {
    pub name: String,
    /// Services with the same key get the same image in the same way.
    pub key: Vec<String>,
    service: String,
    wrapper: Program,
}

/// What the start of a container would find.
#[derive(Clone)]
pub(super) enum Availability {
    Usable,
    NeedsPull,
    /// The start would fail for this reason.
    Unavailable(String),
}

impl Image {
    /// Returns the image that a service starts from, if it has one. `wrapper` is the program of its
    /// start.
    pub(super) fn of(worker: &WorkerPlan, wrapper: &Program) -> Option<Image> {
        let container = worker.container.as_ref()?;
        let Root::Image(name) = &container.root else { return None };

        let mut key = vec![container.engine.name().to_owned(), name.clone()];
        key.extend(container.options.iter().cloned());
        let variables = wrapper.environment.iter().filter(|(name, _)| is_engines(name));
        key.extend(variables.map(|(name, value)| format!("{name}={value}")));

        Some(Image {
            name: name.clone(),
            key,
            service: worker.path.clone(),
            wrapper: wrapper.clone(),
        })
    }

    /// Looks for the image without pulling it.
    pub(super) async fn find(&self, os: &Os) -> Availability {
        self.run_wrapper(os, false, QUERY_TIMEOUT).await
    }

    /// Pulls the image. The pull goes on if this future is dropped.
    pub(super) async fn pull(&self, os: &Os) -> Availability {
        self.run_wrapper(os, true, PULL_TIMEOUT).await
    }

    async fn run_wrapper(&self, os: &Os, pulls: bool, within: Duration) -> Availability {
        // Dry runs do not take turns, so each command needs a name of its own.
        static LAST: AtomicU64 = AtomicU64::new(0);
        let name = format!("+image{}", LAST.fetch_add(1, Ordering::Relaxed));
        let command = container::image_command(&self.wrapper.command, pulls);
        let program = Program {
            environment: self.wrapper.environment.clone(),
            ..Program::plain(&name, command)
        };

        let (os, variables) = (os.clone(), vec![("WOODWARD_PATH", self.service.clone())]);
        let run = spawn(async move {
            command::run_program(&os, program, variables, Vec::new(), within).await
        });
        let completed = match run.await.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(completed) => completed,
            Err(why) => return Availability::Unavailable(why),
        };

        match completed.status {
            ExitStatus::Code(code) if code == i32::from(IMAGE_NEEDS_PULL) => {
                Availability::NeedsPull
            }
            ExitStatus::Code(code) if code == i32::from(IMAGE_UNAVAILABLE) => {
                let line = completed.output.lines().next_back().unwrap_or_default();
                Availability::Unavailable(
                    hide_output(line).chars().filter(|c| !c.is_control()).collect(),
                )
            }
            // The wrapper is the keeper's program, which may be too old to know the option. Only
            // the start can tell then.
            _ => Availability::Usable,
        }
    }
}
