//! Keeps the stops that etcd does not have yet in the state directory, so that they survive a
//! reboot.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use woodward_engine::cluster::{Epoch, Name};
use woodward_model::util::sort::CollectMap;
use woodward_runtime::durable::{Data, Durable};

use super::runner::RunnerContext;

type Stops = BTreeMap<Name, Epoch>;

/// The file of the stops. A disk must not delay a heartbeat, so a daemon that continues a lease
/// reads a copy in the run state.
pub(super) struct StopsFile {
    durable: Durable,
    stops: Stops,
    file: Option<PathBuf>,
    copy: PathBuf,
}

impl StopsFile {
    pub(super) fn open(context: &RunnerContext, has_lease: bool) -> StopsFile {
        let RunnerContext { dispatcher, node, run, .. } = context;
        let file = dispatcher
            .saver()
            .saved()
            .state_directory()
            .map(|it| it.join(format!("{node}.cluster-stops.json")));

        StopsFile::load(
            dispatcher.durable().clone(),
            file,
            run.join("cluster-stops.json"),
            has_lease,
        )
    }

    fn load(durable: Durable, file: Option<PathBuf>, copy: PathBuf, has_lease: bool) -> StopsFile {
        let epochs: Option<BTreeMap<String, u64>> = match &file {
            Some(file) if !has_lease => durable.read(&Data::ClusterStops, file),
            _ => durable.read_copy(&Data::ClusterStops, &copy),
        };
        let stops = epochs
            .iter()
            .flatten()
            .map(|(group, epoch)| (group.as_str().into(), Epoch(*epoch)))
            .collect_map();

        // A reboot has removed the copy, and the previous daemon may not have reached the disk.
        let loaded = StopsFile { durable, stops, file, copy };
        if epochs.is_some() || !has_lease {
            loaded.store();
        }
        loaded
    }

    pub(super) fn get(&self) -> Stops {
        self.stops.clone()
    }

    pub(super) fn set(&mut self, stops: &Stops) {
        if self.stops != *stops {
            self.stops.clone_from(stops);
            self.store();
        }
    }

    fn store(&self) {
        let epochs: BTreeMap<&str, u64> =
            self.stops.iter().map(|(group, epoch)| (&**group, epoch.0)).collect_map();
        let json: Arc<[u8]> = serde_json::json!(epochs).to_string().into_bytes().into();

        self.durable.copy(Data::ClusterStops, self.copy.clone(), Some(json.clone()));
        if let Some(file) = &self.file {
            self.durable.put(
                Data::ClusterStops,
                file.clone(),
                (!epochs.is_empty()).then_some(json).into(),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use woodward_runtime::durable::testing::Fixture;

    use super::*;

    #[tokio::test]
    async fn a_stop_from_before_a_reboot_reaches_the_next_daemon() {
        let bed = Fixture::start();
        let copy = bed.path("copy.json");
        let load = |has_lease| {
            StopsFile::load(
                bed.durable.clone(),
                Some(bed.path("durable.json")),
                copy.clone(),
                has_lease,
            )
        };
        let stops = Stops::from([(Name::from("core"), Epoch(7))]);

        load(false).set(&stops);
        bed.durable.synced(Data::ClusterStops).await.unwrap();
        std::fs::remove_file(&copy).unwrap();

        assert_eq!(load(false).get(), stops);
        assert_eq!(load(true).get(), stops);
    }
}
