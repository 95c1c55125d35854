//! The reasons why a failover group would not survive the loss of its host, and what to do about
//! each.

use woodward_engine::cluster::Name;
use woodward_model::util::values::quantities::show_size;

use crate::cluster::store::etcd::inventory::Usage;

/// One reason against a failover, or one thing that is not known about it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Obstacle {
    // Decisions of operators.
    Suspended {
        is_pause: bool,
    },
    /// The group lists no other node.
    Alone,
    /// The group has a disk that only one node may mount, and no `fencing`.
    NeedsOperator,
    Drained(Name),
    /// The node was shut down, or has never joined.
    Left(Name),

    // Faults of a standby.
    Dead(Name),
    /// Placement passes over a live node, for the reasons in `why`.
    Ineligible {
        node: Name,
        group: Name,
        why: String,
        has_given_up: bool,
    },
    /// The releases differ, and `outdated` is the standby or the owner.
    OtherRelease {
        standby: Name,
        outdated: Name,
    },
    /// The releases differ while a deploy is under way on this node.
    Deploying(Name),
    /// The release on `node` is the newer one, and has failed there.
    FailedRelease {
        node: Name,
        other: Name,
        group: Name,
    },
    Lacks {
        node: Name,
        group: Name,
        what: String,
    },
    /// The group would run, but a scheduled job would lack its file system.
    JobLacks {
        node: Name,
        group: Name,
        what: String,
    },
    /// The standby has mounted a disk of the group.
    DiskMounted {
        node: Name,
        group: Name,
        point: String,
        /// Whether the mount is writable, and was there while another node ran the group.
        is_stale: bool,
    },
    /// The group would start on an empty directory.
    NoData {
        node: Name,
        group: Name,
        what: String,
    },
    NoLink {
        node: Name,
        device: Name,
    },
    CannotFence {
        node: Name,
        victim: Name,
        why: String,
    },
    /// The node can use none of the etcd members that would remain.
    NoMemberLeft(Name),

    // Faults of etcd.
    /// Only `left` of `all` members would remain. `cause` is the absence of a node that explains
    /// those `down`.
    NoQuorum {
        left: usize,
        all: usize,
        down: Vec<String>,
        cause: Option<Box<Obstacle>>,
    },
    /// These members are down, although the others would keep a quorum.
    MembersDown(Vec<String>),
    /// These two addresses belong to different etcd clusters.
    Separate([String; 2]),
    NearlyFull(Usage),
    Certificate {
        node: Name,
        warning: String,
    },

    // Doubts.
    /// The reporting node cannot reach etcd.
    CutOff(Name),
    /// The node has missed some heartbeats.
    Overdue(Name),
    /// The node has not finished its checks.
    Unchecked(Name),
    OlderWoodward(Name),
}

impl Obstacle {
    /// Returns whether this leaves the outcome open.
    pub(crate) fn is_doubt(&self) -> bool {
        matches!(
            self,
            Obstacle::CutOff(_)
                | Obstacle::Overdue(_)
                | Obstacle::Unchecked(_)
                | Obstacle::OlderWoodward(_)
        )
    }

    pub(crate) fn is_for_job(&self) -> bool {
        matches!(self, Obstacle::JobLacks { .. })
    }

    pub(super) fn is_planned(&self) -> bool {
        match self {
            Obstacle::Suspended { .. }
            | Obstacle::Alone
            | Obstacle::NeedsOperator
            | Obstacle::Drained(_)
            | Obstacle::Left(_) => true,
            Obstacle::NoQuorum { cause, .. } => {
                cause.as_ref().is_some_and(|cause| cause.is_planned())
            }
            _ => false,
        }
    }

