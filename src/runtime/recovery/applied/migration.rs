//! Converts what early releases stored in `applied.json`. Releases up to 0.7 kept the whole
//! environment there, and releases up to 0.3 the configuration before the last apply.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use woodward_model::tree::syntax::files::{Files, Seen};
use woodward_model::tree::{self, Options};
use woodward_model::util::sort::CollectMap;

use super::{Applied, RunEnvironment, Source, files_of, layers};
use crate::changes::machine::Undo;
use crate::changes::store::Snapshot;

/// The configuration before the last apply.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct UndoState {
    sources: Vec<Source>,
    seen: Seen,
    set: BTreeMap<PathBuf, String>,
}

impl Applied {
    /// Stops storing the variables that no tree refers to, if the whole environment is stored.
    pub(super) fn narrow_environment(&mut self) {
        let options = self.options_as_seen();
        for source in &self.sources {
            drop(tree::load(
                &source.file,
                &Options { vars: source.vars.clone(), ..options.clone() },
            ));
        }
        self.environment = RunEnvironment::new(options.environment, &options.files.variables());
    }

    /// Returns each tree that the last apply of an earlier release has changed, with its files
    /// before that apply. A tree that it has added has none.
    pub(crate) fn legacy_undo(&self) -> BTreeMap<String, Option<Snapshot>> {
        let Some(before) = &self.before else { return BTreeMap::new() };
        let mut trees: BTreeMap<_, _> =
            self.sources.iter().map(|source| (source.id.clone(), None)).collect_map();

        for source in &before.sources {
            let files = Files::as_seen(before.seen.clone()).with(layers(&before.set));
            let earlier = Snapshot::new(
                source.clone(),
                files_of(source, Options { files, ..self.options() }),
            );
            if self.snapshot(&source.id).is_some_and(|now| now.identity() == earlier.identity()) {
                trees.remove(&source.id);
            } else {
                trees.insert(source.id.clone(), Some(earlier));
            }
        }
        trees
    }

    /// Returns the limits before the last change of an earlier release, if that was a
    /// `woodward set`.
    pub(crate) fn legacy_undo_of_limits(&self) -> Option<Undo> {
        let earlier = Applied { seen: self.before.as_ref()?.seen.clone(), ..Applied::default() };
        self.sources.iter().find_map(|source| {
            let layer = earlier.override_layer(&source.file);
            (layer != self.override_layer(&source.file))
                .then(|| Undo::Limits { tree: source.id.clone(), layer })
        })
    }
}
