//! Finds the hosts that differ from their peers, or that would start something else after a reboot
//! or a failover.

use std::collections::{BTreeMap, BTreeSet};

use woodward_host::record::format::printable;
use woodward_server::control::hosts::protocol::Revision;

use super::release::Release;
use super::rollout;
use super::site::{Site, Surveyed};

/// A sentence about some hosts.
pub(super) struct Note {
    hosts: Vec<String>,
    text: String,
}

/// One tree on one host.
struct Instance<'h> {
    host: &'h str,
    current: &'h Revision,
    ledger: &'h [Revision],
    /// The cluster, if the tree is a failover group.
    cluster: Option<&'h str>,
}

impl Instance<'_> {
    /// Returns whether both should run the same. Hosts with files of their own share only the
    /// tree's ID, so peers are the nodes of a failover group, and hosts that have had the same
    /// revision.
    fn is_peer(&self, other: &Instance<'_>) -> bool {
        let is_shared = |own: &Revision| {
            own.took_effect() && other.ledger.iter().any(|it| it.digest == own.digest)
        };
        self.current.tree == other.current.tree
            && self.cluster == other.cluster
            && (self.cluster.is_some() || self.ledger.iter().any(is_shared))
    }
}

fn instances<'h>(site: &Site, hosts: &'h [Surveyed]) -> Vec<Instance<'h>> {
    let mut all = Vec::new();
    for (host, survey) in hosts.iter().filter_map(|host| Some((host.name.as_str(), host.survey()?)))
    {
        for ledger in rollout::ledgers(site, survey) {
            let Some(current) = ledger.iter().find(|revision| revision.in_effect) else { continue };
            let group = survey.groups.iter().find(|group| group.name == current.tree);
            all.push(Instance {
                host,
                current,
                ledger,
                cluster: group.map(|group| group.cluster.as_str()),
            });
        }
    }
    all
}

/// Returns a note for each set of peers that differ, and one if the last rollout has failed
/// halfway.
pub(super) fn between_hosts(site: &Site, hosts: &[Surveyed]) -> Vec<Note> {
    let all = instances(site, hosts);
    let mut sets: Vec<Vec<&Instance<'_>>> = Vec::new();
    for instance in &all {
        match sets.iter().position(|set| set.iter().any(|other| other.is_peer(instance))) {
            Some(at) => sets[at].push(instance),
            None => sets.push(vec![instance]),
        }
    }

    let mut notes = Vec::new();
    for set in sets {
        let mut by_digest: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for one in &set {
            by_digest.entry(&one.current.digest).or_default().push(one.host);
        }
        // The nodes of a failover group may have files of their own, such as an environment file.
        let shared = set[0].cluster.and(set[0].current.shared_digest.as_ref());
        let is_same_release =
            shared.is_some() && set.iter().all(|one| one.current.shared_digest.as_ref() == shared);
        if by_digest.len() < 2 || is_same_release {
            continue;
        }

        let parts: Vec<String> = by_digest
            .iter()
            .map(|(digest, hosts)| format!("{digest} on {}", hosts.join(", ")))
            .collect();
        let among = match set[0].cluster {
            Some(_) => "its nodes, so a failover may start something else",
            None => "hosts that had the same revision",
        };
        let text = format!("{} differs between {among}: {}", set[0].current.tree, parts.join("; "));
        notes.push(Note { hosts: set.iter().map(|one| one.host.to_owned()).collect(), text });
    }

    if let Some(id) = rollout::last(site, hosts) {
        let release = Release::by_source(&rollout::all_ledgers(site, hosts), id);
        let mut live = BTreeSet::new();
        let mut failed = BTreeSet::new();
        for one in &all {
            match one.ledger.iter().find(|revision| release.has_applied(revision)) {
                Some(revision) if revision.state == "live" => {
                    live.insert(one.host);
                }
                Some(revision) if matches!(revision.state.as_str(), "failed" | "refused") => {
                    failed.insert(one.host);
                }
                _ => {}
            }
        }

        if !live.is_empty() && !failed.is_empty() {
            let [on, off] =
                [&live, &failed].map(|hosts| Vec::from_iter(hosts.iter().copied()).join(", "));
            let text = format!("the last rollout is live on {on}, but has failed on {off}");
            notes.push(Note {
                hosts: live.union(&failed).map(|host| (*host).to_owned()).collect(),
                text,
            });
        }
    }

    notes
}

/// Returns the notes of [`between_hosts`], and those of each host about its next start.
pub(super) fn all(site: &Site, hosts: &[Surveyed]) -> Vec<Note> {
    let mut hosts_by_text: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for Instance { host, current, .. } in instances(site, hosts) {
        for notice in &current.notices {
            hosts_by_text
                .entry(format!("{}: {notice}", current.tree))
                .or_default()
                .push(host.to_owned());
        }
    }
    let own = hosts_by_text
        .into_iter()
        .map(|(text, hosts)| Note { text: format!("on {}, {text}", hosts.join(", ")), hosts });
    between_hosts(site, hosts).into_iter().chain(own).collect()
}

pub(super) fn about<'n>(notes: &'n [Note], host: &str) -> Vec<&'n str> {
    notes
        .iter()
        .filter(|note| note.hosts.iter().any(|name| name == host))
        .map(|note| note.text.as_str())
        .collect()
}

pub(super) fn lines(notes: &[Note]) -> String {
    notes.iter().map(|note| format!("note: {}\n", printable(&note.text))).collect()
}
