//! The structure of a tree as the comparison needs it: its hierarchy, and which workers' events are
//! ordered.

use std::time::Duration;

use woodward::internal::tree::Plan;
use woodward_engine::spec::{
    Child, Children, Kind, Order, Restart, Shutdown, Strategy, Supervisor,
};

/// A supervisor or worker in the tree.
#[derive(Clone, Debug)]
pub struct Node {
    pub path: String,
    pub worker: bool,
    pub is_job: bool,
    pub restart: Restart,
    /// The strategy of a supervisor. Like `order` and `intensity`, it has no meaning for a worker.
    pub strategy: Strategy,
    pub order: Order,
    pub intensity: u32,
    /// Whether the worker has its own restart limit.
    pub has_own_limit: bool,
    /// Whether the worker's final exit can shut its supervisor down.
    pub is_significant: bool,
    /// Whether the stop timeout is so short that, on a busy machine, the worker may not log its
    /// stop signal.
    pub short_shutdown: bool,
    /// The ids of the siblings in its `after` list.
    after: Vec<String>,
    /// The ids of the siblings in its `restart_with` list.
    followed: Vec<String>,
}

/// A tree's nodes in start order, parents before children.
#[derive(Clone, Debug)]
pub struct Shape {
    pub id: String,
    pub nodes: Vec<Node>,
}

impl Shape {
    pub fn of(plan: &Plan) -> Shape {
        let id = plan.tree.id.to_string();
        let mut shape = Shape { id: id.clone(), nodes: Vec::new() };
        shape.add_supervisor(&plan.tree.root, id, Restart::Permanent, Vec::new(), Vec::new());
        shape
    }

    fn add_supervisor(
        &mut self,
        supervisor: &Supervisor,
        path: String,
        restart: Restart,
        after: Vec<String>,
        followed: Vec<String>,
    ) {
        let (strategy, order) = (supervisor.strategy, supervisor.order);
        let intensity = supervisor.intensity;
        let node = Node {
            path: path.clone(),
            worker: false,
            is_job: false,
            restart,
            strategy,
            order,
            intensity,
            has_own_limit: false,
            is_significant: false,
            short_shutdown: false,
            after,
            followed,
        };
        self.nodes.push(node);
        if let Children::List(children) = &supervisor.children {
            for child in children.iter() {
                self.add(child, &path);
            }
        }
    }

    fn add(&mut self, child: &Child, parent: &str) {
        let path = format!("{parent}/{}", child.id);
        let after = child.after.iter().map(ToString::to_string).collect();
        let followed = child.restart_with().iter().map(ToString::to_string).collect();
        match &child.kind {
            Kind::Supervisor(supervisor) => self.add_supervisor(supervisor, path, child.restart, after, followed),
            Kind::Worker(worker) => self.nodes.push(Node {
                path,
                worker: true,
                is_job: child.is_job(),
                restart: child.restart,
                strategy: Strategy::OneForOne,
                order: Order::Listed,
                intensity: 0,
                has_own_limit: worker.limit.is_some(),
                is_significant: child.significant,
                short_shutdown: matches!(child.shutdown, Shutdown::Time(time) if time < Duration::from_secs(60)),
                after,
                followed,
            }),
        }
    }

    pub fn node(&self, path: &str) -> &Node {
        self.nodes.iter().find(|node| node.path == path).expect("a path of the tree")
    }

