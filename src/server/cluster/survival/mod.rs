//! Decides whether a failover group would survive the loss of its host, as a pure function of this
//! node's view and of what it knows about etcd.
//!
//! Each node checks what only it can see, and publishes the result. All nodes therefore reach the
//! same verdict. What has not been checked counts as unknown, and never as fine.
//!
//! | module | purpose |
//! |---|---|
//! | [`obstacle`] | the reasons against a survival, and their wording |
//! | [`self_check`] | what a node publishes about itself |
//! | [`host`] | whether this host has what a group's services need |
//! | [`usage`] | what a group uses on the active node, and how a standby differs |
//! | [`inspector`] | the tasks that repeat the checks |

mod host;
pub(super) mod inspector;
pub(crate) mod obstacle;
pub(super) mod self_check;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use woodward_engine::cluster::register::Phase;
use woodward_engine::cluster::release::Comparison;
use woodward_engine::cluster::{
    Fencing, Foreseen, Group, HeartbeatStatus, Name, Published, Register, View,
};
use woodward_host::record::format::rfc3339;
use woodward_model::util::sort::CollectMap;

use super::store::etcd::inventory::{Contact, Inventory, Voter};
use crate::cluster::lookup::{heartbeat_status, is_in_phase, node_of};
use obstacle::Obstacle;

/// etcd counts as nearly full from this share of its quota, in percent.
const NEARLY_FULL: u128 = 80;

/// What this node knows about etcd.
#[derive(Clone, Debug, Default)]
pub(crate) struct EtcdState {
    /// `None` until etcd has been queried.
    pub(super) inventory: Option<Arc<Inventory>>,
    pub(super) contact: Contact,
    pub(super) is_cut_off: bool,
}

/// Whether a group would survive the loss of its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    Yes,
    No,
    #[serde(other)]
    Unknown,
}

/// The verdict on one group, as the API reports it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Survival {
    pub verdict: Answer,
    /// A clause that names the node that would take over, or that says why none would.
    pub(crate) reason: String,
    /// What an operator should do, unless the verdict is yes.
    pub advice: Option<String>,
    /// Whether only decisions of operators are in the way.
    pub planned: bool,
    /// When the node that would take over last ran its release of the group, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_ran: Option<String>,
    /// For each standby that has found an obstacle on its host, that obstacle as a clause.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub standby_obstacles: BTreeMap<String, String>,
}

impl Survival {
    /// Returns the verdict as a clause whose subject is the group, which runs on `host`.
    pub fn describe(&self, host: &str) -> String {
        let reason = &self.reason;
        let proof = match &self.last_ran {
            Some(time) => format!("and last ran this release at {}", time.replace(".000", "")),
            None => "but is not known to have run this release".to_owned(),
        };

        match self.verdict {
            Answer::Yes => {
                format!(
                    "was checked for the loss of {host}, and no obstacle was found: {reason}, {proof}"
                )
            }
            Answer::No => format!("would not survive the loss of {host}: {reason}"),
            Answer::Unknown => format!("is not known to survive the loss of {host}: {reason}"),
        }
    }
}

/// What would keep one group from surviving the loss of its host.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Assessment {
    pub group: Name,
    /// The node that would take over.
    standby: Option<Name>,
    /// When that node last ran its release, in milliseconds since 1970.
    last_ran: Option<u64>,
    standby_obstacles: BTreeMap<String, String>,
    pub(super) obstacles: Vec<Obstacle>,
}

impl Assessment {
    /// Returns whether there may be more obstacles, because no standby has been checked.
    pub(super) fn is_incomplete(&self) -> bool {
        self.standby.is_none() && self.obstacles.first() != Some(&Obstacle::Alone)
            || self.obstacles.iter().any(|obstacle| {
                matches!(obstacle, Obstacle::Unchecked(_) | Obstacle::OlderWoodward(_))
            })
    }

