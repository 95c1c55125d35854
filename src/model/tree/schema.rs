//! Generates the JSON schema of tree files from the tables in [`super::keys`]. Editors use it for
//! completion and validation.

use serde_json::{Map, Value, json};

use super::checks::rules::PROGRAM_KEYS;
use super::keys::{self, Key, Keys, Kind};

/// Returns the schema in the form in which it is committed, with a final newline.
pub fn schema() -> String {
    format!("{:#}\n", as_json())
}

/// Returns the schema as a value.
pub(crate) fn as_json() -> Value {
    let mut definitions = Map::new();
    let places = [
        ("supervisor", keys::AT_INNER, &["id"][..]),
        ("worker", keys::AT_WORKER, &["id"]),
        ("defaults", keys::AT_DEFAULTS, &[]),
        ("template", keys::AT_TEMPLATE, &["id"]),
    ];
    for (name, keys, required) in places {
        definitions.insert(name.to_owned(), table_schema(keys, required));
    }

    // Services and supervisors share many keys, so an editor can only tell them apart by the keys
    // that define what runs.
    let mut runs: Vec<Value> =
        PROGRAM_KEYS.iter().map(|key| json!({ "required": [key] })).collect();
    runs.push(
        json!({ "required": ["kind"], "properties": { "kind": { "enum": ["task", "external"] } } }),
    );
    for name in ["worker", "template"] {
        definitions[name]["anyOf"] = json!(runs);
    }
    let child = json!({
        "if": { "anyOf": runs },
        "then": { "$ref": "#/definitions/worker" },
        "else": { "$ref": "#/definitions/supervisor" },
    });
    definitions.insert("child".to_owned(), child);

    let mut root = table_schema(keys::AT_ROOT, &["id"]);
    if let Some(root) = root.as_object_mut() {
        root.insert("$schema".to_owned(), json!("http://json-schema.org/draft-07/schema#"));
        root.insert("title".to_owned(), json!("A woodward tree file"));
        root.insert("definitions".to_owned(), Value::Object(definitions));
    }

    root
}

fn table_schema(keys: Keys, required: &[&str]) -> Value {
    let mut properties = Map::new();
    for key in keys.iter().flat_map(|group| group.iter()) {
        properties.entry(key.name).or_insert_with(|| key_schema(key));
    }
    json!({ "type": "object", "additionalProperties": false, "required": required, "properties": properties })
}

fn key_schema(key: &Key) -> Value {
    let mut value = kind_schema(key.kind);
    if let Some(value) = value.as_object_mut() {
        let default = if key.default.is_empty() {
            String::new()
        } else {
            format!(" Default: {}.", key.default)
        };
        value.insert("description".to_owned(), json!(format!("{}{default}", key.about)));
    }
    value
}

