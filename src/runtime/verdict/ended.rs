//! The verdict on the start of a dynamic child that has ended, and may have left no record to
//! judge.

use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use woodward_host::record::format::span;

use super::Goal;
use crate::Handle;
use crate::embedding::dynamic::{AddedChild, FinalRun, RunResult};

/// A dynamic child that ended before it had been ready for long enough.
#[derive(Debug)]
pub struct EndedEarly {
    pub run: FinalRun,
    required: Duration,
}

impl Goal {
    /// Returns the verdict on the start of the child at `path`, which has ended with this run.
    pub fn judge_end(&self, path: &str, run: FinalRun) -> Result<(), Box<EndedEarly>> {
        let required = self.uptimes.required_at(path, false);
        if run.result == RunResult::Completed || run.uptime >= Some(required) {
            return Ok(());
        }
        Err(Box::new(EndedEarly { run, required }))
    }
}

impl Display for EndedEarly {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match (&self.run.result, self.run.uptime) {
            (RunResult::Failed(cause), None) => write!(f, "{cause}"),
            (RunResult::Failed(cause), Some(_)) => {
                write!(f, "it did not stay up for {} ({cause})", span(self.required))
            }
            _ => f.write_str("it was stopped during its start"),
        }
    }
}

impl Handle {
    /// Returns the final run of the dynamic child at `path` if it has ended. That run overrides a
    /// verdict on the records.
    pub async fn final_run(&self, child: &AddedChild, path: &str) -> Option<FinalRun> {
        // The row of a removed child disappears just before its result is sent.
        let has_ended = child.has_ended() || self.states().row(path).is_none();
        if has_ended { child.end().await } else { None }
    }
}
