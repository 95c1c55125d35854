//! The properties that the fuzz targets check for expressions, variables and environment files.

use std::collections::BTreeMap;
use std::path::Path;

use super::expansion::expand::Reader;
use super::expansion::expression::{self, Expression};
use super::expansion::variables::Variables;
use super::service::environment_file;
use super::syntax::layers;
use super::{Files, Options};
use crate::util::values::encoding;

/// Checks that positions are within the text, and that an expression means the same with every
/// parenthesis written.
pub fn expression(text: &str) {
    match expression::parse(text) {
        Ok(parsed) => {
            let explicit = parenthesized(&parsed, text);
            // The parentheses count towards the limit on nesting.
            match expression::parse(&explicit) {
                Ok(again) => assert_eq!(parenthesized(&again, &explicit), explicit),
                Err(error) => assert!(error.message.contains("nesting"), "{explicit}: {error:?}"),
            }
        }
        Err(error) => assert!(text.get(error.range.clone()).is_some(), "{error:?}"),
    }
}

fn parenthesized(expression: &Expression, text: &str) -> String {
    match expression {
        Expression::Number(number) => number.to_string(),
        Expression::Name(name, range) => {
            assert_eq!(&text[range.clone()], name);
            name.clone()
        }
        Expression::Minus(inner) => format!("(-{})", parenthesized(inner, text)),
        Expression::Operation(left, operator, right, range) => {
            assert!(text[range.clone()].contains(*operator));
            format!("({} {operator} {})", parenthesized(left, text), parenthesized(right, text))
        }
    }
}

/// Evaluates a `[vars]` table. Each value must be shown as valid TOML, and each diagnostic must
/// have a real position.
///
/// The rest of the tree is not planned, because that looks up programs, directories and users on
/// the host.
pub fn variables(table: &str) {
    let path = Path::new("/t.toml");
    let text = format!("[vars]\n{table}");
    let mut vars = Variables::default();
    vars.files = Files::of(path, &text);
    vars.environment =
        [("SET", "7"), ("EMPTY", "")].map(|(name, value)| (name.into(), value.into())).into();
    let scope = vars.new_scope();
    let Some(tree) = layers::read_tree(&mut vars, path, scope, None) else { return };
    let mut reader = Reader::new(vars, BTreeMap::new());
    super::declare_with_overrides(&mut reader, scope, &tree, &Options::default());
    for variable in super::root_variables(&mut reader.vars, scope) {
        assert_is_toml(&format!("value = {}", variable.value));
    }
    for diagnostic in std::mem::take(reader.report()).finish().1 {
        assert!(
            diagnostic.place.as_ref().is_none_or(|at| at.line as usize <= text.split('\n').count())
        );
        assert!(!diagnostic.to_string().is_empty());
    }
}

/// Checks that the variables of an environment file are read back unchanged from double quotes.
pub fn environment_file(data: &[u8]) {
    assert_eq!(&*encoding::to_bytes(&encoding::from_bytes(data)), data);
    let Ok(text) = encoding::decode_with_zero_bytes(data) else { return };
    let pairs = environment_file::parse(&text).pairs;
    let line = |(name, value): &(String, Option<String>)| match value {
        Some(value) => {
            let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\r', "\\r");
            format!("{name}=\"{value}\"\n")
        }
        None => format!("{name}\n"),
    };
    let again = environment_file::parse(&pairs.iter().map(line).collect::<String>());
    assert_eq!((again.pairs, again.errors), (pairs, Vec::new()));
}

/// Panics unless text that woodward has written is valid TOML.
pub fn assert_is_toml(text: &str) {
    if let Err(error) = toml::de::DeTable::parse(text) {
        panic!("{error}\n{text}");
    }
}
