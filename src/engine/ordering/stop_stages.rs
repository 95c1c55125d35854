//! Writes down the order in which the trees would stop now, for a caller that has to stop them
//! without the engine.
//!
//! The order is a sequence of stages. A stage begins when the previous one is over, and its workers
//! stop at the same time. That keeps every order that the engine keeps, but a worker may also wait
//! for an unrelated one in an earlier stage.

use std::collections::{HashMap, HashSet};

use crate::Engine;
use crate::interface::event::PathId;
use crate::records::child::{ChildIndex, Edges};
use crate::records::node::{FOREST_NODE, NodeIndex};

type Stages = Vec<(PathId, u32)>;

impl Engine {
    /// Returns the stage in which each worker stops, beginning with 0, whether it is running or not.
    /// A pool is listed instead of its workers, and a supervisor that is down instead of its
    /// children.
    pub fn stop_stages(&self) -> Vec<(PathId, u32)> {
        let mut stages = Vec::new();
        for tree in self.children(FOREST_NODE) {
            self.stage_child(tree, 0, &mut stages);
        }
        stages
    }

    /// Adds a child whose stop begins in the stage `first`, and returns the stage after its last
    /// one. So do the functions below, for the children of a supervisor.
    fn stage_child(&self, child_index: ChildIndex, first: u32, stages: &mut Stages) -> u32 {
        let child = &self.child[child_index];
        let Some(node_index) = child.sub else {
            stages.push((child.path, first));
            return first + 1;
        };

        let node = &self.nodes[node_index];
        if node.sup.is_pool() {
            self.stage_pool(node_index, first, stages)
        } else if node.by_dependencies() {
            self.stage_by_dependencies(node_index, first, stages)
        } else {
            self.stage_listed(node_index, first, stages)
        }
    }

    fn stage_pool(&self, node_index: NodeIndex, first: u32, stages: &mut Stages) -> u32 {
        stages.push((self.nodes[node_index].path, first));

        let mut end = first + 1;
        for instance in self.children(node_index) {
            if self.child[instance].sub.is_some() {
                end = end.max(self.stage_child(instance, first, stages));
            }
        }
        end
    }

    fn stage_listed(&self, node_index: NodeIndex, first: u32, stages: &mut Stages) -> u32 {
        let children = if self.uses_joint_stops {
            self.declared_order(node_index)
        } else {
            self.list_children(node_index)
        };

        let mut begin = first;
        let mut end = first;
        // The dependencies of the children that stop together from `begin` on, if there are any.
        let mut needed: Option<HashSet<&str>> = None;
        for child_index in children.into_iter().rev() {
            let item = &self.child[child_index].item;
            let is_joint = self.can_stop_jointly(child_index);
            let joins = is_joint && needed.as_ref().is_some_and(|ids| !ids.contains(&*item.id));
            if !joins {
                begin = end;
                needed = None;
            }
            if is_joint {
                needed.get_or_insert_default().extend(item.predecessors());
            }
            end = end.max(self.stage_child(child_index, begin, stages));
        }
        end
    }

    fn stage_by_dependencies(&self, node_index: NodeIndex, first: u32, stages: &mut Stages) -> u32 {
        let mut ends: HashMap<ChildIndex, u32> = HashMap::new();
        let mut expanded = HashSet::new();
        let mut open = self.list_children(node_index);

        // A child is visited twice: before its dependents, and again when they have their stages.
        while let Some(child_index) = open.pop() {
            if ends.contains_key(&child_index) {
                continue;
            }
            let edges = self.child[child_index].edges.as_deref();
            let earlier = edges.map(Edges::stop_earlier).unwrap_or_default();
            if expanded.insert(child_index) {
                open.push(child_index);
                open.extend(earlier);
            } else {
                let begin = earlier.iter().filter_map(|other| ends.get(other)).max().copied();
                let end = self.stage_child(child_index, begin.unwrap_or(first), stages);
                ends.insert(child_index, end);
            }
        }
        ends.into_values().max().unwrap_or(first)
    }
}
