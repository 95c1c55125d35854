//! Asks the engine which children a request affects, and what a request or a crash would lead to.

use std::time::Duration;

use tokio::sync::oneshot;
use woodward_engine::effect::ErrorKind;
use woodward_engine::{Engine, PathId, Time, Verb};
use woodward_host::os::clock;

use super::inbox::Input;
use crate::Handle;

/// A query does without its forecast after this time, so that it is answered even if the dispatcher
/// hangs.
const FORECAST_TIMEOUT: Duration = Duration::from_secs(2);

/// A [`woodward_engine::Impact`] that stays valid outside the dispatcher's turn.
#[derive(Clone, Debug, Default)]
pub struct Impact {
    pub starts: Vec<String>,
    pub stops: Vec<String>,
    pub stays_up: Vec<String>,
    pub stays_down: Vec<String>,
    /// Why the engine would refuse the request, so that none of this happens.
    pub refusal: Option<ErrorKind>,
}

impl Impact {
    pub(crate) fn of(engine: &Engine, path: &str, verb: &Verb) -> Impact {
        let Some(id) = engine.find(path) else { return Impact::default() };
        let impact = engine.impact(id, verb);
        let refusal = if let Verb::Restart { only } = verb {
            engine.refusal_of_restart(id, *only)
        } else {
            None
        };
        let spell = |ids: Vec<PathId>| ids.into_iter().map(|id| engine.path(id)).collect();

        Impact {
            starts: spell(impact.starts),
            stops: spell(impact.stops),
            stays_up: spell(impact.stays_up),
            stays_down: spell(impact.stays_down),
            refusal,
        }
    }
}

impl Handle {
    /// Calls `play` with a copy of the engine, the time and the ID of `path`. The dispatcher only
    /// makes the copy, so a long forecast delays no restart.
    pub async fn forecast<T: Send + 'static>(
        &self,
        path: &str,
        play: impl FnOnce(&Engine, Time, PathId) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        let forecast = async {
            let (answer, copied) = oneshot::channel();
            self.inbox.post(Input::CopyEngine(answer));
            let engine = copied.await.ok()?;
            let id = engine.find(path)?;

            // Tokio's pool would panic on a host that has run out of threads, where `why` is needed
            // most.
            let (answer, played) = oneshot::channel();
            let work: Box<dyn FnOnce() + Send> = Box::new(move || {
                let _ = answer.send(play(&engine, clock::now(), id));
            });
            std::thread::Builder::new().name("forecast".to_owned()).spawn(work).ok()?;
            played.await.ok()?
        };

        tokio::time::timeout(FORECAST_TIMEOUT, forecast).await.ok()?
    }

    /// Returns what `verb` would do now to the siblings and the children of `path`.
    pub async fn impact(&self, path: &str, verb: Verb) -> Impact {
        let (answer, answered) = oneshot::channel();
        self.inbox.post(Input::Impact { path: path.into(), verb, answer });

        // A dispatcher that has exited carries out no request.
        answered.await.unwrap_or_default()
    }
}
