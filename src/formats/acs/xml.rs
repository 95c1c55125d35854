//! Parses XML and keeps source positions. Elements are looked up by local name, and the typed
//! attribute readers report invalid values.
//!
//! `roxmltree` is used because it keeps the byte range of every element and attribute, which event
//! parsers do not, and depends only on `memchr`. Prefixes differ from site to site, so names are
//! compared without their namespaces.

use std::rc::Rc;
use std::time::Duration;

use roxmltree::{Document, Error, Node, ParsingOptions};
use woodward_model::util::diagnostic::Report;
use woodward_model::util::diagnostic::source::{FileId, Source, Span};
use woodward_model::util::input::limits::{Exceeded, XML_NODES};
use woodward_model::util::input::xml::check_size;

use super::text;

/// Decodes a file and adds it to the report's sources. If it cannot be decoded, reports the error
/// and returns `None`.
pub(super) fn add_source(report: &mut Report, name: &str, bytes: &[u8]) -> Option<FileId> {
    let source = |text: String| Source {
        name: name.to_owned(),
        dir: std::path::PathBuf::new(),
        text,
        scope: 0,
    };
    match text::decode(bytes) {
        Ok(text) => Some(report.sources.add(source(text))),
        Err(wrong) => {
            let file = report.sources.add(source(wrong.text));
            let span = span(file, wrong.at, wrong.at + 1);
            report.error(span, wrong.message).hint(wrong.hint);
            None
        }
    }
}

/// Parses `text`, the contents of `file`. If it is malformed, reports the error and returns `None`.
pub(super) fn parse<'a>(report: &mut Report, file: FileId, text: &'a str) -> Option<Document<'a>> {
    if let Err(exceeded) = check_size(text, 0) {
        report.error(span(file, 0, 1), exceeded);
        return None;
    }
    let nodes_limit = u32::try_from(XML_NODES.max).unwrap_or(u32::MAX);
    let options = ParsingOptions { allow_dtd: true, nodes_limit, ..ParsingOptions::default() };
    match Document::parse_with_options(text, options) {
        Ok(document) => Some(document),
        Err(error) => {
            report_parse_error(report, file, text, &error);
            None
        }
    }
}

fn report_parse_error(report: &mut Report, file: FileId, text: &str, error: &Error) {
    let whole = error.to_string();
    let at_end = |report: &mut Report, message: &str| {
        let end = text.trim_end().len();
        report.error(span(file, end.saturating_sub(1), end), message.to_owned());
    };

    match error {
        Error::NodesLimitReached => at_end(report, &Exceeded(XML_NODES).to_string()),
        Error::NoRootNode => at_end(report, "the file has no element"),
        Error::UnclosedRootNode => at_end(report, "the file ends inside an element"),
        Error::UnexpectedEndOfStream => at_end(report, "unexpected end of file"),
        Error::DuplicatedAttribute(name, _) => {
            let at = byte_offset(text, error.pos());
            report.error(
                span(file, at, at + name.len()),
                format!("the attribute {name} appears twice"),
            );
        }
        Error::UnexpectedCloseTag(open, close, _) => {
            let at = byte_offset(text, error.pos());
            report.error(
                span(file, at, at + close.len()),
                format!("found </{close}>, but the open element is <{open}>"),
            );
        }
        _ => {
            let at = byte_offset(text, error.pos());
            let message = whole.rsplit_once(" at ").map_or(whole.as_str(), |(message, _)| message);
            report.error(span(file, at, at + 1), message.to_owned());
        }
    }
}

/// Converts a one-based line and column into a byte offset.
fn byte_offset(text: &str, place: roxmltree::TextPos) -> usize {
    let line: usize = text.split_inclusive('\n').take(place.row as usize - 1).map(str::len).sum();
    let rest = &text[line.min(text.len())..];
    line + rest.char_indices().nth(place.col as usize - 1).map_or(rest.len(), |(at, _)| at)
}

fn span(file: FileId, start: usize, end: usize) -> Span {
    let cut = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    Span { file, start: cut(start), end: cut(end) }
}

/// An XML element. Its children may come from other files.
pub(super) struct Element {
    name: String,
    span: Span,
    text: String,
    /// The name, value and position of each attribute.
    attributes: Vec<(String, String, Span)>,
    children: Vec<Rc<Element>>,
}

/// The value of an attribute and its position.
#[derive(Clone, Copy)]
pub(super) struct Attribute<'a> {
    /// The value, with entities expanded.
    pub value: &'a str,
    /// The attribute's position in the file.
    pub span: Span,
}

