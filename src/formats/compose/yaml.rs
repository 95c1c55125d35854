//! Parses YAML as Compose does, and tracks which values the import has consumed.
//!
//! Every accessor marks what it returns. [`Node::unconsumed`] lists the rest, so a key that no code
//! reads is reported without appearing in any list of known keys.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use granit_parser::{Event, Parser, ScalarStyle};
use woodward_model::util::input::limits::{Exceeded, TOTAL_FILE_SIZE, YAML_NESTING, YAML_NODES};

/// A position in one of the files of a project.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Place {
    /// The index of the file, in the order of reading.
    pub file: usize,
    /// The line number, or 0 for the whole file.
    pub line: usize,
}

/// How a value is merged over an earlier one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Tag {
    #[default]
    Merge,
    /// `!override`: it replaces the earlier value.
    Override,
    /// `!reset`: it removes the earlier value.
    Reset,
}

/// How much of a value the import has consumed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Use {
    #[default]
    Unknown,
    /// The key is known. A scalar or the entries of a collection have yet to be consumed.
    Reached,
    Consumed,
}

/// A YAML value and its position.
#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    pub place: Place,
    pub tag: Tag,
    pub value: Value,
    used: Cell<Use>,
}

/// A YAML value. Numbers and booleans are kept as the text that Compose makes of them.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum Value {
    #[default]
    Null,
    Text(String),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

impl PartialEq for Node {
    fn eq(&self, other: &Node) -> bool {
        self.value == other.value
    }
}

impl Node {
    pub fn new(place: Place, value: Value) -> Node {
        Node { place, value, ..Node::default() }
    }

    /// Returns roughly how many bytes a copy takes.
    pub fn size(&self) -> usize {
        let Extent { nodes, bytes, .. } = self.extent();
        nodes * size_of::<Node>() + bytes
    }

    fn extent(&self) -> Extent {
        let mut all = Extent { nodes: 1, bytes: self.peek_text().map_or(0, str::len), depth: 0 };
        for (key, node) in self.children() {
            let inner = node.extent();
            all.nodes += inner.nodes + usize::from(key.is_some());
            all.bytes += inner.bytes + key.map_or(0, str::len);
            all.depth = all.depth.max(inner.depth + 1);
        }
        all
    }

    fn children(&self) -> impl Iterator<Item = (Option<&str>, &Node)> {
        let items: &[Node] = if let Value::List(items) = &self.value { items } else { &[] };
        let pairs = self.peek_pairs().iter().map(|(key, node)| (Some(key.as_str()), node));
        pairs.chain(items.iter().map(|node| (None, node)))
    }

    fn reach(&self) -> &Node {
        self.used.set(self.used.get().max(Use::Reached));
        self
    }

    /// Marks the whole value as dealt with.
    pub fn consume(&self) {
        self.used.set(Use::Consumed);
    }

    /// Returns the value for `key` without marking it.
    pub fn peek(&self, key: &str) -> Option<&Node> {
        self.peek_pairs().iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    /// Returns the entries of a mapping without marking them.
    pub fn peek_pairs(&self) -> &[(String, Node)] {
        if let Value::Map(pairs) = &self.value { pairs } else { &[] }
    }

    /// Returns the text of a scalar without consuming it.
    pub fn peek_text(&self) -> Option<&str> {
        if let Value::Text(text) = &self.value { Some(text) } else { None }
    }

    /// Returns the value for `key`, unless it is missing or null.
    pub fn get(&self, key: &str) -> Option<&Node> {
        self.peek(key).map(Node::reach).filter(|node| node.value != Value::Null)
    }

    /// Returns the entries of a mapping whose keys are the user's own names.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &Node)> {
        self.peek_pairs().iter().map(|(name, node)| (name.as_str(), node.reach()))
    }

    /// Returns the items of a list. A single scalar counts as a list of one item.
    pub fn items(&self) -> impl Iterator<Item = &Node> {
        let items = match &self.value {
            Value::List(items) => items.as_slice(),
            Value::Text(_) => std::slice::from_ref(self),
            Value::Null | Value::Map(_) => &[],
        };
        items.iter().map(Node::reach)
    }

    /// Consumes a scalar.
    pub fn text(&self) -> Option<&str> {
        self.peek_text().inspect(|_| self.consume())
    }

    /// Consumes the scalar for `key`. Like Compose, it treats an empty one, such as an unset
    /// variable, as missing.
    pub fn text_of(&self, key: &str) -> Option<&str> {
        self.get(key)?.text().filter(|text| !text.is_empty())
    }

    /// Consumes the scalars in the list for `key`.
    pub fn texts_of(&self, key: &str) -> Vec<&str> {
        self.get(key).into_iter().flat_map(Node::items).filter_map(Node::text).collect()
    }

    /// Consumes the scalar for `key` if `parse` accepts it. Any other value is left to be reported.
    pub fn parse_of<'a, T>(
        &'a self,
        key: &str,
        parse: impl FnOnce(&'a str) -> Option<T>,
    ) -> Option<T> {
        let node = self.get(key)?;
        let text = node.peek_text()?;
        if text.is_empty() {
            node.consume();
            return None;
        }
        parse(text).inspect(|_| node.consume())
    }

