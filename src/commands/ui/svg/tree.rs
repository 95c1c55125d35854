//! Draws a plan as a supervision tree that grows from left to right.
//!
//! Each depth has a column, and each service has a row. The children of a supervisor are in start
//! order. To the right of a column are the lanes in which arrows lead from a child to the siblings
//! in its `after` key. Those of `optional_after` are dashed.

use std::time::Duration;

use woodward_engine::spec::{
    Child, Exhausted, Kind, Order, Restart, Strategy, Supervisor, predecessors,
};
use woodward_host::record::format::span;
use woodward_model::plan::{Plan, outline};
use woodward_model::util::sort::StableSort;

use super::{MARGIN, Picture, small_width, text_width};

const BOX_HEIGHT: usize = 38;
const ROW_HEIGHT: usize = 46;
const PADDING: usize = 12;
const LANE_WIDTH: usize = 14;
/// The space between the lanes of one column and the boxes of the next.
const GAP: usize = 44;
/// Arrows leave a box this far above its middle and arrive this far below, so that a chain needs
/// only one lane.
const ARROW_OFFSET: usize = 9;
/// A supervisor of more rows is drawn beside its first child, so that it is found without
/// scrolling.
const MAX_CENTERED_ROWS: usize = 24;
const ARROW_COLORS: [&str; 3] = ["purple", "amber", "red"];

struct Node {
    name: String,
    /// The second line of the box.
    detail: String,
    /// The start wave among its siblings, unless it is the root or a template.
    wave: Option<usize>,
    is_supervisor: bool,
    /// Whether the box stands for something that is not a single process here: a template or an
    /// external child.
    is_dashed: bool,
    depth: usize,
    /// The middle of the box.
    y: usize,
    /// Indexes of nodes.
    children: Vec<usize>,
    /// The nodes that start after this one, and the lane of their arrows.
    dependents: Vec<usize>,
    /// The part of `dependents` that does not need this one.
    optional: Vec<usize>,
    lane: usize,
}

#[derive(Clone, Copy, Default)]
struct Column {
    width: usize,
    lanes: usize,
}

#[derive(Default)]
struct Layout {
    nodes: Vec<Node>,
    columns: Vec<Column>,
    rows: usize,
}

/// Draws a tree: its supervisors with their strategies and restart limits, the start order, and the
/// dependencies.
pub(crate) fn plan(plan: &Plan) -> String {
    let mut layout = Layout::default();
    layout.add(&plan.tree.id, describe_supervisor(&plan.tree.root), Some(&plan.tree.root), 0);
    let mut lefts = vec![MARGIN];
    for (depth, column) in layout.columns.iter().enumerate() {
        lefts.push(lefts[depth] + column.width + column.lanes * LANE_WIDTH + GAP);
    }

    let mut picture = Picture::default();
    for node in &layout.nodes {
        let left = lefts[node.depth];
        let width = layout.columns[node.depth].width;
        let y = node.y;
        let right = left + width;
        let next = lefts[node.depth + 1];

        if let (Some(&first), Some(&last)) = (node.children.first(), node.children.last()) {
            let trunk = next - GAP / 2;
            let (top, bottom) = (layout.nodes[first].y, layout.nodes[last].y);
            let branches: String = node
                .children
                .iter()
                .map(|&child| format!("M{trunk} {}H{next}", layout.nodes[child].y))
                .collect();
            picture.path(
                "line dim",
                &format!("M{right} {y}H{trunk}M{trunk} {top}V{bottom}{branches}"),
            );
        }

        let needing =
            node.dependents.iter().copied().filter(|other| !node.optional.contains(other));
        for (class, others) in [("line", needing.collect()), ("line dashed", node.optional.clone())]
        {
            let sources: Vec<usize> =
                others.iter().map(|&other| layout.nodes[other].y - ARROW_OFFSET).collect();
            draw_arrow(&mut picture, class, right, node.lane, y + ARROW_OFFSET, &sources);
        }
        draw_box(&mut picture, node, left, width);
    }

    let bottom = MARGIN + layout.rows * ROW_HEIGHT + 22;
    let legend_right = draw_legend(&mut picture, bottom, &layout);
    let right = lefts[layout.columns.len()] - GAP + 4;
    picture.finish(
        right.max(legend_right),
        bottom,
        &format!("The supervision tree {}", plan.tree.id),
    )
}

