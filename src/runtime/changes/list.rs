//! Describes revisions for clients.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use woodward_host::record::analysis::condition::Externals;
use woodward_host::record::format::rfc3339;
use woodward_model::tree;
use woodward_model::util::input::{self, hang};
use woodward_model::util::secrets::hide_value;
use woodward_model::util::sort::StableSort;
use woodward_model::util::sync::Locked;

use super::failed_release::FailedRelease;
use super::machine::{Cause, Machine, Revision, Stage};
use super::store::{Snapshot, Store, digest_of, revisions_directory};
use super::{Revisions, report};
use crate::Handle;
use crate::apply::note_on_overdue_steps;
use crate::plans::values;
use crate::recovery::applied::Applied;

/// How long a query waits for a step that is being stored.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);

/// A revision, as `GET /v1/revisions` returns it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RevisionEntry {
    pub tree: String,
    pub number: u64,
    /// A digest of the files and variables. It is empty if the files were invalid.
    pub digest: String,
    /// For the revision in effect, a digest without the files that may differ between the nodes of
    /// a failover group.
    #[serde(default)]
    pub(crate) shared_digest: Option<String>,
    /// The Git commit that was checked out when its named files were read, if there was exactly
    /// one.
    #[serde(default)]
    pub commit: Option<String>,
    pub state: Stage,
    pub(crate) cause: Cause,
    pub(crate) rollback_to: Option<u64>,
    pub by: String,
    pub message: Option<String>,
    pub at: String,
    /// How it differs from the configuration before it, in a few words.
    pub change: String,
    pub in_effect: bool,
    /// Whether the revision or its automatic rollback is under way.
    pub pending: bool,
    pub error: Option<String>,
    /// The exit code of the command that has asked for it, once it has an outcome.
    pub code: Option<u8>,
    pub rolled_back_by: Option<u64>,
    /// The revision that undoes this one. It is `None` if the tree did not run before.
    pub(crate) fallback: Option<u64>,
    /// Whether its services have run, even if they failed at first.
    #[serde(default)]
    pub served: bool,
    /// The service that went into a crash loop without ever having run steadily.
    #[serde(default)]
    pub crash_loop: Option<String>,
    /// Whether a plain rollback would change the tree to this revision.
    #[serde(default)]
    pub(crate) rollback_target: bool,
    pub rollout: Option<String>,
    /// For the revision in effect, what would be lost or different after a reboot.
    pub notices: Vec<String>,
    /// The difference from the revision before it. It is filled only if one revision is requested.
    pub difference: Vec<Difference>,
}

/// A variable, file or key that differs between two revisions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Difference {
    /// The path of a service or supervisor. It is that of the tree for variables and files.
    pub path: String,
    pub key: String,
    pub from: Option<String>,
    pub to: Option<String>,
}

fn describe(machine: &Machine, tree: &str, revision: &Revision) -> RevisionEntry {
    let Revision { number, configuration, origin, fault, .. } = revision.clone();
    let target = machine.ledgers.get(tree).and_then(|ledger| {
        let current = ledger.current()?;
        ledger
            .rollback_target()
            .filter(|target| !target.is_same(current) || current.stage == Stage::Failed)
    });

    RevisionEntry {
        tree: tree.to_owned(),
        number,
        digest: digest_of(&configuration.identity).to_owned(),
        shared_digest: None,
        commit: configuration.commit,
        state: revision.stage,
        cause: configuration.cause,
        rollback_to: configuration.source,
        by: origin.by,
        message: origin.message,
        at: rfc3339(origin.at),
        change: configuration.summary,
        in_effect: machine.ledgers.get(tree).is_some_and(|ledger| ledger.in_effect == Some(number)),
        pending: revision.is_under_way() || machine.is_reverting(tree, number),
        error: fault.as_ref().map(|fault| report::describe(fault).to_owned()),
        code: (!revision.is_under_way())
            .then(|| fault.as_ref().map_or(0, |fault| report::code_of(fault).number())),
        rolled_back_by: revision.rolled_back_by,
        fallback: revision.fallback,
        served: revision.has_served(),
        crash_loop: revision.crash_loop.clone(),
        rollback_target: target.is_some_and(|target| target.number == number),
        rollout: origin.rollout,
        notices: Vec::new(),
        difference: Vec::new(),
    }
}

