//! A tree flattened into a list of nodes, each with its unit name, ancestors and children. All rules of
//! native mode read it.
//!
//! Nodes are numbered in start order (an anchor, then everything below it), so each subtree is a contiguous
//! range.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use woodward_engine::spec::{
    self, AutoShutdown, Child, Children, Kind, Order, Restart, Strategy, Supervisor,
};

use crate::plan::Plan;
use crate::units::Options;
use crate::units::names::Names;

/// The index of a node in a [`Layout`].
pub type At = usize;

/// A flattened tree.
pub struct Layout<'p> {
    /// The nodes in start order, the root first.
    pub places: Vec<Place<'p>>,
    /// The timeout for stopping the whole tree.
    pub deadline: Option<Duration>,
    /// Whether a cluster decides on which host the tree runs.
    pub is_group: bool,
}

/// A child of the tree, or its root.
pub struct Place<'p> {
    /// The path from the root.
    pub path: String,
    /// The name of the node's unit without its type suffix.
    pub stem: String,
    /// The full name of the node's unit.
    pub unit: String,
    /// The node's supervisor, or `None` for the root.
    pub parent: Option<At>,
    /// All supervisors above the node, the root first.
    pub ancestors: Vec<At>,
    /// The node's position among its siblings.
    pub nth: usize,
    /// The siblings that the node depends on, directly or indirectly, in list order. Empty unless the
    /// supervisor has `order = "dependencies"`.
    needs: Vec<At>,
    /// The node's direct children.
    pub children: Vec<At>,
    /// The indices of the node and all its descendants.
    pub range: Range<At>,
    /// The child specification in the node's supervisor, or `None` for the root.
    pub child: Option<&'p Child>,
    /// The kind of node, with its specification.
    pub what: What<'p>,
    /// A supervisor's description from the tree file.
    pub description: Option<&'p str>,
    /// Whether the node's sockets are started instead of its service, which then starts on demand.
    pub lazy: bool,
}