    pub(crate) fn survival(&self) -> Survival {
        let is_certain = self.obstacles.iter().any(|obstacle| !obstacle.is_doubt());
        let decisive: Vec<&Obstacle> =
            self.obstacles.iter().filter(|it| it.is_doubt() != is_certain).collect();
        let reasons: Vec<String> = decisive.iter().map(|obstacle| obstacle.clause()).collect();

        let (verdict, reason) = match &self.standby {
            _ if is_certain => (Answer::No, reasons.join("; ")),
            Some(standby) if reasons.is_empty() => {
                (Answer::Yes, format!("{standby} would take over"))
            }
            _ => (Answer::Unknown, reasons.join("; ")),
        };
        Survival {
            verdict,
            reason,
            advice: decisive.first().map(|obstacle| obstacle.advice()),
            planned: !decisive.is_empty() && decisive.iter().all(|obstacle| obstacle.is_planned()),
            last_ran: self.last_ran.map(|at| rfc3339(at / 1000 * 1000)),
            standby_obstacles: self.standby_obstacles.clone(),
        }
    }
}

/// Returns the node that runs a group, or that ran it last.
pub(super) fn last_owner<'r>(register: &'r Register, group: &Name) -> Option<&'r Name> {
    register.owner(group).and_then(|(_, owner)| owner.node.as_ref().or(owner.from.as_ref()))
}

/// Returns whether a group is up on this node.
pub(super) fn is_active_here(view: &View, group: &Name) -> bool {
    view.term.is_some()
        && node_of(view, group) == Some(&view.me)
        && is_in_phase(view, group, Phase::Active)
}

/// Returns the obstacle if a node has mounted a disk of a group that it does not run.
fn mount_on(register: &Register, group: &Name, node: &Name) -> Option<Obstacle> {
    let stale = register.stale_mount(group, node);
    let point = stale.map(str::to_owned).or_else(|| register.mounted_disk(group, node))?;

    Some(Obstacle::DiskMounted {
        node: node.clone(),
        group: group.clone(),
        point,
        is_stale: stale.is_some(),
    })
}

/// Returns the obstacle that a node has found on its own host, if any.
pub(super) fn lack_of(register: &Register, group: &Name, node: &Name) -> Option<Obstacle> {
    if let Some(mount) = mount_on(register, group, node) {
        return Some(mount);
    }

    let published = Published::of(register, node);
    let Some(what) = published.lacks(group).filter(|what| !what.is_empty()).map(str::to_owned)
    else {
        let what = published.jobs_lack(group)?.to_owned();
        return Some(Obstacle::JobLacks { node: node.clone(), group: group.clone(), what });
    };
    let starts_empty = published.starts_empty(group);
    let node = node.clone();
    let group = group.clone();

    Some(if starts_empty {
        Obstacle::NoData { node, group, what }
    } else {
        Obstacle::Lacks { node, group, what }
    })
}

/// Returns why a standby has another release of a group than its owner, if it has. A release that
/// has failed or is still being deployed never makes the other node outdated.
pub(super) fn release_obstacle(
    register: &Register,
    group: &Name,
    standby: &Name,
    owner: &Name,
) -> Option<Obstacle> {
    let (newer, older) = match register.compare_release(group, standby, owner) {
        Comparison::Same => return None,
        Comparison::Newer => (standby, owner),
        _ => (owner, standby),
    };
    let published = |node: &Name| Published::of(register, node);

    Some(match [newer, older].into_iter().find(|node| published(node).is_deploying(group)) {
        Some(node) => Obstacle::Deploying(node.clone()),
        None if published(newer).has_release_failed(group) => Obstacle::FailedRelease {
            node: newer.clone(),
            other: older.clone(),
            group: group.clone(),
        },
        None => Obstacle::OtherRelease { standby: standby.clone(), outdated: older.clone() },
    })
}

/// Everything that a verdict rests on.
#[derive(Clone, Copy)]
pub(crate) struct Evidence<'a> {
    pub view: &'a View,
    pub etcd: &'a EtcdState,
}