impl Layout {
    /// Adds a node and everything below it. Returns its index.
    fn add(
        &mut self,
        name: &str,
        detail: String,
        supervisor: Option<&Supervisor>,
        depth: usize,
    ) -> usize {
        if self.columns.len() == depth {
            self.columns.push(Column::default());
        }
        // The name shares its line with the number of the wave.
        let width = (text_width(name) + 30).max(small_width(&detail)) + 2 * PADDING;
        self.columns[depth].width = self.columns[depth].width.max(width);

        let first_row = self.rows;
        let children = supervisor
            .map(|supervisor| self.add_children(supervisor, depth + 1))
            .unwrap_or_default();
        let y = match (children.first(), children.last()) {
            (Some(&first), _) if self.rows - first_row > MAX_CENTERED_ROWS => self.nodes[first].y,
            (Some(&first), Some(&last)) => self.nodes[first].y.midpoint(self.nodes[last].y),
            _ => {
                self.rows += 1;
                MARGIN + first_row * ROW_HEIGHT + BOX_HEIGHT / 2
            }
        };

        self.nodes.push(Node {
            name: name.to_owned(),
            detail,
            wave: None,
            is_supervisor: supervisor.is_some(),
            is_dashed: false,
            depth,
            y,
            children,
            dependents: Vec::new(),
            optional: Vec::new(),
            lane: 0,
        });
        self.nodes.len() - 1
    }

    /// Adds the children of a supervisor, and returns their indexes in start order.
    fn add_children(&mut self, supervisor: &Supervisor, depth: usize) -> Vec<usize> {
        let children = supervisor.list();
        let waves = outline::waves(supervisor);
        let is_template = supervisor.strategy == Strategy::SimpleOneForOne;
        let mut order: Vec<usize> = (0..children.len()).collect();
        order.stable_sort_by_key(|at| waves[*at]);

        let mut indexes = vec![0; children.len()];
        for &at in &order {
            let child = &children[at];
            indexes[at] = match &child.kind {
                Kind::Supervisor(inner) => {
                    self.add(&child.id, describe_supervisor(inner), Some(inner), depth)
                }
                Kind::Worker(_) => {
                    self.add(&child.id, describe_service(child, is_template), None, depth)
                }
            };
            let node = &mut self.nodes[indexes[at]];
            node.wave = (!is_template).then_some(waves[at]);
            node.is_dashed =
                is_template || matches!(&child.kind, Kind::Worker(worker) if worker.is_external());
        }

        for (at, earlier) in predecessors(children).into_iter().enumerate() {
            for other in earlier {
                let node = &mut self.nodes[indexes[other]];
                node.dependents.push(indexes[at]);
                if children[at].optional_after().contains(&children[other].id) {
                    node.optional.push(indexes[at]);
                }
            }
        }
        let in_order: Vec<usize> = order.iter().map(|&at| indexes[at]).collect();

        // Going upwards gives the short arrows the inner lanes. Each lane is in use from the stored
        // position downwards.
        let mut lanes: Vec<usize> = Vec::new();
        for &index in in_order.iter().rev() {
            let Some(bottom) =
                self.nodes[index].dependents.iter().map(|&other| self.nodes[other].y).max()
            else {
                continue;
            };
            let lane = lanes.iter().position(|top| *top >= bottom).unwrap_or(lanes.len());
            lanes.resize(lanes.len().max(lane + 1), 0);
            lanes[lane] = self.nodes[index].y;
            self.nodes[index].lane = lane;
        }

        if let Some(column) = self.columns.get_mut(depth)
            && !lanes.is_empty()
        {
            column.lanes = column.lanes.max(lanes.len() + 1);
        }
        in_order
    }
}

/// Returns a text such as `rest_for_one · 5 in 10m`.
fn describe_supervisor(supervisor: &Supervisor) -> String {
    let by_dependencies =
        supervisor.strategy == Strategy::RestForOne && supervisor.order == Order::Dependencies;
    let order = if by_dependencies { " by after" } else { "" };
    let limit = describe_limit(supervisor.intensity, supervisor.period, supervisor.exhausted);
    format!("{}{order} · {limit}", supervisor.strategy.name())
}

fn describe_limit(intensity: u32, period: u32, exhausted: Exhausted) -> String {
    let then = match exhausted {
        Exhausted::Escalate | Exhausted::Exit => "",
        Exhausted::Park => ", then park",
        Exhausted::Failover => ", then failover",
        Exhausted::Reboot => ", then reboot",
    };
    format!("{intensity} in {}{then}", span(Duration::from_secs(period.into())))
}

