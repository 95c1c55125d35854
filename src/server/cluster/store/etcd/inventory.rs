//! Finds out what etcd consists of, and what is about to run out: its members and their hosts, its
//! quota and the certificates. The result serves only the verdict on a failover, and no decision
//! depends on it.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value as Json;
use tokio::net::lookup_host;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use woodward_host::net::http::{Place, is_loopback};
use woodward_host::os::channels::listeners::is_own_address;
use woodward_model::util::sort::StableSort;
use woodward_model::util::task::boxed;

use super::fault::MemberFault;
use super::gateway::{self, SEPARATE, Unchecked};
use super::member::Member;
use super::{DEFAULT_PORT, Etcd, Shared};
use crate::cluster::store::{Seat, Store};

/// etcd's default for `--quota-backend-bytes`.
const DEFAULT_QUOTA: u64 = 2 << 30;

/// A member that counts toward etcd's quorum.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Voter {
    /// The member's ID, or 0 if it is unknown.
    pub id: u64,
    pub name: String,
    pub urls: Vec<String>,
    /// The host names and IP addresses in its URLs.
    pub hosts: Vec<String>,
    /// Whether it runs on this host.
    pub is_local: bool,
}

/// The size of a member's database and its limit, in bytes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Usage {
    pub member: String,
    pub size: u64,
    pub quota: u64,
}

/// The slowly changing facts about etcd.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Inventory {
    pub voters: Vec<Voter>,
    /// Two addresses from the settings that disagree about the members.
    pub disagreeing: Option<[String; 2]>,
    pub usage: Vec<Usage>,
    /// The certificate that expires first: what it belongs to, and the time in milliseconds since
    /// 1970.
    pub certificate: Option<(String, u64)>,
}

/// Which members this node can use at the moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Contact {
    pub seats: Vec<Seat>,
    /// The IDs of the members whose last request has succeeded, and of those whose last request
    /// has failed.
    pub working: BTreeSet<u64>,
    pub failing: BTreeSet<u64>,
    /// Whether the hosts of too many members are silent. etcd may then work for the other nodes.
    pub is_isolated: bool,
    /// Whether every member fails although its host answers. etcd then fails for the other nodes
    /// too, and no host is known to have died with it.
    pub is_down: bool,
}

/// What one member has reported.
struct Reading {
    address: String,
    voters: Option<Vec<Voter>>,
    usage: Option<Usage>,
    certificate: Option<u64>,
}

impl Etcd {
    /// Returns the results of the latest requests, without sending one.
    pub(crate) fn contact(&self) -> Contact {
        let members = &self.0.members;
        let seats = self.members();
        let ids = |works: bool| {
            let all = members.iter().zip(&seats).filter(|(_, seat)| seat.fault.is_none() == works);
            all.filter_map(|(member, _)| member.id()).collect()
        };
        let silent = members.iter().filter(|member| member.is_host_silent()).count();

        Contact {
            working: ids(true),
            failing: ids(false),
            is_isolated: silent * 2 >= members.len(),
            is_down: silent == 0 && seats.iter().all(|seat| seat.fault.is_some()),
            seats,
        }
    }

    /// Queries all members. Returns `None` if none responds.
    pub(crate) async fn inventory(&self) -> Option<Inventory> {
        let shared = &self.0;
        shared.common.cluster()?;
        let until = Instant::now() + shared.request_timeout() * 2;

        let mut queries = JoinSet::new();
        for member in shared.members.iter().cloned() {
            queries.spawn(boxed(read_member(member, until)));
        }
        let mut readings = queries.join_all().await;
        readings.stable_sort_by(|one, other| one.address.cmp(&other.address));

        let mut lists = readings.iter().filter_map(|it| Some((&it.address, it.voters.as_ref()?)));
        let first = lists.next();
        let other = lists.find(|(_, voters)| first.is_some_and(|(_, first)| first != *voters));
        let voters = match first {
            Some((_, voters)) => voters.clone(),
            None if shared.members.iter().any(|member| member.hides_members()) => {
                shared.configured_voters()
            }
            None => return None,
        };

        let of_members = readings.iter().filter_map(|it| {
            Some((format!("the certificate chain of {}", it.address), it.certificate?))
        });
        let own = shared.common.credentials.tls().map(|tls| tls.expiries()).unwrap_or_default();

        Some(Inventory {
            voters: shared.locate(voters).await,
            disagreeing: first
                .zip(other)
                .map(|((one, _), (other, _))| [one.clone(), other.clone()]),
            usage: readings.iter().filter_map(|it| it.usage.clone()).collect(),
            certificate: own.into_iter().chain(of_members).min_by_key(|(_, at)| *at),
        })
    }
}

