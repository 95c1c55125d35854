//! The properties that the fuzz target checks for both conversions of a `supervisord.conf`.

use super::direct::{self, Programs};
use super::source::Source;
use crate::import::Asked;
use crate::import::ini::Section;
use crate::import::size::Totals;
use crate::plan::supervisord::Conversion;
use crate::tree::fuzz::assert_is_toml;

/// Converts parsed sections for an import, and for a run without one. It follows no `[include]`.
pub(in crate::import) fn convert(request: Asked, sections: Vec<Section>) {
    let mut source = Source::default();
    source.sections = sections;
    source.index_sections();

    match super::convert(&request, &source, Totals::default(), Vec::new()) {
        Ok(imported) => assert_is_toml(&imported.text),
        Err(errors) => assert!(!errors.is_empty()),
    }

    let request = Asked { tree: None, ..request };
    let vars = [(direct::TREE_VARIABLE.to_owned(), "s".to_owned())];
    if let Ok(converted) =
        direct::convert_source(request, &vars, &source, Totals::default(), Vec::new())
    {
        assert_is_toml(&converted.text);
        assert_lists_its_programs(&converted.text);
    }
}

/// Checks that the last line of a tree reproduces the tree, and describes each of its processes.
fn assert_lists_its_programs(text: &str) {
    let programs = Programs::from_text(text.as_bytes()).expect("the last line lists the programs");
    assert_eq!(programs.to_text(), text);

    let processes = programs.into_groups().0.into_iter().flat_map(|group| group.processes);
    let mut paths: Vec<String> = processes.map(|process| process.path).collect();
    paths.sort();
    assert_eq!(
        paths,
        Vec::from_iter(Conversion::of(text).unwrap_or_default().programs.into_keys())
    );
}
