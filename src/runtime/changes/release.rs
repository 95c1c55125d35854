//! Describes the release of each failover group on this node, for the other nodes to compare.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};

use woodward_engine::cluster::release::Release;
use woodward_model::util::values::fnv1a;

use super::machine::{Cause, Revision, RevisionLedger};
use crate::Handle;
use crate::recovery::applied::Applied;

/// The author of the revision that gives a starting group its saved variables.
pub(crate) const BY_THE_CLUSTER: &str = "the cluster";

/// Computes releases, and keeps the digests of the files until the next change.
#[derive(Default)]
pub struct Releases {
    applied: Weak<Applied>,
    files: HashMap<String, u64>,
}

impl Releases {
    /// Returns the release of `tree` on this node, whose name is `node`.
    pub fn of(&mut self, handle: &Handle, tree: &str, node: &str) -> Option<Release> {
        let applied = handle.applied.load_full();
        if !self.applied.ptr_eq(&Arc::downgrade(&applied)) {
            *self = Releases { applied: Arc::downgrade(&applied), files: HashMap::new() };
        }
        if !self.files.contains_key(tree) {
            let digest = applied.snapshot(tree)?.shared_files_digest(&applied.options().host);
            self.files.insert(tree.to_owned(), digest);
        }

        let mut release = Release::default();
        release.files = *self.files.get(tree)?;
        release.deployed =
            handle.revisions.stored().ledgers.get(tree).and_then(deployed).unwrap_or(0);

        let saved: BTreeMap<String, String> =
            handle.saver.saved().with_variables(tree, &[]).into_iter().collect();
        for (name, value) in &applied.sources().iter().find(|source| source.id == tree)?.vars {
            let value = match saved.get(name) {
                None => Some(fingerprint(value)),
                Some(saved) if saved == value => None,
                // Any other node would start with the saved value, whatever it has now.
                Some(_) => Some(fingerprint(&format!("{value} on {node}"))),
            };
            release.variables.insert(fingerprint(name), value);
        }

        Some(release)
    }
}

/// The configuration of a tree that is in effect on this node, and the outcome of its deploy.
pub struct Deployment {
    /// It differs for other files or variables.
    pub identity: String,
    pub is_under_way: bool,
    pub has_failed: bool,
}

impl Deployment {
    pub fn of(handle: &Handle, tree: &str) -> Option<Deployment> {
        let stored = handle.revisions.stored();
        let ledger = stored.ledgers.get(tree)?;
        let current = ledger.current()?;

        let is_deploy = |revision: &Revision| {
            !matches!(revision.configuration.cause, Cause::Run | Cause::Found)
                && revision.origin.by != BY_THE_CLUSTER
        };
        let has_fault = current.crash_loop.is_some()
            || current.fault.as_ref().is_some_and(|it| it.is_revertible());
        Some(Deployment {
            identity: current.configuration.identity.clone(),
            is_under_way: ledger
                .revisions
                .iter()
                .any(|revision| is_deploy(revision) && revision.is_under_way()),
            has_failed: is_deploy(current) && has_fault && !current.has_served(),
        })
    }
}

/// Returns a digest of the files and variables of `tree` that all nodes of a failover group should
/// share.
pub(super) fn shared_digest(applied: &Applied, tree: &str) -> Option<String> {
    let snapshot = applied.snapshot(tree)?;
    let files = snapshot.shared_files_digest(&applied.options().host);
    Some(format!("{:016x}", fnv1a(format!("{files} {:?}", snapshot.vars()).bytes())))
}

fn fingerprint(text: &str) -> u32 {
    fnv1a(text.bytes()) as u32
}

/// Returns when an operator last asked for the configuration in effect. A boot or an automatic
/// change does not make a release newer.
fn deployed(ledger: &RevisionLedger) -> Option<u64> {
    let revisions =
        || ledger.before(u64::MAX).filter(|revision| revision.origin.by != BY_THE_CLUSTER);
    let is_requested = |revision: &Revision| {
        !matches!(revision.configuration.cause, Cause::Run | Cause::Found)
            && ledger.revisions.iter().all(|failed| failed.rolled_back_by != Some(revision.number))
    };

    let current = revisions().next()?;
    let request =
        revisions().find(|revision| revision.is_same(current) && is_requested(revision))?;
    Some(request.origin.at)
}
