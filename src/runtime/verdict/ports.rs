//! Finds the services that count as ready because their probe has reached another process.
//!
//! A probe may rightly reach a proxy, so supervision is not affected. A command fails only if the
//! service also reports that its address is in use. Otherwise it warns, and does not say that the
//! service is up.

use std::collections::HashMap;
use std::fmt::{self, Display, Formatter};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use woodward_host::os::channels::listeners::Listeners;
use woodward_host::os::clock;
use woodward_host::record::Line;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::typed::{EventData, Notice};
use woodward_host::record::format::printable;
use woodward_host::record::view::State;
use woodward_model::plan::{Address, ChildPath, WorkerPlan};
use woodward_model::util::task::spawn_blocking;

use super::Goal;
use crate::Handle;
use crate::probes::readiness::probed_address;

/// How long a service whose probe reaches another process is given to listen itself, or to report
/// that it cannot.
pub const BIND_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The number of services that are reported.
const MAX_REPORTED: usize = 3;
/// The names of processes that listen on behalf of another one, as the kernel abbreviates them.
const FORWARDERS: [&str; 12] = [
    "systemd",
    "ssh",
    "sshd",
    "sshd-session",
    "socat",
    "kubectl",
    "docker-proxy",
    "rootlessport",
    "rootlesskit",
    "slirp4netns",
    "pasta",
    "conmon",
];

/// A service whose own processes should listen at the address of its readiness probe.
#[derive(Clone)]
pub struct Probed {
    pub path: String,
    pub address: SocketAddr,
    pub pid: Option<i32>,
    pub generation: u64,
}

impl Probed {
    /// Returns the address that a service's readiness probe connects to, if the service should
    /// listen on it.
    pub fn address_of(worker: &WorkerPlan) -> Option<SocketAddr> {
        let is_plain =
            worker.listen.is_empty() && worker.container.is_none() && worker.unit.is_none();
        if !is_plain {
            return None;
        }
        Address::parse(&probed_address(worker.ready.as_ref()?)?).ok()
    }

    fn processes(&self) -> Vec<i32> {
        self.pid.map(|pid| woodward_keeper::process_tree(&[pid], &[])).unwrap_or_default()
    }
}

/// Returns whether a line of output says that an address or a port is in use.
fn reports_port_in_use(line: &str, port: u16) -> bool {
    let line = line.to_lowercase();
    let words: Vec<&str> = line.split(|c: char| !c.is_alphanumeric()).collect();

    let is_about_port =
        words.iter().any(|word| matches!(*word, "address" | "port") || word.parse() == Ok(port));
    line.contains("eaddrinuse")
        || is_about_port && words.windows(2).any(|pair| pair == ["in", "use"])
}

/// The socket that a service's probe reaches, and that is not the service's own.
pub struct TakenPort {
    pub service: Probed,
    holder: String,
    /// Whether the service may be the intended target of that socket, or listens on another port
    /// itself.
    pub may_be_forwarded: bool,
}

impl TakenPort {
    pub const HINT: &str = "stop that process, or give the service and its probe another port";

    /// Returns the error of the start, if the service has printed that its address is in use.
    pub fn failure<'l>(&self, output: impl DoubleEndedIterator<Item = &'l Line>) -> Option<String> {
        let is_complaint = |text: &str| reports_port_in_use(text, self.service.address.port());
        let line = output
            .rev()
            .find(|it| it.generation == self.service.generation && is_complaint(&it.text))?;
        Some(format!("{self}; the service printed: {}", printable(&line.text)))
    }

    /// Returns the warning for the client of a command.
    pub fn notice(&self) -> FactLine {
        let text = format!(
            "{self}, so the service may not be ready; unless that is intended, {}",
            Self::HINT
        );
        let notice = Notice { notice: true, port_taken: true, ..Notice::default() };
        let event = EventData::Revision { revision: None, state: None, digest: None, notice };
        FactLine::new(clock::wall(), 0, &self.service.path, self.service.generation, event, text)
    }
}

impl Display for TakenPort {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Probed { path, address, .. } = &self.service;
        write!(
            f,
            "the readiness probe of {path} reaches another process: {address} belongs to {}",
            self.holder
        )
    }
}

/// The sockets that were listening before a start.
#[derive(Clone, Default)]
pub struct PortCheck(Arc<Listeners>);

impl PortCheck {
    pub fn before_start() -> PortCheck {
        PortCheck(Arc::new(Listeners::now()))
    }

