//! Takes the saved variables back together with a rollback, so that the next start runs the
//! restored release.

use std::collections::{BTreeMap, BTreeSet};

use woodward_model::util::report::Failure;
use woodward_model::util::sort::CollectMap;
use woodward_model::util::task::spawn_blocking;

use super::{Decision, Saver};
use crate::Who;
use crate::recovery::boot::NextStart;

impl Saver {
    fn flags_in_effect(&self, tree: &str) -> BTreeMap<String, String> {
        let applied = self.applied.load();
        applied
            .sources()
            .iter()
            .filter(|source| source.id == tree)
            .flat_map(|it| it.vars.clone())
            .collect_map()
    }

    /// Returns the variables of a tree whose running value is the saved one.
    pub(crate) fn variables_as_saved(&self, tree: &str) -> BTreeSet<String> {
        let running = self.flags_in_effect(tree);
        let saved = self.saved.with_variables(tree, &[]).into_iter();
        saved
            .filter(|(name, value)| running.get(name) == Some(value))
            .map(|(name, _)| name)
            .collect()
    }

    /// Makes the next start use the running values of these variables. Returns a note for the
    /// operator, unless there is nothing to change.
    pub(crate) async fn restore(
        &self,
        tree: &str,
        names: BTreeSet<String>,
        who: &Who,
    ) -> Result<Option<String>, Failure> {
        let changes = self.changes_to_restore(tree, names);
        if changes.is_empty() {
            return Ok(None);
        }
        let names = changes.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");

        if let Some(error) = self.new_error_at_next_start(tree, changes.clone()).await {
            return Ok(Some(format!(
                "the saved value of {names} was not restored, because the next start would fail: {error}; revert the files on disk, and repeat the rollback"
            )));
        }

        let decide = |(name, value): (String, Option<String>)| {
            (format!("var/{name}"), value.map(|value| Decision::new(Some(value), who)))
        };
        let _turn = self.turn.lock().await;
        let stored = self.store_decisions(tree, changes.into_iter().map(decide).collect()).await;
        stored.map_err(|failure| Failure {
            message: format!(
                "rolled back, but cannot restore the saved value of {names}: {}",
                failure.message
            ),
            ..failure
        })?;

        self.record_saved(tree, format!("saved variable {names} restored by {who}"), who);
        Ok(Some(format!("the next start will also use the restored value of {names}")))
    }

    fn changes_to_restore(
        &self,
        tree: &str,
        names: BTreeSet<String>,
    ) -> Vec<(String, Option<String>)> {
        let running = self.flags_in_effect(tree);
        let saved = BTreeMap::from_iter(self.saved.with_variables(tree, &[]));
        let given = self.applied.load().start_command().map(|command| command.vars.clone());
        let given = BTreeMap::from_iter(given.unwrap_or_default());

        let mut changes = Vec::new();
        for name in names.into_iter().filter(|name| running.get(name) != saved.get(name)) {
            // A saved copy of the command line's value would override later changes of the command
            // line.
            let value = running.get(&name).filter(|value| given.get(&name) != Some(*value));
            if value != saved.get(&name) {
                changes.push((name, value.cloned()));
            }
        }
        changes
    }

    /// Returns the error that these changes of the saved variables would cause at the next start.
    async fn new_error_at_next_start(
        &self,
        tree: &str,
        changes: Vec<(String, Option<String>)>,
    ) -> Option<String> {
        let applied = self.applied.load_full();
        let saved = self.saved.clone();
        let tree = tree.to_owned();
        let compare = move || {
            let mut next = NextStart::new(&applied, &saved);
            let before = next.invalid_trees();
            next.variables.insert(tree, changes);
            next.invalid_trees()
                .into_iter()
                .find(|it| before.iter().all(|other| other.file != it.file))
        };
        Some(spawn_blocking(compare).await.ok()??.error)
    }
}