/// Returns what distinguishes a service from an ordinary, permanent one.
fn describe_service(child: &Child, is_template: bool) -> String {
    let Kind::Worker(worker) = &child.kind else { return String::new() };
    let is_service = !worker.oneshot && !worker.job;
    let traits = [
        (is_template, "template"),
        (worker.is_external(), "external"),
        (worker.job, "scheduled job"),
        (worker.oneshot && !worker.job, "one-shot"),
        (is_service && child.restart == Restart::Transient, "transient"),
        (is_service && child.restart == Restart::Temporary, "temporary"),
        (worker.essential, "essential"),
        (child.significant, "significant"),
        (worker.manual && !worker.job, "manual start"),
    ];
    let limit =
        if worker.is_external() || worker.runs_once() { None } else { worker.limit.as_ref() };
    let limit = limit.map(|limit| match limit.min_uptime {
        Some(_) => format!("up to {} failed starts", limit.intensity),
        None => describe_limit(limit.intensity, limit.period, limit.exhausted),
    });
    let traits = traits.into_iter().filter(|(applies, _)| *applies).map(|(_, name)| name);
    traits.chain(limit.as_deref()).collect::<Vec<_>>().join(" · ")
}

fn draw_box(picture: &mut Picture, node: &Node, left: usize, width: usize) {
    let (radius, class) = match (node.is_supervisor, node.is_dashed) {
        (true, false) => (2, "box blue"),
        (true, true) => (2, "box blue dashed"),
        (false, false) => (12, "box green"),
        (false, true) => (12, "box green dashed"),
    };
    picture.rectangle([left, node.y - BOX_HEIGHT / 2, width, BOX_HEIGHT], radius, class);
    let baseline = if node.detail.is_empty() { node.y + 5 } else { node.y - 3 };
    picture.text(
        left + PADDING,
        baseline,
        if node.is_supervisor { "bold" } else { "ink" },
        &node.name,
    );
    if !node.detail.is_empty() {
        let class = if node.is_supervisor { "small blue" } else { "small dim" };
        picture.text(left + PADDING, node.y + 12, class, &node.detail);
    }
    if let Some(wave) = node.wave {
        picture.text(left + width - PADDING, baseline, "small dim end", &wave.to_string());
    }
}

/// Draws arrows from the heights in `sources` to the height `target`, at the right `edge` of a
/// column.
fn draw_arrow(
    picture: &mut Picture,
    class: &str,
    edge: usize,
    lane: usize,
    target: usize,
    sources: &[usize],
) {
    if sources.is_empty() {
        return;
    }
    let x = edge + (lane + 1) * LANE_WIDTH + 4;
    let color = ARROW_COLORS[lane % ARROW_COLORS.len()];
    // Each source bends towards the target, which shows its lane where it crosses others.
    let bend = |&y: &usize| {
        if y > target {
            format!("M{edge} {y}H{}q6 0 6 -6V{}q0 -6 -6 -6H{}", x - 6, target + 6, edge + 6)
        } else {
            format!("M{edge} {y}H{x}V{target}H{}", edge + 6)
        }
    };
    picture.path(&format!("{class} {color}"), &sources.iter().map(bend).collect::<String>());
    picture.path(color, &format!("M{} {target}l8 -4v8z", edge + 1));
}

/// Explains the symbols in one line, and returns its right edge.
fn draw_legend(picture: &mut Picture, y: usize, layout: &Layout) -> usize {
    let label = |picture: &mut Picture, x: usize, text: &str| {
        picture.text(x + 24, y, "small dim", text);
        x + 24 + small_width(text)
    };
    picture.rectangle([MARGIN, y - 10, 18, 12], 1, "box blue");
    let x = label(picture, MARGIN, "supervisor: strategy · restart limit") + 20;
    picture.rectangle([x, y - 10, 18, 12], 5, "box green");
    let x = label(picture, x, "service") + 20;
    picture.text(x + 18, y, "small end", "1");
    let x = label(picture, x, "start order");
    if layout.nodes.iter().all(|node| node.dependents.is_empty()) {
        return x;
    }
    let arrow = |picture: &mut Picture, x: usize, class: &str, text: &str| {
        picture.path(class, &format!("M{} {}h12", x + 20, y - 4));
        picture.path("purple", &format!("M{} {}l-8 -4v8z", x + 38, y - 4));
        label(picture, x + 20, text)
    };
    let x = arrow(picture, x, "line purple", "starts after");
    if layout.nodes.iter().all(|node| node.optional.is_empty()) {
        return x;
    }
    arrow(picture, x, "line dashed purple", "without needing it")
}
