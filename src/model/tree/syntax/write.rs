//! Writes the TOML text of a tree file.

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

/// A supervisor or worker to be written to a tree file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Node {
    /// The child's id.
    pub id: String,
    /// The comments above the child, without `# `.
    pub comments: Vec<String>,
    /// The keys and their TOML values, in order.
    pub lines: Vec<(String, String)>,
    /// The ids of the siblings that the child starts after.
    pub after: Vec<String>,
    /// The ids of the siblings that the child starts after, but does not need.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub optional_after: Vec<String>,
    /// The children of a supervisor.
    pub children: Vec<Node>,
}

/// The placeholder for the host name in a value. It becomes `${host}` on output, whereas any
/// literal `${` is escaped.
pub const HOST: &str = "\u{f8ff}";

/// Formats a TOML string.
pub fn string(text: &str) -> String {
    toml::Value::String(escape_variables(text)).to_string()
}

fn escape_variables(text: &str) -> String {
    text.replace("${", "$${").replace(HOST, "${host}")
}

/// Formats a TOML key. Unlike a value, a key must not be a multi-line string.
fn key(name: &str) -> String {
    let line = toml::Table::from_iter([(escape_variables(name), 0.into())]).to_string();
    line.trim_end().trim_end_matches(" = 0").to_owned()
}

/// Formats a TOML array of strings.
pub fn list<T: AsRef<str>>(items: impl IntoIterator<Item = T>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| string(item.as_ref())).collect();
    format!("[{}]", items.join(", "))
}

/// Formats a TOML inline table, quoting keys where necessary.
pub fn table<K: AsRef<str>>(pairs: impl IntoIterator<Item = (K, String)>) -> String {
    let pairs: Vec<String> = pairs
        .into_iter()
        .map(|(name, value)| format!("{} = {value}", key(name.as_ref())))
        .collect();
    if pairs.is_empty() { "{}".to_owned() } else { format!("{{ {} }}", pairs.join(", ")) }
}

/// Turns a name into a valid id by replacing invalid characters with `_`.
pub fn id(name: &str) -> String {
    name.chars()
        .map(|c| if c.is_ascii_alphanumeric() || "_.:@-".contains(c) { c } else { '_' })
        .collect()
}

impl Node {
    /// Adds a key with a value that is already formatted as TOML.
    pub fn set(&mut self, key: &str, value: impl Into<String>) {
        self.lines.push((key.to_owned(), value.into()));
    }

    /// Returns the text of the tree file that has this node as its root.
    pub fn to_toml(&self) -> String {
        let mut out = String::new();
        write_comments(&mut out, "", &self.comments);
        self.write_keys(&mut out, "");
        for child in &self.children {
            child.write_as_child(&mut out, "child", "");
        }
        out
    }

    fn write_keys(&self, out: &mut String, indent: &str) {
        let mut lines = vec![("id", string(&self.id))];
        if !self.after.is_empty() {
            lines.push(("after", list(&self.after)));
        }
        if !self.optional_after.is_empty() {
            lines.push(("optional_after", list(&self.optional_after)));
        }
        lines.extend(self.lines.iter().map(|(key, value)| (&**key, value.clone())));
        for (key, value) in lines {
            writeln!(out, "{indent}{key} = {value}").expect("a string takes everything");
        }
    }

    fn write_as_child(&self, out: &mut String, header: &str, indent: &str) {
        out.push('\n');
        write_comments(out, indent, &self.comments);
        writeln!(out, "{indent}[[{header}]]").expect("a string takes everything");
        self.write_keys(out, indent);
        let deeper = format!("{indent}  ");
        for child in &self.children {
            child.write_as_child(out, &format!("{header}.child"), &deeper);
        }
    }
}

fn write_comments(out: &mut String, indent: &str, comments: &[String]) {
    for line in comments.iter().flat_map(|comment| comment.lines()) {
        // A comment may quote imported text, and TOML forbids control characters in it.
        let line = line.replace(|c: char| c.is_control() && c != '\t', " ");
        writeln!(out, "{indent}# {line}").expect("a string takes everything");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_is_a_valid_key() {
        assert_eq!(
            table([("A_b-1", string("x")), ("a.b", string("y"))]),
            r#"{ A_b-1 = "x", "a.b" = "y" }"#
        );
        for name in ["", "a = 0", "A\\B'C", "A'\"\"", "a\nb\u{7f}"] {
            let read: toml::Table =
                format!("t = {}", table([(name, string("x"))])).parse().expect(name);
            assert_eq!(read["t"][name].as_str(), Some("x"));
        }
    }

    #[test]
    fn control_characters_in_a_comment_become_spaces() {
        let comments = vec!["a\u{1}b\rc\u{7f}d\ne\tf".to_owned()];
        let root = Node { id: "t".to_owned(), comments, ..Node::default() };
        assert_eq!(root.to_toml(), "# a b c d\n# e\tf\nid = \"t\"\n");
    }
}
