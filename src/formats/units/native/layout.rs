//! A tree flattened into a list of nodes, each with its unit name, ancestors and children. All
//! rules of native mode read it.
//!
//! Nodes are numbered in start order (an anchor, then everything below it), so each subtree is a
//! contiguous range.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::time::Duration;

use woodward_engine::spec::{
    self, AutoShutdown, Child, Children, Kind, Order, Restart, Strategy, Supervisor,
};
use woodward_model::plan::{ChildPath, Plan};

use crate::units::Options;
use crate::units::names::Names;

/// The index of a node in a [`Layout`].
pub(crate) type NodeIndex = usize;

/// A flattened tree.
pub(crate) struct Layout<'p> {
    /// The nodes in start order, the root first.
    pub nodes: Vec<Node<'p>>,
    /// The timeout for stopping the whole tree.
    pub shutdown_timeout: Option<Duration>,
    /// Whether a cluster decides on which host the tree runs.
    pub is_clustered: bool,
    /// The nodes whose start waits for an external child of their own, without a time limit.
    pub externals: Vec<NodeIndex>,
}

/// A child of the tree, or its root.
pub(crate) struct Node<'p> {
    /// The path from the root.
    pub path: String,
    /// The name of the node's unit without its type suffix.
    pub stem: String,
    /// The full name of the node's unit.
    pub unit: String,
    /// The node's supervisor, or `None` for the root.
    pub parent: Option<NodeIndex>,
    /// All supervisors above the node, the root first.
    pub ancestors: Vec<NodeIndex>,
    /// The node's position among its siblings.
    pub position: usize,
    /// The siblings that the node depends on, directly or indirectly, in list order. Empty unless
    /// the supervisor has `order = "dependencies"`.
    pub needs: Vec<NodeIndex>,
    /// The node's direct children.
    pub children: Vec<NodeIndex>,
    /// The indices of the node and all its descendants.
    pub subtree: Range<NodeIndex>,
    /// The child specification in the node's supervisor, or `None` for the root.
    pub child: Option<&'p Child>,
    /// The kind of node, with its specification.
    pub kind: NodeKind<'p>,
    /// A supervisor's description from the tree file.
    pub description: Option<&'p str>,
    /// Whether the node's sockets are started instead of its service, which then starts on demand.
    pub lazy: bool,
}

