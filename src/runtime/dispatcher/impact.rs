//! The engine's answer to the question which children a request affects, with their full paths.

use tokio::sync::oneshot;
use woodward_engine::effect::ErrorKind;
use woodward_engine::{Engine, PathId, Verb};

use super::inbox::Input;
use crate::runtime::Handle;

/// A [`woodward_engine::Impact`] that stays valid outside the dispatcher's turn.
#[derive(Clone, Debug, Default)]
pub(crate) struct Impact {
    pub starts: Vec<String>,
    pub stops: Vec<String>,
    pub stays_up: Vec<String>,
    pub stays_down: Vec<String>,
    /// Why the engine would refuse the request, so that none of this happens.
    pub refusal: Option<ErrorKind>,
}

impl Impact {
    pub(in crate::runtime) fn of(engine: &Engine, path: &str, verb: &Verb) -> Impact {
        let Some(id) = engine.find(path) else { return Impact::default() };
        let impact = engine.impact(id, verb);
        let refusal =
            if let Verb::Restart { only } = verb { engine.refusal_of_restart(id, *only) } else { None };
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
    /// Returns what `verb` would do now to the siblings and the children of `path`.
    pub(crate) async fn impact(&self, path: &str, verb: Verb) -> Impact {
        let (answer, answered) = oneshot::channel();
        self.inbox.post(Input::Impact { path: path.into(), verb, answer });

        // A dispatcher that has exited carries out no request.
        answered.await.unwrap_or_default()
    }
}
