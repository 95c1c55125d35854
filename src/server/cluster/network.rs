//! The virtual addresses and the gate of the groups that run here, in the order described in
//! [`woodward_host::os::net`].

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use woodward_engine::Time;
use woodward_engine::cluster::{Name, Term};
use woodward_host::os::failover::lease::{Lease, Renewal};
use woodward_host::os::failover::net::address::{self, AddressSnapshot};
use woodward_host::os::failover::net::{Net, NetError, Presence};
use woodward_host::os::{TreeGroup, clock};
use woodward_model::plan::failover::{Address, Failover};
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

/// How long a virtual IPv4 address waits for the host's own address in its subnet to come back. If
/// the virtual address came first, the host's would become a secondary address, which the kernel
/// deletes when the virtual one expires.
const HOST_ADDRESS_TIMEOUT: Duration = Duration::from_secs(60);

/// The network state of all groups on this node. Cheap to clone.
#[derive(Clone)]
pub(super) struct Network(Arc<Shared>);

struct Shared {
    run: PathBuf,
    /// The cgroup that contains the cgroups of all trees.
    root: PathBuf,
    lease: Lease,
    /// When the lease expires.
    deadline: AtomicU64,
    groups: Mutex<Groups>,
}

type Groups = HashMap<Name, Group>;

struct Group {
    presence: Presence,
    directory: TreeGroup,
    /// The term that the group is bound to; `None` once its lease has expired.
    term: Option<Term>,
    /// Whether the group's addresses should be up.
    addresses_up: bool,
    /// The renewals that the keeper was last given.
    bound: Option<Vec<Renewal>>,
    /// The state of each address, in the same order.
    address_states: Vec<AddressState>,
}

/// The state of one address between checks.
#[derive(Clone, Default)]
struct AddressState {
    /// When the host last had an address of its own in the same subnet.
    host_address_seen: Option<Time>,
    /// Why the address is not up, as last reported.
    problem: Option<String>,
    /// An apply has just added the address, so it is expected to be missing.
    is_new: bool,
}

impl Network {
    /// Sets up the network state. If `fresh`, no group of an earlier daemon continues, so that
    /// daemon's addresses and gate are removed.
    pub(super) fn open(
        run: &Path,
        lease: Lease,
        any: Option<&TreeGroup>,
        groups: &[&Failover],
        fresh: bool,
    ) -> Result<Network, NetError> {
        let root =
            any.and_then(|any| any.directory().parent()).unwrap_or(Path::new("/")).to_owned();
        let run = run.to_owned();
        let deadline = AtomicU64::new(0);
        let network =
            Network(Arc::new(Shared { run, root, lease, deadline, groups: Mutex::default() }));
        let gate = groups.iter().any(|group| group.gate);
        let addresses: Vec<_> = groups.iter().flat_map(|group| group.addresses.clone()).collect();
        if fresh && (gate || !addresses.is_empty()) {
            let net = network.net()?;
            for error in net.clear(&addresses) {
                tracing::info!(target: "woodward::cluster::network", %error, "cannot clear the network state of an earlier run");
            }
            if gate {
                net.raise()?;
            }
        }
        Ok(network)
    }

    /// Records the lease's new deadline.
    pub(super) fn set_deadline(&self, deadline: Time) {
        self.0.deadline.store(deadline.0, Ordering::Relaxed);
    }

    /// Removes all addresses because the lease has expired. They are never restored for these runs,
    /// not even in a later term.
    pub(super) fn expire(&self) {
        for (name, group) in self.lock().iter_mut() {
            group.term = None;
            group.remove_addresses(name);
        }
    }

    /// Puts a group behind the gate and returns what the keeper has to renew.
    pub(super) fn add_group(
        &self,
        name: &Name,
        term: Term,
        directory: &TreeGroup,
        failover: &Failover,
    ) -> Result<Vec<Renewal>, NetError> {
        let presence = self.presence(directory, failover)?;
        presence.check()?;
        let mut groups = self.lock();
        self.with_gate(&groups, || presence.admit())?;
        let renewals = presence.hidden();
        groups.insert(name.clone(), Group::new(presence, directory, term));
        Ok(renewals)
    }