    pub fn workers(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.worker)
    }

    /// Returns whether a `transient` supervisor is above `path`.
    pub fn is_below_transient(&self, path: &str) -> bool {
        let mut transient = self.nodes.iter().filter(|node| node.restart == Restart::Transient);
        transient.any(|node| path.starts_with(&format!("{}/", node.path)))
    }

    /// Returns whether the tree determines which of two workers starts or stops first.
    pub fn in_order(&self, a: &str, b: &str) -> bool {
        let (mut at, mut rest_a, mut rest_b) = (self.id.clone(), ids(a), ids(b));
        loop {
            let (Some(one), Some(other)) = (rest_a.next(), rest_b.next()) else { return false };
            if one != other {
                return match self.node(&at).order {
                    Order::Listed => true,
                    Order::Dependencies => {
                        self.depends_on(&at, one, other) || self.depends_on(&at, other, one)
                    }
                };
            }
            at = format!("{at}/{one}");
        }
    }

    /// Returns whether two workers belong to children of the root that both have `restart_with`,
    /// but neither of which follows the other. Each of them survives a restart of the other.
    pub fn follow_separately(&self, a: &str, b: &str) -> bool {
        let (Some(one), Some(other)) = (ids(a).next(), ids(b).next()) else { return false };
        let is_separate =
            |child, other| !self.followed_by(child).is_empty() && !self.follows(child, other);

        one != other && is_separate(one, other) && is_separate(other, one)
    }

    /// Returns whether a child of the root restarts with another one, directly or indirectly.
    fn follows(&self, child: &str, other: &str) -> bool {
        self.followed_by(child).iter().any(|elder| elder == other || self.follows(elder, other))
    }

    fn followed_by(&self, child: &str) -> &[String] {
        &self.node(&format!("{}/{child}", self.id)).followed
    }

    /// Returns whether a worker must not start after a failed start of `failed`, until that has
    /// succeeded.
    pub fn waits_for(&self, path: &str, failed: &str) -> bool {
        let Some((parent, id)) = failed.rsplit_once('/') else { return false };
        let below = path.strip_prefix(parent).and_then(|rest| rest.strip_prefix('/'));
        let Some(sibling) = below.and_then(|below| below.split('/').next()) else { return false };
        let place = |path: &str| self.nodes.iter().position(|node| node.path == path);
        match self.node(parent) {
            Node { order: Order::Dependencies, .. } => self.depends_on(parent, sibling, id),
            Node { strategy, .. } => {
                let must_succeed = id == "f" && self.node(failed).restart != Restart::Temporary;
                (*strategy != Strategy::OneForOne || must_succeed) && place(path) > place(failed)
            }
        }
    }

    /// Returns the siblings that restart when a child crashes.
    pub fn restarts_with(&self, path: &str) -> Vec<String> {
        let Some((parent, id)) = path.rsplit_once('/') else { return Vec::new() };
        if self.node(path).restart == Restart::Temporary {
            return Vec::new();
        }
        let siblings = self.nodes.iter().map(|node| &*node.path).filter_map(|sibling| {
            let (above, sibling) = sibling.rsplit_once('/')?;
            (above == parent && sibling != id).then_some(sibling)
        });
        let siblings: Vec<&str> = siblings.collect();
        let of = self.node(parent);
        let place =
            |id: &str| self.nodes.iter().position(|node| node.path == format!("{parent}/{id}"));
        let goes = |sibling: &&str| match (of.strategy, of.order) {
            (Strategy::OneForAll, _) => true,
            (Strategy::RestForOne, Order::Listed) => place(sibling) > place(id),
            (Strategy::RestForOne, Order::Dependencies) => self.depends_on(parent, sibling, id),
            (Strategy::OneForOne | Strategy::SimpleOneForOne, _) => false,
        };
        siblings.into_iter().filter(goes).map(|sibling| format!("{parent}/{sibling}")).collect()
    }

    /// Returns whether a child depends on a sibling through `after`, directly or indirectly.
    fn depends_on(&self, parent: &str, child: &str, on: &str) -> bool {
        let after = &self.node(&format!("{parent}/{child}")).after;
        after.iter().any(|elder| elder == on || self.depends_on(parent, elder, on))
    }
}

fn ids(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').skip(1)
}

/// Returns whether `path` is `top` or below it.
pub fn is_within(path: &str, top: &str) -> bool {
    path.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