    /// Returns those of the `selected` services whose probe reaches another process.
    pub fn taken_ports(
        &self,
        all: &[Probed],
        selected: impl Fn(&Probed) -> bool,
    ) -> Vec<TakenPort> {
        let mut probes: HashMap<SocketAddr, usize> = HashMap::new();
        for service in all {
            *probes.entry(service.address).or_default() += 1;
        }

        // A large tree has thousands of ports, and a closer look at each would take seconds.
        let is_suspect =
            |it: &&Probed| probes[&it.address] > 1 || !self.0.at(it.address).is_empty();
        let mut suspects =
            all.iter().filter(|service| selected(service)).filter(is_suspect).peekable();
        let now = if suspects.peek().is_some() { Listeners::now() } else { Listeners::default() };
        suspects
            .filter_map(|service| self.taken_port(service, all, &now))
            .take(MAX_REPORTED)
            .collect()
    }

    /// Returns the port of a service if it was taken before the start, or belongs to another
    /// service.
    fn taken_port(&self, service: &Probed, all: &[Probed], now: &Listeners) -> Option<TakenPort> {
        let sockets = now.at(service.address);
        if sockets.is_empty() {
            return None;
        }
        let holds = |pids: &[i32], sockets: &Listeners| {
            pids.iter().any(|pid| sockets.are_held_by(*pid) == Some(true))
        };
        let is_old = sockets.are_all_in(&self.0);
        let mut rivals = all
            .iter()
            .filter(|it| it.path != service.path && it.address == service.address)
            .peekable();
        if !is_old && rivals.peek().is_none() || holds(service.pid.as_slice(), &sockets) {
            return None;
        }

        let own = service.processes();
        if holds(&own, &sockets) {
            return None;
        }

        let listens = holds(&own, now);
        let (holder, forwards) = match rivals.find(|rival| holds(&rival.processes(), &sockets)) {
            Some(rival) => (format!("the service {}", rival.path), false),
            None if !is_old => return None,
            None => match sockets.holder() {
                Some((pid, name)) => {
                    let forwards =
                        FORWARDERS.iter().any(|known| name.split('.').next() == Some(known));
                    (format!("{}, pid {pid}", printable(&name)), forwards)
                }
                None => ("a process of another user".to_owned(), false),
            },
        };
        Some(TakenPort { service: service.clone(), holder, may_be_forwarded: listens || forwards })
    }
}

impl Handle {
    /// Returns the addresses that the services in the tree of `path` should listen on, by planned
    /// path.
    fn probed_addresses(&self, path: &str) -> HashMap<String, SocketAddr> {
        let plans = self.plans.load();
        let tree = plans.iter().filter(|plan| plan.id() == ChildPath::new(path).tree());
        let workers =
            tree.flat_map(|plan| &plan.workers).filter(|worker| worker.external().is_none());
        workers
            .filter_map(|it| Probed::address_of(it).map(|address| (it.path.to_string(), address)))
            .collect()
    }

    /// Notes which ports are taken before services are started in the tree of `path`.
    pub fn begin_port_check(&self, path: &str) -> Option<PortCheck> {
        (!self.probed_addresses(path).is_empty()).then(PortCheck::before_start)
    }

    /// Examines the ports of the services that have met `goal`. Returns those that are in doubt, or
    /// the path of a service that has failed to get its port, with the error.
    pub async fn finish_port_check(
        &self,
        check: Option<PortCheck>,
        goal: &Goal,
        path: &str,
    ) -> Result<Vec<TakenPort>, (String, String)> {
        let Some(check) = check else { return Ok(Vec::new()) };
        let addresses = self.probed_addresses(path);
        let mut all = Vec::new();
        for child in
            self.states().rows().filter(|child| child.state == State::Up && child.pid.is_some())
        {
            if let Some(&address) = addresses.get(ChildPath::new(&child.path).planned()) {
                all.push(Probed {
                    path: child.path.clone(),
                    address,
                    pid: child.pid,
                    generation: child.generation,
                });
            }
        }

        let is_started = |it: &&Probed| {
            goal.affected.contains(&it.path) && Some(it.generation) > goal.last_generation
        };
        let affected = all.iter().filter(is_started).map(|it| it.path.clone());
        let services = Arc::new((affected.collect::<std::collections::HashSet<_>>(), all));
        let end = clock::now() + BIND_TIME;
        loop {
            let (check, services) = (check.clone(), services.clone());
            let examine = move || {
                let (started, all) = &*services;
                check.taken_ports(all, |it| started.contains(&it.path))
            };
            let mut taken = spawn_blocking(examine).await.unwrap_or_default();

            for port in &taken {
                let path = [port.service.path.clone()];
                self.record.read_out(&path).await;
                if let Some(error) =
                    port.failure(self.record.lines(&path, usize::MAX).iter().map(|it| &**it))
                {
                    return Err((port.service.path.clone(), error));
                }
            }

            taken.retain(|port| !port.may_be_forwarded);
            if taken.is_empty() || clock::now() >= end {
                return Ok(taken);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
