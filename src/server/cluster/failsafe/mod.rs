//! The UDP port for failsafe messages, and the status of failsafe mode for the rest of the daemon.
//! The protocol is in [`woodward_engine::cluster::failsafe`].

mod wire;

use std::borrow::Borrow;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::net::UdpSocket;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::JoinSet;
use woodward_engine::Time;
use woodward_engine::cluster::failsafe::{Config, Message, Status};
use woodward_engine::cluster::{Cluster, Name};
use woodward_host::os::clock;
use woodward_host::record::Record;
use woodward_host::record::events::kinds::EventKind;
use woodward_model::plan::Plan;
use woodward_model::util::task::boxed;

#[cfg(any(test, feature = "testing"))]
pub use wire::fuzz;
use wire::{Key, MAX_SIZE};

/// The shortest secret that is accepted, in bytes.
const MIN_SECRET_SIZE: usize = 32;
/// The most messages that wait for the cluster task. Further ones wait in the socket, or are lost.
const QUEUE_SIZE: usize = 1024;
/// The delay before the socket is tried again after an error.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The status of each failsafe group, as the cluster task last published it.
pub(super) type Statuses = Arc<ArcSwap<Vec<(Name, Status)>>>;

/// This node's address and key, and its socket once that is bound.
#[derive(Clone)]
pub(crate) struct Port {
    address: SocketAddr,
    key: Key,
    socket: Arc<OnceLock<UdpSocket>>,
}

impl Port {
    /// Checks the settings and reads the key. Returns `None` if neither is set, and a clause with a
    /// hint on failure.
    pub(crate) fn new(
        address: &str,
        key_file: &Path,
        cluster: &str,
    ) -> Result<Option<Port>, (String, &'static str)> {
        match (address.is_empty(), key_file.as_os_str().is_empty()) {
            (true, true) => return Ok(None),
            (false, false) => {}
            _ => {
                let why = "only one of `failsafe_address` and `failsafe_key_file` is set";
                return Err((why.to_owned(), "set both, or neither"));
            }
        }
        let is_reachable =
            |address: &SocketAddr| !address.ip().is_unspecified() && address.port() != 0;
        let address = address.parse::<SocketAddr>().ok().filter(is_reachable).ok_or_else(|| {
            let why =
                format!("`failsafe_address` is \"{address}\", which other nodes cannot send to");
            (why, "use an IP address of this node and a port, such as \"10.0.0.1:7421\"")
        })?;
        let hint =
            "write the output of `openssl rand -hex 32` to that file, and copy it to all nodes";
        let problem =
            |why: String| (format!("the failsafe key {}: {why}", key_file.display()), hint);
        let secret = woodward_host::settings::file::read(key_file)
            .map_err(|error| problem(error.to_string()))?;
        if secret.trim_ascii().len() < MIN_SECRET_SIZE {
            return Err(problem(format!("it is shorter than {MIN_SECRET_SIZE} bytes")));
        }
        Ok(Some(Port {
            address,
            key: Key::new(cluster, secret.trim_ascii()),
            socket: Arc::default(),
        }))
    }

    /// Binds the socket, and keeps trying if it cannot, because the interface may get its address
    /// later.
    async fn bind(&self, record: &Record) -> &UdpSocket {
        let mut is_reported = false;
        loop {
            match UdpSocket::bind(self.address).await {
                Ok(socket) => return self.socket.get_or_init(|| socket),
                Err(error) if !is_reported => {
                    is_reported = true;
                    let text = format!(
                        "cannot listen on the `failsafe_address` {}: {error}",
                        self.address
                    );
                    record.note("", 0, EventKind::FailsafeUnavailable, text);
                    record.flush_events();
                }
                Err(_) => {}
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Passes on the authentic messages. All other datagrams are dropped without a response.
    async fn listen(self, messages: Sender<Message>, record: Record) {
        let socket = self.bind(&record).await;
        let mut buffer = [0; MAX_SIZE + 1];
        let mut has_warned = false;
        while !messages.is_closed() {
            let Ok((size, from)) = socket.recv_from(&mut buffer).await else {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            };
            if let Some(message) = self.key.decode(&buffer[..size]) {
                // Sending fails only if the task has exited.
                let _ = messages.send(message).await;
            } else if !has_warned {
                has_warned = true;
                tracing::warn!(target: "woodward::cluster::failsafe", %from, "a failsafe message was not authentic; all nodes need the same key");
            }
        }
    }

    fn send(&self, address: &str, message: &Message) {
        if let (Some(socket), Ok(address)) = (self.socket.get(), address.parse::<SocketAddr>()) {
            // The protocol tolerates lost messages, and the status reports a node that gets none.
            let _ = socket.try_send_to(&self.key.encode(message), address);
        }
    }
}

/// The cluster task's part of failsafe mode.
pub(super) struct Failsafe {
    port: Option<Port>,
    started: Time,
    pub(super) messages: Receiver<Message>,
    pub(super) statuses: Statuses,
}

impl Failsafe {
    /// Starts to listen, if this node has a port.
    pub(super) fn start(port: Option<Port>, record: &Record, jobs: &mut JoinSet<()>) -> Failsafe {
        let (sender, messages) = channel(QUEUE_SIZE);
        if let Some(port) = port.clone() {
            jobs.spawn(boxed(port.listen(sender, record.clone())));
        }
        Failsafe { port, started: clock::boottime(), messages, statuses: Arc::default() }
    }

    /// Tells the engine this node's address, and which of the trees have `failsafe`.
    pub(super) fn configure<P: Borrow<Plan>>(&self, cluster: &mut Cluster, plans: &[P]) {
        let plans = plans.iter().map(Borrow::<Plan>::borrow).filter(|plan| plan.is_failsafe());
        let mut config = Config::default();
        config.address = self.port.as_ref().map(|port| port.address.to_string().into());
        config.groups = plans.map(|plan| Name::from(&*plan.tree.id)).collect();
        config.started = Some(self.started);
        cluster.configure_failsafe(config);
    }

    /// Sends the messages of the engine's last turn.
    pub(super) fn send(&self, cluster: &mut Cluster) {
        for (address, message) in cluster.take_failsafe_messages() {
            if let Some(port) = &self.port {
                port.send(&address, &message);
            }
        }
    }

    /// Publishes the statuses, and records which groups have begun or ceased to run on promises.
    pub(super) fn publish(&self, cluster: &Cluster, record: &Record) {
        let now = Arc::new(cluster.failsafe_status());
        let before = self.statuses.swap(now.clone());
        let changes = [
            (
                &now,
                &before,
                EventKind::FailsafeActive,
                "is running in failsafe mode, because its node cannot reach etcd",
            ),
            (&before, &now, EventKind::FailsafeEnded, "is no longer in failsafe mode"),
        ];
        for (with, without, kind, text) in changes {
            for (group, _) in
                with.iter().filter(|one| one.1 == Status::Active && !without.contains(one))
            {
                record.note(group, 0, kind, text.to_owned());
                record.flush_events();
            }
        }
    }
}