    /// Checks that a group could start here now: its devices exist and are up, and its addresses
    /// are free.
    pub(super) fn check(&self, directory: &TreeGroup, failover: &Failover) -> Result<(), NetError> {
        self.presence(directory, failover)?.check()
    }

    /// Checks that a change of addresses or gate can be carried out. There is nothing to check for
    /// a group that runs elsewhere.
    pub(super) fn check_change(&self, failover: &Failover) -> Result<(), NetError> {
        let groups = self.lock();
        let Some(group) = groups.get(&failover.group.name) else { return Ok(()) };
        if failover.gate && !groups.values().any(|group| group.presence.has_gate()) {
            // An empty gate filters nothing, and only raising it shows whether the kernel supports
            // it.
            self.with_gate(&groups, || self.presence(&group.directory, failover)?.dismiss())?;
        }
        for new in failover.addresses.iter().filter(|new| !group.presence.addresses().contains(new))
        {
            let is_ours =
                |group: &Group| group.presence.addresses().iter().any(|old| old.ip == new.ip);
            match address::check(new) {
                // The address only moves to another device.
                Err(NetError::Taken { .. }) if groups.values().any(is_ours) => {}
                result => result?,
            }
        }
        Ok(())
    }

    /// Returns whether [`Network::update`] has seen this configuration, or the group does not run
    /// here.
    pub(super) fn is_up_to_date(&self, failover: &Failover) -> bool {
        self.lock()
            .get(&failover.group.name)
            .is_none_or(|group| group.term.is_none() || group.matches(failover))
    }

    /// Takes over a group that an earlier daemon left running.
    pub(super) fn adopt_group(
        &self,
        name: &Name,
        term: Term,
        directory: &TreeGroup,
        failover: &Failover,
        addresses_up: bool,
    ) {
        match self.presence(directory, failover) {
            Ok(presence) => {
                self.lock().insert(
                    name.clone(),
                    Group { addresses_up, ..Group::new(presence, directory, term) },
                );
            }
            Err(error) => {
                tracing::warn!(target: "woodward::cluster::network", group = %name, %error, "cannot take over a group's network state")
            }
        }
    }