async fn read_member(member: Arc<Member>, until: Instant) -> Reading {
    let voters = list_voters(&member, until).await;
    let status = member.query(gateway::STATUS, until).await.ok();
    let size = status.and_then(|Unchecked(status)| number(&status["dbSize"]));

    let (size, quota) = member.size_and_quota(size, until).await;
    let usage = size.map(|size| Usage {
        member: member.name.clone(),
        size,
        quota: quota.unwrap_or(DEFAULT_QUOTA),
    });

    Reading {
        address: member.name.clone(),
        voters,
        usage,
        certificate: member.certificate_expiry(until).await,
    }
}

fn number(value: &Json) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

/// Returns the voting members of the etcd cluster to which `member` belongs.
async fn list_voters(member: &Arc<Member>, until: Instant) -> Option<Vec<Voter>> {
    let response = member.query(gateway::MEMBERS, until).await;
    member.set_hides_members(response.as_ref().is_err_and(|fault| fault.refused));

    let voter = |entry: &Json| {
        let urls = ["clientURLs", "peerURLs"]
            .into_iter()
            .filter_map(|field| entry[field].as_array())
            .flatten();
        let urls: Vec<String> = urls.filter_map(Json::as_str).map(str::to_owned).collect();
        let places = urls.iter().filter_map(|url| Place::read(url, Some(DEFAULT_PORT)).ok());
        let hosts = places.map(|place| place.host).collect();
        let id = number(&entry["ID"]).unwrap_or_default();
        // A member that has been added has no name until it starts.
        let name = entry["name"].as_str().map_or_else(|| format!("{id:x}"), str::to_owned);

        Voter { id, name, urls, hosts, is_local: false }
    };

    let Unchecked(response) = response.ok()?;
    let entries = response["members"].as_array()?.iter();
    let mut voters: Vec<Voter> =
        entries.filter(|entry| entry["isLearner"] != true).map(voter).collect();
    voters.stable_sort_by_key(|voter| voter.id);
    Some(voters)
}

impl Shared {
    /// Returns the members in the settings, for an etcd that shows its list only to administrators.
    fn configured_voters(&self) -> Vec<Voter> {
        let mut voters: Vec<Voter> = Vec::new();
        for member in &self.members {
            let id = member.id().unwrap_or_default();
            if id == 0 || voters.iter().all(|voter| voter.id != id) {
                let hosts = vec![member.host().to_owned()];
                voters.push(Voter { id, name: member.name.clone(), hosts, ..Voter::default() });
            }
        }

        voters
    }

    /// Adds the addresses from the settings to the members, and marks the members on this host.
    async fn locate(&self, mut voters: Vec<Voter>) -> Vec<Voter> {
        let until = Instant::now() + self.request_timeout();
        for voter in &mut voters {
            let configured = self.members.iter().filter(|member| member.id() == Some(voter.id));
            voter.hosts.extend(configured.map(|member| member.host().to_owned()));
            // Every host has the loopback addresses, so they do not identify one.
            voter
                .hosts
                .retain(|host| !is_loopback(host) && !["0.0.0.0", "::"].contains(&host.as_str()));
            voter.hosts.dedup();

            for host in &voter.hosts {
                if let Ok(Ok(mut addresses)) =
                    timeout_at(until, lookup_host((host.as_str(), 0))).await
                {
                    voter.is_local |= addresses.any(|address| is_own_address(address.ip()));
                }
            }
        }

        voters
    }

    /// Fails if two members with the same IDs are different programs. etcd derives both IDs from
    /// its first configuration, so all etcds that were first started with the defaults have the
    /// same ones.
    pub(super) async fn require_one_etcd(
        &self,
        members: &[Arc<Member>],
        until: Instant,
    ) -> Result<(), MemberFault> {
        for (at, member) in members.iter().enumerate() {
            let Some(twin) = members[..at].iter().find(|other| other.id() == member.id()) else {
                continue;
            };

            let lists = tokio::join!(list_voters(member, until), list_voters(twin, until));
            match lists {
                (Some(one), Some(other)) if one != other => {
                    let fault = MemberFault::refused(
                        false,
                        format!("{SEPARATE}: each was first started alone"),
                    );
                    for member in &self.members {
                        member.note_fault(&fault);
                    }
                    return Err(fault);
                }
                (Some(_), None) | (None, Some(_)) => {
                    return Err(MemberFault::unreachable(false, "it does not list its members"));
                }
                _ => {}
            }
        }

        Ok(())
    }
}