    /// Consumes the boolean for `key`.
    pub fn boolean_of(&self, key: &str) -> Option<bool> {
        self.parse_of(key, |text| match &*text.to_ascii_lowercase() {
            "true" | "yes" | "y" | "on" => Some(true),
            "false" | "no" | "n" | "off" => Some(false),
            _ => None,
        })
    }

    /// Consumes the `NAME: value` mapping for `key`. The value is `None` for a name on its own.
    pub fn assignments_of(&self, key: &str) -> Vec<(&str, Option<&str>)> {
        self.get(key)
            .into_iter()
            .flat_map(Node::pairs)
            .map(|(name, node)| (name, node.text()))
            .collect()
    }

    /// Returns the path and position of everything below this value that has not been consumed, and
    /// consumes it. Extension keys (`x-...`) have no meaning in Compose and are not listed.
    pub fn unconsumed(&self, path: &str) -> Vec<(String, Place)> {
        let mut found = Vec::new();
        self.reach().collect_unconsumed(path, &mut found);
        self.consume();
        found
    }

    fn collect_unconsumed(&self, path: &str, found: &mut Vec<(String, Place)>) {
        match (self.used.get(), &self.value) {
            (Use::Consumed, _) => {}
            (Use::Unknown, _) | (_, Value::Text(_)) => found.push((path.to_owned(), self.place)),
            (Use::Reached, _) => {
                for (index, (key, node)) in self.children().enumerate() {
                    let path = match key {
                        Some(key) if key.starts_with("x-") && node.used.get() == Use::Unknown => {
                            continue;
                        }
                        Some(key) if path.is_empty() => key.to_owned(),
                        Some(key) => format!("{path}.{key}"),
                        None => format!("{path}[{index}]"),
                    };
                    node.collect_unconsumed(&path, found);
                }
            }
        }
    }

    /// Returns the entries of a mapping for editing.
    pub fn pairs_mut(&mut self) -> &mut [(String, Node)] {
        if let Value::Map(pairs) = &mut self.value { pairs } else { &mut [] }
    }

    /// Returns the items of a list for editing.
    pub fn items_mut(&mut self) -> &mut [Node] {
        if let Value::List(items) = &mut self.value { items } else { &mut [] }
    }

    /// Returns the value for `key` for editing.
    pub fn get_mut(&mut self, key: &str) -> Option<&mut Node> {
        self.pairs_mut().iter_mut().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    /// Removes a key from a mapping and returns its value.
    pub fn take(&mut self, key: &str) -> Option<Node> {
        let Value::Map(pairs) = &mut self.value else { return None };
        let at = pairs.iter().position(|(name, _)| name == key)?;
        Some(pairs.remove(at).1)
    }

    /// Calls `change` with the position and text of every scalar, recursively.
    pub fn for_each_text(&mut self, change: &mut dyn FnMut(Place, &mut String)) {
        match &mut self.value {
            Value::Null => {}
            Value::Text(text) => change(self.place, text),
            Value::List(list) => {
                for node in list.iter_mut() {
                    node.for_each_text(change);
                }
            }
            Value::Map(pairs) => {
                for (_, node) in pairs.iter_mut() {
                    node.for_each_text(change);
                }
            }
        }
    }
}

#[derive(Clone, Copy, Default)]
struct Extent {
    nodes: usize,
    bytes: usize,
    depth: usize,
}

impl Extent {
    fn add(&mut self, more: Extent) -> Result<(), Exceeded> {
        YAML_NODES.add(&mut self.nodes, more.nodes)?;
        TOTAL_FILE_SIZE.add(&mut self.bytes, more.bytes)
    }
}

/// Parses the documents of file number `file`, expanding their aliases and merge keys.
pub(crate) fn read(text: &str, file: usize) -> Result<Vec<Node>, String> {
    let mut documents = Vec::new();
    // Each open collection has its anchor, and its entries so far. Keys and values alternate in a
    // mapping.
    let mut open: Vec<(Node, usize, Vec<Node>)> = Vec::new();
    let mut anchors: BTreeMap<usize, Node> = BTreeMap::new();
    let mut expanded = Extent::default();
    let mut anchored = Extent::default();

    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| match error.info() {
            why if why.contains("recursion limit") => Exceeded(YAML_NESTING).into(),
            why => format!("line {}: {why}", error.marker().line()),
        })?;
        let place = Place { file, line: span.start.line() };
        let tagged = |value: Value, tag: Option<&granit_parser::Tag>| {
            let tag = match tag.map(|tag| (tag.handle(), tag.suffix())) {
                Some(("!", "override")) => Tag::Override,
                Some(("!", "reset")) => Tag::Reset,
                Some(("!", name)) if !name.is_empty() => {
                    return Err(format!("line {}: the tag !{name} is not known", place.line));
                }
                _ => Tag::Merge,
            };
            Ok(Node { tag, ..Node::new(place, value) })
        };

