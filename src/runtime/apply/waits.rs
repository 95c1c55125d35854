//! What the running services would wait for in an apply. A dry run reports this in its
//! [`Forecast`](super::Forecast), and it is no part of the digest.

use serde::{Deserialize, Serialize};
use woodward_engine::ApplyWaits;

/// The waits of one service, or of a supervisor that restarts as a whole.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Waits {
    pub path: String,
    /// The starts that it waits for while it keeps running.
    while_running: Awaited,
    /// The starts that it waits for while it is down.
    while_down: Awaited,
    /// The further stops that it waits for while it is down.
    for_stops: Awaited,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Awaited {
    paths: Vec<String>,
    has_more: bool,
}

impl From<ApplyWaits> for Waits {
    fn from(waits: ApplyWaits) -> Waits {
        let convert =
            |it: woodward_engine::Awaited| Awaited { paths: it.paths, has_more: it.has_more };
        Waits {
            path: waits.path,
            while_running: convert(waits.while_running),
            while_down: convert(waits.while_down),
            for_stops: convert(waits.stops),
        }
    }
}

impl Waits {
    /// Returns a clause for each kind of wait, such as `is down while it waits for shop/migrate`.
    pub fn describe(&self) -> Vec<String> {
        let kinds = [
            ("keeps running while it waits for", &self.while_running),
            ("is down while it waits for the stop of", &self.for_stops),
            ("is down while it waits for", &self.while_down),
        ];

        let mut clauses = Vec::new();
        for (start, awaited) in kinds {
            if !awaited.paths.is_empty() {
                let more = if awaited.has_more { " and others" } else { "" };
                clauses.push(format!("{start} {}{more}", awaited.paths.join(", ")));
            }
        }
        clauses
    }
}