    /// Makes the addresses and the gate of the running groups match their configuration. Returns
    /// events to record.
    pub(super) fn update<'f>(
        &self,
        failovers: impl Iterator<Item = &'f Failover>,
    ) -> Vec<(Name, String)> {
        let mut groups = self.lock();
        let mut events = Vec::new();
        for failover in failovers {
            let name = &failover.group.name;
            let Some(group) = groups.get_mut(name).filter(|group| group.term.is_some()) else {
                continue;
            };
            if let Err(error) = self.replace(group, failover) {
                events.push((name.clone(), error.to_string()));
            }
        }
        // This covers every group, because an address may have moved from one to another.
        for (name, group) in groups.iter().filter(|(_, group)| group.term.is_some()) {
            if let Err(error) =
                self.with_gate(&groups, || group.presence.admit_open(self.lease_left()))
            {
                events.push((name.clone(), error.to_string()));
            }
        }
        events.extend(self.restore_all(&mut groups));
        events
    }

    fn replace(&self, group: &mut Group, failover: &Failover) -> Result<(), NetError> {
        let addresses = &failover.addresses;
        if group.matches(failover) {
            return Ok(());
        }
        let old =
            std::mem::replace(&mut group.presence, self.presence(&group.directory, failover)?);
        let state = |new: &Address| match old.addresses().iter().position(|old| old == new) {
            Some(at) => group.address_states[at].clone(),
            None => AddressState { is_new: true, ..AddressState::default() },
        };
        group.address_states = addresses.iter().map(state).collect();
        group.bound = None;
        for removed in old.addresses().iter().filter(|old| !addresses.contains(old)) {
            address::remove(removed)?;
        }
        old.dismiss_except(&group.presence)
    }

    /// Restores missing addresses and keeps the host's own addresses in front of the virtual ones.
    /// Returns events to record.
    ///
    /// Call it before each renewal, because the keeper's renewal would recreate a deleted address
    /// whatever the state of its device.
    pub(super) fn restore(&self) -> Vec<(Name, String)> {
        self.restore_all(&mut self.lock())
    }

    fn restore_all(&self, groups: &mut Groups) -> Vec<(Name, String)> {
        let mut survey = None;
        let mut events = Vec::new();
        for (name, group) in groups {
            let Some(term) = group.term else { continue };
            if self.lease_left().is_zero() {
                continue;
            }

            let mut renewals = group.presence.hidden();
            let mut announce = false;
            let addresses = group.presence.addresses().iter().zip(&mut group.address_states);
            if group.addresses_up {
                for (address, state) in addresses {
                    match self.restore_one(address, state, &mut survey) {
                        Ok((renewal, was_missing)) => {
                            renewals.push(renewal);
                            announce |= was_missing;
                            state.problem = None;
                            if was_missing && !state.is_new {
                                events.push((
                                    name.clone(),
                                    format!("{address} was missing and has been restored"),
                                ));
                            }
                            state.is_new = false;
                        }
                        Err(problem) if state.problem.as_ref() == Some(&problem) => {}
                        Err(problem) => {
                            events.push((name.clone(), problem.clone()));
                            state.problem = Some(problem);
                        }
                    }
                }
            }

            if announce {
                spawn(group.presence.clone().announce());
            }
            if group.bound.as_ref() != Some(&renewals) {
                if let Err(error) = self.0.lease.bind(name, term, &renewals) {
                    events.push((name.clone(), error.to_string()));
                }
                group.bound = Some(renewals);
            }
        }

        events
    }

    /// Returns the address's renewal and whether it was missing, or why it is not up.
    fn restore_one(
        &self,
        address: &Address,
        state: &mut AddressState,
        survey: &mut Option<AddressSnapshot>,
    ) -> Result<(Renewal, bool), String> {
        let text = |error: NetError| error.to_string();
        let mut taken = match survey.take() {
            Some(snapshot) => snapshot,
            None => AddressSnapshot::take().map_err(text)?,
        };
        let condition = taken.state_of(address).map_err(text)?;

        let now = clock::boottime();
        if condition.has_host_address {
            state.host_address_seen = Some(now);
        }
        let waits = address.ip.is_ipv4()
            && !condition.has_host_address
            && state.host_address_seen.is_some_and(|seen| now < seen + HOST_ADDRESS_TIMEOUT);

        let was_missing = condition.renewal.is_none();
        match condition.renewal {
            Some(renewal) if !waits && !condition.displaces_host_address => {
                // Nothing has changed, so the next address can use the same survey.
                *survey = Some(taken);
                return Ok((renewal, false));
            }
            Some(_) => address::remove(address).map_err(text)?,
            None => {}
        }

        if waits {
            return Err(format!(
                "the virtual IP {address} stays down until the host's own address in that subnet is back"
            ));
        }
        address::add(address, self.lease_left()).map_err(text)?;
        Ok((address::renewal(address).map_err(text)?, was_missing))
    }

    /// Adds a group's addresses, announces them, and has the keeper renew them.
    pub(super) fn add_addresses(&self, name: &Name) -> Result<(), String> {
        let mut groups = self.lock();
        let Some(group) = groups.get_mut(name) else { return Ok(()) };
        if group.presence.addresses().is_empty() {
            group.addresses_up = true;
            return Ok(());
        }
        let term = group.term.ok_or("the lease has expired")?;
        // After a daemon restart the addresses are already up, and `restore` looks after them.
        if !group.addresses_up {
            group.presence.appear(self.lease_left()).map_err(|error| error.to_string())?;
            group.addresses_up = true;
            let renewals = group.presence.shown().map_err(|error| error.to_string())?;
            self.0.lease.bind(name, term, &renewals).map_err(|error| error.to_string())?;
            group.bound = Some(renewals);
        }
        spawn(group.presence.clone().announce());
        for (group, text) in &self.restore_all(&mut groups) {
            tracing::warn!(target: "woodward::cluster::network", %group, "{text}");
        }
        Ok(())
    }

    /// Stops the renewal of a group's addresses, then removes them.
    pub(super) fn withdraw_addresses(&self, name: &Name) {
        let mut groups = self.lock();
        let Some(group) = groups.get_mut(name) else { return };
        let renewals = group.presence.hidden();
        if let Some(term) = group.term
            && let Err(error) = self.0.lease.bind(name, term, &renewals)
        {
            tracing::warn!(target: "woodward::cluster::network", group = %name, %error, "cannot tell the keeper to stop renewing the group's virtual IP addresses");
        }
        group.bound = Some(renewals);
        group.remove_addresses(name);
    }

    /// Forgets a group that has no processes left.
    pub(super) fn remove_group(&self, name: &Name) {
        let Some(mut group) = self.lock().remove(name) else { return };
        group.remove_addresses(name);
        if let Err(error) = group.presence.dismiss() {
            tracing::info!(target: "woodward::cluster::network", group = %name, %error, "cannot remove a group's rules from the nftables gate");
        }
    }

    /// Puts a cgroup behind the closed gate, so that it reaches only this host until the returned
    /// presence is dismissed.
    pub(super) fn confine(&self, directory: &TreeGroup) -> Result<Presence, NetError> {
        let presence = self.net()?.presence(directory.directory(), &[], true)?;
        self.with_gate(&self.lock(), || presence.admit())?;
        Ok(presence)
    }

    /// Recreates the gate after another program has removed it. Returns false if no group uses it.
    pub(super) fn restore_gate(&self) -> Result<bool, NetError> {
        let groups = self.lock();
        let is_used = groups.values().any(|group| group.presence.has_gate());
        if is_used {
            self.create_gate(&groups)?;
        }
        Ok(is_used)
    }

    /// Runs an operation on the gate. If it fails, recreates the gate and tries once more.
    fn with_gate(
        &self,
        groups: &Groups,
        operation: impl Fn() -> Result<(), NetError>,
    ) -> Result<(), NetError> {
        operation().or_else(|_| self.create_gate(groups).and_then(|()| operation()))
    }

    fn create_gate(&self, groups: &Groups) -> Result<(), NetError> {
        let (live, expired): (Vec<&Group>, Vec<&Group>) =
            groups.values().partition(|group| group.term.is_some());
        self.net()?.mend(
            &live.iter().map(|group| &group.presence).collect::<Vec<_>>(),
            self.lease_left(),
        )?;
        for group in expired {
            group.presence.admit()?;
        }
        Ok(())
    }

    fn presence(&self, directory: &TreeGroup, failover: &Failover) -> Result<Presence, NetError> {
        if !failover.gate && failover.addresses.is_empty() {
            return Ok(Presence::NONE);
        }
        self.net()?.presence(directory.directory(), &failover.addresses, failover.gate)
    }

    fn net(&self) -> Result<Net, NetError> {
        Net::new(&self.0.run, &self.0.root)
    }

    fn lease_left(&self) -> Duration {
        Time(self.0.deadline.load(Ordering::Relaxed)).since(clock::boottime())
    }

    fn lock(&self) -> MutexGuard<'_, Groups> {
        self.0.groups.locked()
    }
}

impl Group {
    fn new(presence: Presence, directory: &TreeGroup, term: Term) -> Group {
        let address_states = vec![AddressState::default(); presence.addresses().len()];
        Group {
            presence,
            directory: directory.clone(),
            term: Some(term),
            addresses_up: false,
            bound: None,
            address_states,
        }
    }

    fn matches(&self, failover: &Failover) -> bool {
        self.presence.addresses() == failover.addresses && self.presence.has_gate() == failover.gate
    }

    fn remove_addresses(&mut self, name: &Name) {
        self.addresses_up = false;
        if let Err(error) = self.presence.vanish() {
            tracing::warn!(target: "woodward::cluster::network", group = %name, %error, "cannot remove a virtual IP address");
        }
    }
}
