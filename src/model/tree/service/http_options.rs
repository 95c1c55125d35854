//! Reads and checks the keys `headers`, `ca_file` and `insecure_skip_verify` of an `http` probe,
//! and `operation` of a `corbaloc` probe.

use std::collections::HashSet;
use std::path::PathBuf;

use crate::plan::probe_options::{HttpOptions, check_header};
use crate::tree::expansion::variables::{Context, Variables};
use crate::tree::syntax::decoded::{DecodedTable, TypedValue};
use crate::tree::syntax::value::Value;

/// Decodes the value of `headers`. No message quotes a header's value.
pub(crate) fn decode_headers(
    vars: &mut Variables,
    value: &Value,
    context: &Context<'_>,
) -> Option<TypedValue> {
    let Some(table) = value.table() else {
        let message =
            format!("`headers` expects a table of names and strings, not {}", value.type_name());
        vars.report
            .error(value.span, message)
            .allowed("a table such as { Host = \"example.org\" }");
        return None;
    };

    let mut headers = Vec::new();
    let mut names = HashSet::new();
    for entry in &table.entries {
        if let Err(why) = check_header(&entry.key, "valid") {
            vars.report.error(entry.key_span, why);
            continue;
        }
        if !names.insert(entry.key.to_ascii_lowercase()) {
            let message =
                format!("the header {} is set twice: header names ignore case", entry.key);
            vars.report.error(entry.key_span, message);
        }

        let Some(text) = entry.value.text() else {
            let message = format!(
                "the header {} expects a string, not {}",
                entry.key,
                entry.value.type_name()
            );
            vars.report.error(entry.value.span, message);
            continue;
        };
        let Some(text) = vars.expand_to_string(entry.value.span, text, context) else { continue };
        let text = text.trim_matches([' ', '\t']);
        match check_header(&entry.key, text) {
            Ok(()) => headers.push((entry.key.clone(), text.to_owned())),
            Err(why) => {
                vars.report.error(entry.value.span, why);
            }
        }
    }

    Some(TypedValue::Pairs(headers))
}

/// Checks the `operation` of a `ready` or `health` table, and its TLS keys against its URL and
/// against each other.
pub(crate) fn check(vars: &mut Variables, table: &DecodedTable) {
    if let (Some(name), Some(span)) = (table.text("operation"), table.span("operation"))
        && (name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'))
    {
        vars.report.error(span, format!("{name:?} is not the name of a CORBA operation")).hint(
            "write the name without parentheses or arguments, such as \"ping\" or \"_get_state\"",
        );
    }
    let ca_file = table.span("ca_file");
    let skip = table.span("insecure_skip_verify").filter(|_| table.boolean("insecure_skip_verify"));
    if table.text("http").is_some_and(|url| url.starts_with("http://")) {
        for (key, span) in [("ca_file", ca_file), ("insecure_skip_verify", skip)] {
            if let Some(span) = span {
                vars.report.error(span, format!("`{key}` has no effect without an https:// URL"));
            }
        }
    } else if let (Some(span), Some(_)) = (ca_file, skip) {
        vars.report.error(span, "`ca_file` has no effect with `insecure_skip_verify = true`");
    }
}

/// Returns the options in a `ready` or `health` table. `at` resolves a path.
pub(crate) fn read(table: &DecodedTable, at: impl Fn(&str) -> PathBuf) -> HttpOptions {
    HttpOptions {
        headers: match table.get("headers") {
            Some(TypedValue::Pairs(headers)) => headers.clone(),
            _ => Vec::new(),
        },
        ca_file: table.text("ca_file").map(|path| at(&path)),
        skip_verify: table.boolean("insecure_skip_verify"),
    }
}
