//! Keeps the stops that etcd does not have yet in the state directory, so that they survive a reboot.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use tokio::sync::watch;
use tokio::task::JoinSet;
use woodward_engine::cluster::{Epoch, Name};

use super::runner::RunnerContext;
use crate::os::clock;
use crate::record::Record;
use crate::record::fact::FactLine;
use crate::util::atomic_file;
use crate::util::input::{self, hang};

type Stops = BTreeMap<Name, Epoch>;

/// The file of the stops. A disk must not delay a heartbeat, so the file is written in the background, and a
/// daemon that continues a lease reads a copy in the run state.
pub(super) struct StopsFile {
    stops: watch::Sender<Stops>,
    copy: PathBuf,
}

impl StopsFile {
    /// Reads the stops, and starts the writer.
    pub(super) fn open(context: &RunnerContext, has_lease: bool, jobs: &mut JoinSet<()>) -> StopsFile {
        let RunnerContext { dispatcher, node, run, .. } = context;
        let copy = run.join("cluster-stops.json");
        let file = dispatcher.durable_directory().map(|it| it.join(format!("{node}.cluster-stops.json")));

        let known = load(file.as_ref().filter(|_| !has_lease).unwrap_or(&copy), &copy);

        let (stops, changes) = watch::channel(known);
        if let Some(file) = file {
            jobs.spawn(write_changes(file, changes, dispatcher.record().clone()));
        }
        StopsFile { stops, copy }
    }

    pub(super) fn get(&self) -> Stops {
        self.stops.borrow().clone()
    }

    pub(super) fn set(&self, stops: &Stops) {
        if *self.stops.borrow() == *stops {
            return;
        }

        self.stops.send_replace(stops.clone());
        write_copy(&self.copy, stops);
    }
}

/// Reads the stops from `source`. A reboot has removed their copy, which the next daemon may need.
fn load(source: &Path, copy: &Path) -> Stops {
    let stops = read(source).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the stopped failover groups from {}", source.display());
        Stops::new()
    });

    if source != copy && !stops.is_empty() {
        write_copy(copy, &stops);
    }
    stops
}

fn write_copy(copy: &Path, stops: &Stops) {
    if let Err(error) = atomic_file::replace_unsynced(copy, encode(stops), atomic_file::ORDINARY) {
        tracing::warn!(%error, "cannot copy the stopped failover groups to the run state");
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

    atomic_file::replace(file, encode(stops), atomic_file::ORDINARY)
}

fn encode(stops: &Stops) -> String {
    let epochs: BTreeMap<&str, u64> = stops.iter().map(|(group, epoch)| (&**group, epoch.0)).collect();
    serde_json::json!(epochs).to_string()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_from_before_a_reboot_reaches_the_next_daemon() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("durable.json");
        let copy = dir.path().join("copy.json");
        let stops = Stops::from([(Name::from("core"), Epoch(7))]);
        write(&file, &stops).unwrap();

        assert_eq!(load(&file, &copy), stops);
        assert_eq!(load(&copy, &copy), stops);
    }
}
