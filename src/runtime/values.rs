//! What the files of a tree say otherwise than before, key by key, for whoever is about to apply them.
//!
//! Both texts are as they would be written, after variables and inheritance. Of an environment only the names are told:
//! what is in one may be a secret.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::apply::{Forecast, PathForecast, What};
use crate::secrets::{HIDDEN, hide_value};
use crate::tree::WrittenKey;

/// A key that says something else.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ChangedValue {
    /// Key of the tree file, dotted in a table.
    pub key: String,
    /// What runs goes by this; `None`: by nothing.
    pub from: Option<String>,
    /// What it is to be.
    pub to: Option<String>,
}

/// Keys of one path.
type Keys<'w> = BTreeMap<&'w str, &'w WrittenKey>;

/// Adds the places of the new file and the values on both sides to a forecast.
pub(super) fn explain(forecast: &mut Forecast, old: &[WrittenKey], new: &[WrittenKey]) {
    let (old, new) = (by_path(old), by_path(new));
    let none = Keys::new();
    for path in forecast.paths.iter_mut().filter(|path| !matches!(path.what, What::Start | What::Stop)) {
        let planned = path.path.split('#').next().unwrap_or_default();
        let (old, new) = (old.get(planned).unwrap_or(&none), new.get(planned).unwrap_or(&none));
        let values = differing(old, new);
        path.values = values;
        place(path, new);
    }
}

fn by_path(written: &[WrittenKey]) -> BTreeMap<&str, Keys<'_>> {
    let mut paths: BTreeMap<&str, Keys<'_>> = BTreeMap::new();
    for one in written {
        paths.entry(&one.path).or_default().insert(&one.key, one);
    }
    paths
}

fn differing(old: &Keys<'_>, new: &Keys<'_>) -> Vec<ChangedValue> {
    let text = |keys: &Keys<'_>, key: &str| keys.get(key).map(|written| written.value.clone());
    let mut keys: Vec<&str> = old.keys().chain(new.keys()).copied().collect();
    keys.sort_unstable();
    keys.dedup();
    let differing = keys.into_iter().filter_map(|key| {
        let (from, to) = (text(old, key), text(new, key));
        (from != to).then(|| {
            let shown = |text: String| match key.starts_with("environment.") {
                true => HIDDEN.to_owned(),
                false => hide_value(key, &text),
            };
            ChangedValue { key: key.to_owned(), from: from.map(shown), to: to.map(shown) }
        })
    });
    differing.collect()
}

/// Where a key stands, or the first one in its table.
fn place(path: &mut PathForecast, new: &Keys<'_>) {
    for changed in &mut path.changed {
        let key = changed.change.key.as_str();
        let below = format!("{key}.");
        let exact = new.get(key).filter(|written| written.place.is_some());
        let inner =
            || new.values().find(|written| written.key.starts_with(&below) && written.place.is_some());
        let place = exact.or_else(inner).and_then(|written| written.place.as_ref());
        changed.place = place.map(|place| format!("{}:{}", place.file, place.line));
    }
}