fn kind_schema(kind: Kind) -> Value {
    let text = || json!({ "type": "string" });
    let variable = || json!({ "type": "string", "pattern": r"^\$\{.*\}$" });
    let strings = || json!({ "type": "array", "items": { "type": "string" } });
    let any = |kinds: Vec<Value>| json!({ "anyOf": kinds });
    let pattern =
        |pattern: &str| json!({ "type": "string", "pattern": format!(r"\$\{{|{pattern}") });
    let variable_values =
        || vec![text(), json!({ "type": "integer" }), json!({ "type": "boolean" }), strings()];
    const DURATION: &str = r"^([0-9.]+ *[a-zA-Zµ]+ *)+$";
    const SIZE: &str = "^[0-9.]+ *[KMGTPEkmgtpe]?i?[Bb]?$";

    match kind {
        Kind::Id => pattern("^[A-Za-z0-9_.:@-]+$"),
        Kind::Text | Kind::Path => text(),
        Kind::TcpAddress => pattern(":[0-9]+$"),
        Kind::HttpAddress => pattern("^https?://"),
        Kind::Corbaloc => pattern("^corbaloc:"),
        Kind::Boolean => any(vec![json!({ "type": "boolean" }), variable()]),
        Kind::OnlyTrue => json!({ "const": true }),
        Kind::Integer(least, most) => {
            any(vec![json!({ "type": "integer", "minimum": least, "maximum": most }), variable()])
        }
        Kind::Number(least, most) => {
            any(vec![json!({ "type": "number", "minimum": least, "maximum": most }), variable()])
        }
        Kind::Duration | Kind::Seconds => pattern(DURATION),
        Kind::DurationOrInfinity => pattern(&format!("^infinity$|{DURATION}")),
        Kind::Shutdown => pattern(&format!("^infinity$|^brutal_kill$|{DURATION}")),
        Kind::SizeOrInfinity => any(vec![
            pattern(&format!("^infinity$|{SIZE}")),
            json!({ "type": "integer", "minimum": 0 }),
        ]),
        Kind::CountOrInfinity => any(vec![
            json!({ "type": "integer", "minimum": 1 }),
            json!({ "const": "infinity" }),
            variable(),
        ]),
        Kind::Percent => pattern("^[0-9]+%$"),
        Kind::Size => any(vec![pattern(SIZE), json!({ "type": "integer", "minimum": 0 })]),
        Kind::Share => pattern("^[0-9]{1,3}%$"),
        Kind::Octal => pattern("^(0o)?[0-7]{1,4}$"),
        Kind::Cpus => {
            any(vec![pattern("^[0-9][0-9, -]*$"), json!({ "type": "integer", "minimum": 0 })])
        }
        Kind::Signal => any(vec![
            pattern("^[A-Za-z0-9+-]+$"),
            json!({ "type": "integer", "minimum": 1, "maximum": 64 }),
        ]),
        Kind::Statuses => {
            let status =
                any(vec![json!({ "type": "integer", "minimum": 0, "maximum": 255 }), text()]);
            json!({ "type": "array", "items": status })
        }
        Kind::Account => any(vec![text(), json!({ "type": "integer", "minimum": 0 })]),
        Kind::Rlimit => any(vec![json!({ "type": "integer", "minimum": 0 }), text()]),
        Kind::Choice(words) => any(vec![json!({ "enum": words }), variable()]),
        Kind::Strings | Kind::PathList => any(vec![strings(), variable()]),
        Kind::Paths => any(vec![text(), strings()]),
        Kind::Command => any(vec![text(), strings(), split()]),
        Kind::Commands => {
            any(vec![text(), strings(), split(), json!({ "type": "array", "items": strings() })])
        }
        Kind::Environment => json!({ "type": "object", "additionalProperties": text() }),
        Kind::Vars => {
            let mut forms = variable_values();
            let allowed = any(vec![text(), json!({ "type": "integer" })]);
            forms.push(json!({
                "type": "object",
                "additionalProperties": false,
                "properties": {
                    "default": { "anyOf": variable_values(), "description": "The value unless it is overridden." },
                    "allowed": { "type": "array", "minItems": 1, "items": allowed, "description": "The only values that the variable may have." },
                },
            }));
            json!({ "type": "object", "additionalProperties": any(forms) })
        }
        Kind::VarValues => {
            json!({ "type": "object", "additionalProperties": any(variable_values()) })
        }
        Kind::BooleanOrNames => any(vec![json!({ "type": "boolean" }), strings()]),
        Kind::Table(keys) => any(vec![table_schema(keys, &[]), json!({ "const": false })]),
        Kind::Tables(keys) => json!({ "type": "array", "items": table_schema(keys, &[]) }),
        Kind::TableOrTables(keys) => any(vec![
            table_schema(keys, &[]),
            json!({ "type": "array", "items": table_schema(keys, &[]) }),
        ]),
        Kind::ChoiceOrTable(words, keys) => {
            any(vec![json!({ "enum": words }), variable(), table_schema(keys, &[])])
        }
        Kind::TextOrTable(keys) => {
            any(vec![text(), table_schema(keys, &[]), json!({ "const": false })])
        }
        Kind::Each => json!({ "type": "object", "minProperties": 1, "maxProperties": 1 }),
        Kind::Only => json!({ "type": "object" }),
        Kind::Children => json!({ "type": "array", "items": { "$ref": "#/definitions/child" } }),
        Kind::Defaults => json!({ "$ref": "#/definitions/defaults" }),
        Kind::Template => json!({ "$ref": "#/definitions/template" }),
    }
}

/// Returns the schema of a command that is split after its variables are substituted.
fn split() -> Value {
    json!({ "type": "object", "properties": { "split": { "type": "string" } }, "required": ["split"], "additionalProperties": false })
}
