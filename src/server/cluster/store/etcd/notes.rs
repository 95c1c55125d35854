//! Notes in the `note` field of a group's state.
//!
//! A field is used instead of a separate key because earlier releases ignore unknown fields but
//! warn about unknown keys.

use std::collections::HashMap;
use std::sync::Mutex;

use serde_json::Value as Json;
use woodward_engine::cluster::{Key, Name, Value};
use woodward_model::util::sync::Locked;

use crate::cluster::store::codec;

const FIELD: &str = "note";

/// The latest note of each group.
#[derive(Debug, Default)]
pub(super) struct Notes(Mutex<HashMap<Name, Json>>);

impl Notes {
    /// Records the note of a value that was read from the store.
    pub(super) fn update(&self, key: &Key, value: &[u8]) {
        let Key::State(group) = key else { return };
        let note =
            serde_json::from_slice::<Json>(value).ok().and_then(|state| state.get(FIELD).cloned());
        let mut notes = self.0.locked();
        match note {
            Some(note) => notes.insert(group.clone(), note),
            None => notes.remove(group),
        };
    }

    pub(super) fn get(&self, group: &str) -> Option<Json> {
        self.0.locked().get(group).cloned()
    }
}

/// Encodes a value, with `note` added if the value is the state of a group.
pub(super) fn encode(value: &Value, note: &Json) -> String {
    match value {
        Value::State(state) if !note.is_null() => {
            let mut json = codec::state_json(state);
            json[FIELD] = note.clone();
            json.to_string()
        }
        _ => codec::value(value),
    }
}