impl Evidence<'_> {
    /// Assesses each group that this node has the tree of, and that is assigned to a live node.
    pub(crate) fn assess(&self) -> Vec<Assessment> {
        let view = self.view;
        let mut previews: BTreeMap<&Name, Vec<Foreseen>> = BTreeMap::new();
        let mut assessments = Vec::new();

        for group in &view.groups {
            let Some(host) =
                view.register.owner(&group.name).and_then(|(_, owner)| owner.node.as_ref())
            else {
                continue;
            };
            let is_stopping =
                view.register.wish(&group.name).is_some_and(|request| request.is_stop());
            if is_stopping || !self.etcd.is_cut_off && !self.is_alive(host) {
                continue;
            }

            let preview =
                previews.entry(host).or_insert_with(|| view.foresee(std::slice::from_ref(host)));
            let standby = preview
                .iter()
                .find(|one| one.group == group.name)
                .and_then(|one| one.to.clone().ok());
            let obstacles = self.obstacles(group, host, standby.as_ref());
            let last_ran = standby
                .as_ref()
                .and_then(|node| Published::of(&view.register, node).ran(&group.name));
            let lack = |node: &Name| {
                Some((node.to_string(), lack_of(&view.register, &group.name, node)?.clause()))
            };
            let standby_obstacles =
                group.nodes.iter().filter(|node| *node != host).filter_map(lack).collect_map();
            assessments.push(Assessment {
                group: group.name.clone(),
                standby,
                last_ran,
                standby_obstacles,
                obstacles,
            });
        }

        assessments
    }

    fn obstacles(&self, group: &Group, host: &Name, standby: Option<&Name>) -> Vec<Obstacle> {
        if self.view.register.maintenance().is_some() {
            return vec![Obstacle::Suspended { is_pause: self.view.register.pause().is_some() }];
        }
        if self.etcd.is_cut_off {
            return vec![Obstacle::CutOff(self.view.me.clone())];
        }

        let others = || group.nodes.iter().filter(|node| *node != host);
        // A second mount endangers the data even on a node that takes no groups, so it comes first.
        let alive = others().filter(|node| self.is_alive(node));
        let mut found: Vec<Obstacle> =
            alive.filter_map(|node| mount_on(&self.view.register, &group.name, node)).collect();

        let mut of_standbys: Vec<Obstacle> = match standby {
            Some(standby) => {
                let dead = std::slice::from_ref(host);
                let mut obstacles = self.takeover_obstacles(&group.name, standby, dead);
                obstacles.extend(self.standby_risks(group, host, standby));
                obstacles
            }
            None if others().next().is_none() => vec![Obstacle::Alone],
            None if !found.is_empty() => others().filter_map(|node| self.absence(node)).collect(),
            None => others().map(|node| self.why_ineligible(group, node)).collect(),
        };
        of_standbys.retain(|obstacle| !found.contains(obstacle));
        found.extend(of_standbys);

        found.extend(self.etcd_risks());
        found.extend(
            [Some(host), standby]
                .into_iter()
                .flatten()
                .find_map(|node| self.certificate_risk(node)),
        );
        // This one is permanent, so the advice for any other obstacle comes first.
        if group.fencing == Fencing::Manual {
            found.push(Obstacle::NeedsOperator);
        }
        found
    }

    /// Returns why `standby` would fail to take a group over from the `dead` nodes, although
    /// placement chooses it, and what is not known about that.
    pub(crate) fn takeover_obstacles(
        &self,
        group: &Name,
        standby: &Name,
        dead: &[Name],
    ) -> Vec<Obstacle> {
        let node = || standby.clone();
        let published = Published::of(&self.view.register, standby);
        let mut found = Vec::from_iter(self.quorum_loss(dead));

        let register = &self.view.register;
        let owner = last_owner(register, group).map(|owner| Published::of(register, owner));
        let is_behind = owner.is_some_and(|owner| self_check::is_behind(published, group, owner));
        let is_older =
            owner.is_some_and(|owner| self_check::ignores_usage(published, group, owner));
        match published.lacks(group) {
            _ if !published.exists() => found.push(Obstacle::OlderWoodward(node())),
            Some("") if is_older => found.push(Obstacle::OlderWoodward(node())),
            Some("") if is_behind => found.push(Obstacle::Unchecked(node())),
            None => found.push(Obstacle::Unchecked(node())),
            Some(_) => {
                found.extend(lack_of(register, group, standby).filter(|it| !it.is_for_job()))
            }
        }
        if let Some(device) = self.view.register.lost_link(group, standby) {
            found.push(Obstacle::NoLink { node: node(), device: device.clone() });
        }

        let needs_fencing =
            self.view.groups.iter().any(|it| it.name == *group && it.fencing == Fencing::Required);
        for victim in dead {
            if needs_fencing && let Some(why) = published.fence_fault(victim) {
                found.push(Obstacle::CannotFence {
                    node: node(),
                    victim: victim.clone(),
                    why: why.to_owned(),
                });
            }
        }

        let is_checked = |node: &Name| {
            let published = Published::of(&self.view.register, node);
            !published.exists() || published.hosted().is_some()
        };
        if self.etcd.inventory.is_none() {
            found.push(Obstacle::Unchecked(self.view.me.clone()));
        } else if let Some(unchecked) = dead.iter().chain([standby]).find(|node| !is_checked(node))
        {
            found.push(Obstacle::Unchecked(unchecked.clone()));
        } else if let Some(reached) = published.reached()
            && found.is_empty()
            && !self.surviving_members(dead).any(|voter| reached.contains(&voter.id))
        {
            found.push(Obstacle::NoMemberLeft(node()));
        }

        found.dedup();
        found
    }

    /// Returns what speaks against a standby that would start the group.
    fn standby_risks(&self, group: &Group, host: &Name, standby: &Name) -> Vec<Obstacle> {
        let register = &self.view.register;
        let mut found = Vec::from_iter(release_obstacle(register, &group.name, standby, host));

        if let Some(member) = register.member(standby)
            && let HeartbeatStatus::Fresh { at } = heartbeat_status(self.view, standby)
            && *standby != self.view.me
            && self.view.now.since(at) > member.timing.beat * 4
        {
            found.push(Obstacle::Overdue(standby.clone()));
        }

        found
    }

    fn why_ineligible(&self, group: &Group, node: &Name) -> Obstacle {
        self.absence(node).unwrap_or_else(|| Obstacle::Ineligible {
            node: node.clone(),
            group: group.name.clone(),
            why: self.view.why_not(&group.name, node).join(", "),
            has_given_up: self.view.register.avoid(&group.name, node).is_some(),
        })
    }

    /// Returns why a node takes no groups, or `None` if it does.
    pub(super) fn absence(&self, node: &Name) -> Option<Obstacle> {
        let register = &self.view.register;
        // A node that is leaving announces that it has no trees.
        let is_leaving = register.member(node).is_none_or(|member| member.groups.is_empty());

        match heartbeat_status(self.view, node) {
            _ if register.drained(node).is_some() => Some(Obstacle::Drained(node.clone())),
            _ if is_leaving => Some(Obstacle::Left(node.clone())),
            _ if self.is_alive(node) => None,
            HeartbeatStatus::Silent { .. } | HeartbeatStatus::Fenced => {
                Some(Obstacle::Dead(node.clone()))
            }
            HeartbeatStatus::Absent | HeartbeatStatus::Fresh { .. } => {
                Some(Obstacle::Left(node.clone()))
            }
        }
    }

    pub(super) fn is_alive(&self, node: &Name) -> bool {
        if *node == self.view.me {
            self.view.term.is_some()
        } else {
            matches!(heartbeat_status(self.view, node), HeartbeatStatus::Fresh { .. })
        }
    }

    // ------------------------------------------------------------------ etcd

    fn voters(&self) -> &[Voter] {
        self.etcd.inventory.as_ref().map_or(&[], |inventory| &inventory.voters)
    }

    /// Returns whether a member runs on the host of `node`. An earlier woodward does not publish
    /// that, so names count too.
    fn is_hosted(&self, voter: &Voter, node: &Name) -> bool {
        let is_node = |name: &String| {
            let has_domain = |long: &str, short: &str| long.split('.').next() == Some(short);
            name.eq_ignore_ascii_case(node) || has_domain(name, node) || has_domain(node, name)
        };
        let published = Published::of(&self.view.register, node).hosted().unwrap_or_default();

        published.contains(&voter.id) || is_node(&voter.name) || voter.hosts.iter().any(is_node)
    }

    /// Returns whether a member works. Other nodes vouch for a member that is not in this node's
    /// settings.
    fn is_up(&self, voter: &Voter) -> bool {
        let Contact { working, failing, .. } = &self.etcd.contact;
        let vouches = |(node, _): &(Name, HeartbeatStatus)| {
            let reached = || Published::of(&self.view.register, node).reached().unwrap_or_default();
            *node != self.view.me && self.is_alive(node) && reached().contains(&voter.id)
        };

        working.contains(&voter.id)
            || !failing.contains(&voter.id) && self.view.seen.iter().any(vouches)
    }

    fn surviving_members<'s>(&'s self, dead: &'s [Name]) -> impl Iterator<Item = &'s Voter> {
        let survives = |voter: &&Voter| {
            self.is_up(voter) && !dead.iter().any(|node| self.is_hosted(voter, node))
        };
        self.voters().iter().filter(survives)
    }

    /// Returns the members that do not work, each with the absence of its node if that explains it.
    pub(super) fn members_down(&self) -> Vec<(String, Option<Obstacle>)> {
        let absence = |voter: &Voter| {
            let mut nodes = self.view.seen.iter().map(|(node, _)| node);
            nodes.find(|node| self.is_hosted(voter, node)).and_then(|node| self.absence(node))
        };
        let down = self.voters().iter().filter(|voter| !self.is_up(voter));

        down.map(|voter| (voter.name.clone(), absence(voter))).collect()
    }

    /// Returns whether the members that do not work all run on hosts without a node.
    pub(super) fn are_only_other_hosts_down(&self) -> bool {
        let mut down = self.voters().iter().filter(|voter| !self.is_up(voter));
        down.all(|voter| self.view.seen.iter().all(|(node, _)| !self.is_hosted(voter, node)))
    }

    /// Returns the obstacle if etcd would have no quorum without the hosts of the `dead` nodes.
    pub(crate) fn quorum_loss(&self, dead: &[Name]) -> Option<Obstacle> {
        let all = self.voters().len();
        let left = self.surviving_members(dead).count();
        if all == 0 || left * 2 > all {
            return None;
        }

        let (down, absences): (Vec<String>, Vec<Option<Obstacle>>) =
            self.members_down().into_iter().unzip();
        let cause =
            absences.into_iter().collect::<Option<Vec<Obstacle>>>().and_then(|mut all| all.pop());
        Some(Obstacle::NoQuorum { left, all, down, cause: cause.map(Box::new) })
    }

    /// Returns what threatens etcd whichever host is lost.
    pub(super) fn etcd_risks(&self) -> Vec<Obstacle> {
        let Some(inventory) = &self.etcd.inventory else { return Vec::new() };
        let mut usages = inventory.usage.iter();
        let full = usages
            .find(|usage| u128::from(usage.size) * 100 >= u128::from(usage.quota) * NEARLY_FULL);

        let separate = inventory.disagreeing.clone().map(Obstacle::Separate);
        separate.into_iter().chain(full.cloned().map(Obstacle::NearlyFull)).collect()
    }

    /// Returns what may soon keep `standby` from using etcd.
    pub(crate) fn risks(&self, standby: &Name) -> impl Iterator<Item = Obstacle> + use<> {
        self.certificate_risk(standby).into_iter().chain(self.etcd_risks())
    }

    pub(super) fn certificate_risk(&self, node: &Name) -> Option<Obstacle> {
        let warning = Published::of(&self.view.register, node).certificate()?;
        Some(Obstacle::Certificate { node: node.clone(), warning: warning.to_owned() })
    }
}
