//! The network presence of a failover group: its virtual addresses, and a *gate* that drops its
//! outgoing packets once the lease has expired.
//!
//! The kernel holds both with a lifetime, so they expire even if every process on the host is
//! frozen. The keeper renews both each time the lease is extended.
//!
//! | | Lifetime | Expiry |
//! |---|---|---|
//! | Address | Whole seconds | The kernel removes it within 0.4 s, and stops answering ARP and neighbour requests |
//! | Gate | Milliseconds | Each outgoing packet is checked, and dropped if the entry has timed out |
//!
//! The caller that runs the group performs these steps in order:
//!
//! ```text
//! join       Net::new, Net::clear               remove anything left by an earlier run
//!            Net::raise                         set up the empty gate (only if some group uses it)
//! start      Presence::check                    the interfaces exist and the addresses are free,
//!                                               or the start fails
//!            Presence::admit                    put the group behind the closed gate
//!            lease.bind(.., presence.hidden())  the keeper opens the gate until the deadline
//!            services ... ready
//!            Presence::appear(left)             add the addresses
//!            lease.bind(.., presence.shown())   the keeper renews the addresses too
//!            Presence::announce                 notify the neighbours, four times
//! stop       lease.bind(.., presence.hidden())  stop renewing the addresses, so that they cannot come back
//!            Presence::vanish                   remove the addresses
//!            services ... stopped
//!            lease.unbind; Presence::dismiss    remove the group from the gate
//! deadline   (keeper)                           kill the group, then send the `end` message of each renewal
//! rejected   Net::mend                          restore the gate after a renewal failed
//!                                               because the ruleset was flushed
//! heartbeat  address::AddressSnapshot           restore addresses that another program has removed
//! leave      Net::clear
//! ```
//!
//! All calls are short and may be made on any thread. They block only if something else holds the
//! kernel's locks, such as a driver reset or the loading of a very large ruleset.

pub mod address;
mod announce;
mod gate;
mod message;

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use woodward_model::plan::failover::Address;

use super::lease::{Place, Renewal, Unit};
use crate::os::cgroups::cgroup;

/// Returns a renewal's message with the lifetime `left` filled in. Unlike the keeper, this rounds
/// each lifetime up to at least one unit.
fn with_lifetime(renewal: &Renewal, left: Duration) -> Vec<u8> {
    let mut bytes = renewal.renew.clone();
    for place in &renewal.places {
        let at = place.at as usize;
        match place.unit {
            Unit::Seconds => {
                let seconds = u32::try_from(left.as_secs()).unwrap_or(u32::MAX - 1).max(1);
                bytes[at..at + 4].copy_from_slice(&seconds.to_ne_bytes());
            }
            Unit::Milliseconds => {
                let milliseconds = u64::try_from(left.as_millis()).unwrap_or(u64::MAX).max(1);
                bytes[at..at + 8].copy_from_slice(&milliseconds.to_be_bytes());
            }
        }
    }
    bytes
}

/// An error in setting up a group's virtual addresses or gate.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    /// The network interface does not exist.
    #[error("cannot add {0}: there is no network interface {device}", device = .0.device)]
    NoDevice(Address),
    /// The network interface is down.
    #[error("cannot add {0}: {device} is down", device = .0.device)]
    DeviceDown(Address),
    /// The address is already on this host, and woodward did not add it there.
    #[error("cannot add {address}: it is already on {on}, and woodward did not add it")]
    Taken {
        /// The address.
        address: Address,
        /// The network interface that has the address.
        on: String,
    },
    /// The lease has no time left, so the address must not be added.
    #[error("cannot add {0}: the lease has expired, so this node may not run failover groups")]
    Over(Address),
    /// The kernel rejected an operation on an address.
    #[error("cannot {what} {address}: {why}")]
    Address {
        /// The operation: `add` or `remove`.
        what: &'static str,
        /// The address.
        address: Address,
        /// The kernel's error.
        why: io::Error,
    },
    /// The network interfaces or their addresses cannot be listed.
    #[error("cannot query the kernel for addresses: {0}")]
    Unknown(io::Error),
    /// An operation on the gate failed.
    #[error("cannot {what} the gate: {why}")]
    Gate {
        /// The operation, such as `set up` or `add a group to`.
        what: &'static str,
        /// The operating system's error.
        why: io::Error,
    },
    /// The gate needs cgroup v2, and this directory is not in such a hierarchy.
    #[error(
        "cannot set up the gate (the failover group's packet filter): {0} is not in a cgroup v2 hierarchy"
    )]
    NoGroups(PathBuf),
}

