//! YAML with the line of every value, in the order written.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::Spanned;

use crate::input::limits::{Exceeded, TOTAL_FILE_SIZE, YAML_NESTING, YAML_NODES};

/// A value and its line.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Node {
    /// Of the file; 0: of no file.
    pub line: u64,
    /// What stands there.
    pub value: Value,
}

/// What a value is. Numbers and booleans are text as people read them.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Value {
    /// Nothing, or `null`.
    #[default]
    Null,
    /// A text; also a number or a boolean.
    Text(String),
    /// A list.
    List(Vec<Node>),
    /// A mapping.
    Map(Vec<(String, Node)>),
}

/// The document, anchors and merges filled in.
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

    /// A value of a mapping.
    pub fn get(&self, key: &str) -> Option<&Node> {
        self.pairs().iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    /// All of a mapping; nothing of anything else.
    pub fn pairs(&self) -> &[(String, Node)] {
        if let Value::Map(pairs) = &self.value { pairs } else { &[] }
    }

    /// A text.
    pub fn text(&self) -> Option<&str> {
        if let Value::Text(text) = &self.value { Some(text) } else { None }
    }

    /// The texts of a list, or the one text that stands for it.
    pub fn texts(&self) -> Vec<&str> {
        match &self.value {
            Value::Text(text) => vec![text],
            Value::List(list) => list.iter().filter_map(Node::text).collect(),
            _ => Vec::new(),
        }
    }

    /// `NAME: value` or `- NAME=value`; `None`: a name without a value.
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

    /// Does something to every text in it.
    pub fn each_text(&mut self, change: &mut dyn FnMut(u64, &mut String)) {
        match &mut self.value {
            Value::Null => {}
            Value::Text(text) => change(self.line, text),
            Value::List(list) => list.iter_mut().for_each(|node| node.each_text(change)),
            Value::Map(pairs) => pairs.iter_mut().for_each(|(_, node)| node.each_text(change)),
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
        deserializer.deserialize_any(Reader)
    }
}

struct Reader;

impl<'de> Visitor<'de> for Reader {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value of YAML")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(Reader)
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
