//! Exchanges the environment with releases up to 0.7, which keep all of it in `applied.json`.

use std::io;

use super::{Applied, RunEnvironment};
use crate::runtime::Handle;
use crate::tree::{self, Options};

impl Applied {
    /// Stops storing the variables that no tree refers to, after such a release has stored them.
    pub(super) fn narrow_environment(&mut self) {
        let options = self.options_as_seen();
        for source in &self.sources {
            drop(tree::load(
                &source.file,
                &Options { vars: source.vars.clone(), ..options.clone() },
            ));
        }
        self.environment = RunEnvironment::new(options.environment, &options.files.variables());
    }
}

impl Handle {
    /// Stores the whole environment, because such a release is about to take over.
    pub(crate) fn store_whole_environment(&self) -> io::Result<()> {
        let current = self.applied.load();
        // The file may have later notes about outdated generations.
        let Some(kept) = current.run.as_deref().and_then(Applied::kept) else { return Ok(()) };
        Applied { environment: current.environment.stored_whole(), ..kept }.keep()
    }
}
