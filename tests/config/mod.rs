//! Tree files, settings and importers. These tests need only sh and Python.

mod allowed_values;
mod apply_keys;
mod compose;
mod costs;
mod direct;
mod empty_variables;
mod hints;
mod import;
mod import_lines;
mod import_reports;
#[path = "../../src/model/tree/keys/mod.rs"]
#[allow(
    dead_code,
    unexpected_cfgs,
    unused_imports,
    reason = "the table is private, and the tests need only a part of it"
)]
pub(crate) mod key_table;
mod keys;
mod limits;
mod manual;
mod moving_in;
mod plain_keys;
mod privileges;
mod probe_options;
mod schedules;
mod settings;
mod simulate;
mod tasks;
mod trees;
mod warnings;
