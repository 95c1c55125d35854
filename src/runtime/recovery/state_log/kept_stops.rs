//! The stops of operators that outlast a run which has given up.
//!
//! systemd starts such a run again at once, and must not start a database that was stopped for a
//! restore. The file has the header of the state log, so a reboot or a restart of the container
//! ends these stops too.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use woodward_host::record::Who;
use woodward_model::util::{atomic_file, input};

use super::{LogOwner, StateLog};

/// The stopped paths, each with its operator if that is known.
pub(crate) type KeptStops = BTreeMap<String, Option<Who>>;

#[derive(Serialize, Deserialize)]
struct Contents {
    owner: LogOwner,
    stops: KeptStops,
}

impl StateLog {
    fn file_of_stops(&self) -> Option<PathBuf> {
        Some(self.path.as_ref()?.with_file_name("stops.json"))
    }

    /// Leaves `stops` for the next run.
    pub(crate) fn keep_stops(&self, stops: KeptStops) -> io::Result<()> {
        let Some(file) = self.file_of_stops() else { return Ok(()) };
        if stops.is_empty() {
            return atomic_file::remove_unsynced(&file);
        }

        let json = serde_json::to_vec(&Contents { owner: self.owner.clone(), stops })?;
        atomic_file::replace_unsynced(&file, json, atomic_file::PRIVATE)
    }

    /// Returns the stops that the previous run of this boot has left.
    pub(crate) fn kept_stops(&self) -> KeptStops {
        let json = self.file_of_stops().and_then(|file| input::read(&file).ok());
        match json.and_then(|json| serde_json::from_slice::<Contents>(&json).ok()) {
            Some(Contents { owner, stops }) if owner.is_valid_for(&self.owner, true) => stops,
            _ => KeptStops::new(),
        }
    }
}