impl NetError {
    /// Returns whether the error may clear by itself, as when an interface does not exist yet or is
    /// not up yet.
    pub fn may_pass(&self) -> bool {
        matches!(self, NetError::NoDevice(_) | NetError::DeviceDown(_))
    }

    /// Returns a hint on how to fix the error, if there is one.
    pub fn hint(&self) -> Option<&'static str> {
        let (NetError::Address { why, .. } | NetError::Gate { why, .. } | NetError::Unknown(why)) =
            self
        else {
            return match self {
                NetError::Taken { .. } => Some(
                    "remove the address from the interface with ip addr del; configure a virtual IP address only in [failover]",
                ),
                NetError::DeviceDown(_) => Some("bring the interface up: ip link set DEVICE up"),
                _ => None,
            };
        };
        match (why.raw_os_error()?, self) {
            (libc::EPERM | libc::EACCES, _) => Some(
                "run as root or with CAP_NET_ADMIN to use virtual IP addresses and the gate (an nftables packet filter)",
            ),
            (
                libc::EAFNOSUPPORT | libc::EOPNOTSUPP | libc::EPROTONOSUPPORT | libc::ENOENT,
                NetError::Gate { .. },
            ) => Some("use a kernel with nf_tables and nft_socket (CONFIG_NFT_SOCKET)"),
            _ => None,
        }
    }
}

/// This woodward instance's part of the host's network configuration. It is cheap to clone, because
/// all state is in the kernel.
#[derive(Clone, Debug)]
pub struct Net {
    gate: gate::Gate,
}

/// The virtual addresses and the gate membership of one failover group.
#[derive(Clone, Debug)]
pub struct Presence {
    gate: Option<(gate::Gate, gate::Member)>,
    addresses: Vec<Address>,
}

impl Net {
    /// Creates a handle. The gate is named after the state directory `state`. `root` is woodward's
    /// root cgroup, which has one child for each failover group.
    pub fn new(state: &Path, root: &Path) -> Result<Net, NetError> {
        let name =
            cgroup::instance_id(state).map_err(|why| NetError::Gate { what: "name", why })?;
        let level = cgroup::level(root).ok_or_else(|| NetError::NoGroups(root.to_owned()))? + 1;
        Ok(Net { gate: gate::Gate::new(name, level) })
    }

    /// Removes the gate, and those of `addresses` that woodward has added. Continues after errors
    /// and returns them all.
    pub fn clear(&self, addresses: &[Address]) -> Vec<NetError> {
        let mut errors: Vec<NetError> = self.gate.remove().err().into_iter().collect();
        errors.extend(addresses.iter().filter_map(|address| address::remove(address).err()));
        errors
    }

    /// Sets up an empty gate, replacing any existing one.
    pub fn raise(&self) -> Result<(), NetError> {
        self.gate.install(&[])
    }

    /// Sets up the gate again after another program has removed it. The running `groups` are put
    /// behind it, and it is open to them for `left`.
    pub fn mend(&self, groups: &[&Presence], left: Duration) -> Result<(), NetError> {
        let members: Vec<_> =
            groups.iter().filter_map(|p| Some((p.gate.as_ref()?.1.clone(), left))).collect();
        self.gate.install(&members)
    }