        let is_list = matches!(event, Event::SequenceStart { .. });
        let (node, anchor) = match event {
            Event::Scalar { value, style, anchor_id, tag, .. } => {
                let is_key = open.last().is_some_and(|(node, _, entries)| {
                    matches!(node.value, Value::Map(_)) && entries.len().is_multiple_of(2)
                });
                let is_text = is_key
                    || !matches!(style, ScalarStyle::Plain { .. })
                    || tag.as_ref().is_some_and(|tag| tag.suffix() == "str");
                let value = if is_text { Value::Text(value.into_owned()) } else { resolve(&value) };
                let node = tagged(value, tag.as_deref())?;
                expanded.add(node.extent())?;
                (node, anchor_id)
            }
            Event::Alias { anchor_id, .. } => {
                let node = anchors.get(&anchor_id);
                let node =
                    node.ok_or_else(|| format!("line {}: an anchor contains itself", place.line))?;
                let extent = node.extent();
                YAML_NESTING.check(open.len() + extent.depth)?;
                expanded.add(extent)?;
                (node.clone(), 0)
            }
            Event::SequenceStart { anchor_id, tag, .. }
            | Event::MappingStart { anchor_id, tag, .. } => {
                let value = if is_list { Value::List(Vec::new()) } else { Value::Map(Vec::new()) };
                let node = tagged(value, tag.as_deref())?;
                expanded.add(node.extent())?;
                open.push((node, anchor_id, Vec::new()));
                YAML_NESTING.check(open.len())?;
                continue;
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                let Some((mut node, anchor, entries)) = open.pop() else { continue };
                node.value = match node.value {
                    Value::List(_) => Value::List(entries),
                    _ => Value::Map(mapping(entries)?),
                };
                (node, anchor)
            }
            _ => continue,
        };

        if anchor != 0 {
            anchored.add(node.extent())?;
            anchors.insert(anchor, node.clone());
        }
        match open.last_mut() {
            Some((_, _, entries)) => entries.push(node),
            None => documents.push(node),
        }
    }

    Ok(documents)
}

/// Pairs alternating keys and values. The keys that are written out take precedence over those from
/// `<<`.
fn mapping(entries: Vec<Node>) -> Result<Vec<(String, Node)>, String> {
    let mut pairs = Vec::new();
    let mut merged = Vec::new();
    let mut names = BTreeSet::new();
    let mut entries = entries.into_iter();
    while let (Some(key), Some(mut node)) = (entries.next(), entries.next()) {
        let wrong = |why: &str| format!("line {}: {why}", key.place.line);
        let name = key.peek_text().ok_or_else(|| wrong("a key must be a string"))?;
        if name == "<<" {
            let sources = if let Value::List(sources) = node.value { sources } else { vec![node] };
            for source in sources {
                let Value::Map(more) = source.value else {
                    return Err(wrong("`<<` expects a mapping or a list of mappings"));
                };
                merged.extend(more);
            }
        } else if names.insert(name.to_owned()) {
            node.place = key.place;
            pairs.push((name.to_owned(), node));
        } else {
            return Err(wrong(&format!("the key {name} appears twice")));
        }
    }
    merged.retain(|(name, _)| names.insert(name.clone()));
    merged.append(&mut pairs);
    Ok(merged)
}

/// Interprets an unquoted scalar. Compose keeps `yes` and `off` as they are, but rewrites `010` as
/// `8` and `1.50` as `1.5`.
fn resolve(text: &str) -> Value {
    Value::Text(match text {
        "" | "~" | "null" | "Null" | "NULL" => return Value::Null,
        "True" | "TRUE" | "False" | "FALSE" => text.to_ascii_lowercase(),
        _ => number(text).unwrap_or_else(|| text.to_owned()),
    })
}

/// Formats a YAML number as Go does.
fn number(text: &str) -> Option<String> {
    if !text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c)) {
        return None;
    }
    let plain = text.replace('_', "").to_ascii_lowercase();
    let digits = plain.strip_prefix(['+', '-']).unwrap_or(&plain);
    let prefixes = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8)];
    let prefixed =
        prefixes.iter().find_map(|(prefix, radix)| Some((digits.strip_prefix(*prefix)?, *radix)));
    let (digits, radix) = prefixed.unwrap_or((digits, 10));
    if let Ok(integer) = u64::from_str_radix(digits, radix)
        && !digits.starts_with('+')
    {
        return Some(format!(
            "{}{integer}",
            if plain.starts_with('-') && integer > 0 { "-" } else { "" }
        ));
    }
    let float = plain.parse::<f64>().ok().filter(|float| float.is_finite())?;
    let scientific = format!("{float:e}");
    let (mantissa, exponent) = scientific.split_once('e')?;
    Some(match exponent.parse::<i32>().ok()? {
        -4..6 => float.to_string(),
        exponent => format!("{mantissa}e{exponent:+03}"),
    })
}
