//! The environment of one service, as a stack of layers.
//!
//! The services below a supervisor share its layers, so a large environment costs nothing for each
//! further service until that service needs a list of its own.

use std::collections::{BTreeMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;

use crate::plan::step_environment::{File, Pairs, Source, StepEnvironment};
use crate::util::diagnostic::source::Span;
use crate::util::sort::CollectMap;

/// The source of an environment variable.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum EnvSource {
    /// The environment of woodward.
    Inherited,
    /// An `environment` table.
    Table(Span),
    /// An `environment_file`. Its values are never shown.
    File(Span),
}

/// The value and source of variables, by name.
type Merged<'e> = BTreeMap<&'e str, (&'e str, EnvSource)>;

/// The parsed contents of an environment file.
#[derive(Debug, Default)]
pub(super) struct Contents {
    pub path: PathBuf,
    pub pairs: Pairs,
    /// The names in `pairs`.
    pub names: HashSet<String>,
    pub exists: bool,
    pub plain: bool,
    /// Why the file was refused.
    pub refusal: Option<String>,
}

/// The variables of one file or table.
#[derive(Clone, Debug)]
pub(super) enum Layer {
    /// A file, with the position at which it is named.
    File { contents: Arc<Contents>, span: Span, is_optional: bool },
    /// The value and position of each variable in a table.
    Table(Arc<BTreeMap<String, (String, Span)>>),
}

impl Layer {
    fn len(&self) -> usize {
        match self {
            Layer::File { contents, .. } => contents.pairs.len(),
            Layer::Table(table) => table.len(),
        }
    }

    fn is_file(&self) -> bool {
        matches!(self, Layer::File { .. })
    }

    /// Returns whether both are the same file, or tables with the same values.
    fn is_like(&self, other: &Layer) -> bool {
        match (self, other) {
            (
                Layer::File { contents, is_optional, .. },
                Layer::File { contents: other, is_optional: is_other_optional, .. },
            ) => {
                is_optional == is_other_optional
                    && (Arc::ptr_eq(contents, other)
                        || (contents.path == other.path && contents.pairs == other.pairs))
            }
            (Layer::Table(one), Layer::Table(other)) => {
                let [values, other_values] =
                    [one, other].map(|table| table.iter().map(|(name, (value, _))| (name, value)));
                Arc::ptr_eq(one, other) || values.eq(other_values)
            }
            _ => false,
        }
    }

    /// Returns the layer in the form in which a plan keeps it.
    fn source(&self) -> Source {
        let Layer::File { contents, is_optional, .. } = self else {
            return Source { file: None, pairs: pairs(&merge(std::slice::from_ref(self))) };
        };
        let file = File {
            path: contents.path.clone(),
            is_optional: *is_optional,
            was_missing: !contents.exists,
            is_written: false,
        };
        Source { file: Some(file), pairs: contents.pairs.clone() }
    }
}

/// Merges layers. A later one overrides an earlier one.
fn merge(layers: &[Layer]) -> Merged<'_> {
    let mut all = Merged::new();
    for layer in layers {
        match layer {
            Layer::File { contents, span, .. } => {
                for (name, value) in &contents.pairs {
                    all.insert(name, (value.as_str(), EnvSource::File(*span)));
                }
            }
            Layer::Table(table) => {
                for (name, (value, span)) in table.iter() {
                    all.insert(name, (value.as_str(), EnvSource::Table(*span)));
                }
            }
        }
    }
    all
}

fn pairs(merged: &Merged<'_>) -> Pairs {
    merged.iter().map(|(name, (value, _))| ((*name).to_owned(), (*value).to_owned())).collect()
}

/// The environment of one service.
#[derive(Clone, Debug, Default)]
pub(crate) struct Environment {
    /// The variables of woodward that the service receives. Consecutive services share them.
    inherited: Arc<BTreeMap<String, String>>,
    /// The files and tables that apply on top of the inherited variables, in order.
    layers: Vec<Layer>,
    /// The value and source of each variable that woodward sets on top of the layers.
    own: BTreeMap<String, (String, EnvSource)>,
    /// Why one of the environment files was refused. The environment is then incomplete.
    pub(super) refusal: Option<String>,
}

