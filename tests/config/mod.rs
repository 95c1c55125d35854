//! Tree files, settings and importers. These tests need only sh and Python.

mod apply_keys;
mod compose;
mod empty_variables;
mod hints;
mod import;
mod import_lines;
mod limits;
mod manual;
mod moving_in;
mod probe_options;
mod schedules;
mod settings;
mod simulate;
mod tasks;
mod trees;
