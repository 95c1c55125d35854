//! Follows the cluster state after it has been read. In a large cluster only some nodes are
//! watched, and further reads supply the rest.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;
use woodward_engine::Time;
use woodward_engine::cluster::{Cluster, Event, Name};
use woodward_host::os::clock;

use crate::cluster::store::{Later, Snapshot, Store, StoreError, Watched};

/// How long a partial watch is used before the state is read and the watch opened again. A stream
/// that is normally silent cannot be told from one that has stalled, and new nodes appear only in
/// reads.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);

/// The watch of the cluster state, and the reads that complete a partial one.
pub(super) struct StateWatch {
    store: Arc<dyn Store>,
    changes: Option<UnboundedReceiver<Watched>>,
    /// The nodes that are watched, or `None` for all.
    nodes: Option<BTreeSet<Name>>,
    /// When the watch has to be opened again, if it is partial.
    renew_at: Option<Time>,
    /// The revision of the last read.
    revision: u64,
    read: Option<Later<Result<Snapshot, StoreError>>>,
    /// The clients that wait for the read in progress. Dropping a sender releases its client.
    served: Vec<oneshot::Sender<()>>,
    /// The clients that wait for the next read.
    waiting: Vec<oneshot::Sender<()>>,
}

impl StateWatch {
    pub(super) fn new(store: Arc<dyn Store>) -> StateWatch {
        let served = Vec::new();
        let waiting = Vec::new();
        StateWatch {
            store,
            changes: None,
            nodes: None,
            renew_at: None,
            revision: 0,
            read: None,
            served,
            waiting,
        }
    }

    /// Ends the watch. A read in progress is dropped too: the engine would take its older revision
    /// for a sign that the store has lost data.
    pub(super) fn close(&mut self) {
        *self = StateWatch::new(self.store.clone());
    }

    /// Continues from a read at `revision` that the engine has just been given.
    pub(super) fn continue_from(&mut self, revision: u64, cluster: &mut Cluster) {
        self.revision = revision;
        self.served.clear();
        let nodes = cluster.needed_nodes();
        if self.changes.is_some() && nodes == self.nodes && !self.is_due() {
            return;
        }
        self.changes = Some(match &nodes {
            Some(nodes) => self.store.watch_nodes(revision, nodes),
            None => self.store.watch(revision),
        });
        self.renew_at = nodes.as_ref().map(|_| clock::boottime() + RENEWAL_INTERVAL);
        self.nodes.clone_from(&nodes);
        cluster.set_watched_nodes(nodes);
    }

    /// Begins a read if the watch is due for renewal or covers the wrong nodes.
    pub(super) fn review(&mut self, cluster: &Cluster) {
        if self.is_idle() && (self.is_due() || cluster.needed_nodes() != self.nodes) {
            self.begin_read();
        }
    }

    /// Has a client wait for a read, unless the watch covers everything.
    pub(super) fn refresh_for(&mut self, client: oneshot::Sender<()>) {
        if self.nodes.is_some() {
            self.waiting.push(client);
        }
    }

    /// Begins a read if the engine or a client needs one.
    pub(super) fn read_if_needed(&mut self, cluster: &mut Cluster) {
        if self.is_idle() && (cluster.take_need_to_read() || !self.waiting.is_empty()) {
            self.begin_read();
        }
    }

    /// Waits for the next change or the result of a read. It is safe to cancel.
    pub(super) async fn next(&mut self) -> Event {
        let Some(changes) = &mut self.changes else { return pending().await };
        let read = async {
            match &mut self.read {
                Some(read) => read.await,
                None => pending().await,
            }
        };
        let snapshot = tokio::select! {
            biased;
            watched = changes.recv() => match watched {
                Some(Watched::Changed { revision, changes }) => return Event::Changed { revision, changes },
                Some(Watched::Lost) | None => None,
            },
            snapshot = read => snapshot.ok(),
        };
        self.read = None;
        match snapshot.filter(|snapshot| snapshot.revision >= self.revision) {
            Some(Snapshot { revision, entries }) => Event::Read { revision, entries },
            None => {
                self.close();
                Event::Lost
            }
        }
    }

    fn begin_read(&mut self) {
        self.served = std::mem::take(&mut self.waiting);
        self.read = Some(self.store.read());
    }

    fn is_idle(&self) -> bool {
        self.changes.is_some() && self.read.is_none()
    }

    fn is_due(&self) -> bool {
        self.renew_at.is_some_and(|at| at <= clock::boottime())
    }
}
