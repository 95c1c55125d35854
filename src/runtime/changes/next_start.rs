//! Finds out how the next cold start would differ from the configuration in effect.
//!
//! A cold start reads the files of its command line from disk, with the variables of the command
//! line and the saved ones.

use std::collections::BTreeSet;
use std::time::Duration;

use woodward_host::settings::boot;
use woodward_model::tree::{self, Options};
use woodward_model::util::input::hang;
use woodward_model::util::secrets::{HIDDEN, hide_value};
use woodward_model::util::sort::CollectMap;
use woodward_model::util::values::shell_quote;

use super::Revisions;
use super::drift::edited_files;
use super::machine::Stage;
use super::store::Snapshot;
use crate::recovery::applied::Applied;
use crate::recovery::boot::NextStart;

/// The comparison is left out if it takes longer, so that a hung disk cannot hold up `status`.
const TIMEOUT: Duration = Duration::from_secs(2);

fn differing_variables(
    applied: &Applied,
    running: &Snapshot,
    next: &[(String, String)],
    stage: Stage,
) -> Vec<String> {
    let now = running.vars();
    let then = next.iter().map(|(name, value)| (name, value)).collect_map();
    let mut names: BTreeSet<&String> = now.keys().chain(then.keys()).copied().collect();
    names.retain(|name| now.get(name) != then.get(name));
    if names.is_empty() {
        return Vec::new();
    }

    // A flag may give a variable the value that it has in the file.
    let [values_now, values_then] = [&running.source.vars[..], next].map(|vars| {
        let options = Options { vars: vars.to_vec(), ..applied.options_as_seen() };
        let variables = tree::read_without_keys(&running.source.file, &options).variables;
        variables.into_iter().map(|known| (known.name, known.value)).collect_map()
    });
    names.retain(|name| {
        values_now
            .get(*name)
            .is_none_or(|value| value.contains(HIDDEN) || values_then.get(*name) != Some(value))
    });

    // Without the file, the command would also change the trees of every other daemon.
    let file = shell_quote(&[running.source.file.display().to_string()]);
    let describe = |name: &String| match now.get(name).map(|value| hide_value(name, value)) {
        // The value of a failed revision is not one to recommend, and an apply that fails saves
        // nothing.
        Some(_) if matches!(stage, Stage::Failed) => {
            format!("{name} will not keep its value after a reboot")
        }
        Some(value) => {
            let flag = shlex::try_quote(if value.contains(HIDDEN) { "VALUE" } else { &value })
                .unwrap_or_default();
            format!(
                "{name} will not keep its value after a reboot; to keep it, run woodward apply {file} --var {name}={flag} --save"
            )
        }
        None => format!(
            "{name} has the tree file's value now, but will get a value from --save or run --var after a reboot"
        ),
    };
    names.into_iter().map(describe).collect()
}

fn differing_files(running: &Snapshot) -> Option<String> {
    let (path, _) = edited_files(running).into_iter().next()?;
    Some(format!(
        "the next start, such as after a reboot, will read {path}, which differs from what runs; woodward apply --dry-run shows how"
    ))
}

impl Revisions {
    /// Returns a sentence if the next start would bring back a tree that has been removed.
    pub(super) async fn return_at_next_start(&self, tree: &str) -> Option<String> {
        let command = self.applied.load().start_command()?.clone();
        let tree = tree.to_owned();

        let find = move || {
            let find_in = |files: Vec<std::path::PathBuf>| {
                files.into_iter().find(|it| boot::tree_of(it) == tree)
            };
            let installed = command.directory.clone().or_else(boot::directory);
            let entry = installed.and_then(|directory| find_in(boot::entries(&directory)));
            if let Some(entry) =
                entry.filter(|entry| !woodward_model::tree::syntax::head::is_disabled(entry))
            {
                return Some(format!(
                    "the next boot will start {tree} again from {}; to prevent that, run woodward disable {tree}",
                    entry.display()
                ));
            }

            let file = find_in(command.files_now())?;
            Some(format!(
                "the next start will run {tree} again, unless you take {} out of the files of woodward run",
                file.display()
            ))
        };
        tokio::time::timeout(TIMEOUT, hang::in_background("next start", &[], find)).await.ok()?
    }

    /// Returns a sentence for each way in which the next start of a tree would differ from what
    /// runs. `stage` is that of the revision in effect.
    pub(super) async fn next_start(
        &self,
        tree: &str,
        stage: Stage,
        compares_files: bool,
    ) -> Vec<String> {
        let applied = self.applied.load_full();
        let (Some(command), Some(running)) = (applied.start_command(), applied.snapshot(tree))
        else {
            return Vec::new();
        };
        let next = self.saved.with_variables(tree, &command.vars);
        let inputs = std::sync::Arc::new((running, next, command.clone(), self.saved.clone()));

        let compare = move || {
            let (running, next, command, saved) = &*inputs;
            let mut all = Vec::new();
            if command.reads(&running.source.file)
                || boot::entry_of_file(&running.source.file).is_some()
            {
                all.extend(differing_variables(&applied, running, next, stage));
                if compares_files && let Some(text) = differing_files(running) {
                    all.push(text);
                }
            } else {
                let file = running.source.file.display();
                all.push(format!(
                    "the next start will not read {file}; to keep it, add it to the files of woodward run, or run woodward enable {file}"
                ));
            }

            if !all.is_empty() {
                let mut invalid = NextStart::new(&applied, saved).invalid_trees();
                invalid.retain(|it| it.id == running.source.id || it.file == running.source.file);
                all.extend(
                    invalid.iter().map(|it| format!("the next start will fail: {}", it.error)),
                );
            }
            all
        };
        tokio::time::timeout(TIMEOUT, hang::in_background("next start", &[], compare))
            .await
            .unwrap_or_default()
    }
}