    /// Returns what is wrong, as a clause.
    pub(crate) fn clause(&self) -> String {
        match self {
            Obstacle::Suspended { is_pause: true } => "failover is paused".to_owned(),
            Obstacle::Suspended { is_pause: false } => "maintenance mode is on".to_owned(),
            Obstacle::Alone => "`nodes` lists no other node".to_owned(),
            Obstacle::NeedsOperator => {
                "the failover needs an operator, because the group has a shared disk and no `fencing`"
                    .to_owned()
            }
            Obstacle::Drained(node) => format!("{node} is drained"),
            Obstacle::Left(node) => format!("{node} is not in the cluster"),
            Obstacle::Dead(node) => format!("{node} is dead"),
            Obstacle::Ineligible { node, group, why, .. } => {
                format!("{node} cannot take {group} ({why})")
            }
            Obstacle::OtherRelease { standby, .. } => format!("{standby} has a different release"),
            Obstacle::Deploying(node) => {
                format!("the releases differ while a deploy is under way on {node}")
            }
            Obstacle::FailedRelease { node, other, .. } => {
                format!("the release on {node} has failed, and {other} has a different release")
            }
            Obstacle::Lacks { node, group, what } => format!("{node} cannot start {group}: {what}"),
            Obstacle::JobLacks { node, group, what } => {
                format!("{node} cannot run a job of {group}: {what}")
            }
            Obstacle::DiskMounted { node, group, point, is_stale } => {
                let stale = if *is_stale { ", and that mount is stale" } else { "" };
                format!(
                    "{node} has the disk of {group}: {point} is mounted on this standby too{stale}"
                )
            }
            Obstacle::NoData { node, group, what } => {
                format!("{node} would start {group} without its data: {what}")
            }
            Obstacle::NoLink { node, device } => format!("{node} has no link on {device}"),
            Obstacle::CannotFence { node, victim, why } => {
                format!("{node} cannot fence {victim}: {why}")
            }
            Obstacle::NoMemberLeft(node) => {
                format!("{node} can use none of the etcd members that would remain")
            }
            Obstacle::NoQuorum { left, all, down, .. } => {
                let quorum =
                    format!("etcd would lose its quorum, with {left} of {all} members left");
                if down.is_empty() { quorum } else { format!("{}, so {quorum}", unusable(down)) }
            }
            Obstacle::MembersDown(down) => unusable(down),
            Obstacle::Separate([one, other]) => {
                format!("{one} and {other} list different etcd members")
            }
            Obstacle::NearlyFull(Usage { member, size, quota }) => {
                let percent = u128::from(*size) * 100 / u128::from(*quota).max(1);
                format!(
                    "etcd is nearly full: {member} uses {percent} % of its quota of {}",
                    show_size(*quota)
                )
            }
            Obstacle::Certificate { node, warning } => {
                format!("{warning}, and {node} needs it for etcd")
            }
            Obstacle::CutOff(node) => format!("{node} has no contact with etcd"),
            Obstacle::Overdue(node) => format!("{node} has missed its last heartbeats"),
            Obstacle::Unchecked(node) => format!("{node} has not finished its checks"),
            Obstacle::OlderWoodward(node) => {
                format!("{node} runs an older woodward, which does not make all checks")
            }
        }
    }