    /// Returns the presence of one group. `directory` is the group's cgroup. If `gate` is set, that
    /// cgroup must exist now and while the group runs, because the gate identifies it by inode.
    pub fn presence(
        &self,
        directory: &Path,
        addresses: &[Address],
        gate: bool,
    ) -> Result<Presence, NetError> {
        let ips: Vec<IpAddr> = addresses.iter().map(|a| a.ip).collect();
        let member = if gate { Some(gate::Member::new(directory, &ips)?) } else { None };
        Ok(Presence { gate: member.map(|m| (self.gate.clone(), m)), addresses: addresses.to_vec() })
    }
}

impl Presence {
    /// The presence of a group that has neither a gate nor addresses.
    pub const NONE: Presence = Presence { gate: None, addresses: Vec::new() };

    /// Checks that the addresses can be added: their interfaces exist and are up, and they are not
    /// already in use on this host.
    pub fn check(&self) -> Result<(), NetError> {
        self.addresses.iter().try_for_each(address::check)
    }

    /// Puts the group behind the gate. Its packets are dropped until the keeper opens the gate.
    pub fn admit(&self) -> Result<(), NetError> {
        self.gate.as_ref().map_or(Ok(()), |(gate, member)| gate.admit(member))
    }

    /// Puts a group that is already running behind the gate. The gate is opened first, so that no
    /// packet is dropped.
    pub fn admit_open(&self, left: Duration) -> Result<(), NetError> {
        if let Some((gate, member)) = &self.gate {
            gate.open(member, left)?;
        }
        self.admit()
    }

    /// Removes from the gate whatever `next`, the group's new presence, does not have.
    pub fn dismiss_except(&self, next: &Presence) -> Result<(), NetError> {
        match (&self.gate, &next.gate) {
            (Some((gate, member)), Some((_, next))) => gate.dismiss(&member.without(next)),
            _ => self.dismiss(),
        }
    }

    pub fn has_gate(&self) -> bool {
        self.gate.is_some()
    }

    pub fn addresses(&self) -> &[Address] {
        &self.addresses
    }

    /// Removes the group from the gate.
    pub fn dismiss(&self) -> Result<(), NetError> {
        self.gate.as_ref().map_or(Ok(()), |(gate, member)| gate.dismiss(member))
    }

    /// Returns the renewals to use while the addresses are down. They cover only the gate.
    pub fn hidden(&self) -> Vec<Renewal> {
        self.gate.iter().map(|(gate, member)| gate.renewal(member)).collect()
    }

    /// Returns the renewals to use while the addresses are up. They cover the gate and the
    /// addresses.
    pub fn shown(&self) -> Result<Vec<Renewal>, NetError> {
        let mut renewals = self.hidden();
        for address in &self.addresses {
            renewals.push(address::renewal(address)?);
        }
        Ok(renewals)
    }

    /// Adds the addresses with the lifetime `left`. If one cannot be added, all are removed again.
    pub fn appear(&self, left: Duration) -> Result<(), NetError> {
        if let Some(address) = self.addresses.first()
            && left.is_zero()
        {
            return Err(NetError::Over(address.clone()));
        }
        let done = self.addresses.iter().try_for_each(|address| address::add(address, left));
        if done.is_err() {
            let _ = self.vanish();
        }
        done
    }

    /// Removes as many of the addresses as possible, and returns the first error.
    pub fn vanish(&self) -> Result<(), NetError> {
        let errors: Vec<_> =
            self.addresses.iter().filter_map(|a| address::remove(a).err()).collect();
        errors.into_iter().next().map_or(Ok(()), Err)
    }

    /// Announces the addresses to the neighbours: three times within a second, and once more after
    /// ten seconds. An address that is no longer on this host is skipped.
    ///
    /// Errors are ignored, because the neighbours eventually find the new location by themselves.
    pub async fn announce(self) {
        announce::announce(&self.addresses).await;
    }
}

// These tests create network namespaces.
#[cfg(all(test, feature = "all-tests"))]
mod tests;
