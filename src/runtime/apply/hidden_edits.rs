//! Finds the edits of a tree file that have no effect, because a `--var` or a `woodward set`
//! overrides them.

use woodward_model::tree::{self, Files, Options};
use woodward_model::util::sort::CollectMap;
use woodward_model::util::values::shell_quote;

use crate::plans::{set, values};
use crate::recovery::applied::{Applied, Source};

/// Returns a sentence for each such edit. `options` has read the new files, and `given` has the
/// variables of this apply. It blocks on the file system.
pub(super) fn describe(
    applied: &Applied,
    running: &Source,
    new: &Source,
    options: &Options,
    given: &[(String, String)],
) -> Vec<String> {
    let old_options = Options { vars: running.vars.clone(), ..applied.options_as_seen() };
    // What is read without the overrides must not become part of the revision.
    let new_options = Options { files: Files::as_seen(options.files.seen()), ..options.clone() };
    let sides = [(running, old_options), (new, new_options)];

    let mut all = Vec::new();
    let mut overridden: Vec<&String> = running.vars.iter().map(|(name, _)| name).collect();
    overridden.retain(|name| given.iter().all(|(other, _)| other != *name));
    if !overridden.is_empty() {
        let [before, after] = sides.clone().map(|(source, options)| {
            let variables =
                tree::read_without_keys(&source.file, &Options { vars: Vec::new(), ..options })
                    .variables;
            variables.into_iter().map(|known| (known.name, known.value)).collect_map()
        });
        let file = shell_quote(&[new.file.display().to_string()]);
        all.extend(overridden.into_iter().filter(|name| before.get(*name) != after.get(*name)).map(|name| {
            format!(
                "the edit of the variable {name} has no effect, because a --var or its saved value overrides it; to use the file's value, run woodward apply {file} --unset {name}"
            )
        }));
    }

    if !applied.override_layer(&running.file).trim().is_empty() {
        let edits = |has_overrides: bool| {
            let [before, after] = sides.clone().map(|(source, mut options)| {
                if !has_overrides {
                    let empty = (source.file.clone(), (set::layer_of(&source.file), String::new()));
                    options.files = Files::as_seen(options.files.seen()).with([empty].into());
                }
                tree::read_for_apply(&source.file, &options).1
            });
            values::between(&before, &after)
                .into_iter()
                .map(|(path, value)| (path, value.key))
                .collect::<Vec<_>>()
        };
        let effective = edits(true);
        all.extend(edits(false).into_iter().filter(|edit| !effective.contains(edit)).map(|(path, key)| {
            format!(
                "the edit of {key} of {path} has no effect, because woodward set overrides it; to use the file's value, run woodward set {path} {key}= --save"
            )
        }));
    }
    all
}
