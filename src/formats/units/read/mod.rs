//! Reads unit files as systemd does: their syntax, their values, and the merging of a unit file
//! with its drop-ins.
//!
//! ```text
//! bytes ─ text ─ Assignment (with source positions) ─┬─ keys: which keys a release knows
//!                                                    ├─ quoting, values: parsing of values
//! search path ─ load: unit file + drop-ins ──────────┴─ Loaded ─ lint, import
//! ```
//!
//! The rules come from `systemd.syntax(7)` and `systemd.unit(5)` and, where those are silent, from
//! the behaviour of systemd 252. This module does no I/O: a [`SearchPath`] holds the file contents.

mod exclusion;
pub mod graph;
pub(crate) mod host;
pub mod import;
pub mod keys;
pub mod lint;
pub mod load;
pub mod quoting;
pub mod specifiers;
pub mod text;

pub use woodward_model::util::systemd_values as values;

pub use graph::UnitGraph;
pub use host::Host;
pub use load::{Entry, Loaded, SearchPath};
pub(crate) use text::Assignment;

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::{Section, Unit, escape};
    use super::specifiers::Name;
    use super::{quoting, text};

    fn word() -> impl Strategy<Value = String> {
        prop_oneof![
            "[a-z/=._-]{1,8}",
            "[ -~\\t\\n]{0,12}",
            any::<String>().prop_map(|text| text.replace('\0', "")),
            Just(";".to_owned()),
        ]
    }

    proptest! {
        #![proptest_config(woodward_model::util::property_tests::seeded())]

        #[test]
        fn a_rendered_unit_is_read_back_unchanged(
            argv in vec(word(), 0..5),
            variables in vec(word(), 0..3),
            text in "[a-z%é\"' ]{1,20}",
        ) {
            let argv: Vec<String> = std::iter::once("/bin/program".to_owned()).chain(argv).collect();
            let mut unit = Unit::new("a.service", "t/a");
            unit.set(Section::Unit, "Description", escape::specifiers(text.trim()), "", "");
            unit.set(Section::Service, "ExecStart", escape::command("-", &argv), "", "");
            for value in &variables {
                unit.set(Section::Service, "Environment", escape::word(&format!("NAME={value}")), "", "");
            }
            let parsed = text::parse("a.service", format!("{unit}[X-Woodward]\n").as_bytes());
            prop_assert_eq!(&parsed.diagnostics, &vec![]);
            let lines: Vec<_> =
                unit.lines.iter().map(|l| (l.section.to_string(), l.key.to_owned(), l.value.clone())).collect();
            let read: Vec<_> =
                parsed.assignments.iter().map(|a| (a.section.clone(), a.key.clone(), a.value.clone())).collect();
            prop_assert_eq!(read, lines);

            let name = Name::of("a.service");
            let plain = |text: &str| name.expand(text).0;
            let value = |key| parsed.assignments.iter().filter(move |a| a.key == key).map(|a| &*a.value);
            prop_assert_eq!(value("Description").map(plain).collect::<Vec<_>>(), [text.trim()]);
            let (commands, problems) = quoting::commands(value("ExecStart").next().unwrap_or_default());
            prop_assert_eq!(problems, []);
            prop_assert!(commands[0].may_fail());
            let dollar = if commands[0].expands() { "$$" } else { "$" };
            let read: Vec<String> = commands[0].argv.iter().map(|w| plain(&w.text).replace(dollar, "$")).collect();
            prop_assert_eq!(read, argv);
            let read: Vec<String> = value("Environment")
                .flat_map(|value| quoting::split(value, quoting::Escapes::C).0)
                .map(|word| plain(&word.text)["NAME=".len()..].to_owned())
                .collect();
            prop_assert_eq!(read, variables);
        }
    }
}