/// The kind of a node.
#[derive(Clone, Copy)]
pub enum What<'p> {
    /// A supervisor, whose unit is an anchor.
    Supervisor(&'p Supervisor),
    /// A worker, whose unit is a service.
    Worker(&'p spec::Worker),
    /// The worker of a pool, whose unit is a template.
    Template(&'p spec::Worker),
}

impl<'p> Layout<'p> {
    /// Flattens a tree.
    pub fn of(plan: &'p Plan, options: &Options) -> Layout<'p> {
        let mut layout = Layout {
            places: Vec::with_capacity(plan.workers.len() + plan.supervisors.len()),
            deadline: plan.tree.shutdown,
            is_group: plan.failover.is_some() || plan.pacemaker.is_some(),
        };
        let what = What::Supervisor(&plan.tree.root);
        let names = Names::of(plan, &options.prefix);
        layout.add(&names, None, plan.tree.id.to_string(), None, what);
        let described: HashMap<&str, &str> = (plan.supervisors.iter())
            .filter_map(|supervisor| Some((supervisor.path.as_str(), supervisor.description.as_deref()?)))
            .collect();
        for place in &mut layout.places {
            place.description = described.get(place.path.as_str()).copied();
            if let What::Worker(worker) = place.what {
                place.lazy = plan.workers.get(worker.key.0 as usize).is_some_and(|worker| worker.lazy);
            }
        }
        layout
    }

    fn add(
        &mut self,
        names: &Names,
        parent: Option<At>,
        path: String,
        child: Option<&'p Child>,
        what: What<'p>,
    ) -> At {
        let at = self.places.len();
        let stem = names.stem(&path);
        let ending = if matches!(what, What::Template(_)) { "@.service" } else { ".service" };
        let mut ancestors = parent.map(|parent| self.places[parent].ancestors.clone()).unwrap_or_default();
        ancestors.extend(parent);
        self.places.push(Place {
            unit: format!("{stem}{ending}"),
            path,
            stem,
            parent,
            ancestors,
            nth: 0,
            needs: Vec::new(),
            children: Vec::new(),
            range: at..at + 1,
            child,
            what,
            description: None,
            lazy: false,
        });
        if let What::Supervisor(supervisor) = what {
            for child in children(supervisor) {
                let path = format!("{}/{}", self.places[at].path, child.id);
                let what = match &child.kind {
                    Kind::Supervisor(below) => What::Supervisor(below),
                    Kind::Worker(worker) if matches!(supervisor.children, Children::Template(_)) => {
                        What::Template(worker)
                    }
                    Kind::Worker(worker) => What::Worker(worker),
                };
                let child = self.add(names, Some(at), path, Some(child), what);
                self.places[child].nth = self.places[at].children.len();
                self.places[at].children.push(child);
            }
            if supervisor.order == Order::Dependencies {
                self.find_needs(at);
            }
        }
        self.places[at].range.end = self.places.len();
        at
    }

    /// Returns the index and specification of a node's supervisor.
    pub fn above(&self, at: At) -> Option<(At, &'p Supervisor)> {
        let parent = self.places[at].parent?;
        match self.places[parent].what {
            What::Supervisor(supervisor) => Some((parent, supervisor)),
            What::Worker(_) | What::Template(_) => None,
        }
    }

    /// Returns a supervisor's strategy, or `None` for a worker.
    pub fn strategy(&self, at: At) -> Option<Strategy> {
        match self.places[at].what {
            What::Supervisor(supervisor) => Some(supervisor.strategy),
            What::Worker(_) | What::Template(_) => None,
        }
    }

    /// Returns whether a node's unit is a template.
    pub fn is_template(&self, at: At) -> bool {
        matches!(self.places[at].what, What::Template(_))
    }

    /// Returns the unit names of these nodes, separated by spaces.
    pub fn units(&self, places: impl IntoIterator<Item = At>) -> String {
        let mut text = String::new();
        for at in places {
            if !text.is_empty() {
                text.push(' ');
            }
            text.push_str(&self.places[at].unit);
        }
        text
    }

    /// Returns the siblings that start before a node: all earlier ones or, with `order = "dependencies"`,
    /// those that it depends on.
    pub fn elders(&self, at: At) -> Vec<At> {
        let Some((parent, supervisor)) = self.above(at) else { return Vec::new() };
        let siblings = &self.places[parent].children;
        match supervisor.order {
            Order::Listed => siblings[..self.places[at].nth].to_vec(),
            Order::Dependencies => self.places[at].needs.clone(),
        }
    }

    /// Computes the direct and indirect dependencies of each of a supervisor's children.
    fn find_needs(&mut self, supervisor: At) {
        let siblings = self.places[supervisor].children.clone();
        let child = |at: At| self.places[at].child;
        let nth: HashMap<&str, usize> =
            (siblings.iter().enumerate()).filter_map(|(nth, &at)| Some((&*child(at)?.id, nth))).collect();
        let after: Vec<Vec<usize>> = (siblings.iter())
            .map(|&at| child(at).map_or(&[][..], |child| &child.after))
            .map(|after| after.iter().filter_map(|id| nth.get(&**id).copied()).collect())
            .collect();
        for (n, &at) in siblings.iter().enumerate() {
            let mut needed = vec![false; siblings.len()];
            let mut open = after[n].clone();
            while let Some(next) = open.pop() {
                if !std::mem::replace(&mut needed[next], true) {
                    open.extend(&after[next]);
                }
            }
            let needs = siblings.iter().zip(needed).filter(|(_, needed)| *needed).map(|(&at, _)| at);
            self.places[at].needs = needs.collect();
        }
    }

    /// Returns the siblings whose crash restarts this node under the supervisor's strategy. A temporary
    /// sibling never causes a restart.
    pub fn drags(&self, at: At) -> Vec<At> {
        let Some((parent, supervisor)) = self.above(at) else { return Vec::new() };
        let mut group = match supervisor.strategy {
            Strategy::OneForOne | Strategy::SimpleOneForOne => Vec::new(),
            Strategy::RestForOne => self.elders(at),
            Strategy::OneForAll => self.places[parent].children.clone(),
        };
        group.retain(|&sibling| sibling != at && !self.places[sibling].is(Restart::Temporary));
        group
    }
}

impl Layout<'_> {
    /// Returns the siblings that this node's crash restarts. This is the inverse of [`Layout::restarted_by`].
    pub fn dragged(&self, at: At) -> Vec<At> {
        let Some((parent, supervisor)) = self.above(at) else { return Vec::new() };
        if self.places[at].is(Restart::Temporary) {
            return Vec::new();
        }
        let siblings = self.places[parent].children.iter().copied().filter(|&sibling| sibling != at);
        let nth = self.places[at].nth;
        match (supervisor.strategy, supervisor.order) {
            (Strategy::OneForOne | Strategy::SimpleOneForOne, _) => Vec::new(),
            (Strategy::OneForAll, _) => siblings.collect(),
            (Strategy::RestForOne, Order::Listed) => {
                siblings.filter(|&sibling| self.places[sibling].nth > nth).collect()
            }
            (Strategy::RestForOne, Order::Dependencies) => {
                siblings.filter(|&sibling| self.places[sibling].needs.contains(&at)).collect()
            }
        }
    }
}

impl Place<'_> {
    /// Returns whether the node is started only manually, and not by its supervisor.
    pub fn is_manual(&self) -> bool {
        match self.what {
            What::Supervisor(supervisor) => supervisor.manual,
            What::Worker(worker) | What::Template(worker) => worker.manual,
        }
    }

    /// Returns whether the node has this restart type. The root has none.
    pub fn is(&self, restart: Restart) -> bool {
        self.child.is_some_and(|child| child.restart == restart)
    }

    /// Returns whether the node's exit counts for this supervisor's `auto_shutdown`.
    pub fn is_significant(&self, supervisor: &Supervisor) -> bool {
        supervisor.auto_shutdown != AutoShutdown::Never && self.child.is_some_and(|child| child.significant)
    }

    /// Returns the name of a supervisor's state directory. Backslashes become `+`, because each kind of value
    /// would escape them differently.
    pub fn mark(&self) -> String {
        self.stem.replace('\\', "+")
    }

    /// Returns the path of a supervisor's state directory, for a value that expands specifiers. systemd
    /// removes the directory when the anchor stops, which resets the restart budget.
    pub fn state(&self) -> String {
        format!("%t/{}", self.state_below_run())
    }

    /// Returns the state directory relative to the runtime directory, for `RuntimeDirectory=`.
    pub fn state_below_run(&self) -> String {
        format!("woodward-units/{}", self.mark())
    }
}

fn children(supervisor: &Supervisor) -> &[Child] {
    match &supervisor.children {
        Children::List(list) => list,
        Children::Template(template) => std::slice::from_ref(template),
    }
}
