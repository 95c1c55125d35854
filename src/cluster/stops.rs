//! Keeps the stops that etcd does not have yet in the state directory, so that they survive a reboot.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use tokio::sync::watch;
use tokio::task::JoinSet;
use woodward_engine::cluster::{Epoch, Name};

use crate::os::clock;
use crate::record::Record;
use crate::record::fact::FactLine;
use crate::util::atomic_file;
use crate::util::input::{self, hang};

type Stops = BTreeMap<Name, Epoch>;

/// The file of the stops. It is written in the background, because a disk must not delay a heartbeat.
pub(super) struct StopsFile(watch::Sender<Stops>);

impl StopsFile {
    /// Reads the file of `node` in `directory`, and starts its writer.
    pub(super) fn open(directory: &Path, node: &str, record: &Record, jobs: &mut JoinSet<()>) -> StopsFile {
        let file = directory.join(format!("{node}.cluster-stops.json"));
        let stops = read(&file).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the stopped failover groups from {}", file.display());
            Stops::new()
        });

        let (sender, changes) = watch::channel(stops);
        jobs.spawn(write_changes(file, changes, record.clone()));
        StopsFile(sender)
    }

    pub(super) fn get(&self) -> Stops {
        self.0.borrow().clone()
    }

    pub(super) fn set(&self, stops: &Stops) {
        if *self.0.borrow() != *stops {
            self.0.send_replace(stops.clone());
        }
    }
}

fn read(file: &Path) -> io::Result<Stops> {
    let epochs: BTreeMap<String, u64> = match input::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
        json => serde_json::from_slice(&json?)?,
    };

    Ok(epochs.into_iter().map(|(group, epoch)| (group.into(), Epoch(epoch))).collect())
}

fn write(file: &Path, stops: &Stops) -> io::Result<()> {
    if stops.is_empty() {
        return atomic_file::remove(file);
    }

    let epochs: BTreeMap<&str, u64> = stops.iter().map(|(group, epoch)| (&**group, epoch.0)).collect();
    atomic_file::replace(file, serde_json::to_vec(&epochs)?, atomic_file::ORDINARY)
}

async fn write_changes(file: PathBuf, mut changes: watch::Receiver<Stops>, record: Record) {
    while changes.changed().await.is_ok() {
        let stops = changes.borrow_and_update().clone();
        let target = file.clone();
        let written = hang::in_background("stops", &[file.as_path()], move || write(&target, &stops)).await;

        if let Err(error) = written {
            let text = format!("cannot save the stopped failover groups in {}: {error}", file.display());
            record.fact(FactLine::note(clock::wall(), 0, "", 0, "not_kept", text));
            record.keep();
        }
    }
}