impl Environment {
    /// Returns an environment that has only these variables of woodward.
    pub(super) fn inheriting(variables: BTreeMap<String, String>) -> Environment {
        Environment { inherited: Arc::new(variables), ..Environment::default() }
    }

    /// Adds layers on top of the present ones.
    pub(super) fn extend(&mut self, layers: impl IntoIterator<Item = Layer>) {
        self.layers.extend(layers);
    }

    /// Returns the sources of the variables, if an environment file is among them.
    pub(super) fn for_steps(&self) -> Option<Arc<StepEnvironment>> {
        let (earlier, later) = self.layers.split_at(self.layers.iter().position(Layer::is_file)?);
        let later: Vec<Source> = later.iter().map(Layer::source).collect();

        // These apply again if a step removes a variable from its file.
        let in_files =
            later.iter().filter(|source| source.file.is_some()).flat_map(|file| &file.pairs);
        let overridden = in_files
            .filter_map(|(name, _)| Some((name.clone(), self.inherited.get(name)?.clone())));

        let mut sources = vec![
            Source { file: None, pairs: overridden.collect() },
            Source { file: None, pairs: pairs(&merge(earlier)) },
        ];
        sources.extend(later);
        Some(Arc::new(StepEnvironment { sources }))
    }

    /// Sets a variable, replacing its earlier value.
    pub fn set(&mut self, name: String, value: String, from: EnvSource) {
        self.own.insert(name, (value, from));
    }

    /// Returns the source of a variable, if it is set.
    pub fn source(&self, name: &str) -> Option<EnvSource> {
        let in_layer = |layer: &Layer| match layer {
            Layer::File { contents, span, .. } => {
                contents.names.contains(name).then_some(EnvSource::File(*span))
            }
            Layer::Table(table) => table.get(name).map(|(_, span)| EnvSource::Table(*span)),
        };

        let own = self.own.get(name).map(|(_, from)| *from);
        own.or_else(|| self.layers.iter().rev().find_map(in_layer))
            .or_else(|| self.inherited.contains_key(name).then_some(EnvSource::Inherited))
    }

    /// Withholds one of woodward's own variables from the service.
    pub(super) fn withhold(&mut self, name: &str) {
        if self.inherited.contains_key(name) {
            Arc::make_mut(&mut self.inherited).remove(name);
        }
    }

    /// Returns the number of variables in all layers. A name that several layers have counts once
    /// for each.
    pub(super) fn count_added(&self) -> usize {
        self.layers.iter().map(Layer::len).sum()
    }

    /// Returns the name, value and source of each variable that is set on top of the inherited
    /// ones, sorted by name.
    pub fn added(&self) -> impl Iterator<Item = (&str, (&str, EnvSource))> {
        let mut added = merge(&self.layers);
        added.extend(
            self.own.iter().map(|(name, (value, from))| (name.as_str(), (value.as_str(), *from))),
        );
        added.into_iter()
    }

    /// Returns the value and source of every variable, by name.
    pub fn all(&self) -> BTreeMap<&str, (&str, EnvSource)> {
        let inherited = self.inherited.iter();
        let inherited =
            inherited.map(|(name, value)| (name.as_str(), (value.as_str(), EnvSource::Inherited)));
        let mut all: BTreeMap<_, _> = inherited.collect_map();
        all.extend(self.added());
        all
    }

    /// Returns whether both have the same layers, apart from their positions in the tree file.
    pub(in crate::tree) fn has_layers_like(&self, other: &Environment) -> bool {
        self.layers.len() == other.layers.len()
            && self.layers.iter().zip(&other.layers).all(|(one, other)| one.is_like(other))
    }

    /// Returns whether both add the same values from the same kinds of sources to the same
    /// inherited variables.
    pub(super) fn is_built_like(&self, other: &Environment) -> bool {
        let [own, others] = [self, other].map(|it| {
            it.own.iter().map(|(name, (value, from))| (name, value, std::mem::discriminant(from)))
        });
        Arc::ptr_eq(&self.inherited, &other.inherited)
            && self.has_layers_like(other)
            && own.eq(others)
    }
}
