//! Draws plans and incidents as SVG images, for web pages or print.
//!
//! An image follows the reader's light or dark theme. It also has its own background, because the
//! page around it may use the other theme. All text is monospaced, so that its width is known
//! without the font.

mod timeline;
#[cfg(feature = "full")]
mod tree;

use std::fmt::Write;

use super::style::width;
pub(crate) use timeline::why;
#[cfg(feature = "full")]
pub(crate) use tree::plan;

/// The space around the drawing. All lengths are in pixels.
const MARGIN: usize = 20;

/// Each class sets `color`, and shapes are painted with `currentColor`, so that a theme has to
/// define every color only once.
const STYLE: &str = "text{font:13px ui-monospace,Menlo,Consolas,'DejaVu Sans Mono',monospace;fill:currentColor}\
    .small{font-size:11px}.bold{font-weight:700}.end{text-anchor:end}.middle{text-anchor:middle}\
    rect,circle,path{fill:currentColor}.line{fill:none;stroke:currentColor;stroke-width:1.3}\
    .box{stroke:currentColor;stroke-width:1.3;fill-opacity:.09}.dashed{stroke-dasharray:4 3}\
    .ink{color:#1f2328}.paper{color:#fff}.grid{color:#d1d9e0}.dim{color:#59636e}.red{color:#c9242f}\
    .green{color:#1a7f37}.blue{color:#0b62c9}.amber{color:#946200}.purple{color:#8250df}\
    @media(prefers-color-scheme:dark){.ink{color:#e6edf3}.paper{color:#0d1117}.grid{color:#3d444d}.dim{color:#9ea7b3}\
    .red{color:#ff7b72}.green{color:#56d364}.blue{color:#6cb6ff}.amber{color:#e3b341}.purple{color:#c297ff}}";

/// Returns the width of a text of normal size.
fn text_width(text: &str) -> usize {
    (width(text) * 79).div_ceil(10)
}

/// Returns the width of a text with the class `small`.
fn small_width(text: &str) -> usize {
    (width(text) * 67).div_ceil(10)
}

/// The elements of an image. Writing to a `String` cannot fail, so the results are ignored.
#[derive(Default)]
struct Picture(String);

impl Picture {
    /// Adds a text whose baseline is at `y`.
    fn text(&mut self, x: usize, y: usize, class: &str, text: &str) {
        let _ =
            writeln!(self.0, r#"<text x="{x}" y="{y}" class="{class}">{}</text>"#, escaped(text));
    }

    /// Adds a rectangle with rounded corners, from its left, top, width and height.
    fn rectangle(&mut self, [x, y, width, height]: [usize; 4], radius: usize, class: &str) {
        let _ = writeln!(
            self.0,
            r#"<rect x="{x}" y="{y}" width="{width}" height="{height}" rx="{radius}" class="{class}"/>"#
        );
    }

    fn dot(&mut self, x: usize, y: usize, radius: usize, class: &str) {
        let _ = writeln!(self.0, r#"<circle cx="{x}" cy="{y}" r="{radius}" class="{class}"/>"#);
    }

    fn path(&mut self, class: &str, commands: &str) {
        let _ = writeln!(self.0, r#"<path d="{commands}" class="{class}"/>"#);
    }

    /// Returns the document. `right` and `bottom` are the edges of the drawing.
    fn finish(self, right: usize, bottom: usize, title: &str) -> String {
        let (width, height) = (right + MARGIN, bottom + MARGIN);
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" width=\"{width}\" height=\"{height}\" \
             role=\"img\" class=\"ink\">\n<title>{}</title>\n<style>{STYLE}</style>\n\
             <rect width=\"{width}\" height=\"{height}\" rx=\"8\" class=\"paper\"/>\n{}</svg>\n",
            escaped(title),
            self.0
        )
    }
}

/// Escapes text for XML.
fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '&' => out.push_str("&amp;"),
            '"' => out.push_str("&quot;"),
            c if c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}') => out.push(' '),
            c => out.push(c),
        }
    }
    out
}
