//! Parses YAML, keeping the line number of every value and the order of the keys.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::Spanned;

use crate::input::limits::{Exceeded, TOTAL_FILE_SIZE, YAML_NESTING, YAML_NODES};

/// A YAML value and its line number.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Node {
    /// The line number in the file, or 0 if the value does not come from a file.
    pub line: u64,
    /// The value.
    pub value: Value,
}

/// A YAML value. Numbers and booleans are kept as text.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Value {
    /// An empty value or `null`.
    #[default]
    Null,
    /// A string, number or boolean.
    Text(String),
    /// A list.
    List(Vec<Node>),
    /// A mapping.
    Map(Vec<(String, Node)>),
}

/// Parses a document, expanding its aliases and merge keys.
pub fn read(text: &str) -> Result<Node, String> {
    // The parser's own limits on aliases and merge keys would refuse a large file whose services share one anchor.
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_nodes: YAML_NODES.max,
            max_events: 4 * YAML_NODES.max,
            max_aliases: YAML_NODES.max,
            max_anchors: YAML_NODES.max,
            max_merge_keys: YAML_NODES.max,
            enforce_alias_anchor_ratio: false,
            max_depth: YAML_NESTING.max,
            max_total_scalar_bytes: TOTAL_FILE_SIZE.max,
        },
    };
    serde_saphyr::from_str_with_options(text, options).map_err(|error| {
        // Inside an alias, the parser reports its limits only as text.
        let limits = [
            ("budget breached: Depth", YAML_NESTING),
            ("recursion limit exceeded", YAML_NESTING),
            ("budget breached: Nodes", YAML_NODES),
            ("alias replay limit exceeded", YAML_NODES),
            ("budget breached: ScalarBytes", TOTAL_FILE_SIZE),
        ];
        let (text, bare) = (error.to_string(), error.without_snippet().to_string());
        match limits.iter().find(|(message, _)| bare.contains(message)) {
            Some((_, limit)) => Exceeded(*limit).into(),
            None => text.trim_start_matches("error: ").to_owned(),
        }
    })
}

impl Node {
    /// Returns roughly how many bytes a copy takes.
    pub fn size(&self) -> usize {
        size_of::<Node>()
            + match &self.value {
                Value::Null => 0,
                Value::Text(text) => text.len(),
                Value::List(list) => list.iter().map(Node::size).sum(),
                Value::Map(pairs) => pairs.iter().map(|(key, node)| key.len() + node.size()).sum(),
            }
    }

    /// Returns the value for `key`, if this is a mapping that has it.
    pub fn get(&self, key: &str) -> Option<&Node> {
        self.pairs().iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    /// Returns the entries of a mapping, or an empty slice for any other value.
    pub fn pairs(&self) -> &[(String, Node)] {
        if let Value::Map(pairs) = &self.value { pairs } else { &[] }
    }

    /// Returns the text of a scalar.
    pub fn text(&self) -> Option<&str> {
        if let Value::Text(text) = &self.value { Some(text) } else { None }
    }

    /// Returns the scalars in a list. A single scalar counts as a list of one item.
    pub fn texts(&self) -> Vec<&str> {
        match &self.value {
            Value::Text(text) => vec![text],
            Value::List(list) => list.iter().filter_map(Node::text).collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the pairs of a `NAME: value` mapping or a `- NAME=value` list. The value is `None` for a name
    /// on its own.
    pub fn assignments(&self) -> Vec<(&str, Option<&str>)> {
        match &self.value {
            Value::Map(pairs) => pairs.iter().map(|(name, value)| (&**name, value.text())).collect(),
            _ => {
                let texts = self.texts().into_iter();
                texts
                    .map(|text| {
                        text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)))
                    })
                    .collect()
            }
        }
    }

    /// Calls `change` with the line number and text of every scalar, recursively.
    pub fn for_each_text(&mut self, change: &mut dyn FnMut(u64, &mut String)) {
        match &mut self.value {
            Value::Null => {}
            Value::Text(text) => change(self.line, text),
            Value::List(list) => list.iter_mut().for_each(|node| node.for_each_text(change)),
            Value::Map(pairs) => pairs.iter_mut().for_each(|(_, node)| node.for_each_text(change)),
        }
    }
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Node, D::Error> {
        let Spanned { value, referenced, .. } = Spanned::<Value>::deserialize(deserializer)?;
        Ok(Node { line: referenced.line(), value })
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(ValueVisitor)
    }
}

struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a YAML value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(ValueVisitor)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Text(value.to_string()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::Text(value.to_string()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::Text(value.to_string()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(Value::Text(value.to_string()))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::Text(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        let mut all = Vec::new();
        while let Some(node) = list.next_element()? {
            all.push(node);
        }
        Ok(Value::List(all))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut all = Vec::new();
        while let Some((key, node)) = map.next_entry::<Value, Node>()? {
            let key = if let Value::Text(key) = key { key } else { String::new() };
            all.push((key, node));
        }
        Ok(Value::Map(all))
    }
}
