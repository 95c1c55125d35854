//! What a group uses on the node that runs it, and how a standby differs from that.
//!
//! A tree file does not show whether a directory has a disk of its own, or whether a probed port
//! belongs to the service. The active node sees both, and publishes them. Nothing is guessed from
//! command lines.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;

use serde::{Deserialize, Serialize};
use woodward_host::os::channels::listeners::Listeners;
use woodward_host::os::{TreeGroup, clock, procfs};
use woodward_model::plan::{ChildPath, Health, WorkerPlan, accounts, external, sockets};
use woodward_model::util::fstab::{self, BareMounts};
use woodward_model::util::input::hang;
use woodward_model::util::mounts::{self, Mount};
use woodward_runtime::probes::readiness::probed_address;

/// The most directories and ports that are published for a group.
const MAX_ENTRIES: usize = 100;
/// The mount points at which each host has a file system of its own.
const SYSTEM_MOUNTS: &[&str] =
    &["/", "/run", "/run/lock", "/tmp", "/dev", "/dev/shm", "/var", "/var/log", "/var/tmp"];

/// What a running group uses on its node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::cluster) struct Usage {
    /// The directories that are on a mount of their own, each with whether that mount is writable.
    directories: BTreeMap<String, bool>,
    /// The IDs of the users whose services have such directories.
    users: BTreeMap<String, u32>,
    /// The services that listen on the port of their probe or socket, each with that port.
    ports: BTreeMap<String, u16>,
    /// Identifies the network namespace of the ports, which several nodes may share.
    network: String,
    /// The providers that this node runs outside of any failover group.
    providers: BTreeSet<String>,
}

/// What this host has at one moment.
pub(super) struct Host {
    pub(super) bare: BareMounts,
    mounts: Vec<Mount>,
    listeners: Listeners,
    network: String,
    /// The trees of this node, each with whether it is a failover group.
    trees: HashMap<String, bool>,
}

impl Host {
    pub(super) fn read(trees: HashMap<String, bool>) -> Host {
        let namespace = procfs::OWN.link("ns/net").unwrap_or_default();
        Host {
            bare: BareMounts::read(),
            mounts: mounts::read().unwrap_or_default(),
            listeners: Listeners::now(),
            network: format!("{} {}", clock::boot().unwrap_or_default(), namespace.display()),
            trees,
        }
    }

    /// Returns the mount of a directory, unless it is one that every host has.
    pub(super) fn own_mount(&self, directory: &Path) -> Option<&Mount> {
        let point = mounts::mount_point(&self.mounts, &fstab::resolve(directory));
        let is_common =
            SYSTEM_MOUNTS.iter().any(|it| point == Path::new(it)) || point.starts_with("/run/user");

        self.mounts.iter().rfind(|mount| mount.point == point && !is_common)
    }
}

/// Returns the TCP address of a service's first socket, or else of its probe.
fn address_of(worker: &WorkerPlan) -> Option<SocketAddr> {
    let socket = worker.listen.iter().find_map(|listen| match &listen.address {
        sockets::Address::Stream(address) => Some(address.clone()),
        _ => None,
    });
    let health = worker.health.as_ref().and_then(Health::probe);

    sockets::Address::parse(
        &socket.or_else(|| worker.ready.iter().chain(health).find_map(probed_address))?,
    )
    .ok()
}

/// Remembers which listening sockets belong to a group, because finding that out reads all its
/// descriptors.
#[derive(Clone, Default)]
pub(super) struct OwnSockets {
    known: Listeners,
    own: Listeners,
}

impl OwnSockets {
    fn listens_on(&mut self, address: SocketAddr, cgroup: &TreeGroup, host: &Host) -> bool {
        let sockets = host.listeners.in_the_way_of(address);
        if !sockets.are_all_in(&self.known) {
            *self = OwnSockets {
                known: host.listeners.clone(),
                own: host.listeners.held_by(cgroup.processes()),
            };
        }

        !sockets.is_empty() && !self.own.in_the_way_of(address).is_empty()
    }
}

fn uid(user: &str) -> Option<u32> {
    Some(accounts::user(user).ok()??.uid)
}

impl Usage {
    /// Finds out what the services of a group use on this host, where they run in `cgroup`.
    pub(super) fn of(
        workers: &[WorkerPlan],
        host: &Host,
        cgroup: &TreeGroup,
        sockets: &mut OwnSockets,
    ) -> Usage {
        let mut usage = Usage::default();
        for worker in workers {
            for directory in worker.awaited_directories() {
                let Some(mount) = host.own_mount(directory) else { continue };
                if hang::stat(directory).is_err() || usage.directories.len() >= MAX_ENTRIES {
                    continue;
                }
                usage.directories.insert(directory.display().to_string(), mount.is_writable());
                if let Some(user) = &worker.identity.user
                    && let Some(id) = uid(user)
                {
                    usage.users.insert(user.clone(), id);
                }
            }

            if let Some(address) = address_of(worker)
                && usage.ports.len() < MAX_ENTRIES
                && sockets.listens_on(address, cgroup, host)
            {
                usage.ports.insert(worker.path.clone(), address.port());
                usage.network.clone_from(&host.network);
            }

            let is_local =
                |path: &String| host.trees.get(ChildPath::new(path).tree()) == Some(&false);
            usage.providers.extend(external::provider(worker).filter(is_local));
        }

        usage
    }

