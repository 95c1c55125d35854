//! Checks the dependencies between the trees of a site: every `ready.service` needs a provider that
//! can become ready.

use std::collections::{BTreeSet, HashMap};

use woodward_engine::spec::{self, Children, Kind, Order};

use super::{Plan, external};
use crate::plan::ChildPath;
use crate::util::diagnostic::{Diagnostic, Severity};
use crate::util::values::nearest;

/// Returns an error for each provider that does not exist and for each cycle.
///
/// Unless `is_whole_site`, a provider in a tree that is not among `plans` is assumed to exist.
pub fn problems(plans: &[Plan], is_whole_site: bool) -> Vec<Diagnostic> {
    if !plans
        .iter()
        .flat_map(|plan| &plan.workers)
        .any(|worker| external::provider(worker).is_some())
    {
        return Vec::new();
    }

    let mut graph = Graph::default();
    for plan in plans {
        let start = graph.add(Vec::new());
        let ready = graph.add(Vec::new());
        let has_addresses = plan.failover.as_ref().is_some_and(|group| !group.addresses.is_empty());
        let tree = TreeContext { plan, offered_with: has_addresses.then_some(ready) };
        graph.offer(&tree, &plan.tree.id, ready);
        graph.add_children(&tree, &plan.tree.root, &plan.tree.id, start, ready);
    }

    let mut found = BTreeSet::new();
    for (step, (path, provider)) in &graph.externals {
        let tree = ChildPath::new(provider).tree();
        // A provider in a tree with the dependent's own ID is in another host's tree of that name.
        let is_checked = graph.providers.contains_key(tree) && ChildPath::new(path).tree() != tree;
        match graph.providers.get(provider) {
            Some(offered) => graph.needs[*step].push(*offered),
            None if is_whole_site || is_checked => {
                let hint = match nearest(provider, graph.providers.keys().map(String::as_str)) {
                    Some(near) => format!("did you mean \"{near}\"?"),
                    None if graph.providers.contains_key(tree) => {
                        format!("list the paths of {tree} with woodward plan")
                    }
                    None => format!(
                        "also pass the file of tree {tree} on the command line, or check the files one at a time"
                    ),
                };
                let message =
                    format!("{path} waits for {provider}, which none of these trees provides");
                found.insert((message, hint));
            }
            None => {}
        }
    }

    let hint = "change the order or `after`, so that one of these providers does not need an external child";
    found.extend(graph.cycles().into_iter().map(|cycle| (cycle, hint.to_owned())));

    let error = |(message, hint)| Diagnostic::new(Severity::Error, message).with_hint(hint);
    found.into_iter().map(error).collect()
}

struct TreeContext<'p> {
    plan: &'p Plan,
    /// The readiness of the root, if the tree's services are offered only once it has its virtual
    /// IP addresses.
    offered_with: Option<usize>,
}

/// The steps of a cold start of the site, such as "this child starts" and "this child is ready".
#[derive(Default)]
struct Graph {
    /// The steps that each step waits for.
    needs: Vec<Vec<usize>>,
    /// For each path, the step "some host offers it". It waits for only one of its needs, since
    /// several files may have the path.
    providers: HashMap<String, usize>,
    /// The path and the provider of each external child, by the step in which it is ready.
    externals: HashMap<usize, (String, String)>,
}

impl Graph {
    fn add(&mut self, needs: Vec<usize>) -> usize {
        self.needs.push(needs);
        self.needs.len() - 1
    }

    fn offer(&mut self, tree: &TreeContext<'_>, path: &str, ready: usize) {
        let here = self.add([ready].into_iter().chain(tree.offered_with).collect());
        match self.providers.get(path) {
            Some(&anywhere) => self.needs[anywhere].push(here),
            None => {
                let anywhere = self.add(vec![here]);
                self.providers.insert(path.to_owned(), anywhere);
            }
        }
    }

    fn add_children(
        &mut self,
        tree: &TreeContext<'_>,
        supervisor: &spec::Supervisor,
        path: &str,
        start: usize,
        ready: usize,
    ) {
        self.needs[ready].push(start);
        let Children::List(children) = &supervisor.children else { return };

        let steps: Vec<(usize, usize)> =
            children.iter().map(|_| (self.add(vec![start]), self.add(Vec::new()))).collect();
        let mut previous = None;
        for ((child, after), &(child_start, child_ready)) in
            children.iter().zip(spec::after(children)).zip(&steps)
        {
            let path = format!("{path}/{}", child.id);
            self.needs[child_start].extend(after.into_iter().map(|at| steps[at].1));
            if let Some(previous) = previous
                && supervisor.order == Order::Listed
            {
                self.needs[child_start].push(previous);
            }
            self.offer(tree, &path, child_ready);

            let is_manual = match &child.kind {
                Kind::Supervisor(inner) => {
                    self.add_children(tree, inner, &path, child_start, child_ready);
                    inner.manual
                }
                Kind::Worker(worker) => {
                    self.needs[child_ready].push(child_start);
                    let provider =
                        tree.plan.workers.get(worker.key.0 as usize).and_then(external::provider);
                    if let Some(provider) = provider {
                        self.externals.insert(child_ready, (path, provider));
                    }
                    worker.manual
                }
            };

            if !is_manual {
                self.needs[ready].push(child_ready);
                previous = Some(child_ready);
            }
        }
    }

    /// Returns for each step whether it waits for ever.
    fn blocked(&self) -> Vec<bool> {
        let mut missing: Vec<usize> = self.needs.iter().map(Vec::len).collect();
        for &step in self.providers.values() {
            missing[step] = 1;
        }
        let mut needed_by = vec![Vec::new(); self.needs.len()];
        for (step, needs) in self.needs.iter().enumerate() {
            for &need in needs {
                needed_by[need].push(step);
            }
        }
        let mut done: Vec<usize> = (0..missing.len()).filter(|&step| missing[step] == 0).collect();
        while let Some(step) = done.pop() {
            for &next in &needed_by[step] {
                if missing[next] == 1 {
                    done.push(next);
                }
                missing[next] = missing[next].saturating_sub(1);
            }
        }
        missing.into_iter().map(|count| count > 0).collect()
    }

    /// Describes the cycles. Every blocked step needs another blocked step, so following them
    /// always leads into one.
    fn cycles(&self) -> Vec<String> {
        let blocked = self.blocked();
        let mut seen = vec![false; blocked.len()];
        let mut found = Vec::new();

        for first in (0..blocked.len()).filter(|&step| blocked[step]) {
            let mut trail = Vec::new();
            let mut step = first;
            while !seen[step] {
                seen[step] = true;
                trail.push(step);
                step = self.needs[step].iter().copied().find(|&need| blocked[need]).unwrap_or(step);
            }

            let cycle = trail.into_iter().skip_while(|&on| on != step);
            let waits: Vec<&(String, String)> =
                cycle.filter_map(|on| self.externals.get(&on)).collect();
            let nexts = waits.iter().cycle().skip(1);
            let link = |((path, provider), (next, _)): (&(String, String), &(String, String))| {
                format!("{path} waits for {provider}, which needs {next}")
            };
            let links: Vec<String> = waits.iter().copied().zip(nexts.copied()).map(link).collect();

            if !links.is_empty() {
                found.push(format!("dependency cycle between hosts: {}", links.join("; ")));
            }
        }
        found
    }
}