/// Compares the stored files of two revisions. It blocks on the file system.
fn compare(
    store: &Store,
    applied: &Applied,
    tree: &str,
    revisions: [&Revision; 2],
) -> Option<Vec<Difference>> {
    let [old, new] = revisions.map(|it| store.read_snapshot(tree, &it.configuration.identity).ok());
    let (mut old, mut new) = (old?, new?);
    let running =
        applied.sources().iter().find(|source| source.id == tree).map_or(&[][..], |it| &it.vars);
    old.restore_secrets(running);
    new.restore_secrets(running);
    let of_tree = |key: String, from, to| Difference { path: tree.to_owned(), key, from, to };
    let (from, to) = (old.vars(), new.vars());
    let names: BTreeMap<_, _> = from.iter().chain(&to).collect();
    let mut all = Vec::new();
    for name in names.into_keys().filter(|name| from.get(*name) != to.get(*name)) {
        let shown = |value: Option<&&String>| value.map(|value| hide_value(name, value));
        all.push(of_tree(format!("--var {name}"), shown(from.get(name)), shown(to.get(name))));
    }
    all.extend(
        new.differing_files(&old)
            .into_iter()
            .map(|path| of_tree(format!("file {path}"), None, None)),
    );
    let variables = &revisions[1].configuration.changed_variables;
    all.extend(
        variables.iter().map(|name| of_tree(format!("environment variable {name}"), None, None)),
    );

    let keys =
        |it: &Snapshot| tree::read_for_apply(&it.source.file, &applied.options_for(it, None)).1;
    for (path, value) in values::between(&keys(&old), &keys(&new)) {
        all.push(Difference { path, key: value.key, from: value.from, to: value.to });
    }
    Some(all)
}

/// Reads the revisions of one tree, or of all trees, from a state directory. No revision is in
/// effect, because no daemon runs these trees.
pub fn stored_revisions(
    state: &Path,
    only: Option<&str>,
    number: Option<u64>,
) -> Vec<RevisionEntry> {
    let store = Store::for_reading(None, Some(state.to_owned()));
    let applied = Applied::new(None, &tree::Options::of_this_process(), Vec::new());
    let mut directories = input::list(&revisions_directory(state, "")).unwrap_or_default();
    directories.stable_sort();

    let mut all = Vec::new();
    let trees =
        directories.iter().filter_map(|it| Some(it.file_name()?.to_str()?.replace('+', "/")));
    for tree in trees.filter(|tree| only.is_none_or(|only| only == tree)) {
        let ledger = store.read_ledger(&tree).unwrap_or_default();
        for revision in
            ledger.revisions.iter().rev().filter(|it| number.is_none_or(|n| n == it.number))
        {
            let mut entry = describe(&Machine::default(), &tree, revision);
            if number.is_some()
                && let Some(earlier) = ledger.before(revision.number).next()
            {
                entry.difference =
                    compare(&store, &applied, &tree, [earlier, revision]).unwrap_or_default();
            }
            all.push(entry);
        }
    }
    all
}

impl Revisions {
    /// Adds the tree file and the revision in effect to the status rows of the roots.
    pub(crate) fn add_to_status(&self, extras: &mut Externals) {
        for source in self.applied.load().sources() {
            let extra = extras.entry(source.id.clone()).or_default();
            extra.tree_file = Some(source.file.display().to_string());
        }
        for (tree, ledger) in &self.stored().ledgers {
            if let Some(current) = ledger.current() {
                let extra = extras.entry(tree.clone()).or_default();
                extra.revision = Some(current.number);
                extra.revision_digest = Some(digest_of(&current.configuration.identity).to_owned());
            }
        }
    }

    /// Returns the revisions of a tree, newest first, or only the one with this `number`.
    pub(crate) async fn list(
        &self,
        runtime: &Handle,
        tree: &str,
        number: Option<u64>,
    ) -> Vec<RevisionEntry> {
        // An outcome that is already visible in the status is usually being stored.
        drop(tokio::time::timeout(STORE_TIMEOUT, self.lock()).await);
        let machine = self.stored();
        let Some(ledger) = machine.ledgers.get(tree) else { return Vec::new() };

        let mut all = Vec::new();
        for revision in ledger
            .revisions
            .iter()
            .rev()
            .filter(|it| number.is_none_or(|number| number == it.number))
        {
            let mut entry = describe(&machine, tree, revision);
            if entry.in_effect {
                #[cfg(feature = "full")]
                {
                    entry.shared_digest = super::release::shared_digest(&self.applied.load(), tree);
                }
                // The note on a failed release already says what the next start would read.
                let failed = self.failed_releases.locked().get(tree).map(FailedRelease::describe);
                entry.notices = self.next_start(tree, revision.stage, failed.is_none()).await;
                entry.notices.extend(note_on_overdue_steps(runtime, revision));
                match failed {
                    Some(text) => entry.notices.push(text),
                    None => entry.notices.extend(runtime.new_code(tree).await),
                }
                entry.notices.extend(self.store().error(tree));
                if !self.store().has_state_directory() && revision.number > 1 {
                    entry.notices.push(
                        "the revisions will not survive a reboot: there is no state directory"
                            .to_owned(),
                    );
                }
            }

            if number.is_some()
                && let Some(earlier) = ledger.before(revision.number).next()
            {
                let [old, new] = [earlier, revision].map(Revision::clone);
                let store = self.store().clone();
                let applied = self.applied.load_full();
                let tree = tree.to_owned();
                let compare = move || compare(&store, &applied, &tree, [&old, &new]);
                entry.difference =
                    hang::in_background("compare", &[], compare).await.unwrap_or_default();
            }

            all.push(entry);
        }
        all
    }
}