/// The kind of a node.
#[derive(Clone, Copy)]
pub(crate) enum NodeKind<'p> {
    /// A supervisor, whose unit is an anchor.
    Supervisor(&'p Supervisor),
    /// A worker, whose unit is a service.
    Worker(&'p spec::Worker),
    /// The worker of a pool, whose unit is a template.
    Template(&'p spec::Worker),
}

impl<'p> Layout<'p> {
    /// Flattens a tree.
    pub fn new(plan: &'p Plan, options: &Options) -> Layout<'p> {
        Layout::with_prefix(plan, &options.prefix)
    }

    /// Flattens a tree whose unit names begin with `prefix`.
    pub fn with_prefix(plan: &'p Plan, prefix: &str) -> Layout<'p> {
        let mut layout = Layout {
            nodes: Vec::with_capacity(plan.workers.len() + plan.supervisors.len()),
            shutdown_timeout: plan.tree.shutdown,
            is_clustered: plan.failover.is_some() || plan.pacemaker.is_some(),
            externals: Vec::new(),
        };
        let what = NodeKind::Supervisor(&plan.tree.root);
        let names = Names::of(plan, prefix);
        layout.add(&names, None, plan.tree.id.to_string(), None, what);
        let described: HashMap<&str, &str> = (plan.supervisors.iter())
            .filter_map(|supervisor| {
                Some((supervisor.path.as_str(), supervisor.description.as_deref()?))
            })
            .collect();
        for node in &mut layout.nodes {
            node.description = described.get(node.path.as_str()).copied();
            if let NodeKind::Worker(worker) = node.kind {
                node.lazy =
                    plan.workers.get(worker.key.0 as usize).is_some_and(|worker| worker.lazy);
            }
        }
        layout.find_externals(plan);
        layout
    }

    /// Finds the workers that are external children of `whole`, or stand in for a subtree with one.
    pub fn find_externals(&mut self, whole: &Plan) {
        let externals = whole.workers.iter().filter(|worker| worker.external.is_some());
        let paths: HashSet<&str> =
            externals.flat_map(|worker| ChildPath::new(&worker.path).with_ancestors()).collect();

        let is_external = |node: &Node<'_>| {
            matches!(node.kind, NodeKind::Worker(_)) && paths.contains(&*node.path)
        };
        self.externals = (0..self.nodes.len()).filter(|&at| is_external(&self.nodes[at])).collect();
    }

    fn add(
        &mut self,
        names: &Names,
        parent: Option<NodeIndex>,
        path: String,
        child: Option<&'p Child>,
        kind: NodeKind<'p>,
    ) -> NodeIndex {
        let at = self.nodes.len();
        let stem = names.stem(&path);
        let ending = if matches!(kind, NodeKind::Template(_)) { "@.service" } else { ".service" };
        let mut ancestors =
            parent.map(|parent| self.nodes[parent].ancestors.clone()).unwrap_or_default();
        ancestors.extend(parent);

        self.nodes.push(Node {
            unit: format!("{stem}{ending}"),
            path,
            stem,
            parent,
            ancestors,
            position: 0,
            needs: Vec::new(),
            children: Vec::new(),
            subtree: at..at + 1,
            child,
            kind,
            description: None,
            lazy: false,
        });

        if let NodeKind::Supervisor(supervisor) = kind {
            for child in supervisor.list() {
                let path = format!("{}/{}", self.nodes[at].path, child.id);
                let what = match &child.kind {
                    Kind::Supervisor(below) => NodeKind::Supervisor(below),
                    Kind::Worker(worker)
                        if matches!(supervisor.children, Children::Template(_)) =>
                    {
                        NodeKind::Template(worker)
                    }
                    Kind::Worker(worker) => NodeKind::Worker(worker),
                };
                let child = self.add(names, Some(at), path, Some(child), what);
                self.nodes[child].position = self.nodes[at].children.len();
                self.nodes[at].children.push(child);
            }
            if supervisor.order == Order::Dependencies {
                self.resolve_dependencies(at);
            }
        }

        self.nodes[at].subtree.end = self.nodes.len();
        at
    }

    /// Returns the index and specification of a node's supervisor.
    pub fn supervisor_of(&self, at: NodeIndex) -> Option<(NodeIndex, &'p Supervisor)> {
        let parent = self.nodes[at].parent?;
        match self.nodes[parent].kind {
            NodeKind::Supervisor(supervisor) => Some((parent, supervisor)),
            NodeKind::Worker(_) | NodeKind::Template(_) => None,
        }
    }

    /// Returns a supervisor's strategy, or `None` for a worker.
    pub fn strategy(&self, at: NodeIndex) -> Option<Strategy> {
        match self.nodes[at].kind {
            NodeKind::Supervisor(supervisor) => Some(supervisor.strategy),
            NodeKind::Worker(_) | NodeKind::Template(_) => None,
        }
    }

    /// Returns whether a node's unit is a template.
    pub fn is_template(&self, at: NodeIndex) -> bool {
        matches!(self.nodes[at].kind, NodeKind::Template(_))
    }

    /// Returns the unit names of these nodes, separated by spaces.
    pub fn unit_names(&self, nodes: impl IntoIterator<Item = NodeIndex>) -> String {
        let mut text = String::new();
        for at in nodes {
            if !text.is_empty() {
                text.push(' ');
            }
            text.push_str(&self.nodes[at].unit);
        }
        text
    }

    /// Returns the siblings that start before a node: all earlier ones or, with
    /// `order = "dependencies"`, those that it depends on.
    pub fn predecessors(&self, at: NodeIndex) -> Vec<NodeIndex> {
        let Some((parent, supervisor)) = self.supervisor_of(at) else { return Vec::new() };
        let siblings = &self.nodes[parent].children;
        match supervisor.order {
            Order::Listed => siblings[..self.nodes[at].position].to_vec(),
            Order::Dependencies => self.nodes[at].needs.clone(),
        }
    }

    /// Returns the siblings in the `optional_after` of a node.
    pub fn optional_predecessors(&self, at: NodeIndex) -> Vec<NodeIndex> {
        let named = self.nodes[at].child.map_or(&[][..], |child| child.optional_after());
        let Some(parent) = self.nodes[at].parent else { return Vec::new() };
        if named.is_empty() {
            return Vec::new();
        }
        let is_named =
            |other: &NodeIndex| self.nodes[*other].child.is_some_and(|it| named.contains(&it.id));
        self.nodes[parent].children.iter().copied().filter(is_named).collect()
    }

    /// Computes the direct and indirect dependencies of each of a supervisor's children.
    fn resolve_dependencies(&mut self, supervisor: NodeIndex) {
        let siblings = self.nodes[supervisor].children.clone();
        let child = |at: NodeIndex| self.nodes[at].child;
        let nth: HashMap<&str, usize> = (siblings.iter().enumerate())
            .filter_map(|(nth, &at)| Some((&*child(at)?.id, nth)))
            .collect();
        let after: Vec<Vec<usize>> = (siblings.iter())
            .map(|&at| child(at).map_or(&[][..], |child| &child.after))
            .map(|after| after.iter().filter_map(|id| nth.get(&**id).copied()).collect())
            .collect();
        for (n, &at) in siblings.iter().enumerate() {
            let mut needed = vec![false; siblings.len()];
            let mut open = after[n].clone();
            while let Some(next) = open.pop() {
                if !needed[next] {
                    needed[next] = true;
                    open.extend(&after[next]);
                }
            }
            let needs =
                siblings.iter().zip(needed).filter(|(_, needed)| *needed).map(|(&at, _)| at);
            self.nodes[at].needs = needs.collect();
        }
    }

    /// Returns the siblings whose crash restarts this node under the supervisor's strategy. A
    /// temporary sibling never causes a restart.
    pub fn restarted_by(&self, at: NodeIndex) -> Vec<NodeIndex> {
        let Some((parent, supervisor)) = self.supervisor_of(at) else { return Vec::new() };
        let mut group = match supervisor.strategy {
            Strategy::OneForOne | Strategy::SimpleOneForOne => Vec::new(),
            Strategy::RestForOne => self.predecessors(at),
            Strategy::OneForAll => self.nodes[parent].children.clone(),
        };
        group.retain(|&sibling| {
            sibling != at && !self.nodes[sibling].has_restart_type(Restart::Temporary)
        });
        group
    }
}

impl Layout<'_> {
    /// Returns the siblings that this node's crash restarts. This is the inverse of
    /// [`Layout::restarted_by`].
    pub fn also_restarts(&self, at: NodeIndex) -> Vec<NodeIndex> {
        let Some((parent, supervisor)) = self.supervisor_of(at) else { return Vec::new() };
        if self.nodes[at].has_restart_type(Restart::Temporary) {
            return Vec::new();
        }
        let siblings = self.nodes[parent].children.iter().copied().filter(|&sibling| sibling != at);
        let nth = self.nodes[at].position;
        match (supervisor.strategy, supervisor.order) {
            (Strategy::OneForOne | Strategy::SimpleOneForOne, _) => Vec::new(),
            (Strategy::OneForAll, _) => siblings.collect(),
            (Strategy::RestForOne, Order::Listed) => {
                siblings.filter(|&sibling| self.nodes[sibling].position > nth).collect()
            }
            (Strategy::RestForOne, Order::Dependencies) => {
                siblings.filter(|&sibling| self.nodes[sibling].needs.contains(&at)).collect()
            }
        }
    }
}

impl Node<'_> {
    /// Returns whether the node is started only manually, and not by its supervisor.
    pub fn is_manual(&self) -> bool {
        match self.kind {
            NodeKind::Supervisor(supervisor) => supervisor.manual,
            NodeKind::Worker(worker) | NodeKind::Template(worker) => worker.manual,
        }
    }

    /// Returns whether the node is a scheduled job.
    pub fn is_job(&self) -> bool {
        self.child.is_some_and(Child::is_job)
    }

    /// Returns the unit that the node's supervisor starts, which for a job is its timer.
    pub fn wanted_unit(&self) -> String {
        if self.is_job() { format!("{}.timer", self.stem) } else { self.unit.clone() }
    }

    /// Returns whether the node has this restart type. The root has none, and a job is never
    /// restarted.
    pub fn has_restart_type(&self, restart: Restart) -> bool {
        self.child.is_some_and(|child| {
            restart == if child.is_job() { Restart::Temporary } else { child.restart }
        })
    }

    /// Returns whether the node's exit counts for this supervisor's `auto_shutdown`.
    pub fn is_significant(&self, supervisor: &Supervisor) -> bool {
        supervisor.auto_shutdown != AutoShutdown::Never
            && self.child.is_some_and(|child| child.significant)
    }

    /// Returns the name of a supervisor's state directory. Backslashes become `+`, because each
    /// kind of value would escape them differently.
    pub fn state_dir_name(&self) -> String {
        self.stem.replace('\\', "+")
    }

    /// Returns the path of a supervisor's state directory, for a value that expands specifiers.
    /// systemd removes the directory when the anchor stops, which resets the restart budget.
    pub fn state_dir(&self) -> String {
        format!("%t/{}", self.relative_state_dir())
    }

    /// Returns the state directory relative to the runtime directory, for `RuntimeDirectory=`.
    pub fn relative_state_dir(&self) -> String {
        format!("woodward-units/{}", self.state_dir_name())
    }
}
