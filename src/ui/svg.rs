//! Draws plans and incidents as SVG images, for web pages or print. The colors follow the reader's light or
//! dark theme.

use std::fmt::Write;

use woodward_engine::spec::{Kind, Supervisor};

use crate::plan::{Plan, outline};
use crate::record::format::leaf;
use crate::record::kinds::FactKind;
use crate::record::why::Why;

/// The height of a line, in pixels.
const LINE_HEIGHT: usize = 22;
/// The font size, in pixels.
const FONT: usize = 13;
/// The approximate width of a character, in pixels.
const CHAR_WIDTH: f64 = 7.9;

struct Picture {
    body: String,
    width: f64,
    height: usize,
}

impl Picture {
    fn new() -> Picture {
        Picture { body: String::new(), width: 0.0, height: LINE_HEIGHT }
    }

    fn text(&mut self, x: f64, y: usize, class: &str, text: &str) {
        let _ =
            writeln!(self.body, "<text x=\"{x:.0}\" y=\"{y}\" class=\"{class}\">{}</text>", escaped(text));
        self.width = self.width.max(x + text.chars().count() as f64 * CHAR_WIDTH);
    }

    fn finish(self, title: &str) -> String {
        let (width, height) = (self.width + 20.0, self.height + 10);
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width:.0} {height}\" width=\"{width:.0}\" \
             height=\"{height}\" role=\"img\">\n<title>{}</title>\n<style>text{{font:{FONT}px monospace;fill:#222}}\
             .dim{{fill:#777}}.bad{{fill:#b00020}}.good{{fill:#0a6b2d}}.bar{{fill:#8fb3e2}}.line{{stroke:#999;fill:none}}\
             @media(prefers-color-scheme:dark){{text{{fill:#ddd}}.dim{{fill:#999}}.bad{{fill:#ff8a80}}.good{{fill:#7bd69a}}\
             .bar{{fill:#3d5f8f}}}}</style>\n{}</svg>\n",
            escaped(title),
            self.body
        )
    }
}

/// Draws a tree: its hierarchy, the start wave of each child, and what a crash of each child restarts.
pub fn plan(plan: &Plan) -> String {
    let mut picture = Picture::new();
    let depth =
        id_column_width(&plan.tree.root, 1).max(plan.tree.id.chars().count()) as f64 * CHAR_WIDTH + 40.0;
    picture.text(10.0, LINE_HEIGHT - 6, "", &plan.tree.id);
    picture.text(depth, LINE_HEIGHT - 6, "dim", "starts in wave");
    picture.text(depth + 190.0, LINE_HEIGHT - 6, "dim", "a crash restarts");
    draw_children(&mut picture, &plan.tree.root, 1, depth);
    picture.finish(&format!("the tree {}", plan.tree.id))
}

/// Returns the width of the longest ID in characters, including its indentation.
fn id_column_width(supervisor: &Supervisor, depth: usize) -> usize {
    let one = |child: &woodward_engine::spec::Child| match &child.kind {
        Kind::Supervisor(inner) => {
            id_column_width(inner, depth + 1).max(2 * depth + child.id.chars().count())
        }
        Kind::Worker(_) => 2 * depth + child.id.chars().count(),
    };
    outline::children(supervisor).iter().map(one).max().unwrap_or(0)
}

fn draw_children(picture: &mut Picture, supervisor: &Supervisor, depth: usize, column: f64) {
    let children = outline::children(supervisor);
    let (waves, groups) = (outline::waves(supervisor), outline::groups(supervisor));
    let mut order: Vec<usize> = (0..children.len()).collect();
    order.sort_by_key(|at| waves[*at]);
    let x = 10.0 + depth as f64 * 2.0 * CHAR_WIDTH;
    let top = picture.height;
    for at in order {
        let y = picture.height + LINE_HEIGHT - 6;
        picture.height += LINE_HEIGHT;
        let _ = writeln!(picture.body, "<path class=\"line\" d=\"M{:.0} {top}V{}h8\"/>", x - 10.0, y - 4);
        picture.text(x, y, "", &children[at].id);
        let wave = 14.0 * (waves[at] - 1).min(10) as f64;
        let _ = writeln!(
            picture.body,
            "<rect class=\"bar\" x=\"{:.0}\" y=\"{}\" width=\"12\" height=\"10\" rx=\"2\"/>",
            column + wave,
            y - 10
        );
        picture.text(column + wave + 18.0, y, "dim", &waves[at].to_string());
        let others: Vec<&str> =
            groups[at].iter().filter(|other| **other != at).map(|other| &*children[*other].id).collect();
        let with = match others.len() {
            0 => "itself".to_owned(),
            n if n + 1 == children.len() => "all its siblings".to_owned(),
            _ => others.join(", "),
        };
        picture.text(column + 190.0, y, if others.is_empty() { "dim" } else { "" }, &with);
        if let Kind::Supervisor(inner) = &children[at].kind {
            draw_children(picture, inner, depth + 1, column);
        }
    }
}

/// Draws an incident as a timeline, with one row for each child involved. Long gaps between events are
/// compressed.
pub fn why(why: &Why) -> String {
    let mut picture = Picture::new();
    picture.text(10.0, LINE_HEIGHT - 6, "", &why.answer);
    picture.height += LINE_HEIGHT / 2;
    let mut who: Vec<&str> = Vec::new();
    for step in &why.facts {
        if !who.contains(&step.who.as_str()) {
            who.push(&step.who);
        }
    }
    let names = who.iter().map(|path| leaf(path).chars().count()).max().unwrap_or(0) as f64 * CHAR_WIDTH;
    // Each step gets room for its text, and the gaps between steps are on a logarithmic scale.
    let (mut x, mut last) = (names + 30.0, 0);
    let top = picture.height;
    let rows = |path: &str| who.iter().position(|known| *known == path).unwrap_or(0);
    for (n, path) in who.iter().enumerate() {
        let y = top + (n + 1) * LINE_HEIGHT * 2;
        picture.text(10.0, y, "", leaf(path));
    }
    let height = top + (who.len() + 1) * LINE_HEIGHT * 2;
    for step in &why.facts {
        let pause = step.after.saturating_sub(last);
        last = step.after;
        x += 14.0 + 9.0 * (pause as f64 + 1.0).log10();
        let y = top + (rows(&step.who) + 1) * LINE_HEIGHT * 2;
        let class = match step.fact.kind() {
            FactKind::Ended
            | FactKind::StartFailed
            | FactKind::Sick
            | FactKind::LimitExceeded
            | FactKind::Parked
            | FactKind::TreeEnded => "bad",
            FactKind::Ready => "good",
            _ => "",
        };
        let _ = writeln!(picture.body, "<path class=\"line\" d=\"M{x:.0} {top}V{height}\" opacity=\".25\"/>");
        picture.text(x + 3.0, y, class, &step.text);
        picture.text(
            x + 3.0,
            y + 14,
            "dim",
            &format!("+{}", crate::record::format::about(std::time::Duration::from_millis(step.after))),
        );
        x += step.text.chars().count() as f64 * CHAR_WIDTH;
    }
    picture.height = height;
    for (name, text) in [("now", &why.now), ("next", &why.next)] {
        if let Some(text) = text {
            picture.height += LINE_HEIGHT;
            picture.text(10.0, picture.height - 6, "dim", &format!("{name}  {text}"));
        }
    }
    picture.finish(&why.answer)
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
            c if c.is_control() => out.push(' '),
            c => out.push(c),
        }
    }
    out
}
