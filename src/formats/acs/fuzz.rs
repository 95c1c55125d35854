//! The property that the fuzz target checks for the ACS importer.

use std::collections::BTreeMap;

use woodward_model::tree::fuzz::assert_is_toml;

use super::{File, Input, Options, import};

/// Checks that the files of an ACS deployment yield either errors or valid TOML.
pub fn database(files: Vec<(String, Vec<u8>)>) {
    let mut input = Input::default();
    for (path, bytes) in BTreeMap::from_iter(files) {
        let file = File { path: path.clone(), shown: path.clone(), bytes };
        match path.as_str() {
            "project" => input.project = Some(file),
            "definition" => input.definition = Some(file),
            _ => input.records.push(file),
        }
    }

    let options = Options {
        manager_host: Some("h".to_owned()),
        hosts: vec![(None, "h".to_owned())],
        here: "h".to_owned(),
        ..Options::default()
    };
    match import(&input, &options) {
        Ok(imported) => {
            for tree in imported.trees.values() {
                assert_is_toml(tree);
            }
        }
        Err(diagnostics) => {
            assert!(diagnostics.iter().any(|one| one.to_string().contains("error")))
        }
    }
}