    /// Returns a clause if a directory has a mount of its own on the active node, and is missing on
    /// this host.
    pub(super) fn check_data(&self, directory: &Path) -> Option<String> {
        let name = directory.display().to_string();
        let is_missing = self.directories.contains_key(&name)
            && hang::stat(directory).is_err_and(|error| error.kind() == ErrorKind::NotFound);

        is_missing.then(|| {
            format!("the directory {name} is missing, and is on a mount on the active node")
        })
    }

    /// Returns a clause if a service could not use such a directory on this host.
    pub(super) fn check_directory(
        &self,
        worker: &WorkerPlan,
        directory: &Path,
        host: &Host,
    ) -> Option<String> {
        let name = directory.display().to_string();
        let is_writable_there = *self.directories.get(&name)?;
        let owner = match hang::stat(directory) {
            Ok(found) => found.st_uid,
            Err(error) if hang::is_unanswered(&error) => {
                return Some(format!("the file system of {name} does not respond"));
            }
            Err(_) => return None,
        };

        let is_written = worker.working_directory.as_deref() != Some(directory)
            || worker.directories.iter().any(|listed| listed == directory);
        if is_written
            && is_writable_there
            && host.own_mount(directory).is_some_and(|it| !it.is_writable())
        {
            return Some(format!("the file system of {name} is read-only"));
        }

        let clause = self.check_user(worker)?;
        // A local disk may well belong to a user with another ID.
        let is_affected =
            is_written && worker.identity.user.as_deref().and_then(uid) != Some(owner);
        is_affected.then_some(clause)
    }

    /// Returns a clause if the user of a service with data on a mount has another ID on this host.
    pub(super) fn check_user(&self, worker: &WorkerPlan) -> Option<String> {
        let user = worker.identity.user.as_ref()?;
        let there = *self.users.get(user)?;
        let here = uid(user)?;

        (there != here)
            .then(|| format!("the user {user} has the ID {here}, but {there} on the active node"))
    }

    /// Returns a clause if a service could not listen on its port here, or would lose its provider.
    pub(super) fn check_network(&self, worker: &WorkerPlan, host: &Host) -> Option<String> {
        if let Some(provider) = external::provider(worker) {
            let is_lost = self.providers.contains(&provider)
                && !host.trees.contains_key(ChildPath::new(&provider).tree());
            return is_lost.then(|| {
                format!("the provider {provider} runs on the active node, and does not fail over")
            });
        }

        let port = *self.ports.get(&worker.path)?;
        let address = address_of(worker)?;
        let is_the_service = self.network == host.network && port == address.port();
        let is_taken = !is_the_service && !host.listeners.in_the_way_of(address).is_empty();

        is_taken.then(|| format!("the port {} of {} is in use", address.port(), worker.path))
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use woodward_model::plan::Probe;

    use super::*;

    #[test]
    fn a_port_is_an_obstacle_only_if_the_service_listens_on_it_in_another_network() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let worker = WorkerPlan {
            path: "g/a".into(),
            ready: Some(Probe::Tcp(address.to_string())),
            ..WorkerPlan::default()
        };
        let host = Host::read(HashMap::new());
        let ports = BTreeMap::from([("g/a".to_owned(), address.port())]);
        let elsewhere = Usage { ports, ..Usage::default() };

        let expected = format!("the port {} of g/a is in use", address.port());
        assert_eq!(elsewhere.check_network(&worker, &host), Some(expected));
        assert_eq!(Usage::default().check_network(&worker, &host), None);
        assert_eq!(
            Usage { network: host.network.clone(), ..elsewhere }.check_network(&worker, &host),
            None
        );
    }

    #[test]
    fn a_read_only_share_another_user_id_and_a_lost_provider_are_obstacles() {
        let dir = tempfile::tempdir().unwrap();
        let share = dir.path().canonicalize().unwrap();
        let host = |options: &str| Host {
            mounts: mounts::parse(
                format!("9 1 0:5 / {} {options} - nfs a:/x rw", share.display()).as_bytes(),
            ),
            ..Host::read(HashMap::new())
        };
        let mut worker = WorkerPlan { directories: vec![share.clone()], ..WorkerPlan::default() };
        let usage = Usage {
            directories: BTreeMap::from([(share.display().to_string(), true)]),
            users: BTreeMap::from([("nobody".to_owned(), 7)]),
            providers: BTreeSet::from(["p/db".to_owned()]),
            ..Usage::default()
        };

        assert_eq!(usage.check_directory(&worker, &share, &host("rw")), None);
        assert!(
            usage.check_directory(&worker, &share, &host("ro")).unwrap().ends_with("is read-only")
        );
        worker.identity.user = Some("nobody".to_owned());
        assert!(
            usage
                .check_directory(&worker, &share, &host("rw"))
                .unwrap()
                .contains("but 7 on the active node")
        );

        worker.external = Some(Box::new(external::External {
            provider: Some("p/db".into()),
            ..Default::default()
        }));
        assert!(
            usage
                .check_network(&worker, &host("rw"))
                .unwrap()
                .contains("p/db runs on the active node")
        );
        assert_eq!(
            usage.check_network(&worker, &Host::read(HashMap::from([("p".into(), false)]))),
            None
        );
    }
}