    /// Returns what an operator should do, in whole sentences.
    pub(crate) fn advice(&self) -> String {
        match self {
            Obstacle::Suspended { is_pause } => {
                let mode = if *is_pause { "pause" } else { "maintenance" };
                format!("When the work is done, run `woodward cluster {mode} off`.")
            }
            Obstacle::Alone => "Add a standby to `nodes`.".to_owned(),
            Obstacle::NeedsOperator => {
                "Add `fencing` to [failover]. Otherwise power off a lost node, and run `woodward cluster confirm NODE`."
                    .to_owned()
            }
            Obstacle::Drained(node) => format!("When the work is done, run `woodward cluster undrain {node}`."),
            Obstacle::Left(node) => format!("Start woodward on {node}, with the same `etcd` and `cluster` settings."),
            Obstacle::Dead(node) | Obstacle::Overdue(node) => {
                format!("Check the power and the network of {node}, and that woodward runs there.")
            }
            Obstacle::Ineligible { node, group, has_given_up: true, .. } => {
                format!("Run `woodward why {group}` on {node}, fix the cause, and run `woodward cluster forgive {group}`.")
            }
            Obstacle::Ineligible { node, group, .. } => {
                format!("Give {node} the tree file of {group}, or add another standby to `nodes`.")
            }
            Obstacle::OtherRelease { outdated, .. } => {
                format!("Run `woodward apply FILE -H {outdated}` with the current release.")
            }
            Obstacle::Deploying(_) => "Wait for the deploy to finish.".to_owned(),
            Obstacle::FailedRelease { node, group, .. } => format!(
                "Run `woodward why {group}` on {node}. If the release is at fault, run `woodward rollback {group} -H {node}`."
            ),
            Obstacle::Lacks { node, .. } | Obstacle::JobLacks { node, .. } => {
                format!("On {node}, provide what is missing, or release what a standby must not use.")
            }
            Obstacle::DiskMounted { node, group, is_stale: true, .. } => stale_mount_advice(group, node),
            Obstacle::DiskMounted { node, group, .. } => format!(
                "If {node} can write to a shared disk, power it off without a shutdown, stop {group} and check the file \
                 system. Only a read-only mount is safe to remove. If each node has a disk of its own, name the disks by \
                 UUID= in /etc/fstab instead. The UUIDs must differ."
            ),
            Obstacle::NoData { node, .. } => format!(
                "Add the file system to /etc/fstab on {node}, and mount it. Create the directory only if {node} is \
                 meant to use a disk of its own."
            ),
            Obstacle::NoLink { node, device } => format!("Check the cable and the switch port of {device} on {node}."),
            Obstacle::CannotFence { node, victim, .. } => {
                format!("Run `woodward cluster fence --test {victim}` on {node}, and fix the agent.")
            }
            Obstacle::NoMemberLeft(node) => {
                format!("List all members in the `etcd` setting on {node}, and check that it can reach them.")
            }
            Obstacle::NoQuorum { cause: Some(cause), .. } => cause.advice(),
            Obstacle::NoQuorum { down, .. } if down.is_empty() => {
                "Run etcd with three members on three different hosts.".to_owned()
            }
            Obstacle::NoQuorum { .. } | Obstacle::MembersDown(_) => {
                "Repair etcd (etcdctl endpoint health --cluster), and list all its members in the `etcd` setting."
                    .to_owned()
            }
            Obstacle::Separate(_) => {
                "Compare `etcdctl member list` on the members, and add the separate one to the cluster again."
                    .to_owned()
            }
            Obstacle::NearlyFull(_) => {
                "Set ETCD_AUTO_COMPACTION_RETENTION=1 on every member, and run `etcdctl compact REVISION` and \
                 `etcdctl defrag --cluster`. A full etcd stops all failover groups."
                    .to_owned()
            }
            Obstacle::Certificate { .. } => {
                "Renew the certificate. Open connections keep working without it, but the next one fails.".to_owned()
            }
            Obstacle::CutOff(_) => "Repair etcd (etcdctl endpoint status) or the network to it.".to_owned(),
            Obstacle::Unchecked(node) => {
                format!("If this lasts, look for a file system or a name service that hangs on {node}.")
            }
            Obstacle::OlderWoodward(node) => format!("Install this woodward on {node}, and run `woodward upgrade` there."),
        }
    }
}

/// Returns what to do about a stale mount on `node`, in whole sentences.
///
/// A running group stops last, because `node` could otherwise write over what the owner's unmount
/// has flushed. A group that is down has to be stopped first, or it would start without the check.
pub(in crate::cluster) fn stale_mount_advice(group: &str, node: &str) -> String {
    format!(
        "Power off {node} without a shutdown, because removing its mount would write its old cache to the disk. Run \
         `woodward cluster stop {group}` after that if {group} is running, and before that if it is down. Check the file \
         system, and then run `woodward cluster start {group}`. If {node} has a disk of its own that is a clone, give \
         that disk a new UUID instead."
    )
}

fn unusable(members: &[String]) -> String {
    match members {
        [member] => format!("the etcd member {member} is unreachable"),
        _ => format!("the etcd members {} are unreachable", members.join(", ")),
    }
}
