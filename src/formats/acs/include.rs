//! Loads XML files with their XIncludes resolved. Each included file is parsed once, and its
//! elements are shared.

use std::collections::BTreeMap;
use std::rc::Rc;

use roxmltree::Node;
use woodward_model::util::diagnostic::Report;
use woodward_model::util::diagnostic::source::FileId;
use woodward_model::util::input::limits::{EXPANDED_SIZE, Exceeded, NESTING, XML_NODES};
use woodward_model::util::sort::CollectMap;

use super::File;
use super::xml::{self, Element};

/// The namespace of XInclude, and that of its draft, which Xerces also accepts.
const NAMESPACES: [&str; 2] =
    ["http://www.w3.org/2001/XInclude", "http://www.w3.org/2003/XInclude"];

enum Included {
    Loading,
    Malformed,
    Loaded(Rc<Element>),
}

/// The files that can include each other.
#[derive(Default)]
pub(super) struct Loader<'a> {
    files: BTreeMap<&'a str, &'a File>,
    included: BTreeMap<&'a str, Included>,
    /// What all includes together have added, in elements and in bytes.
    elements: usize,
    bytes: usize,
    is_exhausted: bool,
}

impl<'a> Loader<'a> {
    pub fn new(files: &'a [File]) -> Loader<'a> {
        Loader {
            files: files.iter().map(|file| (file.path.as_str(), file)).collect_map(),
            ..Loader::default()
        }
    }

    /// Returns the root element of a file. If the file is malformed, reports the error and returns
    /// `None`.
    pub fn load(&mut self, report: &mut Report, file: &File) -> Option<Rc<Element>> {
        self.load_at(report, file, 0)
    }

    /// Returns whether another file has included this one.
    pub fn is_included(&self, file: &File) -> bool {
        self.included.contains_key(file.path.as_str())
    }

    fn load_at(&mut self, report: &mut Report, file: &File, depth: usize) -> Option<Rc<Element>> {
        let id = xml::add_source(report, &file.shown, &file.bytes)?;
        let text = report.sources.file(id).text.clone();
        let document = xml::parse(report, id, &text)?;
        self.expand(report, file, id, document.root_element(), depth).into_iter().next()
    }

    /// Returns the elements that take the place of `node`.
    fn expand(
        &mut self,
        report: &mut Report,
        file: &File,
        id: FileId,
        node: Node<'_, '_>,
        depth: usize,
    ) -> Vec<Rc<Element>> {
        let nodes = node.children().filter(Node::is_element);
        let children =
            nodes.flat_map(|child| self.expand(report, file, id, child, depth + 1)).collect();
        let element = Element::new(node, id, children);
        if !NAMESPACES.iter().any(|namespace| node.has_tag_name((*namespace, "include"))) {
            return vec![Rc::new(element)];
        }
        if self.is_exhausted {
            return Vec::new();
        }

        self.include(report, file, &element, depth).unwrap_or_else(|exceeded| {
            self.is_exhausted = true;
            report.error(element.span(), exceeded);
            Vec::new()
        })
    }

    fn include(
        &mut self,
        report: &mut Report,
        from: &File,
        include: &Element,
        depth: usize,
    ) -> Result<Vec<Rc<Element>>, Exceeded> {
        NESTING.check(depth)?;
        let value = |name: &str| include.get(name).map(|attribute| attribute.value);
        let href = value("href").unwrap_or_default();

        let Some(file) =
            resolve(&from.path, href).and_then(|path| self.files.get(path.as_str()).copied())
        else {
            return Ok(fall_back(
                report,
                include,
                &format!("\"{href}\" is not an .xml file below MACI"),
            ));
        };
        if !self.is_included(file) {
            self.included.insert(&file.path, Included::Loading);
            let root = self.load_at(report, file, depth + 1);
            self.included.insert(&file.path, root.map_or(Included::Malformed, Included::Loaded));
        }
        let root = match &self.included[file.path.as_str()] {
            Included::Loaded(root) => root,
            Included::Malformed => return Ok(Vec::new()),
            Included::Loading => {
                report.error(
                    include.span(),
                    format!("cannot include {href}: the includes form a loop"),
                );
                return Ok(Vec::new());
            }
        };

        let pointer = value("xpointer").unwrap_or("element(/1)");
        let Some(element) = select(root, pointer) else {
            let why = format!(
                "{pointer} is not the position of an element in {href}, such as element(/1/2)"
            );
            return Ok(fall_back(report, include, &why));
        };
        self.count(&element, depth)?;
        Ok(vec![element])
    }

    /// Checks the limits, because a few files that include each other repeatedly can expand without
    /// bounds.
    fn count(&mut self, element: &Element, depth: usize) -> Result<(), Exceeded> {
        NESTING.check(depth)?;
        XML_NODES.add(&mut self.elements, 1)?;
        let bytes =
            element.attributes().map(|(name, attribute)| name.len() + attribute.value.len()).sum();
        EXPANDED_SIZE.add(&mut self.bytes, bytes)?;
        element.children().try_for_each(|child| self.count(child, depth + 1))
    }
}

/// Returns the fallback of an include that cannot be followed.
fn fall_back(report: &mut Report, include: &Element, why: &str) -> Vec<Rc<Element>> {
    report.warning(include.span(), format!("this include is ignored: {why}"));
    include
        .child("fallback")
        .map(|fallback| fallback.shared_children().to_vec())
        .unwrap_or_default()
}

/// Returns the path below `MACI` to which `href` refers in the file `from`.
fn resolve(from: &str, href: &str) -> Option<String> {
    let mut parts: Vec<&str> = ["MACI"].into_iter().chain(from.split('/')).collect();
    parts.pop();

    for part in href.split('/') {
        match part {
            "." => {}
            ".." => parts.truncate(parts.len().checked_sub(1)?),
            _ => parts.push(part),
        }
    }
    Some(parts.strip_prefix(&["MACI"])?.join("/").replace("%20", " "))
}

/// Returns the element at a pointer such as `element(/1/2)`, which is the second child of the root.
fn select(root: &Rc<Element>, pointer: &str) -> Option<Rc<Element>> {
    let mut steps = pointer.strip_prefix("element(/")?.strip_suffix(')')?.split('/');
    if steps.next() != Some("1") {
        return None;
    }
    steps
        .try_fold(root, |element, step| {
            element.shared_children().get(step.parse::<usize>().ok()?.checked_sub(1)?)
        })
        .cloned()
}