impl Element {
    /// Copies a parsed element. Attributes in a namespace, such as `xsi:schemaLocation` and
    /// `xml:base`, are skipped because they do not concern ACS.
    pub fn new(node: Node<'_, '_>, file: FileId, children: Vec<Rc<Element>>) -> Element {
        let start = node.range().start;
        let source = &node.document().input_text()[start + 1..];
        let end =
            source.find(|c: char| c.is_whitespace() || "/>".contains(c)).unwrap_or(source.len());

        let attributes = node.attributes().filter(|a| a.namespace().is_none());
        Element {
            name: node.tag_name().name().to_owned(),
            span: span(file, start, start + 1 + end),
            text: node.text().unwrap_or_default().trim().to_owned(),
            attributes: attributes
                .map(|a| {
                    (
                        a.name().to_owned(),
                        a.value().to_owned(),
                        span(file, a.range().start, a.range().end),
                    )
                })
                .collect(),
            children,
        }
    }

    /// Returns the element's name without its namespace prefix.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the span of the opening `<` and the element's name.
    pub fn span(&self) -> Span {
        self.span
    }

    /// Returns the child elements.
    pub fn children(&self) -> impl Iterator<Item = &Element> {
        self.children.iter().map(Rc::as_ref)
    }

    /// Returns the child elements in the form in which another element can include them.
    pub fn shared_children(&self) -> &[Rc<Element>] {
        &self.children
    }

    /// Returns the first child element with this name.
    pub fn child(&self, name: &str) -> Option<&Element> {
        self.children().find(|child| child.name() == name)
    }

    /// Returns the element's text without surrounding whitespace.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the trimmed value of an attribute, or `None` if it is missing or empty.
    pub fn get(&self, name: &str) -> Option<Attribute<'_>> {
        let (_, attribute) = self.attributes().find(|(known, _)| *known == name)?;
        Some(Attribute { value: attribute.value.trim(), span: attribute.span })
            .filter(|attribute| !attribute.value.is_empty())
    }

    /// Returns the attributes with their names.
    pub fn attributes(&self) -> impl Iterator<Item = (&str, Attribute<'_>)> {
        self.attributes
            .iter()
            .map(|(name, value, span)| (name.as_str(), Attribute { value, span: *span }))
    }

    /// Warns about attributes and child elements that are not in the given lists.
    pub fn warn_unknown(&self, report: &mut Report, attributes: &[&str], children: &[&str]) {
        self.warn_unknown_attributes(report, attributes);
        for child in self.children().filter(|child| !children.contains(&child.name())) {
            let what = format!(
                "the element {} in {} is unknown and is ignored",
                child.name(),
                self.name()
            );
            report.warning(child.span(), what).maybe_hint(did_you_mean(child.name(), children));
        }
    }

    /// Warns about attributes that are not in the given list.
    pub fn warn_unknown_attributes(&self, report: &mut Report, attributes: &[&str]) {
        for (name, attribute) in self.attributes().filter(|(name, _)| !attributes.contains(name)) {
            let what = format!("the attribute {name} of {} is unknown and is ignored", self.name());
            report.warning(attribute.span, what).maybe_hint(did_you_mean(name, attributes));
        }
    }

    /// Reads a boolean attribute: `true`, `false`, `1` or `0`.
    pub fn boolean(&self, report: &mut Report, name: &str) -> Option<bool> {
        let attribute = self.get(name)?;
        match attribute.value {
            "true" | "1" => Some(true),
            "false" | "0" => Some(false),
            other => {
                let message = format!("{name} must be a boolean, not \"{other}\"");
                report.error(attribute.span, message).allowed("true, false, 1, 0");
                None
            }
        }
    }

    /// Reads an attribute that is a number of seconds, with an optional fraction.
    pub fn seconds(&self, report: &mut Report, name: &str) -> Option<Duration> {
        let attribute = self.get(name)?;
        let seconds = attribute.value.parse::<f64>().ok().filter(|seconds| seconds.is_finite());
        match seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds.max(0.0)).ok()) {
            Some(time) => Some(time),
            None => {
                report.error(
                    attribute.span,
                    format!("{name} must be a number of seconds, not \"{}\"", attribute.value),
                );
                None
            }
        }
    }
}

/// Returns a hint that suggests the closest known name, if one is close enough.
fn did_you_mean(name: &str, known: &[&str]) -> Option<String> {
    woodward_model::util::values::nearest(name, known.iter().copied())
        .map(|known| format!("did you mean {known}?"))
}
